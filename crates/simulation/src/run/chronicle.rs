//! Records when the cluster was settled, and which hosts ended in between. That decides which exceptions apply.
//!
//! The cluster is *settled* when no fault is in force and every host has its copies. Hosts end *together* if it has
//! not settled between their ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kv_net::cluster::{Phase, Voter, Voters};
use kv_node::internals::Node;
use kv_node::lifecycle::StopStep;
use kv_store::segment::table::NodeState;

use super::Run;
use super::flags::Flags;
use crate::check::excuses::LAG_MS;
use crate::exceptions::Exception;
use crate::history::{How, Record};
use crate::keepers::Members;
use crate::network::HostIndex;

/// Time between two looks at the cluster, in milliseconds.
const LOOK_MS: u64 = 50;

/// The cluster must look settled for so many milliseconds, so that what was under way has arrived.
const SETTLED_AFTER_MS: u64 = 300;

/// A node has heard of a host that started so many milliseconds before: two rounds of gossip.
const HEARD_AFTER_MS: u64 = 200;

/// A node that ends had heard of a host that started so many milliseconds before: two rounds of gossip, and two more in
/// which it only says goodbye.
const KNOWN_AFTER_MS: u64 = 400;

/// Which hosts have all of a key up to `copy_all_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// All hosts.
    Small,
    /// Its owner and the replicas.
    Large,
}

/// The end of a node.
#[derive(Clone, Debug)]
pub struct End {
    pub place: HostIndex,
    pub origin: u64,
    pub at: u64,
    /// When it gave up its open calls. A leave can go on for seconds after that.
    pub gave_up_at: u64,
    /// It has left while nothing was wrong and another member stayed. That excuses nothing.
    pub is_orderly: bool,
}

/// A time in which a paused thread held shards of one segment.
#[derive(Debug)]
pub struct Pause {
    pub origin: u64,
    /// All keys in these shards. Each segment hashes them differently.
    pub keys: Vec<usize>,
    pub from: u64,
    /// `u64::MAX` while it lasts.
    pub until: u64,
}

/// What has happened since the cluster was last settled.
#[derive(Clone, Debug, Default)]
struct Stretch {
    since: u64,
    /// The members at that time.
    members: BTreeSet<String>,
    /// The members in each view since.
    views: BTreeSet<Members>,
    /// The hosts whose machines have ended.
    gone: BTreeSet<String>,
    is_disturbed: bool,
}

/// Machines that have ended together, and not all in order.
#[derive(Debug)]
struct Loss {
    at: u64,
    stretch: Stretch,
    is_quorum: bool,
    is_all: bool,
}

#[derive(Default)]
pub struct Chronicle {
    pub ends: Vec<End>,
    pub pauses: Vec<Pause>,
    /// When hosts founded a cluster although there had been one.
    pub second_cluster_at: Option<u64>,
    /// When a leaving node was last closed without a member that stays and has the keys.
    pub stopped_at: Option<u64>,
    pub flags: Flags,
    /// When a host was last paused, or the network last held something back.
    pub disturbed_at: u64,
    /// By place: when the node that is still leaving has given up its calls.
    gave_up_at: BTreeMap<HostIndex, u64>,
    settled_at: Vec<u64>,
    unsettled_at: u64,
    stretch: Stretch,
    losses: Vec<Loss>,
    /// The voters of all agreed sets so far.
    voters: BTreeSet<Voter>,
    /// By host: the number and the node ids of its latest voter set.
    votes: BTreeMap<HostIndex, (u64, Voters)>,
}

fn has_voted(node: &Node) -> bool {
    node.state().has_reached(StopStep::Ended)
}

impl Chronicle {
    /// Whether all that was written before `from` had arrived everywhere by `until`.
    pub fn has_settled(&self, from: u64, until: u64) -> bool {
        let first = self.settled_at.partition_point(|at| *at < from + SETTLED_AFTER_MS);
        self.settled_at.get(first).is_some_and(|at| *at <= until)
    }

    pub fn is_settled(&self) -> bool {
        self.stretch.since > self.unsettled_at
    }

    /// The exception for two owners, or for a write from `at` that they have lost.
    pub fn second_cluster(&self, at: u64) -> Option<Exception> {
        self.second_cluster_at.filter(|founded| !self.has_settled(*founded, at)).map(|_| Exception::SecondCluster)
    }
}

