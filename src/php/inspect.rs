//! Handlers of the functions that find keys, clients, sessions and hosts.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_node::inspect::{Found, Group};
use kv_store::error::Refusal;
use kv_store::ratelimit::Policy;
use kv_store::record::Key;
use kv_store::segment::refusals::Refused;
use kv_store::segment::{hits, samples};

use super::args::{Args, Parsed, in_namespace, key_error, value_error};
use super::functions::functions;
use super::handler::{emit, run, warn_without_key};
use super::text::StackText;
use super::ttl::ArgError;
use super::value::PhpValue::{self, Int, List, Map, Text};
use super::{endless_scan, host, ini, long_lists, session};
use crate::bridge::{Cursor, HostReport, RefusedBy, Scope, USER_LEN_MAX};

functions! {
    /// `ephpm_kv_keys(string $pattern = "*", bool $local = false): array`
    fn keys(args, result) {
        let given = args.by_spec(c"|Sb")?;
        match long_lists::names(part_of_key(1, given.text(0).unwrap_or(b"*"))?, scope(given.flag(1))) {
            Ok(names) => result.set_hashtable(names),
            Err(refusal) => give(result, Err(refusal), names),
        }
    }

    /// `ephpm_kv_scan(string|int $cursor = "0", ?string $pattern = "*", int $count = 1000, bool $local = false): array`
    fn scan(args, result) {
        // Parsing turns an integer into a string, or refuses it.
        let number = args.int(0);
        let given = args.by_spec(if number.is_some() { c"|lS!lb" } else { c"|SS!lb" })?;
        let text = given.text(0).unwrap_or(b"0");
        let cursor = Cursor::parse(text);
        if cursor.is_none() && text != b"0" || number.is_some_and(i64::is_negative) {
            return Err(value_error(1, ArgError(c"must be \"0\" or come from the previous page")));
        }
        let (pattern, scope) = (part_of_key(2, given.text(1).unwrap_or(b"*"))?, scope(given.flag(3)));
        let count = count(3, given.int(2).unwrap_or(1_000))?;
        match number {
            Some(number) => {
                endless_scan::page_begins(pattern.name);
                let page = host().scan_by_number(pattern, number as u64, count, scope);
                let report = if let Ok((found, 0)) = &page { endless_scan::scan_ends(found) } else { None };
                give(result, page, |(found, next)| List(vec![Int(next), names(found)]));
                if let Some(report) = report {
                    report.tell(pattern);
                }
            }
            None => give(result, host().scan(pattern, cursor, count, scope), |(found, next)| {
                List(vec![PhpValue::text(next.map_or("0".to_owned(), |next| next.to_string())), names(found)])
            }),
        }
    }

    /// `ephpm_kv_count_prefix(string $prefix, bool $local = false): int`
    fn count_prefix(args, result) {
        let given = args.by_spec(c"S|b")?;
        give(result, host().count_prefix(part_of_key(1, given.text(0).unwrap_or_default())?, scope(given.flag(1))), Int);
    }

    /// `ephpm_kv_del_prefix(string $prefix): int`
    fn del_prefix(args, result) {
        give(result, host().del_prefix(in_namespace(args.key()?)), Int);
    }

    /// `ephpm_ratelimit_top(int $count = 20, bool $all_namespaces = false): array`
    fn top(args, result) {
        let given = args.by_spec(c"|lb")?;
        let count = count(1, given.int(0).unwrap_or(20))?;
        let top = host().most_refused((!given.flag(1)).then(ini::limit_namespace), count as usize, ini::request_limits().clients().hide());
        give(result, top, |top| PhpValue::list(top, refused));
    }

    /// `ephpm_kv_session_user(string $user): bool`
    fn session_user(args, result) {
        let named = session::set_user(user(args)?);
        result.set_bool(named == Some(Ok(true)));
        match named {
            Some(named) => named.map(drop).unwrap_or_else(warn_without_key),
            None => emit(&StackText::new(format_args!("no session is open with session.save_handler=ephpm_kv"))),
        }
    }

    /// `ephpm_kv_end_sessions(string $user): int`
    fn end_sessions(args, result) {
        let user = user(args)?;
        session::HAS_ENDED_SESSIONS.set(true);
        give(result, host().end_sessions(ini::namespace(), user), Int);
    }

    /// `ephpm_kv_sessions(): array`
    fn sessions(args, result) {
        args.none()?;
        give(result, host().sessions(ini::namespace()), |(all, users)| {
            let users = PhpValue::list(users, |(user, count)| Map(vec![("user", Text(user)), ("sessions", Int(count))]));
            Map(vec![("sessions", Int(all)), ("users", users)])
        });
    }

    /// `ephpm_kv_session_pair(bool $is_primary, bool $secondary_failed = false): void`
    fn session_pair(args, _result) {
        let given = args.by_spec(c"b|b")?;
        session::pair::note_use(given.flag(0), None);
        if given.flag(1) {
            host().count_failed_secondary();
        }
    }

    /// `ephpm_kv_degraded_reason(): string`
    fn degraded_reason(args, result) {
        args.none()?;
        PhpValue::text(host().degraded_reason()).return_in(result);
    }

    /// `ephpm_kv_hosts(): array`
    fn hosts(args, result) {
        args.none()?;
        host().touch();
        PhpValue::list(host().hosts(), host_report).return_in(result);
    }

    /// `ephpm_kv_usage(): array`
    fn usage(args, result) {
        args.none()?;
        give(result, host().usage(), |groups| PhpValue::list(groups, group));
    }
}

