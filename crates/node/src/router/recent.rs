//! A map that forgets its oldest entries.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// Most bytes in one map: about 16,000 receipts.
const BYTES_MAX: usize = 2 << 20;

/// Keeps entries for a time, and up to [`BYTES_MAX`].
pub(super) struct Recent<K, V> {
    entries: BTreeMap<K, V>,
    /// Oldest first, with the time and the bytes of each.
    order: VecDeque<(K, Instant, usize)>,
    bytes: usize,
    age_max: Duration,
    /// Entries that were removed before their time.
    dropped: usize,
}

impl<K: Ord + Copy, V> Recent<K, V> {
    pub fn new(age_max: Duration) -> Self {
        Self { entries: BTreeMap::new(), order: VecDeque::new(), bytes: 0, age_max, dropped: 0 }
    }

    /// Adds an entry whose value owns `heap_bytes` on the heap. The newest entry stays, whatever its size.
    pub fn insert(&mut self, key: K, value: V, heap_bytes: usize) {
        self.trim();
        if self.entries.insert(key, value).is_none() {
            let bytes = size_of::<(K, V)>() + heap_bytes;
            self.order.push_back((key, Instant::now(), bytes));
            self.bytes += bytes;
        }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub fn newest_first(&self) -> impl Iterator<Item = (&K, &V)> {
        self.order.iter().rev().filter_map(|(key, ..)| self.entries.get_key_value(key))
    }

    /// The number of entries that the size limit has removed since the last call.
    pub fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }

    /// Removes the oldest entries until the age and size limits hold.
    pub fn trim(&mut self) {
        while let Some(&(key, at, bytes)) = self.order.front()
            && (self.bytes > BYTES_MAX || at.elapsed() >= self.age_max)
        {
            self.dropped += usize::from(at.elapsed() < self.age_max);
            self.entries.remove(&key);
            self.order.pop_front();
            self.bytes -= bytes;
        }
    }
}
