//! What the hosts hold when everything is over: the same, and what their owners say.

use std::collections::BTreeMap;
use std::time::Duration;

use support::{PATIENCE, now_ns};

use crate::hosts::Fleet;
use crate::plan::Plan;
use crate::record::Record;
use crate::run::{LOOK_EVERY, sleep};

/// How long copies may differ after the end of the load (the heal is longer ago).
const AGREE_LIMIT: Duration = Duration::from_secs(5);

/// How far the expiries of two copies may differ, ms. So what is about to end may be gone on some hosts.
const ENDING_MS: i64 = 1_000;

/// Keys of which it is told how copies differ.
const TOLD_MAX: usize = 12;

/// What one host holds of a key.
#[derive(Clone, Debug)]
pub struct Reading {
    /// `n`: none.
    pub value: String,
    /// As `ephpm_kv_pttl()` returns it.
    pub pttl: i64,
    /// Monotonic ns.
    pub at: u64,
}

impl Reading {
    /// What `ephpm_kv_pttl()` would return at a later time; 0 if the key has ended since.
    fn pttl_at(&self, later: u64) -> i64 {
        if self.pttl < 0 { self.pttl } else { (self.pttl - (later - self.at) as i64 / 1_000_000).max(0) }
    }
}

/// What the hosts hold.
#[derive(Debug, Default)]
pub struct Held {
    /// The first host's reading of each key whose copies agree.
    pub finals: BTreeMap<String, Reading>,
    /// When the hosts were asked for the last time, monotonic ns.
    pub asked: u64,
    /// Whether all copies agreed then.
    pub agreed: bool,
    /// What was not as it should be.
    pub problems: Vec<String>,
}

impl Held {
    /// Asks all hosts for every key of the record until they agree: on an idle machine within 5 s of `ended`.
    pub fn agreed(fleet: &Fleet, record: &Record, plan: &Plan, ended: u64) -> Self {
        let (hosts, limit) = (plan.hosts, if plan.is_machine_busy { PATIENCE } else { AGREE_LIMIT });
        let mut keys: Vec<String> = record.events.iter().map(|event| event.key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        let deadline = now_ns().max(ended + limit.as_nanos() as u64);
        loop {
            let dumps: Result<Vec<_>, _> = (0..hosts).map(|host| fleet.dump(host, &keys)).collect();
            let asked = now_ns();
            let dumps = match dumps {
                Ok(dumps) => dumps,
                Err(reason) => {
                    let problems = vec![format!("a host cannot be asked what it holds: {reason}")];
                    return Self { asked, problems, ..Self::default() };
                }
            };
            let differs = |index: &usize| dumps.iter().any(|dump| !same(&dumps[0][*index], &dump[*index]));
            let differ: Vec<usize> = (0..keys.len()).filter(differs).collect();
            if differ.is_empty() || asked >= deadline {
                let agreed = differ.is_empty();
                let problems = differ.iter().take(TOLD_MAX).map(|index| {
                    let held =
                        dumps.iter().map(|dump| format!("{} ({} ms)", dump[*index].value, dump[*index].pttl_at(asked)));
                    format!("copies differ after {limit:?}: {}: {}", keys[*index], held.collect::<Vec<_>>().join(" | "))
                });
                let mut problems: Vec<String> = problems.collect();
                if differ.len() > TOLD_MAX {
                    problems.push(format!("copies differ: {} more keys", differ.len() - TOLD_MAX));
                }
                let all = keys.into_iter().zip(dumps[0].iter().cloned()).enumerate();
                let finals = all.filter(|(index, _)| !differ.contains(index)).map(|(_, held)| held).collect();
                return Self { finals, asked, agreed, problems };
            }
            sleep(LOOK_EVERY);
        }
    }

    /// Every host must hold the lease again, with the value that all copies have.
    pub fn holds_lease(&mut self, fleet: &Fleet, hosts: usize) {
        let deadline = now_ns() + PATIENCE.as_nanos() as u64;
        for (key, Reading { value, .. }) in self.finals.iter().filter(|(key, _)| key.starts_with("c:")) {
            for host in 0..hosts {
                let mut answer = fleet.add_nothing(host, key);
                while matches!(answer, Ok((_, true))) && now_ns() < deadline {
                    sleep(LOOK_EVERY);
                    answer = fleet.add_nothing(host, key);
                }
                match answer {
                    Ok((Some(found), false)) if format!("s{found}") == *value => {}
                    other => {
                        self.problems.push(format!("host{host} answers for {key} {other:?}, the copies say {value}"));
                    }
                }
            }
        }
    }
}

/// Equal, or about to end, at the time of the later reading.
fn same(one: &Reading, other: &Reading) -> bool {
    let [first, second] = [one, other].map(|it| it.pttl_at(one.at.max(other.at)));
    let ending = |pttl: i64| pttl == -2 || (0..=ENDING_MS).contains(&pttl);
    if one.value != other.value || (first == -2) != (second == -2) {
        return ending(first) && ending(second);
    }
    if first < 0 || second < 0 { first == second } else { (first - second).abs() <= ENDING_MS }
}
