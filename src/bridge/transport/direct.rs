//! Direct connections from a PHP thread to the owners that it often calls. They save the detour through the node. A
//! call that is not applied there goes to the node, and the node resolves calls with an unknown result.

mod posted;

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use kv_net::dataplane::ConnectionError;
use kv_net::dataplane::client_blocking::{Blocking, RemoteNode};
use kv_net::dataplane::descriptors::DirectPermit;
use kv_net::wire::hello::LocalHello;
use kv_net::wire::message::{Call, DirectCalls, Reply, Request, Response};
use kv_node::caller::{direct_owner, estimate, keep_answer, with_known_amounts};
use kv_node::direct::{self, Callee, Detour, Exchanged, Links, PART_FOR_OTHERS, PART_FOR_WITNESS, Target};
use kv_node::seals_of;
use kv_node::wait::{Deadline, note_reply};
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::record::RequestId;
use kv_store::segment::calls::CellGuard;
use kv_store::segment::table::MemberCell;
use kv_store::segment::witness::Witnesses;
use kv_store::segment::{Segment, stdio};
use kv_store::store::Op;

use super::combine::Failure;
use crate::bridge::host::SegmentAccess;
use crate::bridge::lifecycle::fork::{OfProcess, pid};

/// Calls of a thread to one owner before it connects to it: a short script is done sooner without.
const CALLS_FIRST: u32 = 8;

/// How long a thread goes through its node at most after an owner has not answered or could not be reached, doubling from the first to
/// the second.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// Part of a caller's time that connecting may take at most.
const CONNECT_PART: u32 = 4;

/// So many connections of a process keep their buffers between two calls.
const BUFFERED_MAX: u64 = 8;

thread_local! {
    static LINKS: RefCell<OfProcess<DirectLinks>> = RefCell::default();
}

/// The links of one thread.
#[derive(Default)]
struct DirectLinks {
    /// The segment whose table numbers the lines.
    origin: u64,
    /// By the owner's index in the table.
    links: Vec<Rc<DirectLink>>,
}

/// A link to one generation of one node.
#[derive(Default)]
struct DirectLink {
    generation: u64,
    /// A call can use two links at once.
    state: RefCell<LinkState>,
}

#[derive(Default)]
struct LinkState {
    calls: u32,
    connection: Option<OwnerConnection>,
    /// Until then the node is asked.
    not_before: Option<Instant>,
    pause: Duration,
}

/// To one owner.
pub(super) struct OwnerConnection {
    pub(super) blocking: Blocking,
    pub(super) owner: Callee,
    /// The thread's last cell, which is probably still free.
    pub(super) cell: usize,
    permit: DirectPermit,
}

/// The connections that one message of direct calls may use.
struct CallLinks<'a> {
    access: &'a SegmentAccess,
    /// It leads to `first`: the owner, or the first witness.
    blocking: &'a mut Blocking,
    first: &'a Callee,
    deadline: Deadline<'a>,
    /// The message has left already. Its calls are independent, so they make no further request.
    is_posted: bool,
}

impl Links for CallLinks<'_> {
    async fn ask(&mut self, index: u16, request: Request) -> Exchanged {
        let Self { access, first, deadline, .. } = *self;
        let response = if self.is_posted {
            let response = self.blocking.response(deadline.for_node());
            access.note_response(self.blocking, first, &request, &response);
            response
        } else if index == first.index {
            access.exchange(self.blocking, first, &request, deadline.for_node())
        } else {
            access.ask_another(index, &request, deadline)
        };
        (RequestId { stream: self.blocking.stream(), id: self.blocking.id_last() }, response)
    }

    async fn ask_witnesses(&mut self, witnesses: Witnesses, request: Request) -> bool {
        let Some(second) = witnesses.second else {
            return self.ask(witnesses.first, request).await.1 == Ok(Response::Done);
        };
        if witnesses.first != self.first.index || !self.access.is_current(self.first) {
            return false;
        }
        let until = self.deadline.for_node().within(self.access.witness_timeout());
        self.blocking.post(&request, until).is_ok()
            && self.access.ask_another(second, &request, self.deadline) == Ok(Response::Done)
            && self.blocking.response(until) == Ok(Response::Done)
    }
}

impl SegmentAccess {
    /// Has the owner decide `call`, if this thread may ask it. `None`: nothing was applied, the
    /// node is to be asked.
    pub(crate) fn ask_owner(&self, call: &Call, deadline: Deadline<'_>) -> Option<Reply> {
        if matches!(call.op, Op::Incr { .. } | Op::Limit { .. } | Op::LimitAll(_)) {
            let owner = direct_owner(self.segment.table(), call.key.slot());
            return self.with_connection(
                owner.filter(|_| direct::is_possible(&self.store, call))?,
                false,
                deadline,
                |connection, cell| self.count_on(connection, cell, call, deadline),
            );
        }
        let direct = DirectCalls::new(vec![call.clone()]);
        let for_others = deadline.timeout() / PART_FOR_OTHERS;
        let for_owner = if call.op.is_read() { deadline.keeping(for_others) } else { deadline };
        match self.ask_directly(direct.clone(), for_owner) {
            Ok(mut replies) => replies.pop(),
            Err(Detour::Node) => None,
            Err(Detour::Replicas) => {
                let direct = DirectCalls { within_ms: for_others.as_millis() as u32, ..direct };
                match self.socket.ask(&Request::Direct(direct), deadline) {
                    Ok(Response::Reply(reply)) => Some(reply),
                    _ => Some(Reply { state: None, ..estimate(&self.store, call) }),
                }
            }
        }
    }

