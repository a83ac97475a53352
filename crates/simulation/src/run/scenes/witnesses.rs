//! Three of seven hosts confirm a lock. A takeover finds it on any of them, or flags the slot.

use bytes::Bytes;
use kv_net::cluster::Phase;
use kv_node::caller::may_have_been_lost;
use kv_store::kind::Kind;
use kv_store::segment::unwitnessed::REMEMBERED_MS;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;
use crate::history::Ret;

const HOSTS: usize = 7;

/// The place of a host that joins later.
const JOINER: HostIndex = HOSTS;

impl Stage {
    /// Also returns the hosts: the key's owner, its partner, and the others.
    fn of_seven(configure: impl FnOnce(&mut Run)) -> (Self, [HostIndex; HOSTS]) {
        let mut stage = Self::with_places(HOSTS + 1, HOSTS);
        configure(&mut stage.run);
        let mut hosts = std::array::from_fn(|place| place);
        stage.bring_up(&hosts);
        stage.run.pass(SPREAD_MS);
        let view = stage.view(0);
        let fixed = view.voters.fixed_witnesses(stage.slot()).next().expect("fixed witnesses");
        hosts.sort_by_key(|place| fixed.map(|it| it != stage.run.hosts[*place].node_id));
        assert!(stage.is_authority(hosts[0]));
        (stage, hosts)
    }

    /// Stops TCP between `group` and the other hosts. Returns whether the last of the group then gets the lock.
    fn locks_within(&mut self, group: &[HostIndex]) -> bool {
        self.cut(group, &all_but(group), Traffic::Tcp);
        self.lock(group[group.len() - 1], "first")
    }

    /// Only the first three hosts have the lock.
    fn with_a_witnessed_lock() -> (Self, [HostIndex; HOSTS]) {
        let (mut stage, hosts) = Self::of_seven(|_| {});
        assert!(stage.locks_within(&hosts[..3]));
        (stage, hosts)
    }

    /// Waits until all of `hosts` know one of them as the authority, and returns it.
    #[track_caller]
    fn until_owned_among(&mut self, hosts: &[HostIndex]) -> HostIndex {
        let owner = |it: &Self| hosts.iter().copied().find(|place| it.is_authority(*place));
        let is_settled = |it: &Self, place| it.has_lease(place) && it.node(place).ownership.is_settled();
        self.until("the slot has moved", |it| owner(it).is_some() && hosts.iter().all(|at| is_settled(it, *at)));
        owner(self).expect("an authority")
    }

    /// Whether this host would flag a lock with a short TTL.
    fn flags(&self, place: HostIndex) -> bool {
        may_have_been_lost(self.store(place), self.key(), Some(1_000))
    }

    #[track_caller]
    fn assert_lock_survives_among(&mut self, hosts: &[HostIndex]) {
        let owner = self.until_owned_among(hosts);
        assert!(self.has(owner, b"first"));
        assert!(!self.flags(owner));
        self.run.assert_invariants_held();
    }

    #[track_caller]
    fn assert_second_winner_is_flagged_among(&mut self, hosts: &[HostIndex]) {
        let owner = self.until_owned_among(hosts);
        assert!(self.lock(owner, "second"));
        assert!(self.run.workload.records.last().expect("the call").is_unwitnessed);
        assert!(hosts.iter().all(|place| self.flags(*place)));
        assert!(self.run.chronicle.flags.has(self.slot(), self.run.now));
    }

    /// Flags the slot on one host, as if the others had missed the list.
    fn flag_only_on(&self, place: HostIndex) {
        let store = self.store(place);
        store.segment().annex().unwitnessed.add([self.slot()].into_iter(), REMEMBERED_MS, store.clock().now_ms());
    }

    fn keepers(&self) -> Vec<HostIndex> {
        check::keepers(&self.run, 0).map(|(place, _)| place).collect()
    }
}

fn all_but(group: &[HostIndex]) -> Vec<HostIndex> {
    (0..HOSTS).filter(|place| !group.contains(place)).collect()
}

