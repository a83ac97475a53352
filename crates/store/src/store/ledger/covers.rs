//! Begins, renews and ends the covers of drains, and finds those of a counter.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kind::Kind;
use crate::record::{DRAIN_PREFIX, Key, SESSION_PREFIX, Stamp};
use crate::store::{Store, StoreCore};

/// A drain covers its counters for so many milliseconds after a call. A daily one may be a day late.
pub const COVER_MS: u64 = 48 * 3_600_000;

/// It does not use the segment's seed, which the load of a snapshot changes.
fn hash_of(prefix: Key<'_>) -> u64 {
    xxh3_64_with_seed(prefix.name, xxh3_64(prefix.namespace)).max(1)
}

#[inline]
fn last_call(cell: u128) -> Stamp {
    Stamp::from_bits(cell as u64)
}

impl StoreCore {
    fn is_recent(&self, call: Stamp) -> bool {
        call != Stamp::NONE && self.time().ms_since(call) < COVER_MS
    }

    /// Whether this host has ever known a drain.
    pub(crate) fn knows_drains(&self) -> bool {
        self.area.annex().covers.lengths.load(Relaxed) != 0
    }

    /// The drains that cover `key`, and did so at `expires_at`: the length of each prefix, and the stamp of its last call.
    pub(crate) fn drains_of(&self, key: Key<'_>, expires_at: u64) -> impl Iterator<Item = (usize, Stamp)> {
        let covers = &self.area.annex().covers;
        let lengths = covers.lengths.load(Relaxed);
        let may_be_covered = lengths != 0 && !key.is_limit() && !key.name.starts_with(SESSION_PREFIX);
        let longest = if may_be_covered { key.name.len() } else { 0 };
        (1..=longest).filter(move |len| lengths >> (len % 64) & 1 != 0).filter_map(move |len| {
            let (at, cell) = covers.find(hash_of(Key { name: &key.name[..len], ..key }))?;
            let is_covered = self.is_recent(last_call(cell)) && covers.began_ms[at].load(Relaxed) <= expires_at;
            is_covered.then_some((len, last_call(cell)))
        })
    }

    /// Whether a drain covers `key` now.
    pub(crate) fn is_covered(&self, key: Key<'_>) -> bool {
        self.drains_of(key, u64::MAX).next().is_some()
    }

    fn cover(&self, prefix: Key<'_>, call: Stamp) -> bool {
        let covers = &self.area.annex().covers;
        let hash = hash_of(prefix);
        covers.lengths.fetch_or(1 << (prefix.name.len() % 64), Relaxed);
        let is_free = |cell: u128| !self.is_recent(last_call(cell));
        while let Some((at, cell)) = covers.find(hash).or_else(|| covers.ways(hash).find(|(_, cell)| is_free(*cell))) {
            if is_free(cell) {
                covers.began_ms[at].store(self.clock.now_ms(), Relaxed);
            }
            let new = u128::from(hash) << 64 | u128::from(call.max(last_call(cell)).to_bits());
            if covers.cells[at].compare_exchange(cell, new, AcqRel, Acquire).is_ok() {
                return true;
            }
        }
        false
    }

    /// If `key` is the batch of a drain, its write at `stamp` renews the cover, and its delete ends it.
    #[inline]
    pub(crate) fn follow_batch(&self, key: Key<'_>, kind: Kind, has_bytes: bool, stamp: Stamp) {
        let Some(name) = key.name.strip_prefix(DRAIN_PREFIX).filter(|_| !key.is_ledger()) else { return };
        let prefix = Key { name, ..key };
        let covers = &self.area.annex().covers;
        if kind == Kind::Counter && has_bytes {
            self.cover(prefix, stamp);
        } else if kind == Kind::Tombstone
            && let Some((at, cell)) = covers.find(hash_of(prefix)).filter(|(_, cell)| last_call(*cell) <= stamp)
        {
            // If the swap fails, the drain has called again.
            let _ = covers.cells[at].compare_exchange(cell, cell >> 64 << 64, AcqRel, Acquire);
        }
    }
}

impl Store {
    /// Whether a drain covers `key`. An amount for it must then be delivered, also after its TTL.
    pub fn is_covered(&self, key: Key<'_>) -> bool {
        self.inner.is_covered(key)
    }

    /// Notes that the drain of `prefix` has called at the stamp `call`. `false`: this host covers too many prefixes.
    pub fn cover(&self, prefix: Key<'_>, call: Stamp) -> bool {
        self.inner.cover(prefix, call)
    }
}
