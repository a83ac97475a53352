//! Orders the hosts that start after a stop of the whole cluster. See `docs/design/snapshots.md`.
//!
//! web3 stops first. web1 and web2 grant a lock, and stop later. If web3 started first and went on alone, it would grant
//! the lock again. So the host with the newest snapshot waits for its voters, and the others wait for that host.

use kv_net::cluster::Voters;
use kv_store::segment::lineage::Resumption;
use kv_store::segment::position::WakeState;

use super::facts::{Report, Round};
use super::fork;
use super::state::{Copies, WaitsFor};

impl Round<'_> {
    /// The members whose cluster time compares with this host's. The rest merge their snapshots once it has resumed.
    pub(super) fn rivals(&self) -> impl Iterator<Item = &Report<'_>> {
        let merges_later = |other: &Report<'_>| {
            let is_of_earlier_run = !other.is_ready() && fork::precedes(other, &self.me, self.now);
            other.wake == WakeState::Merging || is_of_earlier_run
        };
        self.others.iter().filter(move |other| !(self.me.wake.has_snapshot() && merges_later(other)))
    }

    /// The member with the newest data, unless that is this host.
    pub(super) fn newest(&self) -> Option<&Report<'_>> {
        let newest = self.rivals().max_by_key(|other| (other.cluster_time, other.node_id))?;
        let is_newer = (newest.cluster_time, newest.node_id) > (self.me.cluster_time, self.me.node_id);
        is_newer.then_some(newest)
    }

    /// The hosts whose snapshots this node must wait for.
    pub(super) fn waits_for(&self, copies: Copies) -> Option<WaitsFor> {
        let if_undecided =
            |other: &Report<'_>| (other.wake == WakeState::Waiting).then(|| WaitsFor::Newest(other.node_id.to_owned()));
        if copies == Copies::Loaded
            && let Some(resumer) = self.to_merge_into()
        {
            return if_undecided(resumer);
        }
        if self.cluster_runs() || self.is_client {
            return None;
        }
        match (self.newest(), copies) {
            (None, Copies::Loaded) => self.missing_voters(),
            // The hosts for which it has dropped its copies have stopped. An empty cluster would make them drop theirs.
            (_, Copies::Dropped) if !self.has_source() => self.missing_voters(),
            (newest, _) => newest.and_then(if_undecided),
        }
    }

    /// The voters of the snapshot that are not back. `None`: enough are.
    pub(super) fn missing_voters(&self) -> Option<WaitsFor> {
        let voters = &self.saved.voters;
        let is_me = |voter: &str| voter == self.me.node_id;
        let report = |voter: &str| self.others.iter().find(|other| other.node_id == voter && other.is_reachable);
        let has_data = |voter: &str| is_me(voter) || report(voter).is_some_and(Report::has_data);
        let is_quorum = if self.saved.is_orderly {
            voters.iter().cloned().collect::<Voters>().is_quorum(has_data)
        } else {
            // After a crash, the other half may have confirmed writes that the snapshots of this half lack.
            2 * voters.iter().filter(|voter| has_data(voter)).count() > voters.len()
        };
        let is_missing = |voter: &&String| !is_me(voter) && report(voter).is_none();
        let missing: Vec<String> = voters.iter().filter(is_missing).cloned().collect();
        // A large value is only on its owner and its replicas.
        let has_all_keys = is_quorum && missing.len() <= self.replicas;
        (!has_all_keys && !missing.is_empty()).then_some(WaitsFor::Voters(missing))
    }
}

/// The resumption of the members that run the cluster or are founding it.
pub fn resumption_of<'a>(others: impl IntoIterator<Item = &'a Report<'a>>) -> Option<Resumption> {
    let sources = others.into_iter().filter(|other| other.is_in_cluster());
    sources.map(|other| other.resumption).max_by_key(Resumption::rank)
}
