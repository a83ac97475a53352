//! Identifies the client of a request: by the connection's address, or the one that trusted proxies forward.

use std::net::{IpAddr, SocketAddr};

use ipnet::{IpNet, Ipv6Net};

/// A set of addresses and networks, optionally including Unix socket peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks {
    networks: Vec<IpNet>,
    unix: bool,
}

impl Networks {
    /// Parses comma-separated addresses and networks. If `unix_allowed`, the word `unix` matches Unix socket peers.
    pub fn parse(text: &str, unix_allowed: bool) -> Option<Self> {
        let mut parsed = Self::default();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            match item {
                "unix" if unix_allowed => parsed.unix = true,
                _ => parsed.networks.push(item.parse().ok().or_else(|| item.parse().ok().map(IpAddr::into))?),
            }
        }
        Some(parsed)
    }

    /// Whether an address is in one of them.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&address))
    }
}

/// The client of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Client {
    /// An IP address. An IPv4-mapped IPv6 address is stored as IPv4.
    Address(IpAddr),
    /// Any other `REMOTE_ADDR`, such as `unix:` for nginx's Unix sockets.
    Other(String),
}

/// Parses an address with an optional port.
pub fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let parsed = bare.parse().ok().or_else(|| text.parse().ok().map(|with_port: SocketAddr| with_port.ip()));
    parsed.map(|address: IpAddr| address.to_canonical())
}

impl Client {
    /// Finds the client behind `remote`. If `remote` is a `trusted` proxy, reads `X-Forwarded-For` from right to left
    /// and returns the first untrusted address. If a proxy forwarded an invalid address, that proxy is the client.
    pub fn of(remote: &[u8], forwarded: impl FnOnce() -> Option<Vec<u8>>, trusted: &Networks) -> Self {
        let remote = String::from_utf8_lossy(remote);
        let mut client = address(&remote).map_or_else(|| Self::Other(remote.into_owned()), Self::Address);
        if !client.is_trusted(trusted) {
            return client;
        }
        let forwarded = forwarded().unwrap_or_default();
        for item in String::from_utf8_lossy(&forwarded).rsplit(',') {
            let Some(address) = address(item) else { break };
            client = Self::Address(address);
            if !client.is_trusted(trusted) {
                break;
            }
        }
        client
    }

    fn is_trusted(&self, trusted: &Networks) -> bool {
        match self {
            Self::Address(address) => trusted.contains(*address),
            Self::Other(name) => trusted.unix && name.starts_with("unix:"),
        }
    }

    /// Its address, if it has one.
    pub fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => Some(*address),
            Self::Other(_) => None,
        }
    }

    /// The client's identity in a key. For IPv6 it is the network of `ipv6_prefix` bits, since one client has all of
    /// it.
    pub fn network(&self, ipv6_prefix: u8) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) if ipv6_prefix < 128 => {
                Ipv6Net::new(*address, ipv6_prefix).map_or_else(|_| address.to_string(), |net| net.trunc().to_string())
            }
            Self::Address(address) => address.to_string(),
            Self::Other(name) => name.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(remote: &str, forwarded: &str, trusted: &str) -> String {
        let trusted = Networks::parse(trusted, true).expect(trusted);
        Client::of(remote.as_bytes(), || Some(forwarded.as_bytes().to_vec()), &trusted).network(64)
    }

    #[test]
    fn the_right_most_untrusted_address_is_the_client() {
        let proxies = "10.0.0.0/8, 2001:db8:1::/48,unix";
        for (remote, forwarded, expected) in [
            ("192.0.2.1", "198.51.100.7", "192.0.2.1"),
            ("10.0.0.1", "198.51.100.7", "198.51.100.7"),
            ("10.0.0.1", "203.0.113.9, 198.51.100.7,10.0.0.2", "198.51.100.7"),
            ("10.0.0.1", "10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "198.51.100.7, unknown", "10.0.0.1"),
            ("10.0.0.1", "198.51.100.7, unknown, 10.0.0.2", "10.0.0.2"),
            ("10.0.0.1", "198.51.100.7:8080", "198.51.100.7"),
            ("::ffff:10.0.0.1", "::ffff:198.51.100.7", "198.51.100.7"),
            ("2001:db8:1::1", "[2001:db8:2:3:4::5]:443", "2001:db8:2:3::/64"),
            ("2001:db8:1::1", "[2001:db8:2:3:4::5]", "2001:db8:2:3::/64"),
            ("unix:", "198.51.100.7", "198.51.100.7"),
        ] {
            assert_eq!(client(remote, forwarded, proxies), expected, "{remote} forwards {forwarded}");
        }
        assert_eq!(client("unix:", "198.51.100.7", "10.0.0.0/8"), "unix:");
        assert_eq!(client("10.0.0.1", "198.51.100.7", ""), "10.0.0.1", "nobody is trusted unless it is said");
    }

    #[test]
    fn networks_are_written_as_usual() {
        for bad in ["10.0.0.0/33", "localhost", "10.0.0", "unix"] {
            assert_eq!(Networks::parse(bad, false), None, "{bad}");
        }
        let networks = Networks::parse(" 192.0.2.1 ,2001:db8::/32,", false).unwrap();
        let within = |address: &str| networks.contains(address.parse().unwrap());
        assert!(within("192.0.2.1") && within("2001:db8:ffff::1") && !within("192.0.2.2") && !within("2001:db9::"));
    }
}
