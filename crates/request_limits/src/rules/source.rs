//! Tells the servers and locations of one host apart. See `docs/design/limits.md`.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::variables::Variables;

/// Where on its host a version is in force. One host serves two versions side by side if their sources differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// A hash of the server whose php.ini or pool has it.
    Server(u32),
    /// A hash of that server, of a request's site, and of the start of its path.
    Location(u32),
}

impl Source {
    /// That of a location's limit, in a request to the server with this hash. `None`: the request names no path.
    pub fn of_request(server: u32, given: Variables) -> Option<Self> {
        let path = given("REQUEST_URI")?;
        let mut hash = xxh3_64_with_seed(&given("SERVER_NAME").unwrap_or_default(), server.into());
        for part in path.split(|byte| *byte == b'?').next()?.split(|byte| *byte == b'/') {
            hash = xxh3_64_with_seed(part, hash);
            if !is_common_prefix(part) {
                break;
            }
        }
        Some(Self::Location(hash as u32))
    }
}

/// Whether many locations usually begin with this part of a path: `api`, `v1` or `index.php`.
fn is_common_prefix(part: &[u8]) -> bool {
    matches!(part, b"" | b"api" | [b'v', b'0'..=b'9', ..]) || part.ends_with(b".php")
}
