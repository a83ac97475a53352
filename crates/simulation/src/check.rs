//! Judges a run: copies that agree, sums that are exact, deletes that stay.

mod answers;
pub mod excuses;
mod flags;
mod totals;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use kv_store::record::{Body, State};
use kv_store::segment::table::Owner;
use kv_store::store::{Op, counter_value};

use super::exceptions::Exception;
use super::history::{Counted, Record, Ret, Use};
use super::host::Machine;
use super::network::HostIndex;
use super::run::{Run, is_lossless};

/// Two copies' remaining times may differ by this: the time on the way is not taken off.
const TTL_APART_MS: u64 = 1_000;

/// The same where a copy may have waited on a line that was cut.
const TTL_HELD_MS: u64 = 1_000;

/// What has a deadline that a run sees the end of lives for so long at the most.
const SHORT_TTL_MS: u64 = 2_500;

/// Without faults a share reaches its owner within this time.
const HANDOFF_MS: u64 = 1_000;

/// A node waits so long for the reply of a host that has just left, before it counts the increment itself.
const LATE_REPLY_MS: u64 = 2_000;

/// A check of the outcome that a run's faults can switch off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A counter has its exact sum: no loss is excused.
    ExactSum,
    Gapless,
    FreshRead,
    DegradedAnswer,
    WindowEnds,
    Retired,
    LastWrite,
    OneWinner,
    EveryWord,
    NoMeansNo,
    /// A deleted key stayed away although its tombstone had ended.
    EndedTombstone,
    /// Some host did not keep some key at the end.
    AboveCopyAllMax,
    FullMemory,
    /// A lock had a second winner, or a counter began again, and the answer had to be flagged.
    RepeatIsFlagged,
    /// A run without faults had enough hosts for a takeover to flag a slot.
    NoFalseFlag,
}

/// What a run came to.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// What must not be.
    pub violations: Vec<String>,
    /// So many of them, the first ones, are broken invariants.
    pub broken: usize,
    /// The exceptions without which it would have had more violations.
    pub excused: BTreeSet<Exception>,
    /// How long it lasted.
    pub simulated_ms: u64,
    /// Times that two nodes counted as owners of one key at once.
    pub forks: u64,
    /// Calls.
    pub calls: u64,
    /// Those answered degraded.
    pub degraded: u64,
    /// Increments lost and accounted for.
    pub lost: u64,
    /// Injected faults that were played.
    pub injected: u64,
    /// The checks that had something to compare and no excuse.
    pub judged: BTreeSet<Check>,
    /// The counters that got calls.
    pub counters: u64,
    /// Those that had to end exactly as on one host.
    pub counters_exact: u64,
    /// The same for the values that all hosts write.
    pub tokens: u64,
    pub tokens_exact: u64,
    /// The same for sessions.
    pub sessions: u64,
    pub sessions_exact: u64,
    /// Requests of visitors.
    pub visits: u64,
    /// Those that had to see what the one before had written.
    pub visits_judged: u64,
}

impl Verdict {
    /// Records a violation, or the exception that excuses it.
    pub fn fail_unless(&mut self, exception: Option<Exception>, what: String) {
        match exception {
            Some(exception) => _ = self.excused.insert(exception),
            None => self.violations.push(what),
        }
    }

    /// One violation.
    pub fn failed(what: String) -> Self {
        Self { violations: vec![what], ..Self::default() }
    }
}

/// What a script would see of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    Absent,
    Int(i128),
    Bytes(bytes::Bytes),
    /// Bytes of this length that other hosts have.
    Placeholder(u32),
}

fn seen(state: Option<&State>) -> (Seen, Option<u64>) {
    let Some(state) = state else { return (Seen::Absent, None) };
    match &state.body {
        Body::Tombstone(_) => (Seen::Absent, None),
        Body::Counter(_) => (Seen::Int(counter_value(state).expect("a counter").into()), state.ttl_ms),
        Body::Bytes(bytes) => (Seen::Bytes(bytes.clone()), state.ttl_ms),
        Body::Placeholder { len } => (Seen::Placeholder(*len), state.ttl_ms),
    }
}

fn read(machine: &Machine, run: &Run, key: usize) -> (Seen, Option<u64>) {
    seen(machine.store.state(run.workload.keys[key].key.as_key()).unwrap().as_ref())
}

/// The running hosts that must have a key: all, or above `copy_all_max` its owner and the replicas.
pub fn keepers(run: &Run, key: usize) -> impl Iterator<Item = (HostIndex, &Machine)> {
    let slot = run.workload.keys[key].slot;
    let is_small = run.hosts.len() <= run.config().copy_all_max as usize;
    let keepers = run.running().filter(move |(host, _, process)| {
        let members = || crate::keepers::Members::of(&process.node.peers.view());
        is_small || run.holds(host.place, slot) || members().keeps(&host.node_id, slot, run.config())
    });
    keepers.map(|(host, machine, _)| (host.place, machine))
}

