//! Keeps the host's [`ClusterPosition`] current, and exchanges it by gossip. See `docs/design/snapshots.md`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::{GossipHandle, GossipState, Member, Phase, View};
use kv_net::wire::message::Standing;
use kv_store::config::host_id;
use kv_store::record::Stamp;
use kv_store::segment::lineage::{Identity, Resumption};
use kv_store::segment::position::{ClusterPosition, NEVER_JOINED, WakeState};
use kv_store::store::TOMBSTONE_GRACE_MS;

use super::lineage::Follower;
use super::tombstones::grace_short_ms;
use crate::absences::Absences;
use crate::gap::grace_margin_ms;
use crate::lifecycle::{Copies, Report};
use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::{MINORITY, absent_words, peer_of};
use crate::node::parts::members::{lacks_keys, owns_slots, ready_others};

/// Gossip keys of a [`Report`]. Gossip keeps their order, so the last one shows that all have arrived.
const NUMBERS: [&str; 11] =
    ["cluster", "from", "leased", "at", "open", "run", "loaded", "wake", "runs", "tombstones", "time"];
/// So many of them are the lineage. They are not published until they differ from 0.
const OF_LINEAGE: usize = 7;
/// A new cluster starts at the time of its stamps, shifted by so many bits. So it is far ahead of every earlier cluster.
const FOUNDING_SHIFT: u32 = 20;

/// What this node says while it joins.
pub fn own_report<'a>(node: &Node, view: &'a View) -> Report<'a> {
    let lineage = node.lineage().get();
    Report {
        node_id: &view.me().info.node_id,
        phase: view.me().phase,
        wake: node.wake(),
        is_voter: view.voters.counts(&node.me.node_id),
        tombstones_ms: node.position().tombstones_ms.load(Relaxed),
        cluster_time: node.cluster_time(),
        identity: lineage.identity,
        resumption: lineage.resumption,
        ..Report::default()
    }
}

/// The reports of the other members of the view.
pub fn reports<'a>(node: &Node, gossip_state: &GossipState, view: &'a View) -> Vec<Report<'a>> {
    let report = |member: &'a Member| {
        let node_id = member.info.node_id.as_str();
        let peer = peer_of(gossip_state, member);
        let mut numbers = [None; NUMBERS.len()];
        // One pass takes less time than a search for each name.
        for (name, number) in peer.iter().flat_map(|peer| peer.numbers.iter()) {
            NUMBERS.iter().position(|it| it == name).inspect(|at| numbers[*at] = Some(*number));
        }
        let [.., runs, _, _] = numbers;
        let [identity, resumption @ .., loaded_at, wake, _, tombstones_ms, cluster_time] =
            numbers.map(Option::unwrap_or_default);
        let has_standing = Standing::is_in(member.info.protocol);
        Report {
            node_id,
            phase: member.phase,
            wake: WakeState::of(wake),
            is_running: member.is_ready() && runs != Some(0),
            has_slots: owns_slots(node, node_id),
            is_in_minority: peer.is_some_and(|peer| peer.numbers.get(MINORITY) == Some(&1)),
            has_standing,
            is_stale: has_standing && node.peers.is_stale(node_id),
            lacked_lease: has_standing && !node.meetings().following.contains(node_id),
            is_voter: view.voters.counts(node_id),
            is_reachable: node.peers.is_reachable(node_id),
            sends_batches: node.replicator.hears(&member.info),
            tombstones_ms,
            cluster_time,
            identity: Identity(identity),
            resumption: Resumption::of(resumption),
            loaded_at: Stamp::from_bits(loaded_at),
            has_forgotten_me: peer
                .is_some_and(|peer| Absences::of_words(absent_words(peer)).is_rival(&node.me.node_id)),
        }
    };
    view.other_members().map(report).collect()
}

/// What the copies of `member` are worth. `None`: gossip has not brought its report yet.
pub fn wake_of(gossip_state: &GossipState, member: &Member) -> Option<WakeState> {
    let [.., wake, _, _, last] = NUMBERS;
    let numbers = &peer_of(gossip_state, member)?.numbers;
    numbers.get(last).and(numbers.get(wake)).map(|number| WakeState::of(*number))
}

