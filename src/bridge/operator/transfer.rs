//! Reads all keys at their owners, and writes keys there. Unlike other calls, these fail where no owner answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_node::inspect::transfer::{Imported, MESSAGE_BYTES, MESSAGE_RECORDS, Mode, Record, digest_of_slots};
use kv_node::inspect::{self, Answer, Query};
use kv_node::turn;
use kv_request_limits::blocks::{self, BANNED, Target};
use kv_request_limits::{catalog, change};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::placement;
use kv_store::ratelimit::WINDOW_MS_MAX;
use kv_store::record::Key;
use kv_store::segment::table::SLOTS;

use super::limits::index_ms;
use super::walk::{Cursor, NoAnswer};
use crate::bridge::host::{Host, SegmentAccess};
use crate::bridge::lifecycle::launcher::only_attaches;

/// How long a step is repeated. It outlasts a takeover.
const PATIENCE: Duration = Duration::from_secs(5);
/// The pause before a repetition.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Why a step has failed, in words.
enum Failure {
    /// It may succeed in a moment.
    ForNow(String),
    ForGood(String),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Busy | Refusal::NoOwner => Self::ForNow(refusal.to_string()),
            _ => Self::ForGood(refusal.to_string()),
        }
    }
}

fn no_owner() -> Failure {
    Failure::ForNow("some keys have no reachable owner".to_owned())
}

impl Host {
    /// The records at `cursor` (`None`: the start), each with its value, and the next cursor. Together the pages have
    /// every key that exists throughout. The error says why the export cannot go on.
    pub fn export(&self, cursor: Option<Cursor>) -> Result<(Vec<Record>, Option<Cursor>), String> {
        self.patiently(|access| {
            let (page, next) = access.export_page(cursor)?;
            let records = page.into_iter().filter(|it| is_data(it.key())).map(|it| self.with_value(it));
            Ok((records.filter_map(Result::transpose).collect::<Result<_, _>>()?, next))
        })
    }

    /// A read makes the owner of a placeholder fetch the bytes.
    fn with_value(&self, record: Record) -> Result<Option<Record>, Failure> {
        if record.value.is_some() {
            return Ok(Some(record));
        }
        let key = record.key();
        let lost = |_| format!("no reachable host has the value of the key \"{}\"", self.redact(key).escape_ascii());
        let state = self.state_at_owner(key).map_err(lost).map_err(Failure::ForNow)?;
        Ok(state.and_then(|state| Record::of(key, &state)))
    }

    /// Returns the result of each record. The error says why the import cannot go on; some records may be written then.
    pub fn import(&self, records: &[Record], mode: Mode) -> Result<Vec<Imported>, String> {
        let value_max = self.patiently(|access| Ok(access.config.value_max as usize))?;
        // Such a value might not fit into a frame.
        let is_too_long = |record: &Record| record.value.as_ref().is_some_and(|value| value.len() > value_max);
        let too_long = Imported::Refused(Refusal::ValueTooLarge.code());
        let mut results: Vec<_> = records.iter().map(|record| is_too_long(record).then_some(too_long)).collect();
        let of_rules = |(it, _): &(&Record, _)| mode != Mode::Check && it.kind == Kind::Lock as u8;
        for (record, result) in records.iter().zip(&mut results).filter(of_rules) {
            self.patiently(|_| Ok(self.index(record)?))?;
            if result.is_none() {
                *result = self.patiently(|access| Ok(self.merge_catalog(access, record)?))?;
            }
        }
        while results.contains(&None) {
            self.patiently(|access| access.import_some(records, mode, &mut results))?;
        }
        Ok(results.into_iter().flatten().collect())
    }

    /// Adds a page of the catalog to the one that this cluster has. `None`: the record is imported as any other.
    fn merge_catalog(&self, access: &SegmentAccess, record: &Record) -> Result<Option<Imported>, Refusal> {
        let key = record.key();
        let Some(imported) = record.value.as_ref().filter(|_| key.is_limit() && key.name.starts_with(catalog::PREFIX))
        else {
            return Ok(None);
        };
        self.repeat_until_swapped(|| {
            let Some(page) = self.get_at_owner(key)? else { return Ok(Some(None)) };
            let merged = catalog::with_imported(&page, imported, access.store.clock().wall_ms());
            let Some((merged, ttl_ms)) = merged.filter(|(merged, _)| *merged != page) else {
                return Ok(Some(Some(Imported::Exists)));
            };
            let is_swapped =
                self.cas_as(Some(Kind::Lock), key, Some(&page), Some(&merged), Some(ttl_ms.min(WINDOW_MS_MAX)))?;
            Ok(is_swapped.then_some(Some(Imported::Written)))
        })
    }

