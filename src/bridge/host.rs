//! One per process: the operations PHP has, and where each of them runs.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::family::Family;
use super::find::{Attempt, Source, attach_to_node, find};
use super::sapi::Sapi;
use super::socket::HostSocket;
use super::starter::Starter;
use super::tally;
use crate::caller::{
    Look, Place, abandon, amount, as_owner, count_here, estimate, has_moved, place, place_read, standing_of_write,
    still_speaks,
};
use crate::clock::Clock;
use crate::config::secret::Keyring;
use crate::config::{Config, LogTarget, Runtime};
use crate::error::NoReply::{NotApplied, Unknown};
use crate::error::{Cause, Refusal, SetupError};
use crate::metrics::{Lost, OpKind, Path};
use crate::node::{Job, LogSink};
use crate::placement;
use crate::record::{Body, Key, KeyBuf, State, Window};
use crate::segment::Segment;
use crate::segment::damage::guard;
use crate::segment::holder::Holder;
use crate::segment::table::NodeState;
use crate::store::{Counted, Op, Outcome, Standing, Store, StoreOptions, Ttl, Value, counter_value};
use crate::wire::message::{Call, Reply, Request, Response};

/// How long a flush of all owners may take, in deadlines of one operation.
const FLUSH_PATIENCE: u32 = 20;

/// Time between two looks at whether the node has joined.
const JOIN_POLL: Duration = Duration::from_millis(2);

thread_local! {
    static WINDOW: Cell<Window> = const { Cell::new(Window { stamp: 0, origin: 0 }) };
}

/// The extension in this process.
pub struct Host {
    inner: Result<Inner, String>,
}

struct Inner {
    open: Open,
    family: &'static Family,
}

/// A segment, and everything on this side of it.
pub(super) struct Open {
    pub(super) config: Config,
    pub(super) segment: Arc<Segment>,
    pub(super) store: Store,
    /// Absent without a cluster.
    pub(super) starter: Option<Starter>,
    pub(super) socket: HostSocket,
    /// A cluster is configured, whether or not it may start.
    pub(super) clustered: bool,
    sapi: Sapi,
    log: Option<LogSink>,
    /// The segment has (or has had) a node, or needs none: it stays this process's, and calls wait for no join.
    settled: AtomicBool,
    /// The host's segment, when it turned out later that there is one.
    successor: OnceLock<Box<Open>>,
}

impl Host {
    /// Finds or makes the host segment; starts no thread or process and opens no port. `keyring` has the keys of the
    /// cluster's secrets. `warn` is told what an operator should know although it is no reason to fail.
    pub fn open(
        mut config: Config,
        keyring: &Keyring,
        sapi: Sapi,
        warn: &mut dyn FnMut(&str),
    ) -> Result<Self, SetupError> {
        let (segment, source) = find(&config, &sapi, warn)?;
        settle_secret(&mut config, keyring, &segment, source, !sapi.is_cli(), warn);
        if let Some(refusal) = &config.refusal {
            warn(&format!("no cluster is started, this host counts alone: {refusal}"));
        }
        let log = match (&config.refusal, config.bind) {
            (None, Some(_)) => Some(open_log(&config, &sapi, warn)?),
            _ => None,
        };
        let forks = sapi.runtime(config.runtime) == Runtime::Process;
        let leave_timeout = Duration::from_millis(config.leave_timeout_ms);
        let family = Family::found(segment.clone(), forks, sapi.executes_itself(), leave_timeout)
            .map_err(|error| SetupError::new("ephpm_kv process family", error))?;
        let open = Open::over(config, sapi, segment, log)?;
        if source == Source::Former && open.starter.is_none() {
            // The cluster is gone from the settings.
            open.segment.table().retire();
        }
        if source == Source::Fresh || open.starter.is_none() {
            open.describe();
        } else if let (Source::Former, Some(starter)) = (source, &open.starter) {
            starter.renew();
        }
        Ok(Self { inner: Ok(Inner { open, family }) })
    }

    /// A host that refuses everything and says why.
    pub fn disabled(reason: String) -> Self {
        Self { inner: Err(reason) }
    }

    /// The segment in use; `Err`: why there is none.
    pub(super) fn current(&self) -> Result<&Open, &str> {
        let mut open = &self.inner.as_ref().map_err(String::as_str)?.open;
        while let Some(successor) = open.successor.get() {
            open = successor;
        }
        Ok(open)
    }

