//! Words in the padding behind the header. Release 0.1.0 leaves them zero, and zero is valid for each. They keep the
//! positions of layout 7, because a reload reads them in the segment of an earlier release.

use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering};

use super::allowances::Allowances;
use super::covers::Covers;
use super::delays::Delays;
use super::lineage::LineageCell;
use super::tallies::Tallies;
use super::unwitnessed::Unwitnessed;
use super::witness::Witness;

use super::position::{ClusterPosition, MoreVoters, VoterIds};
use super::published::{KeptText, Text};
use super::refusals::Refusals;
use super::samples::Samples;
use super::stamps::StampClock;
use super::table::{MEMBERS_MAX, SLOTS};
use super::waits::Waits;
use super::widths::Widths;
use super::words::{load_all, store_all};
use crate::metrics::Dropped;
use crate::outcomes::CallOutcome;
use crate::reason::ReasonCell;
use crate::record::{Stamp, StampCell};

type Zones = [AtomicU16; MEMBERS_MAX];

/// Times are coarse monotonic milliseconds.
#[repr(C)]
pub struct Annex {
    /// Until when calls wait for the segment's first node to join.
    pub join_until_ms: AtomicU64,
    /// Until when other hosts may have a newer version of a session than its owner.
    pub reconcile_until_ms: AtomicU64,
    /// Since when session locks find no owner.
    pub lockless_since_ms: AtomicU64,
    /// When a session lock last found no owner.
    pub lockless_at_ms: AtomicU64,
    /// By [`Dropped`]: the items that a bound has dropped. Layout 7 has three counts of sessions here.
    dropped: [AtomicU64; 3],
    /// When the next warning about a full memory may be logged.
    pub next_warning_ms: AtomicU64,
    /// The config hash that a standalone node must have; 0: the host is in a cluster.
    pub standalone_hash: AtomicU64,
    /// Set while the running node is that of a CLI script.
    pub script_node: Flag,
    /// Until when a server wants to run the node in place of a script.
    pub server_waits_until_ms: AtomicU64,
    /// A [`Usage`].
    usage: AtomicU64,
    /// The state of the snapshot file.
    pub snapshot: SnapshotStatus,
    /// What a snapshot says about the cluster.
    pub position: ClusterPosition,
    /// Degraded answers, by [`crate::reason::Reason`].
    pub degraded: [AtomicU64; 16],
    /// Why this host has no lease.
    pub host_reason: ReasonCell,
    /// Why calls to the member at each index of the table are degraded.
    pub member_reasons: [ReasonCell; MEMBERS_MAX],
    /// The limits that have refused most hits lately.
    pub refusals: Refusals,
    /// The slots that this host last took without a quorum. Other members may have authoritative writes to them.
    pub provisional: SlotBits,
    /// This host's recent activity.
    pub samples: Samples,
    /// Wakes the threads that wait for a change.
    pub waits: Waits,
    /// The wanted config hash at the start of the latest node, unless that was a script's.
    pub started_for_hash: AtomicU64,
    /// The `ephpm_kv.zone` of the latest node. Layout 7 has its vote here.
    pub zone: Text<{ 1_776 - size_of::<Tallies>() }>,
    /// Layout 8 leaves this zero.
    pub(crate) tallies: Tallies,
    /// How many places of each semaphore were in use.
    pub widths: Widths,
    /// The state of the increment buffer.
    pub buffer: BufferStatus,
    /// 1 while the node rests and no thread has rung.
    pub(super) node_rests: AtomicU32,
    /// A [`Maker`].
    maker: AtomicU32,
    /// 1 while no PHP process has the segment, and its node has delivered and saved everything and waits for the next.
    pub is_idle: AtomicU32,
    /// 1 if the host's keys are elsewhere, so that every answer is degraded.
    pub is_stand_in: AtomicU32,
    /// Hash of the settings of the process that has made the segment, or has reloaded with it.
    pub settings_hash: AtomicU64,
    /// The config hash of the last node that was started to replace a running one.
    pub successor_hash: AtomicU64,
    /// The origin of another segment that is kept open for as long as a process has this one.
    pub kept_origin: AtomicU64,
    /// Set while the node leaves, and stays beyond its timeout because another member is taking its slots.
    pub is_handing_over: Flag,
    /// `ephpm_kv_ejections_total`
    pub ejections: AtomicU64,
    /// Keys whose last copy has gone before this host had it.
    pub lost_keys: AtomicU64,
    /// The vote of the segment's member, for the next node. Layout 7 has a part of its store here.
    pub vote: KeptText<{ 28_000 - (size_of::<MoreVoters>() + size_of::<Unwitnessed>() + size_of::<Zones>()) / 2 }>,
    /// Layout 8 has a part of its vote here.
    pub(super) more_voters: MoreVoters,
    /// The slots that may lack confirmed writes. Layout 8 has the end of its vote here and in the next field.
    pub unwitnessed: Unwitnessed,
    /// By index of the table: the [`crate::zone::Zone`] by which replicas are placed.
    pub zones: Zones,
    /// The identity of the cluster, and its latest start from snapshots.
    pub lineage: LineageCell,
    /// The writes since the last tick of replication that asked to be sent at once, and how many of them may.
    pub(super) urgent_writes: AtomicU32,
    pub(super) urgent_writes_max: AtomicU32,
    /// Until when a write that has timed out in the node may still reach its owner. No direct write may overtake it.
    pub late_writes_until_ms: AtomicU64,
    /// By index of the table: the generation of that member that this host vouches for; 0: none.
    pub vouches_for: [AtomicU64; MEMBERS_MAX],
    /// The state of the policy "allowance".
    pub allowances: Allowances,
    /// The member that confirms locks of this host's own slots.
    pub witness: Witness,
    /// `ephpm_kv_outcomes_total`
    pub outcomes: [AtomicU64; CallOutcome::ALL.len()],
    /// 1 while the node is about to send a lock that a thread has changed.
    pub(super) has_rung_for_lock: AtomicU32,
    /// By index of the table: 1 while that member is joining, and so may lack the keys that it is to keep.
    pub is_joining: [AtomicU16; MEMBERS_MAX],
    /// The prefixes that drains cover.
    pub(crate) covers: Covers,
    /// The delays that timeouts follow.
    pub delays: Delays,
    /// No copy is of a key that had ended by then, in milliseconds since boot; 0: unknown.
    pub copies_checked_ms: AtomicU64,
    /// 1 if no node of release 0.4.0 was in the view when this host last held the lease. Layout 9 has another flag here.
    pub is_unmixed: AtomicU32,
    /// 1 if a counter has got another share since the node last looked.
    pub(crate) unfolded: AtomicU32,
    /// The cluster time at which this host last took part in a fold; 0: never.
    pub folded_at: AtomicU64,
    /// Since this stamp the host goes on without voters that may be counting too. None while it does not.
    pub failed_over_at: StampCell,
    /// The part of [`crate::metrics::Lost::Absent`] that is in the log.
    pub logged_absent: AtomicU64,
    /// The same for [`crate::metrics::Lost::Unresolved`].
    pub logged_unresolved: AtomicU64,
    /// The `ephpm_kv.copy_all_max` that is in force; 0 before the first node.
    pub copy_all_max: AtomicU32,
    /// The stamp of the latest call for which a thread has stopped waiting for its node.
    pub abandoned: StampCell,
    /// A quorum has what this host has written as an owner up to this stamp.
    pub heard_at: StampCell,
    /// From this stamp on, the host may have changes that an owner lacks. None once the sides of a cut have merged.
    pub apart_since: StampCell,
    /// The store may have forgotten the ids of the calls with earlier stamps.
    pub ids_kept_from: StampCell,
    /// The absent hosts that folds spare, for the next node.
    pub absent: AbsentHosts,
    /// From this stamp on, the end markers and tombstones stay that await absent hosts. None while no host is absent.
    pub ends_kept_from: StampCell,
    /// The stamp at which a member last dropped out of the view.
    pub missed_at: StampCell,
    /// The [`Self::absent`] of the loaded snapshot.
    pub saved_absent: AbsentHosts,
    /// Its [`Self::heard_at`].
    pub saved_heard_at: StampCell,
    /// The first of its [`super::Segment::origins_apart`]; 0: none.
    pub(crate) saved_origins: [AtomicU64; 4],
    /// The ready members that this host has met before it has resumed from that snapshot.
    pub met_ready: VoterIds,
    /// The hybrid logical clock.
    pub stamps: StampClock,
    /// The host's copies have followed the cluster up to this stamp. None while they come from a snapshot.
    pub followed_at: StampCell,
    /// The same for the snapshot that the host has kept. It counts until the host follows the cluster again.
    pub kept_followed_at: StampCell,
    /// When the latest tombstone or end marker was stored that has ended since by its age.
    pub swept_delete: StampCell,
    /// The latest horizon that another host or a snapshot has told.
    pub horizon: StampCell,
    /// A hash of the script that listens on this host, and of its port; 0: none.
    pub program: AtomicU64,
    /// The same number while a member has it too, and otherwise 0.
    pub program_of_member: AtomicU64,
}

