//! The invariant of the policy "allowance", checked at every answer: all hosts together allow no more than the limit, and
//! none refuses while there is room. Hosts join and leave meanwhile.

use kv_net::wire::message::{Call, Reply};
use kv_node::caller::{Route, role_of_hit, route, spend_allowance};
use kv_store::error::Refusal;
use kv_store::placement;
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::LIMIT_PREFIX;
use kv_store::store::Outcome;

use super::*;

/// One key, with the sums of its hits' costs.
struct Client {
    key: KeyBuf,
    rule: Rule,
    allowed: u64,
    unanswered: u64,
    refusals: u64,
    /// An answer was degraded, so it promises nothing.
    is_degraded: bool,
}

#[derive(Default)]
struct Hits {
    clients: Vec<Client>,
    /// The calls that wait for a node: its place, their number, the client and the cost.
    waiting: Vec<(HostIndex, u64, usize, u64)>,
    /// The hits that were allowed from an allowance.
    spent: u64,
    violations: Vec<String>,
}

impl Hits {
    fn of(seed: u64, injection: Injection) -> Self {
        let plan = |random: &mut Random| {
            let is_calm = |plan: &Plan| plan.weather == Weather::Calm && plan.begin > 1_000;
            std::iter::repeat_with(|| Plan::new(random)).find(is_calm).expect("a plan")
        };
        let (mut run, mut hits) = (Run::with(seed, plan, injection, false), Self::default());
        (run.threads, run.visitors) = (Vec::new(), Vec::new());
        run.pass(run.plan.begin);
        while run.now < run.plan.heal + 1_000 {
            (0..run.random.below(4)).for_each(|_| hits.hit(&mut run));
            run.step();
            hits.take_answers(&run);
        }
        hits
    }

    /// Makes a random hit. A client that was refused ten times gives way to the next.
    fn hit(&mut self, run: &mut Run) {
        if self.clients.last().is_none_or(|client| client.refusals >= 10) {
            let key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], name: &run.random.next().to_le_bytes() });
            let rule =
                Rule { limit: *run.random.pick(&[5, 40, 60, 60, 300]), window_ms: 600_000, policy: Policy::Allowance };
            self.clients.push(Client { key, rule, allowed: 0, unanswered: 0, refusals: 0, is_degraded: false });
        }
        let (place, cost) = (run.random.below(run.hosts.len()), *run.random.pick(&[1, 1, 1, 1, 1, 2, 9]));
        self.hit_on(run, place, cost);
    }

    /// Makes a hit of the last client as `bridge::calls::limit` does.
    fn hit_on(&mut self, run: &mut Run, place: HostIndex, cost: u64) {
        let at = self.clients.len() - 1;
        let Host { machine: Some(machine), process: Some(process), .. } = &mut run.hosts[place] else { return };
        if machine.segment.table().state() != NodeState::Ready || process.is_leaving() {
            return;
        }
        let (Client { key, rule, .. }, hit) = (&self.clients[at], Hit { cost: cost as i64, counts: true });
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
            return self.check(run.now, at, cost, allowed, degraded);
        }
        run.workload.numbers += 1;
        process.inbox.push((
            run.workload.numbers,
            Call { key: key.clone(), op: Op::Limit { rule: *rule, hit } },
            false,
        ));
        self.waiting.push((place, run.workload.numbers, at, cost));
        self.clients[at].unanswered += cost;
    }

    fn take_answers(&mut self, run: &Run) {
        for (place, number, at, cost) in std::mem::take(&mut self.waiting) {
            match run.hosts[place].process.as_ref().and_then(|process| process.take_answer(number)) {
                Some(Some(Reply { outcome: Outcome::Decided(decision), degraded, .. })) => {
                    self.clients[at].unanswered -= cost;
                    self.check(run.now, at, cost, decision.allowed, degraded);
                }
                Some(other) => panic!("seed {}: {other:?}", run.seed),
                None => self.waiting.push((place, number, at, cost)),
            }
        }
    }

    fn check(&mut self, now: u64, at: usize, cost: u64, is_allowed: bool, is_degraded: bool) {
        let client = &mut self.clients[at];
        client.is_degraded |= is_degraded;
        let is_wrong = match is_allowed {
            true => client.allowed + cost > client.rule.limit,
            false => client.allowed + client.unanswered + cost <= client.rule.limit,
        };
        if is_wrong && !client.is_degraded {
            self.violations.push(format!(
                "at {now}: allowed is {is_allowed} for {cost} after {} of {}",
                client.allowed, client.rule.limit
            ));
        }
        if is_allowed { client.allowed += cost } else { client.refusals += 1 }
    }
}

#[test]
fn exactly_the_limit_passes_while_hosts_join_and_leave() {
    let (mut clients, mut degraded) = (0, 0);
    for seed in 1..=crate::number("EPHPM_KV_SIM_SEEDS").unwrap_or(20) {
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

/// Needs the memory of a loss. Without it, the 61st hit passes without a flag.
#[test]
fn hits_that_a_dead_host_has_not_reported_let_none_pass_without_a_flag() {
    for seed in 1..=4 {
        let mut run = Run::with(seed, |random| Plan::of_hosts(3, random), Injection::Nothing, false);
        (run.threads, run.visitors) = (Vec::new(), Vec::new());
        run.pass(2_500);
        let key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], name: &seed.to_le_bytes() });
        let dead = placement::order(placement::slot(key.as_key().name), &["n0", "n1", "n2"])[2];
        let rule = Rule { limit: 60, window_ms: 600_000, policy: Policy::Allowance };
        let client = Client { key, rule, allowed: 0, unanswered: 0, refusals: 0, is_degraded: false };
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
