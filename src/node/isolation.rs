//! Long isolation: how long tombstones stay, and when a node drops its copies.
//!
//! Members remember an absent member for a limited time, and keep tombstones for it. A host that has had no quorum for
//! nearly that long is *isolated*: its keys may have been deleted without a trace. When it meets members, it stops
//! serving and asks them. If one was connected all along, the host drops its copies. If none was, as after a suspend of
//! the whole cluster, no delete was missed and all keep their copies. It need not ask its *companions*: members that
//! were with it all along or have joined it since.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::gossip_numbers::ISOLATED;
use super::parts::Node;
use crate::cluster::membership::remember_ms;
use crate::cluster::{GossipHandle, Member, Phase, View};
use crate::config::testing_number;
use crate::segment::table::{NodeState, Owner, SLOTS, Table};
use crate::store::{TOMBSTONE_GRACE_MS, TOMBSTONE_GRACE_SHORT_MS};
use crate::wire::message::{Request, Response};

/// How long a member may take to say whether it was away.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

/// See the module's description.
pub(super) struct Isolation {
    grace_short_ms: u64,
    grace_long_ms: u64,
    /// A host without a quorum for this long is isolated.
    away_max_ms: u64,
    /// When a member was last away (coarse monotonic milliseconds).
    member_away_ms: u64,
    /// When this was last looked at (milliseconds since boot).
    looked_ms: u64,
    companions: BTreeSet<String>,
    /// Members that could own slots when this host was last together with them, and the view they were in.
    settled: BTreeSet<String>,
    epoch: u64,
    /// It has met others and asks them.
    still: bool,
    /// The shares that were kept over a reset still need confirmation.
    confirming: bool,
}

impl Isolation {
    /// Of a node that starts now.
    pub(super) fn new(client: bool, now_ms: u64, since_boot_ms: u64) -> Self {
        let grace_short_ms = testing_number("EPHPM_KV_TEST_GRACE_MS").unwrap_or(TOMBSTONE_GRACE_SHORT_MS);
        let remember_ms = remember_ms();
        Self {
            grace_short_ms,
            grace_long_ms: remember_ms.clamp(grace_short_ms, TOMBSTONE_GRACE_MS),
            away_max_ms: away_max_ms(client),
            member_away_ms: now_ms,
            looked_ms: since_boot_ms,
            companions: BTreeSet::new(),
            settled: BTreeSet::new(),
            epoch: 0,
            still: false,
            confirming: false,
        }
    }

    /// How long tombstones stay. A member that has just returned gets time to pull them.
    pub(super) fn grace_ms(&mut self, anyone_away: bool, now_ms: u64) -> u64 {
        if anyone_away {
            self.member_away_ms = now_ms;
        }
        let quiet_ms = now_ms.saturating_sub(self.member_away_ms);
        if quiet_ms < self.grace_short_ms { self.grace_long_ms } else { self.grace_short_ms }
    }

    /// Looks at the others: those to be asked whether they have been with the cluster all along, before anything is
    /// exchanged with them.
    pub(super) fn look(&mut self, table: &Table, view: &View, since_boot_ms: u64) -> Vec<String> {
        let stood_still = since_boot_ms.saturating_sub(self.looked_ms) >= self.away_max_ms / 2;
        self.looked_ms = since_boot_ms;
        let others = || view.members.iter().filter(|member| !member.is_me && !member.info.client);
        if is_away(table, self.away_max_ms, since_boot_ms) && table.set_isolated(true) && !stood_still {
            self.companions = others().map(|member| member.info.node_id.clone()).collect();
        }
        if !table.is_isolated() {
            return Vec::new();
        }
        if !self.still {
            let joining = others().filter(|member| member.phase == Phase::Joining);
            self.companions.extend(joining.map(|member| member.info.node_id.clone()));
        }
        self.companions.retain(|node_id| view.member(node_id).is_some());
        let strangers = others().filter(|member| self.is_stranger(member));
        strangers.map(|member| member.info.node_id.clone()).collect()
    }

    /// No member is left to ask: the host has met only isolated members. If they are more than half of its last
    /// cluster, no other side can have had a quorum.
    fn go_on(&mut self, table: &Table, view: &View, since_boot_ms: u64) {
        let here = self.settled.iter().filter(|node_id| view.member(node_id).is_some()).count();
        if here * 2 > self.settled.len() {
            table.connected_ms.store(since_boot_ms, Ordering::Release);
            table.set_isolated(false);
        }
        self.still = false;
    }

    /// Whether this node may not become ready yet.
    pub(super) fn keeps_still(&self) -> bool {
        self.still
    }

    fn is_stranger(&self, member: &Member) -> bool {
        (member.phase == Phase::Ready || self.still) && !self.companions.contains(&member.info.node_id)
    }

