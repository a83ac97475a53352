//! The locks that this host's processes have taken without their node. The node watches the holders of these too.
//!
//! A lock's *tag* is a hash of its key and value. It claims a cell, and shows whether the cell's bytes are whole. So a
//! process may be killed at any instruction.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::published;
use crate::record::KeyBuf;

/// The bytes of a cell: the TTL, two lengths, the key and the value.
const CELL_BYTES: usize = 216;

/// This bit of a tag is cleared when the holder has sent a release, and does not wait for the answer.
const HELD: u64 = 1;

/// One lock.
pub(crate) type LockCell = published::Bytes<CELL_BYTES>;

/// The list, which lies in the store's area. Zero is an empty list.
pub struct ListedLocks<'a> {
    /// 0: the cell is free.
    pub(crate) tags: &'a [AtomicU64],
    pub(crate) cells: &'a [LockCell],
}

/// The content of a cell.
#[derive(Debug, PartialEq, Eq)]
pub struct ListedLock {
    /// The lock's key.
    pub key: KeyBuf,
    /// Its value, which names the holder.
    pub value: Bytes,
    /// Its TTL in milliseconds, from the call that takes it.
    pub ttl_ms: Option<u64>,
}

impl ListedLocks<'_> {
    /// The tag of a lock, not 0.
    pub fn tag(key: &KeyBuf, value: &[u8]) -> u64 {
        xxh3_64_with_seed(value, xxh3_64(key.as_bytes())) | HELD
    }

    /// Lists a lock. `false`: it is too long, or all cells are in use.
    pub fn add(&self, key: &KeyBuf, value: &[u8], ttl_ms: Option<u64>) -> bool {
        let mut bytes = Vec::with_capacity(CELL_BYTES);
        bytes.put_u64_le(ttl_ms.unwrap_or(0));
        bytes.extend([key.as_key().namespace.len() as u8, key.as_bytes().len() as u8]);
        bytes.extend(key.as_bytes());
        bytes.extend(value);
        bytes.len() <= CELL_BYTES
            && self.replace(0, Self::tag(key, value)).map(|at| self.cells[at].set(&bytes)).is_some()
    }

    /// Frees a cell with this tag, and returns whether there was one.
    pub fn remove(&self, tag: u64) -> bool {
        self.replace(tag, 0).is_some()
    }

    /// Changes the tag to one that [is released](Self::is_released), and returns whether it was listed.
    pub fn mark_released(&self, tag: u64) -> bool {
        self.replace(tag, tag & !HELD).is_some()
    }

    /// Whether the holder has left it to the node to see that its release arrives.
    pub fn is_released(tag: u64) -> bool {
        tag & HELD == 0
    }

    fn replace(&self, from: u64, to: u64) -> Option<usize> {
        self.tags
            .iter()
            .position(|tag| tag.load(Relaxed) == from && tag.compare_exchange(from, to, SeqCst, Relaxed).is_ok())
    }

    /// The tags of all listed locks.
    pub fn tags(&self) -> impl Iterator<Item = u64> {
        self.tags.iter().map(|tag| tag.load(SeqCst)).filter(|tag| *tag != 0)
    }

    /// Whether a lock with this tag is listed.
    pub fn contains(&self, tag: u64) -> bool {
        self.tags().any(|listed| listed == tag)
    }

    /// The lock with this tag. `None`: it is not listed, or its process has not written all of it.
    pub fn get(&self, tag: u64) -> Option<ListedLock> {
        let mut bytes = Bytes::from(self.cells[self.tags.iter().position(|it| it.load(SeqCst) == tag)?].get());
        let ttl_ms = bytes.try_get_u64_le().ok()?;
        let namespace_len = bytes.try_get_u8().ok()?;
        let len = bytes.try_get_u8().ok()?;
        let key = KeyBuf::from_parts(&bytes.split_to(bytes.len().min(len.into())), namespace_len.into())?;
        (Self::tag(&key, &bytes) == tag | HELD).then_some(ListedLock {
            key,
            value: bytes,
            ttl_ms: (ttl_ms != 0).then_some(ttl_ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Key;

    #[test]
    fn a_list_refuses_what_does_not_fit_and_hides_a_torn_cell() {
        let (tags, cells): ([AtomicU64; 8], [LockCell; 8]) = Default::default();
        let (list, key) =
            (ListedLocks { tags: &tags, cells: &cells }, KeyBuf::new(Key { namespace: b"shop", name: b"lock" }));
        assert!(!list.add(&key, &[0; CELL_BYTES], None));
        assert_eq!((0..9).filter(|value| list.add(&key, &[*value], Some(9))).count(), 8);
        let tag = ListedLocks::tag(&key, &[5]);
        assert_eq!(list.get(tag), Some(ListedLock { key, value: vec![5].into(), ttl_ms: Some(9) }));
        assert!(list.remove(tag) && !list.remove(tag));
        assert_eq!((list.replace(0, 77), list.get(77)), (Some(5), None));
    }
}
