//! A node's persistent outgoing connection to one peer.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kv_store::clock::Clock;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::reason::Reason;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::age::{ClockSender, DelayEstimator};
use super::io::{ConnectionError, Stream, poll_read, poll_write, read_hello, tune, write_all};
use super::sealed::Channel;
use super::{Limits, Peer, stream_of_node};
use crate::random;
use crate::seal::Seals;
use crate::wire::hello::{HelloRefused, LocalHello, RefusalCode, decode_answer, encode_hello};
use crate::wire::message::{Request, Response};
use crate::wire::{decode_frame, decode_response, encode_request};

/// Timeout for connecting, and again for the handshake.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// First and longest pause between attempts. The pause doubles each time; jitter shortens it by up to half.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Where to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkTarget {
    /// The address that the peer advertises.
    pub address: SocketAddr,
    /// The node id that the handshake must return; `None`: any node of the cluster.
    pub expected_node_id: Option<String>,
}

/// A state change of a [`PeerLink`]. Events arrive in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Connected, on a new stream.
    Up {
        /// The peer that answered.
        peer: Peer,
    },
    /// The connection was lost, or an attempt failed. Another attempt follows.
    Down {
        /// For the log.
        reason: String,
        /// `true`: a connection was lost. `false`: an attempt failed.
        was_up: bool,
        /// The peer's machine has refused or closed the connection. Otherwise it is silent.
        answered: bool,
    },
    /// One side refused the handshake. Another attempt follows within a second.
    Refused {
        /// Why, as a number.
        code: RefusalCode,
        /// Why, for the operator.
        reason: String,
    },
}

impl LinkEvent {
    /// What is wrong with the peer; `None`: nothing.
    pub fn fault(&self) -> Option<Reason> {
        Some(match self {
            Self::Up { .. } => return None,
            Self::Down { answered: true, .. }
            | Self::Refused { code: RefusalCode::NotAdmitted | RefusalCode::OtherNode, .. } => Reason::Refused,
            Self::Down { .. } => Reason::Silent,
            Self::Refused { code: RefusalCode::Secret, .. } => Reason::WrongSecret,
            Self::Refused { code: RefusalCode::Version, .. } => Reason::OtherProtocol,
            Self::Refused { .. } => Reason::Settings,
        })
    }

    fn down(broken: &ConnectionError, was_up: bool) -> Self {
        use std::io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let is_silent = matches!(broken, ConnectionError::Io(error) if [TimedOut, HostUnreachable, NetworkUnreachable].contains(&error.kind()));
        Self::Down { reason: broken.to_string(), was_up, answered: !is_silent }
    }
}

/// A request that awaits its response. Dropping it does not cancel the request.
#[derive(Debug)]
pub struct InFlight {
    /// The stream that it was sent on. Stream and `id` identify it in a [`Request::Resolve`].
    pub stream: u64,
    /// Its id.
    pub id: u64,
    /// Its answer. A dropped sender means that the connection was lost.
    pub reply: oneshot::Receiver<CallResult<Response>>,
}

impl InFlight {
    /// Waits for the answer.
    pub async fn answer(self) -> CallResult<Response> {
        self.reply.await.unwrap_or(Err(Unknown(Cause::Disconnected)))
    }
}

/// The caller's interface to a persistent connection.
pub trait PeerLink: Send + Sync {
    /// Sends a request. Requests of one link reach the peer in the order of these calls, with rising ids.
    ///
    /// A request that gets no answer ([`super::Answer::Nothing`]) counts as unanswered until the connection ends.
    fn call(&self, request: &Request) -> CallResult<InFlight>;

    /// Whether there is a connection.
    fn is_up(&self) -> bool;
}

/// Makes a node's connections.
pub trait Dialer: Send + Sync {
    /// Keeps a connection to `target`, on the current runtime, until the link is dropped. `events` gets at most a few
    /// messages a second; its receiver may be dropped.
    fn dial(&self, target: LinkTarget, events: mpsc::UnboundedSender<LinkEvent>) -> Arc<dyn PeerLink>;
}

/// A [`Dialer`] for TCP.
#[derive(Clone)]
pub struct TcpDialer {
    /// This node's handshake data.
    pub hello: Arc<LocalHello>,
    /// The encryption keys; `None`: no encryption.
    pub seals: Option<Arc<Seals>>,
    /// The limits of each connection.
    pub limits: Limits,
}

