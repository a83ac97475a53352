//! The lock of a session. Its value names its holder, and only that holder or a successor of a dead one ends it.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::SessionHost;
use crate::caller::leave_for_node;
use crate::error::{Refusal, SessionRefusal};
use crate::record::{Key, KeyBuf};
use crate::segment::holder::Holder;
use crate::store::Op;
use crate::wire::message::{Call, Request};

/// Pauses between two attempts, in milliseconds: from the first, twice as long each time, up to the second.
const PAUSE_MS: (u64, u64) = (2, 25);

/// How long a host's requests wait for a silent owner, in milliseconds from the first that has missed one. A short pause
/// costs no lock, and a long fault does not block every worker.
const OWNER_WAIT_MS: u64 = 400;

/// When no request has missed an owner for so many milliseconds, the next miss is another fault.
const FAULT_OVER_MS: u64 = 2_000;

/// No host takes a lock from a living holder within so many milliseconds, unless the holder's node has died.
const SAFE_MS: u64 = 200;

/// How long a request that only reads waits for one that writes, in milliseconds. A page often writes its session after it
/// has sent its response.
const READER_WAIT_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct Lock {
    key: KeyBuf,
    state: LockState,
    /// Values of attempts without an answer. The node deletes them, so each attempt has a new one.
    unanswered: Vec<Bytes>,
}

#[derive(Debug)]
enum LockState {
    /// Not asked for.
    Unused,
    /// Times are coarse monotonic milliseconds.
    Held { value: Bytes, since_ms: u64 },
    /// Asked for and not had, or lost.
    Missed,
}

impl Lock {
    pub fn new(key: KeyBuf) -> Self {
        Self { key, state: LockState::Unused, unanswered: Vec::new() }
    }

    pub fn is_held(&self) -> bool {
        matches!(self.state, LockState::Held { .. })
    }

    pub fn is_missed(&self) -> bool {
        matches!(self.state, LockState::Missed)
    }

    /// Waits for the lock, unless it is this request's. Without an owner the request goes on without it.
    pub async fn take(&mut self, host: &impl SessionHost) -> Result<(), SessionRefusal> {
        if self.is_held() || ttl_ms(host) == 0 {
            return Ok(());
        }
        let give_up_ms = host.now_ms() + host.config().session_lock_wait_s * 1_000;
        let mut pause_ms = PAUSE_MS.0;
        loop {
            match self.attempt(host).await {
                Ok(true) => return Ok(()),
                Ok(false) if host.now_ms() >= give_up_ms => return Err(SessionRefusal::Locked),
                Ok(false) => host.sleep(pause_ms).await,
                Err(Refusal::NoOwner | Refusal::Busy) if wait_for_owner(host).await => {}
                Err(Refusal::NoOwner) => return Ok(()),
                Err(refusal) => return Err(refusal.into()),
            }
            pause_ms = (pause_ms * 2).min(PAUSE_MS.1);
        }
    }

    /// Takes a lock that was missed or lost, if it is free now.
    pub async fn try_take(&mut self, host: &impl SessionHost) {
        while self.is_missed() && self.attempt(host).await == Err(Refusal::NoOwner) && wait_for_owner(host).await {}
    }

