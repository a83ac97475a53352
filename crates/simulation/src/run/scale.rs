//! Large clusters with the default settings and the longest node ids. `docs/PERFORMANCE.md` has the printed figures.
//!
//! The traffic is that of TCP. Gossip is simulated here, so the tests of `kv_net` measure it.

use bytes::Bytes;
use kv_net::cluster::{Vote, Voter};
use kv_node::caller::{ReadRoute, route_read};
use kv_store::kind::Kind;
use kv_store::placement::Placement;
use kv_store::segment::table::{MEMBERS_MAX, NODE_ID_LEN_MAX};

use super::*;
use crate::check::Check;
use crate::exceptions::Exception;
use crate::network::Traffic;

/// The calls of each host in a second of full load.
const INCREMENTS: u64 = 20;
const SETS: u64 = 5;
const LOCKS: u64 = 1;

/// The bytes of each value that is set.
const VALUE_LEN: usize = 100;

/// For so many hosts there is one visitor, one value and one lock.
const HOSTS_PER_VISITOR: usize = 4;

/// While the members change, the cluster has the load of so many hosts. More would take too long to simulate.
const LIGHT_LOAD: usize = 4;

/// So many hosts die together.
const DEATHS: usize = 3;

/// Traffic is measured for so many milliseconds: four periods of the pings.
const MEASURED_MS: u64 = 1_040;

/// Each change must be over within so many milliseconds, whatever the size.
const CHANGE_MAX_MS: u64 = 8_000;

/// Most messages that a node may send in a second, for each host of the cluster. Pings take 8, and batches 40.
/// Urgent writes take the rest.
const IDLE_MESSAGES_MAX: u64 = 12;
const BUSY_MESSAGES_MAX: u64 = 80;

/// Most further messages for calls. Their number does not depend on the size.
const CALL_MESSAGES_MAX: u64 = 1_000;

type Condition<'a> = &'a dyn Fn(&Run) -> bool;

struct Fleet {
    run: Run,
    /// The hosts of the beginning. One more place is for the host that joins.
    size: usize,
    /// The cluster has the load of so many hosts.
    load: usize,
}

impl Fleet {
    fn of(size: usize) -> Self {
        let plan = |random: &mut Random| Plan { places: size + 1, faults: Vec::new(), ..Plan::of_hosts(size, random) };
        let seed = crate::number("EPHPM_KV_SEED");
        let mut run = Run::with(seed.unwrap_or(1), plan, Injection::Nothing, seed.is_some());
        run.world.config = Config { join: run.config().join.clone(), ..Config::default() };
        run.gossips = Gossips::new(size + 1, 2, run.config().gossip_interval_ms, 0, run.random.fork());
        run.hosts.iter_mut().for_each(|host| host.node_id = format!("{:-<NODE_ID_LEN_MAX$}", host.node_id));
        run.threads.clear();
        run.visitors = (0..size / HOSTS_PER_VISITOR).map(|_| Visitor::new(run.random.fork())).collect();
        run.visitors.iter_mut().for_each(|visitor| visitor.padding = 0);
        let keys = keys_for(&run.hosts);
        run.log().lock().keys = keys.iter().map(|it| it.key.as_key().name.to_vec()).zip(0..).collect();
        let (retired, from) = (vec![None; keys.len()], vec![0; keys.len()]);
        run.workload = Workload { keys, retired, from, stopped_permille: 0, until: 0, ..run.workload };
        Self { run, size, load: 0 }
    }

    /// The checks read the faults from the plan.
    fn play(&mut self, fault: fn(HostIndex) -> Fault, places: std::ops::Range<HostIndex>) {
        self.run.plan.faults.extend(places.map(|place| (self.run.now, fault(place))));
    }

