//! Resolves the seeds of `ephpm_kv.join` in the background, and leaves out this node's own address.
//!
//! chitchat's own lookup delays its start and then runs once a minute. A name that appears just after the start (a
//! container's, say) would delay the join by up to that minute. So this module looks a name up every [`RETRY`] while the
//! node knows no other member, and gives chitchat only addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_store::config::HostPort;
use kv_store::log_throttle::LogThrottle;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::gossip_peer::{GossipState, SeedsHeard};
use super::transport::{canonical, is_local};

/// Time between lookups of a name that does not resolve, or has led to no other member.
const RETRY: Duration = Duration::from_secs(1);
/// Otherwise a name is looked up after so many of those. A new address may be that of another cluster.
const RETRIES_TO_REFRESH: u32 = 5;

/// Resolves one name.
pub(super) type Lookup =
    Arc<dyn Fn(HostPort) -> Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>> + Send + Sync>;

/// The system's resolver, on a blocking thread of the runtime.
pub(super) fn system_lookup() -> Lookup {
    Arc::new(|seed: HostPort| {
        Box::pin(async move { Ok(tokio::net::lookup_host((seed.host.as_str(), seed.port)).await?.collect()) })
    })
}

/// Whether `seeds` include another node, judged without a lookup. Every name counts as another node, except `localhost`
/// with this node's port. After the lookups, [`GossipState::seeds_are_me`] has the exact answer.
pub fn names_others(seeds: &[HostPort], listen: SocketAddr, advertise: SocketAddr) -> bool {
    let own = Own { listen, advertise };
    let address_of = |seed: &HostPort| literal(seed).or(is_localhost(seed).then(|| ([127, 0, 0, 1], seed.port).into()));
    seeds.iter().any(|seed| address_of(seed).is_none_or(|address| !own.is(address)))
}

/// Whether a seed is a name whose addresses can change, so that it may not have all hosts yet.
pub fn has_name(seeds: &[HostPort]) -> bool {
    seeds.iter().any(|seed| literal(seed).is_none() && !is_localhost(seed))
}

fn is_localhost(seed: &HostPort) -> bool {
    seed.host.eq_ignore_ascii_case("localhost")
}

fn literal(seed: &HostPort) -> Option<SocketAddr> {
    seed.host.parse::<IpAddr>().ok().map(|ip| (ip, seed.port).into())
}

/// This node's own addresses.
#[derive(Clone, Copy)]
struct Own {
    listen: SocketAddr,
    advertise: SocketAddr,
}

impl Own {
    fn is(self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let listens = self.listen.ip().to_canonical();
        canonical(address) == canonical(self.advertise)
            || address.port() == self.listen.port() && (ip == listens || listens.is_unspecified() && is_local(ip))
    }

    /// An IPv4 socket cannot send to IPv6 addresses.
    fn can_reach(self, address: SocketAddr) -> bool {
        self.listen.is_ipv6() || address.ip().to_canonical().is_ipv4()
    }
}

/// The addresses of the seeds, as they become known.
pub(super) struct Seeds {
    own: Own,
    /// Per seed `None` while unknown, then its addresses, each with whether it is this node's own.
    addresses: Mutex<Vec<Option<BTreeMap<SocketAddr, bool>>>>,
    is_alone: AtomicBool,
}

impl Seeds {
    /// Starts the lookups in `tasks`. They never end by themselves.
    pub fn start(
        seeds: &[HostPort],
        listen: SocketAddr,
        advertise: SocketAddr,
        lookup: &Lookup,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let addresses = Mutex::new(vec![None; seeds.len()]);
        let found = Arc::new(Self { own: Own { listen, advertise }, addresses, is_alone: true.into() });
        for (index, seed) in seeds.iter().enumerate() {
            match literal(seed) {
                Some(address) => found.set(index, &[address]),
                None => _ = tasks.spawn(found.clone().keep_looking_up(seed.clone(), index, lookup.clone())),
            }
        }
        found
    }

    fn set(&self, index: usize, addresses: &[SocketAddr]) {
        let addresses = addresses.iter().map(|address| (*address, self.own.is(*address))).collect();
        self.addresses.lock()[index] = Some(addresses);
    }

