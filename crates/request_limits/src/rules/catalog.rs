//! The *catalog*: each version that the rules of a name have had lately. It lies in the store, in a fixed number of
//! pages. See `docs/design/limits.md`.

use itertools::Itertools;
use xxhash_rust::xxh3::xxh3_64;

use super::entry::Entry;
use super::keys::{HELD, with_identity};
use super::limit::{BanKey, Counter, Limit, Measure};
use super::secret::Hide;
pub use super::version::Clients;
use crate::parse::calendar::Calendar;
use crate::parse::rate::DAY_MS;

/// How the keys of pages begin.
pub const PREFIX: &[u8] = b"request:rules ";

const PAGES: u64 = 64;

/// Most bytes of a page. A version takes about 80, and 4 for each host.
const PAGE_LEN_MAX: usize = 16_384;

/// A version stays for so long after its counts have ended, so that an operator finds a rule that is seldom used.
const LISTED_MS: u64 = 7 * DAY_MS;

fn page_key(number: u64) -> Vec<u8> {
    [PREFIX, format!("{number}:").as_bytes()].concat()
}

/// The keys of all pages.
pub fn page_keys() -> impl Iterator<Item = Vec<u8>> {
    (0..PAGES).map(page_key)
}

pub(super) fn page_key_of(name: &str) -> Vec<u8> {
    page_key(xxh3_64(name.as_bytes()) % PAGES)
}

/// The entries of a page. The one that was renewed last is the last.
pub(super) fn entries(page: &[u8]) -> Vec<Entry> {
    let parsed = page.strip_prefix(HELD).and_then(|bytes| postcard::take_from_bytes(bytes).ok());
    let (mut entries, rest): (Vec<Entry>, _) = parsed.unwrap_or_default();
    let notes: Vec<_> = postcard::from_bytes(rest).unwrap_or_default();
    for (entry, notes) in entries.iter_mut().zip(notes) {
        (entry.labels, entry.sources) = notes;
    }
    entries.retain(|it| it.tags.len() == it.version.limits.len() && it.version.limits.iter().all(Limit::is_valid));
    for entry in entries.iter_mut().filter(|it| it.labels.len() != it.tags.len()) {
        entry.labels = entry.version.names();
    }
    entries
}

/// The page with these entries, and its TTL in milliseconds. `None`: it is full of versions that have counts.
pub(super) fn page_of(mut entries: Vec<Entry>, unix_ms: u64) -> Option<(Vec<u8>, u64)> {
    [LISTED_MS, 0].into_iter().find_map(|spare_ms| {
        let left_ms = |it: &Entry| it.counts_until_ms().saturating_add(spare_ms).saturating_sub(unix_ms);
        entries.retain(|it| left_ms(it) != 0);
        let notes = entries.iter().map(|it| (&it.labels, &it.sources)).collect_vec();
        let page = postcard::to_extend(&(&entries, notes), HELD.to_vec()).ok().filter(|it| it.len() <= PAGE_LEN_MAX)?;
        Some((page, entries.iter().map(left_ms).max()?))
    })
}

/// This cluster's `page` with what the `imported` one knows of its rules, so that imported counts and changes hold for
/// them. Also returns its TTL in milliseconds. `None`: that does not fit, or nothing is left to list.
pub fn with_imported(page: &[u8], imported: &[u8], unix_ms: u64) -> Option<(Vec<u8>, u64)> {
    let mut own = entries(page);
    let mut imported = entries(imported);
    let mut added = Vec::new();
    for entry in own.iter_mut().rev() {
        let named = || imported.iter().rev().filter(|it| it.version.name == entry.version.name);
        let same = named().find(|it| it.version.has_keys_of(&entry.version));
        let Some(theirs) = same.or_else(|| named().next().filter(|_| named().map(Entry::line).all_equal())) else {
            continue;
        };
        // After an edit here, its tags name this cluster's own changes.
        if entry.tags == entry.version.tags(None) {
            entry.tags = entry.version.tags(Some(theirs));
        }
        let line = theirs.line();
        let of_line = imported.extract_if(.., |it| it.version.name == entry.version.name && it.line() == line);
        added.extend(of_line.map(|it| it.preceding(entry)));
    }
    imported.retain(|it| own.iter().all(|own| own.version.name != it.version.name));
    added.retain(|it| {
        own.iter().all(|own| own.version.name != it.version.name || !own.version.has_keys_of(&it.version))
    });
    page_of([imported, added, own].concat(), unix_ms)
}

/// What the lists of a namespace hide. The default knows nothing, and hides all values.
#[derive(Default)]
pub struct Secrecy {
    /// The keys of the listed rules, up to the client. `None`: some rule may have secret keys.
    open: Option<Vec<Vec<u8>>>,
}

impl Secrecy {
    /// Takes all pages that exist.
    pub fn of(pages: &[impl AsRef<[u8]>], unix_ms: u64) -> Self {
        let mut open = Vec::new();
        for page in pages {
            let entries = entries(page.as_ref());
            if entries.is_empty() || entries.iter().any(|it| it.has_secrets) {
                return Self::default();
            }
            for limit in entries.into_iter().flat_map(|it| it.version.limits) {
                if limit.measure == Measure::Ban {
                    open.extend(limit.ban_key_in_each_mode(BanKey::Banned, b""));
                } else {
                    let mut counter = Counter::new(limit, &Calendar::UTC);
                    counter.advance(unix_ms);
                    open.push(counter.key(b""));
                }
            }
        }
        Self { open: Some(open) }
    }

    /// For the client of a block or a change, which needs no rule.
    pub fn hide(&self) -> Hide {
        if self.open.is_some() { Hide::Tokens } else { Hide::Values }
    }

    /// A key for a list. The clients of a rule that is not listed may be secret.
    pub fn in_key(&self, key: &[u8]) -> Vec<u8> {
        let head = with_identity(key, b"");
        let has_rule = head.iter().any(|byte| b"/=".contains(byte));
        let is_unlisted = has_rule && !self.open.iter().flatten().contains(&head);
        (if is_unlisted { Hide::Values } else { self.hide() }).in_key(key)
    }
}
