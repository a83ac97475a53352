//! Loads an entry into an [`Item`] and saves it again, under the shard's lock.

use std::sync::atomic::{AtomicU64, Ordering};

use super::bitfields::join;
use super::buckets::Buckets;
use super::chain::{Part, header_of_block};
use super::inline::{Inline, ROOM_FLAGS};
use super::item::{Content, Form, Item, SHARES_MAX, decode_rows, read_rows};
use super::layout::{ENTRY_HEAD, EntryRef, GRANULE, KEY, LINKS, Meta, PIECE_HEAD, Shape, shard_of, unpair};
use super::room::{Need, Room};
use super::shard::Locked;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Body, Diverged, Incarnation, Key, KeyState, Lane, Row, Rows, Shares, Stamp, State};
use crate::segment::table::NodeState;
use crate::store::{Fail, LockedKey, RequestId};

/// An expiry that moves earlier by at most this much is not shortened: it is the same one, reported by another host.
const SHORTER_MS: u64 = 100;
/// Most records that a transaction rewrites in place. Their words fit into the journal beside those of a new stream.
const IN_PLACE_MAX: usize = 8;

/// The memory of an entry that is about to be saved.
struct Parts {
    reference: u32,
    /// The save replaces its expiry, and the flags that follow from the item.
    shape: Shape,
    chain: u32,
    /// The number of records at the start of the chain.
    records: usize,
    /// The value of a counter or tombstone without an open share.
    value: i64,
}

/// The size of an entry's own block.
pub(crate) fn entry_granules(shape: Shape) -> usize {
    let key_len = if shape.has(Shape::KEY_CHAIN) { 8 } else { shape.key_len() };
    (ENTRY_HEAD + key_len).div_ceil(GRANULE) + usize::from(shape.has(Shape::SHARE_ROOM))
}

fn encode(records: &[Row]) -> Vec<u8> {
    records.iter().flat_map(|row| row.to_words()).flat_map(u64::to_le_bytes).collect()
}

/// How many shares lie before the bytes of an entry whose pair has this value.
fn shares_before(value: i64) -> usize {
    (value as u64 >> 32) as usize
}

/// Whether the sum of two such amounts cannot overflow.
#[inline(always)]
pub(crate) fn is_moderate(amount: i128) -> bool {
    i64::try_from(amount).is_ok_and(|amount| amount.checked_add(amount).is_some())
}

impl<'a> EntryRef<'a> {
    /// Whether it is a counter with more than the share that fits into it.
    pub fn may_have_several_shares(self) -> bool {
        let has_two = self.meta().has_own() && self.shape().has(Shape::FIRST_SHARE);
        self.meta().is_counter() && (self.chain() != 0 || has_two)
    }

    /// The last two words of an entry with [`Shape::SHARE_ROOM`].
    #[inline]
    pub fn room(self, shape: Shape) -> [&'a AtomicU64; 2] {
        let end = (entry_granules(shape) * GRANULE / 8).min(self.words.len());
        [&self.words[end - 2], &self.words[end - 1]]
    }

    /// The room, while no share needs it.
    #[inline]
    fn spare_room(self) -> Option<[&'a AtomicU64; 2]> {
        let shape = self.shape();
        (shape.has(Shape::SHARE_ROOM) && !shape.has(ROOM_FLAGS)).then(|| self.room(shape))
    }

    /// The window in which this host has counted the hits of a limit's counter. Copies and snapshots lack it.
    #[inline]
    pub fn window_ms(self) -> Option<u64> {
        let [of, window_ms] = self.spare_room()?.map(|word| word.load(Ordering::Acquire));
        (of == !self.incarnation().stamp.to_bits()).then_some(window_ms)
    }

    /// Notes the window of this incarnation, under the lock. It needs no transaction: the later store validates it.
    pub fn set_window_ms(self, window_ms: u64) {
        if let Some([of, window]) = self.spare_room() {
            window.store(window_ms, Ordering::Relaxed);
            of.store(!self.incarnation().stamp.to_bits(), Ordering::Release);
        }
    }
}

