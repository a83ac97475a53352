//! Visitors: each opens, reads, changes and closes its session on one host after the other, with the real steps of
//! `kv_node::session`. A session holds the number of its writes and the request that wrote last.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use kv_net::wire::message::{Call, DirectCalls, Reply, Request};
use kv_node::caller::{self, ReadRoute, apply_degraded, estimate, role_of_write};
use kv_node::session::{Opening, Session, SessionHost};
use kv_node::wait::Waits;
use kv_store::config::Config;
use kv_store::error::{Refusal, SessionRefusal};
use kv_store::placement;
use kv_store::record::{Body, Key, KeyBuf, SESSION_PREFIX, State};
use kv_store::segment::holder::Holder;
use kv_store::segment::table::NodeState;
use kv_store::store::{Op, Outcome, Store};

use super::direct::{self, Outbox};
use super::history::{KeyUse, Use};
use super::host::{Host, ticket};
use super::injection::Injection;
use super::network::{HostIndex, Life};
use super::php::Workload;
use super::random::Random;

thread_local! {
    /// Each run begins at 0. Otherwise the order of its locks would depend on the runs before and beside it.
    pub static NEXT_TOKEN: Cell<u64> = const { Cell::new(0) };
}

/// What a session holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Data {
    pub writes: u64,
    pub request: u64,
}

impl Data {
    pub fn text(self, padding: usize) -> Bytes {
        format!("{} {} {}", self.writes, self.request, "x".repeat(padding)).into()
    }
}

/// What a request does with its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errand {
    /// It also writes a session that it has found empty.
    LogIn,
    Change,
    Renew,
    LogOut,
}

/// One request.
#[derive(Clone, Debug)]
pub struct Visit {
    pub errand: Errand,
    /// One of its calls was degraded or refused.
    pub is_degraded: bool,
    pub place: HostIndex,
    pub origin: u64,
    pub at: u64,
    /// The timeout of its host's calls at that time.
    pub timeout_ms: u64,
    /// When its session was open, and with what.
    pub opened: Option<(u64, Result<Option<Data>, SessionRefusal>)>,
    /// What it has written, or begun to write.
    pub wrote: Option<Data>,
    /// When it ended; `None`: its machine has died first.
    pub done: Option<u64>,
}

pub struct Visitor {
    pub id: String,
    pub visits: Vec<Visit>,
    /// Bytes that make its session a large value, or none.
    pub padding: usize,
    /// That of its next request.
    pub errand: Errand,
    pub ttl_ms: u64,
    /// The time between the read and the write of its requests. `None`: each draws its own.
    pub work_ms: Option<u64>,
    running: Option<Running>,
    next_at: u64,
    random: Random,
}

struct Running {
    thread: Rc<Thread>,
    steps: Pin<Box<dyn Future<Output = ()>>>,
    /// The node and the number of the request that the thread waits for.
    asked: Option<(Life, u64)>,
}

/// The PHP thread of a request. It decides as `bridge::host` does.
struct Thread {
    store: Store,
    /// Set if it asks owners itself.
    outbox: Option<Outbox>,
    config: Config,
    injection: Injection,
    ttl_ms: u64,
    now: Cell<u64>,
    degraded: Cell<bool>,
    visit: RefCell<Visit>,
    request: Cell<Option<Request>>,
    number: Cell<u64>,
    /// `Some(None)`: the node has not taken the request, or the request has no reply.
    answer: Cell<Option<Option<Reply>>>,
}

impl Visitor {
    pub fn new(mut random: Random) -> Self {
        let (id, padding) = (format!("v{}", random.between(0, 1 << 40)), *random.pick(&[0, 0, 600]));
        let (errand, ttl_ms) = (Errand::LogIn, 600_000);
        Self { id, visits: Vec::new(), padding, errand, ttl_ms, work_ms: None, running: None, next_at: 0, random }
    }

