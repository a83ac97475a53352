//! A host that was away for too long forgets everything but what only it knows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::metrics::Lost;
use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, LIMIT_PREFIX, Name, Share, Stamp, Term};
use kv_store::store::{Inherited, Joined, Store, StoreOptions, Ttl, Value, Worth, WriteRole, note_gap, worth_of};

use crate::shorthands::Shorthands;

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };

fn host() -> (Store, Arc<AtomicU64>) {
    let (clock, hand) = Clock::manual(1_000);
    let segment = crate::seeded::segment(4 << 20);
    (Store::open(segment, clock, StoreOptions { clustered: true, value_max: 1 << 20 }), hand)
}

fn key(name: &[u8]) -> Key<'_> {
    Key { namespace: b"", name }
}

fn value(store: &Store, name: &[u8]) -> Option<i64> {
    let int = |value: Value<'_>| if let Value::Int(value) = value { value } else { panic!("bytes") };
    store.read(key(name), int).unwrap()
}

fn send(from: &Store, to: &Store, name: &[u8]) {
    let state = from.state(key(name)).unwrap().unwrap();
    to.apply_copy(&KeyState { key: KeyBuf::new(key(name)), state }, true);
}

fn hand_off(from: &Store, to: &Store, name: &[u8]) -> Joined {
    let state = from.state(key(name)).unwrap().unwrap();
    to.merge_handoff(&KeyState { key: KeyBuf::new(key(name)), state }, Term::with_count(2))
}

fn forget(store: &Store) {
    let mut page = Some(0);
    while let Some(from) = page {
        page = store.forget_copies(from, &Inherited::default()).unwrap();
    }
    store.verify().unwrap();
}

fn end_unconfirmed(store: &Store) {
    let mut page = Some(0);
    while let Some(from) = page {
        page = store.end_unconfirmed(from).unwrap();
    }
    store.verify().unwrap();
}

fn shares(store: &Store, name: &[u8]) -> Vec<Share> {
    match store.state(key(name)).unwrap().map(|state| state.body) {
        Some(Body::Counter(shares)) => shares.list.into_vec(),
        _ => Vec::new(),
    }
}

#[test]
fn copies_and_tombstones_go_and_unacknowledged_shares_stay() {
    let ((owner, _), (away, _)) = (host(), host());
    for name in [b"copy", b"both", b"gone"] {
        owner.incr(key(name), 10, None, OWNER).unwrap();
        send(&owner, &away, name);
    }
    owner.set(key(b"bytes"), b"text", None, OWNER).unwrap();
    send(&owner, &away, b"bytes");
    owner.del(key(b"gone"), OWNER).unwrap();
    send(&owner, &away, b"gone");
    away.incr(key(b"both"), 3, None, WriteRole::Degraded).unwrap();
    away.incr(key(b"only"), 4, None, WriteRole::Degraded).unwrap();
    forget(&away);
    let stats = away.stats();
    assert_eq!((stats.entries, stats.tombstones, stats.pending), (2, 0, 2));
    assert_eq!((value(&away, b"both"), value(&away, b"only")), (Some(3), Some(4)));
    assert_eq!(shares(&away, b"both").len(), 1, "what others counted is theirs to tell");
    // The owner shows what it has, and takes what it lacks.
    for name in [b"copy", b"both"] {
        send(&owner, &away, name);
    }
    end_unconfirmed(&away);
    assert_eq!((value(&away, b"copy"), value(&away, b"both"), value(&away, b"only")), (Some(10), Some(13), Some(4)));
    for name in [b"both", b"only"] {
        assert!(matches!(hand_off(&away, &owner, name), Joined::Merged(_)));
    }
    assert_eq!((value(&owner, b"both"), value(&owner, b"only")), (Some(13), Some(4)));
    assert_eq!(away.segment().metrics().lost(Lost::Deleted), 0);
}

