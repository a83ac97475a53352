//! The five words in which messages, snapshots and the segment keep each part of [`Shares`]. All releases read them, and
//! only this file interprets them.
//!
//! | row | `word` | `label.stamp`, in halves | `label.origin` | `sequence` | `amount` |
//! |---|---|---|---|---|---|
//! | share | its name | its incarnation | | when it was read | its amount |
//! | end marker | the origin | the incarnation | | [`ENDED`], and its stamp: odd if it awaits absent hosts | 0 |
//! | epoch | [`EPOCH`] | hash of the incarnation; all ones | [`EPOCH`] | [`NOTE`], and the epoch | 0 |
//! | absorbed share | its name | that hash; seconds since 1970 | the absorber | [`NOTE`], and when it was read | its amount |
//! | confirmed amount | the share's name | that hash, inverted; 0 | [`CONFIRMED`] | [`NOTE`] | that amount |
//! | open share | its name | its incarnation | | [`OPEN`] | the confirmed amount |
//! | diverged write | 0 | its series and flags | | when it was made | the integer that it sets |
//!
//! The last two occur only in the segment, and the one before in no message of protocol 3.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::share::{EndMarker, Epoch, Incarnation, Name, Share};
use super::shares::Shares;
use super::{Diverged, Series};
use crate::stamp::Stamp;

const ENDED: u64 = 1 << 63;
const NOTE: u64 = 1 << 62;
const OPEN: u64 = NOTE - 1;
const EPOCH: u64 = 2;
const CONFIRMED: u64 = 4;

/// A stored record. Its fields and their order are part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    word: u64,
    label: Incarnation,
    sequence: u64,
    amount: i64,
}

/// The rows of a key. One share and its epoch need no allocation.
pub type Rows = SmallVec<[Row; 2]>;

fn hash(incarnation: Incarnation) -> u32 {
    (xxh3_64([incarnation.stamp.to_bits(), incarnation.origin].map(u64::to_le_bytes).as_flattened()) >> 32) as u32
}

fn label(upper: u32, lower: u32, origin: u64) -> Incarnation {
    Incarnation { stamp: Stamp::from_bits(u64::from(upper) << 32 | u64::from(lower)), origin }
}

impl Row {
    /// Its bytes in a message or a chain.
    pub const LEN: usize = 40;

    /// The row of these words.
    pub fn from_words([word, stamp, origin, sequence, amount]: [u64; 5]) -> Self {
        Self { word, label: Incarnation { stamp: Stamp::from_bits(stamp), origin }, sequence, amount: amount as i64 }
    }

    /// Its words.
    pub fn to_words(self) -> [u64; 5] {
        [self.word, self.label.stamp.to_bits(), self.label.origin, self.sequence, self.amount as u64]
    }

    /// The row of a share, without its epoch.
    pub(crate) fn of_share(share: &Share) -> Self {
        let word = share.name.to_word();
        let sequence = share.read_at.to_bits();
        match share.name {
            Name::Absorbed { by, .. } => {
                let label = label(hash(share.incarnation), (share.read_at.wall_ms() / 1_000) as u32, by);
                Self { word, label, sequence: NOTE | sequence, amount: share.amount.wrapping_neg() }
            }
            _ if share.is_open => Self { word, label: share.incarnation, sequence: OPEN, amount: share.confirmed },
            _ => Self { word, label: share.incarnation, sequence, amount: share.amount },
        }
    }

    /// The first epoch has no row.
    pub(crate) fn of_epoch(incarnation: Incarnation, epoch: Epoch) -> Option<Self> {
        (epoch != Epoch::FIRST).then(|| Self {
            word: EPOCH,
            label: label(hash(incarnation), u32::MAX, EPOCH),
            sequence: NOTE | epoch.0,
            amount: 0,
        })
    }

    pub(crate) fn of_write(Diverged { at, amount, sets, series }: Diverged) -> Self {
        let flags = u32::from(series.is_undo) << 2 | u32::from(series.follows_gap) << 1 | u32::from(sets);
        let label = label(series.later, flags, series.first.to_bits());
        Self { word: 0, label, sequence: at.to_bits(), amount }
    }

    pub(crate) fn to_write(self) -> Option<Diverged> {
        let flags = self.label.stamp.to_bits();
        let series = Series {
            first: Stamp::from_bits(self.label.origin),
            later: self.upper(),
            follows_gap: flags & 2 != 0,
            is_undo: flags & 4 != 0,
        };
        (self.word == 0).then(|| Diverged { at: self.stamp(), amount: self.amount, sets: flags & 1 != 0, series })
    }

