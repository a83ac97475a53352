//! Moves each slot to the member that placement chooses. See `docs/design/claims.md`.
//!
//! A node claims its slots from every live member. In a handover, the owner freezes the slots, sends its last changes
//! and releases them. In a takeover the owner is gone. The claimant then waits until that owner's lease has run out,
//! and merges the other members' copies.

mod adopt;
mod announce;
mod collect;
mod holders;
mod large_values;
mod quorum_loss;
mod release;
mod renewal;
pub mod term;
mod unwitnessed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_net::cluster::{Phase, View};
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, SlotRange, Standing};
use kv_store::placement::Placement;
use kv_store::record::{Term, WriteId};
use kv_store::segment::position::WakeState;
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::store::Store;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::term::{Claimant, Occasion};
use crate::hinted_handoff::HintedHandoff;
use crate::lease::FENCE_MS;
use crate::peers::Peers;
use crate::replicator::Replicator;
use crate::slots::{Owners, SlotSet};

/// Timeout of one claim at one member.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an owner tries to send its last changes to a claimant.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a member that does not answer claims may hold a takeover up.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The same if the claimant holds the lease and needs that member for its quorum. The member is then only late, and
/// a takeover without it would cost the lease.
const LATE_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Time between two scans of all slots when nothing has changed. The second applies while all slots are in place.
const SCAN_EVERY: Duration = Duration::from_millis(200);
const IDLE_SCAN_EVERY: Duration = Duration::from_secs(1);

/// The ownership of slots on this node.
pub struct Ownership {
    store: Store,
    peers: Arc<Peers>,
    replicator: Arc<Replicator>,
    handoff: Arc<HintedHandoff>,
    claiming: AtomicBool,
    /// The node is shutting down. Slots that it could not hand over stay frozen.
    closed: AtomicBool,
    /// A task is fetching the missing bytes of large values.
    fetching: AtomicBool,
    inner: Mutex<OwnershipState>,
}

struct OwnershipState {
    /// The intended owner of each slot, computed from `eligible`.
    placement: Placement,
    eligible: Vec<String>,
    /// The slots that each of `eligible` should own.
    intended: Vec<SlotSet>,
    /// Those of this node.
    to_own: SlotSet,
    holders: holders::Holders,
    /// The unwitnessed slots of the takeovers that are under way. These can need several attempts.
    counted_as_lost: SlotSet,
    /// This member was ejected, and has given up slots whose last changes no other member has acknowledged.
    has_abandoned_slots: bool,
    /// This node is among `eligible`.
    is_eligible: bool,
    /// The highest term that this node has claimed.
    highest_term: Term,
    /// This node owns only in higher terms: it has released its slots up to this one, or a dead quorum may have used it.
    spent_term: Term,
    quorum_loss: quorum_loss::QuorumLoss,
    /// Slots of this node that need a new claim, because another node owns them too or a higher term exists.
    contested: SlotSet,
    /// All slots need a new claim. One that is already under way may have missed the member that they need it for.
    must_claim_again: bool,
    /// The slots that this node has taken provisionally from other owners, by their terms before.
    borrowed: BTreeMap<Term, SlotSet>,
    /// The slots whose keys this node is still resending. A peer may lack those, although it has every batch.
    resending: SlotSet,
    /// The slots of the claim that is under way.
    claimed: SlotSet,
    /// This node has given up all slots since that claim began, so others may be taking them over.
    is_claim_void: bool,
    /// Whether something has changed since the last scan of the slots, and the time of that scan.
    stale: bool,
    scanned_at: Instant,
    /// Nodes that an announcement did not reach.
    unannounced: BTreeSet<String>,
    /// The time since which some member has not replied to claims.
    silent_since: Option<Instant>,
    /// The time since which this member, which is ejected, waits to release its slots.
    releasing_since: Option<Instant>,
    reminded: Instant,
    /// At `reminded`, no slot needed a reminder.
    in_place: bool,
    /// The time since which some slot intended for another member has been outranked, or not with that member.
    misplaced_since: Option<Instant>,
    /// By node id: when [`Ownership::announce_throttled`] last announced to that node.
    announced_at: BTreeMap<String, Instant>,
    /// See [`Ownership::take_fallbacks`].
    fallbacks: Vec<(WriteId, WriteId)>,
}

