//! The round trips and bytes that the calls of frameworks need. `tests/php/round_trips.php` has the calls.

use std::sync::atomic::Ordering::Relaxed;

use support::cluster::Cluster;
use support::host::{Spec, oldest_peer_module};
use support::ports::free_ports;
use support::relay::Relay;
use support::{PATIENCE, poll};

/// Each answer of a host is so late. A call with n round trips in sequence cannot be faster than n times this.
/// A busy machine only adds time, so a call that is too slow is tried again with the next delay.
const DELAYS_MS: [u64; 12] = [10, 10, 20, 40, 40, 80, 80, 80, 150, 150, 150, 150];

fn behind_relays(count: usize, change: impl Fn(&mut Spec)) -> (Cluster, Vec<Relay>) {
    let (mut relays, ports) = (Vec::new(), free_ports(count));
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let cluster = Cluster::with(count, |spec| {
        spec.ini.extend([("advertise".into(), addresses[relays.len()].clone()), ("join".into(), addresses.join(","))]);
        relays.push(Relay::start(ports[relays.len()], spec.port));
        change(spec);
    });
    (cluster, relays)
}

#[test]
fn no_call_of_a_framework_needs_more_than_its_round_trips() {
    let (mut cluster, relays) = behind_relays(3, |_| ());
    let host = &mut cluster.hosts[0];
    host.require("round_trips.php");
    let rows: usize = host.eval("count(rows())").parse().expect("a number");
    let check = |row: usize| {
        let mut line = String::new();
        for delay_ms in DELAYS_MS {
            relays.iter().for_each(|relay| relay.faults.answer_delay_ms.store(delay_ms, Relaxed));
            host.becomes("ephpm_kv_info()['reason']", "\"\"");
            line = host.run(&format!("check({row}, {delay_ms});"));
            if !line.starts_with("again:") {
                break;
            }
        }
        line
    };
    let table: String = (0..rows).map(check).collect();
    println!("{table}");
    assert!(rows > 50 && table.lines().all(|line| line.starts_with("ok ")) && table.lines().count() == rows);
}

#[test]
fn a_read_at_the_owner_moves_bytes_only_if_they_have_changed() {
    // One of the two readers is no replica.
    let (mut cluster, relays) = behind_relays(3, |spec| {
        spec.ini.insert("replicas".into(), "1".into());
        if spec.name == "host2" {
            spec.load(&oldest_peer_module());
        }
    });
    for (owner, reader) in [(1, 0), (2, 0), (2, 1)] {
        let key = cluster.keys_owned_by(&format!("host{owner}"), "options", 1).remove(0);
        let fresh = format!("ephpm_kv_parallel(['{key}' => ['get_fresh']])['{key}']");
        for read in [format!("md5(ephpm_kv_get_fresh('{key}'))"), format!("md5({fresh})")] {
            // The last value has the length of the one before.
            for (write, bytes) in [("set", 100_000), ("append", 1), ("set", 100_001)] {
                let lag = &relays[reader].faults.request_delay_ms;
                lag.store(30, Relaxed);
                cluster.hosts[owner].run(&format!("ephpm_kv_{write}('{key}', random_bytes({bytes}));"));
                let value = cluster.hosts[owner].eval(&format!("md5(ephpm_kv_get('{key}'))"));
                assert_eq!(cluster.hosts[reader].eval(&read), value, "{read} after {write}");
                lag.store(0, Relaxed);
                poll("a read without the bytes", PATIENCE, || {
                    relays[owner].faults.answered_bytes.store(0, Relaxed);
                    assert_eq!(cluster.hosts[reader].eval(&read), value);
                    let bytes = relays[owner].faults.answered_bytes.load(Relaxed);
                    if (1..1_000).contains(&bytes) { Ok(()) } else { Err(format!("{bytes} bytes")) }
                });
            }
        }
    }
}

#[test]
fn the_saved_round_trips_hide_no_write_of_an_earlier_holder() {
    let (mut cluster, relays) = behind_relays(3, |_| ());
    cluster.hosts.iter_mut().for_each(|host| host.require("round_trips.php"));
    relays[0].faults.request_delay_ms.store(100, Relaxed);
    for tag in cluster.keys_owned_by("host1", "tag", 2) {
        let cache = format!("laravel('{{{tag}}}:')");
        let locked = |code: &str| format!("{cache}->lock('l')->block(10, fn() => {code})");
        let flush = locked(&format!("{cache}->put('k', 'old') && ephpm_kv_incr('{{{tag}}}:generation') > 0"));
        for (host, code, result) in [
            (1, format!("{cache}->remember('k', 60, fn() => 'first')"), "\"first\""),
            (0, format!("{cache}->remember('k', 60, fn() => 'second')"), "\"first\""),
            (1, flush.clone(), "true"),
            (0, locked(&format!("{cache}->get('k')")), "null"),
            (1, flush, "true"),
            (0, locked(&format!("{cache}->put('new', 5)")), "true"),
            (1, format!("[{cache}->get('new'), count(ephpm_kv_keys('{{{tag}}}:*:new'))]"), "[5,1]"),
        ] {
            assert_eq!(cluster.hosts[host].eval(&code), result, "{code}");
        }
    }
}
