//! The invariants of copies, counts and decided writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::record::{Body, Incarnation, Name, Share, Stamp, State, WriteId};
use kv_store::store::{Op, counter_value};

use super::super::history::{Ret, Use};
use super::super::run::Run;
use super::copies::{Change, Copies};
use super::slots::{Moved, Slots};
use super::{Broken, Invariant};
use crate::check::excuses;
use crate::exceptions::Exception;

/// A write that expires at most this much before the value that it has replaced leaves no tombstone. In milliseconds.
const SAME_EXPIRY_MS: u64 = 100;

/// What the checks remember of one key.
#[derive(Clone, Default)]
struct KeyHistory {
    /// The sum of all increments that were called.
    called: i128,
    /// The value on its latest authority.
    authoritative: i64,
    /// By name and incarnation: the largest amount of a share on any host, and on any host but its own.
    counted: BTreeMap<(Name, Incarnation), (i64, i64)>,
    /// Its conditional writes that succeeded.
    decided: Vec<Decided>,
    /// By incarnation: the origins of the segments that have had its bytes, and when these expire there.
    holders: BTreeMap<Incarnation, BTreeMap<u64, Option<u64>>>,
    /// By incarnation and length: the stamp at which these bytes were written.
    written: BTreeMap<(Incarnation, Option<u32>), Stamp>,
    /// When its bytes were last found to have died with their hosts.
    lost_bytes: Option<(u64, Exception)>,
    /// The amounts that returning hosts have discarded, because the counter had died.
    discarded: Vec<(Exception, i128)>,
    /// By origin: the tombstones that this segment has had.
    deletes: BTreeMap<u64, Vec<State>>,
    /// By incarnation: the stamps with which owners have written it.
    stamps: BTreeMap<Incarnation, BTreeSet<Stamp>>,
    /// When any host first had each write or delete.
    first_seen: BTreeMap<WriteId, u64>,
}

#[derive(Clone, Debug)]
struct Decided {
    word: Bytes,
    record: usize,
}

#[derive(Default)]
pub struct Keys {
    histories: Vec<KeyHistory>,
    /// The number of calls seen, and the conditional ones among them that have not returned.
    calls: usize,
    open: Vec<usize>,
}

/// One key at the end of a step.
struct Check<'a> {
    run: &'a Run,
    copies: &'a Copies,
    key: usize,
    history: &'a mut KeyHistory,
    broken: &'a mut Broken,
}

impl Keys {
    /// The exception by which the bytes of `key` were lost after `since`. Its owner then falls back, or deletes it.
    pub fn lost_bytes(&self, key: usize, since: u64) -> Option<Exception> {
        self.histories[key].lost_bytes.filter(|(at, _)| *at >= since).map(|(_, exception)| exception)
    }

    /// The amounts that returning hosts have counted on `key` after it had died, and have discarded when they joined.
    pub fn discarded(&self, key: usize) -> &[(Exception, i128)] {
        &self.histories[key].discarded
    }

    pub fn check(
        &mut self,
        run: &Run,
        slots: &Slots,
        copies: &Copies,
        moved: &[Moved],
        changes: &[Change],
        broken: &mut Broken,
    ) {
        self.histories.resize(run.workload.keys.len(), KeyHistory::default());
        let mut keys = self.follow_calls(run);
        keys.extend(moved.iter().map(|it| it.key).chain(changes.iter().map(|it| it.key)));
        if run.chronicle.ends.last().is_some_and(|end| end.at == run.now()) {
            keys.extend(0..self.histories.len());
        }
        for key in keys {
            let mut check = Check { run, copies, key, history: &mut self.histories[key], broken };
            let is_sum = matches!(run.workload.keys[key].usage, Use::Count | Use::Long);
            if is_sum {
                check.counted_once();
            }
            for change in changes.iter().filter(|change| change.key == key) {
                check.note_holder(change);
                if is_sum {
                    check.pending_until_delivered(change);
                }
                if !change.before.is_returning {
                    check.delete_stays(change);
                    check.no_copy_ahead(change);
                    if is_sum && !change.before.has_gap {
                        check.counts_grow(change);
                    }
                }
            }
            check.bytes_exist();

            let Some(owner) = slots.now[key] else { continue };
            let state = copies.entry(owner.place, key).state.as_ref();
            check.decided_stays(owner.place, state);
            if is_sum {
                let is_handover = moved.iter().any(|it| it.key == key && it.is_handover);
                check.handover_is_complete(owner.place, state, is_handover);
            }
        }
    }

