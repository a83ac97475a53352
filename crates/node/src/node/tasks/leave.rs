//! Passes what a host has on to the others: in the graceful leave, whose steps [`crate::lifecycle`] decides, or before
//! the host's last process ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{
    ABANDONS_SLOTS, GossipHandle, GossipPeer, GossipState, Member, Phase, View, Vote, has_name, new_voter_id,
};
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Owner;
use kv_store::zone::Zone;
use tokio::time::Instant;

use super::losses::log_losses;
use crate::lifecycle::{Action, Exit, Facts, Leave, Report, StopStep, Successors};
use crate::node::history::position::reports;
use crate::node::parts::gossip_numbers::{RELEASED, RETURNS, STOPS, number_of};
use crate::node::parts::members::ready_others;
use crate::node::parts::{Node, kept_vote};

/// Gossip rounds in which the cluster hears of a departure.
const ROUNDS_TO_SAY_GOODBYE: u64 = 2;

/// Time between two looks at whether the other hosts have everything.
const POLL: Duration = Duration::from_millis(5);

/// The order to stop.
pub struct Order {
    /// Why the node stops.
    pub exit: Exit,
    /// How long the leave may take while no member is taking the node's place.
    pub timeout: Duration,
    /// When the node started.
    pub started: Instant,
    /// The host writes a snapshot afterwards.
    pub has_snapshots: bool,
}

/// A leave that is under way.
struct Leaver<'a> {
    node: &'a Node,
    gossip: &'a dyn GossipHandle,
    order: Order,
    begun: Instant,
    step_begun: Instant,
    deadline: Instant,
}

/// Hands over slots and shares, stays while the other members need this node's vote, and lets them hear its last one.
pub async fn leave(node: &Node, gossip: &dyn GossipHandle, order: Order) {
    let deadline = Instant::now() + order.timeout;
    if node.state().stage.is_outside() {
        find_owners(node, order.started + order.timeout).await;
    }
    let begun = Instant::now();
    let mut leaver = Leaver { node, gossip, order, begun, step_begun: begun, deadline };
    while !node.state().has_reached(StopStep::Ended) {
        leaver.step().await;
    }
    node.annex().is_handing_over.set(false);
    if leaver.gather().must_release_slots(&node.state()) {
        gossip.set_number(RELEASED, node.peers.owners().highest_term().to_bits() + 1).await;
        gossip.tell_all();
    }
    let goodbye = Duration::from_millis(ROUNDS_TO_SAY_GOODBYE * node.config.gossip_interval_ms);
    while leaver.step_begun.elapsed() < goodbye || leaver.gather().repeats_last_vote() {
        leaver.step().await;
    }
    // The metric may end with the host before anybody reads it.
    log_losses(node);
    let keys = node.store.stats().pending;
    if keys != 0 && leaver.gather().loses_pending_writes() {
        tracing::warn!(keys, "leaving with degraded writes that no other host has");
    }
    if node.store.has_stuck_changes() {
        tracing::warn!("leaving with unsent changes: the store is busy");
    }
}

