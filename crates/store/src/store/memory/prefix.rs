//! Finds the prefix that floods a kind, in a sample of its keys.
//!
//! A name is a row of *words*, each with the separator after it. Numbers and hashes count as one and the same word. So
//! `shop:0:seen:9f3a` and `shop:1:seen:07c2` have the prefix `shop:*:seen:*`, and `shop:0:job:7` has another.
//! The key of a request's limit has one word, which is its rule.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::record::{Key, KeyBuf, Stamp};

/// A prefix has at most so many words.
const WORDS_MAX: u8 = 15;
/// A longer word is taken for a hash.
const WORD_LEN_MAX: usize = 15;
/// One part in this many of a sample's bytes is *young*. A flood has at least such a part of those.
const YOUNG_PARTS: usize = 4;

/// A flood has at least one part in this many of all bytes. Eviction would search too long for a smaller one.
const FLOOD_PARTS: usize = 24;

/// A limit of requests has the key `request:RULE:CLIENT`.
const REQUEST: &[u8] = b"request:";
/// The rule of another limit lies within so many bytes. So long names of clients do not slow eviction down.
const RULE_LEN_MAX: usize = 96;

/// How long a key lasts, roughly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lifetime(u8);

impl Lifetime {
    pub const ENDLESS: Self = Self(0);
    pub const ANY_TTL: Self = Self(1);

    /// Tells a limit's second, minute, hour, day and month apart. No usual window is near a bound.
    pub fn of_window(ms: u64) -> Self {
        const BOUNDS_S: [u64; 4] = [7, 7 * 60, 7 * 3_600, 4 * 86_400];
        Self(1 + BOUNDS_S.partition_point(|bound| *bound < ms / 1_000) as u8)
    }
}

/// A key of a sample.
#[derive(Clone)]
pub(crate) struct Sampled {
    pub key: KeyBuf,
    pub lifetime: Lifetime,
    /// It is a limit that has had a single hit.
    pub has_one_hit: bool,
    /// The memory that its entry takes.
    pub bytes: usize,
    /// When it was written, by the hybrid logical clock.
    pub stamp: Stamp,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Word<'a> {
    /// Its letters before a number. `None`: any word.
    stem: Option<&'a [u8]>,
    has_number: bool,
    separator: Option<u8>,
}

impl<'a> Word<'a> {
    fn any_before(separator: Option<u8>) -> Self {
        Self { stem: None, has_number: true, separator }
    }

    fn parse(text: &'a [u8]) -> Self {
        let separator = text.last().copied().filter(is_separator);
        let text = &text[..text.len() - usize::from(separator.is_some())];
        let (letters, number) = text.split_at(text.iter().position(u8::is_ascii_digit).unwrap_or(text.len()));
        let is_hexadecimal = !text.is_empty() && text.iter().all(u8::is_ascii_hexdigit);
        let is_hash = is_hexadecimal || letters.len() > WORD_LEN_MAX || !number.iter().all(u8::is_ascii_digit);
        Self { stem: Some(if is_hash { &[] } else { letters }), has_number: is_hash || !number.is_empty(), separator }
    }

    fn hash(self, seed: u64) -> u64 {
        let rest = u64::from(self.separator.unwrap_or(b'0')) << 1 | u64::from(self.has_number);
        xxh3_64_with_seed(self.stem.unwrap_or_default(), seed ^ rest)
    }
}

fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_punctuation() || *byte == b' '
}

fn words_of(key: Key<'_>) -> impl Iterator<Item = Word<'_>> {
    // Rules may differ only in numbers. A client must not split its rule by the words that it sends.
    let rule = key.name.strip_prefix(REQUEST).filter(|_| key.is_limit()).and_then(|rest| {
        let stem = &key.name[..REQUEST.len() + memchr::memchr(b':', rest)?];
        Some(Word { stem: Some(stem), has_number: false, separator: Some(b':') })
    });
    let name = match rule {
        Some(_) => &[],
        None if key.is_limit() => &key.name[..key.name.len().min(RULE_LEN_MAX)],
        None => key.name,
    };
    rule.into_iter().chain(name.split_inclusive(is_separator).map(Word::parse))
}

/// The keys of one namespace and one [`Lifetime`] that begin with the same words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prefix {
    hash: u32,
    words: u8,
    /// Its last word stands for any word.
    is_open: bool,
}

