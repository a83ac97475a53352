//! What a takeover's comparison of two hosts must find, and which copies may take a new owner's term.

use kv_store::clock::Clock;
use kv_store::record::{Key, KeyBuf, KeyState, Term};
use kv_store::store::{Drained, Mark, Op, Store, StoreOptions, Survey, WriteRole};

const KEY: Key<'static> = Key { namespace: b"", name: b"hits" };
const TERM: Term = Term::with_count(1);
const NEXT_TERM: Term = Term::with_count(2);
const OWNER: WriteRole = WriteRole::Owner { term: TERM };

fn host() -> Store {
    let (clock, _) = Clock::manual(1_000_000);
    Store::open(crate::seeded::segment(2 << 20), clock, StoreOptions { clustered: true, value_max: 1024 })
}

fn drain(store: &Store) -> usize {
    store.drain(100, &mut Drained::default())
}

fn replicate(owner: &Store, replica: &Store) {
    drain(owner);
    replica.apply_copy(&KeyState { key: KeyBuf::new(KEY), state: owner.state(KEY).unwrap().unwrap() }, true);
}

fn digests(store: &Store) -> Vec<(u32, u64)> {
    let mut survey = Survey::new(512);
    assert_eq!(store.survey(0, &|_| true, &mut survey), Ok(None));
    survey.cells().map(|cell| (cell.number, cell.digest)).collect()
}

fn has_changed(store: &Store, mark: &Mark) -> bool {
    !store.differing_keys(0, &|_| Some(0), Some(mark)).unwrap().0.is_empty()
}

fn writes() -> [Op; 6] {
    let count = || Op::Incr { deltas: vec![1], ttl_ms: None, kind: None };
    let set = |value: &'static str| Op::Set { value: value.into(), ttl_ms: None, kind: None, over: None };
    [count(), count(), Op::Expire { ttl_ms: Some(9_000) }, set("red"), set("tan"), Op::Del]
}

#[test]
fn digests_and_marks_show_every_write() {
    let [owner, replica] = [host(), host()];
    for write in writes() {
        owner.execute(KEY, &write, OWNER);
        assert!(digests(&owner) != digests(&replica), "{write:?}");
        let mark = replica.mark_now();
        assert!(!has_changed(&replica, &mark), "{write:?}");
        replicate(&owner, &replica);
        assert!(digests(&owner) == digests(&replica), "{write:?}");
        assert!(has_changed(&replica, &mark), "{write:?}");
    }
}

#[test]
fn a_mark_shows_a_degraded_increment_that_took_no_lock() {
    let former_owner = host();
    former_owner.incr(KEY, 1, None, OWNER).unwrap();
    // The first one takes the lock, to note a floor.
    former_owner.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    let mark = former_owner.mark_now();
    former_owner.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    drain(&former_owner);
    assert_eq!(former_owner.mark_now(), mark);
    assert!(has_changed(&former_owner, &mark));
}

#[test]
fn only_an_equal_copy_takes_the_new_term() {
    for missed in 1..writes().len() {
        let [owner, current, stale] = [host(), host(), host()];
        writes()[..missed].iter().for_each(|write| _ = owner.execute(KEY, write, OWNER));
        replicate(&owner, &stale);
        owner.execute(KEY, &writes()[missed], OWNER);
        replicate(&owner, &current);
        let fingerprint = owner.raise(KEY, NEXT_TERM, None).unwrap().fingerprint;
        assert_eq!(drain(&owner), 0);
        assert!(current.raise(KEY, NEXT_TERM, Some(fingerprint)).is_some());
        assert!(stale.raise(KEY, NEXT_TERM, Some(fingerprint)).is_none());
        assert!(current.raise(KEY, TERM, Some(fingerprint)).is_none());
        let terms = [owner, current, stale].map(|host| host.state(KEY).unwrap().unwrap().term);
        assert_eq!(terms, [NEXT_TERM, NEXT_TERM, TERM]);
    }
}
