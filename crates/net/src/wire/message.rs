//! Defines the requests and responses; `codec` encodes them.
//!
//! In both, "sender" and "receiver" mean the sender and the receiver of the request.

use bytes::Bytes;
use kv_store::error::{CallResult, Refusal};
use kv_store::kind::Kind;
use kv_store::record::{Incarnation, KeyBuf, KeyState, RequestId, Stamp, State, Term, WriteId};
use kv_store::store::{Cell, Expected, Mark, Op, Outcome, Shortage};

/// Where a host stands in the history of its cluster, as it tells one other host. [`Stamp::NONE`] means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Its clock of stamps.
    pub now: Stamp,
    /// The clock by which its TTLs run.
    pub monotonic_ms: u64,
    /// The present by its TTLs, unless it cannot tell the age of its snapshot.
    pub aged_to: Stamp,
    /// The timeline of `aged_to`, if a running cluster has told it; otherwise 0.
    pub timeline: u32,
    /// Its cluster time, in milliseconds.
    pub cluster_time: u64,
    /// Its copies have followed the cluster up to this stamp.
    pub followed: Stamp,
    /// The same for a snapshot that it has kept, until it follows the cluster again.
    pub saved: Stamp,
    /// Its snapshot awaits a verdict, and has the last state of its side, which had a lease up to this stamp.
    pub stopped: Stamp,
    /// A host that has followed only up to an earlier stamp may lack a delete whose tombstone is gone.
    pub horizon: Stamp,
    /// It has given the other host up, and has all that this one wrote up to this stamp.
    pub missed: Stamp,
    /// Its side has forgotten the other host without a quorum, and has written only in higher terms since.
    pub floor: Term,
    /// The identity of its cluster.
    pub identity: u64,
    /// It has just held the lease, or pulled from hosts that do.
    pub is_following: bool,
    /// It knows that it must drop its copies.
    pub is_behind: bool,
    /// It has had the cluster's keys as a member.
    pub has_keys: bool,
    /// Its side had every key when it lost the other host.
    pub had_all_keys: bool,
    /// Its side has gone on without a quorum.
    pub has_failed_over: bool,
    /// It has met the other side of a failover, and the two are not one yet.
    pub is_merging: bool,
}

impl Standing {
    /// Whether the nodes of this protocol exchange standings.
    pub fn is_in(protocol: u16) -> bool {
        protocol >= 4
    }

    /// All its stamps, in the order of the fields.
    pub fn stamps(&self) -> [Stamp; 7] {
        [self.now, self.aged_to, self.followed, self.saved, self.stopped, self.horizon, self.missed]
    }
}

/// One operation on one key, ordered by the key's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The key.
    pub key: KeyBuf,
    /// The operation.
    pub op: Op,
    /// The stamp that the key gets if the call writes it or begins a counter. Protocol 3 has none.
    pub stamp: Stamp,
    /// When its thread made it. That is later than the stamp if it continues a series of diverged writes.
    pub made_at: Stamp,
}

impl Call {
    /// The same call with another operation.
    pub fn with(&self, op: Op) -> Self {
        Self { key: self.key.clone(), op, ..*self }
    }

    /// The keys that it may change.
    pub fn keys(&self) -> impl Iterator<Item = &KeyBuf> {
        let others = if let Op::LimitAll(calls) = &self.op { &calls[..] } else { &[] };
        [&self.key].into_iter().chain(others.iter().map(|call| &call.key).filter(|key| **key != self.key))
    }

    /// A call without a stamp.
    pub fn new(key: KeyBuf, op: Op) -> Self {
        Self { key, op, stamp: Stamp::NONE, made_at: Stamp::NONE }
    }

    /// Whether it replaces the data of a session.
    pub fn writes_session(&self) -> bool {
        matches!(self.op, Op::Set { .. }) && self.key.as_key().is_session()
    }

    /// Whether other hosts should read its change at once.
    pub fn is_urgent(&self) -> bool {
        match self.op {
            Op::Limit { hit, .. } => hit.cost < 0,
            _ => self.op.kind().is_urgent_for(self.key.as_key()),
        }
    }

