//! Restarts and deploys at the worst moment. Each scene fails without one rule about voters, leases or leaving.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_store::kind::Kind;
use kv_store::placement;
use kv_store::record::{KeyState, Term};
use kv_store::store::{WriteRole, counter_value};

use super::super::history::Ret;
use super::*;
use crate::ranking::ranking;

mod direct;
mod last_writes;
mod sessions;

/// Three hosts, and places for three more. The run has one key, and no calls but those of the scene.
struct Deploy {
    run: Run,
    /// The key's owner, and its successors.
    order: Vec<HostIndex>,
}

impl Deploy {
    fn before_founding(seed: u64) -> Self {
        let plan = |random: &mut Random| Plan { places: 6, ..Plan::of_hosts(3, random) };
        let mut run = Run::with(seed, plan, Injection::Nothing, true);
        (run.threads, run.visitors, run.workload.until) = (Vec::new(), Vec::new(), 0);
        run.gossips = Gossips::new(6, 3, 100, 0, run.random.fork());
        run.workload.keys = vec![key_of(seed as usize, Use::Once)];
        let order = ranking(run.workload.keys[0].slot, &["n0", "n1", "n2"]);
        Self { run, order }
    }

    fn new(seed: u64) -> Self {
        let mut deploy = Self::before_founding(seed);
        deploy.run.pass(2_500);
        deploy
    }

    /// Cuts the lines between two hosts: the connections, and with `gossip` the datagrams too.
    fn cut(&mut self, one: HostIndex, other: HostIndex, gossip: bool) {
        self.run.play(Fault::Cut { lines: vec![(one, other), (other, one)], data: true, gossip });
    }

    /// Whether a script on this host gets the lock.
    fn lock(&mut self, place: HostIndex) -> bool {
        self.run.call(
            place,
            0,
            Op::SetNx { value: Bytes::from(format!("n{place}")), ttl_ms: None, kind: Some(Kind::Lock) },
        );
        self.pass_until("answer", |it| !it.run.threads.iter().any(Thread::is_busy));
        self.run.workload.records.last().expect("the call").ret == Ret::Done(true)
    }

    fn machine(&self, place: HostIndex) -> &Machine {
        self.run.hosts[place].machine.as_ref().expect("a running machine")
    }

    /// Gives the cluster 200 counters.
    fn fill(&mut self) {
        for name in (0..200).map(|at| format!("u{at}")) {
            let key = Key { namespace: b"", name: name.as_bytes() };
            self.machine(0).store.incr(key, 1, None, WriteRole::Degraded).expect("an increment");
        }
        self.run.pass(2_500);
    }

    fn pass_until(&mut self, what: &str, has_happened: impl Fn(&Self) -> bool) {
        let deadline = self.run.now + 10_000;
        while !has_happened(self) {
            assert!(self.run.now < deadline, "seed {}: no {what}", self.run.seed);
            self.run.step();
        }
    }

    fn pass_until_it_holds(&mut self, place: HostIndex, slot: u16) {
        self.pass_until("handover", |it| it.run.holds(place, slot));
    }

    fn assert_heals(&mut self) {
        self.run.heal();
        self.run.pass(AGREE_WITHIN_MS);
        assert_eq!(self.run.all_ready(), Ok(()), "seed {}", self.run.seed);
        self.run.assert_invariants_held();
    }
}

impl Drop for Deploy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.run.story());
        }
    }
}

/// Needs the wait for an owner that the table no longer names.
#[test]
fn a_provisional_owner_that_returns_does_not_shorten_the_wait_for_a_lease() {
    for mut deploy in crate::seeds(4).map(Deploy::new) {
        let lines_of = |place| (0..4).flat_map(|other| [(place, other), (other, place)]).collect::<Vec<_>>();
        let owner = deploy.order[0];
        deploy.run.play(Fault::Start(3));
        deploy.run.pass(1_000);
        deploy.run.play(Fault::Cut { lines: lines_of(3), data: true, gossip: true });
        deploy.run.pass(4_000);
        // Only TCP keeps the owner in the views, so it vanishes long before its lease ends.
        deploy.run.play(Fault::Cut { lines: lines_of(owner), data: false, gossip: true });
        deploy.run.pass(2_000);
        deploy.run.play(Fault::StopNode { place: owner, until: deploy.run.now + 2_000 });
        deploy.run.pass(380);
        deploy.run.play(Fault::Mend { lines: lines_of(3) });
        deploy.run.pass(1_000);
        deploy.assert_heals();
    }
}

