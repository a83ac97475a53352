//! Claims slots from the members, and takes those that they grant. For a takeover it collects the members' copies, and
//! keeps their fences up meanwhile. See `docs/design/takeover.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::Phase;
use kv_net::wire::message::{Request, Standing};
use kv_store::record::Term;

use super::decide::{Claim, State};
use super::term::Occasion;
use super::{ASK_TIMEOUT, Ownership, Tenure};
use crate::lease::FENCE_MS;
use crate::replicator::Pulled;
use crate::slots::{SlotSet, Transition};

/// Time between two requests to prolong the fences.
const PROLONG_EVERY: Duration = Duration::from_millis(250);

impl Ownership {
    /// Claims the slots that this node should own, and reminds other members of the slots that they should claim. Only
    /// one task may call it.
    pub async fn tick(self: &Arc<Self>) {
        if self.decide(State::begins_scan) {
            let outranked = self.peers.outranked_slots();
            let slots = self.decide(|state, facts| state.slots_to_claim(facts, outranked));
            if !slots.is_empty() {
                self.replicator.want_claimed(slots.clone());
                self.claim(&slots).await;
                self.unclaim();
                self.replicator.want_claimed(SlotSet::new());
            }
            if !slots.is_empty() || !self.decide(State::end_claims) {
                self.state.lock().scanned_at = None;
            }
        }
        self.remind();
    }

    /// Runs one round of a claim. `None`: it has taken no slot.
    async fn claim(self: &Arc<Self>, slots: &SlotSet) -> Option<()> {
        let view = self.peers.view();
        let table = self.store.table();
        // Fetch large values before a handover, while the old owner can still serve them.
        let with_other_owner = self.peers.owners().slots(|owner, _| table.is_present(owner) && !table.is_self(owner));
        self.prefetch_bytes(&slots.and(&with_other_owner)).await;
        let mut fenced_ms = self.peers.since_boot_ms();
        let mut claim = self.state.lock().begin_claim(view, self.peers.owners(), slots);
        self.ask_for_release(&mut claim, slots).await;
        let granted = self.decide(|state, facts| state.granted(facts, &claim)).non_empty()?;
        let is_handover = granted.is_subset(&claim.released);
        let mut tenure =
            if is_handover { Tenure::Sure } else { self.collect_fenced(&claim, &granted, &mut fenced_ms).await? };
        let occasion = match tenure {
            _ if is_handover => Occasion::Handover,
            Tenure::Sure => Occasion::Takeover,
            Tenure::Provisional => Occasion::ProvisionalTakeover,
        };
        let index = table.self_index()?;
        let still_free = || self.decide(|state, facts| state.still_free(facts, &claim));
        let slots = granted.and(&still_free());
        let known = claim.term.max(self.peers.highest_term(&slots));
        let term = self.state.lock().next_term(occasion, self.store.origin(), known);
        if !is_handover && tenure == Tenure::Sure && !slots.is_empty() {
            self.announce_to_quorum(&claim, &slots, term).await?;
        }
        let slots = slots.and(&still_free()).non_empty()?;
        // If this node was paused during the claim, another node may have taken the slots long ago.
        let have_fences_ended = !is_handover && self.peers.since_boot_ms() - fenced_ms >= FENCE_MS;
        if self.peers.lease_left_ms() == 0 || have_fences_ended {
            tenure = Tenure::Provisional;
        }
        self.take(&slots, index, term, tenure);
        // A host may have missed keys while the slots moved, so this compares every key with all hosts.
        self.adopt_keys(&slots, term, tenure).await;
        self.fetch_missing_values();
        Some(())
    }

    /// Sends the claim to every member, and adds the replies to it.
    async fn ask_for_release(&self, claim: &mut Claim, slots: &SlotSet) {
        let view = claim.view.clone();
        let ranges = slots.ranges();
        let clients = view.others().filter(|member| claim.asks_clients && member.info.client);
        let mut asked = self.peers.asking();
        let mut awaited = BTreeMap::new();
        for member in self.peers.consulted(&view).into_iter().chain(clients) {
            let node_id = member.info.node_id.clone();
            let synced_to = self.replicator.synced_to(&member.info, &ranges);
            // A joining member sends no batches, and may be waiting for this claim to give it a quorum.
            if synced_to.is_some() || member.info.client || member.phase == Phase::Joining {
                let request = Request::Claim { slots: ranges.clone(), synced_to: synced_to.unwrap_or(0) };
                asked.ask(&node_id, request, ASK_TIMEOUT);
                awaited.insert(node_id, (member, synced_to));
            } else {
                claim.unsynced.push(node_id);
            }
        }
        while let Some((node_id, reply)) = asked.next().await {
            let Some((member, synced_to)) = awaited.remove(&node_id) else { continue };
            self.state.lock().holders.note_reply(&node_id, &reply);
            claim.add(member, synced_to, reply);
            // Released slots have no owner meanwhile, and a host that is gone may be switched off.
            if awaited.values().all(|(member, _)| member.phase == Phase::Gone) && slots.is_subset(&claim.released) {
                return;
            }
        }
    }

