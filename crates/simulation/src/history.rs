//! What was called, what came back, and what owners counted.

use bytes::Bytes;
use kv_store::error::Refusal;
use kv_store::record::{Incarnation, KeyBuf, Term};
use kv_store::store::Op;

use super::network::HostIndex;

/// What a key is used for: decides the calls made on it, and what must hold at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Increments and fresh reads.
    Count,
    /// Increments that create with a TTL longer than any run.
    Long,
    /// Increments that create with a short TTL.
    Timed(u64),
    /// Increments, deletes, sets of integers, new deadlines.
    Mixed,
    /// Sets of bytes that differ, deletes, new deadlines.
    Value,
    /// Sets without a TTL `until` then. After that it rests, or is deleted for good.
    Token { until: u64, is_deleted: bool },
    /// `setnx` of values that differ, nothing else.
    Once,
    /// Appends of words that differ.
    Text,
    /// Increments until it is deleted for good.
    Retired,
}

/// A key of a run.
#[derive(Clone, Debug)]
pub struct KeyUse {
    pub key: KeyBuf,
    pub slot: u16,
    pub usage: Use,
}

/// How a call was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Not yet, or never: its machine was killed.
    Open,
    /// In the thread itself.
    Inline,
    /// By the thread, which has put the amount into the buffer.
    Buffered,
    /// By the node.
    Asked,
    /// By the thread for the node, which had not taken it.
    NotTaken,
    /// By the thread, which did not wait longer; the node decides it.
    Undecided,
    /// By the thread, when the node that had taken it was killed.
    Lost,
}

/// What it returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ret {
    Nothing,
    Value(i64),
    Done(bool),
    Refused(Refusal),
}

/// One call of a PHP thread.
#[derive(Clone, Debug)]
pub struct Record {
    pub place: HostIndex,
    /// The segment it was made on.
    pub origin: u64,
    pub key: usize,
    pub op: Op,
    /// Those of its [`Call`](kv_net::wire::message::Call).
    pub stamps: [kv_store::record::Stamp; 2],
    pub at: u64,
    pub done: u64,
    pub how: How,
    pub ret: Ret,
    pub degraded: bool,
    /// The caller's host flags the answer, because a takeover may have lost the key.
    pub is_unwitnessed: bool,
    pub incarnation: Option<Incarnation>,
    /// The text that a read has returned.
    pub text: Option<Bytes>,
    /// A second worker has made it, while its host's last call had no answer yet.
    pub is_concurrent: bool,
    /// Its host had dropped its copies, and not yet pulled them again.
    pub lacks_copies: bool,
}

impl Record {
    /// The sum of its deltas.
    pub fn delta(&self) -> i128 {
        match &self.op {
            Op::Incr { deltas, .. } => deltas.iter().map(|delta| i128::from(*delta)).sum(),
            _ => 0,
        }
    }

    /// Whether it is an increment that has gone into the buffer. Its caller gets no value.
    pub fn is_buffered(&self) -> bool {
        self.how == How::Buffered
    }

    /// Whether it may have been counted although nobody saw an answer.
    pub fn is_open(&self) -> bool {
        self.how == How::Open
    }
}

/// An increment that an owner counted.
#[derive(Clone, Copy, Debug)]
pub struct Counted {
    pub at: u64,
    pub place: HostIndex,
    pub origin: u64,
    pub key: u32,
    pub term: Term,
    pub incarnation: Incarnation,
    pub delta: i64,
    pub value: i64,
}

/// A request with increments whose reply no caller has received.
pub struct Unanswered {
    /// When it was sent.
    pub at: u64,
    /// The segments of the caller and of the called host.
    pub origins: [u64; 2],
    pub keys: Vec<KeyBuf>,
}

/// What owners did, in the order in which they did it.
#[derive(Default)]
pub struct OwnerLog {
    /// By name, the number of the key.
    pub keys: std::collections::BTreeMap<Vec<u8>, u32>,
    pub counted: Vec<Counted>,
    /// The simulation's time.
    pub now: u64,
    /// Injected faults that were played.
    pub injected: u64,
}