/// Needs the replies that name a hidden owner.
#[test]
fn a_provisional_owner_does_not_hide_an_owner_that_the_claimant_cannot_see() {
    for mut deploy in crate::seeds(4).map(Deploy::before_founding) {
        [3, 4].into_iter().for_each(|place| deploy.run.play(Fault::Start(place)));
        deploy.run.pass(3_500);
        let slot = deploy.run.workload.keys[0].slot;
        let order = ranking(slot, &["n0", "n1", "n2", "n3", "n4"]);
        let [owner, claimant, .., provisional] = order[..] else { panic!("five hosts") };
        let lines = |one, others: &[HostIndex]| others.iter().flat_map(|it| [(one, *it), (*it, one)]).collect();
        // Only TCP keeps the owner in the views of the other two, so the claimant does not hear of it.
        deploy.run.play(Fault::Cut { lines: lines(owner, &order[1..]), data: false, gossip: true });
        deploy.run.play(Fault::Cut { lines: lines(provisional, &order[..4]), data: true, gossip: true });
        deploy.cut(owner, claimant, true);
        deploy.run.pass(4_000);
        assert!(deploy.run.holds(provisional, slot) && deploy.machine(owner).holds_lease_at(deploy.run.now));
        deploy.run.play(Fault::Mend { lines: lines(provisional, &order[1..4]) });
        deploy.run.pass(3_000);
        deploy.assert_heals();
    }
}

/// Needs the voter id.
#[test]
fn a_lock_stays_if_the_host_that_confirmed_it_comes_back_empty() {
    for mut deploy in crate::seeds(3).map(Deploy::new) {
        let [owner, witness, third] = deploy.order[..] else { panic!("three hosts") };
        deploy.cut(owner, third, true);
        assert!(deploy.lock(owner));
        deploy.cut(owner, witness, true);
        deploy.run.play(Fault::KillHost(witness));
        deploy.run.play(Fault::Start(witness));
        deploy.run.pass(6_000);
        assert!(!deploy.lock(third) && !deploy.machine(third).holds_lease_at(deploy.run.now));
        deploy.assert_heals();
        assert!(!deploy.lock(third));
    }
}

/// Needs the wait of a node that has just started.
#[test]
fn a_restarted_node_grants_no_takeover_while_a_lease_that_it_vouched_for_runs() {
    for mut deploy in crate::seeds(4).map(Deploy::new) {
        let [owner, successor, witness] = deploy.order[..] else { panic!("three hosts") };
        // Only TCP keeps the owner in the view of the witness, so the successor does not hear of it.
        deploy.cut(owner, successor, true);
        deploy.run.play(Fault::Cut { lines: vec![(owner, witness), (witness, owner)], data: false, gossip: true });
        deploy.run.pass(4_000);
        assert!(deploy.machine(owner).holds_lease_at(deploy.run.now));
        deploy.cut(owner, witness, true);
        deploy.run.play(Fault::KillNode(witness));
        deploy.run.play(Fault::Start(witness));
        deploy.run.pass(3_000);
        assert!(deploy.run.holds(successor, deploy.run.workload.keys[0].slot));
        deploy.assert_heals();
    }
}

/// Needs the terms that the survivor of a quorum skips.
#[test]
fn terms_grow_when_a_host_that_was_a_quorum_alone_comes_back_empty() {
    for seed in crate::seeds(3) {
        let mut run = Run::with(seed, |random| Plan::of_hosts(2, random), Injection::Nothing, false);
        run.pass(2_500);
        run.play(Fault::Cut { lines: vec![(0, 1), (1, 0)], data: true, gossip: true });
        run.pass(4_000);
        run.play(Fault::KillHost(0));
        run.play(Fault::Start(0));
        Deploy { run, order: Vec::new() }.assert_heals();
    }
}

