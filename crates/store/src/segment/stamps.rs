//! The hybrid logical clock of a host. See "Stamps" in `docs/design/store.md`.
//!
//! It runs with the monotonic clock, and jumps forward to any later stamp that it sees. So all hosts of a cluster have one
//! time. A wall clock only gives the first reading of a host that has met no other.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::Segment;
use super::annex::AbsenceWords;
use crate::clock::Clock;
use crate::record::{Stamp, StampCell};

/// A later wall clock is taken for this one, of the year 2090. The rounds of shares end some years after it.
const WALL_MAX_MS: u64 = 3_786_912_000_000;

/// No clock has got that far.
const STAMP_MAX: u64 = 1 << 62;

/// The clock runs on from so many milliseconds before a received stamp. That is more than a tick of the coarse clock, or
/// two hosts would push each other ahead at every tick.
const BEHIND_MS: u64 = 12;

/// A step of more milliseconds is a *jump*.
const JUMP_MS: u64 = 1_000;

/// A snapshot's age takes the time past the wall clock by at most this. A correction of that clock overstates the age.
const ADVANCE_MAX_MS: u64 = 600_000;

/// Keeps the stored offset above 0.
const OFFSET_BIAS: u64 = 1 << 62;

/// What the clock has beside its last stamp.
#[repr(C)]
pub struct StampClock {
    /// Its milliseconds less those of the monotonic clock, plus [`OFFSET_BIAS`]; 0: it has not started.
    offset: AtomicU64,
    /// The same if it has to start by itself after the load of a snapshot; 0: it starts at the wall clock.
    guess: AtomicU64,
    /// The same for [`Age::present`], which does not jump with the stamps; 0: it has not started.
    aged_to: AtomicU64,
    /// The stamp of the loaded snapshot.
    aged_from: StampCell,
    /// Its [`Age::present`].
    saved_present: StampCell,
    /// See [`Age::timeline`].
    timeline: AtomicU32,
    /// An [`AgeSource`].
    age_source: AtomicU32,
}

/// The last jump of the clock.
#[repr(C)]
pub struct Jump {
    /// [`StampClock::offset`] before it.
    offset: AtomicU64,
    /// In monotonic milliseconds.
    at_ms: AtomicU64,
}

/// The time up to which a host's TTLs have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age {
    /// The present by that time.
    pub present: Stamp,
    /// Hosts and snapshots with the same number have one time, which no wall clock has moved. 0: none.
    pub timeline: u32,
    /// What has told that time.
    pub source: AgeSource,
}

/// What has told a host its [`Age`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgeSource {
    /// Nothing: the wall clock was before that of its snapshot, so the TTLs have not run during the stop.
    Unknown,
    /// Wall clocks. The timeline is that of its snapshot.
    WallClocks,
    /// A running cluster.
    Cluster,
}

fn offset_of(stamp_ms: u64, clock: &Clock) -> u64 {
    OFFSET_BIAS + stamp_ms - clock.now_ms()
}

#[inline]
fn read(offset: &AtomicU64, clock: &Clock) -> Option<Stamp> {
    let offset = offset.load(Relaxed);
    (offset != 0).then(|| Stamp::at_ms(offset.wrapping_add(clock.now_ms()).wrapping_sub(OFFSET_BIAS)))
}

fn wall_time(clock: &Clock) -> Stamp {
    Stamp::at_ms(clock.wall_ms().min(WALL_MAX_MS))
}

impl Segment {
    /// The running clock. `None`: it has not started.
    #[inline]
    pub fn running_time(&self, clock: &Clock) -> Option<Stamp> {
        read(&self.annex().stamps.offset, clock)
    }

    /// The present, for measuring ages. It does not start the clock.
    pub fn time(&self, clock: &Clock) -> Stamp {
        let guess = || read(&self.annex().stamps.guess, clock).unwrap_or_else(|| wall_time(clock));
        self.running_time(clock).unwrap_or_else(guess).max(self.last_stamp())
    }

    /// The time of `ago_ms` ago. Only the last jump is taken out, so an earlier one can make the result too late.
    pub(crate) fn time_ago(&self, ago_ms: u64, clock: &Clock) -> Stamp {
        let since = self.jump().filter(|jump| clock.now_ms() < jump.at_ms.load(Acquire) + ago_ms);
        since.and_then(|jump| read(&jump.offset, clock)).unwrap_or_else(|| self.time(clock)).minus_ms(ago_ms)
    }

    fn jump(&self) -> Option<&Jump> {
        (!self.predates_layout_9()).then(|| &self.appendix().jump)
    }

