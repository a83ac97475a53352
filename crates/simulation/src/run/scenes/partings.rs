//! Only one side of a cut writes a value. It takes that side's state, also after a stop of that side or a flap of the link.

use kv_store::segment::position::WakeState;
use kv_store::store::WriteRole;

use super::failovers::{fail_over, restart, stop};
use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;
use crate::history::Ret;

const LARGE: &[HostIndex] = &[0, 1];
const SMALL: &[HostIndex] = &[2];

/// The key's placement order begins with `first`. With `has_key`, all hosts have it as the lock `old`.
fn cut_in_two(first: &[HostIndex], has_key: bool) -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.place_key(first);
    stage.bring_up(&[0, 1, 2]);
    assert!(!has_key || stage.lock(0, "old"));
    stage.run.pass(GOES_ON_MS);
    cut(&mut stage);
    stage
}

fn cut(stage: &mut Stage) {
    stage.cut(SMALL, LARGE, Traffic::All);
    stage.run.pass(GOES_ON_MS);
}

/// `from` sets the key, and the link is back until `to` has it.
fn cross_in_a_flap(stage: &mut Stage, from: HostIndex, to: HostIndex, value: &'static [u8]) {
    stage.set(from, value);
    stage.mend(SMALL, LARGE);
    stage.until(&format!("n{to} has the key"), |it| it.has(to, value));
    cut(stage);
}

fn stop_one_by_one(stage: &mut Stage, side: &[HostIndex]) {
    for place in side.iter().rev() {
        stop(stage, &[*place]);
    }
}

fn free_tombstone(stage: &mut Stage, place: HostIndex) {
    stage.run.pass_quietly(30_000);
    assert_eq!(stage.state(place), None);
}

/// The sides meet, and the hosts that have stopped start.
#[track_caller]
fn assert_ends_as(stage: &mut Stage, value: Option<&str>) {
    stage.mend(SMALL, LARGE);
    stage.bring_up(&[0, 1, 2]);
    let text = |it: &Stage, place| it.state(place).as_ref().and_then(kv_store::store::text_of);
    let is_right = |it: &Stage| (0..3).all(|place| text(it, place).as_deref() == value.map(str::as_bytes));
    stage.within(GOES_ON_MS, &format!("all hosts have {value:?}"), is_right);
    stage.never_for(GOES_ON_MS, "the key has changed", |it| !is_right(it));
}

#[test]
fn a_side_that_has_stopped_brings_its_sets_and_its_deletes() {
    for side in [SMALL, LARGE] {
        for (has_key, value) in [(false, Some("new")), (true, Some("new")), (true, None)] {
            let mut stage = cut_in_two(&[0, 1, 2], has_key);
            fail_over(&mut stage, SMALL);
            if let Some(value) = value {
                stage.set(side[0], value.as_bytes());
            } else {
                stage.call(side[0], Op::Del);
                free_tombstone(&mut stage, side[0]);
            }
            stop_one_by_one(&mut stage, side);
            assert_ends_as(&mut stage, value);
        }
    }
}

#[test]
fn a_side_that_has_stopped_brings_back_no_key_that_the_other_has_deleted() {
    for (side, other) in [(SMALL, LARGE), (LARGE, SMALL)] {
        let mut stage = cut_in_two(&[0, 1, 2], true);
        fail_over(&mut stage, SMALL);
        stop_one_by_one(&mut stage, side);
        stage.call(other[0], Op::Del);
        free_tombstone(&mut stage, other[0]);
        assert_ends_as(&mut stage, None);
    }
}