/// What a key is on a host that has all of it; if there is none, on any.
fn whole(run: &Run, key: usize) -> Option<(HostIndex, (Seen, Option<u64>))> {
    let mut copies = keepers(run, key).map(|(place, machine)| (place, read(machine, run, key)));
    let first = copies.next()?;
    let is_whole = |(_, (seen, _)): &(HostIndex, (Seen, _))| !matches!(seen, Seen::Placeholder(_));
    Some(if is_whole(&first) { first } else { copies.find(is_whole).unwrap_or(first) })
}

pub fn name_of(run: &Run, key: usize) -> String {
    let usage = &run.workload.keys[key];
    format!("{} ({:?})", String::from_utf8_lossy(usage.key.as_bytes()), usage.usage)
}

/// Whether everybody is ready, nothing is open, and all copies are equal.
pub fn agreement(run: &Run) -> Result<(), String> {
    run.all_ready()?;
    let running = run.running().count();
    for (host, machine, process) in run.running() {
        let members = process.node.peers.view().members.len();
        if members != running {
            return Err(format!("n{} sees {members} members of {running}", host.place));
        }
        if !machine.segment.table().holds_lease(process.node.store.clock().now_ms()) {
            return Err(format!("n{} does not speak for the cluster", host.place));
        }
        let table = machine.segment.table();
        let others = table.members.iter().filter(|cell| cell.is_present() && cell.origin() != machine.segment.origin());
        if let Some(cell) = others.into_iter().find(|cell| !cell.takes_calls()) {
            return Err(format!("n{} does not call {} (yet)", host.place, cell.node_id.get()));
        }
        if !process.node.handoff.all_delivered() {
            let parked = process.node.handoff.any_parked();
            let text = parked.map(|key| String::from_utf8_lossy(key.as_key().name).into_owned());
            return Err(format!("n{} has shares that are not home, such as of {text:?}", host.place));
        }
        if super::php::unresolved(machine) != 0 && is_lossless(&run.plan) {
            return Err(format!("n{} has calls whose fate is open", host.place));
        }
    }
    if run.forked_now() != 0 {
        return Err("a slot has two owners".to_owned());
    }
    for key in &run.workload.keys {
        let mut owners = run.running().map(|(host, machine, _)| (host.place, owner_of(machine, key.slot)));
        let Some((first_place, first)) = owners.next() else { return Ok(()) };
        for (place, owner) in owners.chain([(first_place, first.clone())]) {
            if owner.is_none() || owner != first {
                return Err(format!("n{place} says that {owner:?} owns slot {}, n{first_place}: {first:?}", key.slot));
            }
        }
    }
    // Who has left without a word may come back with bytes: they are waited for longer than this.
    let awaited = run.running().any(|(_, _, process)| process.node.peers.view().misses_anyone());
    let ttl_apart = if run.plan.troubles.is_empty() { TTL_APART_MS } else { TTL_HELD_MS };
    for key in 0..run.workload.keys.len() {
        let Some((first_place, (first, first_ttl))) = whole(run, key) else { return Ok(()) };
        let may_lack_bytes = awaited || reads_as_missing(run, key);
        for (place, (other, ttl)) in keepers(run, key).map(|(place, machine)| (place, read(machine, run, key))) {
            let apart = first_ttl.unwrap_or(0).abs_diff(ttl.unwrap_or(0));
            let is_placeholder =
                matches!((&first, &other), (Seen::Bytes(all), Seen::Placeholder(len)) if all.len() == *len as usize);
            if other != first && !is_placeholder
                || matches!(first, Seen::Placeholder(_)) && !may_lack_bytes
                || ttl.is_some() != first_ttl.is_some()
                || apart > ttl_apart
            {
                let name = name_of(run, key);
                return Err(format!(
                    "{name} is {first:?} ({first_ttl:?} ms) on n{first_place} and {other:?} ({ttl:?} ms) on n{place}"
                ));
            }
        }
    }
    Ok(())
}

/// Whether the owner has ended its search for the key's bytes after a failover. The placeholder then stays.
fn reads_as_missing(run: &Run, key: usize) -> bool {
    let slot = run.workload.keys[key].slot;
    run.running().any(|(host, _, process)| run.holds(host.place, slot) && process.node.peers.are_bytes_away(slot))
}

/// The member of the view that owns `slot`, as this host has it.
fn owner_of(machine: &Machine, slot: u16) -> Option<String> {
    let table = machine.segment.table();
    let Owner::Member(index) = table.owner(slot) else { return None };
    let member = table.member(index);
    member.is_present().then(|| member.node_id.get())
}

