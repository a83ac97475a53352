//! Shares join: whatever is repeated, reordered or split, nothing is counted twice or lost.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use kv_store::placement;
use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Name, Share, Stamp, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{Applied, Joined, Op, Replayed, Ttl, Value, WriteRole, counter_value, note_gap};

use crate::one_key::{Dice, Host, KEY};
use crate::shorthands::Shorthands;

const fn owner(term: u64) -> WriteRole {
    WriteRole::Owner { term: Term::with_count(term) }
}

/// Hands off the host's share and applies the owner's reply.
fn hand_off(from: &Host, to: &Host, term: u64) -> Joined {
    let copy = from.copy().unwrap();
    let joined = to.store.merge_handoff(&copy, Term::with_count(term));
    match &joined {
        Joined::Merged(state) => from.acknowledge(&copy, state),
        Joined::Ended(Some(state)) => {
            from.store.apply_copy(&KeyState { key: KeyBuf::new(KEY), state: state.clone() }, true);
        }
        Joined::Ended(None) | Joined::Early | Joined::Full => {}
    }
    joined
}

fn replicate(from: &Host, to: &Host) -> Applied {
    to.store.apply_copy(&from.copy().unwrap(), true)
}

#[test]
fn a_late_copy_does_not_replace_an_amount_that_has_come_back() {
    for case in ["only share", "second share", "diverged expiry"] {
        let (a, b) = (Host::new(1_000), Host::new(9_000));
        let after = |by| {
            a.store.incr(KEY, by, None, owner(1)).unwrap();
            a.copy().unwrap()
        };
        let [first, late, last] = [10, 1, -1].map(after);
        b.store.apply_copy(&first, true);
        match case {
            "second share" => _ = b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap(),
            "diverged expiry" => _ = b.store.execute(KEY, &Op::Expire { ttl_ms: Some(9_000) }, WriteRole::Degraded),
            _ => {}
        }
        let before = counter_value(&b.copy().unwrap().state);
        assert_eq!([last, late].map(|copy| b.store.apply_copy(&copy, true)), [Applied::Stale; 2], "{case}");
        assert_eq!(counter_value(&b.copy().unwrap().state), before, "{case}");
    }
}

#[test]
fn degraded_increments_start_from_the_copy_and_merge_once() {
    let (a, b) = (Host::new(1_000), Host::new(9_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    assert_eq!(replicate(&a, &b), Applied::Stored);
    assert_eq!(replicate(&a, &b), Applied::Stale);
    assert_eq!(b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap().value, 15);
    a.store.incr(KEY, 1, None, owner(1)).unwrap();
    assert_eq!(b.store.rescan_dirty(), 1);
    for _ in 0..3 {
        assert!(matches!(hand_off(&b, &a, 1), Joined::Merged(_)));
    }
    assert_eq!((a.value(), b.value()), (Some(16), Some(16)));
    assert_eq!(b.store.rescan_dirty(), 0);
    assert_eq!(b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap().value, 17);
    let late = b.copy().unwrap();
    b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    hand_off(&b, &a, 1);
    a.store.merge_handoff(&late, Term::with_count(1));
    assert_eq!((a.value(), b.value()), (Some(18), Some(18)));
    a.store.verify().unwrap();
    b.store.verify().unwrap();
}

#[test]
fn a_write_follows_the_unanswered_increments_of_all_workers() {
    let ttl_ms = Some(9_000);
    let set = |value: &'static str| Op::Set { value: value.into(), ttl_ms, kind: None, over: None };
    for op in [Op::Expire { ttl_ms }, Op::Del, set("5"), set("text")] {
        // The third stamp is that of a later call from another host.
        for (applied, gives_up_first) in [(0, 0), (0, 1), (1, 0), (1, 1), (2, 0)] {
            let [owns, calls] = [1_000; 2].map(Host::new);
            let table = calls.store.segment().table();
            table.member(1).origin.store(owns.origin(), Ordering::Relaxed);
            table.set_owner(placement::slot(KEY.name), Owner::Member(1), Term::with_count(1));
            let stamps = [0; 3].map(|_| {
                calls.hand.fetch_add(5, Ordering::Relaxed);
                calls.store.segment().hlc(calls.store.clock())
            });
            let incr = Op::Incr { deltas: vec![1], ttl_ms: None, kind: None };
            owns.store.call_at(stamps[applied], KEY, &incr, owner(1), None).unwrap();
            for stamp in [stamps[gives_up_first], stamps[1 - gives_up_first]] {
                calls.store.expect_counter(KEY, None, None, stamp, stamp);
            }
            calls.store.execute(KEY, &op, WriteRole::Degraded);
            owns.store.replay(&calls.copy().unwrap(), Term::with_count(1));
            let written = if op == Op::Del { Ttl::NoKey } else { Ttl::Ms(9_000) };
            assert_eq!(owns.store.ttl(KEY) == Ok(written), applied < 2, "{op:?}, {applied}, {gives_up_first}");
        }
    }
}

#[test]
fn a_late_counter_of_its_series_leaves_a_diverged_value_its_bytes() {
    let [owns, calls] = [1_000; 2].map(Host::new);
    let set = |value: &'static str| Op::Set { value: value.into(), ttl_ms: None, kind: None, over: None };
    let copies = ["5", "red"].map(|value| {
        let stamp = calls.store.next_in_series(KEY).unwrap_or_else(|| calls.store.segment().hlc(calls.store.clock()));
        owns.store.call_at(stamp, KEY, &set(value), owner(1), None).unwrap();
        calls.store.execute_unanswered(KEY, &set(value), stamp);
        owns.copy().unwrap()
    });
    calls.store.execute(KEY, &set("blue"), WriteRole::Degraded);
    for copy in copies.iter().rev() {
        calls.store.apply_copy(copy, true);
        assert_eq!(calls.copy().unwrap().state.body, Body::Bytes("blue".into()));
    }
}

#[test]
fn counting_on_keeps_the_share_pending() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    let copy = b.copy().unwrap();
    let Joined::Merged(state) = a.store.merge_handoff(&copy, Term::with_count(1)) else { panic!() };
    b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    b.acknowledge(&copy, &state);
    assert_eq!(b.store.rescan_dirty(), 1);
    hand_off(&b, &a, 1);
    assert_eq!((b.store.rescan_dirty(), a.value(), b.value()), (0, Some(6), Some(6)));
}

#[test]
fn incarnations_of_a_partition_are_summed_under_the_owners() {
    let (a, b, c) = (Host::new(1_000), Host::new(2_000), Host::new(3_000));
    let incarnation = a.store.incr(KEY, 10, Some(60_000), owner(1)).unwrap().incarnation;
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    assert_eq!(replicate(&a, &b), Applied::Stored);
    assert_eq!(b.value(), Some(15), "counted apart, and not yet home");
    assert_eq!(b.store.rescan_dirty(), 1);
    assert!(matches!(hand_off(&b, &a, 1), Joined::Merged(_)));
    replicate(&a, &c);
    for host in [&a, &b, &c] {
        assert_eq!(host.value(), Some(15));
        assert_eq!(host.store.state(KEY).unwrap().unwrap().incarnation, incarnation);
        host.store.verify().unwrap();
    }
    assert_eq!((b.store.rescan_dirty(), b.lost()), (0, 0));
    // The owner counts on; everybody agrees.
    assert_eq!(a.store.incr(KEY, 1, None, owner(1)).unwrap().value, 16);
    replicate(&a, &b);
    assert_eq!(b.value(), Some(16));
}

#[test]
fn a_share_of_an_incarnation_that_ended_is_dropped_and_counted() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    a.store.del(KEY, owner(1)).unwrap();
    assert!(matches!(hand_off(&b, &a, 1), Joined::Ended(Some(_))));
    assert_eq!((a.value(), b.value(), b.lost()), (None, None, 5));
    // The same, but the owner has begun anew.
    a.store.incr(KEY, 1, None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.incr(KEY, 7, None, WriteRole::Degraded).unwrap();
    a.store.set(KEY, b"100", None, owner(1)).unwrap();
    assert!(matches!(hand_off(&b, &a, 1), Joined::Ended(Some(_))));
    assert_eq!((a.value(), b.value(), b.lost()), (Some(100), Some(100), 12));
    // Late copies change nothing.
    assert_eq!(b.store.rescan_dirty(), 0);
    b.store.verify().unwrap();
}

#[test]
fn an_incarnation_ended_after_a_takeover_stays_ended() {
    let (a, b, c) = (Host::new(1_000), Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&a, &b);
    replicate(&a, &c);
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    let old = b.copy().unwrap();
    // C takes over, deletes and begins anew; B hears of the new incarnation only.
    c.store.del(KEY, owner(2)).unwrap();
    c.store.incr(KEY, 1, None, owner(2)).unwrap();
    replicate(&c, &b);
    assert_eq!((b.value(), c.value()), (Some(1), Some(1)));
    assert_eq!(b.lost(), 5);
    assert!(matches!(c.store.merge_handoff(&old, Term::with_count(2)), Joined::Ended(Some(_))));
    // A, the former owner, comes back with its old copy.
    assert!(matches!(c.store.merge_handoff(&a.copy().unwrap(), Term::with_count(2)), Joined::Ended(Some(_))));
    assert_eq!(c.store.apply_copy(&a.copy().unwrap(), false), Applied::Stale);
    replicate(&c, &a);
    for host in [&a, &b, &c] {
        assert_eq!(host.value(), Some(1));
        host.store.verify().unwrap();
    }
}

#[test]
fn a_degraded_share_revives_no_incarnation_that_its_creator_ended() {
    let (owns, apart) = (Host::new(1_000), Host::new(9_000));
    owns.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&owns, &apart);
    // The other host is cut off, and learns neither of the expiry nor of what follows.
    owns.store.expire(KEY, Some(100), owner(1)).unwrap();
    owns.hand.fetch_add(100, Ordering::Relaxed);
    while !owns.store.sweep(1_000).round_ended {}
    apart.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    assert!(matches!(hand_off(&apart, &owns, 1), Joined::Ended(Some(_))));
    assert_eq!((owns.value(), apart.value()), (None, None));
}

