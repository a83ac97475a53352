//! The graceful leave: a node delivers its slots and shares to other members before it exits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, GossipState, Member, Phase, has_name};
use kv_store::config::SnapshotPath;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::{NodeState, Owner, SLOTS};
use tokio::time::Instant;

use super::gossip_numbers::{STOPS, number_of};
use super::joining::members;
use super::position::Report;
use super::status::ready_others;
use super::{Node, kept_vote};

/// How long a node that has handed everything over waits for the last answers.
const LAST_ACKS_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a node stays for a member that is taking its keys. Kubernetes kills a pod after 30 s.
const HANDOVER_MAX: Duration = Duration::from_secs(25);

/// How long the last member waits for a pod that may have just started, if its keys would be lost otherwise.
const NEW_POD_TIMEOUT: Duration = Duration::from_secs(1);

/// Hosts whose stops begin within this time stop together.
const JOINT_STOP: Duration = Duration::from_millis(500);

/// Waits until this host's shares reach their owners, at most until `until`. A script can count and exit before its
/// node has found the cluster.
pub async fn find_owners(node: &Arc<Node>, until: Instant) {
    while Instant::now() < until {
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        let view = node.peers.view();
        if node.handoff.all_delivered() || view.joined && no_successor_expected(node, !view.quorum) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Tells the members that this host stops, and stays ready until all of them stop too: at most for half a second, and a
/// quarter of the leave's `timeout`. A leave takes only milliseconds. Without this wait one host would always be the
/// last, and the cluster could not start without its snapshot.
pub async fn announce_stop(node: &Node, gossip: &dyn GossipHandle, timeout: Duration) {
    let view = node.peers.view();
    if node.config.snapshot == SnapshotPath::Off || view.me().info.client || view.me().phase != Phase::Ready {
        return;
    }
    let until = Instant::now() + JOINT_STOP.min(timeout / 4);
    node.end_rest();
    // After an earlier leave, large values get their new replicas only while those are ready.
    while (!node.ownership.is_settled() || node.ownership.is_resending()) && Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    gossip.set_number(STOPS, 1).await;
    gossip.tell_all();
    while any_stays(node, gossip) && Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether another member is ready and has announced no stop.
fn any_stays(node: &Node, gossip: &dyn GossipHandle) -> bool {
    let (view, gossip_state) = (node.peers.view(), gossip.watch().borrow().clone());
    ready_others(&view).any(|member| number_of(&gossip_state, &view, &member.info.node_id, STOPS).is_none())
}

/// Does what a leave does for the host's writes and locks, but the node stays.
pub(super) async fn deliver(node: &Arc<Node>, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    node.end_rest();
    while !send_pending(node) && !no_successor_expected(node, !node.peers.view().quorum) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if node.ownership.holds_any() {
        flush(node, deadline).await;
    }
}

/// Sends the shares and buffered increments that wait. Returns whether the owners have everything.
fn send_pending(node: &Arc<Node>) -> bool {
    // If an owner reports that it did not apply an unanswered call, this host must still count it.
    node.read_mail();
    node.router.send_buffered();
    let resolved = node.segment.table().unresolved.load(Ordering::Relaxed) == 0 && node.router.is_buffer_delivered();
    let (foreign, _) = node.replicator.tick();
    node.handoff.take(foreign);
    resolved && node.handoff.all_delivered()
}

/// Sends this host's changes to every peer, and waits for their acknowledgements.
async fn flush(node: &Arc<Node>, deadline: Instant) {
    for node_id in node.peers.up() {
        let left = deadline.saturating_duration_since(Instant::now());
        let (_, foreign) = node.replicator.flush_to(&node_id, u64::MAX, left.min(Duration::from_millis(100))).await;
        node.handoff.take(foreign);
    }
}

/// Whether another member is eligible to take this node's slots.
fn has_successor(node: &Node) -> bool {
    node.peers.view().owners_eligible().iter().any(|member| !member.is_me)
}

/// Whether waiting for a successor is pointless. If this node has lost its quorum (`lost_quorum`), the missing voters
/// may only be partitioned and may return soon.
fn no_successor_expected(node: &Node, lost_quorum: bool) -> bool {
    let view = node.peers.view();
    let is_away = |node_id: &str| view.member(node_id).is_none();
    !(has_successor(node) || node.expects_joiner.load(Ordering::Relaxed) || lost_quorum && view.voters.any(is_away))
}

impl Node {
    /// Notes whether a new member is joining, or has sent its first gossip. One that has a snapshot waits for this
    /// node's end, and needs no keys.
    pub(super) fn note_joiners(&self, gossip_state: &GossipState, others: &[Report<'_>]) {
        let needs_keys = |node_id: &str| {
            let report = others.iter().find(|other| other.node_id == node_id);
            let is_new = || self.membership.lock().last_phase(node_id).is_none();
            report.map_or_else(is_new, |it| it.wake != WakeState::Waiting && !self.peers.has_released(node_id))
        };
        let mut joiners = gossip_state.peers.iter().filter(|peer| peer.phase == Phase::Joining && !peer.info.client);
        let view = self.peers.view();
        let has_keys = self.ownership.holds_any() || view.voters.any(|voter| view.is_me(voter));
        self.expects_joiner.store(has_keys && joiners.any(|peer| needs_keys(&peer.info.node_id)), Ordering::Relaxed);
        let waits = |it: &Report<'_>| it.wake == WakeState::Waiting && !it.is_leaving && self.peers.is_up(it.node_id);
        let is_stopped = self.config.snapshot != SnapshotPath::Off && !others.iter().any(|other| other.is_running);
        self.is_awaited.store(is_stopped && others.iter().any(waits), Ordering::Relaxed);
    }
}

/// The deadline of a leave. The time in which a member that stays is taking this node's place does not count.
struct Patience {
    deadline: Instant,
    timeout: Duration,
    latest: Instant,
}

impl Patience {
    fn until(deadline: Instant) -> Self {
        let now = Instant::now();
        Self { deadline, timeout: deadline.saturating_duration_since(now), latest: now + HANDOVER_MAX }
    }

    /// Waits a moment. `false`: the time is up.
    async fn wait(&mut self, node: &Node) -> bool {
        let view = node.peers.view();
        let is_successor = |member: &Member| {
            let is_expected = member.phase == Phase::Ready || node.expects_joiner.load(Ordering::Relaxed);
            is_expected && !member.phase.leaves() && node.peers.is_up(&member.info.node_id)
        };
        let has_keys_for_joiner = || node.expects_joiner.load(Ordering::Relaxed) && node.ownership.holds_any();
        // A closing node hands no slot over, and a member that waits with its snapshot lets no takeover finish.
        let blocks_others = node.closing.load(Ordering::Relaxed) && node.ownership.holds_any()
            || node.is_awaited.load(Ordering::Relaxed);
        let is_needed = (view.quorum || has_keys_for_joiner()) && !view.me().info.client && !blocks_others;
        if is_needed && members(&view).any(is_successor) {
            node.segment.annex().is_handing_over.store(1, Ordering::Release);
            self.deadline = self.deadline.max(self.latest.min(Instant::now() + self.timeout));
        }
        let has_time = Instant::now() < self.deadline;
        if has_time {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        has_time
    }
}

/// Whether every slot has an owner that stays. A takeover may need this host's copies of any other.
fn others_own_all(node: &Node) -> bool {
    let (view, table) = (node.peers.view(), node.segment.table());
    let staying = members(&view).filter(|member| !member.is_me && !member.phase.leaves());
    let staying: Vec<Owner> =
        staying.filter_map(|it| node.peers.index_of(&it.info.node_id)).map(Owner::Member).collect();
    view.me().info.client || (0..SLOTS as u16).all(|slot| staying.contains(&table.owner(slot)))
}

/// Hands over slots and shares, then stays while the other members need this node's vote. Publishes [`Phase::Gone`]
/// only if they know every request that this node applied. Then a request that they do not know was not applied.
pub async fn leave(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant) {
    let _ = tokio::time::timeout_at(deadline, node.router.release_last_locks()).await;
    let mut patience = Patience::until(deadline);
    let lost_quorum = hand_over(node, gossip, &mut patience).await;
    close(node, gossip, patience.deadline, lost_quorum).await;
    while vote_is_needed(node) && patience.wait(node).await {}
    node.segment.annex().is_handing_over.store(0, Ordering::Release);
}

/// Whether the remaining members lack a quorum until the leaving ones are removed from the voters.
fn vote_is_needed(node: &Node) -> bool {
    let view = node.peers.view();
    let stays = |node_id: &str| view.member(node_id).is_some_and(|member| !member.phase.leaves());
    // A member that leaves later needs its lease until a joining one has taken its slots.
    let goes_on = !no_successor_expected(node, false);
    view.quorum && view.voters.any(|voter| view.is_me(voter)) && goes_on && !view.voters.is_quorum(stays)
}

/// Waits until other members have this node's slots and shares. Returns whether the node has been without a quorum.
async fn hand_over(node: &Arc<Node>, gossip: &dyn GossipHandle, patience: &mut Patience) -> bool {
    tracing::info!("leaving the cluster");
    let (was_member, mut lost_quorum) = (node.peers.view().me().phase == Phase::Ready, false);
    node.segment.table().set_state(NodeState::Leaving, "");
    node.leaving.send_replace(true);
    node.end_rest();
    node.store.close_buffer();
    if node.peers.view().quorum {
        // The others remove this voter. The next node may have settings for another cluster.
        node.keeps_vote.store(false, Ordering::Relaxed);
        kept_vote::erase(&node.segment);
    }
    node.membership.lock().set_phase(Phase::Leaving);
    gossip.set_phase(Phase::Leaving).await;
    let has_only_copy = node.config.snapshot == SnapshotPath::Off && node.store.stats().entries != 0;
    let may_be_replaced = has_only_copy && has_name(&node.config.join);
    let stays_until = Instant::now() + if may_be_replaced { NEW_POD_TIMEOUT } else { Duration::ZERO };
    loop {
        let has_slots = node.ownership.holds_any() || node.ownership.is_claiming();
        let is_done = send_pending(node) && !has_slots && (!was_member || others_own_all(node));
        // The node may notice a partition only during the leave.
        lost_quorum |= !node.peers.view().quorum;
        // Until the next round of the membership, the view counts this node among those that stay, and lacks the joiners.
        let view = node.peers.view();
        let (has_looked, is_voter) = (view.me().phase.leaves(), view.voters.any(|voter| view.is_me(voter)));
        let is_last = has_looked && Instant::now() >= stays_until && no_successor_expected(node, lost_quorum);
        // Otherwise the snapshot would name hosts as staying that are about to leave.
        let waits_for_others = was_member && has_successor(node) && !any_stays(node, gossip);
        if is_done && (has_looked || !is_voter) && !waits_for_others || is_last {
            return lost_quorum;
        }
        if !patience.wait(node).await {
            break;
        }
    }
    if has_only_copy && !has_successor(node) && node.expects_joiner.load(Ordering::Relaxed) {
        tracing::error!("leaving before a new member has this host's keys: it has not joined in time");
    }
    lost_quorum
}

/// Ends the calls, and sends the last changes.
async fn close(node: &Arc<Node>, gossip: &dyn GossipHandle, deadline: Instant, mut lost_quorum: bool) {
    node.segment.table().lease_until_ms.store(0, Ordering::Release);
    // Finish the calls in progress. From now on, PHP processes count new calls locally.
    node.closing.store(true, Ordering::Relaxed);
    finish_calls(node, deadline, lost_quorum).await;
    node.router.give_up();
    node.ownership.close();
    // Flush the changes that arrived while the slots moved.
    flush(node, deadline).await;
    // The last replies are still in flight, and a thread that was paused during a call may count only now.
    let acks_deadline = Instant::now() + LAST_ACKS_TIMEOUT;
    loop {
        lost_quorum |= !node.peers.view().quorum;
        let delivered = node.handoff.all_delivered() || no_successor_expected(node, lost_quorum);
        if delivered && applied_ids_are_replicated(node) {
            break;
        }
        if Instant::now() >= if delivered { acks_deadline } else { acks_deadline.max(deadline) } {
            return;
        }
        let (foreign, _) = node.replicator.tick();
        node.handoff.take(foreign);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    gossip.set_phase(Phase::Gone).await;
}

/// Waits for the calls in progress, on direct connections too. Then resolves those that have timed out.
async fn finish_calls(node: &Node, deadline: Instant, lost_quorum: bool) {
    let calls_deadline = Instant::now() + Duration::from_millis(2 * node.config.timeout_ms);
    // The last steps of the leave need some time too.
    let has_time = || Instant::now() + LAST_ACKS_TIMEOUT < deadline;
    let is_any_asking = || {
        node.segment.calls().forget_dead();
        node.segment.calls().asking() != 0
    };
    while (!node.router.is_idle() || has_time() && is_any_asking()) && Instant::now() < calls_deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    loop {
        node.read_mail();
        let is_resolved = node.segment.table().unresolved.load(Ordering::Relaxed) == 0;
        if is_resolved || !has_time() || no_successor_expected(node, lost_quorum || !node.peers.view().quorum) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether a quorum of the other voters, and every member that is no voter yet, knows the requests that this node
/// applied. A caller that asks a quorum about such a request then finds it.
fn applied_ids_are_replicated(node: &Node) -> bool {
    let (view, acked) = (node.peers.view(), |node_id: &str| node.replicator.has_acked_all(node_id));
    let others = view.voters.without(&view.me().info.node_id);
    let counts = |node_id: &str| others.any(|voter| voter == node_id);
    let mut newcomers =
        view.members.iter().filter(|member| !member.is_me && !member.info.client && !counts(&member.info.node_id));
    (!others.any(|_| true) || others.is_quorum(acked)) && newcomers.all(|member| acked(&member.info.node_id))
}
