//! The settings of `ephpm_ratelimit.` in php.ini.

use kv_store::config::parse;
use kv_store::config::settings::{Setting, put};
use kv_store::ratelimit::{LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use kv_store::settings;

use super::client::Networks;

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
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Networks,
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
}

impl Default for RequestLimitSettings {
    fn default() -> Self {
        Self {
            limit: 0,
            window_ms: 60_000,
            policy: Policy::Fixed,
            key: vec![Part::Ip],
            trusted_proxies: Networks::default(),
            ipv6_prefix: 64,
            exclude: Networks::default(),
            status: 429,
            enforce: true,
            degraded: Degraded::Local,
            headers: true,
            count_preflights: false,
        }
    }
}

impl RequestLimitSettings {
    /// The rule for requests without a per-location limit; `None`: unlimited.
    pub fn rule(&self) -> Option<Rule> {
        let Self { limit, window_ms, policy, .. } = *self;
        (limit > 0).then_some(Rule { limit, window_ms, policy })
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

fn parts(text: &str) -> Option<Vec<Part>> {
    let named = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    let part = |item: &str| match item.split_once(':') {
        None if item == "ip" => Some(Part::Ip),
        Some(("header", name)) if named(name) => {
            Some(Part::Variable(format!("HTTP_{}", name.to_ascii_uppercase().replace('-', "_"))))
        }
        Some(("server", name)) if named(name) => Some(Part::Variable(name.to_owned())),
        _ => None,
    };
    text.split(',').map(str::trim).map(part).collect()
}

fn enforce(text: &str) -> Option<bool> {
    match text {
        "enforce" => Some(true),
        "observe" => Some(false),
        _ => None,
    }
}

fn degraded(text: &str) -> Option<Degraded> {
    match text {
        "local" => Some(Degraded::Local),
        "open" => Some(Degraded::Open),
        "closed" => Some(Degraded::Closed),
        _ => None,
    }
}

/// The table, in the order of the documentation.
pub fn all() -> &'static [Setting<RequestLimitSettings>] {
    static ALL: [Setting<RequestLimitSettings>; 12] = settings! { "ephpm_ratelimit.":
        "limit", "0", "requests that a client may make in a window; 0 for no limit", "0 to 4294967295",
            |settings, value| put(&mut settings.limit, limit(value));
        "window", "60", "length of the window in seconds", "0.001 to 315576000",
            |settings, value| put(&mut settings.window_ms, seconds(value));
        "policy", "fixed", "how requests are counted", "fixed, sliding or gcra",
            |settings, value| put(&mut settings.policy, Policy::of(value.as_bytes()));
        "key", "ip", "what identifies a client", "ip, header:NAME and server:NAME, comma separated",
            |settings, value| put(&mut settings.key, parts(value));
        "trusted_proxies", "", "whose X-Forwarded-For is believed",
            "addresses, networks and unix, comma separated, or empty",
            |settings, value| put(&mut settings.trusted_proxies, Networks::parse(value, true));
        "ipv6_prefix", "64", "so many bits of an IPv6 address are one client", "1 to 128",
            |settings, value| put(&mut settings.ipv6_prefix, parse::integer(value, 1..=128).map(|n| n as u8));
        "exclude", "", "clients without a limit", "addresses and networks, comma separated, or empty",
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

    #[test]
    fn a_bad_value_changes_nothing() {
        let bad = [
            ("limit", "-1"),
            ("window", "0"),
            ("window", "0.0001"),
            ("policy", "leaky"),
            ("key", ""),
            ("key", "ip,,ip"),
            ("key", "header:"),
            ("key", "cookie:a"),
            ("trusted_proxies", "example.org"),
            ("ipv6_prefix", "0"),
            ("exclude", "unix"),
            ("status", "200"),
            ("mode", "on"),
            ("degraded", "yes"),
            ("headers", "2"),
            ("count_preflights", "2"),
        ];
        for (name, value) in bad {
            let entry = all().iter().find(|entry| entry.name == format!("ephpm_ratelimit.{name}")).expect(name);
            let mut settings = RequestLimitSettings::default();
            assert!(
                (entry.apply)(&mut settings, value).is_none() && settings == RequestLimitSettings::default(),
                "{name}={value}"
            );
            assert!(entry.complaint(value).contains(entry.allowed));
        }
        assert!(all().iter().all(|entry| bad.iter().any(|(name, _)| entry.name.ends_with(name))));
    }

    #[test]
    fn seconds_may_have_decimals() {
        for (text, ms) in [("60", 60_000), ("0.2", 200), ("1.25", 1_250), ("0.001", 1), ("315576000", WINDOW_MS_MAX)] {
            assert_eq!(seconds(text), Some(ms), "{text}");
        }
    }
}
