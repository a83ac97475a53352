//! Faults in a fixed order, which random plans seldom meet. Each scene fails without one mechanism.

use bytes::Bytes;
use kv_net::dataplane::Peer;
use kv_net::wire::message::Response;
use kv_net::wire::message::SlotRange;
use kv_node::caller::Why;
use kv_store::error::Refusal;
use kv_store::placement;
use kv_store::reason::Reason;
use kv_store::record::{Incarnation, KeyState, Stamp};
use kv_store::store::{Store, WriteRole, counter_value};

use super::*;
use crate::ranking::ranking;

mod adoption;
mod catching_up;
mod clocks;
mod comparisons;
mod copies;
mod dead_quorum;
mod early_shares;
mod failovers;
mod folds;
mod former_replicas;
mod kept_shares;
mod late_increments;
mod leaves;
mod left_segment;
mod logouts;
mod meetings;
mod partings;
mod quiet_time;
mod replaced_voters;
mod replicas;
mod returns;
mod session_locks;
mod sparse_sessions;
mod stage;
mod stops;
mod successors;
mod takeover;
mod terms;
mod times;
mod undo;
mod waking;
mod witnesses;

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
        Self::of(Run::with(seed, Plan::of_five_hosts, Injection::Nothing, false))
    }

    fn of(run: Run) -> Self {
        let mut scene = Self::before_founding(run);
        scene.run.pass(2_500);
        scene
    }

    fn before_founding(mut run: Run) -> Self {
        (run.threads, run.visitors, run.workload.until) = (Vec::new(), Vec::new(), 0);
        (run.world.config.small_value_max, run.world.config.replicas) = (30, 1);
        // A call that gets no confirmation is undone before the next fault.
        run.world.config.conditional_timeout_ms = run.world.config.timeout_ms;
        run.workload.keys = vec![key_of(run.seed as usize, Use::Text)];
        let order = ranking(run.workload.keys[0].slot, &["n0", "n1", "n2", "n3", "n4"]);
        Self { run, order }
    }

    /// Cuts off the host of `rank` in the step in which it takes the slot.
    fn cut_off_at_its_claim(&mut self, rank: usize) {
        while !self.run.holds(self.order[rank], self.run.workload.keys[0].slot) {
            assert!(self.run.now < 10_000, "no claim");
            self.run.step();
        }
        self.cut(|from, to| from == rank || to == rank);
    }

    fn call(&mut self, rank: usize, op: Op) {
        self.run.call(self.order[rank], 0, op);
        self.run.pass(IN_FLIGHT_MS);
    }

    fn set(&mut self, rank: usize, value: &'static [u8]) {
        self.call(rank, Op::Set { value: Bytes::from_static(value), ttl_ms: None, kind: None, over: None });
    }

    fn append(&mut self, word: &'static [u8]) {
        self.call(0, Op::Append { value: Bytes::from_static(word), kind: None });
    }

    /// Cuts the lines between the ranks that `is_cut` picks.
    fn cut(&mut self, is_cut: impl Fn(usize, usize) -> bool) {
        let ranks = (0..5).flat_map(|from| (0..5).map(move |to| (from, to))).filter(|(from, to)| is_cut(*from, *to));
        let lines = ranks.map(|(from, to)| (self.order[from], self.order[to])).collect();
        self.run.play(Fault::Cut { lines, data: true, gossip: true });
    }

    fn pause(&mut self, rank: usize, keys: std::ops::Range<usize>) {
        self.run.play(Fault::PauseInShards { place: self.order[rank], keys });
    }

    /// Has the host of `rank` delete the keys that it owns. Returns whether that is final.
    fn flush(&self, rank: usize) -> bool {
        let node = &self.run.hosts[self.order[rank]].process.as_ref().expect("a running node").node;
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(node.router.flush_owned(b""))
    }

    fn store(&self, rank: usize) -> &Store {
        &self.run.hosts[self.order[rank]].machine.as_ref().expect("a running machine").store
    }

    fn assert_has(&self, rank: usize, value: &'static [u8]) {
        let body = self.store(rank).state(self.run.workload.keys[0].key.as_key()).unwrap().map(|state| state.body);
        assert_eq!(body, Some(Body::Bytes(Bytes::from_static(value))), "seed {}", self.run.seed);
        self.run.assert_invariants_held();
    }
}

