//! Many nodes over a simulated network and clock, in one process: the real router, replicator, handoff, membership and
//! timers, thousands of runs with faults, each of which follows from a seed.
//!
//! Each host has a segment of its own, a node on a tokio runtime of its own whose time is moved by hand, and PHP threads
//! that decide as real ones do. What is simulated is the network between them (messages are encoded and decoded), the
//! gossip, and time. A run ends with a heal; then all copies must agree within five seconds, and the checker compares
//! what was answered with what is there.
//!
//! `EPHPM_KV_SEED=N` runs one seed and tells what happened in it; `EPHPM_KV_SIM_SEEDS` is how many are run.
//! `EPHPM_KV_SIM_FIRST` is the first of them. With `EPHPM_KV_SIM_KEY=name` the story of a seed shows how that key changes
//! on each host.

#![cfg(test)]

mod check;
mod dial;
mod direct;
mod faults;
mod gossip;
mod history;
mod host;
mod injection;
mod invariants;
mod network;
mod pages;
mod php;
mod random;
mod run;
mod trace;
mod visitors;
mod visits;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use check::{Check, Verdict};
use faults::Plan;
use injection::Injection;
use parking_lot::Mutex;
use run::Run;

/// Seeds that every test run tries.
const SEEDS: u64 = 40;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn run(seed: u64, injection: Injection) -> Verdict {
    Run::new(seed, injection, false).go().1
}