    /// Tells the lookups whether this node knows no other member.
    pub fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::Relaxed);
    }

    /// The known addresses of seeds that are not this node, each once.
    pub fn others(&self) -> Vec<SocketAddr> {
        self.known().into_iter().filter(|(_, is_own)| !is_own).map(|(address, _)| address).collect()
    }

    fn known(&self) -> BTreeMap<SocketAddr, bool> {
        self.addresses.lock().iter().flatten().flat_map(BTreeMap::clone).collect()
    }

    /// A gossip state that has only the facts about the seeds. `is_heard`: whether a live node has this address.
    pub fn gossip_state(&self, is_heard: impl Fn(SocketAddr) -> bool) -> GossipState {
        let are_known = self.addresses.lock().iter().all(Option::is_some);
        let mut known = Vec::from_iter(self.known());
        known.sort_by_cached_key(|(address, _)| address.to_string());
        let heard: Vec<_> = known.into_iter().map(|(address, is_own)| is_own || is_heard(address)).collect();
        GossipState {
            seeds_are_me: are_known && self.others().is_empty(),
            seeds_silent: !are_known || heard.contains(&false),
            seeds_heard: SeedsHeard::of(&heard),
            ..GossipState::default()
        }
    }

    async fn keep_looking_up(self: Arc<Self>, seed: HostPort, index: usize, lookup: Lookup) {
        let mut throttle = LogThrottle::default();
        loop {
            let usable = lookup(seed.clone()).await.and_then(|mut addresses| {
                addresses.retain(|address| self.own.can_reach(*address));
                if addresses.is_empty() {
                    return Err(io::Error::other("it has no address that this node can reach"));
                }
                Ok(addresses)
            });
            match &usable {
                Ok(addresses) => self.set(index, addresses),
                // Keep the previous addresses, so that a failing name server does not break up the cluster.
                Err(error) if throttle.due() => tracing::warn!(name = %seed.host, port = seed.port, %error,
                    "a seed in ephpm_kv.join does not resolve; trying again"),
                Err(_) => {}
            }
            for _ in 0..RETRIES_TO_REFRESH {
                tokio::time::sleep(RETRY).await;
                if usable.is_err() || self.is_alone.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed(host: &str, port: u16) -> HostPort {
        HostPort { host: host.into(), port }
    }

    impl Seeds {
        fn are_heard(&self, is_heard: impl Fn(SocketAddr) -> bool) -> bool {
            !self.gossip_state(is_heard).seeds_silent
        }

        fn are_me(&self) -> bool {
            self.gossip_state(|_| true).seeds_are_me
        }
    }

    #[test]
    fn own_addresses_are_recognised() {
        let plain = Own { listen: "10.0.0.1:7".parse().unwrap(), advertise: "198.51.100.9:70".parse().unwrap() };
        assert!(plain.is("10.0.0.1:7".parse().unwrap()));
        assert!(plain.is("198.51.100.9:70".parse().unwrap()));
        assert!(!plain.is("198.51.100.9:7".parse().unwrap()));
        assert!(!plain.is("10.0.0.2:7".parse().unwrap()));
        let wildcard = Own { listen: "0.0.0.0:7".parse().unwrap(), advertise: "198.51.100.9:7".parse().unwrap() };
        assert!(wildcard.is("127.0.0.1:7".parse().unwrap()));
        assert!(!wildcard.is("192.0.2.1:7".parse().unwrap()));
    }

    #[test]
    fn own_address_as_seed_is_not_another_node() {
        let me = "127.0.0.1:7".parse().unwrap();
        assert!(!names_others(&[], me, me));
        assert!(!names_others(&[seed("127.0.0.1", 7), seed("localhost", 7)], me, me));
        assert!(names_others(&[seed("127.0.0.1", 7), seed("127.0.0.1", 8)], me, me));
        assert!(names_others(&[seed("web2.example", 7)], me, me));
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_retried_and_own_addresses_left_out() {
        let known = Arc::new(std::sync::atomic::AtomicBool::new(false));
        let (asks, mut asked) = tokio::sync::mpsc::unbounded_channel();
        let lookup: Lookup = {
            let known = known.clone();
            Arc::new(move |_| {
                let _ = asks.send(());
                let known = known.load(std::sync::atomic::Ordering::Relaxed);
                Box::pin(async move {
                    if !known {
                        return Err(io::Error::other("no such name"));
                    }
                    Ok(["127.0.0.1:7", "127.0.0.1:8", "[2001:db8::1]:8"].map(|text| text.parse().unwrap()).into())
                })
            })
        };
        let me = "127.0.0.1:7".parse().unwrap();
        let mut tasks = JoinSet::new();
        let seeds = Seeds::start(&[seed("web.example", 7), seed("127.0.0.1", 7)], me, me, &lookup, &mut tasks);
        asked.recv().await.unwrap();
        asked.recv().await.unwrap();
        assert!(seeds.others().is_empty());
        assert!(!seeds.are_me());
        assert!(!seeds.are_heard(|_| true), "one is not known yet");
        known.store(true, std::sync::atomic::Ordering::Relaxed);
        let resolved = async {
            while seeds.others().is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(5), resolved).await.unwrap();
        let other = "127.0.0.1:8".parse().unwrap();
        assert_eq!(seeds.others(), [other]);
        assert!(!seeds.are_me());
        assert!(seeds.are_heard(|address| address == other) && !seeds.are_heard(|_| false));
    }

    #[tokio::test]
    async fn seeds_that_are_all_this_node_are_known_at_once() {
        let me = "127.0.0.1:7".parse().unwrap();
        let seeds = Seeds::start(&[seed("127.0.0.1", 7)], me, me, &system_lookup(), &mut JoinSet::new());
        assert!(seeds.are_me());
        assert!(seeds.others().is_empty());
    }
}
