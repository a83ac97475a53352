//! Chooses the rate limit and key for an HTTP request. The module is pure: it reads request variables through a
//! callback.
//!
//! [`settings`] has the `ephpm_ratelimit.` entries of php.ini, [`location`] parses the web server's per-location limit,
//! [`client`] identifies the client, [`proxy_watch`] notices when that fails, and [`fields`] formats the response headers.
//! [`plan`] lists the limits of one location. [`group`] and [`catalog`] give them an identity that outlives their numbers,
//! and [`change`] has what operators set at run time. [`blocks`] names the bans by hand that would refuse a request.

mod address;
pub mod blocks;
mod calendar;
pub mod catalog;
pub mod change;
pub mod client;
pub mod fields;
mod forwarded;
pub mod group;
pub mod limit;
pub mod lineage;
pub mod location;
pub mod plan;
pub mod proxy_watch;
pub mod rate;
pub mod secret;
pub mod settings;
pub mod statuses;
pub mod typed;

use client::{Client, Peer, Source};
use ipnet::IpNet;
use settings::{Part, RequestLimitSettings};
use sha2::{Digest, Sha256};

/// Looks up a name in a request's `$_SERVER`. An empty value is `None`.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;

/// A longer client identity is hashed. This bounds the key size, since a client can send a new long value each time.
pub const CLIENT_MAX: usize = 64;

/// Precedes a variable's value that looks like an address, to keep it apart from the client with that address.
/// [`escape`] cannot produce it. Other values have no mark, because users have stored counts under those keys.
const VALUE_MARK: &[u8] = b"%=";

impl RequestLimitSettings {
    /// Whether the request is a CORS preflight that no limit counts.
    pub fn is_free_preflight(&self, given: Variables) -> bool {
        !self.count_preflights
            && given("HTTP_ACCESS_CONTROL_REQUEST_METHOD").is_some()
            && given("REQUEST_METHOD").is_some_and(|method| method == b"OPTIONS")
            && given("CONTENT_LENGTH").is_none_or(|len| len == b"0")
            && given("HTTP_TRANSFER_ENCODING").is_none()
    }

    /// The client as the keys of its limits name it.
    pub fn identity(&self, client: &Client, given: Variables) -> Vec<u8> {
        let network = || client.peer.network(self.ipv6_prefix).into_bytes();
        let values = self.key.iter().map(|part| match part {
            Part::Ip => network(),
            // Falls back to the address, so that clients without the variable do not share one limit.
            Part::Variable(name) => given(name).map_or_else(network, |value| self.value_in_key(name, &value)),
        });
        shortened(values.collect::<Vec<_>>().join(&b'|'))
    }

    /// Whether the client's address is a part of this request's key.
    pub fn counts_by_address(&self, given: Variables) -> bool {
        self.key.iter().any(|part| match part {
            Part::Ip => true,
            Part::Variable(name) => given(name).is_none(),
        })
    }

    /// The fault for which no limit applies to this client.
    pub fn fault_of_client(&self, client: &Client, given: Variables) -> Option<&String> {
        let is_ipv6 = matches!(client.peer, Peer::Address(address) if address.is_ipv6());
        self.faults.get("ipv6_prefix").filter(|_| is_ipv6 && self.counts_by_address(given))
    }

    /// Whether no limit and no ban applies to the client.
    pub fn is_excluded(&self, client: &Client, given: Variables) -> bool {
        let in_key = match (client.source, &self.key[..]) {
            (Source::Unknown, _) => return false,
            // A trusted proxy that sends no address header may name the client in the key's header. A client gains
            // nothing by forging that: such a proxy would pass on a forged address header too.
            (Source::Proxy, [Part::Variable(name)]) => given(name).and_then(|value| address_in(name, &value)),
            _ => None,
        };
        [in_key.as_ref(), Some(&client.peer)].into_iter().flatten().any(|peer| peer.is_in(&self.exclude))
    }

    fn value_in_key(&self, name: &str, value: &[u8]) -> Vec<u8> {
        let text = String::from_utf8_lossy(value);
        let looks_like_address = || text.parse::<IpNet>().is_ok() || Peer::parse(&text).is_some();
        match address_in(name, value) {
            Some(peer) => [VALUE_MARK, peer.network(self.ipv6_prefix).as_bytes()].concat(),
            None if name != "REMOTE_ADDR" && looks_like_address() => [VALUE_MARK, &escape(value)].concat(),
            None => escape(value),
        }
    }
}

/// The address that is the value of the variable `name`, if that is a header.
fn address_in(name: &str, value: &[u8]) -> Option<Peer> {
    str::from_utf8(value).ok().filter(|_| name.starts_with("HTTP_")).and_then(address::address).map(Peer::Address)
}

/// The form that a variable's value has in a key, if it identifies the client alone and is no address.
pub fn identity_of(value: &[u8]) -> Vec<u8> {
    shortened(escape(value))
}

