//! Checks a history of counter calls for linearizability. The checker is pure: it uses no process and no clock.
//!
//! # One chain
//!
//! An increment by `delta` that returned `ret` took the counter from `ret - delta` to `ret`. The calls of an
//! incarnation are valid if they form a *chain*: each call starts from the previous call's result, the first from 0. If
//! one call returned before another started, it must come first.
//!
//! With mixed signs values repeat, so the checker searches for the order. Each process is sequential, so a search state
//! is the number of placed calls per process. The counter's value in that state is the sum of their deltas. A call may
//! come next if it starts from that value and no unplaced call returned before it started. The search visits each state
//! once. It accepts only if a chain exists, and fails as undecided after `STATES_MAX` states.

use std::collections::{BTreeMap, HashMap, HashSet};

/// One finished call. Times are monotonic nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Before it was made.
    pub start: u64,
    /// After it returned.
    pub end: u64,
    /// Host that made it.
    pub host: String,
    /// Process that made it.
    pub pid: u32,
    /// The key.
    pub key: String,
    /// incr, incr_by, incr_ttl or pttl.
    pub op: String,
    /// The increment.
    pub delta: i64,
    /// TTL on creation, ms; 0: none.
    pub ttl_ms: u64,
    /// The result, or `None` for false.
    pub ret: Option<i64>,
    /// Flagged degraded.
    pub degraded: bool,
    /// Creation stamp and origin of the incarnation that counted it. Zeros without the `testing` feature.
    pub incarnation: (u64, u64),
}

/// A call that a process announced and that never returned, because the process was killed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// The key.
    pub key: String,
    /// The requested increment.
    pub delta: i64,
}

/// Everything that was logged in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Finished calls, in no order.
    pub calls: Vec<Call>,
    /// Calls that may or may not have been counted.
    pub unfinished: Vec<Unfinished>,
}

/// States one search may visit: about 100 bytes each.
const STATES_MAX: usize = 20_000_000;

impl History {
    /// Adds one process's log.
    pub fn read(&mut self, log: &str) {
        let mut announced: Option<Unfinished> = None;
        for line in log.lines().filter(|line| !line.starts_with('#')) {
            let fields: Vec<&str> = line.split('\t').collect();
            match fields.as_slice() {
                ["I", _, _, _, key, _, delta] => {
                    announced = Some(Unfinished { key: key.to_string(), delta: delta.parse().unwrap_or_default() });
                }
                [start, end, host, pid, key, op, delta, ttl, ret, degraded, stamp, origin] => {
                    announced = None;
                    self.calls.push(Call {
                        start: start.parse().expect("start"),
                        end: end.parse().expect("end"),
                        host: host.to_string(),
                        pid: pid.parse().expect("pid"),
                        key: super::host::unescape(key),
                        op: op.to_string(),
                        delta: delta.parse().expect("delta"),
                        ttl_ms: ttl.parse().expect("ttl"),
                        ret: if *ret == "F" { None } else { Some(ret.parse().expect("ret")) },
                        degraded: *degraded == "1",
                        incarnation: (stamp.parse().expect("stamp"), origin.parse().expect("origin")),
                    });
                }
                // A killed process may leave a truncated last line. Its announced call stays unfinished.
                _ => {}
            }
        }
        if let Some(mut unfinished) = announced {
            unfinished.key = super::host::unescape(&unfinished.key);
            self.unfinished.push(unfinished);
        }
    }

    /// The increments, by key.
    pub fn increments(&self) -> BTreeMap<&str, Vec<&Call>> {
        let mut keys: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
        for call in self.calls.iter().filter(|call| call.op.starts_with("incr")) {
            keys.entry(&call.key).or_default().push(call);
        }
        keys
    }

    /// Checks that each key's increments form one chain from 0 to its value in `finals`, none degraded or refused.
    pub fn one_count(&self, finals: &BTreeMap<String, i64>) -> Result<(), String> {
        let keys = self.increments();
        for (key, calls) in &keys {
            let end = one_chain(calls).map_err(|reason| format!("{key}: {reason}"))?;
            match finals.get(*key) {
                Some(value) if *value == end => {}
                found => return Err(format!("{key}: the chain ends at {end}, the counter is {found:?}")),
            }
        }
        match finals.keys().find(|key| !keys.contains_key(key.as_str())) {
            Some(key) => Err(format!("{key}: a counter that no call incremented")),
            None => Ok(()),
        }
    }

    /// Checks that every key always has an expiry and never counts past it. Returns the number of incarnations.
    ///
    /// Each incarnation must form one chain from 0, follow the previous one in real time, and not end early.
    /// `resolution_ms` is the slack for the coarse clock.
    pub fn incarnations(&self, ttl_ms: u64, resolution_ms: u64) -> Result<usize, String> {
        if let Some(call) = self.calls.iter().find(|call| call.op == "pttl" && call.ret.is_none_or(|left| left == -1)) {
            return Err(format!("{}: seen without an expiry: {call:?}", call.key));
        }
        let mut count = 0;
        for (key, calls) in self.increments() {
            let mut incarnations: BTreeMap<(u64, u64), Vec<&Call>> = BTreeMap::new();
            for call in calls {
                incarnations.entry(call.incarnation).or_default().push(call);
            }
            if incarnations.contains_key(&(0, 0)) {
                return Err("the module does not report incarnations: not built with `testing`".into());
            }
            count += incarnations.len();
            let fail = |reason: String| format!("{key}: {reason}");
            for (incarnation, calls) in &incarnations {
                one_chain(calls).map_err(|reason| fail(format!("incarnation {incarnation:?}: {reason}")))?;
            }
            check_lifetimes(incarnations.into_values().collect(), ttl_ms, resolution_ms).map_err(fail)?;
        }
        Ok(count)
    }
}

