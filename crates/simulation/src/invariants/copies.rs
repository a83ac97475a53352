//! Mirrors each host's entries of the run's keys. It reads an entry again only after a change.

use std::sync::Arc;

use kv_net::cluster::View;
use kv_store::record::{Share, State};
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;
use kv_store::store::Revision;

use super::super::network::HostIndex;
use super::super::run::Run;
use super::folds::Folds;
use crate::exceptions::Exception;
use crate::host::{Host, Machine};
use crate::keepers::Members;

/// An entry as it was last read.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub state: Option<State>,
    /// What was counted in each share, according to the state.
    pub shares: Vec<Share>,
    pub pending: bool,
    /// The host was joining, with a snapshot or after an isolation. Its copies count for nothing then.
    pub is_returning: bool,
    /// The host is above `copy_all_max`, and by its own view neither the intended owner nor a replica.
    is_foreign: bool,
    /// That was so at some time since the cluster was last settled. The host may drop such a copy.
    pub has_gap: bool,
}

/// An entry that has changed in this step.
pub struct Change {
    pub place: HostIndex,
    pub key: usize,
    pub before: Entry,
}

/// One machine's entries, by key.
#[derive(Clone)]
struct Mirror {
    origin: u64,
    entries: Vec<Entry>,
    /// Of the entries. `None`: the key was not looked at yet.
    revisions: Vec<Option<Revision>>,
    is_returning: bool,
    view: Option<Arc<View>>,
    is_isolated: bool,
}

/// Increments of a key that no other member had when their host died or dropped its copies.
pub struct OnlyCopy {
    pub key: usize,
    pub amount: i128,
    pub exception: Exception,
}

#[derive(Default)]
pub struct Copies {
    /// By host. `None`: the machine is off.
    mirrors: Vec<Option<Mirror>>,
    /// By key. Two keys can have the same incarnation.
    folds: Vec<Folds>,
    pub only_copies: Vec<OnlyCopy>,
}

impl Mirror {
    fn follow_view(&mut self, run: &Run, host: &Host) {
        let Some(process) = host.process.as_ref().filter(|_| run.hosts.len() > run.config().copy_all_max as usize)
        else {
            return;
        };
        let view = process.node.peers.view();
        if !self.view.as_ref().is_some_and(|known| Arc::ptr_eq(known, &view)) {
            let members = Members::of(&view);
            for (key, entry) in run.workload.keys.iter().zip(&mut self.entries) {
                entry.is_foreign = !members.keeps(&host.node_id, key.slot, run.config());
                entry.has_gap |= entry.is_foreign;
            }
            self.view = Some(view);
        }
        if run.chronicle.is_settled() {
            self.entries.iter_mut().for_each(|entry| entry.has_gap = entry.is_foreign);
        }
    }

    fn read(&mut self, run: &Run, place: HostIndex, machine: &Machine, changes: &mut Vec<Change>) {
        let table = machine.segment.table();
        self.is_isolated = table.is_isolated();
        let is_returning = machine.segment.annex().position.wake() != WakeState::Awake
            || self.is_isolated && table.state() == NodeState::Joining;
        let was_returning = std::mem::replace(&mut self.is_returning, is_returning);
        for (key, known) in self.revisions.iter_mut().enumerate() {
            if is_returning == was_returning && known.is_some_and(|known| machine.store.is_current(known)) {
                continue;
            }
            let name = run.workload.keys[key].key.as_key();
            let revision = Some(machine.store.revision(name));
            if std::mem::replace(known, revision) != revision || is_returning != was_returning {
                let (entry, state) = (&mut self.entries[key], machine.store.state(name).unwrap());
                let shares = entry.shares.clone();
                let now = Entry { state, shares, pending: machine.store.is_pending(name), is_returning, ..*entry };
                changes.push(Change { place, key, before: std::mem::replace(entry, now) });
            }
        }
    }
}

