//! The arithmetic of rate limits: a rule, a hit and a key's state give a decision. It uses no clock and no store.
//!
//! The state has an expiry, after which nothing in it counts. Every time here is relative to that expiry, so it means
//! the same on every host.

/// How hits are counted against the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Policy {
    /// A window begins with the first hit and has room for `limit`.
    Fixed = 0,
    /// Windows follow each other; of the one before, the part counts that a window ending now would still cover
    /// ([Cloudflare](https://blog.cloudflare.com/counting-things-a-lot-of-different-things/)).
    Sliding = 1,
    /// The generic cell rate algorithm (ITU-T I.371): room for one more comes back every `window / limit`, up to `limit`.
    Gcra = 2,
}

impl Policy {
    /// Every policy, in the order of its numbers.
    pub const ALL: [Self; 3] = [Self::Fixed, Self::Sliding, Self::Gcra];

    /// The name that scripts use.
    pub fn name(self) -> &'static str {
        ["fixed", "sliding", "gcra"][self as usize]
    }

    /// The policy of a name.
    pub fn of(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name().as_bytes() == name)
    }

    /// Whether hits that were counted on separate hosts are added up later. The other policies remember one host's
    /// view.
    pub fn adds_up(self) -> bool {
        self == Self::Fixed
    }

    /// The policy of a number on the wire.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }
}

/// Largest limit: products of limits and windows fit in 128 bits.
pub const LIMIT_MAX: u64 = u32::MAX as u64;

/// Longest window in milliseconds: ten years of 365.25 days.
pub const WINDOW_MS_MAX: u64 = 315_576_000_000;

/// So many hits in so long.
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
    /// How many hits this is worth. 0 is always allowed, less than 0 refunds hits.
    pub cost: i64,
    /// Whether it is counted, if it is allowed: otherwise it is only a question.
    pub counts: bool,
}

/// The decision on a hit. Times in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether there was room.
    pub allowed: bool,
    /// How much room there is now.
    pub remaining: u64,
    /// Until the whole limit is there again, if nothing else is counted.
    pub reset_ms: u64,
    /// Until the same hit would be allowed; 0 if it is. The window for one that costs more than the limit: it never is.
    pub retry_ms: u64,
}

/// Counts several hits or none of them; `limit` decides the hit with this index. It checks all first, so that a denial
/// counts nothing. If a hit is then denied anyway, it refunds the earlier ones.
pub fn all_or_none<E>(
    hits: &[Hit],
    mut limit: impl FnMut(usize, Hit) -> Result<Decision, E>,
) -> Result<Vec<Decision>, E> {
    let mut said = Vec::with_capacity(hits.len());
    for (index, hit) in hits.iter().enumerate() {
        said.push(limit(index, Hit { counts: false, ..*hit })?);
    }
    if said.iter().any(|decision| !decision.allowed) {
        return Ok(said);
    }
    let mut counted = Vec::with_capacity(hits.len());
    for (index, hit) in hits.iter().enumerate() {
        let decided = limit(index, *hit);
        if !matches!(&decided, Ok(decision) if decision.allowed) {
            for (index, hit) in hits[..index].iter().enumerate() {
                // An unreachable owner keeps the hit.
                let _ = limit(index, Hit { cost: hit.cost.saturating_neg(), ..*hit });
            }
            said[index] = decided?;
            return Ok(said);
        }
        counted.push(decided?);
    }
    Ok(counted)
}

/// The state to store: its bytes and its TTL in milliseconds.
pub type Memory = (Vec<u8>, u64);

/// `amount` less `by`, in whole parts of `of`, rounded up.
fn parts_over(amount: u128, by: u128, of: u64) -> u64 {
    u64::try_from(amount.saturating_sub(by).div_ceil(of.into())).unwrap_or(u64::MAX)
}

