//! The allocator: blocks of any number of granules, from heaps that all shards share.
//!
//! A heap keeps its free blocks in lists by size, and joins a freed block with its free neighbours (two-level segregated
//! fit). A free block has its list's links in its first word, and its size in its second and its last. A bitmap marks
//! its first and its last granule. A block in use has no header: its user knows its size.
//!
//! Each change is part of a shard's transaction, under the heap's lock. Other processes pass over a heap that a paused
//! process holds.

use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::fence;

use super::bitfields::{join, split};
use super::layout::{Area, GRANULE, HEAPS, Heap, SIZE_CLASSES};
use super::shard::Locked;

/// Each size below this many granules has a list of its own. Above it, eight lists divide each power of two.
const EXACT_SIZES: usize = 64;

/// The list of a free block of this many granules.
pub(crate) fn class_of(granules: usize) -> usize {
    if granules < EXACT_SIZES {
        return granules;
    }
    let power = granules.ilog2() as usize;
    (EXACT_SIZES + (power - EXACT_SIZES.ilog2() as usize) * 8 + (granules >> (power - 3) & 7)).min(SIZE_CLASSES - 1)
}

/// The first list whose blocks all have at least this many granules.
fn class_above(granules: usize) -> usize {
    class_of(granules - 1) + 1
}

impl Heap {
    /// The lists that have a block, a bit each. Without the lock it is a hint.
    fn classes(&self) -> u128 {
        u128::from(self.classes[0].load(Relaxed)) | u128::from(self.classes[1].load(Relaxed)) << 64
    }

    /// The last list that has a block; 0: none. Without the lock it is a hint.
    fn largest_class(&self) -> usize {
        self.classes().checked_ilog2().unwrap_or(0) as usize
    }
}

impl Area {
    /// Makes the whole heap one free block.
    pub(super) fn init_heap(&self, index: usize) {
        let (heap, first, granules) = (&self.global().heaps[index], self.heap_start(index), self.heap_granules);
        let (last, class) = (first + (granules as u32 - 1), class_of(granules));
        for reference in [first, last] {
            self.word(reference, 1).store(granules as u64, Relaxed);
            let (word, bit) = self.edge(reference);
            word.fetch_or(bit, Relaxed);
        }
        heap.lists[class].store(first.into(), Relaxed);
        heap.classes[class / 64].store(1 << (class % 64), Relaxed);
        heap.free.store(granules as u64, Relaxed);
    }

    /// The bytes of all free blocks.
    pub fn free_bytes(&self) -> u64 {
        let granules = self.global().heaps.iter().map(|heap| heap.free.load(Relaxed));
        granules.fold(0, u64::saturating_add).saturating_mul(GRANULE as u64)
    }

    /// The size of the free block whose first or last granule this is.
    pub fn free_size(&self, edge: u32) -> usize {
        self.word(edge, 1).load(Relaxed) as u32 as usize
    }

    pub fn is_edge(&self, reference: u32) -> bool {
        let (word, bit) = self.edge(reference);
        word.load(Relaxed) & bit != 0
    }
}