impl OwnershipState {
    /// Each eligible member with the slots that it should own.
    fn intended(&self) -> impl Iterator<Item = (&String, &SlotSet)> {
        self.eligible.iter().zip(&self.intended)
    }
}

/// The members' combined replies to a claim.
#[derive(Default)]
struct Claims {
    /// Largest term that any of them knows.
    term: Term,
    /// Slots that their owner handed over with all their data. The other slots need a takeover.
    released: SlotSet,
    /// The nodes that agreed. They own none of the slots now.
    answered: Vec<String>,
    /// A member refused, or a reply names an owner that has not agreed.
    kept: bool,
    /// The other owners that the replies name.
    others: BTreeSet<String>,
    /// Members that did not reply, and those in `unsynced`.
    silent: Vec<String>,
    /// Members that were not asked, because this host does not have all their keys yet.
    unsynced: Vec<String>,
}

impl Claims {
    fn has_agreed(&self, node_id: &str) -> bool {
        self.answered.iter().any(|other| other == node_id)
    }
}

impl Ownership {
    /// Starts without a placement; [`Ownership::set_view`] computes it.
    pub fn new(store: Store, peers: Arc<Peers>, replicator: Arc<Replicator>, handoff: Arc<HintedHandoff>) -> Self {
        let inner = OwnershipState {
            placement: Placement::default(),
            intended: Vec::new(),
            to_own: SlotSet::new(),
            eligible: Vec::new(),
            holders: holders::Holders::default(),
            counted_as_lost: SlotSet::new(),
            has_abandoned_slots: false,
            is_eligible: false,
            highest_term: Term::NONE,
            spent_term: Term::NONE,
            quorum_loss: quorum_loss::QuorumLoss::default(),
            contested: SlotSet::new(),
            must_claim_again: false,
            borrowed: BTreeMap::new(),
            resending: SlotSet::new(),
            claimed: SlotSet::new(),
            is_claim_void: false,
            stale: true,
            scanned_at: Instant::now(),
            unannounced: BTreeSet::new(),
            silent_since: None,
            releasing_since: None,
            reminded: Instant::now(),
            in_place: false,
            misplaced_since: None,
            announced_at: BTreeMap::new(),
            fallbacks: Vec::new(),
        };
        Self {
            store,
            peers,
            replicator,
            handoff,
            claiming: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            fetching: AtomicBool::new(false),
            inner: Mutex::new(inner),
        }
    }

    /// Applies a new view. Recomputes the placement if the eligible members have changed.
    pub fn set_view(&self, view: &View) {
        let copy_all_max = self.replicator.scope().copy_all_max();
        let mut inner = self.inner.lock();
        inner.unannounced.retain(|node_id| view.member(node_id).is_some());
        inner.announced_at.retain(|node_id, _| view.member(node_id).is_some());
        inner.holders.set_view(view, copy_all_max, self.holds_provisional());
        inner.stale = true;
        if inner.quorum_loss.happens_with(view) {
            let known = self.peers.highest_term(&SlotSet::all());
            inner.spent_term = term::choose(Occasion::LostQuorum { spent: inner.spent_term }, known);
        }
        let eligible: Vec<String> = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
        if eligible != inner.eligible {
            let placement = inner.placement.with_members(&eligible);
            let mut intended = vec![SlotSet::new(); eligible.len()];
            for slot in 0..SLOTS as u16 {
                placement.owner(slot).inspect(|at| intended[usize::from(*at)].insert(slot));
            }
            let own = eligible.iter().position(|node_id| view.is_me(node_id));
            inner.is_eligible = own.is_some();
            inner.to_own = own.map(|at| intended[at].clone()).unwrap_or_default();
            inner.placement = placement;
            inner.intended = intended;
            inner.eligible = eligible;
            let table = self.peers.table();
            let is_gone = |owner| table.other(owner).is_some() && !table.is_present(owner);
            self.replicator.survey_ahead(&self.peers.owners().slots(|owner, _| own.is_some() && is_gone(owner)));
        }
    }

    /// Makes this node own only in terms above `floor`.
    pub fn spend_terms(&self, floor: Term) {
        let mut inner = self.inner.lock();
        inner.stale |= floor > inner.spent_term;
        inner.spent_term = inner.spent_term.max(floor);
    }

    /// Whether this node owns any slot, or is handing one over.
    pub fn holds_any(&self) -> bool {
        self.peers.holds_any()
    }

