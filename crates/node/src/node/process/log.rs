//! Where the node logs. One line per event, written with one system call, so that lines of several processes and a
//! fork at any moment do no harm.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_store::config::LogTarget;
use kv_store::error::SetupError;
use kv_store::segment::stdio;
use kv_store::snapshot::NOTICE;
use parking_lot::Mutex;
use rustix::fs::{FileType, fstat};
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Layer, SubscriberExt};

/// The descriptor of the module's last start in this process.
static LAST: Mutex<Option<Arc<OwnedFd>>> = Mutex::new(None);

/// A destination that is opened once, in MINIT.
#[derive(Clone)]
pub struct LogSink {
    descriptor: Arc<OwnedFd>,
    syslog: Arc<AtomicBool>,
    level: Level,
}

/// `daemon.warning`, as syslog's datagrams begin.
const SYSLOG_PRIORITY: &str = "<28>";

impl LogSink {
    /// Opens `target`; events up to `level` are written.
    pub fn open(target: &LogTarget, level: Level) -> Result<Self, SetupError> {
        let descriptor = open(target).map_err(|error| SetupError::new(format!("ephpm_kv.log ({target:?})"), error))?;
        let syslog = Arc::new(AtomicBool::new(*target == LogTarget::Syslog));
        Ok(Self { descriptor: replace_last(descriptor), syslog, level })
    }

    /// Whether it is a pipe, a socket or a terminal. The program at the other end may wait until it is closed.
    pub fn is_stream(&self) -> bool {
        let is_file = || fstat(&self.descriptor).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
        !self.syslog.load(Ordering::Relaxed) && !is_file()
    }

    /// Closes a stream, and logs to the system log from now on, if there is one.
    pub fn leave_stream(&self) {
        if !self.is_stream() {
            return;
        }
        if let Ok(other) = connect_to_syslog().or_else(|_| UnixDatagram::unbound().map(OwnedFd::from)) {
            self.syslog.store(stdio::replace(&self.descriptor, &other), Ordering::Relaxed);
        }
    }

    /// The same destination for errors only.
    pub fn errors_only(self) -> Self {
        Self { level: Level::ERROR, ..self }
    }

    /// The descriptor to keep open for it.
    pub fn descriptor(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }

    /// Writes a warning. Unlike `tracing` it takes no lock, so another thread may fork meanwhile.
    pub fn warn(&self, text: &str) {
        if self.level >= Level::WARN {
            let mut time = String::new();
            // The timer of all other lines.
            let _ = tracing_subscriber::fmt::time().format_time(&mut Writer::new(&mut time));
            let _ = self.clone().write(format!("{time}  WARN {text}\n").as_bytes());
        }
    }

    /// Makes it this thread's destination until the guard is dropped.
    pub fn install(&self) -> tracing::subscriber::DefaultGuard {
        let sink = self.clone();
        let layer =
            tracing_subscriber::fmt::layer().with_writer(move || sink.clone()).with_ansi(false).with_target(false);
        let level = self.level;
        // `cluster` logs chitchat's events itself, throttled.
        let wanted = move |event: &tracing::Metadata<'_>| {
            let most = match event.target() {
                NOTICE if level == Level::WARN => Level::INFO,
                target if target.starts_with("chitchat") => Level::ERROR,
                _ => level,
            };
            *event.level() <= most
        };
        let filter = tracing_subscriber::filter::FilterFn::new(wanted).with_max_level_hint(level.max(Level::INFO));
        tracing::subscriber::set_default(tracing_subscriber::registry().with(layer.with_filter(filter)))
    }
}

fn open(target: &LogTarget) -> io::Result<OwnedFd> {
    Ok(match target {
        LogTarget::Stderr if !stdio::began_with_stderr() => stdio::placeholder()?,
        // Descriptor 2 as it is now: a worker's own may be /dev/null later.
        LogTarget::Stderr => rustix::stdio::stderr().try_clone_to_owned()?,
        LogTarget::File(path) => OpenOptions::new().create(true).append(true).open(path)?.into(),
        LogTarget::Syslog => connect_to_syslog()?,
    })
}

/// If the module restarts in one process, points the previous descriptor at the new file. Its users then follow a
/// rotation, and descriptors do not pile up.
fn replace_last(descriptor: OwnedFd) -> Arc<OwnedFd> {
    let mut last = LAST.lock();
    if let Some(kept) = last.as_ref().filter(|kept| stdio::replace(kept, &descriptor)) {
        return kept.clone();
    }
    last.insert(Arc::new(descriptor)).clone()
}

/// Not libc's syslog(): it keeps a descriptor for the whole process, and the node has a table of its own.
fn connect_to_syslog() -> io::Result<OwnedFd> {
    let socket = UnixDatagram::unbound()?;
    socket.connect("/dev/log")?;
    Ok(socket.into())
}

impl Write for LogSink {
    /// Takes one whole line. `tracing` formats an event before it writes.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let start = if self.syslog.load(Ordering::Relaxed) {
            format!("{SYSLOG_PRIORITY}ephpm_kv[{}]: ", std::process::id())
        } else {
            "ephpm_kv: ".to_string()
        };
        // A full disk or a closed pipe loses the line, nothing else.
        let _ = rustix::io::write(&*self.descriptor, &[start.as_bytes(), line].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
