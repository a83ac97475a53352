//! Visitors log in, change their sessions, log out, and come back with the old cookie. Their requests become the calls of
//! [`tokens`]: a read, a new expiry, and a set or a delete.

use super::*;
use crate::history::How;
use crate::visitors::{Errand, Visit};

const VISITORS: usize = 15;

/// The chance of a request in each step, on each host.
pub(super) const PERCENT: u64 = 1;

pub(super) fn add_visitors(run: &mut Run) {
    run.visitors = (0..VISITORS).map(|_| Visitor::new(run.random.fork())).collect();
    for visitor in &mut run.visitors {
        visitor.ttl_ms = 1 << 30;
        run.workload.keys.push(visitor.session(Use::Mixed));
    }
}

impl Scripts {
    pub(super) fn begin_visit(&mut self, place: HostIndex) {
        let Run { visitors, hosts, world, random, now, .. } = &mut self.run;
        let (number, draw) = (random.below(VISITORS), random.below(10));
        let visitor = &mut visitors[number];
        let is_before = self.absence.cuts.is_empty();
        // The last three log in during the faults.
        if self.absence.leaves_to_other_side(number, place) || is_before && number >= VISITORS - 3 {
            return;
        }
        visitor.errand = match draw {
            _ if visitor.visits.is_empty() => Errand::LogIn,
            0..2 if !is_before => Errand::LogOut,
            0..5 => Errand::Change,
            _ => Errand::Renew,
        };
        hosts[place].machine.as_ref().inspect(|machine| machine.set_time(*now));
        visitor.begin(*now, &hosts[place..=place], &world.config, Injection::Nothing);
    }

    pub(super) fn record_visits(&mut self) {
        let first = self.tokens().end - VISITORS;
        for (key, visitor) in (first..).zip(&self.run.visitors) {
            let records = visitor.visits.iter().flat_map(|visit| records_of(visit, key, visitor.padding));
            // A renewal brings no session back, except as a write of one side of a failover.
            let counts = |it: &Record| self.absence.has_failed_over || !matches!(it.op, Op::Expire { .. });
            self.run.workload.records.extend(records.filter(counts));
        }
    }
}

fn records_of(visit: &Visit, key: usize, padding: usize) -> Vec<Record> {
    let read = visit.opened.and_then(|(_, read)| read.ok().flatten());
    let record = |op, has_found| Record {
        place: visit.place,
        origin: visit.origin,
        key,
        op,
        stamps: Default::default(),
        at: visit.at,
        done: visit.done.unwrap_or(visit.at),
        how: How::Asked,
        ret: Ret::Done(has_found),
        degraded: visit.is_degraded || visit.done.is_none(),
        is_unwitnessed: false,
        incarnation: None,
        text: read.map(|data| data.text(padding)),
        is_concurrent: false,
        lacks_copies: false,
    };
    let set = visit.wrote.map(|data| Op::Set { value: data.text(padding), ttl_ms: None, kind: None, over: None });
    let delete = (visit.errand == Errand::LogOut && read.is_some()).then_some(Op::Del);
    let opening = [Op::Get { bytes: true }, Op::Expire { ttl_ms: None }].map(|op| record(op, read.is_some()));
    opening.into_iter().chain(set.or(delete).map(|op| record(op, true))).collect()
}
