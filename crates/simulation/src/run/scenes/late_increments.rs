//! A script has timed out and has got an estimate. Its increment is then refused, and no caller hears that.

use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_node::caller::{abandon, estimate, new_call};
use kv_node::internals::PeerHandler;
use kv_store::record::{KeyState, RequestId};
use kv_store::store::Outcome;

use super::stage::{Stage, Traffic, is_placed};
use super::*;
use crate::history::Ret;
use crate::php::unresolved;
use crate::trace::Trace;

/// A paused node misses a call's timeout in so many milliseconds, and keeps its lease.
const PAUSE_MS: u64 = 100;

impl Stage {
    fn hold_shard(&mut self, place: HostIndex) {
        self.run.play(Fault::PauseInShards { place, keys: 0..1 });
    }

    fn free_shard(&mut self, place: HostIndex) {
        self.run.play(Fault::PauseInShards { place, keys: 0..0 });
    }

    /// A script on n1 counts 7 through its node, while the node at `place` is paused.
    fn count_during_pause_of(&mut self, place: HostIndex) {
        self.run.play(Fault::StopNode { place, until: self.run.now + PAUSE_MS });
        self.run.call(1, 0, Op::Incr { deltas: vec![7], ttl_ms: None, kind: None });
        let (.., is_direct) = &mut self.run.hosts[1].process.as_mut().expect("a node").inbox[0];
        *is_direct = false;
        assert_eq!(self.result(), Ret::Value(7));
        assert!(!self.run.is_awake(place), "the call has not timed out");
    }

    fn count_async(&mut self, place: HostIndex, by: i64) {
        let Run { threads, hosts, workload, now, .. } = &mut self.run;
        let mut thread = Thread::new(place, 1, Random::new(0));
        thread.is_async = true;
        thread.call(*now, 0, Op::Incr { deltas: vec![by], ttl_ms: None, kind: None }, &mut hosts[place], workload);
        assert!(workload.records.last().expect("this call").is_buffered());
        threads.push(thread);
    }

    /// n0 has counted 10, and a paused process holds its shard. n2 does not follow the slot, and drops its copy while its
    /// own 7 are unresolved.
    fn with_dropped_copy(count: fn(&mut Self, HostIndex, i64)) -> Self {
        let mut stage = Self::empty(3);
        (stage.run.world.config.copy_all_max, stage.run.world.config.replicas) = (2, 1);
        stage.bring_up(&[0, 1, 2]);
        stage.count(0, 10);
        let copy = KeyState { key: stage.run.workload.keys[0].key.clone(), state: stage.state(0).unwrap() };
        stage.store(2).apply_copy(&copy, true);
        stage.hold_shard(0);
        stage.run.play(Fault::StopNode { place: 0, until: stage.run.now + 3 * PAUSE_MS });
        count(&mut stage, 2, 7);
        stage.run.pass(PAUSE_MS);
        assert_eq!(stage.unresolved(), 7);
        assert_eq!(stage.store(2).forget_copies(0, &Default::default()), Ok(None));
        assert_eq!(stage.state(2), None);
        stage
    }

    fn unresolved(&self) -> u64 {
        self.run.running().map(|(_, machine, _)| unresolved(machine)).sum()
    }

    #[track_caller]
    fn assert_counted(&mut self) {
        self.until_all_have("7");
        assert_eq!(self.unresolved(), 0);
        assert_eq!(self.run.lost(Lost::Unresolved), 0);
        assert_eq!(self.run.lost(Lost::MemoryFull), 0);
    }
}

#[test]
fn an_increment_is_counted_although_its_owner_answers_busy() {
    for paused in [0, 1] {
        let mut stage = Stage::of(3);
        stage.hold_shard(0);
        stage.count_during_pause_of(paused);
        stage.until("n1 has counted in its share", |it| it.has(1, b"7"));
        stage.free_shard(0);
        stage.assert_counted();
    }
}

#[test]
fn an_increment_is_counted_although_its_host_has_dropped_the_copy() {
    for is_busy in [false, true] {
        let mut stage = Stage::with_dropped_copy(Stage::count);
        if is_busy {
            stage.hold_shard(2);
        }
        stage.run.pass(5 * PAUSE_MS);
        stage.free_shard(2);
        stage.free_shard(0);
        stage.until("the owner has both", |it| it.has(0, b"17"));
    }
}

#[test]
fn an_amount_that_waits_for_a_dropped_copy_holds_up_no_later_one() {
    let mut stage = Stage::with_dropped_copy(Stage::count_async);
    stage.run.pass(5 * PAUSE_MS);
    stage.count_async(2, 5);
    stage.until("n2 has counted the later amount in its share", |it| it.has(2, b"5"));
    stage.free_shard(0);
    stage.until("the owner has all three", |it| it.has(0, b"22"));
}