/// Has `play` play `seeds` seeds from `first` on, on every processor; the verdicts that `pick` picks, by seed.
fn run_all(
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
                    let verdict = play(first + at);
                    sums.lock().add(&verdict);
                    if !verdict.violations.is_empty() {
                        println!("seed {}: {} violations", first + at, verdict.violations.len());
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
struct Sums {
    runs: u64,
    calls: u64,
    degraded: u64,
    lost: u64,
    forks: u64,
    forked_runs: u64,
    lost_quorum: u64,
    wiped: u64,
    late: u64,
    visits: u64,
    visits_judged: u64,
    /// The runs in which each check applied.
    judged: BTreeMap<Check, u64>,
}

impl Sums {
    fn add(&mut self, verdict: &Verdict) {
        self.runs += 1;
        self.visits += verdict.visits;
        self.visits_judged += verdict.visits_judged;
        self.calls += verdict.calls;
        self.degraded += verdict.degraded;
        self.lost += verdict.lost;
        self.forks += verdict.forks;
        self.forked_runs += u64::from(verdict.forks != 0);
        self.late += u64::from(verdict.is_late);
        self.lost_quorum += u64::from(verdict.has_lost_quorum);
        self.wiped += u64::from(verdict.is_wiped);
        verdict.judged.iter().for_each(|check| *self.judged.entry(*check).or_default() += 1);
    }

    fn assert_most_heal_in_time(&self) {
        assert!(self.lost_quorum <= self.runs / 200, "too many runs needed an operator: {self:?}");
        assert!(self.wiped <= self.runs / 200, "too many runs lost all their machines: {self:?}");
        assert!(self.late <= self.runs / 200, "the copies of {} of {} runs agreed late", self.late, self.runs);
    }

    /// Fails if the faults were too tame, or excused a check in too many runs. Each floor is at most half of the usual share.
    fn assert_every_check_applied(&self) {
        use Check::{EveryWord, ExactSum, Gapless, LastWrite, NoMeansNo, OneWinner, Retired};
        let floors = [
            (ExactSum, 3),
            (LastWrite, 4),
            (OneWinner, 4),
            (EveryWord, 4),
            (NoMeansNo, 4),
            (Gapless, 40),
            (Retired, 40),
        ];
        for (check, one_in) in floors {
            let runs = self.judged.get(&check).copied().unwrap_or(0);
            assert!(runs >= self.runs / one_in, "{check:?} applied in only {runs} of {} runs", self.runs);
        }
        assert!(self.forked_runs >= self.runs / 40, "too few runs gave a slot two owners: {self:?}");
        assert!(self.visits_judged >= self.visits / 6, "too few visits were checked: {self:?}");
    }
}

/// Plays one run, and tells what happened in it.
fn tell(run: Run) {
    let (run, verdict) = run.go();
    println!("{}\n{:#?}\n{verdict:?}", run.story(), run.plan);
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
}

#[test]
fn whatever_breaks_the_sums_are_exact() {
    if let Some(seed) = number("EPHPM_KV_SEED") {
        return tell(Run::new(seed, Injection::Nothing, true));
    }
    let first = number("EPHPM_KV_SIM_FIRST").unwrap_or(1);
    let seeds = number("EPHPM_KV_SIM_SEEDS").unwrap_or(SEEDS);
    let begun = std::time::Instant::now();
    let (failed, sums) =
        run_all(first, seeds, |seed| run(seed, Injection::Nothing), |verdict| !verdict.violations.is_empty());
    println!("{sums:?} in {:?}", begun.elapsed());
    for (seed, verdict) in &failed {
        println!("EPHPM_KV_SEED={seed}: {}", verdict.violations.join("\n    "));
    }
    assert!(failed.is_empty(), "{} of {seeds} seeds failed, the first is EPHPM_KV_SEED={}", failed.len(), failed[0].0);
    sums.assert_most_heal_in_time();
    if seeds >= SEEDS {
        sums.assert_every_check_applied();
    }
}

/// A refused append was the fallback of a lost value. All members died, and only a client knew their terms.
/// A rival version of a session reached its owner during a request. The reply to a replay was a placeholder over an
/// undone value. The checks missed the first owner after all hosts had died. Only copies had the owner's share.
/// Simulated gossip took a phase back. A new session reached its owner just after that had denied it.
/// With all slots, these seeds are other runs.
#[cfg(feature = "few-slots")]
#[test]
fn seeds_that_have_found_a_fault_hold() {
    for seed in [711_561, 713_052, 812_570, 853_608, 855_442, 866_633, 925_573, 928_402] {
        assert_eq!(run(seed, Injection::Nothing).violations, Vec::<String>::new(), "seed {seed}");
    }
}

fn all_hold(plan: fn(&mut random::Random) -> Plan) {
    all_runs_hold(|seed, traced| Run::with(seed, plan, Injection::Nothing, traced));
}

fn all_runs_hold(run_of: impl Fn(u64, bool) -> Run + Sync) {
    if let Some(seed) = number("EPHPM_KV_SEED") {
        return tell(run_of(seed, true));
    }
    let seeds = number("EPHPM_KV_SIM_SEEDS").unwrap_or(SEEDS);
    let play = |seed| run_of(seed, false).go().1;
    let (failed, sums) =
        run_all(number("EPHPM_KV_SIM_FIRST").unwrap_or(1), seeds, play, |verdict| !verdict.violations.is_empty());
    println!("{sums:?}");
    assert!(failed.is_empty(), "{failed:#?}");
    sums.assert_most_heal_in_time();
}

/// A run in which a host is killed, and starts from its snapshot.
fn run_with_snapshots(seed: u64, traced: bool) -> Run {
    let plan = |random: &mut random::Random| {
        let is_kill = |(_, fault): &(u64, faults::Fault)| matches!(fault, faults::Fault::KillHost(_));
        std::iter::repeat_with(|| Plan::new(random)).find(|plan| plan.faults.iter().any(is_kill)).expect("a plan")
    };
    let mut run = Run::with(seed, plan, Injection::Nothing, traced);
    run.snapshot_every_ms = Some(1_000);
    run
}

#[test]
fn hosts_that_restart_from_snapshots_under_faults_count_nothing_twice() {
    all_runs_hold(run_with_snapshots);
}

/// It removed all voters, twice; it founded a cluster early; it left its share to an owner that died; as a client, it held
/// up all takeovers.
#[cfg(feature = "few-slots")]
#[test]
fn a_host_that_starts_beside_a_minority_breaks_no_promise() {
    for seed in [5_124, 21_008, 10_539, 11_223, 21_149] {
        assert_eq!(run_with_snapshots(seed, false).go().1.violations, Vec::<String>::new(), "seed {seed}");
    }
}

/// A machine's death would excuse too much: the check cannot tell when an amount has left its host.
#[test]
fn buffered_increments_are_exact_while_nodes_die() {
    let plan = |random: &mut random::Random| {
        let fits = |plan: &Plan| {
            plan.kills() && !plan.faults.iter().any(|(_, fault)| matches!(fault, faults::Fault::KillHost(_)))
        };
        std::iter::repeat_with(|| Plan::new(random)).find(fits).expect("a plan")
    };
    all_runs_hold(|seed, traced| {
        let mut run = Run::with(seed, plan, Injection::Nothing, traced);
        run.workload.buffers = true;
        run
    });
}

#[test]
fn whatever_breaks_in_a_full_memory_the_sums_are_exact() {
    // Only a cluster that has been founded can fill its memory, so a run with an early fault lasts longer.
    let plan = |random: &mut random::Random| {
        let is_early = |(at, fault): &(u64, faults::Fault)| *at < 1_000 && !matches!(fault, faults::Fault::Start(_));
        let plan = Plan::new(random);
        Plan { heal: plan.heal + if plan.faults.iter().any(is_early) { 12_000 } else { 0 }, ..plan }
    };
    all_runs_hold(|seed, traced| {
        let mut run = Run::with(seed, plan, Injection::Nothing, traced);
        run.pages = Some(pages::Pages::new(random::Random::new(seed)));
        run
    });
}

#[test]
fn a_thread_that_is_paused_inside_a_lock_loses_no_key() {
    all_hold(Plan::of_a_paused_thread);
}

#[test]
fn of_two_claimants_that_do_not_see_each_other_at_most_one_wins() {
    all_hold(Plan::of_rival_claimants);
}

#[test]
fn a_slot_has_one_authority_while_views_differ() {
    all_hold(Plan::of_differing_views);
}

#[test]
fn a_takeover_with_old_copies_overwrites_no_newer_one() {
    all_hold(Plan::of_old_copies);
}

#[test]
fn a_leave_during_a_partition_loses_no_confirmed_write() {
    all_hold(Plan::of_a_leaver_between);
}

#[test]
fn calls_to_an_isolated_leaver_do_not_count_twice() {
    all_hold(Plan::of_a_leaver_unheard);
}

#[test]
fn a_lock_has_one_winner_while_partitions_change_the_voters() {
    all_hold(Plan::of_changing_voters);
}

/// A diverged placeholder over its own bytes; two changes of one time; a chain of refused appends; a placeholder over
/// an undone value; copies of a term that was never announced; a lock without its bytes; a lock of a restarted host; a
/// write in another owner's term; an adopted diverged placeholder; keys that were adopted after their handover, and
/// during it; a dead host's session lock that a host without the lease waits for; a cluster that a
/// restarted node founded; the terms of a quorum that has left and died unseen.
#[test]
fn seeds_that_have_found_faults_hold() {
    for seed in [452, 994, 1_557, 2_489, 3_333, 4_948, 8_235, 5, 20, 502, 1_641, 8_737, 11_575, 504_685] {
        let verdict = run(seed, Injection::Nothing);
        assert!(verdict.violations.is_empty(), "seed {seed}: {verdict:?}");
    }
}

/// What nodes log is not compared: `tracing` remembers for all threads whether anybody listens to a line, and while other
/// tests run may hold that nobody does.
fn without_logs(story: &str) -> impl Iterator<Item = &str> {
    story.lines().filter(|line| !line.contains(" logs "))
}

#[test]
fn a_seed_repeats_its_run() {
    for seed in [3, 11, 12] {
        let (one, first) = Run::new(seed, Injection::Nothing, true).go();
        let (other, second) = Run::new(seed, Injection::Nothing, true).go();
        let (story, again) = (one.story(), other.story());
        assert!(without_logs(&story).eq(without_logs(&again)), "seed {seed}:\n{story}\n\n{again}");
        assert_eq!((one.fingerprint(), first.calls), (other.fingerprint(), second.calls), "seed {seed}");
    }
}

/// Within so many seeds the checker must find a fault that is injected.
const SEEDS_TO_FIND: u64 = 300;

fn is_found(injection: Injection) {
    is_found_from(1, injection);
}

fn is_found_from(first_seed: u64, injection: Injection) {
    let mut played = 0;
    for seed in first_seed..first_seed + SEEDS_TO_FIND {
        let verdict = run(seed, injection);
        // The checker of the outcome must find it without the invariants.
        if verdict.violations.len() > verdict.broken && run(seed, Injection::Nothing).violations.is_empty() {
            println!("{injection:?} is found with seed {seed}: {}", verdict.violations[verdict.broken]);
            return;
        }
        played += verdict.injected;
    }
    panic!("{injection:?} was played {played} times in {SEEDS_TO_FIND} seeds, and nobody noticed");
}

#[test]
fn a_dropped_share_is_found() {
    is_found(Injection::DropShare);
}

#[test]
fn a_share_counted_twice_is_found() {
    is_found(Injection::RepeatShare);
}

#[test]
fn a_stale_copy_that_is_accepted_is_found() {
    is_found(Injection::StaleCopy);
}

#[test]
fn a_delete_that_is_undone_is_found() {
    is_found(Injection::Resurrect);
}

#[test]
fn an_increment_that_slips_past_a_freeze_is_found() {
    // Few runs have a call in the moment of a freeze. This is the first.
    is_found_from(110, Injection::SlipPastFreeze);
}

#[test]
fn a_session_lock_that_never_ends_is_found() {
    is_found(Injection::KeepLock);
}
