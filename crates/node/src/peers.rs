//! Keeps a link and a circuit breaker for each node of the view, and publishes these nodes in the host's table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kv_net::cluster::{Member, NodeInfo, Phase, View};
use kv_net::dataplane::Peer;
use kv_net::dataplane::link::{Dialer, InFlight, LinkEvent, LinkTarget, PeerLink};
use kv_net::wire::hello::RefusalCode;
use kv_net::wire::message::{Request, Response};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::reason::Reason;
use kv_store::record::{KeyBuf, KeyState};
use kv_store::segment::Segment;
use kv_store::segment::table::{MEMBERS_MAX, MemberCell, Owner, Table};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Consecutive timeouts that open a member's circuit breaker.
const TIMEOUTS_TO_OPEN: u32 = 3;

/// Minimum time between two log lines about a peer that refuses connections for the same reason.
const REFUSED_WARN_EVERY: Duration = Duration::from_secs(60);

/// Maximum number of keys in one fetch, and its timeout.
const FETCH_KEYS_MAX: usize = 256;
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A change in the state of a link.
#[derive(Debug)]
pub enum PeerEvent {
    /// The connection is established.
    Up,
    /// The connection was lost, or an attempt failed.
    Down(Reason),
}

/// One link per member of the view other than this node.
pub struct Peers {
    segment: Arc<Segment>,
    dialer: Arc<dyn Dialer>,
    events: mpsc::UnboundedSender<(String, PeerEvent)>,
    inner: Mutex<PeersState>,
    /// Another member reports that a default voter is away. This node may never have seen that voter.
    others_miss: AtomicBool,
    /// Notified when owners or the view change. Wakes the calls that wait for an owner.
    pub changed: Notify,
}

/// How long an owner stays fenced if the claimant does not announce its takeover. See [`Peers::fence`].
pub const TAKEOVER_MAX: Duration = Duration::from_secs(3);

struct PeersState {
    view: Arc<View>,
    /// By node id: its index in the table.
    indices: BTreeMap<String, u16>,
    /// By node id: why a member, or a former one, cannot be called.
    faults: BTreeMap<String, Reason>,
    /// By node id: the origin of a member that has left gracefully.
    left: BTreeMap<String, u64>,
    /// By owner, its generation and claimant: when this node told the claimant that the owner is gone.
    fenced: BTreeMap<(String, u64, String), Instant>,
    /// By node id: the send time of the latest request whose reply vouched for this node.
    answered: BTreeMap<String, Instant>,
    /// By slot: the highest term of a received copy, while that exceeds the term in the table.
    copy_terms: BTreeMap<u16, u64>,
    /// By table index.
    links: BTreeMap<u16, MemberLink>,
}

/// The link that was made for one generation of a member.
struct MemberLink {
    generation: u64,
    link: Arc<dyn PeerLink>,
    /// The origin of the segment that it has reached last; 0: none.
    reached: Arc<AtomicU64>,
}