/// Needs a handover that waits for the calls that a quorum has not confirmed yet.
#[test]
fn no_append_is_refused_when_its_slot_moves_before_a_slow_quorum_has_it() {
    let mut scene = Scene::before_founding(Run::with(1, Plan::of_five_hosts, Injection::Nothing, false));
    scene.run.world.config.conditional_timeout_ms = 1_000;
    scene.run.pass(2_500);
    (2..5).for_each(|rank| scene.run.play(Fault::Slow { place: scene.order[rank], delay_ms: (40, 40) }));
    scene.run.play(Fault::Leave(scene.order[0]));
    while !scene.run.holds(scene.order[1], scene.run.workload.keys[0].slot) {
        assert!(scene.run.now < 5_000, "no handover");
        scene.call(1, Op::Append { value: Bytes::from_static(b","), kind: None });
    }
    scene.run.pass(1_000);
    let refused: Vec<_> = scene.run.workload.records.iter().filter(|record| record.degraded).collect();
    assert!(refused.is_empty(), "{refused:?}");
    scene.run.assert_invariants_held();
}

/// Needs a pull that fails where its sender cannot look.
#[test]
fn a_new_owner_has_the_key_whose_shard_was_busy_on_every_other_host() {
    let mut scene = Scene::new(1);
    scene.set(0, b"kept");
    scene.run.play(Fault::KillHost(scene.order[0]));
    scene.run.pass(4_000);
    (1..5).for_each(|rank| scene.pause(rank, 0..1));
    scene.run.play(Fault::Start(scene.order[0]));
    scene.run.pass(4_000);
    assert!(!scene.run.holds(scene.order[0], scene.run.workload.keys[0].slot), "it owns the slot without its key");
    (1..5).for_each(|rank| scene.pause(rank, 0..0));
    scene.run.pass(3_000);
    assert!(scene.run.holds(scene.order[0], scene.run.workload.keys[0].slot));
    (0..5).for_each(|rank| scene.assert_has(rank, b"kept"));
}

/// Needs a pull that does not take a busy shard of its own host for a full memory.
#[test]
fn a_takeover_waits_until_the_newest_copy_can_be_stored() {
    let mut scene = Scene::new(1);
    scene.set(0, b"old");
    scene.pause(1, 0..1);
    scene.set(0, b"new");
    scene.run.play(Fault::KillHost(scene.order[0]));
    scene.run.pass(5_000);
    scene.pause(1, 0..0);
    scene.run.pass(3_000);
    (1..5).for_each(|rank| scene.assert_has(rank, b"new"));
}

#[test]
fn an_owner_with_a_busy_shard_reports_no_miss_and_no_flush() {
    let mut scene = Scene::new(1);
    scene.set(0, b"kept");
    scene.pause(0, 0..1);
    scene.run.hold_shards(true);
    assert!(!scene.flush(0));
    let (node, key) =
        (&scene.run.hosts[scene.order[0]].process.as_ref().unwrap().node, &scene.run.workload.keys[0].key);
    let repair = node.replicator.page("n9", 0, &[], false, None);
    assert!(matches!(repair, Response::Error(_)), "{repair:?}");
    assert_eq!(node.replicator.fetch(std::slice::from_ref(key), false), Err(Refusal::Busy));
    scene.run.pass(25_000);
    (1..5).for_each(|rank| scene.assert_has(rank, b"kept"));
}

/// Needs the provisional takeover. An application's own session handler uses such plain keys.
#[test]
fn the_hosts_of_a_smaller_side_share_their_writes() {
    for mut scene in crate::seeds(2).map(Scene::new) {
        scene.cut(|from, to| (from < 3) != (to < 3));
        scene.run.pass(4_000);
        scene.set(4, b"logged in");
        scene.assert_has(3, b"logged in");
    }
}

