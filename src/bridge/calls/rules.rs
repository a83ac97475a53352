//! Reads what the store says about a rule: its page of the catalog, its changes, and a client's counts.
//! See `docs/design/limits.md`.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use itertools::Itertools;
use kv_node::caller::is_holder_gone;
use kv_request_limits::Variables;
use kv_request_limits::blocks::{Index, Target};
use kv_request_limits::change::{self, Change, Terms};
use kv_request_limits::group::{Group, NamedRule};
use kv_request_limits::limit::Counter;
use kv_request_limits::lineage::Hosts;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::ratelimit::{Counts, Hit, LIMIT_MAX, WINDOW_MS_MAX};
use kv_store::record::{Body, Key, KeyBuf, State};
use kv_store::segment::holder::Holder;
use kv_store::store::{Ttl, Value, counter_value, text_of};
use xxhash_rust::xxh3::xxh3_64;

use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::lifecycle::identity::server_name;

/// A thread believes an owner's answer for so long. A change needs two answers, and must hold within a second.
const FETCHED_MS: u64 = 400;

/// Most answers that a thread keeps.
const FETCHED_MAX: usize = 8_192;

thread_local! {
    /// The values of which this host has no copy, and until when each counts.
    static FETCHED: RefCell<BTreeMap<KeyBuf, (Bytes, u64)>> = const { RefCell::new(BTreeMap::new()) };
}

/// This thread has written a page or a change, and must see that.
pub(crate) fn forget_fetched() {
    FETCHED.take();
}

/// What a client has used of a rule.
#[derive(Clone, Copy, Default)]
pub struct Used {
    /// Requests, milliseconds, places or refusals.
    pub amount: u64,
    /// The milliseconds until a part of that is free again.
    pub retry_ms: u64,
    /// The milliseconds until all is.
    pub reset_ms: u64,
}

impl Used {
    /// Reads a count. `allowed` is the rule's amount, and `most_ms` bounds the times.
    pub(crate) fn of(state: Option<State>, counter: &Counter, allowed: u64, most_ms: u64) -> Self {
        let Some(state @ State { ttl_ms: Some(left_ms), .. }) = state else { return Self::default() };
        let (amount, retry_ms) = match &state.body {
            Body::Bytes(bytes) => {
                let decide = |limit, hit| Counts::of_state(bytes, left_ms).decide(&counter.rule(limit), hit).0;
                let amount = LIMIT_MAX - decide(LIMIT_MAX, Hit::LOOK).remaining;
                (amount, decide(amount.clamp(1, allowed), Hit::PEEK).retry_ms)
            }
            _ => (counter_value(&state).unwrap_or(0).max(0) as u64, left_ms),
        };
        Self { amount, retry_ms: retry_ms.min(most_ms), reset_ms: left_ms.min(most_ms) }
    }

    /// Both together.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self.amount, other.amount) {
            (_, 0) => self,
            (0, _) => other,
            _ => Self {
                amount: self.amount.saturating_add(other.amount),
                retry_ms: self.retry_ms.min(other.retry_ms),
                reset_ms: self.reset_ms.max(other.reset_ms),
            },
        }
    }
}

/// The rules of one namespace at one moment.
pub struct Rules<'a> {
    pub host: &'a Host,
    pub access: &'a SegmentAccess,
    /// The namespace of limits.
    pub namespace: &'a [u8],
    pub unix_ms: u64,
    /// See [`Self::known`]. Requests leave it empty.
    pub known: OnceCell<Vec<NamedRule>>,
}

impl<'a> Rules<'a> {
    pub fn of(host: &'a Host, namespace: &'a [u8]) -> Result<Self, Refusal> {
        let access = host.access()?;
        Ok(Self { host, access, namespace, unix_ms: access.store.clock().wall_ms(), known: OnceCell::new() })
    }

