//! A host starts from a snapshot that gives it no right to go on, or to hold the others up.

use kv_store::segment::position::WakeState;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

impl Stage {
    /// Three hosts. The snapshot of n2 is from before the founding, so it names no voter.
    fn with_a_snapshot_of_no_cluster() -> Self {
        let mut stage = Self::empty(3);
        stage.play(Fault::Start, &[2]);
        stage.save(&[2]);
        stage.bring_up(&[0, 1]);
        stage
    }

    fn knows_voters(&self, place: HostIndex) -> bool {
        self.view(place).voters.any(|voter| voter == "n0")
    }

    #[track_caller]
    fn assert_waits_for_the_others(&mut self, place: HostIndex) {
        self.never_for(GOES_ON_MS, "both sides hold the lease", |it| it.has_lease(place));
        assert!(self.is_authority(0));
        self.heal();
    }
}

/// Needs a host that gives up its voters only when enough of their snapshots are back.
#[test]
fn a_host_that_wakes_beside_a_minority_and_loses_it_does_not_go_on_alone() {
    let mut stage = Stage::of(5);
    stage.save(&[4]);
    stage.play(Fault::KillHost, &[4]);
    stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
    stage.until("n3 is alone", |it| it.view(3).members.len() == 1);
    stage.play(Fault::Start, &[4]);
    stage.until("n4 keeps its copies", |it| it.wake(4) == WakeState::Kept);
    assert!(stage.knows_voters(4));
    stage.play(Fault::KillHost, &[3]);
    stage.until("n4 is alone", |it| it.sees(4, 3).is_none());
    stage.assert_waits_for_the_others(4);
}

/// n0 alone is a quorum of two. But n1 has seen that the former n0 has ended, and may be the only voter by now.
#[test]
fn a_host_that_wakes_beside_a_ready_member_and_loses_it_needs_an_operator() {
    for is_dead in [false, true] {
        let mut stage = Stage::of(2);
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[0], &[1], Traffic::All);
        stage.run.pass(GOES_ON_MS);
        stage.play(Fault::Leave, &[0]);
        stage.until("n0 has left", |it| !it.runs(0));
        stage.play(Fault::Start, &[0]);
        stage.mend(&[0], &[1]);
        stage.until("n0 keeps its copies", |it| it.wake(0) == WakeState::Kept);
        stage.cut(&[0], &[1], Traffic::All);
        stage.play(Fault::KillHost, if is_dead { &[1] } else { &[] });
        stage.until("n0 is alone", |it| it.sees(0, 1).is_none());
        stage.never_for(GOES_ON_MS, "n0 goes on alone", |it| it.has_lease(0));
        stage.play(Fault::KillNode, &[0]);
        stage.play(Fault::Start, &[0]);
        stage.never_for(GOES_ON_MS, "its next node goes on alone", |it| it.has_lease(0));
        if is_dead {
            stage.forget_missing(0);
            stage.until("n0 owns the key", |it| it.is_authority(0));
        }
        stage.heal();
    }
}

/// n0 alone is a quorum of two, and only its snapshot has the count or the large value. The link returns for every length of time.
#[test]
fn a_minority_goes_on_without_a_restarted_voter_only_with_its_keys() {
    let lengths = (0..=400).step_by(crate::size(100, 20));
    for (link_ms, value) in lengths.flat_map(|link_ms| [(link_ms, &b"3"[..]), (link_ms, LARGE)]) {
        let mut stage = Stage::of(2);
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[0], &[1], Traffic::All);
        stage.run.pass(GOES_ON_MS);
        if value == LARGE {
            stage.set(0, value)
        } else {
            stage.count(0, 3)
        }
        stage.play(Fault::Leave, &[0]);
        stage.until("n0 has left", |it| !it.runs(0));
        stage.play(Fault::Start, &[0]);
        stage.mend(&[0], &[1]);
        stage.until("n1 sees n0", |it| it.sees(1, 0).is_some());
        stage.run.pass(link_ms);
        stage.cut(&[0], &[1], Traffic::All);
        stage.never_for(GOES_ON_MS, "n1 answers without the value", |it| it.is_authority(1) && !it.has(1, value));
        stage.mend(&[0], &[1]);
        stage.until("both have it", |it| it.all_serve() && it.has(0, value) && it.has(1, value));
    }
}

