//! Opens, writes and closes PHP sessions. A session is a value and a lock key in the same slot. See
//! `docs/design/sessions.md`.
//!
//! The steps are `async` so that the simulation can run them on its own clock. Under PHP each [`SessionHost`] call
//! blocks.

pub mod busy_owner;
mod keepers;
mod lock;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_net::wire::message::{Call, Confirmation, DirectCalls, Reply};
use kv_store::config::Config;
use kv_store::error::{Refusal, SessionRefusal};
use kv_store::record::{Body, Incarnation, Key, KeyBuf, SESSION_PREFIX, State};
use kv_store::segment::holder::Holder;
use kv_store::store::{Op, Store, WriteRole, text_of};
use lock::Lock;

/// Longest id, as in PHP's `files` handler.
const ID_LEN_MAX: usize = 256;

/// The host operations that a session needs. They behave like the PHP functions. Times are milliseconds.
#[allow(async_fn_in_trait, reason = "no future of it changes its thread")]
pub trait SessionHost {
    /// The host's store.
    fn store(&self) -> &Store;
    /// The host's settings.
    fn config(&self) -> &Config;
    /// Whether the last operation was answered without the owner.
    fn degraded(&self) -> bool;
    /// The value; `None`: no such key.
    async fn get(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal>;
    /// Reads as [`Self::get`] does, but at the key's owner.
    async fn get_fresh(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal>;
    /// Reads as [`Self::get`] does, and returns the whole state. It is a placeholder if no reachable host has the bytes.
    async fn get_state(&self, key: Key<'_>) -> Result<Option<State>, Refusal>;
    /// Runs a set, a `cas`, a delete or a new expiry. Returns whether it was applied, or whether the key existed.
    async fn apply(&self, key: Key<'_>, op: Op) -> Result<bool, Refusal>;
    /// Has the node exchange a session with the members that it can reach.
    async fn reconcile(&self, key: &KeyBuf);
    /// Sends calls straight to their owner, in one message. `None`: they must be made one by one.
    async fn ask_directly(&self, _: DirectCalls) -> Option<Vec<Reply>> {
        None
    }

    /// Sends calls straight to another host that owns them, and does not wait. Returns whether they have left.
    fn post_directly(&self, _: DirectCalls) -> bool {
        false
    }

    /// Waits.
    async fn sleep(&self, ms: u64);

    /// Replaces the value if it equals `from`. Returns whether it did.
    async fn cas(&self, key: Key<'_>, from: Option<&[u8]>, to: Option<&[u8]>, ttl_ms: u64) -> Result<bool, Refusal> {
        let [expected, new] = [from, to].map(|value| value.map(Bytes::copy_from_slice));
        self.apply(key, Op::Cas { expected, new, ttl_ms: Some(ttl_ms), kind: None }).await
    }

    /// Whether the host has a cluster.
    fn is_clustered(&self) -> bool {
        self.store().options().clustered
    }

    /// The host's coarse monotonic clock.
    fn now_ms(&self) -> u64 {
        self.store().now_ms()
    }

    /// A value for a lock that no other attempt has.
    fn lock_token(&self) -> String {
        Holder::token(self.store().origin())
    }
}

/// Reads the session of a framework at its owner, unless a reachable host has a newer version that was written without
/// that owner. Errors: the store's refusals.
pub async fn read_newest(host: &impl SessionHost, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
    let mut owners = host.get_fresh(key).await?;
    let begun_ms = host.now_ms();
    while host.degraded() && busy_owner::wait(host, key, begun_ms).await {
        owners = host.get_fresh(key).await?;
    }
    if !host.degraded() && !is_after_fault(host) {
        return Ok(owners);
    }
    host.reconcile(&KeyBuf::new(key)).await;
    let Some(state) = host.store().state(key)? else { return Ok(owners) };
    if state.awaits_replay() && !host.degraded() {
        // The owner must have this version before the next write, or that write would rank below it.
        host.reconcile(&KeyBuf::new(key)).await;
    }
    let is_newest = state.awaits_replay() || host.degraded() || host.store().table().copies_all();
    Ok(match state.body {
        Body::Bytes(bytes) if is_newest => Some(bytes),
        Body::Tombstone(_) if is_newest => None,
        _ => owners,
    })
}

/// How a request opens its session.
#[derive(Clone, Copy)]
pub struct Opening {
    /// How long the session lives from now on, in milliseconds.
    pub ttl_ms: u64,
    /// The request will not write it (`read_and_close`).
    pub read_only: bool,
    /// An existing session gets the new expiry too.
    pub renews: bool,
    /// This request has made the id, so no host has the session.
    pub is_new: bool,
    /// `session.use_strict_mode`: an id that a client has made up must not become valid.
    pub strict: bool,
}

/// A session of a request.
pub struct Session {
    key: KeyBuf,
    lock: Lock,
    /// The data last read or written; `None`: no such session.
    data: Option<Bytes>,
    /// The version of `data`, in a cluster.
    version: Option<Incarnation>,
    /// It was read without its owner.
    degraded: bool,
    /// This host had a copy before that read.
    had_copy: bool,
    /// When it was read, in coarse monotonic milliseconds.
    read_ms: Option<u64>,
    /// [`Session::check_id`] has opened it already.
    is_read_ahead: bool,
    /// Whether the request has written it. `None`: PHP has not said yet, and may have destroyed it.
    has_changed: Option<bool>,
    /// Its write of `data`, unless the script has destroyed the session since.
    last_write: Option<LastWrite>,
}

#[derive(Clone, Copy)]
struct LastWrite {
    /// The version that it has followed.
    read: Incarnation,
    ttl_ms: u64,
    /// In coarse monotonic milliseconds.
    at_ms: u64,
}

/// The result of looking up a session.
enum Found {
    /// This host's copy is the newest.
    Local(Box<State>),
    /// The session exists, and an ordinary read returns it.
    Exists,
    /// Its owner has no such session, or this host's copy is the newest and was destroyed.
    Absent,
    /// The owner is unreachable, and no reachable host has the session.
    Unknown,
}

impl Session {
    /// Validates `id`, which is untrusted. Does not lock or read the session.
    pub fn new(namespace: &[u8], id: &[u8]) -> Result<Self, SessionRefusal> {
        let may_be = |byte: &u8| byte.is_ascii_alphanumeric() || b",-".contains(byte);
        if !(1..=ID_LEN_MAX).contains(&id.len()) || !id.iter().all(may_be) {
            return Err(SessionRefusal::BadId);
        }
        let key = |end: &[u8]| KeyBuf::new(Key { namespace, name: &[SESSION_PREFIX, id, end].concat() });
        Ok(Self {
            key: key(b"}"),
            // The turn is named like a session's lock. So it has that kind and timeout.
            lock: Lock::new(key(b"}:lock"), key(b"}:{next}:lock")),
            data: None,
            degraded: false,
            had_copy: false,
            version: None,
            read_ms: None,
            is_read_ahead: false,
            has_changed: None,
            last_write: None,
        })
    }

    /// Whether the session has this id.
    pub fn has_id(&self, id: &[u8]) -> bool {
        self.key.as_key().name.strip_prefix(SESSION_PREFIX).and_then(|rest| rest.strip_suffix(b"}")) == Some(id)
    }

    /// The data last read or written.
    pub fn data(&self) -> &[u8] {
        self.data.as_deref().unwrap_or_default()
    }

    /// Waits for the lock, takes it and reads the session. If the owner is unreachable, continues without the lock.
    /// Creates a missing session empty, so that its id is valid at once; in strict mode only for a new id. Errors: the
    /// wait timed out, the data is unreachable, or the store refused.
    pub async fn open(&mut self, host: &impl SessionHost, opening: Opening) -> Result<(), SessionRefusal> {
        let Opening { ttl_ms, read_only, renews, is_new, strict } = opening;
        let may_be_direct = renews && !read_only && !is_new;
        if std::mem::take(&mut self.is_read_ahead) || may_be_direct && self.open_directly(host, ttl_ms).await.is_some()
        {
            return Ok(());
        }
        let key = self.key.as_key();
        if read_only {
            self.lock.let_writer_finish(host, key).await;
        } else {
            self.lock.take(host).await?;
        }
        self.read_ms = Some(host.now_ms());
        self.had_copy = self.held_version(host)?.is_some();
        let found = if is_new { Found::Absent } else { self.find(host, renews.then_some(ttl_ms)).await? };
        self.degraded = !is_new && host.degraded();
        let creates = is_new || !strict && matches!(found, Found::Absent);
        let is_unknown = matches!(found, Found::Unknown);
        (self.data, self.version) = self.read(host, found).await?;
        if is_unknown && self.data.is_none() && keepers::are_out_of_reach(host, key) {
            return Err(SessionRefusal::Unreachable);
        }
        // If this fails, the write at the end of the request creates the session or reports the error.
        if creates && (is_new || self.lock.is_held()) {
            let _ = self.put(host, b"", ttl_ms, false).await;
        } else if creates && host.cas(key, None, Some(b""), ttl_ms).await != Err(Refusal::NoOwner) {
            self.data = Some(Bytes::new());
        }
        Ok(())
    }

    /// Opens the session with one message to its owner: that takes the lock, renews the expiry, and brings the bytes if
    /// this host's copy is older. `None`: the single steps must go on from there. The lock may be held all the same.
    async fn open_directly(&mut self, host: &impl SessionHost, ttl_ms: u64) -> Option<()> {
        if !host.is_clustered() || is_after_fault(host) {
            return None;
        }
        let held = host.store().state(self.key.as_key()).ok()?.filter(|state| matches!(state.body, Body::Bytes(_)));
        let renew = Call::new(self.key.clone(), Op::Expire { ttl_ms: Some(ttl_ms) });
        let reads_unless = Some(held.as_ref().map(|state| state.incarnation).unwrap_or_default());
        let reply = self.lock.take_before(host, DirectCalls { reads_unless, ..DirectCalls::new(vec![renew]) }).await?;
        if reply.degraded || !reply.is_true() || is_after_fault(host) || self.awaits_replay(host).ok()? {
            return None;
        }
        let owners = reply.state?;
        let state = if owners.is_placeholder() { held.filter(|held| held.has_same_bytes(&owners))? } else { owners };
        self.data = Some(text_of(&state)?);
        self.version = Some(state.incarnation);
        self.degraded = false;
        self.read_ms = Some(host.now_ms());
        Some(())
    }

    /// Like [`Self::exists`], for a request that will [open](Self::open) the session next, to write it.
    pub async fn check_id(&mut self, host: &impl SessionHost, ttl_ms: u64) -> Result<Option<bool>, Refusal> {
        // An id that a client has made up must not cost a lock.
        self.is_read_ahead = self.held_version(host)?.is_some() && self.open_directly(host, ttl_ms).await.is_some();
        if self.is_read_ahead { Ok(Some(true)) } else { self.exists(host, Some(ttl_ms)).await }
    }

    /// Whether the session exists; `None`: unknown without the owner. A `ttl_ms` sets its expiry from now.
    pub async fn exists(&self, host: &impl SessionHost, ttl_ms: Option<u64>) -> Result<Option<bool>, Refusal> {
        Ok(match self.find(host, ttl_ms).await? {
            Found::Local(_) | Found::Exists => Some(true),
            Found::Absent => Some(false),
            Found::Unknown => None,
        })
    }

    async fn find(&self, host: &impl SessionHost, ttl_ms: Option<u64>) -> Result<Found, Refusal> {
        // The owner's reply refreshes this host's copy. The previous request may have run on another host.
        let mut is_there = self.ask_owner(host, ttl_ms).await?;
        let mut degraded = host.degraded();
        let reconciles = degraded || is_after_fault(host) || self.lock.is_missed();
        if reconciles {
            host.reconcile(&self.key).await;
        }
        let awaits_replay = self.awaits_replay(host)?;
        if reconciles && !(is_there || degraded || awaits_replay) {
            // A session that was begun without its owner may have reached it only now.
            is_there = self.ask_owner(host, ttl_ms).await?;
            degraded = host.degraded();
        }
        let has_newest = awaits_replay || degraded || reconciles && is_there && host.store().table().copies_all();
        Ok(match has_newest.then(|| host.store().state(self.key.as_key())).transpose()?.flatten() {
            Some(state @ State { body: Body::Bytes(_), .. }) => Found::Local(state.into()),
            Some(State { body: Body::Tombstone(_), .. }) => Found::Absent,
            state if is_there || state.is_some() => Found::Exists,
            _ if degraded => Found::Unknown,
            _ => Found::Absent,
        })
    }

    /// Returns whether the session exists. A `ttl_ms` sets its expiry.
    async fn ask_owner(&self, host: &impl SessionHost, ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        let key = self.key.as_key();
        let begun_ms = host.now_ms();
        loop {
            let is_there = match ttl_ms {
                Some(_) => host.apply(key, Op::Expire { ttl_ms }).await?,
                // This `cas` changes nothing, but unlike a read it refreshes this host's copy.
                None => match host.cas(key, None, None, 1).await {
                    Ok(is_absent) => !is_absent,
                    Err(_) => host.get_fresh(key).await?.is_some(),
                },
            };
            if !host.degraded() || !busy_owner::wait(host, key, begun_ms).await {
                return Ok(is_there);
            }
        }
    }

    /// Sends the other members a write that has missed the owner. Waits until a busy owner has it.
    async fn deliver(&self, host: &impl SessionHost) {
        let begun_ms = host.now_ms();
        host.reconcile(&self.key).await;
        if !host.degraded() && self.awaits_replay(host) == Ok(true) {
            // Members refuse the copies of a host that has just returned. The write goes ahead of any call.
            let _ = host.get_fresh(self.key.as_key()).await;
        }
        busy_owner::await_replay(host, self.key.as_key(), begun_ms).await;
    }

    /// The session's data and its version, from one read. While a partition heals, this host's copy may be a placeholder
    /// from one side, and the bytes may come from the other. Without data, the version is that of this host's copy.
    async fn read(
        &self,
        host: &impl SessionHost,
        found: Found,
    ) -> Result<(Option<Bytes>, Option<Incarnation>), SessionRefusal> {
        let held = self.held_version(host)?;
        let key = self.key.as_key();
        let begun_ms = host.now_ms();
        let has_data = |state: &State| text_of(state).is_some();
        let state = match found {
            Found::Local(state) => Some(*state),
            Found::Absent => None,
            Found::Unknown => host.get_state(key).await?.filter(has_data),
            Found::Exists => loop {
                match host.get_state(key).await?.filter(has_data) {
                    _ if host.degraded() && busy_owner::wait(host, key, begun_ms).await => {}
                    None if host.degraded() && lock::wait_for_owner(host, begun_ms).await => {}
                    // With an empty result, the request would overwrite the real session.
                    None if host.degraded() => return Err(SessionRefusal::Unreachable),
                    state => break state,
                }
            },
        };
        Ok(state.map_or((None, held), |state| (text_of(&state), host.is_clustered().then_some(state.incarnation))))
    }

    fn held_version(&self, host: &impl SessionHost) -> Result<Option<Incarnation>, Refusal> {
        Ok(if host.is_clustered() { host.store().held(self.key.as_key())?.map(|held| held.incarnation) } else { None })
    }

    fn awaits_replay(&self, host: &impl SessionHost) -> Result<bool, Refusal> {
        Ok(host.is_clustered() && host.store().state_up_to(self.key.as_key(), 0)?.is_some_and(|it| it.awaits_replay()))
    }

    /// Replaces the session's data. If the write `is_last`, its message may release the lock too. Errors: another request
    /// has written it while this one had no lock, or the store refused.
    pub async fn write(
        &mut self,
        host: &impl SessionHost,
        data: &[u8],
        ttl_ms: u64,
        is_last: bool,
    ) -> Result<(), SessionRefusal> {
        // Without the lock, another request may have logged the visitor out. Unchanged data must not undo that.
        let is_repeat = !self.lock.is_held() && !data.is_empty() && data == self.data();
        if is_repeat && self.exists(host, Some(ttl_ms)).await?.is_some() {
            return Ok(());
        }
        if let Some(read_ms) = self.read_ms
            && (self.lock.may_be_lost(host, read_ms).await || self.is_read_in_doubt(host)?)
        {
            // Takes the lock if it is free, so that no other write comes between the comparison and this write.
            self.lock.try_take(host).await;
            let (current, version) = self.read(host, self.find(host, Some(ttl_ms)).await?).await?;
            if current.as_deref().unwrap_or_default() != self.data() {
                return Err(SessionRefusal::LockLost);
            }
            self.degraded = host.degraded();
            self.version = version.or(self.version.filter(|_| self.degraded));
        }
        self.put(host, data, ttl_ms, is_last).await
    }

    /// Whether the read is no base for a write: it has found nothing without the lock, or was degraded and its copy is gone.
    /// A host drops the copy of a session whose logout it has missed.
    fn is_read_in_doubt(&self, host: &impl SessionHost) -> Result<bool, Refusal> {
        Ok(match self.data {
            None => !self.lock.is_held(),
            Some(_) => self.degraded && self.had_copy && self.held_version(host)?.is_none(),
        })
    }

    async fn put(
        &mut self,
        host: &impl SessionHost,
        data: &[u8],
        ttl_ms: u64,
        is_last: bool,
    ) -> Result<(), SessionRefusal> {
        self.has_changed = Some(true);
        let key = self.key.as_key();
        let data = Bytes::copy_from_slice(data);
        let held = self.held_version(host)?;
        let has_changed = held.is_some() && held != self.version;
        // The owner would count this write on top of its own version, which need not be the one that was read.
        let has_rival = self.lock.is_missed() || self.lock.is_held() && (has_changed || is_after_fault(host));
        let in_doubt = has_rival || self.degraded || self.awaits_replay(host)?;
        let over = match self.version {
            // The owner keeps a version with more writes, if one has reached it since the read.
            Some(read) if self.lock.is_held() => Some(read),
            // Without its owner and a copy, the write would begin another lineage.
            Some(read) => held.is_none().then_some(read),
            // The request chooses the lineage, so it can count on without a copy and without an answer.
            None => host.is_clustered().then(|| host.store().version_after(None)),
        };
        let set = |over| Op::Set { value: data.clone(), ttl_ms: Some(ttl_ms), kind: None, over };
        let is_written = if in_doubt && let Some(read) = self.version {
            host.store().write_session(key, read, &data, ttl_ms)?
        } else if is_last
            && !in_doubt
            && let Some(outcome) = self.lock.write_and_release(host, Call::new(self.key.clone(), set(over))).await
        {
            outcome.into_bool()?
        } else {
            // Without a lock the last write wins.
            host.apply(key, set(over)).await? || !self.lock.is_held() && host.apply(key, set(None)).await?
        };
        if !is_written {
            return Err(SessionRefusal::LockLost);
        }
        self.data = Some(data);
        self.last_write = self.version.or(over).map(|read| LastWrite { read, ttl_ms, at_ms: host.now_ms() });
        let counted_on = || self.last_write.map(|write| host.store().version_after(Some(write.read)));
        self.version = self.held_version(host).unwrap_or(None).or_else(counted_on);
        if in_doubt || host.degraded() {
            self.deliver(host).await;
        }
        Ok(())
    }

    /// Keeps a session whose data has not changed for `ttl_ms` from now. Errors: those of [`Self::write`].
    pub async fn renew(&mut self, host: &impl SessionHost, data: &[u8], ttl_ms: u64) -> Result<(), SessionRefusal> {
        let is_renewed = host.is_clustered() && self.lock.is_young(host) && !self.degraded && !self.data().is_empty();
        let is_gone = !is_renewed && self.exists(host, Some(ttl_ms)).await? == Some(false);
        // `data` may be another encoding of what was read, so `write` would not take it for a repeat.
        if is_gone && (self.lock.is_held() || self.data().is_empty()) {
            self.write(host, data, ttl_ms, false).await?;
        }
        self.has_changed.get_or_insert(false);
        Ok(())
    }

    /// Empties a session that was ended, but that a request wrote back at that moment.
    pub async fn discard(&mut self, host: &impl SessionHost) -> Result<(), Refusal> {
        if !self.data().is_empty() {
            self.data = None;
            self.version = None;
            self.has_changed = Some(true);
            self.destroy(host).await?;
        }
        Ok(())
    }

    /// Deletes the session.
    pub async fn destroy(&mut self, host: &impl SessionHost) -> Result<(), Refusal> {
        self.last_write = None;
        // Deletes a diverged write locally too, because the owner may not have it yet.
        let is_ahead = self.awaits_replay(host)? && host.store().del(self.key.as_key(), WriteRole::Degraded)?;
        host.apply(self.key.as_key(), Op::Del).await?;
        if is_ahead || host.degraded() {
            self.deliver(host).await;
        }
        Ok(())
    }

    /// When the script has ended, an unchanged session needs no answer from its owner. Releases its lock without a wait.
    /// `false`: the session needs [`Self::close`].
    pub fn release_at_end(&mut self, host: &impl SessionHost) -> bool {
        self.has_changed == Some(false) && !self.degraded && !is_after_fault(host) && self.lock.post_release(host)
    }

    /// Releases the lock. A quorum that confirms the release also has the preceding write.
    pub async fn close(mut self, host: &impl SessionHost) {
        let confirmation =
            if self.has_changed == Some(false) { Confirmation::OwnerAlone } else { Confirmation::Quorum };
        // After an earlier write, another request may have had the session and ended it.
        let last_write = self.last_write.filter(|write| host.now_ms() < write.at_ms + lock::SAFE_MS);
        if self.lock.release(host, confirmation).await {
            return;
        }
        // The write may be only at the owner. A host that keeps no copy needs one to offer it to the others.
        if let Some(LastWrite { read, ttl_ms, .. }) = last_write.filter(|_| self.held_version(host) == Ok(None)) {
            // If this fails, the owner still has the write.
            let _ = host.store().write_session(self.key.as_key(), read, self.data(), ttl_ms);
        }
        host.reconcile(&self.key).await;
    }
}

/// Whether diverged writes from a recent fault may not have reached the owner yet.
fn is_after_fault(host: &impl SessionHost) -> bool {
    host.now_ms() < host.store().annex().reconcile_until_ms.load(Ordering::Relaxed)
}
