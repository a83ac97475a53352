//! Where an operation of a PHP thread runs, as the host's table says. No lock, no call.

use crate::ratelimit::Rule;
use crate::segment::table::{NodeState, Owner, Table};
use crate::store::WriteRole;

/// Where an operation runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In this thread; the flag says whether the answer is the cluster's.
    Here(WriteRole, bool),
    /// Wherever the node finds the owner.
    Node,
}

/// Where an operation on a key of `slot` runs at `now_ms`, on a host with a cluster.
#[inline]
pub fn route(table: &Table, slot: u16, now_ms: u64) -> Route {
    let (owner, term) = table.ownership(slot);
    match owner {
        owner if table.is_self(owner) => Route::Here(WriteRole::Owner { term }, table.holds_lease(now_ms)),
        Owner::Member(index) => {
            if table.member(index).takes_calls() && !table.node_is_silent(now_ms) {
                Route::Node
            } else {
                Route::Here(WriteRole::Degraded, false)
            }
        }
        // An owner is being established: the node waits for it. Before the cluster is joined there is none.
        Owner::Nobody | Owner::Frozen if table.state() == NodeState::Ready => Route::Node,
        Owner::Nobody | Owner::Frozen => Route::Here(WriteRole::Degraded, false),
    }
}

/// Index of the member that a thread may ask itself for keys of `slot`: their owner, if it can be reached and this host takes
/// part in the cluster.
pub fn direct_owner(table: &Table, slot: u16) -> Option<u16> {
    let Owner::Member(index) = table.owner(slot) else { return None };
    (table.state() == NodeState::Ready && table.member(index).takes_calls()).then_some(index)
}

/// Where a read runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRoute {
    /// In this thread: what is not here is not there. A placeholder's bytes are the node's to find.
    Here {
        /// Whether the answer is the cluster's.
        holds_lease: bool,
    },
    /// Wherever the node finds the key.
    Node,
}

/// Where a read of a key of `slot` runs at `now_ms`, on a host with a cluster.
#[inline]
pub fn route_read(table: &Table, slot: u16, now_ms: u64) -> ReadRoute {
    let (lease, silent) = (table.holds_lease(now_ms), table.node_is_silent(now_ms));
    let local = table.is_complete() || silent;
    match table.owner(slot) {
        owner if table.is_self(owner) => ReadRoute::Here { holds_lease: lease },
        Owner::Member(index) if local => ReadRoute::Here { holds_lease: lease && table.member(index).takes_calls() },
        Owner::Member(_) => ReadRoute::Node,
        Owner::Nobody | Owner::Frozen if local || table.state() != NodeState::Ready => {
            ReadRoute::Here { holds_lease: lease }
        }
        Owner::Nobody | Owner::Frozen => ReadRoute::Node,
    }
}

/// As whom this host counts in a slot that it owns. Whether it holds the lease is to be asked afterwards, of
/// [`still_holds_lease`]: where an increment is counted does not depend on it.
#[inline]
pub fn as_owner(table: &Table, slot: u16) -> Option<WriteRole> {
    table.own_term(slot).map(|term| WriteRole::Owner { term })
}

/// Whether the slot changed hands since an operation was placed with `role`.
pub fn has_moved(table: &Table, slot: u16, role: WriteRole) -> bool {
    let WriteRole::Owner { term } = role else { return false };
    table.own_term(slot) != Some(term)
}

/// Whether this host spoke for `slot` all the time since an operation was placed with `role`. If not, another owner's
/// state may win over what was changed here, or it has given out values that this one does not follow.
pub fn still_holds_lease(table: &Table, slot: u16, role: WriteRole, now_ms: u64) -> bool {
    !has_moved(table, slot, role) && table.holds_lease(now_ms)
}

/// As whom a set, delete or new expiry is made: an owner that does not hold the lease makes it as a change to be
/// replayed. (An increment needs nothing of that: its share counts whoever owns the key.)
pub fn role_of_write(role: WriteRole, holds_lease: bool) -> WriteRole {
    if holds_lease { role } else { WriteRole::Degraded }
}

/// As whom a hit on a rate limit is counted. Where hits add up that is as for an increment, else as for a set.
pub fn role_of_hit(rule: &Rule, role: WriteRole, holds_lease: bool) -> WriteRole {
    if rule.policy.adds_up() { role } else { role_of_write(role, holds_lease) }
}
