//! The parts of a running node, which its tasks and handlers share.

pub(super) mod ages;
pub mod fault;
pub mod gossip_numbers;
pub mod kept_vote;
mod life;
pub mod meetings;
pub mod members;
pub mod rest;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_net::cluster::{Membership, NodeInfo, View};
use kv_net::dataplane::link::Dialer;
use kv_net::wire::codec::decode_unanswered;
use kv_net::wire::message::{Call, Reply, Request};
use kv_net::wire::{decode_frame, decode_request};
use kv_store::config::Config;
use kv_store::record::{RequestId, Stamp};
use kv_store::segment::Segment;
use kv_store::segment::annex::Annex;
use kv_store::segment::lineage::LineageCell;
use kv_store::segment::position::{ClusterPosition, NEVER_JOINED, WakeState};
use kv_store::segment::table::Table;
use kv_store::snapshot::{Input, Snapshots};
use kv_store::store::{Op, Store};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::fault::Fault;
use self::rest::Rest;
use crate::absences::Absences;
use crate::caller::can_be_abandoned;
use crate::hinted_handoff::HintedHandoff;
use crate::lifecycle::State;
use crate::ownership::Ownership;
use crate::peers::{PeerEvent, Peers};
use crate::replicator::Replicator;
use crate::replicator::scope::Rules;
use crate::router::{Done, Router};

/// A running node: the parts that its tasks and handlers share.
pub struct Node {
    /// The settings.
    pub config: Config,
    /// Its identity, as the view has it.
    pub me: NodeInfo,
    /// The host's shared memory.
    pub segment: Arc<Segment>,
    /// The keys in the segment.
    pub store: Store,
    /// The connections to the other nodes.
    pub peers: Arc<Peers>,
    /// Decides the calls of this host and serves those of others.
    pub router: Arc<Router>,
    /// Sends and receives copies.
    pub replicator: Arc<Replicator>,
    /// Delivers shares and diverged writes to their owners.
    pub handoff: Arc<HintedHandoff>,
    /// Claims and releases slots.
    pub ownership: Arc<Ownership>,
    /// The view and the voters.
    pub membership: Mutex<Membership>,
    /// Owners, with their generation, that have answered a call under their lease while this node joined.
    pub(super) answering: Mutex<BTreeSet<(String, u64)>>,
    meetings: Mutex<meetings::Meetings>,
    pub(super) inbound: Mutex<meetings::Inbound>,
    state: Mutex<State>,
    rest: Rest,
    /// What is wrong with each seed, while the node has not joined.
    pub(super) seed_faults: Mutex<Vec<Fault>>,
    pub(crate) absences: Mutex<Absences>,
    /// Unset: the host writes none.
    pub(super) snapshots: OnceLock<Snapshots>,
    /// The file that the host has loaded, until its copies have their verdict.
    pub loaded_snapshot: tokio::sync::Mutex<Option<Box<dyn Input>>>,
}

impl Node {
    /// Puts a node together over the host's `store`, with `dialer` for its connections; nothing runs yet.
    /// `seeds_others`: the seeds name another node. The receiver gets the events of its links.
    pub fn over(
        config: Config,
        store: Store,
        me: NodeInfo,
        dialer: Arc<dyn Dialer>,
        seeds_others: bool,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<(String, PeerEvent)>) {
        let segment = store.segment().clone();
        segment.set_node_resting(false);
        let kept = kept_vote::load(&segment).filter(|(voter_id, _)| *voter_id == me.voter_id && !me.client);
        let mut membership = Membership::new(me.clone(), seeds_others);
        let is_same_voter = kept.map(|(_, vote)| membership.resume(vote)).is_some();
        membership.set_failover(config.two_host_failover);
        // No vote names the clients of the previous node. Each is absent until this one sees it.
        let mut absences = Absences::default();
        for cell in segment.table().members.iter().filter(|cell| cell.is_present() && cell.is_client()) {
            absences.note_client(&cell.node_id.get(), segment.time(store.clock()));
        }
        let view = membership.view(store.now_ms());
        let (events, news) = mpsc::unbounded_channel();
        let peers = Arc::new(Peers::new(store.clone(), config.clone(), dialer, view.clone(), events));
        if is_same_voter {
            peers.resume_vouching();
        }
        peers.set_view(view);
        let handoff = Arc::new(HintedHandoff::new(store.clone(), peers.clone()));
        let taker = handoff.clone();
        let hand_off = move |copies| taker.take(copies);
        let replicator = Arc::new(Replicator::new(store.clone(), peers.clone(), Rules::of(&config), hand_off));
        let state = State::new(segment.annex().position.wake());
        if state.copies.are_in_doubt() {
            replicator.close();
        }
        let ownership = Arc::new(Ownership::new(store.clone(), peers.clone(), replicator.clone(), handoff.clone()));
        let node = Self {
            router: Arc::new(Router::new(
                store.clone(),
                peers.clone(),
                replicator.clone(),
                handoff.clone(),
                config.clone(),
            )),
            me,
            segment,
            store,
            peers,
            replicator,
            handoff,
            ownership,
            membership: Mutex::new(membership),
            answering: Mutex::default(),
            meetings: Mutex::default(),
            inbound: Mutex::default(),
            state: Mutex::new(state),
            rest: Rest::default(),
            seed_faults: Mutex::default(),
            absences: Mutex::new(absences),
            snapshots: OnceLock::new(),
            loaded_snapshot: tokio::sync::Mutex::default(),
            config,
        };
        (Arc::new(node), news)
    }

