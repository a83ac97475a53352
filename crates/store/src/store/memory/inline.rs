//! The records that lie in the two words of an entry's [room](Shape::SHARE_ROOM), and so need no chain.
//!
//! | flags | the room has |
//! |---|---|
//! | `FIRST_SHARE` | the sequence and the amount of the share of the incarnation's origin |
//! | `PACKED` and `FIRST_SHARE` | the origin of a share, and its amount above the epoch. Its sequence is the entry's value |
//! | `PACKED` | the floor of the own share, and the epoch with [`HAS_FLOOR`] |

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::item::Item;
use super::layout::{EntryRef, Meta, Shape};
use crate::record::{Key, Share};
use crate::store::fold::records::{Epoch, counts_in, floor_at, floor_record};

/// The bits of an [encoded](Epoch::encode) epoch that shares its word with an amount.
const EPOCH_BITS: u32 = 28;
const HAS_FLOOR: u64 = 1 << 63;
/// The flags that say what the room has.
pub(super) const ROOM_FLAGS: u64 = Shape::PACKED | Shape::FIRST_SHARE;

/// The sequence of a packed share after the own share has taken its word, for lack of memory. Any other copy of that
/// share replaces it.
const FORGOTTEN_SEQUENCE: u64 = 1;

/// The content of a room.
#[derive(Clone, Copy)]
pub(super) struct Inline {
    pub flags: u64,
    pub words: [u64; 2],
    /// The sequence of a packed share.
    pub value: Option<i64>,
}

/// The second word of a packed share. `None`: the two do not fit.
pub(crate) fn pack(share: &Share, epoch: Epoch) -> Option<u64> {
    let word = (share.amount << EPOCH_BITS) as u64 | epoch.encode(share.origin);
    (unpack([share.origin, word]) == (share.amount, epoch)).then_some(word)
}

pub(crate) fn unpack([origin, word]: [u64; 2]) -> (i64, Epoch) {
    (word as i64 >> EPOCH_BITS, Epoch::decode(word % (1 << EPOCH_BITS), origin))
}

impl Shape {
    /// Whether the entry's value is the sequence of a share, for as long as it has no own share.
    #[inline]
    pub fn has_packed_share(self) -> bool {
        self.0 & ROOM_FLAGS == ROOM_FLAGS
    }
}

impl Inline {
    /// Takes what fits into a room out of `records`, those of `item` in the segment `me`.
    pub fn take(records: &mut Vec<Share>, key: Key<'_>, item: &Item, me: u64) -> Option<Self> {
        let incarnation = item.incarnation;
        let epoch = Epoch::of(records, incarnation);
        let is_first = |share: &Share| share.origin == incarnation.origin && share.incarnation == incarnation;
        if let Some(at) = records.iter().position(is_first).filter(|_| epoch == Epoch::FIRST) {
            let Share { sequence, amount, .. } = records.remove(at);
            return Some(Self { flags: Shape::FIRST_SHARE, words: [sequence, amount as u64], value: None });
        }
        // A limit that this host counts keeps its window in the room.
        if records.is_empty() || key.is_limit() && item.has(Meta::OWN) {
            return None;
        }
        let epoch_record = epoch.record(incarnation);
        records.retain(|record| Some(*record) != epoch_record);
        let mut shares = records.iter().enumerate().filter(|(_, share)| counts_in(share, incarnation));
        if !item.has(Meta::OWN)
            && let Some((at, word)) = shares.find_map(|(at, share)| Some((at, pack(share, epoch)?)))
        {
            let Share { origin, sequence, .. } = records.remove(at);
            return Some(Self { flags: ROOM_FLAGS, words: [origin, word], value: Some(sequence as i64) });
        }
        let words = match floor_at(records, me, incarnation) {
            Some(at) => [records.remove(at).amount as u64, epoch.0 | HAS_FLOOR],
            None if epoch == Epoch::FIRST => return None,
            None => [0, epoch.0],
        };
        Some(Self { flags: Shape::PACKED, words, value: None })
    }
}

impl EntryRef<'_> {
    /// The records in its room, in the segment `me`. The caller holds the lock.
    pub fn inline_records(self, me: u64) -> Vec<Share> {
        let shape = self.shape();
        if shape.0 & ROOM_FLAGS == 0 {
            return Vec::new();
        }
        let incarnation = self.incarnation();
        let [first, second] = self.room(shape).map(|word| word.load(Relaxed));
        if !shape.has(Shape::PACKED) {
            return vec![Share { origin: incarnation.origin, incarnation, sequence: first, amount: second as i64 }];
        }
        if !shape.has_packed_share() {
            let floor = (second & HAS_FLOOR != 0).then(|| floor_record(me, incarnation, first as i64));
            return floor.into_iter().chain(Epoch(second & !HAS_FLOOR).record(incarnation)).collect();
        }
        let (value, meta) = self.halves();
        let sequence = if meta.has(Meta::OWN) { FORGOTTEN_SEQUENCE } else { value as u64 };
        let (amount, epoch) = unpack([first, second]);
        let share = Share { origin: first, incarnation, sequence, amount };
        [share].into_iter().chain(epoch.record(incarnation)).collect()
    }

    /// Whether its room has the floor of the own share.
    #[inline(never)]
    pub fn has_inline_floor(self, shape: Shape) -> bool {
        shape.0 & ROOM_FLAGS == Shape::PACKED && self.room(shape)[1].load(Acquire) & HAS_FLOOR != 0
    }
}
