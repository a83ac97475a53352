//! The answers to peers, and to the processes of the host.

pub mod catch_up;
pub mod fold;
pub mod inspect;
pub mod serve;
