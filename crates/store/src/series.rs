//! Tells the earlier writes of a host from those of other hosts.
//!
//! web2 sets a new expiry, gets no answer, and then deletes the key without an owner. If the owner has applied the expiry,
//! the key no longer has the base of the delete. So a write brings its stamp along, and later ones know that stamp.

use serde::{Deserialize, Serialize};

use crate::stamp::Stamp;

/// The diverged writes that were made one on top of the other. They have consecutive stamps, which each keeps when an
/// owner applies it. The default has no writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// The stamp of its first write.
    pub first: Stamp,
    /// The number of later writes.
    pub later: u32,
    /// Its host may have missed deletes since, and no other copy has confirmed the key.
    pub follows_gap: bool,
    /// An undo has restored its value, which no call has set.
    pub is_undo: bool,
}

impl Series {
    /// A series of one write.
    pub fn at(first: Stamp) -> Self {
        Self { first, ..Self::default() }
    }

    /// The series with one more write, which is made `now`.
    pub fn next(self, now: Stamp) -> Self {
        match self.later.checked_add(1).filter(|_| !self.is_empty()) {
            Some(later) => Self { later, ..self },
            None => Self { follows_gap: self.follows_gap, ..Self::at(now) },
        }
    }

    /// The series up to `stamp`, if that is of a call that was already under way when the series began.
    /// No call lasts longer than `call_max_ms`.
    pub fn including(self, stamp: Stamp, call_max_ms: u64) -> Self {
        let is_concurrent = stamp > self.last() && stamp.ms_since(self.first) <= call_max_ms;
        if is_concurrent { Self { later: (stamp.to_bits() - self.first.to_bits()) as u32, ..self } } else { self }
    }

    /// Whether it has no writes.
    pub fn is_empty(self) -> bool {
        self.first == Stamp::NONE
    }

    /// The stamp of its last write.
    pub fn last(self) -> Stamp {
        Stamp::from_bits(self.first.to_bits().saturating_add(self.later.into()))
    }

    /// Whether `stamp` is that of a write before the last one.
    pub fn builds_on(self, stamp: Stamp) -> bool {
        !self.is_empty() && (self.first..self.last()).contains(&stamp)
    }

    /// Whether both have begun with the same write.
    pub fn is_same(self, other: Self) -> bool {
        !self.is_empty() && self.first == other.first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_builds_on_the_earlier_ones_and_on_nothing_between_them() {
        let [first, soon, late] = [1, 2, 60_000].map(Stamp::at_ms);
        let series = Series::default().next(first).next(late).next(late).including(late, 1_000);
        assert_eq!(
            [first, first.next(), series.last(), soon].map(|it| series.builds_on(it)),
            [true, true, false, false]
        );
        assert_eq!((series.later, series.including(soon, 1_000).last()), (2, soon));
        assert!(!Series::default().builds_on(Stamp::NONE) && !Series::default().is_same(Series::default()));
    }
}
