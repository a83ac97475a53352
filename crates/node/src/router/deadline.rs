//! The deadline of a call in the node. It moves when the timeout grows, as that of the PHP thread does.

use std::time::Duration;

use kv_net::wire::message::Call;
use tokio::time::Instant;

use super::Router;
use crate::caller::{extra_time, least_timeout_ms_of, note_late, timeout_ms, timeout_ms_of};
use crate::peers::reply_by;

/// A deadline, with the timeout from which it was computed.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    first: Instant,
    timeout_ms: u64,
    /// The end of the least timeout, which the call has on an idle host.
    when_idle: Instant,
}

impl Router {
    /// How long a plain call waits at the moment.
    pub(super) fn call_timeout(&self) -> Duration {
        Duration::from_millis(timeout_ms(&self.config, &self.store))
    }

    /// How long the caller of `call` waits at the moment.
    pub(super) fn timeout_of(&self, call: &Call) -> Duration {
        Duration::from_millis(timeout_ms_of(&self.config, &self.store, call))
    }

    /// `first` must follow from the present timeout of `call`.
    pub(super) fn deadline(&self, call: &Call, first: Instant) -> Deadline {
        let least = Duration::from_millis(least_timeout_ms_of(&self.config, call));
        let when_idle = first.min(Instant::now() + least);
        Deadline { first, timeout_ms: timeout_ms_of(&self.config, &self.store, call), when_idle }
    }

    /// Where `deadline` lies now.
    pub(super) fn end_of(&self, deadline: Deadline) -> Instant {
        deadline.first + extra_time(&self.config, &self.store, deadline.timeout_ms)
    }

    /// Until when a call waits for its slot to get an owner. Only load makes a handover slow. After a death or without
    /// the lease, a longer wait would be in vain.
    pub(super) fn end_without_owner(&self, deadline: Deadline) -> Instant {
        let now_ms = self.store.now_ms();
        let delays = &self.store.annex().delays;
        let has_load = delays.is_busy() || delays.are_lasting(now_ms);
        if has_load && self.peers.table().holds_lease(now_ms) { self.end_of(deadline) } else { deadline.when_idle }
    }

    /// Waits for `reply`. `None`: the deadline has passed.
    pub(super) async fn in_time<F: Future + Unpin>(&self, deadline: Deadline, reply: &mut F) -> Option<F::Output> {
        loop {
            let end = self.end_of(deadline).max(Instant::now());
            if let Some(reply) = reply_by(end, &mut *reply).await {
                return Some(reply);
            }
            note_late(&self.store, end.elapsed());
            if self.end_of(deadline) <= Instant::now() {
                return None;
            }
        }
    }
}
