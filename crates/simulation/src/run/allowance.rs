//! The invariant of the policy "allowance", checked at every answer: all hosts together allow no more than the limit, and
//! none refuses while there is room. Hits are refunded, and hosts join and leave meanwhile.

use kv_net::wire::message::{Call, Reply};
use kv_node::caller::{Route, role_of_hit, route, spend_allowance};
use kv_store::error::Refusal;
use kv_store::placement;
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::LIMIT_PREFIX;
use kv_store::store::Outcome;

use super::*;
use crate::ranking::ranking;

/// One key, with the sums of its hits' costs.
struct Client {
    key: KeyBuf,
    rule: Rule,
    allowed: u64,
    unanswered: u64,
    /// The refunds that were sent, and those that have returned.
    refunds_sent: u64,
    refunded: u64,
    refusals: u64,
    /// An answer was degraded, so it promises nothing.
    is_degraded: bool,
}

impl Client {
    fn new(key: KeyBuf, rule: Rule) -> Self {
        Self { key, rule, allowed: 0, unanswered: 0, refunds_sent: 0, refunded: 0, refusals: 0, is_degraded: false }
    }
}

/// A hit or a refund of the client at an index.
#[derive(Clone, Copy)]
struct Asked {
    client: usize,
    cost: i64,
    /// The client's refunds that had returned before.
    refunded: u64,
}

#[derive(Default)]
struct Hits {
    clients: Vec<Client>,
    /// The calls that wait for a node: its place, and their number.
    waiting: Vec<(HostIndex, u64, Asked)>,
    /// The hits that were allowed from an allowance.
    spent: u64,
    violations: Vec<String>,
}

impl Hits {
    fn of(seed: u64, injection: Injection) -> Self {
        let mut run = Run::with(seed, Plan::of_joins_and_a_leave, injection, false);
        let mut hits = Self::default();
        (run.threads, run.visitors) = (Vec::new(), Vec::new());
        run.pass(run.plan.begin);
        while run.now < run.plan.heal + 1_000 {
            (0..run.random.below(4)).for_each(|_| hits.hit(&mut run));
            if seed % 2 == 1 {
                // As under load, when a refund gets no batch of its own.
                run.hosts.iter().flat_map(|host| &host.machine).for_each(|machine| machine.segment.batch_all_writes());
            }
            run.step();
            hits.take_answers(&run);
        }
        hits
    }

    /// Makes a random hit. A client that was refused thirty times gives way to the next.
    fn hit(&mut self, run: &mut Run) {
        if self.clients.last().is_none_or(|client| client.refusals >= 30) {
            let key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], name: &run.random.next().to_le_bytes() });
            let rule =
                Rule { limit: *run.random.pick(&[5, 40, 60, 60, 300]), window_ms: 600_000, policy: Policy::Allowance };
            self.clients.push(Client::new(key, rule));
        }
        let (place, cost) = (run.random.below(run.hosts.len()), *run.random.pick(&[1, 1, 1, 1, 1, 2, 9]));
        let may_refund = self.clients.last().is_some_and(|client| client.allowed >= client.refunds_sent + cost as u64);
        let is_refund = may_refund && run.random.below(10) == 0;
        self.hit_on(run, place, if is_refund { -cost } else { cost });
    }

    /// Makes a hit of the last client as `bridge::calls::limit` does.
    fn hit_on(&mut self, run: &mut Run, place: HostIndex, cost: i64) {
        let at = self.clients.len() - 1;
        let Host { machine: Some(machine), process: Some(process), .. } = &mut run.hosts[place] else { return };
        if machine.segment.table().state() != NodeState::Ready || process.is_leaving() {
            return;
        }
        let client = &mut self.clients[at];
        *(if cost < 0 { &mut client.refunds_sent } else { &mut client.unanswered }) += cost.unsigned_abs();
        let asked = Asked { client: at, cost, refunded: client.refunded };
        let (Client { key, rule, .. }, hit) = (&*client, Hit { cost, counts: true });
        let local = match route(machine.segment.table(), placement::slot(key.as_key().name), machine.now_ms()) {
            Route::Here(role, holds_lease) => {
                match machine.store.limit(key.as_key(), rule, hit, role_of_hit(rule, role, holds_lease)) {
                    Err(Refusal::Reserved) => None,
                    decided => Some((decided.expect("a decision").allowed, !holds_lease)),
                }
            }
            Route::Node => {
                spend_allowance(&machine.store, &run.world.config, key.as_key(), rule, hit).map(|decision| {
                    self.spent += u64::from(decision.allowed);
                    (decision.allowed, false)
                })
            }
        };
        if let Some((allowed, degraded)) = local {
            return self.check(run.now, asked, allowed, degraded);
        }
        run.workload.numbers += 1;
        process.inbox.push((run.workload.numbers, Call::new(key.clone(), Op::Limit { rule: *rule, hit }), false));
        self.waiting.push((place, run.workload.numbers, asked));
    }

    fn take_answers(&mut self, run: &Run) {
        for (place, number, asked) in std::mem::take(&mut self.waiting) {
            match run.hosts[place].process.as_ref().and_then(|process| process.take_answer(number)) {
                Some(Some(Reply { outcome: Outcome::Decided(decision), degraded, .. })) => {
                    self.check(run.now, asked, decision.allowed, degraded);
                }
                Some(other) => panic!("seed {}: {other:?}", run.seed),
                None => self.waiting.push((place, number, asked)),
            }
        }
    }

    fn check(&mut self, now: u64, asked: Asked, is_allowed: bool, is_degraded: bool) {
        let (client, cost) = (&mut self.clients[asked.client], asked.cost.unsigned_abs());
        client.is_degraded |= is_degraded;
        if asked.cost < 0 {
            client.refunded += cost;
            return;
        }
        client.unanswered -= cost;
        let is_wrong = match is_allowed {
            true => client.allowed + cost > client.rule.limit + client.refunds_sent,
            false => client.allowed + client.unanswered + cost <= client.rule.limit + asked.refunded,
        };
        if is_wrong && !client.is_degraded {
            self.violations.push(format!(
                "at {now}: allowed is {is_allowed} for {cost} after {} of {}",
                client.allowed - client.refunded,
                client.rule.limit
            ));
        }
        if is_allowed { client.allowed += cost } else { client.refusals += 1 }
    }
}

