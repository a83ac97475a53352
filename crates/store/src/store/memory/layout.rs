//! Defines the layout of the store's part of the segment. All access goes through [`Area`].
//!
//! All shared words are atomics. The {value, meta} pair of an entry is only ever changed as 16 bytes.
//!
//! Every process of the host can write here, so references and lengths are checked before use. A reference out of
//! bounds, an endless list or an impossible state marks the segment as damaged and unwinds out of the operation (see
//! [`crate::segment::damage`]). Without unwinding, every step of every operation would have to handle that error. The
//! lock-free path follows references only within the pages, where at worst it reads a wrong number.

use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use portable_atomic::AtomicU128;

pub(crate) use super::bitfields::{Meta, PageState, Shape, pair, unpair};
use crate::error::SetupError;
use crate::record::{Incarnation, Key};
use crate::segment::Segment;
use crate::segment::mutex::RobustMutex;
use crate::store::ops::denied::DeniedCell as Denied;

/// Shards that hold keys.
pub(crate) const SHARDS: usize = 64;
/// A shard without keys. Its lock and journal serve transactions that change only applied request ids.
pub(crate) const SIDE_SHARD: usize = SHARDS;
/// Word writes that one transaction may have.
pub(crate) const JOURNAL_LEN: usize = 160;
/// Ids remembered per stream.
pub(crate) const IDS_KEPT: u64 = 4096;

/// Sizes of entries: 64 bytes plus a key of up to 16, 32, 48, 64, 96, 128, ... bytes. A page of entries keeps its class
/// for ever, because a stalled compare-and-swap on a counter must never hit other data.
const ENTRY_SIZES: [usize; 11] = [80, 96, 112, 128, 160, 192, 256, 384, 512, 768, 1168];
/// Sizes of the pieces of a chain (values, share lists). Empty pages of these go back to the pool.
const PIECE_SIZES: [usize; 9] = [64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384];
pub(crate) const ENTRY_CLASSES: usize = ENTRY_SIZES.len();
pub(crate) const CLASSES: usize = ENTRY_CLASSES + PIECE_SIZES.len();

/// Bytes before an entry's key.
pub(crate) const ENTRY_HEAD: usize = 64;
/// Longest key with its namespace.
const KEY_MAX: usize = ENTRY_SIZES[ENTRY_CLASSES - 1] - ENTRY_HEAD;
/// Bytes before a piece's data: next piece (low 32 bits) and length (high).
pub(crate) const PIECE_HEAD: usize = 8;

/// Size in bytes of the objects of `class`.
pub(crate) fn class_size(class: usize) -> usize {
    if class < ENTRY_CLASSES { ENTRY_SIZES[class] } else { PIECE_SIZES[class - ENTRY_CLASSES] }
}

/// The class of an entry whose key (with namespace) has `key_len` bytes.
pub(crate) fn entry_class(key_len: usize) -> usize {
    let size = ENTRY_HEAD + key_len;
    ENTRY_SIZES.iter().position(|have| *have >= size).unwrap_or(ENTRY_CLASSES - 1)
}

/// One shard's bookkeeping. Zero is the initial value of everything but the lock.
#[repr(C, align(128))]
pub(crate) struct Shard {
    pub lock: RobustMutex,
    /// A sequence lock: odd while chains change. A lock-free miss is valid only if this is even and unchanged.
    pub seq: AtomicU64,
    /// The number of word writes in a committed transaction that may not be fully applied yet.
    pub committed: AtomicU64,
    /// Reference of the counter whose meta has CLAIMED set.
    pub pinned: AtomicU64,
    /// A chain under construction, not yet linked to an entry.
    pub building: AtomicU64,
    /// An unlinked chain that is being freed.
    pub freeing: AtomicU64,
    /// The numbers of live entries, of live entries with bytes (not placeholders), and of tombstones.
    pub live: AtomicU64,
    pub live_bytes: AtomicU64,
    pub tombstones: AtomicU64,
    /// Bytes of allocated objects.
    pub used: AtomicU64,
    /// Per class the first page with room (index plus one).
    pub classes: [AtomicU64; CLASSES],
    /// {offset with tag bits, word}
    pub journal: [[AtomicU64; 2]; JOURNAL_LEN],
}

