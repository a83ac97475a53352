//! Carries out the verdicts on a host's copies, after a restart or a meeting.

use std::sync::atomic::Ordering::Relaxed;

use kv_store::record::{Stamp, Term};
use kv_store::segment::lineage::{Fork, Lineage};
use kv_store::segment::position::{NEVER_JOINED, WakeState};
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::snapshot::{Keep, WRITE_TIMEOUT};
use kv_store::store::{ABSORPTION_KEPT_MS, Applied, DOUBT_MS, Inherited};

use super::meeting;
use super::separation::Separation;
use super::tombstones::covered_absence_ms;
use crate::busy::each_page;
use crate::gap::last_lease;
use crate::lease::LEASE_MS;
use crate::lifecycle::fork::{CLOCKS_APART_MS, TOGETHER_MS, is_far_ahead};
use crate::lifecycle::{Loss, Report, Round, Successor, resumption_of};
use crate::node::parts::Node;
use crate::node::parts::meetings::Meetings;
use crate::replicator::Pulled;
use crate::slots::{SlotSet, Transition};

// The store does not know the length of a lease.
const _: () = assert!(DOUBT_MS == 2 * LEASE_MS);

/// Makes this node own no slot and refuse pulls.
pub fn withdraw(node: &Node) {
    let table = node.table();
    let state = node.state();
    table.revoke_lease();
    table.set_isolated(true);
    table.set_state(state.shown(), "back from an absence in which it has missed deletes: dropping its copies");
    node.replicator.close();
    // Reads must go to the owners until all copies have been pulled again.
    table.dropped_copy();
    node.membership().set_phase(state.phase());
    let view = node.membership().view(node.now_ms());
    node.ownership.set_view(&view);
    node.peers.change_owner(&SlotSet::all(), Transition::Disown);
    node.peers.set_view(view);
    node.replicator.set_view();
}

/// Drops everything but undelivered shares, diverged writes and what a member has too. Then pulls as a new host does.
pub async fn drop_all(node: &Node, round: &Round<'_>, loss: Loss) {
    let position = node.position();
    let wall_ms = node.time().ms_since(round.saved.leased_at);
    let reported = round.others.iter().filter(|other| other.has_data()).map(|other| other.cluster_time);
    let newest = reported.chain(node.meetings().time_of_judges).max();
    let cluster_ms = newest.map_or(wall_ms, |time| time.saturating_sub(round.me.cluster_time));
    let absence = Absence { wall_ms, cluster_ms };

    node.replicator.close();
    node.router.undo_unconfirmed();
    let (equal, followed) = match round.to_compare_with() {
        Some(member) => node.replicator.equal_cells(member.node_id).await.unzip(),
        None => (None, None),
    };
    let keep = report(loss, round, absence);
    if round.me.has_data() || loss == Loss::Isolation {
        keep_in_file(node, keep).await;
    }
    if matches!(keep, Keep::Rejected) {
        node.want_snapshot();
    }
    let mut inherited = of_isolation(node, round, absence);
    if loss == Loss::Isolation {
        node.ownership.note_drop();
    } else {
        inherited = of_snapshot(node, round, absence);
        change_terms(node, |_| Term::NONE);
    }
    inherited.equal = equal;
    node.annex().heard_at.set(inherited.heard_at);
    // From here on, a snapshot of this host is no source of data.
    node.lineage().set(Lineage::default());
    position.cluster_time.store(NEVER_JOINED, Relaxed);
    // A host that has kept running has all its writes, whatever snapshot it has once loaded.
    position.orderly.fetch_or((position.wake() == WakeState::Awake).into(), Relaxed);
    // After an isolation from a running cluster, the voter set says for whom this host must wait.
    let has_restart = loss != Loss::Isolation || round.has_any_snapshot();
    let awaited = round.others.iter().filter(|_| has_restart);
    node.annex().set_voters(&awaited.map(|other| other.node_id.to_owned()).collect());
    each_page(|from| node.store.forget_copies(from, &inherited)).await;
    meeting::start_over(node, followed.unwrap_or_default());
    node.replicator.start_over();
    node.table().set_isolated(false);
}

