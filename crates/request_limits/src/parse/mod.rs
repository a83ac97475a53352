//! Reads what people and proxies write.
//!
//! [`typed`] has the numbers, times, modes and lists of which the other values consist. [`location`] combines the
//! values into the rules of one text, and [`settings`] has the `ephpm_ratelimit.` entries of php.ini.

pub mod address;
pub mod calendar;
pub mod forwarded;
pub mod location;
pub mod rate;
pub mod settings;
pub mod status_ranges;
pub mod typed;
