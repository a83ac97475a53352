//! Brings a host that has loaded a snapshot back into its cluster. See `docs/design/snapshots.md`.
//!
//! If the cluster runs, the host drops its copies. Otherwise the host with the newest snapshot waits for a quorum of
//! its voters. Then the hosts merge their copies, except those that are older than the newest host's tombstones.
//! A host whose snapshot is newer than those from which the cluster resumed merges it: see [`super::fork`].

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use kv_net::cluster::{GossipHandle, Phase, View, Voters};
use kv_store::config::host_id;
use kv_store::record::{Stamp, Term};
use kv_store::segment::lineage::Lineage;
use kv_store::segment::position::{NEVER_JOINED, WakeState};
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::snapshot::Keep;
use kv_store::store::{Applied, COMPACTION_KEPT_S, Inherited};

use super::fork::{self, CLOCKS_APART_MS};
use super::isolation::{away_max_ms, end_unconfirmed, enter_quarantine, forget_copies};
use super::position::Report;
use super::snapshots::keep_copies;
use super::{Node, lineage};
use crate::ownership::term::{self, Occasion};

/// Why a host does not join yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WaitsFor {
    #[error("waiting for hosts that may have newer data; answers are degraded (ephpm_kv_forget() removes dead hosts; missing: {})", .0.join(", "))]
    Voters(Vec<String>),
    #[error("{0} has the newest snapshot and waits for more hosts; answers are degraded")]
    Newest(String),
}

