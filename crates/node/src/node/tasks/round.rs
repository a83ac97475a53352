//! Reads the facts of a round from gossip, the view and the segment.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::{GossipPeer, GossipState, Phase, View, has_name};
use kv_store::segment::position::WakeState;

use super::ejection::Ejection;
use crate::lifecycle::{Report, Round, Saved, Search, Successor};
use crate::node::history::position::{has_lost_ready_voter, lost_voters, own_report, reports};
use crate::node::history::separation::Separation;
use crate::node::parts::Node;
use crate::node::parts::members::lacks_keys;
use crate::parting::Parting;

/// `steady_ms`: for so long the members have been the same.
pub fn gather<'a>(
    node: &Node,
    gossip_state: &GossipState,
    view: &'a View,
    steady_ms: u64,
    ejection: &Ejection,
) -> Round<'a> {
    let position = node.position();
    let is_ready_member = |peer: &GossipPeer| !peer.info.client && peer.phase == Phase::Ready;
    let has_set = node.membership().vote().number != 0;
    let has_lost_time = node.meetings().has_lost_time;
    let mut round = Round {
        me: own_report(node, view),
        others: reports(node, gossip_state, view),
        is_client: node.me.client,
        search: Search {
            has_joined: view.joined,
            steady_rounds: steady_ms / node.config.gossip_interval_ms.max(1),
            seeds_heard: gossip_state.seeds_heard,
            is_seed_silent: gossip_state.seeds_silent,
            seeds_are_me: gossip_state.seeds_are_me,
            has_name: has_name(&node.config.join),
            is_greeted: gossip_state.peers.iter().any(is_ready_member),
        },
        saved: Saved {
            voters: node.annex().voters(),
            is_orderly: position.orderly.load(Relaxed) != 0,
            leased_at: position.leased_at.get(),
            successor: Successor::Unknown,
        },
        has_set,
        is_cut_off: !view.quorum && lost_voters(view).next().is_some(),
        is_behind: node.table().is_isolated(),
        has_lost_time,
        has_parted: false,
        holds_lease: node.holds_lease(),
        has_lost_ready_voter: has_lost_ready_voter(node, view),
        is_accused: ejection.is_ejected(),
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

/// The snapshots of two sides may be backups. They count only while no third host runs or is newer than both.
fn is_current(parting: &Parting, round: &Round<'_>) -> bool {
    let (rivals, rest): (Vec<&Report<'_>>, Vec<_>) = round.others.iter().partition(|it| parting.has(it.node_id));
    let newest = rivals.iter().map(|it| it.cluster_time).fold(round.me.cluster_time, u64::max);
    rivals.iter().any(|it| !it.wake.has_snapshot()) || !rest.iter().any(|it| it.is_running || it.is_ahead_of(newest))
}
