//! The task that follows gossip. In each round it votes, takes the steps of the life cycle, and renews the lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, GossipPeer, GossipState, Member, Phase, View, Vote, has_name};
use kv_store::record::Term;
use kv_store::segment::position::WakeState;
use parking_lot::Mutex;

use super::clocks::WallClocks;
use super::ejection::{Change, Ejection, accusers, judge_members};
use super::fold::follow_absences;
use super::status::Status;
use crate::lifecycle::{
    Action, Copies, Facts, Report, Round, SILENT_SEED_ROUNDS, Saved, Search, Stage, StopStep, Successor, WaitsFor,
};
use crate::node::history::position::{Recorder, own_report, rename_voters, reports};
use crate::node::history::replacements::Replacements;
use crate::node::history::separation::Separation;
use crate::node::history::tombstones::{Grace, grace_short_ms};
use crate::node::history::{age, copies, lineage, meeting, separation};
use crate::node::parts::fault::Fault;
use crate::node::parts::gossip_numbers::{KEYS, PublishedNumbers, number_of, read_numbers};
use crate::node::parts::members::{lacks_keys, ready_others, sources};
use crate::node::parts::rest::{TICK_MS, every};
use crate::node::parts::{Node, kept_vote};
use crate::ownership::term::{self, Occasion};
use crate::parting::Parting;
use crate::task;

/// Timeout of the ping that confirms or refutes a death.
pub const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// Time between two probes of dead members, in milliseconds.
const PROBE_LOST_MS: u64 = 1_000;

/// The state of the task. Times are coarse monotonic milliseconds.
struct Follower<'a> {
    node: &'a Arc<Node>,
    gossip: &'a dyn GossipHandle,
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
    clocks: WallClocks,
    ejection: Ejection,
    grace: Grace,
    published: PublishedNumbers<'a>,
    recorder: Recorder,
    replacements: Replacements,
    status: Status,
}

