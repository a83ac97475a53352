//! Hosts return after a cut that has outlasted the tombstones. They bring back their counts, and no deleted counter.

use kv_store::record::{LIMIT_PREFIX, RequestId};
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Owner;
use kv_store::store::WriteRole;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// With the times of [`cluster`], a tombstone is freed after so many milliseconds.
const LONG_MS: u64 = 30_000;

/// Hosts without a quorum miss a delete.
fn stay_apart(stage: &mut Stage) {
    stage.run.pass_quietly(LONG_MS);
    stage.run.free_a_tombstone();
}

fn cluster(hosts: usize) -> Stage {
    let mut stage = Stage::empty(hosts);
    stage.run.shorten_absences();
    stage.bring_up(&Vec::from_iter(0..hosts));
    stage.run.pass(SPREAD_MS);
    stage
}

#[track_caller]
fn assert_stays_deleted(stage: &mut Stage) {
    stage.heal();
    let is_live = |it: &Stage, place| it.state(place).is_some_and(|state| !state.is_tombstone());
    stage.never_for(GOES_ON_MS, "the key is back", |it| it.run.running().any(|(host, ..)| is_live(it, host.place)));
}

#[test]
fn a_host_that_starts_behind_the_cut_drops_what_it_has_pulled_there() {
    for source_dies in [false, true] {
        let mut stage = cluster(3);
        stage.count(0, 1);
        stage.until_all_have("1");
        stage.cut(&[0, 3], &[1, 2], Traffic::All);
        stage.until("n1 has taken the slot over", |it| it.is_authority(1));
        stage.play(Fault::Start, &[3]);
        stage.until("n3 has a copy", |it| it.has(3, b"1"));
        stage.call(1, Op::Del);
        stage.run.pass(SPREAD_MS);
        stage.play(Fault::KillHost, if source_dies { &[0] } else { &[] });
        stay_apart(&mut stage);
        assert_eq!(stage.state(1), None);
        assert_stays_deleted(&mut stage);
    }
}

#[test]
fn a_host_that_starts_behind_the_cut_delivers_the_last_second_of_its_source() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0, 3], &[1, 2], Traffic::All);
    stage.count(0, 10);
    stage.run.pass(GOES_ON_MS);
    stage.play(Fault::Start, &[3]);
    stage.until("n3 has a copy", |it| it.has(3, b"11"));
    stage.play(Fault::Leave, &[0]);
    stay_apart(&mut stage);
    stage.heal();
    stage.until_all_have("11");
}

#[test]
fn a_host_that_starts_behind_the_cut_delivers_the_last_second_of_a_source_that_is_leaving() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0, 3], &[1, 2], Traffic::All);
    stage.count(0, 10);
    stage.play(Fault::Start, &[3]);
    stage.until("n3 has a copy", |it| it.has(3, b"11"));
    assert!(stage.has_lease(0));
    stage.play(Fault::Leave, &[0]);
    stay_apart(&mut stage);
    stage.heal();
    stage.until_all_have("11");
}

/// After the first two restarts, neither host is a voter.
#[test]
fn two_hosts_behind_the_cut_pass_their_counts_on_through_any_number_of_restarts() {
    let mut stage = cluster(5);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.count(3, 10);
    for place in [3, 4, 3, 4, 3] {
        stage.play(Fault::Leave, &[place]);
        stage.until("the host has left", |it| !it.runs(place));
        stage.play(Fault::Start, &[place]);
        stage.until("it has the counts of its neighbour", |it| it.has(place, b"11"));
        stage.run.pass(SPREAD_MS);
    }
    stage.heal();
    stage.until_all_have("11");
}

#[test]
fn a_glimpse_of_the_other_side_does_not_make_old_copies_count() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stay_apart(&mut stage);
    stage.play(Fault::Start, &[3]);
    stage.until("n3 has told n0 of the others", |it| it.sees(0, 1).and(it.sees(0, 2)).is_some());
    stage.run.play(Fault::Cut { lines: vec![(3, 0)], data: false, gossip: true });
    stage.run.pass(GOES_ON_MS);
    assert_stays_deleted(&mut stage);
}

