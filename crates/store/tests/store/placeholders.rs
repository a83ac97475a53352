//! Values whose bytes other hosts keep: a placeholder never hides a newer value, and no stale bytes outlive one.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::kind::Kind;
use kv_store::placement;
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Name, Share, Stamp, State, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{Applied, Drained, Held, Store, StoreOptions, Ttl, Value, WriteRole};
use proptest::prelude::*;

use crate::shorthands::Shorthands;

const KEY: Key<'static> = Key { namespace: b"n", name: b"page" };
const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };

struct Host {
    store: Store,
    hand: Arc<AtomicU64>,
}

/// What a host reads.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Read {
    Absent,
    Bytes(Vec<u8>),
    Placeholder(u32),
}

impl Host {
    fn new() -> Self {
        let (clock, hand) = Clock::manual(1_000_000);
        let segment = crate::seeded::segment(2 << 20);
        Self { store: Store::open(segment, clock, StoreOptions { clustered: true, value_max: 1 << 20 }), hand }
    }

    fn read(&self, key: Key<'_>) -> Read {
        let read = |value: Value<'_>| match value {
            Value::Int(value) => Read::Bytes(value.to_string().into_bytes()),
            Value::Bytes(bytes) => Read::Bytes(bytes.to_vec()),
            Value::Placeholder(len) => Read::Placeholder(len),
        };
        self.store.read(key, read).unwrap().unwrap_or(Read::Absent)
    }

    /// The key's copy, with the bytes of values up to `whole_max`.
    fn copy(&self, whole_max: u32) -> KeyState {
        KeyState { key: KeyBuf::new(KEY), state: self.store.state_up_to(KEY, whole_max).unwrap().unwrap() }
    }

    fn whole(&self) -> KeyState {
        self.copy(u32::MAX)
    }

    fn placeholder(&self) -> KeyState {
        self.copy(0)
    }

    fn take(&self, copy: &KeyState) -> Applied {
        self.store.apply_copy(copy, true)
    }

    fn held(&self) -> Vec<Held> {
        let (mut cursor, mut all) = (Some(0), Vec::new());
        while let Some(from) = cursor {
            let (mut held, next) = self.store.values(from, 0).unwrap();
            all.append(&mut held);
            cursor = next;
        }
        let keys = |held: &[Held]| held.iter().filter(|it| !it.whole).map(|it| it.key.clone()).collect::<BTreeSet<_>>();
        assert_eq!(keys(&self.store.placeholders(0, &|_| true).unwrap().0), keys(&all));
        all
    }
}

fn long(byte: u8) -> Vec<u8> {
    vec![byte; 5_000]
}

#[test]
fn a_placeholder_knows_all_but_the_bytes() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), Some(5_000), OWNER).unwrap();
    assert_eq!(a.placeholder().state.body, Body::Placeholder { len: 5_000 });
    assert_eq!(b.take(&a.placeholder()), Applied::Stored);
    assert_eq!(b.read(KEY), Read::Placeholder(5_000));
    assert_eq!(b.store.ttl(KEY).unwrap(), Ttl::Ms(5_000));
    assert_eq!(b.whole().state, a.placeholder().state);
    b.store.verify().unwrap();
    assert_eq!(b.held().iter().map(|held| (held.len, held.whole)).collect::<Vec<_>>(), [(5_000, false)]);
    b.hand.fetch_add(5_000, Ordering::Relaxed);
    assert_eq!((b.read(KEY), b.held().len()), (Read::Absent, 0));
}

#[test]
fn a_placeholder_can_be_replaced_deleted_and_dated() {
    let a = Host::new();
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    for change in 0..4 {
        let b = Host::new();
        b.take(&a.placeholder());
        match change {
            0 => b.store.set(KEY, b"short", None, OWNER).unwrap(),
            1 => assert!(b.store.expire(KEY, Some(100), OWNER).unwrap()),
            2 => assert!(b.store.incr(KEY, 1, None, OWNER).is_err()),
            _ => assert!(b.store.del(KEY, OWNER).unwrap()),
        }
        b.store.verify().unwrap();
        let expected =
            [Read::Bytes(b"short".to_vec()), Read::Placeholder(5_000), Read::Placeholder(5_000), Read::Absent];
        assert_eq!(b.read(KEY), expected[change]);
        let fresh = Host::new();
        assert_eq!(fresh.take(&b.whole()), Applied::Stored);
        assert_eq!(fresh.read(KEY), b.read(KEY));
    }
}

