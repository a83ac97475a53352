//! A snapshot carries a store's entries into another segment.

use std::io::Cursor;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::metrics::Lost;
use kv_store::record::{Key, KeyBuf, KeyState, Stamp, Term};
use kv_store::snapshot::{LoadError, Loaded, correct_age, load, write};
use kv_store::store::{Inherited, Store, StoreOptions, Ttl, Value, WriteRole};

use crate::shorthands::Shorthands;

const TERM: Term = Term::with_count(1);
const OWNER: WriteRole = WriteRole::Owner { term: TERM };
/// Written at 1,000 ms by the first release with snapshots, from [`one_of_each`]. Never regenerate it.
const FORMAT_1: &[u8] = include_bytes!("snapshot-format-1");

fn host(now_ms: u64, clustered: bool) -> Store {
    Store::open(
        crate::seeded::segment(8 << 20),
        Clock::manual(now_ms).0,
        StoreOptions { clustered, value_max: 1 << 20 },
    )
}

fn key(name: &str) -> Key<'_> {
    Key { namespace: b"site", name: name.as_bytes() }
}

fn text(store: &Store, name: &str) -> Option<String> {
    let show = |value: Value<'_>| match value {
        Value::Int(number) => number.to_string(),
        Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Value::Placeholder(len) => format!("{len} bytes elsewhere"),
    };
    store.read(key(name), show).unwrap()
}

fn copy(store: &Store, name: &str) -> KeyState {
    KeyState { key: KeyBuf::new(key(name)), state: store.state_up_to(key(name), 100).unwrap().unwrap() }
}

fn save(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(store, &Config { node_id: "web1".into(), ..Config::default() }, true, &mut bytes, &mut || Ok(())).unwrap();
    bytes
}

fn load_into(store: &Store, bytes: &[u8]) -> Result<Loaded, LoadError> {
    load(store, &Config::default(), Cursor::new(bytes))
}

fn restored(bytes: &[u8], now_ms: u64, clustered: bool) -> Store {
    let store = host(now_ms, clustered);
    assert_eq!(load_into(&store, bytes).unwrap().left_out, 0);
    store.verify().unwrap();
    store
}

fn one_of_each() -> Store {
    let (store, other) = (host(1_000, true), host(1_000, true));
    other.incr(key("shared"), 40, None, OWNER).unwrap();
    other.set(key("large"), &[b'x'; 600], None, OWNER).unwrap();
    ["shared", "large"].iter().for_each(|name| _ = store.apply_copy(&copy(&other, name), true));
    store.incr(key("shared"), 2, None, WriteRole::Degraded).unwrap();
    store.incr(key("timed"), -7, Some(60_000), OWNER).unwrap();
    store.set(key("diverged"), b"12", None, WriteRole::Degraded).unwrap();
    for (name, ttl_ms) in [("session:{a}", None), ("session:{a}:lock", None), ("deleted", None), ("short", Some(5_000))]
    {
        store.set(key(name), b"text", ttl_ms, OWNER).unwrap();
    }
    store.del(key("deleted"), OWNER).unwrap();
    store
}

#[test]
fn every_kind_of_entry_comes_back_also_from_format_1() {
    for bytes in [&save(&one_of_each()), FORMAT_1] {
        let store = restored(bytes, 11_000, true);
        let values = ["shared", "timed", "diverged", "session:{a}", "large"].map(|name| text(&store, name).unwrap());
        assert_eq!(values, ["42", "-7", "12", "text", "600 bytes elsewhere"]);
        assert_eq!(store.ttl(key("timed")), Ok(Ttl::Ms(50_000)));
        assert_eq!(["shared", "diverged", "timed"].map(|name| store.is_pending(key(name))), [true, true, false]);
        assert!(copy(&store, "deleted").state.is_tombstone() && copy(&store, "short").state.is_tombstone());
        assert_eq!(text(&store, "session:{a}:lock"), None);
    }
}

#[test]
fn a_diverged_write_that_has_expired_comes_back_as_a_diverged_delete() {
    let (store, (clock, hand)) = (host(1_000, true), Clock::manual(1_000));
    let apart = Store::open(crate::seeded::segment(8 << 20), clock, StoreOptions { clustered: true, value_max: 99 });
    store.set(key("k"), b"base", None, OWNER).unwrap();
    apart.apply_copy(&copy(&store, "k"), true);
    apart.set(key("k"), b"brief", Some(100), WriteRole::Degraded).unwrap();
    hand.fetch_add(200, Ordering::Relaxed);
    store.replay(&copy(&restored(&save(&apart), 2_000, true), "k"), TERM);
    assert_eq!(text(&store, "k"), None);
}

