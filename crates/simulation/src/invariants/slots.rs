//! The invariants of owners, terms, leases and voters. They are checked for the slots of the run's keys.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use kv_net::cluster::VoterSet;
use kv_node::internals::{LEASE_MS, Node};
use kv_node::lifecycle::StopStep;
use kv_store::record::Term;

use super::super::network::HostIndex;
use super::super::run::Run;
use super::{Broken, Invariant};
use crate::exceptions::Exception;

/// An owner that holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authority {
    pub place: HostIndex,
    pub origin: u64,
    pub term: Term,
}

/// The slot of a key has a new authority.
pub struct Moved {
    pub key: usize,
    /// The previous authority has held its lease until now.
    pub is_handover: bool,
}

/// The time in which a segment was the authority of a slot without a break.
#[derive(Clone, Copy, Debug)]
pub struct Reign {
    pub origin: u64,
    pub from: u64,
    pub until: u64,
}

#[derive(Default)]
pub struct Slots {
    /// By key: all authorities of its slot so far.
    reigns: Vec<Vec<Reign>>,
    /// When the lease of a segment ran out, with its origin.
    pub lapses: Vec<(u64, u64)>,
    /// By host: the origin of its segment while that holds the lease.
    holders: Vec<Option<u64>>,
    /// By key: the authority of its slot at this moment.
    pub now: Vec<Option<Authority>>,
    /// By key: the latest authority, and whether it has held its lease since.
    last: Vec<Option<(Authority, bool)>>,
    /// By host: the end of its lease, on its own clock.
    leases: Vec<u64>,
    /// By key: the first two authorities of its slot. They are read again when a lease or a table has changed.
    authorities: Vec<[Option<Authority>; 2]>,
    read_from: Vec<TableVersion>,
    /// By host: the latest voter set of its node.
    sets: BTreeMap<HostIndex, (u64, VoterSet)>,
    /// The sets that some node has followed with a later one.
    former_sets: Vec<(u64, VoterSet)>,
}

/// The state of a table whose host holds the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TableVersion {
    origin: u64,
    self_index: Option<u16>,
    owners: u32,
}

impl Slots {
    pub fn check(&mut self, run: &Run, broken: &mut Broken) -> Vec<Moved> {
        self.note_lapses(run);
        self.reigns.resize(run.workload.keys.len(), Vec::new());
        self.now.resize(run.workload.keys.len(), None);
        self.last.resize(run.workload.keys.len(), None);
        self.leases.resize(run.hosts.len(), 0);
        self.lease_has_quorum(run, broken);
        self.one_voter_set(run, broken);
        self.read_authorities(run);
        let mut moved = Vec::new();
        for (key, slot) in run.workload.keys.iter().map(|key| key.slot).enumerate() {
            let [first, second] = self.authorities[key];
            let before = std::mem::replace(&mut self.now[key], first);
            if let Some((last, has_lease)) = &mut self.last[key] {
                *has_lease &= self.read_from.iter().any(|table| table.origin == last.origin);
            }
            let Some(owner) = self.now[key] else { continue };
            let previous = self.reigns[key].last().copied();
            match self.reigns[key].last_mut() {
                Some(reign) if before == Some(owner) => reign.until = run.now(),
                _ => self.reigns[key].push(Reign { origin: owner.origin, from: run.now(), until: run.now() }),
            }
            if let Some(other) = second {
                broken.note_unless(
                    second_cluster(run),
                    run,
                    Invariant::OneOwner,
                    format_args!("slot {slot} has {owner:x?} and {other:x?}"),
                );
                continue;
            }
            let last = self.last[key].replace((owner, true));
            if last.is_some_and(|(last, _)| last == owner) {
                continue;
            }
            if let Some((last, _)) = last.filter(|(last, _)| owner.term <= last.term) {
                let exception = previous.and_then(|reign| term_is_lost(run, reign));
                broken.note_unless(
                    exception,
                    run,
                    Invariant::TermsGrow,
                    format!("in slot {slot}, {owner:x?} follows {last:x?}"),
                );
            }
            moved.push(Moved { key, is_handover: last.is_some_and(|(_, has_lease)| has_lease) });
        }
        moved
    }

    fn read_authorities(&mut self, run: &Run) {
        // The lease is a time in the segment. It holds while the node is dead or the host is paused.
        let machines = run.hosts.iter().filter_map(|host| Some((host.place, host.machine.as_ref()?)));
        let holders = machines.filter(|(_, it)| it.holds_lease_at(run.now())).map(|(place, it)| (place, &it.segment));
        let versions = holders.clone().map(|(_, segment)| TableVersion {
            origin: segment.origin(),
            self_index: segment.table().self_index(),
            owners: segment.table().owners_version(),
        });
        if versions.clone().eq(self.read_from.iter().copied()) && self.authorities.len() == run.workload.keys.len() {
            return;
        }
        self.read_from = versions.collect();
        let authorities_of = |slot| {
            let mut owners = holders.clone().filter_map(|(place, segment)| {
                Some(Authority { place, origin: segment.origin(), term: segment.table().own_term(slot)? })
            });
            [owners.next(), owners.next()]
        };
        self.authorities = run.workload.keys.iter().map(|key| authorities_of(key.slot)).collect();
    }