#[test]
fn two_sides_that_have_stopped_both_bring_their_sets_and_their_deletes() {
    for (first, last) in [(SMALL, LARGE), (LARGE, SMALL)] {
        for (writer, between_ms) in [(first[0], 0), (first[0], 30_000), (last[0], 0), (last[0], 30_000)] {
            for value in [Some("new"), None] {
                let mut stage = cut_in_two(&[0, 1, 2], true);
                fail_over(&mut stage, SMALL);
                stage.call(writer, Op::Del);
                free_tombstone(&mut stage, writer);
                value.inspect(|value| stage.set(writer, value.as_bytes()));
                stop_one_by_one(&mut stage, first);
                stage.run.pass_quietly(between_ms);
                stop_one_by_one(&mut stage, last);
                assert_ends_as(&mut stage, value);
            }
        }
    }
}

/// After a week the takeovers of a side raise its untouched keys again, above the other side's writes.
#[test]
fn a_key_takes_the_state_of_its_only_writer_when_the_sides_meet_after_weeks() {
    for (side, other) in [(SMALL, LARGE), (LARGE, SMALL)] {
        for (keeps_tombstone, value) in [(true, None), (false, None), (false, Some("new")), (false, Some("7"))] {
            let mut stage = cut_in_two(&[0, 1, 2], true);
            stage.run.shorten_weeks();
            fail_over(&mut stage, SMALL);
            stage.run.pass_quietly(60_000);
            assert!(!stage.store(2).segment().annex().has_failed_over());
            stage.play(Fault::KillNode, &other[..1]);
            stage.play(Fault::Start, &other[..1]);
            stage.until("the node is back", |it| it.runs(other[0]) && it.is_authority(other[0]));
            stage.run.pass(GOES_ON_MS);
            stage.call(side[0], Op::Del);
            if !keeps_tombstone {
                free_tombstone(&mut stage, side[0]);
            }
            value.inspect(|value| stage.set(side[0], value.as_bytes()));
            assert_ends_as(&mut stage, value);
        }
    }
}

#[test]
fn a_backup_from_a_cut_that_has_ended_brings_no_value_back() {
    let mut stage = cut_in_two(&[0, 1, 2], false);
    fail_over(&mut stage, SMALL);
    stage.set(2, b"new");
    stop(&mut stage, SMALL);
    let backup = stage.run.hosts[2].disk.as_ref().map(|disk| disk.snapshot.clone()).expect("a snapshot");
    assert_ends_as(&mut stage, Some("new"));
    stage.call(0, Op::Del);
    free_tombstone(&mut stage, 0);
    stage.play(Fault::KillHost, SMALL);
    stage.run.hosts[2].disk.as_mut().expect("a disk").snapshot = backup;
    stage.run.pass(GOES_ON_MS);
    assert_ends_as(&mut stage, None);
}

#[test]
fn backups_of_both_sides_of_a_failover_yield_to_a_newer_host() {
    for is_running in [true, false] {
        let mut stage = cut_in_two(&[0, 1, 2], true);
        fail_over(&mut stage, SMALL);
        stage.run.pass(GOES_ON_MS);
        stop_one_by_one(&mut stage, &[2, 0, 1]);
        let backups = [0, 2].map(|place| (place, stage.run.hosts[place].disk.as_ref().unwrap().snapshot.clone()));
        assert_ends_as(&mut stage, Some("old"));
        stage.call(0, Op::Del);
        free_tombstone(&mut stage, 0);
        stop_one_by_one(&mut stage, if is_running { &[0, 2] } else { &[1, 0, 2] });
        for (place, backup) in backups {
            stage.run.hosts[place].disk.as_mut().unwrap().snapshot = backup;
        }
        stage.play(Fault::Start, &[0, 2]);
        stage.run.pass(GOES_ON_MS);
        assert_ends_as(&mut stage, None);
    }
}

/// The key's writer is not the host that judges it, so only its term shows that the other side has not written it.
#[test]
fn a_value_that_has_crossed_in_a_flap_stays_deleted() {
    let mut stage = cut_in_two(&[0, 1, 2], false);
    cross_in_a_flap(&mut stage, 0, 2, b"old");
    fail_over(&mut stage, SMALL);
    stop(&mut stage, &[0]);
    stage.play(Fault::Start, &[0]);
    stage.until("n0 owns the key again", |it| it.is_authority(0));
    stage.call(1, Op::Del);
    free_tombstone(&mut stage, 1);
    assert_ends_as(&mut stage, None);
}

