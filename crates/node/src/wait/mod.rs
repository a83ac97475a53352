//! Decides how long a host waits for another one: facts in, time out. See `docs/design/load.md`.
//!
//! A busy peer needs a long wait, or calls would be degraded just at a peak. A dead one needs a short wait, or it would
//! block all workers. [`Wait::allowed`] has every rule.

mod deadline;
mod load;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kv_net::wire::message::Call;
use kv_store::config::Config;
use kv_store::store::Store;

pub use self::deadline::{Deadline, NODE_MARGIN};
pub use self::load::{note_late, note_reply, processors};

/// What a host waits for.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    /// An owner's reply to a call.
    Reply(Urgency),
    /// An owner for the slot of a call.
    Owner(Urgency),
    /// The hosts that confirm a conditional call.
    Confirmation(Urgency),
    /// A member's copy of a session.
    SessionCopy,
    /// An owner's success in one step of a session, over all attempts.
    SessionStep,
    /// The flush of all owners.
    Flush,
    /// The answer to a request between nodes, which has this timeout on an idle host.
    Node(Duration),
}

/// Whether a call has a useful answer without its owner.
#[derive(Clone, Copy, Debug)]
pub enum Urgency {
    /// It has a degraded one.
    Plain,
    /// It would be refused, so it [waits for a slow owner](Call::waits_for_slow_owner).
    Patient,
}

impl Urgency {
    /// That of `call`.
    pub fn of(call: &Call) -> Self {
        if call.waits_for_slow_owner() { Self::Patient } else { Self::Plain }
    }
}

/// What the pings say about the awaited host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pings {
    /// It answers them, or nothing is known.
    Answered,
    /// It is gone, or has been silent for longer than the load explains.
    Unanswered,
}

/// How this host's processors keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Idle,
    /// Its processes wait for processors.
    Busy,
    /// Long delays keep coming.
    Peak,
}

/// What a host knows about itself.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// How long a reply can take at the present load.
    patience: Duration,
    load: Load,
    holds_lease: bool,
}

impl Wait {
    /// How long the wait may last, from its start. `Duration::MAX`: until the deadline of its call.
    fn allowed(self, config: &Config, facts: Facts, pings: Pings) -> Duration {
        let least = |urgency| match urgency {
            Urgency::Plain => Duration::from_millis(config.timeout_ms),
            Urgency::Patient => Duration::from_millis(config.timeout_ms.max(config.conditional_timeout_ms)),
        };
        let most = |urgency| facts.patience.min(Duration::from_millis(config.timeout_max_ms)).max(least(urgency));
        let is_alive = pings == Pings::Answered;
        match self {
            Self::Reply(urgency) => most(urgency),
            // Only load makes a handover slow. After a death or without the lease, a longer wait would be in vain.
            Self::Owner(_) if facts.load != Load::Idle && facts.holds_lease => Duration::MAX,
            Self::Owner(urgency) => least(urgency),
            // Less than the caller waits, so that a refusal still reaches it.
            Self::Confirmation(urgency) if is_alive => most(urgency) * 3 / 4,
            Self::Confirmation(urgency) => least(urgency) * 3 / 4,
            Self::SessionCopy if is_alive => Duration::MAX,
            Self::SessionCopy => least(Urgency::Plain),
            Self::SessionStep if is_alive && facts.load == Load::Peak && facts.holds_lease => Duration::from_secs(3),
            Self::SessionStep => Duration::ZERO,
            // An owner needs the time for its keys, and only a few of its steps wait for a processor.
            Self::Flush => (20 * least(Urgency::Plain)).max(3 * most(Urgency::Plain)),
            Self::Node(usual) => usual.max(facts.patience),
        }
    }
}

/// The waits of one host.
#[derive(Clone, Copy)]
pub struct Waits<'a>(pub &'a Config, pub &'a Store);

impl Waits<'_> {
    /// How long `wait` may last at the moment, for a host with these `pings`.
    #[inline]
    pub fn allowed(self, wait: Wait, pings: Pings) -> Duration {
        let Self(config, store) = self;
        let now_ms = store.now_ms();
        let delays = &store.annex().delays;
        let load = match delays.is_busy() {
            _ if delays.are_lasting(now_ms) => Load::Peak,
            true => Load::Busy,
            false => Load::Idle,
        };
        let patience = Duration::from_millis(delays.patience_ms(now_ms));
        wait.allowed(config, Facts { patience, load, holds_lease: store.table().holds_lease(now_ms) }, pings)
    }

    /// The same for a host that answers.
    pub fn of(self, wait: Wait) -> Duration {
        self.allowed(wait, Pings::Answered)
    }

    /// How long a plain call waits for its owner at the moment.
    pub fn timeout(self) -> Duration {
        self.of(Wait::Reply(Urgency::Plain))
    }

    /// How long the caller of `call` waits for its reply at the moment.
    pub fn timeout_of(self, call: &Call) -> Duration {
        self.of(Wait::Reply(Urgency::of(call)))
    }
}
