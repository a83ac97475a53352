//! The store keeps counters and byte values in the host's segment, for all its processes. See `docs/design/store.md`.
//!
//! A plain increment of a live counter takes no lock: it is one 16-byte compare-and-swap on the entry's {value, meta}.
//! Most reads take none either (`lock_free`). Everything else runs under the lock of the key's shard as a redo
//! transaction (`shard`), so a process may be killed at any instruction.
//!
//! A counter is the sum of its *shares*. This segment counts in the *open share*, which lies in the entry. The others lie
//! in a chain of pieces (`chain`). An entry is *pending* while it has a share or a diverged write that no owner has
//! acknowledged. `locked_key` gives access to the entry of one key, and `merge` merges two states of a key.

mod copies;
mod ledger;
mod locked_key;
mod memory;
mod ops;
mod prometheus;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

pub use copies::compare::{Worth, worth_of};
pub use copies::fold::Fold;
pub use copies::fork::ABSORPTION_KEPT_MS;
pub(crate) use copies::layout_7::export_layout_7;
pub use copies::merge::{counter_value, text_of};
pub use copies::placeholders::Held;
pub use copies::reset::{Inherited, is_remnant, note_gap};
pub use copies::saved::{SavedEntry, Source};
pub use copies::survey::{CELLS_PER_SLOT, Cell, EqualCells, KeyAt, Mark, Raised, Survey};
pub use ledger::account::{Account, Amount, Ledger, amounts_of};
pub use ledger::covers::COVER_MS;
use locked_key::{Loaded, LockedKey};
use memory::layout::Area;
pub use memory::room::Shortage;
pub use memory::usage::MemoryReport;
pub use ops::buffer::{Buffered, SentAs};
pub use ops::denied::Ask;
#[cfg(feature = "testing")]
pub use ops::lock_free::Revision;
pub use ops::op::{KEEP_TTL, Op, Outcome};
pub use ops::order::Expected;
pub use ops::version::Versioned;
pub use ops::walk::{Walk, Walked};
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::error::{Refusal, SetupError};
use crate::metrics::Metrics;
pub use crate::record::RequestId;
use crate::record::{Incarnation, Key, KeyState, Share, State, Term};
use crate::segment::Segment;
use crate::segment::annex::Annex;
use crate::segment::listed_locks::ListedLocks;
use crate::segment::long_mail::LongMail;
use crate::segment::table::Table;

/// The longest time that a tombstone is kept, in milliseconds. It keeps late copies from bringing the key back. The
/// node publishes the current grace period in the segment ([`TOMBSTONE_GRACE_SHORT_MS`] if no member is away).
pub const TOMBSTONE_GRACE_MS: u64 = 600_000;

/// How long a tombstone is kept while every member is present and acknowledges its batches.
pub const TOMBSTONE_GRACE_SHORT_MS: u64 = 60_000;

/// A lease ends at most so many milliseconds after a quorum has last heard its host. So a host that has missed a write
/// has followed the cluster for at most so long after the write.
pub const DOUBT_MS: u64 = 2_000;

/// How a store is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Changes are marked for replication and deletes leave tombstones.
    pub clustered: bool,
    /// Longest byte value.
    pub value_max: u32,
}

/// The role in which this host makes a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRole {
    /// This segment owns the key's slot (or there is no cluster: term 0).
    Owner {
        /// The term of the ownership.
        term: Term,
    },
    /// No owner that holds the lease is reachable. Increments go to the own share, which is pending until an owner
    /// acknowledges it. Other changes are diverged writes until they are replayed.
    Degraded,
}

/// The result of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The value afterwards.
    pub value: i64,
    /// The incarnation that it was counted in.
    pub incarnation: Incarnation,
    /// Whether this increment began the incarnation.
    pub created: bool,
    /// Whether the counter has the kind of a limit.
    pub is_limit: bool,
    /// Remaining milliseconds; `None`: no expiry.
    pub ttl_ms: Option<u64>,
}

/// A value as it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// A counter.
    Int(i64),
    /// Bytes. A long value is owned, so that its reader need not copy it again.
    Bytes(std::borrow::Cow<'a, [u8]>),
    /// The length of a value whose bytes other hosts keep.
    Placeholder(u32),
}

/// A key's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// No such key.
    NoKey,
    /// The key has no expiry.
    NoExpiry,
    /// Remaining milliseconds, at least 1.
    Ms(u64),
}

/// The result of merging a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The entry changed.
    Stored,
    /// The copy had nothing new.
    Stale,
    /// Memory is full. Nothing changed.
    Full,
    /// A paused process holds the shard. Nothing changed.
    Busy,
}

/// The result of merging another host's share at the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// This state includes the share.
    Merged(State),
    /// The share's incarnation has ended at the owner. Carries the state that shows this, if any.
    Ended(Option<State>),
    /// The share was sent before the key was deleted, and the owner does not know its incarnation. Nothing changed.
    Early,
    /// Memory is full, or a paused process holds the shard. Nothing changed.
    Full,
}

/// The result of replaying a diverged write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replayed {
    /// The owner applied the write. Carries the new state.
    Applied(State),
    /// The write is discarded: the key was written meanwhile or has ended. Carries the owner's state, if any.
    Yielded(Option<State>),
    /// Memory is full, or a paused process holds the shard. Nothing changed.
    Full,
}

/// One drained entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drain {
    /// Its state.
    pub copy: KeyState,
    /// It has an own share or a diverged write that no owner has acknowledged.
    pub pending: bool,
    /// The reading to pass to [`Store::confirm_share`] once a quorum has `copy`.
    pub unconfirmed: Option<Share>,
}

