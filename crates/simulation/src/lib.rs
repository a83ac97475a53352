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
mod exceptions;
mod faults;
mod gossip;
mod history;
mod host;
mod injection;
mod invariants;
mod keepers;
mod network;
#[path = "../../../tests/support/one_host.rs"]
mod one_host;
mod pages;
mod php;
mod planted;
mod random;
#[path = "../../../tests/support/ranking.rs"]
mod ranking;
mod run;
mod series;
#[path = "../../../tests/support/size.rs"]
mod size;
mod trace;
mod visitors;
mod visits;

use faults::Plan;
use injection::Injection;
use run::Run;
use series::{Sums, run_all};
use size::size;

/// A run allocates all the time, and takes a sixth longer with the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The seeds of a series in `make test-all`. Fewer say little about how often each check applies.
const SEEDS: u64 = 40;

/// The seeds of a scene: `full` in `make test-all`, and otherwise half of them.
fn seeds(full: u64) -> std::ops::RangeInclusive<u64> {
    1..=size(full.div_ceil(2), full)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Tells what happened in a run.
fn tell((run, verdict): (Run, check::Verdict)) {
    println!("{}\n{verdict:?}", run.story());
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
}

#[test]
fn whatever_breaks_the_sums_are_exact() {
    let sums = all_runs_hold(size(10, SEEDS), |seed, traced| Run::new(seed, Injection::Nothing, traced));
    if sums.runs >= SEEDS {
        sums.assert_every_check_applied();
    }
}

/// For the plans that aim at an order of events which the mixed plan seldom draws.
fn all_hold(plan: fn(&mut random::Random) -> Plan) {
    let sums = all_runs_hold(size(2, SEEDS), |seed, traced| Run::with(seed, plan, Injection::Nothing, traced));
    sums.assert_is_rare(exceptions::Exception::OperatorNeeded, 200);
}

fn all_runs_hold(seeds: u64, run_of: impl Fn(u64, bool) -> Run + Sync) -> Sums {
    all_seeds_hold(seeds, |seed, traced| run_of(seed, traced).go())
}

fn all_seeds_hold(seeds: u64, play: impl Fn(u64, bool) -> (Run, check::Verdict) + Sync) -> Sums {
    if let Some(seed) = number("EPHPM_KV_SEED") {
        tell(play(seed, true));
        return Sums::default();
    }
    let first = number("EPHPM_KV_SIM_FIRST").unwrap_or(1);
    let seeds = number("EPHPM_KV_SIM_SEEDS").unwrap_or(seeds);
    let (failed, sums) = run_all(first, seeds, |seed| play(seed, false).1, |it| !it.violations.is_empty());
    println!("{sums:#?}");
    assert!(failed.is_empty(), "{} of {seeds} seeds failed, the first is EPHPM_KV_SEED={}", failed.len(), failed[0].0);
    sums.assert_is_rare(exceptions::Exception::LateAgreement, 200);
    sums
}

#[test]
fn of_two_claimants_that_do_not_see_each_other_at_most_one_wins() {
    all_hold(Plan::of_rival_claimants);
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

/// What nodes log is not compared: `tracing` remembers for all threads whether anybody listens to a line, and while other
/// tests run may hold that nobody does.
fn without_logs(story: &str) -> impl Iterator<Item = &str> {
    story.lines().filter(|line| !line.contains(" logs "))
}

#[test]
fn a_seed_repeats_its_run() {
    for &seed in size(&[3][..], &[3, 11, 12]) {
        let (one, first) = Run::new(seed, Injection::Nothing, true).go();
        let (other, second) = Run::new(seed, Injection::Nothing, true).go();
        let (story, again) = (one.story(), other.story());
        assert!(without_logs(&story).eq(without_logs(&again)), "seed {seed}:\n{story}\n\n{again}");
        assert_eq!((one.fingerprint(), first.calls), (other.fingerprint(), second.calls), "seed {seed}");
    }
}
