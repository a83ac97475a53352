//! Hinted handoff: sends this host's shares and diverged writes to the owners of their keys, until an owner answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::Phase;
use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::{HandoffResult, Request, Response};
use kv_store::record::{Body, Key, KeyBuf, KeyState, RequestId, Stamp, State};
use kv_store::segment::position::WakeState;
use kv_store::store::{Joined, Replayed, Store, is_remnant, note_gap};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::busy::until_free;
use crate::gap::last_lease;
use crate::peers::{Peers, reply_by};
use crate::replicator::{take_chunk, weight};
use crate::slots::SlotSet;
use crate::task;

/// Most shares in one request.
const SHARES_MAX: usize = 512;

/// Most keys that are listed as waiting.
const PARKED_MAX: usize = 10_000;

/// Most keys that are retried at a time.
const RETRY_MAX: usize = 1_000;

/// Pause after an attempt that found no owner.
const PAUSE: Duration = Duration::from_millis(50);

/// Pause after the owner could not accept a key, or is unlikely to accept it soon.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// A state of more bytes gets the long pause after each attempt.
const LIGHT_MAX: usize = 1_024;

/// The bytes of one step of a walk over lost slots, and the pause after it. Calls share the links with its keys.
const WALK_BYTES: usize = 64 * 1024;
const WALK_PAUSE: Duration = Duration::from_millis(2);

/// Delivers shares and diverged writes to their owners, and receives those of other hosts.
pub struct HintedHandoff {
    store: Store,
    peers: Arc<Peers>,
    inner: Mutex<HandoffState>,
}

#[derive(Default)]
struct HandoffState {
    /// Keys that cannot be delivered yet, with the earliest time for a retry. At most [`PARKED_MAX`]: the pending flag
    /// in the store is authoritative, and the store's next rescan finds the keys that are not listed.
    parked: BTreeMap<KeyBuf, Instant>,
    /// Keys were not listed since the list was last empty.
    overflowed: bool,
    /// The owners that took none of the diverged writes that they were last sent, and when each may get another.
    refusing: BTreeMap<String, Instant>,
    /// The long diverged writes that are in flight ahead of a call, each with its time.
    ahead: BTreeSet<(KeyBuf, Stamp)>,
    /// By stream: the slot of the last single entry that this host has refused, and the id of the next request.
    turned_away: BTreeMap<u64, (u16, u64)>,
    /// Number of keys in flight.
    sent: u64,
    /// The walks of [`HintedHandoff::take_slots`] that have not ended.
    walks: u32,
}

impl HintedHandoff {
    /// Creates the handoff for this host's store and peers.
    pub fn new(store: Store, peers: Arc<Peers>) -> Self {
        Self { store, peers, inner: Mutex::default() }
    }

    /// Takes changed entries that other hosts own. Sends those with a diverged write or a share of this host to the
    /// owner.
    pub fn take(self: &Arc<Self>, copies: Vec<KeyState>) {
        let mut by_owner: BTreeMap<(String, bool), Vec<KeyState>> = BTreeMap::new();
        for copy in copies.into_iter().filter(|copy| copy.state.diverged.is_some() || self.owes_shares(copy)) {
            let if_certain = |owner| (!self.is_in_doubt(&copy.state)).then_some(owner);
            match self.reachable_owner(&copy.key).map_or_else(|| self.heir(), if_certain) {
                Some(owner) => by_owner.entry((owner, copy.state.diverged.is_some())).or_default().push(copy),
                None => self.park(copy.key, Duration::ZERO),
            }
        }
        for ((owner, is_diverged), mut copies) in by_owner {
            // An owner without a lease keeps a write that it refuses, and a leaving host has no other place for it.
            if is_diverged && !self.peers.view().me().phase.leaves() {
                self.hold_back(&owner, &mut copies);
            }
            while !copies.is_empty() {
                self.send(owner.clone(), take_chunk(&mut copies, SHARES_MAX));
            }
        }
        self.publish();
    }

