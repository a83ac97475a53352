//! A call that times out is counted exactly once, and its late answer never goes to another call.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use support::accounts::{growing, nothing_lost};
use support::cluster::Cluster;
use support::host::{Host, Value};
use support::load::{Load, history, stop, wait_increments};
use support::ports::free_ports;
use support::relay::Relay;
use support::{PATIENCE, number, poll, seed, size};

/// Deltas that tell the keys apart: every value of a key is a multiple of its own prime.
const PRIMES: [i64; 6] = [7, 11, 13, 17, 19, 23];

/// Three hosts; the others reach the third through a relay. The second is patient, so no quorum ejects the third.
fn behind_a_relay() -> (Cluster, Relay) {
    let relay_port = free_ports(1)[0];
    let mut relay = None;
    let cluster = Cluster::with(3, |spec| {
        if spec.name != "host1" {
            spec.ini.insert("timeout_ms".into(), "50".into());
        }
        if spec.name == "host2" {
            spec.ini.insert("advertise".into(), format!("127.0.0.1:{relay_port}"));
            relay = Some(Relay::start(relay_port, spec.port));
        }
    });
    (cluster, relay.expect("host2"))
}

fn load(keys: &[String], seed: u64) -> Load {
    let primes: Vec<String> = PRIMES.iter().map(i64::to_string).collect();
    Load::new(2, seed)
        .keys(keys)
        .with("mix", "incr")
        .with("perkey", primes.join(","))
        .with("pause_us", size(4_000, 300))
}

/// Starts a fault, and waits until it has degraded a call of `host`.
fn until_degraded(host: &mut Host, fault: impl FnOnce()) {
    let before = host.metric("ephpm_kv_degraded_total");
    fault();
    poll("a degraded call", PATIENCE, || {
        if host.metric("ephpm_kv_degraded_total") > before { Ok(()) } else { Err("none".into()) }
    });
}

/// Ends the load, and checks its calls.
fn judge(cluster: &mut Cluster, keys: &[String], one_owner: bool) {
    let dir = cluster.path().to_owned();
    stop(&mut cluster.hosts, &dir);
    cluster.wait_delivered();
    let history = history(&dir);
    let increments = history.increments();
    let values = cluster.settled(keys.iter().map(String::as_str));
    for (key, prime) in keys.iter().zip(PRIMES) {
        let calls = &increments[key.as_str()];
        for call in calls {
            let ret = call.ret.expect("no call fails");
            assert_eq!(ret % prime, 0, "an answer to a call for another key: {call:?}");
        }
        let value = values[key];
        let account = nothing_lost(calls, value).unwrap_or_else(|reason| panic!("{key}: {reason}"));
        println!("{key}: {value} = {} acknowledged + {} degraded", account.acknowledged, account.degraded);
        if one_owner {
            growing(calls, account.degraded).unwrap_or_else(|reason| panic!("{key}: {reason}"));
        }
    }
    let degraded = history.calls.iter().filter(|call| call.degraded).count();
    println!("{} calls, {degraded} degraded", history.calls.len());
    for host in &mut cluster.hosts {
        assert_eq!(host.metric("ephpm_kv_lost_total{reason=\"unresolved\"}"), 0.0, "every host was there to ask");
    }
}

#[test]
fn answers_delayed_past_the_deadline_are_counted_once_and_never_given_to_another_call() {
    let seed = seed();
    let (mut cluster, relay) = behind_a_relay();
    let keys = cluster.keys_owned_by("host2", "late", PRIMES.len());
    let dir = cluster.path().to_owned();
    load(&keys, seed).start_all(&mut cluster.hosts[..2], &dir);
    wait_increments(&mut cluster.hosts[..2], 50);
    // Alternate between delayed answers and delayed requests.
    for round in 0..2 * number("EPHPM_KV_TEST_SECONDS", size(2, 5)) {
        let faults = if round % 2 == 0 { &relay.faults.answer_delay_ms } else { &relay.faults.request_delay_ms };
        until_degraded(&mut cluster.hosts[0], || faults.store(70 + (seed + round * 37) % 150, Ordering::Relaxed));
        faults.store(0, Ordering::Relaxed);
        wait_increments(&mut cluster.hosts[..2], size(100, 500));
    }
    judge(&mut cluster, &keys, true);
    cluster.quit();
}

#[test]
fn calls_to_a_stopped_owner_count_once_across_pause_and_takeover() {
    let seed = seed();
    let mut cluster = Cluster::with_impatient(3, "host0", 50);
    let keys = cluster.keys_owned_by("host2", "stop", PRIMES.len());
    let dir = cluster.path().to_owned();
    load(&keys, seed).start_all(&mut cluster.hosts, &dir);
    wait_increments(&mut cluster.hosts, size(100, 1_000));
    // The cluster tolerates the first pause. The second one lasts until the takeover.
    for is_long in [false, true] {
        let (others, [owner]) = cluster.hosts.split_at_mut(2) else { panic!("three hosts") };
        until_degraded(&mut others[0], || owner.signal(libc::SIGSTOP));
        if is_long {
            wait_increments(others, size(100, 1_000));
        }
        owner.signal(libc::SIGCONT);
        cluster.wait_ready();
        wait_increments(&mut cluster.hosts, size(100, 1_000));
    }
    judge(&mut cluster, &keys, false);
    cluster.quit();
}

#[test]
fn the_owners_value_ends_with_the_expiry_of_a_diverged_write() {
    let (mut cluster, relay) = behind_a_relay();
    let key = cluster.keys_owned_by("host2", "hidden", 1).remove(0);
    let get = |cluster: &mut Cluster, host: usize| cluster.hosts[host].call("ephpm_kv_get", &[Value::text(&key)]).value;
    let set = |cluster: &mut Cluster, host: usize, value: &str, ttl_ms: i64| {
        let ttl = Value::Float(ttl_ms as f64 / 1e3);
        cluster.hosts[host].call("ephpm_kv_set", &[Value::text(&key), Value::text(value), ttl])
    };
    assert!(!set(&mut cluster, 2, "lasting", 0).degraded);
    let sees = |cluster: &mut Cluster, host: usize, value: Value| {
        poll(&format!("host{host} sees {value:?}"), PATIENCE, || match get(cluster, host) {
            found if found == value => Ok(()),
            found => Err(format!("{found:?}")),
        });
    };
    sees(&mut cluster, 0, Value::text("lasting"));
    // This delay makes every replay time out but breaks no link.
    relay.faults.request_delay_ms.store(1_500, Ordering::Relaxed);
    let begun = Instant::now();
    assert!(set(&mut cluster, 0, "apart", 700).degraded);
    let found = get(&mut cluster, 0);
    assert!(found == Value::text("apart") || begun.elapsed() > Duration::from_millis(650), "{found:?}");
    sees(&mut cluster, 0, Value::Null);
    relay.faults.request_delay_ms.store(0, Ordering::Relaxed);
    (0..3).for_each(|host| sees(&mut cluster, host, Value::Null));
    cluster.quit();
}