    /// Whether it has the form of a call that takes or releases a lock.
    pub fn may_be_lock(&self) -> bool {
        matches!(self.op, Op::SetNx { .. } | Op::Cas { expected: None, .. } | Op::Cas { new: None, .. })
    }

    /// Whether it stores a cached value unless the key exists. Such a value may be evicted at any time, so an
    /// [independent](Confirmation::Independent) call may do without a quorum.
    pub fn is_fill(&self) -> bool {
        matches!(self.op, Op::SetNx { kind: Some(Kind::Cache), .. })
    }

    /// Whether it takes a session lock. Such a lock ends when its holder's host is missing, so no other host must confirm it.
    pub fn locks_session(&self) -> bool {
        matches!(self.op, Op::Cas { new: Some(_), .. }) && self.key.as_key().is_session_lock()
    }

    /// Whether it releases a session lock. Such a call is retried, not undone.
    pub fn unlocks_session(&self) -> bool {
        matches!(self.op, Op::Cas { new: None, .. }) && self.key.as_key().is_session_lock()
    }

    /// Whether it waits for a slow owner, because its caller takes a refusal for "taken". The session handler does not:
    /// it tells the two apart, and retries by itself. The place of a request in flight does not either: the
    /// request goes on degraded.
    pub fn waits_for_slow_owner(&self) -> bool {
        let key = self.key.as_key();
        self.op.is_conditional() && !key.is_session() && !key.is_session_lock() && !key.is_request_place()
    }
}

/// The reply to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The result for the caller.
    pub outcome: Outcome,
    /// The key's state afterwards, so that the caller's host reads its own write; `None`: no such key. Long bytes come
    /// as a placeholder: the caller has them, or reads them when it needs them.
    pub state: Option<State>,
    /// Answered without the owner.
    pub degraded: bool,
}

impl Reply {
    /// The answer to a call that no owner has decided, and that this host does not apply.
    pub const NO_OWNER: Self = Self { outcome: Outcome::Refused(Refusal::NoOwner), state: None, degraded: true };

    /// Whether the call has answered `true`.
    pub fn is_true(&self) -> bool {
        self.outcome == Outcome::Done(true)
    }
}

/// Calls that a PHP process sends straight to the owner of their slot. None is an increment or a hit. Unless they are
/// [independent](Confirmation::Independent), each runs only if the one before has answered `true`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectCalls {
    /// 1 to [`Self::CALLS_MAX`] calls. At most one needs a confirmation, and then all are of one slot.
    pub calls: Vec<Call>,
    /// How long the caller waits, in milliseconds. After that its host may have sent later writes.
    pub within_ms: u32,
    /// If set, the last reply brings the bytes of its value, unless they are of this incarnation.
    pub reads_unless: Option<Incarnation>,
    /// What a conditional call waits for.
    pub confirmation: Confirmation,
}

impl DirectCalls {
    /// Most calls in one request.
    pub const CALLS_MAX: usize = 1_024;

    /// A request or its replies end with the call that brings them to so many bytes.
    pub const BYTES_MAX: usize = 512 << 10;

    /// Calls that read nothing, and whose host may count for the quorum. The sender sets the time.
    pub fn new(calls: Vec<Call>) -> Self {
        Self { calls, within_ms: 0, reads_unless: None, confirmation: Confirmation::WithCaller }
    }

    /// Whether each call runs whatever the others answer, and none is confirmed.
    pub fn are_independent(&self) -> bool {
        self.confirmation == Confirmation::Independent
    }
}

/// Which hosts must have the change of a conditional call before its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// Only the owner. This is for the release of a session that has not changed.
    OwnerAlone,
    /// A quorum, by their nodes.
    Quorum,
    /// A quorum, of which the caller's host may be a part. It is then the *witness*.
    WithCaller,
    /// Only the owner, and nothing is undone. Each call runs whatever the others answer. Any number may be
    /// [fills](Call::is_fill), and no other is conditional.
    Independent,
}