#[test]
fn a_share_of_an_incarnation_that_no_owner_shows_any_more_has_ended() {
    let ((owner, _), (away, _)) = (host(), host());
    owner.incr(key(b"k"), 10, None, OWNER).unwrap();
    send(&owner, &away, b"k");
    away.incr(key(b"k"), 3, None, WriteRole::Degraded).unwrap();
    // Deleted since, and the tombstone is gone: nothing comes.
    forget(&away);
    end_unconfirmed(&away);
    assert_eq!((value(&away, b"k"), away.stats().pending), (None, 0));
    assert_eq!(away.segment().metrics().lost(Lost::Deleted), 3);
}

#[test]
fn what_an_owner_counts_apart_is_not_home() {
    let (apart, hand) = host();
    for name in [b"before", b"beside"] {
        apart.incr(key(name), 10, None, OWNER).unwrap();
        apart.confirm_share(key(name), apart.state(key(name)).unwrap().unwrap().body.shares().list[0]).unwrap();
    }
    apart.segment().table().set_isolated(true);
    for _ in 0..2 {
        apart.incr(key(b"beside"), 1, None, OWNER).unwrap();
        apart.incr(key(b"anew"), 1, Some(500), OWNER).unwrap();
    }
    assert_eq!(apart.rescan_dirty(), 2);
    // It ends by itself as it would at any owner.
    hand.fetch_add(500, Ordering::Relaxed);
    while !apart.sweep(1_000).round_ended {}
    while !apart.sweep(1_000).round_ended {}
    assert_eq!(apart.segment().metrics().lost(Lost::WindowEnded), 0);
    forget(&apart);
    assert_eq!(
        (value(&apart, b"before"), value(&apart, b"beside"), value(&apart, b"anew")),
        (Some(10), Some(12), None)
    );
    end_unconfirmed(&apart);
    assert_eq!((value(&apart, b"before"), apart.segment().metrics().lost(Lost::Deleted)), (None, 2));
}

#[test]
fn a_copy_that_is_wrong_is_told_from_one_that_is_newer() {
    let ((owner, _), (copy, _)) = (host(), host());
    owner.incr(key(b"k"), 10, None, OWNER).unwrap();
    let early = KeyState { key: KeyBuf::new(key(b"k")), state: owner.state(key(b"k")).unwrap().unwrap() };
    send(&owner, &copy, b"k");
    assert!(!copy.contradicts(&early, owner.segment().origin()));
    owner.incr(key(b"k"), 1, None, OWNER).unwrap();
    send(&owner, &copy, b"k");
    assert!(!copy.contradicts(&early, owner.segment().origin()), "newer");
    let mut wrong = KeyState { key: KeyBuf::new(key(b"k")), state: owner.state(key(b"k")).unwrap().unwrap() };
    assert!(!copy.contradicts(&wrong, owner.segment().origin()));
    if let Body::Counter(shares) = &mut wrong.state.body {
        shares.list[0].amount += 1;
    }
    assert!(copy.contradicts(&wrong, owner.segment().origin()));
    // The same share, sent once more since, is no newer.
    if let Body::Counter(shares) = &mut wrong.state.body {
        shares.list[0].read_at = Stamp::from_bits(shares.list[0].read_at.to_bits() - 1);
        let incarnation = Incarnation { origin: 77, stamp: Stamp::from_bits(1) };
        shares.list.push(Share::new(incarnation, Name::from_word(77), Stamp::from_bits(1), 1));
        shares.list[0].amount -= 1;
    }
    assert!(copy.contradicts(&wrong, owner.segment().origin()));
    assert!(copy.drop_copy(key(b"k")) && value(&copy, b"k").is_none());
    copy.incr(key(b"mine"), 1, None, WriteRole::Degraded).unwrap();
    assert!(!copy.drop_copy(key(b"mine")), "nobody else has it");
}

