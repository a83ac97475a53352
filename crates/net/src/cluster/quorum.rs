//! Decides whether a group of nodes is a quorum of the voters, and whether it can confirm a write.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::placement;
use kv_store::zone::Zone;

use super::{Voter, VoterSet};

/// So many voters confirm a write, if the slot's fixed witnesses are among them. See `docs/design/witnesses.md`.
const WITNESSES: usize = 3;

/// The nodes that count for the quorum, in the view or not. While the voter set changes there are several sets, and
/// a quorum is needed in each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters(Vec<Set>);

/// One voter set, by node id.
type Set = BTreeMap<String, Seat>;

/// A voter in a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seat {
    voter_id: u64,
    /// `false`: the node with this name in the view is another voter.
    counts: bool,
}

impl FromIterator<String> for Voters {
    fn from_iter<I: IntoIterator<Item = String>>(node_ids: I) -> Self {
        node_ids.into_iter().map(|node_id| Voter { node_id, id: 0 }).collect()
    }
}

impl FromIterator<Voter> for Voters {
    fn from_iter<I: IntoIterator<Item = Voter>>(voters: I) -> Self {
        Self(vec![voters.into_iter().map(|it| (it.node_id, Seat { voter_id: it.id, counts: true })).collect()])
    }
}

/// Whether more than half of `set` match `pick`, or half with the lowest node id.
fn is_majority(set: &Set, pick: impl Fn(&str, &Seat) -> bool) -> bool {
    let is_picked = |(node_id, seat): &(&String, &Seat)| pick(node_id, seat);
    let twice = 2 * set.iter().filter(is_picked).count();
    twice > set.len() || twice == set.len() && set.first_key_value().as_ref().is_some_and(is_picked)
}

fn is_quorum_of(set: &Set, pick: impl Fn(&str) -> bool) -> bool {
    is_majority(set, |node_id, seat| seat.counts && pick(node_id))
}

/// `None`: the set is so small that any [`WITNESSES`] voters are a quorum.
fn fixed_witnesses_of(set: &Set, slot: u16) -> Option<[&str; 2]> {
    if set.len() < 2 * WITNESSES {
        return None;
    }
    placement::fixed_witnesses(
        slot,
        set.iter().map(|(node_id, seat)| (node_id.as_str(), Zone::of_voter(seat.voter_id))),
    )
}

/// Whether the voters that match `pick` can confirm a write to `slot` without being a quorum.
fn are_witnesses_in(set: &Set, slot: u16, pick: impl Fn(&str, &Seat) -> bool) -> bool {
    let has_fixed = fixed_witnesses_of(set, slot).is_some_and(|fixed| fixed.iter().all(|it| pick(it, &set[*it])));
    has_fixed && set.iter().filter(|(node_id, seat)| pick(node_id, seat)).count() >= WITNESSES
}

impl Voters {
    /// A quorum is needed of each of these sets. Without any set there is no quorum. `id_in_view` gives the voter id of
    /// a node in the view. With `failover`, one of two voters is a quorum if it is alone in the view.
    pub(super) fn joint(
        sets: impl Iterator<Item = VoterSet>,
        failover: bool,
        id_in_view: impl Fn(&str) -> Option<u64>,
    ) -> Self {
        let is_here = |node_id: &str, seat: &Seat| id_in_view(node_id) == Some(seat.voter_id);
        let seat = |voter: &Voter| {
            let counts = id_in_view(&voter.node_id).is_none_or(|id| id == voter.id);
            (voter.node_id.clone(), Seat { voter_id: voter.id, counts })
        };
        let seats = |voters: VoterSet| {
            let mut set: Set = voters.iter().map(seat).collect();
            if failover && set.len() == 2 && set.iter().any(|(node_id, seat)| is_here(node_id, seat)) {
                set.retain(|node_id, seat| is_here(node_id, seat));
            }
            set
        };
        Self(sets.map(seats).collect())
    }

    /// The largest value that a quorum has reached: more than half of the voters, or half of them with the lowest
    /// node id among them. `None`: no quorum has any.
    pub fn reached<T: Ord + Copy>(&self, by: impl Fn(&str) -> Option<T>) -> Option<T> {
        let in_set = |set: &Set| {
            let mut values: Vec<_> = set.iter().map(|(node_id, seat)| by(node_id).filter(|_| seat.counts)).collect();
            let of_lowest = *values.first()?;
            values.sort_unstable();
            // In a set of odd size the two indexes are equal.
            let by_more = values[(set.len() - 1) / 2];
            let by_half = values[set.len() / 2].min(of_lowest);
            by_more.max(by_half)
        };
        self.0.iter().map(in_set).min().flatten()
    }

    /// The fixed witnesses of `slot` in each set that has any.
    pub fn fixed_witnesses(&self, slot: u16) -> impl Iterator<Item = [&str; 2]> {
        self.0.iter().filter_map(move |set| fixed_witnesses_of(set, slot))
    }

