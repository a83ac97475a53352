//! A leaving host must find the hosts that have only just started.

use kv_node::lifecycle;

use super::stage::{SPREAD_MS, Stage};
use super::*;

/// n2 has no slot and no vote, so it would see no reason to wait for the others.
#[test]
fn a_host_that_leaves_during_the_founding_delivers_its_shares() {
    let mut stage = Stage::empty(3);
    stage.play(Fault::Start, &[0, 1, 2]);
    stage.count_degraded(2, 7);
    stage.until("n2 is founding", |it| it.node(2).state().stage == lifecycle::Stage::Founding);
    assert!(!(0..3).any(|place| stage.holds(place)), "the slot has an owner");
    stage.play(Fault::Leave, &[2]);
    stage.until("n2 has left", |it| !it.runs(2));
    stage.until_all_have("7");
}

/// The new n1 has a lower generation than the old one, which gossip reports live for another second.
/// n0 would expect no successor, and leave with the only copy.
#[test]
fn a_restarted_host_whose_clock_is_behind_is_seen_at_once() {
    let mut stage = Stage::of(2);
    stage.count(0, 7);
    let clock_ms = stage.store(1).clock().now_ms();
    stage.play(Fault::Leave, &[1]);
    stage.until("n1 has left", |it| !it.runs(1));
    let run = &mut stage.run;
    let machine = Machine::new(MEMORY, &run.random.identity(), clock_ms - 60_000, Arc::default(), run.now);
    run.hosts[1].machine = Some(machine);
    stage.play(Fault::Start, &[1]);
    stage.within(SPREAD_MS, "n0 sees the new n1", |it| it.sees(0, 1) == Some(Phase::Joining));
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has left", |it| !it.runs(0));
    stage.until_all_have("7");
}