// A reload reads `lineage` in a segment of layout 8.
const _: () = assert!(
    std::mem::offset_of!(Annex, lineage) - std::mem::offset_of!(Annex, vote)
        == size_of::<KeptText<28_000>>().next_multiple_of(8)
);

// It reads these two in a segment of layout 9.
const _: () = assert!(std::mem::offset_of!(Annex, covers) - std::mem::offset_of!(Annex, lineage) == 4_000);
const _: () = assert!(std::mem::offset_of!(Annex, folded_at) - std::mem::offset_of!(Annex, lineage) == 8_896);

/// A word that is 0 or 1. A process that sees a change also sees what the writer did before the change.
#[repr(transparent)]
pub struct Flag(AtomicU64);

impl Flag {
    /// Whether it is set.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire) != 0
    }

    /// Like [`Self::is_set`], but orders no other accesses.
    #[inline]
    pub fn seems_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// Sets or clears it.
    #[inline]
    pub fn set(&self, is_set: bool) {
        self.0.store(is_set.into(), Ordering::Release);
    }
}

/// The kind of PHP process that has made a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maker {
    /// A server with a SAPI of its own, such as php-fpm.
    Master,
    /// A server that runs on the command line, such as Swoole or a worker of RoadRunner.
    CliServer,
    /// A script. Its processes move to a server's segment as soon as there is one.
    Script,
    /// A process on the command line that has not used the store yet.
    Undecided,
}

