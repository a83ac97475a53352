//! Expiry follows the owner's clock, even if the hosts' wall clocks differ by minutes.

use std::path::Path;
use std::time::Instant;

use support::cluster::Cluster;
use support::host::Value;
use support::load::{Load, history, wait};
use support::{PATIENCE, poll, seed, size};

/// Debian's libfaketime. The test preloads it because the `faketime` command would add a process between the test and
/// PHP.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// On drop, removes the shared memory files that libfaketime created for this pid.
struct Leftovers(u32);

impl Drop for Leftovers {
    fn drop(&mut self) {
        for name in [format!("faketime_shm_{}", self.0), format!("sem.faketime_sem_{}", self.0)] {
            // After a normal exit libfaketime has removed them already.
            let _ = std::fs::remove_file(Path::new("/dev/shm").join(name));
        }
    }
}

fn with_clock_skew(minutes: &str) -> Cluster {
    assert!(Path::new(LIBRARY).exists(), "{LIBRARY} is missing: install the package libfaketime");
    Cluster::with(3, |spec| {
        if spec.name == "host1" {
            let set = [
                ("LD_PRELOAD", LIBRARY),
                ("FAKETIME", minutes),
                // Only wall clocks are skewed in practice, so leave the monotonic clock alone.
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
                ("DONT_FAKE_MONOTONIC", "1"),
            ];
            spec.env.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
    })
}

fn one_count_and_ttl(minutes: &str) {
    let seed = seed();
    let mut cluster = with_clock_skew(minutes);
    let _leftovers = Leftovers(cluster.hosts[1].pid());
    let walls: Vec<i64> = cluster
        .hosts
        .iter_mut()
        .map(|host| match host.call("time", &[]).value {
            Value::Int(time) => time,
            other => panic!("time() gave {other:?}"),
        })
        .collect();
    assert!((walls[1] - walls[0]).abs() > 200, "the clock is not off: {walls:?}");

    // Every host reports the same TTL, for each combination of owner and creator.
    for maker in 0..3 {
        for owner in ["host0", "host1", "host2"] {
            let key = &cluster.keys_owned_by(owner, &format!("ttl{maker}"), 1)[0];
            let made =
                cluster.hosts[maker].call("ephpm_kv_incr_ttl", &[Value::text(key), Value::Int(1), Value::Int(1_000)]);
            assert_eq!((made.value, made.degraded), (Value::Int(1), false), "{key}");
            for host in &mut cluster.hosts {
                let name = host.spec.name.clone();
                poll(&format!("{name} has {key}"), PATIENCE, || {
                    match host.call("ephpm_kv_pttl", &[Value::text(key)]).value {
                        Value::Int(left) if (900_000..=1_000_000).contains(&left) => Ok(()),
                        other => Err(format!("pttl of {key} made on host{maker}, owned by {owner}: {other:?}")),
                    }
                });
            }
        }
    }

    // The hosts also share one rate limit and report the right retry time.
    for owner in ["host0", "host1", "host2"] {
        for (policy, longest) in [("fixed", 20), ("sliding", 30), ("gcra", 10)] {
            let key = &cluster.keys_owned_by(owner, policy, 1)[0];
            let begun = Instant::now();
            let said = cluster.hosts.iter_mut().map(|host| {
                host.run(&format!(
                    "$said = ephpm_ratelimit('{key}', 2, 20, 1, '{policy}');
                    echo (int)$said['allowed'], $said['remaining'], ' ', ceil($said['retry_after']);"
                ))
            });
            let said: Vec<String> = said.collect();
            let (no, retry) = said[2].split_once(' ').expect("two words");
            assert_eq!((&said[0][..], &said[1][..], no), ("11 0", "10 0", "00"), "{key} at {owner}");
            let retry: u64 = retry.parse().expect("seconds");
            let passed = begun.elapsed().as_secs() + 1;
            assert!((longest..=longest + passed).contains(&(retry + passed)), "{key} at {owner}: {retry} s");
        }
    }

    // Expiry and order under load.
    let dir = cluster.path().to_owned();
    let load = Load::new(2, seed)
        .with("prefix", "clock")
        .with("keys", 9)
        .with("mix", "incr,incr_by")
        .with("calls", size(300, 1_500));
    load.with("low", -5).with("high", 9).start_all(&mut cluster.hosts, &dir);
    for host in &mut cluster.hosts {
        wait(host, PATIENCE);
    }
    let all = history(&dir);
    let finals = cluster.settled(all.increments().into_keys());
    all.one_count(&finals).expect("one count");

    let short = dir.join("short");
    std::fs::create_dir(&short).expect("a directory");
    let load = Load::new(2, seed).with("prefix", "brief").with("keys", 6).with("mix", "incr_ttl,pttl");
    let load = load.with("ttl", 0.2).with("low", 5).with("high", 5).with("pause_us", size(3_000, 300));
    load.with("calls", size(250, 4_000)).start_all(&mut cluster.hosts, &short);
    for host in &mut cluster.hosts {
        wait(host, PATIENCE);
    }
    history(&short).incarnations(200, 20).expect("incarnations");
    cluster.quit();
}

#[test]
fn a_wall_clock_five_minutes_ahead_changes_no_ttl_and_no_order() {
    one_count_and_ttl("+5m");
}

#[test]
fn a_wall_clock_five_minutes_behind_changes_no_ttl_and_no_order() {
    one_count_and_ttl("-5m");
}
