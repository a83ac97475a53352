//! A node's published Paxos state for the voter set, and its text form in gossip.

use std::collections::BTreeSet;
use std::fmt;

/// A proposal for the next voter set. A higher ballot replaces a lower one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// Counts the proposals for one voter set, from 1.
    pub round: u32,
    /// The node to remove if it is a voter, or else to add.
    pub node_id: String,
}

/// A node's voter set, and its part in the choice of the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The number of the set. 0: no set is agreed, and `voters` are the node's default voters.
    pub number: u64,
    /// Node ids.
    pub voters: BTreeSet<String>,
    /// The highest ballot that the node has seen. It accepts no lower one.
    pub promised: Option<Ballot>,
    /// The last ballot that the node has accepted.
    pub accepted: Option<Ballot>,
}

impl Vote {
    /// A set without a proposal.
    pub fn new(number: u64, voters: BTreeSet<String>) -> Self {
        Self { number, voters, promised: None, accepted: None }
    }

    /// The set with the higher rank wins. Clusters that were founded separately can have the same number.
    pub fn rank(&self) -> (u64, usize, &BTreeSet<String>) {
        (self.number, self.voters.len(), &self.voters)
    }

    /// The voters after a ballot about `node_id`.
    pub fn after(&self, node_id: &str) -> BTreeSet<String> {
        &self.voters ^ &BTreeSet::from([node_id.to_owned()])
    }

    /// Parses the output of `Display`. `None`: the text is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let ballot = |line: &str| match line.split_once(' ') {
            Some((round, node_id)) => Some(Some(Ballot { round: round.parse().ok()?, node_id: node_id.to_owned() })),
            None => line.is_empty().then_some(None),
        };
        let mut lines = text.lines();
        Some(Self {
            number: lines.next()?.parse().ok()?,
            promised: ballot(lines.next()?)?,
            accepted: ballot(lines.next()?)?,
            voters: lines.map(str::to_owned).collect(),
        })
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.number)?;
        for ballot in [&self.promised, &self.accepted] {
            match ballot {
                Some(Ballot { round, node_id }) => writeln!(f, "{round} {node_id}")?,
                None => writeln!(f)?,
            }
        }
        self.voters.iter().try_for_each(|node_id| writeln!(f, "{node_id}"))
    }
}