    pub fn session(&self, usage: Use) -> KeyUse {
        let name = [SESSION_PREFIX, self.id.as_bytes(), b"}"].concat();
        KeyUse { key: KeyBuf::new(Key { namespace: b"", name: &name }), slot: placement::slot(&name), usage }
    }

    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Begins a request on a host that serves, unless one is under way.
    pub fn begin(&mut self, now: u64, hosts: &[Host], config: &Config, injection: Injection) {
        if self.is_busy() || now < self.next_at {
            return;
        }
        let host = &hosts[self.random.below(hosts.len())];
        let (Some(machine), Some(process)) = (&host.machine, &host.process) else { return };
        // The calls of a new host wait for its node.
        let is_new = machine.segment.annex().join_until_ms.load(std::sync::atomic::Ordering::Relaxed) == 0;
        if process.is_leaving() || is_new {
            return;
        }
        let visit = Visit {
            errand: self.errand,
            is_degraded: false,
            place: host.place,
            origin: machine.segment.origin(),
            at: now,
            timeout_ms: Waits(config, &machine.store).timeout().as_millis() as u64,
            opened: None,
            wrote: None,
            done: None,
        };
        let thread = Rc::new(Thread {
            store: machine.store.clone(),
            outbox: (self.visits.len() % 4 != 2).then(|| machine.outbox.clone()),
            config: config.clone(),
            injection,
            ttl_ms: self.ttl_ms,
            now: Cell::new(now),
            degraded: Cell::default(),
            visit: RefCell::new(visit),
            request: Cell::default(),
            number: Cell::default(),
            answer: Cell::default(),
        });
        let request = self.visits.len() as u64;
        let work_ms = self.work_ms.unwrap_or_else(|| *self.random.pick(&[0, 0, 0, 10, 10, 40, 250]));
        let closes = injection != Injection::KeepLock || request != 3;
        let steps = Box::pin(thread.clone().run(self.id.clone(), request, self.padding, work_ms, closes));
        self.running = Some(Running { thread, steps, asked: None });
    }

    /// Lets its request run, unless the host is stopped until later.
    pub fn step(&mut self, now: u64, hosts: &mut [Host], stopped_until: &[u64], workload: &mut Workload) {
        let Some(running) = &mut self.running else { return };
        let Visit { place, origin, .. } = *running.thread.visit.borrow();
        if let Some(machine) = hosts[place].machine.as_ref().filter(|machine| machine.segment.origin() == origin) {
            machine.set_time(now);
            if now < stopped_until[place] || running.poll(now, &mut hosts[place], workload).is_pending() {
                return;
            }
        }
        self.visits.push(running.thread.visit.borrow().clone());
        (self.running, self.next_at) = (None, now + self.random.between(1, 120) * workload.slowdown);
    }
}

impl Running {
    fn poll(&mut self, now: u64, host: &mut Host, workload: &mut Workload) -> Poll<()> {
        let thread = &self.thread;
        thread.now.set(now);
        if let Some((life, number)) = self.asked {
            let node = host.process.as_ref().filter(|process| process.life == life);
            thread.answer.set(node.map_or(Some(None), |node| node.take_answer(number)));
        }
        let poll = self.steps.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if let Some(request) = thread.request.take() {
            workload.numbers += 1;
            thread.number.set(workload.numbers);
            self.asked = Some((host.process.as_ref().map_or(0, |process| process.life), workload.numbers));
            match (&mut host.process, request) {
                (Some(process), Request::Call(call)) => process.inbox.push((workload.numbers, call, false)),
                (Some(process), Request::Reconcile(key)) => process.to_reconcile.push((workload.numbers, key)),
                _ => {}
            }
        }
        poll
    }
}

impl Thread {
    async fn run(self: Rc<Self>, id: String, request: u64, padding: usize, work_ms: u64, closes: bool) {
        let mut session = Session::new(b"", id.as_bytes()).expect("a good id");
        let (errand, ttl_ms) = (self.visit.borrow().errand, self.ttl_ms);
        let opening = Opening { ttl_ms, read_only: false, renews: true, is_new: request == 0, strict: true };
        let opened = session.open(&*self, opening).await;
        let is_logged_out = self.injection == Injection::LogOut && self.degraded.get();
        let read = opened.map(|()| parse(session.data()).filter(|_| !is_logged_out));
        self.visit.borrow_mut().opened = Some((self.now.get(), read));
        let mut has_failed = read.is_err();
        if let Some(read) = read.ok().filter(|read| read.is_some() || errand == Errand::LogIn) {
            self.sleep(work_ms).await;
            has_failed = match errand {
                Errand::LogIn | Errand::Change => {
                    let data = Data { writes: read.map_or(0, |data| data.writes) + 1, request };
                    self.visit.borrow_mut().wrote = Some(data);
                    let written = session.write(&*self, &data.text(padding), ttl_ms, closes && request % 5 != 4).await;
                    self.visit.borrow_mut().wrote = written.ok().map(|_| data);
                    self.visit.borrow().wrote.is_none()
                }
                Errand::Renew => {
                    let data = session.data().to_vec();
                    session.renew(&*self, &data, ttl_ms).await.is_err()
                }
                Errand::LogOut => session.destroy(&*self).await.is_err(),
            };
        }
        self.visit.borrow_mut().is_degraded |= has_failed;
        if closes {
            session.close(&*self).await;
        }
        self.visit.borrow_mut().done = Some(self.now.get());
    }

    fn note_answer(&self, is_degraded: bool) {
        self.degraded.set(is_degraded);
        self.visit.borrow_mut().is_degraded |= is_degraded;
    }

