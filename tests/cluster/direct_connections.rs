//! A process that calls an owner often connects to it directly and bypasses its own node.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::{poll, signal};

/// Starts two hosts whose nodes are separate processes. Also returns the pid of host0's node.
fn with_node_processes() -> (Cluster, i32) {
    let mut cluster = Cluster::with(2, |spec| {
        spec.ini.insert("runtime".into(), "process".into());
        spec.ini.insert("timeout_ms".into(), "500".into());
    });
    let pid = cluster.hosts[0].run("echo ephpm_kv_info()['node_pid'];").parse().expect("a process");
    (cluster, pid)
}

#[test]
fn a_direct_connection_works_while_the_callers_node_is_paused() {
    let (mut cluster, node) = with_node_processes();
    let key = cluster.keys_owned_by("host1", "direct", 1).remove(0);
    // Retry, because connecting may be slow on a busy machine. Each pause is shorter than the lease (1 s).
    poll("an answer without the node", Duration::from_secs(30), || {
        let before = (0..20).map(|_| cluster.hosts[0].incr(&key, 1).0).last().expect("some");
        signal(node, libc::SIGSTOP);
        let begun = Instant::now();
        let (value, degraded) = cluster.hosts[0].incr(&key, 1);
        let took = begun.elapsed();
        signal(node, libc::SIGCONT);
        let direct = !degraded && value == before + 1 && took < Duration::from_millis(400);
        if direct { Ok(()) } else { Err(format!("{value} after {before}, degraded: {degraded}, {took:?}")) }
    });
    cluster.quit();
}

#[test]
fn a_direct_call_that_times_out_is_counted_once() {
    let (mut cluster, _) = with_node_processes();
    let keys = cluster.keys_owned_by("host1", "silent", 2);
    let owner: i32 = cluster.hosts[1].run("echo ephpm_kv_info()['node_pid'];").parse().expect("a process");
    let (mut sum, mut degraded) = (0, 0);
    for round in 0..3 {
        (0..20).for_each(|_| assert!(!cluster.hosts[0].incr(&keys[0], 1).1, "round {round}"));
        signal(owner, libc::SIGSTOP);
        // Also hit a rate limit: an unanswered hit is counted by the owner or not at all.
        cluster.hosts[0].run(&format!("ephpm_ratelimit('{}', 100, 60);", keys[1]));
        degraded += i64::from(cluster.hosts[0].incr(&keys[0], 5).1);
        signal(owner, libc::SIGCONT);
        sum += 25;
        assert_eq!(cluster.settled([keys[0].as_str()])[&keys[0]], sum, "round {round}");
    }
    assert!(degraded > 0, "the owner answered all the time");
    for host in &mut cluster.hosts {
        assert_eq!(host.metric("ephpm_kv_unresolved"), 0.0);
        assert_eq!(host.metric("ephpm_kv_lost_total{reason=\"unresolved\"}"), 0.0);
    }
    cluster.quit();
}
