//! Wakes a node that rests, or that should send a write at once. See `docs/design/processes.md`.
//!
//! The bell is a datagram socket, because the node's runtime cannot wait for a futex. Its name is no secret: a needless
//! ring costs one pass.

use std::cell::Cell;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::Segment;

/// Most writes of one tick that get a batch of their own.
const URGENT_WRITES_MAX: u32 = 16;

thread_local! {
    /// The socket that this thread rings with, and the process that has opened it. Opening one takes longer than a write.
    static SOCKET: Cell<Option<(u32, UnixDatagram)>> = const { Cell::new(None) };
}

/// Why a thread rings. It is the only byte of the datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ring {
    /// There is work for the next tick.
    Work,
    /// A write should be sent now.
    Write,
    /// A change of a lock should be sent in a moment.
    Lock,
}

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
            self.send_ring(Ring::Work);
        }
    }

    /// Counts a write that other hosts should read soon. Returns whether the load allows a batch of its own.
    pub fn note_urgent_write(&self) -> bool {
        let (count, max) = (&self.annex().urgent_writes, self.annex().urgent_writes_max.load(Relaxed));
        // Under load this is one load of a word that stays the same.
        count.load(Relaxed) <= URGENT_WRITES_MAX && count.fetch_add(1, Relaxed) < max
    }

    /// Has the node send a change of this thread before its next tick, if the load allows it.
    pub fn ring_for(&self, ring: Ring) {
        if self.note_urgent_write() && (ring != Ring::Lock || self.annex().has_rung_for_lock.swap(1, SeqCst) == 0) {
            self.send_ring(ring);
        }
    }

    /// Lets the next change of a lock ring. Call it before a pass.
    pub fn hear_locks_again(&self) {
        self.annex().has_rung_for_lock.store(0, SeqCst);
    }

    /// Begins a tick of replication. After a busy tick, all writes wait for the next.
    pub fn begin_tick(&self) {
        self.hear_locks_again();
        let was_busy = self.annex().urgent_writes.swap(0, Relaxed) > URGENT_WRITES_MAX;
        self.annex().urgent_writes_max.store(if was_busy { 0 } else { URGENT_WRITES_MAX }, Relaxed);
    }

    /// Makes all writes wait for a tick, until [`Self::begin_tick`].
    pub fn batch_all_writes(&self) {
        self.annex().urgent_writes_max.store(0, Relaxed);
    }

    /// Closes the socket that this thread rings with. Its next ring opens another.
    pub fn close_bell_socket() {
        drop(take_socket(std::process::id()));
    }

    /// Rings, whatever the load.
    pub(crate) fn send_ring(&self, ring: Ring) {
        let pid = std::process::id();
        // After a failure the node finds the work at its next tick.
        let _ = take_socket(pid).map_or_else(open_socket, Ok).and_then(|socket| {
            socket.send_to_addr(&[ring as u8], &self.bell_address()?)?;
            let _ = SOCKET.try_with(|kept| kept.set(Some((pid, socket))));
            Ok(())
        });
    }
}

fn open_socket() -> io::Result<UnixDatagram> {
    let _stdio = super::stdio::reserve();
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// This thread's socket, if the process `pid` has opened it.
fn take_socket(pid: u32) -> Option<UnixDatagram> {
    let (opener, socket) = SOCKET.try_with(Cell::take).ok()??;
    if opener != pid {
        // A forked node has closed the descriptor, and its number may name another file by now.
        std::mem::forget(socket);
        return None;
    }
    Some(socket)
}
