//! Replication: an owner sends the latest state of each changed key, in numbered and acknowledged batches.
//!
//! A batch holds states and the ids of the requests whose effect they show. Keys that a peer misses wait in
//! its backlog. Only if the sender has lost track does the peer see a gap, and pull what differs.
//! See `docs/design/replication.md`.
//!
//! A joining node may own slots once it has pulled from every ready member without a gap and can call all of them. It
//! reports `ready` when the slots have moved, it is a voter, and every owner has answered a read under its lease. It
//! waits at most 2 s for slots and owners, and 5 s for its vote.

mod anti_entropy;
mod applied_ids;
mod backlog;
mod catchup;
mod commit;
mod comparison;
mod differences;
mod flow;
mod new_replicas;
mod paced;
mod pages;
mod raise;
mod receivers;
mod regained;
mod schedule;
pub mod scope;
mod survey;
mod unconfirmed;
mod unfollowed;
mod unneeded;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kv_net::cluster::NodeInfo;
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Batch, Differences, Request, Response, SlotRange, Wants};
use kv_store::error::Refusal;
use kv_store::log_throttle::LogThrottle;
use kv_store::record::{Body, KeyState, Stamp};
use kv_store::store::{Applied, Drained, Joined, Mark, Shortage, Store};

use parking_lot::Mutex;
pub use raise::Overdue;
use receivers::Receiver;
pub use receivers::{BATCH_BYTES_MAX, take_chunk};
use scope::{Rules, Scope, Wanted};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peers::Peers;
use crate::slots::SlotSet;
use crate::task;

/// Most entries taken from the store at a time.
const DRAIN_MAX: usize = 1_024;

/// About so many bytes of values are taken from the store at a time.
const DRAIN_BYTES: usize = 512 * 1024;

/// Timeout for one page of a pull.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two attempts to pull.
const PULL_RETRY: Duration = Duration::from_millis(100);

/// Times between attempts to pull into a segment that was full: the first, and the longest.
const NO_ROOM_RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

/// A cursor past the last page, for a pull that only tells the sender which slots this host wants.
const CURSOR_END: u64 = u64::MAX;

/// Time between two pulls of copies that were evicted.
const DROPPED_RETRY: Duration = Duration::from_secs(60);

/// The result of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulled {
    /// Every page was stored.
    All,
    /// The peer stopped answering, or a paused process holds a part of its store or of this host's.
    Interrupted,
    /// Some copies did not fit in memory.
    NoRoom,
}

/// What a pull asks a peer for.
enum Pages {
    /// All its entries in these slots.
    Copies(Vec<SlotRange>),
    /// The keys that it owns in these slots, and these copies in later batches.
    Owned(Vec<SlotRange>, Wants),
    /// The keys that it owns in these cells, which differ.
    Cells(Vec<(u16, u16)>),
    /// All its entries in these cells, and those that may have changed since its survey.
    Differences(Mark, Vec<(u16, u16)>),
}

impl Pages {
    fn request(&self, cursor: u64, is_first: bool) -> Request {
        match self {
            Self::Copies(slots) => Request::Sync { cursor, slots: slots.clone(), owned: false, wants: None },
            Self::Owned(slots, wants) => {
                Request::Sync { cursor, slots: slots.clone(), owned: true, wants: is_first.then(|| wants.clone()) }
            }
            Self::Cells(cells) => Request::SyncCells { cursor, cells: cells.clone() },
            Self::Differences(mark, cells) => {
                Request::Differences(Differences { cursor, mark: mark.clone(), cells: cells.clone() })
            }
        }
    }
}

/// Whether this host has caught up with a peer's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synced {
    /// This host has all the keys that it wants.
    Yes,
    /// This host is pulling, or has received no batch yet.
    NotYet,
    /// The keys did not fit in memory.
    NoRoom,
}

