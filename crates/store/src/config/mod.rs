//! Defines and validates the settings. `php::ini` reads them from php.ini.
//!
//! [`settings`] is the table of all entries, [`parse`] parses values, [`secret`] derives keys from secrets, and
//! [`address`] resolves the bind and advertise addresses.

pub mod address;
pub mod host_id;
pub mod ini_text;
pub mod measure;
pub mod parse;
pub mod secret;
mod secret_file;
pub mod settings;
pub mod units;

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::named_enum;

#[cfg(feature = "testing")]
thread_local! {
    /// What [`testing_number`] returns on this thread, by name. Simulated clusters share one environment.
    pub static TESTING_NUMBERS: std::cell::Cell<&'static [(&'static str, u64)]> = const { std::cell::Cell::new(&[]) };
}

/// Reads a number from the environment, in test builds only. Tests mostly use it to shorten long timeouts.
pub fn testing_number(name: &str) -> Option<u64> {
    #[cfg(feature = "testing")]
    if let Some((_, number)) = TESTING_NUMBERS.get().iter().find(|(known, _)| *known == name) {
        return Some(*number);
    }
    if cfg!(feature = "testing") { std::env::var(name).ok()?.parse().ok() } else { None }
}

named_enum! {
    /// Whether this node owns slots.
    pub enum Role {
        /// Owns slots.
        Member = "member",
        /// Owns nothing.
        Client = "client",
        /// Member, but client for a node that a CLI script had to start itself.
        Auto = "auto",
    }
    /// The word that users type.
    pub fn name;
}

named_enum! {
    /// Where the node runs.
    pub enum Runtime {
        /// Chosen by the SAPI.
        Auto = "auto",
        /// A background thread of the process that starts it.
        Thread = "thread",
        /// A process of its own.
        Process = "process",
    }
    /// The word that users type.
    pub fn name;
}

/// Where the node logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTarget {
    /// Descriptor 2 as it was in MINIT.
    Stderr,
    /// Appended to this file.
    File(PathBuf),
    /// The system log.
    Syslog,
}

/// The host socket, through which processes find the host's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketName {
    /// An abstract Unix socket.
    Auto,
    /// The abstract socket with this name.
    Abstract(String),
    /// A Unix socket at this path.
    Path(PathBuf),
    /// No host socket.
    Off,
}

/// The file for the host's snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotPath {
    /// A file of this server in the state directory.
    Auto,
    /// This file.
    Path(PathBuf),
    /// No snapshots.
    Off,
}

/// `host:port`, the host a name or an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// Name or address (IPv6 without brackets).
    pub host: String,
    /// UDP and TCP port; 0 while one that was left out has not got its default.
    pub port: u16,
}

impl std::fmt::Display for HostPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// `ephpm_kv.copy_all_max=auto`: there is no bound, unless another member has one.
pub const COPY_ALL_AUTO: u32 = u32::MAX;

