//! Waits longer for a busy peer than for a silent one. See `docs/design/load.md`.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// After the least time, a wait looks so often whether it is in vain.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The length of a wait for other hosts.
#[derive(Clone, Copy)]
pub struct PeerWait {
    /// On an idle host, and for a silent peer.
    pub least: Duration,
    /// At the present load.
    pub most: Duration,
}

impl PeerWait {
    /// Waits for `work`, which has begun at `begun_at`. `None`: the time is up.
    pub async fn run<T>(
        self,
        begun_at: Instant,
        work: impl Future<Output = T>,
        is_in_vain: impl Fn() -> bool,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut waited = self.least.min(self.most);
        loop {
            let result = timeout_at(begun_at + waited, &mut work).await.ok();
            if result.is_some() || waited >= self.most || is_in_vain() {
                return result;
            }
            waited = self.most.min(waited + LOOK_EVERY);
        }
    }
}
