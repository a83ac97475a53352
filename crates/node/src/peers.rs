//! Keeps a link and a circuit breaker for each node of the view, and publishes these nodes in the host's table.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_net::cluster::{Member, NodeInfo, Phase, View};
use kv_net::dataplane::Peer;
use kv_net::dataplane::link::{Dialer, InFlight, LinkEvent, LinkTarget, PeerLink};
use kv_net::wire::hello::RefusalCode;
use kv_net::wire::message::{Request, Response, Standing};
use kv_store::config::Config;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause, Refusal};
use kv_store::reason::Reason;
use kv_store::record::{KeyBuf, KeyState, Term};
use kv_store::segment::table::{MEMBERS_MAX, MemberCell, Owner, Presence, Table};
use kv_store::store::Store;
use kv_store::zone::Zone;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::health::Health;
use crate::lease::{LEASE_MS, Lease};
use crate::parting::Parting;
use crate::slots::{Owners, SlotSet, Transition, is_news};
use crate::task;
use crate::wait::{Wait, Waits};

/// Consecutive timeouts that open a member's circuit breaker.
const TIMEOUTS_TO_OPEN: u32 = 3;

/// Minimum time between two log lines about a peer that refuses connections for the same reason.
const REFUSED_WARN_EVERY: Duration = Duration::from_secs(60);

/// Maximum number of keys in one fetch, and its timeout.
const FETCH_KEYS_MAX: usize = 256;
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A timer that is later than this has waited for a processor.
const TIMER_SLACK: Duration = Duration::from_millis(3);

/// Waits for `reply`. `None`: the deadline has passed. If this thread was not scheduled at that time, the reply may lie
/// unread in its socket, so the links get one more turn.
pub async fn reply_by<T>(deadline: Instant, reply: impl Future<Output = T>) -> Option<T> {
    let mut reply = pin!(reply);
    match tokio::time::timeout_at(deadline, &mut reply).await {
        Err(_) if deadline.elapsed() > TIMER_SLACK => tokio::time::timeout(Duration::from_millis(1), reply).await.ok(),
        result => result.ok(),
    }
}

/// Requests to several nodes. A drop ends those that have no answer yet.
pub struct Asking {
    peers: Arc<Peers>,
    asked: JoinSet<Answered>,
}

/// A node id, with the answer of that node.
pub type Answered = (String, CallResult<Response>);

impl Asking {
    /// Adds one [`Peers::ask`].
    pub fn ask(&mut self, node_id: &str, request: Request, timeout: Duration) {
        let peers = self.peers.clone();
        let node_id = node_id.to_owned();
        self.asked.spawn(async move { (node_id.clone(), peers.ask(&node_id, request, timeout).await) });
    }

    /// Waits for the next answer. `None`: all have come.
    pub async fn next(&mut self) -> Option<Answered> {
        // A missing answer must not look like the end of all answers.
        Some(self.asked.join_next().await?.expect("a request neither panics nor is aborted"))
    }

    /// Waits for all answers, and returns whether each is [`Response::Done`].
    pub async fn are_all_done(self) -> bool {
        self.all().await.iter().all(|(_, answer)| *answer == Ok(Response::Done))
    }

    /// Waits for all answers.
    pub async fn all(self) -> Vec<Answered> {
        self.asked.join_all().await
    }
}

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
    store: Store,
    config: Config,
    dialer: Arc<dyn Dialer>,
    events: mpsc::UnboundedSender<(String, PeerEvent)>,
    inner: Mutex<PeersState>,
    lease: Mutex<Lease>,
    /// See [`Self::owners`].
    owners: Mutex<Arc<Owners>>,
    health: Mutex<Health>,
    parting: Mutex<Option<Parting>>,
    /// Notified when owners or the view change. Wakes the calls that wait for an owner.
    pub changed: Notify,
    /// Notified when a member becomes suspected or slow.
    pub health_worsened: Notify,
}

