//! An owner has not heard of a term that another owner has used.

use kv_store::record::Term;

use super::stage::{GOES_ON_MS, Stage, Traffic};
use super::*;

impl Stage {
    fn term(&self, place: HostIndex) -> Term {
        self.table(place).term(self.slot())
    }

    /// Gives the owner the write of a host that has taken the slot and ended before its announcement. Returns its term.
    fn plant_unannounced_write(&mut self) -> Term {
        let term = self.term(0).skip(100);
        self.store(0).set(self.key(), b"unannounced", None, WriteRole::Owner { term }).expect("a write");
        term
    }
}

/// Needs hosts that note the terms of copies. Otherwise these copies outrank every later write.
#[test]
fn an_owner_claims_its_slot_again_when_copies_have_a_higher_term() {
    let mut stage = Stage::of(3);
    let unannounced = stage.plant_unannounced_write();
    stage.until_all_have("unannounced");
    stage.until("n0 has a higher term", |it| it.term(0) > unannounced);
    stage.set(0, b"later");
    stage.until_all_have("later");
}

/// The adopted write would look like one of the other owner.
#[test]
fn an_owner_adopts_no_diverged_write_in_a_higher_term_than_its_own() {
    let mut stage = Stage::of(3);
    let unannounced = stage.plant_unannounced_write();
    stage.store(0).set(stage.key(), b"diverged", None, WriteRole::Degraded).expect("a write");
    stage.until("n0 has adopted the write", |it| it.state(0).is_some_and(|state| state.diverged.is_none()));
    assert!(stage.state(0).expect("the write").term > unannounced);
    stage.until_all_have("diverged");
}

/// Needs a first claim that asks the clients, too.
#[test]
fn terms_grow_when_only_a_client_outlives_the_members() {
    let mut stage = Stage::empty(2);
    stage.run.hosts[2].client = true;
    stage.bring_up(&[0, 1, 2]);
    let unannounced = stage.plant_unannounced_write();
    stage.until("the client knows a high term", |it| it.term(2) > unannounced);
    let before = stage.term(2);
    stage.play(Fault::KillHost, &[0, 1]);
    stage.until("the client is alone", |it| it.view(2).members.len() == 1);
    stage.play(Fault::Start, &[0]);
    stage.until("n0 sees the client", |it| it.sees(0, 2).is_some());
    stage.play(Fault::Start, &[1]);
    stage.until("n0 has taken the slot", |it| it.holds(0));
    assert!(stage.term(0) > before);
    stage.heal();
}

/// Needs the terms that a survivor skips, also if it has seen the quorum again while that was leaving.
#[test]
fn terms_grow_when_a_quorum_leaves_before_it_can_announce_its_takeover() {
    let mut stage = Stage::of(3);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.until("n0 is alone", |it| it.view(0).members.len() == 1);
    let unseen = stage.term(1);
    stage.play(Fault::Leave, &[1, 2]);
    stage.until("n1 sees n2 leave", |it| it.sees(1, 2).is_some_and(Phase::leaves));
    stage.mend_gossip(&[0], &[1, 2]);
    stage.until("n0 sees n1 leave", |it| it.sees(0, 1).is_some_and(Phase::leaves));
    stage.until("n0 is alone again", |it| it.view(0).members.len() == 1);
    if !stage.comes_within(GOES_ON_MS, |it| it.is_authority(0)) {
        stage.forget_missing(0);
    }
    stage.heal();
    assert!(stage.term(0) > unseen);
}
