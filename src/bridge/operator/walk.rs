//! Walks over the keys of a cluster, page by page: over this host's copies if it has all, otherwise owner by owner.

use std::time::{Duration, Instant};

use kv_net::wire::message::{Request, Response};
use kv_node::INSPECT_TIMEOUT;
use kv_node::inspect::{self, Action, Answer, Found, Page, PageQuery, Query, Selection};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::record::Key;
use kv_store::segment::table::{Owner, SLOTS};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bridge::host::{Host, SegmentAccess};

/// Keys in a page that a function reads for itself.
const PAGE_KEYS: u32 = 1_000;
/// Keys that an owner deletes at a time. Its node answers no call meanwhile.
const DELETE_KEYS: u32 = 32;
/// How often a whole walk may start again because slots have moved. Then it uses this host's copies.
const RESTARTS_MAX: u32 = 3;

/// The bits of an integer cursor that number the group of buckets.
const GROUP_BITS: u32 = 28;

/// Where a walk looks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// At all keys of the cluster.
    Cluster,
    /// At the keys that this host holds.
    Local,
    /// At each owner, so that no write of the last moments is missed.
    Owners,
}

/// A position in a walk. Any host of the cluster can go on from it.
#[derive(Clone, Copy)]
pub struct Cursor {
    /// The segment that is being walked.
    pub(super) origin: u64,
    pub(super) position: u64,
    /// A hash of all slots' terms in a walk over the owners; 0: the walk covers one segment.
    pub(super) owners: u64,
}

impl Cursor {
    /// The cursor in 63 bits, not 0: a group of buckets, and a hash of the rest.
    fn number(self) -> u64 {
        (xxh3_64_with_seed(&self.origin.to_le_bytes(), self.owners) >> 29 | 1) << GROUP_BITS | self.position >> 32
    }

    /// Parses the output of `Display`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(text).ok()?.splitn(3, '.').map(|word| u64::from_str_radix(word, 16).ok());
        Some(Self { origin: words.next()??, position: words.next()??, owners: words.next()?? })
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}.{:x}.{:x}", self.origin, self.position, self.owners)
    }
}

/// The progress of a walk over all keys.
pub struct Walk {
    scope: Scope,
    cursor: Option<Cursor>,
    restarts: u32,
    is_done: bool,
}

impl Walk {
    /// A walk that has not begun.
    pub fn new(scope: Scope) -> Self {
        Self { scope, cursor: None, restarts: 0, is_done: false }
    }

    /// Whether it has given its last page.
    pub fn is_done(&self) -> bool {
        self.is_done
    }
}

/// The query that lists the first page of `selection`.
pub(crate) fn query(namespace: Option<&[u8]>, selection: Selection) -> PageQuery {
    PageQuery {
        namespace: namespace.map(<[u8]>::to_vec),
        selection,
        action: Action::List,
        owned: false,
        position: 0,
        keys_max: PAGE_KEYS,
        whole_groups: false,
        drain_call: None,
    }
}

fn listing(pattern: Key<'_>) -> PageQuery {
    query(Some(pattern.namespace), Selection::Pattern(pattern.name.to_vec()))
}

/// The query that lists the first page of the limits whose keys have `prefix`.
pub(crate) fn limits_with(namespace: Option<&[u8]>, prefix: &[u8]) -> PageQuery {
    query(namespace, Selection::Client([prefix, b"..."].concat()))
}

/// The query that lists the first page of the keys with `prefix`.
pub(crate) fn keys_with(prefix: Key<'_>) -> PageQuery {
    query(Some(prefix.namespace), Selection::Prefix(prefix.name.to_vec()))
}

impl Host {
    /// Up to `keys_max` keys that match `pattern`, and the next cursor. If the cursor's host is gone or slots have moved,
    /// the walk starts again.
    pub fn scan(
        &self,
        pattern: Key<'_>,
        cursor: Option<Cursor>,
        keys_max: u32,
        scope: Scope,
    ) -> Result<(Vec<Found>, Option<Cursor>), Refusal> {
        self.access()?.next_page(&PageQuery { keys_max, ..listing(pattern) }, cursor, scope)
    }

