//! Tracks long absences: decides how long tombstones are kept, and finds out what a returning host has missed.
//!
//! Members keep tombstones for an absent member for a limited time. A host that had no quorum for nearly that long is
//! *isolated*: it may hold deleted keys whose tombstones are gone. When it meets members again, it asks whether they
//! stayed connected. If none did, as after a whole cluster was suspended, no delete was missed.
//!
//! A full memory shortens that time: see [`super::missed_deletes`].
//!
//! *Companions* are members that stayed with the isolated host or newly joined it. It asks only the other members, the
//! *strangers*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::membership::remember_ms;
use kv_net::cluster::{Member, Phase, View, Vote};
use kv_net::wire::message::{Request, Response};
use kv_store::config::{Config, SnapshotPath};
use kv_store::segment::position::NEVER_JOINED;
use kv_store::segment::table::Table;
use kv_store::store::TOMBSTONE_GRACE_MS;

use crate::gap::{Meanwhile, grace_margin_ms};
use crate::lifecycle::{Copies, Report, Round};
use crate::node::parts::{KeptBeside, Node};

/// How long a member may take to say whether it was away.
pub const ASK_TIMEOUT: Duration = Duration::from_millis(250);

/// Tracks the absence of this host and of other members.
pub struct Isolation {
    grace_short_ms: u64,
    grace_long_ms: u64,
    /// After this long without a quorum, the host is isolated.
    away_max_ms: u64,
    /// When a member was last away (coarse monotonic milliseconds).
    member_away_ms: u64,
    /// When [`Isolation::check`] last ran (milliseconds since boot).
    checked_ms: u64,
    /// When a host that has never had a quorum is isolated (milliseconds since boot). `None`: it has had no source.
    sourced_until_ms: Option<u64>,
    /// See [`Round::source_time`].
    pub source_time: u64,
    /// Since when this host is isolated, although its side is the only cluster (milliseconds since boot).
    sole_since_ms: Option<u64>,
    /// See [`Isolation::follow_voters`].
    is_outvoted: bool,
    companions: BTreeSet<String>,
    /// The eligible owners when this host last had a quorum, and the epoch of that view.
    last_members: BTreeSet<String>,
    epoch: u64,
}

impl Isolation {
    /// The state of a node that starts now.
    pub fn new(client: bool, grace_short_ms: u64, now_ms: u64, since_boot_ms: u64) -> Self {
        let remember_ms = remember_ms();
        Self {
            grace_short_ms,
            grace_long_ms: remember_ms.clamp(grace_short_ms, TOMBSTONE_GRACE_MS),
            away_max_ms: away_max_ms(client),
            member_away_ms: now_ms,
            checked_ms: since_boot_ms,
            sourced_until_ms: None,
            source_time: 0,
            sole_since_ms: None,
            is_outvoted: false,
            companions: BTreeSet::new(),
            last_members: BTreeSet::new(),
            epoch: 0,
        }
    }

    /// How long to keep tombstones. The long period lasts a while after a member returns, so that it can receive them.
    pub fn grace_ms(&mut self, anyone_away: bool, now_ms: u64) -> u64 {
        if anyone_away {
            self.member_away_ms = now_ms;
        }
        let quiet_ms = now_ms.saturating_sub(self.member_away_ms);
        if quiet_ms < self.grace_short_ms { self.grace_long_ms } else { self.grace_short_ms }
    }

    /// Marks the host as isolated if it was away too long. Returns the strangers, which it must ask before it exchanges
    /// data with them.
    pub fn check(&mut self, table: &Table, view: &View, copies: Copies, since_boot_ms: u64) -> Vec<String> {
        let was_paused = since_boot_ms.saturating_sub(self.checked_ms) >= self.away_max_ms / 2;
        self.checked_ms = since_boot_ms;
        let others = || view.members.iter().filter(|member| !member.is_me && !member.info.client);
        if self.is_outvoted {
            table.connected_ms.store(since_boot_ms, Ordering::Release);
        }
        let is_stale = self.sourced_until_ms.is_some_and(|until_ms| until_ms <= since_boot_ms);
        if (is_stale || is_away(table, self.away_max_ms, since_boot_ms)) && table.set_isolated(true) && !was_paused {
            self.companions = others().map(|member| member.info.node_id.clone()).collect();
        }
        if !table.is_isolated() {
            self.companions.clear();
            return Vec::new();
        }
        // A member that is judging its copies has the phase of a new host.
        let is_judging = copies == Copies::Isolated;
        if !is_judging {
            let joining = others().filter(|member| member.phase == Phase::Joining);
            self.companions.extend(joining.map(|member| member.info.node_id.clone()));
        }
        self.companions.retain(|node_id| view.member(node_id).is_some());
        let may_have_gone_on = |member: &&Member| is_judging || member.phase == Phase::Ready;
        let strangers = others().filter(may_have_gone_on).filter(|it| !self.companions.contains(&it.info.node_id));
        strangers.map(|member| member.info.node_id.clone()).collect()
    }

