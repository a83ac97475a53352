//! The answers that a rule counts.

use std::fmt::{self, Display};

use itertools::Itertools;
use kv_store::config::parse;
use serde::{Deserialize, Serialize};

use super::typed::{self, Typed, quoted};

/// Ranges of HTTP statuses. The empty set stands for any answer. It displays as keys have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statuses(Vec<(u16, u16)>);

fn range(item: &str) -> Option<(u16, u16)> {
    let status = |text: &str| parse::integer(text, 100..=599);
    if let Some(class) = item.to_ascii_lowercase().strip_suffix("xx") {
        return status(&format!("{class}00")).map(|first| (first, first + 99));
    }
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    status(first).zip(status(last)).filter(|(first, last)| first <= last)
}

fn written(&(first, last): &(u16, u16)) -> String {
    match last.saturating_sub(first) {
        0 => first.to_string(),
        99 if first % 100 == 0 => format!("{}xx", first / 100),
        _ => format!("{first}-{last}"),
    }
}

impl Statuses {
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        let item = |it: &str| range(it).ok_or_else(|| format!("{} is no status or range within 100-599", quoted(it)));
        let mut ranges = typed::list(&text.replace('|', ","), item)?;
        ranges.sort_by_key(written);
        ranges.dedup();
        Ok(Self(ranges))
    }

    /// Whether every answer counts.
    pub fn is_any(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an answer with this status counts.
    pub fn contains(&self, status: u16) -> bool {
        self.is_any() || self.0.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }
}

impl Display for Statuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().map(written).format(",").fmt(f)
    }
}
