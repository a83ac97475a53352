//! How many places of each semaphore this host has seen in use. See `docs/design/locks.md`.

use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use crate::record::Key;

/// Most places of a semaphore. One message reads them all.
pub const HOLDERS_MAX: u32 = 1_000;

/// Upper bounds by the hash of a semaphore's key, as in a count-min sketch. Zero is valid.
#[repr(transparent)]
pub struct Widths([AtomicU16; 512]);

impl Widths {
    /// Notes a write of `place`, a further place of the semaphore with this hash.
    #[cold]
    pub(crate) fn note(&self, hash: u64, place: Key<'_>) {
        let number = || str::from_utf8(place.name.rsplit(|byte| *byte == b':').next()?).ok()?.parse::<u16>().ok();
        // The key of a request limit has its size, and the many clients would fill every cell.
        if let Some(number) = number().filter(|number| u32::from(*number) < HOLDERS_MAX && !place.is_limit()) {
            self.cells(hash).into_iter().for_each(|cell| _ = cell.fetch_max(number, Relaxed));
        }
    }

    /// From this number on, no place of the semaphore was written here. 1 to [`HOLDERS_MAX`].
    pub(crate) fn get(&self, hash: u64) -> u32 {
        let [first, second] = self.cells(hash).map(|cell| u32::from(cell.load(Relaxed)));
        (first.min(second) + 1).min(HOLDERS_MAX)
    }

    fn cells(&self, hash: u64) -> [&AtomicU16; 2] {
        [hash, hash >> 16].map(|bits| &self.0[bits as usize % self.0.len()])
    }
}
