//! Decides whether the host of a direct caller may count for the quorum of its call. See `docs/design/direct.md`.

use std::time::Duration;

use kv_net::cluster::Phase;
use kv_net::dataplane::Peer;
use tokio::time::Instant;

use super::Replicator;

/// A caller has normally checked its reply after this time. If the slot moved earlier, the call would be undone.
const CHECKED_AFTER: Duration = Duration::from_millis(50);

/// For so long after a claim, nodes confirm all calls.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Witnesses {
    /// When a caller was last asked to be a witness.
    asked_at: Option<Instant>,
    paused_at: Option<Instant>,
}

impl Replicator {
    /// Whether the host of `caller` is to be the witness of a call that writes `len` bytes.
    pub fn choose_witness(&self, caller: &Peer, len: usize) -> bool {
        let (view, scope, mut witnesses) = (self.peers.view(), self.inner.lock().scope.clone(), self.witnesses.lock());
        let is_member = view
            .member(&caller.node_id)
            .is_some_and(|it| it.info.origin == caller.origin && it.phase == Phase::Ready && !it.is_me);
        let is_chosen = is_member
            && view.voters.any(|voter| voter == caller.node_id)
            && scope.copies_all()
            && !scope.is_large(len)
            && witnesses.paused_at.is_none_or(|at| at.elapsed() >= PAUSE);
        if is_chosen {
            witnesses.asked_at = Some(Instant::now());
        }
        is_chosen
    }

    /// Chooses no witness for a while. Returns whether the last one has had its time.
    pub fn pause_witnesses(&self) -> bool {
        let mut witnesses = self.witnesses.lock();
        witnesses.paused_at = Some(Instant::now());
        witnesses.asked_at.is_none_or(|at| at.elapsed() >= CHECKED_AFTER)
    }
}