/// The time since a host last held the lease, in milliseconds.
#[derive(Clone, Copy)]
struct Absence {
    wall_ms: u64,
    cluster_ms: u64,
}

/// Logs why the copies go, and returns the kind of file that keeps them.
fn report(loss: Loss, round: &Round<'_>, absence: Absence) -> Keep {
    let has_time_jumped = round.me.has_data() && absence.cluster_ms > absence.wall_ms + CLOCKS_APART_MS;
    let is_foreign = |other: &Report<'_>| other.is_ready() && other.identity.is_foreign(round.me.identity);
    match loss {
        Loss::Isolation => {
            tracing::warn!(
                "deletes or expiries were missed during an absence: dropping all copies and pulling them again"
            );
        }
        Loss::NewerSnapshot => tracing::warn!(
            "the cluster has resumed from older snapshots than this host's, which cannot be merged any more"
        ),
        Loss::OlderSnapshot if has_time_jumped || round.others.iter().any(is_foreign) => tracing::warn!(
            "the cluster has begun anew without this host: pulling its keys, and keeping the snapshot as a rejected file"
        ),
        Loss::OlderSnapshot => {
            tracing::info!("other hosts have newer data than the snapshot: pulling their keys");
            return Keep::Dropped;
        }
    }
    Keep::Rejected
}

/// Since when the cluster has not heard a host that has kept running.
fn of_isolation(node: &Node, round: &Round<'_>, absence: Absence) -> Inherited {
    let mut heard_at = node.annex().heard_at.get();
    let leased_at = round.saved.leased_at;
    let Meetings { has_lost_time, alone_since, .. } = *node.meetings();
    // The first stamp stands still after a failover. That only matters to a host that has met the other side.
    let absences = node.absences.lock();
    let misses_other_side = absences.has_rival() && !round.others.iter().any(|other| absences.is_rival(other.node_id));
    if absence.wall_ms >= covered_absence_ms() && (misses_other_side || heard_at == Stamp::NONE) {
        heard_at = heard_at.max(leased_at.minus_ms(DOUBT_MS));
    }
    let latest = heard_at.plus_ms(DOUBT_MS);
    let leased_at = match leased_at {
        Stamp::NONE => last_lease(node.annex()),
        // That lease was one of a failover.
        _ if absences.has_rival() => heard_at,
        // The lease has run on after the pause, over calls that had waited for it.
        _ if has_lost_time => latest,
        _ if leased_at > latest => heard_at,
        _ => leased_at,
    };
    // A lease that another host has given ends by then. One of two hosts needs none, and may not know of its pause.
    // The voter set may be that of the hosts that have gone on without it.
    let is_one_of_two = round.saved_peers() <= 1;
    let is_own_quorum = is_one_of_two && heard_at != Stamp::NONE && !absences.has_rival();
    let alone_after = (has_lost_time && is_own_quorum).then(|| heard_at.plus_ms(LEASE_MS));
    Inherited { heard_at, leased_at, parted_at: alone_since, has_lost_time, alone_after, ..Inherited::default() }
}

