//! Above `copy_all_max`, an owner and a member disagree about the replicas of a slot.

use kv_net::cluster::NodeInfo;
use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::{Request, Wants};
use kv_node::internals::PeerHandler;

use super::stage::{SPREAD_MS, Stage, Traffic};
use super::*;

/// n0 takes n2 for its replica. n2 still sees n1, so it has not asked for the slot, and its batches lack the key.
#[test]
fn a_replica_that_has_not_asked_for_the_slot_confirms_no_lock() {
    let mut stage = Stage::empty(5);
    stage.run.world.config.copy_all_max = 2;
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.run.play(Fault::Cut { lines: between(&[1], &[2, 3, 4]), data: false, gossip: true });
    stage.cut(&[0], &[1], Traffic::All);
    stage.until("n0 misses n1", |it| it.sees(0, 1).is_none());
    assert!(stage.is_authority(0));
    assert_eq!(stage.sees(2, 1), Some(Phase::Ready));
    assert!(!stage.lock(0, "alone"), "only the owner has the lock");

    stage.play(Fault::KillHost, &[1]);
    stage.until("n2 misses n1", |it| it.sees(2, 1).is_none());
    assert!(stage.lock(0, "copied"));
    assert!(stage.has(2, b"copied"));
    stage.heal();
}

/// The caller on a connection from n2.
fn caller(stage: &Stage) -> Peer {
    let NodeInfo { node_id, generation, origin, address, .. } = stage.view(2).me().info.clone();
    Peer { node_id, generation, origin, stream: 1, address: Some(address), client: false, local: false, protocol: 3 }
}

/// A cut has held up a pull in which `old` asked n0 for other slots.
fn assert_late_pull_changes_nothing(mut stage: Stage, old: &Peer) {
    stage.run.pass(SPREAD_MS);
    let pull = Request::Sync { cursor: 0, slots: Vec::new(), owned: true, wants: Some(Wants::Slots(Vec::new())) };
    let owner = stage.run.hosts[0].process.as_ref().expect("a running node");
    owner.enter(|_| {
        if let Answer::Later(answer) = PeerHandler(owner.node.clone()).handle(old, 1, pull) {
            tokio::spawn(answer);
        }
    });
    stage.run.pass(IN_FLIGHT_MS);
    stage.set(0, b"new");
    stage.within(IN_FLIGHT_MS, "n2 has the value", |it| it.has(2, b"new"));
}

#[test]
fn the_late_pull_of_a_dead_host_takes_no_slot_from_its_successor() {
    let mut stage = Stage::of(3);
    let old = caller(&stage);
    stage.play(Fault::KillHost, &[2]);
    stage.bring_up(&[2]);
    assert_late_pull_changes_nothing(stage, &old);
}

#[test]
fn the_late_pull_on_an_abandoned_connection_takes_no_slot_from_the_next_one() {
    let mut stage = Stage::of(2);
    stage.play(Fault::Start, &[2]);
    let old = caller(&stage);
    let owner = stage.run.hosts[0].process.as_ref().expect("a running node");
    owner.enter(|_| PeerHandler(owner.node.clone()).connected(&old).expect("a connection"));
    stage.until("all hosts serve", Stage::all_serve);
    assert_late_pull_changes_nothing(stage, &old);
}
