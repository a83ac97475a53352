//! Combines a pool's limits with those of a location, and names them. A limit that needs an unclear value is left out.

use kv_store::config::parse;
use kv_store::ratelimit::Policy;

use super::group::{Group, NamedRule};
use super::limit::{Limit, Measure};
use super::version::Version;
use crate::parse::location::{Own, Section, Sections, VARIABLES};
use crate::parse::rate::{Rate, Window};
use crate::parse::settings::RequestLimitSettings;
use crate::parse::status_ranges::Statuses;

/// All limits of the requests at one location.
#[derive(Default)]
pub struct Plan {
    /// By name.
    pub groups: Vec<Group>,
    /// `off`: no block applies either.
    pub is_off: bool,
    /// The unclear values that have cost it a limit, and all those of the location.
    pub faults: Vec<String>,
}

impl Plan {
    /// Its rules.
    pub fn rules(&self) -> impl Iterator<Item = &NamedRule> {
        self.groups.iter().flat_map(|group| &group.rules)
    }
}

struct Planner<'a> {
    settings: &'a RequestLimitSettings,
    pool: &'a str,
    /// What the location's first section says about the limits that it takes from the pool.
    inherited: Section,
    versions: Vec<Version>,
    faults: Vec<String>,
}

impl RequestLimitSettings {
    /// The limits at a location with this `EPHPM_RATELIMIT`. `pool` is the name of the pool's rules.
    pub fn plan(&self, pool: &str, location: &str) -> Plan {
        if parse::items(location).map(parse::word).eq(["off"]) {
            return Plan { is_off: true, ..Plan::default() };
        }
        let Sections { all: sections, faults } = Sections::parse(location);
        let faults = faults.iter().map(|(item, cause)| format!("{}: {item} is not allowed ({cause})", VARIABLES[0]));
        let first = &sections[0];
        let mut inherited = Section::default();
        if first.rules.is_empty() && !first.has_other_limit() {
            inherited.mode = first.mode.clone();
        }
        let mut planner = Planner { settings: self, pool, inherited, versions: Vec::new(), faults: faults.collect() };
        if first.rules.is_empty() && !first.is_unclear {
            planner.add_pools_rules(first);
        }
        sections.iter().for_each(|section| planner.add_rules(section, None));
        planner.add_other(Measure::WorkerTime, &sections, |it| it.worker_time.is_some());
        planner.add_other(Measure::Concurrency, &sections, |it| it.concurrency.is_some());
        if !planner.versions.is_empty() {
            planner.add_other(Measure::Ban, &sections, Section::has_ban);
        }
        planner.faults.dedup();
        let group_of = |version: Version| {
            let name = version.name.split('/').next();
            let is_named = sections.iter().flat_map(|it| &it.name).any(|it| it.split('/').next() == name);
            let mut group = Group::new(version, &self.calendar);
            group.is_of_location = is_named;
            group
        };
        Plan { groups: planner.versions.into_iter().map(group_of).collect(), is_off: false, faults: planner.faults }
    }
}

