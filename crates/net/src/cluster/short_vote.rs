//! Keeps votes short in gossip. A vote of 240 voters has 20 KB, and each node casts three for one ballot.
//!
//! So a node seldom publishes a *whole vote*. Its *short vote* has the fingerprint of that one's set, and of the voters
//! only those that have come or gone since.

use std::collections::HashMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use super::schema::{SHORT_VOTE, VOTE, VOTE_BY_NAME};
use super::{Vote, VoterSet};

/// The first protocol version whose nodes read short votes.
pub(super) const SHORT_VOTE_SINCE: u16 = 3;

/// Up to so many voters, a node of an earlier release finds current votes even before the others have heard of it.
const ALWAYS_WHOLE_MAX: usize = 16;

/// A whole vote is due when more than one in so many voters has changed.
const CHANGED_ONE_IN: usize = 8;

/// Most parsed votes that a reader keeps.
const PARSED_MAX: usize = 64;

/// Chooses the forms in which this node publishes its votes.
#[derive(Default)]
pub(super) struct VoteWriter {
    /// The set of the last whole vote.
    whole: VoterSet,
}

impl VoteWriter {
    /// The keys and values to publish, in this order. `for_all_releases`: a reader may not know short votes.
    pub fn write(&mut self, vote: &Vote, for_all_releases: bool) -> Vec<(&'static str, String)> {
        let mut values = Vec::new();
        let needs_all_forms = for_all_releases || vote.voters.len() <= ALWAYS_WHOLE_MAX;
        if needs_all_forms || vote.voters.toggled(&self.whole).len() * CHANGED_ONE_IN > vote.voters.len() {
            self.whole = vote.voters.clone();
            values.push((VOTE, vote.to_string()));
        }
        let short = Vote { voters: vote.voters.toggled(&self.whole), ..vote.clone() };
        values.push((SHORT_VOTE, format!("{:x}\n{short}", self.whole.fingerprint())));
        values.extend(needs_all_forms.then(|| (VOTE_BY_NAME, vote.by_name())));
        values
    }
}

/// Parses the votes of the other nodes. Most of them publish the same texts, which it parses once.
#[derive(Default)]
pub(super) struct VoteReader(HashMap<(u128, Option<u128>), Option<Arc<Vote>>>);

impl VoteReader {
    /// `None`: a text is invalid, or only one of the two has arrived since a change.
    pub fn read(&mut self, whole: &str, short: Option<&str>) -> Option<Arc<Vote>> {
        if self.0.len() > PARSED_MAX {
            self.0.clear();
        }
        let hash = |text: &str| xxh3_128(text.as_bytes());
        self.0.entry((hash(whole), short.map(hash))).or_insert_with(|| parse(whole, short).map(Arc::new)).clone()
    }
}

fn parse(whole: &str, short: Option<&str>) -> Option<Vote> {
    let whole = Vote::parse(whole)?;
    let Some(short) = short else { return Some(whole) };
    let (fingerprint, short) = short.split_once('\n')?;
    let short = Vote::parse(short)?;
    let belong_together = u128::from_str_radix(fingerprint, 16) == Ok(whole.voters.fingerprint());
    belong_together.then(|| Vote { voters: whole.voters.toggled(&short.voters), ..short })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Voter;

    /// Each set has replaced one voter of the set before.
    fn vote(number: u64) -> Vote {
        Vote::new(number, (number..number + 240).map(|id| Voter { node_id: format!("{id:064}"), id }).collect())
    }

    #[test]
    fn votes_take_a_tenth_of_their_bytes_while_hosts_are_replaced() {
        let (mut writer, mut reader) = (VoteWriter::default(), VoteReader::default());
        let (mut published, mut bytes, mut plain_bytes) = (HashMap::new(), 0, 0);
        for vote in (1..100).map(vote) {
            let values = writer.write(&vote, false);
            bytes += values.iter().map(|(_, text)| text.len()).sum::<usize>();
            plain_bytes += vote.to_string().len() + vote.by_name().len();
            published.extend(values);
            let read = reader.read(&published[VOTE], Some(&published[SHORT_VOTE])).unwrap();
            assert_eq!(read.to_string(), vote.to_string());
        }
        assert!(bytes < plain_bytes / 10, "{bytes} of {plain_bytes}");
    }

    #[test]
    fn a_short_vote_needs_its_own_whole_vote() {
        let mut writer = VoteWriter::default();
        let [old, new] = [1, 100].map(|number| HashMap::<_, _>::from_iter(writer.write(&vote(number), false)));
        assert_eq!(parse(&old[VOTE], Some(&new[SHORT_VOTE])), None);
        assert_eq!(parse(&new[VOTE], Some(&old[SHORT_VOTE])), None);
    }
}
