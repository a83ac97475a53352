//! The records of `ephpm_kv_drain()`, and what a counter has gained since its mark. See `docs/design/drain.md`.
//!
//! This module does no I/O. The records are stored data: a later release must read them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::record::{Incarnation, KEY_LEN_MAX, Key, KeyBuf, Stamp, State};
use kv_store::store::{Account, Amount, amounts_of, counter_value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::inspect;

/// Longest prefix in bytes. The names of its records are longer.
pub const PREFIX_LEN_MAX: usize = 1_000;

/// The key of a mark with a long name keeps so many bytes, and a hash fills it up to [`KEY_LEN_MAX`].
const KEPT_LEN: usize = KEY_LEN_MAX - 32;

/// A mark remembers so many incarnations that its counter lacks. One may be on a host that is cut off.
const ABSENT_MAX: usize = 4;

/// No stamp has this bit. It tells a [`Position`] from the incarnations in a mark.
const POSITION: u64 = 1 << 63;

/// The bytes of one incarnation in a mark, with an amount of up to a million.
const PART_BYTES: usize = 22;

/// A mark outlives its counter by so many milliseconds. The counter may be on a host that is cut off.
pub const MARK_OUTLIVES_MS: u64 = 3_600_000;

/// The last batch of a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// From 1.
    pub number: u64,
    /// Empty once the marks have them.
    pub gains: Vec<Gain>,
    /// Where the walk for the next batch goes on; `None`: at the start.
    pub cursor: Option<String>,
    /// The marks of earlier batches that have no room under their own keys. They count instead of those keys.
    pub carried: Marks,
    /// From this stamp on, all callers have known ledgers. `None`: release 0.3.0 has written the batch.
    pub since: Option<Stamp>,
}

/// Marks by the names of their counters.
pub type Marks = BTreeMap<Vec<u8>, Carried>;

/// A mark in a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// The mark.
    pub mark: Mark,
    /// Since when its counter has been found ended, in milliseconds of the wall clock.
    pub ended_ms: Option<u64>,
}

impl Carried {
    /// The bytes that the mark of `name` takes when its counter has ended and begun often.
    pub fn grown_len(name: &[u8]) -> usize {
        name.len() + 10 + (1 + ABSENT_MAX) * PART_BYTES
    }

    /// Notes whether its counter has ended, and returns whether the mark stays.
    pub fn outlives(&mut self, has_ended: bool, wall_ms: u64) -> bool {
        self.ended_ms = has_ended.then(|| self.ended_ms.unwrap_or(wall_ms));
        self.ended_ms.is_none_or(|ended_ms| wall_ms.saturating_sub(ended_ms) < MARK_OUTLIVES_MS)
    }
}

/// One counter of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gain {
    /// The name of its key.
    pub name: Vec<u8>,
    /// Not 0.
    pub amount: i64,
    /// Its mark after this batch.
    pub mark: Mark,
}

/// What batches have handed out of a counter: the amount of each incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(Vec<Amount>);

/// How much of an account's sum batches have handed out. A mark stores it like an incarnation, which release 0.3.0 can read.
#[derive(Default)]
struct Position {
    account: Stamp,
    until: Stamp,
    sum: i64,
}

/// A record begins with a line that has the number of its batch, for operators. An `addition` follows its content.
fn encode(number: u64, content: impl Serialize, addition: Option<impl Serialize>) -> Bytes {
    let addition = addition.map_or(Bytes::new(), |it| inspect::encode(&it));
    [format!("batch {number}\n").as_bytes(), &inspect::encode(&content), &addition].concat().into()
}

/// The number, the content, and the bytes after the content.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<(u64, T, &[u8])> {
    let mut parts = bytes.strip_prefix(b"batch ")?.splitn(2, |byte| *byte == b'\n');
    let number = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    let (content, rest) = postcard::take_from_bytes(parts.next()?).ok()?;
    Some((number, content, rest))
}

impl Batch {
    /// The value of [its key](Key::drain_batch).
    pub fn encode(&self) -> Bytes {
        encode(self.number, (&self.gains, &self.cursor, &self.carried), self.since)
    }

    /// `None`: the value is no batch.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (number, (gains, cursor, carried), rest) = decode(bytes)?;
        Some(Self { number, gains, cursor, carried, since: inspect::decode(rest) })
    }
}

impl Mark {
    /// What the names of the marks of `prefix` have before the name of their counter.
    fn name_prefix(prefix: Key<'_>) -> Vec<u8> {
        format!("drained:{}:", prefix.name.len()).into_bytes()
    }

