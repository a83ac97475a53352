//! The delays that this host has measured lately. See `docs/design/load.md`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use super::table::MEMBERS_MAX;

/// The longest [`Delays::patience_ms`]. A host that is later than this has lost its lease.
pub const PATIENCE_MAX_MS: u64 = 1_000;

/// A call waits for a processor up to five times, and the next delay may be twice the longest so far.
const FACTOR: u64 = 10;

/// The longest delay counts half after each such time, in milliseconds.
const HALF_LIFE_MS: u64 = 1_000;

/// The host is busy from this mean lateness of its node's timer on. An idle timer is about 1 ms late.
const BUSY_FROM: Duration = Duration::from_millis(3);

/// A single pause of the node must not make the host look busy for long.
const LATENESS_MAX: Duration = Duration::from_millis(20);

/// A delay from this length on is long, in milliseconds.
const LONG_MS: u64 = 20;

/// Delays last if so many of the latest 16 periods had a long one.
const LONG_PERIODS_MIN: u32 = 4;
const PERIOD_MS: u64 = 100;

/// They have ended after so many periods without one.
const CALM_PERIODS: u32 = 8;

/// The bits below the time in a word of [`Delays`].
const DELAY_BITS: u32 = u16::BITS;

/// Zero means that nothing was late. `now_ms` is always in coarse monotonic milliseconds.
#[derive(Default)]
#[repr(C)]
pub struct Delays {
    /// The time of the longest recent delay, and below it that delay in milliseconds.
    longest: AtomicU64,
    /// The latest period with a long delay. Below it, a bit for that period and each earlier one that had one.
    long_periods: AtomicU64,
    /// `ephpm_kv_node_cpu_wait_seconds_total`, in nanoseconds.
    pub node_cpu_wait_ns: AtomicU64,
    /// A bit for each index of the member table, see [`Delays::is_silent`].
    silent: [AtomicU64; MEMBERS_MAX / 64],
    /// The moving average of the lateness of the node's timer, in microseconds.
    lateness_us: AtomicU32,
    /// The process whose workers lower their priority for the node; 0: none. Earlier layouts have padding here.
    pub master_giving_way: AtomicU32,
}

impl Delays {
    /// Records how long a reply took, or how late a thread woke. A delay that no call would wait for is a fault, and
    /// says nothing about the load.
    pub fn note(&self, delay: Duration, now_ms: u64) {
        let delay_ms = delay.as_millis() as u64;
        if delay_ms >= PATIENCE_MAX_MS {
            return;
        }
        if delay_ms >= LONG_MS {
            let periods = u64::from(self.long_periods(now_ms) | 1);
            self.long_periods.fetch_max((now_ms / PERIOD_MS) << DELAY_BITS | periods, Relaxed);
        }
        if delay_ms > self.longest_ms(now_ms) {
            self.longest.fetch_max(now_ms << DELAY_BITS | delay_ms, Relaxed);
        }
    }

    /// Records how late the node's timer ran. Only the node calls this.
    pub fn note_timer(&self, late: Duration, now_ms: u64) {
        self.note(late, now_ms);
        let mean = (3 * self.lateness() + late.min(LATENESS_MAX)) / 4;
        self.lateness_us.store(mean.as_micros() as u32, Relaxed);
    }

    /// How long a reply can take at the present load, in milliseconds. It reaches its maximum only when delays last.
    pub fn patience_ms(&self, now_ms: u64) -> u64 {
        let periods = self.long_periods(now_ms).count_ones().min(LONG_PERIODS_MIN);
        let most_ms = PATIENCE_MAX_MS * u64::from(periods + 1) / u64::from(LONG_PERIODS_MIN + 1);
        (FACTOR * self.longest_ms(now_ms)).min(most_ms)
    }

    /// Whether long delays keep coming, as at a peak. A pause or a partition delays many replies too, but only once.
    pub fn are_lasting(&self, now_ms: u64) -> bool {
        let periods = self.long_periods(now_ms);
        periods.count_ones() >= LONG_PERIODS_MIN && periods.trailing_zeros() < CALM_PERIODS
    }

    /// How late the node's timer runs on average.
    pub fn lateness(&self) -> Duration {
        Duration::from_micros(self.lateness_us.load(Relaxed).into())
    }

    /// Whether the processes of this host wait for processors.
    pub fn is_busy(&self) -> bool {
        self.lateness() >= BUSY_FROM
    }

    /// Whether the member at `index` has no connection, or has been silent for longer than the load explains.
    pub fn is_silent(&self, index: u16) -> bool {
        self.silent[usize::from(index / 64)].load(Relaxed) >> (index % 64) & 1 != 0
    }

    /// Publishes [`Self::is_silent`]. Only the node calls this.
    pub fn set_silent(&self, index: u16, is_silent: bool) {
        if self.is_silent(index) != is_silent {
            self.silent[usize::from(index / 64)].fetch_xor(1 << (index % 64), Relaxed);
        }
    }

    fn long_periods(&self, now_ms: u64) -> u16 {
        let word = self.long_periods.load(Relaxed);
        let passed = (now_ms / PERIOD_MS).saturating_sub(word >> DELAY_BITS);
        (word << passed.min(DELAY_BITS.into())) as u16
    }

    fn longest_ms(&self, now_ms: u64) -> u64 {
        let word = self.longest.load(Relaxed);
        let halvings = now_ms.saturating_sub(word >> DELAY_BITS) / HALF_LIFE_MS;
        u64::from(word as u16) >> halvings.min(DELAY_BITS.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_rises_at_once_and_falls_by_halves() {
        let delays = Delays::default();
        assert_eq!(delays.patience_ms(5_000), 0);
        delays.note(Duration::from_millis(40), 5_000);
        delays.note(Duration::from_millis(1), 5_500);
        assert_eq!([5_000, 5_999, 6_000, 8_000, 900_000].map(|now| delays.patience_ms(now)), [400, 400, 200, 50, 0]);
    }

    #[test]
    fn one_long_delay_gives_only_a_part_of_the_patience() {
        let delays = Delays::default();
        let after_delay_at = |now_ms| {
            delays.note(Duration::from_millis(900), now_ms);
            delays.patience_ms(now_ms)
        };
        assert_eq!([5_000, 5_010, 5_100, 5_200, 5_300, 5_400].map(after_delay_at), [400, 400, 600, 800, 1_000, 1_000]);
    }

    #[test]
    fn delays_last_only_if_they_keep_coming() {
        let delays = Delays::default();
        (0..100).for_each(|_| delays.note(Duration::from_millis(700), 5_000));
        assert!(!delays.are_lasting(5_000));
        (1..4).for_each(|step| delays.note(Duration::from_millis(30), 5_000 + 200 * step));
        assert_eq!([5_600, 6_300, 6_400, 900_000].map(|now| delays.are_lasting(now)), [true, true, false, false]);
    }

    #[test]
    fn a_long_pause_is_no_load() {
        let delays = Delays::default();
        delays.note_timer(Duration::from_secs(5), 9_000);
        assert_eq!(delays.patience_ms(9_000), 0);
        (0..3).for_each(|_| delays.note_timer(Duration::from_millis(1), 9_300));
        assert!(!delays.is_busy());
        (0..3).for_each(|_| delays.note_timer(Duration::from_millis(6), 9_600));
        assert!(delays.is_busy());
    }
}