    /// Records that all strangers were isolated too. If the view has more than half of
    /// `last_members`, no other side can have kept a quorum, so the isolation ends as well.
    pub fn keep_copies(&mut self, table: &Table, view: &View, since_boot_ms: u64) {
        let here = self.last_members.iter().filter(|node_id| view.member(node_id).is_some()).count();
        if here * 2 > self.last_members.len() {
            table.connected_ms.store(since_boot_ms, Ordering::Release);
            table.set_isolated(false);
        }
    }

    /// What this host must remember if it keeps its copies now. A member that was isolated much earlier has missed deletes.
    pub(crate) fn kept_beside(&self, node: &Node, round: &Round<'_>) -> KeptBeside {
        let is_level =
            |it: &&Report<'_>| self.companions.contains(it.node_id) && !round.me.is_ahead_of(it.cluster_time);
        KeptBeside {
            members: round.others.iter().filter(is_level).map(|it| it.node_id.to_owned()).collect(),
            until_ms: node.store.clock().since_boot_ms() + grace_margin_ms(),
            forgotten_delete: node.store.forgotten_delete(),
        }
    }

    /// Asks the `strangers` whether they stayed connected.
    pub async fn ask(&mut self, node: &Arc<Node>, strangers: Vec<String>) -> Meanwhile {
        let mut asked = tokio::task::JoinSet::new();
        for node_id in strangers {
            let node = node.clone();
            asked.spawn(async move {
                let answer = node.peers.ask(&node_id, Request::WasConnected, ASK_TIMEOUT).await;
                (node_id, answer)
            });
        }
        let mut meanwhile = Meanwhile::Covered;
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((_, Ok(Response::WasConnected { connected: true, .. }))) => return Meanwhile::WentOn,
                Ok((node_id, Ok(Response::WasConnected { connected: false, .. }))) => {
                    self.companions.insert(node_id);
                }
                _ => meanwhile = Meanwhile::Unknown,
            }
        }
        meanwhile
    }

    /// When the sides of a failover meet, a whole quorum may lose its votes to the other side. Until this host is a voter
    /// again, that side lacks its writes. So a new cut must not isolate it.
    pub fn follow_voters(&mut self, node: &Node, vote: &Vote) {
        let before = node.peers.view();
        let is_out = |node_id: &str| vote.voters.iter().all(|voter| voter.node_id != node_id);
        let me = &before.me().info;
        let had_quorum = node.segment.table().holds_lease(node.now_ms()) && !me.client && !node.is_leaving();
        self.is_outvoted = is_out(&me.node_id) && (self.is_outvoted || had_quorum && before.voters.is_quorum(is_out));
    }

    /// Ends an isolation for which no stranger will come, as when dead hosts were forgotten and replaced. `is_sole`: this
    /// host has a quorum, and knows of no other side.
    pub fn end_without_strangers(&mut self, table: &Table, is_sole: bool, since_boot_ms: u64) {
        self.sole_since_ms = (is_sole && table.is_isolated()).then(|| self.sole_since_ms.unwrap_or(since_boot_ms));
        if self.sole_since_ms.is_some_and(|since_ms| since_boot_ms >= since_ms + self.away_max_ms) {
            table.set_isolated(false);
        }
    }

    /// Records that this host hears a quorum, unless it is isolated.
    pub fn note_connected(&mut self, table: &Table, view: &View, since_boot_ms: u64) {
        if !table.is_isolated() {
            table.connected_ms.store(since_boot_ms, Ordering::Release);
            self.sourced_until_ms = None;
            if self.epoch != view.epoch {
                self.epoch = view.epoch;
                self.last_members = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
            }
        }
    }

    /// The copies of a host that has never had a quorum are as old as those of its best source.
    pub fn note_sources(&mut self, table: &Table, round: &Round<'_>, since_boot_ms: u64) {
        if table.connected_ms.load(Ordering::Acquire) != 0 || round.me.wake.has_snapshot() {
            self.sourced_until_ms = None;
            return;
        }
        let until_ms = |source: &Report<'_>| match source {
            Report { is_isolated: true, .. } => since_boot_ms,
            Report { is_in_minority: false, .. } => since_boot_ms + self.away_max_ms,
            // It may be about to be isolated. Tombstones last a ninth longer than that.
            _ if source.has_data() => since_boot_ms + self.away_max_ms / 18,
            // Two new hosts must not vouch for each other.
            _ => self.sourced_until_ms.unwrap_or(since_boot_ms + self.away_max_ms),
        };
        let sources = || round.others.iter().filter(|other| other.phase != Phase::Joining);
        self.sourced_until_ms = sources().map(until_ms).max().or(self.sourced_until_ms);
        self.source_time = sources().map(|it| it.cluster_time).min().unwrap_or(self.source_time);
        // A source that has had its verdict can give this host one.
        for source in sources().filter(|it| it.is_running && !it.is_isolated && !round.me.is_ready()) {
            self.companions.remove(source.node_id);
        }
    }
}

