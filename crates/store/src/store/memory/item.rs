//! An entry as a plain value: the [`Item`]. `entry` loads and saves it.

use std::sync::atomic::Ordering;

use super::layout::{Meta, Shape};
use crate::kind::Kind;
use crate::metrics::Lost;
use crate::placement;
use crate::record::{Diverged, Incarnation, Key, Series, Share, Stamp, Term};
use crate::store::fold::records::is_floor;
use crate::store::{StoreCore, TOMBSTONE_GRACE_MS};

/// The sequence bit that makes a share an end marker. It exceeds any stamp, so the marker wins every merge. The other
/// bits are the marker's stamp.
pub(crate) const ENDED: u64 = 1 << 63;
/// Most shares per entry. A write with more is refused with MemoryFull, so at half of them a fold no longer waits.
pub(crate) const SHARES_MAX: usize = 1_000;
/// Bytes of a share in a chain.
pub(crate) const SHARE_LEN: usize = 40;

/// What an entry holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Counter,
    /// This many bytes.
    Bytes(u32),
    /// A placeholder: this many bytes, which other hosts keep.
    Placeholder(u32),
    Tombstone,
}

impl Form {
    /// The length of a byte value or placeholder.
    pub fn len(self) -> Option<u32> {
        match self {
            Self::Bytes(len) | Self::Placeholder(len) => Some(len),
            Self::Counter | Self::Tombstone => None,
        }
    }
}

/// An entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub form: Form,
    /// A save corrects it by the form and the key.
    pub kind: Kind,
    /// How often it was used lately, up to [`Meta::USES_MAX`].
    pub uses: u8,
    /// This segment's share of `incarnation`. A tombstone keeps the last amount.
    pub own: i64,
    /// Any of DIRTY, PENDING and OWN.
    pub flags: u64,
    /// Set for a diverged write; `term` and `stamp` are then its base.
    pub diverged: Option<Diverged>,
    /// The expiry in coarse monotonic milliseconds; 0 for none. For a tombstone: the end of its longest grace period.
    pub expires_at: u64,
    pub incarnation: Incarnation,
    pub stamp: Stamp,
    pub term: Term,
    /// The other shares, and end markers. For a tombstone: the shares that it ended.
    pub shares: Vec<Share>,
    /// Compaction records, epochs and floors, see `fold::records`.
    pub compactions: Vec<Share>,
}

/// The origin of the pseudo-share that stores a [`Diverged`]. It follows the shares in the chain.
const DIVERGED_ORIGIN: u64 = 0;

/// How a save treats the entry's chain.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// Keep the stored shares and bytes.
    Keep,
    /// Write `Item::shares`.
    Shares,
    /// Write `Item::shares` and these bytes.
    Bytes(&'a [u8]),
    /// Free the chain with its shares. This needs no memory.
    Drop,
}

/// An end marker: `incarnation` and all earlier incarnations of its origin have ended. It has no amount.
pub(crate) fn end_marker(incarnation: Incarnation, at: Stamp) -> Share {
    Share { origin: incarnation.origin, incarnation, sequence: ENDED | at.to_bits(), amount: 0 }
}

/// Whether it only records the end of an incarnation, and counts nothing.
pub fn is_end_marker(share: &Share) -> bool {
    share.sequence & ENDED != 0
}

