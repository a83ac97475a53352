//! Keeps this host's [`Standing`], and exchanges it with each node before any copy passes between the two. See "Meetings" in
//! `docs/design/membership.md`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::{Member, NodeInfo};
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, Standing};
use kv_store::record::{Stamp, Term};
use kv_store::segment::position::WakeState;
use kv_store::store::DOUBT_MS;

use super::standing::{PAUSE_MAX_MS, Relation, lag_without_clocks, relation};
use super::tombstones::{horizon_of_snapshot, own_horizon};
use super::{age, separation};
use crate::lease::LEASE_MS;
use crate::lifecycle::{Copies, Report, Round, SILENT_SEED_ROUNDS};
use crate::node::parts::Node;
use crate::node::parts::meetings::Meetings;
use crate::node::parts::members::sources;
use crate::parting::Parting;
use crate::slots::SlotSet;
use crate::task;

/// How long a node may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

/// A node that is stale, or does not vouch, is asked again after so many milliseconds.
const STALE_EVERY_MS: u64 = 200;

/// The same for any other. That keeps the clocks together, and spreads the horizon.
const EVERY_MS: u64 = 10_000;

/// A meeting can cost a quorum its lease, so many milliseconds before the standings are compared.
const JUST_NOW_MS: u64 = 300;

/// An idle member is heard every so many milliseconds. Those that were heard within that time were behind one link.
const HEARD_EVERY_MS: u64 = 400;

/// Beyond so many, a node forgets the clocks of the hosts that are not in its view.
const CLOCKS_MAX: usize = 1_000;

/// The hosts of another side come into the view one by one, within so many milliseconds of each other.
const MERGED_AFTER_MS: u64 = 3_000;

/// The node whose connection has carried the standings.
#[derive(Clone, Copy, PartialEq)]
enum Asker {
    ThisNode,
    Peer,
}

fn standing(node: &Node, node_id: &str) -> Standing {
    let annex = node.annex();
    let is_behind = node.table().is_isolated();
    let stopped_side = separation::stopped_side(node).filter(|saved| saved.since(node_id).is_some());
    let absences = node.absences.lock();
    let meetings = node.meetings();
    let absences = stopped_side.as_ref().unwrap_or(&absences);
    let has_stopped_alone = stopped_side.is_some() && (absences.is_rival(node_id) || node.config.two_host_failover);
    let parted = node.peers.parting().as_ref().map(|it| it.at);
    let synced = absences.synced(node_id);
    let missed = synced.unwrap_or(absences.since(node_id).unwrap_or_default().minus_ms(DOUBT_MS));
    let (aged_to, timeline) = age::to_tell(node, &meetings.ages);
    Standing {
        now: node.segment.running_time(node.store.clock()).unwrap_or_default(),
        monotonic_ms: node.now_ms(),
        aged_to,
        timeline,
        cluster_time: node.cluster_time(),
        followed: annex.followed_at.get(),
        saved: annex.kept_followed_at.get(),
        stopped: if stopped_side.is_some() { node.position().leased_at.get() } else { Stamp::NONE },
        horizon: annex.horizon.get().max(own_horizon(node)).max(horizon_of_snapshot(node)),
        missed: parted.unwrap_or(missed).min(missed),
        floor: absences.floor(node_id),
        identity: node.lineage().get().identity.0,
        is_following: meetings.following_ms.is_some_and(|at_ms| node.now_ms() <= at_ms + JUST_NOW_MS) && !is_behind,
        is_behind,
        has_keys: node.has_data() && node.wake() != WakeState::Merging,
        had_all_keys: synced.is_some(),
        has_failed_over: annex.has_failed_over() || has_stopped_alone,
        is_merging: parted.is_some(),
    }
}

/// Since when `node_id` may have missed deletes or expiries. Its requests can arrive before the meeting that decides it.
pub fn gap_of(node: &Node, node_id: &str) -> Option<Stamp> {
    node.peers.is_stale(node_id).then(|| standing(node, node_id).missed).filter(|missed| *missed != Stamp::NONE)
}