impl Prefix {
    /// It takes the low 41 bits.
    pub fn to_bits(self) -> u64 {
        u64::from(self.hash) | u64::from(self.words) << 32 | u64::from(self.is_open) << 40
    }

    pub fn from_bits(bits: u64) -> Self {
        Self { hash: bits as u32, words: (bits >> 32) as u8, is_open: bits >> 40 & 1 != 0 }
    }

    pub fn covers(self, key: Key<'_>, lifetime: Lifetime) -> bool {
        self.hash_of(key, lifetime) == self.hash
    }

    fn words_in(self, key: Key<'_>) -> impl Iterator<Item = Word<'_>> {
        (1..=self.words).zip(words_of(key)).map(move |(number, word)| {
            if self.is_open && number == self.words { Word::any_before(word.separator) } else { word }
        })
    }

    fn hash_of(self, key: Key<'_>, lifetime: Lifetime) -> u32 {
        let seed = xxh3_64_with_seed(key.namespace, lifetime.0.into());
        self.words_in(key).fold(seed, |hash, word| word.hash(hash)) as u32
    }

    /// The prefix as a pattern with stars. `key` is one that it covers.
    pub fn pattern(self, key: Key<'_>) -> Vec<u8> {
        let mut pattern = Vec::new();
        for word in self.words_in(key) {
            pattern.extend(word.stem.unwrap_or_default());
            pattern.extend(word.has_number.then_some(b'*'));
            pattern.extend(word.separator);
        }
        // One star stands for all that follows the last letters.
        let letters = pattern.iter().rposition(|byte| !is_separator(byte)).map_or(0, |last| last + 1);
        let separators = pattern[letters..].iter().take_while(|byte| **byte != b'*').count();
        pattern.truncate(letters + separators);
        pattern.push(b'*');
        pattern
    }
}

/// Keys of a sample, each with its bytes if it is young, and otherwise with 0.
type Group<'a> = Vec<(&'a Sampled, usize)>;

fn bytes_of(group: &Group<'_>) -> usize {
    group.iter().map(|(sampled, _)| sampled.bytes).sum()
}

/// Splits `group` by a label. Returns the largest part among those that still grow.
fn flooding_part<'a, L: Ord>(group: &Group<'a>, labels: impl IntoIterator<Item = L>) -> Option<(L, Group<'a>)> {
    let young_bytes = |group: &Group<'_>| group.iter().map(|(_, young)| young).sum::<usize>();
    let enough = young_bytes(group).div_ceil(YOUNG_PARTS);
    let mut parts = BTreeMap::<L, Group<'a>>::new();
    for (member, label) in group.iter().zip(labels) {
        parts.entry(label).or_default().push(*member);
    }
    parts.into_iter().max_by_key(|(_, part)| (young_bytes(part).min(enough), bytes_of(part)))
}

/// Word `index` of each key. A word that no other key has there is a name or a token, and stands for any word.
fn words_at<'a>(group: &Group<'a>, index: u8) -> Vec<Option<Word<'a>>> {
    let word_of = |(sampled, _): &(&'a Sampled, usize)| words_of(sampled.key.as_key()).nth(index.into());
    let words: Vec<_> = group.iter().map(word_of).collect();
    let mut counts = BTreeMap::<Word<'a>, usize>::new();
    words.iter().flatten().for_each(|word| *counts.entry(*word).or_default() += 1);
    let shared = |word: Word<'a>| if counts[&word] > 1 { word } else { Word::any_before(word.separator) };
    words.into_iter().map(|word| word.map(shared)).collect()
}

/// The prefix that floods, and one of its keys. `None`: the sample is empty.
pub(crate) fn flooding(sample: &[Sampled]) -> Option<(Prefix, Key<'_>)> {
    let mut group: Group<'_> = sample.iter().map(|sampled| (sampled, 0)).collect();
    group.sort_unstable_by_key(|(sampled, _)| std::cmp::Reverse(sampled.stamp));
    let mut left = bytes_of(&group) / YOUNG_PARTS;
    for (sampled, young) in &mut group {
        *young = sampled.bytes.min(left);
        left -= *young;
    }
    narrow(group)
}

