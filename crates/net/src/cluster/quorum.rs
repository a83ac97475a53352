//! Decides whether a group of nodes is a quorum of the voters.

use std::collections::{BTreeMap, BTreeSet};

/// The node ids that count for the quorum, in the view or not. While the voter set changes there are several sets, and
/// a quorum is needed in each. A node id is `false` if its node in the view is another voter, which does not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters(Vec<BTreeMap<String, bool>>);

impl FromIterator<String> for Voters {
    fn from_iter<I: IntoIterator<Item = String>>(node_ids: I) -> Self {
        Self(vec![node_ids.into_iter().map(|node_id| (node_id, true)).collect()])
    }
}

impl Voters {
    /// A quorum is needed of each of these sets. Without any set there is no quorum.
    pub(super) fn joint(sets: Vec<BTreeMap<String, bool>>) -> Self {
        Self(sets)
    }

    /// Of two voters, one that is alone in the view is a quorum.
    pub(super) fn with_failover(mut self, is_present: impl Fn(&str) -> bool) -> Self {
        let is_here = |node_id: &String, counts: &bool| *counts && is_present(node_id);
        for set in self.0.iter_mut().filter(|set| set.len() == 2 && set.iter().any(|it| is_here(it.0, it.1))) {
            set.retain(|node_id, counts| is_here(node_id, counts));
        }
        self
    }

    /// The largest value that a quorum has reached: more than half of the voters, or half of them with the lowest
    /// node id among them. `None`: no quorum has any.
    pub fn reached<T: Ord + Copy>(&self, by: impl Fn(&str) -> Option<T>) -> Option<T> {
        let in_set = |set: &BTreeMap<String, bool>| {
            let value = |(node_id, counts): (&String, &bool)| by(node_id).filter(|_| *counts);
            let mut values: Vec<Option<T>> = set.iter().map(value).collect();
            let lowest = values.first().copied().flatten();
            values.sort_unstable_by(|a, b| b.cmp(a));
            let half = values.len() / 2;
            let by_more = values.get(half).copied().flatten();
            let by_half = (values.len() == 2 * half && half > 0).then(|| values[half - 1].min(lowest)).flatten();
            by_more.max(by_half)
        };
        self.0.iter().map(in_set).min().flatten()
    }

    /// The node ids of all sets.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.iter().flat_map(BTreeMap::keys).cloned().collect()
    }

    /// Whether any voter that counts matches `pick`.
    pub fn any(&self, pick: impl Fn(&str) -> bool) -> bool {
        self.0.iter().flatten().any(|(node_id, counts)| *counts && pick(node_id))
    }

    /// The voters without `node_id`.
    pub fn without(&self, node_id: &str) -> Self {
        let mut sets = self.0.clone();
        sets.retain_mut(|set| !(set.remove(node_id).is_some() && set.is_empty()));
        Self(sets)
    }

    /// Whether the voters that match `pick` are a quorum.
    pub fn is_quorum(&self, pick: impl Fn(&str) -> bool) -> bool {
        self.reached(|node_id| pick(node_id).then_some(())).is_some()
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