/// The owner pulls that write before it can replay it.
#[test]
fn a_degraded_expiry_after_a_failover_and_a_flap_brings_no_value_back() {
    for first in [[0, 1, 2], [2, 0, 1]] {
        let mut stage = cut_in_two(&first, true);
        fail_over(&mut stage, SMALL);
        stage.run.pass(GOES_ON_MS);
        stage.mend(SMALL, LARGE);
        stage.until("n2 is a voter again", |it| (0..3).all(|place| it.view(place).voters.names().len() == 3));
        cut(&mut stage);
        stage.call(2, Op::Expire { ttl_ms: Some(1 << 30) });
        stage.call(0, Op::Del);
        free_tombstone(&mut stage, 0);
        assert_ends_as(&mut stage, None);
    }
}

/// One side has deleted the bytes, and the other has renewed its placeholder.
#[test]
fn a_placeholder_without_bytes_ends_soon_after_the_merge() {
    for later_ms in (0..5_000).step_by(1_000) {
        let mut stage = Stage::empty(3);
        stage.run.shorten_absences();
        stage.bring_up(&[0, 1, 2]);
        stage.set(0, BYTES);
        stage.run.pass(GOES_ON_MS);
        assert!(stage.has_placeholder(2));
        cut(&mut stage);
        let expire = Op::Expire { ttl_ms: Some(1 << 30) };
        stage.store(2).execute(stage.key(), &expire, WriteRole::Degraded).into_bool().expect("a new expiry");
        fail_over(&mut stage, SMALL);
        stage.call(0, Op::Del);
        free_tombstone(&mut stage, 0);
        stage.run.pass(later_ms);
        stage.mend(SMALL, LARGE);
        stage.until("n0 has the placeholder", |it| it.has_placeholder(0));
        stage.within(6_500, "it has ended", |it| (0..3).all(|place| !it.has_placeholder(place)));
    }
}

/// The minority dates the parting from the first cut, and the key is in its term.
#[test]
fn a_value_that_was_handed_over_in_a_flap_stays_deleted() {
    let mut stage = cut_in_two(&[2, 0, 1], false);
    stage.set(0, b"old");
    stage.mend(SMALL, LARGE);
    stage.until("n2 owns the key again", |it| it.is_authority(2) && it.has(2, b"old"));
    stage.call(0, Op::Expire { ttl_ms: Some(1 << 30) });
    stage.run.pass(1_000);
    cut(&mut stage);
    fail_over(&mut stage, SMALL);
    stage.call(0, Op::Del);
    free_tombstone(&mut stage, 0);
    assert_ends_as(&mut stage, None);
}

fn two_hosts() -> Stage {
    let mut stage = Stage::empty(2);
    stage.run.world.config.two_host_failover = true;
    stage.place_key(&[0, 1]);
    stage.bring_up(&[0, 1]);
    stage.run.pass(GOES_ON_MS);
    stage
}

#[test]
fn the_delete_of_a_host_that_is_cut_off_right_after_its_return_stays() {
    let mut stage = two_hosts();
    stage.run.shorten_absences();
    stage.play(Fault::KillHost, &[1]);
    stage.run.pass(GOES_ON_MS);
    stage.set(0, b"old");
    stage.bring_up(&[0, 1]);
    stage.until_all_have("old");
    stage.run.pass(500);
    stage.cut(&[0], &[1], Traffic::All);
    stage.until("n1 has failed over", |it| it.is_authority(1));
    stage.call(1, Op::Del);
    free_tombstone(&mut stage, 1);
    stage.mend(&[0], &[1]);
    stage.never_for(GOES_ON_MS, "the key is back", |it| it.has(1, b"old"));
    assert!(stage.all_serve() && !stage.has(0, b"old"));
}

