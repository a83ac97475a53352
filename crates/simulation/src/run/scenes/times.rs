//! The times that `docs/GUARANTEES.md` promises. Tests of real processes cannot check them on a busy machine.

use super::stage::{Stage, Traffic};
use super::*;

/// The default of `ephpm_kv.timeout_ms`, and the steps in which a thread notices its end.
const CALL_MS: u64 = 50 + 2 * STEP_MS;

/// The longest way of a message, and the step in which it is read.
const MESSAGE_MS: u64 = crate::faults::DELAY_MS.1 + STEP_MS;

impl Stage {
    /// How long the last call took, and whether it was degraded.
    fn last_call(&self) -> (u64, bool) {
        let record = self.run.workload.records.last().expect("a call");
        (record.done - record.at, record.degraded)
    }

    /// Counts on this host every 20 ms, for `ms`. Each call must end within its timeout. Returns the time until the last
    /// degraded answer, and how many calls took more than half of their timeout.
    #[track_caller]
    fn count_for(&mut self, place: HostIndex, ms: u64) -> (u64, usize) {
        let (begun, mut degraded_ms, mut slow) = (self.run.now, 0, 0);
        while self.run.now < begun + ms {
            self.count(place, 1);
            let (took_ms, degraded) = self.last_call();
            assert!(took_ms <= CALL_MS, "a call took {took_ms} ms");
            slow += usize::from(took_ms > CALL_MS / 2);
            if degraded {
                degraded_ms = self.run.now - begun;
            }
            self.run.pass(20);
        }
        (degraded_ms, slow)
    }
}

#[test]
fn the_keys_of_a_dead_host_are_degraded_for_about_two_seconds() {
    for hosts in [3, 5] {
        let mut stage = Stage::of(hosts);
        stage.count(2, 1);
        stage.play(Fault::KillHost, &[0]);
        let (degraded_ms, _) = stage.count_for(2, 4_000);
        assert!((1..3_000).contains(&degraded_ms), "degraded for {degraded_ms} ms among {hosts} hosts");
    }
}

/// The other hosts then have all that a dead host has written before that time.
#[test]
fn an_increment_reaches_all_hosts_within_20_ms_and_a_message() {
    let mut stage = Stage::of(3);
    for value in 1..=10 {
        stage.run.pass(value * 14);
        stage.count(0, 1);
        let has_it = |it: &Stage| (1..3).all(|place| it.has(place, value.to_string().as_bytes()));
        stage.within(20 + MESSAGE_MS, "all hosts have the increment", has_it);
    }
}

/// The owner still gossips, and holds its slots for the first second.
#[test]
fn calls_stop_waiting_for_a_silent_owner_after_three_timeouts() {
    let mut stage = Stage::of(3);
    stage.count(2, 1);
    stage.cut(&[0], &[2], Traffic::Tcp);
    let (degraded_ms, slow) = stage.count_for(2, 900);
    assert!(degraded_ms > 800 && (1..=3).contains(&slow), "{slow} calls have waited in {degraded_ms} ms");
}

#[test]
fn calls_end_within_their_timeout_while_gossip_is_cut() {
    let mut stage = Stage::of(3);
    stage.run.play(Fault::Cut { lines: between(&[0], &[1, 2]), data: false, gossip: true });
    stage.count_for(2, 3_000);
}

#[test]
fn the_timeout_grows_up_to_a_second_at_a_peak_and_falls_after_it() {
    for (calm_ms, times_ms) in [(0, 400..=1_000 + 2 * STEP_MS), (10_000, 25..=200)] {
        let mut stage = Stage::empty(3);
        stage.run.world.config.timeout_max_ms = 1_000;
        stage.bring_up(&[0, 1, 2]);
        for _ in 0..5 {
            stage.run.pass(100);
            let store = stage.store(2);
            store.segment().annex().delays.note(std::time::Duration::from_millis(900), store.clock().now_ms());
        }
        stage.run.pass(calm_ms);
        stage.cut(&[0], &[2], Traffic::Tcp);
        stage.count(2, 1);
        let (took_ms, degraded) = stage.last_call();
        assert!(degraded && times_ms.contains(&took_ms), "{took_ms} ms, {calm_ms} ms after the peak");
    }
}

/// The connections of a killed node close. No call that begins after their end needs to wait for it.
#[test]
fn a_lock_is_refused_at_once_if_the_node_of_its_owner_or_the_quorum_is_dead() {
    for (caller, dead) in [(2, [0, 1]), (0, [1, 2])] {
        let mut stage = Stage::empty(3);
        stage.run.world.config.conditional_timeout_ms = 5_000;
        stage.bring_up(&[0, 1, 2]);
        stage.play(Fault::KillNode, &dead);
        stage.run.pass(MESSAGE_MS);
        assert!(!stage.lock(caller, "mine"));
        let (took_ms, _) = stage.last_call();
        assert!(took_ms < 500, "n{caller} has waited {took_ms} ms");
    }
}

/// A stop may take 25 s only while another member takes keys.
#[test]
fn a_stop_waits_only_its_timeout_for_a_call_to_a_dead_owner() {
    let mut stage = Stage::of(3);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(2, 1);
    stage.play(Fault::KillHost, &[0]);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.play(Fault::Leave, &[2]);
    stage.within(2 * stage.run.config().leave_timeout_ms, "n2 has left", |it| !it.runs(2));
}
