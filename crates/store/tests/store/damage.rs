//! The call that finds damage is refused, as all later ones are.

use std::fs::File;
use std::os::unix::fs::FileExt;

use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::record::{Key, Term};
use kv_store::segment::Segment;
use kv_store::store::{Store, StoreOptions, WriteRole};

const KEY: Key<'static> = Key { namespace: b"", name: b"a key to be spoilt" };
/// An entry has the reference of its bytes so many bytes before its key.
const CHAIN_BEFORE_KEY: usize = 44;

#[test]
fn a_look_at_a_state_refuses_the_damage_that_it_finds() {
    let segment = Segment::create(2 << 20).unwrap();
    let options = StoreOptions { clustered: false, value_max: 1_024 };
    let store = Store::open(segment.clone(), Clock::manual(1_000).0, options);
    store.set(KEY, b"a value", None, WriteRole::Owner { term: Term::NONE }).unwrap();

    let memory = File::from(segment.descriptors().duplicate().unwrap().memory);
    let mut image = vec![0; segment.size()];
    memory.read_exact_at(&mut image, 0).unwrap();
    let key_at = image.windows(KEY.name.len()).position(|bytes| bytes == KEY.name).unwrap();
    memory.write_all_at(&[0xee; 4], (key_at - CHAIN_BEFORE_KEY) as u64).unwrap();

    assert_eq!(store.state(KEY), Err(Refusal::Damaged));
    assert!(segment.is_damaged());
}
