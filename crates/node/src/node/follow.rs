//! The task that follows gossip. In each round it publishes the view, lets the node join or be ejected, and renews the
//! lease. The decisions are in the modules that it calls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, GossipState, Member, Phase, View, Vote, has_name};
use kv_store::record::Stamp;
use kv_store::segment::position::WakeState;
use parking_lot::Mutex;

use super::diagnosis::{Diagnosis, Fault};
use super::ejection::{Change, Ejection, Named, accusers};
use super::gossip_numbers::{PublishedNumbers, is_in_minority, is_isolated, is_live, keys_of, read_numbers};
use super::isolation::{self, Isolation, grace_short_ms};
use super::joining::{self, Founder, SILENT_SEED_ROUNDS, members};
use super::position::{Recorder, Report, reports};
use super::status::{Standing, awaited, in_sync_as_of, publish, ready_others, slots_are_owned, sources};
use super::timers::{PING_TIMEOUT, TICK_MS, every};
use super::wake::{self, WaitsFor};
use super::{Node, kept_vote, missed_deletes};

/// Time between two probes of dead members, in milliseconds.
const PROBE_LOST_MS: u64 = 1_000;

/// The state of the task. Times are coarse monotonic milliseconds.
struct Follower {
    node: Arc<Node>,
    gossip: Arc<dyn GossipHandle>,
    /// The inputs of this round.
    gossip_state: Arc<GossipState>,
    now: u64,
    started: u64,
    /// Since when the members have been the same, this node has been ready, and it has lacked its voters.
    settled_since: u64,
    ready_since: u64,
    stranded_since: Option<u64>,
    probe_lost_at: u64,
    /// The number of keys that this joining node's sources have, while it has not caught up with them.
    expected_keys: Option<u64>,
    /// The vote in the segment.
    kept: Vote,
    /// Suspects with a ping under way.
    asking: Arc<Mutex<BTreeSet<String>>>,
    diagnosis: Diagnosis,
    ejection: Ejection,
    isolation: Isolation,
    published: PublishedNumbers,
    recorder: Recorder,
}

/// Runs until the node ends.
pub(super) async fn follow_membership(node: Arc<Node>, gossip: Arc<dyn GossipHandle>) {
    let mut gossip_states = gossip.watch();
    let period_ms = (node.config.gossip_interval_ms / 2).next_multiple_of(TICK_MS).clamp(10, 100);
    let mut tick = every(Duration::from_millis(period_ms));
    let mut follower = Follower::new(node.clone(), gossip);
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            _ = gossip_states.changed() => {}
            () = node.peers.health_worsened.notified() => {}
        }
        follower.gossip_state = gossip_states.borrow_and_update().clone();
        // A node that has just become ready may found the cluster at once.
        while follower.round().await {}
    }
}

impl Follower {
    fn new(node: Arc<Node>, gossip: Arc<dyn GossipHandle>) -> Self {
        let (now, since_boot_ms) = (node.now_ms(), node.store.clock().since_boot_ms());
        let is_client = node.peers.view().me().info.client;
        Self {
            gossip_state: Arc::default(),
            now,
            started: now,
            settled_since: now,
            ready_since: now,
            stranded_since: None,
            probe_lost_at: 0,
            expected_keys: None,
            kept: Vote::default(),
            asking: Arc::default(),
            diagnosis: Diagnosis::default(),
            ejection: Ejection::default(),
            isolation: Isolation::new(is_client, grace_short_ms(&node.config), now, since_boot_ms),
            published: PublishedNumbers::default(),
            recorder: Recorder::new(&node),
            node,
            gossip,
        }
    }