#[test]
fn the_owner_its_partner_and_a_third_host_confirm_a_lock() {
    let (stage, hosts) = Stage::with_a_witnessed_lock();
    assert_eq!(hosts.map(|place| stage.has(place, b"first")), [true, true, true, false, false, false, false]);
}

#[test]
fn the_owner_and_its_partner_confirm_no_lock_alone() {
    let (mut stage, hosts) = Stage::of_seven(|_| {});
    assert!(!stage.locks_within(&hosts[..2]));
}

#[test]
fn without_the_partner_a_lock_needs_a_quorum() {
    for (others, is_granted) in [(2, false), (3, true)] {
        let (mut stage, hosts) = Stage::of_seven(|_| {});
        assert_eq!(stage.locks_within(&[&hosts[..1], &hosts[2..2 + others]].concat()), is_granted);
    }
}

/// A release makes no second holder. But if the next owner lacks it, nobody gets the free lock.
#[test]
fn of_five_hosts_the_owner_and_the_caller_confirm_no_release_alone() {
    let mut stage = Stage::of(5);
    let call_directly = |stage: &mut Stage, op| {
        stage.run.call_directly(1, 0, op);
        stage.result()
    };
    let swap = |expected, new| Op::Cas { expected, new, ttl_ms: None, kind: Some(Kind::Lock) };
    let holder = || Some(Bytes::from_static(b"first"));
    // This also opens the direct connection.
    assert_eq!(call_directly(&mut stage, swap(None, holder())), Ret::Done(true));
    stage.run.pass(SPREAD_MS);
    stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
    let is_released = call_directly(&mut stage, swap(holder(), None)) == Ret::Done(true);
    stage.play(Fault::KillHost, &[0, 1]);
    let owner = stage.until_owned_among(&[2, 3, 4]);
    assert_eq!(stage.lock(owner, "second"), is_released);
}

#[test]
fn a_lock_survives_on_the_partner_alone() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    let dead = [hosts[0], hosts[2], hosts[3]];
    stage.play(Fault::KillHost, &dead);
    stage.mend(&hosts[1..2], &hosts[3..]);
    stage.assert_lock_survives_among(&all_but(&dead));
}

#[test]
fn a_lock_survives_on_the_third_host_alone() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    stage.play(Fault::KillHost, &hosts[..2]);
    stage.mend(&hosts[2..3], &hosts[3..]);
    stage.assert_lock_survives_among(&hosts[2..]);
}

#[test]
fn a_takeover_that_hears_no_witness_flags_the_slot_and_counts_it_once() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    stage.cut(&hosts[..3], &hosts[3..], Traffic::All);
    stage.assert_second_winner_is_flagged_among(&hosts[3..]);
    let flagged = stage.store(hosts[3]).segment().annex().unwitnessed.slots().count();
    assert_eq!(stage.run.chronicle.flags.count(), flagged as u64);
}

#[test]
fn a_flag_reaches_a_later_host_outlasts_a_handover_and_ends() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    stage.play(Fault::KillHost, &hosts[..3]);
    stage.until_owned_among(&hosts[3..]);
    let flagged_at = stage.run.now;
    stage.bring_up(&[JOINER]);
    let listed = |place| Vec::from_iter(stage.store(place).segment().annex().unwitnessed.slots());
    assert_eq!(listed(JOINER), listed(hosts[3]));
    let mut staying = [&hosts[3..], &[JOINER]].concat();
    let owner = stage.until_owned_among(&staying);
    stage.play(Fault::Leave, &[owner]);
    staying.retain(|place| *place != owner);
    stage.assert_second_winner_is_flagged_among(&staying);
    stage.within(60_000, "the flag has ended", |it| !staying.iter().any(|place| it.flags(*place)));
    assert!((59_000..61_000).contains(&(stage.run.now - flagged_at)));
}

