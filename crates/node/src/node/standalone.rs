//! The node of a server without a cluster. It hands the segment to scripts, and lives so that snapshots are written.

use kv_store::clock::Clock;
use kv_store::store::{Store, StoreOptions};

use super::Start;
use super::host_socket::{HostSockets, Lifeline};
use super::shutdown::Shutdown;

/// Sleeps until the server stops.
pub(super) async fn live(start: Start) {
    let Start { config, segment, runs_as, config_hash, local_sockets, .. } = start;
    let mut shutdown = match Shutdown::new(runs_as, &segment, &config, config_hash) {
        Ok(shutdown) => shutdown,
        Err(error) => return tracing::error!(%error, "cannot set up shutdown notifications"),
    };
    // The host may have been in a cluster before a reload, and its node may have been killed.
    let options = StoreOptions { clustered: false, value_max: config.value_max };
    if let Ok(store) = Store::try_open(segment.clone(), Clock::System, options) {
        store.empty_buffer();
    }
    let mut sockets = Vec::new();
    for address in local_sockets {
        match HostSockets::listen(&address) {
            Ok(listener) => sockets.push(HostSockets::begin(listener, &address, segment.clone(), Lifeline::Withheld)),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                tracing::info!(%address, "another server has this host socket: scripts that use it count there");
            }
            Err(error) => {
                tracing::error!(%address, %error, "cannot listen on the host socket (ephpm_kv.socket): other processes cannot attach");
                break;
            }
        }
    }
    shutdown.take_jobs(&mut drop).await;
}
