//! Checks the invariants of `docs/design/ownership.md` after every step of a run.

mod copies;
mod folds;
mod keys;
mod slots;
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use super::exceptions::Exception;
use super::run::Run;

/// One rule of that page, in its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    OneOwner,
    TermsGrow,
    LeaseHasQuorum,
    OneVoterSet,
    HandoverIsComplete,
    DecidedStays,
    BytesExist,
    DeleteStays,
    NoCopyAhead,
    CountedOnce,
    CountsGrow,
    PendingUntilDelivered,
}

/// The first violation of each invariant, and the exceptions that have excused others.
#[derive(Clone, Debug, Default)]
pub struct Broken(pub BTreeMap<Invariant, String>, pub BTreeSet<Exception>);

impl Broken {
    fn note_unless(&mut self, exception: Option<Exception>, run: &Run, invariant: Invariant, what: impl Display) {
        match exception {
            Some(exception) => _ = self.1.insert(exception),
            None => self.note(run, invariant, what),
        }
    }

    fn note(&mut self, run: &Run, invariant: Invariant, what: impl Display) {
        self.0.entry(invariant).or_insert_with(|| format!("{invariant:?} at {}: {what}", run.now()));
    }
}

/// What the checks remember of earlier steps.
#[derive(Default)]
pub struct Watcher {
    pub slots: slots::Slots,
    pub copies: copies::Copies,
    pub keys: keys::Keys,
    pub broken: Broken,
}

impl Watcher {
    /// Checks the state at the end of a step.
    pub fn check(&mut self, run: &Run) {
        let moved = self.slots.check(run, &mut self.broken);
        let changes = self.copies.refresh(run);
        self.keys.check(run, &self.slots, &self.copies, &moved, &changes, &mut self.broken);
    }
}
