//! Hands out what the counters of a prefix have gained, exactly once. See `docs/design/drain.md`.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node::drain::{Batch, Carried, Gain, MARK_OUTLIVES_MS, Mark, Marks};
use kv_node::inspect::{PageQuery, encode};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::outcomes::CallOutcome;
use kv_store::record::{Body, Key, KeyBuf, Stamp, State};
use kv_store::store::{Account, COVER_MS, Ledger, Op, Ttl, text_of};

use super::thread_stats;
use super::values::Read;
use crate::bridge::host::Host;
use crate::bridge::operator::walk::{Cursor, Scope, keys_with};

/// A batch ends with the page that brings it to so many counters, or to its limit of bytes.
const GAINS_MAX: usize = 1_000;

/// That limit is one part in this many of `ephpm_kv.value_max`. Carried marks take two, and a page adds half to both.
const VALUE_PARTS: usize = 4;

/// It is at most one part in this many of the memory, so that a batch fits when counters are refused.
const MEMORY_PARTS: usize = 256;

/// Carried marks take at most one part in this many of the memory, when they have all grown. New ones take a quarter of that.
const CARRIED_PARTS: usize = 64;

/// Most keys of a page.
const PAGE_KEYS: usize = 200;

/// The same when the batches of all drains have little room left. A batch always takes one page.
const TIGHT_PAGE_KEYS: usize = 10;

/// The bytes that a counter with the longest name takes in a batch.
const GAIN_BYTES_MAX: usize = 1_224;

/// The result of [`Host::drain`].
pub struct Drained {
    /// The batch after the committed one. Without a gain it has the same number.
    pub batch: Batch,
    /// The number of the last batch before this call.
    pub last: u64,
    /// Counters without a mark were left out, because the batch can carry no more marks.
    pub lacks_room: bool,
    /// Some of its counters expire, and the host covers too many prefixes to keep their last gains.
    pub lacks_cover: bool,
}

/// One attempt at a batch.
struct Attempt<'a> {
    prefix: Key<'a>,
    committed: u64,
    /// Its stamp.
    call: Stamp,
    /// See [`Batch::since`].
    since: Stamp,
    /// It has met a counter with a TTL.
    has_met_ttl: bool,
}

/// Why a drain has no batch. No amount is lost.
pub enum DrainError {
    /// The caller has not committed a batch that another has.
    Outdated {
        /// The number of the last batch.
        last: u64,
    },
    /// A key of the drain has a value that no drain has written.
    Overwritten,
    /// The store or an owner has refused.
    Refused(Refusal),
}

impl From<Refusal> for DrainError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Host {
    /// Hands out the batch after the one that is `committed`. The call is degraded if it has left counters to a later batch.
    pub fn drain(&self, prefix: Key<'_>, committed: u64) -> Result<Drained, DrainError> {
        let drained = loop {
            if let Some(drained) = self.try_drain(prefix, committed).transpose() {
                break drained;
            }
        };
        self.count(match &drained {
            Ok(Drained { batch, .. }) if batch.gains.is_empty() => CallOutcome::DrainEmpty,
            Ok(Drained { batch, last, .. }) if batch.number == *last => CallOutcome::DrainRepeated,
            Ok(_) => CallOutcome::DrainNew,
            Err(_) => CallOutcome::DrainFailed,
        });
        drained
    }

