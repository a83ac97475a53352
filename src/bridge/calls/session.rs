//! Runs the steps of a session in a PHP thread, and names the holders of scripts' own locks.

use std::time::Duration;

use bytes::Bytes;
use kv_net::wire::message::{DirectCalls, Reply, Request};
use kv_node::session::{Session, SessionHost, busy_owner, read_newest};
use kv_store::config::Config;
use kv_store::error::Refusal;
use kv_store::record::{Key, KeyBuf, State};
use kv_store::segment::holder::Holder;
use kv_store::store::{Op, Store, Value};

use crate::bridge::Read;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::transport::direct::run_blocking;

/// The calls of a session as a PHP thread makes them: each blocks until it has its answer.
pub struct BlockingCalls<'a> {
    host: &'a Host,
    access: &'a SegmentAccess,
}

impl Host {
    /// Runs `steps` of a session to their end. Error: the extension is disabled.
    pub fn run_session<T>(&self, steps: impl AsyncFnOnce(&BlockingCalls<'_>) -> T) -> Result<T, Refusal> {
        Ok(run_blocking(steps(&BlockingCalls { host: self, access: self.access()? })))
    }

    /// `ephpm_kv.session_read_renews`
    pub fn read_renews_session(&self) -> bool {
        self.current().is_ok_and(|access| access.config.session_read_renews)
    }

    /// Reads at the key's owner. During a fault it asks the other members for a session, too.
    pub fn get_fresh(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        if key.is_session() {
            self.run_session(async |calls| read_newest(calls, key).await)?
        } else {
            self.read(key, true, bytes_of)
        }
    }

    /// After a script has set or deleted `key`. If that is the session of a framework, waits until a busy owner has it.
    pub fn deliver_session(&self, key: Key<'_>) {
        if self.degraded() && key.is_session() {
            _ = self.run_session(async |calls| busy_owner::await_replay(calls, key, calls.now_ms()).await);
        }
    }

    /// Lets the next request have the session.
    pub fn close_session(&self, mut session: Session, has_script_ended: bool) {
        #[cfg(feature = "testing")]
        if kv_node::fault_injection::keeps_lock() {
            return;
        }
        _ = self.run_session(async |calls| {
            if !(has_script_ended && session.release_at_end(calls)) {
                session.close(calls).await;
            }
        });
    }

    /// A new value for a lock that ends with this process. Where the kernel does not name the process it is only unique.
    pub fn lock_token(&self) -> String {
        Holder::token(self.access().map_or(0, |access| access.segment.origin()))
    }

    /// Replaces a lock of a process of this host that has ended by the lock `value`; whether it did.
    pub(crate) fn take_over(&self, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        let segment = self.access()?.segment.origin();
        let is_dead =
            |held: &Bytes| Holder::parse(held).is_some_and(|held| held.is_of(segment) && held.process.is_gone());
        match self.get(key, bytes_of)?.filter(is_dead) {
            Some(held) => self.cas(key, Some(&held), Some(value), ttl_ms),
            None => Ok(false),
        }
    }
}

pub(crate) fn bytes_of(value: Value<'_>) -> Bytes {
    match value {
        Value::Bytes(bytes) => bytes.into_owned().into(),
        Value::Int(number) => number.to_string().into(),
        Value::Placeholder(_) => Bytes::new(),
    }
}

impl SessionHost for BlockingCalls<'_> {
    fn store(&self) -> &Store {
        &self.access.store
    }

    fn config(&self) -> &Config {
        &self.access.config
    }

    fn degraded(&self) -> bool {
        self.host.degraded()
    }

    async fn get(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        self.host.get(key, bytes_of)
    }

    async fn get_fresh(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        self.host.read(key, true, bytes_of)
    }

    async fn ask_directly(&self, direct: DirectCalls) -> Option<Vec<Reply>> {
        let access = self.access;
        let calls = direct.calls.clone();
        let deadline = access.deadline();
        let replies = access.ask_directly(direct, deadline).ok()?;
        for (call, reply) in calls.iter().zip(&replies) {
            access.record_reply(call, reply, deadline);
        }
        Some(replies)
    }

    fn post_directly(&self, direct: DirectCalls) -> bool {
        self.access.post_directly(direct)
    }

    async fn get_state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        self.access.state(key, Read::VALUE)
    }

    async fn apply(&self, key: Key<'_>, op: Op) -> Result<bool, Refusal> {
        self.host.apply(key, &op)
    }

    async fn reconcile(&self, key: &KeyBuf) {
        if self.access.can_ask() {
            let _ = self.access.socket.ask(&Request::Reconcile(key.clone()), self.access.deadline());
        }
    }

    async fn sleep(&self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }
}
