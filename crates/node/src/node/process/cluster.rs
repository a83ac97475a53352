//! The node of a host in a cluster, from binding the ports to its leave.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::{self, Gossip, GossipConfig, NodeInfo, names_others};
use kv_net::dataplane::bell::Bell;
use kv_net::dataplane::link::TcpDialer;
use kv_net::dataplane::{Limits, is_served, server};
use kv_net::seal::Seals;
use kv_net::wire::hello::{LocalHello, Settings, protocol};
use kv_store::config::secret::SecretKey;
use kv_store::config::{Config, HostPort, Role, SnapshotPath};
use kv_store::error::SetupError;
use kv_store::metrics::Plane;
use kv_store::reason::Reason;
use kv_store::segment::Segment;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;
use kv_store::snapshot::{NOTICE, Snapshots};
use tokio::sync::watch;
use tokio::time::Instant;

use super::arguments::{Job, NodeRole, Start};
use super::host_socket::{HostSockets, after_predecessor, calls_address, host_address};
use super::scheduler;
use super::shutdown::Shutdown;
use super::snapshots::Requests;
use crate::node::parts::{Node, kept_vote, rest};
use crate::node::requests::serve::{HostHandler, PeerHandler};
use crate::node::tasks::leave::{Order, deliver, find_owners, leave};
use crate::node::tasks::seeds::probe_seeds;
use crate::node::tasks::timers;
use crate::task;
use crate::wait::Urgency;

/// Time between two attempts to bind a port that is in use.
const BIND_RETRY: Duration = Duration::from_millis(100);

/// Attempts to find a port that is free on both protocols.
const PORT_TRIES: u32 = 16;

/// Time between two updates of the secrets and of the count of rejected datagrams, in milliseconds.
const SYNC_EVERY_MS: u64 = 200;

