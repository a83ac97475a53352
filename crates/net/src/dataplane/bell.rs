//! The node's end of the segment's bell.

use std::io;

use kv_store::segment::Segment;
use kv_store::segment::bell::Ring;
use tokio::net::UnixDatagram;

/// Hears [`Segment::ring`].
pub struct Bell(UnixDatagram);

impl Bell {
    /// Listens on the current runtime. Errors: those of `bind`.
    pub fn bind(segment: &Segment) -> io::Result<Self> {
        let socket = std::os::unix::net::UnixDatagram::bind_addr(&segment.bell_address()?)?;
        socket.set_nonblocking(true)?;
        UnixDatagram::from_std(socket).map(Self)
    }

    /// Waits for a ring. Errors: those of `recv`.
    pub async fn ring(&self) -> io::Result<Ring> {
        let mut byte = [0];
        self.0.recv(&mut byte).await?;
        Ok([Ring::Write, Ring::Lock].into_iter().find(|ring| byte == [*ring as u8]).unwrap_or(Ring::Work))
    }
}
