//! Tells the operator what a full memory has cost, and what to set.

use std::fmt::Arguments;

use kv_store::kind::Kind;
use kv_store::metrics::KindUsage;
use kv_store::store::Store;

/// Has `warn` log the evictions and refusals since the last report, at most once a minute for the host.
pub fn report_memory(store: &Store, warn: fn(Arguments<'_>)) {
    let Some(report) = store.memory_report() else { return };
    let evicted = |kind: Kind| report[kind as usize].evictions;
    let (once, used) = (evicted(Kind::NewSession), evicted(Kind::Session));
    if once != 0 || used != 0 {
        let remedy = "raise ephpm_kv.memory, or lower session.gc_maxlifetime";
        warn(format_args!("memory is full: evicted {once} sessions opened once, {used} in use; {remedy}"));
    }
    for (kind, effect) in [
        (Kind::Limit, "so some clients get more hits than their limit"),
        (Kind::Integer, "which were set and never incremented"),
        (Kind::Tombstone, "so a host that is away now pulls all keys again"),
    ] {
        let (count, label) = (evicted(kind), kind.label());
        if count != 0 {
            warn(format_args!("memory is full: evicted {count} {label}, {effect}; raise ephpm_kv.memory"));
        }
    }
    for (kind, KindUsage { refusals, bytes, .. }) in Kind::SHOWN.iter().zip(report).filter(|(_, it)| it.refusals != 0) {
        let (label, or) = (kind.label(), if kind.is_evictable() { "" } else { ", or give them a shorter TTL" });
        warn(format_args!(
            "memory is full: refused {refusals} writes of {label}, which take {bytes} bytes; raise ephpm_kv.memory{or}"
        ));
    }
}
