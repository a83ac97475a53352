//! Parses the limit that a web server sets for one location: `EPHPM_RATELIMIT "100/60"`.

use kv_store::config::parse;
use kv_store::ratelimit::Policy;

use super::settings::{limit, seconds};

/// The limit of one location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `off`
    Unlimited,
    /// `LIMIT/SECONDS`, then optionally a policy and `name=NAME` in any order, separated by blanks.
    RequestLimit {
        /// Locations with the same rule share a count, unless their names differ.
        name: Option<String>,
        /// Requests in a window.
        limit: u64,
        /// Length of the window in milliseconds.
        window_ms: u64,
        /// `None`: the policy from php.ini.
        policy: Option<Policy>,
    },
}

impl Location {
    /// The name of the variable, and its name after a rewrite in Apache.
    pub const VARIABLES: [&str; 2] = ["EPHPM_RATELIMIT", "REDIRECT_EPHPM_RATELIMIT"];

    /// Describes the syntax of [`parse`](Self::parse), for warnings.
    pub const ALLOWED: &str = "off, or LIMIT/SECONDS with an optional policy and name=NAME after it";

    /// Returns `None` if `text` is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_ascii_whitespace();
        let rule = words.next()?;
        if rule == "off" {
            return words.next().is_none().then_some(Self::Unlimited);
        }
        let (count, window) = rule.split_once('/')?;
        let (limit, window_ms) = (limit(count).filter(|limit| *limit > 0)?, seconds(window)?);
        let (mut name, mut policy) = (None, None);
        for word in words {
            let is_duplicate = match word.strip_prefix("name=") {
                Some(text) => name.replace(parse::id(text).filter(|id| !id.contains(['"', '\\', ':']))?).is_some(),
                None => policy.replace(Policy::of(word.as_bytes())?).is_some(),
            };
            if is_duplicate {
                return None;
            }
        }
        Some(Self::RequestLimit { name, limit, window_ms, policy })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_understood_or_refused() {
        let limited = |name: &str, limit, window_ms, policy| {
            let name = (!name.is_empty()).then(|| name.to_owned());
            Some(Location::RequestLimit { name, limit, window_ms, policy })
        };
        assert_eq!(Location::parse("100/60"), limited("", 100, 60_000, None));
        assert_eq!(Location::parse(" 5/0.5  gcra name=login"), limited("login", 5, 500, Some(Policy::Gcra)));
        assert_eq!(Location::parse("5/1 name=a sliding"), limited("a", 5, 1_000, Some(Policy::Sliding)));
        assert_eq!(Location::parse("off"), Some(Location::Unlimited));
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
            "1/315576001",
        ] {
            assert_eq!(Location::parse(bad), None, "{bad}");
        }
    }
}
