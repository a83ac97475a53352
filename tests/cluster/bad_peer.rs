//! A host keeps counting when a peer sends malformed frames or extreme numbers, uses another protocol version or stops
//! reading, and when the host cannot write its log.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use kv_net::wire::frame::time_of;
use kv_net::wire::hello::{
    Hello, HelloAnswer, LocalHello, PROTOCOL, PROTOCOL_OLDEST, Settings, decode_answer, encode_hello,
};
use kv_net::wire::message::{Call, Request, Response};
use kv_net::wire::{decode_frame, decode_response, encode_request};
use kv_store::record::{Key, KeyBuf};
use kv_store::store::Op;
use support::cluster::Cluster;
use support::host::Value;
use support::{PATIENCE, number, poll, seed, size};

use crate::extreme_requests::Extremes;

const FRAME_MAX: usize = 4 << 20;

/// A raw connection that has made the handshake.
struct Peer {
    stream: TcpStream,
    read: BytesMut,
}

impl Peer {
    fn connect(port: u16, versions: [u16; 2]) -> (Self, HelloAnswer) {
        let hello = LocalHello {
            cluster_id: "ephpm".into(),
            node_id: "raw".into(),
            generation: 7,
            origin: 77,
            address: None,
            client: true,
            settings: Settings { replicas: 2, copy_all_max: 16, slots: 16_384 },
            token: [0; 16],
        };
        let mut hello = hello.hello(99, false);
        [hello.version_oldest, hello.version] = versions;
        Self::connect_as(port, &hello)
    }

    fn connect_as(port: u16, hello: &Hello) -> (Self, HelloAnswer) {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let mut peer = Self { stream, read: BytesMut::new() };
        let mut out = BytesMut::new();
        encode_hello(hello, &mut out);
        peer.stream.write_all(&out).expect("hello");
        let frame = peer.frame().expect("an answer to hello");
        let answer = decode_answer(frame).expect("an answer to hello");
        (peer, answer)
    }

    /// Returns the next frame, skipping time frames, or `None` if the connection is closed.
    fn frame(&mut self) -> Option<kv_net::wire::Frame> {
        loop {
            if let Some(frame) = decode_frame(&mut self.read, FRAME_MAX).expect("a sound frame") {
                if time_of(&frame).is_none() {
                    return Some(frame);
                }
                continue;
            }
            let mut buffer = [0; 65_536];
            match self.stream.read(&mut buffer) {
                Ok(0) => return None,
                Ok(length) => self.read.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no frame: {error}"),
            }
        }
    }

    fn ask(&mut self, id: u64, request: &Request) -> Option<Response> {
        let mut out = BytesMut::new();
        encode_request(id, request, &mut out);
        self.stream.write_all(&out).ok()?;
        self.frame().map(|frame| decode_response(frame).expect("a response").1)
    }

    /// Sends a raw frame. Returns the response, or `None` if the connection is closed.
    fn send_raw(&mut self, kind: u8, body: &[u8]) -> Option<Response> {
        let mut out = BytesMut::new();
        out.put_u32_le(body.len() as u32 + 9);
        out.put_u8(kind);
        out.put_u64_le(1);
        out.put_slice(body);
        self.stream.write_all(&out).ok()?;
        self.frame().map(|frame| decode_response(frame).expect("a response").1)
    }
}

/// Asserts that every host sees all members and increments `key` without being degraded.
fn assert_healthy(cluster: &mut Cluster, key: &str) {
    for (index, host) in cluster.hosts.iter_mut().enumerate() {
        host.wait_ready(3);
        assert_eq!(host.incr(key, 1), (index as i64 + 1, false), "{}", host.spec.name);
    }
}

#[test]
fn malformed_peer_messages_are_harmless() {
    let mut state = seed() | 1;
    let mut random = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut cluster = Cluster::new(3);
    let port = cluster.hosts[0].spec.port;
    let (mut peer, answer) = Peer::connect(port, [PROTOCOL, PROTOCOL]);
    assert_eq!(answer.expect("let in").node_id, "host0");
    // An unknown message type gets an error, and the connection stays open.
    assert!(matches!(peer.send_raw(0x7e, b"later release"), Some(Response::Error(_))));
    assert_eq!(peer.ask(2, &Request::Ping), Some(Response::Pong { vouches: false }));
    let mut survived = 0;
    for round in 0..300 {
        let (mut peer, _) = Peer::connect(port, [PROTOCOL, PROTOCOL]);
        let body: Vec<u8> = (0..random() % 200).map(|_| random() as u8).collect();
        // Send each request type with a random body, then a truncated frame.
        survived += usize::from(peer.send_raw((round % 0x2a) as u8, &body).is_some());
        let _ = peer.stream.write_all(&[200, 0, 0, 0, 2, 1]);
    }
    println!("{survived} of 300 were answered");
    // Some of the types are unassigned, and the node answers those with an error.
    assert!(survived > 0, "no frame reached the decoder");
    assert_healthy(&mut cluster, "malformed");
    cluster.quit();
}

