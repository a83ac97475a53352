//! Threads of one process on one segment, as under a threaded server: what they count adds up, and nothing is torn.
//! `EPHPM_KV_THREAD_TURNS` turns for each thread. (Other processes are `crates/store/tests/store_processes.rs`.)

use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, LIMIT_PREFIX, Term};
use kv_store::store::{Drained, Store, StoreOptions, Value, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };
const THREADS: u64 = 4;
const KEYS: u64 = 6;

fn turns() -> u64 {
    std::env::var("EPHPM_KV_THREAD_TURNS").ok().and_then(|text| text.parse().ok()).unwrap_or(20_000)
}

fn store() -> Store {
    let segment = crate::seeded::segment(8 << 20);
    Store::open(segment, Clock::System, StoreOptions { clustered: true, value_max: 1 << 16 })
}

#[test]
fn what_threads_count_adds_up_while_others_write_and_sweep() {
    let (store, turns) = (store(), turns());
    let limit = Rule { limit: turns, window_ms: 3_600_000, policy: Policy::Fixed };
    let (allowed, found) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (store, allowed, found) = (&store, &allowed, &found);
            scope.spawn(move || {
                for turn in 0..turns {
                    let name = format!("counter {}", turn % KEYS);
                    store.incr(Key { namespace: b"", name: name.as_bytes() }, 1, None, OWNER).expect("counted");
                    let hit = Hit { cost: 1, counts: true };
                    let said = store.limit(Key { namespace: &[LIMIT_PREFIX], name: b"limit" }, &limit, hit, OWNER);
                    allowed.fetch_add(said.expect("a decision").allowed.into(), Ordering::Relaxed);
                    // A value is one byte over and over: a torn one would have two.
                    let key = Key { namespace: b"", name: if turn % 2 == 0 { b"one value" } else { b"another value" } };
                    let value = vec![b'a' + thread as u8; 1 + turn as usize % 700];
                    match turn % 11 {
                        0 => _ = store.del(key, OWNER).expect("deleted"),
                        1..4 => store.set(key, &value, None, OWNER).expect("set"),
                        4 => _ = store.drain(100, &mut Drained::default()),
                        5 => _ = store.sweep(1_000),
                        _ => {
                            let whole = |value: Value<'_>| match value {
                                Value::Bytes(bytes) => bytes.iter().all(|byte| *byte == bytes[0]),
                                _ => false,
                            };
                            let read = store.read(key, whole);
                            assert_ne!(read, Ok(Some(false)), "a value of two writers");
                            found.fetch_add(u64::from(read == Ok(Some(true))), Ordering::Relaxed);
                        }
                    }
                }
            });
        }
    });
    let counted = |number: u64| {
        let name = format!("counter {number}");
        let value = |value: Value<'_>| if let Value::Int(value) = value { value } else { 0 };
        store.read(Key { namespace: b"", name: name.as_bytes() }, value).expect("a value").unwrap_or(0)
    };
    assert_eq!((0..KEYS).map(counted).sum::<i64>(), (THREADS * turns) as i64);
    assert_eq!(allowed.into_inner(), turns, "of {} hits", THREADS * turns);
    assert!(found.into_inner() > 0, "no read found a value");
    store.verify().expect("the store is whole");
}

#[test]
fn news_of_a_limit_wins_over_an_answer_on_its_way() {
    let store = store();
    let key = Key { namespace: &[LIMIT_PREFIX], name: b"limit" };
    let rule = Rule { limit: 1, window_ms: 3_600_000, policy: Policy::Fixed };
    let hit = Hit { cost: 1, counts: true };
    let (begun, heard) = (AtomicU64::new(0), AtomicU64::new(0));
    let remembered = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                for _ in 0..20 * turns() {
                    let heard = heard.load(Ordering::SeqCst);
                    match store.denied(key, &rule, hit) {
                        Ok(said) => {
                            remembered.fetch_add(1, Ordering::Relaxed);
                            assert!(said.remaining >= heard, "said before news {heard}: {said:?}");
                        }
                        Err(ask) => {
                            // What an owner says that has had so much news.
                            let remaining = begun.load(Ordering::SeqCst);
                            let no = Decision { allowed: false, remaining, reset_ms: 60_000, retry_ms: 60_000 };
                            store.remember_denied(ask, key, &rule, hit, &no, 60_000);
                        }
                    }
                }
            });
        }
        scope.spawn(|| {
            for news in 1..=4 * turns() {
                begun.store(news, Ordering::SeqCst);
                store.forget_denied(key);
                heard.store(news, Ordering::SeqCst);
                // Time for an answer from before to come in.
                for _ in 0..news % 64 {
                    if let Ok(said) = store.denied(key, &rule, hit) {
                        assert!(said.remaining >= news, "said before news {news}: {said:?}");
                    }
                }
            }
        });
    });
    assert!(remembered.into_inner() > 0, "no answer was ever remembered");
}

#[test]
fn dropping_a_copy_loses_no_concurrent_degraded_increment() {
    let store = store();
    let key = Key { namespace: b"", name: b"counter" };
    let (started, dropped) = (AtomicU64::new(0), AtomicU64::new(0));
    let wait_for = |step: &AtomicU64, turn| {
        while step.load(Ordering::Acquire) != turn {
            std::thread::yield_now();
        }
    };
    let (mut lost, mut refused) = (0, 0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for turn in 1..=turns() / 4 {
                wait_for(&started, turn);
                store.drop_copy(key);
                dropped.store(turn, Ordering::Release);
            }
        });
        for turn in 1..=turns() / 4 {
            let _ = store.set(key, b"0", None, OWNER);
            started.store(turn, Ordering::Release);
            (0..turn % 64).for_each(|_| std::hint::spin_loop());
            let counted = store.incr(key, 1, None, WriteRole::Degraded).is_ok();
            wait_for(&dropped, turn);
            lost += u32::from(counted && store.read(key, |_| ()) == Ok(None));
            refused += u64::from(!counted);
        }
    });
    assert_eq!(lost, 0);
    assert!(refused <= turns() / 8, "{refused} of {} increments were refused", turns() / 4);
}
