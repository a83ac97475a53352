//! Decides and counts a hit on a rate limit in one step. The rules are in [`crate::ratelimit`].
//!
//! A fixed window is a counter with an expiry, so hits from all hosts add up exactly. The other policies store a byte
//! value, which has one writer: the owner. So does a key with several rules.

use super::kinds::Write;
use crate::error::Refusal;
use crate::ratelimit::{Counts, Decision, Hit, Policy, Rule};
use crate::record::{Key, Limited};
use crate::store::memory::layout::Meta;
use crate::store::{Fail, Loaded, LockedKey, Store, WriteRole};

/// The bits that a decision adds to the uses of a limit's entry. A flood evicts the clients at their limit last.
fn uses_after(decision: &Decision) -> u64 {
    if decision.remaining == 0 || !decision.allowed { Meta::USES } else { Meta::USE }
}

impl Limited {
    /// Counts the hits of all `calls` or of none. `limit` decides a hit by the key and the rule of one call.
    ///
    /// A first pass only peeks, so a denial counts nothing. If the second pass is denied a hit or fails, it refunds the
    /// hits before that one. Rules that share a key get their counts before that pass, so that none takes over another's
    /// hit. Errors: those of `limit`.
    pub fn all_or_none(
        calls: &[Self],
        mut limit: impl FnMut(&Self, Hit) -> Result<Decision, Refusal>,
    ) -> Result<Vec<Decision>, Refusal> {
        let mut peeked = Vec::with_capacity(calls.len());
        for call in calls {
            peeked.push(limit(call, Hit { counts: call.hit.cost == 0, ..call.hit })?);
        }
        if peeked.iter().any(|decision| !decision.allowed) {
            return Ok(peeked);
        }
        for call in calls.iter().filter(|call| call.shares_key(calls)) {
            limit(call, Hit::ADD_RULE)?;
        }
        let mut counted = Vec::with_capacity(calls.len());
        for (index, call) in calls.iter().enumerate() {
            let decided = limit(call, call.hit);
            if !decided.is_ok_and(|decision| decision.allowed) {
                for earlier in &calls[..index] {
                    // If the refund fails, the hit stays counted.
                    _ = limit(earlier, Hit { cost: earlier.hit.cost.saturating_neg(), ..earlier.hit });
                }
                peeked[index] = decided?;
                return Ok(peeked);
            }
            counted.push(decided?);
        }
        Ok(counted)
    }
}

impl LockedKey<'_, '_> {
    /// Decides a hit by `rule`, and counts it if it is allowed.
    pub fn limit(&mut self, rule: &Rule, hit: Hit) -> Result<Decision, Fail> {
        if rule.policy == Policy::Allowance {
            self.keep_reserve(rule, hit)?;
            return self.limit(&rule.plain(), hit);
        }
        let loaded = self.open();
        let decision = self.decide(&loaded, rule, hit)?;
        // The first hit of a client is no sign that it will come again.
        if let Some(at) = self.at.filter(|_| loaded.live().is_some() && uses_after(&decision) == Meta::USES) {
            self.shard.change_pair(at, |_, meta| meta.0 |= Meta::USES);
        }
        Ok(decision)
    }

    fn decide(&mut self, loaded: &Loaded, rule: &Rule, hit: Hit) -> Result<Decision, Fail> {
        let held = loaded.live().and_then(|item| Some((item, item.ttl_ms(loaded.now_ms)?)));
        let counts = match held {
            // This host had no memory for the limit's state. The limit must not look unused.
            Some((item, _)) if item.is_placeholder() => return Err(Refusal::Busy.into()),
            Some((item, left_ms)) if item.is_counter() => {
                let count = item.total();
                // Only the host that has counted knows the window. Elsewhere it is this rule's, if it can be.
                let guess = if rule.policy == Policy::Fixed { left_ms.max(rule.window_ms) } else { left_ms };
                let window_ms = self.entry().and_then(|entry| entry.window_ms()).unwrap_or(guess);
                if (Policy::Fixed, window_ms) == (rule.policy, rule.window_ms) {
                    return self.count_hit(rule, hit, count, Some(left_ms));
                }
                Counts::of_counter(count, window_ms, left_ms)
            }
            Some((item, left_ms)) => Counts::of_state(&self.bytes_of(item), left_ms),
            None if hit != Hit::ADD_RULE && rule.policy == Policy::Fixed && loaded.live().is_none() => {
                return self.count_hit(rule, hit, 0, None);
            }
            None => Counts::default(),
        };
        let (decision, memory) = counts.decide(rule, hit);
        if let Some((bytes, left_ms)) = memory {
            self.replace_at(Write::Set, loaded, &bytes, loaded.expiry_after(Some(left_ms)))?;
        }
        Ok(decision)
    }

    /// Decides a hit in a fixed window that has this `count` and time left, and adds it to the counter.
    fn count_hit(&mut self, rule: &Rule, hit: Hit, count: i64, left_ms: Option<u64>) -> Result<Decision, Fail> {
        let (decision, delta) = rule.count(hit, count, left_ms);
        if delta != 0 {
            self.increment(&[delta], Some(rule.window_ms), |_| ())?;
            self.entry().inspect(|entry| entry.set_window_ms(rule.window_ms));
        }
        Ok(decision)
    }
}

impl Store {
    /// Decides several hits and counts all of them or none. `role` gives the write role for each rule. Another thread
    /// may briefly see only some of them counted. Errors (nothing is left counted): MemoryFull, Busy.
    pub fn limit_all(&self, calls: &[Limited], role: impl Fn(&Rule) -> WriteRole) -> Result<Vec<Decision>, Refusal> {
        Limited::all_or_none(calls, |call, hit| {
            // Taking a hit back cannot wait for other hosts.
            let rule = if hit.cost < 0 && call.hit.cost > 0 { call.rule.plain() } else { call.rule };
            self.limit(call.key.as_key(), &rule, hit, role(&rule))
        })
    }

    /// Decides a hit by `rule` and counts it, if it is allowed, in one step. Errors (nothing changed): MemoryFull,
    /// Busy, Reserved.
    #[inline]
    pub fn limit(&self, key: Key<'_>, rule: &Rule, hit: Hit, role: WriteRole) -> Result<Decision, Refusal> {
        let with_lock = || self.change(key, role, None, |locked| locked.limit(rule, hit));
        self.try_limit(key, rule, hit, role).map_or_else(with_lock, Ok)
    }

    /// Decides a hit in an open fixed window without the lock. `None`: the caller must take the lock.
    #[inline]
    pub(super) fn try_limit(&self, key: Key<'_>, rule: &Rule, hit: Hit, role: WriteRole) -> Option<Decision> {
        let mut decision = None;
        if rule.policy == Policy::Fixed || rule.policy == Policy::Allowance && !self.options().clustered {
            self.inner.try_increment(key, role, |entry, count, left_ms| {
                entry.window_ms().filter(|window_ms| *window_ms == rule.window_ms)?;
                let (decided, delta) = rule.count(hit, count, Some(left_ms?));
                decision = Some(decided);
                Some((count.checked_add(delta)?, uses_after(&decided)))
            })?;
        }
        decision
    }
}
