//! Judges what visitors have seen of their sessions.

use kv_store::error::Refusal;

use super::check::Verdict;
use super::exceptions::Exception;
use super::faults::Fault;
use super::run::Run;
use super::run::chronicle::Size;
use super::visitors::{Visit, Visitor};

/// No request waits longer than this for its session once all hosts reach each other.
const WAIT_MAX_MS: u64 = 200;

/// An attempt to connect that began before the heal takes so long.
const CONNECT_MS: u64 = 1_000;

/// A silent holder keeps its lock for so long, plus two timeouts of the waiter's host (design/sessions.md).
const SILENCE_MS: u64 = 500;

pub fn check(run: &Run, verdict: &mut Verdict) {
    for visitor in &run.visitors {
        verdict.visits += visitor.visits.len() as u64;
        waits(run, visitor, verdict);
        sequence(run, visitor, verdict);
        end(run, visitor, verdict);
    }
}

fn waits(run: &Run, visitor: &Visitor, verdict: &mut Verdict) {
    let holders = visitor.visits.iter().filter(|it| it.opened.is_some() && it.done.is_none());
    let died_at = holders.map(|holder| holder.at).min().unwrap_or(u64::MAX);
    // The timeout has grown on a host that has just woken from a pause.
    let unlocked_at = |visit: &Visit| if died_at < visit.at { visit.at + SILENCE_MS + 2 * visit.timeout_ms } else { 0 };
    // A connection that has stood through a cut stays silent until the simulated kernel sends again.
    let connected_at = |visit: &Visit| (visit.at.max(run.plan.heal) + CONNECT_MS).max(run.chronicle.disturbed_at);
    let reachable_at = |visit: &Visit| connected_at(visit).max(unlocked_at(visit));
    let is_late = |visit: &&Visit| visit.opened.is_some_and(|(at, _)| at > reachable_at(visit) + WAIT_MAX_MS);
    let late = visitor.visits.iter().find(is_late);
    verdict.violations.extend(late.map(|visit| format!("session {}: waited too long: {visit:?}", visitor.id)));
}

/// A request sees what the one before it wrote, unless a fault lies between the two, or an earlier one has made a rival
/// version. What happens to the owner, or to any third host, is no excuse while every member keeps the session.
fn sequence(run: &Run, visitor: &Visitor, verdict: &mut Verdict) {
    for (before, visit) in visitor.visits.iter().zip(visitor.visits.iter().skip(1)) {
        let (Some(wrote), Some((_, read))) = (before.wrote, visit.opened) else { continue };
        let is_apart = are_apart(run, before, visit);
        verdict.visits_judged += u64::from(!is_apart);
        let earlier = visitor.visits.windows(2).take_while(|pair| pair[1].at < visit.at);
        let had_trouble = || earlier.clone().any(|pair| are_apart(run, &pair[0], &pair[1]));
        let exception = match read {
            Ok(Some(read)) if read == wrote => continue,
            Ok(None) if has_copy(run, visitor, visit) => None,
            _ if is_apart => Some(Exception::SessionApart),
            Ok(Some(read)) if read.writes >= wrote.writes || has_two_lives(visitor) => {
                // A snapshot can bring back a version that the last request could not read, because its keepers had died.
                let author = visitor.visits.iter().find(|it| it.wrote == Some(read) && has_any_ended(run, it, before));
                had_trouble().then_some(Exception::SessionApart).or(author.and_then(|it| is_lost(run, visitor, it)))
            }
            Ok(None) if wrote.writes == 1 && visitor.visits[0].done.is_none() => Some(Exception::FirstRequestDied),
            Err(refusal) if refusal == Refusal::Busy.into() && is_thread_paused(run, visit) => {
                Some(Exception::BusyShard)
            }
            Err(_) if is_out_of_reach(run, visitor, visit) => Some(Exception::SessionOutOfReach),
            _ => None,
        };
        let exception = exception.or(is_lost(run, visitor, before).filter(|_| has_any_ended(run, before, visit)));
        verdict.fail_unless(exception, format!("session {}: {visit:?} follows {before:?}", visitor.id));
    }
}

/// Whether the host of the request has had a copy of the session since the cluster was settled.
fn has_copy(run: &Run, visitor: &Visitor, visit: &Visit) -> bool {
    let first_write = visitor.visits.iter().find_map(|it| it.wrote.and(it.done));
    let started_at = run.chronicle.ends.iter().rfind(|end| end.place == visit.place && end.at <= visit.at);
    let since = first_write.max(started_at.map(|end| end.at)).max(run.plan.first_start(visit.place));
    let keeps_all = run.plan.client != Some(visit.place) && run.hosts.len() <= run.config().copy_all_max as usize;
    keeps_all && first_write.is_some() && since.is_some_and(|since| run.chronicle.has_settled(since, visit.at))
}

fn has_any_ended(run: &Run, before: &Visit, visit: &Visit) -> bool {
    let between = before.at..=visit.done.unwrap_or(u64::MAX);
    run.chronicle.ends.iter().any(|end| between.contains(&end.at))
}