/// State common to all shards. Transactions write it under `lock`, from the journal of the shard that `holder` names.
#[repr(C, align(128))]
pub(crate) struct Global {
    pub lock: RobustMutex,
    /// Index plus one of the shard whose transaction writes these words.
    pub holder: AtomicU64,
    /// First free page plus one (low 32 bits) and the first never used one (high 32 bits).
    pub pool: AtomicU64,
    /// Pages in the pool, never used ones included.
    pub pages_free: AtomicU64,
    /// The number of PENDING entries. A killed process may leave it off by one until the next rescan.
    pub pending: AtomicU64,
    /// The CLOCK hand: the page at which eviction continues.
    pub hand: AtomicU64,
}

/// The applied ids of one stream.
#[repr(C)]
pub(crate) struct StreamIds {
    pub id: AtomicU64,
    pub last: AtomicU64,
    /// The time of the last use. Written outside of transactions.
    pub used: AtomicU64,
    pub bits: [AtomicU64; (IDS_KEPT / 64) as usize],
}

/// The latest requests of a PHP process's stream.
#[repr(C)]
pub(crate) struct ProcessStreamIds {
    pub id: AtomicU64,
    pub last: AtomicU64,
    /// Which of the last 64 ids were applied. The lowest bit stands for `last`.
    pub bits: AtomicU64,
    /// The results of ids below this one are unknown.
    pub first: AtomicU64,
    /// The time of the last use. Written outside of transactions.
    pub used: AtomicU64,
}

/// The table of process streams is set-associative: a stream can use one of this many records.
pub(crate) const PROCESS_STREAM_WAYS: usize = 8;

/// A page's bookkeeping.
///
/// - `state`: first free object plus one (16 bits), objects ever used, or "carved" (16), objects allocated (16), class
///   (8), shard plus one (8).
/// - `links`: previous and next page with room in its class, or next free page (index plus one, 32 bits each).
#[repr(C)]
pub(crate) struct Page {
    pub state: AtomicU64,
    pub links: AtomicU64,
}

/// An entry whose reference has been checked. Its words go on as far as the longest key would.
#[derive(Clone, Copy)]
pub(crate) struct EntryRef<'a> {
    pub pair: &'a AtomicU128,
    pub words: &'a [AtomicU64; (ENTRY_HEAD + KEY_MAX) / 8],
}

impl EntryRef<'_> {
    #[inline(always)]
    pub fn meta(self) -> Meta {
        Meta(self.words[1].load(Ordering::Acquire))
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
        Incarnation { stamp: self.words[3].load(Ordering::Relaxed), origin: self.words[4].load(Ordering::Relaxed) }
    }

    /// Whether its key is `key`. In a race with a writer the answer may be wrong; the meta's revision shows that.
    #[inline(always)]
    pub fn key_is(self, key: Key<'_>) -> bool {
        let len = key.namespace.len() + key.name.len();
        let shape = Shape::decode(self.words[7].load(Ordering::Acquire));
        if shape.key_len as usize != len || shape.namespace_len as usize != key.namespace.len() || len > KEY_MAX {
            return false;
        }
        let word = |index: usize| self.words[ENTRY_HEAD / 8 + index].load(Ordering::Relaxed);
        // The words that hold a part of the namespace come first. The others are whole words of the name, and its rest.
        let mixed = key.namespace.len().div_ceil(8);
        if mixed != 0 && !(0..mixed).all(|index| word(index) == key_word(key, index)) {
            return false;
        }
        let (whole, rest) = key.name.get(mixed * 8 - key.namespace.len()..).unwrap_or_default().as_chunks::<8>();
        let words = self.words[ENTRY_HEAD / 8 + mixed..].iter().map(|word| word.load(Ordering::Relaxed));
        words.zip(whole).all(|(word, bytes)| word == u64::from_le_bytes(*bytes))
            && (rest.is_empty() || word(mixed + whole.len()) == word_of(rest))
    }
}