    /// Returns whether the node has changed its phase.
    async fn round(&mut self) -> bool {
        self.now = self.node.now_ms();
        let (mut view, vote) = self.elect();
        if self.rejoin_if_isolated(&view).await {
            view = self.start_over();
        }
        let (seen, gossip_state) = (view.clone(), self.gossip_state.clone());
        let others = reports(&gossip_state, &seen);
        if wake::decide(&self.node, self.gossip.as_ref(), &seen, &others, self.is_searching(&seen)).await {
            view = self.start_over();
        }
        self.recorder.tick(&self.node, self.gossip.as_ref(), &view, &others).await;
        self.confirm_deaths(&view);
        self.apply(&view).await;
        let has_set = vote.number != 0;
        self.published.publish_vote(self.gossip.as_ref(), vote);
        read_numbers(&self.node, &view, &gossip_state);
        if *self.node.leaving.borrow() {
            self.node.note_joiners(&gossip_state, &others);
            self.node.ownership.keep_lease();
            return false;
        }
        self.go_on_from_snapshots(&view, &others);
        self.fail_over(&view);
        let position = self.node.position();
        let was_member = position.wake() == WakeState::Awake && position.leased_at.get() != Stamp::NONE;
        let let_in = joining::is_let_in(&view, &gossip_state, has_set, was_member);
        let has_changed = self.eject(&view).await || self.join(&view, &others, let_in, has_set).await;
        let hears_quorum = self.node.peers.lease_left_ms() != 0;
        let minority = view.me().phase == Phase::Ready && has_set && !hears_quorum;
        self.published.publish(&self.node, self.gossip.as_ref(), &view, minority).await;
        if !has_changed {
            self.publish_state(&view, &others, let_in, hears_quorum).await;
        }
        has_changed
    }

    /// Takes the gossip state into the membership, votes, and keeps the vote before anything follows from it.
    fn elect(&mut self) -> (Arc<View>, Vote) {
        let (node, now) = (&self.node, self.now);
        let (in_sync, me) = (in_sync_as_of(node, now), node.peers.view().me().info.clone());
        let is_resending = node.ownership.is_resending();
        let mut membership = node.membership.lock();
        membership.set_in_sync(in_sync);
        membership.set_resending(is_resending);
        membership.observe(&self.gossip_state, now);
        if node.config.two_host_failover
            && node.config.join.len() <= 2
            && !node.seed_faults.lock().iter().any(Fault::is_alive)
            && !me.client
            && now - self.started >= self.rounds_ms(SILENT_SEED_ROUNDS)
        {
            membership.start_alone();
        }
        membership.elect(node.segment.table().holds_lease(now), &|| slots_are_owned(node), now);
        let vote = membership.vote().clone();
        if vote != self.kept && !me.client && node.keeps_vote.load(Ordering::Relaxed) {
            kept_vote::store(&node.segment, me.voter_id, &vote);
            self.kept = vote.clone();
        }
        (membership.view(now), vote)
    }

    fn rounds_ms(&self, rounds: u64) -> u64 {
        rounds * self.node.config.gossip_interval_ms
    }

    /// Whether gossip may still bring a running cluster into the view. It has as long as a founder with a snapshot gives it.
    fn is_searching(&self, view: &View) -> bool {
        let founder = Founder { knows_the_others: true, has_name: false };
        ready_others(view).next().is_none()
            && (joining::is_alone(view) || joining::is_greeted(&self.gossip_state))
            && !self.is_settled(view, founder)
    }

    /// Whether the members have been the same for long enough.
    fn is_settled(&self, view: &View, founder: Founder) -> bool {
        self.now - self.settled_since >= self.rounds_ms(joining::rounds_to_settle(view, &self.gossip_state, founder))
    }

    /// Returns whether the node is in quarantine, or has just left it.
    async fn rejoin_if_isolated(&mut self, view: &View) -> bool {
        let (node, table) = (&self.node, self.node.segment.table());
        let anyone_away = node.peers.misses_anyone() || view.misses_anyone() || node.replicator.is_any_peer_behind();
        table.tombstone_grace_ms.store(self.isolation.grace_ms(anyone_away, self.now), Ordering::Relaxed);
        let strangers = self.isolation.check(table, view, node.store.clock().since_boot_ms());
        let must_ask = !*node.leaving.borrow() && (!strangers.is_empty() || self.isolation.is_quarantined());
        if must_ask {
            isolation::rejoin(node, self.gossip.as_ref(), &mut self.isolation, strangers).await;
        }
        must_ask
    }