/// Sends this host's changes to its peers and applies theirs.
pub struct Replicator {
    store: Store,
    peers: Arc<Peers>,
    rules: Rules,
    /// Takes the changed entries that this host does not own, in the step that has read them. A state has its remaining
    /// TTL, so each wait before it is sent would extend the key's life.
    hand_off: Box<dyn Fn(Vec<KeyState>) + Send + Sync>,
    inner: Mutex<ReplicatorState>,
    acked: Notify,
    commits: commit::Commits,
    /// In coarse monotonic milliseconds.
    no_witness_until_ms: AtomicU64,
    /// The epoch of the view in which all slots of this host were found to have the same fixed witnesses.
    same_witnesses_epoch: AtomicU64,
    /// Pages are refused: this host may have to drop its copies.
    closed: AtomicBool,
    /// See [`Replicator::found_changes`].
    found: AtomicBool,
    anti_entropy: anti_entropy::AntiEntropy,
    unfollowed: unfollowed::Unfollowed,
    surveys: survey::Surveys,
}

#[derive(Default)]
struct ReplicatorState {
    /// Which host keeps which copies, in the current view.
    scope: Arc<Scope>,
    /// Whether that view has a quorum.
    has_quorum: bool,
    /// The copies that this host wants: those of `scope`, and those of `claimed`.
    wanted: Wanted,
    /// See [`Replicator::want_claimed`].
    claimed: SlotSet,
    regained: regained::Regained,
    position: u64,
    /// Position since which the same members keep the bytes of large values.
    replicas_since: u64,
    /// Counts the ticks for the batch schedule.
    tick: usize,
    /// The last tick drained all earlier changes from the store.
    all_drained: bool,
    receivers: BTreeMap<String, Receiver>,
    senders: BTreeMap<String, Sender>,
    /// Large values of which this host is no longer a replica.
    unneeded: unneeded::Unneeded,
    unconfirmed: unconfirmed::Unconfirmed,
    /// What this host has yet to evict for peers whose memory is full.
    owed: Option<Shortage>,
    full_log: LogThrottle,
    no_room_log: LogThrottle,
    /// When [`Replicator::collect`] last found no room.
    no_room_at: Option<Instant>,
}

impl ReplicatorState {
    /// The sender `node_id`, if this generation of it has sent a batch.
    fn sender(&mut self, node_id: &str, generation: u64) -> Option<&mut Sender> {
        self.senders.get_mut(node_id).filter(|sender| sender.generation == generation)
    }
}

/// A peer that sends batches to this host.
#[derive(Default)]
struct Sender {
    generation: u64,
    /// The position after that of its last batch.
    next: u64,
    /// The part of its keys that this host has pulled completely, with no gap since.
    have: Option<Wanted>,
    pulling: bool,
    /// The last pull found no room.
    no_room: bool,
    /// A gap was seen since the pull under way began.
    gap: bool,
    /// Since when its gossiped position has been ahead of the received batches.
    ahead_since: Option<Instant>,
    /// When this host last learned that changes wait in its backlog there.
    behind_at: Option<Instant>,
    /// The count of evicted copies when the last pull began, and the time of that pull.
    dropped: u32,
    pulled_at: Option<Instant>,
    /// When its last batch was stored.
    heard_at: Stamp,
}

/// The result of storing a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stored {
    /// The copy was stored, or held nothing new.
    Whole,
    /// There was room for a placeholder only.
    AsPlaceholder,
    /// There was no room.
    NoRoom,
    /// A paused process holds the key's shard.
    Busy,
}

impl Replicator {
    /// Creates a replicator for this host's store and peers.
    pub fn new(
        store: Store,
        peers: Arc<Peers>,
        rules: Rules,
        hand_off: impl Fn(Vec<KeyState>) + Send + Sync + 'static,
    ) -> Self {
        let scope = Arc::new(Scope::of(&peers.view(), rules));
        peers.table().set_copies_all(scope.copies_all());
        let inner = ReplicatorState { wanted: scope.wanted(), scope, ..ReplicatorState::default() };
        Self {
            unfollowed: unfollowed::Unfollowed::new(&store),
            store,
            peers,
            rules,
            hand_off: Box::new(hand_off),
            inner: Mutex::new(inner),
            acked: Notify::new(),
            commits: commit::Commits::default(),
            no_witness_until_ms: AtomicU64::new(0),
            same_witnesses_epoch: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            found: AtomicBool::new(false),
            anti_entropy: anti_entropy::AntiEntropy::default(),
            surveys: survey::Surveys::default(),
        }
    }