    /// Has the owner decide calls that are no increments or hits.
    pub(crate) fn ask_directly(&self, direct: DirectCalls, deadline: Deadline<'_>) -> Result<Vec<Reply>, Detour> {
        let until = deadline.for_node();
        let target = direct::target(&self.store, &direct).ok_or(Detour::Node)?;
        let (Target::Owner(index) | Target::Witness(index)) = target;
        let has_several_keys = direct.calls.len() > 1 && direct.are_independent();
        let asked = self.with_connection(index, has_several_keys, deadline, |connection, _| {
            let OwnerConnection { blocking, owner, .. } = connection;
            let links = CallLinks { access: self, blocking, first: owner, deadline, is_posted: false };
            let within_ms = until.left().as_millis() as u32;
            let direct = DirectCalls { within_ms, ..direct };
            Some(match target {
                Target::Owner(_) => run_blocking(direct::ask(&self.store, owner, direct, links)),
                Target::Witness(_) => run_blocking(direct::decide(&self.store, owner, direct, links)),
            })
        });
        asked.unwrap_or(Err(Detour::Node))
    }

    /// Makes one request of direct calls.
    fn exchange(
        &self,
        blocking: &mut Blocking,
        to: &Callee,
        request: &Request,
        until: Deadline<'_>,
    ) -> CallResult<Response> {
        if let Request::Witness(..) = request {
            let until = until.within(self.witness_timeout());
            return if self.is_current(to) { blocking.call(request, until) } else { Err(NotApplied(Cause::Rejected)) };
        }
        blocking.stamp_next();
        let response = blocking.call(request, until);
        self.note_response(blocking, to, request, &response);
        response
    }

    fn note_response(
        &self,
        blocking: &mut Blocking,
        from: &Callee,
        request: &Request,
        response: &CallResult<Response>,
    ) {
        match response {
            Ok(Response::Direct(_)) => {
                self.segment.table().member(from.index).note_answer();
                if let Request::Direct(direct) = request {
                    note_reply(&self.store, &direct.calls, blocking.latency());
                }
            }
            Err(Unknown(_)) => blocking.give_up(),
            _ => {}
        }
    }

    /// Asks this host's node, or a second witness.
    fn ask_another(&self, index: u16, request: &Request, deadline: Deadline<'_>) -> CallResult<Response> {
        if self.segment.table().self_index() == Some(index) {
            return self.socket.ask(request, deadline);
        }
        let until = deadline.within(CONNECT_PART * self.witness_timeout());
        self.with_connection(index, true, until, |OwnerConnection { blocking, owner, .. }, _| {
            Some(self.exchange(blocking, owner, request, until))
        })
        .unwrap_or(Err(NotApplied(Cause::Disconnected)))
    }

    /// A host that has come back with another segment is not the voter that was chosen as a witness.
    fn is_current(&self, callee: &Callee) -> bool {
        self.segment.table().member(callee.index).origin() == callee.origin
    }

    fn witness_timeout(&self) -> Duration {
        self.waits().timeout() / PART_FOR_WITNESS
    }

