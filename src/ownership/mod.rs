//! Slot ownership. Placement names the intended owner, and claims make it the owner in a new term.
//!
//! A node claims its slots from every live member. In a handover the owner freezes them, sends its last changes and
//! releases them. In a takeover the claimant waits until the dead owner's lease has run out, and merges the members'
//! copies.

mod announce;
mod large_values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::membership::View;
use crate::dataplane::Peer;
use crate::handoff::HintedHandoff;
use crate::peers::{Peers, TAKEOVER_MAX};
use crate::placement::Placement;
use crate::record::{KeyState, term_after};
use crate::replicator::{Pulled, Replicator, ranges_of, slots_of};
use crate::segment::table::{MemberCell, Owner, SLOTS};
use crate::store::Store;
use crate::wire::message::{Request, Response, SlotRange};

/// How long inline operations of a node that is gone may still hold the lease, in milliseconds.
pub const LEASE_MS: u64 = 1_000;

/// When a node has left the view for this long it holds the lease no more. Until then it may: it finds out that
/// it is alone about when others find out that it is gone, but not before, and its lease runs on from there.
const LEASE_OVER_MS: u64 = LEASE_MS + 250;

/// A takeover skips so many terms. Owners that were cut off may have handed slots on while their leases ran out, and
/// their writes in those terms must not outrank confirmed writes.
const TERMS_UNSEEN: u64 = 16;

/// Deadline of one claim at one member.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an owner tries to send its last changes to a claimant.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a member that does not answer claims may hold a takeover up.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Time between two looks at every slot when nothing has changed, and while all are where they should be.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The ownership of slots on this node.
pub struct Ownership {
    store: Store,
    peers: Arc<Peers>,
    replicator: Arc<Replicator>,
    handoff: Arc<HintedHandoff>,
    claiming: AtomicBool,
    /// The node is exiting. Slots that it could not hand over stay frozen.
    closed: AtomicBool,
    /// A task is fetching the missing bytes of this node's keys.
    bringing: AtomicBool,
    inner: Mutex<OwnershipState>,
}

struct OwnershipState {
    /// The intended owner of each slot: computed from `eligible`.
    placement: Option<Placement>,
    eligible: Vec<String>,
    /// This node's place in `eligible`.
    me_at: Option<u16>,
    /// When nodes left the view, in coarse monotonic milliseconds.
    gone: BTreeMap<String, u64>,
    /// Slots of this node that have a rival owner, or a higher term elsewhere.
    contested: BTreeSet<u16>,
    /// Something has changed since the slots were last looked at, and when that was.
    stale: bool,
    looked: Instant,
    /// Nodes that an announcement did not reach.
    unannounced: BTreeSet<String>,
    /// Since when claims meet silence.
    silent_since: Option<Instant>,
    reminded: Instant,
    /// Every slot was where it should be then.
    in_place: bool,
    /// Since when slots that should be others' have had no owner here.
    leaderless_since: Option<Instant>,
    /// When this node last answered each rival owner.
    rivals_answered: BTreeMap<String, Instant>,
    lease: LeaseState,
    /// Slots that were taken over without a quorum that answered: others may have changed them with the cluster's word.
    provisional: BTreeSet<u16>,
}

/// Whether this node may hold the lease for its slots.
#[derive(Default)]
struct LeaseState {
    /// It holds the lease, or did until the lease ran out.
    held: bool,
    /// Every member has accepted its announcement.
    confirmed: bool,
    /// They are being asked.
    asking: bool,
    /// Answers to questions of an earlier round do not count any more.
    round: u64,
}

impl LeaseState {
    fn lose(&mut self) {
        (self.held, self.confirmed, self.round) = (false, false, self.round + 1);
    }
}

/// The members' replies to a claim.
#[derive(Default)]
struct Claims {
    /// Largest term that any of them knows.
    term: u64,
    /// Slots that one of them owned and let go. Any others had no living owner.
    released: BTreeSet<u16>,
    /// Those that own none of the slots now.
    answered: Vec<String>,
    /// A member keeps some of the slots, or names an owner that this node cannot ask.
    kept: bool,
    /// Members that own some by another's word.
    others: BTreeSet<String>,
    /// Those that did not answer, or of which this host does not have everything yet.
    silent: Vec<String>,
    /// The latter of them.
    unsynced: Vec<String>,
}

