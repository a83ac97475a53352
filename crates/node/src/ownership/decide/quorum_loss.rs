//! Notices when a quorum of the voters has ended. It may have used terms that no survivor knows.

use kv_net::cluster::{View, Voters};

/// What this node remembers of its last view.
#[derive(Default)]
pub(super) struct QuorumLoss {
    /// `None`: no view has had voters yet. When all voters have been replaced, the set is empty again.
    voters: Option<Voters>,
    /// This node was one of them, and had no quorum.
    was_stranded: bool,
}

impl QuorumLoss {
    /// Takes the next view. Returns whether a quorum was lost since the last one.
    pub(super) fn happens_with(&mut self, view: &View) -> bool {
        let can_have_quorum = |voters: &Voters| voters.is_quorum(|_| true);
        let has_voters = !view.voters.names().is_empty();
        let is_lost = match &self.voters {
            None => has_voters && !can_have_quorum(&view.voters),
            Some(last) if !can_have_quorum(last) => false,
            // One view can bring both the end of a set and the next set, so the last set is judged too.
            Some(last) => {
                !can_have_quorum(&view.voters)
                    || is_replaced(last, view)
                    || self.was_stranded && is_forgotten(last, view)
            }
        };
        if self.voters.is_some() || has_voters {
            self.voters = Some(view.voters.clone());
        }
        self.was_stranded = !view.quorum && view.voters.any(|voter| view.is_me(voter));
        is_lost
    }
}

/// Whether so many of `voters` have come back empty that the rest are no quorum.
fn is_replaced(voters: &Voters, view: &View) -> bool {
    let remains =
        |node_id: &str| view.member(node_id).is_none_or(|member| voters.all().any(|it| it == member.info.voter()));
    !voters.is_quorum(remains)
}

/// Whether `view` has a quorum only because so many of `voters` have left, or were forgotten.
fn is_forgotten(voters: &Voters, view: &View) -> bool {
    let stays =
        |node_id: &str| view.voters.counts(node_id) && view.member(node_id).is_some_and(|it| !it.phase.leaves());
    view.quorum && !voters.is_quorum(stays)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{gossip, view};

    /// Whether a quorum of `abc` is lost with a view in which the nodes `restarted` have come back empty.
    fn is_lost(restarted: &str, next_voters: &str) -> bool {
        let mut loss = QuorumLoss::default();
        assert!(!loss.happens_with(&view("abc", &gossip("bc"))));
        let mut next = gossip("bcde");
        next.peers.iter_mut().filter(|it| restarted.contains(&it.info.node_id)).for_each(|it| it.info.voter_id += 1);
        loss.happens_with(&view(next_voters, &next))
    }

    #[test]
    fn a_quorum_is_lost_whether_or_not_the_next_set_comes_in_the_same_view() {
        for next_voters in ["abc", "ade"] {
            assert!(is_lost("bc", next_voters), "{next_voters}");
            assert!(!is_lost("b", next_voters), "{next_voters}");
        }
    }
}
