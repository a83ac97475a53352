//! Chooses the rate limit and key for an HTTP request. The module is pure: it reads request variables through a
//! callback.
//!
//! [`settings`] has the `ephpm_ratelimit.` entries of php.ini, [`location`] parses the web server's per-location limit,
//! [`client`] identifies the client, and [`fields`] formats the response headers.

pub mod client;
pub mod fields;
pub mod location;
pub mod settings;

use client::Client;
use kv_store::ratelimit::{Policy, Rule};
use location::Location;
use settings::{Part, RequestLimitSettings};
use sha2::{Digest, Sha256};

/// The limit that applies to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimit {
    /// The name in the response headers: the configured name, or else the rule as text.
    pub name: String,
    /// Limit, window and policy.
    pub rule: Rule,
    /// The `ephpm_ratelimit()` key of the request: `request:RULE:CLIENT` or `request:RULE NAME:CLIENT`. It includes the
    /// rule, because two rules on one key would corrupt each other's state.
    pub key: Vec<u8>,
}

/// A longer client identity is hashed. This bounds the key size, since a client can send a new long value each time.
const CLIENT_MAX: usize = 64;

impl RequestLimitSettings {
    /// Returns the limit for a request; `None`: unlimited. `location` is the web server's override. `variable` looks up
    /// a name in `$_SERVER`.
    pub fn limited(
        &self,
        location: Option<Location>,
        variable: &dyn Fn(&str) -> Option<Vec<u8>>,
    ) -> Option<RequestLimit> {
        let (name, rule) = match location {
            Some(Location::Unlimited) => return None,
            Some(Location::RequestLimit { name, limit, window_ms, policy }) => {
                (name, Rule { limit, window_ms, policy: policy.unwrap_or(self.policy) })
            }
            None => (None, self.rule()?),
        };
        let given = |name: &str| variable(name).filter(|value| !value.is_empty());
        let is_preflight = given("HTTP_ACCESS_CONTROL_REQUEST_METHOD").is_some()
            && given("REQUEST_METHOD").is_some_and(|method| method == b"OPTIONS")
            && given("CONTENT_LENGTH").is_none_or(|len| len == b"0")
            && given("HTTP_TRANSFER_ENCODING").is_none();
        if is_preflight && !self.count_preflights {
            return None;
        }
        // A script without a client, such as a worker's own script, is not limited.
        let client = Client::of(&given("REMOTE_ADDR")?, || variable("HTTP_X_FORWARDED_FOR"), &self.trusted_proxies);
        if client.address().is_some_and(|address| self.exclude.contains(address)) {
            return None;
        }
        let network = || client.network(self.ipv6_prefix).into_bytes();
        let values = self.key.iter().map(|part| match part {
            Part::Ip => network(),
            // Falls back to the address, so that clients without the variable do not share one limit.
            Part::Variable(name) => given(name).map_or_else(network, |value| escape(&value)),
        });
        let identity = shortened(values.collect::<Vec<_>>().join(&b'|'));
        let mut written = format!("{}/{}", rule.limit, rule.window_ms as f64 / 1_000.0);
        if rule.policy != Policy::Fixed {
            written = format!("{written} {}", rule.policy.name());
        }
        let suffix = name.as_ref().map_or(String::new(), |name| format!(" {name}"));
        let key = [format!("request:{written}{suffix}:").as_bytes(), &identity].concat();
        Some(RequestLimit { name: name.unwrap_or(written), rule, key })
    }
}

/// The form that a variable's value has in a key, if it identifies the client alone.
pub fn identity_of(value: &[u8]) -> Vec<u8> {
    shortened(escape(value))
}

fn shortened(identity: Vec<u8>) -> Vec<u8> {
    if identity.len() <= CLIENT_MAX {
        return identity;
    }
    Sha256::digest(&identity).iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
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

    fn settings(pairs: &[(&str, &str)]) -> RequestLimitSettings {
        let mut settings = RequestLimitSettings::default();
        for (name, value) in pairs {
            let entry = settings::all().iter().find(|entry| entry.name == format!("ephpm_ratelimit.{name}"));
            (entry.expect(name).apply)(&mut settings, value).expect(value);
        }
        settings
    }

    fn key(settings: &RequestLimitSettings, location: Option<&str>, request: &[(&str, &str)]) -> Option<String> {
        let variable = |name: &str| {
            let found = request.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| value.as_bytes().to_vec())
        };
        let location = location.map(|text| Location::parse(text).expect(text));
        let limited = settings.limited(location, &variable)?;
        Some(String::from_utf8(limited.key).expect("text"))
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
}
