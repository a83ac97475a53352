//! One page of a walk: selects keys, and lists, counts or deletes them.

use std::borrow::Cow;

use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Key, SESSION_PREFIX, SESSION_USER_END, Stamp, Term};
use kv_store::store::{Store, Ttl, Value, Walk, WriteRole};
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::pattern::Pattern;
use super::redact::{LOOKUP_WORK, redact};
use crate::turn;

/// The work of one page, in entries. It takes about a millisecond, and its keys fit in a frame.
pub(super) const BUDGET: usize = 8_192;

/// The keys that a walk selects in its namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// Scripts' keys that match this pattern, with session ids masked.
    Pattern(Vec<u8>),
    /// Scripts' keys with this prefix. A count masks session ids first, so that it cannot be used to guess one.
    Prefix(Vec<u8>),
    /// The limits of this client.
    Client(Vec<u8>),
    /// PHP's sessions.
    Sessions,
    /// The keys that name the user of an existing session, with their values.
    SessionUsers,
    /// Scripts' keys of the kind lock, without the turns of waiters. Session ids are masked.
    Locks,
}

/// What happens to the selected keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Action {
    List,
    Count,
    Delete,
}

/// The request for a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuery {
    /// `None`: every namespace.
    pub namespace: Option<Vec<u8>>,
    /// Which keys.
    pub selection: Selection,
    /// What to do with them.
    pub action: Action,
    /// Only keys that this host owns.
    pub owned: bool,
    /// Where the walk goes on; first 0.
    pub position: u64,
    /// The page ends after so many keys.
    pub keys_max: u32,
    /// It may have more, so that the lower half of the next position is 0.
    pub whole_groups: bool,
    /// The stamp of the drain's call that walks this prefix. The page then has the expired counters that it waits for.
    #[serde(deserialize_with = "none_if_missing", skip_serializing_if = "Option::is_none")]
    pub drain_call: Option<Stamp>,
}

/// A query without a value ends before this field.
fn none_if_missing<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Stamp>, D::Error> {
    Ok(Option::deserialize(from).unwrap_or_default())
}

/// A listed key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Its namespace, if the query has none.
    pub namespace: Vec<u8>,
    /// Its name.
    pub name: Vec<u8>,
    /// Its value, for [`Selection::SessionUsers`].
    pub value: Vec<u8>,
}

/// A page. It may be empty and still have a next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The listed keys.
    pub found: Vec<Found>,
    /// How many keys were selected, or deleted.
    pub count: u64,
    /// The next position; `None`: the walk has ended.
    pub next: Option<u64>,
}

pub(super) fn page(store: &Store, query: &PageQuery) -> Result<Page, Refusal> {
    let is_scripts = |key: Key<'_>| !key.is_limit() && !key.name.starts_with(SESSION_PREFIX);
    let mut page = match &query.selection {
        Selection::Pattern(pattern) => {
            let pattern = Pattern::new(pattern);
            walk(store, query, &pattern.prefix(), |key, work| {
                is_scripts(key).then(|| redact(Some(store), key, work)).filter(|name| pattern.matches(name, work))
            })
        }
        Selection::Prefix(prefix) => walk(store, query, prefix, |key, work| match query.action {
            _ if !is_scripts(key) => None,
            Action::Count => Some(redact(Some(store), key, work)).filter(|name| name.starts_with(prefix)),
            _ => Some(key.name.into()),
        }),
        Selection::Client(client) => {
            let client = Client::new(client);
            walk(store, query, b"", |key, _| (key.is_limit() && client.has(store, key)).then(|| key.name.into()))
        }
        Selection::Sessions => walk(store, query, SESSION_PREFIX, |key, _| key.is_session().then(Cow::default)),
        Selection::SessionUsers => {
            walk(store, query, SESSION_PREFIX, |key, _| key.is_session_user().then(|| key.name.into()))
        }
        Selection::Locks => {
            let mut refusal = None;
            let page = walk(store, query, b"", |key, work| {
                *work += LOOKUP_WORK;
                let mut kind = || store.state_up_to(key, 0).inspect_err(|it| refusal = Some(*it)).ok()??.kind;
                let is_lock = is_scripts(key) && !turn::is_key(key) && kind() == Some(Kind::Lock);
                is_lock.then(|| redact(Some(store), key, work))
            });
            refusal.map_or(page, Err)
        }
    }?;
    let namespace = query.namespace.as_deref().unwrap_or_default();
    if query.selection == Selection::SessionUsers {
        for found in &mut page.found {
            found.value = user_of(store, Key { namespace, name: &found.name })?;
        }
        page.found.retain(|found| !found.value.is_empty());
    } else if query.action == Action::Delete {
        page.count = 0;
        for found in page.found.drain(..) {
            let key = Key { namespace, name: &found.name };
            page.count += u64::from(store.del(key, owner_role(store, key)?)?);
        }
    }
    Ok(page)
}

/// `select` gets each key with `prefix`. It returns the name to list, and may add to the work.
fn walk(
    store: &Store,
    query: &PageQuery,
    prefix: &[u8],
    mut select: impl for<'k> FnMut(Key<'k>, &mut usize) -> Option<Cow<'k, [u8]>>,
) -> Result<Page, Refusal> {
    if let (Some(call), Some(namespace)) = (query.drain_call, &query.namespace) {
        store.cover(Key { namespace, name: prefix }, call);
    }
    let mut found = Vec::new();
    let mut count = 0;
    let next = store.walk_keys(
        query.position,
        BUDGET,
        Walk { measures: false, whole_groups: query.whole_groups, with_owed: query.drain_call.is_some() },
        |entry| {
            let key = entry.key;
            let mut work = key.name.len() / 8;
            // For a few bytes, these loops are several times faster than a call of memcmp.
            let is_candidate = key.name.iter().take(prefix.len()).eq(prefix)
                && query.namespace.as_ref().is_none_or(|it| it.iter().eq(key.namespace));
            if !is_candidate || query.owned && !store.table().owns(key.slot()) {
                return work / 8;
            }
            if let Some(name) = select(key, &mut work) {
                count += 1;
                if query.action != Action::Count {
                    let namespace = if query.namespace.is_none() { key.namespace.to_vec() } else { Vec::new() };
                    found.push(Found { namespace, name: name.into_owned(), value: Vec::new() });
                }
            }
            if found.len() >= query.keys_max as usize { BUDGET } else { work }
        },
    )?;
    Ok(Page { found, count, next })
}

/// The value of a user's key; empty if its session has ended.
fn user_of(store: &Store, key: Key<'_>) -> Result<Vec<u8>, Refusal> {
    let session = Key { name: &key.name[..=key.name.len() - SESSION_USER_END.len()], ..key };
    if store.ttl(session)? == Ttl::NoKey {
        return Ok(Vec::new());
    }
    Ok(store
        .read(key, |value| if let Value::Bytes(bytes) = value { bytes.into_owned() } else { Vec::new() })?
        .unwrap_or_default())
}

/// Error: NoOwner, unless this host owns `key` under the lease.
pub(super) fn owner_role(store: &Store, key: Key<'_>) -> Result<WriteRole, Refusal> {
    let own_term = || store.table().own_term(key.slot()).filter(|_| store.holds_lease());
    let term = if store.options().clustered { own_term().ok_or(Refusal::NoOwner)? } else { Term::NONE };
    Ok(WriteRole::Owner { term })
}