/// The store's part of the segment.
pub(crate) struct Area {
    segment: Arc<Segment>,
    base: NonNull<u8>,
    shards: usize,
    buckets: usize,
    /// Buckets per shard, minus one.
    pub bucket_mask: u64,
    streams: usize,
    pub stream_count: usize,
    process_streams: usize,
    pub process_stream_count: usize,
    denied: usize,
    denied_mask: u64,
    pages: usize,
    pub page_count: usize,
    hints: usize,
    pub hint_words: usize,
    summary: usize,
    arena: usize,
    arena_len: usize,
    pub page_shift: u32,
}

// SAFETY: `base` points into the shared mapping that `segment` keeps; everything there is atomics, process-shared locks
// or data guarded by them.
unsafe impl Send for Area {}
// SAFETY: as above.
unsafe impl Sync for Area {}

impl Area {
    /// Computes the layout, and initialises the memory if this is its first use. Errors: locks that cannot be made.
    pub fn open(segment: Arc<Segment>) -> Result<Self, SetupError> {
        let (base, len) = segment.area();
        let memory = segment.size();
        let page_shift: u32 = if memory < 16 << 20 { 12 } else { 14 };
        let page = 1_usize << page_shift;
        let shards = size_of::<Global>().next_multiple_of(128);
        let buckets = (shards + (SHARDS + 1) * size_of::<Shard>()).next_multiple_of(128);
        // One bucket per kilobyte. With more, most would be empty and each used one would cost its own CPU cache miss.
        // A store full of counters has chains of ten entries.
        let per_shard = (memory / 1024 / SHARDS).next_power_of_two();
        let streams = buckets + SHARDS * per_shard * 4;
        let stream_count = if memory < 16 << 20 { 256 } else { 1024 };
        let process_streams = streams + stream_count * size_of::<StreamIds>();
        // Every thread of every other host may have a direct connection, and so a stream.
        let process_stream_count = 16 * stream_count;
        let denied = (process_streams + process_stream_count * size_of::<ProcessStreamIds>()).next_multiple_of(128);
        let denied_count = (memory / 16_384).next_power_of_two();
        let pages = denied + denied_count * size_of::<Denied>();
        // Each page needs its own size, its bookkeeping and a hint bit. Three pages are set aside for rounding.
        let page_count = ((len - pages) / (page + size_of::<Page>() + 1)).saturating_sub(3);
        let hint_words = page_count.div_ceil(64);
        let hints = pages + page_count * size_of::<Page>();
        let summary = hints + hint_words * 8;
        let arena = (summary + hint_words.div_ceil(64) * 8).next_multiple_of(page);
        // One spare page follows: a lock-free reader with a stale reference may read past the end of the last page.
        assert!(arena + (page_count + 1) * page <= len, "layout fits");
        let area = Self {
            segment,
            base,
            shards,
            buckets,
            bucket_mask: per_shard as u64 - 1,
            streams,
            stream_count,
            process_streams,
            process_stream_count,
            denied,
            denied_mask: denied_count as u64 - 1,
            pages,
            page_count,
            hints,
            hint_words,
            summary,
            arena,
            arena_len: page_count * page,
            page_shift,
        };
        let fail = |error: &dyn std::fmt::Display| SetupError::new("host segment: locks", error);
        area.segment.area_once(
            || {
                let locks = (0..=SIDE_SHARD).map(|index| &area.shard(index).lock).chain([&area.global().lock]);
                for lock in locks {
                    // SAFETY: the memory stays mapped. This runs once, and every process that opens the area waits for
                    // it.
                    unsafe { lock.init() }.map_err(|error| fail(&error))?;
                }
                area.global().pages_free.store(area.page_count as u64, Ordering::Release);
                Ok(())
            },
            || fail(&"another process is stopped while setting up"),
        )?;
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
    pub fn shard(&self, index: usize) -> &Shard {
        self.at(self.shards + index * size_of::<Shard>())
    }

    /// The word that holds the bucket of `hash`, and the bucket's shift in it. A word holds two buckets.
    #[inline]
    pub fn bucket(&self, hash: u64) -> (&AtomicU64, u32) {
        let index = shard_of(hash) as u64 * (self.bucket_mask + 1) + (hash & self.bucket_mask);
        self.bucket_at(index as usize)
    }

    /// Bucket by number over all shards.
    pub fn bucket_at(&self, index: usize) -> (&AtomicU64, u32) {
        (self.at(self.buckets + index / 2 * 8), (index as u32 & 1) * 32)
    }

    pub fn stream(&self, index: usize) -> &StreamIds {
        self.at(self.streams + index * size_of::<StreamIds>())
    }

    pub fn process_stream(&self, index: usize) -> &ProcessStreamIds {
        self.at(self.process_streams + index * size_of::<ProcessStreamIds>())
    }

    /// The cell of the denial cache for `hash`.
    #[inline]
    pub fn denied(&self, hash: u64) -> &Denied {
        self.at(self.denied + (hash & self.denied_mask) as usize * size_of::<Denied>())
    }

    pub fn page(&self, index: usize) -> &Page {
        self.expect(index < self.page_count, "a page number out of range");
        self.at(self.pages + index * size_of::<Page>())
    }

    /// Converts a list link (index plus one) to a page index. Link 0 gives an index that [`Area::page`] rejects.
    pub fn listed(&self, link: u32) -> usize {
        (link as usize).wrapping_sub(1)
    }

    pub fn page_state(&self, index: usize) -> PageState {
        self.state_of(self.page(index).state.load(Ordering::Acquire))
    }

    /// Decodes and checks a page's state word.
    pub fn state_of(&self, word: u64) -> PageState {
        let state = PageState::decode(word);
        let fits = (state.class as usize) < CLASSES
            && state.shard as usize <= SHARDS
            && state.carved as usize * class_size(state.class as usize) <= self.page_size()
            && state.free <= state.carved
            && state.used <= state.carved;
        self.expect(fits, "a page's state");
        state
    }

    pub fn hint(&self, word: usize) -> &AtomicU64 {
        self.at(self.hints + word * 8)
    }

    pub fn summary(&self, word: usize) -> &AtomicU64 {
        self.at(self.summary + word * 8)
    }

    pub fn page_size(&self) -> usize {
        1 << self.page_shift
    }

    /// Objects of `class` that a page holds.
    pub fn page_capacity(&self, class: usize) -> usize {
        self.page_size() / class_size(class)
    }

    /// The reference of an object.
    pub fn reference(&self, page: usize, class: usize, index: usize) -> u32 {
        ((self.arena + (page << self.page_shift) + index * class_size(class)) / 16) as u32
    }

    /// Page and index of an object.
    pub fn locate(&self, reference: u32) -> (usize, usize) {
        let page = self.page_of(reference);
        let offset = reference as usize * 16 - self.arena;
        let class = self.page_state(page).class as usize;
        (page, (offset & (self.page_size() - 1)) / class_size(class))
    }

    pub fn page_of(&self, reference: u32) -> usize {
        self.expect(self.in_arena(reference), "a reference out of range");
        (reference as usize * 16 - self.arena) >> self.page_shift
    }

    /// Whether `reference` points into the arena at all.
    #[inline]
    pub fn in_arena(&self, reference: u32) -> bool {
        (reference as usize * 16).wrapping_sub(self.arena) < self.arena_len
    }

    /// An upper bound on the number of entries.
    pub fn entries_max(&self) -> usize {
        self.arena_len / ENTRY_SIZES[0]
    }

    /// The largest class of pieces of this page size.
    pub fn piece_class_max(&self) -> usize {
        ENTRY_CLASSES + PIECE_SIZES.iter().position(|size| *size == self.page_size()).unwrap_or(0)
    }

    /// The smallest class of pieces that takes `len` bytes of data, or the largest there is.
    pub fn piece_class(&self, len: usize) -> usize {
        let fits = PIECE_SIZES.iter().position(|size| size - PIECE_HEAD >= len).unwrap_or(PIECE_SIZES.len());
        (ENTRY_CLASSES + fits).min(self.piece_class_max())
    }

    /// Word `index` of the object at `reference`. Words 0 and 1 of an entry must be written only through its pair.
    #[inline]
    pub fn word(&self, reference: u32, index: usize) -> &AtomicU64 {
        self.expect(self.in_arena(reference), "a reference out of range");
        self.word_of(reference, index)
    }

    /// Like [`Self::word`], for a reference that is known to be in the arena.
    #[inline]
    fn word_of(&self, reference: u32, index: usize) -> &AtomicU64 {
        debug_assert!(self.in_arena(reference) && index * 8 < ENTRY_HEAD + KEY_MAX);
        self.at(reference as usize * 16 + index * 8)
    }

    #[inline]
    pub fn pair(&self, reference: u32) -> &AtomicU128 {
        self.expect(self.in_arena(reference), "a reference out of range");
        self.at(reference as usize * 16)
    }

    /// The entry at `reference`; `None`: that is not in the arena.
    #[inline(always)]
    pub fn entry(&self, reference: u32) -> Option<EntryRef<'_>> {
        // The spare page after the arena holds the longest entry.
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
        for (i, word) in data.chunks(8).enumerate() {
            self.at::<AtomicU64>(reference as usize * 16 + at + i * 8).store(word_of(word), Ordering::Relaxed);
        }
    }

