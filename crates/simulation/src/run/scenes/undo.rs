//! The write of a refused append is hidden under another one when its undo comes.

use super::stage::{Stage, Traffic};
use super::*;
use crate::history::Ret;

/// An owner looks for lost bytes for 30 s while a member is missing. In milliseconds.
const FALLBACK_MS: u64 = 40_000;

fn append(word: &'static [u8]) -> Op {
    Op::Append { value: word.into(), kind: None }
}

/// Needs an undo that restores the earlier write under its own id. With a new id on each host, no host could complete
/// the placeholder of another.
#[test]
fn every_host_undoes_a_chain_of_refused_appends_to_the_same_write() {
    let mut stage = Stage::of(3);
    stage.call(0, append(b"1,"));
    stage.until_all_have("1,");
    let confirmed = stage.state(0).expect("the value").write_id();
    stage.hold_back(1, 0);
    stage.hold_back(2, 0);
    stage.run.call(0, 0, append(b"2,"));
    stage.until("n0 has the first append", |it| it.has(0, b"1,2,"));
    stage.run.call(0, 0, append(b"3,"));
    stage.until_all_have("1,2,3,");
    assert!(!matches!(stage.result(), Ret::Value(_)));
    stage.heal();
    stage.until_all_have("1,");
    for place in 0..3 {
        assert_eq!(stage.state(place).expect("the value").write_id(), confirmed, "n{place}");
    }
}

/// Needs an undo that knows the new id of a fallback.
#[test]
fn a_refused_append_is_undone_after_a_lost_value_has_fallen_back_to_it() {
    let mut stage = Stage::of(5);
    stage.call(0, append(LARGE));
    let refused = [LARGE, b"refused,"].concat();
    // n4 gets no reply, and cannot send its undo until the heal.
    stage.hold_back(0, 4);
    stage.run.call(4, 0, append(b"refused,"));
    stage.until("the replica has the append", |it| it.has(1, &refused));
    stage.cut(&[4], &[0, 1, 2, 3], Traffic::All);
    assert!(!matches!(stage.result(), Ret::Value(_)));

    stage.hold_back(0, 1);
    stage.run.call(0, 0, append(b"lost,"));
    let is_longer = |state: State| state.byte_len() > Some(refused.len() as u32);
    stage.until("n2 has the next placeholder", |it| it.state(2).is_some_and(is_longer));
    stage.play(Fault::KillHost, &[0]);
    stage.until("n1 has pulled that placeholder", |it| it.has_placeholder(1));
    stage.within(FALLBACK_MS, "n1 has fallen back", |it| it.has(1, &refused));
    stage.heal();
    stage.until("the append is undone", |it| it.has(1, LARGE));
}

#[test]
fn an_undone_swap_restores_the_expiry_however_long_its_caller_has_waited() {
    for caller in [0, 1] {
        let mut stage = Stage::of(5);
        let ends_at = stage.run.now + 60_000;
        stage.call(0, Op::Set { value: "old".into(), ttl_ms: Some(60_000), kind: None, over: None });
        stage.until_all_have("old");
        stage.cut(&[0, 1], &[2, 3, 4], Traffic::Tcp);
        let swap = Op::Cas { expected: Some("old".into()), new: Some("new".into()), ttl_ms: None, kind: None };
        let (mut thread, Run { now, hosts, workload, .. }) = (Thread::new(caller, 1, Random::new(0)), &mut stage.run);
        thread.is_direct = true;
        thread.call(*now, 0, swap, &mut hosts[caller], workload);
        stage.run.threads.push(thread);
        assert!(matches!(stage.result(), Ret::Refused(_)));
        stage.heal();
        stage.run.pass(500);
        stage.until_all_have("old");
        let ttl_ms = stage.state(0).and_then(|state| state.ttl_ms).expect("an expiry");
        assert!((stage.run.now + ttl_ms).abs_diff(ends_at) < 100, "n{caller}: {ttl_ms} ms at {}", stage.run.now);
    }
}
