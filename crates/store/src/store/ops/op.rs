//! The operations on a key: their definition, their properties and their execution. A new operation starts here.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::error::NoReply::NotApplied;
use crate::error::{CallResult, Cause, Refusal};
use crate::kind::Kind;
use crate::metrics::OpKind;
use crate::ratelimit::{Decision, Hit, Policy, Rule};
use crate::record::{Incarnation, Key, Limited, RequestId, Stamp, State};
use crate::store::{Fail, LockedKey, Store, WriteRole};

/// As the TTL of [`Op::Cas`]: the value keeps its expiry.
pub const KEEP_TTL: u64 = 1 << 61;

/// The operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Combined increments, each applied or refused separately. The TTL applies if they create the counter.
    Incr {
        /// At least one delta, all of one sign.
        deltas: Vec<i64>,
        /// Milliseconds; `None`: no expiry on creation.
        ttl_ms: Option<u64>,
        /// The kind of a counter that they create; `None`: a counter of a script.
        kind: Option<Kind>,
    },
    /// Adds to a counter, if the result is within bounds. Never degraded.
    IncrWithin {
        /// The amount.
        by: i64,
        /// The allowed results.
        bounds: RangeInclusive<i64>,
        /// Milliseconds; `None`: no expiry on creation.
        ttl_ms: Option<u64>,
        /// The kind of a counter that it creates.
        kind: Option<Kind>,
    },
    /// Replaces the value. `None`: no expiry.
    Set {
        /// The new value.
        value: Bytes,
        /// Milliseconds.
        ttl_ms: Option<u64>,
        /// `None`: the operation and the value decide.
        kind: Option<Kind>,
        /// For a session: the version that its request has read. A version with more writes than the next one stays.
        over: Option<Incarnation>,
    },
    /// Sets the value unless the key exists. Never degraded.
    SetNx {
        /// The value.
        value: Bytes,
        /// Milliseconds.
        ttl_ms: Option<u64>,
        /// `None`: the operation and the value decide.
        kind: Option<Kind>,
    },
    /// Adds bytes at the end of the value. Never degraded.
    Append {
        /// The bytes.
        value: Bytes,
        /// `None`: the key keeps its kind.
        kind: Option<Kind>,
    },
    /// Replaces the value if it is the expected one. Never degraded.
    Cas {
        /// `None`: no such key.
        expected: Option<Bytes>,
        /// `None`: delete it.
        new: Option<Bytes>,
        /// The TTL of the new value, in milliseconds.
        ttl_ms: Option<u64>,
        /// `None`: the operation and the value decide.
        kind: Option<Kind>,
    },
    /// Decides a hit by a rate limit, and counts it if it is allowed.
    Limit {
        /// The limit.
        rule: Rule,
        /// The hit.
        hit: Hit,
    },
    /// Decides several hits, on keys of this key's slot, and counts all of them or none.
    LimitAll(Vec<Limited>),
    /// Deletes the key.
    Del,
    /// Sets the expiry; `None` removes it.
    Expire {
        /// Milliseconds.
        ttl_ms: Option<u64>,
    },
    /// Reads the key's state.
    Get {
        /// Whether the caller needs the bytes. If not, a placeholder is enough: it shows existence and expiry.
        bytes: bool,
    },
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Increments: the value after each delta, or why that delta was refused. Append: the new length in bytes.
    Values(Vec<Result<i64, Refusal>>),
    /// Set, SetNx and Cas: whether it was applied. Del, Expire and Get: whether the key existed.
    /// IncrWithin: false if the result is out of bounds.
    Done(bool),
    /// The decision of a rate limit.
    Decided(Decision),
    /// The decisions of several rate limits, in order.
    DecidedAll(Vec<Decision>),
    /// Refused as a whole: nothing changed.
    Refused(Refusal),
}

impl Op {
    /// Whether the operation must have one winner in the cluster. Only an owner that holds the lease applies it, a
    /// quorum confirms it, and `router::undo` needs its inverse. Any other write may be degraded, and must be safe to
    /// repeat unless it is an increment or a hit on a limit.
    pub fn is_conditional(&self) -> bool {
        match self {
            Self::SetNx { .. } | Self::Append { .. } | Self::Cas { .. } | Self::IncrWithin { .. } => true,
            Self::Incr { .. } | Self::Limit { .. } | Self::LimitAll(_) => false,
            Self::Set { .. } | Self::Del | Self::Expire { .. } | Self::Get { .. } => false,
        }
    }

