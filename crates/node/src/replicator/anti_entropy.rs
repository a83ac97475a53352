//! Anti-entropy: owners send a digest of each slot, and a host repairs the slots that differ twice.
//!
//! The two sides never scan at the same moment, so one difference means nothing. If a later scan on both sides gives
//! the same two digests, nothing has changed in between and the copy is wrong. The host then pulls the slot again:
//!
//! - If the owner lacks a key whose copy has the owner's term, the owner has ended it. The host drops the copy.
//! - If the owner lacks a key of another term, it never received the key. The host offers it.
//! - If a state or tombstone is newer than the owner's, the host offers it.
//! - A placeholder is dropped, and never offered: a host that has the bytes offers those.
//! - If a counter has a departed host's share that the owner lacks, the host offers it. The takeover may have happened
//!   while this host was absent or paused.
//! - The owner's own share of a former incarnation follows the owner's state. If the owner lacks it, it has ended.
//!   If it lacks its share of the current incarnation, the host offers it.
//!
//! A digest is the sum of a hash of each live entry (key, value, term, stamp, incarnation). Free memory costs nothing to
//! scan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::dataplane::Peer;
use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::{Request, Response};
use kv_store::config::testing_number;
use kv_store::error::Refusal;
use kv_store::log_throttle::LogThrottle;
use kv_store::placement::SLOTS;
use kv_store::record::{Body, KeyBuf, KeyState, State, WriteId};
use kv_store::segment::table::NodeState;
use kv_store::store::Applied;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::scope::Wanted;
use super::{BATCH_BYTES_MAX, PAGE_TIMEOUT, Replicator};
use crate::slots::SlotSet;

/// Time between two comparisons.
const COMPARE_EVERY_MS: u64 = 10_000;

/// The same interval during `FAST_FOR` after a peer was unreachable. Copies must agree soon after a partition, and no
/// batch or pull reports the keys that expired during it.
const FAST_EVERY: Duration = Duration::from_secs(1);
const FAST_FOR: Duration = Duration::from_secs(6);

/// The shortest pause between two steps. Above it, a pause is the step's duration times a factor. A scan thus uses
/// about 1% of a processor, or 10% in fast mode.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_FACTOR: u32 = 100;
const PAUSE_FACTOR_FAST: u32 = 10;

/// Most slots of one owner that are repaired at a time; the others wait for the next comparison.
const REPAIRS_MAX: usize = 256;

/// The digests of one owner's slots.
struct OwnerDigests {
    at: Instant,
    slots: Vec<(u16, u64)>,
}

/// By owner and slot: the two digests that differed (the owner's first), and when the scan that found this ended.
type Differed = BTreeMap<String, BTreeMap<u16, ([u64; 2], Instant)>>;

#[derive(Default)]
pub(super) struct AntiEntropy {
    /// By owner: its latest digests, if they arrived after the last scan began.
    received: Mutex<BTreeMap<String, OwnerDigests>>,
    /// The end of the fast mode, in which comparisons are frequent.
    fast_until: Mutex<Option<Instant>>,
    hurried: Notify,
}

impl AntiEntropy {
    /// Starts or extends the fast mode.
    pub(super) fn hurry(&self) {
        *self.fast_until.lock() = Some(Instant::now() + FAST_FOR);
        self.hurried.notify_one();
    }

    fn is_fast(&self) -> bool {
        self.fast_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Waits until the next comparison is due.
    async fn pause(&self, every: Duration) {
        if !self.is_fast() {
            tokio::select! {
                biased;
                () = self.hurried.notified() => {}
                () = tokio::time::sleep(every) => return,
            }
        }
        tokio::time::sleep(FAST_EVERY.min(every)).await;
    }
}

impl Replicator {
    /// Stores the digests of `peer`'s slots for the next comparison, if they cover the same values as this host's.
    pub fn take_digest(&self, peer: &Peer, small_max: u32, slots: Vec<(u16, u64)>) {
        if small_max == self.rules.small_value_max {
            self.anti_entropy.received.lock().insert(peer.node_id.clone(), OwnerDigests { at: Instant::now(), slots });
        }
    }

    /// Runs the anti-entropy loop: scan, compare, send digests, repair.
    pub async fn run_anti_entropy(self: Arc<Self>) {
        let every = Duration::from_millis(testing_number("EPHPM_KV_TEST_COMPARE_MS").unwrap_or(COMPARE_EVERY_MS));
        let mut differed = Differed::new();
        let mut repaired_log = LogThrottle::new();
        loop {
            self.anti_entropy.pause(every).await;
            // Digests that arrive from now on wait for the next scan, which begins after they were sent.
            let received = std::mem::take(&mut *self.anti_entropy.received.lock());
            let begun = Instant::now();
            let Ok(digests) = self.scan().await else { continue };
            let repairs = self.slots_to_repair(&mut differed, received, &digests, begun.elapsed());
            // Send before repairing: peers assume that the digests are current.
            self.send_digests(&digests);
            for (owner, slots) in repairs {
                let Some(repaired @ 1..) = self.repair(&owner, &slots).await else { continue };
                self.store.metrics().repairs.fetch_add(repaired, Ordering::Relaxed);
                if repaired_log.due() {
                    tracing::warn!(peer = %owner, slots = slots.len(), copies = repaired, "repaired copies that differed from their owner's");
                }
            }
        }
    }

