//! Defines the layout of the store's part of the segment. All access goes through [`Area`].
//!
//! All shared words are atomics. The {value, meta} pair of an entry is only ever changed as 16 bytes.
//!
//! Every process of the host can write here, so references and lengths are checked before use. A reference out of
//! bounds, an endless list or an impossible state marks the segment as damaged and unwinds out of the operation (see
//! [`crate::segment::damage`]). Without unwinding, every step of every operation would have to handle that error. The
//! lock-free path follows references only within the arena, where at worst it reads a wrong number.

use std::ops::Deref;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use portable_atomic::AtomicU128;

pub(crate) use super::bitfields::{Meta, Shape, pair, unpair};
use super::buckets::{BucketSet, GROUP, SETS};
use crate::error::SetupError;
use crate::kind::Kind;
use crate::record::{Incarnation, Key, KeyBuf, Stamp, StampCell, Term};
use crate::segment::Segment;
use crate::segment::annex::Annex;
use crate::segment::listed_locks::LockCell;
use crate::segment::long_mail::LongLetter;
use crate::segment::mutex::RobustMutex;
use crate::segment::table::Table;
use crate::segment::tallies::Tally;
use crate::store::ledger::account::LEDGER_PREFIX;
use crate::store::ops::denied::DeniedCell;

/// Shards that hold keys.
pub(crate) const SHARDS: usize = 64;
/// A shard without keys. Its lock and journal serve transactions that change only applied request ids.
pub(crate) const SIDE_SHARD: usize = SHARDS;
/// Word writes that one transaction may have.
pub(crate) const JOURNAL_LEN: usize = 160;
/// Ids remembered per stream.
const IDS_KEPT: u64 = 4096;

/// The arena is divided into so many heaps, each with its own lock.
pub(crate) const HEAPS: usize = 8;
/// The number of the shared lock of the applied request ids. Lower numbers are those of the heaps.
pub(crate) const IDS_LOCK: usize = HEAPS;
/// Lists of free blocks in a heap.
pub(crate) const SIZE_CLASSES: usize = 128;
/// The unit of references and of the sizes of blocks, in bytes.
pub(crate) const GRANULE: usize = 16;
pub(crate) const KINDS: usize = Kind::ALL.len();
/// The kinds of layout 8.
const KINDS_8: usize = 9;

/// Bytes before an entry's key. Its words are: value, [`Meta`], links, the incarnation's stamp and origin, stamp, term
/// and [`Shape`].
pub(crate) const ENTRY_HEAD: usize = 64;
/// The word with the next entry of the bucket (low 32 bits) and the chain of records and bytes (high).
pub(crate) const LINKS: usize = 2;
pub(crate) const STAMP: usize = 5;
pub(crate) const SHAPE: usize = 7;
/// The first word of the key, or the word with the reference of its chain.
pub(crate) const KEY: usize = ENTRY_HEAD / 8;
/// Longest key with its namespace, rounded up to granules.
const KEY_MAX: usize = 1_104;
/// Bytes before a piece's data: next piece (low 32 bits) and length (high).
pub(crate) const PIECE_HEAD: usize = 8;
/// So many cells for the ends of locks fit into the padding after the arena. Each 4 MiB of memory add as many.
const LOCK_ENDS_MIN: usize = 256;
/// Bytes of a cell of the increment buffer.
pub(crate) const BUFFER_CELL: usize = 192;
/// The offset of the buckets. They follow [`Global`] and the shards.
const BUCKETS: usize = size_of::<Global>() + (SHARDS + 1) * size_of::<Shard>();

/// One shard's bookkeeping. Zero is the initial value of everything but the lock.
#[repr(C, align(128))]
pub(crate) struct Shard {
    pub lock: RobustMutex,
    /// A sequence lock: odd while entries change. What a reader found without the lock is valid only if this is unchanged.
    pub seq: AtomicU64,
    /// A committed transaction that may not be fully applied yet: the number of its word writes (low 32 bits), and its
    /// shared lock plus one (high).
    pub committed: AtomicU64,
    /// Reference of the counter whose meta has PINNED set.
    pub pinned: AtomicU64,
    /// Chains that no entry links to, by [`super::chain::Part`]: under construction, or being freed.
    pub unlinked: [AtomicU64; 3],
    usage: [[AtomicU64; 2]; KINDS_8],
    /// By heap: a chain of blocks that are to be freed when a paused process has released the heap.
    pub deferred: [AtomicU64; HEAPS],
    /// {offset with tag bits, word}
    pub journal: [[AtomicU64; 2]; JOURNAL_LEN],
    /// Layout 8 has padding here.
    later_usage: [[AtomicU64; 2]; KINDS - KINDS_8],
}

