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
mod release;
mod renewal;
pub mod term;
mod unwitnessed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_net::cluster::{Phase, View, Voters};
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::placement::Placement;
use kv_store::record::{Term, WriteId};
use kv_store::segment::annex::SlotBits;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::store::Store;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::term::{Claimant, Occasion};
use crate::hinted_handoff::HintedHandoff;
use crate::lease::FENCE_MS;
use crate::peers::Peers;
use crate::replicator::scope::SlotSet;
use crate::replicator::{Replicator, ranges_of, slots_of};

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
    placement: Option<Placement>,
    eligible: Vec<String>,
    holders: holders::Holders,
    /// The unwitnessed slots of the takeovers that are under way. These can need several attempts.
    counted_as_lost: BTreeSet<u16>,
    /// This member was ejected, and has given up slots whose last changes no other member has acknowledged.
    has_abandoned_slots: bool,
    /// This node's index in `eligible`.
    self_index: Option<u16>,
    /// The highest term that this node has claimed.
    highest_term: Term,
    /// This node owns only in higher terms: it has released its slots up to this one, or a dead quorum may have used it.
    spent_term: Term,
    /// A quorum of the voters has been replaced.
    has_lost_quorum: bool,
    /// When all voters have been replaced, the set is empty again.
    has_had_voters: bool,
    /// The voters of the last view, if this node was one of them and had no quorum.
    out_of_reach: Option<Voters>,
    /// Slots of this node that need a new claim, because another node owns them too or a higher term exists.
    contested: BTreeSet<u16>,
    /// The slots whose keys this node is still resending. A peer may lack those, although it has every batch.
    resending: BTreeSet<u16>,
    /// The slots of the claim that is under way, in ascending order.
    claimed: Vec<u16>,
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

