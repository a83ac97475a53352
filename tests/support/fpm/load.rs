//! Generates load: threads send requests that increment counters, and record every result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::client::Client;
use super::fcgi::Failure;
use super::random::Random;
use super::settled;
use crate::{PATIENCE, poll, size};

/// Pauses between a thread's requests, so that the load does not starve the hosts of CPU time.
pub fn pause() {
    std::thread::sleep(Duration::from_millis(size(8, 1)));
}

/// Running threads.
pub struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Ledger>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    completed: AtomicU64,
}

/// The workload of each thread.
#[derive(Clone, Debug)]
pub struct Work {
    /// Counters to choose from.
    pub keys: Vec<String>,
    /// Increments of one counter in one request.
    pub per_request: usize,
    /// Seed of the choice.
    pub seed: u64,
}

/// The recorded results for one counter.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Increments that were answered with a value.
    pub completed: i64,
    /// Of these, answered without the owner.
    pub degraded: i64,
    /// Increments that may have been counted: their request was cut off.
    pub cut: i64,
    /// Values that the owner answered.
    pub values: Vec<i64>,
}

/// The recorded results of all requests of a load.
#[derive(Debug, Default)]
pub struct Ledger {
    /// By counter.
    pub tallies: BTreeMap<String, Tally>,
    /// Processes that served.
    pub pids: BTreeSet<u32>,
    /// Requests with a complete answer.
    pub served: u64,
    /// Requests that failed to connect.
    pub refused: u64,
    /// Requests that were cut off.
    pub cut: u64,
    /// The number of refused and cut requests, by reason.
    pub reasons: BTreeMap<String, u64>,
    /// Increments that returned false.
    pub failed: u64,
    /// Violations: requests that timed out, and values that did not grow.
    pub wrong: Vec<String>,
    /// A sample of PHP's log output.
    pub errors: BTreeSet<String>,
    /// The longest call of `ephpm_kv_incr`.
    pub slowest: Duration,
    /// The longest request.
    pub slowest_request: Duration,
}

impl Load {
    /// Starts one thread for each client; name a client twice for two.
    pub fn start(clients: &[Client], work: &Work) -> Self {
        let shared = Arc::new(Shared::default());
        let threads = clients.iter().zip(0..).map(|(client, number)| {
            let (client, work, shared) = (client.clone(), work.clone(), shared.clone());
            std::thread::spawn(move || run(&client, &work, number, &shared))
        });
        Self { threads: threads.collect(), shared }
    }

    /// Increments with an answer, so far.
    pub fn completed(&self) -> u64 {
        self.shared.completed.load(Ordering::Relaxed)
    }

    /// Waits until `more` further increments have been answered.
    pub fn wait_for(&self, more: u64) {
        let goal = self.completed() + more;
        poll(&format!("{more} more increments"), PATIENCE, || {
            let now = self.completed();
            if now >= goal { Ok(()) } else { Err(format!("{} are missing", goal - now)) }
        });
    }

    /// Lets the load run for `time`, and on until `more` increments have been answered since the call.
    pub fn run_for(&self, time: Duration, more: u64) {
        let end = Instant::now() + time;
        self.wait_for(more);
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
    }

    /// Stops each thread after its current request and returns the merged results.
    pub fn stop(self) -> Ledger {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Ledger::default();
        for thread in self.threads {
            all.add(thread.join().expect("a thread of the load"));
        }
        all
    }
}

fn run(client: &Client, work: &Work, number: u64, shared: &Shared) -> Ledger {
    let mut random = Random::new(work.seed, number);
    let mut ledger = Ledger::default();
    let mut last: BTreeMap<&str, i64> = BTreeMap::new();
    while !shared.stop.load(Ordering::Relaxed) {
        pause();
        let key = random.pick(&work.keys);
        let tally = ledger.tallies.entry(key.clone()).or_default();
        match client.try_incr(key, work.per_request) {
            Ok(counted) => {
                ledger.served += 1;
                ledger.pids.insert(counted.pid);
                ledger.slowest = ledger.slowest.max(counted.slowest);
                ledger.slowest_request = ledger.slowest_request.max(counted.elapsed);
                if ledger.errors.len() < 10 && !counted.errors.is_empty() {
                    ledger.errors.insert(counted.errors);
                }
                for (value, degraded) in counted.answers {
                    let Some(value) = value else {
                        ledger.failed += 1;
                        continue;
                    };
                    tally.completed += 1;
                    if degraded {
                        tally.degraded += 1;
                        continue;
                    }
                    let before = last.insert(key, value).unwrap_or(0);
                    if value <= before {
                        ledger.wrong.push(format!("{}: {key} was {before}, then {value}", client.name));
                    }
                    tally.values.push(value);
                }
                shared.completed.fetch_add(work.per_request as u64, Ordering::Relaxed);
            }
            Err(Failure::Refused(reason)) => {
                ledger.refused += 1;
                *ledger.reasons.entry(reason).or_default() += 1;
                std::thread::sleep(Duration::from_millis(5));
            }
            Err(Failure::Cut(reason)) => {
                ledger.cut += 1;
                *ledger.reasons.entry(reason).or_default() += 1;
                tally.cut += work.per_request as i64;
            }
            Err(Failure::TimedOut(after)) => {
                tally.cut += work.per_request as i64;
                ledger.wrong.push(format!("{}: a request took more than {after:?}", client.name));
            }
        }
    }
    ledger
}

