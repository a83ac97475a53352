//! Scenes in which copies expire, do not fit, are dropped, or wait for an owner.

use kv_store::kind::Kind;
use kv_store::record::{KeyState, Stamp};
use kv_store::store::{Applied, WriteRole};

use super::stage::Stage;
use super::*;

fn named(name: &str) -> KeyBuf {
    KeyBuf::new(Key { namespace: b"", name: name.as_bytes() })
}

fn take_lock(value: &'static [u8]) -> Op {
    Op::SetNx { value: Bytes::from_static(value), ttl_ms: None, kind: Some(Kind::Lock) }
}

impl Scene {
    fn key(&self) -> Key<'_> {
        self.run.workload.keys[0].key.as_key()
    }

    fn state(&self, rank: usize) -> Option<State> {
        self.store(rank).state(self.key()).unwrap()
    }

    /// Cuts ranks 3 and 4 off from the others.
    fn split(&mut self) {
        self.cut(|from, to| (from < 3) != (to < 3));
    }

    #[track_caller]
    fn assert_is_gone(&self, ranks: std::ops::Range<usize>) {
        for rank in ranks {
            assert!(self.state(rank).is_none_or(|state| state.is_tombstone()), "{rank}: {:?}", self.state(rank));
        }
        self.run.assert_invariants_held();
    }

    /// Sets a value without an owner. It expires long before a takeover.
    fn set_briefly(&self, rank: usize) {
        self.store(rank).set(self.key(), b"brief", Some(100), WriteRole::Degraded).unwrap();
    }

    /// Fills the memory of `rank` with locks of its own slots, and returns their keys.
    fn fill(&self, rank: usize) -> Vec<KeyBuf> {
        let store = self.store(rank);
        let term_of = |key: &KeyBuf| store.segment().table().own_term(placement::slot(key.as_key().name));
        let keys = (0..).map(|number| named(&format!("fill{number}")));
        let (mut own, mut filled) = (keys.filter_map(|key| Some((term_of(&key)?, key))), Vec::new());
        for len in [20_000, 500, 0] {
            for (term, key) in own.by_ref() {
                let (body, incarnation) =
                    (Body::Bytes(vec![b'f'; len].into()), Incarnation { stamp: Stamp::from_bits(1), origin: 7 });
                let kind = Some(Kind::Lock);
                let state =
                    State { term, stamp: Stamp::from_bits(1), incarnation, ttl_ms: None, diverged: None, body, kind };
                if store.apply_copy(&KeyState { key: key.clone(), state }, true) == Applied::Full {
                    break;
                }
                filled.push(key);
            }
        }
        filled
    }

    /// Frees the memory of rank 1. It must then own the slot, and refuse the lock to a second caller.
    fn assert_lock_is_kept(&mut self, filled: &[KeyBuf]) {
        assert_eq!(self.state(1), None, "the lock has fitted");
        self.run.assert_invariants_held();
        for rank in 1..5 {
            filled.iter().for_each(|key| _ = self.store(rank).drop_copy(key.as_key()));
        }
        self.run.pass(6_000);
        assert!(self.run.holds(self.order[1], self.run.workload.keys[0].slot));
        self.call(2, take_lock(b"second"));
        self.assert_has(1, b"first");
    }
}

/// Needs a takeover that waits for memory.
#[test]
fn a_new_owner_without_memory_for_a_lock_does_not_grant_it_again() {
    let mut scene = Scene::new(1);
    let filled = scene.fill(1);
    scene.call(0, take_lock(b"first"));
    scene.run.play(Fault::KillHost(scene.order[0]));
    scene.run.pass(5_000);
    scene.assert_lock_is_kept(&filled);
}

/// Needs an owner that keeps its slots if its last changes did not fit.
#[test]
fn a_lock_that_does_not_fit_during_a_handover_is_not_granted_again() {
    let mut scene = Scene::new(1);
    let (filled, slot) = (scene.fill(1), scene.run.workload.keys[0].slot);
    let lines = vec![(scene.order[0], scene.order[1])];
    scene.run.play(Fault::Leave(scene.order[0]));
    scene.run.step();
    // The batch with the lock arrives after the claim has left.
    scene.run.play(Fault::Cut { lines: lines.clone(), data: true, gossip: false });
    scene.run.call(scene.order[0], 0, take_lock(b"first"));
    while scene.store(0).segment().table().owner(slot) != Owner::Frozen {
        assert!(scene.run.now < 5_000, "no claim");
        scene.run.step();
    }
    scene.run.play(Fault::Mend { lines });
    scene.run.pass(5_000);
    scene.assert_lock_is_kept(&filled);
}

