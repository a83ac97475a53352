//! Hosts meet again after a pause, a wrong clock or a failover. What has ended stays ended, and what one side wrote stays.

use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::Request;
use kv_node::internals::PeerHandler;
use kv_store::record::KeyState;
use kv_store::segment::position::WakeState;
use kv_store::store::WriteRole;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// With shortened absences, a tombstone is freed after so many milliseconds.
const LONG_MS: u64 = 30_000;

const YEAR_MS: i64 = 31_536_000_000;

/// Three hosts have the key as `old`, with this TTL. n0 owns it.
fn with_old_value(ttl_ms: Option<u64>) -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(SPREAD_MS);
    stage.call(0, Op::Set { value: Bytes::from_static(b"old"), ttl_ms, kind: None, over: None });
    stage.until_all_have("old");
    stage
}

fn cut_off_n0(stage: &mut Stage) {
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
}

fn fail_over_n0(stage: &mut Stage) {
    assert_eq!(stage.node(0).forget(&["n1".to_owned(), "n2".to_owned()]), Ok(()));
    stage.until("n0 goes on alone", |it| it.is_authority(0));
    stage.run.pass(GOES_ON_MS);
}

#[track_caller]
fn assert_ends_without_key(stage: &mut Stage) {
    let has_key = |it: &Stage| (0..3).any(|place| it.has(place, b"old"));
    stage.run.heal();
    stage.until("all hosts serve", Stage::all_serve);
    stage.within(SPREAD_MS, "no host has the key", |it| !has_key(it));
    stage.never_for(GOES_ON_MS, "the key is back", has_key);
}

#[test]
fn a_paused_machine_brings_back_no_deleted_and_no_expired_key() {
    for (ttl_ms, pause_ms, has_lost_time) in
        [(None, LONG_MS, false), (None, LONG_MS, true), (Some(15_000), 15_000, true)]
    {
        let mut stage = with_old_value(ttl_ms);
        let paused_at = stage.run.now;
        stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
        cut_off_n0(&mut stage);
        if ttl_ms.is_none() {
            stage.call(1, Op::Del);
        }
        stage.run.pass_quietly(pause_ms);
        assert_eq!(stage.state(1), None);
        if has_lost_time {
            stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
        }
        assert_ends_without_key(&mut stage);
    }
}