#[test]
fn whole_bytes_replace_a_placeholder_of_the_same_write_and_not_the_other_way_round() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), Some(9_000), OWNER).unwrap();
    b.take(&a.placeholder());
    assert_eq!(b.take(&a.whole()), Applied::Stored);
    assert_eq!(b.read(KEY), Read::Bytes(long(b'a')));
    assert_eq!(b.take(&a.placeholder()), Applied::Stale);
    assert_eq!(b.read(KEY), Read::Bytes(long(b'a')));
    b.store.verify().unwrap();
}

#[test]
fn a_newer_placeholder_of_the_same_bytes_keeps_them_and_takes_its_expiry() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), Some(1_000), OWNER).unwrap();
    b.take(&a.whole());
    a.store.expire(KEY, Some(60_000), OWNER).unwrap();
    assert_eq!(b.take(&a.placeholder()), Applied::Stored);
    assert_eq!((b.read(KEY), b.store.ttl(KEY).unwrap()), (Read::Bytes(long(b'a')), Ttl::Ms(60_000)));
    // A former expiry's bytes complete it as well, and do not bring that expiry back.
    let old = a.whole();
    a.store.expire(KEY, Some(90_000), OWNER).unwrap();
    let c = Host::new();
    c.take(&a.placeholder());
    assert_eq!(c.take(&old), Applied::Stored);
    assert_eq!((c.read(KEY), c.store.ttl(KEY).unwrap()), (Read::Bytes(long(b'a')), Ttl::Ms(90_000)));
    b.store.verify().unwrap();
    c.store.verify().unwrap();
}

#[test]
fn a_placeholder_of_other_bytes_takes_the_old_ones_away() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    let old = a.whole();
    b.take(&old);
    a.store.set(KEY, &long(b'b'), None, OWNER).unwrap();
    assert_eq!(b.take(&a.placeholder()), Applied::Stored);
    assert_eq!(b.read(KEY), Read::Placeholder(5_000));
    assert_eq!((b.take(&old), b.read(KEY)), (Applied::Stale, Read::Placeholder(5_000)));
    b.take(&a.whole());
    assert_eq!(b.read(KEY), Read::Bytes(long(b'b')));
    b.store.verify().unwrap();
}

#[test]
fn what_a_placeholder_has_replaced_is_kept_until_its_bytes_are_there() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), Some(50_000), OWNER).unwrap();
    b.take(&a.whole());
    assert_eq!(b.store.replaced(KEY).unwrap(), None);
    // A placeholder after the other.
    for number in 1..=2 {
        a.store.append(KEY, b"b", OWNER).unwrap();
        b.take(&a.placeholder());
        assert_eq!(b.read(KEY), Read::Placeholder(5_000 + number));
        let older = b.store.replaced(KEY).unwrap().expect("kept");
        assert_eq!(older.state.body, Body::Bytes(long(b'a').into()));
        assert!(a.whole().state.comes_after(&older.state));
    }
    b.hand.fetch_add(1_000, Ordering::Relaxed);
    assert_eq!(b.store.replaced(KEY).unwrap().unwrap().state.ttl_ms, Some(49_000));
    b.take(&a.whole());
    assert_eq!(b.store.replaced(KEY).unwrap(), None);
    // Not beyond a delete.
    let c = Host::new();
    c.store.set(KEY, b"before", None, OWNER).unwrap();
    c.store.del(KEY, OWNER).unwrap();
    c.store.set(KEY, b"after", None, OWNER).unwrap();
    c.store.drain(10, &mut Drained::default());
    let before = c.whole();
    a.take(&before);
    c.store.set(KEY, &long(b'd'), None, OWNER).unwrap();
    a.take(&c.placeholder());
    assert_eq!(a.store.replaced(KEY).unwrap().map(|copy| copy.state.body), Some(before.state.body));
    c.store.del(KEY, OWNER).unwrap();
    a.take(&c.whole());
    assert_eq!(a.store.replaced(KEY).unwrap(), None);
    c.store.set(KEY, &long(b'e'), None, OWNER).unwrap();
    a.take(&c.placeholder());
    assert_eq!((a.read(KEY), a.store.replaced(KEY).unwrap()), (Read::Placeholder(5_000), None));
}

