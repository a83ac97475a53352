//! The user of a session, and the end of all sessions of a user.
//!
//! The user is a key of its own beside the session, so the session's bytes stay as PHP wrote them. When a session is
//! ended, that key stays as a mark: a request that has the session open must not write it back.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use kv_node::inspect::{Found, Selection};
use kv_store::error::Refusal;
use kv_store::record::{Key, SESSION_PREFIX, SESSION_USER_END, SESSION_USER_NAMED};
use kv_store::store::{Ttl, Value};

use super::thread_stats;
use crate::bridge::host::Host;
use crate::bridge::operator::walk::{Scope, query};

/// Longest name of a user, in bytes.
pub const USER_LEN_MAX: usize = 256;
/// The value for a session that was ended.
const ENDED: &[u8] = b"ended";
/// The key lasts this much longer than its session, in milliseconds. So most requests need not extend it.
const SPARE_MS: u64 = 120_000;
/// The same for the mark. The other store of a pair may serve an expired session until its garbage collection.
const MARK_SPARE_MS: u64 = 86_400_000;

/// The number of sessions, and those of each user.
pub type SessionCounts = (u64, BTreeMap<Vec<u8>, u64>);

/// In the methods, `id` is a session id in its namespace, and `ttl_ms` is the session's lifetime.
impl Host {
    /// Names the user of a session. If the session was ended, that takes `revives`. Returns whether it has the name.
    pub fn set_session_user(&self, id: Key<'_>, user: &[u8], ttl_ms: u64, revives: bool) -> Result<bool, Refusal> {
        with_key(id, |key| {
            let named = [SESSION_USER_NAMED, user].concat();
            match self.user_value(key) {
                Some(value) if value == ENDED && !revives => Ok(false),
                // A write could overtake an end that this host has not received yet.
                Some(value) if value == named && !revives => Ok(true),
                _ => self.set_as(None, key, &named, Some(ttl_ms + SPARE_MS)).map(|()| true),
            }
        })
    }

    /// Keeps the user for as long as the session. Returns whether the session was ended.
    pub fn renew_session_user(&self, id: Key<'_>, ttl_ms: u64) -> bool {
        with_key(id, |key| {
            let Some(value) = self.user_value(key) else { return false };
            if matches!(self.ttl(key), Ok(Ttl::Ms(left)) if left < ttl_ms + SPARE_MS / 2) {
                _ = self.expire(key, Some(ttl_ms + SPARE_MS));
            }
            value == ENDED
        })
    }

    /// Removes the user of a session that starts anew under the same id.
    pub fn clear_session_user(&self, id: Key<'_>) {
        with_key(id, |key| self.user_value(key).map(|_| self.del(key)));
    }

    /// Gives a regenerated id the user of the `previous` one.
    pub fn copy_session_user(&self, previous: Key<'_>, id: Key<'_>, ttl_ms: u64) -> Result<(), Refusal> {
        // The owner's reply refreshes this host's copy. The login may have run on another host a moment ago.
        let value = with_key(previous, |key| self.expire(key, Some(ttl_ms + SPARE_MS)).map(|_| self.user_value(key)))?;
        value.map_or(Ok(()), |value| with_key(id, |key| self.set_as(None, key, &value, Some(ttl_ms + SPARE_MS))))
    }

    fn user_value(&self, key: Key<'_>) -> Option<Vec<u8>> {
        let access = self.current().ok()?;
        // Most sessions have no user, and must not pay a call for that.
        if (!access.clustered || access.segment.table().is_complete()) && access.store.ttl(key) == Ok(Ttl::NoKey) {
            return None;
        }
        self.get(key, |value| if let Value::Bytes(bytes) = value { bytes.into_owned() } else { Vec::new() }).ok()?
    }

    fn session_users(&self, namespace: &[u8]) -> Result<Vec<Found>, Refusal> {
        self.access()?.list_keys(query(Some(namespace), Selection::SessionUsers), Scope::Owners)
    }

    /// Counts the sessions of a namespace.
    pub fn sessions(&self, namespace: &[u8]) -> Result<SessionCounts, Refusal> {
        let mut users = BTreeMap::new();
        for user in
            self.session_users(namespace)?.iter().filter_map(|found| found.value.strip_prefix(SESSION_USER_NAMED))
        {
            *users.entry(user.to_vec()).or_default() += 1;
        }
        Ok((self.access()?.count_keys(query(Some(namespace), Selection::Sessions), Scope::Owners)?, users))
    }

    /// Ends all sessions of a user, and returns their number.
    pub fn end_sessions(&self, namespace: &[u8], user: &[u8]) -> Result<u64, Refusal> {
        let mut found = self.session_users(namespace)?;
        found.retain(|found| found.value.strip_prefix(SESSION_USER_NAMED) == Some(user));
        let ended = self.for_each(&found, |found| {
            let key = Key { namespace, name: &found.name };
            let left_ms = if let Ttl::Ms(left_ms) = self.ttl(key)? { left_ms } else { 0 };
            self.set_as(None, key, ENDED, Some(left_ms + MARK_SPARE_MS))?;
            self.del(Key { name: &[key.name.strip_suffix(SESSION_USER_END).unwrap_or_default(), b"}"].concat(), ..key })
        })?;
        // A cluster's node then writes a snapshot early. A standalone one sleeps until its interval ends.
        self.access()?.segment.annex().snapshot.wanted.fetch_or(u64::from(ended != 0), Ordering::Relaxed);
        Ok(ended)
    }
}

/// Runs calls on the key of the session's user. They do not hide that the session's own calls were degraded.
fn with_key<T>(id: Key<'_>, calls: impl FnOnce(Key<'_>) -> T) -> T {
    let was_degraded = thread_stats::degraded();
    let result = calls(Key { name: &[SESSION_PREFIX, id.name, SESSION_USER_END].concat(), ..id });
    thread_stats::set_degraded(was_degraded || thread_stats::degraded());
    result
}
