//! Parses addresses as proxies and operators write them.

use std::net::IpAddr;

use ipnet::IpNet;
use kv_store::config::parse;

/// Parses an address. Quotes, brackets, a port and a zone are ignored, and an IPv4-mapped address becomes IPv4.
pub fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let host = |host: &str| {
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        match host.split_once('%') {
            Some((address, _zone)) => address.parse().ok().map(IpAddr::V6),
            None => host.parse().ok(),
        }
    };
    // RFC 7239 lets a proxy hide the port behind a name that begins with `_`.
    let is_port = |port: &str| parse::integer(port, 0..=65_535).is_some() || port.starts_with('_');
    let before_port = || host(text.rsplit_once(':').filter(|(_, port)| is_port(port))?.0);
    Some(host(text).or_else(before_port)?.to_canonical())
}

/// A set of addresses and networks, optionally including Unix socket peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks {
    networks: Vec<IpNet>,
    pub(crate) unix: bool,
}

impl Networks {
    /// Parses a list of addresses and networks. If `unix_allowed`, the word `unix` matches Unix socket peers. Returns
    /// `None` if an item is invalid.
    pub fn parse(text: &str, unix_allowed: bool) -> Option<Self> {
        let mut parsed = Self::default();
        for item in parse::items(text) {
            match parse::word(item).as_str() {
                "unix" | "unix:" if unix_allowed => parsed.unix = true,
                item => parsed.networks.push(item.parse().ok().map(unmapped).or_else(|| Some(address(item)?.into()))?),
            }
        }
        Some(parsed)
    }

    /// Whether an address is in one of them.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&address))
    }
}

/// A network of IPv4-mapped addresses becomes IPv4, as the addresses do.
pub(crate) fn unmapped(network: IpNet) -> IpNet {
    let address = network.addr().to_canonical();
    let prefix_len = network.prefix_len().checked_sub(96).filter(|_| address.is_ipv4());
    prefix_len.map_or(network, |len| IpNet::new_assert(address, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_proxies_write_them() {
        let v4 = ["192.0.2.7", " 192.0.2.7:80 ", "\"192.0.2.7:_hidden\"", "::ffff:192.0.2.7", "::FFFF:c000:207"];
        for text in v4.into_iter().chain(["[::ffff:192.0.2.7]:80", "::ffff:192.0.2.7:80"]) {
            assert_eq!(address(text), Some([192, 0, 2, 7].into()), "{text}");
        }
        let v6 = ["FE80::7", "[fe80::7]", "\"[fe80::7]:443\"", "fe80::7%eth0", "[fe80::7%25eth0]:443", "[fe80::7%2]"];
        for text in v6.into_iter().chain(["fe80::7:50000", "fe80:0:0:0:0:0:0:7:443"]) {
            assert_eq!(address(text), "fe80::7".parse().ok(), "{text}");
        }
        for text in
            ["", "unknown", "_hidden", "192.0.2", "192.0.2.7:", "192.0.2.7:65536", "192.0.2.7%a", "[::1", "a:80"]
        {
            assert_eq!(address(text), None, "{text}");
        }
    }

    #[test]
    fn networks_contain_their_addresses() {
        let networks = Networks::parse("192.0.2.1 2001:db8::/32 ::ffff:10.0.0.0/104", false).unwrap();
        let within = |address: &str| networks.contains(address.parse().unwrap());
        assert!(["192.0.2.1", "2001:db8:ffff::1", "10.9.9.9"].into_iter().all(within));
        assert!(!["192.0.2.2", "2001:db9::", "11.0.0.0"].into_iter().any(within));
    }
}