    /// `None`: another caller has replaced the last batch meanwhile.
    fn try_drain(&self, prefix: Key<'_>, committed: u64) -> Result<Option<Drained>, DrainError> {
        let key = prefix.drain_batch();
        let store = &self.access()?.store;
        // The clock is read first. A caller that is paused must not take the accounts of later calls for outdated.
        let now = store.segment().hlc(store.clock());
        let state = self.state_at_owner(key.as_key())?;
        let stored = state.as_ref().and_then(text_of);
        let call = state.map_or(now, |it| now.max(it.stamp.next()));
        let none = Batch { number: committed, ..Batch::default() };
        let last = stored.as_deref().map_or(Some(none), Batch::decode).ok_or(DrainError::Overwritten)?;
        let since = last.since.unwrap_or(call);
        let mut attempt = Attempt { prefix, committed, call: call.max(since), since, has_met_ttl: false };
        let is_covered = store.cover(prefix, attempt.call);
        let (batch, lacks_room) = if last.number <= committed {
            let cursor = last.cursor.as_ref().and_then(|text| Cursor::parse(text.as_bytes()));
            let carried = self.write_marks(prefix, &last)?;
            // Reading the gains again removes the accounts that the batch has emptied. Otherwise they would take memory
            // until the next round.
            let has_ledger = |name: &&[u8]| store.owes(Key { name, ..prefix }) == Ok(true);
            let names = last.gains.iter().map(|gain| &gain.name[..]).filter(has_ledger).collect();
            self.gains_of(&mut attempt, names, &carried)?;
            self.collect(&mut attempt, cursor, carried)?
        } else if last.number == committed + 1 && !last.gains.is_empty() {
            // It is written again, because its first write may still be undone.
            (Batch { since: Some(since), ..last.clone() }, false)
        } else {
            return Err(DrainError::Outdated { last: last.number });
        };
        let is_partial = self.degraded();
        let is_written = self.replace_record(&key, stored, batch.encode())?;
        thread_stats::set_degraded(is_partial);
        if lacks_room {
            self.flag_undecided(Refusal::MemoryFull);
        }
        Ok(is_written.then_some(Drained {
            batch,
            last: last.number,
            lacks_room,
            lacks_cover: attempt.has_met_ttl && !is_covered,
        }))
    }

    /// Records count as counters: they are never evicted, and leave locks their room.
    fn replace_record(&self, key: &KeyBuf, expected: Option<Bytes>, new: Bytes) -> Result<bool, Refusal> {
        self.call(key.as_key(), Op::Cas { expected, new: Some(new), ttl_ms: None, kind: Some(Kind::Counter) })
            .into_bool()
    }

    /// Moves the marks past a committed batch. Returns those without room, which the next batch must carry.
    fn write_marks(&self, prefix: Key<'_>, batch: &Batch) -> Result<Marks, Refusal> {
        let of_gains =
            batch.gains.iter().map(|gain| (gain.name.clone(), Carried { mark: gain.mark.clone(), ended_ms: None }));
        let marks: Vec<(Vec<u8>, Carried)> = of_gains.chain(batch.carried.clone()).collect();
        let keys: Vec<KeyBuf> = marks.iter().map(|(name, _)| Mark::key(prefix, name)).collect();
        let store = &self.access()?.store;
        let mut carried = Marks::new();
        let mut is_refused = false;
        for ((key, state), (name, one)) in keys.iter().zip(self.states(&keys, Read::VALUE)?).zip(marks) {
            let stored = state.as_ref().and_then(text_of);
            // A refused counter loses counts, and a carried mark does not. So new counters get the last room.
            if stored.is_some() || !is_refused && store.has_spare_room() {
                match self.write_mark(key, stored, batch.number, one.mark.encode(batch.number, prefix, &name)) {
                    Ok(()) => continue,
                    Err(Refusal::MemoryFull) => is_refused = true,
                    Err(refusal) => return Err(refusal),
                }
            }
            carried.insert(name, one);
        }
        Ok(carried)
    }

    /// A mark of a batch after `number` stays. One of that batch is written again, for its quorum.
    fn write_mark(&self, key: &KeyBuf, mut stored: Option<Bytes>, number: u64, new: Bytes) -> Result<(), Refusal> {
        let is_later = |stored: &[u8]| Mark::decode(stored).is_some_and(|(last, _)| last > number);
        while !stored.as_deref().is_some_and(is_later) && !self.replace_record(key, stored, new.clone())? {
            stored = self.get_at_owner(key.as_key())?;
        }
        Ok(())
    }

