//! Decides how long tombstones are kept, and tells how far back this host has them all.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use kv_net::cluster::membership::remember_ms;
use kv_net::wire::message::Response;
use kv_store::config::{Config, SnapshotPath};
use kv_store::record::Stamp;
use kv_store::store::{DOUBT_MS, TOMBSTONE_GRACE_MS};

use crate::gap::{LEASES_APART_MS, grace_margin_ms};
use crate::node::parts::Node;

/// The two periods of tombstones. Times are milliseconds.
pub struct Grace {
    short_ms: u64,
    long_ms: u64,
    /// When a member was last away, on the coarse monotonic clock.
    member_away_ms: u64,
}

impl Grace {
    /// That of a node that starts now.
    pub fn new(short_ms: u64, now_ms: u64) -> Self {
        Self { short_ms, long_ms: remember_ms().clamp(short_ms, TOMBSTONE_GRACE_MS), member_away_ms: now_ms }
    }

    /// How long to keep tombstones. The long period lasts a while after a member returns, so that it can receive them.
    pub fn period_ms(&mut self, anyone_away: bool, now_ms: u64) -> u64 {
        if anyone_away {
            self.member_away_ms = now_ms;
        }
        if now_ms.saturating_sub(self.member_away_ms) < self.short_ms { self.long_ms } else { self.short_ms }
    }
}

/// How long tombstones are kept while no member is away. Another host's snapshot can be one interval older than this one's.
pub fn grace_short_ms(config: &Config) -> u64 {
    let interval_s = if config.snapshot == SnapshotPath::Off { 0 } else { config.snapshot_interval_s };
    (2 * grace_margin_ms() + interval_s * 1_000).min(TOMBSTONE_GRACE_MS)
}

/// The part of the long period on which an absent member can rely, in milliseconds.
pub fn covered_absence_ms() -> u64 {
    remember_ms() - remember_ms() / 10
}

/// A host that has followed the cluster up to this stamp has seen every tombstone that this one has freed.
pub fn own_horizon(node: &Node) -> Stamp {
    let annex = node.annex();
    // A host with a lease can lack the latest batches. The sweep is late enough for a generous margin.
    let after = |at: Stamp, margin_ms| if at == Stamp::NONE { at } else { at.plus_ms(margin_ms) };
    let freed = after(annex.swept_delete.get(), grace_margin_ms()).max(after(node.store.forgotten_delete(), DOUBT_MS));
    // Hosts that have lost their quorum together have missed nothing.
    freed.min(annex.followed_at.get().minus_ms(LEASES_APART_MS))
}

/// The same for the host that wrote the snapshot, while this one has it.
pub fn horizon_of_snapshot(node: &Node) -> Stamp {
    let position = node.position();
    let kept_ms = position.tombstones_ms.load(Relaxed).max(LEASES_APART_MS);
    if position.wake().has_snapshot() { position.leased_at.get().minus_ms(kept_ms) } else { Stamp::NONE }
}

/// Serves [`kv_net::wire::message::Request::WasConnected`], which a host of release 0.4.0 asks after an absence.
pub fn answer_protocol_3(node: &Node) -> Response {
    let connected_ms = node.table().connected_ms.load(Acquire);
    let away_ms = node.peers.since_boot_ms().saturating_sub(connected_ms);
    let has_keys = node.has_data() && node.has_rejoined();
    let connected = has_keys && connected_ms != 0 && away_ms < covered_absence_ms();
    Response::WasConnected { connected, forgotten_delete: node.store.forgotten_delete() }
}

#[cfg(test)]
mod tests {
    use kv_store::store::TOMBSTONE_GRACE_SHORT_MS;

    use super::*;

    #[test]
    fn tombstones_are_kept_longer_during_and_just_after_an_absence() {
        let mut grace = Grace::new(TOMBSTONE_GRACE_SHORT_MS, 0);
        assert_eq!(grace.period_ms(false, 0), TOMBSTONE_GRACE_MS, "others may be away that it has not met");
        assert_eq!(grace.period_ms(false, TOMBSTONE_GRACE_SHORT_MS), TOMBSTONE_GRACE_SHORT_MS);
        assert_eq!(grace.period_ms(true, 100_000), TOMBSTONE_GRACE_MS);
        assert_eq!(grace.period_ms(false, 159_999), TOMBSTONE_GRACE_MS);
        assert_eq!(grace.period_ms(false, 160_000), TOMBSTONE_GRACE_SHORT_MS);
    }
}
