//! The data plane between simulated hosts: connections that keep their order, lose nothing while they stand, and break.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Batch, Request, Response};
use kv_net::wire::{decode_frame, decode_request, decode_response, frame_cap};

use super::history::Unanswered;
use super::random::Random;

/// What a line that was cut holds comes this late after it is mended, at most: the kernel sends again by its own timer.
const RETRANSMIT_MAX_MS: u64 = 1_500;

/// Where a node is: the number of its host.
pub type HostIndex = usize;

/// One run of a node.
pub type Life = u32;

/// A connection, numbered in the order in which they were begun.
pub type ConnId = u64;

/// Which way on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From the side that dialled.
    There = 0,
    /// To it.
    Back = 1,
}

impl Way {
    fn other(self) -> Self {
        if self == Self::There { Self::Back } else { Self::There }
    }
}

/// What travels on a connection.
#[derive(Debug)]
pub enum Packet {
    /// Who dials.
    Hello(Peer),
    /// Who was reached; `None`: refused.
    Answer(Option<Peer>),
    /// Frames.
    Bytes(BytesMut),
    /// The other side is gone.
    Closed,
}

/// What arrives at a node.
pub struct Arrival {
    /// On which connection.
    pub conn: ConnId,
    /// Which way it came.
    pub way: Way,
    /// What.
    pub packet: Packet,
}

struct Waiting {
    due: u64,
    seq: u64,
    packet: Packet,
}

struct Conn {
    ends: [HostIndex; 2],
    /// Who dialled, and who took it.
    lives: [Option<Life>; 2],
    queues: [VecDeque<Waiting>; 2],
    /// Nothing of a direction comes before this.
    not_before: [u64; 2],
    last_due: [u64; 2],
    /// Takes no more packets.
    closed: bool,
}

impl Conn {
    fn source(&self, way: Way) -> HostIndex {
        self.ends[way as usize]
    }

    fn target(&self, way: Way) -> HostIndex {
        self.ends[way.other() as usize]
    }
}

/// One direction between two hosts.
#[derive(Clone, Copy)]
struct Line {
    /// Bytes of the frames that were sent on it.
    bytes: u64,
    cut_since: Option<u64>,
    replied_at: u64,
    delay_ms: (u64, u64),
}

/// What a host has sent: requests and replies, and the bytes of their frames.
#[derive(Clone, Copy, Default)]
pub struct Traffic {
    pub messages: u64,
    pub bytes: u64,
}

/// What answers at a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// Nothing: no machine, or one that is off.
    Nothing,
    /// A machine without a node.
    Machine,
    /// This node.
    Node(Life),
}

/// A buffer in which most frames fit without growing.
pub fn frame_buffer() -> BytesMut {
    BytesMut::with_capacity(512)
}

/// Everything on its way.
pub struct Network {
    lines: Vec<Vec<Line>>,
    conns: BTreeMap<ConnId, Conn>,
    /// The connections that may have packets on a line that passes, or are closed. One may be here twice.
    busy: Vec<ConnId>,
    /// By host.
    traffic: Vec<Traffic>,
    at: Vec<At>,
    last_conn: ConnId,
    seq: u64,
    random: Random,
    /// Packets sent.
    pub sent: u64,
    /// The states in all batches, pages and offers since a scene has set this.
    pub states: Option<usize>,
    /// By connection and request id.
    pub unanswered: BTreeMap<(ConnId, u64), Unanswered>,
}

fn states_in(mut frames: BytesMut) -> usize {
    let mut states = 0;
    while let Ok(Some(frame)) = decode_frame(&mut frames, frame_cap(1 << 20)) {
        if let Ok((_, Response::Page { copies, .. })) = decode_response(frame.clone()) {
            states += copies.len();
        } else if let Ok((_, Request::Replicate(Batch { copies, .. }) | Request::Offer(copies))) = decode_request(frame)
        {
            states += copies.len();
        }
    }
    states
}

impl Network {
    /// Between `places` hosts that are not there yet.
    pub fn new(places: usize, delay_ms: (u64, u64), random: Random) -> Self {
        Self {
            lines: vec![vec![Line { bytes: 0, cut_since: None, replied_at: 0, delay_ms }; places]; places],
            conns: BTreeMap::new(),
            at: vec![At::Nothing; places],
            busy: Vec::new(),
            traffic: vec![Traffic::default(); places],
            last_conn: 0,
            seq: 0,
            random,
            sent: 0,
            states: None,
            unanswered: BTreeMap::new(),
        }
    }

