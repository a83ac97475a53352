//! When many processes of a host call one owner at once, one process (the combiner) sends all their requests.

use std::time::Duration;

use support::cluster::Cluster;
use support::load::{Load, history, wait};
use support::{PATIENCE, checks_times, poll, seed, signal, size};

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
    let each = size(500, 2_000);
    let load = Load::new(PROCESSES, seed()).keys(&keys).with("calls", each).with("mix", "incr,incr_ttl,incr_by");
    let load = load.with("ttl", 3_600).with("low", -5).with("high", 9);
    let mut rounds = 0;
    // Callers do not combine while other processes are CPU-bound. So only an idle machine must show it.
    poll("100 calls travel with another", PATIENCE, || {
        let host = &mut cluster.hosts[0];
        load.start(host, rounds, &dir);
        wait(host, PATIENCE);
        rounds += 1;
        let calls = host.metric("ephpm_kv_ops_total{op=\"incr\",path=\"remote\"}");
        assert_eq!(calls, (rounds * PROCESSES * each) as f64);
        let frames = host.metric("ephpm_kv_remote_seconds_count");
        println!("{calls} calls in {frames} frames");
        if frames + 100.0 < calls || !checks_times() { Ok(()) } else { Err("too many frames".into()) }
    });

    let history = history(&dir);
    assert_eq!(history.calls.len(), rounds * PROCESSES * each, "every call is in the logs");
    history.one_count(&cluster.settled(keys.iter().map(String::as_str))).expect("one count");
    cluster.quit();
}

#[test]
fn more_callers_than_cells_count_linearizably() {
    const CROWD: usize = 80;
    let (mut cluster, keys) = with_node_processes(3, 5_000);
    let dir = cluster.path().to_owned();
    let each = size(60, 300);
    Load::new(CROWD, seed()).keys(&keys).with("calls", each).start(&mut cluster.hosts[0], 0, &dir);
    wait(&mut cluster.hosts[0], PATIENCE);
    let history = history(&dir);
    assert_eq!(history.calls.len(), CROWD * each, "every call is in the logs");
    history.one_count(&cluster.settled(keys.iter().map(String::as_str))).expect("one count");
    cluster.quit();
}

#[test]
fn combining_loses_nothing_when_callers_are_paused_or_killed() {
    // On a busy machine, callers seldom combine. A run may then pause no combiner.
    poll("a caller gives up", PATIENCE, || match pause_and_kill_callers() {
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
    load.start(&mut cluster.hosts[0], 0, &dir);
    let callers: Vec<u32> = cluster.hosts[0].usage().iter().skip(1).map(|process| process.pid).collect();
    assert_eq!(callers.len(), PROCESSES);
    for round in 0..size(12, 60) {
        let stopped: Vec<i32> = (0..4).map(|next| callers[(round * 5 + next) % PROCESSES] as i32).collect();
        stopped.iter().for_each(|caller| signal(*caller, libc::SIGSTOP));
        // Longer than the call timeout.
        std::thread::sleep(Duration::from_millis(75));
        // Over all rounds this kills up to half of the processes.
        let killed = (round % 8 == 3).then_some(libc::SIGKILL);
        signal(stopped[0], killed.unwrap_or(libc::SIGCONT));
        stopped.iter().for_each(|caller| signal(*caller, libc::SIGCONT));
    }
    std::fs::write(dir.join("stop"), "").expect("a file");
    cluster.hosts[0].ask_within(PATIENCE, &["wait"]).expect("they end");
    cluster.wait_delivered();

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
