use kv_store::clock::Clock;
use kv_store::segment::{MEMORY_MIN, Segment};
use kv_store::store::StoreOptions;

use super::Load::{Busy, Idle, Peak};
use super::Pings::{Answered, Unanswered};
use super::Urgency::{Patient, Plain};
use super::*;

const UNTIL_DEADLINE: u64 = u64::MAX;

fn ms(count: u64) -> Duration {
    if count == UNTIL_DEADLINE { Duration::MAX } else { Duration::from_millis(count) }
}

#[test]
fn each_wait_follows_the_load_the_lease_and_the_pings() {
    let fixed = Config { timeout_max_ms: 50, ..Config::default() };
    let usual = Config::default();
    // The settings, the wait, the load, the patience, the lease, the pings; the time that is allowed.
    let table = [
        (&usual, Wait::Reply(Plain), Idle, 0, true, Answered, 50),
        (&usual, Wait::Reply(Plain), Peak, 600, false, Answered, 600),
        (&fixed, Wait::Reply(Plain), Peak, 600, true, Answered, 50),
        (&fixed, Wait::Reply(Patient), Idle, 0, true, Answered, 1_000),
        (&usual, Wait::Owner(Plain), Idle, 600, true, Answered, 50),
        (&usual, Wait::Owner(Patient), Idle, 0, true, Answered, 1_000),
        (&usual, Wait::Owner(Plain), Busy, 600, true, Answered, UNTIL_DEADLINE),
        (&usual, Wait::Owner(Plain), Peak, 600, false, Answered, 50),
        (&usual, Wait::Confirmation(Plain), Peak, 600, true, Answered, 450),
        (&usual, Wait::Confirmation(Patient), Peak, 600, true, Unanswered, 750),
        (&usual, Wait::SessionCopy, Idle, 0, false, Answered, UNTIL_DEADLINE),
        (&usual, Wait::SessionCopy, Peak, 600, true, Unanswered, 50),
        (&fixed, Wait::SessionStep, Peak, 600, true, Answered, 3_000),
        (&usual, Wait::SessionStep, Busy, 600, true, Answered, 0),
        (&usual, Wait::SessionStep, Peak, 600, false, Answered, 0),
        (&usual, Wait::SessionStep, Peak, 600, true, Unanswered, 0),
        (&usual, Wait::Flush, Idle, 0, true, Answered, 1_000),
        (&usual, Wait::Flush, Peak, 600, true, Answered, 1_800),
        (&usual, Wait::Node(ms(500)), Idle, 0, true, Answered, 500),
        (&fixed, Wait::Node(ms(500)), Peak, 600, true, Answered, 600),
    ];
    for (config, wait, load, patience_ms, holds_lease, pings, expected_ms) in table {
        let facts = Facts { patience: ms(patience_ms), load, holds_lease };
        assert_eq!(wait.allowed(config, facts, pings), ms(expected_ms), "{wait:?}, {facts:?}, {pings:?}");
    }
    let facts = Facts { patience: ms(600), load: Peak, holds_lease: true };
    assert_eq!(Wait::Confirmation(Plain).allowed(&usual, facts, Unanswered), Duration::from_micros(37_500));
}

#[test]
fn a_deadline_moves_when_a_peak_begins_and_keeps_its_margins() {
    let options = StoreOptions { clustered: true, value_max: 1024 };
    let store = Store::open(Segment::create(MEMORY_MIN).unwrap(), Clock::manual(5_000).0, options);
    let config = Config::default();
    let deadline = Waits(&config, &store).deadline(Plain);
    assert_eq!([deadline.timeout(), deadline.for_node().timeout()], [ms(50), ms(45)]);
    store.annex().delays.note(ms(30), store.now_ms());
    assert_eq!([deadline.timeout(), deadline.for_node().timeout()], [ms(300), ms(295)]);
    assert_eq!(deadline.end_without_owner(), deadline.begun + ms(50));
    assert_eq!(deadline.keeping(ms(400)).timeout(), Duration::ZERO);
}
