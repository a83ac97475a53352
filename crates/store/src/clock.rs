//! Reads the system's clocks, or a manual clock in tests.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// Host-monotonic milliseconds, comparable between all processes of this host.
#[derive(Clone, Debug, Default)]
pub enum Clock {
    /// The kernel's coarse monotonic clock: 6 ns to read, resolution one tick (1 to 10 ms).
    #[default]
    System,
    /// A clock that tests move by hand, and the milliseconds by which its wall clock is ahead of it.
    Manual(Arc<AtomicU64>, Arc<AtomicI64>),
}

/// One moment on the clocks that a lease needs, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// See [`Clock::now_ms`].
    pub now_ms: u64,
    /// The coarse wall clock and the time since boot. `None`: the clock is manual, and knows no suspend.
    pub system_ms: Option<(u64, u64)>,
}

impl Clock {
    /// A manual clock and the handle that moves it (milliseconds).
    pub fn manual(start_ms: u64) -> (Self, Arc<AtomicU64>) {
        let hand = Arc::new(AtomicU64::new(start_ms));
        (Self::Manual(hand.clone(), Arc::default()), hand)
    }

    /// Coarse monotonic milliseconds.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        match self {
            Self::System => read_ms(libc::CLOCK_MONOTONIC_COARSE),
            Self::Manual(hand, _) => hand.load(Ordering::Relaxed),
        }
    }

    /// Milliseconds since boot, including time in suspend. Use it to measure delays and absences.
    pub fn since_boot_ms(&self) -> u64 {
        match self {
            Self::System => read_ms(libc::CLOCK_BOOTTIME),
            Self::Manual(hand, _) => hand.load(Ordering::Relaxed),
        }
    }

    /// Reads the clocks of a lease.
    pub fn moment(&self) -> Moment {
        let system_ms = matches!(self, Self::System).then(|| (self.wall_ms(), self.since_boot_ms()));
        Moment { now_ms: self.now_ms(), system_ms }
    }

    /// Wall-clock milliseconds since 1970. They start the stamps of a cluster, and measure how long a host was stopped.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        match self {
            Self::System => read_ms(libc::CLOCK_REALTIME_COARSE),
            Self::Manual(_, ahead_ms) => self.now_ms().saturating_add_signed(ahead_ms.load(Ordering::Relaxed)),
        }
    }
}

/// Wall-clock nanoseconds since 1970: the generation of a node, new at every start.
pub fn generation() -> u64 {
    let time = read(libc::CLOCK_REALTIME);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Formats milliseconds since 1970 for a log line, in UTC.
pub fn show_time(wall_ms: u64) -> impl std::fmt::Display {
    const END_OF_YEAR_9999_S: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(
        std::time::UNIX_EPOCH + std::time::Duration::from_secs((wall_ms / 1_000).min(END_OF_YEAR_9999_S)),
    )
}

#[inline]
fn read_ms(id: libc::clockid_t) -> u64 {
    let time = read(id);
    time.tv_sec as u64 * 1_000 + time.tv_nsec as u64 / 1_000_000
}

type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> libc::c_int;

/// The function that PHP's own `time()` sees. PHP binds a module straight to the C library, past a preloaded libfaketime.
static WALL_CLOCK: LazyLock<ClockGettime> = LazyLock::new(|| {
    // SAFETY: this looks a symbol up in the program. It is NULL or has this type.
    let found = unsafe {
        let symbol = libc::dlsym(libc::dlopen(std::ptr::null(), libc::RTLD_LAZY), c"clock_gettime".as_ptr());
        std::mem::transmute::<*mut libc::c_void, Option<ClockGettime>>(symbol)
    };
    found.unwrap_or(libc::clock_gettime)
});

#[inline]
fn read(id: libc::clockid_t) -> libc::timespec {
    let read = if matches!(id, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE) {
        *WALL_CLOCK
    } else {
        libc::clock_gettime
    };
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec to write to, and these clock ids exist on every supported kernel.
    unsafe { read(id, &mut time) };
    time
}
