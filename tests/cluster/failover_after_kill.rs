//! When an owner is killed under load, calls keep returning in time and every increment is accounted for.

use std::time::{Duration, Instant};

use support::accounts::{after_kill, reconcile};
use support::cluster::Cluster;
use support::control::Control;
use support::host::Host;
use support::load::{Latencies, Load, history, wait};
use support::{now_ns, number, poll, seed};

const TIMEOUT: Duration = Duration::from_millis(50);

/// Upper bound of the killed owner's replication lag: 10 ms and a round trip, with slack for a busy machine.
const LAG_MS: u64 = 250;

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
    let load = load.with("pause_us", 500).with("intent", 1);
    let before = Duration::from_millis(1_500);
    let after = Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", 5));
    load.lasting(before + after).start_all(&mut cluster.hosts, &dir);
    let control = Control::start();

    std::thread::sleep(before);
    let victim = cluster.hosts.pop().expect("host2");
    let killing_at = now_ns();
    let spec = victim.kill();
    let killed_at = now_ns();
    for host in &mut cluster.hosts {
        wait(host, after + Duration::from_secs(30));
    }
    let delays = control.stop();

    let history = history(&dir);
    let survivors = || history.calls.iter().filter(|call| call.host != "host2");
    assert!(history.calls.iter().any(|call| call.host == "host2"), "the victim was counting");
    assert!(survivors().all(|call| call.ret.is_some()), "no call of a survivor failed");

    // Compare call latencies with the scheduling delays of an idle control thread.
    println!("before the kill: {}", Latencies::of(survivors().filter(|call| call.end < killing_at)).line());
    let after_it = || survivors().filter(|call| call.end >= killing_at);
    let latencies = Latencies::of(after_it());
    println!("from the kill on: {}", latencies.line());
    let mut unexplained = 0;
    for call in after_it().filter(|call| call.end - call.start > TIMEOUT.as_nanos() as u64) {
        let (took, late) = (call.end - call.start, delays.worst_between(call.start, call.end));
        println!("  {:.1} ms; the control was up to {:.1} ms late then", took as f64 / 1e6, late as f64 / 1e6);
        // The scheduler may delay both the timer and the wake-up of the waiting process.
        unexplained += usize::from(took > TIMEOUT.as_nanos() as u64 + 2 * late + 5_000_000);
    }
    let share = latencies.within(TIMEOUT + Duration::from_millis(5));
    println!("within {TIMEOUT:?} and 5 ms: {:.3}%", share * 100.0);
    assert!(share >= 0.999 || unexplained == 0, "{unexplained} calls took too long");

    // The degraded phase.
    let degraded: Vec<_> = survivors().filter(|call| call.degraded).collect();
    assert!(degraded.iter().all(|call| call.end >= killing_at), "degraded before the kill");
    assert!(!degraded.is_empty(), "an owner died and no call was degraded");
    let last = degraded.iter().map(|call| call.end).max().unwrap_or(killed_at);
    let phase_ms = (last.saturating_sub(killed_at)) as f64 / 1e6;
    println!("{} degraded answers, the last {phase_ms:.0} ms after the kill", degraded.len());
    assert!(phase_ms < 3_000.0, "degraded for {phase_ms:.0} ms");

    // Check the sums once the calls in flight at the kill are resolved. That needs a restart: a new segment under the
    // same node id proves that the old one is gone.
    let successor = cluster.hosts[0].owner(&keys[0]);
    assert_ne!(successor, "host2");
    cluster.hosts.push(Host::start(&spec));
    cluster.wait_ready();
    poll("no call is unresolved", Duration::from_secs(20), || {
        let open: f64 = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_unresolved")).sum();
        if open == 0.0 { Ok(()) } else { Err(format!("{open}")) }
    });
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
        after_kill(&increments[key.as_str()], &unfinished, values[key], killed_at, LAG_MS, dropped)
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
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "50".into()));
    let keys = cluster.keys_owned_by("host2", "k", 2);
    let victim = cluster.hosts.pop().expect("host2");
    let mut caller = cluster.hosts.remove(0);
    victim.stop();
    caller.run(&format!("ephpm_kv_incr_async('{}', 4); ephpm_kv_incr('{}', 3);", keys[0], keys[1]));
    poll("both calls are unresolved", Duration::from_secs(20), || match caller.metric("ephpm_kv_unresolved") {
        7.0 => Ok(()),
        other => Err(other.to_string()),
    });
    victim.kill();
    caller.wait_ready(2);

    let spec = caller.spec.clone();
    let begun = Instant::now();
    assert!(caller.quit().success());
    println!("the stop took {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(12));
    assert!(spec.stderr().contains("unresolved increments amount=7"), "{}", spec.stderr());
    cluster.quit();
}