#[test]
fn an_old_copy_adds_nothing_to_a_counter_that_began_after_a_sweep() {
    let [owns, begins, missed, follows] = [1_000; 4].map(Host::new);
    let term = Term::NONE.next_for(owns.origin());
    owns.store.incr(KEY, 900, None, WriteRole::Owner { term }).unwrap();
    replicate(&owns, &missed);
    let old = missed.copy().unwrap();
    owns.store.del(KEY, WriteRole::Owner { term }).unwrap();
    owns.hand.fetch_add(700_000, Ordering::Relaxed);
    while !owns.store.sweep(1_000).round_ended {}
    assert!(owns.store.state(KEY).unwrap().is_none());
    begins.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    assert!(matches!(owns.store.merge_handoff(&begins.copy().unwrap(), term), Joined::Merged(_)));

    replicate(&owns, &missed);
    assert_eq!(missed.value(), Some(1), "the old copy was there first");
    replicate(&owns, &follows);
    follows.store.apply_copy(&old, true);
    assert_eq!(follows.value(), Some(1), "the old copy came late");
    assert!(matches!(owns.store.merge_handoff(&old, term), Joined::Ended(Some(_))));
    assert_eq!(owns.value(), Some(1));
}

/// What an owner has told one host of, another does not bring back.
#[test]
fn what_an_owner_says_has_ended_it_does_not_take_for_news_from_another() {
    let long = Some(1_000_000_000);
    // It has no entry any more: of a tombstone that has gone, or of a change made apart that has expired.
    for by_delete in [true, false] {
        let [owns, apart, other] = [1_000, 1_000, 1_000].map(Host::new);
        owns.store.incr(KEY, 10, long, owner(1)).unwrap();
        replicate(&owns, &apart);
        replicate(&owns, &other);
        apart.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
        if by_delete {
            owns.store.del(KEY, owner(1)).unwrap();
            owns.hand.fetch_add(700_000, Ordering::Relaxed);
            while !owns.store.sweep(1_000).round_ended {}
            assert!(owns.store.state(KEY).unwrap().is_none());
        } else {
            owns.store.expire(KEY, Some(100), WriteRole::Degraded).unwrap();
            owns.hand.fetch_add(100, Ordering::Relaxed);
        }
        assert!(matches!(hand_off(&apart, &owns, 2), Joined::Ended(Some(_))));
        assert_eq!(apart.value(), None);
        owns.hand.fetch_add(1, Ordering::Relaxed);
        while !owns.store.sweep(1_000).round_ended {}
        assert_eq!(owns.store.apply_copy(&other.copy().unwrap(), false), Applied::Stale, "{by_delete}");
        assert_eq!(owns.value(), None);
        owns.store.verify().unwrap();
    }
}

#[test]
fn a_late_handoff_is_not_taken_back_where_its_incarnation_had_ended() {
    let (owns, apart) = (Host::new(1_000), Host::new(9_000));
    apart.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    let early = apart.copy().unwrap();
    apart.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    let late = apart.copy().unwrap();
    owns.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&owns, &apart);
    assert_eq!(apart.value(), Some(13));
    // The owner has never heard of the share when it ends its own incarnation.
    owns.store.del(KEY, owner(1)).unwrap();
    replicate(&owns, &apart);
    assert!(matches!(owns.store.merge_handoff(&early, Term::with_count(1)), Joined::Merged(_)));
    replicate(&owns, &apart);
    assert_eq!((owns.value(), apart.value()), (Some(2), Some(3)));
    owns.store.merge_handoff(&late, Term::with_count(1));
    apart.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    hand_off(&apart, &owns, 1);
    assert_eq!((owns.value(), apart.value()), (Some(4), Some(4)));
}

