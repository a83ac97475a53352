//! Sends large values to the members that have become their replicas. See `docs/design/catching-up.md`.
//!
//! web4 joins, and replaces web3 as a replica of `page:home`. Only web4 gets the bytes. When it has them, web3 gets a
//! placeholder, and drops its own. The other replica gets nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_net::wire::message::{Finding, Request, Response};
use kv_store::record::{KeyBuf, KeyState};
use tokio::time::Instant;

use super::scope::Scope;
use super::{PAGE_TIMEOUT, PULL_RETRY, Replicator};
use crate::busy::until_free;
use crate::task;

/// So many values go through the steps together. Their keys fit in one request.
const PORTION: usize = 200;

/// How long the values wait for a new replica that is pulling. Its pull may bring them.
const PULL_WAIT_MAX: Duration = Duration::from_secs(30);

/// One change of the members.
struct Supply {
    replicator: Arc<Replicator>,
    before: Arc<Scope>,
    after: Arc<Scope>,
    begun: Instant,
}

impl Replicator {
    /// Starts sending this host's large values to the replicas that they have `after` a change, and had not `before`.
    pub(super) fn supply_new_replicas(self: &Arc<Self>, before: &Arc<Scope>, after: &Arc<Scope>) {
        // In a larger cluster a new replica pulls its slots, with their bytes.
        if !after.copies_all() || !self.peers.holds_any() {
            return;
        }
        let supply = Arc::new(Supply {
            replicator: self.clone(),
            before: before.clone(),
            after: after.clone(),
            begun: Instant::now(),
        });
        task::spawn(supply.start());
    }
}

impl Supply {
    /// Begins a walk for each member that is a new replica of some value. A silent one must not hold the others up.
    async fn start(self: Arc<Self>) {
        let mut started = BTreeSet::from([self.after.me.as_str()]);
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (values, next) =
                until_free(|| self.replicator.store.values(from, self.replicator.rules.small_value_max)).await;
            for node_id in values.iter().flat_map(|held| self.new_replicas(held.key.slot())) {
                if started.insert(node_id) {
                    task::spawn(self.clone().run(node_id.to_owned(), from));
                }
            }
            cursor = next;
            tokio::task::yield_now().await;
        }
    }

    async fn run(self: Arc<Self>, node_id: String, from: usize) {
        let mut cursor = Some(from);
        while let Some(from) = cursor {
            let (values, next) =
                until_free(|| self.replicator.store.values(from, self.replicator.rules.small_value_max)).await;
            let whole = values.into_iter().filter(|held| held.whole).map(|held| held.key);
            let keys: Vec<KeyBuf> =
                whole.filter(|key| self.new_replicas(key.slot()).contains(&node_id.as_str())).collect();
            for portion in keys.chunks(PORTION) {
                let lacking = self.lacking(&node_id, portion).await;
                self.replicator.send_keys_to(&node_id, lacking).await;
                if !self.is_acknowledged(&node_id).await {
                    return;
                }
                self.release_former_replicas(portion).await;
            }
            cursor = next;
            tokio::task::yield_now().await;
        }
    }

    /// A slot that is about to move is left to its next owner. If it stays after all, any replica may be new.
    fn new_replicas(&self, slot: u16) -> Vec<&str> {
        if !self.replicator.peers.table().holds(slot) {
            return Vec::new();
        }
        let [before, mut after] = [&self.before, &self.after].map(|scope| {
            let keepers = scope.keepers(slot);
            if keepers.first() == Some(&scope.me.as_str()) { keepers } else { Vec::new() }
        });
        after.retain(|node_id| !before.contains(node_id));
        after
    }

    /// Those of `keys` whose bytes the peer does not report. A member that returns has most of them.
    async fn lacking(&self, node_id: &str, keys: &[KeyBuf]) -> Vec<KeyBuf> {
        let Replicator { store, peers, .. } = &*self.replicator;
        let copy_of = |key: &KeyBuf| {
            let state = store.state_up_to(key.as_key(), 0).ok()??;
            Some(KeyState { key: key.clone(), state })
        };
        loop {
            let copies: Vec<KeyState> = keys.iter().filter_map(copy_of).collect();
            let check = Request::Check { copies: copies.clone(), is_late: false };
            let findings = match peers.ask(node_id, check, PAGE_TIMEOUT).await {
                Ok(Response::Checked(findings)) if !findings.is_empty() => findings,
                _ => return keys.to_vec(),
            };
            let is_pulling = findings.iter().all(|finding| *finding == Finding::AskOwner);
            if is_pulling && self.begun.elapsed() < PULL_WAIT_MAX {
                tokio::time::sleep(PULL_RETRY).await;
                continue;
            }
            let had = copies.iter().zip(findings).filter(|(_, finding)| *finding == Finding::Has);
            let had: BTreeSet<&KeyBuf> = had.map(|(copy, _)| &copy.key).collect();
            return keys.iter().filter(|key| !had.contains(key)).cloned().collect();
        }
    }

    /// Waits until the peer has all that was sent. `false`: it has left the view.
    async fn is_acknowledged(&self, node_id: &str) -> bool {
        let replicator = &self.replicator;
        let end = replicator.position();
        let has_acked = || replicator.inner.lock().receivers.get(node_id).is_some_and(|it| it.has_acked(None, end));
        replicator.await_acks(|| replicator.peers.view().has(node_id).then(has_acked)).await
    }

    /// Sends `keys` to the members that are no longer their replicas, which get placeholders.
    async fn release_former_replicas(&self, keys: &[KeyBuf]) {
        let mut by_member: BTreeMap<&str, Vec<KeyBuf>> = BTreeMap::new();
        for key in keys {
            let keepers = self.after.keepers(key.slot());
            let replicas = self.before.replicas(key.slot(), &self.before.me, &BTreeSet::new());
            for former in replicas.into_iter().filter(|it| !keepers.contains(it)) {
                by_member.entry(former).or_default().push(key.clone());
            }
        }
        for (node_id, keys) in by_member {
            self.replicator.send_keys_to(node_id, keys).await;
        }
    }
}
