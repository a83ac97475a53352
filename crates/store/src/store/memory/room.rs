//! Makes room for a write. `quota` says what each kind may lose, and `evict` chooses the entries.
//! See `docs/design/memory.md`.

use std::sync::atomic::Ordering::Relaxed;

use super::evict::Reach;
use crate::kind::Kind;
use crate::segment::bell::Ring;
use crate::segment::damage::guard;
use crate::store::{Store, StoreCore};

/// One part in this many of the memory is *slack*. Scraps are not used while less than that is free. A cluster keeps it
/// free for copies.
const SLACK_PARTS: u64 = 20;
/// One marker replaces at most one part in this many of all markers.
const MARKER_PARTS: u64 = 4;
/// One call evicts at most so many entries, and one more for each [`BYTES_PER_VICTIM`] that it needs.
const VICTIMS_MIN: usize = 8;
const BYTES_PER_VICTIM: usize = 32;
/// An eviction that frees fewer bytes has left most of the entry's memory in its tombstone.
const WORTH_A_TOMBSTONE: usize = 128;

/// What a write may do for memory.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Room {
    /// A script's write. It evicts, and must leave the reserves of the other kinds.
    Own,
    /// A state that another host has accepted. It takes any free memory, and then evicts.
    Copy,
    /// Only memory that is free.
    Free,
}

/// The memory that a write lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    pub kind: Kind,
    pub bytes: usize,
    /// The bytes of the whole entry.
    pub size: usize,
    /// The kind has all the memory that it may have.
    pub is_capped: bool,
}

/// A full host's request to an owner that has sent it copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The kind that gives way on that host.
    pub kind: Kind,
    /// How many bytes of it the owner should evict.
    pub bytes: u32,
}

impl StoreCore {
    pub(super) fn slack(&self) -> u64 {
        self.area.capacity() / SLACK_PARTS
    }

    /// How many bytes of the slack are in use.
    pub(crate) fn slack_used(&self) -> usize {
        self.slack().saturating_sub(self.area.free_bytes()) as usize
    }

    /// The kind that gives way to `write`, among those that are not `exhausted`.
    fn giving_way(&self, write: Option<Need>, exhausted: &[Kind]) -> Option<Kind> {
        let able =
            Kind::ALL.into_iter().filter(|kind| !exhausted.contains(kind) && self.evictable_bytes(*kind, write) != 0);
        able.max_by_key(|kind| (self.bytes_of(*kind) > self.reserve_of(*kind), self.load_of(*kind)))
    }

    /// Evicts entries until about `bytes` are freed. `next` names the kind of each; it gets the kinds that had no entry
    /// to give. Returns the bytes that were freed, or `None` if no entry was evicted.
    fn evict(&self, bytes: usize, reach: Reach, next: impl Fn(&[Kind]) -> Option<Kind>) -> Option<usize> {
        let (mut freed, mut exhausted) = (None, Vec::new());
        for _ in 0..VICTIMS_MIN + bytes / BYTES_PER_VICTIM {
            let Some(kind) = next(&exhausted).filter(|_| freed.unwrap_or(0) < bytes) else { break };
            let Some(mut more) = self.evict_one(kind, if kind == Kind::Evicted { Reach::Own } else { reach }) else {
                exhausted.push(kind);
                continue;
            };
            // The node has not sent the tombstones yet, and more evictions would only add to them.
            if more < WORTH_A_TOMBSTONE && reach == Reach::Any && exhausted.contains(&Kind::Evicted) {
                more += self.evict_one(Kind::Evicted, reach).unwrap_or(0);
            }
            freed = Some(freed.unwrap_or(0) + more);
        }
        freed
    }

    /// Frees about `bytes` for a write that has found no room. Returns whether a retry makes sense. The caller holds no
    /// lock.
    pub(crate) fn make_room(&self, need: Need, bytes: usize, room: Room) -> bool {
        let evictable: u64 = Kind::ALL.iter().map(|kind| self.evictable_bytes(*kind, Some(need))).sum();
        let has_freed = if need.is_capped || need.bytes as u64 > evictable {
            // Evictions would be in vain, but the sweep may not have found all that has expired.
            self.free_expired(bytes)
        } else {
            // If it is the turn of the writer's kind, no other kind gives way in its place.
            let next =
                |exhausted: &[Kind]| self.giving_way(Some(need), exhausted).filter(|_| !exhausted.contains(&need.kind));
            self.evict(bytes, Reach::Any, next).is_some()
        };
        has_freed
            || room == Room::Own
                && self.replaces_markers(need.kind, need.size)
                && self.evict_markers(bytes, Reach::Any, || true)
    }

