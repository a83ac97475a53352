//! What a node publishes about the policy "allowance". See `docs/design/allowance.md`.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::table::MEMBERS_MAX;
use crate::ratelimit::Rule;

/// The number of hosts that an owner keeps a reserve for, itself included. It has a version, so that a late answer
/// cannot undo [`Self::clear`].
#[repr(C)]
pub struct HostCount(AtomicU32);

/// The bits of the number.
const HOSTS: u32 = 0x3ff;

impl HostCount {
    /// The number; `None`: it is not agreed.
    #[inline]
    pub fn get(&self) -> Option<u16> {
        Some((self.0.load(SeqCst) & HOSTS) as u16).filter(|hosts| *hosts != 0)
    }

    /// Ends the agreement.
    pub fn clear(&self) {
        let _ = self.0.fetch_update(SeqCst, SeqCst, |word| Some((word | HOSTS).wrapping_add(1)));
    }

    /// A number that each [`Self::clear`] changes.
    pub fn version(&self) -> u32 {
        self.0.load(SeqCst) & !HOSTS
    }

    /// Sets the number, unless it is set or `version` is outdated.
    pub fn set(&self, version: u32, hosts: u16) {
        let _ = self.0.compare_exchange(version, version | u32::from(hosts) & HOSTS, SeqCst, SeqCst);
    }
}

/// Zero means that no host has an allowance.
#[repr(C)]
pub struct Allowances {
    /// For this host's own keys.
    pub reserve: HostCount,
    /// 1 if other hosts may have a grant of this one. Unlike the reserve, that lasts until they have answered its recall.
    pub has_holders: AtomicU32,
    /// For the keys of the member at each index of the table, as that member has granted it.
    pub grants: [HostCount; MEMBERS_MAX],
    /// 1 if a hit has found no grant since the node last looked.
    pub is_wanted: AtomicU32,
    /// Allowed and rejected hits. The metrics in the header have no room for this policy.
    pub decisions: [AtomicU64; 2],
    /// When the last members were lost with their unreported hits, in coarse monotonic milliseconds.
    lost_at_ms: [AtomicU64; 8],
}

impl Allowances {
    /// Records that a member has gone without a last report.
    pub fn note_loss(&self, at_ms: u64) {
        self.lost_at_ms.iter().min_by_key(|cell| cell.load(SeqCst)).inspect(|oldest| oldest.store(at_ms, SeqCst));
    }

    /// The time of the last such loss.
    pub fn last_loss_ms(&self) -> Option<u64> {
        self.lost_at_ms.iter().map(|cell| cell.load(SeqCst)).max().filter(|at_ms| *at_ms != 0)
    }

    /// At most so many hits may be missing in a window that ends in `left_ms`; 0 means that it has not begun.
    pub fn lost_hits(&self, rule: &Rule, left_ms: u64, now_ms: u64) -> u64 {
        let begun_ms = (now_ms + left_ms).saturating_sub(rule.window_ms);
        let losses = self.lost_at_ms.iter().filter(|cell| left_ms != 0 && cell.load(SeqCst) > begun_ms);
        // An allowance is largest with two hosts.
        losses.count() as u64 * rule.allowance(2)
    }

    /// Ends the reserve and all grants.
    pub fn clear(&self) {
        self.grants.iter().chain([&self.reserve]).for_each(HostCount::clear);
    }
}
