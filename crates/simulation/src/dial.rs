//! A node's links over the simulated network: what `dataplane::link` does over TCP.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::BytesMut;
use kv_net::dataplane::Peer;
use kv_net::dataplane::age::{ClockSender, DelayEstimator};
use kv_net::dataplane::link::{Dialer, InFlight, LinkEvent, LinkTarget, PeerLink};
use kv_net::wire::message::{Request, Response};
use kv_net::wire::{decode_frame, decode_response, encode_request, frame_cap};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::record::{KeyBuf, PROCESS_STREAM};
use kv_store::store::Op;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::history::Unanswered;
use super::network::{ConnId, HostIndex, Life, Network, Packet, Way};

/// As the real link's.
const CONNECT_MAX: Duration = Duration::from_secs(1);
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Port of the first place; the others' follow.
const PORT: u16 = 7_000;

/// The address of a place.
pub fn address_of(place: HostIndex) -> std::net::SocketAddr {
    ([10, 0, 0, 1], PORT + place as u16).into()
}

fn place_of(address: std::net::SocketAddr) -> HostIndex {
    usize::from(address.port() - PORT)
}

/// The time of a node's run: tokio's, which follows the simulation's.
#[derive(Clone)]
pub struct Time {
    /// When the node was started.
    pub started: Instant,
    /// The same, by the simulation.
    pub started_ms: u64,
    /// What the host's clock shows at the simulation's zero.
    pub base_ms: u64,
    /// For so long the host's clocks have stood still since the start.
    pub paused_ms: Arc<AtomicU64>,
}

impl Time {
    /// Now, by the simulation. To be called on the node's runtime.
    pub fn now_ms(&self) -> u64 {
        self.started_ms + self.paused_ms.load(Relaxed) + self.started.elapsed().as_millis() as u64
    }

    /// Now, by the host's clock.
    pub fn clock_ms(&self) -> u64 {
        self.base_ms + self.now_ms() - self.paused_ms.load(Relaxed)
    }

    /// A moment of the simulation for tokio.
    pub fn at(&self, ms: u64) -> Instant {
        self.started + Duration::from_millis(ms - self.started_ms - self.paused_ms.load(Relaxed))
    }
}

/// Makes the links of one life of a node.
pub struct SimulatedDialer {
    /// Who dials.
    pub me: (HostIndex, Life),
    /// Its introduction; the stream is drawn for each connection.
    pub hello: Peer,
    pub network: Arc<Mutex<Network>>,
    pub time: Time,
    /// Connections that this node began.
    pub dialled: Arc<Mutex<BTreeMap<ConnId, Arc<State>>>>,
}

/// A link's side of its connections.
#[derive(Default)]
pub struct State(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    conn: Option<ConnId>,
    /// The segment that was reached.
    callee: u64,
    stream: u64,
    id_last: u64,
    clock_sender: ClockSender,
    ages: DelayEstimator,
    pending: BTreeMap<u64, (oneshot::Sender<CallResult<Response>>, u64)>,
    /// Told what became of the attempt under way.
    answered: Option<oneshot::Sender<Option<Peer>>>,
    /// Dropped when the connection is gone.
    lost: Option<oneshot::Sender<()>>,
}

struct SimulatedLink {
    origin: u64,
    me: Arc<Shared>,
    task: AbortHandle,
}

struct Shared {
    state: Arc<State>,
    network: Arc<Mutex<Network>>,
    time: Time,
}

impl Dialer for SimulatedDialer {
    fn dial(&self, target: LinkTarget, events: mpsc::UnboundedSender<LinkEvent>) -> Arc<dyn PeerLink> {
        let shared = Arc::new(Shared { state: Arc::default(), network: self.network.clone(), time: self.time.clone() });
        let run = Run {
            shared: shared.clone(),
            target,
            me: self.me,
            hello: self.hello.clone(),
            dialled: self.dialled.clone(),
            events,
        };
        Arc::new(SimulatedLink { origin: self.hello.origin, me: shared, task: tokio::spawn(run.run()).abort_handle() })
    }
}

fn incremented_keys(request: &Request) -> Vec<KeyBuf> {
    let calls = match request {
        Request::Call(call) | Request::CallWithin(_, call) => std::slice::from_ref(call),
        Request::Direct(direct) => &direct.calls,
        _ => &[],
    };
    calls.iter().filter(|call| matches!(call.op, Op::Incr { .. })).map(|call| call.key.clone()).collect()
}

impl PeerLink for SimulatedLink {
    fn call(&self, request: &Request) -> CallResult<InFlight> {
        let mut inner = self.me.state.0.lock();
        let Some(conn) = inner.conn else { return Err(NotApplied(Cause::Disconnected)) };
        inner.id_last += 1;
        let (stream, id) = (inner.stream, inner.id_last);
        let mut bytes = super::network::frame_buffer();
        if let Request::Direct(_) | Request::CallWithin(..) = request {
            inner.clock_sender = ClockSender::default();
        }
        inner.clock_sender.stamp(self.me.time.clock_ms(), &mut bytes);
        encode_request(id, request, &mut bytes);
        let (sender, reply) = oneshot::channel();
        inner.pending.insert(id, (sender, self.me.time.clock_ms()));
        let (mut network, at, keys) = (self.me.network.lock(), self.me.time.now_ms(), incremented_keys(request));
        if !keys.is_empty() {
            network.unanswered.insert((conn, id), Unanswered { at, origins: [self.origin, inner.callee], keys });
        }
        network.send(conn, Way::There, Packet::Bytes(bytes), at);
        Ok(InFlight { stream, id, reply })
    }

