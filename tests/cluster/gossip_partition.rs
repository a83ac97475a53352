//! Counts stay exact during a partition that blocks one host's gossip (UDP) but not TCP.

use std::sync::atomic::Ordering;
use std::time::Duration;

use support::accounts::nothing_lost;
use support::cluster::Cluster;
use support::host::Host;
use support::load::{Latencies, Load, history, stop, wait_increments};
use support::ports::free_ports;
use support::relay::Relay;
use support::{PATIENCE, assert_in_time, number, poll, seed, size};

/// Three hosts, each reached through a relay.
fn relayed() -> (Cluster, Vec<Relay>) {
    let relay_ports = free_ports(3);
    let join: Vec<String> = relay_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut relays = Vec::new();
    let cluster = Cluster::with(3, |spec| {
        let port = relay_ports[relays.len()];
        relays.push(Relay::start(port, spec.port));
        spec.ini.insert("advertise".into(), format!("127.0.0.1:{port}"));
        spec.ini.insert("join".into(), join.join(","));
        spec.ini.insert("timeout_ms".into(), "50".into());
        spec.ini.insert("join_wait_ms".into(), "0".into());
    });
    (cluster, relays)
}

/// Blocks or unblocks all datagrams to and from host0. TCP is unaffected.
fn cut(relays: &[Relay], ports: &[u16], on: bool) {
    for port in &ports[1..] {
        relays[0].deafen(*port, on);
    }
    for relay in &relays[1..] {
        relay.deafen(ports[0], on);
    }
}

fn ports(cluster: &Cluster) -> Vec<u16> {
    cluster.hosts.iter().map(|host| host.spec.port).collect()
}

/// Heals the partition. Asserts that all calls succeeded and each increment counted once.
fn heal_and_judge(mut cluster: Cluster, relays: &[Relay], ports: &[u16]) {
    let dropped: u64 = relays.iter().map(|relay| relay.faults.dropped.load(Ordering::Relaxed)).sum();
    assert!(dropped > 0, "the partition dropped no datagram");
    cut(relays, ports, false);
    cluster.wait_ready();
    wait_increments(&mut cluster.hosts, 50);
    let dir = cluster.path().to_owned();
    stop(&mut cluster.hosts, &dir);
    cluster.wait_delivered();
    let history = history(&dir);
    let latencies = Latencies::of(history.calls.iter());
    assert_in_time("999 of 1,000 calls", latencies.quantile(0.999), Duration::from_millis(60));
    assert_in_time("the slowest call", latencies.quantile(1.0), Duration::from_millis(500));
    assert!(history.calls.iter().all(|call| call.ret.is_some()), "no call fails");
    let values = cluster.settled(history.increments().into_keys());
    for (key, calls) in history.increments() {
        let value = values[key];
        nothing_lost(&calls, value).unwrap_or_else(|reason| panic!("{key}: {reason}"));
    }
    println!("{} calls, {} degraded", history.calls.len(), history.calls.iter().filter(|call| call.degraded).count());
    cluster.quit();
}

fn load(seed: u64) -> Load {
    let load = Load::new(2, seed).with("prefix", "cut").with("keys", 12).with("mix", "incr");
    load.with("low", 1).with("high", 9).with("pause_us", size(8_000, 500))
}

#[test]
fn a_gossip_partition_loses_no_increment() {
    let (mut cluster, relays) = relayed();
    let (ports, dir) = (ports(&cluster), cluster.path().to_owned());
    let cut_for = Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", size(3, 5)));
    load(seed()).start_all(&mut cluster.hosts, &dir);

    wait_increments(&mut cluster.hosts, 50);
    cut(&relays, &ports, true);
    std::thread::sleep(cut_for);
    for host in &mut cluster.hosts {
        println!("cut: {:?}", host.info());
    }
    heal_and_judge(cluster, &relays, &ports);
}

#[test]
fn a_join_during_a_gossip_partition_loses_no_increment() {
    let (mut cluster, relays) = relayed();
    let (ports, dir, seed) = (ports(&cluster), cluster.path().to_owned(), seed());
    let cut_for = Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", size(3, 5)));
    // host2 leaves and rejoins while host0 is partitioned. Then host1 has host2 in its view, and host0 does not.
    let absent = cluster.hosts.pop().expect("host2");
    let spec = absent.spec.clone();
    assert!(absent.quit().success());
    cluster.wait_ready();
    load(seed).start_all(&mut cluster.hosts, &dir);
    wait_increments(&mut cluster.hosts, 50);
    cut(&relays, &ports, true);
    let mut back = Host::start(&spec);
    load(seed).start(&mut back, 2, &dir);
    cluster.hosts.push(back);
    let seen = |host: &mut Host| host.info().members;
    poll("host1 sees host2", PATIENCE, || match seen(&mut cluster.hosts[1]) {
        3 => Ok(()),
        members => Err(format!("{members} members")),
    });
    std::thread::sleep(cut_for);
    assert_eq!(seen(&mut cluster.hosts[0]), 2, "host0 has not heard of host2: they disagree");
    heal_and_judge(cluster, &relays, &ports);
}
