//! Records the applied request ids, so that a request is applied at most once.
//!
//! For a node's stream the store keeps the largest id seen and a bitmap of the last 4,096. PHP processes may
//! have thousands of streams, so these keep only as many ids as a process sends at once. That is enough: once a request
//! needs resolving, its stream sends no more. The two tables differ only in the size of a [`Record`], and in the choice
//! of the record that a new stream replaces.
//!
//! A record notes its last use by the hybrid logical clock, which is past the stamps of its calls. So the store can say
//! from which stamp on it has every id.
//!
//! The tables belong to no shard and are written under their shared lock. The write is part of the change's own
//! transaction ([`Locked::put_request`]) or of a transaction of the side shard.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{CallResult, Cause, Refusal};
use crate::record::{PROCESS_STREAM, Stamp};
use crate::segment::damage::guard;
use crate::store::memory::layout::{IDS_LOCK, PROCESS_STREAM_WAYS, ProcessStreamIds, SIDE_SHARD, StreamIds};
use crate::store::memory::shard::Locked;
use crate::store::{Fail, RequestId, Store};

/// Larger ids are refused, so that arithmetic on ids cannot overflow. No real stream reaches this.
const ID_MAX: u64 = u64::MAX / 2;

/// How long a node may try to resolve a request, in milliseconds. Members are remembered equally long.
const STREAM_KEPT_MS: u64 = 600_000;

/// A process's stream to this host counts as used for so many milliseconds longer. Batches bring the streams to all
/// other owners, which are many more, and would replace it between two of its calls.
const OWN_STREAM_LEAD_MS: u64 = 60_000;

/// As the `first` id of a record: the next applied id becomes the first.
const FIRST_UNKNOWN: u64 = u64::MAX;

/// The record of one stream, in either table. [`StreamIds`] explains its words.
#[derive(Clone, Copy)]
struct Record<'a> {
    id: &'a AtomicU64,
    last: &'a AtomicU64,
    first: &'a AtomicU64,
    used: &'a AtomicU64,
    /// A ring with a bit for each of the last ids. Its length is a power of two.
    bits: &'a [AtomicU64],
}

impl<'a> Record<'a> {
    fn of_node(StreamIds { id, last, first, used, bits }: &'a StreamIds) -> Self {
        Self { id, last, first, used, bits }
    }

    fn of_process(ProcessStreamIds { id, last, first, used, bits }: &'a ProcessStreamIds) -> Self {
        Self { id, last, first, used, bits: std::slice::from_ref(bits) }
    }

    /// 0: the record is free.
    fn stream(self) -> u64 {
        self.id.load(Relaxed)
    }

    fn used_ms(self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Whether another stream may reuse this record at `now_ms`.
    fn is_reusable(self, now_ms: u64) -> bool {
        self.stream() == 0 || now_ms.saturating_sub(self.used_ms()) > STREAM_KEPT_MS
    }

    /// How many ids it remembers.
    fn kept(self) -> u64 {
        64 * self.bits.len() as u64
    }

    /// The word and the bit of `id`.
    fn bit(self, id: u64) -> (&'a AtomicU64, u64) {
        (&self.bits[(id / 64) as usize & (self.bits.len() - 1)], 1 << (id % 64))
    }

    /// Its stream, and the applied ids among the last `count`.
    fn applied(self, count: u64) -> (u64, Vec<u64>) {
        let last = self.last.load(Relaxed).min(ID_MAX);
        let oldest = (last + 1).saturating_sub(count.min(self.kept())).max(1);
        let is_applied = |id: &u64| {
            let (word, bit) = self.bit(*id);
            word.load(Relaxed) & bit != 0
        };
        (self.stream(), (oldest..=last).filter(is_applied).collect())
    }
}

impl<'s> Locked<'s> {
    /// The record of `stream`. `from` names its earliest applied request that the caller knows. `None`: the stream has
    /// no record, and gets none. The caller holds the lock of the request ids.
    fn record_of(&mut self, stream: u64, from: Option<u64>) -> Option<Record<'s>> {
        let now_ms = self.inner.hlc().wall_ms();
        if stream & PROCESS_STREAM == 0 {
            self.node_record(stream, now_ms)
        } else {
            self.process_record(stream, from, now_ms)
        }
    }

