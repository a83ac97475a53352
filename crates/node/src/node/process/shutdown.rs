//! Waits for the events that stop a node. In a PHP process it also receives the calls of PHP threads.
//! When the last PHP process has ended, a node process may stay idle and wait for the next one.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use kv_net::dataplane::{UnixAddr, is_served};
use kv_store::clock::Clock;
use kv_store::segment::annex::Usage;
use kv_store::segment::descriptors::Notice;
use kv_store::segment::holder::Process;
use kv_store::segment::{Segment, init};
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::arguments::{Job, RunsAs, Start};
use super::host_socket::HostSockets;
use crate::lifecycle::Exit;

/// After a signal to end: how long the PHP processes, which may have got it too, are waited for.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Time between two checks of the wanted config hash, and of the process whose standard error is the log.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Time between two checks of a guest whether the host's node is gone.
const GUEST_LOOK_EVERY: Duration = Duration::from_secs(5);

/// The source of a node's orders.
pub struct Shutdown<'a> {
    start: &'a Start,
    segment: &'a Segment,
    /// The eventfd of a node that is a thread, or the [signals](stop_signals) of a node that is a process.
    events: AsyncFd<OwnedFd>,
    /// Set when a signal has come.
    stop_at: Cell<Option<Instant>>,
    idle: Option<Idle>,
    /// A guest's: where the host's node serves.
    host: Option<UnixAddr>,
    look_for_host_at: Cell<Instant>,
}

/// How a node waits for the next PHP process, when its last one has ended.
struct Idle {
    /// Notified when a process gets the segment.
    attached: Arc<Notify>,
    /// Makes sure that a kill of the node loses nothing, and returns whether the node has a reason to stay. The last
    /// process waits for it, because a container ends with its first process.
    secure: Box<dyn Fn() -> Securing>,
}

type Securing = Pin<Box<dyn Future<Output = bool>>>;

/// Asks `is_done` at once, and again after each `pause`, until it says yes.
pub async fn until(pause: Duration, is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(pause).await;
    }
}

/// Registers with this runtime a descriptor that must outlive it.
fn watch(descriptor: RawFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the eventfd and the lifeline are open in this thread's descriptor table for as long as the node runs.
    let own = unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned()?;
    // SAFETY: `OwnedFd` names one open descriptor until the AsyncFd drops it.
    Ok(unsafe { AsyncFd::register(own) }?)
}

impl<'a> Shutdown<'a> {
    /// Must run on the node's runtime. Errors: the kernel refuses a descriptor.
    pub fn new(start: &'a Start) -> io::Result<Self> {
        let events = match start.runs_as {
            RunsAs::Thread { wake_fd, .. } => watch(wake_fd),
            RunsAs::Process { .. } => signals(),
        }?;
        Ok(Self {
            start,
            segment: &start.segment,
            events,
            stop_at: Cell::new(None),
            idle: None,
            host: None,
            look_for_host_at: Cell::new(Instant::now()),
        })
    }

    /// From now on a node process outlives its last PHP process, if it has an idle timeout and processes can attach.
    /// `secure`: see [`Idle::secure`].
    pub fn stay(&mut self, sockets: &HostSockets, secure: impl Fn() -> Securing + 'static) {
        if sockets.is_listening() && !self.start.idle_timeout.is_zero() {
            self.idle = Some(Idle { attached: sockets.attached.clone(), secure: Box::new(secure) });
        }
    }

    /// The node is a guest, and ends when no other node listens at `host`.
    pub fn end_without(&mut self, host: Option<UnixAddr>) {
        self.host = host;
    }

