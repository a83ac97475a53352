//! Tests gossip among many nodes, live and departed, on a network that drops IP fragments.
//!
//! The real chitchat runs over UDP on loopback. tokio's clock is paused, so a busy machine delays no heartbeat.

use std::collections::VecDeque;
use std::os::fd::AsRawFd;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};

use super::*;

/// The UDP header and payload that fit an IPv6 packet of 1,280 bytes.
const UDP_LEN_MAX: u32 = 1_280 - 40;

/// A socket on a loopback address of this test alone. Nodes contact departed ones, whose ports other tests could get.
fn socket() -> UdpSocket {
    let thread = rustix::thread::gettid().as_raw_nonzero().get() as u32;
    UdpSocket::bind((std::net::Ipv4Addr::from(0x7f80_0000 + thread), 0)).unwrap()
}

/// A socket that receives no datagram which needs fragments.
fn narrow_socket() -> UdpSocket {
    let step = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_LEN, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, 1, UDP_LEN_MAX),
        step(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
        step(libc::BPF_RET | libc::BPF_K, 0, 0),
    ];
    let (socket, program) = (socket(), libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() });
    let (value, len) = ((&raw const program).cast(), size_of_val(&program) as libc::socklen_t);
    // SAFETY: `program` and its steps outlive the call, and `len` is its size.
    let status = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, len) };
    assert_eq!(status, 0);
    socket
}

/// Like [`super::wait`], with a bound on the paused clock.
async fn wait(node: &Running, what: &str, holds: impl Fn(&GossipState) -> bool) {
    let (_, took) = super::wait(node, what, holds).await;
    assert!(took <= Duration::from_secs(10), "{what}: {took:?}");
}

/// A node id of 64 bytes that does not compress well.
fn name(number: usize) -> String {
    let part = |seed| format!("{:016x}", xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), seed));
    (0..4).map(part).collect()
}

async fn pod(number: usize, seeds: &[SocketAddr]) -> Running {
    let socket = narrow_socket();
    Running::start(config(&name(number), &socket, seeds), socket).await.unwrap()
}

async fn pods(numbers: std::ops::Range<usize>, seeds: &[SocketAddr]) -> Vec<Running> {
    let mut pods: Vec<Running> = Vec::new();
    for number in numbers {
        let first = pods.first().map(Running::advertise);
        pods.push(pod(number, &[seeds, first.as_slice()].concat()).await);
    }
    pods
}

async fn all_meet(nodes: &[Running]) {
    for node in nodes {
        wait(node, "all others", |gossip_state| live(gossip_state).len() == nodes.len() - 1).await;
        assert_eq!(node.stats().restarts.load(Ordering::Relaxed), 0);
    }
}

