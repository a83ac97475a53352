//! What an operator does with the rules of requests: lists them, changes them, and looks at one client.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use itertools::Itertools;
use kv_request_limits::blocks::{BANNED, Index, Target};
use kv_request_limits::catalog::Secrecy;
use kv_request_limits::change::{self, Change, Layer, Terms};
use kv_request_limits::group::{Group, NamedRule};
use kv_request_limits::limit::{BanKey, Measure, Mode};
use kv_request_limits::plan::Plan;
use kv_request_limits::secret::{self, Hide};
use kv_request_limits::{CLIENT_MAX, catalog, identity_in, with_identity};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::ratelimit::WINDOW_MS_MAX;
use kv_store::record::{KEY_LEN_MAX, Key, KeyBuf};
use kv_store::segment::annex::Maker;
use kv_store::segment::refusals::Refused;
use kv_store::store::text_of;

use super::walk::{Scope, Walk, limits_with};
use crate::bridge::calls::in_flight::answered_key;
use crate::bridge::calls::rules::{Rules, Used, forget_fetched};
use crate::bridge::calls::thread_stats;
use crate::bridge::calls::values::Read;
use crate::bridge::host::Host;

/// The rule behind a row of the most refused clients.
pub struct RefusedBy {
    /// Its name.
    pub rule: String,
    /// The row includes requests that have run.
    pub is_observed: bool,
}

/// A change for a list.
pub struct ListedChange {
    /// The name of its rule.
    pub rule: String,
    /// Its client, without secrets; empty for all.
    pub client: Vec<u8>,
    /// What it sets.
    pub to: String,
    /// The time until it ends; `None`: it does not.
    pub left_ms: Option<u64>,
}

/// For how long the index must find a change. It is within the longest TTL, so that not every change must renew it.
pub(super) fn index_ms(ttl_ms: Option<u64>) -> u64 {
    ttl_ms.unwrap_or(WINDOW_MS_MAX).min(WINDOW_MS_MAX - 86_400_000)
}

/// Whether a client has one count under `rule`: of its requests, or of its time.
fn has_count(rule: &NamedRule) -> bool {
    matches!(rule.counter.limit.measure, Measure::Requests | Measure::WorkerTime)
}

impl Host {
    /// The rules of a namespace of limits, by name. `own` has those of this process, which no request may have met yet.
    pub fn known_rules<'a>(&'a self, namespace: &'a [u8], own: &mut Plan) -> Result<Rules<'a>, Refusal> {
        let rules = Rules::of(self, namespace)?;
        let mut known = rules.listed();
        // A script beside a web server has no pool, and no request meets the rules of its php.ini.
        if !rules.access.sapi.is_cli() || rules.access.segment.annex().maker() != Maker::Master {
            // A request logs a failure.
            own.groups.iter_mut().for_each(|group| _ = rules.follow(group, &|_| None));
            known.retain(|it| own.rules().all(|rule| rule.group != it.group));
            known.extend(own.rules().cloned());
        }
        known.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Rules { known: known.into(), ..rules })
    }

    /// The identity of the client that a list has shown with fingerprints, alone or in a key. `None`: it has none, or no
    /// client with these fingerprints has a key.
    pub fn reveal(&self, namespace: Option<&[u8]>, shown: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        let client = identity_in(shown).unwrap_or(shown);
        if !secret::has_fingerprint(client) {
            return Ok(None);
        }
        let reveal = |key: &[u8]| match change::parse_key(key) {
            Some((_, identity)) => secret::revealed(client, &identity),
            None => secret::revealed(client, identity_in(key)?),
        };
        // A refused client stays in the list for minutes after its counts have ended.
        let (refusals, _) = self.access()?.refusals_in(namespace);
        match refusals.iter().filter(|it| !it.is_cut).find_map(|it| reveal(&it.name)) {
            None => self.find_request_key(namespace, reveal),
            listed => Ok(listed),
        }
    }

    /// The name of the request's limit that a list has shown as `key`. `None`: it is meant as it is.
    pub fn key_behind(&self, key: Key<'_>) -> Result<Option<Vec<u8>>, Refusal> {
        let identity = identity_in(key.name).map_or(Ok(None), |_| self.reveal(Some(key.namespace), key.name))?;
        Ok(identity.map(|it| with_identity(key.name, &it)))
    }

    /// Resets a limit by its key. A key of a request may have fingerprints, and stands for all versions of its rule.
    pub fn reset_listed(&self, key: Key<'_>) -> Result<bool, Refusal> {
        self.reset_versions(Key { name: self.key_behind(key)?.as_deref().unwrap_or(key.name), ..key })
    }

    /// The same for a key that is meant as it is.
    pub(super) fn reset_versions(&self, key: Key<'_>) -> Result<bool, Refusal> {
        let rules = Rules::of(self, key.namespace)?;
        match rules.with_key(key.name) {
            Some((rule, identity)) if has_count(rule) => rules.reset(rule, identity),
            _ => self.reset_limit(key),
        }
    }

    /// What `pick` makes of the first key of a request's limit that it accepts.
    fn find_request_key<T>(
        &self,
        namespace: Option<&[u8]>,
        pick: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        let query = limits_with(namespace, b"request:");
        let mut walk = Walk::new(Scope::Cluster);
        let mut picked = None;
        while picked.is_none() && !walk.is_done() {
            let page = self.access()?.step(&query, &mut walk)?.unwrap_or_default();
            picked = page.found.iter().find_map(|found| pick(&found.name));
        }
        Ok(picked)
    }
}

