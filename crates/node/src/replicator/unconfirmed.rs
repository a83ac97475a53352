//! Tells the store how much of an owner's share a quorum has. So a host that the cluster has given up knows its loss.

use std::collections::{HashSet, VecDeque};

use kv_store::record::{KeyBuf, Share, Stamp};

use super::Replicator;
use crate::lease::LEASE_MS;

/// A change has left for every peer after so many milliseconds.
const SENT_AFTER_MS: u64 = 50;

/// A host that is a quorum by itself confirms its own readings after so many milliseconds. If another has gone on too,
/// the two then merge their keys, and neither drops its copies.
const ALONE_AFTER_MS: u64 = 4_000;

/// The keys that are confirmed before other tasks run.
const STEP: usize = 256;

/// What no quorum has yet, oldest first. Each item begins with its milliseconds since boot.
#[derive(Default)]
pub(super) struct Unconfirmed {
    pub readings: VecDeque<(u64, KeyBuf, Share)>,
    stamps: VecDeque<(u64, Stamp)>,
    /// When the node last had no lease. No later one confirms the readings up to then.
    lapsed_ms: u64,
    /// When another voter last vouched for it. `None`: none has, or one of release 0.4.0.
    heard_at_ms: Option<u64>,
}

impl Replicator {
    /// Confirms the readings that had left before the requests for which a quorum has last vouched. Unless the node
    /// `has_rejoined`, a quorum's replies say nothing about its counters.
    pub async fn confirm_shares(&self, has_rejoined: bool) {
        let (now_ms, view, segment) = (self.peers.since_boot_ms(), self.peers.view(), self.store.segment());
        let leased_ms = self.peers.lease_left_ms();
        // A voter can have the lease by itself, while another host goes on without it.
        let heard_ms = self.peers.lease().heard_left_ms(&view, now_ms);
        let is_alone = leased_ms != 0 && heard_ms == 0;
        // A fold by release 0.4.0 does not cover a detached share that is not confirmed.
        let may_detach = !self.peers.has_protocol_3();
        let readings: Vec<_> = {
            let lag_ms = if is_alone { ALONE_AFTER_MS } else { LEASE_MS + SENT_AFTER_MS };
            let until_ms = (now_ms + leased_ms.min(heard_ms)).saturating_sub(lag_ms);
            let unconfirmed = &mut self.inner.lock().unconfirmed;
            let heard_at_ms = if heard_ms == 0 { unconfirmed.heard_at_ms } else { may_detach.then_some(now_ms) };
            let has_just_lost = heard_at_ms.is_some_and(|at_ms| now_ms < at_ms + ALONE_AFTER_MS);
            segment.table().set_may_be_replaced(is_alone && has_just_lost && view.voters.names().len() > 1);
            unconfirmed.heard_at_ms = heard_at_ms;
            // The readings wait for the other voter's reply, because a short silence ends with no merge.
            let needs_reply = is_alone && self.rules.has_failover;
            if !has_rejoined || needs_reply && !has_just_lost || segment.annex().has_failed_over() {
                *unconfirmed = Unconfirmed { heard_at_ms, ..Unconfirmed::default() };
                return;
            }
            let Unconfirmed { readings, stamps, lapsed_ms, .. } = unconfirmed;
            if needs_reply {
                return;
            }
            if leased_ms == 0 {
                stamps.clear();
                let since_ms = std::mem::replace(lapsed_ms, now_ms);
                readings.iter().rev().take_while(|(at_ms, ..)| *at_ms >= since_ms).cloned().collect()
            } else {
                stamps.push_back((now_ms, segment.hlc(self.store.clock())));
                let count = stamps.partition_point(|(at_ms, _)| *at_ms <= until_ms);
                stamps.drain(..count).for_each(|(_, stamp)| segment.annex().heard_at.set(stamp));
                let count = readings.partition_point(|(at_ms, ..)| *at_ms <= until_ms);
                readings.drain(..count).filter(|(at_ms, ..)| at_ms > lapsed_ms).collect()
            }
        };
        if leased_ms == 0 {
            return self.doubt_shares(&readings).await;
        }
        let mut keys = HashSet::with_capacity(readings.len());
        for (done, (_, key, share)) in (1..).zip(readings.iter().rev().filter(|(_, key, _)| keys.insert(key))) {
            // Each further attempt on a busy shard would block the node again.
            if self.store.confirm_share(key.as_key(), *share).is_err() {
                return;
            }
            if share.name.is_detached() && self.peers.has_protocol_3() {
                self.store.close_delivered(key.as_key());
            }
            if done % STEP == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// No quorum will confirm these readings, but the cluster may have any of them.
    async fn doubt_shares(&self, readings: &[(u64, KeyBuf, Share)]) {
        for step in readings.chunks(STEP) {
            if step.iter().any(|(_, key, share)| self.store.doubt_share(key.as_key(), *share).is_err()) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Makes the counters with unconfirmed readings pending. Only a node that leaves may do that: any other must first
    /// ask whether it has missed deletes.
    pub async fn resend_unconfirmed(&self) {
        let mut keys = HashSet::new();
        let oldest = || self.inner.lock().unconfirmed.readings.pop_front();
        while let Some(reading) = oldest() {
            if !keys.insert(reading.1.clone()) {
                continue;
            }
            if self.store.mark_pending(reading.1.as_key()).is_err() {
                return self.inner.lock().unconfirmed.readings.push_front(reading);
            }
            if keys.len() % STEP == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}