impl Ownership {
    /// Over this host's store, its peers and the ways its state travels.
    pub fn new(store: Store, peers: Arc<Peers>, replicator: Arc<Replicator>, handoff: Arc<HintedHandoff>) -> Self {
        let inner = OwnershipState {
            placement: None,
            eligible: Vec::new(),
            me_at: None,
            gone: BTreeMap::new(),
            contested: BTreeSet::new(),
            stale: true,
            looked: Instant::now(),
            unannounced: BTreeSet::new(),
            silent_since: None,
            reminded: Instant::now(),
            in_place: false,
            leaderless_since: None,
            rivals_answered: BTreeMap::new(),
            lease: LeaseState::default(),
            provisional: BTreeSet::new(),
        };
        Self {
            store,
            peers,
            replicator,
            handoff,
            claiming: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            bringing: AtomicBool::new(false),
            inner: Mutex::new(inner),
        }
    }

    /// Recomputes the placement if the eligible members have changed.
    pub fn set_view(&self, before: &View, view: &View) {
        let now_ms = self.store.clock().now_ms();
        let mut inner = self.inner.lock();
        for member in before.members.iter().filter(|member| view.member(&member.info.node_id).is_none()) {
            inner.gone.insert(member.info.node_id.clone(), now_ms);
        }
        // One that is not listed may be claimed from: its lease has run out.
        inner.gone.retain(|node_id, gone_ms| view.member(node_id).is_none() && now_ms < *gone_ms + LEASE_OVER_MS);
        inner.unannounced.retain(|node_id| view.member(node_id).is_some());
        inner.rivals_answered.retain(|node_id, _| view.member(node_id).is_some());
        inner.stale = true;
        let eligible: Vec<String> = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
        if eligible != inner.eligible || inner.placement.is_none() {
            inner.placement = Some(Placement::compute(&eligible));
            inner.me_at = eligible.iter().position(|node_id| view.is_me(node_id)).map(|at| at as u16);
            inner.eligible = eligible;
        }
    }

    /// Whether this node should own `slot`.
    fn is_for_me(inner: &OwnershipState, slot: u16) -> bool {
        inner.me_at.is_some() && inner.placement.as_ref().is_some_and(|placement| placement.owner(slot) == inner.me_at)
    }

    /// The intended owner of `slot`.
    fn wanted(inner: &OwnershipState, slot: u16) -> Option<&str> {
        inner.placement.as_ref()?.owner_id(slot)
    }

    /// Whether this node has slots, some of which it may just be handing over.
    pub fn holds_any(&self) -> bool {
        (0..SLOTS as u16).any(|slot| self.holds(slot))
    }

    /// Whether `slot` is this node's, or is just being handed over: only this node freezes slots of its table.
    fn holds(&self, slot: u16) -> bool {
        self.peers.table().owns(slot) || self.peers.table().owner(slot) == Owner::Frozen
    }

