//! A node that waits for the next PHP process, when its last one has ended.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_store::segment::{Segment, init};
use tokio::sync::Notify;

/// Makes sure that a kill of the node loses nothing. Returns whether the node has a reason to stay.
pub type Secure = Box<dyn Fn() -> Pin<Box<dyn Future<Output = bool>>>>;

/// How a node waits.
pub struct Idle {
    pub timeout: Duration,
    /// Notified when a process gets the segment.
    pub attached: Arc<Notify>,
    /// Runs first. The last process waits for it, because a container ends with its first process.
    pub secure: Secure,
}

impl Idle {
    /// Waits for a process to attach to a segment whose lifeline has hung up. `false`: none has come in time.
    pub async fn wait(&self, segment: &Segment) -> bool {
        let stays_idle = async {
            if !(self.secure)().await {
                return;
            }
            segment.annex().is_idle.store(segment.descriptors().is_hung_up().into(), Ordering::Release);
            tokio::time::sleep(self.timeout).await;
            // No script is left to reap this node. If it stays for the next one, zombies cannot pile up.
            while segment.annex().script_node.is_set() && init::leaves_zombies() {
                tokio::time::sleep(self.timeout).await;
            }
        };
        tokio::select! {
            biased;
            () = self.attached.notified() => true,
            () = stays_idle => !segment.descriptors().is_hung_up(),
        }
    }
}