    /// Lets the time go on from a snapshot's stamp by its age. A wall clock that is wrong by a fixed amount then does no harm.
    /// An unknown age counts as a long one, because a fold covers the shares of a host that is behind.
    pub(crate) fn guess_time(&self, saved: Stamp, age_ms: Option<u64>, clock: &Clock) {
        let age_ms = age_ms.unwrap_or(ADVANCE_MAX_MS);
        let guess =
            saved.plus_ms(age_ms).min(wall_time(clock).max(saved.plus_ms(ADVANCE_MAX_MS))).min(Stamp::RECEIVED_MAX);
        self.annex().stamps.guess.store(offset_of(guess.wall_ms(), clock), Relaxed);
    }

    /// Notes the stamp and the [`Age::present`] of the snapshot that is being loaded.
    pub(crate) fn note_loaded(&self, saved: Stamp, present: Stamp) {
        self.annex().stamps.aged_from.set(saved);
        self.annex().stamps.saved_present.set(present);
    }

    /// The milliseconds since the loaded snapshot was written. Stamps can jump, and a wall clock that is ahead overstates
    /// the [`Age`] until the other hosts correct it. So the lesser of the two counts.
    pub fn ms_since_snapshot(&self, clock: &Clock) -> u64 {
        let stamps = &self.annex().stamps;
        let by_age_ms = self.age(clock).map_or(u64::MAX, |age| age.present.ms_since(stamps.saved_present.get()));
        self.time(clock).ms_since(stamps.aged_from.get()).min(by_age_ms)
    }

    /// The absent hosts of the loaded snapshot. Their ages include the time since it was written.
    pub fn saved_absences(&self, clock: &Clock) -> [AbsenceWords; 4] {
        let passed_s = self.ms_since_snapshot(clock) / 1_000;
        self.annex().saved_absent.get().map(|[word, synced, age_s, floor, origin]| match word {
            0 => AbsenceWords::default(),
            _ => [word, synced, age_s.saturating_add(passed_s), floor, origin],
        })
    }

    /// No TTL changes.
    pub fn set_age(&self, age: Age, clock: &Clock) {
        let stamps = &self.annex().stamps;
        stamps.aged_to.store(offset_of(age.present.min(Stamp::RECEIVED_MAX).wall_ms(), clock), Relaxed);
        stamps.timeline.store(age.timeline, Relaxed);
        stamps.age_source.store(age.source as u32, Relaxed);
    }

    /// `None`: the host has neither loaded a snapshot nor been in a cluster.
    pub fn age(&self, clock: &Clock) -> Option<Age> {
        let stamps = &self.annex().stamps;
        let source = match stamps.age_source.load(Relaxed) {
            0 => AgeSource::Unknown,
            1 => AgeSource::WallClocks,
            _ => AgeSource::Cluster,
        };
        Some(Age { present: read(&stamps.aged_to, clock)?, timeline: stamps.timeline.load(Relaxed), source })
    }

    /// Whether the loaded snapshot has this stamp.
    pub(crate) fn has_loaded(&self, saved: Stamp) -> bool {
        self.annex().stamps.aged_from.get() == saved
    }

    /// The latest stamp that was given out or observed here.
    pub fn last_stamp(&self) -> Stamp {
        Stamp::from_bits(self.header().hlc.load(Acquire))
    }

    /// Starts the clock at `now`, unless it runs.
    #[cold]
    fn start_clock(&self, now: Stamp, clock: &Clock) -> Stamp {
        let offset = offset_of(now.max(self.last_stamp()).wall_ms(), clock);
        _ = self.annex().stamps.offset.compare_exchange(0, offset, Relaxed, Relaxed);
        self.running_time(clock).unwrap_or(now)
    }

    /// A new stamp: later than every stamp given out or observed here before.
    #[inline]
    pub fn hlc(&self, clock: &Clock) -> Stamp {
        let now = self.running_time(clock).unwrap_or_else(|| self.start_clock(self.time(clock), clock));
        let hlc = &self.header().hlc;
        let mut last = hlc.load(Relaxed);
        loop {
            if last >= STAMP_MAX {
                self.damaged("the clock");
            }
            let next = now.to_bits().max(last + 1);
            match hlc.compare_exchange_weak(last, next, AcqRel, Relaxed) {
                Ok(_) => return Stamp::from_bits(next),
                Err(now) => last = now,
            }
        }
    }

    /// Raises the clock to at least a received stamp.
    pub fn hlc_observe(&self, stamp: Stamp, clock: &Clock) {
        if stamp <= self.last_stamp() || stamp > Stamp::RECEIVED_MAX {
            return;
        }
        self.header().hlc.fetch_max(stamp.to_bits(), AcqRel);
        if self.running_time(clock).is_some_and(|now| stamp.ms_since(now) > BEHIND_MS) {
            let offset = offset_of(stamp.wall_ms() - BEHIND_MS, clock);
            let before = self.annex().stamps.offset.fetch_max(offset, Relaxed);
            if let Some(jump) = self.jump().filter(|_| offset > before + JUMP_MS) {
                jump.offset.fetch_max(before, Relaxed);
                jump.at_ms.store(clock.now_ms(), Release);
            }
        }
    }

