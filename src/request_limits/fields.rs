//! The response fields: draft-ietf-httpapi-ratelimit-headers-10, and RFC 9110's `Retry-After`.

use std::fmt::{self, Display};

use super::RequestLimit;
use crate::ratelimit::Decision;

/// Whole seconds, rounded up, so that a client never retries too early.
fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1_000)
}

/// How much is allowed: so many requests (`q`) in so many seconds (`w`).
pub struct RateLimitPolicy<'a>(pub &'a RequestLimit);

impl Display for RateLimitPolicy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestLimit { name, rule, .. } = self.0;
        write!(f, "RateLimit-Policy: \"{name}\";q={};w={}", rule.limit, seconds(rule.window_ms))
    }
}

/// How much is left: so many requests (`r`), and in so many seconds (`t`) all of them again.
pub struct RateLimit<'a>(pub &'a RequestLimit, pub &'a Decision);

impl Display for RateLimit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RateLimit: \"{}\";r={};t={}", self.0.name, self.1.remaining, seconds(self.1.reset_ms))
    }
}

/// When to come again: in at least one second.
pub struct RetryAfter<'a>(pub &'a Decision);

impl Display for RetryAfter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Retry-After: {}", seconds(self.0.retry_ms).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ratelimit::{Policy, Rule};

    #[test]
    fn times_are_whole_seconds_that_are_long_enough() {
        let rule = Rule { limit: 5, window_ms: 1_500, policy: Policy::Fixed };
        let limited = RequestLimit { name: "login".into(), rule, key: Vec::new() };
        let decision = Decision { allowed: false, remaining: 0, reset_ms: 1_001, retry_ms: 0 };
        assert_eq!(RateLimitPolicy(&limited).to_string(), "RateLimit-Policy: \"login\";q=5;w=2");
        assert_eq!(RateLimit(&limited, &decision).to_string(), "RateLimit: \"login\";r=0;t=2");
        assert_eq!(RetryAfter(&decision).to_string(), "Retry-After: 1");
        assert_eq!(RetryAfter(&Decision { retry_ms: 59_001, ..decision }).to_string(), "Retry-After: 60");
    }
}