#[test]
fn a_clock_that_went_back_extends_no_ttl() {
    assert_eq!(restored(FORMAT_1, 10, true).ttl(key("timed")), Ok(Ttl::Ms(60_000)));
}

#[test]
fn no_file_loads_with_a_changed_bit_or_a_missing_end() {
    let store = host(1_000, true);
    for at in 0..FORMAT_1.len() {
        assert!(matches!(load_into(&store, &FORMAT_1[..at]), Err(LoadError::CutOff(len)) if len == at as u64));
        for bit in 0..8 {
            let mut bytes = FORMAT_1.to_vec();
            bytes[at] ^= 1 << bit;
            assert!(load_into(&store, &bytes).is_err(), "bit {bit} of byte {at}");
        }
    }
    assert_eq!(store.stats().bytes_used, 0);
}

#[test]
fn a_full_standalone_store_fits_again() {
    let store = host(1_000, false);
    (0..120_000)
        .for_each(|number| _ = store.incr(key(&number.to_string()), 1, None, WriteRole::Owner { term: Term::NONE }));
    assert!((5_000..120_000).contains(&store.stats().entries), "{:?}", store.stats());
    assert_eq!(restored(&save(&store), 2_000, false).stats(), store.stats());
}

#[test]
fn a_share_counts_once_however_often_its_snapshot_is_loaded() {
    let (owner, first) = (host(1_000, true), host(1_000, true));
    first.incr(key("n"), 5, None, WriteRole::Degraded).unwrap();
    let bytes = save(&first);
    first.incr(key("n"), 1, None, WriteRole::Degraded).unwrap();
    owner.merge_handoff(&copy(&first, "n"), TERM);
    for total in ["16", "26"] {
        let next = restored(&bytes, 2_000, true);
        next.incr(key("n"), 10, None, WriteRole::Degraded).unwrap();
        owner.merge_handoff(&copy(&next, "n"), TERM);
        assert_eq!(text(&owner, "n").unwrap(), total);
    }
}

#[test]
fn undelivered_writes_outlast_the_copies_unless_they_are_too_old() {
    for (expired, expected) in [(false, [Some("2"), Some("12"), None]), (true, [Some("2"), None, None])] {
        let store = restored(FORMAT_1, 2_000, true);
        let origins = store.segment().annex().position.predecessors();
        let (inherited, mut page) =
            (Inherited { origins, expired, loaded_at: Stamp::at_ms(2_000), ..Inherited::default() }, Some(0));
        while let Some(from) = page {
            page = store.forget_copies(from, &inherited).unwrap();
        }
        assert_eq!(
            ["shared", "diverged", "timed"].map(|name| text(&store, name)),
            expected.map(|it| it.map(String::from))
        );
        // The cluster lacks the counter.
        let mut page = Some(0);
        while let Some(from) = page {
            page = store.end_unconfirmed(from).unwrap();
        }
        assert_eq!((text(&store, "shared"), store.segment().metrics().lost(Lost::Deleted)), (None, 2));
    }
}

#[test]
fn each_key_is_whole_while_another_thread_writes() {
    let (store, done) = (host(1_000, false), AtomicBool::new(false));
    let write_all = |letter: u8| {
        (0..50).for_each(|number| store.set(key(&number.to_string()), &[letter; 9_000], None, OWNER).unwrap())
    };
    write_all(b'a');
    let files: Vec<Vec<u8>> = std::thread::scope(|scope| {
        scope.spawn(|| (b'a'..=b'z').cycle().take_while(|_| !done.load(Ordering::Relaxed)).for_each(write_all));
        let files = scope.spawn(|| (0..50).map(|_| save(&store)).collect()).join();
        done.store(true, Ordering::Relaxed);
        files.unwrap()
    });
    for store in files.iter().map(|bytes| restored(bytes, 1_000, false)) {
        for value in (0..50).map(|number| text(&store, &number.to_string()).unwrap()) {
            assert_eq!(value, value[..1].repeat(9_000));
        }
    }
}

#[test]
fn the_fingerprint_shows_each_write_and_no_read() {
    let store = one_of_each();
    let mut last = store.fingerprint();
    let mut has_changed = || std::mem::replace(&mut last, store.fingerprint()) != store.fingerprint();
    let _ = (save(&store), text(&store, "short"));
    assert!(!has_changed());
    assert!(store.incr(key("timed"), 1, None, OWNER).is_ok() && has_changed());
    assert!(store.expire(key("short"), None, OWNER).is_ok() && has_changed());
}

