//! An expired counter that a drain covers reaches its ledger, and takes bounded memory.

use std::io::Cursor;
use std::sync::atomic::Ordering::Relaxed;

use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::kind::Kind;
use kv_store::metrics::Lost;
use kv_store::placement::slot;
use kv_store::record::{Key, Term};
use kv_store::segment::table::Owner;
use kv_store::snapshot::{load, write};
use kv_store::store::{COVER_MS, Drained, Ledger, Store, StoreOptions, WriteRole, text_of};

use crate::shorthands::Shorthands;

const OWNER: WriteRole = WriteRole::Owner { term: Term::NONE };

fn key(name: &str) -> Key<'_> {
    Key { namespace: b"site", name: name.as_bytes() }
}

fn host(clock: &Clock, clustered: bool) -> Store {
    Store::open(crate::seeded::segment(4 << 20), clock.clone(), StoreOptions { clustered, value_max: 1 << 20 })
}

/// A host on which the drain of `v:` has called.
fn drained(clock: &Clock, clustered: bool) -> Store {
    let store = host(clock, clustered);
    store.set_as(Some(Kind::Counter), key("drain:v:"), b"batch 0\n", None, OWNER).unwrap();
    store
}

fn count(store: &Store, prefix: &str, counters: usize) {
    (0..counters).for_each(|at| _ = store.incr(key(&format!("{prefix}{at}")), 1, Some(10), OWNER).unwrap());
}

/// What the expired incarnations of `name` had, read as a drain reads it.
fn owed(store: &Store, name: &str) -> i64 {
    store.state(key(name)).unwrap();
    let Some(state) = store.state(key(name).ledger().as_key()).unwrap() else { return 0 };
    let account = Ledger::decode(&text_of(&state).unwrap()).unwrap().0.remove(0);
    account.sum + account.latest.iter().map(|(_, amount)| amount).sum::<i64>()
}

fn all_owed(store: &Store, counters: usize) -> i64 {
    (0..counters).map(|at| owed(store, &format!("v:{at}"))).sum()
}

#[test]
fn only_covered_counters_stay_and_only_while_their_drain_calls() {
    let (clock, hand) = Clock::manual(1_000);
    let store = drained(&clock, false);
    let empty = store.stats().bytes_used;
    for _ in 0..1_000 {
        count(&store, "v:", 2);
        count(&store, "w:", 2);
        hand.fetch_add(10, Relaxed);
    }
    store.sweep(usize::MAX);
    assert_eq!(store.stats().entries, 5, "the batch, two counters and their ledgers");
    assert!(store.stats().bytes_used - empty < 500);
    assert_eq!([owed(&store, "v:0"), owed(&store, "w:0")], [1_000, 0]);
    hand.fetch_add(COVER_MS, Relaxed);
    count(&store, "v:", 1);
    hand.fetch_add(10, Relaxed);
    store.sweep(usize::MAX);
    assert_eq!(store.stats().bytes_used, empty);
}

#[test]
fn a_full_cache_takes_no_expired_counter() {
    let (clock, hand) = Clock::manual(1_000);
    let store = drained(&clock, false);
    for round in 0..3 {
        count(&store, "v:", 1_000);
        hand.fetch_add(10, Relaxed);
        (0..5_000).for_each(|at| store.set(key(&format!("page:{round}:{at}")), &[b'x'; 1_000], None, OWNER).unwrap());
    }
    assert_eq!(all_owed(&store, 1_000), 3_000);
    store.verify().unwrap();
}

#[test]
fn expired_counters_of_a_silent_drain_give_way_to_new_ones() {
    let (clock, hand) = Clock::manual(1_000);
    let store = drained(&clock, false);
    for round in 0..240 {
        // Each name lives twice, so it asks for a ledger too.
        count(&store, &format!("v:{}:", round / 2), 300);
        hand.fetch_add(10, Relaxed);
    }
    count(&store, "other:", 5_000);
    assert_ne!(store.segment().metrics().lost(Lost::MemoryFull), 0);
    store.verify().unwrap();
}

