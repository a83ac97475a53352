//! The serving side of one connection, after its handshake.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use kv_store::clock::Clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};

use super::age::{ClockSender, DelayEstimator, aged};
use super::io::{ConnectionError, Stream, poll_read, poll_write, write_all};
use super::sealed::Channel;
use super::{Answer, Handler, Limits, Peer};
use crate::buffer::free_empty;
use crate::wire::message::Response;
use crate::wire::{WireError, decode_frame, decode_request, encode_response};

/// Timeout of each step of closing: writing the last responses, and draining the peer's input.
const LINGER: Duration = Duration::from_millis(200);

/// Most bytes that are read and discarded while closing.
const LINGER_BYTES_MAX: usize = 256 << 10;

pub(super) struct Connection<S> {
    stream: Channel<S>,
    /// The input that is not processed yet.
    pub read: BytesMut,
    /// The output that is not written yet.
    pub write: BytesMut,
    later: JoinSet<(u64, Response)>,
    ages: DelayEstimator,
    clock_sender: ClockSender,
    /// A timer that runs while writes make no progress.
    stalled: Option<Pin<Box<Sleep>>>,
    limits: Limits,
    /// Number of frames received.
    pub frames_received: Arc<AtomicU64>,
}

impl<S: Stream> Connection<S> {
    /// Wraps a stream after its hello. `read` holds the bytes that followed the hello.
    pub(super) fn new(stream: Channel<S>, read: BytesMut, limits: Limits) -> Self {
        Self {
            stream,
            read,
            write: BytesMut::new(),
            later: JoinSet::new(),
            ages: DelayEstimator::default(),
            clock_sender: ClockSender::default(),
            stalled: None,
            limits,
            frames_received: Arc::default(),
        }
    }

    /// Serves until the connection ends. May be dropped at any point and [`Connection::close`]d then.
    pub(super) async fn serve(&mut self, peer: &Peer, handler: &dyn Handler, keeps_buffers: bool) -> ConnectionError {
        if !peer.local && !peer.is_process() {
            // Gives the node a clock baseline, so that it detects a delay of the first responses too.
            ClockSender::default().stamp(Clock::System.since_boot_ms(), &mut self.write);
        }
        let Err(end) = poll_fn(|cx| {
            let polled = self.poll(peer, handler, cx);
            if !keeps_buffers {
                free_empty([&mut self.read, &mut self.write]);
                self.stream.free_buffers();
            }
            polled
        })
        .await;
        end
    }

    fn poll(
        &mut self,
        peer: &Peer,
        handler: &dyn Handler,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Infallible, ConnectionError>> {
        loop {
            let more = self.answer_frames(peer, handler)?;
            // Must follow `answer_frames`: a set that was empty when it was last polled would not wake this task.
            while let Poll::Ready(Some(ended)) = self.later.poll_join_next(cx) {
                let (id, response) = ended.map_err(|_| ConnectionError::Panicked)?;
                self.respond(peer, id, &response);
            }
            self.poll_flush(cx)?;
            if self.is_backpressured() {
                return Poll::Pending;
            }
            if !more {
                ready!(poll_read(&mut self.stream, &mut self.read, cx))?;
            }
        }
    }

    /// Whether to apply backpressure: too many responses are unwritten, or too many requests are in progress.
    fn is_backpressured(&self) -> bool {
        self.write.len() >= self.limits.write_buffer_max / 2 || self.later.len() >= self.limits.pending_max
    }

    /// Answers the complete frames in the read buffer. Returns `true` if backpressure stopped it.
    fn answer_frames(&mut self, peer: &Peer, handler: &dyn Handler) -> Result<bool, ConnectionError> {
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
            let id = frame.id;
            let request = match decode_request(frame) {
                Ok((_, request)) => aged(request, self.ages.late_ms(now_ms), self.limits.late_max),
                Err(error) => {
                    self.respond(peer, id, &Response::Error(error.to_string()));
                    match error {
                        // A request of a later release. The frame itself was valid, so the next one can be read.
                        WireError::UnknownType(_) => continue,
                        _ => return Err(error.into()),
                    }
                }
            };
            let answer = match request {
                Some(request) => handler.handle(peer, id, request),
                None => Answer::Now(Response::Voided),
            };
            match answer {
                Answer::Now(response) => self.respond(peer, id, &response),
                Answer::Later(response) => {
                    self.later.spawn(async move { (id, response.await) });
                }
                Answer::Nothing => {}
                Answer::Close => return Err(ConnectionError::Closed),
            }
        }
        Ok(true)
    }

    fn respond(&mut self, peer: &Peer, id: u64, response: &Response) {
        // Processes on the Unix socket do not understand clock frames.
        if !peer.local {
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

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError> {
        let before = self.write.len();
        if before == 0 {
            return Ok(());
        }
        if poll_write(&mut self.stream, &mut self.write, cx)?.is_ready() {
            self.stalled = None;
            return Ok(());
        }
        if self.write.len() > self.limits.write_buffer_max + self.limits.frame_max {
            return Err(ConnectionError::SlowReader);
        }
        if self.write.len() < before {
            self.stalled = None;
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(self.limits.stall_max)));
        if stalled.as_mut().poll(cx).is_ready() { Err(ConnectionError::SlowReader) } else { Ok(()) }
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