/// Needs the same when no voter is left, and the voter set begins anew. With seed 2, both happen in one view.
#[test]
fn terms_grow_when_all_voters_come_back_empty_one_after_the_other() {
    for seed in crate::seeds(4) {
        let mut run = Run::with(seed, |random| Plan::of_hosts(2, random), Injection::Nothing, false);
        run.pass(2_500);
        for fault in [Fault::KillHost(1), Fault::Start(1), Fault::KillHost(0)] {
            run.play(fault);
            run.pass(700);
        }
        run.pass(1_500);
        run.play(Fault::Start(0));
        Deploy { run, order: Vec::new() }.assert_heals();
    }
}

/// Needs the wait for a quorum of the seeds, and a first voter set that all founders agree on.
#[test]
fn a_cut_at_any_moment_of_the_founding_leaves_one_cluster() {
    for at_ms in (0..1_200).step_by(150) {
        let plan = |random: &mut Random| Plan::of_five_hosts(random);
        let mut run = Run::with(at_ms, plan, Injection::Nothing, false);
        run.pass(at_ms);
        let sides = [0, 2].into_iter().flat_map(|a| [1, 3, 4].map(|b| [(a, b), (b, a)])).flatten();
        run.play(Fault::Cut { lines: sides.collect(), data: true, gossip: true });
        run.pass(4_000);
        let has_lease = |places: &[HostIndex]| {
            run.running().any(|(host, machine, _)| places.contains(&host.place) && machine.holds_lease_at(run.now))
        };
        assert!(!has_lease(&[0, 2]) || !has_lease(&[1, 3, 4]), "a cut at {at_ms} ms");
        run.assert_invariants_held();
    }
}

/// Needs leaving hosts that wait for new ones, and new hosts that pull from leaving ones.
#[test]
fn all_hosts_may_leave_as_soon_as_new_ones_have_started() {
    for (seed, gap_ms) in [(1, 150), (2, 300), (3, 500), (4, 800)] {
        let mut deploy = Deploy::new(seed);
        deploy.fill();
        assert!(deploy.lock(0));
        (3..6).for_each(|place| deploy.run.play(Fault::Start(place)));
        deploy.run.pass(gap_ms);
        (0..3).for_each(|place| deploy.run.play(Fault::Leave(place)));
        deploy.assert_heals();
        let keys: Vec<_> = deploy.run.running().map(|(_, machine, _)| machine.store.stats().entries).collect();
        assert_eq!(keys, [201; 3], "after {gap_ms} ms");
        assert!(!deploy.lock(3));
    }
}

/// Needs an owner that hands no slot on before it has resent the slot's keys.
#[test]
fn a_joiner_gets_the_keys_of_a_slot_that_moved_between_its_pulls() {
    let (mut deploy, [leaver, heir, silent, joiner]) = (Deploy::new(1), [0, 1, 2, 3]);
    let moves_twice =
        |name: &String| ranking(placement::slot(name.as_bytes()), &["n0", "n1", "n2", "n3"])[..3] == [3, 0, 1];
    let names: Vec<String> = (0..).map(|at| format!("u{at}")).filter(moves_twice).take(8_000).collect();
    let keys = || names.iter().map(|name| Key { namespace: b"", name: name.as_bytes() });
    let store = deploy.machine(leaver).store.clone();
    keys().for_each(|key| _ = store.incr(key, 1, None, WriteRole::Degraded).expect("an increment"));
    deploy.run.pass(1_000);
    deploy.cut(leaver, joiner, false);
    deploy.run.play(Fault::Start(joiner));
    deploy.run.pass(500);
    // The heir's resending waits for this host's acknowledgements.
    deploy.cut(heir, silent, false);
    // The joiner learns of the leave only after the heir has the slots.
    let lines = scenes::between(&[joiner], &[leaver, heir, silent]);
    deploy.run.play(Fault::Cut { lines: lines.clone(), data: false, gossip: true });
    deploy.run.play(Fault::Leave(leaver));
    let slot = placement::slot(names[0].as_bytes());
    deploy.pass_until_it_holds(heir, slot);
    deploy.run.play(Fault::Mend { lines });
    deploy.pass_until_it_holds(joiner, slot);
    let lacks = |key: &Key<'_>| deploy.machine(joiner).store.state(*key) == Ok(None);
    assert_eq!(keys().filter(lacks).count(), 0);
    deploy.assert_heals();
}

