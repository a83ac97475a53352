//! Undoes a conditional call whose caller got `false`.
//!
//! The owner sends the members a [`Receipt`] before the change. If a node answers `false` although the call may have
//! been applied, it asks all members to undo the call. A member does so if its copy is still the receipt's write. An
//! owner with the lease makes a regular write; any other host makes a diverged write. So the undo needs no particular
//! owner, and a later write wins over it.
//!
//! An `incr_within` is in the share of the node that has applied it. So only that node takes it back, once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_net::cluster::membership::remember_ms;
use kv_net::wire::message::{Call, Receipt, Request};
use kv_store::error::Refusal;
use kv_store::metrics::Dropped;
use kv_store::record::{Key, RequestId, Stamp, WriteId};
use kv_store::store::{Op, Outcome, WriteRole, text_of};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::unresolved::is_forgotten;
use super::{NEIGHBOURS_MAX, Router};
use crate::caller::{as_owner, role_of_write};
use crate::task;

/// How long a host looks for the write of a refused call: the write or its receipt may still be on the way.
const WATCH_FOR: Duration = Duration::from_secs(10);

/// Time between two attempts to reach a member, and the timeout of each.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// Most bytes of undo requests that wait for delivery.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// A waiting request counts as at least so many bytes, which limits their number.
const WAITING_BYTES_MIN: usize = 16 << 10;

/// Most bytes in one [`Recent`]: about 16,000 receipts.
const RECENT_BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Copy)]
struct KeptReceipt {
    receipt: Receipt,
    since: Instant,
    /// This node has made the write.
    is_own: bool,
}

impl KeptReceipt {
    /// The receipt with the TTL that is left now.
    fn current(&self) -> Receipt {
        self.receipt.aged(self.since.elapsed().as_millis() as u64)
    }
}

pub(super) struct Undos {
    receipts: Recent<RequestId, KeptReceipt>,
    refused: Recent<RequestId, Call>,
    /// The bounded increments in this host's shares, with their counter and result. `None`: it is undone.
    counted: Recent<RequestId, Option<(WriteId, i64)>>,
    /// Maps a write that an undo has restored in a new incarnation to its new id. The restored write may have to be
    /// undone, too.
    restored: Recent<WriteId, WriteId>,
    /// By ticket (a PHP thread's request to this node): the call that succeeded, or `None` if the thread has stopped
    /// waiting.
    tickets: Recent<RequestId, Option<(RequestId, Call)>>,
    /// The room of the undo requests that wait for delivery, in bytes.
    waiting: Arc<Semaphore>,
}

impl Default for Undos {
    fn default() -> Self {
        let remember = Duration::from_millis(remember_ms());
        Self {
            receipts: Recent::new(remember),
            refused: Recent::new(WATCH_FOR),
            counted: Recent::new(remember),
            restored: Recent::new(remember),
            tickets: Recent::new(remember),
            waiting: Arc::new(Semaphore::new(WAITING_BYTES_MAX)),
        }
    }
}

impl Router {
    /// Keeps the receipt of another owner.
    pub fn take_receipt(&self, receipt: Receipt) {
        self.keep_receipt(receipt, false);
    }

    /// Keeps the receipt of this node's write, or of a direct call that is to be undone. An undo sends
    /// it to the members, which may lack it.
    pub fn adopt_receipt(&self, receipt: Receipt) {
        self.keep_receipt(receipt, true);
    }

    fn keep_receipt(&self, receipt: Receipt, is_own: bool) {
        let kept = KeptReceipt { receipt, since: Instant::now(), is_own };
        self.undos.lock().receipts.insert(receipt.request, kept, 0);
    }

    /// Completes the receipt of a call that this node has applied, and queues it for the members before a batch with the
    /// change can leave. `None`: the change cannot be undone.
    pub(super) fn issue_receipt(&self, call: &Call, before: Receipt, outcome: &Outcome) -> Option<Receipt> {
        let key = call.key.as_key();
        let Ok(after) = self.write_id(key) else {
            self.store.annex().count_dropped(Dropped::Undo, 1);
            return None;
        };
        if after == WriteId::default() {
            return None;
        }
        let receipt = Receipt { after, ..before };
        if let (Op::IncrWithin { .. }, Outcome::Values(values)) = (&call.op, outcome) {
            let value = values.first()?.ok()?;
            self.undos.lock().counted.insert(receipt.request, Some((after, value)), 0);
            return Some(receipt);
        }
        self.adopt_receipt(receipt);
        // The holder's node deletes a session lock that its request did not get.
        if !key.is_session_lock() {
            for node_id in self.replicator.likely_holders(key.slot(), NEIGHBOURS_MAX) {
                self.replicator.queue_receipt(&node_id, receipt);
            }
        }
        Some(receipt)
    }

