//! Handlers of the functions behind `ephpm-kv export`, `import` and `save`.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_node::inspect::transfer::{Imported, Mode, Record};
use kv_store::clock::Clock;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::LIMIT_PREFIX;

use super::args::value_error;
use super::functions::functions;
use super::handler::{emit, run};
use super::host;
use super::multi::each;
use super::text::{Shown, StackText};
use super::ttl::ArgError;
use super::value::PhpValue::{self, Int, List, Map, Null, Text};
use crate::bridge::{Cursor, Saved};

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

functions! {
    /// `ephpm_kv_export(string $cursor = "0"): array|false`
    fn export(args, result) {
        let text = args.by_spec(c"|S")?.text(0).unwrap_or(b"0");
        let cursor = Cursor::parse(text);
        if cursor.is_none() && text != b"0" {
            return Err(value_error(1, ArgError(c"must be \"0\" or come from the previous page")));
        }
        let (page, wall_ms) = (host().export(cursor), Clock::System.wall_ms());
        give(result, page.map(|(records, next)| {
            let next = next.map_or("0".to_owned(), |next| next.to_string());
            List(vec![PhpValue::text(next), PhpValue::list(records, |record| fields_of(record, wall_ms))])
        }));
    }

    /// `ephpm_kv_import(array $records, string $mode = "add"): array|false`
    fn import(args, result) {
        let given = args.by_spec(c"h|S")?;
        let mode = match given.text(1).unwrap_or(b"add") {
            b"add" => Mode::Add,
            b"replace" => Mode::Replace,
            b"check" => Mode::Check,
            _ => return Err(value_error(2, ArgError(c"must be \"add\", \"replace\" or \"check\""))),
        };
        let (mut records, wall_ms) = (Vec::new(), Clock::System.wall_ms());
        each(given.table(0), |element| {
            let wrong = || value_error(1, ArgError(c"must contain only records of ephpm_kv_export(), without locks"));
            records.push(record_of(element.value, wall_ms).ok_or_else(wrong)?);
            Ok(())
        })?;
        let imported = host().import(&records, mode);
        give(result, imported.map(|imported| PhpValue::list(records.into_iter().zip(imported), in_words)));
    }

    /// `ephpm_kv_save(): array`
    fn save(args, result) {
        args.none()?;
        let row = |Saved { node_id, file }| {
            let (file, error) = (file.clone().unwrap_or_default(), file.err().unwrap_or_default());
            let fields = [("node_id", node_id), ("file", file), ("error", error)];
            Map(fields.map(|(name, text)| (name, PhpValue::text(text))).into())
        };
        PhpValue::list(host().save(), row).return_in(result);
    }
}

fn give(result: &mut Zval, done: Result<PhpValue, String>) {
    result.set_bool(false);
    match done.map_err(|why| StackText::new(format_args!("cannot go on: {why}"))) {
        Ok(value) => value.return_in(result),
        Err(warning) => emit(&warning),
    }
}

fn fields_of(record: Record, wall_ms: u64) -> PhpValue {
    let is_limit = record.key().is_limit();
    let named = KINDS.iter().find(|(_, kind, of_limits)| (*kind as u8, *of_limits) == (record.kind, is_limit));
    Map(vec![
        ("namespace", PhpValue::text(&record.namespace[usize::from(is_limit)..])),
        ("kind", PhpValue::text(named.map_or(if is_limit { "rate_limit" } else { "lock" }, |(name, ..)| name))),
        ("key", Text(record.name)),
        ("value", Text(record.value.unwrap_or_default())),
        ("expires", record.ttl_ms.map_or(Null, |ttl_ms| Int(wall_ms.saturating_add(ttl_ms)))),
    ])
}

fn record_of(element: &Zval, wall_ms: u64) -> Option<Record> {
    let fields = element.dereference().array()?;
    let field = |name: &str| fields.get(name).map(Zval::dereference);
    let text = |name: &str| Some(field(name)?.zend_str()?.as_bytes());
    let named = text("kind")?;
    let (_, kind, is_limit) = KINDS.into_iter().find(|(name, ..)| name.as_bytes() == named)?;
    let ttl_ms = match field("expires")? {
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

fn in_words((record, imported): (Record, Imported)) -> PhpValue {
    let refusal = match imported {
        Imported::Written => return PhpValue::text("written"),
        Imported::Exists => return PhpValue::text("exists"),
        Imported::Missing => return PhpValue::text("missing"),
        Imported::Expired => return PhpValue::text("expired"),
        Imported::Invalid => None,
        Imported::Refused(code) => Refusal::from_code(code),
    };
    let why = refusal.map_or("its owner does not accept the record".to_owned(), |refusal| refusal.to_string());
    PhpValue::text(format!("key \"{}\": {why}", Shown(&host().redact(record.key()))))
}
