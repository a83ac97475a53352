//! Decides from the host's table where a PHP thread's operation runs, without a lock or a call.

use kv_net::wire::message::Call;
use kv_store::ratelimit::Rule;
use kv_store::record::Key;
use kv_store::segment::table::{NodeState, Owner, Table};
use kv_store::store::{Store, WriteRole};

/// Where an operation runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In this thread. The flag is `true` if the host is the owner and holds the lease; otherwise the reply is
    /// degraded.
    Here(WriteRole, bool),
    /// At the owner, through the node.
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
        // The slot is moving, and the node waits for its owner. Before the host has joined, there is no owner.
        Owner::Nobody | Owner::Frozen if table.state() == NodeState::Ready => Route::Node,
        Owner::Nobody | Owner::Frozen => Route::Here(WriteRole::Degraded, false),
    }
}

/// Like [`route`], but an open circuit breaker does not stop a call that waits for a slow owner. The node refuses that
/// call at once if it has no connection.
pub fn route_call(table: &Table, call: &Call, now_ms: u64) -> Route {
    let slot = call.key.slot();
    let is_present = table.is_present(table.owner(slot));
    match route(table, slot, now_ms) {
        Route::Here(WriteRole::Degraded, _)
            if call.waits_for_slow_owner() && is_present && !table.node_is_silent(now_ms) =>
        {
            Route::Node
        }
        route => route,
    }
}

/// Whether a fresh read of `key` on this `route` goes through the node. A host that has just become the owner may still
/// have an amount in its buffer.
#[inline]
pub fn needs_node(store: &Store, key: Key<'_>, route: Route) -> bool {
    match route {
        Route::Here(_, holds_lease) => holds_lease && store.is_buffered(key),
        Route::Node => true,
    }
}

/// Index of the owner of `slot`, if a thread may call it directly: the owner is reachable and this host is ready.
pub fn direct_owner(table: &Table, slot: u16) -> Option<u16> {
    table
        .other(table.owner(slot))
        .filter(|index| table.state() == NodeState::Ready && table.member(*index).takes_calls())
}

/// Where a read runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRoute {
    /// In this thread. A local miss means that the key does not exist. The node fetches the bytes of a placeholder.
    Here {
        /// If `false`, the reply is degraded.
        holds_lease: bool,
    },
    /// Through the node.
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

/// This host's write role if it owns `slot`. The lease does not affect where an increment is counted, so the caller
/// checks [`still_holds_lease`] afterwards.
#[inline]
pub fn as_owner(table: &Table, slot: u16) -> Option<WriteRole> {
    table.own_term(slot).map(|term| WriteRole::Owner { term })
}

/// Whether the slot's owner or term has changed since an operation was routed with `role`.
#[inline]
pub fn has_moved(table: &Table, slot: u16, role: WriteRole) -> bool {
    let WriteRole::Owner { term } = role else { return false };
    table.own_term(slot) != Some(term)
}

/// Whether this host holds the lease, and `slot` has not moved since an operation was routed with `role`. If not,
/// another owner's state may win over the change, or that owner may have returned values that this host has not seen.
#[inline(always)]
pub fn still_holds_lease(table: &Table, slot: u16, role: WriteRole, now_ms: u64) -> bool {
    !has_moved(table, slot, role) && table.holds_lease(now_ms)
}

/// The role for a set, delete or new expiry. An owner without the lease makes a diverged write. (An increment does not
/// need this: its share counts under any owner.)
pub fn role_of_write(role: WriteRole, holds_lease: bool) -> WriteRole {
    if holds_lease { role } else { WriteRole::Degraded }
}

/// The role for a hit on a rate limit: as for an increment if the policy's hits add up, otherwise as for a set.
pub fn role_of_hit(rule: &Rule, role: WriteRole, holds_lease: bool) -> WriteRole {
    if rule.policy.adds_up() { role } else { role_of_write(role, holds_lease) }
}