    /// The segment for a call. The first calls of a host wait here until its node has joined.
    pub(super) fn open_host(&self) -> Result<&Open, Refusal> {
        let Ok(open) = self.current() else {
            tally::set_degraded(false);
            return Err(Refusal::Disabled);
        };
        if open.settled.load(Ordering::Relaxed) { Ok(open) } else { Ok(self.wait_for_join(open)) }
    }

    #[cold]
    fn wait_for_join<'a>(&'a self, mut open: &'a Open) -> &'a Open {
        loop {
            open = self.settle(self.current().unwrap_or(open));
            if open.store.clock().now_ms() >= open.segment.annex().join_until_ms.load(Ordering::Acquire) {
                open.settled.store(open.segment.table().has_had_node(), Ordering::Relaxed);
                return open;
            }
            std::thread::sleep(JOIN_POLL);
        }
    }

    /// As long as this process's segment has never had a node, the host's node may be another segment's (two servers
    /// that start at once, say): then that one is the host's, and this process moves there.
    pub(super) fn settle<'a>(&'a self, open: &'a Open) -> &'a Open {
        let Some(starter) = open.starter.as_ref().filter(|_| !open.segment.table().has_had_node()) else {
            return open;
        };
        let now = open.store.clock().now_ms();
        starter.begin_join_wait(now);
        if !starter.is_missing(now) {
            return open;
        }
        match attach_to_node(&open.config) {
            Attempt::Attached(segment) => {
                if let Ok(found) = Open::over(open.config.clone(), open.sapi.clone(), segment, open.log.clone()) {
                    found.enter();
                    if open.successor.set(Box::new(found)).is_ok() {
                        self.bring_along(&open.store);
                    }
                    return open.successor.get().map_or(open, |found| found);
                }
            }
            Attempt::Refused(why) => {
                starter.be_guest(&why);
                starter.start(now);
            }
            Attempt::Nobody => starter.start(now),
        }
        open
    }

    /// Counts here what was counted in a segment that nobody but this family has ever seen.
    fn bring_along(&self, from: &Store) {
        let mut cursor = Some(0);
        while let Some(at) = cursor {
            let (copies, next) = from.scan(at, 256 * 1024, &|_| true);
            for copy in copies.into_iter().filter(|copy| matches!(copy.state.body, Body::Counter(_))) {
                let key = copy.key.as_key();
                let counted = from.read(key, |value| match value {
                    Value::Int(amount) => amount,
                    Value::Bytes(_) | Value::Elsewhere(_) => 0,
                });
                let amount = counted.ok().flatten().unwrap_or(0);
                // Others may still count there: what is taken out is exactly what is counted here.
                let taken = amount != 0
                    && amount.checked_neg().is_some_and(|by| from.incr(key, by, None, Standing::Degraded).is_ok());
                if taken && self.incr(key, amount, copy.state.ttl_ms).is_err() {
                    let _ = from.incr(key, amount, None, Standing::Degraded);
                }
            }
            cursor = next;
        }
    }

    /// At the start of a request (`real`: not the one in which opcache preloads): under a server the node starts here,
    /// under the CLI with the first operation.
    pub fn request_start(&self, real: bool) {
        let (Ok(inner), Ok(open)) = (&self.inner, self.current()) else { return };
        if real && inner.family.enter() {
            open.enter();
        }
        if !open.sapi.is_cli() {
            let open = self.settle(open);
            // Also while the lease holds: it outlives a node that is killed by a second.
            open.ensure_node(open.store.clock().now_ms());
        }
        open.sweep();
    }

    /// At the end of a request.
    pub fn request_end(&self) {
        if let Ok(open) = self.current() {
            tally::tell(open.segment.metrics());
            open.sweep();
        }
    }

    /// At the end of the process (or before the module starts anew in it): the node leaves in order.
    pub fn shutdown(&self) {
        if let Ok(Open { starter: Some(starter), .. }) = self.current() {
            starter.stop();
        }
    }

