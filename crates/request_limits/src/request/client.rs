//! Identifies the client of a request: by the connection's address, or the one that trusted proxies forward.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv6Net};

pub use crate::parse::address::{Networks, address};
use crate::parse::forwarded::{X_FORWARDED_FOR, hops};
use crate::parse::settings::{Part, RequestLimitSettings};
use crate::rules::keys::{VALUE_MARK, escape, shortened};
use crate::variables::{Variables, has_body};

/// The other end of a connection.
#[derive(PartialEq, Eq, Hash)]
pub enum Peer {
    /// An IP address. An IPv4-mapped IPv6 address is stored as IPv4.
    Address(IpAddr),
    /// Any other `REMOTE_ADDR`, such as `unix:` for nginx's Unix sockets.
    Other(String),
}

/// How the client was found.
#[derive(Clone, Copy)]
pub enum Source {
    /// The connection comes from it, and it is no trusted proxy.
    Connection,
    /// A trusted proxy named it.
    Header,
    /// The connection comes from a trusted proxy that forwards no address, as in its own health check.
    Proxy,
    /// A trusted proxy forwards a client whose address is unknown. The proxy stands in for that client.
    Unknown,
}

/// The client of a request.
pub struct Client {
    /// Its address.
    pub peer: Peer,
    /// How it was found.
    pub source: Source,
}

impl Client {
    /// Finds the client. If the connection comes from a trusted proxy, reads the address header from right to left and
    /// returns the first untrusted address. `None`: the script has no client, such as a worker's own script.
    pub fn of(settings: &RequestLimitSettings, given: Variables) -> Option<Self> {
        let RequestLimitSettings { trusted_proxies: trusted, address_header: header, .. } = settings;
        let remote = String::from_utf8_lossy(&given("REMOTE_ADDR")?).into_owned();
        let mut peer = Peer::parse(&remote).unwrap_or(Peer::Other(remote));
        let mut source = Source::Connection;
        if peer.is_in(trusted) {
            let value = given(header);
            // A visitor that bypasses a CDN reaches the load balancer without the CDN's header.
            source = if value.is_some() || given(X_FORWARDED_FOR).is_some() { Source::Unknown } else { Source::Proxy };
            for hop in hops(header, &String::from_utf8_lossy(&value.unwrap_or_default())) {
                let Some(next) = Peer::parse(hop) else { return Some(Self { peer, source: Source::Unknown }) };
                peer = next;
                source = Source::Header;
                if !peer.is_in(trusted) {
                    break;
                }
            }
        }
        Some(Self { peer, source })
    }
}

impl Peer {
    /// Parses an [`address`], or nginx's name for the peer of a Unix socket.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        address(text).map(Self::Address).or_else(|| text.starts_with("unix:").then(|| Self::Other(text.into())))
    }

    pub(crate) fn is_in(&self, networks: &Networks) -> bool {
        match self {
            Self::Address(address) => networks.contains(*address),
            Self::Other(name) => networks.unix && name.starts_with("unix:"),
        }
    }

    /// Its identity in a key. For IPv6 it is the network of `ipv6_prefix` bits, since one client has all of it.
    pub fn network(&self, ipv6_prefix: u8) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) if ipv6_prefix < 128 => {
                Ipv6Net::new_assert(*address, ipv6_prefix).trunc().to_string()
            }
            Self::Address(address) => address.to_string(),
            Self::Other(name) => name.clone(),
        }
    }
}

impl RequestLimitSettings {
    /// Whether the request is a CORS preflight that no limit counts.
    pub fn is_free_preflight(&self, given: Variables) -> bool {
        !self.count_preflights
            && given("HTTP_ACCESS_CONTROL_REQUEST_METHOD").is_some()
            && given("REQUEST_METHOD").is_some_and(|method| method == b"OPTIONS")
            && !has_body(given)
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
        let is_ipv6 = matches!(client.peer, Peer::Address(IpAddr::V6(_)));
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
        in_key.is_some_and(|it| self.exclude.contains(it)) || client.peer.is_in(&self.exclude)
    }