/// The counter has begun without an owner, shortly before a host stopped. But a quorum has heard that host since.
#[test]
fn a_snapshot_does_not_bring_back_a_deleted_counter_that_a_quorum_had() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    let mut others = [1, 2];
    others.sort_by_key(|place| stage.store(*place).clock().wall_ms());
    let [behind, ahead] = others;
    stage.count_degraded(ahead, 3);
    stage.until_all_have("3");
    stage.run.pass(SPREAD_MS);
    stage.play(Fault::Leave, &[behind]);
    stage.until("the host has left", |it| !it.runs(behind));
    stage.call(0, Op::Del);
    stage.within(60_000, "the tombstones have ended", |it| it.state(0).is_none() && it.state(ahead).is_none());
    stage.bring_up(&[behind]);
    stage.never_for(SPREAD_MS, "the counter is back", |it| it.has(0, b"3"));
}

/// Such a snapshot misses none of its voters, so it would always look like enough.
#[test]
fn a_snapshot_of_no_cluster_removes_no_voters() {
    let mut stage = Stage::with_a_snapshot_of_no_cluster();
    // n3 passes the voters on, but has no keys for which n2 would drop its snapshot.
    stage.cut(&[3], &[0, 1, 2], Traffic::Tcp);
    stage.play(Fault::Start, &[3]);
    stage.until("n3 knows the voters", |it| it.knows_voters(3));
    stage.play(Fault::KillHost, &[2]);
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    stage.until("n3 is alone", |it| it.view(3).members.len() == 1);
    stage.mend(&[2], &[3]);
    stage.play(Fault::Start, &[2]);
    stage.until("n2 knows the voters", |it| it.knows_voters(2));
    stage.assert_waits_for_the_others(2);
}

#[test]
fn a_snapshot_of_no_cluster_does_not_shorten_the_wait_for_silent_seeds() {
    let mut stage = Stage::with_a_snapshot_of_no_cluster();
    stage.play(Fault::KillHost, &[2]);
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    stage.play(Fault::Start, &[2, 3]);
    stage.until("n2 has met n3", |it| it.sees(2, 3).is_some());
    assert!(!stage.knows_voters(2));
    stage.assert_waits_for_the_others(2);
}

/// The client refuses pulls until the cluster runs. So the first takeover must not wait for its copies.
#[test]
fn a_client_with_a_snapshot_holds_up_no_takeover() {
    let mut stage = Stage::empty(2);
    stage.run.hosts[2].client = true;
    stage.bring_up(&[0, 1, 2]);
    stage.count(2, 1);
    stage.until_all_have("1");
    stage.save(&[2]);
    stage.play(Fault::KillHost, &[0, 1, 2]);
    stage.play(Fault::Start, &[2]);
    // A node that has just started refuses every claim.
    stage.never_for(GOES_ON_MS, "the client stops waiting", |it| it.wake(2) != WakeState::Waiting);
    stage.bring_up(&[0, 1]);
}

#[test]
fn a_host_that_awaits_its_verdict_gives_a_new_host_no_session() {
    let mut stage = Stage::with_a_visitor();
    stage.bring_up(&[0, 1, 2]);
    assert_eq!(stage.visit(0), Ok(None));
    stage.save(&[2]);
    stage.play(Fault::KillHost, &[2]);
    stage.call(0, Op::Del);
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    stage.play(Fault::Start, &[2, 3]);
    stage.until("n3 has met n2", |it| !it.node(3).peers.is_stale("n2"));
    stage.run.pass(GOES_ON_MS);
    assert!(stage.state(2).is_some_and(|it| !it.is_tombstone()));
    stage.store(3).segment().annex().end_join_wait();
    assert!(!matches!(stage.visit(3), Ok(Some(_))), "the visitor has logged out");
}