/// In the flap each host pulls only the slots that it does not hold itself.
#[test]
fn a_write_of_one_of_two_hosts_outlasts_a_flap_before_both_have_gone_on() {
    for flap_ms in (10..500).step_by(10) {
        let mut stage = two_hosts();
        stage.cut(&[0], &[1], Traffic::All);
        stage.run.pass(2_000);
        stage.set(0, b"new");
        stage.until("n1 has failed over", |it| it.is_authority(1));
        stage.mend(&[0], &[1]);
        stage.run.pass(flap_ms);
        stage.cut(&[0], &[1], Traffic::All);
        stage.run.pass(2 * GOES_ON_MS);
        stage.mend(&[0], &[1]);
        stage.run.pass(GOES_ON_MS);
        stage.until_all_have("new");
    }
}

/// That side has failed over, so it has no floor to go by.
#[test]
fn a_value_that_has_crossed_in_a_flap_stays_deleted_after_restarts_of_its_writer() {
    let mut stage = cut_in_two(&[2, 0, 1], false);
    fail_over(&mut stage, SMALL);
    cross_in_a_flap(&mut stage, 2, 0, b"old");
    if !stage.is_authority(2) {
        fail_over(&mut stage, SMALL);
    }
    stage.call(2, Op::Del);
    (0..2).for_each(|_| restart(&mut stage, 2));
    free_tombstone(&mut stage, 2);
    assert_ends_as(&mut stage, None);
}

#[test]
fn a_value_that_has_crossed_in_a_flap_outlives_a_crash_of_its_writer() {
    let mut stage = cut_in_two(&[2, 0, 1], false);
    fail_over(&mut stage, SMALL);
    stage.save(SMALL);
    let saved = stage.run.hosts[2].disk.as_ref().map(|disk| disk.snapshot.clone()).expect("a snapshot");
    cross_in_a_flap(&mut stage, 2, 0, b"new");
    stage.play(Fault::KillHost, SMALL);
    stage.run.hosts[2].disk.as_mut().expect("a disk").snapshot = saved;
    stage.play(Fault::Start, SMALL);
    stage.until("n2 goes on alone", |it| it.is_authority(2));
    stage.run.pass(GOES_ON_MS);
    assert_ends_as(&mut stage, Some("new"));
}

#[test]
fn the_floor_spares_the_last_write_of_a_host_that_has_restarted_since() {
    let mut stage = Stage::empty(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.place_key(&[2, 0, 1]);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(SMALL, LARGE, Traffic::All);
    stage.run.pass(SPREAD_MS);
    stage.set(2, b"new");
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, SMALL);
    stop(&mut stage, SMALL);
    assert_ends_as(&mut stage, Some("new"));
}

#[test]
fn a_takeover_after_a_flap_does_not_raise_a_lock_above_its_delete_on_the_other_side() {
    let mut stage = cut_in_two(&[0, 1, 2], true);
    fail_over(&mut stage, SMALL);
    stage.call(0, Op::Del);
    stage.mend(SMALL, LARGE);
    stage.until("the sides have met", |it| it.sees(2, 0).is_some() && !it.node(2).peers.is_stale("n0"));
    stage.run.pass(STEP_MS);
    cut(&mut stage);
    assert!(stage.has(2, b"old") && stage.store(2).segment().annex().has_failed_over());
    assert_ends_as(&mut stage, None);
}

