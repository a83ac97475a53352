//! Waits for the events that stop a node. In a PHP process it also receives the calls of PHP threads.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use kv_net::dataplane::{UnixAddr, is_served};
use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::segment::Segment;
use kv_store::segment::annex::Usage;
use kv_store::segment::descriptors::Notice;
use kv_store::segment::holder::Process;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

use super::arguments::{Job, NodeRole, RunsAs};
use super::idle::Idle;
use super::log::LogSink;
use crate::lifecycle::Exit;

/// After a signal to end: how long the PHP processes, which may have got it too, are waited for.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Time between two checks of the wanted config hash, and of the process whose standard error is the log.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Time between two checks of a guest whether the host's node is gone.
const GUEST_LOOK_EVERY: Duration = Duration::from_secs(5);

/// The source of a node's orders.
pub struct Shutdown {
    of: ShutdownSource,
    segment: Arc<Segment>,
    leave_timeout: Duration,
    /// A guest's: where the host's node serves.
    host: Option<(UnixAddr, tokio::time::Interval)>,
}

enum ShutdownSource {
    /// Of a node that is a thread.
    Thread { jobs: Receiver<Job>, wake_fd: AsyncFd<OwnedFd> },
    /// Of a node that is a process.
    Process(Box<ProcessWatch>),
}

struct ProcessWatch {
    segment: Arc<Segment>,
    config_hash: u64,
    in_cluster: bool,
    /// SIGTERM, SIGQUIT and SIGINT.
    signals: AsyncFd<OwnedFd>,
    stop_at: Cell<Option<Instant>>,
    idle: Option<Idle>,
    log: LogSink,
    /// The process on the command line that the log belongs to.
    log_owner: Option<u32>,
}

/// Registers with this runtime a descriptor that must outlive it.
fn watch(descriptor: RawFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the eventfd and the lifeline are open in this thread's descriptor table for as long as the node runs.
    let borrowed = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let own = rustix::io::fcntl_dupfd_cloexec(borrowed, 3)?;
    // SAFETY: `OwnedFd` names one open descriptor until the AsyncFd drops it.
    Ok(unsafe { AsyncFd::register(own) }?)
}

impl Shutdown {
    /// Of a node that runs at `runs_as`. Must run on the node's runtime.
    pub fn new(
        runs_as: RunsAs,
        segment: &Arc<Segment>,
        config: &Config,
        config_hash: u64,
        log: LogSink,
    ) -> io::Result<Self> {
        let of = match runs_as {
            RunsAs::Thread { jobs, wake_fd } => ShutdownSource::Thread { jobs, wake_fd: watch(wake_fd)? },
            RunsAs::Process { log_owner } => ShutdownSource::Process(Box::new(ProcessWatch {
                segment: segment.clone(),
                config_hash,
                in_cluster: config.starts_cluster(),
                signals: signals()?,
                stop_at: Cell::new(None),
                idle: None,
                log,
                log_owner,
            })),
        };
        Ok(Self {
            of,
            segment: segment.clone(),
            leave_timeout: Duration::from_millis(config.leave_timeout_ms),
            host: None,
        })
    }

    /// From now on a node process outlives its last PHP process, if `idle` has a timeout.
    pub fn stay(&mut self, idle: Idle) {
        if let ShutdownSource::Process(process) = &mut self.of {
            process.idle = Some(idle).filter(|idle| !idle.timeout.is_zero());
        }
    }

    /// The node is a guest while another node listens at `host`.
    pub fn end_without(&mut self, host: UnixAddr, node_role: NodeRole) {
        if node_role == NodeRole::Guest {
            self.host = Some((host, tokio::time::interval(GUEST_LOOK_EVERY)));
        }
    }

    /// Gives every job to `take` until the shutdown, and returns its reason and the timeout of the leave. May be
    /// dropped and called again.
    pub async fn take_jobs(&mut self, take: &mut dyn FnMut(Job)) -> (Exit, Duration) {
        let Self { of, segment, leave_timeout, host } = self;
        let told = async {
            match of {
                ShutdownSource::Thread { jobs, wake_fd } => (Exit::Stop, work(jobs, wake_fd, take).await),
                ShutdownSource::Process(process) => (process.wait().await, *leave_timeout),
            }
        };
        tokio::select! {
            told = told => told,
            () = server_waits(segment) => (Exit::Replacement, *leave_timeout),
            () = is_free(host) => {
                tracing::info!("the host's node has exited: exiting so that this segment's next node can replace it");
                (Exit::Replacement, *leave_timeout)
            }
        }
    }

