//! PHP threads: one call after the other, decided as `bridge::host` decides.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use kv_net::wire::message::{Call, DirectCalls, Reply};
use kv_node::caller::{
    Route, abandon, amount, answer_of_node, apply_degraded, direct_owner, estimate, follow_buffered, has_moved,
    is_unwitnessed, needs_node, new_call, role_of_write, route_call, still_holds_lease,
};
use kv_node::direct::Detour;
use kv_node::wait::Waits;
use kv_store::config::Config;
use kv_store::error::Refusal;
use kv_store::metrics::{Lost, OpKind, Path};
use kv_store::placement::slot;
use kv_store::record::{KeyBuf, Term};
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;
use kv_store::store::{Op, Outcome, Store, StoreOptions, WriteRole, counter_value, text_of};
use parking_lot::Mutex;

use super::direct;
use super::history::{Counted, How, KeyUse, OwnerLog, Record, Ret, Use};
use super::host::{Host, Machine, Process, ticket};
use super::injection::Injection;
use super::network::HostIndex;
use super::random::Random;

/// Words that are appended to one key: it stays a small value.
const WORDS_MAX: usize = 70;

/// Whether the call goes to its owner as an increment does.
fn adds_up(call: &Call) -> bool {
    matches!(call.op, Op::Incr { .. }) || matches!(call.op, Op::Limit { rule, .. } if rule.policy.adds_up())
}

enum Doing {
    Nothing,
    /// It knows where its call runs, and was stopped before it ran.
    Stopped {
        record: usize,
        role: WriteRole,
        holds_lease: bool,
        until: u64,
    },
    /// It asks the owner itself.
    Asking {
        record: usize,
        steps: Pin<Box<dyn Future<Output = Result<Vec<Reply>, Detour>>>>,
    },
    /// It waits for the node.
    Waiting {
        record: usize,
        number: u64,
        deadline: u64,
    },
}

/// One thread of one host.
pub struct Thread {
    pub place: HostIndex,
    /// Its next write goes straight to the owner, if it can.
    pub is_direct: bool,
    /// Its next increment goes into the buffer, if it can.
    pub is_async: bool,
    doing: Doing,
    next_at: u64,
    pace_ms: u64,
    random: Random,
}

/// What all threads share.
pub struct Workload {
    pub keys: Vec<KeyUse>,
    pub records: Vec<Record>,
    pub log: Arc<Mutex<OwnerLog>>,
    pub injection: Injection,
    /// A machine has been killed.
    pub has_death: bool,
    /// The origins of the segments that have dropped their copies, and have not been ready since.
    pub rejoining: BTreeSet<u64>,
    /// Retired keys, and when each was deleted for good.
    pub retired: Vec<Option<u64>>,
    /// From when on keys are used.
    pub from: Vec<u64>,
    /// From when on the retired keys are deleted.
    pub retire_at: u64,
    pub numbers: u64,
    /// Of a thousand calls, how many find their thread stopped between looking and counting.
    pub stopped_permille: u64,
    /// Half of the increments of sums are those of `ephpm_kv_incr_async()`.
    pub buffers: bool,
    /// The time between two calls is so many times longer than usual.
    pub slowdown: u64,
    /// Calls end here.
    pub until: u64,
}

impl Thread {
    pub fn new(place: HostIndex, pace_ms: u64, mut random: Random) -> Self {
        let next_at = random.between(0, 2 * pace_ms);
        Self { place, is_direct: false, is_async: false, doing: Doing::Nothing, next_at, pace_ms, random }
    }

    /// Whether a call of it is under way.
    pub fn is_busy(&self) -> bool {
        !matches!(self.doing, Doing::Nothing)
    }

    /// One step.
    pub fn step(&mut self, now: u64, host: &mut Host, workload: &mut Workload) {
        let Some(machine) = &host.machine else { return };
        machine.set_time(now);
        workload.follow_drop(machine);
        match self.doing {
            Doing::Nothing => {
                let leaves = host.process.as_ref().is_some_and(Process::is_leaving);
                if now >= self.next_at && now < workload.until && !leaves {
                    self.next_at = now + self.random.between(1, 2 * self.pace_ms) * workload.slowdown;
                    self.begin(now, host, workload);
                }
            }
            Doing::Stopped { record, role, holds_lease, until } if now >= until => {
                self.doing = Doing::Nothing;
                self.here(now, record, role, holds_lease, true, host, workload);
            }
            Doing::Waiting { record, number, deadline } => {
                match host.process.as_ref().and_then(|process| process.take_answer(number)) {
                    Some(Some(reply)) => {
                        let reply = answer_of_node(&machine.store, &workload.call(record), reply);
                        self.answered(now, record, How::Asked, &reply, machine, workload)
                    }
                    Some(None) => self.not_taken(now, record, machine, workload),
                    None if now >= deadline => {
                        abandon(&machine.store, &Config::default(), ticket(number), &workload.call(record));
                        let reply = estimate(&machine.store, &workload.call(record));
                        self.answered(now, record, How::Undecided, &reply, machine, workload);
                    }
                    None => {}
                }
            }
            Doing::Asking { .. } => self.go_on_asking(now, host, workload),
            Doing::Stopped { .. } => {}
        }
    }