    /// Fills `out` from the object at `reference`, from byte offset `at`. In a race with a writer the words may be
    /// garbage. `false`: they are not in the arena.
    #[inline]
    pub fn read_words(&self, reference: u32, at: usize, out: &mut [MaybeUninit<u64>]) -> bool {
        let start = reference as usize * 16 + at;
        let fits = self.in_arena(reference) && start - self.arena + size_of_val(out) <= self.arena_len;
        if fits {
            for (i, word) in out.iter_mut().enumerate() {
                word.write(self.at::<AtomicU64>(start + i * 8).load(Ordering::Relaxed));
            }
        }
        fits
    }

    /// Appends `len` bytes of the object at `reference`, `at` bytes into it.
    pub fn read(&self, reference: u32, at: usize, len: usize, out: &mut Vec<u8>) {
        self.expect_bytes(reference, at + len);
        // SAFETY: the bytes lie in the arena. This thread holds the shard's lock, so no other thread writes the piece.
        let data = unsafe {
            std::slice::from_raw_parts(self.base.add(reference as usize * 16 + at).as_ptr().cast_const(), len)
        };
        out.extend_from_slice(data);
    }

    /// Ends the operation unless this many bytes from `reference` on are in one page.
    fn expect_bytes(&self, reference: u32, len: usize) {
        let offset = (reference as usize * 16).wrapping_sub(self.arena);
        let fits = self.in_arena(reference) && (offset & (self.page_size() - 1)) + len <= self.page_size();
        self.expect(fits, "an object is longer than its page");
    }

