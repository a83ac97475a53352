//! What the catalog stores of one version. The fields of these types are a format.

use serde::{Deserialize, Serialize};

use super::limit::Limit;
use super::source::Source;
use super::version::Version;

/// A version that is in use gets a new time so often.
const RENEW_MS: u64 = 60_000;

/// A hash of a node id.
pub type HostId = [u8; 4];

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub version: Version,
    /// See [`Version::tags`].
    pub tags: Vec<String>,
    /// The counts of a secret key outlive that setting.
    pub has_secrets: bool,
    pub lineage: Lineage,
    pub first_used_ms: u64,
    pub renewed_ms: u64,
    #[serde(skip)]
    pub notes: Notes,
}

/// What a page has after its entries. Release 0.4.0 ignores that, and drops it when it writes the page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// See [`Version::labels`].
    pub labels: Vec<String>,
    pub sources: Vec<Source>,
}

/// Who uses a version, and with which others it counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    pub own_line: u32,
    /// The line that has replaced its own.
    pub heir: Option<u32>,
    pub hosts: Vec<HostId>,
    /// Hosts that have once gone from it to another version.
    pub left: Vec<HostId>,
    /// When it began, or last took a host from another version, in milliseconds since 1970.
    pub taken_ms: u64,
    /// A host has used it in turn with a version of another line.
    pub is_beside: bool,
}

impl Entry {
    pub fn new(version: &Version, earlier: Option<&Self>, lineage: Lineage, unix_ms: u64) -> Self {
        let (tags, has_secrets) = (version.tags(earlier), version.clients.is_secret);
        let notes = Notes { labels: version.labels(earlier), sources: Vec::new() };
        Self {
            version: version.clone(),
            tags,
            has_secrets,
            lineage,
            first_used_ms: unix_ms,
            renewed_ms: unix_ms,
            notes,
        }
    }

    /// Notes that `version` is in use now. It may differ from the entry's version in modes, order and clients.
    pub fn renew(&mut self, version: &Version, unix_ms: u64) {
        self.tags = version.tags(Some(self));
        self.notes.labels = version.labels(Some(self));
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
        let Some(Entry { version, notes, .. }) = earlier else { return labels };
        for (new, old) in self.edits_of(version) {
            if notes.labels[old] == self.name || self.limits[new].rate.window == version.limits[old].rate.window {
                labels[new].clone_from(&notes.labels[old]);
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
        let mut new: Vec<_> = self.limits.iter().enumerate().filter(|(at, _)| tags[*at].is_empty()).collect();
        new.sort_by_key(|(_, limit)| std::cmp::Reverse(limit.rate.amount));
        for (at, limit) in new {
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