    /// Sends the entry of `key` to the member at `index` if that may lack it. A request that follows arrives after it.
    /// `false`: it is a remnant, which must wait for the pull, or a session, which must wait for the verdict on the snapshot.
    pub fn send_ahead(self: &Arc<Self>, index: u16, key: &KeyBuf) -> bool {
        let pending = self.store.goes_ahead(key.as_key()).then(|| self.store.state_up_to(key.as_key(), 0));
        let Some(Ok(Some(head))) = pending else { return true };
        let awaits_verdict = self.store.annex().position.wake() == WakeState::Waiting;
        if self.is_in_doubt(&head) || awaits_verdict && key.as_key().is_session() {
            return false;
        }
        let owner = self.peers.table().member(index).node_id.get();
        // A long value goes once, and not to an owner that needs a free link.
        if let Some(write) = head.diverged
            && head.byte_len().unwrap_or(0) as usize > LIGHT_MAX
        {
            let mut inner = self.inner.lock();
            if inner.refusing.contains_key(&owner) || !inner.ahead.insert((key.clone(), write.at)) {
                return true;
            }
        }
        match self.store.state(key.as_key()) {
            Ok(Some(state)) => self.send(owner, vec![KeyState { key: key.clone(), state }]),
            _ => self.inner.lock().ahead.retain(|(sent, _)| sent != key),
        }
        true
    }

