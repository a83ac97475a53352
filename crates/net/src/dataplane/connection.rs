//! The serving side of one connection, after its handshake.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use kv_store::clock::Clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};

use super::age::{ClockSender, DelayEstimator, aged};
use super::io::{Broken, Stream, poll_read, poll_write, write_all};
use super::sealed::Channel;
use super::{Answer, Handler, Limits, Peer};
use crate::buffer::free_empty;
use crate::wire::message::{Request, Response};
use crate::wire::{WireError, decode_frame, decode_request, encode_response};

/// Timeout of each step of closing: writing the last responses, and draining the peer's input.
const LINGER: Duration = Duration::from_millis(200);

/// Most bytes that are read and discarded while closing.
const LINGER_BYTES_MAX: usize = 256 << 10;

/// Why serving ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    /// The connection was lost, or its data was invalid.
    #[error("{0}")]
    Broken(#[from] Broken),
    /// The peer does not read its answers.
    #[error("closed the connection: the peer does not read its responses")]
    SlowReader,
    /// The task of an [`Answer::Later`] panicked. Its request id is lost.
    #[error("a request's task panicked")]
    Panicked,
}

impl From<WireError> for End {
    fn from(error: WireError) -> Self {
        Self::Broken(error.into())
    }
}

pub(super) struct Connection<S> {
    stream: Channel<S>,
    read: BytesMut,
    write: BytesMut,
    later: JoinSet<(u64, Response)>,
    ages: DelayEstimator,
    clock_sender: ClockSender,
    /// Whether to send clock frames. Processes on the Unix socket do not understand them.
    sends_clock: bool,
    /// A timer that runs while writes make no progress.
    stalled: Option<Pin<Box<Sleep>>>,
    limits: Limits,
    /// Number of frames received.
    frames_received: Arc<AtomicU64>,
}

impl<S: Stream> Connection<S> {
    /// Wraps a stream after its hello. `read` holds the bytes that followed the hello.
    pub(super) fn new(stream: Channel<S>, read: BytesMut, limits: Limits) -> Self {
        let (ages, clock_sender) = (DelayEstimator::default(), ClockSender::default());
        Self {
            stream,
            read,
            write: BytesMut::new(),
            later: JoinSet::new(),
            ages,
            clock_sender,
            sends_clock: false,
            stalled: None,
            limits,
            frames_received: Arc::default(),
        }
    }

    /// The shared counter of received frames.
    pub(super) fn frames_received(&self) -> Arc<AtomicU64> {
        self.frames_received.clone()
    }

    /// Whether the unprocessed input starts with `bytes`.
    pub(super) fn begins_with(&self, bytes: &[u8]) -> bool {
        self.read.starts_with(bytes)
    }

    /// Queues bytes that go out before all answers.
    pub(super) fn queue(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        encode(&mut self.write);
    }

    /// Serves until the connection ends. May be dropped at any point and [`Connection::close`]d then.
    pub(super) async fn serve(&mut self, peer: &Peer, handler: &dyn Handler, keeps_buffers: bool) -> End {
        self.sends_clock = !peer.local;
        if self.sends_clock && !peer.is_process() {
            // Gives the node a clock baseline, so that it detects a delay of the first responses too.
            ClockSender::default().stamp(Clock::System.since_boot_ms(), &mut self.write);
        }
        poll_fn(|cx| {
            let polled = self.poll(peer, handler, cx);
            if !keeps_buffers {
                free_empty([&mut self.read, &mut self.write]);
                self.stream.free_buffers();
            }
            polled
        })
        .await
    }