    /// The origins of the authorities of `key` between two times. A call runs a step after the check that saw its owner.
    pub fn owners(&self, key: usize, from: u64, until: u64) -> impl Iterator<Item = u64> {
        let reigns = self.reigns[key].iter().filter(move |reign| reign.from <= until && from <= reign.until + 2);
        reigns.map(|reign| reign.origin)
    }

    fn note_lapses(&mut self, run: &Run) {
        self.holders.resize(run.hosts.len(), None);
        for (host, holder) in run.hosts.iter().zip(&mut self.holders) {
            let Some(machine) = &host.machine else { continue };
            let origin = machine.segment.origin();
            if machine.holds_lease_at(run.now()) {
                *holder = Some(origin);
            } else if holder.take() == Some(origin) {
                self.lapses.push((run.now(), origin));
            }
        }
    }

    /// Compares each renewal of a lease with the replies that the network has delivered.
    fn lease_has_quorum(&mut self, run: &Run, broken: &mut Broken) {
        for (host, machine, process) in run.running() {
            let until = machine.segment.table().lease_until_ms.load(Ordering::Acquire);
            if until <= std::mem::replace(&mut self.leases[host.place], until) || !machine.holds_lease_at(run.now()) {
                continue;
            }
            let begin = (run.now() + until).saturating_sub(machine.clock_at(run.now()) + LEASE_MS);
            let has_replied = |node_id: &str| {
                let voter = run.hosts.iter().find(|voter| voter.node_id == node_id);
                voter.is_some_and(|voter| voter.place == host.place || run.heard_at(host.place, voter.place) >= begin)
            };
            let view = process.node.peers.view();
            if !view.voters.is_quorum(has_replied) {
                let what = format!("n{} has a lease from {begin} on, without {:?}", host.place, view.voters);
                broken.note(run, Invariant::LeaseHasQuorum, what);
            }
        }
    }

    fn one_voter_set(&mut self, run: &Run, broken: &mut Broken) {
        let set_of = |node: &Node| {
            let membership = node.membership.lock();
            (membership.vote().number, membership.vote().voters.clone())
        };
        for (host, _, process) in run.running() {
            let set = set_of(&process.node);
            let number = set.0;
            self.former_sets.extend(self.sets.insert(host.place, set).filter(|(before, _)| *before < number));
        }
        // When all voters have cast their last vote, new hosts found a set while the old nodes still say goodbye.
        // A leaving node gets no lease any more if it was only proposed as a voter, or has missed a later set.
        let may_vote = |node: &Node| {
            let is_counted = || node.membership.lock().vote().voters.contains(&node.peers.view().me().info.voter());
            !node.is_leaving()
                || !node.state().has_reached(StopStep::Ended)
                    && is_counted()
                    && (node.holds_lease() || !self.former_sets.contains(&set_of(node)))
        };
        let nodes: Vec<_> = run
            .running()
            .filter(|(host, _, process)| !host.client && may_vote(&process.node))
            .map(|(.., process)| process.node.membership.lock())
            .collect();
        for (at, membership) in nodes.iter().enumerate() {
            let vote = membership.vote();
            let twin = nodes[..at].iter().rfind(|other| vote.number != 0 && other.vote().number == vote.number);
            if let Some(other) = twin
                && other.vote().voters != vote.voters
            {
                let what = format_args!("set {} is {:?} and {:?}", vote.number, vote.voters, other.vote().voters);
                broken.note_unless(second_cluster(run), run, Invariant::OneVoterSet, what);
            }
        }
    }
}

/// A scene knows that its hosts find each other in time, so it gets no exception.
fn second_cluster(run: &Run) -> Option<Exception> {
    run.chronicle.second_cluster(run.now()).filter(|_| run.is_mixed)
}

/// The exception for an authority that does not know the term of `reign`.
fn term_is_lost(run: &Run, reign: Reign) -> Option<Exception> {
    let stopped_at = run.chronicle.stopped_at.filter(|_| run.awaits_end_of_stopped_cluster());
    if run.wiped_at.max(stopped_at).is_some_and(|at| at >= reign.from) {
        return Some(Exception::AllDied);
    }
    // A quorum has each term, also above `copy_all_max`.
    run.quorum_died(reign.from, reign.from).filter(|_| run.is_mixed).or(second_cluster(run))
}