/// The output of [`Store::drain`].
#[derive(Clone, Debug, Default)]
pub struct Drained {
    /// The latest state of changed entries.
    pub copies: Vec<Drain>,
    /// (stream, id) of applied requests whose effect is in `copies` or was drained earlier.
    pub applied: Vec<(u64, u64)>,
    /// The call finished a pass. A pass covers all entries that changed before it began.
    pub ended: bool,
    /// The call continued an earlier pass. Changes in buckets that were already visited wait for the next pass.
    pub resumed: bool,
    /// The pass skipped a shard that a paused process holds.
    pub missed: bool,
}

/// The result of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Entries freed.
    pub freed: usize,
    /// Whether the end of the memory was reached: the next sweep begins a new round.
    pub round_ended: bool,
    /// How much of the round is done, in thousandths.
    pub progress: u32,
}

/// How full the store is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Live entries, expired ones not yet swept included.
    pub entries: u64,
    /// Tombstones.
    pub tombstones: u64,
    /// Bytes of the entries, values and share lists.
    pub bytes_used: u64,
    /// The capacity for them, in bytes.
    pub bytes_total: u64,
    /// Pending entries. Each killed process may leave this off by one until the next rescan.
    pub pending: u64,
}

/// Why an attempt under the lock ended without a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fail {
    /// No room.
    Need(memory::room::Need),
    /// Refused.
    Refused(Refusal),
    /// The request id was used before.
    Handled,
}

pub(crate) struct StoreCore {
    area: Area,
    clock: Clock,
    options: StoreOptions,
    /// Per shard the requests applied since the last drain; pushed under the shard's lock.
    applied: [Mutex<Vec<(u64, u64)>>; memory::layout::SHARDS],
    drain: Mutex<copies::drain::DrainPass>,
    replaced: Mutex<copies::replaced::Replaced>,
    /// A cache of the streams' indexes in the table of applied request ids. It may be stale.
    streams_seen: [AtomicU32; 64],
}

/// A handle on the store of a segment. Cheap to clone. A process that runs a node opens its own, because `call_at` passes
/// request ids to `drain` through process memory.
#[derive(Clone)]
pub struct Store {
    inner: Arc<StoreCore>,
}

impl Store {
    /// Opens the store of `segment`, initialising it on first use. Panics only if the kernel refuses locks; see
    /// [`Store::try_open`].
    pub fn open(segment: Arc<Segment>, clock: Clock, options: StoreOptions) -> Self {
        Self::try_open(segment, clock, options).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Opens the store of `segment`. Errors: the kernel refuses locks, or another process is paused during the set-up.
    pub fn try_open(segment: Arc<Segment>, clock: Clock, options: StoreOptions) -> Result<Self, SetupError> {
        let inner = StoreCore {
            area: Area::open(segment)?,
            clock,
            options,
            applied: std::array::from_fn(|_| Mutex::default()),
            drain: Mutex::default(),
            replaced: Mutex::default(),
            streams_seen: std::array::from_fn(|_| AtomicU32::new(0)),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// See [`Area::hash`].
    #[inline(always)]
    fn hash(&self, key: Key<'_>) -> u64 {
        self.inner.area.hash(key)
    }

    /// The segment.
    #[inline]
    pub fn segment(&self) -> &Arc<Segment> {
        self.inner.area.segment()
    }

    /// The locks that this host's processes have taken by direct calls.
    pub fn listed_locks(&self) -> ListedLocks<'_> {
        ListedLocks { tags: &self.inner.area.lock_tags, cells: &self.inner.area.lock_cells }
    }

    /// The long messages of this host's processes to their node.
    pub fn long_mail(&self) -> LongMail<'_> {
        LongMail(&self.inner.area.long_letters)
    }

    /// The clock.
    #[inline]
    pub fn clock(&self) -> &Clock {
        &self.inner.clock
    }

    /// The options.
    pub fn options(&self) -> StoreOptions {
        self.inner.options
    }

    /// The table of its segment.
    #[inline]
    pub fn table(&self) -> &Table {
        self.segment().table()
    }

    /// The annex of its segment.
    #[inline]
    pub fn annex(&self) -> &Annex {
        self.segment().annex()
    }

    /// The metrics of its segment.
    #[inline]
    pub fn metrics(&self) -> &Metrics {
        self.segment().metrics()
    }

    /// The origin of its segment.
    #[inline]
    pub fn origin(&self) -> u64 {
        self.segment().origin()
    }

    /// Coarse monotonic milliseconds.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.clock().now_ms()
    }

    /// Whether this host holds the lease now.
    #[inline]
    pub fn holds_lease(&self) -> bool {
        self.table().holds_lease(self.now_ms())
    }

    /// The index of the shard that has `key`. Keys of one shard are busy together.
    pub fn shard_of(&self, key: Key<'_>) -> usize {
        memory::layout::shard_of(self.hash(key))
    }
}

#[cfg(feature = "testing")]
impl Store {
    /// Holds the lock of the key's shard, as a paused process may.
    pub fn hold(&self, key: Key<'_>) -> impl Sized {
        self.inner.lock(self.shard_of(key)).expect("the shard is unlocked")
    }

    /// Makes the shards of these keys busy for every handle on this mapping, and frees all others. Unlike
    /// [`Self::hold`], it needs no second thread and takes no time.
    pub fn pause_in<'a>(&self, keys: impl IntoIterator<Item = Key<'a>>) {
        let shards = keys.into_iter().map(|key| 1 << self.shard_of(key));
        self.segment().paused_shards.store(shards.fold(0, |all, one| all | one), std::sync::atomic::Ordering::Relaxed);
    }

    /// Holds the lock of one of the eight heaps, as a paused process may.
    pub fn hold_heap(&self, index: usize) -> impl Sized {
        self.inner.area.global().heaps[index].lock.mutex.try_lock().expect("the heap is unlocked")
    }
}
