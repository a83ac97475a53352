//! What must survive when writes without an owner meet those of other hosts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Name, Stamp, Term};
use kv_store::segment::table::Owner;
use kv_store::store::{Inherited, Joined, Op, Replayed, Store, StoreOptions, WriteRole, counter_value, text_of};

use crate::shorthands::Shorthands;

const KEY: Key<'static> = Key { namespace: b"", name: b"report" };
const SESSION: Key<'static> = Key { namespace: b"", name: b"session:{anne}" };
const TERM: Term = Term::with_count(1);
const OWNER: WriteRole = WriteRole::Owner { term: TERM };

fn host() -> Store {
    let (clock, _) = Clock::manual(1_000_000);
    Store::open(crate::seeded::segment(2 << 20), clock, StoreOptions { clustered: true, value_max: 1024 })
}

fn whole(store: &Store, key: Key<'_>) -> KeyState {
    KeyState { key: KeyBuf::new(key), state: store.state(key).unwrap().unwrap() }
}

fn placeholder(store: &Store) -> KeyState {
    let state = store.state_up_to(KEY, 0).unwrap().unwrap();
    assert!(matches!(state.body, Body::Placeholder { .. }));
    KeyState { key: KeyBuf::new(KEY), state }
}

#[test]
fn a_diverged_placeholder_does_not_replace_its_own_bytes() {
    let replica = host();
    let other = host();
    replica.set(KEY, b"text", None, OWNER).unwrap();
    other.apply_copy(&placeholder(&replica), true);
    other.expire(KEY, Some(60_000), WriteRole::Degraded).unwrap();

    replica.apply_copy(&placeholder(&other), false);
    let merged = whole(&replica, KEY).state;
    assert_eq!(merged.ttl_ms, Some(60_000));
    assert_eq!(merged.body, Body::Bytes("text".into()));
}

/// A new owner would adopt the placeholder, and the writer may have replaced the bytes by then.
#[test]
fn a_pull_gets_a_diverged_set_with_its_bytes() {
    let pulled = |role| {
        let writer = host();
        writer.set(KEY, b"text", None, role).unwrap();
        let (mut copies, _) = writer.scan_up_to(0, usize::MAX, &|_| Some(0)).unwrap();
        copies.remove(0).state.body
    };
    assert_eq!(pulled(OWNER), Body::Placeholder { len: 4 });
    assert_eq!(pulled(WriteRole::Degraded), Body::Bytes("text".into()));
}

/// The undo is a diverged write, but its bytes are the last confirmed ones.
#[test]
fn a_value_that_an_undo_has_restored_is_kept_under_a_placeholder() {
    let owner = host();
    let replica = host();
    owner.set(KEY, b"confirmed", None, OWNER).unwrap();
    let confirmed = whole(&owner, KEY).state;
    owner.append(KEY, b", refused", OWNER).unwrap();
    replica.apply_copy(&whole(&owner, KEY), true);
    let writes = [confirmed.incarnation, whole(&owner, KEY).state.incarnation];
    assert_eq!(
        replica.restore(None, KEY, writes, [b"confirmed", b"confirmed, refused"], None, WriteRole::Degraded),
        Ok(true)
    );

    owner.append(KEY, b", lost", OWNER).unwrap();
    replica.apply_copy(&placeholder(&owner), true);
    assert_eq!(replica.replaced(KEY).unwrap().map(|copy| copy.state.body), Some(confirmed.body));
}

/// The clocks of two hosts can give the same stamp.
#[test]
fn of_two_session_writes_with_one_stamp_the_later_version_stays() {
    let owner = host();
    let other = host();
    owner.set(SESSION, b"login", None, OWNER).unwrap();
    other.apply_copy(&whole(&owner, SESSION), true);
    owner.set(SESSION, b"book", None, WriteRole::Degraded).unwrap();
    other.set(SESSION, b"pen", None, WriteRole::Degraded).unwrap();
    other.set(SESSION, b"pen ink", None, WriteRole::Degraded).unwrap();

    let mut earlier = whole(&owner, SESSION);
    earlier.state.diverged = whole(&other, SESSION).state.diverged;
    other.apply_copy(&earlier, true);
    assert_eq!(whole(&other, SESSION).state.body, Body::Bytes("pen ink".into()));
}

