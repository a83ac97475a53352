//! The table of the prefixes that drains cover. It takes no lock, so a transaction can read it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Acquire;

use portable_atomic::AtomicU128;

/// Most prefixes. The padding of the header has room for few more.
const CELLS: usize = 200;

/// Zero is the empty table.
#[repr(C)]
pub(crate) struct Covers {
    /// The hash of a prefix (high 64 bits), and the stamp of its drain's last call. A used cell never becomes 0 again.
    pub cells: [AtomicU128; CELLS],
    /// By cell: when its cover began, in coarse monotonic milliseconds.
    pub began_ms: [AtomicU64; CELLS],
    /// A bit for the length of each prefix, modulo 64.
    pub lengths: AtomicU64,
}

impl Covers {
    /// The cells in the order in which `hash` tries them, each with its index.
    pub fn ways(&self, hash: u64) -> impl Iterator<Item = (usize, u128)> {
        (0..CELLS).map(move |way| (hash as usize % CELLS + way) % CELLS).map(|at| (at, self.cells[at].load(Acquire)))
    }

    /// The cell of `hash`, with its index.
    pub fn find(&self, hash: u64) -> Option<(usize, u128)> {
        self.ways(hash).take_while(|(_, cell)| *cell != 0).find(|(_, cell)| (cell >> 64) as u64 == hash)
    }
}