/// How much of another owner's key a host keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeps {
    /// The state with its bytes.
    Whole,
    /// The state without its bytes.
    Placeholder,
    /// Nothing.
    Nothing,
}

/// The answer to [`DirectCalls`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectReplies {
    /// For each call that has run: its reply, and what the caller's host keeps of the state.
    pub replies: Vec<(Reply, Keeps)>,
    /// If set, the conditional call has succeeded only when the caller's host has stored the states and vouches for the
    /// owner. Otherwise that host needs the receipt to undo it.
    pub to_witness: Option<Receipt>,
    /// The origin of a member that must do the same, because the owner and the caller's host are no quorum.
    pub second_witness: Option<u64>,
}

/// A PHP process's direct call to the owner that got no reply. The host's node resolves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// The call.
    pub call: Call,
    /// Node id and origin of the called node.
    pub of: (String, u64),
    /// The stream that it was sent on.
    pub stream: u64,
    /// Its id on that stream.
    pub id: u64,
    /// When it was sent, in milliseconds since the host booted.
    pub sent_ms: u64,
    /// The counter in which an increment counts if the owner has not applied it.
    pub expected: Expected,
}

/// Identifies the write of a `setnx`, `cas` or `append`, so that any host can undo exactly that write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The call.
    pub request: RequestId,
    /// The key's last write before the call.
    pub before: WriteId,
    /// The call's write.
    pub after: WriteId,
    /// Remaining TTL of the previous value, in milliseconds; `None`: no expiry.
    pub ttl_ms: Option<u64>,
    /// The kind of the previous value; `None`: there was none, or the owner's release knows no kinds.
    pub kind: Option<Kind>,
}

impl Receipt {
    /// The receipt of a call that has found the state `before`. It undoes nothing until `after` is set.
    pub fn of(request: RequestId, before: Option<State>) -> Self {
        let live = before.as_ref().filter(|state| !state.is_tombstone());
        let kind = live.map(|state| state.kind.unwrap_or(state.body.usual_kind()));
        let (before, ttl_ms) = before.map(|state| (state.write_id(), state.ttl_ms)).unwrap_or_default();
        Self { request, before, after: WriteId::default(), ttl_ms, kind }
    }

    /// The receipt with the TTL that is left after `ms` milliseconds.
    pub fn aged(self, ms: u64) -> Self {
        Self { ttl_ms: self.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(ms)), ..self }
    }
}

/// One batch of replication from an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Counts the batches of one sender generation from 1.
    pub position: u64,
    /// Position of the previous batch for this receiver. A receiver that lacks that one refuses this batch, or pulls
    /// if this batch is empty.
    pub after: u64,
    /// The latest state of each changed key.
    pub copies: Vec<KeyState>,
    /// Request ids whose effect is in `copies` or in an earlier batch.
    pub applied: Vec<AppliedIds>,
}

impl Batch {
    /// Whether it only tells the sender's position.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.applied.is_empty()
    }
}

/// Request ids that an owner has applied, of one stream (one connection of one caller's host).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedIds {
    /// The stream, a random number that its opener chose.
    pub stream: u64,
    /// The ids.
    pub ids: Vec<u64>,
}

/// The copies that a host wants in later batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wants {
    /// Every key. Large values come as placeholders, unless the host is their replica.
    All,
    /// Only the keys in these slots, with their bytes.
    Slots(Vec<SlotRange>),
}

/// A range of consecutive slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// How many, at least 1.
    pub count: u16,
}

/// A part of a host's survey. A *cell* is a sixteenth of a slot; cells are numbered slot after slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyPage {
    /// When the survey began.
    pub mark: Mark,
    /// The cells that have entries, each with its digest. Empty while the survey runs.
    pub digests: Vec<(u32, u64)>,
    /// The first cell of the next page. `None`: nothing remains.
    pub next: Option<u32>,
}

/// Asks for a page of a new survey, so that a host that returns can keep what is equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The number of the sender's entries, which begins the survey. `None`: it has begun.
    pub entries: Option<u64>,
    /// 0 for the first page, then `next` of the previous page.
    pub first: u32,
    /// As in [`Request::Sync`]. If set, the survey has only keys that the receiver owns; otherwise its copies, too.
    pub wants: Option<Wants>,
}

