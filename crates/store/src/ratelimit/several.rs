//! Several rules on one key. Each pair of policy and window has its own count, so that all rules hold.
//!
//! A changed rule looks like a second one. So a rule that is new to a key starts with the hits of the most similar
//! window, and from then on they age by the new window.

use std::cmp::Reverse;
use std::iter::once;

use super::{Buckets, Count, Decision, Hit, Policy, Rule, WINDOW_MS_MAX, quotient};

/// The first byte of each policy's count. It is not a digit, so the value never parses as a number.
const KINDS: &[u8] = b"fsg";

/// Bytes of a count in a list: its kind, its window, two words, and how much earlier than the list it ends.
const ITEM_LEN: usize = 1 + 4 * 8;

/// The first byte of a list of counts.
const LIST: u8 = b'l';

/// Most counts of one key. The least recently changed one gives way.
const COUNTS_MAX: usize = 8;

/// A key's only hit is taken for the current request for so many milliseconds.
const SAME_REQUEST_MS: u64 = 1_000;

/// The state to store: its bytes, and its TTL in milliseconds.
type StoredState = (Vec<u8>, u64);

impl Count {
    /// `None`: no rule has this window.
    fn new(policy: Policy, [window_ms, words @ ..]: [u64; 3], left_ms: u64) -> Option<Self> {
        (1..=WINDOW_MS_MAX).contains(&window_ms).then_some(Self { policy, window_ms, words, left_ms })
    }

    fn decode(state: &[u8], left_ms: u64) -> Option<Self> {
        let policy = Policy::ALL[KINDS.iter().position(|kind| state.first() == Some(kind))?];
        let (&[window, first, second], []) = state[1..].as_chunks() else { return None };
        Self::new(policy, [window, first, second].map(u64::from_le_bytes), left_ms)
    }

    fn encode(self) -> impl Iterator<Item = u8> {
        let words = once(self.window_ms).chain(self.words);
        once(KINDS[self.policy as usize]).chain(words.flat_map(u64::to_le_bytes))
    }

    /// The hits that count now, rounded up, and the milliseconds since the first of them if they came at once.
    fn hits_and_age(self) -> (u64, u64) {
        let Self { policy, window_ms: window, words: [first, _], left_ms } = self;
        let (hits, lifetime_ms) = match policy {
            _ if left_ms == 0 => (0, 0),
            Policy::Fixed | Policy::Allowance => (first, window),
            Policy::Sliding => (quotient(Buckets::of(Some(self), window).used(window), window), 2 * window),
            Policy::Gcra => {
                let hits = quotient(self.owed(), window);
                (hits, hits.saturating_mul(window) / first.max(1))
            }
        };
        (hits, lifetime_ms.saturating_sub(left_ms))
    }

    /// The count with which `rule` continues this one, which has these `hits`.
    fn carried_to(self, rule: &Rule, hits: u64) -> Option<Self> {
        match (self.policy, rule.policy) {
            // A longer window keeps its start. A shorter one ends within its own length.
            (Policy::Fixed, Policy::Fixed) => {
                let left_ms = (self.left_ms + rule.window_ms.saturating_sub(self.window_ms)).min(rule.window_ms);
                Some(rule.state([hits, 0], left_ms))
            }
            (Policy::Gcra, Policy::Gcra) => {
                Some(rule.gcra_state((self.owed() * u128::from(rule.window_ms)).div_ceil(self.window_ms.into())))
            }
            _ => rule.weigh(Hit { cost: hits.min(rule.limit) as i64, counts: true }, None).1,
        }
    }
}

/// The counts of a key, the most recently changed one first.
#[derive(Default)]
pub struct Counts(Vec<Count>);

impl Counts {
    /// A counter of `hits` in a fixed window that ends in `left_ms`.
    pub fn of_counter(hits: i64, window_ms: u64, left_ms: u64) -> Self {
        Self(Vec::from_iter(Count::new(Policy::Fixed, [window_ms, hits.max(0) as u64, 0], left_ms)))
    }

    /// Decodes a stored state that expires in `left_ms`. Other bytes hold no count.
    pub fn of_state(state: &[u8], left_ms: u64) -> Self {
        let Some(list) = state.strip_prefix(&[LIST]) else {
            return Self(Vec::from_iter(Count::decode(state, left_ms)));
        };
        let count = |item: &[u8; ITEM_LEN]| {
            let (state, earlier_ms) = item.split_last_chunk()?;
            Count::decode(state, left_ms.saturating_sub(u64::from_le_bytes(*earlier_ms)))
        };
        Self(list.as_chunks().0.iter().take(COUNTS_MAX).filter_map(count).collect())
    }

    /// Decides a hit by `rule`. The new state is that of the whole key.
    pub fn decide(mut self, rule: &Rule, hit: Hit) -> (Decision, Option<StoredState>) {
        let rule = &rule.plain();
        let is_own = |count: &Count| count.policy == rule.policy && count.window_ms == rule.window_ms;
        let own = self.0.iter().position(is_own).map(|at| self.0.remove(at));
        let carried = if own.is_none() { self.carried_to(rule, hit) } else { None };
        let (decision, changed) = rule.weigh(hit, own.filter(|it| it.left_ms != 0).or(carried));
        if hit == Hit::ADD_RULE && own.is_none() {
            let ended = rule.state([0, 0], 0);
            return (decision, Some(self.encode_after(carried.unwrap_or(ended), SAME_REQUEST_MS)));
        }
        let encode = |count: Count| {
            if self.0.is_empty() { (count.encode().collect(), count.left_ms) } else { self.encode_after(count, 1) }
        };
        // After a denial the carried hits must age, although nothing is counted.
        (decision, changed.or(carried.filter(|_| !decision.allowed)).map(encode))
    }

    /// The count with which a rule that is new to the key starts. `None`: it starts without hits.
    fn carried_to(&self, rule: &Rule, hit: Hit) -> Option<Count> {
        // A full list may have dropped this very rule, so it errs on the strict side.
        let is_full = self.0.len() == COUNTS_MAX;
        let unlikeness = |count: &Count| {
            let longer = count.window_ms.max(rule.window_ms);
            if is_full { 0 } else { (longer << 20) / count.window_ms.min(rule.window_ms) }
        };
        let source = self.0.iter().min_by_key(|count| (unlikeness(count), Reverse(count.hits_and_age().0)))?;
        let (hits, age_ms) = source.hits_and_age();
        // The first request of a client meets the rules of its key one after the other.
        let is_same_request = !is_full && hit.counts && hit.cost as u64 == hits && age_ms < SAME_REQUEST_MS;
        source.carried_to(rule, hits).filter(|_| hits != 0 && !is_same_request)
    }

    /// The list that begins with `first`. It expires with its last count, or after `least_ms`. Each count says how much
    /// earlier it ends.
    fn encode_after(mut self, first: Count, least_ms: u64) -> StoredState {
        self.0.insert(0, first);
        self.0.truncate(COUNTS_MAX);
        let left_ms = self.0.iter().map(|count| count.left_ms).fold(least_ms, u64::max);
        let items = self.0.iter().flat_map(|count| count.encode().chain((left_ms - count.left_ms).to_le_bytes()));
        (once(LIST).chain(items).collect(), left_ms)
    }
}