#[test]
fn a_late_share_of_an_incarnation_that_its_owner_has_ended_is_wrong() {
    let ((owner, hand), (other, _), (copy, _)) = (host(), host(), host());
    owner.incr(key(b"k"), 10, Some(500), OWNER).unwrap();
    let early = KeyState { key: KeyBuf::new(key(b"k")), state: owner.state(key(b"k")).unwrap().unwrap() };
    hand.fetch_add(2_000, Ordering::Relaxed);
    while !owner.sweep(1_000).round_ended {}
    other.incr(key(b"k"), 1, None, WriteRole::Degraded).unwrap();
    assert!(matches!(hand_off(&other, &owner, b"k"), Joined::Merged(_)));
    send(&owner, &copy, b"k");
    let now = KeyState { key: KeyBuf::new(key(b"k")), state: owner.state(key(b"k")).unwrap().unwrap() };
    assert!(!copy.contradicts(&now, owner.segment().origin()));
    copy.apply_copy(&early, true);
    assert_eq!((value(&owner, b"k"), value(&copy, b"k")), (Some(1), Some(11)));
    assert!(copy.contradicts(&now, owner.segment().origin()));
    // A hinted handoff has brought an older copy. The owner's version of its own share is then right.
    let mut older = early;
    if let Body::Counter(shares) = &mut older.state.body {
        (shares.list[0].read_at, shares.list[0].amount) = (Stamp::from_bits(shares.list[0].read_at.to_bits() - 1), 7);
    }
    assert!(matches!(owner.merge_handoff(&older, Term::with_count(1)), Joined::Merged(_)));
    let now = KeyState { key: KeyBuf::new(key(b"k")), state: owner.state(key(b"k")).unwrap().unwrap() };
    assert_eq!((value(&owner, b"k"), value(&copy, b"k")), (Some(8), Some(11)));
    assert!(copy.contradicts(&now, owner.segment().origin()));
}

#[test]
fn what_only_a_copy_has_of_a_host_that_is_gone_finds_its_owner() {
    let ((gone, _), (owner, _), (copy, _)) = (host(), host(), host());
    let origin = owner.segment().origin();
    gone.incr(key(b"k"), 10, None, OWNER).unwrap();
    send(&gone, &owner, b"k");
    gone.incr(key(b"k"), 1, None, OWNER).unwrap();
    send(&gone, &copy, b"k");
    assert!(owner.adopt_as_owner(key(b"k"), Term::with_count(2), true));
    send(&owner, &copy, b"k");
    assert_eq!((value(&owner, b"k"), value(&copy, b"k")), (Some(10), Some(11)));
    let shown =
        |store: &Store| KeyState { key: KeyBuf::new(key(b"k")), state: store.state(key(b"k")).unwrap().unwrap() };
    let more = copy.beyond(&shown(&owner), origin).expect("one that the owner lacks");
    assert_eq!(copy.beyond(&shown(&owner), gone.segment().origin()), None, "that one tells itself");
    owner.merge_handoff(&KeyState { key: KeyBuf::new(key(b"k")), state: more }, Term::with_count(2));
    owner.incr(key(b"k"), 1, None, OWNER).unwrap();
    assert_eq!(value(&owner, b"k"), Some(12));
    assert_eq!(copy.beyond(&shown(&owner), origin), None);
    send(&owner, &copy, b"k");
    assert_eq!((value(&copy, b"k"), copy.beyond(&shown(&owner), origin)), (Some(12), None));
}

#[test]
fn a_share_that_its_owner_has_dropped_comes_back_from_a_copy() {
    let ((gone, _), (owner, _), (copy, _)) = (host(), host(), host());
    gone.incr(key(b"k"), 10, None, OWNER).unwrap();
    let without = KeyState { key: KeyBuf::new(key(b"k")), state: gone.state(key(b"k")).unwrap().unwrap() };
    owner.apply_copy(&without, true);
    owner.incr(key(b"k"), 1, None, OWNER).unwrap();
    send(&owner, &copy, b"k");
    assert!(owner.drop_copy(key(b"k")));
    owner.apply_copy(&without, true);
    let state = copy.beyond(&without, owner.segment().origin()).expect("the owner's share");
    owner.merge_handoff(&KeyState { state, ..without }, Term::with_count(1));
    assert_eq!(value(&owner, b"k"), Some(11));
}

