//! One limit as the settings have it, and its keys. Users have stored counts under these keys, so they stay.

use itertools::Itertools;
use kv_store::named_enum;
use kv_store::ratelimit::{Decision, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use serde::{Deserialize, Serialize};

use crate::parse::calendar::{Calendar, Period};
use crate::parse::rate::{DAY_MS, Rate, Window};
use crate::parse::status_ranges::Statuses;
pub use crate::parse::typed::Mode;

/// So long after the end of a ban, a client's next one is its first again.
pub const FORGIVEN_AFTER_MS: u64 = DAY_MS;

/// The ratio of two equal numbers.
const EQUAL: u64 = 1 << 20;

named_enum! {
    /// What a limit counts, in the order in which a request meets them.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Measure {
        /// Refusals, which begin a ban.
        Ban = "ban",
        /// Milliseconds of workers.
        WorkerTime = "worker_time",
        /// Requests in flight. The window is the TTL of a place.
        Concurrency = "concurrency",
        /// Requests.
        Requests = "requests",
    }
    /// The word that users see.
    pub fn name;
}

impl Measure {
    /// An amount as users type it.
    pub fn written(self, amount: u64) -> String {
        if self == Self::WorkerTime { Window::Ms(amount).with_unit() } else { amount.to_string() }
    }
}

/// A limit for each client. The catalog stores it, so its fields are a format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// What it counts.
    pub measure: Measure,
    /// How much of that it allows.
    pub rate: Rate,
    pub(crate) policy: Policy,
    /// The answers that count.
    pub statuses: Statuses,
    /// The zone of its day or month, unless that is UTC.
    pub(crate) zone: Option<String>,
    /// The lengths of the first ban, the second and so on.
    pub bans_ms: Vec<u64>,
    /// The value of `name=`.
    pub(crate) name: Option<String>,
    pub(crate) mode: Mode,
}

impl Limit {
    /// Whether the settings could have made it. A stored one may be damaged.
    pub(crate) fn is_valid(&self) -> bool {
        let mut times_ms = self.bans_ms.iter().copied().chain([self.rate.window.longest_ms()]);
        let most = if self.measure == Measure::Concurrency { 1_000 } else { LIMIT_MAX };
        (1..=most).contains(&self.rate.amount) && times_ms.all(|ms| (1..=WINDOW_MS_MAX).contains(&ms))
    }

    /// Its numbers, as keys and headers have them.
    pub(crate) fn numbers(&self) -> String {
        let Rate { amount, window } = self.rate;
        match self.measure {
            Measure::Requests if self.policy.adds_up() => format!("{amount}/{window}"),
            Measure::Requests => format!("{amount}/{window} {}", self.policy.name()),
            Measure::WorkerTime => format!("worker_time={}/{window}", Window::Ms(amount)),
            Measure::Concurrency => format!("concurrency={amount}"),
            Measure::Ban => {
                format!("{} after {amount}/{window}", self.bans_ms.iter().map(|ms| Window::Ms(*ms)).format(","))
            }
        }
    }

    /// The part of its keys between the first two colons. Limits with the same stem have one count.
    pub(crate) fn stem(&self, mark: Option<&str>) -> String {
        let statuses = (!self.statuses.is_any()).then(|| format!("status={}", self.statuses));
        let rest = [mark, self.zone.as_deref(), statuses.as_deref(), self.name.as_deref()];
        rest.into_iter().flatten().fold(self.numbers(), |stem, part| stem + " " + part)
    }

    /// Orders pairs of limits, the most alike first: whether their statuses differ, the ratio of their windows, and the
    /// ratio of their amounts. A ratio of 1 is [`EQUAL`].
    pub(crate) fn distance(&self, other: &Self) -> (bool, u64, u64) {
        let ratio = |a: u64, b: u64| a.max(b) * EQUAL / a.min(b);
        let windows = ratio(self.rate.window.longest_ms(), other.rate.window.longest_ms());
        (self.statuses != other.statuses, windows, ratio(self.rate.amount, other.rate.amount))
    }

    /// Whether one is likely an edit of the other. A limit for a second is not replaced by one for a minute or a month.
    pub(crate) fn resembles(&self, other: &Self) -> bool {
        const WINDOWS_APART: u64 = 20;
        let (_, windows, _) = self.distance(other);
        let counts_alike = self.rate == other.rate || self.statuses.is_any() == other.statuses.is_any();
        counts_alike && windows / EQUAL < WINDOWS_APART
    }

    /// For how many milliseconds after a request its count can matter.
    pub(crate) fn reach_ms(&self) -> u64 {
        let windows = if self.policy == Policy::Sliding { 2 } else { 1 };
        let bans_ms = self.bans_ms.iter().map(|ms| ms + FORGIVEN_AFTER_MS);
        bans_ms.fold(windows * self.rate.window.longest_ms(), u64::max)
    }

