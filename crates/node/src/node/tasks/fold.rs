//! Folds the counters that this host owns, so that each has one share again. See `docs/design/folding.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::{GossipPeer, GossipState, Member, NodeInfo, Phase, View};
use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::{Request, Response};
use kv_store::kind::Kind;
use kv_store::record::{KeyBuf, Restraint, Share, Stamp};
use kv_store::segment::position::WakeState;
use kv_store::store::Fold;
use tokio::time::{Instant, sleep};

use super::losses::log_losses;
use crate::absences::Facts;
use crate::node::history::meeting::synced_with;
use crate::node::history::position::wake_of;
use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::{RETURNS, absent_words};
use crate::node::parts::rest::every;
use crate::node::requests::fold::{consent, note_fold};
use crate::replicator::weight;

/// How often the node looks for work, in milliseconds.
const LOOK_EVERY_MS: u64 = 1_000;

/// About so many bytes of states are folded at a time. Calls share the links with them.
const MESSAGE_BYTES: usize = 128 * 1024;

/// A search collects so many keys before it folds them.
const KEYS_MIN: usize = 512;

/// The shortest pause after a message. Above it, the pause is as long as its folds took.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// The next pass waits so many times as long as the last search took, so searches use about 5% of a processor.
const SEARCH_PAUSE_FACTOR: u32 = 20;

/// Runs for as long as the node does.
pub async fn fold_counters(node: Arc<Node>) {
    let mut tick = every(LOOK_EVERY_MS);
    // Counters may be left to fold.
    let mut is_due = false;
    let mut last_slots = BTreeMap::new();
    let mut last_restraint = Restraint::NONE;
    let mut last_obstacle = None;
    loop {
        tick.tick().await;
        log_losses(&node);
        // New slots may have counters to fold.
        let slots = node.peers.owners().by_term(&node.peers.owned());
        let restraint = restraint_of(&node);
        is_due |= node.store.take_unfolded() || slots != last_slots || restraint != last_restraint;
        last_slots = slots;
        last_restraint = restraint;
        if !is_due {
            continue;
        }
        let mut pass = Pass { node: &node, restraint, found: 0, folded: 0, searched: Duration::ZERO };
        let obstacle = pass.run().await.err();
        if pass.folded != 0 {
            tracing::debug!(keys = pass.folded, "folded the shares of counters");
        }
        sleep(pass.searched * SEARCH_PAUSE_FACTOR).await;
        is_due = obstacle.is_some() || pass.folded < pass.found;
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != last_obstacle) {
            tracing::debug!(%why, "counters cannot be folded yet");
        }
        last_obstacle = obstacle;
    }
}

/// Notes the hosts that this node, its predecessor or its peers miss, and writes the result into the segment.
pub fn follow_absences(node: &Node, view: &View, gossip_state: &GossipState) {
    let annex = node.annex();
    let membership = node.membership();
    let mut absences = node.absences.lock();
    let now = node.time();
    absences.age(node.now_ms());
    absences.note_words(annex.absent.get());
    let has_stopped = |peer: &&GossipPeer| peer.phase == Phase::Gone && !peer.numbers.contains_key(RETURNS);
    for peer in membership.out_of_view().filter(|peer| !has_stopped(peer)) {
        match peer.info.client {
            true => absences.note_client(&peer.info.node_id, now),
            false => absences.note_member(&peer.info.node_id, now),
        }
    }
    for peer in gossip_state.peers.iter().filter(|peer| peer.live) {
        absences.note_words(absent_words(peer));
    }
    // A voter may have gone just before this node started.
    let left = &membership.vote().left;
    for node_id in membership.missing() {
        if left.iter().all(|it| it.node_id != node_id) {
            absences.note_member(&node_id, now);
        }
    }
    for member in node.view().without_clients().filter(|member| !view.has(&member.info.node_id)) {
        let NodeInfo { node_id, origin, .. } = &member.info;
        synced_with(node, member).inspect(|stamp| absences.note_synced(node_id, *origin, *stamp));
    }

    // A host that has joined or dropped its copies has no absence of its own, while the others still merge their sides.
    // Any other would take the word of its rivals for a failover of its own side.
    let is_merge_open = absences.has_rival() && (view.me().phase == Phase::Joining || annex.has_failed_over());

    let stopped = membership.out_of_view().filter(has_stopped).map(|peer| &peer.info);
    // A host that returns with a snapshot must learn that this side has gone on without it.
    let may_have_snapshot = |it: &Member| wake_of(gossip_state, it).is_none_or(WakeState::has_snapshot);
    let must_learn = |it: &Member| absences.is_rival(&it.info.node_id) || !it.info.client && may_have_snapshot(it);
    // The link may fail again before the sides of a failover have each other's keys.
    let is_merging = |it: &Member| node.peers.parting().as_ref().is_some_and(|parting| parting.has(&it.info.node_id));
    let is_pending = |it: &Member| it.phase == Phase::Joining && must_learn(it) || is_merging(it);
    let is_back = |it: &&Member| it.is_me || !is_pending(it) && !node.peers.is_stale(&it.info.node_id);
    let ended = view.members.iter().filter(is_back).map(|it| &it.info).chain(stopped);
    let ended: Vec<_> = ended.map(|it| it.node_id.as_str()).collect();
    absences.end(&ended);
    annex.absent.set(absences.to_words());
    if node.holds_lease() {
        annex.is_unmixed.store((!node.peers.has_protocol_3()).into(), Relaxed);
    }
    let is_alone = node.config.two_host_failover
        && !node.me.client
        && view.other_members().all(|it| node.peers.is_stale(&it.info.node_id));
    if is_alone || is_merge_open || absences.has_rival() {
        annex.note_failover(now);
    } else if annex.has_failed_over() {
        annex.failed_over_at.set(Stamp::NONE);
        // No other side can have the bytes of a placeholder any more.
        node.ownership.fetch_missing_values();
    }
    annex.ends_kept_from.set(absences.ends_kept_from(annex.ends_kept_from.get(), now));
}

