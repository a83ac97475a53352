//! Records the applied request ids, so that a request is applied at most once.
//!
//! For a node's stream the store keeps the largest id seen and a bitmap of the last [`IDS_KEPT`]. PHP processes may
//! have thousands of streams, so these keep only as many ids as a process sends at once. That is enough: once a request
//! needs resolving, its stream sends no more.
//!
//! A record notes its last use by the hybrid logical clock, which is past the stamps of its calls. So the store can say
//! from which stamp on it has every id.
//!
//! The tables belong to no shard and are written under their shared lock. The write is part of the change's own
//! transaction ([`Locked::mark_applied`]) or of a transaction of the side shard.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{CallResult, Cause, Refusal};
use crate::record::{PROCESS_STREAM, Stamp};
use crate::store::memory::layout::{IDS_KEPT, PROCESS_STREAM_WAYS, ProcessStreamIds, SIDE_SHARD, StreamIds};
use crate::store::memory::shard::Locked;
use crate::store::{RequestId, Store};

/// Larger ids are refused, so that arithmetic on ids cannot overflow. No real stream reaches this.
const ID_MAX: u64 = u64::MAX / 2;
const WORDS: usize = (IDS_KEPT / 64) as usize;

/// Ids remembered per stream of a PHP process.
const PROCESS_IDS_KEPT: u64 = u64::BITS as u64;

/// How long a node may try to resolve a request, in milliseconds. Members are remembered equally long.
const STREAM_KEPT_MS: u64 = 600_000;

/// A process's stream to this host counts as used for so many milliseconds longer. Batches bring the streams to all
/// other owners, which are many more, and would replace it between two of its calls.
const OWN_STREAM_LEAD_MS: u64 = 60_000;

impl ProcessStreamIds {
    /// Whether another stream may reuse this record at `now_ms`.
    fn is_reusable(&self, now_ms: u64) -> bool {
        self.id.load(Ordering::Relaxed) == 0
            || now_ms.saturating_sub(self.used.load(Ordering::Relaxed)) > STREAM_KEPT_MS
    }

    /// The result of request `id`. A request that has not arrived counts as not applied.
    fn result(&self, id: u64) -> CallResult {
        let (last, bits) = (self.last.load(Ordering::Relaxed), self.bits.load(Ordering::Relaxed));
        match last.checked_sub(id) {
            _ if id < self.first.load(Ordering::Relaxed) => Err(Unknown(Cause::Forgotten)),
            Some(PROCESS_IDS_KEPT..) => Err(Unknown(Cause::Forgotten)),
            Some(ago) if bits >> ago & 1 != 0 => Ok(()),
            _ => Err(NotApplied(Cause::Rejected)),
        }
    }

    /// The ids that are known to be applied.
    fn applied(&self) -> Vec<u64> {
        let last = self.last.load(Ordering::Relaxed);
        let ids = (last + 1).saturating_sub(PROCESS_IDS_KEPT).max(1)..=last;
        ids.filter(|id| self.result(*id).is_ok()).collect()
    }
}

impl StreamIds {
    /// The applied ids among the last `count` (at most [`IDS_KEPT`]).
    fn applied(&self, count: u64) -> Vec<u64> {
        let last = self.last.load(Ordering::Relaxed).min(ID_MAX);
        let applied = |id: &u64| {
            let (word, bit) = Locked::bit(*id);
            self.bits[word].load(Ordering::Relaxed) & bit != 0
        };
        ((last + 1).saturating_sub(count.min(IDS_KEPT)).max(1)..=last).filter(applied).collect()
    }
}