/// Serves [`Request::Meet`].
pub fn answer(node: &Node, peer: &Peer, theirs: &Standing) -> Response {
    let own = standing(node, &peer.node_id);
    let had_gap = gap_of(node, &peer.node_id).is_some();
    meet(node, &peer.node_id, peer.generation, peer.origin, &own, theirs, Asker::Peer);
    if had_gap && !node.peers.is_stale(&peer.node_id) {
        node.inbound.lock().outdate_older(peer);
        // Only an answer lets this node note the peer's clock.
        node.meetings().asked_ms.remove(&peer.node_id);
    }
    Response::Met(own)
}

/// Exchanges standings with a node of the view, unless its release has none.
pub async fn ask(node: Arc<Node>, node_id: String) {
    let view = node.view();
    let Some(member) = view.member(&node_id).filter(|it| Standing::is_in(it.info.protocol)) else { return };
    let asked_ms = node.now_ms();
    let NodeInfo { generation, origin, .. } = member.info;
    node.meetings().asked_ms.insert(node_id.clone(), asked_ms);
    let request = Request::Meet(standing(&node, &node_id));
    let answer = node.peers.ask(&node_id, request, node.peers.patient(ASK_TIMEOUT)).await;
    let Ok(Response::Met(theirs)) = answer else { return };
    let own = standing(&node, &node_id);
    meet(&node, &node_id, generation, origin, &own, &theirs, Asker::ThisNode);
    // A slow answer does not tell when that clock was read.
    let is_quick = own.monotonic_ms <= asked_ms + ASK_TIMEOUT.as_millis() as u64;
    if is_quick && !node.peers.is_stale(&node_id) {
        node.meetings().clocks.insert(origin, (own.monotonic_ms, theirs.monotonic_ms));
    }
}

