//! Has [porcupine](https://crates.io/crates/porcupine-rs) search for one order of the locks, swaps and fresh reads of each key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::checker::Finding;
use crate::record::{Event, Out};
use crate::run::Run;

const SEARCH_MAX: Duration = Duration::from_secs(60);

/// A lock may end so much before its TTL: the coarse clock's resolution twice, and a wake-up.
const RESOLUTION_NS: u64 = 50_000_000;

type Value = Option<String>;

/// A swap without an answer of its owner: it may be applied, and may be undone.
#[derive(Debug)]
struct Doubt {
    start: u64,
    values: [Value; 2],
}

/// A call that is not degraded. A read is a swap of the value that it has found for the same.
#[derive(Clone, Debug)]
struct Swap {
    values: [Value; 2],
    succeeded: bool,
    end: u64,
    /// From when on the new value may have expired.
    expiry: Option<u64>,
    doubts: Arc<[Doubt]>,
}

/// A value, and from when on it may have expired.
#[derive(Clone, Debug)]
struct Register;

impl Model for Register {
    type State = (Value, Option<u64>);
    type Op = Swap;
    type Metadata = ();

    fn init() -> Self::State {
        (None, None)
    }

    fn step(state: &Self::State, swap: &Swap) -> (bool, Self::State) {
        let ((value, expiry), [old, new]) = (state, &swap.values);
        let mut possible = BTreeSet::from([value]);
        possible.extend(expiry.is_some_and(|it| it <= swap.end).then_some(&None));
        let doubts = || swap.doubts.iter().filter(|it| it.start <= swap.end);
        while let Some(doubt) = doubts().find(|it| possible.contains(&it.values[0]) != possible.contains(&it.values[1]))
        {
            possible.extend(&doubt.values);
        }
        match swap.succeeded {
            true => (possible.contains(old), (new.clone(), swap.expiry)),
            false => (possible.iter().any(|it| *it != old), state.clone()),
        }
    }
}

fn value(out: &Out) -> Value {
    if let Out::Text(text) = out { Some(text.clone()) } else { None }
}

/// The value before a call that succeeds, and after it.
fn values(event: &Event) -> [Value; 2] {
    match &event.change {
        Some((old, new)) => [value(old), value(new)],
        None if event.op == "setnx" => [None, value(&event.argument)],
        None => [value(&event.out), value(&event.out)],
    }
}

fn check(events: &[&Event], open: impl Iterator<Item = Doubt>) -> CheckResult {
    let degraded = events.iter().filter(|it| it.degraded).map(|it| Doubt { start: it.start, values: values(it) });
    let doubts: Arc<[Doubt]> = degraded.chain(open).collect();
    let operation = |event: &&Event| Operation::<Register> {
        client_id: None,
        call_time: event.start as i64,
        return_time: event.end as i64,
        op: Swap {
            values: values(event),
            succeeded: event.out != Out::Bool(false),
            end: event.end,
            expiry: (event.ttl_ms != 0).then(|| event.start + event.ttl_ms * 1_000_000 - RESOLUTION_NS),
            doubts: doubts.clone(),
        },
        metadata: None,
    };
    check_operations_timeout(&events.iter().filter(|it| !it.degraded).map(operation).collect::<Vec<_>>(), SEARCH_MAX)
}

/// The answers that are not degraded have one order that keeps real time, in every fault.
pub fn conditional_calls(run: &Run) -> Finding {
    let mut finding = Finding::new(7, "linearizable");
    for (key, events) in ["s:", "x:"].into_iter().flat_map(|prefix| run.record.by_key(prefix)) {
        let open = run.record.open.iter().filter(|it| it.key == key && it.op != "get_fresh");
        let result = check(
            &events,
            open.map(|it| Doubt { start: it.start, values: [value(&it.expected), value(&it.argument)] }),
        );
        finding.check(result == CheckResult::Ok, || format!("{key}: {result:?} after {} calls", events.len()));
    }
    finding
}

#[test]
fn a_stale_read_and_a_second_winner_have_no_order() {
    let text = |text: &str| Out::Text(text.to_owned());
    let call = |at: u64, op: &str, argument, out, degraded| {
        let (key, op, owner, incarnation) = (String::new(), op.to_owned(), String::new(), (0, 0));
        let (start, end, host, pid, change, ttl_ms) = (at, at + 1, 0, 0, None, 0);
        Event { start, end, host, pid, key, op, argument, change, ttl_ms, out, degraded, incarnation, owner }
    };
    let won = call(0, "setnx", text("a"), Out::Bool(true), false);
    let timed_out = call(0, "setnx", text("a"), Out::Bool(false), true);
    let [found, missed] = [text("a"), Out::Null].map(|out| call(5, "get_fresh", Out::Null, out, false));
    let second = call(5, "setnx", text("b"), Out::Bool(true), false);
    let histories = [[&won, &found], [&timed_out, &found], [&timed_out, &second], [&won, &missed], [&won, &second]];
    assert_eq!(histories.map(|it| check(&it, [].into_iter()) == CheckResult::Ok), [true, true, true, false, false]);
}
