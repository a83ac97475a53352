//! Fuzzes the store with a corrupted segment, as a stray write of any PHP process could leave it.

use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::{
    Body, Incarnation, Key, KeyBuf, KeyState, LIMIT_PREFIX, Name, Restraint, Share, Stamp, State, Term,
};
use kv_store::segment::damage::guard;
use kv_store::segment::{MEMORY_MIN, Segment};
use kv_store::store::{Drained, Inherited, Op, RequestId, Shortage, Store, StoreOptions, Value, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::from_bits(7) };

/// Words that are compared at once.
const BLOCK: usize = 128;

/// Overwrites words of a segment and keeps using it. Every operation must terminate. Once one detects the damage, the
/// store must refuse all calls.
///
/// Each eight input bytes describe one change: its position (a used word or any word), its kind and a value.
pub fn segment(data: &[u8]) {
    let segment = Segment::create_as(MEMORY_MIN, &[7; 32]).expect("a segment");
    let (clock, hand) = Clock::manual(1_000_000);
    let store = Store::open(segment.clone(), clock, StoreOptions { clustered: true, value_max: 1 << 20 });
    assert_eq!(work(&store, 0), Seen::Nothing);
    store.verify().expect("all is well so far");

    let mut image = vec![0; segment.size()];
    // Access the segment through a duplicate of its descriptor.
    let file = std::fs::File::from(segment.descriptors().duplicate().expect("descriptors").memory);
    file.read_exact_at(&mut image, 0).expect("the segment");
    let words = image.as_chunks::<8>().0;
    // Most of a segment is empty, and a comparison of whole blocks skips it quickly.
    let blocks = image.chunks(BLOCK * 8).enumerate().filter(|(_, block)| **block != [0; BLOCK * 8]);
    let candidates = blocks.flat_map(|(index, block)| index * BLOCK..index * BLOCK + block.len() / 8);
    let used: Vec<usize> = candidates.filter(|at| words[*at] != [0; 8]).collect();
    let is_used = |word: u32| used[word as usize % used.len()];
    for change in data.as_chunks::<8>().0.iter().take(16) {
        let [a, b, c, how, value @ ..] = *change;
        let (place, value) = (u32::from_le_bytes([a, b, c, 0]), u32::from_le_bytes(value));
        let at = if how & 1 == 0 { is_used(place) } else { place as usize % words.len() };
        let was = u64::from_le_bytes(words[at]);
        let word = match how >> 1 & 7 {
            0 => was ^ 1 << (value % 64),
            1 => was & !0xffff_ffff | u64::from(value),
            2 => was & 0xffff_ffff | u64::from(value) << 32,
            3 => was.wrapping_add(value as i32 as u64),
            4 => was & !0xffff_ffff | u64::from_le_bytes(words[is_used(value)]) & 0xffff_ffff,
            5 => u64::from_le_bytes(words[is_used(value)]),
            6 => 0,
            _ => u64::MAX,
        };
        file.write_all_at(&word.to_le_bytes(), at as u64 * 8).expect("the segment");
    }
    let before = work(&store, 1);
    hand.fetch_add(100_000, Ordering::Relaxed);
    if before == Seen::Damage || before == Seen::Nothing && work(&store, 2) == Seen::Damage {
        assert!(segment.is_damaged());
        assert_eq!(store.incr(key(b"any"), 1, None, OWNER).err(), Some(Refusal::Damaged));
        assert_eq!(store.read(key(b"any"), |_| ()), Err(Refusal::Damaged));
        assert!(Segment::join(segment.descriptors().duplicate().expect("descriptors")).is_err());
    }
}

fn key(name: &[u8]) -> Key<'_> {
    Key { namespace: b"app", name }
}

/// The problem that the operations detected, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Nothing,
    Damage,
    /// A lock appears to be held forever. Each further use would wait for it and slow the fuzzer down.
    Lock,
}

