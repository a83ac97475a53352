//! Tests the real chitchat with several nodes in one process, over UDP on loopback.
//!
//! A test that bounds a time pauses tokio's clock, so a busy machine delays no heartbeat.

mod size;

use std::future::Future;
use std::io;
use std::sync::atomic::AtomicBool;
use std::thread;

use kv_store::clock::generation;
use kv_store::config::secret::keys;

use super::*;
use crate::cluster::{GossipPeer, Membership, NodeInfo, bind};

const INTERVAL_MS: u64 = 100;
/// Timeout for events whose timing is not under test.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A gossip with its address.
struct Running(Gossip, SocketAddr);

impl Running {
    async fn start(cfg: GossipConfig, socket: UdpSocket) -> Result<Self, SetupError> {
        let address = cfg.me.address;
        Ok(Self(Gossip::start(cfg, socket).await?, address))
    }

    fn advertise(&self) -> SocketAddr {
        self.1
    }

    async fn shutdown(self) {
        self.0.shutdown().await;
    }
}

impl std::ops::Deref for Running {
    type Target = Gossip;

    fn deref(&self) -> &Gossip {
        &self.0
    }
}

fn socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").unwrap()
}

/// The paused clock jumps to the next timer while a datagram waits. With this timer a datagram takes 2 ms at most.
fn limit_latency() {
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
}

fn hears_anyone(gossip_state: &GossipState) -> bool {
    gossip_state.peers.iter().any(|peer| peer.live)
}

fn config(node_id: &str, socket: &UdpSocket, seeds: &[SocketAddr]) -> GossipConfig {
    let address = socket.local_addr().unwrap();
    GossipConfig {
        cluster_id: "test".into(),
        me: NodeInfo {
            node_id: node_id.into(),
            generation: generation(),
            address,
            origin: u64::from(address.port()),
            voter_id: 1,
            client: false,
            protocol: 3,
        },
        listen: address,
        seeds: seeds.iter().map(|seed| HostPort { host: seed.ip().to_string(), port: seed.port() }).collect(),
        interval_ms: INTERVAL_MS,
        seals: Some(Arc::new(Seals::new(&keys("hush").unwrap()))),
    }
}

async fn start(node_id: &str, seeds: &[SocketAddr]) -> Running {
    let socket = socket();
    Running::start(config(node_id, &socket, seeds), socket).await.unwrap()
}

/// Nodes n0, n1, ... that all see each other; the first is the seed of the others.
async fn cluster(size: usize) -> Vec<Running> {
    let mut nodes = vec![start("n0", &[]).await];
    for index in 1..size {
        nodes.push(start(&format!("n{index}"), &[nodes[0].advertise()]).await);
    }
    for node in &nodes {
        wait(node, "everybody is live", |gossip_state| live(gossip_state).len() == size - 1).await;
    }
    nodes
}

fn live(gossip_state: &GossipState) -> Vec<&GossipPeer> {
    gossip_state.peers.iter().filter(|peer| peer.live).collect()
}

fn sees(gossip_state: &GossipState, node_id: &str) -> bool {
    live(gossip_state).iter().any(|peer| peer.info.node_id == node_id)
}

/// Waits until the node's gossip state satisfies `holds`. Returns the gossip state and the time waited.
async fn wait(node: &Gossip, what: &str, holds: impl Fn(&GossipState) -> bool) -> (Arc<GossipState>, Duration) {
    let start = Instant::now();
    let mut gossip_states = node.watch();
    let found = tokio::time::timeout(TIMEOUT, gossip_states.wait_for(|gossip_state| holds(gossip_state)))
        .await
        .map(|found| found.expect("the gossip runs").clone());
    match found {
        Ok(gossip_state) => (gossip_state, start.elapsed()),
        Err(_) => panic!("not within {TIMEOUT:?}: {what}; last: {:#?}", node.watch().borrow()),
    }
}

