//! The checker detects faults that are injected into the owners of a real cluster.

use support::cluster::Cluster;
use support::load::{Load, history, wait};
use support::{PATIENCE, seed, size};

/// Runs a load in which owners mishandle remote increments as `injection` says. Returns the checker's verdict.
fn verdict(injection: &str) -> Result<(), String> {
    let seed = seed();
    let mut cluster = Cluster::with(3, |spec| {
        if !injection.is_empty() {
            spec.env.insert("EPHPM_KV_INJECT".into(), injection.into());
        }
    });
    let dir = cluster.path().to_owned();
    let each = size(500, 3_000);
    let load = Load::new(2, seed).with("prefix", "plant").with("keys", 10).with("calls", each);
    load.with("mix", "incr,incr_by").with("low", 1).with("high", 4).start_all(&mut cluster.hosts, &dir);
    for host in &mut cluster.hosts {
        wait(host, PATIENCE);
    }
    let history = history(&dir);
    assert_eq!(history.calls.len(), 6 * each);
    let finals = cluster.settled(history.increments().into_keys());
    let degraded = history.calls.iter().filter(|call| call.degraded || call.ret.is_none()).count();
    assert_eq!(degraded, 0, "only the injected fault may fail the checker");
    history.one_count(&finals)
}

#[test]
fn an_owner_that_drops_one_increment_in_a_thousand_is_found() {
    let reason = verdict("drop:1000").expect_err("the checker must fail");
    println!("found: {reason}");
}

#[test]
fn an_owner_that_answers_twice_with_one_value_is_found() {
    let reason = verdict("repeat:1000").expect_err("the checker must fail");
    println!("found: {reason}");
}

#[test]
fn the_same_run_without_fault_injection_passes() {
    verdict("").expect("one count");
}
