//! Judges how the other members answer this node: which ones it suspects, and which ones it complains of.
//!
//! This module does no I/O and reads no clock. Times are milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A suspicion, and the memory of a late reply, last this long.
const WINDOW_MS: u64 = 1_000;

/// Stalls within this time count once: a member that has paused answers its late pings one by one.
const STALL_MS: u64 = 70;

/// A member with this many stalls in one window keeps missing deadlines.
const STALLS_MAX: usize = 3;

/// A member that gossips cannot be dialled if calls to it have been stopped for this long.
const UNREACHABLE_MS: u64 = 1_500;

/// A member is slow only if it takes this many times the mean lateness of this node's own timer. If all are busy, moving
/// the slots helps nobody.
const LATENESS_FACTOR: u32 = 20;

/// The replies of the other members, by node id.
#[derive(Debug, Default)]
pub struct Health {
    /// The deadline of a reply while this host is idle, and at the moment.
    idle_deadline_ms: u64,
    deadline_ms: u64,
    /// When this node's own timer is due, and when it last ran late. Replies are late then through its own fault.
    due_ms: u64,
    stalled_ms: u64,
    /// When a member was last joining or leaving.
    pub moved_ms: u64,
    members: BTreeMap<String, Record>,
}

#[derive(Debug, Default)]
struct Record {
    suspected_until_ms: u64,
    /// When the latest stalls were noticed.
    stalls_ms: VecDeque<u64>,
    /// It has not replied since the latest one.
    is_stalled: bool,
    unreachable_since_ms: Option<u64>,
}

impl Health {
    /// `deadline_ms`: the time in which a member must answer a call.
    pub fn new(deadline_ms: u64) -> Self {
        Self { idle_deadline_ms: deadline_ms, deadline_ms, ..Self::default() }
    }

    /// Records that this node's timer runs. It was due `period_ms` after the last time.
    pub fn tick(&mut self, period_ms: u64, now_ms: u64) {
        if now_ms > self.due_ms + self.deadline_ms / 2 {
            self.stalled_ms = now_ms;
        }
        self.due_ms = now_ms + period_ms;
    }

    /// Records how late this node's timer runs on average.
    pub fn set_lateness(&mut self, lateness: Duration) {
        self.deadline_ms = self.idle_deadline_ms.max((LATENESS_FACTOR * lateness).as_millis() as u64);
    }

    /// Forgets the members for which `stays` is false.
    pub fn retain(&mut self, stays: impl Fn(&str) -> bool) {
        self.members.retain(|node_id, _| stays(node_id));
    }

    /// The time in which a member must answer.
    pub fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    /// Records that a call to a member has timed out.
    pub fn suspect(&mut self, node_id: &str, now_ms: u64) {
        self.record(node_id).suspected_until_ms = now_ms + WINDOW_MS;
    }

    /// Records that a ping has just passed its deadline. The stall counts now, so that the member finds the complaint as
    /// soon as it runs again.
    pub fn note_overdue(&mut self, node_id: &str, now_ms: u64) {
        self.suspect(node_id, now_ms);
        let is_own_fault = self.stalled_ms + self.deadline_ms > now_ms || now_ms > self.due_ms + self.deadline_ms / 2;
        let Record { stalls_ms, is_stalled, .. } = self.record(node_id);
        if !is_own_fault && !*is_stalled && stalls_ms.front().is_none_or(|last_ms| now_ms >= last_ms + STALL_MS) {
            *is_stalled = true;
            stalls_ms.push_front(now_ms);
            stalls_ms.truncate(STALLS_MAX);
        }
    }

    /// Records that a member has answered a ping after `took_ms`.
    pub fn note_reply(&mut self, node_id: &str, took_ms: u64, now_ms: u64) {
        self.record(node_id).is_stalled = false;
        if took_ms > self.deadline_ms / 2 {
            self.suspect(node_id, now_ms);
        }
    }

