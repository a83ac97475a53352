//! Short messages from PHP processes to their node. They stay until a node takes them, also over its restart.

use std::sync::atomic::{AtomicU32, Ordering};

use super::published::Bytes;

/// Longest message in bytes.
pub const MESSAGE_MAX: usize = 376;

const LETTERS: usize = 256;

const FREE: u32 = 0;
/// A process is writing. If it is killed now, the entry is lost for ever; there are enough.
const WRITING: u32 = 1;
const WRITTEN: u32 = 2;

#[repr(C)]
struct Letter {
    state: AtomicU32,
    message: Bytes<MESSAGE_MAX>,
}

/// The messages. Zero is an empty mailbox.
#[repr(C)]
pub struct Mailbox {
    /// Something was left since the node has last looked.
    news: AtomicU32,
    letters: [Letter; LETTERS],
}

impl Mailbox {
    /// Leaves a message; `false`: it is too long, or there is no room.
    pub fn leave(&self, message: &[u8]) -> bool {
        let free = |letter: &&Letter| {
            letter.state.compare_exchange(FREE, WRITING, Ordering::Acquire, Ordering::Relaxed).is_ok()
        };
        if message.len() > MESSAGE_MAX {
            return false;
        }
        let Some(letter) = self.letters.iter().find(free) else { return false };
        letter.message.set(message);
        letter.state.store(WRITTEN, Ordering::Release);
        // After a plain store the node could see only this letter, and not an earlier one. The bell is read after it.
        self.news.swap(1, Ordering::SeqCst);
        true
    }

    /// Hands every message to `read`. For one caller at a time: the node.
    pub fn empty(&self, mut read: impl FnMut(&[u8])) {
        if self.news.load(Ordering::SeqCst) == 0 || self.news.swap(0, Ordering::AcqRel) == 0 {
            return;
        }
        for letter in self.letters.iter().filter(|letter| letter.state.load(Ordering::Acquire) == WRITTEN) {
            let message = letter.message.get();
            letter.state.store(FREE, Ordering::Release);
            read(&message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_wait_for_the_node_and_are_read_once() {
        // SAFETY: every field is an atomic integer, for which all-zero is valid.
        let mailbox: Box<Mailbox> = unsafe { Box::new_zeroed().assume_init() };
        let read = || {
            let mut all = Vec::new();
            mailbox.empty(|message| all.push(message.to_vec()));
            all
        };
        assert!(read().is_empty());
        assert!(mailbox.leave(b"one") && mailbox.leave(&[7; MESSAGE_MAX]) && !mailbox.leave(&[7; MESSAGE_MAX + 1]));
        assert_eq!(read(), [b"one".to_vec(), vec![7; MESSAGE_MAX]]);
        assert!(read().is_empty());
        assert_eq!((0..1_000).filter(|_| mailbox.leave(b"many")).count(), LETTERS);
        assert_eq!(read().len(), LETTERS);
        assert!(mailbox.leave(b"again"));
    }
}
