//! Computes which hosts keep copies of a slot, and which of them keep the bytes of its large values.

use std::collections::BTreeSet;

use kv_net::cluster::{Phase, View};
use kv_net::wire::message::{SlotRange, Wants};
use kv_store::config::{COPY_ALL_AUTO, Config};
use kv_store::placement::{Order, SLOTS};
use kv_store::record::KeyState;
use kv_store::zone::Zone;

use crate::slots::SlotSet;

/// The settings that decide which hosts get copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Hosts other than the owner that keep the bytes of a large value.
    pub replicas: usize,
    /// Up to this many members, every member gets spare copies of sessions.
    pub copy_all_max: usize,
    /// Above `copy_all_max`, only the replicas get a key. Otherwise every host does.
    pub is_bounded: bool,
    /// Longest value that is not large, in bytes.
    pub small_value_max: u32,
    /// `ephpm_kv.two_host_failover`
    pub has_failover: bool,
}

impl Rules {
    /// Reads the rules from the configuration.
    pub fn of(config: &Config) -> Self {
        Self {
            replicas: config.replicas as usize,
            copy_all_max: config.agreed_copy_all_max() as usize,
            is_bounded: config.copy_all_max != COPY_ALL_AUTO,
            small_value_max: config.small_value_max,
            has_failover: config.two_host_failover,
        }
    }

    /// Whether only replicas keep a value of `len` bytes (`None`: a counter or a tombstone).
    pub fn is_large(&self, len: Option<u32>) -> bool {
        len > Some(self.small_value_max)
    }

    /// Whether `copy` holds the bytes of a large value.
    pub fn has_large_bytes(&self, copy: &KeyState) -> bool {
        self.is_large(copy.state.byte_len()) && !copy.state.is_placeholder()
    }
}

/// The copies that a host wants from the owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    /// Every key. Large values come as placeholders, unless the host is their replica.
    #[default]
    All,
    /// The keys in these slots, with their bytes.
    Slots(SlotSet),
}

impl Wanted {
    /// Converts to the wire form.
    pub fn to_wire(&self) -> Wants {
        match self {
            Self::All => Wants::All,
            Self::Slots(set) => Wants::Slots(set.ranges()),
        }
    }

    /// Converts from the wire form.
    pub fn from_wire(wants: &Wants) -> Self {
        match wants {
            Wants::All => Self::All,
            Wants::Slots(ranges) => Self::Slots(SlotSet::of(ranges)),
        }
    }

    /// Whether `slot` is included.
    pub fn contains(&self, slot: u16) -> bool {
        match self {
            Self::All => true,
            Self::Slots(set) => set.contains(slot),
        }
    }

    /// The included slots.
    pub fn slots(&self) -> SlotSet {
        match self {
            Self::All => SlotSet::all(),
            Self::Slots(set) => set.clone(),
        }
    }

    /// Whether all of these slots are included.
    pub fn covers(&self, ranges: &[SlotRange]) -> bool {
        SlotSet::of(ranges).is_subset(&self.slots())
    }
}

/// Which host keeps which copies, in one view.
#[derive(Default)]
pub struct Scope {
    rules: Rules,
    order: Order,
    /// The id of this node.
    pub me: String,
}

impl Scope {
    /// The scope for `view`. A joining node already counts itself as a member.
    pub fn of(view: &View, rules: Rules) -> Self {
        let me = view.me();
        let mut members = view.owners_eligible();
        if me.phase == Phase::Joining && !me.info.client && view.refused.is_none() {
            members.push(me);
        }
        let order = Order::with_zones(members.iter().map(|it| (&it.info.node_id, Zone::of_voter(it.info.voter_id))));
        let is_bounded = rules.is_bounded || view.bounds_copies;
        Self { rules: Rules { is_bounded, ..rules }, order, me: me.info.node_id.clone() }
    }

    /// Up to so many members, every host has every key.
    pub fn copy_all_max(&self) -> usize {
        if self.rules.is_bounded { self.rules.copy_all_max } else { COPY_ALL_AUTO as usize }
    }

    /// Whether every host has every key.
    pub fn copies_all(&self) -> bool {
        self.order.len() <= self.copy_all_max()
    }

    /// Whether any member may own slots. None does while all leave.
    pub fn does_any_stay(&self) -> bool {
        !self.order.is_empty()
    }

    /// Whether every member gets the bytes of sessions.
    pub fn has_spare_copies(&self) -> bool {
        self.order.len() <= self.rules.copy_all_max
    }

    /// `ephpm_kv.replicas`
    pub fn replicas_max(&self) -> usize {
        self.rules.replicas
    }

    /// The members other than `owner` that keep the bytes of `slot`'s large values: the first in placement order,
    /// skipping those in `no_room`. If placement prefers another owner, that member is included.
    pub fn replicas(&self, slot: u16, owner: &str, no_room: &BTreeSet<String>) -> Vec<&str> {
        let first = self.order.first(slot, self.rules.replicas + 1 + no_room.len());
        let may = |id: &&&str| **id != owner && !no_room.contains(**id);
        let mut replicas: Vec<&str> = first.iter().filter(may).take(self.rules.replicas).copied().collect();
        if let Some(preferred_owner) = first.first().filter(may)
            && !replicas.contains(preferred_owner)
        {
            replicas.push(preferred_owner);
        }
        replicas
    }

