//! Combines waiting increments of one key into one frame.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kv_net::wire::message::Call;
use kv_store::store::Op;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::deadline::Deadline;
use super::{Done, Router};
use crate::caller::{Group, part_of};
use crate::task;

/// Most deltas in one frame.
const DELTAS_MAX: usize = 512;

struct Waiter {
    delta: i64,
    deadline: Deadline,
    done: Done,
}

/// For each group with a frame in flight: the increments that wait for the next frame.
#[derive(Default)]
pub(super) struct Combiner {
    waiting: Mutex<BTreeMap<Group, Vec<Waiter>>>,
}

impl Router {
    /// Sends a group's first increment at once. Increments that arrive before its reply are sent together afterwards.
    pub(super) fn submit_combined(self: &Arc<Self>, group: Group, call: Call, deadline: Instant, done: Done) {
        let deadline = self.deadline(&call, deadline);
        let Op::Incr { deltas, .. } = call.op else { return };
        let waiter = Waiter { delta: deltas[0], deadline, done };
        {
            let mut waiting = self.combine.waiting.lock();
            if let Some(queue) = waiting.get_mut(&group) {
                return queue.push(waiter);
            }
            waiting.insert(group.clone(), Vec::new());
        }
        let router = self.clone();
        self.open.fetch_add(1, Ordering::Relaxed);
        task::spawn(async move {
            let mut batch = vec![waiter];
            while !batch.is_empty() {
                router.decide_together(&group, batch).await;
                batch = router.next_batch(&group);
            }
            router.open.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// Takes as many waiters as fit in a frame. If there are none, removes the group.
    fn next_batch(&self, group: &Group) -> Vec<Waiter> {
        let mut waiting = self.combine.waiting.lock();
        let Some(queue) = waiting.get_mut(group) else { return Vec::new() };
        if queue.is_empty() {
            waiting.remove(group);
            return Vec::new();
        }
        let take = queue.len().min(DELTAS_MAX);
        queue.drain(..take).collect()
    }

    async fn decide_together(self: &Arc<Self>, group: &Group, batch: Vec<Waiter>) {
        let deltas: Vec<i64> = batch.iter().map(|waiter| waiter.delta).collect();
        // Use the latest deadline. A caller with an earlier one times out by itself and does not count the call again.
        let deadline = batch.iter().map(|waiter| self.end_of(waiter.deadline)).max().unwrap_or_else(Instant::now);

        let reply = self.decide(group.call(deltas), deadline).await;
        for (index, waiter) in batch.into_iter().enumerate() {
            (waiter.done)(part_of(&reply, index));
        }
    }
}