impl Leaver<'_> {
    async fn step(&mut self) {
        let node = self.node;
        let phase = node.state().phase();
        let current_step = || node.state().stop().map(|stop| stop.step);
        let step = current_step();
        node.end_rest();
        if phase.leaves() && !node.hears_quorum() {
            node.replicator.confirm_shares(node.has_rejoined()).await;
            node.replicator.resend_unconfirmed().await;
        }
        match step {
            Some(StopStep::HandingOver) => send_pending(node),
            Some(StopStep::Closing) => _ = node.replicator.tick(),
            _ => {}
        }
        for action in node.step(Facts::Leave(&self.gather())) {
            self.act(action).await;
        }
        if node.state().phase() != phase {
            node.table().set_state(node.state().shown(), "");
            node.publish_phase(self.gossip).await;
        }
        if current_step() == step {
            tokio::time::sleep(POLL).await;
        } else {
            self.step_begun = Instant::now();
        }
    }

    async fn act(&mut self, action: Action) {
        let node = self.node;
        match action {
            Action::AnnounceStop => {
                self.gossip.set_number(STOPS, 1).await;
                self.gossip.tell_all();
            }
            Action::BeginLeave => {
                let _ = tokio::time::timeout_at(self.deadline, node.router.release_last_locks()).await;
                tracing::info!("leaving the cluster");
                node.store.close_buffer();
                if self.order.exit == Exit::Replacement {
                    self.gossip.set_number(RETURNS, 1).await;
                }
            }
            Action::Stay => {
                node.annex().is_handing_over.set(true);
                self.deadline = Instant::now() + self.order.timeout;
                // An unresolved call makes the node stay too, and a dead host never answers.
                if self.begun.elapsed() >= self.order.timeout && !node.peers.holds_any() {
                    node.router.give_up_missing_hosts();
                }
            }
            Action::ReportLoss => {
                tracing::error!("leaving before a new member has this host's keys: it has not joined in time");
            }
            Action::EndCalls => {
                node.table().lease_until_ms.store(0, Ordering::Release);
                if self.gather().abandons_slots() {
                    self.gossip.set_number(ABANDONS_SLOTS, 1).await;
                }
                self.finish_calls().await;
                node.router.give_up();
                if self.gather().returns_with_writes() {
                    self.gossip.set_number(RETURNS, 1).await;
                }
                node.ownership.close();
                flush(node, self.deadline).await;
            }
            Action::CastLastVote => self.cast_last_vote(),
            other => unreachable!("{other:?} is no action of a leave"),
        }
    }

    fn cast_last_vote(&self) {
        let node = self.node;
        let view = node.view();
        node.peers.lease().stop_vouching();
        let mut membership = node.membership();
        let before = membership.vote().clone();
        membership.observe(&self.gossip.watch().borrow(), node.now_ms());
        let vote = membership.cast_last_vote();
        if vote == before {
            return;
        }
        if view.quorum || self.order.exit == Exit::Replacement {
            kept_vote::erase(&node.segment);
        } else {
            // If only the node stops, the next one is a new voter. It must not found a cluster behind the partition.
            let next_voter_id = new_voter_id(Zone::named(&node.config.zone), node.me.address, node.me.generation + 1);
            kept_vote::store(&node.segment, next_voter_id, &Vote::new(vote.number, vote.voters.clone()));
        }
        self.gossip.set_vote(vote);
    }

    fn gather(&self) -> Leave {
        let node = self.node;
        let view = node.view();
        let gossip_state = self.gossip.watch().borrow().clone();
        let others = reports(node, &gossip_state, &view);
        // A dead member is in the view for a second or two more.
        let answers = |node_id: &str| node.peers.has_answered_lately(node_id);
        let stays =
            |node_id: &str| view.member(node_id).is_some_and(|it| !it.phase.leaves() && (it.is_me || answers(node_id)));
        let has_announced = |it: &Member| number_of(&gossip_state, it, STOPS).is_some();
        let waits =
            |it: &Report<'_>| it.wake == WakeState::Waiting && !it.phase.leaves() && node.peers.is_up(it.node_id);
        Leave {
            exit: self.order.exit,
            timeout_ms: self.order.timeout.as_millis() as u64,
            elapsed_ms: self.begun.elapsed().as_millis() as u64,
            in_step_ms: self.step_begun.elapsed().as_millis() as u64,
            time_left: self.deadline.saturating_duration_since(Instant::now()),
            is_client: node.me.client,
            has_snapshots: self.order.has_snapshots,
            has_keys: node.store.stats().entries != 0,
            has_name: has_name(&node.config.join),
            has_quorum: view.quorum,
            is_voter: view.voters.counts(&node.me.node_id),
            is_seen_leaving: view.me().phase.leaves(),
            quorum_stays: view.voters.is_quorum(stays),
            successors: successors(node, &gossip_state, &view, &others),
            is_alone: others.is_empty(),
            any_stays: !ready_others(&view).all(has_announced),
            is_awaited: self.order.has_snapshots
                && others.iter().any(waits)
                && !others.iter().any(|other| other.is_running),
            is_behind: node.table().is_isolated(),
            are_slots_moving: !node.is_leaving() && (!node.ownership.is_settled() || node.ownership.is_resending()),
            has_slots: node.peers.holds_any() || node.ownership.is_claiming(),
            holds_slots: node.peers.holds_any(),
            would_abandon_slots: node.ownership.would_abandon_slots(),
            others_own_all: others_own_all(node, &view),
            has_delivered: node.handoff.all_delivered(),
            has_stuck_changes: node.store.has_stuck_changes(),
            has_open_calls: has_open_calls(node),
            has_running_calls: !node.router.is_idle(),
            has_unresolved_calls: has_unresolved_calls(node),
            is_acknowledged: applied_ids_are_replicated(node, &view),
            is_last_vote_unheard: is_last_vote_unheard(node, &gossip_state),
        }
    }

    /// Waits for the calls in progress, on direct connections too. Then resolves those that have timed out.
    async fn finish_calls(&self) {
        let node = self.node;
        let calls_deadline = Instant::now() + 2 * node.call_timeout();
        let is_any_asking = || {
            node.segment.calls().forget_dead();
            node.segment.calls().asking() != 0
        };
        while self.gather().awaits_calls(is_any_asking) && Instant::now() < calls_deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        node.read_mail();
        while self.gather().awaits_results(&node.state()) {
            tokio::time::sleep(POLL).await;
            node.read_mail();
        }
    }
}

