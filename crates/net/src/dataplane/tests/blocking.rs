//! Tests the blocking client over Unix sockets and TCP.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as StdUnixAddr, UnixListener as StdUnixListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use kv_store::config::secret::{SecretKey, keys};
use kv_store::error::Cause;
use kv_store::error::NoReply::{NotApplied, Unknown};

use super::*;
use crate::dataplane::ConnectionError;
use crate::dataplane::UnixAddr;
use crate::dataplane::client_blocking::{Blocking, RemoteNode};
use crate::random;
use crate::wire::hello::RefusalCode;

/// A node on a Unix socket, in a thread with a runtime of its own.
struct Host {
    address: UnixAddr,
    handler: Arc<Counter>,
    stop: watch::Sender<bool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Host {
    fn start() -> Self {
        let name = format!("ephpm_kv-test-{}-{:016x}", std::process::id(), random::number()).into_bytes();
        let listener = StdUnixListener::bind_addr(&StdUnixAddr::from_abstract_name(&name).unwrap()).unwrap();
        Self::serve(UnixAddr::Abstract(name), listener)
    }

    fn serve(address: UnixAddr, listener: StdUnixListener) -> Self {
        listener.set_nonblocking(true).unwrap();
        let handler = Arc::new(Counter::default());
        let (stop, stopped) = watch::channel(false);
        let served = handler.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = tokio::net::UnixListener::from_std(listener).unwrap();
                crate::dataplane::server::serve(listener, Arc::new(local("node")), None, limits(), served, stopped)
                    .await;
            });
        });
        Self { address, handler, stop, thread: Some(thread) }
    }

    fn connect(&self) -> Blocking {
        Blocking::connect(&self.address, std::process::id(), &local("node"), limits().frame_max, TIMEOUT).unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.stop.send(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn soon() -> Instant {
    Instant::now() + TIMEOUT
}

#[test]
fn a_process_of_the_host_calls_its_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.sock");
    let listener = StdUnixListener::bind(&path).unwrap();
    for host in [Host::start(), Host::serve(UnixAddr::Path(path), listener)] {
        let mut blocking = host.connect();
        for id in 1..=100 {
            assert_eq!(blocking.call(&incr(1), soon()).unwrap(), value(id));
            assert_eq!(blocking.id_last(), id as u64);
        }
        // More than the socket's buffers hold: sent in parts.
        let large = call("k", Op::Set { value: vec![7; 1 << 20].into(), ttl_ms: None, kind: None, over: None });
        assert_eq!(blocking.call(&large, soon()).unwrap(), value(1 << 20));
        let Response::Page { copies, .. } =
            blocking.call(&Request::Sync { cursor: 1 << 20, slots: vec![], owned: true, wants: None }, soon()).unwrap()
        else {
            panic!("no page")
        };
        assert_eq!(copies.len(), 1);
        let peer = host.handler.peers.lock()[0].clone();
        assert_eq!((peer.local, peer.stream, peer.node_id.as_str()), (true, blocking.stream(), "node"));
    }
}

#[test]
fn the_wrong_token_is_refused() {
    let host = Host::start();
    let stranger = LocalHello { token: [1; 16], ..local("node") };
    match Blocking::connect(&host.address, std::process::id(), &stranger, limits().frame_max, TIMEOUT) {
        Err(ConnectionError::Refused(refused)) => assert_eq!(refused.code, RefusalCode::Token),
        other => panic!("{other:?}"),
    }
    assert!(host.handler.peers.lock().is_empty());
    // The Unix socket checks only the token, not the cluster id.
    let process = LocalHello { cluster_id: "other".into(), ..local("node") };
    Blocking::connect(&host.address, std::process::id(), &process, limits().frame_max, TIMEOUT).unwrap();
}

#[test]
fn another_user_of_the_segment_is_served_as_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
    let host = Host::start();
    let address = host.address.clone();
    let outcome = std::thread::spawn(move || {
        // SAFETY: unlike libc's wrapper, the raw system call changes the user of this thread only, which then ends.
        assert_eq!(unsafe { libc::syscall(libc::SYS_setresuid, 65_534, 65_534, 65_534) }, 0);
        Blocking::connect(&address, std::process::id(), &local("node"), limits().frame_max, TIMEOUT).map(|_| ())
    })
    .join()
    .unwrap();
    assert!(outcome.is_ok(), "{outcome:?}");
}

