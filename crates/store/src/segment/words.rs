//! Reads and writes rows of shared words, and the bits of one word.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Loads the words one after the other. The loads order no other accesses.
#[inline]
pub(crate) fn load_all<const N: usize>(cells: &[AtomicU64; N]) -> [u64; N] {
    cells.each_ref().map(|cell| cell.load(Relaxed))
}

/// Stores as many `words` as fit, from the first cell on. The stores order no other accesses.
pub(crate) fn store_all(cells: &[AtomicU64], words: impl IntoIterator<Item = u64>) {
    cells.iter().zip(words).for_each(|(cell, word)| cell.store(word, Relaxed));
}

/// The positions of the bits that are set, from the lowest on.
#[inline]
pub(crate) fn ones_of(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (bits != 0).then(|| bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(lowest as usize)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ones_come_in_ascending_order() {
        assert_eq!(ones_of(0).next(), None);
        assert_eq!(Vec::from_iter(ones_of(1 << 63 | 0b1101)), [0, 2, 3, 63]);
    }
}
