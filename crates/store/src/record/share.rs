//! A share of a counter, and what names it.

use xxhash_rust::xxh3::xxh3_64;

use crate::stamp::Stamp;

/// Before every reading of a share. It marks the empty share of a counter that an owner may have begun.
pub(crate) const UNREAD: Stamp = Stamp::from_bits(1);

/// One life of a key, from creation to delete or expiry: the creation stamp and the segment that created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Incarnation {
    /// When it was created. For a session these bits are its version, see `store::ops::session`.
    pub stamp: Stamp,
    /// The segment that created it.
    pub origin: u64,
}

impl Incarnation {
    /// Whether the same origin has begun this one after `other`, which has therefore ended.
    pub fn follows(self, other: Self) -> bool {
        self.origin == other.origin && self.stamp > other.stamp
    }
}

/// Orders the openings and the folds of one counter. It follows the seconds of the hybrid logical clock where it can.
pub type Round = u32;

/// The round of 1970. The word of a [`Name`] with a round is therefore larger than any stamp.
const ROUND_MIN: Round = 1 << 26;

/// No clock gives a later round, so a counter can always go on from that of a wrong clock.
pub(super) const ROUND_OF_CLOCK_MAX: Round = Round::MAX - ROUND_MIN;

/// The round of a stamp.
pub fn round_of(stamp: Stamp) -> Round {
    (stamp.wall_ms() / 1_000 + u64::from(ROUND_MIN)).min(ROUND_OF_CLOCK_MAX.into()) as Round
}

/// Says which watermark covers a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// An owner has counted it, so other hosts have all but its last moments.
    Owner,
    /// It was counted without the owner, or after a failover. Its writer may have the only copy for days.
    Detached,
}

/// When a share was opened, and by which segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Opening {
    /// For a base, this is also the watermark of [`Lane::Owner`].
    pub round: Round,
    /// 29 bits of the origin.
    writer: u32,
}

impl Opening {
    /// The opening by the segment `origin` in `round`.
    pub fn new(round: Round, origin: u64) -> Self {
        Self { round, writer: origin as u32 >> 3 }
    }
}

/// Tells the shares of one incarnation apart. Only its writer changes a share, and no amount ever gets a second name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Name {
    /// The share of this origin, until the next fold. A counter begins with one, and earlier releases write no others.
    Plain(u64),
    /// The integer of a set that was made without the owner.
    Initial,
    /// What the merge of a snapshot takes off. The number names the resumption.
    Correction(u64),
    /// An empty share. The key's last write had this stamp, and an owner gave it the one of this share's reading.
    Restamped(Stamp),
    /// It counts until the watermark of its lane reaches its round.
    Opened(Lane, Opening),
    /// The sum of a fold, and what its writer has counted since.
    Base(Opening),
    /// An earlier release has added one share to another. This takes it off again.
    Absorbed {
        /// The word of the absorbed share.
        of: u64,
        /// The origin of the share that has it.
        by: u64,
    },
}

const INITIAL: u64 = 8;
const RESTAMPED: u64 = 1 << 63 | 6;

impl Name {
    /// The word that stands for it where earlier releases expect an origin. Real origins are odd.
    pub fn to_word(self) -> u64 {
        let word = |it: Opening, tag: u64| u64::from(it.round) << 32 | u64::from(it.writer) << 3 | tag;
        match self {
            Self::Plain(word) | Self::Correction(word) | Self::Absorbed { of: word, .. } => word,
            Self::Initial => INITIAL,
            Self::Restamped(stamp) => stamp.to_bits() << 3 | RESTAMPED,
            Self::Opened(Lane::Owner, opening) => word(opening, 0),
            Self::Opened(Lane::Detached, opening) => word(opening, 2),
            Self::Base(opening) => word(opening, 4),
        }
    }

    /// The inverse of [`Self::to_word`].
    #[inline]
    pub fn from_word(word: u64) -> Self {
        let opening = Opening::new((word >> 32) as Round, word);
        match (word % 8, opening.round >= ROUND_MIN) {
            (1 | 3 | 5 | 7, _) => Self::Plain(word),
            (0, true) => Self::Opened(Lane::Owner, opening),
            (2, true) => Self::Opened(Lane::Detached, opening),
            (4, true) => Self::Base(opening),
            (6, _) if word >= RESTAMPED => Self::Restamped(Stamp::from_bits((word - RESTAMPED) >> 3)),
            _ if word == INITIAL => Self::Initial,
            _ => Self::Correction(word),
        }
    }

    /// Whether the segment `origin` writes it.
    pub fn is_of(self, origin: u64) -> bool {
        self == Self::Plain(origin) || self.opening().is_some_and(|it| it == Opening::new(it.round, origin))
    }

    /// Whether it is in [`Lane::Detached`].
    #[inline]
    pub fn is_detached(self) -> bool {
        matches!(self, Self::Opened(Lane::Detached, _))
    }

    pub(crate) fn opening(self) -> Option<Opening> {
        if let Self::Opened(_, opening) | Self::Base(opening) = self { Some(opening) } else { None }
    }
}

/// For each lane, the last round that a fold covers; 0: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// That of [`Lane::Owner`].
    pub owner: Round,
    /// That of [`Lane::Detached`]. It is never the higher one.
    pub detached: Round,
}

