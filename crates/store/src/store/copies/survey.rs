//! Finds the entries in which two hosts may differ before a takeover. See `docs/design/takeover.md`.
//!
//! A *survey* has a digest for each *cell*, a sixteenth of a slot. Unlike the digests of anti-entropy, these
//! cover tombstones and each share. Its [`Mark`] tells which entries have changed since it began.

use std::sync::atomic::Ordering;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::Refusal;
use crate::placement::{self, SLOTS};
use crate::record::{Body, Key, KeyBuf, Shares, State, Term};
use crate::store::Store;
use crate::store::memory::buckets::{Found, cursor_at, resume};
use crate::store::memory::item::Form;
use crate::store::memory::layout::{Meta, SHARDS};
use crate::store::memory::shard::Locked;

/// The cells of a slot are the bits of a `u16`.
pub const CELLS_PER_SLOT: usize = u16::BITS as usize;

/// About so many entries does one step of a walk look at.
const ENTRIES_PER_STEP: usize = 2_048;

/// A moment in the life of one segment: for each shard, the revision of its next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark(pub Box<[u32; Mark::LEN]>);

impl Mark {
    /// The number of revisions.
    pub const LEN: usize = SHARDS;
}

/// The digests of a slot's cells, and the highest term of an entry.
type SlotSums = ([u64; CELLS_PER_SLOT], Term);

/// What a survey has found so far.
pub struct Survey {
    /// By slot, if it has entries.
    slots: Vec<Option<Box<SlotSums>>>,
    small_max: u32,
}

impl Survey {
    /// An empty survey. Every host should have the bytes of a value of up to `small_max` bytes.
    pub fn new(small_max: u32) -> Self {
        Self { slots: vec![None; SLOTS], small_max }
    }

    /// The cells that have entries, counted slot after slot, each with its digest.
    pub fn digests(&self) -> impl Iterator<Item = (u32, u64)> {
        let slots = (0..).zip(&self.slots).filter_map(|(slot, found)| Some((slot, found.as_ref()?.0)));
        slots.flat_map(|(slot, digests)| (slot * CELLS_PER_SLOT as u32..).zip(digests)).filter(|cell| cell.1 != 0)
    }

    /// The slots that have entries, each with the highest term of one.
    pub fn terms(&self) -> impl Iterator<Item = (u16, Term)> {
        (0..).zip(&self.slots).filter_map(|(slot, found)| Some((slot, found.as_ref()?.1)))
    }
}

/// A key that a walk has found, after the cursor from which a walk finds it again.
pub type KeyAt = (u64, KeyBuf);

/// An entry that a walk has reached.
struct Reached<'a> {
    key: Key<'a>,
    slot: u16,
    reference: u32,
    cursor: u64,
}

fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), 0)
}

/// Unlike the hash of a bucket, this one is the same on all hosts. Its seed is not that of the slot.
fn hash_key(key: Key<'_>) -> u64 {
    xxh3_64_with_seed(key.name, xxh3_64_with_seed(key.namespace, 0))
}

/// A hash of a state without its term and remaining time. A value and its placeholder have the same one,
/// because an incarnation stands for its bytes. Hosts compare these, so the input belongs to the protocol.
pub(super) fn fingerprint(state: &State) -> u64 {
    let sum = |shares: &Shares| {
        shares.to_rows().iter().map(|row| hash_words(row.timeless().to_words())).fold(0, u64::wrapping_add)
    };
    let (form, content) = match &state.body {
        Body::Counter(shares) => (0, sum(shares)),
        Body::Tombstone(shares) => (1, sum(shares)),
        Body::Bytes(bytes) => (2, bytes.len() as u64),
        Body::Placeholder { len } => (2, u64::from(*len)),
    };
    hash_words([
        form,
        content,
        state.stamp.to_bits(),
        state.incarnation.stamp.to_bits(),
        state.incarnation.origin,
        u64::from(state.ttl_ms.is_some()),
        state.diverged.map_or(0, |write| write.at.to_bits()),
        state.kind.unwrap_or(state.body.usual_kind()) as u64,
    ])
}

