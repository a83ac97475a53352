//! Encodes and decodes the packed words of an entry.

use crate::kind::Kind;
use crate::record::Key;

/// Word 1 of an entry. From the lowest bit: 8 flags, 3 bits of uses, 4 of the kind, 17 of the key's hash, and 32 of the
/// revision.
///
/// Each transaction takes the next revision of its shard, and both revision and hash depend on the segment's secret
/// seed. So these 49 bits name one state of one entry. No later use of the same memory holds them, and the swap of a
/// thread that was paused fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta(pub u64);

impl Meta {
    pub const LIVE: u64 = 1;
    /// With LIVE: an integer. Without: bytes.
    pub const COUNTER: u64 = 1 << 1;
    /// The holder of the shard's lock is changing this counter. Other writers must take the lock.
    pub const PINNED: u64 = 1 << 2;
    /// The value is not the counter's total, so increments and reads must take the lock.
    pub const SHARES: u64 = 1 << 3;
    /// With LIVE, without COUNTER: a placeholder, whose bytes are kept by other hosts. Test for one with
    /// [`Self::is_placeholder`].
    pub const PLACEHOLDER: u64 = Self::SHARES;
    /// Changed since it was last drained.
    pub const DIRTY: u64 = 1 << 4;
    /// The entry has an own share or a diverged write that no owner has acknowledged.
    pub const PENDING: u64 = 1 << 5;
    /// The entry has an open share. Unless the value is the total, it is the amount of that share.
    pub const OWN: u64 = 1 << 6;
    /// An increment [changes the kind](Kind::is_uncounted), so it must take the lock.
    pub const UNCOUNTED: u64 = 1 << 7;
    /// The unit of the uses, which rank entries for eviction.
    pub const USE: u64 = 1 << 8;
    pub const USES_MAX: u8 = 7;
    /// All bits of the uses.
    pub const USES: u64 = Self::USES_MAX as u64 * Self::USE;
    const KIND_SHIFT: u32 = 11;
    const TAG_SHIFT: u32 = 15;

    pub fn new(flags: u64, kind: Kind, uses: u8, hash: u64, revision: u32) -> Self {
        let uncounted = if kind.is_uncounted() { Self::UNCOUNTED } else { 0 };
        let identity = u64::from(revision) << 32 | Self::tag_of(hash) << Self::TAG_SHIFT;
        Self(identity | (kind as u64) << Self::KIND_SHIFT | flags | uncounted).with_uses(uses)
    }

    const fn tag_of(hash: u64) -> u64 {
        hash >> (32 + Self::TAG_SHIFT)
    }

    /// Whether the entry's key may have this hash.
    #[inline(always)]
    pub fn matches(self, hash: u64) -> bool {
        u64::from(self.0 as u32 >> Self::TAG_SHIFT) == Self::tag_of(hash)
    }

