//! Stops a whole cluster in each way, starts it in a random order, and compares every owner with a model.

use std::collections::{BTreeMap, BTreeSet};

use kv_node::caller::as_owner;
use kv_store::store::{Store, Value, WriteRole};

use super::super::{SEEDS, number, run_all, size};
use super::*;

mod lineage;

/// A counter that hosts raise at their start, without an owner.
const STARTS: &str = "starts";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    Together,
    InTurn,
    PowerCut,
}

struct Restarts {
    run: Run,
    model: BTreeMap<String, Option<String>>,
    starts: u64,
    /// The invariants must hold.
    is_checked: bool,
}

fn key(name: &str) -> Key<'_> {
    Key { namespace: b"", name: name.as_bytes() }
}

/// `Err`: a placeholder.
fn read(store: &Store, name: &str) -> Result<Option<String>, ()> {
    let text = |value: Value<'_>| match value {
        Value::Int(number) => Ok(number.to_string()),
        Value::Bytes(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Value::Placeholder(_) => Err(()),
    };
    store.read(key(name), text).expect("a read").transpose()
}

impl Restarts {
    fn new(seed: u64, traced: bool) -> Self {
        let plan = |random: &mut Random| {
            let hosts = random.between(2, 6) as usize;
            Self::plan(hosts, random)
        };
        Self::with(seed, plan, traced)
    }

    fn plan(hosts: usize, random: &mut Random) -> Plan {
        Plan { faults: Vec::new(), ..Plan::of_hosts(hosts, random) }
    }

    fn with(seed: u64, plan: fn(&mut Random) -> Plan, traced: bool) -> Self {
        let mut run = Run::with(seed, plan, Injection::Nothing, traced);
        run.gossips = Gossips::new(run.plan.places, run.plan.places, 100, 0, run.random.fork());
        (run.threads, run.visitors, run.snapshot_every_ms) = (Vec::new(), Vec::new(), Some(u64::MAX));
        Self { run, model: BTreeMap::new(), starts: 0, is_checked: true }
    }

    /// The owner that holds the lease.
    fn owner(&self, name: &str) -> Option<(Store, WriteRole)> {
        self.run.running().find_map(|(_, machine, _)| {
            let role = as_owner(machine.segment.table(), kv_store::placement::slot(name.as_bytes()))?;
            machine.segment.table().holds_lease(machine.now_ms()).then(|| (machine.store.clone(), role))
        })
    }

    /// Lets time pass. Fails if an authoritative answer would be wrong.
    fn pass(&mut self, ms: u64) -> Result<(), String> {
        for _ in 0..ms.div_ceil(10 * STEP_MS) {
            self.run.pass(10 * STEP_MS);
            if let Some(broken) = self.run.watcher.broken.0.values().next().filter(|_| self.is_checked) {
                return Err(broken.clone());
            }
            for (name, expected) in &self.model {
                if let Some(Ok(found)) = self.owner(name).map(|(store, _)| read(&store, name))
                    && found != *expected
                {
                    return Err(format!("at {} the owner of {name} has {found:?}, not {expected:?}", self.run.now));
                }
            }
        }
        Ok(())
    }

    fn until(&mut self, holds: impl Fn(&Self) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.run.now + 12_000;
        while holds(self).is_err() && self.run.now < deadline {
            self.pass(100)?;
        }
        holds(self)
    }

    fn has_everything(&self) -> Result<(), String> {
        self.run.all_ready()?;
        for (name, expected) in self.model.iter().chain([(&STARTS.to_owned(), &Some(self.starts.to_string()))]) {
            read(&self.owner(name).ok_or("a key has no owner")?.0, name)
                .map_err(|()| format!("{name} has no bytes"))?;
            for (host, machine, _) in self.run.running() {
                if let Ok(found) = read(&machine.store, name)
                    && found != *expected
                {
                    return Err(format!("{} has {found:?} for {name}, not {expected:?}", host.node_id));
                }
            }
        }
        Ok(())
    }

    /// Changes counters and short values at their owners, and with `large` also values that only replicas keep.
    fn write(&mut self, large: bool) -> Result<(), String> {
        self.until(Self::has_everything)?;
        let mut has_written = false;
        for _ in 0..30 {
            let kind = self.run.random.below(if large { 3 } else { 2 });
            let name = format!("{kind}:{}", self.run.random.below(15));
            let Some((store, role)) = self.owner(&name) else { continue };
            let value = format!("at {:1$}", self.run.now, if kind == 2 { 600 } else { 0 });
            let written = match (kind, self.run.random.chance(25)) {
                (_, true) => store.del(key(&name), role).map(|_| None),
                (0, _) => store.incr(key(&name), 1, None, role).map(|counted| Some(counted.value.to_string())),
                _ => store.set(key(&name), value.as_bytes(), None, role).map(|()| Some(value)),
            };
            self.model.insert(name, written.expect("a write"));
            has_written = true;
        }
        if !has_written {
            return Err(format!("at {} no key to write has an owner", self.run.now));
        }
        self.pass(300)
    }

