//! One run: the hosts of a plan, their threads, and time.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::Phase;
use kv_node::internals::Node;
use kv_store::config::{Config, HostPort};
use kv_store::metrics::Lost;
use kv_store::record::{Body, Key, KeyBuf, Share, State};
use kv_store::segment::table::{NodeState, Owner, SLOTS};
use kv_store::store::Op;
use parking_lot::Mutex;

use super::check::{self, Verdict};
use super::faults::{DELAY_MS, Fault, Plan, Weather};
use super::gossip::Gossips;
use super::history::{How, KeyUse, OwnerLog, Use};
use super::host::{Host, MEMORY, Machine, World};
use super::injection::Injection;
use super::invariants::{Invariant, Watcher};
use super::network::{Arrival, HostIndex, Life, Network};
use super::pages::Pages;
use super::php::{Thread, Workload, key_of};
use super::random::Random;
use super::trace::Trace;
use super::visitors::Visitor;

mod allowance;
mod bounds;
pub mod chronicle;
mod deploys;
mod ending;
mod fallback;
mod flags;
mod mixed;
mod operator;
mod planted;
mod quiet;
mod restarts;
mod scale;
mod scenes;
mod scripts;
mod unfollowed;

/// Time moves in steps of this many milliseconds: what a coarse clock shows.
const STEP_MS: u64 = 2;

/// More messages in one run are a storm. Above 20 hosts, the bound grows with their pairs.
const SENT_MAX: u64 = 3_000_000;

/// After a heal all copies agree within this.
pub const AGREE_WITHIN_MS: u64 = 5_000;

/// So long after a heal, every node has heard all that the others know.
const OPERATOR_AFTER_MS: u64 = 2_500;

/// They must then agree for this long.
const STEADY_MS: u64 = 200;

/// Time between two looks whether they do.
const LOOK_MS: u64 = 50;

/// Visitors of a run.
const VISITORS: usize = 3;

/// A kill, and since when what the host did may not have reached the others.
#[derive(Clone, Copy, Debug)]
pub struct Kill {
    pub origin: u64,
    pub at: u64,
    pub machine_too: bool,
    /// Since when lines of the host were not whole.
    pub isolated_since: u64,
}

/// Everything that moves in a run.
pub struct Run {
    seed: u64,
    pub plan: Plan,
    pub hosts: Vec<Host>,
    pub workload: Workload,
    pub visitors: Vec<Visitor>,
    pub kills: Vec<Kill>,
    /// What was lost and itemised on machines that are gone, by reason.
    pub lost_before: [u64; 6],
    pub chronicle: chronicle::Chronicle,
    /// It plays the mixed plan.
    pub is_mixed: bool,
    /// The leaving hosts that start again as soon as they have left.
    restarting: std::collections::BTreeSet<HostIndex>,
    /// When an operator last called `forget`.
    forgot_at: Option<u64>,
    /// A host has gone on by `ephpm_kv.failover_after`, if only for a moment.
    has_failed_over: bool,
    /// When the last machine was killed that had been in the cluster. No host can know what was before.
    pub wiped_at: Option<u64>,
    threads: Vec<Thread>,
    world: World,
    /// The bytes of each new segment.
    memory: u64,
    gossips: Gossips,
    now: u64,
    /// The number of steps so far, and the time of the last one.
    steps: u64,
    stepped_at: u64,
    lives: Life,
    stopped_hosts: Vec<u64>,
    /// By host: the keys in whose shards a thread is paused.
    paused_in: Vec<std::ops::Range<usize>>,
    random: Random,
    /// Events, if they are wanted.
    trace: Option<Trace>,
    /// Of everything that happened.
    pub digest: u64,
    next_fault: usize,
    /// Each host writes a snapshot this often, in milliseconds, and when it has left. `None`: never.
    pub snapshot_every_ms: Option<u64>,
    /// With these, the memory of every host is full throughout.
    pub pages: Option<Pages>,
    pub watcher: Watcher,
    watched: Option<KeyBuf>,
    shown: Vec<String>,
}

