//! A set of voters that is cheap to clone and to compare. In each round a node compares the sets of all members.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::vote::Voter;

/// It never changes. Two sets with one fingerprint count as equal.
#[derive(Clone, Default)]
pub struct VoterSet {
    voters: Arc<BTreeSet<Voter>>,
    fingerprint: u128,
}

fn hash_of(voter: &Voter) -> u128 {
    let name = xxh3_64(voter.node_id.as_bytes());
    xxh3_128([name, voter.id].map(u64::to_le_bytes).as_flattened())
}

impl VoterSet {
    /// The sum of its voters' hashes. Gossip carries it, so all releases must compute the same.
    pub(super) fn fingerprint(&self) -> u128 {
        self.fingerprint
    }

    /// The fingerprint after a ballot about `voter`.
    pub(super) fn fingerprint_after(&self, voter: &Voter) -> u128 {
        let change = if self.contains(voter) { u128::wrapping_sub } else { u128::wrapping_add };
        change(self.fingerprint, hash_of(voter))
    }

    /// The voters that are in only one of the two sets.
    pub(super) fn toggled(&self, other: &Self) -> Self {
        self.symmetric_difference(other).cloned().collect()
    }
}

impl FromIterator<Voter> for VoterSet {
    fn from_iter<I: IntoIterator<Item = Voter>>(voters: I) -> Self {
        let voters = Arc::new(BTreeSet::from_iter(voters));
        Self { fingerprint: voters.iter().map(hash_of).fold(0, u128::wrapping_add), voters }
    }
}

impl Deref for VoterSet {
    type Target = BTreeSet<Voter>;

    fn deref(&self) -> &Self::Target {
        &self.voters
    }
}

impl PartialEq for VoterSet {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for VoterSet {}

impl Hash for VoterSet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fingerprint.hash(state);
    }
}

impl PartialOrd for VoterSet {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The order of the voters, because all hosts must rank sets alike.
impl Ord for VoterSet {
    fn cmp(&self, other: &Self) -> Ordering {
        if self == other { Ordering::Equal } else { self.voters.cmp(&other.voters) }
    }
}

impl fmt::Debug for VoterSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.voters.fmt(f)
    }
}