    /// Publishes this node, which has this `index` in the table, as the owner of `slots`.
    fn take(self: &Arc<Self>, slots: &SlotSet, index: u16, term: Term, tenure: Tenure) {
        self.store.annex().allowances.reserve.clear();
        self.replicator.forget_witnesses();
        self.decide(|state, facts| state.take(facts, slots));
        self.set_tenure(slots, tenure);
        if tenure == Tenure::Provisional {
            // PHP threads must see this now, not at the next renewal.
            self.peers.lease().lose();
            self.store.table().revoke_lease();
        }
        self.peers.change_owner(slots, Transition::Take(index, term));
        if tenure == Tenure::Sure {
            self.note_sure_owner(slots);
        }
        self.replicator.publish_witness();
        tracing::info!(slots = slots.len(), term = term.count(), "took ownership of slots");
        // The present view also has the nodes that have joined during the claim.
        self.peers.view().others().for_each(|member| self.announce(&member.info.node_id, slots, term));
        self.peers.changed.notify_waiters();
    }

    /// Ends a claim that has taken no slot. Its fences would keep an owner that has returned from its lease.
    fn unclaim(&self) {
        if std::mem::take(&mut self.state.lock().claimed).is_empty() {
            return;
        }
        let view = self.peers.view();
        for member in self.peers.consulted(&view).iter().filter(|member| Standing::is_in(member.info.protocol)) {
            _ = self.peers.send(&member.info.node_id, Request::Unclaim);
        }
    }

    /// Claims all slots of this node again, which merges every member's copies of them.
    pub fn claim_again(&self) {
        self.state.lock().must_claim_again = true;
        self.contest(&SlotSet::all());
    }

    /// Records that a peer contests `slots`. If this node holds them and should own them, it claims them again.
    pub(super) fn contest(&self, slots: &SlotSet) {
        self.decide(|state, facts| state.contest(facts, slots));
    }

    /// Pulls the copies for a takeover. The tenure is sure if this host now has the copies of a quorum. `None`: the caller
    /// must retry. It advances `fenced_ms`, the time since boot from which the members' fences run.
    async fn collect_fenced(&self, claim: &Claim, slots: &SlotSet, fenced_ms: &mut u64) -> Option<Tenure> {
        let can_tell = claim.unsynced.iter().filter(|node_id| self.peers.is_up(node_id));
        let members: Vec<String> = claim.agreed.iter().chain(can_tell).cloned().collect();
        let mut heard = tokio::select! {
            biased;
            pulled = self.collect_copies(&members, slots) => pulled?,
            never = self.prolong_fences(claim, fenced_ms) => never,
        };
        // A member counts only if it agreed to the claim before the pull. Otherwise it could still confirm writes of
        // an owner that this node cannot see.
        heard.retain(|node_id| claim.has_agreed(node_id));
        let has_quorum = claim.view.has_quorum_with(|node_id| heard.contains(node_id));
        let orphans = slots.minus(&claim.released);
        let has_had_owner = claim.term.max(self.peers.highest_term(&orphans)) != Term::NONE;
        if has_quorum && has_had_owner {
            self.flag_unwitnessed(&claim.view, &heard, &orphans).await;
        }
        // The members confirm no such write only while their fences last.
        let is_in_time = self.peers.since_boot_ms() - *fenced_ms < FENCE_MS / 2;
        Some(if has_quorum && is_in_time { Tenure::Sure } else { Tenure::Provisional })
    }

    /// Pulls the slots' copies from `members`. Returns the members whose pull finished. `None`: the pull from a
    /// connected member was interrupted or did not fit, and the caller must retry.
    pub(super) async fn collect_copies(&self, members: &[String], slots: &SlotSet) -> Option<BTreeSet<String>> {
        let mut finished = BTreeSet::new();
        for (node_id, pulled) in self.replicator.pull_differences(members, slots).await {
            match pulled {
                Pulled::All => _ = finished.insert(node_id),
                Pulled::NoRoom => return None,
                Pulled::Interrupted if self.peers.is_up(&node_id) => return None,
                Pulled::Interrupted => {}
            }
        }
        Some(finished)
    }

    /// Without this, a slow pull would make the takeover provisional, and degrade all keys of this host.
    async fn prolong_fences(&self, claim: &Claim, fenced_ms: &mut u64) -> ! {
        let is_member = |node_id: &&String| claim.view.member(node_id).is_some_and(|member| !member.info.client);
        loop {
            tokio::time::sleep(PROLONG_EVERY).await;
            let sent_ms = self.peers.since_boot_ms();
            let mut asked = self.peers.asking();
            for node_id in claim.agreed.iter().filter(is_member) {
                asked.ask(node_id, Request::Prolong, self.peers.patient(ASK_TIMEOUT));
            }
            let all_have = asked.are_all_done().await;
            // Other voters may have a quorum without these members.
            if all_have && self.peers.view().voters == claim.view.voters {
                *fenced_ms = sent_ms;
            }
        }
    }
}
