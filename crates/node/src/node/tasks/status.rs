//! Publishes the node's state, the reason for it, and the lease to the PHP processes of its host. Logs each new reason.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kv_net::cluster::{Member, View};
use kv_net::wire::message::{Call, Request, Response};
use kv_store::log_throttle::KeyedLogThrottle;
use kv_store::placement;
use kv_store::reason::Reason;
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::table::{MEMBERS_MAX, NodeState, Owner, SLOTS};
use kv_store::snapshot::NOTICE;
use kv_store::store::Op;

use crate::lifecycle::{self, Claims, Round, SILENT_SEED_ROUNDS, Stage, State, WaitsFor};
use crate::node::parts::Node;
use crate::node::parts::fault::Fault;
use crate::node::parts::members::{awaited, lacks_keys, ready_others};
use crate::replicator::Synced;
use crate::task;

/// After a fault, sessions that were written without their owner reach it within this time, in milliseconds.
const REPLAYED_WITHIN_MS: u64 = 3_000;

/// How long a reachable member may send no batch, in milliseconds. After that, it cannot connect to this host.
const UNHEARD_MS: u64 = 2_000;
/// How long a node may be joining without a warning, in milliseconds: without any peer, and with one.
const JOINING_MS: (u64, u64) = (2_000, 5_000);

/// What the reason follows from.
struct Facts {
    state: State,
    hears_quorum: bool,
    holds_lease: bool,
    incompatible: Option<String>,
    faults: Vec<Fault>,
}

/// Follows the faults of one node. Times are coarse monotonic milliseconds.
#[derive(Default)]
pub struct Status {
    unheard_since: Option<u64>,
    joining_since: Option<u64>,
    has_warned: bool,
    throttle: KeyedLogThrottle<String>,
}

impl Status {
    /// Renews the lease and publishes the state. `claiming_ms`: the time since this node began to claim slots.
    pub fn publish(&mut self, node: &Arc<Node>, view: &View, round: &Round<'_>, claiming_ms: u64) {
        let table = node.table();
        // A leave or a meeting may have come while this round waited.
        if node.is_leaving() || table.is_isolated() {
            return;
        }
        let annex = node.annex();
        let now = node.now_ms();
        // A new member takes the lease before it takes slots, so that it answers their first calls under it.
        let may_begin =
            node.state().stage == Stage::Claiming && !node.peers.owners().any(|owner| owner == Owner::Nobody);
        let hears_quorum = node.hears_quorum();
        let other_owner = view.incompatible.as_ref().filter(|it| it.may_own);
        let incompatible = other_owner.map(|it| format!("{it}; answers are degraded"));
        let able = hears_quorum && (may_begin || node.state().shown() == NodeState::Ready);
        if !table.holds_lease(now) || lacks_keys(node, view) {
            annex.reconcile_until_ms.store(now + REPLAYED_WITHIN_MS, Ordering::Relaxed);
        }
        let holds_lease = node.ownership.renew_lease(able && incompatible.is_none());
        if may_begin {
            let actions = node.step(lifecycle::Facts::Claims(claims(node, view, claiming_ms)));
            assert_eq!(actions, []);
        }
        let faults = self.faults(node, view, round, now);
        let facts = Facts { state: node.state(), hears_quorum, holds_lease, incompatible, faults };

        let (state, reason) = explain(node, view, &facts);
        annex.host_reason.set(Some(label(state, &facts)));
        // The table truncates a long reason. Compare the truncated text, or it would differ every time.
        let reason = table.reason.fitted(&reason);
        let has_changed = table.state() != state || table.reason.get() != reason;
        let is_brief = state == NodeState::Ready && able && facts.faults.is_empty() && facts.incompatible.is_none();
        self.log(state, reason, has_changed, is_brief, view.joined, now);
        if has_changed {
            table.set_state(state, reason);
        }
        if facts.state.stage == Stage::Ejected {
            // Batches reach this host late or not at all, so its reads go to the owners.
            table.set_complete(false, table.copies_dropped());
        } else {
            node.replicator.publish_complete();
        }
        if state != NodeState::Joining {
            annex.end_join_wait();
        }
        if able {
            table.connected_ms.store(node.peers.since_boot_ms(), Ordering::Release);
        }
    }