// A reload opens a segment of layout 8 with these types.
const _: () = assert!(size_of::<Shard>() == 2_944 && size_of::<Global>() == 9_856);

impl Shard {
    /// The number of entries of `kind`, and their bytes with those of their chains.
    #[inline]
    pub fn usage(&self, kind: Kind) -> &[AtomicU64; 2] {
        self.usage.get(kind as usize).unwrap_or_else(|| &self.later_usage[kind as usize - KINDS_8])
    }

    /// The number of all entries.
    #[inline]
    pub fn entries(&self) -> u64 {
        Kind::ALL.map(|kind| self.usage(kind)[0].load(Ordering::Relaxed)).into_iter().fold(0, u64::saturating_add)
    }
}

/// The lock of words that the transactions of all shards write.
#[repr(C)]
pub(crate) struct SharedLock {
    pub mutex: RobustMutex,
    /// Index plus one of the shard whose transaction writes these words.
    pub holder: AtomicU64,
    /// 1 if the last attempt to take it met a paused process.
    pub is_stuck: AtomicU64,
}

/// The free blocks of one part of the arena.
#[repr(C, align(128))]
pub(crate) struct Heap {
    pub lock: SharedLock,
    /// Free granules.
    pub free: AtomicU64,
    /// A bit for each list that has a block.
    pub classes: [AtomicU64; SIZE_CLASSES / 64],
    /// By size class: the first free block.
    pub lists: [AtomicU64; SIZE_CLASSES],
}

/// State common to all shards.
#[repr(C, align(128))]
pub(crate) struct Global {
    pub heaps: [Heap; HEAPS],
    pub ids_lock: SharedLock,
    /// The number of PENDING entries. A killed process may leave it off by one until the next rescan.
    pub pending: AtomicU64,
    /// Layout 8 has its counts by kind here.
    _unused: [AtomicU64; 6 * KINDS_8],
    /// The bytes that this host's writes have taken since a replication pass has begun or was asked for.
    pub unsent_bytes: AtomicU64,
    /// 1 if there is something to report.
    pub has_news: AtomicU64,
    /// When a limit was last evicted, in coarse monotonic milliseconds; 0: never.
    pub limit_evicted_ms: AtomicU64,
    /// The same for the last tombstone of an eviction that was freed before it was sent.
    pub unsent_eviction_ms: AtomicU64,
    /// The same for the last search for expired entries of lasting kinds that found none.
    pub searched_in_vain_ms: AtomicU64,
    /// The stamp of the latest delete whose tombstone was evicted.
    pub forgotten_delete: StampCell,
}

/// The applied ids of one stream.
#[repr(C)]
pub(crate) struct StreamIds {
    pub id: AtomicU64,
    pub last: AtomicU64,
    /// Ids below this one may have been applied under an earlier record of the stream.
    pub first: AtomicU64,
    /// The time of the last use. Written outside of transactions.
    pub used: AtomicU64,
    pub bits: [AtomicU64; (IDS_KEPT / 64) as usize],
}

/// The latest requests of a PHP process's stream.
#[repr(C)]
pub(crate) struct ProcessStreamIds {
    pub id: AtomicU64,
    pub last: AtomicU64,
    /// Which of the last 64 ids were applied. Bit `id % 64` stands for an id.
    pub bits: AtomicU64,
    /// The results of ids below this one are unknown.
    pub first: AtomicU64,
    /// The time of the last use. Written outside of transactions.
    pub used: AtomicU64,
}

/// The table of process streams is set-associative: a stream can use one of this many records.
pub(crate) const PROCESS_STREAM_WAYS: usize = 8;

/// An entry whose reference has been checked. Its words go on as far as the longest key would.
#[derive(Clone, Copy)]
pub(crate) struct EntryRef<'a> {
    pub pair: &'a AtomicU128,
    pub words: &'a [AtomicU64; (ENTRY_HEAD + KEY_MAX + GRANULE) / 8],
}