impl Locked<'_> {
    /// Whether a survey that began at `mark` may have seen another state of the entry, or none.
    fn may_have_changed(&self, reached: &Reached<'_>, mark: &Mark, now_ms: u64) -> bool {
        let entry = self.area.checked_entry(reached.reference);
        let meta = entry.meta();
        // Revisions wrap around, so a very old entry can pass for a new one. It is then sent needlessly.
        let is_written = meta.revision().wrapping_sub(mark.0[self.index]) as i32 >= 0;
        // An increment without the lock keeps the revision. Only an owner's leaves no flag for long.
        let is_flagged = meta.has(Meta::PENDING) || meta.has(Meta::DIRTY);
        let is_own = self.area.segment().table().holds(reached.slot);
        is_written || is_flagged || is_own || entry.shape().expired(|| now_ms)
    }
}

impl Store {
    /// The present moment. A transaction that is under way counts as later.
    pub fn mark_now(&self) -> Mark {
        let area = &self.inner.area;
        let next_revision = |index| area.revision_at(area.shard(index).seq.load(Ordering::Acquire));
        Mark(Box::new(std::array::from_fn(next_revision)))
    }

    /// Adds the next entries of the `wanted` slots to `survey`. Returns the next cursor; the first is 0.
    /// Errors (the survey is then of no use): Busy, Damaged.
    pub fn survey(
        &self,
        cursor: u64,
        wanted: &dyn Fn(u16) -> bool,
        survey: &mut Survey,
    ) -> Result<Option<u64>, Refusal> {
        let now_ms = self.clock().now_ms();
        self.step(cursor, |locked, Reached { key, slot, reference, .. }| {
            if !wanted(slot) {
                return;
            }
            let item = locked.load(reference);
            let Some(state) = locked.state_with(reference, &item, now_ms, false) else { return };
            let lacks_bytes = matches!(item.form, Form::Placeholder(len) if len <= survey.small_max);
            let key_hash = hash_key(key);
            let hash = hash_words([key_hash, fingerprint(&state), state.term.to_bits(), lacks_bytes.into()]);
            let (digests, term) = &mut **survey.slots[usize::from(slot)].get_or_insert_default();
            let digest = &mut digests[key_hash as usize % CELLS_PER_SLOT];
            *digest = digest.wrapping_add(hash);
            *term = state.term.max(*term);
        })
    }

    /// The next keys that lie in certain cells or may have changed since `mark`, and the next cursor.
    /// `cells` gives those of a slot; `None` skips the slot. Errors: Busy, Damaged.
    pub fn differing_keys(
        &self,
        cursor: u64,
        cells: &dyn Fn(u16) -> Option<u16>,
        mark: &Mark,
    ) -> Result<(Vec<KeyAt>, Option<u64>), Refusal> {
        let now_ms = self.clock().now_ms();
        let mut keys = Vec::new();
        let next = self.step(cursor, |locked, reached| {
            let Some(cells) = cells(reached.slot) else { return };
            let is_asked = cells != 0 && cells >> (hash_key(reached.key) as usize % CELLS_PER_SLOT) & 1 != 0;
            if is_asked || locked.may_have_changed(&reached, mark, now_ms) {
                keys.push((reached.cursor, KeyBuf::new(reached.key)));
            }
        })?;
        keys.sort_unstable();
        Ok((keys, next))
    }

    /// The next keys of the `wanted` slots, tombstones included, and the next cursor. Errors: Busy, Damaged.
    pub fn keys_in(&self, cursor: u64, wanted: &dyn Fn(u16) -> bool) -> Result<(Vec<KeyBuf>, Option<u64>), Refusal> {
        let mut keys = Vec::new();
        let next = self.step(cursor, |_, reached| {
            if wanted(reached.slot) {
                keys.push(KeyBuf::new(reached.key));
            }
        })?;
        Ok((keys, next))
    }

    /// Visits the entries of the next groups, under their lock.
    fn step(&self, cursor: u64, mut visit: impl FnMut(&Locked<'_>, Reached<'_>)) -> Result<Option<u64>, Refusal> {
        let (first, first_in) = resume(cursor);
        let mut seen = 0;
        let mut bytes = Vec::new();
        for group in self.inner.area.groups_from(first) {
            if seen >= ENTRIES_PER_STEP {
                return Ok(Some(cursor_at(group, 0)));
            }
            let locked = self.inner.lock_group(group)?;
            for Found { reference, .. } in locked.group(group) {
                seen += 1;
                if reference < first_in(group) {
                    continue;
                }
                let namespace_len = self.inner.area.read_key(reference, &mut bytes);
                let (namespace, name) = bytes.split_at(namespace_len);
                let key = Key { namespace, name };
                let cursor = cursor_at(group, reference);
                visit(&locked, Reached { key, slot: placement::slot(name), reference, cursor });
            }
        }
        Ok(None)
    }
}
