//! Which hosts keep a slot. The checks work that out from a view, so that they do not trust the replicator.

use kv_net::cluster::{Phase, View};
use kv_store::config::Config;
use kv_store::placement::Order;
use kv_store::zone::Zone;

/// The members that may own slots, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Members(Vec<(String, Zone)>);

impl Members {
    /// A joining member already counts itself.
    pub fn of(view: &View) -> Self {
        let me = view.me();
        let joiner = (me.phase == Phase::Joining && !me.info.client).then_some(me);
        let members = view.owners_eligible().into_iter().chain(joiner);
        Self(members.map(|it| (it.info.node_id.clone(), Zone::of_voter(it.info.voter_id))).collect())
    }

    pub fn copy_all(&self, config: &Config) -> bool {
        self.0.len() <= config.copy_all_max as usize
    }

    /// The intended owner of `slot`, and its replicas.
    pub fn keepers(&self, slot: u16, config: &Config) -> Vec<String> {
        let order = Order::with_zones(self.0.iter().map(|(node_id, zone)| (node_id, *zone)));
        order.first(slot, config.replicas as usize + 1).into_iter().map(str::to_owned).collect()
    }

    /// Whether the owner of `slot` sends its small states to `node_id`.
    pub fn keeps(&self, node_id: &str, slot: u16, config: &Config) -> bool {
        self.copy_all(config) || self.keepers(slot, config).iter().any(|keeper| keeper == node_id)
    }
}
