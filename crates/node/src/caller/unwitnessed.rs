//! Finds the answers that may repeat a lost write. See `docs/design/witnesses.md`.

use kv_net::wire::message::Call;
use kv_store::record::Key;
use kv_store::segment::Segment;
use kv_store::store::{KEEP_TTL, Op, Outcome, Store};

/// Whether a call may have succeeded, or begun a counter, only because a takeover has lost its key's last write.
#[inline]
pub fn is_unwitnessed(store: &Store, key: Key<'_>, op: &Op, outcome: &Outcome) -> bool {
    let has_won = match (op, outcome) {
        (Op::Incr { deltas, .. }, Outcome::Values(values)) => {
            values.first() == deltas.first().copied().map(Ok).as_ref()
        }
        _ => can_win(op) && outcome.has_changed(),
    };
    has_won && may_have_been_lost(store, key, ttl_of(op))
}

/// Whether [`is_unwitnessed`] holds for some outcome of `call`.
pub(super) fn may_be_flagged(segment: &Segment, call: &Call, now_ms: u64) -> bool {
    let has_flag = can_win(&call.op) || call.op.is_incr();
    has_flag && may_lack(segment, call.key.as_key(), ttl_of(&call.op), now_ms)
}

/// Whether a takeover may have lost a script's `key` that would still live with this TTL.
#[inline]
pub fn may_have_been_lost(store: &Store, key: Key<'_>, ttl_ms: Option<u64>) -> bool {
    !store.annex().unwitnessed.is_unused() && may_lack(store.segment(), key, ttl_ms, store.now_ms())
}

fn may_lack(segment: &Segment, key: Key<'_>, ttl_ms: Option<u64>, now_ms: u64) -> bool {
    // To the steps of sessions and limits, a degraded answer means that the owner is unreachable.
    let is_internal = key.is_session() || key.is_session_lock() || key.is_limit();
    !is_internal && segment.annex().unwitnessed.may_lack(key.slot(), ttl_ms, now_ms)
}

fn can_win(op: &Op) -> bool {
    op.is_conditional() && !matches!(op, Op::Cas { new: None, .. })
}

fn ttl_of(op: &Op) -> Option<u64> {
    match op {
        Op::Incr { ttl_ms, .. } | Op::SetNx { ttl_ms, .. } | Op::Cas { ttl_ms, .. } | Op::IncrWithin { ttl_ms, .. } => {
            ttl_ms.filter(|ttl_ms| *ttl_ms != KEEP_TTL)
        }
        _ => None,
    }
}
