//! How a blocking caller waits for a reply.

use std::time::{Duration, Instant};

/// The caller's part of a blocking call. An [`Instant`] is a deadline that never moves.
pub trait Patience: Copy {
    /// When the caller gives up. It may move to a later time while the caller waits.
    fn deadline(self) -> Instant;

    /// The caller has woken without its reply, so `late` after the deadline.
    fn note_late(self, _late: Duration) {}

    /// Whether the caller may poll and yield before it sleeps.
    fn may_spin(self) -> bool {
        true
    }

    /// Whether the deadline has passed. It may move first, because this thread may have waited for a processor.
    fn has_ended(self) -> bool {
        let Some(late) = Instant::now().checked_duration_since(self.deadline()) else { return false };
        self.note_late(late);
        self.deadline() <= Instant::now()
    }
}

impl Patience for Instant {
    fn deadline(self) -> Instant {
        self
    }
}
