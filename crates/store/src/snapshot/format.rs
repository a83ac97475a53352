//! The bytes of a snapshot. Format 1 never changes: `crates/store/tests/store/snapshot-format-1` must load in every release.
//!
//! A file has the magic, the format (32 bits) and blocks. A block has its length (32 bits), a checksum (64 bits) and
//! that many bytes; integers are little endian. The checksum is XXH3, seeded with that of the block before. The first
//! block is the [`Header`], the last is empty, and the others hold entries. Header and entries use the postcard format.
//! A block of entries may begin with *columns*: fields that were added later, in entries that older releases skip.
//! Release 0.2.0 also ignores the [`Lineage`], which follows the header in its block, 0.3.0 the number after that, and
//! 0.4.0 the [`Separation`].

use std::collections::BTreeSet;
use std::io::{self, Read, Seek, Write};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::record::Stamp;
use crate::segment::annex::AbsenceWords;
use crate::segment::lineage::Lineage;
use crate::store::SavedEntry;

const MAGIC: [u8; 8] = *b"EPKVSNAP";
/// The format that this release writes.
pub const FORMAT: u32 = 1;

/// The columns in their order. A newer one goes first, or an older release would give it the fields of the first entry.
pub(super) const SERIES: &[u8] = b"series";
pub(super) const EPOCHS: &[u8] = b"epochs";
pub(super) const RANKS: &[u8] = b"ranks";

/// The facts of a snapshot besides its entries. Those about the cluster are explained in `segment::position`.
///
/// The fields are written in this order. Earlier releases wrote fewer, so [`Decoder::open`] reads the last ones itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub cluster_id: String,
    pub node_id: String,
    /// The start of the snapshot, in milliseconds since 1970 and as a stamp.
    pub wall_ms: u64,
    pub stamp: Stamp,
    pub origin: u64,
    /// Only makes loading faster.
    pub hash_seed: u64,
    pub clustered: bool,
    pub orderly: bool,
    pub cluster_time: u64,
    /// Release 0.3.0 merges the snapshots of this span, and would count a share twice that was folded in between. So it
    /// reaches back only to the last fold.
    pub unfolded_ms: u64,
    pub leased_at: Stamp,
    pub predecessors: Vec<u64>,
    pub voters: BTreeSet<String>,
    #[serde(skip_deserializing)]
    pub lineage: Lineage,
    #[serde(skip_deserializing)]
    pub tombstones_ms: u64,
    #[serde(skip_deserializing)]
    pub separation: Separation,
    /// See [`crate::segment::stamps::Age`]. A file without them has its stamp and 0 here.
    #[serde(skip_deserializing)]
    pub aged_to: Stamp,
    #[serde(skip_deserializing)]
    pub timeline: u32,
    /// See [`crate::segment::Segment::origins_apart`].
    #[serde(skip_deserializing)]
    pub origins_apart: Vec<u64>,
    /// See [`crate::store::Source::has_confirmed`].
    #[serde(skip_deserializing)]
    pub has_confirmed: bool,
}

/// What a host knows of the hosts that may be counting without it. [`crate::segment::annex::Annex`] explains the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Separation {
    pub absent: [AbsenceWords; 4],
    pub heard_at: Stamp,
}

/// Why a file is not loaded. No message has a key or a value.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message says it")]
pub enum LoadError {
    #[error("it is not a snapshot")]
    NoSnapshot,
    #[error("it has format {0}, and this release reads format {FORMAT}")]
    Format(u32),
    #[error("it is cut off after {0} bytes")]
    CutOff(u64),
    #[error("it is damaged before byte {0}")]
    Damaged(u64),
    #[error("it belongs to the cluster {0:?} (ephpm_kv.cluster_id)")]
    OtherCluster(String),
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Writes blocks.
pub struct Encoder<W> {
    out: W,
    checksum: u64,
}

impl<W: Write> Encoder<W> {
    /// Writes magic and format.
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&[&MAGIC[..], &FORMAT.to_le_bytes()].concat())?;
        Ok(Self { out, checksum: 0 })
    }

    /// Writes one block. An empty one ends the file.
    pub fn block(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum = xxh3_64_with_seed(bytes, self.checksum);
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.out.write_all(&[&len.to_le_bytes()[..], &self.checksum.to_le_bytes()].concat())?;
        self.out.write_all(bytes)
    }
}