/// n0 and n1 are isolated, and only n1 returns: no gossip tells n0 of the others.
fn with_first_of_two_back(meanwhile: impl Fn(&mut Stage)) -> Stage {
    let mut stage = cluster(5);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.run.pass(SPREAD_MS);
    stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
    stage.until("the others have the slot", |it| (2..5).any(|place| it.is_authority(place)));
    meanwhile(&mut stage);
    stay_apart(&mut stage);
    stage.run.play(Fault::Cut { lines: vec![(1, 0)], data: false, gossip: true });
    stage.mend(&[1], &[2, 3, 4]);
    stage.until("n1 has dropped its copies", |it| it.wake(1) == WakeState::Dropped);
    stage
}

#[test]
fn the_first_of_two_returning_hosts_takes_no_copy_of_the_second() {
    let mut stage = with_first_of_two_back(|it| _ = it.call(2, Op::Del));
    assert_eq!(stage.state(2), None);
    stage.never_for(GOES_ON_MS, "n1 has the deleted key", |it| it.has(1, b"1"));
    assert_stays_deleted(&mut stage);
}

/// A node sends no batches between its drop and its next claim, so the queue waits until the neighbour has dropped too.
#[test]
fn a_batch_that_was_queued_before_a_drop_brings_no_key_back() {
    for ticks in [1, 2] {
        let mut stage = cluster(5);
        stage.set(0, b"old");
        stage.until_all_have("old");
        stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
        stage.until("the others have the slot", |it| (2..5).any(|place| it.is_authority(place)));
        stage.call(2, Op::Del);
        stay_apart(&mut stage);
        stage.mend_gossip(&[0, 1], &[2, 3, 4]);
        stage.until("n0 sees all hosts", |it| it.view(0).members.len() == 5);
        stage.run.hosts[0].process.as_ref().expect("a node").enter(|node| {
            // With four peers, each tick leaves the batch for two of them in the queue.
            for _ in 0..ticks {
                stage.store(0).mark_dirty(stage.key());
                node.replicator.tick();
            }
            // As a meeting does.
            stage.table(0).set_isolated(true);
            node.peers.health_worsened.notify_one();
        });
        stage.run.heal();
        stage.until("n1 has dropped the key", |it| !it.has(1, b"old"));
        stage.never_for(GOES_ON_MS, "the key is back", |it| (1..5).any(|place| it.has(place, b"old")));
    }
}

#[test]
fn the_second_of_two_returning_hosts_delivers_its_counts() {
    for leaving in [&[][..], &[0]] {
        let mut stage = with_first_of_two_back(|it| it.count(0, 10));
        stage.count(0, 100);
        stage.play(Fault::Leave, leaving);
        stage.run.pass(SPREAD_MS);
        stage.mend(&[0], &[1, 2, 3, 4]);
        stage.within(LONG_MS, "the leave has ended", |it| it.runs(0) == leaving.is_empty());
        stage.heal();
        stage.until_all_have("111");
    }
}

#[test]
fn the_late_answer_of_a_cut_off_owner_confirms_no_share() {
    let mut stage = cluster(5);
    stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
    stay_apart(&mut stage);
    stage.hold_back(0, 1);
    stage.count_degraded(1, 5);
    stage.until("n0 has the share", |it| it.has(0, b"5"));
    stage.mend_gossip(&[1], &[2, 3, 4]);
    stage.until("n1 sees a quorum", |it| it.view(1).quorum);
    stage.mend(&[0], &[1]);
    stage.never_for(SPREAD_MS, "the share counts as delivered", |it| !it.store(1).is_pending(it.key()));
    stage.heal();
    stage.until_all_have("5");
}

/// n2 cannot know that its counter has arrived.
#[test]
fn the_cluster_remembers_the_end_of_a_counter_that_an_absent_host_has_begun() {
    for later_ttls_ms in [&[][..], &[100, 100], &[605_000]] {
        let mut stage = cluster(3);
        stage.hold_back(0, 2);
        stage.count_degraded(2, 5);
        stage.until("n1 has the counter", |it| it.has(1, b"5"));
        stage.cut(&[2], &[0, 1], Traffic::All);
        stage.call(0, Op::Del);
        for ttl_ms in later_ttls_ms {
            stage.call(0, Op::Incr { deltas: vec![1], ttl_ms: Some(*ttl_ms), kind: None });
            stage.run.pass_quietly(610_000);
        }
        stay_apart(&mut stage);
        assert_stays_deleted(&mut stage);
        // An owner keeps an expired counter for ten minutes, if it has begun before a member was lost.
        stage.run.pass_quietly(if later_ttls_ms.len() == 1 { 600_000 } else { 0 });
        stage.within(2 * LONG_MS, "the tombstone is freed", |it| (0..3).all(|place| it.state(place).is_none()));
    }
}

