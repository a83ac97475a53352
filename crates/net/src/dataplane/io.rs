//! Reading and writing of buffers, shared by both sides of a connection.

use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::buffer::consume;
use crate::seal::DecryptError;
use crate::wire::hello::HELLO_LEN_MAX;
use crate::wire::{Frame, WireError, decode_frame};

/// Bytes reserved for one read.
const READ_CHUNK: usize = 32 << 10;

/// An empty buffer with a larger capacity is freed.
const KEEP_MAX: usize = 1 << 20;

/// A connection ends if sent bytes stay unacknowledged for this long, or the peer's receive buffer stays full. By
/// default the kernel backs off for minutes, and would notice the end of a partition that late.
const UNACKNOWLEDGED_MAX_MS: u32 = 3_000;

/// A plain or encrypted socket.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// Why a connection is over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    /// The peer closed it cleanly.
    #[error("closed by the peer")]
    Closed,
    /// A network error.
    #[error("{0}")]
    Io(io::Error),
    /// Decryption failed: the data belongs to another connection, or was modified in transit.
    #[error("{0}")]
    DecryptError(DecryptError),
    /// The data cannot be decoded.
    #[error("{0}")]
    Wire(#[from] WireError),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        // An encrypted stream can report a decryption failure only inside an `io::Error`.
        let unopened = error.get_ref().and_then(|inner| inner.downcast_ref::<DecryptError>());
        unopened.copied().map_or(Self::Io(error), Self::DecryptError)
    }
}

/// Sets the options of every TCP connection: no Nagle delay, and timeouts that detect a dead host.
pub(super) fn tune(stream: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(stream, true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(2))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    sockopt::set_tcp_user_timeout(stream, UNACKNOWLEDGED_MAX_MS)?;
    Ok(())
}

/// Reads once and appends to `buffer`. The end of the input is [`Broken::Closed`].
pub(super) fn poll_read<S: Stream>(
    stream: &mut S,
    buffer: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<Result<(), Broken>> {
    if buffer.is_empty() && buffer.capacity() > KEEP_MAX {
        *buffer = BytesMut::new();
    }
    if buffer.capacity() - buffer.len() < READ_CHUNK / 8 {
        buffer.reserve(READ_CHUNK);
    }
    // The future holds no state between two polls, so a new one each time loses nothing.
    match ready!(pin!(stream.read_buf(buffer)).poll(cx))? {
        0 => Poll::Ready(Err(Broken::Closed)),
        _ => Poll::Ready(Ok(())),
    }
}

/// Writes until `buffer` is empty.
pub(super) fn poll_write<S: Stream>(
    stream: &mut S,
    buffer: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<Result<(), Broken>> {
    while !buffer.is_empty() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, buffer))? {
            0 => return Poll::Ready(Err(Broken::Closed)),
            count => consume(buffer, count),
        }
    }
    if buffer.capacity() > KEEP_MAX {
        *buffer = BytesMut::new();
    }
    Poll::Ready(Ok(()))
}

/// The next frame of a handshake.
pub(super) async fn read_hello<S: Stream>(stream: &mut S, buffer: &mut BytesMut) -> Result<Frame, Broken> {
    loop {
        if let Some(frame) = decode_frame(buffer, HELLO_LEN_MAX)? {
            return Ok(frame);
        }
        std::future::poll_fn(|cx| poll_read(stream, buffer, cx)).await?;
    }
}

/// Writes all of `buffer`.
pub(super) async fn write_all<S: Stream>(stream: &mut S, buffer: &mut BytesMut) -> Result<(), Broken> {
    std::future::poll_fn(|cx| poll_write(stream, buffer, cx)).await
}
