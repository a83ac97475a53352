//! n1 and n2 confirm a lock while n0 is cut off. The machine n2 dies, and comes back as another voter. As long as only
//! n1 has the lock, n0 must not become a quorum alone.

use super::stage::{GOES_ON_MS, Stage, Traffic};
use super::*;

impl Stage {
    /// n0 is cut off, and has taken the slot over without a quorum. `owner` has then granted the lock.
    fn with_a_lock_that_n0_lacks(owner: HostIndex) -> Self {
        let mut stage = Self::empty(3);
        stage.place_key(&[owner, 0]);
        stage.bring_up(&[0, 1, 2]);
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.until("n0 has taken all slots over", |it| (0..SLOTS as u16).all(|slot| it.run.holds(0, slot)));
        assert!(stage.lock(owner, "first"));
        // No batch with the lock may wait for the end of the cut.
        stage.run.play(Fault::Break(0, owner));
        stage
    }

    /// Cuts n0 off again: as soon as it is a quorum alone, or after a while.
    fn assert_n0_grants_no_second_lock(&mut self) {
        self.until("n0 sees the new n2", |it| it.sees(0, 2).is_some());
        self.comes_within(GOES_ON_MS, |it| it.view(0).voters.is_quorum(|voter| voter == "n0"));
        self.cut(&[0], &[1, 2], Traffic::All);
        self.comes_within(GOES_ON_MS, |it| it.is_authority(0));
        assert!(!self.lock(0, "second"));
        self.heal();
        self.until_all_have("first");
    }
}

/// Needs a vote that stays in the segment until the leave ends. Otherwise n1 looks as empty as n2.
#[test]
fn a_node_that_is_killed_during_its_leave_comes_back_as_the_same_voter() {
    let mut stage = Stage::with_a_lock_that_n0_lacks(1);
    stage.cut(&[1], &[2], Traffic::Tcp);
    stage.play(Fault::Leave, &[1]);
    stage.until("n2 sees n1 leave", |it| it.sees(2, 1) == Some(Phase::Leaving));
    stage.play(Fault::KillNode, &[1]);
    stage.play(Fault::KillHost, &[2]);
    stage.play(Fault::Start, &[1, 2]);
    stage.mend(&[0], &[2]);
    stage.mend_gossip(&[0], &[1]);
    stage.assert_n0_grants_no_second_lock();
}

/// Needs voters that stay the same until a provisional owner has the copies of a quorum.
#[test]
fn a_provisional_owner_without_a_lock_becomes_no_quorum() {
    let mut stage = Stage::with_a_lock_that_n0_lacks(2);
    stage.play(Fault::KillHost, &[2]);
    stage.run.heal();
    // n0 cannot have its slots confirmed, because a member is silent.
    stage.cut(&[2], &[0, 1], Traffic::Tcp);
    stage.play(Fault::Start, &[2]);
    stage.assert_n0_grants_no_second_lock();
}
