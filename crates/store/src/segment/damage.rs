//! A segment whose content cannot be right: something in one of its PHP processes has written where it should not.
//!
//! The process that finds the damage marks the segment and unwinds out of the operation, which would otherwise have to
//! expect it at every step. From then on nothing of the segment is used: operations are refused, the node ends at once,
//! as if it had been killed (the other hosts have their copies), and the next start of the module makes a fresh
//! segment.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;

use super::Segment;
use super::table::NodeState;

/// The panic payload of [`Segment::damaged`].
pub struct Damaged;

/// Runs an operation on a segment. Errors: it has met damage.
pub fn guard<R>(operation: impl FnOnce() -> R) -> Result<R, Damaged> {
    catch_unwind(AssertUnwindSafe(operation)).map_err(|thrown| match thrown.downcast() {
        Ok(damaged) => *damaged,
        Err(panic) => resume_unwind(panic),
    })
}

impl Segment {
    /// Whether something was found that cannot be right.
    #[inline]
    pub fn is_damaged(&self) -> bool {
        self.header().damaged.load(Ordering::Relaxed) != 0
    }

    /// The description of the damage, for an operator.
    pub fn damage(&self) -> String {
        format!("the host's shared memory is damaged ({}): reload PHP", self.header().damage.get())
    }

    /// Marks the segment as damaged, because of `what`, and unwinds with [`Damaged`]; no panic hook is called.
    #[cold]
    pub fn damaged(&self, what: &str) -> ! {
        self.mark_damaged(what);
        resume_unwind(Box::new(Damaged))
    }

    /// Marks the segment as damaged, because of `what`.
    #[cold]
    pub(super) fn mark_damaged(&self, what: &str) {
        let (header, table) = (self.header(), self.table());
        if header.damaged.swap(1, Ordering::AcqRel) == 0 {
            header.damage.set(what);
            table.set_state(NodeState::Alone, &self.damage());
        }
        table.lease_until_ms.store(0, Ordering::Release);
    }
}
