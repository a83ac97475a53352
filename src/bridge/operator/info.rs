//! The data of `ephpm_kv_info()`, `ephpm_kv_owner()`, `ephpm_kv_metrics()` and phpinfo.

use std::sync::atomic::Ordering;

use kv_store::kind::Kind;
use kv_store::metrics::KindUsage;
use kv_store::record::Key;
use kv_store::segment::hits::Counts;
use kv_store::segment::table::{NodeState, Owner, Presence};
use kv_store::store::Stats;

use crate::bridge::calls::thread_stats;
use crate::bridge::host::Host;
use crate::bridge::lifecycle::launcher::NodeLauncher;

/// A member, as this host's table has it.
pub struct MemberInfo {
    /// Its node id.
    pub node_id: String,
    /// The address peers dial.
    pub address: String,
    /// In the view.
    pub live: bool,
    /// It is gone, and has handed its slots over.
    pub left: bool,
    /// Slots it owns, as this host knows it.
    pub owner_slots: u32,
    /// Owns nothing by its role.
    pub client: bool,
}

/// The state of this host.
#[derive(Default)]
pub struct Info {
    /// `disabled`, `alone`, `joining`, `ready` or `leaving`.
    pub state: &'static str,
    /// Why; empty when there is nothing to say.
    pub reason: String,
    /// This host's node id.
    pub node_id: String,
    /// This host's `ephpm_kv.zone`.
    pub zone: String,
    /// Process that runs the node; 0: none.
    pub node_pid: u32,
    /// The members, this one included.
    pub members: Vec<MemberInfo>,
    /// Whether a cluster is configured.
    pub clustered: bool,
    /// The identity of the cluster, hexadecimal; empty: this host has been in none.
    pub cluster: String,
    /// Number of the view.
    pub epoch: u64,
    /// How full the store is.
    pub stats: Stats,
    /// By [`Kind::SHOWN`].
    pub memory: [KindUsage; Kind::SHOWN.len()],
    /// The segment's id, hexadecimal.
    pub origin: String,
    /// The path of the snapshot file; empty: this host writes none.
    pub snapshot: String,
    /// When that file was last current, in seconds since 1970; 0: never.
    pub snapshot_time: u64,
    /// Why the last snapshot failed; empty after a success.
    pub snapshot_error: String,
    /// Hits and misses since the segment was made.
    pub hits: Counts,
}

impl Host {
    /// Adds this thread's counts to the segment.
    #[cold]
    pub fn flush_counts(&self) {
        match self.current() {
            Ok(access) => thread_stats::flush(&access.segment),
            Err(_) => thread_stats::discard(),
        }
    }

    /// See [`kv_node::inspect::report_memory`].
    pub fn report_memory(&self, warn: fn(std::fmt::Arguments<'_>)) {
        self.current().into_iter().for_each(|access| kv_node::inspect::report_memory(&access.store, warn));
    }

    /// Node id of the key's owner; empty while there is none.
    pub fn owner(&self, key: Key<'_>) -> String {
        let Ok(access) = self.current() else { return String::new() };
        if !access.clustered {
            return self.node_id();
        }
        let table = access.segment.table();
        if let Owner::Member(index) = table.owner(key.slot()) {
            table.member(index).node_id.get()
        } else {
            String::new()
        }
    }

    pub(crate) fn node_id(&self) -> String {
        let Ok(access) = self.current() else { return String::new() };
        let table = access.segment.table();
        if let Some(index) = table.self_index() {
            return table.member(index).node_id.get();
        }
        match &access.launcher {
            Some(launcher) => launcher.node_id(),
            None => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        }
    }

    /// A script asks for the host's state: as good a first use as any.
    pub fn touch(&self) {
        if let Ok(access) = self.current() {
            self.settle(if access.must_follow() { self.follow(access) } else { access }).holds_lease();
        }
    }

    /// The state of this host.
    pub fn info(&self) -> Info {
        let access = match self.current() {
            Ok(access) => access,
            Err(reason) => return Info { state: "disabled", reason: reason.to_string(), ..Info::default() },
        };
        thread_stats::flush(&access.segment);
        let table = access.segment.table();
        let snapshot = &access.segment.annex().snapshot;
        let members = table
            .members
            .iter()
            .zip(table.slot_counts())
            .filter(|(cell, _)| !cell.is(Presence::Free))
            .map(|(cell, owner_slots)| MemberInfo {
                node_id: cell.node_id.get(),
                address: cell.address.get(),
                live: cell.is_present(),
                left: cell.is(Presence::Left),
                owner_slots,
                client: cell.is_client(),
            })
            .collect();
        // A deployment waits for `ready` after a reload. The old node may not have noticed the reload yet.
        let is_replaced = access.launcher.as_ref().is_some_and(NodeLauncher::replaces_node);
        let state = match table.state() {
            NodeState::Ready if is_replaced => NodeState::Leaving,
            state => state,
        };
        let identity = access.segment.annex().lineage.get().identity;
        let has_cluster = access.clustered && (identity.is_agreed() || identity.0 != 0 && state == NodeState::Ready);
        Info {
            state: state.name(),
            reason: table.current_reason(access.store.now_ms()),
            node_id: self.node_id(),
            zone: access.zone(),
            node_pid: table.node_pid.load(Ordering::Acquire),
            members,
            clustered: access.clustered,
            cluster: if has_cluster { identity.to_string() } else { String::new() },
            epoch: table.epoch.load(Ordering::Acquire),
            stats: access.store.stats(),
            memory: access.store.usage_by_kind(),
            origin: format!("{:016x}", access.segment.origin()),
            snapshot: snapshot.path.get(),
            snapshot_time: snapshot.current_at_ms.load(Ordering::Relaxed) / 1_000,
            snapshot_error: snapshot.error.get(),
            hits: access.segment.appendix().hits.totals(),
        }
    }

    /// Prometheus text of this host.
    pub fn metrics(&self) -> String {
        let Ok(access) = self.current() else { return String::new() };
        thread_stats::flush(&access.segment);
        let timeout_ms = if access.clustered { access.waits().timeout().as_millis() as u64 } else { 0 };
        access.store.render_metrics(access.clustered, timeout_ms)
    }
}
