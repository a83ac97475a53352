//! Divides a full memory among the kinds: how far each may grow, and what others may take from it.
//! See `docs/design/memory.md`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::room::Need;
use crate::kind::Kind;
use crate::store::{Store, StoreCore};

/// The batches of drains may exceed the share of counters by one part in this many of the memory.
const BATCH_PARTS: u64 = 100;
/// Keys that exist may exceed the share of their kind by one part in this many of the memory.
const CHANGE_PARTS: u64 = 200;
/// A lasting kind leaves each smaller kind the room to grow by one part in this many.
const HEADROOM_PARTS: u64 = 16;
/// Limits and markers count as a flood for so many milliseconds after one of them had to give way.
const FLOOD_MS: u64 = 3_600_000;

fn with_headroom(bytes: u64) -> u64 {
    bytes + bytes / HEADROOM_PARTS
}

impl StoreCore {
    pub(super) fn bytes_of(&self, kind: Kind) -> u64 {
        // A killed process may leave the sum below zero.
        (self.area.tally(kind).bytes.load(Relaxed) as i64).clamp(0, self.area.capacity() as i64) as u64
    }

    pub(super) fn reserve_of(&self, kind: Kind) -> u64 {
        self.area.capacity() / 1_000 * kind.reserve_per_mille()
    }

    /// The bytes that a kind has for each unit of its weight.
    pub(super) fn load_of(&self, kind: Kind) -> u64 {
        self.bytes_of(kind).checked_div(kind.weight()).unwrap_or(u64::MAX)
    }

    /// Whether the coarse monotonic time `at_ms` lies within the last `ms` milliseconds. A time of 0 is never.
    #[inline]
    pub(crate) fn is_within(&self, at_ms: &AtomicU64, ms: u64) -> bool {
        let at_ms = at_ms.load(Relaxed);
        at_ms != 0 && self.clock.now_ms().saturating_sub(at_ms) < ms
    }

    /// The bytes of a lasting kind that no other kind may evict. A flood of markers keeps only as many as the largest
    /// other one has.
    fn lasting_bytes(&self, kind: Kind) -> u64 {
        if kind != Kind::Marker || !self.is_within(&self.area.annex().tallies.marker_flood_ms, FLOOD_MS) {
            return self.bytes_of(kind);
        }
        self.bytes_of(kind).min(self.marker_bytes_without_flood())
    }

    fn marker_bytes_without_flood(&self) -> u64 {
        let others = [Kind::Counter, Kind::Lock, Kind::Keep].map(|other| self.bytes_of(other));
        others.into_iter().fold(self.reserve_of(Kind::Marker), u64::max)
    }

    /// Whether it is the markers that have filled the memory, and not another lasting kind.
    pub(super) fn are_markers_a_flood(&self) -> bool {
        // Other kinds push a flood back to their own size, and it must then still replace its markers.
        let parts = if self.is_within(&self.area.annex().tallies.marker_flood_ms, FLOOD_MS) { 2 } else { 1 };
        self.bytes_of(Kind::Marker) > self.marker_bytes_without_flood() / parts
    }

    /// A lasting kind gives nothing back. So beyond its weight it takes nothing from sessions in use or from limits that
    /// are no flood, and nothing that its victim would win back from those. Returns the load that
    /// `writer` must leave to every other kind; 0: only their reserves.
    fn load_left_by(&self, writer: Kind) -> u64 {
        let is_guarded = |kind: &Kind| {
            let is_large = self.bytes_of(*kind) > self.reserve_of(*kind);
            is_large && !(*kind == Kind::Limit && self.is_within(&self.area.global().limit_evicted_ms, FLOOD_MS))
        };
        let loads = [Kind::Session, Kind::Limit].into_iter().filter(is_guarded).map(|kind| self.load_of(kind));
        // The eighth more is for the size of a victim.
        loads.filter(|load| *load < self.load_of(writer)).max().map_or(0, |load| load + load / 8 + 1)
    }

    /// Whether a lasting kind may take `bytes` more.
    pub(crate) fn may_grow(&self, kind: Kind, bytes: usize) -> bool {
        self.fits(kind, bytes, self.area.capacity())
    }

