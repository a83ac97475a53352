//! The interface for the PHP layer: one [`Host`] per process. All processes of a host share one segment.
//!
//! Operations on keys that this host owns, and all reads, run in the calling thread. The others go to the node: over
//! a queue when it is a thread of this process, over the host's socket when another process of the segment runs it. An owner
//! that is often asked is asked directly.

mod calls;
mod host;
mod lifecycle;
mod operator;
mod transport;

pub use calls::admission::{Decider, Verdict};
pub use calls::bans::{Banned, NewBan};
pub use calls::drain::{DrainError, Drained};
pub use calls::locks::{HOLDERS_MAX, LockRequest, SEMAPHORE_KEY_LEN_MAX, is_holder_name};
pub use calls::parallel::{Answer, Step};
pub use calls::session_user::USER_LEN_MAX;
pub use calls::several::PART_BYTES;
pub use calls::sleep::RUN_SIGNAL_HANDLERS;
pub use calls::thread_stats::record_hits;
pub use calls::values::{Read, Taken};
pub use host::Host;
pub use lifecycle::pools::{PoolLine, pool_lines, pool_name};
pub use lifecycle::process::FREE_HEAP;
pub use lifecycle::role::{HAS_SERVER_OBJECT, SCRIPT_NAME};
pub use lifecycle::sapi::Sapi;
pub use operator::info::{Info, MemberInfo};
pub use operator::limits::{KnownRules, ListedChange, RefusedBy};
pub use operator::overview::HostReport;
pub use operator::save::Saved;
pub use operator::walk::{Cursor, Scope, Walk};
