//! Decides what a host does with copies that it has not followed for a while. See `docs/design/membership.md`.
//!
//! web3 has a copy of `color`, and then gets no batches of its slot: it is off, cut off, ejected or no longer a replica.
//! web1 deletes the key and later frees the tombstone. If web3's copy still counted, the key would come back.
//!
//! This module does no I/O and reads no clock.

use kv_store::config::testing_number;
use kv_store::record::Stamp;
use kv_store::segment::annex::Annex;
use kv_store::store::TOMBSTONE_GRACE_SHORT_MS;

use crate::lease::LEASE_MS;

/// Hosts that lose their quorum together lose their leases within so many milliseconds.
pub const LEASES_APART_MS: u64 = 1_500;

/// Half of the shortest time that tombstones are kept. It covers differences between the hosts' clocks and views.
pub fn grace_margin_ms() -> u64 {
    testing_number("EPHPM_KV_TEST_GRACE_MS").unwrap_or(TOMBSTONE_GRACE_SHORT_MS) / 2
}

/// When the host last held the lease. If it was still joining: when a lease from its last quorum would have ended.
pub fn last_lease(annex: &Annex) -> Stamp {
    match (annex.position.leased_at.get(), annex.heard_at.get()) {
        (Stamp::NONE, heard_at) if heard_at != Stamp::NONE => heard_at.plus_ms(LEASE_MS),
        (leased_at, _) => leased_at,
    }
}

/// What a host knows about a time in which it did not follow some slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Gap {
    /// What the other hosts did in that time.
    pub meanwhile: Meanwhile,
    /// Other hosts have the keys of these slots, and serve them.
    pub has_source: bool,
}

/// What the other hosts did during a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Meanwhile {
    /// A host that could tell has not been heard.
    Unknown,
    /// They have deleted nothing, or they still have every tombstone.
    Covered,
    /// They may have deleted a key and freed its tombstone.
    WentOn,
    /// They have resumed from older snapshots, so they lack writes that this host has.
    WentBack,
}

/// What a host does with its copies after a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// They count.
    Keep,
    /// It drops them, except for its writes that no owner has yet.
    Drop,
    /// It compares them with those of the others, and delivers what those lack.
    Merge,
    /// They do not count for now: no call reads them, no peer pulls them, and the host offers none.
    Wait,
}

impl Gap {
    /// A host never gives up its copies while no other host has the keys.
    pub fn verdict(self) -> Verdict {
        match self.meanwhile {
            Meanwhile::Covered => Verdict::Keep,
            Meanwhile::WentOn if self.has_source => Verdict::Drop,
            Meanwhile::WentBack if self.has_source => Verdict::Merge,
            Meanwhile::Unknown | Meanwhile::WentOn | Meanwhile::WentBack => Verdict::Wait,
        }
    }
}
