//! Enters an expired counter into its ledger before its entry is reused or freed.
//!
//! The ledger is written first. If the process is killed then, the next one enters the counter again, to no effect.

use super::account::{Account, Ledger, amounts_of};
use super::covers::COVER_MS;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::metrics::Lost;
use crate::record::{Key, KeyBuf, KeyState, State, Term};
use crate::store::memory::buckets::Stuck;
use crate::store::memory::item::Item;
use crate::store::memory::layout::{Meta, Shape};
use crate::store::memory::room::{Need, Room};
use crate::store::memory::shard::Locked;
use crate::store::{Fail, LockedKey, Store, StoreCore, TOMBSTONE_GRACE_MS, WriteRole};

/// Expired counters hold on to memory only while live ones could take one part in this many more.
const AMPLE_PARTS: usize = 4;

/// One step of [`Store::settle_from`] walks so many groups.
const GROUPS_PER_STEP: usize = 16;

impl StoreCore {
    fn counters_have_room(&self) -> bool {
        self.may_grow(Kind::Counter, self.area.capacity() as usize / AMPLE_PARTS)
    }

    /// The ledger of `key` with the expired `counter`. This host decides about the key in `term`.
    fn with_counter(&self, Ledger(mut accounts): Ledger, key: Key<'_>, counter: &Item, term: Option<Term>) -> Ledger {
        let amounts = amounts_of(counter.incarnation, counter.total(), &counter.shares);
        let is_copy = term != Some(counter.term);
        for (prefix_len, call) in self.drains_of(key, counter.expires_at) {
            let at = accounts.iter().position(|it| it.prefix_len == prefix_len).unwrap_or(accounts.len());
            if at == accounts.len() {
                let id = self.hlc();
                accounts.push(Account { prefix_len, id, first_call: call, last_call: call, ..Account::default() });
            }
            accounts[at].enter(&amounts, is_copy, call);
        }
        Ledger(accounts)
    }
}

impl Locked<'_> {
    /// Whether the entry is *owed*: it is a counter that has expired while a drain covered it.
    #[inline]
    pub(crate) fn is_owed(&self, reference: u32) -> bool {
        let entry = self.area.checked_entry(reference);
        let shape = entry.shape();
        self.inner.knows_drains()
            && entry.meta().has(Meta::LIVE | Meta::COUNTER)
            && entry.meta().kind() != Kind::Lock
            && !shape.has(Shape::DIVERGED)
            && shape.expired(|| self.inner.clock.now_ms())
            && self.inner.drains_of(self.key_of(reference, &mut Vec::new()).0, shape.expires_at()).next().is_some()
    }

    /// Whether eviction must leave this expired entry.
    pub(crate) fn stays_for_drain(&self, reference: u32) -> bool {
        self.is_owed(reference) && self.inner.counters_have_room()
    }

    /// The term in which this host decides about `key`.
    fn deciding_term(&self, key: Key<'_>) -> Option<Term> {
        if self.inner.options.clustered { self.own_term(key) } else { Some(Term::NONE) }
    }

    /// Counts an owed entry as lost. This host does not know how much of it was drained, so it counts 1.
    pub(crate) fn lose_owed(&self, reference: u32) {
        if self.deciding_term(self.key_of(reference, &mut Vec::new()).0).is_some() {
            self.area.segment().metrics().lose(Lost::MemoryFull, 1);
        }
    }

    /// Runs before `next` is saved over an owed entry. Errors (the entry is unchanged): memory must be freed, or Busy.
    #[cold]
    pub(crate) fn before_reuse(&mut self, key: Key<'_>, hash: u64, reference: u32, next: &Item) -> Result<(), Fail> {
        // A host that only copies the next incarnation gets the ledger from the host that has begun it.
        let is_writer = next.incarnation.origin == self.inner.origin() || self.deciding_term(key).is_some();
        if !is_writer || next.incarnation == self.entry(reference).incarnation() {
            return Ok(());
        }
        let has_room = self.inner.counters_have_room();
        match LockedKey::new(self, key, hash).enter(has_room) {
            Ok(()) => {}
            Err(fail @ Fail::Need(_)) if has_room || !self.takes_scraps => return Err(fail),
            Err(fail @ Fail::Refused(Refusal::Busy)) => return Err(fail),
            // A counter must be able to begin again in full memory.
            Err(_) => self.lose_owed(reference),
        }
        self.pin(reference);
        Ok(())
    }

    /// The sweep's step for an owed entry. Returns whether the sweep may free it.
    pub(crate) fn sweep_owed(&mut self, reference: u32, now_ms: u64) -> bool {
        let mut bytes = Vec::new();
        let (key, hash) = self.key_of(reference, &mut bytes);
        if self.deciding_term(key).is_none() {
            // The copy stands in for an owner that dies before it has settled the counter.
            return self.area.checked_entry(reference).shape().expired(|| now_ms.saturating_sub(TOMBSTONE_GRACE_MS));
        }
        // Only other hosts need the ledger now, and the entry is smaller. After a failure it waits for the drain.
        if self.inner.options.clustered {
            let has_room = self.inner.counters_have_room();
            let _ = LockedKey::new(self, key, hash).settle(has_room);
            // A failure leaves the pin, and the sweep goes on under this lock.
            self.unpin();
        }
        false
    }

    /// The state of an owed entry, with no time left. The next owner needs its last increments.
    fn owed(&self, reference: u32, item: &Item) -> Option<KeyState> {
        let mut copy = self.is_owed(reference).then(|| self.copy_of(reference, item, 0))??;
        copy.state.ttl_ms = Some(0);
        Some(copy)
    }

    /// The same for a batch, which has only the keys of this host's slots.
    pub(crate) fn owed_copy(&self, reference: u32, item: &Item) -> Option<KeyState> {
        self.owed(reference, item).filter(|copy| self.area.table().holds(copy.key.slot()))
    }
}

