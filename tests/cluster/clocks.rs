//! Expiry follows the owner's clock, even if the hosts' wall clocks differ by minutes. Operators learn of such a clock.

use std::path::Path;
use std::time::Instant;

use support::cluster::Cluster;
use support::host::{Host, Spec, Value, oldest_peer_module};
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

/// Gives host1 a wall clock that follows these variables of libfaketime.
fn fake_clock(spec: &mut Spec, variables: &[(&str, &str)]) {
    assert!(Path::new(LIBRARY).exists(), "{LIBRARY} is missing: install the package libfaketime");
    if spec.name == "host1" {
        // Only wall clocks are skewed in practice, so leave the monotonic clock alone.
        let set = [("LD_PRELOAD", LIBRARY), ("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("DONT_FAKE_MONOTONIC", "1")];
        spec.env.extend(set.iter().chain(variables).map(|&(name, value)| (name.to_owned(), value.to_owned())));
    }
}

fn one_count_and_ttl(minutes: &str) {
    let seed = seed();
    let mut cluster = Cluster::with(3, |spec| fake_clock(spec, &[("FAKETIME", minutes)]));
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

#[test]
fn one_clock_that_is_ahead_at_a_start_of_all_hosts_expires_no_key() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("snapshot".into(), spec.dir.join(format!("{}.snapshot", spec.name)).display().to_string());
    });
    let keys: Vec<String> = (0..60).map(|number| format!("lock:{number}")).collect();
    let take = |key: &String| format!("echo (int)ephpm_kv_setnx('{key}', 'mine', 3600);");
    let take_all: String = keys.iter().map(take).collect();
    assert_eq!(cluster.hosts[0].run(&take_all), "1".repeat(keys.len()));
    assert_eq!(cluster.hosts[0].incr("last", 1), (1, false));
    cluster.wait_value("last", 1);
    let count_all: String = keys.iter().map(|key| format!("echo (int)(ephpm_kv_ttl('{key}') > 3000);")).collect();
    let wait_for_keys = |host: &mut Host| {
        poll("the host has all keys", PATIENCE, || {
            let said = host.run(&count_all);
            if said == "1".repeat(keys.len()) { Ok(()) } else { Err(said) }
        });
    };
    for host in &mut cluster.hosts {
        wait_for_keys(host);
        assert_eq!(host.run("var_export((bool)ephpm_kv_save());"), "true");
    }
    for mut spec in Host::kill_all(std::mem::take(&mut cluster.hosts)) {
        fake_clock(&mut spec, &[("FAKETIME", "+2d")]);
        cluster.hosts.push(Host::start(&spec));
    }
    let _leftovers = Leftovers(cluster.hosts[1].pid());
    cluster.wait_ready();
    cluster.hosts.iter_mut().for_each(wait_for_keys);
    assert_eq!(cluster.hosts[1].run(&take_all), "0".repeat(keys.len()));
    let has_corrected = |host: &Host| host.spec.stderr().contains("corrected the TTLs of the snapshot");
    assert_eq!(cluster.hosts.iter().map(has_corrected).collect::<Vec<_>>(), [false, true, false]);
    cluster.quit();
}

const FAR: &str = "clock is far from the others'";
const NO_LONGER_FAR: &str = "clock is no longer far from the others'";

/// Makes the host compare the clocks every two seconds.
fn check_often(spec: &mut Spec) {
    spec.ini.insert("gossip_interval_ms".into(), "40".into());
}

/// Waits until the metric of each host names just these hosts, with these offsets in minutes.
fn wait_for_offsets(hosts: &mut [Host], expected: &str) {
    let offsets = r#"preg_match_all('/^ephpm_kv_clock_offset_seconds.node_id="(.*)". (-?[1-9].*)/m', ephpm_kv_metrics(), $all);
        echo implode(' ', array_map(fn($name, $seconds) => "$name:" . round($seconds / 60), $all[1], $all[2]));"#;
    poll(&format!("the offsets are {expected:?}"), PATIENCE, || {
        let said: Vec<String> = hosts.iter_mut().map(|host| host.run(offsets)).collect();
        if said.iter().all(|it| it == expected) { Ok(()) } else { Err(format!("{said:?}")) }
    });
}

/// Waits until the host's log has each message just once, and that for host1.
fn wait_for_lines(host: &Host, expected: &[&str]) {
    poll("the log names host1", PATIENCE, || {
        let log = host.spec.stderr();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("a host's clock")).collect();
        let is_right = |(line, message): (&&str, &&str)| line.contains(message) && line.contains("node_id=\"host1\"");
        let are_right = lines.len() == expected.len() && lines.iter().zip(expected).all(is_right);
        if are_right { Ok(()) } else { Err(format!("{lines:?}")) }
    });
}

#[test]
fn all_hosts_name_a_clock_while_it_is_far_from_the_others() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (file, draft) = (dir.path().join("clock"), dir.path().join("draft"));
    let set_clock =
        |offset| std::fs::write(&draft, offset).and_then(|()| std::fs::rename(&draft, &file)).expect("a file");
    set_clock("+0");
    let mut cluster = Cluster::with(3, |spec| {
        check_often(spec);
        fake_clock(spec, &[("FAKETIME_TIMESTAMP_FILE", &file.display().to_string()), ("FAKETIME_CACHE_DURATION", "1")]);
    });
    let _leftovers = Leftovers(cluster.hosts[1].pid());
    set_clock("-5m");
    wait_for_offsets(&mut cluster.hosts, "host1:-5");
    cluster.wait_ready();
    for (host, count) in cluster.hosts.iter_mut().zip(1..) {
        assert_eq!((host.incr("hits", 1), host.info().reason), ((count, false), String::new()));
    }
    set_clock("+0");
    wait_for_offsets(&mut cluster.hosts, "");
    cluster.hosts.iter().for_each(|host| wait_for_lines(host, &[FAR, NO_LONGER_FAR]));
    cluster.quit();
}

#[test]
fn two_clocks_that_differ_are_both_named_and_that_of_a_released_module_is_not() {
    let mut cluster = Cluster::with(3, |spec| {
        check_often(spec);
        fake_clock(spec, &[("FAKETIME", "+5m")]);
        if spec.name == "host2" {
            spec.load(&oldest_peer_module());
        }
    });
    let _leftovers = Leftovers(cluster.hosts[1].pid());
    wait_for_offsets(&mut cluster.hosts[..2], "host0:-5 host1:5");
    cluster.quit();
}