#[test]
fn a_takeover_by_a_minority_undoes_no_delete() {
    let (owner, cut_off) = (Host::new(1_000), Host::new(1_000));
    owner.store.incr(KEY, 5, None, WriteRole::Owner { term: Term::with_count(1) }).unwrap();
    cut_off.store.apply_copy(&owner.copy().unwrap(), true);
    cut_off.store.adopt_as_owner(KEY, Term::with_count(2), false);
    cut_off.store.incr(KEY, 1, None, WriteRole::Owner { term: Term::with_count(2) }).unwrap();
    owner.store.del(KEY, WriteRole::Owner { term: Term::with_count(1) }).unwrap();
    // The split heals: each takes in what the other has.
    owner.store.apply_copy(&cut_off.copy().unwrap(), true);
    assert_eq!(owner.text(), None);
    cut_off.store.apply_copy(&owner.copy().unwrap(), true);
    assert_eq!(cut_off.text(), None);
}

#[test]
fn a_tombstone_travels_and_an_older_copy_does_not_bring_the_key_back() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    let old = a.copy().unwrap();
    replicate(&a, &b);
    a.store.del(KEY, owner(1)).unwrap();
    assert_eq!(replicate(&a, &b), Applied::Stored);
    assert_eq!(b.value(), None);
    assert_eq!(b.store.apply_copy(&old, true), Applied::Stale);
    assert!(matches!(b.store.merge_handoff(&old, Term::with_count(1)), Joined::Ended(_)));
    assert_eq!(b.value(), None);
    // A share counted apart survives the tombstone of an incarnation it had nothing to do with.
    let c = Host::new(5_000);
    c.store.incr(KEY, 3, None, WriteRole::Degraded).unwrap();
    replicate(&a, &c);
    assert_eq!(c.value(), Some(3));
    assert!(matches!(hand_off(&c, &a, 1), Joined::Merged(_)));
    assert_eq!((a.value(), c.value(), c.lost()), (Some(3), Some(3), 0));
}

#[test]
fn a_host_that_never_had_the_longer_expiry_has_the_tombstone_too() {
    // A counter shows that it has a past. For a value, the owner sends its tombstone.
    for value in [&b"10"[..], b"text"] {
        let [owns, joins] = [1_000; 2].map(Host::new);
        owns.store.set(KEY, value, None, owner(1)).unwrap();
        let old = owns.copy().unwrap();
        owns.store.expire(KEY, Some(700), owner(1)).unwrap();
        replicate(&owns, &joins);
        for host in [&owns, &joins] {
            host.hand.fetch_add(1_000, Ordering::Relaxed);
        }
        while !owns.store.sweep(1_000).round_ended {}
        if value == b"text" {
            replicate(&owns, &joins);
        }
        while !joins.store.sweep(1_000).round_ended {}
        joins.store.apply_copy(&old, false);
        assert_eq!(joins.store.ttl(KEY), Ok(Ttl::NoKey));
    }
}

#[test]
fn a_takeover_between_two_replays_of_a_series_loses_no_write() {
    let [owns, writes] = [1_000; 2].map(Host::new);
    writes.store.set(KEY, b"text", None, WriteRole::Degraded).unwrap();
    writes.hand.fetch_add(5, Ordering::Relaxed);
    writes.store.set(KEY, b"0", None, WriteRole::Degraded).unwrap();
    owns.store.replay(&writes.copy().unwrap(), Term::with_count(1));
    writes.store.expire(KEY, Some(9_000), WriteRole::Degraded).unwrap();
    owns.store.adopt_as_owner(KEY, Term::with_count(2), true);
    owns.store.replay(&writes.copy().unwrap(), Term::with_count(2));
    assert_eq!(owns.store.ttl(KEY), Ok(Ttl::Ms(9_000)));
}

#[test]
fn a_replayed_counter_ends_the_one_that_its_host_has_deleted() {
    let [owns, deletes, neighbour] = [1_000; 3].map(Host::new);
    neighbour.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    replicate(&neighbour, &deletes);
    deletes.store.del(KEY, WriteRole::Degraded).unwrap();
    deletes.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    owns.store.replay(&deletes.copy().unwrap(), Term::with_count(1));
    hand_off(&neighbour, &owns, 1);
    assert_eq!(owns.value(), Some(1));
}

#[test]
fn only_increments_are_unconfirmed_and_only_until_a_quorum_has_them() {
    let host = Host::new(1_000);
    let reading_after = |by| {
        host.store.incr(KEY, by, None, owner(1)).unwrap();
        let mut drained = kv_store::store::Drained::default();
        host.store.drain(10, &mut drained);
        drained.copies[0].unconfirmed.unwrap()
    };
    host.store.set(KEY, b"1000", None, owner(1)).unwrap();
    let first = reading_after(1);
    assert_eq!(reading_after(2).unconfirmed(), 3);
    host.store.confirm_share(KEY, first).unwrap();
    assert_eq!((reading_after(4).unconfirmed(), host.value()), (6, Some(1_007)));
}

#[test]
fn a_tombstone_needs_no_free_memory() {
    let (a, full) = (Host::new(1_000), Host::new(1_000));
    let names: Vec<String> = (0..20_000).map(|number| number.to_string()).collect();
    let keys = || names.iter().map(|name| Key { namespace: b"", name: name.as_bytes() });
    let replicate = |key: Key<'_>| {
        Some(full.store.apply_copy(&KeyState { key: KeyBuf::new(key), state: a.store.state(key).unwrap()? }, true))
    };
    let stored =
        |key: &Key<'_>| a.store.incr(*key, 1, None, owner(1)).is_ok() && replicate(*key) == Some(Applied::Stored);
    let copies: Vec<Key<'_>> = keys().filter(stored).collect();
    assert!((1_000..15_000).contains(&copies.len()), "{} copies", copies.len());
    for key in copies {
        a.store.del(key, owner(1)).unwrap();
        assert_eq!((replicate(key), full.store.ttl(key)), (Some(Applied::Stored), Ok(Ttl::NoKey)));
    }
    full.store.verify().unwrap();
}

#[test]
fn remaining_time_travels_and_clocks_may_differ() {
    let (a, b) = (Host::new(1_000), Host::new(900_000));
    a.store.incr(KEY, 10, Some(500), owner(1)).unwrap();
    a.hand.fetch_add(200, Ordering::Relaxed);
    replicate(&a, &b);
    b.hand.fetch_add(299, Ordering::Relaxed);
    assert_eq!(b.value(), Some(10));
    b.hand.fetch_add(1, Ordering::Relaxed);
    assert_eq!(b.value(), None);
    // Degraded after the expiry: a new incarnation, whose share the owner takes in when its own has expired, too.
    b.store.incr(KEY, 2, Some(1_000), WriteRole::Degraded).unwrap();
    a.hand.fetch_add(300, Ordering::Relaxed);
    assert!(matches!(hand_off(&b, &a, 1), Joined::Merged(_)));
    assert_eq!((a.value(), b.value()), (Some(2), Some(2)));
    // Expired here but not at the owner, whose clock rules: counted under the owner's incarnation.
    b.hand.fetch_add(1_000, Ordering::Relaxed);
    b.store.incr(KEY, 4, Some(1_000), WriteRole::Degraded).unwrap();
    assert_eq!(b.value(), Some(4));
    assert_eq!(replicate(&a, &b), Applied::Stored);
    assert_eq!(b.value(), Some(6));
    assert!(matches!(hand_off(&b, &a, 1), Joined::Merged(_)));
    assert_eq!((a.value(), b.value(), b.lost()), (Some(6), Some(6), 0));
}

