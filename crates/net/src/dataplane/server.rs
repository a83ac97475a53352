//! Accepts connections, runs their handshakes and serves them.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use kv_store::log_throttle::KeyedLogThrottle;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::gate::{Caller, Gate, Permit};
use super::io::{ConnectionError, Stream, read_hello, tune};
use super::sealed::Channel;
use super::{Handler, Limits, Peer, UnixAddr, descriptors};
use crate::seal::Seals;
use crate::seal::channel::Algorithm;
use crate::wire::encode_response;
use crate::wire::hello::{Hello, HelloRefused, LocalHello, RefusalCode, decode_hello, encode_answer};
use crate::wire::message::Response;

/// First and longest pause after a failed accept (out of descriptors, say). The pause doubles each time.
const ACCEPT_PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// After a deploy all workers connect at once. The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

/// After so many new connections the other tasks run. Otherwise a burst would delay calls, and evict its own handshakes.
const ACCEPTS_AT_ONCE: u64 = 16;

/// The server closes a PHP process's direct connection after this idle time. The process stops using it earlier.
const PROCESS_IDLE_MAX: Duration = Duration::from_secs(30);

/// The listener for other hosts.
pub type PeerListener = TcpListener;

/// The listener for this host's processes.
pub type HostListener = UnixListener;

/// Listens for peers. Errors: the address is in use, or not this host's.
pub async fn bind(address: SocketAddr) -> io::Result<PeerListener> {
    let listener = TcpListener::bind(address).await?;
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// Listens for the host's own processes, and replaces a stale socket file. Errors: another process listens there
/// (`AddrInUse`), or the file system refuses.
pub fn bind_unix(address: &UnixAddr) -> io::Result<HostListener> {
    use std::os::unix::net::UnixListener as Listener;
    let listener = match address {
        UnixAddr::Abstract(name) => {
            use std::os::linux::net::SocketAddrExt;
            Listener::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?
        }
        UnixAddr::Path(path) => {
            let listener = match Listener::bind(path) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_stale(path) => {
                    std::fs::remove_file(path)?;
                    Listener::bind(path)?
                }
                result => result?,
            };
            // The node checks each caller itself, so access must not depend on the umask.
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o666))?;
            listener
        }
    };
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Whether `path` is a socket file without a listener.
fn is_stale(path: &std::path::Path) -> bool {
    use std::os::unix::fs::FileTypeExt;
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(refused)
}

/// A listener for other hosts, or for this host's processes. Those must know the segment's token. Their user is not
/// checked, because pools of several users share a segment.
pub trait Listener: Send + 'static {
    /// Its connections.
    type Stream: Stream + AsFd + Send + 'static;

    /// Waits for the next connection. Errors: those of `accept`.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, Caller)> {
        let (stream, address) = TcpListener::accept(self).await?;
        let stream = descriptors::higher(&stream).map_or(Ok(stream), |higher| TcpStream::from_std(higher.into()))?;
        Ok((stream, Caller::Remote(address.ip())))
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<(UnixStream, Caller)> {
        let (stream, _) = UnixListener::accept(self).await?;
        Ok((stream, Caller::Local))
    }
}

struct ServerShared {
    hello: Arc<LocalHello>,
    seals: Option<Arc<Seals>>,
    limits: Limits,
    handler: Arc<dyn Handler>,
    log_throttle: Mutex<KeyedLogThrottle<Caller>>,
}

impl ServerShared {
    /// Judges a hello, and tells the handler of the new peer.
    fn admit(&self, hello: Hello, caller: Caller, permit: &mut Permit) -> Result<Peer, HelloRefused> {
        let local = caller == Caller::Local;
        if local { self.hello.judge_local(&hello) } else { self.hello.judge(&hello) }?;
        let peer = Peer::new(hello, local);
        let refused = |reason| HelloRefused { code: RefusalCode::NotAdmitted, reason };
        permit.admit(!local && peer.is_process()).map_err(|reason| refused(reason.to_owned()))?;
        self.handler.connected(&peer).map_err(refused)?;
        Ok(peer)
    }

    fn report_refusal(&self, caller: Caller, what: &dyn std::fmt::Display) {
        self.handler.refused();
        if !self.log_throttle.lock().due(caller) {
            return;
        }
        match caller {
            Caller::Remote(address) => tracing::warn!("connection from {address}: {what}"),
            Caller::Local => tracing::warn!("connection on the host's socket: {what}"),
        }
    }
}