/// Needs a provisional owner that writes no entry in its own term.
#[test]
fn a_confirmed_value_outranks_a_counter_that_a_smaller_side_begins() {
    // The provisional owner counts itself, counts for another host, or merges that host's share.
    for (rank, is_share) in [(3, false), (4, false), (4, true)] {
        let mut scene = Scene::new(1);
        scene.cut(|from, to| (from < 3) != (to < 3));
        scene.run.pass(4_000);
        scene.append(b"confirmed,");
        let op = Op::Incr { deltas: vec![1], ttl_ms: None, kind: None };
        if is_share {
            scene.store(rank).execute(scene.run.workload.keys[0].key.as_key(), &op, WriteRole::Degraded);
        } else {
            scene.call(rank, op);
        }
        scene.run.pass(1_500);
        for rank in [3, 4] {
            let state = scene.store(rank).state(scene.run.workload.keys[0].key.as_key()).unwrap();
            assert_eq!(state.as_ref().and_then(counter_value), Some(1), "rank {rank}");
        }
        scene.run.heal();
        scene.run.pass(8_000);
        (0..5).for_each(|rank| scene.assert_has(rank, b"confirmed,"));
    }
}

/// Needs the same. The append comes after the flush.
#[test]
fn a_confirmed_value_outranks_the_flush_of_a_smaller_side() {
    let mut scene = Scene::new(1);
    scene.append(b"first,");
    scene.cut(|from, to| (from < 3) != (to < 3));
    scene.run.pass(4_000);
    assert!(!scene.flush(3));
    assert_eq!(scene.store(3).held(scene.run.workload.keys[0].key.as_key()).unwrap(), None);
    scene.append(b"second,");
    scene.run.heal();
    scene.run.pass(8_000);
    (0..5).for_each(|rank| scene.assert_has(rank, b"first,second,"));
}

/// Needs the time that a node has to take back an ended lease. Threads do not ask a silent node.
#[test]
fn a_node_that_loses_its_quorum_is_not_silent() {
    for mut scene in crate::seeds(3).map(Scene::new) {
        // The replies to a write renew the lease, so that it ends between two ticks.
        scene.run.pass(10 * scene.run.seed);
        scene.set(0, b"renews");
        // Gossip keeps the members in the view, so the lease runs to its end.
        scene.run.play(Fault::Cut { lines: between(&scene.order[..1], &scene.order[1..]), data: true, gossip: false });
        let mut reasons = Vec::new();
        for _ in 0..1_000 {
            scene.run.step();
            let (segment, now_ms) = (scene.store(0).segment(), scene.store(0).clock().now_ms());
            assert!(!segment.table().node_is_silent(now_ms), "seed {}", scene.run.seed);
            if !segment.table().holds_lease(now_ms) {
                reasons.push(Why::of(segment, None, false, now_ms).reason);
            }
        }
        reasons.dedup();
        assert_eq!(reasons, [Reason::NoQuorum], "seed {}", scene.run.seed);
    }
}

