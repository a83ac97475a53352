//! A host hands off a counter from before a delete, and the tombstone does not list that counter.

use kv_store::record::{Name, Stamp};

use super::stage::{GOES_ON_MS, Stage};
use super::*;

/// Otherwise n2 sends the counter until the tombstone ends, and then brings it back.
#[test]
fn a_host_that_does_not_follow_the_slot_hears_of_the_delete() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.copy_all_max = 2;
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 1);
    let mut state = stage.state(0).expect("a counter");
    stage.call(0, Op::Del);
    stage.run.pass(IN_FLIGHT_MS);
    assert_eq!(stage.state(2), None);

    // The share of n2 joins the counter of a former owner.
    stage.count_degraded(2, 10);
    state.incarnation.origin = 77;
    state.body = Body::Counter(
        [Share::new(state.incarnation, Name::from_word(77), Stamp::from_bits(1), 1)].into_iter().collect(),
    );
    stage.store(2).apply_copy(&KeyState { key: KeyBuf::new(stage.key()), state }, true);
    assert!(stage.has(2, b"11"));

    stage.until("n2 has reported its share", |it| it.run.lost(Lost::Deleted) == 10);
    stage.until("n2 has nothing to send", |it| it.node(2).handoff.all_delivered());
    assert!(stage.state(0).is_some_and(|state| state.is_tombstone()));
}