/// Which writes of the snapshot this host may still deliver.
///
/// After a crash the owners may already have them, and only tombstones would show that they were deleted since. After an
/// orderly stop the owners have only an older amount, which release 0.3.0 recognises for an hour.
fn of_snapshot(node: &Node, round: &Round<'_>, absence: Absence) -> Inherited {
    let leased_at = round.saved.leased_at;
    let has_tombstones = absence.cluster_ms < covered_absence_ms();
    let saved_heard_at = node.annex().saved_heard_at.get();
    let is_of_earlier_release = saved_heard_at == Stamp::NONE;
    let absence_ms = match round.me.has_data() {
        // A host that has dropped its copies has no cluster time.
        false => node.segment.ms_since_snapshot(node.store.clock()),
        // A wrong wall clock can make the stamps jump. But only they include a stop, which release 0.3.0 counts too.
        true if is_of_earlier_release => absence.wall_ms,
        true => absence.wall_ms.min(absence.cluster_ms),
    };
    let has_records = leased_at == Stamp::NONE || absence_ms < ABSORPTION_KEPT_MS + covered_absence_ms();
    let may_deliver = has_tombstones || round.saved.is_orderly && has_records;
    let separation = Separation::of(node, round);
    let Separation { heard_at, parted_at, .. } = Some(separation).filter(|it| !it.meets_own_side).unwrap_or_default();
    // The saved stamp stands still after a failover. And one of two hosts is a quorum that may have heard only itself.
    let has_peers = round.saved_peers() > 1;
    let saved_heard_at = if has_peers { saved_heard_at } else { Stamp::NONE };
    // After a failover all new counters are detached. A successor has them, and keeps no lasting record of their deletes.
    let is_all_heard = separation.successor == Successor::Present;
    let loaded_at = node.position().loaded_at.get();
    let last_heard_at = if is_all_heard { loaded_at } else { saved_heard_at.max(leased_at.minus_ms(DOUBT_MS)) };
    Inherited {
        origins: node.position().predecessors(),
        expired: !may_deliver,
        loaded_at,
        heard_at: heard_at.into_iter().chain(parted_at).fold(last_heard_at, Stamp::min),
        leased_at,
        parted_at,
        ..Inherited::default()
    }
}

