//! The rules of the lease: how long this node may hold it, whom it vouches for, and when a takeover may begin. See
//! `docs/design/claims.md`.
//!
//! This module does no I/O and reads no clock. Times are milliseconds since boot, which also pass during a suspend.

mod agreed;
mod hidden;

use std::collections::{BTreeMap, BTreeSet};

use kv_net::cluster::View;

/// Length of the lease. PHP threads can give authoritative answers this long after their node is gone.
pub const LEASE_MS: u64 = 1_000;

/// A node that left the view this long ago no longer holds the lease. The margin is needed because that node may notice
/// the partition a little later than its peers do.
const LEASE_OVER_MS: u64 = LEASE_MS + 250;

/// How long an owner stays fenced if the claimant does not announce its takeover.
pub const FENCE_MS: u64 = 3_000;

/// What a node knows about its own lease and those of the others.
#[derive(Debug, Default)]
pub struct Lease {
    /// The owners that may hold the lease, although the table names another.
    pub hidden: hidden::HiddenOwners,
    /// The claims whose announcement is still to come.
    pub agreed: agreed::AgreedClaims,
    /// By node id: the send time of the latest request whose reply vouched for this node.
    vouched: BTreeMap<String, u64>,
    /// By owner, its generation and claimant.
    fenced: BTreeMap<(String, u64, String), Fence>,
    /// By node id: when a member left the view.
    gone: BTreeMap<String, u64>,
    /// By node id and origin: since when a segment may hold the lease for slots that the table does not name.
    untraced: BTreeMap<(String, u64), u64>,
    own: Own,
    /// Grows when the lease is lost, so that replies from an earlier round of confirmation are ignored.
    round: u64,
    is_asking: bool,
    /// This node has cast its last vote.
    has_left: bool,
}

/// This node has told a claimant that an owner is gone.
#[derive(Clone, Copy, Debug)]
struct Fence {
    at_ms: u64,
    /// The connection of the claim. `None`: claims have come on several, and the last to arrive may be the earlier one.
    stream: Option<u64>,
}

impl Fence {
    fn lasts(self, now_ms: u64) -> bool {
        now_ms < self.at_ms + FENCE_MS
    }
}

/// The state of this node's own lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Own {
    #[default]
    Lost,
    /// Every member has confirmed this node's slots.
    Confirmed,
    Held,
}

/// What a node does about its own lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It takes or renews the lease.
    Hold,
    /// It asks the members to confirm its slots, and reports to [`Lease::confirm`] with this round.
    Ask(u64),
    /// It stays without the lease.
    Wait,
}

impl Lease {
    /// Applies a change of the view.
    pub fn set_view(&mut self, before: &View, view: &View, now_ms: u64) {
        self.gone.extend(before.without_clients().map(|member| (member.info.node_id.clone(), now_ms)));
        self.gone.retain(|node_id, at_ms| !view.has(node_id) && now_ms < *at_ms + LEASE_OVER_MS);
        self.untraced
            .retain(|(node_id, origin), at_ms| !view.has_segment(node_id, *origin) && now_ms < *at_ms + LEASE_OVER_MS);
        self.vouched
            .retain(|node_id, _| view.has(node_id) && view.generation_of(node_id) == before.generation_of(node_id));
    }

    /// Records that `node_id` vouched for this node in its reply to a request sent at `sent_ms`.
    pub fn note_vouch(&mut self, node_id: &str, sent_ms: u64) {
        let latest_ms = self.vouched.entry(node_id.to_owned()).or_default();
        *latest_ms = sent_ms.max(*latest_ms);
    }

    /// The send time of the latest request in whose reply `node_id` vouched for this node.
    pub fn vouched_ms(&self, node_id: &str) -> Option<u64> {
        self.vouched.get(node_id).copied()
    }

    /// For how much longer this node may hold the lease: until [`LEASE_MS`] after a quorum last vouched for it.
    /// Successors wait longer. So a node that the others cannot hear loses the lease before a takeover.
    pub fn left_ms(&self, view: &View, now_ms: u64) -> u64 {
        let vouched_ms = |node_id: &str| if view.is_me(node_id) { Some(now_ms) } else { self.vouched_ms(node_id) };
        let since_ms = view.voters.reached(vouched_ms).filter(|_| view.quorum);
        since_ms.map_or(0, |since_ms| (since_ms.min(now_ms) + LEASE_MS).saturating_sub(now_ms))
    }

    /// The milliseconds that [`Self::left_ms`] would give if any one other voter had to vouch.
    pub fn heard_left_ms(&self, view: &View, now_ms: u64) -> u64 {
        let vouched = self.vouched.iter().filter(|(node_id, _)| view.voters.counts(node_id));
        vouched.map(|(_, sent_ms)| (sent_ms + LEASE_MS).saturating_sub(now_ms)).max().unwrap_or(0)
    }