    /// The node that it may be waiting for is killed. A reply that the node has written still arrives.
    pub fn node_died(&mut self, now: u64, process: &Process, machine: &Machine, workload: &mut Workload) {
        let Doing::Waiting { record, number, .. } = self.doing else { return };
        if process.inbox.iter().any(|(unread, ..)| *unread == number) {
            return self.not_taken(now, record, machine, workload);
        }
        let call = workload.call(record);
        if let Some(reply) = process.take_answer(number).flatten() {
            let reply = answer_of_node(&machine.store, &call, reply);
            return self.answered(now, record, How::Asked, &reply, machine, workload);
        }
        machine.segment.metrics().lose(Lost::Unresolved, amount(&call));
        let reply = estimate(&machine.store, &call);
        self.answered(now, record, How::Lost, &reply, machine, workload);
    }

    /// Its machine is gone.
    pub fn die(&mut self) {
        self.doing = Doing::Nothing;
    }

    fn begin(&mut self, now: u64, host: &mut Host, workload: &mut Workload) {
        if let Some((key, op)) = workload.choose(now, &mut self.random) {
            self.is_direct = !workload.records.len().is_multiple_of(4);
            self.call(now, key, op, host, workload);
        }
    }

    /// Begins a call now.
    pub fn call(&mut self, now: u64, key: usize, op: Op, host: &mut Host, workload: &mut Workload) {
        let Some(machine) = &host.machine else { return };
        let (how, ret, incarnation) = (How::Open, Ret::Nothing, None);
        let origin = machine.segment.origin();
        let Call { op, stamp, made_at, .. } = new_call(&machine.store, workload.keys[key].key.clone(), op);
        workload.follow_drop(machine);
        let record = Record {
            stamps: [stamp, made_at],
            place: self.place,
            origin,
            key,
            op,
            at: now,
            done: now,
            how,
            ret,
            degraded: true,
            is_unwitnessed: false,
            is_concurrent: false,
            lacks_copies: workload.rejoining.contains(&origin),
            incarnation,
            text: None,
        };
        workload.records.push(record);
        let record = workload.records.len() - 1;
        let call = workload.call(record);
        match route_call(machine.segment.table(), &call, machine.now_ms()) {
            route if matches!(call.op, Op::Get { .. }) && needs_node(&machine.store, call.key.as_key(), route) => {
                self.ask_directly(now, record, host, workload)
            }
            _ if call.op == (Op::Get { bytes: true }) && machine.store.lacks_bytes(call.key.as_key()) == Ok(true) => {
                self.ask_directly(now, record, host, workload)
            }
            Route::Here(_, true) if workload.records[record].op.is_conditional() => {
                self.ask_directly(now, record, host, workload)
            }
            Route::Here(role, holds_lease) => {
                if self.random.next() % 1_000 < workload.stopped_permille {
                    let until = now + self.random.between(1, 400);
                    self.doing = Doing::Stopped { record, role, holds_lease, until };
                } else {
                    self.here(now, record, role, holds_lease, false, host, workload);
                }
            }
            Route::Node if self.buffer(record, machine, workload) => {
                let reply = Reply { outcome: Outcome::Values(vec![Ok(0)]), state: None, degraded: true };
                self.finish(now, record, How::Buffered, &reply, workload);
            }
            Route::Node => self.ask_directly(now, record, host, workload),
        }
    }

    fn ask_directly(&mut self, now: u64, record: usize, host: &mut Host, workload: &mut Workload) {
        let call = workload.call(record);
        let Some(machine) = host.machine.as_ref().filter(|_| self.is_direct && !adds_up(&call)) else {
            return self.ask(now, record, host, workload);
        };
        let timeout_ms = match &host.process {
            Some(process) => Waits(&process.node.config, &machine.store).timeout_of(&call).as_millis() as u64,
            None => Waits(&Config::default(), &machine.store).timeout_of(&call).as_millis() as u64,
        };
        let steps =
            direct::ask(machine.store.clone(), machine.outbox.clone(), DirectCalls::new(vec![call]), timeout_ms);
        self.doing = Doing::Asking { record, steps: Box::pin(steps) };
        self.go_on_asking(now, host, workload);
    }