impl Dialer for TcpDialer {
    fn dial(&self, target: LinkTarget, events: mpsc::UnboundedSender<LinkEvent>) -> Arc<dyn PeerLink> {
        let shared = Arc::new(LinkShared { state: Mutex::default(), dialer: self.clone() });
        let task = tokio::spawn(run(target, shared.clone(), events)).abort_handle();
        Arc::new(Link { shared, task })
    }
}

type ReplySender = oneshot::Sender<CallResult<Response>>;

#[derive(Default)]
struct LinkState {
    /// The peer while connected.
    peer: Option<Peer>,
    /// The link is closed and will not reconnect.
    closed: bool,
    /// Frames that the task has not taken yet, in order of their ids.
    out: BytesMut,
    id_last: u64,
    clock_sender: ClockSender,
    /// By request id, with the milliseconds since boot at which it was sent.
    pending: HashMap<u64, (ReplySender, u64)>,
    /// The task, while it waits for something to send.
    waker: Option<Waker>,
}

struct LinkShared {
    state: Mutex<LinkState>,
    dialer: TcpDialer,
}

impl LinkShared {
    /// Marks the link as disconnected and fails every unanswered request with an unknown result.
    fn down(&self) {
        let mut state = self.state.lock();
        state.peer = None;
        state.out.clear();
        let pending = std::mem::take(&mut state.pending);
        drop(state);
        for (reply, _) in pending.into_values() {
            let _ = reply.send(Err(Unknown(Cause::Disconnected)));
        }
    }
}

/// A connection to one peer that reconnects automatically. Any thread may call it. Dropping it closes it.
struct Link {
    shared: Arc<LinkShared>,
    task: AbortHandle,
}

impl PeerLink for Link {
    fn call(&self, request: &Request) -> CallResult<InFlight> {
        let limits = &self.shared.dialer.limits;
        let mut state = self.shared.state.lock();
        let Some(Peer { stream, protocol, .. }) = state.peer else {
            return Err(NotApplied(Cause::Disconnected));
        };
        if state.pending.len() >= limits.pending_max || state.out.len() >= limits.write_buffer_max {
            return Err(NotApplied(Cause::QueueFull));
        }
        let id = state.id_last + 1;
        let now_ms = Clock::System.since_boot_ms();
        let LinkState { out, clock_sender, .. } = &mut *state;
        clock_sender.stamp(now_ms, out);
        let start = out.len();
        encode_request(id, &request.in_protocol(protocol), out);
        if out.len() - start - 4 > limits.frame_max {
            state.out.truncate(start);
            return Err(NotApplied(Cause::TooLarge));
        }
        state.id_last = id;
        let (sender, reply) = oneshot::channel();
        state.pending.insert(id, (sender, now_ms));
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(InFlight { stream, id, reply })
    }

    fn is_up(&self) -> bool {
        self.shared.state.lock().peer.is_some()
    }
}

/// Closes the link permanently. Unanswered requests get an unknown result, and no event follows.
impl Drop for Link {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.down();
        self.task.abort();
    }
}

/// Takes the link down however its task ends.
struct DownOnDrop(Arc<LinkShared>);

impl Drop for DownOnDrop {
    fn drop(&mut self) {
        self.0.down();
    }
}

async fn run(target: LinkTarget, shared: Arc<LinkShared>, events: mpsc::UnboundedSender<LinkEvent>) {
    let _guard = DownOnDrop(shared.clone());
    let mut wait = BACKOFF.0;
    loop {
        match connect(&target, &shared.dialer).await {
            Ok((mut stream, mut read, peer)) => {
                {
                    let mut state = shared.state.lock();
                    if state.closed {
                        return;
                    }
                    (state.id_last, state.clock_sender) = (0, ClockSender::default());
                    state.peer = Some(peer.clone());
                }
                let _ = events.send(LinkEvent::Up { peer });
                let mut write = BytesMut::new();
                let mut ages = DelayEstimator::default();
                let since = Instant::now();
                let Err(broken) = poll_fn(|cx| poll(&mut stream, &mut read, &mut write, &mut ages, &shared, cx)).await;
                // Changes the state first, so that the event's receiver finds the link down.
                shared.down();
                let _ = events.send(LinkEvent::down(&broken, true));
                // A connection that ends right after its handshake does not reset the backoff.
                if since.elapsed() >= BACKOFF.1 {
                    wait = BACKOFF.0;
                }
            }
            Err(ConnectionError::Refused(HelloRefused { code, reason })) => {
                let _ = events.send(LinkEvent::Refused { code, reason });
                wait = BACKOFF.1;
            }
            Err(broken) => {
                let _ = events.send(LinkEvent::down(&broken, false));
            }
        }
        sleep(wait.mul_f64(0.5 + (random::number() % 1_024) as f64 / 2_048.0)).await;
        wait = (wait * 2).min(BACKOFF.1);
    }
}