/// Lives until its orders are to stop.
pub async fn live(start: &Start, mut shutdown: Shutdown<'_>, saves: Option<Requests>) {
    let mut host_sockets = HostSockets::default();
    let Start { mut node_role, ref segment, .. } = *start;
    let mut config = start.config.clone();
    let table = segment.table();
    let annex = segment.annex();
    let begun = Instant::now();
    if let Some(address) = start.sockets.first() {
        match host_sockets.listen(start, address).await {
            Ok(()) => {}
            // Another node was faster. This segment's processes move to its segment.
            Err(_) if start.yields && is_served(address) => return,
            Err(_) if node_role == NodeRole::Script => {}
            Err(error) if is_served(address) => {
                tracing::warn!(%address, %error, "the node of another segment holds the host socket: joining as a client");
                node_role = NodeRole::Guest;
            }
            Err(error) => {
                tracing::error!(%address, %error, "cannot listen on the host socket (ephpm_kv.socket): other processes cannot attach");
            }
        }
    }
    let is_host = node_role == NodeRole::Host;
    if node_role == NodeRole::Guest {
        shutdown.end_without(host_address(&config));
    }
    let store = match start.open_store() {
        Ok(store) => store,
        Err(error) => return tracing::error!("{error}"),
    };
    store.rescan_dirty();
    let (listen, tcp, udp) = loop {
        match bind(&config, node_role).await {
            Ok(ports) => break ports,
            Err(error) => {
                let reason = format!("{error}; counting alone, trying again");
                if table.reason.get() != reason {
                    tracing::error!("{reason}");
                }
                annex.host_reason.set(Some(Reason::Settings));
                table.set_state(NodeState::Alone, &reason);
                annex.end_join_wait();
                // A dropped job tells its caller that nothing was decided, so the caller counts in this host's share.
                if tokio::time::timeout(BIND_RETRY, shutdown.take_jobs(drop)).await.is_ok() {
                    return;
                }
            }
        }
    };
    let node_id = if is_host { config.host_id() } else { start.guest_id.clone() };
    let generation = kv_store::clock::generation();
    table.generation.store(generation, Ordering::Release);
    let mut address = config.advertise.unwrap_or(listen);
    if !is_host {
        address.set_port(listen.port());
    }
    let client = !is_host || config.role == Role::Client;
    let origin = segment.origin();
    let voter_id = kept_vote::voter_id(segment, &config, address, generation);
    let me = NodeInfo { node_id: node_id.clone(), generation, address, client, origin, voter_id, protocol: protocol() };
    let hello = Arc::new(LocalHello {
        cluster_id: config.cluster_id.clone(),
        node_id,
        generation,
        origin,
        address: Some(address),
        client,
        settings: settings_of(&config),
        token: segment.token(),
    });
    let limits = Limits::new(config.value_max).with_timeout(config.timeout_ms);
    let secrets = table.keyring_version();
    let seals = seals_of(segment, config.secret);
    let dialer = Arc::new(TcpDialer { hello: hello.clone(), seals: seals.clone(), limits });
    if !is_host {
        config.join.extend(host_seed(&config));
    }
    let others = names_others(&config.join, listen, address);
    if client && !others {
        annex.end_join_wait();
    }
    let (node, news) = Node::over(config, store, me, dialer.clone(), others);
    let is_waiting = annex.position.wake() == WakeState::Waiting;
    *node.loaded_snapshot.lock().await = start.snapshots.as_ref().filter(|_| is_waiting).and_then(Snapshots::open);
    if let Some(snapshots) = start.snapshots.clone() {
        _ = node.snapshots.set(snapshots);
    }
    let gossip_config = GossipConfig {
        cluster_id: node.config.cluster_id.clone(),
        me: node.me.clone(),
        listen,
        seeds: node.config.join.clone(),
        interval_ms: node.config.gossip_interval_ms,
        seals: seals.clone(),
    };
    let gossip = match Gossip::start(gossip_config, udp).await {
        Ok(gossip) => Arc::new(gossip),
        Err(error) => {
            tracing::error!("{error}");
            table.set_state(NodeState::Alone, &error.to_string());
            annex.end_join_wait();
            shutdown.take_jobs(drop).await;
            return;
        }
    };
    table.set_state(NodeState::Joining, "looking for the cluster");
    tracing::info!("rate limits apply to the whole cluster");
    let (stop_serving, stopped) = watch::channel(false);
    let peer_handler = Arc::new(PeerHandler(node.clone()));
    let serving = task::spawn(server::serve(tcp, hello.clone(), seals.clone(), limits, peer_handler, stopped.clone()));
    match after_predecessor(segment, || server::bind_unix(&calls_address(segment))).await {
        Ok(listener) => {
            task::spawn(server::serve(listener, hello, None, limits, Arc::new(HostHandler(node.clone())), stopped));
        }
        Err(error) => {
            tracing::error!(%error, "cannot listen for calls of PHP processes: they count locally (degraded)")
        }
    }
    let mut tasks = timers::start(&node, news, gossip.clone());
    tasks.push(task::spawn(sync_with_segment(gossip.clone(), seals, segment.clone(), secrets)));
    tasks.push(task::spawn(scheduler::watch(segment.clone())));
    tasks.push(task::spawn(probe_seeds(node.clone(), dialer)));
    if let Ok(bell) = after_predecessor(segment, || Bell::bind(segment)).await {
        tasks.push(task::spawn(rest::listen(node.clone(), bell)));
    }
    node.config.notices.iter().for_each(|notice| tracing::info!(target: NOTICE, "{notice}"));
    if !others && !address.ip().is_loopback() {
        tracing::info!(target: NOTICE, "ephpm_kv.join names no other host: this one is a cluster by itself until others join it");
    }
    let idle_node = node.clone();
    shutdown.stay(&host_sockets, move || Box::pin(secure(idle_node.clone(), begun, others, saves.clone())));
    let take = |job| take_job(&node, job);
    let (exit, timeout) = shutdown.take_jobs(take).await;
    // A process that starts now must not attach to a segment that leaves.
    host_sockets.close();
    // The host's next node starts when the host socket is free. If the port were still in use then, that node would
    // not let calls wait for the cluster, and they would use an empty store.
    let _kept_with_port = Some(host_sockets).filter(|_| is_host);
    let has_snapshots = node.config.snapshot != SnapshotPath::Off;
    let leaving = async {
        leave(&node, gossip.as_ref(), Order { exit, timeout, started: begun, has_snapshots }).await;
        for task in tasks {
            task.abort();
            let _ = task.await;
        }
        if let Ok(gossip) = Arc::try_unwrap(gossip) {
            gossip.shutdown().await;
        }
    };
    // A script goes on counting while its node yields to a server's.
    tokio::select! {
        () = leaving => {}
        () = shutdown.take_late_jobs(take) => {}
    }
    let _ = stop_serving.send(true);
    serving.abort();
    let _ = serving.await;
    tracing::info!("left the cluster");
}

