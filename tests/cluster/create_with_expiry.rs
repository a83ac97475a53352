//! A counter created with a TTL always has an expiry and never counts past it.

use std::time::Duration;

use support::cluster::Cluster;
use support::load::{Load, history, wait};
use support::{number, seed};

const TTL_MS: u64 = 200;

/// One kernel tick, doubled because twelve processes keep the machine busy.
const RESOLUTION_MS: u64 = 20;

fn hammer(mix: &str, by: i64) -> (support::checker::History, Cluster) {
    let time = Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", 3));
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let dir = cluster.path().to_owned();
    let load = Load::new(4, seed).with("prefix", "short").with("keys", 6).with("mix", mix);
    let load = load.with("ttl", TTL_MS as f64 / 1e3).with("low", by).with("high", by).with("pause_us", 200);
    load.lasting(time).start_all(&mut cluster.hosts, &dir);
    for host in &mut cluster.hosts {
        wait(host, time + Duration::from_secs(30));
    }
    (history(&dir), cluster)
}

#[test]
fn incr_ttl_never_leaves_a_key_without_expiry() {
    let (history, cluster) = hammer("incr_ttl,incr_ttl,pttl", 5);
    let incarnations = history.incarnations(TTL_MS, RESOLUTION_MS).expect("incarnations");
    println!("{} calls in {incarnations} incarnations", history.calls.len());
    // Each of the six keys expires every 0.2 s.
    assert!(incarnations as u64 >= 6 * 2 * number("EPHPM_KV_TEST_SECONDS", 3), "{incarnations} incarnations");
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
        assert!(incarnations.len() > 3, "{key}: {} incarnations", incarnations.len());
    }
    // A key has no expiry between `incr` and `expire`, so an incarnation may outlive its TTL by that gap. It must not
    // end early, and its calls must form one chain.
    history.calls.retain(|call| call.op == "incr");
    history.incarnations(TTL_MS, 1_000).expect("incarnations");
    cluster.quit();
}