    /// Handles the messages in the segment's mailbox.
    pub(super) fn read_mail(&self) {
        let read = |message: &[u8]| match decode_unanswered(message.into()) {
            Some(unanswered) => self.router.resolve_unanswered(unanswered),
            None => match request_in(message) {
                Some(Request::Receipt(receipt)) => self.router.adopt_receipt(receipt),
                Some(Request::Abandon(ticket)) => self.router.abandon(ticket),
                Some(Request::Call(unlock)) => self.router.give_up_lock(&unlock),
                _ => tracing::error!("cannot decode a message from a PHP process"),
            },
        };
        // In this order the receipt of a long call is read before the call.
        let long = self.store.long_mail().take_all();
        self.segment.mailbox().empty(read);
        long.iter().for_each(|message| read(message));
    }

    /// Takes the call of a PHP thread, see [`Router::submit`].
    pub fn submit(&self, ticket: RequestId, call: Call, deadline: Instant, done: Done) {
        self.end_rest();
        if can_be_abandoned(&call) {
            self.read_mail();
        }
        self.router.submit(ticket, call, deadline, done);
    }

    /// Answers a call that arrives while the node is closing. `None`: its caller must decide it. An increment goes into
    /// this host's share, because its caller may have timed out and then relies on the node.
    pub fn answer_closing(&self, call: &Call) -> Option<Reply> {
        let count = || self.router.degrade(call, "the node is closing");
        matches!(call.op, Op::Incr { .. }).then(count)
    }

    /// The table of the host's segment.
    pub fn table(&self) -> &Table {
        self.segment.table()
    }

    /// The annex of the host's segment.
    pub fn annex(&self) -> &Annex {
        self.segment.annex()
    }

    /// The view that the node's parts have.
    pub fn view(&self) -> Arc<View> {
        self.peers.view()
    }

    /// Locks the membership.
    pub fn membership(&self) -> MutexGuard<'_, Membership> {
        self.membership.lock()
    }

    /// Locks what the node remembers of its meetings.
    pub fn meetings(&self) -> MutexGuard<'_, meetings::Meetings> {
        self.meetings.lock()
    }

    /// Whether the host holds the lease now.
    pub fn holds_lease(&self) -> bool {
        self.store.holds_lease()
    }

    /// Whether the replies of a quorum allow this node the lease.
    pub fn hears_quorum(&self) -> bool {
        self.peers.lease_left_ms() != 0
    }

    /// What the host's copies are worth, as the segment records it.
    pub fn wake(&self) -> WakeState {
        self.position().wake()
    }

    /// The cluster time up to which the host has all writes, in milliseconds.
    pub fn cluster_time(&self) -> u64 {
        self.position().cluster_time.load(Relaxed)
    }

    /// Whether the host's copies come from a cluster with a quorum.
    pub fn has_data(&self) -> bool {
        self.cluster_time() > NEVER_JOINED
    }

    /// Asks for a snapshot before the interval has passed.
    pub fn want_snapshot(&self) {
        self.annex().snapshot.wanted.store(1, Relaxed);
    }

    /// Makes all new stamps later than `stamp`.
    pub fn observe(&self, stamp: Stamp) {
        self.segment.hlc_observe(stamp, self.store.clock());
    }

    /// The host's position in the history of its cluster.
    pub(super) fn position(&self) -> &ClusterPosition {
        &self.annex().position
    }

    pub(super) fn lineage(&self) -> &LineageCell {
        &self.annex().lineage
    }

    /// A new stamp.
    pub(super) fn stamp(&self) -> Stamp {
        self.segment.hlc(self.store.clock())
    }

    /// The present in the time of stamps. Unlike [`Self::stamp`], it does not start the clock.
    pub(super) fn time(&self) -> Stamp {
        self.segment.time(self.store.clock())
    }

    /// Coarse monotonic milliseconds.
    pub(super) fn now_ms(&self) -> u64 {
        self.store.now_ms()
    }

    /// Ends every incarnation of `namespace` at every owner; `false`: one was out of reach.
    pub(super) async fn flush_everywhere(&self, namespace: Vec<u8>, deadline: Instant) -> bool {
        self.router.flush_buffered().await;
        let timeout = deadline.saturating_duration_since(Instant::now());
        let view = self.view();
        let mut asked = self.peers.asking();
        for member in self.peers.consulted(&view) {
            let request = Request::Flush { namespace: namespace.clone().into() };
            asked.ask(&member.info.node_id, request, timeout);
        }
        // A slot whose owner has left the view cannot be flushed.
        let mut all = view.joined && view.quorum && self.peers.are_all_slots_owned();
        all &= self.router.flush_owned(&namespace).await;
        asked.are_all_done().await && all
    }

    /// How soon a pong must come for calls to be sent: as soon as an answer must.
    pub(super) fn call_timeout(&self) -> Duration {
        self.peers.waits().timeout()
    }

    /// News of the link to `node_id`.
    pub(super) async fn link_news(&self, node_id: String, event: PeerEvent) {
        self.end_rest();
        // A recall may be lost with a connection.
        if let Some(index) = self.peers.index_of(&node_id) {
            self.annex().allowances.grants[usize::from(index)].clear();
        }
        match event {
            PeerEvent::Up => {
                self.replicator.connected(&node_id);
                self.ownership.link_up(&node_id);
                if self.peers.ping(&node_id, self.call_timeout()).await {
                    self.membership().ping(&node_id, true, self.now_ms());
                }
            }
            PeerEvent::Down(reason) => self.peers.open_breaker(&node_id, reason),
        }
    }
}

fn request_in(message: &[u8]) -> Option<Request> {
    let frame = decode_frame(&mut message.into(), message.len()).ok()??;
    decode_request(frame).ok().map(|(_, request)| request)
}