impl Watermarks {
    /// Whether a base with these watermarks stands for a share of this name from before its fold.
    pub fn cover(self, name: Name) -> bool {
        match name {
            Name::Opened(Lane::Owner, opening) => opening.round <= self.owner,
            Name::Opened(Lane::Detached, opening) => opening.round <= self.detached,
            _ => true,
        }
    }
}

/// Names the last fold of an incarnation, as release 0.4.0 expects it. The upper half counts the folds. The lower half has
/// a *detail* under a hash of the folded share's word: a checksum in that release, and the second watermark today.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Epoch(pub(super) u64);

const COUNT_BITS: u32 = 30;
const SMALL_DETAIL_BITS: u32 = 12;

/// Watermarks that are at most so many rounds apart fit into an entry.
pub(super) const SMALL_LAG_MAX: Round = (1 << SMALL_DETAIL_BITS) - 2;

impl Epoch {
    /// There was no fold.
    pub const FIRST: Self = Self(0);

    /// The epoch that is stored as the low 62 of these `bits`.
    pub fn from_bits(bits: u64) -> Self {
        Self(bits % (1 << (32 + COUNT_BITS)))
    }

    fn new(count: u64, detail: u32, name: Name) -> Self {
        Self::from_bits(count << 32 | u64::from(detail ^ Self::mask(name)))
    }

    fn mask(name: Name) -> u32 {
        (xxh3_64(&name.to_word().to_le_bytes()) as u32) << SMALL_DETAIL_BITS
    }

    fn detail(self, name: Name) -> u32 {
        self.0 as u32 ^ Self::mask(name)
    }

    /// Whether release 0.4.0 has begun this epoch with a fold into `share` alone.
    pub(super) fn is_fold_into(self, share: &Share) -> bool {
        share.epoch == self && self.detail(share.name) >> SMALL_DETAIL_BITS == 0
    }

    pub(super) fn count(self) -> u64 {
        self.0 >> 32
    }

    /// The epoch of the next fold, which makes `base`.
    pub(super) fn next(self, base: Name, marks: Watermarks) -> Self {
        Self::new(self.count() + 1, if marks.detached == 0 { 0 } else { marks.owner - marks.detached + 1 }, base)
    }

    /// The number to store beside the share `name`. It is small for the share that the fold has made.
    pub(crate) fn encode(self, name: Name) -> u64 {
        let detail = if self == Self::FIRST { 0 } else { u64::from(self.detail(name)) };
        (detail >> SMALL_DETAIL_BITS << COUNT_BITS | self.count()) << SMALL_DETAIL_BITS
            | (detail % (1 << SMALL_DETAIL_BITS))
    }

    /// The inverse of [`Self::encode`].
    pub(crate) fn decode(number: u64, name: Name) -> Self {
        let upper = number >> SMALL_DETAIL_BITS;
        let detail = upper >> COUNT_BITS << SMALL_DETAIL_BITS | (number % (1 << SMALL_DETAIL_BITS));
        if number == 0 { Self::FIRST } else { Self::new(upper, detail as u32, name) }
    }
}

/// A cumulative amount. Of two readings of one share, a join keeps the later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Share {
    /// The incarnation it was counted in, which after a fault may differ from the owner's.
    pub incarnation: Incarnation,
    /// Its name within that incarnation.
    pub name: Name,
    /// The last fold of that incarnation.
    pub epoch: Epoch,
    /// When the amount was read.
    pub read_at: Stamp,
    /// The amount.
    pub amount: i64,
    /// The amount that the cluster is known to have, or after a lost lease the farthest one that it may have. It sizes the
    /// report of a loss. Only a leaving host sends it.
    pub confirmed: i64,
    /// This segment counts in it. A share that was closed, sent or saved is never open again, unless it is plain.
    pub is_open: bool,
}

impl Share {
    /// A confirmed reading from before any fold.
    pub fn new(incarnation: Incarnation, name: Name, read_at: Stamp, amount: i64) -> Self {
        Self { incarnation, name, epoch: Epoch::FIRST, read_at, amount, confirmed: amount, is_open: false }
    }

    /// Whether both are readings of one share.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.name, self.incarnation) == (other.name, other.incarnation)
            && (self.epoch == other.epoch || matches!(self.name, Name::Opened(..)))
    }

    /// Whether an owner has begun the incarnation with it.
    pub fn is_first(&self) -> bool {
        self.name == Name::Plain(self.incarnation.origin)
    }

    /// Whether it is detached, or only a note. No owner is known to have counted a counter that has no other shares.
    pub fn is_without_owner(&self) -> bool {
        self.name.is_detached() || matches!(self.name, Name::Restamped(_)) || self.read_at == UNREAD
    }

    /// The amount that may be lost with this reading.
    pub fn unconfirmed(&self) -> u64 {
        self.amount.abs_diff(self.confirmed)
    }

    /// `None`: it is no base.
    pub fn watermarks(&self) -> Option<Watermarks> {
        let Name::Base(Opening { round, .. }) = self.name else { return None };
        let lag = self.epoch.detail(self.name).checked_sub(1);
        Some(Watermarks { owner: round, detached: lag.map_or(0, |lag| round.saturating_sub(lag)) })
    }
}

/// An owner's note that `incarnation` has ended, and with it all earlier ones of its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EndMarker {
    /// The incarnation.
    pub incarnation: Incarnation,
    /// When the note was made.
    pub at: Stamp,
    /// One of them was written without an owner. An absent host may bring it back, as one that the cluster never had.
    pub waits_for_absent: bool,
}