impl Run {
    /// The run of a seed with another plan than usual.
    pub fn with(seed: u64, plan: impl FnOnce(&mut Random) -> Plan, injection: Injection, traced: bool) -> Self {
        kv_store::config::TESTING_NUMBERS.set(&[]);
        super::visitors::NEXT_TOKEN.set(0);
        let mut random = Random::new(seed);
        let mut plan = plan(&mut random);
        plan.faults.sort_by_key(|(at, _)| *at);
        let seeds: Vec<HostPort> =
            (0..2).map(|place| HostPort { host: "10.0.0.1".to_owned(), port: 7_000 + place }).collect();
        // Small enough that texts and lists are large values, which only some keep.
        let small_value_max = *random.pick(&[512, 512, 30]);
        let replicas = random.between(1, 2) as u32;
        let config = Config {
            join: seeds,
            replicate_ms: 10,
            small_value_max,
            replicas,
            timeout_max_ms: 50,
            ..Config::default()
        };
        let log = Arc::new(Mutex::new(OwnerLog::default()));
        let network = Arc::new(Mutex::new(Network::new(plan.places, DELAY_MS, random.fork())));
        let lost_percent = *random.pick(&[0, 0, 5, 20]);
        let gossips = Gossips::new(plan.places, 2, config.gossip_interval_ms, lost_percent, random.fork());
        let keys = keys(&mut random);
        log.lock().keys =
            keys.iter().enumerate().map(|(at, key)| (key.key.as_key().name.to_vec(), at as u32)).collect();
        // A lock is worth something when it is fought for in the middle of a fault.
        let from = keys.iter().map(|key| match key.usage {
            Use::Once => random.between(plan.begin, plan.heal),
            _ => 0,
        });
        let from = from.collect();
        let retire_at = random.between(plan.begin, plan.heal);
        let mut threads = Vec::new();
        for place in 0..plan.places {
            for _ in 0..random.between(1, 2) {
                let pace = *random.pick(&[8, 15, 30]);
                threads.push(Thread::new(place, pace, random.fork()));
            }
        }
        let workload = Workload {
            retired: vec![None; keys.len()],
            from,
            keys,
            records: Vec::new(),
            log: log.clone(),
            injection,
            has_death: false,
            rejoining: Default::default(),
            retire_at,
            numbers: 0,
            stopped_permille: if injection == Injection::SlipPastFreeze { 200 } else { 10 },
            buffers: false,
            slowdown: 1,
            until: plan.heal + 300,
        };
        let watched = std::env::var("EPHPM_KV_SIM_KEY")
            .ok()
            .filter(|_| traced)
            .map(|name| KeyBuf::new(Key { namespace: b"", name: name.as_bytes() }));
        let hosts = (0..plan.places).map(|place| Host::new(place, plan.client == Some(place))).collect();
        Self {
            seed,
            hosts,
            workload,
            kills: Vec::new(),
            lost_before: [0; 6],
            chronicle: Default::default(),
            is_mixed: false,
            restarting: Default::default(),
            forgot_at: None,
            has_failed_over: false,
            wiped_at: None,
            memory: MEMORY,
            threads,
            world: World { network, config, injection, log },
            gossips,
            now: 0,
            steps: 0,
            stepped_at: 0,
            lives: 0,
            stopped_hosts: vec![0; plan.places],
            paused_in: vec![0..0; plan.places],
            random: random.fork(),
            visitors: (0..VISITORS).map(|_| Visitor::new(random.fork())).collect(),
            trace: traced.then(Trace::begin),
            digest: seed,
            next_fault: 0,
            snapshot_every_ms: None,
            pages: None,
            watcher: Watcher::default(),
            watched,
            shown: vec![String::new(); plan.places],
            plan,
        }
    }

    /// Fails if an invariant has broken so far.
    #[track_caller]
    fn assert_invariants_held(&self) {
        assert!(self.watcher.broken.0.is_empty(), "seed {}: {:?}", self.seed, self.watcher.broken);
    }

