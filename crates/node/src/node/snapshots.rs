//! Writes snapshots at their interval, on a thread beside the node: a slow disk must not delay calls or the lease.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kv_store::snapshot::Snapshots;

use super::LogSink;

/// Time between two checks of whether the cluster wants a snapshot early.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause after each block. Without it, the scheduler would interrupt the thread while it holds a shard.
const PAUSE: Duration = Duration::from_micros(200);

/// The running thread.
pub(super) struct Writer {
    snapshots: Snapshots,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub(super) fn start(snapshots: Snapshots, log: LogSink) -> Self {
        let ((stop, stopped), own) = (mpsc::channel(), snapshots.clone());
        let thread = std::thread::Builder::new().name("ephpm_kv_save".to_owned()).spawn(move || {
            let _here = log.install();
            own.check_access();
            if own.config.snapshot_interval_s != 0 {
                write_periodically(&own, &stopped);
            }
        });
        let thread = thread.inspect_err(|error| tracing::error!(%error, "cannot start the thread for snapshots")).ok();
        Self { snapshots, stop, thread }
    }

    /// Cancels a snapshot in progress, and writes the last one at full speed.
    pub(super) fn finish(self) {
        drop(self.stop);
        let _ = self.thread.map(JoinHandle::join);
        self.snapshots.save(true, &mut || Ok(()));
    }
}

fn write_periodically(snapshots: &Snapshots, stopped: &Receiver<()>) {
    let sleep = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let (interval, in_cluster) =
        (Duration::from_secs(snapshots.config.snapshot_interval_s), snapshots.config.starts_cluster());
    let wanted = &snapshots.store.segment().annex().snapshot.wanted;
    let mut due = Instant::now() + interval / 2;
    while sleep(due.saturating_duration_since(Instant::now()).min(if in_cluster { LOOK_EVERY } else { interval })) {
        let begun = Instant::now();
        if wanted.swap(0, Ordering::Relaxed) == 0 && begun < due {
            continue;
        }
        // In a cluster, an unchanged snapshot still needs the new cluster time.
        if in_cluster || !snapshots.is_current() {
            snapshots.save(false, &mut || if sleep(PAUSE) { Ok(()) } else { Err(io::ErrorKind::Interrupted.into()) });
        }
        // The next snapshot must be on disk one interval after this one began. Writing takes at most half of the time.
        let took = begun.elapsed();
        due = begun + interval.saturating_sub(2 * took).max(2 * took);
    }
}