#[test]
fn a_placeholder_in_the_reply_to_a_replay_keeps_the_replaced_value_too() {
    let (owner, host) = (Host::new(), Host::new());
    owner.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    host.take(&owner.whole());
    host.store.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();
    let sent = host.whole().state;
    owner.store.set(KEY, &long(b'b'), None, OWNER).unwrap();
    host.store.settle_replay(&owner.placeholder(), sent.diverged.expect("a diverged write"), false);
    assert_eq!(host.store.replaced(KEY).unwrap().map(|copy| copy.state.body), Some(sent.body));
}

/// Another host may still have what the base has replaced. An owner must not go back to that.
#[test]
fn a_rejected_write_stands_for_the_base_whose_bytes_it_has_replaced() {
    for deletes in [false, true] {
        let (owner, host) = (Host::new(), Host::new());
        owner.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
        let base = owner.whole();
        host.take(&base);
        host.store.set(KEY, &long(b'b'), None, WriteRole::Degraded).unwrap();
        assert!(!deletes || host.store.del(KEY, WriteRole::Degraded).unwrap());
        let sent = host.whole().state;
        owner.store.set(KEY, &long(b'c'), None, OWNER).unwrap();
        host.store.settle_replay(&owner.placeholder(), sent.diverged.expect("a diverged write"), false);
        let kept = host.store.replaced(KEY).unwrap().expect("a fallback").state;
        assert_eq!((kept.body, kept.stamp), (sent.body, base.state.stamp));
    }
}

#[test]
fn an_owner_goes_back_to_what_a_placeholder_has_replaced_and_only_for_that_placeholder() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    b.take(&a.whole());
    a.store.append(KEY, b"b", OWNER).unwrap();
    b.take(&a.placeholder());
    let (held, older) = (b.held().remove(0), b.store.replaced(KEY).unwrap());
    a.store.append(KEY, b"b", OWNER).unwrap();
    b.take(&a.placeholder());
    assert!(!b.store.give_up(&held, older.as_ref(), Term::with_count(2)));
    assert!(b.store.give_up(&b.held()[0], older.as_ref(), Term::with_count(2)));
    assert_eq!(b.read(KEY), Read::Bytes(long(b'a')));
    // Everybody's from now on.
    assert_eq!((a.take(&b.whole()), a.read(KEY)), (Applied::Stored, b.read(KEY)));
    b.store.verify().unwrap();
}

#[test]
fn what_an_owner_goes_back_to_keeps_its_kind() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set_as(Some(Kind::Lock), KEY, &long(b'a'), None, OWNER).unwrap();
    b.take(&a.whole());
    a.store.append(KEY, b"b", OWNER).unwrap();
    b.take(&a.placeholder());
    assert!(b.store.give_up(&b.held()[0], b.store.replaced(KEY).unwrap().as_ref(), Term::with_count(2)));
    assert_eq!(b.whole().state.kind, Some(Kind::Lock));
}

#[test]
fn what_an_owner_goes_back_to_lives_no_longer_than_either() {
    for (before, after, left) in
        [(Some(9_000), None, Ttl::Ms(8_000)), (None, Some(5_000), Ttl::Ms(4_000)), (None, None, Ttl::NoExpiry)]
    {
        let (a, b) = (Host::new(), Host::new());
        a.store.set(KEY, b"before", before, OWNER).unwrap();
        b.take(&a.whole());
        a.store.set(KEY, &long(b'a'), after, OWNER).unwrap();
        b.take(&a.placeholder());
        b.hand.fetch_add(1_000, Ordering::Relaxed);
        let older = b.store.replaced(KEY).unwrap();
        assert!(b.store.give_up(&b.held()[0], older.as_ref(), Term::with_count(2)));
        assert_eq!((b.read(KEY), b.store.ttl(KEY).unwrap()), (Read::Bytes(b"before".to_vec()), left));
    }
}

