//! Tracks the locks of this host's processes, and deletes a lock when its process has ended or could not release it.
//!
//! Every host can wait for a lock, but only the holder's host can see that the holder is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_net::cluster::{Member, Phase};
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_store::metrics::Dropped;
use kv_store::record::{Body, KeyBuf, State};
use kv_store::segment::holder::{Holder, Process};
use kv_store::segment::listed_locks::{ListedLock, ListedLocks};
use kv_store::store::Op;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Router, Target};
use crate::caller::release_of;
use crate::task;

/// Most locks tracked for one process; the oldest are forgotten. Each thread has one session open at a time.
const LOCKS_MAX: usize = 4_096;

/// Most locks that are deleted at a time.
const DELETES_MAX: usize = 200;

/// Most locks that wait for an owner to delete them.
const ORPHANS_MAX: usize = 20_000;

/// Time between two checks that a lock's process is alive.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// If a request waits for a session lock, the holder's host loses it after this much silence plus two call timeouts.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// After this time the node frees the cell of a listed lock, and keeps the lock in its own memory.
const LISTED_MAX: Duration = Duration::from_secs(2);

/// The node repeats a release that its process has not waited for, if the batch with it is so late.
const RELEASE_LATE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct WatchedLock {
    key: KeyBuf,
    value: Bytes,
    process: Process,
}

/// The locks that a process holds or asks for, oldest first, with their expiry.
struct ProcessLocks {
    locks: Vec<(WatchedLock, Option<Instant>)>,
    checked_at: Instant,
}

/// Locks of this host's processes.
#[derive(Default)]
pub(super) struct Locks {
    taken: Mutex<BTreeMap<Process, ProcessLocks>>,
    /// No process holds these, but their owners may not know it yet.
    orphans: Mutex<BTreeSet<WatchedLock>>,
    /// Locks that a process of this host waits for, and whose holder is being asked.
    wanted: Mutex<BTreeSet<WatchedLock>>,
    /// Their processes have sent a release at this time, and have not waited for the answer.
    released: Mutex<Vec<(WatchedLock, Instant)>>,
    /// By tag: the locks in the segment's list, and since when. Those that could be read are in `taken` too.
    listed: Mutex<BTreeMap<u64, (Option<WatchedLock>, Instant)>>,
}

impl Router {
    fn watch_lock(&self, lock: WatchedLock, ttl_ms: Option<u64>) {
        let now = Instant::now();
        let mut all = self.locks.taken.lock();
        let locks = &mut all.entry(lock.process).or_insert(ProcessLocks { locks: Vec::new(), checked_at: now }).locks;
        let oldest = locks.drain(..locks.len().saturating_sub(LOCKS_MAX - 1));
        self.store.annex().count_dropped(Dropped::LockWatch, oldest.count());
        locks.push((lock, ttl_ms.map(|ttl_ms| now + Duration::from_millis(ttl_ms))));
    }

    fn forget_lock(&self, lock: &WatchedLock) {
        if let Some(taken) = self.locks.taken.lock().get_mut(&lock.process) {
            taken.locks.retain(|(other, _)| other != lock);
        }
    }

    /// Forgets a lock, whether or not its process has taken it through the node.
    fn unlist_lock(&self, lock: &WatchedLock) {
        let tag = ListedLocks::tag(&lock.key, &lock.value);
        self.store.listed_locks().remove(tag);
        self.locks.listed.lock().remove(&tag);
        self.forget_lock(lock);
    }

    fn is_lock_taken(&self, lock: &WatchedLock) -> bool {
        let all = self.locks.taken.lock();
        all.get(&lock.process).is_some_and(|taken| taken.locks.iter().any(|(other, _)| other == lock))
    }

    fn orphan_lock(&self, lock: WatchedLock) {
        let mut orphans = self.locks.orphans.lock();
        if orphans.len() < ORPHANS_MAX {
            orphans.insert(lock);
        } else {
            self.store.annex().count_dropped(Dropped::LockWatch, 1);
        }
    }

    /// The lock with this value, if the value names a process of this host.
    fn own_lock(&self, key: &KeyBuf, value: &[u8]) -> Option<WatchedLock> {
        let holder = Holder::parse(value).filter(|holder| holder.is_of(self.store.origin()))?;
        Some(WatchedLock { key: key.clone(), value: Bytes::copy_from_slice(value), process: holder.process })
    }