    /// The number of the shard's transaction that has last written the entry.
    pub fn revision(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Whether no transaction lies between the two.
    #[inline(always)]
    pub fn has_revision_of(self, other: Self) -> bool {
        (self.0 ^ other.0) >> Self::TAG_SHIFT == 0
    }

    pub fn has(self, flags: u64) -> bool {
        self.0 & flags == flags
    }

    /// Whether this is no tombstone. The entry may have expired.
    pub fn is_live(self) -> bool {
        self.has(Self::LIVE)
    }

    pub fn is_counter(self) -> bool {
        self.has(Self::LIVE | Self::COUNTER)
    }

    pub fn is_pending(self) -> bool {
        self.has(Self::PENDING)
    }

    /// Whether the entry has an open share.
    pub fn has_own(self) -> bool {
        self.has(Self::OWN)
    }

    /// Whether this is a byte value whose bytes this host stores.
    pub fn has_bytes(self) -> bool {
        self.0 & (Self::LIVE | Self::COUNTER | Self::PLACEHOLDER) == Self::LIVE
    }

    /// Whether this is a live counter whose increment changes only its value, and no transaction has pinned it.
    #[inline(always)]
    pub fn has_total(self) -> bool {
        let state = Self::LIVE | Self::COUNTER | Self::PINNED | Self::SHARES | Self::UNCOUNTED;
        self.0 & state == Self::LIVE | Self::COUNTER
    }

    /// Whether this is a live value without its bytes.
    pub fn is_placeholder(self) -> bool {
        self.is_live() && !self.is_counter() && !self.has_bytes()
    }

    pub fn kind(self) -> Kind {
        Kind::from_code((self.0 >> Self::KIND_SHIFT) as u8 & 0xf).unwrap_or(Kind::Cache)
    }

    #[inline(always)]
    pub fn is_of(self, kind: Kind) -> bool {
        self.0 >> Self::KIND_SHIFT & 0xf == kind as u64
    }

    pub fn uses(self) -> u8 {
        ((self.0 & Self::USES) / Self::USE) as u8
    }

    pub fn with_uses(self, uses: u8) -> Self {
        Self(self.0 & !Self::USES | (u64::from(uses.min(Self::USES_MAX)) * Self::USE))
    }
}

pub(crate) fn pair(value: i64, meta: Meta) -> u128 {
    value as u64 as u128 | (meta.0 as u128) << 64
}

pub(crate) fn unpair(pair: u128) -> (i64, Meta) {
    (pair as u64 as i64, Meta((pair >> 64) as u64))
}

/// A word of two 32-bit numbers.
pub(crate) fn join(low: u32, high: u32) -> u64 {
    u64::from(low) | u64::from(high) << 32
}

pub(crate) fn split(word: u64) -> (u32, u32) {
    (word as u32, (word >> 32) as u32)
}

/// Word 7 of an entry. From the lowest bit: 40 bits of the expiry, 11 of the key's length with its namespace, 7 of the
/// namespace's length, and the flags.
#[derive(Clone, Copy)]
pub(crate) struct Shape(pub u64);

impl Shape {
    pub const EXPIRES_AT_MAX: u64 = (1 << 40) - 1;
    /// The key lies in a chain, because no free block could hold it with its entry.
    pub const KEY_CHAIN: u64 = 1 << 58;
    /// A degraded set, delete or expire changed this copy.
    pub const DIVERGED: u64 = 1 << 59;
    /// An older copy may outlive this entry, so the entry leaves a tombstone when it expires.
    pub const SHORTENED: u64 = 1 << 60;
    /// The entry ends with room for the sequence and the amount of its incarnation's first share. A limit
    /// without such a share keeps its window there.
    pub const SHARE_ROOM: u64 = 1 << 61;
    /// That room holds the share.
    pub const FIRST_SHARE: u64 = 1 << 62;
    /// That room holds the name of a share, see [`super::inline`].
    pub const PACKED: u64 = 1 << 63;

    /// A shape without expiry and flags.
    #[inline(always)]
    pub fn of_key(key: Key<'_>) -> Self {
        Self((key.full_len() as u64 | (key.namespace.len() as u64) << 11) << 40)
    }

    /// Whether the entry itself holds a key with the lengths of `key`.
    #[inline(always)]
    pub fn holds_key_like(self, key: Self) -> bool {
        self.0 & (Self::DIVERGED - 1 - Self::EXPIRES_AT_MAX) == key.0
    }

    pub fn has(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    pub fn is_diverged(self) -> bool {
        self.has(Self::DIVERGED)
    }

    pub fn with(self, flag: u64, is_set: bool) -> Self {
        Self(if is_set { self.0 | flag } else { self.0 & !flag })
    }

    /// Coarse monotonic milliseconds; 0: none.
    pub fn expires_at(self) -> u64 {
        self.0 & Self::EXPIRES_AT_MAX
    }

    pub fn expired(self, now_ms: impl FnOnce() -> u64) -> bool {
        self.expires_at() != 0 && now_ms() >= self.expires_at()
    }

    pub fn key_len(self) -> usize {
        (self.0 >> 40) as usize & 0x7ff
    }

    pub fn namespace_len(self) -> usize {
        (self.0 >> 51) as usize & 0x7f
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_read_back() {
        let hash = 0xfedc_ba98_7654_3210;
        let meta = Meta::new(Meta::LIVE | Meta::OWN, Kind::Evicted, 5, hash, u32::MAX);
        assert!(meta.has(Meta::LIVE | Meta::OWN) && !meta.has(Meta::COUNTER) && meta.matches(hash));
        assert_eq!((meta.kind(), meta.uses()), (Kind::Evicted, 5));
        assert!(meta.with_uses(9).has_revision_of(meta) && meta.with_uses(9).uses() == Meta::USES_MAX);
        assert!(!Meta::new(Meta::LIVE | Meta::OWN, Kind::Evicted, 5, hash, 0).has_revision_of(meta));
        assert_eq!(unpair(pair(-5, meta)), (-5, meta));
        let key = Key { namespace: &[0; 65], name: &[0; 1024] };
        let shape = Shape(Shape::of_key(key).0 | Shape::EXPIRES_AT_MAX).with(Shape::SHORTENED, true);
        assert_eq!((shape.key_len(), shape.namespace_len(), shape.expires_at()), (1089, 65, Shape::EXPIRES_AT_MAX));
        assert!(shape.holds_key_like(Shape::of_key(key)));
        assert!(!shape.with(Shape::KEY_CHAIN, true).holds_key_like(Shape::of_key(key)));
    }
}