#[test]
fn a_small_store_loads_counters_before_values_and_evicts_nothing() {
    let large = host(1_000, false);
    for number in 0..5_000 {
        large.incr(key(&format!("n{number}")), 1, None, OWNER).unwrap();
        large.set(key(&format!("v{number}")), &[b'x'; 900], None, OWNER).unwrap();
    }
    let small = Store::open(crate::seeded::segment(4 << 20), Clock::manual(1_000).0, large.options());
    let loaded = load_into(&small, &save(&large)).unwrap();
    assert!(loaded.keys > 5_000 && loaded.left_out > 0 && loaded.keys + loaded.left_out == 10_000, "{loaded:?}");
    assert!((0..5_000).all(|number| text(&small, &format!("n{number}")).is_some()));
    assert_eq!(small.segment().metrics().evictions.load(Ordering::Relaxed), 0);
    small.verify().unwrap();
}

#[test]
fn a_write_that_a_snapshot_delivers_does_not_overrule_the_next_one_of_its_host() {
    let (writer, neighbour, owner) = (host(1_000, true), host(1_000, true), host(900_000, true));
    writer.set(key("k"), b"first", None, WriteRole::Degraded).unwrap();
    neighbour.apply_copy(&copy(&writer, "k"), false);
    writer.set(key("k"), b"second", None, WriteRole::Degraded).unwrap();
    owner.replay(&copy(&restored(&save(&neighbour), 2_000, true), "k"), TERM);
    owner.replay(&copy(&writer, "k"), TERM);
    assert_eq!(text(&owner, "k").as_deref(), Some("second"));
}

#[test]
fn a_correction_of_the_age_restores_expired_keys_and_undoes_no_later_call() {
    let before = host(1_000, true);
    let older = save(&before);
    for name in ["kept", "deleted", "set"] {
        before.set(key(name), b"old", Some(60_000), OWNER).unwrap();
    }
    before.incr(key("hits"), 7, Some(60_000), OWNER).unwrap();
    let bytes = save(&before);
    // The stop has lasted 10 s, and the clock is an hour ahead.
    let store = restored(&bytes, 3_611_000, true);
    assert_eq!(text(&store, "kept"), None);
    for name in ["deleted", "set"] {
        store.set(key(name), b"new", None, WriteRole::Degraded).unwrap();
    }
    assert_eq!(store.del(key("deleted"), WriteRole::Degraded), Ok(true));
    assert!(correct_age(&store, Cursor::new(&older), 3_600_000).is_err());
    correct_age(&store, Cursor::new(&bytes), 3_600_000).unwrap();
    store.verify().unwrap();
    let texts = ["kept", "deleted", "set", "hits"].map(|name| text(&store, name));
    assert_eq!(texts.each_ref().map(Option::as_deref), [Some("old"), None, Some("new"), Some("7")]);
    assert_eq!(store.ttl(key("kept")), Ok(Ttl::Ms(50_000)));
}

#[test]
fn an_absence_ages_during_each_stop_of_a_host_that_waits_for_its_verdict() {
    let stopped = host(1_000, true);
    stopped.set(key("color"), b"red", None, OWNER).unwrap();
    stopped.segment().annex().absent.set([[7, 0, 60, 0, 0], [0; 5], [0; 5], [0; 5]]);
    let waiting = restored(&save(&stopped), 3_601_400, true);
    let waiting_again = restored(&save(&waiting), 3_605_800, true);

    let absences = waiting_again.segment().saved_absences(waiting_again.clock());
    assert_eq!(absences[..2], [[7, 0, 60 + 3_600 + 4, 0, 0], [0; 5]]);
}

/// An owner that stops behind a cut makes its last counters pending. The integer of a set is no increment.
#[test]
fn a_pending_counter_keeps_its_confirmed_amount() {
    let stopped = host(1_000, true);
    stopped.set(key("stock"), b"127", None, OWNER).unwrap();
    stopped.mark_pending(key("stock")).unwrap();
    let started = restored(&save(&stopped), 2_000, true);

    let mut stock = copy(&started, "stock");
    started.add_confirmed(&mut stock);
    let shares = stock.state.body.shares();
    assert_eq!(Vec::from_iter(shares.iter().map(|it| (it.amount, it.confirmed))), [(127, 127)]);
}
