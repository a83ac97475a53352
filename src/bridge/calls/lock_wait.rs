//! Waits for a place of a lock, and lets a longer waiter go first. See `docs/design/locks.md`.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node::turn::{self, Turn, Waiter};
use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::outcomes::CallOutcome;
use kv_store::record::{Key, KeyBuf};
use kv_store::store::{Op, Ttl};

use super::locks::LockRequest;
use super::sleep::Sleeper;
use super::thread_stats;
use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};

/// A waiter tries again after this time although it has seen no release. That finds a holder that no node watches.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The same without a cluster, where no node watches any holder.
const RETRY_ALONE_EVERY: Duration = Duration::from_millis(100);
/// The same while the lock has no owner, or this host does not get its changes.
const POLL: Duration = Duration::from_millis(20);

/// A thread that asks for a lock within so many milliseconds of its last use may keep it from others. If its host has no
/// copy of the turn, it asks the owner once in this time.
const BUSY_MS: u64 = 100;

/// A lock that this thread has released or missed, on a host that does not get its changes.
#[derive(Clone, Copy, Default)]
struct LastUse {
    slot: Option<u16>,
    at_ms: u64,
    /// When the owner last knew no waiter.
    unwanted_at_ms: u64,
}

fn with_last_use<T>(key: Key<'_>, f: impl FnOnce(&mut LastUse, Option<u16>) -> T) -> T {
    thread_local!(static LAST_USES: RefCell<[LastUse; 32]> = RefCell::default());
    let slot = key.slot();
    LAST_USES.with_borrow_mut(|all| f(&mut all[usize::from(slot) % all.len()], Some(slot)))
}

fn now_ms() -> u64 {
    Clock::System.now_ms()
}

/// One call of [`Host::lock`].
struct Wait<'a> {
    host: &'a Host,
    key: Key<'a>,
    request: &'a LockRequest<'a>,
    deadline: Instant,
    turn_key: KeyBuf,
    waiter: Waiter,
    sleeper: Sleeper,
}

impl Host {
    /// Takes a place, and returns its token. `None`: all stayed taken or went to longer waiters, until the end of the wait
    /// or a signal. Errors, which make the call degraded: those of [`Self::set_nx`].
    pub fn lock(&self, key: Key<'_>, request: &LockRequest<'_>) -> Result<Option<Bytes>, Refusal> {
        let deadline = Instant::now() + request.wait;
        let turn_key = turn::key_of(key);
        let mut wait = Wait {
            host: self,
            key,
            request,
            deadline,
            turn_key,
            waiter: Waiter::default(),
            sleeper: Sleeper::default(),
        };
        let taken = loop {
            let is_last = request.wait.is_zero() || Instant::now() >= deadline;
            let taken = wait.attempt(is_last);
            let may_change = matches!(taken, Ok(None) | Err(Refusal::NoOwner | Refusal::Busy));
            let is_over = || is_last || taken.is_err() && Instant::now() >= deadline;
            if !may_change || is_over() || !wait.await_place(self.access()?, taken.is_ok()) {
                break taken;
            }
        };
        // If this fails, or the lock has no owner, the turn expires.
        if wait.waiter.claimed.is_some() && taken != Err(Refusal::NoOwner) {
            wait.swap_turn(wait.waiter.claimed.clone(), None);
        }
        if taken == Ok(None) {
            self.access()?.note_use(key);
        }
        self.count(match taken {
            Ok(Some(_)) => CallOutcome::LockGranted,
            Ok(None) => CallOutcome::LockTaken,
            Err(_) => CallOutcome::LockUndecided,
        });
        taken.inspect_err(|refusal| self.flag_undecided(*refusal))
    }
}

impl SegmentAccess {
    /// This thread has released a place of `key`, or has got none.
    pub(super) fn note_use(&self, key: Key<'_>) {
        if !self.gets_changes(key) {
            with_last_use(key, |last, slot| {
                let unwanted_at_ms = if last.slot == slot { last.unwanted_at_ms } else { now_ms() };
                *last = LastUse { slot, at_ms: now_ms(), unwanted_at_ms };
            });
        }
    }
}

