//! Decides and counts a hit on a rate limit in one step. The rules are in [`crate::ratelimit`].
//!
//! A fixed window is a counter with an expiry, so hits from all hosts add up exactly. The other policies store a byte
//! value, which has one writer: the owner. So does a key with several rules.

use super::change::Change;
use super::kinds::Write;
use crate::error::Refusal;
use crate::ratelimit::{Counts, Decision, Hit, Policy, Rule, all_or_none};
use crate::record::{Key, Limited};
use crate::store::memory::item::{Form, Item};
use crate::store::memory::layout::Meta;
use crate::store::memory::shard::Locked;
use crate::store::{Fail, Store, WriteRole};

/// The bits that a decision adds to the uses of a limit's entry. A flood evicts the clients at their limit last.
fn uses_after(decision: &Decision) -> u64 {
    if decision.remaining == 0 || !decision.allowed { Meta::USES } else { Meta::USE }
}

impl Locked<'_> {
    /// Returns the decision of `rule`, and the entry if the hit was counted.
    pub fn limit(&mut self, change: &Change<'_>, rule: &Rule, hit: Hit) -> Result<(Decision, Option<u32>), Fail> {
        if rule.policy == Policy::Allowance {
            self.keep_reserve(change, rule, hit)?;
            return self.limit(change, &rule.plain(), hit);
        }
        let (found, now_ms) = self.open(change);
        // The first hit of a client is no sign that it will come again.
        let known = found.as_ref().filter(|(_, item)| item.is_live(now_ms)).map(|(reference, _)| *reference);
        let (decision, written) = self.decide(change, (found, now_ms), rule, hit)?;
        if let Some(reference) = known.filter(|_| uses_after(&decision) == Meta::USES) {
            self.change_pair(reference, |value, meta| Some((value, meta.with_uses(Meta::USES_MAX))));
        }
        Ok((decision, written))
    }

    fn decide(
        &mut self,
        change: &Change<'_>,
        (found, now_ms): (Option<(u32, Item)>, u64),
        rule: &Rule,
        hit: Hit,
    ) -> Result<(Decision, Option<u32>), Fail> {
        let held = found.as_ref().filter(|(_, item)| item.is_live(now_ms) && item.expires_at != 0);
        let counts = match held {
            // This host had no memory for the limit's state. The limit must not look unused.
            Some((_, Item { form: Form::Placeholder(_), .. })) => return Err(Fail::Refused(Refusal::Busy)),
            Some((reference, item @ Item { form: Form::Counter, .. })) => {
                let (count, left_ms) = (item.total(), item.expires_at - now_ms);
                // Only the host that has counted knows the window. Elsewhere it is this rule's, if it can be.
                let guess = if rule.policy == Policy::Fixed { left_ms.max(rule.window_ms) } else { left_ms };
                let window_ms = self.area.checked_entry(*reference).window_ms().unwrap_or(guess);
                if (Policy::Fixed, window_ms) == (rule.policy, rule.window_ms) {
                    return self.count_hit(change, rule, rule.count(hit, count, Some(left_ms)));
                }
                Counts::of_counter(count, window_ms, left_ms)
            }
            Some((reference, item)) => Counts::of_state(&self.load_bytes(*reference, item), item.expires_at - now_ms),
            None if hit == Hit::ADD_RULE => Counts::default(),
            None if rule.policy == Policy::Fixed && found.as_ref().is_none_or(|(_, item)| !item.is_live(now_ms)) => {
                return self.count_hit(change, rule, rule.count(hit, 0, None));
            }
            None => Counts::default(),
        };
        let (decision, memory) = counts.decide(rule, hit);
        let Some((bytes, left_ms)) = memory else {
            self.unpin();
            return Ok((decision, None));
        };
        let expires_at = self.inner.expiry_after(now_ms, Some(left_ms));
        Ok((decision, Some(self.replace_at(change, Write::Set, found, &bytes, expires_at)?)))
    }

    /// Adds the delta of a decision to the counter of a fixed window.
    fn count_hit(
        &mut self,
        change: &Change<'_>,
        rule: &Rule,
        (decision, delta): (Decision, i64),
    ) -> Result<(Decision, Option<u32>), Fail> {
        if delta == 0 {
            self.unpin();
            return Ok((decision, None));
        }
        let (_, reference) = self.increment(change, &[delta], Some(rule.window_ms), |_| ())?;
        reference.inspect(|reference| self.area.checked_entry(*reference).set_window_ms(rule.window_ms));
        Ok((decision, reference))
    }
}

impl Store {
    /// Decides several hits and counts all of them or none. `role` gives the write role for each rule. Another thread
    /// may briefly see only some of them counted. Errors (nothing is left counted): MemoryFull, Busy.
    pub fn limit_all(&self, calls: &[Limited], role: impl Fn(&Rule) -> WriteRole) -> Result<Vec<Decision>, Refusal> {
        let hits: Vec<Hit> = calls.iter().map(|call| call.hit).collect();
        all_or_none(
            &hits,
            |index| calls[index].shares_key(calls),
            |index, hit| {
                let Limited { key, rule, hit: asked } = &calls[index];
                // Taking a hit back cannot wait for other hosts.
                let rule = if hit.cost < 0 && asked.cost > 0 { rule.plain() } else { *rule };
                self.limit(key.as_key(), &rule, hit, role(&rule))
            },
        )
    }

    /// Decides a hit by `rule` and counts it, if it is allowed, in one step. Errors (nothing changed): MemoryFull,
    /// Busy, Reserved.
    #[inline]
    pub fn limit(&self, key: Key<'_>, rule: &Rule, hit: Hit, role: WriteRole) -> Result<Decision, Refusal> {
        if let Some(decision) = self.try_limit(key, rule, hit, role) {
            return Ok(decision);
        }
        let change = self.change(key, role);
        self.run(change.hash, |locked| locked.limit(&change, rule, hit).map(|(decision, _)| decision))
    }

    /// Decides a hit in an open fixed window without the lock. `None`: the caller must take the lock.
    #[inline]
    pub(super) fn try_limit(&self, key: Key<'_>, rule: &Rule, hit: Hit, role: WriteRole) -> Option<Decision> {
        let mut decision = None;
        if rule.policy == Policy::Fixed || rule.policy == Policy::Allowance && !self.options().clustered {
            self.inner.try_increment(key, self.inner.area.hash(key), role, |entry, count, left_ms| {
                entry.window_ms().filter(|window_ms| *window_ms == rule.window_ms)?;
                let (decided, delta) = rule.count(hit, count, Some(left_ms?));
                decision = Some(decided);
                Some((count.checked_add(delta)?, uses_after(&decided)))
            })?;
        }
        decision
    }
}
