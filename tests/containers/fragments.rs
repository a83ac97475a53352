//! Hosts with ids of 64 bytes come and go on a network with an MTU of 1,280 bytes.

use std::path::Path;

use support::cluster::specs;
use support::fpm::need_own_namespaces;
use support::host::{Host, LAST_RELEASE, Spec, released_module};
use tempfile::TempDir;

use crate::engine::{DROP_FRAGMENTS, sh};

/// One datagram has room for ten of them.
const HOSTS: usize = 13;

/// The settings of hosts that join through the first two.
fn narrow_network(count: usize, dir: &Path) -> Vec<Spec> {
    need_own_namespaces();
    sh("ip link set lo mtu 1280");
    let mut specs = specs(count, dir);
    let join = format!("127.0.0.1:{},127.0.0.1:{}", specs[0].port, specs[1].port);
    for spec in &mut specs {
        let settings =
            [("node_id", format!("{:-<64}", spec.name)), ("join", join.clone()), ("secret", "5e".repeat(32))];
        spec.ini.extend(settings.map(|(name, value)| (name.to_owned(), value)));
    }
    specs
}

fn start(specs: &[Spec]) -> Vec<Host> {
    let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
    hosts.iter_mut().for_each(|host| _ = host.get("start"));
    hosts
}

/// Waits until the hosts are one cluster. Each must then count on from the one before.
fn are_one_cluster(hosts: &mut [Host], key: &str) {
    let count = hosts.len() as u64;
    hosts.iter_mut().for_each(|host| host.wait_ready(count));
    for (host, expected) in hosts.iter_mut().zip(1..) {
        assert_eq!(host.incr(key, 1), (expected, false), "on {}", host.spec.name);
    }
}

/// Each of `guests` joins, and then leaves or is killed.
fn come_and_go(hosts: &mut Vec<Host>, guests: &[Spec]) {
    for (index, spec) in guests.iter().enumerate() {
        hosts.extend(start(std::slice::from_ref(spec)));
        are_one_cluster(hosts, &spec.name);
        let guest = hosts.pop().expect("the guest");
        if index % 4 == 0 {
            guest.kill();
        } else {
            assert!(guest.quit().success());
        }
    }
}

#[test]
fn hosts_join_without_fragments_after_many_have_left_and_when_many_run_in_namespaces() {
    let dir = TempDir::new().expect("a directory");
    let specs = narrow_network(2 * HOSTS - 3, dir.path());
    sh(DROP_FRAGMENTS);
    let mut hosts = start(&specs[..3]);
    are_one_cluster(&mut hosts, "few");
    come_and_go(&mut hosts, &specs[3..HOSTS]);
    hosts.extend(start(&specs[HOSTS..]));
    are_one_cluster(&mut hosts, "many");
    let dropped = sh("nft list table ip narrow");
    assert!(dropped.contains("counter packets 0 "), "{dropped}");
}

#[test]
fn the_released_module_and_todays_exchange_long_digests_in_namespaces() {
    let dir = TempDir::new().expect("a directory");
    let mut specs = narrow_network(HOSTS + 2, dir.path());
    // The last two hosts each know one host of the other release.
    for index in [0, HOSTS] {
        specs[index].load(&released_module(LAST_RELEASE));
    }
    for (index, seed) in [(HOSTS, 1), (HOSTS + 1, 0)] {
        let join = format!("127.0.0.1:{}", specs[seed].port);
        specs[index].ini.insert("join".into(), join);
    }
    let mut hosts = start(&specs[..3]);
    are_one_cluster(&mut hosts, "before");
    come_and_go(&mut hosts, &specs[3..HOSTS]);
    hosts.extend(start(&specs[HOSTS..]));
    are_one_cluster(&mut hosts, "after");
    for host in &mut hosts {
        assert_eq!(host.metric("ephpm_kv_refused_total{plane=\"gossip\"}"), 0.0, "on {}", host.spec.name);
    }
}
