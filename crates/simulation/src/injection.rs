//! What a node answers to peers, as the simulation sees it: owners' changes are noted, and faults can be injected.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_net::dataplane::{Answer, Handler, Peer};
use kv_net::wire::message::{Batch, HandoffResult, Reply, Request, Response};
use kv_node::internals::Node;
use kv_node::internals::PeerHandler;
use kv_store::placement;
use kv_store::record::{Body, KeyBuf, KeyState, Term};
use kv_store::store::{Op, Outcome, WriteRole};
use parking_lot::Mutex;

use super::history::{Counted, OwnerLog};
use super::network::HostIndex;

/// A fault injected on purpose, for the checker to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Injection {
    /// None.
    Nothing,
    /// A share of a hinted handoff is acknowledged and forgotten.
    DropShare,
    /// A share of a hinted handoff is counted twice.
    RepeatShare,
    /// A copy that is older than what is there replaces it.
    StaleCopy,
    /// A delete is undone by a copy made before it.
    Resurrect,
    /// What a thread counts as the owner after the slot was handed over is not noticed.
    SlipPastFreeze,
    /// A request ends and keeps the lock of its session.
    KeepLock,
    /// A host does not undo a call whose caller got `false`.
    DropUndo,
    /// An owner releases its slots to a claimant, and keeps them.
    KeepSlots,
    /// A new owner takes its slots in the first term.
    ReuseTerm,
    /// A node renews its lease without replies.
    RenewUnheard,
    /// A node removes missing voters without an agreement.
    ForgetVoters,
    /// A host acknowledges a batch without storing its counters.
    SkipCounters,
    /// A host acknowledges a batch without storing its values.
    SkipValues,
    /// Every host drops the bytes of large values.
    DropBytes,
    /// Every host does that when a machine is killed.
    DropBytesAtDeath,
    /// Every host drops all keys when a machine is killed.
    DropKeysAtDeath,
    /// A deleted value returns when its tombstone has ended.
    OutliveTombstone,
    /// A host replaces its tombstone with an older copy.
    RewindDelete,
    /// A host replaces its counter with an older copy, instead of joining the shares.
    RewindCounter,
    /// An owner answers a set with the news that its caller owns the slot.
    RedirectToCaller,
    /// A host answers the recall of a key, and goes on allowing hits.
    IgnoreRecall,
    /// A host says that it has stored a refund, and waits for the next batch.
    IgnoreRefund,
    /// After a kill, a host drops the increments that reach no owner, and reports them as lost.
    DropAndReport,
    /// Every degraded increment answers 1.
    AnswerOne,
    /// A fresh read lacks the last increment.
    ReadStale,
    /// The TTL of a short window starts again when its slot gets a new owner.
    RestartWindow,
    /// A degraded read of a session finds nothing.
    LogOut,
}

/// The real handler behind the notes and the fault.
pub struct FaultyHandler {
    inner: PeerHandler,
    place: HostIndex,
    injection: Injection,
    log: Arc<Mutex<OwnerLog>>,
    /// An earlier copy of each key, for the injected faults.
    former: Mutex<BTreeMap<KeyBuf, KeyState>>,
}

impl FaultyHandler {
    pub fn new(inner: PeerHandler, place: HostIndex, injection: Injection, log: Arc<Mutex<OwnerLog>>) -> Self {
        Self { inner, place, injection, log, former: Mutex::default() }
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.inner.0
    }

    pub fn connected(&self, peer: &Peer) -> Result<(), String> {
        self.inner.connected(peer)
    }

    pub fn disconnected(&self, peer: &Peer) {
        self.inner.disconnected(peer);
    }

    /// As the real one does, and what an owner did is noted.
    pub fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer {
        let call = if let Request::Call(call) = &request { Some(call.clone()) } else { None };
        let request = match self.tamper(peer, request) {
            Ok(request) => request,
            Err(response) => return Answer::Now(*response),
        };
        let answer = self.inner.handle(peer, id, request);
        if let (Some(call), Answer::Now(Response::Reply(reply))) = (call, &answer) {
            self.note(call.key.as_key().name, &call.op, reply);
        }
        answer
    }

    fn note(&self, name: &[u8], op: &Op, reply: &Reply) {
        let table = self.node().segment.table();
        let term = table.term(placement::slot(name));
        let mut log = self.log.lock();
        let (Some(key), at) = (log.keys.get(name).copied(), log.now) else { return };
        if let (Op::Incr { deltas, .. }, Outcome::Values(values), Some(state)) = (op, &reply.outcome, &reply.state) {
            let (place, origin, incarnation) = (self.place, self.node().segment.origin(), state.incarnation);
            for (delta, value) in deltas.iter().zip(values) {
                let Ok(value) = *value else { continue };
                log.counted.push(Counted { at, place, origin, key, term, incarnation, delta: *delta, value });
            }
        }
    }

