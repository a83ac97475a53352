//! Reads the entries of a segment of releases 0.1.0 and 0.2.0, so that a reload can move them into a new one.
//!
//! The header of such a segment is that of today. Its store has slabs, and entries with other fields. This reader
//! changes nothing but the locks: it reads through the journal of a killed process instead of applying it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use super::saved::SavedEntry;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Incarnation, KeyBuf, Row, Stamp, Term};
use crate::segment::Segment;
use crate::segment::mutex::RobustMutex;
use crate::store::memory::bitfields::split;
use crate::store::memory::item::{Form, Item, SHARES_MAX, decode_rows, read_rows};
use crate::store::memory::layout::{Meta, SHARDS};
use crate::store::ops::kinds::Write;

/// How long the reader waits for a shard that a script holds, in milliseconds. Then it reads without the lock.
const LOCK_MS: u64 = 1_000;

/// The flags of an entry's meta. Its expiry lies below them.
const LIVE: u64 = 1 << 40;
const COUNTER: u64 = 1 << 41;
const PLACEHOLDER: u64 = 1 << 43;
const PENDING: u64 = 1 << 45;
const OWN: u64 = 1 << 46;
/// The flags of its shape. Its chain and the lengths of its key lie below them.
const DIVERGED: u64 = 1 << 56;
const SHORTENED: u64 = 1 << 58;
const USED: u64 = 1 << 59;

/// The bytes of the store's lock and counters, which lie before its shards.
const GLOBAL_BYTES: usize = 128;

#[repr(C, align(128))]
struct Shard {
    lock: RobustMutex,
    _seq: AtomicU64,
    committed: AtomicU64,
    _lists: [AtomicU64; 6],
    used: AtomicU64,
    _classes: [AtomicU64; 20],
    journal: [[AtomicU64; 2]; 160],
}

/// The memory of the store, as it is when one shard's committed transaction is applied.
struct Reader<'a> {
    segment: &'a Segment,
    /// See [`export_layout_7`].
    times: (u64, Stamp),
    words: &'a [AtomicU64],
    /// The words of that transaction, by their index.
    journal: BTreeMap<usize, u64>,
    /// How many more words it may read. A damaged list has no end otherwise.
    left: usize,
}

impl Reader<'_> {
    fn word(&mut self, index: usize) -> Result<u64, Refusal> {
        self.left = self.left.checked_sub(1).ok_or(Refusal::Damaged)?;
        let stored = self.words.get(index).ok_or(Refusal::Damaged)?.load(Ordering::Acquire);
        Ok(self.journal.get(&index).copied().unwrap_or(stored))
    }

    fn bytes(&mut self, first: usize, len: usize) -> Result<Vec<u8>, Refusal> {
        let mut bytes = Vec::new();
        for index in first..first + len.div_ceil(8) {
            bytes.extend(self.word(index)?.to_le_bytes());
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    /// Passes the entry at `reference` to `each`, and returns the next entry of its bucket.
    fn export(&mut self, reference: u32, each: &mut dyn FnMut(&SavedEntry<'_>)) -> Result<u32, Refusal> {
        let first = reference as usize * 2;
        let mut head = [0; 8];
        for (index, word) in head.iter_mut().enumerate() {
            *word = self.word(first + index)?;
        }
        let [value, meta, link, began, origin, stamp, term, shape] = head;
        let key = self.bytes(first + 8, usize::from((shape >> 32) as u16))?;
        let key = KeyBuf::from_parts(&key, usize::from((shape >> 48) as u8)).ok_or(Refusal::Damaged)?;
        let mut content = Vec::new();
        let mut piece = shape as u32;
        while piece != 0 {
            let (next, len) = split(self.word(piece as usize * 2)?);
            content.extend(self.bytes(piece as usize * 2 + 1, len as usize)?);
            piece = next;
        }
        let (len, records) = split(value);
        let form = match meta {
            _ if meta & LIVE == 0 => Form::Tombstone,
            _ if meta & COUNTER != 0 => Form::Counter,
            _ if meta & PLACEHOLDER != 0 => Form::Placeholder(len),
            _ => Form::Bytes(len),
        };
        let records = if form.len().is_some() { records as usize } else { SHARES_MAX };
        let bytes = match form {
            Form::Bytes(_) => {
                content.get(records * Row::LEN..).filter(|it| it.len() == len as usize).ok_or(Refusal::Damaged)?
            }
            _ => &[],
        };
        let incarnation = Incarnation { stamp: Stamp::from_bits(began), origin };
        let own = (meta & OWN != 0 && form.len().is_none()).then_some(value as i64);
        let me = self.segment.origin();
        let (diverged, shares) = read_rows(decode_rows(&content, records).collect(), incarnation, me, own);
        let item = Item {
            form,
            kind: match form {
                Form::Counter => Kind::Counter,
                Form::Tombstone => Kind::Tombstone,
                _ if shape & USED != 0 => Kind::Session,
                _ => Kind::of_write(Write::Set, None, bytes),
            },
            uses: 0,
            flags: if meta & PENDING != 0 { Meta::PENDING } else { 0 },
            diverged: (shape & DIVERGED != 0).then_some(diverged),
            expires_at: meta & (LIVE - 1),
            incarnation,
            stamp: Stamp::from_bits(stamp),
            term: Term::from_bits(term),
            shares,
        };
        let shortened = shape & SHORTENED != 0 && self.segment.table().has_had_node();
        SavedEntry::of(me, key.as_key(), item, bytes, shortened, self.times).inspect(each);
        Ok(link as u32)
    }
}

/// Passes the entries of one shard of `segment`, which has layout 7, to `each`, and returns the next shard. TTLs
/// count from the first of the `times`, and own shares are read at the second. Error: Damaged.
pub(crate) fn export_layout_7(
    segment: &Segment,
    index: usize,
    times: (u64, Stamp),
    each: &mut dyn FnMut(&SavedEntry<'_>),
) -> Result<Option<usize>, Refusal> {
    assert!(index < SHARDS);
    let next = (index + 1 < SHARDS).then_some(index + 1);
    let (base, len) = segment.area();
    let shard_at = |index: usize| GLOBAL_BYTES + index * size_of::<Shard>();
    // SAFETY: the area is mapped and aligned, and far longer than the shards. Any content is valid for these types.
    let (words, shard) = unsafe {
        let words = std::slice::from_raw_parts(base.cast::<AtomicU64>().as_ptr(), len / 8);
        (words, base.add(shard_at(index)).cast::<Shard>().as_ref())
    };
    let _guard = shard.lock.lock_timeout(LOCK_MS);
    let writes = shard.journal.iter().take(shard.committed.load(Ordering::Acquire) as usize);
    let journal: BTreeMap<usize, u64> = writes
        .map(|[offset, word]| (offset.load(Ordering::Relaxed) as usize / 8, word.load(Ordering::Relaxed)))
        .collect();
    if journal.is_empty() && shard.used.load(Ordering::Relaxed) == 0 {
        return Ok(next);
    }
    let mut reader = Reader { segment, times, words, journal, left: words.len() };
    let per_shard = (segment.size() / 1024 / SHARDS).next_power_of_two();
    for bucket in index * per_shard..(index + 1) * per_shard {
        let mut reference = (reader.word(shard_at(SHARDS + 1) / 8 + bucket / 2)? >> (bucket % 2 * 32)) as u32;
        while reference != 0 {
            reference = reader.export(reference, each)?;
        }
    }
    Ok(next)
}
