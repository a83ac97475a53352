//! What this host did with keys that others own: shares that it counted go home, and changes that it made without an
//! owner are replayed, until an owner has answered for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::dataplane::age::CHANGE_AGE_MAX;
use crate::peers::Peers;
use crate::placement;
use crate::record::{Body, KeyBuf, KeyState, Share, State};
use crate::replicator::{BATCH_BYTES_MAX, weight};
use crate::store::{Joined, Replayed, Store};
use crate::wire::message::{HandoffResult, Request, Response};

/// Most shares in one request.
const SHARES_MAX: usize = 512;

/// Most keys that are listed as waiting.
const PARKED_MAX: usize = 10_000;

/// Most keys that are tried again at a time.
const RETRY_MAX: usize = 1_000;

/// Pause after an attempt that found no owner.
const PAUSE: Duration = Duration::from_millis(50);

/// Pause after an attempt that an owner could not take.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// How a key's state goes to its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    /// Its shares join the owner's.
    Share,
    /// It is a change made without an owner.
    Replay,
}

/// Sends shares home and replays changes.
pub struct HintedHandoff {
    store: Store,
    peers: Arc<Peers>,
    inner: Mutex<HandoffState>,
}

#[derive(Default)]
struct HandoffState {
    /// Keys whose share has nowhere to go yet, and when to try again at the earliest. At most [`PARKED_MAX`]: the truth
    /// is the flag in the store, and what is not listed here is found again by its next rescan.
    parked: BTreeMap<KeyBuf, Instant>,
    /// Shares on their way.
    sent: u64,
}

impl HintedHandoff {
    /// Over this host's store and its peers.
    pub fn new(store: Store, peers: Arc<Peers>) -> Self {
        Self { store, peers, inner: Mutex::default() }
    }

    /// Takes entries that changed here and belong to others: those with a share of this host go home, and changes that
    /// were made without an owner are replayed.
    pub fn take(self: &Arc<Self>, copies: Vec<KeyState>) {
        let mut by_owner: BTreeMap<(String, Way), Vec<KeyState>> = BTreeMap::new();
        for copy in copies {
            let way = match (copy.state.diverged, self.own_share(&copy)) {
                (Some(_), _) => Way::Replay,
                (None, Some(_)) => Way::Share,
                (None, None) => continue,
            };
            match self.reachable_owner(&copy.key) {
                Some(owner) => by_owner.entry((owner, way)).or_default().push(copy),
                None => self.park(copy.key, Duration::ZERO),
            }
        }
        for ((owner, way), copies) in by_owner {
            for chunk in chunks(copies) {
                self.inner.lock().sent += chunk.len() as u64;
                let (handoff, owner) = (self.clone(), owner.clone());
                tokio::spawn(async move { handoff.send(&owner, way, chunk).await });
            }
        }
        self.publish();
    }

    /// Tries again for keys whose owner can be reached by now. What has expired here meanwhile goes nowhere any more; but
    /// what a change was made over may live on, so that the owner is asked what it has.
    pub fn retry(self: &Arc<Self>) {
        let ready: Vec<KeyBuf> = {
            let mut inner = self.inner.lock();
            let now = Instant::now();
            let due = inner.parked.iter().filter(|(key, at)| **at <= now && self.has_route(key));
            let ready: Vec<KeyBuf> = due.map(|(key, _)| key.clone()).take(RETRY_MAX).collect();
            for key in &ready {
                inner.parked.remove(key);
            }
            ready
        };
        let mut gone: BTreeMap<String, Vec<KeyBuf>> = BTreeMap::new();
        for key in ready {
            if !self.store.mark_pending(key.as_key())
                && let Some(owner) = self.reachable_owner(&key)
            {
                gone.entry(owner).or_default().push(key);
            }
        }
        for (owner, keys) in gone {
            let handoff = self.clone();
            tokio::spawn(async move { handoff.look(&owner, keys).await });
        }
        self.publish();
    }

    /// Takes in what `owner` has of these keys.
    async fn look(&self, owner: &str, mut keys: Vec<KeyBuf>) {
        while !keys.is_empty() {
            match self.peers.fetch(owner, &mut keys, false).await {
                Some(copies) => copies.iter().for_each(|copy| _ = self.store.apply_copy(copy, true)),
                None => return keys.into_iter().for_each(|key| self.park(key, PAUSE)),
            }
        }
    }

    /// Whether every share of this host is with an owner.
    pub fn all_delivered(&self) -> bool {
        let inner = self.inner.lock();
        inner.parked.is_empty() && inner.sent == 0
    }

    /// One whose share has nowhere to go yet.
    #[cfg(test)]
    pub fn any_parked(&self) -> Option<KeyBuf> {
        self.inner.lock().parked.keys().next().cloned()
    }

    fn park(&self, key: KeyBuf, pause: Duration) {
        // A share that was counted as the owner is pending only from now on.
        let _ = self.store.mark_pending(key.as_key());
        let mut inner = self.inner.lock();
        if inner.parked.len() < PARKED_MAX {
            inner.parked.insert(key, Instant::now() + pause);
        }
    }

