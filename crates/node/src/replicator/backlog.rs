//! Keeps the names of the changed keys that one peer has yet to get. See `docs/design/catching-up.md`.
//!
//! A key is listed once, however often it changes. Its state is read from the store when the peer has room.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use kv_store::record::{Key, KeyBuf, KeyState, State};
use tokio::time::Instant;

/// Bytes that the tree and the allocator take for a key, beside its name.
const KEY_OVERHEAD: usize = 72;

/// A change of a key that a peer has not acknowledged.
pub(super) struct Change {
    pub key: KeyBuf,
    /// The peer may lack the key's changes from this position on.
    pub since: u64,
    /// The state that ended the key. A full store frees the tombstone of an eviction soon, and the peer would then
    /// keep its copy.
    pub end: Option<Box<State>>,
}

impl Change {
    pub fn of(copy: &KeyState, since: u64) -> Self {
        let has_ended = copy.state.is_tombstone() || copy.state.ttl_ms == Some(0);
        Self { key: copy.key.clone(), since, end: has_ended.then(|| Box::new(copy.state.clone())) }
    }

    pub fn slot(&self) -> u16 {
        self.key.slot()
    }
}

/// The slot, the length of the namespace, the namespace and the key. So the keys of a slot are neighbours.
type Name = Box<[u8]>;

/// The rest of a [`Change`].
struct Entry {
    since: u64,
    end: Option<Box<State>>,
}

#[derive(Default)]
pub(super) struct Backlog {
    entries: BTreeMap<Name, Entry>,
    bytes: usize,
    /// The last key of [`Backlog::take_next`]. Keys that change all the time must not hold the others up.
    cursor: Name,
    begun: Option<Instant>,
}

impl Backlog {
    /// Adds a change that the peer should have got at the time `due`.
    pub fn add(&mut self, change: Change, due: Instant) {
        let begun = self.begun.map_or(due, |begun| begun.min(due));
        let key = change.key.as_key();
        let head = [key.namespace.len() as u8];
        let name: Name = [&change.slot().to_be_bytes()[..], &head, key.namespace, key.name].concat().into();
        let mut entry = Entry { since: change.since, end: change.end };
        if let Some(other) = self.remove(&name) {
            entry.since = entry.since.min(other.since);
            // A failed batch brings older changes back.
            entry.end = other.end.into_iter().chain(entry.end).max_by_key(|end| (end.term, end.stamp));
        }
        self.bytes += size(&name, &entry);
        self.entries.insert(name, entry);
        self.begun = Some(begun);
    }

    /// Takes the keys in turn.
    pub fn take_next(&mut self) -> Option<Change> {
        let later = self.entries.range::<[u8], _>((Excluded(&*self.cursor), Unbounded));
        let name = later.chain(&self.entries).next()?.0.clone();
        let change = self.take(&name);
        self.cursor = name;
        change
    }

    /// Takes a key of `slot` out of turn.
    pub fn take_of(&mut self, slot: u16) -> Option<Change> {
        let name = self.of_slot(slot).next()?.0.clone();
        self.take(&name)
    }

    /// Whether it has a change up to the position `end`, of `slot` or of any.
    pub fn has_any(&self, slot: Option<u16>, end: u64) -> bool {
        match slot {
            Some(slot) => self.of_slot(slot).any(|(_, entry)| entry.since <= end),
            None => self.entries.values().any(|entry| entry.since <= end),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The memory that it takes, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Since when the peer has been behind. `None`: the backlog is empty.
    pub fn begun(&self) -> Option<Instant> {
        self.begun
    }

    fn of_slot(&self, slot: u16) -> impl Iterator<Item = (&Name, &Entry)> {
        let prefix = slot.to_be_bytes();
        let from_slot = self.entries.range::<[u8], _>((Included(&prefix[..]), Unbounded));
        from_slot.take_while(move |(name, _)| name.starts_with(&prefix))
    }

    fn take(&mut self, name: &[u8]) -> Option<Change> {
        let Entry { since, end } = self.remove(name)?;
        let (namespace, name) = name[3..].split_at(usize::from(name[2]));
        Some(Change { key: KeyBuf::new(Key { namespace, name }), since, end })
    }

    fn remove(&mut self, name: &[u8]) -> Option<Entry> {
        let entry = self.entries.remove(name)?;
        self.bytes -= size(name, &entry);
        if self.entries.is_empty() {
            self.begun = None;
        }
        Some(entry)
    }
}

fn size(name: &[u8], entry: &Entry) -> usize {
    let end = entry.end.as_ref().map_or(0, |end| size_of::<State>() + end.body.size());
    KEY_OVERHEAD + name.len() + end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, since: u64) -> Change {
        Change { key: KeyBuf::new(Key { namespace: b"shop", name: name.as_bytes() }), since, end: None }
    }

    #[test]
    fn a_key_is_listed_once_with_its_earliest_position() {
        let mut backlog = Backlog::default();
        for since in [7, 5, 9] {
            backlog.add(change("color", since), Instant::now());
        }
        let color = change("color", 5);
        assert!(backlog.has_any(Some(color.slot()), 5));
        assert!(!backlog.has_any(Some(color.slot()), 4));
        assert!(!backlog.has_any(Some(color.slot() ^ 1), 9));
        assert_eq!(backlog.take_of(color.slot()).map(|it| it.key), Some(color.key));
        assert_eq!(backlog.bytes(), 0);
        assert_eq!(backlog.begun(), None);
    }

    #[test]
    fn keys_that_keep_changing_take_turns() {
        let mut backlog = Backlog::default();
        for name in ["a", "b", "c"] {
            backlog.add(change(name, 1), Instant::now());
        }
        for since in [1, 1, 1, 2, 2, 2] {
            let taken = backlog.take_next().expect("a key");
            assert_eq!(taken.since, since);
            backlog.add(Change { since: since + 1, ..taken }, Instant::now());
        }
    }
}
