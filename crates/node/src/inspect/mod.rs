//! Answers an operator's questions about one host's segment. See `docs/design/inspection.md`.
//!
//! A PHP thread answers for its own host, and a node for the others. Queries and answers travel in the postcard format:
//! add variants at the end, and change none.

mod client;
mod memory_log;
mod page;
mod pattern;
mod redact;
pub mod transfer;
mod usage;

use std::sync::atomic::Ordering::SeqCst;

use kv_store::error::Refusal;
use kv_store::metrics::Path;
use kv_store::placement;
use kv_store::record::Key;
use kv_store::segment::hits::Counts;
use kv_store::segment::refusals::Refused;
use kv_store::segment::samples::Totals;
use kv_store::store::{Store, Versioned};
pub use memory_log::report_memory;
pub use page::{Action, Found, Page, PageQuery, Selection};
pub use redact::{MASK, redact};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use transfer::{Imported, Mode, Record};
pub use usage::{Group, usage};

/// A question to one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Lists, counts or deletes some keys.
    Page(PageQuery),
    /// The limits that have refused hits there.
    Refusals,
    /// Its version, state and activity.
    Report,
    /// The version of a key that it owns: namespace, name, and the version that the caller knows.
    Version(Vec<u8>, Vec<u8>, u64),
    /// How many places of a semaphore may have a holder: namespace and name.
    Width(Vec<u8>, Vec<u8>),
    /// What its report lacks.
    Supplement,
    /// The next records of the slots that it owns.
    Export {
        /// Where the walk goes on; first 0.
        position: u64,
        /// The [digest](transfer::digest_of_slots) of the slots that the caller expects there.
        slots: u64,
    },
    /// Imports records that it owns.
    Import(Vec<Record>, Mode),
    /// Requests a snapshot, or asks about the request with this number.
    Save(Option<u64>),
}

/// The answer to the [`Query`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "see `Query`")]
pub enum Answer {
    Page(Page),
    Refusals(Vec<Refused>),
    Report(Report),
    Version(Versioned),
    Width(u32),
    Supplement(Supplement),
    Export(Vec<Record>, Option<u64>),
    Import(Vec<Imported>),
    Save(Saving),
}

/// How far a requested snapshot is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saving {
    /// The number of the request.
    pub request: u64,
    /// A write that began after the request has ended.
    pub has_ended: bool,
    /// The path; empty: the host writes no snapshots.
    pub file: String,
    /// Why the last write failed; empty after a success.
    pub error: String,
}

/// A host's account of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `ephpm_kv_hosts()`")]
pub struct Report {
    pub version: String,
    pub state: String,
    pub reason: String,
    pub entries: u64,
    pub memory_used: u64,
    pub memory_total: u64,
    /// Totals with their age in milliseconds. The last ones are of this moment.
    pub history: Vec<(u64, Totals)>,
}

/// The part of a host's account that came after the bytes of [`Report`] were released.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplement {
    /// Its `ephpm_kv.zone`.
    pub zone: String,
    /// Its hits and misses, as in [`Report::history`].
    pub hit_history: Vec<(u64, Counts)>,
}

impl Supplement {
    /// That of this host.
    pub fn of(store: &Store) -> Self {
        let hits = &store.segment().appendix().hits;
        let mut hit_history = hits.samples.list(store.now_ms());
        hit_history.push((0, hits.totals()));
        Self { zone: store.annex().zone.get(), hit_history }
    }
}

/// Answers a query, with bounded work. Errors: Damaged, Busy; NoOwner if the query is for an owner.
pub fn answer(store: &Store, query: &Query) -> Result<Answer, Refusal> {
    let table = store.table();
    let annex = store.annex();
    let now_ms = store.now_ms();
    Ok(match query {
        Query::Page(query) => Answer::Page(page::page(store, query)?),
        Query::Refusals => Answer::Refusals(annex.refusals.list(now_ms)),
        Query::Version(_, name, _) if !table.owns(placement::slot(name)) || !table.holds_lease(now_ms) => {
            return Err(Refusal::NoOwner);
        }
        Query::Version(namespace, name, last) => {
            Answer::Version(store.versioned(Key { namespace, name }, *last, true)?)
        }
        Query::Width(namespace, name) => Answer::Width(store.semaphore_width(Key { namespace, name })),
        Query::Supplement => Answer::Supplement(Supplement::of(store)),
        Query::Export { position, slots } => {
            let (records, next) = transfer::export(store, *position, *slots)?;
            Answer::Export(records, next)
        }
        Query::Import(records, mode) => Answer::Import(transfer::import(store, records, *mode)?),
        Query::Save(_) if store.segment().is_damaged() => return Err(Refusal::Damaged),
        Query::Save(request) => {
            let appendix = store.segment().appendix();
            let status = &annex.snapshot;
            let request = request.unwrap_or_else(|| appendix.saves_requested.fetch_add(1, SeqCst).wrapping_add(1));
            let has_ended = appendix.saves_ended.load(SeqCst) >= request;
            Answer::Save(Saving { request, has_ended, file: status.path.get(), error: status.error.get() })
        }
        Query::Report => {
            let stats = store.stats();
            Answer::Report(Report {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                state: table.state().name().to_owned(),
                reason: table.current_reason(now_ms),
                entries: stats.entries,
                memory_used: stats.bytes_used,
                memory_total: stats.bytes_total,
                history: annex.samples.list(now_ms).into_iter().chain([(0, totals(store))]).collect(),
            })
        }
    })
}

/// The bytes of a query or an answer.
pub fn encode(message: &impl Serialize) -> bytes::Bytes {
    postcard::to_allocvec(message).expect("postcard encodes these types").into()
}

/// Decodes them; `None`: they are invalid, or of a later release.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

/// Samples the host's activity, if that is due. Otherwise it costs a clock read and one load.
#[inline]
pub fn sample_if_due(store: &Store) {
    let now_ms = store.now_ms();
    store.annex().samples.take_if_due(now_ms, || {
        let hits = &store.segment().appendix().hits;
        hits.samples.take_if_due(now_ms, || hits.totals());
        totals(store)
    });
}

fn totals(store: &Store) -> Totals {
    let [local, remote, degraded] = Path::ALL.map(|path| store.metrics().all_ops(path));
    [local + remote + degraded, remote, degraded, store.segment().rejected(), store.stats().bytes_used]
}