    /// Walks on from `cursor` until a batch is full. Also returns [`Drained::lacks_room`]. The call is degraded if the walk
    /// has missed an owner.
    fn collect(
        &self,
        attempt: &mut Attempt<'_>,
        mut cursor: Option<Cursor>,
        mut carried: Marks,
    ) -> Result<(Batch, bool), DrainError> {
        let access = self.access()?;
        let Attempt { prefix, committed, call, since, .. } = *attempt;
        let value_part = access.config.value_max as usize / VALUE_PARTS;
        let memory = access.config.memory as usize;
        let bytes_max = value_part.min(memory / MEMORY_PARTS);
        let carried_max = (2 * value_part).min(memory / CARRIED_PARTS);
        let page_keys = if access.store.batches_may_grow(2 * bytes_max) { PAGE_KEYS } else { TIGHT_PAGE_KEYS };
        let keys_max = (bytes_max / 2 / GAIN_BYTES_MAX).clamp(1, page_keys) as u32;
        let counters = PageQuery { keys_max, drain_call: Some(call), ..keys_with(prefix) };
        let (mut gains, mut bytes, mut is_partial, mut lacks_room) = (Vec::new(), 0, false, false);
        // The next batch may have to carry every mark that has no key yet.
        let mut bytes_to_carry = carried.keys().map(|name| Carried::grown_len(name)).sum::<usize>();
        while gains.len() < GAINS_MAX && bytes <= bytes_max && (bytes == 0 || access.store.batches_may_grow(bytes)) {
            let (found, next) = access.next_page(&counters, cursor, Scope::Owners)?;
            is_partial |= self.degraded();
            let can_carry_more = bytes_to_carry <= carried_max && access.store.batches_may_grow(bytes);
            // A counter with a ledger is found twice.
            let names = found.iter().map(|found| &found.name[..]).collect();
            for (gain, has_mark) in self.gains_of(attempt, names, &carried)? {
                if !has_mark && !can_carry_more {
                    lacks_room = true;
                    continue;
                }
                bytes += encode(&gain).len();
                bytes_to_carry += if has_mark { 0 } else { Carried::grown_len(&gain.name) };
                gains.push(gain);
            }
            cursor = next;
            is_partial |= self.degraded();
            // Also an empty batch ends its round. Otherwise `more` could stay true for as long as the counters grow.
            if cursor.is_none() {
                self.expire_marks(prefix)?;
                carried = self.expire_carried(prefix, carried)?;
                break;
            }
            // Further counters need not wait a round if these marks find room.
            if can_carry_more && bytes_to_carry > carried_max {
                break;
            }
        }
        // A walk that has started again finds counters twice.
        gains.sort_by(|one, other| one.name.cmp(&other.name));
        gains.dedup_by(|one, other| one.name == other.name);
        gains.iter().for_each(|gain| _ = carried.remove(&gain.name));
        thread_stats::set_degraded(is_partial);
        let number = committed + u64::from(!gains.is_empty());
        Ok((
            Batch { number, gains, cursor: cursor.map(|cursor| cursor.to_string()), carried, since: Some(since) },
            lacks_room,
        ))
    }