/// Follows the names word by word into the [`flooding_part`]. If no key is young, that is the prefix with the most bytes.
/// Returns one of its keys too. `None`: the group is empty.
pub(crate) fn narrow(mut group: Group<'_>) -> Option<(Prefix, Key<'_>)> {
    let all_bytes = bytes_of(&group);
    (_, group) = flooding_part(&group, group.iter().map(|(it, _)| (it.key.as_key().namespace, it.lifetime)))?;
    let mut prefix = Prefix { hash: 0, words: 0, is_open: false };
    while prefix.words < WORDS_MAX && !prefix.is_open {
        let (Some(word), part) = flooding_part(&group, words_at(&group, prefix.words))? else { break };
        if bytes_of(&part) < all_bytes / FLOOD_PARTS {
            break;
        }
        group = part;
        prefix.words += 1;
        prefix.is_open = word.stem.is_none();
    }
    let (example, _) = group.first()?;
    prefix.hash = prefix.hash_of(example.key.as_key(), example.lifetime);
    Some((prefix, example.key.as_key()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key<'_> {
        Key { namespace: b"", name: name.as_bytes() }
    }

    /// Names with their bytes, the oldest first. `#` becomes a number, `%` a hash and `?` a user's name.
    fn sample_of(rows: &[(&str, usize, usize)]) -> Vec<Sampled> {
        let names = rows.iter().flat_map(|(name, count, bytes)| vec![(name, *bytes); *count]);
        let sampled = |((name, bytes), stamp): ((&&str, usize), u64)| {
            let hash = xxh3_64_with_seed(b"", stamp);
            let user: String = hash.to_le_bytes().iter().map(|byte| char::from(b'g' + byte % 20)).collect();
            let name = name.replace('#', &stamp.to_string()).replace('%', &format!("{hash:x}")).replace('?', &user);
            let (key, stamp) = (KeyBuf::new(key(&name)), Stamp::from_bits(stamp));
            Sampled { key, lifetime: Lifetime::ANY_TTL, has_one_hit: false, bytes, stamp }
        };
        names.zip(1..).map(sampled).collect()
    }

    #[test]
    fn a_prefix_covers_the_flood_and_none_of_the_few() {
        for (flood, few, pattern) in [
            ("seen:#", "job:#", "seen:*"),
            ("app:cache:0:seen:%", "app:cache:0:framework/schedule-%", "app:cache:*:seen:*"),
            ("user:#:seen", "user:#:lock", "user:*:seen*"),
            ("seen:?", "job:?", "seen:*"),
            ("hits:2001:db8:#::1", "job:#", "hits:*"),
            ("row#", "lock#", "row*"),
            ("%", "cron", "*"),
            ("?", "job:#", "*"),
        ] {
            let sample = sample_of(&[(few, 5, 100), (flood, 100, 100), (few, 5, 100)]);
            let (prefix, example) = flooding(&sample).unwrap();
            assert_eq!(String::from_utf8(prefix.pattern(example)).unwrap(), pattern);
            assert_eq!(Prefix::from_bits(prefix.to_bits()), prefix);
            for (index, sampled) in sample.iter().enumerate() {
                assert_eq!(
                    prefix.covers(sampled.key.as_key(), Lifetime::ANY_TTL),
                    (5..105).contains(&index),
                    "{:?}",
                    sampled.key
                );
            }
            assert!(!prefix.covers(example, Lifetime::ENDLESS));
            assert!(!prefix.covers(Key { namespace: b"other", ..example }, Lifetime::ANY_TTL));
        }
    }

    #[test]
    fn the_flood_is_the_largest_prefix_that_still_grows() {
        for rows in [
            [("stock:#", 70, 100), ("flood:#", 30, 100)],
            [("flood:#", 90, 100), ("job:#", 15, 100)],
            [("flood:#", 20, 10_000), ("job:#", 100, 100)],
        ] {
            let sample = sample_of(&rows);
            let (prefix, example) = flooding(&sample).unwrap();
            assert_eq!(prefix.pattern(example), b"flood:*", "{rows:?}");
        }
    }
}
