//! What a PHP process gives to a node: at its start, and later as jobs.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use kv_net::dataplane::UnixAddr;
use kv_net::wire::message::Call;
use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::error::SetupError;
use kv_store::record::RequestId;
use kv_store::segment::Segment;
use kv_store::snapshot::Snapshots;
use kv_store::store::{Store, StoreOptions};

use super::log::LogSink;
use crate::router::Done;

/// A request from a PHP thread of the node's own process.
pub enum Job {
    /// Decide this call by the deadline.
    Call {
        /// The caller's name for it.
        ticket: RequestId,
        /// The call.
        call: Call,
        /// When the caller stops waiting.
        deadline: Instant,
        /// The timeout from which that follows. The deadline moves if the timeout has grown since.
        timeout: Duration,
        /// Receives the reply.
        done: Done,
    },
    /// End every incarnation of a namespace, at every owner.
    Flush {
        /// The namespace.
        namespace: Vec<u8>,
        /// When the caller stops waiting.
        deadline: Instant,
        /// Receives whether every owner did.
        done: Box<dyn FnOnce(bool) + Send>,
    },
    /// Leave gracefully within this time, and exit.
    Stop {
        /// For leaving.
        timeout: Duration,
    },
}

/// Where the node runs, and how its own process's PHP threads (if it has any) reach it.
pub enum RunsAs {
    /// A thread of a PHP process.
    Thread {
        /// Jobs of this process.
        jobs: Receiver<Job>,
        /// Signals new `jobs`: an eventfd that this process shares with the node's thread.
        wake_fd: RawFd,
    },
    /// A process of its own, which ends when no PHP process of the segment is left.
    Process {
        /// The process on the command line whose standard error may be the log. The node closes that when it has ended.
        log_owner: Option<u32>,
    },
}

/// The role of the node on its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// The host's node: on the host's port, and the one to attach to.
    Host,
    /// The host's node serves another segment: this one is a client on a port that the system gives, until that one
    /// has gone.
    Guest,
    /// The node of a CLI script: always a client, on a port that the system picks.
    Script,
}

/// The arguments of a node.
pub struct Start {
    /// The settings.
    pub config: Config,
    /// Its role on the host.
    pub node_role: NodeRole,
    /// Its node id, unless it is the host's node.
    pub guest_id: String,
    /// The host segment; its claim is taken by the node's thread.
    pub segment: Arc<Segment>,
    /// Where it runs.
    pub runs_as: RunsAs,
    /// Hash of its settings and of the module's file.
    pub config_hash: u64,
    /// Where to log.
    pub log: LogSink,
    /// The snapshots that it writes.
    pub snapshots: Option<Snapshots>,
    /// Where it hands its segment out. In a cluster that is at most one socket.
    pub sockets: Vec<UnixAddr>,
    /// The node exits if another node has the first of `sockets`, so that the processes attach there.
    pub yields: bool,
    /// How long a node process waits for the next PHP process when the last one has ended.
    pub idle_timeout: Duration,
}

impl Start {
    /// The store in the node's segment. Errors: those of [`Store::try_open`].
    pub(super) fn open_store(&self) -> Result<Store, SetupError> {
        open_store(&self.segment, self.config.starts_cluster(), &self.config)
    }

    /// The descriptors of the log and of the snapshot's directory.
    pub fn files(&self) -> Vec<RawFd> {
        self.snapshots.iter().map(|it| it.file.descriptor()).chain([self.log.descriptor()]).collect()
    }
}

/// The store in `segment`. Errors: those of [`Store::try_open`].
pub fn open_store(segment: &Arc<Segment>, clustered: bool, config: &Config) -> Result<Store, SetupError> {
    Store::try_open(segment.clone(), Clock::System, StoreOptions { clustered, value_max: config.value_max })
}
