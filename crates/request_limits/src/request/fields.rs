//! Formats the response headers of draft-ietf-httpapi-ratelimit-headers-10, and RFC 9110's `Retry-After`.
//!
//! The functions hand each line to `keep`, so that the caller can store it without an allocation.

use std::fmt::Arguments;
use std::rc::Rc;

use kv_store::ratelimit::{Decision, Policy, Rule};

/// The rule that a response's headers show.
pub struct RequestLimit {
    /// The configured name, or else the rule as text.
    pub name: Rc<str>,
    /// Limit, window and policy.
    pub rule: Rule,
}

/// Rounds up to whole seconds, at least one, so that a client does not retry too early.
fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1_000).max(1)
}

impl RequestLimit {
    /// Two headers. `RateLimit-Policy`: `q` requests in `w` seconds. `RateLimit`: `r` requests remain, and there is room
    /// for more in `t` seconds.
    pub fn fields<T>(&self, decision: &Decision, keep: impl Fn(Arguments) -> T) -> [T; 2] {
        let Rule { limit, window_ms, policy } = self.rule;
        let Decision { allowed, remaining, reset_ms, retry_ms } = *decision;
        let used = limit.saturating_sub(remaining).max(1);
        let more_ms = match policy {
            _ if !allowed || retry_ms != 0 => retry_ms,
            Policy::Fixed | Policy::Allowance => reset_ms,
            Policy::Gcra => {
                reset_ms.saturating_sub((u128::from(used - 1) * u128::from(window_ms) / u128::from(limit)) as u64)
            }
            // The latest time. Hits of the previous window make room sooner, but a decision does not show them.
            Policy::Sliding => reset_ms.saturating_sub(window_ms) + window_ms.div_ceil(used),
        };
        [
            keep(format_args!("RateLimit-Policy: \"{}\";q={limit};w={}", self.name, seconds(window_ms))),
            keep(format_args!("RateLimit: \"{}\";r={remaining};t={}", self.name, seconds(more_ms))),
        ]
    }
}

/// The `Retry-After` header: at least one second.
pub fn retry_after<T>(decision: &Decision, keep: impl Fn(Arguments) -> T) -> T {
    keep(format_args!("Retry-After: {}", seconds(decision.retry_ms)))
}

#[cfg(test)]
mod tests {
    use std::fmt::format;

    use kv_store::ratelimit::{Counts, Hit};

    use super::*;

    #[test]
    fn t_is_the_time_until_one_more_request_has_room() {
        for (policy, expected) in [(Policy::Gcra, [20, 20, 20, 20]), (Policy::Sliding, [120, 90, 80, 80])] {
            let limited = RequestLimit { name: "a".into(), rule: Rule { limit: 3, window_ms: 60_000, policy } };
            let mut state = (Vec::new(), 0);
            for (request, t) in expected.into_iter().enumerate() {
                let (decision, next) = Counts::of_state(&state.0, state.1).decide(&limited.rule, Hit::ONE);
                state = next.unwrap_or(state);
                assert_eq!(decision.allowed, request < 3, "{decision:?}");
                assert!(limited.fields(&decision, format)[1].ends_with(&format!(";t={t}")), "{decision:?}");
                assert!(decision.allowed || retry_after(&decision, format) == format!("Retry-After: {t}"));
            }
        }
    }

    #[test]
    fn times_are_whole_seconds_that_are_long_enough() {
        let rule = Rule { limit: 5, window_ms: 1_500, policy: Policy::Fixed };
        let limited = RequestLimit { name: "login".into(), rule };
        let decision = Decision { allowed: true, remaining: 0, reset_ms: 1_001, retry_ms: 0 };
        assert_eq!(limited.fields(&decision, format)[0], "RateLimit-Policy: \"login\";q=5;w=2");
        assert_eq!(limited.fields(&decision, format)[1], "RateLimit: \"login\";r=0;t=2");
        assert_eq!(retry_after(&decision, format), "Retry-After: 1");
        assert_eq!(retry_after(&Decision { retry_ms: 59_001, ..decision }, format), "Retry-After: 60");
    }
}