/// Needs a former owner that passes on the shares of a host that has gone.
#[test]
fn a_share_outlives_its_host_and_the_owner_that_acknowledged_it() {
    for seed in crate::seeds(3) {
        let mut deploy = Deploy::new(seed);
        let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
        let (key, term) = (deploy.run.workload.keys[0].key.clone(), Term::NONE);
        let gone = Machine::new(MEMORY, &deploy.run.random.identity(), 1_000_000_000, Arc::default(), 0);
        gone.store.incr(key.as_key(), 7, None, WriteRole::Owner { term }).expect("an increment");
        let state = gone.store.state(key.as_key()).unwrap().expect("a counter");
        deploy.cut(owner, successor, false);
        deploy.cut(owner, third, false);
        let node = deploy.run.hosts[owner].process.as_ref().expect("a node").node.clone();
        node.handoff.receive(
            "n0",
            None,
            kv_store::record::RequestId { stream: 1, id: 1 },
            &[KeyState { key: key.clone(), state }],
        );
        deploy.pass_until_it_holds(successor, deploy.run.workload.keys[0].slot);
        deploy.run.heal();
        deploy.run.pass(300);
        deploy.run.play(Fault::Leave(owner));
        deploy.assert_heals();
        let state = deploy.machine(successor).store.state(key.as_key()).unwrap();
        assert_eq!(state.as_ref().and_then(counter_value), Some(7), "seed {seed}");
    }
}

/// Needs a claimant that takes the slots that were released to it, although it should no longer own them.
#[test]
fn released_slots_get_an_owner_although_their_claimant_begins_to_leave() {
    for seed in crate::seeds(3) {
        let mut deploy = Deploy::new(seed);
        let ([owner, successor, third], slot) =
            ([0, 1, 2].map(|at| deploy.order[at]), deploy.run.workload.keys[0].slot);

        // The claimant waits for this host's answer.
        deploy.run.world.network.lock().slow(third, successor, (150, 150));
        deploy.run.play(Fault::Leave(owner));
        while deploy.run.holds(owner, slot) {
            deploy.run.step();
        }
        assert!(!deploy.run.holds(successor, slot));
        deploy.run.play(Fault::Leave(successor));
        deploy.pass_until_it_holds(successor, slot);
        deploy.pass_until_it_holds(third, slot);
        deploy.assert_heals();
    }
}

/// Needs a claim that asks a joining member, although that one has sent no batch.
#[test]
fn a_joining_host_delays_no_takeover() {
    let takeover_ms = |has_joiner: bool| {
        let mut deploy = Deploy::new(1);
        let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
        if has_joiner {
            // It stays joining, because it cannot pull.
            deploy.cut(third, 3, false);
            deploy.run.play(Fault::Start(3));
        }
        deploy.run.play(Fault::KillHost(owner));
        deploy.pass_until_it_holds(successor, deploy.run.workload.keys[0].slot);
        deploy.run.now
    };
    assert!(takeover_ms(true) < takeover_ms(false) + 500);
}

/// Needs an undo that goes to members outside the view.
#[test]
fn a_lock_is_undone_if_its_call_ends_because_the_owner_leaves_the_view() {
    for mut deploy in crate::seeds(3).map(Deploy::new) {
        let [owner, caller, third] = deploy.order[..] else { panic!("three hosts") };
        deploy.run.play(Fault::Cut { lines: vec![(owner, caller), (third, caller)], data: true, gossip: true });
        deploy.run.pass(700);
        assert!(!deploy.lock(caller));
        deploy.assert_heals();
        assert!(deploy.lock(third));
    }
}

/// Needs the rule that lets no node in while all voters are missing.
#[test]
fn a_new_host_whose_sources_die_waits_and_then_reports_the_loss() {
    let mut deploy = Deploy::new(1);
    deploy.fill();
    deploy.run.world.config.failover_after_s = 5;
    (0..3).for_each(|source| deploy.cut(source, 3, false));
    deploy.run.play(Fault::Start(3));
    deploy.run.pass(1_000);
    (0..3).for_each(|place| deploy.run.play(Fault::KillHost(place)));
    deploy.run.pass(5_000);
    assert_eq!(deploy.machine(3).segment.table().state(), NodeState::Joining);
    deploy.run.pass(5_000);
    assert!(deploy.lock(3));
    assert_eq!(deploy.machine(3).segment.annex().lost_keys.load(std::sync::atomic::Ordering::Relaxed), 200);
}