#[test]
fn the_owner_flags_the_answer_to_a_host_that_has_missed_the_list() {
    let mut stage = Stage::of(3);
    stage.flag_only_on(0);
    assert!(stage.lock(1, "second"));
    assert!(!stage.flags(1));
    assert!(stage.run.workload.records[0].degraded);
    stage.flag_only_on(1);
    let (store, call) = (stage.store(1), stage.run.workload.call(0));
    assert_eq!(Why::of_call(store.segment(), &call, false, store.clock().now_ms()).reason, Reason::Unwitnessed);
    stage.never_for(SPREAD_MS, "the lock is undone", |it| !it.has(0, b"second"));
}

#[test]
fn a_flag_moves_with_its_slot_to_a_host_that_has_missed_the_list() {
    let mut stage = Stage::of(3);
    stage.flag_only_on(0);
    stage.play(Fault::Leave, &[0]);
    stage.until("n1 has the slot", |it| it.holds(1));
    assert!(stage.flags(1));
}

/// The partner hands over its own slots, but not what it has witnessed.
#[test]
fn a_witness_that_has_left_is_not_heard() {
    let (mut stage, hosts) = Stage::of_seven(|_| {});
    let [owner, partner, third, ..] = hosts;
    stage.cut(&[owner, third], &hosts[3..], Traffic::Tcp);
    assert!(stage.lock(third, "first"));
    stage.play(Fault::Leave, &[partner]);
    stage.until("the partner has left", |it| !it.runs(partner));
    stage.play(Fault::KillHost, &[owner, third]);
    stage.assert_second_winner_is_flagged_among(&hosts[3..]);
}

#[test]
fn witnesses_that_leave_without_a_handover_are_not_heard() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    stage.run.world.config.leave_timeout_ms = 0;
    stage.play(Fault::Leave, &hosts[..3]);
    stage.assert_second_winner_is_flagged_among(&hosts[3..]);
}

/// The voter set that has confirmed the lock ends before any takeover has a quorum.
#[test]
fn a_slot_is_flagged_after_its_witnesses_are_forgotten() {
    let (mut stage, hosts) = Stage::with_a_witnessed_lock();
    stage.play(Fault::KillHost, &hosts[..4]);
    stage.until("the slot has a provisional owner", |it| hosts[4..].iter().any(|place| it.holds(*place)));
    stage.forget_missing(hosts[4]);
    stage.assert_second_winner_is_flagged_among(&hosts[4..]);
}

#[test]
fn a_slot_is_flagged_after_its_witnesses_have_come_back_empty() {
    for dead in [3, 4] {
        let (mut stage, hosts) = Stage::with_a_witnessed_lock();
        stage.play(Fault::KillHost, &hosts[..dead]);
        hosts[3..].iter().for_each(|place| stage.run.play(Fault::Break(hosts[0], *place)));
        stage.run.heal();
        stage.bring_up(&hosts[..dead]);
        stage.assert_second_winner_is_flagged_among(&hosts);
    }
}

#[test]
fn above_copy_all_max_a_takeover_that_hears_no_keeper_flags_the_slot() {
    let (mut stage, _) = Stage::of_seven(|run| run.world.config.copy_all_max = 4);
    let keepers = stage.keepers();
    assert_eq!(keepers.len(), 2);
    assert!(stage.locks_within(&keepers));
    stage.cut(&keepers, &all_but(&keepers), Traffic::All);
    stage.assert_second_winner_is_flagged_among(&all_but(&keepers));
}