    /// Reads the gains of counters at the owners, and whether each has a mark. The call is degraded if it has left any out.
    fn gains_of(
        &self,
        attempt: &mut Attempt<'_>,
        names: BTreeSet<&[u8]>,
        carried: &Marks,
    ) -> Result<Vec<(Gain, bool)>, DrainError> {
        let Attempt { prefix, committed, since, .. } = *attempt;
        let keys = names.iter().map(|name| Key { name, ..prefix });
        let read_all =
            |key_of: &dyn Fn(Key<'_>) -> KeyBuf, read| self.read_each(&Vec::from_iter(keys.clone().map(key_of)), read);
        // The read of an expired counter moves it into its ledger, so it comes first.
        let counters = read_all(&KeyBuf::new, Read::FRESH_STATE)?;
        let ledgers = read_all(&|key| key.ledger(), Read::FRESH_VALUE)?;
        let marks = read_all(&|key| Mark::key(prefix, key.name), Read::FRESH_VALUE)?;
        let is_partial = counters.iter().chain(&ledgers).chain(&marks).any(|(_, degraded)| *degraded);
        let mut gains = Vec::new();
        for (key, states) in keys.zip(counters.into_iter().zip(ledgers).zip(marks)) {
            let (((counter, false), (ledger, false)), (mark, false)) = states else { continue };
            attempt.has_met_ttl |= matches!(counter, Some(State { body: Body::Counter(_), ttl_ms: Some(_), .. }));
            let mark = mark.as_ref().and_then(text_of).map_or(Some(Default::default()), |mark| Mark::decode(&mark));
            let (last, mark) = mark.ok_or(DrainError::Overwritten)?;
            if last > committed {
                return Err(DrainError::Outdated { last });
            }
            let name = key.name;
            let (mark, has_mark) = carried.get(name).map_or((&mark, last != 0), |carried| (&carried.mark, true));
            // Release 0.3.0 forgets in its marks what older accounts need.
            let has_news = |account: &Account| {
                account.first_call >= since && mark.can_read(account) && mark.gain(name, None, Some(account)).is_some()
            };
            let account = self.keep_account(prefix, key, ledger, has_news);
            gains.extend(mark.gain(name, counter.as_ref(), account.as_ref()).map(|gain| (gain, has_mark)));
        }
        thread_stats::set_degraded(is_partial);
        Ok(gains)
    }

    /// The account of `prefix` in the `ledger` of `counter`, if it `has_news`. Otherwise it removes that account.
    fn keep_account(
        &self,
        prefix: Key<'_>,
        counter: Key<'_>,
        ledger: Option<State>,
        has_news: impl Fn(&Account) -> bool,
    ) -> Option<Account> {
        let state = ledger?;
        let stored = text_of(&state)?;
        let mut others = Ledger::decode(&stored)?;
        let account = others.0.remove(others.0.iter().position(|account| account.prefix_len == prefix.name.len())?);
        if has_news(&account) {
            return Some(account);
        }
        let new = (!others.0.is_empty()).then(|| others.encode().into());
        let ttl_ms = Some(state.ttl_ms.unwrap_or(COVER_MS).max(1));
        // If this fails, the next round finds the account again.
        self.call(
            counter.ledger().as_key(),
            Op::Cas { expected: Some(stored), new, ttl_ms, kind: Some(Kind::Counter) },
        );
        None
    }

    /// Drops the carried marks that have outlived their counters.
    fn expire_carried(&self, prefix: Key<'_>, carried: Marks) -> Result<Marks, Refusal> {
        let store = &self.access()?.store;
        let wall_ms = store.segment().time(store.clock()).wall_ms();
        let mut kept = Marks::new();
        for (name, mut one) in carried {
            let counter = Key { name: &name, ..prefix };
            if one.outlives(!self.needs_mark(counter)?, wall_ms) || !self.has_ended(counter)? {
                kept.insert(name, one);
            }
        }
        Ok(kept)
    }

    /// Whether `counter` or an expired incarnation of it exists, as far as this host knows.
    fn needs_mark(&self, counter: Key<'_>) -> Result<bool, Refusal> {
        Ok(self.exists(counter)? || self.access()?.store.owes(counter)? || self.exists(counter.ledger().as_key())?)
    }

    /// Whether its owner says that `counter` has ended, and nothing of it can come in a batch any more.
    fn has_ended(&self, counter: Key<'_>) -> Result<bool, Refusal> {
        let access = self.access()?;
        for key in [counter, counter.ledger().as_key()] {
            if access.live_state(key, Read::FRESH_STATE)?.is_some() || self.degraded() {
                return Ok(false);
            }
        }
        Ok(!access.store.owes(counter)?)
    }

    /// Lets the marks of ended counters expire, and keeps those of counters that are back.
    fn expire_marks(&self, prefix: Key<'_>) -> Result<(), Refusal> {
        let access = self.access()?;
        for found in access.list_keys(keys_with(Mark::key_prefix(prefix).as_key()), Scope::Cluster)? {
            let mark = Key { name: &found.name, ..prefix };
            let name = match Mark::counter_in_key(prefix, mark.name) {
                Some(name) => Some(name.to_vec()),
                None => access
                    .state(mark, Read::VALUE)?
                    .and_then(|state| Mark::counter_in_value(prefix, mark.name, &text_of(&state)?)),
            };
            let Some(name) = name else { continue };
            let counter = Key { name: &name, ..prefix };
            if self.needs_mark(counter)? != (self.ttl(mark)? == Ttl::NoExpiry) {
                self.expire(mark, self.has_ended(counter)?.then_some(MARK_OUTLIVES_MS))?;
            }
        }
        Ok(())
    }
}