    fn is_up(&self) -> bool {
        self.me.state.0.lock().conn.is_some()
    }
}

impl Drop for SimulatedLink {
    fn drop(&mut self) {
        self.task.abort();
        let conn = self.me.state.0.lock().conn.take();
        if let Some(conn) = conn {
            // Outside of its runtime the node is dead, and the network knows.
            if tokio::runtime::Handle::try_current().is_ok() {
                self.me.network.lock().close(conn, Way::There, self.me.time.now_ms());
            }
        }
        self.me.state.down();
    }
}

impl State {
    fn down(&self) {
        let (pending, _lost) = {
            let mut inner = self.0.lock();
            inner.conn = None;
            (std::mem::take(&mut inner.pending), inner.lost.take())
        };
        for (reply, _) in pending.into_values() {
            let _ = reply.send(Err(Unknown(Cause::Disconnected)));
        }
    }

    /// What arrived on a connection that this link began.
    pub fn take(&self, conn: ConnId, packet: Packet, clock_ms: u64, network: &Mutex<Network>) {
        match packet {
            Packet::Answer(peer) => {
                let mut inner = self.0.lock();
                let Some(answered) = inner.answered.take() else { return };
                if let Some(peer) = &peer {
                    (inner.conn, inner.stream, inner.id_last) = (Some(conn), peer.stream, 0);
                    inner.callee = peer.origin;
                    (inner.clock_sender, inner.ages) = Default::default();
                }
                let _ = answered.send(peer);
            }
            Packet::Bytes(mut bytes) => {
                while let Ok(Some(frame)) = decode_frame(&mut bytes, frame_cap(1 << 20)) {
                    if self.0.lock().ages.take(&frame, clock_ms) {
                        continue;
                    }
                    let (id, mut response) = decode_response(frame).expect("a response that was encoded");
                    let Some((reply, sent_ms)) = self.0.lock().pending.remove(&id) else { continue };
                    response.shorten_ttls(self.0.lock().ages.response_late_ms(sent_ms, clock_ms));
                    if reply.send(Ok(response)).is_ok() {
                        network.lock().unanswered.remove(&(conn, id));
                    }
                }
            }
            Packet::Closed | Packet::Hello(_) => {
                let inner = self.0.lock();
                let current = inner.conn == Some(conn);
                drop(inner);
                if current {
                    self.down();
                } else {
                    self.0.lock().answered.take();
                }
            }
        }
    }
}

/// What keeps a link up.
struct Run {
    shared: Arc<Shared>,
    target: LinkTarget,
    me: (HostIndex, Life),
    hello: Peer,
    dialled: Arc<Mutex<BTreeMap<ConnId, Arc<State>>>>,
    events: mpsc::UnboundedSender<LinkEvent>,
}

impl Run {
    async fn run(self) {
        let mut wait = BACKOFF.0;
        loop {
            let (lost, gone) = oneshot::channel::<()>();
            let conn = self.begin(lost);
            // A PHP process connects within its call.
            let patience = if self.hello.is_process() { Duration::from_millis(50) } else { CONNECT_MAX };
            match timeout(patience, self.outcome()).await {
                Ok(Some(peer)) => {
                    let _ = self.events.send(LinkEvent::Up { peer });
                    let since = Instant::now();
                    let _ = gone.await;
                    let _ =
                        self.events.send(LinkEvent::Down { reason: "lost".to_owned(), was_up: true, answered: true });
                    if since.elapsed() >= BACKOFF.1 {
                        wait = BACKOFF.0;
                    }
                }
                not_up => {
                    if not_up.is_err() {
                        self.shared.state.0.lock().answered = None;
                        self.shared.network.lock().close(conn, Way::There, self.shared.time.now_ms());
                    }
                    let _ = self.events.send(LinkEvent::Down {
                        reason: "no connection".to_owned(),
                        was_up: false,
                        answered: true,
                    });
                }
            }
            self.dialled.lock().remove(&conn);
            let part = self.shared.network.lock().random().below(1_024) as f64;
            sleep(wait.mul_f64(0.5 + part / 2_048.0)).await;
            wait = (wait * 2).min(BACKOFF.1);
        }
    }

    fn begin(&self, lost: oneshot::Sender<()>) -> ConnId {
        let mut network = self.shared.network.lock();
        let random = network.random().next();
        let stream = if self.hello.is_process() { random | PROCESS_STREAM } else { random & !PROCESS_STREAM | 1 };
        let hello = Peer { stream, ..self.hello.clone() };
        let (time, mut clock) = (&self.shared.time, BytesMut::new());
        let conn = network.dial(self.me, place_of(self.target.address), hello, time.now_ms());
        ClockSender::default().stamp(time.clock_ms(), &mut clock);
        network.send(conn, Way::There, Packet::Bytes(clock), time.now_ms());
        self.shared.state.0.lock().lost = Some(lost);
        self.dialled.lock().insert(conn, self.shared.state.clone());
        conn
    }

    async fn outcome(&self) -> Option<Peer> {
        let (sender, answered) = oneshot::channel();
        self.shared.state.0.lock().answered = Some(sender);
        let peer = answered.await.ok().flatten()?;
        let expected = self.target.expected_node_id.as_ref().is_none_or(|expected| *expected == peer.node_id);
        expected.then_some(peer)
    }
}
