//! Takes, checks and releases the lock of a session. The lock's value identifies its holder. A request removes only its
//! own lock, or takes over the lock of a holder that is gone.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_net::wire::message::{Call, Confirmation, DirectCalls, Reply};
use kv_store::error::{Refusal, SessionRefusal};
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::holder::Holder;
use kv_store::segment::listed_locks::ListedLocks;
use kv_store::store::{Op, Outcome, Ttl};

use super::{SessionHost, busy_owner, keepers};
use crate::caller::{is_holder_gone, release_of, watch_lock};
use crate::turn::{self, Turn, Waiter};

/// First and longest pause between attempts, in milliseconds. The pause doubles each time.
const PAUSE_MS: (u64, u64) = (2, 25);

/// A request claims the turn after so many milliseconds. The parallel requests of a page are mostly served before.
const CLAIM_AFTER_MS: u64 = 100;

/// How long a host's requests wait for an unreachable owner, in milliseconds from the first call that fails. So
/// requests still get their locks after a short pause, and a long fault does not block every worker.
const OWNER_WAIT_MS: u64 = 400;

/// After this many milliseconds without a failure to reach an owner, the next failure starts a new wait.
const FAULT_OVER_MS: u64 = 2_000;

/// A live holder keeps its lock for at least this many milliseconds, unless the holder's node dies.
pub(super) const SAFE_MS: u64 = 200;

/// How long a request that only reads waits for one that writes, in milliseconds. A page often writes its session after
/// it has sent its response.
const READER_WAIT_MS: u64 = 100;

pub(super) struct Lock {
    key: KeyBuf,
    turn_key: KeyBuf,
    state: LockState,
    /// The lock values of unanswered attempts. The node deletes such locks, so each attempt needs a new value.
    unanswered: Vec<Bytes>,
}

enum LockState {
    /// The request has not tried to take the lock, or has released it.
    Unused,
    /// The request took the lock at `since_ms`, in coarse monotonic milliseconds.
    Held { value: Bytes, since_ms: u64 },
    /// The request failed to take the lock, or lost it.
    Missed,
}

impl Lock {
    pub fn new(key: KeyBuf, turn_key: KeyBuf) -> Self {
        Self { key, turn_key, state: LockState::Unused, unanswered: Vec::new() }
    }

    pub fn is_held(&self) -> bool {
        matches!(self.state, LockState::Held { .. })
    }

    pub fn is_missed(&self) -> bool {
        matches!(self.state, LockState::Missed)
    }

    /// Waits for the lock, unless this request holds it. If the owner is unreachable, returns `Ok` without the lock.
    pub async fn take(&mut self, host: &impl SessionHost) -> Result<(), SessionRefusal> {
        if self.is_held() || ttl_ms(host) == 0 {
            return Ok(());
        }
        // The coarse clock lags by up to 10 ms, which must not shorten the wait.
        let wait_ms = host.config().session_lock_wait_s * 1_000;
        let since_ms = host.now_ms();
        let give_up_ms = since_ms + if wait_ms == 0 { 0 } else { wait_ms + 10 };
        // The time in the queue is no part of the wait for a busy owner.
        let mut answered_ms = since_ms;
        let mut pause_ms = PAUSE_MS.0;
        let mut waiter = Waiter::default();
        let result = loop {
            let is_wanted = waiter.has_begun() || self.looks_wanted(host);
            let state = if is_wanted { host.get_state(self.turn_key.as_key()).await } else { Ok(None) };
            // Without an owner no request gets the lock, so none is next.
            waiter.turn = Turn::of(state.unwrap_or(None)).filter(|_| !host.degraded());
            let now_ms = host.now_ms();
            // A request would fail after its last attempt, so that one ignores the turn.
            let yields = now_ms < give_up_ms && waiter.yields(now_ms);
            let taken = if yields { Ok(false) } else { self.attempt(host).await };
            if taken.is_ok() {
                answered_ms = host.now_ms();
            }
            let key = self.key.as_key();
            match taken {
                Ok(true) => break Ok(()),
                Ok(false) if !yields && answered_ms >= give_up_ms => break Err(SessionRefusal::Locked),
                Ok(false) if now_ms < since_ms + CLAIM_AFTER_MS => host.sleep(pause_ms).await,
                Ok(false) => {
                    waiter.begin(|| host.lock_token(), since_ms);
                    if let Some((seen, claim)) = waiter.claim(now_ms) {
                        let written =
                            host.cas(self.turn_key.as_key(), seen.as_deref(), Some(&claim), turn::TTL_MS).await;
                        waiter.note(claim, written.ok(), host.now_ms());
                    }
                    if yields { host.sleep(pause_ms).await } else { self.await_release(host, pause_ms).await }
                }
                Err(Refusal::NoOwner | Refusal::Busy) if wait_for_owner(host, answered_ms).await => {}
                Err(Refusal::NoOwner) if keepers::is_any_silent(host, key) => break Ok(()),
                Err(Refusal::NoOwner | Refusal::Busy) if busy_owner::wait(host, key, answered_ms).await => {}
                Err(Refusal::NoOwner) => break Ok(()),
                Err(refusal) => break Err(refusal.into()),
            }
            pause_ms = (pause_ms * 2).min(PAUSE_MS.1);
        };
        // If this fails, or the lock has no owner, the turn expires.
        if let Some(claimed) = waiter.claimed.filter(|_| !host.degraded()) {
            _ = host.cas(self.turn_key.as_key(), Some(&claimed), None, turn::TTL_MS).await;
        }
        result
    }