/// An upgrade from release 0.2.0 changes the node id of a host with a long name. A snapshot may still have the old id.
pub fn rename_voters(node: &Node, view: &View) {
    if node.wake() == WakeState::Awake {
        return;
    }
    let voters = node.annex().voters();
    let today = |voter: &String| {
        let mut node_ids = view.without_clients().map(|member| &member.info.node_id);
        let renamed = node_ids.find(|node_id| !view.has(voter) && host_id::was(node_id, voter));
        renamed.unwrap_or(voter).clone()
    };
    let renamed = voters.iter().map(today).collect();
    if voters != renamed {
        node.annex().set_voters(&renamed);
    }
}

/// Updates the position of a member. Times are coarse monotonic milliseconds.
pub struct Recorder {
    ticked_ms: u64,
    /// The node holds the lease, or held it when it began to leave.
    is_current: bool,
    /// For how much longer the tombstones stay frozen. A stop counts as a long time without the lease.
    frozen_for_ms: u64,
    /// The voters before this node began to leave.
    voters: BTreeSet<String>,
    follower: Follower,
    published: [Option<u64>; NUMBERS.len()],
    published_epoch: u64,
    /// How often the cluster time is published, and the smallest jump that needs a new snapshot.
    precision_ms: u64,
    grace_ms: u64,
}

impl Recorder {
    pub fn new(node: &Node) -> Self {
        Self {
            ticked_ms: node.now_ms(),
            is_current: false,
            frozen_for_ms: grace_short_ms(&node.config),
            voters: BTreeSet::new(),
            follower: Follower::default(),
            published: std::array::from_fn(|at| (at < OF_LINEAGE).then_some(0)),
            published_epoch: 0,
            precision_ms: grace_margin_ms() / 3,
            grace_ms: grace_short_ms(&node.config),
        }
    }

