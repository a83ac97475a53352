//! Tells the first holder of a marker from one that follows another. Only the latter must read past its host's copies.

use std::sync::atomic::Ordering::Relaxed;

use crate::kind::Kind;
use crate::record::State;
use crate::store::memory::layout::EntryRef;
use crate::store::{StoreCore, TOMBSTONE_GRACE_MS};

impl StoreCore {
    /// Keeps the end of what may have been a lock, because its entry is about to be freed.
    pub(crate) fn note_end(&self, entry: EntryRef<'_>, hash: u64) {
        let expires_at = entry.shape().expires_at();
        let ended_ms = match entry.meta().kind().shown() {
            _ if !self.options.clustered || entry.meta().is_of(Kind::Evicted) => return,
            Kind::Tombstone => expires_at.saturating_sub(TOMBSTONE_GRACE_MS),
            Kind::Lock | Kind::Marker if expires_at == 0 => self.clock.now_ms(),
            Kind::Lock | Kind::Marker => expires_at.min(self.clock.now_ms()),
            _ => return,
        };
        self.area.lock_end(hash).fetch_max(ended_ms.div_ceil(1_000) as u32, Relaxed);
    }

    /// Whether a key without an entry may have been deleted in the last `ms` milliseconds.
    pub(crate) fn may_have_ended_within(&self, hash: u64, ms: u64) -> bool {
        let ended_s = u64::from(self.area.lock_end(hash).load(Relaxed));
        ended_s != 0 && self.clock.now_ms() < ended_s * 1_000 + ms
    }
}

impl State {
    /// Whether this is a marker that follows no other holder. An owner gives any other one a later stamp.
    pub fn is_first_marker(&self) -> bool {
        self.kind.map(Kind::shown) == Some(Kind::Marker) && self.stamp == self.incarnation.stamp
    }
}
