//! Writes snapshots at their interval, on a thread beside the node: a slow disk must not delay calls or the lease.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::position::WakeState;
use kv_store::snapshot::Snapshots;
use tokio::sync::oneshot;

use super::log::LogSink;

/// Time between two checks of whether the cluster or an operator wants a snapshot early.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause after each block. Without it, the scheduler would interrupt the thread while it holds a shard.
const PAUSE: Duration = Duration::from_micros(200);
/// Snapshots on request take at most one part in so many of the time. A server may replace its only worker often.
const REQUESTED_SHARE: u32 = 10;

/// The running thread.
pub struct Writer {
    snapshots: Snapshots,
    requests: Requests,
    thread: Option<JoinHandle<()>>,
    /// The config hash that the segment wanted at the start.
    wanted_hash: u64,
}

/// Asks the thread for a snapshot. The thread ends when all of these are dropped.
#[derive(Clone)]
pub struct Requests(Sender<oneshot::Sender<()>>);

impl Requests {
    /// Returns when the file has all changes, or at once if the last request was only a moment ago.
    pub async fn save(writer: Option<Self>) {
        let Some(Self(requests)) = writer else { return };
        let (done, saved) = oneshot::channel();
        let _ = requests.send(done);
        let _ = saved.await;
    }
}

impl Writer {
    pub fn start(snapshots: Snapshots, log: LogSink) -> Self {
        let (requests, requested) = mpsc::channel();
        let own = snapshots.clone();
        let thread = std::thread::Builder::new().name("ephpm_kv_save".to_owned()).spawn(move || {
            let _here = log.install();
            own.check_access();
            write_until_stopped(&own, &requested);
        });
        let thread = thread.inspect_err(|error| tracing::error!(%error, "cannot start the thread for snapshots")).ok();
        let wanted_hash = snapshots.store.segment().wanted_hash();
        Self { snapshots, requests: Requests(requests), thread, wanted_hash }
    }

    pub fn requests(&self) -> Requests {
        self.requests.clone()
    }

    /// Cancels a snapshot in progress, and writes the last one at full speed. It gives up if the disk hangs.
    pub fn finish(self) {
        let snapshots = self.snapshots;
        let annex = snapshots.store.annex();
        // A reload may keep the segment, and want another node for it.
        let is_kept = annex.usage() == Usage::Open && annex.maker() == Maker::Master;
        snapshots.set_hurried(is_kept && snapshots.store.segment().wanted_hash() != self.wanted_hash);
        drop(self.requests);
        let _ = self.thread.map(JoinHandle::join);
        // A script that has only read leaves the server's file as it is.
        if annex.maker() != Maker::Script || !snapshots.is_current() {
            snapshots.save_last();
        }
        if annex.usage() != Usage::Open && annex.maker() != Maker::Master {
            // The processes that have the descriptor too may live on.
            snapshots.file.unlock();
        }
        snapshots.set_hurried(false);
    }
}

fn write_until_stopped(snapshots: &Snapshots, requested: &Receiver<oneshot::Sender<()>>) {
    let interval = Duration::from_secs(snapshots.config.snapshot_interval_s);
    let in_cluster = snapshots.config.starts_cluster();
    let annex = snapshots.store.annex();
    let wanted = &annex.snapshot.wanted;
    let mut due = Instant::now() + interval / 2;
    let mut takes_requests_at = Instant::now();
    // The previous node has left its last snapshot to this one. In a cluster, the loop sees that.
    if !in_cluster && wanted.swap(0, Ordering::Relaxed) != 0 && !snapshots.is_current() {
        snapshots.save(false, &mut || Ok(()));
    }
    // After a crash, the host would deliver the file's increments again, and a folded counter does not recognise them.
    let has_file = annex.snapshot.current_at_ms.load(Ordering::Relaxed) != 0;
    let mut must_replace = in_cluster && has_file && snapshots.store.stats().pending != 0;
    let appendix = snapshots.store.segment().appendix();
    loop {
        let sleep = match interval {
            Duration::ZERO => LOOK_EVERY,
            _ => due.saturating_duration_since(Instant::now()).min(LOOK_EVERY),
        };
        let mut event = requested.recv_timeout(sleep);
        let is_quiet = |event: &Result<_, _>| matches!(event, Err(RecvTimeoutError::Timeout));
        let begun = Instant::now();
        // A host that waits for the others has delivered nothing yet.
        let is_due = must_replace && annex.position.wake() != WakeState::Waiting || !interval.is_zero() && begun >= due;
        let may_be_early = in_cluster && (must_replace || !interval.is_zero());
        let requests = appendix.saves_requested.load(Ordering::SeqCst);
        let is_requested = requests != appendix.saves_ended.load(Ordering::SeqCst);
        if is_quiet(&event) && (is_due || is_requested || may_be_early && wanted.load(Ordering::Relaxed) != 0) {
            let was_wanted = wanted.swap(0, Ordering::Relaxed) != 0;
            must_replace &= !is_due && !was_wanted;
            // In a cluster, an unchanged snapshot still needs the new cluster time.
            if in_cluster || is_requested || !snapshots.is_current() {
                snapshots.save(false, &mut || {
                    event = requested.recv_timeout(PAUSE);
                    if is_quiet(&event) { Ok(()) } else { Err(io::ErrorKind::Interrupted.into()) }
                });
            }
            if is_quiet(&event) {
                appendix.saves_ended.store(requests, Ordering::SeqCst);
            }
            // The next snapshot must be on disk one interval after this one began. Writing takes at most half of the time.
            let took = begun.elapsed();
            due = begun + interval.saturating_sub(2 * took).max(2 * took);
        }
        match event {
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {}
            Ok(_done) if Instant::now() >= takes_requests_at && !snapshots.is_current() => {
                let begun = Instant::now();
                // A host of a cluster may still get writes, which this file lacks.
                snapshots.save(!in_cluster, &mut || Ok(()));
                takes_requests_at = begun + REQUESTED_SHARE * begun.elapsed();
            }
            // It has come too early, so the next periodic snapshot follows soon.
            Ok(_done) => due = due.min(takes_requests_at.max(Instant::now()) + LOOK_EVERY),
        }
    }
}