    /// Whether the run breaks `invariant` before its heal.
    pub fn breaks(mut self, invariant: Invariant) -> bool {
        while self.now < self.plan.heal && !self.watcher.broken.0.contains_key(&invariant) {
            self.step();
        }
        self.watcher.broken.0.contains_key(&invariant)
    }

    /// Begins a call in a new thread.
    fn call(&mut self, place: HostIndex, key: usize, op: Op) {
        self.call_with(Thread::new(place, 1, Random::new(0)), key, op);
    }

    /// Like [`Self::call`], by a thread that asks the owner itself.
    fn call_directly(&mut self, place: HostIndex, key: usize, op: Op) {
        let mut thread = Thread::new(place, 1, Random::new(0));
        thread.is_direct = true;
        self.call_with(thread, key, op);
    }

    fn call_with(&mut self, mut thread: Thread, key: usize, op: Op) {
        let place = thread.place;
        // A stopped node does not move its machine's clock.
        self.hosts[place].machine.as_ref().inspect(|machine| machine.set_time(self.now));
        thread.call(self.now, key, op, &mut self.hosts[place], &mut self.workload);
        self.threads.push(thread);
    }

    /// Lost for this reason, so far, on all machines that ever were.
    pub fn lost(&self, reason: Lost) -> u64 {
        let live = self.hosts.iter().filter_map(|host| host.machine.as_ref());
        live.map(|machine| machine.segment.metrics().lost(reason)).sum::<u64>() + self.lost_before[reason as usize]
    }

    /// The settings of all hosts.
    pub fn config(&self) -> &Config {
        &self.world.config
    }

    /// The log of owners.
    pub fn log(&self) -> &Mutex<OwnerLog> {
        &self.world.log
    }

    /// The simulation's time.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The origin of the segment at `place`; 0 while the machine is off.
    pub fn origin(&self, place: HostIndex) -> u64 {
        self.hosts[place].machine.as_ref().map_or(0, |machine| machine.segment.origin())
    }

    /// Whether the host at `place` owns `slot` or is handing it over.
    pub fn holds(&self, place: HostIndex, slot: u16) -> bool {
        self.hosts[place].machine.as_ref().is_some_and(|machine| machine.segment.table().holds(slot))
    }

    /// When a reply of `from` last reached the node at `to`.
    pub fn heard_at(&self, to: HostIndex, from: HostIndex) -> u64 {
        self.world.network.lock().replied_at(from, to)
    }

    fn is_awake(&self, place: HostIndex) -> bool {
        self.now >= self.stopped_hosts[place] && self.hosts[place].is_awake(self.now)
    }

    fn pass(&mut self, ms: u64) {
        (0..ms.div_ceil(STEP_MS)).for_each(|_| self.step());
    }