struct PeersState {
    view: Arc<View>,
    /// By node id: its index in the table.
    indices: Arc<BTreeMap<String, u16>>,
    /// By node id: why a member, or a former one, cannot be called.
    faults: BTreeMap<String, Reason>,
    /// The node ids and origins of the members that have left gracefully.
    left: BTreeSet<(String, u64)>,
    reported: Reported,
    /// The nodes of the view that are not [stale](Peers::is_stale), each with the number of its meeting.
    met: BTreeMap<String, u64>,
    /// The last of these numbers.
    meetings: u64,
    /// By slot: the highest term of a received copy, while that exceeds the term in the table.
    copy_terms: BTreeMap<u16, Term>,
    /// By slot: the term in which this node has searched in vain for bytes, after a failover.
    bytes_away: BTreeMap<u16, Term>,
    /// By table index.
    links: BTreeMap<u16, MemberLink>,
}

/// What the other nodes say in gossip.
#[derive(Default)]
pub struct Reported {
    /// One of them misses a member. This node may never have seen that member.
    pub is_anyone_away: bool,
    /// By node id: the term up to which an ejected member has given up its slots.
    pub released: BTreeMap<String, Term>,
    /// The members that they suspect of being slow.
    pub suspects: BTreeSet<String>,
}

/// The link that was made for one generation of a member.
struct MemberLink {
    generation: u64,
    link: Arc<dyn PeerLink>,
    /// It is connected to this generation. A host that restarts answers on the link before the view has its new node,
    /// and must not be taken for the voter that it was.
    has_reached: Arc<AtomicBool>,
}

impl Peers {
    /// Starts without links. Link events go to `events`, with the peer's node id.
    pub fn new(
        store: Store,
        config: Config,
        dialer: Arc<dyn Dialer>,
        view: Arc<View>,
        events: mpsc::UnboundedSender<(String, PeerEvent)>,
    ) -> Self {
        Self {
            owners: Mutex::new(Arc::new(Owners::read(store.table()))),
            dialer,
            events,
            lease: Mutex::default(),
            parting: Mutex::default(),
            health: Mutex::new(Health::new(config.timeout_ms)),
            store,
            config,
            inner: Mutex::new(PeersState {
                view,
                indices: Arc::default(),
                faults: BTreeMap::new(),
                left: BTreeSet::new(),
                reported: Reported::default(),
                met: BTreeMap::new(),
                meetings: 0,
                copy_terms: BTreeMap::new(),
                bytes_away: BTreeMap::new(),
                links: BTreeMap::new(),
            }),
            changed: Notify::new(),
            health_worsened: Notify::new(),
        }
    }

    /// The host's table.
    #[inline]
    pub fn table(&self) -> &Table {
        self.store.table()
    }

    /// The owners and terms in the table.
    pub fn owners(&self) -> Arc<Owners> {
        self.current_owners().clone()
    }

