//! Folds: a counter gets its first size back, and no late copy from any side is counted twice or lost.

use std::io::Cursor;
use std::sync::atomic::Ordering;

use kv_store::config::Config;
use kv_store::metrics::Lost;
use kv_store::record::{Body, Epoch, Key, KeyBuf, KeyState, Name, Restraint, Share, Shares, Stamp, Term};
use kv_store::segment::lineage::Fork;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Owner;
use kv_store::store::{ABSORPTION_KEPT_MS, Inherited, Joined, Op, Worth, WriteRole, worth_of};
use kv_store::{placement, snapshot};
use xxhash_rust::xxh3::xxh3_64;

use crate::one_key::{Dice, Host, KEY};
use crate::shorthands::Shorthands;

/// While a host is absent.
const SPARING: Restraint = Restraint { shares_min: 2, spared: 100 };

impl Host {
    fn take(&self, copy: &KeyState) {
        self.store.apply_copy(copy, true);
    }

    /// The steps of a hinted handoff.
    fn hand_off(&self, to: &Host, term: u64) {
        let Some(copy) = self.copy() else { return };
        match to.store.merge_handoff(&copy, Term::with_count(term)) {
            Joined::Merged(state) => self.acknowledge(&copy, &state),
            Joined::Ended(Some(state)) => self.take(&KeyState { key: copy.key, state }),
            Joined::Ended(None) | Joined::Early | Joined::Full => {}
        }
    }

    fn count(&self, by: i64, role: WriteRole) {
        self.store.incr(KEY, by, None, role).unwrap();
    }

    fn take_over(&self, from: &Host, term: u64) {
        self.take(&from.copy().unwrap());
        self.store.adopt_as_owner(KEY, Term::with_count(term), true);
    }

    /// The steps of a fold a moment later, without the batch after it. Returns whether it has ended.
    fn fold<'a>(&self, restraint: Restraint, others: impl IntoIterator<Item = &'a Host>) -> bool {
        self.hand.fetch_add(2_000, Ordering::Relaxed);
        let now = self.store.segment().hlc(self.store.clock());
        let Some(begun) = self.store.begin_fold(KeyBuf::new(KEY), restraint) else { return false };
        let mut sealed = Vec::new();
        for other in others.into_iter().filter(|other| other.origin() != self.origin()) {
            other.store.segment().hlc_observe(now, other.store.clock());
            sealed.extend(other.store.seal(&begun).unwrap().iter().flat_map(|state| state.body.shares().iter()));
        }
        self.store.end_fold(&begun, &sealed)
    }

    fn size(&self) -> u64 {
        self.store.verify().unwrap();
        self.store.stats().bytes_used
    }

    fn forget_copies(&self) {
        let origins = self.store.segment().annex().position.predecessors();
        assert_eq!(self.store.forget_copies(0, &Inherited { origins, ..Inherited::default() }), Ok(None));
    }

    /// The host that starts from this one's snapshot.
    fn restart(&self, is_orderly: bool) -> Host {
        self.restart_after(0, is_orderly)
    }

    fn restart_after(&self, ms: u64, is_orderly: bool) -> Host {
        let mut file = Vec::new();
        snapshot::write(&self.store, &Config::default(), is_orderly, &mut file, &mut || Ok(())).unwrap();
        let next = Host::new(self.hand.load(Ordering::Relaxed) + ms);
        snapshot::load(&next.store, &Config::default(), Cursor::new(file)).unwrap();
        next
    }

    /// Merges this host's snapshot, of this cluster time, into a cluster that has resumed from an older one.
    fn merge_into(&self, resumed: &Host, cluster_time: u64) {
        self.merge_after(60_000, resumed, cluster_time);
    }

    /// The same, if the host of the older snapshot had its last lease so many milliseconds before the resumption.
    fn merge_after(&self, ms: u64, resumed: &Host, cluster_time: u64) {
        let annex = self.store.segment().annex();
        let resumed_at = Stamp::from_bits((self.store.clock().wall_ms() + 1_000) << 16);
        self.hand.fetch_add(2_000, Ordering::Relaxed);
        let since = resumed_at.minus_ms(ms);
        annex.lineage.set_fork(Fork {
            since,
            until: resumed_at,
            resumed_at,
            adds_after: since,
            deletes_before: since,
            has_parted: false,
        });
        annex.position.cluster_time.store(cluster_time, Ordering::Relaxed);
        annex.position.set_wake(WakeState::Merging);
        assert_eq!(self.store.begin_merge(0), Ok(None));
        resumed.copy().inspect(|copy| self.take(copy));
        assert_eq!(self.store.end_merge(0), Ok(None));
        annex.position.set_wake(WakeState::Awake);
        self.hand_off(resumed, 9);
        resumed.store.adopt_as_owner(KEY, Term::with_count(9), true);
    }
}

