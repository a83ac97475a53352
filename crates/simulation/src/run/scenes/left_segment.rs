//! A node leaves gracefully, and its segment gets the next one only after the tombstones have ended.

use kv_node::lifecycle::StopStep;
use kv_store::config::{SnapshotPath, TESTING_NUMBERS};
use kv_store::segment::position::WakeState;

use super::stage::{SPREAD_MS, Stage};
use super::*;
use crate::faults::mixed::GRACE_MS;

impl Stage {
    /// Three hosts that have the key.
    fn with_short_tombstones() -> Self {
        let mut stage = Self::empty(3);
        stage.run.world.config.snapshot = SnapshotPath::Off;
        stage.run.world.config.sweep_interval_s = 1;
        TESTING_NUMBERS.set(&[("EPHPM_KV_TEST_GRACE_MS", GRACE_MS)]);
        stage.bring_up(&[0, 1, 2]);
        stage.set(0, b"red");
        stage.until_all_have("red");
        stage.run.pass(SPREAD_MS);
        stage
    }

    /// The end of a leave would take the machine too, so this ends the node during its goodbye.
    fn stop_node(&mut self, place: HostIndex) {
        self.play(Fault::Leave, &[place]);
        self.until("the node has cast its last vote", |it| it.node(place).state().has_reached(StopStep::Ended));
        self.run.pass(self.run.world.config.gossip_interval_ms);
        self.play(Fault::KillNode, &[place]);
    }
}

#[test]
fn a_segment_whose_node_has_left_brings_no_deleted_key_back() {
    let mut stage = Stage::with_short_tombstones();
    stage.stop_node(0);
    stage.until("n1 owns the key", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stage.until("the tombstones have ended", |it| (1..3).all(|place| it.state(place).is_none()));
    assert!(stage.has(0, b"red"));
    stage.bring_up(&[0]);
    stage.never_for(SPREAD_MS, "the key is back", |it| (0..3).any(|place| it.has(place, b"red")));
}

#[test]
fn a_segment_that_gets_its_next_node_at_once_keeps_its_copies() {
    let mut stage = Stage::with_short_tombstones();
    stage.stop_node(0);
    stage.play(Fault::Start, &[0]);
    stage.never_for(GRACE_MS, "n0 drops its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.heal();
}

#[test]
fn segments_whose_nodes_have_all_left_keep_their_keys() {
    let mut stage = Stage::with_short_tombstones();
    (0..3).for_each(|place| stage.stop_node(place));
    stage.run.pass(GRACE_MS);
    stage.bring_up(&[0, 1, 2]);
    stage.until_all_have("red");
}
