//! What a node knows when it takes a step.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_net::cluster::{Phase, SeedsHeard};
use kv_store::record::Stamp;
use kv_store::segment::lineage::{Identity, Resumption};
use kv_store::segment::position::{NEVER_JOINED, WakeState};

/// What a member says about itself, and how this node reaches it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report<'a> {
    /// Its name.
    pub node_id: &'a str,
    /// Its phase.
    pub phase: Phase,
    /// What its copies are worth.
    pub wake: WakeState,
    /// It is ready and owns slots under the lease.
    pub is_running: bool,
    /// It owns slots in this node's table.
    pub has_slots: bool,
    /// It is ready and has no quorum.
    pub is_in_minority: bool,
    /// Its release exchanges standings.
    pub has_standing: bool,
    /// It has not shown yet in a meeting that its copies count.
    pub is_stale: bool,
    /// Its last meeting with this node has shown no lease.
    pub lacked_lease: bool,
    /// It counts in this node's voter set.
    pub is_voter: bool,
    /// This node's calls reach it.
    pub is_reachable: bool,
    /// Its batches arrive. Gossip may still report a host that has stopped.
    pub sends_batches: bool,
    /// The cluster time up to which it has all writes, in milliseconds.
    pub cluster_time: u64,
    /// It has the tombstones of so many milliseconds before that.
    pub tombstones_ms: u64,
    /// Its cluster. 0: its release has none.
    pub identity: Identity,
    /// That cluster's latest start from snapshots.
    pub resumption: Resumption,
    /// A later stamp than any in the snapshot that it has loaded.
    pub loaded_at: Stamp,
    /// Its side has failed over without this host.
    pub has_forgotten_me: bool,
}

impl Report<'_> {
    /// Whether it may own slots.
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Whether it runs the cluster, or is founding the cluster from its snapshot.
    pub fn is_in_cluster(&self) -> bool {
        self.is_ready() || self.wake == WakeState::Kept
    }

    /// Whether only gossip says that it runs. That may be from before a pause.
    pub fn may_have_stopped(&self) -> bool {
        self.is_running && self.lacked_lease
    }

    /// Whether its copies come from a cluster with a quorum.
    pub fn has_data(&self) -> bool {
        self.cluster_time > NEVER_JOINED
    }

    /// Whether it may have freed the tombstones of deletes that followed `cluster_time`.
    pub fn is_ahead_of(&self, cluster_time: u64) -> bool {
        self.cluster_time.saturating_sub(cluster_time) > self.tombstones_ms
    }
}

/// The facts of one round of gossip.
#[derive(Clone, Debug, Default)]
pub struct Round<'a> {
    /// This node.
    pub me: Report<'a>,
    /// The other members of the view, without clients.
    pub others: Vec<Report<'a>>,
    /// This node never owns slots.
    pub is_client: bool,
    /// How its search for the cluster stands.
    pub search: Search,
    /// What its snapshot or its previous node has recorded.
    pub saved: Saved,
    /// It knows an agreed voter set.
    pub has_set: bool,
    /// Its view has no quorum, and lacks a voter that has not left.
    pub is_cut_off: bool,
    /// A meeting has shown that its copies may bring back ended keys.
    pub is_behind: bool,
    /// It is behind, and its clock has stood still.
    pub has_lost_time: bool,
    /// A meeting has shown that it is one side of a failover, so the two merge by key.
    pub has_parted: bool,
    /// It holds the lease.
    pub holds_lease: bool,
    /// It has a snapshot, has reached a ready voter since, and has lost that one without a sign of its end.
    pub has_lost_ready_voter: bool,
    /// A quorum complains of it, or did so a moment ago.
    pub is_accused: bool,
    /// Another node has its node id, or a host of another protocol owns slots.
    pub is_refused: bool,
    /// It has not pulled all keys of the ready members, or of the leaving ones if none is ready.
    pub lacks_keys: bool,
    /// `ephpm_kv.replicas`
    pub replicas: usize,
    /// `ephpm_kv.two_host_failover`
    pub has_failover: bool,
    /// The time.
    pub now: Stamp,
}

impl Round<'_> {
    /// Whether it keeps those of its copies that a member has too. A paused neighbour would have the same wrong TTLs. And
    /// tombstones may be evicted faster than it can compare, so it keeps nothing the second time in a row.
    pub fn may_compare(&self) -> bool {
        !self.has_lost_time && self.me.has_data()
    }

    /// The member with which it can compare them.
    pub fn to_compare_with(&self) -> Option<&Report<'_>> {
        let members = self.others.iter().filter(|other| other.is_running && other.is_reachable && !other.is_stale);
        members.max_by_key(|other| other.cluster_time).filter(|_| self.may_compare())
    }

    pub(super) fn is_any_ready(&self) -> bool {
        self.others.iter().any(Report::is_ready)
    }

    pub(super) fn is_any_voter_here(&self) -> bool {
        self.me.is_voter || self.others.iter().any(|other| other.is_voter)
    }

    /// Whether another member has a snapshot.
    pub fn has_any_snapshot(&self) -> bool {
        self.others.iter().any(|other| other.wake.has_snapshot())
    }

    /// The number of the saved voters other than this host.
    pub fn saved_peers(&self) -> usize {
        self.saved.voters.iter().filter(|voter| *voter != self.me.node_id).count()
    }

    /// Whether a member has the cluster's keys, in its memory or from a snapshot.
    pub(super) fn has_source(&self) -> bool {
        self.is_any_ready() || self.has_any_snapshot()
    }

    pub(super) fn cluster_runs(&self) -> bool {
        self.others.iter().any(|other| other.is_running && other.sends_batches)
    }
}

