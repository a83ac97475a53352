//! Mirrors each host's entries of the run's keys. It reads an entry again only after a change.

use kv_store::record::State;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;
use kv_store::store::Revision;

use super::super::network::HostIndex;
use super::super::run::Run;

/// An entry as it was last read.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub state: Option<State>,
    pub pending: bool,
    /// The host was joining, with a snapshot or after an isolation. Its copies count for nothing then.
    pub is_returning: bool,
    revision: Revision,
}

/// An entry that has changed in this step.
pub struct Change {
    pub place: HostIndex,
    pub key: usize,
    pub before: Entry,
}

/// By host: the origin of its segment, and its entries by key. `None`: the machine is off.
#[derive(Default)]
pub struct Copies(Vec<Option<(u64, Vec<Entry>)>>);

impl Copies {
    pub fn refresh(&mut self, run: &Run) -> Vec<Change> {
        self.0.resize(run.hosts.len(), None);
        let mut changes = Vec::new();
        for (host, mirror) in run.hosts.iter().zip(&mut self.0) {
            let origin = host.machine.as_ref().map(|machine| machine.segment.origin());
            if origin != mirror.as_ref().map(|(origin, _)| *origin) {
                *mirror = origin.map(|origin| (origin, vec![Entry::default(); run.workload.keys.len()]));
            }
            let (Some(machine), Some((_, entries))) = (&host.machine, mirror) else { continue };
            let table = machine.segment.table();
            let is_returning = machine.segment.annex().position.wake() != WakeState::Awake
                || table.is_isolated() && table.state() == NodeState::Joining;
            for (key, (usage, entry)) in run.workload.keys.iter().zip(entries).enumerate() {
                let name = usage.key.as_key();
                let revision = machine.store.revision(name, entry.revision);
                if (revision, is_returning) != (entry.revision, entry.is_returning) {
                    let (state, pending) = (machine.store.state(name).unwrap(), machine.store.is_pending(name));
                    let before = std::mem::replace(entry, Entry { state, pending, is_returning, revision });
                    changes.push(Change { place: host.place, key, before });
                }
            }
        }
        changes
    }

    /// The entry of `key` on a running machine.
    pub fn entry(&self, place: HostIndex, key: usize) -> &Entry {
        &self.0[place].as_ref().expect("a running machine").1[key]
    }

    /// The states of `key`, each with the origin of the segment that has it.
    pub fn states(&self, key: usize) -> impl Iterator<Item = (u64, &State)> {
        self.0.iter().flatten().filter_map(move |(origin, entries)| Some((*origin, entries[key].state.as_ref()?)))
    }
}