/// Tells the handler that a peer is gone, whatever ended its connection.
struct Connected<'a> {
    handler: &'a dyn Handler,
    peer: &'a Peer,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.handler.disconnected(self.peer);
    }
}

/// Serves connections until `stop` is true or its sender is dropped, and closes them all before it returns. If `seals`
/// is set, connections must be encrypted.
pub async fn serve(
    listener: impl Listener,
    hello: Arc<LocalHello>,
    seals: Option<Arc<Seals>>,
    limits: Limits,
    handler: Arc<dyn Handler>,
    mut stop: watch::Receiver<bool>,
) {
    let gate = Gate::new(limits);
    let shared = Arc::new(ServerShared { hello, seals, limits, handler, log_throttle: Mutex::default() });
    let mut connections = JoinSet::new();
    let mut pause = ACCEPT_PAUSE.0;
    for turn in 1_u64.. {
        if turn.is_multiple_of(ACCEPTS_AT_ONCE) {
            tokio::task::yield_now().await;
        }
        let accepted = tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, caller)) => {
                pause = ACCEPT_PAUSE.0;
                while connections.try_join_next().is_some() {}
                if caller != Caller::Local
                    && let Err(error) = tune(&stream)
                {
                    shared.report_refusal(caller, &error);
                    continue;
                }
                let permit = gate.enter(caller);
                connections.spawn(serve_connection(stream, caller, permit, shared.clone(), stop.clone()));
            }
            Err(error) => {
                tracing::warn!("cannot accept connections: {error}");
                tokio::select! {
                    () = stopped(&mut stop) => break,
                    () = sleep(pause) => pause = (pause * 2).min(ACCEPT_PAUSE.1),
                }
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Completes when `stop` is true or its sender is dropped.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn serve_connection<S: Stream>(
    stream: S,
    caller: Caller,
    mut permit: Permit,
    shared: Arc<ServerShared>,
    mut stop: watch::Receiver<bool>,
) {
    let evicted = permit.evicted();
    let admitted = tokio::select! {
        () = stopped(&mut stop) => return,
        () = evicted => return shared.report_refusal(caller, &"closed in the middle of its handshake: too many connections"),
        // The box frees the handshake's state when it is over.
        admitted = Box::pin(shake_hands(stream, caller, &mut permit, &shared)) => admitted,
    };
    let Some((mut connection, peer)) = admitted else { return };
    let local = peer.local;
    let connected = Connected { handler: &*shared.handler, peer: &peer };
    encode_answer(&Ok(shared.hello.hello(peer.stream, false)), &mut connection.write);
    let frames_received = connection.frames_received.clone();
    let end = tokio::select! {
        biased;
        () = stopped(&mut stop) => None,
        end = connection.serve(&peer, &*shared.handler, permit.keeps_buffers()) => Some(end),
        () = is_idle(&frames_received), if !local && peer.is_process() => Some(ConnectionError::Closed),
    };
    connection.abandon();
    drop(connected);
    match end {
        // Leaves the input unread, so that the kernel tells the process that its last request was not read.
        None if local => connection.hang_up().await,
        None | Some(ConnectionError::Closed) => connection.close().await,
        Some(end @ ConnectionError::Wire(_)) => {
            shared.report_refusal(caller, &format_args!("{}: {end}", peer.node_id));
            connection.close().await;
        }
        Some(ConnectionError::Io(error)) => tracing::debug!("connection of {}: {error}", peer.node_id),
        Some(end) => shared.report_refusal(caller, &format_args!("{}: {end}", peer.node_id)),
    }
}

/// Runs the handshake up to this side's hello. `None`: it has failed, and the connection is closed.
async fn shake_hands<S: Stream>(
    stream: S,
    caller: Caller,
    permit: &mut Permit,
    shared: &ServerShared,
) -> Option<(Connection<S>, Peer)> {
    let mut read = BytesMut::new();
    let opening = async {
        let mut stream = Channel::answer(stream, shared.seals.as_deref()).await?;
        if shared.seals.is_some() {
            permit.note_secret();
        }
        let hello = read_hello(&mut stream, &mut read).await.and_then(|frame| Ok(decode_hello(frame)?));
        Ok((stream, hello))
    };
    let opened = timeout(shared.limits.handshake_max, opening).await;
    let (stream, hello) = match opened.inspect_err(|_| tracing::debug!("no handshake in time")).ok()? {
        Ok(opened) => opened,
        Err((stream, why)) => {
            refuse_handshake(stream, caller, shared, why).await;
            return None;
        }
    };
    let mut connection = Connection::new(stream, read, shared.limits);
    match hello.map(|hello| shared.admit(hello, caller, permit)) {
        Ok(Ok(peer)) => return Some((connection, peer)),
        Ok(Err(refused)) => {
            shared.report_refusal(caller, &refused);
            encode_answer(&Err(refused), &mut connection.write);
        }
        Err(ConnectionError::Wire(_)) if Algorithm::of_opening(&connection.read).is_some() => {
            shared.report_refusal(caller, &"it seals its traffic: ephpm_kv.secret is set there and not here");
        }
        Err(ConnectionError::Wire(error)) => {
            shared.report_refusal(caller, &format_args!("no handshake: {error}"));
            encode_response(0, &Response::Error(error.to_string()), &mut connection.write);
        }
        Err(ConnectionError::DecryptError(why)) => shared.report_refusal(caller, &why),
        // Health checks and port scans end here, so this is not a warning.
        Err(error) => tracing::debug!("no handshake: {error}"),
    }
    connection.close().await;
    None
}

/// Completes when no frame has arrived for at least [`PROCESS_IDLE_MAX`]. Closing then makes room for other callers.
async fn is_idle(frames_received: &AtomicU64) {
    let mut before = None;
    loop {
        let now = frames_received.load(Ordering::Relaxed);
        if before.replace(now) == Some(now) {
            return;
        }
        sleep(PROCESS_IDLE_MAX).await;
    }
}

/// Closes a connection whose encryption handshake failed. Tells an unencrypted caller that it needs the secret.
async fn refuse_handshake<S: Stream>(stream: S, caller: Caller, shared: &ServerShared, why: ConnectionError) {
    if let ConnectionError::Io(error) = why {
        return tracing::debug!("no handshake: {error}");
    }
    shared.report_refusal(caller, &why);
    let mut connection = Connection::new(Channel::plain(stream), BytesMut::new(), shared.limits);
    if let ConnectionError::Plain = why {
        let reason = "this cluster seals its traffic: ephpm_kv.secret is missing".into();
        encode_answer(&Err(HelloRefused { code: RefusalCode::Secret, reason }), &mut connection.write);
    }
    connection.close().await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::dataplane::Answer;
    use crate::wire::hello::{Settings, decode_answer, encode_hello};
    use crate::wire::message::Request;

    /// A listener whose first three accepts fail with `EMFILE`.
    struct Failing(TcpListener, AtomicUsize);

    impl Listener for Failing {
        type Stream = TcpStream;

        async fn accept(&self) -> io::Result<(TcpStream, Caller)> {
            match self.1.fetch_add(1, Ordering::Relaxed) {
                0..3 => Err(io::Error::from_raw_os_error(libc::EMFILE)),
                _ => Listener::accept(&self.0).await,
            }
        }
    }

    struct Mute;

    impl Handler for Mute {
        fn connected(&self, _: &Peer) -> Result<(), String> {
            Ok(())
        }

        fn disconnected(&self, _: &Peer) {}

        fn handle(&self, _: &Peer, _: u64, _: Request) -> Answer {
            Answer::Nothing
        }
    }

    #[tokio::test]
    async fn running_out_of_descriptors_ends_no_listener() {
        let local = |node_id: &str| LocalHello {
            cluster_id: "test".into(),
            node_id: node_id.into(),
            generation: 1,
            origin: 1,
            address: None,
            client: false,
            settings: Settings { replicas: 2, copy_all_max: 16, slots: 16_384 },
            token: [0; 16],
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let listener = Failing(listener, AtomicUsize::new(0));
        let serving =
            tokio::spawn(serve(listener, Arc::new(local("node")), None, Limits::new(1 << 20), Arc::new(Mute), stopped));
        let mut stream = TcpStream::connect(address).await.unwrap();
        let (mut write, mut read) = (BytesMut::new(), BytesMut::new());
        encode_hello(&local("caller").hello(1, false), &mut write);
        super::super::io::write_all(&mut stream, &mut write).await.unwrap();
        let answer = timeout(Duration::from_secs(20), read_hello(&mut stream, &mut read)).await.unwrap().unwrap();
        assert_eq!(decode_answer(answer).unwrap().unwrap().node_id, "node");
        // Dropping the sender also stops the server.
        drop(stop);
        timeout(Duration::from_secs(20), serving).await.unwrap().unwrap();
    }
}