impl EntryRef<'_> {
    #[inline(always)]
    pub fn meta(self) -> Meta {
        Meta(self.words[1].load(Ordering::Acquire))
    }

    #[inline(always)]
    pub fn shape(self) -> Shape {
        Shape(self.words[SHAPE].load(Ordering::Acquire))
    }

    /// Loads its meta and the start of its key into the processor's cache.
    #[inline(always)]
    pub fn preload(self) -> Self {
        std::hint::black_box(self.words[1].load(Ordering::Relaxed) ^ self.words[KEY + 1].load(Ordering::Relaxed));
        self
    }

    /// The next entry of its bucket; 0: none.
    #[inline(always)]
    pub fn next(self) -> u32 {
        self.words[LINKS].load(Ordering::Acquire) as u32
    }

    /// The first piece of its records and bytes; 0: none.
    #[inline(always)]
    pub fn chain(self) -> u32 {
        (self.words[LINKS].load(Ordering::Acquire) >> 32) as u32
    }

    /// The chain of its key; 0: the entry holds its key.
    pub fn key_chain(self) -> u32 {
        if self.shape().has(Shape::KEY_CHAIN) { self.words[KEY].load(Ordering::Relaxed) as u32 } else { 0 }
    }

    /// Loads the value and the meta separately, so the result may be torn. This costs half as much as loading the pair,
    /// and is good enough as the expected value of a compare-and-swap.
    #[inline(always)]
    pub fn halves(self) -> (i64, Meta) {
        let meta = self.meta();
        (self.words[0].load(Ordering::Acquire) as i64, meta)
    }

    #[inline(always)]
    pub fn incarnation(self) -> Incarnation {
        Incarnation {
            stamp: Stamp::from_bits(self.words[3].load(Ordering::Relaxed)),
            origin: self.words[4].load(Ordering::Relaxed),
        }
    }

    #[inline]
    pub fn stamp(&self) -> Stamp {
        Stamp::from_bits(self.words[STAMP].load(Ordering::Relaxed))
    }

    #[inline]
    pub fn term(&self) -> Term {
        Term::from_bits(self.words[STAMP + 1].load(Ordering::Relaxed))
    }

    /// Writes the key of an entry that is not linked yet.
    pub fn write_key(self, key: Key<'_>) {
        for i in 0..key.full_len().div_ceil(8) {
            self.words[KEY + i].store(key_word(key, i), Ordering::Relaxed);
        }
    }

    /// Whether the entry itself holds `key`. In a race with a writer the answer may be wrong.
    #[inline(always)]
    pub fn key_is(self, key: Key<'_>) -> bool {
        self.key_is_of_shape(key, self.shape())
    }

    /// The same for a caller that has read the entry's shape.
    #[inline(always)]
    pub fn key_is_of_shape(self, key: Key<'_>, shape: Shape) -> bool {
        if key.full_len() > KEY_MAX || !shape.holds_key_like(Shape::of_key(key)) {
            return false;
        }
        let word = |index: usize| self.words[KEY + index].load(Ordering::Relaxed);
        // The words that hold a part of the namespace come first. The others are whole words of the name, and its rest.
        let mixed = key.namespace.len().div_ceil(8);
        if mixed != 0 && !self.has_namespace_words(key.namespace, key.name) {
            return false;
        }
        let (whole, rest) = key.name.get(mixed * 8 - key.namespace.len()..).unwrap_or_default().as_chunks::<8>();
        let words = self.words[KEY + mixed..].iter().map(|word| word.load(Ordering::Relaxed));
        words.zip(whole).all(|(word, bytes)| word == u64::from_le_bytes(*bytes))
            && (rest.is_empty() || word(mixed + whole.len()) == word_of(rest))
    }

    /// Not inlined, so that a key without a namespace has short code and stays in registers.
    #[inline(never)]
    fn has_namespace_words(self, namespace: &[u8], name: &[u8]) -> bool {
        let mut words = self.words[KEY..].iter().take(namespace.len().div_ceil(8)).enumerate();
        words.all(|(index, word)| word.load(Ordering::Relaxed) == key_word(Key { namespace, name }, index))
    }
}

/// Items that lie in a row in the segment. Each one belongs to an [`Area`], which keeps the segment mapped.
pub(crate) struct Slice<T>(NonNull<[T]>);

impl<T> Deref for Slice<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: the layout has these items in the mapping, aligned. T is atomics only, for which any content is valid.
        unsafe { self.0.as_ref() }
    }
}

/// Lays slices out one after the other.
struct Plan {
    base: NonNull<u8>,
    /// The offset of the next slice.
    end: usize,
}

