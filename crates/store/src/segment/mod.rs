//! The host segment: the memory that all PHP processes of one host share.

pub mod allowances;
pub mod annex;
pub mod appendix;
pub mod bell;
pub mod calls;
pub mod cgroup;
mod covers;
pub mod damage;
pub mod delays;
pub mod descriptors;
pub mod hits;
pub mod holder;
pub mod init;
pub mod lineage;
pub mod listed_locks;
pub mod long_mail;
pub mod mailbox;
pub mod mutex;
pub mod position;
pub mod proc_stat;
pub mod published;
pub mod refusals;
pub mod running;
pub mod samples;
pub mod stamps;
pub mod stdio;
pub mod table;
pub(crate) mod tallies;
pub mod unwitnessed;
pub mod waits;
pub mod widths;
pub mod witness;
pub(crate) mod words;

use std::io;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annex::Annex;
use appendix::Appendix;
use calls::Calls;
use descriptors::Descriptors;
use mailbox::Mailbox;
use mutex::RobustMutex;
use published::Text;
use rustix::mm::{Advice, MapFlags, ProtFlags};
use table::Table;
use words::load_all;

use crate::error::SetupError;
use crate::metrics::Metrics;
use crate::ratelimit::Policy;

/// Says that a mapping is a host segment.
pub const MAGIC: u64 = u64::from_le_bytes(*b"EPHPMKV\x01");

/// Number of the layout; a process shares only a segment of its own layout. Raised with every change of a field's
/// position or meaning.
pub const LAYOUT: u32 = 10;

/// The layout of releases 0.1.0 and 0.2.0. It has today's header and annex, so a reload can move its entries.
const LAYOUT_7: u64 = 7 | (size_of::<Header>() as u64) << 32;

/// The layouts of releases 0.3.0 and 0.4.0. Their entries lie where they do today, so a store can export them.
const LAYOUT_8: u64 = layout_word(8);
const LAYOUT_9: u64 = layout_word(9);

/// A bit of the header's layout word. The mutexes of musl and glibc have one size, but different contents.
const MUSL: u64 = 1 << 63;

/// Smallest segment in bytes.
pub const MEMORY_MIN: u64 = 2 << 20;

/// Largest segment in bytes: references are 32 bits of 16 bytes.
pub const MEMORY_MAX: u64 = 64 << 30;

/// The first bytes of the segment. Zero is every field's initial value unless `create` sets it.
#[repr(C)]
struct Header {
    magic: u64,
    layout: u64,
    size: u64,
    origin: u64,
    token: [u8; 16],
    hash_seed: AtomicU64,
    damaged: AtomicU64,
    damage: Text<64>,
    hlc: AtomicU64,
    next_sweep_ms: AtomicU64,
    sweep_cursor: AtomicU64,
    area_ready: AtomicU64,
    area_setup: RobustMutex,
    node_mutex: RobustMutex,
    metrics: Metrics,
    table: Table,
    mailbox: Mailbox,
    calls: Calls,
}

// The size in layout 7. It is the same on arm64, because no field's type depends on the platform: see `clippy.toml`.
const _: () = assert!(size_of::<Header>() == 413_184);
const _: () = assert!(size_of::<Header>() + size_of::<Annex>() <= AREA_START);

/// Where the store's area begins, in layout 7 and today.
const AREA_START_7: usize = 7 << 16;
const AREA_START: usize = 8 << 16;

const READ_WRITE: ProtFlags = ProtFlags::READ.union(ProtFlags::WRITE);

/// The mapping. Forked children share it; it is left out of core dumps; its pages are touched only when used.
pub struct Segment {
    base: NonNull<u8>,
    /// Without the appendix.
    size: usize,
    mapped: usize,
    descriptors: Descriptors,
    /// A bit for each shard that counts as held by a paused process.
    #[cfg(feature = "testing")]
    pub(crate) paused_shards: AtomicU64,
}

