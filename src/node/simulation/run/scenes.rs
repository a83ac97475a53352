//! Faults in a fixed order, which random plans seldom meet. Each scene fails without one mechanism.

use bytes::Bytes;

use super::*;
use crate::placement;

/// Long enough to be a large value.
const LARGE: &[u8] = b"a word that a quorum has confirmed,";

/// A change has reached the other hosts after this time, and no call has timed out yet. In milliseconds.
const IN_FLIGHT_MS: u64 = 30;

/// Five hosts and one key. A large value has one replica.
struct Scene {
    run: Run,
    /// The placement order of the key: its owner, its replica, and the other hosts.
    order: Vec<HostIndex>,
}

impl Scene {
    fn new(seed: u64) -> Self {
        let mut run = Run::with(seed, Plan::of_five_hosts, Injection::Nothing, false);
        (run.threads, run.visitors, run.workload.until) = (Vec::new(), Vec::new(), 0);
        (run.world.config.small_value_max, run.world.config.replicas) = (30, 1);
        run.workload.keys = vec![key_of(seed as usize, Use::Text)];
        let order = placement::order(run.workload.keys[0].slot, &["n0", "n1", "n2", "n3", "n4"]);
        run.pass(2_500);
        Self { run, order }
    }

    fn call(&mut self, rank: usize, op: Op) {
        self.run.call(self.order[rank], 0, op);
        self.run.pass(IN_FLIGHT_MS);
    }

    fn set(&mut self, rank: usize, value: &'static [u8]) {
        self.call(rank, Op::Set { value: Bytes::from_static(value), ttl_ms: None });
    }

    fn append(&mut self, word: &'static [u8]) {
        self.call(0, Op::Append { value: Bytes::from_static(word) });
    }

    /// Cuts the lines between the ranks that `is_cut` picks.
    fn cut(&mut self, is_cut: impl Fn(usize, usize) -> bool) {
        let ranks = (0..5).flat_map(|from| (0..5).map(move |to| (from, to))).filter(|(from, to)| is_cut(*from, *to));
        let lines = ranks.map(|(from, to)| (self.order[from], self.order[to])).collect();
        self.run.play(Fault::Cut { lines, data: true, gossip: true });
    }

    fn assert_has(&self, rank: usize, value: &'static [u8]) {
        let store = &self.run.hosts[self.order[rank]].machine.as_ref().expect("a running machine").store;
        let body = store.state(self.run.workload.keys[0].key.as_key()).map(|state| state.body);
        assert_eq!(body, Some(Body::Bytes(Bytes::from_static(value))), "seed {}", self.run.seed);
        assert!(self.run.watcher.broken.0.is_empty(), "{:?}", self.run.watcher.broken);
    }
}

/// Needs the provisional takeover. An application's own session handler uses such plain keys.
#[test]
fn the_hosts_of_a_smaller_side_share_their_writes() {
    for mut scene in (1..=2).map(Scene::new) {
        scene.cut(|from, to| (from < 3) != (to < 3));
        scene.run.pass(4_000);
        scene.set(4, b"logged in");
        scene.assert_has(3, b"logged in");
    }
}

/// Needs the offers of anti-entropy.
#[test]
fn a_write_stays_if_its_only_copy_was_paused_during_the_takeover() {
    for mut scene in (1..=2).map(Scene::new) {
        scene.cut(|from, to| from == 0 && to != 4);
        scene.set(0, b"written");
        scene.run.pass(IN_FLIGHT_MS);
        scene.run.play(Fault::KillHost(scene.order[0]));
        scene.run.play(Fault::StopHost { place: scene.order[4], until: scene.run.now + 4_000 });
        scene.run.pass(10_000);
        scene.assert_has(1, b"written");
    }
}

/// Needs the bytes that a placeholder has replaced.
#[test]
fn a_value_stays_if_the_owner_dies_before_its_replica_has_an_append() {
    let mut scene = Scene::new(1);
    scene.append(LARGE);
    scene.cut(|from, to| (from, to) == (0, 1));
    scene.append(b"refused,");
    scene.run.play(Fault::KillHost(scene.order[0]));
    // The new owner waits 30 s for a missing member.
    scene.run.pass(35_000);
    scene.assert_has(1, LARGE);
}

/// Needs them too, even if a placeholder waits until the replica has its bytes.
#[test]
fn a_value_stays_if_owner_and_replica_undo_an_append_behind_a_partition() {
    for mut scene in (1..=4).map(Scene::new) {
        scene.append(LARGE);
        scene.cut(|from, to| from >= 2 && to < 2);
        scene.append(b"refused,");
        scene.cut(|from, to| from < 2 && to >= 2);
        scene.run.pass(4_000);
        scene.run.heal();
        scene.run.pass(8_000);
        scene.assert_has(0, LARGE);
    }
}

/// Needs a quorum that knows the term of a takeover. Otherwise the next owner's term may be lower.
#[test]
fn a_claimant_that_is_cut_off_at_its_takeover_outranks_no_later_write() {
    for mut scene in (1..=4).map(Scene::new) {
        scene.append(b"1,");
        scene.run.play(Fault::KillHost(scene.order[0]));
        let slot = scene.run.workload.keys[0].slot;
        while !scene.run.holds(scene.order[1], slot) {
            assert!(scene.run.now < 10_000, "no takeover");
            scene.run.step();
        }
        scene.cut(|from, to| from == 1 || to == 1);
        scene.run.pass(4_000);
        scene.call(2, Op::Append { value: "2,".into() });
        scene.run.heal();
        scene.run.pass(4_000);
        scene.assert_has(2, b"1,2,");
    }
}