/// The owner acknowledges the share, and dies before its successor has it.
#[test]
fn a_share_of_a_former_incarnation_is_pending_again_if_the_next_owner_lacks_it() {
    let owner = host();
    let successor = host();
    let cut_off = host();
    owner.incr(KEY, 1, None, OWNER).unwrap();
    successor.apply_copy(&whole(&owner, KEY), true);
    cut_off.incr(KEY, 10, None, WriteRole::Degraded).unwrap();
    let sent = whole(&cut_off, KEY);
    let Body::Counter(shares) = &sent.state.body else { panic!("no counter") };
    let Joined::Merged(reply) = owner.merge_handoff(&sent, TERM) else { panic!("not merged") };
    assert_ne!(reply.incarnation, shares.list[0].incarnation);
    cut_off.acknowledge_shares(shares, &KeyState { key: KeyBuf::new(KEY), state: reply });
    assert_eq!(cut_off.stats().pending, 0);

    successor.adopt_as_owner(KEY, TERM.skip(1), true);
    cut_off.apply_copy(&whole(&successor, KEY), true);
    assert_eq!(cut_off.stats().pending, 1);
}

/// The new owner has no lease yet, and the writer's next call follows the delete.
#[test]
fn a_diverged_write_replaces_its_base_although_a_takeover_has_raised_that() {
    for value in ["5", "text"] {
        let successor = host();
        let writer = host();
        writer.set(KEY, value.as_bytes(), None, OWNER).unwrap();
        successor.apply_copy(&whole(&writer, KEY), true);
        successor.adopt_as_owner(KEY, TERM.skip(1), true);
        writer.del(KEY, WriteRole::Degraded).unwrap();

        successor.apply_copy(&whole(&writer, KEY), false);
        let merged = whole(&successor, KEY).state;
        assert!(merged.is_tombstone() && merged.diverged.is_some(), "{merged:?}");
        assert_eq!(merged.term, TERM.skip(1));
    }
}

/// The owner has freed its tombstone, and has lost its lease.
#[test]
fn a_caller_keeps_the_new_counter_of_a_cut_off_owner_in_place_of_an_earlier_tombstone() {
    let owner = host();
    let caller = host();
    caller.set(KEY, b"text", None, OWNER).unwrap();
    caller.del(KEY, OWNER).unwrap();
    owner.segment().hlc_observe(whole(&caller, KEY).state.stamp, owner.clock());
    owner.incr(KEY, 3, None, WriteRole::Degraded).unwrap();

    caller.keep_answer(&whole(&owner, KEY), true);
    assert_eq!(counter_value(&whole(&caller, KEY).state), Some(3));
    assert!(caller.is_pending(KEY));
}

/// The owner is on the other side of a failover, and has yet to pull the base.
#[test]
fn a_state_that_is_older_than_its_base_does_not_stop_a_replay() {
    let writes: [fn(&Store); 3] = [
        |it| it.set(KEY, b"last", None, WriteRole::Degraded).unwrap(),
        |it| assert_eq!(it.expire(KEY, Some(60_000), WriteRole::Degraded), Ok(true)),
        |it| assert_eq!(it.del(KEY, WriteRole::Degraded), Ok(true)),
    ];
    for (write, expected) in writes.into_iter().zip([Some("last"), Some("base"), None]) {
        let (owner, writer) = (host(), host());
        owner.set(KEY, b"old", None, OWNER).unwrap();
        writer.apply_copy(&whole(&owner, KEY), true);
        writer.set(KEY, b"base", None, OWNER).unwrap();
        write(&writer);
        owner.replay(&whole(&writer, KEY), Term::with_count(1_000));
        assert_eq!(kv_store::store::text_of(&whole(&owner, KEY).state), expected.map(Into::into));
    }
}