    fn shuffled(&mut self) -> Vec<HostIndex> {
        let mut places: Vec<HostIndex> = (0..self.run.plan.places).collect();
        places.sort_by_cached_key(|_| self.run.random.below(1_000));
        places
    }

    fn start(&mut self, place: HostIndex) {
        self.run.play(Fault::Start(place));
        let store = &self.run.hosts[place].machine.as_ref().expect("it runs").store;
        store.incr(key(STARTS), 1, None, WriteRole::Degraded).expect("an increment");
        self.starts += 1;
    }

    fn until_running(&mut self, count: usize) -> Result<(), String> {
        self.until(|it| if it.run.running().count() == count { Ok(()) } else { Err("a host does not end".to_owned()) })
    }

    fn stop(&mut self, how: Stop, order: &[HostIndex], apart_ms: u64) -> Result<(), String> {
        for (stopped, place) in order.iter().copied().enumerate() {
            match how {
                Stop::Together => {
                    self.run.play(Fault::Leave(place));
                    self.pass(apart_ms)?;
                }
                Stop::InTurn => {
                    self.write(true)?;
                    self.run.play(Fault::Leave(place));
                    self.until_running(order.len() - stopped - 1)?;
                }
                Stop::PowerCut => {
                    self.run.hosts[place].save(false, &self.run.world);
                    // The first host's snapshot is older than the others.
                    if stopped == 0 { self.write(false)? } else { self.pass(apart_ms)? }
                }
            }
        }
        if how == Stop::PowerCut {
            order.iter().for_each(|place| self.run.play(Fault::KillHost(*place)));
        }
        self.until_running(0)
    }

    /// Restarts all hosts at about the same time, so that some are back while others still stop.
    fn restart_at_once(&mut self) -> Result<(), String> {
        let (now, spread_ms) = (self.run.now, *self.run.random.pick(&[100, 600, 1_500, 3_000]));
        let mut due: Vec<Option<u64>> =
            (0..self.run.plan.places).map(|_| Some(now + self.run.random.between(0, spread_ms))).collect();
        while self.run.now < now + spread_ms + 5_000 {
            self.pass(20)?;
            for (place, due) in due.iter_mut().enumerate() {
                if due.take_if(|at| *at <= self.run.now).is_some() {
                    self.run.play(Fault::Leave(place));
                } else if self.run.hosts[place].process.is_none() {
                    self.start(place);
                }
            }
        }
        Ok(())
    }

    fn play(&mut self) -> Result<(), String> {
        (0..self.run.plan.places).for_each(|place| self.start(place));
        for _ in 0..2 {
            self.write(true)?;
            if self.run.random.chance(30) {
                self.restart_at_once()?;
                continue;
            }
            let (how, stopped) =
                (*self.run.random.pick(&[Stop::Together, Stop::InTurn, Stop::PowerCut]), self.shuffled());
            let apart_ms = *self.run.random.pick(&[0, 40, 80, 200, 500]);
            self.stop(how, &stopped, apart_ms)?;
            let asleep_ms = *self.run.random.pick(&[0, 3_600_000, 86_400_000]);
            self.run.hosts.iter_mut().flat_map(|host| &mut host.disk).for_each(|disk| disk.base_ms += asleep_ms);
            for place in self.shuffled() {
                self.start(place);
                let pause_ms = *self.run.random.pick(&[0, 100, 400, 1_000, 3_000]);
                self.pass(pause_ms)?;
                let (back, all) = (self.run.running().count(), stopped.len());
                let is_enough = match how {
                    Stop::InTurn => stopped.last() == Some(&place),
                    Stop::Together if apart_ms * (all as u64 - 1) > 400 => false,
                    _ => 2 * back > all && all - back <= self.run.world.config.replicas as usize,
                };
                if is_enough && pause_ms >= 1_000 {
                    self.write(true)?;
                }
            }
        }
        self.until(Self::has_everything)
    }
}

#[test]
fn a_cluster_that_stops_and_starts_in_any_order_has_everything() {
    if let Some(seed) = number("EPHPM_KV_SEED") {
        let mut restarts = Restarts::new(seed, true);
        let result = restarts.play();
        println!("{}", restarts.run.story());
        return assert_eq!(result, Ok(()));
    }
    let play = |seed| Restarts::new(seed, false).play().map_or_else(Verdict::failed, |()| Verdict::default());
    let (failed, _) = run_all(
        number("EPHPM_KV_SIM_FIRST").unwrap_or(1),
        number("EPHPM_KV_SIM_SEEDS").unwrap_or(size(5, SEEDS)),
        play,
        |it| !it.violations.is_empty(),
    );
    failed.iter().for_each(|(seed, verdict)| println!("EPHPM_KV_SEED={seed}: {}", verdict.violations[0]));
    assert!(failed.is_empty());
}
