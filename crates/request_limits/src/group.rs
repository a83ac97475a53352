//! The rules of one name, each with the *former* limits whose counts it continues.

use std::rc::Rc;

use super::calendar::Calendar;
use super::catalog::{self, Clients, Entry, Version};
use super::limit::{Counter, Limit, Measure};

/// The time between two attempts of a process to write a page of the catalog.
const RETRY_MS: u64 = 1_000;

/// A rule as requests and operators see it.
#[derive(Clone, Debug)]
pub struct NamedRule {
    /// `login`, or `login/5m` if that name has several rules.
    pub name: String,
    /// The other of these two. A change at run time must outlive a rule that is added beside it, or removed.
    pub(crate) alias: String,
    /// Its name in the response headers.
    pub header_name: Rc<str>,
    /// Where it counts.
    pub counter: Counter,
    /// Its clients.
    pub clients: Clients,
    formers: Vec<Former>,
}

/// Another version of a rule. Times are milliseconds since 1970.
#[derive(Clone, Debug)]
pub struct Former {
    /// Where it counts.
    pub counter: Counter,
    /// Until then, a host may still count in it.
    pub used_until_ms: u64,
    /// The rule takes all its hits to be of this time.
    hit_ms: u64,
}

impl NamedRule {
    /// The name of its [`Group`], which begins the longer of its two names.
    pub fn group(&self) -> &str {
        (&self.name).min(&self.alias)
    }

    /// The versions whose counts add to the rule's own, each with the milliseconds for which it does.
    pub fn formers(&self, unix_ms: u64) -> impl Iterator<Item = (&Former, u64)> {
        self.formers.iter().filter_map(move |former| {
            let untils = [&self.counter, &former.counter].map(|it| it.counts_until_ms(former.hit_ms));
            // A ban keeps the length that it has got.
            let until_ms =
                if self.counter.limit.measure == Measure::Ban { untils[1] } else { untils[0].min(untils[1]) };
            (unix_ms < until_ms).then(|| (former, until_ms - unix_ms))
        })
    }

    /// Its own counter, and those of its [formers](Self::formers).
    pub fn counters(&self, unix_ms: u64) -> impl Iterator<Item = &Counter> {
        std::iter::once(&self.counter).chain(self.formers(unix_ms).map(|(former, _)| &former.counter))
    }

    fn continue_from(&mut self, limit: &Limit, entry: &Entry, first_used_ms: u64, calendar: &Calendar) {
        let own = &self.counter.limit;
        let used_until_ms = entry.used_until_ms();
        // Two locations may have `5/m name=api` and `900/day name=api` for good. The day's hits must not fill each minute.
        let has_other_hits =
            limit.statuses != own.statuses || limit.rate.window.longest_ms() > own.rate.window.longest_ms();
        let changed_ms = first_used_ms.max(entry.first_used_ms);
        let hit_ms = match own.measure {
            Measure::Requests | Measure::WorkerTime if has_other_hits => changed_ms.min(used_until_ms),
            _ => used_until_ms,
        };
        self.formers.retain(|it| it.counter.limit.stem(None) != limit.stem(None));
        self.formers.push(Former { counter: Counter::new(limit.clone(), calendar), used_until_ms, hit_ms });
    }
}

/// The rules of one name.
#[derive(Clone, Debug)]
pub struct Group {
    /// The rules.
    pub rules: Vec<NamedRule>,
    /// The key of their page of the catalog.
    pub page_key: Rc<[u8]>,
    version: Version,
    calendar: Calendar,
    /// The page that the formers come from.
    page: Vec<u8>,
    /// From when on the page needs a renewal, in milliseconds since 1970.
    listed_until_ms: u64,
    tried_ms: Option<u64>,
}

impl Group {
    pub(crate) fn new(version: Version, calendar: &Calendar) -> Self {
        let Version { name, limits, clients } = &version;
        let rule = |(at, limit): (usize, &Limit)| {
            let window = limit.rate.window;
            let long = match limits[..at].iter().filter(|it| it.rate.window == window).count() {
                0 => format!("{name}/{}", window.with_unit()),
                earlier => format!("{name}/{}/{}", window.with_unit(), earlier + 1),
            };
            let (name, alias) = if limits.len() == 1 { (name.clone(), long) } else { (long, name.clone()) };
            let header_name = limit.name.clone().unwrap_or_else(|| limit.numbers()).into();
            let counter = Counter::new(limit.clone(), calendar);
            NamedRule { name, alias, header_name, counter, clients: *clients, formers: Vec::new() }
        };
        Self {
            rules: limits.iter().enumerate().map(rule).collect(),
            page_key: catalog::page_key_of(name).into(),
            version,
            calendar: calendar.clone(),
            page: Vec::new(),
            listed_until_ms: 0,
            tried_ms: None,
        }
    }

    /// The latest version of each name in a page, with the time of its renewal in milliseconds since 1970.
    pub fn all_in(page: &[u8], unix_ms: u64) -> Vec<(Self, u64)> {
        let mut groups: Vec<(Self, u64)> = Vec::new();
        for entry in catalog::entries(page).into_iter().rev() {
            if groups.iter().all(|(it, _)| it.version.name != entry.version.name) {
                let mut group = Self::new(entry.version, &Calendar::UTC);
                group.follow(page, unix_ms);
                groups.push((group, entry.renewed_ms));
            }
        }
        groups
    }

    /// Brings the rules up to date with their page and the calendar. Call it before they are used.
    pub fn follow(&mut self, page: &[u8], unix_ms: u64) {
        if page != self.page {
            self.read(page, unix_ms);
        }
        for rule in &mut self.rules {
            rule.counter.advance(unix_ms);
            rule.formers.iter_mut().for_each(|former| former.counter.advance(unix_ms));
        }
    }

