//! Caches the owners' rate-limit denials, so that this host can repeat them without a call.
//!
//! The cache is direct-mapped: a key has one cell, and on a collision the latest denial wins. So its size is fixed and
//! a lookup reads one cell. Any update of a key clears its cell. Replies that are in transit at that moment are not
//! cached, because they may be older than the update.

use std::sync::atomic::{AtomicU64, Ordering, fence};

use crate::ratelimit::{Decision, Hit, Rule};
use crate::record::Key;
use crate::segment::words::{load_all, store_all};
use crate::store::Store;

/// One cached denial. All zeros is an empty cell.
#[repr(C, align(64))]
pub(crate) struct DeniedCell {
    /// A sequence lock: odd during a write. Every write and every invalidation changes it.
    version: AtomicU64,
    /// The key's hash; limit and remaining hits; window and policy; cost; then three times in coarse monotonic
    /// milliseconds: when the cell expires, when the hit would be allowed, and when the limit resets.
    words: [AtomicU64; 7],
}

/// A cache miss, with the cell's version. If the version stays the same, the owner's reply may be cached.
#[derive(Clone, Copy, Debug)]
pub struct Ask(u64);

fn rule_words(rule: &Rule, remaining: u64) -> [u64; 2] {
    [rule.limit << 32 | remaining & 0xffff_ffff, rule.window_ms << 8 | rule.policy as u64]
}

impl Store {
    /// The cached denial for the same key, rule and cost, while it is valid. `Err`: the caller must ask the owner.
    #[inline]
    pub fn denied(&self, key: Key<'_>, rule: &Rule, hit: Hit) -> Result<Decision, Ask> {
        let hash = self.hash(key);
        let denied_cell = self.inner.area.denied(hash);
        let version = denied_cell.version.load(Ordering::Acquire);
        let words = load_all(&denied_cell.words);
        fence(Ordering::Acquire);
        let whole = version & 1 == 0 && denied_cell.version.load(Ordering::Relaxed) == version;
        let [of, limit, window, cost, until_ms, retry_at_ms, reset_at_ms] = words;
        let remaining = limit & 0xffff_ffff;
        if !whole || of != hash || [limit, window] != rule_words(rule, remaining) || hit.cost != cost as i64 {
            return Err(Ask(version));
        }
        let now_ms = self.now_ms();
        if now_ms >= until_ms {
            return Err(Ask(version));
        }
        let left = |at_ms: u64| at_ms.saturating_sub(now_ms);
        Ok(Decision { allowed: false, remaining, reset_ms: left(reset_at_ms), retry_ms: left(retry_at_ms) })
    }

    /// Caches the owner's denial for at most `most_ms`.
    pub fn remember_denied(&self, ask: Ask, key: Key<'_>, rule: &Rule, hit: Hit, decision: &Decision, most_ms: u64) {
        let hash = self.hash(key);
        let denied_cell = self.inner.area.denied(hash);
        let (version, writing) = (ask.0, ask.0 | 1);
        let mine = denied_cell.version.compare_exchange(version, writing, Ordering::Acquire, Ordering::Relaxed);
        if version == writing || mine.is_err() {
            return;
        }
        fence(Ordering::Release);
        let now_ms = self.now_ms();
        let [limit, window] = rule_words(rule, decision.remaining);
        let [until_ms, retry_at_ms, reset_at_ms] =
            [decision.retry_ms.min(most_ms), decision.retry_ms, decision.reset_ms].map(|ms| now_ms.saturating_add(ms));
        store_all(&denied_cell.words, [hash, limit, window, hit.cost as u64, until_ms, retry_at_ms, reset_at_ms]);
        if denied_cell.version.compare_exchange(writing, writing + 1, Ordering::Release, Ordering::Relaxed).is_err() {
            // The cell was invalidated during the write.
            denied_cell.words[0].store(0, Ordering::Relaxed);
            denied_cell.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Invalidates the key's cached denial, so that the next hit asks the owner.
    pub fn forget_denied(&self, key: Key<'_>) {
        self.forget_denied_at(key, self.hash(key));
    }

    pub(crate) fn forget_denied_at(&self, key: Key<'_>, hash: u64) {
        if key.is_limit() {
            let denied_cell = self.inner.area.denied(hash);
            // The version changes first: a concurrent writer then either notices it or has already finished.
            denied_cell.version.fetch_add(2, Ordering::AcqRel);
            denied_cell.words[0].store(0, Ordering::Release);
        }
    }
}