    /// Returns the digest of each slot. Errors: Busy, Damaged.
    async fn scan(&self) -> Result<Vec<u64>, Refusal> {
        let mut digests = vec![0; SLOTS];
        let mut cursor = 0;
        loop {
            let begun = Instant::now();
            let Some(next) = self.store.digest(cursor, self.rules.small_value_max, &mut digests)? else {
                return Ok(digests);
            };
            cursor = next;
            let factor = if self.anti_entropy.is_fast() { PAUSE_FACTOR_FAST } else { PAUSE_FACTOR };
            tokio::time::sleep((begun.elapsed() * factor).max(PAUSE_MIN)).await;
        }
    }

    /// Sends the digests of this host's slots to every peer that keeps copies and is not behind.
    fn send_digests(&self, digests: &[u64]) {
        let small_max = self.rules.small_value_max;
        let slots: Vec<_> = self.peers.owned().iter().map(|slot| (slot, digests[usize::from(slot)])).collect();
        if slots.is_empty() || !self.store.holds_lease() {
            return;
        }
        for receiver in self.inner.lock().receivers.values() {
            let wants_nothing = matches!(&receiver.wants, Wanted::Slots(set) if set.is_empty());
            if receiver.is_current() && !wants_nothing {
                // If this fails, the next comparison sends new digests.
                let _ = self.peers.send(&receiver.node_id, Request::Digest { small_max, slots: slots.clone() });
            }
        }
    }

    /// Returns the slots that have differed twice, by owner. `took` is the duration of this host's scan.
    fn slots_to_repair(
        &self,
        differed: &mut Differed,
        received: BTreeMap<String, OwnerDigests>,
        digests: &[u64],
        took: Duration,
    ) -> Vec<(String, SlotSet)> {
        // The owner's scan must have begun after the difference was seen, and takes about as long as this host's. After
        // a partition, a needless repair is better than a late one.
        let wait = if self.anti_entropy.is_fast() { Duration::ZERO } else { took };
        let mut repairs = Vec::new();
        differed.retain(|owner, _| self.synced_part(owner).is_some());
        for (owner, OwnerDigests { at, slots }) in received {
            let Some(have) = self.synced_part(&owner) else { continue };
            let differ = differed.entry(owner.clone()).or_default();
            let before = std::mem::take(differ);
            let mut due = SlotSet::new();
            for (slot, digest) in slots {
                let both = [digest, digests[usize::from(slot)]];
                if !have.contains(slot) || both[0] == both[1] || self.peers.owner_of(slot).as_deref() != Some(&owner) {
                    continue;
                }
                let last = before.get(&slot).filter(|(last, _)| *last == both);
                if last.is_some_and(|(_, since)| at >= *since + wait) && due.len() < REPAIRS_MAX {
                    due.insert(slot);
                } else {
                    differ.insert(slot, last.copied().unwrap_or_else(|| (both, Instant::now())));
                }
            }
            if !due.is_empty() {
                repairs.push((owner, due));
            }
        }
        repairs
    }

    /// The part of `owner`'s keys that this host has pulled without a gap since. `None`: a difference may be in
    /// transit.
    pub(super) fn synced_part(&self, owner: &str) -> Option<Wanted> {
        let generation = self.peers.view().generation_of(owner)?;
        let mut inner = self.inner.lock();
        let sender = inner.sender(owner, generation)?;
        sender.have.clone().filter(|_| !sender.is_ahead())
    }