/// A part of the survey for [`Compare`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComparedPage {
    /// The receiver's [`Standing::followed`] when the survey began.
    pub followed: Stamp,
    /// Their expiries are remaining times. Empty while the survey runs.
    pub cells: Vec<Cell>,
    /// The first cell of the next page. `None`: nothing remains.
    pub next: Option<u32>,
}

/// Selects the copies that a claimant may lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Differences {
    /// 0 for the first page, then `next` of the previous page.
    pub cursor: u64,
    /// That of the receiver's survey. Entries that have changed since are selected in any cell.
    pub mark: Mark,
    /// The slots, each with a bit for every cell of which all entries are selected.
    pub cells: Vec<(u16, u16)>,
}

/// A key that its new owner has raised to its term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaisedKey {
    /// The key.
    pub key: KeyBuf,
    /// The hash of the owner's state.
    pub fingerprint: u64,
    /// The receiver should have more than a placeholder.
    pub is_whole: bool,
}

/// The owner's answer to the handoff of one share or diverged write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoffResult {
    /// The owner merged the share or applied the write. Holds the owner's state.
    Merged(State),
    /// Dropped: the share's incarnation has ended, or the key was written meanwhile. Holds the owner's state, if any.
    Ended(Option<State>),
    /// The receiver does not own the key, or does not hold the lease; the share stays with its host.
    NotOwner,
    /// The owner has no room, or has yet to meet the sender; the share stays with its host.
    Full,
}

/// What the receiver of a [`Request::Check`] knows about one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// It follows the slot, and has that state or a later one, with its bytes.
    Has,
    /// It follows the slot, and has only a placeholder or a diverged write of the key.
    HasPart,
    /// It follows the slot, and what the copy holds has ended.
    Ended,
    /// It owns the slot, and lacks the key, the copy's write or one of its shares.
    Lacks,
    /// It cannot tell, but it reaches the slot's owner.
    AskOwner,
    /// It knows of no owner that serves the slot.
    NoOwner,
}

