//! Tells the operator what a full memory has cost, and what to set.

use std::fmt::Arguments;

use kv_store::kind::Kind;
use kv_store::metrics::KindUsage;
use kv_store::record::{Key, LIMIT_PREFIX};
use kv_store::store::{MemoryReport, Store};

/// The log names the keys of a kind with so much of the memory.
const FLOOD_PERCENT: u64 = 20;

/// Has `warn` log the evictions and refusals since the last report, at most once a minute for the host.
pub fn report_memory(store: &Store, warn: fn(Arguments<'_>)) {
    let Some(report) = store.memory_report() else { return };
    let evicted = |kind| report.of(kind).evictions;
    let once = evicted(Kind::NewSession);
    let used = evicted(Kind::Session);
    if once != 0 || used != 0 {
        let remedy = "raise ephpm_kv.memory, or lower session.gc_maxlifetime";
        warn(format_args!("memory is full: evicted {once} sessions opened once, {used} in use; {remedy}"));
    }
    for (kind, effect) in [
        (Kind::Limit, "so some clients get more hits than their limit"),
        (Kind::Integer, "which were set and never incremented"),
        (Kind::Marker, "so a setnx of their keys succeeds again"),
        (Kind::Tombstone, "so a host that is away now pulls all keys again"),
    ] {
        let count = evicted(kind);
        let label = kind.label();
        if count != 0 {
            warn(format_args!("memory is full: evicted {count} {label}, {effect}; raise ephpm_kv.memory"));
        }
    }
    if let count @ 1.. = report.counters_as_limits {
        warn(format_args!(
            "memory is full: made {count} new counters as limits, which can be evicted; raise ephpm_kv.memory"
        ));
    }
    for kind in Kind::SHOWN {
        let KindUsage { refusals: refusals @ 1.., bytes, .. } = report.of(*kind) else { continue };
        let label = kind.label();
        let or = if kind.is_evictable() { "" } else { ", or give them a shorter TTL" };
        warn(format_args!(
            "memory is full: refused {refusals} writes of {label}, which take {bytes} bytes; raise ephpm_kv.memory{or}"
        ));
    }
    name_floods(store, &report, warn);
}

/// Names the keys of each large kind. The cache is always large, and the names of sessions tell nothing.
fn name_floods(store: &Store, report: &MemoryReport, warn: fn(Arguments<'_>)) {
    for kind in Kind::LASTING.into_iter().chain([Kind::Limit, Kind::Integer]) {
        let usage = report.of(kind);
        let percent = usage.bytes.saturating_mul(100) / store.stats().bytes_total;
        let is_flood = percent >= FLOOD_PERCENT || kind == Kind::Marker && usage.evictions != 0;
        let Some(flood) = is_flood.then(|| store.flood_of(kind)).flatten() else { continue };
        let Key { namespace, name } = flood.as_key();
        let mut keys = format!("{:?}", String::from_utf8_lossy(name));
        if let namespace @ [_, ..] = namespace.strip_prefix(&[LIMIT_PREFIX]).unwrap_or(namespace) {
            keys += &format!(" in the namespace {:?}", String::from_utf8_lossy(namespace));
        }
        let label = kind.label();
        warn(format_args!("memory is full: the kind {label} takes {percent}% of it, and grows by the keys {keys}"));
    }
}