/// Needs the offers of anti-entropy.
#[test]
fn a_write_stays_if_its_only_copy_was_paused_during_the_takeover() {
    for mut scene in crate::seeds(2).map(Scene::new) {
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
    for mut scene in crate::seeds(4).map(Scene::new) {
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

/// Rank 2 has a large value, because the replica was cut off. That partition has just healed.
fn with_a_former_replica() -> Scene {
    let mut scene = Scene::new(1);
    scene.cut(|from, to| from == 1 || to == 1);
    scene.run.pass(4_000);
    scene.append(LARGE);
    scene.run.heal();
    scene
}

/// Needs a former replica that keeps its bytes while the new one is unreachable.
#[test]
fn a_value_stays_if_its_owner_dies_before_a_new_replica_has_it() {
    let mut scene = with_a_former_replica();
    let lines = between(&[scene.order[0], scene.order[2]], &[scene.order[1]]);
    scene.run.play(Fault::Cut { lines, data: true, gossip: false });
    scene.run.pass(5_000);
    scene.assert_has(2, LARGE);
    scene.run.play(Fault::KillHost(scene.order[0]));
    scene.run.heal();
    scene.run.pass(8_000);
    scene.assert_has(1, LARGE);
}

/// Needs a former replica that does not drop its bytes once it is a replica again.
#[test]
fn a_former_replica_keeps_its_bytes_if_the_new_one_dies() {
    let mut scene = with_a_former_replica();
    scene.run.pass(1_000);
    scene.run.play(Fault::KillHost(scene.order[1]));
    // The host is a replica again. It has missed batches, so it pulls.
    scene.run.play(Fault::Cut { lines: between(&[scene.order[0]], &[scene.order[2]]), data: true, gossip: false });
    scene.run.pass(3_000);
    scene.run.heal();
    for _ in 0..250 {
        scene.run.pass(20);
        scene.assert_has(2, LARGE);
    }
}

/// Needs the pull of a slot whose owner has only a placeholder, as after a takeover.
#[test]
fn a_value_stays_if_its_owner_hands_it_over_without_the_bytes() {
    let mut scene = Scene::new(1);
    let KeyUse { key, slot, .. } = scene.run.workload.keys[0].clone();
    for (rank, body) in [(0, Body::Placeholder { len: LARGE.len() as u32 }), (4, Body::Bytes(LARGE.into()))] {
        let machine = scene.run.hosts[scene.order[rank]].machine.as_ref().expect("a running machine");
        let (term, incarnation) =
            (machine.segment.table().term(slot), Incarnation { stamp: Stamp::from_bits(1), origin: 7 });
        let state =
            State { term, stamp: Stamp::from_bits(1), incarnation, ttl_ms: None, diverged: None, body, kind: None };
        machine.store.apply_copy(&KeyState { key: key.clone(), state }, true);
    }
    scene.run.play(Fault::Leave(scene.order[0]));
    scene.run.pass(600);
    scene.assert_has(1, LARGE);
}

/// Needs a quorum that knows the term of a takeover. Otherwise the next owner's term may be lower.
#[test]
fn a_claimant_that_is_cut_off_at_its_takeover_outranks_no_later_write() {
    for mut scene in crate::seeds(4).map(Scene::new) {
        scene.append(b"1,");
        scene.run.play(Fault::KillHost(scene.order[0]));
        scene.cut_off_at_its_claim(1);
        scene.run.pass(4_000);
        scene.call(2, Op::Append { value: "2,".into(), kind: None });
        scene.run.heal();
        scene.run.pass(4_000);
        scene.assert_has(2, b"1,2,");
    }
}

/// Needs a quorum that knows the first term of a slot.
#[test]
fn a_first_owner_that_is_cut_off_at_its_claim_outranks_no_later_write() {
    for seed in crate::seeds(8) {
        let mut scene = Scene::before_founding(Run::with(seed, Plan::of_five_hosts, Injection::Nothing, false));
        scene.cut_off_at_its_claim(0);
        scene.run.pass(5_000);
        scene.call(1, Op::Append { value: "decided".into(), kind: None });
        scene.run.heal();
        scene.run.pass(4_000);
        scene.assert_has(0, b"decided");
    }
}

/// Needs the undo. The checker must find the change only if that is dropped.
#[test]
fn a_refused_change_that_stays_is_found() {
    for (injection, violations) in [(Injection::Nothing, 0), (Injection::DropUndo, 1)] {
        let mut scene = Scene::of(Run::with(1, Plan::of_five_hosts, injection, false));
        scene.append(b"decided,");
        // The caller's host gets no receipt, so it cannot undo the call itself. The checker reads the copy of n0.
        let caller = if scene.order[4] == 0 { 3 } else { 4 };
        scene.cut(|from, to| (from, to) == (0, caller));
        scene.call(caller, Op::Append { value: "refused,".into(), kind: None });
        scene.run.pass(1_000);
        let found = check::sums(&scene.run).violations;
        assert_eq!(found.iter().filter(|it| it.contains("but this was refused")).count(), violations, "{found:?}");
        assert_eq!(found.is_empty(), violations == 0, "{found:?}");
    }
}

/// Four members, a client at place 4, and one counter.
fn with_a_client() -> Run {
    let plan = |random: &mut Random| Plan { client: Some(4), ..Plan::of_five_hosts(random) };
    let mut run = Scene::of(Run::with(1, plan, Injection::Nothing, false)).run;
    run.workload.keys[0].usage = Use::Count;
    run
}

fn count_at_a_member(run: &Run) -> Option<i64> {
    let store = &run.hosts[0].machine.as_ref().expect("a running machine").store;
    store.state(run.workload.keys[0].key.as_key()).unwrap().as_ref().and_then(kv_store::store::counter_value)
}

/// Needs the closing node to count it: the caller has timed out long before.
#[test]
fn an_increment_that_a_paused_node_reads_during_its_leave_is_counted() {
    let mut run = with_a_client();
    run.play(Fault::StopNode { place: 4, until: run.now + 400 });
    run.call(4, 0, Op::Incr { deltas: vec![7], ttl_ms: None, kind: None });
    run.play(Fault::Leave(4));
    run.pass(3_000);
    assert_eq!(count_at_a_member(&run), Some(7));
}

/// Needs the wait of a leaving node for the calls in progress, on a direct connection and through the node.
#[test]
fn an_increment_that_times_out_during_a_leave_is_counted() {
    for is_direct in [true, false] {
        let mut run = with_a_client();
        let call = |run: &mut Run, by: i64| {
            run.call(4, 0, Op::Incr { deltas: vec![by], ttl_ms: None, kind: None });
            run.hosts[4].process.as_mut().expect("a node").inbox[0].2 = is_direct;
        };
        // This opens the direct connection.
        call(&mut run, 1);
        run.pass(100);
        let lines = between(&[4], &[0, 1, 2, 3]);
        run.play(Fault::Cut { lines: lines.clone(), data: true, gossip: false });
        call(&mut run, 6);
        run.step();
        run.play(Fault::Leave(4));
        run.pass(10);
        // This drops the request.
        (0..4).for_each(|member| run.play(Fault::Break(4, member)));
        run.pass(90);
        run.play(Fault::Mend { lines });
        run.pass(3_000);
        assert_eq!(count_at_a_member(&run), Some(7), "direct: {is_direct}");
    }
}

/// Only its own claim makes a node an owner.
#[test]
fn a_redirect_that_names_the_caller_gives_it_no_slot() {
    let mut scene = Scene::of(Run::with(1, Plan::of_five_hosts, Injection::RedirectToCaller, false));
    scene.set(4, b"written");
    assert_ne!(scene.run.log().lock().injected, 0);
    assert!(!scene.run.holds(scene.order[4], scene.run.workload.keys[0].slot));
    scene.run.assert_invariants_held();
}

/// The lines between two groups of hosts, in both directions.
pub(super) fn between(one: &[HostIndex], other: &[HostIndex]) -> Vec<(HostIndex, HostIndex)> {
    one.iter().flat_map(|a| other.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect()
}

/// Asserts that only the `majority` holds the lease, and that all hosts are ready after the heal.
fn assert_one_side_has_the_lease(mut run: Run, majority: &[HostIndex]) {
    run.pass(8_000);
    let has_lease = |(host, machine, _): (&Host, &Machine, _)| machine.holds_lease_at(run.now).then_some(host.place);
    assert_eq!(run.running().filter_map(has_lease).collect::<Vec<_>>(), majority);
    run.heal();
    run.pass(AGREE_WITHIN_MS);
    assert_eq!(run.all_ready(), Ok(()));
    run.assert_invariants_held();
}

/// Needs the members that the reply to an empty claim names.
#[test]
fn a_provisional_owner_takes_no_lease_while_a_member_sees_the_previous_owner() {
    let Scene { mut run, order } = Scene::new(1);
    let (owner, bridge, far) = (&[order[0], order[2]], &[order[1]], &order[3..]);
    // The larger side still hears the gossip of the smaller one, so it takes nothing over.
    let lines = between(&order[..3], far);
    let to_far = lines.iter().copied().filter(|(_, to)| far.contains(to)).collect();
    run.play(Fault::Cut { lines, data: true, gossip: false });
    run.play(Fault::Cut { lines: to_far, data: true, gossip: true });
    run.pass(5_000);
    assert!(run.holds(far[0], run.workload.keys[0].slot), "no provisional takeover");
    // Only TCP keeps the owner in the view of the bridge. So the smaller side does not hear of it.
    run.play(Fault::Cut { lines: between(bridge, owner), data: false, gossip: true });
    run.pass(1_200);
    run.play(Fault::Mend { lines: between(bridge, far) });
    let mut majority = order[..3].to_vec();
    majority.sort_unstable();
    assert_one_side_has_the_lease(run, &majority);
}

/// Once `to` sees `from`, it hears that this host has taken the first key's slot provisionally. A host announces that only to
/// one whose lease has lapsed at their meeting.
fn announce_provisional(run: &mut Run, from: HostIndex, to: HostIndex) {
    let (slot, node_id, deadline) = (run.workload.keys[0].slot, run.hosts[from].node_id.clone(), run.now + 5_000);
    let term = run.hosts[from].machine.as_ref().expect("a machine").segment.table().term(slot);
    let node = run.hosts[to].process.as_ref().expect("a node").node.clone();
    let (generation, origin) = loop {
        if let Some(member) = node.peers.view().member(&node_id) {
            break (member.info.generation, member.info.origin);
        }
        assert!(run.now < deadline, "n{to} does not see n{from}");
        run.step();
    };
    let peer = Peer { node_id, generation, origin, stream: 1, address: None, client: false, local: false, protocol: 4 };
    let slots = [SlotRange { first: slot, count: 1 }];
    run.hosts[to]
        .process
        .as_ref()
        .expect("a node")
        .enter(|_| drop(node.ownership.take_announcement(&peer, &slots, term, true)));
}

/// Needs the reminder for a slot whose owner is alive, but is not the intended one.
#[test]
fn a_host_does_not_stay_with_an_owner_that_has_forgotten_its_takeover() {
    for Scene { mut run, order } in crate::seeds(3).map(Scene::new) {
        let (slot, owner, forgetful, witness) = (run.workload.keys[0].slot, order[0], order[1], order[4]);
        let owner_for_witness = |run: &Run| {
            let owner = run.hosts[witness].process.as_ref().expect("a node").node.peers.owner_of(slot);
            owner.and_then(|node_id| node_id[1..].parse::<HostIndex>().ok())
        };
        run.play(Fault::Cut {
            lines: between(&[forgetful], &[owner, order[2], order[3], witness]),
            data: true,
            gossip: true,
        });
        while !run.holds(forgetful, slot) {
            assert!(run.now < 10_000, "no provisional takeover");
            run.step();
        }
        run.play(Fault::Mend { lines: between(&[forgetful], &[witness]) });
        announce_provisional(&mut run, forgetful, witness);
        assert_eq!(owner_for_witness(&run), Some(forgetful));
        [Fault::KillHost(forgetful), Fault::Start(forgetful)].into_iter().for_each(|fault| run.play(fault));
        run.heal();
        run.pass(AGREE_WITHIN_MS);
        assert_eq!(owner_for_witness(&run), Some(owner), "seed {}", run.seed);
    }
}

/// Needs the voters that a client publishes.
#[test]
fn a_host_that_starts_empty_behind_a_partition_founds_no_cluster_with_a_client() {
    let mut run = with_a_client();
    run.play(Fault::Cut { lines: between(&[0, 2, 3], &[1, 4]), data: true, gossip: true });
    run.play(Fault::KillHost(1));
    // The client has noticed the partition by then, so it reports no member as alive.
    run.pass(2_000);
    run.play(Fault::Start(1));
    assert_one_side_has_the_lease(run, &[0, 2, 3]);
}

/// Three hosts and a partition between two groups of places. A fourth host may start at place 3.
fn three_hosts_and_a_cut(far: &[HostIndex], near: &[HostIndex]) -> Run {
    let plan = |random: &mut Random| Plan { places: 4, ..Plan::of_hosts(3, random) };
    let mut run = Scene::of(Run::with(1, plan, Injection::Nothing, false)).run;
    run.play(Fault::Cut { lines: between(far, near), data: true, gossip: true });
    run.pass(2_000);
    run
}

/// Needs the vote in the segment.
#[test]
fn a_restarted_node_gives_no_quorum_to_an_earlier_voter_set() {
    let mut run = three_hosts_and_a_cut(&[2], &[0, 1, 3]);
    // The new host replaces the missing voter.
    run.play(Fault::Start(3));
    run.pass(6_000);
    run.play(Fault::KillNode(1));
    run.play(Fault::Cut { lines: between(&[1], &[0, 3]), data: true, gossip: true });
    run.play(Fault::Mend { lines: between(&[1], &[2]) });
    run.pass(1_500);
    run.play(Fault::Start(1));
    assert_one_side_has_the_lease(run, &[0, 3]);
}

/// Needs it too.
#[test]
fn a_restarted_node_behind_a_partition_founds_no_cluster_with_a_new_host() {
    let mut run = three_hosts_and_a_cut(&[0, 2], &[1, 3]);
    [Fault::KillNode(1), Fault::Start(1), Fault::Start(3)].into_iter().for_each(|fault| run.play(fault));
    assert_one_side_has_the_lease(run, &[0, 2]);
}

/// Steps until `hosts` hosts have each other in their views.
fn step_until_all_meet(run: &mut Run, hosts: usize) {
    while run.running().filter(|(.., it)| it.node.peers.view().members.len() == hosts).count() < hosts {
        run.step();
    }
}

/// Needs a first voter set that all founders agree on.
#[test]
fn a_host_that_starts_empty_founds_no_cluster_with_a_founder_of_another() {
    // After these times, in milliseconds, both hosts end their wait for other founders together.
    for start_ms in [1_150, 1_400] {
        let mut run = Scene::before_founding(Run::with(1, Plan::of_five_hosts, Injection::Nothing, false)).run;
        step_until_all_meet(&mut run, 5);
        run.play(Fault::KillHost(3));
        // The last host cannot catch up, so it stays joining.
        run.play(Fault::Cut { lines: between(&[0, 1, 2], &[4]), data: true, gossip: false });
        run.pass(3_000);
        run.play(Fault::Cut { lines: between(&[0, 1, 2], &[3, 4]), data: true, gossip: true });
        run.pass(start_ms);
        run.play(Fault::Start(3));
        assert_one_side_has_the_lease(run, &[0, 1, 2]);
    }
}

/// Needs founders that give a silent one up.
#[test]
fn a_new_host_joins_the_survivor_of_two_founders_with_failover() {
    let plan = |random: &mut Random| Plan { places: 3, ..Plan::of_hosts(2, random) };
    let mut run = Scene::before_founding(Run::with(1, plan, Injection::Nothing, false)).run;
    run.world.config.two_host_failover = true;
    step_until_all_meet(&mut run, 2);
    // The two have not agreed on a voter set yet.
    run.play(Fault::KillHost(0));
    run.pass(4_000);
    run.play(Fault::Start(2));
    assert_one_side_has_the_lease(run, &[1, 2]);
}

/// Needs the origin that a link has reached. Without gossip, the caller still has the old segment in its view.
#[test]
fn an_owner_that_starts_empty_does_not_deny_an_increment_of_its_old_segment() {
    for seed in crate::seeds(4) {
        let mut scene = Scene::new(seed);
        scene.run.workload.keys[0].usage = Use::Count;
        let (owner, caller) = (scene.order[0], scene.order[4]);
        let is_direct = seed % 2 == 0;
        let call = |run: &mut Run| {
            run.call(caller, 0, Op::Incr { deltas: vec![1], ttl_ms: None, kind: None });
            run.hosts[caller].process.as_mut().expect("a node").inbox[0].2 = is_direct;
            run.pass(100);
        };
        if is_direct {
            // The first call only opens the direct connection, and goes through the node.
            call(&mut scene.run);
        }
        scene.cut(|from, to| (from, to) == (0, 4));
        call(&mut scene.run);
        let state = scene.store(0).state(scene.run.workload.keys[0].key.as_key()).unwrap();
        assert_eq!(state.as_ref().and_then(counter_value), Some(1 + i64::from(is_direct)), "seed {seed}");
        scene.run.play(Fault::KillHost(owner));
        // This drops the reply.
        scene.run.play(Fault::Break(owner, caller));
        scene.run.play(Fault::Cut { lines: between(&[caller], &scene.order[..4]), data: false, gossip: true });
        // The other hosts know the request's id. The new segment must not get it from them.
        scene.run.play(Fault::Cut { lines: between(&[owner], &scene.order[1..4]), data: true, gossip: true });
        scene.run.play(Fault::Start(owner));
        scene.run.world.network.lock().mend(owner, caller, scene.run.now);
        scene.run.pass(3_000);
        scene.run.assert_invariants_held();
    }
}