    /// Names of streams and the like.
    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// What is at `place` from now on. A node that was there before is gone: a machine that is still there tells its
    /// peers.
    pub fn put(&mut self, place: HostIndex, at: At, now: u64) {
        let before = std::mem::replace(&mut self.at[place], at);
        let At::Node(life) = before else { return };
        let ends = |conn: &Conn| (0..2).find(|end| (conn.ends[*end], conn.lives[*end]) == (place, Some(life)));
        let of_it: Vec<(ConnId, usize)> = self.conns.iter().filter_map(|(id, conn)| Some((*id, ends(conn)?))).collect();
        for (id, end) in of_it {
            let way = if end == 0 { Way::There } else { Way::Back };
            if at == At::Nothing {
                // Nobody is told; what was on its way from it still arrives.
                if let Some(conn) = self.conns.get_mut(&id) {
                    conn.queues[way.other() as usize].clear();
                }
            } else {
                self.close(id, way, now);
            }
        }
    }

    /// Begins a connection; `peer` says who dials.
    pub fn dial(&mut self, from: (HostIndex, Life), to: HostIndex, peer: Peer, now: u64) -> ConnId {
        self.last_conn += 1;
        let conn = Conn {
            ends: [from.0, to],
            lives: [Some(from.1), None],
            queues: Default::default(),
            not_before: [0, 0],
            last_due: [0, 0],
            closed: false,
        };
        self.conns.insert(self.last_conn, conn);
        self.send(self.last_conn, Way::There, Packet::Hello(peer), now);
        self.last_conn
    }

