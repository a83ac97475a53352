//! Wraps a connection to another host, and encrypts it if the cluster has a secret.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::io::{ConnectionError, Stream, poll_read};
use crate::buffer::{consume, free_empty};
use crate::seal::channel::{ANSWER_LEN, Algorithm, Cipher, Handshake, MAGIC_LEN, OPENING_LEN, answer};
use crate::seal::{DecryptError, Seals};

/// Bytes encrypted at a time. The caller sees no write progress until the whole chunk is written.
const WRITE_CHUNK: usize = 32 << 10;

/// A socket that is encrypted with the shared secret, or plain if no secret is set.
///
/// After a pending write, the caller must retry with the same bytes. It may append more.
pub(super) struct Channel<S> {
    stream: S,
    sealing: Option<Box<Sealing>>,
}

struct Sealing {
    cipher: Cipher,
    /// Ciphertext of an incomplete incoming record.
    sealed_in: BytesMut,
    /// Plaintext that the caller has not read yet.
    plain_in: BytesMut,
    /// Ciphertext that is not written yet. `accepted` is the length of its plaintext.
    sealed_out: BytesMut,
    accepted: usize,
}

impl<S: Stream> Channel<S> {
    /// Wraps `stream` without encryption.
    pub(super) fn plain(stream: S) -> Self {
        Self { stream, sealing: None }
    }

    fn sealed(stream: S, cipher: Cipher) -> Self {
        let [sealed_in, plain_in, sealed_out] = [(); 3].map(|()| BytesMut::new());
        Self { stream, sealing: Some(Box::new(Sealing { cipher, sealed_in, plain_in, sealed_out, accepted: 0 })) }
    }

    /// Frees the buffers that are empty.
    pub(super) fn free_buffers(&mut self) {
        if let Some(Sealing { sealed_in, plain_in, sealed_out, .. }) = self.sealing.as_deref_mut() {
            free_empty([sealed_in, plain_in, sealed_out]);
        }
    }

    /// Runs the handshake as the initiator.
    pub(super) async fn call(mut stream: S, seals: Option<&Seals>) -> Result<Self, ConnectionError> {
        let Some(seals) = seals else { return Ok(Self::plain(stream)) };
        let keys = seals.now();
        // Every release knows this opening, so an older host can still say what is wrong.
        let (opening, bytes) = Handshake::new(keys.channel.first().ok_or(DecryptError)?, Algorithm::ChaCha);
        stream.write_all(&bytes).await?;
        let mut answered = [0; ANSWER_LEN];
        match stream.read_exact(&mut answered).await {
            // A peer that cannot decrypt the opening closes the connection.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(DecryptError.into()),
            result => result?,
        };
        Ok(Self::sealed(stream, opening.finish(&answered)?))
    }

    /// Runs the handshake as the responder.
    pub(super) async fn answer(mut stream: S, seals: Option<&Seals>) -> Result<Self, (S, ConnectionError)> {
        let Some(seals) = seals else { return Ok(Self::plain(stream)) };
        match Self::answered(&mut stream, seals).await {
            Ok(cipher) => Ok(Self::sealed(stream, cipher)),
            Err(why) => Err((stream, why)),
        }
    }

    async fn answered(stream: &mut S, seals: &Seals) -> Result<Cipher, ConnectionError> {
        let mut opening = [0; OPENING_LEN];
        let (magic, rest) = opening.split_at_mut(MAGIC_LEN);
        stream.read_exact(magic).await?;
        if Algorithm::of_opening(magic).is_none() {
            return Err(ConnectionError::Plain);
        }
        stream.read_exact(rest).await?;
        let (cipher, bytes) = answer(&seals.now().channel, &opening)?;
        stream.write_all(&bytes).await?;
        Ok(cipher)
    }
}

impl<S: Stream> AsyncRead for Channel<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, sealing } = self.get_mut();
        let Some(Sealing { cipher, sealed_in, plain_in, .. }) = sealing.as_deref_mut() else {
            return Pin::new(stream).poll_read(cx, buffer);
        };
        while plain_in.is_empty() {
            match ready!(poll_read(stream, sealed_in, cx)) {
                Ok(()) => {}
                Err(ConnectionError::Io(error)) => return Poll::Ready(Err(error)),
                Err(_) => return Poll::Ready(Ok(())),
            }
            cipher.open(sealed_in, plain_in).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        let count = plain_in.len().min(buffer.remaining());
        buffer.put_slice(&plain_in[..count]);
        consume(plain_in, count);
        Poll::Ready(Ok(()))
    }
}

impl<S: Stream> AsyncWrite for Channel<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, sealing } = self.get_mut();
        let Some(Sealing { cipher, sealed_out, accepted, .. }) = sealing.as_deref_mut() else {
            return Pin::new(stream).poll_write(cx, bytes);
        };
        if sealed_out.is_empty() {
            *accepted = bytes.len().min(WRITE_CHUNK);
            cipher.seal_all(&bytes[..*accepted], sealed_out);
        }
        while !sealed_out.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, sealed_out))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => consume(sealed_out, count),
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
    use kv_store::config::secret::keys;

    use super::*;

    fn seals(secrets: &str) -> Option<Seals> {
        (!secrets.is_empty()).then(|| Seals::new(&keys(secrets).unwrap()))
    }

    type Ends = (Result<Channel<tokio::io::DuplexStream>, ConnectionError>, Option<ConnectionError>);

    /// Connects two channels over a pipe that buffers at most `room` bytes.
    async fn connect_pair(caller: &str, called: &str, room: usize) -> (Ends, Option<Channel<tokio::io::DuplexStream>>) {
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
    async fn partial_writes_lose_no_data() {
        for secrets in ["", "hush"] {
            let ((one, _), other) = connect_pair(secrets, secrets, 100).await;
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
    async fn a_missing_and_a_wrong_secret_give_different_errors() {
        let ((one, why), _) = connect_pair("guess", "hush", 1_000).await;
        assert!(matches!(
            (one.err().unwrap(), why.unwrap()),
            (ConnectionError::DecryptError(_), ConnectionError::DecryptError(_))
        ));
        let (mut one, other) = tokio::io::duplex(1_000);
        one.write_all(b"a plain hello").await.unwrap();
        let (_, why) = Channel::answer(other, seals("hush").as_ref()).await.err().unwrap();
        assert!(matches!(why, ConnectionError::Plain));
    }
}