    /// Runs a write where its key's route leads. Increments, limits and reads have methods of their own.
    pub fn call(&self, key: Key<'_>, op: Op) -> Outcome {
        let outcome = self.open_host().and_then(|open| {
            if op.is_conditional() {
                return Ok(open.conditional(key, op));
            }
            let inline = |store: &Store, standing| match store.execute(key, &op, standing) {
                Outcome::Refused(refusal) => Err(refusal),
                outcome => Ok(outcome),
            };
            open.write(key, op.kind(), inline, || op.clone(), |reply, _| Ok(reply.outcome))
        });
        outcome.unwrap_or_else(Outcome::Refused)
    }

    /// Adds `by`; a counter that is created gets `ttl_ms`. The new value.
    #[inline]
    pub fn incr(&self, key: Key<'_>, by: i64, ttl_ms: Option<u64>) -> Result<i64, Refusal> {
        let open = self.open_host()?;
        let counted = |counted: Result<Counted, Refusal>| {
            let Counted { value, window, created, .. } = counted?;
            if created {
                open.sweep();
            }
            remember(window);
            Ok(value)
        };
        if open.clustered {
            // The way of most increments: one look for the slot and one at the clock.
            let (table, slot) = (open.segment.table(), placement::slot(key.name));
            if let Some(standing) = as_owner(table, slot) {
                let done = open.store.incr(key, by, ttl_ms, standing);
                let now = open.store.clock().now_ms();
                let speaks = still_speaks(table, slot, standing, now);
                open.record(OpKind::Incr, speaks);
                if !speaks {
                    open.ensure_node(now);
                }
                return counted(done);
            }
        }
        match open.place(key) {
            Place::Here(standing, speaks) => {
                let done = open.store.incr(key, by, ttl_ms, standing);
                open.record(OpKind::Incr, speaks && open.still_speaks(key, standing));
                counted(done)
            }
            Place::Node => {
                let reply = open.ask(key, Op::Incr { deltas: vec![by], ttl_ms });
                remember(reply.state.as_ref().map(|state| state.window).unwrap_or_default());
                reply.outcome.into_int()
            }
        }
    }

    /// Replaces the value.
    pub fn set(&self, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<(), Refusal> {
        let open = self.open_host()?;
        if value.len() > open.config.value_max as usize {
            return Err(Refusal::ValueTooLarge);
        }
        let inline = |store: &Store, standing| store.set(key, value, ttl_ms, standing);
        let op = || Op::Set { value: Bytes::copy_from_slice(value), ttl_ms };
        open.write(key, OpKind::Set, inline, op, |reply, _| reply.outcome.into_bool().map(|_| ()))
    }

    /// Sets the value unless the key is there; whether it did. Without an owner: [`Refusal::NoOwner`], nothing changed.
    pub fn set_nx(&self, key: Key<'_>, value: &[u8], ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        Ok(self.call(key, Op::SetNx { value: Bytes::copy_from_slice(value), ttl_ms }).into_bool()?
            || Holder::parse(value).is_some() && self.take_over(key, value, ttl_ms)?)
    }

    /// Replaces the value (`None`: deletes it) if it is the expected one (`None`: absent); whether it was. Without an
    /// owner: [`Refusal::NoOwner`], nothing changed.
    pub fn cas(
        &self,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        let (expected, new) = (expected.map(Bytes::copy_from_slice), new.map(Bytes::copy_from_slice));
        self.call(key, Op::Cas { expected, new, ttl_ms }).into_bool()
    }

    /// Deletes the key; whether it was there.
    pub fn del(&self, key: Key<'_>) -> Result<bool, Refusal> {
        let inline = |store: &Store, standing| store.del(key, standing);
        let asked = |reply: Reply, was_there: Option<bool>| {
            reply.outcome.into_bool().map(|there| there || was_there == Some(true))
        };
        self.open_host()?.write(key, OpKind::Del, inline, || Op::Del, asked)
    }

