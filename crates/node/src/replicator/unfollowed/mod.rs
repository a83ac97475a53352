//! Checks the copies of slots that this host does not follow. See `docs/design/replication.md`.
//!
//! web3 has a copy of `color`, and then gets no more batches of its slot. web1 deletes the key, and frees
//! the tombstone a minute later. At the next takeover, web3's copy would bring the key back.
//!
//! So web3 asks the slot's owner and replicas about each such copy, several times in the life of a tombstone.
//! It does not matter how the copy came. One that must not count is dropped, so reads, pulls, offers and
//! snapshots need no rule of their own.

mod ages;
mod answer;
mod check;
mod inquiry;
mod ties;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ages::Ages;
use check::Check;
use kv_store::segment::position::WakeState;
use kv_store::store::Store;
use parking_lot::Mutex;
use tokio::time::MissedTickBehavior;

use super::Replicator;
use crate::gap::grace_margin_ms;
use crate::slots::SlotSet;

/// The ticks in [`Unfollowed::margin_ms`]. A tick is then one second.
const TICKS_PER_MARGIN: u64 = 30;

/// Most ticks between two checks. After the slots to check have changed, the pause doubles from one tick.
const PAUSE_TICKS_MAX: u32 = 10;

/// The state of the checks.
pub(super) struct Unfollowed {
    /// See [`grace_margin_ms`].
    margin_ms: u64,
    ages: Mutex<Ages>,
    /// In milliseconds since boot.
    peer_is_late_until_ms: AtomicU64,
}

impl Unfollowed {
    pub(super) fn new(store: &Store) -> Self {
        let checked_ms = store.annex().copies_checked_ms.load(Relaxed);
        let margin_ms = grace_margin_ms();
        // If the previous node has left in order, no member has kept its tombstones longer.
        let is_recent = checked_ms != 0 && store.clock().since_boot_ms().saturating_sub(checked_ms) < margin_ms;
        Self {
            margin_ms,
            ages: Mutex::new(Ages::new(is_recent.then_some(checked_ms))),
            peer_is_late_until_ms: AtomicU64::new(0),
        }
    }
}

impl Replicator {
    /// Checks the copies of the slots that this host does not follow, until the node ends.
    pub async fn check_unfollowed(self: Arc<Self>) {
        let tick_ms = (self.unfollowed.margin_ms / TICKS_PER_MARGIN).max(1);
        let mut tick = tokio::time::interval(Duration::from_millis(tick_ms));
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut last_slots = SlotSet::new();
        let mut pause_ticks = 0;
        let mut waited_ticks = 0;
        loop {
            tick.tick().await;
            let slots = self.unfollowed_slots();
            if slots != last_slots {
                pause_ticks = 0;
                last_slots = slots.clone();
            }
            if slots.is_empty() {
                continue;
            }
            waited_ticks += 1;
            if waited_ticks < pause_ticks {
                continue;
            }
            let begun_ms = self.peers.since_boot_ms();
            let left = Check::run(&self, &slots).await;
            self.unfollowed.ages.lock().note_check(&slots, &left, begun_ms);
            pause_ticks = (2 * pause_ticks).clamp(1, PAUSE_TICKS_MAX);
            waited_ticks = 0;
        }
    }

    /// Records one tick, and returns the slots whose copies need checks.
    fn unfollowed_slots(&self) -> SlotSet {
        // A leaving host wants no slot. But all hosts may be stopping, and then its snapshot is needed.
        if !self.is_in_cluster() || self.peers.view().me().phase.leaves() {
            self.unfollowed.ages.lock().interrupt();
            return SlotSet::new();
        }
        let ties = self.ties();
        let mut ages = self.unfollowed.ages.lock();
        let slots = ages.tick(&ties.followed, &ties.wanted, self.peers.since_boot_ms());
        self.store.annex().copies_checked_ms.store(ages.oldest_check_ms().unwrap_or(0), Relaxed);
        slots
    }

    /// Whether this host hears a quorum, and its copies are not about to be judged as a whole.
    fn is_in_cluster(&self) -> bool {
        self.peers.lease_left_ms() != 0 && !self.is_closed() && self.store.annex().position.wake() == WakeState::Awake
    }

    /// Lets the checks believe that `ms` more milliseconds have passed.
    #[cfg(feature = "testing")]
    pub fn age_checks(&self, ms: u64) {
        self.unfollowed.ages.lock().add(ms);
    }
}
