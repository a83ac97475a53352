//! n2 returns to many keys, and gets only those that differ.

use kv_store::record::KeyBuf;
use kv_store::segment::position::WakeState;

use super::failovers::stop;
use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

const KEYS: u32 = 12_000;
const VALUE_LEN: usize = 500;

/// Lists of slots take at most so many bytes during a return.
const CHATTER: usize = 1_200_000;

/// Two summaries of a cell take at most so many bytes, and nearly each key has its own cell.
const SUMMARIES: usize = 60;

/// With shortened absences, a tombstone is freed after so many milliseconds.
const LONG_MS: u64 = 30_000;

fn key(number: u32) -> KeyBuf {
    KeyBuf::new(Key { namespace: b"", name: format!("page:{number}").as_bytes() })
}

/// Applies a write at the key's owner.
fn write(stage: &Stage, number: u32, op: &Op) {
    let key = key(number);
    let slot = placement::slot(key.as_key().name);
    let owners = stage.run.running().map(|(host, ..)| host.place).filter(|place| stage.has_lease(*place));
    let (place, term) = owners.filter_map(|it| Some((it, stage.table(it).own_term(slot)?))).next().expect("an owner");
    stage.store(place).execute(key.as_key(), op, WriteRole::Owner { term });
}

/// Every fourth key is a counter, and every third one has a TTL.
fn fill(stage: &Stage, numbers: std::ops::Range<u32>, letter: u8) {
    for number in numbers {
        let ttl_ms = (number % 3 == 0).then_some(3_600_000);
        let op = match number % 4 {
            0 => Op::Incr { deltas: vec![1], ttl_ms, kind: None },
            _ => Op::Set { value: vec![letter; VALUE_LEN].into(), ttl_ms, kind: None, over: None },
        };
        write(stage, number, &op);
    }
}

fn filled() -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.memory = 32 << 20;
    stage.run.world.config.small_value_max = 512;
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.run.shorten_absences();
    stage.bring_up(&[0, 1, 2]);
    fill(&stage, 0..KEYS, b'a');
    stage.run.pass(GOES_ON_MS);
    stage
}

fn cut_off_n2(stage: &mut Stage) {
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
}

fn received(stage: &Stage) -> usize {
    (0..2).map(|from| stage.run.world.network.lock().bytes(from, 2) as usize).sum()
}

#[track_caller]
fn assert_copies_agree(stage: &Stage) {
    let copy = |place, number| {
        let state = stage.store(place).state(key(number).as_key()).expect("a free shard");
        state.and_then(|it| Some((kv_store::store::text_of(&it)?, it.term, it.stamp)))
    };
    (0..KEYS + 50).for_each(|number| assert_eq!(copy(2, number), copy(0, number), "{number}"));
}

#[test]
fn a_host_that_returns_gets_only_what_differs() {
    for (has_stopped, has_missed_deletes) in [(false, false), (false, true), (true, true)] {
        let mut stage = filled();
        if has_stopped {
            stop(&mut stage, &[2]);
        }
        cut_off_n2(&mut stage);
        fill(&stage, KEYS - 50..KEYS + 50, b'b');
        (0..50).filter(|_| has_missed_deletes).for_each(|number| write(&stage, number, &Op::Del));
        stage.run.pass_quietly(LONG_MS);
        let before = received(&stage);
        stage.run.heal();
        stage.bring_up(&[2]);
        stage.run.pass(SPREAD_MS);
        assert_copies_agree(&stage);
        let (bytes, most) = (received(&stage) - before, CHATTER + KEYS as usize * SUMMARIES);
        assert!(bytes < most, "{bytes} bytes, stopped: {has_stopped}, deletes: {has_missed_deletes}");
    }
}

#[test]
fn a_cut_between_the_comparison_and_the_pull_brings_no_deleted_key_back() {
    let mut stage = filled();
    cut_off_n2(&mut stage);
    write(&stage, 1, &Op::Del);
    stage.run.pass_quietly(LONG_MS);
    stage.run.heal();
    stage.until("n2 has dropped its copies", |it| it.wake(2) == WakeState::Dropped);
    cut_off_n2(&mut stage);
    assert_ne!(stage.store(2).state(key(2).as_key()), Ok(None));
    write(&stage, 2, &Op::Del);
    stage.run.pass_quietly(LONG_MS);
    stage.heal();
    stage.run.pass(SPREAD_MS);
    assert_eq!(stage.store(2).state(key(2).as_key()), Ok(None));
    assert_copies_agree(&stage);
}
