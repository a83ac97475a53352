//! Resolves calls that timed out or lost their connection, so that each increment is counted at most once.
//!
//! Applied request ids travel with batches and follow each pull. A leaving node announces that it has gone only after a
//! quorum of the others, and every member that is not a voter yet, has acknowledged all its ids. The resolving node
//! asks a quorum, so after a graceful leave it finds every applied id.
//!
//! An increment that was not applied is dropped if its counter has ended since the caller's reply.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::membership::remember_ms;
use kv_net::wire::message::{Call, Reply, Request, Response, Unanswered};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::metrics::Lost;
use kv_store::record::RequestId;
use kv_store::store::Op;
use tokio::time::Instant;

use super::late::Since;
use super::{Pending, Router};
use crate::caller::{amount, estimate, estimate_uncounted, is_overtaken, note_late_write, part_of};

/// How long to wait for a late reply before sending `Resolve`. In a partition the reply may never come.
const REPLY_FOR: Duration = Duration::from_secs(2);

/// Time between two `Resolve` requests: during the first [`ASK_OFTEN_FOR`], and afterwards.
const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_LATER_EVERY: Duration = Duration::from_secs(1);
const ASK_OFTEN_FOR: Duration = Duration::from_secs(20);

/// Timeout of one `Resolve` request.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause between two questions about a call that has been unresolved since `asked_at`.
pub(super) async fn pause_asking(asked_at: Instant) {
    tokio::time::sleep(if asked_at.elapsed() < ASK_OFTEN_FOR { ASK_EVERY } else { ASK_LATER_EVERY }).await;
}

/// Whether `asked_at` is so long ago that the cluster has forgotten a member that was missing then.
pub(super) fn is_forgotten(asked_at: Instant) -> bool {
    asked_at.elapsed() >= Duration::from_millis(remember_ms())
}

impl Router {
    /// Returns an estimate now and resolves the call in the background.
    pub(super) fn leave_unresolved(self: &Arc<Self>, call: &Call, pending: Pending) -> Reply {
        let reply = match call.op {
            _ if !is_overtaken(&self.store, call) => estimate(&self.store, call),
            Op::Incr { .. } => estimate_uncounted(&self.store, call),
            _ => Reply::NO_OWNER,
        };
        note_late_write(&self.store, &self.config, call);
        self.start_resolving(call.clone(), pending, self.since(call));
        reply
    }

    /// Resolves a call that timed out on a PHP process's direct connection to the owner.
    pub fn resolve_unanswered(self: &Arc<Self>, unanswered: Unanswered) {
        let Unanswered { call, of: (node_id, origin), stream, id, sent_ms, expected } = unanswered;
        let ago = Duration::from_millis(self.store.clock().since_boot_ms().saturating_sub(sent_ms));
        let now = Instant::now();
        let asked_at = now.checked_sub(ago).unwrap_or(now);
        // Calls on one stream count as one timeout for the circuit breaker: the sending process may be the cause.
        if self.silent[stream as usize % self.silent.len()].swap(stream, Ordering::Relaxed) != stream
            && let Some(index) = self.peers.index_of(&node_id)
        {
            self.peers.timed_out(index);
        }

        let pending = Pending { node_id, origin, request: RequestId { stream, id }, is_early: false, reply: None };
        self.start_resolving(call, pending, Since { asked_at, expected });
    }

    fn start_resolving(self: &Arc<Self>, call: Call, pending: Pending, since: Since) {
        if call.op.is_conditional() {
            return self.undo_everywhere(pending.request, &call);
        }
        // Only increments need resolving. After other operations this host's copy already matches the caller's reply.
        if !call.op.is_incr() {
            return;
        }
        let router = self.clone();
        self.spawn_unresolved(amount(&call), async move {
            match router.find_result(&call, pending, since.asked_at).await {
                Ok(Some(reply)) => {
                    for (at, delta) in call.op.deltas().iter().enumerate() {
                        if let Err(refusal) = part_of(&reply, at).outcome.into_int() {
                            router.lose(refusal.into(), delta.unsigned_abs());
                        }
                    }
                }
                Ok(None) => {}
                Err(NotApplied(_)) => router.count_late(&call, since).await,
                Err(Unknown(_)) => router.lose(Lost::Unresolved, amount(&call)),
            }
        });
    }