// SAFETY: all shared state behind `base` is atomics and process-shared locks, or is written only before sharing.
unsafe impl Send for Segment {}
// SAFETY: as above.
unsafe impl Sync for Segment {}

impl Segment {
    /// Makes a fresh segment of `memory_bytes` (rounded down to whole pages). Errors: a size out of range, no 16-byte
    /// atomics on this machine, or the kernel's refusal.
    pub fn create(memory_bytes: u64) -> Result<Arc<Self>, SetupError> {
        let mut random = [0_u8; 32];
        // The kernel never returns a part of a request of up to 256 bytes.
        rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty())
            .map_err(failed("random numbers"))?;
        Self::create_as(memory_bytes, &random)
    }

    /// The same with an identity that the caller chose, for runs that can be repeated.
    pub fn create_as(memory_bytes: u64, random: &[u8; 32]) -> Result<Arc<Self>, SetupError> {
        if !(MEMORY_MIN..=MEMORY_MAX).contains(&memory_bytes) {
            return Err(SetupError::new(
                "ephpm_kv.memory",
                format!("{memory_bytes} bytes is not between {MEMORY_MIN} and {MEMORY_MAX}"),
            ));
        }
        if !portable_atomic::AtomicU128::is_lock_free() {
            return Err(SetupError::new("host segment: atomics", "this processor has no 16-byte compare-and-swap"));
        }
        let size = Self::size_of(memory_bytes);
        let mut segment = Self::map(Descriptors::create(size + appendix::LEN)?, size + appendix::LEN)?;
        segment.size = size;
        segment.initialise(random).map_err(failed("robust mutexes"))?;
        Ok(Arc::new(segment))
    }

    /// Maps a segment that another process made. Errors: it cannot be trusted (see [`Descriptors::trusted_size`]), is
    /// no segment, or has another layout.
    pub fn join(descriptors: Descriptors) -> Result<Arc<Self>, SetupError> {
        Self::join_any(descriptors, &[layout()])
    }

    /// Like [`Self::join`], but also maps a segment of an earlier release. No store can be opened on layout 7.
    pub fn inherit(descriptors: Descriptors) -> Result<Arc<Self>, SetupError> {
        Self::join_any(descriptors, &[layout(), LAYOUT_9, LAYOUT_8, LAYOUT_7])
    }

    /// Whether it has an earlier layout, so that its entries must move to a new segment.
    pub fn is_outdated(&self) -> bool {
        self.header().layout == LAYOUT_9 || self.predates_layout_9()
    }

    /// Whether a release before 0.4.0 has made this segment. It has no appendix.
    pub(crate) fn predates_layout_9(&self) -> bool {
        [LAYOUT_7, LAYOUT_8].contains(&self.header().layout)
    }

    /// Whether release 0.1.0 or 0.2.0 has made this segment.
    pub fn has_layout_7(&self) -> bool {
        self.header().layout == LAYOUT_7
    }

    fn join_any(descriptors: Descriptors, layouts: &[u64]) -> Result<Arc<Self>, SetupError> {
        let refusal = |why: &str| SetupError::new("host segment of another process", why);
        let size = descriptors.trusted_size().map_err(|why| refusal(&why))?;
        if !(MEMORY_MIN..=MEMORY_MAX + appendix::LEN as u64).contains(&size) || size % 0x1_0000 != 0 {
            return Err(refusal(&format!("{size} bytes is not a valid segment size")));
        }
        let mut segment = Self::map(descriptors, size as usize)?;
        if !segment.predates_layout_9() {
            segment.size -= appendix::LEN;
        }
        let header = segment.header();
        let why = if header.magic != MAGIC {
            "not a segment"
        } else if (header.layout ^ layout()) & MUSL != 0 {
            "one PHP uses musl and the other glibc: they cannot share locks"
        } else if !layouts.contains(&header.layout) {
            &format!(
                "layout {} there, {} here: it belongs to another release of the module",
                header.layout as u32,
                layout() as u32
            )
        } else if header.size != segment.size as u64 || header.size < MEMORY_MIN {
            &format!("{size} bytes hold a segment of {}", header.size)
        } else if segment.is_damaged() {
            "it is damaged"
        } else {
            return Ok(Arc::new(segment));
        };
        Err(refusal(why))
    }

    /// Size in bytes of a segment made for `memory_bytes`.
    pub fn size_of(memory_bytes: u64) -> usize {
        (memory_bytes & !0xffff) as usize
    }

    fn map(descriptors: Descriptors, size: usize) -> Result<Self, SetupError> {
        let memory = &descriptors.memory;
        // SAFETY: a fresh shared mapping of a file of exactly `size` bytes that cannot shrink.
        let base = unsafe { rustix::mm::mmap(std::ptr::null_mut(), size, READ_WRITE, MapFlags::SHARED, memory, 0) }
            .map_err(failed("mmap"))?;
        // Keep the data out of core dumps. A failure of that is no reason to stop.
        // SAFETY: the range is this mapping; the advice changes no content.
        let _ = unsafe { rustix::mm::madvise(base, size, Advice::LinuxDontDump) };
        let base = NonNull::new(base.cast()).ok_or("mapped at zero").map_err(failed("mmap"))?;
        Ok(Self {
            base,
            size,
            mapped: size,
            descriptors,
            #[cfg(feature = "testing")]
            paused_shards: AtomicU64::new(0),
        })
    }

    fn initialise(&self, random: &[u8; 32]) -> io::Result<()> {
        let (words, _) = random.as_chunks();
        let header = self.base.cast::<Header>().as_ptr();
        // SAFETY: the mapping is larger than the header, page aligned, zeroed (valid for every field), and not shared
        // yet.
        unsafe {
            (*header).layout = layout();
            (*header).size = self.size as u64;
            (*header).origin = u64::from_be_bytes(words[0]) | 1;
            (*header).hash_seed = AtomicU64::new(u64::from_be_bytes(words[1]));
            (*header).token.copy_from_slice(&random[16..]);
            (*header).area_setup.init()?;
            (*header).node_mutex.init()?;
            (*header).calls.init()?;
            (*header).magic = MAGIC;
        }
        Ok(())
    }

    #[inline]
    fn header(&self) -> &Header {
        // SAFETY: `create` initialised the header; it is only changed through atomics and locks since.
        unsafe { self.base.cast::<Header>().as_ref() }
    }

    /// The table that the node publishes to PHP threads.
    #[inline]
    pub fn table(&self) -> &Table {
        &self.header().table
    }

    /// The words behind the header.
    #[inline]
    pub fn annex(&self) -> &Annex {
        // SAFETY: it lies in the zeroed padding before the store's area (asserted above), is aligned as the header's words
        // are, and has atomics only.
        unsafe { self.base.add(size_of::<Header>()).cast::<Annex>().as_ref() }
    }

    /// The words behind the store's area. Panics in a segment of a release before 0.4.0.
    #[inline]
    pub fn appendix(&self) -> &Appendix {
        assert!(self.mapped == self.size + appendix::LEN, "a segment of an earlier release has no appendix");
        // SAFETY: it lies in the mapping, begins at a page, and has atomics only.
        unsafe { self.base.add(self.size).cast::<Appendix>().as_ref() }
    }

    /// The host's counters of events.
    #[inline]
    pub fn metrics(&self) -> &Metrics {
        &self.header().metrics
    }

    /// The messages from PHP processes to the node.
    pub fn mailbox(&self) -> &Mailbox {
        &self.header().mailbox
    }

    /// The direct calls that are in progress.
    #[inline]
    pub fn calls(&self) -> &Calls {
        &self.header().calls
    }

    /// The segment's random identity, never 0.
    #[inline]
    pub fn origin(&self) -> u64 {
        self.header().origin
    }

    /// This segment, and the earlier ones of its host that have stopped one after the other while hosts were absent.
    pub fn origins_apart(&self) -> Vec<u64> {
        let saved = load_all(&self.annex().saved_origins).into_iter();
        [self.origin()].into_iter().chain(saved.filter(|origin| *origin != 0)).collect()
    }

    /// Random bytes that only processes of this segment know.
    pub fn token(&self) -> [u8; 16] {
        self.header().token
    }

    /// Seed of the store's keyed hash.
    #[inline]
    pub fn hash_seed(&self) -> u64 {
        self.header().hash_seed.load(Ordering::Relaxed)
    }

    /// Replaces the seed. The store must be empty, and no other thread may use it.
    pub fn set_hash_seed(&self, seed: u64) {
        self.header().hash_seed.store(seed, Ordering::Release);
    }

    /// Gives up this process's part in the memory, which reads as zeros afterwards.
    pub fn release(&self) {
        let flags = MapFlags::PRIVATE | MapFlags::FIXED | MapFlags::NORESERVE;
        // SAFETY: the range stays mapped, and zero is valid for every field.
        let _ = unsafe { rustix::mm::mmap_anonymous(self.base.as_ptr().cast(), self.mapped, READ_WRITE, flags) };
        // The number of the memfd stays open, as another read end of the lifeline.
        stdio::replace(&self.descriptors.memory, &self.descriptors.hangup);
    }

    /// The holder of this mutex runs the node.
    pub fn node_mutex(&self) -> &RobustMutex {
        let node_mutex = &self.header().node_mutex;
        if !node_mutex.is_sound() {
            // The mutex is unrecoverable, which would look like a running node.
            self.mark_damaged("a lock");
        }
        node_mutex
    }

    /// Whether a node of this segment lives. One that was killed leaves its number and frees the node mutex.
    pub fn has_node(&self) -> bool {
        self.table().node_pid.load(Ordering::Acquire) != 0 && self.node_mutex().try_lock().is_none()
    }

    /// The config hash that the node must have. A node process with another one exits.
    pub fn wanted_hash(&self) -> u64 {
        match self.annex().standalone_hash.load(Ordering::Acquire) {
            0 => self.table().wanted_config_hash.load(Ordering::Acquire),
            standalone => standalone,
        }
    }

    /// Whether a reload wants a node with this config hash, and none has started since.
    pub fn awaits_node(&self, config_hash: u64) -> bool {
        self.wanted_hash() == config_hash && self.annex().started_for_hash.load(Ordering::Acquire) != config_hash
    }

    /// Size in bytes, without the appendix.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Its descriptors.
    pub fn descriptors(&self) -> &Descriptors {
        &self.descriptors
    }

    /// The numbers of allowed and of rejected hits of a policy.
    #[inline]
    pub fn decisions(&self, policy: Policy) -> &[AtomicU64; 2] {
        self.metrics().limits.get(policy as usize).unwrap_or(&self.annex().allowances.decisions)
    }

    /// Hits that limits have refused, so far.
    pub fn rejected(&self) -> u64 {
        Policy::ALL.iter().map(|policy| self.decisions(*policy)[1].load(Ordering::Relaxed)).sum()
    }

    /// Coarse monotonic milliseconds of the next sweep by a process without a node.
    #[inline]
    pub fn next_sweep_ms(&self) -> &AtomicU64 {
        &self.header().next_sweep_ms
    }

    /// Where the sweep goes on.
    pub fn sweep_cursor(&self) -> &AtomicU64 {
        &self.header().sweep_cursor
    }

    /// The memory behind the header, for the store: its start (64 KiB aligned) and length in bytes.
    pub fn area(&self) -> (NonNull<u8>, usize) {
        let start = if self.has_layout_7() { AREA_START_7 } else { AREA_START };
        // SAFETY: the mapping (at least 2 MiB) is larger than the header.
        (unsafe { self.base.add(start) }, self.size - start)
    }

    /// Keeps other processes from moving this segment's keys at the same time. Error: one has done so for `ms`.
    pub fn lock_for_move(&self, ms: u64) -> Result<mutex::Guard<'_>, mutex::Busy> {
        self.header().area_setup.lock_timeout(ms).map(|(guard, _)| guard)
    }

    /// Runs `setup` on the area once per segment, and again if its process was killed. Errors: those of `setup`, or the
    /// lock stayed busy for a second.
    pub(crate) fn area_once(&self, setup: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let header = self.header();
        if header.area_ready.load(Ordering::Acquire) == 0 {
            let Ok(_guard) = header.area_setup.lock_timeout(1_000) else {
                return Err(io::Error::other("another process is stopped while setting up"));
            };
            if header.area_ready.load(Ordering::Acquire) == 0 {
                setup()?;
                header.area_ready.store(1, Ordering::Release);
            }
        }
        Ok(())
    }
}