/// Needs the kind in the receipt. As a cached value, the list would be evicted.
#[test]
fn a_refused_change_leaves_a_long_value_its_kind() {
    const LIST: &[u8] = &[b'w'; 300];
    let remove = Op::Cas { expected: Some(LIST.into()), new: None, ttl_ms: None, kind: None };
    for op in [Op::Append { value: "refused,".into(), kind: None }, remove] {
        let mut scene = Scene::new(1);
        scene.run.workload.keys[0].usage = Use::Value;
        let term = scene.store(0).segment().table().term(scene.run.workload.keys[0].slot);
        scene.store(0).execute(scene.key(), &take_lock(LIST), WriteRole::Owner { term });
        scene.run.pass(100);
        scene.cut(|_, to| to == 0);
        scene.call(0, op);
        scene.run.pass(100);
        scene.run.heal();
        scene.run.pass(2_000);
        scene.assert_has(0, LIST);
        (0..5).for_each(|rank| assert_eq!(scene.state(rank).unwrap().kind, Some(Kind::Lock), "rank {rank}"));
    }
}

/// Needs the pauses of hinted handoff. Without them the links are so full that the owner never regains its lease.
#[test]
fn writes_that_wait_for_an_owner_with_the_lease_do_not_flood_its_link() {
    let mut scene = Scene::new(1);
    scene.split();
    scene.run.pass(4_000);
    let is_of_rank_3 = |key: &KeyBuf| scene.run.holds(scene.order[3], placement::slot(key.as_key().name));
    let keys: Vec<KeyBuf> = (0..).map(|number| named(&format!("page{number}"))).filter(is_of_rank_3).take(40).collect();
    for key in &keys {
        scene.store(4).set(key.as_key(), &[b'p'; 20_000], None, WriteRole::Degraded).unwrap();
    }
    scene.run.pass(500);
    let sent = |scene: &Scene| scene.run.world.network.lock().bytes(scene.order[4], scene.order[3]);
    let before = sent(&scene);
    scene.run.pass(2_000);
    let bytes = sent(&scene) - before;
    assert!(bytes < 10 * 20_000, "{bytes} bytes in two seconds");
    scene.run.heal();
    scene.run.pass(AGREE_WITHIN_MS);
    assert!(keys.iter().all(|key| scene.store(0).held(key.as_key()).unwrap().is_some()));
}

/// Needs the diverged delete that an expired diverged write leaves.
#[test]
fn a_delete_stays_although_degraded_writes_have_replaced_its_tombstones_and_expired() {
    let mut scene = Scene::new(1);
    scene.set(0, b"deleted");
    scene.cut(|from, to| (from, to) == (0, 1));
    scene.call(0, Op::Del);
    scene.run.play(Fault::KillHost(scene.order[0]));
    (2..5).for_each(|rank| scene.set_briefly(rank));
    scene.run.pass(5_000);
    scene.assert_is_gone(1..5);
}

/// Needs it too. Otherwise the key exists for half a minute, and cannot be read.
#[test]
fn a_placeholder_ends_with_the_degraded_write_that_has_replaced_its_bytes() {
    let mut scene = Scene::new(1);
    scene.set(0, LARGE);
    scene.run.play(Fault::KillHost(scene.order[0]));
    scene.set_briefly(1);
    scene.run.pass(5_000);
    scene.assert_is_gone(1..5);
}

/// Needs it too.
#[test]
fn a_value_ends_with_the_degraded_write_that_has_replaced_it() {
    let mut scene = Scene::new(1);
    scene.set(0, b"replaced");
    scene.split();
    scene.set_briefly(4);
    scene.run.pass(4_000);
    scene.run.heal();
    scene.run.pass(AGREE_WITHIN_MS);
    scene.assert_is_gone(0..5);
}

/// In the last second of the lease the delete is the owner's, and afterwards it is diverged.
#[test]
fn a_takeover_undoes_no_delete_of_an_owner_that_returns() {
    for after_ms in [0, 1_100] {
        let mut scene = Scene::new(1);
        scene.set(0, b"deleted");
        scene.cut(|from, to| from == 0 || to == 0);
        scene.run.pass(after_ms);
        scene.call(0, Op::Del);
        scene.run.pass(4_000);
        scene.run.heal();
        scene.run.pass(AGREE_WITHIN_MS);
        scene.assert_is_gone(0..5);
    }
}