/// One absence, as gossip, the segment and snapshots have it. Zeros are none.
pub type AbsenceWords = [u64; 5];

/// The words of four absent hosts. Only the node writes them.
#[repr(C)]
pub struct AbsentHosts([[AtomicU64; 5]; 4]);

impl AbsentHosts {
    /// The words.
    pub fn get(&self) -> [AbsenceWords; 4] {
        self.0.each_ref().map(load_all)
    }

    /// Replaces them.
    pub fn set(&self, words: [AbsenceWords; 4]) {
        store_all(self.0.as_flattened(), words.into_iter().flatten());
    }
}

/// One bit for each slot.
#[repr(C)]
pub struct SlotBits([AtomicU64; SLOTS / 64]);

impl SlotBits {
    /// Whether the bit of `slot` is set.
    pub fn contains(&self, slot: u16) -> bool {
        self.0[usize::from(slot / 64)].load(Ordering::Acquire) & 1 << (slot % 64) != 0
    }

    /// The slots whose bit is set.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        let words = (0..).zip(&self.0).filter(|(_, word)| word.load(Ordering::Acquire) != 0);
        words.flat_map(|(at, _)| 64 * at..64 * (at + 1)).filter(|slot| self.contains(*slot))
    }

    /// All bits, from slot 0 on.
    pub fn words(&self) -> [u64; SLOTS / 64] {
        self.0.each_ref().map(|word| word.load(Ordering::Acquire))
    }

    /// Sets or clears the bit of `slot`.
    pub fn set(&self, slot: u16, is_set: bool) {
        let (word, bit) = (&self.0[usize::from(slot / 64)], 1 << (slot % 64));
        if is_set {
            word.fetch_or(bit, Ordering::AcqRel)
        } else {
            word.fetch_and(!bit, Ordering::AcqRel)
        };
    }
}

