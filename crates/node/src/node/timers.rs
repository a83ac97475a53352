//! Runs the node's periodic tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, GossipState, Phase, View};
use kv_net::wire::message::Request;
use kv_store::config::Config;
use kv_store::error::Cause;
use kv_store::error::NoReply::Unknown;
use kv_store::log_throttle::LogThrottle;
use kv_store::placement;
use kv_store::segment::table::NodeState;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::Node;
use super::diagnosis::{Diagnosis, Fault};
use super::gossip_numbers::{PublishedNumbers, is_in_minority, is_isolated, is_outvoted, read_numbers};
use super::isolation::{self, Isolation, grace_short_ms};
use super::position::{Recorder, reports};
use super::status::{awaited, hears_quorum, in_sync_as_of, may_lease_until, publish, ready_others, slots_are_owned};
use super::{missed_deletes, wake};
use crate::inspect;
use crate::peers::PeerEvent;

/// Timeout of the ping that confirms or refutes a death.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// A member that has answered nothing for this long is pinged.
const SILENCE_TO_PING: Duration = Duration::from_millis(250);

/// Time between two probes of dead members, in milliseconds.
const PROBE_LOST_MS: u64 = 1_000;

/// The entries that the sweeper visits before it lets other tasks run.
const SWEEP_STEP: usize = 512;

/// Steps of the sweeper a second.
const SWEEPS_PER_SECOND: u64 = 10;

/// Frequent timers use multiples of this period, in milliseconds, so that an idle node wakes once for all of them.
const TICK_MS: u64 = 20;

/// The node may rest after this many ticks of replication without a change or a wake.
const IDLE_TICKS: u32 = 100;

/// The periods and waiting times that follow from the settings.
struct Timing {
    replicate: Duration,
    membership: Duration,
    settle_ms: u64,
    founding_ms: u64,
    sweep_interval_s: u64,
}

impl Timing {
    fn of(config: &Config) -> Self {
        let gossip = config.gossip_interval_ms;
        Self {
            replicate: Duration::from_millis(config.replicate_ms),
            membership: Duration::from_millis((gossip / 2).next_multiple_of(TICK_MS).clamp(10, 100)),
            settle_ms: 2 * gossip,
            founding_ms: 10 * gossip,
            sweep_interval_s: config.sweep_interval_s,
        }
    }
}

/// An interval that skips missed ticks. Timers that start together then stay aligned and share their wakeups.
pub(super) fn every(period: Duration) -> tokio::time::Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Spawns all periodic tasks.
pub fn start(
    node: &Arc<Node>,
    news: mpsc::UnboundedReceiver<(String, PeerEvent)>,
    gossip: Arc<dyn GossipHandle>,
) -> Vec<JoinHandle<()>> {
    node.router.open_buffer();
    vec![
        tokio::spawn(follow_links(node.clone(), news)),
        tokio::spawn(follow_membership(node.clone(), gossip)),
        tokio::spawn(replicate(node.clone())),
        tokio::spawn(maintain_slots(node.clone())),
        tokio::spawn(serve_processes(node.clone())),
        tokio::spawn(housekeep(node.clone())),
        tokio::spawn(ping_members(node.clone())),
        tokio::spawn(node.replicator.clone().run_anti_entropy(node.config.small_value_max)),
    ]
}

/// Passes link events to the node.
async fn follow_links(node: Arc<Node>, mut news: mpsc::UnboundedReceiver<(String, PeerEvent)>) {
    while let Some((node_id, event)) = news.recv().await {
        let node = node.clone();
        tokio::spawn(async move { node.link_news(node_id, event).await });
    }
}

/// Sends buffered increments and replicates changes every `replicate_ms`, and at once when a call waits for a quorum.
async fn replicate(node: Arc<Node>) {
    let (mut tick, mut idle_ticks) = (every(Timing::of(&node.config).replicate), 0);
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            () = node.replicator.commit_requested() => {}
        }
        let was_woken = idle_ticks == IDLE_TICKS && !node.segment.is_node_resting();
        idle_ticks = if node.replicator.found_changes() || was_woken { 0 } else { IDLE_TICKS.min(idle_ticks + 1) };
        // The rest begins before this pass, so a change is either found by the pass or rings.
        if idle_ticks == IDLE_TICKS {
            node.rest_if_calm();
        }
        if node.router.send_buffered() {
            idle_ticks = 0;
        }
        if idle_ticks == 0 {
            node.end_rest();
        }
        // A joining node has nowhere to send changes. They stay marked in the store.
        if node.segment.table().state() == NodeState::Joining && node.peers.view().me().phase == Phase::Joining {
            continue;
        }
        node.handoff.take(node.replicator.send_for_commits().await);
        loop {
            let (foreign, more) = node.replicator.tick();
            node.handoff.take(foreign);
            if !more {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Drives slot claims and retries hinted handoff.
async fn maintain_slots(node: Arc<Node>) {
    let mut tick = every(Duration::from_millis(TICK_MS));
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            () = node.peers.changed.notified() => node.end_rest(),
        }
        if !*node.leaving.borrow() && node.peers.view().me().phase == Phase::Ready {
            node.ownership.tick().await;
        }
        node.handoff.retry();
    }
}