#[test]
fn a_degraded_expiry_brings_no_deleted_value_back_before_the_meeting_or_after_the_drop() {
    for held_ms in [0, 300, 500, 700, 900] {
        let mut stage = Stage::empty(3);
        stage.run.shorten_absences();
        stage.bring_up(&[0, 1, 2]);
        stage.set(0, b"old");
        stage.run.pass(GOES_ON_MS);
        stage.run.play(Fault::StopHost { place: 2, until: u64::MAX });
        cut(&mut stage);
        stage.call(0, Op::Del);
        free_tombstone(&mut stage, 0);
        stage.run.play(Fault::StopHost { place: 2, until: 0 });
        stage.call(2, Op::Expire { ttl_ms: None });
        stage.until("n2 has given n0 up", |it| it.sees(2, 0).is_none());
        stage.mend(SMALL, LARGE);
        // The connection from before the pause delivers it late.
        stage.run.world.network.lock().stall(2, 0, stage.run.now + held_ms);
        stage.run.pass(held_ms);
        assert_ends_as(&mut stage, None);
    }
}

const BYTES: &[u8] = &[b'x'; 2_000];

/// n2 has only the placeholder, fails over, and ends its search for the bytes.
fn without_the_bytes() -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.world.config.replicas = 1;
    stage.place_key(&[0, 1, 2]);
    stage.bring_up(&[0, 1, 2]);
    stage.set(0, BYTES);
    stage.until("n2 has a placeholder", |it| it.has_placeholder(2));
    stage.run.pass(GOES_ON_MS);
    cut(&mut stage);
    fail_over(&mut stage, SMALL);
    stage.run.pass_quietly(40_000);
    stage
}

#[track_caller]
fn assert_owner_has(stage: &mut Stage, value: &[u8]) {
    stage.mend(SMALL, LARGE);
    stage.until("all hosts serve", |it| it.all_serve() && it.is_authority(0));
    stage.run.pass(GOES_ON_MS);
    assert!(stage.has(0, value), "{:?}", stage.state(0));
}

#[test]
fn a_side_that_lacks_the_bytes_of_a_value_reads_a_miss_and_erases_nothing() {
    let mut stage = without_the_bytes();
    assert_eq!(stage.call(2, Op::Get { bytes: true }), Ret::Done(false));
    assert!(!stage.run.workload.records.last().expect("the read").degraded);
    let swap = Op::Cas { expected: Some("old".into()), new: Some("new".into()), ttl_ms: None, kind: None };
    assert_eq!(stage.call(2, swap), Ret::Done(false));
    assert_owner_has(&mut stage, BYTES);
}

#[test]
fn a_side_that_lacks_the_bytes_of_a_value_can_use_its_key_again() {
    let append = Op::Append { value: "new".into(), kind: None };
    for write in [append, Op::SetNx { value: "new".into(), ttl_ms: None, kind: None }] {
        let mut stage = without_the_bytes();
        stage.call(2, write);
        assert_owner_has(&mut stage, b"new");
    }
}

#[test]
fn a_delete_counts_at_an_owner_of_the_other_side_that_has_yet_to_pull_the_key() {
    let mut stage = cut_in_two(&[2, 0, 1], false);
    stage.until("n0 has taken the slot", |it| it.is_authority(0));
    stage.set(0, b"token");
    fail_over(&mut stage, SMALL);
    stage.run.pass(GOES_ON_MS);
    stage.mend(SMALL, LARGE);
    stage.until("n2 has met the others", |it| it.node(2).peers.parting().is_some());
    assert_eq!(stage.state(2), None);
    let term = stage.table(2).own_term(stage.slot()).expect("its slot");
    stage.store(2).del(stage.key(), WriteRole::Owner { term }).expect("a delete");
    assert_ends_as(&mut stage, None);
}

/// An owner's increment gives the key no new stamp, so only its share shows that both sides have written.
#[test]
fn a_counter_that_the_quorum_has_counted_in_outlasts_a_delete_of_the_other_side() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.bring_up(&[0, 1, 2]);
    stage.count(0, 1);
    stage.run.pass(GOES_ON_MS);
    cut(&mut stage);
    fail_over(&mut stage, SMALL);
    stage.call(2, Op::Del);
    free_tombstone(&mut stage, 2);
    stage.count(0, 500);
    assert_ends_as(&mut stage, Some("501"));
}

