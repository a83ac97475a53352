//! A change of owners moves only the states that differ, and leaves the survivors their leases.

use super::stage::{Stage, Traffic, is_placed};
use super::*;

/// Keys of the cluster, beside that of the stage.
const KEYS: usize = 1_500;

fn key(name: &str) -> Key<'_> {
    Key { namespace: b"", name: name.as_bytes() }
}

fn names() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("item:{number}"))
}

/// A hash tag whose slot `suits`.
fn tag_of(suits: impl Fn(u16) -> bool) -> String {
    let mut tags = (0..).map(|number| format!("{{{number}}}"));
    tags.find(|tag| suits(placement::slot(tag.as_bytes()))).expect("a tag of such a slot")
}

impl Stage {
    fn with_room(hosts: usize) -> Self {
        let mut stage = Self::empty(hosts);
        stage.run.memory = 16 << 20;
        stage.bring_up(&Vec::from_iter(0..hosts));
        stage
    }

    /// Three hosts with counters, values and tombstones.
    fn filled() -> Self {
        let mut stage = Self::with_room(3);
        for (number, name) in names().enumerate() {
            let (store, role) = stage.owner_of(&name);
            store.incr(key(&name), 1, None, role).expect("room");
            match number % 3 {
                0 => store.set(key(&name), b"text", Some(600_000), role).expect("room"),
                1 => _ = store.execute(key(&name), &Op::Del, role),
                _ => {}
            }
        }
        stage.until_all_follow();
        stage
    }

    fn owner_of(&self, name: &str) -> (&Store, WriteRole) {
        let as_owner = |place| {
            let term = self.table(place).own_term(placement::slot(name.as_bytes()))?;
            Some((self.store(place), WriteRole::Owner { term }))
        };
        self.run.running().find_map(|(host, ..)| as_owner(host.place)).expect("an owner")
    }

    /// Waits until every host has every key in the term of its owner.
    #[track_caller]
    fn until_all_follow(&mut self) {
        let follows = |it: &Self, place: HostIndex| {
            let ownership = &it.node(place).ownership;
            let has_term = |name: String| {
                let state = it.store(place).state(key(&name)).expect("a free shard");
                state.is_some_and(|state| state.term == it.table(place).term(placement::slot(name.as_bytes())))
            };
            ownership.is_settled() && !ownership.is_resending() && names().all(has_term)
        };
        self.until("all copies follow", |it| it.run.running().all(|(host, ..)| follows(it, host.place)));
    }

    /// The states that hosts send each other during `change`, and until all copies follow their owners.
    #[track_caller]
    fn states_moved_by(&mut self, change: impl FnOnce(&mut Self)) -> usize {
        self.run.world.network.lock().states = Some(0);
        change(self);
        self.until_all_follow();
        self.run.assert_invariants_held();
        self.run.world.network.lock().states.take().expect("a count")
    }

    #[track_caller]
    fn until_n1_takes_over_with_its_lease(&mut self) {
        self.until("n1 has the slot", |it| it.holds(1) || !it.has_lease(1));
        assert!(self.is_authority(1), "n1 has lost its lease");
    }

    fn kill_n0(&mut self) {
        self.play(Fault::KillHost, &[0]);
        self.until_n1_takes_over_with_its_lease();
    }
}

#[test]
fn a_takeover_among_equal_copies_moves_no_state() {
    assert_eq!(Stage::filled().states_moved_by(Stage::kill_n0), 0);
}

#[test]
fn a_write_that_one_survivor_has_missed_moves_nearly_alone() {
    for (behind, ahead) in [(1, 2), (2, 1)] {
        let mut stage = Stage::filled();
        stage.count(0, 1);
        stage.until_all_have("1");
        stage.hold_back(0, behind);
        stage.count(0, 1);
        stage.until("one survivor has the increment", |it| it.has(ahead, b"2"));
        let moved = stage.states_moved_by(|it| {
            it.kill_n0();
            assert!(it.has(1, b"2"));
            it.within(200, "n2 has it too", |it| it.has(2, b"2"));
        });
        assert!((1..10).contains(&moved), "{moved} states");
    }
}