impl Plan {
    fn take<T>(&mut self, len: usize) -> Slice<T> {
        debug_assert!(self.end.is_multiple_of(align_of::<T>()));
        // SAFETY: the slices take a small part of the area, so each one begins within it.
        let first = unsafe { self.base.add(self.end) };
        self.end += len * size_of::<T>();
        Slice(NonNull::slice_from_raw_parts(first.cast(), len))
    }
}

/// The store's part of the segment.
pub(crate) struct Area {
    segment: Arc<Segment>,
    base: NonNull<u8>,
    /// Buckets per shard, minus one.
    pub bucket_mask: u64,
    pub streams: Slice<StreamIds>,
    pub process_streams: Slice<ProcessStreamIds>,
    /// The lengths of these two are powers of two.
    denied: Slice<DeniedCell>,
    closed: Slice<AtomicU64>,
    /// The two parts of the listed locks.
    pub lock_tags: Slice<AtomicU64>,
    pub lock_cells: Slice<LockCell>,
    pub long_letters: Slice<LongLetter>,
    pub sets: [BucketSet; SETS],
    lock_ends: Slice<AtomicU32>,
    /// A bit for each granule of the heaps.
    edges: Slice<AtomicU64>,
    /// The cells of the increment buffer, then the heaps.
    arena: usize,
    arena_len: usize,
    pub buffer_cells: usize,
    /// The reference of the first heap.
    heaps: usize,
    /// Granules of one heap, a multiple of 64.
    pub heap_granules: usize,
}

// SAFETY: its pointers lead into the shared mapping that `segment` keeps; everything there is atomics, process-shared
// locks or data guarded by them.
unsafe impl Send for Area {}
// SAFETY: as above.
unsafe impl Sync for Area {}

impl Area {
    /// Computes the layout, and initialises the memory if this is its first use. Errors: locks that cannot be made.
    pub fn open(segment: Arc<Segment>) -> Result<Self, SetupError> {
        let (base, len) = segment.area();
        let memory = segment.size();
        // One bucket per kilobyte. With more, most would be empty and each used one would cost its own CPU cache miss.
        // A store full of counters has chains of ten entries.
        let per_shard = (memory / 1024 / SHARDS).next_power_of_two().max(GROUP);
        let mut plan = Plan { base, end: BUCKETS + SHARDS * per_shard * 4 };
        let streams = plan.take((memory >> 16).clamp(256, 1024));
        // Every thread of every other host may have a direct connection, and so a stream.
        let process_streams = plan.take(16 * streams.len());
        plan.end = plan.end.next_multiple_of(128);
        let denied = plan.take((memory / 16_384).next_power_of_two());
        let closed = plan.take(2 * denied.len());
        let lock_tags = plan.take((memory >> 19).clamp(8, 512));
        let lock_cells = plan.take(lock_tags.len());
        let long_letters = plan.take((memory >> 23).min(16));
        let groups = SHARDS * per_shard / GROUP;
        let sets = std::array::from_fn(|_| BucketSet { groups: plan.take(groups), summary: plan.take(groups / 64) });
        // At most half of the request ids that an owner remembers, so that it still knows every request in flight.
        let buffer_cells = (memory >> 15).min(IDS_KEPT as usize / 2);
        let buffer_len = buffer_cells * BUFFER_CELL;
        let more_lock_ends = if segment.predates_layout_9() { 0 } else { (memory >> 22) * LOCK_ENDS_MIN };
        let lock_end_count = LOCK_ENDS_MIN + more_lock_ends;
        // A lock-free reader with a stale reference may read the longest entry past the end of the arena.
        let left = len - plan.end - buffer_len - 2 * (ENTRY_HEAD + KEY_MAX) - 4 * more_lock_ends;
        let heap_granules = left / HEAPS / (64 * GRANULE + 8) * 64;
        let edges = plan.take(HEAPS * heap_granules / 64);
        let arena = plan.end.next_multiple_of(128);
        plan.end = len - 4 * lock_end_count;
        let area = Self {
            segment,
            base,
            bucket_mask: per_shard as u64 - 1,
            streams,
            process_streams,
            denied,
            closed,
            lock_tags,
            lock_cells,
            long_letters,
            sets,
            lock_ends: plan.take(lock_end_count),
            edges,
            arena,
            arena_len: buffer_len + HEAPS * heap_granules * GRANULE,
            buffer_cells,
            heaps: (arena + buffer_len) / GRANULE,
            heap_granules,
        };
        let set_up = || {
            let locks = (0..=SIDE_SHARD).map(|index| &area.shard(index).lock);
            for lock in locks.chain((0..=IDS_LOCK).map(|index| &area.shared_lock(index).mutex)) {
                // SAFETY: the memory stays mapped. This runs once, and every process that opens the area waits for it.
                unsafe { lock.init() }?;
            }
            (0..HEAPS).for_each(|heap| area.init_heap(heap));
            Ok(())
        };
        area.segment.area_once(set_up).map_err(|error| SetupError::new("host segment: locks", error))?;
        Ok(area)
    }