/// Makes the error of a `step` in the set-up of a segment.
fn failed<E: std::fmt::Display>(step: &str) -> impl Fn(E) -> SetupError {
    move |error| SetupError::new(format!("host segment: {step}"), error)
}

/// The layout word of this release.
fn layout() -> u64 {
    let number = LAYOUT;
    // A second layout, for tests of upgrades. A reload keeps the environment, so the variable may name a file.
    #[cfg(feature = "testing")]
    let number = std::env::var("EPHPM_KV_TEST_LAYOUT")
        .ok()
        .and_then(|text| std::fs::read_to_string(&text).unwrap_or(text).parse().ok())
        .unwrap_or(number);
    layout_word(number)
}

/// The header's layout word: the number, and above it the size of the header and the C library.
const fn layout_word(number: u32) -> u64 {
    number as u64 | (size_of::<Header>() as u64) << 32 | if cfg!(target_env = "musl") { MUSL } else { 0 }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping, and nothing borrows from it any more.
        let _ = unsafe { rustix::mm::munmap(self.base.as_ptr().cast(), self.mapped) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_has_an_identity_and_its_size_cannot_change() {
        let one = Segment::create(4 << 20).unwrap();
        let other = Segment::create(4 << 20).unwrap();
        assert_ne!(one.origin(), 0);
        assert_ne!(one.origin(), other.origin());
        assert_ne!(one.token(), other.token());
        assert!(rustix::fs::ftruncate(&one.descriptors().memory, 1 << 20).is_err());
        assert!(Segment::create(1 << 20).is_err());
        assert!(one.node_mutex().try_lock().is_some());
    }

    #[test]
    fn a_segment_can_be_joined_by_its_descriptors_and_nothing_else_can() {
        let one = Segment::create(4 << 20).unwrap();
        let joined = Segment::join(one.descriptors().duplicate().unwrap()).unwrap();
        assert_eq!((joined.origin(), joined.size()), (one.origin(), one.size()));
        joined.next_sweep_ms().store(7, Ordering::Release);
        assert_eq!(one.next_sweep_ms().load(Ordering::Acquire), 7);

        let empty = Descriptors::create(4 << 20).unwrap();
        assert_eq!(Segment::join(empty).err().unwrap().why, "not a segment");
        let mut unsealed = one.descriptors().duplicate().unwrap();
        unsealed.memory = rustix::fs::memfd_create("plain", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        assert_eq!(Segment::join(unsealed).err().unwrap().why, "its size is not sealed");
        // SAFETY: the field is aligned and no thread reads it meanwhile.
        unsafe { (*one.base.cast::<Header>().as_ptr()).layout = layout() + 1 };
        let error = Segment::join(one.descriptors().duplicate().unwrap()).err().unwrap();
        assert!(error.why.starts_with(&format!("layout {} there, {LAYOUT} here", LAYOUT + 1)), "{error}");
        // SAFETY: as above.
        unsafe { (*one.base.cast::<Header>().as_ptr()).layout = layout() ^ MUSL };
        assert!(Segment::join(one.descriptors().duplicate().unwrap()).err().unwrap().why.contains("musl"));
    }
}
