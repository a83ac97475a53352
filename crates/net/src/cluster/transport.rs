//! The UDP transport for chitchat. It limits the [`pace`] of requests, edits [`digests`], splits long messages into
//! [`parts`], and encrypts each datagram if the cluster has a secret.
//!
//! No datagram can make this layer end the gossip. A datagram that cannot be decrypted or decoded is dropped and
//! counted. A failed send is treated as a lost datagram.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use kv_store::error::SetupError;
use kv_store::log_throttle::{KeyedLogThrottle, LogThrottle};

use super::GossipConfig;
use crate::seal::datagram::{Exchange, Opened};

mod digests;
mod pace;
mod parts;

use digests::Digests;
use pace::Pace;
use parts::{Joiner, MESSAGE_MAX, PART_MAX, Part};

/// Largest accepted datagram in bytes. This is the limit of UDP over IPv4.
const DATAGRAM_MAX: usize = 65_507;

/// Requested size of the receive buffer, in bytes. It must hold a burst of full-size replies from many nodes.
const RECEIVE_BUFFER: usize = 4 << 20;

/// Time between two changes of the token. This limits how long a withheld datagram is still accepted.
const TOKEN_LIFE: Duration = Duration::from_secs(60);

/// Other tasks get a turn after so many dropped datagrams, so that a flood does not starve calls. With one for each, a
/// busy node could drop outdated datagrams more slowly than they come.
const DROPS_PER_TURN: u64 = 32;

/// So many receive errors in a row mean that the socket is broken.
const ERRORS_IN_A_ROW_MAX: u32 = 100;

/// Counters of the gossip socket since the node started.
#[derive(Debug, Default)]
pub struct GossipStats {
    /// Datagrams dropped: too long, not decodable, or with bytes left over.
    pub undecodable: AtomicU64,
    /// Datagrams dropped because they were not sealed with this cluster's secret.
    pub unopened: AtomicU64,
    /// Datagrams dropped because they belong to another cluster.
    pub foreign: AtomicU64,
    /// Datagrams that were sent.
    pub sent_datagrams: AtomicU64,
    /// Their bytes, without the headers of IP and UDP.
    pub sent_bytes: AtomicU64,
    /// Starts of the gossip task after the first.
    pub restarts: AtomicU64,
}

impl GossipStats {
    /// The number of datagrams dropped for any reason.
    pub fn refused(&self) -> u64 {
        [&self.undecodable, &self.unopened, &self.foreign].map(|counter| counter.load(Ordering::Relaxed)).iter().sum()
    }
}

fn bump(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Binds the gossip socket. Fails if the address is not available.
pub fn bind(listen: SocketAddr) -> Result<UdpSocket, SetupError> {
    UdpSocket::bind(listen).map_err(|error| SetupError::new(format!("ephpm_kv.bind (UDP {listen})"), error))
}

/// Makes a bound socket fit for gossip: non-blocking, with a large receive buffer where the system allows one.
pub(super) fn prepare(socket: &UdpSocket) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    // Exceeding net.core.rmem_max needs CAP_NET_ADMIN. Without it the kernel caps the size.
    if rustix::net::sockopt::set_socket_recv_buffer_size_force(socket, RECEIVE_BUFFER).is_err() {
        let _ = rustix::net::sockopt::set_socket_recv_buffer_size(socket, RECEIVE_BUFFER);
    }
    Ok(())
}

/// Whether `ip` is an address of this host. Only then does the kernel choose `ip` itself as the source address for it.
/// A successful bind would prove nothing, because of `net.ipv4.ip_nonlocal_bind`. Sends no packet.
pub(super) fn is_local(ip: IpAddr) -> bool {
    let source = || {
        let any: IpAddr = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((ip, 9))?;
        socket.local_addr()
    };
    ip.is_loopback() || source().is_ok_and(|source| source.ip() == ip)
}

/// A socket for both IP versions reports an IPv4 peer in the mapped form.
pub(super) fn canonical(address: SocketAddr) -> SocketAddr {
    (address.ip().to_canonical(), address.port()).into()
}

