//! A reading of the hybrid logical clock, which orders the writes within a term.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

/// The bits below the milliseconds.
const COUNTER_BITS: u32 = 16;

/// 48 bits of milliseconds, which are those since 1970 unless a wall clock was wrong, and 16 bits that count within a millisecond.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(transparent)]
#[serde(transparent)]
pub struct Stamp(u64);

impl Stamp {
    /// Never. It is earlier than every other stamp.
    pub const NONE: Self = Self(0);

    /// In the year 2210. Only a broken peer sends a later stamp, and it must not use the clock up.
    pub const RECEIVED_MAX: Self = Self::at_ms(7_573_824_000_000);

    /// The stamp that is stored or sent as `bits`.
    #[inline]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The stamp as it is stored and sent.
    #[inline]
    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// The first stamp of this millisecond since 1970.
    #[inline]
    pub const fn at_ms(wall_ms: u64) -> Self {
        Self(wall_ms << COUNTER_BITS)
    }

    /// Its milliseconds since 1970.
    #[inline]
    pub const fn wall_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// The whole milliseconds from `earlier` to this stamp; 0 if `earlier` is later.
    #[inline]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0) >> COUNTER_BITS
    }

    /// The whole milliseconds between two stamps, whichever is later.
    #[inline]
    pub const fn ms_apart(self, other: Self) -> u64 {
        self.0.abs_diff(other.0) >> COUNTER_BITS
    }

    /// The stamp `ms` milliseconds later, or the highest one.
    #[inline]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1 << COUNTER_BITS)))
    }

    /// The stamp `ms` milliseconds earlier, or [`Self::NONE`].
    #[inline]
    pub const fn minus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms.saturating_mul(1 << COUNTER_BITS)))
    }

    /// The stamp right after this one, or the highest one.
    #[inline]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A stamp in shared memory. Zeroed memory is [`Stamp::NONE`]. Its accesses order no others.
#[repr(transparent)]
pub struct StampCell(AtomicU64);

impl StampCell {
    /// The stamp.
    #[inline]
    pub fn get(&self) -> Stamp {
        Stamp(self.0.load(Relaxed))
    }

    /// Replaces it.
    #[inline]
    pub fn set(&self, stamp: Stamp) {
        self.0.store(stamp.0, Relaxed);
    }

    /// Replaces it if `stamp` is later.
    #[inline]
    pub fn raise(&self, stamp: Stamp) {
        self.0.fetch_max(stamp.0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_are_the_milliseconds_and_a_counter() {
        let stamp = Stamp::at_ms(5).next();
        assert_eq!(stamp.to_bits(), 0x5_0001);
        assert_eq!(stamp.wall_ms(), 5);
        assert_eq!(stamp.plus_ms(3).minus_ms(1).to_bits(), 0x7_0001);
    }

    #[test]
    fn spans_are_whole_milliseconds_and_never_wrap() {
        let early = Stamp::at_ms(5).next();
        let late = Stamp::at_ms(8);
        assert_eq!(late.ms_since(early), 2);
        assert_eq!(early.ms_since(late), 0);
        assert_eq!(early.ms_apart(late), 2);
        assert_eq!(early.minus_ms(6), Stamp::NONE);
        assert_eq!(late.plus_ms(1 << 48).to_bits(), u64::MAX);
    }
}