    /// Undoes `call` on this host, now or when its write arrives.
    pub fn take_undo(&self, request: RequestId, call: &Call) {
        let (kept, bytes) = detached(call);
        let mut undos = self.undos.lock();
        undos.refused.insert(request, kept, bytes);
        self.undo(&mut undos, request, call);
        let own = undos.receipts.get(&request).filter(|kept| kept.is_own).map(KeptReceipt::current);
        drop(undos);
        // A member that has joined since the write lacks its receipt, and may be the next owner.
        if let Some(receipt) = own {
            for node_id in self.replicator.likely_holders(call.key.slot(), NEIGHBOURS_MAX) {
                let _ = self.peers.send(&node_id, Request::Receipt(receipt));
            }
        }
    }

    /// Undoes the refused calls whose write has arrived since, or has been restored. `renamed` has the old and the new ids
    /// of writes that were restored in place of a lost value.
    pub fn undo_refused(&self, renamed: Vec<(WriteId, WriteId)>) {
        let mut undos = self.undos.lock();
        for (old, new) in renamed {
            undos.restored.insert(old, new, 0);
        }
        undos.refused.trim();
        self.store.annex().count_dropped(Dropped::Undo, std::mem::take(&mut undos.refused.dropped));
        for (request, call) in undos.refused.newest_first() {
            self.undo(&mut undos, request, &call);
        }
    }

    /// Undoes the calls that await their confirmation, before this host drops its copies. A later undo would give the
    /// cluster a value that it may have ended.
    pub fn undo_unconfirmed(&self) {
        let calls = std::mem::take(&mut *self.unconfirmed.lock());
        for (request, call) in calls.iter().filter(|(_, call)| !call.unlocks_session()) {
            self.take_undo(*request, call);
        }
    }

    /// Undoes `call` here, and on every member as soon as that member is reachable.
    pub(super) fn undo_everywhere(&self, request: RequestId, call: &Call) {
        if call.unlocks_session() {
            return;
        }
        self.take_undo(request, call);
        let receipt = self.undos.lock().receipts.get(&request).copied().filter(|kept| kept.is_own);
        let (call, bytes) = detached(call);
        // The call may have ended because its owner has just left the view.
        let view = self.peers.view();
        let mut node_ids = self.peers.lease().possible_holders(&view, self.peers.since_boot_ms());
        node_ids.extend(self.peers.owner_of(call.key.slot()));
        node_ids.retain(|node_id| view.member(node_id).is_none_or(|member| !member.is_me && !member.info.client));
        for node_id in node_ids {
            let waiting = self.undos.lock().waiting.clone();
            let Ok(room) = waiting.try_acquire_many_owned(bytes.max(WAITING_BYTES_MIN) as u32) else {
                self.store.annex().count_dropped(Dropped::Undo, 1);
                continue;
            };
            let store = self.store.clone();
            let peers = self.peers.clone();
            let undo = Request::Undo(request, call.clone());
            task::spawn(async move {
                let begun = Instant::now();
                let ask = || {
                    // No member has the receipt of a call that a thread of this host has applied.
                    receipt.inspect(|kept| _ = peers.send(&node_id, Request::Receipt(kept.current())));
                    peers.ask(&node_id, undo.clone(), RETRY_EVERY)
                };
                while ask().await.is_err() {
                    if is_forgotten(begun) {
                        return store.annex().count_dropped(Dropped::Undo, 1);
                    }
                    tokio::time::sleep(RETRY_EVERY).await;
                }
                drop(room);
            });
        }
    }

    /// Records that the call with this ticket succeeded as `request`. Its PHP thread may never read the reply.
    pub(super) fn note_success(&self, ticket: RequestId, request: RequestId, call: &Call) {
        if self.is_abandoned(ticket) {
            return self.withdraw(request, call);
        }
        let (call, bytes) = detached(call);
        self.undos.lock().tickets.insert(ticket, Some((request, call)), bytes);
    }

    /// A PHP thread has stopped waiting for the call with this ticket.
    pub fn abandon(&self, ticket: RequestId) {
        let succeeded = self.undos.lock().tickets.get(&ticket).cloned().flatten();
        match succeeded {
            Some((request, call)) => self.withdraw(request, &call),
            None => self.undos.lock().tickets.insert(ticket, None, 0),
        }
    }

    pub(super) fn is_abandoned(&self, ticket: RequestId) -> bool {
        matches!(self.undos.lock().tickets.get(&ticket), Some(None))
    }

    fn withdraw(&self, request: RequestId, call: &Call) {
        self.undo_everywhere(request, call);
        self.release_session_lock(call);
    }