impl Rule {
    fn refuse(&self, hit: Hit, remaining: u64, reset_ms: u64, retry_ms: impl FnOnce() -> u64) -> Decision {
        let never = hit.cost.unsigned_abs() > self.limit;
        Decision { allowed: false, remaining, reset_ms, retry_ms: if never { self.window_ms } else { retry_ms() } }
    }

    /// Decides by [`Policy::Fixed`], with `count` in a window that ends in `left_ms` (`None`: there is none). Also
    /// returns the amount to add.
    pub fn count(&self, hit: Hit, count: i64, left_ms: Option<u64>) -> (Decision, i64) {
        // Hits may be given back in the moment in which a window ends: the next one must not begin below 0.
        let stored = if left_ms.is_some() { count } else { 0 };
        let (count, open) = (stored.max(0), left_ms.unwrap_or(0));
        let room = self.limit.saturating_sub(count as u64);
        if hit.cost > 0 && hit.cost as u64 > room {
            return (self.refuse(hit, room, open, || open), 0);
        }
        let after = if hit.counts { count + hit.cost.max(-count) } else { count };
        let delta = if after == count { 0 } else { after - stored };
        let remaining = self.limit.saturating_sub(after as u64);
        let reset_ms = if left_ms.is_none() && delta > 0 { self.window_ms } else { open };
        (Decision { allowed: true, remaining, reset_ms, retry_ms: 0 }, delta)
    }

    /// Decides by the other policies, from the key's state and its TTL. Also returns the new state; `None`: unchanged.
    pub fn weigh(&self, hit: Hit, held: Option<(&[u8], u64)>) -> (Decision, Option<Memory>) {
        match self.policy {
            Policy::Fixed | Policy::Sliding => self.slide(hit, held),
            Policy::Gcra => self.drain(hit, held),
        }
    }

    fn slide(&self, hit: Hit, held: Option<(&[u8], u64)>) -> (Decision, Option<Memory>) {
        let Self { limit, window_ms: window, .. } = *self;
        let mut now = Buckets::of(held, window).unwrap_or_default();
        // In parts of a hit, as many as the window has milliseconds.
        let used = now.used(window);
        let (whole, cost) = (u128::from(limit) * u128::from(window), hit.cost.max(0) as u64);
        let free = |used: u128| (whole.saturating_sub(used) / u128::from(window)) as u64;
        if cost > 0 && used + u128::from(cost) * u128::from(window) > whole {
            let retry = || now.until(window, limit - cost);
            return (self.refuse(hit, free(used), now.gone_in(window), retry), None);
        }
        let memory = if hit.counts && (cost > 0 || hit.cost < 0 && used > 0) {
            let back = hit.cost.min(0).unsigned_abs();
            now.previous -= back.saturating_sub(now.current).min(now.previous);
            now.current = now.current.saturating_sub(back) + cost;
            Some((now.encode(window), 2 * window - now.elapsed_ms))
        } else {
            None
        };
        let remaining = free(now.used(window));
        (Decision { allowed: true, remaining, reset_ms: now.gone_in(window), retry_ms: 0 }, memory)
    }

    /// The debt drains by `limit` parts a millisecond; a hit adds as many as the window has milliseconds, and there is
    /// room for `limit` hits.
    fn drain(&self, hit: Hit, held: Option<(&[u8], u64)>) -> (Decision, Option<Memory>) {
        let (limit, window) = (self.limit, u128::from(self.window_ms));
        let (whole, cost) = (u128::from(limit) * window, u128::from(hit.cost.max(0) as u64) * window);
        let (owed, same_rule) = owed(held, self);
        let mut owed = owed.min(whole);
        let free = |owed: u128| (whole - owed) / window;
        let memory = |owed: u128| {
            // Nothing can be remembered for no time at all.
            let left_ms = parts_over(owed, 0, limit).max(1);
            let early = u128::from(left_ms) * u128::from(limit) - owed;
            (encode(GCRA, [self.window_ms, limit, early as u64]), left_ms)
        };
        if cost > 0 && owed + cost > whole {
            let retry = || parts_over(owed + cost, whole, limit);
            let decision = self.refuse(hit, free(owed) as u64, parts_over(owed, 0, limit), retry);
            // After a change of the rule, the debt drains at the new rate.
            return (decision, (hit.counts && !same_rule).then(|| memory(owed)));
        }
        let changes = hit.counts && (cost > 0 || hit.cost < 0 && owed > 0);
        if changes {
            owed = (owed + cost).saturating_sub(u128::from(hit.cost.min(0).unsigned_abs()) * window);
        }
        let decision =
            Decision { allowed: true, remaining: free(owed) as u64, reset_ms: parts_over(owed, 0, limit), retry_ms: 0 };
        (decision, changes.then(|| memory(owed)))
    }
}

