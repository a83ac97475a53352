//! Injected faults, in test builds only. They prove that the checkers of the tests can fail.
//!
//! `EPHPM_KV_INJECT=NAME:N` injects the named fault at every N-th opportunity.
//! Each injection writes the file `EPHPM_KV_INJECTED`, if that is set.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kv_net::dataplane::Answer;
use kv_net::wire::message::{Call, Reply, Request, Response};
use kv_store::record::{Body, KeyBuf, KeyState};
use kv_store::segment::table::Owner;
use kv_store::store::{Op, Outcome, Store, Value};
use parking_lot::Mutex;

/// The name of the fault, and N.
static FAULT: LazyLock<Option<(String, u64)>> = LazyLock::new(|| {
    let text = std::env::var("EPHPM_KV_INJECT").ok()?;
    let (name, every) = text.split_once(':')?;
    Some((name.to_owned(), every.parse().ok().filter(|every| *every > 0)?))
});

fn period(fault: &str) -> Option<u64> {
    FAULT.as_ref().filter(|(name, _)| name == fault).map(|(_, every)| *every)
}

/// Counts an opportunity for `fault`. Returns whether to inject it now.
fn is_due(fault: &str) -> bool {
    static OPPORTUNITIES: AtomicU64 = AtomicU64::new(1);
    is_due_at(fault, || OPPORTUNITIES.fetch_add(1, Ordering::Relaxed))
}

/// For a fault that the key's next copy would mend: it hits every copy in every N-th slot.
fn is_due_for(fault: &str, key: &KeyBuf) -> bool {
    is_due_at(fault, || key.slot().into())
}

fn is_due_at(fault: &str, number: impl FnOnce() -> u64) -> bool {
    let is_due = period(fault).is_some_and(|every| number().is_multiple_of(every));
    if is_due && let Some(file) = std::env::var_os("EPHPM_KV_INJECTED") {
        std::fs::write(file, fault).expect("the test's folder is writable");
    }
    is_due
}

/// `lock-kept`: a session's last write must leave the lock to the close, which can then keep it.
pub fn may_keep_lock() -> bool {
    period("lock-kept").is_some()
}

/// `lock-kept`: whether this request closes its session and keeps the lock.
pub fn keeps_lock() -> bool {
    is_due("lock-kept")
}

/// Panics once for each time that the file `EPHPM_KV_TEST_PANIC_FILE` is made.
pub(super) fn panic_if_asked() {
    static FILE: LazyLock<Option<std::ffi::OsString>> = LazyLock::new(|| std::env::var_os("EPHPM_KV_TEST_PANIC_FILE"));
    assert!(FILE.as_ref().is_none_or(|file| std::fs::remove_file(file).is_err()), "a test has asked for it");
}

/// Answers an increment without counting it. `drop` (the owner) and `slip` (a frozen slot) return the next value, `repeat`
/// the current one.
fn false_reply(store: &Store, call: &Call) -> Option<Reply> {
    let Op::Incr { deltas, .. } = &call.op else { return None };
    let slot = call.key.slot();
    let owns = store.table().owns(slot);
    let adds = if owns { is_due("drop") } else { store.table().owner(slot) == Owner::Frozen && is_due("slip") };
    if !(adds || owns && is_due("repeat")) {
        return None;
    }
    let count = |value: Value<'_>| if let Value::Int(count) = value { count } else { 0 };
    let mut value = store.read(call.key.as_key(), count).ok()??;
    let values = deltas.iter().map(|delta| {
        value += if adds { *delta } else { 0 };
        Ok(value)
    });
    Some(Reply { outcome: Outcome::Values(values.collect()), state: None, degraded: false })
}

/// `resurrect`: the state that comes back after this delete.
fn to_resurrect(store: &Store, call: &Call) -> Option<KeyState> {
    let key = call.key.as_key();
    period("resurrect").filter(|_| call.op == Op::Del && store.table().owns(key.slot()))?;
    let state = store.state(key).ok()?.filter(|state| !state.is_tombstone())?;
    is_due("resurrect").then(|| KeyState { key: call.key.clone(), state })
}

/// `share-dropped` and `share-twice`: the shares of this host, or else of the others, count nothing, or twice.
fn corrupt_shares(store: &Store, copy: &mut KeyState, are_own: bool) {
    let Body::Counter(shares) = &mut copy.state.body else { return };
    let origin = store.origin();
    for share in shares.list.iter_mut().filter(|share| share.amount != 0 && share.name.is_of(origin) == are_own) {
        let factor = if is_due_for("share-dropped", &copy.key) {
            0
        } else if is_due_for("share-twice", &copy.key) {
            2
        } else {
            continue;
        };
        // Without a later time, another delivery of the same share would win.
        share.read_at = share.read_at.next();
        share.amount = share.amount.wrapping_mul(factor);
    }
}

/// `stale`: a copy gets the new stamp and keeps its previous bytes.
fn corrupt_bytes(copy: &mut KeyState) {
    // The last bytes of each replicated key.
    static PREVIOUS: Mutex<BTreeMap<KeyBuf, Bytes>> = Mutex::new(BTreeMap::new());
    if period("stale").is_some()
        && let Body::Bytes(bytes) = &mut copy.state.body
        && let Some(previous) = PREVIOUS.lock().insert(copy.key.clone(), bytes.clone())
        && previous != *bytes
        && is_due_for("stale", &copy.key)
    {
        *bytes = previous;
    }
}

/// Lets `serve` answer the request of a peer, and corrupts some requests and answers.
pub(super) fn corrupt(store: &Store, mut request: Request, serve: impl FnOnce(Request) -> Answer) -> Answer {
    let mut deleted = None;
    match &mut request {
        Request::Call(call) => match false_reply(store, call) {
            Some(reply) => return Answer::Now(Response::Reply(reply)),
            None => deleted = to_resurrect(store, call),
        },
        Request::Direct(direct) => deleted = direct.calls.iter().find_map(|call| to_resurrect(store, call)),
        Request::Handoff(copies) => {
            for copy in copies {
                if copy.state.diverged.is_none() {
                    corrupt_shares(store, copy, false);
                }
            }
        }
        Request::Replicate(batch) => {
            // `lose`: the node acknowledges a copy and does not store it.
            batch.copies.retain(|_| !is_due("lose"));
            batch.copies.iter_mut().for_each(corrupt_bytes);
        }
        _ => {}
    }
    let is_seal = matches!(request, Request::Seal(..));
    let mut answer = serve(request);
    // A fold would mend the owner's shares with these readings.
    if is_seal && let Answer::Now(Response::Page { copies, .. }) = &mut answer {
        copies.iter_mut().for_each(|copy| corrupt_shares(store, copy, true));
    }
    if let Some(mut copy) = deleted
        && let Ok(Some(tombstone)) = store.state(copy.key.as_key())
    {
        copy.state.term = tombstone.term;
        copy.state.stamp = tombstone.stamp.next();
        store.apply_copy(&copy, false);
    }
    answer
}
