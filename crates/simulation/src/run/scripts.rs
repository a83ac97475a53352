//! Scripts mix the four functions with sets, swaps, appends, fresh reads and limits. A model of one host judges each key.
//!
//! Each host has one script with keys of its own. All scripts also add to some shared keys, in which no order matters.
//! A third worker of each host writes and reads the [`tokens`], which all hosts share. Visitors use their [`sessions`].
//! A second worker of the host sometimes makes the same increment while the script waits for its answer.

mod judge;
mod plan;
mod sessions;
mod tokens;

use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::LIMIT_PREFIX;

use self::plan::{Absence, Episode};
use super::ending::END_WITHIN_MS;
use super::*;
use crate::history::{Record, Ret};

/// The first half only grows. There a total that is too high has counted something twice.
const SHARED_KEYS: usize = 10;

/// The keys of one script. It takes them into use one by one, so that faults meet both new and old keys.
const OWN_KEYS: usize = 32;

/// The last three outlast every run.
const TTLS_MS: [u64; 6] = [700, 2_000, 60_000, 1 << 30, 1 << 30, 1 << 31];

/// Every so many own keys are limits.
const LIMIT_EVERY: usize = 8;

struct Scripts {
    run: Run,
    /// By host: how many of its own keys its script uses. A script that has stopped with its host uses none.
    in_use: Vec<usize>,
    /// How many keys of each half of the shared ones the scripts use. The others begin during an absence.
    shared_in_use: usize,
    /// By host: the own key of its script's last call.
    last: Vec<Option<usize>>,
    /// By host: the call that its second worker may make too.
    repeatable: Vec<Option<(usize, Op)>>,
    absence: Absence,
}

