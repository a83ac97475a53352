//! Resolves the configured bind and advertise addresses, or explains why the cluster must not start.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use super::{Config, HostPort};

/// Name resolution and interface addresses; tests replace them.
pub trait Network {
    /// All addresses of a name, or of an address written as text.
    fn resolve(&self, target: &HostPort) -> io::Result<Vec<SocketAddr>>;
    /// The addresses of this machine's interfaces, in their order.
    fn addresses(&self) -> Vec<IpAddr>;
}

/// The machine this process runs on.
pub struct System;

impl Network for System {
    fn resolve(&self, target: &HostPort) -> io::Result<Vec<SocketAddr>> {
        Ok((target.host.as_str(), target.port).to_socket_addrs()?.collect())
    }

    fn addresses(&self) -> Vec<IpAddr> {
        let mut list = std::ptr::null_mut();
        // SAFETY: `list` is a valid out pointer. freeifaddrs below frees the result.
        if unsafe { libc::getifaddrs(&mut list) } != 0 {
            return Vec::new();
        }
        // SAFETY: getifaddrs made the list. Each link is NULL or a node that lives until freeifaddrs.
        let interfaces = unsafe { std::iter::successors(list.as_ref(), |it| it.ifa_next.as_ref()) };
        let usable = interfaces.filter(|it| !it.ifa_addr.is_null() && it.ifa_flags & libc::IFF_UP as u32 != 0);
        // SAFETY: each pointer is a socket address of this list.
        let found = usable.filter_map(|it| unsafe { ip_of(it.ifa_addr) }).collect();
        // SAFETY: `list` came from getifaddrs and nothing refers to it any more.
        unsafe { libc::freeifaddrs(list) };
        found
    }
}

/// The addresses to bind and to advertise, or why the cluster must not start.
pub fn plan(
    bind: &HostPort,
    advertise: Option<&HostPort>,
    config: &mut Config,
    network: &dyn Network,
) -> Result<(SocketAddr, SocketAddr), String> {
    let bind = resolve("ephpm_kv.bind", bind, network)?;
    let advertise = match advertise {
        Some(target) => resolve("ephpm_kv.advertise", target, network)?,
        None if bind.ip().is_unspecified() => SocketAddr::new(own_address(bind, config, network)?, bind.port()),
        None => bind,
    };
    for (name, address) in [("ephpm_kv.bind", bind), ("ephpm_kv.advertise", advertise)] {
        if !address.ip().to_canonical().is_loopback() && !config.secret && !config.insecure {
            return Err(format!(
                "{name} is {address}, beyond loopback, and there is no ephpm_kv.secret: set one, the same on every host \
                 (or ephpm_kv.insecure=1 if only trusted hosts can reach this port)"
            ));
        }
    }
    Ok((bind, advertise))
}

/// Whether `ephpm_kv.join` names this host, or no host at all. Looks its names up, which may block.
pub fn is_seed(config: &Config, network: &dyn Network) -> bool {
    let Some(bind) = config.bind else { return false };
    let is_own_ip = |ip: IpAddr| {
        // Debian resolves a machine's own name to 127.0.1.1.
        ip == bind.ip()
            || ip.is_loopback() && !bind.ip().is_loopback()
            || bind.ip().is_unspecified() && network.addresses().contains(&ip)
    };
    let is_own =
        |seed: SocketAddr| Some(seed) == config.advertise || seed.port() == bind.port() && is_own_ip(seed.ip());
    config.join.is_empty() || config.join.iter().flat_map(|seed| network.resolve(seed)).flatten().any(is_own)
}

/// The first address, IPv4 before IPv6, so that all processes of a host choose alike.
fn resolve(name: &str, target: &HostPort, network: &dyn Network) -> Result<SocketAddr, String> {
    let HostPort { host, port } = target;
    let found =
        network.resolve(target).map_err(|error| format!("{name}: {host}:{port} cannot be resolved: {error}"))?;
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| format!("{name}: {host}:{port} resolves to nothing"))
}