/// Release 0.1.0 without a secret: chitchat as it comes, which joins no parts.
async fn first_release(node_id: &str, seed: SocketAddr) -> ChitchatHandle {
    let (address, interval) = (socket().local_addr().unwrap(), Duration::from_millis(100));
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(node_id, 1, address),
        cluster_id: "test".into(),
        gossip_interval: interval,
        listen_addr: address,
        seed_nodes: vec![seed.to_string()],
        failure_detector_config: FailureDetectorConfig::new(8.0, 1, interval * 3 / 2, interval, interval * 6_000),
        marked_for_deletion_grace_period: Duration::from_secs(3_600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let state = [("role", "member"), ("origin", "1"), ("protocol", "1"), ("generation", "1"), ("phase", "ready")];
    let state = state.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    spawn_chitchat(config, state, &chitchat::transport::UdpTransport).await.unwrap()
}

async fn unsealed(number: usize, seeds: &[SocketAddr]) -> Running {
    let socket = socket();
    Running::start(GossipConfig { seals: None, ..config(&name(number), &socket, seeds) }, socket).await.unwrap()
}

fn voter(number: usize) -> crate::cluster::Voter {
    crate::cluster::Voter { node_id: name(number), id: u64::MAX }
}

#[tokio::test(start_paused = true)]
async fn hosts_join_while_hundreds_come_and_go() {
    limit_latency();
    let mut members = pods(0..2, &[]).await;
    let seed = [members[0].advertise()];
    // The pods overlap, so each could pass the departed ones on to the next.
    let mut running = VecDeque::new();
    for number in 2..crate::load::size(122, 702) {
        running.push_back(pod(number, &seed).await);
        wait(&members[1], &format!("pod {number}"), |gossip_state| sees(gossip_state, &name(number))).await;
        if running.len() > 1 {
            let oldest = running.pop_front().unwrap();
            // Every third is killed.
            if number % 3 != 0 {
                oldest.set_phase(Phase::Gone).await;
                oldest.shutdown().await;
            }
        }
    }
    members.extend(running);
    members.push(pod(1_000, &seed).await);
    all_meet(&members).await;
    let known = members.last().unwrap().watch().borrow().peers.len();
    assert!(known < 100, "the last pod has heard of {known} nodes");
}

#[tokio::test(start_paused = true)]
async fn two_large_clusters_merge_and_exchange_long_votes() {
    limit_latency();
    let late = narrow_socket();
    let count = crate::load::size(16, 40);
    let mut nodes = pods(0..count / 2, &[late.local_addr().unwrap()]).await;
    let others = pods(count / 2..count, &[]).await;
    all_meet(&nodes).await;
    all_meet(&others).await;
    nodes.push(Running::start(config(&name(40), &late, &[others[0].advertise()]), late).await.unwrap());
    nodes.extend(others);
    all_meet(&nodes).await;
    let vote = Vote::new(7, (0..=40).map(voter).collect());
    nodes.iter().for_each(|node| node.set_vote(vote.clone()));
    for node in &nodes {
        let has_it = |peer: &crate::cluster::GossipPeer| peer.live && *peer.vote == vote;
        wait(node, "all votes", |gossip_state| gossip_state.peers.iter().all(has_it)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_is_remembered_and_contacted_for_ten_minutes() {
    limit_latency();
    let (first, kept) = (pod(0, &[]).await, narrow_socket());
    let cfg = config("n1", &kept, &[first.advertise()]);
    let second = Running::start(cfg.clone(), kept.try_clone().unwrap()).await.unwrap();
    wait(&first, "n1", |gossip_state| sees(gossip_state, "n1")).await;
    drop(second);
    tokio::time::sleep(Duration::from_secs(9 * 60)).await;
    assert!(matches!(&first.watch().borrow().peers[..], [peer] if !peer.live));
    while kept.recv(&mut [0]).is_ok() {}
    // Neither node has a seed now.
    let mut cfg = GossipConfig { seeds: Vec::new(), ..cfg };
    cfg.me.generation += 1;
    let second = Running::start(cfg, kept).await.unwrap();
    wait(&first, "n1 is back", |gossip_state| sees(gossip_state, "n1")).await;
    drop(second);
    tokio::time::sleep(Duration::from_secs(11 * 60)).await;
    assert_eq!(first.watch().borrow().peers, []);
}

/// Otherwise it would own keys unnoticed. The digest of so many nodes needs parts.
#[tokio::test(start_paused = true)]
async fn a_host_of_the_first_release_is_heard() {
    limit_latency();
    let mut nodes = vec![unsealed(0, &[]).await];
    for number in 1..15 {
        nodes.push(unsealed(number, &[nodes[0].advertise()]).await);
    }
    all_meet(&nodes).await;
    let _old = first_release("old", nodes[0].advertise()).await;
    for node in &nodes {
        wait(node, "the old host", |gossip_state| live(gossip_state).iter().any(|peer| peer.info.protocol == 1)).await;
    }
}

/// Prints what a node sends during `work`, on average.
async fn measure(nodes: &[Running], what: &str, work: impl Future<Output = ()>) {
    let sent = || {
        let counts = nodes.iter().map(|node| [&node.stats().sent_datagrams, &node.stats().sent_bytes]);
        [0, 1].map(|at| counts.clone().map(|it| it[at].load(Ordering::Relaxed)).sum::<u64>() / nodes.len() as u64)
    };
    let (before, since) = (sent(), Instant::now());
    work.await;
    let [datagrams, bytes] = [0, 1].map(|at| sent()[at] - before[at]);
    println!("{} nodes, {what}: {datagrams} datagrams and {bytes} bytes in {:?}", nodes.len(), since.elapsed());
}

/// `EPHPM_KV_GOSSIP_NODES` chooses another size. `docs/PERFORMANCE.md` has the printed figures.
#[tokio::test(start_paused = true)]
async fn votes_reach_more_nodes_than_are_told_at_once() {
    limit_latency();
    let size = std::env::var("EPHPM_KV_GOSSIP_NODES").map_or(crate::load::size(26, 30), |size| size.parse().unwrap());
    let mut nodes = vec![pod(0, &[]).await];
    for number in 1..size {
        nodes.push(pod(number, &[nodes[0].advertise()]).await);
    }
    all_meet(&nodes).await;
    measure(&nodes, "idle", tokio::time::sleep(Duration::from_millis(500))).await;
    for (what, voters) in [("the first vote", size - 1), ("the next vote", size)] {
        let vote = Vote::new(voters as u64, (0..voters).map(voter).collect());
        let has_it = |peer: &&GossipPeer| peer.live && *peer.vote == vote;
        let spread = async {
            nodes.iter().for_each(|node| node.set_vote(vote.clone()));
            for node in &nodes {
                let mut states = node.watch();
                let has_all = states.wait_for(|state| state.peers.iter().filter(has_it).count() == size - 1);
                tokio::time::timeout(TIMEOUT, has_all).await.expect(what).unwrap();
            }
        };
        measure(&nodes, what, spread).await;
    }
}