    #[cold]
    fn read(&mut self, page: &[u8], unix_ms: u64) {
        let mut entries = catalog::entries(page);
        entries.retain(|it| it.version.name == self.version.name);
        let own = entries.iter().find(|it| it.version == self.version);
        // Operators see the last version of a name. After a rollback, a new process makes that its own.
        let is_hidden = self.page.is_empty() && entries.last().is_some_and(|it| it.version != self.version);
        self.listed_until_ms = own.filter(|_| !is_hidden).map_or(0, Entry::used_until_ms);
        self.rules.iter_mut().for_each(|rule| rule.formers.clear());
        for entry in entries.iter().filter(|it| it.version != self.version) {
            for (at, limit) in pairs(&self.version.limits, &entry.version.limits) {
                self.rules[at].continue_from(limit, entry, own.map_or(unix_ms, |it| it.first_used_ms), &self.calendar);
            }
        }
        self.page = page.into();
    }

    /// Whether the caller should write the [renewed](Self::renewed) page now. It notes the attempt.
    pub fn must_renew(&mut self, unix_ms: u64) -> bool {
        let is_due = unix_ms >= self.listed_until_ms && self.tried_ms.is_none_or(|it| it.abs_diff(unix_ms) >= RETRY_MS);
        if is_due {
            self.tried_ms = Some(unix_ms);
        }
        is_due
    }

    /// The page that says that this version is in use, and its TTL in milliseconds. `None`: the page is full.
    pub fn renewed(&self, page: &[u8], unix_ms: u64) -> Option<(Vec<u8>, u64)> {
        catalog::renewed(page, &self.version, unix_ms)
    }
}

/// Pairs the limits that only `own` has, by their index, with those that only `other` has. The most alike come first.
fn pairs<'a>(own: &[Limit], other: &'a [Limit]) -> Vec<(usize, &'a Limit)> {
    let lacks = |limits: &[Limit], limit: &Limit| limits.iter().all(|it| it.stem(None) != limit.stem(None));
    let mut candidates = Vec::new();
    for (at, new) in own.iter().enumerate().filter(|(_, new)| lacks(other, new)) {
        candidates
            .extend(other.iter().filter(|old| old.measure == new.measure && lacks(own, old)).map(|old| (at, old)));
    }
    candidates.sort_by_key(|(at, old)| {
        let [new_ms, old_ms] = [&own[*at], old].map(|it| it.rate.window.longest_ms());
        (own[*at].statuses != old.statuses, (new_ms.max(old_ms) << 20) / new_ms.min(old_ms))
    });
    let mut pairs: Vec<(usize, &Limit)> = Vec::new();
    for (at, old) in candidates {
        if pairs.iter().all(|taken| taken.0 != at && taken.1 != old) {
            pairs.push((at, old));
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::settings;

    fn group(rules: &str) -> Group {
        settings(&[("rules", rules)]).plan("pool", "").groups.remove(0)
    }

    /// Uses each version at its second. Returns the formers of the last one, as `NEW<OLD`.
    fn formers(uses: &[(&str, u64)]) -> String {
        let renew = |page: Vec<u8>, (rules, at): &(&str, u64)| group(rules).renewed(&page, at * 1_000).unwrap().0;
        let now_ms = uses[uses.len() - 1].1 * 1_000;
        let (last, _) = Group::all_in(&uses.iter().fold(Vec::new(), renew), now_ms).remove(0);
        let chain = |rule: &NamedRule| rule.counters(now_ms).map(|it| it.limit.numbers()).collect::<Vec<_>>().join("<");
        last.rules.iter().map(chain).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_edited_rule_continues_the_one_that_it_replaces() {
        for (old, new, expected) in [
            ("1/m 9/h", "8/2h 2/m", "8/7200<9/3600 2/60<1/60"),
            ("1/m 9/h", "1/m", "1/60"),
            ("1/m 9/h", "2/m", "2/60<1/60"),
            ("1/m", "1/m 9/h", "1/60 9/3600"),
            ("9/m + 1/m count_status=404", "2/m count_status=404 + 8/m", "2/60<1/60 8/60<9/60"),
        ] {
            assert_eq!(formers(&[(old, 0), (new, 1)]), expected);
        }
        assert_eq!(formers(&[("1/m", 0), ("1/m observe", 1), ("2/m", 2)]), "2/60<1/60");
    }

    #[test]
    fn a_former_count_ends_with_the_shorter_window() {
        assert_eq!(formers(&[("9/day", 0), ("1/m", 10), ("9/day", 69), ("1/m", 69)]), "1/60<9/day");
        assert_eq!(formers(&[("9/day", 0), ("1/m", 10), ("9/day", 70), ("1/m", 70)]), "1/60");
        assert_eq!(formers(&[("1/month", 0), ("2/month", 31 * 86_400 - 1)]), "2/month<1/month");
        assert_eq!(formers(&[("1/month", 0), ("2/month", 31 * 86_400)]), "2/month");
    }

    #[test]
    fn a_full_page_drops_only_versions_without_counts() {
        let mut page = Vec::new();
        let fits = |amount: &u32| group(&format!("{amount}/h")).renewed(&page, 0).map(|it| page = it.0).is_some();
        assert!((80..999).contains(&(1..1_000).take_while(fits).count()));
        assert_eq!(catalog::entries(&group("5000/h").renewed(&page, 7_200_000).unwrap().0).len(), 1);
    }
}
