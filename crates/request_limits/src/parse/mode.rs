//! The mode of a limit: `enforce`, `observe` or `off`.

use kv_store::config::parse;
use serde::{Deserialize, Serialize};

use super::typed::Typed;

/// What happens to a request over a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    /// It is refused.
    Enforce,
    /// It runs, and shows in the metrics and lists.
    Observe,
    /// Nothing is counted.
    Off,
}

impl Mode {
    /// The word that users type.
    pub fn name(self) -> &'static str {
        ["enforce", "observe", "off"][self as usize]
    }

    pub(crate) fn parse(text: &str) -> Typed<Self> {
        match parse::word(text).as_str() {
            "enforce" => Ok(Self::Enforce),
            "observe" => Ok(Self::Observe),
            "off" => Ok(Self::Off),
            _ => Err("the modes are enforce, observe and off".into()),
        }
    }
}