#[test]
fn an_old_counter_does_not_outlive_the_delete_of_a_later_one() {
    let mut stage = cluster(3);
    stage.count(0, 12);
    stage.until_all_have("12");
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stay_apart(&mut stage);
    stage.count(1, 1);
    stage.call(1, Op::Del);
    assert_stays_deleted(&mut stage);
}

#[test]
fn a_share_that_is_back_at_its_confirmed_amount_is_delivered() {
    let mut stage = cluster(3);
    stage.count(0, 71);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 1);
    stage.until_all_have("72");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(0, -1);
    stay_apart(&mut stage);
    stage.heal();
    stage.until_all_have("71");
}

/// n3 cannot take the slot, because it waits with its snapshot.
#[test]
fn no_increment_is_lost_when_the_last_owner_behind_the_cut_stops() {
    let mut stage = cluster(5);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0, 3], &[1, 2, 4], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.play(Fault::Leave, &[3]);
    stage.until("n3 has left", |it| !it.runs(3));
    stage.play(Fault::Start, &[3]);
    stage.until("n3 knows the owner", |it| it.table(3).owner(it.slot()) != Owner::Nobody);
    stage.play(Fault::Leave, &[0]);
    stage.within(LONG_MS, "n0 has closed", |it| it.table(0).owner(it.slot()) == Owner::Frozen);
    stage.run.pass(350);
    // A call that is on its way when n0 ends gets no answer.
    stage.hold_back(3, 0);
    stage.count(3, 10);
    stay_apart(&mut stage);
    stage.heal();
    stage.until_all_have("11");
}

#[test]
fn counters_are_folded_again_when_a_majority_that_is_long_dead_is_replaced() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.play(Fault::KillHost, &[1, 2]);
    stay_apart(&mut stage);
    stage.run.forget_a_lost_quorum();
    stage.bring_up(&[1, 2]);
    stage.count_degraded(1, 10);
    stage.until("the counter is folded", |it| it.state(0).is_some_and(|it| it.body.shares().list.len() == 1));
    stage.until_all_have("11");
}

#[test]
fn a_forget_right_after_the_loss_of_the_quorum_is_a_failover() {
    for count in [1, 2] {
        let mut stage = cluster(3);
        stage.cut(&[0], &[2], Traffic::All);
        stage.cut(&[0], &[1], if count == 1 { Traffic::Tcp } else { Traffic::All });
        stage.cut(&[1], &[2], Traffic::All);
        // While n1 is in the view, only the lease shows the loss.
        stage.until("n0 has no lease", |it| count == 2 || !it.has_lease(0));
        stage.until("n0 misses them", |it| it.node(0).membership.lock().missing().len() == count);
        let missing = stage.node(0).membership.lock().missing();
        stage.node(0).forget(&missing).expect("missing voters");
        assert!(stage.store(0).segment().annex().has_failed_over());
    }
}

#[test]
fn a_majority_keeps_its_counters_if_a_short_meeting_makes_it_follow_a_failover() {
    let mut stage = cluster(3);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 7);
    stage.node(2).forget(&["n0".to_owned(), "n1".to_owned()]).expect("missing voters");
    stage.run.pass(GOES_ON_MS);
    stage.mend_gossip(&[2], &[0, 1]);
    stage.until("n0 follows n2", |it| !it.view(0).voters.any(|voter| voter == "n1"));
    stage.cut(&[2], &[0, 1], Traffic::All);
    stay_apart(&mut stage);
    assert!(!stage.has_lease(0));
    // A failover breaks the invariant of one owner.
    stage.run.heal();
    stage.until_all_have("7");
}

#[test]
fn a_delete_of_the_last_second_stays_although_the_next_counter_has_just_expired() {
    let mut stage = cluster(3);
    stage.count(0, 2);
    stage.until_all_have("2");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.call(0, Op::Del);
    stage.run.pass(GOES_ON_MS);
    stage.call(0, Op::Incr { deltas: vec![1], ttl_ms: Some(2), kind: None });
    stage.heal();
    stage.run.pass(SPREAD_MS);
    assert_stays_deleted(&mut stage);
}

