//! The order of the members for a slot. The tests of several crates include this file.

use kv_store::placement::Order;

/// Indices into `members`, which are node ids. The first should own `slot`, and the next are its replicas.
pub fn ranking(slot: u16, members: &[&str]) -> Vec<usize> {
    let index_of = |node_id: &str| members.iter().position(|member| *member == node_id).expect("a member");
    Order::new(members).first(slot, members.len()).into_iter().map(index_of).collect()
}
