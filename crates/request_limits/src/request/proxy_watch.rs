//! Notices that the visitors behind a proxy count as one client.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::client::{Client, Peer, Source};
use crate::parse::forwarded::{FORWARDED, X_FORWARDED_FOR, hops};
use crate::parse::settings::RequestLimitSettings;
use crate::variables::Variables;

/// The headers that usually name a visitor, with their names in `$_SERVER`. Those of the outermost proxy come first.
const HEADERS: [(&str, &str); 5] = [
    ("CF-Connecting-IP", "HTTP_CF_CONNECTING_IP"),
    ("True-Client-IP", "HTTP_TRUE_CLIENT_IP"),
    ("X-Forwarded-For", X_FORWARDED_FOR),
    ("Forwarded", FORWARDED),
    ("X-Real-IP", "HTTP_X_REAL_IP"),
];

/// So many visitors in a row show that the server's only client is a proxy.
const VISITORS_OF_ONLY_CLIENT: u64 = 3;

/// The same on a server that has had other clients, where a few may come through a visitor's own proxy.
const VISITORS: u64 = 20;

/// What a server's latest requests had in common. All zeros are the initial state, so processes can share it in fresh
/// memory. A race can only move the warning by a few requests.
#[derive(Default)]
pub struct ProxyWatch {
    /// The hash of the latest client.
    client: AtomicU64,
    /// The hash of the latest visitor that its headers named.
    visitor: AtomicU64,
    /// How often that visitor has changed under this client.
    visitors: AtomicU64,
    has_had_others: AtomicBool,
    has_warned: AtomicBool,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl ProxyWatch {
    /// Notes a request. If its client turns out to be a proxy, returns which setting to check, but only once.
    pub fn observe(
        &self,
        settings: &RequestLimitSettings,
        client: &Client,
        given: Variables,
        is_over_limit: bool,
    ) -> Option<String> {
        if self.has_warned.load(Relaxed) || !settings.counts_by_address(given) {
            return None;
        }
        let names_nobody = matches!(client.source, Source::Proxy | Source::Unknown);
        let header = self.header_with_many_visitors(&client.peer, given);
        if header.is_none() && !(names_nobody && is_over_limit) || self.has_warned.swap(true, Relaxed) {
            return None;
        }
        let sent = header.map_or(String::new(), |header| format!("; its requests name them in {header}"));
        Some(if names_nobody {
            format!("this proxy sends no address in the header of ephpm_ratelimit.address_header{sent}")
        } else {
            format!("if it is your proxy, add it to ephpm_ratelimit.trusted_proxies{sent}")
        })
    }

    fn header_with_many_visitors(&self, client: &Peer, given: Variables) -> Option<&'static str> {
        let previous = self.client.swap(hash(client), Relaxed);
        if previous != hash(client) && previous != 0 {
            self.has_had_others.store(true, Relaxed);
            self.visitors.store(0, Relaxed);
            return None;
        }
        let (header, visitor) = HEADERS.into_iter().find_map(|(header, variable)| {
            let visitor = Peer::parse(hops(variable, &String::from_utf8_lossy(&given(variable)?)).last()?)?;
            Some((header, visitor))
        })?;
        if visitor == *client || self.visitor.swap(hash(&visitor), Relaxed) == hash(&visitor) {
            return None;
        }
        let enough = if self.has_had_others.load(Relaxed) { VISITORS } else { VISITORS_OF_ONLY_CLIENT };
        (self.visitors.fetch_add(1, Relaxed) + 1 >= enough).then_some(header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{settings, variables};

    /// The warnings about 40 requests that are over the limit from the tenth on, with their numbers. In `request`, `N`
    /// is that number.
    fn warnings(watch: &ProxyWatch, entries: &[(&str, &str)], request: &[(&str, &str)]) -> Vec<(u32, String)> {
        let settings = settings(entries);
        let observe = |number: u32| {
            let values: Vec<String> = request.iter().map(|(_, it)| it.replace('N', &number.to_string())).collect();
            let request: Vec<_> = request.iter().zip(&values).map(|((name, _), it)| (*name, it.as_str())).collect();
            let client = Client::of(&settings, &variables(&request))?;
            Some((number, watch.observe(&settings, &client, &variables(&request), number >= 10)?))
        };
        (1..=40).filter_map(observe).collect()
    }

    const PROXY: (&str, &str) = ("REMOTE_ADDR", "10.0.0.1");
    const TRUSTED: (&str, &str) = ("trusted_proxies", "10.0.0.1");
    const VISITOR: (&str, &str) = (X_FORWARDED_FOR, "192.0.2.N");

    #[test]
    fn a_proxy_that_counts_as_the_client_is_reported_once() {
        let reports = |entries: &[_], request: &[_], number: u32, words: &str| {
            let found = warnings(&ProxyWatch::default(), entries, request);
            assert!(matches!(&found[..], [(at, text)] if *at == number && text.contains(words)), "{words}: {found:?}");
        };
        reports(&[], &[PROXY, VISITOR], 3, "trusted_proxies; its requests name them in X-Forwarded-For");
        reports(&[TRUSTED], &[PROXY, (X_FORWARDED_FOR, "192.0.2.N, 10.0.0.2")], 3, "trusted_proxies");
        reports(&[TRUSTED], &[PROXY, (FORWARDED, "for=192.0.2.N")], 3, "address_header; its requests name them in For");
        reports(&[TRUSTED], &[PROXY], 10, "address_header");
        reports(&[TRUSTED], &[PROXY, (X_FORWARDED_FOR, "unknown")], 10, "address_header");
    }

    #[test]
    fn right_settings_and_single_visitors_are_not_reported() {
        let is_silent =
            |entries: &[_], request: &[_]| assert_eq!(warnings(&ProxyWatch::default(), entries, request), []);
        is_silent(&[TRUSTED], &[PROXY, VISITOR]);
        is_silent(&[TRUSTED], &[PROXY, (X_FORWARDED_FOR, "192.0.2.7"), ("HTTP_X_REAL_IP", "198.51.100.N")]);
        is_silent(&[], &[PROXY]);
        is_silent(&[], &[PROXY, (X_FORWARDED_FOR, "192.0.2.7")]);
        is_silent(&[], &[("REMOTE_ADDR", "198.51.100.N"), VISITOR]);
        is_silent(&[("key", "header:Name")], &[PROXY, VISITOR, ("HTTP_NAME", "N")]);
    }

    #[test]
    fn another_client_delays_the_warning() {
        let watch = ProxyWatch::default();
        assert_eq!(warnings(&watch, &[], &[("REMOTE_ADDR", "127.0.0.1")]), []);
        assert_eq!(warnings(&watch, &[], &[PROXY, VISITOR])[0].0, 21);
    }
}
