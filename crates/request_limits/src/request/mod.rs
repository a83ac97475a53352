//! What the decision about one request needs besides its rules.
//!
//! [`client`] identifies the client, and [`proxy_watch`] notices when that fails. [`blocks`] names the bans by hand
//! that would refuse the request. [`statuses`] says whether its answer counts, and [`fields`] formats the headers.

pub mod blocks;
pub mod client;
pub mod fields;
pub mod proxy_watch;
pub mod statuses;