#[test]
fn a_tombstone_that_comes_after_what_the_owner_has_is_told() {
    let ((gone, hand), (owner, _), (copy, _)) = (host(), host(), host());
    let shown =
        |store: &Store| KeyState { key: KeyBuf::new(key(b"k")), state: store.state(key(b"k")).unwrap().unwrap() };
    gone.set(key(b"k"), b"10", None, OWNER).unwrap();
    send(&gone, &owner, b"k");
    send(&gone, &copy, b"k");
    assert_eq!(copy.outranks(&shown(&owner), Term::with_count(2), None), None);
    hand.fetch_add(1, Ordering::Relaxed);
    gone.del(key(b"k"), OWNER).unwrap();
    send(&gone, &copy, b"k");
    assert_eq!(copy.outranks(&shown(&owner), Term::with_count(1), None), None, "the owner has told that itself");
    let before = Some(shown(&copy).state.write_id());
    assert!(copy.outranks(&shown(&owner), Term::with_count(1), before).is_some(), "the owner has lost its delete");
    let state = copy.outranks(&shown(&owner), Term::with_count(2), None).expect("the delete");
    owner.apply_copy(&KeyState { key: KeyBuf::new(key(b"k")), state }, false);
    assert_eq!((value(&owner, b"k"), copy.outranks(&shown(&owner), Term::with_count(2), None)), (None, None));
    // What is this host's own finds its way by itself.
    send(&gone, &owner, b"k");
    copy.set(key(b"k"), b"1", None, WriteRole::Degraded).unwrap();
    assert_eq!(copy.outranks(&shown(&owner), Term::with_count(2), None), None);
}

#[test]
fn a_share_that_comes_home_after_the_incarnation_that_ended_it_does_not_begin_again() {
    let ((owner, hand), (apart, _)) = (host(), host());
    apart.incr(key(b"k"), 5, Some(60_000), WriteRole::Degraded).unwrap();
    let late = KeyState { key: KeyBuf::new(key(b"k")), state: apart.state(key(b"k")).unwrap().unwrap() };
    assert!(matches!(hand_off(&apart, &owner, b"k"), Joined::Merged(_)));
    owner.set(key(b"k"), b"1", Some(300), WriteRole::Owner { term: Term::with_count(2) }).unwrap();
    hand.fetch_add(300, Ordering::Relaxed);
    while !owner.sweep(1_000).round_ended {}
    assert_eq!(value(&owner, b"k"), None);
    assert!(matches!(owner.merge_handoff(&late, Term::with_count(2)), Joined::Ended(_)));
    assert_eq!(value(&owner, b"k"), None);
    // It does not stay for long.
    hand.fetch_add(1_500, Ordering::Relaxed);
    while !owner.sweep(1_000).round_ended {}
    assert_eq!(owner.stats().entries, 0);
}

#[test]
fn a_diverged_write_that_has_expired_keeps_its_base_out_but_no_later_write() {
    let ((owner, _), (apart, hand)) = (host(), host());
    owner.set(key(b"k"), b"7", None, OWNER).unwrap();
    send(&owner, &apart, b"k");
    apart.set(key(b"k"), b"8", Some(300), WriteRole::Degraded).unwrap();
    send(&owner, &apart, b"k");
    assert_eq!(value(&apart, b"k"), Some(8), "made over what is sent");
    hand.fetch_add(300, Ordering::Relaxed);
    send(&owner, &apart, b"k");
    assert_eq!(value(&apart, b"k"), None);
    owner.set(key(b"k"), b"9", None, OWNER).unwrap();
    send(&owner, &apart, b"k");
    assert_eq!(value(&apart, b"k"), Some(9));
}

