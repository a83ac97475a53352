//! Three php-fpm hosts stop and start with their snapshots. `crates/simulation/src/run/restarts.rs` tries more orders.

use support::fpm::client::Client;
use support::fpm::master::{Fpm, Plan, Stopped};
use support::fpm::{becomes, next_snapshot, plans, ready, snapshot_path, start_all};
use support::{PATIENCE, poll, size};

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Three hosts with 50 counters at 3, and 50 large values under each of two prefixes.
fn cluster(change: impl Fn(Plan) -> Plan) -> Vec<Fpm> {
    let hosts = start_all(&plans(3).into_iter().map(change).collect::<Vec<_>>());
    hosts.iter().for_each(count);
    for_each_key(
        &hosts[0],
        "[ephpm_kv_set(\"kept$i\", str_repeat('x', 900)), ephpm_kv_set(\"gone$i\", str_repeat('x', 900))]",
    );
    hosts
}

fn for_each_key(host: &Fpm, code: &str) {
    host.client(0).eval(&format!("array_map(fn($i) => {code}, range(1, 50))"));
}

fn count(host: &Fpm) {
    for_each_key(host, "ephpm_kv_incr(\"n$i\")");
}

fn delete(host: &Fpm) {
    for_each_key(host, "ephpm_kv_del(\"gone$i\")");
}

/// Waits until these hosts are one cluster, with every counter at `total`, every kept value and no deleted one.
fn have_everything(hosts: &[Fpm], total: u64) {
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    ready(&clients, hosts.len());
    let state = "[ephpm_kv_get(\"n$i\"), strlen(ephpm_kv_get(\"kept$i\") ?? ''), ephpm_kv_exists(\"gone$i\"), ephpm_kv_degraded()]";
    let states = format!("array_unique(array_map(fn($i) => {state}, range(1, 50)), SORT_REGULAR)");
    clients.iter().for_each(|client| becomes(client, &states, &format!("[[\"{total}\",900,false,false]]")));
}

fn stop_together(hosts: Vec<Fpm>) -> Vec<Stopped> {
    hosts.iter().for_each(|host| host.signal(libc::SIGTERM));
    hosts.into_iter().map(Fpm::stopped).collect()
}

fn start_and_count(stopped: Stopped) -> Fpm {
    let host = stopped.start();
    count(&host);
    host
}

fn waits_degraded(host: &Fpm, words: &str) {
    let code =
        format!("[str_contains(ephpm_kv_info()['reason'], '{words}'), ephpm_kv_exists('n1'), ephpm_kv_degraded()]");
    becomes(&host.client(0), &code, "[true,true,true]");
}

#[test]
fn hosts_that_stop_together_start_in_each_order_and_one_an_hour_later() {
    let orders = [[0, 1, 2], [2, 1, 0], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1]];
    for order in orders.into_iter().take(size(2, 6)) {
        let mut stopped: Vec<_> =
            stop_together(cluster(|plan| plan.set("join_wait_ms", "0"))).into_iter().map(Some).collect();
        let [first, second, mut late] = order.map(|index| stopped[index].take().expect("a host"));
        let mut hosts = vec![start_and_count(first)];
        waits_degraded(&hosts[0], "may have newer data");
        hosts.push(start_and_count(second));
        ready(&[hosts[0].client(0), hosts[1].client(0)], 2);
        delete(&hosts[0]);
        have_everything(&hosts, 5);
        late.plan.env = vec![
            ("LD_PRELOAD", FAKETIME.into()),
            ("FAKETIME", "+1h".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("FAKETIME_CACHE_DURATION", "999".into()),
        ];
        late.plan.pools[0].lines.push("clear_env = no".into());
        hosts.push(start_and_count(late));
        have_everything(&hosts, 6);
        assert!(hosts[2].log().contains("age_s=36"), "{}", hosts[2].log());
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{}", hosts[2].master()));
        }
    }
}

#[test]
fn hosts_whose_stops_follow_each_other_closely_start_without_the_last_one() {
    let hosts = cluster(|plan| plan);
    delete(&hosts[0]);
    for host in &hosts {
        host.signal(libc::SIGTERM);
        poll("the node knows of the stop", PATIENCE, || {
            host.log().contains("no PHP process is left").then_some(()).ok_or_else(|| host.log())
        });
    }
    let mut stopped: Vec<Stopped> = hosts.into_iter().map(Fpm::stopped).collect();
    let hosts: Vec<Fpm> = stopped.drain(..2).map(start_and_count).collect();
    have_everything(&hosts, 5);
}

#[test]
fn hosts_that_stop_in_turn_wait_for_the_last_one() {
    let mut hosts = cluster(|plan| plan);
    let early = [hosts.remove(0).terminate(), hosts.remove(0).terminate()];
    delete(&hosts[0]);
    count(&hosts[0]);
    have_everything(&hosts, 4);
    let last = hosts.remove(0).terminate();
    let mut hosts = Vec::from(early.map(start_and_count));
    waits_degraded(&hosts[1], &format!("missing: {}", last.plan.name));
    waits_degraded(&hosts[0], "has the newest snapshot");
    hosts.push(last.start());
    have_everything(&hosts, 6);
}

