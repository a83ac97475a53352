//! What the catalog stores of one version. The fields of these types are a format.

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::limit::Limit;
use super::version::Version;
use crate::variables::Variables;

/// A version that is in use gets a new time so often.
const RENEW_MS: u64 = 60_000;

/// A hash of a node id.
pub type HostId = [u8; 4];

/// Where on its host a version is in force. One host serves two versions side by side if their sources differ.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

/// A version, who uses it, and with which others it counts. Times are milliseconds since 1970.
///
/// A page has the skipped fields after all its entries, as *notes*. Release 0.4.0 ignores those, and drops them when it
/// writes the page.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub version: Version,
    /// See [`Version::tags`].
    pub tags: Vec<String>,
    /// The counts of a secret key outlive that setting.
    pub has_secrets: bool,
    pub own_line: u32,
    /// The line that has replaced its own.
    pub heir: Option<u32>,
    pub hosts: Vec<HostId>,
    /// Hosts that have once gone from it to another version.
    pub left: Vec<HostId>,
    /// When it began, or last took a host from another version.
    pub taken_ms: u64,
    /// A host has used it in turn with a version of another line.
    pub is_beside: bool,
    pub first_used_ms: u64,
    pub renewed_ms: u64,
    /// See [`Version::labels`].
    #[serde(skip)]
    pub labels: Vec<String>,
    #[serde(skip)]
    pub sources: Vec<Source>,
}

impl Entry {
    /// An entry without hosts, in line 0. It takes its tags and labels from `earlier`.
    pub fn new(version: &Version, earlier: Option<&Self>, unix_ms: u64) -> Self {
        Self {
            version: version.clone(),
            tags: version.tags(earlier),
            labels: version.labels(earlier),
            has_secrets: version.clients.is_secret,
            taken_ms: unix_ms,
            first_used_ms: unix_ms,
            renewed_ms: unix_ms,
            ..Self::default()
        }
    }

    /// Notes that `version` is in use now. It may differ from the entry's version in modes, order and clients.
    pub fn renew(&mut self, version: &Version, unix_ms: u64) {
        self.tags = version.tags(Some(self));
        self.labels = version.labels(Some(self));
        self.has_secrets |= version.clients.is_secret;
        self.version = version.clone();
        self.renewed_ms = unix_ms;
    }

    /// No request has used it after this time.
    pub fn used_until_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(RENEW_MS)
    }

    pub fn counts_until_ms(&self) -> u64 {
        self.used_until_ms().saturating_add(self.version.limits.iter().map(Limit::reach_ms).fold(0, u64::max))
    }
}

impl Version {
    /// For each limit, its label in the metrics. It keeps the one that it has in `earlier`, unless that names another window.
    pub fn labels(&self, earlier: Option<&Entry>) -> Vec<String> {
        let mut labels = self.names();
        let Some(Entry { version, labels: old_labels, .. }) = earlier else { return labels };
        for (new, old) in self.edits_of(version) {
            if old_labels[old] == self.name || self.limits[new].rate.window == version.limits[old].rate.window {
                labels[new].clone_from(&old_labels[old]);
            }
        }
        labels
    }

    /// For each limit, the tag by which changes find it. It keeps the one that it has in `earlier`.
    pub fn tags(&self, earlier: Option<&Entry>) -> Vec<String> {
        let mut tags = vec![String::new(); self.limits.len()];
        if let Some(earlier) = earlier {
            self.edits_of(&earlier.version).for_each(|(new, old)| tags[new].clone_from(&earlier.tags[old]));
        }
        // A rule that the catalog has forgotten should get the same tag again, in any order.
        let new = self.limits.iter().enumerate().filter(|(at, _)| tags[*at].is_empty());
        for (at, limit) in new.sorted_by_key(|(_, limit)| std::cmp::Reverse(limit.rate.amount)) {
            let mut tag = limit.rate.window.with_unit();
            if !limit.statuses.is_any() {
                tag += &format!("/status={}", limit.statuses);
            }
            while tags.contains(&tag) {
                tag.push('+');
            }
            tags[at] = tag;
        }
        tags
    }
}
