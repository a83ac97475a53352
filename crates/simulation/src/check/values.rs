//! Compares each value, lock and deleted key with the calls that scripts have made.

use std::collections::BTreeMap;

use kv_store::store::Op;

use super::{Check, Ending, HANDOFF_MS, Seen, Verdict, excuses, keepers};
use crate::history::{How, Record, Ret, Use};

/// Whether an owner with the lease has answered the call.
pub(super) fn is_the_owners(record: &Record) -> bool {
    !record.degraded && matches!(record.how, How::Inline | How::Asked)
}

impl Ending<'_> {
    /// Whether `record` had taken effect by `at`, if it ever does. A degraded call is replayed later.
    fn precedes(&self, record: &Record, at: u64) -> bool {
        if is_the_owners(record) {
            return record.done < at;
        }
        // A snapshot brings undelivered writes back when its host returns.
        let is_saved = self.run.snapshot_every_ms.is_some() && self.run.origin(record.place) != record.origin;
        !is_saved && self.run.chronicle.has_settled(record.done, at)
    }

    /// A counter stays deleted if its owner has deleted it after all its shares were delivered.
    pub(super) fn retired(&self, verdict: &mut Verdict) {
        let Some((delete, increments)) = self.calls.split_last() else { return };
        let is_delivered = |record: &&Record| {
            let is_old = is_the_owners(record) || record.done + HANDOFF_MS <= delete.at;
            is_old && self.precedes(record, delete.at + 1)
        };
        let is_deleted = delete.op == Op::Del && matches!(delete.ret, Ret::Done(_));
        if !is_deleted || !is_the_owners(delete) || !increments.iter().all(is_delivered) {
            return;
        }
        // The delete does not end increments that its owner has missed.
        let exception = self.calls.iter().rev().find_map(|call| excuses::lost_write(self.run, call));
        verdict.judged.extend(exception.is_none().then_some(Check::Retired));
        if self.value != Seen::Absent {
            verdict
                .fail_unless(exception, format!("{} was deleted at {} and is {:?}", self.name, delete.at, self.value));
        }
    }

    /// Whether the key is as this call would leave it.
    fn results_from(&self, record: &Record) -> bool {
        match (&self.value, &record.op) {
            (Seen::Bytes(bytes), Op::Set { value, .. }) => bytes == value,
            (Seen::Placeholder(len), Op::Set { value, .. }) => *len as usize == value.len(),
            (Seen::Absent, Op::Del) => true,
            (Seen::Absent, Op::Set { ttl_ms: Some(ttl_ms), .. } | Op::Expire { ttl_ms: Some(ttl_ms) }) => {
                record.at + ttl_ms <= self.run.now() + excuses::LAG_MS
            }
            _ => false,
        }
    }

    /// The value, or its absence, results from a call that no write of an authority has followed.
    pub(super) fn last_write(&self, verdict: &mut Verdict) {
        let Self { run, name, value, .. } = self;
        let is_write = |it: &&Record| matches!(it.op, Op::Set { .. } | Op::Del) && it.ret == Ret::Done(true);
        let writes = || self.calls.iter().copied().filter(is_write).filter(|it| is_the_owners(it));
        let causes: Vec<&Record> = self.calls.iter().copied().filter(|it| self.results_from(it)).collect();
        if causes.is_empty() && *value != Seen::Absent {
            return verdict.violations.push(format!("{name} is {value:?}, which no call has set"));
        }
        if let Some(last) = writes().next_back().filter(|last| excuses::lost_write(run, last).is_none()) {
            verdict.judged.insert(Check::LastWrite);
            verdict.judged.extend((last.op == Op::Del && self.has_no_tombstone()).then_some(Check::EndedTombstone));
        }
        for lost in writes().filter(|write| causes.iter().all(|cause| self.precedes(cause, write.at))) {
            let what = match (value, &lost.op) {
                (Seen::Absent, _) => "has vanished",
                (_, Op::Del) => "is back after its delete",
                _ => "has an older value",
            };
            verdict.fail_unless(excuses::lost_write(run, lost), format!("{name} {what}: {value:?} after {lost:?}"));
        }
    }

    fn has_no_tombstone(&self) -> bool {
        let key = &self.run.workload.keys[self.key];
        matches!(key.usage, Use::Token { .. })
            && keepers(self.run, self.key).all(|(_, machine)| machine.store.state(key.key.as_key()).unwrap().is_none())
    }

    /// One `setnx` of a key wins, and its value stays.
    pub(super) fn one_winner(&self, verdict: &mut Verdict) {
        let Self { run, name, value, .. } = self;
        let winners: Vec<&Record> = self.calls.iter().copied().filter(|it| it.ret == Ret::Done(true)).collect();
        for winner in &winners {
            if winner.degraded && !run.chronicle.flags.has(run.workload.keys[self.key].slot, winner.done) {
                verdict.violations.push(format!("{name}: a degraded call has won: {winner:?}"));
            }
            let exception = excuses::lost_decision(run, winner);
            verdict.judged.extend(exception.is_none().then_some(Check::OneWinner));
            if !matches!(&winner.op, Op::SetNx { value: set, .. } if Seen::Bytes(set.clone()) == *value) {
                let what = format!("{name} is {value:?}, but one of {} winners was {winner:?}", winners.len());
                verdict.fail_unless(exception, what);
            }
        }
    }

    /// Each append that succeeded is there once, and no word is there twice.
    pub(super) fn every_word_once(&self, verdict: &mut Verdict) {
        let text = match &self.value {
            Seen::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Seen::Absent => String::new(),
            Seen::Int(value) => value.to_string(),
            // The owner still waits for a host that may have the bytes. The invariant `BytesExist` has judged that.
            Seen::Placeholder(_) => return,
        };
        let mut words: BTreeMap<&str, u32> = BTreeMap::new();
        text.split_inclusive(',').for_each(|word| *words.entry(word).or_default() += 1);
        for record in self.calls {
            let Op::Append { value, .. } = &record.op else { continue };
            let word = String::from_utf8_lossy(value);
            let times = words.get(&*word).copied().unwrap_or(0);
            let has_succeeded = matches!(record.ret, Ret::Value(_)) && !record.degraded;
            let exception = excuses::lost_decision(self.run, record);
            verdict.judged.extend((has_succeeded && exception.is_none()).then_some(Check::EveryWord));
            if times > 1 || times == 0 && has_succeeded {
                let what = format!("{}: {word} is there {times} times in {text}: {record:?}", self.name);
                verdict.fail_unless(exception.filter(|_| times == 0), what);
            }
        }
    }

    /// The last change of a value is not one whose caller got `false`.
    pub(super) fn no_means_no(&self, verdict: &mut Verdict) {
        let Seen::Bytes(text) = &self.value else { return };
        let last = text.split_inclusive(|byte| *byte == b',').next_back();
        for record in self.calls.iter().filter(|record| matches!(record.ret, Ret::Refused(_))) {
            let (Op::SetNx { value, .. } | Op::Append { value, .. }) = &record.op else { continue };
            let exception = excuses::lost_undo(self.run, record);
            verdict.judged.extend(exception.is_none().then_some(Check::NoMeansNo));
            if Some(&value[..]) == last {
                verdict.fail_unless(exception, format!("{} is {text:?}, but this was refused: {record:?}", self.name));
            }
        }
    }
}
