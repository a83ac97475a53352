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
    let mut name = named(lock.name);
    if name.len() > KEY_LEN_MAX {
        name = named(id_of(lock.name).as_bytes());
    }
    KeyBuf::new(Key { name: &name, ..lock })
}

/// Whether `key` is the turn of a lock.
pub fn is_key(key: Key<'_>) -> bool {
    key.semaphore().is_some() && key.name.ends_with(b"}:next")
}

fn id_of(name: &[u8]) -> String {
    format!("{:016x}", xxh3_64(name))
}

/// A turn, as it was just read.
pub struct Turn {
    /// The waiter's id, and how many milliseconds it had waited. At most 32 bytes, so every copy is whole.
    value: Bytes,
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

/// One call for a lock, of a session or of a script. All times are the host's coarse monotonic milliseconds.
#[derive(Default)]
pub struct Waiter {
    /// The turn at the last look.
    pub turn: Option<Turn>,
    /// Empty until the wait has begun.
    name: Vec<u8>,
    since_ms: u64,
    /// It makes no claim before this time.
    quiet_until_ms: u64,
    /// The value of its last successful claim. Delete that at the end of the wait.
    pub claimed: Option<Bytes>,
}

impl Waiter {
    /// Whether it competes for the turn. Before that, it yields to every waiter.
    pub fn has_begun(&self) -> bool {
        !self.name.is_empty()
    }

    /// Begins the wait, unless it has begun. `name` is unique in the cluster.
    pub fn begin(&mut self, name: impl FnOnce() -> String, since_ms: u64) {
        if !self.has_begun() {
            self.name = name().into();
            self.since_ms = since_ms;
            self.quiet_until_ms = since_ms + MARGIN_MS;
        }
    }

    /// Whether it must leave a free place to the waiter that has the turn.
    pub fn yields(&self, now_ms: u64) -> bool {
        let Some(turn) = &self.turn else { return false };
        !self.has_begun()
            || !turn.is_of(&self.name) && now_ms - self.since_ms <= turn.waited_ms().saturating_add(MARGIN_MS)
    }

    /// The time until it claims or renews the turn, if that stays as it is.
    pub fn claims_in_ms(&self, now_ms: u64) -> u64 {
        let due_ms = match &self.turn {
            Some(turn) if turn.is_of(&self.name) => RENEW_MS.saturating_sub(turn.age_ms),
            Some(turn) if self.yields(now_ms) => (TTL_MS - turn.age_ms).max(1),
            _ => 0,
        };
        due_ms.max(self.quiet_until_ms.saturating_sub(now_ms))
    }

    /// If a claim is due: the value of the turn, and the one that replaces it. Write that by `cas`, and pass the result
    /// to [`Self::note`].
    pub fn claim(&self, now_ms: u64) -> Option<(Option<Bytes>, Bytes)> {
        let seen = self.turn.as_ref().map(|turn| turn.value.clone());
        let value = || format!("{} {}", id_of(&self.name), now_ms - self.since_ms).into();
        (self.claims_in_ms(now_ms) == 0).then(|| (seen, value()))
    }

    /// The turn is over. The next claim comes after half the margin, and later for a shorter wait. So the waiters
    /// do not all claim at once, and a lock that is held only briefly does not pay for a turn with each holder.
    pub fn pause_after_turn(&mut self, now_ms: u64) {
        let Some(ended) = &self.turn else { return };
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
