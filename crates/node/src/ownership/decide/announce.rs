//! Judges announcements, and decides which nodes need one.

use std::time::Duration;

use kv_store::record::Term;
use kv_store::segment::table::Owner;

use super::{Facts, SCAN_EVERY, State};
use crate::slots::{SlotSet, is_news};

/// If a slot is out of place for this long, this node asks the intended owner. A takeover takes less time.
pub(super) const MISPLACED_MAX: Duration = Duration::from_millis(1_500);

/// What follows from an announcement.
pub struct Verdict {
    /// The slots whose owner or term changes in the table.
    pub news: SlotSet,
    /// The slots in which the table has the sender as the owner in its term afterwards.
    pub accepted: SlotSet,
    /// The slots that need another claim, by the sender or by this node.
    pub contested: SlotSet,
}

impl State {
    /// Judges the announcement that the member at `index` owns `slots` in `term`. In the `outranked` slots, copies on
    /// this host have a higher term than the table.
    pub fn judge(
        &mut self,
        facts: &Facts<'_>,
        index: u16,
        slots: &SlotSet,
        term: Term,
        outranked: &SlotSet,
    ) -> Verdict {
        // Both nodes own these after a partition. This node is the intended owner, so it claims a higher term.
        let to_defend = slots.and(&facts.held()).and(&self.to_own);
        self.contested.add(&to_defend);
        self.scanned_at = None;
        let known = slots.and(&facts.owners.slots(|owner, known| (owner, known) == (Owner::Member(index), term)));
        let news = slots.minus(&to_defend).and(&facts.owners.slots(|owner, known| is_news(term, (owner, known))));
        // In the other slots another owner, or the sender before a restart, had a higher term. Its copies would outrank
        // new writes.
        let contested = slots.minus(&news).minus(&known.minus(outranked).minus(&to_defend));
        let mut accepted = known;
        accepted.add(&news);
        Verdict { news, accepted, contested }
    }

    /// Whether this node may answer `node_id` with all its announcements now. Without a limit, two owners of a slot
    /// would answer each other for ever, each time with one announcement for each term.
    pub fn may_answer(&mut self, facts: &Facts<'_>, node_id: &str) -> bool {
        let is_due = facts.has_passed(SCAN_EVERY, self.announced_at.get(node_id).copied());
        if is_due {
            self.announced_at.insert(node_id.to_owned(), facts.now);
        }
        is_due
    }

    /// Whether the time for [`Self::reminders`] has come.
    pub fn is_reminder_due(&self, facts: &Facts<'_>) -> bool {
        facts.has_passed(self.scan_interval(), self.reminded_at)
    }

    /// The announcements for the intended owners of slots that are not in place.
    ///
    /// - If this node owns the slot, it announces that. The intended owner may believe that it is the only owner.
    /// - If the slot stays outranked or with another owner, an announcement without slots asks the intended owner for
    ///   its own. That member may never have heard of the other owner, which may have died or forgotten its term.
    pub fn reminders(&mut self, facts: &Facts<'_>, outranked: &SlotSet) -> Vec<(String, Term, SlotSet)> {
        self.reminded_at = Some(facts.now);
        let owned = facts.owned();
        let mut reminders = Vec::new();
        let mut questions = Vec::new();
        for (node_id, slots) in self.intended.iter().filter(|(_, slots)| !slots.overlaps(&self.to_own)) {
            let to_claim = facts.owners.by_term(&slots.and(&owned));
            reminders.extend(to_claim.into_iter().map(|(term, slots)| (node_id.clone(), term, slots)));
            if !slots.minus(&owned).is_subset(&facts.slots_of(node_id).minus(outranked)) {
                questions.push((node_id.clone(), Term::NONE, SlotSet::new()));
            }
        }
        self.in_place = reminders.is_empty() && questions.is_empty();
        self.misplaced_since = (!questions.is_empty()).then(|| self.misplaced_since.unwrap_or(facts.now));
        if let Some(since) = self.misplaced_since.as_mut().filter(|since| facts.now - **since >= MISPLACED_MAX) {
            *since = facts.now;
            reminders.append(&mut questions);
        }
        reminders
    }
}
