//! `ephpm_kv_check()`: the settings in words, and what is wrong with them.

use std::collections::BTreeMap;

use itertools::Itertools;
use kv_request_limits::settings as limits;
use kv_request_limits::typed::quoted;
use kv_store::config::settings;
use parking_lot::Mutex;

use super::args::Args;
use super::handler::{Fallible, handlers, value_error};
use super::ini_entries::as_typed_in;
use super::multi::each;
use super::text::lossy;
use super::value::{Fields, fields, give, list, text_in};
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

handlers! {
    /// `ephpm_kv_check(string $location = "", ?string $pool = null, array $entries = [], array $lines = []): array`
    fn ephpm_kv_check(args, result) {
        let mut entries = named_texts(args, 2)?;
        let lines = named_texts(args, 3)?;
        for (name, value) in &mut entries {
            *value = as_typed_in(lines.iter().map(|(_, line)| line.as_str()), name, value);
        }
        let location = lossy(args.text(0).unwrap_or_default());
        give(result, report(location, args.text(1).map_or_else(pool_name, lossy), entries));
    }
}

/// The elements of an array of strings, with their keys.
fn named_texts(args: &Args<'_>, index: usize) -> Fallible<Vec<(String, String)>> {
    each(args.table(index), |entry| {
        let value = text_in(entry.value).ok_or_else(|| value_error(index + 1, "must have only strings"))?;
        Ok((entry.with_name(lossy), lossy(value)))
    })
}

fn report(location: String, pool: String, entries: Vec<(String, String)>) -> Fields {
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
    let plan = of_limits.plan(&plans::name_of_pool(&pool), &location);
    faults.extend(of_limits.faults.values().cloned());
    faults.extend(plan.faults.iter().filter(|fault| !of_limits.faults.values().contains(fault)).cloned());
    let own = settings::all().map(|it| (it.name, it.default, it.meaning));
    let all = own.chain(limits::all().iter().map(|it| (it.name, it.default, it.meaning)));
    let setting = |(entry, default, meaning): (&str, &str, &str)| {
        fields! { entry, value: values.get(entry).map_or(default, String::as_str), default, meaning }
    };
    fields! {
        settings: list(all, setting),
        rules: list(plan.rules(), |rule| rules::describe(rule, rule.terms(&[], |_| None), Vec::new())),
        faults: list(faults, |fault| fault),
    }
}