    /// Observes the running clock of another host. One that has not started takes that time, whatever its wall clock says.
    pub fn hlc_follow(&self, now: Stamp, clock: &Clock) {
        if now != Stamp::NONE && now <= Stamp::RECEIVED_MAX {
            self.start_clock(now.minus_ms(BEHIND_MS), clock);
            self.hlc_observe(now, clock);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicI64;

    use super::*;

    const YEAR_MS: u64 = 31_536_000_000;

    struct Host {
        segment: Arc<Segment>,
        clock: Clock,
        hand: Arc<AtomicU64>,
        wall_ahead_ms: Arc<AtomicI64>,
    }

    impl Host {
        fn at(wall_ms: u64) -> Self {
            let (hand, wall_ahead_ms) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicI64::new(wall_ms as i64)));
            let clock = Clock::Manual(hand.clone(), wall_ahead_ms.clone());
            Self { segment: Segment::create(4 << 20).unwrap(), clock, hand, wall_ahead_ms }
        }

        fn stamp(&self) -> Stamp {
            self.segment.hlc(&self.clock)
        }
    }

    #[test]
    fn a_jump_does_not_move_the_time_before_it() {
        let host = Host::at(YEAR_MS);
        let start = host.stamp();
        host.hand.fetch_add(5_000, Relaxed);
        host.segment.hlc_observe(start.plus_ms(600_000), &host.clock);
        host.hand.fetch_add(1_000, Relaxed);
        let ago = |ms| host.segment.time_ago(ms, &host.clock).ms_since(start);
        assert_eq!([6_000, 1_001, 1_000, 0].map(ago), [0, 4_999, 600_000 - BEHIND_MS, 601_000 - BEHIND_MS]);
    }

    #[test]
    fn stamps_never_repeat_and_run_on_from_any_that_was_observed() {
        let host = Host::at(1_000);
        assert_eq!([host.stamp(), host.stamp()], [Stamp::at_ms(1_000), Stamp::at_ms(1_000).next()]);
        let later = Stamp::at_ms(57 * YEAR_MS);
        host.segment.hlc_observe(later, &host.clock);
        host.segment.hlc_observe(Stamp::RECEIVED_MAX.next(), &host.clock);
        assert_eq!(host.stamp(), later.next());
        host.hand.store(5_000, Relaxed);
        assert_eq!(host.stamp(), later.plus_ms(5_000 - BEHIND_MS));
    }

    #[test]
    fn a_wall_clock_changes_no_running_clock_and_none_that_has_met_another() {
        let (founder, joiner) = (Host::at(57 * YEAR_MS), Host::at(80 * YEAR_MS));
        let first = founder.stamp();
        founder.wall_ahead_ms.store(i64::MAX, Relaxed);
        assert_eq!(joiner.segment.time(&joiner.clock), Stamp::at_ms(80 * YEAR_MS));
        joiner.segment.hlc_follow(founder.stamp(), &joiner.clock);
        assert_eq!(joiner.stamp(), first.next().next());
        assert_eq!(Host::at(250 * YEAR_MS).stamp(), Stamp::at_ms(WALL_MAX_MS));
    }

    #[test]
    fn the_time_goes_on_from_a_snapshot_by_its_age_unless_the_wall_clock_was_mended() {
        let saved = Stamp::at_ms(57 * YEAR_MS);
        let time = |wall_ms, age_ms| {
            let host = Host::at(wall_ms);
            host.segment.guess_time(saved, Some(age_ms), &host.clock);
            host.stamp().ms_since(saved)
        };
        assert_eq!([time(70 * YEAR_MS, 5_000), time(0, 5_000)], [5_000; 2]);
        assert_eq!(time(58 * YEAR_MS, 58 * YEAR_MS), YEAR_MS);
    }

    #[test]
    fn two_hosts_whose_coarse_clocks_tick_in_turns_keep_the_pace_of_one() {
        let hosts = [Host::at(1_000), Host::at(1_000)];
        for tick in 0..2_000 {
            let (one, other) = (&hosts[tick % 2], &hosts[1 - tick % 2]);
            one.hand.fetch_add(10, Relaxed);
            other.segment.hlc_follow(one.stamp(), &other.clock);
        }
        assert_eq!(hosts[0].stamp().wall_ms(), 11_000);
    }
}
