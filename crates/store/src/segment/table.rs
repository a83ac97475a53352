//! The part of the host segment that the node publishes and PHP threads read without a lock: members, the owners of
//! slots, the lease, the breakers and the node's state.
//!
//! Every field is an atomic and zero is its initial value, so a fresh (zeroed) mapping is a valid table.

use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering, fence};

use super::published::{Bytes, Text};
use crate::clock::{Clock, Moment};
pub use crate::config::host_id::NODE_ID_LEN_MAX;
use crate::config::secret::{KEY_LEN, Keyring, SECRETS_MAX, SecretKey};
use crate::named_enum;
pub use crate::placement::SLOTS;
use crate::record::Term;

/// The layout has room for this many slots.
const SLOT_CELLS: usize = 16_384;

/// Most members that a table holds.
pub const MEMBERS_MAX: usize = 256;

/// Most users whose processes may share a segment.
const USERS_MAX: usize = 64;

/// A wanted stamp that no node has.
const RETIRED: u64 = u64::MAX;

/// A running node takes back an ended lease within this time, in milliseconds. It checks at least every 100 ms.
const TAKE_BACK_MS: u64 = 150;

/// No lease is longer, in milliseconds. If it seems to be, the wall clock was set back.
const LEASE_MAX_MS: u32 = 2_000;

/// This host holds the lease.
const LEASE_HELD: u32 = 0;

/// It has lost the lease. Its increments stay pending until it has met the other members.
const LEASE_LOST: u32 = 1;

/// It has had no lease for so long that members may have forgotten it, and dropped tombstones that it lacks.
const ISOLATED: u32 = 2;

/// The owner of a slot, as this host knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// This host knows no owner.
    Nobody,
    /// Being handed over: inline operations must take the long way.
    Frozen,
    /// The member at this index of the table.
    Member(u16),
}

const NOBODY: u16 = 0;
const FROZEN: u16 = u16::MAX;

impl Owner {
    /// The member's index in the table.
    pub fn index(self) -> Option<u16> {
        if let Self::Member(index) = self { Some(index) } else { None }
    }

    fn encode(self) -> u16 {
        match self {
            Self::Nobody => NOBODY,
            Self::Frozen => FROZEN,
            Self::Member(index) => index + 1,
        }
    }

    #[inline]
    fn decode(word: u16) -> Self {
        match word {
            NOBODY => Self::Nobody,
            FROZEN => Self::Frozen,
            // No member has such a number: the memory is damaged.
            word if word as usize > MEMBERS_MAX => Self::Nobody,
            word => Self::Member(word - 1),
        }
    }
}

named_enum! {
    /// The state of this host's node; `ephpm_kv_info()['state']`. The table has its number.
    pub enum NodeState {
        /// No cluster, or none could be started (the reason says why).
        Alone = "alone",
        /// Looking for the cluster, or catching up.
        Joining = "joining",
        /// A member (or client) of the cluster.
        Ready = "ready",
        /// Leaving gracefully.
        Leaving = "leaving",
    }
    /// The name that scripts see.
    pub fn name;
}

/// What this host knows of the node in a [`MemberCell`].
#[derive(Clone, Copy)]
pub enum Presence {
    /// No node has had the cell.
    Free = 0,
    /// The node is in the view.
    InView = 1,
    /// The node is out of the view, and may still run.
    Missing = 2,
    /// The node has left in order.
    Left = 3,
}

/// One member of the table. A node id keeps its index until the table needs the cell for another.
#[repr(C)]
pub struct MemberCell {
    /// A [`Presence`].
    pub presence: AtomicU32,
    /// 1 while the breaker is open: calls for this member are answered degraded at once.
    pub breaker_open: AtomicU32,
    /// Timeouts in a row; the third opens the breaker.
    pub timeouts_in_a_row: AtomicU32,
    /// 1 when this is a client, which owns nothing.
    pub client: AtomicU32,
    /// Its segment.
    pub origin: AtomicU64,
    /// Its boot time in nanoseconds.
    pub generation: AtomicU64,
    /// Its node id.
    pub node_id: Text<NODE_ID_LEN_MAX>,
    /// The address peers dial, `ip:port`.
    pub address: Text<56>,
}

