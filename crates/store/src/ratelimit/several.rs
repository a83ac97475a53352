//! Several rules on one key. Each pair of policy and window has its own count, so that all rules hold.
//!
//! A changed rule looks like a second one. So a rule that is new to a key starts with the hits of the most similar
//! window, and from then on they age by the new window.

use std::cmp::Reverse;

use super::{
    Buckets, FIXED, GCRA, Held, Hit, Policy, Rule, SLIDING, STATE_LEN, StoredState, Weighed, decode, encode, owed,
};

/// The first byte of each policy's state.
const KINDS: [u8; 3] = [FIXED, SLIDING, GCRA];

/// The first byte of a list of counts.
const LIST: u8 = b'l';

/// Most counts of one key. The least recently changed one gives way.
const COUNTS_MAX: usize = 8;

/// A key's only hit is taken for the current request for so many milliseconds.
const SAME_REQUEST_MS: u64 = 1_000;

/// The state of one policy and window.
#[derive(Clone, Debug)]
struct Count {
    policy: Policy,
    window_ms: u64,
    state: Vec<u8>,
    /// 0: it has ended. It stays in the list, so that its rule is not new again.
    left_ms: u64,
}

impl Count {
    fn of(state: &[u8], left_ms: u64) -> Option<Self> {
        let policy = Policy::ALL[KINDS.iter().position(|kind| state.first() == Some(kind))?];
        let [window_ms, ..] = decode(state[0], state).filter(|words| (1..=super::WINDOW_MS_MAX).contains(&words[0]))?;
        Some(Self { policy, window_ms, state: state.to_vec(), left_ms })
    }

    fn is_of(&self, rule: &Rule) -> bool {
        (self.policy, self.window_ms) == (rule.policy, rule.window_ms)
    }

    fn held(&self) -> Held<'_> {
        (self.left_ms != 0).then_some((&self.state, self.left_ms))
    }

    /// The hits that count now, rounded up, and the milliseconds since the first of them if they came at once.
    fn hits_and_age(&self) -> (u64, u64) {
        let (window, Some([_, second, _])) = (self.window_ms, self.held().and_then(|(it, _)| decode(it[0], it))) else {
            return (0, 0);
        };
        let hits = |units: u128| u64::try_from(units.div_ceil(window.into())).unwrap_or(u64::MAX);
        match self.policy {
            Policy::Fixed | Policy::Allowance => (second, window.saturating_sub(self.left_ms)),
            Policy::Sliding => {
                let used = Buckets::of(self.held(), window).map_or(0, |buckets| buckets.used(window));
                (hits(used), (2 * window).saturating_sub(self.left_ms))
            }
            Policy::Gcra => {
                let hits = hits(owed(self.held(), &Rule { limit: second, window_ms: window, policy: self.policy }).0);
                (hits, (hits.saturating_mul(window) / second.max(1)).saturating_sub(self.left_ms))
            }
        }
    }

    /// The state with which `rule` continues this count. `None`: there are no hits.
    fn carried_to(&self, rule: &Rule) -> Option<StoredState> {
        let hits = Some(self.hits_and_age().0).filter(|hits| *hits != 0)?;
        match (self.policy, rule.policy) {
            // A longer window keeps its start. A shorter one ends within its own length.
            (Policy::Fixed, Policy::Fixed) => {
                let left_ms = (self.left_ms + rule.window_ms.saturating_sub(self.window_ms)).min(rule.window_ms);
                Some((encode(FIXED, [rule.window_ms, hits, 0]), left_ms))
            }
            (Policy::Gcra, Policy::Gcra) => Some(rule.gcra_state(owed(self.held(), rule).0)),
            _ => rule.weigh(Hit { cost: hits.min(rule.limit) as i64, counts: true }, None).1,
        }
    }
}

/// The counts of a key, the most recently changed one first.
#[derive(Clone, Debug, Default)]
pub struct Counts(Vec<Count>);

