//! Keeps every host's memory full of cached pages, as on a real site.

use kv_store::placement;
use kv_store::record::Key;
use kv_store::store::WriteRole;

use super::host::Machine;
use super::random::Random;

/// Time between two pages of a host, in milliseconds: while it has room, and while it is full.
const FILLING_MS: u64 = 2;
const FULL_MS: u64 = 50;

/// The scripts that cache pages.
pub struct Pages {
    random: Random,
    written: u64,
    /// How many pages were written to a host whose memory was full.
    pub written_when_full: u64,
}

impl Pages {
    pub fn new(random: Random) -> Self {
        Self { random, written: 0, written_when_full: 0 }
    }

    /// Caches a page on `machine` if one is due.
    pub fn step(&mut self, now: u64, machine: &Machine) {
        let stats = machine.store.stats();
        let is_full = stats.bytes_used > stats.bytes_total / 10 * 9;
        if !now.is_multiple_of(if is_full { FULL_MS } else { FILLING_MS }) || !machine.holds_lease_at(now) {
            return;
        }
        for _ in 0..16 {
            self.written += 1;
            let name = format!("page:{}", self.written);
            if let Some(term) = machine.segment.table().own_term(placement::slot(name.as_bytes())) {
                let page = vec![b'p'; self.random.between(2_000, 20_000) as usize];
                let key = Key { namespace: b"", name: name.as_bytes() };
                machine.store.set(key, &page, None, WriteRole::Owner { term }).expect("a cache has room");
                self.written_when_full += u64::from(is_full);
                return;
            }
        }
    }
}