    /// Whether older markers give way to a write of `bytes` that would be refused otherwise.
    pub(crate) fn replaces_markers(&self, kind: Kind, bytes: usize) -> bool {
        kind == Kind::Marker && bytes as u64 <= self.bytes_of(kind) / MARKER_PARTS && self.are_markers_a_flood()
    }

    /// Evicts what markers have too much after a write of `bytes`. The caller holds no lock. Copies can take markers far
    /// past their bound, so a write that had to win all of that back first would be refused.
    pub(crate) fn trim_markers(&self, bytes: usize) {
        let is_over = || !self.may_grow(Kind::Marker, 0);
        if is_over() && self.are_markers_a_flood() {
            self.free_expired(2 * bytes);
            self.evict_markers(2 * bytes, Reach::Own, is_over);
        }
    }

    fn evict_markers(&self, bytes: usize, reach: Reach, goes_on: impl Fn() -> bool) -> bool {
        self.evict(bytes, reach, |exhausted| (exhausted.is_empty() && goes_on()).then_some(Kind::Marker)).is_some()
    }

    /// Frees about `bytes` of what has expired in lasting kinds, and returns whether it found any. After a search in vain
    /// it makes none until the coarse clock moves, so that a flood of refused writes stays cheap.
    fn free_expired(&self, bytes: usize) -> bool {
        let (in_vain_ms, now_ms) = (&self.area.global().searched_in_vain_ms, self.clock.now_ms());
        let next = |exhausted: &[Kind]| Kind::LASTING.into_iter().find(|it| !exhausted.contains(it));
        let has_freed = in_vain_ms.load(Relaxed) != now_ms && self.evict(bytes, Reach::Expired, next).is_some();
        if !has_freed {
            in_vain_ms.store(now_ms, Relaxed);
        }
        has_freed
    }

    /// In a cluster: evicts own keys to win back the slack that a write of `bytes` has used, and counts the write. The
    /// caller holds no lock.
    pub(crate) fn after_write(&self, bytes: usize) {
        // The next kind does not give way instead: other owners evict their keys, or the node sends the tombstones.
        let next = |exhausted: &[Kind]| self.giving_way(None, exhausted).filter(|_| exhausted.is_empty());
        self.evict(self.slack_used().min(2 * bytes), Reach::Own, next);
        // The node sends the changes once they take this owner's share of the free memory. Otherwise all owners would
        // fill the same room, and then each would evict for the whole surplus.
        let unsent = &self.area.global().unsent_bytes;
        let room = self.area.free_bytes().max(self.slack());
        let share = room / self.owners() as u64;
        if unsent.fetch_add(bytes as u64, Relaxed).saturating_add(bytes as u64) > share {
            unsent.store(0, Relaxed);
            self.area.segment().send_ring(Ring::Write);
        }
    }

    /// How many owners fill the memory of a cluster; at least two.
    pub(super) fn owners(&self) -> usize {
        self.area.table().members_live.load(Relaxed).max(2) as usize
    }
}

impl Store {
    /// Frees tombstones if `bytes` of copies have used the slack. Returns what their owner should evict besides.
    pub fn shortage_after(&self, bytes: usize) -> Option<Shortage> {
        let inner = &self.inner;
        let wanted = inner.slack_used().min(2 * bytes);
        let tombstones = |exhausted: &[Kind]| inner.giving_way(None, exhausted).filter(|kind| kind.is_tombstone());
        let freed = guard(|| inner.evict(wanted, Reach::Own, tombstones)).ok()?.unwrap_or(0);
        let kind = inner.giving_way(None, &[Kind::Evicted]).filter(|kind| freed < wanted && !kind.is_tombstone())?;
        Some(Shortage { kind, bytes: u32::try_from(wanted - freed).unwrap_or(u32::MAX) })
    }

    /// Evicts own keys for a host that lacks memory, with bounded work. Returns the bytes that are still owed; 0 also
    /// if this host has no such keys.
    pub fn relieve(&self, Shortage { kind, bytes }: Shortage) -> u32 {
        /// The most entries for one call.
        const VICTIMS_MAX: usize = 1_024;
        /// The bytes of the smallest entry. The other host frees it with the tombstone.
        const ENTRY_MIN: u32 = 80;
        let evict = || {
            let gives_way = kind == Kind::Marker || kind.is_evictable() && !kind.is_tombstone();
            let mut owed = if gives_way { bytes } else { 0 };
            for _ in 0..VICTIMS_MAX {
                if owed == 0 {
                    break;
                }
                let Some(freed) = self.inner.evict_one(kind, Reach::Own) else { return 0 };
                owed = owed.saturating_sub(ENTRY_MIN.saturating_add(freed as u32));
            }
            owed
        };
        guard(evict).unwrap_or(0)
    }
}
