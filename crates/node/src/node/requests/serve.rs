//! Dispatches requests: from peers over TCP, and from the host's processes over its socket.

use std::sync::Arc;
use std::time::Duration;

use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::{Request, Response, Standing};
use kv_store::error::Refusal;
use kv_store::metrics::Plane;
use kv_store::record::RequestId;
use kv_store::store::Outcome;
use tokio::time::Instant;

use super::{catch_up, fold, inspect};
use crate::caller::{flush_timeout, timeout_ms, timeout_ms_of};
use crate::node::history::{age, meeting, tombstones};
use crate::node::parts::Node;
use crate::task;

/// How much earlier the node answers than its caller gives up, so that the answer is there in time.
const MARGIN: Duration = Duration::from_millis(5);

/// Answers peers.
pub struct PeerHandler(pub Arc<Node>);

impl Handler for PeerHandler {
    fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        if self.0.inbound.lock().outdated.contains(&peer.stream) {
            return Answer::Close;
        }
        let answer = self.answer(peer, id, request);
        // Peers take this host for one that was killed.
        if self.0.segment.is_damaged() { Answer::Later(Box::pin(std::future::pending())) } else { answer }
    }

    fn connected(&self, peer: &Peer) -> Result<(), String> {
        self.0.inbound.lock().current.insert(peer.stream, (!peer.is_process()).then(|| peer.node_id.clone()));
        if !peer.is_process() {
            self.0.replicator.connected(&peer.node_id);
        }
        Ok(())
    }

    fn disconnected(&self, peer: &Peer) {
        self.0.handoff.forget_stream(peer.stream);
        let mut inbound = self.0.inbound.lock();
        inbound.current.remove(&peer.stream);
        inbound.outdated.remove(&peer.stream);
    }

    fn refused(&self) {
        self.0.segment.metrics().refuse(Plane::Data, 1);
    }
}

/// Whether the view has another run of the node `peer`.
fn is_of_other_generation(node: &Node, peer: &Peer) -> bool {
    node.peers.view().member(&peer.node_id).is_some_and(|member| member.info.generation != peer.generation)
}

/// Whether this host may have missed deletes that `peer` has seen, and cannot have found out.
fn is_unjudged(node: &Node, peer: &Peer) -> bool {
    !Standing::is_in(peer.protocol) && !node.peers.is_member(peer) && !node.segment.table().holds_lease(node.now_ms())
}

/// Whether `request` has its sender's copies, or makes it an owner that answers with them.
fn brings_copies(request: &Request) -> bool {
    match request {
        Request::Announce { slots, .. } => !slots.is_empty(),
        _ => matches!(request, Request::Replicate(_) | Request::Offer(_)),
    }
}

