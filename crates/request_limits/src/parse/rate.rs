//! An amount in a window: `100/60`, `5000/day`.

use std::fmt::{self, Display};

use kv_store::config::parse;
use serde::{Deserialize, Serialize};

use super::typed::{self, Typed};

pub(crate) const DAY_MS: u64 = 86_400_000;

/// The time in which a limit counts. It displays as keys have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Window {
    /// So many milliseconds.
    Ms(u64),
    /// The calendar's day.
    Day,
    /// The calendar's month.
    Month,
}

impl Window {
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        let text = parse::unpadded(text);
        match parse::word(text).as_str() {
            "day" => Ok(Self::Day),
            "month" => Ok(Self::Month),
            "d" | "days" => Err("it can mean the calendar's day or any 24 hours, so write day or 24h".into()),
            _ if text.starts_with(char::is_alphabetic) => typed::time(&format!("1{text}")).map(Self::Ms),
            _ => typed::time(text).map(Self::Ms),
        }
    }

    pub(crate) fn is_calendar(self) -> bool {
        !matches!(self, Self::Ms(_))
    }

    /// Its greatest length in UTC.
    pub fn longest_ms(self) -> u64 {
        match self {
            Self::Ms(ms) => ms,
            Self::Day => DAY_MS,
            Self::Month => 31 * DAY_MS,
        }
    }

    /// `5m`, `90s` or `month`.
    pub fn with_unit(self) -> String {
        let Self::Ms(ms) = self else { return self.to_string() };
        let units = [(DAY_MS, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
        format!("{}{unit}", ms / unit_ms)
    }
}

impl Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ms(ms) => (*ms as f64 / 1_000.0).fmt(f),
            Self::Day => f.write_str("day"),
            Self::Month => f.write_str("month"),
        }
    }
}

/// What a client may use in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Requests, or milliseconds of worker time. Not 0.
    pub amount: u64,
    /// The window.
    pub window: Window,
}

impl Rate {
    /// Parses `AMOUNT/WINDOW`.
    pub(crate) fn parse(text: &str, amount_of: fn(&str) -> Typed<u64>) -> Typed<Self> {
        let [item] = &typed::items(text)[..] else { return Err("it takes one amount and window".into()) };
        let (amount, window) = item.split_once('/').ok_or("it has no window, as 100/minute has")?;
        match amount_of(amount)? {
            0 => Err("an amount of 0 can mean none or any, so write off or a number from 1 on".into()),
            amount => Ok(Self { amount, window: Window::parse(window)? }),
        }
    }
}

/// `100/minute`, or nginx's `10r/s`.
pub(crate) fn rule(text: &str) -> Typed<Rate> {
    Rate::parse(text, |amount| typed::requests(amount.strip_suffix('r').unwrap_or(amount)))
}

pub(crate) fn worker_time(text: &str) -> Typed<Option<Rate>> {
    if typed::is_off(text) { Ok(None) } else { Rate::parse(text, typed::budget).map(Some) }
}

pub(crate) fn ban_after(text: &str) -> Typed<Rate> {
    Some(rule(text)?).filter(|it| !it.window.is_calendar()).ok_or("it follows no calendar, so write 24h or 30d".into())
}