    fn go_on_asking(&mut self, now: u64, host: &mut Host, workload: &mut Workload) {
        let (Doing::Asking { record, steps }, Some(machine)) = (&mut self.doing, &host.machine) else { return };
        match (*record, steps.as_mut().poll(&mut Context::from_waker(Waker::noop()))) {
            (record, Poll::Ready(Ok(replies))) => {
                self.answered(now, record, How::Asked, &replies[0], machine, workload)
            }
            (record, Poll::Ready(Err(_))) => self.ask(now, record, host, workload),
            (_, Poll::Pending) => {}
        }
    }

    /// Whether the call has gone into the increment buffer.
    fn buffer(&mut self, record: usize, machine: &Machine, workload: &Workload) -> bool {
        let Record { key, op: Op::Incr { deltas, ttl_ms, .. }, .. } = &workload.records[record] else { return false };
        let KeyUse { key, usage, .. } = &workload.keys[*key];
        let is_async = workload.buffers && matches!(usage, Use::Count | Use::Long) && self.random.chance(50);
        (is_async || self.is_async) && machine.store.buffer(key.as_key(), deltas[0], *ttl_ms)
    }

    fn ask(&mut self, now: u64, record: usize, host: &mut Host, workload: &mut Workload) {
        workload.numbers += 1;
        let (number, call) = (workload.numbers, workload.call(record));
        if let Some(machine) = host.machine.as_ref().filter(|it| workload.drops_unanswered(&call, it)) {
            machine.segment.metrics().lose(Lost::Unresolved, amount(&call));
            return self.answered(now, record, How::Asked, &estimate(&machine.store, &call), machine, workload);
        }
        match &mut host.process {
            Some(process) => {
                let direct = adds_up(&call) && self.random.chance(50);
                let deadline =
                    now + Waits(&process.node.config, &process.node.store).timeout_of(&call).as_millis() as u64;
                process.inbox.push((number, call, direct));
                self.doing = Doing::Waiting { record, number, deadline };
            }
            None => {
                if let Some(machine) = &host.machine {
                    self.not_taken(now, record, machine, workload);
                }
            }
        }
    }

    fn not_taken(&mut self, now: u64, record: usize, machine: &Machine, workload: &mut Workload) {
        let reply = apply_degraded(&machine.store, &workload.call(record));
        self.answered(now, record, How::NotTaken, &reply, machine, workload);
    }

    #[allow(clippy::too_many_arguments)]
    fn here(
        &mut self,
        now: u64,
        record: usize,
        role: WriteRole,
        holds_lease: bool,
        late: bool,
        host: &mut Host,
        workload: &mut Workload,
    ) {
        let Some(machine) = &host.machine else { return };
        let call = workload.call(record);
        let slot = workload.keys[workload.records[record].key].slot;
        let table = machine.segment.table();
        let moved = has_moved(table, slot, role);
        if workload.injection == Injection::SlipPastFreeze && late && moved && matches!(call.op, Op::Incr { .. }) {
            workload.log.lock().injected += 1;
            // As if nothing had to be noticed: no mark is left.
            let options = StoreOptions { clustered: false, ..machine.store.options() };
            let unseen = Store::open(machine.segment.clone(), machine.store.clock().clone(), options);
            return self.apply(now, record, role, holds_lease, &unseen, machine, &call, workload);
        }
        let store = machine.store.clone();
        if call.op.is_conditional() && !holds_lease {
            return self.refuse(now, record, workload);
        }
        let is_write = !matches!(call.op, Op::Incr { .. } | Op::Get { .. }) && !call.op.is_conditional();
        let role = if is_write { role_of_write(role, holds_lease) } else { role };
        self.apply(now, record, role, holds_lease, &store, machine, &call, workload);
        let (table, now_ms) = (machine.segment.table(), machine.now_ms());

        if is_write && has_moved(table, slot, role) && !matches!(workload.records[record].ret, Ret::Refused(_)) {
            self.ask(now, record, host, workload);
        } else if !still_holds_lease(table, slot, role, now_ms) && !call.op.is_conditional() {
            workload.records[record].degraded = true;
        }
    }

