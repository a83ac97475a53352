//! Degraded replies: this host applies a call that no owner will apply, and estimates one whose result is unknown.

use kv_net::wire::message::{Call, Reply};
use kv_store::error::Refusal;
use kv_store::metrics::{Lost, OpKind};
use kv_store::ratelimit::Hit;
use kv_store::record::{Key, Limited, Stamp, State};
use kv_store::store::{Expected, Op, Outcome, Store, Value, WriteRole};

/// The degraded answer to a call that an owner may have applied. Afterwards this host's entry shows the call, so that later
/// ones build on it. Only an amount waits until the call is resolved.
pub fn estimate(store: &Store, call: &Call) -> Reply {
    let key = call.key.as_key();
    let outcome = match &call.op {
        Op::Incr { .. } => {
            expect_counter(store, call);
            Outcome::Values(estimated_values(store, call))
        }
        // Only the owner may count the hit. Losing one hit is better than counting it twice.
        Op::Limit { rule, hit } if rule.policy.adds_up() => {
            let decision = store.limit(key, rule, Hit { counts: false, ..*hit }, WriteRole::Degraded);
            expect_counter(store, call);
            decision.map_or_else(Outcome::Refused, Outcome::Decided)
        }
        Op::LimitAll(calls) => {
            let asked = calls.iter().cloned().map(|call| Limited { hit: Hit { counts: false, ..call.hit }, ..call });
            let asked: Vec<Limited> = asked.collect();
            store.limit_all(&asked, |_| WriteRole::Degraded).map_or_else(Outcome::Refused, Outcome::DecidedAll)
        }
        // Their result replaces that of the owner, so they are safe to repeat.
        Op::Set { .. } | Op::Del | Op::Expire { .. } | Op::Limit { .. } => {
            after_buffered(store, call, || store.execute_unanswered(key, &call.op, call.stamp))
        }
        _ => store.execute(key, &call.op, WriteRole::Degraded),
    };
    Reply { outcome, state: incarnation_state(store, call), degraded: true }
}

/// The same answer to an increment, without a change of the store.
pub fn estimate_uncounted(store: &Store, call: &Call) -> Reply {
    Reply { outcome: Outcome::Values(estimated_values(store, call)), state: None, degraded: true }
}

/// Begins the counter that `call` may create at its owner. If the store refuses, the amount does that when it is resolved.
pub fn expect_counter(store: &Store, call: &Call) -> Expected {
    let key = call.key.as_key();
    let (ttl_ms, kind) = match &call.op {
        Op::Incr { ttl_ms, kind, .. } => (*ttl_ms, *kind),
        Op::Limit { rule, hit } if rule.policy.adds_up() && hit.counts && hit.cost > 0 => (Some(rule.window_ms), None),
        _ => return Expected::ANY,
    };
    store.expect_buffered(key, call.made_at);
    store.expect_counter(key, ttl_ms, kind, call.stamp, call.made_at)
}

fn estimated_values(store: &Store, call: &Call) -> Vec<Result<i64, Refusal>> {
    let deltas = call.op.deltas();
    let held = store.read(call.key.as_key(), |value| match value {
        Value::Int(value) => Ok(value),
        Value::Bytes(_) | Value::Placeholder(_) => Err(Refusal::NotAnInteger),
    });
    let mut sum = match held {
        Ok(Some(Ok(value))) => value,
        // A paused process may hold the shard's lock. The owner may still count the call, so do not refuse it.
        Ok(None) | Err(Refusal::Busy) => 0,
        Ok(Some(Err(refusal))) | Err(refusal) => return vec![Err(refusal); deltas.len()],
    };
    deltas
        .iter()
        .map(|delta| {
            let next = sum.checked_add(*delta).ok_or(Refusal::Overflow)?;
            sum = next;
            Ok(next)
        })
        .collect()
}

/// The answer to a call that the node has answered with `reply`. It leaves an overtaken call to its thread.
pub fn answer_of_node(store: &Store, call: &Call, reply: Reply) -> Reply {
    let is_left = reply.outcome == Outcome::Refused(Refusal::NoOwner) && super::is_overtaken(store, call);
    if is_left { estimate(store, call) } else { reply }
}

