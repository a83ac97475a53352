//! Scenes in which a host with a quorum has a copy of a slot that it does not follow.

use bytes::Bytes;
use kv_store::kind::Kind;
use kv_store::store::{Store, TOMBSTONE_GRACE_MS, WriteRole, counter_value};

use super::*;
use crate::ranking::ranking;

const HOSTS: usize = 5;

/// Long enough to be a large value.
const LARGE: &[u8] = b"a session with a cart full of books";

/// Hosts have joined, or a takeover has ended, after so many milliseconds.
const SETTLED_MS: u64 = 4_000;

/// Each host has checked its copies within so many milliseconds.
const CHECKED_MS: u64 = 13_000;

/// Up to five hosts, and one key with one replica. A host's rank is its place in the key's placement order.
struct Scene {
    run: Run,
    order: Vec<HostIndex>,
}

impl Scene {
    fn new(copy_all_max: u32, ranks: &[usize]) -> Self {
        let mut run = Run::with(1, Plan::of_five_hosts, Injection::Nothing, false);
        run.plan.faults.clear();
        run.threads.clear();
        run.visitors.clear();
        run.workload.until = 0;
        run.world.config.small_value_max = 30;
        run.world.config.replicas = 1;
        run.world.config.copy_all_max = copy_all_max;
        // The first two hosts are the seeds. Ranks 2 and 3 run in every scene.
        let order_of = |key: &KeyUse| ranking(key.slot, &["n0", "n1", "n2", "n3", "n4"]);
        let has_seeds = |key: &KeyUse| order_of(key)[2..4].iter().all(|place| *place < 2);
        let key = (0..).map(|number| key_of(number, Use::Value)).find(has_seeds).expect("a key");
        let order = order_of(&key);
        run.workload.keys = vec![key];
        let mut scene = Self { run, order };
        scene.play(Fault::Start, ranks);
        scene.run.pass(SETTLED_MS);
        scene
    }

    fn of_all(copy_all_max: u32) -> Self {
        Self::new(copy_all_max, &[0, 1, 2, 3, 4])
    }

    /// Ranks 2 to 4 have applied `op`. Ranks 0 and 1 have joined since, and rank 0 has just taken the slot.
    fn grown(copy_all_max: u32, op: Op) -> Self {
        let mut scene = Self::new(copy_all_max, &[2, 3, 4]);
        scene.call(2, op);
        scene.play(Fault::Start, &[0, 1]);
        scene.wait("rank 0 owns the slot", |scene| scene.owns(0));
        assert!(scene.has(2));
        scene
    }

    fn play(&mut self, fault: fn(HostIndex) -> Fault, ranks: &[usize]) {
        ranks.iter().for_each(|rank| self.run.play(fault(self.order[*rank])));
    }

    fn call(&mut self, rank: usize, op: Op) {
        self.run.call(self.order[rank], 0, op);
        self.run.pass(50);
    }

    /// Cuts the connections between `rank` and `others`. Gossip keeps all of them in the views.
    fn cut(&mut self, rank: usize, others: &[usize]) {
        let here = self.order[rank];
        let there = others.iter().map(|other| self.order[*other]);
        let lines = there.flat_map(|there| [(here, there), (there, here)]).collect();
        self.run.play(Fault::Cut { lines, data: true, gossip: false });
    }

    #[track_caller]
    fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline = self.run.now + CHECKED_MS;
        while !is_so(self) {
            assert!(self.run.now < deadline, "not in time: {what}");
            self.run.step();
        }
    }

    fn key(&self) -> Key<'_> {
        self.run.workload.keys[0].key.as_key()
    }

    fn store(&self, rank: usize) -> &Store {
        &self.run.hosts[self.order[rank]].machine.as_ref().expect("a running machine").store
    }

    fn node(&self, rank: usize) -> &Node {
        &self.run.hosts[self.order[rank]].process.as_ref().expect("a running node").node
    }

    fn state(&self, rank: usize) -> Option<State> {
        self.run.hosts[self.order[rank]].machine.as_ref()?.store.state(self.key()).unwrap()
    }

    fn has(&self, rank: usize) -> bool {
        self.state(rank).is_some_and(|state| !state.is_tombstone())
    }

    fn owns(&self, rank: usize) -> bool {
        self.run.holds(self.order[rank], self.run.workload.keys[0].slot)
    }

    fn delete(&mut self) {
        self.call(0, Op::Del);
        assert!(self.state(0).is_some_and(|state| state.is_tombstone() && state.diverged.is_none()));
    }

    /// Frees the key's tombstones after `ms`. The sweep would take a minute.
    fn forget_delete_after(&mut self, ms: u64) {
        self.run.pass(ms);
        for rank in (0..HOSTS).filter(|rank| self.state(*rank).is_some_and(|state| state.is_tombstone())) {
            assert!(self.store(rank).drop_copy(self.key()));
        }
    }

    fn kill_owner(&mut self) {
        self.play(Fault::KillHost, &[0]);
        self.run.heal();
        self.wait("rank 1 owns the slot", |scene| scene.owns(1));
        self.run.pass(500);
    }

    #[track_caller]
    fn assert_is_gone(&self) {
        (0..HOSTS).for_each(|rank| assert!(!self.has(rank), "rank {rank} has {:?}", self.state(rank)));
        self.run.assert_invariants_held();
    }

    #[track_caller]
    fn assert_has(&self, rank: usize, value: &'static [u8]) {
        assert_eq!(self.state(rank).map(|state| state.body), Some(Body::Bytes(Bytes::from_static(value))));
    }
}

