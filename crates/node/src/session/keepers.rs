//! Tells a session that does not exist from one that this host cannot reach.
//!
//! Above `ephpm_kv.copy_all_max` members, web3 has not even a placeholder of a session that web1 and web2 keep. If both
//! are silent, it would open that session empty, and accept writes that yield when they return.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::placement;
use kv_store::record::Key;
use kv_store::segment::table::MemberCell;

use super::SessionHost;

/// Whether only the owner and the replicas would know of `key`, and none of them answers.
pub(super) fn are_out_of_reach(host: &impl SessionHost, key: Key<'_>) -> bool {
    !host.store().segment().table().is_complete()
        && answers_of(host, key).is_some_and(|answers| !answers.contains(&true))
}

/// Whether a lock on `key` needs the owner and all replicas, and one of them does not answer.
pub(super) fn is_any_silent(host: &impl SessionHost, key: Key<'_>) -> bool {
    answers_of(host, key).is_some_and(|answers| answers.contains(&false))
}

/// For the owner and each replica of `key`, whether it answers. `None`: all members keep the key.
fn answers_of(host: &impl SessionHost, key: Key<'_>) -> Option<Vec<bool>> {
    let table = host.store().segment().table();
    let holds_lease = table.holds_lease(host.now_ms());
    // Without a quorum, the hosts that have dropped out of the view still keep their slots.
    let counts = |cell: &&MemberCell| if holds_lease { cell.is_present() } else { cell.may_be_running() };
    let is_member = |cell: &&MemberCell| cell.client.load(Relaxed) == 0;
    let members: Vec<&MemberCell> = table.members.iter().filter(counts).filter(is_member).collect();
    if members.len() <= host.config().copy_all_max as usize {
        return None;
    }
    let node_ids: Vec<String> = members.iter().map(|cell| cell.node_id.get()).collect();
    let node_ids: Vec<&str> = node_ids.iter().map(String::as_str).collect();
    let order = placement::order(placement::slot(key.name), &node_ids);
    let keepers = order.into_iter().take(1 + host.config().replicas as usize);
    // A silent replica gets only pings, so its circuit breaker opens later than that of the owner.
    let answers = |cell: &MemberCell| cell.takes_calls() && cell.timeouts_in_a_row.load(Relaxed) == 0;
    Some(keepers.map(|index| answers(members[index])).collect())
}
