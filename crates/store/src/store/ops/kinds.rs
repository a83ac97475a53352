//! Decides the kind of a write that names none. `docs/FUNCTIONS.md` has the rule.

use crate::kind::Kind;
use crate::record::{Key, canonical_integer};
use crate::segment::holder::Holder;

/// How a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Whatever the key holds.
    Set,
    /// Only if the key is absent.
    Claim,
    /// As a change of the value that the key holds.
    Update,
}

/// Whether `value` begins with a whole result of `ephpm_kv_lock_token()`.
fn has_token(value: &[u8]) -> bool {
    Holder::parse(value).is_some_and(|holder| value.starts_with(holder.to_string().as_bytes()))
}

impl Kind {
    /// The kind of a value whose writer names none. `old` is the kind of the live entry that it replaces.
    pub(crate) fn of_write(write: Write, old: Option<Self>, value: &[u8]) -> Self {
        match (write, old) {
            (_, Some(old @ (Self::Keep | Self::Lock | Self::Counter))) => old,
            _ if has_token(value) => Self::Lock,
            (_, Some(old @ (Self::Marker | Self::Limit))) => old,
            (Write::Claim, _) => Self::Marker,
            (Write::Update, Some(Self::Cache)) => Self::Cache,
            _ if canonical_integer(value).is_none() => Self::Cache,
            (Write::Set, _) => Self::Integer,
            (Write::Update, _) => Self::Counter,
        }
    }

    /// The kind of a conditional write that names none, as far as its caller can tell. `claims` says that it needs the
    /// key to be absent.
    pub fn of_conditional(claims: bool, value: &[u8]) -> Self {
        Self::of_write(if claims { Write::Claim } else { Write::Update }, None, value)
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
            (Write::Claim, "0", Kind::Marker),
            (Write::Claim, &"x".repeat(5_000), Kind::Marker),
            (Write::Claim, &token, Kind::Lock),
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
