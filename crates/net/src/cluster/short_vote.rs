//! Keeps votes short in gossip. A vote of 240 voters has 20 KB, and each node casts three for one ballot.
//!
//! So a node seldom publishes a *whole vote*. Its *short vote* has the fingerprint of that one's set, and of the voters
//! only those that have come or gone since.

use std::collections::HashMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use super::schema::{SHORT_VOTE, VOTE};
use super::{Vote, VoterSet};

/// A whole vote is due when more than one in so many voters has changed.
const CHANGED_ONE_IN: usize = 8;

/// Most parsed votes that a reader keeps.
const PARSED_MAX: usize = 64;

/// Chooses the forms in which this node publishes its votes.
#[derive(Default)]
pub(super) struct VoteWriter {
    /// The set of the last whole vote.
    whole: Option<VoterSet>,
}

impl VoteWriter {
    /// The keys and values to publish, in this order.
    pub fn write(&mut self, vote: &Vote) -> Vec<(String, String)> {
        let mut values = Vec::new();
        self.whole.take_if(|whole| vote.voters.toggled(whole).len() * CHANGED_ONE_IN > vote.voters.len());
        let whole = self.whole.get_or_insert_with(|| {
            values.push((VOTE.to_owned(), vote.to_string()));
            vote.voters.clone()
        });
        let short = Vote { voters: vote.voters.toggled(whole), ..vote.clone() };
        values.push((SHORT_VOTE.to_owned(), format!("{:x}\n{short}", whole.fingerprint())));
        values
    }
}

/// Parses the votes of the other nodes. Most of them publish the same texts, which it parses once.
#[derive(Default)]
pub struct VoteReader(HashMap<(u128, u128), Option<Arc<Vote>>>);

impl VoteReader {
    /// `None`: a text is invalid, or only one of the two has arrived since a change.
    pub fn read(&mut self, whole: &str, short: &str) -> Option<Arc<Vote>> {
        if self.0.len() > PARSED_MAX {
            self.0.clear();
        }
        let hash = |text: &str| xxh3_128(text.as_bytes());
        self.0.entry((hash(whole), hash(short))).or_insert_with(|| parse(whole, short).map(Arc::new)).clone()
    }
}

fn parse(whole: &str, short: &str) -> Option<Vote> {
    let whole = Vote::parse(whole)?;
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
    fn votes_take_a_sixth_of_their_bytes_while_hosts_are_replaced() {
        let (mut writer, mut reader) = (VoteWriter::default(), VoteReader::default());
        let mut published = HashMap::<String, String>::new();
        let mut bytes = 0;
        let mut plain_bytes = 0;
        for vote in (1..100).map(vote) {
            let values = writer.write(&vote);
            bytes += values.iter().map(|(_, text)| text.len()).sum::<usize>();
            plain_bytes += vote.to_string().len();
            published.extend(values);
            let read = reader.read(&published[VOTE], &published[SHORT_VOTE]).unwrap();
            assert_eq!(read.to_string(), vote.to_string());
        }
        assert!(bytes < plain_bytes / 6, "{bytes} of {plain_bytes}");
    }

    #[test]
    fn a_short_vote_needs_its_own_whole_vote() {
        let mut writer = VoteWriter::default();
        let [old, new] = [1, 100].map(|number| HashMap::<_, _>::from_iter(writer.write(&vote(number))));
        assert_eq!(parse(&old[VOTE], &new[SHORT_VOTE]), None);
        assert_eq!(parse(&new[VOTE], &old[SHORT_VOTE]), None);
    }
}
