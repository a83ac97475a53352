//! Fetches the bytes of large values for which a new owner has only placeholders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_store::error::Refusal;
use kv_store::record::{KeyBuf, KeyState, WriteId};
use kv_store::store::Held;
use tokio::time::Instant;

use super::Ownership;
use crate::slots::SlotSet;
use crate::task;

/// Time between two rounds of fetches: at first, and after [`GIVE_UP_AFTER`].
const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_LATER_EVERY: Duration = Duration::from_secs(1);

/// How long to retry when no member has the bytes. They may be in flight.
const GIVE_UP_AFTER: Duration = Duration::from_millis(2_000);

/// How long to retry while a member is silent or away. It may only be paused or partitioned.
const GIVE_UP_ON_SILENCE_AFTER: Duration = Duration::from_secs(30);

/// A value whose bytes this host lacks.
struct Lacking {
    held: Held,
    /// When the search began.
    since: Instant,
    /// The fallback: the newest other version with bytes or a delete, either fetched or kept here when it was replaced.
    older: Option<KeyState>,
}

impl Lacking {
    fn offer(&mut self, copy: KeyState) {
        if copy.state.can_be_fallback() && self.older.as_ref().is_none_or(|older| copy.state.comes_after(&older.state))
        {
            self.older = Some(copy);
        }
    }
}

/// The values without bytes, by key.
type Missing = BTreeMap<KeyBuf, Lacking>;

impl Ownership {
    /// The values in the `wanted` slots of which this host has only a placeholder.
    async fn placeholders(&self, wanted: &(dyn Fn(u16) -> bool + Sync)) -> Result<Missing, Refusal> {
        let mut missing = Missing::new();
        let mut cursor = 0;
        loop {
            let (found, next) = self.store.placeholders(cursor, &|key| wanted(key.slot()))?;
            for held in found {
                missing.insert(held.key.clone(), Lacking { held, since: Instant::now(), older: None });
            }
            let Some(next) = next else { return Ok(missing) };
            cursor = next;
            tokio::task::yield_now().await;
        }
    }

    /// Those of `slots` that may have a placeholder on this host.
    pub(super) async fn lacking_bytes(&self, slots: &SlotSet) -> SlotSet {
        let Ok(missing) = self.placeholders(&|slot| slots.contains(slot)).await else { return slots.clone() };
        missing.keys().map(KeyBuf::slot).collect()
    }

    /// Fetches the large values of slots that this node is about to claim.
    pub(super) async fn prefetch_bytes(&self, slots: &SlotSet) {
        self.fetch_bytes(&|slot| slots.contains(slot), Missing::new()).await;
    }

    /// Fetches the large values of `slots` that one member has, and this host lacks. `false`: that member has not replied,
    /// or the store is busy.
    pub async fn fetch_bytes_from(&self, node_id: &str, slots: &SlotSet) -> bool {
        let Ok(mut missing) = self.placeholders(&|slot| slots.contains(slot)).await else { return false };
        self.fetch_from(node_id, &mut missing).await
    }

    /// Asks the members for the bytes of the placeholders in the `wanted` slots. `known` is the previous round's
    /// result. Returns the values that are still missing, and whether all members replied and none is away.
    async fn fetch_bytes(&self, wanted: &(dyn Fn(u16) -> bool + Sync), mut known: Missing) -> (Missing, bool) {
        let with_fallbacks = |mut missing: Missing| {
            for (key, lacking) in &mut missing {
                if let Some(before) = known.remove(key)
                    && before.held == lacking.held
                {
                    *lacking = before;
                }
                self.store.replaced(key.as_key())?.into_iter().for_each(|copy| lacking.offer(copy));
            }
            Ok(missing)
        };
        // If the store is busy, the search ends without giving up a value. The node's housekeeping begins it again.
        let mut missing = self.placeholders(wanted).await.and_then(with_fallbacks).unwrap_or_default();
        let view = self.peers.view();
        let mut all_answered = !self.peers.misses_anyone();
        for member in view.other_members() {
            all_answered &= self.fetch_from(&member.info.node_id, &mut missing).await;
        }
        // A takeover may have its placeholder from a client, which has then written or read the value.
        let clients = view.members.iter().filter(|member| member.info.client).map(|member| &member.info.node_id);
        for node_id in clients.filter(|node_id| self.peers.is_reachable(node_id)) {
            self.fetch_from(node_id, &mut missing).await;
        }
        (missing, all_answered)
    }

