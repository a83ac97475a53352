//! Tells a failed attempt from an answer that only asks for credentials, for the rules that count [`Statuses`].

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use crate::parse::status_ranges::Statuses;
use crate::variables::{Variables, has_body};

/// What a client got.
#[derive(Clone, Copy)]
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
    has_body(given) || given("QUERY_STRING").is_some()
}
