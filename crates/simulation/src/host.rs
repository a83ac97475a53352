//! One simulated host: its segment, which PHP threads work on, and its node, which can be stopped, killed and started.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kv_net::cluster::{GossipPeer, NodeInfo, Phase};
use kv_net::dataplane::age::{ClockSender, DelayEstimator, aged};
use kv_net::dataplane::{Answer, Limits, Peer};
use kv_net::wire::hello::PROTOCOL;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_net::wire::{decode_frame, decode_request, encode_response, frame_cap};
use kv_node::internals::PeerHandler;
use kv_node::internals::forget_predecessor;
use kv_node::internals::start_timers;
use kv_node::internals::{LEASE_MS, Node};
use kv_node::internals::{Order, leave, voter_id};
use kv_node::lifecycle::Exit;
use kv_node::wait::{Urgency, Waits};
use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::record::{KeyBuf, RequestId, Term};
use kv_store::segment::Segment;
use kv_store::segment::table::NodeState;
use kv_store::segment::table::SLOTS;
use kv_store::store::{Store, StoreOptions};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use super::dial::{SimulatedDialer, State, Time, address_of};
use super::direct::{Lines, Outbox};
use super::gossip::{Gossips, SimulatedHandle};
use super::injection::{FaultyHandler, Injection};
use super::network::{Arrival, At, ConnId, HostIndex, Life, Network, Packet, Way};

/// Memory of a simulated segment: the least, so that it fills soon.
pub const MEMORY: u64 = 2 << 20;

/// A machine: it lives until it is killed as a whole.
pub struct Machine {
    pub segment: Arc<Segment>,
    /// What PHP threads work on.
    pub store: Store,
    pub outbox: Outbox,
    hand: Arc<AtomicU64>,
    /// What the machine's clock shows at the simulation's zero.
    base_ms: u64,
    /// Until then it may have a lease from before a pause of its clocks, which no host can notice.
    outdated_until: u64,
}

/// An answered call: its number and the reply.
pub type Answers = Arc<Mutex<Vec<(u64, Option<Reply>)>>>;

/// What the network and the owner log are to a node.
#[derive(Clone)]
pub struct World {
    pub network: Arc<Mutex<Network>>,
    pub config: Config,
    pub injection: Injection,
    pub log: Arc<Mutex<super::history::OwnerLog>>,
}

/// A running node.
pub struct Process {
    pub life: Life,
    pub node: Arc<Node>,
    handle: Arc<SimulatedHandle>,
    handler: FaultyHandler,
    time: Time,
    dialled: Arc<Mutex<BTreeMap<ConnId, Arc<State>>>>,
    served: BTreeMap<ConnId, Served>,
    /// Calls of PHP threads that nobody has read yet, and whether it asks the owner itself.
    pub inbox: Vec<(u64, Call, bool)>,
    /// The same for sessions that are to be reconciled.
    pub to_reconcile: Vec<(u64, KeyBuf)>,
    lines: Lines,
    outbox: Outbox,
    pub answers: Answers,
    /// It does not run until then.
    pub stopped_until: Option<u64>,
    leaving: Option<JoinHandle<bool>>,
    /// Last, so that everything above goes while it is there.
    runtime: Runtime,
}

/// An accepted connection.
struct Served {
    peer: Peer,
    later: Vec<AbortHandle>,
    ages: DelayEstimator,
    clock_sender: Arc<Mutex<ClockSender>>,
}

/// A host and what has become of it.
pub struct Host {
    pub place: HostIndex,
    pub node_id: String,
    pub client: bool,
    /// `ephpm_kv.zone`
    pub zone: String,
    pub machine: Option<Machine>,
    pub process: Option<Process>,
    pub disk: Option<Disk>,
    /// By so many milliseconds its wall clock is ahead of its monotonic one.
    pub wall_ahead_ms: Arc<AtomicI64>,
}

/// What a machine keeps over a stop.
pub struct Disk {
    pub snapshot: Vec<u8>,
    /// What its clock shows at the simulation's zero.
    pub base_ms: u64,
}

impl Machine {
    /// A new one with an empty segment of `memory` bytes.
    pub fn new(memory: u64, identity: &[u8; 32], base_ms: u64, wall_ahead_ms: Arc<AtomicI64>, now: u64) -> Self {
        let segment = Segment::create_as(memory, identity).expect("a segment");
        let hand = Arc::new(AtomicU64::new(base_ms + now));
        let clock = Clock::Manual(hand.clone(), wall_ahead_ms);
        let options = StoreOptions { clustered: true, value_max: 1 << 20 };
        let store = Store::open(segment.clone(), clock, options);
        Self { segment, store, hand, outbox: Outbox::default(), base_ms, outdated_until: 0 }
    }

