//! When many processes of a host call one owner at once, one process (the combiner) sends all their requests.

use std::time::Duration;

use support::cluster::Cluster;
use support::load::{Load, history, wait};
use support::{poll, seed, signal};

/// Enough processes to contend all the time.
const PROCESSES: usize = 14;

/// Starts two hosts whose nodes are separate processes. Also returns keys that host1 owns.
fn with_node_processes(keys: usize, timeout_ms: u64) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::with(2, |spec| {
        spec.ini.insert("runtime".into(), "process".into());
        spec.ini.insert("timeout_ms".into(), timeout_ms.to_string());
    });
    let keys = cluster.keys_owned_by("host1", "crowd", keys);
    (cluster, keys)
}

#[test]
fn concurrent_increments_are_combined_and_linearizable() {
    let (mut cluster, keys) = with_node_processes(3, 2_000);
    let dir = cluster.path().to_owned();
    let load = Load::new(PROCESSES, seed()).keys(&keys).with("calls", 2_000).with("mix", "incr,incr_ttl,incr_by");
    let load = load.with("ttl", 3_600).with("low", -5).with("high", 9);
    let mut rounds = 0;
    // Callers seldom combine while other processes are CPU-bound. So a busy machine needs several rounds.
    poll("100 calls travel with another", Duration::from_secs(120), || {
        let host = &mut cluster.hosts[0];
        load.start(host, rounds, &dir);
        wait(host, Duration::from_secs(120));
        rounds += 1;
        let calls = host.metric("ephpm_kv_ops_total{op=\"incr\",path=\"remote\"}");
        assert_eq!(calls, (rounds * PROCESSES * 2_000) as f64);
        let frames = host.metric("ephpm_kv_remote_seconds_count");
        if frames + 100.0 < calls { Ok(()) } else { Err(format!("{calls} calls in {frames} frames")) }
    });

    let history = history(&dir);
    assert_eq!(history.calls.len(), rounds * PROCESSES * 2_000, "every call is in the logs");
    history.one_count(&cluster.settled(keys.iter().map(String::as_str))).expect("one count");
    cluster.quit();
}

#[test]
fn more_callers_than_cells_count_linearizably() {
    const CROWD: usize = 80;
    let (mut cluster, keys) = with_node_processes(3, 5_000);
    let dir = cluster.path().to_owned();
    Load::new(CROWD, seed()).keys(&keys).with("calls", 300).start(&mut cluster.hosts[0], 0, &dir);
    wait(&mut cluster.hosts[0], Duration::from_secs(120));
    let history = history(&dir);
    assert_eq!(history.calls.len(), CROWD * 300, "every call is in the logs");
    history.one_count(&cluster.settled(keys.iter().map(String::as_str))).expect("one count");
    cluster.quit();
}

#[test]
fn combining_loses_nothing_when_callers_are_paused_or_killed() {
    // On a busy machine, callers seldom combine. A run may then pause no combiner.
    poll("a caller gives up", Duration::from_secs(120), || match pause_and_kill_callers() {
        0 => Err("no call was degraded".to_owned()),
        _ => Ok(()),
    });
}

/// Checks that no increment is lost, and returns the number of degraded calls.
fn pause_and_kill_callers() -> usize {
    // With this short timeout, a paused combiner makes the other processes time out.
    let (mut cluster, keys) = with_node_processes(4, 30);
    let dir = cluster.path().to_owned();
    let load = Load::new(PROCESSES, seed()).keys(&keys).with("intent", 1).with("low", 1).with("high", 9);
    load.lasting(Duration::from_secs(6)).start(&mut cluster.hosts[0], 0, &dir);
    let callers: Vec<u32> = cluster.hosts[0].usage().iter().skip(1).map(|process| process.pid).collect();
    assert_eq!(callers.len(), PROCESSES);
    for round in 0..60 {
        let stopped: Vec<i32> = (0..4).map(|next| callers[(round * 5 + next) % PROCESSES] as i32).collect();
        stopped.iter().for_each(|caller| signal(*caller, libc::SIGSTOP));
        // Longer than the call timeout.
        std::thread::sleep(Duration::from_millis(75));
        // Over all rounds this kills half of the processes.
        let killed = (round % 8 == 7).then_some(libc::SIGKILL);
        signal(stopped[0], killed.unwrap_or(libc::SIGCONT));
        stopped.iter().for_each(|caller| signal(*caller, libc::SIGCONT));
    }
    cluster.hosts[0].ask_within(Duration::from_secs(60), &["wait"]).expect("they end");
    poll("no call is unresolved", Duration::from_secs(20), || {
        let open = cluster.hosts[0].metric("ephpm_kv_unresolved");
        if open == 0.0 { Ok(()) } else { Err(format!("{open}")) }
    });

    let history = history(&dir);
    assert!(history.calls.iter().all(|call| call.ret.is_some()), "a call failed");
    let degraded = history.calls.iter().filter(|call| call.degraded).count();
    let made: i64 = history.calls.iter().map(|call| call.delta).sum();
    let open: i64 = history.unfinished.iter().map(|call| call.delta).sum();
    let counted: i64 = cluster.settled(keys.iter().map(String::as_str)).values().sum();
    println!("{} calls, {degraded} degraded: {made} made, {open} open, {counted} counted", history.calls.len());
    assert_eq!(cluster.hosts[0].metric("ephpm_kv_lost_total{reason=\"unresolved\"}"), 0.0);
    assert!(history.unfinished.len() <= PROCESSES / 2 && (made..=made + open).contains(&counted));
    cluster.quit();
    degraded
}
