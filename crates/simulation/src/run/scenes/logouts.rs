//! A visitor changes its session behind a cut that outlasts the tombstones. The change stays, unless the visitor has logged out.

use kv_node::internals::LEASE_MS;
use kv_store::record::Stamp;
use kv_store::segment::position::WakeState;
use kv_store::store::WriteRole;

use super::failovers::stop;
use super::stage::{GOES_ON_MS, Stage, Traffic};
use super::*;

/// n2 is cut off, and has changed the session to `book`.
fn changed_behind_a_cut(logs_out: bool) -> Stage {
    let mut stage = Stage::with_a_visitor();
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.set(0, b"login");
    stage.until_all_have("login");
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.store(2).set(stage.key(), b"book", None, WriteRole::Degraded).expect("a change");
    if logs_out {
        stage.call(0, Op::Del);
    }
    stage.run.pass_quietly(30_000);
    stage.run.free_a_tombstone();
    assert_eq!(stage.state(0).is_none(), logs_out);
    stage
}

#[track_caller]
fn assert_ends_as_visitor_wants(stage: &mut Stage, logs_out: bool) {
    stage.run.heal();
    if logs_out {
        stage.never_for(GOES_ON_MS, "the session is back", |it| it.has(0, b"book"));
        assert!(stage.all_serve() && !stage.has(2, b"book"));
    } else {
        stage.until_all_have("book");
    }
}

#[test]
fn a_change_behind_a_long_cut_yields_only_to_a_logout() {
    for logs_out in [false, true] {
        assert_ends_as_visitor_wants(&mut changed_behind_a_cut(logs_out), logs_out);
    }
}

/// Before its verdict, the host offers the change to the members, gives it to them, and sends it ahead of a call.
#[test]
fn a_change_in_a_snapshot_yields_only_to_a_logout() {
    for (logs_out, place) in [(false, 2), (true, 0), (true, 2)] {
        let mut stage = changed_behind_a_cut(logs_out);
        stop(&mut stage, &[2]);
        stage.play(Fault::Start, &[2]);
        stage.run.pass(GOES_ON_MS);
        stage.store(2).segment().annex().end_join_wait();
        stage.run.heal();
        stage.until("the hosts have met", |it| it.sees(2, 0).is_some() && !it.node(0).peers.is_stale("n2"));
        assert_eq!(stage.wake(2), WakeState::Waiting);
        let key = stage.run.workload.keys[0].key.clone();
        stage.run.hosts[place].process.as_mut().expect("a node").to_reconcile.push((0, key));
        stage.run.call(place, 0, Op::Expire { ttl_ms: None });
        assert_ends_as_visitor_wants(&mut stage, logs_out);
    }
}

/// A quorum has heard the host, but it has never held the lease.
#[test]
fn a_login_on_a_host_that_was_cut_off_while_it_joined_stays() {
    let mut stage = Stage::with_a_visitor();
    stage.bring_up(&[0, 1]);
    stage.cut(&[2], &[1], Traffic::Tcp);
    stage.play(Fault::Start, &[2]);
    stage.until("n0 has heard n2", |it| it.runs(2) && it.store(2).segment().annex().heard_at.get() != Stamp::NONE);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(3 * LEASE_MS / 2);
    stage.store(2).set(stage.key(), b"book", None, WriteRole::Degraded).expect("a login");
    stage.run.pass(GOES_ON_MS);
    stage.run.free_a_tombstone();
    assert_ends_as_visitor_wants(&mut stage, false);
}
