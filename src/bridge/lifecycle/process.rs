//! Making a process of its own out of a PHP worker: for the node, which must outlive the worker and hold nothing of
//! its.
//!
//! - prepare: all signals are blocked, so that none of PHP's handlers runs in the child.
//! - parent: waits for the intermediate child, which ends at once.
//! - child: forks again, so that the node has no PHP parent, in a process group of its own; then it drops its inherited
//!   resources and runs. It never returns to PHP, and runs none of its exit handlers.

use std::ffi::{CString, c_char, c_int};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

use kv_store::segment::proc_stat::ProcStat;
use kv_store::segment::stdio;
use kv_store::signals::with_signals_blocked;
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, WaitOptions, chdir, setpgid, waitpid};

use super::reaper;

/// Frees PHP's heap in a child that never returns to PHP. A script may have filled it, and the node may live for weeks.
pub static FREE_HEAP: OnceLock<fn()> = OnceLock::new();

/// Runs `main` in a process of its own, which keeps the descriptors `keep` and shows `title` in `ps`. Returns once it
/// has started. Error: a fork failed.
pub(crate) fn detach(title: &str, keep: &[RawFd], main: impl FnOnce()) -> io::Result<()> {
    fork_twice(|| fork_main(title, keep, main))
}

/// Like [`detach`], but gives the process a [reaper] if process 1 would leave it as a zombie.
pub(crate) fn detach_and_reap(title: &str, keep: &[RawFd], main: impl FnOnce()) -> io::Result<()> {
    let (mut failures, mut report) = io::pipe()?;
    with_signals_blocked(|| match reaper::fork() {
        None => detach(title, keep, main),
        Some(0) => {
            let Ok(child) = fork_main(title, keep, main) else {
                let _ = report.write(&[1]);
                exit(1)
            };
            let _ = catch_unwind(|| leave_php(c"ephpm_kv_reaper", "ephpm_kv: reaper", &[]));
            exit(wait(child).is_err().into())
        }
        Some(_) => {
            drop(report);
            // The pipe ends when both new processes have closed PHP's descriptors.
            if failures.read(&mut [0])? == 0 { Ok(()) } else { Err(io::Error::other("the second fork failed")) }
        }
    })
}

/// Runs `work` in a process that keeps the descriptors `keep`. Returns when `work` has, even if that process cannot end.
/// PHP may have shut down. Errors: a fork failed, or the process died.
pub(crate) fn run_aside(keep: &[RawFd], work: impl FnOnce()) -> io::Result<()> {
    let (mut done, mut report) = io::pipe()?;
    let keep = [keep, &[report.as_raw_fd()]].concat();
    let main = move || {
        drop_descriptors(&keep);
        work();
        let _ = report.write(&[1]);
    };
    fork_twice(|| spawn(main))?;
    done.read_exact(&mut [0])
}

/// Runs `second_fork` in an intermediate child, and waits for the end of that child. Error: a fork failed.
fn fork_twice(second_fork: impl FnOnce() -> io::Result<libc::pid_t>) -> io::Result<()> {
    with_signals_blocked(|| wait(spawn(|| exit(second_fork().is_err().into()))?))
}

/// Runs `main` in a child that never returns to PHP, and returns the id of that child. Error: the fork failed.
fn spawn(main: impl FnOnce()) -> io::Result<libc::pid_t> {
    // SAFETY: the child uses only functions that the C library makes safe after a fork. Threaded servers have no node
    // process by default.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => exit(catch_unwind(AssertUnwindSafe(main)).is_err().into()),
        child => Ok(child),
    }
}

/// Whether the process has begun to exit, and a thread of it has not finished. `false` without `/proc`.
pub(crate) fn is_ending(pid: u32) -> bool {
    const FLAGS: usize = 9;
    const THREADS: usize = 20;
    const PENDING_SIGNALS: usize = 31;
    let Ok(stat) = ProcStat::of(pid) else { return false };
    let [flags, threads, pending_signals] = [FLAGS, THREADS, PENDING_SIGNALS].map(|it| stat.number(it).unwrap_or(0));
    let has_ended = matches!(stat.state(), Some(b'Z' | b'X')) && threads <= 1;
    // The fields are those of the first thread, and another one may get the processor and end before it.
    !has_ended && (flags & libc::PF_EXITING as u64 != 0 || pending_signals & (1 << (libc::SIGKILL - 1)) != 0)
}

