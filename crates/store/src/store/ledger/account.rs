//! The ledger of a counter as a plain value. It is stored data: a later release must read it.

use serde::{Deserialize, Serialize};

use crate::record::{Incarnation, Key, KeyBuf, Shares, Stamp};

/// The first byte of the namespaces of ledgers. No setting can name such a namespace.
pub(crate) const LEDGER_PREFIX: u8 = 2;

/// Most spans of an account. Beyond that the oldest two become one.
const SPANS_MAX: usize = 4;

/// The amount of one incarnation.
pub type Amount = (Incarnation, i64);

impl Key<'_> {
    /// The key of this counter's ledger. It has the same slot and the same shard.
    pub fn ledger(&self) -> KeyBuf {
        KeyBuf::new(Key { namespace: &[&[LEDGER_PREFIX], self.namespace].concat(), ..*self })
    }

    /// Whether this is the key of a [ledger](Self::ledger).
    pub fn is_ledger(&self) -> bool {
        self.namespace.first() == Some(&LEDGER_PREFIX)
    }

    /// The counter of a ledger. Any other key stays as it is.
    pub fn without_ledger(&self) -> Self {
        Self { namespace: &self.namespace[usize::from(self.is_ledger())..], ..*self }
    }
}

/// Divides the `total` of a counter among its incarnations. The `current` one comes first.
pub fn amounts_of(current: Incarnation, total: i64, shares: &Shares) -> Vec<Amount> {
    // The current incarnation has all that is in no other.
    let mut amounts = vec![(current, total)];
    for share in shares.iter() {
        amounts[0].1 = amounts[0].1.wrapping_sub(share.amount);
        match amounts.iter_mut().find(|(of, _)| *of == share.incarnation) {
            Some((_, amount)) => *amount = amount.wrapping_add(share.amount),
            None => amounts.push((share.incarnation, share.amount)),
        }
    }
    amounts
}

/// What the expired incarnations of a counter had, for each drain that covers it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub Vec<Account>);

impl Ledger {
    /// The value of its key.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("postcard encodes this type")
    }

    /// `None`: the value is no ledger.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// The part of a ledger for one drain. Its size has a bound, however often the counter expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The length of the drain's prefix in bytes.
    pub prefix_len: usize,
    /// The stamp of its creation, which tells it from earlier accounts.
    pub id: Stamp,
    /// The stamp of the drain's last call before that.
    pub first_call: Stamp,
    /// The incarnations that have expired last.
    pub latest: Vec<Amount>,
    /// They come from a copy, which may be older than what the drain has read.
    pub is_copy: bool,
    /// The sum of all earlier incarnations.
    pub sum: i64,
    /// Their stamps, as ascending inclusive ranges. An incarnation between two ranges was deleted or replaced.
    pub spans: Vec<(Stamp, Stamp)>,
    /// The stamp of the drain's last call before `latest` was entered.
    pub last_call: Stamp,
    /// The drain has called between the last span and `latest`, so it may know an incarnation between them.
    pub has_gap: bool,
}

impl Account {
    /// The stamp of the last incarnation in the sum, if any.
    pub fn summed_until(&self) -> Stamp {
        self.spans.last().map_or(Stamp::NONE, |(_, last)| *last)
    }

    /// Whether the sum has the incarnation with this stamp.
    pub fn has_summed(&self, stamp: Stamp) -> bool {
        self.spans.iter().any(|(first, last)| (first..=last).contains(&&stamp))
    }

    /// Enters an expired counter. `call` is the stamp of the drain's last call. A repetition changes nothing.
    pub fn enter(&mut self, amounts: &[Amount], is_copy: bool, call: Stamp) {
        let news: Vec<Amount> = amounts.iter().copied().filter(|(of, _)| of.stamp > self.summed_until()).collect();
        let Some(first) = news.iter().map(|(of, _)| of.stamp).min() else { return };
        let earlier: Vec<Amount> = self.latest.extract_if(.., |(of, _)| of.stamp < first).collect();
        for &(Incarnation { stamp, .. }, amount) in &earlier {
            self.sum = self.sum.wrapping_add(amount);
            match self.spans.last_mut().filter(|_| !std::mem::take(&mut self.has_gap)) {
                Some((_, last)) => *last = stamp,
                None => self.spans.push((stamp, stamp)),
            }
        }
        if self.spans.len() > SPANS_MAX {
            self.spans[0].1 = self.spans.remove(1).1;
        }
        if !earlier.is_empty() {
            self.has_gap = call != self.last_call;
            self.last_call = call;
        }
        self.latest.retain(|(of, _)| news.iter().all(|(new, _)| new != of));
        self.latest.extend(news);
        self.latest.sort_unstable();
        self.is_copy = is_copy;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_ledger_keeps_its_bytes() {
        let mut account = Account {
            prefix_len: 6,
            id: Stamp::from_bits(7),
            first_call: Stamp::from_bits(8),
            last_call: Stamp::from_bits(8),
            ..Account::default()
        };
        for (stamp, call) in [(10, 8), (11, 8), (11, 8), (10, 8), (12, 9)] {
            account.enter(
                &[(Incarnation { stamp: Stamp::from_bits(stamp), origin: 5 }, 1)],
                false,
                Stamp::from_bits(call),
            );
        }
        let (ledger, bytes) = (Ledger(vec![account]), [1, 6, 7, 8, 1, 12, 5, 2, 0, 4, 1, 10, 11, 9, 1]);
        assert_eq!((ledger.encode(), Ledger::decode(&bytes)), (bytes.to_vec(), Some(ledger)));
    }
}