    /// The faults that degrade this host's answers now. Publishes those of members to the PHP processes.
    fn faults(&mut self, node: &Node, view: &View, round: &Round<'_>, now: u64) -> Vec<Fault> {
        if !view.joined {
            return node.seed_faults.lock().clone();
        }
        let table = node.table();
        let mut reasons = [None; MEMBERS_MAX];
        let mut faults = Vec::new();
        let mut found = node.peers.faults(|| !view.quorum || !node.peers.are_all_slots_owned());
        if table.holds_lease(now) {
            // A new member reports no quorum for a moment, before it owns slots.
            let is_steady = round.search.steady_rounds >= SILENT_SEED_ROUNDS;
            for other in round.others.iter().filter(|other| is_steady && other.is_in_minority) {
                found.entry(other.node_id.to_owned()).or_insert(Reason::NoQuorum);
            }
            // A member that is joining owns nothing. It matters only for a quorum.
            found.retain(|node_id, _| view.member(node_id).is_none_or(Member::is_ready));
        }
        for (node_id, reason) in found {
            let Some(index) = table.index_of(&node_id) else { continue };
            reasons[usize::from(index)] = Some(reason);
            faults.push(Fault {
                reason,
                text: format!("{node_id} at {} {}", table.member(index).address.get(), reason.words()),
            });
        }
        node.annex().member_reasons.iter().zip(reasons).for_each(|(cell, reason)| cell.set(reason));

        let unheard =
            ready_others(view).find(|it| node.peers.is_reachable(&it.info.node_id) && !node.replicator.hears(&it.info));
        self.unheard_since = unheard.map(|_| self.unheard_since.unwrap_or(now));
        if let Some((member, since)) = unheard.zip(self.unheard_since)
            && now - since >= UNHEARD_MS
        {
            let text = format!("{} cannot connect to this host: open TCP {}", member.info.node_id, node.me.address);
            faults.push(Fault { reason: Reason::Refused, text });
        }
        faults
    }

    /// Logs the state's reason if it `has_changed`, or has lasted too long. `is_brief`: it ends by itself in a moment.
    fn log(&mut self, state: NodeState, reason: &str, has_changed: bool, is_brief: bool, joined: bool, now: u64) {
        self.joining_since = (state == NodeState::Joining).then(|| self.joining_since.unwrap_or(now));
        let is_overdue = |since| now - since >= if joined { JOINING_MS.1 } else { JOINING_MS.0 };
        let warns = !reason.is_empty() && !is_brief && self.joining_since.is_none_or(is_overdue);
        if warns && (has_changed || !self.has_warned) && self.throttle.due(reason.to_owned()) {
            self.has_warned = true;
            tracing::warn!("{reason}");
        } else if has_changed && !reason.is_empty() {
            tracing::info!("{reason}");
        } else if has_changed && std::mem::take(&mut self.has_warned) {
            tracing::info!(target: NOTICE, "ready");
        } else if has_changed {
            tracing::info!("ready");
        }
    }
}

fn claims(node: &Arc<Node>, view: &View, elapsed_ms: u64) -> Claims {
    let calls_get_through = !view.quorum || owners_answer(node, view);
    let are_in_place = calls_get_through && node.ownership.is_settled();
    let membership = node.membership();
    Claims {
        elapsed_ms,
        are_in_place,
        holds_lease: node.holds_lease(),
        has_its_vote: node.me.client || membership.has_its_vote(),
        has_set: membership.vote().number != 0,
        has_quorum: view.quorum,
    }
}

