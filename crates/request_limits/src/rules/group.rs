//! The rules of one name, each with the *former* limits whose counts it continues.

use std::rc::Rc;

use itertools::{Itertools, izip};

use super::catalog;
use super::entry::{Entry, Source};
use super::limit::{Counter, Limit, Measure};
use super::lineage::{self, Hosts};
use super::version::{Clients, Version};
use crate::parse::calendar::Calendar;
use crate::variables::Variables;

/// The time between two attempts of a process to write a page of the catalog.
const RETRY_MS: u64 = 1_000;

/// A rule as requests and operators see it.
#[derive(Clone)]
pub struct NamedRule {
    /// `login`, or `login/5m` if that name has several rules.
    pub name: String,
    /// Its name in the metrics. It stays when other rules come or go.
    pub label: String,
    /// The name of its [`Group`].
    pub group: String,
    /// What the keys of its changes call it. No edit alters that.
    pub id: String,
    /// Its name in the response headers.
    pub header_name: Rc<str>,
    /// Where it counts.
    pub counter: Counter,
    /// Its clients.
    pub clients: Clients,
    /// The milliseconds since its entry in the catalog was renewed; 0 for a rule of this process.
    pub idle_ms: u64,
    formers: Vec<Former>,
}

/// Another version of a rule. Times are milliseconds since 1970.
#[derive(Clone)]
pub struct Former {
    /// Where it counts.
    pub counter: Counter,
    /// Until then, a host may still count in it.
    pub used_until_ms: u64,
    /// The rule takes all its hits to be of this time.
    hit_ms: u64,
}