#[test]
fn a_process_that_is_not_the_node_is_not_shown_the_token() {
    let host = Host::start();
    let another = std::process::id() + 1;
    match Blocking::connect(&host.address, another, &local("node"), limits().frame_max, TIMEOUT) {
        Err(ConnectionError::Io(error)) => assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied),
        other => panic!("{other:?}"),
    }
    assert!(host.handler.peers.lock().is_empty());
}

#[test]
fn connecting_fails_without_a_listener_or_an_answer() {
    let nobody = UnixAddr::Abstract(format!("ephpm_kv-nobody-{:x}", random::number()).into_bytes());
    let connect =
        |address, timeout| Blocking::connect(address, std::process::id(), &local("node"), limits().frame_max, timeout);
    match connect(&nobody, TIMEOUT) {
        Err(ConnectionError::Io(error)) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused),
        other => panic!("{other:?}"),
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("silent.sock");
    let _silent = StdUnixListener::bind(&path).unwrap();
    let start = Instant::now();
    match connect(&UnixAddr::Path(path), Duration::from_millis(50)) {
        Err(ConnectionError::Io(error)) => assert_eq!(error.kind(), std::io::ErrorKind::TimedOut),
        other => panic!("{other:?}"),
    }
    assert!(start.elapsed() >= Duration::from_millis(50));
}

#[test]
fn after_a_timeout_the_next_call_gets_its_own_answer() {
    let host = Host::start();
    let mut blocking = host.connect();
    blocking.post(&get("slow"), soon()).unwrap();
    let (start, timeout) = (Instant::now(), Duration::from_millis(40));
    let outcome = blocking.response(start + timeout);
    assert!(matches!(outcome, Err(Unknown(Cause::TimedOut))), "{outcome:?}");
    assert!(start.elapsed() >= timeout);
    assert_eq!(blocking.id_last(), 1);
    // Calls once before the late answer arrives, and again after it.
    assert_eq!(blocking.call(&incr(5), soon()).unwrap(), value(5));
    host.handler.release("slow", value(-1));
    for _ in 0..50 {
        assert_eq!(blocking.call(&Request::Ping, soon()).unwrap(), Response::Pong { vouches: true });
    }
    assert_eq!(blocking.call(&incr(5), soon()).unwrap(), value(10));
    assert_eq!(blocking.id_last(), 53);
    assert!(!blocking.is_lost());
}

#[test]
fn a_deadline_that_has_passed_sends_nothing() {
    let host = Host::start();
    let mut blocking = host.connect();
    let outcome = blocking.call(&incr(1), Instant::now());
    assert!(matches!(outcome, Err(NotApplied(_))), "{outcome:?}");
    let large = call("k", Op::Set { value: vec![7; 3 << 20].into(), ttl_ms: None, kind: None, over: None });
    assert!(matches!(blocking.call(&large, soon()), Err(NotApplied(_))));
    assert!(!blocking.is_lost());
    assert_eq!(blocking.call(&incr(1), soon()).unwrap(), value(1));
    assert_eq!(blocking.id_last(), 1);
}

#[test]
fn a_request_unread_at_shutdown_is_not_applied() {
    for _ in 0..20 {
        let host = Host::start();
        let mut blocking = host.connect();
        let stop = host.stop.clone();
        let stopper = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(2));
            stop.send(true).unwrap();
        });
        let mut answered = 0;
        let end = loop {
            match blocking.call(&incr(1), soon()) {
                Ok(response) => {
                    answered += 1;
                    assert_eq!(response, value(answered));
                }
                Err(error) => break error,
            }
        };
        stopper.join().unwrap();
        assert!(matches!(end, NotApplied(_)), "{end:?}");
        assert_eq!(*host.handler.total.lock(), answered);
    }
}

