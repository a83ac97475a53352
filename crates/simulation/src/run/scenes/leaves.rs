//! The last steps of a graceful leave, beside hosts that stay.

use super::stage::Stage;
use super::*;

/// Otherwise n0 ends as a killed host does, and the last calls to it stay unresolved.
#[test]
fn a_leave_needs_no_acknowledgement_from_a_host_that_has_just_left() {
    let mut stage = Stage::of(5);
    stage.play(Fault::Leave, &[4]);
    stage.until("n4 has left", |it| !it.runs(4));
    stage.until("n4 is no voter", |it| !it.view(0).voters.any(|voter| voter == "n4"));
    stage.count(0, 1);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has left", |it| !it.runs(0));
    assert_eq!(stage.sees(1, 4), Some(Phase::Gone));
    assert_eq!(stage.sees(1, 0), Some(Phase::Gone));
}

/// Needs a leave that waits for the shard, and a drain that notices at once when it is free.
#[test]
fn a_leaving_host_delivers_a_share_from_a_shard_that_was_busy() {
    let mut stage = Stage::empty(2);
    stage.run.hosts[2].client = true;
    stage.bring_up(&[0, 1, 2]);
    stage.count_degraded(2, 7);
    stage.run.play(Fault::PauseInShards { place: 2, keys: 0..1 });
    stage.play(Fault::Leave, &[2]);
    stage.never_for(600, "n2 has left with its share", |it| !it.runs(2));
    stage.run.play(Fault::PauseInShards { place: 2, keys: 0..0 });
    stage.within(100, "n0 has the share", |it| it.has(0, b"7"));
    stage.until("n2 has left", |it| !it.runs(2));
}
