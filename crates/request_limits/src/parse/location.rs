//! Parses `EPHPM_RATELIMIT` and `ephpm_ratelimit.rules`: *sections* of rules with their options, joined by `+`.

use std::mem::take;

use kv_store::config::parse;
use kv_store::ratelimit::Policy;

use super::rate::{self, Rate};
use super::status_ranges::Statuses;
use super::typed::{self, ITEMS_MAX, Mode, Typed, quoted};

/// The name of the web server's variable, and its name after a rewrite in Apache.
pub const VARIABLES: [&str; 2] = ["EPHPM_RATELIMIT", "REDIRECT_EPHPM_RATELIMIT"];

const WORDS: &str = "a rule such as 100/minute, a policy after it, observe, mode=, count_status=, concurrency=, \
    worker_time=, ban=, ban_after=, name=, + or only off";

/// An option of a section. `None`: it is unset. `Err`: it is unclear.
pub(crate) type Own<T> = Option<Typed<T>>;

/// Stores an option, and returns the cause for which it is unclear.
fn set<T: Clone>(own: &mut Own<T>, value: Typed<T>) -> Typed<()> {
    let twice = "it is given twice; put + between rules with different options";
    let value = if own.is_some() { Err(twice.into()) } else { value };
    own.insert(value).clone().map(drop)
}

/// Rules and the options that they share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Section {
    /// `None`: that rule is unclear.
    pub rules: Vec<Option<Rate>>,
    /// It has an unknown word, which may have meant `observe` or `off`.
    pub is_unclear: bool,
    pub name: Option<String>,
    pub policy: Own<Policy>,
    pub mode: Own<Mode>,
    pub count_status: Own<Statuses>,
    pub concurrency: Own<u64>,
    pub worker_time: Own<Option<Rate>>,
    pub ban: Own<Vec<u64>>,
    pub ban_after: Own<Rate>,
}

impl Section {
    pub fn has_ban(&self) -> bool {
        self.ban.is_some() || self.ban_after.is_some()
    }

    /// Whether it has a limit that is no rule for requests.
    pub fn has_other_limit(&self) -> bool {
        self.concurrency.is_some() || self.worker_time.is_some() || self.has_ban()
    }

    fn add(&mut self, item: &str) -> Typed<()> {
        let (option, value) = item.split_once('=').unwrap_or(("", item));
        match parse::word(option).as_str() {
            "name" => self.set_name(value),
            _ if value.is_empty() => self.spoil("it has no value"),
            "count_status" => set(&mut self.count_status, Statuses::parse(value)),
            "concurrency" => set(&mut self.concurrency, typed::places(value)),
            "worker_time" => set(&mut self.worker_time, rate::worker_time(value)),
            "ban" => set(&mut self.ban, typed::ban(value)),
            "ban_after" => set(&mut self.ban_after, rate::ban_after(value)),
            "mode" => set(&mut self.mode, Mode::parse(value)),
            // In `1/s 1,500/m`, the rule `500/m` is not meant.
            "" if item.contains('/') && !item.contains(',') => {
                let rate = rate::rule(item);
                self.rules.push(rate.clone().ok());
                rate.map(drop)
            }
            "" if typed::begins_with_digit(item) => self.spoil("a number lacks its window, as in 1500/minute"),
            _ => match (Policy::of(parse::word(item)), Mode::parse(item)) {
                (Some(policy), _) if !self.rules.is_empty() => set(&mut self.policy, Ok(policy)),
                (_, Ok(mode)) if mode != Mode::Off => set(&mut self.mode, Ok(mode)),
                _ => self.spoil(&format!("write {WORDS}")),
            },
        }
    }

    fn set_name(&mut self, name: &str) -> Typed<()> {
        match parse::id(name).filter(|id| !id.contains(['"', '\\', ':'])) {
            None => self.spoil("a name has 1 to 64 ASCII characters, and no quote, backslash or colon"),
            Some(_) if self.name.is_some() => self.spoil("it is the second name; put + between rules"),
            Some(_) if *self == Self::default() => self.spoil("it names no limit"),
            name => {
                self.name = name;
                Ok(())
            }
        }
    }

    fn spoil(&mut self, cause: &str) -> Typed<()> {
        self.is_unclear = true;
        Err(cause.into())
    }
}

