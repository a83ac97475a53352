//! The interface for the PHP layer: one [`Host`] per process. All processes of a host share one segment.
//!
//! Operations on keys that this host owns, and all reads, run in the calling thread. The others go to the node: over
//! a queue when it is a thread of this process, over the host's socket when another process of the segment runs it. An owner
//! that is often asked is asked directly.

mod backlog;
mod channel;
mod combine;
mod direct;
mod family;
mod find_segment;
mod follow;
mod forget;
mod fork;
mod host;
mod identity;
mod info;
mod launcher;
mod limit;
mod ops;
mod overview;
mod process;
mod sapi;
mod session;
mod session_user;
mod snapshot;
mod socket;
mod thread_stats;
mod wait;
mod walk;

pub use host::Host;
pub use info::{Info, MemberInfo};
pub use overview::HostReport;
pub use sapi::Sapi;
pub use session_user::USER_LEN_MAX;
pub use walk::{Cursor, Scope};