    /// How the keys of all marks of `prefix` begin.
    pub fn key_prefix(prefix: Key<'_>) -> KeyBuf {
        let name = [&Self::name_prefix(prefix), prefix.name].concat();
        KeyBuf::new(Key { name: &name[..name.len().min(KEPT_LEN)], ..prefix })
    }

    /// The key of the mark of the counter `name`.
    pub fn key(prefix: Key<'_>, name: &[u8]) -> KeyBuf {
        let mut name = [&Self::name_prefix(prefix), name].concat();
        if name.len() >= KEY_LEN_MAX {
            name = [&name[..KEPT_LEN], format!("{:032x}", xxh3_128(&name)).as_bytes()].concat();
        }
        KeyBuf::new(Key { name: &name, ..prefix })
    }

    /// The name of the counter whose mark has `key`. `None`: the key has only its beginning.
    pub fn counter_in_key<'k>(prefix: Key<'_>, key: &'k [u8]) -> Option<&'k [u8]> {
        key.get(Self::name_prefix(prefix).len()..).filter(|_| key.len() < KEY_LEN_MAX)
    }

    /// The name of a counter that is too long for the `key` of its mark. `None`: the value is no mark.
    pub fn counter_in_value(prefix: Key<'_>, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let (_, (_, rest), _) = decode::<(Self, Vec<u8>)>(value)?;
        let name = [key.get(Self::name_prefix(prefix).len()..KEPT_LEN)?, &rest].concat();
        (name.len() <= KEY_LEN_MAX).then_some(name)
    }

    /// The value of the mark of `name` after the batch `number`. It ends with what a shortened key lacks of the name.
    pub fn encode(&self, number: u64, prefix: Key<'_>, name: &[u8]) -> Bytes {
        encode(number, self, name.get(KEPT_LEN - Self::name_prefix(prefix).len()..))
    }

    /// The mark, with the number of its batch. `None`: the value is no mark.
    pub fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        decode(bytes).map(|(number, mark, _)| (number, mark))
    }

    fn incarnations(&self) -> impl Iterator<Item = Amount> {
        self.0.iter().copied().filter(|(of, _)| of.stamp.to_bits() & POSITION == 0)
    }

    fn position(&self) -> Position {
        let found = self.0.iter().find(|(of, _)| of.stamp.to_bits() & POSITION != 0);
        found.map_or_else(Position::default, |&(of, sum)| Position {
            account: Stamp::from_bits(of.stamp.to_bits() & !POSITION),
            until: Stamp::from_bits(of.origin),
            sum,
        })
    }

    /// Whether this mark can tell how much of `account` was handed out. It cannot if an old copy has brought back
    /// incarnations that it has forgotten.
    pub fn can_read(&self, account: &Account) -> bool {
        let position = self.position();
        if position.account == account.id {
            return position.until <= account.summed_until();
        }
        let oldest = self
            .incarnations()
            .map(|(of, _)| of.stamp)
            .min()
            .filter(|_| self.0.len() > ABSENT_MAX)
            .unwrap_or(Stamp::NONE);
        let mut stamps = account.spans.iter().map(|span| span.0).chain(account.latest.iter().map(|(of, _)| of.stamp));
        stamps.all(|stamp| stamp > position.until && stamp >= oldest)
    }

    /// What the counter `name` has gained since this mark; `None`: nothing. `state` counts only if it is a counter of an
    /// owner. `account` must be read after it, and be one that the mark [can read](Self::can_read).
    pub fn gain(&self, name: &[u8], state: Option<&State>, account: Option<&Account>) -> Option<Gain> {
        let drained = |id| self.incarnations().find(|(of, _)| *of == id).map_or(0, |(_, amount)| amount);
        let of_owner = state.filter(|state| state.diverged.is_none());
        let live = of_owner.and_then(|it| Some(amounts_of(it.incarnation, counter_value(it)?, it.counted()?)));
        let mut parts = live.unwrap_or_default();
        let mut position = self.position();
        let mut amount = 0;
        if let Some(account) = account {
            if account.summed_until() > position.until {
                let is_summed = |(of, _): &Amount| of.stamp > position.until && account.has_summed(of.stamp);
                let known = if position.account == account.id { position.sum } else { 0 };
                amount += i128::from(account.sum.wrapping_sub(known));
                amount -= self.incarnations().filter(is_summed).map(|(_, it)| i128::from(it)).sum::<i128>();
                parts.retain(|part| !is_summed(part));
                position = Position { account: account.id, until: account.summed_until(), sum: account.sum };
            }
            for &(id, last) in &account.latest {
                let is_outdated = account.is_copy && last.unsigned_abs() < drained(id).unsigned_abs();
                if parts.iter().all(|(of, _)| *of != id) {
                    parts.push((id, if is_outdated { drained(id) } else { last }));
                }
            }
        }
        amount += parts.iter().map(|&(id, now)| i128::from(now) - i128::from(drained(id))).sum::<i128>();
        let Position { account: id, until, sum } = position;
        let absent: Vec<Amount> = self.incarnations().filter(|(of, _)| parts.iter().all(|it| it.0 != *of)).collect();
        // What the account adds takes the place of absent incarnations, so that a carried mark keeps its size.
        let added = usize::from(until != Stamp::NONE) + usize::from(account.is_some() && parts.len() > 1);
        parts.extend(absent.into_iter().take(ABSENT_MAX - added));
        if until != Stamp::NONE {
            let stamp = Stamp::from_bits(id.to_bits() | POSITION);
            parts.push((Incarnation { stamp, origin: until.to_bits() }, sum));
        }
        let amount = amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        (amount != 0).then(|| Gain { name: name.to_vec(), amount, mark: Self(parts) })
    }
}

