//! Drops the copies of a host that was isolated or stopped, because their keys may have been deleted since.

use crate::error::Refusal;
use crate::record::{Diverged, Key, KeyBuf, Series, Stamp, Term};
use crate::store::fold::records::is_absorbed;
use crate::store::memory::item::{Content, Form, Item, is_end_marker};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::shard::Locked;
use crate::store::{Fail, Store};

/// About so many entries does one call look at.
const ENTRIES_PER_CALL: usize = 2_048;

/// The stamp, in term 0, of a kept share whose incarnation an owner knew. That owner may have ended it since.
const UNCONFIRMED: Stamp = Stamp::from_bits(1);

/// The undelivered shares and diverged writes that a segment has from a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// The origins of these shares.
    pub origins: Vec<u64>,
    /// They are too old to deliver: an owner may have applied them and forgotten it.
    pub expired: bool,
    /// Diverged writes before this stamp come from the snapshot.
    pub loaded_at: Stamp,
    /// After this stamp the host had no lease. So no owner knew the incarnations that it began later.
    pub leased_at: Stamp,
}

/// The action of a walk on each entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Walk<'a> {
    /// Keeps only diverged writes and unacknowledged own shares.
    Forget(&'a Inherited),
    /// Drops the kept shares that no owner's state has confirmed since.
    Confirm,
    /// See [`super::fork`].
    BeginMerge,
    EndMerge,
}

impl Locked<'_> {
    fn forget_copy(&mut self, key: Key<'_>, hash: u64, inherited: &Inherited) -> Result<(), Fail> {
        let Some(reference) = self.find(key, hash) else { return Ok(()) };
        self.pin(reference);
        let mut item = self.load(reference);
        if let Some(write) = item.diverged.take().filter(|it| !inherited.expired || it.at > inherited.loaded_at) {
            // A key that the owner lacks may have been deleted, so a new expiry must not bring it back.
            if !write.sets && item.form != Form::Tombstone {
                item.diverged = Some(Diverged { series: Series { follows_gap: true, ..write.series }, ..write });
                let mut bytes = Vec::new();
                let content = self.content_of(reference, &item, &mut bytes);
                self.save(key, hash, Some(reference), &item, content, None)?;
            }
            self.unpin();
            return Ok(());
        }
        if item.form != Form::Counter || !item.has(Meta::PENDING) {
            self.free_entry(reference);
            return Ok(());
        }
        let origin = self.inner.origin();
        // The other hosts send their shares and end markers again.
        let is_inherited = |origin: u64| inherited.origins.contains(&origin);
        // During a fold the shares stay: a record without the share that has absorbed it would lose its amount.
        let is_folding = item.compactions.iter().any(is_absorbed);
        item.shares.retain(|share| !is_end_marker(share));
        item.shares.retain(|share| is_folding || share.origin == origin || is_inherited(share.origin));
        if inherited.expired {
            let dropped = item.shares.extract_if(.., |share| share.origin != origin);
            dropped.filter(|it| is_inherited(it.origin)).for_each(|it| self.inner.lose(it.amount.unsigned_abs()));
            item.compactions.retain(|record| !is_absorbed(record));
            if item.own_amount(origin) == 0 {
                self.free_entry(reference);
                return Ok(());
            }
        }
        let known = item.term != Term::NONE
            && !(is_inherited(item.incarnation.origin) && item.incarnation.stamp > inherited.leased_at);
        // A walk that is repeated meets its own result.
        let known = known || (item.term, item.stamp) == (Term::NONE, UNCONFIRMED);
        (item.term, item.stamp) = (Term::NONE, if known { UNCONFIRMED } else { Stamp::NONE });
        self.save(key, hash, Some(reference), &item, Content::Shares, None)?;
        Ok(())
    }

    fn confirm(&mut self, key: Key<'_>, hash: u64) {
        let unconfirmed = |item: &Item| (item.term, item.stamp) == (Term::NONE, UNCONFIRMED) && item.diverged.is_none();
        let Some(reference) = self.find(key, hash) else { return };
        if unconfirmed(&self.load(reference)) {
            self.pin(reference);
            let item = self.load(reference);
            self.free_entry(reference);
            self.inner.lose(item.own_amount(self.inner.origin()));
        }
    }
}

impl Store {
    /// Drops entries, starting at the cursor `from` (first 0). Diverged writes stay. A counter with an unacknowledged own
    /// share keeps only that share. The work per call is bounded. Returns the next cursor; `None`: done. Errors (the
    /// call can be repeated): Busy, Damaged.
    pub fn forget_copies(&self, from: usize, inherited: &Inherited) -> Result<Option<usize>, Refusal> {
        self.walk(from, Walk::Forget(inherited))
    }

    /// Some of the keys that [`Store::end_unconfirmed`] would drop, or with `is_merging` that [`Store::end_merge`] would
    /// decide. Cursors and errors are those of [`Store::scan`].
    pub fn unconfirmed_keys(&self, cursor: u64, is_merging: bool) -> Result<(Vec<KeyBuf>, Option<u64>), Refusal> {
        let (copies, next) = self.scan_up_to(cursor, 256 * 1024, &|_| Some(0))?;
        let unconfirmed = copies
            .into_iter()
            .filter(|copy| copy.state.term == Term::NONE && (is_merging || copy.state.stamp == UNCONFIRMED));
        Ok((unconfirmed.map(|copy| copy.key).collect(), next))
    }

    /// Drops own shares of incarnations that an owner knew but no owner has sent since, and counts them as lost. Call
    /// it after a pull from every owner. Cursors and errors are those of [`Store::forget_copies`].
    pub fn end_unconfirmed(&self, from: usize) -> Result<Option<usize>, Refusal> {
        self.walk(from, Walk::Confirm)
    }

    /// Prepares the entries of a snapshot for a [`crate::segment::lineage::Fork`]. Cursors and errors are those of
    /// [`Store::forget_copies`].
    pub fn begin_merge(&self, from: usize) -> Result<Option<usize>, Refusal> {
        self.walk(from, Walk::BeginMerge)
    }

    /// Decides those of them that have met no copy since. Cursors and errors are the same.
    pub fn end_merge(&self, from: usize) -> Result<Option<usize>, Refusal> {
        self.walk(from, Walk::EndMerge)
    }

    fn walk(&self, from: usize, walk: Walk<'_>) -> Result<Option<usize>, Refusal> {
        let mut seen = 0;
        for group in self.inner.area.groups_from(from) {
            if seen >= ENTRIES_PER_CALL {
                return Ok(Some(group));
            }
            seen += self.walk_group(group, walk)?;
        }
        Ok(None)
    }

    fn walk_group(&self, group: usize, walk: Walk<'_>) -> Result<usize, Refusal> {
        let keys = self.keys_of(group, 0)?;
        for (_, key) in &keys {
            let (key, hash) = (key.as_key(), self.inner.area.hash(key.as_key()));
            let walked = self.run(hash, |locked| {
                debug_assert_eq!(shard_of(hash), locked.index);
                match walk {
                    Walk::Forget(inherited) => locked.forget_copy(key, hash, inherited)?,
                    Walk::Confirm => locked.confirm(key, hash),
                    Walk::BeginMerge => locked.begin_merge(key, hash)?,
                    Walk::EndMerge => locked.end_merge(key, hash)?,
                }
                Ok(())
            });
            // In a full memory the entry stays as it is.
            walked.or_else(|refusal| if refusal == Refusal::MemoryFull { Ok(()) } else { Err(refusal) })?;
        }
        Ok(keys.len())
    }
}