impl LockedKey<'_, '_> {
    /// See [`Locked::is_owed`].
    pub fn is_owed(&self) -> bool {
        self.at.is_some_and(|at| self.shard.is_owed(at))
    }

    /// Enters the owed entry into its ledger, and leaves it pinned. A new ledger needs `has_room`.
    fn enter(&mut self, has_room: bool) -> Result<(), Fail> {
        let term = self.shard.deciding_term(self.key);
        let ledger_key = self.key.ledger();
        // The write of the ledger ends the pin. An increment that has read the clock before the expiry may land then.
        while let Some(counter) = self.pinned_item() {
            let mut locked = LockedKey::new(self.shard, ledger_key.as_key(), self.hash);
            locked.role = term.map_or(WriteRole::Degraded, |term| WriteRole::Owner { term });
            locked.new_kind = Some(Kind::Counter);
            let loaded = locked.open();
            let stored = match loaded.live() {
                Some(item) => Ledger::decode(&locked.bytes_of(item)),
                None => has_room.then(Ledger::default),
            };
            let stored = stored.ok_or(Refusal::MemoryFull)?;
            let ledger = self.inner.with_counter(stored.clone(), self.key, &counter, term);
            if ledger == stored {
                break;
            }
            // `has_room` stands in for the cap of counters.
            let room = std::mem::replace(&mut locked.shard.room, Room::Copy);
            let written = locked.replace_in(&loaded, &ledger.encode(), loaded.expiry_after(Some(COVER_MS)), None);
            locked.shard.room = room;
            written.map_err(|fail| match fail {
                Fail::Need(need) => Fail::Need(Need { kind: Kind::Cache, ..need }),
                other => other,
            })?;
        }
        Ok(())
    }

    /// As the owner: moves an owed entry into its ledger. Its tombstone keeps other hosts from entering their copies.
    fn settle(&mut self, has_room: bool) -> Result<(), Fail> {
        let is_authority = |term| !self.inner.is_lease_status_lost() && self.item().is_some_and(|it| it.term <= term);
        if self.inner.options.clustered && !self.shard.own_term(self.key).is_some_and(is_authority) {
            return Ok(());
        }
        self.enter(has_room)?;
        self.end_owed()
    }

    fn end_owed(&mut self) -> Result<(), Fail> {
        match self.pinned_item().zip(self.shard.own_term(self.key)) {
            Some((item, term)) => self.end(Item { term, stamp: self.inner.hlc(), ..item }, false)?,
            None => self.free(),
        }
        Ok(())
    }
}

impl Store {
    /// Settles `key` if it is owed and this host owns it. Without memory it is lost. Errors: Busy, Damaged.
    #[cold]
    pub(crate) fn settle(&self, key: Key<'_>) -> Result<(), Refusal> {
        let has_room = self.has_spare_room();
        let settled =
            self.run_on(key, Room::Own, |locked| if locked.is_owed() { locked.settle(has_room) } else { Ok(()) });
        if matches!(settled, Ok(()) | Err(Refusal::Busy | Refusal::Damaged)) {
            return settled;
        }
        // The drain now takes the counter for ended, and lets its mark expire. A later read would repeat its amount.
        self.run_on(key, Room::Own, |locked| {
            let Some(at) = locked.at.filter(|_| locked.is_owed()) else { return Ok(()) };
            locked.shard.lose_owed(at);
            locked.end_owed()
        })
    }

    /// Settles the owed counters of this host before a handover. A host that has just joined may have dropped its copies
    /// before it knew of their drain. It skips busy shards. Returns the next cursor; the first is 0.
    pub fn settle_from(&self, cursor: usize) -> Option<usize> {
        let mut stuck = Stuck::default();
        let mut bytes = Vec::new();
        let mut groups = self.inner.area.groups_from(cursor).take_while(|_| self.inner.knows_drains());
        for group in groups.by_ref().take(GROUPS_PER_STEP) {
            let Some(locked) = stuck.lock(&self.inner, group) else { continue };
            let owed = locked.group(group).into_iter().filter(|found| locked.is_owed(found.reference));
            let keys: Vec<KeyBuf> =
                owed.map(|found| KeyBuf::new(locked.key_of(found.reference, &mut bytes).0)).collect();
            drop(locked);
            keys.iter().for_each(|key| _ = self.settle(key.as_key()));
        }
        groups.next()
    }

    /// The state of `key` if it is owed, with no time left. Errors: Busy, Damaged.
    pub(crate) fn owed_state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        let owed = |locked: &LockedKey<'_, '_>| Some(locked.shard.owed(locked.at?, &locked.item()?)?.state);
        self.run_on(key, Room::Own, |locked| Ok(owed(locked)))
    }

    /// Whether this host has an expired incarnation of `counter` for a drain. Errors: Busy, Damaged.
    pub fn owes(&self, counter: Key<'_>) -> Result<bool, Refusal> {
        let ledger = counter.ledger();
        self.run_on(counter, Room::Own, |locked| Ok(locked.shard.has_live(ledger.as_key()) || locked.is_owed()))
    }
}
