//! Reads the `stat` file of a process or a thread in `/proc`.

use std::fmt::Display;
use std::io;

/// The number of the first field after the name.
const STATE: usize = 3;

/// The fields from the state on. They are numbered as in proc(5).
pub struct ProcStat(String);

impl ProcStat {
    /// `folder` is that of the process or thread in `/proc`, such as its id. Fails if it has ended, or `/proc` hides it.
    pub fn of(folder: impl Display) -> io::Result<Self> {
        let _stdio = super::stdio::reserve();
        let text = std::fs::read(format!("/proc/{folder}/stat"))?;
        // The name is in parentheses, and may contain anything.
        let fields = text.rsplit(|byte| *byte == b')').next().unwrap_or_default();
        Ok(Self(String::from_utf8_lossy(fields).into_owned()))
    }

    fn field(&self, field: usize) -> Option<&str> {
        self.0.split_ascii_whitespace().nth(field - STATE)
    }

    /// The letter of the state, such as `Z` for a zombie.
    pub fn state(&self) -> Option<u8> {
        self.field(STATE)?.bytes().next()
    }

    /// `None`: the field is missing or negative.
    pub fn number(&self, field: usize) -> Option<u64> {
        self.field(field)?.parse().ok()
    }
}
