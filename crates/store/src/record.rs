//! The types that the store, the wire protocol and routing share: keys, incarnations, shares and states.
//!
//! These are plain values. Nothing here reads a clock, allocates shared memory or does I/O.

mod row;
mod share;
mod shares;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use self::row::{Row, Rows};
pub(crate) use self::share::UNREAD;
pub use self::share::{EndMarker, Epoch, Incarnation, Lane, Name, Opening, Round, Share, Watermarks, round_of};
pub use self::shares::{Restraint, Shares};
use crate::kind::Kind;
use crate::placement;
use crate::ratelimit::{Hit, Rule};
pub use crate::series::Series;
pub use crate::stamp::{Stamp, StampCell};
pub use crate::term::Term;

/// Longest key in bytes, namespace not counted.
pub const KEY_LEN_MAX: usize = 1024;

/// Longest namespace in bytes, including [`LIMIT_PREFIX`].
pub const NAMESPACE_LEN_MAX: usize = 65;

/// The first byte of the namespaces of rate limits. No setting can name such a namespace, so limits never collide with
/// the keys of scripts.
pub const LIMIT_PREFIX: u8 = 0;

/// The part of a PHP session's keys before the session id.
pub const SESSION_PREFIX: &[u8] = b"session:{";

/// How the name of a semaphore's place begins. Its tag gives all places one owner.
const PLACE_PREFIX: &[u8] = b"place:{";

pub(crate) const DRAIN_PREFIX: &[u8] = b"drain:";

/// The part after the session id, in the key that names the session's user.
pub const SESSION_USER_END: &[u8] = b"}:user";

/// The first byte of a value that names a session's user. Without it, a number would be stored as a counter.
pub const SESSION_USER_NAMED: &[u8] = b"=";

/// A borrowed key: any 1 to [`KEY_LEN_MAX`] bytes in a namespace (empty for none).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Key<'a> {
    /// The namespace, at most [`NAMESPACE_LEN_MAX`] bytes.
    pub namespace: &'a [u8],
    /// The key as the script named it.
    pub name: &'a [u8],
}

impl Key<'_> {
    /// Its slot.
    #[inline]
    pub fn slot(&self) -> u16 {
        placement::slot(self.name)
    }

    /// Whether its namespace and its name have allowed lengths.
    #[inline]
    pub fn is_valid(&self) -> bool {
        (1..=KEY_LEN_MAX).contains(&self.name.len()) && self.namespace.len() <= NAMESPACE_LEN_MAX
    }

    /// Its length in bytes, with its namespace.
    #[inline(always)]
    pub(crate) fn full_len(self) -> usize {
        self.namespace.len() + self.name.len()
    }

    /// Whether this is the key of a rate limit.
    pub fn is_limit(&self) -> bool {
        self.namespace.first() == Some(&LIMIT_PREFIX)
    }

    /// The key of a place of the semaphore with this key. The first place, 0, is this key itself.
    pub fn place(&self, place: u32) -> KeyBuf {
        let name = [PLACE_PREFIX, self.name, format!("}}:{place}").as_bytes()].concat();
        KeyBuf::new(if place == 0 { *self } else { Key { name: &name, ..*self } })
    }

    /// The semaphore that has this key as a further [place](Self::place).
    #[inline]
    pub fn semaphore(&self) -> Option<Self> {
        let rest = self.name.strip_prefix(PLACE_PREFIX)?;
        Some(Self { name: &rest[..rest.iter().rposition(|byte| *byte == b'}')?], ..*self })
    }

    /// Whether this is a place of `ephpm_ratelimit.concurrency`.
    pub fn is_request_place(&self) -> bool {
        self.is_limit() && self.semaphore().unwrap_or(*self).name.starts_with(b"request:concurrency=")
    }

    /// The key of the last batch of the drain that has this key as its prefix.
    pub fn drain_batch(&self) -> KeyBuf {
        KeyBuf::new(Key { name: &[DRAIN_PREFIX, self.name].concat(), ..*self })
    }

    /// Whether this is named like the [batch of a drain](Self::drain_batch).
    pub(crate) fn is_drain_batch(&self) -> bool {
        self.name.starts_with(DRAIN_PREFIX)
    }

    /// Whether this is named like any record of a drain.
    pub(crate) fn is_drain_record(&self) -> bool {
        self.is_drain_batch() || self.name.starts_with(b"drained:") || self.is_ledger()
    }

    /// Whether this is the data of a PHP session.
    pub fn is_session(&self) -> bool {
        self.name.starts_with(SESSION_PREFIX) && self.name.ends_with(b"}") && !self.is_limit()
    }

    /// Whether this names the user of a PHP session.
    pub fn is_session_user(&self) -> bool {
        self.name.starts_with(SESSION_PREFIX) && self.name.ends_with(SESSION_USER_END)
    }

    /// Whether this is the lock of a PHP session.
    pub fn is_session_lock(&self) -> bool {
        self.name.starts_with(SESSION_PREFIX) && self.name.ends_with(b"}:lock")
    }
}

