//! Exports entries for a snapshot, and imports them into another segment.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize, Serializer};

use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Diverged, Epoch, Incarnation, Key, Name, Row, Share, Shares, Stamp, Term};
use crate::segment::damage::guard;
use crate::segment::holder::Holder;
use crate::segment::table::Owner;
use crate::store::memory::buckets::GROUP;
use crate::store::memory::item::{Content, Form, Item, SHARES_MAX};
use crate::store::memory::layout::{Meta, SHAPE, SHARDS, Shape};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::kinds::Write;
use crate::store::{Fail, LockedKey, Store, TOMBSTONE_GRACE_MS};

/// An export releases the shard's lock after this much work. A bucket counts 1, an entry 8, and 64 bytes 1.
const WORK_PER_LOCK: usize = 256;
/// No bucket has so many entries.
const CHAIN_MAX: usize = 256;

/// An entry, independent of the segment's layout. Its fields and their order are part of the snapshot format.
#[derive(Default, Serialize, Deserialize)]
pub struct SavedEntry<'a> {
    #[serde(serialize_with = "as_bytes")]
    namespace: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    name: &'a [u8],
    body: SavedBody<'a>,
    /// Milliseconds from the start of the snapshot.
    ttl_ms: Option<u64>,
    term: Term,
    stamp: Stamp,
    incarnation: Incarnation,
    /// The amount and the time of the open share, if that is plain.
    own: Option<(i64, Stamp)>,
    shares: Vec<Row>,
    pub(crate) diverged: Option<Diverged>,
    pending: bool,
    shortened: bool,
    /// A session in use.
    used: bool,
    /// The kind plus one (low 4 bits) and the uses; 0: unknown. A file has it in a column.
    #[serde(skip)]
    pub(crate) rank: u8,
    /// The incarnation's epoch, encoded for [`first_name`]. A file has it in a column.
    #[serde(skip)]
    pub(crate) epoch: u64,
}

/// The namespace of [`SavedEntry::column`]. No setting can name it.
const COLUMNS: &[u8] = &[1];

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum SavedBody<'a> {
    #[default]
    Counter,
    Bytes(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    Placeholder(u32),
    Tombstone,
}

fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The segment and the moment that saved entries come from.
pub struct Source {
    /// The segment's origin.
    pub origin: u64,
    /// Other hosts may have copies of its shares.
    pub clustered: bool,
    /// It did not go on after the snapshot.
    pub is_final: bool,
    /// Each pending entry says how much of its shares an owner has. Those of earlier releases may not.
    pub has_confirmed: bool,
    /// Its stamp at the start of the snapshot.
    pub stamp: Stamp,
    /// The same moment on this host's coarse monotonic clock. It is negative if the machine has booted since.
    pub at_ms: i64,
}

/// The name of the first share of an entry with these `rows`, in the segment `me`.
fn first_name(rows: &[Row], me: u64) -> Name {
    rows.iter().find_map(|row| row.to_share()).map_or(Name::Plain(me), |share| share.name)
}

impl<'a> SavedEntry<'a> {
    /// The entry to save for `item` of the segment `me`; `None`: it has expired without a trace. Its TTL counts from
    /// `since_ms`, and its own share gets the time `read_at`.
    pub(crate) fn of(
        me: u64,
        key: Key<'a>,
        mut item: Item,
        bytes: &'a [u8],
        shortened: bool,
        (since_ms, read_at): (u64, Stamp),
    ) -> Option<Self> {
        if item.has_expired(since_ms) && !shortened {
            return None;
        }
        let epoch = item.shares.epoch_of(item.incarnation);
        let plain = item.shares.open_share().filter(|it| it.name == Name::Plain(me));
        let own = plain.map(|it| Share::new(it.incarnation, it.name, read_at, it.amount));
        item.shares.close(|| read_at);
        let with_confirmed = item.is_pending().then(|| item.shares.to_rows()).filter(|it| it.len() <= SHARES_MAX);
        let mut rows = with_confirmed.unwrap_or_else(|| item.shares.to_send(|| read_at).to_rows());
        let elsewhere = [own.as_ref().map(Row::of_share), Row::of_epoch(item.incarnation, epoch)];
        rows.retain(|row| !elsewhere.contains(&Some(*row)));
        Some(Self {
            namespace: key.namespace,
            name: key.name,
            body: match item.form {
                Form::Counter => SavedBody::Counter,
                Form::Bytes(_) => SavedBody::Bytes(if item.has_expired(since_ms) { &[] } else { bytes }),
                Form::Placeholder(len) => SavedBody::Placeholder(len),
                Form::Tombstone => SavedBody::Tombstone,
            },
            ttl_ms: item.ttl_ms(since_ms).filter(|_| !item.is_tombstone()),
            term: item.term,
            stamp: item.stamp,
            incarnation: item.incarnation,
            own: own.map(|share| (share.amount, read_at)),
            diverged: item.diverged,
            pending: item.is_pending(),
            shortened,
            used: item.kind == Kind::Session && key.is_session(),
            rank: (item.kind as u8 + 1) | item.uses << 4,
            epoch: epoch.encode(first_name(&rows, me)),
            shares: rows.into_vec(),
        })
    }

