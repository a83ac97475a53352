//! The node: everything that runs in the background of a host. One per host segment.
//!
//! Each folder uses only those before it: [`parts`], [`history`], [`requests`] and [`tasks`], [`process`].

#[cfg(feature = "testing")]
pub mod fault_injection;
mod history;
#[cfg(feature = "testing")]
pub mod internals;
mod parts;
mod process;
mod requests;
mod tasks;

pub use process::arguments::{Job, NodeRole, RunsAs, Start, open_store};
pub use process::cluster::{seals_of, settings_of};
pub use process::failure::watch_panics;
pub use process::host_socket::{calls_address, host_address};
pub use process::log::LogSink;
pub use process::scheduler::try_under_filter;
pub use process::shutdown::stop_signals;
pub use process::start::{LAST_CALLS, publish_first_state, run};
pub use requests::inspect::INSPECT_TIMEOUT;
