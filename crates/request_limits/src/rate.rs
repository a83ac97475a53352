//! An amount in a window: `100/60`, `5000/day`.

use std::fmt::{self, Display};

use kv_store::config::parse;

use super::settings::{limit, seconds};

const DAY_MS: u64 = 86_400_000;

/// Most worker time in a window. The rest of a limit's range takes what is charged over the budget.
const WORKER_TIME_MS_MAX: u64 = 2_000_000_000;

/// The time in which a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Window {
    /// So many milliseconds.
    Ms(u64),
    /// The calendar's day in UTC.
    Day,
    /// The calendar's month in UTC.
    Month,
}

/// One day or month of the calendar.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    /// `2026-02-28` or `2026-02`.
    pub date: String,
    pub length_ms: u64,
    pub left_ms: u64,
}

impl Window {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        seconds(text).map(Self::Ms).or_else(|| match parse::word(text).as_str() {
            "day" => Some(Self::Day),
            "month" => Some(Self::Month),
            _ => None,
        })
    }

    /// Its greatest length.
    pub fn longest_ms(self) -> u64 {
        match self {
            Self::Ms(ms) => ms,
            Self::Day => DAY_MS,
            Self::Month => 31 * DAY_MS,
        }
    }

    /// The current period. `None`: the window does not follow the calendar.
    pub(crate) fn period(self, unix_ms: fn() -> u64) -> Option<Period> {
        let now_ms = matches!(self, Self::Day | Self::Month).then(unix_ms)?;
        // SAFETY: all-zero is a valid `tm`, and both pointers are valid during the call.
        let today = unsafe {
            let mut today = std::mem::zeroed();
            libc::gmtime_r(&((now_ms / 1_000) as _), &mut today);
            today
        };
        let midnight_ms = |tm_mon, tm_mday| {
            let mut day = libc::tm { tm_sec: 0, tm_min: 0, tm_hour: 0, tm_mday, tm_mon, ..today };
            // SAFETY: the pointer is valid. The function carries a day or month that is out of range.
            1_000 * unsafe { libc::timegm(&mut day) } as u64
        };
        let (year, month, day) = (1_900 + today.tm_year, today.tm_mon, today.tm_mday);
        let date = format!("{year}-{:02}", month + 1);
        let (date, start_ms, end_ms) = match self {
            Self::Month => (date, midnight_ms(month, 1), midnight_ms(month + 1, 1)),
            _ => (format!("{date}-{day:02}"), midnight_ms(month, day), midnight_ms(month, day + 1)),
        };
        Some(Period { date, length_ms: end_ms - start_ms, left_ms: end_ms - now_ms })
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Requests, or milliseconds of worker time. Not 0.
    pub amount: u64,
    /// The window.
    pub window: Window,
}

impl Rate {
    /// Parses `LIMIT/WINDOW`.
    pub(crate) fn of_requests(text: &str) -> Option<Self> {
        let (amount, window) = text.split_once('/')?;
        Some(Self { amount: limit(amount).filter(|limit| *limit > 0)?, window: Window::parse(window)? })
    }

    /// Parses `SECONDS/WINDOW`.
    pub(crate) fn of_time(text: &str) -> Option<Self> {
        let (amount, window) = text.split_once('/')?;
        Some(Self { amount: seconds(amount).filter(|ms| *ms <= WORKER_TIME_MS_MAX)?, window: Window::parse(window)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_end_with_the_calendar() {
        const NEW_YEAR: u64 = 1_830_297_600_000;
        let period = |date: &str, days, left_ms| Some(Period { date: date.into(), length_ms: days * DAY_MS, left_ms });
        assert_eq!(Window::Day.period(|| NEW_YEAR - 1), period("2027-12-31", 1, 1));
        assert_eq!(Window::Month.period(|| NEW_YEAR - 1), period("2027-12", 31, 1));
        assert_eq!(Window::Day.period(|| NEW_YEAR), period("2028-01-01", 1, DAY_MS));
        assert_eq!(Window::Month.period(|| NEW_YEAR + 58 * DAY_MS), period("2028-02", 29, 2 * DAY_MS));
        assert_eq!(Window::Ms(DAY_MS).period(|| NEW_YEAR), None);
    }
}