/// A parsed text.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sections {
    /// Not empty after [`Self::parse`].
    pub all: Vec<Section>,
    /// Each unclear item in quotes, with the cause.
    pub faults: Vec<(String, String)>,
}

impl Sections {
    pub fn parse(text: &str) -> Self {
        let mut parsed = Self::default();
        let mut words = String::new();
        let mut names = Vec::new();
        // Only a blank ends a name.
        for word in text.split_ascii_whitespace() {
            let (list, name) = word.split_at(word.to_ascii_lowercase().find("name=").unwrap_or(word.len()));
            for (at, part) in list.split('+').enumerate() {
                if at != 0 {
                    parsed.push(&take(&mut words), take(&mut names));
                }
                words.extend([part, " "]);
            }
            names.extend(name.get("name=".len()..).map(|name| format!("name={name}")));
        }
        parsed.push(&words, names);
        let mut surplus = parsed.all.iter_mut().flat_map(|it| &mut it.rules).skip(ITEMS_MAX).peekable();
        if surplus.peek().is_some() {
            surplus.for_each(|rule| *rule = None);
            parsed.faults.push((quoted(text), format!("it has more than {ITEMS_MAX} rules")));
        }
        parsed
    }

    fn push(&mut self, words: &str, names: Vec<String>) {
        let mut section = Section::default();
        // The further items of a list, as in `count_status=401,403`.
        let continues = |word: &str| typed::begins_with_digit(word) && !word.contains('/');
        for item in typed::items(words).chunk_by(|_, next| continues(next)).map(|words| words.join(",")).chain(names) {
            self.faults.extend(section.add(&item).err().map(|cause| (quoted(&item), cause)));
        }
        self.all.push(section);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_understood_or_refused() {
        let limited = |name: &str, amount, window_ms, policy| {
            let name = (!name.is_empty()).then(|| name.to_owned());
            let rules = vec![Some(Rate { amount, window: crate::rate::Window::Ms(window_ms) })];
            Sections { all: vec![Section { name, rules, policy, ..Section::default() }], faults: Vec::new() }
        };
        for text in ["100/60", "100/m", "100r/m", "100 per Minute", "100 / 60 seconds", "100/1min"] {
            assert_eq!(Sections::parse(text), limited("", 100, 60_000, None), "{text}");
        }
        assert_eq!(Sections::parse(" 5/0.5  gcra name=login"), limited("login", 5, 500, Some(Ok(Policy::Gcra))));
        assert_eq!(Sections::parse("5/1 name=a+b sliding"), limited("a+b", 5, 1_000, Some(Ok(Policy::Sliding))));
        assert_eq!(Sections::parse("5/1, Sliding;Name=A"), limited("A", 5, 1_000, Some(Ok(Policy::Sliding))));
        assert_eq!(Sections::parse("5/1 name=a,name=b;"), limited("a,name=b;", 5, 1_000, None));
        for (bad, cause) in [
            ("100", "lacks its window"),
            ("0/60", "none or any"),
            ("100/0", "1 ms to 10 years"),
            ("-1/60", "no whole number"),
            ("100/60/1", "no number"),
            ("off 1/1", "only off"),
            ("1/1 fast", "write a rule"),
            ("1/1 gcra gcra", "twice"),
            ("1/1 name=", "a name has"),
            ("1/1 name=a:b", "a name has"),
            ("1/1 name=a\"b", "a name has"),
            ("1/1 name=a name=b", "second name"),
            ("4294967296/1", "at most 4294967295"),
            ("1/1e3", "units of time"),
            ("1/.", "no number"),
            ("1/M", "minutes or months"),
            ("1/d", "day or 24h"),
            ("1/1 5", "lacks its window"),
            ("gcra", "a policy after it"),
            ("name=a", "names no limit"),
            ("concurrency=", "no value"),
            ("concurrency=1,2", "no whole number"),
            ("concurrency=1 concurrency=1", "twice"),
            ("1/1 count_status=40", "no status"),
            ("worker_time=5", "no window"),
            ("bann=5", "ban="),
            ("ban=On", "how long"),
            ("1/315576001", "10 years"),
            ("1/1 1/2 1/3 1/4 1/5 + 1/6 1/7 1/8 1/9", "more than 8"),
        ] {
            let faults = Sections::parse(bad).faults;
            assert!(faults.len() == 1 && faults[0].1.contains(cause), "{bad}: {faults:?}");
        }
    }
}