    /// Refuses the call, because this host does not own the key under a lease.
    fn refuse(&mut self, now: u64, record: usize, workload: &mut Workload) {
        let outcome = Outcome::Refused(Refusal::NoOwner);
        self.finish(now, record, How::Inline, &Reply { outcome, state: None, degraded: true }, workload);
    }

    #[allow(clippy::too_many_arguments)]
    fn apply(
        &mut self,
        now: u64,
        record: usize,
        role: WriteRole,
        holds_lease: bool,
        store: &Store,
        machine: &Machine,
        call: &Call,
        workload: &mut Workload,
    ) {
        follow_buffered(store, call.key.as_key(), call.op.kind());
        let outcome = store.execute(call.key.as_key(), &call.op, role);
        let state = store.state(call.key.as_key()).ok().flatten();
        let reply = Reply { outcome, state, degraded: !holds_lease };
        if let WriteRole::Owner { term } = role {
            workload.note(now, record, term, &reply, machine);
        }
        let path = if holds_lease { Path::Local } else { Path::Degraded };
        machine.segment.metrics().count(0, call.op.kind(), path, 1);
        workload.note_flag(record, &reply, machine);
        self.finish(now, record, How::Inline, &reply, workload);
    }

    fn answered(
        &mut self,
        now: u64,
        record: usize,
        how: How,
        reply: &Reply,
        machine: &Machine,
        workload: &mut Workload,
    ) {
        let kind: OpKind = workload.records[record].op.kind();
        machine.segment.metrics().count(0, kind, if reply.degraded { Path::Degraded } else { Path::Remote }, 1);
        workload.note_flag(record, reply, machine);
        self.finish(now, record, how, reply, workload);
    }

    fn finish(&mut self, now: u64, record: usize, how: How, reply: &Reply, workload: &mut Workload) {
        self.doing = Doing::Nothing;
        let record = &mut workload.records[record];
        (record.done, record.how, record.degraded) = (now, how, reply.degraded);
        record.incarnation = reply.state.as_ref().map(|state| state.incarnation);
        let state = reply.state.as_ref().filter(|_| matches!(record.op, Op::Get { .. }));
        record.text = state.and_then(text_of);
        let read = state.and_then(counter_value);
        record.ret = match &reply.outcome {
            Outcome::Done(true) if read.is_some() => read.map_or(Ret::Nothing, Ret::Value),
            Outcome::Values(values) => match values.first() {
                Some(Ok(value)) => Ret::Value(*value),
                Some(Err(refusal)) => Ret::Refused(*refusal),
                None => Ret::Nothing,
            },
            Outcome::Done(done) => Ret::Done(*done),
            Outcome::Decided(decision) => Ret::Done(decision.allowed),
            Outcome::DecidedAll(decisions) => Ret::Done(decisions.iter().all(|decision| decision.allowed)),
            Outcome::Refused(refusal) => Ret::Refused(*refusal),
        };
        record.ret = match (workload.injection, &record.op, record.ret) {
            (Injection::AnswerOne, Op::Incr { .. }, Ret::Value(_)) if record.degraded => Ret::Value(1),
            (Injection::ReadStale, Op::Get { .. }, Ret::Value(value)) => Ret::Value(value - 1),
            (_, _, ret) => ret,
        };
    }
}

impl Workload {
    /// A drop ends with the pull from the ready members. The keys of a leaving one come later.
    fn follow_drop(&mut self, machine: &Machine) {
        let segment = &machine.segment;
        if segment.annex().position.wake() == WakeState::Dropped {
            self.rejoining.insert(segment.origin());
        } else if segment.table().state() == NodeState::Ready {
            self.rejoining.remove(&segment.origin());
        }
    }

    /// The call of a record.
    pub fn call(&self, record: usize) -> Call {
        let record = &self.records[record];
        Call {
            key: self.keys[record.key].key.clone(),
            op: record.op.clone(),
            stamp: record.stamps[0],
            made_at: record.stamps[1],
        }
    }

    /// See [`Injection::DropAndReport`].
    fn drops_unanswered(&self, call: &Call, machine: &Machine) -> bool {
        let is_silent = || direct_owner(machine.segment.table(), slot(call.key.as_key().name)).is_none();
        self.injection == Injection::DropAndReport
            && matches!(call.op, Op::Incr { .. })
            && self.has_death
            && is_silent()
    }

    fn note_flag(&mut self, record: usize, reply: &Reply, machine: &Machine) {
        let record = &mut self.records[record];
        record.is_unwitnessed =
            is_unwitnessed(&machine.store, self.keys[record.key].key.as_key(), &record.op, &reply.outcome);
    }