impl Rules<'_> {
    /// The rules that requests have met lately. The first call reads the catalog.
    pub fn known(&self) -> impl Iterator<Item = &NamedRule> {
        self.known.get_or_init(|| self.listed()).iter()
    }

    fn listed(&self) -> Vec<NamedRule> {
        let groups = catalog::page_keys().flat_map(|key| self.read(&key, |page| Group::all_in(page, self.unix_ms)));
        groups.flat_map(|group| group.rules).collect()
    }

    /// What lists hide in this namespace. `own` is what the caller's settings hide.
    pub(crate) fn secrecy(&self, own: Hide) -> Secrecy {
        let keys = catalog::page_keys().map(|name| KeyBuf::new(self.key(&name))).collect_vec();
        let read =
            || self.host.states(&keys, Read::VALUE).ok().filter(|_| own == Hide::Tokens && !self.host.degraded());
        let Some(states) = thread_stats::unnoticed(read) else { return Secrecy::default() };
        let pages = states.iter().flatten().filter(|it| !it.is_tombstone()).map(|it| text_of(it).unwrap_or_default());
        Secrecy::of(&pages.collect_vec(), self.unix_ms)
    }

    /// A client for a list or the log.
    pub(crate) fn shown(&self, hide: Hide, identity: &[u8]) -> Vec<u8> {
        self.host.redact(self.key(&hide.in_identity(identity)))
    }

    /// The rule with this name.
    pub fn named(&self, name: &[u8]) -> Option<&NamedRule> {
        self.known().find(|rule| rule.name.as_bytes() == name)
    }

    /// The rule that has this key for a count, a semaphore or a ban, and the client.
    pub(crate) fn with_key<'k>(&self, key: &'k [u8]) -> Option<(&NamedRule, &'k [u8])> {
        let identity = identity_in(key).filter(|it| it.len() <= CLIENT_MAX)?;
        let has_key = |rule: &&NamedRule| {
            rule.counters(self.unix_ms).any(|counter| {
                let bans = counter.limit.ban_key_in_each_mode(BanKey::Banned, identity);
                counter.key(identity) == key || bans.contains(&key.into())
            })
        };
        Some((self.known().find(has_key)?, identity))
    }

    /// The milliseconds until the last block of a client ends.
    pub fn blocked_ms(&self, identity: &[u8]) -> u64 {
        let targets = self.host.blocks(self.namespace).map(|index| index.targets_of(identity)).unwrap_or_default();
        targets.iter().filter_map(|it| self.access.ban_left_ms(self.key(&it.key()))).fold(0, u64::max)
    }

    /// The terms of `rule` for a client, or for all.
    pub fn terms_of(&self, rule: &NamedRule, identity: Option<&[u8]>) -> Terms {
        let targets = |index: Index| identity.map(|it| index.targets_of(it)).unwrap_or_default();
        self.terms(rule, &self.changed_clients([rule], targets))
    }

    /// What a client has used of `rule`. A banned client has used all its refusals, until the ban ends.
    pub fn used(&self, rule: &NamedRule, terms: Terms, identity: &[u8]) -> Result<Used, Refusal> {
        let left_ms = rule.counter.period_left_ms(self.unix_ms).unwrap_or(u64::MAX);
        let read = |name: &[u8]| {
            let state = self.access.state(self.key(name), Read::FRESH_VALUE);
            state.map(|state| Used::of(state, &rule.counter, terms.amount, left_ms))
        };
        let of_ban = |key| {
            let names = self.ban_keys(rule, key, terms.mode, identity);
            names.iter().try_fold(Used::default(), |sum, name| read(name).map(|used| sum.and(used)))
        };
        let name = rule.counter.key(identity);
        match rule.counter.limit.measure {
            Measure::Requests | Measure::WorkerTime => Ok(read(&name)?.and(self.carried(rule, identity, terms.amount))),
            Measure::Concurrency => {
                let amount = self.taken_places(&name, 0..terms.amount) + self.places_from(terms.amount, rule, identity);
                Ok(Used { amount, ..Used::default() })
            }
            Measure::Ban => match of_ban(BanKey::Banned)? {
                Used { amount: 0, .. } => of_ban(BanKey::Refusals),
                banned => Ok(Used { amount: terms.amount, ..banned }),
            },
        }
    }

    /// Deletes a client's counts under one rule. Returns whether it had any.
    pub fn reset(&self, rule: &NamedRule, identity: &[u8]) -> Result<bool, Refusal> {
        let mut names = Vec::new();
        for counter in rule.counters(self.unix_ms) {
            let name = counter.key(identity);
            match counter.limit.measure {
                Measure::Ban => {
                    for key in BanKey::ALL {
                        names.extend(counter.limit.ban_key_in_each_mode(key, identity));
                    }
                }
                Measure::Concurrency => {
                    let places = counter.limit.rate.amount.max(self.terms_of(rule, Some(identity)).amount) as u32;
                    names.extend((0..places).map(|place| self.key(&name).place(place).as_key().name.to_vec()));
                }
                Measure::Requests | Measure::WorkerTime => {
                    names.extend([answered_key(self.key(&name)).as_key().name.into(), name])
                }
            }
        }
        Ok(self.host.for_each(&names, |name| self.host.reset_limit(self.key(name)))? != 0)
    }

    /// Stores a change of the rule with this id for `target`, or for all clients, and ends those that would lie over it.
    /// Errors: NoOwner, and the store's refusals.
    pub fn change(
        &self,
        rule: &str,
        target: Option<&Target>,
        change: Change,
        ttl_ms: Option<u64>,
    ) -> Result<(), Refusal> {
        let add_to_index = || self.host.add_to_index(self.key(change::INDEX_KEY), target, index_ms(ttl_ms));
        let name = |layer| change::key(rule, &target.map(Target::written).unwrap_or_default(), layer);
        let layer = change.layer(ttl_ms.is_some());
        let trial = self.host.get_at_owner(self.key(&name(Layer::Trial)))?.as_deref().and_then(Change::decode);
        add_to_index()?;
        self.replace(&name(layer), |earlier| Some(change.after(earlier, trial)), ttl_ms)?;
        // Another process may have shrunk the index meanwhile.
        add_to_index()?;
        for above in Layer::ALL.into_iter().filter(|it| *it > layer) {
            self.replace(&name(above), |_| None, None)?;
        }
        Ok(())
    }

    /// Removes the changes of `rule` for `target`, or for all clients. Without a rule it removes all changes for
    /// `target`, or every change. Returns their number.
    pub fn clear(&self, rule: Option<&str>, target: Option<&Target>) -> Result<u64, Refusal> {
        let client = target.map(Target::written).unwrap_or_default();
        let mut names = match rule.map(|name| self.named(name.as_bytes()).map_or(name, |rule| &rule.id)) {
            Some(id) if change::key(id, &client, Layer::Standing).len() > KEY_LEN_MAX => Vec::new(),
            Some(id) => Layer::ALL.map(|layer| change::key(id, &client, layer)).into(),
            None => self.keys_of_changes()?,
        };
        names.retain(|name| target.is_none() || change::parse_key(name).is_some_and(|(_, it)| it == client));
        let cleared = self.host.for_each(&names, |name| self.replace(name, |_| None, None))?;
        self.shrink_index()?;
        Ok(cleared)
    }

    /// Leaves in the index only what the remaining changes need, so that requests stop looking for others.
    fn shrink_index(&self) -> Result<(), Refusal> {
        let host = self.host;
        let key = self.key(change::INDEX_KEY);
        let Some(old) = host.get_at_owner(key)? else { return Ok(()) };
        let target = |name: &Vec<u8>| {
            let (_, client) = change::parse_key(name).filter(|(_, client)| !client.is_empty())?;
            Some(Target::of_written(client))
        };
        let names = self.walk_changes()?;
        // The walk may have missed some.
        if host.degraded() {
            return Ok(());
        }
        let keys = names.iter().map(|name| KeyBuf::new(self.key(name))).collect_vec();
        let states = host.states(&keys, Read::FRESH_VALUE)?;
        let ttl_ms = states.iter().map(|it| index_ms(it.as_ref().and_then(|it| it.ttl_ms)).max(1)).max();
        let empty = Index::decode(&old).unwrap_or_default().emptied();
        let new = ttl_ms.map(|_| names.iter().filter_map(target).fold(empty, |index, it| index.with(&it)).encode());
        host.cas_as(Some(Kind::Lock), key, Some(&old), new.as_deref(), ttl_ms)?;
        forget_fetched();
        // A change that was made during the walk has relied on the old index.
        let seen = BTreeSet::from_iter(names);
        let mut late = self.walk_changes()?.into_iter().filter(|name| !seen.contains(name));
        late.try_for_each(|name| host.add_to_index(key, target(&name).as_ref(), index_ms(None)))
    }

    /// Returns whether there was a change. A `cas` needs a quorum, so a host that is cut off reports no success.
    fn replace(
        &self,
        name: &[u8],
        next: impl Fn(Option<Change>) -> Option<Change>,
        ttl_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        let host = self.host;
        let key = self.key(name);
        let had_one = host.repeat_until_swapped(|| {
            let old = host.get_at_owner(key)?;
            let new = next(old.as_deref().and_then(Change::decode)).map(|it| it.encode());
            if old.is_none() && new.is_none() {
                return Ok(Some(false));
            }
            Ok(host.cas_as(Some(Kind::Lock), key, old.as_deref(), new.as_deref(), ttl_ms)?.then_some(old.is_some()))
        })?;
        forget_fetched();
        self.access.segment.annex().snapshot.wanted.store(1, Ordering::Relaxed);
        Ok(had_one)
    }

    fn keys_of_changes(&self) -> Result<Vec<Vec<u8>>, Refusal> {
        let has_none = self.host.get_at_owner(self.key(change::INDEX_KEY)) == Ok(None);
        if has_none { Ok(Vec::new()) } else { self.walk_changes() }
    }

    fn walk_changes(&self) -> Result<Vec<Vec<u8>>, Refusal> {
        let query = limits_with(Some(self.namespace), change::PREFIX);
        Ok(self.access.list_keys(query, Scope::Owners)?.into_iter().map(|found| found.name).collect())
    }

    /// The changes, by rule, client and layer. `own` is what the caller's settings hide.
    pub fn changes(&self, own: Hide) -> Result<Vec<ListedChange>, Refusal> {
        let hide = self.secrecy(own).hide();
        let mut changes = Vec::new();
        for name in BTreeSet::from_iter(self.keys_of_changes()?) {
            if let Some(state) = self.access.state(self.key(&name), Read::FRESH_VALUE)?
                && let Some(change) = text_of(&state).as_deref().and_then(Change::decode)
                && let Some((id, client)) = change::parse_key(&name)
            {
                let client = self.shown(hide, &client);
                let rule = self.known().find(|rule| rule.id == id);
                let to = change.written(rule.map(|it| &it.counter.limit));
                changes.push(ListedChange {
                    rule: rule.map_or(id, |it| &it.name).into(),
                    client,
                    to,
                    left_ms: state.ttl_ms,
                });
            }
        }
        changes.sort_by_cached_key(|it| (it.rule.clone(), it.client.clone()));
        Ok(changes)
    }

    /// Gives the row of a request's key the room that its rule has now, and hides its secrets.
    pub(super) fn refresh(&self, refused: &mut Refused, own: Hide) -> Result<Option<RefusedBy>, Refusal> {
        // The fingerprint of half a secret would lead to no client.
        let whole = |key: &[u8]| key.starts_with(&refused.name).then(|| key.to_vec());
        if refused.is_cut
            && let Some(name) = self.host.find_request_key(Some(self.namespace), whole)?
        {
            refused.name = name;
            refused.is_cut = false;
        }
        let mut by = None;
        if let Some((rule, identity)) = self.with_key(&refused.name) {
            let terms = self.terms_of(rule, Some(identity));
            if has_count(rule) {
                let used = self.used(rule, terms, identity)?;
                refused.remaining = terms.amount.saturating_sub(used.amount);
                refused.retry_ms = if refused.remaining == 0 && terms.mode != Mode::Off { used.retry_ms } else { 0 };
            }
            let is_observed = terms.mode == Mode::Observe || terms.trial == Some(refused.limit);
            by = Some(RefusedBy { rule: rule.name.clone(), is_observed });
        }
        if refused.name.starts_with(BANNED) {
            refused.retry_ms = self.access.ban_left_ms(self.key(&refused.name)).unwrap_or(0);
        }
        refused.name = self.secrecy(own).in_key(&refused.name);
        Ok(by)
    }
}