/// Needs the longer wait of hosts that hear just half of the seeds.
#[test]
fn a_seed_that_comes_back_empty_behind_a_short_partition_founds_no_cluster_with_a_new_host() {
    for mut deploy in crate::seeds(2).map(Deploy::before_founding) {
        deploy.run.gossips = Gossips::new(6, 2, 100, 0, deploy.run.random.fork());
        deploy.run.pass(2_500);
        for (one, other) in [(0, 1), (0, 2), (3, 1), (3, 2)] {
            deploy.cut(one, other, true);
        }
        for fault in [Fault::KillHost(0), Fault::Start(0), Fault::Start(3)] {
            deploy.run.play(fault);
        }
        deploy.run.pass(4_000);
        assert!(deploy.lock(1) && !deploy.lock(0));
        deploy.assert_heals();
    }
}

/// The survivors cannot know that the leaver has gone: it may have gone on with other voters. Needs the terms that
/// they skip after `forget`.
#[test]
fn the_survivors_of_a_quorum_that_has_gone_unseen_wait_for_an_operator() {
    for seed in crate::seeds(3) {
        let mut deploy = Deploy::new(seed);
        deploy.run.play(Fault::Start(3));
        deploy.run.pass(2_000);
        let owner = ranking(deploy.run.workload.keys[0].slot, &["n0", "n1", "n2", "n3"])[0];
        let leaver = if owner == 2 { 1 } else { 2 };
        for (one, other) in [(0, 3 - leaver), (0, 3), (leaver, 3 - leaver), (leaver, 3)] {
            deploy.cut(one, other, true);
        }
        deploy.run.pass(3_000);
        deploy.run.play(Fault::Leave(leaver));
        deploy.run.pass(3_000);
        deploy.run.play(Fault::KillHost(0));
        deploy.run.play(Fault::Start(0));
        deploy.run.heal();
        deploy.run.pass(OPERATOR_AFTER_MS);
        assert!(!deploy.lock(3));
        deploy.run.forget_a_lost_quorum();
        deploy.assert_heals();
        assert!(deploy.lock(3));
    }
}

/// Needs a leaving voter that stays for a member which is still joining.
#[test]
fn the_last_old_member_keeps_its_quorum_until_a_new_one_is_ready() {
    for mut deploy in crate::seeds(3).map(Deploy::new) {
        deploy.run.play(Fault::Leave(0));
        deploy.run.pass(1_500);
        deploy.cut(2, 3, false);
        for (fault, pause_ms) in [(Fault::Start(3), 300), (Fault::Leave(1), 100), (Fault::Leave(2), 1_600)] {
            deploy.run.play(fault);
            deploy.run.pass(pause_ms);
        }
        assert!(deploy.machine(2).holds_lease_at(deploy.run.now));
        deploy.assert_heals();
        assert_eq!(deploy.run.running().count(), 1);
    }
}

/// Needs a leave that sees its own phase before it counts the voters that stay. An ejected voter has no slots to wait for.
#[test]
fn an_ejected_voter_stays_while_the_others_need_its_vote() {
    for mut deploy in crate::seeds(3).map(Deploy::new) {
        let [ejected, dead, last] = deploy.order[..] else { panic!("three hosts") };
        deploy.cut(ejected, dead, false);
        deploy.cut(ejected, last, false);
        deploy.pass_until_it_holds(dead, deploy.run.workload.keys[0].slot);
        deploy.run.play(Fault::KillHost(dead));
        deploy.run.heal();
        deploy.run.pass(1_600);
        deploy.run.play(Fault::Leave(ejected));
        deploy.assert_heals();
        assert!(deploy.lock(last));
    }
}

/// Needs a commit that sends its key again when the replicas have changed.
#[test]
fn a_large_conditional_write_succeeds_although_a_member_leaves_meanwhile() {
    for mut deploy in crate::seeds(3).map(Deploy::before_founding) {
        let [owner, replica, leaver] = deploy.order[..] else { panic!("three hosts") };
        (deploy.run.world.config.small_value_max, deploy.run.world.config.replicas) = (1, 1);
        deploy.run.pass(2_500);
        deploy.run.world.network.lock().slow(replica, owner, (30, 30));
        deploy.run.play(Fault::Leave(leaver));
        assert!(deploy.lock(owner));
    }
}
