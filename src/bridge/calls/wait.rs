//! Waits for a change of a key. See `docs/design/waiting.md`.

use std::time::{Duration, Instant};

use kv_node::inspect::{Answer, Query};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::record::Key;
use kv_store::segment::table::Owner;
use kv_store::store::Versioned;

use super::session::bytes_of;
use super::sleep::Sleeper;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::operator::walk::NoAnswer;

/// The longest sleep. A writer may be killed before it wakes the sleepers, and the server may move to another segment.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The sleep while this host's copy is not the owner's state.
const POLL: Duration = Duration::from_millis(20);

impl Host {
    /// The first state of the key after the version `last`. `None`: `timeout` has passed, or a signal has arrived.
    pub fn wait(&self, key: Key<'_>, last: u64, timeout: Duration) -> Result<Option<Versioned>, Refusal> {
        let begun = Instant::now();
        let mut unchanged = None;
        let mut sleeper = Sleeper::default();
        loop {
            let access = self.access()?;
            let wakeup = access.store.wakeup(key);
            let armed = wakeup.arm();
            let copy = access.store.versioned(key, last, false)?;
            let Versioned { fingerprint, ttl_ms, .. } = copy;
            let gets_changes = access.gets_changes(key);
            if !gets_changes || unchanged != Some(fingerprint) {
                let suffices = gets_changes && last != 0 && copy.value.is_some();
                let (mut state, is_authoritative) = access.owners_state(key, last, suffices.then_some(copy))?;
                access.record(Some(key), OpKind::Get, is_authoritative);
                if state.is_newer_than(last) && unchanged != Some(state.fingerprint) {
                    if !state.is_whole() {
                        state.value = self.get(key, bytes_of)?.map(Vec::from);
                    }
                    if state.is_whole() || last == 0 {
                        return Ok(Some(state));
                    }
                } else if state.version >= last {
                    unchanged = Some(state.fingerprint);
                }
            }
            let most = if gets_changes && unchanged == Some(fingerprint) { SLEEP_MAX } else { POLL };
            let left = timeout.saturating_sub(begun.elapsed());
            if left.is_zero()
                || !sleeper.sleep(wakeup, armed, left.min(most).min(ttl_ms.map_or(most, Duration::from_millis)))
            {
                return Ok(None);
            }
        }
    }
}

impl SegmentAccess {
    /// Whether every change of `key` reaches this host's copy.
    pub(super) fn gets_changes(&self, key: Key<'_>) -> bool {
        let table = self.segment.table();
        !self.clustered || table.is_complete() || table.owns(key.slot())
    }

    /// The state with the owner's version, or else with this host's; and whether it is authoritative. A `copy` saves the
    /// call.
    fn owners_state(&self, key: Key<'_>, last: u64, copy: Option<Versioned>) -> Result<(Versioned, bool), Refusal> {
        let table = self.segment.table();
        let has_owner = match table.owner(key.slot()) {
            _ if !self.clustered => !self.is_orphan(),
            owner if table.is_self(owner) => true,
            Owner::Member(index) if table.member(index).takes_calls() => {
                if let Some(copy) = copy {
                    return Ok((copy, self.holds_lease()));
                }
                let query = Query::Version(key.namespace.to_vec(), key.name.to_vec(), last);
                let origin = table.member(index).origin();
                match self.inspect_within(origin, &query, self.waits().timeout()) {
                    Ok(Answer::Version(state)) => return Ok((state, true)),
                    // One late reply is no reason to number a copy that may be older. The caller asks again.
                    Err(NoAnswer::Unreachable) if last != 0 && self.holds_lease() => {
                        return Ok((Versioned::default(), false));
                    }
                    other => other == Err(NoAnswer::EarlierRelease) && table.is_complete(),
                }
            }
            _ => false,
        };
        Ok((self.store.versioned(key, last, true)?, self.holds_lease() && has_owner))
    }
}
