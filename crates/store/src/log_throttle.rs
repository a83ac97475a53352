//! Limits a repeating log line to one a minute.

use std::collections::HashMap;
use std::hash::Hash;

use crate::clock::Clock;

const PERIOD_MS: u64 = 60_000;

/// Most sources that are logged per minute, so that forged senders cannot fill the log.
const SOURCES_MAX: usize = 64;

/// Remembers when its line may be logged again.
#[derive(Debug, Default)]
pub struct LogThrottle {
    due_ms: u64,
}

impl LogThrottle {
    /// A throttle whose line is due at once.
    pub const fn new() -> Self {
        Self { due_ms: 0 }
    }

    /// Whether the line may be logged now. If so, records it as logged.
    pub fn due(&mut self) -> bool {
        let now_ms = Clock::System.now_ms();
        let due = now_ms >= self.due_ms;
        if due {
            self.due_ms = now_ms + PERIOD_MS;
        }
        due
    }
}

/// A [`LogThrottle`] per source: at most one line a minute about each.
#[derive(Debug)]
pub struct KeyedLogThrottle<S>(HashMap<S, u64>);

impl<S> Default for KeyedLogThrottle<S> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<S: Eq + Hash> KeyedLogThrottle<S> {
    /// Whether the line about `source` may be logged now. If so, records it as logged.
    pub fn due(&mut self, source: S) -> bool {
        let now_ms = Clock::System.now_ms();
        self.0.retain(|_, due_ms| now_ms < *due_ms);
        let due = self.0.len() < SOURCES_MAX && !self.0.contains_key(&source);
        if due {
            self.0.insert(source, now_ms + PERIOD_MS);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_source_logs_once_and_sources_are_capped() {
        let mut throttle = KeyedLogThrottle::default();
        assert!(throttle.due(1) && !throttle.due(1));
        assert_eq!((2..1_000).filter(|source| throttle.due(*source)).count(), SOURCES_MAX - 1);
    }

    #[test]
    fn a_line_is_due_once_and_then_not_for_a_while() {
        let mut throttle = LogThrottle::default();
        assert!(throttle.due());
        assert!(!throttle.due());
    }
}
