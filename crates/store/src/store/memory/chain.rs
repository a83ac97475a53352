//! Chains of pieces, which hold values, lists of shares, and keys that found no room in their entry.
//!
//! A piece is a block of any size, so a chain fits into whatever memory is free. Each piece is allocated or freed in a
//! transaction of its own. Meanwhile the shard's `unlinked` points to the chain, so a kill leaks nothing.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::bitfields::{join, split};
use super::layout::{Area, GRANULE, PIECE_HEAD};
use super::shard::Locked;

/// The largest piece, in granules.
const PIECE_MAX: usize = 4_096;
/// A free block of fewer granules is a *scrap*, unless it holds the rest of a chain. A short value thus has one piece.
const PIECE_MIN: usize = 33;
/// The smallest scrap that is used. Half of a smaller one would be its header.
const SCRAP_MIN: usize = 2;

/// The parts of an entry that are allocated apart.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The entry itself. While it is unlinked, it has the header of a piece.
    Entry,
    Key,
    /// Its records and bytes.
    Content,
}

/// The granules of a piece with `len` bytes of data.
pub(crate) fn piece_granules(len: usize) -> usize {
    (PIECE_HEAD + len).div_ceil(GRANULE)
}

/// The header of a block of this size that is freed as the last piece of a chain.
pub(crate) fn header_of_block(granules: usize) -> u64 {
    join(0, (granules * GRANULE - PIECE_HEAD) as u32)
}

impl Area {
    /// The pieces of a chain, each with the length of its data.
    pub fn pieces(&self, chain: u32) -> impl Iterator<Item = (u32, usize)> {
        let (mut next, mut left) = (chain, self.blocks_max());
        std::iter::from_fn(move || {
            let piece = (next != 0).then_some(next)?;
            let (after, len) = split(self.word(piece, 0).load(Acquire));
            let granules = piece_granules(len as usize);
            self.expect(len != 0 && granules <= left.min(PIECE_MAX), "a piece of a value");
            (next, left) = (after, left - granules);
            Some((piece, len as usize))
        })
    }

    /// The bytes of memory that a chain takes.
    pub fn chain_size(&self, chain: u32) -> usize {
        self.pieces(chain).map(|(_, len)| piece_granules(len) * GRANULE).sum()
    }

    /// Appends the bytes of a chain, piece by piece until there are at least `enough`.
    pub fn read_chain(&self, chain: u32, enough: usize, out: &mut Vec<u8>) {
        for (piece, len) in self.pieces(chain) {
            self.read(piece, len, out);
            if out.len() >= enough {
                return;
            }
        }
    }
}

impl<'s> Locked<'s> {
    pub fn unlinked(&self, part: Part) -> &'s AtomicU64 {
        &self.shard.unlinked[part as usize]
    }

    /// Allocates the block of an entry, and leaves it unlinked. The transaction must be empty.
    pub fn build_entry(&mut self, granules: usize) -> Option<u32> {
        let (block, _) = self.allocate(granules, granules)?;
        self.put_shared(self.area.word(block, 0), header_of_block(granules));
        self.put(self.unlinked(Part::Entry), block.into());
        self.commit();
        Some(block)
    }

    /// Builds an unlinked chain of `first` and then `second`, and returns it; 0 for no bytes. The length of `first` is
    /// a multiple of 8, and the transaction is empty. Error: the bytes that found no room.
    pub fn build(&mut self, part: Part, first: &[u8], second: &[u8]) -> Result<u32, usize> {
        let (area, mut end, mut chain) = (self.area, first.len() + second.len(), 0);
        if end > PIECE_MIN * GRANULE && end as u64 > area.free_bytes() {
            return Err(end - area.free_bytes().min(end as u64 - 1) as usize + PIECE_HEAD);
        }
        let least = if self.takes_scraps { SCRAP_MIN } else { PIECE_MIN };
        // From the end to the start, so that each piece is put before the one built last.
        while end > 0 {
            let most = piece_granules(end).min(PIECE_MAX);
            let (piece, granules) = self.allocate(least.min(most), most).ok_or(end + PIECE_HEAD)?;
            let start = end.saturating_sub(granules * GRANULE - PIECE_HEAD).next_multiple_of(8);
            self.put_shared(area.word(piece, 0), join(chain, (end - start) as u32));
            self.put(self.unlinked(part), piece.into());
            self.commit();
            let split = first.len().clamp(start, end);
            if start < split {
                area.write(piece, PIECE_HEAD, &first[start..split]);
            }
            if split < end {
                area.write(piece, PIECE_HEAD + (split - start), &second[split - first.len()..end - first.len()]);
            }
            (chain, end) = (piece, start);
        }
        Ok(chain)
    }

    /// Frees the unlinked chains. The transaction must be empty.
    pub fn free_unlinked(&mut self) {
        for list in &self.shard.unlinked {
            while let Some((piece, len)) = self.area.pieces(list.load(Relaxed) as u32).next() {
                let heap = self.area.heap_of(piece, piece_granules(len));
                let header = self.area.word(piece, 0);
                let (next, _) = split(header.load(Relaxed));
                if self.take_heap(heap, true) {
                    self.release(piece, piece_granules(len));
                } else {
                    let deferred = &self.shard.deferred[heap];
                    self.put(header, join(deferred.load(Relaxed) as u32, len as u32));
                    self.put(deferred, piece.into());
                }
                self.put(list, next.into());
                self.commit();
            }
        }
    }

    /// Frees the blocks whose heap was held when they were unlinked. The transaction must be empty, and no chain unlinked.
    pub fn free_deferred(&mut self) {
        for (heap, list) in self.shard.deferred.iter().enumerate() {
            let chain = list.load(Relaxed);
            // While the heap is still held, each piece would only return to this list.
            if chain != 0 && self.take_heap(heap, true) {
                self.put(self.unlinked(Part::Content), chain);
                self.put(list, 0);
                self.commit();
                self.free_unlinked();
            }
        }
    }
}
