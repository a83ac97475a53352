//! Lets a node without work rest: its frequent timers stop, and a PHP thread rings when there is work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_net::dataplane::bell::Bell;
use kv_store::segment::bell::Ring;
use tokio::sync::Notify;
use tokio::time::{Interval, MissedTickBehavior};

use super::Node;

/// Frequent timers use multiples of this period, in milliseconds, so that an idle node wakes once for all of them.
pub const TICK_MS: u64 = 20;

/// An interval that skips missed ticks. Timers that start together then stay aligned and share their wakeups.
pub fn every(period_ms: u64) -> Interval {
    let mut interval = tokio::time::interval(Duration::from_millis(period_ms));
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// The state of the node's rest. The segment says whether it rests.
#[derive(Default)]
pub struct Rest {
    /// A node that cannot hear the bell never rests.
    has_bell: AtomicBool,
    woken: Notify,
}

/// Wakes the node's timers at each ring.
pub async fn listen(node: Arc<Node>, bell: Bell) {
    node.rest.has_bell.store(true, Ordering::Relaxed);
    while let Ok(ring) = bell.ring().await {
        match ring {
            Ring::Write => node.replicator.spread(None),
            Ring::Lock => node.replicator.hurry_soon(),
            Ring::Work => {
                node.segment.set_node_resting(false);
                node.run_resting_timers();
            }
        }
    }
    node.rest.has_bell.store(false, Ordering::Relaxed);
}

impl Node {
    /// Waits for `tick`. While the node rests, it waits for [`Self::run_resting_timers`] instead.
    pub(crate) async fn next_tick(&self, tick: &mut Interval) {
        if self.segment.is_node_resting() { self.rest.woken.notified().await } else { _ = tick.tick().await }
    }

    /// Lets each timer that rests run once.
    pub(crate) fn run_resting_timers(&self) {
        self.rest.woken.notify_waiters();
    }

    /// Rests if nothing waits for a timer; otherwise ends the rest.
    pub(crate) fn rest_if_calm(&self) {
        if self.rest.has_bell.load(Ordering::Relaxed) && self.is_calm() {
            self.segment.set_node_resting(true);
        } else {
            self.end_rest();
        }
    }

    /// Makes the timers frequent again.
    pub(crate) fn end_rest(&self) {
        if self.segment.is_node_resting() {
            self.segment.set_node_resting(false);
            self.run_resting_timers();
        }
    }

    fn is_calm(&self) -> bool {
        let view = self.view();
        self.holds_lease()
            && !self.is_leaving()
            && !view.misses_anyone()
            && view.others().all(|member| self.peers.is_reachable(&member.info.node_id))
            && !self.peers.is_any_watched(&view)
            && self.membership().vote().promised.is_none()
            && self.handoff.all_delivered()
            && !self.router.watches_locks()
    }
}
