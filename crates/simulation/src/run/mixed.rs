//! What a run of the mixed plan has beside its faults: settings, keys, seeds and a pace.

use kv_store::config::{SnapshotPath, TESTING_NUMBERS};

use super::Run;
use crate::faults::mixed::{Features, GRACE_MS};
use crate::faults::{Fault, Plan};
use crate::history::Use;
use crate::host::Host;
use crate::injection::Injection;
use crate::pages::Pages;
use crate::php::key_of;

/// Anti-entropy must come by several times while a tombstone lasts. The long period stays at ten minutes, because the
/// node's fixed waits of 10 to 60 s must be shorter than it.
const SHORT_TIMES: &[(&str, u64)] = &[("EPHPM_KV_TEST_GRACE_MS", GRACE_MS), ("EPHPM_KV_TEST_COMPARE_MS", GRACE_MS / 4)];

const TOKENS: usize = 8;

/// Scripts run at their full pace so many milliseconds before and after each fault.
const AROUND_FAULT_MS: u64 = 150;

impl Run {
    /// The run of a seed.
    pub fn new(seed: u64, injection: Injection, traced: bool) -> Self {
        Self::of(seed, &Features::of(seed), injection, traced)
    }

    /// The same with chosen features.
    pub fn of(seed: u64, features: &Features, injection: Injection, traced: bool) -> Self {
        let mut run = Self::with(seed, |random| Plan::mixed(features, random), injection, traced);
        run.tell(|| format!("{features:?}"));
        run.is_mixed = true;
        // A fixed timeout ends more calls without a reply, so half of the runs keep it.
        if seed % 2 == 1 {
            run.world.config.timeout_max_ms = kv_store::config::Config::default().timeout_max_ms;
        }
        run.configure(features);
        run.add_tokens();
        run
    }

    fn configure(&mut self, features: &Features) {
        let config = &mut self.world.config;
        if features.has_snapshots {
            config.snapshot_interval_s = 1;
            self.snapshot_every_ms = Some(1_000);
        } else {
            config.snapshot = SnapshotPath::Off;
        }
        if features.crosses_copy_all_max {
            let members = self.plan.hosts - usize::from(self.plan.client.is_some());
            config.copy_all_max = (members - usize::from(self.random.chance(30))) as u32;
            if features.is_large && self.random.chance(50) {
                config.copy_all_max = 4;
            }
        }
        if let Some(zones) = features.zones {
            self.hosts.iter_mut().for_each(|host| host.zone = format!("zone{}", host.place % zones));
        }
        if features.ends_tombstones {
            config.sweep_interval_s = 1;
            TESTING_NUMBERS.set(SHORT_TIMES);
        }
        self.pages = features.has_full_memory.then(|| Pages::new(self.random.fork()));
        self.workload.buffers = features.buffers_increments;
        let kv_store::config::Config { copy_all_max, replicas, small_value_max, .. } = self.world.config;
        self.tell(|| format!("copy_all_max={copy_all_max} replicas={replicas} small_value_max={small_value_max}"));
    }

    /// A key that is written to the end hides what a fault has done to it. These rest from some moment on.
    fn add_tokens(&mut self) {
        for number in 1..=TOKENS {
            let until = self.random.between(self.plan.begin, self.plan.heal.min(5_000));
            let usage = Use::Token { until, is_deleted: self.random.chance(60) };
            self.workload.keys.push(key_of(number * 2_000_000 + self.random.below(1_000_000), usage));
            self.workload.from.push(0);
            self.workload.retired.push(None);
        }
    }

    /// Calls cost half of a run's time, and find little while nothing happens.
    pub(super) fn set_pace(&mut self) {
        let mut nearest = self.plan.faults.iter().skip(self.next_fault.saturating_sub(1)).take(2);
        self.workload.slowdown = if nearest.any(|(at, _)| at.abs_diff(self.now) < AROUND_FAULT_MS) {
            1
        } else if self.chronicle.is_settled() {
            6
        } else {
            2
        };
    }

    /// Names the two oldest members as seeds, leaving out those that have gone for good.
    pub(super) fn update_seeds(&mut self) {
        let coming = &self.plan.faults[self.next_fault..];
        let is_listed = |host: &&Host| {
            let is_known =
                host.place < self.plan.hosts || self.chronicle.ends.iter().any(|end| end.place == host.place);
            let returns = is_known && coming.iter().any(|(_, fault)| *fault == Fault::Start(host.place));
            !host.client && (host.machine.is_some() || returns)
        };
        self.gossips.seeds = self.hosts.iter().filter(is_listed).map(|host| host.place).take(2).collect();
    }
}
