//! Finds out what is wrong with other hosts, and tells the operator once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::{Member, View};
use kv_net::dataplane::link::{Dialer, LinkEvent, LinkTarget};
use kv_store::log_throttle::KeyedLogThrottle;
use kv_store::reason::Reason;
use kv_store::segment::table::{MEMBERS_MAX, NodeState};
use kv_store::snapshot::NOTICE;

use crate::node::parts::Node;
use crate::node::parts::fault::Fault;
use crate::node::parts::members::ready_others;

/// When a node that has not joined first probes its seeds. That is before one of two hosts may start alone.
const FIRST_PROBE: Duration = Duration::from_millis(500);
/// Time between two rounds of probes.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Most addresses in one round.
const PROBES_MAX: usize = 8;
/// How long a reachable member may send no batch, in milliseconds. After that, it cannot connect to this host.
const UNHEARD_MS: u64 = 2_000;
/// How long a node may be joining without a warning, in milliseconds: without any peer, and with one.
const JOINING_MS: (u64, u64) = (2_000, 5_000);

/// Gossip cannot say why a seed does not answer. So this dials the seeds over TCP, until the node has joined.
pub async fn probe_seeds(node: Arc<Node>, dialer: Arc<dyn Dialer>) {
    tokio::time::sleep(FIRST_PROBE).await;
    while !node.view().joined {
        let mut probes = tokio::task::JoinSet::new();
        let mut faults = Vec::new();
        for seed in node.config.join.iter().take(PROBES_MAX) {
            let Ok(addresses) = tokio::net::lookup_host((seed.host.as_str(), seed.port)).await else {
                faults.push(Fault { reason: Reason::Silent, text: format!("{seed} does not resolve") });
                continue;
            };
            for address in addresses.filter(|address| *address != node.me.address).take(PROBES_MAX - probes.len()) {
                probes.spawn(probe(dialer.clone(), address));
            }
        }
        faults.extend(probes.join_all().await.into_iter().flatten());
        faults.sort_by_key(|fault| (!fault.is_alive(), fault.text.clone()));
        *node.seed_faults.lock() = faults;
        tokio::time::sleep(PROBE_EVERY).await;
    }
}

async fn probe(dialer: Arc<dyn Dialer>, address: SocketAddr) -> Option<Fault> {
    let (events, mut news) = tokio::sync::mpsc::unbounded_channel();
    let _link = dialer.dial(LinkTarget { address, expected_node_id: None }, events);
    let event = news.recv().await?;
    let text = match (event.fault(), &event) {
        (None, _) => format!("{address} answers on TCP, but not on UDP"),
        (Some(Reason::Settings), LinkEvent::Refused { reason, .. }) => format!("{address} says: {reason}"),
        (Some(reason), _) => format!("{address} {}", reason.words()),
    };
    Some(Fault { reason: event.fault().unwrap_or(Reason::NotJoined), text })
}

/// Follows the faults of one node. Times are coarse monotonic milliseconds.
#[derive(Default)]
pub struct Diagnosis {
    /// Members that report that they have no quorum.
    pub in_minority: Vec<String>,
    unheard_since: Option<u64>,
    joining_since: Option<u64>,
    has_warned: bool,
    throttle: KeyedLogThrottle<String>,
}

impl Diagnosis {
    /// The faults that degrade this host's answers now. Publishes those of members to the PHP processes.
    pub fn faults(&mut self, node: &Node, view: &View, now: u64) -> Vec<Fault> {
        if !view.joined {
            return node.seed_faults.lock().clone();
        }
        let table = node.table();
        let mut reasons = [None; MEMBERS_MAX];
        let mut faults = Vec::new();
        let mut found = node.peers.faults(|| !view.quorum || !node.peers.are_all_slots_owned());
        for node_id in self.in_minority.iter().filter(|_| table.holds_lease(now)) {
            found.entry(node_id.clone()).or_insert(Reason::NoQuorum);
        }
        // A member that is joining owns nothing. It matters only for a quorum.
        found.retain(|node_id, _| !table.holds_lease(now) || view.member(node_id).is_none_or(Member::is_ready));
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
    pub fn log(&mut self, state: NodeState, reason: &str, has_changed: bool, is_brief: bool, joined: bool, now: u64) {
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