    /// Plays the injected fault, if this request gives an occasion. `Err`: the answer.
    fn tamper(&self, peer: &Peer, request: Request) -> Result<Request, Box<Response>> {
        let has_shares = |copies: &[KeyState]| copies.iter().all(|copy| copy.state.diverged.is_none());
        match (self.injection, request) {
            (Injection::DropShare, Request::Handoff(copies)) if has_shares(&copies) => {
                self.played();
                let merged = copies.into_iter().map(|copy| HandoffResult::Merged(copy.state)).collect();
                Err(Box::new(Response::Shares(merged)))
            }
            (Injection::RepeatShare, Request::Handoff(copies)) if has_shares(&copies) => {
                copies.iter().for_each(|copy| self.repeat(copy));
                Ok(Request::Handoff(copies))
            }
            (Injection::StaleCopy | Injection::Resurrect, Request::Replicate(batch)) => {
                Ok(Request::Replicate(self.exchange(batch)))
            }
            (Injection::SkipValues | Injection::IgnoreRefund, Request::Witness(..))
            | (Injection::DropUndo, Request::Undo(..))
            | (Injection::IgnoreRecall, Request::Recall(Some(_))) => {
                self.played();
                Err(Box::new(Response::Done))
            }
            (Injection::KeepSlots, Request::Claim { slots, .. }) => Err(Box::new(Response::Claimed {
                term: Term::NONE,
                released: slots,
                owners: Vec::new(),
                has_dropped: false,
            })),
            (Injection::RedirectToCaller, Request::Call(call)) if matches!(call.op, Op::Set { .. }) => {
                self.played();
                Err(Box::new(Response::NotOwner { owner: Some(peer.node_id.clone()), term: Term::with_count(100) }))
            }
            (Injection::SkipCounters, Request::Replicate(mut batch)) => {
                batch.copies.retain(|copy| !matches!(copy.state.body, Body::Counter(_)));
                Ok(Request::Replicate(batch))
            }
            (Injection::SkipValues, Request::Replicate(mut batch)) => {
                batch.copies.retain(|copy| copy.state.byte_len().is_none());
                Ok(Request::Replicate(batch))
            }
            (Injection::RewindDelete | Injection::RewindCounter, Request::Replicate(batch)) => {
                self.rewind(&batch);
                Ok(Request::Replicate(batch))
            }
            (_, request) => Ok(request),
        }
    }

    /// Plays the injected faults that need no request. Runs at the end of each step.
    pub fn tamper_with_state(&self) {
        let (node, table) = (self.node(), self.node().segment.table());
        match self.injection {
            Injection::ReuseTerm => {
                for slot in self.log.lock().keys.keys().map(|name| placement::slot(name)).filter(|it| table.owns(*it)) {
                    table.set_owner(slot, table.owner(slot), Term::NONE.next_for(node.segment.origin()));
                }
            }
            Injection::RenewUnheard => {
                let view = node.peers.view();
                view.members
                    .iter()
                    .for_each(|member| node.peers.note_vouch(&member.info.node_id, node.peers.since_boot_ms()));
            }
            Injection::ForgetVoters => {
                let mut membership = node.membership.lock();
                let missing = membership.missing();
                if !missing.is_empty() {
                    let _ = membership.forget(&missing);
                }
            }
            Injection::DropBytes => {
                let (values, _) = node.store.values(0, node.config.small_value_max).unwrap();
                values.iter().for_each(|held| _ = node.store.drop_bytes(held));
            }
            _ => {}
        }
    }

    /// Puts the first copy that this node has received of each key into the place of its tombstone or counter.
    fn rewind(&self, batch: &Batch) {
        let (mut former, store) = (self.former.lock(), &self.node().store);
        for copy in &batch.copies {
            former.entry(copy.key.clone()).or_insert_with(|| copy.clone());
        }
        let wants_tombstone = self.injection == Injection::RewindDelete;
        for first in former.values().filter(|first| matches!(first.state.body, Body::Counter(_))) {
            if store.state(first.key.as_key()).unwrap().is_some_and(|state| state.is_tombstone() == wants_tombstone) {
                store.drop_copy(first.key.as_key());
                store.apply_copy(first, true);
            }
        }
    }

    fn repeat(&self, copy: &KeyState) {
        let node = self.node();
        let table = node.segment.table();
        let (owner, term) = table.ownership(placement::slot(copy.key.as_key().name));
        let is_mine = table.is_self(owner);
        if let (true, Body::Counter(shares)) = (is_mine, &copy.state.body) {
            self.played();
            let by = shares.iter().map(|share| share.amount).find(|amount| *amount != 0).unwrap_or(1);
            let _ = node.store.incr(copy.key.as_key(), by, None, WriteRole::Owner { term });
        }
    }

    /// Puts the copy that came before into the place of one that comes now, as if it were newer.
    fn exchange(&self, mut batch: Batch) -> Batch {
        let mut former = self.former.lock();
        for copy in &mut batch.copies {
            let now = copy.clone();
            let before = former.insert(copy.key.clone(), now);
            let Some(before) = before else { continue };
            let deleted = matches!(copy.state.body, Body::Tombstone(_));
            let fits = match self.injection {
                Injection::Resurrect => deleted && !matches!(before.state.body, Body::Tombstone(_)),
                _ => !deleted && matches!(before.state.body, Body::Bytes(_)) && before.state != copy.state,
            };
            if fits {
                self.log.lock().injected += 1;
                let (term, stamp) = (copy.state.term, copy.state.stamp);
                copy.state = before.state;
                (copy.state.term, copy.state.stamp) = (term, stamp.next());
            }
        }
        batch
    }

    fn played(&self) {
        self.log.lock().injected += 1;
    }
}