    /// Records the calls that have begun or returned. Returns the keys with a new decision.
    fn follow_calls(&mut self, run: &Run) -> BTreeSet<usize> {
        let records = &run.workload.records;
        for (at, record) in records.iter().enumerate().skip(std::mem::replace(&mut self.calls, records.len())) {
            self.histories[record.key].called += record.delta();
            let is_decision = record.op.is_conditional() && run.workload.keys[record.key].usage != Use::Mixed;
            self.open.extend(is_decision.then_some(at));
            // The run ends with a delete of every key.
            if record.op == Op::Del {
                self.histories[record.key].decided.clear();
            }
        }
        let mut keys = BTreeSet::new();
        for at in self.open.extract_if(.., |at| !records[*at].is_open()) {
            let record = &records[at];
            if let (Op::SetNx { value, .. }, Ret::Done(true)) | (Op::Append { value, .. }, Ret::Value(_)) =
                (&record.op, record.ret)
            {
                self.histories[record.key].decided.push(Decided { word: value.clone(), record: at });
                keys.insert(record.key);
            }
        }
        keys
    }
}

impl Check<'_> {
    fn fail(&mut self, invariant: Invariant, what: String) {
        self.fail_unless(None, invariant, what);
    }

    fn fail_unless(&mut self, exception: Option<Exception>, invariant: Invariant, what: String) {
        let name = String::from_utf8_lossy(self.run.workload.keys[self.key].key.as_bytes());
        self.broken.note_unless(exception, self.run, invariant, format!("{name}: {what}"));
    }

    fn handover_is_complete(&mut self, place: usize, state: Option<&State>, is_handover: bool) {
        let Some(value) = state.map_or(Some(0), counter_value) else { return };
        let before = std::mem::replace(&mut self.history.authoritative, value);
        if is_handover && value < before {
            let exception = self.run.chronicle.second_cluster(self.run.now());
            self.fail_unless(
                exception,
                Invariant::HandoverIsComplete,
                format!("n{place} continues from {value}, not {before}"),
            );
        }
    }

    fn decided_stays(&mut self, place: usize, state: Option<&State>) {
        if has_words(state, self.history.decided.iter().map(|it| &it.word)) {
            return;
        }
        let run = self.run;
        let excuse = |it: &Decided| {
            let exception = excuses::lost_decision(run, &run.workload.records[it.record]);
            exception.filter(|it| run.is_mixed || *it != Exception::SecondCluster)
        };
        let decided = &self.history.decided;
        let must_stay: Vec<&Bytes> = decided.iter().filter(|it| excuse(it).is_none()).map(|it| &it.word).collect();
        let exception = decided.iter().find_map(excuse).filter(|_| has_words(state, must_stay.iter().copied()));
        if exception.is_none() && run.awaits_end_of_stopped_cluster() {
            // The end of each host repeats this check.
            return;
        }
        let what = format!("the owner n{place} has {state:?} after {must_stay:?}");
        self.fail_unless(exception, Invariant::DecidedStays, what);
    }

    fn note_holder(&mut self, change: &Change) {
        let state = self.copies.entry(change.place, self.key).state.as_ref();
        if let Some(State { body: Body::Bytes(_), incarnation, ttl_ms, .. }) = state {
            let expires_at = ttl_ms.map(|ttl_ms| self.run.now() + ttl_ms);
            self.history.holders.entry(*incarnation).or_default().insert(self.run.origin(change.place), expires_at);
        }
    }

    fn bytes_exist(&mut self) {
        let states = || self.copies.states(self.key).map(|(_, state)| state);
        let current = self.copies.entries(self.key).filter(|entry| !entry.has_gap && !entry.is_returning);
        let newest = current
            .filter_map(|entry| entry.state.as_ref())
            .filter(|state| state.diverged.is_none())
            .max_by_key(|state| (state.term, state.stamp));
        let Some(newest) = newest.filter(|state| state.byte_len().is_some()) else { return };
        let holders = self.history.holders.entry(newest.incarnation).or_default();
        let is_whole = |state: &State| matches!(state.body, Body::Bytes(_)) && state.has_same_bytes(newest);
        // A takeover raises the term, and a new expiry the stamp. Neither is a write of the bytes.
        let written = *self.history.written.entry((newest.incarnation, newest.byte_len())).or_insert(newest.stamp);
        let is_later = |state: &State| {
            !state.has_same_bytes(newest) && (state.stamp > written || state.stamp == written && state.awaits_replay())
        };
        let has_expired = holders.values().flatten().any(|at| *at <= self.run.now() + SAME_EXPIRY_MS);
        let key = self.run.workload.keys[self.key].key.as_key();
        let has_fallback =
            || self.run.running().any(|(_, _, process)| process.node.store.replaced(key).unwrap().is_some());
        // An absent host keeps its placeholder after the tombstone is gone.
        let is_deleted = || self.history.deletes.values().flatten().any(is_later);
        if has_expired || states().any(|state| is_whole(state) || is_later(state)) || has_fallback() || is_deleted() {
            return;
        }
        let exception = excuses::lost_bytes(self.run, holders.keys().copied());
        self.history.lost_bytes = exception.map(|exception| (self.run.now(), exception));
        self.fail_unless(exception, Invariant::BytesExist, format!("no host has the bytes of {newest:?}"));
    }

    fn delete_stays(&mut self, change: &Change) {
        let entry = self.copies.entry(change.place, self.key);
        if entry.has_gap && entry.state.is_none() {
            // It has dropped the copies of a slot that it does not keep, so it knows of no delete.
            self.history.deletes.remove(&self.run.origin(change.place));
        }
        let Some(state) = entry.state.as_ref() else { return };
        let first_seen = &mut self.history.first_seen;
        let written_at = *first_seen.entry(state.write_id()).or_insert(self.run.now());
        if entry.is_returning {
            return;
        }
        let deletes = self.history.deletes.entry(self.run.origin(change.place)).or_default();
        // A counter of another incarnation has increments that the delete has not seen.
        let ends = |delete: &&State| {
            delete.comes_after(state) && (state.byte_len().is_some() || state.incarnation == delete.incarnation)
        };
        // Terms and stamps do not order the writes of two clusters.
        let is_of_second_cluster = self.run.chronicle.second_cluster(written_at).is_some();
        let is_later = |delete: &&State| !is_of_second_cluster || first_seen[&delete.write_id()] >= written_at;
        match state.diverged {
            Some(_) => {}
            None if state.is_tombstone() => deletes.push(state.clone()),
            None => {
                let stamps = self.history.stamps.entry(state.incarnation).or_default();
                stamps.insert(state.stamp);
                // The tombstone of an expiry has the stamp of its state. A cut-off owner may have extended that in time.
                let is_extended = |end: &&State| stamps.contains(&end.stamp) && stamps.last() > Some(&end.stamp);
                if let Some(delete) = deletes.iter().find(|it| ends(it) && is_later(it) && !is_extended(it)) {
                    let what = format!("n{} has {state:?} after {delete:?}", change.place);
                    self.fail(Invariant::DeleteStays, what);
                }
            }
        }
    }

    fn no_copy_ahead(&mut self, change: &Change) {
        let is_written = |state: &&State| state.diverged.is_none() && !state.is_tombstone();
        let Some(copy) = self.copies.entry(change.place, self.key).state.as_ref().filter(is_written) else { return };
        // The lower half of a term names the segment that took it.
        let is_owner = |(origin, state): &(u64, &State)| copy.term.is_claimed_by(*origin) && state.term == copy.term;
        if let Some((origin, owner)) = self.copies.states(self.key).find(is_owner)
            && copy.stamp > owner.stamp
            // A counter that has begun without a lease has only the stamp of some earlier tombstone.
            && (copy.byte_len().is_some() || copy.stamp >= copy.incarnation.stamp)
            // A counter that another host or a diverged set began takes the stamp of the owner's reply.
            && !owner.diverged.is_some_and(|write| write.sets && copy.byte_len().is_none())
            && (copy.byte_len().is_some() || copy.incarnation == owner.incarnation && copy.incarnation.origin == origin)
        {
            self.fail(Invariant::NoCopyAhead, format!("n{} has {copy:?}, its owner {owner:?}", change.place));
        }
    }

    fn counted_once(&mut self) {
        for (origin, shares) in self.copies.shares(self.key) {
            for share in shares {
                let (most, elsewhere) = self.history.counted.entry((share.name, share.incarnation)).or_default();
                *most = share.amount.max(*most);
                *elsewhere = (*elsewhere).max(if share.name.is_of(origin) { 0 } else { share.amount });
            }
        }
        let counted: i128 = self.history.counted.values().map(|(most, _)| i128::from(*most)).sum();
        if counted > self.history.called {
            // A caller counts an unanswered increment again if every host that knew of it is gone.
            let exception =
                self.run.quorum_died(0, self.run.now()).filter(|_| self.living_sum() <= self.history.called);
            self.fail_unless(
                exception,
                Invariant::CountedOnce,
                format!("the shares have {counted} of {}", self.history.called),
            );
        }
    }

    fn first_call_at(&self) -> u64 {
        self.run.workload.records.iter().find(|record| record.key == self.key).map_or(u64::MAX, |record| record.at)
    }

    /// The total of the shares that running machines have.
    fn living_sum(&self) -> i128 {
        let mut amounts = BTreeMap::new();
        for share in self.copies.shares(self.key).flat_map(|(_, shares)| shares) {
            let most = amounts.entry((share.name, share.incarnation)).or_insert(share.amount);
            *most = share.amount.max(*most);
        }
        amounts.into_values().map(i128::from).sum()
    }

    fn counts_grow(&mut self, change: &Change) {
        let entry = self.copies.entry(change.place, self.key);
        // An isolated host can begin to judge its copies, and drop them, within one step.
        if entry.is_returning {
            return;
        }
        let state = entry.state.as_ref();
        let (before, now) = (change.before.state.as_ref().and_then(counter_value), state.and_then(counter_value));
        if now < before && !state.is_some_and(State::is_tombstone) {
            self.fail(Invariant::CountsGrow, format!("n{} had {before:?}, and has {now:?}", change.place));
        }
    }

    fn pending_until_delivered(&mut self, change: &Change) {
        let entry = self.copies.entry(change.place, self.key);
        let slot = self.run.workload.keys[self.key].slot;
        let segment = &self.run.hosts[change.place].machine.as_ref().expect("a running machine").segment;
        let owns = self.run.holds(change.place, slot) && !segment.annex().provisional.contains(slot);
        if !change.before.pending || entry.pending || owns {
            return;
        }
        let origin = segment.origin();
        let is_undelivered = |share: &&Share| {
            let counted = self.history.counted.get(&(share.name, share.incarnation));
            share.name.is_of(origin) && counted.map_or(0, |(_, elsewhere)| *elsewhere) < share.amount
        };
        let shares = if entry.state.is_some() { &entry.shares } else { &change.before.shares };
        if let Some(share) = shares.iter().find(is_undelivered) {
            // The counter has died with all hosts that had it, so a returning host takes it for deleted.
            let is_discarded = entry.state.is_none() && change.before.is_returning;
            let exception = self.run.all_copies_died(slot, self.first_call_at()).filter(|_| is_discarded);
            let amount = shares.iter().filter(is_undelivered).map(|it| i128::from(it.amount)).sum();
            self.history.discarded.extend(exception.map(|exception| (exception, amount)));
            self.fail_unless(
                exception,
                Invariant::PendingUntilDelivered,
                format!("only n{} has {share:?}", change.place),
            );
        }
    }
}

fn has_words<'a>(state: Option<&State>, wanted: impl IntoIterator<Item = &'a Bytes>) -> bool {
    let mut wanted = wanted.into_iter();
    match state.map(|state| &state.body) {
        Some(Body::Bytes(text)) => {
            let words: BTreeSet<&[u8]> = text.split_inclusive(|byte| *byte == b',').collect();
            wanted.all(|word| words.contains(&word[..]))
        }
        // Calls wait for the bytes.
        Some(Body::Placeholder { len }) => wanted.map(Bytes::len).sum::<usize>() <= *len as usize,
        _ => wanted.next().is_none(),
    }
}
