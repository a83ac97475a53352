//! Calls that timed out or lost their connection: asked after until someone can tell, and counted at most once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Pending, Router};
use crate::caller::{amount, estimate};
use crate::cluster::membership::remember_ms;
use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{CallResult, Cause};
use crate::metrics::Lost;
use crate::placement;
use crate::record::RequestId;
use crate::store::Op;
use crate::wire::message::{Call, Reply, Request, Response, Unanswered};

/// How long a late answer is waited for before its call is asked after: over a partition it may never come.
const REPLY_FOR: Duration = Duration::from_secs(2);

/// Time between two questions, at first and once the first [`ASK_OFTEN_FOR`] are over.
const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_LATER_EVERY: Duration = Duration::from_secs(1);
const ASK_OFTEN_FOR: Duration = Duration::from_secs(20);

/// Deadline of one question.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

impl Router {
    /// Answers the caller now and finds out in the background what became of its call.
    pub(super) fn leave_unresolved(self: &Arc<Self>, call: Call, pending: Pending) -> Reply {
        let reply = estimate(&self.store, &call);
        let told = self.store.segment().hlc(self.store.clock());
        self.ask_after(call, pending, Since { asked_at: Instant::now(), told });
        reply
    }

    /// A call that a PHP process has sent to its owner, or had another one send, was not answered in time.
    pub fn find_out(self: &Arc<Self>, unanswered: Unanswered) {
        let Unanswered { call, of: (node_id, origin), stream, id, sent_ms, told } = unanswered;
        let ago = Duration::from_millis(self.store.clock().since_boot_ms().saturating_sub(sent_ms));
        let now = Instant::now();
        let asked_at = now.checked_sub(ago).unwrap_or(now);
        // Calls that were sent together are one silence, which may be that of the process that has sent them.
        if self.silent[stream as usize % self.silent.len()].swap(stream, Ordering::Relaxed) != stream
            && let Some(index) = self.peers.index_of(&node_id)
        {
            self.peers.timed_out(index);
        }
        self.ask_after(call, Pending { node_id, origin, stream, id, reply: None }, Since { asked_at, told });
    }