    /// This host holds the lease.
    pub(super) fn note_connected(&mut self, table: &Table, view: &View, since_boot_ms: u64) {
        if !table.is_isolated() {
            table.connected_ms.store(since_boot_ms, Ordering::Release);
            if self.epoch != view.epoch {
                self.epoch = view.epoch;
                self.settled = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
            }
        }
    }

    /// A new host becomes a member. It is isolated if all members that it joins are.
    pub(super) fn joined(&mut self, table: &Table, view: &View, is_isolated: impl Fn(&str) -> bool) {
        let ready = || view.members.iter().filter(|m| !m.is_me && !m.info.client && m.phase == Phase::Ready);
        let fresh = table.connected_ms.load(Ordering::Acquire) == 0;
        if fresh && ready().next().is_some() && ready().all(|member| is_isolated(&member.info.node_id)) {
            table.set_isolated(true);
            self.companions = ready().map(|member| member.info.node_id.clone()).collect();
        }
    }
}

fn is_away(table: &Table, away_max_ms: u64, since_boot_ms: u64) -> bool {
    let connected_ms = table.connected_ms.load(Ordering::Acquire);
    connected_ms != 0 && since_boot_ms.saturating_sub(connected_ms) >= away_max_ms
}

/// The time after which a host is isolated. No member keeps tombstones for clients. The margin covers clock drift and
/// gossip delay.
fn away_max_ms(client: bool) -> u64 {
    let grace_short_ms = testing_number("EPHPM_KV_TEST_GRACE_MS").unwrap_or(TOMBSTONE_GRACE_SHORT_MS);
    let remember_ms = remember_ms();
    if client { grace_short_ms / 2 } else { remember_ms - remember_ms / 10 }
}

/// Whether this host was connected to its cluster all along.
pub(super) fn was_connected(node: &Node) -> bool {
    let (table, since_boot_ms) = (node.segment.table(), node.store.clock().since_boot_ms());
    let client = node.peers.view().me().info.client;
    !table.is_isolated()
        && table.connected_ms.load(Ordering::Acquire) != 0
        && !is_away(table, away_max_ms(client), since_boot_ms)
}

/// An isolated host has met `strangers`. It asks them, and drops its copies if one of them was connected all along.
pub(super) async fn ask_strangers(
    node: &Arc<Node>,
    gossip: &dyn GossipHandle,
    isolation: &mut Isolation,
    strangers: Vec<String>,
) {
    if !std::mem::replace(&mut isolation.still, true) {
        stop_serving(node, gossip).await;
    }
    let mut asked = tokio::task::JoinSet::new();
    for node_id in strangers {
        let node = node.clone();
        asked.spawn(async move {
            let answer = node.peers.ask(&node_id, Request::WasConnected, ASK_TIMEOUT).await;
            (node_id, answer)
        });
    }
    let mut all_isolated = true;
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((_, Ok(Response::WasConnected { connected: true }))) => {
                return drop_copies(node, gossip, isolation).await;
            }
            Ok((node_id, Ok(Response::WasConnected { connected: false }))) => {
                isolation.companions.insert(node_id);
            }
            _ => all_isolated = false,
        }
    }
    if all_isolated {
        tracing::info!("all members were isolated for a long time: keeping the copies");
        isolation.go_on(node.segment.table(), &node.peers.view(), node.store.clock().since_boot_ms());
        node.replicator.open();
    }
}

/// Becomes a joining node again, which owns nothing and serves no pulls.
async fn stop_serving(node: &Arc<Node>, gossip: &dyn GossipHandle) {
    let table = node.segment.table();
    table.lease_until_ms.store(0, Ordering::Release);
    let view = {
        let mut membership = node.membership.lock();
        membership.set_phase(Phase::Joining);
        membership.view(node.now_ms())
    };
    table.set_state(
        NodeState::Joining,
        "reconnected after a long isolation: asking whether the other members stayed connected",
    );
    let before = node.peers.view();
    node.replicator.close();
    // Reads of others' keys are theirs to answer until everything has been pulled again.
    table.dropped_copy();
    node.ownership.set_view(&before, &view);
    for slot in 0..SLOTS as u16 {
        table.set_owner(slot, Owner::Nobody, table.term(slot));
    }
    node.peers.set_view(view);
    node.replicator.set_view();
    gossip.set_phase(Phase::Joining).await;
}

/// Drops the copies, whose keys may have been deleted, and catches up as a new node does.
async fn drop_copies(node: &Arc<Node>, gossip: &dyn GossipHandle, isolation: &mut Isolation) {
    let table = node.segment.table();
    tracing::warn!("isolated for so long that deletes were missed: dropping all copies and pulling them again");
    let mut page = Some(0);
    while let Some(from) = page {
        page = node.store.forget_copies(from);
        tokio::task::yield_now().await;
    }
    node.replicator.start_over();
    node.replicator.open();
    isolation.companions.clear();
    (isolation.still, isolation.confirming) = (false, true);
    table.connected_ms.store(node.store.clock().since_boot_ms(), Ordering::Release);
    table.set_isolated(false);
    gossip.set_number(ISOLATED, 0).await;
}

