//! The rules by which the longest waiter for a lock is served next. See `docs/design/locks.md`.
//!
//! That waiter has the *turn*: a short-lived key beside the lock. `php/src/Turn.php` has the same rules and bytes.

use bytes::Bytes;
use kv_store::record::{KEY_LEN_MAX, Key, KeyBuf, State};
use kv_store::store::text_of;
use xxhash_rust::xxh3::xxh3_64;

/// The TTL of a turn in milliseconds. A dead or paused waiter keeps a free lock from others for so long at most.
pub const TTL_MS: u64 = 500;

/// A waiter renews its turn, or repeats a refused claim, after so many milliseconds.
const RENEW_MS: u64 = 200;

/// Waits that differ by fewer milliseconds count as equal. So a short wait writes nothing, and two waiters do not take
/// the turn from each other because of a message's delay.
const MARGIN_MS: u64 = 20;

/// The key of the turn of `lock`. It is named like a place, so its changes wake the lock's waiters.
pub fn key_of(lock: Key<'_>) -> KeyBuf {
    let named = |name: &[u8]| [b"place:{", name, b"}:next"].concat();
    let name = Some(named(lock.name)).filter(|name| name.len() <= KEY_LEN_MAX);
    KeyBuf::new(Key { name: &name.unwrap_or_else(|| named(id_of(lock.name).as_bytes())), ..lock })
}

/// Whether `key` is the turn of a lock.
pub fn is_key(key: Key<'_>) -> bool {
    key.semaphore().is_some() && key.name.ends_with(b"}:next")
}

fn id_of(name: &[u8]) -> String {
    format!("{:016x}", xxh3_64(name))
}

/// A turn, as it was just read.
#[derive(Clone, Debug)]
pub struct Turn {
    /// The waiter's id, and how many milliseconds it had waited. At most 32 bytes, so every copy is whole.
    pub value: Bytes,
    /// The time since it was written. It comes from the remaining TTL, so no host compares clocks.
    age_ms: u64,
}

impl Turn {
    /// The turn in this state of its key. A value that would last longer than a turn is none.
    pub fn of(state: Option<State>) -> Option<Self> {
        let state = state.filter(|state| state.ttl_ms.is_some_and(|left_ms| left_ms <= 2 * TTL_MS))?;
        Some(Self { value: text_of(&state)?, age_ms: TTL_MS.saturating_sub(state.ttl_ms?) })
    }

    /// Whether the waiter with this name has it.
    pub fn is_of(&self, name: &[u8]) -> bool {
        self.value.starts_with(id_of(name).as_bytes())
    }

    fn waited_ms(&self) -> u64 {
        let written = || str::from_utf8(&self.value).ok()?.split_once(' ')?.1.parse().ok();
        self.age_ms.saturating_add(written().unwrap_or(0))
    }
}

/// One wait for a lock. All times are the host's coarse monotonic milliseconds.
#[derive(Debug)]
pub struct Waiter {
    name: String,
    since_ms: u64,
    /// It makes no claim before this time.
    quiet_until_ms: u64,
    /// The value of its last successful claim. Delete that at the end of the wait.
    pub claimed: Option<Bytes>,
}

impl Waiter {
    /// `name` is unique in the cluster.
    pub fn new(name: String, since_ms: u64) -> Self {
        Self { name, since_ms, quiet_until_ms: since_ms + MARGIN_MS, claimed: None }
    }

    /// Whether it must leave a free place to the waiter that has `turn`.
    pub fn yields_to(&self, turn: &Turn, now_ms: u64) -> bool {
        !turn.is_of(self.name.as_bytes()) && now_ms - self.since_ms <= turn.waited_ms().saturating_add(MARGIN_MS)
    }

    /// The time until it claims or renews the turn, if that stays as it is.
    pub fn claims_in_ms(&self, turn: Option<&Turn>, now_ms: u64) -> u64 {
        let due_ms = match turn {
            Some(turn) if turn.is_of(self.name.as_bytes()) => RENEW_MS.saturating_sub(turn.age_ms),
            Some(turn) if self.yields_to(turn, now_ms) => (TTL_MS - turn.age_ms).max(1),
            _ => 0,
        };
        due_ms.max(self.quiet_until_ms.saturating_sub(now_ms))
    }

    /// The value that replaces `turn`, if a claim is due. Write it by `cas`, and pass the result to [`Self::note`].
    pub fn claim(&self, turn: Option<&Turn>, now_ms: u64) -> Option<Bytes> {
        let value = || format!("{} {}", id_of(self.name.as_bytes()), now_ms - self.since_ms).into();
        (self.claims_in_ms(turn, now_ms) == 0).then(value)
    }

    /// The turn `ended` is over. The next claim comes after half the margin, and later for a shorter wait. So the waiters
    /// do not all claim at once, and a lock that is held only briefly does not pay for a turn with each holder.
    pub fn pause_after(&mut self, ended: &Turn, now_ms: u64) {
        let head_start_ms = MARGIN_MS / 2 * (now_ms - self.since_ms) / ended.waited_ms().max(1);
        self.quiet_until_ms = self.quiet_until_ms.max(now_ms + MARGIN_MS - head_start_ms.min(MARGIN_MS / 2));
    }

    /// Notes whether a claim was written. `None`: it was refused, and the wait goes on without a turn.
    pub fn note(&mut self, claim: Bytes, is_written: Option<bool>, now_ms: u64) {
        match is_written {
            Some(true) => self.claimed = Some(claim),
            // A copy that lags behind the owner must not cause a loop without a pause.
            Some(false) => self.quiet_until_ms = now_ms + 1,
            None => self.quiet_until_ms = now_ms + RENEW_MS,
        }
    }
}