/// Reads the mail of PHP processes, and frees the locks of those that have ended. A takeover must not delay this.
async fn serve_processes(node: Arc<Node>) {
    let mut tick = every(Duration::from_millis(TICK_MS));
    while !node.closing.load(Ordering::Relaxed) {
        node.read_mail();
        node.router.release_locks();
        node.next_tick(&mut tick).await;
    }
}

/// Sweeps the store, cleans up after killed processes, and fetches missing large values. It never rests.
async fn housekeep(node: Arc<Node>) {
    let mut tick = every(Duration::from_millis(1_000 / SWEEPS_PER_SECOND));
    let steps = Timing::of(&node.config).sweep_interval_s.max(1) * SWEEPS_PER_SECOND;
    let mut round: u64 = 0;
    let (mut dropped, mut dropped_log) = (node.segment.annex().dropped(), LogThrottle::default());
    loop {
        tick.tick().await;
        node.run_resting_timers();
        round += 1;
        #[cfg(feature = "testing")]
        super::fault_injection::panic_if_asked();
        node.router.undo_refused();
        let so_far = node.segment.annex().dropped();
        if so_far != dropped && dropped_log.due() {
            let [undo, lock_watch, request_id] = std::array::from_fn(|what| so_far[what].wrapping_sub(dropped[what]));
            tracing::warn!(undo, lock_watch, request_id, "a full queue has dropped work (ephpm_kv_dropped_total)");
            dropped = so_far;
        }
        inspect::sample_if_due(&node.store);
        sweep(&node, steps).await;
        if round.is_multiple_of(5 * SWEEPS_PER_SECOND) {
            resend_pending(&node);
            node.store.rescan_buffer();
            node.segment.calls().forget_dead();
            node.ownership.fetch_missing_values();
        }
    }
}

/// Sweeps one of `steps` parts of the store, and lets other tasks run in between.
async fn sweep(node: &Node, steps: u64) {
    let stats = node.store.stats();
    // Twice the average, so that a round ends within the interval while entries come and go.
    let entries = 2 * (stats.entries.saturating_add(stats.tombstones) / steps) as usize;
    for part in 0..entries / SWEEP_STEP + 1 {
        if part != 0 {
            tokio::task::yield_now().await;
        }
        if node.store.sweep(SWEEP_STEP).round_ended {
            return;
        }
    }
}

/// Sends the shares again that await hinted handoff. An isolated host skips its own slots: their shares stay
/// unacknowledged, and it would resend them each time.
fn resend_pending(node: &Node) {
    let table = node.segment.table();
    node.store.resend_pending(&|key| !table.is_isolated() || !table.owns(placement::slot(key.name)));
}

/// Pings members whose circuit breaker is open, because a timely reply closes it. Also pings members that have not
/// replied for a while, because the lease needs recent replies from a quorum.
async fn ping_members(node: Arc<Node>) {
    let mut tick = every(Duration::from_millis(TICK_MS));
    // Each member has at most one ping in flight.
    let asking = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        node.next_tick(&mut tick).await;
        // A change of the voters waits for an answer of every member.
        let silence = SILENCE_TO_PING / if node.membership.lock().vote().promised.is_some() { 5 } else { 1 };
        for member in node.peers.view().members.iter().filter(|member| !member.is_me) {
            let node_id = &member.info.node_id;
            let Some(open) = node.peers.is_breaker_open(node_id) else { continue };
            let silent = || node.peers.answered_ago(node_id).is_none_or(|ago| ago >= silence);
            if (open || !member.info.client && silent()) && asking.lock().insert(node_id.clone()) {
                let (node, asking, node_id) = (node.clone(), asking.clone(), node_id.clone());
                tokio::spawn(async move {
                    if open {
                        node.peers.ping(&node_id, node.call_timeout()).await;
                    } else if let Err(Unknown(Cause::TimedOut)) =
                        node.peers.ask(&node_id, Request::Ping, PING_TIMEOUT).await
                        && let Some(index) = node.peers.index_of(&node_id)
                    {
                        // The ping may be the only request to it. Count the timeout: copies of its keys may be stale.
                        node.peers.timed_out(index);
                    }
                    asking.lock().remove(&node_id);
                });
            }
        }
    }
}