    pub fn key(&self, name: &'a [u8]) -> Key<'a> {
        Key { namespace: self.namespace, name }
    }

    /// Hands a page, an index or a change to `read`; it is empty if there is none. A host with copies needs no call.
    pub fn read<R>(&self, name: &[u8], mut read: impl FnMut(&[u8]) -> R) -> R {
        let key = self.key(name);
        if self.access.trusts_copy_of(key) {
            match self.access.store.read(key, |it| if let Value::Bytes(bytes) = it { Some(read(&bytes)) } else { None })
            {
                Ok(Some(Some(found))) => return found,
                Ok(None) => return read(b""),
                // A long page has only a placeholder here.
                _ => {}
            }
        }
        let key = KeyBuf::new(key);
        self.fetch(vec![key.clone()]);
        read(&FETCHED.with_borrow(|all| all.get(&key).cloned()).unwrap_or_default().0)
    }

    /// Asks all owners at once for the values that are no longer believed. Without an answer the last one stays.
    #[cold]
    fn fetch(&self, mut keys: Vec<KeyBuf>) {
        let now_ms = self.access.store.now_ms();
        FETCHED.with_borrow(|all| keys.retain(|key| all.get(key).is_none_or(|(_, until_ms)| now_ms >= *until_ms)));
        if keys.is_empty() {
            return;
        }
        let mut states = self.host.read_each(&keys, Read::FRESH_VALUE).unwrap_or_default().into_iter();
        // After a timeout, a time from before the call would have each key asked for again.
        let until_ms = self.access.store.now_ms() + FETCHED_MS;
        FETCHED.with_borrow_mut(|all| {
            if all.len() >= FETCHED_MAX {
                all.clear();
            }
            for key in keys {
                let known = all.entry(key).or_default();
                known.1 = until_ms;
                if let Some((state, false)) = states.next() {
                    known.0 = state.as_ref().and_then(text_of).unwrap_or_default();
                }
            }
        });
    }

    fn hosts(&self) -> Hosts {
        let present = self.access.segment.table().members.iter().filter(|it| it.is_present());
        let own = if self.access.clustered { self.host.node_id() } else { String::new() };
        Hosts::new(&own, present.map(|it| it.node_id.get()))
    }

    /// Gives the rules of `group` their formers, and lists its version in the catalog if that is due. Errors: it is not
    /// listed, and the rules still work. ValueTooLarge says that the page is full.
    pub fn follow(&self, group: &mut Group, given: Variables) -> Result<(), Refusal> {
        static SERVER: OnceLock<u32> = OnceLock::new();
        let server = || xxh3_64(server_name(&self.access.config, &self.access.sapi).as_bytes()) as u32;
        group.note_request(*SERVER.get_or_init(server), given);
        let name = group.page_key.clone();
        self.read(&name, |page| group.follow(page, self.unix_ms, || Some(self.hosts())));
        if group.must_renew(self.unix_ms) { self.renew(group) } else { Ok(()) }
    }

    /// A `cas` would make a request wait for a slow owner. If another writer wins, a later request writes again.
    #[cold]
    fn renew(&self, group: &mut Group) -> Result<(), Refusal> {
        let key = self.key(&group.page_key);
        // A copy may lack versions, and must not replace the owner's page.
        let Ok(page) = self.host.get_at_owner(key) else { return Ok(()) };
        let (page, ttl_ms) =
            group.renewed(&page.unwrap_or_default(), &self.hosts(), self.unix_ms).ok_or(Refusal::ValueTooLarge)?;
        self.host.set_as(Some(Kind::Lock), key, &page, Some(ttl_ms.min(WINDOW_MS_MAX)))?;
        group.follow(&page, self.unix_ms, || Some(self.hosts()));
        forget_fetched();
        Ok(())
    }

    /// The clients whose changes apply, in the form of their keys. It is empty if the namespace has no change. To save
    /// [`Self::terms`] round trips, it fetches the changes of `rules` of which this host has no copy.
    pub fn changed_clients<'r>(
        &self,
        rules: impl IntoIterator<Item = &'r NamedRule>,
        targets: impl FnOnce(Index) -> Vec<Target>,
    ) -> Vec<Vec<u8>> {
        let Some(index) = self.read(change::INDEX_KEY, Index::decode) else { return Vec::new() };
        let mut clients = vec![Vec::new()];
        clients.extend(targets(index).iter().map(Target::written));
        if !self.access.segment.table().is_complete() {
            let names = rules.into_iter().flat_map(|rule| rule.change_keys(&clients)).map(|(_, name)| name);
            let keys = names.sorted().dedup().map(|name| KeyBuf::new(self.key(&name)));
            self.fetch(keys.filter(|key| !self.access.trusts_copy_of(key.as_key())).collect());
        }
        clients
    }

    /// The terms of `rule` for the [`Self::changed_clients`].
    pub fn terms(&self, rule: &NamedRule, clients: &[Vec<u8>]) -> Terms {
        rule.terms(clients, |key| self.read(key, Change::decode))
    }

    /// Whether this host knows that the key does not exist.
    fn lacks(&self, key: Key<'_>) -> bool {
        self.access.trusts_copy_of(key) && self.access.store.ttl(key) == Ok(Ttl::NoKey)
    }

    /// What a client has used under the former versions of a rule that now allows it `allowed`.
    pub fn carried(&self, rule: &NamedRule, identity: &[u8], allowed: u64) -> Used {
        rule.formers(self.unix_ms).fold(Used::default(), |sum, (former, left_ms)| {
            let name = former.counter.key(identity);
            let key = self.key(&name);
            if self.lacks(key) {
                return sum;
            }
            let read =
                |how| sum.and(Used::of(self.access.state(key, how).ok().flatten(), &former.counter, allowed, left_ms));
            // During a rolling reload, the copy lacks the last hits of the other hosts.
            let may_lag = self.unix_ms < former.used_until_ms && self.access.trusts_copy_of(key);
            let used = read(Read::VALUE);
            if may_lag && used.amount < allowed { read(Read::FRESH_VALUE) } else { used }
        })
    }

    /// The value of a counter at its owner; 0 without one.
    pub fn number(&self, name: &[u8]) -> i64 {
        let key = self.key(name);
        let state = if self.lacks(key) { None } else { self.access.state(key, Read::FRESH_STATE).unwrap_or_default() };
        state.as_ref().and_then(counter_value).unwrap_or(0)
    }

    /// A client's requests in flight that hold a place from `first` on, or one of a former version of the rule.
    pub fn places_from(&self, first: u64, rule: &NamedRule, identity: &[u8]) -> u64 {
        let firsts = [first].into_iter().chain(std::iter::repeat(0));
        let taken = |(it, first): (&Counter, u64)| self.taken_places(&it.key(identity), first..it.limit.rate.amount);
        rule.counters(self.unix_ms).zip(firsts).map(taken).sum()
    }

    /// How many of these places of a semaphore have a live holder.
    pub fn taken_places(&self, name: &[u8], places: std::ops::Range<u64>) -> u64 {
        let places = places.map(|place| self.key(name).place(place as u32));
        let places = places.filter(|place| !self.lacks(place.as_key())).collect_vec();
        if places.is_empty() {
            return 0;
        }
        let states = self.host.states(&places, Read::FRESH_VALUE).unwrap_or_default();
        let is_live = |token: &Bytes| Holder::parse(token).is_none_or(|it| !is_holder_gone(&self.access.segment, it));
        states.iter().flatten().filter_map(text_of).filter(is_live).count() as u64
    }
}
