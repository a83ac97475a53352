//! Locks and semaphores. Each *place* of a semaphore is an ordinary lock under its own key. See `docs/design/locks.md`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use kv_net::wire::message::DirectCalls;
use kv_node::caller::{Route, release_of, watch_lock};
use kv_node::inspect::{Answer, Query};
use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::holder::Holder;
use kv_store::segment::listed_locks::ListedLocks;
pub use kv_store::segment::widths::HOLDERS_MAX;
use kv_store::store::{Ttl, text_of};

use super::values::Read;
use super::{held_locks, thread_stats};
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::lifecycle::fork::pid;

/// Longest key of a semaphore, in bytes. The keys of its places are longer.
pub const SEMAPHORE_KEY_LEN_MAX: usize = 1_000;

/// A token ends with this and the number of its place, unless that is 0.
const PLACE: &[u8] = b" place:";

/// What a script asks of a lock.
pub struct LockRequest<'a> {
    /// `None`: no expiry.
    pub ttl_ms: Option<u64>,
    /// How long it waits for a place.
    pub wait: Duration,
    /// 1 to [`HOLDERS_MAX`] places.
    pub holders: u32,
    /// The [name](is_holder_name) of the holder. `None`: this request, with which the lock ends.
    pub holder: Option<&'a [u8]>,
}

/// A lock that ends with this thread's request.
struct RequestLock {
    key: KeyBuf,
    /// A forked child must not release it.
    process: u32,
    /// In coarse monotonic milliseconds.
    expires_at: u64,
}

thread_local! {
    /// By token.
    static REQUEST_LOCKS: RefCell<BTreeMap<Bytes, RequestLock>> = const { RefCell::new(BTreeMap::new()) };
}

/// Whether a token can be made of `name`.
pub fn is_holder_name(name: &[u8]) -> bool {
    (1..=200).contains(&name.len()) && place_of(name).is_none()
}

fn place_of(token: &[u8]) -> Option<u32> {
    let number = token[token.iter().rposition(|byte| *byte == b' ')?..].strip_prefix(PLACE)?;
    let is_number = (1..=3).contains(&number.len()) && number.iter().all(u8::is_ascii_digit);
    str::from_utf8(number).ok().filter(|_| is_number)?.parse().ok()
}

/// The key of the place that `token` is for.
fn key_of(key: Key<'_>, token: &[u8]) -> KeyBuf {
    key.place(place_of(token).filter(|_| key.name.len() <= SEMAPHORE_KEY_LEN_MAX).unwrap_or(0))
}

fn expiry(ttl_ms: Option<u64>) -> u64 {
    ttl_ms.map_or(u64::MAX, |ttl_ms| Clock::System.now_ms() + ttl_ms)
}

impl Host {
    /// Like [`Self::lock`], but it does not wait, and is not counted. It leaves `reserved` places free for waiters.
    pub(super) fn try_lock(
        &self,
        reserved: u32,
        key: Key<'_>,
        request: &LockRequest<'_>,
    ) -> Result<Option<Bytes>, Refusal> {
        let access = self.access()?;
        let limit = request.holders;
        if reserved >= limit {
            thread_stats::set_degraded(false);
            return Ok(None);
        }
        let width = access.width(key, limit);
        let looks_free = |place: &u32| access.store.ttl(key.place(*place).as_key()) == Ok(Ttl::NoKey);
        // Callers that began with the same place would all collide.
        let first = if limit == 1 { 0 } else { RandomState::new().hash_one(pid()) as u32 % limit };
        if reserved == 0 && (limit..width).all(|place| access.gets_changes(key) && looks_free(&place)) {
            if limit == 1 {
                return self.take_place(key, 0, request);
            }
            // An attempt at a taken place has the node check its holder.
            let place = (first..limit).chain(0..first).find(looks_free).unwrap_or(first);
            if let Some(token) = self.take_place(key, place, request)? {
                return Ok(Some(token));
            }
        }
        let states = self.states(&(0..width).map(|place| key.place(place)).collect::<Vec<_>>(), Read::FRESH_VALUE)?;
        if self.degraded() {
            return Err(Refusal::NoOwner);
        }
        let is_dead = |value: Bytes| !access.clustered && Holder::parse(&value).is_some_and(|it| it.process.is_gone());
        let is_free = |place: &u32| states[*place as usize].as_ref().and_then(text_of).is_none_or(is_dead);
        // Each holder from a higher limit keeps one of the lowest free places empty. All callers leave the same ones.
        let above = (limit..width).filter(|place| !is_free(place)).count();
        let mut free: Vec<u32> = (0..limit).filter(is_free).skip(above + reserved as usize).collect();
        free.sort_by_key(|place| *place < first);
        free.into_iter().find_map(|place| self.take_place(key, place, request).transpose()).transpose()
    }

