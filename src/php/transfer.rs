//! Handlers of the functions behind `ephpm-kv export`, `import` and `save`.

use ext_php_rs::types::Zval;
use kv_node::inspect::transfer::{Imported, Mode, Record};
use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::LIMIT_PREFIX;

use super::handler::{Failure, handlers, value_error};
use super::host;
use super::inspect::{cursor, cursor_value};
use super::multi::each;
use super::text::Shown;
use super::value::{Fields, fields, give, list, text_in};
use crate::bridge::Saved;

/// The kinds that can be imported: the name, the store's kind, and whether the key is in a namespace of limits.
const KINDS: [(&str, Kind, bool); 11] = [
    ("cache", Kind::Cache, false),
    ("integer", Kind::Integer, false),
    ("counter", Kind::Counter, false),
    ("keep", Kind::Keep, false),
    ("marker", Kind::Marker, false),
    ("loose_marker", Kind::LooseMarker, false),
    ("session", Kind::Session, false),
    ("new_session", Kind::NewSession, false),
    ("limit", Kind::Limit, false),
    ("rate_limit", Kind::Limit, true),
    ("rule", Kind::Lock, true),
];

handlers! {
    /// `ephpm_kv_export(string $cursor = "0"): array|false`
    fn ephpm_kv_export(args, result) {
        let (records, next) = host().export(cursor(args)?).map_err(cannot_go_on)?;
        let wall_ms = Clock::System.wall_ms();
        give(result, vec![cursor_value(next), list(records, |record| fields_of(record, wall_ms))]);
    }

    /// `ephpm_kv_import(array $records, string $mode = "add"): array|false`
    fn ephpm_kv_import(args, result) {
        let mode = match args.text(1).unwrap_or(b"add") {
            b"add" => Mode::Add,
            b"replace" => Mode::Replace,
            b"check" => Mode::Check,
            _ => return Err(value_error(2, "must be \"add\", \"replace\" or \"check\"")),
        };
        let wall_ms = Clock::System.wall_ms();
        let wrong = || value_error(1, "must contain only records of ephpm_kv_export(), without locks");
        let records = each(args.table(0), |element| record_of(element.value, wall_ms).ok_or_else(wrong))?;
        let imported = host().import(&records, mode).map_err(cannot_go_on)?;
        give(result, list(records.into_iter().zip(imported), in_words));
    }

    /// `ephpm_kv_save(): array`
    fn ephpm_kv_save(_args, result) {
        let row = |Saved { node_id, file }| fields! {
            node_id,
            file: file.as_deref().unwrap_or_default(),
            error: file.err().unwrap_or_default(),
        };
        give(result, list(host().save(), row));
    }
}

fn cannot_go_on(why: String) -> Failure {
    Failure::Warning(format!("cannot go on: {why}"))
}

fn fields_of(record: Record, wall_ms: u64) -> Fields {
    let is_limit = record.key().is_limit();
    let named = KINDS.iter().find(|(_, kind, of_limits)| (*kind as u8, *of_limits) == (record.kind, is_limit));
    fields! {
        namespace: &record.namespace[usize::from(is_limit)..],
        kind: named.map_or(if is_limit { "rate_limit" } else { "lock" }, |(name, ..)| name),
        key: record.name,
        value: record.value.unwrap_or_default(),
        expires: record.ttl_ms.map(|ttl_ms| wall_ms.saturating_add(ttl_ms)),
    }
}

fn record_of(element: &Zval, wall_ms: u64) -> Option<Record> {
    let fields = element.array()?;
    let text = |name: &str| text_in(fields.get(name)?);
    let named = text("kind")?;
    let (_, kind, is_limit) = KINDS.into_iter().find(|(name, ..)| name.as_bytes() == named)?;
    let ttl_ms = match fields.get("expires")?.dereference() {
        never if never.is_null() => None,
        time => Some(u64::try_from(time.long()?).unwrap_or(0).saturating_sub(wall_ms)),
    };
    let record = Record {
        namespace: [&[LIMIT_PREFIX][..usize::from(is_limit)], text("namespace")?].concat(),
        name: text("key")?.to_vec(),
        kind: kind as u8,
        ttl_ms,
        value: Some(text("value")?.to_vec()),
    };
    (record.has_valid_key() && record.key().is_limit() == is_limit).then_some(record)
}

fn in_words((record, imported): (Record, Imported)) -> String {
    let refusal = match imported {
        Imported::Written => return "written".into(),
        Imported::Exists => return "exists".into(),
        Imported::Missing => return "missing".into(),
        Imported::Expired => return "expired".into(),
        Imported::Invalid => None,
        Imported::Refused(code) => Refusal::from_code(code),
    };
    let why = refusal.map_or("its owner does not accept the record".to_owned(), |refusal| refusal.to_string());
    format!("key \"{}\": {why}", Shown(&host().redact(record.key())))
}