#[test]
fn degraded_changes_yield_to_a_write_and_unsent_increments_survive_them() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.set(KEY, b"100", None, WriteRole::Degraded).unwrap();
    assert_eq!(b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap().value, 101);
    // Increments are no write: the change stays, to be replayed.
    a.store.incr(KEY, 1, None, owner(1)).unwrap();
    replicate(&a, &b);
    assert_eq!((b.value(), b.store.rescan_dirty()), (Some(101), 1));
    // A new expiry is one.
    a.store.expire(KEY, Some(60_000), owner(1)).unwrap();
    replicate(&a, &b);
    assert_eq!(b.value(), Some(12));
    hand_off(&b, &a, 1);
    assert_eq!((a.value(), b.value()), (Some(12), Some(12)));
    b.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    b.store.del(KEY, WriteRole::Degraded).unwrap();
    assert_eq!(b.value(), None);
    a.store.expire(KEY, None, owner(1)).unwrap();
    assert!(matches!(replay(&b, &a, 1), Replayed::Yielded(Some(_))));
    assert_eq!(b.value(), Some(14));
    hand_off(&b, &a, 1);
    assert_eq!((a.value(), b.value(), b.lost()), (Some(14), Some(14), 0));
    // A set that yields to a delete takes what it set with it, and not what was counted on it.
    b.store.set(KEY, b"100", None, WriteRole::Degraded).unwrap();
    b.store.incr(KEY, 3, None, WriteRole::Degraded).unwrap();
    a.store.del(KEY, owner(1)).unwrap();
    replicate(&a, &b);
    assert_eq!(b.value(), Some(3));
    hand_off(&b, &a, 1);
    assert_eq!((a.value(), b.value(), b.lost()), (Some(3), Some(3), 0));
    // Bytes: the same rules.
    a.store.set(KEY, b"text", None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.set(KEY, b"other", None, WriteRole::Degraded).unwrap();
    a.store.set(KEY, b"third", None, owner(1)).unwrap();
    replicate(&a, &b);
    assert_eq!((b.text().as_deref(), b.store.rescan_dirty()), (Some("third"), 0));
}

/// Replays the host's change and hands back the answer, as the node does.
fn replay(from: &Host, to: &Host, term: u64) -> Replayed {
    let copy = from.copy().unwrap();
    let replayed = to.store.replay(&copy, Term::with_count(term));
    if let Replayed::Applied(state) | Replayed::Yielded(Some(state)) = &replayed {
        let answer = KeyState { key: KeyBuf::new(KEY), state: state.clone() };
        let applied = matches!(replayed, Replayed::Applied(_));
        from.store.settle_replay(&answer, copy.state.diverged.unwrap(), applied);
        match copy.state.counted() {
            Some(_) if applied => from.acknowledge(&copy, state),
            _ => assert_ne!(from.store.apply_copy(&answer, true), Applied::Full),
        }
    }
    replayed
}

fn agree(hosts: &[&Host], text: Option<&str>) {
    for host in hosts {
        assert_eq!(host.text().as_deref(), text);
        assert_eq!(host.store.rescan_dirty(), 0);
        assert!(host.store.state(KEY).unwrap().is_none_or(|state| state.diverged.is_none()));
        host.store.verify().unwrap();
    }
}

#[test]
fn degraded_changes_are_replayed_where_nothing_was_written() {
    let (a, b, c) = (Host::new(1_000), Host::new(500_000), Host::new(9_000));
    let all = [&a, &b, &c];
    let share = || [&b, &c].into_iter().for_each(|to| assert_ne!(replicate(&a, to), Applied::Full));
    // A set to an integer, and what was counted on it; the owner counts on, too, and a takeover is no write.
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    share();
    b.store.set(KEY, b"100", Some(60_000), WriteRole::Degraded).unwrap();
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    a.store.adopt_as_owner(KEY, Term::with_count(2), true);
    share();
    assert_eq!((a.value(), b.value()), (Some(10), Some(105)));
    assert!(matches!(replay(&b, &a, 2), Replayed::Applied(_)));
    share();
    agree(&all, Some("105"));
    // Once more changes nothing: its base is no longer there.
    b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    hand_off(&b, &a, 2);
    share();
    agree(&all, Some("106"));
    // A new expiry, with increments.
    b.store.incr(KEY, 4, None, WriteRole::Degraded).unwrap();
    b.store.expire(KEY, None, WriteRole::Degraded).unwrap();
    assert!(matches!(replay(&b, &a, 2), Replayed::Applied(_)));
    share();
    agree(&all, Some("110"));
    assert_eq!(c.store.ttl(KEY), Ok(Ttl::NoExpiry));
    // A delete; then a set of a key that is gone.
    b.store.del(KEY, WriteRole::Degraded).unwrap();
    assert!(matches!(replay(&b, &a, 2), Replayed::Applied(_)));
    share();
    agree(&all, None);
    c.store.set(KEY, b"bytes", Some(60_000), WriteRole::Degraded).unwrap();
    c.store.expire(KEY, Some(90_000), WriteRole::Degraded).unwrap();
    assert!(matches!(replay(&c, &a, 2), Replayed::Applied(_)));
    share();
    agree(&all, Some("bytes"));
    assert!(matches!(b.store.ttl(KEY), Ok(Ttl::Ms(ms)) if (80_000..=90_000).contains(&ms)));
    assert_eq!(b.lost() + c.lost(), 0);
}

#[test]
fn of_two_degraded_writes_one_wins_everywhere() {
    let (a, b, c) = (Host::new(1_000), Host::new(1_000), Host::new(1_000));
    a.store.set(KEY, b"old", None, owner(1)).unwrap();
    [&b, &c].into_iter().for_each(|to| assert_ne!(replicate(&a, to), Applied::Full));
    b.store.set(KEY, b"from b", None, WriteRole::Degraded).unwrap();
    c.store.del(KEY, WriteRole::Degraded).unwrap();
    assert!(matches!(replay(&b, &a, 1), Replayed::Applied(_)));
    assert!(matches!(replay(&c, &a, 1), Replayed::Yielded(Some(_))));
    agree(&[&a, &b, &c], Some("from b"));
}

