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
#[derive(Serialize, Deserialize)]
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
    /// See [`crate::segment::annex::Annex::is_unmixed`].
    #[serde(skip_deserializing)]
    pub is_unmixed: bool,
}

/// What a host knows of the hosts that may be counting without it. [`crate::segment::annex::Annex`] explains the fields.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Separation {
    pub absent: [AbsenceWords; 4],
    pub heard_at: Stamp,
}

/// Why a file is not loaded. No message has a key or a value.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It lacks the magic.
    #[error("it is not a snapshot")]
    NoSnapshot,
    /// Another release has written it in this format.
    #[error("it has format {0}, and this release reads format {FORMAT}")]
    Format(u32),
    /// It ends after so many bytes, before its last block.
    #[error("it is cut off after {0} bytes")]
    CutOff(u64),
    /// The block that ends at this byte has a wrong checksum or content, or bytes follow the last block.
    #[error("it is damaged before byte {0}")]
    Damaged(u64),
    /// It has this cluster id, cut to 64 characters.
    #[error("it belongs to the cluster {0:?} (ephpm_kv.cluster_id)")]
    OtherCluster(String),
    /// It cannot be opened or read.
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

/// Decodes a value at the start of `bytes`, and moves on. `None`: there is no such value, and no bytes are left.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(std::mem::take(bytes)).ok()?;
    *bytes = rest;
    Some(value)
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
        let rest = &mut &*decoder.bytes;
        let header = take::<Header>(rest).filter(|header| header.origin != 0);
        let mut header = header.ok_or(LoadError::Damaged(decoder.position))?;
        header.lineage = take(rest).unwrap_or_default();
        header.tombstones_ms = take(rest).unwrap_or(header.unfolded_ms);
        header.separation = take(rest).unwrap_or_default();
        (header.aged_to, header.timeline, header.origins_apart, header.has_confirmed) =
            take(rest).unwrap_or((header.stamp, 0, Vec::new(), false));
        header.is_unmixed = take(rest).unwrap_or_default();
        Ok((decoder, header))
    }

    /// Passes each entry to `each`, and checks that the file ends after them.
    pub fn entries(mut self, mut each: impl FnMut(&SavedEntry<'_>)) -> Result<(), LoadError> {
        loop {
            self.next_block()?;
            if self.bytes.is_empty() {
                return if self.fill(1).is_ok() { Err(LoadError::Damaged(self.position)) } else { Ok(()) };
            }
            let mut left = &*self.bytes;
            let [mut series, mut epochs, mut ranks]: [&[u8]; 3] = Default::default();
            while !left.is_empty() {
                let mut entry =
                    take(&mut left).filter(SavedEntry::is_valid).ok_or(LoadError::Damaged(self.position))?;
                match entry.as_column() {
                    Some((SERIES, fields)) => series = fields,
                    Some((EPOCHS, fields)) => epochs = fields,
                    Some((RANKS, fields)) => ranks = fields,
                    _ => {
                        if let Some(write) = &mut entry.diverged {
                            write.series = take(&mut series).unwrap_or_default();
                        }
                        entry.epoch = take(&mut epochs).unwrap_or(0);
                        entry.rank = take(&mut ranks).unwrap_or(0);
                        each(&entry);
                    }
                }
            }
        }
    }

    fn next_block(&mut self) -> Result<(), LoadError> {
        let len = u32::from_le_bytes(self.array()?);
        let checksum = u64::from_le_bytes(self.array()?);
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