/// The address that `join` names, or else the one nearest to a seed, or else the first. Adds a notice unless it is clear.
fn own_address(bind: SocketAddr, config: &mut Config, network: &dyn Network) -> Result<IpAddr, String> {
    let mut candidates: Vec<IpAddr> =
        network.addresses().into_iter().filter(|ip| reachable(*ip) && (ip.is_ipv4() || bind.is_ipv6())).collect();
    if candidates.len() > 1 {
        let seeds: Vec<IpAddr> =
            config.join.iter().flat_map(|seed| network.resolve(seed)).flatten().map(|seed| seed.ip()).collect();
        let nearness = |ip: &IpAddr| seeds.iter().map(|seed| common_bits(*ip, *seed)).filter(|bits| *bits >= 8).max();
        candidates.sort_by_key(|ip| (!seeds.contains(ip), std::cmp::Reverse(nearness(ip)), ip.is_ipv4()));
        if let [chosen, others @ ..] = &candidates[..]
            && !seeds.contains(chosen)
        {
            let notice = format!("advertising {chosen} and not {others:?}: ephpm_kv.advertise chooses another");
            config.notices.push(notice);
        }
    }
    candidates.first().copied().ok_or_else(|| {
        format!(
            "ephpm_kv.bind is {bind} and this machine has no other address than loopback's; \
             set ephpm_kv.advertise to the address that peers dial"
        )
    })
}

fn common_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// Whether a peer on another machine could dial it without knowing an interface.
fn reachable(ip: IpAddr) -> bool {
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast() && !link_local
}