impl Run {
    /// Runs after each step.
    pub(super) fn keep_chronicle(&mut self) {
        self.note_votes();
        self.note_stop();
        for host in
            self.hosts.iter().filter(|host| host.process.as_ref().is_some_and(|it| it.node.router.has_given_up()))
        {
            self.chronicle.gave_up_at.entry(host.place).or_insert(self.now);
        }
        self.chronicle.flags.follow(&self.hosts, self.now);
        if !self.now.is_multiple_of(LOOK_MS) {
            return;
        }
        let is_disturbed = self.is_disturbed();
        if is_disturbed {
            self.chronicle.stretch.is_disturbed = true;
            self.chronicle.disturbed_at = self.now;
        }
        if is_disturbed || !self.looks_settled() {
            self.chronicle.unsettled_at = self.now;
        } else if self.now >= self.chronicle.unsettled_at + SETTLED_AFTER_MS {
            let members = self.members().map(|(host, ..)| host.node_id.clone()).collect();
            self.chronicle.settled_at.push(self.now);
            self.chronicle.stretch = Stretch { since: self.now, members, ..Stretch::default() };
        }
        let views: Vec<Members> = self.members().map(|(.., it)| Members::of(&it.node.peers.view())).collect();
        self.chronicle.stretch.views.extend(views);
    }

    fn note_stop(&mut self) {
        let processes = || self.members().map(|(.., process)| process);
        let staying = || processes().filter(|it| !it.is_leaving());
        let has_successor = staying().any(|it| it.started_at() + HEARD_AFTER_MS <= self.now);
        let has_stopped = self.have_old_members_ended() || !has_successor && processes().any(|it| it.node.is_closing());
        let have_all_closed = processes().filter(|it| it.is_leaving()).all(|it| it.node.is_closing());
        self.chronicle.stopped_at = has_stopped.then_some(self.now).or(self.chronicle.stopped_at);
        // A closed node hands nothing over. A host that starts now is no successor, however late the old ones end.
        if has_stopped && have_all_closed {
            self.note_disturbance();
        }
    }

    /// Whether the last members of the settled cluster have cast their last vote, during a fault, before any
    /// successor had the lease.
    fn have_old_members_ended(&self) -> bool {
        let Stretch { members, gone, is_disturbed, .. } = &self.chronicle.stretch;
        let old = || self.members().filter(|(it, ..)| members.contains(&it.node_id) && !gone.contains(&it.node_id));
        let has_successor = self.members().any(|(_, it, process)| !process.is_leaving() && it.holds_lease_at(self.now));
        *is_disturbed && !has_successor && old().next().is_some() && old().all(|(.., it)| has_voted(&it.node))
    }

    /// Whether all members have stopped, and one that has cast its last vote is still saying goodbye. A new cluster can
    /// begin in that time, before the chronicle has the loss of the old one.
    pub fn awaits_end_of_stopped_cluster(&self) -> bool {
        self.chronicle.stopped_at.is_some() && self.members().any(|(.., process)| has_voted(&process.node))
    }

    fn note_votes(&mut self) {
        for host in self.hosts.iter().filter(|host| !host.client) {
            let Some(process) = &host.process else { continue };
            let membership = process.node.membership.lock();
            let vote = membership.vote();
            let chronicle = &mut self.chronicle;
            // A node that founds a cluster after a first set has ended goes from number 1 to number 1.
            let is_known = vote.number != 1 || vote.voters.first().is_some_and(|it| chronicle.voters.contains(it));
            if is_known && chronicle.votes.get(&host.place).is_some_and(|(number, _)| *number == vote.number) {
                continue;
            }
            let node_ids = vote.voters.iter().map(|voter| voter.node_id.clone());
            chronicle.votes.insert(host.place, (vote.number, node_ids.collect()));
            if vote.number == 0 {
                continue;
            }
            let is_new = vote.number == 1 && chronicle.voters.is_disjoint(&vote.voters);
            let view = process.node.peers.view();
            // Voters that have left stay in the view for a second. They do not lead to a host behind a partition.
            let mut others = self.hosts.iter().filter(|it| it.place != host.place && it.machine.is_some());
            let is_cut_off = others.any(|other| self.gossips.is_cut(other.place, host.place));
            let mut found = view.members.iter().filter(|it| !is_cut_off || it.phase != Phase::Gone);
            let has_found_others = found.any(|it| chronicle.voters.contains(&it.info.voter()));
            if is_new && !chronicle.voters.is_empty() && !has_found_others && chronicle.stretch.is_disturbed {
                chronicle.second_cluster_at = Some(self.now);
            }
            chronicle.voters.extend(vote.voters.iter().cloned());
        }
    }