#[tokio::test(start_paused = true)]
async fn three_nodes_find_each_other_within_a_second() {
    limit_latency();
    let first = start("n0", &[]).await;
    let seed = [first.advertise()];
    let begin = Instant::now();
    let (second, third) = (start("n1", &seed).await, start("n2", &seed).await);
    for node in [&first, &second, &third] {
        wait(node, "two others", |gossip_state| live(gossip_state).len() == 2).await;
    }
    let took = begin.elapsed();
    println!("joined after {took:?}");
    assert!(took < Duration::from_secs(1), "{took:?}");
    let gossip_state = first.watch().borrow().clone();
    assert!(hears_anyone(&gossip_state) && gossip_state.seeds_are_me && gossip_state.namesakes.is_empty());
    let peer = &gossip_state.peers[0];
    assert_eq!((peer.info.node_id.as_str(), peer.info.address), ("n1", second.advertise()));
    assert_eq!((peer.phase, peer.info.client, peer.info.protocol), (Phase::Joining, false, 3));
    assert_eq!(peer.info.origin, u64::from(second.advertise().port()));
    assert!(!second.watch().borrow().seeds_are_me);
}

#[tokio::test]
async fn a_joining_node_reports_and_retries_a_silent_seed() {
    let absent = socket();
    let first = start("n0", &[absent.local_addr().unwrap()]).await;
    let second = start("n1", &[first.advertise(), absent.local_addr().unwrap()]).await;
    wait(&second, "n0", |gossip_state| sees(gossip_state, "n0")).await;
    assert!(second.watch().borrow().seeds_silent, "it has heard one of two");
    let third = Running::start(config("n2", &absent, &[]), absent).await.unwrap();
    let (_, took) = wait(&second, "every seed", |gossip_state| !gossip_state.seeds_silent).await;
    println!("heard {took:?} after it was there");
    assert!(!third.watch().borrow().seeds_silent, "it has none");
}

#[tokio::test]
async fn published_state_reaches_the_peers() {
    let nodes = cluster(3).await;
    nodes[1].set_phase(Phase::Ready).await;
    nodes[1].set_number("position", 42).await;
    nodes[1].set_number("", 1).await;
    nodes[1].set_number("\u{e9}", 1).await;
    for index in [0, 2] {
        let (gossip_state, took) = wait(&nodes[index], "ready, 42", |gossip_state| {
            let n1 = gossip_state.peers.iter().find(|s| s.info.node_id == "n1").unwrap();
            n1.phase == Phase::Ready && !n1.numbers.is_empty()
        })
        .await;
        println!("published after {took:?}");
        let n1 = gossip_state.peers.iter().find(|s| s.info.node_id == "n1").unwrap();
        assert_eq!(*n1.numbers, BTreeMap::from([("position".to_owned(), 42)]));
    }
}

#[tokio::test(start_paused = true)]
async fn the_rounds_that_a_pause_has_missed_flood_no_peer() {
    limit_latency();
    let nodes = cluster(2).await;
    let sent = || nodes.iter().map(|node| node.stats().sent_datagrams.load(Ordering::Relaxed)).sum::<u64>();
    let before = sent();
    tokio::time::advance(Duration::from_secs(20 * 60)).await;
    // The paused clock moves on only when all missed rounds have run.
    tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
    assert!(sent() - before < 500, "{} datagrams", sent() - before);
    nodes[1].set_number("position", 42).await;
    let has_news = |gossip_state: &GossipState| live(gossip_state).iter().any(|peer| !peer.numbers.is_empty());
    let (_, took) = wait(&nodes[0], "the number", has_news).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
}

#[tokio::test]
async fn a_node_drops_a_backlog_of_datagrams_in_few_turns() {
    let (node, sender, begin) = (start("n0", &[]).await, socket(), Instant::now());
    for _ in 0..200 {
        sender.send_to(b"outdated", node.advertise()).unwrap();
    }
    let mut counts = Vec::new();
    while counts.last() != Some(&200) {
        assert!(begin.elapsed() < TIMEOUT, "{counts:?}");
        tokio::task::yield_now().await;
        counts.push(node.stats().refused());
        counts.dedup();
    }
    assert!((4..20).contains(&counts.len()), "{counts:?}");
}

