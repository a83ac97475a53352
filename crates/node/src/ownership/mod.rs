//! Moves each slot to the member that placement chooses. See `docs/design/claims.md`.
//!
//! A node claims its slots from every live member. In a handover, the owner freezes the slots, sends its last changes
//! and releases them. In a takeover the owner is gone. The claimant then waits until that owner's lease has run out,
//! and merges the other members' copies.
//!
//! [`decide`] makes the decisions. The other files send the messages and move the keys.

mod adopt;
mod announce;
mod claim;
mod decide;
mod large_values;
mod release;
mod renewal;
mod unwitnessed;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kv_net::cluster::View;
use kv_store::record::{Term, WriteId};
use kv_store::store::Store;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::decide::term;
use self::decide::{Facts, State};
use crate::hinted_handoff::HintedHandoff;
use crate::peers::Peers;
use crate::replicator::Replicator;
use crate::slots::SlotSet;

/// Timeout of a claim or an announcement at one node.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The ownership of slots on this node.
pub struct Ownership {
    store: Store,
    peers: Arc<Peers>,
    replicator: Arc<Replicator>,
    handoff: Arc<HintedHandoff>,
    state: Mutex<State>,
    /// A task is fetching the missing bytes of large values.
    fetching: AtomicBool,
    /// See [`Ownership::take_fallbacks`].
    fallbacks: Mutex<Vec<(WriteId, WriteId)>>,
}

/// Whether a new owner has the newest states of its slots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tenure {
    /// It has them from the previous owner, or from a quorum.
    Sure,
    /// Another node may have newer ones, and may still hold the lease.
    Provisional,
}

impl Ownership {
    /// Starts without a placement; [`Ownership::set_view`] computes it.
    pub fn new(store: Store, peers: Arc<Peers>, replicator: Arc<Replicator>, handoff: Arc<HintedHandoff>) -> Self {
        let state = Mutex::new(State::new(Instant::now()));
        Self { store, peers, replicator, handoff, state, fetching: false.into(), fallbacks: Mutex::default() }
    }

    /// Runs one `decision` on the present facts. It must not call this node's other parts.
    fn decide<T>(&self, decision: impl FnOnce(&mut State, &Facts<'_>) -> T) -> T {
        let mut state = self.state.lock();
        let facts = Facts {
            table: self.store.table(),
            annex: self.store.annex(),
            view: &self.peers.view(),
            indices: &self.peers.indices(),
            owners: &self.peers.owners(),
            lease: &self.peers.lease(),
            holds_lease: self.store.holds_lease(),
            since_boot_ms: self.peers.since_boot_ms(),
            now: Instant::now(),
        };
        decision(&mut state, &facts)
    }

    /// Applies a new view. Recomputes the placement if the eligible members have changed.
    pub fn set_view(&self, view: &View) {
        let copy_all_max = self.replicator.scope().copy_all_max();
        let known = self.peers.highest_term(&SlotSet::all());
        if self.decide(|state, facts| state.set_view(facts, view, copy_all_max, known)) {
            let table = self.store.table();
            let is_eligible = self.state.lock().is_eligible(view);
            let is_gone = |owner| table.other(owner).is_some() && !table.is_present(owner);
            self.replicator.survey_ahead(&self.peers.owners().slots(|owner, _| is_eligible && is_gone(owner)));
        }
    }

    /// Makes this node own only in terms above `floor`.
    pub fn spend_terms(&self, floor: Term) {
        self.state.lock().spend_terms(floor);
    }

    /// Whether the last writes of some slot would end with this node.
    pub fn would_abandon_slots(&self) -> bool {
        self.peers.holds_any() || self.is_claiming() || self.state.lock().has_abandoned_slots
    }

    /// Whether this node holds a slot without having pulled the copies of a quorum.
    pub fn holds_provisional(&self) -> bool {
        self.decide(|_, facts| !facts.provisional().is_empty())
    }

    /// Whether a claim is under way that may give this node slots.
    pub fn is_claiming(&self) -> bool {
        !self.state.lock().claimed.is_empty()
    }

    /// Whether every slot is where it should be, as far as this node knows.
    pub fn is_settled(&self) -> bool {
        self.decide(|state, facts| state.is_settled(facts))
    }

    fn set_tenure(&self, slots: &SlotSet, tenure: Tenure) {
        slots.iter().for_each(|slot| self.store.annex().provisional.set(slot, tenure == Tenure::Provisional));
    }

    /// `slots` have an owner that is not provisional. It has looked for the earlier owners and their writes.
    fn note_sure_owner(&self, slots: &SlotSet) {
        self.peers.lease().hidden.settle(slots);
        self.state.lock().holders.dropped.remove(slots);
    }
}
