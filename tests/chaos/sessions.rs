//! What visitors may expect: a request sees the writes before it, the login stays, and `session_start()` is quick.
//!
//! A session counts its writes. A request must read a version with at least as many writes as any that was written
//! before it. Without a fork that is the write of the request before; after a fork it is the version with more writes.

use std::collections::{BTreeMap, HashMap};

use support::control::Delays;

use crate::checker::{Finding, SETTLE, STARVED, ms};
use crate::hosts::TIMEOUT;
use crate::plan::{Cut, Fault};
use crate::run::{Run, Span};
use crate::totals::LAG_NS;
use crate::visits::{Outcome, Visit};

/// The longest wait of `session_start()` after the last fault.
const WAIT_NS: u64 = 1_000_000_000;

/// A dead or paused host leaves the view within this time, and its locks end.
const DETECTION_NS: u64 = 2_000_000_000;

/// Everything about sessions.
pub fn sessions(run: &Run) -> Vec<Finding> {
    History::new(&run.record.visits, &run.spans, &run.delays, run.began, run.plan.hosts).findings()
}

/// A time in which some hosts may not reach each other within a call's timeout, their recovery included.
struct Separation<'a> {
    from: u64,
    to: u64,
    /// `None`: the machine stalled.
    fault: Option<&'a Fault>,
}

impl<'a> Separation<'a> {
    fn of(span: &'a Span) -> Option<Self> {
        let recovery = match span.fault {
            // A dead host serves no request, and a new one waits for the cluster.
            Fault::KillHost(_) => return None,
            _ if span.fault.is_hard() => SETTLE.as_nanos() as u64,
            // A confirmed call takes two round trips.
            Fault::Slow(_, ms) | Fault::Reorder(_, ms) if 4 * ms >= TIMEOUT.as_millis() as u64 => WAIT_NS,
            _ => return None,
        };
        Some(Self { from: span.from, to: span.to + recovery, fault: Some(&span.fault) })
    }

    fn overlaps(&self, from: u64, to: u64) -> bool {
        self.from <= to && from <= self.to
    }

    fn separates(&self, one: usize, other: usize) -> bool {
        one != other
            && match self.fault {
                Some(Fault::Partition(Cut::Halves(side) | Cut::OneWay(side))) => {
                    side.contains(&one) != side.contains(&other)
                }
                Some(fault) => fault.hosts().iter().any(|host| [one, other].contains(host)),
                None => true,
            }
    }
}

/// The requests of a run by their start, and its faults.
struct History<'a> {
    visits: &'a [Visit],
    spans: &'a [Span],
    delays: &'a Delays,
    began: u64,
    hosts: usize,
    /// By their start.
    separations: Vec<Separation<'a>>,
}

impl<'a> History<'a> {
    fn new(visits: &'a [Visit], spans: &'a [Span], delays: &'a Delays, began: u64, hosts: usize) -> Self {
        let stalls = delays.0.iter().filter(|(_, late)| *late > TIMEOUT.as_nanos() as u64).map(|(at, late)| {
            let recovery = if *late > STARVED.as_nanos() as u64 { SETTLE.as_nanos() as u64 } else { 0 };
            Separation { from: at - late, to: at + recovery, fault: None }
        });
        let mut separations: Vec<_> = spans.iter().filter_map(Separation::of).chain(stalls).collect();
        separations.sort_by_key(|separation| separation.from);
        Self { visits, spans, delays, began, hosts, separations }
    }

    fn findings(&self) -> Vec<Finding> {
        vec![self.reads(), self.writes(), self.logins(), self.waits()]
    }

    /// When every host has a write that was made at this time.
    fn replicated(&self, written: u64) -> u64 {
        let after = |at: u64, next: &Separation| if next.overlaps(at, at + LAG_NS) { next.to } else { at };
        self.separations.iter().fold(written, after) + LAG_NS
    }