    /// Pulls the slots from `owner`, repairs this host's copies, and offers the states that the owner lacks.
    /// Returns the number of repairs. `None`: the owner has not answered, or the store is busy.
    async fn repair(&self, owner: &str, slots: &SlotSet) -> Option<u64> {
        let origin = self.peers.view().member(owner)?.info.origin;
        // A key that arrives later may be newer than the page that would have it.
        let mut unknown = self.copies_in(slots).await.ok()?;
        let mut offers = Vec::new();
        let mut repaired = 0;
        let meeting = self.peers.meeting_with(owner)?;
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let request = Request::Sync { cursor: from, slots: slots.ranges(), owned: true, wants: None };
            let Ok(Response::Page { copies, next }) = self.peers.ask(owner, request, PAGE_TIMEOUT).await else {
                return None;
            };
            // The page may have copies that its sender has dropped since.
            if self.peers.meeting_with(owner) != Some(meeting) {
                return None;
            }
            for copy in copies {
                repaired += u64::from(self.repair_copy(&copy, origin));
                let term = self.peers.table().term(copy.key.slot());
                let before = unknown.remove(&copy.key);
                let more = self.store.outranks(&copy, term, before).or_else(|| self.store.beyond(&copy, origin));
                match more {
                    Some(state) if state.is_placeholder() => {
                        self.store.drop_copy(copy.key.as_key());
                        repaired += u64::from(self.store.apply_copy(&copy, true) == Applied::Stored);
                    }
                    Some(state) => offers.push(KeyState { key: copy.key.clone(), state }),
                    None => {}
                }
            }
            cursor = next;
        }
        for (key, before) in unknown {
            // The slot may have moved meanwhile, even to this host. Then the pages say nothing about its keys.
            let is_judged =
                self.peers.owner_of(key.slot()).as_deref() == Some(owner) && !self.store.is_pending(key.as_key());
            let is_unchanged = |state: &State| is_judged && !state.is_tombstone() && state.write_id() == before;
            let Some(state) = self.store.state(key.as_key()).ok().flatten().filter(is_unchanged) else { continue };
            if state.is_placeholder() || state.term == self.peers.table().term(key.slot()) {
                repaired += u64::from(self.store.drop_copy(key.as_key()));
            } else {
                offers.push(KeyState { key, state });
            }
        }
        repaired += offers.len() as u64;
        for offer in offers {
            drop(self.peers.ask(owner, Request::Offer(vec![offer]), CHANGE_AGE_MAX).await);
        }
        Some(repaired)
    }

    /// Applies the owner's state. Returns whether that was a repair, and not just a change that a batch is about to
    /// bring.
    fn repair_copy(&self, copy: &KeyState, owner: u64) -> bool {
        let fresh = self.store.changed_within(&copy.state, CHANGE_AGE_MAX.as_millis() as u64);
        let contradicted = self.store.contradicts(copy, owner);
        if contradicted {
            self.store.drop_copy(copy.key.as_key());
        }
        self.store.apply_copy(copy, true) == Applied::Stored && (contradicted || !fresh)
    }

    /// The keys in `slots`, each with its write or delete. It leaves out the pending ones, which hinted handoff delivers.
    /// Errors: Busy, Damaged.
    async fn copies_in(&self, slots: &SlotSet) -> Result<BTreeMap<KeyBuf, WriteId>, Refusal> {
        let mut writes = BTreeMap::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let copies;
            (copies, cursor) =
                self.store.scan_up_to(from, BATCH_BYTES_MAX, &|key| slots.contains(key.slot()).then_some(0))?;
            let counts = |copy: &KeyState| !self.store.is_pending(copy.key.as_key());
            writes.extend(copies.into_iter().filter(counts).map(|copy| (copy.key, copy.state.write_id())));
            tokio::task::yield_now().await;
        }
        Ok(writes)
    }

    /// Merges another host's copy of a session, whichever host owns it, and returns whether it did. Ignores an old copy
    /// of a session that has ended here.
    pub fn take_session(&self, copy: &KeyState) -> bool {
        let key = copy.key.as_key();
        // A new host pulls from live owners only.
        let owner = self.peers.owner_of(key.slot());
        let has_owner = owner.is_some_and(|owner| self.peers.index_of(&owner).is_some());
        let has_snapshot = self.store.annex().position.wake().has_snapshot();
        let may_lack = !has_snapshot && (!has_owner || self.peers.table().state() == NodeState::Joining);
        let is_here = || matches!(self.store.held(key), Ok(Some(_)));
        let takes = key.is_session() && (copy.state.awaits_replay() || may_lack || is_here());
        takes && matches!(self.store.apply_copy(copy, false), Applied::Stored | Applied::Stale)
    }

    /// Merges the copies that a peer offers: keys that this owner lacks, counters with more shares, and newer states.
    pub fn take_offer(&self, copies: Vec<KeyState>) -> Response {
        let table = self.peers.table();
        let holds_lease = self.store.holds_lease();
        for copy in copies {
            let key = copy.key.as_key();
            let whole = !copy.state.is_placeholder();
            let slot = key.slot();
            if let Err(refusal) = self.peers.end_if_outlived(&self.store, &copy) {
                return refusal.into();
            }
            if whole && self.take_session(&copy) {
                continue;
            }
            if !(holds_lease && whole && table.holds(slot)) || copy.state.term > table.term(slot) {
                continue;
            }
            let state = match self.store.state(key) {
                Ok(state) => state,
                Err(refusal) => return refusal.into(),
            };
            // These calls mark the key as changed, so that it is replicated to all peers.
            match state {
                None if copy.state.is_tombstone() => {}
                None => _ = self.store.apply_copy(&copy, false),
                Some(state) if copy.state.comes_after(&state) => _ = self.store.apply_copy(&copy, false),
                Some(State { body: Body::Counter(_), .. }) => _ = self.store.merge_handoff(&copy, table.term(slot)),
                Some(_) => {}
            }
        }
        Response::Done
    }
}
