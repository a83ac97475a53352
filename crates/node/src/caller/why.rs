//! Names the reason for a degraded answer, from the facts that the node publishes.

use std::sync::atomic::Ordering;

use kv_net::wire::message::Call;
use kv_store::reason::Reason;
use kv_store::segment::Segment;
use kv_store::segment::allowances::Allowances;
use kv_store::segment::table::Owner;
use kv_store::store::Op;

use super::unwitnessed::may_be_flagged;

/// A reason, and the host that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Why {
    /// What is wrong.
    pub reason: Reason,
    /// The index of that member in the table; `None`: this host.
    pub member: Option<u16>,
}

impl Why {
    /// Why a call was degraded just now. `slot`: that of its key, if it has one. `timed_out`: it got no reply.
    #[cold]
    pub fn of(segment: &Segment, slot: Option<u16>, timed_out: bool, now_ms: u64) -> Self {
        let table = segment.table();
        let annex = segment.annex();
        let here = |reason| Self { reason, member: None };
        if annex.host_reason.get() != Some(Reason::Settings)
            && (table.node_is_silent(now_ms) || table.node_pid.load(Ordering::Relaxed) == 0)
        {
            return here(Reason::NoNode);
        }
        if !table.holds_lease(now_ms) {
            // The node publishes its reason when it takes the lease back.
            let is_taken_back = table.lease_until_ms.load(Ordering::Acquire) == 0;
            return here(if is_taken_back {
                annex.host_reason.get().unwrap_or(Reason::NotJoined)
            } else {
                Reason::NoQuorum
            });
        }
        let reason_of = |index: u16| annex.member_reasons[usize::from(index)].get();
        let owner = slot.and_then(|slot| table.other(table.owner(slot)));
        let member = owner.or_else(|| (0..table.members.len() as u16).find(|index| reason_of(*index).is_some()));
        let reason = match member {
            Some(index) if timed_out || !table.member(index).is_present() => reason_of(index).unwrap_or(Reason::Silent),
            Some(index) => reason_of(index).unwrap_or(Reason::Moving),
            None if timed_out => Reason::NoNode,
            None => Reason::Moving,
        };
        Self { reason, member }
    }

    /// Like [`Self::of`], for a call that another process has answered or should have.
    #[cold]
    pub fn of_call(segment: &Segment, call: &Call, timed_out: bool, now_ms: u64) -> Self {
        let (key, slot) = (call.key.as_key(), call.key.slot());
        let why = Self::of(segment, Some(slot), timed_out, now_ms);
        let Owner::Member(owner) = segment.table().owner(slot) else { return why };
        let Allowances { has_holders, grants, .. } = &segment.annex().allowances;
        let is_in_use = has_holders.load(Ordering::Relaxed) != 0 || grants[usize::from(owner)].get().is_some();
        let needs_all_hosts = call.op.has_allowance() || call.op == Op::Del && key.is_limit() && is_in_use;
        // The owner is in place and well, so it has missed another host.
        if needs_all_hosts && why.reason == Reason::Moving {
            Self { reason: Reason::Allowance, member: None }
        } else if why.reason == Reason::Moving && may_be_flagged(segment, call, now_ms) {
            Self { reason: Reason::Unwitnessed, member: None }
        } else {
            why
        }
    }

    /// The label, a colon and a sentence.
    pub fn describe(self, segment: &Segment) -> String {
        let (label, words, state) = (self.reason.label(), self.reason.words(), segment.table().reason.get());
        match self.member {
            Some(index) => format!("{label}: {} {words}", segment.table().member(index).node_id.get()),
            None if state.is_empty()
                || matches!(self.reason, Reason::MemoryFull | Reason::Allowance | Reason::Unwitnessed) =>
            {
                format!("{label}: this host {words}")
            }
            None => format!("{label}: {state}"),
        }
    }
}
