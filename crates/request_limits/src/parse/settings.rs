//! The settings of `ephpm_ratelimit.` in php.ini.

use std::collections::BTreeMap;

use kv_store::config::parse;
use kv_store::config::settings::{Cause, Parsed, Setting};
use kv_store::ratelimit::Policy;
use kv_store::{named_enum, settings};

use super::address::Networks;
use super::calendar::Calendar;
use super::forwarded::X_FORWARDED_FOR;
use super::location::{Section, Sections};
use super::rate::{self, Rate, Window};
use super::status_ranges::Statuses;
use super::typed::{self, Mode, Typed, quoted};

const PREFIX: &str = "ephpm_ratelimit.";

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

named_enum! {
    /// How to treat a request if its key's owner is unreachable.
    pub enum Degraded {
        /// The host decides alone.
        Local = "local",
        /// All are allowed.
        Open = "open",
        /// All are refused.
        Closed = "closed",
    }
    /// The word that users type.
    pub fn name;
}

/// The values of the `ephpm_ratelimit.` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimitSettings {
    /// Requests in a window; 0: no limit.
    pub limit: u64,
    /// Its window.
    pub window: Window,
    /// Further limits with their windows.
    pub(crate) rules: Vec<Section>,
    /// The time zone of days and months.
    pub(crate) calendar: Calendar,
    /// The answers that `limit` and `rules` count.
    pub count_status: Statuses,
    /// Requests in flight; 0: no limit.
    pub concurrency: u64,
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
    /// The mode of blocks, and of the limits without their own.
    pub mode: Mode,
    /// The behaviour while the owner is unreachable.
    pub degraded: Degraded,
    /// Whether allowed requests get the `RateLimit` fields.
    pub headers: bool,
    /// Whether CORS preflights are limited like other requests.
    pub count_preflights: bool,
    /// What is wrong with each entry that is unclear, by its name without the prefix.
    pub faults: BTreeMap<&'static str, String>,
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
            mode: Mode::Enforce,
            calendar: Calendar::UTC,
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
        let entry = &setting.name[PREFIX.len()..];
        self.faults.remove(entry);
        (setting.apply)(self, value).map_err(|cause| {
            let with_cause = |cause| format!("{}: {} is not allowed ({cause})", setting.name, quoted(value));
            let fault = cause.map_or_else(|| setting.fault(value), with_cause);
            self.faults.insert(entry, fault.clone());
            fault
        })
    }

    /// Takes an entry whose name no setting has. If it looks like a slip for one of the `unset` ones, that is unclear.
    pub fn set_unknown<'a>(&mut self, name: &str, value: &str, unset: impl Iterator<Item = &'a Setting<Self>>) {
        for setting in unset {
            let entry = &setting.name[PREFIX.len()..];
            let edits = strsim::osa_distance(&name.to_ascii_lowercase(), setting.name);
            if edits <= (entry.len() / 4).max(1) && setting.allows(value) {
                self.faults
                    .insert(entry, format!("{} is not a setting, but {} is", name.escape_default(), setting.name));
            }
        }
    }

    /// Whether the pool has any limit.
    pub fn has_limit(&self) -> bool {
        self.limit != 0 || !self.rules.is_empty() || self.concurrency != 0 || self.worker_time.is_some()
    }

    /// The entries that say which address a client has, and whether that is limited.
    pub(crate) fn entries_of_address(&self) -> &'static [&'static str] {
        let all = &["address_header", "trusted_proxies", "exclude"];
        &all[usize::from(self.trusted_proxies == Networks::default())..]
    }

    /// The fault for which no block applies.
    pub fn fault_of_blocks(&self) -> Option<&String> {
        self.entries_of_address().iter().chain(&["mode"]).find_map(|entry| self.faults.get(entry))
    }
}

/// Whether no limit depends on the entry with this name, so that its default stands in for an unclear value.
pub fn has_safe_default(name: &str) -> bool {
    matches!(name.trim_start_matches(PREFIX), "status" | "degraded" | "headers" | "count_preflights")
}

/// Whether the entry with this name needs the text from which PHP has computed `parsed`, such as `On` or `401|403`.
pub fn needs_typed(name: &str, parsed: &str) -> bool {
    match name.trim_start_matches(PREFIX) {
        "headers" | "count_preflights" => false,
        // For the other entries, `off` and an empty value are the same.
        "limit" | "mode" => true,
        _ => !parsed.is_empty(),
    }
}

fn limit(text: &str) -> Typed<u64> {
    if text.contains('/') {
        return Err("a limit with its window belongs into ephpm_ratelimit.rules".into());
    }
    typed::requests(text)
}

/// The text of `ephpm_ratelimit.rules`.
struct Rules<'a>(&'a str);

