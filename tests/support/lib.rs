//! Shared test support: PHP hosts, load, a fault-injecting relay and the checker.

pub mod accounts;
pub mod checker;
pub mod cluster;
pub mod control;
pub mod cut;
pub mod fpm;
pub mod host;
pub mod load;
#[expect(missing_docs, reason = "its names are those of the PHP functions and their arguments")]
pub mod one_host;
pub mod ports;
pub mod ranking;
pub mod relay;
mod script;
mod size;
pub mod sources;

pub use size::size;

use std::time::{Duration, Instant};

/// The deadline of every wait for a condition. Only a failing test reaches it, even on a slow and busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Whether the machine is idle and runs one test at a time, as in `make bench-times`.
pub fn checks_times() -> bool {
    std::env::var_os("EPHPM_KV_TEST_TIMES").is_some()
}

/// Prints a time that only real processes can show. Asserts its bound only if the run [`checks_times`].
#[track_caller]
pub fn assert_in_time(what: &str, took: Duration, bound: Duration) {
    println!("{what}: {took:?} (bound: {bound:?})");
    assert!(took <= bound || !checks_times(), "{what}: {took:?} is more than {bound:?}");
}

/// Repeats a scenario that a stall can spoil, such as one that must fit into a lease. The fault under test must spoil
/// every attempt. If the run [`checks_times`], the first attempt must succeed.
pub fn retry_after_stalls<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let limit = if checks_times() { Duration::ZERO } else { PATIENCE };
    poll(what, limit, || attempt().inspect_err(|reason| println!("{what}: an attempt has failed: {reason}")))
}

/// The number in an environment variable, or the default.
pub fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// The seed of this run, printed so that a failure can be repeated with `EPHPM_KV_SEED`.
pub fn seed() -> u64 {
    let seed = number("EPHPM_KV_SEED", now_ns() % 1_000_000);
    println!("seed: EPHPM_KV_SEED={seed}");
    seed
}

/// `CLOCK_MONOTONIC` in nanoseconds: what PHP's `hrtime(true)` reads.
pub fn now_ns() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec to write to.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Sends a signal to a process that the cluster has started.
pub fn signal(pid: i32, signal: i32) {
    // SAFETY: no memory is involved.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
}

/// Polls until `probe` gives a value; panics with the last reason after `limit`.
pub fn poll<T>(what: &str, limit: Duration, mut probe: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        match probe() {
            Ok(value) => return value,
            Err(reason) if Instant::now() >= deadline => panic!("{what}: not within {limit:?}: {reason}"),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}
