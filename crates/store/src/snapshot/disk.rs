//! Bounds the waits for the snapshot's disk, in single calls and in a [`Stream`]. Only a load has no bound.
//!
//! A frozen volume or a lost file server lets a system call hang, and no signal ends it. The caller may hold the node
//! mutex, or be the master. So each call runs on a thread of its own, which the caller can leave behind. Such a call may
//! take effect at any later time. It must do no harm then, and must not touch the segment.

use std::any::Any;
use std::cell::Cell;
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::Pid;

use crate::config::testing_number;
use crate::signals::with_signals_blocked;

/// A disk hangs if one call takes this long. A sync on a busy disk can take some seconds.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same in a [hurry](Disk::set_hurried). Calls wait for a new node for 2 s by default.
const PATIENCE_IN_A_HURRY: Duration = Duration::from_secs(1);
/// Time between two checks of whether the patience has ended.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Most bytes of one read or write. Each costs a thread.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// Most bytes of one sync. One sync of a whole snapshot can take minutes, and would look like a hang.
const SYNC_BYTES_MAX: usize = 16 * STEP_BYTES;
/// If a sync has taken less than one part in so many of the patience, the next one takes twice the bytes.
const FAST_SYNC_PARTS: u32 = 5;

type Answer = io::Result<Box<dyn Any + Send>>;
type Call = Box<dyn FnOnce() -> Answer + Send>;

/// The way to one disk. Clones share their state.
#[derive(Clone)]
pub(super) struct Disk(Arc<State>);

#[derive(Default)]
struct State {
    patience: Duration,
    is_hurried: AtomicBool,
    /// The process that has left a call behind; 0: none. A forked child lacks that thread, and tries for itself.
    hangs_in: AtomicU32,
}

/// Whether `error` says that the disk has not answered. The call may still take effect.
pub(super) fn is_hang(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// Ignores every error but a hang.
pub(super) fn unless_hang<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_hang(&error) => Err(error),
        result => Ok(result.ok()),
    }
}

fn hang() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk does not answer")
}

/// Runs `call` on `path`, before a snapshot's directory is open. Errors: its own, or `TimedOut` if the disk hangs.
pub fn ask_disk<T: Send + 'static>(
    path: &Path,
    call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    // A start makes several of these calls, and should wait only for the first.
    static OF_PATHS: LazyLock<Disk> = LazyLock::new(Disk::new);
    let path = path.to_owned();
    OF_PATHS.ask(move || call(&path))
}

thread_local! {
    static IS_LOADING: Cell<bool> = const { Cell::new(false) };
}

/// While it lives, the calls of this thread wait for the disk however long it takes. A host that went on without its file
/// would give its numbers twice.
pub struct Loading {
    was_loading: bool,
}

impl Loading {
    /// Begins the time without a bound.
    pub fn begin() -> Self {
        Self { was_loading: IS_LOADING.replace(true) }
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        IS_LOADING.set(self.was_loading);
    }
}

impl Disk {
    pub(super) fn new() -> Self {
        let patience = testing_number("EPHPM_KV_TEST_DISK_MS").map_or(PATIENCE, Duration::from_millis);
        Self(Arc::new(State { patience, ..State::default() }))
    }

    /// A hurry shortens the patience, also for the calls that are under way.
    pub(super) fn set_hurried(&self, is_hurried: bool) {
        self.0.is_hurried.store(is_hurried, Relaxed);
    }

    pub(super) fn is_hurried(&self) -> bool {
        self.0.is_hurried.load(Relaxed)
    }

    fn patience(&self) -> Duration {
        if self.is_hurried() { PATIENCE_IN_A_HURRY } else { self.0.patience }
    }

    fn hangs(&self) -> bool {
        self.0.hangs_in.load(Relaxed) == std::process::id()
    }

    /// Gives a call that was left behind the whole patience once more.
    pub(super) fn wait_for_recovery(&self) {
        let mut waited = Duration::ZERO;
        while self.hangs() && waited < self.patience() && !self.is_hurried() {
            std::thread::sleep(LOOK_EVERY);
            waited += LOOK_EVERY;
        }
    }