    /// An entry whose value has one more field of the entries that follow it. It has expired, so a release that does not
    /// know its name skips it.
    pub(crate) fn column(name: &'a [u8], fields: &'a [u8]) -> Self {
        Self { namespace: COLUMNS, name, body: SavedBody::Bytes(fields), ttl_ms: Some(0), ..Self::default() }
    }

    /// The name and the fields, if [`Self::column`] has made this entry.
    pub(crate) fn as_column(&self) -> Option<(&'a [u8], &'a [u8])> {
        let SavedBody::Bytes(fields) = self.body else { return None };
        (self.namespace == COLUMNS).then_some((self.name, fields))
    }

    /// When it was written, or one of its shares was last read.
    pub(crate) fn latest_stamp(&self) -> Stamp {
        let shares = self.shares.iter().filter_map(|row| row.to_share());
        let own = self.own.map(|(_, read_at)| read_at);
        shares.map(|share| share.read_at).chain(own).fold(self.stamp, Stamp::max)
    }

    /// Its shares. The plain open share of `source` becomes that of the origin `heir`.
    fn shares(&self, source: &Source, heir: u64) -> Shares {
        let own = self.own.map(|(amount, at)| Share::new(self.incarnation, Name::Plain(heir), at, amount));
        let epoch = Epoch::decode(self.epoch, first_name(&self.shares, source.origin));
        let mut rows = self.shares.clone();
        rows.extend(own.as_ref().map(Row::of_share));
        rows.extend(Row::of_epoch(self.incarnation, epoch));
        let mut shares = Shares::from_rows(&rows, self.incarnation);
        let may_be_unconfirmed = self.pending && !source.has_confirmed;
        if may_be_unconfirmed && shares.iter().all(|it| it.unconfirmed() == 0 && !it.name.is_detached()) {
            shares.list.iter_mut().filter(|it| it.name == Name::Plain(heir)).for_each(|it| it.confirmed = 0);
        }
        // A host that went on may have delivered what was unconfirmed.
        if source.is_final { shares } else { shares.to_send(|| source.stamp) }
    }

    fn kind(&self) -> Kind {
        let kind = Kind::from_code((self.rank & 0xf).wrapping_sub(1)).unwrap_or_else(|| match self.body {
            SavedBody::Counter => Kind::Counter,
            SavedBody::Tombstone => Kind::Tombstone,
            _ if self.used => Kind::Session,
            SavedBody::Bytes(bytes) => Kind::of_write(Write::Set, None, bytes),
            SavedBody::Placeholder(_) => Kind::Cache,
        });
        if self.body == SavedBody::Tombstone { kind } else { kind.for_key(self.key()) }
    }

    /// Whether a store can hold this entry.
    pub fn is_valid(&self) -> bool {
        self.key().is_valid()
            && self.term <= Term::MAX
            && self.shares.len() <= SHARES_MAX
            && self.shares.iter().all(|row| row.to_write().is_none())
            && (self.own.is_none() || matches!(self.body, SavedBody::Counter | SavedBody::Tombstone))
    }

    /// Whether a full store would evict this entry before others: a cached value, a new session, or an eviction.
    pub fn is_evictable(&self) -> bool {
        matches!(self.kind(), Kind::Cache | Kind::LooseMarker | Kind::NewSession | Kind::Evicted)
            && self.diverged.is_none()
    }