/// Puts all that this host has counted and written on other hosts and in its snapshot. `begun`: the node's start.
/// `false`: it is a client that has found no member, and has nothing to deliver to the `others` of `ephpm_kv.join`.
async fn secure(node: Arc<Node>, begun: Instant, others: bool, saves: Option<Requests>) -> bool {
    let timeout = Duration::from_millis(node.config.leave_timeout_ms);
    let deadline = Instant::now() + timeout;
    find_owners(&node, begun + timeout).await;
    deliver(&node, deadline).await;
    Requests::save(saves).await;
    let has_member = node.table().state() == NodeState::Ready || node.view().without_clients().next().is_some();
    has_member || others && !node.handoff.all_delivered()
}

/// The host's own node as a seed, if it may be running: `ephpm_kv.join` need not name it.
fn host_seed(config: &Config) -> Option<HostPort> {
    let address = config.advertise.filter(|_| host_address(config).is_none_or(|socket| is_served(&socket)))?;
    Some(HostPort { host: address.ip().to_string(), port: address.port() }).filter(|seed| !config.join.contains(seed))
}

/// Starts the job of a PHP thread. Dropping a job tells its thread that nothing was decided.
fn take_job(node: &Arc<Node>, job: Job) {
    let is_closing = node.is_closing();
    match job {
        Job::Call { call, done, .. } if is_closing => _ = node.answer_closing(&call).map(done),
        Job::Call { ticket, call, deadline, timeout, done } => {
            let deadline = node.peers.waits().moved(Urgency::of(&call), deadline.into(), timeout);
            node.submit(ticket, call, deadline, done);
        }
        Job::Flush { namespace, deadline, done } if !is_closing => {
            let node = node.clone();
            task::spawn(async move { done(node.flush_everywhere(namespace, deadline.into()).await) });
        }
        Job::Flush { .. } | Job::Stop { .. } => {}
    }
}

/// The keys that seal traffic; `None`: there is no secret. The segment's keys win over the settings of an attached
/// process. If only that process has a secret, it reaches no peer.
pub fn seals_of(segment: &Segment, secret: bool) -> Option<Arc<Seals>> {
    let keyring = segment.table().keyring();
    if keyring.is_empty() {
        return secret.then(|| Arc::new(Seals::new(&[SecretKey::of(&segment.token())])));
    }
    Some(Arc::new(Seals::new(&keyring)))
}

/// Takes new secrets that a reload has left in the segment since `version`, and counts the datagrams that the gossip
/// has rejected.
async fn sync_with_segment(gossip: Arc<Gossip>, seals: Option<Arc<Seals>>, segment: Arc<Segment>, mut version: u32) {
    let mut refused = 0;
    let mut tick = rest::every(SYNC_EVERY_MS);
    loop {
        tick.tick().await;
        let so_far = gossip.stats().refused();
        segment.metrics().refuse(Plane::Gossip, so_far - refused);
        refused = so_far;
        let latest = segment.table().keyring_version();
        if let Some(seals) = seals.as_ref().filter(|_| latest != version) {
            version = latest;
            seals.renew(&segment.table().keyring());
            tracing::info!("the secrets have changed");
        }
    }
}

/// Binds one address for TCP and UDP, and returns it with the two sockets.
async fn bind(
    config: &Config,
    node_role: NodeRole,
) -> Result<(SocketAddr, server::PeerListener, UdpSocket), SetupError> {
    let address = config.bind.ok_or_else(|| SetupError::new("ephpm_kv.bind", "not set"))?;
    let in_use = |error| SetupError::new(format!("ephpm_kv.bind={address}"), error);
    // Only the host's node uses the configured port. A port that the system picks for one protocol may be in use for
    // the other.
    let (wanted, mut retries) = match node_role {
        NodeRole::Host => (address, 0),
        _ => (SocketAddr::new(address.ip(), 0), PORT_TRIES),
    };
    loop {
        let tcp = server::bind(wanted).await.map_err(in_use)?;
        let listen = tcp.local_addr().map_err(in_use)?;
        match cluster::bind(listen) {
            Err(_) if retries > 0 => retries -= 1,
            udp => return Ok((listen, tcp, udp?)),
        }
    }
}

/// The settings that must agree between the nodes of a cluster.
pub fn settings_of(config: &Config) -> Settings {
    let slots = kv_store::segment::table::SLOTS as u32;
    Settings { replicas: config.replicas, copy_all_max: config.agreed_copy_all_max(), slots }
}