    /// Like [`Self::scan`], with integer cursors that begin and end with 0. A page may have more than `keys_max` keys.
    pub fn scan_by_number(
        &self,
        pattern: Key<'_>,
        number: u64,
        keys_max: u32,
        scope: Scope,
    ) -> Result<(Vec<Found>, u64), Refusal> {
        let access = self.access()?;
        let position = (number % (1 << GROUP_BITS)) << 32;
        let origins = access.segment.table().members.iter().map(|it| it.origin()).chain([access.segment.origin()]);
        let with =
            |owners| origins.clone().map(|origin| Cursor { origin, position, owners }).find(|it| it.number() == number);
        let cursor = with(0).or_else(|| with(access.owners()?));
        let query = PageQuery { keys_max, whole_groups: true, ..listing(pattern) };
        let (found, next) = access.next_page(&query, cursor, scope)?;
        Ok((found, next.map_or(0, Cursor::number)))
    }

    /// The next keys that match `pattern`. `None`: the walk starts again, so drop the earlier ones.
    pub fn more_keys(&self, pattern: Key<'_>, walk: &mut Walk) -> Result<Option<Vec<Found>>, Refusal> {
        Ok(self.access()?.step(&listing(pattern), walk)?.map(|page| page.found))
    }

    /// The keys of all locks and places in `namespace`.
    pub fn locks(&self, namespace: &[u8]) -> Result<Vec<Found>, Refusal> {
        self.access()?.list_keys(query(Some(namespace), Selection::Locks), Scope::Cluster)
    }

    /// The number of keys with this prefix.
    pub fn count_prefix(&self, prefix: Key<'_>, scope: Scope) -> Result<u64, Refusal> {
        self.access()?.count_keys(keys_with(prefix), scope)
    }

    /// Deletes the keys with this prefix on all hosts, and returns their number.
    pub fn del_prefix(&self, prefix: Key<'_>) -> Result<u64, Refusal> {
        let access = self.access()?;
        let delete = PageQuery { action: Action::Delete, keys_max: DELETE_KEYS, ..keys_with(prefix) };
        let mut cursor = access.start(Scope::Owners);
        let mut deleted = 0;
        while (cursor.owners != 0 || !access.clustered && !access.is_orphan())
            && let Some((page, next)) = access.page(&delete, cursor)?
        {
            deleted += page.count;
            let Some(next) = next else {
                access.record(None, OpKind::Del, true);
                return Ok(deleted);
            };
            cursor = next;
        }
        // An owner is unreachable, or slots have moved. Single deletes cope with all that.
        let found = access.list_keys(keys_with(prefix), Scope::Cluster)?;
        Ok(deleted + self.for_each(&found, |found| self.del(Key { name: &found.name, ..prefix }))?)
    }

    /// Runs `call` for each key of a walk, and counts its successes. The result is degraded if the walk or any call was.
    pub(crate) fn for_each<T>(&self, found: &[T], call: impl Fn(&T) -> Result<bool, Refusal>) -> Result<u64, Refusal> {
        let mut done = 0;
        let mut degraded = self.degraded();
        for found in found {
            done += u64::from(call(found)?);
            degraded |= self.degraded();
        }
        self.carry_degraded(&mut degraded);
        Ok(done)
    }
}

impl SegmentAccess {
    /// The keys at `cursor` (`None`: the start), and the next cursor. That is a new start if the walk cannot go on.
    pub(crate) fn next_page(
        &self,
        query: &PageQuery,
        cursor: Option<Cursor>,
        scope: Scope,
    ) -> Result<(Vec<Found>, Option<Cursor>), Refusal> {
        let cursor = cursor.unwrap_or_else(|| self.start(scope));
        let walked = self.page(query, cursor)?;
        self.record_walk(cursor, scope);
        Ok(walked.map_or_else(|| (Vec::new(), Some(self.restart(cursor, scope))), |(page, next)| (page.found, next)))
    }

    /// The keys of all pages.
    pub(crate) fn list_keys(&self, query: PageQuery, scope: Scope) -> Result<Vec<Found>, Refusal> {
        Ok(self.walk(&query, scope)?.found)
    }

    /// The number of the keys that `query` would list.
    pub(crate) fn count_keys(&self, query: PageQuery, scope: Scope) -> Result<u64, Refusal> {
        Ok(self.walk(&PageQuery { action: Action::Count, ..query }, scope)?.count)
    }

    /// All pages as one.
    fn walk(&self, query: &PageQuery, scope: Scope) -> Result<Page, Refusal> {
        let mut walk = Walk::new(scope);
        let mut all = Page::default();
        while !walk.is_done {
            match self.step(query, &mut walk)? {
                Some(page) => {
                    all.found.extend(page.found);
                    all.count += page.count;
                }
                None => all = Page::default(),
            }
        }
        Ok(all)
    }