/// All settings. Times are milliseconds unless the name says otherwise, sizes are bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// `ephpm_kv.enabled`
    pub enabled: bool,
    /// `ephpm_kv.memory`: size of the host segment.
    pub memory: u64,
    /// `ephpm_kv.bind`; `None`: no cluster.
    pub bind: Option<SocketAddr>,
    /// `ephpm_kv.advertise`; `None`: as `bind`.
    pub advertise: Option<SocketAddr>,
    /// `ephpm_kv.join`
    pub join: Vec<HostPort>,
    /// `ephpm_kv.node_id`; empty: host name and port.
    pub node_id: String,
    /// `ephpm_kv.cluster_id`
    pub cluster_id: String,
    /// `ephpm_kv.secret` or `secret_file` is set, so all traffic between hosts is encrypted.
    pub secret: bool,
    /// `ephpm_kv.insecure`: allows non-loopback addresses without a secret.
    pub insecure: bool,
    /// `ephpm_kv.role`
    pub role: Role,
    /// `ephpm_kv.runtime`
    pub runtime: Runtime,
    /// `ephpm_kv.timeout_ms`: deadline of one remote operation.
    pub timeout_ms: u64,
    /// The timeout grows with the measured delays up to this. It equals `timeout_ms` if that is set.
    pub timeout_max_ms: u64,
    /// `ephpm_kv.conditional_timeout_ms`: deadline of a `setnx`, `cas` or `append`, if `timeout_ms` is not longer.
    pub conditional_timeout_ms: u64,
    /// `ephpm_kv.gossip_interval_ms`
    pub gossip_interval_ms: u64,
    /// `ephpm_kv.replicate_ms`: time between two batches to a peer.
    pub replicate_ms: u64,
    /// `ephpm_kv.replicas`: copies of large values.
    pub replicas: u32,
    /// `ephpm_kv.copy_all_max`: up to this many members, every host holds every small entry. See [`COPY_ALL_AUTO`].
    pub copy_all_max: u32,
    /// `ephpm_kv.zone`; empty if it is not set.
    pub zone: String,
    /// `ephpm_kv.small_value_max`
    pub small_value_max: u32,
    /// `ephpm_kv.value_max`
    pub value_max: u32,
    /// `ephpm_kv.sweep_interval`, in seconds.
    pub sweep_interval_s: u64,
    /// `ephpm_kv.socket`
    pub socket: SocketName,
    /// `ephpm_kv.snapshot`
    pub snapshot: SnapshotPath,
    /// `ephpm_kv.snapshot_interval`, in seconds; 0: only at a stop.
    pub snapshot_interval_s: u64,
    /// `ephpm_kv.leave_timeout_ms`
    pub leave_timeout_ms: u64,
    /// `ephpm_kv.join_wait_ms`: how long after the start of its first node a host's calls wait for the cluster.
    pub join_wait_ms: u64,
    /// `ephpm_kv.two_host_failover`
    pub two_host_failover: bool,
    /// `ephpm_kv.failover_after`, in seconds; 0: never.
    pub failover_after_s: u64,
    /// `ephpm_kv.namespace`
    pub namespace: String,
    /// `ephpm_kv.session_lock_ttl`, in seconds; 0: sessions are not locked.
    pub session_lock_ttl_s: u64,
    /// `ephpm_kv.session_lock_wait`, in seconds.
    pub session_lock_wait_s: u64,
    /// `ephpm_kv.session_read_renews`
    pub session_read_renews: bool,
    /// `ephpm_kv.log`
    pub log: LogTarget,
    /// `ephpm_kv.log_level`
    pub log_level: tracing::Level,
    /// Why the configured cluster must not start, for the operator. If set, the host counts alone and every answer is
    /// degraded, regardless of `bind`, unless another process of the host runs a node.
    pub refusal: Option<String>,
    /// Choices that were made for the operator. The node logs them at its start.
    pub notices: Vec<String>,
}

impl Config {
    /// `ephpm_kv.node_id`, or host name and port.
    pub fn host_id(&self) -> String {
        if !self.node_id.is_empty() {
            return self.node_id.clone();
        }
        host_id::of(rustix::system::uname().nodename().to_bytes(), self.bind.map_or(0, |bind| bind.port()))
    }

    /// Whether a cluster is configured, even if it must not start.
    pub fn wants_cluster(&self) -> bool {
        self.bind.is_some() || self.refusal.is_some()
    }

    /// Whether a cluster is configured and may start.
    pub fn starts_cluster(&self) -> bool {
        self.bind.is_some() && self.refusal.is_none()
    }

    /// The `ephpm_kv.copy_all_max` on which hosts must agree. `auto` agrees with 16, the default of earlier releases.
    pub fn agreed_copy_all_max(&self) -> u32 {
        if self.copy_all_max == COPY_ALL_AUTO { 16 } else { self.copy_all_max }
    }
}

impl Default for Config {
    /// The settings of an empty php.ini: no cluster, 64 MiB.
    fn default() -> Self {
        Self {
            enabled: true,
            memory: 64 << 20,
            bind: None,
            advertise: None,
            join: Vec::new(),
            node_id: String::new(),
            cluster_id: "ephpm".into(),
            secret: false,
            insecure: false,
            role: Role::Auto,
            runtime: Runtime::Auto,
            timeout_ms: 50,
            timeout_max_ms: 1000,
            conditional_timeout_ms: 1000,
            gossip_interval_ms: 100,
            replicate_ms: 10,
            replicas: 2,
            copy_all_max: COPY_ALL_AUTO,
            zone: String::new(),
            small_value_max: 512,
            value_max: 1 << 20,
            sweep_interval_s: 10,
            socket: SocketName::Auto,
            snapshot: SnapshotPath::Auto,
            snapshot_interval_s: 60,
            leave_timeout_ms: 2000,
            join_wait_ms: 2000,
            two_host_failover: false,
            failover_after_s: 0,
            namespace: String::new(),
            session_lock_ttl_s: 30,
            session_lock_wait_s: 10,
            session_read_renews: true,
            log: LogTarget::Stderr,
            log_level: tracing::Level::WARN,
            refusal: None,
            notices: Vec::new(),
        }
    }
}