    /// Applies the current view: forgets departed peers, and recomputes which host keeps which copies.
    pub fn set_view(self: &Arc<Self>) {
        let view = self.peers.view();
        let mut inner = self.inner.lock();
        let scope = Arc::new(Scope::of(&view, self.rules));
        let before = std::mem::replace(&mut inner.scope, scope.clone());
        self.store.annex().copy_all_max.store(scope.copy_all_max() as u32, Ordering::Relaxed);
        if !scope.same_members(&before) {
            inner.replicas_since = inner.position;
            self.peers.table().set_copies_all(scope.copies_all());
            self.update_wanted(&mut inner);
            self.supply_new_replicas(&before, &scope);
        }
        // Without a quorum no owner has sent digests.
        if !std::mem::replace(&mut inner.has_quorum, view.quorum) && view.quorum {
            self.anti_entropy.hurry();
        }
        inner.forget_departed_receivers(&view);
        inner.senders.retain(|node_id, _| view.has(node_id));
        drop(inner);
        self.acked.notify_waiters();
        self.publish_witness();
    }

    /// Keeps wanting the `slots` of a claim until the next call, in any view. A released slot is taken with the copies
    /// that this host has, so it must neither miss their last changes nor drop them. It must want these slots already.
    pub fn want_claimed(self: &Arc<Self>, slots: SlotSet) {
        let mut inner = self.inner.lock();
        inner.claimed = slots;
        self.update_wanted(&mut inner);
    }

    fn update_wanted(self: &Arc<Self>, inner: &mut ReplicatorState) {
        let mut wanted = inner.scope.wanted();
        if let Wanted::Slots(slots) = &mut wanted {
            slots.add(&inner.claimed);
        }
        if inner.wanted != wanted {
            inner.regained.note_wanted(&wanted);
            inner.wanted = wanted;
            inner.senders.iter_mut().for_each(|(node_id, sender)| self.pull_wanted(node_id, sender));
        }
    }

    /// Which host keeps which copies, in the current view.
    pub fn scope(&self) -> Arc<Scope> {
        self.inner.lock().scope.clone()
    }

    /// Tells `node_id` the position when a connection opens in either direction. Batches on the previous connection to it
    /// may be lost. If it dialled, it may have just added this node to its view and forgotten the earlier batches.
    pub fn connected(&self, node_id: &str) {
        if self.peers.view().has(node_id) {
            self.inner.lock().receiver(node_id).interrupt();
            self.anti_entropy.hurry();
        }
    }

    /// Sends some of the changes. Returns whether more remain.
    pub fn tick(self: &Arc<Self>) -> bool {
        self.evict_for_peers();
        let step = self.step();
        self.send_scheduled();
        self.publish_lag();
        self.drop_unneeded();
        !step.ended || step.resumed
    }

    fn evict_for_peers(&self) {
        let Some(owed) = self.inner.lock().owed.take().filter(|_| self.store.holds_lease()) else { return };
        let bytes = self.store.relieve(owed);
        self.inner.lock().owed = (bytes != 0).then_some(Shortage { bytes, ..owed });
    }

    /// Whether a tick has found changes since the last call.
    pub fn found_changes(&self) -> bool {
        self.found.swap(false, Ordering::Relaxed)
    }