/// When the cluster is whole the session has as many writes as any host that still lives has given it.
fn end(run: &Run, visitor: &Visitor, verdict: &mut Verdict) {
    let Some((last, earlier)) = visitor.visits.split_last() else { return };
    let read = last.opened.and_then(|(_, read)| read.ok().flatten());
    let has_more = |visit: &&Visit| visit.done.is_some() && visit.wrote.map(|it| it.writes) > read.map(|it| it.writes);
    for visit in earlier.iter().rev().filter(has_more) {
        let has_yielded = read.is_some() && has_two_lives(visitor);
        let exception = is_lost(run, visitor, visit).or(has_yielded.then_some(Exception::SessionApart));
        verdict.fail_unless(exception, format!("session {}: ends with {last:?} after {visit:?}", visitor.id));
        // The placeholder of lost bytes hides all earlier versions for 30 s.
        if exception.is_none() || matches!(last.opened, Some((_, Err(_)))) {
            return;
        }
    }
}

pub fn slot_of(visitor: &Visitor) -> u16 {
    kv_store::placement::slot(format!("session:{{{}}}", visitor.id).as_bytes())
}

/// Every member has a spare copy of a large session, unless its memory is full.
fn size_of(run: &Run, visitor: &Visitor) -> Size {
    if visitor.padding != 0 && run.pages.is_some() { Size::Large } else { Size::Small }
}

/// The exception by which deaths may have taken what `visit` wrote.
fn is_lost(run: &Run, visitor: &Visitor, visit: &Visit) -> Option<Exception> {
    let done = visit.done.unwrap_or(visit.at);
    let mut deaths = run.kills.iter().filter(|kill| kill.machine_too && kill.at >= visit.at);
    let was_unsent = is_isolated(run, visit) || is_alone(run, visit);
    if was_unsent && deaths.any(|kill| !run.chronicle.has_settled(done, kill.at)) {
        return Some(Exception::DiedWithOnlyCopy);
    }
    run.holders_died(slot_of(visitor), size_of(run, visitor), visit.at, done)
}

/// Whether the request's host need not keep the session, and the hosts that do were in trouble.
fn is_out_of_reach(run: &Run, visitor: &Visitor, visit: &Visit) -> bool {
    let is_client = run.plan.client == Some(visit.place);
    let is_scarce = size_of(run, visitor) == Size::Large || run.hosts.len() > run.config().copy_all_max as usize;
    let troubled = other_members(run, visit).filter(|place| is_away(run, *place, visit)).count();
    is_client && is_alone(run, visit) || is_scarce && troubled > run.config().replicas as usize
}

/// Whether a host has begun the session anew, because it could not hear of the first request. One of the two lives yields.
fn has_two_lives(visitor: &Visitor) -> bool {
    visitor.visits.iter().skip(1).any(|visit| matches!(visit.opened, Some((_, Ok(None)))))
}

/// Whether the request's host died or left under it.
fn is_interrupted(run: &Run, visit: &Visit) -> bool {
    let Some(done) = visit.done else { return true };
    let mut events = run.plan.faults.iter().rev().filter(|(at, _)| (visit.at..=done).contains(at));
    events.any(|(_, fault)| *fault == Fault::Leave(visit.place))
}

/// Whether the request's own host could not reach all others, or died or left under it.
fn is_isolated(run: &Run, visit: &Visit) -> bool {
    is_interrupted(run, visit) || run.plan.is_host_troubled(visit.place, visit.at, visit.done.unwrap_or(u64::MAX))
}

/// Whether a fault lies between the hosts of two requests.
fn are_apart(run: &Run, writer: &Visit, reader: &Visit) -> bool {
    is_interrupted(run, writer)
        || is_interrupted(run, reader)
        || run.plan.is_line_troubled([writer.place, reader.place], writer.at, reader.done.unwrap_or(u64::MAX))
}

/// The other members that had started before the request.
fn other_members(run: &Run, visit: &Visit) -> impl Iterator<Item = usize> {
    let has_started = |place| run.plan.first_start(place).is_some_and(|at| at < visit.at);
    (0..run.plan.places)
        .filter(move |place| *place != visit.place && Some(*place) != run.plan.client && has_started(*place))
}

/// Whether the host at `place` was in trouble during the request, or had ended and was not back in a settled cluster.
fn is_away(run: &Run, place: usize, visit: &Visit) -> bool {
    let done = visit.done.unwrap_or(u64::MAX);
    let mut ends = run.chronicle.ends.iter().filter(|end| end.place == place && end.at <= done);
    run.plan.is_host_troubled(place, visit.at, done)
        || ends.any(|end| run.origin(place) == 0 || !run.chronicle.has_settled(end.at, visit.at))
}

/// Whether all other members were away during the request.
fn is_alone(run: &Run, visit: &Visit) -> bool {
    other_members(run, visit).all(|place| is_away(run, place, visit))
}

/// Whether a thread was paused inside a shard's lock during the request. The store then refuses the keys of that shard.
fn is_thread_paused(run: &Run, visit: &Visit) -> bool {
    run.plan.faults.iter().any(|(_, fault)| {
        let end = visit.done.unwrap_or(u64::MAX);
        matches!(fault, Fault::PauseInShards { place, .. } if run.plan.is_host_troubled(*place, visit.at, end))
    })
}
