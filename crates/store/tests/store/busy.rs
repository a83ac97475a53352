//! A shard that a paused process holds is not an empty one.

use kv_store::clock::Clock;
use kv_store::error::Refusal::Busy;
use kv_store::record::{Key, KeyBuf, KeyState, Term};
use kv_store::store::{Applied, Inherited, Store, StoreOptions, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };
const KEY: Key<'static> = Key { namespace: b"", name: b"key" };

#[test]
fn whatever_reads_a_held_shard_says_that_it_is_busy() {
    let options = StoreOptions { clustered: true, value_max: 1 << 20 };
    let store = Store::open(crate::seeded::segment(4 << 20), Clock::System, options);
    store.set(KEY, b"value", None, OWNER).unwrap();
    let copy = KeyState { key: KeyBuf::new(KEY), state: store.state(KEY).unwrap().unwrap() };
    let held = store.hold(KEY);
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(store.state(KEY), Err(Busy)));
        scope.spawn(|| assert_eq!(store.held(KEY), Err(Busy)));
        scope.spawn(|| assert_eq!(store.replaced(KEY), Err(Busy)));
        scope.spawn(|| assert_eq!(store.scan_up_to(0, 1 << 20, &|_| Some(u32::MAX)), Err(Busy)));
        scope.spawn(|| assert_eq!(store.values(0, 0), Err(Busy)));
        scope.spawn(|| assert_eq!(store.flush(b"", &|_| true, OWNER), Err(Busy)));
        scope.spawn(|| assert_eq!(store.forget_copies(0, &Inherited::default()), Err(Busy)));
        scope.spawn(|| assert_eq!(store.end_unconfirmed(0), Err(Busy)));
        scope.spawn(|| assert_eq!(store.apply_copy(&copy, true), Applied::Busy));
    });
    drop(held);
    assert_eq!(store.scan_up_to(0, 1 << 20, &|_| Some(u32::MAX)), Ok((vec![copy], None)));
    assert_eq!(store.flush(b"", &|_| true, OWNER), Ok(1));
}
