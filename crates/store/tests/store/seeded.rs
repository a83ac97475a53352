//! Segments whose origins and hash seeds are the same in every run, so that a failure can be repeated.

use std::cell::RefCell;
use std::sync::Arc;

use kv_store::segment::Segment;

use crate::one_key::Dice;

thread_local! {
    static IDENTITIES: RefCell<Dice> = const { RefCell::new(Dice(0)) };
}

/// Begins another series of identities for this thread.
pub fn reseed(seed: u64) {
    IDENTITIES.set(Dice(seed));
}

pub fn segment(memory_bytes: u64) -> Arc<Segment> {
    let identity = IDENTITIES.with_borrow_mut(|dice| std::array::from_fn(|_| dice.next() as u8));
    Segment::create_as(memory_bytes, &identity).unwrap()
}
