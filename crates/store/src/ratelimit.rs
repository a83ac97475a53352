//! The arithmetic of rate limits: a rule, a hit and a key's stored state give a decision and the next state.
//!
//! The module uses no clock and no store. Every time is relative to the expiry of the stored state, so it means the
//! same on hosts with different clocks. See `docs/design/limits.md`.

mod several;

use serde::{Deserialize, Serialize};
pub use several::Counts;

use crate::named_enum;

named_enum! {
    /// How hits are counted against the limit. The wire and the catalog of rules have its number.
    #[repr(u8)]
    #[derive(Serialize, Deserialize)]
    pub enum Policy {
        /// A window starts with the first hit and allows `limit` hits.
        Fixed = "fixed",
        /// Consecutive windows. The previous one is weighted by its overlap with a window that ends now
        /// ([Cloudflare](https://blog.cloudflare.com/counting-things-a-lot-of-different-things/)).
        Sliding = "sliding",
        /// The generic cell rate algorithm (ITU-T I.371): one hit is refilled every `window / limit`, up to `limit`.
        Gcra = "gcra",
        /// A fixed window in which each host may allow a few hits without asking the owner.
        Allowance = "allowance",
    }
    /// The name that scripts use.
    pub fn name;
}

impl Policy {
    /// Whether hits counted without the owner are summed later. The other policies keep only one host's state.
    pub fn adds_up(self) -> bool {
        matches!(self, Self::Fixed | Self::Allowance)
    }
}

/// Largest limit: products of limits and windows fit in 128 bits.
pub const LIMIT_MAX: u64 = u32::MAX as u64;

/// Longest window in milliseconds: ten years of 365.25 days.
pub const WINDOW_MS_MAX: u64 = 315_576_000_000;

/// Most rules in one call.
pub const RULES_MAX: usize = 64;

/// Allows `limit` hits per window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// 1 to [`LIMIT_MAX`].
    pub limit: u64,
    /// 1 to [`WINDOW_MS_MAX`].
    pub window_ms: u64,
    /// How they are counted.
    pub policy: Policy,
}

/// One request against a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hit {
    /// Its weight in hits. 0 is always allowed. A negative cost refunds counted hits.
    pub cost: i64,
    /// Whether an allowed hit is counted. `false` only peeks.
    pub counts: bool,
}

impl Hit {
    /// Counts one hit.
    pub const ONE: Self = Self { cost: 1, counts: true };

    /// Asks whether one hit would be allowed, and counts nothing.
    pub const PEEK: Self = Self { cost: 1, counts: false };

    /// Gives the rule a count on its key, and counts nothing.
    pub const ADD_RULE: Self = Self { cost: 0, counts: false };

    /// Changes nothing. Its decision says how much room there is, and for how long.
    pub const LOOK: Self = Self { cost: 0, counts: true };
}

/// The result of a hit. Times are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether the hit is within the limit.
    pub allowed: bool,
    /// How many more hits are allowed now.
    pub remaining: u64,
    /// Time until the full limit is available, if nothing else is counted.
    pub reset_ms: u64,
    /// Time until the same hit would be allowed; 0 if it is allowed. If the cost exceeds the limit, the hit is never
    /// allowed, and this is the window's length.
    pub retry_ms: u64,
}

/// The state to store: its bytes, and its TTL in milliseconds.
pub type StoredState = (Vec<u8>, u64);

/// The stored state of one policy and window, and its remaining TTL in milliseconds. `None`: there is none.
pub type Held<'a> = Option<(&'a [u8], u64)>;

/// A decision, and the new state; `None`: unchanged.
pub type Weighed = (Decision, Option<StoredState>);

/// Multiplies without overflow.
#[inline]
fn product(one: u64, other: u64) -> u128 {
    u128::from(one) * u128::from(other)
}

/// `(amount - by) / of`, rounded up and saturating.
fn parts_over(amount: u128, by: u128, of: u64) -> u64 {
    u64::try_from(amount.saturating_sub(by).div_ceil(of.into())).unwrap_or(u64::MAX)
}

impl Rule {
    /// The rule by which the hits are counted. That of "allowance" is the fixed window.
    pub fn plain(self) -> Self {
        Self { policy: if self.policy == Policy::Allowance { Policy::Fixed } else { self.policy }, ..self }
    }

    /// Whether so little `room` lets a host with an allowance refuse by its copy. A refund must then reach all such hosts.
    pub fn is_nearly_reached(&self, room: u64) -> bool {
        room <= (self.limit / 2).min(16)
    }