#[test]
fn a_disconnect_gives_unknown_only_after_the_send() {
    let host = Host::start();
    let mut blocking = host.connect();
    let stop = host.stop.clone();
    let handler = host.handler.clone();
    let stopper = std::thread::spawn(move || {
        let deadline = Instant::now() + TIMEOUT;
        while handler.waiting() == 0 {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(1));
        }
        stop.send(true).unwrap();
    });
    let outcome = blocking.call(&get("never"), soon());
    assert!(matches!(outcome, Err(Unknown(Cause::Disconnected))), "{outcome:?}");
    stopper.join().unwrap();
    assert!(blocking.is_lost());
    assert!(matches!(blocking.call(&incr(1), soon()), Err(NotApplied(_))));

    // If the node stops between two calls, the write fails without SIGPIPE, so the call was not applied.
    let host = Host::start();
    let mut blocking = host.connect();
    blocking.call(&incr(1), soon()).unwrap();
    drop(host);
    let outcome = blocking.call(&incr(1), soon());
    assert!(matches!(outcome, Err(NotApplied(_))), "{outcome:?}");
    assert!(blocking.is_lost());
}

/// Another host's node, with or without a secret, in a thread with a runtime of its own.
struct RemoteHost {
    address: std::net::SocketAddr,
    handler: Arc<Counter>,
    stop: watch::Sender<bool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl RemoteHost {
    fn start(secret: &str) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (address, handler) = (listener.local_addr().unwrap(), Arc::new(Counter::default()));
        let seals = (!secret.is_empty()).then(|| Arc::new(Seals::new(&keys(secret).unwrap())));
        let (stop, stopped) = watch::channel(false);
        let served = handler.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = TcpListener::from_std(listener).unwrap();
                crate::dataplane::server::serve(listener, Arc::new(local("far")), seals, limits(), served, stopped)
                    .await;
            });
        });
        Self { address, handler, stop, thread: Some(thread) }
    }

    fn connect(&self, node_id: &str, secret: &str) -> Result<Blocking, ConnectionError> {
        let channel = |key: &SecretKey| Seals::new(std::slice::from_ref(key)).now().channel[0].clone();
        let key = keys(secret).unwrap().first().map(channel);
        let remote = RemoteNode { address: self.address, node_id: node_id.into(), key };
        let process = LocalHello { generation: 0, address: None, client: true, ..local("near") };
        Ok(Blocking::connect_remote(&remote, &process, limits().frame_max, TIMEOUT)?.0)
    }
}

