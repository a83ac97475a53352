//! Gives an entry the term of its new owner, without a state being sent. See `docs/design/takeover.md`.

use super::survey::fingerprint;
use crate::record::{Key, State, Term};
use crate::store::Store;
use crate::store::memory::item::Content;
use crate::store::memory::room::Room;

/// An entry that has the new term.
#[derive(Clone, Debug)]
pub struct Raised {
    /// Its state. A value comes as a placeholder.
    pub state: State,
    /// It is the same on all hosts that have this state, in any term.
    pub fingerprint: u64,
    /// This host has only a placeholder.
    pub lacks_bytes: bool,
}

impl Store {
    /// Raises the entry of `key` to `term`, and does not mark it for replication. A host that is not the
    /// owner passes the fingerprint of the owner's state as `expected`: any other state in that term could
    /// outrank a confirmed write.
    ///
    /// `None`: nothing has changed, and the key needs a full adoption or merge. The entry is missing,
    /// different, expired or pending, has no term or a higher one, or its shard is busy.
    pub fn raise(&self, key: Key<'_>, term: Term, expected: Option<u64>) -> Option<Raised> {
        let raised = self.run_on(key, Room::Free, |locked| {
            let Some((at, mut item)) = locked.at.zip(locked.pinned_item()) else { return Ok(None) };
            let awaits_owner = item.diverged.is_some() || item.is_pending();
            if awaits_owner || item.term == Term::NONE || item.term > term {
                return Ok(None);
            }
            item.term = if item.term < term { term.raised() } else { item.term };
            let Some(state) = locked.shard.state_with(at, &item, self.now_ms(), false) else { return Ok(None) };
            let fingerprint = fingerprint(&state);
            if expected.is_some_and(|expected| expected != fingerprint) {
                return Ok(None);
            }
            locked.write_with(&item, Content::Keep)?;
            Ok(Some(Raised { state, fingerprint, lacks_bytes: item.is_placeholder() }))
        });
        raised.ok().flatten()
    }
}
