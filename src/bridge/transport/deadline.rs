//! The deadline of a PHP thread's call. It moves when the timeout grows. See `docs/design/load.md`.

use std::time::{Duration, Instant};

use kv_net::dataplane::Patience;
use kv_net::wire::message::Call;
use kv_node::caller::{extra_time, note_late, timeout_ms, timeout_ms_of};

use super::combine::processors;
use crate::bridge::host::SegmentAccess;

/// A node answers this much before its caller gives up.
const NODE_MARGIN: Duration = Duration::from_millis(5);

/// The time of one call.
#[derive(Clone, Copy)]
pub(crate) struct Deadline<'a> {
    access: &'a SegmentAccess,
    pub(crate) begun: Instant,
    /// The timeout when the call began.
    first_ms: u64,
    /// The part of it that is kept for later steps.
    kept: Duration,
}

impl SegmentAccess {
    /// How long a plain call waits at the moment.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(timeout_ms(&self.config, &self.store))
    }

    /// The deadline of a plain call that begins now.
    pub(crate) fn deadline(&self) -> Deadline<'_> {
        self.deadline_after(timeout_ms(&self.config, &self.store))
    }

    /// The deadline of `call`, which begins now.
    pub(crate) fn deadline_of(&self, call: &Call) -> Deadline<'_> {
        self.deadline_after(timeout_ms_of(&self.config, &self.store, call))
    }

    fn deadline_after(&self, first_ms: u64) -> Deadline<'_> {
        Deadline { access: self, begun: Instant::now(), first_ms, kept: Duration::ZERO }
    }
}

impl Deadline<'_> {
    /// The deadline of a step that leaves `time` for the next.
    pub(crate) fn keeping(self, time: Duration) -> Self {
        Self { kept: self.kept + time, ..self }
    }

    /// The deadline of the node that decides the call.
    pub(crate) fn for_node(self) -> Self {
        self.keeping(NODE_MARGIN.min(Duration::from_millis(self.access.config.timeout_ms) / 2))
    }

    /// The time from the start of the call to this deadline.
    pub(crate) fn timeout(self) -> Duration {
        let extra = extra_time(&self.access.config, &self.access.store, self.first_ms);
        (Duration::from_millis(self.first_ms) + extra).saturating_sub(self.kept)
    }

    /// The time from now to this deadline.
    pub(crate) fn left(self) -> Duration {
        self.timeout().saturating_sub(self.begun.elapsed())
    }

    /// The deadline of a step that begins now, and may take `time` of this one.
    pub(crate) fn within(self, time: Duration) -> Self {
        self.keeping(self.left().saturating_sub(time))
    }
}

impl Patience for Deadline<'_> {
    fn deadline(self) -> Instant {
        self.begun + self.timeout()
    }

    fn note_late(self, late: Duration) {
        note_late(&self.access.store, late);
    }

    fn may_spin(self) -> bool {
        // With more callers, a spinning one would keep the others or the node from a processor.
        let has_processor = self.access.segment.calls().asking() as usize <= processors().div_ceil(2);
        has_processor && !self.access.segment.annex().delays.is_busy()
    }
}