impl Planner<'_> {
    /// The pool's `value` of an entry. `None`: it is unclear.
    fn of_pool<T>(&mut self, entry: &str, value: T) -> Option<T> {
        let Some(fault) = self.settings.faults.get(entry) else { return Some(value) };
        self.faults.push(fault.clone());
        None
    }

    /// A section's option, or else the pool's.
    fn option<T: Clone>(&mut self, own: &Own<T>, entry: &str, value: &T) -> Option<T> {
        own.clone().map_or_else(|| self.of_pool(entry, value.clone()), Result::ok)
    }

    fn add_pools_rules(&mut self, location: &Section) {
        let settings = self.settings;
        let amount = self.of_pool("limit", settings.limit).filter(|amount| *amount != 0);
        let rate = amount.and_then(|amount| self.of_pool("window", Rate { amount, window: settings.window }));
        // Its clear rules hold.
        self.of_pool("rules", ());
        let of_limit = Section { rules: vec![rate], ..Section::default() };
        for mut section in [of_limit].into_iter().chain(settings.rules.iter().cloned()) {
            let mut unnamed = self.pool.to_owned();
            // A rule with a name or with statuses of its own is the same at every location.
            if let (Some(statuses), None, None) = (&location.count_status, &section.count_status, &section.name) {
                section.count_status = Some(statuses.clone());
                section.name.clone_from(&location.name);
                unnamed += &format!(" status={}", statuses.clone().unwrap_or_default());
            }
            section.mode = section.mode.or(self.inherited.mode.clone());
            self.add_rules(&section, Some(&unnamed));
        }
    }

    fn add_rules(&mut self, section: &Section, unnamed: Option<&str>) {
        for rate in section.rules.iter().flatten() {
            let Some(limit) = self.limit(Measure::Requests, *rate, section) else { continue };
            let name = section.name.as_deref().or(unnamed).map_or_else(|| own_name(&limit), str::to_owned);
            self.add(name, limit);
        }
    }

    /// Adds the limits of the sections that have this measure, or else the pool's.
    fn add_other(&mut self, measure: Measure, sections: &[Section], has_it: fn(&Section) -> bool) {
        for section in sections.iter().filter(|it| has_it(it)) {
            let Some(limit) = self.other(measure, section) else { continue };
            let name = section.name.as_ref().map_or_else(|| own_name(&limit), |it| format!("{it}/{}", measure.name()));
            self.add(name, limit);
        }
        if !sections.iter().any(has_it)
            && let Some(limit) = self.other(measure, &self.inherited.clone())
        {
            self.add(format!("{}/{}", self.pool, measure.name()), limit);
        }
    }

    fn other(&mut self, measure: Measure, section: &Section) -> Option<Limit> {
        let settings = self.settings;
        let mut bans_ms = Vec::new();
        let rate = match measure {
            Measure::Requests => return None,
            Measure::WorkerTime => self.option(&section.worker_time, "worker_time", &settings.worker_time)??,
            Measure::Concurrency => Rate {
                amount: self
                    .option(&section.concurrency, "concurrency", &settings.concurrency)
                    .filter(|it| *it != 0)?,
                window: self.of_pool("concurrency_ttl", Window::Ms(settings.concurrency_ttl_ms))?,
            },
            Measure::Ban => {
                bans_ms = self.option(&section.ban, "ban", &settings.ban).filter(|it| !it.is_empty())?;
                self.option(&section.ban_after, "ban_after", &settings.ban_after)?
            }
        };
        Some(Limit { bans_ms, ..self.limit(measure, rate, section)? })
    }

    fn limit(&mut self, measure: Measure, rate: Rate, section: &Section) -> Option<Limit> {
        let settings = self.settings;
        // A default could make all visitors one client.
        self.of_pool("key", ())?;
        settings.entries_of_address().iter().try_for_each(|entry| self.of_pool(entry, ()))?;
        let mut limit = Limit {
            measure,
            rate,
            policy: Policy::Fixed,
            statuses: Statuses::default(),
            zone: None,
            bans_ms: Vec::new(),
            name: section.name.clone(),
            mode: self.option(&section.mode, "mode", &settings.mode)?,
        };
        if measure == Measure::Requests {
            limit.statuses = self.option(&section.count_status, "count_status", &settings.count_status)?;
        }
        if rate.window.is_calendar() {
            limit.zone = self.of_pool("timezone", settings.calendar.zone())?.map(str::to_owned);
        } else if measure == Measure::Requests {
            limit.policy = self.option(&section.policy, "policy", &settings.policy)?;
        }
        (!section.is_unclear).then_some(limit)
    }

    /// Adds a limit to the version with this name.
    fn add(&mut self, name: String, limit: Limit) {
        let versions = &mut self.versions;
        // A repeated rule would count each request twice.
        if let Some(same) =
            versions.iter_mut().flat_map(|it| &mut it.limits).find(|it| it.stem(None) == limit.stem(None))
        {
            same.mode = same.mode.min(limit.mode);
        } else if let Some(version) = versions.iter_mut().find(|it| it.name == name) {
            version.limits.push(limit);
        } else {
            versions.push(Version { name, limits: vec![limit], clients: self.settings.clients() });
        }
    }
}