/// The data that the node publishes to the PHP threads of its host. See the module's description.
#[repr(C)]
pub struct Table {
    /// Coarse monotonic milliseconds until which inline operations are the cluster's; renewed by the node.
    pub lease_until_ms: AtomicU64,
    /// [`LEASE_HELD`], [`LEASE_LOST`] or [`ISOLATED`].
    lease_status: AtomicU32,
    /// The lower half of the lease's end on the wall clock; 0: the clock is manual.
    lease_until_wall_ms: AtomicU32,
    /// Number of the view that the slots were computed from.
    pub epoch: AtomicU64,
    /// This node's generation (boot time in nanoseconds); 0 before the first start.
    pub generation: AtomicU64,
    /// Process that runs the node; 0 when none does.
    pub node_pid: AtomicU32,
    state: AtomicU32,
    /// Index of this node in `members`, plus one; 0 while unknown.
    self_index: AtomicU32,
    /// The lower half of the lease's end in milliseconds since boot.
    lease_until_boot_ms: AtomicU32,
    /// The config hash of the latest process family. A node with another hash exits, so that a new one can start.
    pub wanted_config_hash: AtomicU64,
    /// Coarse monotonic milliseconds before which no process starts a node again.
    next_start_ms: AtomicU64,
    /// Users (plus one) of the segment's PHP processes; 0: free.
    users: [AtomicU32; USERS_MAX],
    /// Live members in the view, this node included.
    pub members_live: AtomicU32,
    /// See [`Table::owners_version`]. Earlier layouts have padding here.
    owners_version: AtomicU32,
    /// Shares of this host that no owner has acknowledged.
    pub shares_pending: AtomicU64,
    /// Sum of the absolute deltas of the calls whose result is still unknown.
    pub unresolved: AtomicU64,
    /// Age in milliseconds of the oldest change that not every peer has acknowledged.
    pub replication_lag_ms: AtomicU64,
    /// 1 while this host has every key of the cluster, large values at least as placeholders: a key that it lacks does
    /// not exist.
    complete: AtomicU32,
    /// 1 while every host has every key, or is about to.
    copies_all: AtomicU32,
    /// How often a copy was dropped to make room.
    copies_dropped: AtomicU32,
    /// See [`Table::may_be_replaced`]. Earlier layouts have padding here.
    may_be_replaced: AtomicU32,
    /// How long tombstones are kept, in milliseconds; 0: as long as they may be. See `store::TOMBSTONE_GRACE_MS`.
    pub tombstone_grace_ms: AtomicU64,
    /// Milliseconds since boot when this host was last seen to be on the side that holds the lease; 0: never.
    pub connected_ms: AtomicU64,
    /// Why the node is in its state; empty when there is nothing to say.
    pub reason: Text<240>,
    /// See [`Table::keyring`].
    keyring: Bytes<{ SECRETS_MAX * KEY_LEN }>,
    /// The members.
    pub members: [MemberCell; MEMBERS_MAX],
    owners: [AtomicU16; SLOT_CELLS],
    terms: [AtomicU64; SLOT_CELLS],
}

impl MemberCell {
    /// The id of its segment.
    #[inline]
    pub fn origin(&self) -> u64 {
        self.origin.load(Ordering::Acquire)
    }

    /// Its boot time in nanoseconds.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether it is a client, which owns nothing.
    pub fn is_client(&self) -> bool {
        self.client.load(Ordering::Acquire) != 0
    }

    /// Whether it has this `presence`.
    #[inline]
    pub fn is(&self, presence: Presence) -> bool {
        self.presence.load(Ordering::Acquire) == presence as u32
    }

