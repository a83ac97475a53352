//! What is wrong with another host.

use kv_store::reason::Reason;

/// A reason, and a sentence that names the host.
#[derive(Clone)]
pub struct Fault {
    pub reason: Reason,
    pub text: String,
}

impl Fault {
    /// Whether a node runs there, although it is of no use.
    pub fn is_alive(&self) -> bool {
        !matches!(self.reason, Reason::Refused | Reason::Silent)
    }
}
