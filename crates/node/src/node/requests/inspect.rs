//! Answers the queries of other hosts, and passes on those of this host's processes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_net::wire::message::{Request, Response};

use crate::inspect::transfer::Imported;
use crate::inspect::{self, Action, Answer, Query};
use crate::node::parts::Node;

/// How long a host may take for a query.
pub const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the host with this origin. `Voided`: it has not answered. `Error`: its release does not know the query.
pub async fn pass_on(node: Arc<Node>, origin: u64, query: Bytes) -> Response {
    // The query may delete keys. This host's increments of them must arrive first.
    node.router.flush_buffered().await;
    let view = node.view();
    match view.members.iter().find(|member| member.info.origin == origin) {
        Some(member) if member.is_me => answer(node, origin, query).await,
        Some(member) if node.peers.is_reachable(&member.info.node_id) => node
            .peers
            .ask(&member.info.node_id, Request::Inspect(origin, query), INSPECT_TIMEOUT)
            .await
            .unwrap_or(Response::Voided),
        _ => Response::Voided,
    }
}

/// Answers for this host. After a delete or an import it waits until the other hosts have the changes.
pub async fn answer(node: Arc<Node>, origin: u64, query: Bytes) -> Response {
    let Some(query) = inspect::decode::<Query>(&query) else { return Response::Error("unknown query".to_owned()) };
    // A position in a walk is valid in one segment only.
    let Some(Ok(answer)) = (origin == node.segment.origin()).then(|| inspect::answer(&node.store, &query)) else {
        return Response::Voided;
    };
    let has_written = match (&query, &answer) {
        (Query::Page(query), Answer::Page(page)) => query.action == Action::Delete && page.count != 0,
        (_, Answer::Import(results)) => results.contains(&Imported::Written),
        _ => false,
    };
    if has_written {
        for node_id in node.peers.up().iter().filter(|node_id| node.peers.is_reachable(node_id)) {
            node.replicator.flush_to(node_id, u64::MAX, node.call_timeout()).await;
        }
    }
    Response::Inspected(inspect::encode(&answer))
}