/// The state of the increment buffer. Its cells lie in the store's area.
#[repr(C)]
pub struct BufferStatus {
    /// The generation of the node that sends from it.
    pub open_for: AtomicU64,
    /// The id of the last request that added an amount on this host.
    pub last_id: AtomicU64,
    /// The sum of the amounts whose result is overdue.
    pub unresolved: AtomicU64,
    /// 0 until its first use. Then whether a cell was opened since the node last read them all.
    pub activity: AtomicU32,
}

/// Whether a server still uses the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// It does, or the segment never had a server.
    Open,
    /// The server has stopped or moved, and is taking its last snapshot.
    Closing,
    /// No snapshot is taken any more. Only scripts are left.
    Closed,
}

/// The state of a host's snapshot file.
#[repr(C)]
pub struct SnapshotStatus {
    /// Set until a process has loaded the file, or found that it cannot.
    pub must_load: Flag,
    /// The hash of a path that this segment must never write.
    pub refused_path: AtomicU64,
    /// Set while a snapshot is being written.
    pub writing: Flag,
    /// 1 if the next snapshot should not wait for its interval.
    pub wanted: AtomicU64,
    /// Layout 7 has a flag here.
    _unused: AtomicU64,
    /// The store's fingerprint before the last snapshot.
    pub fingerprint: AtomicU64,
    /// When the file was last known to be current, in milliseconds since 1970; 0: never.
    pub current_at_ms: AtomicU64,
    /// Failed loads and writes.
    pub failures: AtomicU64,
    /// Why the last write failed; empty after a success.
    pub error: Text<200>,
    /// The path of the file, for operators; empty: there is none.
    pub path: Text<504>,
}

impl Annex {
    /// Whether this host goes on without voters that may be counting too.
    pub fn has_failed_over(&self) -> bool {
        self.failed_over_at.get() != Stamp::NONE
    }

    /// Whether the two sides of a failover may have just met, and lack each other's keys.
    pub fn is_merging_sides(&self) -> bool {
        self.has_failed_over() && self.apart_since.get() != Stamp::NONE
    }

    /// Notes a failover `now`, unless that is known.
    pub fn note_failover(&self, now: Stamp) {
        if !self.has_failed_over() {
            self.failed_over_at.set(now);
        }
    }

    /// Adds to `ephpm_kv_outcomes_total`.
    pub fn count(&self, outcome: CallOutcome) {
        self.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `count` items that a bound has dropped. The node logs them.
    pub fn count_dropped(&self, what: Dropped, count: usize) {
        if count != 0 {
            self.dropped[what as usize].fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    /// The items that were dropped since the segment was made, by [`Dropped::ALL`].
    pub fn dropped(&self) -> [u64; Dropped::ALL.len()] {
        load_all(&self.dropped)
    }

    /// Whether a server still uses the segment.
    #[inline]
    pub fn usage(&self) -> Usage {
        match self.usage.load(Ordering::Acquire) {
            0 => Usage::Open,
            1 => Usage::Closing,
            _ => Usage::Closed,
        }
    }

    /// Moves on to `usage`. A segment never opens again.
    pub fn advance_to(&self, usage: Usage) {
        self.usage.fetch_max(usage as u64, Ordering::AcqRel);
    }

    /// The kind of process that has made the segment.
    pub fn maker(&self) -> Maker {
        match self.maker.load(Ordering::Acquire) {
            1 => Maker::CliServer,
            2 => Maker::Script,
            3 => Maker::Undecided,
            _ => Maker::Master,
        }
    }

    /// Changes the maker if it is `from`. Returns whether it was.
    pub fn change_maker(&self, from: Maker, to: Maker) -> bool {
        self.maker.compare_exchange(from as u32, to as u32, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Whether the segment's first node has joined, or cannot. A standalone node has joined when it listens.
    pub fn has_join_ended(&self) -> bool {
        self.join_until_ms.load(Ordering::Acquire) == 1
    }

    /// Lets calls go on: the node has joined, or cannot.
    pub fn end_join_wait(&self) {
        self.join_until_ms.store(1, Ordering::Release);
    }
}
