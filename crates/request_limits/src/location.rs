//! Parses the limit that a web server sets for one location: `EPHPM_RATELIMIT "100/60"`.

use kv_store::config::parse;
use kv_store::ratelimit::Policy;

use super::rate::Rate;
use super::settings::{self, ITEMS_MAX, Statuses};

/// The limits of one location. What is `None` or empty comes from the pool's setting of that name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// `off`: no limit and no ban applies.
    pub is_off: bool,
    /// Locations with the same limit share a count, unless their names differ. Only a blank ends a name.
    pub(crate) name: Option<String>,
    pub(crate) rules: Vec<Rate>,
    pub(crate) policy: Option<Policy>,
    pub(crate) count_status: Option<Statuses>,
    pub(crate) concurrency: Option<u32>,
    pub(crate) worker_time: Option<Option<Rate>>,
    pub(crate) ban: Option<Vec<u64>>,
    pub(crate) ban_after: Option<Rate>,
}

/// `None`: the value is invalid, or is the second one.
fn set_once<T>(field: &mut Option<T>, value: Option<T>) -> Option<()> {
    field.replace(value?).is_none().then_some(())
}

impl Location {
    /// The name of the variable, and its name after a rewrite in Apache.
    pub const VARIABLES: [&str; 2] = ["EPHPM_RATELIMIT", "REDIRECT_EPHPM_RATELIMIT"];

    /// Describes the syntax of [`parse`](Self::parse), for warnings.
    pub const ALLOWED: &str = "off, or any of LIMIT/WINDOW with an optional policy, count_status=, concurrency=, \
        worker_time=, ban= and ban_after=, with an optional name=NAME";

    /// Whether the location has its own value for this `ephpm_ratelimit.` entry.
    pub(crate) fn replaces(&self, entry: &str) -> bool {
        match entry {
            "limit" | "window" | "rules" => !self.rules.is_empty(),
            "policy" => self.policy.is_some(),
            "count_status" => self.count_status.is_some(),
            "concurrency" => self.concurrency.is_some(),
            "worker_time" => self.worker_time.is_some(),
            "ban" => self.ban.is_some(),
            "ban_after" => self.ban_after.is_some(),
            _ => false,
        }
    }

    /// Returns `None` if `text` is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (mut words, mut names) = (Vec::new(), Vec::new());
        for part in text.split_ascii_whitespace() {
            let (list, name) = part.split_at(part.to_ascii_lowercase().find("name=").unwrap_or(part.len()));
            words.extend(parse::items(list));
            names.extend(name.get("name=".len()..));
        }
        let mut location = Self::default();
        if parse::word(words.first()?) == "off" {
            return (words.len() == 1 && names.is_empty()).then_some(Self { is_off: true, ..location });
        }
        // The further items of a list, as in `count_status=401,403`.
        let continues = |word: &str| word.starts_with(|c: char| c.is_ascii_digit()) && !word.contains('/');
        for item in words.chunk_by(|_, next| continues(next)) {
            location.add(&item.join(","))?;
        }
        for name in names {
            set_once(&mut location.name, parse::id(name).filter(|id| !id.contains(['"', '\\', ':'])))?;
        }
        Some(location)
    }

    fn add(&mut self, item: &str) -> Option<()> {
        let Some((entry, value)) = item.split_once('=').filter(|(_, value)| !value.is_empty()) else {
            return match Rate::of_requests(item) {
                Some(rate) => (self.rules.len() < ITEMS_MAX).then(|| self.rules.push(rate)),
                None => set_once(&mut self.policy, settings::policy(item).filter(|_| !self.rules.is_empty())),
            };
        };
        match parse::word(entry).as_str() {
            "count_status" => set_once(&mut self.count_status, Statuses::parse(value)),
            "concurrency" => set_once(&mut self.concurrency, settings::concurrency(value)),
            "worker_time" => set_once(&mut self.worker_time, settings::worker_time(value)),
            "ban" => set_once(&mut self.ban, settings::ban(value)),
            "ban_after" => set_once(&mut self.ban_after, settings::ban_after(value)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_understood_or_refused() {
        let limited = |name: &str, limit, window_ms, policy| {
            let name = (!name.is_empty()).then(|| name.to_owned());
            let rules = vec![Rate { amount: limit, window: crate::rate::Window::Ms(window_ms) }];
            Some(Location { name, rules, policy, ..Location::default() })
        };
        assert_eq!(Location::parse("100/60"), limited("", 100, 60_000, None));
        assert_eq!(Location::parse(" 5/0.5  gcra name=login"), limited("login", 5, 500, Some(Policy::Gcra)));
        assert_eq!(Location::parse("5/1 name=a sliding"), limited("a", 5, 1_000, Some(Policy::Sliding)));
        assert_eq!(Location::parse("off"), Some(Location { is_off: true, ..Location::default() }));
        assert_eq!(Location::parse(" 'OFF' "), Some(Location { is_off: true, ..Location::default() }));
        assert_eq!(Location::parse("5/1, Sliding;Name=A"), limited("A", 5, 1_000, Some(Policy::Sliding)));
        assert_eq!(Location::parse("5/1 name=a,name=b;"), limited("a,name=b;", 5, 1_000, None));
        for bad in [
            "",
            "100",
            "0/60",
            "100/0",
            "-1/60",
            "100/60/1",
            "off 1/1",
            "1/1 fast",
            "1/1 gcra gcra",
            "1/1 name=",
            "1/1 name=a:b",
            "1/1 name=a\"b",
            "1/1 name=a name=b",
            "4294967296/1",
            "1/1e3",
            "1/.",
            "1/week",
            "1/1 5",
            "gcra",
            "name=a",
            "concurrency=",
            "concurrency=1,2",
            "concurrency=1 concurrency=1",
            "1/1 count_status=40",
            "worker_time=5",
            "bann=5",
            "1/315576001",
        ] {
            assert_eq!(Location::parse(bad), None, "{bad}");
        }
    }
}
