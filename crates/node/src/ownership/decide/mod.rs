//! Decides which slots a node claims, takes, releases and contests: [`Facts`] in, decision out.
//!
//! Nothing here awaits, sends, reads a clock or writes the table. The tasks of the parent module carry the decisions out.

mod announce;
mod claim;
mod facts;
mod holders;
mod quorum_loss;
mod release;
pub mod term;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_net::cluster::View;
use kv_store::placement::Placement;
use kv_store::record::Term;
use kv_store::segment::table::SLOTS;
use tokio::time::Instant;

pub use self::claim::Claim;
pub use self::facts::Facts;
pub use self::release::Answer;
use self::term::Occasion;
use crate::slots::SlotSet;

/// Time between two scans of all slots when nothing has changed. The second applies while all slots are in place.
const SCAN_EVERY: Duration = Duration::from_millis(200);
const IDLE_SCAN_EVERY: Duration = Duration::from_secs(1);

/// What a node remembers between its decisions.
#[derive(Default)]
pub struct State {
    placement: Placement,
    /// The members that may own slots, each with the slots that it should own.
    pub intended: BTreeMap<String, SlotSet>,
    /// The slots that this node should own.
    to_own: SlotSet,
    pub holders: holders::Holders,
    /// The unwitnessed slots of the takeovers that are under way. These can need several attempts.
    pub counted_as_lost: SlotSet,
    /// This member was ejected, and has given up slots whose last changes no other member has acknowledged.
    pub has_abandoned_slots: bool,
    /// The node is shutting down. Slots that it could not hand over stay frozen.
    pub is_closed: bool,
    /// The highest term that this node has claimed.
    highest_term: Term,
    /// This node owns only in higher terms: it has released its slots up to this one, or a dead quorum may have used it.
    pub spent_term: Term,
    quorum_loss: quorum_loss::QuorumLoss,
    /// Slots of this node that need a new claim, because another node owns them too or a higher term exists.
    contested: SlotSet,
    /// All slots need a new claim. A claim that is already under way may have missed a member.
    pub must_claim_again: bool,
    /// The slots that this node has taken provisionally from other owners, by their terms before.
    borrowed: BTreeMap<Term, SlotSet>,
    /// The slots whose keys this node is still resending. A peer may lack the keys, although it has every batch.
    pub resending: SlotSet,
    /// The slots of the claim that is under way.
    pub claimed: SlotSet,
    /// This node has given up all slots since its claim began, so others may be taking them over.
    is_claim_void: bool,
    /// When the last scan of the slots began. `None`: something has changed since.
    pub scanned_at: Option<Instant>,
    /// Nodes that an announcement did not reach.
    pub unannounced: BTreeSet<String>,
    /// The time since which some member has not replied to claims.
    silent_since: Option<Instant>,
    /// The time since which this member, which is ejected, waits to release its slots.
    pub releasing_since: Option<Instant>,
    reminded_at: Option<Instant>,
    /// At `reminded_at`, no slot needed a reminder.
    in_place: bool,
    /// The time since which some slot intended for another member has been outranked, or not with that member.
    misplaced_since: Option<Instant>,
    /// By node id: when this node last answered that node with all its announcements.
    announced_at: BTreeMap<String, Instant>,
}

impl State {
    /// The state of a node that starts `now`.
    pub fn new(now: Instant) -> Self {
        Self { reminded_at: Some(now), ..Self::default() }
    }

    /// Applies a `view`, which `facts` may not have yet. `known` is the highest term that this node has heard of. Returns
    /// whether the placement has changed.
    pub fn set_view(&mut self, facts: &Facts<'_>, view: &View, copy_all_max: usize, known: Term) -> bool {
        self.unannounced.retain(|node_id| view.has(node_id));
        self.announced_at.retain(|node_id, _| view.has(node_id));
        self.holders.set_view(facts, view, copy_all_max);
        self.scanned_at = None;
        if self.quorum_loss.happens_with(view) {
            self.spent_term = term::choose(Occasion::LostQuorum { spent: self.spent_term }, known);
        }
        let eligible: Vec<String> = view.owners_eligible().iter().map(|member| member.info.node_id.clone()).collect();
        if self.intended.keys().eq(&eligible) {
            return false;
        }
        self.placement = self.placement.with_members(&eligible);
        let mut intended = vec![SlotSet::new(); eligible.len()];
        for slot in 0..SLOTS as u16 {
            self.placement.owner(slot).inspect(|at| intended[usize::from(*at)].insert(slot));
        }
        self.intended = eligible.into_iter().zip(intended).collect();
        self.to_own = self.intended.get(&view.me().info.node_id).cloned().unwrap_or_default();
        true
    }

    /// Whether this node may own slots.
    pub fn is_eligible(&self, view: &View) -> bool {
        self.intended.contains_key(&view.me().info.node_id)
    }

    /// Whether every slot is where it should be, as far as this node knows.
    pub fn is_settled(&self, facts: &Facts<'_>) -> bool {
        !self.intended.is_empty() && self.intended.iter().all(|(node_id, slots)| *slots == facts.slots_of(node_id))
    }

    /// Makes this node own only in terms above `floor`.
    pub fn spend_terms(&mut self, floor: Term) {
        if floor > self.spent_term {
            self.spent_term = floor;
            self.scanned_at = None;
        }
    }

    /// Records that `slots` need a new claim, as far as this node holds them.
    pub fn contest(&mut self, facts: &Facts<'_>, slots: &SlotSet) {
        if !slots.is_empty() {
            self.contested.add(&slots.and(&facts.held()));
            self.scanned_at = None;
        }
    }

    /// Whether the node looks for slots to claim now. It does so after a change, and periodically.
    pub fn begins_scan(&mut self, facts: &Facts<'_>) -> bool {
        let is_due = facts.has_passed(self.scan_interval(), self.scanned_at);
        if is_due {
            self.in_place &= self.scanned_at.is_some();
            self.scanned_at = Some(facts.now);
        }
        is_due
    }

    fn scan_interval(&self) -> Duration {
        if self.in_place { IDLE_SCAN_EVERY } else { SCAN_EVERY }
    }
}