    fn ask_after(self: &Arc<Self>, call: Call, pending: Pending, since: Since) {
        if call.op.is_conditional() {
            return self.undo_everywhere(RequestId { stream: pending.stream, id: pending.id }, &call);
        }
        // Only increments are counted: the other operations left this host's copy as the caller sees it.
        if !matches!(call.op, Op::Incr { .. }) {
            return;
        }
        let (router, amount) = (self.clone(), amount(&call));
        self.peers.table().unresolved.fetch_add(amount, Ordering::Relaxed);
        tokio::spawn(async move {
            router.clone().resolve(call, pending, since).await;
            // The node may have given up meanwhile.
            let open = &router.peers.table().unresolved;
            let _ = open.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |sum| sum.checked_sub(amount));
        });
    }

    async fn resolve(self: Arc<Self>, call: Call, mut pending: Pending, since: Since) {
        if let Some(reply) = pending.reply.take()
            && let Ok(Ok(Ok(response))) = tokio::time::timeout(REPLY_FOR, reply).await
        {
            let slot = placement::slot(call.key.as_key().name);
            if self.understand(response, slot, &call).is_err() {
                self.count_late(&call, since);
            }
            return;
        }
        // As long as the member that was asked is remembered: one that is cut off comes back and can tell.
        let ask_for = Duration::from_millis(remember_ms());
        while since.asked_at.elapsed() < ask_for {
            match self.ask_fate(&call, &pending).await {
                Some(Ok(())) => return,
                Some(Err(NotApplied(_))) => return self.count_late(&call, since),
                Some(Err(Unknown(_))) => break,
                None if since.asked_at.elapsed() < ASK_OFTEN_FOR => tokio::time::sleep(ASK_EVERY).await,
                None => tokio::time::sleep(ASK_LATER_EVERY).await,
            }
        }
        self.lose(&call, Lost::Unresolved);
    }

    /// Asks whoever can tell. The node itself while its segment lives: of others "applied" can be believed (the mark
    /// travels with the copy), but a node that is merely cut off may have applied the call, and will bring its share home.
    /// Once that segment is gone for good all members are asked. If none of them has the mark and it has left in order, as
    /// one of them knows (this one may have been cut off then), the call was not applied. If it was killed nobody can tell: a copy may have come by a pull, whose marks come later.
    async fn ask_fate(&self, call: &Call, pending: &Pending) -> Option<CallResult> {
        let cell = self.peers.cell(&pending.node_id)?;
        let same_segment = cell.origin.load(Ordering::Acquire) == pending.origin;
        let present = cell.presence.load(Ordering::Acquire) == 1;
        if same_segment && present {
            return Some(self.fate_at(&pending.node_id, pending).await?.fate);
        }
        let owner = self.peers.owner_of(placement::slot(call.key.as_key().name))?;
        let known = self.fate_at(&owner, pending).await?;
        let killed = present && !same_segment;
        let view = self.peers.view();
        if known.fate.is_ok() || !(known.left || killed) || !view.quorum {
            return known.fate.is_ok().then_some(known.fate);
        }
        let (mut left, mut unknown) = (known.left, matches!(known.fate, Err(Unknown(_))));
        for member in view.members.iter().filter(|member| !member.info.client && member.info.node_id != owner) {
            let known = self.fate_at(&member.info.node_id, pending).await?;
            if known.fate.is_ok() {
                return Some(Ok(()));
            }
            (left, unknown) = (left || known.left, unknown || matches!(known.fate, Err(Unknown(_))));
        }
        Some(if left && !unknown { Err(NotApplied(Cause::Rejected)) } else { Err(Unknown(Cause::Forgotten)) })
    }

    /// What a member knows of the call, and of who was asked.
    async fn fate_at(&self, node_id: &str, pending: &Pending) -> Option<Resolution> {
        let left = self.peers.has_left(&pending.node_id, pending.origin);
        if self.peers.view().is_me(node_id) {
            return Some(Resolution { fate: self.store.resolve(pending.stream, pending.id), left });
        }
        let of = (pending.node_id.clone(), pending.origin);
        let request = Request::Resolve { stream: pending.stream, ids: vec![pending.id], of };
        let known = known(self.peers.ask(node_id, request, ASK_TIMEOUT).await.ok()?)?;
        Some(Resolution { left: left || known.left, ..known })
    }

    /// The owner did not apply it: it becomes this host's share, unless its incarnation would be over by now.
    fn count_late(&self, call: &Call, since: Since) {
        let Op::Incr { deltas, ttl_ms } = &call.op else { return };
        if self.gave_up.load(Ordering::Relaxed) {
            return;
        }
        if ttl_ms.is_some_and(|ttl_ms| since.asked_at.elapsed() >= Duration::from_millis(ttl_ms)) {
            return self.lose(call, Lost::WindowEnded);
        }
        for delta in deltas {
            if self.store.incr_late(call.key.as_key(), *delta, *ttl_ms, since.told).is_err() {
                self.store.segment().metrics().lose(Lost::MemoryFull, delta.unsigned_abs());
            }
        }
    }

    fn lose(&self, call: &Call, reason: Lost) {
        if !self.gave_up.load(Ordering::Relaxed) {
            self.store.segment().metrics().lose(reason, amount(call));
        }
    }
}

/// Since when the fate of a call is open.
#[derive(Clone, Copy)]
struct Since {
    asked_at: Instant,
    /// Stamp of when the caller was told an estimate.
    told: u64,
}

/// What somebody knows of a call.
struct Resolution {
    fate: CallResult,
    /// Who was asked has left in order.
    left: bool,
}

fn known(response: Response) -> Option<Resolution> {
    match response {
        Response::Fates { fates, left } => Some(Resolution { fate: *fates.first()?, left }),
        _ => None,
    }
}
