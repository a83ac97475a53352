//! PHP threads that ask owners themselves: what `bridge::transport::direct` does over TCP. They live as long as their host's node here.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use kv_net::dataplane::link::{Dialer, LinkTarget, PeerLink};

use kv_net::wire::message::{Call, DirectCalls, Reply, Request, Response};
use kv_node::caller::{direct_owner, estimate, is_overtaken, keep_answer, with_known_amounts};
use kv_node::direct::{self, Callee, Detour, Exchanged, Links, PART_FOR_WITNESS, Target};
use kv_node::internals::Node;
use kv_node::wait::{NODE_MARGIN, Waits};
use kv_store::config::Config;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause, Refusal};
use kv_store::placement;
use kv_store::record::RequestId;
use kv_store::segment::table::{MemberCell, Table};
use kv_store::segment::witness::Witnesses;
use kv_store::store::{Outcome, Store};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::dial::SimulatedDialer;
use super::host::{Answers, submit, ticket};

/// Most calls on one connection while some of them are under way: an owner remembers as many.
const TOGETHER_MAX: usize = 64;

/// A connection to one life of a node.
struct Line {
    generation: u64,
    link: Arc<dyn PeerLink>,
    /// Calls without an answer, and all that were made since there was none.
    open: usize,
    made: usize,
}

/// The connections of a host's threads.
pub struct Lines {
    dialer: SimulatedDialer,
    exchanges: u64,
    /// By node id and number.
    lines: Arc<Mutex<BTreeMap<(String, u64), Line>>>,
}

impl Lines {
    /// None yet. `dialer` introduces processes, not the node.
    pub fn new(dialer: SimulatedDialer) -> Self {
        Self { dialer, exchanges: 0, lines: Arc::default() }
    }

    /// Asks the owner; every second call travels with others, if it can. What the owner does not decide is the node's to decide,
    /// or to find out about.
    pub fn ask(&self, node: &Arc<Node>, number: u64, call: Call, answers: &Answers) {
        let table = node.segment.table();
        let owner = direct_owner(table, placement::slot(call.key.as_key().name));
        // A real thread makes this call itself, and so never after its timeout.
        let is_direct = direct::is_possible(&node.store, &call) && !is_overtaken(&node.store, &call);
        let Some(index) = owner.filter(|_| is_direct) else {
            return submit(node, number, call, answers);
        };
        let member = table.member(index);
        let node_id = member.node_id.get();
        let name = self.line(&node_id, number, member);
        let mut lines = self.lines.lock();
        let line = lines.get_mut(&name).expect("just found, or made");
        let timeout = Waits(&node.config, &node.store).timeout() - NODE_MARGIN;
        let Ok(in_flight) = line.link.call(&direct::within(timeout.as_millis() as u64, call.clone())) else {
            // It may stand by the next call.
            drop(lines);
            return submit(node, number, call, answers);
        };
        (line.open, line.made) = (line.open + 1, line.made + 1);
        let link = line.link.clone();
        drop(lines);
        let owner = callee(table, index);
        let (node, answers, lines) = (node.clone(), answers.clone(), self.lines.clone());
        let sent_ms = node.store.clock().since_boot_ms();
        let deadline = Instant::now() + timeout;
        tokio::spawn(async move {
            let (stream, id) = (in_flight.stream, in_flight.id);
            let answer = node.router.while_open(timeout_at(deadline, in_flight.answer())).await;
            let Ok(Ok(response)) = answer else {
                // No other call follows on the connection, which lasts until the others on it have ended.
                lines.lock().remove(&name);
                drop(link);
                let reply = estimate(&node.store, &call);
                direct::leave_unanswered(&node.store, &owner, &call, RequestId { stream, id }, sent_ms, None);
                return answers.lock().push((number, Some(reply)));
            };
            if let Some(line) = lines.lock().get_mut(&name) {
                line.open -= 1;
                line.made = if line.open == 0 { 0 } else { line.made };
            }
            let Response::Reply(reply) = response else { return submit(&node, number, call, &answers) };
            // A real thread hears this refusal, or has left the call to its node. This one may have
            // timed out while the task stood still with the node.
            if reply.outcome == Outcome::Refused(Refusal::Busy) {
                return submit(&node, number, call, &answers);
            }
            keep_answer(&node.store, &call, &reply);
            answers.lock().push((number, Some(with_known_amounts(&node.store, &call, reply))));
        });
    }

    /// Sends a thread's request, unless the thread has stopped waiting.
    pub fn exchange(&mut self, node: &Node, shared: Arc<Mutex<Exchange>>) {
        let mut exchange = shared.lock();
        let left_ms = exchange.until_ms.saturating_sub(node.store.clock().now_ms());
        if let Request::Direct(direct) = &mut exchange.request {
            direct.within_ms = left_ms as u32;
        }
        if let Request::Confirm(key, term) = &exchange.request
            && node.peers.view().is_me(&exchange.owner.node_id)
        {
            let (confirmed, shared) = (node.router.clone().confirm_again(key.clone(), *term), shared.clone());
            tokio::spawn(async move {
                let response = confirmed.await;
                shared.lock().response = Some(Ok(response));
            });
            return;
        }
        self.exchanges += 1;
        // An odd number gets a connection of its own.
        let name = self.line(
            &exchange.owner.node_id,
            self.exchanges << 33 | 1,
            node.segment.table().member(exchange.owner.index),
        );
        let link = self.lines.lock()[&name].link.clone();
        let Some(Ok(in_flight)) = (left_ms != 0).then(|| link.call(&exchange.request)) else {
            return exchange.response = Some(Err(NotApplied(Cause::Disconnected)));
        };
        exchange.sent_as = Some(RequestId { stream: in_flight.stream, id: in_flight.id });
        let (line, lines, shared, router) =
            (self.lines.lock().remove(&name), self.lines.clone(), shared.clone(), node.router.clone());
        tokio::spawn(async move {
            let answer = timeout_at(Instant::now() + Duration::from_millis(left_ms), in_flight.answer());
            if let Ok(response) = router.while_open(answer).await {
                shared.lock().response = Some(response);
                lines.lock().extend(line.map(|line| (name, line)));
            }
        });
    }