#[test]
fn a_host_that_has_missed_no_delete_keeps_its_copies_however_long_it_was_away() {
    let mut stage = with_old_value(None);
    cut_off_n0(&mut stage);
    stage.run.pass_quietly(2 * LONG_MS);
    stage.run.heal();
    stage.never_for(GOES_ON_MS, "n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.heal();
}

#[test]
fn a_delete_on_either_side_of_a_failover_outlasts_its_tombstone() {
    for deleter in [0, 1] {
        let mut stage = with_old_value(None);
        cut_off_n0(&mut stage);
        fail_over_n0(&mut stage);
        stage.call(deleter, Op::Del);
        stage.run.pass_quietly(LONG_MS);
        assert_eq!(stage.state(deleter), None);
        assert_ends_without_key(&mut stage);
    }
}

#[test]
fn a_side_that_fails_over_and_writes_nothing_takes_no_lock_away() {
    let mut stage = with_old_value(None);
    stage.call(0, Op::Del);
    stage.run.pass(SPREAD_MS);
    cut_off_n0(&mut stage);
    fail_over_n0(&mut stage);
    assert!(stage.lock(1, "first"));
    stage.run.heal();
    stage.until("all hosts serve", Stage::all_serve);
    assert!(!stage.lock(0, "second"));
    stage.until_all_have("first");
}

#[test]
fn a_host_that_boots_with_any_clock_writes_above_what_it_replaces_and_moves_no_other_clock() {
    for wrong_by_ms in [-57 * YEAR_MS, 30 * YEAR_MS] {
        let mut stage = Stage::empty(3);
        (0..3).for_each(|place| stage.run.play(Fault::SetWallClock { place, ahead_ms: 57 * YEAR_MS }));
        stage.bring_up(&[1, 2]);
        stage.set(1, b"old");
        let written_at = stage.state(1).expect("the value").stamp;
        stage.run.play(Fault::SetWallClock { place: 0, ahead_ms: 57 * YEAR_MS + wrong_by_ms });
        stage.bring_up(&[0]);
        stage.set(1, b"new");
        stage.until_all_have("new");
        let stamp = stage.state(0).expect("the value").stamp;
        assert!(stamp > written_at && stamp.ms_since(written_at) < LONG_MS, "{stamp:?} after {written_at:?}");
    }
}

#[test]
fn a_value_that_a_new_host_has_pulled_leaves_a_tombstone_for_an_absent_one() {
    let mut stage = Stage::empty(3);
    stage.place_key(&[3, 0, 1]);
    stage.bring_up(&[0, 1, 2]);
    stage.set(0, b"old");
    stage.until_all_have("old");
    cut_off_n0(&mut stage);
    stage.call(1, Op::Set { value: Bytes::from_static(b"new"), ttl_ms: Some(4_000), kind: None, over: None });
    stage.play(Fault::Start, &[3]);
    stage.until("n3 owns the value", |it| it.has(3, b"new") && it.is_authority(3));
    stage.until("it has expired", |it| !it.has(3, b"new"));
    stage.within(SPREAD_MS, "n3 has a tombstone", |it| it.state(3).is_some_and(|state| state.is_tombstone()));
}

/// n0 holds the key's slot without a lease. So its pull lacks the key, and only the next owner's batch brings it.
#[test]
fn a_side_ends_no_key_that_a_short_meeting_has_not_brought() {
    for meeting_ms in (10..90).step_by(10) {
        let mut stage = Stage::empty(3);
        stage.place_key(&[1]);
        stage.bring_up(&[0, 1, 2]);
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.until("n0 holds the slot too", |it| it.holds(0));
        stage.set(1, b"new");
        stage.run.pass(GOES_ON_MS);
        stage.run.heal();
        stage.until("n0 sees the others", |it| it.view(0).members.len() == 3);
        stage.run.pass(meeting_ms);
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.run.pass(GOES_ON_MS);
        fail_over_n0(&mut stage);
        stage.run.heal();
        stage.until("all hosts serve", Stage::all_serve);
        stage.until_all_have("new");
    }
}

/// n0 is a quorum by itself, and does not know that n1 has gone on. Its clocks have stood still.
fn one_of_two_wakes(before: Option<&'static [u8]>) -> Stage {
    let mut stage = Stage::empty(2);
    stage.run.shorten_absences();
    stage.bring_up(&[0, 1]);
    before.inspect(|value| stage.set(0, value));
    stage.run.pass(GOES_ON_MS);
    let paused_at = stage.run.now;
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.cut(&[0], &[1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    assert_eq!(stage.node(1).forget(&["n0".to_owned()]), Ok(()));
    stage.run.pass(GOES_ON_MS);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    stage
}

#[test]
fn one_of_two_hosts_brings_back_what_it_sets_or_deletes_after_a_pause() {
    for (before, is_delete) in [(None, false), (Some(&b"old"[..]), false), (Some(b"old"), true)] {
        let mut stage = one_of_two_wakes(before);
        stage.run.pass(1_200);
        match is_delete {
            true => drop(stage.call(0, Op::Del)),
            false => stage.set(0, b"new"),
        }
        stage.run.heal();
        stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
        stage.until("all hosts serve", Stage::all_serve);
        stage
            .until("both have the write", |it| (0..2).all(|at| it.has(at, b"new") != is_delete && !it.has(at, b"old")));
    }
}

#[test]
fn one_of_two_hosts_brings_back_the_counter_that_it_begins_a_second_after_a_pause() {
    let mut stage = one_of_two_wakes(None);
    stage.run.pass(1_200);
    stage.count(0, 9);
    stage.run.heal();
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.until_all_have("9");
}

#[test]
fn one_of_two_hosts_reports_the_counter_that_it_begins_after_a_pause_and_then_drops() {
    // The later amounts cancel out in a share of their own.
    for (after_ms, later) in [(SPREAD_MS, &[][..]), (1_200, &[1, -1])] {
        let mut stage = one_of_two_wakes(None);
        stage.count(0, 9);
        stage.run.pass(after_ms);
        later.iter().for_each(|by| stage.count(0, *by));
        stage.run.heal();
        stage.until("the loss is reported", |it| it.run.lost(Lost::Absent) == 9);
    }
}

#[test]
fn one_of_two_hosts_brings_back_what_it_adds_to_that_counter_a_second_later() {
    for after_ms in [1_200, 2_000, 2_800, 3_600] {
        let mut stage = one_of_two_wakes(None);
        stage.count(0, 9);
        stage.run.pass(after_ms);
        stage.count(0, 100);
        stage.run.heal();
        stage.run.pass(GOES_ON_MS);
        stage.until_all_have(if stage.run.lost(Lost::Absent) == 9 { "100" } else { "109" });
    }
}

#[test]
fn what_one_of_two_hosts_has_counted_in_a_short_silence_stays_deleted() {
    let mut stage = Stage::empty(2);
    stage.run.shorten_absences();
    stage.run.world.config.two_host_failover = true;
    stage.bring_up(&[0, 1]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0], &[1], Traffic::Tcp);
    stage.until("n0 is alone", |it| it.table(0).may_be_replaced());
    stage.count(0, 100);
    stage.run.pass(SPREAD_MS);
    stage.run.heal();
    stage.run.pass(GOES_ON_MS);
    let paused_at = stage.run.now;
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.until("n1 has failed over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    stage.run.pass_quietly(LONG_MS);
    stage.count(1, 1);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    stage.run.pass(GOES_ON_MS);
    stage.until_all_have("1");
}

#[test]
fn a_jump_of_the_stamps_makes_no_snapshot_too_old_to_deliver() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(SPREAD_MS);
    cut_off_n0(&mut stage);
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 35);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has left", |it| !it.runs(0));
    stage.run.pass_quietly(LONG_MS);
    let (segment, clock) = (stage.store(1).segment(), stage.store(1).clock());
    segment.hlc_observe(segment.time(clock).plus_ms(YEAR_MS.unsigned_abs()), clock);
    stage.run.heal();
    stage.bring_up(&[0]);
    stage.until_all_have("35");
}

/// The handoff arrives before or after the paused owner has learned of its pause. n1 has long counted it.
#[test]
fn a_handoff_that_has_waited_for_a_paused_machine_does_not_count_again() {
    for is_after_return in [false, true] {
        let mut stage = Stage::of(3);
        stage.run.pass(GOES_ON_MS);
        let (node_id, origin) = ("n2".into(), stage.run.origin(2));
        let peer =
            Peer { node_id, generation: 1, origin, stream: 1, address: None, client: false, local: false, protocol: 4 };
        let handler = PeerHandler(stage.run.hosts[0].process.as_ref().expect("a node").node.clone());
        let on_n0 =
            |it: &Stage, work: &mut dyn FnMut()| it.run.hosts[0].process.as_ref().expect("a node").enter(|_| work());
        on_n0(&stage, &mut || assert_eq!(handler.connected(&peer), Ok(())));
        let paused_at = stage.run.now;
        stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.store(2).incr(stage.key(), 3, Some(8_000), WriteRole::Degraded).expect("an increment");
        let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(2).expect("a counter") };
        stage.until("n1 has counted it", |it| it.is_authority(1) && it.has(1, b"3"));
        stage.run.pass_quietly(15_000);
        stage.run.play(Fault::StopHost { place: 0, until: 0 });
        stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
        stage.run.step();
        if is_after_return {
            stage.run.heal();
            stage.until("all hosts serve", |it| it.all_serve() && it.view(1).members.len() == 3 && it.is_authority(0));
        }
        let mut answer = Answer::Nothing;
        on_n0(&stage, &mut || answer = handler.handle(&peer, 1, Request::Handoff(vec![copy.clone()])));
        assert_eq!((stage.has(0, b"3"), matches!(answer, Answer::Close)), (!is_after_return, is_after_return));
        stage.run.heal();
        stage.never_for(GOES_ON_MS, "the window is back", |it| it.has(1, b"3"));
    }
}