    /// Runs once in each round of the membership.
    pub async fn tick(&mut self, node: &Node, gossip: &dyn GossipHandle, view: &View, others: &[Report<'_>]) {
        self.follower.tick(node, view, others);
        if node.me.client {
            return;
        }
        if node.wake().has_snapshot() {
            // Gossip may still report a host that has died.
            for member in ready_others(view) {
                if node.peers.is_reachable(&member.info.node_id) {
                    node.annex().met_ready.insert(member.info.voter_id);
                }
            }
        }
        let now = node.now_ms();
        let elapsed_ms = now - std::mem::replace(&mut self.ticked_ms, now);
        let leaving = node.is_leaving();
        // The leave may have begun between the grant of the lease and this round.
        self.is_current = node.table().holds_lease(now) || leaving && self.is_current;
        self.is_current &= node.state().copies == Copies::Followed;
        self.freeze_tombstones(node.position(), elapsed_ms);
        if self.is_current {
            let has_jumped = self.advance(node, view, others, elapsed_ms.min(self.precision_ms));
            if self.record_voters(node, view, leaving) && !leaving || has_jumped {
                node.want_snapshot();
            }
        } else if leaving && node.has_rejoined() && node.hears_quorum() && ready_others(view).next().is_some() {
            // Its side has got a quorum during the leave, and goes on with the keys of its snapshot.
            self.record_voters(node, view, leaving);
        }
        self.publish(node, gossip, view.epoch).await;
    }

    /// Tombstones must last for a span of cluster time. So they get back the time in which that stood still.
    fn freeze_tombstones(&mut self, position: &ClusterPosition, elapsed_ms: u64) {
        if self.is_current {
            self.frozen_for_ms = self.frozen_for_ms.saturating_sub(elapsed_ms);
            if self.frozen_for_ms == 0 {
                position.frozen_until_ms.store(0, Relaxed);
            }
            return;
        }
        // A new tombstone may stand for an older one that it has replaced.
        position.frozen_until_ms.store(self.ticked_ms + TOMBSTONE_GRACE_MS, Relaxed);
        self.frozen_for_ms = (self.frozen_for_ms + elapsed_ms).min(self.grace_ms);
    }

    /// Advances the cluster time, and catches up with members whose keys this host has. Returns whether it jumped.
    fn advance(&self, node: &Node, view: &View, others: &[Report<'_>], elapsed_ms: u64) -> bool {
        let position = node.position();
        let now = node.stamp();
        let before = node.cluster_time();
        let is_new = before <= NEVER_JOINED;
        let in_sync = !lacks_keys(node, view);
        let theirs = others
            .iter()
            .filter(|other| is_new || in_sync && other.is_ready())
            .map(|other| other.cluster_time)
            .max()
            .unwrap_or(0);
        let founds = position.forced.swap(0, Relaxed) != 0 || is_new && theirs <= NEVER_JOINED;
        let time = before.saturating_add(elapsed_ms).max(if founds { now.wall_ms() << FOUNDING_SHIFT } else { theirs });
        position.cluster_time.store(time, Relaxed);
        // A full memory may have evicted later tombstones than the sweep would.
        let unbroken_ms = now.ms_since(node.store.forgotten_delete());
        position.tombstones_ms.store(self.tombstones_max_ms().min(unbroken_ms), Relaxed);
        // A leaving node may have been cut off since. No quorum has what it has written then.
        if !node.is_leaving() || node.hears_quorum() {
            position.leased_at.set(now);
        }
        time - before > self.precision_ms
    }

    /// The span of tombstones that this host vouches for if it has evicted none.
    fn tombstones_max_ms(&self) -> u64 {
        self.grace_ms - 3 * self.precision_ms
    }

    /// Records the hosts that may go on after this one. Returns whether they have changed.
    fn record_voters(&mut self, node: &Node, view: &View, leaving: bool) -> bool {
        let membership = node.membership();
        let mut voters = view.voters.names();
        if !leaving {
            voters.retain(|voter| membership.last_phase(voter) != Some(Phase::Gone));
            // The other side of a failover has removed this host. Its set does not say who has this side's keys.
            let me = &node.me.node_id;
            if voters == self.voters || self.voters.contains(me) && !voters.contains(me) {
                return false;
            }
            self.voters.clone_from(&voters);
        } else if node.is_closing() {
            // Once this node is gone, the others no longer wait for it after a stop. So it must wait for them.
            return false;
        } else if ready_others(view).next().is_some() {
            voters.retain(|voter| !view.is_me(voter) && !membership.last_phase(voter).is_some_and(Phase::leaves));
            voters.extend(view.owners_eligible().iter().map(|member| member.info.node_id.clone()));
        } else {
            voters.clone_from(&self.voters);
        }
        if voters != node.annex().voters() {
            node.annex().set_voters(&voters);
        }
        true
    }

    async fn publish(&mut self, node: &Node, gossip: &dyn GossipHandle, epoch: u64) {
        let position = node.position();
        let runs = self.is_current && node.peers.holds_any();
        let mut time = node.cluster_time();
        let is_news = !self.is_current || std::mem::replace(&mut self.published_epoch, epoch) != epoch;
        if let [.., Some(last)] = self.published
            && !is_news
            && time.abs_diff(last) < self.precision_ms
        {
            time = last;
        }
        let mut tombstones_ms = position.tombstones_ms.load(Relaxed);
        if self.is_current && tombstones_ms < self.tombstones_max_ms() {
            // The published time may be a step behind. Whole steps also keep the number from changing in each round.
            tombstones_ms = (tombstones_ms / self.precision_ms.max(1)).saturating_sub(1) * self.precision_ms;
        }
        let lineage = node.lineage().get();
        let of_lineage = [lineage.identity.0].into_iter().chain(lineage.resumption.words());
        let loaded_at = position.loaded_at.get().to_bits();
        let values = of_lineage.chain([loaded_at, position.wake() as u64, runs.into(), tombstones_ms, time]);
        for ((name, value), published) in NUMBERS.into_iter().zip(values).zip(&mut self.published) {
            if published.replace(value) != Some(value) {
                gossip.set_number(name, value).await;
            }
        }
    }
}
