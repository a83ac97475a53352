//! Loads an entry into an [`Item`] and saves it again, under the shard's lock.

use std::sync::atomic::{AtomicU64, Ordering, fence};

use super::layout::{Meta, PIECE_HEAD, Shape, entry_class, shard_of, tag_of, unpair};
use super::shard::Locked;
use crate::metrics::Lost;
use crate::placement;
use crate::record::{Body, Diverged, Incarnation, Key, KeyBuf, KeyState, Share, State};
use crate::store::{Fail, RequestId, StoreCore, TOMBSTONE_GRACE_MS};

/// The sequence bit that makes a share an end marker. It exceeds any stamp, so the marker wins every merge. The other
/// bits are the marker's stamp.
pub(crate) const ENDED: u64 = 1 << 63;
/// An expiry that moves earlier by at most this much is not shortened: it is the same one, reported by another host.
const SHORTER_MS: u64 = 100;
/// Most shares per entry. A write with more is refused with MemoryFull.
pub(crate) const SHARES_MAX: usize = 1_000;
/// Bytes of a share in a chain.
pub(crate) const SHARE_LEN: usize = 40;
/// Most records that a transaction rewrites in place. Their words fit into the journal beside those of a new stream.
const IN_PLACE_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    /// This many bytes.
    Bytes(u32),
    /// A placeholder: this many bytes, which other hosts keep.
    Placeholder(u32),
    Tombstone,
}

impl Kind {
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
    pub kind: Kind,
    /// This segment's share of `incarnation`. A tombstone keeps the last amount.
    pub own: i64,
    /// Any of DIRTY, PENDING and OWN.
    pub flags: u64,
    /// Set for a diverged write; `term` and `stamp` are then its base.
    pub diverged: Option<Diverged>,
    /// The expiry in coarse monotonic milliseconds; 0 for none. For a tombstone: the end of its longest grace period.
    pub expires_at: u64,
    pub incarnation: Incarnation,
    pub stamp: u64,
    pub term: u64,
    /// The other shares, and end markers. For a tombstone: the shares that it ended.
    pub shares: Vec<Share>,
    /// Compaction records, see `compaction`.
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
pub(crate) fn end_marker(incarnation: Incarnation, at: u64) -> Share {
    Share { origin: incarnation.origin, incarnation, sequence: ENDED | at, amount: 0 }
}

pub(crate) fn is_end_marker(share: &Share) -> bool {
    share.sequence & ENDED != 0
}

/// The words of a share in a chain.
fn words_of(share: &Share) -> [u64; SHARE_LEN / 8] {
    [share.origin, share.incarnation.stamp, share.incarnation.origin, share.sequence, share.amount as u64]
}

fn encode(records: &[Share]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(records.len() * SHARE_LEN);
    records.iter().flat_map(words_of).for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
    bytes
}

/// How many shares lie before the bytes of an entry whose pair has this value.
fn shares_before(value: i64) -> usize {
    (value as u64 >> 32) as usize
}

/// A total as scripts see it. Shares that were counted on different hosts may add up to more than an `i64` holds.
pub(crate) fn clamped(sum: i128) -> i64 {
    sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

impl Item {
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.kind != Kind::Tombstone && (self.expires_at == 0 || now_ms < self.expires_at)
    }

    /// The stamp of the delete, if this is a tombstone.
    pub fn deleted_at(&self) -> Option<u64> {
        (self.kind == Kind::Tombstone).then(|| self.diverged.map_or(self.stamp, |diverged| diverged.at))
    }

    /// Whether this is a counter or value whose expiry has passed.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.kind != Kind::Tombstone && !self.is_live(now_ms)
    }

    pub fn has(&self, flag: u64) -> bool {
        self.flags & flag != 0
    }