/// The hosts that could take this node's keys, with the new ones.
fn successors(node: &Node, gossip_state: &GossipState, view: &View, others: &[Report<'_>]) -> Successors {
    // A host with a snapshot waits for this node's end, and needs no keys.
    let needs_keys = |other: &Report<'_>| {
        other.phase == Phase::Joining && other.wake != WakeState::Waiting && !node.peers.has_released(other.node_id)
    };
    // Gossip needs a few rounds after a node's first message to report it live.
    let is_arriving = |peer: &GossipPeer| {
        let is_new = || node.membership().last_phase(&peer.info.node_id).is_none();
        peer.phase == Phase::Joining && !peer.info.client && !view.has(&peer.info.node_id) && (peer.live || is_new())
    };
    let is_voter = view.voters.counts(&node.me.node_id);
    let has_keys = is_voter || !node.handoff.all_delivered() || node.peers.holds_any();
    let is_any_joining = has_keys && (others.iter().any(needs_keys) || gossip_state.peers.iter().any(is_arriving));
    let is_expected = |other: &&Report<'_>| other.is_ready() || is_any_joining && !other.phase.leaves();
    let is_any_connected = others.iter().filter(is_expected).any(|other| node.peers.is_up(other.node_id));
    Successors { is_any_joining, is_any_connected, ..known_successors(view) }
}

/// One member is enough, because it passes the vote on.
fn is_last_vote_unheard(node: &Node, gossip_state: &GossipState) -> bool {
    let me = node.me.voter();
    let stays = |it: &&GossipPeer| it.live && !it.info.client && !it.phase.leaves() && it.vote.number != 0;
    let mut staying = gossip_state.peers.iter().filter(stays).peekable();
    node.membership().vote().left.contains(&me)
        && staying.peek().is_some()
        && staying.all(|it| it.vote.counts(&me) && !it.vote.left.contains(&me))
}

/// Whether every slot has an owner that stays. A takeover may need this host's copies of any other.
fn others_own_all(node: &Node, view: &View) -> bool {
    let staying = view.other_members().filter(|member| !member.phase.leaves());
    let staying: Vec<Owner> =
        staying.filter_map(|it| node.peers.index_of(&it.info.node_id)).map(Owner::Member).collect();
    !node.peers.owners().any(|owner| !staying.contains(&owner))
}

/// Whether a quorum of the other voters, and every member that is no voter yet, knows the requests that this node
/// applied. A caller that asks a quorum about such a request then finds it.
fn applied_ids_are_replicated(node: &Node, view: &View) -> bool {
    let acked = |node_id: &str| node.replicator.has_acked_all(node_id);
    let others = view.voters.without(&node.me.node_id);
    // A host that has left stays in the view for a second. It acknowledges nothing, and never votes again.
    let present = view.other_members().filter(|member| member.phase != Phase::Gone);
    let mut newcomers = present.filter(|member| !others.counts(&member.info.node_id));
    (!others.any(|_| true) || others.is_quorum(acked)) && newcomers.all(|member| acked(&member.info.node_id))
}

/// Waits until this host's shares reach their owners, at most until `until`. A script can count and exit before its
/// node has found the cluster.
pub async fn find_owners(node: &Node, until: Instant) {
    while Instant::now() < until {
        node.replicator.tick();
        let is_pointless = node.view().joined && !expects_owners(node);
        if is_pointless || node.handoff.all_delivered() {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Does what a leave does for the host's writes and locks, but the node stays.
pub async fn deliver(node: &Node, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    node.end_rest();
    loop {
        send_pending(node);
        let is_done = node.handoff.all_delivered() && !has_open_calls(node);
        if is_done || !expects_owners(node) || Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if node.peers.holds_any() {
        flush(node, deadline).await;
    }
}

/// The hosts that could take this node's keys, without new ones.
fn known_successors(view: &View) -> Successors {
    Successors {
        is_any_ready: ready_others(view).next().is_some(),
        is_any_away: view.voters.any(|voter| !view.has(voter)),
        ..Successors::default()
    }
}

fn expects_owners(node: &Node) -> bool {
    let view = node.view();
    known_successors(&view).are_expected(!view.quorum)
}

/// Sends the buffered increments and the changes that wait.
fn send_pending(node: &Node) {
    // If an owner reports that it did not apply an unanswered call, this host must still count it.
    node.read_mail();
    node.router.send_buffered();
    node.replicator.tick();
}

/// Whether a buffered increment waits, or the fate of a call is unknown.
fn has_open_calls(node: &Node) -> bool {
    has_unresolved_calls(node) || !node.router.is_buffer_delivered()
}

/// Whether the fate of a call is unknown.
fn has_unresolved_calls(node: &Node) -> bool {
    node.table().unresolved.load(Ordering::Relaxed) != 0
}

/// Sends this host's changes to every peer, and waits for their acknowledgements.
async fn flush(node: &Node, deadline: Instant) {
    for node_id in node.peers.up() {
        let left = deadline.saturating_duration_since(Instant::now());
        node.replicator.flush_to(&node_id, u64::MAX, left.min(Duration::from_millis(100))).await;
    }
}
