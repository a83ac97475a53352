//! Locks and semaphores. Each *place* of a semaphore is an ordinary lock under its own key. See `docs/design/locks.md`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_net::wire::message::{Call, Request};
use kv_node::caller::leave_for_node;
use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::metrics::Dropped;
use kv_store::outcomes::CallOutcome;
use kv_store::placement;
use kv_store::record::{Key, KeyBuf};
use kv_store::segment::holder::Holder;
use kv_store::store::{Op, Ttl, text_of};

use super::held_locks;
use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::lifecycle::fork::pid;

/// Most places of a semaphore. One message reads them all.
pub const HOLDERS_MAX: u32 = 1_000;

/// Longest key of a semaphore, in bytes. The keys of its places are longer.
pub const SEMAPHORE_KEY_LEN_MAX: usize = 1_000;

/// A token ends with this and the number of its place, unless that is 0.
const PLACE: &[u8] = b" place:";

/// A waiter tries again after this time although it has seen no release. That finds a holder that no node watches.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The same without a cluster, where no node watches any holder.
const RETRY_ALONE_EVERY: Duration = Duration::from_millis(100);
/// The same while the lock has no owner, or this host does not get its changes.
const POLL: Duration = Duration::from_millis(20);

/// What a script asks of a lock.
#[derive(Clone, Copy, Debug)]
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
    /// Takes a place, and returns its token. `None`: all stayed taken, until the end of the wait or a signal. Errors, which
    /// make the call degraded: those of [`Self::set_nx`].
    pub fn lock(&self, key: Key<'_>, request: &LockRequest<'_>) -> Result<Option<Bytes>, Refusal> {
        let deadline = Instant::now() + request.wait;
        let taken = loop {
            let taken = self.try_lock(key, request);
            let may_change = matches!(taken, Ok(None) | Err(Refusal::NoOwner | Refusal::Busy));
            if !may_change || !self.access()?.await_place(key, request.holders, taken.is_ok(), deadline) {
                break taken;
            }
        };
        self.count(match taken {
            Ok(Some(_)) => CallOutcome::LockGranted,
            Ok(None) => CallOutcome::LockTaken,
            Err(_) => CallOutcome::LockUndecided,
        });
        taken.inspect_err(|refusal| self.flag_undecided(*refusal))
    }

    /// Like [`Self::lock`], but it does not wait, and is not counted.
    pub(crate) fn try_lock(&self, key: Key<'_>, request: &LockRequest<'_>) -> Result<Option<Bytes>, Refusal> {
        if request.holders == 1 {
            return self.take_place(key, 0, request);
        }
        // Callers that began with the same place would all collide.
        let (access, first) = (self.access()?, RandomState::new().hash_one(pid()) as u32 % request.holders);
        let places = || (first..request.holders).chain(0..first);
        let looks_free = |place: &u32| access.store.ttl(key.place(*place).as_key()) == Ok(Ttl::NoKey);
        // An attempt at a taken place has the node check its holder.
        if let Some(token) = self.take_place(key, places().find(looks_free).unwrap_or(first), request)? {
            return Ok(Some(token));
        }
        let states = self.states(&places().map(|place| key.place(place)).collect::<Vec<_>>(), Read::FRESH_VALUE)?;
        if self.degraded() {
            return Err(Refusal::NoOwner);
        }
        let is_dead = |value: Bytes| !access.clustered && Holder::parse(&value).is_some_and(|it| it.process.is_gone());
        let mut free = places().zip(states).filter(|(_, state)| state.as_ref().and_then(text_of).is_none_or(is_dead));
        free.find_map(|(place, _)| self.take_place(key, place, request).transpose()).transpose()
    }

    fn take_place(&self, key: Key<'_>, place: u32, request: &LockRequest<'_>) -> Result<Option<Bytes>, Refusal> {
        let mut token = request.holder.map_or_else(|| self.lock_token().into_bytes(), <[u8]>::to_vec);
        if place != 0 {
            token.extend([PLACE, place.to_string().as_bytes()].concat());
        }
        let (token, place) = (Bytes::from(token), key.place(place));
        // Without a cluster no node frees the lock of a dead process, and `set_nx` replaces it only for a process's token.
        let must_check_holder = !self.access()?.clustered && Holder::parse(&token).is_none();
        let is_granted = self.set_nx(Some(Kind::Lock), place.as_key(), &token, request.ttl_ms)?
            || must_check_holder && self.take_over(place.as_key(), &token, request.ttl_ms)?;
        if !is_granted {
            return Ok(None);
        }
        if request.holder.is_none() {
            let lock = RequestLock { key: KeyBuf::new(key), process: pid(), expires_at: expiry(request.ttl_ms) };
            REQUEST_LOCKS.with_borrow_mut(|locks| {
                locks.insert(token.clone(), lock);
                // A daemon may let its locks expire.
                if RandomState::new().hash_one(pid()).is_multiple_of(locks.len() as u64) {
                    locks.retain(|_, lock| lock.expires_at > Clock::System.now_ms());
                }
            });
        }
        Ok(Some(token))
    }

    /// Frees the place of `token`; whether it still had it. After an error, the node frees a place of this host's
    /// processes as soon as it can.
    pub fn unlock(&self, key: Key<'_>, token: &[u8]) -> Result<bool, Refusal> {
        let place = key_of(key, token);
        let released = self.cas(place.as_key(), Some(token), None, None);
        if released.is_ok() {
            REQUEST_LOCKS.with_borrow_mut(|locks| {
                if locks.get(token).is_some_and(|lock| lock.key.as_key() == key) {
                    locks.remove(token);
                }
            });
        } else if let Some(access) = self.current().ok().filter(|it| it.clustered && Holder::parse(token).is_some()) {
            held_locks::release(place.as_key());
            let op = Op::Cas { expected: Some(Bytes::copy_from_slice(token)), new: None, ttl_ms: None, kind: None };
            leave_for_node(&access.segment, &Request::Call(Call { key: place, op }), Dropped::LockWatch);
        }
        released.inspect_err(|refusal| self.flag_undecided(*refusal))
    }

    /// Gives the place of `token` a new TTL; whether it still had it. Errors: those of [`Self::lock`].
    pub fn extend_lock(&self, key: Key<'_>, token: &[u8], ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        let extended = self.cas_as(Some(Kind::Lock), key_of(key, token).as_key(), Some(token), Some(token), ttl_ms);
        let extend = |lock: &mut RequestLock| lock.expires_at = lock.expires_at.max(expiry(ttl_ms));
        REQUEST_LOCKS.with_borrow_mut(|locks| locks.get_mut(token).map(extend));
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
    /// Sleeps until another attempt is worth it. `false`: `deadline` had passed, or a signal has arrived.
    fn await_place(&self, key: Key<'_>, holders: u32, has_owner: bool, deadline: Instant) -> bool {
        let (begun, table, wakeup) = (Instant::now(), self.segment.table(), self.store.wakeup(key));
        if begun >= deadline {
            return false;
        }
        // The time until the first place expires in this host's copies; zero if one is free.
        let held_for = || {
            let left = |place| match self.store.ttl(key.place(place).as_key()) {
                Ok(Ttl::NoKey) => Duration::ZERO,
                Ok(Ttl::Ms(ms)) => Duration::from_millis(ms.max(1)),
                Ok(Ttl::NoExpiry) | Err(_) => Duration::MAX,
            };
            (0..holders).map(left).min().unwrap_or_default()
        };
        let gets_changes = !self.clustered || table.is_complete() || table.owns(placement::slot(key.name));
        let is_watched = has_owner && gets_changes;
        let most = match is_watched {
            true if self.clustered => RETRY_EVERY,
            true => RETRY_ALONE_EVERY,
            false => POLL,
        };
        // A copy that lags behind the owner's "taken" must not cause a loop without a pause.
        let mut least = Duration::from_millis(1);
        loop {
            let armed = wakeup.arm();
            let left = deadline.min(begun + most).saturating_duration_since(Instant::now());
            let sleep = if is_watched { left.min(held_for().max(std::mem::take(&mut least))) } else { left };
            if sleep.is_zero() || !wakeup.sleep(armed, sleep) {
                return sleep.is_zero();
            }
        }
    }
}