#[test]
fn a_snapshot_keeps_counters_that_expire_before_it_and_during_the_stop() {
    let (clock, hand) = Clock::manual(1_000);
    let (store, mut file) = (drained(&clock, false), Vec::new());
    count(&store, "v:", 100);
    count(&store, "w:", 100);
    hand.fetch_add(10, Relaxed);
    count(&store, "v:", 50);
    write(&store, &Config::default(), true, &mut file, &mut || Ok(())).unwrap();
    hand.fetch_add(3_600_000, Relaxed);
    let store = host(&clock, false);
    assert_eq!(load(&store, &Config::default(), Cursor::new(file)).unwrap().keys, 151);
    store.sweep(usize::MAX);
    assert_eq!(store.read(key("v:0"), |_| ()), Ok(None));
    assert_eq!(all_owed(&store, 100), 150);
}

#[test]
fn the_next_owner_has_a_counter_that_expired_before_it_was_sent() {
    let (clock, hand) = Clock::manual(1_000);
    let (first, next, mut sent) = (drained(&clock, true), host(&clock, true), Drained::default());
    let own = |store: &Store| {
        store.segment().table().set_self_index(Some(0));
        store.segment().table().set_owner(slot(b"v:0"), Owner::Member(0), Term::NONE);
    };
    own(&first);
    first.drain(10, &mut sent);
    count(&first, "v:", 1);
    hand.fetch_add(10, Relaxed);
    first.drain(10, &mut sent);
    sent.copies.iter().for_each(|it| _ = next.apply_copy(&it.copy, true));
    next.sweep(usize::MAX);
    own(&next);
    count(&next, "v:", 1);
    assert_eq!(owed(&next, "v:0"), 1);
}

#[test]
fn no_increment_falls_between_a_counter_and_its_ledger() {
    let (clock, hand) = Clock::manual(1_000);
    let store = drained(&clock, false);
    let increment = || (0..1_000).find_map(|_| store.incr(key("v:0"), 1, Some(10), OWNER).ok()).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..20_000 {
                    increment();
                    hand.fetch_add(1, Relaxed);
                }
            });
        }
    });
    hand.fetch_add(10, Relaxed);
    assert_eq!(owed(&store, "v:0"), 80_000);
}

#[test]
fn an_expired_counter_that_a_read_finds_no_room_for_does_not_come_back() {
    let (clock, hand) = Clock::manual(1_000);
    let store = drained(&clock, false);
    count(&store, "v:", 1);
    (0..).take_while(|_| store.has_spare_room()).for_each(|at| _ = store.incr(key(&format!("w:{at}")), 1, None, OWNER));
    hand.fetch_add(10, Relaxed);
    assert_eq!(store.state(key("v:0")), Ok(None));
    assert_eq!(store.owes(key("v:0")), Ok(false));
    assert_eq!(store.segment().metrics().lost(Lost::MemoryFull), 1);
}

#[test]
fn a_pull_from_an_owner_without_the_lease_ends_no_expired_counter() {
    let (clock, hand) = Clock::manual(1_000);
    let (first, next) = (drained(&clock, true), host(&clock, true));
    let own = |store: &Store| {
        store.segment().table().set_self_index(Some(0));
        store.segment().table().set_owner(slot(b"v:0"), Owner::Member(0), Term::NONE);
    };
    let pull = || {
        let (copies, _) = first.scan_up_to(0, usize::MAX, &|_| Some(u32::MAX)).unwrap();
        copies.iter().for_each(|copy| _ = next.apply_copy(copy, true));
    };
    own(&first);
    first.incr(key("v:0"), 7, None, OWNER).unwrap();
    pull();
    first.expire(key("v:0"), Some(10), OWNER).unwrap();
    hand.fetch_add(10, Relaxed);
    first.segment().table().revoke_lease();
    pull();
    assert_eq!(next.read(key("v:0"), |_| ()), Ok(None));
    own(&next);
    assert_eq!(owed(&next, "v:0"), 7);
}