    /// Drains the store once, and queues the changes. The result has only the flags. A step that has
    /// adopted entries does not count as the end of a pass, because they must be sent again.
    fn step(self: &Arc<Self>) -> Drained {
        let applied_ids = self.owed_applied_ids();
        let mut drained = Drained::default();
        self.store.drain_up_to(DRAIN_MAX, DRAIN_BYTES, &mut drained);
        let Drained { copies, applied, ended, resumed, missed } = drained;
        let mut has_adopted = false;
        let mut foreign = Vec::new();
        if !copies.is_empty() || !applied.is_empty() {
            self.found.store(true, Ordering::Relaxed);
            let mut own = Vec::with_capacity(copies.len());
            let drained_ms = self.peers.since_boot_ms();
            for item in copies {
                let slot = item.copy.key.slot();
                if !self.peers.table().holds(slot) {
                    foreign.push(item.copy);
                    continue;
                }
                // In a frozen slot an entry waits for the next owner, and with a higher term for the next claim.
                if (item.pending || item.copy.state.diverged.is_some())
                    && let Some(term) = self.peers.table().own_term(slot).filter(|term| item.copy.state.term <= *term)
                    && self.store.holds_lease()
                {
                    // The entry changed while this owner had no lease. Make it a regular write of the owner.
                    has_adopted |= self.store.adopt_as_owner(item.copy.key.as_key(), term, true);
                }
                if let Some(share) = item.unconfirmed.filter(|_| !item.pending) {
                    self.inner.lock().unconfirmed.readings.push_back((drained_ms, item.copy.key.clone(), share));
                }
                own.push(item.copy);
            }
            self.send(own, applied);
        }
        let all_drained = ended && !resumed && !missed;
        self.inner.lock().all_drained = all_drained;
        if let Some(applied_ids) = applied_ids.filter(|_| all_drained) {
            self.send_applied_ids(applied_ids);
        }
        self.send_positions();
        self.send_backlogs();
        (self.hand_off)(foreign);
        Drained { ended: ended && !has_adopted, resumed, missed, ..Drained::default() }
    }

    /// Queues all earlier changes. The number of steps is bounded, so concurrent writers cannot keep it running. Returns
    /// whether all changes were drained.
    async fn drain_all(self: &Arc<Self>) -> bool {
        let mut begun = false;
        // Counting the entries visits every shard, and most passes take one step.
        let for_entries = std::cell::LazyCell::new(|| {
            let stats = self.store.stats();
            2 * (stats.entries as usize / DRAIN_MAX + stats.bytes_used as usize / DRAIN_BYTES)
        });
        for _ in (0..).take_while(move |step| *step < 6 || *step < 6 + *for_entries) {
            let step = self.step();
            // A resumed pass misses changes in the part that it has already scanned.
            begun |= !step.resumed;
            if begun && step.ended {
                return !step.missed;
            }
            tokio::task::yield_now().await;
        }
        false
    }

    /// Applies a batch from `peer` and acknowledges it. Starts a pull if there is a gap.
    pub fn take_batch(self: &Arc<Self>, peer: &Peer, batch: Batch) -> Response {
        if !self.peers.is_member(peer) {
            return Response::not_in_view();
        }
        let merge_ids = || batch.applied.iter().try_for_each(|ids| self.store.merge_applied(ids.stream, &ids.ids));
        let next = self.inner.lock().sender(&peer.node_id, peer.generation).map(|sender| sender.next);
        // A later batch may have come on another connection. An empty batch repeats the position of the last one.
        let is_overtaken = next.is_some_and(|next| batch.position + u64::from(batch.is_empty()) < next);
        if is_overtaken {
            // Skip the stale states: their keys may have ended since and left no tombstone to compare with. The backlog
            // or a pull covers them.
            let acked = Response::Acked { position: batch.position, full: Vec::new(), vouches: false, shortage: None };
            return merge_ids().map_or_else(Response::from, |()| acked);
        }
        // A sender that has lost acknowledgements goes back to an earlier position. That is no gap.
        let has_missed = next.is_some_and(|next| batch.after >= next);
        if has_missed && !batch.is_empty() {
            // The sender repeats this batch and the missed one.
            return Response::Voided;
        }
        // This comes first, because it loads the terms of the batch's slots into the cache, all at the same time.
        let is_last_owner = self.is_last_owner(peer, &batch);
        let mut full = Vec::new();
        let mut no_room = false;
        let mut is_busy = false;
        for (place, copy) in (0..).zip(self.store.preloading(&batch.copies)) {
            let taken = self.take_copy(copy, true);
            self.note_unneeded(copy);
            if taken != Stored::Whole {
                full.push(place);
            }
            no_room |= taken == Stored::NoRoom;
            is_busy |= taken == Stored::Busy;
            if is_busy {
                // Each further key of that shard would block this node again.
                break;
            }
        }
        is_busy |= merge_ids().is_err();
        let added = batch.copies.iter().filter(|copy| !copy.state.is_tombstone()).map(weight).sum();
        let vouches = is_last_owner && self.peers.vouches_for(peer);
        let shortage = self.store.shortage_after(added);
        let mut inner = self.inner.lock();
        // Nothing has awaited since `next` was read, so the entry is still the same.
        let sender = inner.senders.entry(peer.node_id.clone()).or_default();
        if next.is_none() {
            *sender = Sender { generation: peer.generation, ..Sender::default() };
        }
        sender.next = batch.position + 1;
        // A new sender may hold keys that no batch has brought. A copy that did not fit counts as missed, too.
        if next.is_none() || has_missed || no_room {
            self.begin_pull(&peer.node_id, sender);
        }
        if is_busy {
            self.fall_behind(sender);
            return Refusal::Busy.into();
        }
        sender.heard_at = self.store.segment().time(self.store.clock());
        let position = if sender.have.is_some() { batch.position } else { 0 };
        Response::Acked { position, full, vouches, shortage }
    }

