//! Bytes and texts in the segment that one process replaces while others read them.

use std::sync::atomic::{AtomicU8, AtomicU32, Ordering, fence};

/// Up to `N` bytes behind a sequence lock: one writer at a time, any number of readers in other processes. Zero is an
/// empty one.
#[repr(C)]
pub struct Bytes<const N: usize> {
    sequence: AtomicU32,
    len: AtomicU32,
    bytes: [AtomicU8; N],
}

impl<const N: usize> Bytes<N> {
    /// Replaces the bytes, truncated to fit. It erases the previous ones.
    pub fn set(&self, bytes: &[u8]) {
        self.set_with(&[], bytes);
    }

    /// Like [`Self::set`], with `more` room elsewhere under the same lock.
    pub(super) fn set_with(&self, more: &[AtomicU8], bytes: &[u8]) {
        let sequence = self.sequence.load(Ordering::Relaxed) | 1;
        self.sequence.store(sequence, Ordering::Relaxed);
        fence(Ordering::Release);
        self.len.store(bytes.len().min(N + more.len()) as u32, Ordering::Relaxed);
        let padded = bytes.iter().copied().chain(std::iter::repeat(0));
        let used = more.iter().take(bytes.len().saturating_sub(N));
        for (cell, byte) in self.bytes.iter().chain(used).zip(padded) {
            cell.store(byte, Ordering::Relaxed);
        }
        self.sequence.store(sequence.wrapping_add(1), Ordering::Release);
    }

    /// Reads the bytes; empty when a writer died half-way through or keeps writing.
    pub fn get(&self) -> Vec<u8> {
        self.get_with(&[])
    }

    /// Reads what [`Self::set_with`] has written.
    pub(super) fn get_with(&self, more: &[AtomicU8]) -> Vec<u8> {
        for _ in 0..1_000 {
            let before = self.version();
            let len = (self.len.load(Ordering::Relaxed) as usize).min(N + more.len());
            let cells = self.bytes[..len.min(N)].iter().chain(&more[..len.saturating_sub(N)]);
            let bytes = cells.map(|cell| cell.load(Ordering::Relaxed)).collect();
            fence(Ordering::Acquire);
            if before & 1 == 0 && self.sequence.load(Ordering::Relaxed) == before {
                return bytes;
            }
            std::hint::spin_loop();
        }
        Vec::new()
    }

    /// Another number after each change.
    pub fn version(&self) -> u32 {
        self.sequence.load(Ordering::Acquire)
    }
}

/// The same for a short text.
#[repr(transparent)]
pub struct Text<const N: usize>(Bytes<N>);

impl<const N: usize> Text<N> {
    /// Replaces the text, truncated at a character boundary.
    pub fn set(&self, text: &str) {
        self.0.set(self.fitted(text).as_bytes());
    }

    /// Whether it is `text`. Most other texts are ruled out without a copy.
    pub fn is(&self, text: &str) -> bool {
        self.0.bytes.iter().zip(text.bytes()).all(|(cell, byte)| cell.load(Ordering::Relaxed) == byte)
            && self.get() == text
    }

    /// As much of `text` as fits.
    pub fn fitted<'t>(&self, text: &'t str) -> &'t str {
        let mut len = text.len().min(N);
        while !text.is_char_boundary(len) {
            len -= 1;
        }
        &text[..len]
    }

    /// Reads the text; empty when a writer died half-way through or keeps writing.
    pub fn get(&self) -> String {
        String::from_utf8(self.0.get()).unwrap_or_default()
    }
}

/// A text that outlives its writer. If that is killed during a change, the text before the change stays.
#[repr(C)]
pub struct KeptText<const N: usize> {
    current: AtomicU32,
    texts: [Text<N>; 2],
}

impl<const N: usize> KeptText<N> {
    /// Replaces the text. `false`: it is longer than `N` bytes, and nothing has changed.
    #[must_use]
    pub fn set(&self, text: &str) -> bool {
        let next = (self.current.load(Ordering::Acquire) ^ 1) & 1;
        if text.len() <= N {
            self.texts[next as usize].set(text);
            self.current.store(next, Ordering::Release);
        }
        text.len() <= N
    }

    /// Reads the text.
    pub fn get(&self) -> String {
        self.texts[(self.current.load(Ordering::Acquire) & 1) as usize].get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<const N: usize> Default for Bytes<N> {
        fn default() -> Self {
            Self { sequence: 0.into(), len: 0.into(), bytes: [0; N].map(AtomicU8::new) }
        }
    }

    #[test]
    fn a_kept_text_survives_a_torn_or_oversized_change() {
        // SAFETY: every field is an atomic integer, for which all-zero is valid.
        let kept: KeptText<8> = unsafe { std::mem::zeroed() };
        assert!(kept.set("first") && kept.set("second") && !kept.set("much too long"));
        // A writer that is killed leaves the other text with an odd sequence.
        kept.texts[kept.current.load(Ordering::Relaxed) as usize ^ 1].0.sequence.fetch_or(1, Ordering::Relaxed);
        assert_eq!(kept.get(), "second");
        assert!(kept.set("third"));
        assert_eq!(kept.get(), "third");
    }

    #[test]
    fn what_is_replaced_leaves_nothing() {
        // SAFETY: every field is an atomic integer, for which all-zero is valid.
        let bytes: Bytes<8> = unsafe { std::mem::zeroed() };
        assert_eq!((bytes.get(), bytes.version()), (vec![], 0));
        bytes.set(b"longer than that");
        assert_eq!(bytes.get(), b"longer t");
        let version = bytes.version();
        bytes.set(b"a");
        assert_eq!(bytes.get(), b"a");
        assert!(bytes.version() != version && bytes.bytes[1..].iter().all(|cell| cell.load(Ordering::Relaxed) == 0));
    }
}
