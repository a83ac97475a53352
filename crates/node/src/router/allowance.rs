//! The node's part of the policy "allowance": an owner grants and recalls, and the other hosts ask and report. See
//! `docs/design/allowance.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::Phase;
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_store::error::Refusal;
use kv_store::ratelimit::{Hit, LIMIT_MAX, Policy};
use kv_store::record::{KeyBuf, KeyState, Limited, Term};
use kv_store::segment::allowances::HostCount;
use kv_store::store::{Buffered, Op, Outcome, WriteRole};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::task;

/// Time between two requests for allowances, and the timeout of each.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Hosts notice one loss within so many milliseconds of each other.
const SAME_LOSS_MS: u64 = 1_000;

/// Most closed keys that an owner remembers. A key that it has forgotten costs another recall.
const CLOSED_MAX: usize = 100_000;

/// A close covers its window although the coarse clock shows up to so many milliseconds more.
const CLOCK_STEP_MS: u64 = 12;

#[derive(Default)]
struct ClosedKey {
    /// Until when all hosts have closed it.
    until: Mutex<Option<Instant>>,
    /// The hits that need a recall wait for one, under this lock.
    recalling: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct Allowances {
    /// Held while this owner sets its reserve up.
    reserving: tokio::sync::Mutex<()>,
    /// The members that the reserve is for.
    holders: Mutex<Vec<String>>,
    closed: Mutex<BTreeMap<KeyBuf, Arc<ClosedKey>>>,
    asked_at: Mutex<Option<Instant>>,
}

/// The hits of `call`, each with its key and rule.
fn hits_of(call: &Call) -> Vec<Limited> {
    match call.op {
        Op::Limit { rule, hit } => vec![Limited { key: call.key.clone(), rule, hit }],
        Op::LimitAll(ref calls) => calls.clone(),
        _ => Vec::new(),
    }
}

impl Router {
    fn reserve(&self) -> &HostCount {
        &self.store.annex().allowances.reserve
    }

    fn grant(&self, index: u16) -> &HostCount {
        &self.store.annex().allowances.grants[usize::from(index)]
    }

    /// An owner waits less for a recall than its caller does for the reply.
    fn recall_deadline(&self) -> Instant {
        Instant::now() + self.call_timeout() * 3 / 4
    }

    /// Decides hits or a reset as the owner in `term`, after a recall if they need one. If a host does not answer, the
    /// reply is degraded. `None`: the slot has moved, and nothing was counted.
    pub(super) async fn decide_reserved(self: &Arc<Self>, call: &Call, term: Term, deadline: Instant) -> Option<Reply> {
        let deadline = deadline.min(self.recall_deadline());
        let mut is_exact = true;
        if call.op == Op::Del {
            // The hits of a host that does not answer count after the reset.
            is_exact = self.set_up_reserve(deadline).await
                && self.ask_holders(Request::Recall(Some((call.key.clone(), 0))), deadline).await;
        }
        let reply = loop {
            if self.table().own_term(call.key.slot()) != Some(term) {
                return None;
            }
            let reply = self.apply_here(call, term);
            if call.op == Op::Del {
                break reply;
            }
            if reply.outcome != Outcome::Refused(Refusal::Reserved) {
                return Some(reply);
            }
            let open = self.open_key(call, term);
            let has_reserve = self.reserve().get().is_some();
            if !is_exact || has_reserve && open.is_none() {
                let mut plain = call.clone();
                plain.op.drop_allowance();
                let reply = self.apply_here(&plain, term);
                is_exact &= !self.needs_lost_hits(call, &reply.outcome);
                break reply;
            }
            is_exact = Instant::now() < deadline
                && match open {
                    Some((key, ms)) if has_reserve => self.close(key, ms, deadline).await,
                    _ => self.set_up_reserve(deadline).await,
                };
        };
        is_exact &= self.spread_room(call, term, deadline).await;
        Some(Reply { degraded: reply.degraded || !is_exact, ..reply })
    }

    /// Has all holders store the limits that `call` has reset or refunded, so that none refuses by an old copy. Returns
    /// whether they did.
    async fn spread_room(&self, call: &Call, term: Term, deadline: Instant) -> bool {
        let refunds = hits_of(call).into_iter().filter(|it| it.hit.cost < 0 && it.hit.counts);
        let keys = if call.op == Op::Del { vec![call.key.clone()] } else { refunds.map(|it| it.key).collect() };
        let mut copies = Vec::new();
        for key in keys {
            let Ok(state) = self.store.state(key.as_key()) else { return false };
            copies.extend(state.map(|state| KeyState { key, state }));
        }
        copies.is_empty()
            || self.still_holds_lease(call.key.slot(), term)
                && self.ask_holders(Request::Witness(copies, term), deadline).await
    }