    /// Its coarse clock.
    pub fn set_time(&self, now: u64) {
        self.hand.store(self.clock_at(now), Ordering::Relaxed);
    }

    /// What its clock shows at the simulation's time `now`, also if the host is paused.
    pub fn clock_at(&self, now: u64) -> u64 {
        self.base_ms + now
    }

    /// Whether it holds the lease at the simulation's time `now`.
    pub fn holds_lease_at(&self, now: u64) -> bool {
        now >= self.outdated_until && self.segment.table().holds_lease(self.clock_at(now))
    }

    /// What its clock shows.
    pub fn now_ms(&self) -> u64 {
        self.hand.load(Ordering::Relaxed)
    }
}

impl Host {
    /// Nothing yet.
    pub fn new(place: HostIndex, client: bool) -> Self {
        Self {
            place,
            node_id: format!("n{place}"),
            client,
            zone: String::new(),
            machine: None,
            process: None,
            disk: None,
            wall_ahead_ms: Arc::default(),
        }
    }

    /// Sets all its clocks back to where they were `ms` before `now`, when it stopped running.
    pub fn skip_pause(&mut self, ms: u64, now: u64) {
        if let Some(machine) = &mut self.machine {
            machine.base_ms -= ms;
            machine.outdated_until = now + LEASE_MS;
        }
        self.process.iter().for_each(|process| _ = process.time.paused_ms.fetch_add(ms, Ordering::Relaxed));
    }

    /// Writes a snapshot.
    pub fn save(&mut self, orderly: bool, world: &World) {
        let Some(Machine { store, base_ms, .. }) = &self.machine else { return };
        let mut snapshot = Vec::new();
        kv_store::snapshot::write(store, &world.config, orderly, &mut snapshot, &mut || Ok(())).expect("a snapshot");
        self.disk = Some(Disk { snapshot, base_ms: *base_ms });
    }

    /// Whether its node runs now.
    pub fn is_awake(&self, now: u64) -> bool {
        self.process.as_ref().is_some_and(|process| process.stopped_until.is_none_or(|until| now >= until))
    }

    /// Starts the node on the machine's segment.
    pub fn start(&mut self, life: Life, world: &World, gossips: &mut Gossips, now: u64) {
        let Some(machine) = &self.machine else { return };
        machine.set_time(now);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without sockets");
        let segment = machine.segment.clone();
        forget_predecessor(&segment);
        let store = Store::open(segment.clone(), machine.store.clock().clone(), machine.store.options());
        store.rescan_dirty();
        let generation = store.clock().wall_ms() * 1_000_000 + u64::from(life);
        segment.table().generation.store(generation, Ordering::Release);
        let (origin, address) = (segment.origin(), address_of(self.place));
        let config = Config { zone: self.zone.clone(), ..world.config.clone() };
        let me = NodeInfo {
            node_id: self.node_id.clone(),
            generation,
            address,
            client: self.client,
            origin,
            voter_id: voter_id(&segment, &config, address, generation),
            protocol: PROTOCOL,
        };
        let peer = GossipPeer {
            info: me.clone(),
            phase: Phase::Joining,
            live: true,
            numbers: Arc::default(),
            vote: Arc::default(),
        };
        let handle = gossips.begin(self.place, life, peer, now);
        let hello = Peer {
            protocol: PROTOCOL,
            node_id: self.node_id.clone(),
            generation,
            origin,
            stream: 0,
            address: Some(address),
            client: self.client,
            local: false,
        };
        let dialled = Arc::default();
        let (node, time, lines) = runtime.block_on(async {
            let time =
                Time { started: Instant::now(), started_ms: now, base_ms: machine.base_ms, paused_ms: Arc::default() };
            let dialer = |hello| SimulatedDialer {
                me: (self.place, life),
                hello,
                network: world.network.clone(),
                time: time.clone(),
                dialled: Arc::clone(&dialled),
            };
            let lines = Lines::new(dialer(Peer { generation: 0, address: None, client: true, ..hello.clone() }));
            let (node, news) = Node::over(config, store, me, Arc::new(dialer(hello)), true);
            *node.loaded_snapshot.try_lock().expect("a new node") =
                self.disk.as_ref().map(|disk| Box::new(std::io::Cursor::new(disk.snapshot.clone())) as _);
            segment.table().set_state(NodeState::Joining, "looking for the cluster");
            segment.table().node_pid.store(life, Ordering::Release);
            start_timers(&node, news, handle.clone());
            (node, time, lines)
        });
        world.network.lock().put(self.place, At::Node(life), now);
        let handler = FaultyHandler::new(PeerHandler(node.clone()), self.place, world.injection, world.log.clone());
        self.process = Some(Process {
            life,
            node,
            handle,
            handler,
            time,
            dialled,
            served: BTreeMap::new(),
            inbox: Vec::new(),
            to_reconcile: Vec::new(),
            lines,
            answers: Arc::default(),
            outbox: machine.outbox.clone(),
            stopped_until: None,
            leaving: None,
            runtime,
        });
    }