    /// Sets the deadline (`None` removes it); whether the key is there.
    pub fn expire(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<bool, Refusal> {
        self.call(key, Op::Expire { ttl_ms }).into_bool()
    }

    /// Hands the value to `f`, outside of every lock; `None`: no such key.
    pub fn get<R>(&self, key: Key<'_>, f: impl FnOnce(Value<'_>) -> R) -> Result<Option<R>, Refusal> {
        let open = self.open_host()?;
        let mut f = Some(f);
        let mut whole = |value: Value<'_>| match value {
            Value::Elsewhere(_) => None,
            value => f.take().map(|f| f(value)),
        };
        if let Look::Here { speaks } = open.look(key) {
            match open.store.read(key, &mut whole)? {
                Some(None) if open.can_ask() => {}
                Some(None) => {
                    open.record(OpKind::Get, false);
                    return Ok(None);
                }
                found => {
                    open.record(OpKind::Get, speaks);
                    return Ok(found.flatten());
                }
            }
        }
        let reply = open.ask(key, Op::Get { bytes: true });
        match reply.state {
            Some(State { body: Body::Bytes(bytes), .. }) => Ok(whole(Value::Bytes(&bytes))),
            Some(state) => Ok(counter_value(&state).and_then(|value| whole(Value::Int(value)))),
            None if reply.degraded => Ok(open.store.read(key, whole)?.flatten()),
            None => Ok(None),
        }
    }

    /// Whether the key is there.
    pub fn exists(&self, key: Key<'_>) -> Result<bool, Refusal> {
        Ok(self.ttl(key)? != Ttl::NoKey)
    }

    /// The remaining time to live.
    pub fn ttl(&self, key: Key<'_>) -> Result<Ttl, Refusal> {
        let open = self.open_host()?;
        if let Look::Here { speaks } = open.look(key) {
            open.record(OpKind::Get, speaks);
            return open.store.ttl(key);
        }
        let reply = open.ask(key, Op::Get { bytes: false });
        match reply.state {
            Some(State { body: Body::Tombstone(_), .. }) => Ok(Ttl::NoKey),
            Some(state) => Ok(state.ttl_ms.map_or(Ttl::NoDeadline, |left| Ttl::Ms(left.max(1)))),
            None if reply.degraded => open.store.ttl(key),
            None => Ok(Ttl::NoKey),
        }
    }

    /// Ends every window of `namespace` on the whole cluster; `false`: an owner was out of reach and kept its keys.
    pub fn flush_all(&self, namespace: &[u8]) -> Result<bool, Refusal> {
        let open = self.open_host()?;
        if !open.clustered {
            open.record(OpKind::Del, true);
            let flushed = guard(|| open.store.flush(namespace, &|_| true, Standing::Owner { term: 0 }));
            return if flushed.is_err() || open.segment.is_damaged() { Err(Refusal::Damaged) } else { Ok(true) };
        }
        let now = open.store.clock().now_ms();
        if !open.segment.table().lease_holds(now) {
            open.ensure_node(now);
        }
        let deadline = Instant::now() + FLUSH_PATIENCE * Duration::from_millis(open.config.timeout_ms);
        let flushed = match open.starter.as_ref().map(Starter::channel) {
            Some(Some(channel)) => {
                let namespace = namespace.to_vec();
                matches!(channel.ask(deadline, |done| Job::Flush { namespace, deadline, done }), Ok(true))
            }
            Some(None) => {
                let request = Request::Flush { namespace: Bytes::copy_from_slice(namespace) };
                matches!(open.socket.ask(&request, deadline), Ok(Response::Done))
            }
            None => false,
        };
        let path = if flushed { Path::Remote } else { Path::Degraded };
        tally::record(open.segment.metrics(), OpKind::Del, path);
        Ok(flushed)
    }

    /// Whether this thread's last operation was answered without the owner.
    pub fn degraded(&self) -> bool {
        tally::degraded()
    }

    /// Window of this thread's last increment: stamp and origin.
    #[cfg(feature = "testing")]
    pub fn last_window(&self) -> (u64, u64) {
        let window = WINDOW.get();
        (window.stamp, window.origin)
    }
}

/// Leaves the keys of the secrets in the segment, for its node. Where they cannot be had, those that are there will do: a
/// slip at a reload must not take a host out of its cluster, and whoever may not read the secret takes part through the
/// host's node.
fn settle_secret(
    config: &mut Config,
    keyring: &Keyring,
    segment: &Segment,
    source: Source,
    server: bool,
    warn: &mut dyn FnMut(&str),
) {
    // A cluster that has an address and is refused is so for its secret.
    let lacks_secret = config.bind.is_some() && config.refusal.is_some();
    let had = source != Source::Fresh && (source == Source::Node || !segment.table().keyring().is_empty());
    if lacks_secret && had {
        let refusal = config.refusal.take().unwrap_or_default();
        if server {
            warn(&format!("the secret from before stays in use: {refusal}"));
        }
    } else if config.refusal.is_none() && (source != Source::Node || server && !keyring.is_empty()) {
        segment.table().set_keyring(keyring);
    }
}