    fn poll(&mut self, peer: &Peer, handler: &dyn Handler, cx: &mut Context<'_>) -> Poll<End> {
        loop {
            let more = match self.answer_frames(peer, handler) {
                Ok(more) => more,
                Err(end) => return Poll::Ready(end),
            };
            // Must follow `answer_frames`: a set that was empty when it was last polled would not wake this task.
            while let Poll::Ready(Some(ended)) = self.later.poll_join_next(cx) {
                match ended {
                    Ok((id, response)) => self.respond(peer, id, &response),
                    Err(_) => return Poll::Ready(End::Panicked),
                }
            }
            if let Err(end) = self.poll_flush(cx) {
                return Poll::Ready(end);
            }
            match (more, self.is_backpressured()) {
                (true, false) => continue,
                (_, true) => return Poll::Pending,
                (false, false) => {}
            }
            match poll_read(&mut self.stream, &mut self.read, cx) {
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(broken)) => return Poll::Ready(broken.into()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Whether to apply backpressure: too many responses are unwritten, or too many requests are in progress.
    fn is_backpressured(&self) -> bool {
        self.write.len() >= self.limits.write_buffer_max / 2 || self.later.len() >= self.limits.pending_max
    }

    /// Answers the complete frames in the read buffer. Returns `true` if backpressure stopped it.
    fn answer_frames(&mut self, peer: &Peer, handler: &dyn Handler) -> Result<bool, End> {
        while !self.is_backpressured() {
            let Some(frame) = decode_frame(&mut self.read, self.limits.frame_max).inspect_err(|error| {
                encode_response(0, &Response::Error(error.to_string()), &mut self.write);
            })?
            else {
                return Ok(false);
            };
            self.frames_received.fetch_add(1, Ordering::Relaxed);
            let now_ms = Clock::System.since_boot_ms();
            if self.ages.take(&frame, now_ms) {
                continue;
            }
            let (id, late_ms) = (frame.id, self.ages.late_ms(now_ms));
            match decode_request(frame) {
                Ok((id, request)) => match self.handle(peer, id, request, late_ms, handler) {
                    Answer::Now(response) => self.respond(peer, id, &response),
                    Answer::Later(response) => {
                        self.later.spawn(async move { (id, response.await) });
                    }
                    Answer::Nothing => {}
                    Answer::Close => return Err(End::Broken(Broken::Closed)),
                },
                // A request of a later release. The frame itself was valid, so the next one can be read.
                Err(error @ WireError::UnknownType(_)) => self.respond(peer, id, &Response::Error(error.to_string())),
                Err(error) => {
                    self.respond(peer, id, &Response::Error(error.to_string()));
                    return Err(error.into());
                }
            }
        }
        Ok(true)
    }

    fn handle(&self, peer: &Peer, id: u64, request: Request, late_ms: u64, handler: &dyn Handler) -> Answer {
        match aged(request, late_ms, self.limits.late_max) {
            Some(request) => handler.handle(peer, id, request),
            None => Answer::Now(Response::Voided),
        }
    }

    fn respond(&mut self, peer: &Peer, id: u64, response: &Response) {
        if self.sends_clock {
            self.clock_sender.stamp(Clock::System.since_boot_ms(), &mut self.write);
        }
        let start = self.write.len();
        encode_response(id, &response.in_protocol(peer.protocol), &mut self.write);
        let len = self.write.len() - start - 4;
        if len > self.limits.frame_max {
            self.write.truncate(start);
            tracing::error!(len, cap = self.limits.frame_max, "a response is longer than a frame may be");
            let text = format!("the response of {len} bytes is longer than a frame may be");
            encode_response(id, &Response::Error(text), &mut self.write);
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        let before = self.write.len();
        if before == 0 {
            return Ok(());
        }
        match poll_write(&mut self.stream, &mut self.write, cx) {
            Poll::Ready(Ok(())) => {
                self.stalled = None;
                Ok(())
            }
            Poll::Ready(Err(broken)) => Err(broken.into()),
            Poll::Pending if self.write.len() > self.limits.write_buffer_max + self.limits.frame_max => {
                Err(End::SlowReader)
            }
            Poll::Pending => {
                if self.write.len() < before {
                    self.stalled = None;
                }
                let stall_max = self.limits.stall_max;
                let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(stall_max)));
                match stalled.as_mut().poll(cx) {
                    Poll::Ready(()) => Err(End::SlowReader),
                    Poll::Pending => Ok(()),
                }
            }
        }
    }

    /// Drops the requests whose answers are still to come.
    pub(super) fn abandon(&mut self) {
        self.later.abort_all();
    }

    /// Flushes and closes without reading further input.
    pub(super) async fn hang_up(mut self) {
        let _ = timeout(LINGER, write_all(&mut self.stream, &mut self.write)).await;
    }

    /// Flushes, drains the input and closes. Closing with unread input would reset the connection and could discard the
    /// last responses. Takes at most twice [`LINGER`].
    pub(super) async fn close(mut self) {
        if !matches!(timeout(LINGER, write_all(&mut self.stream, &mut self.write)).await, Ok(Ok(()))) {
            return;
        }
        let drain = async {
            let mut scratch = vec![0; 8 << 10];
            let mut left = LINGER_BYTES_MAX;
            self.stream.shutdown().await?;
            while left > 0 {
                match self.stream.read(&mut scratch).await? {
                    0 => break,
                    count => left = left.saturating_sub(count),
                }
            }
            std::io::Result::Ok(())
        };
        let _ = timeout(LINGER, drain).await;
    }
}