/// The members' combined replies to a claim.
#[derive(Default)]
struct Claims {
    /// Largest term that any of them knows.
    term: Term,
    /// Slots that their owner handed over with all their data. The other slots need a takeover.
    released: BTreeSet<u16>,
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
            placement: None,
            eligible: Vec::new(),
            holders: holders::Holders::default(),
            counted_as_lost: BTreeSet::new(),
            has_abandoned_slots: false,
            self_index: None,
            highest_term: Term::NONE,
            spent_term: Term::NONE,
            has_lost_quorum: false,
            has_had_voters: false,
            out_of_reach: None,
            contested: BTreeSet::new(),
            resending: BTreeSet::new(),
            claimed: Vec::new(),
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
        inner.has_had_voters |= !view.voters.names().is_empty();
        let has_lost_quorum = inner.has_had_voters && !view.voters.is_quorum(|_| true);
        // The quorum that this node could not reach has left, or was forgotten.
        let stays =
            |voter: &str| view.voters.any(|it| it == voter) && view.member(voter).is_some_and(|it| !it.phase.leaves());
        let is_forgotten = |old: Voters| view.quorum && !old.is_quorum(stays);
        let has_forgotten_quorum = inner.out_of_reach.take().is_some_and(is_forgotten) && !inner.has_lost_quorum;
        inner.out_of_reach = (!view.quorum && view.voters.any(|voter| view.is_me(voter))).then(|| view.voters.clone());
        if !std::mem::replace(&mut inner.has_lost_quorum, has_lost_quorum) && has_lost_quorum || has_forgotten_quorum {
            let known = self.peers.highest_term(&(0..SLOTS as u16).collect::<Vec<_>>());
            inner.spent_term = term::choose(Occasion::LostQuorum { spent: inner.spent_term }, known);
        }
        let eligible: Vec<String> = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
        if eligible != inner.eligible || inner.placement.is_none() {
            inner.placement = Some(inner.placement.take().unwrap_or_default().with_members(&eligible));
            inner.self_index = eligible.iter().position(|node_id| view.is_me(node_id)).map(|at| at as u16);
            inner.eligible = eligible;
            let is_orphan = |slot: &u16| self.peers.other_owner(*slot).is_some() && !self.has_owner(*slot);
            let is_eligible = inner.self_index.is_some();
            let orphans: Vec<u16> = (0..SLOTS as u16).filter(|slot| is_eligible && is_orphan(slot)).collect();
            self.replicator.survey_ahead(&SlotSet::of(&ranges_of(&orphans)));
        }
    }

    /// Whether this node should own `slot`.
    fn should_own(inner: &OwnershipState, slot: u16) -> bool {
        inner.self_index.is_some()
            && inner.placement.as_ref().is_some_and(|placement| placement.owner(slot) == inner.self_index)
    }

    /// The node id of the member that should own `slot`.
    fn wanted(inner: &OwnershipState, slot: u16) -> Option<&str> {
        inner.placement.as_ref()?.owner_id(slot)
    }

    /// Whether this node owns any slot, or is handing one over.
    pub fn holds_any(&self) -> bool {
        (0..SLOTS as u16).any(|slot| self.peers.table().holds(slot))
    }

    /// Whether the last writes of some slot would end with this node.
    pub fn would_abandon_slots(&self) -> bool {
        self.holds_any() || self.is_claiming() || self.inner.lock().has_abandoned_slots
    }

    /// Whether this node holds a slot without having pulled the copies of a quorum.
    pub fn holds_provisional(&self) -> bool {
        self.provisional().slots().any(|slot| self.peers.table().holds(slot))
    }

    /// Freezes this node's remaining slots for good, because later writes would be lost with the segment.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.freeze_all();
    }

    /// Freezes the slots that this node owns, and returns whether there were any.
    fn freeze_all(&self) -> bool {
        let table = self.peers.table();
        let owned = (0..SLOTS as u16).filter(|slot| table.owns(*slot));
        owned.map(|slot| table.set_owner(slot, Owner::Frozen, table.term(slot))).count() != 0
    }

    /// Whether a claim is under way that may give this node slots.
    pub fn is_claiming(&self) -> bool {
        !self.inner.lock().claimed.is_empty()
    }

    /// Whether every slot is where it should be, as far as this node knows.
    pub fn is_settled(&self) -> bool {
        let table = self.peers.table();
        let inner = self.inner.lock();
        let indexes: Vec<Option<u16>> = inner.eligible.iter().map(|node_id| self.peers.index_of(node_id)).collect();
        let wanted = |slot| indexes[usize::from(inner.placement.as_ref()?.owner(slot)?)];
        (0..SLOTS as u16).all(|slot| match table.owner(slot) {
            Owner::Member(index) => wanted(slot) == Some(index),
            Owner::Nobody | Owner::Frozen => false,
        })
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
            self.inner.lock().claimed.clear();
            self.inner.lock().stale |= !settled;
            self.claiming.store(false, Ordering::Release);
        }
        self.remind();
    }

    /// Runs one round of claims. Returns `false` if another round is needed.
    async fn acquire(self: &Arc<Self>) -> bool {
        let view = self.peers.view();
        self.inner.lock().is_claim_void = false;
        let slots = self.to_claim();
        if slots.is_empty() {
            return self.end_claims(&view);
        }
        let ranges = ranges_of(&slots);
        // Fetch large values before a handover, while the old owner can still serve them.
        let handovers: BTreeSet<u16> = slots.iter().copied().filter(|slot| self.has_owner(*slot)).collect();
        self.prefetch_bytes(&handovers).await;
        let owners: BTreeMap<u16, (Owner, Term)> =
            slots.iter().map(|slot| (*slot, self.peers.table().ownership(*slot))).collect();
        let mut fenced_ms = self.peers.since_boot_ms();
        self.inner.lock().claimed.clone_from(&slots);
        let claims = self.claim_from_all(&view, &ranges).await;
        let slots = self.granted(slots, &claims);
        if slots.is_empty() {
            return false;
        }
        let ranges = ranges_of(&slots);
        let orphans = slots.iter().any(|slot| !claims.released.contains(slot));
        let mut sure = true;
        if orphans {
            let Some(has_all) = self.collect_fenced(&view, &claims, &ranges, &mut fenced_ms).await else {
                return false;
            };
            sure = has_all;
        }
        let table = self.peers.table();
        let Some(index) = table.self_index() else { return false };
        // The view may have changed meanwhile. A slot may now be intended for another node, or its owner may have
        // returned and hold the lease.
        let is_back = |slot: u16| {
            let lease = self.peers.lease();
            let mut owners = lease.hidden.of(slot).chain(self.peers.other_owner(slot)).map(|owner| table.member(owner));
            owners.any(|cell| cell.is_present() && view.member(&cell.node_id.get()).is_none())
        };
        // Another node may also have announced the slot.
        let has_changed = |slot: u16| owners.get(&slot) != Some(&table.ownership(slot));
        // A released slot has no other owner. Unless this node takes it and hands it on, it needs a takeover.
        let is_left_to_it = |slot: &u16| claims.released.contains(slot) && !self.closed.load(Ordering::Acquire);
        let is_void = || self.inner.lock().is_claim_void;
        let may_take = |slot: &u16| {
            !is_void()
                && (is_left_to_it(slot) || Self::should_own(&self.inner.lock(), *slot))
                && !is_back(*slot)
                && !has_changed(*slot)
        };
        let mut slots: Vec<u16> = slots.into_iter().filter(may_take).collect();
        let known = claims.term.max(self.peers.highest_term(&slots));
        let is_takeover = orphans && sure;
        let occasion = match (orphans, sure) {
            (false, _) => Occasion::Handover,
            (true, true) => Occasion::Takeover,
            (true, false) => Occasion::ProvisionalTakeover,
        };
        let term = self.next_term(occasion, known);
        if is_takeover
            && !slots.is_empty()
            && !self.announce_to_quorum(&view, &claims.answered, &ranges_of(&slots), term).await
        {
            return false;
        }
        slots.retain(may_take);
        if slots.is_empty() {
            return false;
        }
        let ranges = ranges_of(&slots);
        // Include members that joined meanwhile: when they connected, these slots were not announced yet.
        let view = self.peers.view();
        // If this node was paused during the claim, another node may have taken the slots long ago.
        sure &= self.peers.lease_left_ms() != 0 && (!orphans || self.peers.since_boot_ms() - fenced_ms < FENCE_MS);
        self.note_taken(&slots, sure);
        for slot in &slots {
            self.peers.replace_owner(*slot, index, term);
            if sure {
                self.peers.lease().hidden.settle(*slot);
            }
        }
        self.replicator.publish_witness();
        tracing::info!(slots = slots.len(), term = term.count(), "took ownership of slots");
        for member in view.members.iter().filter(|member| !member.is_me) {
            self.announce(&member.info.node_id, &ranges, term);
        }
        // A host may have missed keys while the slots moved, so `adopt_keys` compares every key with all hosts.
        self.peers.changed.notify_waiters();
        self.adopt_keys(&slots, term, sure).await;
        self.fetch_missing_values();
        false
    }

    /// There is no slot to claim. Returns `false` if the end of another node's lease may bring some.
    fn end_claims(&self, view: &View) -> bool {
        let is_final = {
            let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
            lease.just_gone(now_ms).next().is_none() && lease.knows_all_holders(now_ms)
        };
        let mut inner = self.inner.lock();
        inner.silent_since = None;
        if is_final && view.quorum && inner.self_index.is_some() && !self.holds_provisional() {
            inner.holders.forget_former_sets();
            inner.counted_as_lost.clear();
        }
        is_final
    }

    /// The term of a claim: above `known`, and above the spent terms.
    fn next_term(&self, occasion: fn(Claimant) -> Occasion, known: Term) -> Term {
        let mut inner = self.inner.lock();
        let claimant = Claimant { origin: self.store.segment().origin(), spent: inner.spent_term };
        let term = term::choose(occasion(claimant), known);
        inner.highest_term = inner.highest_term.max(term);
        term
    }

    /// Records that this node takes `slots`. Unless it is `sure` that it has their newest state, they are provisional
    /// and the node gives up the lease.
    fn note_taken(&self, slots: &[u16], sure: bool) {
        self.store.segment().annex().allowances.reserve.clear();
        self.replicator.forget_witnesses();
        let mut inner = self.inner.lock();
        inner.silent_since = None;
        inner.has_abandoned_slots = false;
        inner.claimed.clear();
        for slot in slots {
            inner.contested.remove(slot);
            self.provisional().set(*slot, !sure);
        }
        if !sure {
            // PHP threads must see this now, not at the next renewal.
            self.peers.lease().lose();
            self.peers.table().revoke_lease();
        }
    }

    /// Valid only for the slots that this node holds.
    fn provisional(&self) -> &SlotBits {
        &self.store.segment().annex().provisional
    }

    /// Whether a member of the view other than this node owns `slot`.
    fn has_owner(&self, slot: u16) -> bool {
        self.peers.other_owner(slot).is_some_and(|index| self.peers.table().member(index).is_present())
    }

    /// The slots to claim. Those whose owner is gone, but whose lease may still run, are left out.
    fn to_claim(&self) -> Vec<u16> {
        let table = self.peers.table();
        let (may_hold_lease, knows_all): (Vec<u16>, bool) = {
            let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
            let just_gone = lease.just_gone(now_ms).filter_map(|node_id| table.index_of(node_id));
            (just_gone.collect(), lease.knows_all_holders(now_ms))
        };
        let mut inner = self.inner.lock();
        inner.contested.extend(self.peers.outranked_slots());
        inner.contested.retain(|slot| self.peers.table().holds(*slot));
        let mut slots = Vec::new();
        for slot in 0..SLOTS as u16 {
            if !Self::should_own(&inner, slot) {
                continue;
            }
            match table.owner(slot) {
                owner if table.is_self(owner) => {
                    if inner.contested.contains(&slot) || table.term(slot) <= inner.spent_term {
                        slots.push(slot);
                    }
                }
                Owner::Member(index) if may_hold_lease.contains(&index) => {}
                Owner::Nobody if !knows_all => {}
                Owner::Frozen => {}
                Owner::Member(_) | Owner::Nobody => slots.push(slot),
            }
        }
        slots
    }

    /// Asks every member to release the slots.
    async fn claim_from_all(&self, view: &View, ranges: &[SlotRange]) -> Claims {
        let (mut claims, mut asked) = (Claims::default(), tokio::task::JoinSet::new());
        let mut awaited = BTreeMap::new();
        // A client owns nothing, but it may be the only node that remembers a killed owner's term.
        let contested = !self.inner.lock().contested.is_empty();
        let asks_clients =
            contested || ranges.iter().flat_map(slots_of).any(|slot| self.peers.table().term(slot) == Term::NONE);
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
                    claims.released.extend(released.iter().filter(|_| has_its_keys).flat_map(slots_of));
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
            let is_handed_over = || ranges.iter().flat_map(slots_of).all(|slot| claims.released.contains(&slot));
            if awaited.values().all(|phase| *phase == Phase::Gone) && is_handed_over() {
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
    fn granted(&self, slots: Vec<u16>, claims: &Claims) -> Vec<u16> {
        let view = self.peers.view();
        let has_quorum = view.voters.is_quorum(|node_id| view.is_me(node_id) || claims.has_agreed(node_id));
        let risks_lease = !has_quorum && self.peers.table().holds_lease(self.store.clock().now_ms());
        let timeout = if risks_lease { LATE_QUORUM_TIMEOUT } else { SILENCE_TIMEOUT };
        let (waits, contested) = {
            let mut inner = self.inner.lock();
            if claims.silent.is_empty() {
                inner.silent_since = None;
                (false, BTreeSet::new())
            } else {
                let waits = inner.silent_since.get_or_insert_with(Instant::now).elapsed() < timeout;
                (waits, inner.contested.clone())
            }
        };
        let silent: Vec<u16> = claims.silent.iter().filter_map(|node_id| self.peers.index_of(node_id)).collect();
        let table = self.peers.table();
        let (lease, now_ms) = (self.peers.lease(), self.peers.since_boot_ms());
        let just_gone: Vec<u16> = lease.just_gone(now_ms).filter_map(|node_id| table.index_of(node_id)).collect();
        // An owner can leave the view while the claim waits for it.
        let may_hold_lease = |index: u16| silent.contains(&index) || just_gone.contains(&index);
        let may_hide_holder = |slot: u16| {
            lease.hidden.of(slot).any(may_hold_lease)
                || lease.hidden.is_unsettled(slot) && !lease.knows_all_holders(now_ms)
        };
        let free = |slot: &u16| {
            let owner_is_silent = matches!(table.owner(*slot), Owner::Member(index) if may_hold_lease(index));
            let theirs = owner_is_silent || contested.contains(slot) || may_hide_holder(*slot);
            claims.released.contains(slot) || !claims.kept && !waits && !theirs
        };
        slots.into_iter().filter(free).collect()
    }

    /// The owners of `slots` other than this node and `claimant`, in two lists. Those in the first may hold the lease,
    /// because they are in the view or have only just left it. Those in the second are gone.
    fn other_owners(&self, claimant: &str, slots: &[u16]) -> (Vec<String>, Vec<String>) {
        let table = self.peers.table();
        let mut owners = self.hidden_owners(slots);
        owners.extend(slots.iter().filter_map(|slot| self.peers.other_owner(*slot)));
        let possible = self.possible_lease_holders();
        let node_ids = owners.into_iter().map(|index| table.member(index).node_id.get());
        node_ids.filter(|node_id| node_id != claimant).partition(|node_id| possible.contains(node_id))
    }

    fn hidden_owners(&self, slots: &[u16]) -> BTreeSet<u16> {
        let lease = self.peers.lease();
        slots.iter().flat_map(|slot| lease.hidden.of(*slot)).collect()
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
        if ranges.iter().flat_map(slots_of).any(|slot| table.owns(slot)) {
            self.settle_expired_counters().await;
        }
        let me = self.peers.view().me().info.node_id.clone();
        let slots: Vec<u16> = ranges.iter().flat_map(slots_of).collect();
        let term = self.peers.highest_term(&slots).max(self.inner.lock().spent_term);
        let now_ms = self.peers.since_boot_ms();
        let knows_all = self.peers.lease().knows_all_holders(now_ms);
        let is_untraced =
            |slot: u16| table.owner(slot) == Owner::Nobody || self.peers.lease().hidden.is_unsettled(slot);
        // A client with a snapshot refuses pulls until the cluster runs, so the takeover must not wait for its copies.
        let is_waiting_client =
            self.peers.view().me().info.client && self.store.segment().annex().position.wake() == WakeState::Waiting;
        if is_waiting_client
            || slots.iter().any(|slot| table.owner(*slot) == Owner::Frozen || !knows_all && is_untraced(*slot))
        {
            return Response::NotOwner { owner: None, term };
        }
        let mine: Vec<u16> = slots.iter().copied().filter(|slot| self.peers.table().owns(*slot)).collect();
        {
            let inner = self.inner.lock();
            // If this node should own one of the slots, it may be claiming it right now. Two concurrent claims must not
            // both succeed.
            let ours =
                slots.iter().any(|slot| Self::should_own(&inner, *slot) || inner.claimed.binary_search(slot).is_ok());
            let others = mine.iter().any(|slot| Self::wanted(&inner, *slot) != Some(peer.node_id.as_str()));
            if ours || others || mine.iter().any(|slot| inner.resending.contains(slot)) {
                return Response::NotOwner { owner: Some(me), term };
            }
        }
        if !mine.is_empty() && !self.replicator.pause_witnesses() {
            return Response::NotOwner { owner: Some(me), term };
        }
        self.name_unwitnessed(&peer.node_id, slots.iter().copied());
        let (owners, gone) = self.other_owners(&peer.node_id, &slots);
        // If one of these owners returns during the takeover, this node must not vouch for it.
        for (node_id, cell) in gone.iter().filter_map(|node_id| Some((node_id, self.peers.cell(node_id)?))) {
            self.peers.lease().fence(node_id, cell.generation.load(Ordering::Acquire), &peer.node_id, now_ms);
        }
        let terms = slots.iter().map(|slot| (*slot, table.term(*slot))).collect();
        self.peers.lease().agreed.record(&peer.node_id, terms, now_ms);
        if mine.is_empty() {
            return Response::Claimed { term, released: Vec::new(), owners };
        }
        for slot in &mine {
            table.set_owner(*slot, Owner::Frozen, table.term(*slot));
        }
        // An owner sends no placeholder of its own, so the flush leaves these slots incomplete.
        let incomplete = self.lacking_bytes(&mine).await;
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (flushed, foreign) = self.replicator.flush_to(&peer.node_id, synced_to, FLUSH_TIMEOUT).await;
        self.handoff.take(foreign);
        self.replicator.await_frozen_commits(deadline).await;
        let successor = if flushed { self.peers.index_of(&peer.node_id) } else { None };
        let next = match successor.or_else(|| table.self_index()) {
            None => Owner::Nobody,
            Some(_) if successor.is_none() && self.closed.load(Ordering::Acquire) => Owner::Frozen,
            Some(index) => Owner::Member(index),
        };
        // The claimant has reserved nothing for this host in these slots.
        successor.inspect(|index| self.store.segment().annex().allowances.grants[usize::from(*index)].clear());
        // An announcement may have given some to another owner meanwhile.
        let released: Vec<u16> = mine.into_iter().filter(|slot| table.owner(*slot) == Owner::Frozen).collect();
        for slot in &released {
            table.set_owner(*slot, next, table.term(*slot));
        }
        // Other members may have newer copies of a slot that was provisional, contested or without the lease. The reply
        // lists neither these nor incomplete slots as released, so the claimant pulls from all members.
        let stale = !table.holds_lease(self.store.clock().now_ms());
        let contested = self.inner.lock().contested.clone();
        let (unsure, released): (Vec<u16>, Vec<u16>) = released.into_iter().partition(|slot| {
            stale || incomplete.contains(slot) || contested.contains(slot) || self.provisional().contains(*slot)
        });
        self.peers.changed.notify_waiters();
        if successor.is_some() {
            tracing::info!(peer = %peer.node_id, slots = released.len() + unsure.len(), "handed slots over");
            Response::Claimed { term, released: ranges_of(&released), owners }
        } else {
            Response::NotOwner { owner: Some(me), term }
        }
    }
}
