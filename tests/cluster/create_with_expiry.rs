//! A counter created with a TTL always has an expiry and never counts past it.

use support::cluster::Cluster;
use support::load::{Load, history, wait};
use support::{PATIENCE, number, seed, size};

const TTL_MS: u64 = 200;

/// Two ticks of the kernel's coarse clock.
const RESOLUTION_MS: u64 = 20;

/// The pauses of each process add up to so many seconds.
fn seconds() -> u64 {
    number("EPHPM_KV_TEST_SECONDS", size(1, 2))
}

fn hammer(mix: &str, by: i64) -> (support::checker::History, Cluster) {
    let pause_us = size(2_000, 400);
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let dir = cluster.path().to_owned();
    let load = Load::new(4, seed).with("prefix", "short").with("keys", 6).with("mix", mix);
    let load = load.with("ttl", TTL_MS as f64 / 1e3).with("low", by).with("high", by).with("pause_us", pause_us);
    load.with("calls", seconds() * 1_000_000 / pause_us).start_all(&mut cluster.hosts, &dir);
    for host in &mut cluster.hosts {
        wait(host, PATIENCE * seconds() as u32);
    }
    (history(&dir), cluster)
}

#[test]
fn incr_ttl_never_leaves_a_key_without_expiry() {
    let (history, cluster) = hammer("incr_ttl,incr_ttl,pttl", 5);
    let incarnations = history.incarnations(TTL_MS, RESOLUTION_MS).expect("incarnations");
    println!("{} calls in {incarnations} incarnations", history.calls.len());
    // Each of the six keys expires every 0.2 s.
    assert!(incarnations as u64 >= 6 * 2 * seconds(), "{incarnations} incarnations");
    assert!(history.calls.iter().filter(|call| call.op == "pttl").count() > 100);
    cluster.quit();
}

#[test]
fn incr_then_expire_when_the_result_is_one_never_goes_back() {
    let (mut history, cluster) = hammer("incr_expire", 1);
    for (key, calls) in history.increments() {
        let mut incarnations: std::collections::BTreeMap<_, Vec<_>> = std::collections::BTreeMap::new();
        for call in calls {
            incarnations.entry(call.incarnation).or_default().push(call);
        }
        assert!(incarnations.len() > 1, "{key}: {} incarnations", incarnations.len());
    }
    // The log counts `expire` as a part of the call that creates the key.
    history.calls.retain(|call| call.op == "incr");
    history.incarnations(TTL_MS, RESOLUTION_MS).expect("incarnations");
    cluster.quit();
}
