//! The lock-free protocols of the store, on a processor that reorders whatever Rust allows. Here `std` is the crate in `std/`.

use std::model::{check, thread};
use std::sync::Arc;

use kv_store::clock::Clock;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, Term};
use kv_store::segment::Segment;
use kv_store::segment::table::Owner;
use kv_store::store::{Drained, Store, StoreOptions, Value, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };
const KEY: Key<'static> = key(b"key");

const fn key(name: &[u8]) -> Key<'_> {
    Key { namespace: b"", name }
}

fn segment() -> Arc<Segment> {
    Segment::create_as(2 << 20, &[7; 32]).unwrap()
}

fn store(clustered: bool) -> Store {
    Store::open(segment(), Clock::manual(1_000).0, StoreOptions { clustered, value_max: 1_024 })
}

/// A store of a cluster whose counter `KEY` is 5, and has been sent.
fn with_counter() -> Store {
    let store = store(true);
    store.incr(KEY, 4, None, OWNER).unwrap();
    store.incr(KEY, 1, None, OWNER).unwrap();
    assert_eq!([drained(&store), drained(&store)], [1, 0]);
    store
}

fn drained(store: &Store) -> usize {
    store.drain(10, &mut Drained::default())
}

fn get(store: &Store, key: Key<'_>) -> Option<Vec<u8>> {
    let bytes = |value: Value<'_>| match value {
        Value::Int(number) => number.to_string().into_bytes(),
        Value::Bytes(bytes) => bytes.into_owned(),
        Value::Placeholder(_) => panic!("a placeholder"),
    };
    store.read(key, bytes).unwrap()
}

/// Whether the node, which begins to rest, finds work or is woken.
fn is_noticed(segment: &Segment, has_found: bool) -> bool {
    has_found || !segment.is_node_resting()
}

#[test]
fn an_increment_by_zero_has_the_incarnation_of_its_value() {
    let store = with_counter();
    let before = store.incr(KEY, 0, None, OWNER).unwrap().incarnation;
    check(
        (store, before),
        |(store, _)| store.try_incr(KEY, 0, OWNER),
        |(store, _)| store.set(KEY, b"70", None, OWNER).unwrap(),
        |(_, before), counted, ()| {
            assert!(counted.is_none_or(|it| (it.value == 5) == (it.incarnation == *before)), "{counted:?}");
        },
    );
}

#[test]
fn an_increment_beside_a_transaction_counts_once() {
    check(
        with_counter(),
        |store| store.incr(KEY, 10, None, OWNER).unwrap().value,
        |store| store.incr_locked(None, KEY, 100, None, OWNER).unwrap().value,
        |store, quick, locked| {
            assert!([(15, 115), (115, 105)].contains(&(quick, locked)), "{quick} and {locked}");
            assert_eq!(get(store, KEY).unwrap(), b"115");
        },
    );
}

#[test]
fn a_read_beside_a_write_has_the_old_value_or_the_new() {
    let store = store(false);
    store.set(KEY, b"the old value", None, OWNER).unwrap();
    check(
        store,
        |store| get(store, KEY),
        |store| store.set(KEY, b"its successor", None, OWNER).unwrap(),
        |_, read, ()| assert!(matches!(read.as_deref(), Some(b"the old value" | b"its successor")), "{read:?}"),
    );
}

#[test]
fn a_read_never_has_the_bytes_of_the_next_user_of_its_memory() {
    let store = store(false);
    store.set(KEY, &[1; 16], None, OWNER).unwrap();
    check(
        store,
        |store| get(store, KEY).unwrap(),
        |store| {
            store.set(KEY, &[2; 16], None, OWNER).unwrap();
            // Another thread gets the block of the first value.
            let store = store.clone();
            thread(move || store.set(KEY, &[3; 16], None, OWNER).unwrap())();
        },
        |_, read, ()| assert_eq!(read, [read[0]; 16]),
    );
}

#[test]
fn a_change_is_drained_or_stays_marked() {
    let store = with_counter();
    store.incr(KEY, 1, None, OWNER).unwrap();
    check(
        store,
        |store| store.incr(KEY, 10, None, OWNER).unwrap(),
        |store| {
            let mut out = Drained::default();
            store.drain(10, &mut out);
            out
        },
        |store, _, mut out| {
            store.drain(10, &mut out);
            assert_eq!(kv_store::store::counter_value(&out.copies.last().unwrap().copy.state), Some(16));
        },
    );
}

#[test]
fn an_increment_is_handed_over_or_sees_that_its_slot_has_moved() {
    let store = with_counter();
    store.segment().table().set_self_index(Some(0));
    store.segment().table().set_owner(9, Owner::Member(0), Term::with_count(1));
    check(
        store,
        |store| {
            store.incr(KEY, 1, None, OWNER).unwrap();
            store.segment().table().own_term(9).is_none()
        },
        |store| {
            store.segment().table().set_owner(9, Owner::Frozen, Term::with_count(1));
            drained(store) == 1
        },
        |_, has_moved, is_handed_over| assert!(has_moved || is_handed_over),
    );
}

#[test]
fn an_owner_is_read_with_its_own_term() {
    let segment = segment();
    segment.table().set_owner(9, Owner::Member(0), Term::with_count(1));
    check(
        segment,
        |segment| segment.table().ownership(9),
        |segment| segment.table().set_owner(9, Owner::Member(1), Term::with_count(2)),
        |_, (owner, term), ()| {
            let read = (owner, term.count());
            assert!(matches!(read, (Owner::Member(0), 1) | (Owner::Member(1), 2) | (Owner::Frozen, _)), "{read:?}");
        },
    );
}

