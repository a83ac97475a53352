//! Calls to a node that is a thread of this process: a bounded queue, an eventfd that wakes the node, and a channel
//! for each reply.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crossbeam_channel::RecvTimeoutError;
use kv_net::dataplane::Patience;
use kv_node::Job;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::record::RequestId;
use rustix::event::{EventfdFlags, eventfd};

/// The capacity of the queue.
const JOBS_MAX: usize = 1_024;

/// The PHP side of the queue.
pub(crate) struct NodeQueue {
    /// Queued jobs are dropped with the receiver, so their threads learn that nothing was decided. That needs the
    /// standard library's channel: crossbeam's keeps its messages until the last sender has gone too.
    jobs: SyncSender<Job>,
    wake_fd: OwnedFd,
}

impl NodeQueue {
    /// A queue and its node side. Error: the process gets no further descriptor.
    pub(crate) fn new() -> rustix::io::Result<(Self, Receiver<Job>)> {
        let wake_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let (jobs, receiver) = sync_channel(JOBS_MAX);
        Ok((Self { jobs, wake_fd }, receiver))
    }

    /// The eventfd that wakes the node.
    pub(crate) fn wake_fd(&self) -> RawFd {
        self.wake_fd.as_raw_fd()
    }

    /// A new name for a call.
    pub(crate) fn ticket(&self) -> RequestId {
        static CALLS: AtomicU64 = AtomicU64::new(1);
        RequestId { stream: crate::bridge::lifecycle::fork::pid().into(), id: CALLS.fetch_add(1, Ordering::Relaxed) }
    }

    /// Queues `job`; `false`: full, or the node has ended.
    pub(crate) fn post(&self, job: Job) -> bool {
        let posted = self.jobs.try_send(job).is_ok();
        // An eventfd that is already ringing refuses more: that is as good.
        let _ = rustix::io::write(&self.wake_fd, &1_u64.to_ne_bytes());
        posted
    }

    /// Posts the job that `make` builds around a way to answer, and waits with `patience`.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        patience: impl Patience,
        make: impl FnOnce(Box<dyn FnOnce(T) + Send>) -> Job,
    ) -> CallResult<T> {
        let (answer, reply) = crossbeam_channel::bounded(1);
        // The send fails only if the caller has stopped waiting.
        if !self.post(make(Box::new(move |value| drop(answer.send(value))))) {
            return Err(NotApplied(Cause::Rejected));
        }
        loop {
            match reply.recv_deadline(patience.deadline()) {
                Ok(value) => return Ok(value),
                // The node dropped the job without deciding it.
                Err(RecvTimeoutError::Disconnected) => return Err(NotApplied(Cause::Rejected)),
                Err(RecvTimeoutError::Timeout) if patience.has_ended() => return Err(Unknown(Cause::TimedOut)),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn flush(done: Box<dyn FnOnce(bool) + Send>) -> Job {
        Job::Flush { namespace: Vec::new(), deadline: Instant::now(), done }
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    #[test]
    fn an_answer_reaches_the_one_that_waits() {
        let (channel, jobs) = NodeQueue::new().unwrap();
        let node = std::thread::spawn(move || match jobs.recv().unwrap() {
            Job::Flush { done, .. } => done(true),
            _ => unreachable!("only a flush was posted"),
        });
        assert!(matches!(channel.ask(soon(), flush), Ok(true)));
        node.join().unwrap();
    }

    #[test]
    fn a_job_that_is_dropped_was_not_taken() {
        let (channel, jobs) = NodeQueue::new().unwrap();
        let node = std::thread::spawn(move || drop(jobs.recv()));
        assert!(matches!(channel.ask(soon(), flush), Err(NotApplied(_))));
        node.join().unwrap();
        assert!(matches!(channel.ask(soon(), flush), Err(NotApplied(_))), "the node has ended");
    }

    #[test]
    fn a_job_in_the_queue_of_an_ending_node_was_not_taken() {
        let (channel, jobs) = NodeQueue::new().unwrap();
        std::thread::scope(|scope| {
            let asked = scope.spawn(|| channel.ask(soon(), flush));
            while rustix::io::read(&channel.wake_fd, &mut [0_u8; 8]).is_err() {
                assert!(!asked.is_finished(), "no job was posted");
            }
            drop(jobs);
            assert!(matches!(asked.join().unwrap(), Err(NotApplied(_))));
        });
    }

    #[test]
    fn silence_ends_at_the_deadline_undecided() {
        let (channel, _jobs) = NodeQueue::new().unwrap();
        assert!(matches!(
            channel.ask(Instant::now() + Duration::from_millis(20), flush),
            Err(Unknown(Cause::TimedOut))
        ));
    }

    #[test]
    fn a_full_queue_takes_nothing_more() {
        let (channel, _jobs) = NodeQueue::new().unwrap();
        for _ in 0..JOBS_MAX {
            assert!(channel.post(flush(Box::new(|_| ()))));
        }
        assert!(!channel.post(flush(Box::new(|_| ()))));
    }
}
