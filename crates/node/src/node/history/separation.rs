//! Uses what a snapshot says about the hosts that may have counted without its host. See `docs/design/snapshots.md`.

use kv_store::record::Stamp;
use kv_store::store::DOUBT_MS;

use crate::absences::Absences;
use crate::lifecycle::{Round, Successor};
use crate::node::parts::Node;

/// A node notes an absence at most so many milliseconds after the cut.
const NOTICED_MS: u64 = 2 * DOUBT_MS;

/// The host keeps its snapshot, so it still misses the hosts that it missed before its stop.
pub fn resume(node: &Node) {
    let annex = node.annex();
    let words = annex.saved_absent.get();
    node.absences.lock().note_words(words);
    if words.iter().any(|[word, ..]| *word != 0) {
        annex.heard_at.set(annex.saved_heard_at.get());
    }
}

/// The hosts that the snapshot has missed.
fn saved_absences(node: &Node) -> Absences {
    Absences::of_words(node.segment.saved_absences(node.store.clock()))
}

/// The hosts that the snapshot has missed, if no other host can have gone on with its keys, and this one has not yet.
pub fn stopped_side(node: &Node) -> Option<Absences> {
    let annex = node.annex();
    if !node.wake().has_snapshot() || annex.followed_at.get() != Stamp::NONE {
        return None;
    }
    let mut missed = saved_absences(node);
    missed.end_old_rivalries();
    let voters = annex.voters();
    // Even a voter that has stopped with this one may have resumed without it.
    let is_alone = voters.iter().filter(|voter| missed.since(voter).is_none()).eq([&node.me.node_id]);
    is_alone.then_some(missed)
}

/// What the cluster that a host meets cannot have of its snapshot, because it was on the other side of a cut.
#[derive(Clone, Copy, Default)]
pub struct Separation {
    /// After this stamp no quorum of that cluster has heard the host.
    pub heard_at: Option<Stamp>,
    /// See [`kv_store::store::Inherited::parted_at`].
    pub parted_at: Option<Stamp>,
    /// The cluster also has a voter that was on the host's side.
    pub meets_own_side: bool,
    /// See [`crate::lifecycle::Saved::successor`].
    pub successor: Successor,
}

impl Separation {
    /// The default if the host meets none that it has missed.
    pub fn of(node: &Node, round: &Round<'_>) -> Self {
        let missed = saved_absences(node).recent();
        let cluster = || round.others.iter().filter(|other| other.is_in_cluster());
        let was_near = |node_id: &str| round.saved.voters.contains(node_id) && missed.since(node_id).is_none();
        let Some(cut_at) = cluster().filter_map(|other| missed.since(other.node_id)).max() else {
            return Self::default();
        };

        let meets_rival = cluster().any(|other| missed.is_rival(other.node_id));
        let is_failover = meets_rival || round.has_failover || cluster().any(|other| other.has_forgotten_me);
        // That stamp has stood still since a failover, which only matters beside its other side.
        let heard_at = node.annex().saved_heard_at.get();
        let meets_own_side = cluster().any(|other| was_near(other.node_id));
        // Only the last host of a side names itself.
        let has_successor = !was_near(round.me.node_id) && round.saved.voters.iter().any(|voter| was_near(voter));
        Self {
            heard_at: (heard_at != Stamp::NONE && (meets_rival || !missed.has_rival())).then_some(heard_at),
            parted_at: is_failover.then(|| cut_at.minus_ms(NOTICED_MS)),
            meets_own_side,
            successor: match (is_failover && has_successor, meets_own_side) {
                (false, _) => Successor::Unknown,
                (true, false) => Successor::Missing,
                (true, true) => Successor::Present,
            },
        }
    }
}