/// Runs until the node ends.
pub async fn follow_membership(node: Arc<Node>, gossip: Arc<dyn GossipHandle>) {
    let mut gossip_states = gossip.watch();
    let period_ms = (node.config.gossip_interval_ms / 2).next_multiple_of(TICK_MS).clamp(10, 100);
    let mut tick = every(period_ms);
    let now = node.now_ms();
    let mut follower = Follower {
        node: &node,
        gossip: gossip.as_ref(),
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
        clocks: WallClocks::default(),
        ejection: Ejection::default(),
        grace: Grace::new(grace_short_ms(&node.config), now),
        published: PublishedNumbers::new(&node, gossip.as_ref()),
        recorder: Recorder::new(&node),
        replacements: Replacements::default(),
        status: Status::default(),
    };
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

impl Follower<'_> {
    /// Returns whether the node's state has changed, so that another round must follow.
    async fn round(&mut self) -> bool {
        if self.has_ended() {
            return false;
        }
        let node = self.node;
        self.now = node.now_ms();
        let (seen, vote) = self.elect();
        let view = self.judge_copies(seen).await;
        self.confirm_deaths();
        follow_absences(node, &view, &self.gossip_state);
        self.published.publish_absences().await;
        self.apply(&view).await;
        let floor = node.absences.lock().highest_floor();
        node.ownership.spend_terms(floor);
        self.clocks.follow(node, self.gossip, &view, &self.gossip_state).await;
        self.published.publish_promised_position(&vote).await;
        // No vote may follow the last one.
        if self.has_ended() {
            return false;
        }
        self.published.publish_vote(vote);
        read_numbers(node, &view, &self.gossip_state);
        if node.is_leaving() {
            node.ownership.keep_lease();
            return false;
        }
        self.fail_over(&view);
        self.follow_complaints(&view).await;
        let round = self.gather(&view);
        let has_changed = self.join(&view, &round).await;
        let minority = round.me.is_ready() && round.has_set && !node.hears_quorum();
        self.published.publish(&view, minority).await;
        let had_lease = node.holds_lease();
        if !has_changed {
            self.status.publish(node, &view, &round, self.now - self.ready_since);
        }
        // The host's standing must show a new lease before the next meeting.
        has_changed || !had_lease && node.holds_lease()
    }

    fn has_ended(&self) -> bool {
        self.node.state().has_reached(StopStep::Ended)
    }

    /// Reads the facts of a round from gossip, the view and the segment.
    fn gather<'a>(&self, view: &'a View) -> Round<'a> {
        let node = self.node;
        let gossip_state = &self.gossip_state;
        let position = node.position();
        let is_ready_member = |peer: &GossipPeer| !peer.info.client && peer.phase == Phase::Ready;
        let lost_voters = || view.voters.all().filter(|it| !view.has(&it.node_id) && !view.left.contains_key(it));
        let has_set = node.membership().vote().number != 0;
        let has_lost_time = node.meetings().has_lost_time;
        let mut round = Round {
            me: own_report(node, view),
            others: reports(node, gossip_state, view),
            is_client: node.me.client,
            search: Search {
                has_joined: view.joined,
                steady_rounds: (self.now - self.settled_since) / node.config.gossip_interval_ms.max(1),
                seeds_heard: gossip_state.seeds_heard,
                is_seed_silent: gossip_state.seeds_silent,
                seeds_are_me: gossip_state.seeds_are_me,
                has_name: has_name(&node.config.join),
                is_greeted: gossip_state.peers.iter().any(is_ready_member),
            },
            saved: Saved {
                voters: node.annex().voters(),
                is_orderly: position.orderly.load(Ordering::Relaxed) != 0,
                leased_at: position.leased_at.get(),
                successor: Successor::Unknown,
            },
            has_set,
            is_cut_off: !view.quorum && lost_voters().next().is_some(),
            is_behind: node.table().is_isolated(),
            has_lost_time,
            has_parted: false,
            holds_lease: node.holds_lease(),
            has_lost_ready_voter: node.wake().has_snapshot()
                && lost_voters().any(|it| node.annex().met_ready.contains(it.id)),
            is_accused: self.ejection.is_ejected(),
            is_refused: view.refused.is_some() || view.incompatible.as_ref().is_some_and(|it| it.may_own),
            lacks_keys: lacks_keys(node, view),
            replicas: node.config.replicas as usize,
            has_failover: node.config.two_host_failover,
            now: node.time(),
        };
        round.has_parted = node.peers.parting().as_ref().is_some_and(|parting| is_current(parting, &round));
        if round.me.wake == WakeState::Waiting {
            round.saved.successor = Separation::of(node, &round).successor;
        }
        round
    }

    /// Takes a step of the life cycle, carries out its actions, and publishes what follows from the new state.
    async fn step(&mut self, facts: Facts<'_>, round: &Round<'_>) {
        let node = self.node;
        let before = node.state();
        for action in node.step(facts) {
            self.act(action, round).await;
        }
        let state = node.state();
        if state.copies != before.copies {
            node.position().set_wake(state.copies.wake());
        }
        if state.copies.are_in_doubt() {
            node.replicator.close();
        } else {
            node.replicator.open();
        }
        if state.phase() != before.phase() {
            node.publish_phase(self.gossip).await;
        }
    }

    /// `None`: the action has not succeeded. A later round asks for it again.
    async fn act(&mut self, action: Action, round: &Round<'_>) -> Option<()> {
        let node = self.node;
        match action {
            Action::Withdraw => copies::withdraw(node),
            Action::Release => self.published.publish_release(Some(node.peers.owners().highest_term())).await,
            Action::AgreeOnAge => age::agree(node).await,
            Action::Resume { adopted, from, is_awaited } => {
                lineage::resume(node, &round.others, adopted, from, is_awaited);
                separation::resume(node);
            }
            Action::DropCopies(loss) => copies::drop_all(node, round, loss).await,
            Action::Merge => copies::begin_merge(node, round, round.resumer()?).await,
            Action::CheckCopies => {
                match node.state().copies {
                    Copies::Merging => copies::end_merge(node, &round.others).await?,
                    _ => copies::end_drop(node, &round.others).await?,
                }
                assert_eq!(node.step(Facts::CopiesChecked), []);
            }
            Action::StartAlone => node.membership().start_alone(),
            Action::ForgetVoters => {
                let missing = node.membership().missing();
                node.membership().forget(&missing).ok()?;
                tracing::info!(?missing, "enough snapshots are back: going on without the voters of before the stop");
            }
            Action::SkipTerms => {
                let lost_quorum = Occasion::LostQuorum { spent: Term::NONE };
                let occasion = if node.annex().has_failed_over() { lost_quorum } else { Occasion::Resumption };
                copies::change_terms(node, |known| term::choose(occasion, known));
            }
            other => unreachable!("{other:?} is an action of a leave"),
        }
        Some(())
    }

    /// Takes the gossip state into the membership, votes, and keeps the vote before anything follows from it.
    fn elect(&mut self) -> (Arc<View>, Vote) {
        let node = self.node;
        let now = self.now;
        let in_sync = self.replacements.in_sync_as_of(node, &self.gossip_state, now);
        let is_resending = node.ownership.is_resending();
        let holds_provisional = node.ownership.holds_provisional();
        let mut membership = node.membership();
        membership.set_in_sync(in_sync);
        membership.set_resending(is_resending);
        membership.set_provisional(holds_provisional);
        membership.observe(&self.gossip_state, now);
        if node.config.two_host_failover
            && node.config.join.len() <= 2
            && !node.seed_faults.lock().iter().any(Fault::is_alive)
            && !node.me.client
            && now - self.started >= SILENT_SEED_ROUNDS * node.config.gossip_interval_ms
        {
            membership.start_alone();
        }
        membership.elect(node.table().holds_lease(now), &|| node.peers.are_all_slots_owned(), now);
        let vote = membership.vote().clone();
        if vote != self.kept && !node.me.client {
            kept_vote::store(&node.segment, node.me.voter_id, &vote);
            self.kept = vote.clone();
        }
        (membership.view(now), vote)
    }

    /// Judges the copies before the node connects to new members of `seen`. Returns the view that follows.
    async fn judge_copies(&mut self, seen: Arc<View>) -> Arc<View> {
        let node = self.node;
        let anyone_away = node.peers.misses_anyone() || seen.misses_anyone() || node.replicator.is_any_peer_behind();
        node.table().tombstone_grace_ms.store(self.grace.period_ms(anyone_away, self.now), Ordering::Relaxed);
        rename_voters(node, &seen);
        let round = self.gather(&seen);
        let before = node.state().copies;
        meeting::tick(node, &round);
        self.step(Facts::Seen(&round), &round).await;
        let mut view = seen.clone();
        if before == Copies::Followed && node.state().copies != before {
            self.settled_since = self.now;
            view = node.membership().view(self.now);
        }
        self.recorder.tick(node, self.gossip, &view, &round.others).await;
        view
    }

    /// Pings the members that gossip reports dead. Probes those that are out of the view, because TCP may reach them.
    fn confirm_deaths(&mut self) {
        let suspects = self.node.membership().suspects();
        for suspect in suspects {
            if !self.asking.lock().insert(suspect.node_id.clone()) {
                continue;
            }
            let node = self.node.clone();
            let asking = self.asking.clone();
            task::spawn(async move {
                let alive = node.peers.ping(&suspect.node_id, node.peers.patient(PING_TIMEOUT)).await;
                asking.lock().remove(&suspect.node_id);
                node.membership().ping(&suspect.node_id, alive, node.now_ms());
            });
        }
        if self.now < self.probe_lost_at {
            return;
        }
        self.probe_lost_at = self.now + PROBE_LOST_MS;
        let lost = self.node.membership().lost();
        for suspect in lost {
            let node = self.node.clone();
            task::spawn(async move {
                if node.peers.probe(&suspect, node.peers.patient(PING_TIMEOUT)).await {
                    node.membership().ping(&suspect.node_id, true, node.now_ms());
                }
            });
        }
    }

    /// Gives a new view to the node's parts.
    async fn apply(&mut self, view: &Arc<View>) {
        let node = self.node;
        let before = node.view();
        if view.epoch == before.epoch {
            // A fence or a pause may have ended.
            node.replicator.publish_witness();
            return node.peers.publish_vouching();
        }
        // Clients come and go with scripts, and must not delay readiness.
        let run = |member: &Member| (member.info.node_id.clone(), member.info.generation);
        if view.without_clients().map(run).ne(before.without_clients().map(run)) {
            self.settled_since = self.now;
        }
        if view.without_clients().ne(before.without_clients()) {
            let is_lost = |old: &&Member| old.is_ready() && view.without_clients().all(|it| run(it) != run(old));
            for _ in before.without_clients().filter(is_lost) {
                node.annex().allowances.note_loss(self.now);
                node.annex().missed_at.set(node.time());
            }
            node.annex().allowances.clear();
        }
        if let Some(why) = view.incompatible.as_ref().filter(|_| before.incompatible.is_none()) {
            tracing::error!(%why, "a host of another protocol is refused");
        }
        node.peers.set_view(view.clone());
        node.replicator.set_view();
        node.ownership.set_view(view);
        tracing::info!(epoch = view.epoch, members = view.members.len(), joined = view.joined, "new view");
        node.peers.changed.notify_waiters();
        if view.voters != before.voters && node.peers.holds_any() {
            // Only a quorum of the old voters may have a confirmed write. The others need it before they hear of the vote.
            node.replicator.send_all().await;
        }
    }

    /// Removes the missing voters when this host has waited `ephpm_kv.failover_after` for them.
    fn fail_over(&mut self, view: &View) {
        let node = self.node;
        let after_s = node.config.failover_after_s;
        let missing = match node.state().stage {
            _ if after_s == 0 || view.refused.is_some() => Vec::new(),
            Stage::Waiting(WaitsFor::Voters(missing)) => missing,
            Stage::Waiting(WaitsFor::Newest(_)) => Vec::new(),
            _ if !view.quorum && leads_the_survivors(view) => node.membership().missing(),
            _ => Vec::new(),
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

    /// Publishes this node's complaints, and acts on those of the others.
    async fn follow_complaints(&mut self, view: &View) {
        let node = self.node;
        if node.me.client {
            return;
        }
        let (suspects, complaints) = judge_members(node, view, &self.gossip_state);
        self.published.publish_complaints(suspects, complaints).await;
        if node.peers.is_any_watched(view) {
            // The pings must not miss the next stall.
            node.end_rest();
        }
        let by = accusers(view, &self.gossip_state, complaints);
        let must_stay_out = !by.is_empty() || node.ownership.is_releasing();
        match self.ejection.step(must_stay_out, ready_others(view).next().is_none(), self.now) {
            Some(Change::Ejected) => {
                tracing::warn!(?by, "this host is ejected, because it misses deadlines or cannot be dialled");
                node.annex().ejections.fetch_add(1, Ordering::Relaxed);
            }
            Some(Change::Returns) => tracing::info!("no member complains of this host any more"),
            None => {}
        }
        let released = if self.ejection.must_release(self.now) { node.ownership.release_all().await } else { None };
        self.published.publish_release(released).await;
    }

    /// Lets the node join, or be ejected. Returns whether its state has changed.
    async fn join(&mut self, view: &View, round: &Round<'_>) -> bool {
        let before = self.node.state();
        let keys = sources(view).map(|it| number_of(&self.gossip_state, it, KEYS).unwrap_or(0));
        if before.phase() == Phase::Joining
            && let Some(keys) = keys.max()
        {
            let is_new_member = before.copies == Copies::Followed && !round.is_client;
            self.expected_keys = (is_new_member && round.lacks_keys).then_some(keys);
        }
        self.step(Facts::Connected(round), round).await;
        let state = self.node.state();
        if before.phase() == Phase::Joining && state.phase() == Phase::Ready {
            if let Some(keys) = self.expected_keys.take() {
                report_lost_keys(self.node, keys);
            }
            self.ready_since = self.now;
        }
        state != before
    }
}

/// Whether this node is the one of its side that removes the missing voters, so that all get the same new set.
fn leads_the_survivors(view: &View) -> bool {
    let staying = view.without_clients().filter(|member| !member.phase.leaves());
    staying.min_by_key(|member| !member.is_ready()).is_some_and(|member| member.is_me)
}

/// The snapshots of two sides may be backups. They count only while no third host runs or is newer than both.
fn is_current(parting: &Parting, round: &Round<'_>) -> bool {
    let (rivals, rest): (Vec<&Report<'_>>, Vec<_>) = round.others.iter().partition(|it| parting.has(it.node_id));
    let newest = rivals.iter().map(|it| it.cluster_time).fold(round.me.cluster_time, u64::max);
    rivals.iter().any(|it| !it.wake.has_snapshot()) || !rest.iter().any(|it| it.is_running || it.is_ahead_of(newest))
}

/// Counts the keys that a node lacks when it goes on without the members that had `expected` keys.
fn report_lost_keys(node: &Node, expected: u64) {
    let keys = expected.saturating_sub(node.store.stats().entries);
    if keys != 0 {
        node.annex().lost_keys.fetch_add(keys, Ordering::Relaxed);
        tracing::error!(keys, "the other members have gone before this host had their keys (ephpm_kv_lost_total)");
    }
}
