//! Tells another host what this one knows of the keys of its copies.

use std::sync::atomic::Ordering::Relaxed;

use kv_net::wire::message::{Finding, Response};
use kv_store::error::Refusal;
use kv_store::record::{KeyState, State};
use kv_store::store::{Worth, worth_of};

use super::ties::Ties;
use crate::replicator::Replicator;

/// After the question of a late host, it counts as behind for so many milliseconds.
const BEHIND_FOR_MS: u64 = 1_000;

impl Replicator {
    /// Serves [`kv_net::wire::message::Request::Check`]. A busy or damaged store gives an error.
    pub fn answer_check(&self, copies: &[KeyState], is_late: bool) -> Response {
        if is_late {
            let until_ms = self.peers.since_boot_ms() + BEHIND_FOR_MS;
            self.unfollowed.peer_is_late_until_ms.store(until_ms, Relaxed);
        }
        if !self.is_in_cluster() {
            return Response::Checked(vec![Finding::NoOwner; copies.len()]);
        }
        let ties = self.ties();
        let findings: Result<Vec<Finding>, Refusal> = copies.iter().map(|copy| self.find(copy, &ties)).collect();
        findings.map_or_else(Response::from, Response::Checked)
    }

    /// Whether a peer takes so long over its copies that it needs older tombstones than usual.
    pub(in crate::replicator) fn is_any_check_late(&self) -> bool {
        self.peers.since_boot_ms() < self.unfollowed.peer_is_late_until_ms.load(Relaxed)
    }

    fn find(&self, copy: &KeyState, ties: &Ties) -> Result<Finding, Refusal> {
        let key = copy.key.as_key();
        let slot = key.slot();
        let is_owner = self.peers.table().holds(slot);
        let lacks_lease = is_owner && !self.store.holds_lease();
        if lacks_lease || !ties.followed.contains(slot) {
            return Ok(if ties.reachable.contains(slot) { Finding::AskOwner } else { Finding::NoOwner });
        }
        let Some(current) = self.store.state_up_to(key, 0)? else {
            let owner_has_had_it = copy.state.term == self.peers.table().term(slot);
            let may_have_evicted_delete = self.store.forgotten_delete() > copy.state.stamp;
            return Ok(match (owner_has_had_it, may_have_evicted_delete) {
                // A replica may have evicted its copy of a key that lives.
                (true, true) if self.peers.table().copies_dropped() == 0 => Finding::Ended,
                // The key may be on its way to this replica.
                _ if !is_owner => Finding::AskOwner,
                (false, false) => Finding::Lacks,
                _ => Finding::Ended,
            });
        };
        Ok(match compare(copy, &current, self.store.origin()) {
            Finding::Has if self.store.lacks_bytes(key)? => Finding::HasPart,
            Finding::Lacks if !is_owner => Finding::AskOwner,
            finding => finding,
        })
    }
}

/// The finding of an owner that has `current` with its bytes, in the segment `holder`.
fn compare(copy: &KeyState, current: &State, holder: u64) -> Finding {
    if current.diverged.is_some() {
        return Finding::HasPart;
    }
    match worth_of(copy, current, holder) {
        Worth::Contained => Finding::Has,
        Worth::Ended => Finding::Ended,
        Worth::Ahead => Finding::Lacks,
    }
}