/// A joining host that sees both sides takes no copy from the isolated members, until they have had their verdict.
pub fn note_stale(node: &Node, round: &Round<'_>) {
    let has_quorum = |it: &Report<'_>| it.is_ready() && !it.is_in_minority;
    let joins_cluster =
        round.me.phase == Phase::Joining && round.others.iter().any(|it| has_quorum(it) && !it.is_isolated);
    for other in &round.others {
        // A member that has a quorum may meet no stranger any more.
        let awaits_verdict = other.is_isolated && !has_quorum(other);
        let stays_stale = || !round.me.is_isolated && node.peers.is_stale(other.node_id);
        node.peers.set_stale(other.node_id, awaits_verdict && (joins_cluster || stays_stale()));
    }
}

/// Whether this host once had a quorum, and has had none for `away_max_ms`.
pub fn is_away(table: &Table, away_max_ms: u64, since_boot_ms: u64) -> bool {
    let connected_ms = table.connected_ms.load(Ordering::Acquire);
    connected_ms != 0 && since_boot_ms.saturating_sub(connected_ms) >= away_max_ms
}

/// See [`crate::lifecycle::Saved::has_left_long_ago`].
pub fn has_left_long_ago(node: &Node) -> bool {
    node.segment.annex().has_left.load(Ordering::Relaxed) != 0
        && !node.is_leaving()
        && is_away(node.segment.table(), grace_margin_ms(), node.store.clock().since_boot_ms())
}

/// The time without a quorum after which a host is isolated. It is shorter than tombstones are kept, because other
/// hosts' clocks and views differ. Members do not keep tombstones longer for an absent client.
pub fn away_max_ms(client: bool) -> u64 {
    let remember_ms = remember_ms();
    if client { grace_margin_ms() } else { remember_ms - remember_ms / 10 }
}

/// How long tombstones are kept while no member is away. Another host's snapshot can be one interval older than this one's.
pub fn grace_short_ms(config: &Config) -> u64 {
    let interval_s = if config.snapshot == SnapshotPath::Off { 0 } else { config.snapshot_interval_s };
    (2 * grace_margin_ms() + interval_s * 1_000).min(TOMBSTONE_GRACE_MS)
}

/// Serves [`Request::WasConnected`]: whether this host has stayed connected to its cluster while `asker` was away.
pub fn was_connected(node: &Node, asker: &str) -> bool {
    let (table, since_boot_ms) = (node.segment.table(), node.store.clock().since_boot_ms());
    let KeptBeside { members, until_ms, forgotten_delete } = &*node.kept_beside.lock();
    if members.contains(asker) && since_boot_ms < *until_ms && *forgotten_delete == node.store.forgotten_delete() {
        return false;
    }
    let client = node.peers.view().me().info.client;
    // Until it has joined again, a host without copies may only pass on another's answer. The asking host drops its own.
    let has_joined = node.position().cluster_time.load(Ordering::Relaxed) > NEVER_JOINED;
    (has_joined || !node.has_dropped_by_time.load(Ordering::Relaxed))
        && !table.is_isolated()
        && table.connected_ms.load(Ordering::Acquire) != 0
        && !is_away(table, away_max_ms(client), since_boot_ms)
}

#[cfg(test)]
mod tests {
    use kv_store::store::TOMBSTONE_GRACE_SHORT_MS;

    use kv_net::cluster::NodeInfo;
    use kv_net::cluster::{GossipPeer, GossipState, Membership};
    use kv_store::segment::Segment;

    use super::*;

    const AWAY: u64 = 600_000 - 60_000;

    fn peer(node_id: &str, phase: Phase) -> GossipPeer {
        let origin = u64::from(node_id.as_bytes()[0]);
        let address = ([127, 0, 0, 1], origin as u16).into();
        let (node_id, numbers) = (node_id.to_string(), Default::default());
        GossipPeer {
            info: NodeInfo { node_id, generation: 1, address, client: false, origin, voter_id: 1, protocol: 3 },
            phase,
            live: true,
            numbers,
            vote: Arc::default(),
        }
    }

