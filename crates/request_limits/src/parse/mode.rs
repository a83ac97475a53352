//! The mode of a limit: `enforce`, `observe` or `off`.

use kv_store::config::parse;
use kv_store::named_enum;
use serde::{Deserialize, Serialize};

use super::typed::Typed;

named_enum! {
    /// What happens to a request over a limit.
    #[derive(PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Mode {
        /// It is refused.
        Enforce = "enforce",
        /// It runs, and shows in the metrics and lists.
        Observe = "observe",
        /// Nothing is counted.
        Off = "off",
    }
    /// The word that users type.
    pub fn name;
}

impl Mode {
    pub(crate) fn parse(text: &str) -> Typed<Self> {
        Self::of(parse::word(text)).ok_or("the modes are enforce, observe and off".into())
    }
}