#[test]
fn a_counter_that_began_over_a_tombstone_has_not_ended_with_it() {
    let ((owner, _), (apart, _)) = (host(), host());
    let shown =
        |store: &Store| KeyState { key: KeyBuf::new(key(b"k")), state: store.state(key(b"k")).unwrap().unwrap() };
    owner.incr(key(b"k"), 1, None, OWNER).unwrap();
    let deleted = shown(&owner);
    owner.del(key(b"k"), OWNER).unwrap();
    send(&owner, &apart, b"k");
    apart.incr(key(b"k"), 1, None, WriteRole::Degraded).unwrap();
    let worth = |copy| worth_of(&copy, &shown(&owner).state, owner.segment().origin());
    assert_eq!([deleted, shown(&apart)].map(worth), [Worth::Ended, Worth::Ahead]);
}

#[test]
fn what_a_neighbour_has_counted_without_a_copy_stays_with_a_counter_that_lives() {
    let ((owner, _), (away, _), (neighbour, _)) = (host(), host(), host());
    owner.incr(key(b"k"), 10, None, OWNER).unwrap();
    send(&owner, &away, b"k");
    away.incr(key(b"k"), 1, None, WriteRole::Degraded).unwrap();
    neighbour.incr(key(b"k"), 3, None, WriteRole::Degraded).unwrap();
    hand_off(&neighbour, &away, b"k");
    forget(&away);
    send(&owner, &away, b"k");
    assert_eq!(value(&away, b"k"), Some(14));
}

const SESSION: &[u8] = b"session:{anne}";

/// An owner with a session, and a host that has dropped its copies but for a change of that session.
fn with_a_changed_session(is_own: bool) -> (Store, Store) {
    let ((owner, _), (away, _), (other, _)) = (host(), host(), host());
    let writer = if is_own { &away } else { &other };
    owner.set(key(SESSION), b"login", None, OWNER).unwrap();
    send(&owner, writer, SESSION);
    writer.set(key(SESSION), b"book", None, WriteRole::Degraded).unwrap();
    away.apply_copy(&copy_of_session(writer), false);
    forget(&away);
    (owner, away)
}

fn copy_of_session(store: &Store) -> KeyState {
    KeyState { key: KeyBuf::new(key(SESSION)), state: store.state(key(SESSION)).unwrap().unwrap() }
}

#[test]
fn the_change_of_a_session_stays_if_the_cluster_has_any_version_of_it() {
    for is_own in [true, false] {
        let (owner, away) = with_a_changed_session(is_own);
        send(&owner, &away, SESSION);
        end_unconfirmed(&away);
        owner.replay(&copy_of_session(&away), Term::with_count(1));
        assert_eq!(copy_of_session(&owner).state.body, Body::Bytes("book".into()));
    }
}

#[test]
fn the_change_of_a_session_brings_it_to_no_host_that_lacks_it() {
    for is_own in [true, false] {
        let ((_, away), (lacking, _)) = (with_a_changed_session(is_own), host());
        lacking.replay(&copy_of_session(&away), Term::with_count(2));
        lacking.apply_copy(&copy_of_session(&away), false);
        end_unconfirmed(&away);
        assert_eq!([&lacking, &away].map(|it| it.state(key(SESSION))), [Ok(None), Ok(None)]);
    }
}

#[test]
fn two_changes_of_a_session_do_not_confirm_each_other() {
    let (owner, away) = with_a_changed_session(true);
    let (neighbour, _) = host();
    send(&owner, &neighbour, SESSION);
    for cart in ["pen", "pen and ink"] {
        neighbour.set(key(SESSION), cart.as_bytes(), None, WriteRole::Degraded).unwrap();
    }
    // The version with fewer writes is the later one.
    away.segment().hlc_observe(neighbour.segment().hlc(neighbour.clock()), away.clock());
    away.expire(key(SESSION), Some(60_000), WriteRole::Degraded).unwrap();
    forget(&neighbour);
    away.apply_copy(&copy_of_session(&neighbour), false);
    assert_eq!(copy_of_session(&away).state.body, Body::Bytes("pen and ink".into()));
    end_unconfirmed(&away);
    assert_eq!(away.state(key(SESSION)), Ok(None));
}