    /// Waits for the reply to a call, and then asks for its result. `Ok(None)`: it was applied, and the reply is lost.
    pub(super) async fn find_result(
        &self,
        call: &Call,
        mut pending: Pending,
        asked_at: Instant,
    ) -> CallResult<Option<Reply>> {
        if let Some(reply) = pending.reply.take()
            && let Ok(Ok(Ok(response))) = tokio::time::timeout(REPLY_FOR, reply).await
        {
            return self.handle_response(response, call).map(Some);
        }
        let Pending { node_id, origin, .. } = &pending;
        let is_missing = || self.peers.view().member(node_id).is_none() && !self.peers.has_left(node_id, *origin);
        // Keep asking while the called member is remembered: after a partition it returns and knows the result.
        while !is_forgotten(asked_at) {
            match self.ask_result(call, &pending).await {
                Some(result) => return result.map(|()| None),
                None if !self.may_wait_for_missing(asked_at) && is_missing() => break,
                None => pause_asking(asked_at).await,
            }
        }
        Err(Unknown(Cause::Forgotten))
    }

    /// From now on, an unresolved call to a missing host counts as lost.
    pub fn give_up_missing_hosts(&self) {
        self.awaits_missing_hosts.store(false, Ordering::Relaxed);
    }

    /// Whether a call that has been unresolved since `asked_at` still waits for a host that is out of the view.
    pub(super) fn may_wait_for_missing(&self, asked_at: Instant) -> bool {
        self.awaits_missing_hosts.load(Ordering::Relaxed) && !is_forgotten(asked_at)
    }

    /// Asks for the result of a call. `None`: ask again later.
    ///
    /// - While the called segment is in the view, only its node is asked.
    /// - While it is absent, the current owner is asked, and only "applied" is trusted. A partitioned node may have
    ///   applied the call, and will hand off its share later.
    /// - Once the segment is gone for good, all members are asked. If none has the id and any of them saw a graceful
    ///   leave, the call was not applied. (This host may have missed the leave.)
    /// - If the host was killed, the result is unknown: a pull may have brought the copy without its ids.
    async fn ask_result(&self, call: &Call, pending: &Pending) -> Option<CallResult> {
        let Pending { node_id, origin, .. } = pending;
        let cell = self.peers.cell(node_id)?;
        let same_segment = cell.origin() == *origin;
        let present = cell.is_present();
        if same_segment && present {
            let known = self.result_at(node_id, call, pending).await?;
            // A new segment of that host knows no request of the old one.
            return self.peers.has_reached(node_id, *origin).then_some(known.result);
        }
        let owner = self.peers.owner_of(call.key.slot())?;
        let Resolution { mut result, mut left } = self.result_at(&owner, call, pending).await?;
        let killed = present && !same_segment;
        let view = self.peers.view();
        if result.is_ok() || !(left || killed) || !view.quorum {
            return result.is_ok().then_some(result);
        }
        for member in view.without_clients().filter(|member| member.info.node_id != owner) {
            let known = self.result_at(&member.info.node_id, call, pending).await?;
            match known.result {
                Ok(()) => return Some(known.result),
                Err(Unknown(_)) => result = known.result,
                Err(NotApplied(_)) => left |= known.left,
            }
        }
        Some(if left { result } else { Err(Unknown(Cause::Forgotten)) })
    }

    /// Asks one member for the result of the call, and whether the called node has left gracefully.
    async fn result_at(&self, node_id: &str, call: &Call, pending: &Pending) -> Option<Resolution> {
        let RequestId { stream, id } = pending.request;
        let (result, left, kept_from) = if self.peers.view().is_me(node_id) {
            (self.store.resolve(stream, id).ok()?, false, self.store.annex().ids_kept_from.get())
        } else {
            let of = (pending.node_id.clone(), pending.origin);
            let request = Request::Resolve { stream, ids: vec![id], of };
            let answer = self.peers.ask(node_id, request, ASK_TIMEOUT).await;
            let Ok(Response::Results { results, left, kept_from }) = answer else { return None };
            (*results.first()?, left, kept_from)
        };
        // This host may have been paused for longer than that member keeps an id.
        let result = result.map_err(|error| if call.stamp < kept_from { Unknown(Cause::Forgotten) } else { error });
        Some(Resolution { result, left: left || self.peers.has_left(&pending.node_id, pending.origin) })
    }
}

/// One member's answer about a call.
struct Resolution {
    result: CallResult,
    /// The called node has left gracefully.
    left: bool,
}
