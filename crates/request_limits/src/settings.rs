//! The settings of `ephpm_ratelimit.` in php.ini.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::config::parse;
use kv_store::config::settings::{Setting, put};
use kv_store::ratelimit::{LIMIT_MAX, Policy, WINDOW_MS_MAX};
use kv_store::settings;

use super::address::Networks;
use super::forwarded::X_FORWARDED_FOR;
use super::rate::{Rate, Window};

/// The names of the entries whose value is a list.
pub const LISTS: [&str; 6] = [
    "ephpm_ratelimit.key",
    "ephpm_ratelimit.trusted_proxies",
    "ephpm_ratelimit.exclude",
    "ephpm_ratelimit.rules",
    "ephpm_ratelimit.count_status",
    "ephpm_ratelimit.ban",
];

/// One part of a client's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// Its address.
    Ip,
    /// The `$_SERVER` variable with this name.
    Variable(String),
}

/// How to treat a request if its key's owner is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degraded {
    /// The host decides alone.
    Local,
    /// All are allowed.
    Open,
    /// All are refused.
    Closed,
}

/// The values of the `ephpm_ratelimit.` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimitSettings {
    /// Requests in a window; 0: no limit.
    pub limit: u64,
    /// Its window.
    pub window: Window,
    /// Further limits with their windows.
    pub rules: Vec<Rate>,
    /// The answers that `limit` and `rules` count.
    pub count_status: Statuses,
    /// Requests in flight; 0: no limit.
    pub concurrency: u32,
    /// A request counts as in flight for at most so many milliseconds.
    pub concurrency_ttl_ms: u64,
    /// The budget of worker time.
    pub worker_time: Option<Rate>,
    /// The lengths of a client's bans in milliseconds; empty: no automatic bans.
    pub ban: Vec<u64>,
    /// The refusals that begin a ban.
    pub ban_after: Rate,
    /// How they are counted.
    pub policy: Policy,
    /// The parts that identify a client.
    pub key: Vec<Part>,
    /// Proxies whose `address_header` is trusted.
    pub trusted_proxies: Networks,
    /// The `$_SERVER` name of the header in which they name the client.
    pub address_header: String,
    /// Length in bits of the IPv6 prefix that identifies a client.
    pub ipv6_prefix: u8,
    /// Clients without a limit.
    pub exclude: Networks,
    /// HTTP status of a refused request.
    pub status: u16,
    /// Whether a request over the limit is refused, or only counted as such.
    pub enforce: bool,
    /// The behaviour while the owner is unreachable.
    pub degraded: Degraded,
    /// Whether allowed requests get the `RateLimit` fields.
    pub headers: bool,
    /// Whether CORS preflights are limited like other requests.
    pub count_preflights: bool,
    /// What is wrong with each entry that has an invalid value or an unknown name, by its name.
    pub faults: BTreeMap<String, String>,
}

impl Default for RequestLimitSettings {
    fn default() -> Self {
        Self {
            limit: 0,
            window: Window::Ms(60_000),
            rules: Vec::new(),
            count_status: Statuses::default(),
            concurrency: 0,
            concurrency_ttl_ms: 300_000,
            worker_time: None,
            ban: Vec::new(),
            ban_after: Rate { amount: 10, window: Window::Ms(60_000) },
            policy: Policy::Fixed,
            key: vec![Part::Ip],
            trusted_proxies: Networks::default(),
            address_header: X_FORWARDED_FOR.into(),
            ipv6_prefix: 64,
            exclude: Networks::default(),
            status: 429,
            enforce: true,
            degraded: Degraded::Local,
            headers: true,
            count_preflights: false,
            faults: BTreeMap::new(),
        }
    }
}

impl RequestLimitSettings {
    /// Takes the value of an entry. If it is invalid, returns the fault, which stays until the entry gets a valid value.
    pub fn set(&mut self, setting: &Setting<Self>, value: &str) -> Result<(), String> {
        self.faults.remove(setting.name);
        (setting.apply)(self, value).ok_or_else(|| {
            let fault = setting.fault(value);
            self.faults.insert(setting.name.into(), fault.clone());
            fault
        })
    }

    /// Whether the pool has any limit.
    pub fn has_limit(&self) -> bool {
        self.limit != 0 || !self.rules.is_empty() || self.concurrency != 0 || self.worker_time.is_some()
    }
}

/// A set of HTTP statuses, each as `401` or `4xx`. The empty set stands for any status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statuses(BTreeSet<String>);

impl Statuses {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let status = |item: &str| {
            let item = item.to_ascii_lowercase();
            matches!(item.as_bytes(), [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'5', b'x', b'x'])
                .then_some(item)
        };
        Some(Self(list(text, status)?.into_iter().collect()))
    }

    /// Whether every answer counts.
    pub fn is_any(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an answer with this status counts.
    pub fn contains(&self, status: u16) -> bool {
        self.is_any() || self.0.contains(&status.to_string()) || self.0.contains(&format!("{}xx", status / 100))
    }

    /// Keeps a rule's count apart from that of the same rule with other statuses.
    pub(super) fn in_key(&self) -> String {
        self.0.iter().enumerate().flat_map(|(at, status)| [if at == 0 { " status=" } else { "," }, status]).collect()
    }
}

