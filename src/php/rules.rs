//! Handlers of the functions that list the rules of requests, change them, and look at one client.

use kv_request_limits::blocks::Target;
use kv_request_limits::catalog::Clients;
use kv_request_limits::change::{ALL, Change, Terms};
use kv_request_limits::group::NamedRule;
use kv_request_limits::limit::Measure;
use kv_request_limits::typed::quoted;
use kv_request_limits::{identity_in, secret};
use kv_store::error::Refusal;

use super::args::Args;
use super::handler::{Fallible, handlers, value_error};
use super::value::{Fields, PhpValue, fields, give, list, seconds};
use super::{host, ini, plans};
use crate::bridge::{KnownRules, ListedChange};

handlers! {
    /// `ephpm_ratelimit_rules(): array`
    fn ephpm_ratelimit_rules(_args, result) {
        give(result, listed_rules()?);
    }

    /// `ephpm_ratelimit_usage(string $client): array`
    fn ephpm_ratelimit_usage(args, result) {
        give(result, usage_of(args.name(0)?)?);
    }

    /// `ephpm_ratelimit_reset_rule(string $rule, string $client): bool`
    fn ephpm_ratelimit_reset_rule(args, result) {
        let name = args.name(0)?;
        let client = args.name(1)?;
        let known = known()?;
        let name = &rule_named(&known, name)?.name;
        let client = NamedClient::new(client, 2)?;
        let mut had_counts = false;
        for rule in known.rules().filter(|rule| rule.name == *name) {
            had_counts |= known.reset(rule, &client.among(rule.clients)?.identity())?;
        }
        result.set_bool(had_counts);
    }

    /// `ephpm_ratelimit_change(string $rule, string $to, ?string $client = null, int|float $ttl = 0): bool`
    fn ephpm_ratelimit_change(args, result) {
        let name = args.name(0)?;
        let to = args.name(1)?;
        let client = args.optional(2, Args::name)?;
        let ttl_ms = args.milliseconds(3)?;
        let known = known()?;
        let rule = (name != ALL.as_bytes()).then(|| rule_named(&known, name)).transpose()?;
        let change = Change::parse(&String::from_utf8_lossy(to), rule.map(|rule| &rule.counter.limit));
        let change = change.map_err(|cause| value_error(2, format!("must be an amount, a mode or both: {cause}")))?;
        known.change(rule.map_or(ALL, |rule| &rule.id), target(&known, name, client, 3)?.as_ref(), change, ttl_ms)?;
        result.set_bool(true);
    }

    /// `ephpm_ratelimit_changes(): array`
    fn ephpm_ratelimit_changes(_args, result) {
        let changes = known()?.changes(ini::hide())?;
        give(result, list(changes, listed_change));
    }

    /// `ephpm_ratelimit_clear_changes(?string $rule = null, ?string $client = null): int`
    fn ephpm_ratelimit_clear_changes(args, result) {
        let rule = args.optional(0, Args::name)?;
        let client = args.optional(1, Args::name)?;
        let known = known()?;
        let target = target(&known, rule.unwrap_or_default(), client, 2)?;
        give(result, known.clear(rule.map(String::from_utf8_lossy).as_deref(), target.as_ref())?);
    }
}

fn known() -> Result<KnownRules<'static>, Refusal> {
    host().known_rules(ini::limit_namespace(), &mut plans::at(b"").borrow_mut())
}

fn rule_named<'a>(known: &'a KnownRules<'_>, name: &[u8]) -> Fallible<&'a NamedRule> {
    known.named(name).ok_or_else(|| {
        let names = known.rules().map(|rule| quoted(&rule.name)).collect::<Vec<_>>().join(", ");
        let names = if names.is_empty() { "this namespace has none" } else { &names };
        value_error(1, format!("must be a rule that a request has met: {names}"))
    })
}

/// A client as an argument names it.
pub enum NamedClient {
    /// The identity behind a fingerprint. The client has chosen it, so it is never read as a network or a key.
    Revealed(Vec<u8>),
    /// The text of the argument at this position.
    Literal(Vec<u8>, usize),
}

