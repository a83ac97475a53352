//! The settings of `ephpm_ratelimit.` in php.ini.

use std::collections::BTreeMap;

use kv_store::config::parse;
use kv_store::config::settings::{Setting, put};
use kv_store::ratelimit::{LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use kv_store::settings;

use super::address::Networks;
use super::forwarded::X_FORWARDED_FOR;
use super::location::Location;

/// The names of the entries whose value is a list.
pub const LISTS: [&str; 3] = ["ephpm_ratelimit.key", "ephpm_ratelimit.trusted_proxies", "ephpm_ratelimit.exclude"];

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
    /// Length of the window in milliseconds.
    pub window_ms: u64,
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
            window_ms: 60_000,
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

    /// The rule of a request. `location` is the web server's override. `None`: unlimited.
    ///
    /// Error: an entry that this limit depends on is unclear. The caller must not refuse the request then, because the
    /// entry's default may make all visitors one client, or enforce a limit that was only to be observed.
    pub fn rule(&self, location: Option<&Location>) -> Result<Option<Rule>, &str> {
        let Self { limit, window_ms, policy, .. } = *self;
        let (rule, overridden): (_, &[&str]) = match location {
            Some(Location::Unlimited) => return Ok(None),
            Some(&Location::RequestLimit { limit, window_ms, policy: None, .. }) => {
                (Rule { limit, window_ms, policy }, &[".limit", ".window"])
            }
            Some(&Location::RequestLimit { limit, window_ms, policy: Some(policy), .. }) => {
                (Rule { limit, window_ms, policy }, &[".limit", ".window", ".policy"])
            }
            None if limit == 0 && !self.faults.contains_key("ephpm_ratelimit.limit") => return Ok(None),
            None => (Rule { limit, window_ms, policy }, &[]),
        };
        let mut faults = self.faults.iter().filter(|(name, _)| !overridden.iter().any(|end| name.ends_with(end)));
        faults.next().map_or(Ok(Some(rule)), |(_, fault)| Err(fault))
    }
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
    static ALL: [Setting<RequestLimitSettings>; 13] = settings! { "ephpm_ratelimit.":
        "limit", "0", "requests that a client may make in a window; 0 for no limit", "0 to 4294967295",
            |settings, value| put(&mut settings.limit, limit(value));
        "window", "60", "length of the window in seconds", "0.001 to 315576000",
            |settings, value| put(&mut settings.window_ms, seconds(value));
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
    };
    &ALL
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(settings.rule(None), Err(fault.as_str()));
            let is_among = |names: &[&str]| names.contains(&entry.name.trim_start_matches("ephpm_ratelimit."));
            assert_eq!(settings.rule(Some(&own_rule)).is_ok(), is_among(&["limit", "window"]), "{fault}");
            assert_eq!(settings.rule(Some(&own_policy)).is_ok(), is_among(&["limit", "window", "policy"]), "{fault}");
            assert_eq!(settings.rule(Some(&Location::Unlimited)), Ok(None));
            settings.set(entry, entry.default).unwrap();
            assert!(settings.rule(None).is_ok(), "a pool can correct {}", entry.name);
        }
    }

    #[test]
    fn without_a_limit_only_an_unclear_limit_matters() {
        let mut settings = RequestLimitSettings::default();
        assert!(set(&mut settings, ".mode", "?").is_err() && settings.rule(None) == Ok(None));
        assert!(set(&mut settings, ".limit", "?").is_err() && settings.rule(None).is_err());
    }

    #[test]
    fn seconds_may_have_decimals() {
        for (text, ms) in [("60", 60_000), ("0.2", 200), ("1.25", 1_250), ("0.001", 1), ("315576000", WINDOW_MS_MAX)] {
            assert_eq!(seconds(text), Some(ms), "{text}");
        }
    }
}
