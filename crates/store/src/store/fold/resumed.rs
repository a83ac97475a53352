//! Brings a fold into a cluster that has resumed from older snapshots.
//!
//! web3 is cut off with `hits` folded to 110. web1 and web2 crash, resume with 100, and count 5 in a higher term. No fold
//! has seen their new segments. So web3's epoch wins, and takes along the shares that were read since the resumption: 115.

use super::records::{Epoch, counts_in, latest_share};
use crate::record::{Incarnation, Share, Stamp};
use crate::store::StoreCore;
use crate::store::copies::fork::corrector;
use crate::store::memory::item::{Form, Item};

/// The origin of an empty share whose sequence is the resumption. It is even, so no segment has it.
const RESUMPTION: u64 = 6;

/// Whether the segment of `share` has begun after the crash. `known` is its share in the state with the fold.
pub(super) fn is_new(share: &Share, known: Option<Share>, resumed_at: Stamp) -> bool {
    share.read_at() >= resumed_at && known.is_none_or(|known| known.read_at() >= resumed_at)
}

impl Item {
    fn is_ahead_of(&self, other: &Self, incarnation: Incarnation) -> bool {
        self.form == Form::Counter
            && other.form == Form::Counter
            && Epoch::of(&self.compactions, incarnation) > Epoch::of(&other.compactions, incarnation)
    }

    /// The stamp at which the cluster of `other` has resumed without a fold of this item. A lower term is of an earlier run.
    pub(super) fn resumption_of(&self, other: &Self, incarnation: Incarnation) -> Option<Stamp> {
        let note = self.shares.iter().find(|share| share.origin == RESUMPTION && counts_in(share, incarnation))?;
        (self.is_ahead_of(other, incarnation) && self.term <= other.term).then(|| note.read_at())
    }
}

impl StoreCore {
    /// Notes the resumption in `local` if `received` is of a cluster that has resumed without its fold. Returns whether it
    /// is. The owner then needs `local`.
    pub(super) fn note_resumption(&self, local: &mut Item, received: &Item) -> bool {
        let incarnation = local.incarnation;
        let is_same = incarnation == received.incarnation;
        if !is_same || local.term >= received.term || !local.is_ahead_of(received, incarnation) {
            return false;
        }
        let Some(at) = self.area.segment().annex().lineage.resumed_behind(self.hlc()) else { return false };
        // A merged snapshot has brought the fold, and perhaps later counts.
        if received.shares.iter().any(|share| share.origin == corrector(at)) {
            return false;
        }
        // A host that has run on without the counter would take its old share up again, with a new sequence.
        let old = received.shares.iter().filter(|share| counts_in(share, incarnation) && share.read_at() < at);
        let old = old.filter(|share| share.origin != RESUMPTION);
        let records = local.sent_records();
        for (origin, sequence) in old.map(|share| (share.origin, 1)).chain([(RESUMPTION, at.to_bits())]) {
            if latest_share(&records, origin, incarnation).is_none() {
                local.shares.push(Share { origin, incarnation, sequence, amount: 0 });
            }
        }
        true
    }
}