#[test]
fn a_waiter_sees_an_increment_or_is_woken() {
    check(
        with_counter(),
        |store| (store.wakeup(KEY).arm(), store.versioned(KEY, 0, true).unwrap().value.unwrap()),
        |store| store.incr(KEY, 1, None, OWNER).unwrap(),
        |store, (armed, seen), _| assert!(seen == b"6" || store.wakeup(KEY).arm() != armed),
    );
}

#[test]
fn a_resting_node_notices_an_increment() {
    check(
        with_counter(),
        |store| store.incr(KEY, 1, None, OWNER).unwrap(),
        |store| {
            store.segment().set_node_resting(true);
            drained(store) == 1
        },
        |store, _, has_found| assert!(is_noticed(store.segment(), has_found)),
    );
}

fn mail(segment: &Segment) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    segment.mailbox().empty(|message| all.push(message.to_vec()));
    all
}

#[test]
fn a_resting_node_notices_mail() {
    check(
        segment(),
        |segment| assert!(segment.leave_mail(b"a")),
        |segment| {
            segment.set_node_resting(true);
            mail(segment) == [b"a"]
        },
        |segment, (), has_found| assert!(is_noticed(segment, has_found)),
    );
}

#[test]
fn no_mail_hides_behind_the_news_of_another() {
    check(
        segment(),
        |segment| mail(segment),
        |segment| {
            let theirs = segment.clone();
            let other = thread(move || assert!(theirs.mailbox().leave(b"a")));
            assert!(segment.mailbox().leave(b"b"));
            other();
        },
        |segment, early, ()| assert_eq!(early.len() + mail(segment).len(), 2),
    );
}

/// A store whose buffer is open and empty.
fn with_buffer() -> Store {
    let store = store(true);
    store.segment().table().generation.store(1, std::sync::atomic::Ordering::Relaxed);
    store.open_buffer(1);
    assert!(store.buffer(KEY, 1, None) && store.buffer(KEY, 1, Some(1)));
    assert_eq!(taken(&store), 2);
    store
}

/// Takes the buffered amounts as the node does, and returns their sum.
fn taken(store: &Store) -> i64 {
    store.take_buffered(|_| true).iter().inspect(|it| store.free_buffered(it)).map(|it| it.amount).sum()
}

#[test]
fn a_buffered_amount_is_taken_once() {
    let store = with_buffer();
    assert!(store.buffer(KEY, 1, None));
    check(
        store,
        |store| assert!(store.buffer(KEY, 10, None)),
        taken,
        |store, (), early| assert_eq!(early + taken(store), 11),
    );
}

#[test]
fn no_buffered_amount_hides_behind_the_news_of_another() {
    check(
        with_buffer(),
        taken,
        |store| {
            let theirs = store.clone();
            let other = thread(move || assert!(theirs.buffer(KEY, 1, None)));
            assert!(store.buffer(KEY, 10, Some(1)));
            other();
        },
        |store, early, ()| assert_eq!(early + taken(store), 11),
    );
}

#[test]
fn a_resting_node_notices_a_buffered_amount() {
    check(
        with_buffer(),
        |store| assert!(store.buffer(KEY, 1, None)),
        |store| {
            store.segment().set_node_resting(true);
            taken(store) == 1
        },
        |store, (), has_found| assert!(is_noticed(store.segment(), has_found)),
    );
}

#[test]
fn a_combiner_takes_no_request_for_another_owner() {
    let segment = segment();
    // A caller was killed after it had asked host 1.
    segment.calls().enter(0).unwrap().ask(1, 0, b"for 1");
    check(
        segment,
        |segment| {
            let mut requests = Vec::new();
            segment.calls().enter(1).unwrap().take(2, 0, |_, request| requests.push(request.to_vec()));
            requests
        },
        |segment| segment.calls().enter(0).unwrap().ask(2, 0, b"for 2"),
        |_, requests, ()| assert!(requests.iter().all(|request| request == b"for 2"), "{requests:?}"),
    );
}

#[test]
fn a_text_is_read_whole() {
    let segment = segment();
    segment.table().member(0).node_id.set("aa");
    check(
        segment,
        |segment| segment.table().member(0).node_id.get(),
        |segment| segment.table().member(0).node_id.set("bbb"),
        |_, read, ()| assert!(["aa", "bbb", ""].contains(&read.as_str()), "{read}"),
    );
}

#[test]
fn a_cached_denial_is_read_whole() {
    const RULE: Rule = Rule { limit: 1, window_ms: 500, policy: Policy::Fixed };
    const HIT: Hit = Hit { cost: 1, counts: true };
    const DENIAL: Decision = Decision { allowed: false, remaining: 0, reset_ms: 300, retry_ms: 200 };
    fn remember(store: &Store, key: Key<'_>, decision: &Decision) {
        let ask = store.denied(key, &Rule { limit: 2, ..RULE }, HIT).unwrap_err();
        store.remember_denied(ask, key, &RULE, HIT, decision, 100);
    }
    const LATER: Decision = Decision { reset_ms: 30, retry_ms: 20, ..DENIAL };
    let store = store(true);
    remember(&store, KEY, &DENIAL);
    check(
        store,
        |store| store.denied(KEY, &RULE, HIT).ok(),
        |store| remember(store, KEY, &LATER),
        |_, read, ()| assert!([None, Some(DENIAL), Some(LATER)].contains(&read), "{read:?}"),
    );
}
