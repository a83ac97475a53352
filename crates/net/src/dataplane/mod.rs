//! Carries requests and responses: between hosts over TCP, and from a PHP process to its node over a Unix socket.
//!
//! - [`server`] accepts connections and answers through a [`Handler`].
//! - [`link`] keeps one connection to a peer, for callers on any thread.
//! - [`client_blocking`] connects a PHP process without an async runtime to a node.
//! - [`attach`] passes a host's segment to further processes of the host.
//!
//! One task does all reading and writing of a connection. So a reply takes one wake-up, and all queued frames go out in
//! one write.

pub mod age;
pub mod attach;
pub mod bell;
pub mod client_blocking;
mod connection;
pub mod descriptors;
mod gate;
mod io;
pub mod link;
mod patience;
mod sealed;
pub mod server;
mod spin;

use std::future::Future;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use kv_store::config::settings::LARGEST_VALUE;
use kv_store::record::PROCESS_STREAM;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

pub use self::io::ConnectionError;
pub use self::patience::Patience;
use crate::random;
use crate::wire::frame_cap;
use crate::wire::hello::Hello;
use crate::wire::message::{Request, Response};

/// Limits and timeouts of connections and their queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest value of a frame's length field, in bytes.
    pub frame_max: usize,
    /// Most admitted connections of one listener. Direct ones have [their own limit](descriptors::DirectPermit).
    pub connections_max: usize,
    /// Most connections that are not admitted; a further one evicts the oldest. A quarter may come from one address (or
    /// one 64-bit network of IPv6) without a sign of the secret.
    pub half_open_max: usize,
    /// Most unanswered requests of one connection.
    pub pending_max: usize,
    /// Most bytes that wait to be written to one connection, besides one frame.
    pub write_buffer_max: usize,
    /// How long a handshake may take.
    pub handshake_max: Duration,
    /// How long a peer may leave bytes unread that were written to it.
    pub stall_max: Duration,
    /// Calls with a longer delay are refused, because their callers have timed out.
    pub late_max: Duration,
}

impl Limits {
    /// Sets `late_max` for callers that wait `timeout_ms`.
    pub fn with_timeout(self, timeout_ms: u64) -> Self {
        Self { late_max: Duration::from_millis(2 * timeout_ms + 100), ..self }
    }

    /// The limits of a host that writes values of at most `value_max` bytes.
    pub fn new(value_max: u32) -> Self {
        Self {
            // A copy may be from a host or a time with a higher setting. To refuse it would end the connection each time.
            frame_max: frame_cap(LARGEST_VALUE),
            connections_max: 1_024,
            half_open_max: 256,
            pending_max: 4_000,
            write_buffer_max: (8 << 20) + 2 * frame_cap(value_max),
            handshake_max: Duration::from_secs(2),
            stall_max: Duration::from_secs(5),
            late_max: Duration::from_millis(500),
        }
    }
}

/// Where a Unix socket is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnixAddr {
    /// In Linux's abstract namespace, by its name without the leading NUL.
    Abstract(Vec<u8>),
    /// In the file system.
    Path(PathBuf),
}

impl UnixAddr {
    fn to_rustix(&self) -> std::io::Result<SocketAddrUnix> {
        Ok(match self {
            Self::Abstract(name) => SocketAddrUnix::new_abstract_name(name),
            Self::Path(path) => SocketAddrUnix::new(path),
        }?)
    }
}

impl std::fmt::Display for UnixAddr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            // As /proc/net/unix and ss show it.
            Self::Abstract(name) => write!(f, "@{}", String::from_utf8_lossy(name)),
            Self::Path(path) => path.display().fmt(f),
        }
    }
}