    /// Whether an allowed hit has taken room that a lost member may have used.
    fn needs_lost_hits(&self, call: &Call, outcome: &Outcome) -> bool {
        let decisions = match outcome {
            Outcome::Decided(decision) => std::slice::from_ref(decision),
            Outcome::DecidedAll(all) => all,
            _ => return false,
        };
        hits_of(call).iter().zip(decisions).any(|(Limited { rule, hit, .. }, decision)| {
            let lost = self.store.annex().allowances.lost_hits(rule, decision.reset_ms, self.store.now_ms());
            rule.policy == Policy::Allowance && hit.cost > 0 && decision.allowed && decision.remaining < lost
        })
    }

    /// Answers a peer's call that needs a recall.
    pub async fn serve_reserved(self: Arc<Self>, call: Call) -> Response {
        let term = self.table().term(call.key.slot());
        let Some(reply) = self.decide_reserved(&call, term, self.recall_deadline()).await else {
            return Response::NotOwner { owner: None, term };
        };
        Response::Reply(Reply { state: self.store.state(call.key.as_key()).ok().flatten(), ..reply })
    }

    /// A key of `call` that is not closed until the end of its window, and the milliseconds to close it for.
    fn open_key(&self, call: &Call, term: Term) -> Option<(KeyBuf, u64)> {
        hits_of(call).into_iter().find_map(|Limited { key, rule, .. }| {
            let look = self.store.limit(key.as_key(), &rule.plain(), Hit::LOOK, WriteRole::Owner { term });
            let (left_ms, spare_ms) = match look.map_or(0, |decision| decision.reset_ms) {
                // The window begins only after the recall.
                0 => (rule.window_ms, self.call_timeout().as_millis() as u64),
                left_ms => (left_ms, 0),
            };
            let until = self.allowances.closed.lock().get(&key).and_then(|closed| *closed.until.lock());
            let is_open =
                rule.policy == Policy::Allowance && until < Some(Instant::now() + Duration::from_millis(left_ms));
            is_open.then_some((key, left_ms + spare_ms + CLOCK_STEP_MS))
        })
    }

    /// Has all hosts close `key` for `ms` milliseconds and report their hits. Returns whether they did.
    async fn close(&self, key: KeyBuf, ms: u64, deadline: Instant) -> bool {
        let closed = self.allowances.closed.lock().entry(key.clone()).or_default().clone();
        let before = *closed.until.lock();
        let Ok(_recalling) = tokio::time::timeout_at(deadline, closed.recalling.lock()).await else { return false };
        if *closed.until.lock() != before {
            return true;
        }
        let end = Instant::now() + Duration::from_millis(ms);
        let is_closed = self.ask_holders(Request::Recall(Some((key, ms))), deadline).await;
        *closed.until.lock() = before.max(is_closed.then_some(end));
        is_closed
    }

    /// Frees the memory of closes that have ended.
    pub fn forget_ended_closes(&self) {
        let mut closed = self.allowances.closed.lock();
        let has_room = closed.len() <= CLOSED_MAX;
        closed.retain(|_, key| Arc::strong_count(key) > 1 || has_room && *key.until.lock() > Some(Instant::now()));
    }

    /// Recalls the allowances that were granted for other members or slots. Returns whether all hosts have answered.
    async fn set_up_reserve(self: &Arc<Self>, deadline: Instant) -> bool {
        let Ok(_reserving) = tokio::time::timeout_at(deadline, self.allowances.reserving.lock()).await else {
            return false;
        };
        let version = self.reserve().version();
        let view = self.peers.view();
        if self.reserve().get().is_some() {
            return true;
        }
        let in_phase = |phase| -> Vec<String> {
            view.other_members().filter(|it| it.phase == phase).map(|it| it.info.node_id.clone()).collect()
        };
        let is_recalled = self.store.await_deciding_threads().is_ok()
            && self.report_hits(None, deadline).await
            && self
                .ask_all([Phase::Ready, Phase::Leaving].map(in_phase).concat(), Request::Recall(None), deadline)
                .await;
        if is_recalled {
            let grants = self.table().copies_all();
            let holders = if grants { in_phase(Phase::Ready) } else { Vec::new() };
            self.allowances.closed.lock().clear();
            self.store.annex().allowances.has_holders.store((!holders.is_empty()).into(), Ordering::SeqCst);
            self.reserve().set(version, holders.len() as u16 + 1);
            *self.allowances.holders.lock() = holders;
        }
        is_recalled
    }

    async fn ask_holders(&self, request: Request, deadline: Instant) -> bool {
        let holders = self.allowances.holders.lock().clone();
        self.ask_all(holders, request, deadline).await
    }

