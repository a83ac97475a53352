//! Real PHP hosts in network namespaces of their own, a mixed load, and faults drawn from a seed. Afterwards every call
//! is held to the promises.
//!
//! `make chaos` runs the ignored tests here. `EPHPM_KV_SEED` repeats a run, `EPHPM_KV_CHAOS_HOSTS` (3 or 5),
//! `EPHPM_KV_CHAOS_SECONDS` and `EPHPM_KV_CHAOS_ROUNDS` say how much of it.

mod checker;
mod held;
mod hosts;
#[cfg(feature = "porcupine")]
mod linearizable;
mod net;
mod order;
mod plan;
mod record;
mod report;
mod run;
mod scripts;
mod sessions;
mod timeline;
mod totals;
mod values;
mod visits;

use std::path::PathBuf;

use checker::Verdict;
use plan::{Menu, Plan};
use support::{checks_times, now_ns, number, size};

/// Kinds of calls and their weights.
const KINDS: &str = "count:30,ttl:13,reset:11,own:20,script:16,lock:4,version:3,list:3,once:2";

/// Where reports and pictures go.
fn target() -> PathBuf {
    let dir = support::sources::root().join("target/chaos");
    std::fs::create_dir_all(&dir).expect("target/chaos");
    dir
}

/// Runs a plan and judges it. Fails if the hosts cannot start.
fn judged(plan: &Plan, name: &str) -> Verdict {
    judged_with(plan, None, name).0
}

/// Also returns whether a host has injected the fault.
fn judged_with(plan: &Plan, injection: Option<&str>, name: &str) -> (Verdict, bool) {
    let dir = tempfile::TempDir::new().expect("a directory");
    let planned = report::plan(plan);
    print!("{planned}");
    let run = run::run(plan, dir.path(), KINDS, injection).expect("hosts in network namespaces");
    let verdict = checker::judge(&run);
    let told = report::whole(&run, &verdict);
    print!("{told}");
    let base = target().join(name);
    std::fs::write(base.with_extension("txt"), planned + &told).expect("the report");
    std::fs::write(base.with_extension("svg"), timeline::svg(&run, verdict.is_right())).expect("the picture");
    if !verdict.is_right() || std::env::var_os("EPHPM_KV_CHAOS_KEEP").is_some() {
        let kept = base.with_extension("logs");
        let _ = std::fs::remove_dir_all(&kept);
        copy_dir(dir.path(), &kept);
        println!("logs and calls: {}", kept.display());
    }
    println!("report and picture: {}.txt, .svg", base.display());
    (verdict, dir.path().join(hosts::INJECTED).exists())
}

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the logs").flatten() {
        let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
    }
}

/// An injected fault needs its occasion, such as a call that meets a frozen slot. One of so many runs must give it one.
const RUNS_TO_INJECT: u64 = 5;

/// The first run in which the fault is injected must break one of these rules.
fn caught(injection: &str, menu: Menu, rules: &[&str]) {
    let first = number("EPHPM_KV_SEED", now_ns() % 1_000_000);
    for seed in first..first + RUNS_TO_INJECT {
        let mut plan = Plan::draw(seed, 3, 12, menu);
        if menu == Menu::Rolling {
            // A slot is frozen for some milliseconds only: calls must be on their way.
            (plan.processes, plan.pause_us) = (4, 800);
        }
        let name = format!("{seed}-{}", injection.replace(':', "-"));
        if let (verdict, true) = judged_with(&plan, Some(injection), &name) {
            return assert!(verdict.broke(rules), "seed {seed}: {injection} was injected, and not found");
        }
    }
    panic!("{injection} had no occasion in {RUNS_TO_INJECT} runs from seed {first} on");
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_dropped_share_is_found() {
    caught("share-dropped:2", Menu::CutOff, &["sums", "hosts"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_share_counted_twice_is_found() {
    caught("share-twice:2", Menu::CutOff, &["sums", "hosts", "at most once"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_stale_copy_is_found() {
    caught("stale:10", Menu::Nothing, &["hosts", "own values"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_resurrected_delete_is_found() {
    caught("resurrect:3", Menu::Nothing, &["own values", "deleted windows"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_increment_that_slips_past_a_freeze_is_found() {
    caught("slip:1", Menu::Rolling, &["sums", "one order", "as on one host"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn an_injected_session_lock_that_stays_is_found() {
    caught("lock-kept:30", Menu::Nothing, &["session waits"]);
}

#[test]
#[ignore = "planted faults; make chaos"]
fn the_runs_without_an_injection_keep_all_promises() {
    let seed = number("EPHPM_KV_SEED", now_ns() % 1_000_000);
    for menu in [Menu::CutOff, Menu::Nothing, Menu::Rolling] {
        let verdict = judged(&Plan::draw(seed, 3, 12, menu), &format!("{seed}-{menu:?}"));
        assert!(verdict.is_right(), "seed {seed}, {menu:?}");
    }
}

/// 3 and 5 hosts in turn, unless the environment says how many.
fn hosts(seed: u64) -> usize {
    match number("EPHPM_KV_CHAOS_HOSTS", 3 + 2 * (seed % 2)) {
        hosts @ (3 | 5) => hosts as usize,
        other => panic!("EPHPM_KV_CHAOS_HOSTS={other}: 3 or 5"),
    }
}

fn menu(seed: u64) -> Menu {
    // A third of the runs kill nobody, so that nothing at all may be missing in them; a sixth are all orderly. Of each
    // kind some are on 3 and some on 5 hosts.
    match seed / 2 % 6 {
        0 | 3 => Menu::NothingLost,
        1 => Menu::Orderly,
        _ => Menu::All,
    }
}

#[test]
fn a_short_run_keeps_all_promises_in_namespaces() {
    let seed = number("EPHPM_KV_SEED", now_ns() % 1_000_000);
    println!("seed: EPHPM_KV_SEED={seed}");
    let mut plan = Plan::draw(seed, 3, 10, menu(seed));
    plan.pause_us *= size(3, 1);
    plan.is_machine_busy = !checks_times();
    assert!(judged(&plan, &format!("{seed}-short")).is_right(), "seed {seed}: see above");
}

#[test]
#[ignore = "minutes; make chaos"]
fn rounds_of_seeds_keep_all_promises() {
    let first = number("EPHPM_KV_SEED", now_ns() % 1_000_000);
    println!("seed: EPHPM_KV_SEED={first}");
    let (rounds, seconds) = (number("EPHPM_KV_CHAOS_ROUNDS", 1), number("EPHPM_KV_CHAOS_SECONDS", 60));
    let mut broken = Vec::new();
    for seed in first..first + rounds {
        let plan = Plan::draw(seed, hosts(seed), seconds, menu(seed));
        let verdict = judged(&plan, &seed.to_string());
        if !verdict.is_right() {
            broken.push(seed);
        }
    }
    println!("{} of {rounds} seeds kept all promises", rounds as usize - broken.len());
    assert!(broken.is_empty(), "seeds that broke a promise, each repeated with EPHPM_KV_SEED: {broken:?}");
}