#[test]
fn a_leaving_host_finds_the_owner_that_a_short_meeting_has_hidden() {
    let mut stage = cluster(4);
    stage.count(0, 1);
    let owner = stage.table(1).owner(stage.slot());
    stage.cut(&[3], &[0, 1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.mend(&[3], &[1]);
    announce_provisional(&mut stage.run, 3, 1);
    assert_ne!(stage.table(1).owner(stage.slot()), owner);
    stage.cut(&[3], &[1], Traffic::All);
    stage.count_degraded(1, 10);
    stage.play(Fault::Leave, &[1]);
    stage.until("n0 has the count", |it| it.has(0, b"11"));
}

/// The node notes its lease only once in a round, so the counter is newer than that note.
#[test]
fn a_counter_from_the_last_moment_before_a_pause_stays_deleted() {
    for ms in [0, 20] {
        let mut stage = cluster(3);
        stage.run.pass(GOES_ON_MS + ms);
        stage.count(0, 10);
        stage.until_all_have("10");
        stage.run.play(Fault::StopHost { place: 0, until: stage.run.now + 2 * LONG_MS });
        stage.until("n1 has taken the slot over", |it| it.is_authority(1));
        stage.call(1, Op::Del);
        stay_apart(&mut stage);
        assert_stays_deleted(&mut stage);
    }
}

/// A short limit has no lanes, so only the time of the last lease shows that the cluster may have had it.
#[test]
fn a_limit_from_the_last_second_before_a_cut_stays_reset() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.workload.keys[0].key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], ..stage.key() });
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.call(0, Op::Incr { deltas: vec![1], ttl_ms: Some(600_000), kind: None });
    stage.until_all_have("1");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stay_apart(&mut stage);
    assert_eq!(stage.state(1), None);
    assert_stays_deleted(&mut stage);
}

#[test]
fn a_counter_that_begins_beside_a_stuck_node_is_delivered() {
    let mut stage = cluster(3);
    stage.run.pass(GOES_ON_MS);
    stage.run.play(Fault::StopNode { place: 0, until: stage.run.now + 2 * LONG_MS });
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(0, 10);
    stay_apart(&mut stage);
    stage.heal();
    stage.until_all_have("10");
}

/// The others get the decrement, but n0 never hears that. Its share then has its confirmed amount again.
#[test]
fn an_owner_reports_last_increments_that_cancel_out() {
    let mut stage = cluster(3);
    stage.count(0, 100);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, -3);
    stage.until_all_have("97");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(0, 3);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(1, 10);
    stage.run.pass_quietly(40 * LONG_MS);
    stage.heal();
    stage.until_all_have("107");
    stage.until("the loss is reported", |it| it.run.lost(Lost::Absent) == 3);
}

/// n0 counts 16 in its last second, on top of a set integer, and then `later` without a lease.
#[test]
fn a_neighbour_reports_the_last_second_of_an_owner_that_has_left_behind_the_cut() {
    for later in [0, 1] {
        let mut stage = cluster(5);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[0, 3], &[1, 2, 4], Traffic::All);
        stage.set(3, b"100");
        stage.count(3, 16);
        stage.run.pass(GOES_ON_MS);
        (0..later).for_each(|_| stage.count(0, 1));
        stage.play(Fault::Leave, &[0]);
        stay_apart(&mut stage);
        stage.heal();
        stage.run.pass(GOES_ON_MS);
        assert_eq!(stage.run.lost(Lost::Absent), 16);
        if later == 0 { assert_stays_deleted(&mut stage) } else { stage.until_all_have("1") }
    }
}

#[test]
fn a_counter_that_expires_only_on_its_cut_off_owner_keeps_its_last_increment() {
    for ttl_ms in [600, 2_000] {
        let mut stage = cluster(3);
        stage.call(1, Op::Incr { deltas: vec![1], ttl_ms: Some(ttl_ms), kind: None });
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.count(0, 10);
        stage.call(1, Op::Expire { ttl_ms: None });
        stage.run.pass(ttl_ms);
        stage.store(0).sweep(usize::MAX);
        stage.run.pass(GOES_ON_MS);
        stage.heal();
        stage.until_all_have("11");
    }
}