    /// Sends on a connection, behind what was sent before. Nothing happens when it is gone.
    pub fn send(&mut self, id: ConnId, way: Way, packet: Packet, now: u64) {
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.closed) else { return };
        let (low, high) = self.lines[conn.source(way)][conn.target(way)].delay_ms;
        self.seq += 1;
        self.sent += 1;
        self.busy.push(id);
        if let Packet::Bytes(frames) = &packet {
            self.lines[conn.source(way)][conn.target(way)].bytes += frames.len() as u64;
            let traffic = &mut self.traffic[conn.source(way)];
            traffic.messages += 1;
            traffic.bytes += frames.len() as u64;
            self.states = self.states.map(|states| states + states_in(frames.clone()));
        }
        // In the order in which it was sent.
        let due = (now + self.random.between(low, high)).max(conn.last_due[way as usize]);
        conn.last_due[way as usize] = due;
        conn.queues[way as usize].push_back(Waiting { due, seq: self.seq, packet });
    }

    /// The side that sends `way` closes, or is dead: the other side learns it behind what was sent before.
    pub fn close(&mut self, id: ConnId, way: Way, now: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if way == Way::There && conn.lives[1].is_none() {
            // Nobody has taken it.
            self.conns.remove(&id);
            return;
        }
        conn.queues[way.other() as usize].clear();
        self.send(id, way, Packet::Closed, now);
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.closed = true;
        }
    }

    /// Breaks what stands between two places: both sides learn it, what was on its way is lost.
    pub fn break_between(&mut self, a: HostIndex, b: HostIndex, now: u64) {
        for (id, conn) in self.conns.iter_mut().filter(|(_, conn)| conn.ends == [a, b] || conn.ends == [b, a]) {
            self.busy.push(*id);
            conn.closed = true;
            for queue in &mut conn.queues {
                queue.clear();
                self.seq += 1;
                queue.push_back(Waiting { due: now + 1, seq: self.seq, packet: Packet::Closed });
            }
        }
    }

    /// Nothing passes from `from` to `to` any more: what is sent waits.
    pub fn cut(&mut self, from: HostIndex, to: HostIndex, now: u64) {
        self.lines[from][to].cut_since.get_or_insert(now);
    }

    /// It passes again.
    pub fn mend(&mut self, from: HostIndex, to: HostIndex, now: u64) {
        let Some(since) = self.lines[from][to].cut_since.take() else { return };
        let late = (now - since).min(RETRANSMIT_MAX_MS);
        for (id, conn) in &mut self.conns {
            for way in [Way::There, Way::Back] {
                let held = (conn.source(way), conn.target(way)) == (from, to) && !conn.queues[way as usize].is_empty();
                if held {
                    self.busy.push(*id);
                    let at = now + self.random.between(0, late);
                    conn.not_before[way as usize] = conn.not_before[way as usize].max(at);
                }
            }
        }
    }

    /// Holds back the requests on the connections that `from` has dialled to `to`, as a lost packet does.
    pub fn stall(&mut self, from: HostIndex, to: HostIndex, until: u64) {
        for conn in self.conns.values_mut().filter(|conn| conn.ends == [from, to]) {
            conn.not_before[Way::There as usize] = until;
        }
    }

    /// Delays of a line from now on.
    pub fn slow(&mut self, from: HostIndex, to: HostIndex, delay_ms: (u64, u64)) {
        self.lines[from][to].delay_ms = delay_ms;
    }

    /// Whether no line is cut or slow, and no connection waits to send again.
    pub fn is_whole(&self, now: u64) -> bool {
        let is_usual = |line: &Line| line.cut_since.is_none() && line.delay_ms == super::faults::DELAY_MS;
        self.lines.iter().flatten().all(is_usual)
            && self.conns.values().flat_map(|it| it.not_before).all(|at| at <= now)
    }

    /// Whether no packet is on its way, other than on a line that is cut.
    pub fn is_idle(&self) -> bool {
        self.busy.is_empty()
    }

    /// How many bytes were sent on a line.
    pub fn bytes(&self, from: HostIndex, to: HostIndex) -> u64 {
        self.lines[from][to].bytes
    }

    /// What `place` has sent so far.
    pub fn traffic_from(&self, place: HostIndex) -> Traffic {
        self.traffic[place]
    }

    /// When a line last delivered the reply to a request.
    pub fn replied_at(&self, from: HostIndex, to: HostIndex) -> u64 {
        self.lines[from][to].replied_at
    }

    /// What has arrived by `now`, in order, and where. For places that are not `awake` it waits.
    pub fn arrivals(&mut self, now: u64, awake: &[bool]) -> Vec<(HostIndex, Arrival)> {
        let mut out: Vec<(u64, u64, HostIndex, Arrival)> = Vec::new();
        let (mut over, mut unheard) = (Vec::new(), Vec::new());
        let mut busy = std::mem::take(&mut self.busy);
        busy.sort_unstable();
        busy.dedup();
        for id in &busy {
            let Some(conn) = self.conns.get_mut(id) else { continue };
            for way in [Way::There, Way::Back] {
                let (source, target) = (conn.source(way), conn.target(way));
                let passes = self.lines[source][target].cut_since.is_none() && now >= conn.not_before[way as usize];
                while passes && conn.queues[way as usize].front().is_some_and(|first| first.due <= now) {
                    let taken = match (self.at[target], conn.lives[way.other() as usize]) {
                        (At::Node(life), Some(mine)) => life == mine,
                        (At::Node(life), None) => {
                            if awake[target] {
                                conn.lives[way.other() as usize] = Some(life);
                            }
                            true
                        }
                        (At::Machine | At::Nothing, _) => false,
                    };
                    if taken && !awake[target] {
                        break;
                    }
                    let Some(Waiting { due, seq, packet }) = conn.queues[way as usize].pop_front() else { break };
                    if taken {
                        if way == Way::Back && matches!(packet, Packet::Bytes(_)) {
                            self.lines[source][target].replied_at = now;
                        }
                        out.push((due, seq, target, Arrival { conn: *id, way, packet }));
                    } else if self.at[target] != At::Nothing && !conn.closed {
                        // The machine says that nobody there has this connection.
                        unheard.push((*id, way.other(), matches!(packet, Packet::Hello(_))));
                        break;
                    }
                }
            }
            let is_under_way = |way: Way| {
                !conn.queues[way as usize].is_empty()
                    && self.lines[conn.source(way)][conn.target(way)].cut_since.is_none()
            };
            if is_under_way(Way::There) || is_under_way(Way::Back) {
                self.busy.push(*id);
            } else if conn.closed && conn.queues.iter().all(VecDeque::is_empty) {
                over.push(*id);
            }
        }
        for (id, way, dialling) in unheard {
            if dialling {
                self.send(id, way, Packet::Answer(None), now);
            } else {
                self.close(id, way, now);
            }
        }
        over.iter().for_each(|id| drop(self.conns.remove(id)));
        out.sort_by_cached_key(|(due, seq, ..)| (*due, *seq));
        out.into_iter().map(|(_, _, place, arrival)| (place, arrival)).collect()
    }
}
