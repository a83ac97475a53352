//! What owners have said no to: until then, this host says so itself.
//!
//! One place for each key (others may share it: the latest wins), so it costs a fixed part of the memory, and a search is one
//! look. Any news of a key empties its place, also for answers that are still on their way: they may be older than the news.

use std::sync::atomic::{AtomicU64, Ordering, fence};

use super::Store;
use crate::ratelimit::{Decision, Hit, Rule};
use crate::record::Key;

/// A place. Zero is an empty one.
#[repr(C, align(64))]
pub(super) struct DeniedCell {
    /// Odd while somebody writes. Every change and all news make it another number.
    version: AtomicU64,
    /// The key's hash; limit and what remained of it; window and policy; cost; until when this is believed, when the hit would
    /// be allowed, and when the limit is whole again (coarse monotonic milliseconds).
    words: [AtomicU64; 7],
}

/// An owner that is to be asked: its answer may be remembered if there has been no news of the key since.
#[derive(Clone, Copy, Debug)]
pub struct Ask(u64);

fn rule_words(rule: &Rule, remaining: u64) -> [u64; 2] {
    [rule.limit << 32 | remaining & 0xffff_ffff, rule.window_ms << 8 | rule.policy as u64]
}

impl Store {
    /// What an owner has said to a hit like this one, as long as that holds; `Err`: it must be asked.
    #[inline]
    pub fn denied(&self, key: Key<'_>, rule: &Rule, hit: Hit) -> Result<Decision, Ask> {
        let hash = self.inner.area.hash(key);
        let denied_cell = self.inner.area.denied(hash);
        let version = denied_cell.version.load(Ordering::Acquire);
        let words = denied_cell.words.each_ref().map(|word| word.load(Ordering::Relaxed));
        fence(Ordering::Acquire);
        let whole = version & 1 == 0 && denied_cell.version.load(Ordering::Relaxed) == version;
        let [of, limit, window, cost, until_ms, retry_at_ms, reset_at_ms] = words;
        let remaining = limit & 0xffff_ffff;
        if !whole || of != hash || [limit, window] != rule_words(rule, remaining) || hit.cost != cost as i64 {
            return Err(Ask(version));
        }
        let now_ms = self.inner.clock.now_ms();
        if now_ms >= until_ms {
            return Err(Ask(version));
        }
        let left = |at_ms: u64| at_ms.saturating_sub(now_ms);
        Ok(Decision { allowed: false, remaining, reset_ms: left(reset_at_ms), retry_ms: left(retry_at_ms) })
    }

    /// Remembers that the owner, when it was asked, did not allow the hit; `most_ms`: for that long at the most.
    pub fn remember_denied(&self, ask: Ask, key: Key<'_>, rule: &Rule, hit: Hit, decision: &Decision, most_ms: u64) {
        let hash = self.inner.area.hash(key);
        let denied_cell = self.inner.area.denied(hash);
        let (version, writing) = (ask.0, ask.0 | 1);
        let mine = denied_cell.version.compare_exchange(version, writing, Ordering::Acquire, Ordering::Relaxed);
        if version == writing || mine.is_err() {
            return;
        }
        fence(Ordering::Release);
        let now_ms = self.inner.clock.now_ms();
        let [limit, window] = rule_words(rule, decision.remaining);
        let [until_ms, retry_at_ms, reset_at_ms] =
            [decision.retry_ms.min(most_ms), decision.retry_ms, decision.reset_ms].map(|ms| now_ms.saturating_add(ms));
        let words = [hash, limit, window, hit.cost as u64, until_ms, retry_at_ms, reset_at_ms];
        denied_cell.words.iter().zip(words).for_each(|(cell, word)| cell.store(word, Ordering::Relaxed));
        if denied_cell.version.compare_exchange(writing, writing + 1, Ordering::Release, Ordering::Relaxed).is_err() {
            // There has been news meanwhile.
            denied_cell.words[0].store(0, Ordering::Relaxed);
            denied_cell.version.fetch_add(1, Ordering::Release);
        }
    }

    /// There is news of a key: its owner has to be asked again.
    pub fn forget_denied(&self, key: Key<'_>) {
        self.forget_denied_at(key, self.inner.area.hash(key));
    }

    pub(super) fn forget_denied_at(&self, key: Key<'_>, hash: u64) {
        if key.is_limit() {
            let denied_cell = self.inner.area.denied(hash);
            // In this order: who is writing there notices, or has finished before.
            denied_cell.version.fetch_add(2, Ordering::AcqRel);
            denied_cell.words[0].store(0, Ordering::Release);
        }
    }
}
