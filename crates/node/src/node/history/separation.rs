//! Uses what a snapshot says about the hosts that may have counted without its host. See `docs/design/snapshots.md`.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::record::Stamp;
use kv_store::store::Inherited;

use super::copies::DOUBT_MS;
use crate::absences::Absences;
use crate::lifecycle::{Report, Round};
use crate::node::parts::Node;

/// A node notes an absence at most so many milliseconds after the cut.
const NOTICED_MS: u64 = 2 * DOUBT_MS;

/// The host keeps its snapshot, so it still misses the hosts that it missed before its stop.
pub fn resume(node: &Node) {
    let annex = node.segment.annex();
    let mut absences = node.absences.lock();
    for word in saved_words(node).filter(|word| *word != 0) {
        absences.note_word(word);
        annex.heard_at.set(annex.saved_heard_at.get());
    }
}

/// What a host may deliver of the snapshot that it drops. That is more if it meets the other side of a cut, because that
/// side cannot have deleted a counter which began behind the cut.
pub(super) fn extend(mut inherited: Inherited, node: &Node, round: &Round<'_>) -> Inherited {
    let mut missed = Absences::of_words(saved_words(node));
    missed.end(std::iter::empty(), node.store.clock().wall_ms() / 1_000);
    let ready = || round.others.iter().filter(|other| other.is_ready());
    let was_on_own_side =
        |it: &Report<'_>| round.saved.voters.contains(it.node_id) && missed.since(it.node_id).is_none();
    let cut_at = ready().filter_map(|other| missed.since(other.node_id)).max();
    let Some(cut_at) = cut_at.filter(|_| !ready().any(was_on_own_side)) else { return inherited };

    let meets_rival = ready().any(|other| missed.is_rival(other.node_id));
    if meets_rival || round.has_failover || ready().any(|other| other.has_forgotten_me) {
        inherited.parted_at = Some(cut_at.minus_ms(NOTICED_MS));
    }
    // That stamp has stood still since the failover, which only matters beside its other side.
    let heard_at = node.segment.annex().saved_heard_at.get();
    let heard_at = (heard_at != Stamp::NONE && (meets_rival || !missed.has_rival())).then_some(heard_at);
    inherited.heard_at = heard_at.into_iter().chain(inherited.parted_at).fold(inherited.heard_at, Stamp::min);
    inherited
}

fn saved_words(node: &Node) -> impl Iterator<Item = u64> {
    node.segment.annex().saved_absent.iter().map(|word| word.load(Relaxed))
}