/// A meeting could cost it the lease again. It would then drop the writes that it has replayed under that lease.
#[test]
fn the_standing_of_a_host_shows_its_new_lease_at_once() {
    let mut stage = cut_in_two(&[0, 1, 2], false);
    fail_over(&mut stage, SMALL);
    stage.run.step();
    let segment = stage.store(2).segment();
    assert!(segment.time(stage.store(2).clock()).ms_since(segment.annex().followed_at.get()) < SPREAD_MS);
}

/// The takeover makes the degraded set a write of the owner, a moment before that has its lease.
#[test]
fn a_set_outlasts_a_meeting_right_after_the_takeover_of_a_failover() {
    let mut stage = cut_in_two(&[0, 1, 2], false);
    stage.set(2, b"new");
    stage.run.free_a_tombstone();
    assert_eq!(stage.node(2).forget(&["n0", "n1"].map(String::from)), Ok(()));
    stage.until("n2 has adopted the set", |it| it.state(2).is_some_and(|state| state.diverged.is_none()));
    let segment = stage.store(2).segment();
    assert!(segment.time(stage.store(2).clock()).ms_since(segment.annex().followed_at.get()) < SPREAD_MS);
    assert_ends_as(&mut stage, Some("new"));
}

#[test]
fn a_side_that_has_taken_the_other_voter_set_in_a_flap_still_brings_its_deletes_after_a_stop() {
    let mut stage = cut_in_two(&[0, 1, 2], true);
    fail_over(&mut stage, SMALL);
    stop(&mut stage, &[1]);
    stage.call(0, Op::Del);
    stage.run.pass(GOES_ON_MS);
    stage.mend(SMALL, LARGE);
    stage.until("n0 has met n2", |it| it.node(0).peers.parting().is_some());
    stage.mend_gossip(SMALL, LARGE);
    stage.until("n0 is no voter", |it| !it.view(0).voters.any(|id| id == "n0"));
    cut(&mut stage);
    assert!(stage.has(2, b"old"));
    stop(&mut stage, &[0]);
    assert_ends_as(&mut stage, None);
}

#[test]
fn a_host_that_awaits_its_verdict_tells_its_own_side_no_horizon_of_the_other() {
    let mut stage = cut_in_two(&[0, 1, 2], true);
    fail_over(&mut stage, SMALL);
    stage.call(1, Op::Del);
    stage.save(&[0]);
    stage.play(Fault::KillHost, &[0]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0], &[1], Traffic::All);
    stage.run.free_a_tombstone();
    stage.mend(&[0], SMALL);
    stage.play(Fault::Start, &[0]);
    stage.until("n0 has met n2", |it| it.store(0).segment().running_time(it.store(0).clock()).is_some());
    stage.cut(&[0], SMALL, Traffic::All);
    assert_eq!(stage.wake(0), WakeState::Waiting);
    stage.mend(&[0], &[1]);
    stage.never_for(GOES_ON_MS, "n1 gives its copies up", |it| it.table(1).is_isolated());
    assert_ends_as(&mut stage, None);
}

/// A takeover asks no client, and after a failover it raises no term. So only anti-entropy can end that placeholder.
#[test]
fn after_a_failover_a_client_gives_up_the_placeholder_of_a_write_that_has_died() {
    let mut stage = Stage::empty(3);
    stage.run.hosts[3].client = true;
    stage.place_key(&[0, 1, 2]);
    stage.bring_up(&[0, 1, 2, 3]);
    stage.set(0, b"old");
    stage.until_all_have("old");
    stage.cut(SMALL, LARGE, Traffic::All);
    stage.set(0, BYTES);
    stage.until("the client has a placeholder", |it| it.has_placeholder(3));
    stage.play(Fault::KillHost, LARGE);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, SMALL);
    stage.within(40_000, "the client has its owner's value", |it| it.has(2, b"old") && it.has(3, b"old"));
}