    /// The next page of `walk`; `None`: it starts again.
    pub(super) fn step(&self, query: &PageQuery, walk: &mut Walk) -> Result<Option<Page>, Refusal> {
        let cursor = walk.cursor.unwrap_or_else(|| self.start(walk.scope));
        let Some((page, next)) = self.page(query, cursor)? else {
            walk.restarts += 1;
            walk.cursor =
                Some(self.restart(cursor, if walk.restarts > RESTARTS_MAX { Scope::Local } else { walk.scope }));
            return Ok(None);
        };
        walk.cursor = next;
        walk.is_done = next.is_none();
        if walk.is_done {
            self.record_walk(cursor, walk.scope);
        }
        Ok(Some(page))
    }

    fn record_walk(&self, cursor: Cursor, scope: Scope) {
        let has_all = || cursor.owners != 0 || self.segment.table().is_complete() && self.owners().is_some();
        self.record(
            None,
            OpKind::Get,
            !self.is_orphan() && (!self.clustered || scope == Scope::Local || self.holds_lease() && has_all()),
        );
    }

    fn start(&self, scope: Scope) -> Cursor {
        let asks = self.can_ask()
            && (scope == Scope::Owners || scope == Scope::Cluster && !self.segment.table().is_complete());
        let (origin, owners) =
            asks.then(|| self.owner_after(0).zip(self.owners())).flatten().unwrap_or((self.segment.origin(), 0));
        Cursor { origin, position: 0, owners }
    }

    /// The start after `failed`. With the same owners it would fail again.
    fn restart(&self, failed: Cursor, scope: Scope) -> Cursor {
        let start = self.start(scope);
        if start.owners == failed.owners { self.start(Scope::Local) } else { start }
    }

    /// A hash of the slots' terms; `None`: a slot has no reachable owner.
    pub(super) fn owners(&self) -> Option<u64> {
        let table = self.segment.table();
        let reachable = table.members.each_ref().map(|member| member.takes_calls());
        let term = |slot| {
            matches!(table.owner(slot), Owner::Member(index) if reachable[usize::from(index)]).then(|| table.term(slot))
        };
        Some((0..SLOTS as u16).try_fold(0_u64, |sum, slot| Some(sum.wrapping_add(term(slot)?.to_bits())))? | 1)
    }

    fn owner_after(&self, origin: u64) -> Option<u64> {
        let members = self.segment.table().members.iter().filter(|it| it.takes_calls() && !it.is_client());
        members.map(|member| member.origin()).filter(|other| *other > origin).min()
    }

    /// The page at `cursor`, and the next cursor. `None`: the walk must start again.
    fn page(&self, query: &PageQuery, cursor: Cursor) -> Result<Option<(Page, Option<Cursor>)>, Refusal> {
        let owned = cursor.owners != 0;
        let is_inline = cursor.origin == self.segment.origin() && !(owned && query.action == Action::Delete);
        let query = Query::Page(PageQuery { owned, position: cursor.position, ..query.clone() });
        let answer = if is_inline {
            Ok(inspect::answer(&self.store, &query)?)
        } else {
            self.inspect_by_node(cursor.origin, &query)
        };
        let Ok(Answer::Page(page)) = answer else { return Ok(None) };
        let next = match page.next {
            Some(position) => Some(Cursor { position, ..cursor }),
            None if !owned => None,
            None if self.owners() != Some(cursor.owners) => return Ok(None),
            None => self.owner_after(cursor.origin).map(|origin| Cursor { origin, position: 0, ..cursor }),
        };
        Ok(Some((page, next)))
    }

    /// Has the node ask the host with this origin.
    pub(crate) fn inspect_by_node(&self, origin: u64, query: &Query) -> Result<Answer, NoAnswer> {
        self.inspect_within(origin, query, 2 * INSPECT_TIMEOUT)
    }

    pub(crate) fn inspect_within(&self, origin: u64, query: &Query, timeout: Duration) -> Result<Answer, NoAnswer> {
        let ask = || self.socket.ask(&Request::Inspect(origin, inspect::encode(query)), Instant::now() + timeout);
        match self.can_ask().then(ask) {
            Some(Ok(Response::Inspected(bytes))) => inspect::decode(&bytes).ok_or(NoAnswer::Unreachable),
            Some(Ok(Response::Error(_))) => Err(NoAnswer::EarlierRelease),
            _ => Err(NoAnswer::Unreachable),
        }
    }
}

/// Why a host has not answered a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    Unreachable,
    EarlierRelease,
}