#[test]
fn a_diverged_write_yields_to_a_later_delete_of_what_was_deleted_before() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.set(KEY, b"1", None, owner(1)).unwrap();
    assert!(a.store.del(KEY, owner(1)).unwrap());
    b.store.set(KEY, b"2", None, WriteRole::Degraded).unwrap();
    let sent = b.copy().unwrap();
    a.hand.fetch_add(10, Ordering::Relaxed);
    assert!(!a.store.del(KEY, owner(1)).unwrap());
    assert!(matches!(a.store.replay(&sent, Term::with_count(1)), Replayed::Yielded(Some(_))));
    assert_eq!(a.value(), None);
    a.store.verify().unwrap();
}

#[test]
fn a_delete_ends_its_base_everywhere_if_the_owner_lacks_the_key() {
    for has_expired_write in [false, true] {
        let [gone, new_owner, deleter, other] = [1_000; 4].map(Host::new);
        gone.store.set(KEY, b"old", None, owner(1)).unwrap();
        [&deleter, &other].into_iter().for_each(|to| assert_eq!(replicate(&gone, to), Applied::Stored));
        deleter.store.del(KEY, WriteRole::Degraded).unwrap();
        if has_expired_write {
            new_owner.store.set(KEY, b"brief", Some(10), WriteRole::Degraded).unwrap();
            new_owner.hand.fetch_add(20, Ordering::Relaxed);
        }
        replay(&deleter, &new_owner, 2);
        replicate(&new_owner, &other);
        agree(&[&new_owner, &deleter, &other], None);
    }
}

#[test]
fn the_tombstone_in_a_reply_does_not_outrank_the_owners_later_write() {
    for is_diverged in [false, true] {
        let [authority, provisional] = [1_000; 2].map(Host::new);
        provisional.store.incr(KEY, 1, Some(10), owner(2)).unwrap();
        replicate(&provisional, &authority);
        authority.hand.fetch_add(20, Ordering::Relaxed);
        let state = if is_diverged {
            provisional.store.expire(KEY, Some(10), WriteRole::Degraded).unwrap();
            let mut copy = provisional.copy().unwrap();
            copy.state.diverged.as_mut().unwrap().series.follows_gap = true;
            let Replayed::Yielded(Some(tombstone)) = authority.store.replay(&copy, Term::with_count(1)) else {
                panic!()
            };
            tombstone
        } else {
            let Joined::Ended(Some(tombstone)) = hand_off(&provisional, &authority, 1) else { panic!() };
            tombstone
        };
        authority.store.set(KEY, b"written", None, owner(1)).unwrap();
        authority.store.apply_copy(&KeyState { key: KeyBuf::new(KEY), state }, false);
        assert_eq!(authority.text().as_deref(), Some("written"), "diverged: {is_diverged}");
    }
}

/// An owner without a lease has begun the counter with the stamp of a call. The caller has noted that it may have.
#[test]
fn a_counter_that_has_begun_in_a_minority_keeps_its_new_expiry_after_a_gap() {
    let [minority, quorum] = [1_000; 2].map(Host::new);
    minority.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    minority.store.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();
    let mut sent = minority.copy().unwrap();
    let begun = sent.state.incarnation;
    sent.state.stamp = begun.stamp;
    let Body::Counter(shares) = &mut sent.state.body else { panic!() };
    shares.join([&Share::new(begun, Name::Plain(begun.origin), Stamp::from_bits(1), 0)]);
    note_gap(&mut sent.state, begun.stamp.minus_ms(1));
    assert!(matches!(quorum.store.replay(&sent, Term::with_count(2)), Replayed::Applied(_)));
    assert_eq!(quorum.text().as_deref(), Some("2"));
}

#[test]
fn the_tombstone_in_a_reply_does_not_outrank_a_counter_that_arrives_later() {
    for is_diverged in [false, true] {
        let [owns, early, late] = [1_000; 3].map(Host::new);
        let pass = |ms| [&owns, &early, &late].map(|host| host.hand.fetch_add(ms, Ordering::Relaxed));
        owns.store.incr(KEY, 1, Some(10), owner(1)).unwrap();
        replicate(&owns, &early);
        early.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
        if is_diverged {
            early.store.expire(KEY, Some(10), WriteRole::Degraded).unwrap();
        }
        let mut sent = early.copy().unwrap();
        pass(20);
        late.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
        pass(20);
        let state = if let Some(write) = &mut sent.state.diverged {
            write.series.follows_gap = true;
            let Replayed::Yielded(Some(state)) = owns.store.replay(&sent, Term::with_count(1)) else { panic!() };
            state
        } else {
            let Joined::Ended(Some(state)) = owns.store.merge_handoff(&sent, Term::with_count(1)) else { panic!() };
            state
        };
        early.store.apply_copy(&KeyState { key: sent.key, state }, true);
        hand_off(&late, &owns, 1);
        replicate(&owns, &early);
        assert_eq!(early.text().as_deref(), Some("5"), "diverged: {is_diverged}");
    }
}

#[test]
fn increments_on_a_replayed_set_count_although_the_owner_had_ended_them() {
    let [setter, rival, counter, new_owner] = [1_000; 4].map(Host::new);
    setter.store.set(KEY, b"700", None, WriteRole::Degraded).unwrap();
    setter.store.incr(KEY, 13, None, WriteRole::Degraded).unwrap();
    rival.store.apply_copy(&setter.copy().unwrap(), false);
    rival.store.set(KEY, b"1", Some(10), WriteRole::Degraded).unwrap();
    new_owner.store.apply_copy(&rival.copy().unwrap(), false);
    new_owner.hand.fetch_add(20, Ordering::Relaxed);

    // At a provisional owner, this share leaves the base of the set as it is.
    new_owner.store.segment().table().set_lease_status_held(false);
    new_owner.store.segment().annex().provisional.set(kv_store::placement::slot(KEY.name), true);
    counter.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    assert!(matches!(hand_off(&counter, &new_owner, 2), Joined::Merged(_)));
    new_owner.store.segment().table().set_lease_status_held(true);
    assert!(matches!(replay(&setter, &new_owner, 2), Replayed::Applied(_)));
    assert_eq!((new_owner.value(), setter.value()), (Some(713), Some(713)));
}

#[test]
fn a_change_made_while_an_earlier_one_is_replayed_is_one_over_that() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.set(KEY, b"old", None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.set(KEY, b"first", None, WriteRole::Degraded).unwrap();
    let sent = b.copy().unwrap();
    b.store.set(KEY, b"second", None, WriteRole::Degraded).unwrap();
    let Replayed::Applied(state) = a.store.replay(&sent, Term::with_count(1)) else { panic!() };
    let answer = KeyState { key: KeyBuf::new(KEY), state };
    b.store.settle_replay(&answer, sent.state.diverged.unwrap(), true);
    b.store.apply_copy(&answer, true);
    assert_eq!(b.text().as_deref(), Some("second"));
    assert!(matches!(replay(&b, &a, 1), Replayed::Applied(_)));
    agree(&[&a, &b], Some("second"));
}