    /// Applies one copy. If its bytes do not fit, stores a placeholder.
    fn take_copy(&self, copy: &KeyState, sender_owns: bool) -> Stored {
        let slot = copy.key.slot();
        self.peers.note_copy_term(slot, copy.state.term);
        match self.peers.end_if_outlived(&self.store, copy) {
            Ok(()) => {}
            Err(Refusal::MemoryFull) => return Stored::NoRoom,
            Err(_) => return Stored::Busy,
        }
        if sender_owns && self.peers.table().holds(slot) {
            let term = self.peers.table().term(slot);
            // The other side of a failover may evict its tombstone before it has the slot again.
            if copy.state.is_tombstone() && self.peers.parting().is_some() {
                return self.take_copy(copy, false);
            }
            if copy.state.term <= term {
                // The sender does not know yet that this host owns the slot. Merge only its shares.
                let full = matches!(copy.state.body, Body::Counter(_))
                    && matches!(self.store.merge_handoff(copy, term), Joined::Full);
                return if full { Stored::NoRoom } else { Stored::Whole };
            }
        }

        let store = |copy: &KeyState, stored: Stored| match self.store.apply_copy(copy, sender_owns) {
            Applied::Stored | Applied::Stale => stored,
            Applied::Full => Stored::NoRoom,
            Applied::Busy => Stored::Busy,
        };
        match (store(copy, Stored::Whole), &copy.state.body) {
            (Stored::NoRoom, Body::Bytes(_)) => store(&receivers::as_placeholder(copy), Stored::AsPlaceholder),
            (stored, _) => stored,
        }
    }

    fn begin_pull(self: &Arc<Self>, node_id: &str, sender: &mut Sender) {
        sender.have = None;
        sender.gap = true;
        self.anti_entropy.hurry();
        self.peers.table().set_complete(false, self.peers.table().copies_dropped());
        self.keep_pulling(node_id, sender);
    }

    /// Pulls the slots that this host wants now. A pull that is under way may have told the sender to leave out
    /// slots that `have` still lists. If those are wanted again, no batch would show their gap.
    fn pull_wanted(self: &Arc<Self>, node_id: &str, sender: &mut Sender) {
        if sender.pulling {
            self.begin_pull(node_id, sender);
        } else {
            self.keep_pulling(node_id, sender);
        }
    }

    /// Starts a task that pulls until this host has caught up with `node_id`, unless one is running.
    fn keep_pulling(self: &Arc<Self>, node_id: &str, sender: &mut Sender) {
        if !std::mem::replace(&mut sender.pulling, true) {
            task::spawn(self.clone().pull_until_synced(node_id.to_string(), sender.generation));
        }
    }