#[test]
fn an_increment_waits_for_a_busy_shard_of_its_own_host() {
    for paused in [0, 1] {
        let mut stage = Stage::of(3);
        stage.hold_shard(0);
        stage.hold_shard(1);
        stage.count_during_pause_of(paused);
        stage.until("the amount is unresolved", |it| it.unresolved() == 7);
        stage.never_for(5 * PAUSE_MS, "n1 has dropped the amount", |it| it.unresolved() != 7);
        stage.free_shard(0);
        stage.free_shard(1);
        stage.assert_counted();
    }
}

#[test]
fn an_increment_that_its_owner_refuses_late_is_reported() {
    let mut stage = Stage::of(3);
    let role = WriteRole::Owner { term: stage.table(0).term(stage.slot()) };
    stage.store(0).set(stage.key(), b"no number", None, role).expect("a write");
    stage.count_during_pause_of(0);
    stage.until("the amount is reported", |it| it.run.lost(Lost::Refused) == 7);
}

#[test]
fn an_increment_that_no_host_can_resolve_is_logged_once() {
    let mut stage = Stage::of(3);
    let trace = Trace::begin();
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(1, -7);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has left", |it| !it.runs(0));
    stage.mend(&[0], &[1, 2]);
    stage.bring_up(&[0]);
    let lines = || trace.lines().iter().filter(|it| it.1.ends_with("giving up unresolved increments amount=7")).count();
    stage.until("the amount is logged", |_| lines() == 1);
    stage.never_for(3_000, "it is logged again", |_| lines() != 1);
}

#[test]
fn increments_that_find_no_place_to_wait_are_reported() {
    let mut stage = Stage::of(3);
    stage.hold_shard(1);
    let op = Op::Incr { deltas: vec![1, 2], ttl_ms: None, kind: None };
    let call = Call::new(KeyBuf::new(stage.key()), op);
    stage.run.hosts[1].process.as_ref().expect("a node").enter(|node| {
        // One call has the turn, 10,000 wait, and five are too many.
        for _ in 0..10_006 {
            let outcome = Outcome::Values(vec![Err(Refusal::Busy); 2]);
            node.router.defer_if_busy(&call, Reply { outcome, state: None, degraded: true });
        }
    });
    stage.until("five calls are reported", |it| it.run.lost(Lost::Unresolved) == 15);
    assert_eq!(stage.unresolved(), 30_003);
    stage.free_shard(1);
    stage.until_all_have("30003");
    assert_eq!(stage.unresolved(), 0);
}

/// Needs a key that stays on the list of hinted handoff while its shard is busy.
#[test]
fn a_leaving_host_delivers_a_share_whose_retry_has_met_a_busy_shard() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.run.play(Fault::PauseInShards { place: 0, keys: 0..1 });
    stage.count_degraded(1, 1);
    stage.until("the owner has refused the share", |it| it.node(1).handoff.any_parked().is_some());
    stage.run.play(Fault::PauseInShards { place: 1, keys: 0..1 });
    stage.run.play(Fault::PauseInShards { place: 0, keys: 0..0 });
    stage.never_for(1_500, "n1 takes the share for delivered", |it| it.node(1).handoff.all_delivered());
    stage.run.play(Fault::PauseInShards { place: 1, keys: 0..0 });
    stage.play(Fault::Leave, &[1]);
    stage.until("n1 has left", |it| !it.runs(1));
    stage.until_all_have("101");
}

#[test]
fn a_new_owner_voids_the_call_whose_entry_came_too_early() {
    let mut stage = Stage::of(3);
    stage.count_degraded(2, 5);
    let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(2).expect("a counter") };
    let call = Request::Call(Call::new(copy.key.clone(), Op::Del));
    let peer = Peer {
        node_id: "n2".into(),
        generation: 1,
        origin: stage.run.origin(2),
        stream: 1,
        address: None,
        client: false,
        local: false,
        protocol: 4,
    };
    let ask = |stage: &Stage, id, request| {
        let (process, mut answer) = (stage.run.hosts[1].process.as_ref().expect("a node"), Answer::Nothing);
        process.enter(|_| answer = PeerHandler(process.node.clone()).handle(&peer, id, request));
        answer
    };
    ask(&stage, 1, Request::Handoff(vec![copy]));
    stage.play(Fault::Leave, &[0]);
    stage.until("n1 owns the key", |it| it.is_authority(1));
    assert!(matches!(ask(&stage, 2, call.clone()), Answer::Now(Response::Voided)));
    assert!(matches!(ask(&stage, 3, call), Answer::Now(Response::Reply(_))));
}

#[test]
fn a_delete_finds_the_counter_of_a_buffered_amount_while_the_slot_moves() {
    let mut stage = Stage::of(3);
    let (owner, term) = stage.table(0).ownership(stage.slot());
    stage.table(0).set_owner(stage.slot(), Owner::Frozen, term);
    assert!(stage.store(1).buffer(stage.key(), 7, None));
    stage.run.call(1, 0, Op::Del);
    stage.run.pass(10);
    stage.table(0).set_owner(stage.slot(), owner, term);
    assert_eq!(stage.result(), Ret::Done(true));
}