fn meet(node: &Node, node_id: &str, generation: u64, origin: u64, own: &Standing, theirs: &Standing, asker: Asker) {
    let annex = node.annex();
    if theirs.stamps().iter().any(|it| *it > Stamp::RECEIVED_MAX) {
        return tracing::debug!(peer = node_id, ?theirs, "ignoring a standing that no clock can give");
    }
    // A host that awaits its verdict may still correct its clock.
    if own.followed == Stamp::NONE || theirs.followed != Stamp::NONE || theirs.aged_to == Stamp::NONE {
        node.segment.hlc_follow(theirs.now, node.store.clock());
    }
    age::note(node, node_id, own, theirs);
    if theirs.is_following {
        node.meetings().following.insert(node_id.to_owned());
    } else {
        node.meetings().following.remove(node_id);
    }
    for missed in [own.missed, theirs.missed] {
        note_apart(node, missed.minus_ms(DOUBT_MS));
    }
    let lag_ms = node.meetings().lag_ms(origin, own.monotonic_ms, theirs.monotonic_ms);
    let lag_ms = lag_ms.unwrap_or_else(|| lag_without_clocks(own, theirs));
    let has_no_snapshot = matches!(node.wake(), WakeState::Awake | WakeState::Dropped);
    let is_new = has_no_snapshot && !own.has_keys;
    let is_source = is_new && theirs.is_following && theirs.has_keys && !node.me.client;
    let order = is_source.then(|| node.meetings().compare_source(own.monotonic_ms, theirs.followed));
    // A source that already counts has only made its stamps jump.
    let order = order.filter(|_| node.peers.is_stale(node_id));
    let mine = if order == Some(Ordering::Greater) { Relation::Behind } else { relation(own, theirs, lag_ms) };
    let other = if order == Some(Ordering::Less) { Relation::Behind } else { relation(theirs, own, -lag_ms) };
    if (mine, other) != (Relation::Covered, Relation::Covered) {
        tracing::debug!(peer = node_id, ?mine, ?other, lag_ms, ?own, ?theirs, "met a node");
    }
    let meets_quorum = theirs.is_following && theirs.has_keys && !own.is_following && node.peers.is_stale(node_id);
    if meets_quorum && other == Relation::Covered {
        node.ownership.return_borrowed();
    }
    let mut is_news = false;
    match mine {
        // A host gives up its copies only for those of another.
        Relation::Behind if theirs.has_keys && !theirs.is_behind => {
            annex.horizon.raise(theirs.horizon);
            // A host that has started since cannot tell whether this one's clock has stood still.
            let is_lag_unknown = !own.is_behind && !node.meetings().clocks.contains_key(&origin);
            isolate(node);
            node.meetings().note_judge(node_id, theirs.cluster_time);
            if own.is_following && own.missed != Stamp::NONE {
                node.meetings().alone_since = Some(annex.missed_at.get()).filter(|it| *it != Stamp::NONE);
            }
            let is_new_lag = lag_ms > PAUSE_MAX_MS && !std::mem::replace(&mut node.meetings().has_lost_time, true);
            if is_new_lag || is_lag_unknown && own.followed != Stamp::NONE {
                replace_connections(node);
            }
        }
        // The other now waits for this host's verdict, which only a third one can give.
        Relation::Behind => node.meetings().awaits_verdict = true,
        Relation::Parted(at) if other == mine => {
            if own.stopped != Stamp::NONE {
                separation::resume(node);
            }
            is_news = note_parting(node, node_id, origin, at, own, theirs) && !node.peers.is_stale(node_id);
            annex.followed_at.raise(theirs.followed);
        }
        Relation::Foreign => annex.followed_at.raise(theirs.followed),
        // The link may fail again at once.
        Relation::Covered if own.missed != Stamp::NONE => {
            let synced = node.absences.lock().synced(node_id).unwrap_or_default();
            let mut meetings = node.meetings();
            meetings.synced_before_cut = meetings.synced_before_cut.into_iter().chain([synced]).min();
            meetings.was_without_quorum |= !own.is_following || own.has_failed_over && theirs.has_keys;
        }
        Relation::Parted(_) | Relation::Covered => {}
    }
    let counts = other != Relation::Behind;
    if !counts {
        // It has these numbers too, and says itself from now on whether it has dropped its copies.
        node.meetings().clocks.remove(&origin);
    }
    // Until its verdict a host is on no side. With the horizon of one, it would make the other drop its copies.
    let is_waiting = node.wake() == WakeState::Waiting;
    if counts && mine != Relation::Behind && theirs.followed != Stamp::NONE && !is_waiting {
        annex.horizon.raise(theirs.horizon);
        // The copies that a new host pulls are as old as those of its source.
        if is_new && !own.is_following && (own.followed == Stamp::NONE || theirs.followed < own.followed) {
            annex.followed_at.set(theirs.followed);
            // Its clock may have started by itself, and has jumped only now.
            node.meetings().reading = None;
        }
    }
    // Requests from before the peer's drop may still be on their way. Only its own request is known to follow them.
    let can_own = node.holds_lease() && !node.me.client;
    let may_have_dropped = can_own && gap_of(node, node_id).is_some();
    let counts = counts && (asker == Asker::Peer || !may_have_dropped);
    // The other side's writes to this host's slots are in no batch, because that side gives these slots up.
    is_news |= node.peers.set_met(node_id, generation, counts);
    if is_news && counts && node.peers.parting().is_some() {
        node.ownership.claim_again();
    }
}

/// Stops all use of the copies at once. The next round of the life cycle drops them.
fn isolate(node: &Node) {
    node.table().set_isolated(true);
    node.table().revoke_lease();
    node.end_rest();
    node.peers.health_worsened.notify_one();
}

/// Requests that have waited during the pause look new. Those that are still to come are not read.
/// On the old connections this node's own requests would look late for seconds.
fn replace_connections(node: &Node) {
    node.peers.redial();
    node.inbound.lock().outdate_all();
}