    fn call(&mut self, usage: Use) {
        let run = &mut self.run;
        let place = run.random.below(run.hosts.len());
        let machine = run.hosts[place].machine.as_ref().filter(|_| !run.is_leaving(place));
        let Some(machine) = machine.filter(|it| it.segment.table().state() == NodeState::Ready) else { return };
        machine.set_time(run.now);
        let keys: Vec<usize> =
            (0..run.workload.keys.len()).filter(|at| run.workload.keys[*at].usage == usage).collect();
        let value = Bytes::from(format!("{:-<VALUE_LEN$}", run.workload.records.len()));
        let op = match usage {
            Use::Count => Op::Incr { deltas: vec![1], ttl_ms: None, kind: None },
            Use::Once => Op::SetNx { value, ttl_ms: None, kind: Some(Kind::Lock) },
            _ => Op::Set { value, ttl_ms: None, kind: None, over: None },
        };
        let key = *run.random.pick(&keys);
        run.call(place, key, op);
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            let (now, load) = (self.run.now, self.load);
            for (usage, rate) in [(Use::Count, INCREMENTS), (Use::Value, SETS), (Use::Once, LOCKS)] {
                let due_by = |ms: u64| ms * rate * load as u64 / 1_000;
                (due_by(now)..due_by(now + STEP_MS)).for_each(|_| self.call(usage));
            }
            let run = &mut self.run;
            for visitor in &mut run.visitors[..load / HOSTS_PER_VISITOR] {
                visitor.begin(now, &run.hosts, &run.world.config, Injection::Nothing);
            }
            run.step();
            run.threads.retain(Thread::is_busy);
            run.assert_invariants_held();
        }
    }

    /// Waits for each state in turn, and prints the time since this call.
    fn time(&mut self, states: &[(&str, Condition<'_>)]) {
        let since = self.run.now;
        for (what, holds) in states {
            while self.run.now == since || !holds(&self.run) {
                assert!(self.run.now < since + CHANGE_MAX_MS, "not in time: {what}; {:?}", check::agreement(&self.run));
                self.pass(LOOK_MS);
            }
            println!("{} nodes: {what} after {} ms", self.size, self.run.now - since);
        }
    }

    fn traffic(&self) -> Vec<Traffic> {
        (0..self.size).map(|place| self.run.world.network.lock().traffic_from(place)).collect()
    }

    /// Prints what each node sends in a second.
    fn measure(&mut self, what: &str, messages_max: u64) {
        let before = self.traffic();
        self.pass(MEASURED_MS);
        let (after, size) = (self.traffic(), self.size as u64);
        let print = |unit: &str, of: fn(&Traffic) -> u64| {
            let rates = after.iter().zip(&before).map(|(after, before)| (of(after) - of(before)) * 1_000 / MEASURED_MS);
            let (mean, most) = (rates.clone().sum::<u64>() / size, rates.max().unwrap_or(0));
            println!("{size} nodes: {what}, a node sends {mean} {unit} a second, at most {most}");
            most
        };
        print("bytes", |it| it.bytes);
        assert!(print("messages", |it| it.messages) <= messages_max);
    }

    fn assert_reads_are_local(&self) {
        for (host, machine, _) in self.run.running() {
            for key in &self.run.workload.keys {
                let route = route_read(machine.segment.table(), key.slot, machine.now_ms());
                assert_eq!(route, ReadRoute::Here { holds_lease: true }, "n{}", host.place);
            }
        }
    }

    /// Ends the load, and compares all copies with the calls.
    fn judge(&mut self, allowed: &[Exception]) {
        self.load = 0;
        let is_busy = |run: &Run| !run.threads.is_empty() || run.visitors.iter().any(Visitor::is_busy);
        self.time(&[("all copies agree", &|run| !is_busy(run) && check::agreement(run).is_ok())]);
        self.assert_reads_are_local();
        self.run.visit_once_more();
        let mut verdict = check::sums(&self.run);
        crate::visits::check(&self.run, &mut verdict);
        verdict.excused.extend(&self.run.watcher.broken.1);
        println!("{} nodes: {verdict:?}", self.size);
        assert!(verdict.violations.is_empty() && verdict.visits_judged != 0);
        assert!(verdict.excused.iter().all(|exception| allowed.contains(exception)));
        assert!(verdict.judged.is_superset(&[Check::ExactSum, Check::OneWinner].into()));
    }

    fn live(mut self) {
        let size = self.size;
        self.play(Fault::Start, 0..size);
        self.time(&[("the cluster is founded", &|run| all_vote(run) && all_serve(run))]);
        self.measure("idle", IDLE_MESSAGES_MAX * size as u64);

        self.load = size;
        self.pass(2 * LOOK_MS);
        self.measure("under load", BUSY_MESSAGES_MAX * size as u64 + CALL_MESSAGES_MAX);
        self.assert_reads_are_local();
        assert!(self.run.workload.records.iter().all(|record| record.is_open() || !record.degraded));

        self.load = LIGHT_LOAD;
        self.play(Fault::Start, size..size + 1);
        self.time(&[("a new host serves and votes", &|run| all_vote(run) && all_serve(run))]);
        self.play(Fault::Leave, size - 1..size);
        self.time(&[("a host has left", &|run| run.running().count() == size && all_vote(run) && all_serve(run))]);
        self.judge(&[]);

        // The last writes have spread, so none may die with these hosts.
        self.pass(2 * LOOK_MS);
        self.play(Fault::KillHost, 2..2 + DEATHS);
        self.pass(STEP_MS);
        self.load = LIGHT_LOAD;
        self.time(&[("the dead hosts' slots are taken over", &all_serve), ("they are no voters", &all_vote)]);
        // An increment that was sent to a dead owner stays unresolved, and the metrics count it.
        self.judge(&[Exception::ReportedLoss]);
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if self.run.trace.is_some() {
            println!("{}", self.run.story());
        }
    }
}

/// Each owner gets a counter, so that all send batches.
fn keys_for(hosts: &[Host]) -> Vec<KeyUse> {
    let placement = Placement::default().with_members(&Vec::from_iter(hosts.iter().map(|host| &host.node_id)));
    let mut owners = std::collections::BTreeSet::new();
    let counters = (0..100_000).map(|number| key_of(number, Use::Count));
    let usages = [Use::Value, Use::Once].repeat(hosts.len() / HOSTS_PER_VISITOR);
    let others = usages.into_iter().zip(100_000..).map(|(usage, number)| key_of(number, usage));
    counters.filter(|key| owners.insert(placement.owner(key.slot))).chain(others).collect()
}

/// Whether the running hosts are the voters of each of them.
fn all_vote(run: &Run) -> bool {
    let running = run.running().count();
    run.running().all(|(.., process)| {
        let membership = process.node.membership.lock();
        membership.vote().voters.len() == running && membership.has_its_vote()
    })
}

/// Whether the running hosts hold their leases, have all copies, and own all slots.
fn all_serve(run: &Run) -> bool {
    let running = run.running().count();
    run.running().all(|(_, machine, process)| {
        let table = machine.segment.table();
        table.state() == NodeState::Ready
            && table.is_complete()
            && machine.holds_lease_at(run.now)
            && process.node.peers.view().owners_eligible().len() == running
            && process.node.ownership.is_settled()
    })
}

#[test]
fn a_segment_and_a_snapshot_hold_the_voters_of_a_full_table() {
    let run = &mut Fleet::of(1).run;
    let voter = |at| Voter { node_id: format!("{at:-<NODE_ID_LEN_MAX$}"), id: u64::MAX };
    let vote = Vote::new(u64::MAX, (0..MEMBERS_MAX).map(voter).collect());
    let node_ids = vote.voters.iter().map(|voter| voter.node_id.clone()).collect();
    let segment = |run: &Run| run.hosts[0].machine.as_ref().expect("a machine").segment.clone();
    run.start(0);
    segment(run).annex().set_voters(&node_ids);
    assert!(segment(run).annex().vote.set(&format!("{}\n{vote}", u64::MAX)));
    run.hosts[0].save(true, &run.world);
    run.kill(0, true);
    run.start(0);
    assert_eq!(segment(run).annex().voters(), node_ids);
}

#[test]
fn many_hosts_stay_exact_and_read_locally() {
    Fleet::of(crate::size(12, 20)).live();
}

#[test]
fn hosts_that_all_suspect_each_other_do_not_flood_the_network() {
    let mut fleet = Fleet::of(20);
    fleet.play(Fault::Start, 0..20);
    fleet.time(&[("the cluster is founded", &all_serve)]);
    for (.., process) in fleet.run.running() {
        let peers = &process.node.peers;
        fleet.run.hosts.iter().for_each(|host| peers.health().suspect(&host.node_id, peers.since_boot_ms()));
    }
    let sent = |fleet: &Fleet| fleet.traffic().iter().map(|traffic| traffic.messages).sum::<u64>() / 20;
    let before = sent(&fleet);
    fleet.pass(1_000);
    // A ping to each host at each tick, with its answer, would be 1,900.
    assert!(sent(&fleet) - before < 900, "{} messages", sent(&fleet) - before);
}

/// `EPHPM_KV_SIM_NODES` chooses one size.
#[test]
#[ignore = "takes minutes: EPHPM_KV_SIM_TEST=hundreds_of_hosts make simulation"]
fn hundreds_of_hosts_stay_exact_and_read_locally() {
    let sizes = crate::number("EPHPM_KV_SIM_NODES").map_or(vec![10, 30, 100, 200], |size| vec![size as usize]);
    sizes.into_iter().for_each(|size| Fleet::of(size).live());
}