    /// Forgets the stalls of a member so far.
    pub fn excuse(&mut self, node_id: &str) {
        self.record(node_id).stalls_ms.clear();
    }

    /// Records whether a member is alive in gossip although calls to it are stopped.
    pub fn set_unreachable(&mut self, node_id: &str, is_so: bool, now_ms: u64) {
        let since_ms = &mut self.record(node_id).unreachable_since_ms;
        *since_ms = is_so.then(|| since_ms.unwrap_or(now_ms));
    }

    /// Whether a member has just been slow, so that it is worth pinging often.
    pub fn is_suspected(&self, node_id: &str, now_ms: u64) -> bool {
        self.members.get(node_id).is_some_and(|record| now_ms < record.suspected_until_ms)
    }

    /// Whether a member keeps missing deadlines.
    pub fn is_slow(&self, node_id: &str, now_ms: u64) -> bool {
        let oldest_ms = self.members.get(node_id).and_then(|record| record.stalls_ms.get(STALLS_MAX - 1));
        oldest_ms.is_some_and(|oldest_ms| now_ms < oldest_ms + WINDOW_MS)
    }

    /// Whether a member cannot be dialled, or never answers in time.
    pub fn is_unreachable(&self, node_id: &str, now_ms: u64) -> bool {
        let since_ms = self.members.get(node_id).and_then(|record| record.unreachable_since_ms);
        let wait_ms = UNREACHABLE_MS * self.deadline_ms / self.idle_deadline_ms;
        since_ms.is_some_and(|since_ms| now_ms >= since_ms + wait_ms)
    }

    fn record(&mut self, node_id: &str) -> &mut Record {
        self.members.entry(node_id.to_owned()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_pause_is_not_slow_but_repeated_short_ones_are() {
        let mut health = Health::new(50);
        health.due_ms = 10_000;
        (0..27).for_each(|ping| health.note_overdue("a", 4_450 + 20 * ping));
        (0..30).for_each(|ping| health.note_reply("a", 600 - 20 * ping, 5_000 + ping / 10));
        assert!(health.is_suspected("a", 5_010) && !health.is_slow("a", 5_010));
        assert!(!health.is_suspected("a", 6_010));
        for now_ms in [7_000, 7_100] {
            health.note_overdue("a", now_ms);
            health.note_reply("a", 70, now_ms + 20);
        }
        assert!(!health.is_slow("a", 7_199));
        health.note_overdue("a", 7_200);
        assert!(health.is_slow("a", 7_200) && !health.is_slow("b", 7_200) && !health.is_slow("a", 8_000));
    }

    #[test]
    fn a_node_that_stalls_itself_finds_no_member_slow() {
        let mut health = Health::new(50);
        for now_ms in (1_000..2_000).step_by(100) {
            health.note_overdue("before the timer", now_ms);
            health.note_reply("before the timer", 80, now_ms);
            health.tick(20, now_ms);
            health.note_overdue("after the timer", now_ms);
            health.note_reply("after the timer", 80, now_ms);
        }
        assert!(!health.is_slow("before the timer", 1_900) && !health.is_slow("after the timer", 1_900));
    }

    #[test]
    fn a_busy_node_suspects_no_member_that_is_as_busy() {
        let mut health = Health::new(50);
        health.set_lateness(Duration::from_millis(10));
        health.note_reply("busy", 90, 1_000);
        health.note_reply("slow", 400, 1_000);
        assert!(!health.is_suspected("busy", 1_000));
        assert!(health.is_suspected("slow", 1_000));
        health.set_lateness(Duration::from_millis(1));
        assert_eq!(health.deadline_ms(), 50);
    }

    #[test]
    fn a_member_is_unreachable_only_without_a_break() {
        let mut health = Health::new(50);
        for (is_so, now_ms) in [(true, 0), (false, 1_000), (true, 1_100), (true, 2_000)] {
            health.set_unreachable("a", is_so, now_ms);
        }
        assert!(!health.is_unreachable("a", 2_599) && health.is_unreachable("a", 2_600));
    }
}
