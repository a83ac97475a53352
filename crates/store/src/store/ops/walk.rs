//! Walks over the store. A walk finds each key that exists throughout.

use std::sync::atomic::Ordering;

use crate::error::Refusal;
use crate::record::Key;
use crate::segment::damage::guard;
use crate::store::Store;
use crate::store::memory::buckets::{Buckets, Found, cursor_at, resume};
use crate::store::memory::layout::KEY;
use crate::store::memory::shard::Locked;

/// A live entry, as a walk sees it.
pub struct Walked<'a> {
    /// Its key.
    pub key: Key<'a>,
    /// It is a counter.
    pub is_counter: bool,
    /// About how many bytes of the segment it takes; 0 unless the walk measures them.
    pub bytes: usize,
}

/// A live entry of a group. Its key follows that of the one before in a common buffer.
struct Listed {
    reference: u32,
    namespace_len: usize,
    key_len: usize,
    is_counter: bool,
    bytes: usize,
}

/// The options of [`Store::walk_keys`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Walk {
    /// Each key comes with its bytes in memory.
    pub measures: bool,
    /// It exceeds its budget to finish a group of buckets. The lower half of its cursor is then 0.
    pub whole_groups: bool,
    /// It also finds the expired counters that drains wait for, and ledgers. A ledger comes as its counter.
    pub with_owed: bool,
}

impl Store {
    /// Passes each group of `buckets`, from the group `cursor` on, to `visit`, under its lock and with its entries. Ends
    /// after about `budget` entries, and returns the next cursor. Errors: Busy, Damaged.
    pub(crate) fn walk_groups(
        &self,
        buckets: Buckets,
        mut cursor: usize,
        budget: usize,
        mut visit: impl FnMut(&Locked<'_>, usize, &[Found]),
    ) -> Result<Option<usize>, Refusal> {
        let buckets = self.inner.area.buckets(buckets);
        let mut seen = 0;
        while let Some(group) = buckets.next_group(cursor) {
            if seen >= budget {
                return Ok(Some(group));
            }
            let locked = self.inner.lock_group(group)?;
            let entries = locked.entries_in(group, buckets.bits(group));
            visit(&locked, group, &entries);
            seen += entries.len();
            cursor = group + 1;
        }
        Ok(None)
    }

    /// Passes live entries to `visit`, from `cursor` on (first 0) and with no lock held, and returns the next cursor.
    /// Each entry costs 1 of `budget`, plus the number that `visit` returns. A walk that `measures` also
    /// visits the memory of each value. Errors: Busy, Damaged.
    #[inline]
    pub fn walk_keys(
        &self,
        cursor: u64,
        mut budget: usize,
        walk: Walk,
        mut visit: impl FnMut(Walked<'_>) -> usize,
    ) -> Result<Option<u64>, Refusal> {
        let ((first, first_in), mut keys) = (resume(cursor), Vec::new());
        let next = guard(|| {
            for group in self.inner.area.groups_from(first) {
                if budget == 0 {
                    return Ok(Some(cursor_at(group, first_in(group))));
                }
                budget -= 1;
                let (listed, mut rest) = (self.list_group(group, first_in(group), walk, &mut keys)?, &keys[..]);
                for (index, entry) in listed.into_iter().enumerate() {
                    if budget == 0 && index != 0 && !walk.whole_groups {
                        return Ok(Some(cursor_at(group, entry.reference)));
                    }
                    let Listed { namespace_len, key_len, is_counter, bytes, .. } = entry;
                    let (namespace, name) = rest.split_off(..key_len).unwrap_or_default().split_at(namespace_len);
                    let key = Key { namespace, name };
                    let entry = Walked { key: key.without_ledger(), is_counter: is_counter || key.is_ledger(), bytes };
                    let work = if walk.with_owed || !key.is_ledger() { visit(entry) } else { 0 };
                    budget = budget.saturating_sub(1).saturating_sub(work);
                }
            }
            Ok(None)
        })?;
        if self.segment().is_damaged() { Err(Refusal::Damaged) } else { next }
    }

    /// The live entries of `group` from the reference `first` on. Replaces `keys` with their keys.
    fn list_group(&self, group: usize, first: u32, walk: Walk, keys: &mut Vec<u8>) -> Result<Vec<Listed>, Refusal> {
        let (area, now_ms, mut key) = (&self.inner.area, self.now_ms(), Vec::new());
        let locked = self.inner.lock_group(group)?;
        keys.clear();
        let list = |reference| {
            let entry = area.checked_entry(reference);
            let meta = entry.meta();
            let is_live = meta.is_live() && !entry.shape().expired(|| now_ms);
            (is_live || walk.with_owed && locked.is_owed(reference)).then(|| {
                let namespace_len = area.read_key(reference, &mut key).namespace.len();
                keys.extend_from_slice(&key);
                let (key_len, bytes) = (key.len(), if walk.measures { locked.size_of(reference) } else { 0 });
                Listed { reference, namespace_len, key_len, is_counter: meta.is_counter(), bytes }
            })
        };
        let references = locked.group_from(group, first);
        // In this short loop the processor loads the keys of many entries at the same time.
        references.iter().for_each(|reference| _ = area.word(*reference, KEY + 2).load(Ordering::Relaxed));
        Ok(references.into_iter().filter_map(list).collect())
    }
}
