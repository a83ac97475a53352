//! Exports entries for a snapshot, and imports them into another segment.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize, Serializer};

use crate::error::Refusal;
use crate::placement;
use crate::record::{Diverged, Incarnation, KEY_LEN_MAX, Key, NAMESPACE_LEN_MAX, Share};
use crate::segment::damage::guard;
use crate::segment::holder::Holder;
use crate::segment::table::Owner;
use crate::store::memory::item::{Content, Item, Kind, SHARES_MAX};
use crate::store::memory::layout::{Meta, SHARDS, Shape};
use crate::store::memory::shard::Locked;
use crate::store::memory::sweep::Room;
use crate::store::{Fail, Store, TOMBSTONE_GRACE_MS};

/// An export releases the shard's lock after this much work. A bucket counts 1, an entry 8, and 64 bytes 1.
const WORK_PER_LOCK: usize = 256;
/// No slot has changed its owner that often.
const TERM_MAX: u64 = 1 << 62;

/// An entry, independent of the segment's layout. Its fields and their order are part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedEntry<'a> {
    #[serde(serialize_with = "as_bytes")]
    namespace: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    name: &'a [u8],
    body: SavedBody<'a>,
    /// Milliseconds from the start of the snapshot.
    ttl_ms: Option<u64>,
    term: u64,
    stamp: u64,
    incarnation: Incarnation,
    /// The amount and the sequence of the own share.
    own: Option<(i64, u64)>,
    /// The other shares, end markers and compaction records.
    shares: Vec<Share>,
    diverged: Option<Diverged>,
    pending: bool,
    shortened: bool,
    used: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum SavedBody<'a> {
    Counter,
    Bytes(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    Placeholder(u32),
    Tombstone,
}

fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The segment and the moment that saved entries come from.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The segment's origin.
    pub origin: u64,
    /// Other hosts may have copies of its shares.
    pub clustered: bool,
    /// Its stamp at the start of the snapshot.
    pub stamp: u64,
    /// The same moment on this host's coarse monotonic clock. It is negative if the machine has booted since.
    pub at_ms: i64,
}

impl SavedEntry<'_> {
    /// Whether a store can hold this entry.
    pub fn is_valid(&self) -> bool {
        (1..=KEY_LEN_MAX).contains(&self.name.len())
            && self.namespace.len() <= NAMESPACE_LEN_MAX
            && self.term < TERM_MAX
            && self.shares.len() <= SHARES_MAX
            && self.shares.iter().all(|share| share.origin != 0)
            && (self.own.is_none() || matches!(self.body, SavedBody::Counter | SavedBody::Tombstone))
    }

    /// Whether a full store would evict this entry before others: a value, unless it is a session in use.
    pub fn is_evictable(&self) -> bool {
        let is_value = matches!(self.body, SavedBody::Bytes(_)) && self.diverged.is_none();
        is_value && !self.used && !self.key().is_limit() && !self.key().is_session_user()
    }

    fn key(&self) -> Key<'_> {
        Key { namespace: self.namespace, name: self.name }
    }

    /// Whether this is the lock of a request or process that has ended with the stop.
    fn is_dead_lock(&self, source: &Source) -> bool {
        let SavedBody::Bytes(value) = self.body else { return false };
        let is_gone = |holder: Holder| (!source.clustered || holder.is_of(source.origin)) && holder.process.is_gone();
        self.key().is_session_lock() || Holder::parse(value).is_some_and(is_gone)
    }
}

impl Locked<'_> {
    /// Passes the entry to `each`, unless it has expired without a trace. Returns the length of its value.
    fn export(
        &self,
        at: u32,
        since_ms: u64,
        sequence: u64,
        key: &mut Vec<u8>,
        each: &mut dyn FnMut(&SavedEntry<'_>),
    ) -> usize {
        let (mut item, shortened) = (self.load(at), self.has_flag(at, Shape::SHORTENED));
        let expired = item.has_expired(since_ms);
        if expired && !(shortened && self.inner.options.clustered) {
            return 0;
        }
        let namespace_len = self.area.read_key(at, key);
        let (namespace, name) = key.split_at(namespace_len);
        let bytes = if expired { Vec::new() } else { self.load_bytes(at, &item) };
        item.shares.append(&mut item.compactions);
        each(&SavedEntry {
            namespace,
            name,
            body: match item.kind {
                Kind::Counter => SavedBody::Counter,
                Kind::Bytes(_) => SavedBody::Bytes(&bytes),
                Kind::Placeholder(len) => SavedBody::Placeholder(len),
                Kind::Tombstone => SavedBody::Tombstone,
            },
            ttl_ms: (item.expires_at != 0 && item.kind != Kind::Tombstone)
                .then(|| item.expires_at.saturating_sub(since_ms)),
            term: item.term,
            stamp: item.stamp,
            incarnation: item.incarnation,
            own: item.has(Meta::OWN).then_some((item.own, sequence)),
            diverged: item.diverged,
            pending: item.has(Meta::PENDING),
            shortened,
            used: self.has_flag(at, Shape::USED),
            shares: item.shares,
        });
        bytes.len()
    }
}

