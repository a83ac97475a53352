//! Threads that ask one owner at the same moment ask together: one of them writes all requests at once, increments of one key as
//! one, and hands out the answers.

use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use kv_net::dataplane::Patience;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_net::wire::{decode_frame, decode_request, decode_response, encode_request, encode_response};
use kv_node::caller::{Group, keep_answer, part_of};
use kv_node::direct::within;
use kv_node::wait::{Deadline, note_reply, processors};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::record::RequestId;
use kv_store::segment::calls::{Calls, CellGuard, CellState, REQUEST_MAX, RESPONSE_MAX, Ticket};
use kv_store::store::Op;

use super::direct::OwnerConnection;
use crate::bridge::host::SegmentAccess;

/// How often a thread lets others run before it sleeps, at most.
const YIELDS_MAX: u32 = 100;

/// With up to so many callers on a host, the yields of combining cost more than the messages that it saves.
const FEW_CALLERS: usize = 4;

/// So many of the callers must have one owner.
const CROWD_MIN: usize = 3;

/// A yield that takes longer means that other processes are CPU-bound.
const CPU_BOUND: Duration = Duration::from_millis(2);

/// How a call waits among many that are made at the same moment: it lets others run, which costs less than to fall asleep and to be
/// woken, and has their requests travel together.
struct Spinner {
    spinning: bool,
    yields: u32,
    /// Other processes are CPU-bound.
    late: bool,
    /// When the clock was last looked at.
    now: Instant,
}

impl Spinner {
    fn yield_once(&mut self) {
        std::thread::yield_now();
        let before = std::mem::replace(&mut self.now, Instant::now());
        self.yields += 1;
        self.late = self.now.saturating_duration_since(before) >= CPU_BOUND;
        self.spinning = self.yields < YIELDS_MAX && !self.late;
    }

    /// Waits until no more requests come.
    fn gather(&mut self, calls: &Calls, caller: &CellGuard<'_>) {
        let mut before = 0;
        while self.spinning && caller.progress() == CellState::Waiting {
            self.yield_once();
            if calls.waiting() <= before {
                return;
            }
            before = calls.waiting();
        }
    }

    /// Waits until the call has ended, or gives it up; how far it was.
    fn wait(&mut self, caller: &CellGuard<'_>, until: Deadline<'_>) -> CellState {
        loop {
            match caller.progress() {
                CellState::Taken | CellState::Sent => {}
                ended => return ended,
            }
            match until.deadline().saturating_duration_since(self.now) {
                Duration::ZERO if until.has_ended() => return caller.give_up(),
                Duration::ZERO => self.now = Instant::now(),
                _ if self.spinning => self.yield_once(),
                left => {
                    caller.sleep(left);
                    self.now = Instant::now();
                }
            }
        }
    }
}

/// A request, and the calls that are in it: one for each delta of an increment.
struct CombinedRequest {
    call: Call,
    group: Option<Group>,
    waiting: Vec<Ticket>,
}

/// Why an increment or a hit has no reply from its owner.
pub(super) enum Failure {
    /// The owner has not applied the call, and never will.
    NotApplied,
    /// The owner may have applied the request with this id.
    Unknown(RequestId),
}