    fn is_token_due(&self, key: usize, now: u64) -> bool {
        matches!(self.keys[key].usage, Use::Token { until, is_deleted: true } if now >= until)
            && self.retired[key].is_none()
    }

    /// A set of bytes that no other call sets.
    fn unique_set(&self, len: usize, ttl_ms: Option<u64>) -> Op {
        let text = format!("{}-{}", self.records.len(), "v".repeat(len));
        Op::Set { value: Bytes::from(text), ttl_ms, kind: None, over: None }
    }

    /// What a thread does next.
    fn choose(&mut self, now: u64, random: &mut Random) -> Option<(usize, Op)> {
        if let Some(key) = (0..self.keys.len()).find(|key| self.is_token_due(*key, now)) {
            self.retired[key] = Some(now);
            return Some((key, Op::Del));
        }
        let key = random.below(self.keys.len());
        let incr = |random: &mut Random, ttl_ms| {
            let delta = if random.chance(80) { 1 } else { random.between(2, 9) as i64 };
            Op::Incr { deltas: vec![delta], ttl_ms, kind: None }
        };
        let ttl = |random: &mut Random| *random.pick(&[None, None, Some(300), Some(900), Some(2_500), Some(60_000)]);
        if now < self.from[key] {
            return None;
        }
        let op = match self.keys[key].usage {
            Use::Count if random.chance(10) => Op::Get { bytes: true },
            Use::Count => incr(random, None),
            Use::Long => incr(random, Some(600_000)),
            Use::Timed(ttl_ms) => incr(random, Some(ttl_ms)),
            Use::Mixed => match random.below(10) {
                0 => Op::Del,
                1 => Op::Set {
                    value: Bytes::from(random.between(0, 1_000).to_string()),
                    ttl_ms: ttl(random),
                    kind: None,
                    over: None,
                },
                2 => Op::Expire { ttl_ms: ttl(random) },
                _ => {
                    let ttl_ms = ttl(random);
                    incr(random, ttl_ms)
                }
            },
            Use::Value => match random.below(10) {
                0 => Op::Del,
                1 => Op::Expire { ttl_ms: ttl(random) },
                _ => self.unique_set(*random.pick(&[1, 20, 300]), ttl(random)),
            },
            Use::Token { until, .. } if now >= until => return None,
            Use::Token { .. } => self.unique_set(*random.pick(&[1, 40]), None),
            Use::Once => {
                let value = Bytes::from(format!("{}-once", self.records.len()));
                // Without a TTL it would be a cached value, which a full memory may evict.
                Op::SetNx { value, ttl_ms: None, kind: Some(kv_store::kind::Kind::Lock) }
            }
            Use::Text if self.records.iter().filter(|record| record.key == key).count() >= WORDS_MAX => return None,
            Use::Text => Op::Append { value: Bytes::from(format!("{},", self.records.len())), kind: None },
            Use::Retired if self.retired[key].is_some() => return None,
            Use::Retired if now >= self.retire_at => {
                let busy = |record: &Record| record.key == key && record.how == How::Open;
                if self.records.iter().any(busy) {
                    return None;
                }
                self.retired[key] = Some(now);
                Op::Del
            }
            Use::Retired => incr(random, None),
        };
        Some((key, op))
    }

    /// Notes what an owner did in a thread of its host.
    fn note(&mut self, at: u64, record: usize, term: Term, reply: &Reply, machine: &Machine) {
        let record = &self.records[record];
        let (place, origin, key) = (record.place, machine.segment.origin(), record.key as u32);
        let mut log = self.log.lock();
        if let (Op::Incr { deltas, .. }, Outcome::Values(values)) = (&record.op, &reply.outcome) {
            let incarnation = reply.state.as_ref().map(|state| state.incarnation).unwrap_or_default();
            for (delta, value) in deltas.iter().zip(values) {
                let Ok(value) = *value else { continue };
                log.counted.push(Counted { at, place, origin, key, term, incarnation, delta: *delta, value });
            }
        }
    }
}

/// A key of the run.
pub fn key_of(number: usize, usage: Use) -> KeyUse {
    let name = format!("key{number}");
    let key = KeyBuf::new(kv_store::record::Key { namespace: b"", name: name.as_bytes() });
    KeyUse { slot: slot(name.as_bytes()), key, usage }
}

/// Sum of the increments whose result is still unknown.
pub fn unresolved(machine: &Machine) -> u64 {
    let buffered: u64 =
        machine.store.recover_buffered().iter().map(|(buffered, _)| buffered.amount.unsigned_abs()).sum();
    buffered + machine.segment.table().unresolved.load(Ordering::Relaxed)
}
