//! Logs the increments that a fault has lost. PHP processes count losses too, so the amounts come from the metric.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_store::metrics::Lost;

use crate::node::parts::Node;

/// Logs the amounts since the last call of this node or its predecessor.
pub fn log_losses(node: &Node) {
    let annex = node.annex();
    let take = |reason, logged: &AtomicU64| {
        let lost = node.segment.metrics().lost(reason);
        lost.saturating_sub(logged.swap(lost, Relaxed))
    };
    let amount = take(Lost::Absent, &annex.logged_absent);
    if amount != 0 {
        tracing::warn!(amount, "increments that this host made while it was cut off are lost");
    }
    match take(Lost::Unresolved, &annex.logged_unresolved) {
        0 => {}
        amount if node.is_leaving() => tracing::warn!(amount, "leaving with unresolved increments"),
        amount => tracing::warn!(amount, "giving up unresolved increments"),
    }
}