    /// Writes the key of an entry that is not linked yet.
    pub fn write_key(&self, reference: u32, key: Key<'_>) {
        for i in 0..(key.namespace.len() + key.name.len()).div_ceil(8) {
            self.word(reference, 8 + i).store(key_word(key, i), Ordering::Relaxed);
        }
    }

    /// The entry's key, namespace first, and the length of the namespace.
    pub fn read_key(&self, reference: u32, out: &mut Vec<u8>) -> usize {
        let shape = Shape::decode(self.word(reference, 7).load(Ordering::Acquire));
        let len = shape.key_len as usize;
        self.expect(len <= KEY_MAX && shape.namespace_len as usize <= len, "a key's length");
        out.clear();
        for i in 0..len.div_ceil(8) {
            let word = self.word_of(reference, 8 + i).load(Ordering::Relaxed).to_le_bytes();
            out.extend_from_slice(&word[..(len - i * 8).min(8)]);
        }
        shape.namespace_len as usize
    }

    pub fn incarnation(&self, reference: u32) -> Incarnation {
        self.checked_entry(reference).incarnation()
    }

    /// The keyed hash: shard in the top 6 bits, bucket in the low ones, 32 bits between them in the entry.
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
    seed ^ (xxhash_rust::xxh3::xxh3_64_with_seed(namespace, !seed) | 1)
}

/// The shard of a hash.
#[inline]
pub(crate) fn shard_of(hash: u64) -> usize {
    (hash >> 58) as usize
}

/// The part of the hash that entries hold.
#[inline]
pub(crate) const fn tag_of(hash: u64) -> u32 {
    (hash >> 26) as u32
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