    /// The view of a node that is joining again.
    fn start_over(&mut self) -> Arc<View> {
        self.settled_since = self.now;
        self.node.was_ejected.store(false, Ordering::Relaxed);
        self.node.membership.lock().view(self.now)
    }

    /// Pings the members that gossip reports dead. Probes those that are out of the view, because TCP may reach them.
    fn confirm_deaths(&mut self, view: &View) {
        // Only gossip can judge a node with this node's id, because that node would refuse the connection.
        let suspects = self.node.membership.lock().suspects();
        for suspect in suspects.into_iter().filter(|suspect| !view.is_me(&suspect.node_id)) {
            if !self.asking.lock().insert(suspect.node_id.clone()) {
                continue;
            }
            let (node, asking) = (self.node.clone(), self.asking.clone());
            tokio::spawn(async move {
                let alive = node.peers.ping(&suspect.node_id, PING_TIMEOUT).await;
                asking.lock().remove(&suspect.node_id);
                node.membership.lock().ping(&suspect.node_id, alive, node.now_ms());
            });
        }
        if self.now < self.probe_lost_at {
            return;
        }
        self.probe_lost_at = self.now + PROBE_LOST_MS;
        let lost = self.node.membership.lock().lost();
        for suspect in lost {
            let node = self.node.clone();
            tokio::spawn(async move {
                if node.peers.probe(&suspect, PING_TIMEOUT).await {
                    node.membership.lock().ping(&suspect.node_id, true, node.now_ms());
                }
            });
        }
        self.node.replicator.remember(self.node.membership.lock().origins());
    }

    /// Gives a new view to the node's parts.
    async fn apply(&mut self, view: &Arc<View>) {
        let (node, before) = (&self.node, self.node.peers.view());
        if view.epoch == before.epoch {
            // A fence or a pause may have ended.
            node.replicator.publish_witness();
            return node.peers.publish_vouching();
        }
        // Clients come and go with scripts, and must not delay readiness.
        let run = |member: &Member| (member.info.node_id.clone(), member.info.generation);
        if members(view).map(run).ne(members(&before).map(run)) {
            self.settled_since = self.now;
        }
        if members(view).map(|it| (run(it), it.phase)).ne(members(&before).map(|it| (run(it), it.phase))) {
            let is_lost = |old: &&Member| old.phase == Phase::Ready && members(view).all(|it| run(it) != run(old));
            members(&before).filter(is_lost).for_each(|_| node.segment.annex().allowances.note_loss(self.now));
            node.segment.annex().allowances.clear();
        }
        if let Some((peer, _)) = view.too_old.as_ref().filter(|_| before.too_old.is_none()) {
            tracing::error!(peer, "a host of release 0.1.0 is refused: upgrade all hosts to 0.2.0 first");
        }
        node.peers.set_view(view.clone());
        node.replicator.set_view();
        node.ownership.set_view(view);
        tracing::info!(epoch = view.epoch, members = view.members.len(), joined = view.joined, "new view");
        node.peers.changed.notify_waiters();
        if view.voters != before.voters && node.ownership.holds_any() {
            // Only a quorum of the old voters may have a confirmed write. The others need it before they hear of the vote.
            node.handoff.take(node.replicator.send_all().await.0);
        }
    }

