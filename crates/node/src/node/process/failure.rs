//! Ends a node when one of its tasks panics.
//!
//! tokio catches the panic and runs the other tasks. Such a node would renew its lease and no longer do its work. All
//! tasks run on the node's thread, so a panic hook sees every one of them.

use std::cell::Cell;
use std::sync::Once;

use tokio::sync::oneshot;

thread_local! {
    static REPORT: Cell<Option<oneshot::Sender<String>>> = const { Cell::new(None) };
}

/// Installs the panic hook. Call it before the first node starts, while no other thread may fork.
pub fn watch_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // Gossip starts chitchat's task again, and logs why.
            let is_of_gossip = panic.location().is_some_and(|place| place.file().contains("/chitchat-"));
            match if is_of_gossip { None } else { REPORT.try_with(Cell::take).ok().flatten() } {
                Some(report) => _ = report.send(format!("a task of the node {panic}").replace('\n', " ")),
                None => print(panic),
            }
        }));
    });
}

/// Receives the description of the next panic of this thread.
pub fn next_panic() -> oneshot::Receiver<String> {
    let (report, reported) = oneshot::channel();
    REPORT.set(Some(report));
    reported
}