#[test]
fn a_minority_owner_s_changes_reach_its_side_and_are_replayed_by_whoever_is_left() {
    let (majority, minority, peer) = (Host::new(1_000), Host::new(1_000), Host::new(1_000));
    minority.store.set(KEY, b"old", None, owner(1)).unwrap();
    [&majority, &peer].into_iter().for_each(|to| assert_ne!(replicate(&minority, to), Applied::Full));
    majority.store.adopt_as_owner(KEY, Term::with_count(2), true);
    for value in [&b"one"[..], b"two"] {
        minority.store.set(KEY, value, None, WriteRole::Degraded).unwrap();
        let copy = minority.copy().unwrap();
        peer.store.apply_copy(&copy, true);
        // Late, and of an owner that has been replaced: nothing for the other side.
        assert_eq!(majority.store.apply_copy(&copy, true), Applied::Stale);
    }
    assert_eq!(peer.text().as_deref(), Some("two"));
    // The minority's owner is gone; its peer replays the change.
    assert!(matches!(replay(&peer, &majority, 2), Replayed::Applied(_)));
    agree(&[&majority, &peer], Some("two"));
    // Had it come back, its own answer would have been the same.
    assert!(matches!(replay(&minority, &majority, 2), Replayed::Yielded(Some(_))));
    agree(&[&majority, &minority], Some("two"));
}

#[test]
fn what_was_counted_on_a_change_does_not_begin_its_incarnation_before_the_change_is_there() {
    let (majority, minority) = (Host::new(1_000), Host::new(1_000));
    minority.store.incr(KEY, 3, Some(100), owner(1)).unwrap();
    replicate(&minority, &majority);
    minority.store.set(KEY, b"292", None, WriteRole::Degraded).unwrap();
    minority.store.incr(KEY, 7, None, WriteRole::Degraded).unwrap();
    for expired in [false, true] {
        // It still believes to be the owner, and replicates.
        majority.store.merge_handoff(&minority.copy().unwrap(), Term::with_count(2));
        if !expired {
            majority.hand.fetch_add(100, Ordering::Relaxed);
        }
    }
    assert_eq!(majority.value(), None);
    assert!(matches!(replay(&minority, &majority, 2), Replayed::Applied(_)));
    agree(&[&majority, &minority], Some("299"));
}

#[test]
fn a_copy_that_has_expired_on_its_way_ends_older_ones_of_its_incarnation() {
    let (owns, copy) = (Host::new(1_000), Host::new(9_000));
    owns.store.incr(KEY, 1, Some(60_000), owner(1)).unwrap();
    replicate(&owns, &copy);
    owns.store.expire(KEY, Some(300), owner(1)).unwrap();
    let mut late = owns.copy().unwrap();
    late.state.ttl_ms = Some(0);
    assert_eq!(copy.store.apply_copy(&late, true), Applied::Stored);
    assert_eq!(copy.value(), None);
    // But not what was counted apart, in an incarnation of its own.
    let apart = Host::new(9_000);
    apart.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    assert_eq!(apart.store.apply_copy(&late, true), Applied::Stale);
    assert_eq!(apart.value(), Some(2));
}

#[test]
fn a_counter_in_which_a_host_has_nothing_is_not_pending() {
    let (owns, copy) = (Host::new(1_000), Host::new(9_000));
    owns.store.incr(KEY, 1, None, owner(1)).unwrap();
    replicate(&owns, &copy);
    assert!(copy.store.mark_pending(KEY).unwrap());
    assert_eq!((copy.store.rescan_dirty(), copy.store.stats().pending), (0, 0));
    copy.store.incr(KEY, 1, None, owner(1)).unwrap();
    assert!(copy.store.mark_pending(KEY).unwrap());
    assert_eq!(copy.store.rescan_dirty(), 1);
}

// -- shared histories: one key, forks of ownership, lost hosts, repeated and reordered delivery

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Id(Name, Incarnation);