/// The client in the key of a request's limit. `None`: it is another key.
pub fn identity_in(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(b"request:")?.splitn(2, |byte| *byte == b':').nth(1)
}

fn shortened(identity: Vec<u8>) -> Vec<u8> {
    if identity.len() <= CLIENT_MAX { identity } else { sha256_hex(&identity) }
}

fn sha256_hex(bytes: &[u8]) -> Vec<u8> {
    let digits = Sha256::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| b"0123456789abcdef"[usize::from(digit)]).collect()
}

/// Escapes the separator, so that a client's value cannot look like two parts.
fn escape(value: &[u8]) -> Vec<u8> {
    let escaped = value.iter().flat_map(|byte| match byte {
        b'|' => b"%7C",
        b'%' => b"%25",
        byte => std::slice::from_ref(byte),
    });
    escaped.copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn settings(pairs: &[(&str, &str)]) -> RequestLimitSettings {
        let mut settings = RequestLimitSettings::default();
        for (name, value) in pairs {
            let entry = settings::all().iter().find(|entry| entry.name == format!("ephpm_ratelimit.{name}"));
            settings.set(entry.expect(name), value).expect(value);
        }
        settings
    }

    pub fn variables<'a>(request: &'a [(&str, &str)]) -> impl Fn(&str) -> Option<Vec<u8>> + 'a {
        |name| {
            let found = request.iter().find(|(key, value)| *key == name && !value.is_empty());
            found.map(|(_, value)| value.as_bytes().to_vec())
        }
    }

    fn key(settings: &RequestLimitSettings, location: Option<&str>, request: &[(&str, &str)]) -> Option<String> {
        let variable = variables(request);
        let client = Client::of(settings, &variable)?;
        let is_exempt = settings.is_free_preflight(&variable) || settings.is_excluded(&client, &variable);
        let mut group = settings.plan("pool", location.unwrap_or("")).groups.pop().filter(|_| !is_exempt)?;
        group.follow(b"", 0, || None);
        String::from_utf8(group.rules[0].counter.key(&settings.identity(&client, &variable))).ok()
    }

    #[test]
    fn preflights_are_free_unless_they_are_set_to_count() {
        let request = [
            ("REQUEST_METHOD", "OPTIONS"),
            ("REMOTE_ADDR", "192.0.2.1"),
            ("HTTP_ACCESS_CONTROL_REQUEST_METHOD", "PUT"),
            ("CONTENT_LENGTH", "9"),
        ];
        let counts = |setting, part| key(&settings(&[("count_preflights", setting)]), Some("5/1"), part).is_some();
        assert!(!counts("0", &request[..3]) && counts("1", &request[..3]));
        assert!([&request[..2], &request[1..3], &request].into_iter().all(|other| counts("0", other)));
    }

    #[test]
    fn only_configured_limits_apply() {
        let from = [("REMOTE_ADDR", "192.0.2.1")];
        assert_eq!(key(&RequestLimitSettings::default(), None, &from), None);
        let limited = settings(&[("limit", "10"), ("policy", "sliding")]);
        assert_eq!(key(&limited, None, &from).unwrap(), "request:10/60 sliding:192.0.2.1");
        assert_eq!(key(&limited, Some("off"), &from), None);
        assert_eq!(key(&RequestLimitSettings::default(), Some("5/0.5"), &from).unwrap(), "request:5/0.5:192.0.2.1");
        assert_eq!(key(&limited, Some("5/1 fixed name=login"), &from).unwrap(), "request:5/1 login:192.0.2.1");
        assert_eq!(key(&limited, None, &[]), None, "no client, no request");
    }

    #[test]
    fn the_key_setting_identifies_the_client() {
        let both = settings(&[("limit", "10"), ("key", "ip, header:X-Api-Key,server:PHP_AUTH_USER")]);
        let request = [("REMOTE_ADDR", "192.0.2.1"), ("HTTP_X_API_KEY", "a|b%"), ("PHP_AUTH_USER", "eve")];
        assert_eq!(key(&both, None, &request).unwrap(), "request:10/60:192.0.2.1|a%7Cb%25|eve");
        let none = key(&both, None, &request[..1]).unwrap();
        assert_eq!(none, "request:10/60:192.0.2.1|192.0.2.1|192.0.2.1", "not one with all who send nothing");
        let long = "k".repeat(2_000);
        let request = [("REMOTE_ADDR", "192.0.2.1"), ("HTTP_X_API_KEY", long.as_str())];
        assert_eq!(key(&both, None, &request).unwrap().len(), "request:10/60:".len() + 64);
    }

    #[test]
    fn excluded_clients_are_not_limited() {
        let entries = [("limit", "10"), ("exclude", "10.0.0.0/8, 2001:db8::1"), ("trusted_proxies", "10.0.0.1")];
        let settings = settings(&entries);
        assert_eq!(key(&settings, None, &[("REMOTE_ADDR", "10.1.2.3")]), None);
        assert_eq!(key(&settings, None, &[("REMOTE_ADDR", "2001:db8::1")]), None);
        assert_eq!(key(&settings, None, &[("REMOTE_ADDR", "2001:db8::2")]).unwrap(), "request:10/60:2001:db8::/64");
        let forged = [("REMOTE_ADDR", "192.0.2.1"), ("HTTP_X_FORWARDED_FOR", "10.1.2.3")];
        assert_eq!(key(&settings, None, &forged).unwrap(), "request:10/60:192.0.2.1");
        let proxied = [("REMOTE_ADDR", "10.0.0.1"), ("HTTP_X_FORWARDED_FOR", "10.1.2.3, 192.0.2.7")];
        assert_eq!(key(&settings, None, &proxied).unwrap(), "request:10/60:192.0.2.7");
    }

    #[test]
    fn a_value_never_has_the_limit_of_an_address() {
        for (setting, name) in [("header:X-Api-Key", "HTTP_X_API_KEY"), ("server:PHP_AUTH_USER", "PHP_AUTH_USER")] {
            let settings = settings(&[("limit", "10"), ("key", setting), ("trusted_proxies", "10.0.0.1")]);
            for victim in ["192.0.2.7", "2001:db8::1", "unix:"] {
                let theirs = key(&settings, None, &[("REMOTE_ADDR", victim)]).unwrap();
                for value in [victim, theirs.strip_prefix("request:10/60:").unwrap()] {
                    for from in ["198.51.100.1", "10.0.0.1", victim] {
                        let sent = key(&settings, None, &[("REMOTE_ADDR", from), (name, value)]).unwrap();
                        assert_ne!(sent, theirs, "{from} sends {name}: {value}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_client_cannot_hide_behind_an_excluded_proxy() {
        let settings = settings(&[("limit", "10"), ("exclude", "10.0.0.0/8"), ("trusted_proxies", "10.0.0.0/24")]);
        let via = |forwarded| key(&settings, None, &[("REMOTE_ADDR", "10.0.0.1"), ("HTTP_X_FORWARDED_FOR", forwarded)]);
        assert_eq!(via("unknown").as_deref(), Some("request:10/60:10.0.0.1"));
        assert_eq!(via("10.9.9.9, unknown, 10.0.0.2").as_deref(), Some("request:10/60:10.0.0.2"));
        assert_eq!([via(""), via("10.0.0.2")], [None, None], "a proxy's own request");
    }

    #[test]
    fn a_request_that_bypasses_the_cdn_is_not_the_excluded_proxy() {
        let cdn = ("address_header", "CF-Connecting-IP");
        let settings = settings(&[("limit", "10"), ("exclude", "10.0.0.1"), ("trusted_proxies", "10.0.0.1"), cdn]);
        let request = [("REMOTE_ADDR", "10.0.0.1"), ("HTTP_X_FORWARDED_FOR", "192.0.2.7")];
        assert_eq!(key(&settings, None, &request).unwrap(), "request:10/60:10.0.0.1");
    }

    #[test]
    fn an_address_in_the_keys_header_is_one_client_and_only_a_proxy_can_exclude_it() {
        let entries = [("limit", "10"), ("key", "header:X"), ("trusted_proxies", "10.0.0.1"), ("exclude", "192.0.2.9")];
        let settings = settings(&entries);
        let key = |from, forwarded, value| {
            key(&settings, None, &[("REMOTE_ADDR", from), ("HTTP_X_FORWARDED_FOR", forwarded), ("HTTP_X", value)])
        };
        assert_eq!(key("10.0.0.1", "", "192.0.2.8:50001").unwrap(), "request:10/60:%=192.0.2.8");
        assert_eq!(key("10.0.0.1", "", "2001:db8:1:2::3").unwrap(), "request:10/60:%=2001:db8:1:2::/64");
        assert_eq!(key("10.0.0.1", "", "%=192.0.2.8").unwrap(), "request:10/60:%25=192.0.2.8");
        assert_eq!(key("10.0.0.1", "", "192.0.2.9"), None);
        for (from, forwarded) in
            [("198.51.100.1", ""), ("10.0.0.1", "198.51.100.1"), ("10.0.0.1", "unknown"), ("10.0.0.1", "10.0.0.1")]
        {
            assert!(key(from, forwarded, "192.0.2.9").is_some(), "{from} forwards {forwarded:?}");
        }
    }

    #[test]
    fn remote_addr_as_a_variable_is_the_address() {
        let settings = settings(&[("limit", "10"), ("key", "server:REMOTE_ADDR")]);
        assert_eq!(key(&settings, None, &[("REMOTE_ADDR", "192.0.2.1")]).unwrap(), "request:10/60:192.0.2.1");
    }
}
