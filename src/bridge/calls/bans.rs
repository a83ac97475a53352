//! Writes, finds and lists bans. A ban is a key with a TTL. See `docs/design/limits.md`.

use std::cell::Cell;
use std::collections::BTreeMap;

use itertools::Itertools;
use kv_node::caller::ReadRoute;
use kv_request_limits::blocks::{BANNED, HELD, INDEX_KEY, Index, Target};
use kv_request_limits::group::NamedRule;
use kv_request_limits::limit::{BanKey, FORGIVEN_AFTER_MS, Mode};
use kv_request_limits::secret::Hide;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::outcomes::CallOutcome;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule, WINDOW_MS_MAX};
use kv_store::record::{Key, State};
use kv_store::segment::table::NodeState;
use kv_store::store::{Ttl, text_of};

use super::admission::{Decided, Decider};
use super::rules::Rules;
use super::session::bytes_of;
use super::thread_stats;
use super::values::Read;
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::operator::walk::{Scope, limits_with};

/// The index outlives a block by up to this time, so that a series of blocks writes it once.
const INDEX_SPARE_MS: u64 = 60_000;

/// A host that lacks copies believes an owner's answer for so long.
const CACHED_MS: u64 = 1_000;

/// Stands for a ban among the cached denials and the most refused clients.
pub(super) const NO_RULE: Rule = Rule { limit: 0, window_ms: 0, policy: Policy::Fixed };

thread_local! {
    /// The index that an owner has sent, and until when it counts. A process has one namespace.
    static FETCHED: Cell<Option<(Index, u64)>> = const { Cell::new(None) };
}

/// A current ban. Lists are sorted by its fields, in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Banned {
    /// The client, without secrets.
    pub client: Vec<u8>,
    /// The settings that have caused it; empty for a block.
    pub rule: Vec<u8>,
    /// The namespace of limits.
    pub namespace: Vec<u8>,
    /// The name of that rule, if it is listed.
    pub name: Option<String>,
    /// The time until it ends.
    pub left_ms: u64,
}

/// An automatic ban that has just begun.
pub struct NewBan {
    /// The client, without secrets.
    pub client: Vec<u8>,
    /// The name of the rule that has refused it last.
    pub rule: String,
    /// The mode of the ban.
    pub mode: Mode,
    /// Its length.
    pub length_ms: u64,
    /// The bans of this host that the log has left out since its last line.
    pub unlogged: u64,
}

/// A refusal that lasts for `retry_ms`.
pub(super) fn denial(retry_ms: u64) -> Decision {
    Decision { allowed: false, remaining: 0, reset_ms: retry_ms, retry_ms }
}

impl Host {
    /// Bans `target` by hand. Errors: NoOwner if the index cannot be changed, and the store's refusals.
    pub fn block(&self, namespace: &[u8], target: &Target, ttl_ms: u64) -> Result<(), Refusal> {
        self.add_to_index(Key { namespace, name: INDEX_KEY }, Some(target), ttl_ms)?;
        self.set_as(Some(Kind::Lock), Key { namespace, name: &target.key() }, HELD, Some(ttl_ms))?;
        self.count(CallOutcome::BanByHand);
        Ok(())
    }

    /// Makes the index with this key find `target` for `ttl_ms`. Without a target it only has to exist.
    pub(crate) fn add_to_index(&self, key: Key<'_>, target: Option<&Target>, ttl_ms: u64) -> Result<(), Refusal> {
        let access = self.access()?;
        self.repeat_until_swapped(|| {
            let state = access.live_state(key, Read::FRESH_VALUE)?;
            let old = state.as_ref().and_then(text_of);
            let left_ms = state.and_then(|it| it.ttl_ms).unwrap_or(0);
            let index = old.as_deref().and_then(Index::decode).unwrap_or_default();
            let new = target.map_or(index, |target| index.with(target));
            if new == index && left_ms >= ttl_ms + INDEX_SPARE_MS / 2 {
                return Ok(Some(()));
            }
            let ttl_ms = left_ms.max(ttl_ms + INDEX_SPARE_MS).min(WINDOW_MS_MAX);
            Ok(self.cas_as(Some(Kind::Lock), key, old.as_deref(), Some(&new.encode()), Some(ttl_ms))?.then_some(()))
        })?;
        access.store.forget_denied(key);
        FETCHED.set(None);
        Ok(())
    }

    /// The index, if the namespace may have blocks. Every request calls this, so under a web server it does not wait
    /// for a join.
    pub fn blocks(&self, namespace: &[u8]) -> Option<Index> {
        let access = self.current().ok()?;
        let key = Key { namespace, name: INDEX_KEY };
        // A server on the command line finds its segment and starts its node only at a use.
        let access = if access.sapi.is_cli() { self.access().ok()? } else { access };
        if access.trusts_copy_of(key) {
            return Index::decode(&access.store.read(key, bytes_of).ok()??);
        }
        let now_ms = access.store.now_ms();
        if let Some((index, _)) = FETCHED.get().filter(|(_, until_ms)| now_ms < *until_ms) {
            return Some(index);
        }
        // A cached denial says that there is no index, to all processes of the host.
        let ask = access.store.denied(key, &NO_RULE, Hit::LOOK).err()?;
        let index = access.fetch(key).and_then(|state| Index::decode(&text_of(&state)?));
        match index {
            Some(index) => FETCHED.set(Some((index, now_ms + CACHED_MS))),
            None => access.store.remember_denied(ask, key, &NO_RULE, Hit::LOOK, &denial(CACHED_MS), CACHED_MS),
        }
        index
    }