    /// Gives every job to `take` after the shutdown has begun. Never ends.
    pub async fn take_late_jobs(&self, take: &mut dyn FnMut(Job)) {
        let ShutdownSource::Thread { jobs, wake_fd } = &self.of else { return std::future::pending().await };
        loop {
            // Jobs behind a stop get no wake of their own.
            jobs.try_iter().for_each(&mut *take);
            wait_for_wake(wake_fd).await;
        }
    }
}

/// Waits until the host socket of a guest has no listener. Never ends for other nodes.
async fn is_free(host: &mut Option<(UnixAddr, tokio::time::Interval)>) {
    let Some((address, looks)) = host else { return std::future::pending().await };
    loop {
        looks.tick().await;
        if !is_served(address) {
            return;
        }
    }
}

/// Waits until a server wants to replace the node of a script. Never ends for other nodes.
async fn server_waits(segment: &Segment) {
    if segment.annex().script_node.load(Ordering::Acquire) == 0 {
        return std::future::pending().await;
    }
    while Clock::System.now_ms() >= segment.annex().server_waits_until_ms.load(Ordering::Relaxed) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Takes jobs until [`Job::Stop`].
async fn work(jobs: &Receiver<Job>, wake_fd: &AsyncFd<OwnedFd>, take: &mut dyn FnMut(Job)) -> Duration {
    loop {
        wait_for_wake(wake_fd).await;
        while let Ok(job) = jobs.try_recv() {
            match job {
                Job::Stop { timeout } => return timeout,
                job => take(job),
            }
        }
    }
}

impl ProcessWatch {
    /// Waits for a reason to exit.
    async fn wait(&self) -> Exit {
        // A process may attach between a hang-up and the read that would report it.
        let _ = rustix::io::ioctl_fionbio(&self.segment.descriptors().hangup, true);
        tokio::select! {
            exit = self.watch_lifeline() => exit,
            () = self.watch_signals() => Exit::Stop,
            // A master of an earlier release sends no notice.
            () = self.poll_settings(), if self.in_cluster => Exit::Replacement,
            () = self.watch_log_owner() => Exit::Stop,
        }
    }

    fn is_outdated(&self) -> bool {
        let is_outdated = self.segment.wanted_hash() != self.config_hash;
        if is_outdated {
            tracing::info!("the settings or the module have changed: exiting so that a new node can start");
        }
        is_outdated
    }

    async fn poll_settings(&self) {
        while !self.is_outdated() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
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
            if !self.in_cluster {
                self.segment.annex().advance_to(Usage::Closing);
            }
            return if notice == Some(Notice::Abandoned) { Exit::Replacement } else { Exit::Stop };
        }
        Exit::Replacement
    }

    async fn next_process_comes(&self) -> bool {
        let Some(idle) = self.idle.as_ref().filter(|_| self.stop_at.get().is_none()) else { return false };
        self.log.leave_stream();
        idle.wait(&self.segment).await
    }

    async fn watch_signals(&self) {
        if self.stop_at.get().is_none() {
            told(&self.signals).await;
            tracing::info!("received a termination signal");
            let is_idle = self.idle.is_some() && self.segment.descriptors().is_hung_up();
            self.stop_at.set(Some(Instant::now() + if is_idle { Duration::ZERO } else { SIGNAL_TIMEOUT }));
        }
        tokio::time::sleep_until(self.stop_at.get().unwrap_or_else(Instant::now)).await;
    }

    /// A shell or cron waits until a script's output is closed. Never ends.
    async fn watch_log_owner(&self) {
        if let Some(owner) = self.log_owner.filter(|_| self.log.is_stream()) {
            let owner = Process::with_id(owner);
            while owner.is_some_and(|owner| !owner.is_gone()) {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            self.log.leave_stream();
        }
        std::future::pending().await
    }
}

/// The signals that end the node's process. They are blocked from its fork on.
pub fn stop_signals() -> libc::sigset_t {
    // SAFETY: the set is filled before it is read.
    unsafe {
        let mut set = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
        libc::sigemptyset(set.as_mut_ptr());
        for signal in [libc::SIGTERM, libc::SIGQUIT, libc::SIGINT] {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        set.assume_init()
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

/// Waits for the eventfd and resets it.
async fn wait_for_wake(wake_fd: &AsyncFd<OwnedFd>) {
    if let Ok(mut ready) = wake_fd.readable().await {
        let _ = rustix::io::read(wake_fd.get_ref(), &mut [0_u8; 8]);
        ready.clear_ready();
    }
}