    /// Publishes its `presence`.
    pub fn set_presence(&self, presence: Presence) {
        self.presence.store(presence as u32, Ordering::Release);
    }

    /// In the view.
    #[inline]
    pub fn is_present(&self) -> bool {
        self.is(Presence::InView)
    }

    /// In the view, or out of it without an orderly leave.
    pub fn may_be_running(&self) -> bool {
        [Presence::InView as u32, Presence::Missing as u32].contains(&self.presence.load(Ordering::Acquire))
    }

    /// Ends its series of timeouts.
    pub fn note_answer(&self) {
        if self.timeouts_in_a_row.load(Ordering::Relaxed) != 0 {
            self.timeouts_in_a_row.store(0, Ordering::Relaxed);
        }
    }

    /// Whether calls to it are sent: it is in the view and its breaker is closed.
    pub fn takes_calls(&self) -> bool {
        self.is_present() && self.breaker_open.load(Ordering::Relaxed) == 0
    }

    /// Whether it takes calls, and has had no timeout since its last answer.
    pub fn answers(&self) -> bool {
        self.takes_calls() && self.timeouts_in_a_row.load(Ordering::Relaxed) == 0
    }
}

impl Table {
    /// The node's state.
    pub fn state(&self) -> NodeState {
        *NodeState::ALL.get(self.state.load(Ordering::Acquire) as usize).unwrap_or(&NodeState::Alone)
    }

    /// The reason for the state. A node that is paused or dead cannot publish that itself.
    pub fn current_reason(&self, now_ms: u64) -> String {
        if self.node_is_silent(now_ms) {
            "this host's node is paused or dead: answers are degraded".to_owned()
        } else {
            self.reason.get()
        }
    }

    /// Publishes the node's state with its reason.
    pub fn set_state(&self, state: NodeState, reason: &str) {
        self.reason.set(reason);
        self.state.store(state as u32, Ordering::Release);
    }