    /// Whether a waiter has the turn in this host's copies.
    fn looks_wanted(&self, host: &impl SessionHost) -> bool {
        matches!(host.store().ttl(self.turn_key.as_key()), Ok(Ttl::Ms(_)))
    }

    /// Sleeps until this host's copy of the lock ends, or for `most_ms`. The other requests leave the lock free meanwhile.
    async fn await_release(&self, host: &impl SessionHost, most_ms: u64) {
        let looks_free = || host.store().ttl(self.key.as_key()) == Ok(Ttl::NoKey);
        let step_ms = if looks_free() { most_ms } else { PAUSE_MS.0 };
        for _ in 0..most_ms / step_ms {
            host.sleep(step_ms).await;
            if looks_free() {
                break;
            }
        }
    }

    /// Whether the request has taken the lock so lately that no other can have had the session since.
    pub fn is_young(&self, host: &impl SessionHost) -> bool {
        matches!(self.state, LockState::Held { since_ms, .. } if host.now_ms() < since_ms + SAFE_MS)
    }

    /// Tries once to take the lock, in one message with `direct`. Returns the reply to that call, if it has run.
    pub async fn take_before(&mut self, host: &impl SessionHost, mut direct: DirectCalls) -> Option<Reply> {
        if self.is_held() || ttl_ms(host) == 0 || self.looks_wanted(host) {
            return None;
        }
        let value = Bytes::from(host.lock_token());
        let since_ms = host.now_ms();
        let op = Op::Cas { expected: None, new: Some(value.clone()), ttl_ms: Some(ttl_ms(host)), kind: None };
        direct.calls.insert(0, Call::new(self.key.clone(), op));
        let mut replies = host.ask_directly(direct).await?.into_iter();
        match replies.next()?.outcome {
            Outcome::Done(true) => self.state = LockState::Held { value, since_ms },
            _ => self.unanswered.push(value),
        }
        replies.next()
    }

    /// Makes the `write` and releases the lock in one message. Returns the write's outcome; `None`: neither has happened.
    pub async fn write_and_release(&mut self, host: &impl SessionHost, write: Call) -> Option<Outcome> {
        let LockState::Held { value, .. } = &self.state else { return None };
        let replies = host.ask_directly(DirectCalls::new(vec![write, self.unlock(value)])).await?;
        // After any other outcome, the close tries again.
        if replies.get(1).is_some_and(Reply::is_true) {
            self.state = LockState::Unused;
        }
        Some(replies[0].outcome.clone())
    }

    /// Takes a lock that was missed or lost, if it is free now.
    pub async fn try_take(&mut self, host: &impl SessionHost) {
        let begun_ms = host.now_ms();
        while self.is_missed()
            && self.attempt(host).await == Err(Refusal::NoOwner)
            && wait_for_owner(host, begun_ms).await
        {}
    }

    /// Takes the lock atomically if it is free or its holder is gone. Returns whether it did.
    async fn attempt(&mut self, host: &impl SessionHost) -> Result<bool, Refusal> {
        let value = Bytes::from(host.lock_token());
        let key = self.key.as_key();
        let since_ms = host.now_ms();
        self.state = LockState::Missed;
        let mut taken = host.cas(key, None, Some(&value), ttl_ms(host)).await;
        if taken == Ok(false) {
            match host.get(key).await? {
                Some(held) if self.unanswered.contains(&held) || is_gone(host, &held) => {
                    taken = host.cas(key, Some(&held), Some(&value), ttl_ms(host)).await;
                }
                // No reachable host has the lock's value, so its holder is unknown.
                None if host.degraded() => return Err(Refusal::NoOwner),
                _ => {}
            }
        }
        match taken {
            Ok(true) => self.state = LockState::Held { value, since_ms },
            Ok(false) => {}
            Err(_) => self.unanswered.push(value),
        }
        taken
    }

    /// Whether another request may have had the session since this one read it at `read_ms`. Asks the owner about a
    /// lock that is old enough to have been taken over.
    pub async fn may_be_lost(&mut self, host: &impl SessionHost, read_ms: u64) -> bool {
        match &self.state {
            LockState::Unused => false,
            LockState::Missed => host.now_ms() >= read_ms + SAFE_MS,
            LockState::Held { .. } if self.is_young(host) => false,
            LockState::Held { value, since_ms } => {
                let begun_ms = host.now_ms();
                // This `cas` changes nothing, but the owner's reply refreshes this host's copy.
                while host.cas(self.key.as_key(), None, None, ttl_ms(host)).await.is_err() {
                    if !wait_for_owner(host, begun_ms).await {
                        return true;
                    }
                }
                let is_ours = host.get(self.key.as_key()).await.is_ok_and(|held| held.as_ref() == Some(value));
                if is_ours {
                    return host.now_ms() + SAFE_MS >= since_ms + ttl_ms(host);
                }
                self.leave_to_node(host, value);
                self.state = LockState::Missed;
                true
            }
        }
    }