    /// Makes this a tombstone until `expires_at`. This needs no memory: a counter keeps its chain, a value drops it.
    pub fn end(&mut self, expires_at: u64) -> Content<'static> {
        let content = if self.kind.len().is_some() { Content::Drop } else { Content::Keep };
        if matches!(content, Content::Drop) {
            self.shares.clear();
        }
        (self.kind, self.expires_at) = (Kind::Tombstone, expires_at);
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

    /// The records of the chain: shares, compaction records and the diverged write.
    pub fn records(&self) -> Vec<Share> {
        let mut records = self.shares.clone();
        if self.kind.len().is_none() {
            records.extend_from_slice(&self.compactions);
        }
        if let Some(Diverged { at, amount, sets }) = self.diverged.filter(|diverged| diverged.at != 0) {
            let incarnation = Incarnation { stamp: sets.into(), origin: 0 };
            records.push(Share { origin: DIVERGED_ORIGIN, incarnation, sequence: at, amount });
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
    pub fn end_markers_for(&self, origin: u64, now: u64) -> Vec<Share> {
        let mut end_markers: Vec<Share> = Vec::new();
        let mut add = |marker: Share| match end_markers.iter_mut().find(|have| have.origin == marker.origin) {
            Some(have) if have.incarnation.stamp < marker.incarnation.stamp => *have = marker,
            Some(_) => {}
            None => end_markers.push(marker),
        };
        for share in &self.shares {
            if is_end_marker(share) {
                let age_ms = (now >> 16).saturating_sub((share.sequence & !ENDED) >> 16);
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
    pub(crate) fn hlc(&self) -> u64 {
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
        ttl_ms.map_or(0, |ttl| now_ms.saturating_add(ttl).min(Meta::EXPIRES_AT_MAX))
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

impl Locked<'_> {
    /// The entry of a key, tombstones included.
    pub fn find(&self, key: Key<'_>, hash: u64) -> Option<u32> {
        let is_it = |at: &(u32, u64)| (at.1 >> 32) as u32 == tag_of(hash) && self.area.checked_entry(at.0).key_is(key);
        self.chain(hash).find(is_it).map(|(reference, _)| reference)
    }

    /// The entries in the bucket of `hash`, each with its link word (hash tag and next entry).
    fn chain(&self, hash: u64) -> impl Iterator<Item = (u32, u64)> {
        self.chain_of(self.area.bucket(hash))
    }

    /// The same for a bucket's word and shift.
    pub fn chain_of(&self, (cell, shift): (&AtomicU64, u32)) -> impl Iterator<Item = (u32, u64)> {
        let mut next = (cell.load(Ordering::Acquire) >> shift) as u32;
        let entries = [&self.shard.live, &self.shard.tombstones].map(|cell| cell.load(Ordering::Relaxed) as usize);
        let mut left = entries[0].saturating_add(entries[1]).min(self.area.entries_max());
        std::iter::from_fn(move || {
            if next == 0 {
                return None;
            }
            self.area.expect(left != 0, "a cycle in a chain of entries");
            left -= 1;
            let (reference, word) = (next, self.area.word(next, 2).load(Ordering::Acquire));
            next = word as u32;
            Some((reference, word))
        })
    }

    /// Reads an entry's key into `bytes`. Returns the key and its hash.
    pub fn key_of<'b>(&self, reference: u32, bytes: &'b mut Vec<u8>) -> (Key<'b>, u64) {
        let namespace_len = self.area.read_key(reference, bytes);
        let (namespace, name) = bytes.split_at(namespace_len);
        let key = Key { namespace, name };
        let hash = self.area.hash(key);
        self.area.expect(shard_of(hash) == self.index, "a key of another shard");
        (key, hash)
    }

    /// Reads an entry. Unless the caller has pinned it, lock-free increments may still change a counter.
    pub fn load(&self, reference: u32) -> Item {
        let (value, meta) = unpair(self.area.pair(reference).load(Ordering::Acquire));
        let shape = Shape::decode(self.area.word(reference, 7).load(Ordering::Relaxed));
        let (kind, shares) = if !meta.has(Meta::LIVE) {
            (Kind::Tombstone, SHARES_MAX)
        } else if meta.has(Meta::COUNTER) {
            (Kind::Counter, SHARES_MAX)
        } else {
            let kind = if meta.has(Meta::PLACEHOLDER) { Kind::Placeholder } else { Kind::Bytes };
            (kind(value as u32), shares_before(value))
        };
        self.area.expect(shares <= SHARES_MAX, "an entry with too many shares");
        let mut shares =
            if shape.chain == 0 || shares == 0 { Vec::new() } else { self.load_shares(shape.chain, shares) };
        let record = shares.iter().position(|share| share.origin == DIVERGED_ORIGIN).map(|at| shares.remove(at));
        let compactions = shares.extract_if(.., |share| share.is_compaction()).collect();
        let known = record.map_or(Diverged { at: 0, amount: 0, sets: false }, |record| Diverged {
            at: record.sequence,
            amount: record.amount,
            sets: record.incarnation.stamp != 0,
        });
        Item {
            kind,
            own: if kind.len().is_some() { 0 } else { value },
            flags: meta.0 & (Meta::DIRTY | Meta::PENDING | Meta::OWN),
            diverged: (shape.flags & Shape::DIVERGED != 0).then_some(known),
            expires_at: meta.expires_at(),
            incarnation: self.area.incarnation(reference),
            stamp: self.area.word(reference, 5).load(Ordering::Relaxed),
            term: self.area.word(reference, 6).load(Ordering::Relaxed),
            shares,
            compactions,
        }
    }

    fn load_shares(&self, chain: u32, at_most: usize) -> Vec<Share> {
        let mut bytes = Vec::new();
        self.read_chain(chain, at_most * SHARE_LEN, &mut bytes);
        let word = |share: &[u8], i: usize| share[i * 8..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
        let share = |share: &[u8]| Share {
            origin: word(share, 0),
            incarnation: Incarnation { stamp: word(share, 1), origin: word(share, 2) },
            sequence: word(share, 3),
            amount: word(share, 4) as i64,
        };
        bytes.chunks_exact(SHARE_LEN).take(at_most).map(share).collect()
    }

    /// The bytes of an entry that holds bytes.
    pub fn load_bytes(&self, reference: u32, item: &Item) -> Vec<u8> {
        let shape = Shape::decode(self.area.word(reference, 7).load(Ordering::Relaxed));
        let Kind::Bytes(len) = item.kind else { return Vec::new() };
        let (value, _) = unpair(self.area.pair(reference).load(Ordering::Acquire));
        let skip = shares_before(value) * SHARE_LEN;
        let all = skip + len as usize;
        self.area.expect(all as u64 <= self.shard.used.load(Ordering::Relaxed), "a value longer than the store");
        let mut bytes = Vec::with_capacity(all);
        self.read_chain(shape.chain, all, &mut bytes);
        self.area.expect(bytes.len() == all, "a value of another length");
        bytes.drain(..skip);
        bytes
    }

    /// The content to save for an entry whose value stays and whose records have changed.
    pub fn content_of<'a>(&self, reference: u32, item: &Item, bytes: &'a mut Vec<u8>) -> Content<'a> {
        if !matches!(item.kind, Kind::Bytes(_)) {
            return Content::Shares;
        }
        *bytes = self.load_bytes(reference, item);
        Content::Bytes(bytes)
    }

    /// Writes `item` to the entry `at`, or to a new entry. The same transaction records the request id, if any. On an
    /// error nothing changes.
    pub fn save(
        &mut self,
        key: Key<'_>,
        hash: u64,
        at: Option<u32>,
        item: &Item,
        content: Content<'_>,
        request: Option<RequestId>,
    ) -> Result<u32, Fail> {
        let saved = self.try_save(key, hash, at, item, content, request);
        if saved.is_err() {
            self.abort();
        }
        saved
    }

    fn try_save(
        &mut self,
        key: Key<'_>,
        hash: u64,
        at: Option<u32>,
        item: &Item,
        content: Content<'_>,
        request: Option<RequestId>,
    ) -> Result<u32, Fail> {
        debug_assert_eq!(shard_of(hash), self.index);
        let records = item.records();
        if records.len() > SHARES_MAX {
            return Err(Fail::Refused(crate::error::Refusal::MemoryFull));
        }
        let area = self.area;
        let old = at.map(|reference| Shape::decode(area.word(reference, 7).load(Ordering::Relaxed)));
        let old_chain = old.map_or(0, |shape| shape.chain);
        let chain = match content {
            Content::Keep => old_chain,
            Content::Drop => 0,
            Content::Shares if self.put_records(old_chain, &records) => old_chain,
            Content::Shares => self.build(&encode(&records), &[])?,
            Content::Bytes(bytes) => self.build(&encode(&records), bytes)?,
        };
        let key_len = key.namespace.len() + key.name.len();
        let class = entry_class(key_len);
        if at.is_none() {
            self.reserve(class)?;
        }
        if let Some(request) = request {
            self.take_global()?;
            if !self.mark_applied(request) {
                return Err(Fail::Handled);
            }
        }
        let diverged = if item.diverged.is_some() { Shape::DIVERGED } else { 0 };
        let shortened = if self.shortens(at, item) { Shape::SHORTENED } else { 0 };
        let used = at.is_some_and(|at| self.is_used_session(key, at, item));
        let shape = Shape {
            chain,
            key_len: key_len as u16,
            namespace_len: key.namespace.len() as u8,
            flags: diverged | shortened | Shape::REFERENCED | if used { Shape::USED } else { 0 },
        };
        let words = [item.incarnation.stamp, item.incarnation.origin, item.stamp, item.term, shape.encode()];
        let reference = at.unwrap_or_else(|| self.alloc(class));
        let (_, old_meta) = unpair(area.pair(reference).load(Ordering::Acquire));
        let meta = old_meta.next(item.expires_at, self.meta_flags(item));
        let was_pending =
            || old_meta.has(Meta::PENDING) && at.is_some_and(|at| area.incarnation(at) == item.incarnation);
        let first_pending = meta.has(Meta::PENDING) && !was_pending();
        let records = match at {
            Some(at) if matches!(content, Content::Keep) => {
                shares_before(unpair(area.pair(at).load(Ordering::Acquire)).0)
            }
            _ => records.len(),
        };
        let value = match item.kind {
            Kind::Bytes(len) | Kind::Placeholder(len) => (u64::from(len) | (records as u64) << 32) as i64,
            Kind::Counter | Kind::Tombstone => item.own,
        };
        if at.is_none() {
            // The entry is not linked yet, so its words need no journal. A lock-free reader may still hold an old
            // reference to it, and must see that the entry is dead before it sees the new key.
            fence(Ordering::Release);
            words.iter().enumerate().for_each(|(i, word)| area.word(reference, 3 + i).store(*word, Ordering::Relaxed));
            area.write_key(reference, key);
            self.put_pair(reference, value, meta);
            let (bucket, shift) = area.bucket(hash);
            let buckets = bucket.load(Ordering::Relaxed);
            let first = (buckets >> shift) as u32;
            self.put(area.word(reference, 2), u64::from(first) | u64::from(tag_of(hash)) << 32);
            self.put(bucket, buckets & !(0xffff_ffff << shift) | u64::from(reference) << shift);
        } else {
            for (i, word) in words.iter().enumerate() {
                if area.word(reference, 3 + i).load(Ordering::Relaxed) != *word {
                    self.put(area.word(reference, 3 + i), *word);
                }
            }
            self.put_pair(reference, value, meta);
        }
        self.put_counts(at.map(|_| old_meta), Some(meta));
        if chain != old_chain {
            if old_chain != 0 {
                self.put(&self.shard.freeing, u64::from(old_chain));
            }
            if chain != 0 {
                self.put(&self.shard.building, 0);
            }
        }
        self.finish();
        self.wake_later(hash);
        self.inner.count_pending(at.is_some() && old_meta.has(Meta::PENDING), meta.has(Meta::PENDING));
        let was_used = old.is_some_and(|old| old.flags & Shape::USED != 0);
        self.inner.count_used(was_used && old_meta.has_bytes(), used && meta.has_bytes());
        if first_pending {
            self.inner.count_degraded(key);
        }
        if meta.has(Meta::DIRTY) {
            self.inner.hint(area.page_of(reference));
        }
        if let Some(request) = request {
            self.inner.applied[self.index].lock().push((request.stream, request.id));
        }
        // If the global lock is busy, the shard's next holder frees the rest.
        let _ = self.drain_freeing();
        Ok(reference)
    }

    /// Adds the writes that turn `chain` into `records`, if it is one short piece of their length. That saves two
    /// transactions when only amounts change, as in most copies of a counter.
    fn put_records(&mut self, chain: u32, records: &[Share]) -> bool {
        let (area, head) = (self.area, ((records.len() * SHARE_LEN) as u64) << 32);
        let fits = chain != 0
            && (1..=IN_PLACE_MAX).contains(&records.len())
            && area.word(chain, 0).load(Ordering::Relaxed) == head;
        if fits {
            for (index, word) in records.iter().flat_map(words_of).enumerate() {
                let cell = area.word(chain, PIECE_HEAD / 8 + index);
                if cell.load(Ordering::Relaxed) != word {
                    self.put(cell, word);
                }
            }
        }
        fits
    }

    /// Whether a copy of an earlier state may outlive `item`.
    fn shortens(&self, at: Option<u32>, item: &Item) -> bool {
        let outlives = |at: u32| {
            let (_, meta) = unpair(self.area.pair(at).load(Ordering::Relaxed));
            // This covers tombstones, too: copies of the deleted state may exist until the tombstone expires.
            item.expires_at != 0 && (meta.expires_at() == 0 || meta.expires_at() > item.expires_at + SHORTER_MS)
        };
        // The owner has the base of a diverged write, and this host may not know its expiry.
        let diverged = item.diverged.is_some();
        item.kind != Kind::Tombstone
            && (diverged || at.is_some_and(|at| self.has_flag(at, Shape::SHORTENED) || outlives(at)))
    }

    /// Whether the entry has this flag of [`Shape`].
    pub fn has_flag(&self, at: u32, flag: u8) -> bool {
        Shape::decode(self.area.word(at, 7).load(Ordering::Relaxed)).flags & flag != 0
    }

    fn meta_flags(&self, item: &Item) -> u64 {
        let flags = self.inner.flags(item.flags);
        match item.kind {
            Kind::Tombstone => flags,
            Kind::Bytes(_) | Kind::Placeholder(_) => {
                let pending = if item.diverged.is_some() { 0 } else { Meta::PENDING };
                let placeholder = if matches!(item.kind, Kind::Placeholder(_)) { Meta::PLACEHOLDER } else { 0 };
                flags & !(Meta::OWN | pending) | Meta::LIVE | placeholder
            }
            Kind::Counter => {
                let base = item.diverged.is_some_and(|diverged| diverged.amount != 0);
                let others = base
                    || item.compaction_net(self.inner.origin()) != 0
                    || item.shares.iter().any(|share| !is_end_marker(share));
                flags | Meta::LIVE | Meta::COUNTER | if others { Meta::SHARES } else { 0 }
            }
        }
    }

    /// Updates the shard's counts when an entry changes from one meta to another (`None`: no entry).
    pub fn put_counts(&mut self, from: Option<Meta>, to: Option<Meta>) {
        let kinds = |meta: Option<Meta>| {
            meta.map_or([0, 0, 0], |meta| {
                let live = meta.has(Meta::LIVE);
                [u64::from(live), u64::from(meta.has_bytes()), u64::from(!live)]
            })
        };
        let cells = [&self.shard.live, &self.shard.live_bytes, &self.shard.tombstones];
        for ((cell, from), to) in cells.into_iter().zip(kinds(from)).zip(kinds(to)) {
            if from != to {
                self.put(cell, cell.load(Ordering::Relaxed).wrapping_add(to).wrapping_sub(from));
            }
        }
    }

    /// Frees an entry and its chain. The current transaction must be empty.
    pub fn free_entry(&mut self, reference: u32) {
        let area = self.area;
        let (_, meta) = self.pin(reference);
        let mut bytes = Vec::new();
        let (_, hash) = self.key_of(reference, &mut bytes);
        let next = area.word(reference, 2).load(Ordering::Relaxed) & 0xffff_ffff;
        let (bucket, shift) = area.bucket(hash);
        let buckets = bucket.load(Ordering::Relaxed);
        if (buckets >> shift) as u32 == reference {
            self.put(bucket, buckets & !(0xffff_ffff << shift) | next << shift);
        } else {
            let before = self.chain(hash).find(|(_, word)| *word as u32 == reference);
            let Some((before, word)) = before else { area.damaged("an entry in no chain") };
            self.put(area.word(before, 2), word & !0xffff_ffff | next);
        }
        let Shape { chain, flags, .. } = Shape::decode(area.word(reference, 7).load(Ordering::Relaxed));
        self.put_pair(reference, 0, meta.next(0, 0));
        self.free(reference);
        self.put_counts(Some(meta), None);
        if chain != 0 {
            self.put(&self.shard.freeing, u64::from(chain));
        }
        self.finish();
        self.wake_later(hash);
        self.inner.count_pending(meta.has(Meta::PENDING), false);
        self.inner.count_used(flags & Shape::USED != 0 && meta.has_bytes(), false);
        let _ = self.drain_freeing();
    }

    /// The entry's state for another host. The own share gets a fresh sequence. `None`: expired.
    pub fn state_of(&self, reference: u32, item: &Item, now_ms: u64) -> Option<State> {
        self.state_with(reference, item, now_ms, true)
    }

    /// Like [`Self::state_of`], but without `whole` a byte value becomes a placeholder.
    pub fn state_with(&self, reference: u32, item: &Item, now_ms: u64, whole: bool) -> Option<State> {
        let ttl_ms = match item.kind {
            Kind::Tombstone => None,
            _ if item.expires_at == 0 => None,
            _ => Some(item.expires_at.checked_sub(now_ms).filter(|left| *left > 0)?),
        };
        let shares = || {
            let mut shares = item.shares.clone();
            if item.kind == Kind::Counter {
                shares.extend_from_slice(&item.compactions);
            }
            if item.has(Meta::OWN) {
                let (origin, sequence) = (self.inner.origin(), self.inner.hlc());
                shares.push(Share { origin, incarnation: item.incarnation, sequence, amount: item.own });
            }
            shares
        };
        let body = match item.kind {
            Kind::Counter => Body::Counter(shares()),
            Kind::Tombstone => Body::Tombstone(shares()),
            Kind::Placeholder(len) => Body::Placeholder { len },
            Kind::Bytes(len) if !whole => Body::Placeholder { len },
            Kind::Bytes(_) => Body::Bytes(self.load_bytes(reference, item).into()),
        };
        let (term, stamp, incarnation, diverged) = (item.term, item.stamp, item.incarnation, item.diverged);
        Some(State { term, stamp, incarnation, ttl_ms, diverged, body })
    }

    /// The entry's key and state for another host.
    pub fn copy_of(&self, reference: u32, item: &Item, now_ms: u64) -> Option<KeyState> {
        let state = self.state_of(reference, item, now_ms)?;
        let mut bytes = Vec::new();
        let namespace_len = self.area.read_key(reference, &mut bytes);
        Some(KeyState { key: KeyBuf::from_parts(bytes.into(), namespace_len)?, state })
    }
}