    /// Like [`Self::may_grow`], for a change of a key that exists. That still works when new keys are refused.
    pub(crate) fn may_grow_by_change(&self, kind: Kind, bytes: usize) -> bool {
        self.fits(kind, bytes, self.area.capacity() + self.area.capacity() / CHANGE_PARTS)
    }

    fn is_in_reserve(&self, kind: Kind, more_bytes: usize) -> bool {
        self.bytes_of(kind) + more_bytes as u64 <= self.reserve_of(kind)
    }

    fn fits(&self, kind: Kind, bytes: usize, capacity: u64) -> bool {
        self.is_in_reserve(kind, bytes)
            || self.leaves_reserves(kind, bytes, capacity) && self.leaves_loads(kind, bytes, capacity)
    }

    /// Like [`Self::may_grow`], when no free block fits. The free memory is then in scraps, which hold no reserve.
    pub(crate) fn may_grow_by_eviction(&self, kind: Kind, bytes: usize) -> bool {
        self.leaves_reserves(kind, bytes, self.area.capacity().saturating_sub(self.area.free_bytes()))
    }

    /// Like [`Self::may_grow`], for the batch of a drain. It counts as a counter, and must fit when those are refused.
    pub(crate) fn batches_may_grow(&self, bytes: usize) -> bool {
        self.leaves_reserves(Kind::Counter, bytes, self.area.capacity() + self.area.capacity() / BATCH_PARTS)
    }

    fn leaves_reserves(&self, writer: Kind, bytes: usize, capacity: u64) -> bool {
        let wanted = self.bytes_of(writer) + bytes as u64;
        // Smaller kinds may have used their headroom, and that must stop neither a change nor a drain.
        let is_new_key = capacity <= self.area.capacity();
        let claim = |kind: Kind| {
            let held = match kind {
                _ if kind.is_evictable() => 0,
                _ if kind == writer => wanted,
                _ => self.lasting_bytes(kind),
            };
            let held = if is_new_key && held < wanted { with_headroom(held) } else { held };
            let borrowed = if kind.borrows_reserve() { self.reserve_of(kind) } else { 0 };
            held.max(self.reserve_of(kind)) - borrowed
        };
        wanted <= self.reserve_of(writer) || Kind::ALL.map(claim).iter().sum::<u64>() <= capacity
    }

    fn leaves_loads(&self, writer: Kind, bytes: usize, capacity: u64) -> bool {
        let load = self.load_left_by(writer);
        let claim = |kind: Kind| match kind {
            _ if kind == writer => self.bytes_of(kind) + bytes as u64,
            _ if !kind.is_evictable() => self.lasting_bytes(kind),
            _ => with_headroom(self.bytes_of(kind)).min(self.reserve_of(kind).max(load * kind.weight())),
        };
        // A cluster evicts to keep its slack free.
        let slack = if self.options.clustered { self.slack() } else { 0 };
        load == 0 || Kind::ALL.map(claim).iter().sum::<u64>() + slack <= capacity
    }

    /// The bytes of `kind` that `write` may evict.
    pub(super) fn evictable_bytes(&self, kind: Kind, write: Option<Need>) -> u64 {
        let floor = if kind.is_evictable() { self.reserve_of(kind) } else { self.lasting_bytes(kind) };
        let kept = write.map_or(floor, |Need { kind: writer, size, .. }| {
            let has_lent = kind.lends_reserve() && !writer.lends_reserve() && self.is_in_reserve(writer, size);
            if has_lent || writer == kind && kind.is_evictable() {
                return 0;
            }
            let load = if writer.is_evictable() { 0 } else { self.load_left_by(writer) };
            // One large value takes no more from a kind than many small ones would.
            let load = if load == 0 { size as u64 / writer.weight().max(1) } else { load };
            floor.max(load * kind.weight())
        });
        self.bytes_of(kind).saturating_sub(kept)
    }
}

impl Store {
    /// Whether new counters may still take a fiftieth of the memory.
    pub fn has_spare_room(&self) -> bool {
        self.inner.may_grow(Kind::Counter, self.inner.area.capacity() as usize / 50)
    }

    /// Whether the batches of drains may take `bytes` more.
    pub fn batches_may_grow(&self, bytes: usize) -> bool {
        self.inner.batches_may_grow(bytes)
    }
}