/// `ephpm_kv.log`, or stderr where that cannot be opened: counting matters more than where it is logged. A script,
/// which logs errors only and may run as any user, says nothing.
fn open_log(config: &Config, sapi: &Sapi, warn: &mut dyn FnMut(&str)) -> Result<LogSink, SetupError> {
    LogSink::open(&config.log, config.log_level).or_else(|error| {
        if !sapi.is_cli() {
            warn(&format!("logging to stderr instead: {error}"));
        }
        LogSink::open(&LogTarget::Stderr, config.log_level)
    })
}

/// Keeps the window of an increment for the test build.
#[inline]
fn remember(window: Window) {
    if cfg!(feature = "testing") {
        WINDOW.set(window);
    }
}

impl Open {
    fn over(config: Config, sapi: Sapi, segment: Arc<Segment>, log: Option<LogSink>) -> Result<Self, SetupError> {
        let clustered = config.bind.is_some() || config.refusal.is_some();
        let options = StoreOptions { clustered, value_max: config.value_max };
        let store = Store::try_open(segment.clone(), Clock::System, options)?;
        let starter = log.clone().map(|log| Starter::new(config.clone(), &sapi, segment.clone(), log));
        let socket = HostSocket::new(&config, &segment);
        let (settled, successor) = (AtomicBool::new(starter.is_none()), OnceLock::new());
        Ok(Self { config, segment, store, starter, socket, clustered, sapi, log, settled, successor })
    }

    /// A request has begun in this process: it may start the node, and its user's processes may attach.
    fn enter(&self) {
        self.segment.table().add_user(rustix::process::geteuid().as_raw());
        if let Some(starter) = &self.starter {
            starter.arm();
        }
    }

    /// Publishes what a segment without a node has to say of itself.
    fn describe(&self) {
        let (state, reason) = match (&self.config.refusal, &self.starter) {
            (Some(refusal), _) => (NodeState::Alone, refusal.as_str()),
            (None, Some(_)) => (NodeState::Joining, "not started yet: it starts at the first use"),
            (None, None) => (NodeState::Alone, "no cluster is configured"),
        };
        self.segment.table().set_state(state, reason);
    }

    /// Whether what this host says of its own keys is the cluster's word.
    pub(super) fn speaks(&self) -> bool {
        if !self.clustered {
            return true;
        }
        let now = self.store.clock().now_ms();
        let speaks = self.segment.table().lease_holds(now);
        if !speaks {
            self.ensure_node(now);
        }
        speaks
    }

    /// Where a read of `key` runs.
    #[inline]
    fn look(&self, key: Key<'_>) -> Look {
        if !self.clustered {
            return Look::Here { speaks: true };
        }
        let now = self.store.clock().now_ms();
        let table = self.segment.table();
        if !table.lease_holds(now) {
            self.ensure_node(now);
        }
        place_read(table, placement::slot(key.name), now)
    }

    /// Whether there is a node that may find what is not here.
    pub(super) fn can_ask(&self) -> bool {
        let table = self.segment.table();
        self.clustered && table.state() != NodeState::Alone && !table.node_is_silent(self.store.clock().now_ms())
    }

    #[inline]
    pub(super) fn place(&self, key: Key<'_>) -> Place {
        if !self.clustered {
            return Place::Here(Standing::Owner { term: 0 }, true);
        }
        let now = self.store.clock().now_ms();
        let table = self.segment.table();
        if !table.lease_holds(now) {
            self.ensure_node(now);
        }
        place(table, placement::slot(key.name), now)
    }

    /// Whether the slot changed hands while this thread changed the key as its owner: then the change, which can be
    /// repeated, is made again where the owner is now. (An increment is not: it goes home as a share.)
    fn has_moved(&self, key: Key<'_>, standing: Standing) -> bool {
        self.clustered && has_moved(self.segment.table(), placement::slot(key.name), standing)
    }

    /// In a cluster the node decides a conditional operation even if this host owns the key: a quorum must confirm it.
    fn conditional(&self, key: Key<'_>, op: Op) -> Outcome {
        match self.place(key) {
            Place::Here(standing, speaks) if !self.clustered => {
                self.record(op.kind(), speaks);
                self.store.execute(key, &op, standing)
            }
            Place::Here(_, false) => {
                self.record(op.kind(), false);
                Outcome::Refused(Refusal::NoOwner)
            }
            Place::Here(_, true) | Place::Node => self.ask(key, op).outcome,
        }
    }

