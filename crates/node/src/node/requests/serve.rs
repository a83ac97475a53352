//! Answers requests: from peers over TCP, and from the host's processes over its socket.

use std::sync::Arc;

use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::{Request, Response, Standing};
use kv_store::error::Refusal;
use kv_store::metrics::Plane;
use kv_store::record::RequestId;
use kv_store::store::Outcome;
use tokio::time::Instant;

use super::{fold, inspect};
use crate::node::history::{age, meeting, tombstones};
use crate::node::parts::Node;
use crate::task;
use crate::wait::{NODE_MARGIN, Urgency, Wait};

const SHUTTING_DOWN: &str = "the node is shutting down";

/// Answers peers.
pub struct PeerHandler(pub Arc<Node>);

impl Handler for PeerHandler {
    fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        if self.0.inbound.lock().outdated.contains(&peer.stream) {
            return Answer::Close;
        }
        let serve = |request| self.answer(peer, id, request);
        #[cfg(feature = "testing")]
        let serve = |request| crate::node::fault_injection::corrupt(&self.0.store, request, serve);
        let answer = serve(request);
        // Peers take this host for one that was killed.
        if self.0.segment.is_damaged() { later(std::future::pending()) } else { answer }
    }

    fn connected(&self, peer: &Peer) -> Result<(), String> {
        self.0.inbound.lock().current.push((peer.stream, (!peer.is_process()).then(|| peer.node_id.clone())));
        if !peer.is_process() {
            self.0.replicator.connected(&peer.node_id);
        }
        Ok(())
    }

    fn disconnected(&self, peer: &Peer) {
        self.0.handoff.forget_stream(peer.stream);
        let mut inbound = self.0.inbound.lock();
        inbound.current.retain(|(stream, _)| *stream != peer.stream);
        inbound.outdated.remove(&peer.stream);
    }

    fn refused(&self) {
        self.0.segment.metrics().refuse(Plane::Data, 1);
    }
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
        let node = &self.0;
        let Node { router, replicator, ownership, peers, .. } = &**node;
        let request_id = RequestId { stream: peer.stream, id };
        // This host may have missed deletes that the peer has seen, and cannot have found out.
        let is_unjudged = || !Standing::is_in(peer.protocol) && !peers.is_member(peer) && !node.holds_lease();
        if matches!(request, Request::Sync { wants: Some(_), .. } | Request::Compare(_)) {
            // The late pull of a node or a connection that has ended must not replace what the next one has asked for.
            if node.view().generation_of(&peer.node_id).is_some_and(|it| it != peer.generation) {
                return Answer::Now(Response::not_in_view());
            }
            node.inbound.lock().outdate_older(peer);
        }
        Answer::Now(match request {
            Request::Ping => Response::Pong { vouches: peers.vouches_for(peer) },
            Request::Meet(theirs) => meeting::answer(node, peer, &theirs),
            // Copies that are about to go must meet no newer state, and no owner. The sender repeats both.
            Request::Replicate(_) | Request::Announce { .. } if node.is_returning() => {
                error("this node has missed deletes, and drops its copies: retry later")
            }
            Request::Replicate(_) if age::is_being_corrected(node) => {
                error("this node corrects the TTLs of its snapshot: retry later")
            }
            _ if brings_copies(&request) && peers.is_stale(&peer.node_id) => {
                error("the sender has not shown that its copies count: retry later")
            }
            // The caller sends both again.
            Request::Call(call) if !peer.is_process() && node.handoff.lacks_entry_ahead(request_id, &call.key) => {
                Response::Voided
            }
            Request::Call(call)
                if !call.op.is_conditional() && node.store.resets_allowances(call.key.as_key(), &call.op) =>
            {
                return to_the_end(router.clone().serve_reserved(call));
            }
            Request::Call(call) if router.lacks_bytes(&call) && node.table().owns(call.key.slot()) => {
                return later(router.clone().fetch_for_peer(call.key));
            }
            Request::Call(call) => match router.serve(peer, id, &call) {
                (Response::Reply(reply), Some(change)) => {
                    let router = router.clone();
                    return to_the_end(
                        async move { Response::Reply(router.confirm(&call, change, reply, None).await) },
                    );
                }
                (Response::Reply(reply), None) if reply.outcome == Outcome::Refused(Refusal::Reserved) => {
                    return to_the_end(router.clone().serve_reserved(call));
                }
                (response, _) => response,
            },
            Request::CallWithin(_, call) => return self.answer(peer, id, Request::Call(call)),
            Request::Direct(direct) => match router.serve_direct(peer, id, direct) {
                (response, None) => response,
                (response, Some(unconfirmed)) => {
                    return to_the_end(router.clone().confirm_direct(response, unconfirmed));
                }
            },
            Request::Confirm(key, term) => return to_the_end(router.clone().confirm_again(key, term)),
            Request::Witness(copies, term) => replicator.serve_as_witness(peer, &copies, term),
            Request::Recall(close) => return to_the_end(router.clone().serve_recall(peer.clone(), close)),
            Request::Allowance => return to_the_end(grant_allowance(node.clone(), peer.clone())),
            Request::CatchUp => return to_the_end(send_changes(node.clone(), peer.node_id.clone())),
            Request::Behind => replicator.note_behind(peer),
            Request::Replicate(batch) => replicator.take_batch(peer, batch),
            // A host of protocol 3 brings no standing. This one judges its copies when that host comes into the view.
            Request::Sync { .. } | Request::Differences(_) if is_unjudged() => Response::not_in_view(),
            Request::Sync { cursor, slots, owned, wants } => {
                replicator.page(&peer.node_id, cursor, &slots, owned, wants)
            }
            Request::Fetch { keys, older } => replicator.fetch(&keys, older).unwrap_or_else(Response::from),
            Request::Claim { slots, synced_to } => {
                return to_the_end(ownership.clone().hand_over(peer.clone(), slots, synced_to));
            }
            Request::Survey { slots, first } => return to_the_end(replicator.clone().serve_survey(slots, first)),
            Request::Differences(asked) => {
                return to_the_end(replicator.clone().serve_differences(peer.node_id.clone(), asked));
            }
            Request::Compare(asked) => {
                return to_the_end(replicator.clone().serve_compare(peer.node_id.clone(), asked));
            }
            Request::SyncCells { cursor, cells } => {
                return to_the_end(replicator.clone().serve_cells(peer.node_id.clone(), cursor, cells));
            }
            Request::Unclaim => {
                peers.lease().unclaim(peer.stream);
                Response::Done
            }
            Request::Prolong => done_if(peers.lease().prolong(&peer.node_id, peers.since_boot_ms())),
            Request::Unwitnessed { slots, left_ms } => ownership.take_unwitnessed(&slots, left_ms),
            Request::Raise { term, keys } => replicator.take_raise(peer, term, &keys),
            Request::Announce { slots, term, provisional } => {
                ownership.take_announcement(peer, &slots, term, provisional)
            }
            Request::Handoff(copies) => {
                node.handoff.receive(&peer.node_id, meeting::gap_of(node, &peer.node_id), request_id, &copies)
            }
            Request::Seal(at, folds) => fold::answer(node, peer, at, folds),
            Request::Resolve { stream, ids, of: (node_id, origin) } => {
                match ids.iter().map(|id| node.store.resolve(stream, *id)).collect() {
                    Ok(results) => Response::Results {
                        results,
                        left: peers.has_left(&node_id, origin),
                        kept_from: node.annex().ids_kept_from.get(),
                    },
                    Err(refusal) => refusal.into(),
                }
            }
            Request::Digest { small_max, slots } => {
                replicator.take_digest(peer, small_max, slots);
                Response::Done
            }
            Request::Offer(copies) => replicator.take_offer(copies),
            Request::Check { copies, is_late } => replicator.answer_check(&copies, is_late),
            Request::Receipt(receipt) => {
                router.take_receipt(receipt);
                Response::Done
            }
            Request::Undo(request, call) => {
                router.take_undo(request, &call);
                Response::Done
            }
            Request::LockWanted(key, value) => {
                // A closing node passes no release on, so its requests can no longer give their sessions up.
                let has_ended = node.is_closing() && key.as_key().is_session_lock();
                done_if(!has_ended && !router.is_orphan(&key, &value))
            }
            Request::Abandon(_) | Request::Reconcile(_) | Request::Forget(_) => error("not a request of a peer"),
            Request::Inspect(origin, query) => return later(inspect::answer(node.clone(), origin, query)),
            Request::WasConnected => tombstones::answer_protocol_3(node),
            Request::Flush { namespace } => {
                let node = node.clone();
                let caller = peer.node_id.clone();
                return later(async move {
                    if !node.router.flush_owned(&namespace).await {
                        return error("slots are changing their owner, or the store is busy");
                    }
                    // The caller's copies are gone before its call returns.
                    node.replicator.flush_to(&caller, u64::MAX, node.peers.waits().of(Wait::Flush) / 2).await;
                    Response::Done
                });
            }
        })
    }
}