/// The owner may be away for long. Its counter must still add up with this one then.
#[test]
fn a_caller_remembers_the_counter_of_an_unanswered_increment_beside_a_raised_tombstone() {
    let (owner, caller) = (host(), host());
    owner.incr(KEY, 1, None, OWNER).unwrap();
    owner.del(KEY, OWNER).unwrap();
    caller.apply_copy(&whole(&owner, KEY), true);
    let stamp = next_call(&caller, &owner);
    caller.expect_counter(KEY, None, None, stamp, stamp);

    owner.adopt_as_owner(KEY, Term::with_count(18), true);
    caller.apply_copy(&whole(&owner, KEY), true);
    let shares = whole(&caller, KEY).state.counted().unwrap().clone();
    assert!(shares.iter().any(|it| (it.incarnation.origin, it.incarnation.stamp) == (owner.segment().origin(), stamp)));
}

/// An owner and a writer. The owner has replayed a delete and a new counter, and its answer is lost.
fn after_a_replayed_counter(ttl_ms: Option<u64>) -> (Store, Store, Arc<AtomicU64>) {
    let (clock, owners_time) = Clock::manual(1_000_000);
    let owner = Store::open(crate::seeded::segment(2 << 20), clock, host().options());
    let writer = host();
    owner.incr(KEY, 1, None, OWNER).unwrap();
    writer.apply_copy(&whole(&owner, KEY), true);
    writer.del(KEY, WriteRole::Degraded).unwrap();
    writer.segment().hlc_observe(writer.segment().hlc(writer.clock()).plus_ms(1_000), writer.clock());
    writer.incr(KEY, 1, ttl_ms, WriteRole::Degraded).unwrap();
    owner.replay(&whole(&writer, KEY), TERM);
    (owner, writer, owners_time)
}

#[test]
fn a_replayed_counter_stays_below_the_next_delete_when_its_owner_drops_its_copies() {
    let (owner, writer, _) = after_a_replayed_counter(None);
    writer.del(KEY, WriteRole::Degraded).unwrap();
    writer.adopt_as_owner(KEY, TERM.skip(1), true);

    assert_eq!(owner.forget_copies(0, &Inherited::default()), Ok(None));
    owner.apply_copy(&whole(&writer, KEY), true);
    let merged = whole(&owner, KEY).state;
    assert!(merged.is_tombstone(), "{merged:?}");
}

#[test]
fn a_replayed_counter_stays_below_the_next_delete_when_it_gets_a_new_stamp() {
    let (owner, writer, _) = after_a_replayed_counter(None);
    writer.del(KEY, WriteRole::Degraded).unwrap();
    assert_eq!(owner.forget_copies(0, &Inherited::default()), Ok(None));

    let successor = host();
    let long_after = whole(&owner, KEY).state.stamp.plus_ms(3_600_000);
    successor.segment().hlc_observe(long_after, successor.clock());
    successor.segment().annex().horizon.set(long_after);
    successor.merge_handoff(&whole(&owner, KEY), TERM.skip(1));
    assert!(whole(&successor, KEY).state.stamp > long_after);

    successor.replay(&whole(&writer, KEY), TERM.skip(1));
    let merged = whole(&successor, KEY).state;
    assert!(merged.is_tombstone(), "{merged:?}");
}

#[test]
fn the_expiry_of_a_replayed_counter_stays_below_the_next_set() {
    let (owner, writer, owners_time) = after_a_replayed_counter(Some(500));
    owners_time.fetch_add(600, Ordering::Relaxed);
    let repeated = whole(&writer, KEY);
    writer.set(KEY, b"next", None, WriteRole::Degraded).unwrap();

    let Replayed::Yielded(Some(state)) = owner.replay(&repeated, TERM) else { panic!("replayed twice") };
    let answer = KeyState { key: KeyBuf::new(KEY), state };
    writer.settle_replay(&answer, repeated.state.diverged.unwrap(), false);
    writer.apply_copy(&answer, true);
    owner.replay(&whole(&writer, KEY), TERM);
    assert_eq!(whole(&writer, KEY).state.body, Body::Bytes("next".into()));
    assert_eq!(whole(&owner, KEY).state.body, Body::Bytes("next".into()));
}

