//! Groups increments of one key into one request.

use kv_net::wire::message::{Call, Reply};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::KeyBuf;
use kv_store::store::{Op, Outcome};

/// The key, TTL, kind and sign that increments must share to be combined.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub(crate) key: KeyBuf,
    ttl_ms: Option<u64>,
    kind: Option<Kind>,
    negative: bool,
}

impl Group {
    /// The group of a call of one delta; `None` for everything else.
    pub fn of(call: &Call) -> Option<Self> {
        match &call.op {
            Op::Incr { deltas, ttl_ms, kind } if deltas.len() == 1 => {
                Some(Self { key: call.key.clone(), ttl_ms: *ttl_ms, kind: *kind, negative: deltas[0] < 0 })
            }
            _ => None,
        }
    }
}

/// The reply to the increment at `index` of a combined call. It omits the key's state, which is stored once per call.
pub fn part_of(reply: &Reply, index: usize) -> Reply {
    let outcome = match &reply.outcome {
        Outcome::Values(values) => match values.get(index) {
            Some(value) => Outcome::Values(vec![*value]),
            None => Outcome::Refused(Refusal::NoOwner),
        },
        other => other.clone(),
    };
    // A caller flags a counter that was made as a limit. The test build reports each incarnation.
    let state =
        reply.state.as_ref().filter(|it| it.kind == Some(Kind::Limit) || cfg!(any(test, feature = "testing"))).cloned();
    Reply { outcome, state, degraded: reply.degraded }
}
