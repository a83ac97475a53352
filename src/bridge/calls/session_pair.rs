//! What operators learn about sessions that are kept in two stores. See `docs/design/sessions.md`.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use kv_store::kind::Kind;
use kv_store::record::Key;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::session::bytes_of;
use super::thread_stats;
use crate::bridge::host::Host;

/// How long the key about a host's primary lasts, in milliseconds.
const NOTE_TTL_MS: u64 = 60_000;
/// A thread repeats the same note after so many milliseconds.
const REPEAT_MS: u64 = 10_000;

thread_local! {
    /// The hash of this thread's last note, and when it is due again.
    static LAST_NOTE: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

impl Host {
    /// Writes the key `session_pair:PRIMARY:NODE`. `place` stands for the old store's address; empty: unknown.
    /// Returns whether the key had another place.
    pub fn note_session_pair(&self, namespace: &[u8], ours_is_primary: bool, place: &[u8]) -> bool {
        let Ok(access) = self.access() else { return false };
        let hash = xxh3_64_with_seed(place, xxh3_64(namespace) ^ u64::from(ours_is_primary));
        let (last_hash, due_ms) = LAST_NOTE.get();
        let now_ms = access.store.now_ms();
        if hash == last_hash && now_ms < due_ms {
            return false;
        }
        LAST_NOTE.set((hash, now_ms + REPEAT_MS));
        let name = format!("session_pair:{}:{}", if ours_is_primary { "ephpm_kv" } else { "old" }, self.node_id());
        let key = Key { namespace, name: name.as_bytes() };
        thread_stats::unnoticed(|| {
            let before = self.get(key, bytes_of).ok().flatten().unwrap_or_default();
            // Without the key, the command calls no step safe. So a refusal must not fail the request.
            _ = self.set_as(Some(Kind::Cache), key, place, Some(NOTE_TTL_MS));
            !before.is_empty() && !place.is_empty() && before != place
        })
    }

    /// Adds to `ephpm_kv_session_secondary_failures_total`.
    pub fn count_failed_secondary(&self) {
        if let Ok(access) = self.current() {
            access.segment.appendix().secondary_failures.fetch_add(1, Ordering::Relaxed);
        }
    }
}
