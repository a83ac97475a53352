//! Measures what must not grow with the age of a cluster.

use std::net::UdpSocket;
use std::os::fd::FromRawFd;
use std::time::{Duration, Instant};

use support::PATIENCE;
use support::fpm::client::Client;
use support::fpm::{need_own_namespaces, proc};

use super::articles::Articles;
use super::pods::{PODS, Pods};
use super::violations::Violations;
use super::{job, numbers};

const GOSSIP_SAMPLE: Duration = Duration::from_secs(3);
/// New clusters differ by some percent, so a ratio is taken against several.
const REFERENCES: usize = 3;
/// Timings of each reference.
const TURNS: usize = 50;

/// The middle one of the values. Panics without any.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The mean bytes of a counter, on the pod that has the largest.
pub fn counter_bytes(pods: &[Client]) -> f64 {
    pods.iter().flat_map(|pod| numbers(pod, job("counter_bytes"))).fold(0.0, f64::max)
}

/// The mean KiB that a node has beside its segment.
pub fn node_kib(pods: &[Client]) -> f64 {
    let sum: u64 = pods.iter().map(|pod| proc::status_number(pod.node_pid(), "RssAnon")).sum();
    sum as f64 / pods.len() as f64
}

/// The bytes a second of all datagrams in the test's own network.
pub fn gossip_rate() -> f64 {
    need_own_namespaces();
    // SAFETY: no memory is involved.
    let descriptor = unsafe { libc::socket(libc::AF_INET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, libc::IPPROTO_UDP) };
    assert!(descriptor >= 0, "a raw socket: {}", std::io::Error::last_os_error());
    // SAFETY: the descriptor is open, and has no other owner.
    let copies = unsafe { UdpSocket::from_raw_fd(descriptor) };
    copies.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut datagram = vec![0; 1 << 16];
    let mut bytes = 0;
    let start = Instant::now();
    while start.elapsed() < GOSSIP_SAMPLE {
        bytes += copies.recv(&mut datagram).expect("gossip");
    }
    bytes as f64 / start.elapsed().as_secs_f64()
}

/// The time of a local and of a remote increment, as ratios to those of a new cluster. The two clusters take turns, so
/// other work on the machine slows both alike.
pub fn increment_ratios(pods: &[Client], articles: &mut Articles, violations: &mut Violations) -> [f64; 2] {
    let mut times = Vec::new();
    for _ in 0..REFERENCES {
        let mut reference = Pods::default();
        reference.add(PODS);
        let new_pods = reference.clients();
        let mut new_articles = Articles::create(&new_pods, violations);
        reference.fill_memory();
        times.extend((0..TURNS).map(|_| (articles.time(pods), new_articles.time(&new_pods))));
    }
    [0, 1].map(|path| median(times.iter().map(|(old, new)| old[path] / new[path])))
}
