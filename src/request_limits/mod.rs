//! Decides which requests are limited before their script runs, and under which key. It is pure: a callback gives the
//! request's variables.
//!
//! [`settings`] are those of `ephpm_ratelimit.` in php.ini, [`location`] is a web server's rule for one location,
//! [`client`] identifies the client, and [`fields`] are the fields of the answer.

pub mod client;
pub mod fields;
pub mod location;
pub mod settings;

use sha2::{Digest, Sha256};

use crate::ratelimit::{Policy, Rule};
use client::Client;
use location::Location;
use settings::{Part, RequestLimitSettings};

/// The limit that a request counts against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimit {
    /// The name of the limit, in the response: the one it was given, or the rule as it is written.
    pub name: String,
    /// How much is allowed.
    pub rule: Rule,
    /// The key of `ephpm_ratelimit()` under which the request counts: `request:RULE:CLIENT`, or `request:RULE
    /// NAME:CLIENT`. Each rule has its own key, because two rules would corrupt one state.
    pub key: Vec<u8>,
}

/// Longest client name in a key. A client controls that text, and can vary it.
const CLIENT_MAX: usize = 64;

impl RequestLimitSettings {
    /// The limit that a request counts against, if any. `location` is the web server's rule for it, and `variable`
    /// reads `$_SERVER`.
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
        // Without a client it is no request, but for example a worker's own script.
        let client = Client::of(&given("REMOTE_ADDR")?, || variable("HTTP_X_FORWARDED_FOR"), &self.trusted_proxies);
        if client.address().is_some_and(|address| self.exclude.contains(address)) {
            return None;
        }
        let network = || client.network(self.ipv6_prefix).into_bytes();
        let values = self.key.iter().map(|part| match part {
            Part::Ip => network(),
            // Clients without the variable must not share one limit.
            Part::Variable(name) => given(name).map_or_else(network, |value| escape(&value)),
        });
        let mut who = values.collect::<Vec<_>>().join(&b'|');
        if who.len() > CLIENT_MAX {
            who = Sha256::digest(&who).iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect();
        }
        let mut written = format!("{}/{}", rule.limit, rule.window_ms as f64 / 1_000.0);
        if rule.policy != Policy::Fixed {
            written = format!("{written} {}", rule.policy.name());
        }
        let suffix = name.as_ref().map_or(String::new(), |name| format!(" {name}"));
        let key = [format!("request:{written}{suffix}:").as_bytes(), &who].concat();
        Some(RequestLimit { name: name.unwrap_or(written), rule, key })
    }
}

/// So that no client's value can look like two parts.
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
    fn nothing_is_limited_unless_it_is_said() {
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
    fn a_client_is_what_the_key_says() {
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
    fn who_is_excluded_does_not_count() {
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
