//! Handlers of the functions that list the rules of requests, change them, and look at one client.

use itertools::Itertools;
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
use crate::bridge::{ListedChange, Rules};

/// Why [`Target::parse`] rejects an argument.
pub const NO_NETWORK: &str = "must have a valid prefix length after the slash";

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
        let rules = rules()?;
        let name = &rule_named(&rules, name)?.name;
        let client = NamedClient::new(client, 2)?;
        let mut had_counts = false;
        for rule in rules.known().filter(|rule| rule.name == *name) {
            had_counts |= rules.reset(rule, &client.among(rule.clients)?.identity())?;
        }
        result.set_bool(had_counts);
    }

    /// `ephpm_ratelimit_change(string $rule, string $to, ?string $client = null, int|float $ttl = 0): bool`
    fn ephpm_ratelimit_change(args, result) {
        let name = args.name(0)?;
        let to = args.name(1)?;
        let client = args.optional(2, Args::name)?;
        let ttl_ms = args.milliseconds(3)?;
        let rules = rules()?;
        let rule = (name != ALL.as_bytes()).then(|| rule_named(&rules, name)).transpose()?;
        let change = Change::parse(&String::from_utf8_lossy(to), rule.map(|rule| &rule.counter.limit));
        let change = change.map_err(|cause| value_error(2, format!("must be an amount, a mode or both: {cause}")))?;
        rules.change(rule.map_or(ALL, |rule| &rule.id), target(&rules, name, client, 3)?.as_ref(), change, ttl_ms)?;
        result.set_bool(true);
    }

    /// `ephpm_ratelimit_changes(): array`
    fn ephpm_ratelimit_changes(_args, result) {
        let changes = rules()?.changes(ini::hide())?;
        give(result, list(changes, listed_change));
    }

    /// `ephpm_ratelimit_clear_changes(?string $rule = null, ?string $client = null): int`
    fn ephpm_ratelimit_clear_changes(args, result) {
        let rule = args.optional(0, Args::name)?;
        let client = args.optional(1, Args::name)?;
        let rules = rules()?;
        let target = target(&rules, rule.unwrap_or_default(), client, 2)?;
        give(result, rules.clear(rule.map(String::from_utf8_lossy).as_deref(), target.as_ref())?);
    }
}

fn rules() -> Result<Rules<'static>, Refusal> {
    host().known_rules(ini::limit_namespace(), &mut plans::at(b"").borrow_mut())
}

fn rule_named<'a>(rules: &'a Rules<'_>, name: &[u8]) -> Fallible<&'a NamedRule> {
    rules.named(name).ok_or_else(|| {
        let names = rules.known().map(|rule| quoted(&rule.name)).join(", ");
        let names = if names.is_empty() { "this namespace has none" } else { &names };
        value_error(1, format!("must be a rule that a request has met: {names}"))
    })
}

/// A client as an argument names it.
struct NamedClient<'a> {
    text: &'a [u8],
    position: usize,
    /// The identity behind a fingerprint. The client has chosen it, so it is never read as a network or a key.
    revealed: Option<Target>,
}

impl<'a> NamedClient<'a> {
    fn new(text: &'a [u8], position: usize) -> Fallible<Self> {
        let revealed = host().reveal(Some(ini::limit_namespace()), text)?.map(Target::Identity);
        if revealed.is_none() && secret::has_fingerprint(identity_in(text).unwrap_or(text)) {
            let why = "is the fingerprint of no client that has a count, a ban or a change in this namespace";
            return Err(value_error(position, why));
        }
        Ok(Self { text, position, revealed })
    }

    /// Its target among the `clients` of a rule.
    fn among(&self, clients: Clients) -> Fallible<Target> {
        let target = self.revealed.clone().or(Target::parse_among(self.text, clients));
        target.ok_or_else(|| value_error(self.position, NO_NETWORK))
    }
}

/// The target of a change. The command line has other settings than the pool, so the rule says who a client is.
fn target(rules: &Rules<'_>, rule: &[u8], client: Option<&[u8]>, position: usize) -> Fallible<Option<Target>> {
    let rule = rules.named(rule).or(rules.known().min_by_key(|rule| rule.idle_ms));
    let clients = rule.map_or_else(|| ini::request_limits().clients(), |rule| rule.clients);
    client.map(|client| NamedClient::new(client, position)?.among(clients)).transpose()
}

fn usage_of(client: &[u8]) -> Fallible<Vec<PhpValue>> {
    let rules = rules()?;
    let client = NamedClient::new(client, 1)?;
    let row = |rule: &NamedRule| {
        let identity = client.among(rule.clients)?.identity();
        let terms = rules.terms_of(rule, Some(&identity));
        let used = rules.used(rule, terms, &identity)?;
        let usage = fields! {
            used: amount(rule, used.amount),
            remaining: amount(rule, terms.amount.saturating_sub(used.amount)),
            reset_after: seconds(used.reset_ms),
            blocked_for: seconds(rules.blocked_ms(&identity)),
        };
        Ok(describe(rule, terms, usage).into())
    };
    rules.known().map(row).collect()
}

fn amount(rule: &NamedRule, amount: u64) -> PhpValue {
    if rule.counter.limit.measure == Measure::WorkerTime { seconds(amount) } else { amount.into() }
}

/// What all lists say about a rule, and then `more`.
pub fn describe(rule: &NamedRule, terms: Terms, more: Fields) -> Fields {
    fields! {
        rule: &*rule.name,
        setting: rule.counter.limit.in_words(),
        limit: amount(rule, terms.amount),
        mode: terms.mode.name(),
        observed_limit: terms.trial.map(|trial| amount(rule, trial)),
        ..more
    }
}

fn listed_rules() -> Fallible<PhpValue> {
    let rules = rules()?;
    Ok(list(rules.known(), |rule| describe(rule, rules.terms_of(rule, None), fields! { idle: seconds(rule.idle_ms) })))
}

fn listed_change(ListedChange { rule, client, to, left_ms }: ListedChange) -> Fields {
    fields! { rule, to, client: (!client.is_empty()).then_some(client), ttl: left_ms.map(seconds) }
}