/// Grants `peer` an allowance, once its copies show which limits are nearly reached.
async fn grant_allowance(node: Arc<Node>, peer: Peer) -> Response {
    let Some((hosts, version)) = node.router.reserve_for(&peer).await else { return Response::Voided };
    let is_flushed = node.replicator.flush_to(&peer.node_id, u64::MAX, node.call_timeout()).await;
    let allowances = &node.annex().allowances;
    let is_current = allowances.reserve.version() == version && !node.ownership.is_claiming();
    let lost_ago_ms = allowances.last_loss_ms().map(|at_ms| node.now_ms().saturating_sub(at_ms));
    if is_flushed && is_current { Response::Granted { hosts, lost_ago_ms } } else { Response::Voided }
}

fn done_if(is_done: bool) -> Response {
    if is_done { Response::Done } else { Response::Voided }
}

fn error(text: &str) -> Response {
    Response::Error(text.to_owned())
}

/// An answer that is dropped with its connection.
fn later(answer: impl Future<Output = Response> + Send + 'static) -> Answer {
    Answer::Later(Box::pin(answer))
}

/// An answer that is worked out in a task of its own: a connection that is lost must not leave slots frozen, or an
/// operation half decided.
fn to_the_end(answer: impl Future<Output = Response> + Send + 'static) -> Answer {
    let answered = task::spawn(answer);
    later(async move { answered.await.unwrap_or_else(|_| error(SHUTTING_DOWN)) })
}