    pub fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Marks the segment as damaged and unwinds out of the operation.
    #[cold]
    pub fn damaged(&self, what: &str) -> ! {
        self.segment.damaged(what)
    }

    /// Calls [`Self::damaged`] unless `right` holds.
    #[inline]
    pub fn expect(&self, right: bool, what: &str) {
        if !right {
            self.damaged(what);
        }
    }

    fn at<T>(&self, offset: usize) -> &T {
        debug_assert!(offset.is_multiple_of(align_of::<T>()));
        // SAFETY: every caller's offset was computed from the layout, with an index that was checked against it, or
        // belongs to a checked reference; so it lies in the mapping, aligned. T is atomics and locks only, for which
        // any content is valid.
        unsafe { self.base.add(offset).cast::<T>().as_ref() }
    }

    #[inline]
    pub fn global(&self) -> &Global {
        self.at(0)
    }

    #[inline]
    pub fn table(&self) -> &Table {
        self.segment.table()
    }

    #[inline]
    pub fn annex(&self) -> &Annex {
        self.segment.annex()
    }

    #[inline]
    pub fn tally(&self, kind: Kind) -> &Tally {
        &self.annex().tallies.by_kind[kind as usize]
    }

    #[inline]
    pub fn shard(&self, index: usize) -> &Shard {
        self.at(size_of::<Global>() + index * size_of::<Shard>())
    }

    /// A heap's lock, or [`IDS_LOCK`].
    pub fn shared_lock(&self, index: usize) -> &SharedLock {
        self.global().heaps.get(index).map_or(&self.global().ids_lock, |heap| &heap.lock)
    }

    /// The number of the bucket of `hash`, over all shards.
    #[inline]
    pub fn bucket_of(&self, hash: u64) -> usize {
        (shard_of(hash) as u64 * (self.bucket_mask + 1) + (hash & self.bucket_mask)) as usize
    }

    /// The number of buckets, a power of two.
    pub fn bucket_count(&self) -> usize {
        SHARDS * (self.bucket_mask as usize + 1)
    }

    pub fn shard_of_bucket(&self, bucket: usize) -> usize {
        bucket >> self.bucket_mask.count_ones()
    }

    /// The first entry of a bucket; 0: none.
    #[inline]
    pub fn first_of(&self, bucket: usize) -> u32 {
        let (cell, shift) = self.bucket_at(bucket);
        (cell.load(Ordering::Acquire) >> shift) as u32
    }

    /// The word that holds a bucket, and the bucket's shift in it. A word holds two buckets.
    #[inline]
    pub fn bucket_at(&self, index: usize) -> (&AtomicU64, u32) {
        (self.at(BUCKETS + index / 2 * 8), (index as u32 & 1) * 32)
    }

    /// The cell of the denial cache for `hash`.
    #[inline]
    pub fn denied(&self, hash: u64) -> &DeniedCell {
        &self.denied[hash as usize & (self.denied.len() - 1)]
    }

    /// Until when this host has no allowance for the keys with this `hash`, in coarse monotonic milliseconds.
    pub fn closed_until(&self, hash: u64) -> &AtomicU64 {
        &self.closed[hash as usize & (self.closed.len() - 1)]
    }

    /// The last second in which a lock with this `hash` has ended, if its entry is freed. By the coarse monotonic clock.
    pub fn lock_end(&self, hash: u64) -> &AtomicU32 {
        &self.lock_ends[(hash >> 16) as usize % self.lock_ends.len()]
    }

