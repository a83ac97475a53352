//! Direct calls at the worst moment.

use super::*;

fn lock() -> Op {
    Op::SetNx { value: Bytes::from("direct"), ttl_ms: None, kind: Some(Kind::Lock) }
}

fn set(value: &'static str) -> Op {
    Op::Set { value: Bytes::from(value), ttl_ms: None, kind: None, over: None }
}

impl Deploy {
    /// Three hosts. The last of the order has a direct connection to the owner.
    fn connected(seed: u64) -> (Self, [HostIndex; 3]) {
        let mut deploy = Self::before_founding(seed);
        // The least that has a long letter.
        deploy.run.memory = 8 << 20;
        deploy.run.pass(2_500);
        let order = [0, 1, 2].map(|at| deploy.order[at]);
        deploy.begin(order[2], Op::Del);
        deploy.run.pass(100);
        (deploy, order)
    }

    fn begin(&mut self, place: HostIndex, op: Op) {
        self.run.call_directly(place, 0, op);
    }

    /// Whether the call of this number succeeds.
    fn succeeds(&mut self, record: usize) -> bool {
        while self.run.workload.records[record].is_open() {
            self.run.step();
        }
        self.run.workload.records[record].ret == Ret::Done(true)
    }

    fn has(&self, place: HostIndex, value: &str) -> bool {
        let state = self.machine(place).store.state(self.run.workload.keys[0].key.as_key()).unwrap();
        state.is_some_and(|state| state.body == Body::Bytes(value.to_owned().into()))
    }

    /// Lets the owner grant a lock, and nothing but the reply leave it. Returns the thread, which has not read that yet.
    fn grant_unreplicated(&mut self, [owner, _, caller]: [HostIndex; 3]) -> Thread {
        self.begin(caller, lock());
        let thread = self.run.threads.pop().expect("the caller");
        while !self.has(owner, "direct") {
            self.machine(owner).segment.batch_all_writes();
            self.run.step();
            // The node finds no change, as if its next tick had not come yet.
            self.machine(owner).store.drain(10, &mut Default::default());
        }
        self.run.pass(10);
        thread
    }
}

/// Runs `scene` with the seeds in which no batch has carried the lock.
fn with_unreplicated_lock(scene: impl Fn(Deploy, [HostIndex; 3], Thread)) {
    let mut played = 0;
    for (mut deploy, order) in crate::seeds(12).map(Deploy::connected) {
        let thread = deploy.grant_unreplicated(order);
        if !deploy.has(order[1], "direct") && !deploy.has(order[2], "direct") {
            scene(deploy, order, thread);
            played += 1;
        }
    }
    assert!(played >= crate::size(2, 3), "only {played} seeds");
}

/// Needs a witness that stores the state.
#[test]
fn a_lock_that_only_its_caller_has_survives_the_owner() {
    with_unreplicated_lock(|mut deploy, [owner, successor, _], thread| {
        deploy.run.play(Fault::KillHost(owner));
        deploy.run.threads.push(thread);
        assert!(deploy.succeeds(1));
        deploy.pass_until_it_holds(successor, deploy.run.workload.keys[0].slot);
        assert!(deploy.has(successor, "direct"));
    });
}

/// Needs a witness that checks whether its host still vouches.
#[test]
fn a_caller_that_is_paused_over_a_takeover_gets_no_lock() {
    with_unreplicated_lock(|mut deploy, [owner, successor, caller], thread| {
        deploy.run.play(Fault::KillHost(owner));
        deploy.run.pass(4_000);
        assert!(deploy.lock(successor));
        deploy.run.threads.push(thread);
        assert!(!deploy.succeeds(1));
        deploy.run.pass(500);
        assert!(deploy.has(caller, &format!("n{successor}")));
    });
}

/// Needs the confirmation by nodes, for a caller that cannot store the state.
#[test]
fn a_caller_with_a_busy_store_gets_its_lock() {
    with_unreplicated_lock(|mut deploy, [_, successor, caller], thread| {
        deploy.run.play(Fault::PauseInShards { place: caller, keys: 0..1 });
        deploy.run.threads.push(thread);
        assert!(deploy.succeeds(1) && deploy.has(successor, "direct"));
    });
}

