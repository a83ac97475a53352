//! The share that lies in the two words of an entry's [room](Shape::SHARE_ROOM), and so needs no chain.
//!
//! | flags | the room has |
//! |---|---|
//! | `FIRST_SHARE` | the time and the amount of the plain share of the incarnation's origin |
//! | `PACKED` and `FIRST_SHARE` | the name of a share, and its amount above the epoch. Its time is the entry's value |
//! | `PACKED` | the name of the open share, and [`HAS_NAME`] above its confirmed amount and the epoch |
//! | `PACKED`, in layout 9 | the confirmed amount of the open share, and the epoch |
//!
//! An open share that neither the room nor the chain names is plain.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::item::{Item, implied_share};
use super::layout::{EntryRef, Shape};
use crate::record::{Epoch, Key, Name, Row, Rows, Share, Stamp};

/// The bits of an [encoded](Epoch::encode) epoch that shares its word with an amount.
const EPOCH_BITS: u32 = 28;
const HAS_NAME: u64 = 1 << 62;
/// The flags that say what the room has.
pub(super) const ROOM_FLAGS: u64 = Shape::PACKED | Shape::FIRST_SHARE;

/// The time of a packed share after the open share has taken its word, for lack of memory. Any other reading replaces it.
const FORGOTTEN: i64 = 1;

/// The content of a room.
pub(crate) struct Inline {
    pub flags: u64,
    pub words: [u64; 2],
    /// The entry's value, if it has no open share.
    pub value: i64,
}

/// The name for which the room encodes the epoch of the share `name`: most likely that of the last fold's result.
#[inline]
fn folded_name(name: Name, chain: &[Row]) -> Name {
    if chain.is_empty() {
        return name;
    }
    let others = || chain.iter().filter_map(|row| row.to_share()).map(|it| it.name).filter(|other| *other != name);
    let base = [name].into_iter().chain(others()).find(|it| matches!(it, Name::Base(_)));
    base.or_else(|| others().next().filter(|_| matches!(name, Name::Opened(..)))).unwrap_or(name)
}

impl Inline {
    /// `None`: the share does not fit.
    pub fn of(share: &Share, chain: &[Row]) -> Option<Self> {
        let (name, read_at) = (share.name.to_word(), share.read_at.to_bits());
        let epoch =
            Some(share.epoch.encode(folded_name(share.name, chain))).filter(|epoch| epoch >> EPOCH_BITS == 0)?;
        let pack = |amount: i64, spare_bits: u32| {
            let shift = EPOCH_BITS + spare_bits;
            (amount << shift >> shift == amount).then_some((amount << shift) as u64 >> spare_bits | epoch)
        };
        Some(match share.name {
            Name::Absorbed { .. } => return None,
            _ if share.is_open => {
                Self { flags: Shape::PACKED, words: [name, pack(share.confirmed, 2)? | HAS_NAME], value: 0 }
            }
            _ if name == share.incarnation.origin && epoch == 0 => {
                Self { flags: Shape::FIRST_SHARE, words: [read_at, share.amount as u64], value: 0 }
            }
            _ => Self { flags: ROOM_FLAGS, words: [name, pack(share.amount, 0)?], value: read_at as i64 },
        })
    }

    /// Takes what fits into a room out of `rows`, those of `item`.
    pub(super) fn take(rows: &mut Rows, key: Key<'_>, item: &Item) -> Option<Self> {
        let open = item.shares.open_share();
        // A limit that this host counts keeps its window in the room.
        let candidates =
            open.into_iter().chain(item.shares.of(item.incarnation)).filter(|it| !it.is_open || !key.is_limit());
        let fits = |share| Inline::of(share, rows).filter(|it| open.is_none() || it.flags != ROOM_FLAGS);
        let mut listed = candidates.filter(|it| rows.contains(&Row::of_share(it)));
        let (share, inline) = listed.find_map(|share| Some((share, fits(share)?)))?;
        let taken = [Some(Row::of_share(share)), Row::of_epoch(share.incarnation, share.epoch)];
        rows.retain(|row| !taken.contains(&Some(*row)));
        Some(inline)
    }
}

impl EntryRef<'_> {
    /// The share in its room, in the segment `me`. The caller holds the lock.
    pub fn inline_share(self, me: u64, chain: &[Row]) -> Option<Share> {
        let (shape, (value, meta)) = (Some(self.shape()).filter(|it| it.has(ROOM_FLAGS))?, self.halves());
        let [first, second] = self.room(shape).map(|word| word.load(Relaxed));
        let share = |word, read_at: i64, amount| {
            Share::new(self.incarnation(), Name::from_word(word), Stamp::from_bits(read_at as u64), amount)
        };
        let epoch = || Epoch::decode(second % (1 << EPOCH_BITS), folded_name(Name::from_word(first), chain));
        Some(match shape.0 & ROOM_FLAGS {
            Shape::FIRST_SHARE => share(self.incarnation().origin, first as i64, second as i64),
            ROOM_FLAGS => {
                let read_at = if meta.has_own() { FORGOTTEN } else { value };
                Share { epoch: epoch(), ..share(first, read_at, second as i64 >> EPOCH_BITS) }
            }
            _ if second & HAS_NAME == 0 => {
                Share { epoch: Epoch::from_bits(second), is_open: true, ..share(me, 0, first as i64) }
            }
            _ => Share { epoch: epoch(), is_open: true, ..share(first, 0, (second << 2) as i64 >> (EPOCH_BITS + 2)) },
        })
    }

    /// The open share with the amount `own`, if the entry has nothing else. Most counters of an owner are such.
    pub fn only_share(self, me: u64, own: Option<i64>) -> Option<Share> {
        let amount = own.filter(|_| self.chain() == 0)?;
        let share = self.inline_share(me, &[]).unwrap_or_else(|| implied_share(self.incarnation(), me));
        share.is_open.then_some(Share { amount, ..share })
    }

    /// [Confirms](crate::record::Shares::confirm) a `reading` of its only share, if that is open and lies in the room.
    /// The caller holds the lock. One word changes, so lock-free increments go on. `None`: nothing has changed.
    pub fn confirm_inline(self, me: u64, reading: &Share) -> Option<()> {
        let ((amount, meta), room) = (self.halves(), self.room(self.shape()));
        let is_named = self.shape().has(Shape::PACKED) && room[1].load(Relaxed) & HAS_NAME != 0;
        let stored =
            self.only_share(me, meta.has_own().then_some(amount)).filter(|it| is_named && it.is_same(reading))?;
        let inline = Inline::of(&Share { confirmed: reading.amount, ..stored }, &[])?;
        (stored.unconfirmed() != 0).then(|| room[1].store(inline.words[1], Relaxed))
    }

    /// Whether its room says that the open share is detached.
    #[inline(never)]
    pub fn counts_detached(self, shape: Shape) -> bool {
        shape.0 & ROOM_FLAGS == Shape::PACKED && Name::from_word(self.room(shape)[0].load(Acquire)).is_detached()
    }
}