    /// Whether the last writes of some slot would end with this node.
    pub fn would_abandon_slots(&self) -> bool {
        self.holds_any() || self.is_claiming() || self.inner.lock().has_abandoned_slots
    }

    /// Whether this node holds a slot without having pulled the copies of a quorum.
    pub fn holds_provisional(&self) -> bool {
        let provisional = self.provisional();
        !provisional.is_empty() && provisional.overlaps(&self.peers.held())
    }

    /// Freezes this node's remaining slots for good, because later writes would be lost with the segment.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.freeze_all();
    }

    /// Freezes the slots that this node owns, and returns whether there were any.
    fn freeze_all(&self) -> bool {
        let owned = self.peers.owned();
        self.peers.assign(&owned, Owner::Frozen);
        !owned.is_empty()
    }

    /// Whether a claim is under way that may give this node slots.
    pub fn is_claiming(&self) -> bool {
        !self.inner.lock().claimed.is_empty()
    }

    /// Whether every slot is where it should be, as far as this node knows.
    pub fn is_settled(&self) -> bool {
        let (owners, inner) = (self.peers.owners(), self.inner.lock());
        !inner.eligible.is_empty() && inner.intended().all(|(node_id, slots)| *slots == self.slots_of(&owners, node_id))
    }

    /// The slots that a member of the view owns.
    fn slots_of(&self, owners: &Owners, node_id: &str) -> SlotSet {
        let member = self.peers.index_of(node_id).map(Owner::Member);
        owners.slots(|owner, _| Some(owner) == member)
    }

    /// Claims the slots that this node should own, and reminds other members of the slots that they should claim.
    pub async fn tick(self: &Arc<Self>) {
        // Scan all slots only after a change, and periodically.
        let due = {
            let inner = self.inner.lock();
            let every = if inner.in_place { IDLE_SCAN_EVERY } else { SCAN_EVERY };
            inner.stale || inner.scanned_at.elapsed() >= every
        };
        if due && !self.claiming.swap(true, Ordering::AcqRel) {
            {
                let mut inner = self.inner.lock();
                inner.in_place &= !inner.stale;
                (inner.stale, inner.scanned_at) = (false, Instant::now());
            }
            let settled = self.acquire().await;
            self.unclaim();
            self.inner.lock().stale |= !settled;
            self.claiming.store(false, Ordering::Release);
        }
        self.remind();
    }

    /// Ends a claim that has taken no slot. Its fences would keep an owner that has returned from its lease.
    fn unclaim(&self) {
        if std::mem::take(&mut self.inner.lock().claimed).is_empty() {
            return;
        }
        let view = self.peers.view();
        for member in self.peers.consulted(&view).iter().filter(|member| Standing::is_in(member.info.protocol)) {
            _ = self.peers.send(&member.info.node_id, Request::Unclaim);
        }
    }

    /// Runs one round of claims. Returns `false` if another round is needed.
    async fn acquire(self: &Arc<Self>) -> bool {
        let view = self.peers.view();
        self.inner.lock().is_claim_void = false;
        let slots = self.to_claim();
        if slots.is_empty() {
            return self.end_claims(&view);
        }
        let table = self.peers.table();
        // Fetch large values before a handover, while the old owner can still serve them.
        let with_other_owner = self.peers.owners().slots(|owner, _| table.is_present(owner) && !table.is_self(owner));
        self.prefetch_bytes(&slots.and(&with_other_owner)).await;
        let before = self.peers.owners();
        let mut fenced_ms = self.peers.since_boot_ms();
        self.inner.lock().claimed.clone_from(&slots);
        let claims = self.claim_from_all(&view, &slots).await;
        let slots = self.granted(slots, &claims);
        if slots.is_empty() {
            return false;
        }
        let orphans = !slots.is_subset(&claims.released);
        let mut sure = true;
        if orphans {
            let Some(has_all) = self.collect_fenced(&view, &claims, &slots, &mut fenced_ms).await else {
                return false;
            };
            sure = has_all;
        }
        let Some(index) = table.self_index() else { return false };
        let slots = slots.and(&self.still_free(&view, &claims, &before));
        let known = claims.term.max(self.peers.highest_term(&slots));
        let is_takeover = orphans && sure;
        let occasion = match (orphans, sure) {
            (false, _) => Occasion::Handover,
            (true, true) => Occasion::Takeover,
            (true, false) => Occasion::ProvisionalTakeover,
        };
        let term = self.next_term(occasion, known);
        if is_takeover && !slots.is_empty() && !self.announce_to_quorum(&view, &claims.answered, &slots, term).await {
            return false;
        }
        let slots = slots.and(&self.still_free(&view, &claims, &before));
        if slots.is_empty() {
            return false;
        }
        // Include members that joined meanwhile: when they connected, these slots were not announced yet.
        let view = self.peers.view();
        // If this node was paused during the claim, another node may have taken the slots long ago.
        sure &= self.peers.lease_left_ms() != 0 && (!orphans || self.peers.since_boot_ms() - fenced_ms < FENCE_MS);
        self.note_taken(&slots, sure);
        for (owner, _, slots) in self.peers.owners().among(&slots) {
            self.peers.replace_owner(&slots, owner, index, term);
        }
        if sure {
            self.peers.lease().hidden.settle(&slots);
        }
        self.replicator.publish_witness();
        tracing::info!(slots = slots.len(), term = term.count(), "took ownership of slots");
        for member in view.others() {
            self.announce(&member.info.node_id, &slots, term);
        }
        // A host may have missed keys while the slots moved, so `adopt_keys` compares every key with all hosts.
        self.peers.changed.notify_waiters();
        self.adopt_keys(&slots, term, sure).await;
        self.fetch_missing_values();
        false
    }

    /// The slots that this node may still take. It has made its claim in `view`, when the table was as `before`.
    fn still_free(&self, view: &View, claims: &Claims, before: &Owners) -> SlotSet {
        let inner = self.inner.lock();
        if inner.is_claim_void {
            return SlotSet::new();
        }
        // A slot may now be intended for another node.
        let mut free = inner.to_own.clone();
        // A released slot has no other owner. Unless this node takes it and hands it on, it needs a takeover.
        if !self.closed.load(Ordering::Acquire) {
            free.add(&claims.released);
        }
        // An owner may have returned, and hold the lease.
        let is_back = |index: u16| {
            let cell = self.peers.table().member(index);
            cell.is_present() && view.member(&cell.node_id.get()).is_none()
        };
        free.remove(&self.slots_of_any(is_back));
        // Another node may have announced a slot.
        free.and(&self.peers.owners().unchanged_since(before))
    }

    /// The slots with another owner than this node that matches `pick`, in the table or hidden.
    fn slots_of_any(&self, pick: impl Fn(u16) -> bool) -> SlotSet {
        let mut slots = self.peers.owners().slots(|owner, _| self.peers.table().other(owner).is_some_and(&pick));
        self.peers.lease().hidden.iter().filter(|(owner, _)| pick(*owner)).for_each(|(_, hidden)| slots.add(hidden));
        slots
    }

    /// There is no slot to claim. Returns `false` if the end of another node's lease may bring some.
    fn end_claims(&self, view: &View) -> bool {
        let is_final = {
            let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
            lease.just_gone(now_ms).next().is_none() && lease.knows_all_holders(now_ms)
        };
        let mut inner = self.inner.lock();
        inner.silent_since = None;
        if is_final && view.quorum && inner.is_eligible && !self.holds_provisional() {
            inner.holders.forget_former_sets();
            inner.counted_as_lost = SlotSet::new();
        }
        is_final
    }

    /// The term of a claim: above `known`, and above the spent terms.
    fn next_term(&self, occasion: fn(Claimant) -> Occasion, known: Term) -> Term {
        let mut inner = self.inner.lock();
        let claimant = Claimant { origin: self.store.origin(), spent: inner.spent_term };
        let term = term::choose(occasion(claimant), known);
        inner.highest_term = inner.highest_term.max(term);
        term
    }

    /// Records that this node takes `slots`. Unless it is `sure` that it has their newest state, they are provisional
    /// and the node gives up the lease.
    fn note_taken(&self, slots: &SlotSet, sure: bool) {
        self.store.annex().allowances.reserve.clear();
        self.replicator.forget_witnesses();
        self.note_borrowed(slots);
        let mut inner = self.inner.lock();
        inner.silent_since = None;
        inner.has_abandoned_slots = false;
        inner.claimed = SlotSet::new();
        inner.contested.remove(slots);
        self.set_provisional(slots, !sure);
        if !sure {
            // PHP threads must see this now, not at the next renewal.
            self.peers.lease().lose();
            self.peers.table().revoke_lease();
        }
    }

    /// Valid only for the slots that this node holds.
    fn provisional(&self) -> SlotSet {
        SlotSet::from(&self.store.annex().provisional)
    }

    fn set_provisional(&self, slots: &SlotSet, are_provisional: bool) {
        let (marked, bits) = (self.provisional(), &self.store.annex().provisional);
        let changed = if are_provisional { slots.minus(&marked) } else { slots.and(&marked) };
        changed.iter().for_each(|slot| bits.set(slot, are_provisional));
    }

    /// The slots to claim. Those whose owner is gone, but whose lease may still run, are left out.
    fn to_claim(&self) -> SlotSet {
        let table = self.peers.table();
        let (may_hold_lease, knows_all): (Vec<u16>, bool) = {
            let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
            let just_gone = lease.just_gone(now_ms).filter_map(|node_id| table.index_of(node_id));
            (just_gone.collect(), lease.knows_all_holders(now_ms))
        };
        let mut inner = self.inner.lock();
        let outdated =
            if std::mem::take(&mut inner.must_claim_again) { SlotSet::all() } else { self.peers.outranked_slots() };
        inner.contested.add(&outdated);
        inner.contested = inner.contested.and(&self.peers.held());
        let mut slots = self.peers.owners().slots(|owner, term| match owner {
            _ if table.is_self(owner) => term <= inner.spent_term,
            Owner::Member(index) => !may_hold_lease.contains(&index),
            Owner::Nobody => knows_all,
            Owner::Frozen => false,
        });
        slots.add(&inner.contested.and(&self.peers.owned()));
        slots.and(&inner.to_own)
    }

    /// Asks every member to release the slots.
    async fn claim_from_all(&self, view: &View, slots: &SlotSet) -> Claims {
        let ranges = &slots.ranges();
        let (mut claims, mut asked) = (Claims::default(), tokio::task::JoinSet::new());
        let mut awaited = BTreeMap::new();
        // A client owns nothing, but it may be the only node that remembers a killed owner's term.
        let contested = !self.inner.lock().contested.is_empty();
        let asks_clients = contested || slots.overlaps(&self.peers.owners().slots(|_, term| term == Term::NONE));
        let clients = view.members.iter().filter(|member| asks_clients && member.info.client && !member.is_me);
        for member in self.peers.consulted(view).into_iter().chain(clients) {
            let synced_to = self.replicator.synced_to(&member.info.node_id, member.info.generation, ranges);
            // A joining member sends no batches, and may be waiting for this claim to give it a quorum.
            if synced_to.is_none() && !member.info.client && member.phase != Phase::Joining {
                claims.silent.push(member.info.node_id.clone());
                claims.unsynced.push(member.info.node_id.clone());
                continue;
            }
            let (peers, node_id) = (self.peers.clone(), member.info.node_id.clone());
            let request = Request::Claim { slots: ranges.to_vec(), synced_to: synced_to.unwrap_or(0) };
            awaited.insert(node_id.clone(), member.phase);
            asked.spawn(async move {
                let answer = peers.ask(&node_id, request, CLAIM_TIMEOUT).await;
                (node_id, answer, synced_to.is_some())
            });
        }
        while let Some(Ok((node_id, answer, has_its_keys))) = asked.join_next().await {
            awaited.remove(&node_id);
            let is_client = view.member(&node_id).is_some_and(|member| member.info.client);
            match answer {
                Ok(Response::Claimed { term, .. }) if is_client => {
                    claims.term = claims.term.max(term);
                    // Its copies may be the newest only if it has seen an owner.
                    claims.answered.extend((contested || term != Term::NONE).then_some(node_id));
                }
                Ok(Response::NotOwner { term, .. }) if is_client => claims.term = claims.term.max(term),
                _ if is_client => {}
                Ok(Response::Claimed { term, released, owners }) => {
                    claims.term = claims.term.max(term);
                    claims.others.extend(owners);
                    if has_its_keys {
                        claims.released.add(&SlotSet::of(&released));
                    }
                    claims.answered.push(node_id);
                }
                Ok(Response::NotOwner { term, .. }) => {
                    claims.term = claims.term.max(term);
                    claims.kept = true;
                }
                Ok(_) => claims.kept = true,
                Err(_) => claims.silent.push(node_id),
            }
            // Released slots have no owner meanwhile, and a host that is gone may be switched off.
            if awaited.values().all(|phase| *phase == Phase::Gone) && slots.is_subset(&claims.released) {
                break;
            }
        }
        // An owner that a reply names must agree too. If only this node cannot reach it, it may still hold the lease.
        claims.kept |= claims.others.iter().any(|owner| !claims.answered.contains(owner) && !view.is_me(owner));
        claims
    }

    /// The slots that these replies allow this node to take. A released slot is always granted, the others only if no
    /// member keeps any. A silent member blocks them for [`SILENCE_TIMEOUT`]. After that it blocks only its own slots
    /// and the contested ones, because the table does not name their second owner.
    fn granted(&self, slots: SlotSet, claims: &Claims) -> SlotSet {
        let view = self.peers.view();
        let has_quorum = view.voters.is_quorum(|node_id| view.is_me(node_id) || claims.has_agreed(node_id));
        let risks_lease = !has_quorum && self.store.holds_lease();
        let timeout = if risks_lease { LATE_QUORUM_TIMEOUT } else { SILENCE_TIMEOUT };
        let (waits, contested) = {
            let mut inner = self.inner.lock();
            if claims.silent.is_empty() {
                inner.silent_since = None;
                (false, SlotSet::new())
            } else {
                let waits = inner.silent_since.get_or_insert_with(Instant::now).elapsed() < timeout;
                (waits, inner.contested.clone())
            }
        };
        if claims.kept || waits {
            return slots.and(&claims.released);
        }
        let mut theirs = contested;
        let mut may_hold_lease: Vec<u16> = claims.silent.iter().filter_map(|it| self.peers.index_of(it)).collect();
        {
            let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
            // An owner can leave the view while the claim waits for it.
            may_hold_lease.extend(lease.just_gone(now_ms).filter_map(|node_id| self.peers.table().index_of(node_id)));
            if !lease.knows_all_holders(now_ms) {
                theirs.add(lease.hidden.unsettled());
            }
        }
        theirs.add(&self.slots_of_any(|index| may_hold_lease.contains(&index)));
        slots.minus(&theirs.minus(&claims.released))
    }

    /// The owners of `slots` other than this node and `claimant`, in two lists. Those in the first may hold the lease,
    /// because they are in the view or have only just left it. Those in the second are gone.
    fn other_owners(&self, claimant: &str, slots: &SlotSet) -> (Vec<String>, Vec<String>) {
        let table = self.peers.table();
        let mut owners: BTreeSet<u16> = self.peers.owners().among(slots).filter_map(|it| table.other(it.0)).collect();
        owners.extend(self.peers.lease().hidden.iter().filter(|it| it.1.overlaps(slots)).map(|(owner, _)| owner));
        let possible = self.possible_lease_holders();
        let node_ids = owners.into_iter().map(|index| table.member(index).node_id.get());
        node_ids.filter(|node_id| node_id != claimant).partition(|node_id| possible.contains(node_id))
    }

    fn possible_lease_holders(&self) -> BTreeSet<String> {
        let view = self.peers.view();
        self.peers.lease().possible_holders(&view, self.peers.since_boot_ms())
    }

    /// See [`Store::settle_from`]. In a very large store it ends early, or the claim would time out.
    async fn settle_expired_counters(&self) {
        let deadline = Instant::now() + CLAIM_TIMEOUT - FLUSH_TIMEOUT;
        let mut cursor = 0;
        while let Some(next) = self.store.settle_from(cursor).filter(|_| Instant::now() < deadline) {
            cursor = next;
            tokio::task::yield_now().await;
        }
    }

    /// Serves a claim. If `peer` should own the slots, freezes this node's part of them, flushes it and releases it.
    /// The reply to a claim without slots names every node that may hold the lease.
    pub async fn hand_over(self: Arc<Self>, peer: Peer, ranges: Vec<SlotRange>, synced_to: u64) -> Response {
        if ranges.is_empty() {
            let view = self.peers.view();
            let is_client = |node_id: &String| view.member(node_id).is_some_and(|member| member.info.client);
            let owners = self.possible_lease_holders().into_iter().filter(|node_id| !is_client(node_id)).collect();
            return Response::Claimed { term: Term::NONE, released: Vec::new(), owners };
        }
        let table = self.peers.table();
        let slots = SlotSet::of(&ranges);
        if slots.overlaps(&self.peers.owned()) {
            self.settle_expired_counters().await;
        }
        let me = self.peers.view().me().info.node_id.clone();
        let term = self.peers.highest_term(&slots).max(self.inner.lock().spent_term);
        let now_ms = self.peers.since_boot_ms();
        let knows_all = self.peers.lease().knows_all_holders(now_ms);
        let is_untraced = !knows_all && slots.overlaps(self.peers.lease().hidden.unsettled());
        let is_in_doubt = |owner, _| owner == Owner::Frozen || owner == Owner::Nobody && !knows_all;
        // A client with a snapshot refuses pulls until the cluster runs, so the takeover must not wait for its copies.
        let is_waiting_client =
            self.peers.view().me().info.client && self.store.annex().position.wake() == WakeState::Waiting;
        if is_waiting_client || is_untraced || slots.overlaps(&self.peers.owners().slots(is_in_doubt)) {
            return Response::NotOwner { owner: None, term };
        }
        let mine = slots.and(&self.peers.owned());
        {
            let inner = self.inner.lock();
            // If this node should own one of the slots, it may be claiming it right now. Two concurrent claims must not
            // both succeed.
            let ours = slots.overlaps(&inner.to_own) || slots.overlaps(&inner.claimed);
            let are_theirs = inner.intended().any(|(node_id, all)| *node_id == peer.node_id && mine.is_subset(all));
            if ours || !mine.is_empty() && !are_theirs || mine.overlaps(&inner.resending) {
                return Response::NotOwner { owner: Some(me), term };
            }
        }
        if !mine.is_empty() && !self.replicator.pause_witnesses() {
            return Response::NotOwner { owner: Some(me), term };
        }
        self.name_unwitnessed(&peer.node_id, &slots);
        let (owners, gone) = self.other_owners(&peer.node_id, &slots);
        // If one of these owners returns during the takeover, this node must not vouch for it.
        for (node_id, cell) in gone.iter().filter_map(|node_id| Some((node_id, self.peers.cell(node_id)?))) {
            self.peers.lease().fence(
                node_id,
                cell.generation.load(Ordering::Acquire),
                &peer.node_id,
                peer.stream,
                now_ms,
            );
        }
        let terms = self.peers.owners().by_term(&slots);
        self.peers.lease().agreed.record(&peer.node_id, terms, now_ms);
        if mine.is_empty() {
            return Response::Claimed { term, released: Vec::new(), owners };
        }
        self.peers.assign(&mine, Owner::Frozen);
        // An owner sends no placeholder of its own, so the flush leaves these slots incomplete.
        let incomplete = self.lacking_bytes(&mine).await;
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let flushed = self.replicator.flush_to(&peer.node_id, synced_to, FLUSH_TIMEOUT).await;
        self.replicator.await_frozen_commits(deadline).await;
        let successor = if flushed { self.peers.index_of(&peer.node_id) } else { None };
        let next = match successor.or_else(|| table.self_index()) {
            None => Owner::Nobody,
            Some(_) if successor.is_none() && self.closed.load(Ordering::Acquire) => Owner::Frozen,
            Some(index) => Owner::Member(index),
        };
        // The claimant has reserved nothing for this host in these slots.
        successor.inspect(|index| self.store.annex().allowances.grants[usize::from(*index)].clear());
        // An announcement may have given some to another owner meanwhile.
        let given = mine.and(&self.peers.owners().slots(|owner, _| owner == Owner::Frozen));
        self.peers.assign(&given, next);
        // Other members may have newer copies of a slot that was provisional, contested or without the lease. The reply
        // lists neither these nor incomplete slots as released, so the claimant pulls from all members.
        let mut released = if self.store.holds_lease() { given.clone() } else { SlotSet::new() };
        released.remove(&incomplete);
        released.remove(&self.inner.lock().contested);
        released.remove(&self.provisional());
        self.peers.changed.notify_waiters();
        if successor.is_some() {
            tracing::info!(peer = %peer.node_id, slots = given.len(), "handed slots over");
            self.store.resend_pending(&|key| given.contains(key.slot()));
            Response::Claimed { term, released: released.ranges(), owners }
        } else {
            Response::NotOwner { owner: Some(me), term }
        }
    }
}
