//! Starts the node's tasks.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Like `tokio::spawn`, which would be compiled anew for each type of future: a sixth of this crate's code.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}