    fn step(&mut self) {
        let (now, end) = (self.now, self.now + STEP_MS);
        let sent_max = SENT_MAX * (self.hosts.len().pow(2) as u64 / 400).max(1);
        assert!(self.world.network.lock().sent < sent_max, "seed {}: a storm of messages at {now} ms", self.seed);
        self.world.log.lock().now = now;
        self.fail();
        if self.is_mixed {
            self.set_pace();
        }
        if self.world.injection == Injection::RestartWindow {
            self.restart_windows();
        }
        self.hold_shards(true);
        for at in 0..self.threads.len() {
            let place = self.threads[at].place;
            if now >= self.stopped_hosts[place] {
                self.threads[at].step(now, &mut self.hosts[place], &mut self.workload);
            }
        }
        for visitor in &mut self.visitors {
            if now < self.workload.until {
                visitor.begin(now, &self.hosts, &self.world.config, self.world.injection);
            }
            visitor.step(now, &mut self.hosts, &self.stopped_hosts, &mut self.workload);
        }
        if let Some(pages) = &mut self.pages {
            let running = self.hosts.iter().filter(|host| now >= self.stopped_hosts[host.place]);
            for (place, machine) in running.filter_map(|host| Some((host.place, host.machine.as_ref()?))) {
                // Eviction must spare the checked keys because they are read, also on a host that joins after the last page.
                self.workload.keys.iter().for_each(|key| machine.store.count_read(key.key.as_key()));
                if now < self.workload.until && self.paused_in[place].is_empty() {
                    pages.step(now, machine);
                }
            }
        }
        let awake: Vec<bool> = (0..self.hosts.len()).map(|place| self.is_awake(place)).collect();
        self.gossips.step(now, &awake);
        let mut arrivals: Vec<Vec<Arrival>> = self.hosts.iter().map(|_| Vec::new()).collect();
        for (place, arrival) in self.world.network.lock().arrivals(now, &awake) {
            self.digest = mix(self.digest, now ^ arrival.conn << 20 ^ (place as u64) << 50);
            arrivals[place].push(arrival);
        }
        for (place, arrivals) in arrivals.into_iter().enumerate() {
            if awake[place] {
                super::trace::here(now, place);
                self.hosts[place].run(now, end, arrivals, &self.world);
                let is_due = self.snapshot_every_ms.is_some_and(|every| {
                    let period = |at: u64| at.checked_sub(100 * place as u64).map(|since| since / every);
                    period(now) != period(self.stepped_at)
                });
                if is_due && self.paused_in[place].is_empty() {
                    self.hosts[place].save(false, &self.world);
                }
            }
        }
        self.hold_shards(false);
        self.keep_chronicle();
        let mut watcher = std::mem::take(&mut self.watcher);
        watcher.check(self);
        self.watcher = watcher;
        self.steps += 1;
        self.stepped_at = now;
        self.now = end;
        self.part();
        self.watch();
    }

    /// Holds the shards of paused threads, or frees them: the checks must see every key.
    fn hold_shards(&self, is_held: bool) {
        for (host, paused_in) in self.hosts.iter().zip(&self.paused_in) {
            let keys = paused_in.clone().filter_map(|at| self.workload.keys.get(at).filter(|_| is_held));
            host.machine.iter().for_each(|machine| machine.store.pause_in(keys.clone().map(|it| it.key.as_key())));
        }
    }

    /// Tells how the key that is watched changes on each host.
    fn watch(&mut self) {
        let Some(key) = &self.watched else { return };
        for (place, host) in self.hosts.iter().enumerate() {
            let Some(machine) = host.machine.as_ref().filter(|_| self.now >= self.stopped_hosts[place]) else {
                continue;
            };
            let slot = kv_store::placement::slot(key.as_key().name);
            let (owner, term) = machine.segment.table().ownership(slot);
            let state = machine.store.state(key.as_key()).unwrap();
            let owner = match owner {
                Owner::Member(index) => format!("of {}", machine.segment.table().member(index).node_id.get()),
                other => format!("of {other:?}"),
            };
            let pending = if machine.store.is_pending(key.as_key()) { ", pending" } else { "" };
            let shown = format!(
                "{owner} term {}.{:x}: {}{pending}",
                term.count(),
                term.to_bits() & 0xffff,
                brief(state, self.now)
            );
            if self.shown[place] != shown {
                if let Some(trace) = &self.trace {
                    trace.tell(self.now, &format!("    n{place} holds {shown}"));
                }
                self.shown[place] = shown;
            }
        }
    }

    /// Hosts that have left are gone.
    fn part(&mut self) {
        for place in 0..self.hosts.len() {
            let Some(clean) = self.hosts[place].has_left() else { continue };
            self.tell(|| {
                format!("host {place} has left, {}", if clean { "with nothing" } else { "keeping something" })
            });
            if !clean {
                let origin = self.origin(place);
                // Cut off from everybody else, it takes with it what a killed one would.
                let isolated_since = self.isolated_since(place);
                self.kills.push(Kill { origin, at: self.now, machine_too: true, isolated_since });
            }
            if self.snapshot_every_ms.is_some() {
                self.hosts[place].save(true, &self.world);
            }
            self.bury(place, true);
            if self.restarting.remove(&place) {
                self.start(place);
            }
            if self.is_mixed {
                self.update_seeds();
            }
        }
    }

