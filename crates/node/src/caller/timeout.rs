//! How long a call waits. See `docs/design/load.md`.

use std::time::Duration;

use kv_net::wire::message::Call;
use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::store::Store;

use super::run_queue;

/// How long a plain call waits for its owner at the moment, in milliseconds.
pub fn timeout_ms(config: &Config, store: &Store) -> u64 {
    let patience_ms = store.annex().delays.patience_ms(store.now_ms());
    patience_ms.min(config.timeout_max_ms).max(config.timeout_ms)
}

/// How long the caller of `call` waits for its reply at the moment, in milliseconds.
pub fn timeout_ms_of(config: &Config, store: &Store, call: &Call) -> u64 {
    timeout_ms(config, store).max(least_timeout_ms_of(config, call))
}

/// How long the caller of `call` waits on an idle host, in milliseconds.
pub fn least_timeout_ms_of(config: &Config, call: &Call) -> u64 {
    config.timeout_ms.max(if call.waits_for_slow_owner() { config.conditional_timeout_ms } else { 0 })
}

/// How long a flush of all owners may take at the moment. An owner needs the time for its keys, and only a few of its
/// steps wait for a processor.
pub fn flush_timeout(config: &Config, store: &Store) -> Duration {
    Duration::from_millis((20 * config.timeout_ms).max(3 * timeout_ms(config, store)))
}

/// The further time of a call that began with a timeout of `first_ms`. A peak can begin while the call waits.
pub fn extra_time(config: &Config, store: &Store, first_ms: u64) -> Duration {
    Duration::from_millis(timeout_ms(config, store).saturating_sub(first_ms))
}

/// Records that a call has missed a deadline, and that its thread has noticed that so `late`.
pub fn note_late(store: &Store, late: Duration) {
    // A simulated host does not run on this machine's processors.
    let queued = matches!(store.clock(), Clock::System).then(run_queue::wait).flatten();
    note_delay(store, late.max(queued.unwrap_or_default()));
}

fn note_delay(store: &Store, delay: Duration) {
    store.annex().delays.note(delay, store.now_ms());
}

/// Records how long an owner took to answer `calls`. The time of a conditional call says nothing about the load: it may
/// have waited for a third host that is dead.
pub fn note_reply(store: &Store, calls: &[Call], latency: Duration) {
    store.metrics().remote(latency.as_micros() as u64);
    if !calls.iter().any(|call| call.op.is_conditional()) {
        note_delay(store, latency);
    }
}
