//! Publishes the node's state, the reason for it, and the lease to the PHP processes of its host.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{Member, Phase, View};
use kv_net::wire::hello::{is_compatible, protocol};
use kv_net::wire::message::{Call, Request, Response};
use kv_store::placement;
use kv_store::reason::Reason;
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::table::{NodeState, Owner, SLOTS};
use kv_store::store::Op;

use super::Node;
use super::diagnosis::Diagnosis;
use crate::ownership::LEASE_MS;
use crate::replicator::Synced;

/// How long a new member waits for slots and owners before it calls itself ready, in milliseconds.
const MOVES_TIMEOUT_MS: u64 = 2_000;

/// How long it waits to become a voter, in milliseconds. A dead voter is removed only after the takeover of its slots.
const VOTE_TIMEOUT_MS: u64 = 5_000;

/// After a fault, sessions that were written without their owner reach it within this time, in milliseconds.
const REPLAYED_WITHIN_MS: u64 = 3_000;

/// Names the members that a joining node waits for.
fn behind(node: &Node, view: &View) -> String {
    let no_room =
        |member: &&Member| node.replicator.synced(&member.info.node_id, member.info.generation) == Synced::NoRoom;
    if let Some(member) = awaited(node, view).find(no_room) {
        return format!(": no memory for the keys of {}, raise ephpm_kv.memory", member.info.node_id);
    }
    let waits_for: Vec<&str> = awaited(node, view).map(|member| member.info.node_id.as_str()).collect();
    if waits_for.is_empty() { String::new() } else { format!(": waiting for {}", waits_for.join(", ")) }
}

/// The ready members whose entries this node does not have yet, or that it cannot call.
pub(super) fn awaited<'v>(node: &Node, view: &'v View) -> impl Iterator<Item = &'v Member> {
    let lacks = |member: &&Member| {
        node.replicator.synced(&member.info.node_id, member.info.generation) != Synced::Yes
            || !node.peers.is_reachable(&member.info.node_id)
    };
    ready_others(view).filter(lacks)
}

/// The other members that may own slots and do not leave.
pub(super) fn ready_others(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| !member.is_me && member.phase == Phase::Ready && !member.info.client)
}

/// The time up to which this node has all keys of the ready members. `None`: it lacks some.
pub(super) fn in_sync_as_of(node: &Node, now: u64) -> Option<u64> {
    let view = node.peers.view();
    if awaited(node, &view).next().is_some() {
        return None;
    }
    let mut answered_ago = ready_others(&view).map(|member| node.peers.answered_ago(&member.info.node_id));
    let longest = answered_ago.try_fold(Duration::ZERO, |longest, ago| Some(longest.max(ago?)))?;
    Some(now.saturating_sub(longest.as_millis() as u64))
}

/// The reason to report if a live member has an incompatible protocol. Answers are then degraded, because that member
/// may own the same keys.
fn incompatible(view: &View) -> Option<String> {
    let others = view.members.iter().filter(|member| !member.is_me && !member.info.client && !member.phase.leaves());
    let mut incompatible = others.filter(|member| !is_compatible(member.info.protocol));
    incompatible.next().map(|member| {
        let (node_id, theirs, ours) = (&member.info.node_id, member.info.protocol, protocol());
        format!("{node_id} is live and speaks protocol {theirs}, {ours} here: answers are degraded")
    })
}

/// The end of the lease: [`LEASE_MS`] after a quorum last vouched for this node. Successors wait longer than that. So
/// if the members cannot hear this node, it loses the lease before a takeover, even if it still hears them.
pub(super) fn may_lease_until(node: &Node, now: u64) -> u64 {
    node.peers.quorum_answered_ago().map_or(0, |ago| now.saturating_sub(ago.as_millis() as u64) + LEASE_MS)
}

/// Whether a quorum of the members is in the view and has answered lately.
pub(super) fn hears_quorum(node: &Node, view: &View, now: u64) -> bool {
    view.quorum && may_lease_until(node, now) > now
}

