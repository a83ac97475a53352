//! Limits the connections of a listener: those in their handshake by source address, the admitted ones in total.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Limits;
use super::descriptors::DirectPermit;

/// The source of a connection, as the kernel reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Caller {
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

/// One source may have `1 / SOURCE_DIVISOR` of the half-open connections.
const SOURCE_DIVISOR: usize = 4;

/// So many direct connections keep their buffers between two requests.
const BUFFERED_MAX: u64 = 128;

/// A connection that is in its handshake, or has failed it.
struct HalfOpen {
    id: u64,
    /// `None`: only the total limit applies.
    source: Option<Caller>,
    /// Notified when the connection is evicted.
    eviction: Arc<Notify>,
}

#[derive(Default)]
struct Counts {
    ids: u64,
    /// The admitted connections, except for direct ones.
    admitted: usize,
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

    /// Counts a new connection. If too many are half-open, evicts the oldest: a real peer completes its handshake quickly.
    pub(super) fn enter(self: &Arc<Self>, caller: Caller) -> Permit {
        let source = (caller != Caller::Local).then(|| caller.source());
        let mut counts = self.counts.lock();
        if source.is_some() {
            counts.evict_oldest(self.limits.half_open_max / SOURCE_DIVISOR, |one| one.source == source);
        }
        counts.evict_oldest(self.limits.half_open_max, |_| true);
        counts.ids += 1;
        let (id, eviction) = (counts.ids, Arc::new(Notify::new()));
        counts.half_open.push_back(HalfOpen { id, source, eviction: eviction.clone() });
        Permit { gate: self.clone(), id, eviction, stage: Stage::HalfOpen }
    }
}

enum Stage {
    HalfOpen,
    Admitted,
    Direct(DirectPermit),
}

/// Counts a connection against the limits until it is dropped.
pub(super) struct Permit {
    gate: Arc<Gate>,
    id: u64,
    eviction: Arc<Notify>,
    stage: Stage,
}

impl Permit {
    /// The first message was made with the secret. It may be a replay, so the connection stays half-open. But it no
    /// longer counts for its source, which all workers of a cluster may share.
    pub(super) fn note_secret(&self) {
        if let Some(one) = self.gate.counts.lock().half_open.iter_mut().rfind(|one| one.id == self.id) {
            one.source = None;
        }
    }

    /// Ends the handshake. Direct connections take no room from nodes, to which they fall back. Error: why there is no room.
    pub(super) fn admit(&mut self, is_direct: bool) -> Result<(), &'static str> {
        let mut counts = self.gate.counts.lock();
        self.stage = if is_direct {
            let refusal = "too many direct connections for ulimit -n: further PHP processes call through their nodes";
            Stage::Direct(DirectPermit::take().ok_or(refusal)?)
        } else if counts.admitted < self.gate.limits.connections_max {
            counts.admitted += 1;
            Stage::Admitted
        } else {
            return Err("too many connections");
        };
        counts.half_open.retain(|one| one.id != self.id);
        Ok(())
    }

    /// Whether the connection may keep its buffers while it is idle.
    pub(super) fn keeps_buffers(&self) -> bool {
        !matches!(&self.stage, Stage::Direct(permit) if permit.earlier() >= BUFFERED_MAX)
    }

    /// Completes when the connection is evicted. That happens only while it is half-open.
    pub(super) fn evicted(&self) -> impl Future<Output = ()> + use<> {
        let eviction = self.eviction.clone();
        async move { eviction.notified().await }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        match self.stage {
            Stage::HalfOpen => self.gate.counts.lock().half_open.retain(|one| one.id != self.id),
            Stage::Admitted => self.gate.counts.lock().admitted -= 1,
            Stage::Direct(_) => {}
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
        let silent: Vec<Permit> = (0..3).map(|_| gate.enter(from("192.0.2.1"))).collect();
        assert!(is_evicted(&silent[0]).await, "the third of one place takes the first one's");
        assert!(!is_evicted(&silent[1]).await && !is_evicted(&silent[2]).await);
        let others: Vec<Permit> = (2..9).map(|last| gate.enter(from(&format!("192.0.2.{last}")))).collect();
        assert!(is_evicted(&silent[1]).await, "the ninth in all takes the oldest one's");
        assert!(!is_evicted(&others[0]).await);
    }

    #[tokio::test]
    async fn only_the_total_limit_evicts_a_connection_that_has_shown_the_secret() {
        let gate = gate();
        let enter = |_| gate.enter(from("192.0.2.1"));
        let workers: Vec<Permit> = (0..6).map(enter).inspect(Permit::note_secret).collect();
        let silent: Vec<Permit> = (0..50).map(enter).collect();
        assert!(is_evicted(&silent[47]).await && !is_evicted(&workers[0]).await);
        let _replays: Vec<Permit> = (0..50).map(enter).inspect(Permit::note_secret).collect();
        assert_eq!(gate.counts.lock().half_open.len(), 8);
    }

    #[test]
    fn one_source_gets_all_admitted_connections_and_direct_ones_leave_them_to_nodes() {
        let gate = gate();
        let admit = |is_direct| {
            let mut permit = gate.enter(from("192.0.2.1"));
            permit.admit(is_direct).ok().map(|()| permit)
        };
        let direct: Vec<Permit> = (0..100).filter_map(|_| admit(true)).collect();
        let nodes: Vec<Permit> = (0..100).filter_map(|_| admit(false)).collect();
        assert_eq!((direct.len(), nodes.len()), (100, 40));
        drop(nodes);
        let counts = gate.counts.lock();
        assert_eq!((counts.admitted, counts.half_open.len()), (0, 0));
    }

    #[test]
    fn an_ipv6_network_is_one_source_and_local_callers_get_the_full_limit() {
        assert_eq!(from("::ffff:192.0.2.1").source(), from("192.0.2.1").source());
        assert_eq!(from("2001:db8::1").source(), from("2001:db8::ffff:0:1").source());
        assert_ne!(from("2001:db8::1").source(), from("2001:db8:0:1::1").source());
        let gate = gate();
        let _local: Vec<Permit> = (0..20).map(|_| gate.enter(Caller::Local)).collect();
        assert_eq!(gate.counts.lock().half_open.len(), 8);
    }
}