    /// Whether it has a snapshot, or a segment that has heard of any owner.
    pub fn knows_cluster(&self) -> bool {
        let has_term =
            |machine: &Machine| (0..SLOTS as u16).any(|slot| machine.segment.table().term(slot) != Term::NONE);
        self.disk.is_some() || self.machine.as_ref().is_some_and(has_term)
    }

    /// Ends the node at once, and the machine with it if wanted.
    pub fn kill(&mut self, machine_too: bool, world: &World, gossips: &mut Gossips, now: u64) {
        if let Some(process) = self.process.take() {
            world.network.lock().put(self.place, if machine_too { At::Nothing } else { At::Machine }, now);
            // The runtime drops its links in the order of task ids, which all runs of a process share.
            for conn in process.dialled.lock().keys() {
                world.network.lock().close(*conn, Way::There, now);
            }
            gossips.end(self.place, process.life);
            if let Some(machine) = &self.machine {
                machine.segment.table().node_pid.store(0, Ordering::Release);
            }
        } else if machine_too {
            world.network.lock().put(self.place, At::Nothing, now);
        }
        if machine_too {
            self.machine = None;
        }
    }

    /// Runs the node from `now` to `end`, with what has arrived.
    pub fn run(&mut self, now: u64, end: u64, arrivals: Vec<Arrival>, world: &World) {
        if let Some(machine) = &self.machine {
            machine.set_time(now);
        }
        if let Some(process) = &mut self.process {
            process.stopped_until = None;
            process.run(now, end, arrivals, world);
        }
    }

    /// Begins to leave in order.
    pub fn leave(&mut self, world: &World, has_snapshots: bool) {
        if let Some(process) = &mut self.process {
            process.leave(Duration::from_millis(world.config.leave_timeout_ms), has_snapshots);
        }
    }

    /// Whether it has left, and whether it kept nothing.
    pub fn has_left(&mut self) -> Option<bool> {
        let process = self.process.as_mut()?;
        if !process.leaving.as_ref()?.is_finished() {
            return None;
        }
        let leaving = process.leaving.take()?;
        let kept_nothing = process.runtime.block_on(leaving).unwrap_or(false);
        // A thread that was stopped in the middle may have counted while the node said goodbye, or after its last tick.
        let _context = process.runtime.enter();
        process.node.replicator.tick();
        Some(kept_nothing && process.node.handoff.all_delivered())
    }
}

impl Process {
    fn run(&mut self, now: u64, end: u64, arrivals: Vec<Arrival>, world: &World) {
        let Self { runtime, time, node, handler, dialled, served, inbox, to_reconcile, lines, outbox, answers, .. } =
            self;
        let (time, calls) = (&*time, std::mem::take(inbox));
        runtime.block_on(async {
            let behind = time.at(now).saturating_duration_since(Instant::now());
            if !behind.is_zero() {
                // It was stopped: everything that was due meanwhile is due now.
                tokio::time::advance(behind).await;
            }
            for arrival in arrivals {
                receive(arrival, dialled, served, handler, world, time);
            }
            for (number, call, direct) in calls {
                if direct { lines.ask(node, number, call, answers) } else { submit(node, number, call, answers) }
            }
            outbox.lock().drain(..).for_each(|exchange| lines.exchange(node, exchange));
            for (number, key) in to_reconcile.drain(..) {
                let answers = answers.clone();
                let router = node.router.clone();
                let deadline = Waits(&node.config, &node.store).deadline(Urgency::Plain).for_node().end();
                tokio::spawn(async move {
                    router.reconcile(key, deadline).await;
                    answers.lock().push((number, None));
                });
            }
            tokio::time::sleep_until(time.at(end)).await;
            handler.tamper_with_state();
        });
    }

    fn leave(&mut self, timeout: Duration, has_snapshots: bool) {
        let (node, handle, started) = (self.node.clone(), self.handle.clone(), self.time.started);
        self.leaving = Some(self.runtime.spawn(async move {
            leave(&node, handle.as_ref(), Order { exit: Exit::Stop, timeout, started, has_snapshots }).await;
            !node.peers.holds_any() && node.handoff.all_delivered()
        }));
    }

    /// Runs `work`, which may start tasks of the node.
    pub fn enter(&self, work: impl FnOnce(&Node)) {
        let _context = self.runtime.enter();
        work(&self.node);
    }