fn set(value: &'static [u8]) -> Op {
    Op::Set { value: Bytes::from_static(value), ttl_ms: None, kind: None, over: None }
}

fn lock() -> Op {
    Op::SetNx { value: Bytes::from_static(b"holder"), ttl_ms: None, kind: Some(Kind::Lock) }
}

fn count() -> Op {
    Op::Incr { deltas: vec![1], ttl_ms: None, kind: None }
}

/// With a limit of 3 the cluster grows past it. With 2 it is above it throughout.
#[test]
fn a_takeover_brings_no_deleted_key_back_from_a_former_owner_or_replica() {
    for (copy_all_max, op) in [(3, lock()), (3, set(LARGE)), (2, count())] {
        let mut scene = Scene::grown(copy_all_max, op);
        scene.run.pass(500);
        scene.delete();
        scene.forget_delete_after(SETTLED_MS);
        scene.kill_owner();
        scene.assert_is_gone();
    }
}

#[test]
fn a_cluster_that_shrinks_below_copy_all_max_brings_no_deleted_key_back() {
    let mut scene = Scene::grown(3, set(LARGE));
    scene.run.pass(SETTLED_MS);
    scene.delete();
    scene.forget_delete_after(0);
    scene.play(Fault::Leave, &[0, 1]);
    scene.wait("rank 2 owns the slot", |scene| scene.owns(2));
    scene.assert_is_gone();
}

#[test]
fn the_next_node_drops_the_copies_that_a_killed_one_has_left() {
    let mut scene = Scene::grown(3, lock());
    scene.play(Fault::KillNode, &[2]);
    scene.run.pass(SETTLED_MS);
    scene.delete();
    scene.play(Fault::Start, &[2]);
    scene.forget_delete_after(SETTLED_MS);
    scene.kill_owner();
    scene.assert_is_gone();
}

/// The segment of an earlier release does not say how old its copies are.
#[test]
fn a_copy_of_unknown_age_is_dropped_and_not_offered() {
    let mut scene = Scene::grown(2, lock());
    scene.play(Fault::KillNode, &[2]);
    scene.run.pass(SETTLED_MS);
    scene.delete();
    scene.forget_delete_after(0);
    assert!(scene.has(2));
    scene.store(2).segment().annex().copies_checked_ms.store(0, std::sync::atomic::Ordering::Relaxed);
    scene.play(Fault::Start, &[2]);
    scene.run.pass(SETTLED_MS);
    scene.assert_is_gone();
}

#[test]
fn snapshots_bring_no_deleted_key_back_from_a_former_replica() {
    let mut scene = Scene::grown(3, set(b"token"));
    scene.run.pass(SETTLED_MS);
    scene.delete();
    scene.forget_delete_after(0);
    scene.run.hosts.iter_mut().for_each(|host| host.save(false, &scene.run.world));
    scene.play(Fault::KillHost, &[0, 1, 2, 3, 4]);
    scene.play(Fault::Start, &[0, 1, 2, 3, 4]);
    scene.wait("rank 0 owns the slot", |scene| scene.owns(0));
    assert!(!(0..HOSTS).any(|rank| scene.has(rank)));
}

#[test]
fn a_client_drops_its_copies_when_the_cluster_grows_past_copy_all_max() {
    let mut scene = Scene::new(3, &[1, 2, 3]);
    scene.run.hosts[scene.order[4]].client = true;
    scene.play(Fault::Start, &[4]);
    scene.call(1, set(b"token"));
    scene.wait("the client has a copy", |scene| scene.has(4));
    scene.play(Fault::Start, &[0]);
    scene.wait("the client has none", |scene| !scene.has(4));
    scene.assert_has(0, b"token");
}

