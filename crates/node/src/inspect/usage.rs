//! Says what takes a host's memory, by namespace, kind and the first word of the keys.

use std::collections::BTreeMap;

use kv_store::error::Refusal;
use kv_store::record::{LIMIT_PREFIX, SESSION_PREFIX};
use kv_store::store::{Store, Walk};

/// Further prefixes count as the empty one.
const GROUPS_MAX: usize = 2_000;
/// A prefix is shorter than any session id.
const PREFIX_MAX: usize = 21;

/// Keys that are alike.
#[allow(missing_docs, reason = "the fields are those of `ephpm_kv_usage()`")]
pub struct Group {
    pub namespace: Vec<u8>,
    pub kind: &'static str,
    pub prefix: Vec<u8>,
    pub entries: u64,
    pub bytes: u64,
}

/// The groups of this host's live entries, largest first. Errors: Busy, Damaged.
pub fn usage(store: &Store) -> Result<Vec<Group>, Refusal> {
    let mut groups = BTreeMap::new();
    store.walk_keys(0, usize::MAX, Walk { measures: true, whole_groups: false, with_owed: true }, |entry| {
        let key = entry.key;
        let kind = match () {
            () if key.is_limit() => "limits",
            () if key.name.starts_with(SESSION_PREFIX) => "sessions",
            () if entry.is_counter => "counters",
            () => "values",
        };
        let namespace = key.namespace.strip_prefix(&[LIMIT_PREFIX]).unwrap_or(key.namespace);
        let name = |prefix| [kind.as_bytes(), &[namespace.len() as u8], namespace, prefix].concat();
        let mut prefix = prefix_of(key.name);
        if groups.len() >= GROUPS_MAX && !groups.contains_key(&name(prefix)) {
            prefix = b"";
        }
        let empty = || Group { namespace: namespace.into(), kind, prefix: prefix.into(), entries: 0, bytes: 0 };
        let group = groups.entry(name(prefix)).or_insert_with(empty);
        group.entries += 1;
        group.bytes += entry.bytes as u64;
        0
    })?;
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| std::cmp::Reverse(group.bytes));
    Ok(groups)
}

/// Up to the first colon, or else another separator. A short name without one ends before its first digit.
fn prefix_of(name: &[u8]) -> &[u8] {
    let head = &name[..name.len().min(PREFIX_MAX)];
    let after = |separators: &[u8]| head.iter().position(|byte| separators.contains(byte)).map(|at| at + 1);
    let letters =
        if name.len() <= PREFIX_MAX { head.iter().take_while(|byte| !byte.is_ascii_digit()).count() } else { 0 };
    &head[..after(b":").or_else(|| after(b"_./|-")).unwrap_or(letters)]
}