    /// The node's answer; `None`: not in time.
    async fn ask(&self, request: Request) -> Option<Option<Reply>> {
        let deadline = self.now.get() + Waits(&self.config, &self.store).timeout().as_millis() as u64;
        self.request.set(Some(request));
        self.answer.set(None);
        poll_fn(|_| match self.answer.take() {
            None if self.now.get() < deadline => Poll::Pending,
            answer => Poll::Ready(answer),
        })
        .await
    }

    async fn ask_node(&self, call: &Call) -> Reply {
        let reply = match self.ask(Request::Call(call.clone())).await {
            Some(reply) => reply.unwrap_or_else(|| apply_degraded(&self.store, call)),
            None => {
                caller::abandon(&self.store, &self.config, ticket(self.number.get()), call);
                estimate(&self.store, call)
            }
        };
        self.note_answer(reply.degraded);
        reply
    }

    async fn change(&self, key: Key<'_>, op: Op) -> Result<bool, Refusal> {
        let call = Call::new(KeyBuf::new(key), op);
        let outcome = match caller::route(self.store.segment().table(), placement::slot(key.name), self.now_ms()) {
            caller::Route::Here(role, holds_lease) if !(holds_lease && call.op.is_conditional()) => {
                self.note_answer(!holds_lease);
                self.store.execute(call.key.as_key(), &call.op, role_of_write(role, holds_lease))
            }
            _ => match self.ask_directly(DirectCalls::new(vec![call.clone()])).await {
                Some(mut replies) => replies.remove(0).outcome,
                None => self.ask_node(&call).await.outcome,
            },
        };
        if let Outcome::Refused(refusal) = outcome { Err(refusal) } else { Ok(outcome == Outcome::Done(true)) }
    }

    fn can_ask(&self) -> bool {
        let table = self.store.segment().table();
        table.state() != NodeState::Alone && !table.node_is_silent(self.now_ms())
    }
}

impl SessionHost for Thread {
    /// Numbers the tokens: the node sorts locks by their values, and a seed must repeat its run.
    fn lock_token(&self) -> String {
        let mut holder = Holder::new(self.store.segment().origin()).expect("the kernel names this process");
        holder.request = NEXT_TOKEN.replace(NEXT_TOKEN.get() + 1);
        holder.to_string()
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn config(&self) -> &Config {
        &self.config
    }

    fn degraded(&self) -> bool {
        self.degraded.get()
    }

    async fn get(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        let state = self.get_state(key).await?;
        Ok(state.and_then(|state| if let Body::Bytes(bytes) = state.body { Some(bytes) } else { None }))
    }

    async fn get_fresh(&self, key: Key<'_>) -> Result<Option<Bytes>, Refusal> {
        let route = caller::route(self.store.segment().table(), placement::slot(key.name), self.now_ms());
        if !caller::needs_node(&self.store, key, route) {
            return self.get(key).await;
        }
        let reply = self.ask_node(&Call::new(KeyBuf::new(key), Op::Get { bytes: true })).await;
        Ok(reply.state.as_ref().and_then(kv_store::store::text_of))
    }

    async fn ask_directly(&self, calls: DirectCalls) -> Option<Vec<Reply>> {
        let replies = direct::ask(
            self.store.clone(),
            self.outbox.clone()?,
            calls,
            Waits(&self.config, &self.store).timeout().as_millis() as u64,
        )
        .await
        .ok()?;
        self.note_answer(replies.last()?.degraded);
        Some(replies)
    }

    async fn get_state(&self, key: Key<'_>) -> Result<Option<State>, Refusal> {
        let is_placeholder = self.store.lacks_bytes(key)?;
        Ok(match caller::route_read(self.store.segment().table(), placement::slot(key.name), self.now_ms()) {
            ReadRoute::Here { holds_lease } if !(is_placeholder && self.can_ask()) => {
                self.note_answer(!holds_lease || is_placeholder);
                self.store.state(key)?
            }
            _ => {
                let reply = self.ask_node(&Call::new(KeyBuf::new(key), Op::Get { bytes: true })).await;
                if reply.state.is_none() && reply.degraded { self.store.state(key)? } else { reply.state }
            }
        })
    }

    async fn apply(&self, key: Key<'_>, op: Op) -> Result<bool, Refusal> {
        self.change(key, op).await
    }

    async fn reconcile(&self, key: &KeyBuf) {
        if self.can_ask() {
            self.ask(Request::Reconcile(key.clone())).await;
        }
    }

    async fn sleep(&self, ms: u64) {
        let until = self.now.get() + ms;
        poll_fn(|_| if self.now.get() < until { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

fn parse(text: &[u8]) -> Option<Data> {
    let mut numbers = std::str::from_utf8(text).ok()?.split(' ').map(|number| number.parse().ok());
    Some(Data { writes: numbers.next()??, request: numbers.next()?? })
}
