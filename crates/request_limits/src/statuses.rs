//! The answers that a rule counts.

use std::fmt::{self, Display};

use kv_store::config::parse;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Variables;
use super::typed::{self, Typed, quoted};

/// Ranges of HTTP statuses. The empty set stands for any answer. It displays as keys have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statuses(Vec<(u16, u16)>);

fn range(item: &str) -> Option<(u16, u16)> {
    let status = |text: &str| parse::integer(text, 100..=599).map(|status| status as u16);
    if let Some(class) = item.to_ascii_lowercase().strip_suffix("xx") {
        return status(&format!("{class}00")).map(|first| (first, first + 99));
    }
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    status(first).zip(status(last)).filter(|(first, last)| first <= last)
}

fn written(&(first, last): &(u16, u16)) -> String {
    match last.saturating_sub(first) {
        0 => first.to_string(),
        99 if first % 100 == 0 => format!("{}xx", first / 100),
        _ => format!("{first}-{last}"),
    }
}

impl Statuses {
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        let item = |it: &str| range(it).ok_or_else(|| format!("{} is no status or range within 100-599", quoted(it)));
        let mut ranges = typed::list(&text.replace('|', ","), item)?;
        ranges.sort_by_key(written);
        ranges.dedup();
        Ok(Self(ranges))
    }

    /// Whether every answer counts.
    pub fn is_any(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an answer with this status counts.
    pub fn contains(&self, status: u16) -> bool {
        self.is_any() || self.0.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }
}

impl Display for Statuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(written).collect::<Vec<_>>().join(","))
    }
}

/// What a client got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// Its status.
    pub status: u16,
    /// It asks for a password by HTTP's own authentication. Clients send one only after that.
    pub is_challenge: bool,
}

impl Response {
    /// `challenges` are the values of `WWW-Authenticate`.
    pub fn new<'a>(status: u16, challenges: impl Iterator<Item = &'a [u8]>) -> Self {
        let challenges = challenges.flat_map(|value| value.split(|byte| *byte == b','));
        let mut schemes = challenges.filter_map(|it| it.trim_ascii().split(|byte| *byte == b' ').next());
        // An API answers a wrong password in a request's body with `Bearer`. That is a failure.
        let wants_password = |it: &[u8]| it.eq_ignore_ascii_case(b"basic") || it.eq_ignore_ascii_case(b"digest");
        Self { status, is_challenge: status == 401 && schemes.any(wants_password) }
    }
}

/// Whether a request has tried HTTP's own authentication.
pub fn has_credentials(given: Variables) -> bool {
    let names =
        ["HTTP_AUTHORIZATION", "REDIRECT_HTTP_AUTHORIZATION", "PHP_AUTH_USER", "PHP_AUTH_PW", "PHP_AUTH_DIGEST"];
    names.into_iter().any(|name| given(name).is_some())
}

/// A client repeats the method and the URI when it is asked for credentials.
pub fn hash_of_request(given: Variables) -> u64 {
    let [method, uri] = ["REQUEST_METHOD", "REQUEST_URI"].map(|name| given(name).unwrap_or_default());
    xxh3_64_with_seed(&uri, xxh3_64(&method))
}

/// Whether a request may have a secret in its body or its query.
pub fn has_input(given: Variables) -> bool {
    given("CONTENT_LENGTH").is_some_and(|len| len != b"0")
        || ["HTTP_TRANSFER_ENCODING", "QUERY_STRING"].into_iter().any(|name| given(name).is_some())
}
