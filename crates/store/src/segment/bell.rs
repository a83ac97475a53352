//! Wakes a node that rests. See `docs/design/processes.md`.
//!
//! The bell is a datagram socket, because the node's runtime cannot wait for a futex. Its name is no secret: a needless
//! ring costs one pass.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::Ordering::SeqCst;

use super::Segment;

impl Segment {
    /// Where the node listens. Errors: none on Linux.
    pub fn bell_address(&self) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(format!("ephpm_kv-bell-{:016x}", self.origin()))
    }

    /// Whether the node rests, and no thread has rung since.
    #[inline]
    pub fn is_node_resting(&self) -> bool {
        self.annex().node_rests.load(SeqCst) != 0
    }

    /// Says whether the node rests. After `true` it must look for work once more.
    pub fn set_node_resting(&self, rests: bool) {
        self.annex().node_rests.store(rests.into(), SeqCst);
    }

    /// Wakes the node if it rests. Call it after the work is in the segment. Otherwise it is one load.
    #[inline]
    pub fn ring(&self) {
        if self.is_node_resting() {
            self.ring_once();
        }
    }

    /// Leaves a message in the mailbox, and wakes the node. `false`: the mailbox has no room for it.
    pub fn leave_mail(&self, message: &[u8]) -> bool {
        let is_left = self.mailbox().leave(message);
        self.ring();
        is_left
    }

    #[cold]
    fn ring_once(&self) {
        if self.annex().node_rests.swap(0, SeqCst) != 0 {
            // After a failure the node finds the work at its next slow tick.
            let _ = UnixDatagram::unbound().and_then(|socket| {
                socket.set_nonblocking(true)?;
                socket.send_to_addr(&[0], &self.bell_address()?)
            });
        }
    }
}
