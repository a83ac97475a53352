//! Limits the requests to each peer.
//!
//! After a pause, chitchat runs all the rounds that it has missed at once. Their datagrams would fill the receive buffers,
//! and new gossip would wait behind them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

const PERIOD: Duration = Duration::from_millis(100);

/// Most requests to one peer in a [`PERIOD`]. A round makes up to three, and each new vote or phase one.
const REQUESTS_MAX: u32 = 32;

/// The requests of the current period, by peer.
pub(super) struct Pace {
    began: Instant,
    requests: HashMap<SocketAddr, u32>,
}

impl Pace {
    pub fn new() -> Self {
        Self { began: Instant::now(), requests: HashMap::new() }
    }

    /// Counts a request, and returns whether it may be sent.
    pub fn allows(&mut self, to: SocketAddr) -> bool {
        if self.began.elapsed() >= PERIOD {
            *self = Self::new();
        }
        let requests = self.requests.entry(to).or_default();
        *requests += 1;
        *requests <= REQUESTS_MAX
    }
}
