//! The last steps of a graceful leave, beside hosts that stay.

use super::stage::{Stage, Traffic};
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

/// n0 is a quorum alone, so no other member names the owner. Its claim ends when the owner leaves the view.
#[test]
fn a_claim_that_waits_for_a_silent_owner_also_waits_for_the_end_of_its_lease() {
    let mut stage = Stage::empty(2);
    stage.place_key(&[1, 0]);
    stage.bring_up(&[0, 1]);
    stage.run.pass(500);
    stage.cut(&[0], &[1], Traffic::Tcp);
    stage.play(Fault::Leave, &[1]);
    stage.run.pass(600);
    stage.cut(&[0], &[1], Traffic::All);
    stage.until("n1 is out of the view", |it| it.sees(0, 1).is_none());
    stage.never_for(kv_node::internals::LEASE_MS, "n0 has taken the slot", |it| it.holds(0));
    stage.until("n0 has taken the slot", |it| it.holds(0));
}

/// n0 answers the pings of n2, but its batch with the lock is held up.
#[test]
fn the_host_that_stays_becomes_a_quorum_only_with_the_batches_of_the_leavers() {
    // Gossip has a new position once a second, which may show the gap too.
    for idle_ms in [250, 500, 750, 1_000] {
        let mut stage = Stage::of(3);
        stage.run.pass(idle_ms);
        stage.run.world.network.lock().stall(0, 2, stage.run.now + 1_500);
        assert!(stage.lock(0, "first"));
        stage.play(Fault::Leave, &[0, 1]);
        stage.until("n2 is a quorum alone", |it| it.view(2).voters.is_quorum(|voter| voter == "n2"));
        assert!(stage.has(2, b"first"));
    }
}

/// Otherwise an unanswered increment to the first segment stays unresolved, and its caller's leave waits for it.
#[test]
fn the_first_leave_of_a_host_that_leaves_twice_is_remembered() {
    let mut stage = Stage::of(3);
    let first = stage.run.origin(2);
    for _ in 0..2 {
        stage.bring_up(&[2]);
        stage.play(Fault::Leave, &[2]);
        stage.until("n2 has left", |it| it.sees(0, 2).is_none());
    }
    assert!(stage.node(0).peers.has_left("n2", first));
}

/// n3 refuses the first announcement, because n0 is not in its view yet.
#[test]
fn a_new_host_learns_the_slots_of_a_leaving_one() {
    let mut stage = Stage::of(3);
    stage.cut(&[0], &[1], Traffic::Tcp);
    stage.run.play(Fault::Cut { lines: vec![(0, 3), (1, 3), (2, 3)], data: false, gossip: true });
    stage.play(Fault::Start, &[3]);
    stage.until("n0 has a link to n3", |it| it.node(0).peers.is_up("n3"));
    stage.play(Fault::Leave, &[0]);
    stage.run.pass(40);
    stage.mend(&[0, 1, 2], &[3]);
    stage.within(400, "n3 knows the owner", |it| it.node(3).peers.owner_of(it.slot()).as_deref() == Some("n0"));
}

/// The address of an ended pod swallows packets. The slots would be without an owner until the claim's timeout.
#[test]
fn a_handover_does_not_wait_for_a_host_that_has_just_left() {
    let mut stage = Stage::of(5);
    stage.play(Fault::Leave, &[4]);
    stage.until("n4 is gone", |it| it.sees(1, 4) == Some(Phase::Gone));
    stage.cut(&[0, 1, 2, 3], &[4], Traffic::Tcp);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has released the slot", |it| !it.holds(0));
    stage.within(50, "n1 has taken it", |it| it.holds(1));
}

/// n0 is the quorum of the two. All its datagrams are lost for a moment.
#[test]
fn a_leaving_voter_repeats_its_last_vote_until_the_last_member_has_heard_it() {
    let mut stage = Stage::of(2);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has cast its last vote", |it| !it.node(0).membership.lock().vote().left.is_empty());
    stage.run.play(Fault::Cut { lines: vec![(0, 1)], data: false, gossip: true });
    stage.run.pass(400);
    stage.mend(&[0], &[1]);
    stage.until("n0 is out of the view", |it| it.sees(1, 0).is_none());
    stage.until("n1 has the lease", |it| it.is_authority(1));
}
