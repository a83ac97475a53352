//! Drops the bytes of large values of which this host is no replica any more.
//!
//! web1 sends web3 the placeholder of a value, because web2 is the replica now. But the bytes never reach web2, and
//! web1 dies. If web3 had only waited a while, it would have dropped the last copy. So it first asks web1 and web2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_net::wire::message::Finding;
use kv_store::record::{KeyBuf, KeyState};
use kv_store::store::Held;
use tokio::time::Instant;

use super::Replicator;
use crate::task;

/// The wait before the first question about a value. It doubles, because a replica may lack memory for long.
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Least time between two rounds of questions, so that one request does for many values.
const ROUND_EVERY: Duration = Duration::from_millis(100);

/// Most values in one request. With the longest keys, that is about the size of a batch.
const ASKED_MAX: usize = 256;

/// Most keys that wait for their bytes to be dropped. Further keys keep their bytes until they change.
const UNNEEDED_MAX: usize = 10_000;

struct Waiting {
    held: Held,
    since: Instant,
    wait: Duration,
}

/// The values whose bytes will be dropped.
#[derive(Default)]
pub(super) struct Unneeded {
    values: BTreeMap<KeyBuf, Waiting>,
    last_round: Option<Instant>,
}

impl Unneeded {
    /// Returns the values to ask about now, and begins their next wait.
    fn begin_round(&mut self) -> Vec<Held> {
        if self.values.is_empty() || self.last_round.is_some_and(|at| at.elapsed() < ROUND_EVERY) {
            return Vec::new();
        }
        let now = Instant::now();
        self.last_round = Some(now);
        let mut due = Vec::new();
        for waiting in self.values.values_mut().filter(|it| it.since + it.wait <= now) {
            waiting.since = now;
            waiting.wait = WAIT_MAX.min(2 * waiting.wait);
            due.push(waiting.held.clone());
        }
        due
    }

    /// Returns whether this version of the value was still waiting.
    fn remove(&mut self, held: &Held) -> bool {
        let is_waiting = self.values.get(&held.key).is_some_and(|it| it.held == *held);
        if is_waiting {
            self.values.remove(&held.key);
        }
        is_waiting
    }
}

impl Replicator {
    /// If the owner sent a placeholder of a value that is whole here, schedules the bytes to be dropped. Any other
    /// state cancels that.
    pub(super) fn note_unneeded(&self, copy: &KeyState) {
        let values = &mut self.inner.lock().unneeded.values;
        if !copy.state.is_placeholder() {
            values.remove(&copy.key);
        } else if values.len() < UNNEEDED_MAX
            && let Ok(Some(held @ Held { whole: true, .. })) = self.store.held(copy.key.as_key())
            && held.incarnation == copy.state.incarnation
        {
            values.insert(held.key.clone(), Waiting { held, since: Instant::now(), wait: WAIT_MIN });
        }
    }

    /// Keeps the bytes of `key`, because its new owner counts on them.
    pub(super) fn note_needed(&self, key: &KeyBuf) {
        self.inner.lock().unneeded.values.remove(key);
    }

    /// Starts a task that drops the bytes that are due, if their owner and its replicas have them.
    pub(super) fn drop_unneeded(self: &Arc<Self>) {
        let due = self.inner.lock().unneeded.begin_round();
        if due.is_empty() {
            return;
        }
        let replicator = self.clone();
        task::spawn(async move {
            for values in due.chunks(ASKED_MAX) {
                replicator.drop_confirmed(values).await;
            }
        });
    }

    async fn drop_confirmed(&self, values: &[Held]) {
        let view = self.peers.view();
        // A leaving host is no replica even if no member takes its place. It needs no memory either.
        if view.me().phase.leaves() {
            return;
        }
        let mut droppable = BTreeMap::new();
        let mut questions: BTreeMap<String, Vec<KeyState>> = BTreeMap::new();
        for held in values {
            if self.is_needed_or_gone(held) {
                self.inner.lock().unneeded.remove(held);
                continue;
            }
            let Some(keepers) = self.keepers_of(held) else { continue };
            // If the shard is busy, a later round asks.
            let Ok(Some(state)) = self.store.state_up_to(held.key.as_key(), 0) else { continue };
            let copy = KeyState { key: held.key.clone(), state };
            for node_id in keepers {
                questions.entry(node_id).or_default().push(copy.clone());
            }
            droppable.insert(copy.key, held);
        }
        for (node_id, copies) in questions {
            let findings = self.ask_about(Some(node_id), copies.clone()).await;
            let mut findings = findings.into_iter().flatten();
            for copy in copies {
                if findings.next() != Some(Finding::Has) {
                    droppable.remove(&copy.key);
                }
            }
        }
        // A host that has just said that it has the bytes may have died since.
        if self.peers.view().epoch != view.epoch {
            return;
        }
        for held in droppable.into_values() {
            let was_waiting = self.inner.lock().unneeded.remove(held);
            if was_waiting && !self.is_needed_or_gone(held) {
                self.store.drop_bytes(held);
            }
        }
    }

    /// Whether this host owns the key now, or no longer has these bytes.
    fn is_needed_or_gone(&self, held: &Held) -> bool {
        let key = held.key.as_key();
        let is_gone = self.store.held(key).is_ok_and(|now| now.as_ref() != Some(held));
        is_gone || self.peers.table().holds(key.slot())
    }

    /// The owner of a value and its replicas. `None`: it has no owner, or this host is a replica in its own view.
    fn keepers_of(&self, held: &Held) -> Option<Vec<String>> {
        let slot = held.key.slot();
        let owner = self.peers.owner_of(slot)?;
        let scope = self.scope();
        if scope.keeps(slot, &owner) {
            return None;
        }
        let replicas = scope.replicas(slot, &owner, &BTreeSet::new());
        Some(replicas.into_iter().map(str::to_owned).chain([owner]).collect())
    }
}
