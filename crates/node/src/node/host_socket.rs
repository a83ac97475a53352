//! Where the processes of a host meet: the socket on which the node hands its segment out to further processes, and
//! the one on which processes of the segment call it.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

use kv_net::dataplane::UnixAddr;
use kv_net::dataplane::attach::{self, Credentials};
use kv_net::dataplane::server::{self, HostListener};
use kv_store::config::{Config, SocketName};
use kv_store::segment::Segment;
use kv_store::segment::descriptors::Descriptors;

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

/// How an attaching process gets its write end of the lifeline.
#[derive(Clone, Copy)]
pub(super) enum Lifeline {
    /// The node is a thread, and copies that of its process.
    Copied,
    /// The node is a process and holds none, so it opens a new one.
    Revived,
    /// It gets none: a standalone node ends with its server.
    Withheld,
}

/// The host's socket, while the node hands its segment out there.
pub(super) struct HostSockets {
    task: tokio::task::JoinHandle<()>,
    path: Option<PathBuf>,
}

impl HostSockets {
    /// Listens at `address`. Errors: as [`server::bind_unix`].
    pub(super) fn listen(address: &UnixAddr) -> std::io::Result<HostListener> {
        server::bind_unix(address)
    }

    /// Passes `segment` to the processes that may have it.
    pub(super) fn begin(listener: HostListener, address: &UnixAddr, segment: Arc<Segment>, lifeline: Lifeline) -> Self {
        let serving = attach::serve(listener, move |caller| {
            admit(&segment, caller)?;
            duplicate(&segment, lifeline).map_err(|error| error.to_string())
        });
        let path = match address {
            UnixAddr::Path(path) => Some(path.clone()),
            UnixAddr::Abstract(_) => None,
        };
        Self { task: tokio::spawn(serving), path }
    }
}

impl Drop for HostSockets {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(path) = &self.path {
            let _ = std::fs::remove_file(path);
        }
    }
}

fn duplicate(segment: &Segment, lifeline: Lifeline) -> std::io::Result<Descriptors> {
    let all = segment.descriptors();

    let again = |fd| rustix::io::fcntl_dupfd_cloexec(fd, 3);
    let (memory, hangup) = (again(all.memory.as_fd())?, again(all.hangup.as_fd())?);
    let alive = match lifeline {
        Lifeline::Copied => again(all.alive.as_fd())?,
        Lifeline::Revived => Descriptors::revive(hangup.as_fd())?,
        Lifeline::Withheld => again(hangup.as_fd())?,
    };
    Ok(Descriptors { memory, hangup, alive })
}

/// Admits root, its owner, this node's user, and users whose PHP processes have it anyway.
fn admit(segment: &Segment, caller: Credentials) -> Result<(), String> {
    if caller.pid == 0 {
        return Err("it is in another pid namespace, and the locks use thread ids of this one".to_string());
    }
    let me = rustix::process::geteuid().as_raw();
    let owner = segment.descriptors().owner().unwrap_or(me);
    if [0, me, owner].contains(&caller.uid) || segment.table().has_user(caller.uid) {
        return Ok(());
    }
    Err(format!(
        "user {} has no PHP process here: the segment is shared with root, user {owner} and the pools' users only",
        caller.uid
    ))
}