/// Needs the long letter.
#[test]
fn a_long_conditional_call_without_a_reply_is_undone() {
    let long = "x".repeat(9_000);
    let (old, new) = (Bytes::from("old"), Bytes::from(format!("old{long}")));
    let swap = Op::Cas { expected: Some(old), new: Some(new), ttl_ms: None, kind: None };
    for op in [swap, Op::Append { value: long.clone().into(), kind: None }] {
        let (mut deploy, [owner, other, caller]) = Deploy::connected(1);
        deploy.begin(caller, set("old"));
        deploy.run.pass(100);
        deploy.run.play(Fault::Cut { lines: vec![(owner, caller)], data: true, gossip: false });
        assert!(deploy.machine(caller).store.long_mail().reserve(0).is_some());
        deploy.begin(caller, op);
        deploy.pass_until("change", |it| it.has(owner, &format!("old{long}")));
        assert!(deploy.machine(caller).store.long_mail().reserve(0).is_none(), "the call is not direct");

        assert!(!deploy.succeeds(2) && deploy.run.workload.records[2].degraded);
        deploy.run.heal();
        deploy.pass_until("undo", |it| it.has(owner, "old") && it.has(other, "old"));
    }
}

/// Needs the time limit in a direct call.
#[test]
fn a_write_that_has_timed_out_does_not_overwrite_a_later_one() {
    for (mut deploy, [owner, other, caller]) in crate::seeds(3).map(Deploy::connected) {
        deploy.run.world.network.lock().slow(caller, owner, (90, 90));
        deploy.begin(caller, set("red"));
        assert!(deploy.succeeds(1) && deploy.run.workload.records[1].degraded);
        deploy.begin(other, set("blue"));
        deploy.run.pass(1_000);
        assert!([owner, other, caller].iter().all(|place| deploy.has(*place, "blue")));
    }
}

#[test]
fn a_write_reaches_a_third_host_as_soon_as_its_reply_reaches_the_caller() {
    let (mut deploy, [owner, other, caller]) = Deploy::connected(1);
    [other, caller].iter().for_each(|place| deploy.run.world.network.lock().slow(owner, *place, (2, 2)));
    for (round, value) in ["red", "blue"].repeat(10).into_iter().enumerate() {
        deploy.begin(caller, set(value));
        assert!(deploy.succeeds(round + 1) && deploy.has(other, value), "round {round}");
        deploy.run.pass(round as u64);
    }
}

impl Deploy {
    /// Three hosts: the owner, its witness and the third. A thread of the owner has a connection to the witness.
    fn with_witness(seed: u64) -> (Self, [HostIndex; 3]) {
        let mut deploy = Self::before_founding(seed);
        deploy.run.world.config.small_value_max = 512;
        deploy.run.pass(2_500);
        let order = [0, 1, 2].map(|at| (deploy.order[0] + at) % 3);
        deploy.begin(order[0], Op::Cas { expected: None, new: Some("first".into()), ttl_ms: Some(50), kind: None });
        deploy.run.pass(100);
        (deploy, order)
    }
}

/// Needs a witness that stores the state.
#[test]
fn an_own_lock_that_no_batch_has_carried_survives_its_host() {
    for (mut deploy, [owner, _, third]) in crate::seeds(3).map(Deploy::with_witness) {
        deploy.begin(owner, lock());
        deploy.machine(owner).store.drain(10, &mut Default::default());
        assert!(deploy.succeeds(1) && !deploy.has(third, "direct"));
        deploy.run.play(Fault::KillHost(owner));
        deploy.run.pass(4_000);
        assert!(!deploy.lock(third) && deploy.has(third, "direct"));
    }
}

/// Needs the confirmation by the owner's node.
#[test]
fn a_silent_witness_refuses_no_own_lock() {
    for (mut deploy, [owner, witness, third]) in crate::seeds(3).map(Deploy::with_witness) {
        deploy.cut(owner, witness, true);
        deploy.begin(owner, lock());
        assert!(deploy.succeeds(1) && deploy.has(third, "direct"));
    }
}

/// Needs the receipt that goes with an undo.
#[test]
fn an_own_lock_that_was_refused_is_undone_at_the_next_owner() {
    for (mut deploy, [owner, witness, third]) in crate::seeds(3).map(Deploy::with_witness) {
        deploy.begin(owner, lock());
        deploy.run.play(Fault::Cut { lines: vec![(witness, owner), (third, owner)], data: true, gossip: true });
        deploy.run.pass(20);
        [witness, third].into_iter().for_each(|other| deploy.cut(owner, other, true));
        assert!(!deploy.succeeds(1) && deploy.has(witness, "direct"));
        deploy.run.pass(5_000);
        deploy.assert_heals();
        assert!(deploy.lock(third));
    }
}

