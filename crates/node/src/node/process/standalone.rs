//! The node of a host without a cluster. It hands the segment to other processes, and lives so that snapshots are written.

use std::io::ErrorKind;
use std::time::Duration;

use kv_store::clock::Clock;
use kv_store::outcomes::CallOutcome;
use kv_store::record::{Limited, Term};
use kv_store::segment::annex::{Maker, Usage};
use kv_store::snapshot::Snapshots;
use kv_store::store::{Store, StoreOptions, WriteRole};

use super::arguments::Start;
use super::host_socket::HostSockets;
use super::idle::Idle;
use super::shutdown::Shutdown;
use super::snapshots::Requests;
use crate::task;

/// Time between two checks of a script's node whether a server waits for the snapshot file.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Sleeps until the host stops.
pub async fn live(start: Start, saves: Option<Requests>) {
    let mut host_sockets = HostSockets::new(&start);
    let Start { config, segment, runs_as, config_hash, sockets, yields, idle_timeout, snapshots, log, .. } = start;
    let mut shutdown = match Shutdown::new(runs_as, &segment, &config, config_hash, log) {
        Ok(shutdown) => shutdown,
        Err(error) => return tracing::error!(%error, "cannot set up shutdown notifications"),
    };
    // The host may have been in a cluster before a reload, and its node may have been killed.
    let options = StoreOptions { clustered: false, value_max: config.value_max };
    if let Ok(store) = Store::try_open(segment.clone(), Clock::System, options) {
        store.empty_buffer();
        task::spawn(charge_killed_in_own_store(store));
    }
    for address in &sockets {
        match host_sockets.listen(address).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::AddrInUse && yields && !host_sockets.is_listening() => return,
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                tracing::info!(%address, "another server has this host socket: scripts that use it count there");
            }
            Err(error) => {
                tracing::error!(%address, %error, "cannot listen on the host socket (ephpm_kv.socket): other processes cannot attach");
                break;
            }
        }
    }
    segment.annex().end_join_wait();
    if host_sockets.is_listening() {
        let secure = Box::new(move || Box::pin(secure(saves.clone())) as _);
        shutdown.stay(Idle { timeout: idle_timeout, attached: host_sockets.attached.clone(), secure });
    }
    let borrowed = snapshots.filter(|_| segment.annex().maker() == Maker::Script);
    let no_jobs = &mut drop;
    tokio::select! {
        _ = shutdown.take_jobs(no_jobs) => {}
        () = server_wants(borrowed) => segment.annex().advance_to(Usage::Closing),
    }
}

/// Charges the time of the requests whose workers were killed, once a second. The next request may come much later.
async fn charge_killed_in_own_store(store: Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for Limited { key, rule, hit } in store.segment().appendix().running.take_killed(None, store.now_ms()) {
            if store.limit(key.as_key(), &rule, hit, WriteRole::Owner { term: Term::NONE }).is_err() {
                store.annex().count(CallOutcome::TimeUncharged);
            }
        }
    }
}

async fn secure(saves: Option<Requests>) -> bool {
    Requests::save(saves).await;
    true
}

/// Waits until a server wants its snapshot file back from a script's node. Never ends for other nodes.
async fn server_wants(borrowed: Option<Snapshots>) {
    let Some(snapshots) = borrowed else { return std::future::pending().await };
    while !snapshots.file.is_wanted() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
