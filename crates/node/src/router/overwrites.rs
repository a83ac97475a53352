//! Keeps a voided write from undoing the next write of its key.
//!
//! A PHP thread can stop waiting for a write that the node still has, and write the key again. If the owner voids only
//! the first write, sending it again would reverse their order.

use std::collections::VecDeque;
use std::time::Duration;

use kv_net::wire::message::Call;
use kv_store::record::KeyBuf;
use kv_store::segment::delays::PATIENCE_MAX_MS;
use kv_store::store::Op;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Only a timeout that has grown outlasts the age at which a write is voided.
const KEPT: Duration = Duration::from_millis(2 * PATIENCE_MAX_MS);

/// The recent sets and deletes that began after a thread of this host had stopped waiting for a write.
#[derive(Default)]
pub(super) struct Overwrites(Mutex<VecDeque<(Instant, KeyBuf)>>);

impl Overwrites {
    /// Records a call that begins `now`.
    pub(super) fn note(&self, call: &Call, now: Instant) {
        if matches!(call.op, Op::Set { over: None, .. } | Op::Del) {
            let mut writes = self.0.lock();
            let expired = writes.partition_point(|(at, _)| *at + KEPT < now);
            writes.drain(..expired);
            writes.push_back((now, call.key.clone()));
        }
    }

    /// Whether a later write leaves nothing of `call`, which began at `begun`.
    pub(super) fn cover(&self, call: &Call, begun: Instant) -> bool {
        let is_plain = matches!(call.op, Op::Set { over: None, .. } | Op::Del | Op::Expire { .. });
        is_plain && self.0.lock().iter().any(|(at, key)| *at > begun && *key == call.key)
    }
}

#[cfg(test)]
mod tests {
    use kv_store::record::Key;

    use super::*;

    fn call(name: &[u8], op: Op) -> Call {
        Call { key: KeyBuf::new(Key { namespace: b"", name }), op }
    }

    #[test]
    fn only_a_later_set_or_delete_of_the_key_covers_a_write() {
        let overwrites = Overwrites::default();
        let begun = Instant::now();
        let later = begun + Duration::from_millis(50);
        let first = call(b"k", Op::Del);
        overwrites.note(&first, begun);
        overwrites.note(&call(b"other", Op::Del), later);
        overwrites.note(&call(b"k", Op::Expire { ttl_ms: None }), later);
        assert!(!overwrites.cover(&first, begun));
        overwrites.note(&first, later);
        assert!(overwrites.cover(&first, begun));
        assert!(!overwrites.cover(&call(b"k", Op::Incr { deltas: vec![1], ttl_ms: None, kind: None }), begun));
    }
}