#[test]
fn a_takeover_finds_a_copy_that_has_changed_after_the_survey() {
    let mut stage = Stage::of(3);
    stage.set(0, b"red");
    stage.until_all_have("red");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.set(0, b"blue");
    let late = KeyState { key: stage.run.workload.keys[0].key.clone(), state: stage.state(0).expect("a value") };
    stage.until("n0 is out of both views", |it| it.sees(1, 0).or(it.sees(2, 0)).is_none());
    stage.never_for(200, "n1 has the slot", |it| it.holds(1));
    // A thread stores the reply to its direct call only now.
    stage.store(2).apply_copy(&late, true);
    stage.until_n1_takes_over_with_its_lease();
    assert!(stage.has(1, b"blue"));
}

/// n1 has the first 5, n2 the 6, and n3 the second 5.
#[test]
fn a_takeover_finds_a_decrement_that_restores_the_claimants_value() {
    let mut stage = Stage::empty(4);
    stage.bring_up(&[0, 1, 2, 3]);
    // The invariants allow no decrement of the stage's key.
    let name = tag_of(|slot| slot == stage.slot());
    let has = |it: &Stage, place: HostIndex, value: &str| {
        let state = it.store(place).state(key(&name)).expect("a free shard");
        state.as_ref().and_then(kv_store::store::text_of).is_some_and(|text| text == value.as_bytes())
    };
    for (first, by, value) in [(1, 5, "5"), (2, 1, "6"), (3, -1, "5")] {
        let (store, role) = stage.owner_of(&name);
        store.incr(key(&name), by, None, role).expect("room");
        stage.until("the connected hosts have the value", |it| (first..4).all(|place| has(it, place, value)));
        stage.hold_back(0, first);
    }
    stage.play(Fault::KillHost, &[0]);
    stage.until("n1 has the slot", |it| it.holds(1));
    assert!(has(&stage, 1, "5"), "the decrement is lost");
}

#[test]
fn a_joining_host_gets_each_state_once_and_sends_none_back() {
    assert_eq!(Stage::filled().states_moved_by(|it| it.bring_up(&[3])), KEYS);
}

#[test]
fn a_leave_moves_no_state() {
    let moved = Stage::filled().states_moved_by(|it| {
        it.play(Fault::Leave, &[0]);
        it.until("n0 has ended", |it| !it.runs(0));
    });
    assert_eq!(moved, 0);
}

#[test]
fn a_takeover_that_outlasts_the_fences_keeps_the_lease() {
    const VALUES: u64 = 10_000;
    const FENCE_MS: u64 = 3_000;
    let mut stage = Stage::with_room(3);
    let tag = tag_of(|slot| slot == stage.slot());
    stage.hold_back(0, 1);
    let (store, role) = stage.owner_of(&tag);
    for number in 0..VALUES {
        store.set(key(&format!("{tag}{number:0500}")), b"text", None, role).expect("room");
    }
    stage.until("n2 has the values", |it| it.store(2).stats().entries == VALUES);
    stage.play(Fault::KillHost, &[0]);
    stage.run.world.network.lock().slow(2, 1, (150, 150));
    stage.until("n1 claims", |it| it.node(1).ownership.is_claiming());
    stage.never_for(FENCE_MS, "n1 has the slot", |it| it.holds(1));
    stage.until_n1_takes_over_with_its_lease();
    assert_eq!(stage.store(1).stats().entries, VALUES);
}

#[test]
fn an_owner_that_returns_during_a_takeover_does_not_wait_for_the_fences() {
    let mut stage = Stage::of(4);
    stage.cut(&[0], &[1, 2, 3], Traffic::All);
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        stage.run.world.network.lock().slow(from, to, (100, 100));
    }
    stage.until("n0 is out of the view", |it| it.sees(1, 0).is_none());
    stage.run.pass(1_200);
    stage.until("n1 claims", |it| it.node(1).ownership.is_claiming());
    stage.run.pass(200);
    stage.mend(&[0], &[1, 2, 3]);
    stage.within(2_000, "n0 has the lease", |it| it.has_lease(0));
}

