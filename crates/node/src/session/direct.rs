//! Opens a session with one message to its owner: it takes the lock, renews the expiry, and brings the bytes if this
//! host's copy is older. Whatever else happens, the single steps of the parent module go on from there.

use kv_net::wire::message::{Call, DirectCalls};
use kv_store::error::Refusal;
use kv_store::record::{Body, State};
use kv_store::store::Op;

use super::{Data, Session, SessionHost, is_after_fault};

impl Session {
    /// Like [`Self::exists`], for a request that will [open](Self::open) the session next, to write it.
    pub async fn check_id(&mut self, host: &impl SessionHost, ttl_ms: u64) -> Result<Option<bool>, Refusal> {
        // An id that a client has made up must not cost a lock.
        self.is_read_ahead = self.held_version(host.store())?.is_some() && self.open_directly(host, ttl_ms).await;
        if self.is_read_ahead { Ok(Some(true)) } else { self.exists(host, Some(ttl_ms)).await }
    }

    /// Returns whether the session is locked and read. If not, it may be locked all the same.
    pub(super) async fn open_directly(&mut self, host: &impl SessionHost, ttl_ms: u64) -> bool {
        let Some(Data { bytes, version }) = self.lock_and_read(host, ttl_ms).await else { return false };
        (self.data, self.version, self.degraded, self.read_ms) =
            (Some(bytes), Some(version), false, Some(host.now_ms()));
        true
    }

    async fn lock_and_read(&mut self, host: &impl SessionHost, ttl_ms: u64) -> Option<Data> {
        if !host.store().options().clustered || is_after_fault(host) {
            return None;
        }
        let held = host.store().state(self.key.as_key()).ok()?.filter(|state| matches!(state.body, Body::Bytes(_)));
        let renew = Call::new(self.key.clone(), Op::Expire { ttl_ms: Some(ttl_ms) });
        let reads_unless = Some(held.as_ref().map(|state| state.incarnation).unwrap_or_default());
        let reply = self.lock.take_before(host, DirectCalls { reads_unless, ..DirectCalls::new(vec![renew]) }).await?;
        if reply.degraded || !reply.is_true() || is_after_fault(host) || self.awaits_replay(host.store()).ok()? {
            return None;
        }
        match reply.state? {
            state @ State { body: Body::Placeholder { .. }, .. } => {
                Data::of(held.filter(|held| held.has_same_bytes(&state))?)
            }
            state => Data::of(state),
        }
    }
}
