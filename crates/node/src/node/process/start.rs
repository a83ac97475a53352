//! Starts a node on a thread or in a process, and cleans up when it has ended.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kv_store::config::Config;
use kv_store::metrics::Lost;
use kv_store::reason::Reason;
use kv_store::segment::Segment;
use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::descriptors::Descriptors;
use kv_store::segment::mutex::Guard;
use kv_store::segment::stdio;
use kv_store::segment::table::{NodeState, Owner, SLOTS};
use kv_store::snapshot::WRITE_TIMEOUT;
use kv_store::store::Store;
use tokio::sync::oneshot;

use super::arguments::{NodeRole, RunsAs, Start};
use super::shutdown::{Shutdown, until};
use super::snapshots::{Requests, Writer};
use super::{cluster, failure, scheduler, standalone};
use crate::inspect::report_memory;

/// How long another process may hold the node mutex that runs no node, in milliseconds.
const NODE_MUTEX_TIMEOUT_MS: u64 = 10;

/// Time between two checks of whether the segment is damaged.
const DAMAGE_LOOK_EVERY: Duration = Duration::from_millis(200);

/// Time between two checks of whether a full memory has cost something.
const MEMORY_LOOK_EVERY: Duration = Duration::from_secs(5);

/// The time that calls in progress get before the last snapshot of a closing segment.
pub const LAST_CALLS: Duration = Duration::from_millis(20);

/// Runs the node on this thread until it is stopped. Returns at once when another process of the segment has one.
///
/// The thread must be the node's alone. In a PHP process it must have all signals blocked, and gets a descriptor table
/// of its own, so that PHP's children inherit none of the node's descriptors, and the node holds none of PHP's.
pub fn run(start: Start) {
    let segment = start.segment.clone();
    let Some(node_mutex) = take_node_mutex(&segment, &start) else { return };
    if let RunsAs::Thread { wake_fd, .. } = start.runs_as {
        let Descriptors { memory, hangup, alive } = segment.descriptors();
        let mut keep = start.files();
        // The message of a panic goes to the standard error.
        keep.extend([libc::STDERR_FILENO, wake_fd, memory.as_raw_fd(), hangup.as_raw_fd(), alive.as_raw_fd()]);
        // If an old kernel refuses, the node works, but PHP's children keep its descriptors open.
        // SAFETY: the flag gives this thread a copy of the table, and the node uses only `keep`.
        unsafe { stdio::close_all_but(&keep, libc::CLOSE_RANGE_UNSHARE) };
    }
    let _stdio = stdio::reserve();
    let table = segment.table();
    let annex = segment.annex();
    forget_predecessor(&segment);
    let in_cluster = start.config.starts_cluster();
    publish_first_state(&segment, &start.config, in_cluster.then_some("starting"));
    // Calls that wait for this node must not find the state of its predecessor.
    if start.node_role != NodeRole::Script {
        annex.started_for_hash.store(segment.wanted_hash(), Ordering::Release);
    }
    annex.script_node.set(start.node_role == NodeRole::Script);
    annex.zone.set(&start.config.zone);
    // Every node that ends by itself clears this number, also after a panic.
    let killed = table.node_pid.swap(std::process::id(), Ordering::AcqRel);
    let guard = start.log.install();
    if killed != 0 {
        tracing::warn!(pid = killed, "the previous node was killed or has crashed: starting another");
    }
    let writer = start.snapshots.clone().map(|snapshots| Writer::start(snapshots, start.log.clone()));
    // The writer of snapshots keeps the priority of the workers.
    if in_cluster {
        scheduler::run_first();
    }
    let mut panic = failure::next_panic();
    let saves = writer.as_ref().map(Writer::requests);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_runtime(start, saves, &mut panic)));
    let reason = match ended {
        Ok(Ok(reason)) => reason,
        Ok(Err(error)) => format!("ephpm_kv node: {error}"),
        Err(_) => panic.try_recv().unwrap_or_else(|_| "the node panicked".to_string()),
    };
    let reason = if segment.is_damaged() { segment.damage() } else { reason };
    if !reason.is_empty() {
        tracing::error!(reason = %reason, "node ended");
    }

    table.revoke_lease();
    table.members_live.store(0, Ordering::Release);
    if in_cluster || !reason.is_empty() {
        table.set_state(NodeState::Alone, &reason);
    }
    if let Some(writer) = writer {
        if annex.usage() == Usage::Closing {
            std::thread::sleep(LAST_CALLS);
        }
        writer.finish();
    }
    drop(guard);
    table.node_pid.store(0, Ordering::Release);
    // The kernel releases the mutex when this thread ends. Unlocking would follow pointers in it, which every process
    // can overwrite.
    std::mem::forget(node_mutex);
}