/// The expiry was sent before n0 has learned of its pause. It reaches the owner before or after their meeting.
#[test]
fn a_new_expiry_of_a_woken_machine_brings_back_no_expired_key() {
    for is_after_meeting in [false, true] {
        let mut stage = Stage::empty(3);
        stage.bring_up(&[0, 1, 2]);
        stage.run.pass(GOES_ON_MS);
        stage.call(0, Op::Set { value: Bytes::from_static(b"old"), ttl_ms: Some(4_000), kind: None, over: None });
        stage.until_all_have("old");
        let paused_at = stage.run.now;
        stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
        cut_off_n0(&mut stage);
        stage.until("the value has expired", |it| !it.has(1, b"old"));
        stage.run.play(Fault::StopHost { place: 0, until: 0 });
        stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
        // Its lease runs out.
        stage.run.pass(2_000);
        stage.call(0, Op::Expire { ttl_ms: Some(60_000) });
        let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(0).expect("the value") };
        assert!(copy.state.diverged.is_some());
        let (node_id, origin) = ("n0".into(), stage.run.origin(0));
        let peer =
            Peer { node_id, generation: 1, origin, stream: 1, address: None, client: false, local: false, protocol: 4 };
        let handler = PeerHandler(stage.run.hosts[1].process.as_ref().expect("a node").node.clone());
        let on_n1 =
            |it: &Stage, work: &mut dyn FnMut()| it.run.hosts[1].process.as_ref().expect("a node").enter(|_| work());
        on_n1(&stage, &mut || assert_eq!(handler.connected(&peer), Ok(())));
        if is_after_meeting {
            stage.run.heal();
            stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
            stage.until("n1 has met it again", |it| !it.node(1).peers.is_stale("n0"));
        }
        on_n1(&stage, &mut || drop(handler.handle(&peer, 1, Request::Handoff(vec![copy.clone()]))));
        assert_ends_without_key(&mut stage);
    }
}

