//! Limits on connections: in total, per source, and before the handshake.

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
    /// The unit of the limit per source: an address, or the 64-bit network that one IPv6 host has to itself.
    fn place(self) -> Self {
        match self {
            Self::Remote(ip) => match ip.to_canonical() {
                IpAddr::V6(ip) => Self::Remote(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
                ip => Self::Remote(ip),
            },
            Self::Local => self,
        }
    }
}

/// One place may have this part of all connections.
const PLACE_SHARE: usize = 4;

/// Direct connections of PHP processes get at most this part of all connections. Nodes need the rest, and a process can
/// use its node.
const PROCESS_SHARE: usize = 2;

/// A connection whose handshake is not done.
struct HalfOpen {
    id: u64,
    place: Caller,
    /// Notified when the connection must close.
    push: Arc<Notify>,
}

#[derive(Default)]
struct Counts {
    ids: u64,
    /// All connections by place.
    places: HashMap<Caller, usize>,
    /// Those of them that are PHP processes'.
    processes: HashMap<Caller, usize>,
    /// Oldest first.
    half_open: VecDeque<HalfOpen>,
}

impl Counts {
    /// Ends the oldest half-open connection if there are `most` of those that `which` picks.
    fn push_out(&mut self, most: usize, which: impl Fn(&HalfOpen) -> bool) {
        if self.half_open.iter().filter(|one| which(one)).count() >= most
            && let Some(oldest) = self.half_open.iter().position(which)
            && let Some(oldest) = self.half_open.remove(oldest)
        {
            oldest.push.notify_one();
        }
    }
}

/// The gate of one listener.
pub(super) struct Gate {
    limits: Limits,
    counts: Mutex<Counts>,
}

impl Gate {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, counts: Mutex::default() })
    }

    /// Admits a connection unless there are too many. Among unfinished handshakes the oldest is closed first, since a
    /// real peer finishes quickly.
    pub(super) fn enter(self: &Arc<Self>, caller: Caller) -> Option<Permit> {
        let place = caller.place();
        let limits = &self.limits;
        // The host's own processes are counted in all only: there is one place for them.
        let share = if place == Caller::Local { 1 } else { PLACE_SHARE };
        let mut counts = self.counts.lock();
        let (all, of_place) = (counts.places.values().sum::<usize>(), counts.places.get(&place).copied().unwrap_or(0));
        if all >= limits.connections_max || of_place >= limits.connections_max / share {
            return None;
        }
        counts.push_out(limits.half_open_max / share, |one| one.place == place);
        counts.push_out(limits.half_open_max, |_| true);
        counts.ids += 1;
        let (id, push) = (counts.ids, Arc::new(Notify::new()));
        *counts.places.entry(place).or_default() += 1;
        counts.half_open.push_back(HalfOpen { id, place, push: push.clone() });
        Some(Permit { gate: self.clone(), place, id, push, process: false })
    }
}

/// A connection that is counted while this lives.
pub(super) struct Permit {
    gate: Arc<Gate>,
    place: Caller,
    id: u64,
    push: Arc<Notify>,
    process: bool,
}

impl Permit {
    /// It is a PHP process's; whether there is room for one more of these.
    pub(super) fn is_process(&mut self) -> bool {
        let most = self.gate.limits.connections_max / PROCESS_SHARE;
        let mut counts = self.gate.counts.lock();
        let of_place = counts.processes.get(&self.place).copied().unwrap_or(0);
        self.process = counts.processes.values().sum::<usize>() < most && of_place < most / PLACE_SHARE;
        if self.process {
            *counts.processes.entry(self.place).or_default() += 1;
        }
        self.process
    }

    /// Its handshake is done, or given up.
    pub(super) fn is_through(&self) {
        self.gate.counts.lock().half_open.retain(|one| one.id != self.id);
    }

    /// Completes when the connection has to go, which happens before it is through only.
    pub(super) async fn is_pushed_out(&self) {
        self.push.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.is_through();
        let mut counts = self.gate.counts.lock();
        take_off(&mut counts.places, self.place);
        if self.process {
            take_off(&mut counts.processes, self.place);
        }
    }
}

fn take_off(counts: &mut HashMap<Caller, usize>, place: Caller) {
    if let Some(count) = counts.get_mut(&place) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&place);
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

    async fn is_out(pass: &Permit) -> bool {
        tokio::time::timeout(std::time::Duration::ZERO, pass.is_pushed_out()).await.is_ok()
    }

    #[tokio::test]
    async fn who_says_nothing_makes_room_for_who_comes_later() {
        let gate = gate();
        let silent: Vec<Permit> = (0..3).filter_map(|_| gate.enter(from("192.0.2.1"))).collect();
        assert!(is_out(&silent[0]).await, "the third of one place takes the first one's");
        assert!(!is_out(&silent[1]).await && !is_out(&silent[2]).await);
        let others: Vec<Permit> = (2..9).filter_map(|last| gate.enter(from(&format!("192.0.2.{last}")))).collect();
        assert_eq!(others.len(), 7);
        assert!(is_out(&silent[1]).await, "the ninth in all takes the oldest one's");
        assert!(!is_out(&others[0]).await);
    }

    #[test]
    fn one_place_has_a_quarter_of_all_and_leaves_nothing_behind() {
        let gate = gate();
        let enter = |caller| gate.enter(caller).inspect(Permit::is_through);
        let many: Vec<Permit> = std::iter::from_fn(|| enter(from("192.0.2.1"))).collect();
        assert_eq!(many.len(), 10);
        assert!(enter(from("::ffff:192.0.2.1")).is_none(), "the same in other words");
        assert!(enter(from("192.0.2.2")).is_some());
        drop(many);
        let counts = gate.counts.lock();
        assert!(counts.places.is_empty() && counts.half_open.is_empty());
    }

    #[test]
    fn processes_leave_room_for_their_nodes() {
        let gate = gate();
        let enter = || gate.enter(from("192.0.2.1")).inspect(Permit::is_through);
        let mut processes: Vec<Permit> = (0..7).filter_map(|_| enter()).collect();
        let admitted = processes.iter_mut().map(Permit::is_process).filter(|admitted| *admitted).count();
        assert_eq!(admitted, 5, "half of this place's ten");
        drop(processes);
        assert!(enter().unwrap().is_process());
        assert!(gate.counts.lock().processes.is_empty());
    }

    #[test]
    fn a_network_of_ipv6_is_one_place_and_the_host_has_all() {
        assert_eq!(from("2001:db8::1").place(), from("2001:db8::ffff:0:1").place());
        assert_ne!(from("2001:db8::1").place(), from("2001:db8:0:1::1").place());
        let gate = gate();
        assert_eq!(std::iter::from_fn(|| gate.enter(Caller::Local)).collect::<Vec<_>>().len(), 40);
    }
}
