//! Measures the parts of a call separately, without PHP or a network: `cargo bench -p kv_benches --bench parts`.

#![allow(missing_docs, reason = "criterion's macros make functions without any")]

use std::hint::black_box;

use bytes::BytesMut;
use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use kv_net::wire::message::{Call, Request};
use kv_net::wire::{decode_frame, decode_request, encode_request};
use kv_store::clock::Clock;
use kv_store::placement::{Order, slot};
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::{Key, KeyBuf, Term};
use kv_store::segment::Segment;
use kv_store::store::{Op, Store, StoreOptions, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::from_bits(1) };
const NAME: &[u8] = b"a counter with 24 bytes.";

fn key(name: &[u8]) -> Key<'_> {
    Key { namespace: b"", name }
}

fn store(bencher: &mut Criterion) {
    let segment = Segment::create(64 << 20).expect("a segment");
    let store = Store::open(segment, Clock::System, StoreOptions { clustered: true, value_max: 1 << 20 });
    bencher.bench_function("store: increment", |b| b.iter(|| store.incr(key(NAME), 1, None, OWNER)));
    store.set(key(b"text"), &[b'x'; 100], None, OWNER).expect("room");
    bencher.bench_function("store: read 100 bytes", |b| {
        b.iter(|| {
            store.read(key(b"text"), |value| {
                black_box(value);
            })
        })
    });
    bencher.bench_function("store: set 100 bytes", |b| b.iter(|| store.set(key(b"text"), &[b'y'; 100], None, OWNER)));
    let (rule, hit) = (Rule { limit: 1, window_ms: 3_600_000, policy: Policy::Fixed }, Hit { cost: 1, counts: true });
    bencher.bench_function("store: over a limit", |b| b.iter(|| store.limit(key(b"limit"), &rule, hit, OWNER)));
    let mut number = 0_u64;
    bencher.bench_function("store: create and delete", |b| {
        b.iter(|| {
            number += 1;
            let name = number.to_le_bytes();
            (store.incr(key(&name), 1, Some(1_000), OWNER), store.del(key(&name), OWNER))
        });
    });
}

fn wire(bencher: &mut Criterion) {
    let key = KeyBuf::from_parts(NAME, 0).expect("a key");
    let request = Request::Call(Call::new(key, Op::Incr { deltas: vec![1], ttl_ms: None, kind: None }));
    let encoded = || {
        let mut out = BytesMut::with_capacity(128);
        encode_request(1, &request, &mut out);
        out
    };
    bencher.bench_function("wire: encode an increment", |b| b.iter(encoded));
    bencher.bench_function("wire: decode an increment", |b| {
        let decode =
            |mut bytes: BytesMut| decode_request(decode_frame(&mut bytes, 1 << 20).expect("a frame").expect("whole"));
        b.iter_batched(encoded, decode, BatchSize::SmallInput);
    });
}

fn placement(bencher: &mut Criterion) {
    bencher.bench_function("placement: slot of a key", |b| b.iter(|| slot(black_box(NAME))));
    let ids: Vec<String> = (0..16).map(|number| format!("web{number}")).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    bencher.bench_function("placement: order of 16 members for all slots", |b| {
        b.iter(|| {
            let order = Order::new(&ids);
            (0..16_384).map(|slot| order.first(slot, 3).len()).sum::<usize>()
        });
    });
}

criterion_group!(parts, store, wire, placement);
criterion_main!(parts);