/// One random history, with or without deletes and sets; what went wrong.
fn history(seed: u64, with_ends: bool) -> Result<(), String> {
    let mut dice = Dice(seed);
    let n = 2 + dice.below(4);
    let mut hosts: Vec<Host> = (0..n).map(|i| Host::new(1_000_000 + i as u64 * 50_000)).collect();
    let mut term = 1;
    let mut terms = vec![1; n];
    let (mut side, mut view) = (vec![0; n], vec![0; n]);
    // The true amount of each share, and the latest that another host has seen.
    let mut truth: HashMap<(u64, Incarnation), i64> = HashMap::new();
    let id = |share: &Share| Id(share.name, share.incarnation);
    let held = |hosts: &[Host]| {
        let mut held: HashMap<Id, (u64, i64)> = HashMap::new();
        for share in hosts.iter().flat_map(Host::shares) {
            let best = held.entry(id(&share)).or_insert((share.read_at.to_bits(), share.amount));
            if best.0 < share.read_at.to_bits() {
                *best = (share.read_at.to_bits(), share.amount);
            }
        }
        held
    };
    let mut killed: HashMap<Id, u64> = HashMap::new();
    let deliver = |from: &Host, to: &Host, owns: bool, term: u64| match from.copy() {
        None => {}
        Some(copy) if owns => {
            to.store.apply_copy(&copy, true);
        }
        Some(copy) if copy.state.diverged.is_some() => drop(replay(from, to, term)),
        Some(copy) => match to.store.merge_handoff(&copy, Term::with_count(term)) {
            Joined::Merged(state) => from.acknowledge(&copy, &state),
            Joined::Ended(Some(state)) => {
                from.store.apply_copy(&KeyState { key: copy.key, state }, true);
            }
            Joined::Ended(None) | Joined::Early | Joined::Full => {}
        },
    };
    for _ in 0..20 + dice.below(200) {
        let (chance, i) = (dice.chance(), dice.below(n));
        hosts[i].hand.fetch_add(dice.below(3) as u64, Ordering::Relaxed);
        if chance < 0.05 {
            side.iter_mut().for_each(|side| *side = dice.below(2));
        } else if chance < 0.10 {
            side.fill(0);
        } else if chance < 0.12 {
            let origin = hosts[i].origin();
            let now = hosts[i].hand.load(Ordering::Relaxed);
            hosts[i] = Host::new(now);
            // A share of the lost host is due as far as a living host holds it.
            let held = held(&hosts);
            truth.retain(|id, _| id.0 != origin);
            // The host that was just lost may have had the only copy of an earlier lost host's share.
            killed.clear();
            for (id, (sequence, _)) in held {
                if hosts.iter().all(|host| !id.0.is_of(host.origin())) {
                    killed.insert(id, sequence);
                }
            }
        } else if chance < 0.27 {
            let new = (0..n).find(|j| side[*j] == side[i]).unwrap_or(i);
            if view[i] != new {
                view[i] = new;
                if new == i {
                    term += 1;
                    terms[i] = term;
                    hosts[i].store.adopt_as_owner(KEY, Term::with_count(term), true);
                }
            }
        } else if chance < 0.77 {
            let by = [1, 1, 1, 2, 5, -1][dice.below(6)];
            let j = view[i];
            let reachable = j == i || side[j] == side[i] && view[j] == j;
            let (at, role) = if reachable { (j, owner(terms[j])) } else { (i, WriteRole::Degraded) };
            if with_ends && dice.chance() < 0.1 {
                hosts[at].store.del(KEY, role).map_err(|error| error.to_string())?;
                continue;
            }
            if with_ends && dice.chance() < 0.05 {
                let ttl = (dice.chance() < 0.5).then_some(100_000_000);
                hosts[at].store.expire(KEY, ttl, role).map_err(|error| error.to_string())?;
                continue;
            }
            if with_ends && dice.chance() < 0.05 {
                let value: &[u8] = if dice.chance() < 0.5 { b"1000" } else { b"bytes" };
                hosts[at].store.set(KEY, value, None, role).map_err(|error| error.to_string())?;
                continue;
            }
            if with_ends && hosts[at].text() == Some("bytes".into()) {
                continue;
            }
            let counted = hosts[at].store.incr(KEY, by, None, role).map_err(|error| error.to_string())?;
            *truth.entry((hosts[at].origin(), counted.incarnation)).or_default() += by;
        } else {
            let j = dice.below(n);
            if i != j && side[i] == side[j] {
                deliver(&hosts[i], &hosts[j], view[i] == i, terms[j].max(terms[i]));
            }
        }
    }
    term += 1;
    if with_ends {
        // What a successor does: it asks everybody for the newest copy.
        for copy in hosts[1..].iter().filter_map(Host::copy) {
            hosts[0].store.apply_copy(&copy, false);
        }
    }
    hosts[0].store.adopt_as_owner(KEY, Term::with_count(term), true);
    for _ in 0..3 {
        hosts[1..].iter().for_each(|host| deliver(host, &hosts[0], false, term));
        hosts[1..].iter().for_each(|host| deliver(&hosts[0], host, true, term));
    }
    if with_ends {
        for host in &hosts {
            host.store.verify()?;
            if host.text() != hosts[0].text() {
                let states = [host.store.state(KEY).unwrap(), hosts[0].store.state(KEY).unwrap()];
                return Err(format!("a host has {:?}, the owner {:?}: {states:#?}", host.text(), hosts[0].text()));
            }
            if host.origin() != hosts[0].origin() && host.store.rescan_dirty() != 0 {
                return Err("a share is still pending".into());
            }
        }
        return Ok(());
    }
    let last: HashMap<Id, (u64, i64)> =
        hosts[0].shares().iter().map(|share| (id(share), (share.read_at.to_bits(), share.amount))).collect();
    for (id, amount) in &truth {
        let found: i64 = last.iter().filter(|(it, _)| it.0.is_of(id.0) && it.1 == id.1).map(|(_, share)| share.1).sum();
        if found != *amount {
            return Err(format!("shares of {:x}: {found}, due {amount}", id.0));
        }
    }
    for (id, sequence) in &killed {
        if last.get(id).is_none_or(|share| share.0 < *sequence) {
            return Err(format!("share of the lost {:x?} was held and is gone", id.0));
        }
    }
    let total: i64 = last.values().map(|share| share.1).sum();
    for host in &hosts {
        host.store.verify()?;
        if last.is_empty() != host.value().is_none() || host.value().is_some_and(|value| value != total) {
            return Err(format!("a host has {:?}, the owner {total}", host.value()));
        }
        if host.lost() != 0 {
            return Err(format!("{} lost", host.lost()));
        }
    }
    for host in &hosts[1..] {
        if host.store.rescan_dirty() != 0 {
            return Err("a share is still pending".into());
        }
    }
    Ok(())
}

impl Host {
    fn text(&self) -> Option<String> {
        let text = |value: Value<'_>| match value {
            Value::Int(value) => value.to_string(),
            Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Value::Placeholder(len) => format!("{len} elsewhere"),
        };
        self.store.read(KEY, text).unwrap()
    }
}

#[test]
fn random_histories_of_forks_and_lost_hosts_end_exact() {
    expect_none_wrong(500, false);
}

#[test]
fn after_random_histories_with_deletes_and_sets_all_copies_agree() {
    expect_none_wrong(500, true);
}

fn expect_none_wrong(seeds: u64, with_ends: bool) {
    let wrong: Vec<(u64, String)> =
        (0..seeds).filter_map(|seed| history(seed, with_ends).err().map(|error| (seed, error))).collect();
    assert!(wrong.is_empty(), "{} wrong, first {:?}", wrong.len(), &wrong[..wrong.len().min(5)]);
}

#[test]
fn what_is_counted_late_ends_with_a_delete_that_came_after_its_call() {
    let (a, b) = (Host::new(1_000), Host::new(9_000));
    let expect = || b.store.expect_counter(KEY, None, None, Stamp::NONE, Stamp::NONE);
    let count = |by, expected| {
        b.store.count_late(KEY, &Op::Incr { deltas: vec![by], ttl_ms: None, kind: None }, expected).is_some()
    };
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&a, &b);
    let first = expect();
    assert_eq!((count(1, first), b.value()), (true, Some(11)));
    hand_off(&b, &a, 1);
    a.store.del(KEY, owner(1)).unwrap();
    replicate(&a, &b);
    assert_eq!((count(3, first), b.value()), (false, None));
    // What was asked for after the delete begins anew, and a set without an owner ends it as well.
    let second = expect();
    assert_eq!((count(3, first), count(2, second), b.value()), (false, true, Some(2)));
    b.store.set(KEY, b"7", None, WriteRole::Degraded).unwrap();
    assert_eq!((count(1, second), b.value()), (false, Some(7)));
}

#[test]
fn a_share_that_was_on_its_way_when_the_key_was_deleted_begins_nothing_again() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    b.store.incr(KEY, 7, None, WriteRole::Degraded).unwrap();
    let early = b.copy().unwrap();
    a.hand.fetch_add(500, Ordering::Relaxed);
    a.store.incr(KEY, 1, None, owner(1)).unwrap();
    assert!(a.store.del(KEY, owner(1)).unwrap());
    assert_eq!(a.store.merge_handoff(&early, Term::with_count(1)), Joined::Early);
    assert_eq!(a.value(), None);
    // Its host has it still, and says so once it has heard of the delete.
    replicate(&a, &b);
    assert_eq!(b.value(), Some(7));
    assert!(matches!(hand_off(&b, &a, 1), Joined::Merged(_)));
    assert_eq!((a.value(), b.value()), (Some(7), Some(7)));
}

#[test]
fn a_late_increment_as_the_owner_leaves_the_share_pending() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(2)).unwrap();
    replicate(&a, &b);
    b.store.incr(KEY, 5, None, WriteRole::Degraded).unwrap();
    // A thread chose this role before the slot moved.
    b.store.incr(KEY, 1, None, owner(1)).unwrap();
    assert!(b.store.is_pending(KEY));
}