/// Appends a header or an entry to a block.
pub(super) fn append(block: &mut Vec<u8>, value: &impl Serialize) {
    *block = postcard::to_extend(value, std::mem::take(block)).expect("postcard encodes these types");
}

/// Reads and checks blocks. It allocates only for bytes that the file has.
pub(super) struct Decoder<R> {
    input: R,
    position: u64,
    checksum: u64,
    bytes: Vec<u8>,
}

impl<R: Read + Seek> Decoder<R> {
    /// Reads from the start of `input` up to the first entry.
    pub fn open(mut input: R) -> Result<(Self, Header), LoadError> {
        input.rewind()?;
        let mut decoder = Self { input, position: 0, checksum: 0, bytes: Vec::new() };
        let magic = decoder.fill(MAGIC.len());
        if !MAGIC.starts_with(&decoder.bytes) {
            return Err(LoadError::NoSnapshot);
        }
        magic?;
        match u32::from_le_bytes(decoder.array()?) {
            FORMAT => decoder.next_block()?,
            other => return Err(LoadError::Format(other)),
        }
        match postcard::take_from_bytes::<Header>(&decoder.bytes) {
            Ok((header, rest)) if header.origin != 0 => {
                let (lineage, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
                let (tombstones_ms, rest) = postcard::take_from_bytes(rest).unwrap_or((header.unfolded_ms, &[]));
                let (separation, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
                let (aged_to, timeline, origins_apart, has_confirmed) =
                    postcard::from_bytes(rest).unwrap_or((header.stamp, 0, Vec::new(), false));
                let header = Header { lineage, tombstones_ms, separation, ..header };
                Ok((decoder, Header { aged_to, timeline, origins_apart, has_confirmed, ..header }))
            }
            _ => Err(LoadError::Damaged(decoder.position)),
        }
    }

    /// Passes each entry to `each`, and checks that the file ends after them.
    pub fn entries(mut self, mut each: impl FnMut(&SavedEntry<'_>)) -> Result<(), LoadError> {
        loop {
            self.next_block()?;
            if self.bytes.is_empty() {
                return if self.fill(1).is_ok() { Err(LoadError::Damaged(self.position)) } else { Ok(()) };
            }
            let (mut left, mut ranks) = (&self.bytes[..], [].iter());
            let (mut epochs, mut series): (&[u8], &[u8]) = (&[], &[]);
            while !left.is_empty() {
                let decoded =
                    postcard::take_from_bytes::<SavedEntry<'_>>(left).ok().filter(|(entry, _)| entry.is_valid());
                let Some((mut entry, rest)) = decoded else { return Err(LoadError::Damaged(self.position)) };
                match entry.as_column() {
                    Some((SERIES, fields)) => series = fields,
                    Some((EPOCHS, fields)) => epochs = fields,
                    Some((RANKS, fields)) => ranks = fields.iter(),
                    _ => {
                        if let Some(write) = &mut entry.diverged {
                            (write.series, series) = postcard::take_from_bytes(series).unwrap_or_default();
                        }
                        (entry.epoch, epochs) = postcard::take_from_bytes(epochs).unwrap_or_default();
                        entry.rank = ranks.next().copied().unwrap_or(0);
                        each(&entry);
                    }
                }
                left = rest;
            }
        }
    }

    fn next_block(&mut self) -> Result<(), LoadError> {
        let (len, checksum) = (u32::from_le_bytes(self.array()?), u64::from_le_bytes(self.array()?));
        self.fill(len as usize)?;
        self.checksum = xxh3_64_with_seed(&self.bytes, self.checksum);
        if self.checksum == checksum { Ok(()) } else { Err(LoadError::Damaged(self.position)) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], LoadError> {
        self.fill(N)?;
        Ok(std::array::from_fn(|at| self.bytes[at]))
    }

    fn fill(&mut self, len: usize) -> Result<(), LoadError> {
        self.bytes.clear();
        self.position += self.input.by_ref().take(len as u64).read_to_end(&mut self.bytes)? as u64;
        if self.bytes.len() == len { Ok(()) } else { Err(LoadError::CutOff(self.position)) }
    }
}