#[test]
fn what_placeholders_have_replaced_is_kept_for_a_while_and_within_bounds() {
    let (a, b) = (Host::new(), Host::new());
    let number = |number: usize| format!("{number}");
    for name in (0..1_100).map(number) {
        a.store.set(key(&name), b"short", None, OWNER).unwrap();
        b.take(&KeyState { key: KeyBuf::new(key(&name)), state: a.store.state(key(&name)).unwrap().unwrap() });
        a.store.set(key(&name), &[b'l'; 600], None, OWNER).unwrap();
        b.hand.fetch_add(1, Ordering::Relaxed);
        b.take(&KeyState { key: KeyBuf::new(key(&name)), state: a.store.state_up_to(key(&name), 0).unwrap().unwrap() });
    }
    let kept = |name: usize| b.store.replaced(key(&number(name))).unwrap().is_some();
    // The first 76 had to go. The next is asked for now, so it stays longer than those that nobody wants.
    assert!(!kept(75) && kept(76));
    b.hand.fetch_add(60_000 - 100, Ordering::Relaxed);
    b.store.sweep(1);
    let left: Vec<usize> = (0..1_100).filter(|name| kept(*name)).collect();
    assert_eq!(left, [76].into_iter().chain(1_000..1_100).collect::<Vec<_>>());
}

#[test]
fn an_expired_placeholder_is_not_completed() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), Some(1_000), OWNER).unwrap();
    let whole = a.whole();
    b.take(&a.placeholder());
    b.hand.fetch_add(1_000, Ordering::Relaxed);
    assert_eq!((b.take(&whole), b.read(KEY)), (Applied::Stale, Read::Absent));
}

#[test]
fn bytes_are_let_go_only_while_they_are_the_same() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    b.take(&a.whole());
    let held = b.held().remove(0);
    a.store.set(KEY, &long(b'b'), None, OWNER).unwrap();
    b.take(&a.whole());
    assert!(!b.store.drop_bytes(&held));
    assert_eq!(b.read(KEY), Read::Bytes(long(b'b')));
    let used = b.store.stats().bytes_used;
    assert!(b.store.drop_bytes(&b.held()[0]));
    assert_eq!(b.read(KEY), Read::Placeholder(5_000));
    assert!(b.store.stats().bytes_used + 5_000 <= used);
    assert_eq!(b.take(&a.whole()), Applied::Stored);
    b.store.verify().unwrap();
}

#[test]
fn bytes_that_were_fetched_are_marked_as_changed_for_their_owner() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    b.take(&a.placeholder());
    b.store.drain(10, &mut Drained::default());
    b.store.apply_copy(&a.whole(), false);
    let mut out = Drained::default();
    b.store.drain(10, &mut out);
    assert_eq!(out.copies.len(), 1);
    assert_eq!(out.copies[0].copy.state.body, Body::Bytes(long(b'a').into()));
}

/// Makes `host` member 0 of its table, and the owner of the keys that `own` picks; member 1 owns the others.
fn own(host: &Host, own: impl Fn(u16) -> bool) {
    let table = host.store.segment().table();
    table.set_self_index(Some(0));
    for slot in 0..placement::SLOTS as u16 {
        table.set_owner(slot, Owner::Member(u16::from(!own(slot))), Term::with_count(1));
    }
}

fn name(number: usize) -> String {
    format!("value {number}")
}

fn key(name: &str) -> Key<'_> {
    Key { namespace: b"n", name: name.as_bytes() }
}

#[test]
fn a_provisional_owner_evicts_and_limits_without_its_term() {
    let host = Host::new();
    let segment = host.store.segment();
    let names: Vec<String> = (0..500).map(name).collect();
    let earlier = WriteRole::Owner { term: Term::from_bits(1) };
    names.iter().for_each(|name| host.store.set(key(name), &[b'm'; 2_000], Some(60_000), earlier).unwrap());
    own(&host, |_| true);
    segment.table().set_lease_status_held(false);
    (0..placement::SLOTS as u16).for_each(|slot| segment.annex().provisional.set(slot, true));

    let rule = Rule { limit: 5, window_ms: 60_000, policy: Policy::Fixed };
    host.store.limit(key(&names[499]), &rule, Hit { cost: 1, counts: true }, OWNER).unwrap();
    for number in 500..800 {
        host.store.set(key(&name(number)), &[b'n'; 2_000], None, OWNER).unwrap();
    }
    let states: Vec<State> = names.iter().filter_map(|name| host.store.state(key(name)).unwrap()).collect();
    let evicted = states.iter().filter(|state| matches!(state.body, Body::Placeholder { .. })).count();
    assert!(evicted > 50, "{evicted} are evicted");
    assert!(states.iter().all(|state| state.term == Term::from_bits(1)));
    host.store.verify().unwrap();
}