impl Locked<'_> {
    /// The entry of a key, tombstones included.
    pub fn find(&self, key: Key<'_>, hash: u64) -> Option<u32> {
        self.entries_of(self.area.bucket_of(hash)).find(|reference| {
            let entry = self.entry(*reference);
            let is_in_chain =
                || entry.shape().has(Shape::KEY_CHAIN) && self.key_of(*reference, &mut Vec::new()).0 == key;
            entry.meta().matches(hash) && (entry.key_is(key) || is_in_chain())
        })
    }

    /// Whether the key has an entry that is no tombstone.
    pub fn has_live(&self, key: Key<'_>) -> bool {
        self.find(key, self.area.hash(key)).is_some_and(|at| self.entry(at).meta().is_live())
    }

    /// Reads an entry's key into `bytes`. Returns the key and its hash.
    pub fn key_of<'b>(&self, reference: u32, bytes: &'b mut Vec<u8>) -> (Key<'b>, u64) {
        let key = self.area.read_key(reference, bytes);
        let hash = self.area.hash(key);
        self.area.expect(shard_of(hash) == self.index, "a key of another shard");
        (key, hash)
    }

    /// Reads an entry. Unless the caller has pinned it, lock-free increments may still change a counter.
    pub fn load(&self, reference: u32) -> Item {
        let entry = self.entry(reference);
        let (value, meta) = unpair(entry.pair.load(Ordering::Acquire));
        let shape = entry.shape();
        let (form, records) = if !meta.is_live() {
            (Form::Tombstone, SHARES_MAX)
        } else if meta.is_counter() {
            (Form::Counter, SHARES_MAX)
        } else {
            let form = if meta.is_placeholder() { Form::Placeholder } else { Form::Bytes };
            (form(value as u32), shares_before(value))
        };
        self.area.expect(records <= SHARES_MAX, "an entry with too many shares");
        let incarnation = entry.incarnation();
        let me = self.inner.origin();
        let own = meta.has_own().then_some(value);
        let (diverged, shares) = match entry.only_share(me, own) {
            Some(share) => (Diverged::default(), Shares::only(share)),
            None => read_rows(self.load_rows(entry, records), incarnation, me, own),
        };
        let mut item = Item {
            form,
            kind: meta.kind(),
            uses: meta.uses(),
            flags: meta.0 & (Meta::DIRTY | Meta::PENDING),
            diverged: shape.is_diverged().then_some(diverged),
            expires_at: shape.expires_at(),
            incarnation,
            stamp: entry.stamp(),
            term: entry.term(),
            shares,
        };
        if form == Form::Counter && !meta.has(Meta::SHARES) {
            let others = (item.sum() - i128::from(value)) as i64;
            item.shares.list.iter_mut().filter(|it| it.is_open).for_each(|it| it.amount = value.wrapping_sub(others));
        }
        item
    }

    /// The rows of an entry's room, and at most `count` of its chain.
    fn load_rows(&self, entry: EntryRef<'_>, count: usize) -> Rows {
        let mut bytes = Vec::new();
        if count != 0 {
            self.area.read_chain(entry.chain(), count * Row::LEN, &mut bytes);
        }
        let mut rows: Rows = decode_rows(&bytes, count).collect();
        if let Some(share) = entry.inline_share(self.inner.origin(), &rows) {
            rows.insert(0, Row::of_share(&share));
            rows.extend(Row::of_epoch(share.incarnation, share.epoch));
        }
        rows
    }

    /// The bytes of memory that an entry takes, with its chains.
    pub fn size_of(&self, reference: u32) -> usize {
        let entry = self.entry(reference);
        let chains = self.area.chain_size(entry.key_chain()) + self.area.chain_size(entry.chain());
        entry_granules(entry.shape()) * GRANULE + chains
    }

    /// The bytes of an entry that holds bytes.
    pub fn load_bytes(&self, reference: u32, item: &Item) -> Vec<u8> {
        let Form::Bytes(len) = item.form else { return Vec::new() };
        let entry = self.entry(reference);
        let (value, _) = entry.halves();
        let skip = shares_before(value) * Row::LEN;
        let all = skip + len as usize;
        self.area.expect(all as u64 <= self.area.capacity(), "a value longer than the store");
        let mut bytes = Vec::with_capacity(all);
        self.area.read_chain(entry.chain(), all, &mut bytes);
        self.area.expect(bytes.len() == all, "a value of another length");
        bytes.drain(..skip);
        bytes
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
        debug_assert_eq!(shard_of(hash), self.index);
        if let Some(reference) = at.filter(|at| self.is_owed(*at)) {
            self.before_reuse(key, hash, reference, item).inspect_err(|_| self.abort())?;
        }
        let area = self.area;
        let bucket = area.bucket_of(hash);
        let kind = match item.form {
            Form::Tombstone if item.kind == Kind::Evicted => Kind::Evicted,
            Form::Tombstone => Kind::Tombstone,
            _ => item.kind.for_key(key),
        };
        let old = at.map(|reference| area.checked_entry(reference));
        let old_meta = old.map(EntryRef::meta);
        let old_chain = old.map_or(0, EntryRef::chain);
        let old_kind = old_meta.map(Meta::kind);
        let Parts { reference, shape, chain, records, value } =
            self.put_parts(key, at, item, kind, content).inspect_err(|_| self.abort())?;
        if let Some(request) = request {
            self.put_request(request).inspect_err(|_| self.abort())?;
        }
        let shape = Shape(shape.0 & !Shape::EXPIRES_AT_MAX | item.expires_at.min(Shape::EXPIRES_AT_MAX))
            .with(Shape::DIVERGED, item.diverged.is_some())
            .with(Shape::SHORTENED, self.shortens(old.map(EntryRef::shape), item));
        let next = old.map_or_else(|| area.first_of(bucket), EntryRef::next);
        let Incarnation { stamp: began, origin } = item.incarnation;
        let words = [join(next, chain), began.to_bits(), origin, item.stamp.to_bits(), item.term.to_word(), shape.0];
        for (cell, word) in area.checked_entry(reference).words[LINKS..].iter().zip(words) {
            if at.is_none() {
                // The entry is not linked yet, so its words need no journal.
                cell.store(word, Ordering::Relaxed);
            } else if cell.load(Ordering::Relaxed) != word {
                self.put(cell, word);
            }
        }
        let (flags, own) = self.flags_and_value(item, content);
        let meta = Meta::new(flags, kind, item.uses, hash, self.next_revision());
        let value = item.form.len().map_or(own.unwrap_or(value), |len| join(len, records as u32) as i64);
        self.put_pair(reference, value, meta);
        if at.is_none() {
            self.put_first_entry(bucket, reference);
            self.put(self.unlinked(Part::Entry), 0);
            self.put(self.unlinked(Part::Key), 0);
        }
        if chain != old_chain {
            self.put(self.unlinked(Part::Content), old_chain.into());
        }
        // An old entry has its former size until the commit. A new one has its chain already.
        let is_resized = at.is_some() && chain != old_chain;
        let growth = if is_resized { area.chain_size(chain) as i64 - area.chain_size(old_chain) as i64 } else { 0 };
        let former_kind = old_kind.filter(|old| *old != kind);
        if old_kind != Some(kind) {
            let size = self.size_of(reference) as i64;
            former_kind.inspect(|former| self.put_usage(*former, -1, -size));
            self.put_usage(kind, 1, size + growth);
            [Buckets::Used, Buckets::of(kind)].into_iter().for_each(|set| area.buckets(set).insert(bucket));
        } else if growth != 0 {
            self.put_usage(kind, 0, growth);
        }
        let was_pending = old_meta.is_some_and(Meta::is_pending);
        let stays_pending = was_pending && self.entry(reference).incarnation() == item.incarnation;
        if item.is_placeholder() {
            area.buckets(Buckets::Placeholders).insert(bucket);
        }
        self.inner.hint(bucket, meta);
        let has_new_share = chain != old_chain || old_meta.is_some_and(|old| !old.has_own());
        if has_new_share && item.shares.list.len() > 1 && area.table().holds(key.slot()) {
            area.annex().unfolded.store(1, Ordering::Relaxed);
        }
        self.finish();
        former_kind.inspect(|former| self.tidy_bucket(bucket, *former));
        self.wake_later(key, hash);
        self.inner.follow_batch(key, kind, item.is_byte_value(), item.stamp);
        self.inner.count_pending(was_pending, meta.is_pending());
        if meta.is_pending() && !stays_pending {
            self.inner.count_degraded(key);
        }
        if let Some(request) = request {
            self.inner.applied[self.index].lock().push((request.stream, request.id));
        }
        self.free_unlinked();
        Ok(reference)
    }

    /// Allocates what the entry `at` or a new entry lacks for `item`, and adds the writes of records that stay in place.
    fn put_parts(
        &mut self,
        key: Key<'_>,
        at: Option<u32>,
        item: &Item,
        kind: Kind,
        content: Content<'_>,
    ) -> Result<Parts, Fail> {
        let old = at.map(|reference| self.entry(reference));
        if let (Content::Keep, Some(reference), Some(old)) = (content, at, old) {
            let (value, _) = old.halves();
            return Ok(Parts {
                reference,
                shape: old.shape(),
                chain: old.chain(),
                records: shares_before(value),
                value,
            });
        }
        let mut records = if content == Content::Drop { Rows::new() } else { item.rows(key, self.inner.origin()) };
        if records.len() > SHARES_MAX {
            return Err(Fail::Refused(Refusal::MemoryFull));
        }
        // A counter in a cluster has that room from the start. Its own share moves there when the host restarts.
        let has_closed = item.shares.of(item.incarnation).any(|share| !share.is_open) && !records.is_empty();
        let has_room = has_closed || item.is_counter() && self.inner.options.clustered;
        // A limit keeps its window there.
        let has_room = has_room || kind == Kind::Limit && key.is_limit();
        let shape =
            old.map_or(Shape::of_key(key).with(Shape::SHARE_ROOM, has_room), |old| old.shape().with(ROOM_FLAGS, false));
        let bytes = if let Content::Bytes(bytes) = content { bytes } else { &[] };
        let size = entry_granules(shape) * GRANULE + bytes.len();
        let same = at.filter(|at| self.entry(*at).meta().kind() == kind);
        let is_record = kind == Kind::Counter && !bytes.is_empty() && key.is_drain_record();
        let is_batch = is_record && key.is_drain_batch();
        let growth = match same {
            _ if self.room != Room::Own || kind.is_evictable() => 0,
            None => size,
            Some(_) if is_record => 0,
            Some(at) => size.saturating_sub(self.size_of(at)),
        };
        let inner = self.inner;
        let is_change = || old.is_some_and(|old| old.meta().is_live() && !old.shape().expired(|| inner.clock.now_ms()));
        let may_grow = || match () {
            () if is_batch => inner.batches_may_grow(growth),
            () if is_change() => inner.may_grow_by_change(kind, growth),
            () => inner.may_grow(kind, growth),
        };
        if growth != 0 && !may_grow() && !inner.replaces_markers(kind, growth) {
            return Err(Fail::Need(Need { kind, bytes: growth, size, is_capped: true }));
        }
        self.has_grown_markers |= growth != 0 && kind == Kind::Marker;
        // A drain must go on when counters may evict nothing more, so it makes room as a cached value does.
        let evicts_as = if is_batch || is_record && same.is_some() { Kind::Cache } else { kind };
        let is_capped = || growth != 0 && !is_batch && !is_change() && !inner.may_grow_by_eviction(kind, growth);
        let need = |bytes| Fail::Need(Need { kind: evicts_as, bytes, size, is_capped: is_capped() });
        let (reference, shape) = match at {
            Some(reference) => (reference, shape),
            None => self.build_head(key, shape).ok_or_else(|| need(size))?,
        };
        let uses_room = shape.has(Shape::SHARE_ROOM) && !item.is_byte_value();
        let inline = if uses_room { Inline::take(&mut records, key, item) } else { None };
        let chain = match old.map(EntryRef::chain) {
            Some(chain) if content == Content::Shares && self.put_records(chain, &records) => chain,
            _ => self.build(Part::Content, &encode(&records), bytes).map_err(need)?,
        };
        let mut parts = Parts { reference, shape, chain, records: records.len(), value: 0 };
        if let Some(inline) = inline {
            let room = self.entry(reference).room(shape);
            room.into_iter().zip(inline.words).for_each(|(cell, word)| self.put(cell, word));
            parts.shape.0 |= inline.flags;
            parts.value = inline.value;
        }
        Ok(parts)
    }

    /// Allocates an unlinked entry with its key. If only scraps are free, the entry gets the smallest shape.
    fn build_head(&mut self, key: Key<'_>, wanted: Shape) -> Option<(u32, Shape)> {
        let smallest = wanted.with(Shape::SHARE_ROOM, false).with(Shape::KEY_CHAIN, wanted.key_len() > GRANULE);
        let (reference, shape) = match self.build_entry(entry_granules(wanted)) {
            Some(reference) => (reference, wanted),
            None if self.takes_scraps => (self.build_entry(entry_granules(smallest))?, smallest),
            None => return None,
        };
        if shape.has(Shape::KEY_CHAIN) {
            let chain = self.build(Part::Key, &[], &[key.namespace, key.name].concat()).ok()?;
            self.area.word(reference, KEY).store(chain.into(), Ordering::Relaxed);
        } else {
            self.entry(reference).write_key(key);
        }
        Some((reference, shape))
    }

    fn put_first_entry(&mut self, bucket: usize, reference: u32) {
        let (cell, shift) = self.area.bucket_at(bucket);
        self.put(cell, cell.load(Ordering::Relaxed) & !(0xffff_ffff << shift) | u64::from(reference) << shift);
    }

    /// Adds a change of the entries and bytes of `kind` to a transaction that can no longer fail. The sum of all shards
    /// changes at once: if this process is killed before the commit, the sweep corrects it.
    fn put_usage(&mut self, kind: Kind, entries: i64, bytes: i64) {
        for (cell, amount) in self.shard.usage(kind).iter().zip([entries, bytes]) {
            self.put(cell, self.get(cell).wrapping_add_signed(amount));
        }
        self.area.tally(kind).bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Adds the writes that turn `chain` into `records`, if it is one short piece of their length. That saves two
    /// transactions when only amounts change, as in most copies of a counter.
    fn put_records(&mut self, chain: u32, records: &[Row]) -> bool {
        let (area, head) = (self.area, ((records.len() * Row::LEN) as u64) << 32);
        let fits = chain != 0
            && (1..=IN_PLACE_MAX).contains(&records.len())
            && area.word(chain, 0).load(Ordering::Relaxed) == head;
        if fits {
            for (index, word) in records.iter().flat_map(|row| row.to_words()).enumerate() {
                let cell = area.word(chain, PIECE_HEAD / 8 + index);
                if cell.load(Ordering::Relaxed) != word {
                    self.put(cell, word);
                }
            }
        }
        fits
    }

    /// Whether a copy of an earlier state may outlive `item`, which replaces an entry of the shape `old`.
    fn shortens(&self, old: Option<Shape>, item: &Item) -> bool {
        let outlives = |old: Shape| {
            // This covers tombstones, too: copies of the deleted state may exist until the tombstone expires.
            item.expires_at != 0 && (old.expires_at() == 0 || old.expires_at() > item.expires_at + SHORTER_MS)
        };
        // The owner has the base of a diverged write, and this host may not know its expiry.
        let diverged = item.diverged.is_some();
        // A host that has joined since has not seen the earlier states of a counter.
        let has_past = item.is_counter() && (item.stamp > item.incarnation.stamp || !item.shares.ends.is_empty());
        // A pulled value does not show whether it had an earlier state, which an absent host may still have.
        let may_have_past = || {
            item.expires_at != 0
                && self.area.table().state() == NodeState::Joining
                && self.area.annex().ends_kept_from.get() != Stamp::NONE
        };
        let is_shortened =
            old.map_or_else(|| has_past || may_have_past(), |old| old.has(Shape::SHORTENED) || outlives(old));
        !item.is_tombstone() && (diverged || is_shortened || item.shares.ends.iter().any(|it| it.waits_for_absent))
    }

    /// The flags of the meta, and the value if the entry has an open share. That is a counter's total, so that increments
    /// need no lock, unless the share could then overflow unnoticed.
    fn flags_and_value(&self, item: &Item, content: Content<'_>) -> (u64, Option<i64>) {
        let own = item.shares.open_share().map(|it| it.amount).filter(|_| content != Content::Drop);
        let (form, value) = match item.form {
            Form::Tombstone => (0, own),
            Form::Bytes(_) => (Meta::LIVE, None),
            Form::Placeholder(_) => (Meta::LIVE | Meta::PLACEHOLDER, None),
            Form::Counter
                if own.is_some_and(|own| is_moderate(own.into()) && is_moderate(item.sum() - i128::from(own))) =>
            {
                (Meta::LIVE | Meta::COUNTER, Some(item.total()))
            }
            Form::Counter => (Meta::LIVE | Meta::COUNTER | Meta::SHARES, own),
        };
        // Only a diverged write makes a byte value pending.
        let flags =
            if item.is_byte_value() && item.diverged.is_none() { item.flags & !Meta::PENDING } else { item.flags };
        (form | self.inner.flags(flags) | if value.is_some() { Meta::OWN } else { 0 }, value)
    }

    /// Frees an entry and its chains. The current transaction must be empty.
    pub fn free_entry(&mut self, reference: u32) {
        let area = self.area;
        let entry = self.entry(reference);
        let (_, meta) = self.pin(reference);
        let mut bytes = Vec::new();
        let (key, hash) = self.key_of(reference, &mut bytes);
        let bucket = area.bucket_of(hash);
        self.inner.note_end(entry, hash);
        if area.first_of(bucket) == reference {
            self.put_first_entry(bucket, entry.next());
        } else {
            let before = self.entries_of(bucket).map(|at| area.checked_entry(at)).find(|it| it.next() == reference);
            let Some(before) = before else { area.damaged("an entry in no chain") };
            self.put(&before.words[LINKS], join(entry.next(), before.chain()));
        }
        self.put_pair(reference, header_of_block(entry_granules(entry.shape())) as i64, Meta(0));
        let parts = [(Part::Entry, reference), (Part::Key, entry.key_chain()), (Part::Content, entry.chain())];
        parts.into_iter().for_each(|(part, chain)| self.put(self.unlinked(part), chain.into()));
        self.put_usage(meta.kind(), -1, -(self.size_of(reference) as i64));
        self.finish();
        self.tidy_bucket(bucket, meta.kind());
        self.wake_later(key, hash);
        if !self.inner.options.clustered {
            self.inner.follow_batch(key, Kind::Tombstone, false, Stamp::from_bits(u64::MAX));
        }
        self.inner.count_pending(meta.is_pending(), false);
        self.free_unlinked();
    }

    /// The entry's state for another host. The open share is read now. Without `whole` a byte value becomes a
    /// placeholder. `None`: expired.
    pub fn state_with(&self, reference: u32, item: &Item, now_ms: u64, whole: bool) -> Option<State> {
        if item.has_expired(now_ms) {
            return None;
        }
        let ttl_ms = item.ttl_ms(now_ms).filter(|_| !item.is_tombstone());
        let shares = || item.shares.to_send(|| self.inner.hlc());
        let body = match item.form {
            Form::Counter => Body::Counter(shares()),
            Form::Tombstone => Body::Tombstone(shares()),
            Form::Bytes(_) if whole => Body::Bytes(self.load_bytes(reference, item).into()),
            Form::Bytes(len) | Form::Placeholder(len) => Body::Placeholder { len },
        };
        let Item { term, stamp, incarnation, diverged, .. } = *item;
        let kind =
            Some(item.kind).filter(|kind| *kind != body.usual_kind() && kind.is_tombstone() == item.is_tombstone());
        Some(State { term, stamp, incarnation, ttl_ms, diverged, kind, body })
    }

    /// The entry's key and state for another host.
    pub fn copy_of(&self, reference: u32, item: &Item, now_ms: u64) -> Option<KeyState> {
        let state = self.state_with(reference, item, now_ms, true)?;
        Some(KeyState { key: self.area.key_buf(reference, &mut Vec::with_capacity(64))?, state })
    }
}