impl Drop for RemoteHost {
    fn drop(&mut self) {
        let _ = self.stop.send(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[test]
fn a_process_calls_another_hosts_node() {
    for secret in ["", "hush"] {
        let host = RemoteHost::start(secret);
        let mut blocking = host.connect("far", secret).unwrap();
        for id in 1..=100 {
            assert_eq!(blocking.call(&incr(1), soon()).unwrap(), value(id));
        }
        let large = call("k", Op::Set { value: vec![7; 1 << 20].into(), ttl_ms: None, kind: None, over: None });
        assert_eq!(blocking.call(&large, soon()).unwrap(), value(1 << 20));
        let peer = host.handler.peers.lock()[0].clone();
        assert!(peer.is_process() && !peer.local && peer.client);
        assert_eq!((peer.node_id.as_str(), peer.stream), ("near", blocking.stream()));
        // Over TCP too, the next call skips a late answer.
        blocking.post(&get("slow"), soon()).unwrap();
        let outcome = blocking.response(Instant::now() + Duration::from_millis(20));
        assert!(matches!(outcome, Err(Unknown(Cause::TimedOut))), "{outcome:?}");
        assert_eq!(blocking.call(&Request::Ping, soon()).unwrap(), Response::Pong { vouches: true });
        host.handler.release("slow", value(-1));
        assert_eq!(blocking.call(&incr(5), soon()).unwrap(), value(105));
        // The node closes the connection while it is idle.
        drop(host);
        let gone = Instant::now() + TIMEOUT;
        while blocking.is_open(std::time::Instant::now()) {
            assert!(Instant::now() < gone);
            std::thread::sleep(Duration::from_millis(15));
        }
        assert!(matches!(blocking.call(&incr(1), soon()), Err(NotApplied(_))));
    }
}

#[test]
fn another_node_another_secret_or_none_is_refused() {
    let host = RemoteHost::start("hush");
    let refused = |outcome: Result<Blocking, ConnectionError>| match outcome {
        Err(ConnectionError::Refused(refused)) => Some(refused.code),
        Err(_) => None,
        Ok(_) => panic!("connected"),
    };
    assert_eq!(refused(host.connect("another", "hush")), Some(RefusalCode::OtherNode));
    assert_eq!(refused(host.connect("far", "guess")), None);
    assert_eq!(refused(host.connect("far", "")), Some(RefusalCode::Secret));
    assert!(host.handler.peers.lock().len() <= 1);
}

/// An empty signal handler, installed so that the signal interrupts system calls.
extern "C" fn ignore(_: libc::c_int) {}

#[test]
fn signals_do_not_end_the_wait_nor_make_it_longer() {
    // SAFETY: the handler does nothing, and a zeroed sigaction has an empty mask and no SA_RESTART.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = ignore as *const () as usize;
        assert_eq!(libc::sigaction(libc::SIGUSR1, &action, std::ptr::null_mut()), 0);
    }
    let host = Host::start();
    let mut blocking = host.connect();
    // SAFETY: always succeeds.
    let this_thread = unsafe { libc::pthread_self() };
    let done = Arc::new(AtomicBool::new(false));
    let signaller = std::thread::spawn({
        let (done, handler, until) = (done.clone(), host.handler.clone(), soon());
        move || {
            let mut during_the_call = 0;
            while !done.load(Ordering::Relaxed) && Instant::now() < until {
                // SAFETY: the thread is alive: it joins this one.
                unsafe { libc::pthread_kill(this_thread, libc::SIGUSR1) };
                during_the_call += handler.waiting();
                if during_the_call >= 100 && handler.gates.lock().contains_key("slow") {
                    handler.release("slow", value(7));
                }
                std::thread::sleep(Duration::from_micros(500));
            }
            done.load(Ordering::Relaxed)
        }
    });
    let answered = blocking.call(&get("slow"), soon());
    let posted = blocking.post(&get("never"), soon());
    let (start, timeout) = (Instant::now(), Duration::from_millis(60));
    let timed_out = posted.and_then(|()| blocking.response(start + timeout));
    let took = start.elapsed();
    done.store(true, Ordering::Relaxed);
    assert!(signaller.join().unwrap(), "the wait has outlasted the signals");
    assert_eq!(answered.unwrap(), value(7));
    assert!(matches!(timed_out, Err(Unknown(Cause::TimedOut))), "{timed_out:?}");
    assert!(took >= timeout, "{took:?}");
}

#[test]
fn a_child_inherits_no_socket() {
    let host = Host::start();
    let mut blocking = host.connect();
    let child = std::process::Command::new("ls").args(["-l", "/proc/self/fd"]).output().unwrap();
    let descriptors = String::from_utf8(child.stdout).unwrap();
    assert!(descriptors.contains("pipe:"), "{descriptors}");
    assert!(!descriptors.contains("socket:"), "{descriptors}");
    assert_eq!(blocking.call(&Request::Ping, soon()).unwrap(), Response::Pong { vouches: true });
}

/// Run by hand in release: `cargo test --release -- --ignored --nocapture round_trips`.
#[test]
#[ignore = "a measurement"]
fn round_trips() {
    const CALLS: usize = 50_000;
    let host = Host::start();
    let mut blocking = host.connect();
    let mut times: Vec<Duration> = (0..CALLS)
        .map(|n| {
            let start = Instant::now();
            assert_eq!(blocking.call(&incr(1), soon()).unwrap(), value(n as i64 + 1));
            start.elapsed()
        })
        .collect();
    times.sort_unstable();
    println!(
        "one blocking call: p50 {:?}, p99 {:?}, max {:?}",
        times[CALLS / 2],
        times[CALLS * 99 / 100],
        times[CALLS - 1]
    );
}