#[test]
fn a_counter_that_only_a_cut_off_caller_extends_keeps_its_unanswered_increment() {
    for earlier in [0, 1] {
        let mut stage = cluster(3);
        let incr = |by| Op::Incr { deltas: vec![by], ttl_ms: Some(600), kind: None };
        if earlier != 0 {
            stage.call(1, incr(earlier));
        }
        stage.hold_back(0, 1);
        stage.call(1, incr(10));
        stage.cut(&[1], &[0, 2], Traffic::All);
        stage.call(1, Op::Expire { ttl_ms: None });
        stage.run.pass(GOES_ON_MS);
        stage.store(0).sweep(usize::MAX);
        stage.heal();
        stage.until_all_have(&(earlier + 10).to_string());
        stage.never_for(GOES_ON_MS, "the total has changed", |it| !it.has(0, (earlier + 10).to_string().as_bytes()));
    }
}

/// n3 has deleted the counter at n0, in that owner's last second. n1 has taken it over with its old copy.
fn after_a_missed_delete() -> Stage {
    let mut stage = cluster(5);
    stage.count(3, 5);
    stage.until_all_have("5");
    stage.cut(&[0, 3], &[1, 2, 4], Traffic::All);
    stage.call(3, Op::Del);
    stage.run.pass(GOES_ON_MS);
    stage
}

#[test]
fn a_neighbour_replays_a_write_over_the_last_delete_of_the_former_owner() {
    let mut stage = after_a_missed_delete();
    stage.set(3, b"1");
    let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(3).expect("the write") };
    stage.store(1).replay(&copy, stage.table(1).own_term(stage.slot()).expect("a takeover"));
    stage.count(1, 10);
    stage.heal();
    stage.until_all_have("11");
}

/// The former owner has yet to learn that the takeover has missed its delete.
#[test]
fn a_counter_that_follows_the_last_delete_of_the_former_owner_replaces_the_deleted_one() {
    let mut stage = after_a_missed_delete();
    stage.count(3, 1);
    let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(3).expect("the counter") };
    stage.node(1).handoff.receive("n3", None, RequestId { stream: 1, id: 1 }, &[copy]);
    stage.call(1, Op::Expire { ttl_ms: Some(1 << 30) });
    stage.heal();
    stage.until_all_have("1");
}

/// The tombstone travels ahead of the next call, before its host has got the raised copy.
#[test]
fn the_last_delete_of_the_former_owner_ends_the_counter_for_the_call_that_follows() {
    let mut stage = after_a_missed_delete();
    assert!(stage.is_authority(1) && stage.has(1, b"5"));
    let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(3).expect("the tombstone") };
    stage.node(1).handoff.receive("n3", None, RequestId { stream: 1, id: 1 }, &[copy]);
    assert!(!stage.has(1, b"5"));
    stage.heal();
}

/// n2 leaves, and only n1 has the counter. After a short meeting n1 waits for the vote of n0, so both are isolated.
fn isolate_both_sides(stage: &mut Stage) {
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.run.pass(2 * GOES_ON_MS);
    stage.play(Fault::Leave, &[2]);
    stage.until("n2 has left", |it| !it.runs(2));
    stage.count(1, 3);
    stage.mend(&[0], &[1, 2]);
    stage.until("n1 needs the vote of n0", |it| it.view(1).voters.any(|voter| voter == "n0"));
    stage.cut(&[0], &[1, 2], Traffic::All);
    stay_apart(stage);
}