/// The other side of a connection, as described by its hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its node id; on the Unix socket that of its host's node.
    pub node_id: String,
    /// The start time of its node in nanoseconds; 0 for a PHP process with a direct connection.
    pub generation: u64,
    /// The id of its segment.
    pub origin: u64,
    /// The scope of this connection's request ids. The calling side chooses it at random.
    pub stream: u64,
    /// Where to dial it, if it can be dialled.
    pub address: Option<SocketAddr>,
    /// It owns no slots.
    pub client: bool,
    /// It called on the Unix socket: a process of this host segment.
    pub local: bool,
    /// The newest protocol that it speaks.
    pub protocol: u16,
}

impl Peer {
    /// Whether it is a PHP process with a direct connection, rather than a node.
    pub fn is_process(&self) -> bool {
        self.generation == 0
    }

    fn new(hello: Hello, local: bool) -> Self {
        Self {
            node_id: hello.node_id,
            generation: hello.generation,
            origin: hello.origin,
            stream: hello.stream,
            address: hello.address,
            client: hello.client,
            local,
            protocol: hello.version,
        }
    }
}

/// A [`Handler`]'s answer to a request.
#[expect(clippy::large_enum_variant, reason = "a box would cost each call an allocation")]
pub enum Answer {
    /// An immediate response. It is written together with the other responses to the same read.
    Now(Response),
    /// A deferred response. Up to [`Limits::pending_max`] run at once as tasks, and are sent as they complete. If the
    /// connection ends, the future is dropped at any await point.
    Later(Pin<Box<dyn Future<Output = Response> + Send>>),
    /// No response. The caller waits until its deadline.
    Nothing,
    /// No response. The connection ends, and its further requests are not read.
    Close,
}

/// Handles the connections and requests of a listener. It runs on the runtime's thread and must not block.
pub trait Handler: Send + Sync + 'static {
    /// A handshake has succeeded. An `Err` refuses the peer and tells it the reason.
    fn connected(&self, _peer: &Peer) -> Result<(), String> {
        Ok(())
    }

    /// A connection was refused, or was closed because the peer misbehaved.
    fn refused(&self) {}

    /// The connection of a peer that was not refused is gone. Called exactly once for each.
    fn disconnected(&self, _peer: &Peer) {}

    /// A request with its id, which is unique within `peer.stream` and rises from 1. Requests of one connection come
    /// in the order in which they were sent.
    fn handle(&self, peer: &Peer, id: u64, request: Request) -> Answer;
}

/// Whether a process listens at `address`. Connects without blocking and sends nothing.
pub fn is_served(address: &UnixAddr) -> bool {
    let Ok(address) = address.to_rustix() else { return false };
    let Ok(socket) = unix_socket(SocketFlags::NONBLOCK) else { return false };
    // A full backlog also proves that there is a listener.
    matches!(rustix::net::connect(&socket, &address), Ok(()) | Err(Errno::AGAIN))
}

/// An unconnected Unix stream socket that no `exec` inherits.
fn unix_socket(flags: SocketFlags) -> std::io::Result<OwnedFd> {
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags | SocketFlags::CLOEXEC, None)?)
}

/// Returns the pid at the other end of a Unix socket: the process that connected or called `listen`. It is 0 for a
/// process outside this pid namespace; rustix's credentials type cannot hold that value.
fn peer_pid(socket: BorrowedFd<'_>) -> std::io::Result<i32> {
    let mut credentials = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut len = size_of::<libc::ucred>() as libc::socklen_t;
    let into = (&raw mut credentials).cast();
    // SAFETY: `credentials` and `len` are valid to write to, and `len` is the size of the former.
    let code = unsafe { libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_PEERCRED, into, &mut len) };
    if code == 0 { Ok(credentials.pid) } else { Err(std::io::Error::last_os_error()) }
}

/// A random stream id for a node.
fn stream_of_node() -> u64 {
    random::number() & !PROCESS_STREAM | 1
}

/// A random stream id for a PHP process.
fn stream_of_process() -> u64 {
    random::number() | PROCESS_STREAM
}

#[cfg(test)]
mod tests;
