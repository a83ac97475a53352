//! Waits for a part of the store that a paused process holds.

use std::time::Duration;

use kv_store::error::Refusal;

/// Time between two attempts. An attempt blocks the node's thread while it waits for the lock.
pub const RETRY_EVERY: Duration = Duration::from_millis(100);

/// Repeats `step` until the store no longer refuses it. A node whose segment is damaged ends meanwhile.
pub async fn until_free<T>(step: impl Fn() -> Result<T, Refusal>) -> T {
    let mut is_logged = false;
    loop {
        match step() {
            Ok(result) => return result,
            Err(refusal) if !is_logged => tracing::warn!(%refusal, "waiting for the store"),
            Err(_) => {}
        }
        is_logged = true;
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// Runs a walk of the store to its end, and lets other tasks run in between. `step` maps a cursor to the next.
pub async fn each_page(step: impl Fn(u64) -> Result<Option<u64>, Refusal>) {
    let mut page = Some(0);
    while let Some(from) = page {
        page = until_free(|| step(from)).await;
        tokio::task::yield_now().await;
    }
}
