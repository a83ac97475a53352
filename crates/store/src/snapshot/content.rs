//! Turns a store into a snapshot, and a snapshot into a store.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek, Write};
use std::sync::atomic::Ordering::Relaxed;

use super::format::{Decoder, EPOCHS, Encoder, Header, LoadError, RANKS, SERIES, Separation, append};
use crate::clock::Clock;
use crate::config::{Config, host_id};
use crate::error::Refusal;
use crate::record::Stamp;
use crate::segment::Segment;
use crate::segment::lineage::Lineage;
use crate::segment::position::{NEVER_JOINED, WakeState};
use crate::segment::stamps::{Age, AgeSource};
use crate::store::{SavedEntry, Source, Store, export_layout_7};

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
    /// A host in a cluster wrote it.
    pub clustered: bool,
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
    let since_ms = store.now_ms();
    let header = header_of(store.segment(), store.clock(), store.is_shared(), config, orderly);
    write_entries(&header, out, pause, |at, each| store.export(at, since_ms, each))
}

/// Writes a snapshot of a segment of layout 7, whose server has stopped using it. Errors: as for [`write()`].
pub fn write_layout_7(segment: &Segment, config: &Config, out: impl Write) -> io::Result<()> {
    let since_ms = Clock::System.now_ms();
    let header = header_of(segment, &Clock::System, segment.table().has_had_node(), config, true);
    let read_at = if header.clustered { header.stamp } else { Stamp::from_bits(1) };
    write_entries(&header, out, &mut || Ok(()), |shard, each| {
        export_layout_7(segment, shard, (since_ms, read_at), each)
    })
}