#[test]
fn an_owner_that_evicts_deletes_for_the_cluster_and_others_bytes_become_placeholders() {
    let host = Host::new();
    let is_own = |slot: u16| slot.is_multiple_of(2);
    own(&host, is_own);
    let mine = |name: &str| is_own(placement::slot(name.as_bytes()));
    let peer = Host::new();
    let names: Vec<String> = (0..1_500).map(name).collect();
    for name in &names {
        if mine(name) {
            host.store.set(key(name), &[b'm'; 2_000], None, OWNER).unwrap();
        } else {
            peer.store.set(key(name), &[b'o'; 2_000], None, OWNER).unwrap();
            let state = peer.store.state(key(name)).unwrap().unwrap();
            host.store.apply_copy(&KeyState { key: KeyBuf::new(key(name)), state }, true);
            peer.store.set(key(name), b"", None, OWNER).unwrap();
        }
    }
    host.store.verify().unwrap();
    let (mut gone, mut placeholders, mut kept) = (0, 0, 0);
    for name in &names {
        match (mine(name), host.read(key(name))) {
            (true, Read::Bytes(bytes)) => kept += usize::from(bytes == [b'm'; 2_000]),
            (true, Read::Absent) => {
                let state = host.store.state(key(name)).unwrap().expect("a tombstone");
                assert!(matches!(state.body, Body::Tombstone(_)), "{name}: {state:?}");
                gone += 1;
            }
            (false, Read::Bytes(bytes)) => kept += usize::from(bytes == [b'o'; 2_000]),
            (false, Read::Placeholder(2_000)) => placeholders += 1,
            (false, Read::Absent) => {}
            other => panic!("{name}: {other:?}"),
        }
    }
    println!("{kept} kept, {gone} deleted, {placeholders} stubs");
    assert!(kept > 300 && gone > 50 && placeholders > 50);
    // The deletes travel.
    let mut out = Drained::default();
    while host.store.drain(1_000, &mut out) > 0 {}
    let told = out.copies.iter().filter(|drain| matches!(drain.copy.state.body, Body::Tombstone(_))).count();
    assert_eq!(told, gone);
}

#[test]
fn what_tells_of_an_eviction_makes_room_once_it_is_sent_and_a_delete_does_not() {
    let host = Host::new();
    own(&host, |_| true);
    let deleted: Vec<String> = (0..100).map(|number| format!("delete {number}")).collect();
    for name in &deleted {
        host.store.set(key(name), b"x", None, OWNER).unwrap();
        assert!(host.store.del(key(name), OWNER).unwrap());
    }
    // Many times what fits, in entries as well as in bytes.
    for number in 0..60_000 {
        let name = name(number);
        host.store.set(key(&name), b"some bytes", None, OWNER).unwrap_or_else(|refusal| panic!("{name}: {refusal:?}"));
        if number.is_multiple_of(100) {
            while host.store.drain(1_000, &mut Drained::default()) > 0 {}
        }
    }
    host.store.verify().unwrap();
    for name in &deleted {
        let state = host.store.state(key(name)).unwrap().expect("its tombstone");
        assert!(matches!(state.body, Body::Tombstone(_)));
    }
}

#[test]
fn a_copy_dropped_for_room_says_so() {
    let host = Host::new();
    own(&host, |_| false);
    let table = host.store.segment().table();
    table.set_complete(true, table.copies_dropped());
    let state = |number: u64| State {
        term: Term::with_count(1),
        stamp: Stamp::from_bits(number + 1),
        incarnation: Incarnation { stamp: Stamp::from_bits(number + 1), origin: 9 },
        diverged: None,
        ttl_ms: None,
        body: Body::Placeholder { len: 1 << 20 },
        kind: None,
    };
    let mut stored = 0_u64;
    while table.copies_dropped() == 0 {
        let name = name(stored as usize);
        let copy = KeyState { key: KeyBuf::new(key(&name)), state: state(stored) };
        assert_eq!(host.store.apply_copy(&copy, true), Applied::Stored, "number {stored}");
        assert!(stored < 100_000);
        stored += 1;
    }
    assert!(!table.is_complete());
    table.set_complete(true, 0);
    assert!(!table.is_complete(), "found before the drop, published after it");
    host.store.verify().unwrap();
}