/// A request to a peer, or from a PHP process to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Checks that the receiver is alive.
    Ping,
    /// An operation on a key that the receiver should own.
    Call(Call),
    /// A call whose sender waits longer than usual, for so many milliseconds. The handler gets it as a
    /// [`Request::Call`].
    CallWithin(u32, Call),
    /// Copies from an owner.
    Replicate(Batch),
    /// Asks for one page of a pull. Large values come as placeholders, unless the sender is their replica in the
    /// receiver's view, gets a spare copy, or wants only certain slots.
    Sync {
        /// 0 for the first page, then `next` of the previous page.
        cursor: u64,
        /// The slots to pull; empty: all.
        slots: Vec<SlotRange>,
        /// If set, only keys that the receiver owns; otherwise its copies, too.
        owned: bool,
        /// The copies that the sender wants in later batches; `None`: no change.
        wants: Option<Wants>,
    },
    /// Asks for these keys with their bytes. The receiver returns those that it has, in order, as many as fit.
    Fetch {
        /// The keys.
        keys: Vec<KeyBuf>,
        /// If the receiver has only a placeholder, it returns the value that the placeholder replaced.
        older: bool,
    },
    /// Asks for the handover of slots that the sender should own. An empty list asks which members may hold the lease.
    Claim {
        /// The slots.
        slots: Vec<SlotRange>,
        /// The sender has all of the receiver's batches up to this position.
        synced_to: u64,
    },
    /// The sender owns these slots since `term`. An empty list asks the receiver to announce its own slots.
    Announce {
        /// The slots.
        slots: Vec<SlotRange>,
        /// The term.
        term: Term,
        /// The sender has taken them without a quorum, so another owner may hold the lease.
        provisional: bool,
    },
    /// Hinted handoff: the owner replays the states that are diverged writes, and merges the shares of the others.
    Handoff(Vec<KeyState>),
    /// Asks for the results of these requests, and voids those that are not applied yet.
    Resolve {
        /// Their stream.
        stream: u64,
        /// Their ids.
        ids: Vec<u64>,
        /// Node id and origin of the node that the requests were sent to.
        of: (String, u64),
    },
    /// Ends every incarnation of a namespace in the slots that the receiver owns.
    Flush {
        /// The namespace; empty is a namespace too.
        namespace: Bytes,
    },
    /// Asks whether the receiver has stayed with its cluster. Only protocol 3 sends it.
    WasConnected,
    /// Begins the exchange of standings, without which no copy passes.
    Meet(Standing),
    /// Digests of the sender's slots, for anti-entropy.
    Digest {
        /// The digests cover the bytes of values up to this length.
        small_max: u32,
        /// Each slot with its digest.
        slots: Vec<(u16, u64)>,
    },
    /// States that the receiver, as their owner, lacks; or copies of sessions.
    Offer(Vec<KeyState>),
    /// An owner has begun these folds by this stamp. The answer is a page of the states that have more than the owner.
    Seal(Stamp, Vec<kv_store::store::Fold>),
    /// The sender has applied a conditional call.
    Receipt(Receipt),
    /// The caller of this conditional call got `false`: the receiver undoes the call in its copy.
    Undo(RequestId, Call),
    /// A request waits for this lock, whose value names a process of the receiver's host. Answered with Voided if that
    /// process does not hold it any more.
    LockWanted(KeyBuf, Bytes),
    /// From a PHP process, in the mailbox: it has stopped waiting for this request to its node.
    Abandon(RequestId),
    /// From a PHP process: exchange this session with the members that can be reached.
    Reconcile(KeyBuf),
    /// From a PHP process: remove these dead voters.
    Forget(Vec<String>),
    /// An encoded `inspect::Query` for the host with this origin. The node of a PHP process passes it on.
    Inspect(u64, Bytes),
    /// From a PHP process of another host.
    Direct(DirectCalls),
    /// From a PHP process that could not be a witness: a quorum of nodes must confirm the key, in this term. Answered with
    /// Voided if none does.
    Confirm(KeyBuf, Term),
    /// From a PHP process of the owner in this term: store these states for its quorum. `Done`, or else `Voided`.
    Witness(Vec<KeyState>, Term),
    /// Asks for an allowance of the receiver's limits.
    Allowance,
    /// The receiver ends its allowance and reports its hits: of this key for so many milliseconds, or of all keys of the
    /// sender until a new grant. Answered with Voided if some hits have not reached the sender.
    Recall(Option<(KeyBuf, u64)>),
    /// Changes have waited for the receiver, and more of them follow the next batch.
    Behind,
    /// The receiver sends all its changes, and answers `Done` when the sender has them; otherwise `Voided`. The node of a
    /// PHP process passes it on to all members.
    CatchUp,
    /// Asks for the digests of the receiver's copies. After `Voided` the sender must use Sync.
    Survey {
        /// The slots.
        slots: Vec<SlotRange>,
        /// 0 for the first page, then `next` of the previous page.
        first: u32,
    },
    /// Asks for a page of copies. Large values come as placeholders, unless they are diverged writes.
    Differences(Differences),
    /// After `Voided` the sender must use Sync.
    Compare(Compare),
    /// Asks for a page of the keys that the receiver owns in certain cells. Values come as in [`Request::Sync`].
    SyncCells {
        /// 0 for the first page, then `next` of the previous page.
        cursor: u64,
        /// As in [`Differences`].
        cells: Vec<(u16, u16)>,
    },
    /// The sender's takeover is still under way, so its fences must begin anew. `Voided`: they have ended.
    Prolong,
    /// The sender has given up the claims that it has sent on this connection, so their fences end.
    Unclaim,
    /// Names the slots that were taken over without any witness.
    Unwitnessed {
        /// All that the sender knows of.
        slots: Vec<SlotRange>,
        /// For how much longer they are remembered, in milliseconds.
        left_ms: u32,
    },
    /// The receiver gives the sender's term to each of these copies that equals the sender's state.
    Raise {
        /// The term in which the sender owns the keys.
        term: Term,
        /// The keys.
        keys: Vec<RaisedKey>,
    },
    /// Asks about copies of slots that the sender does not follow.
    Check {
        /// The copies. Values come as placeholders.
        copies: Vec<KeyState>,
        /// The sender's last check is long ago, so the receiver should keep its tombstones longer.
        is_late: bool,
    },
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To Ping.
    Pong {
        /// The receiver has the sender in its view.
        vouches: bool,
    },
    /// To Call.
    Reply(Reply),
    /// To Call and Claim: the receiver is not the owner.
    NotOwner {
        /// The owner's node id; `None`: the receiver knows of no owner, for example during a takeover.
        owner: Option<String>,
        /// The owner's term.
        term: Term,
    },
    /// To Call: a Resolve voided the id first, or the call arrived too late; nothing was applied. Also to LockWanted.
    Voided,
    /// To Replicate.
    Acked {
        /// The batch's position; 0 while the receiver has to pull earlier ones.
        position: u64,
        /// Indexes of the batch's copies that did not fit in memory.
        full: Vec<u32>,
        /// The receiver has the sender in its view and knows no later owner of the batch's keys.
        vouches: bool,
        /// The receiver's memory is full, so the sender should evict as much as it has added.
        shortage: Option<Shortage>,
    },
    /// To Sync, SyncCells, Differences and Fetch.
    Page {
        /// The copies.
        copies: Vec<KeyState>,
        /// The cursor of the next page; for Fetch, the number of keys handled. `None`: nothing remains.
        next: Option<u64>,
    },
    /// To Claim: the receiver now owns none of the slots, and the sender has all keys of the released ones.
    Claimed {
        /// The highest term that the receiver knows for the slots.
        term: Term,
        /// The slots that the receiver owned until now.
        released: Vec<SlotRange>,
        /// Members that own some of the remaining slots and are alive in the receiver's view.
        owners: Vec<String>,
        /// The receiver has dropped its copies of a slot that has had no sure owner since. Not in protocol 3.
        has_dropped: bool,
    },
    /// To Survey.
    Surveyed(SurveyPage),
    /// To Compare.
    Compared(ComparedPage),
    /// To Raise.
    Raised {
        /// Indexes of the keys whose state the receiver needs.
        differing: Vec<u32>,
    },
    /// To Announce.
    Announced {
        /// The announced slots that the receiver owns itself, or for which it knows a later owner.
        contested: Vec<SlotRange>,
    },
    /// To every request that has no other answer.
    Done,
    /// To Share and Replay, in order.
    Shares(Vec<HandoffResult>),
    /// To Resolve.
    Results {
        /// One result for each id, in order.
        results: Vec<CallResult>,
        /// The receiver knows that the called node has left gracefully.
        left: bool,
        /// "Not applied" says nothing about a call with an earlier stamp.
        kept_from: Stamp,
    },
    /// To Meet.
    Met(Standing),
    /// To WasConnected.
    WasConnected {
        /// The receiver has stayed with its cluster.
        connected: bool,
        /// The stamp of the latest delete whose tombstone the receiver has evicted. 0: none.
        forgotten_delete: Stamp,
    },
    /// To Inspect: an encoded `inspect::Answer`.
    Inspected(Bytes),
    /// To Direct.
    Direct(DirectReplies),
    /// To Allowance: the number of hosts that the receiver keeps a reserve for, itself included.
    Granted {
        /// The hosts in the reserve.
        hosts: u16,
        /// Milliseconds since the owner last lost a member.
        lost_ago_ms: Option<u64>,
    },
    /// To Check, in order.
    Checked(Vec<Finding>),
    /// The request could not be understood or served; nothing was applied.
    Error(String),
}

impl Response {
    /// The refusal of a request whose sender is not yet a member.
    pub fn not_in_view() -> Self {
        Self::Error("the sender is not in the view: retry later".to_owned())
    }
}

impl From<Refusal> for Response {
    /// The answer of a host that could not read its store.
    fn from(refusal: Refusal) -> Self {
        Self::Error(refusal.to_string())
    }
}