/// Publishes the state of a host that is in no cluster yet. `joining` is the reason if it is going to join one.
pub fn publish_first_state(segment: &Segment, config: &Config, joining: Option<&str>) {
    let refusal = config.refusal.as_deref();
    segment.annex().host_reason.set(refusal.and(Some(Reason::Settings)));
    match joining {
        Some(reason) => segment.table().set_state(NodeState::Joining, reason),
        None => segment.table().set_state(NodeState::Alone, refusal.unwrap_or("no cluster is configured")),
    }
}

/// `None`: another node runs. After a reload with changes, a node process waits for its predecessor to exit.
fn take_node_mutex<'a>(segment: &'a Segment, start: &Start) -> Option<Guard<'a>> {
    let deadline = Instant::now() + Duration::from_millis(start.config.leave_timeout_ms) + WRITE_TIMEOUT;
    let may_wait = matches!(start.runs_as, RunsAs::Process { .. }) && start.node_role != NodeRole::Script;
    loop {
        // Other processes hold it only for a moment, to probe it.
        if let Ok((node_mutex, _recovered)) = segment.node_mutex().lock_timeout(NODE_MUTEX_TIMEOUT_MS) {
            return Some(node_mutex).filter(|_| segment.annex().usage() != Usage::Closing);
        }
        if !may_wait || !segment.awaits_node(start.config_hash) || segment.is_damaged() || Instant::now() >= deadline {
            return None;
        }
    }
}

/// Clears the state that a previous node left in the table.
pub fn forget_predecessor(segment: &Segment) {
    let table = segment.table();
    let annex = segment.annex();
    // This node must claim the previous node's slots again.
    for slot in 0..SLOTS as u16 {
        table.set_owner(slot, Owner::Nobody, table.term(slot));
    }
    annex.allowances.clear();
    annex.witness.set(None);
    segment.batch_all_writes();
    table.revoke_lease();
    table.set_complete(false, table.copies_dropped());
    annex.snapshot.writing.set(false);
    annex.is_handing_over.set(false);
    annex.is_idle.store(0, Ordering::Release);
    // A node that was killed took the answers to these with it.
    let unresolved = table.unresolved.swap(0, Ordering::Relaxed);
    segment.metrics().lose(Lost::Unresolved, unresolved);
}

/// PHP logs a full memory at the end of a request. On the command line, one request may last for weeks.
async fn log_full_memory(store: Store) {
    loop {
        tokio::time::sleep(MEMORY_LOOK_EVERY).await;
        report_memory(&store, |text| tracing::error!("{text}"));
    }
}

/// Returns the description of a task's panic, which is empty after an orderly end. Error: there is no runtime.
fn run_runtime(start: Start, saves: Option<Requests>, panic: &mut oneshot::Receiver<String>) -> io::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .max_blocking_threads(2)
        .thread_keep_alive(Duration::from_secs(5))
        .build()?;
    if start.segment.annex().maker() != Maker::Master
        && let Ok(store) = start.open_store()
    {
        runtime.spawn(log_full_memory(store));
    }
    let reason = runtime.block_on(async {
        tokio::select! {
            biased;
            Ok(reason) = panic => reason,
            () = live(start, saves) => String::new(),
        }
    });
    // A name that is being looked up must not hold the end of PHP up.
    runtime.shutdown_timeout(Duration::from_millis(10));
    Ok(reason)
}

/// Returns when the node has stopped.
async fn live(start: Start, saves: Option<Requests>) {
    match Shutdown::new(&start) {
        Err(error) => tracing::error!(%error, "cannot set up shutdown notifications"),
        Ok(shutdown) if !start.config.starts_cluster() => standalone::live(&start, shutdown, saves).await,
        Ok(shutdown) => tokio::select! {
            () = cluster::live(&start, shutdown, saves) => {}
            () = until(DAMAGE_LOOK_EVERY, || start.segment.is_damaged()) => {}
        },
    }
}
