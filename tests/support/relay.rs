//! A relay delays, drops or records a host's TCP and UDP traffic. The host advertises the relay's address.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(20);

/// The relay's controls. A test may change them at any time.
#[derive(Default)]
pub struct Faults {
    /// Answers of the host arrive this much later, in ms (TCP).
    pub answer_delay_ms: AtomicU64,
    /// Requests to the host arrive this much later, in ms (TCP).
    pub request_delay_ms: AtomicU64,
    /// The bytes of the host's answers so far (TCP).
    pub answered_bytes: AtomicU64,
    /// The relay drops datagrams from the hosts that bind these ports.
    pub deaf_to: Mutex<Vec<u16>>,
    /// The number of datagrams to the host that the relay has dropped.
    pub dropped: AtomicU64,
    /// Whether to record the traffic to the host.
    pub records: AtomicBool,
    /// The recorded traffic.
    pub record: Mutex<Record>,
    stop: AtomicBool,
}

/// Traffic that the relay forwarded to the host.
#[derive(Clone, Default)]
pub struct Record {
    /// Datagrams, in order.
    pub datagrams: Vec<Vec<u8>>,
    /// The bytes sent on each connection while recording was on.
    pub connections: HashMap<SocketAddr, Vec<u8>>,
}

/// A running relay. Dropping it stops it.
pub struct Relay {
    /// The faults to inject.
    pub faults: Arc<Faults>,
}

impl Relay {
    /// Listens on `port` for the host that binds `target`.
    pub fn start(port: u16, target: u16) -> Self {
        let faults = Arc::new(Faults::default());
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the relay's TCP port");
        let socket = UdpSocket::bind(("127.0.0.1", port)).expect("the relay's UDP port");
        let target = SocketAddr::from(([127, 0, 0, 1], target));
        let shared = faults.clone();
        std::thread::spawn(move || accept(&listener, target, &shared));
        let shared = faults.clone();
        std::thread::spawn(move || datagrams(&socket, target, &shared));
        Self { faults }
    }

    /// Stops or passes datagrams from the host that binds this port.
    pub fn deafen(&self, port: u16, deaf: bool) {
        let mut ports = self.faults.deaf_to.lock().unwrap_or_else(PoisonError::into_inner);
        ports.retain(|present| *present != port);
        if deaf {
            ports.push(port);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.faults.stop.store(true, Ordering::Relaxed);
    }
}

fn accept(listener: &TcpListener, target: SocketAddr, faults: &Arc<Faults>) {
    listener.set_nonblocking(true).expect("a non-blocking listener");
    while !faults.stop.load(Ordering::Relaxed) {
        match listener.accept() {
            Ok((caller, _)) => {
                // A host that is down looks as it would without a relay: the connection closes at once.
                let Ok(host) = TcpStream::connect(target) else { continue };
                connect(caller, host, faults);
            }
            Err(_) => std::thread::sleep(TICK),
        }
    }
}

fn connect(caller: TcpStream, host: TcpStream, faults: &Arc<Faults>) {
    for stream in [&caller, &host] {
        stream.set_nonblocking(false).expect("a blocking stream");
        stream.set_nodelay(true).expect("no delay");
        stream.set_read_timeout(Some(TICK)).expect("a read timeout");
    }
    let from = caller.peer_addr().expect("a peer");
    let (caller_too, host_too) = (caller.try_clone().expect("a clone"), host.try_clone().expect("a clone"));
    let shared = faults.clone();
    let recorder = faults.clone();
    let keep = move |piece: &[u8]| {
        recorder.keep(|record| record.connections.entry(from).or_default().extend_from_slice(piece));
    };
    pump(caller, host, faults.clone(), move || shared.request_delay_ms.load(Ordering::Relaxed), keep);
    let shared = faults.clone();
    let counter = faults.clone();
    let count = move |piece: &[u8]| _ = counter.answered_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
    pump(host_too, caller_too, faults.clone(), move || shared.answer_delay_ms.load(Ordering::Relaxed), count);
}

/// Forwards one direction. Delays each piece by the value of `delay_ms` at its arrival.
fn pump(
    mut from: TcpStream,
    mut to: TcpStream,
    faults: Arc<Faults>,
    delay_ms: impl Fn() -> u64 + Send + 'static,
    keep: impl Fn(&[u8]) + Send + 'static,
) {
    let (sender, pieces) = channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        for (due, piece) in pieces {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 * 1024];
        while !faults.stop.load(Ordering::Relaxed) {
            match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(length) => {
                    keep(&buffer[..length]);
                    let due = Instant::now() + Duration::from_millis(delay_ms());
                    if sender.send((due, buffer[..length].to_vec())).is_err() {
                        break;
                    }
                }
                Err(error) if would_block(&error) => {}
                Err(_) => break,
            }
        }
        let _ = from.shutdown(Shutdown::Both);
    });
}

fn would_block(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), WouldBlock | TimedOut | Interrupted)
}

/// Forwards datagrams to the host and its answers to the sender. Uses one socket per sender, like a NAT.
fn datagrams(socket: &UdpSocket, target: SocketAddr, faults: &Arc<Faults>) {
    socket.set_read_timeout(Some(TICK)).expect("a read timeout");
    let mut sides: HashMap<SocketAddr, UdpSocket> = HashMap::new();
    let mut buffer = vec![0; 65_536];
    while !faults.stop.load(Ordering::Relaxed) {
        let Ok((length, sender)) = socket.recv_from(&mut buffer) else { continue };
        if faults.is_deaf_to(sender.port()) {
            faults.dropped.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let side = sides.entry(sender).or_insert_with(|| {
            let side = UdpSocket::bind("127.0.0.1:0").expect("a UDP port");
            side.connect(target).expect("a target");
            side.set_read_timeout(Some(TICK)).expect("a read timeout");
            let back = (side.try_clone().expect("a clone"), socket.try_clone().expect("a clone"));
            let faults = faults.clone();
            std::thread::spawn(move || answers(&back.0, &back.1, sender, &faults));
            side
        });
        faults.keep(|record| record.datagrams.push(buffer[..length].to_vec()));
        let _ = side.send(&buffer[..length]);
    }
}

fn answers(side: &UdpSocket, socket: &UdpSocket, sender: SocketAddr, faults: &Faults) {
    let mut buffer = vec![0; 65_536];
    while !faults.stop.load(Ordering::Relaxed) {
        let length = match side.recv(&mut buffer) {
            Ok(length) => length,
            Err(error) if would_block(&error) => continue,
            // The host is down: refused, once per datagram sent to it.
            Err(_) => {
                std::thread::sleep(TICK);
                continue;
            }
        };
        if !faults.is_deaf_to(sender.port()) {
            let _ = socket.send_to(&buffer[..length], sender);
        }
    }
}

impl Faults {
    fn keep(&self, what: impl FnOnce(&mut Record)) {
        if self.records.load(Ordering::Relaxed) {
            what(&mut self.record.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    fn is_deaf_to(&self, port: u16) -> bool {
        self.deaf_to.lock().unwrap_or_else(PoisonError::into_inner).contains(&port)
    }
}
