//! Degraded replies: this host applies a call that no owner will apply, and estimates one whose result is unknown.

use kv_net::wire::message::{Call, Reply};
use kv_store::error::Refusal;
use kv_store::ratelimit::Hit;
use kv_store::record::{Limited, State};
use kv_store::store::{Op, Outcome, Store, Value, WriteRole};

/// The degraded answer to an unresolved call: for increments, this host's copy plus the deltas, uncounted.
pub fn estimate(store: &Store, call: &Call) -> Reply {
    let outcome = match &call.op {
        Op::Incr { deltas, .. } => Outcome::Values(estimated_values(store, call, deltas)),
        // Only the owner may count the hit. Losing one hit is better than counting it twice.
        Op::Limit { rule, hit } => store
            .limit(call.key.as_key(), rule, Hit { counts: false, ..*hit }, WriteRole::Degraded)
            .map_or_else(Outcome::Refused, Outcome::Decided),
        Op::LimitAll(calls) => {
            let asked = calls.iter().cloned().map(|call| Limited { hit: Hit { counts: false, ..call.hit }, ..call });
            let asked: Vec<Limited> = asked.collect();
            store.limit_all(&asked, |_| WriteRole::Degraded).map_or_else(Outcome::Refused, Outcome::DecidedAll)
        }
        // These operations are safe to repeat, and the owner's state replaces their local result.
        _ => store.execute(call.key.as_key(), &call.op, WriteRole::Degraded),
    };
    Reply { outcome, state: incarnation_state(store, call), degraded: true }
}

fn estimated_values(store: &Store, call: &Call, deltas: &[i64]) -> Vec<Result<i64, Refusal>> {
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

/// Applies a call on this host without an owner, and returns the degraded reply.
pub fn apply_degraded(store: &Store, call: &Call) -> Reply {
    let outcome = store.execute(call.key.as_key(), &call.op, WriteRole::Degraded);
    Reply { outcome, state: incarnation_state(store, call), degraded: true }
}

/// The state whose incarnation the test build reports.
pub fn incarnation_state(store: &Store, call: &Call) -> Option<State> {
    if cfg!(any(test, feature = "testing")) { store.state(call.key.as_key()).ok()? } else { None }
}

/// The sum of a call's absolute deltas: the unit of `ephpm_kv_lost_total`.
pub fn amount(call: &Call) -> u64 {
    match &call.op {
        Op::Incr { deltas, .. } => deltas.iter().map(|delta| delta.unsigned_abs()).fold(0, u64::saturating_add),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use kv_store::clock::Clock;
    use kv_store::record::{Body, Incarnation, Key, KeyBuf, KeyState, Share, Stamp, State, Term};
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
        let body = Body::Counter(vec![Share { origin: 7, incarnation, sequence: 1, amount: 5 }]);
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
        let call = Call { key: KeyBuf::new(key), op: Op::Incr { deltas: vec![3, 4], ttl_ms: None, kind: None } };
        let estimated = |store: &Store| estimate(store, &call).outcome;
        assert_eq!(estimated(&store), Outcome::Values(vec![Ok(8), Ok(12)]));
        let _held = store.hold(key);
        // Read from a thread that does not hold the lock.
        let estimated = std::thread::scope(|scope| scope.spawn(|| estimated(&store)).join().unwrap());
        assert_eq!(estimated, Outcome::Values(vec![Ok(3), Ok(7)]));
    }
}