    /// Gives every job to `take` until the shutdown, and returns its reason and the timeout of the leave. May be
    /// dropped and called again.
    pub async fn take_jobs(&self, take: impl Fn(Job)) -> (Exit, Duration) {
        let leave_timeout = Duration::from_millis(self.start.config.leave_timeout_ms);
        let told = async {
            match &self.start.runs_as {
                RunsAs::Thread { jobs, .. } => (Exit::Stop, work(jobs, &self.events, take).await),
                RunsAs::Process { log_owner } => (self.wait(*log_owner).await, leave_timeout),
            }
        };
        let annex = self.segment.annex();
        let server_waits = || Clock::System.now_ms() < annex.server_waits_until_ms.load(Ordering::Relaxed);
        tokio::select! {
            told = told => told,
            // A server replaces the node of a script.
            () = until(LOOK_EVERY, server_waits), if annex.script_node.is_set() => (Exit::Replacement, leave_timeout),
            () = self.watch_host() => {
                tracing::info!("the host's node has exited: exiting so that this segment's next node can replace it");
                (Exit::Replacement, leave_timeout)
            }
        }
    }

    /// Gives every job to `take` after the shutdown has begun. Never ends.
    pub async fn take_late_jobs(&self, take: impl Fn(Job)) {
        let RunsAs::Thread { jobs, .. } = &self.start.runs_as else { return std::future::pending().await };
        loop {
            work(jobs, &self.events, &take).await;
        }
    }

    /// Waits until the host socket of a guest has no listener. Never ends for other nodes.
    async fn watch_host(&self) {
        let Some(address) = &self.host else { return std::future::pending().await };
        loop {
            let due = self.look_for_host_at.get();
            sleep_until(due).await;
            self.look_for_host_at.set(due + GUEST_LOOK_EVERY);
            if !is_served(address) {
                return;
            }
        }
    }

    /// Waits for a reason for a node process to exit.
    async fn wait(&self, log_owner: Option<u32>) -> Exit {
        // A process may attach between a hang-up and the read that would report it.
        let _ = rustix::io::ioctl_fionbio(&self.segment.descriptors().hangup, true);
        tokio::select! {
            exit = self.watch_lifeline() => exit,
            () = self.watch_signals() => Exit::Stop,
            // A master of an earlier release sends no notice.
            () = until(LOOK_EVERY, || self.is_outdated()), if self.start.config.starts_cluster() => Exit::Replacement,
            () = self.watch_log_owner(log_owner) => Exit::Stop,
        }
    }

    fn is_outdated(&self) -> bool {
        let is_outdated = self.segment.wanted_hash() != self.start.config_hash;
        if is_outdated {
            tracing::info!("the settings or the module have changed: exiting so that a new node can start");
        }
        is_outdated
    }

    async fn watch_lifeline(&self) -> Exit {
        while !self.is_outdated() {
            // tokio never forgets a hang-up, so each round registers the descriptor again.
            let notice = match watch(self.segment.descriptors().hangup.as_raw_fd()) {
                Ok(hangup) => next_notice(&hangup).await,
                Err(error) => {
                    tracing::error!(%error, "cannot set up shutdown notifications");
                    break;
                }
            };
            if notice == Some(Notice::Reloaded) || notice.is_none() && self.next_process_comes().await {
                continue;
            }
            tracing::info!("no PHP process is left, or the server has moved to another segment");
            // In a cluster, a new server may have attached at this very moment.
            if !self.start.config.starts_cluster() {
                self.segment.annex().advance_to(Usage::Closing);
            }
            return if notice == Some(Notice::Abandoned) { Exit::Replacement } else { Exit::Stop };
        }
        Exit::Replacement
    }

    /// Waits for a process to attach to a segment whose lifeline has hung up. `false`: none has come in time.
    async fn next_process_comes(&self) -> bool {
        let Some(idle) = self.idle.as_ref().filter(|_| self.stop_at.get().is_none()) else { return false };
        self.start.log.leave_stream();
        let annex = self.segment.annex();
        let is_hung_up = || self.segment.descriptors().is_hung_up();
        let stays_idle = async {
            if (idle.secure)().await {
                annex.is_idle.store(is_hung_up().into(), Ordering::Release);
                sleep(self.start.idle_timeout).await;
                // No script is left to reap this node. If it stays for the next one, zombies cannot pile up.
                until(self.start.idle_timeout, || !annex.script_node.is_set() || !init::leaves_zombies()).await;
            }
        };
        tokio::select! {
            biased;
            () = idle.attached.notified() => true,
            () = stays_idle => !is_hung_up(),
        }
    }