impl NamedRule {
    /// The versions whose counts add to the rule's own, each with the milliseconds for which it does.
    pub fn formers(&self, unix_ms: u64) -> impl Iterator<Item = (&Former, u64)> {
        self.formers.iter().filter_map(move |former| {
            let mut until_ms = former.counter.counts_until_ms(former.hit_ms);
            // A ban keeps the length that it has got.
            if self.counter.limit.measure != Measure::Ban {
                until_ms = until_ms.min(self.counter.counts_until_ms(former.hit_ms));
            }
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
        // While hosts go from `900/day` to `5/m`, the day's hits must not fill each minute.
        let has_other_hits =
            limit.statuses != own.statuses || limit.rate.window.longest_ms() > own.rate.window.longest_ms();
        let changed_ms = first_used_ms.max(entry.first_used_ms);
        let hit_ms = match own.measure {
            Measure::Requests | Measure::WorkerTime if has_other_hits => changed_ms.min(used_until_ms),
            _ => used_until_ms,
        };
        self.formers.push(Former { counter: Counter::new(limit.clone(), calendar), used_until_ms, hit_ms });
    }
}

/// The rules of one name.
pub struct Group {
    /// The rules.
    pub rules: Vec<NamedRule>,
    /// The key of their page of the catalog.
    pub page_key: Rc<[u8]>,
    /// A location has named it, and not the server's own settings.
    pub(super) is_of_location: bool,
    /// That of the last request.
    source: Option<Source>,
    /// Its own, as the page will have it; empty before the page is read.
    entry: Entry,
    version: Version,
    calendar: Calendar,
    /// The page that the formers come from.
    page: Vec<u8>,
    /// From when on the page needs a renewal, in milliseconds since 1970.
    listed_until_ms: u64,
    /// When this process last tried to write the page.
    tried_ms: u64,
    /// From when on the same page may mean something else, because hosts have gone.
    read_until_ms: u64,
}

impl Group {
    pub(super) fn new(version: Version, calendar: &Calendar) -> Self {
        let Version { name, limits, clients } = &version;
        let rule = |(limit, tag, own_name): (&Limit, String, String)| NamedRule {
            label: own_name.clone(),
            name: own_name,
            group: name.clone(),
            id: format!("{name}/{tag}"),
            header_name: limit.name.clone().unwrap_or_else(|| limit.numbers()).into(),
            counter: Counter::new(limit.clone(), calendar),
            clients: *clients,
            idle_ms: 0,
            formers: Vec::new(),
        };
        Self {
            rules: izip!(limits, version.tags(None), version.names()).map(rule).collect(),
            is_of_location: false,
            source: None,
            entry: Entry::default(),
            page_key: catalog::page_key_of(name).into(),
            version,
            calendar: calendar.clone(),
            page: Vec::new(),
            listed_until_ms: 0,
            tried_ms: 0,
            read_until_ms: 0,
        }
    }

    /// The latest version of each line in a page.
    pub fn all_in(page: &[u8], unix_ms: u64) -> Vec<Self> {
        let group_of = |entry: Entry| {
            let mut group = Self::new(entry.version, &Calendar::UTC);
            group.follow(page, unix_ms, || None);
            group.rules.iter_mut().for_each(|rule| rule.idle_ms = unix_ms.saturating_sub(entry.renewed_ms));
            group
        };
        catalog::entries(page)
            .into_iter()
            .rev()
            .unique_by(|it| (it.version.name.clone(), it.line()))
            .map(group_of)
            .collect()
    }

    /// Notes the request that uses the rules next. `server` is a hash that tells the servers of this host apart.
    pub fn note_request(&mut self, server: u32, given: Variables) {
        self.source =
            if self.is_of_location { Source::of_request(server, given) } else { Some(Source::Server(server)) };
        if self.source.is_some_and(|source| !self.entry.covers(source)) {
            self.read_until_ms = 0;
        }
    }

    /// Brings the rules up to date with their page and the calendar. Call it before they are used.
    /// `hosts` gives `None` if this host only looks at them.
    pub fn follow(&mut self, page: &[u8], unix_ms: u64, hosts: impl FnOnce() -> Option<Hosts>) {
        if page != self.page || unix_ms >= self.read_until_ms {
            self.read(page, unix_ms, hosts());
        }
        for rule in &mut self.rules {
            rule.counter.advance(unix_ms);
            rule.formers.iter_mut().for_each(|former| former.counter.advance(unix_ms));
        }
    }

    #[cold]
    fn read(&mut self, page: &[u8], unix_ms: u64, hosts: Option<Hosts>) {
        let mut listed = catalog::entries(page);
        listed.retain(|it| it.version.name == self.version.name);
        // The rules go by what the page will say, so they are right even if it cannot be written.
        let mut others = listed.clone();
        let own = match hosts {
            Some(hosts) => Some(lineage::enter(&mut others, &self.version, self.source, &hosts, unix_ms)),
            None => others.extract_if(.., |it| it.version == self.version).next(),
        };
        let Some(own) = own else { return };
        // Operators see the modes and clients of the last writer. After an edit of those, that is a new process.
        let is_hidden = self.page.is_empty() && own.version != self.version;
        let is_listed = !is_hidden && others.iter().chain([&own]).all(|it| listed.contains(it));
        self.listed_until_ms = if is_listed { own.used_until_ms() } else { 0 };
        let line = others.extract_if(.., |it| it.line() == own.line()).collect_vec();
        self.read_until_ms = if others.is_empty() { u64::MAX } else { unix_ms + RETRY_MS };
        self.page = page.into();
        self.continue_line(&own, &line, unix_ms);
        self.entry = own;
    }

    fn continue_line(&mut self, own: &Entry, line: &[Entry], unix_ms: u64) {
        for (rule, tag, label) in izip!(&mut self.rules, self.version.tags(Some(own)), self.version.labels(Some(own))) {
            rule.id = format!("{}/{tag}", rule.group);
            rule.label = label;
            rule.formers.clear();
        }
        for entry in line.iter().rev() {
            for (new, old) in self.version.pairs(&entry.version) {
                let rule = &mut self.rules[new];
                let old = &entry.version.limits[old];
                // Limits of one version have counted the same requests, so only one of them may add to a sum.
                let summed = || rule.formers.iter().map(|it| &it.counter).chain([&rule.counter]);
                let counting = line.iter().filter(|it| unix_ms < it.counts_until_ms()).chain([entry]);
                if !counting.filter(|it| it.version.has(old)).any(|it| summed().any(|one| it.version.has(&one.limit))) {
                    rule.continue_from(old, entry, own.first_used_ms, &self.calendar);
                }
            }
        }
    }

    /// Whether the caller should write the [renewed](Self::renewed) page now. It notes the attempt.
    pub fn must_renew(&mut self, unix_ms: u64) -> bool {
        let is_due = unix_ms >= self.listed_until_ms && self.tried_ms.abs_diff(unix_ms) >= RETRY_MS;
        if is_due {
            self.tried_ms = unix_ms;
        }
        is_due
    }

    /// The page that says that this version is in use, and its TTL in milliseconds. `None`: the page is full.
    pub fn renewed(&self, page: &[u8], hosts: &Hosts, unix_ms: u64) -> Option<(Vec<u8>, u64)> {
        let mut entries = catalog::entries(page);
        let mut others = entries.extract_if(.., |it| it.version.name == self.version.name).collect();
        let mut own = lineage::enter(&mut others, &self.version, self.source, hosts, unix_ms);
        own.renew(&self.version, unix_ms);
        entries.append(&mut others);
        entries.push(own);
        catalog::page_of(entries, unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::settings;

    fn group(rules: &str) -> Group {
        settings(&[("rules", rules)]).plan("pool", "").groups.remove(0)
    }

    /// Uses each version at its second; `ba:1/m` does so on the host b, which sees a. Returns the formers of the last
    /// one, as `NEW<OLD`.
    fn formers(uses: &[(&str, u64)]) -> String {
        let renew = |page: Vec<u8>, (rules, at): &(&str, u64)| {
            let (hosts, rules) = rules.split_once(':').unwrap_or(("a", rules));
            group(rules)
                .renewed(&page, &Hosts::new(&hosts[..1], hosts.chars().map(String::from)), at * 1_000)
                .unwrap()
                .0
        };
        let now_ms = uses[uses.len() - 1].1 * 1_000;
        let last = Group::all_in(&uses.iter().fold(Vec::new(), renew), now_ms).remove(0);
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
    fn only_a_replaced_version_is_a_former() {
        let check = |what: &str, uses: &[(&str, u64)], expected: &str| {
            assert_eq!(formers(uses).replace("/3600", ""), expected, "{what}");
        };
        check("two hosts", &[("ab:9/h", 0), ("ba:2/h", 1)], "2");
        check("one is edited", &[("ab:9/h", 0), ("ba:2/h", 1), ("ab:8/h", 2)], "8<9");
        check("new pods", &[("a:9/h", 0), ("ba:2/h", 1), ("b:2/h", 2)], "2<9");
        check("a host is back", &[("a:9/h", 0), ("b:2/h", 1), ("ab:9/h", 2), ("ba:2/h", 3)], "2");
        check("a late failure", &[("a:9/h", 0), ("ba:2/h", 1), ("ab:9/h", 999), ("b:2/h", 999)], "2");
        let slow = [("ab:9/h", 0), ("ba:9/h", 0), ("ba:2/h", 1), ("ab:9/h", 999), ("ba:2/h", 999), ("ab:2/h", 999)];
        check("a rollout begins", &slow[..3], "2<9");
        check("it stops", &slow[..5], "2");
        check("it ends", &slow, "2<9");
        let turns = [("9/h", 0), ("2/h", 10), ("9/h", 20), ("2/h", 30), ("9/h", 40), ("3/h", 50)];
        check("taken back", &turns[..3], "9<2");
        check("in turn", &turns[..4], "2");
        check("for good", &turns[..5], "9");
        check("one of them is edited", &turns, "3<2");
        check("old workers", &[("9/h", 0), ("2/h", 10), ("9/h", 11), ("2/h", 20)], "2<9");
    }

    /// Lets host a serve these requests, one in each second: the number of a server, its rules or a location's, and a path.
    /// Returns the page, and the rules of the last request.
    fn served(page: &[u8], requests: &[(u32, &str, &str)]) -> (Vec<u8>, Vec<NamedRule>) {
        let (mut page, mut rules, hosts) = (page.to_vec(), Vec::new(), || Hosts::new("a", []));
        for ((server, text, path), at_ms) in requests.iter().zip((0..).step_by(1_000)) {
            let of_location = || settings(&[]).plan("pool.www", text).groups.remove(0);
            let of_pool = || settings(&[("rules", text)]).plan("pool.www", "").groups.remove(0);
            let mut group = if path.is_empty() { of_pool() } else { of_location() };
            group.note_request(*server, &crate::tests::variables(&[("REQUEST_URI", path)]));
            page = group.renewed(&page, &hosts(), at_ms).unwrap().0;
            group.follow(&page, at_ms, || Some(hosts()));
            rules = group.rules;
        }
        (page, rules)
    }

    fn amounts(rule: &NamedRule) -> Vec<u64> {
        rule.counters(9_000).map(|it| it.limit.rate.amount).collect()
    }

    #[test]
    fn rules_of_two_servers_or_two_paths_on_one_host_count_apart() {
        let (shop, office, login, signup) = ((1, "9/h", ""), (2, "2/h", ""), "9/h name=a", "2/h name=a");
        let cases: [(&[_], &[u64]); 7] = [
            (&[shop, office], &[2]),
            (&[shop, office, shop, office, (1, "3/h", "")], &[3, 9]),
            (&[(1, login, "/login"), (1, signup, "/signup")], &[2]),
            (&[(1, login, "/login"), (1, signup, "/signup"), (1, login, "/login/2")], &[9]),
            (&[(1, login, "/login?a"), (1, signup, "/login/b")], &[2, 9]),
            (&[(1, login, "/a"), (1, signup, "/b"), (1, signup, "/a")], &[2, 9]),
            (&[(1, login, ""), (1, signup, "/login")], &[2, 9]),
        ];
        for (requests, expected) in cases {
            assert_eq!(amounts(&served(b"", requests).1[0]), expected, "{requests:?}");
        }
    }

    #[test]
    fn a_rule_keeps_its_changes_and_its_label_and_hands_them_to_no_stranger() {
        for (old, new, expected) in [
            ("1/s 9/h", "9/h 5/month", "/1h=/1h /month=/month"),
            ("1/s 9/h", "2/5s 9/2h", "/1s=/5s /1h=/2h"),
            ("1/s", "5/month", "/1s="),
            ("1/s", "9/h 1/s", "/1h=/1h /1s="),
            ("1/s 9/h", "9/h", "/1h=/1h"),
        ] {
            let (_, rules) = served(b"", &[(1, old, ""), (1, new, "")]);
            let named: Vec<_> =
                rules.iter().map(|it| format!("{}={}", it.id, it.label).replace("pool.www", "")).collect();
            assert_eq!(named.join(" "), expected, "{old}, then {new}");
        }
    }

    #[test]
    fn a_page_of_release_0_4_0_has_no_notes_and_that_release_ignores_them() {
        let (page, _) = served(b"", &[(1, "9/h", "")]);
        let (_, notes) = postcard::take_from_bytes::<Vec<Entry>>(&page[crate::blocks::HELD.len()..]).unwrap();
        let (_, rules) = served(&page[..page.len() - notes.len()], &[(2, "2/h 1/s", "")]);
        assert_eq!((amounts(&rules[0]), &*rules[0].label), (vec![2, 9], "pool.www"));
    }

    #[test]
    fn an_import_brings_the_former_counts_and_the_changes_of_rules_in_use() {
        let (exported, _) = served(b"", &[(7, "9/h", ""), (7, "8/2h", "")]);
        for (rules, expected) in [("8/2h", &[8, 9][..]), ("7/2h", &[7, 8, 9])] {
            let (page, _) = served(b"", &[(1, rules, "")]);
            let (page, _) = catalog::with_imported(&page, &exported, 0).unwrap();
            let (again, _) = catalog::with_imported(&page, &exported, 0).unwrap();
            let rule = &served(&again, &[(1, rules, "")]).1[0];
            assert_eq!((&amounts(rule)[..], &*rule.id, again), (expected, "pool.www/1h", page));
        }
    }

    #[test]
    fn a_former_count_ends_with_the_shorter_window() {
        assert_eq!(formers(&[("9/day", 0), ("1/m", 10), ("ba:9/day", 69), ("1/m", 69)]), "1/60<9/day");
        assert_eq!(formers(&[("9/day", 0), ("1/m", 10), ("ba:9/day", 70), ("1/m", 70)]), "1/60");
        assert_eq!(formers(&[("1/month", 0), ("2/month", 31 * 86_400 - 1)]), "2/month<1/month");
        assert_eq!(formers(&[("1/month", 0), ("2/month", 31 * 86_400)]), "2/month");
    }

    #[test]
    fn a_full_page_drops_only_versions_without_counts() {
        let (mut page, hosts) = (Vec::new(), Hosts::new("a", []));
        let fits =
            |amount: &u32| group(&format!("{amount}/h")).renewed(&page, &hosts, 0).map(|it| page = it.0).is_some();
        assert!((80..999).contains(&(1..1_000).take_while(fits).count()));
        assert_eq!(catalog::entries(&group("5000/h").renewed(&page, &hosts, 7_200_000).unwrap().0).len(), 1);
    }
}