    /// A set, delete or new deadline. `asked` makes the result of the node's reply, and of what was done here before, if
    /// anything was.
    fn write<T>(
        &self,
        key: Key<'_>,
        kind: OpKind,
        inline: impl FnOnce(&Store, Standing) -> Result<T, Refusal>,
        op: impl FnOnce() -> Op,
        asked: impl FnOnce(Reply, Option<T>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let Place::Here(standing, speaks) = self.place(key) else { return asked(self.ask(key, op()), None) };
        self.sweep();
        let standing = standing_of_write(standing, speaks);
        let done = inline(&self.store, standing);
        if done.is_ok() && self.has_moved(key, standing) {
            return asked(self.ask(key, op()), Some(done?));
        }
        self.record(kind, speaks && self.still_speaks(key, standing));
        done
    }

    /// Whether this host spoke for the key all the time since its place was looked up.
    pub(super) fn still_speaks(&self, key: Key<'_>, standing: Standing) -> bool {
        let speaks = |now_ms| still_speaks(self.segment.table(), placement::slot(key.name), standing, now_ms);
        !self.clustered || speaks(self.store.clock().now_ms())
    }

    pub(super) fn record(&self, op: OpKind, speaks: bool) {
        tally::record(self.segment.metrics(), op, if speaks { Path::Local } else { Path::Degraded });
    }

    pub(super) fn ensure_node(&self, now_ms: u64) {
        if let Some(starter) = &self.starter {
            starter.ensure(now_ms);
        }
    }

    /// A segment with a node is swept by it; one without by whoever passes: at the ends of requests, and where keys are made,
    /// since a request may last for days.
    pub(super) fn sweep(&self) {
        if self.starter.is_none() {
            self.store.sweep_if_due(self.config.sweep_interval_s * 1_000);
        }
    }

    /// Asks the owner, or the node.
    pub(super) fn ask(&self, key: Key<'_>, op: Op) -> Reply {
        let call = Call { key: KeyBuf::new(key), op };
        let deadline = Instant::now() + Duration::from_millis(self.config.timeout_ms);
        let reply = self.ask_owner(&call, deadline).unwrap_or_else(|| self.ask_node(&call, deadline));
        tally::record(
            self.segment.metrics(),
            call.op.kind(),
            if reply.degraded { Path::Degraded } else { Path::Remote },
        );
        reply
    }

    /// Asks the node, and answers for it when it cannot.
    fn ask_node(&self, call: &Call, deadline: Instant) -> Reply {
        let asked = match self.starter.as_ref().and_then(Starter::channel) {
            Some(channel) => {
                let (job, node_deadline) = (call.clone(), node_deadline(deadline, self.config.timeout_ms));
                let ticket = channel.ticket();
                let asked =
                    channel.ask(deadline, move |done| Job::Call { ticket, call: job, deadline: node_deadline, done });
                if matches!(asked, Err(Unknown(Cause::TimedOut))) {
                    abandon(&self.segment, ticket, call);
                }
                asked
            }
            None => match self.socket.ask(&Request::Call(call.clone()), deadline) {
                Ok(Response::Reply(reply)) => Ok(reply),
                // The node is ending: it has decided nothing.
                Ok(_) => Err(NotApplied(Cause::Rejected)),
                Err(no_reply) => Err(no_reply),
            },
        };
        match asked {
            Ok(reply) => reply,
            Err(NotApplied(_)) => {
                self.ensure_node(self.store.clock().now_ms());
                count_here(&self.store, call)
            }
            // The node has the call, and will decide it.
            Err(Unknown(Cause::TimedOut)) => estimate(&self.store, call),
            // The node has died with the call.
            Err(Unknown(_)) => {
                self.segment.metrics().lose(Lost::Unresolved, amount(call));
                estimate(&self.store, call)
            }
        }
    }
}

/// The node answers a little before its caller gives up.
pub(super) fn node_deadline(deadline: Instant, timeout_ms: u64) -> Instant {
    let margin = Duration::from_millis(5).min(Duration::from_millis(timeout_ms) / 2);
    deadline - margin
}
