//! The sizes of the tests that compute much. The tests of several crates include this file.

/// `full` in `make test-all`, and otherwise `quick`.
pub fn size<T>(quick: T, full: T) -> T {
    if std::env::var_os("EPHPM_KV_TEST_FULL").is_some() { full } else { quick }
}