    async fn pull_until_synced(self: Arc<Self>, node_id: String, generation: u64) {
        let mut no_room_for = NO_ROOM_RETRY.0;
        let mut may_give_up = true;
        let has_gap = || self.inner.lock().sender(&node_id, generation).is_none_or(|sender| sender.gap);
        loop {
            let Some((wanted, first, slots)) = self.plan_pull(&node_id, generation) else { return };
            let mut cursor = first;
            let plan = self.plan_pages(&node_id, &wanted, first, slots).await;
            let pulled = loop {
                let Some(pages) = &plan else { break Pulled::Interrupted };
                // After a gap the pull must begin again. If gaps keep coming, the later keys need their turn too.
                let is_in_vain = || may_give_up && has_gap();
                let pulled = self.pull_from(&node_id, &mut cursor, pages, &is_in_vain).await;
                if pulled != Pulled::Interrupted || cursor == first || cursor == 0 || has_gap() {
                    break pulled;
                }
                tokio::time::sleep(PULL_RETRY).await;
            };
            may_give_up = pulled != Pulled::Interrupted;
            match self.pulled(&node_id, generation, wanted, pulled) {
                Some(true) => {
                    tracing::info!(peer = %node_id, "caught up with peer");
                    return self.peers.changed.notify_waiters();
                }
                Some(false) if pulled == Pulled::NoRoom => {
                    tokio::time::sleep(no_room_for).await;
                    no_room_for = (no_room_for * 2).min(NO_ROOM_RETRY.1);
                }
                Some(false) => tokio::time::sleep(PULL_RETRY).await,
                None => return,
            }
        }
    }

    /// Plans a pull from this generation of `node_id`: the wanted copies, the first cursor and the slots to request.
    /// `None`: that sender is gone.
    fn plan_pull(&self, node_id: &str, generation: u64) -> Option<(Wanted, u64, Vec<SlotRange>)> {
        let dropped = self.peers.table().copies_dropped();
        let mut inner = self.inner.lock();
        let wanted = inner.wanted.clone();
        let sender = inner.sender(node_id, generation)?;
        sender.gap = false;
        sender.dropped = dropped;
        sender.pulled_at = Some(Instant::now());
        let lacking = match (&sender.have, &wanted) {
            (_, Wanted::All) => return Some((wanted, 0, Vec::new())),
            (Some(Wanted::Slots(have)), Wanted::Slots(set)) => set.minus(have),
            // Under `Wanted::All`, large values may have come as placeholders.
            (Some(Wanted::All) | None, Wanted::Slots(set)) => set.clone(),
        };
        let cursor = if lacking.is_empty() { CURSOR_END } else { 0 };
        Some((wanted, cursor, lacking.ranges()))
    }

    /// Records the result of a pull and returns whether this host has caught up. `None`: that sender is gone.
    fn pulled(&self, node_id: &str, generation: u64, wanted: Wanted, pulled: Pulled) -> Option<bool> {
        let mut inner = self.inner.lock();
        let still_wanted = inner.wanted == wanted;
        let sender = inner.sender(node_id, generation)?;
        sender.no_room = pulled == Pulled::NoRoom;
        let is_complete = pulled == Pulled::All && !sender.gap;
        if is_complete {
            sender.have = Some(wanted);
        }
        let synced = is_complete && still_wanted;
        sender.pulling &= !synced;
        Some(synced)
    }

    /// Pulls all entries that `node_id` has in `slots`, whichever host owns them. Large values come as placeholders.
    /// A copy that does not fit counts as evicted, unless it is a counter or a lock.
    pub async fn pull(&self, node_id: &str, slots: Vec<SlotRange>) -> Pulled {
        self.collect(node_id, Pages::Copies(slots)).await
    }

    /// Whether [`Self::collect`] has just found no room.
    fn lacks_room(&self) -> bool {
        self.inner.lock().no_room_at.is_some_and(|at| at.elapsed() < NO_ROOM_RETRY.0)
    }

