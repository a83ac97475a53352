//! The table of all settings: name, default, meaning, allowed values, and how a value gets into a [`Config`].

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::address::{self, Network};
use super::measure::Measure::{self, Bytes, Ms, Seconds};
use super::secret::{self, Keyring, SECRETS_MAX};
use super::{Config, HostPort, Role, Runtime, parse, secret_file};

/// The name of the entry that starts a cluster.
pub const BIND: &str = "ephpm_kv.bind";
/// The name of the entry with the seeds.
pub const JOIN: &str = "ephpm_kv.join";
/// The name of the entry with the secrets.
pub const SECRET: &str = "ephpm_kv.secret";
const SECRET_FILE: &str = "ephpm_kv.secret_file";
/// The highest `ephpm_kv.value_max`.
pub const LARGEST_VALUE: u32 = 16 << 20;
/// The port of a `bind` without one.
const DEFAULT_PORT: u16 = 7400;
/// Most characters of a value that a message shows.
const SHOWN_MAX: usize = 80;

/// Why a value is invalid. `None`: the description of the allowed values says it.
pub type Cause = Option<String>;

/// A user's text for a message, without control characters.
fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).flat_map(char::escape_default).collect()
}

/// A user's text for a message: shortened, escaped, and in quotes.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", shown(text))
}

/// One entry of php.ini, whose value goes into a `D`.
pub struct Setting<D: 'static = Draft> {
    /// The full name, prefix included.
    pub name: &'static str,
    /// The default, as it would be written in php.ini.
    pub default: &'static str,
    /// Its purpose, in one sentence without a full stop.
    pub meaning: &'static str,
    /// Describes the allowed values, for the warning about an invalid one.
    pub allowed: &'static str,
    /// What it counts, if it is a size or a duration of `ephpm_kv.`.
    pub measure: Option<Measure>,
    /// Parses and stores a value.
    pub apply: fn(&mut D, &str) -> Result<(), Cause>,
}

impl<D: Default> Setting<D> {
    /// Whether its value is never shown, neither by phpinfo nor in a warning.
    pub fn is_hidden(&self) -> bool {
        [SECRET, SECRET_FILE].contains(&self.name)
    }

    /// Whether `value` is allowed.
    pub fn allows(&self, value: &str) -> bool {
        (self.apply)(&mut D::default(), value).is_ok()
    }

    /// Says that `value` is invalid. It names the entry, the value unless it is hidden, and the allowed values.
    pub fn fault(&self, value: &str) -> String {
        let Self { name, allowed, .. } = self;
        if self.is_hidden() {
            return format!("{name}: the value is not allowed ({allowed})");
        }
        // In a long list, the invalid item may lie beyond the part that is shown.
        let item = parse::items(value).find(|item| !self.allows(item)).filter(|_| value.len() > SHOWN_MAX);
        format!("{name}: {} is not allowed ({allowed})", quoted(item.unwrap_or(value)))
    }
}

impl Setting {
    /// Whether its default would leave a host by itself. An invalid value then stops the cluster from starting.
    pub fn defines_cluster(&self) -> bool {
        [BIND, JOIN].contains(&self.name)
    }

    /// The warning if PHP has turned `typed` into a value with another meaning. An empty one is what `none` means.
    pub fn misreading(&self, typed: &str, parsed: &str) -> Option<String> {
        let meaning = |value| {
            let mut draft = Draft::default();
            (self.apply)(&mut draft, value).ok().map(|()| draft)
        };
        let is_misread = !self.is_hidden() && !parsed.is_empty() && meaning(typed) != meaning(parsed);
        is_misread.then(|| format!("{}: without quotes, PHP reads {} as {parsed}", self.name, shown(typed)))
    }

    /// The warning about an invalid value: its [`fault`](Self::fault), the cause, and what happens instead.
    fn complaint(&self, value: &str, cause: Cause) -> String {
        let fault = self.fault(value) + &cause.map_or(String::new(), |cause| format!(": {cause}"));
        match self.default {
            _ if self.is_hidden() => format!("{fault}; no cluster is started"),
            "" => format!("{fault}; the default is used: none"),
            default => format!("{fault}; the default is used: \"{default}\""),
        }
    }
}

