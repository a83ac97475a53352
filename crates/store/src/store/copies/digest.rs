//! The store's part of anti-entropy: one digest per slot, and comparisons of a local copy with the owner's.
//!
//! A digest is the sum of one hash per live entry, so the order of entries does not matter. The hash covers the fields
//! that all copies have in common: key, value, whether there is an expiry, term, stamp and incarnation. A counter
//! contributes its total. A large value contributes only its length, because some hosts have placeholders.
//!
//! Tombstones are left out, because hosts drop them at different times. If a missing tombstone matters, the copy that
//! it should have ended changes the digest.
//!
//! A comparison that meets a busy shard finds nothing to repair. The digests still differ, so it is repeated.

use xxhash_rust::xxh3::xxh3_64;

use super::survey::Reached;
use crate::error::Refusal;
use crate::record::{Body, Key, KeyState, Share, State, Term, WriteId};
use crate::store::Store;
use crate::store::memory::item::{Form, Item};
use crate::store::memory::room::Room;

/// About so many entries does one step hash. That is fewer than for a survey, because digests are made
/// all the time, and calls wait for each step.
const ENTRIES_PER_STEP: usize = 512;

impl Store {
    /// Adds the hashes of the next entries to `digests`, which has one for each slot. It hashes values of
    /// up to `small_max` bytes. Returns the next cursor; the first is 0. Errors: Busy, Damaged.
    ///
    /// Hosts compare these with release 0.4.0, so the input of the hash belongs to the protocol.
    pub fn digest(&self, cursor: u64, small_max: u32, digests: &mut [u64]) -> Result<Option<u64>, Refusal> {
        let now_ms = self.now_ms();
        let mut input = Vec::new();
        self.step(cursor, ENTRIES_PER_STEP, |locked, Reached { key, slot, reference, .. }| {
            let item = locked.load(reference);
            let value = match item.form {
                _ if !item.is_live(now_ms) => return,
                Form::Counter => item.total() as u64,
                Form::Bytes(len) if len <= small_max => xxh3_64(&locked.load_bytes(reference, &item)),
                Form::Bytes(len) | Form::Placeholder(len) => u64::from(len),
                Form::Tombstone => return,
            };
            let words = [
                key.namespace.len() as u64,
                u64::from(item.is_counter()),
                value,
                u64::from(item.expires_at != 0),
                item.term.to_bits(),
                item.stamp.to_bits(),
                item.incarnation.stamp.to_bits(),
                item.incarnation.origin,
            ];
            input.clear();
            for part in [key.namespace, key.name, words.map(u64::to_le_bytes).as_flattened()] {
                input.extend_from_slice(part);
            }
            let digest = &mut digests[usize::from(slot)];
            *digest = digest.wrapping_add(xxh3_64(&input));
        })
    }

    /// Whether the local copy has the term, stamp and incarnation of `copy` but other content. A merge cannot repair
    /// that. `copy` comes from the segment `owner`.
    pub fn contradicts(&self, copy: &KeyState, owner: u64) -> bool {
        let Ok(Some(mine)) = self.state(copy.key.as_key()) else { return false };
        let theirs = &copy.state;
        (mine.term, mine.stamp, mine.incarnation) == (theirs.term, theirs.stamp, theirs.incarnation)
            && differ(&mine, theirs, self.origin(), owner)
    }

    /// The local state of a counter, if it has a later share than the owner's `copy`. Such a share comes from a
    /// departed host that reached only this one. Or it is the share of the segment `owner`, which has dropped it in a
    /// diverged write that did not stand. This host's own shares go by hinted handoff.
    pub fn beyond(&self, copy: &KeyState, owner: u64) -> Option<State> {
        let (theirs, mine) = (copy.state.counted()?, self.state(copy.key.as_key()).ok()??);
        let later = |share: &Share| match share.name.is_of(owner) {
            true => theirs.find(share).is_none() && share.incarnation == mine.incarnation,
            false => !share.name.is_of(self.origin()),
        };
        let is_beyond = mine.counted()?.iter().any(|share| theirs.lacks(share) && later(share));
        (is_beyond && mine.incarnation == copy.state.incarnation).then_some(mine)
    }

    /// The local state of a key, if an earlier owner wrote it and it comes after `copy`, the state of the owner of
    /// `term`. A local state of `term` itself does not count: the owner wrote it after it sent `copy`.
    ///
    /// But a tombstone does if this host had it `before` it asked. The owner may have kept none for an expiry, and have
    /// replayed an older write.
    pub fn outranks(&self, copy: &KeyState, term: Term, before: Option<WriteId>) -> Option<State> {
        let mine = self.state(copy.key.as_key()).ok()??;
        let is_lost_end = mine.term == term && mine.is_tombstone() && before == Some(mine.write_id());
        let is_news = (mine.term < term || is_lost_end) && mine.comes_after(&copy.state);
        (is_news && !self.is_pending(copy.key.as_key())).then_some(mine)
    }

    /// Whether the key has a share or a diverged write that no owner has acknowledged; also `true` if its shard is
    /// busy.
    pub fn is_pending(&self, key: Key<'_>) -> bool {
        let is_pending = |item: Item| item.diverged.is_some() || item.is_pending();
        let under_lock = || self.look_at(key, |locked| locked.item().is_some_and(is_pending)).unwrap_or(true);
        self.inner.peek_pending(key, self.hash(key)).unwrap_or_else(under_lock)
    }

    /// Whether the key was created or written within the last `ms` milliseconds of the hybrid logical clock. Later
    /// increments do not count.
    pub fn changed_within(&self, state: &State, ms: u64) -> bool {
        state.stamp.wall_ms() >= self.inner.hlc().wall_ms().saturating_sub(ms)
    }

    /// Drops the local copy without a tombstone. If it has an unacknowledged share or a diverged write, it stays and
    /// the result is `false`.
    pub fn drop_copy(&self, key: Key<'_>) -> bool {
        let dropped = self.run_on(key, Room::Own, |locked| {
            let is_free_to_go = locked.pinned_item().is_some_and(|item| item.diverged.is_none() && !item.is_pending());
            if is_free_to_go {
                locked.free();
            }
            Ok(is_free_to_go)
        });
        dropped.unwrap_or(false)
    }
}

fn differ(mine: &State, theirs: &State, me: u64, owner: u64) -> bool {
    let incarnation = theirs.incarnation;
    match (&mine.body, &theirs.body) {
        (Body::Counter(mine), Body::Counter(theirs)) => {
            // A share that arrived after `theirs` was read is newer, not wrong. The own share is always the latest.
            let newer = |share: &Share| {
                // The owner never counts in a former incarnation. So its own share there is final, and if the owner
                // lacks that share, it has ended.
                let former = share.name.is_of(owner) && share.incarnation != incarnation;
                !share.name.is_of(me) && !former && theirs.lacks(share)
            };
            mine.sum() != theirs.sum() && !mine.iter().any(newer)
        }
        (Body::Tombstone(_), Body::Tombstone(_)) => false,
        (Body::Placeholder { .. }, Body::Bytes(_)) | (Body::Bytes(_), Body::Placeholder { .. }) => false,
        (mine, theirs) => mine != theirs,
    }
}
