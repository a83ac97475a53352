//! Holds the state of the node's life cycle. Only [`Node::step`] changes it.

use kv_net::cluster::GossipHandle;

use super::Node;
use crate::lifecycle::{self, Action, Copies, Facts, Stage, State, StopStep, WaitsFor};
use crate::ownership::term::{self, Occasion};
use crate::slots::SlotSet;

impl Node {
    /// Where the node stands.
    pub fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Whether the node is handing over its slots and shares, or has done so.
    pub fn is_leaving(&self) -> bool {
        self.state.lock().is_leaving()
    }

    /// Whether the node takes no more calls.
    pub fn is_closing(&self) -> bool {
        self.state.lock().has_reached(StopStep::Closing)
    }

    /// Takes one step. The caller must carry out the actions, and then publish the phase if it has changed.
    #[must_use]
    pub(crate) fn step(&self, facts: Facts<'_>) -> Vec<Action> {
        let mut state = self.state.lock();
        let (next, actions) = lifecycle::step(&state, facts);
        if next != *state {
            tracing::debug!(stage = ?next.stage, copies = ?next.copies, "new state");
            *state = next;
        }
        actions
    }

    /// Gives the phase to the membership and to gossip.
    pub(crate) async fn publish_phase(&self, gossip: &dyn GossipHandle) {
        let phase = self.state().phase();
        self.membership().set_phase(phase);
        gossip.set_phase(phase).await;
    }

    /// Whether this node's copies count, and await no verdict.
    pub(crate) fn has_rejoined(&self) -> bool {
        self.state().copies == Copies::Followed && !self.table().is_isolated()
    }

    /// Whether this node is about to drop its copies.
    pub(crate) fn is_returning(&self) -> bool {
        self.table().is_isolated() && !self.is_leaving()
    }

    /// Stops waiting for these voters, which are dead. An error means no change.
    pub fn forget(&self, node_ids: &[String]) -> Result<(), String> {
        // The hosts behind one cut leave the view one by one, so only their replies show a quorum.
        let is_heard = self.state().stage != Stage::Serving || self.hears_quorum();
        // The view of the peers follows only in the next round.
        let had_quorum = is_heard && self.membership().view(self.now_ms()).quorum;
        match self.state().stage {
            Stage::Waiting(WaitsFor::Newest(node_id)) => {
                Err(format!("{node_id:?} has the newest snapshot: call it there"))
            }
            Stage::Waiting(WaitsFor::Voters(missing)) => self.forget_saved(node_ids, &missing),
            _ => self.membership().forget(node_ids),
        }?;
        if !had_quorum {
            let floor = term::choose(Occasion::Failover, self.peers.highest_term(&SlotSet::all()));
            node_ids.iter().for_each(|node_id| self.absences.lock().note_rival(node_id, self.time(), floor));
            self.annex().note_failover(self.stamp());
        }
        Ok(())
    }

    /// The same for the voters of the host's snapshot.
    fn forget_saved(&self, node_ids: &[String], missing: &[String]) -> Result<(), String> {
        if let Some(node_id) = node_ids.iter().find(|node_id| !missing.contains(node_id)) {
            return Err(format!("{node_id:?} is not a voter; the missing voters are {missing:?}"));
        }
        let mut voters = self.annex().voters();
        voters.retain(|voter| !node_ids.contains(voter));
        voters.insert(self.me.node_id.clone());
        self.annex().set_voters(&voters);
        self.annex().met_ready.clear();
        self.position().forced.store(1, std::sync::atomic::Ordering::Relaxed);
        Ok(())
    }
}
