//! Parses the limit that a web server sets for one location: `EPHPM_RATELIMIT "100/60"`.

use kv_store::config::parse;
use kv_store::ratelimit::Policy;

use super::settings::{self, limit, seconds};

/// The limit of one location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `off`
    Unlimited,
    /// `LIMIT/SECONDS`, then optionally a policy and `name=NAME` in any order. Only a blank ends a name.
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

    /// The name that the web server gave the limit.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Unlimited => None,
            Self::RequestLimit { name, .. } => name.as_deref(),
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
        let (rule, policies) = words.split_first()?;
        if parse::word(rule) == "off" {
            return (policies.is_empty() && names.is_empty()).then_some(Self::Unlimited);
        }
        let (count, window) = rule.split_once('/')?;
        let (limit, window_ms) = (limit(count).filter(|limit| *limit > 0)?, seconds(window)?);
        let name = match names[..] {
            [] => None,
            [name] => Some(parse::id(name).filter(|id| !id.contains(['"', '\\', ':']))?),
            _ => return None,
        };
        let policy = match policies {
            [] => None,
            [policy] => Some(settings::policy(policy)?),
            _ => return None,
        };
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
        assert_eq!(Location::parse(" 'OFF' "), Some(Location::Unlimited));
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
            "1/315576001",
        ] {
            assert_eq!(Location::parse(bad), None, "{bad}");
        }
    }
}