    /// Runs `ask` with this thread's connection to the member at `index`. If one `is_due`, the thread connects at
    /// its first call. `None`: the calls must go through the node.
    fn with_connection<T>(
        &self,
        index: u16,
        is_due: bool,
        deadline: Deadline<'_>,
        ask: impl FnOnce(&mut OwnerConnection, Option<&CellGuard<'_>>) -> Option<T>,
    ) -> Option<T> {
        let link = self.link(index)?;
        let mut link = link.state.try_borrow_mut().ok()?;
        let connection = self.connection(&mut link, index, is_due, deadline)?;
        // A leaving node waits for the cell, so the thread keeps it until an unanswered call is in the mailbox.
        let cell = self.segment.calls().enter(connection.cell);
        let result = ask(connection, cell.as_ref());
        link.end_call(result.is_some());
        result
    }

    /// This thread's link to the member at `index`.
    fn link(&self, index: u16) -> Option<Rc<DirectLink>> {
        // A script without `ephpm_kv.bind` lacks the settings that an owner checks.
        self.launcher.as_ref()?;
        // A thread that is being torn down has no connections any more.
        LINKS.try_with(|links| links.borrow_mut().own().link(&self.segment, index)).ok()
    }

    /// Sends an increment or a hit, together with those of other threads.
    fn count_on(
        &self,
        connection: &mut OwnerConnection,
        cell: Option<&CellGuard<'_>>,
        call: &Call,
        deadline: Deadline<'_>,
    ) -> Option<Reply> {
        let sent_ms = self.store.clock().since_boot_ms();
        match self.ask_together(cell, connection, call, deadline.for_node()) {
            Ok(reply) => {
                self.segment.table().member(connection.owner.index).note_answer();
                keep_answer(&self.store, call, &reply);
                Some(with_known_amounts(&self.store, call, reply))
            }
            Err(Failure::NotApplied) => None,
            Err(Failure::Unknown(request)) => {
                direct::leave_unanswered(&self.store, &connection.owner, call, request, sent_ms, None);
                Some(estimate(&self.store, call))
            }
        }
    }

    /// The thread's connection to the member at `index`; connects if that is due. `None`: the call must go through the node.
    fn connection<'a>(
        &self,
        link: &'a mut LinkState,
        index: u16,
        is_due: bool,
        deadline: Deadline<'_>,
    ) -> Option<&'a mut OwnerConnection> {
        let now = deadline.begun.into_std();
        if link.not_before.is_some_and(|at| now < at) {
            return None;
        }
        if link.connection.as_mut().is_some_and(|connection| !connection.blocking.is_open(now)) {
            // A thread that calls rarely needs no connection.
            (link.connection, link.calls) = (None, 0);
        }
        if link.connection.is_none() {
            link.calls = link.calls.saturating_add(1);
            if link.calls <= CALLS_FIRST && !is_due {
                return None;
            }
            let Some(permit) = DirectPermit::take() else {
                link.rest(now);
                return None;
            };
            match self.connect(index, permit, deadline.left() / CONNECT_PART)? {
                Ok(connection) => link.connection = Some(connection),
                Err(error) => {
                    if let ConnectionError::Refused(_) = error {
                        // It will be in a moment, too.
                        link.pause = PAUSE.1;
                    }
                    link.rest(now);
                }
            }
        }
        link.connection.as_mut()
    }

    /// `None`: this host or that one is not in the table as it should be.
    fn connect(
        &self,
        index: u16,
        permit: DirectPermit,
        timeout: Duration,
    ) -> Option<Result<OwnerConnection, ConnectionError>> {
        let table = self.segment.table();
        let member = table.member(index);
        let seals = seals_of(&self.segment, self.config.secret);
        let far = RemoteNode {
            address: member.address.get().parse().ok()?,
            node_id: member.node_id.get(),
            key: seals.and_then(|seals| seals.now().channel.first().cloned()),
        };
        let hello = LocalHello {
            node_id: table.member(table.self_index()?).node_id.get(),
            // The token proves the segment to this host's node, and must not leave the host.
            token: [0; 16],
            ..self.socket.hello.clone()
        };
        let _stdio = stdio::reserve();
        let connected = Blocking::connect_remote(&far, &hello, self.socket.frame_max, timeout);
        Some(connected.map(|(blocking, peer)| {
            let owner = Callee { index, node_id: peer.node_id, origin: peer.origin, generation: peer.generation };
            OwnerConnection { blocking, owner, cell: pid() as usize, permit }
        }))
    }
}

/// Runs steps that block instead of waiting.
pub(crate) fn run_blocking<T>(steps: impl Future<Output = T>) -> T {
    match std::pin::pin!(steps).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("every call blocks"),
    }
}

impl DirectLinks {
    /// The link to the member at `index`. Drops links of another segment, and links to nodes that have ended.
    fn link(&mut self, segment: &Segment, index: u16) -> Rc<DirectLink> {
        let Self { origin, links } = self;
        if *origin != segment.origin() {
            *origin = segment.origin();
            links.clear();
        }
        let members = &segment.table().members;
        let index = usize::from(index);
        if links.len() <= index {
            links.resize_with(index + 1, Rc::default);
        }
        if !links[index].leads_to(&members[index]) {
            for (link, member) in links.iter_mut().zip(members).filter(|(link, member)| !link.leads_to(member)) {
                let generation = member.generation();
                *link = Rc::new(DirectLink { generation, state: RefCell::default() });
            }
        }
        links[index].clone()
    }
}

impl DirectLink {
    fn leads_to(&self, member: &MemberCell) -> bool {
        self.generation == member.generation()
    }
}

impl LinkState {
    fn end_call(&mut self, is_answered: bool) {
        let Some(OwnerConnection { blocking, permit, .. }) = &mut self.connection else { return };
        if blocking.is_lost() {
            return self.rest(Instant::now());
        }
        if permit.earlier() >= BUFFERED_MAX {
            blocking.free_buffers();
        }
        if is_answered {
            self.pause = Duration::ZERO;
        }
    }

    /// Hangs up, and leaves the owner to the node for a while.
    fn rest(&mut self, now: Instant) {
        self.connection = None;
        self.pause = (2 * self.pause).clamp(PAUSE.0, PAUSE.1);
        // Workers that have failed together must not come back together.
        let permille = 500 + (RandomState::new().hash_one(pid()) % 500) as u32;
        self.not_before = Some(now + self.pause * permille / 1_000);
    }
}
