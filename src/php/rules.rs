//! Handlers of the functions that list the rules of requests, change them, and look at one client.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_request_limits::blocks::Target;
use kv_request_limits::catalog::Clients;
use kv_request_limits::change::{ALL, Change, Terms};
use kv_request_limits::group::NamedRule;
use kv_request_limits::limit::Measure;
use kv_request_limits::typed::quoted;
use kv_request_limits::{identity_in, secret};
use kv_store::error::Refusal;

use super::args::{Given, Parsed, Thrown, key_error, value_error};
use super::functions::functions;
use super::handler::run;
use super::inspect::give;
use super::text::StackText;
use super::value::PhpValue::{self, Bool, Int, List, Map, Null, Text};
use super::{ffi, host, ini, plans};
use crate::bridge::{KnownRules, ListedChange};

functions! {
    /// `ephpm_ratelimit_rules(): array`
    fn rules(args, result) {
        args.none()?;
        give(result, known().map(|known| known.all.iter().map(|(rule, idle_ms)| listed(&known, rule, *idle_ms)).collect()), List);
    }

    /// `ephpm_ratelimit_usage(string $client): array`
    fn usage(args, result) {
        answer(result, usage_of(args.by_spec(c"S")?.key()?), List)?;
    }

    /// `ephpm_ratelimit_reset_rule(string $rule, string $client): bool`
    fn reset_rule(args, result) {
        let given = args.by_spec(c"SS")?;
        answer(result, reset(given.key()?, text(&given, 1)?.unwrap_or_default()), Bool)?;
    }

    /// `ephpm_ratelimit_change(string $rule, string $to, ?string $client = null, int|float $ttl = 0): bool`
    fn change(args, result) {
        let given = args.by_spec(c"SS|S!n")?;
        let changed = store(given.key()?, text(&given, 1)?.unwrap_or_default(), text(&given, 2)?, given.milliseconds(3)?);
        answer(result, changed, Bool)?;
    }

    /// `ephpm_ratelimit_changes(): array`
    fn changes(args, result) {
        args.none()?;
        give(result, known().and_then(|known| known.changes(ini::request_limits().clients().hide())), |all| PhpValue::list(all, listed_change));
    }

    /// `ephpm_ratelimit_clear_changes(?string $rule = null, ?string $client = null): int`
    fn clear_changes(args, result) {
        let given = args.by_spec(c"|S!S!")?;
        answer(result, clear(text(&given, 0)?, text(&given, 1)?), Int)?;
    }
}

/// Why a function has done nothing.
pub enum Failure {
    /// It warns.
    Refused(Refusal),
    /// It throws about the argument at this position, from 1.
    Argument(u32, String),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Like [`give`], and throws for a wrong argument.
pub fn answer<T: Default>(result: &mut Zval, done: Result<T, Failure>, convert: fn(T) -> PhpValue) -> Parsed<()> {
    match done {
        Ok(value) => give(result, Ok(value), convert),
        Err(Failure::Refused(refusal)) => give(result, Err(refusal), convert),
        Err(Failure::Argument(position, why)) => {
            let text = StackText::<1024>::new(format_args!("{why}"));
            drop(why);
            // SAFETY: called from within a function call; the format takes one C string.
            unsafe { ffi::zend_argument_value_error(position, c"%s".as_ptr(), text.as_ptr()) };
            return Err(Thrown);
        }
    }
    Ok(())
}

/// An optional text of 1 to 1,024 bytes.
fn text<'a>(given: &Given<'a>, index: usize) -> Parsed<Option<&'a [u8]>> {
    given.text(index).and_then(key_error).map_or(Ok(given.text(index)), |it| Err(value_error(index as u32 + 1, it)))
}

fn known() -> Result<KnownRules<'static>, Refusal> {
    host().known_rules(ini::limit_namespace(), &mut plans::at(b"").borrow_mut())
}

fn rule_named<'a>(known: &'a KnownRules<'_>, name: &[u8]) -> Result<&'a NamedRule, Failure> {
    known.named(name).ok_or_else(|| {
        let names = known.all.iter().map(|(rule, _)| quoted(&rule.name)).collect::<Vec<_>>().join(", ");
        let names = if names.is_empty() { "this namespace has none" } else { &names };
        Failure::Argument(1, format!("must be a rule that a request has met: {names}"))
    })
}

/// A client as an argument names it.
pub enum NamedClient {
    /// The identity behind a fingerprint. The client has chosen it, so it is never read as a network or a key.
    Revealed(Vec<u8>),
    /// The text of the argument at this position.
    Literal(Vec<u8>, u32),
}

impl NamedClient {
    fn new(text: &[u8], position: u32) -> Result<Self, Failure> {
        if !secret::has_fingerprint(identity_in(text).unwrap_or(text)) {
            return Ok(Self::Literal(text.into(), position));
        }
        let why = "is the fingerprint of no client that has a count, a ban or a change in this namespace";
        Self::revealed(text)?.ok_or_else(|| Failure::Argument(position, why.into()))
    }

    /// `None`: the text has no fingerprint of a known client.
    pub fn revealed(text: &[u8]) -> Result<Option<Self>, Refusal> {
        let head_len = text.len() - identity_in(text).unwrap_or(text).len();
        Ok(host().reveal(Some(ini::limit_namespace()), text)?.map(|it| Self::Revealed(it[head_len..].into())))
    }

