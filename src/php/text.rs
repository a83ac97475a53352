//! Formats text for PHP on the stack. A call into Zend may `longjmp`, which would leak a `String`.

use std::ffi::{CStr, c_char};
use std::fmt;
use std::io::Write;

/// NUL-terminated text, truncated to `N - 1` bytes.
pub struct StackText<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> StackText<N> {
    /// Formats `value`, and drops it.
    pub fn new(value: impl fmt::Display) -> Self {
        let mut bytes = [0; N];
        let mut room = &mut bytes[..N - 1];
        // An error only means that the text was truncated.
        let _ = write!(room, "{value}");
        let written = N - 1 - room.len();
        // The cut may have split a character.
        let len = str::from_utf8(&bytes[..written]).map_or_else(|cut| cut.valid_up_to(), str::len);
        bytes[len..written].fill(0);
        Self { bytes, len }
    }

    /// The text for C. It ends at its first NUL.
    pub fn as_c_str(&self) -> &CStr {
        CStr::from_bytes_until_nul(&self.bytes).unwrap_or_default()
    }

    /// The same as a pointer.
    pub fn as_ptr(&self) -> *const c_char {
        self.bytes.as_ptr().cast()
    }

    /// The text without its NUL.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// The same as a `str`.
    pub fn as_str(&self) -> &str {
        str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

/// A copy of `bytes`, in which U+FFFD replaces what is not UTF-8.
pub fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Longest part of a key that a message shows, in bytes of the key.
const SHOWN_MAX: usize = 64;

/// A key as a message shows it: bytes that are not printable ASCII as `\xNN`, cut after 64 bytes.
pub struct Shown<'a>(pub &'a [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0.iter().take(SHOWN_MAX) {
            match byte {
                b'"' | b'\\' => write!(f, "\\{}", *byte as char)?,
                b' '..=b'~' => write!(f, "{}", *byte as char)?,
                _ => write!(f, "\\x{byte:02X}")?,
            }
        }
        if self.0.len() > SHOWN_MAX { f.write_str("...") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_does_not_fit_is_cut_between_characters() {
        let text = StackText::<8>::new(format_args!("{}{}{}", "abcdef", "é", "!"));
        assert_eq!(text.as_bytes(), b"abcdef", "the two bytes of é do not fit into one, and nothing follows a cut");
        assert_eq!(text.bytes[7], 0);
    }

    #[test]
    fn keys_are_shown_printable_and_short() {
        assert_eq!(Shown(b"a\0\xffb\"\\").to_string(), "a\\x00\\xFFb\\\"\\\\");
        let shown = Shown(&[0; 100]).to_string();
        assert_eq!(shown.len(), 64 * 4 + 3);
        assert!(shown.ends_with("\\x00..."));
    }
}
