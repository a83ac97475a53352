//! The node of a host without a cluster. It hands the segment to other processes, and lives so that snapshots are written.

use std::io::ErrorKind;
use std::time::Duration;

use kv_store::outcomes::CallOutcome;
use kv_store::record::{Limited, Term};
use kv_store::segment::annex::{Maker, Usage};
use kv_store::store::{Store, WriteRole};

use super::arguments::Start;
use super::host_socket::HostSockets;
use super::shutdown::{Shutdown, until};
use super::snapshots::Requests;
use crate::task;

/// Time between two checks of a script's node whether a server waits for the snapshot file.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Sleeps until the host stops.
pub async fn live(start: &Start, mut shutdown: Shutdown<'_>, saves: Option<Requests>) {
    let mut host_sockets = HostSockets::default();
    let annex = start.segment.annex();
    // The host may have been in a cluster before a reload, and its node may have been killed.
    if let Ok(store) = start.open_store() {
        store.empty_buffer();
        task::spawn(charge_killed_in_own_store(store));
    }
    for address in &start.sockets {
        match host_sockets.listen(start, address).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                if start.yields && !host_sockets.is_listening() {
                    return;
                }
                tracing::info!(%address, "another server has this host socket: scripts that use it count there");
            }
            Err(error) => {
                tracing::error!(%address, %error, "cannot listen on the host socket (ephpm_kv.socket): other processes cannot attach");
                break;
            }
        }
    }
    annex.end_join_wait();
    shutdown.stay(&host_sockets, move || Box::pin(secure(saves.clone())));
    // A server wants its snapshot file back from a script's node.
    let borrowed = start.snapshots.as_ref().filter(|_| annex.maker() == Maker::Script);
    let is_wanted = || borrowed.is_some_and(|snapshots| snapshots.file.is_wanted());
    tokio::select! {
        _ = shutdown.take_jobs(drop) => {}
        () = until(LOOK_EVERY, is_wanted), if borrowed.is_some() => annex.advance_to(Usage::Closing),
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