/// Returns whether this segment of the other side is new to the merge.
fn note_parting(node: &Node, node_id: &str, origin: u64, at: Stamp, own: &Standing, theirs: &Standing) -> bool {
    let annex = node.annex();
    let mut absences = node.absences.lock();
    let synced = absences.latest_synced(at..=at.plus_ms(HEARD_EVERY_MS)).or(absences.synced(node_id).map(|_| at));
    let is_known = node.peers.parting().as_ref().is_some_and(|it| it.rivals.get(node_id) == Some(&origin));
    // The two sides end their merges one after the other.
    if (is_known || own.missed == Stamp::NONE) && !node.peers.is_stale(node_id) {
        return false;
    }
    absences.note_parted(node_id);
    annex.note_failover(own.now);
    node.meetings().merging_ms = node.now_ms();
    let is_of_snapshot = node.wake().has_snapshot();
    let slots = match is_of_snapshot {
        // The snapshot must have every key that lived on this side. A clock that is ahead has expired some at the load.
        true if node.lineage().get().is_complete && !age::was_ahead(node) => SlotSet::all(),
        true => SlotSet::new(),
        false => node.peers.held().minus(&annex.provisional.slots().collect()),
    };
    // A snapshot may lack the last writes of its side.
    let floor = Some(theirs.floor).filter(|it| *it != Term::NONE && own.floor == Term::NONE && !is_of_snapshot);
    let has_batches_until = absences.synced(node_id).unwrap_or_default();
    let mut parting = node.peers.parting();
    let parting = parting.get_or_insert_with(|| Parting {
        at,
        has_all_until: None,
        in_batches: at..=has_batches_until,
        slots: SlotSet::new(),
        is_of_snapshot,
        origins: node.segment.origins_apart(),
        has_rival_failed_over: theirs.has_failed_over,
        floor: None,
        followed: own.followed.minus_ms(DOUBT_MS),
        rivals: BTreeMap::new(),
        absent_origins: absences.origins(own.missed.minus_ms(HEARD_EVERY_MS)..=own.missed.plus_ms(HEARD_EVERY_MS)),
    });
    parting.slots.add(&slots);
    parting.at = parting.at.min(at);
    parting.has_all_until = parting.has_all_until.into_iter().chain(synced).min();
    let after_last_lease = parting.has_all_until.unwrap_or(at).plus_ms(2 * LEASE_MS);
    parting.in_batches = after_last_lease..=has_batches_until.min(*parting.in_batches.end());
    parting.floor = parting.floor.into_iter().chain(floor).min();
    parting.rivals.insert(node_id.to_owned(), origin);
    true
}

/// See [`kv_store::segment::annex::Annex::apart_since`].
fn note_apart(node: &Node, since: Stamp) {
    let cell = &node.annex().apart_since;
    cell.set([cell.get(), since].into_iter().filter(|it| *it != Stamp::NONE).min().unwrap_or_default());
}

/// The stamp up to which this host has had every key, and all writes of `member`. `None`: it may lack some.
pub fn synced_with(node: &Node, member: &Member) -> Option<Stamp> {
    if let Some(parting) = node.peers.parting().as_ref() {
        return parting.has_all_until;
    }
    let view = node.view();
    let has_keys_of = |it: &Member| node.replicator.synced_until(&it.info).is_some();
    let has_all = node.table().copies_all() && view.me().is_ready() && sources(&view).all(has_keys_of);
    let synced = node.replicator.synced_until(&member.info).filter(|_| has_all);
    let meetings = node.meetings();
    // The first pull after a cut lacks the slots that this host has held without a quorum.
    synced.filter(|_| !meetings.was_without_quorum).or(meetings.synced_before_cut).filter(|it| *it != Stamp::NONE)
}

