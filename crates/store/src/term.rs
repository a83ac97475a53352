//! The term of a slot, which orders its owners.

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The bits below the count.
const CLAIMANT_BITS: u32 = 32;

/// One ownership of a slot. The upper 32 bits count the slot's changes of owner. The lower 32 are those of the
/// claimant's origin, which break ties after a partition.
///
/// The term of a state may be [raised](Self::raised). No comparison sees that.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(into = "u64")]
pub struct Term(u64);

/// The bit of a raised term.
const RAISED: u64 = 1 << 63;

impl PartialEq for Term {
    fn eq(&self, other: &Self) -> bool {
        self.to_bits() == other.to_bits()
    }
}

impl Eq for Term {}

impl PartialOrd for Term {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Term {
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_bits().cmp(&other.to_bits())
    }
}

impl From<Term> for u64 {
    fn from(term: Term) -> Self {
        term.to_bits()
    }
}

impl Term {
    /// The slot has had no owner, or there is no cluster.
    pub const NONE: Self = Self(0);

    /// The highest term that a message can carry. Only a faulty peer takes a slot that far.
    pub const MAX: Self = Self((1 << 62) - 1);

    /// The term that is stored or sent as `bits`.
    #[inline]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The term as it is stored and sent.
    #[inline]
    pub const fn to_bits(self) -> u64 {
        self.0 & !RAISED
    }

    /// Like [`Self::to_bits`], but it keeps whether the term is raised.
    #[inline]
    pub const fn to_word(self) -> u64 {
        self.0
    }

    /// This term for a state that an earlier owner has written.
    #[inline]
    pub const fn raised(self) -> Self {
        Self(self.0 | RAISED)
    }

    /// Whether its state was written in an earlier term. Snapshots and protocol 3 do not tell.
    #[inline]
    pub const fn is_raised(self) -> bool {
        self.0 & RAISED != 0
    }

    /// The lowest term with this [count](Self::count).
    #[inline]
    pub const fn with_count(count: u64) -> Self {
        Self(count << CLAIMANT_BITS)
    }

    /// The changes of owner up to this term, the skipped ones included.
    #[inline]
    pub const fn count(self) -> u64 {
        self.to_bits() >> CLAIMANT_BITS
    }

    /// The same claimant's term, `count` changes of owner later. It may exceed [`Self::MAX`].
    #[inline]
    pub const fn skip(self, count: u64) -> Self {
        Self(self.to_bits() + Self::with_count(count).0)
    }

    /// The term in which the segment `origin` follows this one. The count stops at that of [`Self::MAX`].
    #[inline]
    pub fn next_for(self, origin: u64) -> Self {
        let count = (self.count() + 1).min(Self::MAX.count());
        Self(Self::with_count(count).0 | u64::from(origin as u32))
    }

    /// Whether the segment `origin` has claimed this term, as far as 32 bits can tell.
    #[inline]
    pub const fn is_claimed_by(self, origin: u64) -> bool {
        self.0 as u32 == origin as u32
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_bits().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_term_is_larger_for_any_claimant() {
        let first = Term::NONE.next_for(u64::MAX);
        assert!(first.next_for(0) > first);
        assert_ne!(first.next_for(1), first.next_for(2));
        assert_eq!(Term::MAX.next_for(u64::MAX), Term::MAX);
    }

    #[test]
    fn the_bits_are_the_count_and_the_claimant() {
        let term = Term::with_count(2).next_for(0xaaaa_0000_0007).skip(16);
        assert_eq!(term.to_bits(), 0x13_0000_0007);
        assert_eq!(term.count(), 19);
        assert!(term.is_claimed_by(0xaaaa_0000_0007));
        assert!(!term.is_claimed_by(9));
    }
}
