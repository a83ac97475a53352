//! Compares the counters of one process with the model of one host, in every fault but a kill.

use support::one_host::{Answer, Call, Function, Key};

use crate::checker::{Finding, Troubles, line};
use crate::held::Reading;
use crate::plan::Fault;
use crate::record::{Event, Out};
use crate::run::Run;

/// The TTLs of these keys outlast the run, and differ by far more than this.
const SLACK_MS: u64 = 20_000;

const MS: u64 = 1_000_000;

fn call_of(run: &Run, event: &Event) -> Call {
    let ttl_ms = (event.ttl_ms != 0).then_some(event.ttl_ms);
    let function = match event.op.as_str() {
        "del" => Function::Del,
        "expire" => Function::Expire { ttl_ms },
        "get_fresh" => Function::Get,
        _ => Function::Incr { by: event.delta(), ttl_ms },
    };
    // A paused process may hold the key's shard. `expire` answers `false` then, as for a missing key.
    let may_be_busy = run.spans.iter().any(|span| {
        let is_own = matches!(span.fault, Fault::StopNode(host) | Fault::StopHost(host) if host == event.host);
        is_own && span.from <= event.end && event.start <= span.to
    });
    let answer = match (function, &event.out) {
        (Function::Expire { .. } | Function::Get, Out::Bool(false) | Out::Null) if may_be_busy => Answer::Unknown,
        (Function::Incr { .. } | Function::Del, Out::Bool(false)) => Answer::Refused,
        (Function::Incr { .. }, _) if event.degraded => Answer::Estimate,
        _ if event.degraded => Answer::Degraded,
        (Function::Del, Out::Int(count)) => Answer::Found(*count != 0),
        (_, Out::Int(value)) => Answer::Value(*value),
        (_, Out::Text(text)) => Answer::Value(text.parse().expect("a number")),
        (_, Out::Bool(found)) => Answer::Found(*found),
        (_, Out::Null) => Answer::Found(false),
    };
    Call { function, from: event.start / MS, until: event.end / MS, answer }
}

fn judge(run: &Run, events: &[&Event], Reading { value, pttl, at }: &Reading) -> Result<(), String> {
    let mut model = Key::with_slack(SLACK_MS);
    for event in events {
        model.play(&call_of(run, event)).map_err(|why| format!("{}: {why}", line(run, event)))?;
    }
    let value = value.strip_prefix('s').map(|text| text.parse().expect("a number"));
    model.ends_as(value.map(|value| (value, u64::try_from(*pttl).ok())), at / MS)
}

/// Each key ends as on one host, unless its process was killed, or a host or node before the key had settled.
pub fn as_on_one_host(run: &Run, troubles: &Troubles) -> Finding {
    let mut finding = Finding::new(1, "as on one host");
    let (keys, calm) = (run.record.by_key("m:"), troubles.stretches(run));
    for (key, events) in &keys {
        let (first, last) = (events[0], events[events.len() - 1]);
        let from = calm.iter().rfind(|(from, _)| *from <= first.start).map_or(0, |(_, to)| first.start.min(*to));
        let to = calm.iter().find(|(_, to)| last.end + 1_000 * MS <= *to).map_or(u64::MAX, |(it, _)| last.end.max(*it));
        let is_hit = run
            .spans
            .iter()
            .any(|span| span.fault.may_lose() && span.from <= to.saturating_add(1_000 * MS) && from <= span.to);
        let is_open = run.record.open.iter().any(|open| open.key == *key);
        if let Some(reading) = run.held.finals.get(*key).filter(|_| !is_hit && !is_open) {
            let result = judge(run, events, reading);
            finding.check(result.is_ok(), || format!("{key}: {}", result.unwrap_err()));
        }
    }
    finding.notes.push(format!("{} of {} keys had to be exact", finding.checked, keys.len()));
    finding
}
