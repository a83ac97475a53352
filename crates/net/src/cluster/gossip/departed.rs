//! Remembers the dead peers that chitchat has forgotten. They cost no room in its messages here.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::task::Seen;
use crate::cluster::Phase;
use crate::cluster::membership::REMEMBER_MS;

/// The peers that may be alive behind a partition.
#[derive(Default)]
pub(super) struct Departed {
    /// The peers that chitchat knew at the last look.
    known: Vec<Seen>,
    /// Each with the time when chitchat forgot it.
    forgotten: Vec<(Seen, Instant)>,
}

impl Departed {
    /// Takes the peers that chitchat knows. Adds those that it has forgotten within [`REMEMBER_MS`], as dead, unless
    /// they have left gracefully.
    pub fn complete(&mut self, known: Vec<Seen>) -> Vec<Seen> {
        let (now, before) = (Instant::now(), std::mem::replace(&mut self.known, known));
        self.forgotten.extend(before.into_iter().map(|seen| (seen, now)));
        let places: HashSet<_> = self.known.iter().map(Seen::place).collect();
        self.forgotten.retain_mut(|(seen, since)| {
            seen.peer.live = false;
            let is_recent = now - *since < Duration::from_millis(REMEMBER_MS);
            is_recent && seen.peer.phase != Phase::Gone && !places.contains(&seen.place())
        });
        self.known.iter().chain(self.forgotten.iter().map(|(seen, _)| seen)).cloned().collect()
    }

    /// The address of one forgotten peer. Successive values of `turn` go through all of them.
    pub fn address(&self, turn: usize) -> Option<SocketAddr> {
        Some(self.forgotten[turn.checked_rem(self.forgotten.len())?].0.peer.info.address)
    }
}