const SLIDING: u8 = b's';
const GCRA: u8 = b'g';

/// The bytes of the state. The first one is no digit, so that it never reads as a number.
fn encode(kind: u8, words: [u64; 3]) -> Vec<u8> {
    std::iter::once(kind).chain(words.into_iter().flat_map(u64::to_le_bytes)).collect()
}

fn decode(kind: u8, bytes: &[u8]) -> Option<[u64; 3]> {
    let (words, rest) = bytes.strip_prefix(&[kind])?.as_chunks::<8>();
    let words: &[[u8; 8]; 3] = words.try_into().ok()?;
    rest.is_empty().then(|| words.map(u64::from_le_bytes))
}

/// Two windows in a row.
#[derive(Clone, Copy, Default)]
struct Buckets {
    previous: u64,
    current: u64,
    /// Since the current one began.
    elapsed_ms: u64,
}

impl Buckets {
    /// As they are now. Windows of another length do not count.
    fn of(held: Option<(&[u8], u64)>, window: u64) -> Option<Self> {
        let (bytes, left_ms) = held?;
        let [of, current, previous] = decode(SLIDING, bytes)?;
        let elapsed_ms = (2 * window).checked_sub(left_ms).filter(|_| of == window)?;
        Some(match elapsed_ms.checked_sub(window) {
            None => Self { previous, current, elapsed_ms },
            Some(elapsed_ms) => Self { previous: current, current: 0, elapsed_ms },
        })
    }

    fn encode(&self, window: u64) -> Vec<u8> {
        encode(SLIDING, [window, self.current, self.previous])
    }

    fn used(&self, window: u64) -> u128 {
        u128::from(self.previous) * u128::from(window - self.elapsed_ms) + u128::from(self.current) * u128::from(window)
    }

    fn gone_in(&self, window: u64) -> u64 {
        match (self.current, self.previous) {
            (0, 0) => 0,
            (0, _) => window - self.elapsed_ms,
            _ => 2 * window - self.elapsed_ms,
        }
    }

    /// Until no more than `room` is used.
    fn until(&self, window: u64, room: u64) -> u64 {
        // When no more than `room` of `count` hits is covered: since the beginning of the window after theirs.
        let when = |count: u64, room: u64| {
            window - (u128::from(room) * u128::from(window) / u128::from(count.max(1))).min(window.into()) as u64
        };
        match room.checked_sub(self.current) {
            Some(room) => when(self.previous, room).saturating_sub(self.elapsed_ms),
            None => window - self.elapsed_ms + when(self.current, room),
        }
    }
}

/// The current debt, in as many parts of a hit as the window has milliseconds, and whether it was counted by this rule.
/// By another it is as many hits.
fn owed(held: Option<(&[u8], u64)>, rule: &Rule) -> (u128, bool) {
    let parts = |(bytes, left_ms): (&[u8], u64)| {
        let [window, limit, early] = decode(GCRA, bytes)?;
        let owed = (u128::from(left_ms) * u128::from(limit)).saturating_sub(early.into());
        if window == rule.window_ms {
            return Some((owed, limit == rule.limit));
        }
        Some(((owed * u128::from(rule.window_ms)).div_ceil(window.max(1).into()), false))
    };
    held.and_then(parts).unwrap_or((0, true))
}