impl Copies {
    pub fn refresh(&mut self, run: &Run) -> Vec<Change> {
        self.mirrors.resize(run.hosts.len(), None);
        self.folds.resize_with(run.workload.keys.len(), Folds::default);
        let mut changes = Vec::new();
        for host in &run.hosts {
            let origin = run.origin(host.place);
            if self.mirrors[host.place].as_ref().is_some_and(|mirror| mirror.origin != origin) {
                self.note_only_copies(run, host.place, Exception::DiedWithOnlyCopy);
                self.mirrors[host.place] = None;
            }
            let Some(machine) = &host.machine else { continue };
            if machine.segment.table().is_isolated()
                && self.mirrors[host.place].as_ref().is_some_and(|it| !it.is_isolated)
            {
                self.note_only_copies(run, host.place, Exception::CutOffWithOnlyCopy);
            }
            let mirror = self.mirrors[host.place].get_or_insert_with(|| {
                let entries = vec![Entry::default(); run.workload.keys.len()];
                let revisions = vec![None; entries.len()];
                Mirror { origin, entries, revisions, is_returning: false, view: None, is_isolated: false }
            });
            mirror.follow_view(run, host);
            mirror.read(run, host.place, machine, &mut changes);
        }
        for Change { place, key, .. } in &changes {
            // A fold takes the readings of the hosts in its view only.
            let view = run.hosts[*place].process.as_ref().map(|process| process.node.peers.view());
            let sealed = run.hosts.iter().filter(|host| view.as_ref().is_none_or(|view| view.has(&host.node_id)));
            let entries = sealed.flat_map(|host| &self.mirrors[host.place]).map(|mirror| &mirror.entries[*key]);
            let known = entries.filter(|entry| !entry.is_returning).flat_map(|entry| &entry.shares);
            let state = self.mirrors[*place].as_ref().and_then(|mirror| mirror.entries[*key].state.as_ref());
            let shares = self.folds[*key].undo(state, known);
            self.mirrors[*place].as_mut().expect("a running machine").entries[*key].shares = shares;
        }
        changes
    }

    fn note_only_copies(&mut self, run: &Run, place: HostIndex, exception: Exception) {
        let Some(mirror) = &self.mirrors[place] else { return };
        let members = run.hosts.iter().filter(|host| host.place != place && !host.client);
        let others: Vec<&Mirror> = members.filter_map(|host| self.mirrors[host.place].as_ref()).collect();
        for (key, entry) in mirror.entries.iter().enumerate() {
            for share in &entry.shares {
                let awaits_handoff = entry.pending && share.name.is_of(mirror.origin);
                if awaits_handoff && exception == Exception::CutOffWithOnlyCopy {
                    continue;
                }
                let copies = others.iter().filter(|other| !other.is_isolated).map(|other| &other.entries[key]);
                let copies = copies.filter(|copy| !copy.is_returning && !copy.has_gap);
                let same = copies.flat_map(|copy| &copy.shares);
                let same = same.filter(|it| it.name == share.name && it.incarnation == share.incarnation);
                let amount = i128::from(share.amount) - i128::from(same.map(|it| it.amount).max().unwrap_or(0));
                self.only_copies.extend((amount > 0).then_some(OnlyCopy { key, amount, exception }));
            }
        }
    }

    /// The entry of `key` on a running machine.
    pub fn entry(&self, place: HostIndex, key: usize) -> &Entry {
        &self.mirrors[place].as_ref().expect("a running machine").entries[key]
    }

    /// The entries of `key` on all machines.
    pub fn entries(&self, key: usize) -> impl Iterator<Item = &Entry> {
        self.mirrors.iter().flatten().map(move |mirror| &mirror.entries[key])
    }

    /// The [shares](Entry::shares) of `key`, with the origin of the segment that has them.
    pub fn shares(&self, key: usize) -> impl Iterator<Item = (u64, &[Share])> {
        self.mirrors.iter().flatten().map(move |it| (it.origin, &it.entries[key].shares[..]))
    }

    /// The states of `key`, each with the origin of the segment that has it.
    pub fn states(&self, key: usize) -> impl Iterator<Item = (u64, &State)> {
        self.mirrors.iter().flatten().filter_map(move |it| Some((it.origin, it.entries[key].state.as_ref()?)))
    }
}