#[cfg(test)]
mod tests {
    use kv_store::record::{Body, Name, Share, Term};

    use super::*;

    /// A counter with an amount in each of some incarnations. The first is its current one.
    fn counter(amounts: &[(u64, i64)]) -> State {
        let of = |origin| Incarnation { stamp: Stamp::from_bits(1), origin };
        let share = |&(origin, amount)| Share::new(of(origin), Name::from_word(origin), Stamp::from_bits(1), amount);
        let (incarnation, body) = (of(amounts[0].0), Body::Counter(amounts.iter().map(share).collect()));
        State {
            term: Term::from_bits(1),
            stamp: Stamp::from_bits(1),
            incarnation,
            ttl_ms: None,
            diverged: None,
            body,
            kind: None,
        }
    }

    #[test]
    fn each_incarnation_is_handed_out_once_although_it_goes_and_returns() {
        let mut mark = Mark::default();
        let states: [&[(u64, i64)]; 6] =
            [&[(1, 5)], &[(1, 5)], &[(2, 3)], &[(1, 6), (2, 4)], &[(2, 3), (1, 6)], &[(3, 9)]];
        let amounts = states.map(|amounts| {
            let gain = mark.gain(b"views", Some(&counter(amounts)), None)?;
            (_, mark) = Mark::decode(&gain.mark.encode(1, Key { namespace: b"", name: b"v" }, b"views"))?;
            Some(gain.amount)
        });
        assert_eq!(amounts, [Some(5), None, Some(3), Some(2), Some(-1), Some(9)]);
    }

    #[test]
    fn an_old_copy_in_a_new_account_adds_nothing_and_takes_nothing_back() {
        let account = |id, stamp, amount| Account {
            id: Stamp::from_bits(id),
            latest: vec![(Incarnation { stamp: Stamp::from_bits(stamp), origin: 1 }, amount)],
            is_copy: true,
            ..Account::default()
        };
        let mut mark = Mark::default();
        for stamp in 1..20 {
            assert!(mark.can_read(&account(stamp, stamp, 9)));
            mark = mark.gain(b"v", None, Some(&account(stamp, stamp, 9))).expect("a gain").mark;
            for old in (1..=stamp).map(|old| account(99, old, 5)) {
                assert!(!mark.can_read(&old) || mark.gain(b"v", None, Some(&old)).is_none(), "{old:?} after {mark:?}");
            }
        }
    }

    #[test]
    fn a_carried_mark_outlives_its_counter_by_an_hour() {
        let mut carried = Carried { mark: Mark::default(), ended_ms: None };
        let looks = [(true, 0), (false, 59), (true, 60), (true, 119), (true, 120)];
        let stays = looks.map(|(has_ended, minute)| carried.outlives(has_ended, minute * 60_000));
        assert_eq!(stays, [true, true, true, true, false]);
    }

    #[test]
    fn a_stored_batch_keeps_its_bytes() {
        let gains = Mark::default().gain(b"v", Some(&counter(&[(2, 3)])), None).into_iter().collect();
        let batch = Batch {
            number: 7,
            gains,
            cursor: None,
            since: None,
            carried: [(
                b"w".to_vec(),
                Carried {
                    mark: Mark(vec![(Incarnation { stamp: Stamp::from_bits(1), origin: 2 }, 4)]),
                    ended_ms: None,
                },
            )]
            .into(),
        };
        let bytes = b"batch 7\n\x01\x01v\x06\x01\x01\x02\x06\x00\x01\x01w\x01\x01\x02\x08\x00";
        assert_eq!((batch.encode(), Batch::decode(bytes)), (bytes[..].into(), Some(batch)));
    }
}
