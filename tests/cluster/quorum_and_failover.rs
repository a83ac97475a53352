//! The voters follow the cluster: new hosts replace dead ones, a minority needs an operator, and two hosts fail over.

use std::time::{Duration, Instant};

use support::cluster::{Cluster, settings};
use support::host::{Host, Spec};
use support::{PATIENCE, assert_in_time, now_ns, number, poll, ports};

/// How many of 30 new locks this host gets.
pub fn locks(host: &mut Host) -> String {
    let id = now_ns();
    host.run(&format!("$n = 0; for ($i = 0; $i < 30; $i++) $n += ephpm_kv_setnx(\"{id}:$i\", 'x', 60); echo $n;"))
}

pub fn wait_for_quorum(hosts: &mut [Host]) {
    poll("every host gets its locks", PATIENCE, || {
        let said: Vec<_> = hosts.iter_mut().map(|host| (locks(host), host.info().reason)).collect();
        if said.iter().all(|(locks, reason)| locks == "30" && reason.is_empty()) {
            Ok(())
        } else {
            Err(format!("{said:?}"))
        }
    });
}

pub fn forget(host: &mut Host, node_ids: &str) -> String {
    host.run(&format!("var_export(ephpm_kv_forget([{node_ids}]));"))
}

#[test]
fn hosts_with_new_names_replace_dead_ones() {
    let mut cluster = Cluster::new(3);
    for round in 0..number("EPHPM_KV_TEST_ROUNDS", 4) {
        let dead = cluster.hosts.remove(0).kill();
        let join: Vec<String> = cluster.hosts.iter().map(|host| format!("127.0.0.1:{}", host.spec.port)).collect();
        let (name, port) = (format!("pod{round}"), ports::free_ports(1)[0]);
        cluster.hosts.push(Host::start(&Spec { ini: settings(port, &name, &join.join(",")), name, port, ..dead }));
        wait_for_quorum(&mut cluster.hosts);
    }
    cluster.quit();
}

#[test]
fn a_minority_regains_a_quorum_only_when_an_operator_forgets_dead_voters() {
    let remember = Duration::from_secs(3);
    let mut cluster = Cluster::with(3, |spec| {
        spec.env.insert("EPHPM_KV_TEST_REMEMBER_MS".into(), remember.as_millis().to_string());
    });
    let dead = Host::kill_all(cluster.hosts.split_off(1));
    let (host, killed) = (&mut cluster.hosts[0], Instant::now());
    poll("the dead are no longer remembered", PATIENCE, || {
        assert_eq!(locks(host), "0");
        if killed.elapsed() > 2 * remember { Ok(()) } else { Err("not yet".into()) }
    });
    assert!(host.info().reason.contains("missing: host1, host2)"), "{:?}", host.info());
    for (wrong, why) in [("'host1', 'host0'", "\"host0\" is alive"), ("'host1', 'hots2'", "\"hots2\" is not a voter")] {
        let said = forget(host, wrong);
        assert!(said.contains(why) && said.ends_with("false"), "{said}");
    }
    assert_eq!(forget(host, "'host1', 'host2'"), "true");
    wait_for_quorum(&mut cluster.hosts);
    cluster.hosts.extend(dead.iter().map(Host::start));
    wait_for_quorum(&mut cluster.hosts);
    cluster.quit();
}

#[test]
fn with_failover_after_the_survivor_of_a_dead_majority_goes_on() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("failover_after".into(), "5".into()));
    assert_eq!(cluster.hosts[0].incr("orders", 7), (7, false));
    cluster.wait_value("orders", 7);
    let (killed, dead) = (Instant::now(), Host::kill_all(cluster.hosts.drain(..2).collect()));
    // A pod with a new name replaces one of them.
    let mut pod = dead[0].clone();
    pod.ini.insert("node_id".into(), "pod".into());
    cluster.hosts.push(Host::start(&pod));
    wait_for_quorum(&mut cluster.hosts);
    assert!(killed.elapsed() >= Duration::from_secs(5), "{:?}", killed.elapsed());
    assert_eq!(cluster.hosts[1].incr("orders", 1), (8, false));
    assert!(cluster.hosts[0].spec.stderr().contains("a lock can have two winners"));
    cluster.quit();
}

#[test]
fn a_host_that_comes_back_empty_gives_no_quorum_while_another_voter_is_away() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[2].stop();
    let spec = cluster.hosts.remove(1).kill();
    cluster.hosts.push(Host::start(&spec));
    poll("the new host waits for the paused one", PATIENCE, || {
        let reason = cluster.hosts[2].info().reason;
        if reason.contains("missing: host2") { Ok(()) } else { Err(reason) }
    });
    assert_eq!(locks(&mut cluster.hosts[0]), "0");
    cluster.hosts[1].signal(libc::SIGCONT);
    wait_for_quorum(&mut cluster.hosts);
    cluster.quit();
}

#[test]
fn the_survivor_goes_on_when_a_majority_comes_back_empty() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.hosts[0].incr("orders", 7), (7, false));
    cluster.wait_value("orders", 7);
    let dead = Host::kill_all(cluster.hosts.drain(..2).collect());
    cluster.hosts.extend(dead.iter().map(Host::start));
    wait_for_quorum(&mut cluster.hosts);
    assert_eq!(cluster.hosts[1].incr("orders", 1), (8, false));
    cluster.quit();
}

#[test]
fn two_host_failover_survives_the_kill_of_either_host() {
    let mut cluster = Cluster::with(2, |spec| _ = spec.ini.insert("two_host_failover".into(), "1".into()));
    for round in 0..2 {
        let take =
            format!("$n = 0; for ($i = 0; $i < 20; $i++) $n += ephpm_kv_setnx(\"job{round}:$i\", 'x'); echo $n;");
        assert_eq!(cluster.hosts[0].run(&take), "20");
        let dead = cluster.hosts.remove(0).kill();
        wait_for_quorum(&mut cluster.hosts);
        assert_eq!(cluster.hosts[0].run(&take), "0", "the survivor knows the locks of the dead host");
        // A host with a new node id replaces the dead voter.
        let mut new = dead;
        new.ini.insert("node_id".into(), format!("pod{round}"));
        cluster.hosts.push(Host::start(&new));
        cluster.wait_ready();
    }
    let dead = Host::kill_all(std::mem::take(&mut cluster.hosts));
    let begun = Instant::now();
    wait_for_quorum(&mut [Host::start(&dead[1])]);
    assert_in_time("the start beside a silent seed", begun.elapsed(), Duration::from_secs(5));
}

#[test]
fn the_last_host_has_a_quorum_after_graceful_leaves() {
    let mut cluster = Cluster::new(4);
    for host in cluster.hosts.drain(..3) {
        assert!(host.quit().success());
    }
    wait_for_quorum(&mut cluster.hosts);
    cluster.quit();
}