    /// The answer to a thread's request, once it is there.
    pub fn take_answer(&self, number: u64) -> Option<Option<Reply>> {
        let mut answers = self.answers.lock();
        let at = answers.iter().position(|(answered, _)| *answered == number)?;
        Some(answers.swap_remove(at).1)
    }

    /// When it started, in the simulation's time.
    pub fn started_at(&self) -> u64 {
        self.time.started_ms
    }

    /// Whether it leaves, or has left.
    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }
}

/// The name of a thread's call to its node.
pub fn ticket(number: u64) -> RequestId {
    RequestId { stream: 1, id: number }
}

/// What the host's socket does with a call.
pub fn submit(node: &Arc<Node>, number: u64, call: Call, answers: &Answers) {
    let answers = answers.clone();
    if node.is_closing() {
        return answers.lock().push((number, node.answer_closing(&call)));
    }
    let deadline = Waits(&node.config, &node.store).deadline(Urgency::of(&call)).for_node().end();
    let done = move |reply| answers.lock().push((number, Some(reply)));
    node.submit(ticket(number), call, deadline, Box::new(done));
}

fn receive(
    Arrival { conn, way, packet }: Arrival,
    dialled: &Arc<Mutex<BTreeMap<ConnId, Arc<State>>>>,
    served: &mut BTreeMap<ConnId, Served>,
    handler: &FaultyHandler,
    world: &World,
    time: &Time,
) {
    if way == Way::Back {
        let state = dialled.lock().get(&conn).cloned();
        match state {
            Some(state) => state.take(conn, packet, time.clock_ms(), &world.network),
            None => world.network.lock().close(conn, Way::There, time.now_ms()),
        }
        return;
    }
    match packet {
        Packet::Hello(peer) => {
            let answer = handler.connected(&peer).ok().map(|()| {
                let node = handler.node();
                let view = node.peers.view();
                let me = view.me();
                Peer {
                    node_id: me.info.node_id.clone(),
                    generation: me.info.generation,
                    origin: me.info.origin,
                    stream: peer.stream,
                    address: Some(me.info.address),
                    client: me.info.client,
                    local: false,
                    protocol: me.info.protocol,
                }
            });
            world.network.lock().send(conn, Way::Back, Packet::Answer(answer), time.now_ms());
            if !peer.is_process() {
                let mut clock = super::network::frame_buffer();
                ClockSender::default().stamp(time.clock_ms(), &mut clock);
                world.network.lock().send(conn, Way::Back, Packet::Bytes(clock), time.now_ms());
            }
            served.insert(
                conn,
                Served { peer, later: Vec::new(), ages: DelayEstimator::default(), clock_sender: Arc::default() },
            );
        }
        Packet::Bytes(mut bytes) => {
            let Some(open) = served.get_mut(&conn) else { return };
            while let Ok(Some(frame)) = decode_frame(&mut bytes, frame_cap(1 << 20)) {
                if open.ages.take(&frame, time.clock_ms()) {
                    continue;
                }
                let (id, request) = decode_request(frame).expect("a request that was encoded");
                if !serve(conn, open, id, request, handler, world, time) {
                    world.network.lock().close(conn, Way::Back, time.now_ms());
                    return end_serving(served.remove(&conn), handler);
                }
            }
        }
        Packet::Closed | Packet::Answer(_) => end_serving(served.remove(&conn), handler),
    }
}

fn end_serving(served: Option<Served>, handler: &FaultyHandler) {
    if let Some(served) = served {
        served.later.iter().for_each(AbortHandle::abort);
        handler.disconnected(&served.peer);
    }
}

/// Returns whether the connection stays.
fn serve(
    conn: ConnId,
    served: &mut Served,
    id: u64,
    request: Request,
    handler: &FaultyHandler,
    world: &World,
    time: &Time,
) -> bool {
    let (network, clock_sender) = (world.network.clone(), served.clock_sender.clone());
    let (late_ms, time) = (served.ages.late_ms(time.clock_ms()), time.clone());
    let respond = move |response: &Response| {
        let mut bytes = super::network::frame_buffer();
        clock_sender.lock().stamp(time.clock_ms(), &mut bytes);
        encode_response(id, response, &mut bytes);
        network.lock().send(conn, Way::Back, Packet::Bytes(bytes), time.now_ms());
    };
    let late_max = Limits::new(1 << 20).with_timeout(world.config.timeout_ms).late_max;
    let request = aged(request, late_ms, late_max);
    let voided = Answer::Now(Response::Voided);
    match request.map_or(voided, |request| handler.handle(&served.peer, id, request)) {
        Answer::Now(response) => respond(&response),
        Answer::Later(response) => {
            served.later.retain(|task| !task.is_finished());
            served.later.push(tokio::spawn(async move { respond(&response.await) }).abort_handle());
        }
        Answer::Nothing => {}
        Answer::Close => return false,
    }
    true
}