    fn bury(&mut self, place: HostIndex, machine_too: bool) {
        self.note_end(place);
        if machine_too {
            self.note_lost_machine(place);
            self.pause_in(place, 0..0);
        }
        let threads = self.threads.iter_mut().filter(|thread| thread.place == place);
        if machine_too {
            threads.for_each(Thread::die);
            if let Some(machine) = &self.hosts[place].machine {
                for reason in [Lost::Unresolved, Lost::MemoryFull, Lost::Deleted, Lost::Absent] {
                    self.lost_before[reason as usize] += machine.segment.metrics().lost(reason);
                }
                self.lost_before[Lost::Unresolved as usize] += super::php::unresolved(machine);
            }
        } else if let Host { machine: Some(machine), process: Some(process), .. } = &self.hosts[place] {
            machine.set_time(self.now);
            threads.for_each(|thread| thread.node_died(self.now, process, machine, &mut self.workload));
        }
        self.hosts[place].kill(machine_too, &self.world, &mut self.gossips, self.now);
    }

    fn heal(&mut self) {
        self.tell(|| "everything is whole".to_owned());
        while self.next_fault < self.plan.faults.len() {
            let fault = self.plan.faults[self.next_fault].1.clone();
            self.next_fault += 1;
            self.play(fault);
        }
        for from in 0..self.plan.places {
            for to in 0..self.plan.places {
                self.world.network.lock().mend(from, to, self.now);
                self.gossips.set_cut(from, to, false);
            }
        }
        for place in 0..self.plan.places {
            self.stopped_hosts[place] = 0;
            if let Some(process) = &mut self.hosts[place].process {
                process.stopped_until = None;
            }
        }
    }

    fn fail(&mut self) {
        while let Some((_, fault)) = self.plan.faults.get(self.next_fault).filter(|(at, _)| *at <= self.now) {
            let fault = fault.clone();
            self.next_fault += 1;
            self.play(fault);
        }
    }

    fn play(&mut self, fault: Fault) {
        self.tell(|| format!("{fault:?}"));
        let now = self.now;
        match fault {
            Fault::Cut { lines, data, gossip } => {
                for (from, to) in lines {
                    if data {
                        self.world.network.lock().cut(from, to, now);
                    }
                    if gossip {
                        self.gossips.set_cut(from, to, true);
                    }
                }
            }
            Fault::Mend { lines } => {
                for (from, to) in lines {
                    self.world.network.lock().mend(from, to, now);
                    self.gossips.set_cut(from, to, false);
                }
            }
            Fault::Break(a, b) => {
                self.world.network.lock().break_between(a, b, now);
                self.note_disturbance();
            }
            Fault::Slow { place, delay_ms } => {
                for other in 0..self.plan.places {
                    let mut network = self.world.network.lock();
                    network.slow(place, other, delay_ms);
                    network.slow(other, place, delay_ms);
                }
            }
            Fault::StopNode { place, until } => {
                if let Some(process) = &mut self.hosts[place].process {
                    process.stopped_until = Some(until);
                }
            }
            Fault::StopHost { place, until } => {
                self.stopped_hosts[place] = until;
            }
            Fault::SkipPause { place, ms } => {
                self.hosts[place].skip_pause(ms, now);
                self.gossips.skip_pause(place, ms);
            }
            Fault::SetWallClock { place, ahead_ms } => self.hosts[place].wall_ahead_ms.store(ahead_ms, Relaxed),
            Fault::PauseInShards { place, keys } => self.pause_in(place, keys),
            Fault::KillNode(place) => self.kill(place, false),
            Fault::KillHost(place) => self.kill(place, true),
            Fault::Start(place) if self.is_mixed && self.is_leaving(place) => _ = self.restarting.insert(place),
            Fault::Start(place) => self.start(place),
            Fault::Leave(place) if self.is_leaving(place) => _ = self.restarting.remove(&place),
            Fault::Leave(place) => {
                let world = self.world.clone();
                self.hosts[place].leave(&world, self.snapshot_every_ms.is_some());
            }
        }
        if self.is_mixed {
            self.update_seeds();
        }
    }

