//! Random numbers from the kernel, which differ between forked processes too.

use rustix::rand::{GetRandomFlags, getrandom};

/// Fills up to 256 bytes.
pub fn fill(bytes: &mut [u8]) {
    // Every supported kernel has the call. Only before its generator is ready can a signal interrupt it.
    let filled = rustix::io::retry_on_intr(|| getrandom(&mut *bytes, GetRandomFlags::empty()));
    assert_eq!(filled, Ok(bytes.len()), "random numbers");
}

/// A random number.
pub fn number() -> u64 {
    let mut bytes = [0; 8];
    fill(&mut bytes);
    u64::from_ne_bytes(bytes)
}