/// The answer to the first replay is lost.
#[test]
fn a_set_or_delete_follows_its_own_text_that_has_got_a_new_stamp() {
    for next in [Some("next"), None] {
        let (clock, time) = Clock::manual(1_000_000);
        let options = StoreOptions { clustered: true, value_max: 1024 };
        let [owner, writer] = [(); 2].map(|()| Store::open(crate::seeded::segment(2 << 20), clock.clone(), options));
        owner.segment().annex().ends_kept_from.set(owner.segment().hlc(owner.clock()));
        writer.set(KEY, b"first", None, WriteRole::Degraded).unwrap();
        time.fetch_add(60_000, Ordering::Relaxed);
        owner.replay(&whole(&writer, KEY), TERM);
        let replayed = whole(&owner, KEY);
        assert!(replayed.state.stamp > replayed.state.incarnation.stamp);

        time.fetch_add(10, Ordering::Relaxed);
        match next {
            Some(text) => writer.set(KEY, text.as_bytes(), None, WriteRole::Degraded).unwrap(),
            None => assert_eq!(writer.del(KEY, WriteRole::Degraded), Ok(true)),
        }
        writer.apply_copy(&replayed, true);
        owner.replay(&whole(&writer, KEY), TERM);
        assert_eq!(text_of(&whole(&owner, KEY).state), next.map(Into::into));
    }
}

/// The sender may be leaving, and the quorum's owner has never had the counter.
#[test]
fn a_provisional_owner_owes_the_shares_that_it_has_taken() {
    let (provisional, sender) = (host(), host());
    provisional.segment().annex().provisional.set(kv_store::placement::slot(KEY.name), true);
    provisional.segment().table().revoke_lease();
    sender.incr(KEY, 6, Some(60_000), WriteRole::Degraded).unwrap();
    let mut sent = whole(&sender, KEY);
    let Body::Counter(shares) = &mut sent.state.body else { panic!("no counter") };
    // As the share of a short limit.
    shares.list[0].name = Name::Plain(sender.segment().origin());
    provisional.merge_handoff(&sent, TERM);
    assert!(provisional.is_pending(KEY));

    let heard_at = provisional.segment().hlc(provisional.clock());
    assert_eq!(provisional.forget_copies(0, &Inherited { heard_at, ..Inherited::default() }), Ok(None));
    assert_eq!(counter_value(&whole(&provisional, KEY).state), Some(6));
}

/// The handoff has waited during the pause. Its window has ended everywhere else.
#[test]
fn a_woken_owner_carries_no_share_of_another_host_into_the_next_counter() {
    for ttl_ms in [Some(2_000), None] {
        let (woken, caller) = (host(), host());
        let heard_at = woken.segment().hlc(woken.clock());
        woken.incr(KEY, 1, ttl_ms, OWNER).unwrap();
        caller.apply_copy(&whole(&woken, KEY), true);
        caller.incr(KEY, 10, None, WriteRole::Degraded).unwrap();
        woken.merge_handoff(&whole(&caller, KEY), TERM);

        let leased_at = whole(&woken, KEY).state.stamp;
        let inherited = Inherited { heard_at, has_lost_time: true, leased_at, ..Inherited::default() };
        woken.segment().annex().heard_at.set(heard_at);
        assert_eq!(woken.forget_copies(0, &inherited), Ok(None));
        assert_eq!(counter_value(&whole(&woken, KEY).state), Some(1));
    }
}