    /// Gives up a voter set that a stopping host has passed on, if no voter is left and enough snapshots are back.
    fn go_on_from_snapshots(&self, view: &View, others: &[Report<'_>]) {
        let is_kept = wake::resumes(&self.node) && self.node.waits_for.lock().is_none();
        let is_deserted = ready_others(view).next().is_none() && !view.voters.any(|voter| view.member(voter).is_some());
        // This host may have kept its copies beside members that it has lost since. They may be alive.
        if is_kept && is_deserted && wake::missing_voters(&self.node, view, others).is_none() {
            let mut membership = self.node.membership.lock();
            let missing = membership.missing();
            // Without an agreed set there is nothing to give up.
            _ = membership.forget(&missing);
        }
    }

    /// Removes the missing voters when this host has waited `ephpm_kv.failover_after` for them.
    fn fail_over(&mut self, view: &View) {
        let (node, after_s) = (&self.node, self.node.config.failover_after_s);
        let waits_for = node.waits_for.lock().clone();
        let missing = match waits_for {
            _ if after_s == 0 || view.refused.is_some() => Vec::new(),
            Some(WaitsFor::Voters(missing)) => missing,
            None if !view.quorum && joining::leads_the_survivors(view) => node.membership.lock().missing(),
            None | Some(_) => Vec::new(),
        };
        self.stranded_since = (!missing.is_empty()).then(|| self.stranded_since.unwrap_or(self.now));
        if self.stranded_since.is_some_and(|since| self.now - since >= after_s * 1_000) && node.forget(&missing).is_ok()
        {
            tracing::warn!(
                ?missing,
                "going on without the missing voters (ephpm_kv.failover_after); if they are alive, a lock can have two winners"
            );
        }
    }

    /// Publishes this node's complaints, and acts on those of the others. Returns whether the node's phase has changed.
    async fn eject(&mut self, view: &View) -> bool {
        let (node, gossip) = (&self.node, self.gossip.as_ref());
        if view.me().info.client {
            return false;
        }
        let (suspects, complaints) = judge_members(node, view, &self.gossip_state);
        self.published.publish_complaints(gossip, suspects, complaints).await;
        if node.peers.is_any_watched(view) {
            // The pings must not miss the next stall.
            node.end_rest();
        }
        let by = accusers(view, &self.gossip_state, complaints);
        let must_stay_out = !by.is_empty() || node.ownership.is_releasing();
        let change = self.ejection.step(must_stay_out, ready_others(view).next().is_none(), self.now);
        match change {
            Some(Change::Ejected) => {
                tracing::warn!(?by, "this host is ejected, because it misses deadlines or cannot be dialled");
                node.segment.annex().ejections.fetch_add(1, Ordering::Relaxed);
            }
            Some(Change::Returns) => tracing::info!("no member complains of this host any more"),
            None => {}
        }
        let released = if self.ejection.must_release(self.now) { node.ownership.release_all().await } else { None };
        self.published.publish_release(gossip, released).await;
        let steps_down = self.ejection.is_ejected() && view.me().phase == Phase::Ready;
        if steps_down {
            node.was_ejected.store(true, Ordering::Relaxed);
            self.set_phase(Phase::Joining).await;
        }
        steps_down
    }

    /// Makes a joining node ready, as soon as it has met the cluster and has its keys. Returns whether it did.
    async fn join(&mut self, view: &View, others: &[Report<'_>], let_in: bool, has_set: bool) -> bool {
        let node = &self.node;
        if view.me().phase != Phase::Joining {
            return false;
        }
        let (lacks_keys, wake) = (awaited(node, view).next().is_some(), node.position().wake());
        if let Some(keys) = sources(view).map(|it| keys_of(&self.gossip_state, view, &it.info.node_id)).max() {
            self.expected_keys =
                Some(keys).filter(|_| lacks_keys && wake == WakeState::Awake && !view.me().info.client);
        }
        let knows_the_others =
            has_set || wake::resumes(node) || wake::was_last(node, view) || node.config.two_host_failover;
        let founder = Founder { knows_the_others, has_name: has_name(&node.config.join) };
        let is_barred = view.refused.is_some() || self.isolation.is_quarantined() || self.ejection.is_ejected();
        let is_settled = view.joined && self.is_settled(view, founder);
        if is_barred || !let_in || !is_settled || lacks_keys || !wake::finish(node, others).await {
            return false;
        }
        if let Some(keys) = self.expected_keys.take() {
            report_lost_keys(node, keys);
        }
        isolation::confirm(node, &mut self.isolation).await;
        self.isolation.joined(node.segment.table(), view, is_isolated(&self.gossip_state, view));
        node.was_ejected.store(false, Ordering::Relaxed);
        self.ready_since = self.now;
        self.set_phase(Phase::Ready).await;
        true
    }

    async fn set_phase(&self, phase: Phase) {
        self.node.membership.lock().set_phase(phase);
        self.gossip.set_phase(phase).await;
    }

    /// Renews the lease and publishes the node's state, unless the host may have missed deletes.
    async fn publish_state(&mut self, view: &View, others: &[Report<'_>], let_in: bool, hears_quorum: bool) {
        let (node, table) = (&self.node, self.node.segment.table());
        // A new member reports no quorum for a moment, before it owns slots.
        let is_settled = self.now - self.settled_since >= self.rounds_ms(SILENT_SEED_ROUNDS);
        let lacks_quorum = is_in_minority(&self.gossip_state, view);
        let in_minority = others.iter().filter(|other| is_settled && lacks_quorum(other.node_id));
        self.diagnosis.in_minority = in_minority.map(|other| other.node_id.to_owned()).collect();
        let is_back = !table.is_isolated() && hears_quorum && missed_deletes::are_possible(node);
        if is_back && !missed_deletes::are_ruled_out(node, view).await {
            return;
        }
        let since_boot_ms = node.store.clock().since_boot_ms();
        let standing = Standing { let_in, ready_for_ms: self.now - self.ready_since };
        if publish(node, &mut self.diagnosis, view, standing) {
            node.is_pulling_again.store(false, Ordering::Relaxed);
            self.isolation.note_connected(table, view, since_boot_ms);
        }
    }
}

/// The members that this node suspects, and those that it complains of.
fn judge_members(node: &Node, view: &View, gossip_state: &GossipState) -> (Named, Named) {
    // A member that is silent in gossip too is on its way out of the view.
    let is_live = |member: &Member| is_live(gossip_state, view, &member.info.node_id) && !member.phase.leaves();
    let others = || members(view).filter(|member| !member.is_me);
    let are_cut: Vec<bool> = others().map(|it| is_live(it) && !node.peers.is_reachable(&it.info.node_id)).collect();
    // Members are busy while keys move, and an ejection would move more.
    let is_moving = |it: &Member| it.phase != Phase::Ready && !node.peers.has_released(&it.info.node_id);
    let is_calm = !members(view).any(|member| is_moving(member) && member.phase != Phase::Gone);
    let may_be_slow: Vec<&Member> =
        others().filter(|it| is_calm || node.peers.has_released(&it.info.node_id)).collect();
    let (mut health, now) = (node.peers.health(), node.store.clock().since_boot_ms());
    others().zip(are_cut).for_each(|(member, is_cut)| health.set_unreachable(&member.info.node_id, is_cut, now));
    let live = || others().filter(|member| is_live(member));
    let suspects = live().map(|it| &it.info).filter(|it| health.is_suspected(&it.node_id, now));
    let is_slow = |it: &Member| health.is_slow(&it.info.node_id, now) && may_be_slow.contains(&it);
    let accused = live().filter(|it| health.is_unreachable(&it.info.node_id, now) || is_slow(it)).map(|it| &it.info);
    (Named::of(suspects), Named::of(accused))
}

/// Counts the keys that a node lacks when it goes on without the members that had `expected` keys.
fn report_lost_keys(node: &Node, expected: u64) {
    let keys = expected.saturating_sub(node.store.stats().entries);
    if keys != 0 {
        node.segment.annex().lost_keys.fetch_add(keys, Ordering::Relaxed);
        tracing::error!(keys, "the other members have gone before this host had their keys (ephpm_kv_lost_total)");
    }
}