impl PeerHandler {
    fn answer(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        let (node, request_id) = (&self.0, RequestId { stream: peer.stream, id });
        match request {
            Request::Ping => Answer::Now(Response::Pong { vouches: node.peers.vouches_for(peer) }),
            Request::Meet(theirs) => Answer::Now(meeting::answer(node, peer, &theirs)),
            // Copies that are about to go must meet no newer state, and no owner. The sender repeats both.
            Request::Replicate(_) | Request::Announce { .. } if node.is_returning() => Answer::Now(Response::Error(
                "this node has missed deletes, and drops its copies: retry later".to_string(),
            )),
            Request::Replicate(_) if age::is_being_corrected(node) => {
                Answer::Now(Response::Error("this node corrects the TTLs of its snapshot: retry later".to_string()))
            }
            _ if brings_copies(&request) && node.peers.is_stale(&peer.node_id) => {
                Answer::Now(Response::Error("the sender has not shown that its copies count: retry later".to_string()))
            }
            // The caller sends both again.
            Request::Call(call) if !peer.is_process() && node.handoff.lacks_entry_ahead(request_id, &call.key) => {
                Answer::Now(Response::Voided)
            }
            Request::Call(call)
                if !call.op.is_conditional() && node.store.resets_allowances(call.key.as_key(), &call.op) =>
            {
                to_the_end(node.router.clone().serve_reserved(call))
            }
            Request::Call(call) => match node.router.serve(peer, id, &call) {
                (Response::Reply(reply), Some(change)) => {
                    let router = node.router.clone();
                    to_the_end(async move { Response::Reply(router.confirm(&call, change, reply, None).await) })
                }
                (Response::Reply(reply), None) if reply.outcome == Outcome::Refused(Refusal::Reserved) => {
                    to_the_end(node.router.clone().serve_reserved(call))
                }
                (response, _) => Answer::Now(response),
            },
            Request::CallWithin(_, call) => self.answer(peer, id, Request::Call(call)),
            Request::Direct(direct) => match node.router.serve_direct(peer, id, direct) {
                (response, None) => Answer::Now(response),
                (response, Some(unconfirmed)) => to_the_end(node.router.clone().confirm_direct(response, unconfirmed)),
            },
            Request::Confirm(key, term) => to_the_end(node.router.clone().confirm_again(key, term)),
            Request::Witness(copies, term) => Answer::Now(node.replicator.serve_as_witness(peer, &copies, term)),
            Request::Recall(close) => to_the_end(node.router.clone().serve_recall(peer.clone(), close)),
            Request::Allowance => to_the_end(grant_allowance(node.clone(), peer.clone())),
            Request::CatchUp => to_the_end(catch_up::answer(node.clone(), peer.node_id.clone())),
            Request::Behind => Answer::Now(node.replicator.note_behind(peer)),
            Request::Replicate(batch) => Answer::Now(node.replicator.take_batch(peer, batch)),
            // The late pull of a node that has ended must not replace the slots that its successor has asked for.
            Request::Sync { wants: Some(_), .. } | Request::Compare(_) if is_of_other_generation(node, peer) => {
                Answer::Now(Response::not_in_view())
            }
            // A host of protocol 3 brings no standing. This one judges its copies when that host comes into the view.
            Request::Sync { .. } | Request::Differences(_) if is_unjudged(node, peer) => {
                Answer::Now(Response::not_in_view())
            }
            Request::Sync { cursor, slots, owned, wants } => {
                Answer::Now(node.replicator.page(&peer.node_id, cursor, &slots, owned, wants))
            }
            Request::Fetch { keys, older } => {
                Answer::Now(node.replicator.fetch(&keys, older).unwrap_or_else(Response::from))
            }
            Request::Claim { slots, synced_to } => {
                to_the_end(node.ownership.clone().hand_over(peer.clone(), slots, synced_to))
            }
            Request::Survey { slots, first } => to_the_end(node.replicator.clone().serve_survey(slots, first)),
            Request::Differences(asked) => {
                to_the_end(node.replicator.clone().serve_differences(peer.node_id.clone(), asked))
            }
            Request::Compare(asked) => to_the_end(node.replicator.clone().serve_compare(peer.node_id.clone(), asked)),
            Request::SyncCells { cursor, cells } => {
                to_the_end(node.replicator.clone().serve_cells(peer.node_id.clone(), cursor, cells))
            }
            Request::Unclaim => {
                node.peers.lease().unclaim(peer.stream);
                Answer::Now(Response::Done)
            }
            Request::Prolong => {
                let is_prolonged = node.peers.lease().prolong(&peer.node_id, node.peers.since_boot_ms());
                Answer::Now(if is_prolonged { Response::Done } else { Response::Voided })
            }
            Request::Unwitnessed { slots, left_ms } => Answer::Now(node.ownership.take_unwitnessed(&slots, left_ms)),
            Request::Raise { term, keys } => Answer::Now(node.replicator.take_raise(peer, term, &keys)),
            Request::Announce { slots, term, provisional } => {
                Answer::Now(node.ownership.take_announcement(peer, &slots, term, provisional))
            }
            Request::Handoff(copies) => {
                let gap = meeting::gap_of(node, &peer.node_id);
                Answer::Now(node.handoff.receive(&peer.node_id, gap, request_id, &copies))
            }
            Request::Seal(at, folds) => Answer::Now(fold::answer(node, peer, at, folds)),
            Request::Resolve { stream, ids, of: (node_id, origin) } => {
                Answer::Now(match ids.iter().map(|id| node.store.resolve(stream, *id)).collect() {
                    Ok(results) => Response::Results {
                        results,
                        left: node.peers.has_left(&node_id, origin),
                        kept_from: node.segment.annex().ids_kept_from.get(),
                    },
                    Err(refusal) => refusal.into(),
                })
            }
            Request::Digest { small_max, slots } => {
                node.replicator.take_digest(peer, small_max, slots);
                Answer::Now(Response::Done)
            }
            Request::Offer(copies) => Answer::Now(node.replicator.take_offer(copies)),
            Request::Check { copies, is_late } => Answer::Now(node.replicator.answer_check(&copies, is_late)),
            Request::Receipt(receipt) => {
                node.router.take_receipt(receipt);
                Answer::Now(Response::Done)
            }
            Request::Undo(request, call) => {
                node.router.take_undo(request, &call);
                Answer::Now(Response::Done)
            }
            Request::LockWanted(key, value) => {
                // A closing node passes no release on, so its requests can no longer give their sessions up.
                let has_ended = node.is_closing() && key.as_key().is_session_lock();
                Answer::Now(if has_ended || node.router.is_orphan(&key, &value) {
                    Response::Voided
                } else {
                    Response::Done
                })
            }
            Request::Abandon(_) | Request::Reconcile(_) | Request::Forget(_) => {
                Answer::Now(Response::Error("not a request of a peer".to_string()))
            }
            Request::Inspect(origin, query) => Answer::Later(Box::pin(inspect::answer(node.clone(), origin, query))),
            Request::WasConnected => Answer::Now(tombstones::answer_protocol_3(node)),
            Request::Flush { namespace } => {
                let (node, caller) = (node.clone(), peer.node_id.clone());
                Answer::Later(Box::pin(async move {
                    if node.router.flush_owned(&namespace).await {
                        // The caller's copies are gone before its call returns.
                        node.replicator.flush_to(&caller, u64::MAX, flush_timeout(&node.config, &node.store) / 2).await;
                        Response::Done
                    } else {
                        Response::Error("slots are changing their owner, or the store is busy".to_string())
                    }
                }))
            }
        }
    }
}