impl Parsed<Vec<Section>> for Rules<'_> {
    /// Stores the clear rules, also if others are unclear.
    fn store(self, clear: &mut Vec<Section>) -> Result<(), Cause> {
        let Self(text) = self;
        let Sections { all, faults } = if typed::is_off(text) { Sections::default() } else { Sections::parse(text) };
        *clear = all.iter().filter(|it| !it.is_unclear && it.rules.iter().any(Option::is_some)).cloned().collect();
        let cause = match faults.into_iter().next() {
            Some((item, cause)) if item == quoted(text) => cause,
            Some((item, cause)) => format!("{item}: {cause}"),
            None if all.iter().any(Section::has_other_limit) => {
                "concurrency, worker_time and bans have their own entries".into()
            }
            None if all.iter().any(|it| it.rules.is_empty() && *it != Section::default()) => {
                "an option has no rule".into()
            }
            None => return Ok(()),
        };
        Err(Some(cause))
    }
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

/// The table, in the order of the documentation.
pub fn all() -> &'static [Setting<RequestLimitSettings>] {
    static ALL: [Setting<RequestLimitSettings>; 21] = settings! { "ephpm_ratelimit.", value:
        "limit", "0", "requests that a client may make in a window; 0 for no limit", "0 to 4294967295, or off",
            limit = limit(value);
        "window", "60", "length of the window; `day` and `month` follow the calendar", "1ms to 10y, such as 60, 5m or hour; day or month",
            window = Window::parse(value);
        "policy", "fixed", "how requests are counted", "fixed, sliding, gcra or allowance",
            policy = Policy::of(parse::word(value));
        "key", "ip", "what identifies a client", "a list of ip, header:NAME and server:NAME",
            key = parts(value);
        "trusted_proxies", "", "proxies that may name the client",
            "a list of addresses, networks and unix, or empty",
            trusted_proxies = Networks::parse(value, true);
        "address_header", "X-Forwarded-For", "header in which a trusted proxy names the client",
            "the name of one header, such as X-Real-IP, CF-Connecting-IP or Forwarded",
            address_header = header(value);
        "ipv6_prefix", "64", "so many bits of an IPv6 address are one client", "1 to 128",
            ipv6_prefix = parse::integer(value, 1..=128);
        "exclude", "", "clients without a limit", "a list of addresses and networks, or empty",
            exclude = Networks::parse(value, false);
        "status", "429", "HTTP status of what is over the limit", "400 to 599",
            status = parse::integer(value, 400..=599);
        "mode", "enforce", "whether what is over the limit is refused, or only counted as such", "enforce, observe or off",
            mode = Mode::of(parse::word(value));
        "degraded", "local", "without the key's owner: this host decides alone, allows all, or allows nothing",
            "local, open or closed",
            degraded = Degraded::of(parse::word(value));
        "headers", "1", "whether allowed requests get the RateLimit headers", "1 or 0",
            headers = parse::switch(value);
        "count_preflights", "0", "whether browsers' CORS preflights count and can be refused", "1 or 0",
            count_preflights = parse::switch(value);
        "rules", "", "further limits that hold at the same time",
            "up to 8 rules, such as 10/s or 5000/day, with their options; or off",
            rules = Rules(value);
        "timezone", "UTC", "where days and months end at midnight", "a zone of tzdata, such as Europe/Berlin",
            calendar = Calendar::parse(value);
        "count_status", "", "the answers that `limit` and `rules` count; empty for all",
            "a list of up to 8 statuses, such as 401, 4xx or 500-504, or empty",
            count_status = Statuses::parse(value);
        "concurrency", "0", "requests that a client may have in flight; 0 for no limit", "0 to 1000",
            concurrency = typed::places(value);
        "concurrency_ttl", "300", "time after which a request no longer counts as in flight", "1ms to 10y, such as 300 or 5m",
            concurrency_ttl_ms = typed::time(value);
        "worker_time", "", "time that a client's requests may take in a window",
            "TIME/WINDOW with up to 2000000 seconds, such as 30s/minute, or off",
            worker_time = rate::worker_time(value);
        "ban", "", "length of a client's first ban, its second and so on; empty for no automatic bans",
            "a list of up to 8 times from 1ms to 10y, such as 60 or 1h, or off",
            ban = typed::ban(value);
        "ban_after", "10/60", "so many refusals in this time begin a ban", "REFUSALS/TIME, such as 10/minute",
            ban_after = rate::ban_after(value);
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
    fn without_a_limit_only_an_unclear_limit_matters() {
        for (name, faults) in [(".mode", 0), (".limit", 1)] {
            let mut settings = RequestLimitSettings::default();
            settings.set(all().iter().find(|entry| entry.name.ends_with(name)).expect(name), "?").unwrap_err();
            assert_eq!(settings.plan("pool", "").faults.len(), faults);
        }
    }

    #[test]
    fn seconds_may_have_decimals() {
        for (text, ms) in [("60", 60_000), ("0.2", 200), ("1.25", 1_250), ("0.001", 1), ("315576000", 315_576_000_000)]
        {
            assert_eq!(typed::time(text), Ok(ms), "{text}");
        }
    }
}
