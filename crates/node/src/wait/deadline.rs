//! Carries a wait out. A peak can begin while a call waits, so its end is computed anew at each look.

use std::time::Duration;

use kv_net::dataplane::Patience;
use tokio::time::{Instant, timeout_at};

use super::{Pings, Urgency, Wait, Waits, note_late, processors};

/// After its least time, a wait looks so often whether it is in vain.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A node answers this much before its caller gives up.
pub const NODE_MARGIN: Duration = Duration::from_millis(5);

/// The end of one call, in a PHP thread or in the node. It moves when the timeout grows.
#[derive(Clone, Copy)]
pub struct Deadline<'a> {
    waits: Waits<'a>,
    urgency: Urgency,
    /// When the call began.
    pub begun: Instant,
    /// The timeout at that time, and the end that has followed from it.
    first_timeout: Duration,
    first_end: Instant,
}

impl<'a> Waits<'a> {
    /// The deadline of a call that begins now.
    pub fn deadline(self, urgency: Urgency) -> Deadline<'a> {
        let begun = Instant::now();
        let first_timeout = self.of(Wait::Reply(urgency));
        Deadline { waits: self, urgency, begun, first_timeout, first_end: begun + first_timeout }
    }

    /// Where an `end` lies now that has followed from an earlier `timeout`. It moves only if the timeout has grown.
    pub fn moved(self, urgency: Urgency, end: Instant, timeout: Duration) -> Instant {
        end + self.of(Wait::Reply(urgency)).saturating_sub(timeout)
    }

    /// Waits for `work`, which has `begun` earlier, for as long as the `pings` allow. `None`: the time is up.
    pub async fn run<T>(
        self,
        wait: Wait,
        begun: Instant,
        work: impl Future<Output = T>,
        pings: impl Fn() -> Pings,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut waited = self.allowed(wait, Pings::Unanswered);
        // The caller's deadline does not fall when the load does.
        let first = self.of(wait);
        loop {
            if let Ok(result) = timeout_at(begun + waited, &mut work).await {
                return Some(result);
            }
            let left = self.of(wait).max(first).saturating_sub(waited);
            if left.is_zero() || pings() == Pings::Unanswered {
                return None;
            }
            waited += left.min(LOOK_EVERY);
        }
    }
}

impl Deadline<'_> {
    /// Where the deadline lies now.
    pub fn end(self) -> Instant {
        self.waits.moved(self.urgency, self.first_end, self.first_timeout)
    }

    /// Until when the call waits for its slot to get an owner.
    pub fn end_without_owner(self) -> Instant {
        self.begun + self.timeout().min(self.waits.of(Wait::Owner(self.urgency)))
    }

    /// The time from the start of the call to this deadline.
    pub fn timeout(self) -> Duration {
        self.end() - self.begun
    }

    /// The time from now to this deadline.
    pub fn left(self) -> Duration {
        self.end() - Instant::now()
    }

    /// The same deadline, with the `end` that another thread has computed from the present timeout.
    pub fn until(self, end: Instant) -> Self {
        Self { first_end: end, ..self }
    }

    /// The deadline of a step that leaves `time` for the next.
    pub fn keeping(self, time: Duration) -> Self {
        self.until(self.first_end - time)
    }

    /// The deadline of the node that decides a PHP thread's call.
    pub fn for_node(self) -> Self {
        self.keeping(NODE_MARGIN.min(Duration::from_millis(self.waits.0.timeout_ms) / 2))
    }

    /// The deadline of a step that begins now, and may take `time` of this one.
    pub fn within(self, time: Duration) -> Self {
        self.keeping(self.left().saturating_sub(time))
    }
}

impl Patience for Deadline<'_> {
    fn deadline(self) -> std::time::Instant {
        self.end().into_std()
    }

    fn note_late(self, late: Duration) {
        note_late(self.waits.1, late);
    }

    fn may_spin(self) -> bool {
        let store = self.waits.1;
        // With more callers, a spinning one would keep the others or the node from a processor.
        let has_processor = store.segment().calls().asking() as usize <= processors().div_ceil(2);
        has_processor && !store.annex().delays.is_busy()
    }
}