    /// Returns whether each member has done what `request` asks.
    async fn ask_all(&self, node_ids: Vec<String>, request: Request, deadline: Instant) -> bool {
        let mut asking = self.peers.asking();
        let timeout = deadline.saturating_duration_since(Instant::now());
        let blames = self.is_fair(timeout);
        for node_id in &node_ids {
            if self.peers.is_reachable(node_id) {
                asking.ask(node_id, request.clone(), timeout);
            }
        }
        let mut done = 0;
        while let Some((node_id, answer)) = asking.next().await {
            match self.peers.index_of(&node_id) {
                Some(index) if answer.is_ok() => self.peers.answered(index),
                Some(index) if blames => self.peers.timed_out(index),
                _ => {}
            }
            done += usize::from(answer == Ok(Response::Done));
        }
        done == node_ids.len()
    }

    /// The number of hosts in the reserve, and its version. `None`: `peer` cannot have an allowance yet.
    pub async fn reserve_for(self: &Arc<Self>, peer: &Peer) -> Option<(u16, u32)> {
        self.set_up_reserve(self.recall_deadline()).await;
        let is_holder = self.peers.is_member(peer) && self.allowances.holders.lock().contains(&peer.node_id);
        Some((self.reserve().get().filter(|hosts| *hosts == 1 || is_holder)?, self.reserve().version()))
    }

    /// Asks the owners for the allowances that this host lacks, if a hit has wanted one.
    pub fn ask_for_allowances(self: &Arc<Self>) {
        let is_wanted = &self.store.annex().allowances.is_wanted;
        let mut asked_at = self.allowances.asked_at.lock();
        if asked_at.is_some_and(|at| at.elapsed() < ASK_EVERY) || is_wanted.swap(0, Ordering::Relaxed) == 0 {
            return;
        }
        *asked_at = Some(Instant::now());
        let view = self.peers.view();
        for owner in view.owners_eligible().into_iter().filter(|it| !it.is_me && !view.me().info.client) {
            let router = self.clone();
            let node_id = owner.info.node_id.clone();
            let Some(index) = self.peers.index_of(&node_id).filter(|index| self.grant(*index).get().is_none()) else {
                continue;
            };
            task::spawn(async move {
                let grant = router.grant(index);
                // The first request may cause a recall, which outdates its answer.
                for _ in 0..2 {
                    let version = grant.version();
                    if grant.get().is_none()
                        && let Ok(Response::Granted { hosts, lost_ago_ms }) =
                            router.peers.ask(&node_id, Request::Allowance, ASK_EVERY).await
                    {
                        lost_ago_ms.inspect(|ago_ms| router.hear_of_loss(*ago_ms));
                        grant.set(version, hosts);
                    }
                }
            });
        }
    }

    /// An owner has lost a member so long ago. This host may be new, or may still see that member.
    fn hear_of_loss(&self, ago_ms: u64) {
        let allowances = &self.store.annex().allowances;
        let at_ms = self.store.now_ms().saturating_sub(ago_ms);
        if allowances.last_loss_ms().is_none_or(|last_ms| last_ms + SAME_LOSS_MS < at_ms) {
            allowances.note_loss(at_ms.max(1));
        }
    }

    /// Ends this host's allowance of a key, or of all keys of `peer`, and reports its hits.
    pub async fn serve_recall(self: Arc<Self>, peer: Peer, close: Option<(KeyBuf, u64)>) -> Response {
        let ended = match &close {
            Some((key, ms)) => self.store.close_allowance(key.as_key(), *ms),
            None => {
                self.peers.index_of(&peer.node_id).inspect(|index| self.grant(*index).clear());
                self.store.await_deciding_threads()
            }
        };
        let key = close.as_ref().map(|(key, _)| key.as_key());
        if ended.is_ok() && self.report_hits(key, self.recall_deadline()).await {
            Response::Done
        } else {
            Response::Voided
        }
    }

    /// Closes a key if the reply to its report shows that only the reserve is left. The copy shows that too, but may be
    /// evicted, or end a moment before the owner's window.
    pub(super) fn close_if_reserved(&self, reported: &Buffered, outcome: &Outcome) {
        let key = reported.key.as_key();
        if let (Some(rule), Outcome::Decided(decision)) = (reported.rule, outcome)
            && let Some(index) = self.table().owner(key.slot()).index()
            && self
                .grant(index)
                .get()
                .is_some_and(|hosts| LIMIT_MAX.saturating_sub(decision.remaining) + rule.reserve(hosts) >= rule.limit)
        {
            // A thread that is paused in the shard still finds these hits in the buffer.
            let _ = self.store.close_allowance(key, decision.reset_ms.min(rule.window_ms));
        }
    }
}
