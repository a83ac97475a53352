//! Tells the store how much of an owner's share a quorum has. So a host that the cluster has given up knows its loss.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

use kv_store::record::{KeyBuf, Share, Stamp};

use super::Replicator;
use crate::lease::LEASE_MS;

/// A change has left for every peer after so many milliseconds.
const SENT_AFTER_MS: u64 = 50;

/// The keys that are confirmed before other tasks run.
const STEP: usize = 256;

/// What no quorum has yet, oldest first. Each item begins with its milliseconds since boot.
#[derive(Default)]
pub(super) struct Unconfirmed {
    pub readings: VecDeque<(u64, KeyBuf, Share)>,
    stamps: VecDeque<(u64, Stamp)>,
    /// When the node last had no lease. No later one confirms the readings up to then.
    lapsed_ms: u64,
}

impl Replicator {
    /// Confirms the readings that had left before the requests for which a quorum has last vouched. Unless the node
    /// `has_rejoined`, a quorum's replies say nothing about its counters.
    ///
    /// On a node that leaves without a lease, the rest become pending. Any other must first ask whether it has missed deletes.
    pub async fn confirm_shares(&self, has_rejoined: bool) {
        let (now_ms, left_ms, segment) = (self.peers.since_boot_ms(), self.peers.lease_left_ms(), self.store.segment());
        let is_leaving = self.peers.view().me().phase.leaves();
        let readings: Vec<_> = {
            let until_ms = (now_ms + left_ms).saturating_sub(LEASE_MS + SENT_AFTER_MS);
            let unconfirmed = &mut self.inner.lock().unconfirmed;
            if !has_rejoined || segment.annex().has_failed_over.load(Relaxed) != 0 {
                *unconfirmed = Unconfirmed::default();
                return;
            }
            let Unconfirmed { readings, stamps, lapsed_ms } = unconfirmed;
            if left_ms == 0 {
                *lapsed_ms = now_ms;
                stamps.clear();
                if is_leaving { std::mem::take(readings).into() } else { Vec::new() }
            } else {
                stamps.push_back((now_ms, segment.hlc(self.store.clock())));
                let count = stamps.partition_point(|(at_ms, _)| *at_ms <= until_ms);
                stamps.drain(..count).for_each(|(_, stamp)| segment.annex().heard_at.set(stamp));
                let count = readings.partition_point(|(at_ms, ..)| *at_ms <= until_ms);
                readings.drain(..count).filter(|(at_ms, ..)| at_ms > lapsed_ms).collect()
            }
        };
        let mut keys = HashSet::with_capacity(readings.len());
        let latest: Vec<_> = readings.iter().rev().filter(|(_, key, _)| keys.insert(key)).collect();
        for (done, (_, key, share)) in (1..).zip(&latest) {
            let noted = match left_ms {
                0 => self.store.mark_pending(key.as_key()).map(drop),
                _ => self.store.confirm_share(key.as_key(), *share),
            };
            // Each further attempt on a busy shard would block the node again.
            if noted.is_err() {
                if left_ms == 0 {
                    self.inner.lock().unconfirmed.readings =
                        latest[done - 1..].iter().rev().copied().cloned().collect();
                }
                return;
            }
            if done % STEP == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}