/// The state, and the reason for it.
fn explain(node: &Node, view: &View, facts: &Facts) -> (NodeState, String) {
    if let Some(why) = &view.refused {
        return (NodeState::Alone, why.clone());
    }
    let state = facts.state.shown();
    let mut reason = match state {
        NodeState::Ready => why_degraded(node, view, facts),
        _ => why_joining(node, view, facts),
    };
    for fault in facts.faults.iter().filter(|_| facts.incompatible.is_none()) {
        let longer = format!("{reason}; {}", fault.text);
        if node.table().reason.fitted(&longer) == longer {
            reason = longer;
        }
    }
    (state, reason)
}

fn why_joining(node: &Node, view: &View, facts: &Facts) -> String {
    // Hosts with another secret are alive, so the reason must not advise to forget them.
    let is_shut_out = !view.joined && facts.faults.iter().any(Fault::is_alive);
    let has_only_clients = view.members.len() > 1 && view.members.iter().all(|member| member.info.client);
    match (&facts.state.stage, &facts.incompatible) {
        (Stage::Waiting(WaitsFor::Voters(missing)), _) if !is_shut_out => format!(
            "waiting for hosts that may have newer data; answers are degraded (ephpm_kv_forget() removes dead hosts; missing: {})",
            missing.join(", ")
        ),
        (Stage::Waiting(WaitsFor::Newest(node_id)), _) => {
            format!("{node_id} has the newest snapshot and waits for more hosts; answers are degraded")
        }
        (_, Some(incompatible)) => incompatible.clone(),
        _ if has_only_clients => {
            let advice = "start a server, or set ephpm_kv.role=member on some hosts";
            format!("only clients have answered: {advice}; counting alone (degraded)")
        }
        (Stage::Searching | Stage::Waiting(WaitsFor::Voters(_)), _) => {
            "no node of ephpm_kv.join has answered; counting alone (degraded)".to_string()
        }
        (Stage::Waiting(WaitsFor::Quorum), _) => {
            format!("less than half of the members can be seen: joining when more are back{}", missing(node, view))
        }
        _ => format!("catching up with the cluster{}", behind(node, view)),
    }
}

fn why_degraded(node: &Node, view: &View, facts: &Facts) -> String {
    if !facts.hears_quorum {
        format!("less than half of the members can be seen; answers are degraded{}", missing(node, view))
    } else if let Some(incompatible) = &facts.incompatible {
        incompatible.clone()
    } else if facts.state.stage == Stage::Ejected {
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
        task::spawn(async move {
            let read = Request::Call(Call::new(key, Op::Get { bytes: false }));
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
    let slots = node.peers.owners().of(owner).non_empty()?;
    let name = (0..SLOTS as u16).map(u16::to_le_bytes).find(|name| slots.contains(placement::slot(name)))?;
    Some(KeyBuf::new(Key { namespace: b"", name: &name }))
}

/// Names the members that a joining node waits for.
fn behind(node: &Node, view: &View) -> String {
    let no_room = |member: &&Member| node.replicator.synced(&member.info) == Synced::NoRoom;
    if let Some(member) = awaited(node, view).find(no_room) {
        return format!(": no memory for the keys of {}, raise ephpm_kv.memory", member.info.node_id);
    }
    let waits_for: Vec<&str> = awaited(node, view).map(|member| member.info.node_id.as_str()).collect();
    if waits_for.is_empty() { String::new() } else { format!(": waiting for {}", waits_for.join(", ")) }
}

/// Lists the missing voters, as the suffix of a reason.
fn missing(node: &Node, view: &View) -> String {
    let missing = node.membership().missing();
    if missing.is_empty() {
        return String::new();
    }
    let list = format!(" (ephpm_kv_forget() removes dead hosts; missing: {})", missing.join(", "));
    let mut namesakes = missing;
    namesakes.retain(|node_id| view.has(node_id));
    if namesakes.is_empty() {
        return list;
    }
    format!("{list}; back at a new address, but may still run at the old one: {}", namesakes.join(", "))
}
