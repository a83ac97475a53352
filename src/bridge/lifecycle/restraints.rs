//! Frees a node process from the priority and the limits of the job that has started it. The node serves the whole host.
//!
//! The kernel lets only a privileged process lower its niceness or raise a hard limit, so each step may fail.

use std::ptr;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getpriority_process, getrlimit, setpriority_process, setrlimit};

/// The limits that would end a node, or keep it from writing its snapshot.
const LIMITS: [Resource; 5] = [Resource::Cpu, Resource::Rttime, Resource::Fsize, Resource::As, Resource::Data];

/// The most processor time that a node sets aside for its leave and its last snapshot.
const LEAVE_CPU_TIME: Duration = Duration::from_secs(30);

/// Undoes `ulimit`, `nice`, `chrt --idle` and `ionice --class idle`, as far as this process may.
pub(super) fn lift() {
    for resource in LIMITS {
        let set = |limit| setrlimit(resource, Rlimit { current: limit, maximum: limit });
        let _ = set(None).or_else(|_| set(getrlimit(resource).maximum));
    }
    // RLIMIT_NICE may allow a part of the way.
    let _ = (0..getpriority_process(None).unwrap_or(0)).find(|nice| setpriority_process(None, *nice).is_ok());
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    const IOPRIO_CLASS_SHIFT: u32 = 13;
    const IOPRIO_CLASS_IDLE: libc::c_long = 3;
    // SAFETY: the calls change this process only. The kernel reads one integer, the priority. musl wraps none of them.
    unsafe {
        if matches!(libc::syscall(libc::SYS_sched_getscheduler, 0) as libc::c_int, libc::SCHED_IDLE | libc::SCHED_BATCH)
        {
            libc::syscall(libc::SYS_sched_setscheduler, 0, libc::SCHED_OTHER, ptr::from_ref(&0_i32));
        }
        if libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0) >> IOPRIO_CLASS_SHIFT == IOPRIO_CLASS_IDLE {
            libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, 0);
        }
    }
}

/// The kernel kills a process at its limit of processor time. This has the node leave gracefully before that.
/// The next call starts a new node, whose time begins at zero.
pub(super) fn leave_before_cpu_limit() {
    let Some(limit_s) = getrlimit(Resource::Cpu).current else { return };
    let limit = Duration::from_secs(limit_s.min(i32::MAX as u64));
    let leave_at = limit - LEAVE_CPU_TIME.min(limit / 2);
    // SAFETY: zero is valid for these C types, and each call gets pointers to live values.
    let is_armed = unsafe {
        let (mut event, mut timer, mut time): (libc::sigevent, libc::timer_t, libc::itimerspec) = std::mem::zeroed();
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = libc::SIGTERM;
        time.it_value.tv_sec = leave_at.as_secs() as _;
        time.it_value.tv_nsec = leave_at.subsec_nanos().into();
        libc::timer_create(libc::CLOCK_PROCESS_CPUTIME_ID, &mut event, &mut timer) == 0
            && libc::timer_settime(timer, libc::TIMER_ABSTIME, &time, ptr::null_mut()) == 0
    };
    let effect = if is_armed { "it restarts before it reaches that" } else { "the kernel will kill it" };
    tracing::warn!(limit_s, "the node has inherited a limit of processor time (ulimit -t): {effect}");
}

/// Whether the process `node` has kept a niceness or a hard limit that a node of this process would not have.
pub(super) fn are_tighter_in(node: u32) -> bool {
    let Some(node) = Pid::from_raw(node as i32) else { return false };
    let niceness = |process| getpriority_process(process).unwrap_or(0).max(0);
    let is_tighter = |resource: Resource| {
        let mut theirs = libc::rlimit { rlim_cur: 0, rlim_max: libc::RLIM_INFINITY };
        // SAFETY: it sets no limit, and writes only to `theirs`, which stays as it is after a failure.
        unsafe { libc::prlimit(node.as_raw_nonzero().get(), resource as _, ptr::null(), &mut theirs) };
        theirs.rlim_max < getrlimit(resource).maximum.unwrap_or(libc::RLIM_INFINITY)
    };
    niceness(Some(node)) > niceness(None) || LIMITS.into_iter().any(is_tighter)
}