    /// Follows the locks that processes take and release by direct calls.
    fn read_listed_locks(&self) {
        let list = self.store.listed_locks();
        let mut listed = self.locks.listed.lock();
        let (released, tags): (BTreeSet<u64>, BTreeSet<u64>) =
            list.tags().partition(|tag| ListedLocks::is_released(*tag));
        for tag in released {
            let lock = list.get(tag).and_then(|lock| self.own_lock(&lock.key, &lock.value));
            self.locks.released.lock().extend(lock.map(|lock| (lock, Instant::now())));
            list.remove(tag);
        }
        for tag in &tags {
            let (watched, _) = listed.entry(*tag).or_insert_with(|| (None, Instant::now()));
            if watched.is_none()
                && let Some(ListedLock { key, value, ttl_ms }) = list.get(*tag)
            {
                // A process may try again for a lock that it holds.
                *watched = self
                    .own_lock(&key, &value)
                    .filter(|lock| !self.is_lock_taken(lock))
                    .inspect(|lock| self.watch_lock(lock.clone(), ttl_ms));
            }
        }
        listed.retain(|tag, (watched, since)| {
            if !tags.contains(tag) {
                if let Some(lock) = watched {
                    self.forget_lock(lock);
                }
                return false;
            }
            since.elapsed() < LISTED_MAX || !list.remove(*tag)
        });
    }

    /// Schedules the locks for deletion that were released at least `ago`, unless this host's copies show their end.
    fn repeat_releases(&self, ago: Duration) {
        for (lock, _) in self.locks.released.lock().extract_if(.., |(_, at)| at.elapsed() >= ago) {
            let may_be_held = match self.store.state(lock.key.as_key()) {
                Ok(Some(State { body: Body::Bytes(value), .. })) => value == lock.value,
                Ok(state) => state.is_some_and(|state| state.is_placeholder()),
                Err(_) => true,
            };
            if may_be_held || !self.table().is_complete() {
                self.orphan_lock(lock);
            }
        }
    }

    /// The lock that `call` asks for, with its TTL.
    fn requested_lock(&self, call: &Call) -> Option<(WatchedLock, Option<u64>)> {
        let (Op::SetNx { value, ttl_ms, .. } | Op::Cas { new: Some(value), ttl_ms, .. }) = &call.op else {
            return None;
        };
        Some((self.own_lock(&call.key, value)?, *ttl_ms))
    }

    /// The lock that `call` releases or replaces.
    fn released_lock(&self, call: &Call) -> Option<WatchedLock> {
        let Op::Cas { expected: Some(value), .. } = &call.op else { return None };
        self.own_lock(&call.key, value)
    }

    /// Tracks a session lock before the call that takes it. Another host may see the lock and ask about it before the
    /// reply arrives here.
    pub(super) fn expect_lock(&self, call: &Call) {
        let Some((lock, ttl_ms)) = self.requested_lock(call) else { return };
        // The process may have tried this value directly. That entry must end now, or its end would take this one along.
        self.read_listed_locks();
        if call.key.as_key().is_session_lock() {
            self.watch_lock(lock, ttl_ms);
        }
    }

    /// Records the locks that a finished conditional call has taken and released.
    pub(super) fn note_lock(self: &Arc<Self>, call: &Call, reply: &Reply) {
        let done = reply.is_true();
        let is_session = call.key.as_key().is_session_lock();
        // In an unwitnessed slot, the winner's reply is degraded too.
        let is_flagged_win = done && !is_session;
        if reply.degraded && !is_flagged_win {
            return self.release_session_lock(call);
        }
        self.released_lock(call).inspect(|lock| self.unlist_lock(lock));
        let Some((lock, ttl_ms)) = self.requested_lock(call) else { return };
        if done || is_session {
            self.forget_lock(&lock);
        }
        if done { self.watch_lock(lock, ttl_ms) } else { self.check_holder(&call.key, reply) }
    }

    /// Schedules the session lock of `call` for deletion. The request treats the call as failed and continues without
    /// it.
    pub(super) fn release_session_lock(&self, call: &Call) {
        if call.key.as_key().is_session_lock() {
            self.give_up_lock(call);
        }
    }

    /// Schedules the lock that `call` takes or releases for deletion.
    pub fn give_up_lock(&self, call: &Call) {
        if let Some(lock) = self.requested_lock(call).map(|(lock, _)| lock).or_else(|| self.released_lock(call)) {
            self.unlist_lock(&lock);
            self.orphan_lock(lock);
        }
    }

    /// A process has found this lock taken. Deletes the lock if its holder is gone.
    fn check_holder(self: &Arc<Self>, key: &KeyBuf, reply: &Reply) {
        let state = reply.state.clone().or_else(|| self.store.state(key.as_key()).ok()?);
        let Some(State { body: Body::Bytes(value), .. }) = state else { return };
        let Some(holder) = Holder::parse(&value) else { return };
        let router = self.clone();
        let lock = WatchedLock { key: key.clone(), value, process: holder.process };
        if self.locks.wanted.lock().insert(lock.clone()) {
            task::spawn(async move {
                if router.holder_is_gone(holder, &lock).await {
                    router.clone().delete_lock(lock.clone()).await;
                }
                router.locks.wanted.lock().remove(&lock);
            });
        }
    }