    /// A node's unknown stream replaces the least recently used one.
    fn node_record(&mut self, stream: u64, now_ms: u64) -> Option<Record<'s>> {
        let streams = &self.area.streams;
        let seen = &self.inner.streams_seen[stream as usize % self.inner.streams_seen.len()];
        let mut guess_then_all = [seen.load(Relaxed) as usize].into_iter().chain(0..streams.len());
        let record = if let Some(index) = guess_then_all.find(|index| streams[*index].id.load(Relaxed) == stream) {
            self.area.expect(streams[index].last.load(Relaxed) <= ID_MAX, "a request's number");
            seen.store(index as u32, Relaxed);
            Record::of_node(&streams[index])
        } else {
            let oldest = streams.iter().map(Record::of_node).min_by_key(|it| (it.stream() != 0, it.used_ms()))?;
            self.take_record(oldest, stream, FIRST_UNKNOWN, now_ms)
        };
        record.used.store(now_ms, Relaxed);
        Some(record)
    }

    /// A process's unknown stream takes a reusable record. If there is none and `from` names an applied request, the
    /// stream replaces the least recently used one.
    fn process_record(&mut self, stream: u64, from: Option<u64>, now_ms: u64) -> Option<Record<'s>> {
        let (sets, _) = self.area.process_streams.as_chunks::<PROCESS_STREAM_WAYS>();
        let ways = || sets[stream as usize % sets.len()].iter().map(Record::of_process);
        let record = ways().find(|it| it.stream() == stream).or_else(|| {
            let oldest = || from.and(ways().min_by_key(|it| it.used_ms()));
            let replaced = ways().find(|it| it.is_reusable(now_ms)).or_else(oldest)?;
            Some(self.take_record(replaced, stream, from.unwrap_or(0), now_ms))
        })?;
        record.used.fetch_max(now_ms, Relaxed);
        Some(record)
    }

    /// Gives `record` to `stream`. If the record is still in use, this stream may have lost its own in the same way, and
    /// its ids before `first` are unknown.
    fn take_record(&mut self, record: Record<'s>, stream: u64, first: u64, now_ms: u64) -> Record<'s> {
        let is_reusable = record.is_reusable(now_ms);
        if is_reusable && record.used_ms() != 0 {
            // The ids of the former stream go without a trace.
            self.area.annex().ids_kept_from.raise(Stamp::at_ms(record.used_ms()).plus_ms(1));
        }
        self.put_shared(record.id, stream);
        self.put_shared(record.first, if is_reusable { 0 } else { first });
        self.put_shared(record.last, 0);
        record.bits.iter().for_each(|word| self.clear_bits(word, u64::MAX));
        record
    }

    fn clear_bits(&mut self, word: &AtomicU64, mask: u64) {
        let bits = self.get(word);
        if bits & mask != 0 {
            self.put_shared(word, bits & !mask);
        }
    }

    /// Makes `id` the stream's last one, and returns `true`, if it is valid and new. It counts as not applied, as do the
    /// ids that it skips.
    fn raise(&mut self, record: Record<'_>, id: u64) -> bool {
        let last = self.get(record.last);
        if id <= last || id > ID_MAX {
            return false;
        }
        let mut next = last.max(id.saturating_sub(record.kept())) + 1;
        while next <= id {
            let (word, bit) = record.bit(next);
            let ids_in_word = (id - next + 1).min(64 - next % 64);
            self.clear_bits(word, (u64::MAX >> (64 - ids_in_word)) * bit);
            next += ids_in_word;
        }
        self.put_shared(record.last, id);
        true
    }

    /// Notes that `id` was applied, unless it is outside the ids that the record remembers.
    fn set_applied(&mut self, record: Record<'_>, id: u64) {
        if self.get(record.last).checked_sub(id).is_some_and(|ago| ago < record.kept()) {
            let (word, bit) = record.bit(id);
            self.put_shared(word, self.get(word) | bit);
            if self.get(record.first) == FIRST_UNKNOWN {
                self.put_shared(record.first, id);
            }
        }
    }

    /// Adds the id of a request to the transaction. Errors: Busy; Handled if the id was used before.
    pub fn put_request(&mut self, RequestId { stream, id }: RequestId) -> Result<(), Fail> {
        self.take_shared(IDS_LOCK, true)?;
        let record = self.record_of(stream, Some(id)).ok_or(Fail::Handled)?;
        if stream & PROCESS_STREAM != 0 {
            record.used.store(self.inner.hlc().wall_ms() + OWN_STREAM_LEAD_MS, Relaxed);
        }
        self.raise(record, id).then(|| self.set_applied(record, id)).ok_or(Fail::Handled)
    }
}

impl Store {
    /// Begins a transaction that changes only request ids. Errors: Busy, Damaged.
    fn lock_ids(&self) -> Result<Locked<'_>, Refusal> {
        guard(|| {
            let mut locked = self.inner.lock(SIDE_SHARD)?;
            locked.take_shared(IDS_LOCK, true)?;
            Ok(locked)
        })?
    }

    /// The result of a request. If it was not applied, this voids its id, so that a late original is refused. If the
    /// stream's record may have been replaced, the result is unknown. Errors (nothing is voided): Busy, Damaged.
    pub fn resolve(&self, stream: u64, id: u64) -> Result<CallResult, Refusal> {
        let mut locked = self.lock_ids()?;
        let Some(record) = locked.record_of(stream, None) else { return Ok(Err(Unknown(Cause::Forgotten))) };
        locked.raise(record, id);
        let (word, bit) = record.bit(id);
        let result = match locked.get(record.last).checked_sub(id) {
            Some(ago) if ago < record.kept() && locked.get(word) & bit != 0 => Ok(()),
            Some(ago) if ago >= record.kept() || id < locked.get(record.first) => Err(Unknown(Cause::Forgotten)),
            _ => Err(NotApplied(Cause::Rejected)),
        };
        locked.commit();
        Ok(result)
    }

    /// Records that the owner has applied these requests of `stream`. Errors (nothing is recorded): Busy, Damaged.
    pub fn merge_applied(&self, stream: u64, ids: &[u64]) -> Result<(), Refusal> {
        let mut locked = self.lock_ids()?;
        if let Some(record) = locked.record_of(stream, ids.iter().min().copied()) {
            for id in ids {
                locked.raise(record, *id);
                locked.set_applied(record, *id);
            }
        }
        locked.commit();
        Ok(())
    }

    /// The applied ids of each stream: among the last `count` for a node, all known ones for a PHP process. `None`: a
    /// paused process holds the lock.
    pub fn applied_lately(&self, count: u64) -> Option<Vec<(u64, Vec<u64>)>> {
        let _locked = self.lock_ids().ok()?;
        let nodes = self.inner.area.streams.iter().map(|ids| Record::of_node(ids).applied(count));
        let processes = self.inner.area.process_streams.iter().map(|ids| Record::of_process(ids).applied(u64::MAX));
        Some(nodes.chain(processes).filter(|(stream, ids)| *stream != 0 && !ids.is_empty()).collect())
    }
}
