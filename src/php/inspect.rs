//! Handlers of the functions that find keys, clients, sessions and hosts.

use ext_php_rs::types::Zval;
use kv_node::inspect::{Found, Group, Report};
use kv_store::error::Refusal;
use kv_store::ratelimit::Policy;
use kv_store::record::Key;
use kv_store::segment::refusals::Refused;
use kv_store::segment::{hits, samples};

use super::args::{Args, in_namespace};
use super::handler::{Failure, Fallible, handlers, value_error, warn_without_key};
use super::value::{Fields, PhpValue, fields, give, list, seconds};
use super::{endless_scan, host, ini, long_lists, session};
use crate::bridge::{Cursor, HostReport, RefusedBy, Scope, USER_LEN_MAX};

const NO_CURSOR: &str = "must be \"0\" or come from the previous page";

handlers! {
    /// `ephpm_kv_keys(string $pattern = "*", bool $local = false): array`
    fn ephpm_kv_keys(args, result) {
        result.set_hashtable(long_lists::names(pattern(args, 0)?, scope(args, 1))?);
    }

    /// `ephpm_kv_scan(string|int $cursor = "0", ?string $pattern = "*", int $count = 1000, bool $local = false): array`
    fn ephpm_kv_scan(args, result) {
        let cursor = cursor(args)?;
        let number = args.number(0).map(|_| u64::try_from(args.int(0)));
        let number = number.transpose().map_err(|_| value_error(1, NO_CURSOR))?;
        let pattern = pattern(args, 1)?;
        let count = count(args, 2, 1_000)?;
        let scope = scope(args, 3);
        let Some(number) = number else {
            let page = host().scan(pattern, cursor, count, scope);
            give_or_default(result, page, |(found, next)| vec![cursor_value(next), names(found)]);
            return Ok(());
        };
        endless_scan::page_begins(pattern.name);
        let page = host().scan_by_number(pattern, number, count, scope);
        let report = if let Ok((found, 0)) = &page { endless_scan::scan_ends(found) } else { None };
        give_or_default(result, page, |(found, next)| vec![next.into(), names(found)]);
        if let Some(report) = report {
            report.tell(pattern);
        }
    }

    /// `ephpm_kv_count_prefix(string $prefix, bool $local = false): int`
    fn ephpm_kv_count_prefix(args, result) {
        give(result, host().count_prefix(pattern(args, 0)?, scope(args, 1))?);
    }

    /// `ephpm_kv_del_prefix(string $prefix): int`
    fn ephpm_kv_del_prefix(args, result) {
        give(result, host().del_prefix(args.key()?)?);
    }

    /// `ephpm_ratelimit_top(int $count = 20, bool $all_namespaces = false): array`
    fn ephpm_ratelimit_top(args, result) {
        let top = host().most_refused(args.limit_namespace(1), count(args, 0, 20)? as usize, ini::hide())?;
        give(result, list(top, refused));
    }

    /// `ephpm_kv_session_user(string $user): bool`
    fn ephpm_kv_session_user(args, result) {
        let closed = || Failure::Warning("no session is open with session.save_handler=ephpm_kv".into());
        result.set_bool(session::set_user(user(args)?).ok_or_else(closed)??);
    }

    /// `ephpm_kv_end_sessions(string $user): int`
    fn ephpm_kv_end_sessions(args, result) {
        let user = user(args)?;
        session::HAS_ENDED_SESSIONS.set(true);
        give(result, host().end_sessions(ini::namespace(), user)?);
    }

    /// `ephpm_kv_sessions(): array`
    fn ephpm_kv_sessions(_args, result) {
        give_or_default(result, host().sessions(ini::namespace()), |(sessions, users)| {
            fields! { sessions, users: list(users, |(user, sessions)| fields! { user, sessions }) }
        });
    }

    /// `ephpm_kv_session_pair(bool $is_primary, bool $secondary_failed = false): void`
    fn ephpm_kv_session_pair(args, _result) {
        session::pair::note_use(args.flag(0), None);
        if args.flag(1) {
            host().count_failed_secondary();
        }
    }

    /// `ephpm_kv_degraded_reason(): string`
    fn ephpm_kv_degraded_reason(_args, result) {
        give(result, host().degraded_reason());
    }

    /// `ephpm_kv_hosts(): array`
    fn ephpm_kv_hosts(_args, result) {
        host().touch();
        give(result, list(host().hosts(), host_report));
    }

    /// `ephpm_kv_usage(): array`
    fn ephpm_kv_usage(_args, result) {
        give(result, list(host().usage()?, group));
    }
}