    /// A cell of the increment buffer; `None`: the index leads out of the arena.
    #[inline]
    pub fn buffer_cell(&self, index: usize) -> Option<EntryRef<'_>> {
        self.entry(((self.arena + index * BUFFER_CELL) / GRANULE) as u32)
    }

    /// The reference of a heap's first granule.
    pub fn heap_start(&self, heap: usize) -> u32 {
        (self.heaps + heap * self.heap_granules) as u32
    }

    /// The heap that holds all of this block.
    pub fn heap_of(&self, reference: u32, granules: usize) -> usize {
        let at = (reference as usize).wrapping_sub(self.heaps);
        let heap = at / self.heap_granules;
        let fits = heap < HEAPS && granules != 0 && at % self.heap_granules + granules <= self.heap_granules;
        self.expect(fits, "a block outside its heap");
        heap
    }

    /// The word and the bit that say whether this granule of a heap is the first or the last of a free block.
    pub fn edge(&self, reference: u32) -> (&AtomicU64, u64) {
        let at = (reference as usize).wrapping_sub(self.heaps);
        let word = self.edges.get(at / 64).unwrap_or_else(|| self.damaged("a block outside its heap"));
        (word, 1 << (at % 64))
    }

    /// The bytes that entries and chains can take.
    pub fn capacity(&self) -> u64 {
        (HEAPS * self.heap_granules * GRANULE) as u64
    }

    /// Whether `reference` points into the arena at all.
    #[inline]
    fn in_arena(&self, reference: u32) -> bool {
        (reference as usize * 16).wrapping_sub(self.arena) < self.arena_len
    }

    /// An upper bound on the number of blocks.
    pub fn blocks_max(&self) -> usize {
        self.arena_len / GRANULE
    }

    /// Word `index` of the object at `reference`. Words 0 and 1 of an entry must be written only through its pair.
    #[inline]
    pub fn word(&self, reference: u32, index: usize) -> &AtomicU64 {
        &self.checked_entry(reference).words[index]
    }

    /// The entry at `reference`; `None`: that is not in the arena.
    #[inline(always)]
    pub fn entry(&self, reference: u32) -> Option<EntryRef<'_>> {
        // The room after the arena holds the longest entry.
        let offset = reference as usize * 16;
        self.in_arena(reference).then(|| EntryRef { pair: self.at(offset), words: self.at(offset) })
    }

    /// Like [`Self::entry`], for a reference that must be in the arena.
    #[inline]
    pub fn checked_entry(&self, reference: u32) -> EntryRef<'_> {
        self.entry(reference).unwrap_or_else(|| self.damaged("a reference out of range"))
    }

    /// A word by its offset, as the journal has it.
    #[inline]
    pub fn word_at(&self, offset: usize) -> &AtomicU64 {
        self.expect(offset < self.arena + self.arena_len, "a journal");
        self.at(offset)
    }

    /// A pair by its offset.
    pub fn pair_at(&self, offset: usize) -> &AtomicU128 {
        self.expect(offset < self.arena + self.arena_len && offset.is_multiple_of(16), "a journal");
        self.at(offset)
    }

    pub fn offset_of(&self, word: &AtomicU64) -> usize {
        word as *const AtomicU64 as usize - self.base.as_ptr() as usize
    }

    /// Copies `data` into the object at `reference`, at byte offset `at` (a multiple of 8), and pads the last word with
    /// zeros. No entry links to the object yet, but a lock-free reader may hold a stale reference. So the writes are
    /// atomic.
    pub fn write(&self, reference: u32, at: usize, data: &[u8]) {
        self.expect_bytes(reference, at + data.len());
        debug_assert!(at.is_multiple_of(8));
        let word_at = |i: usize| self.at::<AtomicU64>(reference as usize * 16 + at + i * 8);
        let (words, rest) = data.as_chunks();
        for (i, word) in words.iter().enumerate() {
            word_at(i).store(u64::from_le_bytes(*word), Ordering::Relaxed);
        }
        if !rest.is_empty() {
            word_at(words.len()).store(word_of(rest), Ordering::Relaxed);
        }
    }

    /// Appends the `len` bytes of a piece.
    pub fn read(&self, piece: u32, len: usize, out: &mut Vec<u8>) {
        self.expect_bytes(piece, PIECE_HEAD + len);
        // SAFETY: the bytes lie in the arena. This thread holds the shard's lock, so no other thread writes the piece.
        let data = unsafe { std::slice::from_raw_parts(self.base.add(piece as usize * 16 + PIECE_HEAD).as_ptr(), len) };
        out.extend_from_slice(data);
    }

    /// Ends the operation unless this many bytes from `reference` on are in the arena.
    fn expect_bytes(&self, reference: u32, len: usize) {
        let fits = self.in_arena(reference) && reference as usize * GRANULE - self.arena + len <= self.arena_len;
        self.expect(fits, "an object is longer than the arena");
    }

    /// Replaces `out` with the entry's key, namespace first, and returns that key.
    pub fn read_key<'b>(&self, reference: u32, out: &'b mut Vec<u8>) -> Key<'b> {
        let entry = self.checked_entry(reference);
        let shape = entry.shape();
        let len = shape.key_len();
        self.expect(len <= KEY_MAX && shape.namespace_len() <= len, "a key's length");
        out.clear();
        if shape.has(Shape::KEY_CHAIN) {
            self.read_chain(entry.key_chain(), len, out);
            self.expect(out.len() == len, "a key's length");
        } else {
            let words = &entry.words[KEY..KEY + len.div_ceil(8)];
            words.iter().for_each(|word| out.extend_from_slice(&word.load(Ordering::Relaxed).to_le_bytes()));
            out.truncate(len);
        }
        let (namespace, name) = out.split_at(shape.namespace_len());
        Key { namespace, name }
    }

    /// The key of an entry. `bytes` is scratch space. `None`: its lengths break a limit.
    pub fn key_buf(&self, reference: u32, bytes: &mut Vec<u8>) -> Option<KeyBuf> {
        let namespace_len = self.read_key(reference, bytes).namespace.len();
        KeyBuf::from_parts(bytes, namespace_len)
    }

    /// The keyed hash: shard in the top 6 bits, bucket in the low ones. The entry's meta has the top 17.
    #[inline(always)]
    pub fn hash(&self, key: Key<'_>) -> u64 {
        let mut seed = self.segment.hash_seed();
        if !key.namespace.is_empty() {
            seed = seed_of_namespace(key.namespace, seed);
        }
        xxhash_rust::xxh3::xxh3_64_with_seed(key.name, seed)
    }
}