/// Answers processes of the segment.
pub struct HostHandler(pub Arc<Node>);

impl Handler for HostHandler {
    fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        let node = self.0.clone();
        let deadline_of = |urgency| node.peers.waits().deadline(urgency).for_node().end();
        let deadline = deadline_of(Urgency::Plain);
        match request {
            Request::Ping => Answer::Now(Response::Pong { vouches: true }),
            request if node.is_closing() => {
                let reply = if let Request::Call(call) = &request { node.answer_closing(call) } else { None };
                Answer::Now(reply.map_or_else(|| error(SHUTTING_DOWN), Response::Reply))
            }
            Request::Call(call) => {
                let (done, reply) = tokio::sync::oneshot::channel();
                let deadline = deadline_of(Urgency::of(&call));
                let ticket = RequestId { stream: peer.stream, id };
                node.submit(ticket, call, deadline, Box::new(move |reply| drop(done.send(reply))));
                later(async move { reply.await.map_or_else(|_| error(SHUTTING_DOWN), Response::Reply) })
            }
            Request::Flush { namespace } => later(async move {
                let deadline = Instant::now() + node.peers.waits().of(Wait::Flush) - NODE_MARGIN;
                let is_flushed = node.flush_everywhere(namespace.to_vec(), deadline).await;
                if is_flushed { Response::Done } else { error("an owner is unreachable") }
            }),
            Request::Direct(direct) => later(node.router.clone().read_after_timeout(direct)),
            Request::Confirm(key, term) => to_the_end(node.router.clone().confirm_again(key, term)),
            Request::CatchUp => later(catch_up(node, deadline)),
            Request::Reconcile(key) => later(async move {
                node.router.reconcile(key, deadline).await;
                Response::Done
            }),
            Request::Inspect(origin, query) => later(inspect::pass_on(node, origin, query)),
            Request::Forget(node_ids) => {
                let forgotten = node.forget(&node_ids);
                if forgotten.is_ok() {
                    tracing::warn!(?node_ids, "ephpm_kv_forget() has removed voters");
                }
                Answer::Now(forgotten.map_or_else(Response::Error, |()| Response::Done))
            }
            _ => Answer::Now(error("not a request of a host's process")),
        }
    }
}

/// Asks all members for their changes, for a thread that has taken a lock. `Done`: this host has every write that had
/// returned before.
async fn catch_up(node: Arc<Node>, deadline: Instant) -> Response {
    let view = node.view();
    let timeout = deadline.saturating_duration_since(Instant::now());
    if !view.other_members().all(|member| node.peers.is_reachable(&member.info.node_id)) {
        return Response::Voided;
    }
    let mut asked = node.peers.asking();
    for member in view.other_members() {
        asked.ask(&member.info.node_id, Request::CatchUp, timeout);
    }
    let have_all_sent = asked.are_all_done().await;
    done_if(have_all_sent && !node.ownership.is_claiming())
}

/// Sends all changes to `node_id`.
async fn send_changes(node: Arc<Node>, node_id: String) -> Response {
    let was_resending = node.ownership.is_resending();
    let is_flushed = node.replicator.flush_to(&node_id, u64::MAX, node.call_timeout()).await;
    // A new owner has yet to send the writes that it has found on other hosts.
    let is_new_owner = was_resending || node.ownership.is_resending() || node.ownership.is_claiming();
    let is_current = node.holds_lease() && !is_new_owner;
    done_if(is_flushed && is_current)
}