impl Ledger {
    /// Merges the results of another thread or load.
    pub fn add(&mut self, other: Self) {
        for (key, tally) in other.tallies {
            let mine = self.tallies.entry(key).or_default();
            mine.completed += tally.completed;
            mine.degraded += tally.degraded;
            mine.cut += tally.cut;
            mine.values.extend(tally.values);
        }
        self.pids.extend(other.pids);
        self.served += other.served;
        self.refused += other.refused;
        self.cut += other.cut;
        self.failed += other.failed;
        self.wrong.extend(other.wrong);
        self.errors.extend(other.errors);
        for (reason, count) in other.reasons {
            *self.reasons.entry(reason).or_default() += count;
        }
        self.slowest = self.slowest.max(other.slowest);
        self.slowest_request = self.slowest_request.max(other.slowest_request);
    }

    /// The counters, in the order in which [`Self::check`] wants their values.
    pub fn keys(&self) -> Vec<String> {
        self.tallies.keys().cloned().collect()
    }

    /// Increments answered without the owner.
    pub fn degraded(&self) -> i64 {
        self.tallies.values().map(|tally| tally.degraded).sum()
    }

    /// Asserts that no request hung and no client saw a counter decrease. Each counter must hold its completed
    /// increments, plus at most the cut ones. In total `lost` increments may be missing, because a node was killed.
    pub fn check(&self, finals: &[i64], lost: i64) {
        println!("{}", self.line());
        assert!(self.wrong.is_empty(), "{:#?}", self.wrong);
        assert!(self.tallies.values().any(|tally| tally.completed > 0), "no increment was completed");
        assert_eq!(finals.len(), self.tallies.len(), "one final value for each counter");
        let mut missing = 0;
        for ((key, tally), value) in self.tallies.iter().zip(finals) {
            let Tally { completed, cut, .. } = tally;
            assert!(*value <= completed + cut, "{key} is {value}: {completed} were completed, {cut} cut off");
            missing += (completed - value).max(0);
        }
        println!("{missing} of them in no count, {lost} itemised as lost");
        assert!(missing <= lost, "{missing} completed increments are in no count, {lost} are itemised as lost");
    }

    /// Asserts that no counter returned a value twice, as a single owner guarantees.
    pub fn distinct(&self) {
        for (key, tally) in &self.tallies {
            let different: BTreeSet<i64> = tally.values.iter().copied().collect();
            assert_eq!(different.len(), tally.values.len(), "{key}: a value was returned twice");
        }
    }

    /// Asserts that no call was degraded or refused.
    pub fn exact(&self) {
        assert_eq!((self.degraded(), self.failed), (0, 0), "degraded and refused increments; {:?}", self.errors);
    }

    /// Checks a run without faults: the hosts agree, no increment is missing or degraded, and all values are distinct.
    pub fn one_count(&self, clients: &[Client]) {
        self.check(&settled(clients, &self.keys()), 0);
        self.exact();
        self.distinct();
    }

    /// A one-line summary.
    pub fn line(&self) -> String {
        let completed: i64 = self.tallies.values().map(|tally| tally.completed).sum();
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        format!(
            "{} requests by {} workers, slowest {:.1} ms ({} refused, {} cut off: {:?}), {completed} increments ({} degraded, \
             {} failed), slowest {:.1} ms",
            self.served,
            self.pids.len(),
            ms(self.slowest_request),
            self.refused,
            self.cut,
            self.reasons,
            self.degraded(),
            self.failed,
            ms(self.slowest)
        )
    }
}
