//! A blocking connection from a PHP process without an async runtime to a node of this host or another.
//!
//! A call is two system calls: a send and a blocking receive. The kernel rounds a socket's timeout up to its tick, so a
//! late answer is awaited with `ppoll`, whose timer is exact.
//!
//! A connection belongs to one thread of one process. A forked child drops it, which closes only the child's
//! descriptor, and opens its own.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kv_store::clock::Clock;
use kv_store::config::secret::SecretKey;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{RecvFlags, SendFlags, SocketAddrUnix, SocketFlags};

use super::ConnectionError;
use super::age::{ClockSender, DelayEstimator};
use super::io::tune;
use super::spin::{self, SpinPolicy};
use super::{Patience, UnixAddr, descriptors, stream_of_process, unix_socket};
use crate::buffer::free_empty;
use crate::seal::channel::{ANSWER_LEN, Algorithm, Cipher, Handshake};
use crate::wire::hello::{HELLO_LEN_MAX, Hello, LocalHello, PROTOCOL, decode_answer, encode_hello};
use crate::wire::message::{Request, Response};
use crate::wire::{Frame, decode_frame, decode_response, encode_request};

/// Another host's node, as the calling process knows it.
#[derive(Clone, Debug)]
pub struct RemoteNode {
    /// The address that it advertises.
    pub address: SocketAddr,
    /// The node id that the handshake must return.
    pub node_id: String,
    /// The encryption key; `None`: no encryption.
    pub key: Option<SecretKey>,
}

/// After this idle time, [`Blocking::is_open`] checks whether the peer has closed the connection. A proxy may close
/// one that is idle. If the peer itself ends, this host's node notices that on its own link, and stops all calls to it.
const PROBE_AFTER: Duration = Duration::from_secs(1);

/// After this idle time the kernel would acknowledge the next answer with a packet of its own, before the caller gets it.
const QUICK_ACK_AFTER: Duration = Duration::from_millis(30);

/// After this idle time the connection counts as lost, because [`super::server`] will soon close it.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// How long a spinning caller yields and polls before it sleeps. A near node with cold caches answers within it.
const SPINNING_MAX: Duration = Duration::from_micros(250);

/// The timeout of a blocking receive. With the longest tick, it ends within [`BLOCKS_AT_MOST`].
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(10);
const BLOCKS_AT_MOST: Duration = Duration::from_millis(30);

/// Most reads of a call after its deadline. They take a mebibyte, and a peer that never stops sending cannot hold the caller.
const LATE_READS_MAX: u32 = 64;

/// Most bytes of one read.
const READ_MAX: usize = 16 << 10;

/// A connection to a node.
pub struct Blocking {
    socket: OwnedFd,
    stream: u64,
    id_last: u64,
    frame_max: usize,
    /// The newest protocol that the peer speaks.
    protocol: u16,
    lost: bool,
    /// Start of the last call. `probed` is the time of the last check for a closed connection.
    used: Instant,
    probed: Instant,
    /// Whether the current call spins.
    spinning: bool,
    /// The reads of the current call after its deadline.
    late_reads: u32,
    spin_policy: SpinPolicy,
    /// How long the last answered [`Blocking::call`] took.
    latency: Duration,
    read: BytesMut,
    write: BytesMut,
    scratch: Vec<u8>,
    /// Set if the connection goes to another host.
    remote: Option<Box<RemoteState>>,
}

impl std::fmt::Debug for Blocking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Blocking({:x}, {} requests)", self.stream, self.id_last)
    }
}

/// Encryption and delay tracking, which only connections between hosts need.
#[derive(Default)]
struct RemoteState {
    cipher: Option<Cipher>,
    sealed: BytesMut,
    sealed_in: BytesMut,
    clock_sender: ClockSender,
    ages: DelayEstimator,
    /// When the last requests were sent, in milliseconds since boot.
    sent_ms: u64,
}

impl Blocking {
    /// Connects to the process `node_pid` and completes the handshake within `timeout`. `hello.token` must be the
    /// segment's token; it is sent only to that process. For `frame_max` see [`super::Limits`].
    pub fn connect(
        address: &UnixAddr,
        node_pid: u32,
        hello: &LocalHello,
        frame_max: usize,
        timeout: Duration,
    ) -> Result<Self, ConnectionError> {
        let deadline = Instant::now() + timeout;
        let address = address.to_rustix()?;
        let mut blocking = Self::over(unix_socket(SocketFlags::empty())?, frame_max)?;
        blocking.open(&address, deadline)?;
        blocking.check_process(node_pid)?;
        blocking.shake_hands(hello, deadline)?;
        Ok(blocking)
    }

