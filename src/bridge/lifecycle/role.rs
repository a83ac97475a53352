//! Decides whether a script that listens is its host's server, and so a member of the cluster.
//!
//! The socket alone does not tell: a queue worker has one for its health check. If such workers voted, their end would
//! take the quorum from the web hosts.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kv_store::config::address::{System, is_seed};
use kv_store::config::{Config, SnapshotPath};
use kv_store::segment::annex::Annex;
use kv_store::snapshot::{self, NOTICE, ask_disk};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::identity::server_name;
use super::listeners;
use super::sapi::Sapi;

/// Whether the running script has made a server of Swoole or Workerman.
pub static HAS_SERVER_OBJECT: OnceLock<fn() -> bool> = OnceLock::new();

/// The file name of the running script, with its first argument unless that is an option.
pub static SCRIPT_NAME: OnceLock<fn() -> Vec<u8>> = OnceLock::new();

/// The pause after the first check, in milliseconds. DNS may get this host later, but a lookup blocks the script. So
/// each pause is twice as long as the last.
const FIRST_PAUSE_MS: u64 = 500;

static CHECKS: AtomicU32 = AtomicU32::new(0);
static NEXT_CHECK_MS: AtomicU64 = AtomicU64::new(0);

/// Whether this script listens, and a check is due. `now_ms`: the coarse monotonic time.
pub(super) fn is_candidate(annex: &Annex, now_ms: u64) -> bool {
    (now_ms >= NEXT_CHECK_MS.load(Ordering::Relaxed) || has_twin(annex)) && listeners::first().is_some()
}

/// A hash of the script's name and of its port; 0: it has no port.
pub(super) fn program() -> u64 {
    let address = listeners::first().and_then(|socket| rustix::net::getsockname(socket).ok());
    let port = address.and_then(|it| SocketAddr::try_from(it).ok()).map(|it| it.port());
    port.zip(SCRIPT_NAME.get()).map_or(0, |(port, name)| xxh3_64_with_seed(&name(), port.into()))
}

/// Whether a member runs the same program.
fn has_twin(annex: &Annex) -> bool {
    let twin = annex.program_of_member.load(Ordering::Relaxed);
    twin != 0 && twin == program()
}

/// Whether a candidate is a server. `as_server` is what it would become.
pub(super) fn is_server(config: &Config, as_server: &Sapi, annex: &Annex, now_ms: u64) -> bool {
    annex.program.store(program(), Ordering::Relaxed);
    let why = if HAS_SERVER_OBJECT.get().is_some_and(|has_one| has_one()) {
        return true;
    } else if has_master(config) {
        annex.program.store(0, Ordering::Relaxed);
        "this host's snapshot belongs to another server"
    } else if has_twin(annex) || has_snapshot(config, as_server) || is_seed(config, &System) {
        return true;
    } else {
        "ephpm_kv.join does not name this host, and no member runs this program"
    };
    let checks = CHECKS.fetch_add(1, Ordering::Relaxed);
    NEXT_CHECK_MS.store(now_ms + (FIRST_PAUSE_MS << checks.min(32)), Ordering::Relaxed);
    // Not at the first check: a worker may fork a process for each job.
    if checks == 1 {
        tracing::info!(target: NOTICE, "this script listens, but stays a client: {why}; a server can set ephpm_kv.role=member");
    }
    false
}

fn has_master(config: &Config) -> bool {
    // Only the master's user can look into its directory.
    let may_exist = |path: PathBuf| ask_disk(&path, |path| path.try_exists()).unwrap_or(true);
    match snapshot::follow_link(link_name(config)) {
        Ok(path) => path.is_some_and(may_exist),
        Err(error) => error.kind() == io::ErrorKind::TimedOut,
    }
}

/// Names the link to the snapshot of a master in a cluster.
pub(super) fn link_name(config: &Config) -> u64 {
    xxh3_64(format!("{} {:?}", config.cluster_id, config.advertise).as_bytes())
}

/// A former member stays one: the other hosts may wait for its vote and its keys.
fn has_snapshot(config: &Config, as_server: &Sapi) -> bool {
    let found = match &config.snapshot {
        SnapshotPath::Auto => snapshot::has_default_file(&server_name(config, as_server)),
        SnapshotPath::Path(path) => ask_disk(path, |path| Ok(path.exists())),
        SnapshotPath::Off => Ok(false),
    };
    // If the disk hangs, the next check asks again.
    found.unwrap_or(false)
}