    fn undo(&self, undos: &mut Undos, request: RequestId, call: &Call) -> Option<()> {
        let key = call.key.as_key();
        if let Op::IncrWithin { by, bounds, .. } = &call.op {
            let (_, value) = undos.counted.get(&request)?.filter(|(write, _)| self.write_id(key) == Ok(*write))?;
            // If later calls have used the amount, it stays.
            let before = value.checked_sub(*by)?;
            let bounds = before.min(*bounds.start())..=before.max(*bounds.end());
            let back = Op::IncrWithin { by: by.checked_neg()?, bounds, ttl_ms: None, kind: None };
            let (outcome, _) = self.store.call_at(Stamp::NONE, key, &back, self.role_of_undo(key), None).ok()?;
            return outcome.has_changed().then(|| undos.counted.insert(request, None, 0));
        }
        let receipt = undos.receipts.get(&request)?.current();
        // `undo_refused` tries again.
        let held = self.write_id(key).ok()?;
        // A peer's receipts could form a cycle.
        let mut names = std::iter::successors(Some(&receipt.after), |write| undos.restored.get(write)).take(1_000);
        names.find(|write| **write == held)?;
        let left_ms = receipt.ttl_ms;
        let (from, to, ttl_ms) = match &call.op {
            Op::SetNx { value, .. } => (Some(value.clone()), None, None),
            // Do not restore the previous holder, which is gone.
            Op::Cas { new, .. } if key.is_session_lock() => (new.clone(), None, None),
            Op::Cas { expected, new, .. } => (new.clone(), expected.clone().filter(|_| left_ms != Some(0)), left_ms),
            Op::Append { value, .. } => {
                let state = self.store.state(key).ok()??;
                let text = text_of(&state)?;
                let existed = receipt.before != WriteId::default() && receipt.before.deleted_at == Stamp::NONE;
                let before = text.slice(..text.strip_suffix(&value[..])?.len());
                (Some(text), existed.then_some(before), state.ttl_ms)
            }
            _ => return None,
        };
        let role = self.role_of_undo(key);
        let is_undone = match (&from, &to) {
            // A session cannot return to an earlier version.
            (Some(from), Some(to)) if !key.is_session() => {
                let incarnations = [receipt.before.incarnation, held.incarnation];
                self.store.restore(receipt.kind, key, incarnations, [to, from], ttl_ms, role).ok()?
            }
            _ => self.store.swap_back(receipt.kind, key, [from.as_deref(), to.as_deref()], ttl_ms, role) == Ok(true),
        };
        if let Some(write) = self.write_id(key).ok().filter(|write| is_undone && *write != receipt.before) {
            undos.restored.insert(receipt.before, write, 0);
        }
        Some(())
    }

    fn role_of_undo(&self, key: Key<'_>) -> WriteRole {
        let role = as_owner(self.table(), key.slot()).unwrap_or(WriteRole::Degraded);
        role_of_write(role, self.store.holds_lease())
    }

    /// The write that this host's copy of `key` comes from.
    fn write_id(&self, key: Key<'_>) -> Result<WriteId, Refusal> {
        Ok(self.store.state_up_to(key, 0)?.map(|state| state.write_id()).unwrap_or_default())
    }
}

/// Clones `call` without keeping its connection's receive buffer alive. Also returns the bytes of its key and values.
fn detached(call: &Call) -> (Call, usize) {
    let mut op = call.op.clone();
    let values = match &mut op {
        Op::SetNx { value, .. } | Op::Append { value, .. } => [Some(value), None],
        Op::Cas { expected, new, .. } => [expected.as_mut(), new.as_mut()],
        _ => [None, None],
    };
    let mut bytes = call.key.as_bytes().len();
    for value in values.into_iter().flatten() {
        *value = Bytes::copy_from_slice(value);
        bytes += value.len();
    }
    (Call::new(call.key.clone(), op), bytes)
}

/// A map that keeps its entries for a time, and up to [`RECENT_BYTES_MAX`].
struct Recent<K, V> {
    entries: BTreeMap<K, V>,
    /// Oldest first, with the time and the bytes of each.
    order: VecDeque<(K, Instant, usize)>,
    bytes: usize,
    age_max: Duration,
    /// Entries that the size limit has removed, and that are not reported yet.
    dropped: usize,
}

impl<K: Ord + Copy, V: Clone> Recent<K, V> {
    fn new(age_max: Duration) -> Self {
        Self { entries: BTreeMap::new(), order: VecDeque::new(), bytes: 0, age_max, dropped: 0 }
    }

    /// Adds an entry whose value owns `heap_bytes` on the heap. The newest entry stays, whatever its size.
    fn insert(&mut self, key: K, value: V, heap_bytes: usize) {
        self.trim();
        if self.entries.insert(key, value).is_none() {
            let bytes = size_of::<(K, V)>() + heap_bytes;
            self.order.push_back((key, Instant::now(), bytes));
            self.bytes += bytes;
        }
    }

    fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    fn newest_first(&self) -> Vec<(K, V)> {
        self.order.iter().rev().map(|(key, ..)| (*key, self.entries[key].clone())).collect()
    }

    /// Removes the oldest entries until the age and size limits hold.
    fn trim(&mut self) {
        while let Some(&(key, at, bytes)) = self.order.front()
            && (self.bytes > RECENT_BYTES_MAX || at.elapsed() >= self.age_max)
        {
            self.dropped += usize::from(at.elapsed() < self.age_max);
            self.entries.remove(&key);
            self.order.pop_front();
            self.bytes -= bytes;
        }
    }
}
