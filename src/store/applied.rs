//! Which requests have been applied: per stream the largest id seen and a bitmap of the last [`IDS_KEPT`]. Of a PHP process's
//! stream, of which there may be thousands, those that it sends at once are enough: when one of them is asked after, it sends no
//! more.
//!
//! The words belong to no shard: they are written under the global lock, in the transaction of the change itself
//! ([`Locked::mark_applied`]) or in one of the side shard.

use std::sync::atomic::{AtomicU64, Ordering};

use super::layout::{IDS_KEPT, LINE_WAYS, ProcessStreamIds, SIDE_SHARD, StreamIds};
use super::shard::Locked;
use super::{RequestId, Store};
use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{CallResult, Cause, Refusal};
use crate::record::PROCESS_STREAM;

/// Larger ids (nobody counts that far) are refused, so that arithmetic on ids cannot overflow.
const ID_MAX: u64 = u64::MAX / 2;
const WORDS: usize = (IDS_KEPT / 64) as usize;

/// Requests that a line remembers.
const LINE_IDS: u64 = u64::BITS as u64;

/// After this time nobody asks after a request of a process any more, in milliseconds: members are remembered as long.
const LINE_KEPT_MS: u64 = 600_000;

impl ProcessStreamIds {
    /// Whether its place may be had at `now_ms`.
    fn is_over(&self, now_ms: u64) -> bool {
        self.id.load(Ordering::Relaxed) == 0 || now_ms.saturating_sub(self.used.load(Ordering::Relaxed)) > LINE_KEPT_MS
    }

    /// What became of request `id`. One that has not come has not been applied, yet.
    fn fate(&self, id: u64) -> CallResult {
        let (last, bits) = (self.last.load(Ordering::Relaxed), self.bits.load(Ordering::Relaxed));
        match last.checked_sub(id) {
            _ if id < self.first.load(Ordering::Relaxed) => Err(Unknown(Cause::Forgotten)),
            Some(LINE_IDS..) => Err(Unknown(Cause::Forgotten)),
            Some(ago) if bits >> ago & 1 != 0 => Ok(()),
            _ => Err(NotApplied(Cause::Rejected)),
        }
    }

    /// Those that are known to be applied.
    fn applied(&self) -> Vec<u64> {
        let last = self.last.load(Ordering::Relaxed);
        let ids = (last + 1).saturating_sub(LINE_IDS).max(1)..=last;
        ids.filter(|id| self.fate(*id).is_ok()).collect()
    }
}

impl StreamIds {
    /// Of its last `count` ids (at most [`IDS_KEPT`]) those that are applied.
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

    /// The stream's place; the least recently used one's is taken for a stream not known. Holds the global lock.
    fn stream(&mut self, stream: u64, create: bool) -> Option<usize> {
        let area = self.area;
        let streams = 0..area.stream_count;
        let now = self.inner.clock.now_ms();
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
        cell.used.store(now, Ordering::Relaxed);
        self.put_global(&cell.id, stream);
        self.put_global(&cell.last, 0);
        for word in &cell.bits {
            if word.load(Ordering::Relaxed) != 0 {
                self.put_global(word, 0);
            }
        }
        Some(index)
    }

