//! Runs the node's periodic tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::{GossipHandle, View};
use kv_net::wire::message::Request;
use kv_store::error::Cause;
use kv_store::error::NoReply::Unknown;
use kv_store::log_throttle::LogThrottle;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::follow::{PING_TIMEOUT, follow_membership};
use crate::inspect;
use crate::node::history::meeting;
use crate::node::parts::Node;
use crate::node::parts::rest::{TICK_MS, every};
use crate::peers::PeerEvent;
use crate::task;

/// A member that has answered nothing for this long is pinged.
const SILENCE_TO_PING: Duration = Duration::from_millis(250);

/// After a stall of the network all members are suspected. Frequent pings between all of them would keep it congested.
const WATCHED_MAX: usize = 4;

/// The entries that the sweeper visits before it lets other tasks run.
const SWEEP_STEP: usize = 512;

/// Steps of the sweeper a second.
const SWEEPS_PER_SECOND: u64 = 10;

/// The node may rest after this many ticks of replication without a change or a wake.
const IDLE_TICKS: u32 = 100;

/// With a longer `ephpm_kv.replicate_ms` the operator wants few batches, so no write gets its own.
const URGENT_UP_TO_MS: u64 = 10;

/// Spawns all periodic tasks.
pub fn start(
    node: &Arc<Node>,
    news: mpsc::UnboundedReceiver<(String, PeerEvent)>,
    gossip: Arc<dyn GossipHandle>,
) -> Vec<JoinHandle<()>> {
    node.router.open_buffer();
    vec![
        task::spawn(follow_links(node.clone(), news)),
        task::spawn(follow_membership(node.clone(), gossip)),
        task::spawn(replicate(node.clone())),
        task::spawn(maintain_slots(node.clone())),
        task::spawn(serve_processes(node.clone())),
        task::spawn(measure_lateness(node.clone())),
        task::spawn(housekeep(node.clone())),
        task::spawn(super::fold::fold_counters(node.clone())),
        task::spawn(ping_members(node.clone())),
        task::spawn(node.replicator.clone().run_anti_entropy()),
        task::spawn(node.replicator.clone().check_unfollowed()),
    ]
}

/// Passes link events to the node.
async fn follow_links(node: Arc<Node>, mut news: mpsc::UnboundedReceiver<(String, PeerEvent)>) {
    while let Some((node_id, event)) = news.recv().await {
        let node = node.clone();
        if matches!(event, PeerEvent::Up) {
            task::spawn(meeting::ask(node.clone(), node_id.clone()));
        }
        task::spawn(async move { node.link_news(node_id, event).await });
    }
}

/// Sends buffered increments and replicates changes every `replicate_ms`, and in between when a call asks for it.
async fn replicate(node: Arc<Node>) {
    let mut tick = every(node.config.replicate_ms);
    let mut idle_ticks = 0;
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            () = node.replicator.pass_requested() => {
                if !is_joining(&node) {
                    node.replicator.send_requested().await;
                }
                continue;
            }
        }
        if node.config.replicate_ms <= URGENT_UP_TO_MS {
            node.segment.begin_tick();
        }
        node.router.ask_for_allowances();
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
        if is_joining(&node) {
            continue;
        }
        node.replicator.send_requested().await;
        while node.replicator.tick() {
            tokio::task::yield_now().await;
        }
    }
}

/// A joining node has nowhere to send changes. They stay marked in the store.
fn is_joining(node: &Node) -> bool {
    node.state().stage.is_outside()
}

/// Drives slot claims and retries hinted handoff.
async fn maintain_slots(node: Arc<Node>) {
    let mut tick = every(TICK_MS);
    loop {
        tokio::select! {
            biased;
            () = node.next_tick(&mut tick) => {}
            () = node.peers.changed.notified() => node.end_rest(),
        }
        if !node.is_leaving() && node.view().me().is_ready() {
            node.ownership.tick().await;
        } else if node.is_leaving() && !node.is_closing() {
            // Its shares need owners that it can reach.
            node.ownership.remind();
        }
        node.ownership.retry_announcements();
        node.handoff.retry();
    }
}

/// Reads the mail of PHP processes, and frees the locks of those that have ended. A takeover must not delay this.
async fn serve_processes(node: Arc<Node>) {
    let mut tick = every(TICK_MS);
    while !node.is_closing() {
        node.read_mail();
        node.router.release_locks();
        node.next_tick(&mut tick).await;
    }
}

/// Measures how late this node's timers run. It shares its wakeups with the other timers.
async fn measure_lateness(node: Arc<Node>) {
    let delays = &node.annex().delays;
    let mut tick = every(1_000 / SWEEPS_PER_SECOND);
    loop {
        let first = tick.tick().await;
        // A CPU limit has a period of 100 ms too. One sample in each could always miss the throttled part.
        let samples = if node.segment.is_node_resting() { 1 } else { (1_000 / SWEEPS_PER_SECOND / TICK_MS) as u32 };
        let mut sum = Duration::ZERO;
        for due in (0..samples).map(|sample| first + sample * Duration::from_millis(TICK_MS)) {
            tokio::time::sleep_until(due).await;
            delays.note(due.elapsed(), node.now_ms());
            sum += due.elapsed();
        }
        delays.note_timer(sum / samples, node.now_ms());
        node.peers.health().set_lateness(delays.lateness());
    }
}