#[test]
fn a_host_without_own_values_makes_room_for_a_copy_with_placeholders() {
    let host = Host::new();
    own(&host, |_| false);
    let peer = Host::new();
    for number in 0..2_000 {
        let name = name(number);
        peer.store.set(key(&name), &[b'o'; 2_000], None, OWNER).unwrap();
        let copy = KeyState { key: KeyBuf::new(key(&name)), state: peer.store.state(key(&name)).unwrap().unwrap() };
        peer.store.del(key(&name), OWNER).unwrap();
        assert_eq!(host.store.apply_copy(&copy, true), Applied::Stored);
    }
    let count = |read: Read| (0..2_000).filter(|number| host.read(key(&name(*number))) == read).count();
    let (whole, placeholders) = (count(Read::Bytes(vec![b'o'; 2_000])), count(Read::Placeholder(2_000)));
    assert!(whole > 300 && whole + placeholders == 2_000, "{whole} values, {placeholders} placeholders");
    host.store.verify().unwrap();
}

#[derive(Clone, Debug)]
enum Step {
    Set(usize, Option<u64>),
    Count,
    Expire(Option<u64>),
    Del,
    /// Delivers the state after this step to the receiver, whole or as a placeholder.
    Deliver {
        back: usize,
        whole: bool,
    },
    LetGo,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let ttl = prop_oneof![Just(None), (1_000_u64..9_000).prop_map(Some)];
    let step = prop_oneof![
        3 => (0_usize..3, ttl.clone()).prop_map(|(size, ttl)| Step::Set(size, ttl)),
        1 => Just(Step::Count),
        2 => ttl.prop_map(Step::Expire),
        1 => Just(Step::Del),
        6 => (0_usize..6, any::<bool>()).prop_map(|(back, whole)| Step::Deliver { back, whole }),
        1 => Just(Step::LetGo),
    ];
    proptest::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 200, ..ProptestConfig::default() })]

    /// Whatever arrives in whatever order, whole or as placeholders: no host ever reads bytes that are not those of the state
    /// it has, and the last state brings it to where the owner is.
    #[test]
    fn no_order_of_deliveries_leaves_stale_bytes(steps in steps()) {
        crate::seeded::reseed(0);
        let (owner, receiver) = (Host::new(), Host::new());
        let mut history: Vec<KeyState> = Vec::new();
        let mut written: HashMap<Incarnation, Vec<u8>> = HashMap::new();
        let mut serial = 0_u8;
        for step in steps {
            match step {
                Step::Set(size, ttl_ms) => {
                    serial = serial.wrapping_add(1);
                    let value = vec![b'A' + serial % 26; [3, 700, 5_000][size]];
                    owner.store.set(KEY, &value, ttl_ms, OWNER).unwrap();
                    written.insert(owner.whole().state.incarnation, value);
                }
                Step::Count => {
                    owner.store.set(KEY, b"7", None, OWNER).unwrap();
                    written.insert(owner.whole().state.incarnation, b"7".to_vec());
                }
                Step::Expire(ttl_ms) => {
                    owner.store.expire(KEY, ttl_ms, OWNER).unwrap();
                }
                Step::Del => {
                    owner.store.del(KEY, OWNER).unwrap();
                }
                Step::LetGo => {
                    receiver.held().iter().for_each(|held| {
                        receiver.store.drop_bytes(held);
                    });
                }
                Step::Deliver { back, whole } => {
                    let Some(at) = history.len().checked_sub(back + 1) else { continue };
                    let mut copy = history[at].clone();
                    if let (false, Body::Bytes(bytes)) = (whole, &copy.state.body) {
                        copy.state.body = Body::Placeholder { len: bytes.len() as u32 };
                    }
                    receiver.take(&copy);
                }
            }
            if let Some(state) = owner.store.state(KEY).unwrap() {
                history.push(KeyState { key: KeyBuf::new(KEY), state });
            }
            receiver.store.verify().unwrap();
            if let (Read::Bytes(bytes), Some(state)) = (receiver.read(KEY), receiver.store.state(KEY).unwrap()) {
                prop_assert_eq!(Some(&bytes), written.get(&state.incarnation));
            }
        }
        let Some(state) = owner.store.state(KEY).unwrap() else { return Ok(()) };
        receiver.take(&KeyState { key: KeyBuf::new(KEY), state: owner.store.state_up_to(KEY, 512).unwrap().unwrap() });
        let expected = match owner.read(KEY) {
            Read::Bytes(bytes) if bytes.len() > 512 => vec![Read::Placeholder(bytes.len() as u32), Read::Bytes(bytes)],
            other => vec![other],
        };
        prop_assert!(expected.contains(&receiver.read(KEY)), "{:?} against {:?}", receiver.read(KEY), state);
        receiver.take(&owner.whole());
        prop_assert_eq!(receiver.read(KEY), owner.read(KEY));
        prop_assert_eq!(receiver.store.ttl(KEY).unwrap(), owner.store.ttl(KEY).unwrap());
    }
}

