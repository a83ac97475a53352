//! What expires leaves a tombstone where an older copy of it may live on, and nothing elsewhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::placement;
use kv_store::record::{Body, Key, KeyBuf, KeyState, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{
    Applied, Drained, Op as Call, Replayed, Store, StoreOptions, TOMBSTONE_GRACE_MS, Ttl, WriteRole, counter_value,
};

use crate::shorthands::Shorthands;

const TERM: Term = Term::with_count(1);
const OWNER: WriteRole = WriteRole::Owner { term: TERM };
const KEY: Key<'_> = Key { namespace: b"", name: b"key" };

fn host() -> (Store, Arc<AtomicU64>) {
    let (clock, hand) = Clock::manual(1_000);
    let segment = crate::seeded::segment(4 << 20);
    (Store::open(segment, clock, StoreOptions { clustered: true, value_max: 1 << 20 }), hand)
}

/// A host that owns everything.
fn owner() -> (Store, Arc<AtomicU64>) {
    let (store, hand) = host();
    let table = store.segment().table();
    table.set_self_index(Some(0));
    (0..placement::SLOTS as u16).for_each(|slot| table.set_owner(slot, Owner::Member(0), TERM));
    (store, hand)
}

fn sweep(store: &Store) {
    while !store.sweep(10_000).round_ended {}
    store.verify().unwrap();
}

fn sent(store: &Store) -> Vec<KeyState> {
    let mut out = Drained::default();
    while store.drain(100, &mut out) > 0 {}
    out.copies.into_iter().map(|drained| drained.copy).collect()
}

fn copy(store: &Store) -> KeyState {
    KeyState { key: KeyBuf::new(KEY), state: store.state(KEY).unwrap().expect("a state") }
}

type Op = fn(&Store);

/// Begins a key, has a copy made, ends it early and lets it expire.
fn expired(begin: Op, end: Op, swept: bool) -> (Store, Arc<AtomicU64>, KeyState, Vec<KeyState>) {
    let (store, hand) = owner();
    begin(&store);
    let old = copy(&store);
    sent(&store);
    end(&store);
    hand.fetch_add(2_000, Ordering::Relaxed);
    if swept {
        sweep(&store);
    }
    let told = sent(&store);
    (store, hand, old, told)
}

const COUNT: Op = |store| _ = store.incr(KEY, 5, None, OWNER).unwrap();
const COUNT_FOR_A_MINUTE: Op = |store| _ = store.incr(KEY, 5, Some(60_000), OWNER).unwrap();
const SET: Op = |store| store.set(KEY, b"some bytes", None, OWNER).unwrap();
const SET_FOR_LESS: Op = |store| store.set(KEY, b"others", Some(1_000), OWNER).unwrap();
const END_SOON: Op = |store| assert!(store.expire(KEY, Some(1_000), OWNER).unwrap());
const BEGIN_ANEW: Op = |store| {
    assert!(store.del(KEY, OWNER).unwrap());
    store.incr(KEY, 1, Some(1_000), OWNER).unwrap();
};

#[test]
fn an_older_copy_that_would_live_longer_does_not_come_back() {
    for (begin, end) in [
        (COUNT, END_SOON),
        (COUNT_FOR_A_MINUTE, END_SOON),
        (COUNT, SET_FOR_LESS),
        (SET, SET_FOR_LESS),
        (SET, END_SOON),
        (COUNT, BEGIN_ANEW),
    ] {
        // Whether it was still to be told of when it expired, or swept before.
        for swept in [false, true] {
            let (store, hand, old, told) = expired(begin, end, swept);
            assert_eq!(store.state(KEY).unwrap().map(|state| state.ttl_ms), Some(None), "a tombstone is there");
            assert_eq!(store.apply_copy(&old, false), Applied::Stale);
            assert_eq!(store.read(KEY, |_| ()).unwrap(), None);
            let [tombstone] = &told[..] else { panic!("{told:?}") };
            assert!(matches!(tombstone.state.body, Body::Tombstone(_)) && tombstone.state.comes_after(&old.state));
            // Who has the older copy parts with it.
            let (other, _) = host();
            other.apply_copy(&old, true);
            assert_eq!(other.apply_copy(tombstone, true), Applied::Stored);
            assert_eq!(other.read(KEY, |_| ()).unwrap(), None);
            hand.fetch_add(TOMBSTONE_GRACE_MS, Ordering::Relaxed);
            sweep(&store);
            assert_eq!((store.state(KEY).unwrap(), store.stats().tombstones), (None, 0));
        }
    }
}

#[test]
fn what_was_to_expire_by_then_leaves_nothing() {
    let soon: Op = |store| _ = store.incr(KEY, 5, Some(1_000), OWNER).unwrap();
    let again: Op = |store| _ = store.incr(KEY, 5, Some(1_000), OWNER).unwrap();
    let longer: Op = |store| assert!(store.expire(KEY, Some(1_500), OWNER).unwrap());
    let anew: Op = |store| store.set(KEY, b"others", Some(1_500), OWNER).unwrap();
    for end in [again, longer, anew] {
        for swept in [false, true] {
            let (store, hand, _, told) = expired(soon, end, swept);
            // An owner keeps its counter until it knows that it was not cut off.
            hand.fetch_add(1_000, Ordering::Relaxed);
            sweep(&store);
            assert_eq!((told, store.state(KEY).unwrap()), (vec![], None));
            assert_eq!((store.stats().entries, store.stats().tombstones, store.stats().bytes_used), (0, 0, 0));
        }
    }
}

#[test]
fn a_copy_that_has_expired_yields_to_what_its_owner_did_meanwhile() {
    let ((store, _), (other, hand)) = (owner(), host());
    COUNT(&store);
    other.apply_copy(&copy(&store), true);
    END_SOON(&store);
    other.apply_copy(&copy(&store), true);
    // In time there, and too late here.
    assert!(store.expire(KEY, None, OWNER).unwrap());
    hand.fetch_add(2_000, Ordering::Relaxed);
    sweep(&other);
    assert_eq!(other.stats().tombstones, 1);
    assert_eq!(other.apply_copy(&copy(&store), true), Applied::Stored);
    assert!(other.read(KEY, |_| ()).unwrap().is_some());
}

#[test]
fn a_diverged_write_that_an_owner_takes_over_is_told_of_when_it_has_expired() {
    let ((apart, _), (other, _), (store, _)) = (host(), host(), owner());
    COUNT(&store);
    let old = copy(&store);
    apart.apply_copy(&old, true);
    other.apply_copy(&old, true);
    apart.set(KEY, b"apart", Some(1_000), WriteRole::Degraded).unwrap();
    // The next owner has nothing else of it.
    let (next, hand) = owner();
    next.apply_copy(&copy(&apart), true);
    assert!(next.adopt_as_owner(KEY, TERM.skip(1), true));
    sent(&next);
    hand.fetch_add(2_000, Ordering::Relaxed);
    sweep(&next);
    let [tombstone] = &sent(&next)[..] else { panic!("nothing is told") };
    assert_eq!(other.apply_copy(tombstone, true), Applied::Stored);
    assert_eq!(other.read(KEY, |_| ()).unwrap(), None);
}

#[test]
fn a_pull_learns_of_an_early_end_before_the_sweep() {
    let ((store, hand), (other, _)) = (owner(), host());
    SET(&store);
    other.apply_copy(&copy(&store), true);
    SET_FOR_LESS(&store);
    hand.fetch_add(2_000, Ordering::Relaxed);
    let (page, _) = store.scan_up_to(0, usize::MAX, &|_| Some(u32::MAX)).unwrap();
    page.iter().for_each(|copy| _ = other.apply_copy(copy, false));
    assert_eq!(other.read(KEY, |_| ()).unwrap(), None);
}

#[test]
fn a_diverged_write_that_expires_deletes_its_base() {
    let set: Op = |store| store.set(KEY, b"apart", Some(500), WriteRole::Degraded).unwrap();
    let end_soon: Op = |store| assert!(store.expire(KEY, Some(500), WriteRole::Degraded).unwrap());
    for (begin, write) in [(COUNT, set), (COUNT, end_soon), (SET, set), (SET, end_soon)] {
        for swept in [false, true] {
            let ((store, _), (apart, hand)) = (owner(), host());
            begin(&store);
            apart.apply_copy(&copy(&store), true);
            write(&apart);
            let diverged = copy(&apart).state.diverged;
            hand.fetch_add(2_000, Ordering::Relaxed);
            if swept {
                sweep(&apart);
            }
            let [delete] = &sent(&apart)[..] else { panic!("nothing is told") };
            assert!(delete.state.is_tombstone() && delete.state.diverged == diverged, "{delete:?}");
            store.replay(delete, TERM);
            assert_eq!(store.read(KEY, |_| ()).unwrap(), None);
            apart.verify().unwrap();
        }
    }
}

#[test]
fn a_diverged_write_without_a_base_leaves_nothing() {
    let (store, hand) = host();
    store.set(KEY, b"apart", Some(500), WriteRole::Degraded).unwrap();
    hand.fetch_add(2_000, Ordering::Relaxed);
    assert_eq!(sent(&store), []);
    sweep(&store);
    assert_eq!((sent(&store), store.stats().tombstones, store.stats().pending), (vec![], 0, 0));
}

#[test]
fn without_a_cluster_nothing_is_left() {
    let (clock, hand) = Clock::manual(1_000);
    let options = StoreOptions { clustered: false, value_max: 1 << 20 };
    let store = Store::open(crate::seeded::segment(4 << 20), clock, options);
    store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    store.expire(KEY, Some(1_000), WriteRole::Degraded).unwrap();
    hand.fetch_add(2_000, Ordering::Relaxed);
    sweep(&store);
    assert_eq!((store.stats().tombstones, store.stats().bytes_used), (0, 0));
}

/// The first thing on a new connection does not say how long it was on its way.
#[test]
fn a_copy_that_was_held_up_takes_the_expiry_of_one_that_was_not() {
    let begin: [Op; 2] = [
        |store| _ = store.incr(KEY, 1, Some(60_000), OWNER).unwrap(),
        |store| store.set(KEY, b"text", Some(60_000), OWNER).unwrap(),
    ];
    for begin in begin {
        let (from, _) = owner();
        begin(&from);
        let (to, hand) = host();
        let sent = copy(&from);
        hand.fetch_add(1_500, Ordering::Relaxed);
        assert_eq!(to.apply_copy(&sent, true), Applied::Stored);
        assert_eq!(to.ttl(KEY), Ok(Ttl::Ms(60_000)));
        let mut again = sent.clone();
        again.state.ttl_ms = Some(58_500);
        assert_eq!(to.apply_copy(&again, false), Applied::Stale, "from anybody");
        assert_eq!(to.apply_copy(&again, true), Applied::Stored);
        assert_eq!(to.ttl(KEY), Ok(Ttl::Ms(58_500)));
        assert_eq!(to.apply_copy(&sent, true), Applied::Stale, "it does not grow");
        again.state.ttl_ms = Some(58_450);
        assert_eq!(to.apply_copy(&again, true), Applied::Stale, "the usual difference");
        to.verify().unwrap();
    }
}

#[test]
fn a_whole_copy_over_a_placeholder_that_was_held_up_brings_its_bytes_and_its_expiry() {
    let (from, _) = owner();
    from.set(KEY, b"text", Some(60_000), OWNER).unwrap();
    let (to, _) = host();
    let mut whole = copy(&from);
    let mut placeholder = whole.clone();
    placeholder.state.body = Body::Placeholder { len: 4 };
    assert_eq!(to.apply_copy(&placeholder, true), Applied::Stored);
    whole.state.ttl_ms = Some(58_500);
    assert_eq!(to.apply_copy(&whole, true), Applied::Stored);
    assert_eq!((to.ttl(KEY), to.held(KEY).unwrap().map(|held| held.whole)), (Ok(Ttl::Ms(58_500)), Some(true)));
}

#[test]
fn an_expired_write_keeps_an_older_counter_out_before_it_is_swept() {
    let ((store, hand), (other, _)) = (owner(), host());
    other.incr(KEY, 4, None, WriteRole::Degraded).unwrap();
    store.incr(KEY, 1, None, OWNER).unwrap();
    store.del(KEY, OWNER).unwrap();
    store.set(KEY, b"205", Some(300), OWNER).unwrap();
    hand.fetch_add(400, Ordering::Relaxed);
    assert_eq!(store.apply_copy(&copy(&other), true), Applied::Stale);
    assert!(copy(&store).state.is_tombstone());
}

#[test]
fn an_expired_share_that_awaits_its_handoff_keeps_a_deleted_counter_out() {
    let ((store, hand), (other, _)) = (owner(), host());
    other.incr(KEY, 4, None, WriteRole::Degraded).unwrap();
    store.incr(KEY, 381, None, OWNER).unwrap();
    let deleted = copy(&store);
    store.del(KEY, OWNER).unwrap();
    store.incr(KEY, 1, Some(300), WriteRole::Degraded).unwrap();
    hand.fetch_add(400, Ordering::Relaxed);
    assert_eq!([copy(&other), deleted].map(|copy| store.apply_copy(&copy, true)), [Applied::Stale; 2]);
    assert!(copy(&store).state.is_tombstone());
}

#[test]
fn a_copy_follows_the_amounts_of_its_owner_and_never_goes_back() {
    for ttl_ms in [None, Some(60_000)] {
        let ((from, _), (to, _)) = (owner(), host());
        let copies = [5, -2, 7].map(|by| from.incr(KEY, by, ttl_ms, OWNER).map(|_| copy(&from)).unwrap());
        for sent in &copies {
            assert_eq!((to.apply_copy(sent, true), &copy(&to)), (Applied::Stored, sent));
        }
        assert_eq!(to.apply_copy(&copies[1], true), Applied::Stale);
        to.incr(KEY, 100, None, WriteRole::Degraded).unwrap();
        from.incr(KEY, 1, None, OWNER).unwrap();
        to.apply_copy(&copy(&from), true);
        assert_eq!(to.incr(KEY, 0, None, WriteRole::Degraded).unwrap().value, 111);
        to.verify().unwrap();
    }
}

#[test]
fn the_reply_to_a_late_replay_leaves_a_later_write_to_its_own_replay() {
    let ((from, hand), (to, _)) = (owner(), host());
    let [late, _] = [(); 2].map(|()| {
        from.incr(KEY, 1, Some(300), OWNER).unwrap();
        to.apply_copy(&copy(&from), true);
        to.expire(KEY, Some(2_500), WriteRole::Degraded).unwrap();
        hand.fetch_add(400, Ordering::Relaxed);
        copy(&to)
    });
    to.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    let Replayed::Yielded(Some(state)) = from.replay(&late, TERM) else { panic!("it has expired") };
    to.settle_replay(&KeyState { key: late.key, state }, late.state.diverged.unwrap(), false);
    let later = copy(&to);
    let Replayed::Applied(state) = from.replay(&later, TERM) else { panic!("its new expiry came in time") };
    to.settle_replay(&KeyState { key: later.key, state }, later.state.diverged.unwrap(), true);
    assert_eq!([&from, &to].map(|host| counter_value(&copy(host).state)), [Some(2); 2]);
}

const DEGRADED_CALLS: [fn(&Store); 5] = [
    |store| _ = store.incr(KEY, 2, None, WriteRole::Degraded).unwrap(),
    |store| store.set(KEY, b"10", None, WriteRole::Degraded).unwrap(),
    |store| _ = store.expire(KEY, Some(1 << 30), WriteRole::Degraded).unwrap(),
    |store| _ = store.expire(KEY, None, WriteRole::Degraded).unwrap(),
    |store| _ = store.del(KEY, WriteRole::Degraded).unwrap(),
];

/// An owner that has freed a tombstone of the key, and so gives older writes a new stamp.
fn owner_after_a_delete() -> Store {
    let (store, hand) = owner();
    hand.fetch_add(2_000, Ordering::Relaxed);
    SET(&store);
    assert!(store.del(KEY, OWNER).unwrap());
    hand.fetch_add(TOMBSTONE_GRACE_MS, Ordering::Relaxed);
    sweep(&store);
    store
}

fn deliver(copy: &KeyState, to: &Store) {
    match copy.state.diverged {
        Some(_) => _ = to.replay(copy, TERM),
        None => _ = to.merge_handoff(copy, TERM),
    }
}

/// Neighbours of the writer have stopped after each call, and may deliver their copies first.
#[test]
fn a_new_stamp_for_an_earlier_call_does_not_void_the_later_ones() {
    let end_of = |store: &Store| (counter_value(&copy(store).state), copy(store).state.ttl_ms.is_some());
    for number in 0..DEGRADED_CALLS.len().pow(3) {
        let calls = [0, number % 5, number / 5 % 5, number / 25];
        let (writer, _) = host();
        let copies = calls.map(|call| {
            DEGRADED_CALLS[call](&writer);
            copy(&writer)
        });
        for order in [&[0, 3][..], &[1, 3], &[2, 3], &[0, 1, 2, 3], &[1, 3, 2]] {
            let store = owner_after_a_delete();
            order.iter().for_each(|at| deliver(&copies[*at], &store));
            assert_eq!(end_of(&store), end_of(&writer), "calls {calls:?}, delivered in the order {order:?}");
        }
    }
}

/// The writer has heard of the new stamp. A second neighbour then delivers the write in between, or adopts it as the owner.
#[test]
fn a_series_keeps_its_order_after_a_new_stamp() {
    for adopts in [false, true] {
        let ((writer, _), (neighbour, _), store) = (host(), host(), owner_after_a_delete());
        let copies = [0, 2, 3, 4].map(|call| {
            DEGRADED_CALLS[call](&writer);
            copy(&writer)
        });
        neighbour.apply_copy(&copies[2], false);
        deliver(&copies[1], &store);
        [&writer, &neighbour].iter().for_each(|it| _ = it.apply_copy(&copy(&store), true));
        let next = if adopts { &neighbour } else { &store };
        match adopts {
            true => _ = neighbour.adopt_as_owner(KEY, TERM, true),
            false => deliver(&copy(&neighbour), &store),
        }
        deliver(&copy(&writer), next);
        assert!(copy(next).state.is_tombstone(), "adopts: {adopts}");
    }
}

/// The second call gets no answer, so the writer's later ones build on the stamp that it has asked for.
#[test]
fn a_call_after_a_new_stamp_does_not_void_the_later_ones() {
    let set = Call::Set { value: "1".into(), ttl_ms: None, kind: None, over: None };
    for op in [set, Call::Del, Call::Expire { ttl_ms: Some(60_000) }] {
        let ((writer, _), store) = (host(), owner_after_a_delete());
        writer.set(KEY, b"8", None, WriteRole::Degraded).unwrap();
        deliver(&copy(&writer), &store);
        let stamp = writer.next_in_series(KEY).unwrap();
        store.call_at(stamp, KEY, &op, OWNER, None).unwrap();
        writer.execute_unanswered(KEY, &op, stamp);
        writer.set(KEY, b"2", None, WriteRole::Degraded).unwrap();
        deliver(&copy(&writer), &store);
        assert_eq!(counter_value(&copy(&store).state), Some(2), "{op:?}");
    }
}

#[test]
fn an_unanswered_set_keeps_its_integer_if_its_first_delivery_has_expired() {
    let ((writer, _), (store, _)) = (host(), owner());
    let table = writer.segment().table();
    table.member(1).origin.store(77, Ordering::Release);
    table.set_owner(placement::slot(KEY.name), Owner::Member(1), TERM);
    let set = Call::Set { value: "4".into(), ttl_ms: Some(700), kind: None, over: None };
    writer.execute_unanswered(KEY, &set, writer.segment().hlc(writer.clock()));
    let mut late = copy(&writer);
    late.state.ttl_ms = Some(0);
    writer.expire(KEY, None, WriteRole::Degraded).unwrap();
    deliver(&late, &store);
    writer.apply_copy(&copy(&store), true);
    deliver(&copy(&writer), &store);
    assert_eq!(counter_value(&copy(&store).state), Some(4));
}

#[test]
fn an_expired_counter_ends_all_its_incarnations_before_the_sweep_too() {
    let ((writer, _), (store, hand)) = (host(), owner());
    writer.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    store.incr(KEY, 1, Some(500), OWNER).unwrap();
    deliver(&copy(&writer), &store);
    hand.fetch_add(600, Ordering::Relaxed);
    writer.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    deliver(&copy(&writer), &store);
    assert!(store.state(KEY).unwrap().is_none_or(|state| state.is_tombstone()));
}

#[test]
fn a_degraded_set_follows_its_expired_counter_that_a_takeover_has_stamped() {
    let ((writer, hand), (next, clock)) = (host(), owner());
    [0, 4].iter().for_each(|call| DEGRADED_CALLS[*call](&writer));
    hand.fetch_add(10, Ordering::Relaxed);
    writer.incr(KEY, 1, Some(500), WriteRole::Degraded).unwrap();
    writer.adopt_as_owner(KEY, TERM, true);
    next.apply_copy(&copy(&writer), true);
    writer.set(KEY, b"10", None, WriteRole::Degraded).unwrap();
    next.adopt_as_owner(KEY, Term::with_count(2), true);
    clock.fetch_add(600, Ordering::Relaxed);
    writer.apply_copy(&copy(&next), true);
    assert_eq!(counter_value(&copy(&writer).state), Some(10));
}

#[test]
fn a_write_of_another_host_after_such_a_new_stamp_wins() {
    let ((writer, _), store) = (host(), owner_after_a_delete());
    [0, 2].iter().for_each(|call| DEGRADED_CALLS[*call](&writer));
    deliver(&copy(&writer), &store);
    assert!(copy(&store).state.stamp.wall_ms() > TOMBSTONE_GRACE_MS);
    assert!(store.expire(KEY, None, OWNER).unwrap());
    assert!(writer.del(KEY, WriteRole::Degraded).unwrap());
    assert!(matches!(store.replay(&copy(&writer), TERM), Replayed::Yielded(_)));
}

#[test]
fn a_takeover_does_not_repeat_a_delete_over_the_former_owners_next_counter() {
    let ((former, _), (next, _)) = (owner(), host());
    COUNT(&former);
    next.apply_copy(&copy(&former), true);
    assert!(next.del(KEY, WriteRole::Degraded).unwrap());
    assert!(matches!(former.replay(&copy(&next), TERM), Replayed::Applied(_)));
    COUNT(&former);
    former.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();
    next.adopt_as_owner(KEY, Term::with_count(2), true);
    assert!(matches!(next.replay(&copy(&former), Term::with_count(2)), Replayed::Applied(_)));
    assert_eq!(counter_value(&copy(&next).state), Some(5));
}

#[test]
fn a_late_copy_of_an_earlier_expiry_does_not_move_the_base_back() {
    let ((store, _), (other, _)) = (owner(), host());
    COUNT(&store);
    other.apply_copy(&copy(&store), true);
    other.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();
    let early = copy(&other);
    other.expire(KEY, None, WriteRole::Degraded).unwrap();
    assert!(matches!(store.replay(&early, TERM), Replayed::Applied(_)));
    other.apply_copy(&copy(&store), true);
    other.apply_copy(&early, false);
    assert_eq!(copy(&other).state.stamp, copy(&store).state.stamp);
}