impl Scripts {
    fn new(seed: u64, traced: bool) -> Self {
        let plan = |random: &mut Random| Plan::of_hosts(*random.pick(&[2, 3, 3, 3, 4, 5]), random);
        let mut run = Run::with(seed, plan, Injection::Nothing, traced);
        let hosts = run.hosts.len();
        let first = run.random.below(1_000_000);
        run.workload.keys =
            (first..first + SHARED_KEYS + hosts * OWN_KEYS + tokens::KEYS).map(|it| key_of(it, Use::Mixed)).collect();
        for it in run.workload.keys[SHARED_KEYS + 2..SHARED_KEYS + hosts * OWN_KEYS].iter_mut().step_by(LIMIT_EVERY) {
            let limit = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], ..it.key.as_key() });
            if run.watched.as_ref() == Some(&it.key) {
                run.watched = Some(limit.clone());
            }
            it.key = limit;
        }
        (run.workload.until, run.workload.stopped_permille) = (0, 0);
        sessions::add_visitors(&mut run);
        run.threads = (0..3 * hosts).map(|at| Thread::new(at % hosts, 1, run.random.fork())).collect();
        run.gossips.seeds = (0..hosts).collect();
        run.world.log.lock().keys.clear();
        Self {
            run,
            in_use: vec![1; hosts],
            shared_in_use: 3,
            last: vec![None; hosts],
            repeatable: vec![None; hosts],
            absence: Absence::default(),
        }
    }

    fn choose(&mut self, place: HostIndex) -> (usize, Op) {
        let (random, in_use) = (&mut self.run.random, self.in_use[place]);
        let by = if random.chance(60) { 1 } else { random.between(0, 12) as i64 - 3 };
        let incr = |ttl_ms| Op::Incr { deltas: vec![by], ttl_ms, kind: None };
        if in_use == 0 || random.chance(40) {
            let half = if by < 0 { 1 } else { random.below(2) };
            let key = half * SHARED_KEYS / 2 + random.below(self.shared_in_use);
            return (key, incr(None));
        }
        let first = SHARED_KEYS + place * OWN_KEYS;
        let key = if in_use < OWN_KEYS && random.chance(15) {
            self.in_use[place] += 1;
            first + in_use
        } else {
            // The next call on a key often follows at once.
            self.last[place].filter(|_| random.chance(70)).unwrap_or(first + random.below(in_use))
        };
        self.last[place] = Some(key);
        let ttl_ms = Some(*random.pick(&TTLS_MS));
        let draw = random.below(25);
        // A refused swap can show until it is undone, and stays if a later write builds on it.
        if self.calls_on(key).any(|it| it.op.is_conditional() && matches!(it.ret, Ret::Refused(_))) {
            return (SHARED_KEYS / 2, incr(None));
        }
        let sure = (draw >= 23).then(|| self.sure_value(key)).flatten().filter(|it| (1..1_000_000).contains(it));
        let text = |value: i64| Some(value.to_string().into());
        let op = match draw {
            _ if self.run.workload.keys[key].key.as_key().is_limit() => {
                let rule =
                    Rule { limit: 6, window_ms: TTLS_MS[key / LIMIT_EVERY % TTLS_MS.len()], policy: Policy::Fixed };
                Op::Limit { rule, hit: Hit { cost: 1, counts: true } }
            }
            23 if sure.is_some() => {
                Op::Cas { expected: sure.and_then(|it| text(it + by - 1)), new: text(by), ttl_ms: None, kind: None }
            }
            24 if sure.is_some() => Op::Append { value: "7".into(), kind: None },
            0..8 => incr(None),
            8..13 => incr(ttl_ms),
            13..17 => Op::Expire { ttl_ms },
            17 => Op::Expire { ttl_ms: None },
            18..20 => Op::Del,
            20 => Op::Set { value: by.to_string().into(), ttl_ms: ttl_ms.filter(|_| by > 1), kind: None, over: None },
            _ => Op::Get { bytes: true },
        };
        (key, op)
    }

    /// The thread of this host that calls in this step, if any, and its call.
    fn next_call(&mut self, place: HostIndex, percent: u64) -> Option<(usize, (usize, Op))> {
        let (second, third) = (place + self.run.hosts.len(), place + 2 * self.run.hosts.len());
        if !self.run.threads[third].is_busy() && self.run.random.chance(percent.min(tokens::PERCENT)) {
            return Some((third, self.choose_token(place)?));
        }
        if self.run.threads[second].is_busy() || !self.run.random.chance(percent) {
            return None;
        }
        if self.run.threads[place].is_busy() {
            return Some((second, self.repeatable[place].take()?));
        }
        let (key, op) = self.choose(place);
        let repeats = matches!(op, Op::Incr { .. }) && self.run.random.chance(50);
        self.repeatable[place] = repeats.then(|| (key, op.clone()));
        Some((place, (key, op)))
    }

    /// Lets the scripts run for so many milliseconds. In each step, an idle one calls with a chance of `percent`.
    fn work(&mut self, ms: u64, percent: u64) {
        let end = self.run.now + ms;
        while self.run.now < end {
            for place in 0..self.run.hosts.len() {
                let runs = self.run.hosts[place].process.is_some() && self.run.now >= self.run.stopped_hosts[place];
                if !runs || self.run.is_leaving(place) || self.absence.idle.contains(&place) {
                    continue;
                }
                if self.run.random.chance(percent.min(sessions::PERCENT)) {
                    self.begin_visit(place);
                }
                if let Some((thread, (key, op))) = self.next_call(place, percent) {
                    let Run { threads, hosts, workload, random, now, .. } = &mut self.run;
                    threads[thread].is_direct = random.chance(75);
                    threads[thread].is_async = random.chance(10);
                    hosts[place].machine.as_ref().inspect(|machine| machine.set_time(*now));
                    threads[thread].call(*now, key, op, &mut hosts[place], workload);
                    workload.records.last_mut().expect("this call").is_concurrent = thread == place + hosts.len();
                }
            }
            self.run.step();
            self.note_sides();
        }
    }

    fn note_sides(&mut self) {
        self.absence.has_failed_over |= self.run.goes_on_alone();
        let stranded = self.run.running().filter(|(.., process)| !process.node.peers.view().quorum);
        self.absence.stranded.extend(stranded.map(|(host, ..)| host.place));
    }

    fn work_until(&mut self, otherwise: &str, percent: u64, is_done: impl Fn(&Run) -> bool) -> Result<(), String> {
        let deadline = self.run.now + END_WITHIN_MS;
        while !is_done(&self.run) {
            if self.run.now > deadline {
                return Err(otherwise.to_owned());
            }
            self.work(LOOK_MS, percent);
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), String> {
        self.work_until("a request does not end", 0, |run| !run.visitors.iter().any(Visitor::is_busy))?;
        self.run.await_agreement()?;
        self.work_until("a call does not end", 0, |run| !run.threads.iter().any(Thread::is_busy))
    }

    fn calls_on(&self, key: usize) -> impl Iterator<Item = &Record> {
        self.run.workload.records.iter().filter(move |record| record.key == key)
    }

    fn go(mut self, episodes: &[Episode]) -> (Run, Verdict) {
        let mut verdict = Verdict::default();
        let played = self.play(episodes);
        self.record_visits();
        match played {
            Ok(()) => self.judge(&mut verdict),
            Err(why) => verdict.violations.push(why),
        }
        // A failover gives a slot two owners.
        let may_fail_over = self.absence.has_failed_over
            || self.absence.has_forgotten
            || self.run.has_failed_over
            || self.run.forgot_at.is_some();
        let of_one_cluster =
            [Invariant::OneOwner, Invariant::TermsGrow, Invariant::OneVoterSet, Invariant::DeleteStays];
        // A quorum that resumes from its snapshots numbers its voter sets from 1 again.
        let has_resumed = self.absence.has_lone_stop && self.run.chronicle.second_cluster_at.is_some();
        let is_excused = |it: &Invariant| {
            may_fail_over && of_one_cluster.contains(it) || has_resumed && *it == Invariant::OneVoterSet
        };
        let broken = self.run.watcher.broken.0.iter().filter(|(it, _)| !is_excused(it));
        verdict.violations.extend(broken.map(|(_, what)| what.clone()));
        let records = &self.run.workload.records;
        let has_failed =
            |record: &&Record| record.degraded && !record.is_buffered() || matches!(record.ret, Ret::Refused(_));
        if episodes == [Episode::Nothing] {
            verdict.violations.extend(records.iter().find(has_failed).map(|it| format!("without a fault: {it:?}")));
        }
        (verdict.calls, verdict.simulated_ms) = (records.len() as u64, self.run.now);
        verdict.degraded = records.iter().filter(|record| record.degraded).count() as u64;
        (self.run, verdict)
    }
}

fn all_hold(seeds: u64, episodes: &[Episode]) {
    crate::all_seeds_hold(seeds, |seed, traced| Scripts::new(seed, traced).go(episodes));
}

#[test]
fn without_faults_keys_end_as_on_one_host() {
    all_hold(crate::size(3, 20), &[Episode::Nothing]);
}

#[test]
fn after_short_faults_keys_end_as_on_one_host() {
    all_hold(20, &[Episode::Stall, Episode::ShortCut]);
}

#[test]
fn after_absences_keys_end_as_on_one_host() {
    all_hold(crate::size(4, 20), &[Episode::Absence]);
}

#[test]
fn after_clock_faults_keys_end_as_on_one_host() {
    all_hold(crate::size(8, 40), &[Episode::AbsenceWithClockFaults]);
}