/// The keepers return before the takeover, so it hears them. But a full memory has cost a tombstone meanwhile.
#[test]
fn a_slot_is_flagged_after_its_keepers_have_dropped_their_copies() {
    let (mut stage, hosts) = Stage::of_seven(|run| run.world.config.copy_all_max = 4);
    let keepers = stage.keepers();
    let others = all_but(&keepers);
    assert!(stage.locks_within(&keepers));
    stage.cut(&keepers, &others, Traffic::All);
    stage.until("the others miss the keepers", |it| others.iter().all(|at| it.view(*at).members.len() == others.len()));
    // A silent member holds the takeover up for a second.
    let scope = stage.node(others[0]).replicator.scope();
    let is_claimant = |place: &HostIndex| stage.run.hosts[*place].node_id == scope.keepers(stage.slot())[0];
    let (claimant, members): (Vec<HostIndex>, Vec<HostIndex>) = others.iter().copied().partition(is_claimant);
    stage.cut(&claimant, &members[..1], Traffic::Tcp);
    stage.run.pass(kv_node::gap::LEASES_APART_MS);
    stage.run.free_a_tombstone();
    stage.run.heal();
    stage.until("the keepers have dropped the lock", |it| keepers.iter().all(|place| it.state(*place).is_none()));
    assert!(!others.iter().any(|place| stage.holds(*place)));
    stage.until("all hosts serve", Stage::all_serve);
    stage.assert_second_winner_is_flagged_among(&hosts);
}

/// The keepers offer their copies when they return.
#[test]
fn a_delete_in_an_unwitnessed_slot_ends_a_key_that_the_owner_lacks() {
    let (mut stage, hosts) = Stage::of_seven(|run| run.world.config.copy_all_max = 4);
    let keepers = stage.keepers();
    let others = all_but(&keepers);
    assert!(stage.locks_within(&keepers));
    stage.cut(&keepers, &others, Traffic::All);
    let owner = stage.until_owned_among(&others);
    assert_eq!(stage.call(owner, Op::Del), Ret::Done(false));
    stage.heal();
    stage.run.pass(GOES_ON_MS);
    assert_eq!(hosts.map(|place| stage.has(place, b"first")), [false; HOSTS]);
}

/// The leaver is the quorum, and no replica. Its side would miss fewer hosts than a write should be on, and flag nothing.
#[test]
fn above_copy_all_max_too_few_replicas_confirm_no_lock_without_a_quorum() {
    let mut stage = Stage::empty(2);
    stage.run.world.config.copy_all_max = 1;
    stage.run.world.config.replicas = 2;
    stage.place_key(&[1]);
    stage.bring_up(&[0, 1]);
    stage.cut(&[0], &[1, 2], Traffic::Tcp);
    stage.play(Fault::Leave, &[0]);
    stage.play(Fault::Start, &[2]);
    stage.until("n2 is ready", |it| it.sees(1, 2) == Some(Phase::Ready));
    assert!(stage.is_authority(1));
    assert!(!stage.lock(1, "first"));
}

/// The call still waits for its second replica when that leaves the owner's view.
#[test]
fn above_copy_all_max_a_minority_confirms_no_lock_with_its_own_replicas() {
    for after_ms in (0..1_000).step_by(200) {
        let mut stage = Stage::empty(5);
        stage.run.world.config.copy_all_max = 1;
        stage.run.world.config.replicas = 2;
        stage.run.world.config.conditional_timeout_ms = 3_000;
        stage.bring_up(&[0, 1, 2, 3, 4]);
        stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
        stage.run.pass(after_ms);
        assert!(!stage.lock(1, "first"), "after {after_ms} ms");
    }
}

#[test]
fn the_loss_of_a_zone_flags_nothing() {
    for copy_all_max in [Config::default().copy_all_max, 4] {
        // Without zones, these hosts are all that have the lock.
        let (plain, mut hosts) = Stage::of_seven(|run| run.world.config.copy_all_max = copy_all_max);
        hosts.sort_by_key(|place| !plain.keepers().contains(place));
        drop(plain);
        let (mut stage, _) = Stage::of_seven(|run| {
            run.world.config.copy_all_max = copy_all_max;
            hosts.iter().zip("aaabbcc".chars()).for_each(|(place, zone)| run.hosts[*place].zone = zone.into());
        });
        assert!(stage.lock(hosts[1], "first"));
        stage.cut(&hosts[..3], &hosts[3..], Traffic::All);
        stage.play(Fault::KillHost, &hosts[..3]);
        stage.assert_lock_survives_among(&hosts[3..]);
        assert_eq!(stage.run.chronicle.flags.count(), 0);
    }
}
