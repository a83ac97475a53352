//! A node without work rests, and a write wakes it.

use std::time::Duration;

use support::cluster::Cluster;
use support::{PATIENCE, assert_in_time, poll};

/// Prints the median of the milliseconds until this host sees what it has sent to the owner of `$k`. The node has time
/// to rest before each call.
const DELAYS: &str = "
    for ($delays = [], $round = 1; $round <= 7; $round++) {
        usleep(1_300_000 + $round * 14_000);
        $begun = hrtime(true);
        for (ephpm_kv_incr_async($k); ephpm_kv_get($k) != $round; usleep(200));
        $delays[] = (hrtime(true) - $begun) / 1e6;
    }
    sort($delays);
    echo $delays[3];";

#[test]
fn an_idle_node_wakes_seldom_and_a_call_wakes_it_at_once() {
    let mut cluster = Cluster::with(2, |spec| {
        spec.ini.insert("runtime".into(), "process".into());
        // Gossip would wake it too.
        spec.ini.insert("gossip_interval_ms".into(), "500".into());
    });
    let key = cluster.keys_owned_by("host1", "rest", 1).remove(0);
    let node = cluster.hosts[0].run("echo ephpm_kv_info()['node_pid'];");
    let wakes = || -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{node}/task")).expect("the node");
        let of = |status: String| {
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
        };
        threads.filter_map(|thread| of(std::fs::read_to_string(thread.ok()?.path().join("status")).ok()?)).sum()
    };
    poll("the node wakes less often than its ticks of 20 ms", PATIENCE, || {
        let before = wakes();
        std::thread::sleep(Duration::from_secs(1));
        Some(wakes() - before).filter(|count| *count < 45).map(drop).ok_or("it does not rest".into())
    });
    let delay: f64 = cluster.hosts[0].run(&format!("$k = '{key}'; {DELAYS}")).parse().expect("a number");
    // The slow tick takes 100 ms.
    assert_in_time("an increment after a rest", Duration::from_secs_f64(delay / 1e3), Duration::from_millis(25));
    cluster.quit();
}