/// Makes `owner` the host that gets the calls of `caller`, and returns the stamp of the next one.
fn next_call(caller: &Store, owner: &Store) -> Stamp {
    let table = caller.segment().table();
    table.member(1).origin.store(owner.segment().origin(), Ordering::Release);
    table.set_owner(kv_store::placement::slot(KEY.name), kv_store::segment::table::Owner::Member(1), TERM);
    caller.segment().hlc(caller.clock())
}

/// One of two hosts, whose clock has stood still: its term, and what it knows when it drops its copies.
fn woken_quorum(woken: &Store) -> (Term, Inherited) {
    let heard_at = woken.segment().hlc(woken.clock());
    woken.segment().annex().heard_at.set(heard_at);
    let inherited = Inherited { heard_at, has_lost_time: true, alone_after: Some(heard_at), ..Inherited::default() };
    (Term::NONE.next_for(woken.segment().origin()), inherited)
}

#[test]
fn a_woken_owner_keeps_no_key_that_a_late_handoff_has_begun() {
    for is_counter in [true, false] {
        let (woken, caller) = (host(), host());
        let (term, inherited) = woken_quorum(&woken);
        caller.segment().hlc_observe(inherited.heard_at, caller.clock());
        if is_counter {
            let stamp = next_call(&caller, &woken);
            caller.expect_counter(KEY, None, None, stamp, stamp);
            caller.incr(KEY, 4, None, WriteRole::Degraded).unwrap();
            woken.merge_handoff(&whole(&caller, KEY), term);
        } else {
            caller.set(KEY, b"token", Some(4_000), WriteRole::Degraded).unwrap();
            woken.replay(&whole(&caller, KEY), term);
        }
        assert!(woken.state(KEY).unwrap().is_some());
        assert_eq!(woken.forget_copies(0, &inherited), Ok(None));
        assert_eq!(woken.state(KEY), Ok(None));
    }
}

/// Its lease has ended before the offer arrives.
#[test]
fn a_woken_host_keeps_only_its_own_diverged_sets() {
    for (value, is_own) in [(&b"token"[..], false), (b"7", false), (b"token", true), (b"7", true)] {
        let (woken, caller) = (host(), host());
        let (_, inherited) = woken_quorum(&woken);
        let writer = if is_own { &woken } else { &caller };
        writer.set(KEY, value, None, WriteRole::Degraded).unwrap();
        woken.apply_copy(&whole(writer, KEY), false);
        assert!(woken.is_pending(KEY));
        assert_eq!(woken.forget_copies(0, &inherited), Ok(None));
        assert_eq!(woken.state(KEY).unwrap().is_some(), is_own);
    }
}

#[test]
fn a_woken_owner_keeps_the_session_that_it_has_written() {
    let woken = host();
    let (term, inherited) = woken_quorum(&woken);
    woken.set(SESSION, b"cart", None, WriteRole::Owner { term }).unwrap();
    assert_eq!(woken.forget_copies(0, &inherited), Ok(None));
    assert!(whole(&woken, SESSION).state.diverged.is_some_and(|write| write.sets));
}

#[test]
fn a_woken_owner_repeats_no_expiry_that_its_successor_has() {
    let (clock, time) = Clock::manual(1_000_000);
    let (woken, successor) = (host(), Store::open(crate::seeded::segment(2 << 20), clock, host().options()));
    woken.set(KEY, b"token", None, OWNER).unwrap();
    let (term, inherited) = woken_quorum(&woken);
    successor.apply_copy(&whole(&woken, KEY), true);
    successor.segment().hlc_observe(inherited.heard_at, successor.clock());
    successor.expire(KEY, Some(20_000), WriteRole::Degraded).unwrap();
    woken.replay(&whole(&successor, KEY), term);
    successor.adopt_as_owner(KEY, term.skip(1), true);

    time.fetch_add(15_000, Ordering::Relaxed);
    assert_eq!(woken.forget_copies(0, &inherited), Ok(None));
    successor.replay(&whole(&woken, KEY), term.skip(1));
    assert_eq!(whole(&successor, KEY).state.ttl_ms, Some(5_000));
}