/// The cluster may have had the earlier one, and a logout since.
#[test]
fn a_login_without_an_owner_stays_only_if_it_follows_the_last_lease() {
    for is_after_lease in [true, false] {
        let ((owner, _), (away, _)) = (host(), host());
        let before = away.segment().hlc(away.clock());
        away.set(key(SESSION), b"login", None, WriteRole::Degraded).unwrap();
        let leased_at = if is_after_lease { before } else { away.segment().hlc(away.clock()) };
        away.set(key(SESSION), b"book", None, WriteRole::Degraded).unwrap();

        let mut sent = copy_of_session(&away);
        note_gap(&mut sent.state, leased_at);
        owner.replay(&sent, Term::with_count(1));
        assert_eq!(away.forget_copies(0, &Inherited { leased_at, ..Inherited::default() }), Ok(None));
        end_unconfirmed(&away);
        assert_eq!([&owner, &away].map(|it| it.state(key(SESSION)).unwrap().is_some()), [is_after_lease; 2]);
    }
}

#[test]
fn the_copy_of_a_limit_stays_only_if_it_has_begun_behind_the_cut() {
    for (lease_ms, stays) in [(0, true), (60_000, false)] {
        let ((neighbour, _), (away, _)) = (host(), host());
        let limit = Key { namespace: &[LIMIT_PREFIX], name: b"k" };
        let at = neighbour.segment().hlc(neighbour.clock()).plus_ms(lease_ms);
        neighbour.incr(limit, 1, Some(60_000), OWNER).unwrap();
        away.apply_copy(&KeyState { key: KeyBuf::new(limit), state: neighbour.state(limit).unwrap().unwrap() }, true);
        let inherited = Inherited { heard_at: at, leased_at: at, ..Inherited::default() };
        assert_eq!(away.forget_copies(0, &inherited), Ok(None));
        end_unconfirmed(&away);
        assert_eq!(away.is_pending(limit), stays);
    }
}

#[test]
fn the_new_counter_of_an_owner_without_a_lease_does_not_shorten_an_older_one() {
    let ((majority, _), (rival, _)) = (host(), host());
    majority.incr(key(b"k"), 8, None, OWNER).unwrap();
    rival.segment().table().revoke_lease();
    rival.incr(key(b"k"), 3, Some(700), WriteRole::Owner { term: Term::with_count(2) }).unwrap();
    send(&rival, &majority, b"k");
    hand_off(&majority, &rival, b"k");
    for store in [majority, rival] {
        assert_eq!((value(&store, b"k"), store.ttl(key(b"k"))), (Some(11), Ok(Ttl::NoExpiry)));
    }
}

#[test]
fn a_neighbours_new_expiry_applies_to_a_counter_that_has_begun_behind_the_cut() {
    let ((away, _), (neighbour, _)) = (host(), host());
    away.segment().table().revoke_lease();
    away.incr(key(b"k"), 1, None, OWNER).unwrap();
    send(&away, &neighbour, b"k");
    neighbour.expire(key(b"k"), Some(60_000), WriteRole::Degraded).unwrap();
    forget(&away);
    away.adopt_as_owner(key(b"k"), Term::with_count(2), true);
    send(&away, &neighbour, b"k");
    assert_eq!(neighbour.ttl(key(b"k")), Ok(Ttl::Ms(60_000)));
}