impl Counts {
    /// A counter of `hits` in a fixed window that ends in `left_ms`.
    pub fn of_counter(hits: i64, window_ms: u64, left_ms: u64) -> Self {
        Self(Count::of(&encode(FIXED, [window_ms, hits.max(0) as u64, 0]), left_ms).into_iter().collect())
    }

    /// Decodes a stored state that expires in `left_ms`. Other bytes hold no count.
    pub fn of_state(state: &[u8], left_ms: u64) -> Self {
        let Some(list) = state.strip_prefix(&[LIST]) else {
            return Self(Count::of(state, left_ms).into_iter().collect());
        };
        let count = |item: &[u8; STATE_LEN + 8]| {
            let (state, earlier_ms) = item.split_last_chunk()?;
            Count::of(state, left_ms.saturating_sub(u64::from_le_bytes(*earlier_ms)))
        };
        Self(list.as_chunks().0.iter().take(COUNTS_MAX).filter_map(count).collect())
    }

    /// Decides a hit by `rule`. The new state is that of the whole key.
    pub fn decide(mut self, rule: &Rule, hit: Hit) -> Weighed {
        let rule = &rule.plain();
        let own = self.0.iter().position(|count| count.is_of(rule)).map(|at| self.0.remove(at));
        let carried = if own.is_none() { self.carried_to(rule, hit) } else { None };
        let held = own.as_ref().and_then(Count::held).or(carried.as_ref().map(|(state, left)| (&state[..], *left)));
        let (decision, changed) = rule.weigh(hit, held);
        if hit == Hit::ADD_RULE && own.is_none() {
            let ended = || (encode(KINDS[rule.policy as usize], [rule.window_ms, 0, 0]), 0);
            let (state, left_ms) = carried.unwrap_or_else(ended);
            let count = Count { policy: rule.policy, window_ms: rule.window_ms, state, left_ms };
            return (decision, Some(self.encode_after(count, SAME_REQUEST_MS)));
        }
        // After a denial the carried hits must age, although nothing is counted.
        let changed = changed.or(carried.filter(|_| !decision.allowed));
        let Some(count) = changed.and_then(|(state, left_ms)| Count::of(&state, left_ms)) else {
            return (decision, None);
        };
        if self.0.is_empty() {
            return (decision, Some((count.state, count.left_ms)));
        }
        (decision, Some(self.encode_after(count, 1)))
    }

    /// The state with which a rule that is new to the key starts.
    fn carried_to(&self, rule: &Rule, hit: Hit) -> Option<StoredState> {
        // A full list may have dropped this very rule, so it errs on the strict side.
        let is_full = self.0.len() == COUNTS_MAX;
        let unlikeness = |count: &Count| {
            let (shorter, longer) = (count.window_ms.min(rule.window_ms), count.window_ms.max(rule.window_ms));
            if is_full { 0 } else { (longer << 20) / shorter }
        };
        let source = self.0.iter().min_by_key(|count| (unlikeness(count), Reverse(count.hits_and_age().0)))?;
        let (hits, age_ms) = source.hits_and_age();
        // The first request of a client meets the rules of its key one after the other.
        let is_same_request = !is_full && hit.counts && hit.cost as u64 == hits && age_ms < SAME_REQUEST_MS;
        source.carried_to(rule).filter(|_| !is_same_request)
    }

    /// The list that begins with `first`. It expires with its last count, or after `least_ms`. Each count says how much
    /// earlier it ends.
    fn encode_after(mut self, first: Count, least_ms: u64) -> StoredState {
        self.0.insert(0, first);
        self.0.truncate(COUNTS_MAX);
        let left_ms = self.0.iter().map(|count| count.left_ms).fold(least_ms, u64::max);
        let items =
            self.0.iter().flat_map(|count| count.state.iter().copied().chain((left_ms - count.left_ms).to_le_bytes()));
        (std::iter::once(LIST).chain(items).collect(), left_ms)
    }
}
