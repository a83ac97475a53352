//! Parses the values of limits as people type them, in php.ini, in `EPHPM_RATELIMIT` and in changes at run time.

use kv_store::config::parse;
pub use kv_store::config::settings::quoted;
use kv_store::config::units::duration_ms;
use kv_store::named_enum;
use kv_store::ratelimit::{LIMIT_MAX, WINDOW_MS_MAX};
use serde::{Deserialize, Serialize};

/// A value, or the cause for which it is unclear.
pub type Typed<T> = Result<T, String>;

/// Most items of a list. Each rule costs a call, and the other lists are parts of keys.
pub(crate) const ITEMS_MAX: usize = 8;

/// Most worker time in a window. The rest of a limit's range takes what is charged over the budget.
const WORKER_TIME_MS_MAX: u64 = 2_000_000_000;

named_enum! {
    /// What happens to a request over a limit.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Mode {
        /// It is refused.
        Enforce = "enforce",
        /// It runs, and shows in the metrics and lists.
        Observe = "observe",
        /// Nothing is counted.
        Off = "off",
    }
    /// The word that users type.
    pub fn name;
}

impl Mode {
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        Self::of(parse::word(text)).ok_or("the modes are enforce, observe and off".into())
    }
}

pub(crate) fn is_off(text: &str) -> bool {
    parse::switch(text) == Some(false)
}

pub(crate) fn begins_with_digit(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
}

/// The items of a list. `10 / s`, `10 per second`, `400 - 499` and `5 minutes` are one item each.
pub(crate) fn items(text: &str) -> Vec<String> {
    const JOINTS: [char; 3] = ['/', '-', '|'];
    let mut items: Vec<String> = Vec::new();
    for word in parse::items(text) {
        let word = if word.eq_ignore_ascii_case("per") { "/" } else { word };
        let is_unit = || word.chars().all(char::is_alphabetic) && time(&format!("1{word}")).is_ok();
        match items.last_mut() {
            Some(last) if last.ends_with(JOINTS) || word.starts_with(JOINTS) => last.push_str(word),
            Some(last) if last.ends_with(|c: char| c.is_ascii_digit()) && is_unit() => last.push_str(word),
            _ => items.push(word.into()),
        }
    }
    items
}

pub(crate) fn list<T>(text: &str, item: fn(&str) -> Typed<T>) -> Typed<Vec<T>> {
    let items = items(if is_off(text) { "" } else { text });
    if items.len() > ITEMS_MAX {
        return Err(format!("it has more than {ITEMS_MAX} items"));
    }
    items.iter().map(|it| item(it)).collect()
}

fn number(text: &str, most: u64) -> Typed<u64> {
    match parse::integer(text, 0..=most) {
        Some(number) => Ok(number),
        None if is_off(text) => Ok(0),
        None if text.contains('/') => Err("it takes a number without a window".into()),
        None => Err(format!("{} is no whole number of at most {most}", quoted(text))),
    }
}

/// A number of requests; 0 for `off`.
pub(crate) fn requests(text: &str) -> Typed<u64> {
    // A missing variable of the environment must not switch a limit off in silence.
    if text.is_empty() { Err("the number is missing".into()) } else { number(text, LIMIT_MAX) }
}

/// A number of places; 0 for `off`.
pub(crate) fn places(text: &str) -> Typed<u64> {
    number(text, 1_000)
}

/// A time in milliseconds. A bare number is seconds.
pub(crate) fn time(text: &str) -> Typed<u64> {
    // Release 0.3.0 takes `60.`.
    let ms = duration_ms(text.strip_suffix('.').unwrap_or(text), "s").map_err(|why| why.to_string())?;
    if (1..=WINDOW_MS_MAX).contains(&ms) { Ok(ms) } else { Err("a time is 1 ms to 10 years".into()) }
}

/// A budget of worker time in milliseconds.
pub(crate) fn budget(text: &str) -> Typed<u64> {
    Some(time(text)?).filter(|ms| *ms <= WORKER_TIME_MS_MAX).ok_or("a budget is at most 2000000 seconds".into())
}

pub(crate) fn ban(text: &str) -> Typed<Vec<u64>> {
    if parse::word(text) != "1" && parse::switch(text) == Some(true) {
        return Err("it does not say how long a ban is, so write a time such as 10m".into());
    }
    list(text, time)
}
