//! Scenes of long quiet times.

use super::stage::{Stage, Traffic};
use super::*;

const MINUTE_MS: u64 = 60_000;

/// Lets the time pass, which must take a tenth of the ordinary steps.
fn wait(stage: &mut Stage, ms: u64) {
    let steps = stage.run.steps;
    stage.run.pass_quietly(ms);
    let steps = stage.run.steps - steps;
    assert!(steps < ms / STEP_MS / 10, "{steps} steps");
}

#[test]
fn a_quiet_cluster_keeps_its_view_its_leases_and_its_locks() {
    let mut stage = Stage::of(5);
    assert!(stage.lock(0, "anne"));
    stage.run.pass(1_000);
    let state = |it: &Stage| ([0, 1, 2, 3, 4].map(|place| it.view(place).epoch), it.run.watcher.slots.lapses.len());
    let before = state(&stage);
    wait(&mut stage, crate::size(3, 60) * MINUTE_MS);
    assert_eq!(state(&stage), before);
    assert!(!stage.lock(4, "ben"));
    stage.heal();
}

#[test]
fn a_host_returns_after_the_others_have_forgotten_it() {
    let mut stage = Stage::of(3);
    assert!(stage.lock(0, "anne"));
    stage.cut(&[0], &[1, 2], Traffic::All);
    wait(&mut stage, crate::size(11, 120) * MINUTE_MS);
    assert!(!stage.view(1).misses_anyone());
    stage.heal();
    assert!(!stage.lock(0, "ben"));
}