    /// Runs `call`. Errors: its own, or a [hang](is_hang). While an earlier call hangs it fails at once, so that neither
    /// waits nor threads add up.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let answer = self.ask_boxed(Box::new(|| Ok(Box::new(call()?))))?;
        Ok(*answer.downcast().expect("the type that the call returns"))
    }

    /// A thread and two channels for each type of call would be a third of this crate's code.
    fn ask_boxed(&self, call: Call) -> Answer {
        if IS_LOADING.get() {
            return call();
        }
        if self.hangs() {
            return Err(hang());
        }
        let (give, given) = mpsc::sync_channel::<Call>(1);
        // Without a buffer, the thread always learns whether its answer was taken.
        let (answer, answered) = mpsc::sync_channel(0);
        let state = self.0.clone();
        let thread = spawn(move || {
            let is_taken = given.recv().is_ok_and(|call| answer.send(call()).is_ok());
            if !is_taken {
                state.hangs_in.store(0, Relaxed);
            }
            rustix::thread::gettid()
        });
        // At the limit of tasks, a snapshot is worth more than the bound.
        let Ok(thread) = thread else { return call() };
        let _ = give.send(call);

        // By the clock, a process that was paused would take its disk for a hanging one.
        let mut waited = Duration::ZERO;
        while waited < self.patience() {
            match answered.recv_timeout(LOOK_EVERY) {
                Ok(answer) => {
                    join(thread);
                    return answer;
                }
                Err(RecvTimeoutError::Timeout) => waited += LOOK_EVERY,
                Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("a call to the disk has panicked")),
            }
        }
        self.0.hangs_in.store(std::process::id(), Relaxed);
        Err(hang())
    }

    /// Takes over an open `file` of this disk.
    pub(super) fn stream(&self, file: File) -> Stream {
        Stream { disk: self.clone(), file: Some(Arc::new(file)), unsynced_bytes: 0, sync_bytes: STEP_BYTES }
    }
}

fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
    with_signals_blocked(|| std::thread::Builder::new().name("ephpm_kv_disk".to_owned()).spawn(work))
}

/// The kernel lists a joined thread for another moment, and a script with two threads gives its node no reaper.
fn join(thread: JoinHandle<Pid>) {
    const LOOKS_MAX: u32 = 100;
    let Ok(id) = thread.join() else { return };
    for _ in 0..LOOKS_MAX {
        // SAFETY: signal 0 only asks whether this process has the thread.
        if unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), id.as_raw_nonzero().get(), 0) } != 0 {
            return;
        }
        std::thread::sleep(Duration::from_micros(100));
    }
}

/// An open file. It is read and written in steps that a slow disk ends within the patience. Each method can fail with a
/// [hang](is_hang).
pub(super) struct Stream {
    disk: Disk,
    /// `None` only during the drop.
    file: Option<Arc<File>>,
    unsynced_bytes: usize,
    sync_bytes: usize,
}

impl Stream {
    fn ask<T: Send + 'static>(&self, call: impl FnOnce(&File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let file = self.file.clone().expect("an open file");
        self.disk.ask(move || call(&file))
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.ask(File::metadata)
    }

    pub(super) fn give_to(&self, user: Option<u32>) -> io::Result<()> {
        self.ask(move |file| std::os::unix::fs::fchown(file, user, None))
    }

    /// Has `write` fill the file, and returns when all of it is on disk.
    pub(super) fn fill(self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let mut buffered = BufWriter::with_capacity(STEP_BYTES, self);
        let written = write(&mut buffered).and_then(|()| buffered.flush());
        // After an error, a drop would still write the buffer.
        let (stream, _) = buffered.into_parts();
        written.and_then(|()| stream.ask(File::sync_all))
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let step = bytes[..bytes.len().min(STEP_BYTES)].to_vec();
        if self.unsynced_bytes + step.len() > self.sync_bytes {
            let begun = Instant::now();
            self.ask(File::sync_data)?;
            if begun.elapsed() < self.disk.patience() / FAST_SYNC_PARTS {
                self.sync_bytes = SYNC_BYTES_MAX.min(2 * self.sync_bytes);
            }
            self.unsynced_bytes = 0;
        }
        let written = self.ask(move |mut file| file.write(&step))?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut step = vec![0; out.len().min(STEP_BYTES)];
        let (len, step) = self.ask(move |mut file| Ok((file.read(&mut step)?, step)))?;
        out[..len].copy_from_slice(&step[..len]);
        Ok(len)
    }
}

impl Seek for Stream {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.ask(move |mut file| file.seek(to))
    }
}

impl Drop for Stream {
    /// On a file server a close writes the last bytes, and so may hang too.
    fn drop(&mut self) {
        let file = self.file.take();
        let close = move || {
            drop(file);
            Ok(())
        };
        if self.disk.hangs() {
            let _ = spawn(close);
        } else {
            let _ = self.disk.ask(close);
        }
    }
}
