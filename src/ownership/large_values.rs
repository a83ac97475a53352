//! Fetches the bytes of large values for a new owner that has only their placeholders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Ownership;
use crate::placement;
use crate::record::{KeyBuf, KeyState};
use crate::store::Held;

/// Time between two rounds of fetches: at first, and after the bytes are overdue.
const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_LATER_EVERY: Duration = Duration::from_secs(1);

/// How long bytes are asked for that no member has: they may be on their way.
const GIVE_UP_AFTER: Duration = Duration::from_millis(2_000);

/// How long bytes are asked for while some member does not answer, or is away: it may have been stopped only, or cut off.
const GIVE_UP_ON_SILENCE_AFTER: Duration = Duration::from_secs(30);

/// A value whose bytes this host lacks.
struct Lacking {
    held: Held,
    /// Since when they have been looked for.
    since: Instant,
    /// The newest copy that came whole, or was replaced here, but is not the newest.
    older: Option<KeyState>,
}

impl Lacking {
    fn offer(&mut self, copy: KeyState) {
        if copy.state.has_owners_bytes() && self.older.as_ref().is_none_or(|older| copy.state.comes_after(&older.state))
        {
            self.older = Some(copy);
        }
    }
}

/// Such values, by key.
type Missing = BTreeMap<KeyBuf, Lacking>;

impl Ownership {
    /// The placeholders in slots that `wanted` picks.
    fn placeholders(&self, wanted: &(dyn Fn(u16) -> bool + Sync)) -> BTreeMap<KeyBuf, Held> {
        let (mut placeholders, mut cursor) = (BTreeMap::new(), Some(0));
        while let Some(from) = cursor {
            let (values, next) = self.store.values(from, 0);
            let lacking = values.into_iter().filter(|held| !held.whole);
            let lacking = lacking.filter(|held| wanted(placement::slot(held.key.as_key().name)));
            placeholders.extend(lacking.map(|held| (held.key.clone(), held)));
            cursor = next;
        }
        placeholders
    }

    /// Fetches the large values of slots that this node is about to claim.
    pub(super) async fn prefetch_bytes(&self, slots: &BTreeSet<u16>) {
        self.fetch_bytes(&|slot| slots.contains(&slot), Missing::new()).await;
    }

    /// Gets the bytes of placeholders in these slots from whichever member has them. Those that none had, with the older copies
    /// that were `known` of them, and whether every member answered, and none that may come back is away.
    async fn fetch_bytes(&self, wanted: &(dyn Fn(u16) -> bool + Sync), mut known: Missing) -> (Missing, bool) {
        let mut lacking = |held: Held| {
            let before = known.remove(&held.key).filter(|lacking| lacking.held == held);
            let mut lacking = before.unwrap_or_else(|| Lacking { held, since: Instant::now(), older: None });
            self.store.replaced(lacking.held.key.as_key()).into_iter().for_each(|copy| lacking.offer(copy));
            lacking
        };
        let placeholders = self.placeholders(wanted).into_iter();
        let mut missing: Missing = placeholders.map(|(key, held)| (key, lacking(held))).collect();
        let view = self.peers.view();
        let mut all_answered = !self.peers.misses_anyone();
        for member in view.members.iter().filter(|member| !member.is_me && !member.info.client) {
            if missing.is_empty() {
                break;
            }
            all_answered &= self.fetch_from(&member.info.node_id, &mut missing).await;
        }
        (missing, all_answered)
    }

    /// The same from one member; whether it answered.
    async fn fetch_from(&self, node_id: &str, missing: &mut Missing) -> bool {
        let mut keys: Vec<KeyBuf> = missing.keys().cloned().collect();
        while !keys.is_empty() {
            let Some(copies) = self.peers.fetch(node_id, &mut keys, true).await else { return false };
            for copy in copies {
                let lacks = || self.store.held(copy.key.as_key()).is_some_and(|held| !held.whole);
                // A key that has ended meanwhile must not come back.
                if lacks() {
                    self.store.apply_copy(&copy, false);
                }
                // It may have been replaced meanwhile, or found no room.
                if !lacks() {
                    missing.remove(&copy.key);
                } else if let Some(lacking) = missing.get_mut(&copy.key) {
                    lacking.offer(copy);
                }
            }
        }
        true
    }

    /// Fetches the missing bytes of this host's keys. If no reachable member has them, the value is lost. The host then
    /// restores the newest whole copy, or deletes the key so that it can be used again.
    pub fn fetch_missing_bytes(self: &Arc<Self>) {
        if !self.bringing.swap(true, Ordering::AcqRel) {
            let ownership = self.clone();
            tokio::spawn(async move {
                ownership.bring_all().await;
                ownership.bringing.store(false, Ordering::Release);
            });
        }
    }

    async fn bring_all(&self) {
        let mut missing = Missing::new();
        loop {
            let all_answered;
            (missing, all_answered) = self.fetch_bytes(&|slot| self.peers.table().owns(slot), missing).await;
            let timeout = if all_answered { GIVE_UP_AFTER } else { GIVE_UP_ON_SILENCE_AFTER };
            let (gone, left): (Missing, Missing) =
                missing.into_iter().partition(|(_, lacking)| lacking.since.elapsed() >= timeout);
            self.give_up(gone);
            missing = left;
            if missing.is_empty() {
                return;
            }
            // Each round transfers the older copies again.
            let soon = missing.values().any(|lacking| lacking.since.elapsed() < GIVE_UP_AFTER);
            tokio::time::sleep(if soon { ASK_EVERY } else { ASK_LATER_EVERY }).await;
        }
    }

    /// Without the majority nothing is given up: the other side may have the bytes.
    fn give_up(&self, missing: Missing) {
        let table = self.peers.table();
        if !self.peers.view().quorum || !table.holds_lease(self.store.clock().now_ms()) {
            return;
        }
        let (mut older, mut deleted) = (0, 0);
        for (key, Lacking { held, older: copy, .. }) in missing {
            let slot = placement::slot(key.as_key().name);
            if self.peers.table().owns(slot) && self.store.give_up(&held, copy.as_ref(), table.term(slot)) {
                *(if copy.is_some() { &mut older } else { &mut deleted }) += 1;
            }
        }
        if older + deleted > 0 {
            self.store.segment().metrics().values_lost.fetch_add(older + deleted, Ordering::Relaxed);
            tracing::error!(
                older,
                deleted,
                "large values are lost: no reachable member has their bytes (ephpm_kv.replicas)"
            );
        }
    }
}