    fn value_in_key(&self, name: &str, value: &[u8]) -> Vec<u8> {
        let text = String::from_utf8_lossy(value);
        let looks_like_address = || text.parse::<IpNet>().is_ok() || Peer::parse(&text).is_some();
        match address_in(name, value) {
            Some(address) => [VALUE_MARK, Peer::Address(address).network(self.ipv6_prefix).as_bytes()].concat(),
            None if name != "REMOTE_ADDR" && looks_like_address() => [VALUE_MARK, &escape(value)].concat(),
            None => escape(value),
        }
    }
}

/// The address that is the value of the variable `name`, if that is a header.
pub(super) fn address_in(name: &str, value: &[u8]) -> Option<IpAddr> {
    str::from_utf8(value).ok().filter(|_| name.starts_with("HTTP_")).and_then(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{settings, variables};

    fn client(entries: &[(&str, &str)], request: &[(&str, &str)]) -> String {
        Client::of(&settings(entries), &variables(request)).expect("a client").peer.network(64)
    }

    #[test]
    fn the_right_most_untrusted_address_is_the_client() {
        let client = |remote, forwarded, trusted| {
            client(&[("trusted_proxies", trusted)], &[("REMOTE_ADDR", remote), (X_FORWARDED_FOR, forwarded)])
        };
        let proxies = "10.0.0.0/8, 2001:db8:1::/48,unix, fe80::/10";
        for (remote, forwarded, expected) in [
            ("192.0.2.1", "198.51.100.7", "192.0.2.1"),
            ("10.0.0.1", "198.51.100.7", "198.51.100.7"),
            ("10.0.0.1", "203.0.113.9, 198.51.100.7,10.0.0.2", "198.51.100.7"),
            ("10.0.0.1", "203.0.113.9 198.51.100.7, , 10.0.0.2,", "198.51.100.7"),
            ("10.0.0.1", "10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "198.51.100.7, unknown", "10.0.0.1"),
            ("10.0.0.1", "198.51.100.7, unknown, 10.0.0.2", "10.0.0.2"),
            ("10.0.0.1", "198.51.100.7:8080", "198.51.100.7"),
            ("10.0.0.1", "198.51.100.7, unix:", "198.51.100.7"),
            ("::ffff:10.0.0.1", "::ffff:198.51.100.7", "198.51.100.7"),
            ("2001:db8:1::1", "[2001:db8:2:3:4::5]:443", "2001:db8:2:3::/64"),
            ("fe80::1%eth0", "\"[2001:db8:2:3:4::5]\"", "2001:db8:2:3::/64"),
            ("unix:", "198.51.100.7", "198.51.100.7"),
        ] {
            assert_eq!(client(remote, forwarded, proxies), expected, "{remote} forwards {forwarded}");
        }
        assert_eq!(client("unix:", "198.51.100.7", "10.0.0.0/8"), "unix:");
        assert_eq!(client("10.0.0.1", "198.51.100.7", ""), "10.0.0.1", "nobody is trusted unless it is said");
    }

    #[test]
    fn only_the_named_header_of_a_trusted_proxy_counts() {
        let headers = [
            (X_FORWARDED_FOR, "192.0.2.1"),
            ("HTTP_X_REAL_IP", "203.0.113.9, 192.0.2.2"),
            ("HTTP_CF_CONNECTING_IP", "2001:db8::3"),
            ("HTTP_FORWARDED", "for=203.0.113.9, for=\"192.0.2.4:80\";proto=https, for=10.0.0.2"),
        ];
        for (header, expected) in [
            ("X-Forwarded-For", "192.0.2.1"),
            ("X-Real-IP", "192.0.2.2"),
            ("CF-Connecting-IP", "2001:db8::/64"),
            ("Forwarded", "192.0.2.4"),
            ("True-Client-IP", "10.0.0.1"),
        ] {
            let entries = [("trusted_proxies", "10.0.0.0/8"), ("address_header", header)];
            let from = |remote| client(&entries, &[&headers[..], &[("REMOTE_ADDR", remote)]].concat());
            assert_eq!([from("10.0.0.1"), from("198.51.100.7")], [expected, "198.51.100.7"], "{header}");
        }
    }
}
