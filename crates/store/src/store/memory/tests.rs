//! Checks the store's consistency, for tests. It takes every lock in turn and assumes that there are no concurrent
//! writes.
//!
//! The tests of other crates call it too, so it needs the feature `testing` rather than `cfg(test)`.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;

use super::bitfields::split;
use super::buckets::{Buckets, GROUP};
use super::chain::piece_granules;
use super::entry::entry_granules;
use super::heap::class_of;
use super::item::Form;
use super::layout::{HEAPS, IDS_LOCK, KINDS, Meta, SHARDS};
use super::shard::Locked;
use crate::kind::Kind;
use crate::record::{Epoch, Row};
use crate::store::Store;

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+));
        }
    };
}

/// A block: its reference, its granules, and whether it is free.
type Block = (u32, usize, bool);

impl Store {
    /// Checks entries, chains, counts and heaps. Errors: a description of the first inconsistency.
    pub fn verify(&self) -> Result<(), String> {
        let area = &self.inner.area;
        // Recovery after dead processes may free blocks, so it comes first.
        for index in 0..=SHARDS {
            let mut locked = self.inner.lock(index).map_err(|error| error.to_string())?;
            locked.free_deferred();
            for shared in (0..=IDS_LOCK).filter(|_| index == SHARDS) {
                locked.take_shared(shared, true).map_err(|error| error.to_string())?;
                locked.forget();
            }
        }
        let mut blocks = Vec::new();
        for index in 0..SHARDS {
            self.inner.lock(index).map_err(|error| error.to_string())?.verify(&mut blocks)?;
        }
        for heap in 0..HEAPS {
            self.list_free_blocks(heap, &mut blocks)?;
        }
        blocks.sort_unstable();
        let (mut next, mut follows_free) = (area.heap_start(0), false);
        for &(block, granules, is_free) in &blocks {
            ensure!(block == next, "the block {block} overlaps another, or follows one that leaked at {next}");
            let starts_heap = block == area.heap_start(area.heap_of(block, granules));
            ensure!(starts_heap || !(is_free && follows_free), "the free block {block} was not joined");
            let edges = [block, block + (granules as u32 - 1)];
            ensure!(edges.map(|edge| area.is_edge(edge)) == [is_free; 2], "the block {block} has wrong edges");
            (next, follows_free) = (block + granules as u32, is_free);
        }
        ensure!(next == area.heap_start(HEAPS), "the memory from {next} on has leaked");
        let words = (area.heap_start(0)..next).step_by(64).map(|reference| area.edge(reference).0.load(Relaxed));
        let edges: usize = words.map(|word| word.count_ones() as usize).sum();
        let expected: usize = blocks.iter().filter(|block| block.2).map(|block| block.1.min(2)).sum();
        ensure!(edges == expected, "{edges} edges are marked, not {expected}");
        Ok(())
    }

    fn list_free_blocks(&self, index: usize, blocks: &mut Vec<Block>) -> Result<(), String> {
        let (area, mut free) = (&self.inner.area, 0);
        let heap = &area.global().heaps[index];
        for (class, list) in heap.lists.iter().enumerate() {
            let (mut block, mut previous) = (list.load(Relaxed) as u32, 0);
            let is_marked = heap.classes[class / 64].load(Relaxed) >> (class % 64) & 1 != 0;
            ensure!(is_marked == (block != 0), "heap {index}: the bit of list {class} is wrong");
            while block != 0 {
                let ((next, before), granules) = (split(area.word(block, 0).load(Relaxed)), area.free_size(block));
                ensure!(before == previous, "the free block {block} has a wrong link back");
                let is_placed = class_of(granules) == class && area.heap_of(block, granules) == index;
                ensure!(is_placed, "the free block {block} is in the wrong list");
                ensure!(
                    area.free_size(block + (granules as u32 - 1)) == granules,
                    "the free block {block} has two sizes"
                );
                blocks.push((block, granules, true));
                (previous, block, free) = (block, next, free + granules as u64);
            }
        }
        ensure!(heap.free.load(Relaxed) == free, "heap {index}: {free} granules are free, counted otherwise");
        Ok(())
    }
}

impl Locked<'_> {
    fn verify(&self, blocks: &mut Vec<Block>) -> Result<(), String> {
        let (area, index) = (self.area, self.index);
        ensure!(self.shard.seq.load(Relaxed) & 1 == 0, "shard {index}: sequence is odd");
        let (mut usage, mut keys, mut bytes) = ([[0_u64; 2]; KINDS], HashSet::new(), Vec::new());
        let per_shard = area.bucket_mask as usize + 1;
        for bucket in index * per_shard..(index + 1) * per_shard {
            for reference in self.entries_of(bucket) {
                let (key, hash) = self.key_of(reference, &mut bytes);
                let meta = area.checked_entry(reference).meta();
                ensure!(area.bucket_of(hash) == bucket && meta.matches(hash), "{reference} is in the wrong bucket");
                ensure!(keys.insert(crate::record::KeyBuf::new(key)), "a key is there twice: {key:?}");
                ensure!(!meta.has(Meta::PINNED), "{reference} is pinned");
                ensure!(meta.has(Meta::LIVE) != meta.kind().is_tombstone(), "{reference} has the wrong kind");
                let of_form = meta.is_placeholder().then_some(Buckets::Placeholders);
                for set in [Buckets::Used, Buckets::of(meta.kind())].into_iter().chain(of_form) {
                    let bits = area.buckets(set).bits(bucket / GROUP);
                    ensure!(bits >> (bucket % GROUP) & 1 != 0, "bucket {bucket} is missing in {set:?}");
                }
                let [entries, size] = &mut usage[meta.kind() as usize];
                (*entries, *size) = (*entries + 1, *size + self.size_of(reference) as u64);
                self.verify_chains(reference, blocks)?;
            }
        }
        let counted = Kind::ALL.map(|kind| self.shard.usage(kind).each_ref().map(|count| count.load(Relaxed)));
        ensure!(counted == usage, "shard {index}: counts {counted:?}, found {usage:?}");
        Ok(())
    }

    fn verify_chains(&self, reference: u32, blocks: &mut Vec<Block>) -> Result<(), String> {
        let (entry, item) = (self.area.checked_entry(reference), self.load(reference));
        blocks.push((reference, entry_granules(entry.shape()), false));
        let pieces = self.area.pieces(entry.key_chain()).chain(self.area.pieces(entry.chain()));
        blocks.extend(pieces.map(|(piece, len)| (piece, piece_granules(len), false)));
        let inline =
            entry.inline_share(self.inner.origin(), &[]).map_or(0, |it| 1 + usize::from(it.epoch != Epoch::FIRST));
        let rows =
            item.rows(self.key_of(reference, &mut Vec::new()).0, self.inner.origin()).len().saturating_sub(inline);
        let expected = rows * Row::LEN + if let Form::Bytes(len) = item.form { len as usize } else { 0 };
        let len: usize = self.area.pieces(entry.chain()).map(|(_, len)| len).sum();
        // A delete or a takeover keeps the chain. So it may still have the record of a write that is no longer diverged.
        let left_over = if item.diverged.is_none() { Row::LEN } else { 0 };
        ensure!(len == expected || len == expected + left_over, "{reference}: chain of {len} bytes, not {expected}");
        Ok(())
    }
}