    /// Pulls copies whichever host owns them, in one attempt.
    async fn collect(&self, node_id: &str, pages: Pages) -> Pulled {
        if self.lacks_room() {
            return Pulled::NoRoom;
        }
        let pulled = self.pull_from(node_id, &mut 0, &pages, &|| false).await;
        if pulled == Pulled::NoRoom {
            self.inner.lock().no_room_at = Some(Instant::now());
        }
        pulled
    }

    /// Pulls from `cursor` on, and leaves it where an interrupted pull can go on. The sender makes each page while this
    /// host stores the one before.
    async fn pull_from(
        &self,
        node_id: &str,
        cursor: &mut u64,
        pages: &Pages,
        is_in_vain: &(dyn Fn() -> bool + Sync),
    ) -> Pulled {
        let sender_owns = matches!(pages, Pages::Owned(..) | Pages::Cells(_));
        let mut room = true;
        let ask = |cursor, is_first| self.peers.send(node_id, pages.request(cursor, is_first)).ok();
        let meeting = self.peers.meeting_with(node_id);
        let mut asked = ask(*cursor, true);
        loop {
            let Some(in_flight) = asked else { return Pulled::Interrupted };
            let Ok(Ok(Response::Page { copies, next })) = tokio::time::timeout(PAGE_TIMEOUT, in_flight.answer()).await
            else {
                return Pulled::Interrupted;
            };
            // The page may have copies that its sender has dropped since.
            if meeting.is_none() || self.peers.meeting_with(node_id) != meeting {
                return Pulled::Interrupted;
            }
            asked = next.filter(|_| !(room && is_in_vain())).and_then(|next| ask(next, false));
            if asked.is_some() {
                // The link's task sends the request.
                tokio::task::yield_now().await;
            }
            for copy in self.store.preloading(&copies) {
                // Searching for memory for the remaining copies would be slow and would fail. A delete needs none.
                let deletes = || copy.state.is_tombstone() && self.store.state_up_to(copy.key.as_key(), 0) != Ok(None);
                let is_evictable = copy.state.kind.unwrap_or(copy.state.body.usual_kind()).is_evictable();
                if room || deletes() {
                    match self.take_copy(copy, sender_owns) {
                        Stored::Whole | Stored::AsPlaceholder => {}
                        Stored::NoRoom => room &= !sender_owns && is_evictable,
                        Stored::Busy => return Pulled::Interrupted,
                    }
                }
                if sender_owns && matches!(copy.state.body, Body::Bytes(_)) {
                    self.note_unneeded(copy);
                }
            }
            match next {
                Some(next) => *cursor = if room { next } else { 0 },
                None if room => return Pulled::All,
                None => {
                    if self.inner.lock().no_room_log.due() {
                        tracing::error!(peer = %node_id, "no memory for the keys of a peer: raise ephpm_kv.memory");
                    }
                    return Pulled::NoRoom;
                }
            }
        }
    }

    /// The position up to which this host has every key in `slots` that this generation of `member` owns. `None`: some
    /// may be missing.
    pub fn synced_to(&self, member: &NodeInfo, slots: &[SlotRange]) -> Option<u64> {
        let mut inner = self.inner.lock();
        let sender = inner.sender(&member.node_id, member.generation)?;
        sender.have.as_ref()?.covers(slots).then_some(sender.next - 1)
    }

    /// Whether this host has caught up with this generation of `member`.
    pub fn synced(&self, member: &NodeInfo) -> Synced {
        let inner = self.inner.lock();
        match inner.senders.get(&member.node_id).filter(|sender| sender.generation == member.generation) {
            Some(sender) if !sender.is_ahead() && sender.have.as_ref() == Some(&inner.wanted) => Synced::Yes,
            Some(sender) if sender.no_room => Synced::NoRoom,
            Some(_) | None => Synced::NotYet,
        }
    }
}

/// The approximate size of a copy on the wire, in bytes.
pub fn weight(copy: &KeyState) -> usize {
    copy.key.as_bytes().len() + copy.state.body.size() + 64
}