/// Follows gossip, confirms deaths, publishes views, becomes ready, renews the lease.
async fn follow_membership(node: Arc<Node>, gossip: Arc<dyn GossipHandle>) {
    let mut gossip_states = gossip.watch();
    let timing = Timing::of(&node.config);
    let mut tick = every(timing.membership);
    let mut before = node.peers.view();
    let started = node.now_ms();
    let mut settled_since = started;
    let mut diagnosis = Diagnosis::default();
    let mut member_since = started;
    let mut probe_lost_at = 0;
    let mut isolation = Isolation::new(
        before.me().info.client,
        grace_short_ms(&node.config),
        started,
        node.store.clock().since_boot_ms(),
    );
    let mut published = PublishedNumbers::default();
    let mut recorder = Recorder::new(&node);
    // Suspects with a ping under way.
    let asking = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            _ = gossip_states.changed() => {}
        }
        let now = node.now_ms();
        let gossip_state = gossip_states.borrow_and_update().clone();
        let (mut view, suspects, vote) = {
            let in_sync = in_sync_as_of(&node, now);
            let mut membership = node.membership.lock();
            membership.set_in_sync(in_sync);
            membership.observe(&gossip_state, now);
            if node.config.two_host_failover
                && node.config.join.len() <= 2
                && !node.seed_faults.lock().iter().any(Fault::is_alive)
                && !before.me().info.client
                && now - started >= timing.founding_ms
            {
                membership.start_alone();
            }
            membership.elect(node.segment.table().holds_lease(now), &|| slots_are_owned(&node), now);
            let suspects = membership.suspects();
            (membership.view(now), suspects, membership.vote().clone())
        };
        let table = node.segment.table();
        let anyone_away = view.misses_anyone() || node.peers.misses_anyone() || node.replicator.is_any_peer_behind();
        table.tombstone_grace_ms.store(isolation.grace_ms(anyone_away, now), Ordering::Relaxed);
        let since_boot_ms = node.store.clock().since_boot_ms();
        let strangers = isolation.check(table, &view, since_boot_ms);
        if !*node.leaving.borrow() && (!strangers.is_empty() || isolation.is_quarantined()) {
            isolation::rejoin(&node, gossip.as_ref(), &mut isolation, strangers).await;
            view = node.membership.lock().view(now);
            (before, settled_since) = (node.peers.view(), now);
        }
        let seen = view.clone();
        let others = reports(&gossip_state, &seen);
        if wake::decide(&node, gossip.as_ref(), &seen, &others).await {
            view = node.membership.lock().view(now);
            (before, settled_since) = (node.peers.view(), now);
        }
        recorder.tick(&node, gossip.as_ref(), &view, &others).await;
        // Only gossip can judge a node with this node's id, because that node would refuse the connection.
        for suspect in suspects.into_iter().filter(|suspect| !view.is_me(&suspect.node_id)) {
            if !asking.lock().insert(suspect.node_id.clone()) {
                continue;
            }
            let (node, asking) = (node.clone(), asking.clone());
            tokio::spawn(async move {
                let alive = node.peers.ping(&suspect.node_id, PING_TIMEOUT).await;
                asking.lock().remove(&suspect.node_id);
                node.membership.lock().ping(&suspect.node_id, alive, node.now_ms());
            });
        }
        if now >= probe_lost_at {
            probe_lost_at = now + PROBE_LOST_MS;
            probe_lost(&node);
            node.replicator.remember(node.membership.lock().origins());
        }
        if view.epoch != before.epoch {
            if names(&view) != names(&before) {
                settled_since = now;
            }
            node.peers.set_view(view.clone());
            node.replicator.set_view();
            node.ownership.set_view(&before, &view);
            tracing::info!(epoch = view.epoch, members = view.members.len(), joined = view.joined, "new view");
            before = view.clone();
            node.peers.changed.notify_waiters();
        }
        published.publish_vote(&node, gossip.as_ref(), vote);
        if *node.leaving.borrow() {
            // A leaving node renews its lease until its slots have moved, but it does not acquire one.
            if !node.closing.load(Ordering::Relaxed) && view.quorum && node.segment.table().holds_lease(now) {
                node.segment.table().lease_until_ms.store(may_lease_until(&node, now), Ordering::Release);
            }
            continue;
        }
        let let_in = is_let_in(&view, &gossip_state, node.config.two_host_failover);
        if view.me().phase == Phase::Joining
            && view.refused.is_none()
            && let_in
            && !isolation.is_quarantined()
            && may_be_ready(&node, &view, &gossip_state, now - settled_since)
            && wake::finish(&node, &others).await
        {
            isolation::confirm(&node, &mut isolation).await;

            isolation.joined(table, &view, is_isolated(&gossip_state, &view));
            node.membership.lock().set_phase(Phase::Ready);
            gossip.set_phase(Phase::Ready).await;
        }
        let minority = view.me().phase == Phase::Ready && !hears_quorum(&node, &view, now);
        published.publish(&node, gossip.as_ref(), &view, minority).await;
        read_numbers(&node, &view, &gossip_state);
        if view.me().phase != Phase::Ready {
            member_since = now;
        }
        let lacks_quorum = is_in_minority(&gossip_state, &seen);
        // A new member reports that for a moment, before it owns slots.
        let is_settled = now - settled_since >= timing.founding_ms;
        diagnosis.in_minority =
            others.iter().filter(|it| is_settled && lacks_quorum(it.node_id)).map(|it| it.node_id.to_owned()).collect();
        let is_back = !table.is_isolated() && hears_quorum(&node, &view, now) && missed_deletes::are_possible(&node);
        if is_back && !missed_deletes::are_ruled_out(&node, &view).await {
            continue;
        }
        if publish(&node, &mut diagnosis, &view, let_in, now, now - member_since) {
            node.is_pulling_again.store(false, Ordering::Relaxed);
            isolation.note_connected(table, &view, since_boot_ms);
        }
    }
}

