//! The crate's only view of a request.

/// Looks up a name in a request's `$_SERVER`. An empty value is `None`.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;
