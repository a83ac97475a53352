//! Chooses the rate limit and key for an HTTP request. The module is pure: it reads request variables through a
//! callback.
//!
//! Each folder imports only from those before it:
//!
//! 1. `parse` reads what people and proxies write: php.ini, a location's limit, addresses.
//! 2. `rules` makes the limits of a location from the parsed values, and follows them over edits.
//! 3. `request` has what the decision about one request needs: its client, its blocks, its status and its headers.

mod parse;
mod request;
mod rules;
mod variables;

pub use parse::{location, rate, settings, typed};
pub use request::{blocks, client, fields, proxy_watch, statuses};
pub use rules::keys::{CLIENT_MAX, identity_in, identity_of, with_identity};
pub use rules::{catalog, change, group, limit, lineage, plan, secret};
pub use variables::Variables;

#[cfg(test)]
mod tests {
    use super::client::Client;
    use super::settings::{self, RequestLimitSettings};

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