/// A faulty member can spoil keys and slots. But the node must not panic, run out of memory or stop answering.
#[test]
fn well_formed_requests_with_extreme_fields_end_no_task() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "20".into()));
    let port = cluster.hosts[0].spec.port;
    let member = Peer::connect(cluster.hosts[1].spec.port, [PROTOCOL, PROTOCOL]).1.expect("the hello of host1");
    let keys = [cluster.keys_owned_by("host0", "own", 2), cluster.keys_owned_by("host1", "copy", 2)].concat();
    let (mut extremes, before) =
        (Extremes::new(number("EPHPM_KV_SEED", 878_330), keys), cluster.hosts[0].usage()[0].rss_kib);
    let (mut answered, mut peer) = ([0; Extremes::KINDS], None);
    // The last kinds spoil the ownership of slots, which the others need to reach the store.
    let kinds = (0..size(60, 300))
        .flat_map(|_| 0..Extremes::KINDS - 2)
        .chain((0..size(20, 60)).flat_map(|_| 0..Extremes::KINDS));
    for (id, kind) in (1..).zip(kinds) {
        let connection = peer.get_or_insert_with(|| Peer::connect_as(port, &Hello { stream: id, ..member.clone() }).0);
        match connection.ask(id, &extremes.request(kind)) {
            Some(_) => answered[kind] += 1,
            None => peer = None,
        }
    }
    assert!(answered.iter().all(|count| *count >= 3), "some kinds never decode: {answered:?}");
    let own = Peer::connect(port, [PROTOCOL, PROTOCOL]).0.ask(1, &Request::Ping);
    assert_eq!(own, Some(Response::Pong { vouches: false }));
    let after = cluster.hosts[0].usage()[0].rss_kib;
    assert!(after < before + 64 * 1_024, "{before} KiB before, {after} KiB after");
    for host in &cluster.hosts {
        let log = host.spec.stderr();
        let bad: Vec<&str> = log.lines().filter(|line| line.contains("panicked") || line.contains("damaged")).collect();
        assert!(bad.is_empty(), "{}: {bad:#?}", host.spec.name);
    }
    support::host::Host::kill_all(std::mem::take(&mut cluster.hosts));
}

#[test]
fn the_handshake_accepts_adjacent_protocol_versions_and_refuses_others() {
    let mut cluster = Cluster::new(3);
    let port = cluster.hosts[0].spec.port;
    for versions in [[1, PROTOCOL_OLDEST], [PROTOCOL, PROTOCOL], [PROTOCOL, PROTOCOL + 1]] {
        let (mut peer, answer) = Peer::connect(port, versions);
        answer.unwrap_or_else(|refused| panic!("{versions:?}: {refused}"));
        assert_eq!(peer.ask(1, &Request::Ping), Some(Response::Pong { vouches: false }), "{versions:?}");
    }
    for versions in [[1, PROTOCOL_OLDEST - 1], [PROTOCOL + 1, PROTOCOL + 2], [900, 901]] {
        let (mut peer, answer) = Peer::connect(port, versions);
        let refused = answer.expect_err("no version in common");
        assert!(refused.reason.starts_with("protocol versions "), "{refused}");
        assert!(peer.frame().is_none(), "and the connection is closed");
    }
    assert_healthy(&mut cluster, "versions");
    cluster.quit();
}

#[test]
fn a_peer_that_stops_reading_is_disconnected_and_degrades_no_call() {
    let mut cluster = Cluster::new(3);
    let key = cluster.keys_owned_by("host0", "large", 1).remove(0);
    let made = cluster.hosts[0].run(&format!("var_dump(ephpm_kv_set('{key}', str_repeat('x', 1 << 20)));"));
    assert!(made.contains("bool(true)"), "{made}");
    let before = cluster.hosts[0].usage()[0].rss_kib;
    let (mut peer, answer) = Peer::connect(cluster.hosts[0].spec.port, [PROTOCOL, PROTOCOL]);
    answer.expect("let in");
    peer.stream.set_write_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let mut out = BytesMut::new();
    for id in 1..=200 {
        let key = KeyBuf::new(Key { namespace: b"", name: key.as_bytes() });
        encode_request(id, &Request::Call(Call::new(key, Op::Get { bytes: true })), &mut out);
    }
    // Request 200 MiB and read none of it.
    let _ = peer.stream.write_all(&out);
    let begun = Instant::now();
    let mut worst = Duration::ZERO;
    while begun.elapsed() < Duration::from_secs(3) {
        for host in &mut cluster.hosts {
            let answer = host.call("ephpm_kv_incr", &[Value::text("meanwhile")]);
            assert!(!answer.degraded, "{}", host.spec.name);
            worst = worst.max(answer.elapsed);
        }
        std::thread::sleep(Duration::from_millis(size(20, 0)));
    }
    let after = cluster.hosts[0].usage()[0].rss_kib;
    println!("the slowest call took {worst:?}; {before} KiB before, {after} KiB after");
    assert!(after < before + 64 * 1_024, "{before} KiB before, {after} KiB after");
    poll("it is cut off", PATIENCE, || {
        let mut one = BytesMut::new();
        encode_request(900, &Request::Ping, &mut one);
        match peer.stream.write_all(&one) {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(()),
            result => Err(format!("{result:?}")),
        }
    });
    assert_healthy(&mut cluster, "unread");
    cluster.quit();
}

#[test]
fn a_full_disk_under_the_log_stops_no_counting() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("log".into(), "/dev/full".into()));
    assert_healthy(&mut cluster, "full");
    cluster.wait_value("full", 3);
    let lost = cluster.hosts.pop().expect("host2").kill();
    for host in &mut cluster.hosts {
        host.wait_ready(2);
    }
    cluster.hosts.push(support::host::Host::start(&lost));
    cluster.wait_ready();
    cluster.wait_value("full", 3);
    assert_healthy(&mut cluster, "full again");
    cluster.quit();
}