    /// Asks one member for the `missing` values. Returns whether it replied.
    async fn fetch_from(&self, node_id: &str, missing: &mut Missing) -> bool {
        let mut keys: Vec<KeyBuf> = missing.keys().cloned().collect();
        while !keys.is_empty() {
            let Some(copies) = self.peers.fetch(node_id, &mut keys, true).await else { return false };
            for copy in copies {
                let lacks = || self.store.lacks_bytes(copy.key.as_key());
                // A key that has ended meanwhile must not be recreated.
                if lacks() == Ok(true) {
                    self.store.apply_copy(&copy, false);
                }
                // Check again: the value may have been replaced, or the copy may not have fitted.
                if lacks() == Ok(false) {
                    missing.remove(&copy.key);
                } else if let Some(lacking) = missing.get_mut(&copy.key) {
                    lacking.offer(copy);
                }
            }
        }
        true
    }

    /// Starts fetching the missing bytes of this node's keys. If no reachable member has the bytes, the value is lost,
    /// and the key falls back to its newest version with bytes. If there is none, the key is deleted, so that it can be
    /// used again and no host reports an unreadable value.
    pub fn fetch_missing_values(self: &Arc<Self>) {
        if !self.fetching.swap(true, Ordering::AcqRel) {
            let ownership = self.clone();
            task::spawn(async move {
                ownership.fetch_until_done().await;
                ownership.fetching.store(false, Ordering::Release);
            });
        }
    }

    async fn fetch_until_done(&self) {
        let mut missing = Missing::new();
        loop {
            let all_answered;
            let is_wanted = |slot| self.peers.table().owns(slot) && !self.peers.are_bytes_away(slot);
            (missing, all_answered) = self.fetch_bytes(&is_wanted, missing).await;
            let timeout = if all_answered { GIVE_UP_AFTER } else { GIVE_UP_ON_SILENCE_AFTER };
            let gone;
            (gone, missing) = missing.into_iter().partition(|(_, lacking)| lacking.since.elapsed() >= timeout);
            self.give_up(gone);
            if missing.is_empty() {
                return;
            }
            // Slow down later, because a member with an older version sends it in every round.
            let soon = missing.values().any(|lacking| lacking.since.elapsed() < GIVE_UP_AFTER);
            tokio::time::sleep(if soon { ASK_EVERY } else { ASK_LATER_EVERY }).await;
        }
    }

    /// The writes that keys have fallen back to since the last call, each with its old and its new id.
    pub fn take_fallbacks(&self) -> Vec<(WriteId, WriteId)> {
        std::mem::take(&mut self.fallbacks.lock())
    }

    /// Declares values lost. Does nothing without quorum and lease: the other side of a partition may have the bytes.
    /// So may that of a failover, and a write would erase them there. The placeholder then stays, and reads as missing.
    fn give_up(&self, missing: Missing) {
        let table = self.peers.table();
        if !self.peers.view().quorum || !self.store.holds_lease() {
            return;
        }
        let mut older = 0;
        let mut deleted = 0;
        for (key, Lacking { held, older: copy, .. }) in missing {
            let slot = key.slot();
            let copy = copy.filter(|copy| !copy.state.is_tombstone());
            if !table.owns(slot) {
                continue;
            }
            // Every hit of a limit is a write, and its owner's scripts do not ask the node.
            if self.store.annex().has_failed_over() && !key.as_key().is_limit() {
                self.peers.note_bytes_away(slot);
                deleted += 1;
            } else if self.store.give_up(&held, copy.as_ref(), table.term(slot)) {
                *(if copy.is_some() { &mut older } else { &mut deleted }) += 1;
                let written = self.store.state(key.as_key()).ok().flatten();
                // A script may have written the key meanwhile.
                let same = copy.zip(written).filter(|(old, new)| old.state.body == new.body);
                self.fallbacks.lock().extend(same.map(|(old, new)| (old.state.write_id(), new.write_id())));
            }
        }
        if older + deleted > 0 {
            self.store.metrics().values_lost.fetch_add(older + deleted, Ordering::Relaxed);
            tracing::error!(
                older,
                deleted,
                "large values are lost: no reachable member has their bytes (ephpm_kv.replicas)"
            );
        }
    }
}