#[test]
fn a_host_does_not_go_on_from_an_older_reading_of_its_share() {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&a, &b);
    b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    hand_off(&b, &a, 1);
    let older = a.copy().unwrap();
    b.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    hand_off(&b, &a, 1);
    // The host loses its share, and gets an older amount back.
    assert!(b.store.drop_copy(KEY));
    b.store.apply_copy(&older, true);
    b.store.incr(KEY, 100, None, WriteRole::Degraded).unwrap();
    replicate(&a, &b);
    assert!(b.store.is_pending(KEY));
    hand_off(&b, &a, 1);
    assert_eq!((a.value(), b.value(), b.store.is_pending(KEY)), (Some(112), Some(112), false));
}

/// The owner may have raised its entry above the other side's term before it expired.
#[test]
fn an_owner_takes_the_extension_of_a_counter_that_has_expired_on_it() {
    for (is_raised, is_offer) in [(false, false), (false, true), (true, false), (true, true)] {
        let (a, b) = (Host::new(1_000), Host::new(1_000));
        a.store.incr(KEY, 10, Some(500), owner(1)).unwrap();
        replicate(&a, &b);
        _ = b.store.execute(KEY, &Op::Expire { ttl_ms: None }, owner(2));
        if is_raised {
            a.store.adopt_as_owner(KEY, Term::with_count(3), true);
        }
        a.hand.store(2_000, Ordering::Relaxed);

        match is_offer {
            true => _ = a.store.apply_copy(&b.copy().unwrap(), false),
            false => _ = hand_off(&b, &a, 3),
        }
        assert_eq!((a.value(), b.value()), (Some(10), Some(10)), "raised: {is_raised}, offered: {is_offer}");
    }
}

/// The writer has freed its tombstone, and the owner has not.
#[test]
fn a_write_without_a_base_outlives_an_earlier_tombstone_on_either_host() {
    let (a, b) = (Host::new(1_000), Host::new(9_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    a.store.del(KEY, owner(1)).unwrap();
    b.store.set(KEY, b"1", None, WriteRole::Degraded).unwrap();

    let (tombstone, write) = (a.copy().unwrap(), b.copy().unwrap());
    a.store.apply_copy(&write, false);
    b.store.apply_copy(&tombstone, true);
    assert_eq!((a.value(), b.value()), (Some(1), Some(1)));
}

/// An owner without a lease has replicated the counter, so it has no term.
#[test]
fn a_diverged_expiry_leaves_a_tombstone_for_the_copies_of_its_counter() {
    let [owner, caller, other] = [1_000; 3].map(Host::new);
    owner.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    replicate(&owner, &caller);
    replicate(&owner, &other);
    _ = caller.store.execute(KEY, &Op::Expire { ttl_ms: Some(500) }, WriteRole::Degraded);
    caller.hand.store(9_000, Ordering::Relaxed);
    caller.store.sweep(usize::MAX);

    other.store.replay(&caller.copy().expect("a tombstone"), Term::with_count(1));
    assert_eq!(other.value(), None);
}

#[test]
fn a_counter_that_outlives_a_tombstone_ends_what_that_has_ended() {
    let [first, second, third, late] = [1_000; 4].map(Host::new);
    first.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&first, &late);
    first.store.del(KEY, owner(1)).unwrap();
    second.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    replicate(&first, &second);

    hand_off(&second, &third, 2);
    replicate(&third, &late);
    assert_eq!(late.value(), Some(2));
}

#[test]
fn an_owner_without_an_entry_takes_the_end_markers_of_a_handoff() {
    let [first, second, third] = [1_000; 3].map(Host::new);
    first.store.incr(KEY, 10, None, owner(1)).unwrap();
    replicate(&first, &second);
    second.store.del(KEY, owner(2)).unwrap();
    second.store.incr(KEY, 2, None, owner(2)).unwrap();

    hand_off(&second, &third, 3);
    replicate(&third, &first);
    assert_eq!(first.value(), Some(2));
}

/// A counter that has begun without an owner, its first owner, and a host that is cut off with a copy.
fn adopted(is_copy_older: bool) -> (Host, Host) {
    let (a, b) = (Host::new(1_000), Host::new(1_000));
    a.store.incr(KEY, 1_000, None, WriteRole::Degraded).unwrap();
    replicate(&a, &b);
    a.store.adopt_as_owner(KEY, Term::with_count(1), true);
    if !is_copy_older {
        replicate(&a, &b);
    }
    b.hand.store(9_000, Ordering::Relaxed);
    (a, b)
}

fn expire_degraded(host: &Host, ttl_ms: u64) {
    _ = host.store.execute(KEY, &Op::Expire { ttl_ms: Some(ttl_ms) }, WriteRole::Degraded);
}

#[test]
fn a_diverged_expiry_of_an_adopted_counter_counts_unless_that_was_deleted() {
    for (is_copy_older, is_deleted) in [(false, false), (false, true), (true, false), (true, true)] {
        let (a, b) = adopted(is_copy_older);
        if is_deleted {
            a.store.del(KEY, owner(1)).unwrap();
        }
        expire_degraded(&b, 60_000);

        let is_applied = matches!(a.store.replay(&b.copy().unwrap(), Term::with_count(1)), Replayed::Applied(_));
        let expected = (!is_deleted, (!is_deleted).then_some(1_000));
        assert_eq!((is_applied, a.value()), expected, "older: {is_copy_older}, deleted: {is_deleted}");
    }
}

#[test]
fn the_expiry_of_one_adopted_counter_does_not_end_another() {
    let (_, b) = adopted(true);
    expire_degraded(&b, 500);
    b.hand.store(20_000, Ordering::Relaxed);
    b.store.sweep(usize::MAX);
    let later = Host::new(30_000);
    later.store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    later.store.adopt_as_owner(KEY, Term::with_count(2), true);

    later.store.replay(&b.copy().expect("a tombstone"), Term::with_count(2));
    assert_eq!(later.value(), Some(1));
}

/// After a failover, each side has adopted a counter that began without a lease. The side with the higher term has let it expire.
#[test]
fn a_new_expiry_outlives_the_adoption_of_its_counter_by_the_other_side() {
    let [began, extends] = [1_000; 2].map(Host::new);
    began.store.segment().table().set_lease_status_held(false);
    began.store.incr(KEY, 1, Some(100), owner(1)).unwrap();
    began.store.segment().table().set_lease_status_held(true);
    replicate(&began, &extends);
    extends.hand.fetch_add(10, Ordering::Relaxed);
    extends.store.expire(KEY, None, WriteRole::Degraded).unwrap();
    extends.store.adopt_as_owner(KEY, Term::with_count(2), true);
    began.store.adopt_as_owner(KEY, Term::with_count(3), true);
    began.hand.fetch_add(200, Ordering::Relaxed);
    hand_off(&extends, &began, 3);
    assert_eq!((began.value(), extends.value()), (Some(1), Some(1)));
}
