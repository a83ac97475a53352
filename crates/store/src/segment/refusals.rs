//! Counts refused hits for the limits that refuse most, in a table of fixed size.
//!
//! A key has four cells to choose from. If all are in use, it replaces the one with the lowest count n, with probability
//! 1/(n+1). So a flood of single refusals does not displace a heavy client. Counts are lower bounds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::published::Bytes;
use super::words::{load_all, store_all};
use crate::ratelimit::{Decision, Rule};
use crate::record::Key;

const WAYS: usize = 4;
const SETS: usize = 16;
/// A cell counts the current minute and five before it.
const MINUTES: u64 = 6;
/// The bytes that a cell keeps of a key: the namespace's length, the namespace and the name.
const KEY_MAX: usize = 144;

#[repr(C)]
struct Cell {
    /// The hash of the whole key, and that of the bytes in `key`. The second shows a write that was cut short.
    hash: AtomicU64,
    check: AtomicU64,
    /// Of the last refusal: limit, window, policy, remaining hits, and when to retry.
    last: [AtomicU64; 5],
    /// The minute in the upper half, and its count in the lower.
    minutes: [AtomicU64; MINUTES as usize],
    key: Bytes<KEY_MAX>,
}

/// The table. Zero is an empty one.
#[repr(C)]
pub struct Refusals {
    draws: AtomicU64,
    sets: [[Cell; WAYS]; SETS],
}

/// A limit that has refused hits. Times are milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the other fields are those of `Key`, `Rule` and `Decision`")]
pub struct Refused {
    pub namespace: Vec<u8>,
    pub name: Vec<u8>,
    /// `name` is only the beginning of the key.
    pub is_cut: bool,
    pub limit: u64,
    pub window_ms: u64,
    pub policy: u8,
    pub remaining: u64,
    pub retry_ms: u64,
    /// Refusals in this minute and the one before.
    pub recent: u64,
    /// Refusals in this minute and the five before.
    pub refused: u64,
}

impl Cell {
    fn count(&self, minutes: u64, now_ms: u64) -> u64 {
        let words = load_all(&self.minutes).into_iter();
        words.filter(|word| (now_ms / 60_000).wrapping_sub(word >> 32) < minutes).map(|word| word & 0xffff_ffff).sum()
    }

    fn read(&self, now_ms: u64) -> Option<Refused> {
        let bytes = self.key.get();
        let refused = self.count(MINUTES, now_ms);
        let (len, key) = bytes.split_first().filter(|_| refused != 0 && xxh3_64(&bytes) == self.check.load(Relaxed))?;
        let (namespace, name) = key.split_at_checked((*len).into())?;
        let [limit, window_ms, policy, remaining, retry_at_ms] = load_all(&self.last);
        Some(Refused {
            is_cut: hash(Key { namespace, name }) != self.hash.load(Relaxed),
            namespace: namespace.to_vec(),
            name: name.to_vec(),
            limit,
            window_ms,
            policy: policy as u8,
            remaining,
            retry_ms: retry_at_ms.saturating_sub(now_ms),
            recent: self.count(2, now_ms),
            refused,
        })
    }
}

fn hash(key: Key<'_>) -> u64 {
    xxh3_64_with_seed(key.name, xxh3_64(key.namespace))
}

impl Refusals {
    /// Counts a refused hit, at this coarse monotonic time.
    pub fn record(&self, key: Key<'_>, rule: &Rule, decision: &Decision, now_ms: u64) {
        let Some(cell) = self.cell_for(key, now_ms) else { return };
        let last = [rule.limit, rule.window_ms, rule.policy as u64, decision.remaining, now_ms + decision.retry_ms];
        store_all(&cell.last, last);
        let minute = now_ms / 60_000;
        let raise = |word: u64| Some(if word >> 32 == minute { word } else { minute << 32 } + 1);
        let _ = cell.minutes[(minute % MINUTES) as usize].fetch_update(Relaxed, Relaxed, raise);
    }

    fn cell_for(&self, key: Key<'_>, now_ms: u64) -> Option<&Cell> {
        let hash = hash(key);
        let set = &self.sets[hash as usize % SETS];
        if let found @ Some(_) = set.iter().find(|cell| cell.hash.load(Relaxed) == hash) {
            return found;
        }
        let counted = set.iter().map(|cell| (cell, cell.hash.load(Relaxed), cell.count(MINUTES, now_ms)));
        let (cell, before, count) = counted.min_by_key(|(.., count)| *count)?;
        if !xxh3_64(&self.draws.fetch_add(1, Relaxed).to_le_bytes()).is_multiple_of(count + 1) {
            return None;
        }
        if let Err(other) = cell.hash.compare_exchange(before, hash, Relaxed, Relaxed) {
            return (other == hash).then_some(cell);
        }
        cell.minutes.iter().for_each(|word| word.store(0, Relaxed));
        let mut bytes = [&[key.namespace.len() as u8], key.namespace, key.name].concat();
        bytes.truncate(KEY_MAX);
        cell.key.set(&bytes);
        cell.check.store(xxh3_64(&bytes), Relaxed);
        Some(cell)
    }

    /// The limits with refusals in the last minutes.
    pub fn list(&self, now_ms: u64) -> Vec<Refused> {
        self.sets.iter().flatten().filter_map(|cell| cell.read(now_ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ratelimit::Policy;
    use crate::segment::Segment;

    #[test]
    fn a_heavy_client_stands_out_of_a_flood_and_fades_with_time() {
        let segment = Segment::create(4 << 20).unwrap();
        let (refusals, rule) = (&segment.annex().refusals, Rule { limit: 1, window_ms: 1, policy: Policy::Fixed });
        let no = Decision { allowed: false, remaining: 0, reset_ms: 1, retry_ms: 1 };
        for number in 1..=100_000 {
            let name = if number % 100 == 0 { "heavy".to_owned() } else { number.to_string() };
            refusals.record(Key { namespace: b"", name: name.as_bytes() }, &rule, &no, 1_000);
        }
        let top = |now_ms| refusals.list(now_ms).into_iter().max_by_key(|it| it.refused);
        let heavy = top(130_000).unwrap();
        assert!(heavy.name == b"heavy" && (900..=1_000).contains(&heavy.refused) && heavy.recent == 0, "{heavy:?}");
        assert_eq!(top(360_000), None);
    }
}
