//! `ephpm_kv_check()`: the settings in words, and what is wrong with them.

use std::collections::BTreeMap;

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_request_limits::settings as limits;
use kv_request_limits::typed::quoted;
use kv_store::config::settings;
use parking_lot::Mutex;

use super::args::value_error;
use super::functions::functions;
use super::handler::run;
use super::ini_entries::as_typed_in;
use super::multi::each;
use super::ttl::ArgError;
use super::value::PhpValue::{self, List, Map};
use super::{ini, plans, rules};
use crate::bridge::pool_name;

/// What this process has read of php.ini and of its pool.
#[derive(Clone)]
pub struct Read {
    /// The entries that are set, without the texts of secrets.
    pub values: BTreeMap<&'static str, String>,
    /// What is wrong. The settings of limits keep their own faults, because a pool can correct those.
    pub faults: Vec<String>,
}

pub static READ: Mutex<Read> = Mutex::new(Read { values: BTreeMap::new(), faults: Vec::new() });

functions! {
    /// `ephpm_kv_check(string $location = "", ?string $pool = null, array $entries = [], array $lines = []): array`
    fn check(args, result) {
        let given = args.by_spec(c"|SS!hh")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let [mut entries, mut lines] = [Vec::new(), Vec::new()];
        for (at, texts) in [(2, &mut entries), (3, &mut lines)].into_iter().filter(|(at, _)| given.int(*at).is_some()) {
            each(given.table(at), |entry| {
                let value = entry.value.dereference().zend_str();
                let value = value.ok_or_else(|| value_error(at as u32 + 1, ArgError(c"must have only strings")))?;
                texts.push((entry.with_name(text), text(value.as_bytes())));
                Ok(())
            })?;
        }
        for (name, value) in &mut entries {
            *value = as_typed_in(lines.iter().map(|(_, line)| line.as_str()), name, value);
        }
        let report = report(&text(given.text(0).unwrap_or_default()), &given.text(1).map_or_else(pool_name, text), entries);
        report.return_in(result);
    }
}

fn report(location: &str, pool: &str, entries: Vec<(String, String)>) -> PhpValue {
    let Read { mut values, mut faults } = READ.lock().clone();
    let mut of_limits = ini::request_limits().clone();
    for (name, value) in entries {
        if let Some(setting) = limits::all().iter().find(|it| it.name == name) {
            // The settings keep the fault.
            _ = of_limits.set(setting, &value);
            values.insert(setting.name, value);
            continue;
        }
        match settings::all().find(|it| it.name == name) {
            None => faults.push(format!("{} is not a setting", quoted(&name))),
            Some(_) if name != ini::NAMESPACE => {
                faults.push(format!("{name}: a pool cannot set it; move it to php.ini"))
            }
            Some(setting) if setting.allows(&value) => _ = values.insert(setting.name, value),
            Some(setting) => faults.push(setting.fault(&value)),
        }
    }
    let plan = of_limits.plan(&plans::name_of_pool(pool), location);
    faults.extend(of_limits.faults.values().cloned());
    faults.extend(plan.faults.iter().filter(|fault| of_limits.faults.values().all(|it| it != *fault)).cloned());
    let own = settings::all().map(|it| (it.name, it.default, it.meaning));
    let all = own.chain(limits::all().iter().map(|it| (it.name, it.default, it.meaning)));
    let setting = |(name, default, meaning): (&str, &str, &str)| {
        let value = values.get(name).map_or(default, String::as_str);
        let fields = [("entry", name), ("value", value), ("default", default), ("meaning", meaning)];
        Map(fields.map(|(field, text)| (field, PhpValue::text(text))).into())
    };
    Map(vec![
        ("settings", PhpValue::list(all, setting)),
        ("rules", List(plan.rules().map(|rule| Map(rules::fields(rule, rule.terms(&[], |_| None)))).collect())),
        ("faults", PhpValue::list(faults, PhpValue::text)),
    ])
}
