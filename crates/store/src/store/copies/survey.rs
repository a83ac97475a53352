//! Spares two hosts the exchange of equal entries, at a takeover or a return. It finds the entries that may differ, and
//! raises the others to their new term. See `docs/design/takeover.md`.
//!
//! A *survey* has a digest for each *cell*, a sixteenth of a slot. Unlike the digests of anti-entropy, these
//! cover tombstones and each share. Its [`Mark`] tells which entries have changed since it began.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::Refusal;
use crate::placement::SLOTS;
use crate::record::{Body, Key, KeyBuf, Shares, State, Term};
use crate::store::Store;
use crate::store::memory::buckets::{Buckets, Found, cursor_at, resume};
use crate::store::memory::item::{Content, Form};
use crate::store::memory::layout::{Meta, SHARDS};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;

/// The cells of a slot are the bits of a `u16`.
pub const CELLS_PER_SLOT: usize = u16::BITS as usize;

/// About so many entries does one step of a walk look at.
const ENTRIES_PER_STEP: usize = 2_048;

/// Equal cells have mean expiries within so many milliseconds. That covers the way of a copy, and that of the summary.
const EXPIRIES_APART_MS: u64 = 250;

/// A moment in the life of one segment: for each shard, the revision of its next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark(pub Box<[u32; Mark::LEN]>);

impl Mark {
    /// The number of revisions.
    pub const LEN: usize = SHARDS;
}

/// The summary of a cell that has entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Cells are numbered slot after slot.
    pub number: u32,
    /// It covers all but the remaining times.
    pub digest: u64,
    /// The highest term of an entry.
    pub term: Term,
    /// The mean expiry of the entries that have one. In milliseconds, on a clock that its holder names.
    pub expiry: Option<u64>,
}

impl Cell {
    /// Its slot.
    pub fn slot(&self) -> u16 {
        (self.number as usize / CELLS_PER_SLOT) as u16
    }

    /// Its bit among those of its slot.
    pub fn bit(&self) -> u16 {
        1 << (self.number as usize % CELLS_PER_SLOT)
    }
}

/// What the entries of a cell add up to.
#[derive(Clone, Copy, Default)]
struct Sums {
    digest: u64,
    term: Term,
    expiries: u64,
    expiring: u64,
    /// See [`Survey::beside`].
    their_term: Option<Term>,
}

/// What a survey has found so far.
pub struct Survey {
    /// By slot, if it has entries.
    slots: Vec<Option<Box<[Sums; CELLS_PER_SLOT]>>>,
    small_max: u32,
}

impl Survey {
    /// An empty survey. Every host should have the bytes of a value of up to `small_max` bytes.
    pub fn new(small_max: u32) -> Self {
        Self { slots: vec![None; SLOTS], small_max }
    }

    /// An empty survey that takes each entry as if it had the term of its cell on another host. A cell with a
    /// placeholder equals none of that host.
    pub fn beside(theirs: &[Cell]) -> Self {
        let mut survey = Self::new(u32::MAX);
        theirs.iter().for_each(|cell| survey.sums(cell.number).their_term = Some(cell.term));
        survey
    }

    fn sums(&mut self, number: u32) -> &mut Sums {
        &mut self.slots[number as usize / CELLS_PER_SLOT].get_or_insert_default()[number as usize % CELLS_PER_SLOT]
    }

    /// The cell with this number, if it has entries. Its expiry is on this host's coarse monotonic clock.
    pub fn cell(&self, number: u32) -> Option<Cell> {
        let sums = self.slots[number as usize / CELLS_PER_SLOT].as_ref()?[number as usize % CELLS_PER_SLOT];
        let Sums { digest, term, expiries, expiring, .. } = sums;
        (digest != 0).then(|| Cell { number, digest, term, expiry: expiries.checked_div(expiring) })
    }

    /// All cells that have entries, ascending.
    pub fn cells(&self) -> impl Iterator<Item = Cell> {
        let firsts = (0..).step_by(CELLS_PER_SLOT).zip(&self.slots).filter(|(_, sums)| sums.is_some());
        firsts.flat_map(|(first, _)| first..first + CELLS_PER_SLOT as u32).filter_map(|number| self.cell(number))
    }
}

/// The cells in which this host had the same states as another, but perhaps in another term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EqualCells {
    /// By the cell's number: its term on the other host.
    terms: HashMap<u32, Term>,
    /// When this host's survey began.
    mark: Mark,
}