    /// Raises the stream's last id; ids jumped over are not applied.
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
                self.put_global(&cell.bits[word], bits & !mask);
            }
            jumped += step;
        }
        self.put_global(&cell.last, id);
    }

    fn set_bit(&mut self, index: usize, id: u64) {
        let (word, bit) = Self::bit(id);
        let cell = &self.area.stream(index).bits[word];
        let bits = self.get(cell);
        self.put_global(cell, bits | bit);
    }

    /// The place of a process's stream. For one not known it is made, where nobody can still be asked after. Elsewhere the least
    /// recently used one's is taken only for a request that was applied, `from`: those before it may have been known here.
    /// Holds the global lock.
    fn line(&mut self, stream: u64, from: Option<u64>) -> Option<usize> {
        let (area, now) = (self.area, self.inner.clock.now_ms());
        let first = stream as usize % (area.line_count / LINE_WAYS) * LINE_WAYS;
        let places = first..first + LINE_WAYS;
        let used = |index: &usize| area.line(*index).used.load(Ordering::Relaxed);
        let index = match places.clone().find(|index| area.line(*index).id.load(Ordering::Relaxed) == stream) {
            Some(index) => index,
            None => {
                let over = places.clone().find(|index| area.line(*index).is_over(now));
                let index = over.or_else(|| places.min_by_key(used).filter(|_| from.is_some()))?;
                let line = area.line(index);
                self.put_global(&line.id, stream);
                self.put_global(&line.last, 0);
                self.put_global(&line.bits, 0);
                self.put_global(&line.first, if over.is_some() { 0 } else { from.unwrap_or(0) });
                index
            }
        };
        area.line(index).used.store(now, Ordering::Relaxed);
        Some(index)
    }

    /// Notes whether request `id` of a line was applied. What was jumped over was not.
    fn note(&mut self, line: usize, id: u64, applied: bool) {
        let line = self.area.line(line);
        let (last, mut bits) = (self.get(&line.last), self.get(&line.bits));
        if id > last {
            bits = if id - last < LINE_IDS { bits << (id - last) } else { 0 };
            self.put_global(&line.last, id);
        }
        let ago = last.max(id) - id;
        if ago < LINE_IDS {
            self.put_global(&line.bits, bits | u64::from(applied) << ago);
        }
    }

    /// Adds the mark of a request to the transaction; `false` if the id was used before. Holds the global lock.
    pub fn mark_applied(&mut self, request: RequestId) -> bool {
        if request.stream & PROCESS_STREAM != 0 {
            let Some(line) = self.line(request.stream, Some(request.id)) else { return false };
            let new = request.id > self.get(&self.area.line(line).last) && request.id <= ID_MAX;
            if new {
                self.note(line, request.id, true);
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

    /// What became of a process's request. One that has not come is voided. Where its stream's place may be another's by now
    /// that cannot be told.
    fn fate_on_line(&mut self, stream: u64, id: u64) -> CallResult {
        let Some(line) = self.line(stream, None).filter(|_| id <= ID_MAX) else {
            return Err(Unknown(Cause::Forgotten));
        };
        let known = self.area.line(line);
        if id > self.get(&known.last) {
            self.note(line, id, false);
            return Err(NotApplied(Cause::Rejected));
        }
        known.fate(id)
    }
}

impl Store {
    /// What became of a request. Asking voids it if it was not applied: a late original will be refused. When a
    /// stopped process holds the table the answer is Unknown, and nothing is voided.
    pub fn resolve(&self, stream: u64, id: u64) -> CallResult {
        self.try_resolve(stream, id).unwrap_or(Err(Unknown(Cause::Forgotten)))
    }

    fn try_resolve(&self, stream: u64, id: u64) -> Result<CallResult, Refusal> {
        let mut locked = self.inner.lock(SIDE_SHARD)?;
        locked.take_global()?;
        if stream & PROCESS_STREAM != 0 {
            let fate = locked.fate_on_line(stream, id);
            locked.commit();
            return Ok(fate);
        }
        let Some(index) = locked.stream(stream, true) else { return Ok(Err(Unknown(Cause::Forgotten))) };
        let cell = locked.area.stream(index);
        let last = locked.get(&cell.last);
        let (word, bit) = Locked::bit(id);
        let fate = if id > ID_MAX {
            Err(NotApplied(Cause::Rejected))
        } else if id > last {
            locked.raise(index, id);
            Err(NotApplied(Cause::Rejected))
        } else if last - id >= IDS_KEPT {
            Err(Unknown(Cause::Forgotten))
        } else if locked.get(&cell.bits[word]) & bit != 0 {
            Ok(())
        } else {
            Err(NotApplied(Cause::Rejected))
        };
        locked.commit();
        Ok(fate)
    }

    /// Notes that the owner has applied these requests of `stream`. When a stopped process holds the table nothing is
    /// noted and `false` is returned.
    pub fn merge_applied(&self, stream: u64, ids: &[u64]) -> bool {
        let Ok(mut locked) = self.inner.lock(SIDE_SHARD) else { return false };
        if locked.take_global().is_err() {
            return false;
        }
        if stream & PROCESS_STREAM != 0 {
            if let Some(line) = locked.line(stream, ids.iter().min().copied()) {
                ids.iter().filter(|id| **id <= ID_MAX).for_each(|id| locked.note(line, *id, true));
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
        true
    }

    /// The requests known to be applied, by stream, among its last `count` ids; `None`: a stopped process holds the table.
    pub fn applied_lately(&self, count: u64) -> Option<Vec<(u64, Vec<u64>)>> {
        let mut locked = self.inner.lock(SIDE_SHARD).ok()?;
        locked.take_global().ok()?;
        let streams = (0..locked.area.stream_count).map(|index| locked.area.stream(index));
        let streams = streams.filter(|cell| cell.id.load(Ordering::Relaxed) != 0);
        let of_nodes = streams.map(|cell| (cell.id.load(Ordering::Relaxed), cell.applied(count)));
        let now = locked.inner.clock.now_ms();
        let lines = (0..locked.area.line_count).map(|index| locked.area.line(index)).filter(|line| !line.is_over(now));
        let of_processes = lines.map(|line| (line.id.load(Ordering::Relaxed), line.applied()));
        Some(of_nodes.chain(of_processes).filter(|(_, ids)| !ids.is_empty()).collect())
    }

    /// Largest id seen of a stream, and the ids known to be applied among the last 4,096; `None`: unknown stream.
    pub fn applied(&self, stream: u64) -> Option<(u64, Vec<u64>)> {
        let mut locked = self.inner.lock(SIDE_SHARD).ok()?;
        locked.take_global().ok()?;
        let index = locked.stream(stream, false)?;
        let cell = locked.area.stream(index);
        Some((cell.last.load(Ordering::Relaxed), cell.applied(IDS_KEPT)))
    }
}