    /// For a request that only reads `session`: waits a moment while the lock is held. It waits as long as a writer
    /// would if the session has no data yet, as during a login.
    pub async fn let_writer_finish(&self, host: &impl SessionHost, session: Key<'_>) {
        let begun_ms = host.now_ms();
        let wait_max_ms = host.config().session_lock_wait_s * 1_000;
        while let Ok(Some(held)) = host.get_fresh(self.key.as_key()).await
            && !host.degraded()
            && !is_gone(host, &held)
        {
            let is_empty = matches!(host.store().held(session), Ok(Some(held)) if held.len == 0);
            let waited_ms = host.now_ms() - begun_ms;
            if waited_ms >= wait_max_ms || waited_ms >= READER_WAIT_MS && !is_empty {
                return;
            }
            host.sleep(waited_ms.clamp(PAUSE_MS.0, PAUSE_MS.1)).await;
        }
    }

    /// Releases the lock if this request still holds it. Returns `false` if the lock was lost or no quorum confirmed
    /// the release. In the latter case the node keeps trying.
    pub async fn release(&mut self, host: &impl SessionHost, confirmation: Confirmation) -> bool {
        let LockState::Held { value, .. } = std::mem::replace(&mut self.state, LockState::Unused) else { return true };
        let direct = DirectCalls { confirmation, ..DirectCalls::new(vec![self.unlock(&value)]) };
        let released = match host.ask_directly(direct).await.and_then(|mut replies| replies.pop()) {
            Some(reply) => reply.outcome.into_bool(),
            None => host.cas(self.key.as_key(), Some(&value), None, ttl_ms(host)).await,
        };
        if released.is_err() {
            self.leave_to_node(host, &value);
        }
        released == Ok(true)
    }

    /// Sends the release, and leaves it to the node to see that it arrives. `false`: the lock is still held.
    pub fn post_release(&mut self, host: &impl SessionHost) -> bool {
        let LockState::Held { value, .. } = &self.state else { return false };
        let store = host.store();
        let tag = ListedLocks::tag(&self.key, value);
        let direct =
            DirectCalls { confirmation: Confirmation::OwnerAlone, ..DirectCalls::new(vec![self.unlock(value)]) };
        // The next request may overtake the release, and must then wait. A waiter of this host needs the reply's state.
        let is_posted = host.config().session_lock_wait_s != 0
            && !self.looks_wanted(host)
            && store.table().is_complete()
            && store.listed_locks().contains(tag)
            && host.post_directly(direct);
        if is_posted {
            if !store.listed_locks().mark_released(tag) {
                self.leave_to_node(host, value);
            }
            store.segment().ring();
            self.state = LockState::Unused;
        }
        is_posted
    }

    fn leave_to_node(&self, host: &impl SessionHost, value: &Bytes) {
        watch_lock(host.store().segment(), self.unlock(value));
    }

    fn unlock(&self, value: &Bytes) -> Call {
        release_of(self.key.clone(), value.clone())
    }
}

fn ttl_ms(host: &impl SessionHost) -> u64 {
    host.config().session_lock_ttl_s * 1_000
}

/// Whether the holder is a local process that has ended, or its host has left the view while this host holds the lease.
fn is_gone(host: &impl SessionHost, lock: &[u8]) -> bool {
    let Some(holder) = Holder::parse(lock) else { return false };
    let store = host.store();
    let can_tell = holder.is_of(store.origin()) || store.holds_lease();
    can_tell && is_holder_gone(store.segment(), holder)
}

/// Records a failure to reach an owner. Within [`OWNER_WAIT_MS`] of the fault's start, sleeps and returns `true`:
/// retry. The step that has failed began at `begun_ms`.
pub(super) async fn wait_for_owner(host: &impl SessionHost, begun_ms: u64) -> bool {
    let annex = host.store().annex();
    let now_ms = host.now_ms();
    if now_ms.saturating_sub(annex.lockless_at_ms.load(Ordering::Acquire)) >= FAULT_OVER_MS {
        annex.lockless_since_ms.store(begun_ms, Ordering::Release);
    }
    annex.lockless_at_ms.store(now_ms, Ordering::Release);
    // A host that has never joined its cluster has already waited for `ephpm_kv.join_wait_ms`.
    let has_joined = host.store().table().connected_ms.load(Ordering::Relaxed) != 0;
    let waits = has_joined && now_ms.saturating_sub(annex.lockless_since_ms.load(Ordering::Acquire)) < OWNER_WAIT_MS;
    if waits {
        host.sleep(PAUSE_MS.1).await;
    }
    waits
}