/// The owner has no lease, so it merges the set as a copy.
#[test]
fn an_unanswered_set_counts_once_beside_the_expired_counter_of_its_owner() {
    let (clock, time) = Clock::manual(1_000_000);
    let (caller, owner) = (host(), Store::open(crate::seeded::segment(2 << 20), clock, host().options()));
    owner.set(KEY, b"1", None, OWNER).unwrap();
    caller.apply_copy(&whole(&owner, KEY), true);
    let set = Op::Set { value: "7".into(), ttl_ms: Some(2_000), kind: None, over: None };
    let stamp = next_call(&caller, &owner);
    owner.set(KEY, b"7", Some(2_000), OWNER).unwrap();
    assert_eq!(whole(&owner, KEY).state.stamp, stamp);
    caller.execute_unanswered(KEY, &set, stamp);
    caller.expire(KEY, None, WriteRole::Degraded).unwrap();

    time.fetch_add(3_000, Ordering::Relaxed);
    owner.apply_copy(&whole(&caller, KEY), false);
    owner.adopt_as_owner(KEY, TERM, true);
    assert_eq!(counter_value(&whole(&owner, KEY).state), Some(7));
}

/// A host that has joined during the writer's absence has a tombstone of that value.
#[test]
fn an_old_set_is_replayed_above_a_value_that_has_expired_during_its_absence() {
    let (clock, time) = Clock::manual(1_000_000);
    let (writer, owner) = (host(), Store::open(crate::seeded::segment(2 << 20), clock, host().options()));
    writer.set(KEY, b"old", None, WriteRole::Degraded).unwrap();
    owner.segment().annex().ends_kept_from.set(Stamp::at_ms(1));
    time.fetch_add(5_000, Ordering::Relaxed);
    owner.set(KEY, b"later", Some(4_000), OWNER).unwrap();
    let later = whole(&owner, KEY).state;
    time.fetch_add(60_000, Ordering::Relaxed);
    assert_eq!(owner.sweep(usize::MAX).freed, 1);

    owner.replay(&whole(&writer, KEY), TERM);
    assert!(whole(&owner, KEY).state.comes_after(&later));
}

/// The owner has got the diverged write after the sweep. Another host may still have the tombstone.
#[test]
fn an_old_series_goes_on_above_a_freed_tombstone_also_over_its_own_entry() {
    let set = Op::Set { value: "new".into(), ttl_ms: None, kind: None, over: None };
    for (op, is_replayed) in [(Op::Del, true), (set.clone(), true), (set, false)] {
        let (writer, owner) = (host(), host());
        writer.set(KEY, b"old", None, WriteRole::Degraded).unwrap();
        writer.del(KEY, WriteRole::Degraded).unwrap();
        let freed_at = writer.segment().last_stamp().plus_ms(5_000);
        owner.segment().hlc_observe(freed_at.plus_ms(600_000), owner.clock());
        owner.segment().annex().horizon.set(freed_at);
        owner.apply_copy(&whole(&writer, KEY), false);

        if is_replayed {
            writer.set(KEY, b"between", None, WriteRole::Degraded).unwrap();
            writer.execute(KEY, &op, WriteRole::Degraded);
            owner.replay(&whole(&writer, KEY), TERM);
        } else {
            owner.call_at(writer.segment().hlc(writer.clock()), KEY, &op, OWNER, None).unwrap();
        }
        let written = whole(&owner, KEY).state;
        assert!(written.stamp > freed_at && written.is_tombstone() == (op == Op::Del), "{written:?}");
    }
}