#[test]
fn exactly_the_limit_passes_while_hosts_join_and_leave() {
    let (mut clients, mut degraded) = (0, 0);
    for seed in 1..=crate::number("EPHPM_KV_SIM_SEEDS").unwrap_or(crate::size(6, 20)) {
        let hits = Hits::of(seed, Injection::Nothing);
        assert_eq!(hits.violations, [""; 0], "seed {seed}");
        assert!(hits.spent >= 100, "seed {seed}: only {} hits used an allowance", hits.spent);
        clients += hits.clients.len();
        degraded += hits.clients.iter().filter(|client| client.is_degraded).count();
    }
    println!("{degraded} of {clients} clients had a degraded answer");
    assert!(degraded <= clients / 20);
}

#[test]
fn a_host_that_ignores_a_recall_is_found() {
    assert!((1..=5).any(|seed| !Hits::of(seed, Injection::IgnoreRecall).violations.is_empty()));
}

#[test]
fn a_host_that_ignores_a_refund_is_found() {
    assert!((1..=5).any(|seed| !Hits::of(seed, Injection::IgnoreRefund).violations.is_empty()));
}

/// Needs the memory of a loss. Without it, the 61st hit passes without a flag.
#[test]
fn hits_that_a_dead_host_has_not_reported_let_none_pass_without_a_flag() {
    for seed in crate::seeds(4) {
        let mut run = Run::with(seed, |random| Plan::of_hosts(3, random), Injection::Nothing, false);
        (run.threads, run.visitors) = (Vec::new(), Vec::new());
        run.pass(2_500);
        let key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], name: &seed.to_le_bytes() });
        let dead = ranking(placement::slot(key.as_key().name), &["n0", "n1", "n2"])[2];
        let rule = Rule { limit: 60, window_ms: 600_000, policy: Policy::Allowance };
        let client = Client::new(key, rule);
        let mut hits = Hits { clients: vec![client], ..Hits::default() };
        let mut hit_on = |run: &mut Run, place, pause_ms| {
            hits.hit_on(run, place, 1);
            run.pass(pause_ms);
            hits.take_answers(run);
            (hits.clients[0].is_degraded, hits.violations.len())
        };
        for pause_ms in [300, 300, 0, 0] {
            hit_on(&mut run, dead, pause_ms);
        }
        run.play(Fault::KillHost(dead));
        run.pass(4_000);
        let seen: Vec<_> = (0..60).map(|at| hit_on(&mut run, (dead + 1 + at % 2) % 3, 40)).collect();
        assert_eq!((seen[50], seen[59]), ((false, 0), (true, 0)), "seed {seed}");
    }
}