    /// Whether it only reads its key.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get { .. })
    }

    /// Whether it is an increment without bounds.
    pub fn is_incr(&self) -> bool {
        matches!(self, Self::Incr { .. })
    }

    /// The amounts of an increment without bounds. Empty for any other operation.
    pub fn deltas(&self) -> &[i64] {
        if let Self::Incr { deltas, .. } = self { deltas } else { &[] }
    }

    /// Whether the operation reads the bytes of the stored value, so that a placeholder is not enough.
    pub fn needs_bytes(&self) -> bool {
        match self {
            Self::Get { bytes } => *bytes,
            Self::Append { .. } => true,
            Self::Cas { expected, .. } => expected.is_some(),
            Self::Limit { rule, .. } => !rule.policy.adds_up(),
            Self::IncrWithin { .. } | Self::Incr { .. } | Self::LimitAll(_) => false,
            Self::Set { .. } | Self::SetNx { .. } | Self::Del | Self::Expire { .. } => false,
        }
    }

    /// The kind that the caller has named for the key.
    pub fn key_kind(&self) -> Option<Kind> {
        match self {
            Self::Incr { kind, .. } | Self::Set { kind, .. } | Self::SetNx { kind, .. } | Self::Cas { kind, .. } => {
                *kind
            }
            Self::Append { kind, .. } | Self::IncrWithin { kind, .. } => *kind,
            Self::Limit { .. } | Self::LimitAll(_) | Self::Del | Self::Expire { .. } | Self::Get { .. } => None,
        }
    }

    /// The value that it stores if it succeeds.
    pub fn written(&self) -> Option<&Bytes> {
        match self {
            Self::Set { value, .. } | Self::SetNx { value, .. } | Self::Cas { new: Some(value), .. } => Some(value),
            _ => None,
        }
    }

    /// Whether it has a rule of the policy "allowance".
    pub fn has_allowance(&self) -> bool {
        match self {
            Self::Limit { rule, .. } => rule.policy == Policy::Allowance,
            Self::LimitAll(calls) => calls.iter().any(|call| call.rule.policy == Policy::Allowance),
            _ => false,
        }
    }

    /// Replaces its rules by their [plain](Rule::plain) ones, for which an owner keeps no reserve.
    pub fn drop_allowance(&mut self) {
        match self {
            Self::Limit { rule, .. } => *rule = rule.plain(),
            Self::LimitAll(calls) => calls.iter_mut().for_each(|call| call.rule = call.rule.plain()),
            _ => {}
        }
    }

    /// Its label in `ephpm_kv_ops_total`.
    pub fn kind(&self) -> OpKind {
        match self {
            Self::Incr { .. } | Self::IncrWithin { .. } => OpKind::Incr,
            Self::Set { .. } => OpKind::Set,
            Self::Del => OpKind::Del,
            Self::Expire { .. } => OpKind::Expire,
            Self::Get { .. } => OpKind::Get,
            Self::SetNx { .. } => OpKind::SetNx,
            Self::Append { .. } => OpKind::Append,
            Self::Cas { .. } => OpKind::Cas,
            Self::Limit { .. } | Self::LimitAll(_) => OpKind::Limit,
        }
    }
}

impl OpKind {
    /// Whether other hosts should read such a change of `key` at once. Sessions are read at their owners, and counts
    /// change too often.
    pub fn is_urgent_for(self, key: Key<'_>) -> bool {
        let writes = matches!(self, Self::Set | Self::SetNx | Self::Cas | Self::Append | Self::Expire);
        self == Self::Del || writes && !key.is_session() && !key.is_session_lock()
    }
}

impl Outcome {
    /// Whether a conditional operation has changed anything.
    pub fn has_changed(&self) -> bool {
        match self {
            Self::Done(done) => *done,
            Self::Values(values) => values.iter().any(Result::is_ok),
            Self::Decided(_) | Self::DecidedAll(_) | Self::Refused(_) => false,
        }
    }

    /// The result of an operation that answers yes or no. Errors: its refusal; NoOwner for a result of another type.
    pub fn into_bool(self) -> Result<bool, Refusal> {
        match self {
            Self::Done(done) => Ok(done),
            Self::Refused(refusal) => Err(refusal),
            _ => Err(Refusal::NoOwner),
        }
    }

    /// The result of an operation that answers with one integer. Errors: as [`Outcome::into_bool`].
    pub fn into_int(self) -> Result<i64, Refusal> {
        match self {
            Self::Values(values) => values.into_iter().next().unwrap_or(Err(Refusal::NoOwner)),
            Self::Refused(refusal) => Err(refusal),
            _ => Err(Refusal::NoOwner),
        }
    }
}

