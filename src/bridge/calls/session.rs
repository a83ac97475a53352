//! Runs the steps of a session in a PHP thread, and names the holders of scripts' own locks. It also tells operators about
//! sessions that are kept in two stores. See `docs/design/sessions.md`.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_net::wire::message::{DirectCalls, Reply, Request};
use kv_node::session::{Session, SessionHost, busy_owner, read_newest};
use kv_store::config::Config;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Key, KeyBuf, State};
use kv_store::segment::holder::Holder;
use kv_store::store::{Op, Store, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::thread_stats;
use crate::bridge::Read;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::transport::direct::run_blocking;

/// How long the key about a host's primary lasts, in milliseconds.
const NOTE_TTL_MS: u64 = 60_000;
/// A thread repeats the same note after so many milliseconds.
const REPEAT_MS: u64 = 10_000;

thread_local! {
    /// The hash of this thread's last note, and when it is due again.
    static LAST_NOTE: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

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

    /// Writes the key `session_pair:PRIMARY:NODE`. `place` stands for the old store's address; empty: unknown.
    /// Returns whether the key had another place.
    pub fn note_session_pair(&self, namespace: &[u8], ours_is_primary: bool, place: &[u8]) -> bool {
        let Ok(access) = self.access() else { return false };
        let hash = xxh3_64_with_seed(place, xxh3_64(namespace) ^ u64::from(ours_is_primary));
        let (last_hash, due_ms) = LAST_NOTE.get();
        let now_ms = access.store.now_ms();
        if hash == last_hash && now_ms < due_ms {
            return false;
        }
        LAST_NOTE.set((hash, now_ms + REPEAT_MS));
        let name = format!("session_pair:{}:{}", if ours_is_primary { "ephpm_kv" } else { "old" }, self.node_id());
        let key = Key { namespace, name: name.as_bytes() };
        thread_stats::unnoticed(|| {
            let before = self.get(key, bytes_of).ok().flatten().unwrap_or_default();
            // Without the key, the command calls no step safe. So a refusal must not fail the request.
            _ = self.set_as(Some(Kind::Cache), key, place, Some(NOTE_TTL_MS));
            !before.is_empty() && !place.is_empty() && before != place
        })
    }

    /// Adds to `ephpm_kv_session_secondary_failures_total`.
    pub fn count_failed_secondary(&self) {
        if let Ok(access) = self.current() {
            access.segment.appendix().secondary_failures.fetch_add(1, Ordering::Relaxed);
        }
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