/// Where keys are: names, places and what is there.
pub fn present(run: &Run) -> impl Iterator<Item = String> {
    let keys = (0..run.workload.keys.len()).flat_map(|key| keepers(run, key).map(move |keeper| (key, keeper)));
    keys.filter_map(|(key, (place, machine))| {
        let (seen, _) = read(machine, run, key);
        (seen != Seen::Absent).then(|| format!("{} is {seen:?} on n{place}", name_of(run, key)))
    })
}

/// One key at the end of a run.
struct Ending<'a> {
    run: &'a Run,
    key: usize,
    name: &'a str,
    calls: &'a [&'a Record],
    value: Seen,
}

/// The sums, the orders and the deletes of a run whose copies agree.
pub fn sums(run: &Run) -> Verdict {
    let mut verdict = Verdict::default();
    let records = &run.workload.records;
    verdict.calls = records.len() as u64;
    verdict.degraded = records.iter().filter(|record| record.degraded).count() as u64;
    let by_key = calls_by_key(run);
    let counted = counted_by_key(run);
    let mut to_report = 0;
    for (key, usage) in run.workload.keys.iter().enumerate() {
        let name = name_of(run, key);
        let Some((_, (value, _))) = whole(run, key) else { return Verdict::failed(format!("no host keeps {name}")) };
        let calls = by_key.get(&key).map_or(&[][..], Vec::as_slice);
        let counted = counted.get(&key).map_or(&[][..], Vec::as_slice);
        let ending = Ending { run, key, name: &name, calls, value };
        match usage.usage {
            Use::Count | Use::Long => {
                to_report += ending.exact_sum(counted, &mut verdict);
                gapless(run, &name, calls, &mut verdict);
                ending.reads_are_fresh(&mut verdict);
                ending.degraded_answers_go_on(&mut verdict);
            }
            Use::Retired => ending.retired(&mut verdict),
            Use::Value | Use::Token { .. } => ending.last_write(&mut verdict),
            Use::Once => ending.one_winner(&mut verdict),
            Use::Text => ending.every_word_once(&mut verdict),
            Use::Timed(ttl_ms) => ending.windows_end(ttl_ms, &mut verdict),
            Use::Mixed => {}
        }
        if matches!(usage.usage, Use::Once | Use::Text) {
            ending.no_means_no(&mut verdict);
        }
        ending.repeats_are_flagged(&mut verdict);
        chains(&name, calls, counted, &mut verdict);
        verdict.forks += forks(counted);
        if keepers(run, key).count() < run.running().count() {
            verdict.judged.insert(Check::AboveCopyAllMax);
        }
    }
    totals::losses_are_reported(run, to_report, &mut verdict);
    flags::none_is_false(run, &mut verdict);
    verdict.injected = run.log().lock().injected;
    verdict
}

fn calls_by_key(run: &Run) -> BTreeMap<usize, Vec<&Record>> {
    let mut by_key: BTreeMap<usize, Vec<&Record>> = BTreeMap::new();
    for record in &run.workload.records {
        by_key.entry(record.key).or_default().push(record);
    }
    by_key
}

fn counted_by_key(run: &Run) -> BTreeMap<usize, Vec<Counted>> {
    let mut by_key: BTreeMap<usize, Vec<Counted>> = BTreeMap::new();
    for counted in &run.log().lock().counted {
        by_key.entry(counted.key as usize).or_default().push(*counted);
    }
    by_key
}

/// Under one owner, each increment starts from the previous value, or from more after a hinted handoff.
fn chains(name: &str, calls: &[&Record], counted: &[Counted], verdict: &mut Verdict) {
    let mut last: BTreeMap<(u64, u64, kv_store::record::Incarnation), i64> = BTreeMap::new();
    // An increment needs no lock, but the simulation cannot read its incarnation from a busy shard.
    for one in counted.iter().filter(|one| one.incarnation != Default::default()) {
        let from = one.value.wrapping_sub(one.delta);
        let before = last.insert((one.origin, one.term.to_bits(), one.incarnation), one.value);
        let may_fall = || began_apart(one, calls) || was_left(one, calls, counted) || was_rivalled(one, calls, counted);
        if let Some(before) = before.filter(|before| from < *before) {
            verdict.fail_unless(
                may_fall().then_some(Exception::DegradedWriteYielded),
                format!(
                    "{name}: n{} counted from {from} at {} when it had answered {before} before",
                    one.place, one.at
                ),
            );
        }
    }
}

/// Whether the incarnation began with a set without an owner. That may yield to a delete, and takes what it set with it, while
/// what was counted on top of it stays, since increments are no write.
fn began_apart(at: &Counted, calls: &[&Record]) -> bool {
    let is_it = |record: &Record| matches!(record.op, Op::Set { .. }) && record.incarnation == Some(at.incarnation);
    calls.iter().any(|record| record.degraded && is_it(record))
}

