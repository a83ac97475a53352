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
use super::diagnosis::{Diagnosis, Fault};
use super::joining::members;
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

/// The sources whose entries this node does not have yet, or that it cannot call.
pub(super) fn awaited<'v>(node: &Node, view: &'v View) -> impl Iterator<Item = &'v Member> {
    sources(view).filter(|member| lacks_keys_of(node, member))
}

fn lacks_keys_of(node: &Node, member: &Member) -> bool {
    node.replicator.synced(&member.info.node_id, member.info.generation) != Synced::Yes
        || !node.peers.is_reachable(&member.info.node_id)
}

/// The members that have the cluster's keys: the ready ones, or the leaving ones if no other is ready.
pub(super) fn sources(view: &View) -> impl Iterator<Item = &Member> {
    let is_joining = view.me().phase == Phase::Joining;
    let phase = if is_joining && ready_others(view).next().is_none() { Phase::Leaving } else { Phase::Ready };
    members(view).filter(move |member| !member.is_me && member.phase == phase)
}

/// The other members that may own slots and do not leave.
pub(super) fn ready_others(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| !member.is_me && member.phase == Phase::Ready && !member.info.client)
}

/// The time up to which this node has all keys of the ready members, and of others that still own slots. `None`: it
/// lacks some.
pub(super) fn in_sync_as_of(node: &Node, now: u64) -> Option<u64> {
    let view = node.peers.view();
    let owns_slots = |index| (0..SLOTS as u16).any(|slot| node.peers.other_owner(slot) == Some(index));
    let is_owner = |member: &&Member| {
        member.phase == Phase::Ready || node.peers.index_of(&member.info.node_id).is_some_and(owns_slots)
    };
    let owners: Vec<&Member> = members(&view).filter(|member| !member.is_me).filter(is_owner).collect();
    if awaited(node, &view).next().is_some() || owners.iter().any(|member| lacks_keys_of(node, member)) {
        return None;
    }
    let mut answered_ago = owners.iter().map(|member| node.peers.answered_ago(&member.info.node_id));
    let longest = answered_ago.try_fold(Duration::ZERO, |longest, ago| Some(longest.max(ago?)))?;
    Some(now.saturating_sub(longest.as_millis() as u64))
}

/// The reason to report if a live member has an incompatible protocol. Answers are then degraded, because that member
/// may own the same keys.
fn incompatible(view: &View) -> Option<String> {
    if let Some((node_id, true)) = &view.too_old {
        return Some(format!("{node_id} runs release 0.1.0: upgrade all hosts to 0.2.0 first; answers are degraded"));
    }
    let others = view.members.iter().filter(|member| !member.is_me && !member.info.client && !member.phase.leaves());
    let mut incompatible = others.filter(|member| !is_compatible(member.info.protocol));
    incompatible.next().map(|member| {
        let (node_id, theirs, ours) = (&member.info.node_id, member.info.protocol, protocol());
        format!("{node_id} is live and speaks protocol {theirs}, {ours} here: answers are degraded")
    })
}

/// How far this node has come, as the input of [`publish`].
#[derive(Clone, Copy)]
pub(super) struct Standing {
    /// See [`super::joining::is_let_in`].
    pub let_in: bool,
    /// Milliseconds since the node's phase became ready.
    pub ready_for_ms: u64,
}

/// What the state and its reason follow from.
struct Facts {
    is_ready: bool,
    let_in: bool,
    hears_quorum: bool,
    holds_lease: bool,
    is_ejected: bool,
    incompatible: Option<String>,
    faults: Vec<Fault>,
}

/// Renews the lease and publishes the state. Returns whether this node has joined, is ready and hears a quorum.
pub(super) fn publish(node: &Arc<Node>, diagnosis: &mut Diagnosis, view: &View, standing: Standing) -> bool {
    let (table, annex, now) = (node.segment.table(), node.segment.annex(), node.now_ms());
    let (was_ready, is_ejected) = (table.state() == NodeState::Ready, node.was_ejected.load(Ordering::Relaxed));
    let owned = || (0..SLOTS as u16).all(|slot| table.owner(slot) != Owner::Nobody);
    // A new member takes the lease before it takes slots, so that it answers their first calls under it.
    let settled = is_ejected || view.me().phase == Phase::Ready && (was_ready || owned());
    let (hears_quorum, incompatible) = (node.peers.lease_left_ms() != 0, incompatible(view));
    let able = settled && hears_quorum;
    if !table.holds_lease(now) || awaited(node, view).next().is_some() {
        annex.reconcile_until_ms.store(now + REPLAYED_WITHIN_MS, Ordering::Relaxed);
    }
    let holds_lease = node.ownership.renew_lease(able && incompatible.is_none());
    let is_ready = settled && (was_ready || may_begin(node, view, holds_lease, standing.ready_for_ms));
    let (faults, let_in) = (diagnosis.faults(node, view, now), standing.let_in);
    let facts = Facts { is_ready, let_in, hears_quorum, holds_lease, is_ejected, incompatible, faults };

    let (state, reason) = explain(node, view, &facts);
    annex.host_reason.set(Some(label(state, &facts)));
    // The table truncates a long reason. Compare the truncated text, or it would differ every time.
    let reason = table.reason.fitted(&reason);
    let has_changed = table.state() != state || table.reason.get() != reason;
    let is_brief = is_ready && able && facts.faults.is_empty() && facts.incompatible.is_none();
    diagnosis.log(state, reason, has_changed, is_brief, view.joined, now);
    if has_changed {
        table.set_state(state, reason);
    }
    if is_ejected {
        // Batches reach this host late or not at all, so its reads go to the owners.
        table.set_complete(false, table.copies_dropped());
    } else {
        node.replicator.publish_complete();
    }
    if state != NodeState::Joining {
        annex.end_join_wait();
    }
    able
}