    /// Takes the lock if it is free, or over from a holder that is gone, in one step; whether it did.
    async fn attempt(&mut self, host: &impl SessionHost) -> Result<bool, Refusal> {
        let value = Bytes::from(Holder::token(host.store().segment().origin()));
        let (key, since_ms) = (self.key.as_key(), host.now_ms());
        self.state = LockState::Missed;
        let mut taken = host.cas(key, None, Some(&value), ttl_ms(host)).await;
        if taken == Ok(false) {
            match host.get(key).await? {
                Some(held) if self.unanswered.contains(&held) || is_gone(host, &held) => {
                    taken = host.cas(key, Some(&held), Some(&value), ttl_ms(host)).await;
                }
                // No host in reach has its value, so its holder cannot be asked.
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

    /// Whether another request may have had the session since this one read it at `read_ms`. Asks the owner about a lock
    /// that is old enough to have been taken over.
    pub async fn may_be_lost(&mut self, host: &impl SessionHost, read_ms: u64) -> bool {
        match &self.state {
            LockState::Unused => false,
            LockState::Missed => host.now_ms() >= read_ms + SAFE_MS,
            LockState::Held { since_ms, .. } if host.now_ms() < since_ms + SAFE_MS => false,
            LockState::Held { value, since_ms } => {
                // This changes nothing, and the owner's answer renews this host's copy.
                while host.cas(self.key.as_key(), None, None, ttl_ms(host)).await.is_err() {
                    if !wait_for_owner(host).await {
                        return true;
                    }
                }
                let is_ours = host.get(self.key.as_key()).await.is_ok_and(|held| held.as_ref() == Some(value));
                if is_ours {
                    return host.now_ms() + SAFE_MS >= since_ms + ttl_ms(host);
                }
                self.leave_to_node(host, value.clone());
                self.state = LockState::Missed;
                true
            }
        }
    }

    /// For a request that only reads `session`: waits a moment while the lock is held. It waits as long as a writer would
    /// if the session has no data yet, as during a login.
    pub async fn let_writer_finish(&self, host: &impl SessionHost, session: Key<'_>) {
        let (begun_ms, wait_max_ms) = (host.now_ms(), host.config().session_lock_wait_s * 1_000);
        while let Ok(Some(held)) = host.get(self.key.as_key()).await
            && !host.degraded()
            && !is_gone(host, &held)
        {
            let is_empty = host.store().held(session).is_some_and(|held| held.len == 0);
            let waited_ms = host.now_ms() - begun_ms;
            if waited_ms >= wait_max_ms || waited_ms >= READER_WAIT_MS && !is_empty {
                return;
            }
            host.sleep(waited_ms.clamp(PAUSE_MS.0, PAUSE_MS.1)).await;
        }
    }

    /// Ends the lock if it is still this request's. `false`: no quorum has confirmed that, and the node goes on trying.
    pub async fn release(&mut self, host: &impl SessionHost) -> bool {
        let LockState::Held { value, .. } = std::mem::replace(&mut self.state, LockState::Unused) else { return true };
        let released = host.cas(self.key.as_key(), Some(&value), None, ttl_ms(host)).await;
        if released.is_err() {
            self.leave_to_node(host, value);
        }
        released == Ok(true)
    }

    fn leave_to_node(&self, host: &impl SessionHost, value: Bytes) {
        let op = Op::Cas { expected: Some(value), new: None, ttl_ms: None };
        leave_for_node(host.store().segment(), &Request::Call(Call { key: self.key.clone(), op }));
    }
}

fn ttl_ms(host: &impl SessionHost) -> u64 {
    host.config().session_lock_ttl_s * 1_000
}

/// Whether the holder's process has ended, or its host has left the view of a side that has the quorum.
fn is_gone(host: &impl SessionHost, lock: &[u8]) -> bool {
    let Some(holder) = Holder::parse(lock) else { return false };
    let segment = host.store().segment();
    if holder.is_of(segment.origin()) {
        return holder.process.is_gone();
    }
    let mut present = segment.table().members.iter().filter(|member| member.is_present());
    segment.table().holds_lease(host.now_ms())
        && !present.any(|member| holder.is_of(member.origin.load(Ordering::Acquire)))
}

/// A call has missed its owner. Pauses and gives `true` while the fault is young enough to try again.
pub(super) async fn wait_for_owner(host: &impl SessionHost) -> bool {
    let (segment, now_ms) = (host.store().segment(), host.now_ms());
    let annex = segment.annex();
    if now_ms.saturating_sub(annex.lockless_at_ms.load(Ordering::Acquire)) >= FAULT_OVER_MS {
        annex.lockless_since_ms.store(now_ms, Ordering::Release);
    }
    annex.lockless_at_ms.store(now_ms, Ordering::Release);
    // A host that has never been with its cluster has had its wait, `ephpm_kv.join_wait_ms`.
    let has_joined = segment.table().connected_ms.load(Ordering::Relaxed) != 0;
    let waits = has_joined && now_ms.saturating_sub(annex.lockless_since_ms.load(Ordering::Acquire)) < OWNER_WAIT_MS;
    if waits {
        host.sleep(PAUSE_MS.1).await;
    }
    waits
}