/// Checks that the calls of one incarnation form one chain from 0. Returns the last value.
pub fn one_chain(calls: &[&Call]) -> Result<i64, String> {
    if let Some(call) = calls.iter().find(|call| call.degraded || call.ret.is_none()) {
        return Err(format!("degraded or refused: {call:?}"));
    }
    let mut processes: HashMap<(&str, u32), Vec<&Call>> = HashMap::new();
    for call in calls {
        processes.entry((call.host.as_str(), call.pid)).or_default().push(call);
    }
    let mut rows: Vec<Vec<&Call>> = processes.into_values().collect();
    for row in &mut rows {
        row.sort_by_key(|call| (call.start, call.end));
    }
    Search { rows: &rows, total: calls.len() }.run()
}

struct Search<'a> {
    /// Each process's calls, in the order it made them.
    rows: &'a [Vec<&'a Call>],
    total: usize,
}

/// How many calls of each process are placed.
type Placed = Box<[u32]>;

impl Search<'_> {
    fn run(&self) -> Result<i64, String> {
        let start: Placed = vec![0; self.rows.len()].into();
        let mut seen: HashSet<Placed> = HashSet::from([start.clone()]);
        let mut stack: Vec<(Placed, i128, usize)> = vec![(start.clone(), 0, 0)];
        let mut furthest = (start, 0, 0);
        while let Some((placed, value, depth)) = stack.pop() {
            if depth == self.total {
                return i64::try_from(value).map_err(|_| "the chain leaves 64 bits".to_owned());
            }
            if depth > furthest.2 {
                furthest = (placed.clone(), value, depth);
            }
            for row in self.next(&placed, value) {
                let call = self.rows[row][placed[row] as usize];
                let mut after = placed.clone();
                after[row] += 1;
                if seen.insert(after.clone()) {
                    stack.push((after, value + i128::from(call.delta), depth + 1));
                }
            }
            if seen.len() > STATES_MAX {
                return Err(format!("undecided after {STATES_MAX} states"));
            }
        }
        let waiting: Vec<String> = self.pending(&furthest.0).map(|(_, call)| format!("{call:?}")).collect();
        Err(format!(
            "no order explains the answers: after {} of {} calls, at value {}, none of these can be next:\n  {}",
            furthest.2,
            self.total,
            furthest.1,
            waiting.join("\n  ")
        ))
    }

    /// The first call of each process that is not placed yet.
    fn pending<'b>(&'b self, placed: &'b [u32]) -> impl Iterator<Item = (usize, &'b Call)> {
        self.rows.iter().enumerate().filter_map(|(row, calls)| calls.get(placed[row] as usize).map(|call| (row, *call)))
    }

    /// The processes whose next call can extend the chain.
    fn next(&self, placed: &[u32], value: i128) -> Vec<usize> {
        // A process's calls do not overlap, so its first pending one returns before its later ones.
        let first_end = self.pending(placed).map(|(_, call)| call.end).min().unwrap_or(u64::MAX);
        let fits = |call: &Call| {
            let ret = call.ret.map(i128::from);
            call.start <= first_end && ret.is_some_and(|ret| ret - i128::from(call.delta) == value)
        };
        self.pending(placed).filter(|(_, call)| fits(call)).map(|(row, _)| row).collect()
    }
}

/// Checks that a key's incarnations do not overlap, outlive their expiry or end early.
fn check_lifetimes(mut incarnations: Vec<Vec<&Call>>, ttl_ms: u64, resolution_ms: u64) -> Result<(), String> {
    let ns = |ms: u64| ms * 1_000_000;
    // The call that returned its own delta created the incarnation, between its start and its end. If there are several
    // such calls, take the earliest.
    let creator = |incarnation: &[&Call]| {
        let created = incarnation.iter().filter(|call| call.ret == Some(call.delta)).min_by_key(|call| call.start);
        created
            .map(|call| (call.start, call.end))
            .ok_or_else(|| format!("no call created the incarnation of {:?}", incarnation[0]))
    };
    incarnations.sort_by_key(|incarnation| incarnation.iter().map(|call| call.end).min());
    // Once a call has returned from an incarnation, no later call may count in the previous one.
    for pair in incarnations.windows(2) {
        let first_end = pair[1].iter().map(|call| call.end).min().unwrap_or(u64::MAX);
        if let Some(late) = pair[0].iter().find(|call| call.start > first_end) {
            return Err(format!("counted in an incarnation after a call of the next one had returned: {late:?}"));
        }
    }
    for (index, incarnation) in incarnations.iter().enumerate() {
        let (created_from, created_to) = creator(incarnation)?;
        let expires_at = created_to + ns(ttl_ms + resolution_ms);
        if let Some(late) = incarnation.iter().find(|call| call.start > expires_at) {
            let over = (late.start - created_to) / 1_000_000;
            return Err(format!(
                "counted {over} ms after the incarnation was created, its TTL is {ttl_ms} ms: {late:?}"
            ));
        }
        if let Some(next) = incarnations.get(index + 1) {
            let (_, next_to) = creator(next)?;
            if next_to + ns(resolution_ms) < created_from + ns(ttl_ms) {
                let lived = (next_to.saturating_sub(created_from)) / 1_000_000;
                return Err(format!(
                    "an incarnation of {ttl_ms} ms was replaced after {lived} ms: {:?}",
                    incarnation[0]
                ));
            }
        }
    }
    Ok(())
}