/// Keeps the standing current, and asks the nodes that are due.
pub fn tick(node: &Arc<Node>, round: &Round<'_>) {
    let view = node.view();
    let annex = node.annex();
    let table = node.table();
    let now_ms = node.now_ms();
    let has_lease = table.holds_lease(now_ms) && node.state().copies == Copies::Followed;
    let is_source = |it: &Report<'_>| it.is_running && it.sends_batches && node.peers.has_answered_lately(it.node_id);
    let is_pulling = !round.me.has_data() && !round.me.wake.has_snapshot() && round.others.iter().any(is_source);
    if has_lease {
        age::begin(node);
    }
    let reading = node.segment.running_time(node.store.clock()).map(|stamp| (now_ms, stamp));
    let vouched_ms = (now_ms + node.peers.lease_left_ms()).saturating_sub(LEASE_MS);
    let is_following = (has_lease || is_pulling) && !table.is_isolated();
    let mut meetings = node.meetings();
    // Founders start their clocks by themselves.
    if reading.is_some() && meetings.reading.is_none() {
        meetings.asked_ms.clear();
    }
    // A host that wakes from a pause sees the stamps jump while its old lease runs on. It has not followed that far.
    if annex.followed_at.get() == Stamp::NONE || meetings.reading.is_none() {
        meetings.reading = reading;
        meetings.next_reading = reading;
    } else if is_following && meetings.next_reading.is_none_or(|(at_ms, _)| vouched_ms > at_ms) {
        meetings.reading = std::mem::replace(&mut meetings.next_reading, reading);
    }
    if is_following {
        meetings.following_ms = Some(now_ms);
        meetings.awaits_verdict = false;
        meetings.judge.take_if(|_| has_lease);
        meetings.reading.inspect(|(at_ms, stamp)| annex.followed_at.raise(stamp.plus_ms(now_ms - at_ms)));
    }
    let is_merging = !has_lease || round.lacks_keys || round.search.steady_rounds < SILENT_SEED_ROUNDS;
    if is_merging {
        meetings.merging_ms = now_ms;
    }
    let has_merged = now_ms > meetings.merging_ms + MERGED_AFTER_MS;
    if has_merged {
        *node.peers.parting() = None;
        meetings.synced_before_cut = None;
        meetings.was_without_quorum = false;
    }
    if !has_lease {
        note_apart(node, annex.heard_at.get());
    } else if has_merged && !round.others.iter().any(|other| other.is_in_minority) {
        annex.apart_since.set(Stamp::NONE);
    }

    if meetings.clocks.len() > CLOCKS_MAX {
        meetings.clocks.retain(|origin, _| view.members.iter().any(|member| member.info.origin == *origin));
    }
    meetings.asked_ms.retain(|node_id, _| view.has(node_id));
    meetings.following.retain(|node_id| view.has(node_id));
    let is_doubted = |node_id: &str| {
        round.me.wake == WakeState::Waiting
            && round.others.iter().any(|it| it.node_id == node_id && it.may_have_stopped())
    };
    for member in view.others() {
        let node_id = &member.info.node_id;
        // A member that does not vouch may have got the last standing before it had this node in its view.
        let does_not_vouch = !member.info.client && !node.peers.has_answered_lately(node_id);
        let is_unsettled =
            meetings.awaits_verdict || node.peers.is_stale(node_id) || does_not_vouch || is_doubted(node_id);
        let every_ms = if is_unsettled { STALE_EVERY_MS } else { EVERY_MS };
        if meetings.asked_ms.get(node_id).is_none_or(|at_ms| now_ms >= at_ms + every_ms) && node.peers.is_up(node_id) {
            meetings.asked_ms.insert(node_id.clone(), now_ms);
            task::spawn(ask(node.clone(), node_id.clone()));
        }
    }
}

/// The host has dropped its copies, but for those of a source that had `followed` the cluster so far. Those of its
/// neighbours may be as old as the dropped ones, so it meets all nodes again.
pub fn start_over(node: &Node, followed: Stamp) {
    node.annex().followed_at.set(followed);
    node.annex().kept_followed_at.set(Stamp::NONE);
    let judge = node.meetings().judge.take();
    *node.meetings() = Meetings { judge, ..Meetings::default() };
    *node.peers.parting() = None;
    node.peers.forget_meetings();
}
