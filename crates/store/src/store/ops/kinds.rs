//! Decides the kind of a write that names none. `docs/MEMORY.md` has the rule.

use crate::kind::{Kind, MARKER_LEN_MAX};
use crate::record::{Key, canonical_integer};
use crate::segment::holder::Holder;
use crate::store::LockedKey;
use crate::store::memory::item::Item;

/// How a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Whatever the key holds.
    Set,
    /// Only if the key is absent. `expires`: with a TTL.
    Claim { expires: bool },
    /// As a change of the value that the key holds.
    Update,
}

/// Whether `value` begins with a whole result of `ephpm_kv_lock_token()`.
fn has_token(value: &[u8]) -> bool {
    let is_random = |rest: &[u8]| rest.len() == 16 && rest.iter().all(u8::is_ascii_hexdigit);
    value.strip_prefix(b"held:").and_then(|rest| rest.split(|byte| *byte == b' ').next()).is_some_and(is_random)
        || Holder::parse(value).is_some_and(|holder| value.starts_with(holder.to_string().as_bytes()))
}

impl LockedKey<'_, '_> {
    /// The kind of the entry after an increment. It becomes a counter only while counters have room.
    pub fn kind_after_count(&self, kind: Kind) -> Kind {
        let has_room = |reference| self.inner.may_grow_by_change(Kind::Counter, self.shard.size_of(reference));
        if kind.is_uncounted() && self.at.is_some_and(has_room) { Kind::Counter } else { kind }
    }

    /// Like [`Kind::of_write`], for a write over the `live` entry.
    pub fn kind_of_write(&self, write: Write, live: Option<&Item>, value: &[u8]) -> Kind {
        let Some(old) = live else { return Kind::of_write(write, None, value) };
        let is_long = |len: usize| len > MARKER_LEN_MAX;
        let was_brief = old.expires_at != 0 && !old.form.len().is_some_and(|len| is_long(len as usize));
        let is_result = write == Write::Set && was_brief && is_long(value.len());
        match Kind::of_write(write, Some(old.kind), value) {
            Kind::Counter => self.kind_after_count(old.kind),
            // Results that replace their claims must not fill the room of locks.
            Kind::Lock if !has_token(value) && (is_result || has_token(&self.bytes_of(old))) => Kind::Marker,
            kind => kind,
        }
    }
}

impl Kind {
    /// The kind of a value whose writer names none. `old` is the kind of the live entry that it replaces.
    pub(crate) fn of_write(write: Write, old: Option<Self>, value: &[u8]) -> Self {
        match (write, old) {
            (_, Some(old @ (Self::Keep | Self::Lock | Self::Counter))) => old,
            _ if has_token(value) => Self::Lock,
            (_, Some(old @ (Self::Marker | Self::LooseMarker | Self::Limit))) => old,
            (Write::Claim { expires: true }, _) if value.len() <= MARKER_LEN_MAX => Self::Marker,
            (Write::Claim { .. }, _) => canonical_integer(value).map_or(Self::LooseMarker, |_| Self::Marker),
            (Write::Update, Some(Self::Cache)) => Self::Cache,
            _ if canonical_integer(value).is_none() => Self::Cache,
            (Write::Set, _) => Self::Integer,
            (Write::Update, _) => Self::Counter,
        }
    }

    /// The kind of a conditional write that names none, as far as its caller can tell. `claims` says that it needs the
    /// key to be absent.
    pub fn of_conditional(claims: bool, value: &[u8]) -> Self {
        Self::of_write(if claims { Write::Claim { expires: true } } else { Write::Update }, None, value)
    }

    /// The kind of a live entry of `key` that is written as this kind. The names of limits and sessions decide.
    pub(crate) fn for_key(self, key: Key<'_>) -> Self {
        match self {
            // The places of requests in flight and the bans by hand must outlast a flood.
            Self::Lock if key.is_limit() => Self::Lock,
            _ if key.is_limit() => Self::Limit,
            Self::Counter => Self::Counter,
            _ if key.is_session_lock() || key.is_session_user() => Self::Session,
            Self::Session if key.is_session() => Self::Session,
            _ if key.is_session() => Self::NewSession,
            Self::NewSession | Self::Session | Self::Tombstone | Self::Evicted => Self::Cache,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_gets_its_kind_from_its_function() {
        let token = format!("{} owner=anne", Holder::token(1));
        for (write, value, kind) in [
            (Write::Set, "text", Kind::Cache),
            (Write::Set, "held:42", Kind::Cache),
            (Write::Set, "holder:1:2:3:4", Kind::Cache),
            (Write::Set, "7", Kind::Integer),
            (Write::Claim { expires: true }, "0", Kind::Marker),
            (Write::Claim { expires: true }, &"x".repeat(5_000), Kind::LooseMarker),
            (Write::Claim { expires: false }, "text", Kind::LooseMarker),
            (Write::Set, "held:0123456789abcdef", Kind::Lock),
            (Write::Claim { expires: true }, &token, Kind::Lock),
        ] {
            assert_eq!(Kind::of_write(write, None, value.as_bytes()), kind, "{write:?} of {value}");
        }
    }

    #[test]
    fn a_key_keeps_its_kind_whatever_its_new_value() {
        for old in [Kind::Keep, Kind::Lock, Kind::Counter, Kind::Marker, Kind::Limit] {
            for value in ["", "7", "held:42", &"x".repeat(5_000)] {
                let kinds = [Write::Set, Write::Update].map(|write| Kind::of_write(write, Some(old), value.as_bytes()));
                assert_eq!(kinds, [old; 2]);
            }
        }
        assert_eq!(Kind::of_write(Write::Update, Some(Kind::Cache), b"7"), Kind::Cache);
        assert_eq!(Kind::of_write(Write::Update, Some(Kind::Integer), b"8"), Kind::Counter);
    }
}