/// Needs shares that stay pending while their host is cut off, also after a provisional owner has them.
#[test]
fn hosts_that_drop_their_copies_after_an_isolation_keep_what_they_have_counted() {
    let mut scene = Scene::new(1);
    scene.run.workload.keys[0].usage = Use::Count;
    let count = |scene: &mut Scene, rank, by| scene.call(rank, Op::Incr { deltas: vec![by], ttl_ms: None, kind: None });
    count(&mut scene, 0, 1);
    scene.split();
    // The owner has left their views, and no host has taken its slot yet.
    scene.run.pass(1_700);
    assert!(!scene.run.holds(scene.order[3], scene.run.workload.keys[0].slot));
    [(0, 10), (3, 100), (4, 1_000)].into_iter().for_each(|(rank, by)| count(&mut scene, rank, by));
    scene.run.pass(4_000);
    assert_eq!(scene.state(3).as_ref().and_then(counter_value), Some(1_101));
    scene.run.free_a_tombstone();
    scene.run.heal();
    scene.run.pass(8_000);
    (0..5).for_each(|rank| assert_eq!(scene.state(rank).as_ref().and_then(counter_value), Some(1_111), "rank {rank}"));
    scene.run.assert_invariants_held();
}

/// Needs writes that wait for a tick while a link is busy. With a batch for each, its window would be full.
#[test]
fn a_host_that_pauses_for_a_moment_under_writes_misses_no_batch() {
    let mut scene = Scene::new(1);
    let until = scene.run.now + 200;
    scene.run.play(Fault::StopHost { place: scene.order[4], until });
    while scene.run.now < until + 200 {
        let set = Op::Set { value: Bytes::from_static(b"token"), ttl_ms: None, kind: None, over: None };
        scene.run.call(scene.order[1], 0, set);
        scene.run.step();
        assert!(scene.store(4).segment().table().is_complete(), "at {} of {until}", scene.run.now);
    }
    scene.assert_has(4, b"token");
}

/// The owner has read its page for the repair, and a batch with a new key of the slot overtakes that page.
#[test]
fn a_repair_keeps_a_key_that_is_newer_than_its_page() {
    let with_a_lost_copy = || {
        let mut stage = stage::Stage::of(3);
        stage.set(0, b"old");
        stage.until_all_have("old");
        assert!(stage.store(1).drop_copy(stage.key()));
        stage
    };
    let mut rehearsal = with_a_lost_copy();
    rehearsal.within(40_000, "n1 has repaired its copy", |it| it.has(1, b"old"));
    let repaired_at = rehearsal.run.now;
    drop(rehearsal);

    let mut stage = with_a_lost_copy();
    stage.run.pass(repaired_at - STEP_MS - stage.run.now);
    assert!(!stage.has(1, b"old"));
    let key = named(&format!("{{{}}}new", String::from_utf8_lossy(stage.key().name)));
    let role = WriteRole::Owner { term: stage.table(0).term(stage.slot()) };
    stage.store(0).set(key.as_key(), b"new", None, role).expect("a write");
    // No later batch may bring the key back.
    stage.store(0).drain(10, &mut Default::default());
    let state = stage.store(0).state(key.as_key()).expect("a free shard").expect("the key");
    stage.store(1).apply_copy(&KeyState { key: key.clone(), state }, true);
    stage.never_for(1_000, "n1 lacks the new key", |it| it.store(1).state(key.as_key()) == Ok(None));
    assert!(stage.has(1, b"old"));
}

#[test]
fn a_late_answer_to_a_replay_brings_back_no_key_whose_tombstone_was_evicted() {
    let mut stage = Stage::of(3);
    stage.hold_back(0, 1);
    stage.store(1).set(stage.key(), b"blue", None, WriteRole::Degraded).unwrap();
    stage.until("n0 has replayed the write", |it| it.has(0, b"blue"));
    let term = stage.table(0).term(stage.slot());
    assert_eq!(stage.store(0).del(stage.key(), WriteRole::Owner { term }), Ok(true));
    // The batch with the tombstone overtakes the answer, on another connection.
    let tombstone = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(0).unwrap() };
    stage.store(1).apply_copy(&tombstone, true);
    assert!(stage.store(1).drop_copy(stage.key()));
    stage.run.heal();
    stage.never_for(1_000, "the key is back", |it| it.has(1, b"blue"));
}

#[test]
fn a_silent_member_does_not_keep_the_bytes_of_a_value_from_the_call_of_a_peer() {
    let mut stage = Stage::empty(5);
    stage.place_key(&[0, 4, 1]);
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.set(0, LARGE);
    stage.until("n4 has the bytes", |it| it.has(4, LARGE));
    stage.hold_back(1, 0);
    assert!(stage.store(0).drop_bytes(&stage.store(0).held(stage.key()).unwrap().unwrap()));
    stage.call(2, Op::Append { value: "more".into(), kind: None });
    assert!(stage.has(0, &[LARGE, b"more"].concat()));
}
