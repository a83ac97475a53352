//! The increment buffer, and what a node that is killed at each step leaves to the next one.

use std::sync::atomic::{AtomicBool, Ordering};

use kv_store::error::Refusal;
use kv_store::metrics::Lost;
use kv_store::record::{Key, RequestId, Stamp, Term};
use kv_store::store::{Buffered, SentAs, WriteRole};

use crate::one_key::{Host, KEY};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };

fn open() -> Host {
    let host = Host::new(1_000);
    host.store.segment().table().generation.store(7, Ordering::Release);
    host.store.open_buffer(7);
    host
}

fn take_one(host: &Host) -> Buffered {
    let [buffered] = host.store.take_buffered(|_| true).try_into().unwrap();
    buffered
}

#[test]
fn calls_with_one_key_and_ttl_are_one_amount() {
    let host = open();
    assert!((0..25).all(|_| host.store.buffer(KEY, 2, Some(60_000))));
    assert_eq!(host.value(), None);
    assert!(host.store.buffer(KEY, -1, None));
    assert!(host.store.buffer(Key { namespace: b"hi", name: b"ts" }, 9, None));
    assert_eq!(host.copy().unwrap().state.ttl_ms, Some(60_000), "the first call gives the TTL");
    let taken = host.store.take_buffered_of(KEY);
    let mut amounts: Vec<_> = taken.iter().map(|it| (it.amount, it.ttl_ms)).collect();
    amounts.sort_unstable();
    assert_eq!(amounts, [(-1, None), (50, Some(60_000))]);
    assert_eq!(take_one(&host).key.as_key(), Key { namespace: b"hi", name: b"ts" });
    host.store.verify().unwrap();
}

#[test]
fn it_refuses_what_no_node_would_send_and_what_does_not_fit() {
    let host = Host::new(1_000);
    assert!(!host.store.buffer(KEY, 1, None), "no node has opened it");
    let host = open();
    assert!(host.store.buffer(KEY, i64::MAX, None) && !host.store.buffer(KEY, 1, None));
    assert!(host.store.buffer(Key { namespace: b"a", name: &[b'k'; 127] }, 1, None));
    assert!(!host.store.buffer(Key { namespace: b"a", name: &[b'k'; 128] }, 1, None));
    let fits = |number: &u32| host.store.buffer(Key { namespace: b"", name: &number.to_le_bytes() }, 1, None);
    assert_eq!((0..5_000).filter(fits).count(), 62, "2M has 64 cells");
    host.store.take_buffered(|_| true).iter().for_each(|buffered| host.store.free_buffered(buffered));
    assert!(host.store.buffer(KEY, 1, None));
    host.store.segment().table().generation.store(8, Ordering::Release);
    assert!(!host.store.buffer(KEY, 1, None), "the next node has not opened it");
}

#[test]
fn a_half_full_buffer_finds_a_cell_for_nearly_every_key() {
    let segment = crate::seeded::segment(64 << 20);
    segment.set_hash_seed(1);
    let options = kv_store::store::StoreOptions { clustered: true, value_max: 1 << 20 };
    let store = kv_store::store::Store::open(segment, kv_store::clock::Clock::System, options);
    store.segment().table().generation.store(7, Ordering::Release);
    store.open_buffer(7);
    let fits = |number: &u32| store.buffer(Key { namespace: b"", name: &number.to_le_bytes() }, 1, None);
    assert!((0..1_200).filter(fits).count() >= 1_197, "of 2,048 cells");
}

#[test]
fn the_next_node_finds_how_far_an_amount_has_come() {
    let host = open();
    host.store.buffer(KEY, 5, None);
    let buffered = take_one(&host);
    let left =
        || host.store.recover_buffered().iter().map(|(it, sent)| (it.amount, sent.map(|it| it.request))).collect();
    let assert_left = |expected: &[(i64, Option<RequestId>)]| assert_eq!(Vec::<_>::as_slice(&left()), expected);
    assert_left(&[(5, None)]);

    let request = RequestId { stream: 3, id: 4 };
    host.store.note_sent(&buffered, Some(SentAs { request, origin: 9, node: 1, stamp: Stamp::NONE }));
    assert_left(&[(5, Some(request))]);

    // The node is killed before it adds the amount on its own host, and then after.
    host.store.note_sent(&buffered, Some(SentAs { request, origin: host.origin(), node: 0, stamp: Stamp::NONE }));
    assert_left(&[(5, None)]);
    let request = RequestId { stream: 3, id: 5 };
    host.store.note_sent(&buffered, Some(SentAs { request, origin: host.origin(), node: 0, stamp: Stamp::NONE }));
    host.store.call_at(Stamp::NONE, KEY, &buffered.op(), OWNER, Some(request)).unwrap();
    assert_left(&[]);
    assert_eq!(host.value(), Some(5));
}

#[test]
fn a_delete_ends_what_waits_and_what_is_in_flight() {
    let host = open();
    host.store.buffer(KEY, 5, None);
    let in_flight = take_one(&host);
    host.store.buffer(KEY, 6, None);
    assert!(!host.store.has_ended(&in_flight));
    assert_eq!(host.store.end_buffered(KEY), 6);
    assert!(host.store.has_ended(&in_flight));
    host.store.buffer(KEY, 7, None);
    host.store.empty_buffer();
    assert_eq!(host.value(), Some(7));
    assert!(host.store.is_pending(KEY) && host.store.recover_buffered().is_empty() && !host.store.buffer(KEY, 1, None));
}

#[test]
fn a_refused_amount_and_one_without_a_known_result_count_as_lost() {
    let host = open();
    host.store.set(KEY, b"text", None, OWNER).unwrap();
    host.store.buffer(KEY, -5, None);
    assert_eq!(host.store.apply_buffered(&take_one(&host), OWNER), Err(Refusal::NotAnInteger));
    host.store.buffer(KEY, 6, None);
    host.store.note_sent(
        &take_one(&host),
        Some(SentAs { request: RequestId { stream: 3, id: 4 }, origin: 9, node: 1, stamp: Stamp::NONE }),
    );
    host.store.empty_buffer();
    assert_eq!((host.lost(), host.store.segment().metrics().lost(Lost::Unresolved)), (5, 6));
    assert!(host.store.recover_buffered().is_empty());
}

#[test]
fn threads_lose_nothing_while_amounts_are_taken() {
    let (host, is_done) = (open(), AtomicBool::new(false));
    let add = || {
        let mut buffered = 0_u32;
        for _ in 0..100_000 {
            if host.store.buffer(KEY, 1, None) {
                buffered += 1;
            } else {
                host.store.incr(KEY, 1, None, OWNER).unwrap();
            }
        }
        buffered
    };
    let buffered = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                host.store.take_buffered(|_| true).iter().for_each(|it| host.store.apply_buffered(it, OWNER).unwrap());
            }
        });
        let buffered = [scope.spawn(add), scope.spawn(add), scope.spawn(add)].map(|it| it.join().unwrap());
        is_done.store(true, Ordering::Relaxed);
        buffered
    });
    assert_ne!(buffered, [0; 3], "the buffer refused every increment");
    host.store.empty_buffer();
    assert_eq!(host.value(), Some(300_000));
    host.store.verify().unwrap();
}