    /// The hits that each of so many `hosts` may have allowed and not reported. It is 0 if the reserve would be more than a
    /// quarter of the limit.
    pub fn allowance(&self, hosts: u16) -> u64 {
        let (hosts, others) = (u64::from(hosts.max(1)), u64::from(hosts.saturating_sub(1)));
        let hits = (self.limit / (10 * hosts)).clamp(1, 8);
        if others != 0 && 4 * hits * others <= self.limit { hits } else { 0 }
    }

    /// The part of the limit that the owner keeps for the allowances of the other hosts.
    pub fn reserve(&self, hosts: u16) -> u64 {
        self.allowance(hosts) * u64::from(hosts.saturating_sub(1))
    }

    fn refuse(&self, hit: Hit, remaining: u64, reset_ms: u64, retry_ms: impl FnOnce() -> u64) -> Decision {
        let never = hit.cost.unsigned_abs() > self.limit;
        Decision { allowed: false, remaining, reset_ms, retry_ms: if never { self.window_ms } else { retry_ms() } }
    }

    /// Decides by [`Policy::Fixed`]. The current window has `count` hits and ends in `left_ms` (`None`: no window).
    /// Also returns the delta to add to the count.
    pub fn count(&self, hit: Hit, count: i64, left_ms: Option<u64>) -> (Decision, i64) {
        // A refund can race with the end of a window. The next window must not start below 0.
        let stored = if left_ms.is_some() { count } else { 0 };
        let (count, open) = (stored.max(0), left_ms.unwrap_or(0));
        let room = self.limit.saturating_sub(count as u64);
        if hit.cost > 0 && hit.cost as u64 > room {
            return (self.refuse(hit, room, open, || open), 0);
        }
        let after = if hit.counts { count + hit.cost.max(-count) } else { count };
        let delta = if after == count { 0 } else { after.saturating_sub(stored) };
        let remaining = self.limit.saturating_sub(after as u64);
        let reset_ms = if left_ms.is_none() && delta > 0 { self.window_ms } else { open };
        (Decision { allowed: true, remaining, reset_ms, retry_ms: 0 }, delta)
    }

    /// Decides by the rule's policy.
    pub fn weigh(&self, hit: Hit, held: Held) -> Weighed {
        match self.policy {
            Policy::Fixed | Policy::Allowance => self.decide_fixed(hit, held),
            Policy::Sliding => self.decide_sliding(hit, held),
            Policy::Gcra => self.decide_gcra(hit, held),
        }
    }

    /// A fixed window beside other rules. Alone it is a counter.
    fn decide_fixed(&self, hit: Hit, held: Held) -> Weighed {
        let count = held.and_then(|(bytes, _)| decode(FIXED, bytes)).map_or(0, |[_, count, _]| count.min(LIMIT_MAX));
        let (decision, delta) = self.count(hit, count as i64, held.map(|(_, left_ms)| left_ms));
        let state = || encode(FIXED, [self.window_ms, count.saturating_add_signed(delta), 0]);
        (decision, (delta != 0).then(|| (state(), decision.reset_ms)))
    }

    fn decide_sliding(&self, hit: Hit, held: Held) -> Weighed {
        let Self { limit, window_ms: window, .. } = *self;
        let mut now = Buckets::of(held, window).unwrap_or_default();
        // In units of `1 / window_ms` hits.
        let used = now.used(window);
        let whole = product(limit, window);
        let cost = hit.cost.max(0) as u64;
        let free = |used: u128| (whole.saturating_sub(used) / u128::from(window)) as u64;
        if cost > 0 && used + product(cost, window) > whole {
            let retry = || now.until(window, limit - cost);
            return (self.refuse(hit, free(used), now.gone_in(window), retry), None);
        }
        let memory = if hit.counts && (cost > 0 || hit.cost < 0 && used > 0) {
            let back = hit.cost.min(0).unsigned_abs();
            now.previous -= back.saturating_sub(now.current).min(now.previous);
            now.current = now.current.saturating_sub(back) + cost;
            Some((encode(SLIDING, [window, now.current, now.previous]), 2 * window - now.elapsed_ms))
        } else {
            None
        };
        let remaining = free(now.used(window));
        (Decision { allowed: true, remaining, reset_ms: now.gone_in(window), retry_ms: 0 }, memory)
    }