/// n0 drops its copies for the snapshot of n2.
#[test]
fn a_host_keeps_its_copies_if_the_other_side_has_only_dropped_its_own() {
    let mut stage = cluster(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    isolate_both_sides(&mut stage);
    stage.mend_gossip(&[0], &[1]);
    stage.mend(&[0], &[2]);
    stage.play(Fault::Start, &[2]);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.heal();
    stage.until_all_have("3");
}

/// With these delays both hear of each other at once, and n0 asks first. It then resumes with the new host.
#[test]
fn a_host_keeps_its_copies_if_the_other_side_has_resumed_on_its_answer() {
    for delay_ms in [112, 126, 196] {
        let mut stage = cluster(3);
        isolate_both_sides(&mut stage);
        stage.run.pass(delay_ms);
        stage.mend(&[0], &[1, 2]);
        stage.play(Fault::Start, &[2]);
        stage.heal();
        stage.until_all_have("3");
    }
}

#[test]
fn a_host_that_stops_behind_the_cut_leaves_all_its_degraded_writes_with_its_neighbour() {
    let mut stage = cluster(5);
    stage.cut(&[0, 3], &[1, 2, 4], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    let keys = (1_000..).map(|it| key_of(it, Use::Text)).filter(|it| stage.table(0).owns(it.slot));
    let keys: Vec<KeyBuf> = keys.map(|it| it.key).take(20).collect();
    for key in &keys {
        stage.store(3).set(key.as_key(), b"1", None, WriteRole::Degraded).expect("a set");
        stage.run.pass(50);
    }
    stage.play(Fault::Leave, &[3]);
    stage.until("n3 has left", |it| !it.runs(3));
    stage.heal();
    stage.until("n1 has all keys", |it| keys.iter().all(|key| it.store(1).state(key.as_key()).unwrap().is_some()));
}

#[test]
fn the_first_call_after_a_cut_finds_the_counter_of_its_first_second() {
    let mut stage = cluster(5);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0, 3], &[1, 2, 4], Traffic::All);
    stage.count(3, 5);
    stage.run.pass(GOES_ON_MS);
    let former = stage.table(3).owner(stage.slot());
    stage.mend(&[3], &[1]);
    stage.until("n3 knows the new owner", |it| it.table(3).owner(it.slot()) != former);
    assert_eq!(stage.call(3, Op::Expire { ttl_ms: Some(60_000) }), crate::history::Ret::Done(true));
}

#[test]
fn a_remnant_stays_deleted_if_the_link_fails_again_before_the_pull() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(0, 10);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stay_apart(&mut stage);
    stage.mend(&[0], &[1, 2]);
    // Without gossip, n0 still takes itself for a voter.
    stage.run.play(Fault::Cut { lines: vec![(1, 0), (2, 0)], data: false, gossip: true });
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.never_for(2 * GOES_ON_MS, "n0 owns its remnant", |it| it.holds(0));
    assert_stays_deleted(&mut stage);
}

#[test]
fn an_answer_that_lacks_the_remnant_of_its_host_is_degraded() {
    let mut stage = cluster(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 10);
    stay_apart(&mut stage);
    stage.mend(&[0], &[1, 2]);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.until("n0 knows the owner", |it| matches!(it.table(0).owner(it.slot()), Owner::Member(_)));
    stage.count(0, 100);
    let call = stage.run.workload.records.last().expect("the call");
    assert!(call.degraded || call.ret == crate::history::Ret::Value(111), "{call:?}");
    stage.heal();
    stage.until_all_have("111");
}

#[test]
fn a_delete_stays_if_the_next_counter_expires_while_no_side_has_a_quorum() {
    let mut stage = cluster(3);
    stage.count(0, 2);
    stage.until_all_have("2");
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.call(0, Op::Del);
    stage.call(0, Op::Incr { deltas: vec![1], ttl_ms: Some(3_000), kind: None });
    stage.until("n1 has the counter", |it| it.has(1, b"1"));
    stage.cut(&[0], &[1], Traffic::All);
    stage.run.pass_quietly(2 * LONG_MS);
    assert_stays_deleted(&mut stage);
}

/// A state has its remaining TTL. If the flush kept it until its timeout, the owner's copy would live that much longer.
#[test]
fn a_flush_that_waits_for_a_silent_host_does_not_hold_back_a_share() {
    let mut stage = Stage::empty(3);
    stage.place_key(&[0]);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(SPREAD_MS);
    stage.cut(&[1], &[2], Traffic::All);
    stage.count_degraded(1, 1);
    let sender = stage.run.hosts[1].process.as_ref().expect("a running node");
    let replicator = sender.node.replicator.clone();
    // A flush waits only if the peer lacks a batch.
    let own = (0..).map(|n| format!("own{n}")).find(|it| stage.table(1).owns(kv_store::placement::slot(it.as_bytes())));
    let own = own.expect("a key of n1");
    stage.store(1).incr(Key { namespace: b"", name: own.as_bytes() }, 1, None, WriteRole::Degraded).expect("room");
    sender.enter(|_| {
        tokio::spawn(async move { replicator.flush_to("n2", u64::MAX, std::time::Duration::from_secs(1)).await });
    });
    stage.within(SPREAD_MS, "the owner has the share", |it| it.has(0, b"1"));
}
