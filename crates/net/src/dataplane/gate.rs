//! Limits the connections of a listener: in total, per source address, and during the handshake.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Limits;

/// The source of a connection, as the kernel reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Caller {
    /// Over TCP, from this address.
    Remote(IpAddr),
    /// A process of this host.
    Local,
}

impl Caller {
    /// The unit that limits apply to: an IPv4 address, or an IPv6 /64, because one host can have a whole /64.
    fn source(self) -> Self {
        match self {
            Self::Remote(ip) => match ip.to_canonical() {
                IpAddr::V6(ip) => Self::Remote(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
                ip => Self::Remote(ip),
            },
            Self::Local => self,
        }
    }
}

/// One source may use `1 / SOURCE_DIVISOR` of each limit.
const SOURCE_DIVISOR: usize = 4;

/// Direct connections of PHP processes may use `1 / PROCESS_DIVISOR` of the connections. A process can fall back to its
/// host's node, and that node must always be able to connect.
const PROCESS_DIVISOR: usize = 2;

/// A connection whose handshake is not done.
struct HalfOpen {
    id: u64,
    source: Caller,
    /// Notified when the connection is evicted.
    eviction: Arc<Notify>,
}

#[derive(Default)]
struct Counts {
    ids: u64,
    /// Number of connections per source.
    sources: HashMap<Caller, usize>,
    /// Number of direct connections of PHP processes per source.
    processes: HashMap<Caller, usize>,
    /// Oldest first.
    half_open: VecDeque<HalfOpen>,
}

impl Counts {
    /// If at least `most` half-open connections match `which`, evicts the oldest of them.
    fn evict_oldest(&mut self, most: usize, which: impl Fn(&HalfOpen) -> bool) {
        if self.half_open.iter().filter(|one| which(one)).count() >= most
            && let Some(oldest) = self.half_open.iter().position(which)
            && let Some(oldest) = self.half_open.remove(oldest)
        {
            oldest.eviction.notify_one();
        }
    }
}

/// The connection limiter of one listener.
pub(super) struct Gate {
    limits: Limits,
    counts: Mutex<Counts>,
}

impl Gate {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, counts: Mutex::default() })
    }

    /// Admits a connection unless there are too many. If too many are half-open, evicts the oldest half-open one: a
    /// real peer completes its handshake quickly.
    pub(super) fn enter(self: &Arc<Self>, caller: Caller) -> Option<Permit> {
        let source = caller.source();
        let limits = &self.limits;
        // All processes of this host are one source, so only the total limits apply to them.
        let divisor = if source == Caller::Local { 1 } else { SOURCE_DIVISOR };
        let mut counts = self.counts.lock();
        let (all, of_source) =
            (counts.sources.values().sum::<usize>(), counts.sources.get(&source).copied().unwrap_or(0));
        if all >= limits.connections_max || of_source >= limits.connections_max / divisor {
            return None;
        }
        counts.evict_oldest(limits.half_open_max / divisor, |one| one.source == source);
        counts.evict_oldest(limits.half_open_max, |_| true);
        counts.ids += 1;
        let (id, eviction) = (counts.ids, Arc::new(Notify::new()));
        *counts.sources.entry(source).or_default() += 1;
        counts.half_open.push_back(HalfOpen { id, source, eviction: eviction.clone() });
        Some(Permit { gate: self.clone(), source, id, eviction, process: false })
    }
}

/// Counts a connection against the limits until it is dropped.
pub(super) struct Permit {
    gate: Arc<Gate>,
    source: Caller,
    id: u64,
    eviction: Arc<Notify>,
    process: bool,
}

impl Permit {
    /// Counts the connection as a PHP process's. Returns `false` if there are too many of those.
    pub(super) fn admit_process(&mut self) -> bool {
        let most = self.gate.limits.connections_max / PROCESS_DIVISOR;
        let mut counts = self.gate.counts.lock();
        let of_source = counts.processes.get(&self.source).copied().unwrap_or(0);
        self.process = counts.processes.values().sum::<usize>() < most && of_source < most / SOURCE_DIVISOR;
        if self.process {
            *counts.processes.entry(self.source).or_default() += 1;
        }
        self.process
    }

    /// Records that the handshake has completed or failed.
    pub(super) fn end_handshake(&self) {
        self.gate.counts.lock().half_open.retain(|one| one.id != self.id);
    }

    /// Completes when the connection is evicted. That happens only during its handshake.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.end_handshake();
        let mut counts = self.gate.counts.lock();
        decrement(&mut counts.sources, self.source);
        if self.process {
            decrement(&mut counts.processes, self.source);
        }
    }
}

fn decrement(counts: &mut HashMap<Caller, usize>, source: Caller) {
    if let Some(count) = counts.get_mut(&source) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(ip: &str) -> Caller {
        Caller::Remote(ip.parse().unwrap())
    }

    fn gate() -> Arc<Gate> {
        Gate::new(Limits { connections_max: 40, half_open_max: 8, ..Limits::new(1 << 20) })
    }

    async fn is_evicted(permit: &Permit) -> bool {
        tokio::time::timeout(std::time::Duration::ZERO, permit.evicted()).await.is_ok()
    }

    #[tokio::test]
    async fn eviction_takes_the_oldest_half_open_connection() {
        let gate = gate();
        let silent: Vec<Permit> = (0..3).filter_map(|_| gate.enter(from("192.0.2.1"))).collect();
        assert!(is_evicted(&silent[0]).await, "the third of one place takes the first one's");
        assert!(!is_evicted(&silent[1]).await && !is_evicted(&silent[2]).await);
        let others: Vec<Permit> = (2..9).filter_map(|last| gate.enter(from(&format!("192.0.2.{last}")))).collect();
        assert_eq!(others.len(), 7);
        assert!(is_evicted(&silent[1]).await, "the ninth in all takes the oldest one's");
        assert!(!is_evicted(&others[0]).await);
    }

    #[test]
    fn one_source_gets_a_quarter_and_its_counts_are_released() {
        let gate = gate();
        let enter = |caller| gate.enter(caller).inspect(Permit::end_handshake);
        let many: Vec<Permit> = std::iter::from_fn(|| enter(from("192.0.2.1"))).collect();
        assert_eq!(many.len(), 10);
        assert!(enter(from("::ffff:192.0.2.1")).is_none(), "the same in other words");
        assert!(enter(from("192.0.2.2")).is_some());
        drop(many);
        let counts = gate.counts.lock();
        assert!(counts.sources.is_empty() && counts.half_open.is_empty());
    }

    #[test]
    fn processes_leave_room_for_their_nodes() {
        let gate = gate();
        let enter = || gate.enter(from("192.0.2.1")).inspect(Permit::end_handshake);
        let mut processes: Vec<Permit> = (0..7).filter_map(|_| enter()).collect();
        let admitted = processes.iter_mut().map(Permit::admit_process).filter(|admitted| *admitted).count();
        assert_eq!(admitted, 5, "half of this place's ten");
        drop(processes);
        assert!(enter().unwrap().admit_process());
        assert!(gate.counts.lock().processes.is_empty());
    }

    #[test]
    fn an_ipv6_network_is_one_source_and_local_callers_get_the_full_limit() {
        assert_eq!(from("2001:db8::1").source(), from("2001:db8::ffff:0:1").source());
        assert_ne!(from("2001:db8::1").source(), from("2001:db8:0:1::1").source());
        let gate = gate();
        assert_eq!(std::iter::from_fn(|| gate.enter(Caller::Local)).collect::<Vec<_>>().len(), 40);
    }
}