    /// Delivers the counters in `slots`, which this host has lost without a handover. Their next owner may have no copy.
    pub fn take_slots(self: &Arc<Self>, slots: SlotSet) {
        if slots.is_empty() {
            return;
        }
        let handoff = self.clone();
        self.inner.lock().walks += 1;
        task::spawn(async move {
            let is_lost = |key: Key<'_>| slots.contains(key.slot()).then_some(0);
            let mut undelivered = VecDeque::new();
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let (copies, next) = until_free(|| handoff.store.scan_up_to(from, WALK_BYTES, &is_lost)).await;
                let mut of_others = Vec::new();
                for copy in copies {
                    if handoff.owes_shares(&copy) {
                        until_free(|| handoff.store.mark_pending(copy.key.as_key())).await;
                    } else if copy.state.counted().is_some() {
                        of_others.push(copy.key);
                    }
                }
                undelivered.push_back(of_others);
                cursor = next;
                tokio::time::sleep(WALK_PAUSE).await;
            }
            while let Some(keys) = undelivered.pop_front() {
                let left = handoff.pass_on(keys).await;
                if !left.is_empty() {
                    undelivered.push_back(left);
                    tokio::time::sleep(PAUSE).await;
                }
            }
            handoff.inner.lock().walks -= 1;
        });
    }

    /// Sends these counters to their owners, and returns the keys that no owner has answered for.
    async fn pass_on(&self, keys: Vec<KeyBuf>) -> Vec<KeyBuf> {
        let mut left = Vec::new();
        let mut by_owner: BTreeMap<String, Vec<KeyState>> = BTreeMap::new();
        for key in keys {
            if self.peers.table().owns(key.slot()) {
                continue;
            }
            // An isolated host may have to drop its copies.
            let owner = self.reachable_owner(&key).filter(|_| !self.peers.table().is_isolated());
            match (self.store.state_up_to(key.as_key(), 0), owner) {
                // It is pending, so `take` delivers it once this host knows better.
                (Ok(Some(state)), _) if self.is_in_doubt(&state) => {}
                (Ok(Some(state @ State { body: Body::Counter(_), diverged: None, .. })), Some(owner)) => {
                    by_owner.entry(owner).or_default().push(KeyState { key, state });
                }
                (Ok(None), _) | (Ok(Some(_)), Some(_)) => {}
                _ => left.push(key),
            }
        }
        // All go out before the first wait, which would extend their TTLs.
        let asked: Vec<_> = by_owner.into_iter().map(|(owner, copies)| (self.ask(&owner, &copies), copies)).collect();
        for (results, copies) in asked {
            for (copy, result) in copies.into_iter().zip(results.await) {
                if matches!(result, HandoffResult::NotOwner | HandoffResult::Full) {
                    left.push(copy.key);
                }
            }
        }
        left
    }

    /// Sends `copies` at once. The future has the owner's answer for each.
    fn ask(&self, owner: &str, copies: &[KeyState]) -> impl Future<Output = Vec<HandoffResult>> + use<> {
        let count = copies.len();
        let mut outgoing = copies.to_vec();
        if self.peers.table().is_isolated() {
            let leased_at = last_lease(self.store.annex());
            for copy in &mut outgoing {
                note_gap(&mut copy.state, leased_at);
            }
        }
        // The owner's answer will count as a confirmation, although that owner is cut off too.
        if self.peers.view().me().phase.leaves() && !self.peers.view().quorum {
            for copy in &mut outgoing {
                self.store.add_confirmed(copy);
            }
        }
        let sent = self.peers.send(owner, Request::Handoff(outgoing));
        async move {
            if let Ok(sent) = sent
                && let Some(Ok(Response::Shares(results))) =
                    reply_by(Instant::now() + CHANGE_AGE_MAX, sent.answer()).await
                && results.len() == count
            {
                return results;
            }
            vec![HandoffResult::NotOwner; count]
        }
    }

    /// Parks all diverged writes but one for an owner that refuses them. It needs a free link to regain its lease.
    fn hold_back(&self, owner: &str, copies: &mut Vec<KeyState>) {
        let sends = match self.inner.lock().refusing.get_mut(owner) {
            None => return,
            Some(at) if Instant::now() < *at => 0,
            Some(at) => {
                *at = Instant::now() + self.pause_after(&copies[0]);
                1
            }
        };
        for copy in copies.drain(sends..) {
            self.park(copy.key, LONG_PAUSE);
        }
    }

    /// The pause after an owner has not answered for `copy`. A diverged write needs an owner with the lease. If this host
    /// has none, that owner is unlikely to get one soon.
    fn pause_after(&self, copy: &KeyState) -> Duration {
        let awaits_lease = copy.state.diverged.is_some() && !self.store.holds_lease();
        if !awaits_lease && weight(copy) <= LIGHT_MAX { PAUSE } else { LONG_PAUSE }
    }

    /// Retries the keys whose owner is now reachable. If an entry has expired here, this host fetches the owner's state,
    /// which that entry may have kept out.
    pub fn retry(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        if inner.parked.is_empty() && std::mem::take(&mut inner.overflowed) {
            self.store.resend_pending(&|_| true);
        }
        inner.refusing.retain(|owner, _| self.peers.is_up(owner));
        let now = Instant::now();
        let has_route = |key: &KeyBuf| {
            self.peers.table().owns(key.slot()) || self.reachable_owner(key).is_some() || self.heir().is_some()
        };
        let due = inner.parked.iter().filter(|(key, at)| **at <= now && has_route(key));
        let ready: Vec<KeyBuf> = due.map(|(key, _)| key.clone()).take(RETRY_MAX).collect();
        for key in &ready {
            inner.parked.remove(key);
        }
        drop(inner);
        let mut gone: BTreeMap<String, Vec<KeyBuf>> = BTreeMap::new();
        let mut ready = ready.into_iter();
        for key in &mut ready {
            match self.store.mark_pending(key.as_key()) {
                Ok(true) => {}
                Ok(false) => {
                    if let Some(owner) = self.reachable_owner(&key) {
                        gone.entry(owner).or_default().push(key);
                    }
                }
                // A leaving node must not take the key for delivered. Each such attempt blocks the node for a moment.
                Err(_) => {
                    self.list(key, LONG_PAUSE);
                    break;
                }
            }
        }
        for key in ready {
            self.list(key, PAUSE);
        }
        for (owner, mut keys) in gone {
            let handoff = self.clone();
            task::spawn(async move {
                while !keys.is_empty()
                    && let Some(copies) = handoff.peers.fetch(&owner, &mut keys, false).await
                {
                    for copy in &copies {
                        handoff.store.apply_copy(copy, true);
                    }
                }
                for key in keys {
                    handoff.park(key, PAUSE);
                }
            });
        }
        self.publish();
    }

    /// Whether no key is waiting or in flight.
    pub fn all_delivered(&self) -> bool {
        let inner = self.inner.lock();
        inner.parked.is_empty() && !inner.overflowed && inner.sent == 0 && inner.walks == 0
    }

    /// Any key that cannot be delivered yet.
    #[cfg(feature = "testing")]
    pub fn any_parked(&self) -> Option<KeyBuf> {
        self.inner.lock().parked.keys().next().cloned()
    }

    fn park(&self, key: KeyBuf, pause: Duration) {
        // A share that this host counted while it was the owner is not marked as pending yet. Marking an entry
        // again would have it sent at the next tick.
        if !self.store.is_pending(key.as_key()) {
            // If the shard is busy, the retry marks it.
            let _ = self.store.mark_pending(key.as_key());
        }
        self.list(key, pause);
    }

    fn list(&self, key: KeyBuf, pause: Duration) {
        let mut inner = self.inner.lock();
        if inner.parked.len() < PARKED_MAX {
            inner.parked.insert(key, Instant::now() + pause);
        } else {
            inner.overflowed = true;
        }
    }

    fn publish(&self) {
        let inner = self.inner.lock();
        let pending = inner.parked.len() as u64 + inner.sent;
        self.peers.table().shares_pending.store(pending, Ordering::Relaxed);
    }

    /// Whether `copy` is a counter with a share of this host, or one that it has taken on.
    fn owes_shares(&self, copy: &KeyState) -> bool {
        let Some(shares) = copy.state.counted() else { return false };
        shares.has_writer(self.store.origin()) || self.store.is_pending(copy.key.as_key())
    }

    /// Whether this host has yet to find out if the counter has ended. Its shares would begin it again.
    fn is_in_doubt(&self, state: &State) -> bool {
        is_remnant(state.term, state.stamp) && self.store.annex().position.wake() == WakeState::Dropped
    }

    fn reachable_owner(&self, key: &KeyBuf) -> Option<String> {
        self.peers.owner_of(key.slot()).filter(|owner| self.peers.is_up(owner))
    }

    /// A member with which this host can leave its writes, if it leaves and no member will take a slot.
    fn heir(&self) -> Option<String> {
        let view = self.peers.view();
        let is_last = view.me().phase.leaves() && view.other_members().all(|member| !member.is_ready());
        let heir = view
            .other_members()
            .find(|it| is_last && it.phase == Phase::Joining && self.peers.is_up(&it.info.node_id))?;
        Some(heir.info.node_id.clone())
    }

    fn send(self: &Arc<Self>, owner: String, copies: Vec<KeyState>) {
        let count = copies.len() as u64;
        self.inner.lock().sent += count;
        let handoff = self.clone();
        let results = self.ask(&owner, &copies);
        let was_cut_off = self.is_cut_off();
        task::spawn(async move {
            let results = results.await;
            if copies.iter().any(|copy| copy.state.diverged.is_some()) {
                let mut inner = handoff.inner.lock();
                inner.ahead.retain(|(key, _)| copies.iter().all(|copy| copy.key != *key));
                if results.iter().all(|result| *result == HandoffResult::NotOwner) {
                    inner.refusing.entry(owner).or_insert_with(Instant::now);
                } else if inner.refusing.remove(&owner).is_some() {
                    for at in inner.parked.values_mut() {
                        *at = Instant::now();
                    }
                }
            }
            for (copy, result) in copies.into_iter().zip(results) {
                handoff.settle(copy, result, was_cut_off);
            }
            handoff.inner.lock().sent -= count;
            handoff.publish();
        });
    }

    /// Applies the owner's answer. If this host `was_cut_off` when it asked, so was that owner.
    fn settle(&self, sent: KeyState, result: HandoffResult, was_cut_off: bool) {
        let applied = matches!(result, HandoffResult::Merged(_));
        let state = match result {
            HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) => state,
            HandoffResult::NotOwner => {
                let pause = self.pause_after(&sent);
                return self.park(sent.key, pause);
            }
            HandoffResult::Ended(None) | HandoffResult::Full => return self.park(sent.key, LONG_PAUSE),
        };
        let answer = KeyState { key: sent.key, state };
        let key = answer.key.as_key();
        let held = self.store.state_up_to(key, 0);
        if held == Ok(None) && !self.store.is_pending(key) {
            // The answer may be older than an end whose tombstone was evicted. The retry fetches the owner's state.
            return self.park(answer.key, Duration::ZERO);
        }
        let is_later = |it: State| it.diverged.is_some() || it.stamp != sent.state.stamp;
        if !applied && sent.state.diverged.is_none() && held.ok().flatten().is_some_and(is_later) {
            // The owner makes up a tombstone for an expired counter. Only the replay can judge a later write.
            return self.park(answer.key, Duration::ZERO);
        }
        if let Some(diverged) = sent.state.diverged {
            self.store.settle_replay(&answer, diverged, applied);
        }
        let needs_pause = !applied || self.is_cut_off();
        let is_delivered = !needs_pause && !was_cut_off;
        match sent.state.counted() {
            Some(shares) if is_delivered => self.store.acknowledge_shares(shares, &answer),
            _ => _ = self.store.apply_copy(&answer, true),
        }
        if is_delivered && self.peers.has_protocol_3() {
            self.store.close_delivered(key);
        }
        if sent.state.diverged.is_some() && !applied {
            // The owner rejected the write. Increments on top of it are now sent as a plain share.
            self.store.mark_dirty(key);
        } else if !is_delivered && self.store.is_pending(key) {
            // An owner's state may rank below this host's. It then ends nothing.
            self.park(answer.key, if needs_pause { LONG_PAUSE } else { Duration::ZERO });
        }
    }

    /// Whether this host is without a quorum, and stays.
    fn is_cut_off(&self) -> bool {
        let view = self.peers.view();
        let was_connected = self.peers.table().connected_ms.load(Ordering::Acquire) != 0;
        match view.me().phase {
            Phase::Leaving | Phase::Gone => false,
            Phase::Ready if was_connected => self.peers.lease_left_ms() == 0,
            Phase::Ready | Phase::Joining => !view.quorum && !view.me().info.client,
        }
    }

    /// As the owner, replays the diverged writes of another host, and merges its shares and tombstones.
    /// A write waits if its fate depends on whether the sender has missed the end of a key since the stamp `gap`.
    pub fn receive(&self, sender: &str, gap: Option<Stamp>, request: RequestId, copies: &[KeyState]) -> Response {
        let result = |copy: &KeyState| {
            let awaits_meeting = gap.is_some_and(|since| self.store.depends_on_gap(copy, since));
            if copies.len() == 1
                && let slot = copy.key.slot()
                && (!self.peers.table().owns(slot) || awaits_meeting)
            {
                self.inner.lock().turned_away.insert(request.stream, (slot, request.id.wrapping_add(1)));
            }
            match copy.state.diverged {
                // The meeting may show that the sender must drop it.
                Some(write) if write.series.is_undo && self.peers.is_stale(sender) => HandoffResult::NotOwner,
                // After `NotOwner` the sender would make its next call without a long entry ahead of it.
                _ if awaits_meeting => HandoffResult::Full,
                _ if self.inherits(sender, copy) => {
                    self.store.inherit(copy);
                    HandoffResult::NotOwner
                }
                _ => self.receive_one(copy),
            }
        };
        Response::Shares(copies.iter().map(result).collect())
    }

    /// Whether this host delivers `copy` for `sender`, as its [heir](Self::heir). A remnant needs one that will judge it.
    fn inherits(&self, sender: &str, copy: &KeyState) -> bool {
        let view = self.peers.view();
        let wake = self.store.annex().position.wake();
        let is_leaving = view.member(sender).is_some_and(|member| member.phase.leaves());
        let can_keep =
            wake == WakeState::Dropped || wake == WakeState::Awake && !is_remnant(copy.state.term, copy.state.stamp);
        is_leaving && can_keep && view.me().phase == Phase::Joining && !self.peers.is_stale(sender)
    }

    /// Whether this host owns `key`, but has refused the entry that was sent ahead of this call.
    pub fn lacks_entry_ahead(&self, request: RequestId, key: &KeyBuf) -> bool {
        self.forget_stream(request.stream)
            .is_some_and(|(slot, id)| id == request.id && slot == key.slot() && self.peers.table().owns(slot))
    }

    /// Takes what [`Self::lacks_entry_ahead`] knows of a connection.
    pub fn forget_stream(&self, stream: u64) -> Option<(u16, u64)> {
        self.inner.lock().turned_away.remove(&stream)
    }

    fn receive_one(&self, copy: &KeyState) -> HandoffResult {
        // A tombstone would lose against the raised copy, and shares would add to the counter that their sender has ended.
        // Release 0.4.0 replays no such write, so the copy stays raised for a later one of the former owner.
        let missed =
            self.store.as_missed_write(copy).filter(|_| self.store.holds_lease() && !self.peers.has_protocol_3());
        let copy = missed.as_ref().unwrap_or(copy);
        let Some(term) = self.peers.table().own_term(copy.key.slot()) else { return HandoffResult::NotOwner };
        let is_diverged = copy.state.diverged.is_some();
        if self.peers.end_if_outlived(&self.store, copy).is_err() {
            HandoffResult::Full
        } else if !is_diverged && copy.state.is_tombstone() {
            // The delete of a former owner, ahead of a call. It has no shares to acknowledge.
            self.store.apply_copy(copy, false);
            HandoffResult::Ended(None)
        } else if !is_diverged {
            match self.store.merge_handoff(copy, term) {
                Joined::Merged(state) => HandoffResult::Merged(state),
                Joined::Ended(state) => HandoffResult::Ended(state),
                // All its shares were read before the key's delete. If the counter outlives the tombstone on its host,
                // it comes again with a later reading.
                Joined::Early => match self.store.state_up_to(copy.key.as_key(), 0) {
                    Ok(Some(state)) if state.is_tombstone() && state.diverged.is_none() => {
                        HandoffResult::Ended(Some(state))
                    }
                    _ => HandoffResult::NotOwner,
                },
                Joined::Full => HandoffResult::Full,
            }
        } else if self.store.holds_lease() {
            match self.store.replay(copy, term) {
                Replayed::Applied(state) => HandoffResult::Merged(state),
                Replayed::Yielded(state) => HandoffResult::Ended(state),
                Replayed::Full => HandoffResult::Full,
            }
        } else {
            // Without the lease this host's own writes are diverged too. The sender's next call builds on this one.
            self.store.apply_copy(copy, false);
            HandoffResult::NotOwner
        }
    }
}
