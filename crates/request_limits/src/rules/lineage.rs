//! Tells an edit from rules of one name that run side by side. Only the versions of one *line* count together.
//! See `docs/design/limits.md`.

use std::mem::discriminant;

use itertools::Itertools;
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, HostId, Source};
use super::version::Version;

/// A rolling reload reaches its next host within this time.
const ROLLOUT_MS: u64 = 15 * 60_000;

/// For so long after its reload, a web server's old workers may still send the old version.
const OVERLAP_MS: u64 = 3_000;

/// Most hosts that a version remembers of those that have left it, and of those that have left the cluster.
const PAST_HOSTS_MAX: usize = 16;

/// Most sources of a version. With that many it may have any other.
const SOURCES_MAX: usize = 16;

/// This host, and those in its view.
pub struct Hosts {
    own: HostId,
    present: Vec<HostId>,
}

impl Hosts {
    /// Takes node ids.
    pub fn new(own: &str, others: impl IntoIterator<Item = String>) -> Self {
        let id = |node_id: &str| (xxh3_64(node_id.as_bytes()) as u32).to_le_bytes();
        Self { own: id(own), present: others.into_iter().map(|it| id(&it)).chain([id(own)]).collect() }
    }
}

impl Entry {
    pub fn line(&self) -> u32 {
        self.heir.unwrap_or(self.own_line)
    }

    /// Whether it lists `source`, or has no room for it.
    pub fn covers(&self, source: Source) -> bool {
        self.sources.len() >= SOURCES_MAX || self.sources.contains(&source)
    }

    /// Whether nothing shows that it was in force only elsewhere. Release 0.4.0 lists no sources.
    fn may_have_had(&self, source: Source) -> bool {
        self.covers(source) || self.sources.iter().all(|it| discriminant(it) != discriminant(&source))
    }

    /// This version of another cluster as a former one of `own`.
    pub fn preceding(self, own: &Self) -> Self {
        Self {
            own_line: own.line(),
            heir: None,
            hosts: Vec::new(),
            left: Vec::new(),
            taken_ms: own.taken_ms,
            is_beside: false,
            ..self
        }
    }

    fn move_to(&mut self, line: u32) {
        self.own_line = line;
        self.heir = None;
    }
}

/// Notes that this host uses `version`. `others` has the entries of its name. Takes its own out of them, or makes it.
pub(super) fn enter(
    others: &mut Vec<Entry>,
    version: &Version,
    source: Option<Source>,
    hosts: &Hosts,
    unix_ms: u64,
) -> Entry {
    let free_line = others.iter().map(|it| it.line().max(it.own_line).wrapping_add(1)).fold(0, u32::max);
    let listed = others.extract_if(.., |it| it.version.has_keys_of(version)).next();
    let is_new_here = listed.as_ref().is_none_or(|it| !it.hosts.contains(&hosts.own));
    // A version that has passed for a neighbour shows itself as an edit when it gets a source of the other.
    let is_replaced = |it: &Entry| match source {
        Some(source) if is_new_here => it.may_have_had(source),
        Some(source) => it.sources.contains(&source),
        None => is_new_here,
    };
    let before = used_before(others, listed.as_ref(), version, |it| it.hosts.contains(&hosts.own) && is_replaced(it));
    let mut own = listed.unwrap_or_else(|| {
        let before = before.map(|at| &others[at]);
        Entry {
            own_line: before.map_or(free_line, Entry::line),
            is_beside: before.is_some_and(|it| it.is_beside),
            ..Entry::new(version, before.or(others.last()), unix_ms)
        }
    });
    if let Some(source) = source.filter(|it| !own.covers(*it)) {
        own.sources.push(source);
    }
    if is_new_here {
        let absent = own.hosts.iter().rev().filter(|it| !hosts.present.contains(it));
        let forgotten = absent.skip(PAST_HOSTS_MAX).copied().collect_vec();
        own.hosts.retain(|it| !forgotten.contains(it));
        own.hosts.push(hosts.own);
    }
    match before {
        Some(at) if alternates(&others[at], &own, hosts.own) => {
            own.move_to(free_line);
            own.is_beside = true;
            others[at].is_beside = true;
        }
        Some(at) => replace(others, at, &mut own, hosts.own, unix_ms),
        // Its hosts were only away.
        None if is_new_here && own.heir.is_some() => {
            own.heir = None;
            own.taken_ms = unix_ms;
            others.iter_mut().filter(|it| it.own_line == own.own_line).for_each(|it| it.heir = None);
        }
        None => {}
    }
    // An edit that has stopped at some hosts was meant only for those.
    if others.iter().any(|it| it.line() == own.line() && own.taken_ms > it.taken_ms && has_outlasted(it, &own)) {
        own.move_to(free_line);
    }
    inherit_from_gone_hosts(others, &own, hosts);
    own
}

/// The version that this one replaces. Of several that `was_here`, it is the most alike.
fn used_before(
    others: &[Entry],
    own: Option<&Entry>,
    version: &Version,
    was_here: impl Fn(&Entry) -> bool,
) -> Option<usize> {
    let is_apart = |it: &Entry| own.is_some_and(|own| own.line() != it.line());
    let is_beside = |it: &Entry| is_apart(it) && it.is_beside && own.is_some_and(|own| own.is_beside);
    let distance = |it: &Entry| it.version.limits.iter().zip(&version.limits).map(|(a, b)| a.distance(b)).max();
    let used = others.iter().enumerate().filter(|(_, it)| was_here(it) && !is_beside(it));
    used.min_by_key(|(_, it)| (is_apart(it), distance(it))).map(|(at, _)| at)
}

/// Old, new, old is an edit that was taken back. Only the new one's second turn says more.
fn alternates(from: &Entry, to: &Entry, host: HostId) -> bool {
    to.first_used_ms >= from.first_used_ms && from.left.contains(&host) && to.left.contains(&host)
}

fn replace(others: &mut [Entry], at: usize, own: &mut Entry, host: HostId, unix_ms: u64) {
    let from = &mut others[at];
    let is_overlap = from.first_used_ms > own.first_used_ms && unix_ms.saturating_sub(from.first_used_ms) < OVERLAP_MS;
    // A pool of php-fpm has one version at a time, however often it is edited.
    if !own.version.name.starts_with("pool.") && !is_overlap && !from.left.contains(&host) {
        from.left.insert(0, host);
        from.left.truncate(PAST_HOSTS_MAX);
    }
    from.hosts.retain(|it| *it != host);
    own.taken_ms = unix_ms;
    let line = from.line();
    others.iter_mut().filter(|it| it.line() == line && line != own.line()).for_each(|it| it.move_to(own.line()));
}

fn has_outlasted(old: &Entry, new: &Entry) -> bool {
    old.renewed_ms.saturating_sub(new.taken_ms) > ROLLOUT_MS
}

/// New hosts, such as pods, continue a line whose hosts all went when they came.
fn inherit_from_gone_hosts(others: &mut [Entry], own: &Entry, hosts: &Hosts) {
    if others.iter().any(|it| it.taken_ms >= own.taken_ms) {
        return;
    }
    let stays = |it: &&Entry| has_outlasted(it, own) || it.hosts.iter().any(|it| hosts.present.contains(it));
    let staying = others.iter().filter(stays).chain([own]).map(Entry::line).collect_vec();
    for gone in others.iter_mut().filter(|it| !staying.contains(&it.line())) {
        gone.heir = Some(own.line());
        gone.hosts.clear();
    }
}
