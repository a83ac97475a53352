//! Collects the members' copies for a takeover, and keeps their fences up meanwhile. See
//! `docs/design/takeover.md`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use kv_net::wire::message::{Request, Response};
use kv_store::record::Term;

use super::decide::Claim;
use super::{ASK_TIMEOUT, Ownership, Tenure};
use crate::lease::FENCE_MS;
use crate::replicator::Pulled;
use crate::slots::SlotSet;

/// Time between two requests to prolong the fences.
const PROLONG_EVERY: Duration = Duration::from_millis(250);

impl Ownership {
    /// Pulls the copies for a takeover. The tenure is sure if this host now has the copies of a quorum. `None`: the caller
    /// must retry. It advances `fenced_ms`, the time since boot from which the members' fences run.
    pub(super) async fn collect_fenced(&self, claim: &Claim, slots: &SlotSet, fenced_ms: &mut u64) -> Option<Tenure> {
        let can_tell = claim.unsynced.iter().filter(|node_id| self.peers.is_up(node_id));
        let members: Vec<String> = claim.agreed.iter().chain(can_tell).cloned().collect();
        let mut heard = tokio::select! {
            biased;
            pulled = self.collect_copies(&members, slots) => pulled?,
            never = self.prolong_fences(claim, fenced_ms) => match never {},
        };
        // A member counts only if it agreed to the claim before the pull. Otherwise it could still confirm writes of
        // an owner that this node cannot see.
        heard.retain(|node_id| claim.has_agreed(node_id));
        let has_quorum = claim.view.has_quorum_with(|node_id| heard.contains(node_id));
        let orphans = slots.minus(&claim.released);
        let has_had_owner = claim.term.max(self.peers.highest_term(&orphans)) != Term::NONE;
        if has_quorum && has_had_owner {
            self.flag_unwitnessed(&claim.view, &heard, &orphans).await;
        }
        // The members confirm no such write only while their fences last.
        let is_in_time = self.peers.since_boot_ms() - *fenced_ms < FENCE_MS / 2;
        Some(if has_quorum && is_in_time { Tenure::Sure } else { Tenure::Provisional })
    }

    /// Pulls the slots' copies from `members`. Returns the members whose pull finished. `None`: the pull from a
    /// connected member was interrupted or did not fit, and the caller must retry.
    pub(super) async fn collect_copies(&self, members: &[String], slots: &SlotSet) -> Option<BTreeSet<String>> {
        let mut finished = BTreeSet::new();
        for (node_id, pulled) in self.replicator.pull_differences(members, slots).await {
            match pulled {
                Pulled::All => _ = finished.insert(node_id),
                Pulled::NoRoom => return None,
                Pulled::Interrupted if self.peers.is_up(&node_id) => return None,
                Pulled::Interrupted => {}
            }
        }
        Some(finished)
    }

    /// Without this, a slow pull would make the takeover provisional, and degrade all keys of this host.
    async fn prolong_fences(&self, claim: &Claim, fenced_ms: &mut u64) -> Infallible {
        let is_member = |node_id: &&String| claim.view.member(node_id).is_some_and(|member| !member.info.client);
        loop {
            tokio::time::sleep(PROLONG_EVERY).await;
            let sent_ms = self.peers.since_boot_ms();
            let mut asked = self.peers.asking();
            for node_id in claim.agreed.iter().filter(is_member) {
                asked.ask(node_id, Request::Prolong, self.peers.patient(ASK_TIMEOUT));
            }
            let all_have = asked.all().await.iter().all(|(_, reply)| *reply == Ok(Response::Done));
            // Other voters may have a quorum without these members.
            if all_have && self.peers.view().voters == claim.view.voters {
                *fenced_ms = sent_ms;
            }
        }
    }
}