/// After a reset and before the node is ready: drops its shares of incarnations that have ended.
pub(super) async fn confirm(node: &Arc<Node>, isolation: &mut Isolation) {
    let mut page = std::mem::take(&mut isolation.confirming).then_some(0);
    while let Some(from) = page {
        page = node.store.end_unconfirmed(from);
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NodeInfo;
    use crate::cluster::{GossipPeer, Membership, Snapshot};
    use crate::segment::Segment;

    const AWAY: u64 = 600_000 - 60_000;

    fn peer(node_id: &str, phase: Phase) -> GossipPeer {
        let origin = u64::from(node_id.as_bytes()[0]);
        let address = ([127, 0, 0, 1], origin as u16).into();
        let (node_id, numbers) = (node_id.to_string(), Default::default());
        GossipPeer {
            info: NodeInfo { node_id, generation: 1, address, client: false, origin, protocol: 1 },
            phase,
            live: true,
            numbers,
            vote: None,
        }
    }

    /// This node is "b".
    struct Host {
        segment: Arc<Segment>,
        membership: Membership,
        isolation: Isolation,
    }

    impl Host {
        fn new() -> Self {
            let me = peer("b", Phase::Ready).info;
            let mut membership = Membership::new(me, true);
            membership.set_phase(Phase::Ready);
            Self { segment: Segment::create(4 << 20).unwrap(), membership, isolation: Isolation::new(false, 0, 0) }
        }

        fn view(&mut self, others: &[(&str, Phase)], now: u64) -> Arc<View> {
            let peers = others.iter().map(|(node_id, phase)| peer(node_id, *phase)).collect();
            self.membership.observe(&Snapshot { peers, heard_anyone: true, ..Snapshot::default() }, now);
            for suspect in self.membership.suspects() {
                self.membership.ping(&suspect.node_id, false, now);
            }
            self.membership.view(now)
        }

        fn look(&mut self, others: &[(&str, Phase)], now: u64) -> Vec<String> {
            let view = self.view(others, now);
            self.isolation.look(self.segment.table(), &view, now)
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
    fn tombstones_are_kept_while_somebody_is_away_and_until_it_has_taken_them() {
        let mut isolation = Isolation::new(false, 0, 0);
        assert_eq!(isolation.grace_ms(false, 0), TOMBSTONE_GRACE_MS, "others may be away that it has not met");
        assert_eq!(isolation.grace_ms(false, TOMBSTONE_GRACE_SHORT_MS), TOMBSTONE_GRACE_SHORT_MS);
        assert_eq!(isolation.grace_ms(true, 100_000), TOMBSTONE_GRACE_MS);
        assert_eq!(isolation.grace_ms(false, 159_999), TOMBSTONE_GRACE_MS);
        assert_eq!(isolation.grace_ms(false, 160_000), TOMBSTONE_GRACE_SHORT_MS);
    }

    #[test]
    fn a_short_absence_and_one_that_never_was_together_ask_nobody() {
        let mut host = Host::new();
        assert!(host.look(&[A, C], AWAY).is_empty(), "it has just started");
        host.note_connected(&[A, C], AWAY);
        assert!(host.look(&[A, C], 2 * AWAY - 1).is_empty());
        assert!(!host.is_isolated());
    }

    #[test]
    fn one_that_stood_still_asks_all_that_it_sees() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        assert_eq!(host.look(&[A, C], 1 + AWAY), ["a", "c"]);
        assert!(host.is_isolated());
    }

    #[test]
    fn one_on_a_smaller_side_asks_those_that_it_has_not_seen_all_along() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        for second in 0..AWAY / 1_000 + 2 {
            assert!(host.look(&[C], second * 1_000).is_empty());
        }
        assert!(host.is_isolated());
        assert!(host.look(&[C, ("d", Phase::Joining)], AWAY + 5_000).is_empty(), "it joins them anew");
        assert!(host.look(&[C, ("d", Phase::Ready)], AWAY + 6_000).is_empty());
        assert_eq!(host.look(&[A, C], AWAY + 7_000), ["a"]);
    }

    #[test]
    fn a_cluster_that_slept_goes_on_once_most_of_it_is_there() {
        let mut host = Host::new();
        host.note_connected(&[A, C], 1);
        assert_eq!(host.look(&[A], 1 + AWAY), ["a"]);
        host.isolation.still = true;
        // Those that keep still, too, have become joining ones.
        assert_eq!(host.look(&[("a", Phase::Joining)], 2 + AWAY), ["a"]);
        host.isolation.companions.insert("a".to_string());
        assert!(host.look(&[("a", Phase::Joining)], 3 + AWAY).is_empty());
        let view = host.view(&[("a", Phase::Joining)], 3 + AWAY);
        host.isolation.go_on(host.segment.table(), &view, 3 + AWAY);
        assert!(!host.is_isolated() && !host.isolation.keeps_still(), "two of three");
    }
}
