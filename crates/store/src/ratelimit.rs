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

/// The state of one policy and window.
#[derive(Clone, Copy)]
struct Count {
    /// Never [`Policy::Allowance`].
    policy: Policy,
    window_ms: u64,
    /// Of `fixed`, the hits and 0. Of `sliding`, the hits of the current window and of the previous one. Of `gcra`, the
    /// limit and the units by which `left_ms` overstates the bucket's level.
    words: [u64; 2],
    /// Its remaining TTL. 0: it has ended. It stays in its key's list, so that its rule is not new again.
    left_ms: u64,
}

impl Count {
    /// The level of a bucket of `gcra`, in units of `1 / window_ms` hits.
    fn owed(self) -> u128 {
        let [limit, early] = self.words;
        product(self.left_ms, limit.min(LIMIT_MAX)).saturating_sub(early.into())
    }
}

/// A decision, and the new state; `None`: unchanged.
type Weighed = (Decision, Option<Count>);

/// Multiplies without overflow.
#[inline]
fn product(one: u64, other: u64) -> u128 {
    u128::from(one) * u128::from(other)
}

/// Divides, rounding up and saturating.
fn quotient(amount: u128, divisor: u64) -> u64 {
    u64::try_from(amount.div_ceil(divisor.into())).unwrap_or(u64::MAX)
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

    /// The decision after an error: the hit is allowed.
    pub fn undecided(&self) -> Decision {
        Decision { allowed: true, remaining: self.limit, reset_ms: 0, retry_ms: 0 }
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
        let count = stored.max(0);
        let open = left_ms.unwrap_or(0);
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

    /// Decides by the rule's policy. `held` is the running count of this policy and window.
    fn weigh(&self, hit: Hit, held: Option<Count>) -> Weighed {
        match self.policy {
            Policy::Fixed | Policy::Allowance => self.decide_fixed(hit, held),
            Policy::Sliding => self.decide_sliding(hit, held),
            Policy::Gcra => self.decide_gcra(hit, held),
        }
    }

    fn state(&self, words: [u64; 2], left_ms: u64) -> Count {
        Count { policy: self.policy, window_ms: self.window_ms, words, left_ms }
    }

    /// The whole hits that fit beside `used` units of `1 / window_ms` hits.
    fn room(&self, used: u128) -> u64 {
        self.limit.saturating_sub(quotient(used, self.window_ms))
    }

    /// A fixed window beside other rules. Alone it is a counter.
    fn decide_fixed(&self, hit: Hit, held: Option<Count>) -> Weighed {
        let count = held.map_or(0, |it| it.words[0].min(LIMIT_MAX));
        let (decision, delta) = self.count(hit, count as i64, held.map(|it| it.left_ms));
        (decision, (delta != 0).then(|| self.state([count.saturating_add_signed(delta), 0], decision.reset_ms)))
    }

    fn decide_sliding(&self, hit: Hit, held: Option<Count>) -> Weighed {
        let window = self.window_ms;
        let mut now = Buckets::of(held, window);
        let used = now.used(window);
        let room = self.room(used);
        let cost = hit.cost.max(0) as u64;
        if cost > room {
            return (self.refuse(hit, room, now.gone_in(window), || now.until(window, self.limit - cost)), None);
        }
        let changes = hit.counts && (cost > 0 || hit.cost < 0 && used > 0);
        if changes {
            let back = hit.cost.min(0).unsigned_abs();
            now.previous = now.previous.saturating_sub(back.saturating_sub(now.current));
            now.current = now.current.saturating_sub(back) + cost;
        }
        let remaining = self.room(now.used(window));
        let decision = Decision { allowed: true, remaining, reset_ms: now.gone_in(window), retry_ms: 0 };
        (decision, changes.then(|| self.state([now.current, now.previous], window + now.left_ms)))
    }

    /// GCRA as a leaky bucket. A hit adds `window_ms` units, `limit` units drain per millisecond, and the bucket holds
    /// `limit` hits.
    fn decide_gcra(&self, hit: Hit, held: Option<Count>) -> Weighed {
        let Self { limit, window_ms: window, .. } = *self;
        let whole = product(limit, window);
        let cost = product(hit.cost.max(0) as u64, window);
        let mut owed = held.map_or(0, Count::owed).min(whole);
        if owed + cost > whole {
            let retry = || quotient(owed + cost - whole, limit);
            let decision = self.refuse(hit, self.room(owed), quotient(owed, limit), retry);
            // If the limit has changed, rewrites the state so that it drains at the new rate.
            return (decision, held.filter(|it| hit.counts && it.words[0] != limit).map(|_| self.gcra_state(owed)));
        }
        let changes = hit.counts && (cost > 0 || hit.cost < 0 && owed > 0);
        if changes {
            owed = (owed + cost).saturating_sub(product(hit.cost.min(0).unsigned_abs(), window));
        }
        let decision =
            Decision { allowed: true, remaining: self.room(owed), reset_ms: quotient(owed, limit), retry_ms: 0 };
        (decision, changes.then(|| self.gcra_state(owed)))
    }

    /// The state of a bucket with the level `owed`, which is cut to its size.
    fn gcra_state(&self, owed: u128) -> Count {
        let owed = owed.min(product(self.limit, self.window_ms));
        // A TTL must be at least 1 ms.
        let left_ms = quotient(owed, self.limit).max(1);
        let early = product(left_ms, self.limit) - owed;
        self.state([self.limit, early as u64], left_ms)
    }
}

/// The hit counts of two consecutive windows.
struct Buckets {
    previous: u64,
    current: u64,
    /// Time until the current window ends.
    left_ms: u64,
}

impl Buckets {
    /// Advances a count of `sliding` to now. Its TTL ends with the window after that of its last change.
    fn of(held: Option<Count>, window: u64) -> Self {
        let Some(Count { words, left_ms, .. }) = held.filter(|it| it.left_ms <= 2 * window) else {
            return Self { previous: 0, current: 0, left_ms: window };
        };
        let [current, previous] = words.map(|count| count.min(LIMIT_MAX));
        if left_ms > window {
            Self { previous, current, left_ms: left_ms - window }
        } else {
            Self { previous: current, current: 0, left_ms }
        }
    }

    /// The weighted count, in units of `1 / window` hits.
    fn used(&self, window: u64) -> u128 {
        product(self.previous, self.left_ms) + product(self.current, window)
    }

    fn gone_in(&self, window: u64) -> u64 {
        match (self.current, self.previous) {
            (0, 0) => 0,
            (0, _) => self.left_ms,
            _ => self.left_ms + window,
        }
    }

    /// Milliseconds until the weighted count is at most `room`.
    fn until(&self, window: u64, room: u64) -> u64 {
        // For so long before the following window ends, a window's `count` hits weigh at most `room`.
        let fits_ms = |count: u64, room| (product(room, window) / u128::from(count.max(1))).min(window.into()) as u64;
        match room.checked_sub(self.current) {
            Some(room) => self.left_ms.saturating_sub(fits_ms(self.previous, room)),
            None => self.left_ms + window - fits_ms(self.current, room),
        }
    }
}