/// An owner without a quorum may lack amounts that this host knew before `call`. Its answer gets them, so that it does
/// not fall below an earlier one.
pub fn with_known_amounts(store: &Store, call: &Call, mut reply: Reply) -> Reply {
    if reply.degraded
        && let (Outcome::Values(values), Some(answered)) = (&mut reply.outcome, &reply.state)
        && let Some(theirs) = answered.counted()
        && let Ok(Some(own)) = store.state_up_to(call.key.as_key(), 0)
        && let Some(known) = own.counted().filter(|_| own.incarnation == answered.incarnation)
    {
        let mut joined = theirs.clone();
        joined.join(known.iter().filter(|share| share.read_at < call.stamp));
        let lacking = i64::try_from(joined.sum() - theirs.sum()).unwrap_or(0);
        values.iter_mut().flatten().for_each(|value| *value = value.saturating_add(lacking));
    }
    reply
}

/// Lets an operation on this host follow the amounts that wait in the buffer. Returns the sum that a set or a delete drops.
pub fn follow_buffered(store: &Store, key: Key<'_>, kind: OpKind) -> u64 {
    if kind != OpKind::Get {
        store.expect_buffered(key, Stamp::NONE);
    }
    if matches!(kind, OpKind::Set | OpKind::Del) { store.end_buffered(key) } else { 0 }
}

/// Has `execute` apply `call` after [`follow_buffered`]. If it refuses, the dropped amounts count as lost.
pub fn after_buffered(store: &Store, call: &Call, execute: impl FnOnce() -> Outcome) -> Outcome {
    let dropped = follow_buffered(store, call.key.as_key(), call.op.kind());
    let outcome = execute();
    if dropped != 0 && matches!(outcome, Outcome::Refused(_)) {
        store.metrics().lose(Lost::Refused, dropped);
    }
    outcome
}

/// Applies a call on this host without an owner, and returns the degraded reply.
pub fn apply_degraded(store: &Store, call: &Call) -> Reply {
    let outcome = after_buffered(store, call, || store.execute(call.key.as_key(), &call.op, WriteRole::Degraded));
    Reply { outcome, state: incarnation_state(store, call), degraded: true }
}

/// The state whose incarnation the test build reports.
pub fn incarnation_state(store: &Store, call: &Call) -> Option<State> {
    if cfg!(any(test, feature = "testing")) { store.state(call.key.as_key()).ok()? } else { None }
}

/// The sum of a call's absolute deltas: the unit of `ephpm_kv_lost_total`.
pub fn amount(call: &Call) -> u64 {
    call.op.deltas().iter().map(|delta| delta.unsigned_abs()).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use kv_store::clock::Clock;
    use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Name, Share, Stamp, State, Term};
    use kv_store::segment::Segment;
    use kv_store::store::StoreOptions;

    use super::*;

    #[test]
    fn an_unresolved_increment_is_not_refused_when_its_shard_is_busy() {
        let options = StoreOptions { clustered: true, value_max: 1 << 20 };
        let store = Store::try_open(Segment::create(4 << 20).unwrap(), Clock::System, options).unwrap();
        let key = Key { namespace: b"", name: b"key" };
        // Another host's share makes the read take the shard's lock.
        let incarnation = Incarnation { stamp: Stamp::from_bits(1), origin: 7 };
        let body =
            Body::Counter([Share::new(incarnation, Name::from_word(7), Stamp::from_bits(1), 5)].into_iter().collect());
        let state = State {
            term: Term::from_bits(1),
            stamp: Stamp::from_bits(1),
            incarnation,
            ttl_ms: None,
            diverged: None,
            body,
            kind: None,
        };
        store.apply_copy(&KeyState { key: KeyBuf::new(key), state }, true);
        let call = Call::new(KeyBuf::new(key), Op::Incr { deltas: vec![3, 4], ttl_ms: None, kind: None });
        let estimated = |store: &Store| estimate(store, &call).outcome;
        assert_eq!(estimated(&store), Outcome::Values(vec![Ok(8), Ok(12)]));
        let _held = store.hold(key);
        // Read from a thread that does not hold the lock.
        let estimated = std::thread::scope(|scope| scope.spawn(|| estimated(&store)).join().unwrap());
        assert_eq!(estimated, Outcome::Values(vec![Ok(3), Ok(7)]));
    }
}