    /// Why `reader` may miss what `writer` wrote at the time `written`.
    fn excuse(&self, writer: &Visit, written: u64, reader: &Visit) -> Option<&'static str> {
        let replicated = self.replicated(written);
        let killed = |span: &Span| {
            span.fault == Fault::KillHost(writer.host)
                && writer.start < span.to
                && span.from <= replicated.min(reader.opened)
        };
        if self.spans.iter().any(killed) {
            return Some("kill-host");
        }
        let mut meanwhile = self.separations.iter().filter(|one| one.overlaps(writer.start, reader.opened));
        let separation = meanwhile.find(|one| one.separates(writer.host, reader.host))?;
        (reader.start < replicated).then(|| separation.fault.map_or("machine stalled", Fault::kind))
    }

    fn reads(&self) -> Finding {
        let mut finding = Finding::new(7, "session reads");
        let by_name: HashMap<&str, &Visit> = self.visits.iter().map(|visit| (visit.name.as_str(), visit)).collect();
        let mut excused: BTreeMap<&str, usize> = BTreeMap::new();
        let mut moved = 0;
        for (index, reader) in self.visits.iter().enumerate().filter(|(_, visit)| visit.outcome == Outcome::Known) {
            let source = by_name.get(reader.read.as_str());
            let Some(source) = source.filter(|one| one.visitor == reader.visitor && one.writes + 1 == reader.writes)
            else {
                finding.check(false, || format!("no request wrote this version: {}", self.line(reader)));
                continue;
            };
            moved += usize::from(source.host != reader.host);
            let newer =
                |one: &&Visit| one.visitor == reader.visitor && one.writes >= reader.writes && one.warnings.is_empty();
            let (mut excuse, mut missed) = (None, None);
            for writer in self.visits[..index].iter().rev().filter(newer) {
                let Some(written) = writer.closed.filter(|closed| *closed <= reader.start) else { continue };
                match self.excuse(writer, written, reader) {
                    Some(reason) => excuse = excuse.or(Some(reason)),
                    None => missed = missed.or(Some(writer)),
                }
            }
            match (missed, excuse) {
                (Some(writer), _) => {
                    finding.check(false, || format!("{} missed {}", self.line(reader), self.line(writer)))
                }
                (None, Some(reason)) => *excused.entry(reason).or_default() += 1,
                (None, None) => finding.checked += 1,
            }
        }
        finding.check(moved > 0, || "no request read what another host wrote".to_owned());
        finding.notes.push(format!("{moved} requests read another host's write; older versions excused: {excused:?}"));
        finding
    }

    /// A write fails only in trouble. Without trouble, the lock keeps a reload out until the request before it ends.
    fn writes(&self) -> Finding {
        let mut finding = Finding::new(7, "session writes");
        let (mut refused, mut simultaneous) = (0, 0);
        for (index, visit) in self.visits.iter().enumerate() {
            let Some(closed) = visit.closed else { continue };
            let mut later = self.visits[index + 1..].iter().take_while(|next| next.start < closed);
            let forked = later
                .any(|next| next.visitor == visit.visitor && next.outcome == Outcome::Known && next.read == visit.read);
            let killed =
                |span: &Span| span.fault.may_lose() && span.from <= closed && visit.start <= span.to + DETECTION_NS;
            if self.separations.iter().any(|one| one.overlaps(visit.start, closed)) || self.spans.iter().any(killed) {
                refused += usize::from(!visit.warnings.is_empty());
                simultaneous += usize::from(forked && visit.warnings.is_empty());
            } else {
                finding.check(visit.warnings.is_empty() && !forked, || {
                    format!("refused, or not locked: {}", self.line(visit))
                });
            }
        }
        finding
            .notes
            .push(format!("excused in trouble: {refused} got a warning, {simultaneous} raced a reload without one"));
        finding
    }

    fn logins(&self) -> Finding {
        let mut finding = Finding::new(7, "logins");
        let mut excused = 0;
        for visit in self.visits.iter().filter(|visit| matches!(visit.outcome, Outcome::Known | Outcome::LoggedOut)) {
            // A new segment has no sessions until it reaches another host.
            let isolated = |span: &Span| {
                let cut_off = |other: usize| {
                    let lasts = |one: &&Separation| one.from <= span.to && visit.start <= one.to;
                    self.separations.iter().filter(lasts).any(|one| one.separates(visit.host, other))
                };
                let mut others = (0..self.hosts).filter(|host| *host != visit.host);
                span.fault == Fault::KillHost(visit.host) && span.from <= visit.start && others.all(cut_off)
            };
            if visit.outcome == Outcome::LoggedOut && visit.degraded && self.spans.iter().any(isolated) {
                excused += 1;
            } else {
                finding.check(visit.outcome == Outcome::Known, || self.line(visit));
            }
        }
        finding.notes.push(format!("{excused} empty sessions excused: a new host could reach no other host"));
        finding
    }

    /// Until when a fault may keep a request waiting.
    fn blocks_until(span: &Span, visit: &Visit) -> u64 {
        match span.fault {
            Fault::StopHost(host) | Fault::StopNode(host) if host == visit.host => span.to,
            Fault::StopHost(_) | Fault::StopNode(_) | Fault::KillHost(_) => span.to.min(span.from + DETECTION_NS),
            _ if Separation::of(span).is_some() => span.to,
            _ => 0,
        }
    }

    fn waits(&self) -> Finding {
        let mut finding = Finding::new(5, "session waits");
        let (mut slow, mut failed) = (0, 0);
        for visit in self.visits {
            let took = visit.opened - visit.start;
            if took <= WAIT_NS && visit.outcome != Outcome::Failed {
                finding.checked += 1;
                continue;
            }
            let begun = || self.spans.iter().filter(|span| span.from <= visit.opened);
            let free = begun().map(|span| Self::blocks_until(span, visit)).fold(visit.start, u64::max);
            let in_time = visit.opened <= free + WAIT_NS + 3 * self.delays.worst_between(visit.start, visit.opened);
            // A stopped process may hold a lock of the segment.
            let stops = [Fault::StopHost(visit.host), Fault::StopNode(visit.host)];
            let stopped = begun().any(|span| stops.contains(&span.fault) && visit.start <= span.to);
            match visit.outcome {
                Outcome::Failed if in_time && stopped => failed += 1,
                outcome if in_time && outcome != Outcome::Failed => slow += 1,
                _ => finding.check(false, || format!("{:.0} ms: {}", ms(took), self.line(visit))),
            }
        }
        finding
            .notes
            .push(format!("excused: {slow} waited over a second in a fault, {failed} failed on a stopped host"));
        if let Some(slowest) = self.visits.iter().max_by_key(|visit| visit.opened - visit.start) {
            finding.notes.push(format!("the slowest: {}", self.line(slowest)));
        }
        finding
    }

    /// A request in one line, with times from the start of the load.
    fn line(&self, visit: &Visit) -> String {
        let at = |ns: u64| format!("{:.3}", ms(ns.saturating_sub(self.began)) / 1e3);
        let Visit { visitor, name, outcome, read, writes, owner, warnings, .. } = visit;
        let (start, opened, closed) = (at(visit.start), at(visit.opened), visit.closed.map_or("never".into(), at));
        let degraded = if visit.degraded { ", degraded" } else { "" };
        let comma = if warnings.is_empty() { "" } else { ", " };
        format!(
            "[visitor {visitor}, {name} at {start}..{opened} s, closed {closed}: {outcome:?}, read write {writes} of \
             {read}, owner {owner}{degraded}{comma}{warnings}]"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// A login, a request that reads it, and then these: host, start in ms, index of the request that it reads.
    fn requests(more: &[(usize, u64, usize)]) -> Vec<Visit> {
        let mut visits = crate::visits::parse(0, "O\t0\t0\t1\t2\tlogin\t\t0\t0\thost2\t\nC\t3\t0\t\nO\t0");
        for &(host, at, read) in [(1, 100, 0)].iter().chain(more) {
            visits.push(Visit {
                host,
                name: visits.len().to_string(),
                start: at * MS,
                opened: (at + 1) * MS,
                closed: Some((at + 10) * MS),
                outcome: Outcome::Known,
                read: read.to_string(),
                writes: visits[read].writes + 1,
                ..visits[0].clone()
            });
        }
        visits
    }

    /// The broken rules, with a fault from second 1 to second 5.
    fn broken(visits: &[Visit], fault: Fault) -> String {
        let spans = [Span { fault, from: 1_000 * MS, to: 5_000 * MS, moments: Vec::new() }];
        let findings = History::new(visits, &spans, &Delays(Vec::new()), 0, 3).findings();
        findings.iter().filter(|finding| !finding.violations.is_empty()).map(|finding| finding.rule).collect()
    }

    fn cut(host: usize) -> Fault {
        Fault::Partition(Cut::Halves(vec![host]))
    }

    #[test]
    fn a_missed_write_needs_a_fault_between_writer_and_reader() {
        let visits = requests(&[(0, 2_000, 1), (1, 2_100, 1)]);
        assert_eq!(broken(&visits, cut(0)), "");
        for fault in [cut(2), Fault::StopHost(2), Fault::KillHost(2), Fault::Rolling] {
            assert_eq!(broken(&visits, fault), "session reads");
        }
        assert_eq!(broken(&requests(&[(0, 2_000, 0)]), cut(0)), "session reads", "written long before the cut");
    }

    #[test]
    fn after_a_cut_the_version_with_more_writes_wins() {
        let reading = |read| requests(&[(0, 2_000, 1), (0, 2_100, 2), (1, 2_200, 1), (1, 11_000, read)]);
        assert_eq!(broken(&reading(3), cut(0)), "");
        assert_eq!(broken(&reading(4), cut(0)), "session reads");
    }

    #[test]
    fn a_logout_and_a_missing_lock_are_found() {
        let mut visits = requests(&[(1, 2_000, 1)]);
        (visits[2].outcome, visits[2].degraded) = (Outcome::LoggedOut, true);
        assert_eq!(broken(&visits, cut(1)), "logins");
        assert_eq!(broken(&visits, Fault::KillHost(1)), "logins");
        assert_eq!(broken(&requests(&[(0, 200, 1), (1, 202, 1)]), cut(0)), "session writes");
    }

    #[test]
    fn a_wait_ends_a_second_after_its_cause() {
        for (fault, limit) in [(cut(1), 6_000), (Fault::StopHost(1), 4_000), (Fault::KillWorker(1), 2_100)] {
            let mut visits = requests(&[(0, 1_100, 1)]);
            (visits[2].opened, visits[2].closed) = (limit * MS, None);
            assert_eq!(broken(&visits, fault.clone()), "");
            visits[2].opened += MS;
            assert_eq!(broken(&visits, fault), "session waits");
        }
    }
}