    fn is_leaving(&self, place: HostIndex) -> bool {
        self.hosts[place].process.as_ref().is_some_and(|process| process.is_leaving())
    }

    fn kill(&mut self, place: HostIndex, machine_too: bool) {
        let host = &self.hosts[place];
        let Some(machine) = &host.machine else { return };
        if host.process.is_none() && !machine_too {
            return;
        }
        let isolated_since = self.isolated_since(place);
        let origin = machine.segment.origin();
        self.kills.push(Kill { origin, at: self.now, machine_too, isolated_since });
        let knew_cluster = self.hosts[place].knows_cluster();
        self.note_disturbance();
        self.bury(place, machine_too);
        self.restarting.remove(&place);
        if machine_too {
            self.tamper_after_death();
        }
        if knew_cluster && !self.hosts.iter().any(Host::knows_cluster) {
            self.wiped_at = Some(self.now);
        }
    }

    fn start(&mut self, place: HostIndex) {
        if self.hosts[place].process.is_some() {
            return;
        }
        if self.hosts[place].machine.is_none() {
            // Clocks of machines differ by minutes.
            let base = 1_000_000_000 + self.random.between(0, 600_000);
            let disk = self.hosts[place].disk.as_ref();
            let (base, wall_ahead_ms) =
                (disk.map_or(base, |disk| disk.base_ms), self.hosts[place].wall_ahead_ms.clone());
            let machine = Machine::new(self.memory, &self.random.identity(), base, wall_ahead_ms, self.now);
            if let Some(disk) = disk {
                kv_store::snapshot::load(&machine.store, &self.world.config, std::io::Cursor::new(&disk.snapshot))
                    .expect("a snapshot");
            }
            self.hosts[place].machine = Some(machine);
            self.pause_in(place, self.paused_in[place].clone());
        }
        self.lives += 1;
        self.stopped_hosts[place] = 0;
        let life = self.lives;
        self.hosts[place].start(life, &self.world, &mut self.gossips, self.now);
    }

    fn tell(&self, what: impl FnOnce() -> String) {
        if let Some(trace) = &self.trace {
            trace.tell(self.now, &what());
        }
    }

    /// Lines for a failed run: every fault, and every call.
    pub fn story(&self) -> String {
        let mut lines = self.trace.as_ref().map_or(Vec::new(), Trace::lines);
        for record in &self.workload.records {
            let name = String::from_utf8_lossy(self.workload.keys[record.key].key.as_bytes()).into_owned();
            let flag = if record.degraded { " degraded" } else { "" };
            lines.push((
                record.at,
                format!(
                    "n{} {name} {:?} {:?} -> {:?}{flag} ({:?}, until {}, window {:?})",
                    record.place,
                    self.workload.keys[record.key].usage,
                    record.op,
                    record.ret,
                    record.how,
                    record.done,
                    record.incarnation
                ),
            ));
        }
        for visitor in &self.visitors {
            lines.extend(visitor.visits.iter().map(|visit| (visit.at, format!("{} {visit:?}", visitor.id))));
        }
        lines.sort_by_key(|(at, _)| *at);
        let mut out = String::new();
        for (at, line) in lines {
            let _ = writeln!(out, "{at:>6}  {line}");
        }
        out
    }

    /// Ends the digest with the calls.
    pub fn fingerprint(&self) -> u64 {
        self.workload.records.iter().fold(self.digest, |digest, record| {
            let ret = match record.ret {
                super::history::Ret::Value(value) => value as u64,
                super::history::Ret::Done(done) => u64::from(done),
                _ => 7,
            };
            mix(digest, record.done << 8 ^ ret ^ u64::from(record.degraded))
        })
    }

    /// Nodes that run, with their machines.
    pub fn running(&self) -> impl Iterator<Item = (&Host, &Machine, &super::host::Process)> {
        self.hosts.iter().filter_map(|host| Some((host, host.machine.as_ref()?, host.process.as_ref()?)))
    }

    /// Those that are no clients.
    pub fn members(&self) -> impl Iterator<Item = (&Host, &Machine, &super::host::Process)> {
        self.running().filter(|(host, ..)| !host.client)
    }

