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

use crate::placement;
use crate::record::{Body, Key, KeyState, Share, State, Term};
use crate::segment::table::SLOTS;
use crate::store::Store;
use crate::store::memory::buckets::{Found, Stuck};
use crate::store::memory::item::Form;
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::shard::Locked;

/// A pass over all entries, in steps.
pub struct Digests {
    group: usize,
    small_max: u32,
    sums: Vec<u64>,
    missed: bool,
}

impl Digests {
    /// A new pass that hashes values of up to `small_max` bytes.
    pub fn new(small_max: u32) -> Self {
        Self { group: 0, small_max, sums: vec![0; SLOTS], missed: false }
    }

    /// The digest of a slot, once the pass has ended.
    pub fn of(&self, slot: u16) -> u64 {
        self.sums.get(slot as usize).copied().unwrap_or(0)
    }

    /// Whether the pass skipped a shard that a paused process held. The digests are then invalid.
    pub fn missed(&self) -> bool {
        self.missed
    }

    /// The longest value whose bytes are hashed.
    pub fn small_max(&self) -> u32 {
        self.small_max
    }
}

impl Locked<'_> {
    /// The slot and the hash of an entry, unless it has ended. `key` is scratch space.
    fn digest(&self, reference: u32, pass: &Digests, now_ms: u64, key: &mut Vec<u8>) -> Option<(u16, u64)> {
        let item = self.load(reference);
        if !item.is_live(now_ms) {
            return None;
        }
        let small_max = pass.small_max;
        let namespace_len = self.area.read_key(reference, key);
        let slot = placement::slot(&key[namespace_len..]);
        let value = match item.form {
            Form::Counter => item.total() as u64,
            Form::Bytes(len) if len <= small_max => xxh3_64(&self.load_bytes(reference, &item)),
            Form::Bytes(len) | Form::Placeholder(len) => u64::from(len),
            Form::Tombstone => return None,
        };
        let words = [
            namespace_len as u64,
            u64::from(item.form == Form::Counter),
            value,
            u64::from(item.expires_at != 0),
            item.term.to_bits(),
            item.stamp.to_bits(),
            item.incarnation.stamp.to_bits(),
            item.incarnation.origin,
        ];
        words.iter().for_each(|word| key.extend_from_slice(&word.to_le_bytes()));
        Some((slot, xxh3_64(key)))
    }
}

impl Store {
    /// Hashes about the next `entries` entries. `true`: the pass has ended.
    pub fn digest(&self, pass: &mut Digests, entries: usize) -> bool {
        let (now_ms, mut stuck, mut key, mut seen) = (self.inner.clock.now_ms(), Stuck::default(), Vec::new(), 0);
        for group in self.inner.area.groups_from(pass.group) {
            if seen >= entries {
                return false;
            }
            pass.group = group + 1;
            let Some(locked) = stuck.lock(&self.inner, group) else {
                pass.missed = true;
                continue;
            };
            for Found { reference, .. } in locked.group(group) {
                seen += 1;
                if let Some((slot, hash)) = locked.digest(reference, pass, now_ms, &mut key) {
                    let sum = &mut pass.sums[slot as usize];
                    *sum = sum.wrapping_add(hash);
                }
            }
        }
        true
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
    pub fn outranks(&self, copy: &KeyState, term: Term) -> Option<State> {
        let mine = self.state(copy.key.as_key()).ok()??;
        let is_news = mine.term < term && mine.comes_after(&copy.state);
        (is_news && !self.is_pending(copy.key.as_key())).then_some(mine)
    }

    /// Whether the key has a share or a diverged write that no owner has acknowledged; also `true` if its shard is
    /// busy.
    pub fn is_pending(&self, key: Key<'_>) -> bool {
        let hash = self.inner.area.hash(key);
        if let Some(is_pending) = self.inner.peek_pending(key, hash) {
            return is_pending;
        }
        let Ok(locked) = self.inner.lock(shard_of(hash)) else { return true };
        let Some(reference) = locked.find(key, hash) else { return false };
        let item = locked.load(reference);
        item.diverged.is_some() || item.has(Meta::PENDING)
    }

    /// Whether the key was created or written within the last `ms` milliseconds of the hybrid logical clock. Later
    /// increments do not count.
    pub fn changed_within(&self, state: &State, ms: u64) -> bool {
        state.stamp.wall_ms() >= self.inner.hlc().wall_ms().saturating_sub(ms)
    }

    /// Drops the local copy without a tombstone. If it has an unacknowledged share or a diverged write, it stays and
    /// the result is `false`.
    pub fn drop_copy(&self, key: Key<'_>) -> bool {
        let hash = self.inner.area.hash(key);
        let dropped = self.attempt(hash, |locked| {
            let Some(reference) = locked.find(key, hash) else { return Ok(false) };
            locked.pin(reference);
            let item = locked.load(reference);
            if item.diverged.is_some() || item.has(Meta::PENDING) {
                locked.unpin();
                return Ok(false);
            }
            locked.free_entry(reference);
            Ok(true)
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
