//! Parses php.ini values. Every parser returns `None` for an invalid value.
//!
//! Every word goes through [`word`] and every list through [`items`], so that all entries follow one rule.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use super::{HostPort, LogTarget, SnapshotPath, SocketName};
use crate::record::{LIMIT_PREFIX, NAMESPACE_LEN_MAX};

/// Longest node or cluster id in bytes.
pub const ID_LEN_MAX: usize = 64;

/// Longest host name in bytes (RFC 1035).
const HOST_LEN_MAX: usize = 253;

/// Longest path of a Unix socket in bytes, its terminating NUL not counted.
const SOCKET_PATH_LEN_MAX: usize = 107;

/// Straight quotes, and those that come with text from a web page.
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

fn is_padding(c: char) -> bool {
    c.is_whitespace() || QUOTES.contains(&c)
}

/// The value without the blanks and quotes around it.
pub fn unpadded(value: &str) -> &str {
    value.trim_matches(is_padding)
}

/// A word in lower case, without the blanks and quotes around it. Those alone are not the empty word, which is `off`.
pub fn word(value: &str) -> String {
    Some(unpadded(value)).filter(|word| !word.is_empty()).unwrap_or(value).to_ascii_lowercase()
}

/// The items of a list. Commas, semicolons, blanks, line breaks, backslashes and quotes separate them.
pub fn items(value: &str) -> impl Iterator<Item = &str> {
    value.split(|c| is_padding(c) || [',', ';', '\\'].contains(&c)).filter(|item| !item.is_empty())
}

/// Removes the blanks around colons, which [`items`] would take for the end of an item.
pub fn tighten_colons(value: &str) -> String {
    value.split(':').map(str::trim).collect::<Vec<_>>().join(":")
}

/// A boolean. PHP's ini parser turns unquoted on, yes and true into `1`, and off, no, false and none into "".
pub fn switch(value: &str) -> Option<bool> {
    match word(value).as_str() {
        "1" | "on" | "yes" | "true" => Some(true),
        "" | "0" | "off" | "no" | "false" | "none" => Some(false),
        _ => None,
    }
}

/// A whole number within `range`.
pub fn integer<T: FromStr + PartialOrd>(value: &str, range: RangeInclusive<T>) -> Option<T> {
    let is_digits = value.bytes().all(|byte| byte.is_ascii_digit());
    value.parse().ok().filter(|number| is_digits && range.contains(number))
}

/// A value that may be left out. `Some(None)`: it is empty.
pub fn optional<T>(value: &str, parser: fn(&str) -> Option<T>) -> Option<Option<T>> {
    if value.is_empty() { Some(None) } else { parser(value).map(Some) }
}

/// An id: 1 to [`ID_LEN_MAX`] printable ASCII bytes without spaces.
pub fn id(value: &str) -> Option<String> {
    let fits = (1..=ID_LEN_MAX).contains(&value.len());
    (fits && value.bytes().all(|byte| byte.is_ascii_graphic())).then(|| value.to_owned())
}

/// An [`id`], or the empty text.
pub fn id_or_empty(value: &str) -> Option<String> {
    optional(value, id).map(Option::unwrap_or_default)
}

/// A number of members, or `auto`.
pub fn copy_all_max(value: &str) -> Option<u32> {
    if word(value) == "auto" { Some(super::COPY_ALL_AUTO) } else { integer(value, 1..=256) }
}

/// A namespace of scripts: up to 64 bytes.
pub fn namespace(value: &str) -> Option<String> {
    (value.len() < NAMESPACE_LEN_MAX && value.as_bytes().first() != Some(&LIMIT_PREFIX)).then(|| value.to_owned())
}

/// `host:port`: a name, an IPv4 address, or an IPv6 address in brackets. Without a port it is 0. `*`, or no host before a
/// port, is the wildcard. Capitals, quotes, blanks around the colon and `tcp://` do not matter.
pub fn host_port(value: &str) -> Option<HostPort> {
    let value = word(value);
    let value = ["tcp://", "udp://"].iter().find_map(|scheme| value.strip_prefix(scheme)).unwrap_or(&value);
    // The end of `fd00::1:7400` may be a port.
    let has_port =
        |(host, port): (&str, &str)| host.parse::<Ipv6Addr>().is_ok() && integer(port, 1024..=65535).is_some();
    if let Ok(address) = value.parse::<Ipv6Addr>()
        && !value.rsplit_once(':').is_some_and(has_port)
    {
        return Some(HostPort { host: address.to_string(), port: 0 });
    }
    let (host, port) = match value.rsplit_once(':').filter(|_| !value.ends_with(']')) {
        Some((host, port)) => {
            (Some(host.trim()).filter(|host| !host.is_empty()).unwrap_or("*"), integer(port.trim(), 1..=65535)?)
        }
        None => integer(value, 1024..=65535).map_or((value, 0), |port| ("*", port)),
    };
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(),
        None if host == "*" => "0.0.0.0".to_owned(),
        None if is_host_name(host) => host.to_owned(),
        None => return None,
    };
    Some(HostPort { host, port })
}

/// A list of [`dialable`] addresses.
pub fn seeds(value: &str) -> Option<Vec<HostPort>> {
    items(&tighten_colons(value)).map(dialable).collect()
}

/// As [`host_port`], but not a wildcard address: something that can be dialled.
pub fn dialable(value: &str) -> Option<HostPort> {
    host_port(value).filter(|parsed| !parsed.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()))
}

