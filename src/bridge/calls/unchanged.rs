//! Reads at an owner without moving bytes that this host has. The owner names its write, and the copy gives the bytes.

use kv_net::wire::message::{Call, Reply};
use kv_store::record::{Body, State};
use kv_store::store::Op;

use crate::bridge::host::SegmentAccess;

/// So many bytes fit into the reply's packet. They are not worth a second round trip when the copy lags.
const ALWAYS_SENT_MAX: u32 = 1_024;

impl SegmentAccess {
    /// The call to send in place of the read `call`, if this host probably has its bytes.
    pub(super) fn without_bytes(&self, call: &Call) -> Option<Call> {
        let key = call.key.as_key();
        // Most requests change their session, and its copies wait for the next batch.
        let is_held = call.op == Op::Get { bytes: true }
            && !key.is_session()
            && self.store.held(key).ok()?.is_some_and(|held| held.whole && held.len > ALWAYS_SENT_MAX);
        is_held.then(|| Call::new(call.key.clone(), Op::Get { bytes: false }))
    }

    /// Completes the reply to [`Self::without_bytes`]. `None`: the copy is of another write, so `call` must be sent.
    pub(super) fn with_own_bytes(&self, call: &Call, mut reply: Reply) -> Option<Reply> {
        if let Some(owners @ State { body: Body::Placeholder { .. }, .. }) = &mut reply.state {
            let copy = self.store.state(call.key.as_key()).ok()??;
            // After an undo, another append can have the same incarnation and length.
            let is_same = copy.has_same_bytes(owners) && (copy.stamp, copy.diverged) == (owners.stamp, owners.diverged);
            owners.body = Some(copy.body).filter(|body| is_same && matches!(body, Body::Bytes(_)))?;
        }
        Some(reply)
    }
}
