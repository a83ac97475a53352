//! The running requests that use a budget of worker time. If a worker is killed, another process charges its time.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use xxhash_rust::xxh3::xxh3_64;

use super::holder::Process;
use super::published::Bytes;
use crate::ratelimit::{Hit, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use crate::record::{Key, KeyBuf, Limited};

/// Most requests that are listed at once.
const CELLS: usize = 1_024;

/// The bytes of the longest key of a budget, with its namespace.
const KEY_MAX: usize = 352;

/// The time between two looks of the node at a worker, in milliseconds. A look reads a file of `/proc`.
const NODE_LOOKS_MS: u64 = 500;

/// The same for requests. So they look only on a host without a node.
const REQUEST_LOOKS_MS: u64 = 2_000;

/// Times are coarse monotonic milliseconds.
#[repr(C)]
struct Cell {
    /// 0: the cell is free.
    process: AtomicU64,
    /// 0: the other words are not valid.
    since_ms: AtomicU64,
    seen_ms: AtomicU64,
    name_hash: AtomicU64,
    window_ms: AtomicU64,
}

/// The list. Zero is an empty one.
#[repr(C)]
pub struct Running {
    /// No cell from this one on was ever used.
    used: AtomicU64,
    cells: [Cell; CELLS],
    /// The length of the namespace, the namespace and the name.
    keys: [Bytes<KEY_MAX>; CELLS],
}

/// A listed request.
#[derive(Debug)]
pub struct Listed {
    at: usize,
    process: u64,
    since_ms: u64,
}

/// The hit that charges `ms` to a budget. With the largest limit, it also counts what is over the budget.
pub fn charge(key: KeyBuf, window_ms: u64, ms: u64) -> Limited {
    let rule = Rule { limit: LIMIT_MAX, window_ms: window_ms.clamp(1, WINDOW_MS_MAX), policy: Policy::Fixed };
    Limited { key, rule, hit: Hit { cost: ms as i64, counts: true } }
}

impl Running {
    /// Lists a request of this process. `None`: the list is full, or the kernel does not name the process.
    pub fn add(&self, key: Key<'_>, window_ms: u64, now_ms: u64) -> Option<Listed> {
        let process = Process::own()?.to_bits();
        let takes = |it: &Cell| {
            it.process.load(Relaxed) == 0 && it.process.compare_exchange(0, process, Acquire, Relaxed).is_ok()
        };
        let at = self.cells.iter().position(takes)?;
        let cell = &self.cells[at];
        self.used.fetch_max(at as u64 + 1, Relaxed);
        self.keys[at].set(&[&[key.namespace.len() as u8], key.namespace, key.name].concat());
        cell.name_hash.store(xxh3_64(key.name), Relaxed);
        cell.window_ms.store(window_ms, Relaxed);
        cell.seen_ms.store(now_ms, Relaxed);
        cell.since_ms.store(now_ms, Release);
        Some(Listed { at, process, since_ms: now_ms })
    }

    /// The request has ended. It may have been listed in an earlier segment.
    pub fn remove(&self, Listed { at, process, since_ms }: Listed) {
        let cell = &self.cells[at];
        if cell.process.load(Relaxed) == process
            && cell.since_ms.compare_exchange(since_ms, 0, Relaxed, Relaxed).is_ok()
        {
            cell.process.store(0, Release);
        }
    }

    /// Removes the requests of dead workers, and returns their charges. A request passes its `own` budget.
    pub fn take_killed(&self, own: Option<Key<'_>>, now_ms: u64) -> Vec<Limited> {
        let own_hash = own.map(|key| xxh3_64(key.name));
        let pause_ms = if own.is_some() { REQUEST_LOOKS_MS } else { NODE_LOOKS_MS };
        // A worker with coroutines has many requests.
        let mut gone = BTreeMap::new();
        let take = |(cell, key): (&Cell, &Bytes<KEY_MAX>)| {
            let process = Some(cell.process.load(Acquire)).filter(|process| *process != 0)?;
            let is_due = now_ms.saturating_sub(cell.seen_ms.load(Relaxed)) >= pause_ms;
            if is_due {
                cell.seen_ms.store(now_ms, Relaxed);
            } else if own_hash != Some(cell.name_hash.load(Relaxed)) {
                return None;
            }
            // The client's next request must not find its budget unused, and can afford one system call.
            let look = if is_due { Process::is_gone } else { Process::is_reaped };
            if !*gone.entry((process, is_due)).or_insert_with(|| look(Process::from_bits(process))) {
                return None;
            }
            cell.process.compare_exchange(process, Process::own()?.to_bits(), AcqRel, Relaxed).ok()?;
            let since_ms = cell.since_ms.swap(0, Acquire);
            let window_ms = cell.window_ms.load(Relaxed);
            let key = key.get();
            cell.process.store(0, Release);
            let (namespace_len, key) = key.split_first().filter(|_| since_ms != 0)?;
            let key = KeyBuf::from_parts(key, (*namespace_len).into())?;
            Some(charge(key, window_ms, now_ms.saturating_sub(since_ms)))
        };
        self.cells.iter().zip(&self.keys).take(self.used.load(Relaxed) as usize).filter_map(take).collect()
    }
}