/// The value has expired at its owner. n0 has extended it, and deletes it while the two meet again.
#[test]
fn a_delete_does_not_overtake_the_new_expiry_of_a_long_value() {
    static LONG: [u8; 2_000] = [b'x'; 2_000];
    for after_ms in (0..16).step_by(2) {
        let mut stage = Stage::empty(3);
        stage.place_key(&[1]);
        stage.bring_up(&[0, 1, 2]);
        stage.call(1, Op::Set { value: Bytes::from_static(&LONG), ttl_ms: Some(5_000), kind: None, over: None });
        stage.until("n0 has the value", |it| it.has(0, &LONG));
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.until("n0 holds the slot too", |it| it.holds(0));
        stage.call(0, Op::Expire { ttl_ms: Some(60_000) });
        stage.until("the value has expired", |it| !it.has(1, &LONG));
        assert!(stage.has(0, &LONG));
        stage.run.heal();
        stage.until("n0 sees the owner", |it| it.sees(0, 1).is_some());
        stage.run.pass(after_ms);
        stage.call(0, Op::Del);
        stage.heal();
        stage.run.pass(GOES_ON_MS);
        assert!((0..3).all(|place| !stage.has(place, &LONG)), "deleted after {after_ms} ms");
    }
}

/// n3 has begun its stamps by its wall clock. It follows n0 before it meets n1, and is not taken for a paused machine.
#[test]
fn a_host_that_starts_in_a_minority_with_an_old_clock_keeps_its_copies() {
    let mut stage = Stage::empty(5);
    (0..5).for_each(|place| stage.run.play(Fault::SetWallClock { place, ahead_ms: 57 * YEAR_MS }));
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[3], &[4], Traffic::All);
    stage.play(Fault::KillHost, &[3]);
    stage.run.play(Fault::SetWallClock { place: 3, ahead_ms: 47 * YEAR_MS });
    stage.play(Fault::Start, &[3]);
    stage.count_degraded(3, 1);
    stage.run.pass(SPREAD_MS);
    stage.mend(&[3], &[4]);
    stage.run.pass(GOES_ON_MS);
    stage.mend(&[3], &[0]);
    let followed = |it: &Stage, place| it.store(place).segment().annex().followed_at.get();
    stage.until("n3 sees n0", |it| it.sees(3, 0).is_some());
    stage.within(500, "n3 has followed as far as n0", |it| followed(it, 0).ms_since(followed(it, 3)) < 1_000);
    stage.run.heal();
    stage.never_for(GOES_ON_MS, "n3 has dropped its copies", |it| it.wake(3) == WakeState::Dropped);
    stage.heal();
}