    /// Connects to another host's node and completes the handshake within `timeout`. Also returns the node's hello.
    pub fn connect_remote(
        remote: &RemoteNode,
        hello: &LocalHello,
        frame_max: usize,
        timeout: Duration,
    ) -> Result<(Self, Hello), ConnectionError> {
        let deadline = Instant::now() + timeout;
        let stream = TcpStream::connect_timeout(&remote.address, timeout.max(Duration::from_micros(1)))?;
        tune(&stream)?;
        let socket = descriptors::higher(&stream).unwrap_or_else(|| stream.into());
        let mut blocking = Self { remote: Some(Box::default()), ..Self::over(socket, frame_max)? };
        if let Some(key) = &remote.key {
            let cipher = blocking.seal(key, deadline)?;
            blocking.remote = Some(Box::new(RemoteState { cipher: Some(cipher), ..RemoteState::default() }));
        }
        let answer = blocking.shake_hands(hello, deadline)?;
        hello.judge_answer(&answer, remote.address, Some(&remote.node_id))?;
        blocking.protocol = answer.version;
        Ok((blocking, answer))
    }

    fn over(socket: OwnedFd, frame_max: usize) -> io::Result<Self> {
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(RECEIVE_TIMEOUT))?;
        Ok(Self {
            socket,
            stream: stream_of_process(),
            id_last: 0,
            frame_max,
            protocol: PROTOCOL,
            lost: false,
            used: Instant::now(),
            probed: Instant::now(),
            spinning: false,
            late_reads: 0,
            spin_policy: SpinPolicy::default(),
            latency: Duration::ZERO,
            read: BytesMut::new(),
            write: BytesMut::new(),
            scratch: Vec::new(),
            remote: None,
        })
    }

    fn seal(&mut self, key: &SecretKey, deadline: Instant) -> Result<Cipher, ConnectionError> {
        let (opening, bytes) = Handshake::new(key, Algorithm::fastest());
        self.write.extend_from_slice(&bytes);
        self.send(deadline)?;
        while self.read.len() < ANSWER_LEN {
            self.read_more(deadline)?;
        }
        let answered = self.read.split_to(ANSWER_LEN);
        Ok(opening.finish(answered[..].try_into().expect("as long"))?)
    }

    fn shake_hands(&mut self, hello: &LocalHello, deadline: Instant) -> Result<Hello, ConnectionError> {
        encode_hello(&hello.hello(self.stream, self.remote.is_none()), &mut self.write);
        if let Some(remote) = &mut self.remote {
            // Gives the peer a clock baseline, so that it detects a delay of the first call too.
            remote.clock_sender.stamp(Clock::System.since_boot_ms(), &mut self.write);
        }
        self.send(deadline)?;
        Ok(decode_answer(self.receive(HELLO_LEN_MAX, deadline)?)??)
    }

    /// The stream id, within which this connection's request ids are unique.
    pub fn stream(&self) -> u64 {
        self.stream
    }

    /// Id of the last request sent; 0 before the first. Stream and id identify it in a [`Request::Resolve`].
    pub fn id_last(&self) -> u64 {
        self.id_last
    }

    /// Sends a request and waits for its answer with `patience`. Answers that earlier calls did not wait for
    /// are skipped. A signal does not end the wait.
    pub fn call(&mut self, request: &Request, patience: impl Patience) -> CallResult<Response> {
        let may_spin = patience.may_spin() && !spin::has_spun_in_vain(Instant::now());
        let spinning = may_spin && self.spin_policy.next_spins();
        self.send_all([request], spinning, patience)?;
        let response = self.response(patience)?;
        self.spin_policy.learn(spinning, self.latency);
        Ok(response)
    }

    /// Makes the next request carry the time, so that the other host knows its exact age.
    pub fn stamp_next(&mut self) {
        if let Some(remote) = &mut self.remote {
            remote.clock_sender = ClockSender::default();
        }
    }

    /// How long the last answered [`Blocking::call`] took.
    pub fn latency(&self) -> Duration {
        self.latency
    }

    /// Like [`Blocking::call`], but sends several requests at once, with consecutive ids. `answered` gets each response
    /// with the index of its request. If sending several requests fails, some may have arrived, so the result is
    /// [`Unknown`].
    pub fn call_all<'r>(
        &mut self,
        requests: impl IntoIterator<Item = &'r Request>,
        spinning: bool,
        patience: impl Patience,
        answered: impl FnMut(usize, Response),
    ) -> CallResult {
        let first = self.id_last + 1;
        self.send_all(requests, spinning, patience)?;
        self.await_all(first, patience, answered)
    }

    /// The first half of a [call](Self::call). If no [`Self::response`] follows, the next call skips the answer.
    pub fn post(&mut self, request: &Request, patience: impl Patience) -> CallResult {
        self.send_all([request], false, patience)
    }

    /// Waits for the response to the request that was just [posted](Self::post).
    pub fn response(&mut self, patience: impl Patience) -> CallResult<Response> {
        let mut answer = None;
        self.await_all(self.id_last, patience, |_, response| answer = Some(response))?;
        self.latency = self.used.elapsed();
        answer.ok_or(Unknown(Cause::Disconnected))
    }

    /// Waits until one of `connections` has input, and returns its position. `None`: none had any by `deadline`.
    pub fn first_readable<'c>(connections: impl Iterator<Item = &'c Self>, deadline: Instant) -> Option<usize> {
        let mut sockets: Vec<_> =
            connections.map(|connection| PollFd::new(&connection.socket, PollFlags::IN)).collect();
        wait_for_any(&mut sockets, deadline).ok()?;
        sockets.iter().position(|socket| !socket.revents().is_empty())
    }

    /// Frees the buffers until the next call.
    pub fn free_buffers(&mut self) {
        self.scratch = Vec::new();
        free_empty([&mut self.read, &mut self.write]);
        if let Some(RemoteState { sealed, sealed_in, .. }) = self.remote.as_deref_mut() {
            sealed.clear();
            free_empty([sealed, sealed_in]);
        }
    }

    fn send_all<'r>(
        &mut self,
        requests: impl IntoIterator<Item = &'r Request>,
        spinning: bool,
        patience: impl Patience,
    ) -> CallResult {
        if self.lost {
            return Err(NotApplied(Cause::Disconnected));
        }
        let begun = Instant::now();
        let mut deadline = patience.deadline();
        if begun >= deadline {
            if patience.has_ended() {
                return Err(NotApplied(Cause::TimedOut));
            }
            deadline = patience.deadline();
        }
        self.write.clear();
        if let Some(remote) = &mut self.remote {
            remote.sent_ms = Clock::System.since_boot_ms();
            remote.clock_sender.stamp(remote.sent_ms, &mut self.write);
        }
        let first = self.id_last + 1;
        let mut next = first;
        for request in requests {
            let start = self.write.len();
            encode_request(next, &request.in_protocol(self.protocol), &mut self.write);
            if self.write.len() - start - 4 > self.frame_max {
                return Err(NotApplied(Cause::TooLarge));
            }
            next += 1;
        }
        let several = next - first > 1;
        let unsent = |_| if several { Unknown(Cause::Disconnected) } else { NotApplied(Cause::Disconnected) };
        self.send(deadline).map_err(unsent)?;
        if self.remote.is_some() && begun.saturating_duration_since(self.used) >= QUICK_ACK_AFTER {
            // Without it the call is only slower.
            let _ = sockopt::set_tcp_quickack(&self.socket, false);
        }
        (self.id_last, self.used, self.spinning) = (next - 1, begun, spinning);
        self.late_reads = 0;
        Ok(())
    }

    /// Waits for the responses to the requests from the id `first` on.
    fn await_all(
        &mut self,
        first: u64,
        patience: impl Patience,
        mut answered: impl FnMut(usize, Response),
    ) -> CallResult {
        let next = self.id_last + 1;
        let mut unanswered = next - first;
        while unanswered > 0 {
            let (frame, late_ms) = self.next_answer(patience)?;
            // Lower ids belong to abandoned calls. An id that was never sent (0 is an error report) means that the two
            // sides disagree on frame boundaries.
            if (1..first).contains(&frame.id) {
                continue;
            }
            let known = (first..next).contains(&frame.id);
            match decode_response(frame) {
                Ok((id, mut response)) if known => {
                    response.shorten_ttls(late_ms);
                    unanswered -= 1;
                    answered((id - first) as usize, response);
                }
                _ => {
                    self.lost = true;
                    return Err(Unknown(Cause::Disconnected));
                }
            }
        }
        Ok(())
    }

    /// Returns the next frame and its delay in milliseconds.
    fn next_answer(&mut self, patience: impl Patience) -> CallResult<(Frame, u64)> {
        loop {
            let frame = match self.receive(self.frame_max, patience.deadline()) {
                Ok(frame) => frame,
                Err(_) if !self.lost && patience.has_ended() => return Err(Unknown(Cause::TimedOut)),
                Err(_) if !self.lost => continue,
                // A Unix socket reports a reset if the peer closed it with unread data. This request was sent last, so
                // the peer has not read it.
                Err(ConnectionError::Io(error))
                    if self.remote.is_none() && error.kind() == io::ErrorKind::ConnectionReset =>
                {
                    return Err(NotApplied(Cause::Disconnected));
                }
                Err(_) => return Err(Unknown(Cause::Disconnected)),
            };
            let Some(remote) = &mut self.remote else { return Ok((frame, 0)) };
            let now_ms = Clock::System.since_boot_ms();
            if !remote.ages.take(&frame, now_ms) {
                return Ok((frame, remote.ages.response_late_ms(remote.sent_ms, now_ms)));
            }
        }
    }

    /// Whether the connection is over: every further call is [`NotApplied`].
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Marks the connection as lost, so that it sends no further request.
    pub fn give_up(&mut self) {
        self.lost = true;
    }

    /// Whether requests may be sent. After an idle period this checks whether the peer has closed the connection,
    /// because a request sent on a closed connection would have an unknown result.
    pub fn is_open(&mut self, now: Instant) -> bool {
        if now.saturating_duration_since(self.used.max(self.probed)) > PROBE_AFTER {
            let look = rustix::net::recv(&self.socket, &mut [0_u8; 1][..], RecvFlags::PEEK | RecvFlags::DONTWAIT);
            self.lost |= !matches!(look, Ok((1.., _)) | Err(Errno::AGAIN | Errno::INTR));
            // An unread answer hides the end of the input.
            self.lost |= look.is_ok() && self.wait(PollFlags::RDHUP, now).is_ok();
            self.probed = now;
        }
        self.lost |= now.saturating_duration_since(self.used) > IDLE_MAX;
        !self.lost
    }

    fn open(&self, address: &SocketAddrUnix, deadline: Instant) -> io::Result<()> {
        loop {
            // If the node's backlog is full, `connect` on a Unix socket blocks for up to the send timeout. It cannot be
            // polled.
            sockopt::set_socket_timeout(&self.socket, Timeout::Send, Some(left(deadline)?))?;
            match rustix::net::connect(&self.socket, address) {
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return Err(io::ErrorKind::TimedOut.into()),
                other => return Ok(other?),
            }
        }
    }

    /// Asks the kernel whether the listener is the node's process. Any user can listen under a free name.
    fn check_process(&self, node_pid: u32) -> io::Result<()> {
        let listens = super::peer_pid(self.socket.as_fd())?;
        if u32::try_from(listens) == Ok(node_pid) {
            return Ok(());
        }
        // gVisor before late 2025 names the asking process for every socket, even for one without a peer. It cannot be asked.
        let unconnected = unix_socket(SocketFlags::empty())?;
        if listens > 0 && super::peer_pid(unconnected.as_fd()).is_ok_and(|nobody| nobody == listens) {
            return Ok(());
        }
        let text = format!("process {listens} listens there, not the node (process {node_pid})");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
    }

    /// Waits until the socket can be read (or written) without blocking. Error: `deadline` has passed. It looks once
    /// even then, because this thread may have waited for a processor while its answer arrived.
    fn wait(&self, events: PollFlags, deadline: Instant) -> io::Result<()> {
        wait_for_any(&mut [PollFd::new(&self.socket, events)], deadline)
    }

    /// Sends all of `write`. After an error the last frame is incomplete, so the peer does not apply it. A partial send
    /// ends the connection.
    fn send(&mut self, deadline: Instant) -> io::Result<()> {
        if let Some(RemoteState { cipher: Some(cipher), sealed, .. }) = self.remote.as_deref_mut() {
            sealed.clear();
            cipher.seal_all(&self.write, sealed);
            std::mem::swap(&mut self.write, sealed);
        }
        let mut sent = 0;
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let result = loop {
            if sent == self.write.len() {
                break Ok(());
            }
            match rustix::net::send(&self.socket, &self.write[sent..], flags) {
                Ok(count) => sent += count,
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    if let Err(error) = self.wait(PollFlags::OUT, deadline) {
                        break Err(error);
                    }
                }
                Err(error) => {
                    self.lost = true;
                    break Err(error.into());
                }
            }
        };
        // An encrypted record that was not sent leaves a gap, and the peer cannot decrypt later records.
        if result.is_err() && (sent > 0 || self.remote.is_some()) {
            self.lost = true;
        }
        self.write.clear();
        result
    }

    /// Waits for the next frame. Error: none came in time, or else the connection is now lost.
    fn receive(&mut self, cap: usize, deadline: Instant) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = decode_frame(&mut self.read, cap).inspect_err(|_| self.lost = true)? {
                return Ok(frame);
            }
            self.read_more(deadline)?;
        }
    }

    fn read_once(&mut self, flags: RecvFlags) -> Result<usize, Errno> {
        self.scratch.clear();
        self.scratch.reserve(READ_MAX);
        let (count, _) = rustix::net::recv(&self.socket, spare_capacity(&mut self.scratch), flags)?;
        Ok(count)
    }

    /// Spins until bytes arrive. Returns `AGAIN` when the caller should sleep instead.
    fn read_spinning(&mut self) -> Result<usize, Errno> {
        let begun = Instant::now();
        loop {
            std::thread::yield_now();
            match self.read_once(RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) if begun.elapsed() < SPINNING_MAX => {}
                Err(Errno::AGAIN) => {
                    spin::note_vain_spin(Instant::now());
                    return Err(Errno::AGAIN);
                }
                other => return other,
            }
        }
    }

    /// Waits for bytes and reads them. Error: none came in time, or the connection is lost.
    fn read_more(&mut self, deadline: Instant) -> io::Result<()> {
        let mut received = match deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO if self.late_reads == LATE_READS_MAX => return Err(io::ErrorKind::TimedOut.into()),
            Duration::ZERO => {
                self.late_reads += 1;
                Err(Errno::AGAIN)
            }
            _ if self.spinning => self.read_spinning(),
            left if left >= BLOCKS_AT_MOST => self.read_once(RecvFlags::empty()),
            _ => Err(Errno::AGAIN),
        };
        if received == Err(Errno::AGAIN) {
            self.wait(PollFlags::IN, deadline)
                .inspect_err(|error| self.lost |= error.kind() != io::ErrorKind::TimedOut)?;
            received = self.read_once(RecvFlags::DONTWAIT);
        }
        let taken = match received {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => self.take_in(count),
            Err(Errno::INTR | Errno::AGAIN) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.lost |= taken.is_err();
        taken
    }

    /// Appends the first `count` bytes of `scratch` to `read`. Error: they are sealed, and cannot be opened.
    fn take_in(&mut self, count: usize) -> io::Result<()> {
        let received = &self.scratch[..count];
        let Some(RemoteState { cipher: Some(cipher), sealed_in, .. }) = self.remote.as_deref_mut() else {
            self.read.extend_from_slice(received);
            return Ok(());
        };
        sealed_in.extend_from_slice(received);
        cipher.open(sealed_in, &mut self.read).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// Returns the time until `deadline`, or an error if it has passed.
fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    // A socket timeout below one microsecond would become 0, which means no timeout.
    if left < Duration::from_micros(1) { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

/// [`Blocking::wait`] for several sockets.
fn wait_for_any(sockets: &mut [PollFd<'_>], deadline: Instant) -> io::Result<()> {
    loop {
        // A time that does not fit is no limit.
        let left = Timespec::try_from(deadline.saturating_duration_since(Instant::now())).ok();
        match poll(sockets, left.as_ref()) {
            Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
            Ok(_) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