    /// Whether this host has every key of the cluster, large values at least as placeholders.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Acquire) != 0
    }

    /// Whether every host is to have every key: then this one keeps the states in owners' replies.
    pub fn copies_all(&self) -> bool {
        self.copies_all.load(Ordering::Relaxed) != 0
    }

    /// Publishes that.
    pub fn set_copies_all(&self, all: bool) {
        self.copies_all.store(u32::from(all), Ordering::Relaxed);
    }

    /// Whether this host has the lease by itself, and has only just lost the other voter. That one may have gone on.
    #[inline]
    pub fn may_be_replaced(&self) -> bool {
        self.may_be_replaced.load(Ordering::Relaxed) != 0
    }

    /// Publishes that.
    pub fn set_may_be_replaced(&self, may: bool) {
        self.may_be_replaced.store(u32::from(may), Ordering::Relaxed);
    }

    /// Publishes whether this host has every key, given how many copies had been dropped when that was found.
    pub fn set_complete(&self, complete: bool, dropped: u32) {
        self.complete.store(u32::from(complete), Ordering::Release);
        fence(Ordering::SeqCst);
        if self.copies_dropped() != dropped {
            self.complete.store(0, Ordering::Release);
        }
    }

    /// How often a copy was dropped to make room, so far.
    pub fn copies_dropped(&self) -> u32 {
        self.copies_dropped.load(Ordering::Acquire)
    }

    /// A copy was dropped to make room.
    pub fn dropped_copy(&self) {
        self.copies_dropped.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        self.complete.store(0, Ordering::Release);
    }

    /// The keys of the cluster's secrets. They are kept here, which no core dump shows, and where a server that is
    /// reloaded leaves new ones to a node that goes on.
    pub fn keyring(&self) -> Keyring {
        let bytes = zeroize::Zeroizing::new(self.keyring.get());
        bytes.as_chunks().0.iter().map(|key| SecretKey(*key)).collect()
    }

    /// Another number after each [`Table::set_keyring`].
    pub fn keyring_version(&self) -> u32 {
        self.keyring.version()
    }

    /// Replaces the keys, unless they are these.
    pub fn set_keyring(&self, keyring: &Keyring) {
        if self.keyring() != *keyring {
            let bytes: Vec<u8> = keyring.iter().flat_map(|key| key.0).collect();
            self.keyring.set(&zeroize::Zeroizing::new(bytes));
        }
    }

    /// The segment gets no node any more, unless a later family wants one; its node leaves.
    pub fn retire(&self) {
        self.wanted_config_hash.store(RETIRED, Ordering::Release);
    }

    /// Whether the segment is to have no node.
    pub fn is_retired(&self) -> bool {
        self.wanted_config_hash.load(Ordering::Acquire) == RETIRED
    }

    /// Whether the caller is the one to start a node now: then no other process is for `pause_ms`.
    pub fn may_start(&self, now_ms: u64, pause_ms: u64) -> bool {
        let next = self.next_start_ms.load(Ordering::Relaxed);
        now_ms >= next
            && self.next_start_ms.compare_exchange(next, now_ms + pause_ms, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    /// Whether the pause after the last start of a node still lasts.
    pub fn was_just_started(&self, now_ms: u64) -> bool {
        now_ms < self.next_start_ms.load(Ordering::Relaxed)
    }

    /// A PHP process of this user has the segment. Beyond 64 users the others' new processes are refused.
    pub fn add_user(&self, uid: u32) {
        let word = uid.wrapping_add(1);
        for user in &self.users {
            let free = user.compare_exchange(0, word, Ordering::AcqRel, Ordering::Acquire);
            if free.is_ok() || free == Err(word) {
                return;
            }
        }
    }

    /// The users that have served requests, in order.
    pub fn users(&self) -> impl Iterator<Item = u32> {
        self.users.iter().map_while(|user| user.load(Ordering::Acquire).checked_sub(1))
    }

    /// Whether the segment has ever had a node that got its port. Until then only its own family uses it.
    pub fn has_had_node(&self) -> bool {
        self.generation.load(Ordering::Acquire) != 0
    }

    /// Index of this host's node among the members, once it has one.
    #[inline]
    pub fn self_index(&self) -> Option<u16> {
        (self.self_index.load(Ordering::Acquire) as u16).checked_sub(1).filter(|index| (*index as usize) < MEMBERS_MAX)
    }

    /// Publishes this node's index.
    pub fn set_self_index(&self, index: Option<u16>) {
        self.self_index.store(index.map_or(0, |index| u32::from(index) + 1), Ordering::Release);
    }

    /// The owner of `slot`, as this host knows it. A thread that has changed a key sees the slot frozen, or else the node's
    /// next drain sees the change.
    #[inline]
    pub fn owner(&self, slot: u16) -> Owner {
        Owner::decode(self.owners[slot as usize].load(Ordering::SeqCst))
    }

    /// By the index of a member: how many slots it owns.
    pub fn slot_counts(&self) -> [u32; MEMBERS_MAX] {
        let mut counts = [0; MEMBERS_MAX];
        for slot in 0..SLOTS as u16 {
            if let Owner::Member(index) = self.owner(slot) {
                counts[usize::from(index)] += 1;
            }
        }
        counts
    }

    /// The term that goes with [`Table::owner`].
    #[inline]
    pub fn term(&self, slot: u16) -> Term {
        Term::from_bits(self.terms[slot as usize].load(Ordering::Acquire))
    }

    /// Publishes the owner and the term of `slot`. Meanwhile the slot reads as frozen, so that no reader takes one
    /// owner's term for another's.
    pub fn set_owner(&self, slot: u16, owner: Owner, term: Term) {
        if owner == Owner::Frozen || self.term(slot) != term {
            self.owners[slot as usize].store(FROZEN, Ordering::SeqCst);
        }
        self.terms[slot as usize].store(term.to_bits(), Ordering::Release);
        self.owners[slot as usize].store(owner.encode(), Ordering::Release);
        self.owners_version.store(self.owners_version().wrapping_add(1), Ordering::Relaxed);
    }

    /// Another number after each [`Table::set_owner`]. Only the holder of the node mutex may rely on it.
    pub fn owners_version(&self) -> u32 {
        self.owners_version.load(Ordering::Relaxed)
    }

    /// Whether an inline operation at `now_ms` holds the lease.
    #[inline]
    pub fn holds_lease(&self, now_ms: u64) -> bool {
        now_ms < self.lease_until_ms.load(Ordering::Acquire) && !self.has_slept_past_lease(now_ms)
    }

    /// The monotonic clock stands still during a suspend. But it advances while the kernel stops and starts the machine,
    /// so the other clocks need only one look for each of its ticks.
    #[inline]
    fn has_slept_past_lease(&self, now_ms: u64) -> bool {
        static LAST_AWAKE: AtomicU64 = AtomicU64::new(0);
        let until_wall_ms = self.lease_until_wall_ms.load(Ordering::Relaxed);
        let tick_and_lease = now_ms << 32 | u64::from(until_wall_ms);
        if LAST_AWAKE.load(Ordering::Relaxed) == tick_and_lease || until_wall_ms == 0 {
            return false;
        }
        let has_slept = self.is_past_lease_since_boot(until_wall_ms);
        if !has_slept {
            LAST_AWAKE.store(tick_and_lease, Ordering::Relaxed);
        }
        has_slept
    }

    /// The clock since boot runs during a suspend, but takes long to read. So it is read only if the coarse wall clock is
    /// past the lease's end, which may also mean that it was set.
    #[inline(never)]
    fn is_past_lease_since_boot(&self, until_wall_ms: u32) -> bool {
        let is_past = |now_ms: u64, until_ms: u32| (now_ms as u32).wrapping_sub(until_ms) < 1 << 31;
        !(1..=LEASE_MAX_MS).contains(&until_wall_ms.wrapping_sub(Clock::System.wall_ms() as u32))
            && is_past(Clock::System.since_boot_ms(), self.lease_until_boot_ms.load(Ordering::Relaxed))
    }

    /// Lets this host hold the lease for `length_ms` from `begin`.
    pub fn grant_lease(&self, begin: Moment, length_ms: u64) {
        if let Some((wall_ms, since_boot_ms)) = begin.system_ms {
            self.lease_until_boot_ms.store((since_boot_ms + length_ms) as u32, Ordering::Relaxed);
            self.lease_until_wall_ms.store(((wall_ms + length_ms) as u32).max(1), Ordering::Relaxed);
        }
        self.lease_until_ms.store(begin.now_ms + length_ms, Ordering::Release);
        self.set_lease_status_held(true);
    }

    /// Ends the lease now.
    pub fn revoke_lease(&self) {
        self.lease_until_ms.store(0, Ordering::Release);
        self.set_lease_status_held(false);
    }

    /// Whether the lease has ended at `now_ms`, and the node has not taken it back yet.
    pub fn has_lease_lapsed(&self, now_ms: u64) -> bool {
        self.lease_until_ms.load(Ordering::Acquire) != 0 && !self.holds_lease(now_ms)
    }

    /// Whether the node has stopped renewing its lease without taking it back: it is stuck, or dead.
    #[inline]
    pub fn node_is_silent(&self, now_ms: u64) -> bool {
        let until = self.lease_until_ms.load(Ordering::Acquire);
        until != 0 && now_ms >= until.saturating_add(TAKE_BACK_MS)
    }

    /// Whether this host knows that its copies may bring back ended keys, and has not dropped them yet.
    pub fn is_isolated(&self) -> bool {
        self.lease_status.load(Ordering::Acquire) == ISOLATED
    }

    /// Publishes that; whether it is news.
    pub fn set_isolated(&self, isolated: bool) -> bool {
        let lease_status = if isolated { ISOLATED } else { LEASE_LOST };
        self.lease_status.swap(lease_status, Ordering::AcqRel) != lease_status
    }

    /// Whether the node last published that it holds the lease. Otherwise an owner's increments are pending.
    #[inline]
    pub fn is_lease_status_held(&self) -> bool {
        self.lease_status.load(Ordering::Relaxed) == LEASE_HELD
    }

    /// Publishes that, unless the host is isolated.
    pub fn set_lease_status_held(&self, held: bool) {
        let (from, to) = if held { (LEASE_LOST, LEASE_HELD) } else { (LEASE_HELD, LEASE_LOST) };
        let _ = self.lease_status.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
    }

    /// The member at `index`.
    pub fn member(&self, index: u16) -> &MemberCell {
        &self.members[index as usize]
    }

    /// The owner of `slot`, with the term that goes with it: the two are read as they were at one moment.
    #[inline]
    pub fn ownership(&self, slot: u16) -> (Owner, Term) {
        loop {
            let owner = self.owner(slot);
            let term = self.term(slot);
            fence(Ordering::Acquire);
            if self.owner(slot) == owner {
                return (owner, term);
            }
        }
    }

    /// Whether `owner` is this host's node.
    #[inline]
    pub fn is_self(&self, owner: Owner) -> bool {
        matches!(owner, Owner::Member(index) if self.self_index() == Some(index))
    }

    /// The term in which this host's node owns `slot`; `None`: it does not own the slot, or has frozen it.
    #[inline]
    pub fn own_term(&self, slot: u16) -> Option<Term> {
        // Every increment of an own key asks twice, so the words are compared without decoding them.
        let word = &self.owners[slot as usize];
        let own = Owner::Member(self.self_index()?).encode();
        let term = (word.load(Ordering::SeqCst) == own).then(|| self.term(slot))?;
        fence(Ordering::Acquire);
        (word.load(Ordering::SeqCst) == own).then_some(term)
    }

    /// Whether this host's node owns `slot` and has not frozen it.
    #[inline]
    pub fn owns(&self, slot: u16) -> bool {
        self.is_self(self.owner(slot))
    }

    /// Whether this host's node owns `slot` or is handing it over.
    #[inline]
    pub fn holds(&self, slot: u16) -> bool {
        self.is_held(self.owner(slot))
    }

    /// The same for a slot of `owner`. A node freezes only its own slots.
    #[inline]
    pub fn is_held(&self, owner: Owner) -> bool {
        self.is_self(owner) || owner == Owner::Frozen
    }

    /// The index of `owner`, unless that is this host's node.
    pub fn other(&self, owner: Owner) -> Option<u16> {
        owner.index().filter(|_| !self.is_self(owner))
    }

    /// Whether `owner` is in the view.
    pub fn is_present(&self, owner: Owner) -> bool {
        owner.index().is_some_and(|index| self.member(index).is_present())
    }

    /// A cell for a member that has none: one never used, else one of a node that is gone and that no slot names.
    pub fn free_cell(&self) -> Option<u16> {
        let with = |presence| (0..MEMBERS_MAX as u16).filter(move |index| self.member(*index).is(presence));
        with(Presence::Free).next().or_else(|| {
            let slot_counts = self.slot_counts();
            with(Presence::Left).chain(with(Presence::Missing)).find(|index| slot_counts[*index as usize] == 0)
        })
    }

    /// The index of `node_id`, if the table has it.
    pub fn index_of(&self, node_id: &str) -> Option<u16> {
        self.members
            .iter()
            .position(|cell| !cell.is(Presence::Free) && cell.node_id.is(node_id))
            .map(|index| index as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zeroed() -> Box<Table> {
        // SAFETY: every field is an atomic integer, for which all-zero is valid.
        unsafe { Box::new_zeroed().assume_init() }
    }

    #[test]
    fn a_zeroed_table_is_an_empty_one() {
        let table = zeroed();
        assert_eq!(table.state(), NodeState::Alone);
        assert_eq!(table.self_index(), None);
        assert_eq!(table.owner(16_383), Owner::Nobody);
        assert!(!table.holds_lease(0));
        assert_eq!(table.index_of(""), None);
    }

    #[test]
    fn a_suspend_ends_the_lease_and_a_changed_wall_clock_does_not() {
        let (table, now) = (zeroed(), Clock::System.moment());
        let (wall_ms, since_boot_ms) = now.system_ms.expect("the system's clocks");
        let holds_if_granted_at = |system_ms| {
            table.grant_lease(Moment { system_ms: Some(system_ms), ..now }, 1_000);
            table.holds_lease(now.now_ms)
        };
        assert!(!holds_if_granted_at((wall_ms - 5_000, since_boot_ms - 5_000)));
        // The margin keeps a slow test from seeing the lease's real end.
        assert!(holds_if_granted_at((wall_ms - 5_000, since_boot_ms + 60_000)));
    }

    #[test]
    fn one_of_many_starts_a_node_and_then_nobody_for_a_while() {
        let table = zeroed();
        assert!(table.may_start(1_000, 500));
        assert!(!table.may_start(1_000, 500) && !table.may_start(1_499, 500));
        assert!(table.may_start(1_500, 500));
    }

    #[test]
    fn the_keyring_is_replaced_as_a_whole() {
        let table = zeroed();
        assert!(table.keyring().is_empty());
        let keys = crate::config::secret::keys("new,old").unwrap();
        table.set_keyring(&keys);
        let version = table.keyring_version();
        assert_eq!(table.keyring(), keys);
        table.set_keyring(&keys);
        assert_eq!(table.keyring_version(), version, "nothing new");
        table.set_keyring(&keys[..1].to_vec());
        assert_eq!((table.keyring(), table.keyring_version() != version), (keys[..1].to_vec(), true));
    }

    #[test]
    fn users_are_remembered() {
        let table = zeroed();
        let has_user = |uid| table.users().any(|user| user == uid);
        assert!(!has_user(0));
        for uid in [0, 33, 33, 1_000] {
            table.add_user(uid);
        }
        assert!(has_user(0) && has_user(33) && has_user(1_000) && !has_user(1));
        (2_000..2_100).for_each(|uid| table.add_user(uid));
        assert!(has_user(2_000) && !has_user(2_099));
    }

    #[test]
    fn a_cell_that_a_slot_names_is_not_given_away() {
        let table = zeroed();
        for cell in &table.members {
            cell.presence.store(2, Ordering::Release);
        }
        table.members[5].presence.store(1, Ordering::Release);
        table.set_owner(9, Owner::Member(0), Term::from_bits(1));
        assert_eq!(table.free_cell(), Some(1));
        table.members[200].presence.store(0, Ordering::Release);
        assert_eq!(table.free_cell(), Some(200), "one never used comes first");
    }

    #[test]
    fn what_is_published_reads_back() {
        let table = zeroed();
        table.set_owner(7, Owner::Member(0), Term::from_bits(3));
        table.set_owner(8, Owner::Frozen, Term::from_bits(4));
        table.members[0].node_id.set("a");
        table.members[0].presence.store(1, Ordering::Release);
        table.set_state(NodeState::Joining, &"é".repeat(200));
        assert_eq!((table.owner(7), table.term(7)), (Owner::Member(0), Term::from_bits(3)));
        assert_eq!(table.owner(8), Owner::Frozen);
        assert_eq!(table.index_of("a"), Some(0));
        assert_eq!(table.reason.get(), "é".repeat(120));
    }
}
