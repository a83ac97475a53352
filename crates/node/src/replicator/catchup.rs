//! Detects missing batches, from gossiped positions and late acknowledgements, and restarts pulls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::NodeInfo;
use kv_net::dataplane::Peer;
use kv_net::wire::message::Response;
use kv_store::record::Stamp;
use tokio::time::Instant;

use super::{Replicator, Sender, Synced};

/// How long a sender's gossiped position may be ahead of its received batches before this host counts as behind.
const AHEAD_FOR: Duration = Duration::from_secs(1);

/// After this time it no longer waits for the sender's backlog, and pulls. The sender may be unable to dial it.
const PULL_AFTER: Duration = Duration::from_secs(5);

/// How long this host counts as behind after a sender has said so. A sender repeats that with each batch.
const BEHIND_FOR: Duration = Duration::from_millis(500);

/// How long a batch may wait for its acknowledgement before its receiver counts as behind.
const BEHIND_AFTER: Duration = Duration::from_secs(10);

impl Sender {
    /// Whether it has changes that this host should have got by now.
    pub(super) fn is_ahead(&self) -> bool {
        self.behind_at.is_some_and(|at| at.elapsed() < BEHIND_FOR)
            || self.ahead_since.is_some_and(|since| since.elapsed() >= AHEAD_FOR)
    }
}

impl Replicator {
    /// Serves [`kv_net::wire::message::Request::Behind`].
    pub fn note_behind(&self, peer: &Peer) -> Response {
        if let Some(sender) = self.inner.lock().senders.get_mut(&peer.node_id) {
            self.fall_behind(sender);
        }
        Response::Done
    }

    /// Sends this host's reads to the owners, because its copies of the keys of `sender` are old.
    pub(super) fn fall_behind(&self, sender: &mut Sender) {
        sender.behind_at = Some(Instant::now());
        self.peers.table().set_complete(false, self.peers.table().copies_dropped());
    }

    /// Number of the last batch. The node gossips it, at most once a second, so that receivers can detect missing
    /// batches.
    pub fn position(&self) -> u64 {
        self.inner.lock().position
    }

    /// Gossip reports that this generation of `node_id` has sent batches up to `position`. If that stays ahead of the
    /// received batches while the link is up, the batches do not get through, and this host pulls.
    pub fn heard_position(self: &Arc<Self>, node_id: &str, generation: u64, position: u64) {
        let mut inner = self.inner.lock();
        let Some(sender) = inner.sender(node_id, generation) else {
            return;
        };
        if position < sender.next || sender.pulling || !self.peers.is_up(node_id) {
            sender.ahead_since = None;
        } else if sender.ahead_since.get_or_insert_with(Instant::now).elapsed() >= PULL_AFTER {
            sender.ahead_since = None;
            // The pull brings states that are at least as new as `position`.
            sender.next = position + 1;
            tracing::debug!(peer = %node_id, position, "batches are missing");
            self.begin_pull(node_id, sender);
        }
    }

    /// Whether this generation of a member has sent a batch, and can still be reached.
    pub fn hears(&self, member: &NodeInfo) -> bool {
        let has_sent = self.inner.lock().sender(&member.node_id, member.generation).is_some();
        has_sent && self.peers.is_reachable(&member.node_id)
    }

    /// The stamp up to which this host has all writes of a member, except for those of its last tick. `None`: it lacks more.
    pub fn synced_until(&self, member: &NodeInfo) -> Option<Stamp> {
        (self.synced(member) == Synced::Yes).then_some(())?;
        let now = self.store.segment().time(self.store.clock());
        let answered_at = self.peers.answered_ago(&member.node_id).map(|ago| now.minus_ms(ago.as_millis() as u64));
        answered_at.max(self.inner.lock().senders.get(&member.node_id).map(|sender| sender.heard_at))
    }

    /// Whether a member may lack changes that were sent, or were to be sent, some time ago.
    pub fn is_any_peer_behind(&self) -> bool {
        if self.is_any_check_late() {
            return true;
        }
        let inner = self.inner.lock();
        let late = |at: Instant| at.elapsed() >= BEHIND_AFTER;
        inner.receivers.values().any(|receiver| !receiver.is_open() || receiver.lags_since().is_some_and(late))
    }

    /// Refuses pulls until [`Replicator::open`], because this host may have to drop its copies.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire) || self.peers.table().is_isolated()
    }

    /// Serves pulls again.
    pub fn open(&self) {
        self.closed.store(false, Ordering::Release);
    }

    /// Pulls from every sender again, after this host has dropped its copies.
    pub fn start_over(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        // The queued batches have the dropped copies. Only their names may stay.
        inner.receivers.values_mut().for_each(|receiver| receiver.interrupt());
        inner.senders.iter_mut().for_each(|(node_id, sender)| self.begin_pull(node_id, sender));
    }
}
