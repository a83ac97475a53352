//! Finds the exception, if there is one, for something that a run has lost.

use kv_node::internals::LEASE_MS;
use kv_store::store::Op;

use crate::exceptions::Exception;
use crate::history::Record;
use crate::run::chronicle::Size;
use crate::run::{Kill, Run};

/// What a host had not sent when it was killed is younger than this, if its lines were whole: an interval of
/// replication, a message, and steps of the simulation.
pub const LAG_MS: u64 = 60;

/// The size that the value of this write has, or has grown to.
fn size(run: &Run, write: &Record) -> Size {
    let appended = |record: &Record| match &record.op {
        Op::Append { value, .. } if record.key == write.key => value.len(),
        _ => 0,
    };
    let len = match &write.op {
        Op::Set { value, .. } | Op::SetNx { value, .. } => value.len(),
        Op::Append { .. } => run.workload.records.iter().map(appended).sum(),
        _ => 0,
    };
    if len > run.config().small_value_max as usize { Size::Large } else { Size::Small }
}

/// Whether this was a leave while nothing was wrong.
pub fn is_orderly(run: &Run, kill: &Kill) -> bool {
    run.chronicle.ends.iter().any(|end| end.origin == kill.origin && end.at == kill.at && end.is_orderly)
}

/// For a write that a quorum has confirmed.
pub fn lost_decision(run: &Run, write: &Record) -> Option<Exception> {
    let slot = run.workload.keys[write.key].slot;
    run.holders_died(slot, size(run, write), write.at, write.done).or(run.chronicle.second_cluster(write.at))
}

/// When a second host could first store `write`. Replication skips a shard while a paused thread holds it: on the owner,
/// or on the only other host that keeps the key.
fn sendable_at(run: &Run, write: &Record, is_owner: impl Fn(u64) -> bool) -> u64 {
    let has_one_copy = run.config().replicas == 1 && run.hosts.len() > run.config().copy_all_max as usize;
    let needed = run.chronicle.pauses.iter().filter(|it| has_one_copy || is_owner(it.origin));
    let blocking = needed.filter(|it| it.from <= write.done + LAG_MS && it.keys.contains(&write.key));
    blocking.map(|it| it.until.min(run.now())).find(|until| *until > write.done).unwrap_or(write.done)
}

/// For a set or a delete that an authority has made.
pub fn lost_write(run: &Run, write: &Record) -> Option<Exception> {
    let slots = &run.watcher.slots;
    let is_owner = |origin: u64| slots.owners(write.key, write.at, write.done).any(|owner| owner == origin);
    let mut deaths = run.kills.iter().filter(|kill| kill.machine_too && !is_orderly(run, kill));
    if deaths.any(|kill| is_owner(kill.origin) && write.done + LAG_MS >= kill.isolated_since) {
        return Some(Exception::DiedWithOnlyCopy);
    }
    let last_second = write.at..=sendable_at(run, write, is_owner) + LEASE_MS + LAG_MS;
    let has_lapsed = slots.lapses.iter().any(|(at, origin)| last_second.contains(at) && is_owner(*origin));
    if has_lapsed && !run.plan.troubles.is_empty() {
        return Some(Exception::CutOffWithOnlyCopy);
    }
    lost_decision(run, write).or(run.watcher.keys.lost_bytes(write.key, write.at))
}

/// For bytes that the segments with these origins have had. A host that lives may have dropped them only after an
/// owner and all its replicas had them.
pub fn lost_bytes(run: &Run, holders: impl Iterator<Item = u64>) -> Option<Exception> {
    let lives = |origin: &u64| (0..run.hosts.len()).any(|place| run.origin(place) == *origin);
    let (living, gone): (Vec<u64>, Vec<u64>) = holders.partition(lives);
    if !run.chronicle.ends.iter().any(|end| !end.is_orderly && gone.contains(&end.origin)) {
        None
    } else if gone.len() > run.config().replicas as usize {
        Some(Exception::KeepersDied)
    } else {
        living.is_empty().then_some(Exception::DiedWithOnlyCopy)
    }
}

/// For a refused change that has stayed. A node that ends takes its undos and receipts with it.
pub fn lost_undo(run: &Run, call: &Record) -> Option<Exception> {
    let is_owner = |origin: u64| run.watcher.slots.owners(call.key, call.at, call.done).any(|owner| owner == origin);
    let ends = run.chronicle.ends.iter().filter(|end| !end.is_orderly && end.at >= call.at);
    let mut ends = ends.filter(|end| !run.chronicle.has_settled(call.done, end.at));
    ends.any(|end| end.origin == call.origin || is_owner(end.origin)).then_some(Exception::UndoDied)
}