    /// This node is "b".
    struct Host {
        segment: Arc<Segment>,
        membership: Membership,
        isolation: Isolation,
        copies: Copies,
    }

    impl Host {
        fn new() -> Self {
            let me = peer("b", Phase::Ready).info;
            let mut membership = Membership::new(me, true);
            membership.set_phase(Phase::Ready);
            Self {
                segment: Segment::create(4 << 20).unwrap(),
                membership,
                copies: Copies::Followed,
                isolation: Isolation::new(false, TOMBSTONE_GRACE_SHORT_MS, 0, 0),
            }
        }

        fn view(&mut self, others: &[(&str, Phase)], now: u64) -> Arc<View> {
            let peers = others.iter().map(|(node_id, phase)| peer(node_id, *phase)).collect();
            self.membership.observe(&GossipState { peers, heard_anyone: true, ..GossipState::default() }, now);
            for suspect in self.membership.suspects() {
                self.membership.ping(&suspect.node_id, false, now);
            }
            self.membership.view(now)
        }

        fn check(&mut self, others: &[(&str, Phase)], now: u64) -> Vec<String> {
            let view = self.view(others, now);
            self.isolation.check(self.segment.table(), &view, self.copies, now)
        }

        fn note_connected(&mut self, others: &[(&str, Phase)], now: u64) {
            let view = self.view(others, now);
            self.isolation.note_connected(self.segment.table(), &view, now);
        }

        fn is_isolated(&self) -> bool {
            self.segment.table().is_isolated()
        }
    }

    const A: (&str, Phase) = ("a", Phase::Ready);
    const C: (&str, Phase) = ("c", Phase::Ready);

    #[test]
    fn tombstones_are_kept_longer_during_and_just_after_an_absence() {
        let mut isolation = Isolation::new(false, TOMBSTONE_GRACE_SHORT_MS, 0, 0);
        assert_eq!(isolation.grace_ms(false, 0), TOMBSTONE_GRACE_MS, "others may be away that it has not met");
        assert_eq!(isolation.grace_ms(false, TOMBSTONE_GRACE_SHORT_MS), TOMBSTONE_GRACE_SHORT_MS);
        assert_eq!(isolation.grace_ms(true, 100_000), TOMBSTONE_GRACE_MS);
        assert_eq!(isolation.grace_ms(false, 159_999), TOMBSTONE_GRACE_MS);
        assert_eq!(isolation.grace_ms(false, 160_000), TOMBSTONE_GRACE_SHORT_MS);
    }

    #[test]
    fn a_new_or_briefly_absent_host_is_not_isolated() {
        let mut host = Host::new();
        assert!(host.check(&[A, C], AWAY).is_empty(), "it has just started");
        host.note_connected(&[A, C], AWAY);
        assert!(host.check(&[A, C], 2 * AWAY - 1).is_empty());
        assert!(!host.is_isolated());
    }

    #[test]
    fn after_a_long_pause_a_host_asks_every_member() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        assert_eq!(host.check(&[A, C], 1 + AWAY), ["a", "c"]);
        assert!(host.is_isolated());
    }

    #[test]
    fn after_a_long_partition_the_minority_asks_only_the_other_side() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        for second in 0..AWAY / 1_000 + 2 {
            assert!(host.check(&[C], second * 1_000).is_empty());
        }
        assert!(host.is_isolated());
        assert!(host.check(&[C, ("d", Phase::Joining)], AWAY + 5_000).is_empty(), "a new host is a companion");
        assert!(host.check(&[C, ("d", Phase::Ready)], AWAY + 6_000).is_empty());
        assert_eq!(host.check(&[A, C], AWAY + 7_000), ["a"]);
    }

    #[test]
    fn a_suspended_cluster_resumes_once_a_majority_is_back() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        assert_eq!(host.check(&[A], 1 + AWAY), ["a"]);
        host.copies = Copies::Isolated;
        // A member that is judging its copies too has the phase `Joining`.
        assert_eq!(host.check(&[("a", Phase::Joining)], 2 + AWAY), ["a"]);
        host.isolation.companions.insert("a".to_string());
        assert!(host.check(&[("a", Phase::Joining)], 3 + AWAY).is_empty());
        let view = host.view(&[("a", Phase::Joining)], 3 + AWAY);
        host.isolation.keep_copies(host.segment.table(), &view, 3 + AWAY);
        assert!(!host.is_isolated(), "two of three");
    }
}
