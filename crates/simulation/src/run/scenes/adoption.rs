//! An owner adopts its pending shares, which ends their hinted handoff. It must not do so in a slot that it gives up.

use super::stage::{Stage, Traffic};
use super::*;

/// Long enough for several rounds of the replicator, in milliseconds.
const ADOPTION_MS: u64 = 100;

impl Stage {
    #[track_caller]
    fn assert_a_new_share_stays_pending(&mut self, place: HostIndex, amount: i64) {
        self.count_degraded(place, amount);
        self.never_for(ADOPTION_MS, "the share is not pending", |it| it.store(place).stats().pending == 0);
    }
}

#[test]
fn a_share_in_a_frozen_slot_waits_for_the_next_owner() {
    let mut stage = Stage::of(3);
    // The slot stays frozen while n1 has not acknowledged this write.
    stage.hold_back(0, 1);
    stage.count(0, 1);
    stage.play(Fault::Leave, &[0]);
    stage.until("the slot is frozen", |it| it.table(0).owner(it.slot()) == Owner::Frozen);
    assert!(stage.has_lease(0));
    stage.assert_a_new_share_stays_pending(0, 10);
    stage.heal();
    stage.until_all_have("11");
}

#[test]
fn a_share_stays_pending_if_its_host_loses_the_slot_before_it_has_adopted_all_keys() {
    let mut stage = Stage::of(5);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.run.play(Fault::PauseInShards { place: 1, keys: 0..1 });
    stage.play(Fault::Leave, &[0]);
    stage.until("n1 has taken the slot", |it| it.is_authority(1));
    stage.cut(&[1], &[0, 2, 3, 4], Traffic::Tcp);
    stage.until("n1 is ejected and has given the slot up", |it| !it.holds(1));
    assert!(stage.node(1).ownership.is_resending());
    stage.run.play(Fault::PauseInShards { place: 1, keys: 0..0 });
    stage.assert_a_new_share_stays_pending(1, 10);
    assert!(!stage.node(1).ownership.is_resending());
    stage.heal();
    stage.until_all_have("11");
}