    async fn watch_signals(&self) {
        if self.stop_at.get().is_none() {
            told(&self.events).await;
            tracing::info!("received a termination signal");
            let is_idle = self.idle.is_some() && self.segment.descriptors().is_hung_up();
            self.stop_at.set(Some(Instant::now() + if is_idle { Duration::ZERO } else { SIGNAL_TIMEOUT }));
        }
        sleep_until(self.stop_at.get().unwrap_or_else(Instant::now)).await;
    }

    /// A shell or cron waits until a script's output is closed. Never ends.
    async fn watch_log_owner(&self, log_owner: Option<u32>) {
        if let Some(owner) = log_owner.filter(|_| self.start.log.is_stream()) {
            let owner = Process::with_id(owner);
            until(LOOK_EVERY, || owner.is_none_or(Process::is_gone)).await;
            self.start.log.leave_stream();
        }
        std::future::pending().await
    }
}

/// Takes jobs until [`Job::Stop`].
async fn work(jobs: &Receiver<Job>, wake_fd: &AsyncFd<OwnedFd>, take: impl Fn(Job)) -> Duration {
    loop {
        // Jobs behind a stop get no wake of their own, so the queue is read before the wait.
        for job in jobs.try_iter() {
            match job {
                Job::Stop { timeout } => return timeout,
                job => take(job),
            }
        }
        if let Ok(mut ready) = wake_fd.readable().await {
            // The read resets the eventfd.
            let _ = rustix::io::read(wake_fd.get_ref(), &mut [0_u8; 8]);
            ready.clear_ready();
        }
    }
}

/// The signals that end the node's process. They are blocked from its fork on.
pub fn stop_signals() -> libc::sigset_t {
    // SAFETY: zero is a valid set, and it is valid to write to.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in [libc::SIGTERM, libc::SIGQUIT, libc::SIGINT] {
            libc::sigaddset(&mut set, signal);
        }
        set
    }
}

/// The same as a descriptor: a handler would need state that outlives forks.
fn signals() -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: reads one valid set.
    let descriptor = unsafe { libc::signalfd(-1, &stop_signals(), libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: just opened, with no other owner; `OwnedFd` names it until the AsyncFd drops it.
    Ok(unsafe { AsyncFd::register(OwnedFd::from_raw_fd(descriptor)) }?)
}

/// Waits for a signal.
async fn told(signals: &AsyncFd<OwnedFd>) {
    while let Ok(mut ready) = signals.readable().await {
        match rustix::io::read(signals.get_ref(), &mut [0_u8; size_of::<libc::signalfd_siginfo>()]) {
            Ok(_) => return,
            Err(_) => ready.clear_ready(),
        }
    }
}

/// Waits for a notice on the lifeline; `None`: it has hung up.
async fn next_notice(hangup: &AsyncFd<OwnedFd>) -> Option<Notice> {
    let mut byte = [0];
    while let Ok(mut ready) = hangup.readable().await {
        match rustix::io::read(hangup.get_ref(), &mut byte) {
            Ok(1) if byte == [Notice::Abandoned as u8] => return Some(Notice::Abandoned),
            Ok(1) if byte == [Notice::Stopped as u8] => return Some(Notice::Stopped),
            Ok(1) => return Some(Notice::Reloaded),
            Ok(_) => break,
            // A process has attached since the hang-up.
            Err(_) if ready.ready().is_read_closed() => return Some(Notice::Reloaded),
            Err(_) => ready.clear_ready(),
        }
    }
    None
}