/// An absent host may still have the first counter. Only a host that knows the horizon makes it drop that copy.
#[test]
fn an_old_end_marker_stays_until_another_host_has_told_a_horizon_above_it() {
    let (former, owner) = (host(), host());
    former.incr(KEY, 1, None, OWNER).unwrap();
    owner.apply_copy(&whole(&former, KEY), true);
    owner.set(KEY, b"2", None, OWNER).unwrap();
    let (ended_at, annex) = (whole(&owner, KEY).state.stamp, owner.segment().annex());
    owner.segment().hlc_observe(ended_at.plus_ms(3_600_000), owner.clock());
    let after_a_set = || {
        owner.set(KEY, b"3", None, OWNER).unwrap();
        (whole(&owner, KEY).state.body.shares().ends.len(), annex.swept_delete.get())
    };

    annex.position.frozen_until_ms.store(1, Ordering::Relaxed);
    assert_eq!(after_a_set(), (1, Stamp::NONE), "the cluster has just resumed");
    annex.position.frozen_until_ms.store(0, Ordering::Relaxed);
    assert_eq!(after_a_set(), (1, ended_at));
    annex.horizon.set(ended_at.plus_ms(30_000));
    assert_eq!(after_a_set(), (0, ended_at));
}

/// A third host's write has the stamp of the first undo or expiry.
#[test]
fn an_old_value_does_not_replace_a_write_that_has_a_stamp_of_its_series_by_chance() {
    let undo_twice = |store: &Store, writes: &[Incarnation]| {
        for (at, texts) in [(1, [&b"1,2,"[..], b"1,2,3,"]), (0, [b"1,", b"1,2,"])] {
            assert_eq!(
                store.restore(None, KEY, [writes[at], writes[at + 1]], texts, None, WriteRole::Degraded),
                Ok(true)
            );
        }
    };
    let expire_twice = |store: &Store, _: &[Incarnation]| {
        (0..2).for_each(|_| assert_eq!(store.expire(KEY, Some(60_000), WriteRole::Degraded), Ok(true)));
    };
    for diverge in [undo_twice, expire_twice] {
        for rival in [Op::Append { value: "4,".into(), kind: None }, Op::Del] {
            let owner = host();
            let other = host();
            let append = |word: &[u8]| owner.append(KEY, word, OWNER).map(|_| whole(&owner, KEY).state.incarnation);
            let writes = [b"1,", b"2,", b"3,"].map(|word| append(word).unwrap());
            other.apply_copy(&whole(&owner, KEY), true);
            diverge(&other, &writes);
            let diverged = whole(&other, KEY);
            let first = diverged.state.diverged.unwrap().series.first;
            owner.call_at(first, KEY, &rival, OWNER, None).unwrap();
            let confirmed = whole(&owner, KEY);
            assert_eq!(confirmed.state.stamp, first);

            assert!(matches!(owner.replay(&diverged, TERM), Replayed::Yielded(_)), "{rival:?}");
            other.apply_copy(&confirmed, true);
            assert_eq!(whole(&other, KEY).state.write_id(), confirmed.state.write_id(), "{rival:?}");
        }
    }
}

/// The handover may have sent its last changes already.
#[test]
fn a_share_in_a_frozen_slot_stays_pending_for_the_next_owner() {
    let store = host();
    store.incr(KEY, 1, None, WriteRole::Degraded).unwrap();
    store.table().set_owner(KEY.slot(), Owner::Frozen, TERM);
    store.adopt_as_owner(KEY, TERM, true);
    assert!(store.is_pending(KEY));
}

/// The owner has swept the expired write without a tombstone, and a replica has one.
#[test]
fn a_replica_offers_its_tombstone_to_an_owner_that_has_replayed_an_older_write() {
    let (writer, replica, owner) = (host(), host(), host());
    writer.set(KEY, b"old", None, WriteRole::Degraded).unwrap();
    replica.set(KEY, b"later", None, OWNER).unwrap();
    replica.del(KEY, OWNER).unwrap();
    assert!(matches!(owner.replay(&whole(&writer, KEY), TERM), Replayed::Applied(_)));
    let tombstone = whole(&replica, KEY).state;
    assert_eq!(replica.outranks(&whole(&owner, KEY), TERM, Some(tombstone.write_id())), Some(tombstone));
}
