//! Turns a store into a snapshot, and a snapshot into a store.

use std::io::{self, Read, Seek, Write};
use std::sync::atomic::Ordering::Relaxed;

use super::format::{Decoder, Encoder, Header, LoadError, append};
use crate::config::Config;
use crate::error::Refusal;
use crate::segment::position::{NEVER_JOINED, WakeState};
use crate::store::{Source, Store};

/// A block ends with the entry that reaches this size, in bytes.
const BLOCK_BYTES: usize = 64 * 1024;
/// How often a write asks for a shard that a paused process holds. Each attempt waits 20 ms.
const BUSY_ATTEMPTS: u32 = 100;

/// The result of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// When the snapshot was taken, in milliseconds since 1970.
    pub wall_ms: u64,
    /// It was taken at an orderly stop.
    pub orderly: bool,
    /// The keys that were loaded.
    pub keys: u64,
    /// The keys that did not fit in memory.
    pub left_out: u64,
}

/// Writes a snapshot of `store`. `orderly`: the host is stopping. `pause` runs after each block, with no lock held.
/// Errors: those of `out` and `pause`, or the store is busy or damaged.
pub fn write(
    store: &Store,
    config: &Config,
    orderly: bool,
    out: impl Write,
    pause: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let (mut encoder, mut block) = (Encoder::new(out)?, Vec::new());
    let since_ms = store.clock().now_ms();
    append(&mut block, &header_of(store, config, orderly));
    encoder.block(&std::mem::take(&mut block))?;
    let (mut cursor, mut attempts) = (Some(0), 0);
    while let Some(at) = cursor {
        match store.export(at, since_ms, &mut |entry| append(&mut block, entry)) {
            Ok(next) => (cursor, attempts) = (next, 0),
            Err(Refusal::Busy) if attempts < BUSY_ATTEMPTS => attempts += 1,
            Err(refusal) => return Err(io::Error::other(refusal)),
        }
        if block.len() >= BLOCK_BYTES || cursor.is_none() && !block.is_empty() {
            encoder.block(&block)?;
            block.clear();
            pause()?;
        }
    }
    encoder.block(&[])
}

fn header_of(store: &Store, config: &Config, orderly: bool) -> Header {
    let (segment, clock) = (store.segment(), store.clock());
    let position = &segment.annex().position;
    let is_awake = position.wake() == WakeState::Awake;
    Header {
        cluster_id: config.cluster_id.clone(),
        node_id: config.host_id(),
        wall_ms: clock.wall_ms(),
        stamp: segment.hlc(clock),
        origin: segment.origin(),
        hash_seed: segment.hash_seed(),
        clustered: store.is_shared(),
        // A host that has not rejoined since a crash still lacks its last writes.
        orderly: orderly && (is_awake || position.orderly.load(Relaxed) != 0),
        cluster_time: position.cluster_time.load(Relaxed),
        tombstones_ms: position.tombstones_ms.load(Relaxed),
        leased_at: position.leased_at.load(Relaxed),
        predecessors: if is_awake { Vec::new() } else { position.predecessors() },
        voters: position.voters(),
    }
}

/// Loads a snapshot into a store that no other thread uses. It checks the whole file first, so an error leaves the
/// store unchanged. If the process is killed, another one can repeat the call.
pub fn load(store: &Store, config: &Config, mut input: impl Read + Seek) -> Result<Loaded, LoadError> {
    input.rewind()?;
    let (decoder, header) = Decoder::open(&mut input)?;
    // A standalone host may bring its keys into any cluster.
    if header.cluster_id != config.cluster_id && (header.clustered || !store.options().clustered) {
        return Err(LoadError::OtherCluster(header.cluster_id.chars().take(64).collect()));
    }
    let mut passes = [false; 2];
    decoder.entries(|entry| passes[usize::from(entry.is_evictable())] = true)?;

    let (segment, clock) = (store.segment(), store.clock());
    if store.stats().bytes_used == 0 {
        segment.set_hash_seed(header.hash_seed);
    }
    segment.hlc_observe(header.stamp, clock);
    let at_ms = clock.now_ms() as i64 - clock.wall_ms().saturating_sub(header.wall_ms) as i64;
    let source = Source { origin: header.origin, clustered: header.clustered, stamp: header.stamp, at_ms };
    let mut live = 0_u64;
    // If memory is short, the entries that a full store would evict are left out first.
    for evictable in [false, true].into_iter().filter(|evictable| passes[usize::from(*evictable)]) {
        input.rewind()?;
        let (decoder, _) = Decoder::open(&mut input)?;
        decoder
            .entries(|entry| live += u64::from(entry.is_evictable() == evictable && store.import(entry, &source)))?;
    }
    restore_position(store, config, &header);
    let keys = store.stats().entries;
    Ok(Loaded { wall_ms: header.wall_ms, orderly: header.orderly, keys, left_out: live.saturating_sub(keys) })
}

fn restore_position(store: &Store, config: &Config, header: &Header) {
    let position = &store.segment().annex().position;
    position.set_predecessors([header.origin].into_iter().chain(header.predecessors.iter().copied()));
    if !header.clustered && header.cluster_time == 0 {
        return;
    }
    position.cluster_time.store(header.cluster_time.max(NEVER_JOINED), Relaxed);
    position.tombstones_ms.store(header.tombstones_ms, Relaxed);
    position.leased_at.store(header.leased_at, Relaxed);
    position.orderly.store(header.orderly.into(), Relaxed);
    position.loaded_at.store(store.segment().hlc(store.clock()), Relaxed);
    // Hosts whose names change at each start would wait for ever for the old ones.
    if header.node_id == config.host_id() {
        position.set_voters(&header.voters);
    }
    position.set_wake(WakeState::Waiting);
}
