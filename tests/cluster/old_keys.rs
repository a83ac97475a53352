//! A key that has lived through a restart or a partition answers every function as a new key does.

use support::cluster::Cluster;
use support::cut::Cut;
use support::host::Host;
use support::{PATIENCE, poll};

/// How each type of key is written.
const WRITES: [&str; 6] = [
    "ephpm_kv_incr($key, 7)",
    "ephpm_kv_incr_ttl($key, 7, 600)",
    "ephpm_kv_set($key, '7')",
    "ephpm_kv_set($key, 'blue')",
    "ephpm_kv_set($key, str_repeat('x', 900), 600)",
    "[ephpm_kv_incr($key), ephpm_kv_del($key)]",
];

const CALLS: [&str; 18] = [
    "ephpm_kv_get($key)",
    "ephpm_kv_get_fresh($key)",
    "array_values(ephpm_kv_mget([$key]))",
    "ephpm_kv_strlen($key)",
    "ephpm_kv_type($key)",
    "ephpm_kv_incr($key)",
    "ephpm_kv_incr_within($key, 1, 0, 8)",
    "ephpm_kv_incr_within($key, 2, 0, 8)",
    "ephpm_kv_set($key, 'red')",
    "ephpm_kv_setnx($key, 'red')",
    "ephpm_kv_append($key, '0')",
    "ephpm_kv_cas($key, '7', '9')",
    "ephpm_kv_del_if_eq($key, 'blue')",
    "ephpm_kv_getdel($key)",
    "ephpm_kv_getex($key, 60)",
    "ephpm_kv_expire($key, 60)",
    "ephpm_kv_persist($key)",
    "ephpm_kv_del($key)",
];

/// A key for each pair of a write and a call, with those two. The hash tag of `prefix` puts all into one slot.
fn keys(prefix: &str) -> impl Iterator<Item = (String, &'static str, &'static str)> {
    let pairs = WRITES.into_iter().flat_map(|write| CALLS.map(|call| (write, call)));
    pairs.enumerate().map(move |(at, (write, call))| (format!("{prefix}:{at}"), write, call))
}

/// A prefix for the calls of each host. The first host owns them all.
fn prefixes(cluster: &mut Cluster, age: &str) -> Vec<String> {
    let owner = cluster.hosts[0].spec.name.clone();
    let tag = cluster.keys_owned_by(&owner, "tag", 1).remove(0);
    (0..cluster.hosts.len()).map(|caller| format!("{{{tag}}}:{age}:{caller}")).collect()
}

fn write(host: &mut Host, prefixes: &[String]) {
    for (key, write, _) in prefixes.iter().flat_map(|prefix| keys(prefix)) {
        host.run(&format!("$key = '{key}'; {write};"));
    }
}

/// Waits until all hosts have the same values, nothing is pending, and the first host owns the keys.
fn wait_for_copies(cluster: &mut Cluster, prefixes: &[String]) {
    let keys: Vec<String> = prefixes.iter().flat_map(|prefix| keys(prefix)).map(|(key, ..)| key).collect();
    let digest = format!("echo md5(serialize(array_map('ephpm_kv_get', {keys:?})));");
    poll("the hosts agree", PATIENCE, || {
        let state = |host: &mut Host| (host.run(&digest), host.owner(&keys[0]), host.metric("ephpm_kv_shares_pending"));
        let states: Vec<_> = cluster.hosts.iter_mut().map(state).collect();
        let wanted = (states[0].0.clone(), cluster.hosts[0].spec.name.clone(), 0.0);
        states.iter().all(|state| *state == wanted).then_some(()).ok_or(format!("{states:?}"))
    });
    cluster.wait_ready();
}

fn assert_like_new(mut cluster: Cluster, old: &[String]) {
    cluster.wait_ready();
    wait_for_copies(&mut cluster, old);
    let new = prefixes(&mut cluster, "new");
    write(&mut cluster.hosts[1], &new);
    wait_for_copies(&mut cluster, &new);
    for (caller, host) in cluster.hosts.iter_mut().enumerate() {
        for ((old, write, call), (new, ..)) in keys(&old[caller]).zip(keys(&new[caller])) {
            let answer =
                format!("[{call}, ephpm_kv_degraded_reason(), ephpm_kv_get_fresh($key), ephpm_kv_ttl($key) > 0]");
            let [old, new] = [old, new]
                .map(|key| host.run(&format!("$key = '{key}'; echo json_encode({answer});")).replace(&key, "KEY"));
            assert!(new.contains(r#","","#), "{call} on host {caller} is degraded: {new}");
            assert_eq!(old, new, "{call} on host {caller}, after {write}");
        }
    }
    cluster.quit();
}

fn after_a_restart(end: fn(Host)) {
    let mut cluster = Cluster::new(3);
    let old = prefixes(&mut cluster, "old");
    write(&mut cluster.hosts[1], &old);
    wait_for_copies(&mut cluster, &old);
    let spec = cluster.hosts[0].spec.clone();
    end(cluster.hosts.remove(0));
    cluster.hosts.insert(0, Host::start(&spec));
    assert_like_new(cluster, &old);
}

#[test]
fn after_their_owner_has_left_and_returned() {
    after_a_restart(|host| assert!(host.quit().success()));
}

#[test]
fn after_their_owner_was_killed_and_has_returned() {
    after_a_restart(|host| drop(host.kill()));
}

#[test]
fn after_they_were_written_behind_a_partition_in_namespaces() {
    let mut cluster = support::cut::cluster(&[]);
    let old = prefixes(&mut cluster, "old");
    let cut = Cut::off(&cluster.hosts[1]);
    let host = &mut cluster.hosts[1];
    poll("a provisional owner", PATIENCE, || match host.owner(&old[0]) {
        owner if owner == host.spec.name => Ok(()),
        owner => Err(owner),
    });
    write(host, &old);
    drop(cut);
    assert_like_new(cluster, &old);
}
