//! The answers to peers, and to the processes of the host.

pub mod fold;
pub mod inspect;
pub mod serve;