    fn publish(&self) {
        let inner = self.inner.lock();
        let pending = inner.parked.len() as u64 + inner.sent;
        self.peers.table().shares_pending.store(pending, Ordering::Relaxed);
    }

    fn own_share(&self, copy: &KeyState) -> Option<Share> {
        let origin = self.store.segment().origin();
        match &copy.state.body {
            Body::Counter(shares) => {
                shares.iter().find(|share| share.origin == origin && !share.is_compaction()).copied()
            }
            Body::Bytes(_) | Body::Placeholder { .. } | Body::Tombstone(_) => None,
        }
    }

    fn reachable_owner(&self, key: &KeyBuf) -> Option<String> {
        let owner = self.peers.owner_of(placement::slot(key.as_key().name))?;
        self.peers.is_up(&owner).then_some(owner)
    }

    /// An owner that can be reached, or this host itself.
    fn has_route(&self, key: &KeyBuf) -> bool {
        self.peers.table().owns(placement::slot(key.as_key().name)) || self.reachable_owner(key).is_some()
    }

    async fn send(self: Arc<Self>, owner: &str, way: Way, copies: Vec<KeyState>) {
        let count = copies.len() as u64;
        let request = match way {
            Way::Share => Request::Share(copies.clone()),
            Way::Replay => Request::Replay(copies.clone()),
        };
        match self.peers.ask(owner, request, CHANGE_AGE_MAX).await {
            Ok(Response::Shares(results)) if results.len() == copies.len() => {
                for (copy, result) in copies.into_iter().zip(results) {
                    self.settle(copy, result);
                }
            }
            _ => copies.into_iter().for_each(|copy| self.park(copy.key, PAUSE)),
        }
        self.inner.lock().sent -= count;
        self.publish();
    }

    fn settle(&self, sent: KeyState, result: HandoffResult) {
        let applied = matches!(result, HandoffResult::Merged(_));
        match result {
            HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) => self.settle_with(sent, state, applied),
            // Where this side does not hold the lease either, nobody will for a while.
            HandoffResult::NotOwner if self.holds_lease() => self.park(sent.key, PAUSE),
            HandoffResult::NotOwner | HandoffResult::Ended(None) | HandoffResult::Full => {
                self.park(sent.key, LONG_PAUSE)
            }
        }
    }

    /// The owner has answered with its state.
    fn settle_with(&self, sent: KeyState, state: State, applied: bool) {
        let share = self.own_share(&sent);
        let answer = KeyState { key: sent.key, state };
        if let Some(diverged) = sent.state.diverged {
            self.store.settle_replay(&answer, diverged, applied);
        }
        match share {
            Some(share) if applied => self.store.acknowledge_share(answer.key.as_key(), &share, &answer.state),
            _ => _ = self.store.apply_copy(&answer, true),
        }
        if sent.state.diverged.is_some() && !applied {
            // What was counted on top of the change goes home by itself now.
            self.store.mark_dirty(answer.key.as_key());
        }
    }

    fn holds_lease(&self) -> bool {
        self.peers.table().holds_lease(self.store.clock().now_ms())
    }

    /// This host as the owner: shares of another host.
    pub fn receive(&self, copies: Vec<KeyState>) -> Response {
        self.answer_each(copies, |copy, term| {
            match self.store.merge_handoff(copy, term) {
                Joined::Merged(state) => HandoffResult::Merged(state),
                Joined::Ended(state) => HandoffResult::Ended(state),
                // It stays with its host, and comes again.
                Joined::Early => HandoffResult::NotOwner,
                Joined::Full => HandoffResult::Full,
            }
        })
    }

    /// This host as the owner: changes that another host made without one.
    pub fn replay(&self, copies: Vec<KeyState>) -> Response {
        self.answer_each(copies, |copy, term| {
            if !self.holds_lease() {
                return HandoffResult::NotOwner;
            }
            match self.store.replay(copy, term) {
                Replayed::Applied(state) => HandoffResult::Merged(state),
                Replayed::Yielded(state) => HandoffResult::Ended(state),
                Replayed::Full => HandoffResult::Full,
            }
        })
    }

    fn answer_each(&self, copies: Vec<KeyState>, answer: impl Fn(&KeyState, u64) -> HandoffResult) -> Response {
        let table = self.peers.table();
        let answer = |copy: &KeyState| match table.ownership(placement::slot(copy.key.as_key().name)) {
            (owner, term) if table.is_self(owner) => answer(copy, term),
            _ => HandoffResult::NotOwner,
        };
        Response::Shares(copies.iter().map(answer).collect())
    }
}

/// Requests' worth of copies.
fn chunks(copies: Vec<KeyState>) -> Vec<Vec<KeyState>> {
    let (mut chunks, mut bytes) = (Vec::<Vec<KeyState>>::new(), 0);
    for copy in copies {
        bytes += weight(&copy);
        match chunks.last_mut() {
            Some(chunk) if chunk.len() < SHARES_MAX && bytes <= BATCH_BYTES_MAX => chunk.push(copy),
            _ => {
                bytes = weight(&copy);
                chunks.push(vec![copy]);
            }
        }
    }
    chunks
}