    /// GCRA as a leaky bucket. A hit adds `window_ms` units, `limit` units drain per millisecond, and the bucket holds
    /// `limit` hits.
    fn decide_gcra(&self, hit: Hit, held: Held) -> Weighed {
        let Self { limit, window_ms: window, .. } = *self;
        let whole = product(limit, window);
        let cost = product(hit.cost.max(0) as u64, window);
        let (owed, same_rule) = owed(held, self);
        let mut owed = owed.min(whole);
        let free = |owed: u128| ((whole - owed) / u128::from(window)) as u64;
        if cost > 0 && owed + cost > whole {
            let retry = || parts_over(owed + cost, whole, limit);
            let decision = self.refuse(hit, free(owed), parts_over(owed, 0, limit), retry);
            // If the rule has changed, rewrites the state so that it drains at the new rate.
            return (decision, (hit.counts && !same_rule).then(|| self.gcra_state(owed)));
        }
        let changes = hit.counts && (cost > 0 || hit.cost < 0 && owed > 0);
        if changes {
            owed = (owed + cost).saturating_sub(product(hit.cost.min(0).unsigned_abs(), window));
        }
        let decision =
            Decision { allowed: true, remaining: free(owed), reset_ms: parts_over(owed, 0, limit), retry_ms: 0 };
        (decision, changes.then(|| self.gcra_state(owed)))
    }

    /// The state of a bucket with the level `owed`, which is cut to its size.
    fn gcra_state(&self, owed: u128) -> StoredState {
        let owed = owed.min(product(self.limit, self.window_ms));
        // A TTL must be at least 1 ms.
        let left_ms = parts_over(owed, 0, self.limit).max(1);
        let early = product(left_ms, self.limit) - owed;
        (encode(GCRA, [self.window_ms, self.limit, early as u64]), left_ms)
    }
}

/// Bytes of the state of one rule.
const STATE_LEN: usize = 1 + 3 * 8;

const FIXED: u8 = b'f';
const SLIDING: u8 = b's';
const GCRA: u8 = b'g';

/// Encodes the stored state. The first byte is not a digit, so the value never parses as a number.
fn encode(kind: u8, words: [u64; 3]) -> Vec<u8> {
    std::iter::once(kind).chain(words.into_iter().flat_map(u64::to_le_bytes)).collect()
}

fn decode(kind: u8, bytes: &[u8]) -> Option<[u64; 3]> {
    let (words, rest) = bytes.strip_prefix(&[kind])?.as_chunks::<8>();
    let words: &[[u8; 8]; 3] = words.try_into().ok()?;
    rest.is_empty().then(|| words.map(u64::from_le_bytes))
}

/// The hit counts of two consecutive windows.
#[derive(Clone, Copy, Default)]
struct Buckets {
    previous: u64,
    current: u64,
    /// Time since the current window began.
    elapsed_ms: u64,
}

impl Buckets {
    /// Decodes the state and advances it to now. Ignores a state with another window length.
    fn of(held: Held, window: u64) -> Option<Self> {
        let (bytes, left_ms) = held?;
        let [of, current, previous] = decode(SLIDING, bytes)?;
        let [current, previous] = [current, previous].map(|count| count.min(LIMIT_MAX));
        let elapsed_ms = (2 * window).checked_sub(left_ms).filter(|_| of == window)?;
        Some(match elapsed_ms.checked_sub(window) {
            None => Self { previous, current, elapsed_ms },
            Some(elapsed_ms) => Self { previous: current, current: 0, elapsed_ms },
        })
    }

    fn used(&self, window: u64) -> u128 {
        product(self.previous, window - self.elapsed_ms) + product(self.current, window)
    }

    fn gone_in(&self, window: u64) -> u64 {
        match (self.current, self.previous) {
            (0, 0) => 0,
            (0, _) => window - self.elapsed_ms,
            _ => 2 * window - self.elapsed_ms,
        }
    }

    /// Milliseconds until the weighted count is at most `room`.
    fn until(&self, window: u64, room: u64) -> u64 {
        // The time into the following window at which a window's `count` hits weigh at most `room`.
        let when = |count: u64, room: u64| {
            window - (product(room, window) / u128::from(count.max(1))).min(window.into()) as u64
        };
        match room.checked_sub(self.current) {
            Some(room) => when(self.previous, room).saturating_sub(self.elapsed_ms),
            None => window - self.elapsed_ms + when(self.current, room),
        }
    }
}

/// Returns the bucket's level in units of `1 / window_ms` hits, and whether this rule wrote the state. The level of
/// another rule is converted to the same number of hits.
fn owed(held: Held, rule: &Rule) -> (u128, bool) {
    let parts = |(bytes, left_ms): (&[u8], u64)| {
        let [window, limit, early] = decode(GCRA, bytes)?;
        let owed = product(left_ms, limit.min(LIMIT_MAX)).saturating_sub(early.into());
        if window == rule.window_ms {
            return Some((owed, limit == rule.limit));
        }
        Some(((owed * u128::from(rule.window_ms)).div_ceil(window.max(1).into()), false))
    };
    held.and_then(parts).unwrap_or((0, true))
}