impl Deploy {
    /// Five hosts, from the owner on in the order of their names. The one at `caller` has its direct connections.
    fn of_five(seed: u64, caller: usize) -> (Self, [HostIndex; 5]) {
        let mut deploy = Self::before_founding(seed);
        deploy.run.world.config.small_value_max = 512;
        [3, 4].into_iter().for_each(|place| deploy.run.play(Fault::Start(place)));
        deploy.run.pass(3_500);
        let owner = ranking(deploy.run.workload.keys[0].slot, &["n0", "n1", "n2", "n3", "n4"])[0];
        let order = [0, 1, 2, 3, 4].map(|at| (owner + at) % 5);
        for _ in 0..2 {
            let first = Op::Cas { expected: None, new: Some("first".into()), ttl_ms: Some(50), kind: None };
            deploy.begin(order[caller], first);
            deploy.run.pass(200);
        }
        (deploy, order)
    }
}

/// Needs the second witness, both for an own lock and for another host's.
#[test]
fn a_lock_of_five_hosts_that_no_batch_has_carried_survives_two_deaths() {
    for (seed, caller) in [(1, 0), (2, 0), (1, 1), (2, 1)] {
        let (mut deploy, [owner, first, second, fourth, fifth]) = Deploy::of_five(seed, caller);
        // Only the caller's host reaches the second witness, and no host reaches the last two.
        [second, fourth, fifth][1 - caller..].iter().for_each(|other| deploy.cut(owner, *other, false));
        deploy.begin([owner, first][caller], lock());
        deploy.machine(owner).store.drain(10, &mut Default::default());
        assert!(deploy.succeeds(2) && deploy.has(second, "direct"), "seed {seed}, caller {caller}");
        [owner, first].into_iter().for_each(|place| deploy.run.play(Fault::KillHost(place)));
        deploy.run.pass(5_000);
        assert!(!deploy.lock(fifth) && deploy.has(fifth, "direct"));
    }
}

#[test]
fn without_its_second_witness_a_lock_needs_a_quorum_of_nodes() {
    for (caller, has_quorum) in [(0, true), (0, false), (1, true), (1, false)] {
        let (mut deploy, order) = Deploy::of_five(1, caller);
        for other in &order[2..if has_quorum { 3 } else { 5 }] {
            order[..2].iter().for_each(|one| deploy.cut(*one, *other, true));
        }
        deploy.begin(order[caller], lock());
        assert_eq!(deploy.succeeds(2), has_quorum, "caller {caller}");
        deploy.assert_heals();
        assert_eq!(deploy.lock(order[4]), !has_quorum, "caller {caller}");
    }
}

/// Their locks are taken directly, with a witness and through the node, in any order.
#[test]
fn requests_that_contend_for_one_session_lose_no_write() {
    for (Deploy { ref mut run, .. }, _) in crate::seeds(6).map(Deploy::with_witness) {
        (run.visitors, run.workload.until) = (vec![Visitor::new(run.random.fork())], 12_000);
        while run.visitors[0].visits.is_empty() {
            run.step();
        }
        for _ in 0..3 {
            let mut other = Visitor::new(run.random.fork());
            (other.id, other.visits) = (run.visitors[0].id.clone(), run.visitors[0].visits.clone());
            run.visitors.push(other);
        }
        run.pass(11_000);
        let visits = run.visitors.iter().flat_map(|visitor| &visitor.visits[1..]);
        let mut writes: Vec<u64> = visits.map(|visit| visit.wrote.map_or(0, |data| data.writes)).collect();
        writes.sort_unstable();
        assert!(writes.len() > 50 && writes.iter().zip(2..).all(|(wrote, next)| *wrote == next), "{writes:?}");
    }
}

/// Needs batches and replies that bring the bytes of a diverged set. With a placeholder, a later owner could adopt a value
/// that no host has any more.
#[test]
fn a_large_value_of_an_owner_without_a_lease_reaches_its_side_whole() {
    for (seed, is_written_by_owner) in [(1, true), (2, false)] {
        let mut deploy = Deploy::before_founding(seed);
        (deploy.run.world.config.small_value_max, deploy.run.world.config.replicas) = (4, 1);
        [3, 4].into_iter().for_each(|place| deploy.run.play(Fault::Start(place)));
        deploy.run.pass(3_000);
        let order = ranking(deploy.run.workload.keys[0].slot, &["n0", "n1", "n2", "n3", "n4"]);
        let (owner, neighbour) = (order[0], order[4]);
        for other in &order[1..4] {
            [owner, neighbour].into_iter().for_each(|one| deploy.cut(one, *other, false));
        }
        deploy.run.pass(1_200);
        deploy.begin(if is_written_by_owner { owner } else { neighbour }, set("large"));
        assert!(deploy.succeeds(0) && deploy.run.workload.records[0].degraded);
        deploy.run.pass(50);
        assert!(deploy.has(owner, "large") && deploy.has(neighbour, "large"));
    }
}
