//! Recognises [`Exception::BytesAwaited`].
//!
//! web1 undoes an append behind a partition, because its replica has died. The next owner has the placeholder of that
//! append. It cannot know that the dead host lacks the bytes, so it waits before it falls back to the earlier value.

use kv_store::record::Body;

use super::Run;
use crate::exceptions::Exception;

/// An owner waits 30 s for an absent member, and asks once a second. In milliseconds.
const FALLS_BACK_WITHIN_MS: u64 = 31_500;

impl Run {
    /// Lets the time of that wait pass. The checks that follow then judge the fallback, or its absence.
    pub(super) fn await_fallback(&mut self, key: usize) -> Option<Exception> {
        if !self.waits_for_absent_member(key) {
            return None;
        }
        let deadline = self.now + FALLS_BACK_WITHIN_MS;
        while self.now < deadline && self.waits_for_absent_member(key) {
            self.step();
        }
        Some(Exception::BytesAwaited)
    }

    /// Whether a host has failed, and the owner of `key` has a placeholder whose bytes no host has.
    fn waits_for_absent_member(&self, key: usize) -> bool {
        let slot = self.workload.keys[key].slot;
        let owner = self.running().find(|(host, ..)| self.holds(host.place, slot));
        let Some((host, _, process)) = owner else { return false };
        if !self.has_any_failed() || !process.node.peers.misses_anyone() {
            return false;
        }
        let copies = &self.watcher.copies;
        let Some(wanted) = &copies.entry(host.place, key).state else { return false };
        if !matches!(wanted.body, Body::Placeholder { .. }) {
            return false;
        }
        let mut whole = copies.states(key).filter(|(_, state)| matches!(state.body, Body::Bytes(_)));
        !whole.any(|(_, state)| state.has_same_bytes(wanted))
    }
}