/// Publishes the state and renews the lease. Returns whether this node has joined, is ready and hears a quorum.
pub(super) fn publish(
    node: &Arc<Node>,
    diagnosis: &mut Diagnosis,
    view: &View,
    let_in: bool,
    now: u64,
    member_for_ms: u64,
) -> bool {
    let table = node.segment.table();
    let held = table.holds_lease(now);
    let was_ready = table.state() == NodeState::Ready;
    // A new member takes the lease before it takes slots, so that it answers their first calls under it.
    let owned = || (0..SLOTS as u16).all(|slot| table.owner(slot) != Owner::Nobody);
    let settled = view.me().phase == Phase::Ready && (was_ready || owned());
    let lease_until = may_lease_until(node, now);
    let heard = hears_quorum(node, view, now);
    let able = view.refused.is_none() && settled && view.joined && heard;
    let holds_lease = node.ownership.may_hold_lease(able, held);
    // Ready means that calls get through, and that the cluster survives the death of a host. A member that hangs
    // does not hold this up for long.
    let votes = || view.me().info.client || node.membership.lock().has_its_vote() || member_for_ms >= VOTE_TIMEOUT_MS;
    let in_place = || (!view.quorum || owners_answer(node, view)) && node.ownership.is_settled();
    let may_begin = || (in_place() || member_for_ms >= MOVES_TIMEOUT_MS) && (holds_lease && votes() || !view.quorum);
    let ready = settled && (was_ready || may_begin());
    let incompatible = incompatible(view);
    let waits_for = node.waits_for.lock().as_ref().map(ToString::to_string);
    let faults = diagnosis.faults(node, view, now);
    let alive = faults.iter().find(|fault| fault.is_alive());
    let (state, mut reason) = match (&view.refused, ready) {
        (Some(why), _) => (NodeState::Alone, why.clone()),
        // Hosts with another secret are alive, so the reason must not advise to forget them.
        (None, false) if waits_for.is_some() && (view.joined || alive.is_none()) => {
            (NodeState::Joining, waits_for.unwrap_or_default())
        }
        (None, false) if view.members.len() > 1 && view.members.iter().all(|member| member.info.client) => {
            let advice = "start a server, or set ephpm_kv.role=member on some hosts";
            (NodeState::Joining, format!("only clients have answered: {advice}; counting alone (degraded)"))
        }
        (None, false) if !view.joined => {
            (NodeState::Joining, "no node of ephpm_kv.join has answered; counting alone (degraded)".to_string())
        }
        (None, false) if incompatible.is_some() => (NodeState::Joining, incompatible.clone().unwrap_or_default()),
        (None, false) if !let_in => (
            NodeState::Joining,
            format!("less than half of the members can be seen: joining when more are back{}", missing(node)),
        ),
        (None, false) => (NodeState::Joining, format!("catching up with the cluster{}", behind(node, view))),
        (None, true) if !heard => (
            NodeState::Ready,
            format!("less than half of the members can be seen; answers are degraded{}", missing(node)),
        ),
        (None, true) if incompatible.is_some() => (NodeState::Ready, incompatible.clone().unwrap_or_default()),
        (None, true) if !holds_lease => (
            NodeState::Ready,
            "confirming slot ownership with the members; answers are degraded until then".to_string(),
        ),
        (None, true) if !faults.is_empty() => (NodeState::Ready, "some answers are degraded".to_string()),
        (None, true) => (NodeState::Ready, String::new()),
    };
    for fault in faults.iter().filter(|_| incompatible.is_none() && view.refused.is_none()) {
        let longer = format!("{reason}; {}", fault.text);
        if table.reason.fitted(&longer) == longer {
            reason = longer;
        }
    }
    node.segment.annex().host_reason.set(Some(match state {
        NodeState::Alone => Reason::Settings,
        _ if incompatible.is_some() => Reason::OtherProtocol,
        NodeState::Joining => alive.map_or(Reason::NotJoined, |fault| fault.reason),
        _ if !heard => Reason::NoQuorum,
        _ => faults.first().map_or(Reason::Moving, |fault| fault.reason),
    }));
    let lease = if holds_lease && incompatible.is_none() { lease_until } else { 0 };
    if !held || awaited(node, view).next().is_some() {
        node.segment.annex().reconcile_until_ms.store(now + REPLAYED_WITHIN_MS, Ordering::Relaxed);
    }
    table.lease_until_ms.store(lease, Ordering::Release);
    // The table truncates a long reason. Compare the truncated text, or it would differ every time.
    let reason = table.reason.fitted(&reason);
    let has_changed = table.state() != state || table.reason.get() != reason;
    let is_brief = state == NodeState::Ready && able && faults.is_empty() && incompatible.is_none();
    diagnosis.log(state, reason, has_changed, is_brief, view.joined, now);
    if has_changed {
        table.set_state(state, reason);
    }
    node.replicator.publish_complete();
    if state != NodeState::Joining {
        node.segment.annex().end_join_wait();
    }
    table.set_lease_status_held(lease != 0);
    if lease != 0 && !held {
        // With the lease back, diverged writes can be adopted or replayed.
        node.store.rescan_dirty();
    }
    able
}

/// Whether every slot has an owner in the view.
pub(super) fn slots_are_owned(node: &Node) -> bool {
    let table = node.segment.table();
    let has_owner = |slot| matches!(table.owner(slot), Owner::Member(index) if table.member(index).is_present());
    (0..SLOTS as u16).all(has_owner)
}

/// Whether every other owner has answered a call under its lease. Sends a read to each owner that has not.
fn owners_answer(node: &Arc<Node>, view: &View) -> bool {
    let mut all = true;
    for member in ready_others(view) {
        let owner = (member.info.node_id.clone(), member.info.generation);
        if node.answering.lock().contains(&owner) && node.peers.is_reachable(&owner.0) {
            continue;
        }
        all = false;
        let Some(key) = key_of(node, &owner.0) else { continue };
        let node = node.clone();
        tokio::spawn(async move {
            let read = Request::Call(Call { key, op: Op::Get { bytes: false } });
            let answer = node.peers.ask(&owner.0, read, node.call_timeout()).await;
            if matches!(answer, Ok(Response::Reply(reply)) if !reply.degraded) {
                node.answering.lock().insert(owner);
            }
        });
    }
    all
}

/// Any key that `node_id` owns.
fn key_of(node: &Node, node_id: &str) -> Option<KeyBuf> {
    let owner = Owner::Member(node.peers.index_of(node_id)?);
    let name = (0..SLOTS as u16)
        .map(u16::to_le_bytes)
        .find(|name| node.segment.table().owner(placement::slot(name)) == owner)?;
    Some(KeyBuf::new(Key { namespace: b"", name: &name }))
}

/// Lists the missing voters, as the suffix of a reason.
fn missing(node: &Node) -> String {
    let missing = node.membership.lock().missing();
    if missing.is_empty() {
        return String::new();
    }
    format!(" (ephpm_kv_forget() removes dead hosts; missing: {})", missing.join(", "))
}
