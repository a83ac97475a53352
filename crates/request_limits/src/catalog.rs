//! The *catalog*: each version that the rules of a name have had lately. It lies in the store, in a fixed number of
//! pages. See `docs/design/limits.md`.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::VALUE_MARK;
use super::blocks::HELD;
use super::limit::Limit;
use super::rate::DAY_MS;
use super::secret::Hide;

/// How the keys of pages begin.
pub const PREFIX: &[u8] = b"request:rules ";

const PAGES: u64 = 64;

/// Most bytes of a page. A version takes about 50.
const PAGE_LEN_MAX: usize = 4_096;

/// A version that is in use gets a new time so often.
pub(crate) const RENEW_MS: u64 = 60_000;

/// A version stays for so long after its counts have ended, so that an operator finds a rule that is seldom used.
const LISTED_MS: u64 = 7 * DAY_MS;

/// What a process with other settings must know of a rule's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    /// `ephpm_ratelimit.ipv6_prefix`
    pub ipv6_prefix: u8,
    /// `ephpm_ratelimit.key` has several parts.
    pub has_parts: bool,
    /// One of them may be a secret.
    pub is_secret: bool,
}

impl Clients {
    /// What a log line about one of them hides.
    pub fn hide(self) -> Hide {
        if self.is_secret { Hide::Values } else { Hide::Tokens }
    }

    /// Whether an operator's text is the end of a key, and not one value.
    pub fn is_identity(self, text: &[u8]) -> bool {
        text.starts_with(VALUE_MARK) || self.has_parts && text.contains(&b'|')
    }
}

/// The limits of one name, as some hosts have them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub name: String,
    pub limits: Vec<Limit>,
    pub clients: Clients,
}

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub version: Version,
    pub first_used_ms: u64,
    pub renewed_ms: u64,
}

impl Entry {
    /// No request has used it after this time.
    pub fn used_until_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(RENEW_MS)
    }

    fn counts_until_ms(&self) -> u64 {
        self.used_until_ms().saturating_add(self.version.limits.iter().map(Limit::reach_ms).fold(0, u64::max))
    }
}

fn page_key(number: u64) -> Vec<u8> {
    [PREFIX, format!("{number}:").as_bytes()].concat()
}

/// The keys of all pages.
pub fn page_keys() -> impl Iterator<Item = Vec<u8>> {
    (0..PAGES).map(page_key)
}

pub(crate) fn page_key_of(name: &str) -> Vec<u8> {
    page_key(xxh3_64(name.as_bytes()) % PAGES)
}

/// The entries of a page. The one that was renewed last is the last.
pub(crate) fn entries(page: &[u8]) -> Vec<Entry> {
    let entries = page.strip_prefix(HELD).and_then(|bytes| postcard::from_bytes::<Vec<Entry>>(bytes).ok());
    entries.into_iter().flatten().filter(|it| it.version.limits.iter().all(Limit::is_valid)).collect()
}

/// Whether the clients of any version in a page may have secret keys.
pub fn has_secrets(page: &[u8]) -> bool {
    entries(page).iter().any(|it| it.version.clients.is_secret)
}

/// The page with `version` in use now, and its TTL in milliseconds. `None`: it is full of versions that have counts.
pub(crate) fn renewed(page: &[u8], version: &Version, unix_ms: u64) -> Option<(Vec<u8>, u64)> {
    let mut entries = entries(page);
    let old = entries.extract_if(.., |it| it.version == *version).next();
    let first_used_ms = old.map_or(unix_ms, |it| it.first_used_ms);
    entries.push(Entry { version: version.clone(), first_used_ms, renewed_ms: unix_ms });
    [LISTED_MS, 0].into_iter().find_map(|spare_ms| {
        let left_ms = |it: &Entry| it.counts_until_ms().saturating_add(spare_ms).saturating_sub(unix_ms);
        entries.retain(|it| left_ms(it) != 0);
        let page = postcard::to_extend(&entries, HELD.to_vec()).ok().filter(|it| it.len() <= PAGE_LEN_MAX)?;
        Some((page, entries.iter().map(left_ms).max()?))
    })
}