#[test]
fn an_operator_can_go_on_without_the_missing_hosts() {
    let mut stopped = stop_together(cluster(|plan| plan));
    let mut hosts = vec![stopped.remove(0).start()];
    waits_degraded(&hosts[0], "ephpm_kv_forget()");
    assert_eq!(
        hosts[0].client(0).eval(&format!("ephpm_kv_forget(['{}', '{}'])", stopped[0].plan.name, stopped[1].plan.name)),
        "true"
    );
    ready(&[hosts[0].client(0)], 1);
    delete(&hosts[0]);
    have_everything(&hosts, 3);
    hosts.extend(stopped.into_iter().map(start_and_count));
    have_everything(&hosts, 5);
}

/// The host that stopped last is its own quorum. The one in the middle is only just ahead of the first.
#[test]
fn hosts_that_stopped_later_bring_their_keys_after_the_first_has_gone_on() {
    let write_and_stop = |(at, host): (usize, Fpm)| {
        for_each_key(&host, &format!("ephpm_kv_set(\"new:{at}:$i\", str_repeat('x', 900))"));
        count(&host);
        delete(&host);
        host.terminate()
    };
    let stopped: Vec<_> =
        cluster(|plan| plan.set("failover_after", "5")).into_iter().enumerate().map(write_and_stop).collect();
    let mut hosts = Vec::new();
    for host in stopped {
        hosts.push(host.start());
        have_everything(&hosts, 3 + hosts.len() as u64);
        becomes(&hosts[0].client(0), "ephpm_kv_count_prefix('new:')", &(50 * hosts.len()).to_string());
    }
}

/// A StatefulSet starts each pod only when the one before it is ready.
#[test]
fn with_failover_after_hosts_start_one_by_one_without_a_person() {
    let stopped = stop_together(cluster(|plan| plan.set("failover_after", "5")));
    let mut hosts = Vec::new();
    for host in stopped {
        hosts.push(start_and_count(host));
        ready(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>(), hosts.len());
    }
    delete(&hosts[0]);
    have_everything(&hosts, 6);
    assert!(hosts[0].log().contains("going on without the missing voters"), "{}", hosts[0].log());
}

#[test]
fn a_host_delivers_what_it_counted_alone_before_its_stop() {
    let hosts = cluster(|plan| plan.set("join_wait_ms", "0"));
    delete(&hosts[0]);
    let mut stopped = stop_together(hosts);
    let alone = start_and_count(start_and_count(stopped.remove(0)).terminate()).terminate();
    let mut hosts: Vec<Fpm> = stopped.into_iter().map(Stopped::start).collect();
    have_everything(&hosts, 3);
    hosts.push(alone.start());
    have_everything(&hosts, 5);
}

/// One host's snapshot is from before the deletes, as after failed writes. The others have swept their tombstones.
#[test]
fn after_a_power_cut_an_old_snapshot_brings_no_deleted_key_back() {
    let hosts = cluster(|plan| {
        Plan {
            env: vec![("EPHPM_KV_TEST_GRACE_MS", "1500".into())],
            ..plan.set("snapshot_interval", "1").set("sweep_interval", "1")
        }
        .pools([support::fpm::master::Pool::new("www", 2, "www-data").line("clear_env = no")])
    });
    next_snapshot(&hosts[0].client(0));
    let file = snapshot_path(&hosts[0]);
    let old = std::fs::read(&file).expect("a snapshot");
    assert!(old.windows(4).any(|it| it == b"gone"), "the old snapshot has no key to bring back");
    delete(&hosts[1]);
    count(&hosts[2]);
    for file in hosts.iter().map(snapshot_path) {
        let has_key = || std::fs::read(&file).map_or(true, |bytes| bytes.windows(4).any(|it| it == b"gone"));
        poll("no tombstones", PATIENCE, || if has_key() { Err(String::new()) } else { Ok(()) });
    }
    let stopped: Vec<Stopped> = hosts.into_iter().map(Fpm::crash).collect();
    std::fs::write(file, old).expect("a snapshot");
    let hosts: Vec<Fpm> = stopped.into_iter().map(Stopped::start).collect();
    have_everything(&hosts, 4);
    assert!(!hosts[0].log().contains("begun anew"), "{}", hosts[0].log());
    assert!(hosts.iter().all(|host| host.log().contains("loaded the last snapshot before a crash")));
}