/// Ready means that calls get through, and that the cluster survives the death of a host. A member that hangs does not
/// hold this up for long.
fn may_begin(node: &Arc<Node>, view: &View, holds_lease: bool, ready_for_ms: u64) -> bool {
    let votes = || view.me().info.client || node.membership.lock().has_its_vote() || ready_for_ms >= VOTE_TIMEOUT_MS;
    let in_place = || (!view.quorum || owners_answer(node, view)) && node.ownership.is_settled();
    let is_stranded =
        || !view.quorum && (ready_for_ms >= MOVES_TIMEOUT_MS || node.membership.lock().vote().number != 0);
    (in_place() || ready_for_ms >= MOVES_TIMEOUT_MS) && (holds_lease && votes() || is_stranded())
}

/// The state, and the reason for it.
fn explain(node: &Node, view: &View, facts: &Facts) -> (NodeState, String) {
    if let Some(why) = &view.refused {
        return (NodeState::Alone, why.clone());
    }
    let (state, mut reason) = match facts.is_ready {
        true => (NodeState::Ready, why_degraded(node, facts)),
        false => (NodeState::Joining, why_joining(node, view, facts)),
    };
    for fault in facts.faults.iter().filter(|_| facts.incompatible.is_none()) {
        let longer = format!("{reason}; {}", fault.text);
        if node.segment.table().reason.fitted(&longer) == longer {
            reason = longer;
        }
    }
    (state, reason)
}

fn why_joining(node: &Node, view: &View, facts: &Facts) -> String {
    let waits_for = node.waits_for.lock().as_ref().map(ToString::to_string);
    // Hosts with another secret are alive, so the reason must not advise to forget them.
    if let Some(waits_for) = waits_for.filter(|_| view.joined || !facts.faults.iter().any(Fault::is_alive)) {
        waits_for
    } else if let Some(incompatible) = &facts.incompatible {
        incompatible.clone()
    } else if view.members.len() > 1 && view.members.iter().all(|member| member.info.client) {
        let advice = "start a server, or set ephpm_kv.role=member on some hosts";
        format!("only clients have answered: {advice}; counting alone (degraded)")
    } else if !view.joined {
        "no node of ephpm_kv.join has answered; counting alone (degraded)".to_string()
    } else if !facts.let_in {
        format!("less than half of the members can be seen: joining when more are back{}", missing(node))
    } else {
        format!("catching up with the cluster{}", behind(node, view))
    }
}

fn why_degraded(node: &Node, facts: &Facts) -> String {
    if !facts.hears_quorum {
        format!("less than half of the members can be seen; answers are degraded{}", missing(node))
    } else if let Some(incompatible) = &facts.incompatible {
        incompatible.clone()
    } else if facts.is_ejected {
        "ejected, because this host misses deadlines or cannot be dialled: it works as a client".to_string()
    } else if !facts.holds_lease {
        "confirming slot ownership with the members; answers are degraded until then".to_string()
    } else if !facts.faults.is_empty() {
        "some answers are degraded".to_string()
    } else {
        String::new()
    }
}

/// The reason in the metrics for an answer without the lease.
fn label(state: NodeState, facts: &Facts) -> Reason {
    match state {
        NodeState::Alone => Reason::Settings,
        _ if facts.incompatible.is_some() => Reason::OtherProtocol,
        NodeState::Joining => facts.faults.iter().find(|it| it.is_alive()).map_or(Reason::NotJoined, |it| it.reason),
        _ if !facts.hears_quorum => Reason::NoQuorum,
        _ => facts.faults.first().map_or(Reason::Moving, |fault| fault.reason),
    }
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