/// The IP address in a socket address; `None` for other families.
///
/// # Safety
/// `address` points to a socket address as long as its family says.
unsafe fn ip_of(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: the caller vouches for the pointer; the family says which structure it is.
    unsafe {
        match i32::from((*address).sa_family) {
            libc::AF_INET => {
                let v4 = address.cast::<libc::sockaddr_in>().read_unaligned();
                Some(v4.sin_addr.s_addr.to_ne_bytes().into())
            }
            libc::AF_INET6 => {
                let v6 = address.cast::<libc::sockaddr_in6>().read_unaligned();
                Some(v6.sin6_addr.s6_addr.into())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse::host_port;

    struct Machine(Vec<IpAddr>);

    impl Network for Machine {
        fn resolve(&self, target: &HostPort) -> io::Result<Vec<SocketAddr>> {
            match target.host.as_str() {
                "localhost" => Ok(vec!["[::1]:7".parse().unwrap(), "127.0.0.1:7".parse().unwrap()]),
                "void" => Ok(vec![]),
                host => match host.parse() {
                    Ok(ip) => Ok(vec![SocketAddr::new(ip, target.port)]),
                    Err(_) => Err(io::Error::other("no such host")),
                },
            }
        }

        fn addresses(&self) -> Vec<IpAddr> {
            self.0.clone()
        }
    }

    fn try_plan(bind: &str, advertise: Option<&str>, insecure: bool) -> Result<(String, String), String> {
        let addresses = ["127.0.0.1", "169.254.1.1", "fe80::1", "10.0.0.7", "2001:db8::7"];
        let machine = Machine(addresses.iter().map(|ip| ip.parse().unwrap()).collect());
        let bind = host_port(bind).unwrap();
        let advertise = advertise.map(|text| host_port(text).unwrap());
        plan(&bind, advertise.as_ref(), &mut Config { insecure, ..Config::default() }, &machine)
            .map(|(b, a)| (b.to_string(), a.to_string()))
    }

    #[test]
    fn a_host_is_a_seed_by_any_of_its_addresses_with_its_port() {
        let machine = Machine(vec!["10.0.0.7".parse().unwrap()]);
        for (bind, join, expected) in [
            ("0.0.0.0:7", "", true),
            ("0.0.0.0:7", "unknown:7 10.0.0.7:7", true),
            ("0.0.0.0:7", "192.0.2.1:9", true),
            ("10.0.0.7:7", "127.0.1.1:7", true),
            ("127.0.0.1:7", "localhost:7", true),
            ("127.0.0.2:7", "localhost:7", false),
            ("0.0.0.0:7", "10.0.0.7:8 10.0.0.8:7 unknown:7", false),
        ] {
            let seeds = join.split_whitespace().map(|seed| host_port(seed).unwrap()).collect();
            let config = Config {
                bind: bind.parse().ok(),
                advertise: "192.0.2.1:9".parse().ok(),
                join: seeds,
                ..Config::default()
            };
            assert_eq!(is_seed(&config, &machine), expected, "{bind} in {join}");
        }
    }

    #[test]
    fn loopback_starts_without_a_secret() {
        assert_eq!(try_plan("127.0.0.1:7", None, false).unwrap(), ("127.0.0.1:7".into(), "127.0.0.1:7".into()));
        assert_eq!(try_plan("localhost:7", None, false).unwrap().0, "127.0.0.1:7", "IPv4 first");
        assert!(try_plan("127.0.0.1:7", Some("10.0.0.7:7"), false).unwrap_err().contains("advertise is 10.0.0.7:7"));
    }

    #[test]
    fn beyond_loopback_a_secret_is_asked_for() {
        let refusal = try_plan("10.0.0.7:7", None, false).unwrap_err();
        assert!(refusal.contains("ephpm_kv.secret") && refusal.contains("insecure=1"), "{refusal}");
        assert!(try_plan("10.0.0.7:7", None, true).is_ok());
        let sealed = plan(
            &host_port("10.0.0.7:7").unwrap(),
            None,
            &mut Config { secret: true, ..Config::default() },
            &Machine(vec![]),
        );
        assert_eq!(sealed.unwrap().0, "10.0.0.7:7".parse().unwrap());
        assert!(try_plan("0.0.0.0:7", Some("127.0.0.1:7"), false).is_err(), "a wildcard reaches beyond loopback");
    }

    #[test]
    fn a_wildcard_advertises_the_first_address_that_others_can_dial() {
        assert_eq!(try_plan("0.0.0.0:7", None, true).unwrap().1, "10.0.0.7:7");
        assert_eq!(try_plan("[::]:7", None, true).unwrap().1, "[2001:db8::7]:7");
        let lonely = Machine(vec!["127.0.0.1".parse().unwrap()]);
        let refusal = plan(&host_port("0.0.0.0:7").unwrap(), None, &mut Config::default(), &lonely).unwrap_err();
        assert!(refusal.contains("set ephpm_kv.advertise"), "{refusal}");
    }

    #[test]
    fn a_wildcard_advertises_the_address_that_join_names_or_says_its_choice() {
        let machine = Machine(["198.51.100.7", "172.17.0.1", "10.0.0.7"].map(|ip| ip.parse().unwrap()).into());
        for (join, chosen, notices) in
            [("10.0.0.1 10.0.0.7", "10.0.0.7", 0), ("10.0.3.1", "10.0.0.7", 1), ("nowhere", "198.51.100.7", 1)]
        {
            let mut config =
                Config { secret: true, join: crate::config::parse::seeds(join).unwrap(), ..Config::default() };
            let (_, advertised) = plan(&host_port("*:7").unwrap(), None, &mut config, &machine).unwrap();
            assert_eq!((advertised.ip().to_string().as_str(), config.notices.len()), (chosen, notices));
        }
    }

    #[test]
    fn an_unresolvable_address_is_refused() {
        assert!(
            try_plan("nowhere.invalid:7", None, true).unwrap_err().contains("nowhere.invalid:7 cannot be resolved")
        );
        assert!(try_plan("void:7", None, true).unwrap_err().contains("nothing"));
    }

    #[test]
    fn this_machine_has_addresses() {
        let found = System.addresses();
        assert!(found.iter().any(|ip| ip.is_loopback()), "{found:?}");
    }
}