/// How a node's search for its cluster stands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Search {
    /// It has met another member, or needs none.
    pub has_joined: bool,
    /// For so many gossip rounds the members have been the same.
    pub steady_rounds: u64,
    /// The part of the seeds that it hears.
    pub seeds_heard: SeedsHeard,
    /// A seed is silent.
    pub is_seed_silent: bool,
    /// All seeds are this node itself.
    pub seeds_are_me: bool,
    /// A seed is a name, which may lag behind the hosts.
    pub has_name: bool,
    /// Gossip knows of a ready member. It needs a few rounds to report that one live.
    pub is_greeted: bool,
}

/// What a host has recorded while it held the lease.
#[derive(Clone, Debug, Default)]
pub struct Saved {
    /// The node ids of the hosts that may have gone on after it.
    pub voters: BTreeSet<String>,
    /// It has all its own writes: it has stopped in order, or has dropped its copies while it ran.
    pub is_orderly: bool,
    /// When it last held the lease.
    pub leased_at: Stamp,
    /// The voter of its own side that has gone on after it, if it meets the other side of a failover.
    pub successor: Successor,
}

/// A host that has all the keys of another one's snapshot, and their later deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Successor {
    /// None is known.
    #[default]
    Unknown,
    /// It is not in the view, or has not joined.
    Missing,
    /// It runs or resumes the cluster.
    Present,
}

/// The facts of a claiming node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claims {
    /// Milliseconds since it began to claim.
    pub elapsed_ms: u64,
    /// Every slot is with its intended owner, and those answer.
    pub are_in_place: bool,
    /// It holds the lease.
    pub holds_lease: bool,
    /// It is a voter and no dead one awaits removal, or it is a client.
    pub has_its_vote: bool,
    /// It knows an agreed voter set.
    pub has_set: bool,
    /// Its view has a quorum.
    pub has_quorum: bool,
}

/// Why a node exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exit {
    /// Its host stops.
    #[default]
    Stop,
    /// The host's next node waits for it.
    Replacement,
}

/// The hosts that could take a node's keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Successors {
    /// Another member is ready.
    pub is_any_ready: bool,
    /// A new member needs this node's keys.
    pub is_any_joining: bool,
    /// A voter is out of the view.
    pub is_any_away: bool,
    /// One of the ready or new members is connected.
    pub is_any_connected: bool,
}

impl Successors {
    /// Whether waiting for one makes sense. Without a quorum, the missing voters may only be cut off for a moment.
    pub fn are_expected(self, has_lost_quorum: bool) -> bool {
        self.are_here() || has_lost_quorum && self.is_any_away
    }

    pub(super) fn are_here(self) -> bool {
        self.is_any_ready || self.is_any_joining
    }
}

/// The facts of a node that has been told to stop. Times are milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Leave {
    /// Why it stops.
    pub exit: Exit,
    /// `ephpm_kv.leave_timeout_ms`
    pub timeout_ms: u64,
    /// The time since the stop began.
    pub elapsed_ms: u64,
    /// The time since its current step began.
    pub in_step_ms: u64,
    /// The time until the deadline; zero after the deadline.
    pub time_left: Duration,
    /// It never owns slots.
    pub is_client: bool,
    /// Its host writes snapshots.
    pub has_snapshots: bool,
    /// Its store is not empty.
    pub has_keys: bool,
    /// A seed is a name, so a new pod may be about to appear.
    pub has_name: bool,
    /// Its view has a quorum.
    pub has_quorum: bool,
    /// It counts in its voter set.
    pub is_voter: bool,
    /// Its view shows it as leaving. Until then, the view counts it among the members that stay.
    pub is_seen_leaving: bool,
    /// The members that do not leave are a quorum.
    pub quorum_stays: bool,
    /// The hosts that could take its keys.
    pub successors: Successors,
    /// Its view has no other member.
    pub is_alone: bool,
    /// A ready member has announced no stop.
    pub any_stays: bool,
    /// No member runs, and a restarted one waits for this host's next snapshot.
    pub is_awaited: bool,
    /// A meeting has shown that its copies do not count. It serves no pull.
    pub is_behind: bool,
    /// Slots are not with their intended owners, or it is resending their keys.
    pub are_slots_moving: bool,
    /// It owns a slot, hands one over or claims one.
    pub has_slots: bool,
    /// It owns a slot or hands one over. The other hosts send it calls.
    pub holds_slots: bool,
    /// The last writes of some slot would end with it.
    pub would_abandon_slots: bool,
    /// Every slot has an owner that stays.
    pub others_own_all: bool,
    /// The owners have its shares and diverged writes.
    pub has_delivered: bool,
    /// A busy shard has changes that hinted handoff has not seen.
    pub has_stuck_changes: bool,
    /// A buffered increment waits, or the fate of a call is unknown.
    pub has_open_calls: bool,
    /// Its router is working on a call or on a buffered increment.
    pub has_running_calls: bool,
    /// The fate of a call is unknown.
    pub has_unresolved_calls: bool,
    /// The other members know every request that it has applied.
    pub is_acknowledged: bool,
    /// It has cast its last vote, and none of the members that stay has heard that.
    pub is_last_vote_unheard: bool,
}
