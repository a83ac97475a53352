//! Makes the entries of newly taken slots the owner's, and brings every peer's copies to the same state. See
//! `docs/design/takeover.md`.

use kv_store::record::{KeyBuf, Term};

use super::{Ownership, Tenure};
use crate::busy::until_free;
use crate::replicator::{BATCH_BYTES_MAX, Overdue};
use crate::slots::SlotSet;

/// Keys in one request to the peers. Even the longest keys fit into a frame.
const KEYS_PER_PAGE: usize = 768;

/// About so many bytes does a state take in a batch, without its key and value.
const STATE_BYTES: usize = 128;

/// One walk over the keys of new slots.
struct Adoption {
    term: Term,
    /// This host has the newest states, so they get `term`.
    is_sure: bool,
    overdue: Overdue,
    /// The bytes that were marked for replication since the last wait for the peers.
    unsent_bytes: usize,
}

impl Ownership {
    /// Adopts the keys of newly taken slots. This host's shares in them need no handoff any more, and each
    /// peer gets the states that it lacks. The keys get `term` only if the `tenure` is sure.
    pub(super) async fn adopt_keys(&self, slots: &SlotSet, term: Term, tenure: Tenure) {
        let is_sure = tenure == Tenure::Sure;
        // This ends the diverged writes before the first lease of a failover. A drop would no longer spare them.
        let awaits_lease = self.peers.lease_left_ms() != 0 && !self.store.holds_lease();
        if is_sure && awaits_lease && self.store.annex().has_failed_over() {
            self.store.annex().followed_at.raise(self.store.segment().time(self.store.clock()));
        }
        self.state.lock().resending.add(slots);
        let mut adoption = Adoption { term, is_sure, overdue: Overdue::default(), unsent_bytes: 0 };
        let mut keys = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (found, next) = until_free(|| self.store.keys_in(from, &|slot| slots.contains(slot))).await;
            keys.extend(found);
            cursor = next;
            let enough = if next.is_some() { KEYS_PER_PAGE } else { 1 };
            while keys.len() >= enough {
                let page = keys.drain(..keys.len().min(KEYS_PER_PAGE)).collect();
                self.adopt_page(page, &mut adoption).await;
            }
            self.replicator.give_way().await;
        }
        self.state.lock().resending.remove(slots);
    }

    /// Whether this node has taken slots, and a peer may still lack some of their keys.
    pub fn is_resending(&self) -> bool {
        !self.state.lock().resending.is_empty()
    }

    async fn adopt_page(&self, keys: Vec<KeyBuf>, adoption: &mut Adoption) {
        let mut entries = Vec::new();
        let mut others = Vec::new();
        // After a failover only written keys get the term.
        let raises = adoption.is_sure && !self.store.annex().has_failed_over();
        for key in keys.into_iter().filter(|key| self.holds_key(key)) {
            match raises.then(|| self.store.raise(key.as_key(), adoption.term, None)).flatten() {
                // An owner sends no placeholder of its own. The key is sent when its bytes arrive.
                Some(raised) if raised.lacks_bytes => {}
                Some(raised) => entries.push((key, raised)),
                None => others.push(key),
            }
        }
        // The other keys are sent whole, no faster than the peers store them.
        for key in others {
            let state = until_free(|| self.store.state_up_to(key.as_key(), 0)).await;
            let Some(state) = state.filter(|_| self.holds_key(&key)) else { continue };
            // This also marks the key for replication.
            self.store.adopt_as_owner(key.as_key(), adoption.term, adoption.is_sure);
            adoption.unsent_bytes += STATE_BYTES + key.as_bytes().len() + state.byte_len().unwrap_or(0) as usize;
            if adoption.unsent_bytes >= BATCH_BYTES_MAX / 2 {
                adoption.unsent_bytes = 0;
                self.replicator.send_paced().await;
                tokio::task::yield_now().await;
            }
        }
        self.replicator.raise_copies(adoption.term, &entries, &mut adoption.overdue).await;
    }

    /// A slot may have got another owner meanwhile. Its shares and diverged writes then need that owner.
    fn holds_key(&self, key: &KeyBuf) -> bool {
        self.peers.table().holds(key.slot())
    }
}