/// Most items of a list. Each rule costs a call, and the other lists are parts of keys.
pub(super) const ITEMS_MAX: usize = 8;

fn is_off(text: &str) -> bool {
    parse::switch(text) == Some(false)
}

fn list<T>(text: &str, item: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    let items = parse::items(if is_off(text) { "" } else { text }).map(item).collect::<Option<Vec<_>>>();
    items.filter(|items| items.len() <= ITEMS_MAX)
}

pub(super) fn concurrency(text: &str) -> Option<u32> {
    if is_off(text) { Some(0) } else { parse::integer(text, 0..=1_000).map(|places| places as u32) }
}

pub(super) fn worker_time(text: &str) -> Option<Option<Rate>> {
    if is_off(text) { Some(None) } else { Rate::of_time(&parse::word(text)).map(Some) }
}

pub(super) fn ban(text: &str) -> Option<Vec<u64>> {
    list(text, seconds)
}

pub(super) fn ban_after(text: &str) -> Option<Rate> {
    Rate::of_requests(&parse::word(text)).filter(|rate| matches!(rate.window, Window::Ms(_)))
}

/// Parses a number of requests.
pub(super) fn limit(text: &str) -> Option<u64> {
    parse::integer(text, 0..=LIMIT_MAX)
}

/// Parses seconds with up to three decimals. Returns milliseconds.
pub(super) fn seconds(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let whole = parse::integer(whole, 0..=WINDOW_MS_MAX / 1_000)?;
    let part = (part.len() <= 3).then(|| parse::integer(&format!("{part:0<3}"), 0..=999)).flatten()?;
    let ms = whole * 1_000 + part;
    (1..=WINDOW_MS_MAX).contains(&ms).then_some(ms)
}

/// Parses the name of a policy.
pub(super) fn policy(text: &str) -> Option<Policy> {
    Policy::of(parse::word(text).as_bytes())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && !b":,;".contains(&byte))
}

/// Parses the name of a header. Returns its name in `$_SERVER`.
fn header(text: &str) -> Option<String> {
    let name = parse::word(text);
    is_name(&name).then(|| format!("HTTP_{}", name.to_ascii_uppercase().replace('-', "_")))
}

fn parts(text: &str) -> Option<Vec<Part>> {
    let part = |item: &str| match item.split_once(':') {
        None => (parse::word(item) == "ip").then_some(Part::Ip),
        Some((kind, name)) => match parse::word(kind).as_str() {
            "header" => header(name).map(Part::Variable),
            "server" if is_name(name) => Some(Part::Variable(name.to_owned())),
            _ => None,
        },
    };
    parse::items(&parse::tighten_colons(text)).map(part).collect::<Option<Vec<_>>>().filter(|parts| !parts.is_empty())
}

fn enforce(text: &str) -> Option<bool> {
    match parse::word(text).as_str() {
        "enforce" => Some(true),
        "observe" => Some(false),
        _ => None,
    }
}

fn degraded(text: &str) -> Option<Degraded> {
    match parse::word(text).as_str() {
        "local" => Some(Degraded::Local),
        "open" => Some(Degraded::Open),
        "closed" => Some(Degraded::Closed),
        _ => None,
    }
}