    /// The name of a connection that may be used, made now if there is none.
    fn line(&self, node_id: &str, number: u64, member: &MemberCell) -> (String, u64) {
        let (mut lines, generation) = (self.lines.lock(), member.generation.load(Ordering::Acquire));
        lines.retain(|(other, _), line| other != node_id || line.generation == generation);
        let usable = |line: &Line| line.open == 0 || number.is_multiple_of(2) && line.made < TOGETHER_MAX;
        let found = lines.iter().filter(|((other, _), line)| other == node_id && usable(line));
        if let Some((name, _)) = found.max_by_key(|(_, line)| line.open) {
            return name.clone();
        }
        let address = member.address.get().parse().expect("an address");
        let target = LinkTarget { address, expected_node_id: Some(node_id.to_string()) };
        let link = self.dialer.dial(target, mpsc::unbounded_channel().0);
        let name = (node_id.to_string(), number);
        lines.insert(name.clone(), Line { generation, link, open: 0, made: 0 });
        name
    }
}

fn callee(table: &Table, index: u16) -> Callee {
    let member = table.member(index);
    let [origin, generation] = [&member.origin, &member.generation].map(|word| word.load(Ordering::Acquire));
    Callee { index, node_id: member.node_id.get(), origin, generation }
}

/// A request of a thread to an owner, and what has become of it.
pub struct Exchange {
    owner: Callee,
    request: Request,
    until_ms: u64,
    sent_as: Option<RequestId>,
    response: Option<CallResult<Response>>,
}

/// The requests that the threads of a machine have begun.
pub type Outbox = Arc<Mutex<Vec<Arc<Mutex<Exchange>>>>>;

/// Runs the real steps of direct calls. Its thread polls it, so it stands still with that thread.
pub async fn ask(store: Store, outbox: Outbox, calls: DirectCalls, timeout_ms: u64) -> Result<Vec<Reply>, Detour> {
    let (table, clock) = (store.segment().table(), store.clock());
    let until_ms = clock.now_ms() + timeout_ms - NODE_MARGIN.as_millis() as u64;
    let links = ThreadLinks { store: &store, outbox: &outbox, until_ms };
    match direct::target(&store, &calls).ok_or(Detour::Node)? {
        Target::Owner(index) => direct::ask(&store, &callee(table, index), calls, links).await,
        Target::Witness(index) => direct::decide(&store, &callee(table, index), calls, links).await,
    }
}

#[derive(Clone, Copy)]
struct ThreadLinks<'a> {
    store: &'a Store,
    outbox: &'a Outbox,
    until_ms: u64,
}

impl Links for ThreadLinks<'_> {
    async fn ask(&mut self, index: u16, request: Request) -> Exchanged {
        let Self { store, outbox, mut until_ms } = *self;
        if matches!(request, Request::Witness(..)) {
            let patience_ms = Config::default().timeout_ms / u64::from(PART_FOR_WITNESS);
            until_ms = until_ms.min(store.clock().now_ms() + patience_ms);
        }
        send(store, outbox, callee(store.segment().table(), index), request, until_ms).await
    }

    async fn ask_witnesses(&mut self, witnesses: Witnesses, request: Request) -> bool {
        let has_stored = |index: Option<u16>| {
            let (mut links, request) = (*self, request.clone());
            async move {
                let Some(index) = index else { return true };
                links.ask(index, request).await.1 == Ok(Response::Done)
            }
        };
        tokio::join!(has_stored(Some(witnesses.first)), has_stored(witnesses.second)) == (true, true)
    }
}

async fn send(
    store: &Store,
    outbox: &Outbox,
    to: Callee,
    request: Request,
    until_ms: u64,
) -> (RequestId, CallResult<Response>) {
    let exchange = Arc::new(Mutex::new(Exchange { owner: to, request, until_ms, sent_as: None, response: None }));
    outbox.lock().push(exchange.clone());
    let (clock, mut seen_ms) = (store.clock(), store.clock().now_ms());
    poll_fn(move |_| {
        let Exchange { sent_as, response, .. } = &mut *exchange.lock();
        // A real connection measures how long a reply has waited for its paused thread.
        let waited_ms = clock.now_ms() - std::mem::replace(&mut seen_ms, clock.now_ms());
        response.iter_mut().flatten().for_each(|response| response.shorten_ttls(waited_ms));
        let timeout = if sent_as.is_some() { Unknown(Cause::TimedOut) } else { NotApplied(Cause::TimedOut) };
        let result = response.take().or((clock.now_ms() >= until_ms).then_some(Err(timeout)));
        result.map_or(Poll::Pending, |result| Poll::Ready((sent_as.unwrap_or(ticket(0)), result)))
    })
    .await
}
