//! A host that has one key, and dice: what the histories of that key are made of.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kv_store::clock::Clock;
use kv_store::metrics::Lost;
use kv_store::record::{Body, Key, KeyBuf, KeyState, Share, State};
use kv_store::store::{Store, StoreOptions, Value, counter_value};

pub const KEY: Key<'static> = Key { namespace: b"", name: b"hits" };

pub struct Host {
    pub store: Store,
    pub hand: Arc<AtomicU64>,
}

impl Host {
    pub fn new(now: u64) -> Self {
        let (clock, hand) = Clock::manual(now);
        let segment = crate::seeded::segment(2 << 20);
        Self { store: Store::open(segment, clock, StoreOptions { clustered: true, value_max: 1 << 20 }), hand }
    }

    pub fn origin(&self) -> u64 {
        self.store.segment().origin()
    }

    pub fn value(&self) -> Option<i64> {
        let int = |value: Value<'_>| match value {
            Value::Int(value) => value,
            other => panic!("{other:?}"),
        };
        self.store.read(KEY, int).unwrap()
    }

    pub fn copy(&self) -> Option<KeyState> {
        let state = self.store.state(KEY).unwrap()?;
        if let Some(value) = counter_value(&state) {
            assert_eq!(self.value(), Some(value), "a state says what the store reads: {state:?}");
        }
        Some(KeyState { key: KeyBuf::new(KEY), state })
    }

    pub fn shares(&self) -> Vec<Share> {
        match self.store.state(KEY).unwrap().map(|state| state.body) {
            Some(Body::Counter(shares)) => shares.list.into_vec(),
            _ => Vec::new(),
        }
    }

    pub fn lost(&self) -> u64 {
        [Lost::WindowEnded, Lost::Deleted, Lost::Refused, Lost::Absent]
            .map(|it| self.store.segment().metrics().lost(it))
            .iter()
            .sum()
    }

    pub fn acknowledge(&self, sent: &KeyState, answer: &State) {
        self.store
            .acknowledge_shares(sent.state.body.shares(), &KeyState { key: sent.key.clone(), state: answer.clone() });
    }
}

/// splitmix64
pub struct Dice(pub u64);

impl Dice {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    pub fn below(&mut self, n: usize) -> usize {
        (self.next() % n as u64) as usize
    }

    pub fn chance(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}
