//! Zones: the hosts that fail together. See `docs/design/witnesses.md`.

use xxhash_rust::xxh3::xxh3_64;

/// The bits of a voter id below its zone.
const ID_BITS: u32 = 48;

/// A hash of `ephpm_kv.zone`.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub struct Zone(pub u16);

impl Zone {
    /// The host has no such setting. Zones then place nothing.
    pub const NONE: Self = Self(0);

    /// The zone with this name.
    pub fn named(name: &str) -> Self {
        if name.is_empty() { Self::NONE } else { Self((xxh3_64(name.as_bytes()) as u16).max(1)) }
    }

    /// The id of a new voter in this zone. The voters agree on their ids, so all hosts know the zone of a dead one.
    pub fn voter_id(self, generation: u64) -> u64 {
        (u64::from(self.0) << ID_BITS) | (generation % (1 << ID_BITS))
    }

    /// The zone in a voter id.
    pub fn of_voter(voter_id: u64) -> Self {
        Self((voter_id >> ID_BITS) as u16)
    }
}