    /// Whether `node_id` is among the [replicas](Self::replicas), while all members have room.
    pub fn is_replica(&self, node_id: &str, slot: u16, owner: &str) -> bool {
        if self.order.len() <= self.rules.replicas + 1 && self.order.contains(owner) {
            return node_id != owner && self.order.contains(node_id);
        }
        self.replicas(slot, owner, &BTreeSet::new()).contains(&node_id)
    }

    /// Whether this node keeps the bytes of `slot`'s values while `owner` owns it.
    pub fn keeps(&self, slot: u16, owner: &str) -> bool {
        self.is_replica(&self.me, slot, owner)
    }

    /// The intended owner of `slot` and its replicas.
    pub fn keepers(&self, slot: u16) -> Vec<&str> {
        self.order.first(slot, self.rules.replicas + 1)
    }

    /// The copies that this node wants from the owners.
    pub fn wanted(&self) -> Wanted {
        if self.copies_all() {
            return Wanted::All;
        }
        let is_keeper = self.order.is_among_first(&self.me, self.rules.replicas + 1);
        Wanted::Slots((0..SLOTS as u16).filter(|slot| is_keeper(*slot)).collect())
    }

    /// Whether both scopes have the same members and rules.
    pub fn same_members(&self, other: &Self) -> bool {
        self.order == other.order && self.rules == other.rules
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(members: &[&str], me: &str, replicas: usize, copy_all_max: usize) -> Scope {
        let rules = Rules { replicas, copy_all_max, is_bounded: true, small_value_max: 512, has_failover: false };
        Scope { rules, order: Order::new(members), me: me.to_owned() }
    }

    #[test]
    fn the_replicas_are_the_next_in_order_and_those_without_room_are_passed_over() {
        let members = ["a", "b", "c", "d", "e"];
        for slot in (0..SLOTS as u16).step_by(97) {
            let order = Order::new(&members);
            let order = order.first(slot, 5);
            let scope = scope(&members, "a", 2, 16);
            assert_eq!(scope.replicas(slot, order[0], &BTreeSet::new()), order[1..3]);
            assert_eq!(scope.replicas(slot, order[4], &BTreeSet::new()), order[..2], "it should not own the slot");
            let full = BTreeSet::from([order[1].to_owned()]);
            assert_eq!(scope.replicas(slot, order[0], &full), order[2..4]);
            assert_eq!(scope.keeps(slot, order[0]), order[1..3].contains(&"a"));
        }
    }

    #[test]
    fn replicas_are_capped_by_the_members_and_include_the_preferred_owner() {
        let many = scope(&["a", "b", "c"], "a", 10, 16);
        let none = scope(&["a", "b", "c"], "a", 0, 16);
        for slot in (0..SLOTS as u16).step_by(97) {
            let order = Order::new(&["a", "b", "c"]);
            let order = order.first(slot, 3);
            assert_eq!(many.replicas(slot, order[0], &BTreeSet::new()), order[1..]);
            assert!(none.replicas(slot, order[0], &BTreeSet::new()).is_empty());
            assert_eq!(none.replicas(slot, order[1], &BTreeSet::new()), order[..1]);
        }
        assert!(scope(&[], "a", 2, 16).replicas(3, "a", &BTreeSet::new()).is_empty());
    }

    #[test]
    fn above_copy_all_max_a_member_wants_only_owned_and_replicated_slots() {
        let members = ["a", "b", "c", "d"];
        assert_eq!(scope(&members, "a", 1, 4).wanted(), Wanted::All);
        let sets: Vec<SlotSet> = members
            .iter()
            .map(|me| match scope(&members, me, 1, 3).wanted() {
                Wanted::Slots(set) => set,
                Wanted::All => panic!("{me} wants all"),
            })
            .collect();
        for slot in 0..SLOTS as u16 {
            assert_eq!(sets.iter().filter(|set| set.contains(slot)).count(), 2);
        }
        let client = scope(&members, "client", 1, 3);
        assert_eq!(client.wanted(), Wanted::Slots(SlotSet::new()));
    }

    #[test]
    fn wanted_slots_round_trip() {
        let mut set = SlotSet::new();
        [0, 1, 63, 64, 9_000, 16_383].into_iter().for_each(|slot| set.insert(slot));
        for wanted in [Wanted::All, Wanted::Slots(SlotSet::new()), Wanted::Slots(set.clone())] {
            assert_eq!(Wanted::from_wire(&wanted.to_wire()), wanted);
        }
        let wanted = Wanted::Slots(set);
        assert!(wanted.covers(&[SlotRange { first: 63, count: 2 }, SlotRange { first: 0, count: 2 }]));
        assert!(!wanted.covers(&[SlotRange { first: 0, count: 3 }]));
    }
}