#[test]
fn a_delivered_write_or_share_brings_no_deleted_key_back() {
    for op in [set(b"token"), count()] {
        let mut scene = Scene::of_all(2);
        scene.store(4).execute(scene.key(), &op, WriteRole::Degraded);
        scene.wait("the replica has it", |scene| scene.has(1));
        scene.delete();
        assert!(scene.has(4));
        scene.forget_delete_after(CHECKED_MS);
        scene.kill_owner();
        scene.assert_is_gone();
    }
}

#[test]
fn a_member_that_gets_no_batches_of_one_owner_learns_of_its_deletes() {
    let mut scene = Scene::of_all(16);
    scene.call(0, lock());
    scene.cut(4, &[0]);
    scene.delete();
    assert!(scene.has(4));
    scene.forget_delete_after(CHECKED_MS);
    scene.kill_owner();
    scene.assert_is_gone();
}

/// It may be the only other host with a confirmed lock.
#[test]
fn a_replica_that_gets_no_batches_keeps_its_copy_while_tombstones_last() {
    for is_long in [false, true] {
        let mut scene = Scene::of_all(2);
        scene.call(0, lock());
        scene.cut(1, &[0]);
        scene.run.pass(CHECKED_MS);
        scene.assert_has(1, b"holder");
        if is_long {
            scene.node(1).replicator.age_checks(TOMBSTONE_GRACE_MS);
            scene.wait("the replica has dropped its copy", |scene| !scene.has(1));
            scene.run.heal();
            scene.wait("it has pulled it again", |scene| scene.has(1));
        }
        scene.kill_owner();
        scene.assert_has(1, b"holder");
        scene.run.assert_invariants_held();
    }
}

/// Needs the answers of the replicas.
#[test]
fn a_former_owner_keeps_a_lock_until_the_new_replica_has_it() {
    let mut scene = Scene::grown(3, lock());
    scene.run.pass(100);
    // The replica loses what it gets, as if the batches were still on their way.
    for _ in 0..SETTLED_MS / STEP_MS {
        scene.store(1).drop_copy(scene.key());
        scene.run.step();
    }
    scene.store(1).drop_copy(scene.key());
    scene.kill_owner();
    scene.assert_has(1, b"holder");
    scene.wait("only the owner and the replica have it", |scene| !scene.has(3) && !scene.has(4));
    scene.run.assert_invariants_held();
}

#[test]
fn a_former_owner_delivers_a_key_that_the_owner_never_got() {
    let mut scene = Scene::grown(2, set(LARGE));
    scene.play(Fault::KillNode, &[2]);
    scene.run.pass(SETTLED_MS);
    [0, 1, 3, 4].into_iter().for_each(|rank| _ = scene.store(rank).drop_copy(scene.key()));
    scene.play(Fault::Start, &[2]);
    scene.wait("the former owner has dropped it", |scene| !scene.has(2));
    scene.assert_has(0, LARGE);
    scene.assert_has(1, LARGE);
}

#[test]
fn a_host_keeps_a_counter_that_it_has_begun_after_its_share_is_folded() {
    let mut scene = Scene::of_all(2);
    scene.store(4).execute(scene.key(), &count(), WriteRole::Degraded);
    scene.run.pass(CHECKED_MS / 2);
    scene.call(0, count());
    scene.run.pass(2 * CHECKED_MS);
    assert!(!scene.state(0).expect("the counter").body.shares().has_writer(scene.store(4).segment().origin()));
    assert_eq!(counter_value(&scene.state(4).expect("the copy")), Some(2));
}

/// Needs the copy that a host keeps of a counter with its share.
#[test]
fn a_host_that_counts_without_the_owner_again_and_again_has_one_share() {
    let mut scene = Scene::of_all(2);
    scene.call(0, count());
    for _ in 0..3 {
        scene.store(4).execute(scene.key(), &count(), WriteRole::Degraded);
        scene.run.pass(CHECKED_MS / 2);
    }
    let state = scene.state(0).expect("the counter");
    assert_eq!(counter_value(&state), Some(4));
    let Body::Counter(shares) = state.body else { panic!("no counter") };
    let origin = scene.store(4).segment().origin();
    let is_foreign = |share: &&Share| share.name.is_of(origin) && share.incarnation != state.incarnation;
    assert_eq!(shares.iter().filter(is_foreign).count(), 1, "{shares:?}");
}

/// Needs the pull by name. The dead owner's keys were in no pull, and the new owner announces before it resends.
#[test]
fn no_host_takes_a_key_for_absent_after_a_death_has_shrunk_the_cluster() {
    let mut scene = Scene::of_all(4);
    scene.call(0, set(b"token"));
    assert!(!scene.has(4));
    scene.play(Fault::KillHost, &[0]);
    scene.wait("rank 4 reads its own copies", |scene| scene.store(4).segment().table().is_complete());
    scene.assert_has(4, b"token");
}