    /// The share of this row, without its epoch.
    pub(crate) fn to_share(self) -> Option<Share> {
        let is_open = self.sequence == OPEN;
        let read_at = if is_open { Stamp::NONE } else { self.stamp() };
        let share = Share { is_open, ..Share::new(self.label, Name::from_word(self.word), read_at, self.amount) };
        (self.word != 0 && self.sequence < NOTE).then_some(share)
    }

    /// The row without the time at which a share was read, which differs among equal copies.
    pub(crate) fn timeless(self) -> Self {
        Self { sequence: if self.sequence < NOTE { 0 } else { self.sequence }, ..self }
    }

    fn stamp(self) -> Stamp {
        Stamp::from_bits(self.sequence % NOTE)
    }

    fn upper(self) -> u32 {
        (self.label.stamp.to_bits() >> 32) as u32
    }
}

impl Shares {
    /// The rows that stand for it.
    pub fn to_rows(&self) -> Rows {
        if let ([share], []) = (&self.list[..], &self.ends[..])
            && (share.epoch, share.unconfirmed()) == (Epoch::FIRST, 0)
        {
            return Rows::from_slice(&[Row::of_share(share)]);
        }
        // The row of an absorbed share stands for that reading too.
        let absorbed: Vec<&Share> = self.iter().filter(|it| matches!(it.name, Name::Absorbed { .. })).collect();
        let listed = self.iter().filter(|share| absorbed.iter().all(|it| before_absorption(it) != **share));
        let epochs = self.epochs().into_iter().filter_map(|(incarnation, epoch)| Row::of_epoch(incarnation, epoch));
        let mut rows: Rows = epochs.chain(listed.map(Row::of_share)).collect();
        for &EndMarker { incarnation, at, waits_for_absent } in &self.ends {
            let sequence = ENDED | at.to_bits() & !1 | u64::from(waits_for_absent);
            rows.push(Row { word: incarnation.origin, label: incarnation, sequence, amount: 0 });
        }
        for share in self.iter().filter(|it| !it.is_open && it.unconfirmed() != 0) {
            let label = label(!hash(share.incarnation), 0, CONFIRMED);
            rows.push(Row { word: share.name.to_word(), label, sequence: NOTE, amount: share.confirmed });
        }
        rows
    }

    /// Reads the rows of a message or a snapshot. `current` is the incarnation of their key.
    pub fn from_rows(rows: &[Row], current: Incarnation) -> Self {
        if let [row] = rows
            && let Some(share) = row.to_share().filter(|share| !share.is_open)
        {
            return Self::only(share);
        }
        let mut shares = Self::from_own_rows(rows, current);
        shares.list.retain(|share| !share.is_open);
        shares.drop_covered();
        shares
    }

    /// The same for the rows of an entry. The caller sets the amount of the open share.
    pub(crate) fn from_own_rows(rows: &[Row], current: Incarnation) -> Self {
        let mut shares: Self = rows.iter().filter_map(|row| row.to_share()).collect();
        for row in rows.iter().filter(|row| row.word != 0 && row.sequence >= ENDED) {
            shares.ends.push(EndMarker {
                incarnation: row.label,
                at: row.stamp(),
                waits_for_absent: row.sequence & 1 != 0,
            });
        }
        let notes = || rows.iter().filter(|row| row.word != 0 && (NOTE..ENDED).contains(&row.sequence));
        for row in notes().filter(|row| ![EPOCH, CONFIRMED].contains(&row.label.origin)) {
            let mut incarnations = [current].into_iter().chain(shares.iter().map(|it| it.incarnation));
            if let Some(incarnation) = incarnations.find(|it| hash(*it) == row.upper()) {
                let name = Name::Absorbed { of: row.word, by: row.label.origin };
                let absorbed = Share::new(incarnation, name, row.stamp(), row.amount.wrapping_neg());
                shares.join([&absorbed, &before_absorption(&absorbed)]);
            }
        }
        for row in notes() {
            for share in &mut shares.list {
                match row.label.origin {
                    EPOCH if hash(share.incarnation) == row.upper() => share.epoch = Epoch::from_bits(row.sequence),
                    CONFIRMED if share.name == Name::from_word(row.word) && hash(share.incarnation) == !row.upper() => {
                        share.confirmed = row.amount;
                    }
                    _ => {}
                }
            }
        }
        shares
    }
}

/// The reading that `absorbed` takes off.
fn before_absorption(absorbed: &Share) -> Share {
    let amount = absorbed.amount.wrapping_neg();
    Share { name: Name::from_word(absorbed.name.to_word()), amount, confirmed: amount, ..*absorbed }
}