    /// Freezes the remaining slots of this node. Later writes would be lost with its segment.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let table = self.peers.table();
        for slot in (0..SLOTS as u16).filter(|slot| self.peers.table().owns(*slot)) {
            table.set_owner(slot, Owner::Frozen, table.term(slot));
        }
    }

    /// Whether every slot is where it should be, as far as this node knows.
    pub fn is_settled(&self) -> bool {
        let table = self.peers.table();
        let inner = self.inner.lock();
        (0..SLOTS as u16).all(|slot| match table.owner(slot) {
            Owner::Member(index) => {
                Self::wanted(&inner, slot).is_some_and(|wanted| self.peers.index_of(wanted) == Some(index))
            }
            Owner::Nobody | Owner::Frozen => false,
        })
    }

    /// Claims the slots that this node should own, and reminds others to claim theirs.
    pub async fn tick(self: &Arc<Self>) {
        // Looking at every slot is for when something has changed, and now and then.
        let due = {
            let inner = self.inner.lock();
            let every = if inner.in_place { LOOK_AGAIN } else { LOOK_EVERY };
            inner.stale || inner.looked.elapsed() >= every
        };
        if due && !self.claiming.swap(true, Ordering::AcqRel) {
            {
                let mut inner = self.inner.lock();
                inner.in_place &= !inner.stale;
                (inner.stale, inner.looked) = (false, Instant::now());
            }
            let settled = self.acquire().await;
            self.inner.lock().stale |= !settled;
            self.claiming.store(false, Ordering::Release);
        }
        self.remind();
        self.repeat_announcements();
    }

    /// `false`: there is more to do, or one of those asked has to be asked again.
    async fn acquire(self: &Arc<Self>) -> bool {
        let view = self.peers.view();
        let slots = self.to_claim();
        if slots.is_empty() {
            let now_ms = self.store.clock().now_ms();
            let mut inner = self.inner.lock();
            inner.silent_since = None;
            inner.gone.retain(|_, gone_ms| now_ms < *gone_ms + LEASE_OVER_MS);
            return inner.gone.is_empty();
        }
        let ranges = ranges_of(&slots);
        // Until this node has the bytes, too, calls are better off with the owner that has them.
        let in_order: BTreeSet<u16> = slots.iter().copied().filter(|slot| self.has_owner(*slot)).collect();
        self.prefetch_bytes(&in_order).await;
        let owners: BTreeMap<u16, (Owner, u64)> =
            slots.iter().map(|slot| (*slot, self.peers.table().ownership(*slot))).collect();
        let asked_at = Instant::now();
        let claims = self.claim_from_all(&view, &ranges).await;
        let slots = self.granted(slots, &claims);
        if slots.is_empty() {
            return false;
        }
        let ranges = ranges_of(&slots);
        let orphans = slots.iter().any(|slot| !claims.released.contains(slot));
        let mut sure = true;
        if orphans {
            let can_tell = claims.unsynced.iter().filter(|node_id| self.peers.is_up(node_id));
            let members: Vec<String> = claims.answered.iter().chain(can_tell).cloned().collect();
            let Some(asked) = self.collect_copies(&members, &ranges).await else { return false };
            // Every quorum has a member with each confirmed write. A member counts only if it answered the claim before
            // the pull: from then on it confirms nothing for an owner that this node cannot see.
            let agrees =
                |node_id: &str| asked.contains(node_id) && claims.answered.iter().any(|other| other == node_id);
            sure = view.voters.is_quorum(|node_id| view.is_me(node_id) || agrees(node_id));
            // Nor for longer than they remember it.
            sure &= asked_at.elapsed() < TAKEOVER_MAX / 2;
        }
        let table = self.peers.table();
        let Some(index) = table.self_index() else { return false };
        // The view may have changed meanwhile. Another node may have claimed a slot, or its owner may be back with a
        // lease.
        let is_back = |slot: u16| match table.owner(slot) {
            Owner::Member(owner) if owner != index => {
                let cell = table.member(owner);
                cell.is_present() && view.member(&cell.node_id.get()).is_none()
            }
            _ => false,
        };
        // Or one may have announced itself.
        let is_news = |slot: u16| owners.get(&slot) != Some(&table.ownership(slot));
        let may_take = |slot: &u16| Self::is_for_me(&self.inner.lock(), *slot) && !is_back(*slot) && !is_news(*slot);
        let slots: Vec<u16> = slots.into_iter().filter(may_take).collect();
        if slots.is_empty() {
            return false;
        }
        let ranges = ranges_of(&slots);
        let known = slots.iter().map(|slot| self.peers.highest_term(*slot)).max().unwrap_or(0);
        let unseen = if orphans && sure && claims.term.max(known) != 0 { TERMS_UNSEEN << 32 } else { 0 };
        let term = term_after(claims.term.max(known) + unseen, self.store.segment().origin());
        // Include members that have joined meanwhile. They got no announcement when they connected.
        let view = self.peers.view();
        // If this node was paused, others may have taken these slots long ago.
        let answered = self.peers.quorum_answered_ago().is_some_and(|ago| ago < Duration::from_millis(LEASE_MS));
        sure &= view.quorum && answered;
        self.note_taken(&slots, sure);
        for slot in &slots {
            table.set_owner(*slot, Owner::Member(index), term);
        }
        tracing::info!(slots = slots.len(), term = term >> 32, "took ownership of slots");
        for member in view.members.iter().filter(|member| !member.is_me) {
            self.announce(&member.info.node_id, &ranges, term);
        }
        // A host that pulled while the slots moved may lack keys, so every host gets all of them.
        self.peers.changed.notify_waiters();
        self.settle(&slots, term, sure).await;
        self.fetch_missing_bytes();
        false
    }

    /// Records that this node owns the slots. Unless it is `sure` to have their newest state, they are provisional and
    /// it loses the lease.
    fn note_taken(&self, slots: &[u16], sure: bool) {
        let mut inner = self.inner.lock();
        inner.silent_since = None;
        for slot in slots {
            inner.contested.remove(slot);
            if sure { _ = inner.provisional.remove(slot) } else { _ = inner.provisional.insert(*slot) }
        }
        if !sure {
            inner.lease.lose();
            // For the host's processes from now on, not only when the lease is looked at next.
            self.peers.table().lease_until_ms.store(0, Ordering::Release);
        }
    }

    /// Whether a member of the view other than this node owns `slot`.
    fn has_owner(&self, slot: u16) -> bool {
        let table = self.peers.table();
        matches!(table.owner(slot), Owner::Member(index)
            if !table.owns(slot) && table.member(index).is_present())
    }

    /// Adopts the entries of new slots: this host's shares are delivered, and every host gets all entries. Unless the
    /// host is `sure` to have the newest state, they keep their terms.
    async fn settle(&self, slots: &[u16], term: u64, sure: bool) {
        self.visit(slots, |copy| {
            // This marks it as changed, too.
            self.store.adopt_as_owner(copy.key.as_key(), term, sure);
        })
        .await;
    }

    /// The slots to claim. Those whose owner is gone, but whose lease may still run, are left out.
    fn to_claim(&self) -> Vec<u16> {
        let table = self.peers.table();
        let now_ms = self.store.clock().now_ms();
        let mut inner = self.inner.lock();
        inner.contested.extend(self.peers.outranked_slots());
        inner.contested.retain(|slot| self.peers.table().owns(*slot));
        let mut slots = Vec::new();
        for slot in 0..SLOTS as u16 {
            if !Self::is_for_me(&inner, slot) {
                continue;
            }
            match table.owner(slot) {
                owner if table.is_self(owner) => {
                    if inner.contested.contains(&slot) {
                        slots.push(slot);
                    }
                }
                Owner::Member(index) if table.member(index).presence.load(Ordering::Acquire) != 1 => {
                    let gone = inner.gone.get(&table.member(index).node_id.get());
                    if gone.is_none_or(|gone_ms| now_ms >= gone_ms + LEASE_OVER_MS) {
                        slots.push(slot);
                    }
                }
                Owner::Frozen => {}
                Owner::Member(_) | Owner::Nobody => slots.push(slot),
            }
        }
        slots
    }

    /// Asks every member to let go of the slots.
    async fn claim_from_all(&self, view: &View, ranges: &[SlotRange]) -> Claims {
        let (mut claims, mut asked) = (Claims::default(), tokio::task::JoinSet::new());
        // A client owns nothing, but may be the only one that remembers an owner that was killed, and its term.
        let contested = !self.inner.lock().contested.is_empty();
        for member in view.members.iter().filter(|member| !member.is_me && (contested || !member.info.client)) {
            let synced_to = || self.replicator.synced_to(&member.info.node_id, member.info.generation, ranges);
            let Some(synced_to) = member.info.client.then_some(0).or_else(synced_to) else {
                claims.silent.push(member.info.node_id.clone());
                claims.unsynced.push(member.info.node_id.clone());
                continue;
            };
            let (peers, node_id) = (self.peers.clone(), member.info.node_id.clone());
            let request = Request::Claim { slots: ranges.to_vec(), synced_to };
            asked.spawn(async move {
                let answer = peers.ask(&node_id, request, CLAIM_TIMEOUT).await;
                (node_id, answer)
            });
        }
        while let Some(Ok((node_id, answer))) = asked.join_next().await {
            let is_client = view.member(&node_id).is_some_and(|member| member.info.client);
            match answer {
                Ok(Response::Claimed { term, .. }) if is_client => {
                    claims.term = claims.term.max(term);
                    claims.answered.push(node_id);
                }
                _ if is_client => {}
                Ok(Response::Claimed { term, released, owners }) => {
                    claims.term = claims.term.max(term);
                    claims.others.extend(owners);
                    claims.released.extend(released.iter().flat_map(slots_of));
                    claims.answered.push(node_id);
                }
                Ok(Response::NotOwner { term, .. }) => {
                    claims.term = claims.term.max(term);
                    claims.kept = true;
                }
                Ok(_) => claims.kept = true,
                Err(_) => claims.silent.push(node_id),
            }
        }
        // An owner that another member names must answer itself. A member that only this node cannot reach may still
        // hold the lease.
        claims.kept |= claims.others.iter().any(|owner| !claims.answered.contains(owner) && !view.is_me(owner));
        claims
    }

    /// The slots that this node may take after these replies. Released slots are always free; the others only if no
    /// member keeps any. After a member's long silence, its slots and the contested ones are left out, since the table
    /// does not name a rival owner.
    fn granted(&self, slots: Vec<u16>, claims: &Claims) -> Vec<u16> {
        let (waits, contested) = {
            let mut inner = self.inner.lock();
            if claims.silent.is_empty() {
                inner.silent_since = None;
                (false, BTreeSet::new())
            } else {
                let waits = inner.silent_since.get_or_insert_with(Instant::now).elapsed() < SILENCE_TIMEOUT;
                (waits, inner.contested.clone())
            }
        };
        let silent: Vec<u16> = claims.silent.iter().filter_map(|node_id| self.peers.index_of(node_id)).collect();
        let table = self.peers.table();
        let free = |slot: &u16| {
            let owner_is_silent = matches!(table.owner(*slot), Owner::Member(index) if silent.contains(&index));
            let theirs = owner_is_silent || contested.contains(slot);
            claims.released.contains(slot) || !claims.kept && !waits && !theirs
        };
        slots.into_iter().filter(free).collect()
    }

    /// Takes the copies that `members` hold of the slots; those that had all of them taken. `None`: one that can be reached
    /// did not get through; try again.
    async fn collect_copies(&self, members: &[String], ranges: &[SlotRange]) -> Option<BTreeSet<String>> {
        let mut asked = BTreeSet::new();
        for node_id in members {
            match self.replicator.pull(node_id, ranges.to_vec()).await {
                // Copies that do not fit are lost to this owner; refusing to own the slots would lose all.
                Pulled::All | Pulled::NoRoom => _ = asked.insert(node_id.clone()),
                Pulled::Interrupted if self.peers.is_up(node_id) => return None,
                Pulled::Interrupted => {}
            }
        }
        Some(asked)
    }

    /// Visits the entries of `slots`.
    async fn visit(&self, slots: &[u16], mut visit: impl FnMut(&KeyState)) {
        let wanted: BTreeSet<u16> = slots.iter().copied().collect();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (copies, next) = self
                .store
                .scan_up_to(from, 256 * 1024, &|key| wanted.contains(&crate::placement::slot(key.name)).then_some(0));
            copies.iter().for_each(&mut visit);
            cursor = next;
            // Everything else of the node runs on this thread, too.
            tokio::task::yield_now().await;
        }
    }

    /// The members other than this node and the `claimant` that own some of the slots: those that are in this node's
    /// view or have left it so lately that they may still hold the lease, and the others.
    fn owners_but(&self, claimant: &str, slots: &[u16]) -> (Vec<String>, Vec<String>) {
        let table = self.peers.table();
        let owners: BTreeSet<u16> = slots
            .iter()
            .filter_map(|slot| match table.owner(*slot) {
                Owner::Member(index) if !table.owns(*slot) => Some(index),
                _ => None,
            })
            .collect();
        let now_ms = self.store.clock().now_ms();
        let inner = self.inner.lock();
        let may_hold_lease = |node_id: &String| {
            let lately = || inner.gone.get(node_id).is_some_and(|heard_ms| now_ms < heard_ms + LEASE_MS);
            self.peers.cell(node_id).is_some_and(MemberCell::is_present) || lately()
        };
        let node_ids = owners.into_iter().map(|index| table.member(index).node_id.get());
        node_ids.filter(|node_id| node_id != claimant).partition(may_hold_lease)
    }

    /// Answers a claim. If `peer` should own this node's slots, freezes them, flushes their changes to it and releases
    /// them.
    pub async fn hand_over(self: Arc<Self>, peer: Peer, ranges: Vec<SlotRange>, synced_to: u64) -> Response {
        let table = self.peers.table();
        let me = self.peers.view().me().info.node_id.clone();
        let slots: Vec<u16> = ranges.iter().flat_map(slots_of).collect();
        let term = slots.iter().map(|slot| self.peers.highest_term(*slot)).max().unwrap_or(0);
        if slots.iter().any(|slot| table.owner(*slot) == Owner::Frozen) {
            return Response::NotOwner { owner: None, term };
        }
        let mine: Vec<u16> = slots.iter().copied().filter(|slot| self.peers.table().owns(*slot)).collect();
        {
            let inner = self.inner.lock();
            // This node may be claiming one of them right now. Two crossing claims must not both succeed.
            let ours = slots.iter().any(|slot| Self::is_for_me(&inner, *slot));
            let others = mine.iter().any(|slot| Self::wanted(&inner, *slot) != Some(peer.node_id.as_str()));
            if ours || others {
                return Response::NotOwner { owner: Some(me), term };
            }
        }
        let (owners, gone) = self.owners_but(&peer.node_id, &slots);
        // Should one of them be there again before the claimant has taken over, nothing more is agreed on with it.
        gone.iter().for_each(|node_id| self.peers.pass_over(node_id, &peer.node_id));
        if mine.is_empty() {
            return Response::Claimed { term, released: Vec::new(), owners };
        }
        for slot in &mine {
            table.set_owner(*slot, Owner::Frozen, table.term(*slot));
        }
        let (flushed, foreign) = self.replicator.flush_to(&peer.node_id, synced_to, FLUSH_TIMEOUT).await;
        self.handoff.take(foreign);
        let heir = if flushed { self.peers.index_of(&peer.node_id) } else { None };
        let next = match heir.or_else(|| table.self_index()) {
            None => Owner::Nobody,
            Some(_) if heir.is_none() && self.closed.load(Ordering::Acquire) => Owner::Frozen,
            Some(index) => Owner::Member(index),
        };
        // An announcement may have given some to another owner meanwhile.
        let released: Vec<u16> = mine.into_iter().filter(|slot| table.owner(*slot) == Owner::Frozen).collect();
        for slot in &released {
            table.set_owner(*slot, next, table.term(*slot));
        }
        // Other members may have newer states of slots that this node owned without a quorum. The claimant must ask
        // them.
        let stale = !table.holds_lease(self.store.clock().now_ms());
        let doubtful =
            |inner: &OwnershipState, slot: &u16| inner.provisional.contains(slot) || inner.contested.contains(slot);
        let (unsure, released) = {
            let mut inner = self.inner.lock();
            let (unsure, sure): (Vec<u16>, Vec<u16>) =
                released.into_iter().partition(|slot| stale || doubtful(&inner, slot));
            if heir.is_some() {
                unsure.iter().for_each(|slot| _ = inner.provisional.remove(slot));
            }
            (unsure.len(), sure)
        };
        self.peers.changed.notify_waiters();
        if heir.is_some() {
            tracing::info!(peer = %peer.node_id, slots = released.len() + unsure, "handed slots over");
            Response::Claimed { term, released: ranges_of(&released), owners }
        } else {
            Response::NotOwner { owner: Some(me), term }
        }
    }
}