/// An owned [`Key`].
#[derive(Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyBuf {
    /// Each call and each copy has a key, and most are short enough to need no allocation.
    bytes: SmallVec<[u8; 48]>,
    namespace_len: u8,
}

impl Clone for KeyBuf {
    /// A derived one would copy byte by byte.
    #[inline]
    fn clone(&self) -> Self {
        Self { bytes: SmallVec::from_slice(&self.bytes), namespace_len: self.namespace_len }
    }
}

impl KeyBuf {
    /// Copies `key`. The caller must have checked its lengths.
    pub fn new(key: Key<'_>) -> Self {
        let mut bytes = SmallVec::with_capacity(key.full_len());
        bytes.extend_from_slice(key.namespace);
        bytes.extend_from_slice(key.name);
        Self { bytes, namespace_len: key.namespace.len() as u8 }
    }

    /// Copies `bytes` (namespace, then name); `None` when the lengths break a limit.
    #[inline]
    pub fn from_parts(bytes: &[u8], namespace_len: usize) -> Option<Self> {
        let (namespace, name) = bytes.split_at_checked(namespace_len)?;
        Key { namespace, name }
            .is_valid()
            .then(|| Self { bytes: SmallVec::from_slice(bytes), namespace_len: namespace_len as u8 })
    }

    /// Borrows the key.
    pub fn as_key(&self) -> Key<'_> {
        let (namespace, name) = self.bytes.split_at(self.namespace_len as usize);
        Key { namespace, name }
    }

    /// Its slot.
    pub fn slot(&self) -> u16 {
        self.as_key().slot()
    }

    /// Namespace and name in one slice, as they are stored and sent.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Set in the id of a stream whose caller is a PHP process instead of a node.
pub const PROCESS_STREAM: u64 = 1 << 63;

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A counter: its value is the sum of the shares.
    Counter(Shares),
    /// Bytes.
    Bytes(Bytes),
    /// A value whose bytes other hosts keep. The rest of the state is complete.
    Placeholder {
        /// The length of the value in bytes.
        len: u32,
    },
    /// A delete. It lists the shares that it ended, so that a late copy of one cannot bring the key back.
    Tombstone(Shares),
}

impl Body {
    /// The shares of a counter or a tombstone. A value has none.
    pub fn shares(&self) -> &Shares {
        static NONE: Shares = Shares { list: SmallVec::new_const(), ends: Vec::new() };
        if let Self::Counter(shares) | Self::Tombstone(shares) = self { shares } else { &NONE }
    }

    /// About so many bytes does it take in a message.
    pub fn size(&self) -> usize {
        match self {
            Self::Counter(shares) | Self::Tombstone(shares) => (shares.list.len() + shares.ends.len()) * Row::LEN,
            Self::Bytes(bytes) => bytes.len(),
            Self::Placeholder { .. } => 0,
        }
    }

    /// The kind of a state that names none.
    pub fn usual_kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::Counter,
            Self::Bytes(_) | Self::Placeholder { .. } => Kind::Cache,
            Self::Tombstone(_) => Kind::Tombstone,
        }
    }
}

/// The state of a key without its name, as hosts exchange it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Term of the owner that wrote it.
    pub term: Term,
    /// Stamp of the last change of bytes, expiry or liveness. Apart from shares, a copy is replaced only by a
    /// larger (term, stamp).
    pub stamp: Stamp,
    /// The incarnation of this state. Every change of a value's bytes begins a new incarnation, so one incarnation
    /// always has the same bytes.
    pub incarnation: Incarnation,
    /// Remaining time to live in milliseconds; `None`: no expiry.
    pub ttl_ms: Option<u64>,
    /// Set if this is a diverged write.
    pub diverged: Option<Diverged>,
    /// Its kind. `None`: the [usual](Body::usual_kind) one, or the sender's release knows no kinds.
    pub kind: Option<Kind>,
    /// The content.
    pub body: Body,
}

impl State {
    /// The shares, if this is a counter.
    pub fn counted(&self) -> Option<&Shares> {
        if let Body::Counter(shares) = &self.body { Some(shares) } else { None }
    }

    /// Whether it is a value that was set without an authority. Its bytes travel with it: a new owner may adopt any copy,
    /// and the writer may have replaced them by then.
    pub fn is_diverged_set(&self) -> bool {
        self.diverged.is_some_and(|write| write.sets)
    }

    /// Whether this has a larger (term, stamp) than `other`.
    pub fn comes_after(&self, other: &Self) -> bool {
        (self.term, self.stamp) > (other.term, other.stamp)
    }

    /// The write or delete that this comes from.
    pub fn write_id(&self) -> WriteId {
        WriteId {
            incarnation: self.incarnation,
            deleted_at: if self.is_tombstone() { self.stamp } else { Stamp::NONE },
        }
    }

    /// Whether an owner may fall back to this when a later value is lost: it is a value with its bytes, or a delete.
    /// A diverged write needs a base. It stands for that base, whose only bytes it may have replaced.
    pub fn can_be_fallback(&self) -> bool {
        matches!(self.body, Body::Bytes(_) | Body::Tombstone(_))
            && (self.diverged.is_none() || self.stamp != Stamp::NONE)
    }