/// A total as scripts see it. Shares that were counted on different hosts may add up to more than an `i64` holds.
pub(crate) fn clamped(sum: i128) -> i64 {
    sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Moves the record of a diverged write and the compaction records out of the `records` of a chain.
pub(crate) fn sort_records(records: &mut Vec<Share>) -> (Diverged, Vec<Share>) {
    let write = records.iter().position(|share| share.origin == DIVERGED_ORIGIN).map(|at| records.remove(at));
    let diverged = write.map_or(Diverged::new(Stamp::NONE, 0, false), |record| {
        let (word, first) = (record.incarnation.stamp.to_bits(), Stamp::from_bits(record.incarnation.origin));
        let series = Series { first, later: (word >> 32) as u32, follows_gap: word & 2 != 0 };
        Diverged { at: record.read_at(), amount: record.amount, sets: word & 1 != 0, series }
    });
    (diverged, records.extract_if(.., |share| share.is_compaction()).collect())
}

/// The records at the start of a chain's bytes, at most `count`.
pub(crate) fn decode_records(bytes: &[u8], count: usize) -> impl Iterator<Item = Share> {
    bytes.as_chunks::<SHARE_LEN>().0.iter().take(count).map(|record| {
        let word = |index: usize| u64::from_le_bytes(record.as_chunks::<8>().0[index]);
        let incarnation = Incarnation { stamp: Stamp::from_bits(word(1)), origin: word(2) };
        Share { origin: word(0), incarnation, sequence: word(3), amount: word(4) as i64 }
    })
}

impl Item {
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.form != Form::Tombstone && (self.expires_at == 0 || now_ms < self.expires_at)
    }

    /// The stamp of the delete, if this is a tombstone.
    pub fn deleted_at(&self) -> Option<Stamp> {
        (self.form == Form::Tombstone).then(|| self.diverged.map_or(self.stamp, |diverged| diverged.at))
    }

    /// Whether this is a counter or value whose expiry has passed.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.form != Form::Tombstone && !self.is_live(now_ms)
    }

    pub fn has(&self, flag: u64) -> bool {
        self.flags & flag != 0
    }

    /// Makes this a tombstone until `expires_at`. This needs no memory: a counter keeps its chain, a value drops it.
    pub fn end(&mut self, expires_at: u64) -> Content<'static> {
        let content = if self.form.len().is_some() { Content::Drop } else { Content::Keep };
        if matches!(content, Content::Drop) {
            self.shares.clear();
        }
        (self.form, self.kind, self.expires_at) = (Form::Tombstone, Kind::Tombstone, expires_at);
        content
    }

    /// The sum of all but the own share.
    pub fn foreign(&self, me: u64) -> i128 {
        let base = self.diverged.map_or(0, |diverged| i128::from(diverged.amount));
        self.shares.iter().map(|share| i128::from(share.amount)).sum::<i128>() + base + self.compaction_net(me)
    }

    /// The value of a counter in the segment `me`.
    pub fn total(&self, me: u64) -> i64 {
        clamped(self.foreign(me) + i128::from(self.own))
    }

    /// Marks this as a diverged write. The current (term, stamp) is its base.
    pub fn diverge(&mut self, diverged: Diverged) {
        self.diverged = Some(diverged);
        self.flags |= Meta::PENDING | Meta::DIRTY;
    }

    /// Turns a diverged write into the owner's write. An integer that it set is added to the own share.
    pub fn converge(&mut self) {
        if let Some(Diverged { amount, .. }) = self.diverged.take()
            && amount != 0
        {
            self.own = self.own.saturating_add(amount);
            self.flags |= Meta::OWN;
        }
    }

    /// The shares and records for another host, without the own share.
    pub fn sent_records(&self) -> Vec<Share> {
        let mut records = Vec::with_capacity(self.shares.len() + self.compactions.len() + 1);
        records.extend_from_slice(&self.shares);
        records.extend(self.compactions.iter().filter(|record| !is_floor(record)));
        records
    }

    /// Whether it has a floor, although its shares are delivered. That floor would be too low for the next ones.
    pub fn has_spent_floor(&self) -> bool {
        self.form == Form::Counter && !self.has(Meta::PENDING) && self.compactions.iter().any(is_floor)
    }

    /// The records of the chain: shares, compaction records and the diverged write.
    pub fn records(&self) -> Vec<Share> {
        let mut records = self.shares.clone();
        if self.form.len().is_none() {
            records.extend_from_slice(&self.compactions);
        }
        if self.has_spent_floor() {
            records.retain(|record| !is_floor(record));
        }
        if let Some(Diverged { at, amount, sets, series }) = self.diverged.filter(|it| it.at != Stamp::NONE) {
            let word = u64::from(series.later) << 32 | u64::from(series.follows_gap) << 1 | u64::from(sets);
            let incarnation = Incarnation { stamp: Stamp::from_bits(word), origin: series.first.to_bits() };
            records.push(Share { origin: DIVERGED_ORIGIN, incarnation, sequence: at.to_bits(), amount });
        }
        records
    }

    /// The sum of the absolute amounts of this segment's shares. It counts as lost if the entry ends while pending.
    pub fn own_amount(&self, origin: u64) -> u64 {
        let explicit = self.shares.iter().filter(|share| share.origin == origin && !is_end_marker(share));
        explicit.map(|share| share.amount.unsigned_abs()).sum::<u64>() + self.own.unsigned_abs()
    }

    /// The end markers for a new incarnation of `origin`: one for each other origin with an incarnation in this entry.
    /// Existing markers stay for [`TOMBSTONE_GRACE_MS`].
    pub fn end_markers_for(&self, origin: u64, now: Stamp) -> Vec<Share> {
        let mut end_markers: Vec<Share> = Vec::new();
        let mut add = |marker: Share| match end_markers.iter_mut().find(|have| have.origin == marker.origin) {
            Some(have) if have.incarnation.stamp < marker.incarnation.stamp => *have = marker,
            Some(_) => {}
            None => end_markers.push(marker),
        };
        for share in &self.shares {
            if is_end_marker(share) {
                let age_ms = now.wall_ms().saturating_sub(Stamp::from_bits(share.sequence & !ENDED).wall_ms());
                if share.origin != origin && age_ms < TOMBSTONE_GRACE_MS {
                    add(*share);
                }
            } else if share.incarnation.origin != origin {
                add(end_marker(share.incarnation, now));
            }
        }
        if self.incarnation.origin != origin {
            add(end_marker(self.incarnation, now));
        }
        end_markers
    }
}