fn restraint_of(node: &Node) -> Restraint {
    let facts = Facts {
        nodes: node.view().members.len(),
        has_failed_over: node.annex().has_failed_over(),
        is_memory_short: 3 * node.store.usage_of(Kind::Counter).bytes > node.config.memory,
    };
    node.absences.lock().restraint(facts)
}

/// One walk over the store. An error says why it has stopped.
struct Pass<'a> {
    node: &'a Node,
    restraint: Restraint,
    found: usize,
    folded: usize,
    searched: Duration,
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<(), String> {
        self.view()?;
        let mut keys = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let begun = Instant::now();
            let (found, next) = self.node.store.unfolded(from, self.restraint).map_err(|why| why.to_string())?;
            self.searched += begun.elapsed();
            if self.found == 0 && !found.is_empty() {
                // Each seal can leave a further share, so none is sent while a node refuses.
                self.ask_all(&[]).await?;
            }
            self.found += found.len();
            keys.extend(found);
            cursor = next;
            while keys.len() >= KEYS_MIN || cursor.is_none() && !keys.is_empty() {
                self.fold_some(&mut keys).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The view, if this host may fold.
    fn view(&self) -> Result<Arc<View>, String> {
        let view = self.node.view();
        if !self.node.holds_lease() || !self.node.table().is_lease_status_held() {
            return Err("this host has no lease".to_owned());
        }
        if view.members.iter().any(|member| member.phase == Phase::Leaving) || self.node.ownership.is_claiming() {
            return Err("slots are moving".to_owned());
        }
        consent(self.node).map(|()| view)
    }

    fn owns(&self, key: &KeyBuf) -> bool {
        self.node.table().owns(key.slot())
    }

    /// Folds some of `keys`, and removes them.
    async fn fold_some(&mut self, keys: &mut Vec<KeyBuf>) -> Result<(), String> {
        let store = &self.node.store;
        let view = self.view()?;
        let restraint = restraint_of(self.node);
        let begun = Instant::now();
        let mut folds = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(key) = keys.pop()
        {
            let fold = self.owns(&key).then(|| store.begin_fold(key, restraint)).flatten();
            bytes += fold.as_ref().map_or(0, |fold| weight(&fold.copy));
            folds.extend(fold);
        }
        let sealed = self.ask_all(&folds).await?;
        if self.view()?.epoch != view.epoch {
            return Err("the members have changed".to_owned());
        }
        let end = |fold: &&Fold| store.end_fold(fold, sealed.get(&fold.copy.key).map_or(&[], Vec::as_slice));
        self.folded += folds.iter().filter(|fold| self.owns(&fold.copy.key)).filter(end).count();
        note_fold(self.node);
        sleep(begun.elapsed().max(PAUSE_MIN)).await;
        Ok(())
    }

    /// Has every other node seal `folds`. Returns the shares of the counters in which any has more than this host.
    async fn ask_all(&self, folds: &[Fold]) -> Result<BTreeMap<KeyBuf, Vec<Share>>, String> {
        let mut asked = self.node.peers.asking();
        for member in self.view()?.others() {
            asked.ask(&member.info.node_id, Request::Seal(self.node.stamp(), folds.to_vec()), CHANGE_AGE_MAX);
        }
        let mut sealed: BTreeMap<KeyBuf, Vec<Share>> = BTreeMap::new();
        while let Some((node_id, answer)) = asked.next().await {
            let copies = match answer {
                Ok(Response::Page { copies, .. }) => copies,
                Ok(Response::Error(why)) => return Err(format!("{node_id}: {why}")),
                _ => return Err(format!("{node_id} does not answer")),
            };
            for copy in copies {
                sealed.entry(copy.key).or_default().extend(copy.state.body.shares().iter());
            }
        }
        Ok(sealed)
    }
}