impl SegmentAccess {
    /// Has the owner at the other end of `connection` decide `call`. Another thread may ask for this one, or this one for
    /// others.
    pub(super) fn ask_together(
        &self,
        caller: Option<&CellGuard<'_>>,
        connection: &mut OwnerConnection,
        call: &Call,
        until: Deadline<'_>,
    ) -> Result<Reply, Failure> {
        let calls = self.segment.calls();
        let Some(caller) = caller else { return self.ask_alone(connection, call, until) };
        connection.cell = caller.cell();
        let is_crowd = calls.asking() as usize > processors().max(FEW_CALLERS)
            && caller.join_callers_of(connection.owner.origin) >= CROWD_MIN;
        let is_busy = self.segment.annex().delays.is_busy();
        if !(is_crowd && !is_busy && calls.may_spin(self.store.now_ms())) {
            return self.ask_alone(connection, call, until);
        }
        let mut request = BytesMut::with_capacity(REQUEST_MAX);
        encode_request(0, &Request::Call(call.clone()), &mut request);
        if request.len() > REQUEST_MAX {
            return self.ask_alone(connection, call, until);
        }
        let begun = Instant::now();
        let now_ms = self.store.now_ms();
        let mut spinner = Spinner { spinning: true, yields: 0, late: false, now: begun };
        let left_ms = until.deadline().saturating_duration_since(begun).as_millis() as u64;
        caller.ask(connection.owner.origin, now_ms + left_ms, &request);
        spinner.gather(calls, caller);
        // A thread with little time left does not send for others, which may have more.
        let in_time = until.deadline().saturating_duration_since(spinner.now)
            > until.deadline().saturating_duration_since(begun) / 2;
        let progress = match caller.progress() {
            CellState::Waiting if !in_time => caller.give_up(),
            CellState::Waiting => {
                self.combine(connection, caller, until);
                spinner.wait(caller, until)
            }
            _ => spinner.wait(caller, until),
        };
        if spinner.late {
            calls.suspend_spinning(self.store.now_ms());
        }
        if matches!(progress, CellState::Waiting | CellState::Taken) {
            Err(Failure::NotApplied)
        } else if progress == CellState::Answered
            && let Some(response) = caller.response()
        {
            self.read_reply(&response).ok_or(Failure::NotApplied)
        } else {
            let (stream, id) = caller.name();
            Err(Failure::Unknown(RequestId { stream, id }))
        }
    }

    /// Like [`Self::ask_together`], in a message of its own.
    fn ask_alone(&self, connection: &mut OwnerConnection, call: &Call, until: Deadline<'_>) -> Result<Reply, Failure> {
        let blocking = &mut connection.blocking;
        let request = RequestId { stream: blocking.stream(), id: blocking.id_last() + 1 };
        blocking.stamp_next();
        match blocking.call(&within(until.left().as_millis() as u64, call.clone()), until) {
            Ok(Response::Reply(reply)) => {
                if !reply.degraded {
                    note_reply(&self.store, std::slice::from_ref(call), blocking.latency());
                }
                Ok(reply)
            }
            Ok(Response::Voided) => {
                // A busy owner refuses the call as late, and the node needs time to send it again.
                until.note_late(blocking.latency());
                Err(Failure::NotApplied)
            }
            Ok(_) => Err(Failure::NotApplied),
            Err(no_reply) => {
                // The owner remembers the result only if no more requests follow.
                blocking.give_up();
                Err(if let Unknown(_) = no_reply { Failure::Unknown(request) } else { Failure::NotApplied })
            }
        }
    }

    /// Sends all that waits for the owner, and hands out the answers.
    fn combine(&self, connection: &mut OwnerConnection, caller: &CellGuard<'_>, until: Deadline<'_>) {
        let (calls, started) = (self.segment.calls(), Instant::now());
        let mut frames = Vec::new();
        let left_ms = caller
            .take(connection.owner.origin, self.store.now_ms(), |ticket, request| join(&mut frames, ticket, request));
        let (stream, mut id) = (connection.blocking.stream(), connection.blocking.id_last());
        frames.retain_mut(|frame| {
            let wanted = frame.name(calls, stream, id + 1);
            id += u64::from(wanted);
            wanted
        });
        if frames.is_empty() {
            return;
        }
        let mut all_wait = true;
        let requests: Vec<Request> = frames.iter().map(|frame| within(left_ms, frame.call.clone())).collect();
        connection.blocking.stamp_next();
        let asked = connection.blocking.call_all(&requests, true, until, |place, response| {
            all_wait &= self.hand_out(&frames[place], &response, started);
        });
        let tickets = || frames.iter().flat_map(|frame| frame.waiting.iter().copied());
        match asked {
            Ok(()) if all_wait => return,
            // A caller has given up, and will ask for its result. The owner remembers that only if no more requests
            // follow.
            Ok(()) => {}
            Err(NotApplied(_)) => tickets().for_each(|ticket| _ = calls.answer(ticket, &[])),
            Err(_) => tickets().for_each(|ticket| calls.lose(ticket)),
        }
        connection.blocking.give_up();
    }

