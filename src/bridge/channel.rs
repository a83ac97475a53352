//! Calls to a node that is a thread of this process: a bounded queue, an eventfd that wakes the node, and a cell for
//! the reply.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{CallResult, Cause, SetupError};
use crate::node::Job;
use crate::record::RequestId;

/// The capacity of the queue.
const JOBS_MAX: usize = 1_024;

/// The PHP side of the queue.
pub(super) struct NodeQueue {
    /// Queued jobs are dropped with the receiver, so their threads learn that nothing was decided.
    jobs: SyncSender<Job>,
    wake_fd: OwnedFd,
}

impl NodeQueue {
    /// A queue and its node side.
    pub(super) fn new() -> Result<(Self, Receiver<Job>), SetupError> {
        let wake_fd =
            rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC | rustix::event::EventfdFlags::NONBLOCK)
                .map_err(|error| SetupError::new("eventfd", error))?;
        let (jobs, receiver) = sync_channel(JOBS_MAX);
        Ok((Self { jobs, wake_fd }, receiver))
    }

    /// The eventfd that wakes the node.
    pub(super) fn wake_fd(&self) -> RawFd {
        self.wake_fd.as_raw_fd()
    }

    /// A new name for a call.
    pub(super) fn ticket(&self) -> RequestId {
        static CALLS: AtomicU64 = AtomicU64::new(1);
        RequestId { stream: super::fork::pid().into(), id: CALLS.fetch_add(1, Ordering::Relaxed) }
    }

    /// Queues `job`; `false`: full, or the node has ended.
    pub(super) fn post(&self, job: Job) -> bool {
        let posted = self.jobs.try_send(job).is_ok();
        // An eventfd that is already ringing refuses more: that is as good.
        let _ = rustix::io::write(&self.wake_fd, &1_u64.to_ne_bytes());
        posted
    }

    /// Posts the job that `make` builds around a way to answer, and waits until `deadline`.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        deadline: Instant,
        make: impl FnOnce(Box<dyn FnOnce(T) + Send>) -> Job,
    ) -> CallResult<T> {
        let cell = Arc::new(ReplyCell { state: Mutex::new(ReplyState::Waiting), filled: Condvar::new() });
        let answer = Responder(Some(cell.clone()));
        if !self.post(make(Box::new(move |value| answer.give(value)))) {
            return Err(NotApplied(Cause::Rejected));
        }
        cell.wait(deadline)
    }
}

enum ReplyState<T> {
    Waiting,
    Filled(T),
    Dropped,
}

/// Where one caller waits.
struct ReplyCell<T> {
    state: Mutex<ReplyState<T>>,
    filled: Condvar,
}

impl<T> ReplyCell<T> {
    fn wait(&self, deadline: Instant) -> CallResult<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match std::mem::replace(&mut *state, ReplyState::Waiting) {
                ReplyState::Filled(value) => return Ok(value),
                ReplyState::Dropped => return Err(NotApplied(Cause::Rejected)),
                ReplyState::Waiting => {}
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left == Duration::ZERO {
                return Err(Unknown(Cause::TimedOut));
            }
            (state, _) = self.filled.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn fill(&self, with: ReplyState<T>) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = with;
        self.filled.notify_one();
    }
}

/// The node's way to answer; dropping it unused says that nothing was decided.
struct Responder<T>(Option<Arc<ReplyCell<T>>>);

impl<T> Responder<T> {
    fn give(mut self, value: T) {
        if let Some(cell) = self.0.take() {
            cell.fill(ReplyState::Filled(value));
        }
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        if let Some(cell) = self.0.take() {
            cell.fill(ReplyState::Dropped);
        }
    }
}

#[cfg(test)]
mod tests {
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