/// The timeout has grown, so the node waits longer than the script. The second increment waits for the first one's answer.
#[test]
fn an_increment_does_not_count_after_the_set_that_has_followed_it() {
    let mut stage = Stage::of(3);
    stage.hold_back(0, 1);
    let key = KeyBuf::new(stage.key());
    let incr = Op::Incr { deltas: vec![7], ttl_ms: None, kind: None };
    let set = Op::Set { value: "6".into(), ttl_ms: None, kind: None, over: None };
    for op in [incr.clone(), incr] {
        stage.run.call(1, 0, op);
        stage.run.hosts[1].process.as_mut().expect("a node").inbox[0].2 = false;
        stage.run.pass(4);
    }
    let last = new_call(stage.store(1), key, stage.run.workload.records[1].op.clone());
    abandon(stage.store(1), &stage.run.world.config, RequestId { stream: 1, id: 1 }, &last);
    estimate(stage.store(1), &last);
    stage.run.call(1, 0, set);
    stage.until("the owner has the set", |it| it.has(0, b"6"));
    let state = stage.state(0).expect("a counter");
    stage.store(1).apply_copy(&KeyState { key: last.key, state }, true);
    stage.heal();
    stage.never_for(20 * PAUSE_MS, "an increment has followed the set", |it| !it.has(0, b"6"));
}

#[test]
fn a_degraded_increment_goes_on_from_a_fresh_read() {
    for is_direct in [false, true] {
        let mut stage = Stage::of(3);
        stage.count(0, 18);
        stage.until_all_have("18");
        stage.run.pass(PAUSE_MS);
        // As if the batch were still on its way.
        assert!(stage.store(1).drop_copy(stage.key()));
        stage.run.call(1, 0, Op::Get { bytes: true });
        stage.run.hosts[1].process.as_mut().expect("a node").inbox[0].2 = is_direct;
        assert_eq!(stage.result(), Ret::Value(18));
        stage.hold_back(0, 1);
        assert_eq!(stage.call(1, Op::Incr { deltas: vec![4], ttl_ms: None, kind: None }), Ret::Value(22));
    }
}

/// The node applies the first increment after the second was made. That is no set, although it follows a delete.
#[test]
fn an_increment_counts_although_an_earlier_one_has_begun_the_counter_meanwhile() {
    let mut stage = Stage::of(3);
    stage.count(1, 100);
    let (owner, term) = stage.table(0).ownership(stage.slot());
    stage.table(0).set_owner(stage.slot(), Owner::Frozen, term);
    assert_eq!(stage.store(1).del(stage.key(), WriteRole::Degraded), Ok(true));
    let incr = Op::Incr { deltas: vec![7], ttl_ms: None, kind: None };
    for _ in 0..2 {
        stage.run.call(1, 0, incr.clone());
        stage.run.hosts[1].process.as_mut().expect("a node").inbox[0].2 = false;
        stage.run.pass(20);
    }
    stage.until("n1 has counted the first", |it| it.has(1, b"7"));
    let last = new_call(stage.store(1), KeyBuf::new(stage.key()), incr);
    abandon(stage.store(1), &stage.run.world.config, RequestId { stream: 1, id: 1 }, &last);
    stage.result();
    stage.table(0).set_owner(stage.slot(), owner, term);
    stage.until_all_have("14");
}

#[test]
fn one_stall_is_one_timeout_however_many_workers_increment_the_key() {
    let mut stage = Stage::of(3);
    stage.count(1, 1);
    stage.run.world.network.lock().stall(1, 0, stage.run.now + 80);
    for _ in 0..5 {
        stage.run.call(1, 0, Op::Incr { deltas: vec![1], ttl_ms: None, kind: None });
    }
    // All go through the node, as the first calls of a worker do.
    stage.run.hosts[1].process.as_mut().expect("a node").inbox.iter_mut().for_each(|call| call.2 = false);
    stage.never_for(200, "the circuit breaker is open", |it| !it.node(1).peers.is_reachable("n0"));
    assert!(stage.run.workload.records.last().expect("a call").degraded, "the stall has caused no timeout");
}

#[test]
fn an_increment_does_not_wait_behind_those_whose_shard_stays_busy() {
    let mut stage = Stage::empty(2);
    let second = (10_000..).map(|number| key_of(number, Use::Text)).find(|it| is_placed(it.slot, &[0]));
    let second = second.expect("a key of n0");
    let name = second.key.clone();
    stage.run.workload.keys.truncate(1);
    stage.run.workload.keys.push(second);
    stage.bring_up(&[0, 1]);
    (0..2).for_each(|place| stage.run.play(Fault::PauseInShards { place, keys: 0..2 }));
    for key in [0, 1].into_iter().chain([0; 100]) {
        stage.run.call(1, key, Op::Incr { deltas: vec![1], ttl_ms: None, kind: None });
        assert_eq!(stage.result(), Ret::Value(1));
    }
    stage.run.play(Fault::PauseInShards { place: 1, keys: 0..1 });
    stage.within(1_000, "n1 has counted the second key", |it| matches!(it.store(1).state(name.as_key()), Ok(Some(_))));
}