async fn connect(
    target: &LinkTarget,
    dialer: &TcpDialer,
) -> Result<(Channel<TcpStream>, BytesMut, Peer), ConnectionError> {
    let in_time = |what: &'static str| std::io::Error::new(std::io::ErrorKind::TimedOut, what);
    let connecting = timeout(CONNECT_MAX, TcpStream::connect(target.address)).await;
    let stream = connecting.map_err(|_| in_time("connecting took too long"))??;
    tune(&stream)?;
    let mut read = BytesMut::new();
    let shaking = async {
        let mut stream = Channel::call(stream, dialer.seals.as_deref()).await.map_err(blame_secret)?;
        let peer = shake_hands(&mut stream, &mut read, target, &dialer.hello).await?;
        Ok::<_, ConnectionError>((stream, peer))
    };
    let shaken = timeout(CONNECT_MAX, shaking).await;
    let (stream, peer) = shaken.map_err(|_| in_time("the handshake took too long"))??;
    Ok((stream, read, peer))
}

/// A peer that cannot decrypt the opening closes the connection without a reason.
fn blame_secret(error: ConnectionError) -> ConnectionError {
    let ConnectionError::DecryptError(_) = error else { return error };
    let reason = "it does not seal its traffic as this node does (ephpm_kv.secret), or has too many connections";
    HelloRefused { code: RefusalCode::Secret, reason: reason.into() }.into()
}

async fn shake_hands<S: Stream>(
    stream: &mut S,
    read: &mut BytesMut,
    target: &LinkTarget,
    hello: &LocalHello,
) -> Result<Peer, ConnectionError> {
    let name = stream_of_node();
    let mut write = BytesMut::new();
    encode_hello(&hello.hello(name, false), &mut write);
    // Gives the peer a clock baseline, so that it detects a delay of the first request too.
    ClockSender::default().stamp(Clock::System.since_boot_ms(), &mut write);
    write_all(stream, &mut write).await?;
    let mut answer = decode_answer(read_hello(stream, read).await?)??;
    hello.judge_answer(&answer, target.address, target.expected_node_id.as_deref())?;
    // The calling side chooses the stream id, so the id in the answer is ignored.
    answer.stream = name;
    Ok(Peer::new(answer, false))
}

fn poll<S: Stream>(
    stream: &mut S,
    read: &mut BytesMut,
    write: &mut BytesMut,
    ages: &mut DelayEstimator,
    shared: &LinkShared,
    cx: &mut Context<'_>,
) -> Poll<Result<Infallible, ConnectionError>> {
    loop {
        // The clock baseline may have been read with the hello.
        deliver(read, ages, shared)?;
        loop {
            if write.is_empty() {
                let mut state = shared.state.lock();
                if state.out.is_empty() {
                    state.waker = Some(cx.waker().clone());
                    break;
                }
                std::mem::swap(&mut state.out, write);
            }
            if poll_write(stream, write, cx)?.is_pending() {
                break;
            }
        }
        ready!(poll_read(stream, read, cx))?;
    }
}

/// Hands every complete response to its caller.
fn deliver(read: &mut BytesMut, ages: &mut DelayEstimator, shared: &LinkShared) -> Result<(), ConnectionError> {
    while let Some(frame) = decode_frame(read, shared.dialer.limits.frame_max)? {
        let now_ms = Clock::System.since_boot_ms();
        if ages.take(&frame, now_ms) {
            continue;
        }
        let (id, response) = decode_response(frame)?;
        let reply = shared.state.lock().pending.remove(&id);
        match (reply, response) {
            (Some((reply, sent_ms)), mut response) => {
                response.shorten_ttls(ages.response_late_ms(sent_ms, now_ms));
                // The send fails if the caller has stopped waiting. The request still counts as answered.
                drop(reply.send(Ok(response)));
            }
            // The words of `WireError::TooLong`. In 0.4.0, the bound on frames follows the host's own setting.
            (None, Response::Error(text)) if text.contains("was announced, at most") => {
                tracing::warn!("a host of 0.4.0 has too low an ephpm_kv.value_max for this host's values: {text}");
            }
            (None, Response::Error(text)) => tracing::warn!("the peer could not read what was sent to it: {text}"),
            (None, _) => tracing::debug!(id, "received a response without a request"),
        }
    }
    Ok(())
}