/// Gives chitchat duplicates of one bound UDP socket, so that the port stays bound while the gossip task restarts.
pub(super) struct UdpTransport {
    /// It has been through [`prepare`].
    pub socket: UdpSocket,
    pub cfg: GossipConfig,
    /// This node, with the chitchat generation of the current task.
    pub me: ChitchatId,
    pub stats: Arc<GossipStats>,
}

#[async_trait]
impl Transport for UdpTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(GossipSocket {
            socket: tokio::net::UdpSocket::from_std(self.socket.try_clone()?)?,
            cluster_id: self.cfg.cluster_id.clone(),
            exchange: self.cfg.seals.clone().map(|seals| Exchange::new(seals, crate::random::fill)),
            token_since: Instant::now(),
            stats: self.stats.clone(),
            incoming: vec![0; DATAGRAM_MAX],
            pace: Pace::new(),
            digests: Digests::new(self.me.clone()),
            joiner: Joiner::default(),
            // Peers may still hold parts of an earlier run.
            number: self.me.generation_id as u32,
            foreign: LogThrottle::default(),
            unopened: KeyedLogThrottle::default(),
        }))
    }
}

struct GossipSocket {
    socket: tokio::net::UdpSocket,
    cluster_id: String,
    /// Encrypts and decrypts datagrams, if there is a secret.
    exchange: Option<Exchange>,
    token_since: Instant,
    stats: Arc<GossipStats>,
    incoming: Vec<u8>,
    pace: Pace,
    digests: Digests,
    joiner: Joiner,
    /// The number of the last message. Only its parts carry it.
    number: u32,
    foreign: LogThrottle,
    unopened: KeyedLogThrottle<IpAddr>,
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, mut message: ChitchatMessage) -> anyhow::Result<()> {
        if matches!(message, ChitchatMessage::Syn { .. }) && !self.pace.allows(to) {
            return Ok(());
        }
        self.digests.edit_to_send(to, &mut message)?;
        let message = message.serialize_to_vec();
        self.number = self.number.wrapping_add(1);
        let datagrams = if message.len() <= PART_MAX { vec![message] } else { parts::split(self.number, &message) };
        for datagram in datagrams {
            let datagram = self.sealed(to, datagram);
            if let Err(error) = self.socket.send_to(&datagram, to).await {
                // The failure detector handles unreachable peers. chitchat would only log an error at each tick.
                tracing::debug!(%to, %error, "cannot send a gossip datagram");
            } else {
                bump(&self.stats.sent_datagrams);
                self.stats.sent_bytes.fetch_add(datagram.len() as u64, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let mut errors = 0;
        let mut tries = 0_u64;
        loop {
            tries += 1;
            if tries.is_multiple_of(DROPS_PER_TURN) {
                tokio::task::yield_now().await;
            }
            let (len, from) = match self.socket.recv_from(&mut self.incoming).await {
                Ok(received) => received,
                Err(error) if errors < ERRORS_IN_A_ROW_MAX => {
                    errors += 1;
                    tracing::debug!(%error, "cannot receive a gossip datagram");
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            errors = 0;
            let opened = self.exchange.as_mut().map(|exchange| exchange.open(from, &self.incoming[..len]));
            let datagram = match &opened {
                None => &self.incoming[..len],
                Some(Ok(Opened::Message(datagram))) => datagram,
                Some(Ok(Opened::Answer(to, answer))) => {
                    let _ = self.socket.try_send_to(answer, *to);
                    continue;
                }
                Some(Ok(Opened::Nothing)) => continue,
                Some(Err(why)) => {
                    bump(&self.stats.unopened);
                    if self.unopened.due(from.ip()) {
                        tracing::warn!(%from, "dropped a gossip datagram: {why}");
                    }
                    continue;
                }
            };
            let message = match Part::parse(datagram).map(|part| self.joiner.add(from, &part)) {
                None => decode(datagram),
                Some(Some(joined)) => decode(&joined),
                Some(None) => continue,
            };
            let Some(mut message) = message else {
                bump(&self.stats.undecodable);
                continue;
            };
            if self.is_ours(from, &message) {
                self.digests.edit_received(from, &mut message)?;
                return Ok((from, message));
            }
            bump(&self.stats.foreign);
        }
    }
}

impl GossipSocket {
    /// Encrypts a datagram if the cluster has a secret.
    fn sealed(&mut self, to: SocketAddr, datagram: Vec<u8>) -> Vec<u8> {
        let Some(exchange) = &mut self.exchange else { return datagram };
        if self.token_since.elapsed() >= TOKEN_LIFE {
            self.token_since = Instant::now();
            exchange.renew_token();
        }
        exchange.seal(to, &datagram)
    }

    /// Whether the message belongs to this cluster. Rejects others here, because chitchat would log every one.
    fn is_ours(&mut self, from: SocketAddr, message: &ChitchatMessage) -> bool {
        match message {
            ChitchatMessage::Syn { cluster_id, .. } if *cluster_id != self.cluster_id => {
                let answer = self.sealed(from, ChitchatMessage::BadCluster.serialize_to_vec());
                let _ = self.socket.try_send_to(&answer, from);
                if self.foreign.due() {
                    tracing::warn!(%from, theirs = %cluster_id, ours = %self.cluster_id,
                        "a node of another cluster (ephpm_kv.cluster_id) gossips with this one");
                }
                false
            }
            ChitchatMessage::BadCluster => {
                if self.foreign.due() {
                    tracing::warn!(%from, ours = %self.cluster_id,
                        "the node there belongs to another cluster (ephpm_kv.cluster_id)");
                }
                false
            }
            _ => true,
        }
    }
}

/// Whether a decrypted datagram holds exactly one gossip message, or a part of one.
pub fn is_message(datagram: &[u8]) -> bool {
    Part::parse(datagram).is_some() || decode(datagram).is_some()
}

/// `None`: the bytes are not exactly one message, or the decoder panicked.
fn decode(bytes: &[u8]) -> Option<ChitchatMessage> {
    if bytes.len() > MESSAGE_MAX {
        return None;
    }
    let mut rest = bytes;
    let message = catch_unwind(AssertUnwindSafe(|| ChitchatMessage::deserialize(&mut rest))).ok()?.ok()?;
    rest.is_empty().then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_datagrams_decode() {
        let good = ChitchatMessage::BadCluster.serialize_to_vec();
        assert!(matches!(decode(&good), Some(ChitchatMessage::BadCluster)));
        assert!(decode(&[good.as_slice(), b"x"].concat()).is_none());
        assert!(decode(&good[..good.len() - 1]).is_none());
        assert!(decode(b"").is_none());
        assert!(decode(&vec![0; DATAGRAM_MAX + 1]).is_none());
    }

    #[test]
    fn the_receive_buffer_grows_where_allowed() {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let before = rustix::net::sockopt::socket_recv_buffer_size(&socket).unwrap();
        prepare(&socket).unwrap();
        // A second socket shows what the system allows without privileges.
        let probe = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(&probe, RECEIVE_BUFFER).unwrap();
        let allowed = rustix::net::sockopt::socket_recv_buffer_size(&probe).unwrap();
        assert!(rustix::net::sockopt::socket_recv_buffer_size(&socket).unwrap() >= allowed.max(before));
    }

    #[test]
    fn a_port_in_use_says_which() {
        let first = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address).unwrap_err().to_string();
        assert!(error.contains(&address.to_string()), "{error}");
    }

    #[test]
    fn local_addresses_are_told_from_others() {
        assert!(is_local("127.0.0.1".parse().unwrap()));
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        if socket.connect("192.0.2.1:9").is_ok() {
            assert!(is_local(socket.local_addr().unwrap().ip()));
        }
        // TEST-NET-1 belongs to no host.
        assert!(!is_local("192.0.2.1".parse().unwrap()));
    }
}
