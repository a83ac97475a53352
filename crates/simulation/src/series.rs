//! Plays many seeds, and adds up their verdicts.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::check::{Check, Verdict};
use crate::exceptions::Exception;

/// A panic fails its seed, and the series goes on.
fn survive(play: impl FnOnce() -> Verdict) -> Verdict {
    catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Verdict::failed(format!("panic: {}", text.unwrap_or("no message")))
    })
}

/// Has `play` play `seeds` seeds from `first` on, on every processor; the verdicts that `pick` picks, by seed.
pub fn run_all(
    first: u64,
    seeds: u64,
    play: impl Fn(u64) -> Verdict + Sync,
    pick: impl Fn(&Verdict) -> bool + Sync,
) -> (Vec<(u64, Verdict)>, Sums) {
    let (next, picked, sums) = (AtomicU64::new(0), Mutex::new(Vec::new()), Mutex::new(Sums::default()));
    let workers = std::thread::available_parallelism().map_or(1, |count| count.get());
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= seeds {
                        return;
                    }
                    let verdict = survive(|| play(first + at));
                    sums.lock().add(&verdict);
                    if let Some(violation) = verdict.violations.first() {
                        println!("EPHPM_KV_SEED={}: {}", first + at, violation.replace('\n', " "));
                    }
                    if pick(&verdict) {
                        picked.lock().push((first + at, verdict));
                    }
                }
            });
        }
    });
    let mut picked = picked.into_inner();
    picked.sort_by_key(|(seed, _)| *seed);
    (picked, sums.into_inner())
}

#[derive(Debug, Default)]
pub struct Sums {
    pub runs: u64,
    simulated_ms: u64,
    calls: u64,
    degraded: u64,
    lost: u64,
    forks: u64,
    forked_runs: u64,
    pub counters: u64,
    pub counters_exact: u64,
    tokens: u64,
    tokens_exact: u64,
    sessions: u64,
    sessions_exact: u64,
    visits: u64,
    visits_judged: u64,
    /// The runs in which each check applied.
    judged: BTreeMap<Check, u64>,
    /// The runs in which each exception excused a violation.
    excused: BTreeMap<Exception, u64>,
}

impl Sums {
    fn add(&mut self, verdict: &Verdict) {
        self.runs += 1;
        self.counters += verdict.counters;
        self.counters_exact += verdict.counters_exact;
        self.tokens += verdict.tokens;
        self.tokens_exact += verdict.tokens_exact;
        self.sessions += verdict.sessions;
        self.sessions_exact += verdict.sessions_exact;
        self.visits += verdict.visits;
        self.visits_judged += verdict.visits_judged;
        self.calls += verdict.calls;
        self.degraded += verdict.degraded;
        self.lost += verdict.lost;
        self.forks += verdict.forks;
        self.forked_runs += u64::from(verdict.forks != 0);
        self.simulated_ms += verdict.simulated_ms;
        verdict.excused.iter().for_each(|exception| *self.excused.entry(*exception).or_default() += 1);
        verdict.judged.iter().for_each(|check| *self.judged.entry(*check).or_default() += 1);
    }

    /// Fails if `exception` excused more than one run in `one_in`.
    pub fn assert_is_rare(&self, exception: Exception, one_in: u64) {
        let runs = self.excused.get(&exception).copied().unwrap_or(0);
        assert!(runs <= self.runs / one_in, "{exception:?} excused {runs} of {} runs", self.runs);
    }

    /// Fails unless `check` has applied in one run in `one_in`.
    pub fn assert_has_applied(&self, check: Check, one_in: u64) {
        let runs = self.judged.get(&check).copied().unwrap_or(0);
        assert!(runs >= self.runs.div_ceil(one_in), "{check:?} applied in only {runs} of {} runs", self.runs);
    }

    /// Fails if the faults were too tame, or excused a check in too many runs. Each floor is at most half of the usual share.
    pub fn assert_every_check_applied(&self) {
        use Check::{EveryWord, ExactSum, Gapless, LastWrite, NoMeansNo, OneWinner, Retired};
        let floors = [
            (ExactSum, 3),
            (LastWrite, 4),
            (OneWinner, 4),
            (EveryWord, 4),
            (NoMeansNo, 4),
            (Check::FreshRead, 4),
            (Check::DegradedAnswer, 4),
            (Check::WindowEnds, 4),
            (Gapless, 40),
            (Retired, 40),
            (Check::AboveCopyAllMax, 40),
            (Check::EndedTombstone, 50),
            (Check::FullMemory, 50),
            (Check::NoFalseFlag, 50),
        ];
        for (check, one_in) in floors {
            self.assert_has_applied(check, one_in);
        }
        for exception in [Exception::OperatorNeeded, Exception::AllDied, Exception::SecondCluster] {
            self.assert_is_rare(exception, 5);
        }
        assert!(self.forked_runs >= self.runs / 40, "too few runs gave a slot two owners: {self:?}");
        assert!(self.visits_judged >= self.visits / 6, "too few visits were checked: {self:?}");
    }
}

#[test]
fn a_series_survives_a_seed_that_panics() {
    let play = |seed| if seed == 2 { panic!("on purpose") } else { Verdict::default() };
    let (failed, sums) = run_all(1, 4, play, |verdict| !verdict.violations.is_empty());
    assert_eq!(sums.runs, 4);
    assert_eq!(failed.len(), 1);
    assert_eq!(failed[0].1.violations, ["panic: on purpose"]);
}