/// Ends the shares that [`drop_all`] has kept if no member has their counter. `None`: try again.
pub async fn end_drop(node: &Node, others: &[Report<'_>]) -> Option<()> {
    if node.store.stats().pending != 0 {
        let others: Vec<_> = others.iter().copied().filter(|other| !node.peers.is_stale(other.node_id)).collect();
        fetch_unconfirmed(node, &others).await?;
        // If all hosts with the keys are gone, a missing counter is no sign of a delete. A neighbour that has failed
        // over may have dropped its copies too.
        let judge = node.meetings().judge.clone();
        let has_failed_over = judge.is_some_and(|judge| node.absences.lock().is_rival(&judge));
        if !has_failed_over && others.iter().any(|other| other.is_ready() || other.has_data()) {
            each_page(|from| node.store.end_unconfirmed(from)).await;
        }
    }
    Some(())
}

/// Asks the members for the keys of kept shares that no pull has brought: their slots may have no owner yet. `None`: a
/// member has not answered, or the store is busy.
async fn fetch_unconfirmed(node: &Node, others: &[Report<'_>]) -> Option<()> {
    let is_merging = node.wake() == WakeState::Merging;
    let view = node.view();
    let consulted = node.peers.consulted(&view);
    let sources: Vec<&Report<'_>> = others
        .iter()
        .filter(|other| other.is_ready() || matches!(other.wake, WakeState::Awake | WakeState::Kept))
        .filter(|other| consulted.iter().any(|member| member.info.node_id == other.node_id))
        .collect();
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let unconfirmed;
        (unconfirmed, cursor) = node.store.unconfirmed_keys(from, is_merging).ok()?;
        for source in &sources {
            let mut keys = unconfirmed.clone();
            while !keys.is_empty() {
                let copies = node.peers.fetch(source.node_id, &mut keys, false).await?;
                if copies.iter().any(|copy| node.store.apply_copy(copy, false) == Applied::Busy) {
                    return None;
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Some(())
}

/// Changes the terms of the slots without an owner.
pub fn change_terms(node: &Node, change: impl Fn(Term) -> Term) {
    let table = node.table();
    for slot in (0..SLOTS as u16).filter(|slot| table.owner(*slot) == Owner::Nobody) {
        table.set_owner(slot, Owner::Nobody, change(table.term(slot)));
    }
}

/// Keeps the host's keys in a file before it drops or merges them, if it writes snapshots.
async fn keep_in_file(node: &Node, keep: Keep) {
    let Some(snapshots) = node.snapshots.get().cloned() else { return };
    let is_saved = node.wake().has_snapshot();
    let log = tracing::dispatcher::get_default(Clone::clone);
    let work = move || tracing::dispatcher::with_default(&log, || snapshots.keep(keep, is_saved));
    if tokio::time::timeout(WRITE_TIMEOUT, tokio::task::spawn_blocking(work)).await.is_err() {
        tracing::error!("the disk is too slow: the kept file may lack some of this host's keys");
    }
}

/// Begins to bring a snapshot into a cluster that has resumed from older ones, as after a host was restored from a backup.
/// From here on, each copy that arrives decides its key. See `docs/design/snapshots.md`.
pub async fn begin_merge(node: &Node, round: &Round<'_>, resumer: &Report<'_>) {
    let me = &round.me;
    let position = node.position();
    let theirs = resumer.resumption;
    let is_far = is_far_ahead(me, resumer);
    let until = position.leased_at.get();
    let ahead_ms = me.cluster_time - theirs.from;
    if is_far {
        tracing::warn!(peer = %resumer.node_id, ahead_s = ahead_ms / 1_000,
            "the cluster has resumed from older snapshots than this host's: merging it; until now, answers lacked its writes");
    }
    change_terms(node, |_| Term::NONE);
    keep_in_file(node, if is_far { Keep::Rejected } else { Keep::Dropped }).await;
    // After a crash, snapshots differ by up to their interval. That is not worth the return of keys that the cluster has
    // deleted since, and whose tombstones are gone.
    let is_restored = is_far && (position.orderly.load(Relaxed) != 0 || ahead_ms > me.tombstones_ms);
    // Cluster time jumps when voters are forgotten. Then only the stamps say how long the cluster has run.
    let has_tombstones = !resumer.is_ahead_of(theirs.from) || node.time().ms_since(theirs.at) < resumer.tombstones_ms;
    let adds = is_restored || has_tombstones;
    let deletes = is_far && node.lineage().get().is_complete && me.identity.is_same(resumer.identity);
    // After a failover, the older snapshots have writes of their own.
    let Separation { parted_at, meets_own_side, .. } = Separation::of(node, round);
    let before_parting = |stamp: Stamp| parted_at.map_or(stamp, |parted_at| parted_at.min(stamp));
    let adds_after = if adds { theirs.leased_at } else { until };
    node.lineage().set_fork(Fork {
        since: before_parting(theirs.leased_at),
        until,
        resumed_at: theirs.at,
        // A host of this side has brought its keys already, and they may have been deleted since.
        adds_after: if meets_own_side { adds_after } else { before_parting(adds_after) },
        deletes_before: before_parting(if deletes { until.minus_ms(TOGETHER_MS).min(theirs.at) } else { Stamp::NONE }),
        has_parted: parted_at.is_some(),
    });
    // This host's own writes must be later than the resumption, and the writes of its snapshot earlier.
    node.observe(theirs.run);
    each_page(|from| node.store.begin_merge(from)).await;
    node.replicator.start_over();
}

/// Ends the merge, once the node has caught up. `None`: a member has not answered.
pub async fn end_merge(node: &Node, others: &[Report<'_>]) -> Option<()> {
    fetch_unconfirmed(node, others).await?;
    // Slots may have no owner yet, and then no pull has brought their keys.
    for other in others.iter().filter(|other| other.is_ready() && node.table().copies_all()) {
        if node.replicator.pull(other.node_id, Vec::new()).await == Pulled::Interrupted {
            return None;
        }
    }
    each_page(|from| node.store.end_merge(from)).await;
    let lineage = node.lineage().get();
    let mut resumption = resumption_of(others)?;
    // Snapshots that are older than this host's tombstones must not follow.
    let covered = node.cluster_time().saturating_sub(node.position().tombstones_ms.load(Relaxed));
    resumption.from = resumption.from.max(covered);
    node.lineage().set(Lineage { identity: lineage.identity.with_agreed(false), resumption, ..lineage });
    Some(())
}