/// No datagram reaches n4, so gossip cannot tell it that the others have gone on.
#[test]
fn a_snapshot_that_was_kept_beside_a_minority_brings_back_no_deleted_key() {
    let mut stage = Stage::empty(5);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.set(0, b"old");
    stage.until_all_have("old");
    stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.call(0, Op::Del);
    stage.play(Fault::Leave, &[4]);
    stage.until("n4 has left", |it| !it.runs(4));
    stage.play(Fault::Start, &[4]);
    stage.until("n4 keeps its copies", |it| it.wake(4) == WakeState::Kept);
    stage.run.pass_quietly(LONG_MS);
    stage.mend(&[3, 4], &[0, 1, 2]);
    stage.run.play(Fault::Cut { lines: (0..4).map(|from| (from, 4)).collect(), data: false, gossip: true });
    stage.until("n4 has dropped its copies", |it| it.wake(4) == WakeState::Dropped);
    assert_ends_without_key(&mut stage);
}

/// n4 has no neighbour left, and gossip reports no other host to it before the drop.
#[test]
fn a_jump_of_the_stamps_makes_no_kept_snapshot_too_old_to_deliver() {
    let mut stage = Stage::empty(5);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.count(4, 35);
    stage.play(Fault::Leave, &[4]);
    stage.until("n4 has left", |it| !it.runs(4));
    stage.play(Fault::Start, &[4]);
    stage.until("n4 keeps its copies", |it| it.wake(4) == WakeState::Kept);
    stage.play(Fault::KillHost, &[3]);
    stage.mend_gossip(&[4], &[1]);
    stage.until("n1 has heard of n4", |it| it.sees(1, 4).is_some());
    stage.cut(&[4], &[1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    let (segment, clock) = (stage.store(1).segment(), stage.store(1).clock());
    segment.annex().horizon.raise(segment.time(clock).minus_ms(GOES_ON_MS));
    segment.hlc_observe(segment.time(clock).plus_ms(YEAR_MS.unsigned_abs()), clock);
    stage.mend(&[4], &[0, 1, 2]);
    stage.run.play(Fault::Cut { lines: (0..3).map(|from| (from, 4)).collect(), data: false, gossip: true });
    stage.until("n4 has dropped its copies", |it| it.wake(4) == WakeState::Dropped);
    stage.run.heal();
    stage.until_all_have("35");
}

#[test]
fn a_host_that_returns_takes_no_slot_from_the_quorum() {
    let mut stage = Stage::of(3);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.until("n2 holds the slot too", |it| it.holds(2));
    stage.count(2, 5);
    let owner = stage.table(1).owner(stage.slot());
    stage.run.heal();
    stage.never_for(GOES_ON_MS, "n1 takes n2 for the owner", |it| it.table(1).owner(it.slot()) != owner);
    stage.until_all_have("5");
}

/// The link fails again before their pull, so neither can tell the other which counters have ended.
#[test]
fn two_hosts_that_drop_their_copies_and_then_fail_over_keep_their_counts() {
    for leader in [3, 4] {
        let (mut stage, small, large) = (Stage::of(5), [3, 4], [0, 1, 2]);
        stage.count(0, 1);
        stage.run.pass(GOES_ON_MS);
        stage.until_all_have("1");
        stage.cut(&small, &large, Traffic::All);
        stage.run.pass(GOES_ON_MS);
        small.into_iter().for_each(|place| stage.count_degraded(place, 3));
        stage.run.free_a_tombstone();
        stage.run.heal();
        stage.until("both are behind", |it| small.iter().all(|place| it.table(*place).is_isolated()));
        stage.cut(&small, &large, Traffic::All);
        stage.run.pass(2 * GOES_ON_MS);
        small.into_iter().for_each(|place| stage.count_degraded(place, 10));
        assert_eq!(stage.node(leader).forget(&["n0", "n1", "n2"].map(String::from)), Ok(()));
        stage.run.pass(GOES_ON_MS);
        stage.run.heal();
        stage.until_all_have("27");
    }
}

/// The link fails again before its pull.
#[test]
fn a_host_that_drops_its_copies_and_then_stops_delivers_its_counts() {
    for jump_ms in [0, YEAR_MS.unsigned_abs()] {
        let mut stage = Stage::empty(3);
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.bring_up(&[0, 1, 2]);
        cut_off_n0(&mut stage);
        stage.run.pass(GOES_ON_MS);
        stage.count(0, 35);
        stage.run.free_a_tombstone();
        stage.run.heal();
        stage.until("n0 is behind", |it| it.table(0).is_isolated());
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
        stage.play(Fault::Leave, &[0]);
        stage.until("n0 has left", |it| !it.runs(0));
        let (segment, clock) = (stage.store(1).segment(), stage.store(1).clock());
        segment.hlc_observe(segment.time(clock).plus_ms(jump_ms), clock);
        stage.run.heal();
        stage.bring_up(&[0]);
        stage.until_all_have("35");
    }
}

/// It waits for an owner of every slot, and serves no pull. Of three hosts, the other two need it for a quorum.
#[test]
fn a_leaving_host_that_is_behind_holds_a_takeover_up_at_most_until_its_timeout() {
    for (hosts, waits_ms) in [(5, GOES_ON_MS), (3, 3 * GOES_ON_MS)] {
        let (mut stage, leaver) = (Stage::empty(hosts), hosts - 1);
        let others = Vec::from_iter(0..leaver);
        stage.run.world.config.leave_timeout_ms = 2 * GOES_ON_MS;
        stage.bring_up(&Vec::from_iter(0..hosts));
        stage.cut(&[leaver], &others, Traffic::All);
        stage.run.pass(GOES_ON_MS);
        stage.play(Fault::Leave, &[leaver]);
        stage.run.free_a_tombstone();
        stage.mend(&[leaver], &others);
        stage.play(Fault::KillHost, &[0]);
        stage.until("the leaver is behind", |it| it.table(leaver).is_isolated());
        stage.within(waits_ms, "n1 has taken the slot over", |it| it.holds(1));
    }
}

/// The two voters that it hears of have gone on without it.
#[test]
fn one_of_three_hosts_does_not_take_itself_for_a_quorum_after_a_pause() {
    let mut stage = with_old_value(None);
    let paused_at = stage.run.now;
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    cut_off_n0(&mut stage);
    stage.set(1, b"4");
    stage.run.pass_quietly(LONG_MS);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    // A request that has waited brings a later stamp.
    stage.store(0).segment().hlc_follow(stage.store(1).segment().last_stamp(), stage.store(0).clock());
    stage.set(0, b"47");
    stage.heal();
    stage.run.pass(GOES_ON_MS);
    stage.until_all_have("4");
}