impl EqualCells {
    /// Compares the cells of a finished survey that began at `mark` with `theirs`, whose expiries are on the same clock.
    pub fn of(own: &Survey, mark: Mark, theirs: &[Cell]) -> Self {
        let is_equal = |cell: &&Cell| {
            own.cell(cell.number).is_some_and(|own| {
                let apart_ms = own.expiry.unwrap_or(0).abs_diff(cell.expiry.unwrap_or(0));
                own.digest == cell.digest && apart_ms <= EXPIRIES_APART_MS
            })
        };
        Self { terms: theirs.iter().filter(is_equal).map(|cell| (cell.number, cell.term)).collect(), mark }
    }

    /// Whether that cell is one of them.
    pub fn contains(&self, cell: &Cell) -> bool {
        self.terms.contains_key(&cell.number)
    }

    /// The number of these cells.
    pub fn count(&self) -> usize {
        self.terms.len()
    }
}

/// An entry that [`Store::raise`] has given the term of its new owner.
pub struct Raised {
    /// Its state. A value comes as a placeholder.
    pub state: State,
    /// It is the same on all hosts that have this state, in any term.
    pub fingerprint: u64,
    /// This host has only a placeholder.
    pub lacks_bytes: bool,
}

/// A key that a walk has found, after the cursor from which a walk finds it again.
pub type KeyAt = (u64, KeyBuf);

/// An entry that a walk has reached.
pub(super) struct Reached<'a> {
    pub key: Key<'a>,
    pub slot: u16,
    pub reference: u32,
    cursor: u64,
}

fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), 0)
}

/// Unlike the hash of a bucket, this one is the same on all hosts. Its seed is not that of the slot.
fn hash_key(key: Key<'_>) -> u64 {
    xxh3_64_with_seed(key.name, xxh3_64_with_seed(key.namespace, 0))
}

fn cell_number(slot: u16, key_hash: u64) -> u32 {
    (usize::from(slot) * CELLS_PER_SLOT + key_hash as usize % CELLS_PER_SLOT) as u32
}

