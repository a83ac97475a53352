//! A connection to another host, sealed where the cluster has a secret.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::io::{Broken, Stream, poll_read};
use crate::seal::channel::{ANSWER_LEN, Cipher, Handshake, MAGIC, OPENING_LEN, answer};
use crate::seal::{Seals, Unopened};

/// Bytes sealed at a time. Until they are written the other side seems to read nothing.
const WRITE_CHUNK: usize = 32 << 10;

/// A socket whose other side has the same secret, or one where no secret is set.
///
/// As with other sealed streams, a write that was not done must be repeated with the same bytes (more may follow them).
pub(super) struct Channel<S> {
    stream: S,
    sealing: Option<Box<Sealing>>,
}

struct Sealing {
    session: Cipher,
    /// Received bytes of an incomplete record.
    sealed_in: BytesMut,
    /// Decrypted bytes that are not read yet.
    plain_in: BytesMut,
    /// Sealed bytes that are not written yet, and how many plain bytes they hold.
    sealed_out: BytesMut,
    accepted: usize,
}

/// Why a connection was not sealed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unsealed {
    /// The other side does not begin as one with a secret does. Its first bytes.
    #[error("it does not seal its traffic: ephpm_kv.secret is set here and not there")]
    Plain([u8; MAGIC.len()]),
    /// It has another secret, or none.
    #[error("{0}")]
    Unopened(#[from] Unopened),
    /// The network.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl<S: Stream> Channel<S> {
    /// Without a secret.
    pub(super) fn plain(stream: S) -> Self {
        Self { stream, sealing: None }
    }

    fn sealed(stream: S, session: Cipher) -> Self {
        let [sealed_in, plain_in, sealed_out] = [(); 3].map(|()| BytesMut::new());
        Self { stream, sealing: Some(Box::new(Sealing { session, sealed_in, plain_in, sealed_out, accepted: 0 })) }
    }

    /// The calling side.
    pub(super) async fn call(mut stream: S, seals: Option<&Seals>) -> Result<Self, Unsealed> {
        let Some(seals) = seals else { return Ok(Self::plain(stream)) };
        let keys = seals.now();
        let (opening, bytes) = Handshake::new(keys.channel.first().ok_or(Unopened)?);
        stream.write_all(&bytes).await?;
        let mut answered = [0; ANSWER_LEN];
        match stream.read_exact(&mut answered).await {
            // A peer that cannot decrypt it closes the connection.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Unopened.into()),
            result => result?,
        };
        Ok(Self::sealed(stream, opening.finish(&answered)?))
    }

    /// The called side.
    pub(super) async fn answer(mut stream: S, seals: Option<&Seals>) -> Result<Self, (S, Unsealed)> {
        let Some(seals) = seals else { return Ok(Self::plain(stream)) };
        match Self::answered(&mut stream, seals).await {
            Ok(session) => Ok(Self::sealed(stream, session)),
            Err(why) => Err((stream, why)),
        }
    }

    async fn answered(stream: &mut S, seals: &Seals) -> Result<Cipher, Unsealed> {
        let mut opening = [0; OPENING_LEN];
        let (magic, rest) = opening.split_at_mut(MAGIC.len());
        stream.read_exact(magic).await?;
        if magic != MAGIC {
            return Err(Unsealed::Plain(magic.try_into().expect("as long")));
        }
        stream.read_exact(rest).await?;
        let (session, bytes) = answer(&seals.now().channel, &opening)?;
        stream.write_all(&bytes).await?;
        Ok(session)
    }
}

impl<S: Stream> AsyncRead for Channel<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, sealing } = self.get_mut();
        let Some(Sealing { session, sealed_in, plain_in, .. }) = sealing.as_deref_mut() else {
            return Pin::new(stream).poll_read(cx, buffer);
        };
        while plain_in.is_empty() {
            match ready!(poll_read(stream, sealed_in, cx)) {
                Ok(_) => {}
                Err(Broken::Io(error)) => return Poll::Ready(Err(error)),
                Err(_) => return Poll::Ready(Ok(())),
            }
            session.open(sealed_in, plain_in).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        let count = plain_in.len().min(buffer.remaining());
        buffer.put_slice(&plain_in[..count]);
        plain_in.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: Stream> AsyncWrite for Channel<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, sealing } = self.get_mut();
        let Some(Sealing { session, sealed_out, accepted, .. }) = sealing.as_deref_mut() else {
            return Pin::new(stream).poll_write(cx, bytes);
        };
        if sealed_out.is_empty() {
            let chunk = &bytes[..bytes.len().min(WRITE_CHUNK)];
            *accepted = 0;
            while *accepted < chunk.len() {
                *accepted += session.seal(&chunk[*accepted..], sealed_out);
            }
        }
        while !sealed_out.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, sealed_out))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => sealed_out.advance(count),
            }
        }
        Poll::Ready(Ok(*accepted))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::secret::keys;

    fn seals(secrets: &str) -> Option<Seals> {
        (!secrets.is_empty()).then(|| Seals::new(&keys(secrets).unwrap()))
    }

    type Ends = (Result<Channel<tokio::io::DuplexStream>, Unsealed>, Option<Unsealed>);

    /// Over a line that holds no more than `room` bytes.
    async fn meet(caller: &str, called: &str, room: usize) -> (Ends, Option<Channel<tokio::io::DuplexStream>>) {
        let (one, other) = tokio::io::duplex(room);
        let (caller, called) = (seals(caller), seals(called));
        let answering = async { Channel::answer(other, called.as_ref()).await.map_err(|(_, why)| why) };
        let (one, other) = tokio::join!(Channel::call(one, caller.as_ref()), answering);
        match other {
            Ok(other) => ((one, None), Some(other)),
            Err(why) => ((one, Some(why)), None),
        }
    }

    #[tokio::test]
    async fn everything_arrives_through_a_line_that_takes_little_at_a_time() {
        for secrets in ["", "hush"] {
            let ((one, _), other) = meet(secrets, secrets, 100).await;
            let (mut one, mut other) = (one.unwrap(), other.unwrap());
            let sent: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
            let mut arrived = Vec::new();
            let sending = async {
                one.write_all(&sent).await.unwrap();
                drop(one);
            };
            let (_, read) = tokio::join!(sending, other.read_to_end(&mut arrived));
            assert_eq!(read.unwrap(), sent.len());
            assert!(arrived == sent);
        }
    }

    #[tokio::test]
    async fn who_has_no_secret_or_another_is_told_apart() {
        let ((one, why), _) = meet("guess", "hush", 1_000).await;
        assert!(matches!((one.err().unwrap(), why.unwrap()), (Unsealed::Unopened(_), Unsealed::Unopened(_))));
        let (mut one, other) = tokio::io::duplex(1_000);
        one.write_all(b"a plain hello").await.unwrap();
        let (_, why) = Channel::answer(other, seals("hush").as_ref()).await.err().unwrap();
        assert!(matches!(why, Unsealed::Plain(first) if first == *b"a pl"));
    }
}