const fn owner(term: u64) -> WriteRole {
    WriteRole::Owner { term: Term::with_count(term) }
}

/// An owner with the shares of two that were owners before it.
fn heir() -> (Host, Host, Host) {
    let (a, b, c) = (Host::new(1_000_000), Host::new(1_000_000), Host::new(1_000_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    b.take(&a.copy().unwrap());
    b.store.adopt_as_owner(KEY, Term::with_count(2), true);
    b.store.incr(KEY, 5, None, owner(2)).unwrap();
    c.take(&b.copy().unwrap());
    c.store.adopt_as_owner(KEY, Term::with_count(3), true);
    c.store.incr(KEY, 1, None, owner(3)).unwrap();
    (a, b, c)
}

#[test]
fn a_counter_has_its_first_size_and_needs_no_lock_after_each_of_300_owners() {
    let replica = Host::new(1_000_000);
    let mut last = Host::new(1_000_000);
    last.count(1, owner(1));
    let first = last.copy().unwrap();
    let size = last.size();
    for term in 2..=300 {
        let next = Host::new(1_000_000);
        next.take_over(&last, term);
        assert!(!next.fold(Restraint::NONE, [&last, &replica]), "an idle counter is left alone");
        next.count(5, owner(term));
        assert!(next.fold(Restraint::NONE, [&last, &replica]));
        assert!(next.store.try_incr(KEY, -4, owner(term)).is_some());
        for host in [&last, &replica, &next] {
            host.take(&next.copy().unwrap());
            host.take(&first);
            assert_eq!((host.value(), host.size()), (Some(term as i64), size));
        }
        last = next;
    }
    assert_eq!(replica.restart(true).shares(), replica.shares());
}

#[test]
fn a_host_that_has_missed_a_fold_delivers_only_its_new_increments() {
    for returns in [|host: Host| host, |host: Host| host.restart(true)] {
        for drops_copies in [false, true] {
            let (a, b, c) = heir();
            a.count(100, WriteRole::Degraded);
            a.hand_off(&c, 3);
            a.count(3, WriteRole::Degraded);
            a.count(1, WriteRole::Degraded);
            assert!(c.fold(SPARING, [&b]));
            let a = returns(a);
            if drops_copies {
                a.forget_copies();
            }
            (0..3).for_each(|_| a.hand_off(&c, 3));
            assert_eq!((a.value(), c.value(), a.store.rescan_dirty()), (Some(120), Some(120), 0));
        }
    }
}

#[test]
fn a_delivery_without_an_answer_counts_once_after_a_missed_fold() {
    let (a, b, c) = heir();
    a.count(100, WriteRole::Degraded);
    let sent = a.copy().unwrap();
    c.store.merge_handoff(&sent, Term::with_count(3));
    a.count(4, WriteRole::Degraded);
    assert!(c.fold(SPARING, [&b]));
    (0..3).for_each(|_| a.hand_off(&c, 3));
    assert_eq!((a.value(), c.value()), (Some(120), Some(120)));
}

#[test]
fn a_copy_has_not_ended_because_its_share_is_folded() {
    let (a, _, c) = heir();
    assert!(c.fold(Restraint::NONE, []));
    assert_eq!(worth_of(&a.copy().unwrap(), &c.copy().unwrap().state, c.origin()), Worth::Contained);
}

#[test]
fn a_snapshot_from_before_a_delivery_and_a_fold_adds_nothing() {
    let (a, b, c) = heir();
    a.count(4, WriteRole::Degraded);
    let crashed = a.restart(false);
    a.hand_off(&c, 3);
    assert!(c.fold(Restraint::NONE, [&a, &b]));
    (0..3).for_each(|_| crashed.hand_off(&c, 3));
    assert_eq!((crashed.value(), c.value()), (Some(20), Some(20)));
}

#[test]
fn a_fold_does_not_undo_what_a_restored_host_has_counted_since() {
    let (a, b, c) = heir();
    b.take(&c.copy().unwrap());
    let restored = b.restart(false);
    assert!(c.fold(Restraint::NONE, [&a, &b]));
    restored.store.adopt_as_owner(KEY, Term::with_count(4), true);
    restored.hand.fetch_add(2_000, Ordering::Relaxed);
    restored.count(100, owner(4));
    c.count(1, WriteRole::Degraded);
    (0..3).for_each(|_| c.hand_off(&restored, 4));
    assert_eq!((c.value(), restored.value()), (Some(117), Some(117)));
}

#[test]
fn an_older_snapshot_with_a_pending_share_adds_nothing_to_a_folded_total() {
    let (a, b, c) = heir();
    let resumed = a.restart(false);
    b.count(4, WriteRole::Degraded);
    let older = b.restart(false);
    b.hand_off(&c, 3);
    assert!(c.fold(Restraint::NONE, [&a, &b]));
    c.restart(false).merge_into(&resumed, 200);
    assert_eq!(resumed.value(), Some(20));
    older.merge_into(&resumed, 100);
    assert_eq!(resumed.value(), Some(20));
}

/// A counter that has begun without an owner keeps the stamp 0 when release 0.4.0 adopts it.
#[test]
fn a_snapshot_that_lacks_a_later_counter_does_not_delete_it() {
    let resumed = Host::new(1_000_000);
    resumed.count(1, WriteRole::Degraded);
    let mut adopted = resumed.copy().unwrap();
    adopted.state.term = Term::with_count(2);
    resumed.take(&adopted);
    let resumed = resumed.restart(true);
    let other = Host::new(1_030_000);
    other.merge_into(&resumed, 200);
    assert_eq!((other.value(), resumed.value()), (Some(1), Some(1)));
}

/// That release has added the backup's share to that of the next owner, and has forgotten it after an hour.
#[test]
fn a_share_that_release_0_3_0_has_absorbed_since_a_backup_counts_once() {
    let (first, next) = (Host::new(1_000_000), Host::new(1_000_000 + 2 * ABSORPTION_KEPT_MS));
    first.count(10, owner(1));
    let mut copy = first.copy().unwrap();
    let now = next.store.segment().hlc(next.store.clock());
    copy.state.body = Body::Counter(Shares::only(Share::new(copy.state.incarnation, Name::Plain(3), now, 10 + 5)));
    next.take(&copy);
    let (resumed, newer) = (first.restart(true), next.restart(true));
    newer.store.segment().annex().saved_heard_at.set(now);
    newer.merge_after(2 * ABSORPTION_KEPT_MS, &resumed, 200);
    assert_eq!(resumed.value(), Some(15));
}

/// The backup's host has begun the counter after the last lease that it had noted.
#[test]
fn a_backup_brings_no_amount_of_a_counter_that_was_deleted_and_begun_again() {
    let host = Host::new(1_000_000);
    host.count(10, owner(1));
    let resumed = host.restart(true);
    let next = Host::new(1_020_000);
    next.count(1, owner(2));
    next.restart(true).merge_into(&resumed, 200);
    assert_eq!(resumed.value(), Some(1));
}

#[test]
fn a_diverged_expiry_that_passes_during_a_stop_ends_the_other_copies() {
    let (first, caller) = (Host::new(1_000_000), Host::new(1_000_000));
    first.count(1, WriteRole::Degraded);
    caller.take(&first.copy().unwrap());
    _ = caller.store.execute(KEY, &Op::Expire { ttl_ms: Some(500) }, WriteRole::Degraded);
    let caller = caller.restart_after(9_000, true);
    first.store.replay(&caller.copy().expect("a tombstone"), Term::with_count(1));
    assert_eq!(first.value(), None);
}

#[test]
fn an_older_snapshot_does_not_lower_a_folded_counter_that_a_newer_one_has_brought() {
    let (a, b, c) = heir();
    assert!(c.fold(Restraint::NONE, [&a, &b]));
    let older = c.restart(false);
    c.count(100, owner(3));
    let resumed = Host::new(1_000_000);
    c.restart(false).merge_into(&resumed, 200);
    older.merge_into(&resumed, 100);
    assert_eq!(resumed.value(), Some(116));
}

#[test]
fn a_pending_share_of_a_folded_counter_that_has_ended_is_reported() {
    let (a, b, c) = heir();
    a.take_over(&c, 4);
    assert!(a.fold(Restraint::NONE, [&b, &c]));
    b.take(&a.copy().unwrap());
    b.count(20, WriteRole::Degraded);
    assert!(a.store.drop_copy(KEY));
    b.hand_off(&a, 4);
    assert_eq!((b.value(), b.lost()), (None, 20));
}

#[test]
fn a_host_that_a_fold_has_given_up_reports_what_the_cluster_lacks() {
    for returns in [|host: Host| host, |host: Host| host.restart(true)] {
        for drops_copies in [false, true] {
            let (a, b, c) = heir();
            a.store.confirm_share(KEY, a.shares()[0]).unwrap();
            a.count(7, owner(1));
            a.count(100, WriteRole::Degraded);
            assert!(c.fold(SPARING, [&b]));
            let a = returns(a);
            if drops_copies {
                a.forget_copies();
            }
            [&a, &a, &b].iter().for_each(|host| host.hand_off(&c, 3));
            assert_eq!((c.value(), a.store.segment().metrics().lost(Lost::Absent), b.lost()), (Some(116), 7, 0));
        }
    }
}

#[test]
fn a_late_acknowledgement_of_the_same_amount_does_not_end_a_handoff() {
    let (a, _, c) = heir();
    a.take(&c.copy().unwrap());
    let send = |by| {
        a.count(by, WriteRole::Degraded);
        let copy = a.copy().unwrap();
        let Joined::Merged(state) = c.store.merge_handoff(&copy, Term::with_count(3)) else { panic!("not merged") };
        (copy, state)
    };
    let answers = [send(5), send(-1)];
    a.count(1, WriteRole::Degraded);
    answers.iter().for_each(|(copy, state)| a.acknowledge(copy, state));
    assert!(a.store.is_pending(KEY));
}

#[test]
fn a_base_covers_a_detached_share_that_release_0_4_has_folded() {
    let (a, _, c) = heir();
    a.count(20, WriteRole::Degraded);
    a.hand_off(&c, 3);
    let mut folded = c.copy().unwrap();
    let share = Share::new(folded.state.incarnation, Name::Plain(7), c.store.segment().hlc(c.store.clock()), 36);
    folded.state.body = Body::Counter([Share { epoch: Epoch::from_bits(1 << 32), ..share }].into_iter().collect());
    let upgraded = Host::new(1_000_000);
    upgraded.take(&folded);
    upgraded.count(1, owner(4));
    assert!(upgraded.fold(SPARING, []));
    a.hand_off(&upgraded, 4);
    assert_eq!(upgraded.value(), Some(37));
}

#[test]
fn a_fold_by_release_0_4_spares_what_a_host_has_counted_in_its_second_cut() {
    let (a, _, c) = heir();
    a.count(20, WriteRole::Degraded);
    a.hand_off(&c, 3);
    a.store.close_delivered(KEY);
    a.count(5, WriteRole::Degraded);
    let mut folded = c.copy().unwrap();
    c.hand.fetch_add(600_000, Ordering::Relaxed);
    let mut sum = Share::new(folded.state.incarnation, Name::Plain(7), c.store.segment().hlc(c.store.clock()), 36);
    // That release has a hash of the sum's origin in the epoch.
    sum.epoch = Epoch::from_bits(1 << 32 | u64::from((xxh3_64(&7_u64.to_le_bytes()) as u32) << 12));
    folded.state.body = Body::Counter(Shares::only(sum));
    a.take(&folded);
    assert_eq!(a.value(), Some(41));
}

#[test]
fn closed_shares_of_a_mixed_cluster_have_a_bound() {
    let (a, _, c) = heir();
    let shares_after = |pause_ms| {
        for _ in 0..150 {
            a.hand.fetch_add(pause_ms, Ordering::Relaxed);
            a.count(1, WriteRole::Degraded);
            a.hand_off(&c, 3);
            a.store.close_delivered(KEY);
        }
        c.copy().unwrap().state.body.shares().list.len()
    };
    assert!(shares_after(0) < 10, "in one second");
    assert_eq!((shares_after(2_000), c.value()), (100, Some(316)));
}

#[test]
fn an_integer_that_both_sides_of_a_partition_restore_counts_once() {
    let (a, b, c) = heir();
    let before = c.copy().unwrap().state.incarnation;
    c.store.append(KEY, b"7", owner(3)).unwrap();
    let refused = c.copy().unwrap();
    for (host, role) in [(&a, WriteRole::Degraded), (&b, owner(4)), (&c, owner(3))] {
        host.take(&refused);
        let restored = host.store.restore(None, KEY, [before, refused.state.incarnation], [b"16", b"167"], None, role);
        assert_eq!(restored, Ok(true));
    }
    a.store.adopt_as_owner(KEY, Term::with_count(5), true);
    [&b, &c].iter().for_each(|host| host.hand_off(&a, 5));
    assert_eq!(a.value(), Some(16));
}

#[test]
fn a_counter_goes_on_folding_after_a_fold_by_a_clock_that_is_years_ahead() {
    let (a, b, c) = heir();
    c.hand.fetch_add(200 * 365 * 86_400_000, Ordering::Relaxed);
    assert!(c.fold(Restraint::NONE, []));
    a.take_over(&c, 4);
    for turn in 1..=3 {
        b.take(&a.copy().unwrap());
        b.count(10, WriteRole::Degraded);
        b.hand_off(&a, 4);
        a.count(1, owner(4));
        assert!(a.fold(Restraint::NONE, [&b]));
        assert_eq!((a.value(), a.shares().len()), (Some(16 + 11 * turn), 1));
    }
}

#[test]
fn a_counter_with_several_shares_needs_no_lock() {
    let (_, _, c) = heir();
    assert_eq!(c.store.try_incr(KEY, 1, owner(3)).map(|it| it.value), Some(17));
    assert_eq!(c.store.try_incr(KEY, 1, WriteRole::Degraded), None, "it must open a detached share");
    c.count(1, WriteRole::Degraded);
    assert_eq!(c.store.try_incr(KEY, 2, WriteRole::Degraded).map(|it| it.value), Some(20));
    let mut amounts: Vec<i64> = c.shares().iter().map(|share| share.amount).collect();
    amounts.sort_unstable();
    assert_eq!(amounts, [2, 3, 5, 10]);
}

#[test]
fn a_delete_that_yields_brings_no_folded_share_back() {
    let (a, b, c) = heir();
    a.store.del(KEY, WriteRole::Degraded).unwrap();
    assert!(c.fold(SPARING, [&b]));
    c.store.expire(KEY, Some(60_000), owner(3)).unwrap();
    a.take(&c.copy().unwrap());
    a.hand_off(&c, 3);
    assert_eq!((a.value(), c.value()), (Some(16), Some(16)));
}

#[test]
fn a_folded_counter_counts_without_any_free_memory() {
    for role in [owner(4), WriteRole::Degraded] {
        let (a, b, c) = heir();
        assert!(c.fold(Restraint::NONE, [&a, &b]));
        a.take_over(&c, 4);
        // Whole entries take the blocks, and further shares the scraps between them.
        let one = b.copy().unwrap().state;
        for state in [c.copy().unwrap().state, one] {
            for number in 0..30_000 {
                let key = KeyBuf::new(Key { namespace: b"", name: format!("{number}").as_bytes() });
                a.take(&KeyState { key: key.clone(), state: state.clone() });
                let _ = a.store.incr(key.as_key(), 1, None, owner(4));
            }
        }
        let size = a.size();
        a.count(1, role);
        assert_eq!((a.value(), a.size()), (Some(17), size));
        a.hand_off(&c, 4);
        assert_eq!(c.value(), Some(17));
    }
}

#[test]
fn a_counter_with_the_most_shares_is_found_and_shrinks() {
    let (a, _, c) = heir();
    let table = c.store.segment().table();
    table.set_self_index(Some(0));
    table.set_owner(placement::slot(KEY.name), Owner::Member(0), Term::with_count(3));
    assert_eq!(c.store.unfolded(0, Restraint { shares_min: 300, spared: 9 }), Ok((vec![], None)));
    let mut copy = a.copy().unwrap();
    let share = a.shares()[0];
    copy.state.body = Body::Counter(
        (0..997).map(|it| Share { name: Name::Plain(2 * it + 1), amount: 1, confirmed: 1, ..share }).collect(),
    );
    c.take(&copy);
    assert!(c.store.take_unfolded());
    assert_eq!(c.store.unfolded(0, Restraint { shares_min: 300, spared: 9 }), Ok((vec![copy.key], None)));
    assert!(c.fold(Restraint::NONE, []));
    assert_eq!((c.value(), c.size()), (Some(1_013), a.size()));
}

/// Hosts that count, own, fold and leave in any order. Copies and replies come late, again or never.
struct History {
    dice: Dice,
    hosts: Vec<Host>,
    /// By host: the term in which it takes itself for the owner. The highest is the authority's.
    terms: Vec<u64>,
    /// Hosts that count without an owner, and that no fold waits for.
    forgotten: Vec<Host>,
    late: Vec<KeyState>,
    due: i64,
    folds: u32,
}

impl History {
    fn new(seed: u64) -> Self {
        crate::seeded::reseed(seed);
        let mut dice = Dice(seed);
        let hosts: Vec<Host> = (0..2 + dice.below(3)).map(|at| Host::new(1_000_000 + at as u64 * 50_000)).collect();
        let mut terms = vec![0; hosts.len()];
        terms[0] = 1;
        // A large amount does not fit beside an epoch.
        let due = [1, -7, 1 << 50][dice.below(3)];
        hosts[0].count(due, owner(1));
        hosts.iter().for_each(|host| host.take(&hosts[0].copy().unwrap()));
        Self { dice, hosts, terms, forgotten: Vec::new(), late: Vec::new(), due, folds: 0 }
    }

    fn authority(&self) -> (&Host, u64) {
        self.hosts.iter().zip(self.terms.iter().copied()).max_by_key(|(_, term)| *term).unwrap()
    }

    fn step(&mut self) {
        let at = self.dice.below(self.hosts.len());
        let by = [1, 1, 2, 5, -1, -1][self.dice.below(6)];
        let pick = self.dice.below(1 << 20);
        let host = &self.hosts[at];
        let other = &self.hosts[pick % self.hosts.len()];
        let term = self.terms[at];
        host.hand.fetch_add(pick as u64 % 3, Ordering::Relaxed);
        match self.dice.below(20) {
            0 => self.replace(at),
            1 => {
                // An owner that loses its slot delivers its share.
                self.authority().0.store.mark_pending(KEY).unwrap();
                self.terms[at] = self.authority().1 + 1;
                host.store.adopt_as_owner(KEY, Term::with_count(self.terms[at]), true);
            }
            2 if term < self.authority().1 => self.terms[at] = 0,
            3 => self.late.extend(
                host.store
                    .begin_fold(KeyBuf::new(KEY), Restraint::NONE)
                    .filter(|it| other.store.seal(it).is_ok())
                    .map(|it| it.copy),
            ),
            4..7 => self.fold(),
            7 => self.late.extend(host.copy()),
            8..11 if !self.late.is_empty() => _ = host.store.apply_copy(&self.late[pick % self.late.len()], by > 0),
            11 => other.take(&host.copy().unwrap()),
            12 if term != 0 => _ = host.store.merge_handoff(&other.copy().unwrap(), Term::with_count(term)),
            13 if term == self.authority().1 => other.hand_off(host, term),
            14 if !self.forgotten.is_empty() => {
                self.forgotten[pick % self.forgotten.len()].count(by, WriteRole::Degraded);
                self.due += by;
            }
            _ => {
                host.count(by, if term == 0 { WriteRole::Degraded } else { owner(term) });
                if term < self.authority().1 {
                    host.store.mark_pending(KEY).unwrap();
                }
                self.due += by;
            }
        }
    }

    fn fold(&mut self) {
        let (authority, term) = self.authority();
        authority.store.adopt_as_owner(KEY, Term::with_count(term), true);
        let restraint = if self.forgotten.is_empty() { Restraint::NONE } else { SPARING };
        self.folds += u32::from(authority.fold(restraint, &self.hosts));
    }

    /// A host delivers all that it has, and a new one takes its place.
    fn replace(&mut self, at: usize) {
        let next = Host::new(self.hosts[at].hand.load(Ordering::Relaxed));
        // A host gets no lease before a meeting, which gives it the cluster's time.
        let now = self.hosts[at].store.segment().hlc(self.hosts[at].store.clock());
        next.store.segment().hlc_follow(now, next.store.clock());
        next.take(&self.hosts[at].copy().unwrap());
        let old = std::mem::replace(&mut self.hosts[at], next);
        self.hosts.iter().for_each(|host| old.hand_off(host, self.authority().1));
        self.forgotten.push(old);
    }

    fn check(&mut self, seed: u64) {
        self.hosts.append(&mut self.forgotten);
        for _ in 0..6 {
            let (authority, term) = self.authority();
            self.hosts.iter().for_each(|host| host.hand_off(authority, term));
            self.late.iter().for_each(|copy| _ = authority.store.merge_handoff(copy, Term::with_count(term)));
            self.fold();
        }
        for host in &self.hosts {
            host.take(&self.authority().0.copy().unwrap());
            host.store.verify().unwrap();
            let found = (host.value(), host.lost(), host.store.rescan_dirty());
            assert_eq!(found, (Some(self.due), 0, 0), "seed {seed}: {:?}", host.shares());
            assert!(host.shares().len() == 1, "seed {seed}: {:?}", host.shares());
        }
    }
}

#[test]
fn random_histories_with_folds_end_exact_and_small() {
    let mut folds = 0;
    let seeds = crate::size::size(150, 1_000);
    for seed in 0..seeds {
        let mut history = History::new(seed);
        (0..40 + seed % 150).for_each(|_| history.step());
        folds += history.folds;
        history.check(seed);
    }
    assert!(folds as u64 > 3 * seeds, "only {folds} folds");
}

/// An owner and a copy of a folded counter of 11, which the second host has begun without an owner.
fn adopted_counter() -> (Host, Host) {
    let (web1, web2) = (Host::new(1_000_000), Host::new(1_000_000));
    web2.count(1, WriteRole::Degraded);
    web1.take_over(&web2, 1);
    web2.hand_off(&web1, 1);
    web1.count(10, owner(1));
    assert!(web1.fold(Restraint::NONE, [&web2]));
    web2.take(&web1.copy().unwrap());
    (web1, web2)
}

#[test]
fn a_degraded_expiry_ends_the_copies_of_a_counter_that_began_without_an_owner() {
    let (web1, web2) = adopted_counter();
    web1.store.expire(KEY, Some(300), WriteRole::Degraded).unwrap();
    web1.hand.fetch_add(1_000, Ordering::Relaxed);
    while !web1.store.sweep(1_000).round_ended {}
    web1.count(1, owner(1));
    web2.take(&web1.copy().unwrap());
    assert_eq!(kv_store::store::counter_value(&web2.copy().unwrap().state), Some(1));
}

#[test]
fn a_repair_finds_the_folded_share_of_a_counter_that_has_ended_without_a_trace() {
    let (web1, web2) = adopted_counter();
    assert!(web1.store.drop_copy(KEY));
    web1.count(1, owner(1));
    web2.take(&web1.copy().unwrap());
    assert!(web2.store.contradicts(&web1.copy().unwrap(), web1.origin()));
}

#[test]
fn a_fold_that_a_snapshot_lacks_covers_no_count_after_the_restart() {
    let [owns, behind] = [1_000_000, 700_000].map(Host::new);
    owns.count(10, owner(1));
    behind.take(&owns.copy().unwrap());
    behind.count(2, WriteRole::Degraded);
    behind.hand_off(&owns, 1);
    let restarted = behind.restart_after(3_000, false);
    assert!(owns.fold(Restraint::NONE, [&behind]));
    restarted.count(5, WriteRole::Degraded);
    restarted.hand_off(&owns, 1);
    assert_eq!(owns.value(), Some(17));
}