impl Locked<'_> {
    /// Takes a heap's lock for the transaction being built. `false`: it is held. With `waits`, only a paused holder
    /// makes it fail, and only the first caller waits for that one.
    pub fn take_heap(&mut self, index: usize, waits: bool) -> bool {
        let is_stuck = &self.area.shared_lock(index).is_stuck;
        let was_stuck = is_stuck.load(Relaxed) != 0;
        let is_taken = self.take_shared(index, waits && !was_stuck).is_ok();
        if is_taken && was_stuck || !is_taken && waits {
            is_stuck.store((!is_taken).into(), Relaxed);
        }
        is_taken
    }

    /// Adds the allocation of `most` granules to an empty transaction. If no free block has that many, it takes the
    /// largest one of at least `least`. Returns the block and its size.
    pub fn allocate(&mut self, least: usize, most: usize) -> Option<(u32, usize)> {
        let heaps = &self.area.global().heaps;
        let first = self.index % HEAPS;
        for waits in [false, true] {
            for index in (first..HEAPS).chain(0..first).filter(|index| heaps[*index].classes() >> class_of(most) != 0) {
                if let found @ Some(_) = self.allocate_in(index, waits, most, most) {
                    return found;
                }
            }
        }
        let mut by_largest: [usize; HEAPS] = std::array::from_fn(|index| index);
        let largest = heaps.each_ref().map(Heap::largest_class);
        by_largest.sort_unstable_by_key(|index| std::cmp::Reverse(largest[*index]));
        let mut able = by_largest.into_iter().filter(|index| least < most && largest[*index] >= class_of(least));
        able.find_map(|index| self.allocate_in(index, true, least, most))
    }

    fn allocate_in(&mut self, index: usize, waits: bool, least: usize, most: usize) -> Option<(u32, usize)> {
        if !self.take_heap(index, waits) {
            return None;
        }
        let area = self.area;
        let heap = &area.global().heaps[index];
        let first_with = |class: usize, granules| {
            Some(heap.lists[class].load(Relaxed) as u32)
                .filter(|block| *block != 0 && area.free_size(*block) >= granules)
        };
        let of_other_class = || match heap.classes() >> class_above(most) {
            0 => first_with(heap.largest_class(), least),
            larger => first_with(class_above(most) + larger.trailing_zeros() as usize, 0),
        };
        let Some(block) = first_with(class_of(most), most).or_else(of_other_class) else {
            self.forget();
            return None;
        };
        let size = area.free_size(block);
        area.expect(size >= least && area.is_edge(block), "a free block");
        let taken = size.min(most);
        self.unlist(index, block, size);
        if size > taken {
            self.list(heap, block + taken as u32, size - taken);
        }
        self.put_shared(&heap.free, heap.free.load(Relaxed).wrapping_sub(taken as u64));
        self.allocated += taken * GRANULE;
        // A lock-free reader may still be in this block. If it sees new bytes, it must also see that the block was freed.
        fence(Release);
        Some((block, taken))
    }

    /// Adds the release of a block to an empty transaction, which has the lock of its heap.
    pub fn release(&mut self, block: u32, granules: usize) {
        let area = self.area;
        let index = area.heap_of(block, granules);
        let (heap, start) = (&area.global().heaps[index], area.heap_start(index));
        area.expect(!area.is_edge(block), "a block that was never allocated");
        let (mut first, mut size, after) = (block, granules, block + granules as u32);
        if block > start && area.is_edge(block - 1) {
            let before = area.free_size(block - 1);
            first = block.wrapping_sub(before as u32);
            self.unlist(index, first, before);
            size += before;
        }
        if ((after - start) as usize) < area.heap_granules && area.is_edge(after) {
            let next = area.free_size(after);
            self.unlist(index, after, next);
            size += next;
        }
        self.list(heap, first, size);
        self.put_shared(&heap.free, heap.free.load(Relaxed).wrapping_add(granules as u64));
    }

    fn put_edges(&mut self, block: u32, granules: usize, is_free: bool) {
        for reference in [block, block + (granules as u32 - 1)] {
            let (word, bit) = self.area.edge(reference);
            let bits = self.get(word);
            self.put_shared(word, if is_free { bits | bit } else { bits & !bit });
        }
    }

    fn put_first(&mut self, heap: &Heap, class: usize, first: u32) {
        self.put_shared(&heap.lists[class], first.into());
        let (word, bit) = (&heap.classes[class / 64], 1 << (class % 64));
        let bits = self.get(word);
        if (bits & bit != 0) != (first != 0) {
            self.put_shared(word, bits ^ bit);
        }
    }

    /// Links the free `block` back to `previous`. Block 0 is the end of a list, and has no link.
    fn put_previous(&mut self, block: u32, previous: u32) {
        if block != 0 {
            let links = self.area.word(block, 0);
            let (next, _) = split(self.get(links));
            self.put_shared(links, join(next, previous));
        }
    }

    fn list(&mut self, heap: &Heap, block: u32, granules: usize) {
        let area = self.area;
        let class = class_of(granules);
        let next = self.get(&heap.lists[class]) as u32;
        self.put_previous(next, block);
        self.put_shared(area.word(block, 0), join(next, 0));
        self.put_shared(area.word(block, 1), granules as u64);
        self.put_shared(area.word(block + (granules as u32 - 1), 1), granules as u64);
        self.put_first(heap, class, block);
        self.put_edges(block, granules, true);
    }

    fn unlist(&mut self, index: usize, block: u32, granules: usize) {
        self.area.expect(self.area.heap_of(block, granules) == index, "a free block");
        let (next, previous) = split(self.get(self.area.word(block, 0)));
        self.put_previous(next, previous);
        if previous != 0 {
            let links = self.area.word(previous, 0);
            let (_, before) = split(self.get(links));
            self.put_shared(links, join(next, before));
        } else {
            self.put_first(&self.area.global().heaps[index], class_of(granules), next);
        }
        self.put_edges(block, granules, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_of_the_class_above_a_size_is_large_enough() {
        for granules in 1..=4_200 {
            assert!(class_of(granules) >= class_of(granules - 1) && class_above(granules) < SIZE_CLASSES);
            assert!((1..granules).rev().take(600).all(|smaller| class_of(smaller) < class_above(granules)));
            assert!(class_above(granules) <= class_of(granules) + 1);
        }
    }
}