    /// Whether each of `others` has the fixed witnesses of `slot`.
    pub fn have_same_witnesses(&self, slot: u16, mut others: impl Iterator<Item = u16>) -> bool {
        // The first witness of a set decides the second.
        let first_of =
            |set| Some((fixed_witnesses_of(set, slot)?[0], placement::Order::new(&Vec::from_iter(set.keys()))));
        let firsts: Vec<_> = self.0.iter().filter_map(first_of).collect();
        let are_first: Vec<_> = firsts.iter().map(|(first, order)| order.is_among_first(first, 1)).collect();
        are_first.is_empty() || others.all(|other| are_first.iter().all(|is_first| is_first(other)))
    }

    /// Whether a write to `slot` is confirmed if the voters that match `has_it` have it. Unless they are a quorum, only
    /// those count that `may_witness`.
    pub fn confirm(&self, slot: u16, has_it: impl Fn(&str) -> bool, may_witness: impl Fn(&str) -> bool) -> bool {
        let witnesses = |node_id: &str, seat: &Seat| seat.counts && has_it(node_id) && may_witness(node_id);
        let confirms = |set: &Set| are_witnesses_in(set, slot, witnesses) || is_quorum_of(set, &has_it);
        !self.0.is_empty() && self.0.iter().all(confirms)
    }

    /// Whether the `unheard` voters may have [confirmed](Self::confirm) a write to `slot` alone, in a set that has fixed
    /// witnesses.
    pub fn may_hide_write(&self, slot: u16, unheard: &BTreeSet<Voter>) -> bool {
        let is_unheard =
            |node_id: &str, seat: &Seat| unheard.contains(&Voter { node_id: node_id.to_owned(), id: seat.voter_id });
        let may_hide = |set: &Set| {
            are_witnesses_in(set, slot, is_unheard) || 2 * unheard.len() >= set.len() && is_majority(set, is_unheard)
        };
        unheard.len() >= WITNESSES && self.0.iter().filter(|set| set.len() >= 2 * WITNESSES).any(may_hide)
    }

    /// The voters of all sets.
    pub fn all(&self) -> impl Iterator<Item = Voter> {
        self.0.iter().flatten().map(|(node_id, seat)| Voter { node_id: node_id.clone(), id: seat.voter_id })
    }

    /// The node ids of all sets.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.iter().flat_map(BTreeMap::keys).cloned().collect()
    }

    /// Whether any voter that counts matches `pick`.
    pub fn any(&self, pick: impl Fn(&str) -> bool) -> bool {
        self.0.iter().flatten().any(|(node_id, seat)| seat.counts && pick(node_id))
    }

    /// Whether `node_id` is a voter that counts.
    pub fn counts(&self, node_id: &str) -> bool {
        self.0.iter().any(|set| set.get(node_id).is_some_and(|seat| seat.counts))
    }

    /// The voters without `node_id`.
    pub fn without(&self, node_id: &str) -> Self {
        let mut sets = self.0.clone();
        sets.retain_mut(|set| !(set.remove(node_id).is_some() && set.is_empty()));
        Self(sets)
    }

    /// Whether the voters that match `pick` are a quorum.
    pub fn is_quorum(&self, pick: impl Fn(&str) -> bool) -> bool {
        !self.0.is_empty() && self.0.iter().all(|set| is_quorum_of(set, &pick))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(node_ids: &str) -> Voters {
        node_ids.chars().map(String::from).collect()
    }

    #[test]
    fn more_than_half_or_half_with_the_lowest() {
        let quorum = |all: &str, some: &str| voters(all).is_quorum(|node_id| some.contains(node_id));
        for (all, some, expected) in [
            ("", "", false),
            ("a", "a", true),
            ("a", "", false),
            ("ab", "a", true),
            ("ab", "b", false),
            ("abc", "ab", true),
            ("abc", "c", false),
            ("abcd", "ad", true),
            ("abcd", "bcd", true),
            ("abcd", "bc", false),
        ] {
            assert_eq!(quorum(all, some), expected, "{some} of {all}");
        }
    }

    #[test]
    fn the_value_that_a_quorum_has_reached() {
        let at = |a, b, c| {
            move |node_id: &str| match node_id {
                "a" => a,
                "b" => b,
                _ => c,
            }
        };
        assert_eq!(voters("abc").reached(at(Some(500), Some(900), Some(700))), Some(700));
        assert_eq!(voters("abc").reached(at(Some(500), Some(900), None)), Some(500));
        assert_eq!(voters("abc").reached(at(None, Some(900), None)), None);
        assert_eq!(voters("ab").reached(at(Some(500), Some(900), None)), Some(500));
        assert_eq!(voters("abcd").reached(at(Some(100), Some(900), None)), Some(100), "a and b, a since 100");
        assert_eq!(voters("abcd").reached(at(None, Some(900), Some(500))), Some(500), "b, c and d");
    }
}