/// n1 sends n2 no claim while it pulls the keys of n2. A takeover without n2 would be provisional.
#[test]
fn a_claimant_with_the_lease_waits_for_a_late_member_of_its_quorum() {
    const VALUES: u64 = 10_000;
    let mut stage = Stage::with_room(3);
    let tag = tag_of(|slot| is_placed(slot, &[2]));
    let (store, role) = stage.owner_of(&tag);
    for number in 0..VALUES {
        store.set(key(&format!("{tag}{number:0500}")), b"text", None, role).expect("room");
    }
    stage.until("n1 has the values", |it| it.store(1).stats().entries == VALUES);
    stage.play(Fault::KillHost, &[0]);
    stage.until("n0 is out of the view", |it| it.sees(1, 0).is_none());
    stage.never_for(800, "n1 has the slot", |it| it.holds(1));
    // The pull begins shortly before the first claim, and takes over 3 s.
    stage.run.world.network.lock().slow(2, 1, (150, 150));
    (0..VALUES).for_each(|number| assert!(stage.store(1).drop_copy(key(&format!("{tag}{number:0500}")))));
    stage.run.hosts[1].process.as_ref().expect("a node").enter(|node| node.replicator.start_over());
    stage.never_for(2_500, "n1 has the slot, or no lease", |it| it.holds(1) || !it.has_lease(1));
    stage.until_n1_takes_over_with_its_lease();
}

#[test]
fn slots_that_were_released_to_a_claimant_get_an_owner_when_it_is_ejected() {
    let mut stage = Stage::empty(3);
    stage.place_key(&[3, 4, 0]);
    stage.bring_up(&[0, 1, 2]);
    (0..3).for_each(|owner| stage.run.world.network.lock().slow(owner, 3, (20, 20)));
    stage.play(Fault::Start, &[3]);
    stage.until("n0 has released the slot", |it| !it.holds(0));
    stage.cut(&[3], &[0, 1, 2], Traffic::Tcp);
    stage.play(Fault::Start, &[4]);
    stage.until("n4 may own slots", |it| it.sees(4, 4) == Some(Phase::Ready));
    stage.cut(&[3], &[4], Traffic::Tcp);
    stage.until("n4 has the slot", |it| it.is_authority(4) || it.holds(3));
    assert!(stage.is_authority(4));
    stage.heal();
}

#[test]
fn a_new_owner_fetches_a_large_value_that_only_a_client_has() {
    let mut stage = Stage::empty(3);
    stage.run.hosts[3].client = true;
    stage.run.world.config.replicas = 0;
    stage.bring_up(&[0, 1, 2, 3]);
    stage.set(0, LARGE);
    stage.until("n1 has a placeholder", |it| it.has_placeholder(1));
    let state = stage.state(0).expect("the value");
    stage.play(Fault::KillHost, &[0]);
    stage.store(3).apply_copy(&kv_store::record::KeyState { key: KeyBuf::new(stage.key()), state }, true);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.within(1_000, "n1 has the value", |it| it.has(1, LARGE));
}

/// The takeover undoes the delete, which has freed the only bytes. The value before them must not come back.
#[test]
fn a_large_value_that_a_cut_off_owner_has_deleted_stays_deleted() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.replicas = 0;
    stage.bring_up(&[0, 1, 2]);
    stage.set(0, b"old");
    stage.until_all_have("old");
    stage.set(0, LARGE);
    stage.until("the others have placeholders", |it| it.has_placeholder(1) && it.has_placeholder(2));
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.call(0, Op::Del);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.run.heal();
    stage.until("the value is given up", |it| !it.has_placeholder(1));
    assert!(stage.state(1).is_some_and(|state| state.is_tombstone()));
}
