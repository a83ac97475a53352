//! The *catalog*: each version that the rules of a name have had lately. It lies in the store, in a fixed number of
//! pages. See `docs/design/limits.md`.

use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Notes};
use super::keys::{HELD, identity_in};
use super::limit::{BanKey, Counter, Limit, Measure};
use super::secret::Hide;
pub use super::version::Clients;
use super::version::Version;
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
    let parsed = page.strip_prefix(HELD).and_then(|bytes| postcard::take_from_bytes::<Vec<Entry>>(bytes).ok());
    let (entries, rest) = parsed.unwrap_or_default();
    let mut notes = postcard::from_bytes::<Vec<Notes>>(rest).unwrap_or_default().into_iter();
    let with_notes = |entry: Entry| {
        let (notes, Version { limits, .. }) = (notes.next().unwrap_or_default(), &entry.version);
        (entry.tags.len() == limits.len() && limits.iter().all(Limit::is_valid)).then_some(())?;
        let labels = if notes.labels.len() == limits.len() { notes.labels } else { entry.version.names() };
        Some(Entry { notes: Notes { labels, ..notes }, ..entry })
    };
    entries.into_iter().filter_map(with_notes).collect()
}

/// The page with these entries, and its TTL in milliseconds. `None`: it is full of versions that have counts.
pub(super) fn page_of(mut entries: Vec<Entry>, unix_ms: u64) -> Option<(Vec<u8>, u64)> {
    [LISTED_MS, 0].into_iter().find_map(|spare_ms| {
        let left_ms = |it: &Entry| it.counts_until_ms().saturating_add(spare_ms).saturating_sub(unix_ms);
        entries.retain(|it| left_ms(it) != 0);
        let notes: Vec<&Notes> = entries.iter().map(|it| &it.notes).collect();
        let page = postcard::to_extend(&(&entries, notes), HELD.to_vec()).ok().filter(|it| it.len() <= PAGE_LEN_MAX)?;
        Some((page, entries.iter().map(left_ms).max()?))
    })
}

/// This cluster's `page` with what the `imported` one knows of its rules, so that imported counts and changes hold for
/// them. Also returns its TTL in milliseconds. `None`: that does not fit, or nothing is left to list.
pub fn with_imported(page: &[u8], imported: &[u8], unix_ms: u64) -> Option<(Vec<u8>, u64)> {
    let (mut own, mut imported) = (entries(page), entries(imported));
    let mut added = Vec::new();
    for entry in own.iter_mut().rev() {
        let named = || imported.iter().rev().filter(|it| it.version.name == entry.version.name);
        let same = named().find(|it| it.version.has_keys_of(&entry.version));
        let Some(theirs) = same.or_else(|| named().next().filter(|last| named().all(|it| it.line() == last.line())))
        else {
            continue;
        };
        // After an edit here, its tags name this cluster's own changes.
        if entry.tags == entry.version.tags(None) {
            entry.tags = entry.version.tags(Some(theirs));
        }
        let line = theirs.line();
        let of_line = imported.extract_if(.., |it| it.version.name == entry.version.name && it.line() == line);
        added.extend(of_line.map(|mut it| {
            it.precede(entry);
            it
        }));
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
        let pages: Vec<_> = pages.iter().map(|page| entries(page.as_ref())).collect();
        if pages.iter().any(|page| page.is_empty() || page.iter().any(|it| it.has_secrets)) {
            return Self::default();
        }
        let mut open = Vec::new();
        for limit in pages.into_iter().flatten().flat_map(|it| it.version.limits) {
            if limit.measure == Measure::Ban {
                open.extend(limit.ban_key_in_each_mode(BanKey::Banned, b""));
            } else {
                let mut counter = Counter::new(limit, &Calendar::UTC);
                counter.advance(unix_ms);
                open.push(counter.key(b""));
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
        let head = &key[..key.len() - identity_in(key).unwrap_or_default().len()];
        let has_rule = head.iter().any(|byte| b"/=".contains(byte));
        let is_unlisted = has_rule && !self.open.iter().flatten().any(|it| it == head);
        (if is_unlisted { Hide::Values } else { self.hide() }).in_key(key)
    }
}
