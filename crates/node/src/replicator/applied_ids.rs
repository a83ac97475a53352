//! Sends the recently applied request ids to a peer that has finished a pull or its backlog.
//!
//! A batch carries changes with the ids of the requests that made them, but a pull brings only copies. Without the ids,
//! the peer would report a request as not applied although its copy shows the effect. The ids follow all earlier
//! changes, so they never arrive before the state that shows their effect.

use std::sync::Arc;

use super::schedule::Part;
use super::{Receiver, Replicator};

/// Most ids sent for each stream. Fewer are in flight at a time, so older requests have been answered.
const IDS_PER_STREAM: u64 = 256;

/// Ids in one batch.
const IDS_PER_BATCH: usize = 8_192;

impl Receiver {
    fn is_due_for_ids(&self) -> bool {
        self.owed_applied_ids && self.is_current()
    }
}

impl Replicator {
    /// The ids to send after all changes up to now. `None`: no peer needs them, or an earlier pass is still running.
    pub(super) fn owed_applied_ids(&self) -> Option<Vec<(u64, u64)>> {
        let inner = self.inner.lock();
        let due = inner.all_drained && inner.receivers.values().any(Receiver::is_due_for_ids);
        drop(inner);
        let applied_ids = due.then(|| self.store.applied_lately(IDS_PER_STREAM)).flatten()?;
        Some(applied_ids.into_iter().flat_map(|(stream, ids)| ids.into_iter().map(move |id| (stream, id))).collect())
    }

    /// Sends the ids to the peers that have pulled. The caller must have read `applied_ids` before a pass that drained
    /// every change.
    pub(super) fn send_applied_ids(self: &Arc<Self>, applied_ids: Vec<(u64, u64)>) {
        let inner = &mut *self.inner.lock();
        for receiver in inner.receivers.values_mut().filter(|receiver| receiver.is_due_for_ids()) {
            receiver.owed_applied_ids = false;
            for applied in applied_ids.chunks(IDS_PER_BATCH) {
                inner.position += 1;
                let part = Part { position: inner.position, changes: Arc::default(), applied: applied.into() };
                self.schedule(receiver, part);
                self.post_waiting(receiver);
            }
        }
    }
}
