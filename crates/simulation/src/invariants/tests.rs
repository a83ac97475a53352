//! Each check finds a fault that is injected against its invariant.

use super::super::injection::Injection;
use super::super::run::Run;
use super::super::{SEEDS_TO_FIND, run};
use super::Invariant;

fn is_found(invariant: Invariant, injection: Injection) {
    let breaks = |seed: &u64| Run::new(*seed, injection, false).breaks(invariant);
    let seed = (1..=SEEDS_TO_FIND).find(breaks).expect("a seed in which the check finds the fault");
    println!("{invariant:?} finds {injection:?} with seed {seed}");
    assert_eq!(run(seed, Injection::Nothing).violations, [""; 0], "seed {seed} without the fault");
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
    is_found(Invariant::DecidedStays, Injection::SkipValues);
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