impl Locked<'_> {
    fn bit(id: u64) -> (usize, u64) {
        ((id / 64) as usize % WORDS, 1 << (id % 64))
    }

    /// Notes that a record is replaced without a trace.
    fn forget_ids(&self, used_ms: u64) {
        if used_ms != 0 {
            self.area.segment().annex().ids_kept_from.raise(Stamp::at_ms(used_ms).plus_ms(1));
        }
    }

    /// The index of a node's stream. With `create`, an unknown stream replaces the least recently used one. The caller
    /// holds their shared lock.
    fn stream(&mut self, stream: u64, create: bool) -> Option<usize> {
        let area = self.area;
        let streams = 0..area.stream_count;
        let now = self.inner.hlc().wall_ms();
        let seen = &self.inner.streams_seen[stream as usize % self.inner.streams_seen.len()];
        let is_it = |i: &usize| area.stream(*i).id.load(Ordering::Relaxed) == stream;
        let guess = seen.load(Ordering::Relaxed) as usize;
        if let Some(index) = Some(guess).filter(is_it).or_else(|| streams.clone().find(is_it)) {
            let cell = area.stream(index);
            area.expect(cell.last.load(Ordering::Relaxed) <= ID_MAX, "a request's number");
            cell.used.store(now, Ordering::Relaxed);
            seen.store(index as u32, Ordering::Relaxed);
            return Some(index);
        }
        if !create {
            return None;
        }
        let age = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        let index = streams.min_by_key(|i| (age(&area.stream(*i).id) != 0, age(&area.stream(*i).used)))?;
        let cell = area.stream(index);
        // If even the oldest record is in use, this stream may have lost its record in the same way.
        let is_crowded = age(&cell.id) != 0 && now.saturating_sub(age(&cell.used)) <= STREAM_KEPT_MS;
        self.forget_ids(if is_crowded { 0 } else { age(&cell.used) });
        cell.used.store(now, Ordering::Relaxed);
        self.put_shared(&cell.id, stream);
        self.put_shared(&cell.first, if is_crowded { u64::MAX } else { 0 });
        self.put_shared(&cell.last, 0);
        for word in &cell.bits {
            if word.load(Ordering::Relaxed) != 0 {
                self.put_shared(word, 0);
            }
        }
        Some(index)
    }

    /// Raises the stream's last id. Skipped ids count as not applied.
    fn raise(&mut self, index: usize, id: u64) {
        let cell = self.area.stream(index);
        let last = self.get(&cell.last);
        let mut jumped = last + 1;
        if id - last >= IDS_KEPT {
            jumped = id - IDS_KEPT + 1;
        }
        while jumped <= id {
            let (word, bit) = Self::bit(jumped);
            let (mask, step) = if jumped.is_multiple_of(64) && id - jumped >= 63 { (u64::MAX, 64) } else { (bit, 1) };
            let bits = self.get(&cell.bits[word]);
            if bits & mask != 0 {
                self.put_shared(&cell.bits[word], bits & !mask);
            }
            jumped += step;
        }
        self.put_shared(&cell.last, id);
    }

    fn set_bit(&mut self, index: usize, id: u64) {
        let (word, bit) = Self::bit(id);
        let cell = &self.area.stream(index).bits[word];
        let bits = self.get(cell);
        self.put_shared(cell, bits | bit);
        let first = &self.area.stream(index).first;
        if self.get(first) == u64::MAX {
            self.put_shared(first, id);
        }
    }

    /// The index of a PHP process's stream. The caller holds their shared lock.
    ///
    /// An unknown stream takes a reusable record. If there is none and `from` names an applied request, the stream
    /// replaces the least recently used one. Ids before `from` are then unknown, because their record may have been
    /// replaced, too.
    fn process_stream(&mut self, stream: u64, from: Option<u64>) -> Option<usize> {
        let (area, now) = (self.area, self.inner.hlc().wall_ms());
        let first = stream as usize % (area.process_stream_count / PROCESS_STREAM_WAYS) * PROCESS_STREAM_WAYS;
        let places = first..first + PROCESS_STREAM_WAYS;
        let used = |index: &usize| area.process_stream(*index).used.load(Ordering::Relaxed);
        let index = match places.clone().find(|index| area.process_stream(*index).id.load(Ordering::Relaxed) == stream)
        {
            Some(index) => index,
            None => {
                let reusable = places.clone().find(|index| area.process_stream(*index).is_reusable(now));
                let index = reusable.or_else(|| places.min_by_key(used).filter(|_| from.is_some()))?;
                let record = area.process_stream(index);
                self.forget_ids(reusable.as_ref().map_or(0, used));
                self.put_shared(&record.id, stream);
                self.put_shared(&record.last, 0);
                self.put_shared(&record.bits, 0);
                self.put_shared(&record.first, if reusable.is_some() { 0 } else { from.unwrap_or(0) });
                index
            }
        };
        area.process_stream(index).used.fetch_max(now, Ordering::Relaxed);
        Some(index)
    }

    /// Records whether request `id` of a process's stream was applied. Skipped ids count as not applied.
    fn record_result(&mut self, record: usize, id: u64, applied: bool) {
        let record = self.area.process_stream(record);
        let (last, mut bits) = (self.get(&record.last), self.get(&record.bits));
        if id > last {
            bits = if id - last < PROCESS_IDS_KEPT { bits << (id - last) } else { 0 };
            self.put_shared(&record.last, id);
        }
        let ago = last.max(id) - id;
        if ago < PROCESS_IDS_KEPT {
            self.put_shared(&record.bits, bits | u64::from(applied) << ago);
        }
    }

    /// Records the request id in the transaction; `false` if the id was used before. The caller holds their shared lock.
    pub fn mark_applied(&mut self, request: RequestId) -> bool {
        if request.stream & PROCESS_STREAM != 0 {
            let Some(record) = self.process_stream(request.stream, Some(request.id)) else { return false };
            let used_ms = self.inner.hlc().wall_ms() + OWN_STREAM_LEAD_MS;
            self.area.process_stream(record).used.store(used_ms, Ordering::Relaxed);
            let new = request.id > self.get(&self.area.process_stream(record).last) && request.id <= ID_MAX;
            if new {
                self.record_result(record, request.id, true);
            }
            return new;
        }
        let Some(index) = self.stream(request.stream, true) else { return false };
        if request.id <= self.get(&self.area.stream(index).last) || request.id > ID_MAX {
            return false;
        }
        self.raise(index, request.id);
        self.set_bit(index, request.id);
        true
    }

    /// The result of a process's request. Voids a request that has not arrived. If the stream's record may have been
    /// replaced, the result is unknown.
    fn resolve_process_request(&mut self, stream: u64, id: u64) -> CallResult {
        let Some(record) = self.process_stream(stream, None).filter(|_| id <= ID_MAX) else {
            return Err(Unknown(Cause::Forgotten));
        };
        let known = self.area.process_stream(record);
        if id > self.get(&known.last) {
            self.record_result(record, id, false);
            return Err(NotApplied(Cause::Rejected));
        }
        known.result(id)
    }
}