fn is_host_name(host: &str) -> bool {
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return host.parse::<Ipv4Addr>().is_ok();
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    host.len() <= HOST_LEN_MAX && host.strip_suffix('.').unwrap_or(host).split('.').all(is_label)
}

/// `auto`, `off` (which PHP's ini parser turns into ""), `@name` or an absolute path of at most 107 bytes.
pub fn socket(value: &str) -> Option<SocketName> {
    match word(value).as_str() {
        "auto" => Some(SocketName::Auto),
        "off" | "" => Some(SocketName::Off),
        _ if value.starts_with('@') => {
            (2..=SOCKET_PATH_LEN_MAX).contains(&value.len()).then(|| SocketName::Abstract(value[1..].to_owned()))
        }
        _ => absolute(value).filter(|_| value.len() <= SOCKET_PATH_LEN_MAX).map(SocketName::Path),
    }
}

/// `auto`, a [`switch`], or the absolute path of a file.
pub fn snapshot(value: &str) -> Option<SnapshotPath> {
    match switch(value) {
        Some(false) => Some(SnapshotPath::Off),
        None if word(value) != "auto" => {
            absolute(value).filter(|path| path.file_name().is_some() && !value.ends_with('/')).map(SnapshotPath::Path)
        }
        _ => Some(SnapshotPath::Auto),
    }
}

/// `stderr`, `syslog` or an absolute path.
pub fn log(value: &str) -> Option<LogTarget> {
    match word(value).as_str() {
        "stderr" => Some(LogTarget::Stderr),
        "syslog" => Some(LogTarget::Syslog),
        _ => absolute(value).map(LogTarget::File),
    }
}

/// `error`, `warn`, `info`, `debug` or `trace`.
pub fn log_level(value: &str) -> Option<tracing::Level> {
    let word = word(value);
    // The parser of `Level` also takes the numbers 1 to 5.
    word.parse().ok().filter(|_| word.starts_with(char::is_alphabetic))
}

/// An absolute path.
pub fn absolute(value: &str) -> Option<PathBuf> {
    value.starts_with('/').then(|| PathBuf::from(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Role, Runtime};

    #[test]
    fn integers_are_digits_only() {
        assert_eq!(integer("50", 1..=60_000), Some(50));
        for text in ["", "0", "60001", "+5", "-5", " 5", "5 ", "5.0", "5ms", "1e3", "abc"] {
            assert_eq!(integer(text, 1..=60_000), None, "{text:?}");
        }
    }

    #[test]
    fn hosts_are_names_or_addresses_with_a_port() {
        for (text, host, port) in [
            ("127.0.0.1:7946", "127.0.0.1", 7946),
            ("[::1]:1", "::1", 1),
            ("[::]:65535", "::", 65535),
            ("web-1.example.org:80", "web-1.example.org", 80),
            ("kv_seed:9", "kv_seed", 9),
            ("7946", "0.0.0.0", 7946),
            (":7946", "0.0.0.0", 7946),
            ("Host", "host", 0),
            ("[::1]", "::1", 0),
        ] {
            assert_eq!(host_port(text), Some(HostPort { host: host.into(), port }), "{text}");
        }
        for text in [
            "",
            "80",
            "host:",
            "host:0",
            "host:65536",
            "host:+1",
            "::1:7946",
            "[::1:7946",
            "[127.0.0.1]:1",
            "1.2.3:1",
            "1.2.3.256:1",
            "ho st:1",
            "a..b:1",
            "-a:1",
            "http://a:1",
        ] {
            assert_eq!(host_port(text), None, "{text:?}");
        }
        assert!(host_port(&format!("{}:1", "a.".repeat(130))).is_none());
    }

    #[test]
    fn a_wildcard_cannot_be_dialled() {
        assert!(host_port("0.0.0.0:1").is_some() && dialable("0.0.0.0:1").is_none());
        assert!(dialable("[::]:1").is_none());
        assert_eq!(seeds(" a:1, b:2,,").map(|list| list.len()), Some(2));
        assert_eq!(seeds(""), Some(vec![]));
        assert_eq!(seeds("a:1,b:"), None, "one bad seed spoils the list");
    }

    #[test]
    fn words_and_paths() {
        assert_eq!(switch("On"), Some(true));
        assert_eq!(switch(""), Some(false));
        assert_eq!(switch("2"), None);
        assert_eq!(socket(""), Some(SocketName::Off));
        assert_eq!(socket("/run/kv.sock"), Some(SocketName::Path("/run/kv.sock".into())));
        assert_eq!(socket("kv.sock"), None);
        assert_eq!(socket(&format!("/{}", "x".repeat(107))), None);
        assert_eq!(log("syslog"), Some(LogTarget::Syslog));
        assert_eq!(log(""), None);
        assert_eq!(log_level("warn"), Some(tracing::Level::WARN));
        assert_eq!(["WARNING", "2", "+2", ""].map(log_level), [None; 4]);
        assert_eq!(Role::of("owner"), None);
        assert_eq!(Runtime::of("fiber"), None);
        assert_eq!(id(&"n".repeat(64)).map(|id| id.len()), Some(64));
        for text in ["", "two words", "tab\t", "ü", &"n".repeat(65)] {
            assert_eq!(id(text), None, "{text:?}");
        }
        assert_eq!(namespace(&"n".repeat(65)), None);
        assert_eq!(optional("secret.txt", absolute), None);
    }
}