/// Sweeps the store, cleans up after killed processes, and fetches missing large values. It never rests.
async fn housekeep(node: Arc<Node>) {
    let mut tick = every(1_000 / SWEEPS_PER_SECOND);
    let mut round = 0_u64;
    let mut sweep_begun = Instant::now();
    let mut dropped = node.annex().dropped();
    let mut dropped_log = LogThrottle::default();
    loop {
        tick.tick().await;
        node.run_resting_timers();
        round += 1;
        #[cfg(feature = "testing")]
        crate::node::fault_injection::panic_if_asked();
        node.router.undo_refused(node.ownership.take_fallbacks());
        let so_far = node.annex().dropped();
        if so_far != dropped && dropped_log.due() {
            let [undo, lock_watch, request_id] = std::array::from_fn(|what| so_far[what].wrapping_sub(dropped[what]));
            tracing::warn!(undo, lock_watch, request_id, "a full queue has dropped work (ephpm_kv_dropped_total)");
            dropped = so_far;
        }
        inspect::sample_if_due(&node.store);
        node.router.charge_killed_at_owners();
        node.replicator.confirm_shares(node.has_rejoined()).await;
        if sweep(&node, sweep_begun).await {
            sweep_begun = Instant::now();
        }
        if round.is_multiple_of(5 * SWEEPS_PER_SECOND) {
            // Without a quorum the shares in this host's own slots stay unacknowledged, so it would resend them each time.
            let has_quorum = node.view().quorum;
            node.store.resend_pending(&|key| has_quorum || !node.table().owns(key.slot()));
            node.store.rescan_buffer();
            node.router.forget_ended_closes();
            node.segment.calls().forget_dead();
            node.ownership.fetch_missing_values();
        }
    }
}

/// Sweeps the part of the store that is due, and lets other tasks run in between. Returns whether the round has ended.
async fn sweep(node: &Node, round_begun: Instant) -> bool {
    let stats = node.store.stats();
    let interval_s = node.config.sweep_interval_s.max(1);
    let due_progress = (round_begun.elapsed().as_millis() as u64 + 1_000 / SWEEPS_PER_SECOND) / interval_s;
    // A late round catches up at twice its speed.
    let entries = 2 * (stats.entries.saturating_add(stats.tombstones) / (interval_s * SWEEPS_PER_SECOND)) as usize;
    for part in 0..entries / SWEEP_STEP + 1 {
        if part != 0 {
            tokio::task::yield_now().await;
        }
        let swept = node.store.sweep(SWEEP_STEP);
        if swept.round_ended || u64::from(swept.progress) > due_progress {
            return swept.round_ended;
        }
    }
    false
}

/// Tells the PHP threads whether `node_id` may be merely busy.
fn publish_silence(node: &Node, node_id: &str, has_link: bool) {
    let Some(index) = node.peers.index_of(node_id) else { return };
    let silence_max = node.peers.patient(SILENCE_TO_PING + PING_TIMEOUT);
    let has_answered = node.peers.answered_ago(node_id).is_some_and(|ago| ago < silence_max);
    node.annex().delays.set_silent(index, !(has_link && has_answered));
}

/// The suspected members that get a ping at every tick. All nodes prefer the same ones, so that a quorum can complain.
fn closely_watched<'v>(node: &Node, view: &'v View) -> Vec<&'v String> {
    let others = view.other_members().map(|member| &member.info.node_id);
    let mut watched: Vec<&String> = others.filter(|node_id| node.peers.is_watched(node_id)).collect();
    watched.sort_by_cached_key(|node_id| node.peers.has_released(node_id));
    watched.truncate(WATCHED_MAX);
    watched
}

/// Pings members whose circuit breaker is open, because a timely reply closes it. Also pings members that have not
/// replied for a while, because the lease needs recent replies from a quorum, and suspected ones at every tick.
async fn ping_members(node: Arc<Node>) {
    let mut tick = every(TICK_MS);
    // Each member has at most one ping in flight.
    let asking = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        node.next_tick(&mut tick).await;
        node.peers.health().tick(TICK_MS, node.peers.since_boot_ms());
        // A change of the voters waits for an answer of every member.
        let silence = SILENCE_TO_PING / if node.membership().vote().promised.is_some() { 5 } else { 1 };
        let view = node.view();
        let watched = closely_watched(&node, &view);
        for member in view.others() {
            let node_id = &member.info.node_id;
            let breaker = node.peers.is_breaker_open(node_id);
            publish_silence(&node, node_id, breaker.is_some());
            let Some(open) = breaker else { continue };
            if watched.contains(&node_id) {
                let node = node.clone();
                let node_id = node_id.clone();
                task::spawn(async move {
                    node.peers.ask(&node_id, Request::Ping, PING_TIMEOUT + node.call_timeout()).await
                });
            }
            let silent = || node.peers.answered_ago(node_id).is_none_or(|ago| ago >= silence);
            if (open || !member.info.client && silent()) && asking.lock().insert(node_id.clone()) {
                let node = node.clone();
                let asking = asking.clone();
                let node_id = node_id.clone();
                task::spawn(async move {
                    if open {
                        node.peers.ping(&node_id, node.call_timeout()).await;
                    } else if let Err(Unknown(Cause::TimedOut)) =
                        node.peers.ask(&node_id, Request::Ping, node.peers.patient(PING_TIMEOUT)).await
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