    fn is_disturbed(&self) -> bool {
        let mut machines = self.hosts.iter().filter(|host| host.machine.is_some());
        machines.any(|host| !self.is_awake(host.place) || !self.paused_in[host.place].is_empty())
            || self.gossips.is_any_line_cut()
            || !self.world.network.lock().is_whole(self.now)
    }

    fn looks_settled(&self) -> bool {
        let running = self.running().count();
        let is_each_settled = self.running().all(|(_, machine, process)| {
            let table = machine.segment.table();
            let node = &process.node;
            let view = node.peers.view();
            table.state() == NodeState::Ready
                && !process.is_leaving()
                && machine.holds_lease_at(self.now)
                && view.members.len() == running
                && view.members.iter().all(|it| it.phase == Phase::Ready)
                && view.members.iter().all(|it| it.is_me || node.peers.is_reachable(&it.info.node_id))
                && (table.is_complete() || !table.copies_all())
                && node.ownership.is_settled()
                && !node.ownership.is_resending()
                && node.handoff.all_delivered()
        });
        running != 0 && is_each_settled
    }

    /// A kill or a broken connection is over before the next look.
    pub(super) fn note_disturbance(&mut self) {
        self.chronicle.unsettled_at = self.now;
        self.chronicle.stretch.is_disturbed = true;
    }

    /// Call it just before the node at `place` ends.
    pub(super) fn note_end(&mut self, place: HostIndex) {
        let staying = self.members().filter(|(host, _, it)| host.place != place && !it.is_leaving());
        let has_successor =
            staying.map(|(.., it)| it.started_at()).min().is_some_and(|at| at + KNOWN_AFTER_MS <= self.now);
        let is_orderly = has_successor && !self.chronicle.stretch.is_disturbed;
        let gave_up_at = self.chronicle.gave_up_at.remove(&place).unwrap_or(self.now);
        self.chronicle.ends.push(End { place, origin: self.origin(place), at: self.now, gave_up_at, is_orderly });
        if !is_orderly {
            self.note_disturbance();
        }
    }

    /// Call it after that if the machine ends too.
    pub(super) fn note_lost_machine(&mut self, place: HostIndex) {
        let chronicle = &mut self.chronicle;
        chronicle.stretch.gone.insert(self.hosts[place].node_id.clone());
        let stretch = chronicle.stretch.clone();
        let own = chronicle.votes.remove(&place);
        let newest = chronicle.votes.values().max_by_key(|(number, _)| *number);
        let is_quorum = own.iter().chain(newest).any(|(_, set)| set.is_quorum(|voter| stretch.gone.contains(voter)));
        // Before the cluster has settled once, only a quorum is sure to have anything.
        let is_all = if stretch.members.is_empty() { is_quorum } else { stretch.members.is_subset(&stretch.gone) };
        if stretch.is_disturbed {
            chronicle.losses.push(Loss { at: self.now, stretch, is_quorum, is_all });
        }
    }

    /// From now on, a paused thread of this host holds the shards of `keys`, and no others.
    pub(super) fn pause_in(&mut self, place: HostIndex, keys: Range<usize>) {
        let (origin, now) = (self.origin(place), self.now);
        self.chronicle.pauses.iter_mut().filter(|it| it.origin == origin).for_each(|it| it.until = it.until.min(now));
        self.paused_in[place] = keys;
        let Some(machine) = self.hosts[place].machine.as_ref().filter(|_| !self.paused_in[place].is_empty()) else {
            return;
        };
        self.hold_shards(true);
        let is_held = |key: &usize| machine.store.held(self.workload.keys[*key].key.as_key()).is_err();
        let keys = (0..self.workload.keys.len()).filter(is_held).collect();
        self.hold_shards(false);
        self.chronicle.pauses.push(Pause { origin, keys, from: now, until: u64::MAX });
    }