/// Runs every kind of store operation.
fn work(store: &Store, round: u64) -> Seen {
    let names: Vec<Vec<u8>> = (0..12_usize).map(|i| format!("key {i}").repeat(1 + i % 3 * 4).into_bytes()).collect();
    for (i, name) in names.iter().enumerate() {
        let (key, ttl_ms) = (key(name), (i % 2 == 0).then_some(50_000 + i as u64));
        let role = if i % 5 == 4 { WriteRole::Degraded } else { OWNER };
        let long = vec![b'a' + i as u8; [9, 300, 5_000][i % 3]];
        let written = match i % 4 {
            0 => store.incr(key, 3, ttl_ms, role).err(),
            1 => store.set(key, &long, ttl_ms, role).err(),
            2 => store.execute(key, &Op::Append { value: long.into(), kind: None }, role).into_int().err(),
            _ => store.execute(key, &Op::SetNx { value: long.into(), ttl_ms, kind: None }, role).into_bool().err(),
        };
        let refusals = [
            written,
            store.read(key, |value| matches!(value, Value::Bytes(bytes) if bytes.is_empty())).err(),
            store.ttl(key).err(),
            (i % 6 == 5).then(|| store.del(key, role).err()).flatten(),
            (i % 6 == 4).then(|| store.execute(key, &Op::Expire { ttl_ms: Some(9) }, role).into_bool().err()).flatten(),
        ];
        if refusals.contains(&Some(Refusal::Damaged)) {
            return Seen::Damage;
        }
        if refusals.contains(&Some(Refusal::Busy)) {
            return Seen::Lock;
        }
    }
    for (policy, name) in Policy::ALL.into_iter().zip(&names) {
        let key = Key { namespace: &[LIMIT_PREFIX], name };
        let rule = Rule { limit: 3, window_ms: 60_000, policy };
        if store.limit(key, &rule, Hit { cost: 1, counts: true }, OWNER) == Err(Refusal::Damaged) {
            return Seen::Damage;
        }
    }
    // Only the node runs these operations. It exits if one of them detects damage.
    let node: [&dyn Fn(); 9] = [
        &|| {
            let request = RequestId { stream: 9, id: round + 1 };
            let _ = store.call_at(
                Stamp::NONE,
                key(b"key 0"),
                &Op::Incr { deltas: vec![1, 2], ttl_ms: None, kind: None },
                OWNER,
                Some(request),
            );
            let _ = store.resolve(9, round + 9);
            let _ = store.merge_applied(11, &[1, 3, round + 70]);
            store.applied_lately(64);
        },
        &|| {
            let share = |origin: u64| {
                let incarnation = Incarnation { stamp: Stamp::at_ms(5), origin: 3 };
                Share::new(incarnation, Name::from_word(origin), Stamp::from_bits(6 << 16), origin as i64)
            };
            let state = State {
                term: Term::from_bits(5),
                stamp: Stamp::at_ms(5),
                incarnation: share(3).incarnation,
                ttl_ms: None,
                diverged: None,
                body: Body::Counter((3..9).map(share).collect()),
                kind: None,
            };
            store.apply_copy(&KeyState { key: KeyBuf::new(key(b"shared")), state }, true);
        },
        &|| {
            store.drain(1_000, &mut Drained::default());
        },
        &|| {
            let _ = store.scan_up_to(0, 1 << 20, &|_| Some(u32::MAX));
            let _ = store.values(0, 100);
        },
        &|| {
            store.sweep(10_000);
        },
        &|| {
            store.relieve(Shortage { kind: Kind::Cache, bytes: 1 });
        },
        &|| {
            store.rescan_dirty();
        },
        &|| {
            store
                .begin_fold(KeyBuf::new(key(b"shared")), Restraint::NONE)
                .inspect(|begun| _ = store.end_fold(begun, &[]));
        },
        &|| {
            if round == 2 {
                let _ = store.forget_copies(0, &Inherited::default());
                let _ = store.end_unconfirmed(0);
                let _ = store.flush(b"app", &|_| true, OWNER);
            }
        },
    ];
    if node.iter().any(|work| guard(work).is_err()) { Seen::Damage } else { Seen::Nothing }
}