#[tokio::test]
async fn a_client_publishes_its_role() {
    let first = start("n0", &[]).await;
    let socket = socket();
    let mut cfg = config("cli", &socket, &[first.advertise()]);
    cfg.me.client = true;
    let _client = Running::start(cfg, socket).await.unwrap();
    wait(&first, "a client", |gossip_state| live(gossip_state).iter().any(|s| s.info.client)).await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_seen_dead_within_one_and_a_half_seconds() {
    limit_latency();
    let mut nodes = cluster(3).await;
    // Let the detectors see ordinary intervals first.
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(nodes.remove(1));
    let begin = Instant::now();
    for node in &nodes {
        wait(node, "n1 is dead", |gossip_state| !sees(gossip_state, "n1")).await;
        let took = begin.elapsed();
        println!("seen dead after {took:?}");
        assert!(took < Duration::from_millis(1500), "{took:?}");
        assert!(took > Duration::from_millis(500), "{took:?}");
        assert!(sees(&node.watch().borrow(), if node.advertise() == nodes[0].advertise() { "n2" } else { "n0" }));
    }
}

#[tokio::test]
async fn a_leaving_node_is_known_to_leave_before_it_is_gone() {
    let mut nodes = cluster(3).await;
    let last = nodes.pop().unwrap();
    let address = last.advertise();
    last.set_phase(Phase::Leaving).await;
    for node in &nodes {
        wait(node, "n2 leaves", |gossip_state| gossip_state.peers.iter().any(|s| s.phase == Phase::Leaving)).await;
    }
    last.shutdown().await;
    UdpSocket::bind(address).expect("the port is free");
    for node in &nodes {
        let (gossip_state, _) = wait(node, "n2 is dead", |gossip_state| !sees(gossip_state, "n2")).await;
        let n2 = gossip_state.peers.iter().find(|s| s.info.node_id == "n2").unwrap();
        assert_eq!(n2.phase, Phase::Leaving);
    }
}

#[tokio::test]
async fn a_restart_under_the_same_id_and_address_replaces_the_old_generation() {
    let mut nodes = cluster(2).await;
    let old = nodes.remove(1);
    let address = old.advertise();
    drop(old);
    let rebound = async {
        loop {
            match UdpSocket::bind(address) {
                Ok(socket) => return socket,
                Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    };
    let socket = tokio::time::timeout(TIMEOUT, rebound).await.unwrap();
    let cfg = config("n1", &socket, &[nodes[0].advertise()]);
    let newest = cfg.me.generation;
    let restarted = Running::start(cfg, socket).await.unwrap();
    let (gossip_state, took) = wait(&nodes[0], "the new generation", |gossip_state| {
        live(gossip_state).iter().any(|peer| peer.info.generation == newest)
    })
    .await;
    println!("restart seen after {took:?}");
    assert_eq!(gossip_state.peers.len(), 1, "{gossip_state:#?}");
    // The restarted node does not mistake its previous generation for another node.
    let (gossip_state, _) = wait(&restarted, "n0", |gossip_state| sees(gossip_state, "n0")).await;
    assert_eq!(gossip_state.peers.len(), 1, "{gossip_state:#?}");
    assert!(gossip_state.namesakes.iter().all(|namesake| namesake.info.address == address));
}

#[tokio::test]
async fn a_second_node_with_the_same_id_is_refused_and_the_first_goes_on() {
    let nodes = cluster(2).await;
    for node in &nodes {
        node.set_phase(Phase::Ready).await;
    }
    let intruder = start("n1", &[nodes[0].advertise()]).await;
    wait(&intruder, "its namesake", |gossip_state| {
        gossip_state.namesakes.iter().any(|s| s.info.address == nodes[1].advertise())
    })
    .await;
    wait(&nodes[1], "its namesake", |gossip_state| {
        gossip_state.namesakes.iter().any(|s| s.info.address == intruder.advertise())
    })
    .await;
    let judge = |gossip: &Running, node_id: &str, phase: Phase| {
        let me = NodeInfo {
            node_id: node_id.into(),
            generation: generation(),
            address: gossip.advertise(),
            client: false,
            origin: u64::from(gossip.advertise().port()),
            voter_id: 1,
            protocol: 3,
        };
        let mut membership = Membership::new(me, true);
        membership.set_phase(phase);
        let gossip_state = gossip.watch().borrow().clone();
        membership.observe(&gossip_state, 0);
        membership.observe(&gossip_state, 3_000);
        membership.view(3_000)
    };
    let why = judge(&intruder, "n1", Phase::Joining).refused.clone().unwrap();
    assert!(why.contains(&nodes[1].advertise().to_string()), "{why}");
    assert_eq!(judge(&nodes[1], "n1", Phase::Ready).refused, None);
    let (_, _) = wait(&nodes[0], "both", |gossip_state| live(gossip_state).len() == 2).await;
    assert_eq!(judge(&nodes[0], "n0", Phase::Ready).member("n1").unwrap().info.address, nodes[1].advertise());
}

#[tokio::test]
async fn nodes_of_another_cluster_are_ignored() {
    let nodes = cluster(2).await;
    let socket = socket();
    let cfg = GossipConfig { cluster_id: "other".into(), ..config("x", &socket, &[nodes[0].advertise()]) };
    let stranger = Running::start(cfg, socket).await.unwrap();
    let rejected = |node: &Running| node.stats().foreign.load(Ordering::Relaxed) >= 5;
    let both = async {
        while !(rejected(&nodes[0]) && rejected(&stranger)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, both).await.expect("both sides notice");
    assert!(!hears_anyone(&stranger.watch().borrow()));
    assert!(nodes.iter().all(|node| !sees(&node.watch().borrow(), "x")));
    assert!(sees(&nodes[0].watch().borrow(), "n1"));
}

#[tokio::test(start_paused = true)]
async fn a_seed_name_that_does_not_resolve_yet_delays_nothing_and_works_once_it_does() {
    limit_latency();
    let first = start("n0", &[]).await;
    let target = first.advertise();
    let known = Arc::new(AtomicBool::new(false));
    let lookup: Lookup = {
        let known = known.clone();
        Arc::new(move |seed| {
            assert_eq!(seed.host, "n0.example");
            let answer = if known.load(Ordering::Relaxed) { Ok(vec![target]) } else { Err(io::Error::other("no")) };
            Box::pin(async move { answer })
        })
    };
    let socket = socket();
    let seeds = vec![HostPort { host: "n0.example".into(), port: target.port() }];
    let cfg = GossipConfig { seeds, ..config("n1", &socket, &[]) };
    let begin = Instant::now();
    let second = Gossip::start_with(cfg, socket, lookup).await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(1));
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!hears_anyone(&second.watch().borrow()));
    known.store(true, Ordering::Relaxed);
    let (_, took) = wait(&second, "n0", |gossip_state| sees(gossip_state, "n0")).await;
    println!("joined {took:?} after the name appeared");
    assert!(took < Duration::from_secs(2), "{took:?}");
}

#[tokio::test]
async fn the_real_resolver_fails_in_the_background() {
    let socket = socket();
    // RFC 6761: never resolves.
    let seeds = vec![HostPort { host: "seed.invalid".into(), port: 1 }];
    let node = Running::start(GossipConfig { seeds, ..config("n0", &socket, &[]) }, socket).await.unwrap();
    assert!(!node.watch().borrow().seeds_are_me);
}

#[tokio::test]
async fn random_datagrams_end_nothing() {
    // Without a secret, so that the decoder gets to see them.
    let (own, other) = (socket(), socket());
    let target = own.local_addr().unwrap();
    let plain = |cfg: GossipConfig| GossipConfig { seals: None, ..cfg };
    let node = Running::start(plain(config("n0", &own, &[])), own).await.unwrap();
    let noise = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut state = generation() | 1;
    println!("seed {state}");
    let mut random = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    for index in 0..10_000_u32 {
        let len = (random() % 300) as usize;
        let mut datagram: Vec<u8> = (0..len).map(|_| random() as u8).collect();
        // Half of them get past the magic number, the version and the message type.
        if index % 2 == 0 && len >= 4 {
            datagram[..3].copy_from_slice(&[0x53, 0xb0, 0]);
            datagram[3] %= 3;
        }
        noise.send_to(&datagram, target).await.unwrap();
        // The node reads one datagram each time it runs, and the kernel's buffer is limited.
        tokio::task::yield_now().await;
    }
    let dropped = || node.stats().undecodable.load(Ordering::Relaxed);
    let noticed = async {
        while dropped() < 9_000 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, noticed).await.unwrap_or_else(|_| panic!("dropped {}", dropped()));
    assert_eq!(node.stats().restarts.load(Ordering::Relaxed), 0);
    let joins = Running::start(plain(config("n1", &other, &[target])), other).await.unwrap();
    wait(&joins, "n0", |gossip_state| live(gossip_state).len() == 1).await;
}

#[tokio::test]
async fn a_node_without_the_secret_neither_sees_nor_is_seen() {
    let node = start("n0", &[]).await;
    for seals in [None, Some(Arc::new(Seals::new(&keys("guess").unwrap())))] {
        let own = socket();
        let cfg = GossipConfig { seals, ..config("n1", &own, &[node.advertise()]) };
        let stranger = Running::start(cfg, own).await.unwrap();
        let before = node.stats().unopened.load(Ordering::Relaxed);
        let tried = async {
            while node.stats().unopened.load(Ordering::Relaxed) < before + 5 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, tried).await.expect("it goes on trying");
        assert!(node.watch().borrow().peers.is_empty() && stranger.watch().borrow().peers.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_gossip_task_changes_no_gossip_state() {
    limit_latency();
    let nodes = cluster(3).await;
    nodes[1].set_phase(Phase::Ready).await;
    nodes[1].set_number("position", 7).await;
    let (before, _) = wait(&nodes[0], "n1 ready", |gossip_state| {
        gossip_state.peers[0].phase == Phase::Ready && gossip_state.peers[0].numbers.contains_key("position")
    })
    .await;
    nodes[1].end_task();
    let begin = Instant::now();
    let mut gossip_states = (nodes[0].watch(), nodes[1].watch());
    // Well past the time after which the dead task would be noticed.
    while begin.elapsed() < Duration::from_secs(3) {
        tokio::select! {
            _ = gossip_states.0.changed() => {
                let seen = gossip_states.0.borrow_and_update();
                assert_eq!(seen.peers[0], before.peers[0], "after {:?}", begin.elapsed());
            }
            _ = gossip_states.1.changed() => {
                let seen = gossip_states.1.borrow_and_update();
                assert_eq!(live(&seen).len(), 2, "after {:?}: {seen:#?}", begin.elapsed());
                assert!(seen.namesakes.is_empty());
            }
        }
    }
    assert_eq!(nodes[1].stats().restarts.load(Ordering::Relaxed), 1);
    nodes[1].set_phase(Phase::Leaving).await;
    wait(&nodes[0], "n1 leaves", |gossip_state| gossip_state.peers[0].phase == Phase::Leaving).await;
}

#[tokio::test]
async fn the_gossip_task_restarts_after_every_failure() {
    let nodes = cluster(2).await;
    for count in 1..=3 {
        nodes[1].end_task();
        let restarted = async {
            while nodes[1].stats().restarts.load(Ordering::Relaxed) < count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, restarted).await.unwrap();
    }
    wait(&nodes[0], "n1", |gossip_state| sees(gossip_state, "n1")).await;
    wait(&nodes[1], "n0", |gossip_state| sees(gossip_state, "n0")).await;
}

#[tokio::test]
async fn the_port_of_a_running_gossip_is_in_use() {
    let node = start("n0", &[]).await;
    let error = bind(node.advertise()).unwrap_err();
    assert!(error.to_string().contains(&node.advertise().to_string()), "{error}");
}

/// A node on its own thread, which a test can stall.
struct Stallable {
    stalls: mpsc::UnboundedSender<Duration>,
    address: SocketAddr,
    thread: Option<thread::JoinHandle<()>>,
}

impl Stallable {
    fn start(node_id: &'static str, seed: SocketAddr) -> Self {
        let (stalls, mut orders) = mpsc::unbounded_channel();
        let socket = socket();
        let address = socket.local_addr().unwrap();
        let thread = thread::spawn(move || {
            run(async move {
                let cfg = config(node_id, &socket, &[seed]);
                let _gossip = Running::start(cfg, socket).await.unwrap();
                while let Some(stall) = orders.recv().await {
                    thread::sleep(stall);
                }
            });
        });
        Self { stalls, address, thread: Some(thread) }
    }
}

impl Drop for Stallable {
    fn drop(&mut self) {
        self.stalls = mpsc::unbounded_channel().0;
        let _ = self.thread.take().unwrap().join();
    }
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[tokio::test]
async fn a_stall_of_half_a_second_is_no_death() {
    let nodes = cluster(2).await;
    let stallable = Stallable::start("n2", nodes[0].advertise());
    for node in &nodes {
        wait(node, "n2", |gossip_state| sees(gossip_state, "n2")).await;
    }
    // A busy machine makes some stalls longer. In a real node, the TCP ping corrects such false positives.
    let (begin, mut survived) = (Instant::now(), 0);
    while survived < 3 {
        assert!(begin.elapsed() < TIMEOUT, "{} never survives three stalls in a row", stallable.address);
        tokio::time::sleep(Duration::from_millis(600)).await;
        stallable.stalls.send(Duration::from_millis(500)).unwrap();
        let until = Instant::now() + Duration::from_millis(900);
        let mut gossip_states = nodes[0].watch();
        let mut alive = true;
        while let Ok(Ok(())) = tokio::time::timeout_at(until, gossip_states.changed()).await {
            alive &= sees(&gossip_states.borrow_and_update(), "n2");
        }
        survived = if alive { survived + 1 } else { 0 };
    }
}

/// Figures for the choice of the failure detector's settings.
#[tokio::test]
#[ignore = "a measurement of a minute"]
async fn measure_detection() {
    for size in [2, 3, 10] {
        let mut nodes = cluster(size).await;
        let seed = [nodes[0].advertise()];
        let (mut took, mut joins) = (Vec::new(), Vec::new());
        for round in 0..12 {
            tokio::time::sleep(Duration::from_millis(800 + 37 * round)).await;
            drop(nodes.pop());
            let begin = Instant::now();
            let victim = format!("n{}", size - 1);
            for node in &nodes {
                wait(node, "the victim is dead", |gossip_state| !sees(gossip_state, &victim)).await;
                took.push(begin.elapsed().as_millis());
            }
            let begin = Instant::now();
            nodes.push(start(&victim, &seed).await);
            for node in &nodes {
                wait(node, "all are live", |gossip_state| live(gossip_state).len() >= size - 1).await;
            }
            joins.push(begin.elapsed().as_millis());
        }
        took.sort_unstable();
        joins.sort_unstable();
        let middle = |list: &[u128]| (list[0], list[list.len() / 2], list[list.len() - 1]);
        println!(
            "{size} nodes: seen dead after (min, p50, max) {:?} ms; joined {:?} ms",
            middle(&took),
            middle(&joins)
        );
    }
}

/// How often stalls are taken for deaths by gossip alone.
#[tokio::test]
#[ignore = "a measurement of a minute"]
async fn measure_stalls() {
    let nodes = cluster(2).await;
    let stallable = Stallable::start("n2", nodes[0].advertise());
    wait(&nodes[0], "n2", |gossip_state| sees(gossip_state, "n2")).await;
    for stall_ms in [500, 600, 700, 1000] {
        let mut deaths = 0;
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_millis(700)).await;
            stallable.stalls.send(Duration::from_millis(stall_ms)).unwrap();
            let until = Instant::now() + Duration::from_millis(stall_ms + 400);
            let mut gossip_states = nodes[0].watch();
            let mut alive = true;
            while let Ok(Ok(())) = tokio::time::timeout_at(until, gossip_states.changed()).await {
                alive &= sees(&gossip_states.borrow_and_update(), "n2");
            }
            deaths += u32::from(!alive);
        }
        println!("a stall of {stall_ms} ms is taken for a death {deaths} times of 8");
    }
}