    /// Asks the holder's node. A silent node may be alive, so silence ends only a session lock. That is safe because a
    /// request that has lost its lock does not overwrite a newer session.
    async fn holder_is_gone(&self, holder: Holder, lock: &WatchedLock) -> bool {
        let is_session = lock.key.as_key().is_session_lock();
        let view = self.peers.view();
        let Some(member) = view.members.iter().find(|member| holder.is_of(member.info.origin)) else {
            // A waiter needs the lease to replace this lock itself, and a host that was paused may lack it for seconds.
            return view.quorum && is_session;
        };
        if member.is_me {
            return self.is_orphan(&lock.key, &lock.value);
        }
        let node_id = &member.info.node_id;
        let is_gone = |now: &Member| now.phase == Phase::Gone && now.info.origin == member.info.origin;
        let ended = async {
            while !self.peers.view().member(node_id).is_some_and(is_gone) {
                self.peers.changed.notified().await;
            }
        };
        let answer = tokio::select! {
            biased;
            () = ended, if is_session => None,
            answer = self.ask_holder(node_id, lock) => answer,
        };
        answer.map_or(is_session, |answer| answer == Response::Voided)
    }

    /// Asks twice, because this node itself may have been paused. `None`: the holder's node is silent.
    async fn ask_holder(&self, node_id: &str, lock: &WatchedLock) -> Option<Response> {
        for timeout in [SILENCE_MAX, 2 * self.call_timeout()] {
            let until = Instant::now() + timeout;
            let wanted = Request::LockWanted(lock.key.clone(), lock.value.clone());
            match self.peers.ask(node_id, wanted, timeout).await {
                Ok(answer) => return Some(answer),
                Err(_) => tokio::time::sleep_until(until).await,
            }
        }
        None
    }

    /// Whether this lock names a process of this host that does not hold it. A session lock from before this node's
    /// start is an orphan, too: the previous node may have known that it was released. So is a session lock of another
    /// segment: the peer that asks does not know yet that this host has restarted.
    pub fn is_orphan(&self, key: &KeyBuf, value: &[u8]) -> bool {
        self.read_listed_locks();
        let is_session = key.as_key().is_session_lock();
        let is_free = |lock: WatchedLock| !self.is_lock_taken(&lock) && (is_session || lock.process.is_gone());
        self.own_lock(key, value).map_or(is_session, is_free)
    }

    /// Whether [`Self::release_locks`] has any lock to watch.
    pub fn watches_locks(&self) -> bool {
        !self.locks.taken.lock().is_empty()
            || !self.locks.orphans.lock().is_empty()
            || !self.locks.released.lock().is_empty()
    }

    /// Deletes the locks that no process holds any more, where an owner can be reached.
    pub fn release_locks(self: &Arc<Self>) {
        self.read_listed_locks();
        self.repeat_releases(self.peers.patient(RELEASE_LATE_MAX + Duration::from_millis(self.config.replicate_ms)));
        let now = Instant::now();
        // At a peak each worker holds a lock for long, and frequent checks took a sixth of the node's time.
        let check_every = self.peers.patient(CHECK_EVERY);
        self.locks.taken.lock().retain(|process, ProcessLocks { locks, checked_at }| {
            if now >= *checked_at + check_every {
                *checked_at = now;
                locks.retain(|(_, ends)| ends.is_none_or(|ends| ends > now));
                if !locks.is_empty() && process.is_gone() {
                    for (lock, _) in locks.drain(..) {
                        self.orphan_lock(lock);
                    }
                }
            }
            !locks.is_empty()
        });
        if !self.store.holds_lease() {
            return;
        }
        let has_owner =
            |lock: &&WatchedLock| matches!(self.target(lock.key.slot(), false), Target::Here(_) | Target::Peer(_));
        let mut orphans = self.locks.orphans.lock();
        let due: Vec<WatchedLock> = orphans.iter().filter(has_owner).take(DELETES_MAX).cloned().collect();
        for lock in due {
            orphans.remove(&lock);
            task::spawn(self.clone().delete_lock(lock));
        }
    }

    /// At shutdown, deletes the locks of processes that have ended or are ending. The next node will not know them.
    pub async fn release_last_locks(self: &Arc<Self>) {
        self.read_listed_locks();
        self.repeat_releases(Duration::ZERO);
        let mut ended = std::mem::take(&mut *self.locks.orphans.lock());
        // The last process lets go of the lifeline, and then waits for the node.
        let all_end = self.store.segment().descriptors().is_hung_up();
        self.locks.taken.lock().retain(|process, taken| {
            if all_end || process.is_own() || process.is_gone() {
                ended.extend(taken.locks.drain(..).map(|(lock, _)| lock));
            }
            !taken.locks.is_empty()
        });
        // The deletes go on if the caller stops waiting.
        let deletes: Vec<_> = ended.into_iter().map(|lock| task::spawn(self.clone().delete_lock(lock))).collect();
        for delete in deletes {
            _ = delete.await;
        }
    }

    /// Deletes a lock, unless it has another holder by now. Lock values are never reused, so a retry is safe.
    async fn delete_lock(self: Arc<Self>, lock: WatchedLock) {
        let call = release_of(lock.key.clone(), lock.value.clone());
        if self.decide_own(call).await.degraded {
            self.orphan_lock(lock);
        }
    }
}
