//! The *catalog*: each version that the rules of a name have had lately. It lies in the store, in a fixed number of
//! pages. See `docs/design/limits.md`.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::blocks::HELD;
use super::calendar::Calendar;
use super::limit::{BanKey, Counter, Limit, Measure, Mode};
use super::lineage::{self, Hosts, Lineage, Source};
use super::rate::DAY_MS;
use super::secret::Hide;
use super::{VALUE_MARK, identity_in};

/// How the keys of pages begin.
pub const PREFIX: &[u8] = b"request:rules ";

const PAGES: u64 = 64;

/// Most bytes of a page. A version takes about 80, and 4 for each host.
const PAGE_LEN_MAX: usize = 16_384;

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

impl Version {
    /// Whether one of its limits has the keys of `limit`.
    pub fn has(&self, limit: &Limit) -> bool {
        self.limits.iter().any(|it| it.stem(None) == limit.stem(None))
    }

    /// Such versions share an entry. They may differ in modes, order and clients.
    pub fn has_keys_of(&self, other: &Self) -> bool {
        self.limits.len() == other.limits.len() && other.limits.iter().all(|it| self.has(it))
    }

    /// Pairs its limits with those that they are in `other`, by their indexes: the same ones, and then the most alike.
    pub fn pairs(&self, other: &Self) -> Vec<(usize, usize)> {
        let all = (0..self.limits.len()).flat_map(|new| (0..other.limits.len()).map(move |old| (new, old)));
        let mut all: Vec<_> =
            all.filter(|(new, old)| self.limits[*new].measure == other.limits[*old].measure).collect();
        all.sort_by_cached_key(|(new, old)| {
            let (new, old) = (&self.limits[*new], &other.limits[*old]);
            (new.stem(None) != old.stem(None), new.distance(old))
        });
        let mut pairs: Vec<(usize, usize)> = Vec::new();
        for (new, old) in all {
            if pairs.iter().all(|taken| taken.0 != new && taken.1 != old) {
                pairs.push((new, old));
            }
        }
        pairs
    }

    /// The [pairs](Self::pairs) that an operator takes for one rule: the only one of its name, or one that is much alike.
    fn edits_of(&self, other: &Self) -> impl Iterator<Item = (usize, usize)> {
        let is_only = self.limits.len() == 1 && other.limits.len() == 1;
        self.pairs(other)
            .into_iter()
            .filter(move |(new, old)| is_only || self.limits[*new].resembles(&other.limits[*old]))
    }

    /// For each limit, its name in lists and commands.
    pub fn names(&self) -> Vec<String> {
        let Self { name, limits, .. } = self;
        let name_of = |limit: &Limit| {
            let window = limit.rate.window.with_unit();
            if limits.len() == 1 {
                name.clone()
            } else if limits.iter().filter(|it| it.rate.window == limit.rate.window).count() == 1 {
                format!("{name}/{window}")
            } else if limits.iter().filter(|it| it.rate == limit.rate).count() == 1 {
                format!("{name}/{window}/{}", limit.measure.written(limit.rate.amount))
            } else {
                format!("{name}/{}", limit.stem(None))
            }
        };
        limits.iter().map(name_of).collect()
    }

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

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub version: Version,
    /// See [`Version::tags`].
    tags: Vec<String>,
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
pub(crate) struct Notes {
    /// See [`Version::labels`].
    labels: Vec<String>,
    pub sources: Vec<Source>,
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

    /// No request has used it after this time.
    pub fn used_until_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(RENEW_MS)
    }

    pub fn counts_until_ms(&self) -> u64 {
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
fn page_of(mut entries: Vec<Entry>, unix_ms: u64) -> Option<(Vec<u8>, u64)> {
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
                open.extend([Mode::Enforce, Mode::Observe].map(|mode| limit.ban_key(BanKey::Banned, mode, b"")));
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

/// The page with `version` in use now, and its TTL in milliseconds. `None`: it is full of versions that have counts.
pub(crate) fn renewed(
    page: &[u8],
    used @ (version, _): (&Version, Option<Source>),
    hosts: &Hosts,
    unix_ms: u64,
) -> Option<(Vec<u8>, u64)> {
    let mut entries = entries(page);
    let mut others = entries.extract_if(.., |it| it.version.name == version.name).collect();
    let own = lineage::enter(&mut others, used, hosts, unix_ms);
    let (tags, has_secrets) = (version.tags(Some(&own)), own.has_secrets || version.clients.is_secret);
    let notes = Notes { labels: version.labels(Some(&own)), sources: own.notes.sources.clone() };
    entries.append(&mut others);
    entries.push(Entry { version: version.clone(), tags, has_secrets, renewed_ms: unix_ms, notes, ..own });
    page_of(entries, unix_ms)
}
