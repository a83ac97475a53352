//! Ejects this member while a quorum complains of it: it owns no slots then, and calls the others as a client does.
//! See `docs/design/membership.md`.
//!
//! The decisions do no I/O and read no clock. Times are milliseconds.

use kv_net::cluster::{GossipState, Member, NodeInfo, Phase, View};

use super::gossip_numbers::{COMPLAINS_OF, number_of};

/// An ejected member returns when it has had no complaints for this long. The time doubles with each further ejection.
const FIRST_WAIT_MS: u64 = 2_000;

/// The longest such wait. A member that has not been ejected for this long begins with the first wait again.
const LONGEST_WAIT_MS: u64 = 256_000;

/// How long an ejected member offers its slots in a handover. Then it releases them, and the others take them over.
const HANDOVER_MS: u64 = 1_000;

/// Up to four members, as one number for gossip. Each is a hash of 16 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Named(pub u64);

impl Named {
    pub(super) fn of<'a>(members: impl Iterator<Item = &'a NodeInfo>) -> Self {
        Self(members.take(4).fold(0, |all, member| all << 16 | Self::hash(member)))
    }

    pub(super) fn contains(self, member: &NodeInfo) -> bool {
        (0..4).any(|at| self.0 >> (16 * at) & 0xffff == Self::hash(member))
    }

    fn hash(member: &NodeInfo) -> u64 {
        (member.origin % 0xffff) + 1
    }
}

/// The node ids of the members that eject this one; empty if they are too few. `own`: this node's complaints.
pub(super) fn accusers(view: &View, gossip_state: &GossipState, own: Named) -> Vec<String> {
    let complaints = |member: &Member| match member.is_me {
        true => own,
        false => Named(number_of(gossip_state, view, &member.info.node_id, COMPLAINS_OF).unwrap_or(0)),
    };
    let ready = view.members.iter().filter(|member| member.phase == Phase::Ready && !member.info.client);
    let ready: Vec<(&NodeInfo, Named)> = ready.map(|member| (&member.info, complaints(member))).collect();
    // One complaint does not show which end of the link is at fault.
    let are_enough = |nodes: &[&NodeInfo]| {
        nodes.len() > 1 && view.voters.is_quorum(|voter| nodes.iter().any(|node| node.node_id == voter))
    };
    let against = |accused: &NodeInfo| -> Vec<&NodeInfo> {
        ready.iter().filter(|(_, named)| named.contains(accused)).map(|(node, _)| *node).collect()
    };
    // If all members are slow, moving the slots helps nobody.
    let mut nodes = against(&view.me().info);
    nodes.retain(|node| !are_enough(&against(node)));
    nodes.iter().filter(|_| are_enough(&nodes)).map(|node| node.node_id.clone()).collect()
}

/// Whether this member is ejected.
#[derive(Debug, Default)]
pub(super) struct Ejection {
    since_ms: Option<u64>,
    accused_ms: u64,
    wait_ms: u64,
}

/// A change of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Ejected,
    Returns,
}

impl Ejection {
    /// `is_needed`: no other member can own the slots.
    pub(super) fn step(&mut self, is_accused: bool, is_needed: bool, now_ms: u64) -> Option<Change> {
        let quiet_ms = now_ms - self.accused_ms;
        if is_accused {
            self.accused_ms = now_ms;
        }
        match self.since_ms {
            None if is_accused => {
                let last_wait_ms = if quiet_ms > self.wait_ms + LONGEST_WAIT_MS { 0 } else { self.wait_ms };
                (self.since_ms, self.wait_ms) =
                    (Some(now_ms), (2 * last_wait_ms).clamp(FIRST_WAIT_MS, LONGEST_WAIT_MS));
                Some(Change::Ejected)
            }
            Some(_) if !is_accused && (is_needed || quiet_ms >= self.wait_ms) => {
                self.since_ms = None;
                Some(Change::Returns)
            }
            None | Some(_) => None,
        }
    }

    pub(super) fn is_ejected(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Whether the time for a handover is over.
    pub(super) fn must_release(&self, now_ms: u64) -> bool {
        self.since_ms.is_some_and(|since_ms| now_ms >= since_ms + HANDOVER_MS)
    }
}

#[cfg(test)]
mod tests;