    fn key(&self) -> Key<'_> {
        Key { namespace: self.namespace, name: self.name }
    }

    /// Whether its expiry must leave a tombstone. An older snapshot of another host may have the state before a recent
    /// write, with a later expiry.
    fn is_shortened(&self, source: &Source) -> bool {
        source.clustered && (self.shortened || source.stamp.ms_since(self.stamp) < TOMBSTONE_GRACE_MS)
    }

    /// Whether this is the lock of a request or process that has ended with the stop.
    fn is_dead_lock(&self, source: &Source) -> bool {
        let SavedBody::Bytes(value) = self.body else { return false };
        let is_gone = |holder: Holder| (!source.clustered || holder.is_of(source.origin)) && holder.process.is_gone();
        self.key().is_session_lock() || Holder::parse(value).is_some_and(is_gone)
    }
}

impl LockedKey<'_, '_> {
    fn save_imported(&mut self, item: &Item, content: Content<'_>, is_shortened: bool) -> Result<(), Fail> {
        self.write_with(item, content)?;
        if let Some(entry) = self.entry().filter(|_| is_shortened && !item.is_tombstone()) {
            entry.words[SHAPE].fetch_or(Shape::SHORTENED, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Locked<'_> {
    /// Passes the entry to `each`, unless it has expired without a trace. Returns the length of its value.
    fn export(&self, at: u32, times: (u64, Stamp), key: &mut Vec<u8>, each: &mut dyn FnMut(&SavedEntry<'_>)) -> usize {
        let mut item = self.load(at);
        let key = self.area.read_key(at, key);
        let is_owed = self.is_owed(at);
        if is_owed {
            item.expires_at = u64::MAX;
        }
        // No other host may know this counter, and only a pending entry keeps its unconfirmed amount.
        let is_unsent = |share: &Share| share.unconfirmed() != 0 && !share.name.is_detached();
        if item.kind == Kind::Counter && self.inner.has_begun_unheard(&item) && item.shares.iter().any(is_unsent) {
            item.flags |= Meta::PENDING;
        }
        let shortened = self.area.checked_entry(at).shape().has(Shape::SHORTENED) && self.inner.options.clustered;
        let bytes = self.load_bytes(at, &item);
        if let Some(entry) = SavedEntry::of(self.inner.origin(), key, item, &bytes, shortened, times) {
            each(&SavedEntry { ttl_ms: if is_owed { Some(0) } else { entry.ttl_ms }, ..entry });
        }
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
            // Without a cluster no other host has a reading to compare with, and an early time saves space.
            let read_at = if self.is_shared() { self.inner.hlc() } else { Stamp::from_bits(1) };
            let mut bucket = if locked.shard.entries() == 0 { end } else { cursor };
            let mut work = 0;
            let mut key = Vec::new();
            while bucket < end && work < WORK_PER_LOCK {
                for at in locked.entries_of(bucket) {
                    work += 8 + locked.export(at, (since_ms, read_at), &mut key, each) / 64;
                }
                bucket += 1;
                work += 1;
            }
            Ok((bucket < SHARDS * per_shard).then_some(bucket))
        })?
    }

    /// Whether this segment is in a cluster, or was before a reload.
    pub fn is_shared(&self) -> bool {
        self.inner.options.clustered || self.table().has_had_node()
    }

    /// Notes the drain whose batch this entry is, if any. Its counters can then be imported in any order.
    pub(crate) fn import_cover(&self, entry: &SavedEntry<'_>) {
        self.inner.follow_batch(entry.key(), entry.kind(), entry.body != SavedBody::Counter, entry.stamp);
    }

    /// Stores a valid entry, unless its key has one. It evicts nothing. Returns whether the entry is a live key, also if
    /// it does not fit.
    pub fn import(&self, entry: &SavedEntry<'_>, source: &Source) -> bool {
        let Some((item, content)) = self.item_of(entry, source) else { return false };
        let slot = entry.key().slot();
        if item.term > self.table().term(slot) {
            self.table().set_owner(slot, Owner::Nobody, item.term);
        }
        let _ = self.run_on(entry.key(), Room::Free, |locked| match locked.at {
            Some(_) => Ok(()),
            None => locked.save_imported(&item, content, entry.is_shortened(source)),
        });
        !item.is_tombstone()
    }

    /// Gives an entry that was imported with another age the expiry that it has from `source`, unless its key was written
    /// since. In a busy shard or a full memory it stays as it is.
    pub(crate) fn correct_expiry(&self, entry: &SavedEntry<'_>, source: &Source) {
        if entry.ttl_ms.is_none() {
            return;
        }
        let live = self.item_of(entry, source).filter(|(item, _)| !item.is_tombstone());
        let diverged_at = entry.diverged.map(|write| write.at);
        let is_saved = |it: &Item| {
            (it.term, it.stamp, it.incarnation) == (entry.term, entry.stamp, entry.incarnation)
                && it.diverged.map(|write| write.at) == diverged_at
        };
        // A copy of the cluster may have raised the entry, or have become its base.
        let has_saved_expiry = |it: &Item| {
            let written_at = it.diverged.map_or(it.stamp, |write| write.at);
            (it.incarnation, written_at) == (entry.incarnation, diverged_at.unwrap_or(entry.stamp))
        };
        // The counter seemed to have expired.
        let is_begun_again = |it: &Item| it.diverged.is_none() && it.has_begun_without_owner();
        let _ = self.run_on(entry.key(), Room::Free, |locked| {
            let (item, content) = match (locked.pinned_item(), &live) {
                (Some(local), _) if has_saved_expiry(&local) && !local.is_tombstone() => {
                    let expires_at = live.as_ref().map_or(self.now_ms(), |(item, _)| item.expires_at);
                    (Item { expires_at, ..local }, Content::Keep)
                }
                (local, Some((item, content))) if local.as_ref().is_none_or(is_saved) => (item.clone(), *content),
                (Some(mut local), Some((item, _))) if item.is_counter() && is_begun_again(&local) => {
                    local.shares.join(item.shares.iter());
                    (local, Content::Shares)
                }
                _ => return Ok(()),
            };
            locked.save_imported(&item, content, entry.is_shortened(source))
        });
    }

    /// The entry as this segment keeps it; `None`: it does not.
    fn item_of<'a>(&self, entry: &SavedEntry<'a>, source: &Source) -> Option<(Item, Content<'a>)> {
        let clustered = self.inner.options.clustered;
        let now_ms = self.now_ms();
        let ends_ms = entry.ttl_ms.map(|ttl_ms| ttl_ms.saturating_add_signed(source.at_ms).min(Shape::EXPIRES_AT_MAX));
        let expired = ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms);
        // A counter that a drain covers comes back as one that has just expired.
        let is_owed = expired
            && entry.body == SavedBody::Counter
            && entry.diverged.is_none()
            && self.inner.is_covered(entry.key());
        let expired = expired && !is_owed;
        let lacks_base = entry.diverged.is_some_and(|write| write.lacks_base(entry.term, entry.stamp));
        if expired && (!entry.is_shortened(source) || lacks_base) || entry.is_dead_lock(source) {
            return None;
        }
        let (form, content) = match if expired { SavedBody::Tombstone } else { entry.body } {
            SavedBody::Counter => (Form::Counter, Content::Shares),
            SavedBody::Bytes(bytes) => (Form::Bytes(bytes.len() as u32), Content::Bytes(bytes)),
            SavedBody::Placeholder(_) | SavedBody::Tombstone if !clustered => return None,
            SavedBody::Placeholder(len) => (Form::Placeholder(len), Content::Shares),
            SavedBody::Tombstone => (Form::Tombstone, Content::Shares),
        };
        // Other hosts may have the own share, also with a later amount. It then keeps its name, so that they join.
        let is_alone = !clustered && !source.clustered;
        let mut shares = entry.shares(source, if is_alone { self.origin() } else { source.origin });
        if is_alone && entry.own.is_some() {
            shares.open(entry.incarnation, self.origin(), None, || source.stamp).confirmed = 0;
        }
        let expires_at = match form {
            Form::Tombstone => self.inner.tombstone_expiry(now_ms),
            _ => ends_ms.map_or(0, |ends_ms| ends_ms.max(now_ms)),
        };
        let SavedEntry { term, stamp, incarnation, diverged, .. } = *entry;
        let mut item = Item {
            form,
            kind: entry.kind(),
            uses: entry.rank >> 4,
            flags: 0,
            diverged,
            expires_at,
            incarnation,
            stamp,
            term,
            shares,
        };
        if clustered && (entry.pending && !expired || diverged.is_some()) {
            item.mark_pending();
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
            for bucket in area.groups_from(0).flat_map(|group| group * GROUP..(group + 1) * GROUP) {
                // After a transaction the walk may go astray, but the next fingerprint differs anyway.
                let entries =
                    std::iter::successors(area.entry(area.first_of(bucket)), |entry| area.entry(entry.next()));
                sum = entries.take(CHAIN_MAX).map(|entry| entry.halves().0 as u64).fold(sum, mix);
            }
            sum
        })?)
    }
}