/// A hash of a state without its term and remaining time. A value and its placeholder have the same one,
/// because an incarnation stands for its bytes. Hosts compare these, so the input belongs to the protocol.
fn fingerprint(state: &State) -> u64 {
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
    /// Whether a survey that began at `mark` may have seen another state of the entry, or none. It misses an owner's
    /// increments.
    fn may_have_changed(&self, reference: u32, mark: &Mark, now_ms: u64) -> bool {
        let entry = self.area.checked_entry(reference);
        let meta = entry.meta();
        // Revisions wrap around, so a very old entry can pass for a new one. It is then sent needlessly.
        let is_written = meta.revision().wrapping_sub(mark.0[self.index]) as i32 >= 0;
        // An increment without the lock keeps the revision. Only an owner's leaves no flag for long.
        let is_flagged = meta.has(Meta::PENDING) || meta.has(Meta::DIRTY);
        is_written || is_flagged || entry.shape().expired(|| now_ms)
    }

    /// Whether the entry is still the one that the other host has too, and cannot outrank that. A host hands its
    /// shares off when it loses a slot.
    pub(super) fn is_equal(&self, key: Key<'_>, reference: u32, equal: &EqualCells) -> bool {
        let their_term = equal.terms.get(&cell_number(key.slot(), hash_key(key)));
        their_term.is_some_and(|term| self.load(reference).term <= *term)
            && !self.may_have_changed(reference, &equal.mark, self.inner.clock.now_ms())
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
        self.step(cursor, ENTRIES_PER_STEP, |locked, Reached { key, slot, reference, .. }| {
            if !wanted(slot) {
                return;
            }
            let item = locked.load(reference);
            let Some(state) = locked.state_with(reference, &item, now_ms, false) else { return };
            let lacks_bytes = matches!(item.form, Form::Placeholder(len) if len <= survey.small_max);
            let key_hash = hash_key(key);
            let sums = survey.sums(cell_number(slot, key_hash));
            sums.term = state.term.max(sums.term);
            let term = sums.their_term.filter(|_| state.term != Term::NONE).unwrap_or(state.term);
            let lack = u64::from(lacks_bytes) << u8::from(sums.their_term.is_some());
            sums.digest = sums.digest.wrapping_add(hash_words([key_hash, fingerprint(&state), term.to_bits(), lack]));
            if state.ttl_ms.is_some() {
                sums.expiries = sums.expiries.wrapping_add(item.expires_at);
                sums.expiring += 1;
            }
        })
    }

    /// Raises the entry of `key` to `term`, and does not mark it for replication. A host that is not the
    /// owner passes the fingerprint of the owner's state as `expected`: any other state in that term could
    /// outrank a confirmed write.
    ///
    /// `None`: nothing has changed, and the key needs a full adoption or merge. The entry is missing,
    /// different, expired or pending, has no term or a higher one, or its shard is busy.
    pub fn raise(&self, key: Key<'_>, term: Term, expected: Option<u64>) -> Option<Raised> {
        let raised = self.run_on(key, Room::Free, |locked| {
            let Some((at, mut item)) = locked.at.zip(locked.pinned_item()) else { return Ok(None) };
            let awaits_owner = item.diverged.is_some() || item.is_pending();
            if awaits_owner || item.term == Term::NONE || item.term > term {
                return Ok(None);
            }
            if item.term < term {
                item.term = term.raised();
            }
            let Some(state) = locked.shard.state_with(at, &item, self.now_ms(), false) else { return Ok(None) };
            let fingerprint = fingerprint(&state);
            if expected.is_some_and(|expected| expected != fingerprint) {
                return Ok(None);
            }
            locked.write_with(&item, Content::Keep)?;
            Ok(Some(Raised { state, fingerprint, lacks_bytes: item.is_placeholder() }))
        });
        raised.ok().flatten()
    }

    /// Raises the next entries of the `equal` cells to their terms on the other host. A cell in which that fails is no longer
    /// equal. Returns the next cursor; the first is 0. Errors: Busy, Damaged.
    pub fn raise_equal(&self, cursor: u64, equal: &mut EqualCells) -> Result<Option<u64>, Refusal> {
        let mut lower = Vec::new();
        let next = self.step(cursor, ENTRIES_PER_STEP, |locked, Reached { key, slot, reference, .. }| {
            let number = cell_number(slot, hash_key(key));
            let Some(term) = equal.terms.get(&number) else { return };
            if locked.load(reference).term < *term {
                lower.push((KeyBuf::new(key), number, *term, locked.is_equal(key, reference, equal)));
            }
        })?;
        for (key, number, term, is_equal) in lower {
            if !is_equal || self.raise(key.as_key(), term, None).is_none() {
                equal.terms.remove(&number);
            }
        }
        Ok(next)
    }

    /// The next keys that lie in certain cells, have expired or may have changed since `mark`, and the next cursor.
    /// `cells` gives those of a slot; `None` skips the slot. Errors: Busy, Damaged.
    pub fn differing_keys(
        &self,
        cursor: u64,
        cells: &dyn Fn(u16) -> Option<u16>,
        mark: Option<&Mark>,
    ) -> Result<(Vec<KeyAt>, Option<u64>), Refusal> {
        let now_ms = self.clock().now_ms();
        let mut keys = Vec::new();
        let next = self.step(cursor, ENTRIES_PER_STEP, |locked, reached| {
            let Some(cells) = cells(reached.slot) else { return };
            let is_asked = cells != 0 && cells >> (hash_key(reached.key) as usize % CELLS_PER_SLOT) & 1 != 0;
            let is_in_doubt = || match mark {
                Some(_) if self.table().holds(reached.slot) => true,
                Some(mark) => locked.may_have_changed(reached.reference, mark, now_ms),
                None => locked.area.checked_entry(reached.reference).shape().expired(|| now_ms),
            };
            if is_asked || is_in_doubt() {
                keys.push((reached.cursor, KeyBuf::new(reached.key)));
            }
        })?;
        keys.sort_unstable();
        Ok((keys, next))
    }

    /// The next keys of the `wanted` slots, tombstones included, and the next cursor. Errors: Busy, Damaged.
    pub fn keys_in(&self, cursor: u64, wanted: &dyn Fn(u16) -> bool) -> Result<(Vec<KeyBuf>, Option<u64>), Refusal> {
        let mut keys = Vec::new();
        let next = self.step(cursor, ENTRIES_PER_STEP, |_, reached| {
            if wanted(reached.slot) {
                keys.push(KeyBuf::new(reached.key));
            }
        })?;
        Ok((keys, next))
    }

    /// Visits about the next `entries` entries, under their lock. Returns the next cursor; the first is 0.
    /// Errors: Busy, Damaged.
    pub(super) fn step(
        &self,
        cursor: u64,
        entries: usize,
        mut visit: impl FnMut(&Locked<'_>, Reached<'_>),
    ) -> Result<Option<u64>, Refusal> {
        let (first, first_in) = resume(cursor);
        let mut bytes = Vec::new();
        let next = self.walk_groups(Buckets::Used, first, entries, |locked, group, found| {
            for &Found { reference, .. } in found.iter().filter(|it| it.reference >= first_in(group)) {
                let key = self.inner.area.read_key(reference, &mut bytes);
                let cursor = cursor_at(group, reference);
                visit(locked, Reached { key, slot: key.slot(), reference, cursor });
            }
        })?;
        Ok(next.map(|group| cursor_at(group, 0)))
    }
}
