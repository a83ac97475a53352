//! What hosts send each other. Nothing here decides which host owns a key.
//!
//! [`wire`] encodes messages and [`seal`] encrypts them. [`dataplane`] carries them over TCP and Unix sockets.
//! [`cluster`] finds the other hosts by gossip, and elects the voters.

mod buffer;
pub mod cluster;
pub mod dataplane;
mod random;
pub mod seal;
pub mod wire;

#[cfg(test)]
#[path = "../../../tests/support/size.rs"]
mod load;
