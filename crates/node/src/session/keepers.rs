//! Tells a session that does not exist from one that this host cannot reach.
//!
//! Above `ephpm_kv.copy_all_max` members, web3 has not even a placeholder of a session that web1 and web2 keep. If both
//! are silent, it would open that session empty, and accept writes that yield when they return.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::placement::Order;
use kv_store::record::Key;
use kv_store::segment::position::WakeState;
use kv_store::zone::Zone;

use super::SessionHost;

/// Whether only the owner and the replicas would know of `key`, one of them is silent, and none can answer for it.
pub(super) fn are_out_of_reach(host: &impl SessionHost, key: Key<'_>) -> bool {
    let store = host.store();
    let keepers = indices(host, key);
    if keepers.is_empty() || store.table().is_complete() {
        return false;
    }
    // After a start of all hosts, none gives a session away before the verdict on its snapshot.
    if store.annex().position.wake() == WakeState::Waiting {
        return true;
    }
    // A silent replica gets only pings, so its circuit breaker opens later than that of the owner.
    let answers = |index: &u16| store.table().member(*index).answers();
    let has_joined = |index: &u16| store.annex().is_joining[usize::from(*index)].load(Relaxed) == 0;
    !keepers.iter().all(answers) && !keepers.iter().filter(|it| answers(it)).any(has_joined)
}

/// Whether a lock on `key` needs the owner and all replicas, and one of them answers no pings.
pub(super) fn is_any_silent(host: &impl SessionHost, key: Key<'_>) -> bool {
    let delays = &host.store().annex().delays;
    indices(host, key).into_iter().any(|index| delays.is_silent(index))
}

/// The owner and the replicas of `key`, as indices of the member table. Empty: all members keep the key.
fn indices(host: &impl SessionHost, key: Key<'_>) -> Vec<u16> {
    let table = host.store().table();
    let holds_lease = host.store().holds_lease();
    // Without a quorum, the hosts that have dropped out of the view still keep their slots.
    let is_member = |index: &u16| {
        let cell = table.member(*index);
        !cell.is_client() && if holds_lease { cell.is_present() } else { cell.may_be_running() }
    };
    let members: Vec<u16> = (0..table.members.len() as u16).filter(is_member).collect();
    let annex = host.store().annex();
    if members.len() <= annex.copy_all_max.load(Relaxed).max(host.config().agreed_copy_all_max()) as usize {
        return Vec::new();
    }
    let zone_of = |index: u16| Zone(annex.zones[usize::from(index)].load(Relaxed));
    let order = Order::with_zones(members.iter().map(|index| (table.member(*index).node_id.get(), zone_of(*index))));
    let keepers = order.first(key.slot(), 1 + host.config().replicas as usize);
    keepers.into_iter().filter_map(|node_id| table.index_of(node_id)).collect()
}
