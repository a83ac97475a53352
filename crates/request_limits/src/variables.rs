//! The crate's only view of a request.

/// Looks up a name in a request's `$_SERVER`. An empty value is `None`.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;

/// Whether the request has a body.
pub fn has_body(given: Variables) -> bool {
    given("CONTENT_LENGTH").is_some_and(|len| len != b"0") || given("HTTP_TRANSFER_ENCODING").is_some()
}