/// The result of [`read`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The settings.
    pub config: Config,
    /// The keys of the secrets.
    pub keyring: Keyring,
    /// One warning for each invalid value, except for `bind` and `join`: see [`Config::refusal`].
    pub complaints: Vec<String>,
    /// Names the entry with a secret that is easy to guess, and says why.
    pub weak_secret: Option<String>,
}

/// The settings while they are being read. Addresses are unresolved, and secrets are kept outside the [`Config`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Draft {
    config: Config,
    bind: Option<HostPort>,
    advertise: Option<HostPort>,
    /// `None`: it is not set.
    timeout_ms: Option<u64>,
    secrets: Secrets,
    secret_file: Option<PathBuf>,
}

/// [`Reading::keyring`] and [`Reading::weak_secret`].
type Secrets = (Keyring, Option<String>);

/// Reads comma-separated secrets. `source` names their entry in a warning. `None`: they are invalid.
fn secrets_in(text: &str, source: &str) -> Option<Secrets> {
    Some((secret::keys(text)?, secret::weakness(text).map(|why| format!("{source}: {why}"))))
}

/// The secrets that are `written` in php.ini, or those of the `file`. The error says why the cluster must not start.
fn choose_secrets(written: Secrets, file: Option<PathBuf>) -> Result<Secrets, String> {
    let Some(path) = file else { return Ok(written) };
    if !written.0.is_empty() {
        return Err("ephpm_kv.secret and ephpm_kv.secret_file are both set: which is it?".into());
    }
    let source = format!("{SECRET_FILE} {}", path.display());
    let text = secret_file::read(&path).map_err(|why| format!("{source}: {why}"))?;
    secrets_in(&text, &source).ok_or_else(|| format!("{source}: holds an empty secret, or more than {SECRETS_MAX}"))
}

/// Builds a table of settings with a common name prefix.
///
/// A row has name, default, meaning, allowed values and `FIELD = PARSED`. `PARSED` reads the text in the variable that
/// follows the prefix, and its result implements the trait `Parsed`.
#[macro_export]
macro_rules! settings {
    (
        $prefix:literal, $value:ident:
        $(
            $name:literal $(in $measure:ident)?, $default:literal, $meaning:literal, $allowed:literal,
            $($field:ident).+ = $parsed:expr;
        )*
    ) => {
        [$($crate::config::settings::Setting {
            name: concat!($prefix, $name),
            default: $default,
            meaning: $meaning,
            allowed: $allowed,
            measure: [$(Some($measure),)? None][0],
            apply: |draft, $value| $crate::config::settings::Parsed::store($parsed, &mut draft.$($field).+),
        }),*]
    };
}

/// The result of a parser, for a field of type `T`.
pub trait Parsed<T> {
    /// Puts the value into `field`. Error: it is invalid. An `Option` or a `Result` then leaves the field as it is.
    fn store(self, field: &mut T) -> Result<(), Cause>;
}

impl<T, E: Into<Cause>> Parsed<T> for Result<T, E> {
    fn store(self, field: &mut T) -> Result<(), Cause> {
        *field = self.map_err(E::into)?;
        Ok(())
    }
}

impl<T> Parsed<T> for Option<T> {
    fn store(self, field: &mut T) -> Result<(), Cause> {
        self.ok_or(Cause::None).store(field)
    }
}

fn failover_after(value: &str) -> Result<u64, Cause> {
    let seconds = Seconds.within(value, 0..=86_400)?;
    if (1..5).contains(&seconds) { Err(None) } else { Ok(seconds) }
}