/// Not inlined, so that a key without a namespace has short code.
#[inline(never)]
fn seed_of_namespace(namespace: &[u8], seed: u64) -> u64 {
    // A ledger has the hash of its counter, so one lock guards both.
    let namespace = match namespace {
        [LEDGER_PREFIX] => return seed,
        [LEDGER_PREFIX, rest @ ..] | rest => rest,
    };
    seed ^ (xxhash_rust::xxh3::xxh3_64_with_seed(namespace, !seed) | 1)
}

/// The shard of a hash.
#[inline]
pub(crate) fn shard_of(hash: u64) -> usize {
    (hash >> 58) as usize
}

/// Up to eight bytes as a word, padded with zeros.
#[inline]
fn word_of(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    // A memcpy would cost more than the rest of a lock-free increment. The loads overlap, but a byte that is read twice
    // lands in the same position.
    if let Some(whole) = bytes.first_chunk::<8>() {
        u64::from_le_bytes(*whole)
    } else if let (Some(first), Some(last)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        u64::from(u32::from_le_bytes(*first)) | u64::from(u32::from_le_bytes(*last)) << ((len - 4) * 8)
    } else if len > 0 {
        u64::from(bytes[0]) | u64::from(bytes[len / 2]) << (len / 2 * 8) | u64::from(bytes[len - 1]) << ((len - 1) * 8)
    } else {
        0
    }
}

/// Word `index` of the concatenated namespace and name, padded with zeros.
#[inline]
fn key_word(key: Key<'_>, index: usize) -> u64 {
    let (namespace, name, at) = (key.namespace, key.name, index * 8);
    if at >= namespace.len() {
        word_of(&name[at - namespace.len()..])
    } else if at + 8 <= namespace.len() {
        word_of(&namespace[at..])
    } else {
        let head = namespace.len() - at;
        word_of(&namespace[at..]) | word_of(&name[..name.len().min(8 - head)]) << (head * 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_words_are_namespace_and_name_in_a_row() {
        let bytes: Vec<u8> = (1..=40).collect();
        for split in 0..=20 {
            for len in split + 1..=40 {
                let key = Key { namespace: &bytes[..split], name: &bytes[split..len] };
                let mut row = Vec::new();
                (0..len.div_ceil(8)).for_each(|i| row.extend(key_word(key, i).to_le_bytes()));
                assert_eq!(row[..len], bytes[..len]);
                assert!(row[len..].iter().all(|byte| *byte == 0));
            }
        }
    }
}