impl Peers {
    /// Starts without links. Link events go to `events`, with the peer's node id.
    pub fn new(
        segment: Arc<Segment>,
        dialer: Arc<dyn Dialer>,
        view: Arc<View>,
        events: mpsc::UnboundedSender<(String, PeerEvent)>,
    ) -> Self {
        Self {
            segment,
            dialer,
            events,
            inner: Mutex::new(PeersState {
                view,
                indices: BTreeMap::new(),
                faults: BTreeMap::new(),
                left: BTreeMap::new(),
                fenced: BTreeMap::new(),
                answered: BTreeMap::new(),
                copy_terms: BTreeMap::new(),
                links: BTreeMap::new(),
            }),
            others_miss: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// The host's table.
    #[inline]
    pub fn table(&self) -> &Table {
        self.segment.table()
    }

    /// The current view.
    pub fn view(&self) -> Arc<View> {
        self.inner.lock().view.clone()
    }

    /// Records whether another member reports that a default voter is away.
    pub fn others_miss(&self, anyone: bool) {
        self.others_miss.store(anyone, Ordering::Relaxed);
    }

    /// Whether any member, including this one, misses a default voter. That voter may return with data that only it
    /// has.
    pub fn misses_anyone(&self) -> bool {
        self.others_miss.load(Ordering::Relaxed) || self.view().misses_anyone()
    }

    /// Takes a new view: publishes its members and makes, keeps or closes links. Must run on the node's runtime.
    pub fn set_view(&self, view: Arc<View>) {
        let table = self.table();
        self.inner.lock().note_departures(&view);
        for cell in &table.members {
            if cell.is_present() && view.member(&cell.node_id.get()).is_none() {
                let has_left = self.has_left(&cell.node_id.get(), cell.origin.load(Ordering::Acquire));
                cell.presence.store(if has_left { 3 } else { 2 }, Ordering::Release);
            }
        }
        let indices: BTreeMap<String, u16> = view
            .members
            .iter()
            .filter_map(|member| Some((member.info.node_id.clone(), publish(table, member)?)))
            .collect();
        table.members_live.store(view.members.len() as u32, Ordering::Release);
        table.epoch.store(view.epoch, Ordering::Release);
        let mut inner = self.inner.lock();
        let mut links = std::mem::take(&mut inner.links);
        for member in view.members.iter().filter(|member| !member.is_me) {
            let Some(index) = indices.get(&member.info.node_id) else { continue };
            let kept = links.remove(index).filter(|link| link.generation == member.info.generation);
            let link = kept.unwrap_or_else(|| self.dial(member));
            inner.links.insert(*index, link);
        }
        inner.indices = indices;

        inner.answered.retain(|node_id, _| view.member(node_id).is_some());
        inner.view = view;
        drop(inner);
        self.changed.notify_waiters();
    }

    fn dial(&self, member: &Member) -> MemberLink {
        let (link_events, mut link_news) = mpsc::unbounded_channel();
        let target = LinkTarget { address: member.info.address, expected_node_id: Some(member.info.node_id.clone()) };
        let reached = Arc::<AtomicU64>::default();
        let link = MemberLink {
            generation: member.info.generation,
            link: self.dialer.dial(target, link_events),
            reached: reached.clone(),
        };
        let (node_id, events) = (member.info.node_id.clone(), self.events.clone());
        tokio::spawn(async move {
            let mut refused: Option<(String, Instant)> = None;
            while let Some(news) = link_news.recv().await {
                let event = news.fault().map_or(PeerEvent::Up, PeerEvent::Down);
                match news {
                    LinkEvent::Up { peer } => reached.store(peer.origin, Ordering::Relaxed),
                    LinkEvent::Down { reason, was_up, .. } => {
                        tracing::debug!(peer = %node_id, reason = %reason, was_up, "no connection");
                    }
                    // A new container has the address of one that has left.
                    LinkEvent::Refused { code: RefusalCode::OtherNode, reason } => {
                        tracing::debug!(peer = %node_id, reason = %reason, "no connection")
                    }
                    LinkEvent::Refused { reason, .. } => {
                        // The link retries every second, so throttle the warning.
                        let told =
                            |(last, at): &(String, Instant)| *last == reason && at.elapsed() < REFUSED_WARN_EVERY;
                        if !refused.as_ref().is_some_and(told) {
                            tracing::warn!(peer = %node_id, reason = %reason, "peer refused the data plane connection");
                            refused = Some((reason, Instant::now()));
                        }
                    }
                }
                if events.send((node_id.clone(), event)).is_err() {
                    return;
                }
            }
        });
        link
    }

    /// Whether the node with this origin has left gracefully. Then it has handed its slots over, other members know
    /// which requests it applied, and its segment is gone.
    pub fn has_left(&self, node_id: &str, origin: u64) -> bool {
        self.inner.lock().left.get(node_id) == Some(&origin)
    }

    /// The node ids of the connected peers.
    pub fn up(&self) -> Vec<String> {
        let inner = self.inner.lock();
        let is_up = |index: &u16| inner.links.get(index).is_some_and(|it| it.link.is_up());
        inner.indices.iter().filter(|(_, index)| is_up(index)).map(|(node_id, _)| node_id.clone()).collect()
    }

    /// Whether the link to `node_id` is connected.
    pub fn is_up(&self, node_id: &str) -> bool {
        let inner = self.inner.lock();
        inner.link(node_id).is_some_and(|link| link.is_up())
    }

    /// Whether the link to `node_id` has last reached the segment `origin`. A host that restarts answers on the link
    /// before the view has its new segment.
    pub fn has_reached(&self, node_id: &str, origin: u64) -> bool {
        self.inner.lock().member_link(node_id).is_some_and(|link| link.reached.load(Ordering::Relaxed) == origin)
    }

    /// Whether calls to `node_id` are sent: its link is connected and its circuit breaker is closed.
    pub fn is_reachable(&self, node_id: &str) -> bool {
        self.is_breaker_open(node_id) == Some(false)
    }

    /// Whether the circuit breaker of `node_id` is open. `None`: its link is not connected.
    pub fn is_breaker_open(&self, node_id: &str) -> Option<bool> {
        let inner = self.inner.lock();
        let index = *inner.indices.get(node_id)?;
        let is_up = inner.links.get(&index)?.link.is_up();
        is_up.then(|| self.table().member(index).breaker_open.load(Ordering::Relaxed) != 0)
    }

    /// Sends `request` to `node_id` without waiting.
    pub fn send(&self, node_id: &str, request: Request) -> CallResult<InFlight> {
        let link = self.inner.lock().link(node_id).cloned();
        link.map_or(Err(NotApplied(Cause::Disconnected)), |link| link.call(&request))
    }

    /// Like [`Self::send`], to the member at `index` of the table.
    pub fn send_to(&self, index: u16, request: Request) -> CallResult<InFlight> {
        let link = self.inner.lock().links.get(&index).map(|it| it.link.clone());
        link.map_or(Err(NotApplied(Cause::Disconnected)), |link| link.call(&request))
    }

    /// Sends `request` to `node_id` and waits for the answer.
    pub async fn ask(&self, node_id: &str, request: Request, timeout: Duration) -> CallResult<Response> {
        let sent = Instant::now();
        let answer = self.send(node_id, request)?.answer();
        let response = tokio::time::timeout(timeout, answer).await.map_err(|_| Unknown(Cause::TimedOut))??;
        if response == (Response::Pong { vouches: true }) {
            self.note_answer(node_id, sent);
        }
        Ok(response)
    }

    /// Fetches whole copies of the first `keys` from a member, and removes the keys that it looked up. With `older`, a
    /// member that has only a placeholder sends the version that the placeholder replaced. `None`: it did not reply.
    pub async fn fetch(&self, node_id: &str, keys: &mut Vec<KeyBuf>, older: bool) -> Option<Vec<KeyState>> {
        let asked = keys[..keys.len().min(FETCH_KEYS_MAX)].to_vec();
        let count = asked.len();
        let answer = self.ask(node_id, Request::Fetch { keys: asked, older }, FETCH_TIMEOUT).await;
        let Ok(Response::Page { copies, next }) = answer else { return None };
        keys.drain(..next.map_or(count, |next| (next as usize).clamp(1, count)));
        Some(copies)
    }

    /// Records that `node_id` vouched for this node in its reply to a request sent at `sent`.
    pub fn note_answer(&self, node_id: &str, sent: Instant) {
        let mut inner = self.inner.lock();
        if inner.indices.contains_key(node_id) {
            let latest = inner.answered.entry(node_id.to_owned()).or_insert(sent);
            *latest = (*latest).max(sent);
        }
    }

    /// The age of the latest request in whose reply `node_id` vouched for this node. `None`: there is no such request.
    pub fn answered_ago(&self, node_id: &str) -> Option<Duration> {
        self.inner.lock().answered.get(node_id).map(Instant::elapsed)
    }

    /// How long ago a quorum last vouched for this node, measured from the sending of the requests. The lease runs from
    /// that time. `None`: no quorum has vouched.
    pub fn quorum_answered_ago(&self) -> Option<Duration> {
        let view = self.view();
        let ago = |node_id: &str| if view.is_me(node_id) { Some(Duration::ZERO) } else { self.answered_ago(node_id) };
        view.voters.reached(|node_id| ago(node_id).map(Reverse)).map(|Reverse(ago)| ago)
    }

    /// Index in the table of a member of the view.
    pub fn index_of(&self, node_id: &str) -> Option<u16> {
        self.inner.lock().indices.get(node_id).copied()
    }

    /// The table index of `peer`, if the view has this generation of it. A message from any other generation is too
    /// late: a successor may already have collected the copies and taken over its slots.
    pub fn index_of_generation(&self, peer: &Peer) -> Option<u16> {
        let inner = self.inner.lock();
        let member = inner.view.member(&peer.node_id).filter(|member| member.info.generation == peer.generation)?;
        inner.indices.get(&member.info.node_id).copied()
    }

    /// Whether the view has this generation of `peer`.
    pub fn is_member(&self, peer: &Peer) -> bool {
        self.index_of_generation(peer).is_some()
    }

    /// Whether this node's replies may count towards the quorum of `peer`. They do if this generation of it is in the
    /// view, knows the voters, and is not fenced.
    pub fn vouches_for(&self, peer: &Peer) -> bool {
        let inner = self.inner.lock();
        let over = inner.fenced.iter().any(|((owner, generation, _), at)| {
            (owner, *generation) == (&peer.node_id, peer.generation) && at.elapsed() < TAKEOVER_MAX
        });
        let outdated = inner.view.outdated.contains(&peer.node_id);
        drop(inner);
        !over && !outdated && self.is_member(peer)
    }

    /// Stops vouching for the table's generation of `owner`, because this node tells `claimant` that it is gone.
    pub fn fence(&self, owner: &str, claimant: &str) {
        let Some(generation) = self.cell(owner).map(|cell| cell.generation.load(Ordering::Acquire)) else { return };
        let over = (owner.to_string(), generation, claimant.to_string());
        self.inner.lock().fenced.insert(over, Instant::now());
    }

    /// Lifts the fences that were set for `claimant`, which has announced its takeover.
    pub fn has_taken_over(&self, claimant: &str) {
        let mut inner = self.inner.lock();
        inner.fenced.retain(|(_, _, by), at| by != claimant && at.elapsed() < TAKEOVER_MAX);
    }

    /// The table's cell of `node_id`.
    pub fn cell(&self, node_id: &str) -> Option<&MemberCell> {
        self.table().index_of(node_id).map(|index| self.table().member(index))
    }

    /// Counts a timeout of the member at `index` towards opening its circuit breaker.
    pub fn timed_out(&self, index: u16) {
        let cell = self.table().member(index);
        if cell.timeouts_in_a_row.fetch_add(1, Ordering::Relaxed) + 1 >= TIMEOUTS_TO_OPEN {
            self.open(cell, Reason::Silent);
        }
    }

    /// Opens the circuit breaker of `node_id`, because its connection was lost or cannot be made.
    pub fn no_connection(&self, node_id: &str, reason: Reason) {
        if let Some(cell) = self.cell(node_id) {
            self.open(cell, reason);
        }
    }

    /// Opens a circuit breaker.
    fn open(&self, cell: &MemberCell, reason: Reason) {
        let peer = cell.node_id.get();
        let mut inner = self.inner.lock();
        // Losing a client or a leaving member degrades no calls.
        if inner.view.member(&peer).is_some_and(|member| !member.info.client && !member.phase.leaves()) {
            inner
                .indices
                .get(&peer)
                .inspect(|index| self.segment.annex().member_reasons[usize::from(**index)].set(Some(reason)));
            inner.faults.insert(peer, reason);
        }
        cell.breaker_open.store(1, Ordering::Relaxed);
    }

    /// The members that cannot be called, and why. Forgets those outside the view, unless `still_matter`.
    pub fn faults(&self, still_matter: impl FnOnce() -> bool) -> BTreeMap<String, Reason> {
        let PeersState { faults, view, .. } = &mut *self.inner.lock();
        if faults.keys().any(|node_id| view.member(node_id).is_none()) && !still_matter() {
            faults.retain(|node_id, _| view.member(node_id).is_some());
        }
        faults.clone()
    }

    /// Resets the timeout count of the member at `index` after a reply.
    pub fn answered(&self, index: u16) {
        let cell = self.table().member(index);
        if cell.timeouts_in_a_row.load(Ordering::Relaxed) != 0 {
            cell.timeouts_in_a_row.store(0, Ordering::Relaxed);
        }
    }

    /// Pings `node_id`; an answer closes its breaker. Returns whether it answered.
    pub async fn ping(&self, node_id: &str, timeout: Duration) -> bool {
        let answered = matches!(self.ask(node_id, Request::Ping, timeout).await, Ok(Response::Pong { .. }));
        if answered && let Some(cell) = self.cell(node_id) {
            cell.timeouts_in_a_row.store(0, Ordering::Relaxed);
            cell.breaker_open.store(0, Ordering::Relaxed);
            self.inner.lock().faults.remove(node_id);
            self.changed.notify_waiters();
        }
        answered
    }

    /// Whether `suspect` answers a new connection at its address, with the same origin as before.
    pub async fn probe(&self, suspect: &NodeInfo, timeout: Duration) -> bool {
        let (events, mut news) = mpsc::unbounded_channel();
        let target = LinkTarget { address: suspect.address, expected_node_id: Some(suspect.node_id.clone()) };
        let _link = self.dialer.dial(target, events);
        match tokio::time::timeout(timeout, news.recv()).await {
            Ok(Some(LinkEvent::Up { peer })) => peer.origin == suspect.origin,
            _ => false,
        }
    }

    /// Publishes the member at `index` as the owner of `slot` if `term` is higher than the known one, or equal while
    /// the slot has no owner. Returns whether it did.
    pub fn learn_owner(&self, slot: u16, index: u16, term: u64) -> bool {
        let table = self.table();
        let known = table.term(slot);
        if term < known || term == known && table.owner(slot) != Owner::Nobody {
            return false;
        }
        table.set_owner(slot, Owner::Member(index), term);
        true
    }

    /// Notes the term of a received copy. Its owner may end before this node gets the announcement of that term.
    pub fn note_copy_term(&self, slot: u16, term: u64) {
        if term > self.table().term(slot) {
            let mut inner = self.inner.lock();
            let highest = inner.copy_terms.entry(slot).or_default();
            *highest = term.max(*highest);
        }
    }

    /// The highest term that an announcement or a copy has shown for any of `slots`, which must be ascending.
    pub fn highest_term(&self, slots: &[u16]) -> u64 {
        let inner = self.inner.lock();
        let of_copies = inner.copy_terms.iter().filter(|(slot, _)| slots.binary_search(slot).is_ok());
        slots.iter().map(|slot| self.table().term(*slot)).chain(of_copies.map(|(_, term)| *term)).max().unwrap_or(0)
    }

    /// The slots in which copies on this host outrank the owner's writes. Their owner must claim them again.
    pub fn outranked_slots(&self) -> BTreeSet<u16> {
        let mut inner = self.inner.lock();
        inner.copy_terms.retain(|slot, term| *term > self.table().term(*slot));
        inner.copy_terms.keys().copied().collect()
    }

    /// Node id of the owner of `slot`, as the table says.
    pub fn owner_of(&self, slot: u16) -> Option<String> {
        match self.table().owner(slot) {
            Owner::Member(index) => Some(self.table().member(index).node_id.get()),
            Owner::Nobody | Owner::Frozen => None,
        }
    }
}

impl PeersState {
    /// Records the members that left the view in [`Phase::Gone`].
    fn note_departures(&mut self, view: &View) {
        let is_there =
            |node_id: &str, origin: u64| view.member(node_id).is_some_and(|member| member.info.origin == origin);
        let gone = |member: &&Member| {
            member.phase == Phase::Gone && !member.info.client && !is_there(&member.info.node_id, member.info.origin)
        };
        let before = self.view.clone();
        for member in before.members.iter().filter(gone) {
            if self.left.len() >= MEMBERS_MAX {
                self.left.clear();
            }
            self.left.insert(member.info.node_id.clone(), member.info.origin);
        }
        self.left.retain(|node_id, origin| !is_there(node_id, *origin));
    }

    fn member_link(&self, node_id: &str) -> Option<&MemberLink> {
        self.links.get(self.indices.get(node_id)?)
    }

    fn link(&self, node_id: &str) -> Option<&Arc<dyn PeerLink>> {
        self.member_link(node_id).map(|it| &it.link)
    }
}

/// Writes `member` to its cell and returns the index. A new member gets a free cell, or that of a dead node without
/// slots. `None`: the table is full.
fn publish(table: &Table, member: &Member) -> Option<u16> {
    let known = table.index_of(&member.info.node_id);
    let index = known.or_else(|| table.free_cell());
    let Some(index) = index else {
        tracing::error!(peer = %member.info.node_id, max = MEMBERS_MAX, "the member table is full: ignoring this peer");
        return None;
    };
    let cell = table.member(index);
    let same_generation = known.is_some() && cell.generation.load(Ordering::Acquire) == member.info.generation;
    cell.node_id.set(&member.info.node_id);
    cell.address.set(&member.info.address.to_string());
    cell.origin.store(member.info.origin, Ordering::Release);
    cell.generation.store(member.info.generation, Ordering::Release);
    cell.client.store(u32::from(member.info.client), Ordering::Release);
    if !same_generation {
        // A peer gets calls only once it is connected: `Up` closes the circuit breaker after a ping.
        cell.breaker_open.store(u32::from(!member.is_me), Ordering::Relaxed);
        cell.timeouts_in_a_row.store(0, Ordering::Relaxed);
    }
    cell.presence.store(1, Ordering::Release);
    if member.is_me {
        table.set_self_index(Some(index));
    }
    Some(index)
}
