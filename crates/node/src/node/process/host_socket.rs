//! Where the processes of a host meet: the socket on which the node hands its segment out to further processes, and
//! the one on which processes of the segment call it.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_net::dataplane::UnixAddr;
use kv_net::dataplane::attach::{self, Credentials};
use kv_net::dataplane::server;
use kv_store::config::{Config, SocketName};
use kv_store::segment::Segment;
use kv_store::segment::annex::Maker;
use kv_store::segment::descriptors::Descriptors;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::arguments::{RunsAs, Start};
use crate::task;

/// How long a node of this segment that was killed may still hold its sockets: its claim is free a moment before.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_millis(100);

/// The host's socket, by `ephpm_kv.socket`; `None`: this host's processes do not meet.
pub fn host_address(config: &Config) -> Option<UnixAddr> {
    let bind = config.bind?;
    match &config.socket {
        SocketName::Auto => Some(UnixAddr::Abstract(format!("ephpm_kv/{}/{bind}", config.cluster_id).into_bytes())),
        SocketName::Abstract(name) => Some(UnixAddr::Abstract(name.clone().into())),
        SocketName::Path(path) => Some(UnixAddr::Path(path.clone())),
        SocketName::Off => None,
    }
}

/// Where processes of `segment` call their node: an abstract socket named after the segment.
pub fn calls_address(segment: &Segment) -> UnixAddr {
    UnixAddr::Abstract(format!("ephpm_kv/{:016x}", segment.origin()).into_bytes())
}

/// The sockets on which the node hands its segment out. At first it listens nowhere.
#[derive(Default)]
pub struct HostSockets {
    /// The node leaves, and hands the segment out no more.
    is_closed: Arc<AtomicBool>,
    /// Notified whenever a process gets the segment.
    pub attached: Arc<Notify>,
    serving: Vec<(tokio::task::JoinHandle<()>, UnixAddr)>,
}

impl HostSockets {
    /// Passes the segment to the processes that connect to `address` and may have it. Errors: as [`server::bind_unix`].
    pub async fn listen(&mut self, start: &Start, address: &UnixAddr) -> io::Result<()> {
        let segment = start.segment.clone();
        let listener = after_predecessor(&segment, || server::bind_unix(address)).await?;
        let is_standalone = !start.config.starts_cluster();
        let open_lifeline: fn(&Descriptors) -> io::Result<OwnedFd> = match start.runs_as {
            // A standalone node ends with its master, so an attaching process gets no write end.
            _ if is_standalone && segment.annex().maker() == Maker::Master => |own| own.hangup.try_clone(),
            RunsAs::Thread { .. } => |own| own.alive.try_clone(),
            // A node process holds no write end, so it opens a new one.
            RunsAs::Process { .. } => |own| Descriptors::revive(&own.hangup),
        };
        // Without an idle time, a standalone host has ended with its last process, even before its node notices.
        let ends_at_hang_up = is_standalone && start.idle_timeout.is_zero();
        let attached = self.attached.clone();
        let is_closed = self.is_closed.clone();
        let serving = attach::serve(listener, move |caller| {
            let own = segment.descriptors();
            if is_closed.load(Ordering::Relaxed) || ends_at_hang_up && own.is_hung_up() {
                return None;
            }
            let duplicate = || own.duplicate_with(open_lifeline(own)?);
            let answer = admit(&segment, caller).and_then(|()| duplicate().map_err(|error| error.to_string()));
            Some(answer.inspect(|_| attached.notify_one()))
        });
        self.serving.push((task::spawn(serving), address.clone()));
        Ok(())
    }

    /// Lets no more processes attach, but keeps the addresses until it is dropped.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Whether any process can attach.
    pub fn is_listening(&self) -> bool {
        !self.serving.is_empty()
    }
}

impl Drop for HostSockets {
    fn drop(&mut self) {
        for (task, address) in &self.serving {
            task.abort();
            if let UnixAddr::Path(path) = address {
                let _ = std::fs::remove_file(path);
            }
        }
    }
}

/// Binds. If the address is in use, retries for as long as a killed node of this segment may hold it.
pub async fn after_predecessor<T>(segment: &Segment, bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let until = Instant::now() + PREDECESSOR_TIMEOUT;
    let may_be_held = || segment.table().has_had_node() || segment.annex().has_join_ended();
    loop {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && may_be_held() && Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            result => return result,
        }
    }
}

/// Admits root, its owner, this node's user, and users whose PHP processes have it anyway.
fn admit(segment: &Segment, caller: Credentials) -> Result<(), String> {
    if caller.pid == 0 {
        return Err("it is in another pid namespace, and the locks use thread ids of this one".to_string());
    }
    let me = rustix::process::geteuid().as_raw();
    let owner = rustix::fs::fstat(&segment.descriptors().memory).map_or(me, |stat| stat.st_uid);
    if segment.table().users().chain([0, me, owner]).any(|user| user == caller.uid) {
        return Ok(());
    }
    Err(format!(
        "user {} has no PHP process here: the segment is shared with root, user {owner} and the pools' users only",
        caller.uid
    ))
}