/// The counter `hits` at its former owner, and a host that has given it a new expiry and has then dropped its copies.
fn with_expiry_after_gap() -> (Store, Store) {
    let ((former, _), (away, _)) = (host(), host());
    former.incr(key(b"hits"), 10, None, OWNER).unwrap();
    send(&former, &away, b"hits");
    away.expire(key(b"hits"), Some(9_000), WriteRole::Degraded).unwrap();
    forget(&away);
    (former, away)
}

fn pull(from: &Store, to: &Store) {
    let state = from.state(key(b"hits")).unwrap().unwrap();
    to.apply_copy(&KeyState { key: KeyBuf::new(key(b"hits")), state }, false);
}

#[test]
fn a_takeover_does_not_bring_back_a_deleted_counter_with_a_new_expiry() {
    for (has_base, has_counted, right) in [(false, false, None), (false, true, Some(1)), (true, false, Some(10))] {
        let ((former, away), (next, _)) = (with_expiry_after_gap(), host());
        if has_base {
            send(&former, &next, b"hits");
        }
        if has_counted {
            next.incr(key(b"hits"), 1, None, WriteRole::Degraded).unwrap();
        }
        pull(&away, &next);
        next.adopt_as_owner(key(b"hits"), Term::with_count(2), true);
        assert_eq!(value(&next, b"hits"), right);
        assert_eq!(matches!(next.ttl(key(b"hits")), Ok(Ttl::Ms(_))), has_base);
    }
}

#[test]
fn a_host_keeps_a_new_expiry_after_a_gap_only_if_a_member_has_its_counter() {
    for is_deleted in [false, true] {
        let (former, away) = with_expiry_after_gap();
        assert_eq!(away.unconfirmed_keys(0, false).unwrap().0, [KeyBuf::new(key(b"hits"))]);
        if !is_deleted {
            pull(&former, &away);
        }
        end_unconfirmed(&away);
        assert_eq!(away.ttl(key(b"hits")), Ok(if is_deleted { Ttl::NoKey } else { Ttl::Ms(9_000) }));
    }
}

#[test]
fn a_host_that_takes_the_slot_keeps_a_new_expiry_after_a_gap_only_if_a_member_has_its_value() {
    for is_deleted in [false, true] {
        let ((former, _), (away, _)) = (host(), host());
        former.set(key(b"page"), b"text", None, OWNER).unwrap();
        send(&former, &away, b"page");
        away.expire(key(b"page"), Some(9_000), WriteRole::Degraded).unwrap();
        forget(&away);
        if !is_deleted {
            send(&former, &away, b"page");
        }
        end_unconfirmed(&away);
        away.adopt_as_owner(key(b"page"), Term::with_count(2), true);
        assert_eq!(away.ttl(key(b"page")), Ok(if is_deleted { Ttl::NoKey } else { Ttl::Ms(9_000) }));
    }
}

#[test]
fn a_new_expiry_after_a_gap_does_not_add_a_deleted_total_to_the_next_counter() {
    let ((_, away), (next, hand)) = (with_expiry_after_gap(), host());
    hand.fetch_add(100, Ordering::Relaxed);
    next.incr(key(b"hits"), 1, None, WriteRole::Owner { term: Term::with_count(2) }).unwrap();
    send(&next, &away, b"hits");
    assert_eq!(value(&away, b"hits"), Some(1));
}

/// A host that has followed the cluster up to the jump has seen this delete, and need not drop its copies.
#[test]
fn a_jump_of_the_stamps_does_not_make_a_freed_tombstone_look_new() {
    let (store, hand) = host();
    store.set(key(b"k"), b"red", None, OWNER).unwrap();
    store.del(key(b"k"), OWNER).unwrap();
    let deleted_at = store.state(key(b"k")).unwrap().unwrap().stamp;
    hand.fetch_add(60_000, Ordering::Relaxed);
    store.segment().hlc_observe(deleted_at.plus_ms(3_600_000), store.clock());
    hand.fetch_add(600_000, Ordering::Relaxed);
    store.sweep(usize::MAX);
    assert_eq!(store.segment().annex().swept_delete.get(), deleted_at);
}