/// Whether a host that takes part in the incarnation had ended it before by a change without an owner. Of two such changes one
/// yields: where it was made the incarnation is the other's again, without what had been counted in it before and had ended
/// with the change.
fn was_left(at: &Counted, calls: &[&Record], counted: &[Counted]) -> bool {
    let is_in_it = |record: &&&Record| record.delta() != 0 && record.incarnation == Some(at.incarnation);
    let Some(begun) = calls.iter().filter(is_in_it).map(|record| record.at).min() else { return false };
    let takes_part = |place| {
        calls.iter().filter(is_in_it).any(|record| record.place == place)
            || counted.iter().any(|one| one.place == place && one.incarnation == at.incarnation)
    };
    let ends = |record: &Record| matches!(record.op, Op::Set { .. } | Op::Del) && record.ret == Ret::Done(true);
    calls.iter().any(|record| {
        let deletes = matches!(record.op, Op::Del) || record.incarnation != Some(at.incarnation);
        let other = record.degraded && ends(record) && deletes;
        other && (begun..=at.at).contains(&record.at) && takes_part(record.place)
    })
}

/// Whether another host has counted in an incarnation of its own that lived at the same time: when that ends (it has a deadline)
/// at an owner, all that was counted in it ends for both, or the owner goes on in this one with what it finds of it.
fn was_rivalled(at: &Counted, calls: &[&Record], counted: &[Counted]) -> bool {
    let begun = counted.iter().filter(|one| one.incarnation == at.incarnation).map(|one| one.at).min().unwrap_or(at.at);
    let meanwhile = begun.saturating_sub(SHORT_TTL_MS)..=at.at;
    let rival =
        |one: &Counted| one.origin != at.origin && one.incarnation != at.incarnation && meanwhile.contains(&one.at);
    let apart = |record: &&Record| record.degraded && record.delta() != 0 && record.origin != at.origin;
    let elsewhere = |record: &&Record| record.incarnation != Some(at.incarnation) && meanwhile.contains(&record.at);
    counted.iter().any(rival) || calls.iter().copied().any(|record| apart(&record) && elsewhere(&record))
}

/// When a degraded increment has reached its owner in a run without faults.
fn delivered_by(run: &Run, share: &Record) -> u64 {
    let has_host_left = run.chronicle.ends.iter().any(|end| end.at.abs_diff(share.at) <= HANDOFF_MS);
    let is_unanswered = has_host_left && share.done - share.at >= run.config().timeout_ms / 2;
    share.done + HANDOFF_MS + if is_unanswered { LATE_REPLY_MS } else { 0 }
}

/// Without faults the values of a key are distinct and gapless, across owners.
fn gapless(run: &Run, name: &str, calls: &[&Record], verdict: &mut Verdict) {
    if run.plan.weather != super::faults::Weather::Calm || run.chronicle.ends.iter().any(|end| !end.is_orderly) {
        return;
    }
    let value = |record: &Record| if let Ret::Value(value) = record.ret { i128::from(value) } else { 0 };
    let (degraded, mut owners): (Vec<&Record>, Vec<&Record>) =
        calls.iter().filter(|record| record.delta() != 0).partition(|record| record.degraded);
    owners.sort_by_key(|record| value(record));
    // A share makes a gap when it reaches the owner. Hosts count in shares while they start, join and leave.
    let is_settled = |pair: &&[&Record]| {
        let (from, to) = (pair[0].at.min(pair[1].at), pair[0].done.max(pair[1].done));
        from >= run.plan.begin + HANDOFF_MS
            && !degraded.iter().any(|share| share.at <= to && delivered_by(run, share) > from)
    };
    for pair in owners.windows(2).filter(is_settled) {
        verdict.judged.insert(Check::Gapless);
        if value(pair[1]) - pair[1].delta() != value(pair[0]) {
            verdict.violations.push(format!("{name}: {:?} does not follow {:?}", pair[1], pair[0]));
            return;
        }
    }
}

/// How often a key was counted by two owners at once.
fn forks(counted: &[Counted]) -> u64 {
    let mut reigns: BTreeMap<(u64, u64), (u64, u64)> = BTreeMap::new();
    for one in counted {
        let reign = reigns.entry((one.origin, one.term.to_bits())).or_insert((one.at, one.at));
        reign.1 = one.at;
    }
    let reigns: Vec<((u64, u64), (u64, u64))> = reigns.into_iter().collect();
    let mut forks = 0;
    for (at, ((origin, _), (begin, end))) in reigns.iter().enumerate() {
        for ((other, _), (other_begin, other_end)) in &reigns[at + 1..] {
            forks += u64::from(origin != other && begin < other_end && other_begin < end);
        }
    }
    forks
}