impl NamedClient {
    fn new(text: &[u8], position: usize) -> Fallible<Self> {
        if !secret::has_fingerprint(identity_in(text).unwrap_or(text)) {
            return Ok(Self::Literal(text.into(), position));
        }
        let why = "is the fingerprint of no client that has a count, a ban or a change in this namespace";
        Self::revealed(text)?.ok_or_else(|| value_error(position, why))
    }

    /// `None`: the text has no fingerprint of a known client.
    pub fn revealed(text: &[u8]) -> Result<Option<Self>, Refusal> {
        let head_len = text.len() - identity_in(text).unwrap_or(text).len();
        Ok(host().reveal(Some(ini::limit_namespace()), text)?.map(|it| Self::Revealed(it[head_len..].into())))
    }

    /// Its target, if it is a value of `ephpm_ratelimit.key` or a whole key.
    pub fn target(&self, ipv6_prefix: u8) -> Fallible<Target> {
        let why = "must have a valid prefix length after the slash";
        match self {
            Self::Revealed(identity) => Ok(Target::Identity(identity.clone())),
            Self::Literal(text, at) => Target::parse(text, ipv6_prefix).ok_or_else(|| value_error(*at, why)),
        }
    }

    /// The same, and it may also be the end of a key: `192.0.2.7|anne`, `%=192.0.2.7`.
    fn among(&self, clients: Clients) -> Fallible<Target> {
        match self {
            Self::Literal(text, at) if identity_in(text).is_none() && clients.is_identity(text) => {
                Self::Literal(Target::key_for(text), *at).target(clients.ipv6_prefix)
            }
            _ => self.target(clients.ipv6_prefix),
        }
    }
}

/// The target of a change. The command line has other settings than the pool, so the rule says who a client is.
fn target(known: &KnownRules<'_>, rule: &[u8], client: Option<&[u8]>, position: usize) -> Fallible<Option<Target>> {
    let rule = known.named(rule).or(known.all.iter().min_by_key(|(_, idle_ms)| idle_ms).map(|(rule, _)| rule));
    let clients = rule.map_or_else(|| ini::request_limits().clients(), |rule| rule.clients);
    client.map(|client| NamedClient::new(client, position)?.among(clients)).transpose()
}

fn usage_of(client: &[u8]) -> Fallible<Vec<PhpValue>> {
    let known = known()?;
    let client = NamedClient::new(client, 1)?;
    let row = |rule: &NamedRule| {
        let identity = client.among(rule.clients)?.identity();
        let terms = known.terms(rule, Some(&identity));
        let used = known.used(rule, terms, &identity)?;
        let mut row = describe(rule, terms);
        row.extend(fields! {
            "used": amount(rule, used.amount),
            "remaining": amount(rule, terms.amount.saturating_sub(used.amount)),
            "reset_after": seconds(used.reset_ms),
            "blocked_for": seconds(known.blocked_ms(&identity)),
        });
        Ok(row.into())
    };
    known.rules().map(row).collect()
}

fn amount(rule: &NamedRule, amount: u64) -> PhpValue {
    if rule.counter.limit.measure == Measure::WorkerTime { seconds(amount) } else { amount.into() }
}

/// What all lists say about a rule.
pub fn describe(rule: &NamedRule, terms: Terms) -> Fields {
    fields! {
        "rule": &*rule.name,
        "setting": rule.counter.limit.in_words(),
        "limit": amount(rule, terms.amount),
        "mode": terms.mode.name(),
        "observed_limit": terms.trial.map(|trial| amount(rule, trial)),
    }
}

fn listed_rules() -> Fallible<PhpValue> {
    let known = known()?;
    Ok(list(&known.all, |(rule, idle_ms)| {
        let mut row = describe(rule, known.terms(rule, None));
        row.push(("idle", seconds(*idle_ms)));
        row
    }))
}

fn listed_change(ListedChange { rule, client, to, left_ms }: ListedChange) -> Fields {
    fields! { "rule": rule, "to": to, "client": (!client.is_empty()).then_some(client), "ttl": left_ms.map(seconds) }
}
