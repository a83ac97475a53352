//! An owner's part of an export and of an import. See `docs/design/inspection.md`.

use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Key, NAMESPACE_LEN_MAX, State};
use kv_store::segment::table::{SLOTS, Table};
use kv_store::store::{Op, Store, Ttl, Walk, text_of};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::page::{BUDGET, owner_role};

/// A message ends with the record that brings it to so many bytes.
pub const MESSAGE_BYTES: usize = 256 << 10;

/// Most records of a message. The node answers no call while it reads or writes them.
pub const MESSAGE_RECORDS: usize = 256;

/// A key without its history: no shares, stamps or terms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its namespace in the store.
    pub namespace: Vec<u8>,
    /// Its name.
    pub name: Vec<u8>,
    /// The number of its [`Kind`].
    pub kind: u8,
    /// Its remaining time in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Its bytes, or a counter's total in decimal. `None`: the owner has only a placeholder so far.
    pub value: Option<Vec<u8>>,
}

impl Record {
    /// `None`: the key is deleted.
    pub fn of(key: Key<'_>, state: &State) -> Option<Self> {
        (!state.is_tombstone()).then(|| Self {
            namespace: key.namespace.to_vec(),
            name: key.name.to_vec(),
            kind: state.kind.unwrap_or(state.body.usual_kind()) as u8,
            ttl_ms: state.ttl_ms,
            value: text_of(state).map(Vec::from),
        })
    }

    /// Its key.
    pub fn key(&self) -> Key<'_> {
        Key { namespace: &self.namespace, name: &self.name }
    }

    /// Whether a script could have made its key.
    pub fn has_valid_key(&self) -> bool {
        let key = self.key();
        key.is_valid() && (key.is_limit() || key.namespace.len() < NAMESPACE_LEN_MAX) && !key.is_ledger()
    }

    /// The bytes of its key and its value.
    pub fn size(&self) -> usize {
        self.namespace.len() + self.name.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// What an import does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// It writes the key unless that exists.
    Add,
    /// It writes the key.
    Replace,
    /// It only looks whether the key exists.
    Check,
}

/// The result of the import of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Imported {
    /// The key has the record's value now.
    Written,
    /// The key exists, and is unchanged.
    Exists,
    /// Of [`Mode::Check`]: the key does not exist.
    Missing,
    /// The record's time had ended.
    Expired,
    /// No key can be like the record.
    Invalid,
    /// The [number of a refusal](Refusal::code).
    Refused(u8),
}

/// A hash of the slots that `is_meant` selects, with their terms.
pub fn digest_of_slots(table: &Table, is_meant: impl Fn(u16) -> bool) -> u64 {
    let hash = |slot: u16| xxh3_64_with_seed(&slot.to_le_bytes(), table.term(slot).to_bits());
    (0..SLOTS as u16).filter(|slot| is_meant(*slot)).map(hash).fold(0, u64::wrapping_add)
}

/// The next records of this host's slots, and the next position. In a cluster only the node may call it, so that no slot
/// moves meanwhile. Errors: Busy, Damaged; NoOwner without the lease, or if `slots` is not the digest of this host's slots.
pub(super) fn export(store: &Store, position: u64, slots: u64) -> Result<(Vec<Record>, Option<u64>), Refusal> {
    let table = store.table();
    let clustered = store.options().clustered;
    let is_owner = || store.holds_lease() && digest_of_slots(table, |it| table.owns(it)) == slots;
    if clustered && !is_owner() {
        return Err(Refusal::NoOwner);
    }
    let (mut records, mut bytes, mut failure) = (Vec::new(), 0, None);
    let next = store.walk_keys(position, BUDGET, Walk::default(), |entry| {
        if clustered && !table.owns(entry.key.slot()) {
            return 0;
        }
        match store.state(entry.key) {
            Ok(Some(state)) => {
                bytes += entry.key.name.len() + state.byte_len().unwrap_or(0) as usize;
                records.extend(Record::of(entry.key, &state));
            }
            Ok(None) => {}
            Err(refusal) => failure = Some(refusal),
        }
        if failure.is_some() || bytes >= MESSAGE_BYTES || records.len() >= MESSAGE_RECORDS { BUDGET } else { 0 }
    })?;
    failure.map_or(Ok((records, next)), Err)
}

/// Imports the first [`MESSAGE_RECORDS`] as their owner. Errors (some may be written): Busy, Damaged, NoOwner.
pub(super) fn import(store: &Store, records: &[Record], mode: Mode) -> Result<Vec<Imported>, Refusal> {
    let import = |record| match import_one(store, record, mode) {
        Err(refusal @ (Refusal::MemoryFull | Refusal::ValueTooLarge)) => Ok(Imported::Refused(refusal.code())),
        result => result,
    };
    records.iter().take(MESSAGE_RECORDS).map(import).collect()
}

fn import_one(store: &Store, record: &Record, mode: Mode) -> Result<Imported, Refusal> {
    let kind = Kind::from_code(record.kind).filter(|kind| !kind.is_tombstone());
    let Some(value) = record.value.as_deref().filter(|_| kind.is_some() && record.has_valid_key()) else {
        return Ok(Imported::Invalid);
    };
    let key = record.key();
    let ttl_ms = record.ttl_ms;
    let role = owner_role(store, key)?;
    let add = || Op::SetNx { value: value.to_vec().into(), ttl_ms, kind };
    Ok(match mode {
        _ if ttl_ms == Some(0) => Imported::Expired,
        Mode::Replace => store.set_as(kind, key, value, ttl_ms, role).map(|()| Imported::Written)?,
        Mode::Add if store.execute(key, &add(), role).into_bool()? => Imported::Written,
        Mode::Check if store.ttl(key)? == Ttl::NoKey => Imported::Missing,
        Mode::Add | Mode::Check => Imported::Exists,
    })
}