    /// Whether this is a delete.
    pub fn is_tombstone(&self) -> bool {
        matches!(self.body, Body::Tombstone(_))
    }

    /// Whether this is a value without its bytes.
    pub fn is_placeholder(&self) -> bool {
        matches!(self.body, Body::Placeholder { .. })
    }

    /// Whether this is a diverged set or delete.
    pub fn awaits_replay(&self) -> bool {
        self.diverged.is_some_and(|diverged| diverged.sets || self.is_tombstone())
    }

    /// The length of a byte value or placeholder; `None` for a counter or tombstone.
    pub fn byte_len(&self) -> Option<u32> {
        match &self.body {
            Body::Bytes(bytes) => Some(bytes.len() as u32),
            Body::Placeholder { len } => Some(*len),
            Body::Counter(_) | Body::Tombstone(_) => None,
        }
    }

    /// Whether both states stand for the same bytes. Either may be a placeholder.
    pub fn has_same_bytes(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation && self.byte_len().is_some_and(|len| other.byte_len() == Some(len))
    }
}

/// A diverged write: a set, delete or new expiry made without an owner that holds the lease.
///
/// The state keeps the (term, stamp) of the state that it overwrote, its *base*. If the key still has that stamp, or one
/// of its [`Series`], the owner applies the write on replay. Otherwise the write is discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diverged {
    /// Hybrid logical clock of the write, which orders writes with the same base. 0: there was no memory to store it.
    pub at: Stamp,
    /// The integer that a set stored, otherwise 0. The shares add to it.
    pub amount: i64,
    /// The value was set, not only the expiry.
    pub sets: bool,
    /// The earlier writes that it builds on. Protocol 3 lacks them, and a snapshot has them in a column.
    #[serde(skip)]
    pub series: Series,
}

impl Diverged {
    /// A write that builds only on its base.
    pub fn new(at: Stamp, amount: i64, sets: bool) -> Self {
        Self { at, amount, sets, series: Series::default() }
    }

    /// An owner's write with this stamp, which the next owner may lack.
    pub(crate) fn repeating(stamp: Stamp) -> Self {
        Self { series: Series::at(stamp), ..Self::new(stamp, 0, false) }
    }

    /// Whether this [repeats](Self::repeating) the write with that stamp. Another host's write can have it by chance.
    pub(crate) fn repeats(self, stamp: Stamp) -> bool {
        stamp != Stamp::NONE && [self.at, self.series.first] == [stamp; 2]
    }

    /// Whether no other host has a state that this write replaces. Its base has this `term` and `stamp`.
    ///
    /// A counter that began without an owner has neither, but other hosts may have it, so only a set can lack a base.
    /// An owner may have applied an earlier write of its series.
    pub(crate) fn lacks_base(self, term: Term, stamp: Stamp) -> bool {
        (term, stamp) == (Term::NONE, Stamp::NONE) && self.sets && self.series.later == 0
    }

    /// The same write as a set. `amount` is the integer that it stores, or 0.
    pub(crate) fn setting(self, amount: i64) -> Self {
        Self { amount, sets: true, series: Series { is_undo: false, ..self.series }, ..self }
    }
}

/// A key with its state: one item of replication, of a sync, or of hinted handoff.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The key.
    pub key: KeyBuf,
    /// Its state.
    pub state: State,
}

/// A hit on one of several limits that are decided together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limited {
    /// The key of the limit.
    pub key: KeyBuf,
    /// The limit.
    pub rule: Rule,
    /// The hit.
    pub hit: Hit,
}

impl Limited {
    /// Whether one of `others` has this key, and another policy or window.
    pub fn shares_key(&self, others: &[Self]) -> bool {
        let count_of = |call: &Self| (call.rule.plain().policy, call.rule.window_ms);
        others.iter().any(|other| count_of(other) != count_of(self) && other.key == self.key)
    }
}

/// Identifies a request, so that it is applied at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The caller's stream, not 0.
    pub stream: u64,
    /// Counts up in the stream from 1.
    pub id: u64,
}

/// Names the write or delete that a state comes from. A takeover or a new expiry keeps it. The default: no such key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId {
    /// The incarnation of the state.
    pub incarnation: Incarnation,
    /// The stamp of a tombstone; 0 for a value.
    pub deleted_at: Stamp,
}

/// Parses a canonical decimal integer. `set` stores such a value as a counter, because it reads back byte for byte.
pub fn canonical_integer(bytes: &[u8]) -> Option<i64> {
    let is_canonical = bytes.len() <= 20 && matches!(bytes, b"0" | [b'-', b'1'..=b'9', ..] | [b'1'..=b'9', ..]);
    if is_canonical { str::from_utf8(bytes).ok()?.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_integers_read_back_byte_for_byte() {
        for text in ["0", "7", "-7", "10", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(canonical_integer(text.as_bytes()).map(|v| v.to_string()).as_deref(), Some(text));
        }
        for text in ["", "-", "-0", "+1", "01", " 5", "5 ", "1.5", "1e3", "abc", "9223372036854775808", "--1", "0x1"] {
            assert_eq!(canonical_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
