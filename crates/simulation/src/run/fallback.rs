//! Recognises [`Exception::BytesAwaited`].
//!
//! web1 undoes an append behind a partition, because its replica has died. The next owner has the placeholder of that
//! append. It cannot know that the dead host lacks the bytes, so it waits before it falls back to the earlier value.

use kv_store::record::Body;

use super::Run;
use crate::exceptions::Exception;

/// An owner waits 30 s for an absent member, and asks once a second. In milliseconds.
const FALLS_BACK_WITHIN_MS: u64 = 31_500;

/// With all members present it waits 2 s.
const FALLS_BACK_SOON_MS: u64 = 2_500;

impl Run {
    /// Lets the time of that wait pass. The checks that follow then judge the fallback, or its absence.
    pub(super) fn await_fallback(&mut self, key: usize) -> Option<Exception> {
        if !self.searches_bytes(key) {
            return None;
        }
        let is_any_absent = self.running().any(|(.., process)| process.node.peers.misses_anyone());
        let deadline = self.now + if is_any_absent { FALLS_BACK_WITHIN_MS } else { FALLS_BACK_SOON_MS };
        while self.now < deadline && self.searches_bytes(key) {
            self.step();
        }
        Some(Exception::BytesAwaited)
    }

    /// Whether a host has failed, and the owner of `key` has a placeholder whose bytes no host has.
    fn searches_bytes(&self, key: usize) -> bool {
        let slot = self.workload.keys[key].slot;
        let owner = self.running().find(|(host, ..)| self.holds(host.place, slot));
        let Some((host, ..)) = owner else { return false };
        if !self.has_any_failed() {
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