static ALL: [Setting; 35] = settings! { "ephpm_kv.", value:
    "enabled", "1", "whether the extension does anything", "1 or 0",
        config.enabled = parse::switch(value);
    "memory" in Bytes, "64M", "size of the host segment", "4M to 64G",
        config.memory = Bytes.within(value, 4 << 20..=64 << 30);
    "bind", "", "address of the node, UDP and TCP; without a port, 7400; empty for no cluster", "host:port or empty",
        bind = parse::optional(value, parse::host_port);
    "advertise", "", "address that peers dial; empty for the one of bind", "host:port without wildcard, or empty",
        advertise = parse::optional(value, parse::dialable);
    "join", "", "list of seed nodes; without a port, that of bind", "host:port,host:port... or empty",
        config.join = parse::seeds(value);
    "join_wait_ms" in Ms, "2000", "how long the first calls wait for the cluster, in milliseconds from the node's start", "0 to 60000",
        config.join_wait_ms = Ms.within(value, 0..=60_000);
    "two_host_failover", "0", "whether each of two hosts takes over when the other is silent, also over a cut link", "1 or 0",
        config.two_host_failover = parse::switch(value);
    "failover_after" in Seconds, "0", "seconds after which the survivors go on without a majority, also over a cut link; 0: never", "0, or 5 to 86400",
        config.failover_after_s = failover_after(value);
    "node_id", "", "stable identity of this host; empty for host name and port",
        "1 to 64 printable ASCII characters without spaces, or empty",
        config.node_id = parse::id_or_empty(value);
    "zone", "", "what this host fails together with: a zone, a rack or a machine",
        "1 to 64 printable ASCII characters without spaces, or empty",
        config.zone = parse::id_or_empty(value);
    "cluster_id", "ephpm", "nodes of other clusters are ignored", "1 to 64 printable ASCII characters without spaces",
        config.cluster_id = parse::id(value);
    "insecure", "0", "allows a cluster beyond loopback without a secret", "1 or 0",
        config.insecure = parse::switch(value);
    "role", "auto", "whether this node owns keys", "auto, member or client",
        config.role = Role::of(parse::word(value));
    "runtime", "auto", "where the node runs", "auto, thread or process",
        config.runtime = Runtime::of(parse::word(value));
    "timeout_ms" in Ms, "50", "deadline of one remote operation in milliseconds; unless it is set, it grows with the measured delays, up to 1000", "1 to 60000",
        timeout_ms = Ms.within(value, 1..=60_000).map(Some);
    "conditional_timeout_ms" in Ms, "1000", "deadline of a lock or a conditional write in milliseconds, so that a slow owner does not refuse a free lock; never shorter than `timeout_ms`", "1 to 60000",
        config.conditional_timeout_ms = Ms.within(value, 1..=60_000);
    "gossip_interval_ms" in Ms, "100", "time between two gossip rounds in milliseconds", "20 to 10000",
        config.gossip_interval_ms = Ms.within(value, 20..=10_000);
    "replicate_ms" in Ms, "10", "time between two batches of changes to a peer in milliseconds; `ephpm_kv_incr_async()` sends as often", "1 to 1000",
        config.replicate_ms = Ms.within(value, 1..=1000);
    "replicas", "2", "copies of large values", "0 to 16",
        config.replicas = parse::integer(value, 0..=16);
    "copy_all_max", "auto", "up to this many members every one holds every small entry; `auto` is any number", "auto, or 1 to 256",
        config.copy_all_max = parse::copy_all_max(value);
    "small_value_max" in Bytes, "512", "longest value that counts as small, in bytes", "32 to 64K",
        config.small_value_max = Bytes.within(value, 32..=65_536);
    "value_max" in Bytes, "1M", "longest value, in bytes", "1K to 16M",
        config.value_max = Bytes.within(value, 1 << 10..=LARGEST_VALUE);
    "sweep_interval" in Seconds, "10", "time in which all expired entries are found, in seconds", "1 to 3600",
        config.sweep_interval_s = Seconds.within(value, 1..=3600);
    "socket", "auto", "where the processes of this host meet", "auto, off, @name or an absolute path of at most 107 bytes",
        config.socket = parse::socket(value);
    "snapshot", "auto", "file that keeps the keys over a stop", "auto, off or the absolute path of a file",
        config.snapshot = parse::snapshot(value);
    "snapshot_interval" in Seconds, "60", "time between two snapshots, in seconds; 0 for one at the stop only", "0 to 86400",
        config.snapshot_interval_s = Seconds.within(value, 0..=86_400);
    "leave_timeout_ms" in Ms, "2000", "how long a stop waits for an orderly leave, in milliseconds", "0 to 60000",
        config.leave_timeout_ms = Ms.within(value, 0..=60_000);
    "namespace", "", "prefix of all keys", "at most 64 bytes",
        config.namespace = parse::namespace(value);
    "session_lock_ttl" in Seconds, "30", "how long a request has a session for itself at the most, in seconds; 0 for no lock", "0 to 86400",
        config.session_lock_ttl_s = Seconds.within(value, 0..=86_400);
    "session_lock_wait" in Seconds, "10", "how long a request waits for a session that another has open, in seconds", "0 to 3600",
        config.session_lock_wait_s = Seconds.within(value, 0..=3_600);
    "session_read_renews", "1", "whether a request with `read_and_close` keeps its session alive", "1 or 0",
        config.session_read_renews = parse::switch(value);
    "log", "stderr", "where the node logs", "stderr, syslog or an absolute path",
        config.log = parse::log(value);
    "log_level", "warn", "least severe message that is logged", "error, warn, info, debug or trace",
        config.log_level = parse::log_level(value);
    "secret", "", "shared secret of the cluster; several, comma separated, for rotation",
        "1 to 4 secrets in UTF-8, separated by commas",
        secrets = secrets_in(value, SECRET);
    "secret_file", "", "file that holds the secret, or several; at most 16 KiB, with comments on lines that begin with `#`",
        "an absolute path",
        secret_file = parse::optional(value, parse::absolute);
};

