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