/// Returns the converted result. A refusal returns an empty one, and warns.
pub fn give<T: Default>(result: &mut Zval, found: Result<T, Refusal>, convert: impl FnOnce(T) -> PhpValue) {
    let refusal = found.as_ref().err().copied();
    convert(found.unwrap_or_default()).return_in(result);
    refusal.into_iter().for_each(warn_without_key);
}

fn scope(local: bool) -> Scope {
    if local { Scope::Local } else { Scope::Cluster }
}

/// A prefix or a pattern. It may be empty.
fn part_of_key(argument: u32, text: &[u8]) -> Parsed<Key<'_>> {
    key_error(text)
        .filter(|_| !text.is_empty())
        .map_or(Ok(in_namespace(text)), |wrong| Err(value_error(argument, wrong)))
}

fn count(argument: u32, count: i64) -> Parsed<u32> {
    if count > 0 {
        Ok(u32::try_from(count).unwrap_or(u32::MAX))
    } else {
        Err(value_error(argument, ArgError(c"must be greater than 0")))
    }
}

fn user(args: Args<'_>) -> Parsed<&[u8]> {
    let user = args.by_spec(c"S")?.text(0).unwrap_or_default();
    if (1..=USER_LEN_MAX).contains(&user.len()) {
        Ok(user)
    } else {
        Err(value_error(1, ArgError(c"must have 1 to 256 bytes")))
    }
}

fn names(found: Vec<Found>) -> PhpValue {
    PhpValue::list(found, |found| Text(found.name))
}

fn refused((one, by): (Refused, Option<RefusedBy>)) -> PhpValue {
    let mut row = vec![
        ("key", Text(one.name)),
        ("namespace", PhpValue::text(one.namespace.get(1..).unwrap_or_default())),
        ("limit", Int(one.limit)),
        ("window", PhpValue::seconds(one.window_ms)),
        ("policy", PhpValue::text(Policy::from_code(one.policy).map_or("", Policy::name))),
        ("recent", Int(one.recent)),
        ("refused", Int(one.refused)),
        ("remaining", Int(one.remaining)),
        ("retry_after", PhpValue::seconds(one.retry_ms)),
    ];
    if let Some(by) = by {
        row.extend([("name", PhpValue::text(by.rule)), ("observed", PhpValue::Bool(by.is_observed))]);
    }
    Map(row)
}

fn group(Group { namespace, kind, prefix, entries, bytes }: Group) -> PhpValue {
    Map(vec![
        ("namespace", Text(namespace)),
        ("kind", PhpValue::text(kind)),
        ("prefix", Text(prefix)),
        ("entries", Int(entries)),
        ("bytes", Int(bytes)),
    ])
}

fn history<const N: usize>(fields: [&'static str; N], samples: Vec<(u64, [u64; N])>) -> PhpValue {
    PhpValue::list(samples, |(age_ms, totals)| {
        Map([("age", PhpValue::seconds(age_ms))].into_iter().chain(fields.into_iter().zip(totals.map(Int))).collect())
    })
}

fn host_report(HostReport { node_id, report, supplement }: HostReport) -> PhpValue {
    Map(vec![
        ("node_id", PhpValue::text(node_id)),
        ("version", PhpValue::text(report.version)),
        ("state", PhpValue::text(report.state)),
        ("reason", PhpValue::text(report.reason)),
        ("entries", Int(report.entries)),
        ("memory_used", Int(report.memory_used)),
        ("memory_total", Int(report.memory_total)),
        ("history", history(samples::FIELDS, report.history)),
        ("zone", PhpValue::text(supplement.zone)),
        ("hit_history", history(hits::FIELDS, supplement.hit_history)),
    ])
}
