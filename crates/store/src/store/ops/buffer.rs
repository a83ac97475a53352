//! The increment buffer: amounts of `ephpm_kv_incr_async()` wait here, by key, until the node sends them. See
//! `docs/design/buffer.md`.
//!
//! A cell has the shape of an entry, but no shard knows it. Its amount and its state change together, by one
//! compare-and-swap. So a process may be killed at any instruction.

use std::ops::Range;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use crate::error::NoReply::NotApplied;
use crate::error::Refusal;
use crate::metrics::Lost;
use crate::ratelimit::{Hit, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use crate::record::{Key, KeyBuf, PROCESS_STREAM, Stamp};
use crate::segment::annex::BufferStatus;
use crate::segment::words::store_all;
use crate::store::memory::layout::{BUFFER_CELL, ENTRY_HEAD, EntryRef, GRANULE, Meta, SHAPE, Shape, pair};
use crate::store::{Expected, Op, Outcome, RequestId, Store, WriteRole};

/// Longest key of a cell in bytes, with its namespace.
const KEY_MAX: usize = BUFFER_CELL - ENTRY_HEAD;

/// A key may use this many consecutive cells. With fewer, calls find no cell while half of the buffer is free.
const WAYS: usize = 32;

/// The lowest bits of a cell's state. A cell whose thread is killed in `WRITING` is never used again.
const PHASE: u64 = 0b11;
const FREE: u64 = 0;
const WRITING: u64 = 1;
const OPEN: u64 = 2;
const TAKEN: u64 = 3;
/// This host has set or deleted the key since the cell was taken.
const ENDED: u64 = 0b100;
/// The unit of the revision, which counts the uses of a cell. The upper half of the state is the key's tag.
const REVISION: u64 = 0b1000;
const REVISIONS: u64 = u32::MAX as u64 & !(REVISION - 1);

/// The words of a cell between its state and its key. A TTL or an id of 0 means none.
const TTL: usize = 2;
const ID: usize = 3;
const STREAM: usize = 4;
const ORIGIN: usize = 5;
const STAMP: usize = 6;

/// In a cell's shape, where an entry has its expiry: [`SentAs::node`].
const NODE: u64 = u32::MAX as u64;
/// Also there: the node has begun the counter, which must not begin again.
const EXPECTED: u64 = NODE + 1;

/// In the cell of a limit, the TTL is the window, and has only so many bits. The others hold the limit, as far as it fits.
const WINDOW_BITS: u32 = WINDOW_MS_MAX.ilog2() + 1;

/// The values of [`BufferStatus::activity`] after 0.
const QUIET: u32 = 1;
const NEWS: u32 = 2;

/// An amount that has been taken from the buffer. Its cell stays in use until [`Store::free_buffered`].
#[derive(Debug)]
pub struct Buffered {
    /// Its cell.
    pub reference: u32,
    state: u64,
    /// The counter.
    pub key: KeyBuf,
    /// The sum of the calls.
    pub amount: i64,
    /// The TTL of a new counter, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Set if the amount is hits that this host has allowed by that rule.
    pub rule: Option<Rule>,
}

impl Buffered {
    /// The increment. Hits that were allowed count whatever the limit is.
    pub fn op(&self) -> Op {
        match self.rule {
            Some(rule) => {
                Op::Limit { rule: Rule { limit: LIMIT_MAX, ..rule }, hit: Hit { cost: self.amount, counts: true } }
            }
            None => Op::Incr { deltas: vec![self.amount], ttl_ms: self.ttl_ms, kind: None },
        }
    }
}

/// The request that carries an amount to another host.
#[derive(Clone, Copy, Debug)]
pub struct SentAs {
    /// Its id.
    pub request: RequestId,
    /// The origin of the called segment.
    pub origin: u64,
    /// A hash of the called node's id.
    pub node: u32,
    /// The call's stamp, which a new counter gets from that node.
    pub stamp: Stamp,
}

fn word_of(rule: &Rule) -> u64 {
    rule.limit.min(u64::MAX >> WINDOW_BITS) << WINDOW_BITS | rule.window_ms
}

/// The part of a key's hash that its cell holds.
const fn tag_of(hash: u64) -> u32 {
    (hash >> 26) as u32
}

const fn is_open_for(state: u64, hash: u64) -> bool {
    state & !REVISIONS == (tag_of(hash) as u64) << 32 | OPEN
}

/// Replaces the amount and the state of `cell`, if both are unchanged.
#[inline]
fn swap(cell: EntryRef<'_>, from: (i64, u64), to: (i64, u64)) -> bool {
    cell.pair.compare_exchange(pair(from.0, Meta(from.1)), pair(to.0, Meta(to.1)), SeqCst, Relaxed).is_ok()
}

impl Store {
    #[inline]
    fn buffer_status(&self) -> &BufferStatus {
        &self.annex().buffer
    }

    /// The cells at `indexes`.
    #[inline]
    fn cells(&self, indexes: Range<usize>) -> impl Iterator<Item = EntryRef<'_>> {
        indexes.filter_map(|index| self.inner.area.buffer_cell(index))
    }

    /// The cells that a key with this hash may use.
    #[inline]
    fn cells_for(&self, hash: u64) -> impl Iterator<Item = EntryRef<'_>> {
        let first = ((u64::from(hash as u32) * (self.inner.area.buffer_cells - WAYS + 1) as u64) >> 32) as usize;
        self.cells(first..first + WAYS)
    }

    /// Lets threads use the buffer while the node of `generation` is the segment's.
    pub fn open_buffer(&self, generation: u64) {
        self.buffer_status().open_for.store(generation, Release);
    }

    /// Makes [`Self::buffer`] refuse.
    pub fn close_buffer(&self) {
        self.buffer_status().open_for.store(0, Release);
    }

    /// Whether any amount waits, or is on its way.
    pub fn has_buffered(&self) -> bool {
        self.cells(0..self.inner.area.buffer_cells).any(|cell| matches!(cell.meta().0 & PHASE, OPEN | TAKEN))
    }

    /// Adds `by` to the amount that waits for `key` with this TTL, in milliseconds. `false`: nothing changed, because
    /// the buffer is closed or full, the key is too long, or the sum would overflow.
    #[inline]
    pub fn buffer(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> bool {
        let open_for = self.buffer_status().open_for.load(Acquire);
        if open_for == 0 || open_for != self.table().generation.load(Relaxed) {
            return false;
        }
        let hash = self.hash(key);
        let ttl_ms = ttl_ms.unwrap_or(0);
        for cell in self.cells_for(hash) {
            loop {
                let (amount, Meta(state)) = cell.halves();
                if is_open_for(state, hash) && cell.words[TTL].load(Relaxed) == ttl_ms && cell.key_is(key) {
                    let Some(sum) = amount.checked_add(by) else { return false };
                    if swap(cell, (amount, state), (sum, state)) {
                        return true;
                    }
                } else if state & PHASE != FREE {
                    break;
                } else if key.full_len() > KEY_MAX {
                    return false;
                } else if swap(cell, (amount, state), (0, state | WRITING)) {
                    self.open_cell(cell, state, key, hash, by, ttl_ms);
                    return true;
                }
            }
        }
        false
    }

    /// Like [`Self::buffer`], for a hit that this host allows by `rule`.
    pub(super) fn buffer_hit(&self, key: Key<'_>, rule: &Rule, cost: i64) -> bool {
        self.buffer(key, cost, Some(word_of(rule)))
    }

    /// The cells with an amount for `key` that waits or is on its way.
    fn cells_of<'a>(&'a self, key: Key<'a>) -> impl Iterator<Item = EntryRef<'a>> {
        let hash = self.hash(key);
        let has_tag = move |Meta(state)| state & PHASE >= OPEN && (state >> 32) as u32 == tag_of(hash);
        self.cells_for(hash).filter(move |cell| has_tag(cell.meta()) && cell.key_is(key))
    }

    /// Whether an amount for `key` waits or is on its way.
    pub fn is_buffered(&self, key: Key<'_>) -> bool {
        self.buffer_status().activity.load(Acquire) != 0 && self.cells_of(key).next().is_some()
    }

    /// Begins the counter of an amount that waits for `key`, before a call that must find it. That is `made_at`
    /// this time, or now if it has none.
    pub fn expect_buffered(&self, key: Key<'_>, made_at: Stamp) {
        let is_new = |cell: &EntryRef<'_>| cell.meta().0 & ENDED == 0 && !cell.shape().has(EXPECTED);
        if self.is_buffered(key)
            && !key.is_limit()
            && let Some(cell) = self.cells_of(key).filter(is_new).max_by_key(|cell| cell.meta().0 & PHASE)
        {
            let ttl_ms = Some(cell.words[TTL].load(Relaxed)).filter(|ttl_ms| *ttl_ms != 0);
            let stamp = Stamp::from_bits(cell.words[STAMP].load(Acquire));
            self.expect_counter(key, ttl_ms, None, stamp, if stamp == Stamp::NONE { made_at } else { stamp });
        }
    }

    /// Begins the counter of an overdue amount.
    pub fn expect_taken(&self, buffered: &Buffered) -> Expected {
        let stamp = Stamp::from_bits(self.inner.area.word(buffered.reference, STAMP).load(Acquire));
        let expected = self.expect_counter(buffered.key.as_key(), buffered.ttl_ms, None, stamp, stamp);
        self.inner.area.word(buffered.reference, SHAPE).fetch_or(EXPECTED, Release);
        expected
    }

    /// The hits on `key` that its owner has not confirmed. `None`: some are of another rule.
    pub(super) fn unreported_hits(&self, key: Key<'_>, rule: &Rule) -> Option<u64> {
        self.cells_of(key)
            .map(|cell| (cell.words[TTL].load(Relaxed) == word_of(rule)).then(|| cell.halves().0.unsigned_abs()))
            .sum()
    }

    /// Fills the cell that this thread has claimed in the state `free`.
    #[cold]
    fn open_cell(&self, cell: EntryRef<'_>, free: u64, key: Key<'_>, hash: u64, by: i64, ttl_ms: u64) {
        // Cells have no order, and the first call gives a new counter its TTL.
        if self.cells_of(key).any(|cell| cell.words[TTL].load(Relaxed) != ttl_ms) {
            self.expect_buffered(key, Stamp::NONE);
        }
        // The words from `ID` to `STAMP` describe a request, and the new amount has none.
        store_all(&cell.words[TTL..], [ttl_ms, 0, 0, 0, 0, Shape::of_key(key).0]);
        cell.write_key(key);
        let state = u64::from(tag_of(hash)) << 32 | (free + REVISION) & REVISIONS | OPEN;
        cell.pair.store(pair(by, Meta(state)), SeqCst);
        // After a plain store the node could see only this thread's cell, and not that of an earlier one.
        self.buffer_status().activity.swap(NEWS, SeqCst);
        self.segment().ring();
    }

    fn read_cell(&self, cell: EntryRef<'_>, amount: i64, state: u64) -> Buffered {
        let reference = (self.inner.area.offset_of(&cell.words[0]) / GRANULE) as u32;
        let mut bytes = Vec::new();
        let key = self.inner.area.read_key(reference, &mut bytes);
        let word = cell.words[TTL].load(Relaxed);
        let rule = key.is_limit().then_some(Rule {
            limit: word >> WINDOW_BITS,
            window_ms: word % (1 << WINDOW_BITS),
            policy: Policy::Fixed,
        });
        let ttl_ms = Some(rule.map_or(word, |rule| rule.window_ms)).filter(|ttl_ms| *ttl_ms != 0);
        Buffered { reference, state: state & !ENDED, key: KeyBuf::new(key), amount, ttl_ms, rule }
    }

    /// Takes `cell` if it is open and its key `is_wanted`. Later calls for that key open another.
    fn take_cell(&self, cell: EntryRef<'_>, is_wanted: impl Fn(Key<'_>) -> bool) -> Option<Buffered> {
        let (mut amount, Meta(state)) = cell.halves();
        if state & PHASE != OPEN {
            return None;
        }
        let buffered = self.read_cell(cell, 0, state | TAKEN);
        if !is_wanted(buffered.key.as_key()) {
            return None;
        }
        while !swap(cell, (amount, state), (amount, state | TAKEN)) {
            let (now, meta) = cell.halves();
            // Otherwise a set or a delete has freed the cell.
            amount = (meta.0 == state).then_some(now)?;
        }
        Some(Buffered { amount, ..buffered })
    }

    /// Makes the next [`Self::take_buffered`] read all cells. A thread may be killed before it reports its cell.
    pub fn rescan_buffer(&self) {
        let _ = self.buffer_status().activity.compare_exchange(QUIET, NEWS, SeqCst, Relaxed);
    }

    /// Takes the amounts of the keys that are `due`. Only the holder of the node mutex may take amounts.
    pub fn take_buffered(&self, due: impl Fn(Key<'_>) -> bool) -> Vec<Buffered> {
        if self.buffer_status().activity.compare_exchange(NEWS, QUIET, SeqCst, SeqCst).is_err() {
            return Vec::new();
        }
        let is_wanted = |key: Key<'_>| {
            let is_due = due(key);
            if !is_due {
                self.rescan_buffer();
            }
            is_due
        };
        self.cells(0..self.inner.area.buffer_cells).filter_map(|cell| self.take_cell(cell, is_wanted)).collect()
    }

    /// Takes the amounts that wait for `key`.
    pub fn take_buffered_of(&self, key: Key<'_>) -> Vec<Buffered> {
        if self.buffer_status().activity.load(Acquire) != NEWS {
            return Vec::new();
        }
        self.cells_for(self.hash(key)).filter_map(|cell| self.take_cell(cell, |found| found == key)).collect()
    }

    /// Finishes what a dead node was adding on this host. Returns the other amounts that it has taken and not delivered,
    /// and the request of each that was sent to another host.
    pub fn recover_buffered(&self) -> Vec<(Buffered, Option<SentAs>)> {
        let mut found = Vec::new();
        let used = if self.buffer_status().activity.load(Acquire) == 0 { 0 } else { self.inner.area.buffer_cells };
        for cell in self.cells(0..used) {
            let (amount, Meta(state)) = cell.halves();
            if state & PHASE != TAKEN {
                continue;
            }
            let [id, stream, origin, stamp] = [ID, STREAM, ORIGIN, STAMP].map(|word| cell.words[word].load(Acquire));
            let buffered = self.read_cell(cell, amount, state);
            if id == 0 || origin != self.origin() {
                let node = (cell.shape().0 & NODE) as u32;
                let sent = SentAs { request: RequestId { stream, id }, origin, node, stamp: Stamp::from_bits(stamp) };
                found.push((buffered, (id != 0).then_some(sent)));
                continue;
            }
            match self.resolve(stream, id) {
                Ok(Ok(())) => self.free_buffered(&buffered),
                Ok(Err(NotApplied(_))) => {
                    self.note_sent(&buffered, None);
                    found.push((buffered, None));
                }
                _ => self.lose_buffered(&buffered, Lost::Unresolved),
            }
        }
        found
    }

    /// Records the request of an amount, before it leaves this process. `None`: that request was not applied.
    pub fn note_sent(&self, buffered: &Buffered, sent: Option<SentAs>) {
        let word = |index| self.inner.area.word(buffered.reference, index);
        word(ID).store(0, Release);
        if let Some(SentAs { request, origin, node, stamp }) = sent {
            word(SHAPE).store(word(SHAPE).load(Relaxed) & !NODE | u64::from(node), Release);
            for (index, value) in
                [(STREAM, request.stream), (ORIGIN, origin), (STAMP, stamp.to_bits()), (ID, request.id)]
            {
                word(index).store(value, Release);
            }
        }
    }

    /// Adds an amount on this host, and frees its cell. After a kill, the request id tells whether it was added.
    /// Errors: those of [`Self::incr`]; after Busy the amount stays in its cell, otherwise it counts as lost.
    pub fn apply_buffered(&self, buffered: &Buffered, role: WriteRole) -> Result<(), Refusal> {
        let origin = self.origin();
        let id = self.buffer_status().last_id.fetch_add(1, Relaxed) + 1;
        let request = RequestId { stream: origin & !PROCESS_STREAM, id };
        self.note_sent(buffered, Some(SentAs { request, origin, node: 0, stamp: Stamp::NONE }));
        let called = self.call_at(Stamp::NONE, buffered.key.as_key(), &buffered.op(), role, Some(request));
        self.finish_buffered(buffered, called.map_or(Outcome::Refused(Refusal::Busy), |(outcome, _)| outcome))
    }

    /// Takes the outcome of an amount's increment. Errors: as for [`Self::apply_buffered`].
    pub fn finish_buffered(&self, buffered: &Buffered, outcome: Outcome) -> Result<(), Refusal> {
        let result = if let Outcome::Decided(_) = outcome { Ok(()) } else { outcome.into_int().map(drop) };
        match result {
            Ok(()) => self.free_buffered(buffered),
            Err(Refusal::Busy) => self.note_sent(buffered, None),
            Err(refusal) => self.lose_buffered(buffered, refusal.into()),
        }
        result
    }

    /// Frees the cell of an amount, and counts the amount as lost.
    pub fn lose_buffered(&self, buffered: &Buffered, reason: Lost) {
        self.free_buffered(buffered);
        self.metrics().lose(reason, buffered.amount.unsigned_abs());
    }

    /// Frees the cell of an amount.
    pub fn free_buffered(&self, buffered: &Buffered) {
        let cell = self.inner.area.checked_entry(buffered.reference);
        let free = |state| swap(cell, (buffered.amount, state), (0, state & REVISIONS));
        let _ = free(buffered.state) || free(buffered.state | ENDED);
    }

    /// Whether this host has set or deleted the key since the amount was taken.
    pub fn has_ended(&self, buffered: &Buffered) -> bool {
        self.inner.area.checked_entry(buffered.reference).meta().0 & ENDED != 0
    }

    /// Drops the amounts that wait for `key`, before a set or a delete, and returns their absolute sum. Those in flight
    /// will not be sent again.
    pub fn end_buffered(&self, key: Key<'_>) -> u64 {
        if self.buffer_status().activity.load(Acquire) == 0 {
            return 0;
        }
        let mut dropped = 0_u64;
        for cell in self.cells_for(self.hash(key)) {
            loop {
                let (amount, Meta(state)) = cell.halves();
                let next = match state & PHASE {
                    OPEN if cell.key_is(key) => (0, state & REVISIONS),
                    TAKEN if cell.key_is(key) => (amount, state | ENDED),
                    _ => break,
                };
                if swap(cell, (amount, state), next) {
                    dropped = dropped.saturating_add(amount.abs_diff(next.0));
                    break;
                }
            }
        }
        dropped
    }

    /// Closes and empties the buffer, when no node will send from it. Amounts go into this host's share. Those that
    /// were sent without a known result count as lost.
    pub fn empty_buffer(&self) {
        self.close_buffer();
        self.rescan_buffer();
        self.take_buffered(|_| true);
        for (buffered, sent) in self.recover_buffered() {
            if sent.is_some() {
                self.lose_buffered(&buffered, Lost::Unresolved);
            } else if self.has_ended(&buffered) {
                self.free_buffered(&buffered);
            } else {
                let _ = self.apply_buffered(&buffered, WriteRole::Degraded);
            }
        }
        self.buffer_status().unresolved.store(0, Relaxed);
    }
}