#[test]
fn a_host_keeps_its_snapshot_if_empty_hosts_have_founded_a_new_cluster() {
    let hosts = cluster(|plan| plan);
    let files: Vec<_> = hosts.iter().map(snapshot_path).collect();
    let mut stopped = stop_together(hosts);
    files[..2].iter().for_each(|file| std::fs::remove_file(file).expect("a snapshot"));
    let (late, whole) = (stopped.remove(2), std::fs::read(&files[2]).expect("a snapshot"));
    let empty: Vec<Fpm> = stopped.into_iter().map(start_and_count).collect();
    ready(&[empty[0].client(0), empty[1].client(0)], 2);
    let late = late.start();
    becomes(&late.client(0), "[ephpm_kv_get('n1'), ephpm_kv_degraded()]", "[\"2\",false]");
    assert!(late.log().contains("the cluster has begun anew without this host"), "{}", late.log());
    late.terminate();
    let others = std::fs::read_dir(files[2].parent().expect("a directory")).expect("a directory").flatten();
    assert!(others.filter_map(|file| std::fs::read(file.path()).ok()).any(|bytes| bytes == whole));
}

/// The files beside the host's snapshot whose names have `word`.
fn kept_files(host: &Fpm, word: &str) -> usize {
    let files = std::fs::read_dir(snapshot_path(host).parent().expect("a directory")).expect("a directory");
    files.flatten().filter(|file| file.file_name().to_string_lossy().contains(word)).count()
}

fn identity(host: &Fpm) -> String {
    host.client(0).eval("ephpm_kv_info()['cluster']")
}

#[test]
fn a_host_that_is_restored_from_a_backup_and_starts_first_loses_no_write() {
    let hosts = cluster(|plan| plan);
    let (founded, file) = (identity(&hosts[0]), snapshot_path(&hosts[2]));
    assert_eq!(founded.len(), 18, "{founded}");
    let stop_in_turn = |hosts: Vec<Fpm>| hosts.into_iter().map(Fpm::terminate).collect::<Vec<_>>();
    let start_last_first = |mut stopped: Vec<Stopped>| {
        let last = stopped.remove(2).start();
        ready(&[last.client(0)], 1);
        count(&last);
        stopped.into_iter().map(start_and_count).chain([last]).collect::<Vec<_>>()
    };
    let stopped = stop_in_turn(hosts);
    let backup = std::fs::read(&file).expect("a snapshot");
    let hosts = start_last_first(stopped);
    ready(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>(), 3);
    for host in &hosts[..2] {
        assert_eq!([kept_files(host, "dropped"), kept_files(host, "rejected")], [1, 0]);
        assert!(!host.log().contains("resumed from older") && !host.log().contains("two clusters"), "{}", host.log());
    }
    delete(&hosts[0]);
    have_everything(&hosts, 6);
    // The snapshots must differ by more than those of hosts that stop together.
    becomes(&hosts[0].client(0), &format!("time() > {}", support::fpm::unix_time() + 3), "true");
    let stopped = stop_in_turn(hosts);
    std::fs::write(&file, backup).expect("a snapshot");
    let hosts = start_last_first(stopped);
    have_everything(&hosts, 9);
    assert!(hosts.iter().all(|host| identity(host) == founded));
    for host in &hosts[..2] {
        assert!(host.log().contains("WARN the cluster has resumed from older snapshots"), "{}", host.log());
        assert_eq!(kept_files(host, "rejected"), 1);
    }
}

#[test]
fn two_clusters_that_meet_say_so_and_keep_every_count() {
    let mut plans = plans(5);
    let seeds = [0, 2].map(|at| format!("127.0.0.1:{}", plans[at].port));
    for (at, plan) in plans.iter_mut().enumerate() {
        plan.ini.insert("join".into(), seeds.get(at / 2).cloned().unwrap_or_else(|| seeds.join(",")));
    }
    let sides = [start_all(&plans[..2]), start_all(&plans[2..4])];
    for (side, hosts) in sides.iter().enumerate() {
        hosts.iter().for_each(count);
        for_each_key(&hosts[0], &format!("ephpm_kv_set(\"side{side}:$i\", str_repeat('x', 900))"));
        assert_eq!(hosts[0].client(0).eval("ephpm_kv_setnx('lock', 'mine', 60)"), "true");
        becomes(&hosts[1].client(0), "ephpm_kv_info()['cluster']", &identity(&hosts[0]));
        assert!(hosts.iter().all(|host| !host.log().contains("two clusters")));
    }
    assert_ne!(identity(&sides[0][0]), identity(&sides[1][0]));
    let mut hosts: Vec<Fpm> = sides.into_iter().flatten().collect();
    hosts.push(Fpm::start(&plans[4]));
    count(&hosts[4]);
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    ready(&clients, 5);
    let state =
        "[ephpm_kv_get(\"n$i\"), strlen(ephpm_kv_get(\"side0:$i\") . ephpm_kv_get(\"side1:$i\")), ephpm_kv_degraded()]";
    let states = format!("array_unique(array_map(fn($i) => {state}, range(1, 50)), SORT_REGULAR)");
    clients.iter().for_each(|client| becomes(client, &states, "[[\"5\",1800,false]]"));
    poll("one identity", PATIENCE, || {
        let identities: Vec<String> = hosts.iter().map(identity).collect();
        identities.iter().all(|it| *it == identities[0]).then_some(()).ok_or(format!("{identities:?}"))
    });
    for host in &hosts[..4] {
        assert_eq!(host.log().matches("WARN two clusters have met").count(), 1, "{}", host.log());
    }
}
