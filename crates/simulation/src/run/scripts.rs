//! Scripts mix `incr`, `incr_ttl`, `expire` and `del`, and a model of one host judges each key. No host is killed, so
//! nothing is excused.
//!
//! Each host has one script with keys of its own. All scripts also add to some shared keys, in which no order matters.

mod plan;

use std::collections::BTreeSet;

use kv_store::record::canonical_integer;
use kv_store::store::counter_value;

use self::plan::Episode;
use super::ending::END_WITHIN_MS;
use super::*;
use crate::history::{How, Record, Ret};
use crate::one_host::{self, Answer, Function};

const SHARED_KEYS: usize = 6;

/// The keys of one script. It takes them into use one by one, so that faults meet both new and old keys.
const OWN_KEYS: usize = 32;

/// The last three outlast every run.
const TTLS_MS: [u64; 6] = [700, 2_000, 60_000, 1 << 30, 1 << 30, 1 << 31];

/// An increment lies in the buffer or in the queue of a stalled node for at most this long.
const WAIT_MAX_MS: u64 = 1_200;

struct Scripts {
    run: Run,
    /// By host: how many of its own keys its script uses. A script that has stopped with its host uses none.
    in_use: Vec<usize>,
    /// By host: the own key of its script's last call.
    last: Vec<Option<usize>>,
}

impl Scripts {
    fn new(seed: u64, traced: bool) -> Self {
        let plan = |random: &mut Random| Plan::of_hosts(*random.pick(&[2, 3, 3, 3, 4, 5]), random);
        let mut run = Run::with(seed, plan, Injection::Nothing, traced);
        let hosts = run.hosts.len();
        let first = run.random.below(1_000_000);
        run.workload.keys = (first..first + SHARED_KEYS + hosts * OWN_KEYS).map(|it| key_of(it, Use::Mixed)).collect();
        (run.visitors, run.workload.until, run.workload.stopped_permille) = (Vec::new(), 0, 0);
        run.threads = (0..hosts).map(|place| Thread::new(place, 1, run.random.fork())).collect();
        run.gossips.seeds = (0..hosts).collect();
        run.world.log.lock().keys.clear();
        Self { run, in_use: vec![1; hosts], last: vec![None; hosts] }
    }

    fn choose(&mut self, place: HostIndex) -> (usize, Op) {
        let (random, in_use) = (&mut self.run.random, self.in_use[place]);
        let by = if random.chance(60) { 1 } else { random.between(0, 12) as i64 - 3 };
        let incr = |ttl_ms| Op::Incr { deltas: vec![by], ttl_ms, kind: None };
        if in_use == 0 || random.chance(40) {
            // Half of these keys only grow. There a total that is too high has counted something twice.
            let key = if by < 0 { SHARED_KEYS / 2 + random.below(SHARED_KEYS / 2) } else { random.below(SHARED_KEYS) };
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
        let op = match random.below(23) {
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

    /// Lets the scripts run for so many milliseconds. In each step, an idle one calls with a chance of `percent`.
    fn work(&mut self, ms: u64, percent: u64) {
        let end = self.run.now + ms;
        while self.run.now < end {
            for place in 0..self.run.hosts.len() {
                let runs = self.run.hosts[place].process.is_some() && self.run.now >= self.run.stopped_hosts[place];
                if runs
                    && !self.run.is_leaving(place)
                    && !self.run.threads[place].is_busy()
                    && self.run.random.chance(percent)
                {
                    let (key, op) = self.choose(place);
                    let Run { threads, hosts, workload, random, now, .. } = &mut self.run;
                    threads[place].is_direct = random.chance(75);
                    threads[place].is_async = random.chance(10);
                    hosts[place].machine.as_ref().inspect(|machine| machine.set_time(*now));
                    threads[place].call(*now, key, op, &mut hosts[place], workload);
                }
            }
            self.run.step();
        }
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
        self.run.await_agreement()?;
        self.work_until("a call does not end", 0, |run| !run.threads.iter().any(Thread::is_busy))
    }

    /// Returns whether the key had to be exact.
    fn judge(&self, key: usize) -> Result<bool, String> {
        let mut model = one_host::Key::default();
        for record in self.run.workload.records.iter().filter(|record| record.key == key) {
            if model.may_have_slipped(record.done) {
                return Ok(false);
            }
            model.play(&call_of(record))?;
        }
        if model.may_have_slipped(self.run.now) {
            return Ok(false);
        }
        let (_, machine) = check::keepers(&self.run, key).next().ok_or("no host keeps it")?;
        let state = machine.store.state(self.run.workload.keys[key].key.as_key()).unwrap();
        model.ends_as(state.and_then(|it| Some((counter_value(&it)?, it.ttl_ms))), self.run.now).map(|()| true)
    }

    fn name_of(&self, key: usize) -> String {
        let name = String::from_utf8_lossy(self.run.workload.keys[key].key.as_bytes());
        match key.checked_sub(SHARED_KEYS) {
            Some(own) => format!("{name} (of n{})", own / OWN_KEYS),
            None if key < SHARED_KEYS / 2 => format!("{name} (shared, only grows)"),
            None => format!("{name} (shared)"),
        }
    }

    fn go(mut self, episodes: &[Episode]) -> (Run, Verdict) {
        let mut verdict = Verdict::default();
        match self.play(episodes) {
            Ok(()) => {
                let used: BTreeSet<usize> = self.run.workload.records.iter().map(|record| record.key).collect();
                for key in used {
                    verdict.counters += 1;
                    match self.judge(key) {
                        Ok(is_exact) => verdict.counters_exact += u64::from(is_exact),
                        Err(why) => verdict.violations.push(format!("{}: {why}", self.name_of(key))),
                    }
                }
            }
            Err(why) => verdict.violations.push(why),
        }
        // A failover gives a slot two owners.
        let config = &self.run.world.config;
        let may_fail_over = config.two_host_failover || config.failover_after_s != 0 || self.run.forgot_at.is_some();
        let of_one_cluster = [Invariant::OneOwner, Invariant::TermsGrow, Invariant::OneVoterSet];
        let broken = self.run.watcher.broken.0.iter().filter(|(it, _)| !(may_fail_over && of_one_cluster.contains(it)));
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

fn call_of(record: &Record) -> one_host::Call {
    let function = match record.op {
        Op::Incr { ttl_ms, .. } => Function::Incr { by: record.delta() as i64, ttl_ms },
        Op::Expire { ttl_ms } => Function::Expire { ttl_ms },
        Op::Del => Function::Del,
        Op::Set { ref value, ttl_ms, .. } => {
            Function::Set { value: canonical_integer(value).expect("a number"), ttl_ms }
        }
        Op::Get { .. } => Function::Get,
        ref other => unreachable!("no script calls {other:?}"),
    };
    let answer = match record.ret {
        Ret::Nothing => Answer::Unknown,
        Ret::Refused(_) => Answer::Refused,
        Ret::Value(_) if record.how == How::Undecided || record.is_buffered() => {
            Answer::Waits(record.done + WAIT_MAX_MS)
        }
        Ret::Value(_) if record.degraded && record.how != How::Inline => Answer::Estimate,
        // The answers on a shared key depend on the order of the hosts.
        _ if record.degraded || record.key < SHARED_KEYS => Answer::Degraded,
        Ret::Value(value) => Answer::Value(value),
        Ret::Done(found) => Answer::Found(found),
    };
    one_host::Call { function, from: record.at, until: record.done, answer }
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
#[ignore = "fails: a fold can lose or repeat the increments of an absent host"]
fn after_absences_keys_end_as_on_one_host() {
    all_hold(20, &[Episode::Absence]);
}
