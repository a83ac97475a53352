//! The writes that a script makes while its standalone server is away.

use std::collections::BTreeMap;

use kv_net::wire::message::{Call, Reply};
use kv_node::caller::apply_degraded;
use kv_store::clock::Clock;
use kv_store::kind::Kind;
use kv_store::record::KeyBuf;
use kv_store::store::{Op, Outcome, Store, Ttl};
use parking_lot::Mutex;

use crate::bridge::Host;
use crate::bridge::lifecycle::fork::OfProcess;

/// Most keys in a backlog. Writes to further keys are refused.
const KEYS_MAX: usize = 100_000;

/// The net effect of a script's writes to one key.
#[derive(Default)]
struct Writes {
    /// The last set or delete.
    replaced: Option<Op>,
    /// The sum of the increments since.
    added: Option<i64>,
    /// The kind that they have named.
    kind: Option<Kind>,
    /// The script has set a new expiry.
    has_expiry: bool,
    /// When the key ends, in coarse monotonic milliseconds.
    expires_at: Option<u64>,
}

/// The writes of this process, by key.
#[derive(Default)]
pub(crate) struct Backlog(Mutex<OfProcess<BTreeMap<KeyBuf, Writes>>>);

impl Backlog {
    /// Applies a call to the old segment, degraded, and records it. Hits on limits count only there.
    pub(crate) fn apply(&self, store: &Store, call: &Call) -> Reply {
        let mut held = self.0.lock();
        let keys = held.own_without_drop();
        let reply = if keys.len() < KEYS_MAX || keys.contains_key(&call.key) {
            apply_degraded(store, call)
        } else {
            Reply::NO_OWNER
        };
        if matches!(reply.outcome, Outcome::Values(_) | Outcome::Done(_)) {
            keys.entry(call.key.clone()).or_default().record(store, call, &reply.outcome);
        }
        reply
    }

    /// Repeats the writes in the host's current segment.
    pub(crate) fn repeat(&self, host: &Host) {
        let keys = std::mem::take(self.0.lock().own_without_drop());
        let mut refused = None;
        for (key, mut writes) in keys {
            let now_ms = Clock::System.now_ms();
            writes.end_if_expired(now_ms);
            let Writes { mut replaced, added, kind, has_expiry, expires_at } = writes;
            let ttl_ms = expires_at.map(|at| at - now_ms);
            if let Some(Op::Set { ttl_ms: left_ms, .. }) = &mut replaced {
                *left_ms = ttl_ms;
            }
            let added = added.map(|sum| Op::Incr { deltas: vec![sum], ttl_ms, kind });
            for op in [replaced, added, has_expiry.then_some(Op::Expire { ttl_ms })].into_iter().flatten() {
                refused = match host.call(key.as_key(), op) {
                    Outcome::Refused(refusal) => Some(refusal),
                    Outcome::Values(values) => values.into_iter().find_map(Result::err).or(refused),
                    _ => refused,
                };
            }
        }
        refused.inspect(|refusal| host.log_not_moved(*refusal));
    }
}

impl Writes {
    /// If the key has expired, only a delete remains of a write that has replaced the server's value or expiry.
    fn end_if_expired(&mut self, now_ms: u64) {
        if self.expires_at.is_some_and(|at| at <= now_ms) {
            *self =
                Self { replaced: (self.replaced.is_some() || self.has_expiry).then_some(Op::Del), ..Self::default() };
        }
    }

    fn record(&mut self, store: &Store, call: &Call, outcome: &Outcome) {
        let now_ms = store.now_ms();
        self.end_if_expired(now_ms);
        match (&call.op, outcome) {
            (Op::Incr { deltas, kind, .. }, Outcome::Values(values)) => {
                self.kind = self.kind.or(*kind);
                for (delta, _) in deltas.iter().zip(values).filter(|(_, value)| value.is_ok()) {
                    self.added = Some(self.added.unwrap_or(0).saturating_add(*delta));
                }
            }
            (Op::Expire { .. }, Outcome::Done(true)) => self.has_expiry = true,
            (Op::Set { .. } | Op::Del, _) => *self = Self { replaced: Some(call.op.clone()), ..Self::default() },
            _ => {}
        }
        self.expires_at = if let Ok(Ttl::Ms(left)) = store.ttl(call.key.as_key()) { Some(now_ms + left) } else { None };
    }
}