impl Store {
    /// Passes a few entries to `each`, under their shard's lock, and returns the next cursor; the first is 0. TTLs count
    /// from `since_ms`. A key comes at most once, and always if it exists throughout. Errors: Busy, Damaged.
    ///
    /// The walk follows the buckets. So an import with the same hash seed finds each chain in the processor's cache.
    pub fn export(
        &self,
        cursor: usize,
        since_ms: u64,
        each: &mut dyn FnMut(&SavedEntry<'_>),
    ) -> Result<Option<usize>, Refusal> {
        let per_shard = self.inner.area.bucket_mask as usize + 1;
        let end = (cursor / per_shard + 1) * per_shard;
        guard(|| {
            let locked = self.inner.lock(cursor / per_shard)?;
            // Without a cluster no other host has a sequence to compare with, and a small one saves space.
            let sequence = if self.is_shared() { self.inner.hlc() } else { 1 };
            let is_empty = locked.shard.used.load(Ordering::Relaxed) == 0;
            let (mut bucket, mut work, mut key) = (if is_empty { end } else { cursor }, 0, Vec::new());
            while bucket < end && work < WORK_PER_LOCK {
                for (at, _) in locked.chain_of(locked.area.bucket_at(bucket)) {
                    work += 8 + locked.export(at, since_ms, sequence, &mut key, each) / 64;
                }
                (bucket, work) = (bucket + 1, work + 1);
            }
            Ok((bucket < SHARDS * per_shard).then_some(bucket))
        })?
    }

    /// Whether this segment is in a cluster, or was before a reload.
    pub fn is_shared(&self) -> bool {
        self.inner.options.clustered || self.segment().table().has_had_node()
    }

    /// Stores a valid entry, unless its key has one. It evicts nothing. Returns whether the entry is a live key, also if
    /// it does not fit.
    pub fn import(&self, entry: &SavedEntry<'_>, source: &Source) -> bool {
        // An older snapshot of another host may have the state before a recent write, with a later expiry.
        let is_recent = source.stamp.saturating_sub(entry.stamp) >> 16 < TOMBSTONE_GRACE_MS;
        let shortened = source.clustered && (entry.shortened || is_recent);
        let Some((item, content)) = self.item_of(entry, source, shortened) else { return false };
        let (key, table) = (entry.key(), self.segment().table());
        if item.term != 0 && item.term > table.term(placement::slot(key.name)) {
            table.set_owner(placement::slot(key.name), Owner::Nobody, item.term);
        }
        let (hash, is_live) = (self.inner.area.hash(key), item.kind != Kind::Tombstone);
        let _: Result<(), Fail> = self.attempt_for(hash, Room::Free, |locked| {
            if locked.find(key, hash).is_none() {
                let at = locked.save(key, hash, None, &item, content, None)?;
                let used = entry.used && matches!(item.kind, Kind::Bytes(_));
                let cell = locked.area.word(at, 7);
                let mut shape = Shape::decode(cell.load(Ordering::Relaxed));
                shape.flags |=
                    if used { Shape::USED } else { 0 } | if shortened && is_live { Shape::SHORTENED } else { 0 };
                cell.store(shape.encode(), Ordering::Relaxed);
                self.inner.count_used(false, used);
            }
            Ok(())
        });
        is_live
    }

    /// The entry as this segment keeps it; `None`: it does not.
    fn item_of<'a>(&self, entry: &SavedEntry<'a>, source: &Source, shortened: bool) -> Option<(Item, Content<'a>)> {
        let (clustered, now_ms) = (self.inner.options.clustered, self.clock().now_ms());
        let ends_ms = entry.ttl_ms.map(|ttl_ms| ttl_ms.saturating_add_signed(source.at_ms).min(Meta::EXPIRES_AT_MAX));
        let expired = ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms);
        if expired && (!shortened || entry.diverged.is_some()) || entry.is_dead_lock(source) {
            return None;
        }
        let (kind, content) = match if expired { SavedBody::Tombstone } else { entry.body } {
            SavedBody::Counter => (Kind::Counter, Content::Shares),
            SavedBody::Bytes(bytes) => (Kind::Bytes(bytes.len() as u32), Content::Bytes(bytes)),
            SavedBody::Placeholder(_) | SavedBody::Tombstone if !clustered => return None,
            SavedBody::Placeholder(len) => (Kind::Placeholder(len), Content::Shares),
            SavedBody::Tombstone => (Kind::Tombstone, Content::Shares),
        };
        let (compactions, shares) = entry.shares.iter().partition(|share| share.is_compaction());
        let expires_at =
            if kind == Kind::Tombstone { self.inner.tombstone_expiry(now_ms) } else { ends_ms.unwrap_or(0) };
        let SavedEntry { term, stamp, incarnation, diverged, .. } = *entry;
        let mut item =
            Item { kind, own: 0, flags: 0, diverged, expires_at, incarnation, stamp, term, shares, compactions };
        match entry.own {
            // Other hosts may have this share, also with a later amount. It keeps its origin, so that they merge.
            Some((amount, sequence)) if clustered || source.clustered => {
                item.shares.push(Share { origin: source.origin, incarnation, sequence, amount });
            }
            Some((amount, _)) => (item.own, item.flags) = (amount, Meta::OWN),
            None => {}
        }
        if clustered && (entry.pending && !expired || diverged.is_some()) {
            // Hinted handoff sends a counter only if it has an own share. One of 0 takes the earlier share along.
            item.flags |= Meta::PENDING | Meta::DIRTY | if kind == Kind::Counter { Meta::OWN } else { 0 };
        }
        Some((item, content))
    }

    /// A number that changes with every write. It takes no lock. Error: Damaged.
    pub fn fingerprint(&self) -> Result<u64, Refusal> {
        let area = &self.inner.area;
        let mix = |sum: u64, word: u64| (sum ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        Ok(guard(|| {
            // Transactions raise their shard's sequence lock. Lock-free increments change only the value.
            let mut sum = (0..SHARDS).map(|index| area.shard(index).seq.load(Ordering::Acquire)).fold(1, mix);
            for page in (0..area.page_count).filter(|page| area.page_state(*page).entries_of().is_some()) {
                let state = area.page_state(page);
                let value =
                    |index| area.checked_entry(area.reference(page, state.class as usize, index)).halves().0 as u64;
                sum = (0..state.carved as usize).map(value).fold(sum, mix);
            }
            sum
        })?)
    }
}