    /// Reads the table again only if it was changed in another way than through these owners.
    fn current_owners(&self) -> MutexGuard<'_, Arc<Owners>> {
        let mut owners = self.owners.lock();
        if !owners.is_current(self.table()) {
            *owners = Arc::new(Owners::read(self.table()));
        }
        owners
    }

    /// The slots that this node owns and has not frozen.
    pub fn owned(&self) -> SlotSet {
        self.owners().owned(self.table())
    }

    /// The slots that this node owns or is handing over.
    pub fn held(&self) -> SlotSet {
        self.owners().held(self.table())
    }

    /// Whether this node owns any slot, or is handing one over.
    pub fn holds_any(&self) -> bool {
        self.owners().any(|owner| self.table().is_held(owner))
    }

    /// Whether every slot has an owner in the view.
    pub fn are_all_slots_owned(&self) -> bool {
        !self.owners().any(|owner| !self.table().is_present(owner))
    }

    /// Changes the owner of `slots` in the table. A new owner may be provisional, so the lease remembers the one before.
    pub fn change_owner(&self, slots: &SlotSet, transition: Transition) {
        if let Transition::Take(index, _) | Transition::Learn(index, _) = transition {
            for (before, _, slots) in self.owners().among(slots) {
                self.lease().hidden.replace(&slots, self.table().other(before).filter(|before| *before != index));
            }
        }
        Arc::make_mut(&mut self.current_owners()).change(self.table(), slots, transition);
    }

    /// Leaves the slots that the member at `index` owns in a term up to `term` without an owner. Returns whether there
    /// were any.
    fn disown(&self, index: u16, term: Term) -> bool {
        let slots = self.owners().slots(|owner, known| owner == Owner::Member(index) && known <= term);
        self.change_owner(&slots, Transition::Disown);
        !slots.is_empty()
    }

    /// The current view.
    pub fn view(&self) -> Arc<View> {
        self.inner.lock().view.clone()
    }

    /// The time of [`Lease`] and [`Health`].
    pub fn since_boot_ms(&self) -> u64 {
        self.store.clock().since_boot_ms()
    }

    /// How long this host waits for others.
    pub fn waits(&self) -> Waits<'_> {
        Waits(&self.config, &self.store)
    }

    /// The `usual` timeout of a request between nodes, or a longer one if replies are slow at the moment.
    pub fn patient(&self, usual: Duration) -> Duration {
        self.waits().of(Wait::Node(usual))
    }

    /// The state of the lease. Take no other lock while you hold it.
    pub fn lease(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock()
    }

    /// For how many more milliseconds a quorum's replies allow this node the lease.
    pub fn lease_left_ms(&self) -> u64 {
        let view = self.view();
        self.lease().left_ms(&view, self.since_boot_ms())
    }

    /// How the other members answer. Take no other lock while you hold it.
    pub fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock()
    }

    /// Makes a `note` on the health of a member, with the time.
    fn judge(&self, node_id: &str, note: impl FnOnce(&mut Health, &str, u64)) {
        let mut health = self.health();
        let now_ms = self.since_boot_ms();
        let verdict = |health: &Health| (health.is_suspected(node_id, now_ms), health.is_slow(node_id, now_ms));
        let before = verdict(&health);
        note(&mut health, node_id, now_ms);
        if verdict(&health) != before {
            self.health_worsened.notify_one();
        }
    }

    /// Whether `node_id` has not shown, since it came into the view, that its copies count. Protocol 3 cannot show that.
    pub fn is_stale(&self, node_id: &str) -> bool {
        self.meeting_with(node_id).is_none()
    }

    /// The number of the meeting since which the copies of `node_id` count; 0 in protocol 3. `None`: it is stale.
    pub fn meeting_with(&self, node_id: &str) -> Option<u64> {
        let inner = self.inner.lock();
        let needs_none = || inner.view.member(node_id).is_some_and(|it| !Standing::is_in(it.info.protocol));
        inner.met.get(node_id).copied().or_else(|| needs_none().then_some(0))
    }

    /// Whether a node of release 0.4.0 is in the view.
    pub fn has_protocol_3(&self) -> bool {
        self.view().members.iter().any(|it| !Standing::is_in(it.info.protocol))
    }

    /// Records whether the copies of this generation of `node_id` count, if it is in the view. Returns whether that is news.
    pub fn set_met(&self, node_id: &str, generation: u64, counts: bool) -> bool {
        let mut inner = self.inner.lock();
        let is_here = inner.view.generation_of(node_id) == Some(generation);
        let has_changed = is_here && counts != inner.met.contains_key(node_id);
        if has_changed && inner.met.remove(node_id).is_none() {
            inner.meetings += 1;
            let number = inner.meetings;
            inner.met.insert(node_id.to_owned(), number);
        }
        drop(inner);
        if has_changed {
            self.publish_vouching();
        }
        has_changed
    }

    /// Makes all nodes stale.
    pub fn forget_meetings(&self) {
        self.inner.lock().met.clear();
    }

    /// Set while the two sides of a failover become one. Take no other lock while you hold it.
    pub fn parting(&self) -> MutexGuard<'_, Option<Parting>> {
        self.parting.lock()
    }

    /// Records that no host in reach has the bytes of this slot's placeholders.
    pub fn note_bytes_away(&self, slot: u16) {
        self.inner.lock().bytes_away.insert(slot, self.table().term(slot));
    }

    /// Whether only the other side of a failover can have those bytes. The claim at a meeting begins a new term, and ends that.
    pub fn are_bytes_away(&self, slot: u16) -> bool {
        self.store.annex().has_failed_over()
            && self.inner.lock().bytes_away.get(&slot) == Some(&self.table().term(slot))
    }

    /// Keeps a received `copy` out if this side of a failover has ended or replaced it. Errors: Busy, MemoryFull, Damaged.
    pub fn end_if_outlived(&self, store: &Store, copy: &KeyState) -> Result<(), Refusal> {
        let has_all_copies = || self.table().copies_all() && self.table().copies_dropped() == 0;
        let can_tell = |parting: &&Parting| !parting.is_of_snapshot || has_all_copies();
        let is_untouched = self.parting().as_ref().filter(can_tell).is_some_and(|parting| parting.is_untouched(copy));
        if is_untouched { store.outrank_untouched(copy) } else { Ok(()) }
    }

    /// Whether this node or another one suspects `node_id` of being slow.
    pub fn is_watched(&self, node_id: &str) -> bool {
        let by_others = self.inner.lock().reported.suspects.contains(node_id);
        by_others || self.health().is_suspected(node_id, self.since_boot_ms())
    }

    /// Whether any member of `view` [is watched](Self::is_watched).
    pub fn is_any_watched(&self, view: &View) -> bool {
        view.without_clients().any(|member| self.is_watched(&member.info.node_id))
    }

    /// Takes what the other nodes say. The slots that an ejected member has given up have no owner now.
    pub fn set_reported(&self, reported: Reported) {
        for (node_id, term) in &reported.released {
            let Some(index) = self.index_of(node_id) else { continue };
            self.lease().hidden.forget(index);
            if self.disown(index, *term) {
                self.changed.notify_waiters();
            }
        }
        self.inner.lock().reported = reported;
    }

    /// Whether `node_id` is ejected or leaves, and has given up its slots by gossip.
    pub fn has_released(&self, node_id: &str) -> bool {
        self.inner.lock().reported.released.contains_key(node_id)
    }

    /// The other members whose answers this node must wait for. One that has released its slots is left out while the
    /// rest are a quorum.
    pub fn consulted<'v>(&self, view: &'v View) -> Vec<&'v Member> {
        let has_quorum = view.voters.is_quorum(|node_id| view.has(node_id) && !self.has_released(node_id));
        view.other_members().filter(|member| !(has_quorum && self.has_released(&member.info.node_id))).collect()
    }

    /// Whether any member, including this one, misses a member. That one may return with data that only it has.
    pub fn misses_anyone(&self) -> bool {
        let inner = self.inner.lock();
        inner.reported.is_anyone_away || inner.view.misses_anyone()
    }

    /// Takes a new view: publishes its members and makes, keeps or closes links. Must run on the node's runtime.
    pub fn set_view(&self, view: Arc<View>) {
        let table = self.table();
        let before = self.view();
        let now_ms = self.since_boot_ms();
        self.inner.lock().note_departures(&view);
        self.disown_replaced(&view, now_ms);
        self.lease().set_view(&before, &view, now_ms);
        self.health().retain(|node_id| view.has(node_id));
        for cell in &table.members {
            if cell.is_present() && !view.has(&cell.node_id.get()) {
                let has_left = self.has_left(&cell.node_id.get(), cell.origin());
                cell.set_presence(if has_left { Presence::Left } else { Presence::Missing });
            }
        }
        let indices: BTreeMap<_, _> = view
            .members
            .iter()
            .filter_map(|member| Some((member.info.node_id.clone(), self.publish(member)?)))
            .collect();
        table.members_live.store(view.members.len() as u32, Ordering::Release);
        table.epoch.store(view.epoch, Ordering::Release);
        let mut inner = self.inner.lock();
        let mut links = std::mem::take(&mut inner.links);
        for member in view.others() {
            let Some(index) = indices.get(&member.info.node_id) else { continue };
            let kept = links.remove(index).filter(|link| link.generation == member.info.generation);
            let link = kept.unwrap_or_else(|| self.dial(&member.info));
            inner.links.insert(*index, link);
        }
        inner.indices = Arc::new(indices);
        inner.met.retain(|node_id, _| view.generation_of(node_id) == before.generation_of(node_id));
        inner.view = view;
        drop(inner);
        self.publish_vouching();
        self.changed.notify_waiters();
    }

    /// Writes `member` to its cell and returns the index. A new member gets a free cell, or that of a dead node without
    /// slots. `None`: the table is full.
    fn publish(&self, Member { info, phase, is_me }: &Member) -> Option<u16> {
        let table = self.table();
        let known = table.index_of(&info.node_id);
        let Some(index) = known.or_else(|| table.free_cell()) else {
            tracing::error!(peer = %info.node_id, max = MEMBERS_MAX, "the member table is full: ignoring this peer");
            return None;
        };
        let cell = table.member(index);
        let same_generation = known.is_some() && cell.generation() == info.generation;
        let annex = self.store.annex();
        annex.zones[usize::from(index)].store(Zone::of_voter(info.voter_id).0, Ordering::Relaxed);
        annex.is_joining[usize::from(index)].store((*phase == Phase::Joining).into(), Ordering::Relaxed);
        cell.node_id.set(&info.node_id);
        cell.address.set(&info.address.to_string());
        cell.origin.store(info.origin, Ordering::Release);
        cell.generation.store(info.generation, Ordering::Release);
        cell.client.store(u32::from(info.client), Ordering::Release);
        if !same_generation {
            // A peer gets calls only once it is connected: `Up` closes the circuit breaker after a ping.
            cell.breaker_open.store(u32::from(!is_me), Ordering::Relaxed);
            cell.timeouts_in_a_row.store(0, Ordering::Relaxed);
        }
        cell.set_presence(Presence::InView);
        if *is_me {
            table.set_self_index(Some(index));
        }
        Some(index)
    }

    /// Tells the PHP threads which members this host vouches for. Call it before anything follows from a new view.
    pub fn publish_vouching(&self) {
        let view = self.view();
        let now_ms = self.since_boot_ms();
        let mut generations = [0; MEMBERS_MAX];
        for member in &view.members {
            let NodeInfo { node_id, generation, .. } = &member.info;
            if let Some(index) = self.index_of(node_id)
                && view.me().is_ready()
                && !self.is_stale(node_id)
                && self.lease().vouches_for(&view, node_id, *generation, now_ms)
            {
                generations[usize::from(index)] = *generation;
            }
        }
        for (word, generation) in self.store.annex().vouches_for.iter().zip(generations) {
            if word.load(Ordering::Relaxed) != generation {
                word.store(generation, Ordering::SeqCst);
            }
        }
    }

    /// A host that comes back with another segment does not own the slots of the old one.
    fn disown_replaced(&self, view: &View, now_ms: u64) {
        for member in &view.members {
            let NodeInfo { node_id, origin, .. } = &member.info;
            let Some(index) = self.table().index_of(node_id) else { continue };
            let before = self.table().member(index).origin();
            if before == *origin {
                continue;
            }
            let was_hidden = self.lease().hidden.forget(index);
            if (self.disown(index, Term::from_bits(u64::MAX)) || was_hidden) && !self.has_left(node_id, before) {
                self.lease().lose_track_of(node_id.clone(), before, now_ms);
            }
        }
    }

    /// Records that this host's previous node may have vouched for the members that it has left in the table.
    pub fn resume_vouching(&self) {
        let now_ms = self.since_boot_ms();
        for cell in self.table().members.iter().filter(|cell| cell.may_be_running()) {
            let origin = cell.origin();
            if origin != self.store.origin() && !cell.is_client() {
                self.lease().lose_track_of(cell.node_id.get(), origin, now_ms);
            }
        }
    }

    /// Replaces the connections to all members.
    pub fn redial(&self) {
        let inner = &mut *self.inner.lock();
        for member in inner.view.others() {
            inner.links.extend(inner.indices.get(&member.info.node_id).map(|index| (*index, self.dial(&member.info))));
        }
    }

    fn dial(&self, node: &NodeInfo) -> MemberLink {
        let (link_events, mut link_news) = mpsc::unbounded_channel();
        let generation = node.generation;
        let has_reached = Arc::<AtomicBool>::default();
        let link = MemberLink {
            generation,
            link: self.dialer.dial(target_of(node), link_events),
            has_reached: has_reached.clone(),
        };
        let node_id = node.node_id.clone();
        let events = self.events.clone();
        task::spawn(async move {
            let mut refused: Option<(String, Instant)> = None;
            while let Some(news) = link_news.recv().await {
                let is_up = matches!(&news, LinkEvent::Up { peer } if peer.generation == generation);
                has_reached.store(is_up, Ordering::Relaxed);
                let event =
                    if is_up { PeerEvent::Up } else { PeerEvent::Down(news.fault().unwrap_or(Reason::Refused)) };
                match news {
                    LinkEvent::Up { .. } => {}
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
        self.inner.lock().left.contains(&(node_id.to_owned(), origin))
    }

    /// The node ids of the connected peers.
    pub fn up(&self) -> Vec<String> {
        self.indices().keys().filter(|node_id| self.is_up(node_id)).cloned().collect()
    }

    /// Whether the link to `node_id` is connected.
    pub fn is_up(&self, node_id: &str) -> bool {
        self.is_breaker_open(node_id).is_some()
    }

    /// Whether the link to `node_id` leads to the segment `origin`.
    pub fn has_reached(&self, node_id: &str, origin: u64) -> bool {
        self.is_up(node_id) && self.view().has_segment(node_id, origin)
    }

    /// Whether calls to `node_id` are sent: its link is connected and its circuit breaker is closed.
    pub fn is_reachable(&self, node_id: &str) -> bool {
        self.is_breaker_open(node_id) == Some(false)
    }

    /// Whether the circuit breaker of `node_id` is open. `None`: its link is not connected.
    pub fn is_breaker_open(&self, node_id: &str) -> Option<bool> {
        let inner = self.inner.lock();
        let index = *inner.indices.get(node_id)?;
        let is_up = inner.link_at(index)?.is_up();
        is_up.then(|| self.table().member(index).breaker_open.load(Ordering::Relaxed) != 0)
    }

    /// Sends `request` to `node_id` without waiting. A stale member is not asked for copies.
    pub fn send(&self, node_id: &str, request: Request) -> CallResult<InFlight> {
        use Request::{Compare, Differences, Fetch, Sync, SyncCells};
        let asks_for_copies =
            matches!(request, Sync { .. } | SyncCells { .. } | Compare(_) | Differences(_) | Fetch { .. });
        if asks_for_copies && self.is_stale(node_id) {
            return Err(NotApplied(Cause::Disconnected));
        }
        let index = self.index_of(node_id).ok_or(NotApplied(Cause::Disconnected))?;
        self.send_to(index, request)
    }

    /// Like [`Self::send`], to the member at `index` of the table.
    pub fn send_to(&self, index: u16, request: Request) -> CallResult<InFlight> {
        let link = self.inner.lock().link_at(index).cloned();
        link.ok_or(NotApplied(Cause::Disconnected))?.call(&request)
    }

    /// Sends `request` to `node_id` and waits for the answer.
    pub async fn ask(&self, node_id: &str, request: Request, timeout: Duration) -> CallResult<Response> {
        let sent_ms = self.since_boot_ms();
        let deadline = (request == Request::Ping).then(|| Duration::from_millis(self.health().deadline_ms()));
        let mut answer = pin!(reply_by(Instant::now() + timeout, self.send(node_id, request)?.answer()));
        let result = tokio::select! {
            biased;
            result = &mut answer => result,
            () = tokio::time::sleep(deadline.unwrap_or_default()), if deadline.is_some() => {
                self.judge(node_id, Health::note_overdue);
                answer.await
            }
        };
        let response = result.ok_or(Unknown(Cause::TimedOut))??;
        if let Response::Pong { vouches } = response {
            self.judge(node_id, |health, node_id, now_ms| health.note_reply(node_id, now_ms - sent_ms, now_ms));
            // An ejected member gets no calls, so its delays must not lengthen them.
            if !self.has_released(node_id) {
                self.store
                    .annex()
                    .delays
                    .note(Duration::from_millis(self.since_boot_ms() - sent_ms), self.store.now_ms());
            }
            if vouches {
                self.note_vouch(node_id, sent_ms);
            }
        }
        Ok(response)
    }

    /// Begins a set of requests that are under way at the same time.
    pub fn asking(self: &Arc<Self>) -> Asking {
        Asking { peers: self.clone(), asked: JoinSet::new() }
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

    /// Records that `node_id` vouched for this node in its reply to a request sent at `sent_ms` since boot.
    pub fn note_vouch(&self, node_id: &str, sent_ms: u64) {
        if self.index_of(node_id).is_some() {
            self.lease().note_vouch(node_id, sent_ms);
        }
    }

    /// The age of the latest request in whose reply `node_id` vouched for this node. `None`: there is no such request.
    pub fn answered_ago(&self, node_id: &str) -> Option<Duration> {
        Some(Duration::from_millis(self.since_boot_ms().saturating_sub(self.lease().vouched_ms(node_id)?)))
    }

    /// Whether `node_id` has vouched for this node within the length of a lease.
    pub fn has_answered_lately(&self, node_id: &str) -> bool {
        self.answered_ago(node_id).is_some_and(|ago| ago < Duration::from_millis(LEASE_MS))
    }

    /// Whether `node_id` has no connection, or has been silent for longer than the load explains.
    pub fn is_silent(&self, node_id: &str) -> bool {
        self.index_of(node_id).is_some_and(|index| self.store.annex().delays.is_silent(index))
    }

    /// By node id: the index in the table of each node of the view.
    pub fn indices(&self) -> Arc<BTreeMap<String, u16>> {
        self.inner.lock().indices.clone()
    }

    /// Index in the table of a member of the view.
    pub fn index_of(&self, node_id: &str) -> Option<u16> {
        self.inner.lock().indices.get(node_id).copied()
    }

    /// The table index of `peer`, if the view has this generation of it. A message from any other generation is too
    /// late: a successor may already have collected the copies and taken over its slots.
    pub fn index_of_generation(&self, peer: &Peer) -> Option<u16> {
        let inner = self.inner.lock();
        if inner.view.generation_of(&peer.node_id)? != peer.generation {
            return None;
        }
        inner.indices.get(&peer.node_id).copied()
    }

    /// Whether the view has this generation of `peer`.
    pub fn is_member(&self, peer: &Peer) -> bool {
        self.index_of_generation(peer).is_some()
    }

    /// Whether this node's replies may count towards the quorum of `peer`.
    pub fn vouches_for(&self, peer: &Peer) -> bool {
        let view = self.view();
        !self.is_stale(&peer.node_id)
            && self.lease().vouches_for(&view, &peer.node_id, peer.generation, self.since_boot_ms())
    }

    /// The table's cell of `node_id`.
    pub fn cell(&self, node_id: &str) -> Option<&MemberCell> {
        self.table().index_of(node_id).map(|index| self.table().member(index))
    }

    /// Counts a timeout of the member at `index` towards opening its circuit breaker.
    pub fn timed_out(&self, index: u16) {
        let cell = self.table().member(index);
        let node_id = cell.node_id.get();
        self.judge(&node_id, Health::suspect);
        let timeouts = cell.timeouts_in_a_row.fetch_add(1, Ordering::Relaxed) + 1;
        // At a peak each further timeout would take a second.
        let has_fallen_silent = self.answered_ago(&node_id).is_some() && !self.has_answered_lately(&node_id);
        if timeouts >= TIMEOUTS_TO_OPEN || has_fallen_silent {
            self.open_breaker(&node_id, Reason::Silent);
        }
    }

    /// Stops the calls to `node_id` until it answers a ping.
    pub fn open_breaker(&self, node_id: &str, reason: Reason) {
        let Some(index) = self.table().index_of(node_id) else { return };
        let mut inner = self.inner.lock();
        // Losing a client or a leaving member degrades no calls.
        if inner.view.member(node_id).is_some_and(|member| !member.info.client && !member.phase.leaves()) {
            self.store.annex().member_reasons[usize::from(index)].set(Some(reason));
            inner.faults.insert(node_id.to_owned(), reason);
        }
        self.table().member(index).breaker_open.store(1, Ordering::Relaxed);
    }

    /// The members that cannot be called, and why. Forgets those outside the view, unless `still_matter`.
    pub fn faults(&self, still_matter: impl FnOnce() -> bool) -> BTreeMap<String, Reason> {
        let PeersState { faults, view, .. } = &mut *self.inner.lock();
        if faults.keys().any(|node_id| !view.has(node_id)) && !still_matter() {
            faults.retain(|node_id, _| view.has(node_id));
        }
        faults.clone()
    }

    /// Resets the timeout count of the member at `index` after a reply.
    pub fn answered(&self, index: u16) {
        self.table().member(index).note_answer();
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

    /// Whether `suspect` answers a new connection at its address, in the same generation as before.
    pub async fn probe(&self, suspect: &NodeInfo, timeout: Duration) -> bool {
        let (events, mut news) = mpsc::unbounded_channel();
        let _link = self.dialer.dial(target_of(suspect), events);
        match tokio::time::timeout(timeout, news.recv()).await {
            Ok(Some(LinkEvent::Up { peer })) => peer.generation == suspect.generation,
            _ => false,
        }
    }

    /// Publishes the member at `index` as the owner of `slot`, if its `term` is news. Returns whether it was.
    pub fn learn_owner(&self, slot: u16, index: u16, term: Term) -> bool {
        let is_news = is_news(term, self.table().ownership(slot));
        if is_news {
            self.change_owner(&SlotSet::from_iter([slot]), Transition::Learn(index, term));
        }
        is_news
    }

    /// Notes the term of a received copy. Its owner may end before this node gets the announcement of that term.
    pub fn note_copy_term(&self, slot: u16, term: Term) {
        if term > self.table().term(slot) {
            let mut inner = self.inner.lock();
            let highest = inner.copy_terms.entry(slot).or_default();
            *highest = term.max(*highest);
        }
    }

    /// The highest term that an announcement or a copy has shown for any slot; 0 if none of `slots` has had an owner. All
    /// slots count, because a handover behind a partition can give one slot the term of another.
    pub fn highest_term(&self, slots: &SlotSet) -> Term {
        let owners = self.owners();
        let copy_terms = &self.inner.lock().copy_terms;
        let has_had_owner = owners.iter().any(|(_, term, all)| term != Term::NONE && all.overlaps(slots))
            || copy_terms.keys().any(|slot| slots.contains(*slot));
        if has_had_owner { copy_terms.values().copied().fold(owners.highest_term(), Term::max) } else { Term::NONE }
    }

    /// The slots in which copies on this host outrank the owner's writes. Their owner must claim them again.
    pub fn outranked_slots(&self) -> SlotSet {
        let mut inner = self.inner.lock();
        inner.copy_terms.retain(|slot, term| *term > self.table().term(*slot));
        inner.copy_terms.keys().copied().collect()
    }

    /// Node id of the owner of `slot`, as the table says.
    pub fn owner_of(&self, slot: u16) -> Option<String> {
        Some(self.table().member(self.table().owner(slot).index()?).node_id.get())
    }
}

impl PeersState {
    /// Records the members that left the view in [`Phase::Gone`].
    fn note_departures(&mut self, view: &View) {
        let gone = |member: &&Member| {
            member.phase == Phase::Gone && !view.has_segment(&member.info.node_id, member.info.origin)
        };
        for member in self.view.without_clients().filter(gone) {
            if self.left.len() >= MEMBERS_MAX {
                self.left.clear();
            }
            self.left.insert((member.info.node_id.clone(), member.info.origin));
        }
        self.left.retain(|(node_id, origin)| !view.has_segment(node_id, *origin));
    }

    fn link_at(&self, index: u16) -> Option<&Arc<dyn PeerLink>> {
        self.links.get(&index).filter(|it| it.has_reached.load(Ordering::Relaxed)).map(|it| &it.link)
    }
}

fn target_of(node: &NodeInfo) -> LinkTarget {
    LinkTarget { address: node.address, expected_node_id: Some(node.node_id.clone()) }
}
