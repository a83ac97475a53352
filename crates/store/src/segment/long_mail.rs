//! Room for messages to the node that are too long for the [mailbox](super::mailbox).
//!
//! There is little of it, so a thread reserves a letter before a call that may need one. A reservation expires, so the
//! process may be killed at any instruction.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::published::Bytes;

/// Longest message in bytes.
pub const LONG_MESSAGE_MAX: usize = 16 * 1024 - 16;

/// How long a reservation lasts: longer than any call.
const RESERVED_MS: u64 = 600_000;

/// In place of a time: the letter waits for the node.
const WRITTEN: u64 = u64::MAX;

/// Room for one message. Zero is a free letter.
#[repr(C)]
pub(crate) struct LongLetter {
    taken_until_ms: AtomicU64,
    message: Bytes<LONG_MESSAGE_MAX>,
}

impl LongLetter {
    fn change(&self, from_ms: u64, to_ms: u64) -> bool {
        self.taken_until_ms.compare_exchange(from_ms, to_ms, SeqCst, SeqCst).is_ok()
    }
}

/// The letters, which lie in the store's area.
pub struct LongMail<'a>(pub(crate) &'a [LongLetter]);

/// The right to write one letter. Dropping it frees a letter that was not written.
pub struct Reservation<'a> {
    letter: &'a LongLetter,
    until_ms: u64,
}

impl<'a> LongMail<'a> {
    /// Reserves a letter. `now_ms` is in milliseconds since boot. `None`: all are taken.
    pub fn reserve(&self, now_ms: u64) -> Option<Reservation<'a>> {
        let until_ms = now_ms + RESERVED_MS;
        let take = |letter: &&LongLetter| {
            let before_ms = letter.taken_until_ms.load(SeqCst);
            before_ms <= now_ms && letter.change(before_ms, until_ms)
        };
        self.0.iter().find(take).map(|letter| Reservation { letter, until_ms })
    }

    /// Removes and returns the messages. For one caller at a time: the node.
    pub fn take_all(&self) -> Vec<Vec<u8>> {
        let take = |letter: &LongLetter| {
            let message = letter.message.get();
            letter.taken_until_ms.store(0, SeqCst);
            message
        };
        self.0.iter().filter(|letter| letter.taken_until_ms.load(SeqCst) == WRITTEN).map(take).collect()
    }
}

impl Reservation<'_> {
    /// Leaves a message; `false`: it is too long, or another thread has taken the expired reservation.
    pub fn leave(mut self, message: &[u8]) -> bool {
        if message.len() > LONG_MESSAGE_MAX || self.letter.taken_until_ms.load(SeqCst) != self.until_ms {
            return false;
        }
        self.letter.message.set(message);
        // The next reservation may have the same time, so the drop must not match it.
        self.letter.change(std::mem::take(&mut self.until_ms), WRITTEN)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.letter.change(self.until_ms, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_letter_has_one_writer_and_waits_for_the_node() {
        let letters = [LongLetter { taken_until_ms: 0.into(), message: Bytes::default() }];
        let mail = LongMail(&letters);
        assert!(!mail.reserve(0).unwrap().leave(&[0; LONG_MESSAGE_MAX + 1]));
        let paused = mail.reserve(0).unwrap();
        assert!(mail.reserve(RESERVED_MS - 1).is_none() && mail.take_all().is_empty());
        assert!(mail.reserve(RESERVED_MS).unwrap().leave(&[7; LONG_MESSAGE_MAX]));
        assert!(!paused.leave(b"late") && mail.reserve(9 * RESERVED_MS).is_none());
        assert_eq!(mail.take_all(), [[7; LONG_MESSAGE_MAX]]);
        assert!(mail.take_all().is_empty() && mail.reserve(0).is_some());
    }
}
