//! Formats the response headers of draft-ietf-httpapi-ratelimit-headers-10, and RFC 9110's `Retry-After`.

use std::fmt::{self, Display};

use super::RequestLimit;
use crate::ratelimit::Decision;

/// Rounds up to whole seconds, so that a client does not retry too early.
fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1_000)
}

/// The `RateLimit-Policy` header: `q` requests in `w` seconds.
pub struct RateLimitPolicy<'a>(pub &'a RequestLimit);

impl Display for RateLimitPolicy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestLimit { name, rule, .. } = self.0;
        write!(f, "RateLimit-Policy: \"{name}\";q={};w={}", rule.limit, seconds(rule.window_ms))
    }
}

/// The `RateLimit` header: `r` requests remain, and the full limit is available in `t` seconds.
pub struct RateLimit<'a>(pub &'a RequestLimit, pub &'a Decision);

impl Display for RateLimit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RateLimit: \"{}\";r={};t={}", self.0.name, self.1.remaining, seconds(self.1.reset_ms))
    }
}

/// The `Retry-After` header: at least one second.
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
