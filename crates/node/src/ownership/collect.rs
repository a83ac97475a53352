//! Collects the members' copies for a takeover, and keeps their fences up meanwhile. See
//! `docs/design/takeover.md`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::wire::message::{Request, Response};
use kv_store::record::Term;

use super::{CLAIM_TIMEOUT, Claims, Ownership};
use crate::lease::FENCE_MS;
use crate::replicator::Pulled;
use crate::slots::SlotSet;

/// Time between two requests to prolong the fences.
const PROLONG_EVERY: Duration = Duration::from_millis(250);

impl Ownership {
    /// Pulls the copies for a takeover. Returns whether this host now has those of a quorum. `None`: the
    /// caller must retry. It advances `fenced_ms`, the time since boot from which the members' fences run.
    pub(super) async fn collect_fenced(
        &self,
        view: &View,
        claims: &Claims,
        slots: &SlotSet,
        fenced_ms: &mut u64,
    ) -> Option<bool> {
        let can_tell = claims.unsynced.iter().filter(|node_id| self.peers.is_up(node_id));
        let members: Vec<String> = claims.answered.iter().chain(can_tell).cloned().collect();
        let mut heard = tokio::select! {
            biased;
            pulled = self.collect_copies(&members, slots) => pulled?,
            never = self.prolong_fences(view, &claims.answered, fenced_ms) => match never {},
        };
        // A member counts only if it agreed to the claim before the pull. Otherwise it could still confirm writes of
        // an owner that this node cannot see.
        heard.retain(|node_id| claims.has_agreed(node_id));
        let has_quorum = view.voters.is_quorum(|node_id| view.is_me(node_id) || heard.contains(node_id));
        let orphans = slots.minus(&claims.released);
        let has_had_owner = claims.term.max(self.peers.highest_term(&orphans)) != Term::NONE;
        if has_quorum && has_had_owner {
            self.flag_unwitnessed(view, &heard, &orphans).await;
        }
        // The members keep that promise only while their fences last.
        let is_in_time = self.peers.since_boot_ms() - *fenced_ms < FENCE_MS / 2;
        Some(has_quorum && is_in_time)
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
    async fn prolong_fences(&self, view: &View, agreed: &[String], fenced_ms: &mut u64) -> Infallible {
        let is_member = |node_id: &&String| view.member(node_id).is_some_and(|member| !member.info.client);
        loop {
            tokio::time::sleep(PROLONG_EVERY).await;
            let sent_ms = self.peers.since_boot_ms();
            let mut asked = tokio::task::JoinSet::new();
            for node_id in agreed.iter().filter(is_member) {
                let node_id = node_id.clone();
                let peers = self.peers.clone();
                asked.spawn(async move { peers.ask(&node_id, Request::Prolong, peers.patient(CLAIM_TIMEOUT)).await });
            }
            let all_have = asked.join_all().await.iter().all(|answer| matches!(answer, Ok(Response::Done)));
            // Other voters may have a quorum without these members.
            if all_have && self.peers.view().voters == view.voters {
                *fenced_ms = sent_ms;
            }
        }
    }
}