    fn take_place(&self, key: Key<'_>, place: u32, request: &LockRequest<'_>) -> Result<Option<Bytes>, Refusal> {
        let mut token = request.holder.map_or_else(|| self.lock_token().into_bytes(), <[u8]>::to_vec);
        if place != 0 {
            token.extend([PLACE, place.to_string().as_bytes()].concat());
        }
        let token = Bytes::from(token);
        let place = key.place(place);
        // Without a cluster no node frees the lock of a dead process, and `set_nx` replaces it only for a process's token.
        let must_check_holder = !self.access()?.clustered && Holder::parse(&token).is_none();
        let is_granted = self.set_nx(Some(Kind::Lock), place.as_key(), &token, request.ttl_ms)?
            || must_check_holder && self.take_over(place.as_key(), &token, request.ttl_ms)?;
        if is_granted && request.holder.is_none() {
            let lock = RequestLock { key: KeyBuf::new(key), process: pid(), expires_at: expiry(request.ttl_ms) };
            REQUEST_LOCKS.with_borrow_mut(|locks| {
                locks.insert(token.clone(), lock);
                // A daemon may let its locks expire.
                if RandomState::new().hash_one(pid()).is_multiple_of(locks.len() as u64) {
                    locks.retain(|_, lock| lock.expires_at > Clock::System.now_ms());
                }
            });
        }
        Ok(is_granted.then_some(token))
    }

    /// Frees the place of `token`; whether it still had it. After an error, the node frees a place of this host's
    /// processes as soon as it can.
    pub fn unlock(&self, key: Key<'_>, token: &[u8]) -> Result<bool, Refusal> {
        let place = key_of(key, token);
        let released = self.cas(place.as_key(), Some(token), None, None);
        if released.is_ok() {
            self.note_release(key, token);
        } else if let Some(access) = self.current().ok().filter(|it| it.clustered && Holder::parse(token).is_some()) {
            held_locks::release(place.as_key());
            watch_lock(&access.segment, release_of(place, Bytes::copy_from_slice(token)));
        }
        released.inspect_err(|refusal| self.flag_undecided(*refusal))
    }

    /// Like [`Self::unlock`], but in a healthy cluster it waits for no other host. If the release is lost, the node
    /// repeats that of a process's token. A named holder's place then stays until its expiry.
    pub(super) fn unlock_async(&self, key: Key<'_>, token: &Bytes) -> Result<(), Refusal> {
        let access = self.access()?;
        let place = key_of(key, token);
        let call = release_of(place.clone(), token.clone());
        let list = access.store.listed_locks();
        let tag = Holder::parse(token).map(|_| ListedLocks::tag(&place, token));
        // The node must see the release of a lock that is no longer listed.
        let may_leave = access.clustered && tag.is_none_or(|tag| list.contains(tag));
        match access.route(place.as_key()) {
            Route::Here(_, true) if may_leave && access.write_unconfirmed(place.as_key(), &call.op).is_ok() => {}
            Route::Node if may_leave && access.post_directly(DirectCalls::new(vec![call.clone()])) => {}
            _ => return self.unlock(key, token).map(drop),
        }
        held_locks::release(place.as_key());
        self.note_release(key, token);
        if tag.is_some_and(|tag| !list.mark_released(tag)) {
            watch_lock(&access.segment, call);
        }
        access.segment.ring();
        Ok(())
    }

    fn note_release(&self, key: Key<'_>, token: &[u8]) {
        if let Ok(access) = self.current() {
            access.note_use(key);
        }
        REQUEST_LOCKS.with_borrow_mut(|locks| {
            if locks.get(token).is_some_and(|lock| lock.key.as_key() == key) {
                locks.remove(token);
            }
        });
    }

    /// Gives the place of `token` a new TTL; whether it still had it. Errors: those of [`Self::lock`].
    pub fn extend_lock(&self, key: Key<'_>, token: &[u8], ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        let extended = self.cas_as(Some(Kind::Lock), key_of(key, token).as_key(), Some(token), Some(token), ttl_ms);
        REQUEST_LOCKS.with_borrow_mut(|locks| {
            if let Some(lock) = locks.get_mut(token) {
                lock.expires_at = lock.expires_at.max(expiry(ttl_ms));
            }
        });
        extended.inspect_err(|refusal| self.flag_undecided(*refusal))
    }

    /// Frees the places that end with this request.
    pub(crate) fn release_request_locks(&self) {
        for (token, lock) in REQUEST_LOCKS.try_with(RefCell::take).unwrap_or_default() {
            if lock.process == pid() && lock.expires_at > Clock::System.now_ms() {
                _ = self.unlock(lock.key.as_key(), &token);
            }
        }
    }
}

impl SegmentAccess {
    /// How many places of `key` may have a holder: `limit`, or more if it was higher before.
    pub(super) fn width(&self, key: Key<'_>, limit: u32) -> u32 {
        let seen = if key.is_limit() || key.name.len() > SEMAPHORE_KEY_LEN_MAX {
            // The key of a request limit has its size, and a long key has no further places.
            limit
        } else if self.gets_changes(key) {
            self.store.semaphore_width(key)
        } else if limit == 1 {
            // A plain lock does not pay a round trip for this.
            limit
        } else {
            self.owners_width(key).unwrap_or_else(|| self.store.semaphore_width(key))
        };
        seen.clamp(limit, HOLDERS_MAX)
    }

    /// `None`: the owner is unreachable.
    fn owners_width(&self, key: Key<'_>) -> Option<u32> {
        let table = self.segment.table();
        let origin = table.member(table.owner(key.place(1).slot()).index()?).origin();
        let query = Query::Width(key.namespace.to_vec(), key.name.to_vec());
        match self.inspect_within(origin, &query, Duration::from_millis(self.config.conditional_timeout_ms)) {
            Ok(Answer::Width(width)) => Some(width),
            _ => None,
        }
    }
}
