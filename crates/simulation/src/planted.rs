//! The checks of a run's outcome find injected faults, without the help of the invariants.

use crate::faults::mixed::{Event, Features};
use crate::injection::Injection;
use crate::run::Run;

/// Within so many seeds a check must find a fault that is injected.
pub const SEEDS_TO_FIND: u64 = 300;

/// Only the events that give a fault its occasion, so that the search is short.
pub fn with_events(events: &[Event]) -> Features {
    Features { events: events.to_vec(), ..Features::default() }
}

/// Searches for a seed that passes without the fault, and has a violation with these `words` with it.
fn is_found(features: &Features, injection: Injection, words: &str) {
    let mut played = 0;
    for seed in 1..=SEEDS_TO_FIND {
        let play = |injection| Run::of(seed, features, injection, false).go().1;
        let verdict = play(injection);
        if let Some(found) = verdict.violations[verdict.broken..].iter().find(|it| it.contains(words))
            && play(Injection::Nothing).violations.is_empty()
        {
            return println!("{injection:?} is found with seed {seed}: {found}");
        }
        played += verdict.injected;
    }
    panic!("no check found {injection:?} in {SEEDS_TO_FIND} seeds; it changed {played} messages");
}

#[test]
fn a_dropped_share_is_found() {
    is_found(&with_events(&[Event::Cut]), Injection::DropShare, "are missing");
}

#[test]
fn a_share_counted_twice_is_found() {
    is_found(&with_events(&[Event::Cut]), Injection::RepeatShare, "counted twice");
}

#[test]
fn a_stale_copy_that_is_accepted_is_found() {
    is_found(&with_events(&[Event::Join]), Injection::StaleCopy, "(Value) is Bytes");
}

#[test]
fn a_delete_that_is_undone_is_found() {
    is_found(&with_events(&[Event::Join]), Injection::Resurrect, "(Retired) is Int");
}

#[test]
fn an_increment_that_slips_past_a_freeze_is_found() {
    is_found(&with_events(&[Event::Join, Event::Leave]), Injection::SlipPastFreeze, "are missing");
}

#[test]
fn a_session_lock_that_never_ends_is_found() {
    is_found(&with_events(&[Event::Join]), Injection::KeepLock, "session");
}

#[test]
fn a_value_that_vanishes_is_found() {
    is_found(&with_events(&[Event::KillHost]), Injection::DropKeysAtDeath, "has vanished");
}

#[test]
fn a_second_winner_after_a_death_is_found() {
    is_found(&with_events(&[Event::KillHost]), Injection::DropKeysAtDeath, "one of 2 winners");
}

#[test]
fn an_append_that_is_lost_after_a_death_is_found() {
    is_found(&with_events(&[Event::KillHost]), Injection::DropKeysAtDeath, "is there 0 times");
}

#[test]
fn a_key_that_returns_after_its_tombstone_is_found() {
    let features = Features { ends_tombstones: true, ..with_events(&[Event::Break]) };
    is_found(&features, Injection::OutliveTombstone, "is back after its delete");
}

#[test]
fn increments_that_are_dropped_and_reported_are_found() {
    is_found(&with_events(&[Event::KillHost]), Injection::DropAndReport, "were in doubt");
}

#[test]
fn a_degraded_increment_that_answers_one_is_found() {
    is_found(&with_events(&[Event::Cut]), Injection::AnswerOne, "has forgotten");
}

#[test]
fn a_fresh_read_that_is_stale_is_found() {
    is_found(&with_events(&[Event::Cut]), Injection::ReadStale, "a stale read");
}

#[test]
fn a_window_that_starts_again_under_a_new_owner_is_found() {
    is_found(&with_events(&[Event::Join, Event::KillHost]), Injection::RestartWindow, "is still in the window");
}

#[test]
fn visitors_that_a_partition_logs_out_are_found() {
    is_found(&with_events(&[Event::Cut]), Injection::LogOut, "Ok(None)");
}
