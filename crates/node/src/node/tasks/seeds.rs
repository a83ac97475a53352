//! Finds out why the seeds of a node that has not joined do not answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kv_net::dataplane::link::{Dialer, LinkEvent, LinkTarget};
use kv_store::reason::Reason;

use crate::node::parts::Node;
use crate::node::parts::fault::Fault;

/// When a node that has not joined first probes its seeds. That is before one of two hosts may start alone.
const FIRST_PROBE: Duration = Duration::from_millis(500);
/// Time between two rounds of probes.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Most addresses in one round.
const PROBES_MAX: usize = 8;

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