    /// Its target, if it is a value of `ephpm_ratelimit.key` or a whole key.
    pub fn target(&self, ipv6_prefix: u8) -> Result<Target, Failure> {
        let why = "must have a valid prefix length after the slash";
        match self {
            Self::Revealed(identity) => Ok(Target::Identity(identity.clone())),
            Self::Literal(text, at) => {
                Target::parse(text, ipv6_prefix).ok_or_else(|| Failure::Argument(*at, why.into()))
            }
        }
    }

    /// The same, and it may also be the end of a key: `192.0.2.7|anne`, `%=192.0.2.7`.
    fn among(&self, clients: Clients) -> Result<Target, Failure> {
        match self {
            Self::Literal(text, at) if identity_in(text).is_none() && clients.is_identity(text) => {
                Self::Literal(Target::key_for(text), *at).target(clients.ipv6_prefix)
            }
            _ => self.target(clients.ipv6_prefix),
        }
    }
}

/// The target of a change. The command line has other settings than the pool, so the rule says who a client is.
fn target(
    known: &KnownRules<'_>,
    rule: &[u8],
    client: Option<&[u8]>,
    position: u32,
) -> Result<Option<Target>, Failure> {
    let rule = known.named(rule).or(known.all.iter().min_by_key(|(_, idle_ms)| idle_ms).map(|(rule, _)| rule));
    let clients = rule.map_or_else(|| ini::request_limits().clients(), |rule| rule.clients);
    client.map(|client| NamedClient::new(client, position)?.among(clients)).transpose()
}

fn store(name: &[u8], to: &[u8], client: Option<&[u8]>, ttl_ms: Option<u64>) -> Result<bool, Failure> {
    let known = known()?;
    let rule = (name != ALL.as_bytes()).then(|| rule_named(&known, name)).transpose()?;
    let change = Change::parse(&String::from_utf8_lossy(to), rule.map(|rule| &rule.counter.limit));
    let change = change.map_err(|cause| Failure::Argument(2, format!("must be an amount, a mode or both: {cause}")))?;
    known.change(rule.map_or(ALL, |rule| &rule.id), target(&known, name, client, 3)?.as_ref(), change, ttl_ms)?;
    Ok(true)
}

fn clear(rule: Option<&[u8]>, client: Option<&[u8]>) -> Result<u64, Failure> {
    let known = known()?;
    let target = target(&known, rule.unwrap_or_default(), client, 2)?;
    Ok(known.clear(rule.map(String::from_utf8_lossy).as_deref(), target.as_ref())?)
}

fn reset(rule: &[u8], client: &[u8]) -> Result<bool, Failure> {
    let known = known()?;
    let (name, client) = (&rule_named(&known, rule)?.name, NamedClient::new(client, 2)?);
    let mut rules = known.all.iter().filter(|(rule, _)| rule.name == *name);
    rules.try_fold(false, |had, (rule, _)| Ok(had | known.reset(rule, &client.among(rule.clients)?.identity())?))
}

fn usage_of(client: &[u8]) -> Result<Vec<PhpValue>, Failure> {
    let known = known()?;
    let client = NamedClient::new(client, 1)?;
    let row = |(rule, _): &(NamedRule, u64)| {
        let identity = client.among(rule.clients)?.identity();
        let terms = known.terms(rule, Some(&identity));
        let used = known.used(rule, terms, &identity)?;
        let mut row = fields(rule, terms);
        row.push(("used", amount(rule, used.amount)));
        row.push(("remaining", amount(rule, terms.amount.saturating_sub(used.amount))));
        row.push(("reset_after", PhpValue::seconds(used.reset_ms)));
        row.push(("blocked_for", PhpValue::seconds(known.blocked_ms(&identity))));
        Ok(Map(row))
    };
    known.all.iter().map(row).collect()
}

fn amount(rule: &NamedRule, amount: u64) -> PhpValue {
    if rule.counter.limit.measure == Measure::WorkerTime { PhpValue::seconds(amount) } else { Int(amount) }
}

/// What all lists say about a rule.
pub fn fields(rule: &NamedRule, terms: Terms) -> Vec<(&'static str, PhpValue)> {
    vec![
        ("rule", PhpValue::text(&*rule.name)),
        ("setting", PhpValue::text(rule.counter.limit.in_words())),
        ("limit", amount(rule, terms.amount)),
        ("mode", PhpValue::text(terms.mode.name())),
        ("observed_limit", terms.trial.map_or(Null, |trial| amount(rule, trial))),
    ]
}

fn listed(known: &KnownRules<'_>, rule: &NamedRule, idle_ms: u64) -> PhpValue {
    let mut row = fields(rule, known.terms(rule, None));
    row.push(("idle", PhpValue::seconds(idle_ms)));
    Map(row)
}

fn listed_change(ListedChange { rule, client, to, left_ms }: ListedChange) -> PhpValue {
    Map(vec![
        ("rule", PhpValue::text(rule)),
        ("to", PhpValue::text(to)),
        ("client", if client.is_empty() { Null } else { Text(client) }),
        ("ttl", left_ms.map_or(Null, PhpValue::seconds)),
    ])
}
