//! Gives slots up: in a handover, at the end of a leave, after an ejection, and if they were provisional.

use std::sync::Arc;
use std::time::Duration;

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Response, SlotRange, Standing};
use kv_store::record::Term;
use kv_store::segment::table::Owner;
use tokio::time::Instant;

use super::decide::{Answer, State};
use super::{ASK_TIMEOUT, Ownership};
use crate::lease::LEASE_MS;
use crate::slots::{SlotSet, Transition};

/// How long an owner tries to send its last changes to a claimant.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

impl Ownership {
    /// Serves a claim. The reply to a claim without slots names every member that may hold the lease.
    pub async fn hand_over(self: Arc<Self>, peer: Peer, ranges: Vec<SlotRange>, synced_to: u64) -> Response {
        let view = self.peers.view();
        let can_read_drop = view.member(&peer.node_id).is_some_and(|it| Standing::is_in(it.info.protocol));
        let has_dropped = |slots: &SlotSet| can_read_drop && slots.overlaps(&self.state.lock().holders.dropped);
        if ranges.is_empty() {
            let is_member = |node_id: &String| view.member(node_id).is_none_or(|member| !member.info.client);
            let holders = self.peers.lease().possible_holders(&view, self.peers.since_boot_ms());
            let owners = holders.into_iter().filter(is_member).collect();
            let has_dropped = has_dropped(&SlotSet::all());
            return Response::Claimed { term: Term::NONE, released: Vec::new(), owners, has_dropped };
        }
        let slots = SlotSet::of(&ranges);
        if slots.overlaps(&self.peers.owned()) {
            self.settle_expired_counters().await;
        }
        let term = self.peers.highest_term(&slots).max(self.state.lock().spent_term);
        let refusal = Response::NotOwner { owner: Some(view.me().info.node_id.clone()), term };
        let mine = match self.decide(|state, facts| state.answer(facts, &peer.node_id, &slots)) {
            Answer::InDoubt => return Response::NotOwner { owner: None, term },
            Answer::Agree(mine) if mine.is_empty() || self.replicator.pause_witnesses() => mine,
            _ => return refusal,
        };
        let owners = self.agree(&peer, &slots);
        let has_dropped = has_dropped(&slots);
        let released = if mine.is_empty() { Some(mine) } else { self.release(&peer.node_id, &mine, synced_to).await };
        released.map_or(refusal, |released| Response::Claimed {
            term,
            released: released.ranges(),
            owners,
            has_dropped,
        })
    }

    /// See [`kv_store::store::Store::settle_from`]. In a very large store it ends early, or the claim would time out.
    async fn settle_expired_counters(&self) {
        let deadline = Instant::now() + ASK_TIMEOUT - FLUSH_TIMEOUT;
        let mut cursor = 0;
        while let Some(next) = self.store.settle_from(cursor).filter(|_| Instant::now() < deadline) {
            cursor = next;
            tokio::task::yield_now().await;
        }
    }

    /// Records that this node agrees to a claim. Returns the other owners of `slots` that may hold the lease.
    fn agree(&self, claimant: &Peer, slots: &SlotSet) -> Vec<String> {
        let now_ms = self.peers.since_boot_ms();
        self.name_unwitnessed(&claimant.node_id, slots);
        let (owners, gone) = self.decide(|_, facts| facts.other_owners(&claimant.node_id, slots));
        // If one of these owners returns during the takeover, this node must not vouch for it.
        for node_id in &gone {
            let Some(cell) = self.peers.cell(node_id) else { continue };
            self.peers.lease().fence(node_id, cell.generation(), &claimant.node_id, claimant.stream, now_ms);
        }
        let terms = self.peers.owners().by_term(slots);
        self.peers.lease().agreed.record(&claimant.node_id, terms, now_ms);
        owners
    }

