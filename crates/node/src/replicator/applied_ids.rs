//! Sends the recently applied request ids to a peer that has finished a pull or its backlog.
//!
//! A batch carries changes with the ids of the requests that made them, but a pull brings only copies. Without the ids,
//! the peer would report a request as not applied although its copy shows the effect. The ids follow all earlier
//! changes, so they never arrive before the state that shows their effect.

use std::sync::Arc;

use kv_net::wire::message::{AppliedIds, Batch};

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
    /// Notes that `node_id` has finished a pull and needs the applied request ids.
    pub(super) fn owe_applied_ids(&self, node_id: &str) {
        if let Some(receiver) = self.inner.lock().receivers.get_mut(node_id) {
            receiver.owed_applied_ids = true;
        }
    }

    /// The ids to send after all changes up to now. `None`: no peer needs them, or an earlier pass is still running.
    pub(super) fn owed_applied_ids(&self) -> Option<Vec<AppliedIds>> {
        let inner = self.inner.lock();
        let due = inner.all_drained && inner.receivers.values().any(Receiver::is_due_for_ids);
        drop(inner);
        let applied_ids = due.then(|| self.store.applied_lately(IDS_PER_STREAM)).flatten()?;
        Some(applied_ids.into_iter().map(|(stream, ids)| AppliedIds { stream, ids }).collect())
    }

    /// Sends the ids to the peers that have pulled. The caller must have read `applied_ids` before a pass that drained
    /// every change.
    pub(super) fn send_applied_ids(self: &Arc<Self>, applied_ids: Vec<AppliedIds>) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        for (node_id, receiver) in inner.receivers.iter_mut().filter(|(_, receiver)| receiver.is_due_for_ids()) {
            receiver.owed_applied_ids = false;
            for applied in in_batches(&applied_ids) {
                inner.position += 1;
                let (position, after) = (inner.position, receiver.last);
                let batch = Batch { position, after, copies: Vec::new(), applied };
                self.schedule(&inner.scope, receiver, node_id, batch);
                self.post_waiting(&inner.scope, receiver, node_id);
            }
        }
    }
}

fn in_batches(applied_ids: &[AppliedIds]) -> Vec<Vec<AppliedIds>> {
    let mut batches: Vec<Vec<AppliedIds>> = Vec::new();
    let mut ids = 0;
    for of_stream in applied_ids {
        ids += of_stream.ids.len();
        match batches.last_mut().filter(|_| ids <= IDS_PER_BATCH) {
            Some(batch) => batch.push(of_stream.clone()),
            None => {
                batches.push(vec![of_stream.clone()]);
                ids = of_stream.ids.len();
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_is_in_one_batch_and_no_batch_is_too_long() {
        let applied_ids: Vec<AppliedIds> =
            (0..1_000).map(|stream| AppliedIds { stream, ids: (0..stream % 257).collect() }).collect();
        let batches = in_batches(&applied_ids);
        assert!(batches.concat() == applied_ids);
        let ids = |batch: &Vec<AppliedIds>| batch.iter().map(|of_stream| of_stream.ids.len()).sum::<usize>();
        assert!(batches.iter().all(|batch| !batch.is_empty() && ids(batch) <= IDS_PER_BATCH));
        assert!(batches.len() <= 2 * 1_000 * 128 / IDS_PER_BATCH, "{}", batches.len());
        assert!(in_batches(&[]).is_empty());
    }
}