impl Store {
    /// The result of a request. If it was not applied, this voids its id, so that a late original is refused. Errors
    /// (nothing is voided): Busy, Damaged.
    pub fn resolve(&self, stream: u64, id: u64) -> Result<CallResult, Refusal> {
        let mut locked = self.inner.lock(SIDE_SHARD)?;
        locked.take_ids_lock()?;
        if stream & PROCESS_STREAM != 0 {
            let result = locked.resolve_process_request(stream, id);
            locked.commit();
            return Ok(result);
        }
        let Some(index) = locked.stream(stream, true) else { return Ok(Err(Unknown(Cause::Forgotten))) };
        let cell = locked.area.stream(index);
        let may_be_forgotten = id < locked.get(&cell.first);
        let last = locked.get(&cell.last);
        let (word, bit) = Locked::bit(id);
        let result = if id > ID_MAX {
            Err(NotApplied(Cause::Rejected))
        } else if id <= last && last - id < IDS_KEPT && locked.get(&cell.bits[word]) & bit != 0 {
            Ok(())
        } else if may_be_forgotten || last.saturating_sub(id) >= IDS_KEPT {
            Err(Unknown(Cause::Forgotten))
        } else {
            Err(NotApplied(Cause::Rejected))
        };
        if (last + 1..=ID_MAX).contains(&id) {
            locked.raise(index, id);
        }
        locked.commit();
        Ok(result)
    }

    /// Records that the owner has applied these requests of `stream`. Errors (nothing is recorded): Busy, Damaged.
    pub fn merge_applied(&self, stream: u64, ids: &[u64]) -> Result<(), Refusal> {
        let mut locked = self.inner.lock(SIDE_SHARD)?;
        locked.take_ids_lock()?;
        if stream & PROCESS_STREAM != 0 {
            if let Some(record) = locked.process_stream(stream, ids.iter().min().copied()) {
                ids.iter().filter(|id| **id <= ID_MAX).for_each(|id| locked.record_result(record, *id, true));
            }
        } else if let Some(index) = locked.stream(stream, true) {
            for id in ids.iter().filter(|id| **id <= ID_MAX) {
                let last = locked.get(&locked.area.stream(index).last);
                if *id > last {
                    locked.raise(index, *id);
                }
                if last.saturating_sub(*id) < IDS_KEPT {
                    locked.set_bit(index, *id);
                }
            }
        }
        locked.commit();
        Ok(())
    }

    /// The applied ids of each stream: among the last `count` for a node, all known ones for a PHP process. `None`: a
    /// paused process holds the lock.
    pub fn applied_lately(&self, count: u64) -> Option<Vec<(u64, Vec<u64>)>> {
        let mut locked = self.inner.lock(SIDE_SHARD).ok()?;
        locked.take_ids_lock().ok()?;
        let streams = (0..locked.area.stream_count).map(|index| locked.area.stream(index));
        let streams = streams.filter(|cell| cell.id.load(Ordering::Relaxed) != 0);
        let of_nodes = streams.map(|cell| (cell.id.load(Ordering::Relaxed), cell.applied(count)));
        let now = locked.inner.clock.now_ms();
        let records = (0..locked.area.process_stream_count)
            .map(|index| locked.area.process_stream(index))
            .filter(|record| !record.is_reusable(now));
        let of_processes = records.map(|record| (record.id.load(Ordering::Relaxed), record.applied()));
        Some(of_nodes.chain(of_processes).filter(|(_, ids)| !ids.is_empty()).collect())
    }

    /// Largest id seen of a stream, and the ids known to be applied among the last 4,096; `None`: unknown stream.
    pub fn applied(&self, stream: u64) -> Option<(u64, Vec<u64>)> {
        let mut locked = self.inner.lock(SIDE_SHARD).ok()?;
        locked.take_ids_lock().ok()?;
        let index = locked.stream(stream, false)?;
        let cell = locked.area.stream(index);
        Some((cell.last.load(Ordering::Relaxed), cell.applied(IDS_KEPT)))
    }
}
