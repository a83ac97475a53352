//! A model of counters with a base and a watermark, beside hosts of release 0.4.0. Start with `design`.
//!
//! It has no terms, resumptions or merges of snapshots. In the last two, release 0.4.0 tells new amounts from old ones by
//! the sequence of their share, and would take a whole summary for new.

mod design;
mod host;
mod released;
mod story;

use design::{CUT_OFF, LEASED};
use stateright::{Checker, Model};
use story::Event::{self, *};
use story::{Action, NEVER_TWICE, NOTHING_LOST, STAYS_DELETED, Story};

use crate::size::size;

const OLD: bool = true;
const NEW: bool = false;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Planted {
    CoveredSharesStay,
    /// A fold takes in the old part too, and so must give old hosts a new epoch.
    BaseTakesOldShares,
    LanesOutliveTheirEpoch,
    NoSeal,
    SummaryWithoutFold,
    /// A host that returns sends its summaries before it has merged those of the old hosts.
    NoPull,
    /// Beside its own incarnation, a tombstone lists only those with a share.
    TombstoneOmitsBases,
}

fn story(are_old: &[bool], events: &[Event]) -> Story {
    let (are_old, events) = (are_old.to_vec(), events.to_vec());
    Story { are_old, events, increments: 2, has_late_copy: true, is_wild: false, planted: None }
}

impl Story {
    /// Tries every order.
    fn holds(self) {
        self.checker().spawn_dfs().join().assert_properties();
    }

    fn breaks(self, planted: Planted, property: &'static str) {
        let story = Self { planted: Some(planted), ..self };
        let finish = stateright::HasDiscoveries::AnyOf([property].into());
        story.checker().finish_when(finish).spawn_bfs().join().assert_any_discovery(property);
    }
}

fn two_folds() -> Story {
    story(&[NEW, NEW], &[Seal(0, LEASED), Fold, Seal(1, CUT_OFF), Fold])
}

#[test]
fn folds_lose_nothing() {
    two_folds().holds();
    two_folds().breaks(Planted::CoveredSharesStay, NEVER_TWICE);
    two_folds().breaks(Planted::NoSeal, NOTHING_LOST);
}

#[test]
fn rival_folds_without_seals_count_nothing_twice() {
    let events = [Seal(0, LEASED), Fold, Restore(0), Seal(1, LEASED), Fold, Expire(1)];
    Story { is_wild: true, ..story(&[NEW, NEW], &events) }.holds();
}

#[test]
fn a_delete_ends_the_bases_of_all_incarnations() {
    let delete = story(&[NEW, NEW], &[Seal(0, LEASED), Fold, Delete(0)]);
    delete.clone().holds();
    delete.breaks(Planted::TombstoneOmitsBases, STAYS_DELETED);
}

/// web2 delivers its share, misses the reply, and stays cut off until web1 has upgraded and folded.
#[test]
fn an_old_host_rejoins_after_a_fold() {
    let rejoin = story(&[OLD, OLD], &[Cut(1), Upgrade(0), Seal(0, LEASED), Fold, Heal]);
    rejoin.clone().holds();
    rejoin.breaks(Planted::BaseTakesOldShares, NEVER_TWICE);
}

#[test]
fn an_upgrade_interrupts_an_old_fold() {
    story(&[OLD, OLD], &[BeginOldFold(0), Upgrade(1), Upgrade(0), Seal(1, LEASED), Fold]).holds();
}

#[test]
fn all_hosts_roll_back_fold_and_upgrade_again() {
    let events = [RollBack(1), RollBack(0), BeginOldFold(0), EndOldFold(0), Upgrade(0), Upgrade(1)];
    let back = story(&[NEW, NEW], &events);
    back.clone().holds();
    back.clone().breaks(Planted::SummaryWithoutFold, NOTHING_LOST);
    back.breaks(Planted::LanesOutliveTheirEpoch, NEVER_TWICE);
}

#[test]
fn a_new_host_that_returns_after_a_rollback_erases_nothing() {
    let back = Story { increments: 3, has_late_copy: false, ..story(&[NEW, NEW], &[Cut(1), RollBack(0), Heal]) };
    back.clone().holds();
    back.breaks(Planted::NoPull, NOTHING_LOST);
}

/// Plays one order of a story of four hosts. The seed chooses both.
fn play_at_random(seed: u64, is_wild: bool) {
    let mut word = seed;
    let mut below = |bound: usize| {
        word = word.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (word >> 33) as usize % bound
    };
    let are_old: Vec<bool> = (0..4).map(|_| below(4) < seed as usize % 5).collect();
    let mut events = Vec::new();
    while events.len() < 30 {
        let (at, lane) = (below(4), below(2));
        let choices: [&[Event]; 15] = [
            &[Upgrade(at)],
            &[Upgrade(0), Upgrade(1), Upgrade(2), Upgrade(3)],
            &[RollBack(at)],
            &[RollBack(0), RollBack(1), RollBack(2), RollBack(3)],
            &[Cut(at)],
            &[Heal],
            &[LoseLateCopy],
            &[LoseLateCopy, Seal(at, lane), Fold],
            &[Seal(at, lane)],
            &[Seal(at, lane), Fold],
            &[Fold],
            &[BeginOldFold(at)],
            &[BeginOldFold(at), EndOldFold(at)],
            if seed.is_multiple_of(3) { &[Delete(at)] } else { &[] },
            &[Expire(at), Restore(below(4))],
        ];
        events.extend(choices[below(choices.len())]);
    }
    let story = Story { increments: 30, is_wild, ..story(&are_old, &events) };
    let (mut world, properties) = (story.init_states().remove(0), story.properties());
    loop {
        let mut actions = Vec::new();
        story.actions(&world, &mut actions);
        let has_event = actions.first() == Some(&Action::NextEvent);
        if !has_event && !actions.iter().any(|it| matches!(it, Action::Count(..))) {
            return;
        }
        // The events must last about as long as the increments.
        let action = actions[if has_event && below(4) == 0 { 0 } else { below(actions.len()) }];
        world = story.next_state(&world, action).unwrap_or(world);
        for property in &properties {
            assert!((property.condition)(&story, &world), "seed {seed}: {}\n{story:?}\n{world:?}", property.name);
        }
    }
}

#[test]
fn long_stories_keep_all_properties() {
    (0..size(200, 20_000)).for_each(|seed| play_at_random(seed, false));
}

#[test]
fn wild_stories_count_nothing_twice() {
    (0..size(200, 20_000)).for_each(|seed| play_at_random(seed, true));
}