impl LockedKey<'_, '_> {
    /// The short way of another host's increment: it changes what a lock-free one would, and records its id. Returns the
    /// total. `None`: the full way is needed. Then, and on an error, nothing has changed.
    pub fn add_to_total(&mut self, by: i64) -> Result<Option<i64>, Fail> {
        let Self { shard, inner, .. } = self;
        let request = self.request.filter(|_| inner.lane(self.role) == Lane::Owner);
        let Some((request, at)) = request.zip(self.at) else { return Ok(None) };
        let (value, meta) = shard.pin(at);
        self.opened_ms = shard.now_ms();
        let has_total = meta.has_total() && !shard.entry(at).shape().expired(|| self.opened_ms);
        let total = value.checked_add(by).filter(|total| has_total && is_moderate((*total).into()));
        if let Some(total) = total {
            shard.put_request(request).inspect_err(|_| shard.abort())?;
            let flags = Meta::LIVE | Meta::COUNTER | inner.flags(Meta::OWN | Meta::DIRTY | meta.0 & Meta::PENDING);
            let meta = Meta::new(flags, meta.kind(), meta.uses() | 1, self.hash, shard.next_revision());
            shard.put_pair(at, total, meta);
            inner.hint(inner.area.bucket_of(self.hash), meta);
            shard.finish();
            shard.wake_later(self.key, self.hash);
            inner.applied[shard.index].lock().push((request.stream, request.id));
            self.has_written = true;
        }
        Ok(total)
    }
}
