//! Judges what visitors have seen of their sessions.

use kv_store::error::Refusal;

use super::check::Verdict;
use super::faults::Fault;
use super::run::Run;
use super::visitors::{Visit, Visitor};

/// No request waits longer than this for its session after the last fault. An attempt to connect that began before the
/// heal takes a second of it.
const WAIT_MAX_MS: u64 = 1_200;

pub fn check(run: &Run, verdict: &mut Verdict) {
    for visitor in &run.visitors {
        verdict.visits += visitor.visits.len() as u64;
        let wrong = waits(run, visitor).or_else(|| sequence(run, visitor, verdict)).or_else(|| end(run, visitor));
        verdict.violations.extend(wrong.map(|what| format!("session {}: {what}", visitor.id)));
    }
}

fn waits(run: &Run, visitor: &Visitor) -> Option<String> {
    let is_late = |visit: &&Visit| visit.opened.is_some_and(|(at, _)| at > visit.at.max(run.plan.heal) + WAIT_MAX_MS);
    visitor.visits.iter().find(is_late).map(|visit| format!("waited too long: {visit:?}"))
}

/// A request sees what the one before it wrote, unless the host of one of them is in trouble, or was when it wrote a rival
/// version. What happens to the owner, or to any third host, is no excuse.
fn sequence(run: &Run, visitor: &Visitor, verdict: &mut Verdict) -> Option<String> {
    for pair in visitor.visits.windows(2) {
        let (before, visit) = (&pair[0], &pair[1]);
        let (Some(wrote), Some((_, read))) = (before.wrote, visit.opened) else { continue };
        let is_wiped = run.wiped_at.is_some_and(|at| (before.at..=visit.at).contains(&at));
        if is_wiped || is_isolated(run, before) || is_isolated(run, visit) {
            continue;
        }
        // A client has no bytes of a large session. It cannot open one while all members are down.
        if read.is_err() && run.plan.client == Some(visit.place) && is_alone(run, visit) {
            continue;
        }
        if read == Err(Refusal::Busy.into()) && is_thread_paused(run, visit) {
            continue;
        }
        verdict.visits_judged += 1;
        let is_rival = match read {
            Ok(Some(read)) => read.writes >= wrote.writes || has_two_lives(visitor),
            // The first request has created the session empty, and died. This life may win.
            Ok(None) => wrote.writes == 1 && visitor.visits[0].done.is_none(),
            Err(_) => false,
        };
        let had_trouble = visitor.visits.iter().any(|earlier| earlier.at < visit.at && is_isolated(run, earlier));
        if read != Ok(Some(wrote)) && !(is_rival && had_trouble) {
            return Some(format!("{visit:?} follows {before:?}"));
        }
    }
    None
}

/// When the cluster is whole the session has as many writes as any host that still lives has given it.
fn end(run: &Run, visitor: &Visitor) -> Option<String> {
    let (last, earlier) = visitor.visits.split_last()?;
    let is_lost = |visit: &Visit| {
        // A client has no bytes of a large session.
        run.plan.survivors_since(visit.at).all(|place| Some(place) == run.plan.client)
            || run.kills.iter().any(|kill| {
                kill.machine_too && kill.at >= visit.at && (is_isolated(run, visit) || is_alone(run, visit))
            })
    };
    let kept = earlier.iter().filter(|visit| visit.done.is_some() && !is_lost(visit)).filter_map(|visit| visit.wrote);
    let most = kept.map(|data| data.writes).max()?;
    let read = last.opened.and_then(|(_, read)| read.ok().flatten());
    let holds = read.is_some_and(|read| read.writes >= most || has_two_lives(visitor));
    (!holds).then(|| format!("had {most} writes, and at the end: {last:?}"))
}

/// Whether a host has begun the session anew, because it could not hear of the first request. One of the two lives yields.
fn has_two_lives(visitor: &Visitor) -> bool {
    visitor.visits.iter().skip(1).any(|visit| matches!(visit.opened, Some((_, Ok(None)))))
}

/// Whether the request's own host could not reach all others, or died or left under it.
fn is_isolated(run: &Run, visit: &Visit) -> bool {
    let Some(done) = visit.done else { return true };
    let leaves = run.plan.faults.iter().any(|(at, fault)| *fault == Fault::Leave(visit.place) && *at <= done);
    leaves || run.plan.is_host_troubled(visit.place, visit.at, done)
}

/// Whether all other members were in trouble during the request.
fn is_alone(run: &Run, visit: &Visit) -> bool {
    let mut others = (0..run.plan.hosts).filter(|place| *place != visit.place && Some(*place) != run.plan.client);
    others.all(|place| run.plan.is_host_troubled(place, visit.at, visit.done.unwrap_or(u64::MAX)))
}

/// Whether a thread was paused inside a shard's lock during the request. The store then refuses the keys of that shard.
fn is_thread_paused(run: &Run, visit: &Visit) -> bool {
    run.plan.faults.iter().any(|(_, fault)| {
        let end = visit.done.unwrap_or(u64::MAX);
        matches!(fault, Fault::PauseInShards { place, .. } if run.plan.is_host_troubled(*place, visit.at, end))
    })
}