impl StoreCore {
    pub(crate) fn hlc(&self) -> Stamp {
        self.area.segment().hlc(&self.clock)
    }

    pub(crate) fn origin(&self) -> u64 {
        self.area.segment().origin()
    }

    /// Without a cluster, masks out the flags that only a cluster needs.
    pub(crate) fn flags(&self, flags: u64) -> u64 {
        if self.options.clustered { flags } else { flags & Meta::OWN }
    }

    /// The expiry of a tombstone that is made now. The sweep may free it earlier.
    pub(crate) fn tombstone_expiry(&self, now_ms: u64) -> u64 {
        self.expiry_after(now_ms, Some(TOMBSTONE_GRACE_MS))
    }

    /// Converts a TTL to an expiry in coarse monotonic milliseconds. No TTL gives 0, which means no expiry.
    pub(crate) fn expiry_after(&self, now_ms: u64, ttl_ms: Option<u64>) -> u64 {
        ttl_ms.map_or(0, |ttl| now_ms.saturating_add(ttl).min(Shape::EXPIRES_AT_MAX))
    }

    /// Whether even an owner's increments are pending, see [`crate::segment::table::Table::is_lease_status_held`].
    #[inline]
    pub(crate) fn is_lease_status_lost(&self) -> bool {
        !self.area.segment().table().is_lease_status_held()
    }

    /// Whether this host has no lease, and last took the key's slot without a quorum.
    #[inline]
    pub(crate) fn is_provisional(&self, key: Key<'_>) -> bool {
        self.is_lease_status_lost()
            && self.options.clustered
            && self.area.segment().annex().provisional.contains(placement::slot(key.name))
    }

    /// Whether an increment in `role` makes the own share pending.
    #[inline]
    pub(crate) fn makes_pending(&self, role: crate::store::WriteRole) -> bool {
        role == crate::store::WriteRole::Degraded || self.options.clustered && self.is_lease_status_lost()
    }

    pub(crate) fn lose(&self, amount: u64) {
        if amount != 0 {
            self.area.segment().metrics().lose(Lost::IncarnationEnded, amount);
        }
    }

    /// Counts a rate limit's window as degraded. Called for an incarnation's first change without an owner.
    pub(crate) fn count_degraded(&self, key: Key<'_>) {
        if key.is_limit() {
            self.area.segment().metrics().degraded_windows.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_pending(&self, before: bool, after: bool) {
        let pending = &self.area.global().pending;
        if after && !before {
            pending.fetch_add(1, Ordering::Relaxed);
        } else if before && !after {
            let _ = pending.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1));
        }
    }
}