const _: () = assert!(SECRETS_MAX == 4, "as the table says");

/// All settings, in the order of the documentation.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    ALL.iter()
}

/// The setting with this full name.
pub fn named(name: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.name == name)
}

/// Builds the settings and the keys of the secrets. `get` returns the text of an entry by its full name, or `None` if
/// it is not set. The text of a secret is wiped after use.
///
/// An invalid value counts as not set, but an invalid secret, `bind` or `join` stops the cluster from starting.
/// `network` resolves addresses. If the cluster must not start, [`Config::refusal`] has the reason.
pub fn read(get: impl Fn(&str) -> Option<String>, network: &dyn Network) -> Reading {
    let mut draft = Draft::default();
    let mut mistake = None;
    let mut secret_mistake = None;
    let mut complaints = Vec::new();
    for setting in all() {
        let Some(value) = get(setting.name).map(Zeroizing::new) else { continue };
        // A parser that fails has left the default in place.
        let Err(cause) = (setting.apply)(&mut draft, &value) else { continue };
        if setting.defines_cluster() {
            mistake.get_or_insert(setting.fault(&value));
        } else {
            complaints.push(setting.complaint(&value, cause));
        }
        if setting.is_hidden() {
            secret_mistake.get_or_insert(setting.fault(&value));
        }
    }
    let Draft { mut config, mut bind, mut advertise, timeout_ms, secrets, secret_file } = draft;
    // A timeout that is set does not grow.
    if let Some(ms) = timeout_ms {
        config.timeout_ms = ms;
        config.timeout_max_ms = ms;
    }
    let port = bind.as_ref().map(|bind| bind.port).filter(|port| *port != 0).unwrap_or(DEFAULT_PORT);
    bind.iter_mut()
        .chain(&mut advertise)
        .chain(&mut config.join)
        .filter(|it| it.port == 0)
        .for_each(|it| it.port = port);
    // An invalid secret counts as a secret, so that a typo cannot start an unencrypted cluster.
    let secrets = secret_mistake.map_or_else(|| choose_secrets(secrets, secret_file), Err);
    config.secret = !secrets.as_ref().is_ok_and(|(keyring, _)| keyring.is_empty());
    // Without `bind` there is no cluster, so a mistake in `join` does no harm.
    if mistake.is_some() && get(BIND).is_some_and(|bind| !bind.is_empty()) {
        config.refusal = mistake;
    } else if let Some(bind) = bind {
        let planned = address::plan(&bind, advertise.as_ref(), &mut config, network);
        (config.bind, config.advertise) = planned.clone().ok().unzip();
        config.refusal = secrets.clone().err().or(planned.err());
    }
    let (keyring, weak_secret) = secrets.unwrap_or_default();
    Reading { config, keyring, complaints, weak_secret }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr};

    use super::*;

    struct Nowhere;

    impl Network for Nowhere {
        fn resolve(&self, target: &HostPort) -> std::io::Result<Vec<SocketAddr>> {
            match target.host.parse::<IpAddr>() {
                Ok(ip) => Ok(vec![SocketAddr::new(ip, target.port)]),
                Err(_) => Err(std::io::Error::other("no such host")),
            }
        }

        fn addresses(&self) -> Vec<IpAddr> {
            vec![]
        }
    }

    fn from(pairs: &[(&str, &str)]) -> Config {
        read(|name| pairs.iter().find(|(key, _)| name == *key).map(|(_, value)| (*value).to_owned()), &Nowhere).config
    }

    #[test]
    fn the_defaults_of_the_table_are_the_default_config() {
        let table = read(|name| all().find(|s| s.name == name).map(|s| s.default.to_owned()), &Nowhere);
        // A timeout that is set does not grow.
        let config = Config { timeout_max_ms: 50, ..Config::default() };
        assert_eq!(table, Reading { config, ..Reading::default() });
        assert_eq!(from(&[]), Config::default());
    }

    #[test]
    fn every_setting_is_named_once_and_allows_its_default() {
        let names: std::collections::HashSet<_> = all().map(|setting| setting.name).collect();
        assert_eq!(names.len(), all().count());
        for setting in all() {
            assert!(setting.name.starts_with("ephpm_kv.") && !setting.meaning.is_empty());
            assert!(setting.allows(setting.default), "{}", setting.name);
        }
    }

    #[test]
    fn the_fault_of_a_long_list_shows_the_invalid_item() {
        let join = all().find(|setting| setting.name == JOIN).unwrap();
        let fault = join.fault(&format!("{} 10.0.0.256", "10.0.0.1, ".repeat(20)));
        assert!(fault.starts_with("ephpm_kv.join: \"10.0.0.256\" is not allowed"), "{fault}");
    }

    #[test]
    fn a_bad_secret_is_not_shown_and_counts_as_one() {
        for (name, value) in [("secret", "hush,,hush"), ("secret_file", "hush"), ("secret_file", "/nowhere/hush")] {
            let config = from(&[("ephpm_kv.bind", "127.0.0.1:7"), (&format!("ephpm_kv.{name}"), value)]);
            let refusal = config.refusal.expect(value);
            assert!(config.secret && refusal.contains(&format!("ephpm_kv.{name}")), "{refusal}");
            assert!(config.bind.is_some(), "the host's node may be asked");
        }
        let both = [("ephpm_kv.bind", "127.0.0.1:7"), ("ephpm_kv.secret", "a"), ("ephpm_kv.secret_file", "/nowhere")];
        assert!(from(&both).refusal.unwrap().contains("both set"));
        assert!(!named(SECRET).unwrap().complaint("hush,,hush", None).contains("hush"));
    }

    #[test]
    fn with_a_secret_a_cluster_may_go_beyond_loopback() {
        let config = from(&[("ephpm_kv.bind", "192.0.2.1:7"), ("ephpm_kv.secret", "a")]);
        assert!(config.secret && config.refusal.is_none() && config.bind.is_some());
        assert!(from(&[("ephpm_kv.bind", "192.0.2.1:7")]).refusal.unwrap().contains("ephpm_kv.secret"));
    }

    #[test]
    fn a_cluster_on_loopback_needs_no_more_than_an_address() {
        let config = from(&[("ephpm_kv.bind", "[::1]:7946"), ("ephpm_kv.join", "a:1, 10.0.0.1:2")]);
        assert_eq!(config.bind, Some("[::1]:7946".parse().unwrap()));
        assert_eq!(config.advertise, config.bind);
        assert_eq!(config.join.len(), 2);
        assert_eq!(config.refusal, None);
    }
}