/// Grants `peer` an allowance, once its copies show which limits are nearly reached.
async fn grant_allowance(node: Arc<Node>, peer: Peer) -> Response {
    let Some((hosts, version)) = node.router.reserve_for(&peer).await else { return Response::Voided };
    let is_flushed = node.replicator.flush_to(&peer.node_id, u64::MAX, node.call_timeout()).await;
    let is_current = node.segment.annex().allowances.reserve.version() == version && !node.ownership.is_claiming();
    let lost_ago_ms = node.segment.annex().allowances.last_loss_ms().map(|at_ms| node.now_ms().saturating_sub(at_ms));
    if is_flushed && is_current { Response::Granted { hosts, lost_ago_ms } } else { Response::Voided }
}

/// An answer that is worked out in a task of its own: a connection that is lost must not leave slots frozen, or an
/// operation half decided.
fn to_the_end(answer: impl Future<Output = Response> + Send + 'static) -> Answer {
    let answered = task::spawn(answer);
    Answer::Later(Box::pin(async move {
        answered.await.unwrap_or_else(|_| Response::Error("the node is shutting down".to_string()))
    }))
}

/// Answers processes of the segment.
pub struct HostHandler(pub Arc<Node>);

impl Handler for HostHandler {
    fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        let node = self.0.clone();
        let deadline = Instant::now() + deadline_of(timeout_ms(&node.config, &node.store));
        match request {
            Request::Ping => Answer::Now(Response::Pong { vouches: true }),
            request if node.is_closing() => {
                let reply = if let Request::Call(call) = &request { node.answer_closing(call) } else { None };
                Answer::Now(
                    reply.map_or_else(|| Response::Error("the node is shutting down".to_string()), Response::Reply),
                )
            }
            Request::Call(call) => {
                let (done, reply) = tokio::sync::oneshot::channel();
                let deadline = Instant::now() + deadline_of(timeout_ms_of(&node.config, &node.store, &call));
                node.submit(
                    RequestId { stream: peer.stream, id },
                    call,
                    deadline,
                    Box::new(move |reply| drop(done.send(reply))),
                );
                Answer::Later(Box::pin(async move {
                    match reply.await {
                        Ok(reply) => Response::Reply(reply),
                        Err(_) => Response::Error("the node is shutting down".to_string()),
                    }
                }))
            }
            Request::Flush { namespace } => Answer::Later(Box::pin(async move {
                let deadline = Instant::now() + flush_timeout(&node.config, &node.store) - MARGIN;
                if node.flush_everywhere(namespace.to_vec(), deadline).await {
                    Response::Done
                } else {
                    Response::Error("an owner is unreachable".to_string())
                }
            })),
            Request::Direct(direct) => Answer::Later(Box::pin(node.router.clone().read_after_timeout(direct))),
            Request::Confirm(key, term) => to_the_end(node.router.clone().confirm_again(key, term)),
            Request::CatchUp => Answer::Later(Box::pin(catch_up::ask(node, deadline))),
            Request::Reconcile(key) => Answer::Later(Box::pin(async move {
                node.router.clone().reconcile(key, deadline).await;
                Response::Done
            })),
            Request::Inspect(origin, query) => Answer::Later(Box::pin(inspect::pass_on(node, origin, query))),
            Request::Forget(node_ids) => {
                let forgotten = node.forget(&node_ids);
                if forgotten.is_ok() {
                    tracing::warn!(?node_ids, "ephpm_kv_forget() has removed voters");
                }
                Answer::Now(forgotten.map_or_else(Response::Error, |()| Response::Done))
            }
            _ => Answer::Now(Response::Error("not a request of a host's process".to_string())),
        }
    }

    fn connected(&self, _: &Peer) -> Result<(), String> {
        Ok(())
    }

    fn disconnected(&self, _: &Peer) {}
}

/// The node's share of a caller's `timeout_ms`.
pub fn deadline_of(timeout_ms: u64) -> Duration {
    let timeout = Duration::from_millis(timeout_ms);
    timeout.saturating_sub(MARGIN).max(timeout / 2)
}