/// Keeps or drops the copies, as soon as the reports allow. Runs before the node connects to new members of `view`.
/// `is_searching`: gossip may still bring a running cluster. Returns whether the view has changed.
pub(super) async fn decide(
    node: &Arc<Node>,
    gossip: &dyn GossipHandle,
    view: &View,
    others: &[Report<'_>],
    is_searching: bool,
) -> bool {
    let (position, table) = (node.position(), node.segment.table());
    if position.wake() != WakeState::Awake {
        rename_voters(node, view);
    }
    let me = Report::own(node, view);
    let is_waiting = me.wake == WakeState::Waiting && !view.me().info.client;
    let resumer = is_waiting.then(|| fork::resumer(node, &me, others)).flatten();
    if let Some(resumer) = resumer.filter(|resumer| fork::can_merge(node, &me, resumer, others)) {
        let waits = resumer.wake == WakeState::Waiting;
        *node.waits_for.lock() = waits.then(|| WaitsFor::Newest(resumer.node_id.to_owned()));
        if !waits {
            change_terms(node, |_| Term::NONE);
            fork::begin(node, &me, resumer).await;
        }
        return false;
    }
    let has_more = resumer.is_some_and(|resumer| fork::is_far_ahead(&me, resumer));
    // Hosts of an earlier run merge their snapshots when this host has resumed.
    let follows = |it: &Report<'_>| it.wake == WakeState::Merging || !it.is_ready && fork::precedes(node, it, &me);
    let (followers, rivals): (Vec<Report<'_>>, Vec<Report<'_>>) =
        others.iter().partition(|other| me.wake.has_snapshot() && follows(other));
    let is_ahead = |other: &Report<'_>| other.is_ahead_of(me.cluster_time);
    let newest = rivals.iter().max_by_key(|other| (other.cluster_time, other.node_id));
    let newer = newest.filter(|it| (it.cluster_time, it.node_id) > (me.cluster_time, me.node_id));
    // Gossip may still report a host that has stopped. Only its batches prove that it runs.
    let sends = |it: &Report<'_>| view.member(it.node_id).is_some_and(|member| node.replicator.hears(&member.info));
    let cluster_runs = others.iter().any(|other| other.is_running && sends(other));
    let is_unclear = others.iter().any(|other| other.is_ready && !sends(other));
    let has_source = others.iter().any(|other| other.is_ready || other.wake.has_snapshot());
    let waits_for = match (newer, position.wake()) {
        _ if cluster_runs || view.me().info.client || view.me().phase != Phase::Joining => None,
        (Some(newer), _) if newer.wake == WakeState::Waiting => Some(WaitsFor::Newest(newer.node_id.to_owned())),
        (None, WakeState::Waiting) => missing_voters(node, view, others),
        // The hosts for which it dropped its copies have stopped. An empty cluster would make them drop theirs.
        (_, WakeState::Dropped) if !has_source => missing_voters(node, view, others),
        _ => None,
    };

    let waits = waits_for.is_some()
        || !cluster_runs && (is_unclear || view.me().info.client || newer.is_some_and(|it| it.is_leaving));
    *node.waits_for.lock() = waits_for;
    match position.wake() {
        WakeState::Waiting if waits => {}
        WakeState::Waiting if cluster_runs || resumer.is_some() => drop_copies(node, others, has_more).await,
        WakeState::Waiting | WakeState::Kept if rivals.iter().any(is_ahead) => drop_copies(node, others, false).await,
        WakeState::Merging if !has_source => {
            position.set_wake(WakeState::Waiting);
            node.replicator.close();
        }
        // Only a waiting host can merge its snapshot into a cluster that has gone on without it.
        WakeState::Waiting if is_searching => {}
        WakeState::Waiting => {
            lineage::resume(node, &rivals, !followers.is_empty());
            position.set_wake(WakeState::Kept);
            node.replicator.open();
        }
        WakeState::Kept if position.voters().contains(&view.me().info.node_id) => node.membership.lock().start_alone(),
        WakeState::Awake if table.is_isolated() && others.iter().any(|it| it.wake.has_snapshot() && is_ahead(it)) => {
            enter_quarantine(node, gossip).await;
            drop_copies(node, others, false).await;
            table.connected_ms.store(0, Release);
            table.set_isolated(false);
            return true;
        }
        WakeState::Awake if was_last(node, view) => node.membership.lock().start_alone(),
        WakeState::Awake | WakeState::Kept | WakeState::Dropped | WakeState::Merging => {}
    }
    false
}

/// Whether this host keeps the snapshot of a cluster. One from before the founding says nothing about the other hosts.
pub(super) fn resumes(node: &Node) -> bool {
    node.position().wake() == WakeState::Kept && node.position().cluster_time.load(Relaxed) > NEVER_JOINED
}

/// Whether this node is joining, and all other voters had left before the previous node of its segment ended. Then no
/// other host has gone on, and this one need not wait for a seed.
pub(super) fn was_last(node: &Node, view: &View) -> bool {
    let (position, me) = (node.position(), view.me());
    let is_restarting = me.phase == Phase::Joining && !me.info.client && position.wake() == WakeState::Awake;
    is_restarting && position.voters().iter().eq([&me.info.node_id])
}

/// Ends the waking of a node that has caught up with the ready members. `false`: it must not become ready yet.
pub(super) async fn finish(node: &Node, others: &[Report<'_>]) -> bool {
    let (wake, founds) = (node.position().wake(), !others.iter().any(|other| other.is_ready));
    // A host without data leaves the founding to those with data.
    let yields = founds && wake != WakeState::Kept && others.iter().any(|other| other.wake.has_snapshot());
    let has_data = wake == WakeState::Awake && node.position().cluster_time.load(Relaxed) > NEVER_JOINED;
    if wake == WakeState::Waiting || node.waits_for.lock().is_some() || yields && !has_data {
        return false;
    }
    if wake == WakeState::Merging {
        // Of two diverged writes over one copy the first wins, so the newest snapshot goes first.
        let own_time = node.position().cluster_time.load(Relaxed);
        let is_newer =
            |it: &Report<'_>| matches!(it.wake, WakeState::Waiting | WakeState::Merging) && it.cluster_time > own_time;
        if founds || others.iter().any(is_newer) {
            return false;
        }
        if fetch_unconfirmed(node, others, true).await.is_none() || fork::end(node, others).await.is_none() {
            return false;
        }
    } else if wake == WakeState::Dropped && node.store.stats().pending != 0 {
        if fetch_unconfirmed(node, others, false).await.is_none() {
            return false;
        }
        end_unconfirmed(node).await;
    } else if wake == WakeState::Kept && founds {
        change_terms(node, |known| term::choose(Occasion::Resumption, known));
    }
    node.position().set_wake(WakeState::Awake);
    true
}

/// Asks the members for the keys of kept shares that no pull has brought: their slots may have no owner yet. `None`: a
/// member has not answered, or the store is busy.
async fn fetch_unconfirmed(node: &Node, others: &[Report<'_>], is_merging: bool) -> Option<()> {
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let unconfirmed;
        (unconfirmed, cursor) = node.store.unconfirmed_keys(from, is_merging).ok()?;
        for other in others.iter().filter(|other| other.is_ready || other.wake == WakeState::Kept) {
            let mut keys = unconfirmed.clone();
            while !keys.is_empty() {
                let copies = node.peers.fetch(other.node_id, &mut keys, false).await?;
                if copies.iter().any(|copy| node.store.apply_copy(copy, false) == Applied::Busy) {
                    return None;
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Some(())
}

/// An upgrade from release 0.2.0 changes the node id of a host with a long name. A snapshot may still have the old id.
fn rename_voters(node: &Node, view: &View) {
    let voters = node.position().voters();
    let members = || view.members.iter().filter(|member| !member.info.client).map(|member| &member.info.node_id);
    let today = |voter: &String| {
        let renamed = members().find(|node_id| view.member(voter).is_none() && host_id::was(node_id, voter));
        renamed.unwrap_or(voter).clone()
    };
    let renamed = voters.iter().map(today).collect();
    if voters != renamed {
        node.position().set_voters(&renamed);
    }
}

/// The voters that this host must wait for.
pub(super) fn missing_voters(node: &Node, view: &View, others: &[Report<'_>]) -> Option<WaitsFor> {
    let voters = node.position().voters();
    let report = |voter: &str| others.iter().find(|other| other.node_id == voter && node.peers.is_reachable(voter));
    let missing: Vec<String> =
        voters.iter().filter(|voter| !view.is_me(voter) && report(voter).is_none()).cloned().collect();
    let has_data = |voter: &str| view.is_me(voter) || report(voter).is_some_and(|it| it.cluster_time > NEVER_JOINED);
    let is_quorum = if node.position().orderly.load(Relaxed) != 0 {
        voters.iter().cloned().collect::<Voters>().is_quorum(has_data)
    } else {
        // After a crash, the other half may have confirmed writes that the snapshots of this half lack.
        2 * voters.iter().filter(|voter| has_data(voter)).count() > voters.len()
    };
    // A large value is only on its owner and its replicas.
    let has_all = is_quorum && missing.len() <= node.config.replicas as usize;
    (!has_all && !missing.is_empty()).then_some(WaitsFor::Voters(missing))
}

/// Drops everything but undelivered shares and diverged writes, and pulls as a new host does. `has_more`: the snapshot has
/// writes that the cluster lacks.
async fn drop_copies(node: &Arc<Node>, others: &[Report<'_>], has_more: bool) {
    let position = node.position();
    let (own_time, leased_at) = (position.cluster_time.load(Relaxed), position.leased_at.get());
    let stopped_ms = node.store.clock().wall_ms().saturating_sub(leased_at.wall_ms());
    let newest = others.iter().map(|other| other.cluster_time).filter(|time| *time > NEVER_JOINED).max();
    let missed_ms = newest.map_or(stopped_ms, |time| time.saturating_sub(own_time));
    let identity = node.lineage().get().identity;
    let is_anew = own_time > NEVER_JOINED && missed_ms > stopped_ms + CLOCKS_APART_MS
        || others.iter().any(|other| other.is_ready && other.identity.is_foreign(identity));
    if !position.wake().has_snapshot() {
        tracing::warn!("isolated for so long that deletes were missed: dropping all copies and pulling them again");
    } else if has_more {
        tracing::warn!(
            "the cluster has resumed from older snapshots than this host's, which cannot be merged any more"
        );
    } else if is_anew {
        tracing::warn!(
            "the cluster has begun anew without this host: pulling its keys, and keeping the snapshot as a rejected file"
        );
    } else {
        tracing::info!("other hosts have newer data than the snapshot: pulling their keys");
    }
    let is_ordinary = position.wake().has_snapshot() && !has_more && !is_anew;
    if own_time > NEVER_JOINED {
        keep_copies(node, if is_ordinary { Keep::Dropped } else { Keep::Rejected }).await;
    }
    if !is_ordinary {
        node.segment.annex().snapshot.wanted.store(1, Relaxed);
    }
    // After a crash, the owners may already have these writes, and only tombstones would show that they were deleted
    // since. After an orderly stop they have only an older amount, which they recognise until its compaction record ends.
    let is_remembered = leased_at == Stamp::NONE || stopped_ms < COMPACTION_KEPT_S * 1_000 + away_max_ms(false);
    let may_deliver = missed_ms < away_max_ms(false) || position.orderly.load(Relaxed) != 0 && is_remembered;
    let inherited = Inherited {
        origins: position.predecessors(),
        expired: !may_deliver,
        loaded_at: position.loaded_at.get(),
        leased_at,
    };
    // From here on, a snapshot of this host is no source of data.
    node.lineage().set(Lineage::default());
    position.cluster_time.store(NEVER_JOINED, Relaxed);
    position.set_voters(&others.iter().map(|other| other.node_id.to_owned()).collect());
    node.replicator.close();
    change_terms(node, |_| Term::NONE);
    forget_copies(node, &if position.wake().has_snapshot() { inherited } else { Inherited::default() }).await;
    position.set_wake(WakeState::Dropped);
}

/// Changes the terms of the slots without an owner.
fn change_terms(node: &Node, change: impl Fn(Term) -> Term) {
    let table = node.segment.table();
    for slot in (0..SLOTS as u16).filter(|slot| table.owner(*slot) == Owner::Nobody) {
        table.set_owner(slot, Owner::Nobody, change(table.term(slot)));
    }
}

/// Stops waiting for these hosts, because an operator knows that they are dead. `None`: this host does not wait.
pub(super) fn forget(node: &Node, node_ids: &[String]) -> Option<Result<(), String>> {
    let missing = match node.waits_for.lock().clone()? {
        WaitsFor::Newest(node_id) => return Some(Err(format!("{node_id:?} has the newest snapshot: call it there"))),
        WaitsFor::Voters(missing) => missing,
    };
    if let Some(node_id) = node_ids.iter().find(|node_id| !missing.contains(node_id)) {
        return Some(Err(format!("{node_id:?} is not a voter; the missing voters are {missing:?}")));
    }
    let mut voters = node.position().voters();
    voters.retain(|voter| !node_ids.contains(voter));
    voters.insert(node.peers.view().me().info.node_id.clone());
    node.position().set_voters(&voters);
    node.position().forced.store(1, Relaxed);
    Some(Ok(()))
}