    /// Gives each call of a frame its part of the answer; whether all still wait for it.
    fn hand_out(&self, frame: &CombinedRequest, response: &Response, started: Instant) -> bool {
        let calls = self.segment.calls();
        // Not the owner any more, or asked too late: the node knows better, or will.
        let (Response::Reply(reply), call) = (response, &frame.call) else {
            return frame.waiting.iter().fold(true, |all, ticket| all & calls.answer(*ticket, &[]));
        };
        if !reply.degraded {
            note_reply(&self.store, std::slice::from_ref(call), started.elapsed());
        }
        let bytes = self.written(response);
        if let [ticket] = &frame.waiting[..]
            && bytes.len() <= RESPONSE_MAX
        {
            return calls.answer(*ticket, &bytes);
        }
        keep_answer(&self.store, call, reply);
        frame.waiting.iter().enumerate().fold(true, |all, (index, ticket)| {
            let part = part_of(reply, index);
            let mut bytes = self.written(&Response::Reply(part.clone()));
            if bytes.len() > RESPONSE_MAX {
                bytes = self.written(&Response::Reply(Reply { state: None, ..part }));
            }
            all & calls.answer(*ticket, &bytes)
        })
    }

    /// Encodes a response with the current time, because its caller may be paused before it reads it.
    fn written(&self, response: &Response) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(RESPONSE_MAX);
        bytes.put_u64_le(self.store.now_ms());
        encode_response(0, response, &mut bytes);
        bytes
    }

    /// Decodes the reply in a cell. An empty response means that the call was not applied.
    fn read_reply(&self, mut response: &[u8]) -> Option<Reply> {
        let written_ms = response.try_get_u64_le().ok()?;
        let frame = decode_frame(&mut BytesMut::from(response), RESPONSE_MAX).ok()??;
        let (_, mut response) = decode_response(frame).ok()?;
        response.shorten_ttls(self.store.now_ms().saturating_sub(written_ms));
        if let Response::Reply(reply) = response { Some(reply) } else { None }
    }
}

/// Adds a call to a request of its group, or starts a new request.
fn join(frames: &mut Vec<CombinedRequest>, ticket: Ticket, request: &[u8]) {
    let frame = decode_frame(&mut BytesMut::from(request), REQUEST_MAX);
    let Some(Ok((_, Request::Call(call)))) = frame.ok().flatten().map(decode_request) else { return };
    let group = Group::of(&call);
    if group.is_some()
        && let Some(frame) = frames.iter_mut().find(|frame| frame.group == group)
        && let Op::Incr { deltas, .. } = &mut frame.call.op
    {
        deltas.extend(call.op.deltas());
        return frame.waiting.push(ticket);
    }
    frames.push(CombinedRequest { call, group, waiting: vec![ticket] });
}

impl CombinedRequest {
    /// Gives the request id to every caller that still waits; `false`: none does.
    fn name(&mut self, calls: &Calls, stream: u64, id: u64) -> bool {
        let wait: Vec<bool> = self.waiting.iter().map(|ticket| calls.name(*ticket, stream, id)).collect();
        if wait.contains(&false) {
            let mut stays = wait.iter();
            self.waiting.retain(|_| stays.next() == Some(&true));
            if let Op::Incr { deltas, .. } = &mut self.call.op {
                let mut stays = wait.iter();
                deltas.retain(|_| stays.next() == Some(&true));
            }
        }
        !self.waiting.is_empty()
    }
}