#[test]
fn a_late_share_does_a_placeholder_no_harm() {
    let (a, b) = (Host::new(), Host::new());
    a.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    b.take(&a.placeholder());
    let incarnation = Incarnation { stamp: Stamp::from_bits(5), origin: 77 };
    let share = Share::new(incarnation, Name::from_word(77), Stamp::from_bits(9), 3);
    let late = State {
        term: Term::NONE,
        stamp: Stamp::NONE,
        incarnation,
        ttl_ms: None,
        diverged: None,
        body: Body::Counter([share].into_iter().collect()),
        kind: None,
    };
    assert_eq!(b.take(&KeyState { key: KeyBuf::new(KEY), state: late }), Applied::Stale);
    assert_eq!(b.read(KEY), Read::Placeholder(5_000));
}

#[test]
fn an_owner_goes_back_to_an_older_copy_of_what_nobody_has_the_bytes_of() {
    let (gone, owner, replica) = (Host::new(), Host::new(), Host::new());
    gone.store.set(KEY, &[b'o'; 900], None, OWNER).unwrap();
    replica.take(&gone.whole());
    gone.hand.fetch_add(1, Ordering::Relaxed);
    gone.store.set(KEY, &[b'n'; 950], Some(60_000), OWNER).unwrap();
    owner.take(&gone.placeholder());
    let held = owner.store.held(KEY).unwrap().unwrap();
    let term = Term::with_count(2);
    owner.hand.fetch_add(10_000, Ordering::Relaxed);
    assert!(owner.store.give_up(&held, Some(&replica.whole()), term));
    assert_eq!(owner.read(KEY), Read::Bytes(vec![b'o'; 900]));
    assert_eq!(owner.store.ttl(KEY).unwrap(), Ttl::Ms(50_000), "the deadline is the newest");
    // All take that now, the one that was gone included.
    for other in [&gone, &replica] {
        other.take(&owner.whole());
        assert_eq!(other.read(KEY), Read::Bytes(vec![b'o'; 900]));
    }
    assert!(!owner.store.give_up(&held, Some(&replica.whole()), term), "it has changed since");
    owner.store.verify().unwrap();
}

#[test]
fn a_pulled_diverged_placeholder_replaces_no_diverged_set() {
    let (owner, writer, other) = (Host::new(), Host::new(), Host::new());
    owner.store.set(KEY, &long(b'a'), None, OWNER).unwrap();
    writer.take(&owner.whole());
    other.take(&owner.placeholder());
    writer.store.set(KEY, &long(b'b'), None, WriteRole::Degraded).unwrap();
    other.hand.fetch_add(1_000, Ordering::Relaxed);
    other.store.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();
    assert_eq!(writer.store.apply_copy(&other.whole(), false), Applied::Stale);
    assert_eq!(writer.read(KEY), Read::Bytes(long(b'b')));
}

#[test]
fn a_late_answer_to_a_replay_brings_no_deleted_value_back() {
    let (owner, writer) = (Host::new(), Host::new());
    writer.store.set(KEY, b"first", None, WriteRole::Degraded).unwrap();
    let sent = writer.whole().state.diverged.unwrap();
    owner.store.replay(&writer.whole(), Term::with_count(1));
    let answer = owner.whole();
    owner.store.del(KEY, OWNER).unwrap();
    writer.take(&owner.whole());
    writer.store.set(KEY, b"second", None, WriteRole::Degraded).unwrap();
    let before = writer.whole();
    for applied in [true, false] {
        writer.store.settle_replay(&answer, sent, applied);
        assert_eq!(writer.whole(), before);
    }
}
