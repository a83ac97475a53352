//! Walks over the live keys without a lock. An entry never moves, so a walk finds each key that exists throughout.

use std::sync::atomic::{Ordering, fence};

use super::lock_free::same_revision;
use crate::error::Refusal;
use crate::record::{KEY_LEN_MAX, Key, NAMESPACE_LEN_MAX};
use crate::segment::damage::guard;
use crate::store::Store;
use crate::store::memory::layout::{ENTRY_HEAD, Meta, Shape, class_size};

type KeyBuffer = [[u8; 8]; (KEY_LEN_MAX + NAMESPACE_LEN_MAX).div_ceil(8)];

/// A live entry, as a walk sees it.
#[derive(Clone, Copy, Debug)]
pub struct Walked<'a> {
    /// Its key.
    pub key: Key<'a>,
    /// It is a counter.
    pub is_counter: bool,
    /// About how many bytes of the segment it takes.
    pub bytes: usize,
}

impl Store {
    /// Passes live entries to `visit`, from `cursor` on (first 0), and returns the next cursor. Each entry costs 1 of
    /// `budget`, plus the number that `visit` returns. Error: Damaged.
    #[inline]
    pub fn walk_keys(
        &self,
        cursor: u64,
        mut budget: usize,
        mut visit: impl FnMut(Walked<'_>) -> usize,
    ) -> Result<Option<u64>, Refusal> {
        let (area, now_ms) = (&self.inner.area, self.clock().now_ms());
        let (mut buffer, mut skip): (KeyBuffer, _) = ([[0; 8]; _], (cursor & 0xffff) as usize);
        // Pages from this one on were never used.
        let pages = area.page_count.min((area.global().pool.load(Ordering::Acquire) >> 32) as usize);
        let next = guard(|| {
            for page in (cursor >> 16) as usize..pages {
                let state = area.page_state(page);
                let (class, entries) = (state.class as usize, state.entries_of().map_or(0, |_| state.carved as usize));
                for index in std::mem::take(&mut skip)..=entries {
                    if budget == 0 {
                        return Some((page as u64) << 16 | index as u64);
                    }
                    let entry = (index < entries)
                        .then(|| self.peek_entry(area.reference(page, class, index), class, now_ms, &mut buffer));
                    budget = (budget - 1).saturating_sub(entry.flatten().map_or(0, &mut visit));
                }
            }
            None
        })?;
        if self.segment().is_damaged() { Err(Refusal::Damaged) } else { Ok(next) }
    }

    #[inline]
    fn peek_entry<'b>(&self, at: u32, class: usize, now_ms: u64, buffer: &'b mut KeyBuffer) -> Option<Walked<'b>> {
        let area = &self.inner.area;
        let (value, meta, shape) = loop {
            let (value, meta) = area.checked_entry(at).halves();
            if !meta.has(Meta::LIVE) || meta.expired(|| now_ms) {
                return None;
            }
            let shape = Shape::decode(area.word(at, 7).load(Ordering::Acquire));
            for (index, word) in buffer.iter_mut().take(usize::from(shape.key_len).div_ceil(8)).enumerate() {
                *word = area.word(at, ENTRY_HEAD / 8 + index).load(Ordering::Relaxed).to_le_bytes();
            }
            fence(Ordering::Acquire);
            // With the same revision, the entry had this key all the time.
            if same_revision(area.checked_entry(at).meta(), meta) {
                break (value, meta, shape);
            }
        };
        let (namespace, name) =
            buffer.as_flattened().get(..shape.key_len.into())?.split_at_checked(shape.namespace_len.into())?;
        let len = if meta.has_bytes() { value as u32 as usize } else { 0 };
        let tail = len & (area.page_size() - 1);
        let chain = if shape.chain == 0 { 0 } else { len - tail + class_size(area.piece_class(tail)) };
        Some(Walked {
            key: Key { namespace, name },
            is_counter: meta.has(Meta::COUNTER),
            bytes: class_size(class) + chain,
        })
    }
}