/// The name of a location's limit without `name=`. Only its keys tell it from the limits of other locations.
fn own_name(limit: &Limit) -> String {
    format!("{}{}", if limit.measure == Measure::Ban { "ban=" } else { "" }, limit.stem(None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::BanKey;
    use crate::tests::settings;

    fn keys(entries: &[(&str, &str)], location: &str) -> Vec<String> {
        let mut plan = settings(entries).plan("pool", location);
        plan.groups.iter_mut().for_each(|group| group.follow(b"", 0, || None));
        let keys = plan.rules().map(|NamedRule { counter, .. }| match counter.limit.measure {
            Measure::Ban => counter.limit.ban_key(BanKey::Banned, counter.limit.mode, b"c"),
            _ => counter.key(b"c"),
        });
        keys.map(|key| String::from_utf8_lossy(&key["request:".len()..]).into()).collect()
    }

    fn names(plan: &Plan) -> String {
        plan.rules().map(|rule| rule.name.replace("pool/", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_location_shares_the_limits_that_it_does_not_name() {
        let pool = [("limit", "9"), ("rules", "9/60 50/day"), ("policy", "gcra"), ("concurrency", "4"), ("ban", "5")];
        assert_eq!(
            keys(&pool, "5/1 fixed count_status=403,401 name=a"),
            ["5/1 status=401,403 a:c", "concurrency=4:c", "banned 5 after 10/60:c"]
        );
        assert_eq!(
            keys(&pool, "concurrency=1 worker_time=0.5/month ban=off name=a"),
            ["9/60 gcra:c", "50/day 1970-01-01:c", "worker_time=0.5/month 1970-01 a:c", "concurrency=1 a:c"]
        );
        assert_eq!(keys(&pool[..1], "+5/m count_status=400-499 name=a"), ["9/60:c", "5/60 status=4xx a:c"]);
        assert!(keys(&pool, " 'OFF' ").is_empty());
    }

    #[test]
    fn an_observed_ban_is_apart_from_an_enforced_one() {
        assert_ne!(keys(&[("mode", "observe")], "1/1 ban=5"), keys(&[], "1/1 ban=5"));
    }

    #[test]
    fn an_unclear_value_disables_only_what_depends_on_it() {
        let pool = [("limit", "9"), ("rules", "9/day"), ("worker_time", "9/m"), ("concurrency", "9"), ("ban", "9")];
        let all = "1m day worker_time concurrency ban";
        for entry in crate::settings::all() {
            let expected = match entry.name.trim_start_matches("ephpm_ratelimit.") {
                "key" | "trusted_proxies" | "exclude" | "mode" => "",
                "limit" | "window" | "policy" | "rules" | "timezone" => "pool worker_time concurrency ban",
                "count_status" => "worker_time concurrency ban",
                "worker_time" => "1m day concurrency ban",
                "concurrency" | "concurrency_ttl" => "1m day worker_time ban",
                "ban" | "ban_after" => "1m day worker_time concurrency",
                _ => all,
            };
            let mut settings = settings(&pool);
            let fault = settings.set(entry, "? ?").unwrap_err();
            let plan = settings.plan("pool", "");
            assert_eq!(names(&plan), expected, "{fault}");
            assert_eq!(plan.faults.contains(&fault), expected != all, "{fault}");
            settings.set(entry, entry.default).unwrap();
            assert!(settings.faults.is_empty(), "a pool can correct {}", entry.name);
        }
        for (location, expected) in [
            ("1/s 2/M ban=On name=a", "a worker_time concurrency"),
            ("1/s 1,500/m name=a + 1/s name=b", "b worker_time concurrency ban"),
            ("+1/s obsreve", all),
        ] {
            assert_eq!(names(&settings(&pool).plan("pool", location)), expected, "{location}");
        }
    }
}