    /// Slots of the run's keys that more than one node owns at this moment.
    pub fn forked_now(&self) -> usize {
        let slots = self.workload.keys.iter().map(|key| key.slot);
        slots
            .filter(|slot| {
                let owns = |machine: &Machine| {
                    let table = machine.segment.table();
                    table.owns(*slot)
                };
                self.running().filter(|(_, machine, _)| owns(machine)).count() > 1
            })
            .count()
    }

    /// Whether everybody is ready.
    pub fn all_ready(&self) -> Result<(), String> {
        for (host, machine, process) in self.running() {
            let table = machine.segment.table();
            if table.state() != NodeState::Ready || process.is_leaving() {
                let (state, reason) = (table.state(), table.reason.get());
                let nobodys = process.node.peers.owners().slots(|owner, _| owner == Owner::Nobody);
                let owners =
                    self.running().map(|(host, _, it)| (host.place, it.node.peers.owned().and(&nobodys).len()));
                return Err(format!(
                    "n{} is {state:?}: {reason} ({} slots are nobody's to it, and others say {:?})",
                    host.place,
                    nobodys.len(),
                    Vec::from_iter(owners)
                ));
            }
        }
        Ok(())
    }
}

/// A state in few words, with the moment at which it ends.
fn brief(state: Option<State>, now: u64) -> String {
    let Some(state) = state else { return "nothing".to_owned() };
    let body = match &state.body {
        Body::Counter(shares) => {
            let of = |share: &Share| {
                let (word, began) = (share.name.to_word(), share.incarnation.stamp.to_bits() & 0xff_ffff);
                let kind = ["owner", "", "detached", "", "base", "", "", ""][word as usize % 8];
                let round = if kind.is_empty() { String::new() } else { format!("@{}:", word >> 32 & 0xffff) };
                format!("{kind}{round}{:x}/{began:x}={}", word & 0xff8, share.amount)
            };
            shares.iter().map(of).collect::<Vec<_>>().join(" ")
        }
        Body::Bytes(bytes) => String::from_utf8_lossy(&bytes[..bytes.len().min(12)]).into_owned(),
        Body::Placeholder { len } => format!("{len} bytes elsewhere"),
        Body::Tombstone(shares) => format!("deleted, {} shares", shares.list.len()),
    };
    let until = state.ttl_ms.map_or(String::new(), |ttl_ms| format!(", until {}", (now + ttl_ms) / 5 * 5));
    let (incarnation, stamp) = (state.incarnation.stamp.to_bits() & 0xff_ffff, state.stamp.to_bits() & 0xff_ffff);
    let diverged =
        state.diverged.map_or("", |it| if it.series.follows_gap { ", diverged after a gap" } else { ", diverged" });
    format!(
        "{body}{diverged} (window {incarnation:x}, {}.{:x} {stamp:x}{until})",
        state.term.count(),
        state.term.to_bits() & 0xffff
    )
}

fn keys(random: &mut Random) -> Vec<KeyUse> {
    let mut keys: Vec<KeyUse> = Vec::new();
    for (usage, count) in [
        (Use::Count, 5),
        (Use::Long, 3),
        (Use::Timed(400), 1),
        (Use::Timed(1_500), 2),
        (Use::Mixed, 3),
        (Use::Value, 3),
        (Use::Once, 8),
        (Use::Text, 2),
        (Use::Retired, 2),
    ] {
        for _ in 0..count {
            // One key is used for one thing.
            let unused = std::iter::repeat_with(|| key_of(random.between(0, 1_000_000) as usize, usage))
                .find(|key| keys.iter().all(|used| used.key != key.key));
            keys.extend(unused);
        }
    }
    keys
}

fn mix(digest: u64, word: u64) -> u64 {
    (digest ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// Whether nothing may be lost: nothing is killed, and nobody leaves while others cannot answer for its calls.
pub fn is_lossless(plan: &Plan) -> bool {
    let leaves = plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::Leave(_)));
    !plan.kills() && (plan.weather == Weather::Calm || !leaves)
}