/// Probes dead members over TCP. A member that answers returns to the view, even if gossip cannot reach it.
fn probe_lost(node: &Arc<Node>) {
    let lost = node.membership.lock().lost();
    for suspect in lost.into_iter().filter(|suspect| !node.peers.view().is_me(&suspect.node_id)) {
        let node = node.clone();
        tokio::spawn(async move {
            if node.peers.probe(&suspect, PING_TIMEOUT).await {
                node.membership.lock().ping(&suspect.node_id, true, node.now_ms());
            }
        });
    }
}

/// The node ids and generations of the members. Clients come and go with scripts, and must not delay readiness.
fn names(view: &View) -> Vec<(&str, u64)> {
    let owners = view.members.iter().filter(|member| !member.info.client);
    owners.map(|member| (member.info.node_id.as_str(), member.info.generation)).collect()
}

/// Whether a joining node may become ready: it has met the cluster and has all keys of the ready members. A node that
/// founds a cluster first waits for silent seeds, because they may be founding one too.
fn may_be_ready(node: &Node, view: &View, gossip_state: &GossipState, settled_for_ms: u64) -> bool {
    let timing = Timing::of(&node.config);
    let founding = !view.me().info.client && ready_others(view).next().is_none();
    // Gossip needs a few rounds to report a node live after its first message.
    let is_greeted = gossip_state.peers.iter().any(|seen| !seen.info.client && seen.phase == Phase::Ready);
    let settle_ms = match founding {
        true if gossip_state.seeds_silent || is_greeted => timing.founding_ms,
        true if gossip_state.seeds_are_me => 2 * timing.settle_ms,
        _ => timing.settle_ms,
    };
    view.joined && settled_for_ms >= settle_ms && awaited(node, view).next().is_none()
}

/// Whether this node may join: it is a client, a ready member has a quorum, or all members may found a cluster.
/// Otherwise it could turn the minority of a partition into a second majority. Until then it counts locally.
fn is_let_in(view: &View, gossip_state: &GossipState, failover: bool) -> bool {
    let is_in_minority = is_in_minority(gossip_state, view);
    let is_outvoted = |node_id: &str| is_outvoted(gossip_state, view, node_id, failover);
    let mut ready = ready_others(view).map(|member| member.info.node_id.as_str()).peekable();
    if view.me().info.client {
        true
    } else if ready.peek().is_some() {
        ready.any(|node_id| !is_in_minority(node_id) && !is_outvoted(node_id))
    } else {
        let mut founders = view.members.iter().filter(|member| member.phase == Phase::Joining && !member.info.client);
        !founders.any(|member| is_outvoted(&member.info.node_id))
    }
}
