//! A node's published Paxos state for the voter set, and its text forms.

use std::collections::BTreeSet;
use std::fmt;

use super::VoterSet;

/// A member with its memory. A host that comes back without its keys or its promises is another voter.
#[derive(Clone, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub struct Voter {
    /// The name of its host.
    pub node_id: String,
    /// See [`NodeInfo::voter_id`](super::NodeInfo::voter_id).
    pub id: u64,
}

/// A proposal for the next voter set. A higher ballot replaces a lower one.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// Counts the proposals for one voter set, from 1.
    pub round: u32,
    /// The voter to remove if it is in the set, or else to add.
    pub voter: Voter,
}

/// A node's voter set, and its part in the choice of the next one.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct Vote {
    /// The number of the set. 0: no set is agreed, and `voters` are the founders that the node proposes.
    pub number: u64,
    /// No two have one node id.
    pub voters: VoterSet,
    /// The highest ballot that the node has seen. It accepts no lower one.
    pub promised: Option<Ballot>,
    /// The last ballot that the node has accepted.
    pub accepted: Option<Ballot>,
    /// The voters of all ballots that the node has promised for this set. Any of them may have been chosen.
    pub changes: BTreeSet<Voter>,
    /// The voters whose last vote has no bearing on this set, while some member still counts them. A node that names
    /// itself here casts its own last vote.
    pub left: BTreeSet<Voter>,
}

impl Vote {
    /// A set without a proposal.
    pub fn new(number: u64, voters: VoterSet) -> Self {
        Self { number, voters, ..Self::default() }
    }

    /// The set with the higher rank wins. Clusters that were founded separately can have the same number.
    pub fn rank(&self) -> (u64, usize, &VoterSet) {
        (self.number, self.voters.len(), &self.voters)
    }

    /// The voters, and those that a ballot may have added.
    pub fn candidates(&self) -> impl Iterator<Item = &Voter> {
        self.voters.union(&self.changes)
    }

    /// Whether `voter` is one of the [candidates](Self::candidates).
    pub fn counts(&self, voter: &Voter) -> bool {
        self.voters.contains(voter) || self.changes.contains(voter)
    }

    /// The voters after a ballot about `voter`.
    pub fn after(&self, voter: &Voter) -> VoterSet {
        self.voters.toggled(&VoterSet::from_iter([voter.clone()]))
    }

    /// Parses the output of `Display`. `None`: the text is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut vote = Self::new(lines.next()?.parse().ok()?, VoterSet::default());
        let mut voters = Vec::new();
        for line in lines {
            let mut words = line.splitn(3, ' ');
            let tag = words.next()?;
            let id = u64::from_str_radix(words.next()?, 16).ok()?;
            let voter = Voter { node_id: words.next()?.to_owned(), id };
            match tag.split_at_checked(1)? {
                ("v", "") => voters.push(voter),
                ("c", "") => _ = vote.changes.insert(voter),
                ("l", "") => _ = vote.left.insert(voter),
                ("p", round) => vote.promised = Some(Ballot { round: round.parse().ok()?, voter }),
                ("a", round) => vote.accepted = Some(Ballot { round: round.parse().ok()?, voter }),
                _ => return None,
            }
        }
        Some(Self { voters: voters.into_iter().collect(), ..vote })
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.number)?;
        for (tag, ballot) in [('p', &self.promised), ('a', &self.accepted)] {
            if let Some(Ballot { round, voter }) = ballot {
                writeln!(f, "{tag}{round} {:x} {}", voter.id, voter.node_id)?;
            }
        }
        for (tag, voters) in [('c', &self.changes), ('l', &self.left), ('v', &*self.voters)] {
            voters.iter().try_for_each(|voter| writeln!(f, "{tag} {:x} {}", voter.id, voter.node_id))?;
        }
        Ok(())
    }
}

/// The node id and the end of the voter id, which is enough to tell two voters of one host apart in a log.
impl fmt::Debug for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:04x}", self.node_id, self.id & 0xffff)
    }
}