fn wait(child: libc::pid_t) -> io::Result<()> {
    match retry_on_intr(|| waitpid(Pid::from_raw(child), WaitOptions::empty())) {
        Ok(Some((_, status))) if status.as_raw() != 0 => Err(io::Error::other("the second fork failed")),
        // Children that are ignored are reaped by the kernel.
        Ok(_) | Err(Errno::CHILD) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn exit(code: c_int) -> ! {
    // SAFETY: ends the process at once.
    unsafe { libc::_exit(code) }
}

/// The second fork. Returns the id of the process that runs `main`. Error: the fork failed.
fn fork_main(title: &str, keep: &[RawFd], main: impl FnOnce()) -> io::Result<libc::pid_t> {
    // Signals to PHP's process group do not reach it. A session of its own would do that too, but where no cgroup
    // shares the processor out, Linux does by session (autogroup): workers that take all they can get then starve a
    // node that has just started, for seconds. So the node takes its session later.
    let _ = setpgid(None, None);
    spawn(|| {
        leave_php(c"ephpm_kv", title, keep);
        main();
    })
}

/// Drops what this process has inherited, except the descriptors `keep`. `ps -o comm` shows `name`.
fn leave_php(name: &std::ffi::CStr, title: &str, keep: &[RawFd]) {
    drop_descriptors(keep);
    drop_signals();
    drop_memory();
    let _ = rustix::thread::set_name(name);
    let _ = chdir("/");
    // Connections to every process of the host and every member take more than the usual soft limit.
    kv_net::dataplane::descriptors::raise_limit();
    show(title);
    FREE_HEAP.get().inspect(|free| free());
}

/// Closes everything but `keep`; 0 to 2 become the null device.
fn drop_descriptors(keep: &[RawFd]) {
    if let Ok(null) = std::fs::File::options().read(true).write(true).open("/dev/null") {
        for standard in 0..3 {
            // SAFETY: replaces descriptors that nothing here owns.
            unsafe { libc::dup2(null.as_raw_fd(), standard) };
        }
    }
    let keep = [&[0, 1, 2], keep].concat();
    // SAFETY: closes descriptors of PHP's and the module's, none of which is used in this process again.
    if unsafe { stdio::close_all_but(&keep, 0) } {
        return;
    }
    // A kernel before 5.9.
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|number| !keep.contains(number)) {
        // SAFETY: as above.
        unsafe { libc::close(number) };
    }
}

/// Resets signals to their defaults, and makes a broken pipe or a file size limit a write error. Termination signals
/// stay blocked, so that even an early one causes a graceful leave.
fn drop_signals() {
    for signal in 1..=libc::SIGRTMAX() {
        let action = if [libc::SIGPIPE, libc::SIGXFSZ].contains(&signal) { libc::SIG_IGN } else { libc::SIG_DFL };
        // SAFETY: replaces handlers of PHP's; the two that cannot be changed, and those of the C library, refuse.
        unsafe { libc::signal(signal, action) };
    }
    // SAFETY: reads one valid set.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &kv_node::stop_signals(), std::ptr::null_mut()) };
}

/// Unmaps memory that PHP shares between its processes (opcache's, APCu's, the server's scoreboard): after a reload
/// only the node would hold it.
fn drop_memory() {
    let Ok(maps) = std::fs::read_to_string("/proc/self/maps") else { return };
    for line in maps.lines() {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [range, permissions, _offset, _device, _inode, path, ..] = fields[..] else { continue };
        if !permissions.ends_with('s') || !(path == "/dev/zero" || path.starts_with("/anon_hugepage")) {
            continue;
        }
        let Some((from, to)) = range.split_once('-') else { continue };
        let [Ok(from), Ok(to)] = [from, to].map(|address| usize::from_str_radix(address, 16)) else { continue };
        // SAFETY: shared anonymous memory is PHP's, its extensions' or `family`'s, and none of them runs here again.
        unsafe { libc::munmap(from as *mut libc::c_void, to - from) };
    }
}

unsafe extern "C" {
    static mut environ: *mut *mut c_char;
}

/// Writes `title` over the arguments, where `ps` reads it. They and the environment lie one behind the other; the
/// environment moves away first.
fn show(title: &str) {
    let Ok(stat) = ProcStat::of("self") else { return };
    // Where the arguments and the environment begin and end.
    let numbers: Vec<usize> = (48..=51).filter_map(|field| stat.number(field)?.try_into().ok()).collect();
    let [from, arguments_end, environment, to] = numbers[..] else { return };
    if from == 0 || arguments_end <= from || environment < arguments_end || to < environment {
        return;
    }
    let kept = std::env::vars_os().filter_map(|(name, value)| {
        CString::new([name.as_encoded_bytes(), b"=", value.as_encoded_bytes()].concat()).ok()
    });
    let pointers = kept.map(CString::into_raw).chain([std::ptr::null_mut()]).collect();
    let title = &title.as_bytes()[..title.len().min(to - from - 1)];
    // SAFETY: the kernel's own words for where this process's arguments and environment lie; nothing reads them there
    // any more: this process has one thread, which runs no code of PHP's, and `environ` is replaced by a copy that is
    // never freed.
    unsafe {
        environ = Vec::leak(pointers).as_mut_ptr();
        let start = from as *mut u8;
        std::ptr::write_bytes(start, 0, to - from);
        // A title longer than the arguments were runs into the environment's place: the kernel shows it all when the
        // arguments do not end with NUL.
        std::ptr::copy_nonoverlapping(title.as_ptr(), start, title.len());
    }
}
