//! Each check finds a fault that is injected against its invariant.

use super::Invariant;
use crate::faults::mixed::{Event, Features};
use crate::injection::Injection;
use crate::planted::{SEEDS_TO_FIND, with_events};
use crate::run::Run;

fn is_found(invariant: Invariant, injection: Injection) {
    is_found_with(&with_events(&[Event::Join, Event::Cut]), invariant, injection);
}

fn is_found_with(features: &Features, invariant: Invariant, injection: Injection) {
    let breaks = |seed, injection| Run::of(seed, features, injection, false).breaks(invariant);
    let seed = (1..=SEEDS_TO_FIND).find(|seed| breaks(*seed, injection)).expect("a seed that shows the fault");
    println!("{invariant:?} finds {injection:?} with seed {seed}");
    assert!(!breaks(seed, Injection::Nothing), "seed {seed} without the fault");
}

#[test]
fn bytes_exist_although_a_host_has_died() {
    is_found_with(&with_events(&[Event::KillHost]), Invariant::BytesExist, Injection::DropBytesAtDeath);
}

#[test]
fn one_owner() {
    is_found(Invariant::OneOwner, Injection::KeepSlots);
}

#[test]
fn terms_grow() {
    is_found(Invariant::TermsGrow, Injection::ReuseTerm);
}

#[test]
fn lease_has_quorum() {
    is_found(Invariant::LeaseHasQuorum, Injection::RenewUnheard);
}

#[test]
fn one_voter_set() {
    is_found(Invariant::OneVoterSet, Injection::ForgetVoters);
}

#[test]
fn handover_is_complete() {
    is_found(Invariant::HandoverIsComplete, Injection::SkipCounters);
}

#[test]
fn decided_stays() {
    is_found_with(&with_events(&[Event::Leave]), Invariant::DecidedStays, Injection::SkipValues);
}

#[test]
fn bytes_exist() {
    is_found(Invariant::BytesExist, Injection::DropBytes);
}

#[test]
fn delete_stays() {
    is_found(Invariant::DeleteStays, Injection::RewindDelete);
}

#[test]
fn no_copy_ahead() {
    is_found(Invariant::NoCopyAhead, Injection::StaleCopy);
}

#[test]
fn counted_once() {
    is_found(Invariant::CountedOnce, Injection::RepeatShare);
}

#[test]
fn counts_grow() {
    is_found(Invariant::CountsGrow, Injection::RewindCounter);
}

#[test]
fn pending_until_delivered() {
    is_found(Invariant::PendingUntilDelivered, Injection::DropShare);
}
