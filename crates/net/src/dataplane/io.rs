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
use crate::wire::hello::{HELLO_LEN_MAX, HelloRefused};
use crate::wire::{Frame, WireError, decode_frame};

/// Bytes reserved for one read.
const READ_CHUNK: usize = 32 << 10;

/// An empty buffer with a larger capacity is freed.
const KEEP_MAX: usize = 1 << 20;

/// A connection ends if sent bytes stay unacknowledged for this long, or the peer's receive buffer stays full. By
/// default the kernel backs off for minutes, and would notice the end of a partition that late.
const UNACKNOWLEDGED_MAX_MS: u32 = 3_000;

/// A plain or encrypted socket.
pub trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// Why a connection is over, or was not made.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The peer closed it cleanly.
    #[error("closed by the peer")]
    Closed,
    /// A network error or a timeout, or the listener is not the node's process.
    #[error("{0}")]
    Io(io::Error),
    /// The peer has another secret, or the data was modified in transit.
    #[error("{0}")]
    DecryptError(#[from] DecryptError),
    /// The data cannot be decoded.
    #[error("{0}")]
    Wire(#[from] WireError),
    /// One side has refused the other's hello.
    #[error("{0}")]
    Refused(#[from] HelloRefused),
    /// The peer did not start an encryption handshake.
    #[error("it does not seal its traffic: ephpm_kv.secret is set here and not there")]
    Plain,
    /// The peer does not read its answers.
    #[error("closed the connection: the peer does not read its responses")]
    SlowReader,
    /// The task of an [`Answer::Later`](super::Answer::Later) panicked. Its request id is lost.
    #[error("a request's task panicked")]
    Panicked,
}

impl From<io::Error> for ConnectionError {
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

/// Reads once and appends to `buffer`. The end of the input is [`ConnectionError::Closed`].
pub(super) fn poll_read<S: Stream>(
    stream: &mut S,
    buffer: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<Result<(), ConnectionError>> {
    if buffer.is_empty() && buffer.capacity() > KEEP_MAX {
        *buffer = BytesMut::new();
    }
    if buffer.capacity() - buffer.len() < READ_CHUNK / 8 {
        buffer.reserve(READ_CHUNK);
    }
    // The future holds no state between two polls, so a new one each time loses nothing.
    match ready!(pin!(stream.read_buf(buffer)).poll(cx))? {
        0 => Poll::Ready(Err(ConnectionError::Closed)),
        _ => Poll::Ready(Ok(())),
    }
}

/// Writes until `buffer` is empty.
pub(super) fn poll_write<S: Stream>(
    stream: &mut S,
    buffer: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<Result<(), ConnectionError>> {
    while !buffer.is_empty() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, buffer))? {
            0 => return Poll::Ready(Err(ConnectionError::Closed)),
            count => consume(buffer, count),
        }
    }
    if buffer.capacity() > KEEP_MAX {
        *buffer = BytesMut::new();
    }
    Poll::Ready(Ok(()))
}

/// The next frame of a handshake.
pub(super) async fn read_hello<S: Stream>(stream: &mut S, buffer: &mut BytesMut) -> Result<Frame, ConnectionError> {
    loop {
        if let Some(frame) = decode_frame(buffer, HELLO_LEN_MAX)? {
            return Ok(frame);
        }
        std::future::poll_fn(|cx| poll_read(stream, buffer, cx)).await?;
    }
}

/// Writes all of `buffer`.
pub(super) async fn write_all<S: Stream>(stream: &mut S, buffer: &mut BytesMut) -> Result<(), ConnectionError> {
    std::future::poll_fn(|cx| poll_write(stream, buffer, cx)).await
}
