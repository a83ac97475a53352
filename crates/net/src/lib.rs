//! What hosts send each other. Nothing here decides which host owns a key.
//!
//! [`wire`] encodes messages and [`seal`] encrypts them. [`dataplane`] carries them over TCP and Unix sockets.
//! [`cluster`] finds the other hosts by gossip, and elects the voters.

mod buffer;
pub mod cluster;
pub mod dataplane;
pub mod seal;
pub mod wire;

#[cfg(test)]
#[path = "../../../tests/support/size.rs"]
mod load;

/// Fills up to 256 bytes from the kernel's generator.
fn fill_random(bytes: &mut [u8]) {
    // Every supported kernel has the call. Only before its generator is ready can a signal interrupt it.
    let filled =
        rustix::io::retry_on_intr(|| rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty()));
    assert_eq!(filled, Ok(bytes.len()), "random numbers");
}