/// `export` passes the entries at a cursor to its callback, and returns the next cursor. The first is 0.
fn write_entries(
    header: &Header,
    out: impl Write,
    pause: &mut dyn FnMut() -> io::Result<()>,
    mut export: impl FnMut(usize, &mut dyn FnMut(&SavedEntry<'_>)) -> Result<Option<usize>, Refusal>,
) -> io::Result<()> {
    let mut encoder = Encoder::new(out)?;
    let [mut block, mut entries, mut series, mut epochs, mut ranks]: [Vec<u8>; 5] = Default::default();
    append(&mut block, header);
    encoder.block(&block)?;
    let mut cursor = Some(0);
    let mut attempts = 0;
    while let Some(at) = cursor {
        let mut add = |entry: &SavedEntry<'_>| {
            append(&mut entries, entry);
            ranks.push(entry.rank);
            append(&mut epochs, &entry.epoch);
            entry.diverged.inspect(|write| append(&mut series, &write.series));
        };
        match export(at, &mut add) {
            Ok(next) => (cursor, attempts) = (next, 0),
            Err(Refusal::Busy) if attempts < BUSY_ATTEMPTS => attempts += 1,
            Err(refusal) => return Err(io::Error::other(refusal)),
        }
        if entries.len() >= BLOCK_BYTES || cursor.is_none() && !entries.is_empty() {
            block.clear();
            for (name, fields) in [(SERIES, &mut series), (EPOCHS, &mut epochs), (RANKS, &mut ranks)] {
                if fields.iter().any(|byte| *byte != 0) {
                    append(&mut block, &SavedEntry::column(name, fields));
                }
                fields.clear();
            }
            block.append(&mut entries);
            encoder.block(&block)?;
            pause()?;
        }
    }
    encoder.block(&[])
}

fn header_of(segment: &Segment, clock: &Clock, clustered: bool, config: &Config, orderly: bool) -> Header {
    let annex = segment.annex();
    let position = &annex.position;
    let is_awake = position.wake() == WakeState::Awake;
    let cluster_time = position.cluster_time.load(Relaxed);
    let tombstones_ms = position.tombstones_ms.load(Relaxed);
    let folded_at = if segment.predates_layout_9() { 0 } else { annex.folded_at.load(Relaxed) };
    let stamp = stamp_of(segment, clock);
    let is_outdated = segment.is_outdated();
    let separation = if is_outdated { Separation::default() } else { separation_of(segment, clock) };
    let age = if is_outdated { None } else { segment.age(clock) };
    let is_apart = separation.absent.iter().any(|[word, ..]| *word != 0);
    Header {
        cluster_id: config.cluster_id.clone(),
        node_id: config.host_id(),
        wall_ms: clock.wall_ms(),
        stamp,
        origin: segment.origin(),
        hash_seed: segment.hash_seed(),
        clustered,
        // A host that has not rejoined since a crash still lacks its last writes.
        orderly: orderly && (is_awake || position.orderly.load(Relaxed) != 0),
        cluster_time,
        tombstones_ms,
        unfolded_ms: tombstones_ms.min(cluster_time.saturating_sub(folded_at)),
        leased_at: position.leased_at.get(),
        predecessors: if is_awake { Vec::new() } else { position.predecessors() },
        voters: annex.voters(),
        lineage: if segment.has_layout_7() { Lineage::default() } else { annex.lineage.get() },
        separation,
        aged_to: age.map_or(stamp, |age| age.present),
        timeline: age.filter(|age| age.source == AgeSource::Cluster).map_or(0, |age| age.timeline),
        origins_apart: if is_apart { segment.origins_apart() } else { Vec::new() },
        has_confirmed: !is_outdated,
        is_unmixed: !is_outdated && annex.is_unmixed.load(Relaxed) != 0,
    }
}

/// The time of the segment's stamps. An earlier layout has no running clock, and a snapshot must not start one.
fn stamp_of(segment: &Segment, clock: &Clock) -> Stamp {
    match segment.is_outdated() {
        true => segment.last_stamp().next().max(Stamp::at_ms(clock.wall_ms())),
        false if segment.running_time(clock).is_some() => segment.hlc(clock),
        false if segment.last_stamp() == Stamp::NONE => Stamp::NONE,
        false => segment.time(clock),
    }
}

fn separation_of(segment: &Segment, clock: &Clock) -> Separation {
    let annex = segment.annex();
    match annex.position.wake() {
        WakeState::Waiting => {
            Separation { absent: segment.saved_absences(clock), heard_at: annex.saved_heard_at.get() }
        }
        _ => Separation { absent: annex.absent.get(), heard_at: annex.heard_at.get() },
    }
}

/// Loads a snapshot into a store that no other thread uses. It checks the whole file first, so only a disk that fails
/// later leaves a part in the store. If the process is killed, another one can repeat the call.
pub fn load(store: &Store, config: &Config, mut input: impl Read + Seek) -> Result<Loaded, LoadError> {
    let (decoder, header) = Decoder::open(&mut input)?;
    // A standalone host may bring its keys into any cluster.
    if header.cluster_id != config.cluster_id && (header.clustered || !store.options().clustered) {
        return Err(LoadError::OtherCluster(header.cluster_id.chars().take(64).collect()));
    }
    let mut passes = BTreeSet::new();
    // The host went on while it wrote the file.
    let mut latest = header.stamp;
    decoder.entries(|entry| {
        latest = latest.max(entry.latest_stamp());
        passes.insert(entry.is_evictable());
        store.import_cover(entry);
    })?;

    let segment = store.segment();
    let clock = store.clock();
    if store.stats().bytes_used == 0 {
        segment.set_hash_seed(header.hash_seed);
    }
    segment.hlc_observe(latest.next(), clock);
    let known_age_ms = clock.wall_ms().checked_sub(header.wall_ms);
    let age_ms = known_age_ms.unwrap_or(0);
    if header.stamp != Stamp::NONE {
        // A clock that went on from the snapshot would open shares that a later fold has covered.
        segment.guess_time(header.stamp, known_age_ms, clock);
        let source = if known_age_ms.is_some() { AgeSource::WallClocks } else { AgeSource::Unknown };
        segment.set_age(Age { present: header.aged_to.plus_ms(age_ms), timeline: header.timeline, source }, clock);
        segment.note_loaded(header.stamp, header.aged_to);
    }
    let source = source_of(&header, age_ms, clock);
    let mut live = 0_u64;
    // If memory is short, the entries that a full store would evict are left out first.
    let imported = passes.into_iter().try_for_each(|evictable| {
        let (decoder, _) = Decoder::open(&mut input)?;
        decoder.entries(|entry| live += u64::from(entry.is_evictable() == evictable && store.import(entry, &source)))
    });
    let keys = store.stats().entries;
    // Without its position, a cluster would take even an outdated part for current.
    restore_position(store, config, &header, imported.is_ok() && keys >= live);
    imported?;
    let Header { wall_ms, orderly, clustered, .. } = header;
    Ok(Loaded { wall_ms, orderly, clustered, keys, left_out: live.saturating_sub(keys) })
}

/// Corrects the TTLs of the snapshot that [`load`] has read from `input`, for a wall clock that was ahead by `ahead_ms`.
/// Keys that were written since stay as they are. Errors (some may be corrected): the file is damaged, or is another one.
pub fn correct_age(store: &Store, input: impl Read + Seek, ahead_ms: i64) -> Result<(), LoadError> {
    let (decoder, header) = Decoder::open(input)?;
    let segment = store.segment();
    let clock = store.clock();
    let age = segment.age(clock).filter(|_| segment.has_loaded(header.stamp));
    let age = age.ok_or_else(|| io::Error::other("it is not the one that was loaded"))?;
    let age_ms = age.present.wall_ms().saturating_sub(header.aged_to.wall_ms()).saturating_add_signed(-ahead_ms);
    segment.guess_time(header.stamp, Some(age_ms), clock);
    segment.set_age(Age { present: header.aged_to.plus_ms(age_ms), source: AgeSource::WallClocks, ..age }, clock);
    let source = source_of(&header, age_ms, clock);
    decoder.entries(|entry| store.correct_expiry(entry, &source))
}

fn source_of(header: &Header, age_ms: u64, clock: &Clock) -> Source {
    let at_ms = clock.now_ms() as i64 - age_ms as i64;
    let Header { origin, clustered, has_confirmed, stamp, .. } = *header;
    Source { origin, clustered, is_final: header.orderly, has_confirmed, stamp, at_ms }
}

fn restore_position(store: &Store, config: &Config, header: &Header, has_all: bool) {
    let annex = store.annex();
    let position = &annex.position;
    position.set_predecessors([header.origin].into_iter().chain(header.predecessors.iter().copied()));
    if !header.clustered && header.cluster_time == 0 {
        return;
    }
    position.cluster_time.store(header.cluster_time.max(NEVER_JOINED), Relaxed);
    position.tombstones_ms.store(header.tombstones_ms, Relaxed);
    position.leased_at.set(header.leased_at);
    position.orderly.store(header.orderly.into(), Relaxed);
    position.loaded_at.set(store.segment().last_stamp());
    // Hosts whose names change at each start would wait for ever for the old ones.
    if host_id::was(&config.host_id(), &header.node_id) {
        annex.set_voters(&header.voters);
    }
    let is_complete = header.lineage.is_complete && has_all;
    annex.lineage.set(Lineage { is_complete, ..header.lineage });
    annex.is_unmixed.store(header.is_unmixed.into(), Relaxed);
    annex.saved_absent.set(header.separation.absent);
    annex.saved_heard_at.set(header.separation.heard_at);
    // After a crash, the file lacks the last writes of the segment that has written it.
    let origins = header.origins_apart.iter().skip((!header.orderly).into());
    annex.saved_origins.iter().zip(origins).for_each(|(cell, origin)| cell.store(*origin, Relaxed));
    position.set_wake(WakeState::Waiting);
}
