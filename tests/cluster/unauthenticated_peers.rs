//! Silent connections, slow connections and datagram floods from unauthenticated peers degrade no call and use bounded
//! memory.
//!
//! `EPHPM_KV_STRANGERS=N` sets the size (full: 10000): N silent connections, N/10 connections that send one byte a
//! second, and N times 100,000 bytes of datagrams.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, number};

/// Statistics of remote calls, measured in PHP.
struct Calls {
    count: u64,
    degraded: u64,
    p50_us: u64,
    p99_us: u64,
}

impl std::fmt::Display for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { count, degraded, p50_us, p99_us } = self;
        write!(f, "{count} calls, {degraded} degraded, p50 {p50_us} us, p99 {p99_us} us")
    }
}

/// Counts for a second on keys that others own.
fn calls(host: &mut Host, keys: &[String]) -> Calls {
    let pause_us = support::size(5_000, 200);
    let code = format!(
        r#"$keys = {keys:?}; $took = []; $degraded = 0; $end = hrtime(true) + 1_000_000_000;
        while (($begin = hrtime(true)) < $end || !$took) {{
            ephpm_kv_incr($keys[count($took) % count($keys)]);
            $took[] = hrtime(true) - $begin;
            $degraded += (int)ephpm_kv_degraded();
            usleep({pause_us});
        }}
        sort($took);
        $at = fn($part) => intdiv($took[(int)(count($took) * $part)], 1000);
        echo count($took), ' ', $degraded, ' ', $at(0.5), ' ', $at(0.99);"#
    );
    let printed = host.run(&code);
    let numbers: Vec<u64> = printed.split(' ').map(|word| word.parse().expect(&printed)).collect();
    Calls { count: numbers[0], degraded: numbers[1], p50_us: numbers[2], p99_us: numbers[3] }
}

/// Threads that generate unauthenticated traffic until this value is dropped.
struct Strangers {
    stop: Arc<AtomicBool>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl Strangers {
    fn new() -> Self {
        Self { stop: Arc::default(), threads: Vec::new() }
    }

    /// Repeats `turn` in a new thread.
    fn repeat(&mut self, mut turn: impl FnMut() + Send + 'static) {
        let stop = self.stop.clone();
        self.threads.push(std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                turn();
            }
        }));
    }
}

impl Drop for Strangers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("a stranger"));
    }
}

fn has_ended(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 64]) {
        Ok(count) => count == 0,
        Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
    }
}

/// Keeps `count` connections to `port` open and reopens closed ones. With `speak`, each sends one byte a second.
fn connections(port: u16, count: usize, speak: bool) -> impl FnMut() + Send {
    let mut open: Vec<TcpStream> = Vec::new();
    move || {
        open.retain_mut(|stream| !has_ended(stream) && (!speak || stream.write_all(b"\0").is_ok()));
        while open.len() < count {
            let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else { break };
            stream.set_nonblocking(true).expect("a socket");
            open.push(stream);
        }
        assert!(count == 0 || !open.is_empty(), "cannot connect to the node");
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn unauthenticated_traffic_degrades_no_call_and_uses_bounded_memory() {
    let size = number("EPHPM_KV_STRANGERS", 300);
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("secret".into(), "hush".into());
    });
    let keys = cluster.keys_owned_by("host1", "attacked", 50);
    let quiet = calls(&mut cluster.hosts[0], &keys);
    let rss = |host: &mut Host| host.usage().iter().map(|usage| usage.rss_kib).max().unwrap_or(0);
    let before = rss(&mut cluster.hosts[1]);
    let port = cluster.hosts[1].spec.port;
    let mut told = vec![("quiet", quiet)];

    for (what, count, speak) in [("silent connections", size, false), ("slow ones", size / 10, true)] {
        let mut strangers = Strangers::new();
        strangers.repeat(connections(port, count as usize, speak));
        // Long enough for all connections to open and for the node to close the first ones.
        let until = Instant::now() + Duration::from_secs(3);
        while Instant::now() < until {
            told.push((what, calls(&mut cluster.hosts[0], &keys)));
        }
    }
    let sent = Arc::new(AtomicU64::new(0));
    let bytes = size * 100_000;
    {
        let (mut strangers, sent) = (Strangers::new(), sent.clone());
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let (mut state, limit) = (0x9e37_79b9_7f4a_7c15_u64, bytes);
        let done = sent.clone();
        strangers.repeat(move || {
            if done.load(Ordering::Relaxed) >= limit {
                return std::thread::sleep(Duration::from_millis(10));
            }
            let datagram: Vec<u8> = (0..1_400 / 8)
                .flat_map(|_| {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    state.to_be_bytes()
                })
                .collect();
            if socket.send_to(&datagram, ("127.0.0.1", port)).is_ok() {
                done.fetch_add(datagram.len() as u64, Ordering::Relaxed);
            }
        });
        while sent.load(Ordering::Relaxed) < bytes {
            told.push(("a flood of datagrams", calls(&mut cluster.hosts[0], &keys)));
        }
    }
    let after = rss(&mut cluster.hosts[1]);
    for (what, calls) in &told {
        println!("{what}: {calls}");
    }
    println!(
        "{size} connections, {} MB of datagrams; memory of the node: {before} KiB before, {after} after",
        bytes >> 20
    );
    for (what, calls) in &told {
        assert!(calls.degraded == 0, "{what}: {calls}");
    }
    assert!(after < before + 32 * 1_024, "{before} KiB before, {after} KiB after");
    assert_eq!(cluster.hosts[0].info().members, 3);
    support::poll("the node counts the flood", PATIENCE, || {
        let refused = cluster.hosts[1].metric("ephpm_kv_refused_total{plane=\"gossip\"}");
        if refused > 0.0 { Ok(()) } else { Err("it has refused no datagram".to_owned()) }
    });
    cluster.quit();
}