/// Returns the converted result. A refusal warns, and returns the converted default, so the array keeps its shape.
fn give_or_default<T: Default, V: Into<PhpValue>>(result: &mut Zval, found: Result<T, Refusal>, convert: fn(T) -> V) {
    let refusal = found.as_ref().err().copied();
    give(result, convert(found.unwrap_or_default()));
    refusal.into_iter().for_each(warn_without_key);
}

/// The first argument as a cursor; `None`: the start, or it is no string.
pub fn cursor(args: &Args<'_>) -> Fallible<Option<Cursor>> {
    let text = args.text(0).filter(|text| *text != b"0");
    text.map(|text| Cursor::parse(text).ok_or_else(|| value_error(1, NO_CURSOR))).transpose()
}

/// The cursor of the next page for a script; `None` is the end.
pub fn cursor_value(next: Option<Cursor>) -> PhpValue {
    next.map_or("0".into(), |next| next.to_string().into())
}

/// `bool $local`
fn scope(args: &Args<'_>, index: usize) -> Scope {
    if args.flag(index) { Scope::Local } else { Scope::Cluster }
}

/// A prefix or a pattern. It may be empty.
fn pattern<'a>(args: &Args<'a>, index: usize) -> Fallible<Key<'a>> {
    Ok(in_namespace(match args.text(index) {
        None => b"*",
        Some([]) => b"",
        Some(_) => args.name(index)?,
    }))
}

fn count(args: &Args<'_>, index: usize, default: i64) -> Fallible<u32> {
    match args.int_or(index, default) {
        ..=0 => Err(value_error(index + 1, "must be greater than 0")),
        count => Ok(u32::try_from(count).unwrap_or(u32::MAX)),
    }
}

fn user<'a>(args: &Args<'a>) -> Fallible<&'a [u8]> {
    let user = args.text(0).filter(|user| (1..=USER_LEN_MAX).contains(&user.len()));
    user.ok_or_else(|| value_error(1, "must have 1 to 256 bytes"))
}

/// The list of the keys' names.
pub fn names(found: Vec<Found>) -> PhpValue {
    list(found, |found| found.name)
}

fn refused((one, by): (Refused, Option<RefusedBy>)) -> Fields {
    let Refused { limit, recent, refused, remaining, .. } = one;
    fields! {
        key: one.name,
        namespace: one.namespace.get(1..).unwrap_or_default(),
        limit,
        window: seconds(one.window_ms),
        policy: Policy::from_code(one.policy).map_or("", Policy::name),
        recent,
        refused,
        remaining,
        retry_after: seconds(one.retry_ms),
        ..by.into_iter().flat_map(|by| fields! { name: by.rule, observed: by.is_observed })
    }
}

fn group(Group { namespace, kind, prefix, entries, bytes }: Group) -> Fields {
    fields! { namespace, kind, prefix, entries, bytes }
}

fn history<const N: usize>(names: [&'static str; N], samples: Vec<(u64, [u64; N])>) -> PhpValue {
    list(
        samples,
        |(age_ms, totals)| fields! { age: seconds(age_ms), ..names.into_iter().zip(totals.map(PhpValue::Int)) },
    )
}

fn host_report(HostReport { node_id, report, supplement }: HostReport) -> Fields {
    let Report { version, state, reason, entries, memory_used, memory_total, .. } = report;
    fields! {
        node_id,
        version,
        state,
        reason,
        entries,
        memory_used,
        memory_total,
        history: history(samples::FIELDS, report.history),
        zone: supplement.zone,
        hit_history: history(hits::FIELDS, supplement.hit_history),
    }
}