impl LockedKey<'_, '_> {
    pub(super) fn execute(&mut self, op: &Op) -> Result<Outcome, Fail> {
        let one = |value| Outcome::Values(vec![Ok(value)]);
        if let &[by] = op.deltas()
            && let Some(total) = self.add_to_total(by)?
        {
            return Ok(one(total));
        }
        self.new_kind = op.key_kind();
        Ok(match op {
            Op::Incr { deltas, ttl_ms, .. } => {
                let mut values = Vec::with_capacity(deltas.len());
                self.increment(deltas, *ttl_ms, |value| values.push(value))?;
                Outcome::Values(values)
            }
            Op::IncrWithin { by, bounds, ttl_ms, .. } => {
                self.increment_within(*by, bounds, *ttl_ms)?.map_or(Outcome::Done(false), one)
            }
            Op::Set { value, ttl_ms, over: Some(read), .. } => {
                Outcome::Done(self.replace_version(*read, value, *ttl_ms)?)
            }
            Op::Set { value, ttl_ms, .. } => self.replace(value, *ttl_ms).map(|()| Outcome::Done(true))?,
            Op::SetNx { value, ttl_ms, .. } => Outcome::Done(self.cas(None, Some(value), *ttl_ms)?),
            Op::Append { value, .. } => one(self.append(value)? as i64),
            Op::Cas { expected, new, ttl_ms, .. } => {
                Outcome::Done(self.cas(expected.as_deref(), new.as_deref(), *ttl_ms)?)
            }
            Op::Limit { rule, hit } => Outcome::Decided(self.limit(rule, *hit)?),
            Op::Del => Outcome::Done(self.delete()?),
            Op::Expire { ttl_ms } => Outcome::Done(self.set_expiry(*ttl_ms)?),
            Op::Get { .. } | Op::LimitAll(_) => unreachable!("these are no transaction on one key"),
        })
    }

    /// Applies another host's `op`, to which that host has given `stamp`.
    fn serve(&mut self, op: &Op, stamp: Stamp) -> Result<CallResult<(Outcome, Option<State>)>, Fail> {
        let outranking = self.outranking_stamp(stamp);
        self.name_stamp(stamp);
        let outcome = match self.execute(op) {
            Err(Fail::Handled) => return Ok(Err(NotApplied(Cause::Rejected))),
            executed => executed?,
        };
        self.shard.unpin();
        let Some(entry) = self.entry().filter(|_| self.has_written || self.explains_refusal) else {
            return Ok(Ok((outcome, None)));
        };
        let is_restamped = match outranking {
            Some(before) => entry.stamp() != before,
            None => self.named_stamp != stamp && entry.stamp() >= self.named_stamp,
        };
        if is_restamped {
            self.request = None;
            self.note_restamp(stamp);
        }
        // The reply shows a counter even if that has expired since its increment.
        Ok(Ok((outcome, self.answer_state(self.opened_ms))))
    }
}

impl Store {
    /// Applies an operation of this host. Without an owner it refuses a conditional one with NoOwner.
    pub fn execute(&self, key: Key<'_>, op: &Op, role: WriteRole) -> Outcome {
        let outcome = match op {
            _ if role == WriteRole::Degraded && op.is_conditional() => Err(Refusal::NoOwner),
            // These four try without the lock first.
            Op::Incr { deltas, ttl_ms, kind } => {
                let incr = |delta: &i64| self.incr_as(*kind, key, *delta, *ttl_ms, role).map(|counted| counted.value);
                Ok(Outcome::Values(deltas.iter().map(incr).collect()))
            }
            Op::Limit { rule, hit } => self.limit(key, rule, *hit, role).map(Outcome::Decided),
            Op::LimitAll(calls) => self.limit_all(calls, |_| role).map(Outcome::DecidedAll),
            Op::Get { .. } => self.read(key, |_| ()).map(|held| Outcome::Done(held.is_some())),
            _ => self.change(key, role, None, |locked| locked.execute(op)),
        };
        outcome.unwrap_or_else(Outcome::Refused)
    }

    /// Applies another host's request at most once: one transaction makes the change and records the request id. It
    /// records no id for a request that changes nothing, or for [`Op::LimitAll`]. A write gets the caller's `stamp` if it
    /// has one and the key allows it.
    ///
    /// Returns the outcome and the key's state afterwards. A hit without an id may return no state, unless it counts.
    /// Error: the id was used before, or [`Store::resolve`] has voided it.
    pub fn call_at(
        &self,
        stamp: Stamp,
        key: Key<'_>,
        op: &Op,
        role: WriteRole,
        request: Option<RequestId>,
    ) -> CallResult<(Outcome, Option<State>)> {
        if matches!(op, Op::Get { .. } | Op::LimitAll(_)) {
            return Ok((self.execute(key, op, role), None));
        }
        if let (Op::Limit { rule, hit }, None) = (op, request)
            && let Some(decision) = self.try_limit(key, rule, *hit, role)
        {
            // The next owner gets the caller's copy, if this one fails before its next batch.
            let state = (decision.allowed && hit.counts).then(|| self.state(key).ok().flatten());
            return Ok((Outcome::Decided(decision), state.flatten()));
        }
        self.segment().hlc_observe(stamp, self.clock());
        let served = self.change(key, role, None, |locked| {
            locked.request = request;
            locked.serve(op, stamp)
        });
        served.unwrap_or_else(|refusal| {
            let state = self.look_at(key, |locked| locked.answer_state(self.now_ms()));
            Ok((Outcome::Refused(refusal), state.ok().flatten()))
        })
    }
}
