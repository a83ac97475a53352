//! Finds the answers that may repeat a lost write. See `docs/design/witnesses.md`.

use kv_store::placement;
use kv_store::record::Key;
use kv_store::store::{KEEP_TTL, Op, Outcome, Store};

/// Whether a call may have succeeded, or begun a counter, only because a takeover has lost its key's last write.
#[inline]
pub fn is_unwitnessed(store: &Store, key: Key<'_>, op: &Op, outcome: &Outcome) -> bool {
    let ttl_ms = match (op, outcome) {
        (Op::Incr { deltas, ttl_ms, .. }, Outcome::Values(values))
            if values.first() == deltas.first().copied().map(Ok).as_ref() =>
        {
            *ttl_ms
        }
        _ if !op.is_conditional() || !outcome.has_changed() => return false,
        (Op::Cas { new: None, .. }, _) => return false,
        (Op::SetNx { ttl_ms, .. } | Op::Cas { ttl_ms, .. } | Op::IncrWithin { ttl_ms, .. }, _) => *ttl_ms,
        _ => None,
    };
    may_have_been_lost(store, key, ttl_ms.filter(|ttl_ms| *ttl_ms != KEEP_TTL))
}

/// Whether a takeover may have lost a script's `key` that would still live with this TTL.
#[inline]
pub fn may_have_been_lost(store: &Store, key: Key<'_>, ttl_ms: Option<u64>) -> bool {
    let unwitnessed = &store.segment().annex().unwitnessed;
    if unwitnessed.is_unused() {
        return false;
    }
    // To the steps of sessions and limits, a degraded answer means that the owner is unreachable.
    let is_internal = key.is_session() || key.is_session_lock() || key.is_limit();
    !is_internal && unwitnessed.may_lack(placement::slot(key.name), ttl_ms, store.clock().now_ms())
}
