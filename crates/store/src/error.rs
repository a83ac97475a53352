//! Errors: refusals, which leave the state unchanged, and calls without a reply.

/// Why the store or the owner refused an operation. The key's state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// An increment of something that is not an integer.
    #[error("the value is not an integer")]
    NotAnInteger,
    /// The result would not fit in 64 bits.
    #[error("the result would overflow a 64-bit integer")]
    Overflow,
    /// No room in the host segment and nothing may be evicted.
    #[error("memory is full (ephpm_kv.memory)")]
    MemoryFull,
    /// The value is longer than `ephpm_kv.value_max`.
    #[error("the value is longer than ephpm_kv.value_max")]
    ValueTooLarge,
    /// Waiting for a shard's lock timed out, because its holder is paused.
    #[error("the store is busy: a process that holds a lock is stopped")]
    Busy,
    /// The owner is unreachable, and the operation has no correct degraded answer.
    #[error("the key's owner cannot be reached")]
    NoOwner,
    /// The extension is disabled or its set-up failed.
    #[error("ephpm_kv is disabled")]
    Disabled,
    /// Something has overwritten the host segment.
    #[error("the host's shared memory is damaged: reload PHP")]
    Damaged,
    /// The owner of a limit must recall the other hosts' allowances before it decides. Its node does that, so no script
    /// gets this refusal.
    #[error("the limit is reserved for other hosts")]
    Reserved,
}

impl Refusal {
    /// The number that stands for this refusal on the wire.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The refusal a wire number stands for.
    pub fn from_code(code: u8) -> Option<Self> {
        use Refusal::*;
        // In the order of their numbers.
        [NotAnInteger, Overflow, MemoryFull, ValueTooLarge, Busy, NoOwner, Disabled, Damaged]
            .get(usize::from(code))
            .copied()
    }
}

/// Why a session cannot be opened or written. Its stored data is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionRefusal {
    /// The id has a length or a character that PHP never generates.
    #[error("the session id is too long, or has characters other than letters, digits, comma and minus")]
    BadId,
    /// Waiting for the session's lock timed out.
    #[error("another request has the session open, for longer than ephpm_kv.session_lock_wait")]
    Locked,
    /// The request has no lock, and another request has written the session since it was read.
    #[error(
        "the session was open without a lock, or for longer than ephpm_kv.session_lock_ttl, and another request has had it since"
    )]
    LockLost,
    /// Only hosts that cannot be reached have its data.
    #[error("no host that keeps this session can be reached (ephpm_kv.replicas, ephpm_kv.small_value_max)")]
    Unreachable,
    /// The store, or the owner, refused.
    #[error("{0}")]
    Refused(#[from] Refusal),
}

/// A set-up that failed: which setting or resource, and why. Nothing was started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {why}")]
pub struct SetupError {
    /// The setting or resource.
    pub what: String,
    /// The reason, in words an operator can act on.
    pub why: String,
}

impl SetupError {
    /// A set-up error about `what`.
    pub fn new(what: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self { what: what.into(), why: why.to_string() }
    }
}

/// The result of a call, in every layer: it was applied, with this reply, or it has [no reply](NoReply).
pub type CallResult<T = ()> = Result<T, NoReply>;

/// A call without a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoReply {
    /// The call was not applied and never will be. The caller may apply it itself, or send it elsewhere.
    #[error("not applied: {0}")]
    NotApplied(Cause),
    /// The call may have been applied, or still may be. The caller must not count it again.
    #[error("result unknown: {0}")]
    Unknown(Cause),
}

/// Why a call has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says it")]
pub enum Cause {
    #[error("there is no connection, or it was lost")]
    Disconnected,
    #[error("too many requests wait")]
    QueueFull,
    #[error("the request is too long for a frame")]
    TooLarge,
    #[error("the timeout has passed")]
    TimedOut,
    #[error("another node owns the key")]
    Redirected,
    #[error("the slot is changing its owner")]
    SlotMoving,
    #[error("the receiver rejected the request, or has voided its id")]
    Rejected,
    #[error("no host has a record of the request")]
    Forgotten,
}