    /// Freezes `slots`, sends their last changes to `claimant`, and makes it their owner. Returns the slots of which it now
    /// has everything. `None`: it has not acknowledged the changes, so this node keeps the slots.
    async fn release(&self, claimant: &str, slots: &SlotSet, synced_to: u64) -> Option<SlotSet> {
        self.peers.change_owner(slots, Transition::Freeze);
        // An owner sends no placeholder of its own, so the flush leaves these slots incomplete.
        let incomplete = self.lacking_bytes(slots).await;
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let is_flushed = self.replicator.flush_to(claimant, synced_to, FLUSH_TIMEOUT).await;
        self.replicator.await_frozen_commits(deadline).await;
        // An announcement may have given some to another owner meanwhile.
        let frozen = slots.and(&self.peers.owners().of(Owner::Frozen));
        let Some(successor) = self.peers.index_of(claimant).filter(|_| is_flushed) else {
            let owner = self.decide(|state, facts| state.owner_after_failed_handover(facts));
            self.peers.change_owner(&frozen, Transition::EndHandover(owner));
            self.peers.changed.notify_waiters();
            return None;
        };
        let complete = self.decide(|state, facts| state.complete_part(facts, &frozen));
        // The claimant has reserved nothing for this host in these slots.
        self.store.annex().allowances.grants[usize::from(successor)].clear();
        self.peers.change_owner(&frozen, Transition::EndHandover(Owner::Member(successor)));
        self.peers.changed.notify_waiters();
        tracing::info!(peer = %claimant, slots = frozen.len(), "handed slots over");
        self.store.resend_pending(&|key| frozen.contains(key.slot()));
        Some(complete.minus(&incomplete))
    }

    /// Freezes this node's remaining slots for good, because later writes would be lost with the segment.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.freeze_all();
    }

    /// Freezes the slots that this node owns, and returns whether there were any.
    fn freeze_all(&self) -> bool {
        let owned = self.peers.owned();
        self.peers.change_owner(&owned, Transition::Freeze);
        !owned.is_empty()
    }

    /// Gives up all slots without a handover, because this member is ejected. Returns a term that none of them exceeds.
    /// `None`: not yet.
    pub async fn release_all(&self) -> Option<Term> {
        if self.peers.holds_any() && !self.deliver_last_changes().await {
            return None;
        }
        let released = self.peers.held();
        for (slots, owner) in self.decide(State::release_all) {
            self.peers.change_owner(&slots, Transition::GiveUp(owner));
        }
        self.handoff.take_slots(released);
        Some(self.state.lock().spent_term)
    }

    /// Takes provisional takeovers back, because a quorum has owned those slots meanwhile. All that this host has written
    /// in them is pending, and nothing has their terms. Announcing them would make their owners claim them again.
    pub fn return_borrowed(&self) {
        let returned = self.decide(State::return_borrowed);
        for (term, slots) in &returned {
            self.peers.change_owner(slots, Transition::TakeBack(*term));
        }
        if !returned.is_empty() {
            self.store.resend_pending(&|_| true);
        }
    }

    /// Whether [`Self::release_all`] has frozen slots, and must be called again.
    pub fn is_releasing(&self) -> bool {
        self.state.lock().releasing_since.is_some()
    }

    /// Freezes the slots, and sends their last changes, because the takeover asks only the other members. Returns `true`
    /// when the members have the changes. After the length of a lease this host counts as cut off, and waits no longer.
    async fn deliver_last_changes(&self) -> bool {
        let since = *self.state.lock().releasing_since.get_or_insert_with(Instant::now);
        self.freeze_all();
        self.replicator.send_all().await;
        let owners: Vec<String> = self.state.lock().intended.keys().cloned().collect();
        let mut have_them = owners.iter().map(|node_id| self.replicator.has_received_all(node_id));
        let is_delivered =
            if self.store.table().copies_all() { have_them.any(|it| it) } else { have_them.all(|it| it) };
        // A handover that has failed meanwhile has given its slots back.
        if !self.freeze_all() && is_delivered {
            return true;
        }
        let is_over = since.elapsed() >= Duration::from_millis(LEASE_MS);
        if is_over {
            self.state.lock().has_abandoned_slots = true;
            tracing::warn!("giving up slots whose last changes no member has acknowledged");
        }
        is_over
    }
}
