//! Gives the states of a key growing versions, for `ephpm_kv_wait()`. See `docs/design/waiting.md`.

use std::sync::atomic::Ordering::{Relaxed, Release};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::Refusal;
use crate::record::{Key, Stamp};
use crate::segment::waits::Wakeup;
use crate::store::memory::item::Item;
use crate::store::memory::room::Room;
use crate::store::{LockedKey, Store, StoreCore};

/// The bit of a version that says that the key is absent. The other bits are a stamp.
const ABSENT: u64 = 1;

/// A state of a key, with its version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// 0: the state has none yet.
    pub version: u64,
    /// Equal for equal states on all hosts. The expiry is no part of it.
    pub fingerprint: u64,
    /// The bytes, or a counter in decimal, if the state is newer than the caller's and this host has them.
    pub value: Option<Vec<u8>>,
    /// Remaining milliseconds; `None`: no expiry.
    pub ttl_ms: Option<u64>,
}

impl Versioned {
    /// Whether the key has changed since `version`.
    pub fn is_newer_than(&self, version: u64) -> bool {
        self.version > version && self.version & version & ABSENT == 0
    }

    /// Whether the key is absent, or its value is here.
    pub fn is_whole(&self) -> bool {
        self.value.is_some() || self.version & ABSENT != 0
    }
}

impl StoreCore {
    #[inline]
    pub(crate) fn wakeup(&self, hash: u64) -> &Wakeup {
        self.area.annex().waits.wakeup(hash)
    }
}

impl Store {
    /// From this number on, this host has no place of the semaphore `key`.
    pub fn semaphore_width(&self, key: Key<'_>) -> u32 {
        self.annex().widths.get(self.hash(key))
    }

    /// The futex that each change of the key wakes.
    pub fn wakeup(&self, key: Key<'_>) -> &Wakeup {
        self.inner.wakeup(self.hash(key))
    }

    /// The key's state, for a caller that knows the version `last`. Bytes have the stamp of their write. Other states
    /// have a version only if this host `assigns` one. Errors: Busy, Damaged.
    pub fn versioned(&self, key: Key<'_>, last: u64, assigns: bool) -> Result<Versioned, Refusal> {
        self.run_on(key, Room::Own, |locked| {
            let found = locked.item();
            let now_ms = self.now_ms();
            let deleted = found.as_ref().and_then(Item::deleted_at).map_or(0, Stamp::to_bits);
            let Some(item) = found.filter(|item| item.is_live(now_ms)) else {
                let version = if assigns { locked.assign(0, ABSENT, last.max(deleted << 1)) } else { 0 };
                return Ok(Versioned { version, ..Versioned::default() });
            };
            let total = item.is_counter().then(|| item.total());
            let words = [item.incarnation.stamp.to_bits(), item.incarnation.origin, total.unwrap_or(0) as u64];
            let fingerprint = xxh3_64(words.map(u64::to_le_bytes).as_flattened());
            // The incarnation of a session is no time.
            let written = if total.is_some() || key.is_session() { 0 } else { item.incarnation.stamp.to_bits() << 1 };
            let version = if assigns { locked.assign(fingerprint, written, last) } else { written };
            let value = if version > last { locked.text_of(&item).ok() } else { None };
            Ok(Versioned { version, fingerprint, value, ttl_ms: item.expires_at.checked_sub(now_ms) })
        })
    }
}

impl LockedKey<'_, '_> {
    /// The version of a state: the one that it was given, or else its `own`, or else a new one. It is at least `least`,
    /// unless that lies in the future.
    fn assign(&self, fingerprint: u64, own: u64, least: u64) -> u64 {
        let hash = self.hash as u32;
        let fingerprint = fingerprint as u32;
        let cells = &self.segment.annex().waits.versions[self.shard.index];
        let cell =
            cells.iter().min_by_key(|it| (it.key.load(Relaxed) != hash, it.version.load(Relaxed))).unwrap_or(&cells[0]);
        let given = if cell.key.load(Relaxed) == hash { cell.version.load(Relaxed) } else { 0 };
        let new = self.inner.hlc().to_bits() << 1 | own & ABSENT;
        let least = if least < new { least } else { 0 }.max(ABSENT + 1);
        if given >= least && cell.fingerprint.load(Relaxed) == fingerprint {
            return given;
        }
        let version = if own > given && own >= least { own } else { new };
        if version == own && given == 0 {
            return own;
        }
        // After a kill between these stores the cell is free.
        cell.key.store(0, Release);
        cell.version.store(version, Release);
        cell.fingerprint.store(fingerprint, Release);
        cell.key.store(hash, Release);
        version
    }
}