    /// If a ban with one of these keys exists, counts and returns a refusal, which lasts until the last ban ends.
    pub fn refuse_banned(&self, namespace: &[u8], keys: &[Vec<u8>]) -> Option<Decided> {
        let access = self.current().ok()?;
        let bans = keys.iter().filter_map(|name| Some((access.ban_left_ms(Key { namespace, name })?, name)));
        let (left_ms, name) = bans.max()?;
        access.note_refusal(Key { namespace, name }, &NO_RULE, &denial(left_ms));
        self.count(CallOutcome::BanRefused);
        Some((Decider::Ban, denial(left_ms)))
    }

    /// The bans in this namespace of limits or in all, by client. `own` is what the caller's settings hide.
    pub fn bans(&self, namespace: Option<&[u8]>, own: Hide) -> Result<Vec<Banned>, Refusal> {
        let access = self.access()?;
        let mut by_namespace = BTreeMap::new();
        let found = access.list_keys(limits_with(namespace, BANNED), Scope::Cluster)?;
        let bans = found.iter().filter_map(|found| {
            let key = Key { namespace: namespace.unwrap_or(&found.namespace), name: &found.name };
            let rules = Rules::of(self, key.namespace).ok()?;
            let (secrecy, rules) = by_namespace.entry(key.namespace).or_insert_with(|| (rules.secrecy(own), rules));
            let name = rules.with_key(key.name).map(|(rule, _)| rule.name.clone());
            let shown = self.redact(rules.key(&secrecy.in_key(key.name)));
            let (rule, client) = shown.strip_prefix(BANNED)?.splitn(2, |byte| *byte == b':').next_tuple()?;
            Some(Banned {
                client: client.into(),
                rule: rule.trim_ascii().into(),
                namespace: key.namespace.into(),
                name,
                left_ms: access.ban_left_ms(key)?,
            })
        });
        Ok(bans.sorted().collect())
    }
}

impl Rules<'_> {
    /// One of a client's keys under `ban`, and then the same under its former versions.
    pub fn ban_keys(&self, ban: &NamedRule, key: BanKey, mode: Mode, identity: &[u8]) -> Vec<Vec<u8>> {
        ban.counters(self.unix_ms).map(|it| it.limit.ban_key(key, mode, identity)).collect()
    }

    /// Counts a refusal towards a ban. Returns the length of the ban that it begins.
    pub(super) fn escalate(&self, ban: &NamedRule, mode: Mode, identity: &[u8]) -> Result<Option<u64>, Refusal> {
        let limit = &ban.counter.limit;
        let carried = |names: &[Vec<u8>]| names[1..].iter().map(|name| self.number(name)).fold(0, i64::saturating_add);
        let refusals = self.ban_keys(ban, BanKey::Refusals, mode, identity);
        let after = limit.rate.amount as i64;
        let count = self.host.incr(self.key(&refusals[0]), 1, Some(limit.rate.window.longest_ms()))?;
        // Of simultaneous refusals, exactly one gets this count. During a rolling reload the sum can skip a number.
        if count != after && count != after.saturating_sub(carried(&refusals)).max(1) {
            return Ok(None);
        }
        let levels = self.ban_keys(ban, BanKey::Level, mode, identity);
        let level = self.host.incr(self.key(&levels[0]), 1, Some(FORGIVEN_AFTER_MS))?.saturating_add(carried(&levels));
        let length_ms = limit.bans_ms[level.clamp(1, limit.bans_ms.len() as i64) as usize - 1];
        self.host.expire(self.key(&levels[0]), Some((length_ms + FORGIVEN_AFTER_MS).min(WINDOW_MS_MAX)))?;
        // After a reset, hosts that do not have the ban yet would count towards the next one.
        for name in &refusals {
            self.host.expire(self.key(name), Some(length_ms))?;
        }
        // The ban is a limit that is used up by its second hit, because a flood evicts those last.
        let rule = Rule { limit: 2, window_ms: length_ms, policy: Policy::Fixed };
        let banned = limit.ban_key(BanKey::Banned, mode, identity);
        for _ in 0..rule.limit {
            self.access.limit(self.key(&banned), &rule, Hit::ONE)?;
        }
        self.host.count(CallOutcome::BanAutomatic);
        Ok(Some(length_ms))
    }
}

impl SegmentAccess {
    /// A joining host goes by the copies that it has. Otherwise a request without any call would get a degraded answer.
    pub(super) fn trusts_copy_of(&self, key: Key<'_>) -> bool {
        let table = self.segment.table();
        table.is_complete()
            || table.state() == NodeState::Joining
            || matches!(self.route_read(key), ReadRoute::Here { .. })
    }

    /// Reads at the owner, and leaves the script's degraded flag as it is.
    fn fetch(&self, key: Key<'_>) -> Option<State> {
        thread_stats::unnoticed(|| self.live_state(key, Read::VALUE)).ok()?
    }

    pub(crate) fn ban_left_ms(&self, key: Key<'_>) -> Option<u64> {
        if self.trusts_copy_of(key) {
            return if let Ok(Ttl::Ms(left_ms)) = self.store.ttl(key) { Some(left_ms) } else { None };
        }
        match self.store.denied(key, &NO_RULE, Hit::LOOK) {
            Ok(cached) => Some(cached.retry_ms),
            Err(ask) => self.fetch(key)?.ttl_ms.inspect(|left_ms| {
                self.store.remember_denied(ask, key, &NO_RULE, Hit::LOOK, &denial(*left_ms), CACHED_MS);
            }),
        }
    }
}