    /// Decides on this node's lease. `able`: it has joined and a quorum vouches. `held`: the lease has not run out.
    /// After a gap, the members must first confirm its slots, because another node may have taken them over.
    pub fn step(&mut self, able: bool, held: bool, has_slots: impl FnOnce() -> bool) -> Step {
        if !able || self.own == Own::Held && !held {
            self.lose();
        }
        if !able || self.own == Own::Lost && self.is_asking {
            Step::Wait
        } else if self.own == Own::Lost && has_slots() {
            self.is_asking = true;
            Step::Ask(self.round)
        } else {
            self.own = Own::Held;
            Step::Hold
        }
    }

    /// Ends a round of confirmation.
    pub fn confirm(&mut self, round: u64, all_agreed: bool) {
        self.is_asking = false;
        if all_agreed && round == self.round {
            self.own = Own::Confirmed;
        }
    }

    /// Makes the next lease wait for a confirmation.
    pub fn lose(&mut self) {
        (self.own, self.round) = (Own::Lost, self.round + 1);
    }

    /// Whether this node's replies may count towards the quorum of a node. They do if this generation of it is in the
    /// view, knows the voters, and is not fenced.
    pub fn vouches_for(&self, view: &View, node_id: &str, generation: u64, now_ms: u64) -> bool {
        let is_fence = |((owner, of, _), fence): (&(String, u64, String), &Fence)| {
            (owner.as_str(), *of) == (node_id, generation) && fence.lasts(now_ms)
        };
        view.generation_of(node_id) == Some(generation)
            && !self.has_left
            && !view.outdated.contains(node_id)
            && !self.fenced.iter().any(is_fence)
    }

    /// Stops vouching for all nodes. After its last vote, the others count no quorum that needs this node.
    pub fn stop_vouching(&mut self) {
        self.has_left = true;
    }

    /// Stops vouching for this generation of `owner`, because this node tells `claimant` that it is gone.
    pub fn fence(&mut self, owner: &str, generation: u64, claimant: &str, stream: u64, now_ms: u64) {
        let key = (owner.to_owned(), generation, claimant.to_owned());
        let before = self.fenced.get(&key).filter(|fence| fence.lasts(now_ms));
        let stream = before.is_none_or(|fence| fence.stream == Some(stream)).then_some(stream);
        self.fenced.insert(key, Fence { at_ms: now_ms, stream });
    }

    /// Lifts the fences of the claims on this connection. A claim on another one may be later, although it has come first.
    pub fn unclaim(&mut self, stream: u64) {
        self.fenced.retain(|_, fence| fence.stream != Some(stream));
    }

    /// Lets the last claim of `claimant` and its fences begin anew. Returns `false` if they have run out: this
    /// node may have vouched for the owner since.
    pub fn prolong(&mut self, claimant: &str, now_ms: u64) -> bool {
        let Some(agreed_ms) = self.agreed.prolong(claimant, now_ms) else { return false };
        for ((_, _, by), fence) in &mut self.fenced {
            if by == claimant && fence.at_ms == agreed_ms {
                fence.at_ms = now_ms;
            }
        }
        true
    }

    /// Lifts the fences that were set for `claimant`, which has announced its takeover.
    pub fn lift_fences(&mut self, claimant: &str, now_ms: u64) {
        self.fenced.retain(|(_, _, by), fence| by != claimant && fence.lasts(now_ms));
    }

    /// The members that have left the view so lately that this node must not claim their slots.
    pub fn just_gone(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        self.gone.iter().filter(move |(_, at_ms)| now_ms < *at_ms + LEASE_OVER_MS).map(|(node_id, _)| node_id.as_str())
    }

    /// The nodes that may hold the lease by this node's vouching: those in the view, and those that have just left it.
    pub fn possible_holders(&self, view: &View, now_ms: u64) -> BTreeSet<String> {
        let lately = self.gone.iter().filter(|(_, at_ms)| now_ms < *at_ms + LEASE_MS).map(|(node_id, _)| node_id);
        view.members.iter().map(|member| &member.info.node_id).chain(lately).cloned().collect()
    }

    /// Records that a segment may hold the lease, although the table gives it no slot. Either this host's previous node
    /// may have vouched for it, or its host has come back with another segment.
    pub fn lose_track_of(&mut self, node_id: String, origin: u64, now_ms: u64) {
        self.untraced.insert((node_id, origin), now_ms);
    }

    /// Whether a slot without an owner in the table may be taken. Otherwise its owner may still hold the lease.
    pub fn knows_all_holders(&self, now_ms: u64) -> bool {
        self.untraced.values().all(|at_ms| now_ms >= at_ms + LEASE_OVER_MS)
    }
}

#[cfg(test)]
mod tests;
