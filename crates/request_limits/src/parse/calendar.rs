//! Days and months in a time zone.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use kv_store::config::parse;

use super::rate::Window;
use super::typed::Typed;

/// The time zone of days and months.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Calendar(TimeZone);

/// One day or month. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    /// `2026-02-28` or `2026-02`.
    pub date: String,
    pub start_ms: u64,
    pub end_ms: u64,
}

impl Calendar {
    pub(crate) const UTC: Self = Self(TimeZone::UTC);

    /// Prefers the system's tzdata, which gets updates. A system may lack it, or only old names such as `US/Eastern`.
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        match parse::word(text).as_str() {
            "" | "utc" => Ok(Self::UTC),
            name => TimeZone::get(name)
                .or_else(|_| TimeZoneDatabase::bundled().get(name))
                .map(Self)
                .map_err(|_| "tzdata has no such zone".into()),
        }
    }

    /// The name of its zone; `None`: UTC.
    pub(crate) fn zone(&self) -> Option<&str> {
        self.0.iana_name().filter(|name| *name != "UTC")
    }

    /// The period at `unix_ms`. `None`: the window does not follow the calendar.
    pub(crate) fn period(&self, window: Window, unix_ms: u64) -> Option<Period> {
        let today = self.0.to_datetime(Timestamp::from_millisecond(unix_ms as i64).ok()?).date();
        let (date, first, last) = match window {
            Window::Ms(_) => return None,
            Window::Day => (today.to_string(), today, today),
            Window::Month => {
                (format!("{}-{:02}", today.year(), today.month()), today.first_of_month(), today.last_of_month())
            }
        };
        let start_of = |day: Date| Some(self.0.to_timestamp(day.into()).ok()?.as_millisecond().max(0) as u64);
        Some(Period { date, start_ms: start_of(first)?, end_ms: start_of(last.tomorrow().ok()?)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_end_with_the_calendar() {
        for (zone, now, window, date, hours, left_ms) in [
            ("UTC", "2027-12-31T23:59:59.999Z", Window::Day, "2027-12-31", 24, 1),
            ("UTC", "2027-12-31T23:59:59.999Z", Window::Month, "2027-12", 31 * 24, 1),
            ("UTC", "2028-01-01T00:00:00Z", Window::Day, "2028-01-01", 24, 86_400_000),
            ("UTC", "2028-02-29T23:59:59Z", Window::Month, "2028-02", 29 * 24, 1_000),
            ("Europe/Berlin", "2027-03-28T21:59:59Z", Window::Day, "2027-03-28", 23, 1_000),
            ("europe/berlin", "2027-10-31T22:59:59Z", Window::Month, "2027-10", 31 * 24 + 1, 1_000),
            // This day had no midnight.
            ("America/Sao_Paulo", "2018-11-04T03:00:00Z", Window::Day, "2018-11-04", 23, 23 * 3_600_000),
        ] {
            let now_ms = now.parse::<Timestamp>().unwrap().as_millisecond() as u64;
            let end_ms = now_ms + left_ms;
            let expected = Period { date: date.into(), start_ms: end_ms - hours * 3_600_000, end_ms };
            assert_eq!(Calendar::parse(zone).unwrap().period(window, now_ms), Some(expected));
        }
    }
}
