//! When an owner is killed under load, calls keep returning in time and every increment is accounted for.
//!
//! The simulation's scenes in `times.rs` check the times on their own clock.

use std::time::{Duration, Instant};

use support::accounts::{after_kill, reconcile};
use support::cluster::Cluster;
use support::host::Host;
use support::load::{Latencies, Load, history, stop, wait_increments, wait_replicated};
use support::{assert_in_time, now_ns, number, seed, size};

#[test]
fn failover_after_an_owner_is_killed_is_fast_and_accounts_for_every_increment() {
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let dir = cluster.path().to_owned();
    // Use keys of every host. The victim's processes count too, so each call is logged before it is made.
    let mut keys = cluster.keys_owned_by("host2", "k", 4);
    keys.extend(cluster.keys_owned_by("host0", "k", 2));
    keys.extend(cluster.keys_owned_by("host1", "k", 2));
    let load = Load::new(2, seed).keys(&keys).with("mix", "incr").with("low", 1).with("high", 9);
    load.with("pause_us", size(4_000, 500)).with("intent", 1).start_all(&mut cluster.hosts, &dir);

    wait_increments(&mut cluster.hosts, size(200, 3_000));
    let replicated_at = wait_replicated(&mut cluster.hosts, &keys);
    let victim = cluster.hosts.pop().expect("host2");
    let killing_at = now_ns();
    let spec = victim.kill();
    let killed_at = now_ns();
    let lag_ms = (killed_at - replicated_at).div_ceil(1_000_000);
    cluster.wait_ready();
    wait_increments(&mut cluster.hosts, 200);
    std::thread::sleep(Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", size(0, 3))));
    stop(&mut cluster.hosts, &dir);

    let history = history(&dir);
    let survivors = || history.calls.iter().filter(|call| call.host != "host2");
    assert!(history.calls.iter().any(|call| call.host == "host2"), "the victim was counting");
    assert!(survivors().all(|call| call.ret.is_some()), "no call of a survivor failed");

    println!("before the kill: {}", Latencies::of(survivors().filter(|call| call.end < killing_at)).line());
    let latencies = Latencies::of(survivors().filter(|call| call.end >= killing_at));
    println!("from the kill on: {}", latencies.line());
    assert_in_time("999 of 1,000 calls", latencies.quantile(0.999), Duration::from_millis(55));

    // The degraded phase.
    let degraded: Vec<_> = survivors().filter(|call| call.degraded).collect();
    assert!(degraded.iter().all(|call| call.end >= killing_at), "degraded before the kill");
    assert!(!degraded.is_empty(), "an owner died and no call was degraded");
    let last = degraded.iter().map(|call| call.end).max().unwrap_or(killed_at);
    assert_in_time("the degraded phase", Duration::from_nanos(last.saturating_sub(killed_at)), Duration::from_secs(3));

    // Check the sums once the calls in flight at the kill are resolved. That needs a restart: a new segment under the
    // same node id proves that the old one is gone.
    let successor = cluster.hosts[0].owner(&keys[0]);
    assert_ne!(successor, "host2");
    cluster.hosts.push(Host::start(&spec));
    cluster.wait_ready();
    cluster.wait_delivered();
    let mut lost = |reason: &str| -> i128 {
        let name = format!("ephpm_kv_lost_total{{reason=\"{reason}\"}}");
        cluster.hosts.iter_mut().map(|host| host.metric(&name) as i128).sum()
    };
    assert_eq!((lost("window_ended"), lost("memory_full")), (0, 0));
    let dropped = lost("unresolved");
    let increments = history.increments();
    let values = cluster.settled(keys.iter().map(String::as_str));
    let explain = |key: &String| {
        let unfinished: Vec<i64> =
            history.unfinished.iter().filter(|open| open.key == *key).map(|open| open.delta).collect();
        after_kill(&increments[key.as_str()], &unfinished, values[key], killed_at, lag_ms, dropped)
            .unwrap_or_else(|reason| panic!("{key}: {reason}"))
    };
    let accounts = reconcile(&keys.iter().map(explain).collect::<Vec<_>>(), dropped).expect("the sums");
    for (key, account) in keys.iter().zip(&accounts) {
        println!(
            "{key}: {} = {} acknowledged + {} degraded + {} unfinished - {:?} lost - {} dropped",
            values[key],
            account.acknowledged,
            account.degraded,
            account.unfinished,
            account.lost.iter().map(|call| call.delta).collect::<Vec<_>>(),
            account.dropped,
        );
        for call in &account.lost {
            let age = killed_at.saturating_sub(call.end) as f64 / 1e6;
            println!("  lost: +{} at {:?}, acknowledged {age:.1} ms before the kill", call.delta, call.ret);
        }
    }
    let lost: usize = accounts.iter().map(|account| account.lost.len()).sum();
    println!("{lost} acknowledged increments lost; unresolved calls dropped, by the metric: {dropped}");

    // The restarted host has the same values.
    let values = cluster.settled(keys.iter().map(String::as_str));
    for (key, value) in values {
        let (next, degraded) = cluster.hosts[2].incr(&key, 1);
        assert_eq!((next, degraded), (value + 1, false), "{key}");
    }
    cluster.quit();
}

/// A stop may take 25 s only while another member takes keys.
#[test]
fn a_stop_gives_up_the_calls_to_a_killed_owner_and_logs_their_amount() {
    let mut cluster = Cluster::with_impatient(3, "host0", 50);
    let keys = cluster.keys_owned_by("host2", "k", 2);
    let victim = cluster.hosts.pop().expect("host2");
    let mut caller = cluster.hosts.remove(0);
    victim.stop();
    caller.run(&format!("ephpm_kv_incr_async('{}', 4); ephpm_kv_incr('{}', 3);", keys[0], keys[1]));
    caller.wait_metric("ephpm_kv_unresolved", 7.0);
    victim.kill();
    caller.wait_ready(2);

    let spec = caller.spec.clone();
    let begun = Instant::now();
    assert!(caller.quit().success());
    assert_in_time("the stop", begun.elapsed(), Duration::from_secs(12));
    assert!(spec.stderr().contains("unresolved increments amount=7"), "{}", spec.stderr());
    cluster.quit();
}