    /// A key of an automatic ban. An observed ban has its own, because it must not hold where the ban is enforced.
    pub fn ban_key(&self, key: BanKey, mode: Mode, identity: &[u8]) -> Vec<u8> {
        let head = format!("request:{} {}:", key.word(), self.stem((mode == Mode::Observe).then_some("observed")));
        [head.as_bytes(), identity].concat()
    }

    /// The [key](Self::ban_key) of the enforced ban, and that of the observed one.
    pub fn ban_key_in_each_mode(&self, key: BanKey, identity: &[u8]) -> [Vec<u8>; 2] {
        [Mode::Enforce, Mode::Observe].map(|mode| self.ban_key(key, mode, identity))
    }

    /// What it allows, for people.
    pub fn in_words(&self) -> String {
        let amount = self.measure.written(self.rate.amount);
        let window = match self.rate.window {
            window @ Window::Ms(_) => window.with_unit(),
            period => format!("a calendar {period} ({})", self.zone.as_deref().unwrap_or("UTC")),
        };
        let policy = if self.policy == Policy::Fixed { String::new() } else { format!(", {}", self.policy.name()) };
        match self.measure {
            Measure::Requests if self.statuses.is_any() => format!("{amount} requests in {window}{policy}"),
            Measure::Requests => format!("{amount} answers with status {} in {window}{policy}", self.statuses),
            Measure::WorkerTime => format!("{amount} of worker time in {window}"),
            Measure::Concurrency => format!("{amount} requests at once, each for up to {window}"),
            Measure::Ban => {
                let lengths = self.bans_ms.iter().map(|ms| Window::Ms(*ms).with_unit()).join(", then ");
                format!("{amount} refusals in {window} begin a ban of {lengths}")
            }
        }
    }
}

named_enum! {
    /// The keys of one client's automatic bans.
    pub enum BanKey {
        /// It exists during a ban.
        Banned = "banned",
        /// It counts refusals.
        Refusals = "refusals",
        /// It counts bans.
        Level = "bans",
    }
    /// The word with which it begins, after `request:`.
    pub fn word;
}

/// A limit in its current day or month.
#[derive(Clone)]
pub struct Counter {
    /// The limit.
    pub limit: Limit,
    calendar: Calendar,
    period: Option<Period>,
    /// Its keys up to the client.
    head: String,
}

impl Counter {
    /// `known` saves a look into the zones' database, which a pool with a chroot lacks.
    pub(crate) fn new(limit: Limit, known: &Calendar) -> Self {
        let calendar = match limit.zone.as_deref() {
            zone if zone == known.zone() => known.clone(),
            zone => zone.and_then(|zone| Calendar::parse(zone).ok()).unwrap_or(Calendar::UTC),
        };
        Self { limit, calendar, period: None, head: String::new() }
    }

    /// Moves to the period of `unix_ms`. Call it before the other methods.
    pub(crate) fn advance(&mut self, unix_ms: u64) {
        if self.head.is_empty() || self.period.as_ref().is_some_and(|it| !(it.start_ms..it.end_ms).contains(&unix_ms)) {
            self.period = self.calendar.period(self.limit.rate.window, unix_ms);
            self.head = format!("request:{}:", self.limit.stem(self.period.as_ref().map(|it| &*it.date)));
        }
    }

    /// The key of a client's count or semaphore.
    pub fn key(&self, identity: &[u8]) -> Vec<u8> {
        [self.head.as_bytes(), identity].concat()
    }

    /// The store's rule that allows `limit` hits.
    pub fn rule(&self, limit: u64) -> Rule {
        let period_ms = self.period.as_ref().map(|it| it.end_ms - it.start_ms);
        Rule { limit, window_ms: period_ms.unwrap_or(self.limit.rate.window.longest_ms()), policy: self.limit.policy }
    }

    /// The milliseconds until its day or month ends.
    pub fn period_left_ms(&self, unix_ms: u64) -> Option<u64> {
        self.period.as_ref().map(|it| it.end_ms.saturating_sub(unix_ms))
    }

    /// Gives a decision the times of the calendar, if the window follows it.
    pub fn within_period(&self, decision: Decision, unix_ms: u64) -> Decision {
        let until = |ms| Decision { reset_ms: ms, retry_ms: if decision.allowed { 0 } else { ms }, ..decision };
        self.period_left_ms(unix_ms).map_or(decision, until)
    }

    /// Until when a request at `hit_ms` counts, in milliseconds since 1970.
    pub(crate) fn counts_until_ms(&self, hit_ms: u64) -> u64 {
        match &self.period {
            Some(period) if hit_ms < period.start_ms => period.start_ms,
            Some(period) => period.end_ms,
            None => hit_ms.saturating_add(self.limit.reach_ms()),
        }
    }
}