    /// Lets requests find a block or a change. The source's index would hide those that the target has.
    fn index(&self, record: &Record) -> Result<(), Refusal> {
        let blocked = record.name.strip_prefix(BANNED).and_then(|rest| rest.strip_prefix(b":"));
        let (name, client) = match (blocked, change::parse_key(&record.name)) {
            (Some(client), _) => (blocks::INDEX_KEY, client.to_vec()),
            (_, Some((_, client))) => (change::INDEX_KEY, client),
            (None, None) => return Ok(()),
        };
        let target = (!client.is_empty()).then(|| Target::of_written(client));
        self.add_to_index(Key { name, ..record.key() }, target.as_ref(), index_ms(record.ttl_ms))
    }

    fn patiently<T>(&self, mut step: impl FnMut(&SegmentAccess) -> Result<T, Failure>) -> Result<T, String> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let access = self.access().map_err(|refusal| refusal.to_string())?;
            // A page must not reach the sessions of all namespaces. The command may have the settings of a server.
            if !access.sapi.is_script() && !only_attaches(&access.sapi) {
                return Err("it works in no server, only on the command line".to_owned());
            }
            match step(access) {
                _ if access.is_orphan() => return Err("the server has stopped".to_owned()),
                Ok(done) => return Ok(done),
                Err(Failure::ForNow(_)) if Instant::now() < deadline => std::thread::sleep(PAUSE),
                Err(Failure::ForNow(why) | Failure::ForGood(why)) => return Err(why),
            }
        }
    }
}

/// Whether a key means anything in another cluster.
fn is_data(key: Key<'_>) -> bool {
    let is_index = key.is_limit() && [blocks::INDEX_KEY, change::INDEX_KEY].contains(&key.name);
    !(is_index || key.is_session_lock() || key.is_request_place() || turn::is_key(key))
}

impl SegmentAccess {
    fn export_page(&self, cursor: Option<Cursor>) -> Result<(Vec<Record>, Option<Cursor>), Failure> {
        // The origins are read before the terms. So a slot that moves in between ends the export.
        let origins = self.origins_of_owners()?;
        let owners = if self.clustered { self.owners().ok_or_else(no_owner)? } else { self.segment.origin() };
        let after = |last| origins.iter().copied().filter(|origin| *origin > last).min();
        let start_at = |origin| Cursor { origin, position: 0, owners };
        let cursor = cursor.or_else(|| after(0).map(start_at)).ok_or_else(no_owner)?;
        if cursor.owners != owners {
            return Err(Failure::ForGood("keys have moved, because a host has joined, left or reloaded".to_owned()));
        }
        let slots = digest_of_slots(self.segment.table(), |slot| origins[usize::from(slot)] == cursor.origin);
        match self.ask_as_owner(cursor.origin, &Query::Export { position: cursor.position, slots })? {
            Answer::Export(records, Some(position)) => Ok((records, Some(Cursor { position, ..cursor }))),
            Answer::Export(records, None) => Ok((records, after(cursor.origin).map(start_at))),
            _ => Err(no_owner()),
        }
    }

    /// Sends one message to each owner of records without a result.
    fn import_some(&self, records: &[Record], mode: Mode, results: &mut [Option<Imported>]) -> Result<(), Failure> {
        let origins = self.origins_of_owners()?;
        let mut messages = BTreeMap::<u64, (Vec<usize>, usize)>::new();
        for (at, record) in records.iter().enumerate().filter(|(at, _)| results[*at].is_none()) {
            let (numbers, bytes) = messages.entry(origins[usize::from(placement::slot(&record.name))]).or_default();
            if numbers.len() < MESSAGE_RECORDS && *bytes < MESSAGE_BYTES {
                numbers.push(at);
                *bytes += record.size();
            }
        }
        for (origin, (numbers, _)) in messages {
            let query = Query::Import(numbers.iter().map(|at| records[*at].clone()).collect(), mode);
            match self.ask_as_owner(origin, &query)? {
                Answer::Import(imported) if imported.len() == numbers.len() => {
                    numbers.into_iter().zip(imported).for_each(|(at, result)| results[at] = Some(result));
                }
                _ => return Err(no_owner()),
            }
        }
        Ok(())
    }

    /// For each slot, the segment of its owner.
    fn origins_of_owners(&self) -> Result<Vec<u64>, Failure> {
        let table = self.segment.table();
        let origin = |slot| match self.clustered {
            true => Some(table.member(table.owner(slot).index()?).origin()),
            false => Some(self.segment.origin()),
        };
        (0..SLOTS as u16).map(origin).collect::<Option<_>>().ok_or_else(no_owner)
    }

    fn ask_as_owner(&self, origin: u64, query: &Query) -> Result<Answer, Failure> {
        if !self.clustered {
            return Ok(inspect::answer(&self.store, query)?);
        }
        self.inspect_by_node(origin, query).map_err(|why| {
            let member = self.segment.table().members.iter().find(|it| it.origin() == origin);
            let host = member.map_or_else(|| "a host".to_owned(), |member| member.node_id.get());
            Failure::ForNow(match why {
                NoAnswer::EarlierRelease => format!("{host} is stopping, or runs a release before 0.4"),
                NoAnswer::Unreachable => {
                    format!("{host} does not answer, has no quorum, or runs 0.4.0 with a lower ephpm_kv.value_max")
                }
            })
        })
    }
}