/// The table, in the order of the documentation.
pub fn all() -> &'static [Setting<RequestLimitSettings>] {
    static ALL: [Setting<RequestLimitSettings>; 20] = settings! { "ephpm_ratelimit.":
        "limit", "0", "requests that a client may make in a window; 0 for no limit", "0 to 4294967295",
            |settings, value| put(&mut settings.limit, limit(value));
        "window", "60", "length of the window in seconds, or that of the calendar in UTC", "0.001 to 315576000, day or month",
            |settings, value| put(&mut settings.window, Window::parse(value));
        "policy", "fixed", "how requests are counted", "fixed, sliding, gcra or allowance",
            |settings, value| put(&mut settings.policy, policy(value));
        "key", "ip", "what identifies a client", "a list of ip, header:NAME and server:NAME",
            |settings, value| put(&mut settings.key, parts(value));
        "trusted_proxies", "", "proxies that may name the client",
            "a list of addresses, networks and unix, or empty",
            |settings, value| put(&mut settings.trusted_proxies, Networks::parse(value, true));
        "address_header", "X-Forwarded-For", "header in which a trusted proxy names the client",
            "the name of one header, such as X-Real-IP, CF-Connecting-IP or Forwarded",
            |settings, value| put(&mut settings.address_header, header(value));
        "ipv6_prefix", "64", "so many bits of an IPv6 address are one client", "1 to 128",
            |settings, value| put(&mut settings.ipv6_prefix, parse::integer(value, 1..=128).map(|n| n as u8));
        "exclude", "", "clients without a limit", "a list of addresses and networks, or empty",
            |settings, value| put(&mut settings.exclude, Networks::parse(value, false));
        "status", "429", "HTTP status of what is over the limit", "400 to 599",
            |settings, value| put(&mut settings.status, parse::integer(value, 400..=599).map(|n| n as u16));
        "mode", "enforce", "whether what is over the limit is refused, or only counted as such", "enforce or observe",
            |settings, value| put(&mut settings.enforce, enforce(value));
        "degraded", "local", "without the key's owner: this host decides alone, allows all, or allows nothing",
            "local, open or closed",
            |settings, value| put(&mut settings.degraded, degraded(value));
        "headers", "1", "whether allowed requests get the RateLimit headers", "1 or 0",
            |settings, value| put(&mut settings.headers, parse::switch(value));
        "count_preflights", "0", "whether browsers' CORS preflights count and can be refused", "1 or 0",
            |settings, value| put(&mut settings.count_preflights, parse::switch(value));
        "rules", "", "further limits that hold at the same time",
            "a list of up to 8 LIMIT/WINDOW, such as 10/1 or 5000/day, or empty",
            |settings, value| put(&mut settings.rules, list(value, Rate::of_requests));
        "count_status", "", "the answers that `limit` and `rules` count; empty for all",
            "a list of up to 8 statuses, such as 401 or 4xx, or empty",
            |settings, value| put(&mut settings.count_status, Statuses::parse(value));
        "concurrency", "0", "requests that a client may have in flight; 0 for no limit", "0 to 1000",
            |settings, value| put(&mut settings.concurrency, concurrency(value));
        "concurrency_ttl", "300", "seconds after which a request no longer counts as in flight", "0.001 to 315576000",
            |settings, value| put(&mut settings.concurrency_ttl_ms, seconds(value));
        "worker_time", "", "seconds that a client's requests may take in a window",
            "SECONDS/WINDOW with up to 2000000 seconds, such as 30/60, or empty",
            |settings, value| put(&mut settings.worker_time, worker_time(value));
        "ban", "", "seconds of a client's first ban, its second and so on; empty for no automatic bans",
            "a list of up to 8 numbers from 0.001 to 315576000, or empty",
            |settings, value| put(&mut settings.ban, ban(value));
        "ban_after", "10/60", "so many refusals in so many seconds begin a ban", "REFUSALS/SECONDS",
            |settings, value| put(&mut settings.ban_after, ban_after(value));
    };
    &ALL
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::Location;

    #[test]
    fn the_defaults_of_the_table_are_the_default_settings() {
        let mut settings = RequestLimitSettings { limit: 7, status: 500, ..RequestLimitSettings::default() };
        for entry in all() {
            (entry.apply)(&mut settings, entry.default).expect(entry.name);
        }
        assert_eq!(settings, RequestLimitSettings::default());
    }

    fn set(settings: &mut RequestLimitSettings, name: &str, value: &str) -> Result<(), String> {
        settings.set(all().iter().find(|entry| entry.name.ends_with(name)).expect(name), value)
    }

    #[test]
    fn an_unclear_entry_suspends_each_limit_that_depends_on_it() {
        let [own_rule, own_policy] = ["5/1", "5/1 gcra"].map(|text| Location::parse(text).unwrap());
        for entry in all() {
            let mut settings = RequestLimitSettings { limit: 7, ..RequestLimitSettings::default() };
            let fault = settings.set(entry, "? ?").unwrap_err();
            assert_eq!(settings.limits(&Location::default()), Err(fault.as_str()));
            let is_among = |names: &[&str]| names.contains(&entry.name.trim_start_matches("ephpm_ratelimit."));
            assert_eq!(settings.limits(&own_rule).is_ok(), is_among(&["limit", "window", "rules"]), "{fault}");
            assert_eq!(
                settings.limits(&own_policy).is_ok(),
                is_among(&["limit", "window", "rules", "policy"]),
                "{fault}"
            );
            assert_eq!(settings.limits(&Location::parse("off").unwrap()), Ok(false));
            settings.set(entry, entry.default).unwrap();
            assert!(settings.limits(&Location::default()).is_ok(), "a pool can correct {}", entry.name);
        }
    }

    #[test]
    fn without_a_limit_only_an_unclear_limit_matters() {
        let mut settings = RequestLimitSettings::default();
        assert!(set(&mut settings, ".mode", "?").is_err() && settings.limits(&Location::default()) == Ok(false));
        assert!(set(&mut settings, ".limit", "?").is_err() && settings.limits(&Location::default()).is_err());
    }

    #[test]
    fn seconds_may_have_decimals() {
        for (text, ms) in [("60", 60_000), ("0.2", 200), ("1.25", 1_250), ("0.001", 1), ("315576000", WINDOW_MS_MAX)] {
            assert_eq!(seconds(text), Some(ms), "{text}");
        }
    }
}