    /// Whether this increment may be in an unanswered request from or to the segment `party`.
    pub fn is_unanswered(&self, call: &Record, party: u64) -> bool {
        let is_left_to_node = matches!(call.how, How::Buffered | How::Undecided | How::Lost);
        let sent = call.at..=if is_left_to_node { self.now } else { call.done };
        let network = self.world.network.lock();
        let mut own = network.unanswered.values().filter(|it| it.origins[0] == call.origin && sent.contains(&it.at));
        own.any(|it| it.origins.contains(&party) && it.keys.contains(&self.workload.keys[call.key].key))
    }

    /// Since when the writes of `place` may have reached no host that is still there.
    pub(super) fn isolated_since(&self, place: HostIndex) -> u64 {
        let stretch = &self.chronicle.stretch;
        let others = self.hosts.iter().filter(|host| host.place != place && stretch.members.contains(&host.node_id));
        let others: Vec<HostIndex> = others.map(|host| host.place).collect();
        let since = self.plan.isolated_since(place, &others, self.now);
        // Otherwise it is enough that the replicas were in trouble, or that the receivers have gone.
        let reaches_all = stretch.gone.is_empty() && stretch.views.iter().all(|view| view.copy_all(self.config()));
        if reaches_all { since } else { since.min(stretch.since) }
    }

    /// The exception for a lost write to `slot` that was called at `at` and returned at `done`, if all hosts that had
    /// to have it have died together, or a takeover has reported that it heard none of them.
    pub fn holders_died(&self, slot: u16, size: Size, at: u64, done: u64) -> Option<Exception> {
        self.quorum_died(at, done)
            .or_else(|| self.keepers_died(slot, size, at))
            .or_else(|| self.chronicle.flags.excuse(slot, at))
    }

    /// Like [`Self::holders_died`], for something that a quorum has had.
    pub fn quorum_died(&self, at: u64, done: u64) -> Option<Exception> {
        self.chronicle.losses.iter().filter(|loss| loss.at >= at).find_map(|loss| {
            if loss.is_quorum && done + SETTLED_AFTER_MS >= loss.stretch.since {
                Some(Exception::QuorumDied)
            } else {
                loss.is_all.then_some(Exception::AllDied)
            }
        })
    }

    /// The exception if all members that had the small keys of `slot` have been gone at once since `at`.
    pub fn all_copies_died(&self, slot: u16, at: u64) -> Option<Exception> {
        let have_all_died = self.chronicle.losses.iter().any(|loss| loss.is_all && loss.at >= at);
        have_all_died.then_some(Exception::AllDied).or_else(|| self.keepers_died(slot, Size::Small, at))
    }

    fn keepers_died(&self, slot: u16, size: Size, at: u64) -> Option<Exception> {
        self.chronicle.losses.iter().filter(|loss| loss.at >= at).find_map(|loss| {
            let Stretch { views, gone, .. } = &loss.stretch;
            let views = views.iter().filter(|view| size == Size::Large || !view.copy_all(self.config()));
            let mut keepers = views.map(|view| view.keepers(slot, self.config()));
            let is_lost = |keepers: Vec<String>| {
                let (dead, living): (Vec<&String>, Vec<&String>) = keepers.iter().partition(|it| gone.contains(*it));
                let has_missed_it = |keeper: &&String| self.were_apart([&keepers[0], keeper], at, loss.at);
                // The owner and one replica confirm a large value.
                let are_confirmers = size == Size::Large && dead.len() > 1 && *dead[0] == keepers[0];
                dead.len() > self.config().replicas as usize && living.is_empty()
                    || are_confirmers && at >= loss.stretch.since && living.iter().all(has_missed_it)
            };
            keepers.any(is_lost).then_some(Exception::KeepersDied)
        })
    }

    /// Whether one fault has kept the writes of `owner` from `replica`, from the first time to the second.
    fn were_apart(&self, [owner, replica]: [&String; 2], from: u64, until: u64) -> bool {
        let is_named =
            |place, node_id: &String| self.hosts.iter().any(|it| it.place == place && it.node_id == *node_id);
        let lasting = self.plan.troubles.iter().filter(|it| it.from <= from + LAG_MS && until <= it.until);
        lasting.filter(|it| is_named(it.place, replica)).any(|it| it.with.is_none_or(|with| is_named(with, owner)))
    }
}