impl Wait<'_> {
    fn attempt(&mut self, is_last: bool) -> Result<Option<Bytes>, Refusal> {
        let access = self.host.access()?;
        self.read_copy(access);
        let is_busy = |last: &mut LastUse, slot| {
            last.slot == slot && (last.unwanted_at_ms + BUSY_MS..last.at_ms + BUSY_MS).contains(&now_ms())
        };
        let needs_turn =
            !access.gets_changes(self.key) && (self.waiter.has_begun() || with_last_use(self.key, is_busy));
        // The copy may be of a wait that has ended. That must not make the answer "taken".
        if needs_turn || is_last && self.yields() {
            let state = access.state(self.turn_key.as_key(), Read::FRESH_VALUE)?;
            self.waiter.turn = Turn::of(state).filter(|_| !self.host.degraded());
            if self.waiter.turn.is_none() {
                with_last_use(self.key, |last, _| last.unwanted_at_ms = now_ms());
            }
        }
        self.host.try_lock(self.yields().into(), self.key, self.request)
    }

    /// A turn that cannot be read is ignored: it orders the holders, and does not limit them.
    fn read_copy(&mut self, access: &SegmentAccess) {
        let turn = Turn::of(access.store.state(self.turn_key.as_key()).ok().flatten());
        if turn.is_none() && self.waiter.has_begun() && access.gets_changes(self.key) {
            self.waiter.pause_after_turn(now_ms());
        }
        self.waiter.turn = turn;
    }

    fn yields(&self) -> bool {
        // The library waits in PHP where the thread must not block, and claims the turn in the holder's name.
        let is_own = self.waiter.turn.as_ref().zip(self.request.holder).is_some_and(|(turn, name)| turn.is_of(name));
        !is_own && self.waiter.yields(now_ms())
    }

    /// Claims or renews the turn if that is due. Returns the time until it should look again.
    fn claim_turn(&mut self) -> Duration {
        self.waiter.begin(|| self.host.lock_token(), now_ms());
        if let Some((seen, claim)) = self.waiter.claim(now_ms()) {
            let is_written = self.swap_turn(seen, Some(claim.clone()));
            self.waiter.note(claim, is_written, now_ms());
        }
        Duration::from_millis(self.waiter.claims_in_ms(now_ms()).max(1))
    }

    /// Whether the turn was replaced; `None`: refused. It does not make the answer about the lock degraded.
    fn swap_turn(&self, expected: Option<Bytes>, new: Option<Bytes>) -> Option<bool> {
        let op = Op::Cas { expected, new, ttl_ms: Some(turn::TTL_MS), kind: Some(Kind::Lock) };
        thread_stats::unnoticed(|| self.host.call(self.turn_key.as_key(), op)).into_bool().ok()
    }

    /// The time until the first place expires in this host's copies; zero if they have room for this caller.
    fn full_for(&self, access: &SegmentAccess) -> Duration {
        let left = |place| match access.store.ttl(self.key.place(place).as_key()) {
            Ok(Ttl::NoKey) => None,
            Ok(Ttl::Ms(ms)) => Some(Duration::from_millis(ms.max(1))),
            _ => Some(Duration::MAX),
        };
        let places = 0..access.width(self.key, self.request.holders);
        let taken: Vec<Duration> = places.filter_map(left).chain(self.yields().then_some(Duration::MAX)).collect();
        let is_full = taken.len() >= self.request.holders as usize;
        taken.into_iter().min().filter(|_| is_full).unwrap_or_default()
    }

    /// Sleeps until another attempt is worth it, or until the deadline. `false`: a signal has arrived.
    fn await_place(&mut self, access: &SegmentAccess, has_owner: bool) -> bool {
        let wakeup = access.store.wakeup(self.key);
        let is_watched = has_owner && access.gets_changes(self.key);
        let most = match is_watched {
            true if access.clustered => RETRY_EVERY,
            true => RETRY_ALONE_EVERY,
            false => POLL,
        };
        let until = self.deadline.min(Instant::now() + most);
        if has_owner && !is_watched {
            self.claim_turn();
        }
        // The turn of a very long key is named by a hash, so it does not wake this futex.
        let longest = if self.turn_key.as_key().semaphore() == Some(self.key) { most } else { POLL };
        // A copy that lags behind the owner's "taken" must not cause a loop without a pause.
        let mut least = Duration::from_millis(1);
        loop {
            let armed = wakeup.arm();
            let mut sleep = longest;
            if is_watched {
                self.read_copy(access);
                sleep = sleep.min(self.full_for(access).max(std::mem::take(&mut least)));
                if !sleep.is_zero() {
                    sleep = sleep.min(self.claim_turn());
                }
            }
            sleep = sleep.min(until.saturating_duration_since(Instant::now()));
            if sleep.is_zero() || !self.sleeper.sleep(wakeup, armed, sleep) {
                return sleep.is_zero();
            }
        }
    }
}
