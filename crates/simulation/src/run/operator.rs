//! Does what OPERATIONS.md asks of an operator when a majority is gone for good.

use kv_store::segment::position::WakeState;

use super::Run;

impl Run {
    /// Calls `forget` if the voters that run are no quorum. Call it only when all hosts that will return have done so.
    pub(super) fn forget_a_lost_quorum(&mut self) {
        if self.forget_snapshots() || self.forget_voters() {
            self.tell(|| "an operator has called forget".to_owned());
            self.forgot_at = Some(self.now);
        }
    }

    pub(super) fn runs(&self, node_id: &str) -> bool {
        self.running().any(|(host, ..)| host.node_id == node_id)
    }

    /// Hosts that have all left in order must not need an operator.
    pub(super) fn has_any_failed(&self) -> bool {
        self.chronicle.ends.iter().any(|end| !end.is_orderly)
    }

    fn may_forget(&self, missing: &[String]) -> bool {
        !missing.is_empty() && !missing.iter().any(|node_id| self.runs(node_id))
    }

    fn forget_voters(&self) -> bool {
        let nodes = self.members().map(|(.., process)| &process.node);
        let Some(node) = nodes.max_by_key(|node| node.membership.lock().vote().number) else { return false };
        let missing = node.membership.lock().missing();
        let has_quorum = node.peers.view().voters.is_quorum(|node_id| self.runs(node_id));
        !has_quorum && self.has_any_failed() && self.may_forget(&missing) && node.forget(&missing).is_ok()
    }

    /// A host with a snapshot names the voters that it waits for. After a stop of all hosts, it needs a majority of them.
    fn forget_snapshots(&self) -> bool {
        if !self.has_any_failed() && self.chronicle.stopped_at.is_none() {
            return false;
        }
        if self.members().any(|(_, machine, _)| machine.holds_lease_at(self.now)) {
            return false;
        }
        self.members().any(|(_, machine, process)| {
            let annex = machine.segment.annex();
            let missing: Vec<String> = annex.voters().into_iter().filter(|voter| !self.runs(voter)).collect();
            annex.position.wake() != WakeState::Awake
                && machine.segment.table().reason.get().contains("may have newer data")
                && self.may_forget(&missing)
                && process.node.forget(&missing).is_ok()
        })
    }
}
