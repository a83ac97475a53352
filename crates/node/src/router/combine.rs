//! Combines waiting increments of one key into one frame.
//!
//! That also keeps them in order, and makes one stall of their owner one timeout. See `docs/design/calls.md`.

use std::sync::Arc;
use std::time::Duration;

use kv_net::wire::message::Call;
use kv_store::record::Stamp;
use kv_store::store::{Op, Ttl};
use tokio::time::Instant;

use super::{Done, Router};
use crate::caller::{Group, is_overtaken, part_of};
use crate::task;
use crate::wait::Urgency;

/// Most deltas in one frame.
const DELTAS_MAX: usize = 512;

struct Waiter {
    call: Call,
    /// It has followed from `timeout`, and moves when the timeout grows.
    deadline: Instant,
    timeout: Duration,
    done: Done,
}

/// A group with a frame in flight.
#[derive(Default)]
pub(super) struct Queue {
    /// The increments that wait for the next frame.
    waiters: Vec<Waiter>,
    /// When this host has last set or deleted the key. The owner's answer does not show who has written it.
    ended_at: Stamp,
}

impl Router {
    /// Notes that `call` ends the counter of the increments that were made before it.
    pub(super) fn note_end(&self, call: &Call) {
        for (group, queue) in self.groups.lock().iter_mut() {
            if group.key == call.key {
                queue.ended_at = queue.ended_at.max(call.made_at);
            }
        }
    }

    /// Whether a later call has ended the counter of this increment.
    pub(super) fn has_later_end(&self, call: &Call) -> bool {
        self.groups.lock().iter().any(|(group, queue)| queue.ended_at > call.made_at && group.key == call.key)
    }

    /// Sends a group's first increment at once. Increments that arrive before its reply are sent together afterwards.
    pub(super) fn submit_combined(self: &Arc<Self>, group: Group, call: Call, deadline: Instant, done: Done) {
        let waiter = Waiter { call, deadline, timeout: self.call_timeout(), done };
        let mut groups = self.groups.lock();
        if let Some(queue) = groups.get_mut(&group) {
            return queue.waiters.push(waiter);
        }
        groups.insert(group.clone(), Queue::default());
        drop(groups);
        let router = self.clone();
        let open = self.open.clone();
        task::spawn(async move {
            let mut batch = vec![waiter];
            while !batch.is_empty() {
                router.decide_together(batch).await;
                batch = router.next_batch(&group);
            }
            drop(open);
        });
    }

    /// Takes as many waiters as fit in a frame. If there are none, removes the group.
    fn next_batch(&self, group: &Group) -> Vec<Waiter> {
        let mut groups = self.groups.lock();
        let Some(Queue { waiters: queue, .. }) = groups.get_mut(group) else { return Vec::new() };
        let batch: Vec<_> = queue.drain(..queue.len().min(DELTAS_MAX)).collect();
        if batch.is_empty() {
            groups.remove(group);
        }
        batch
    }

    async fn decide_together(self: &Arc<Self>, mut batch: Vec<Waiter>) {
        let key = batch[0].call.key.as_key();
        // The first increment gives a counter its TTL. Later ones add up in any order.
        if self.store.is_buffered(key) && self.store.ttl(key) == Ok(Ttl::NoKey) {
            self.await_buffered(Some(key)).await;
        }
        // Each of these counts only if no later call of its thread has ended the counter.
        for waiter in batch.extract_if(.., |waiter| is_overtaken(&self.store, &waiter.call)) {
            (waiter.done)(self.answer_overtaken(&waiter.call));
        }
        let Some(mut call) = batch.first().map(|waiter| waiter.call.clone()) else { return };
        if let Op::Incr { deltas, .. } = &mut call.op {
            deltas.extend(batch[1..].iter().flat_map(|waiter| waiter.call.op.deltas()));
        }
        // Use the latest deadline. A caller with an earlier one times out by itself and does not count the call again.
        let end_of = |waiter: &Waiter| self.peers.waits().moved(Urgency::Plain, waiter.deadline, waiter.timeout);
        let deadline = batch.iter().map(end_of).max().unwrap_or_else(Instant::now);

        let reply = self.decide_as(&mut None, &call, deadline).await;
        for (index, waiter) in batch.into_iter().enumerate() {
            (waiter.done)(part_of(&reply, index));
        }
    }
}
