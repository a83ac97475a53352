//! The store's special rules for PHP sessions: versions, and priority in eviction.
//!
//! Without an owner, a visitor's requests write the session on several hosts in turn. By the rule for other keys, the
//! owner would apply the first of these writes and discard the later ones. So the stamp of a session's incarnation is a
//! *version*.
//!
//! From the top, a version has a flag, 22 random bits that identify the session's *lineage*, 8 bits that count its
//! deletes, 24 that count the writes since the last delete, and 8 that tell writes with equal counts apart. Within one
//! lineage the version with the higher counts wins, regardless of terms. A delete has the highest write count.

use super::kinds::Write;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Body, Incarnation, Key, Stamp, State, canonical_integer};
use crate::store::memory::item::{Content, Form, Item};
use crate::store::{Fail, Loaded, LockedKey, Store, StoreCore, WriteRole};

/// Set in every version. No clock gets that far, so hosts do not raise their clocks to it.
const FLAG: u64 = 1 << 62;

/// The bits of a version that identify its lineage.
const LINEAGE: u64 = FLAG - (1 << 40);

/// Set in the version of a delete.
const DELETED: u64 = 0xffff_ffff;

/// The base of a diverged write that follows a version of which its host has no copy. It is below all real stamps.
const UNKNOWN_BASE: Stamp = Stamp::from_bits(2);

/// Whether this is the incarnation of a session.
pub(crate) fn is_version(incarnation: Incarnation) -> bool {
    incarnation.stamp.to_bits() & FLAG != 0
}

/// The version of an incarnation. A plain stamp from an earlier release begins a lineage, the same on every host.
fn version(incarnation: Incarnation) -> u64 {
    if is_version(incarnation) { incarnation.stamp.to_bits() } else { FLAG | mixed(incarnation) & LINEAGE }
}

fn mixed(incarnation: Incarnation) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&incarnation.stamp.to_bits().to_le_bytes(), incarnation.origin)
}

/// The incarnation for a version. Its origin is even and those of segments are odd, so it never ends a counter's
/// incarnation.
fn incarnation_of(version: u64, origin: u64) -> Incarnation {
    Incarnation { stamp: Stamp::from_bits(version), origin: origin & !1 }
}

/// Whether the segment `origin` has begun this incarnation, or written this version.
pub(crate) fn is_written_by(incarnation: Incarnation, origin: u64) -> bool {
    incarnation.origin | 1 == origin | 1
}

/// The incarnation that a delete of this one leaves.
pub(crate) fn deleted(incarnation: Incarnation) -> Incarnation {
    incarnation_of(version(incarnation) | DELETED, incarnation.origin)
}

/// Whether `a` has the lineage of `b` and higher counts.
fn is_after(a: Incarnation, b: Incarnation) -> bool {
    is_same_lineage(a, b) && version(a) >> 8 > version(b) >> 8
}

/// Whether both are versions of one session.
pub(crate) fn is_same_lineage(a: Incarnation, b: Incarnation) -> bool {
    version(a) & LINEAGE == version(b) & LINEAGE
}

/// Whether a request wrote or deleted this session. False for an expired or evicted session, and for a counter.
fn is_written(state: &State) -> bool {
    match state.body {
        Body::Bytes(_) | Body::Placeholder { .. } => state.ttl_ms != Some(0),
        Body::Tombstone(_) => state.incarnation == deleted(state.incarnation),
        Body::Counter(_) => false,
    }
}

/// Whether `a` is a later version of a session than `b`.
pub(crate) fn is_newer(a: &State, b: &State) -> bool {
    is_written(a) && is_written(b) && is_after(a.incarnation, b.incarnation)
}

/// The kind of a live entry after a request has opened or written it. The first request of a session finds it empty.
pub(crate) fn kind_after_use(item: &Item) -> Kind {
    if item.kind == Kind::NewSession && item.form.len() != Some(0) { Kind::Session } else { item.kind }
}

impl LockedKey<'_, '_> {
    /// Writes a session that was `read` in this version, unless one with more writes has arrived since. Returns whether
    /// it did.
    pub fn replace_version(&mut self, read: Incarnation, value: &[u8], ttl_ms: Option<u64>) -> Result<bool, Fail> {
        let loaded = self.open();
        let held = loaded.item.as_ref();
        let expires_at = loaded.expiry_after(ttl_ms);
        // This host need not keep the session. A version that followed its own copy, or began a new lineage, would lose
        // against one with fewer writes.
        let is_behind = held.is_none_or(|held| is_after(read, held.incarnation));
        let is_rival = |held: &&Item| {
            is_after(held.incarnation, read)
                && self.next_version(&loaded, value).is_some_and(|next| is_after(next, held.incarnation))
        };
        let follows_read = is_behind && self.next_version(&Loaded { item: None, ..loaded }, value).is_some();
        let rival = held.filter(is_rival);
        if !follows_read && rival.is_none() {
            return self.replace_at(Write::Set, &loaded, value, expires_at).map(|()| true);
        }
        let version = self.inner.version_after(Some(read), held);
        if rival.is_some_and(|rival| is_after(rival.incarnation, version)) {
            self.explains_refusal = true;
            return Ok(false);
        }
        self.new_kind = rival.or(loaded.live()).map(kind_after_use).or(self.new_kind);
        self.replace_in(&loaded, value, expires_at, Some(version))?;
        self.note_base(&loaded, read).map(|()| true)
    }

    /// Gives a base to a diverged write that has followed the version `read` without an entry. It would otherwise pass
    /// for a login, and outlast a logout that this host misses.
    fn note_base(&mut self, before: &Loaded, read: Incarnation) -> Result<(), Fail> {
        let is_continued = before.item.is_none() && version(read) & !(FLAG | LINEAGE) > 0xff;
        match is_continued.then(|| self.pinned_item()).flatten().filter(|item| item.diverged.is_some()) {
            Some(item) => self.write_with(&Item { stamp: UNKNOWN_BASE, ..item }, Content::Keep),
            None => Ok(()),
        }
    }

    /// The version for writing `value` over the `loaded` entry; `None`: not a session. Unchanged bytes keep their
    /// version, because both the owner and the caller make a write whose reply is lost.
    pub fn next_version(&self, loaded: &Loaded, value: &[u8]) -> Option<Incarnation> {
        if !self.key.is_session() || canonical_integer(value).is_some() {
            return None;
        }
        let is_continued = |it: &&Item| it.is_live(loaded.now_ms) || it.incarnation == deleted(it.incarnation);
        Some(match loaded.item.as_ref().filter(is_continued) {
            Some(item) if item.form == Form::Bytes(value.len() as u32) && self.bytes_of(item) == value => {
                item.incarnation
            }
            other => {
                // No stored version has a count of 0. That tells a session that was read from one that is being created.
                let over = other.map_or_else(|| self.inner.version_after(None, None), |item| item.incarnation);
                self.inner.version_after(Some(over), loaded.item.as_ref())
            }
        })
    }
}

impl StoreCore {
    /// The version that follows `over`, and replaces the entry `held`. Without `over` it begins a new lineage.
    fn version_after(&self, over: Option<Incarnation>, held: Option<&Item>) -> Incarnation {
        let now = Incarnation { stamp: self.hlc(), origin: self.origin() };
        let counts = over.map_or(version(now), |over| (version(over) | 0xff).wrapping_add(1));
        // Copies take equal versions for equal bytes, so writes over the same version must not differ only by chance.
        let rival = held.map(|held| version(held.incarnation)).filter(|held| held & !0xff == counts);
        let number = rival.map_or(mixed(now), |rival| (rival & 0xff) + 1);
        // Never 0xff, so that no write looks like a delete.
        incarnation_of(counts | (number % 0xff), now.origin)
    }
}

impl Store {
    /// A version of a session with one more write than `over`. Without `over` it begins a new lineage.
    pub fn version_after(&self, over: Option<Incarnation>) -> Incarnation {
        self.inner.version_after(over, None)
    }

    /// Writes a session without its owner, as the version after the one that the request has `read`. `false`: a version
    /// with more writes has arrived since, and stays. Errors (nothing changed): ValueTooLarge, MemoryFull, Busy.
    pub fn write_session(&self, key: Key<'_>, read: Incarnation, value: &[u8], ttl_ms: u64) -> Result<bool, Refusal> {
        self.change(key, WriteRole::Degraded, None, |locked| {
            let loaded = locked.open();
            let version = self.inner.version_after(Some(read), loaded.item.as_ref());
            let stays = match &loaded.item {
                Some(held) if is_same_lineage(held.incarnation, read) => is_after(held.incarnation, version),
                _ => loaded.live().is_some(),
            };
            if !stays {
                locked.new_kind = loaded.live().map(kind_after_use);
                locked.replace_in(&loaded, value, loaded.expiry_after(Some(ttl_ms)), Some(version))?;
                locked.note_base(&loaded, read)?;
            }
            Ok(!stays)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::record::{KeyBuf, KeyState, Term};
    use crate::segment::Segment;
    use crate::store::{Op, Outcome, StoreOptions};

    const KEY: Key<'static> = Key { namespace: b"", name: b"session:{anne}" };
    const OLD: WriteRole = WriteRole::Owner { term: Term::from_bits(1) };
    const NEW: WriteRole = WriteRole::Owner { term: Term::from_bits(2) };

    fn host() -> Store {
        Store::open(Segment::create(2 << 20).unwrap(), Clock::System, StoreOptions { clustered: true, value_max: 1024 })
    }

    fn copy(store: &Store) -> KeyState {
        KeyState { key: KeyBuf::new(KEY), state: store.state(KEY).unwrap().unwrap() }
    }

    fn write(store: &Store, role: WriteRole, values: &[&str]) {
        values.iter().for_each(|value| store.set(KEY, value.as_bytes(), None, role).unwrap());
    }

    #[test]
    fn an_owner_counts_a_write_from_the_version_that_was_read() {
        for rivals in [&[][..], &["a"], &["a", "b"]].repeat(20) {
            let (owner, replica) = (host(), host());
            write(&owner, OLD, &["login"]);
            let read = copy(&owner).state.incarnation;
            write(&owner, OLD, rivals);
            replica.apply_copy(&copy(&owner), true);
            let set = Op::Set { value: "mine".into(), ttl_ms: None, kind: None, over: Some(read) };
            for _attempt in 0..2 {
                assert_eq!(owner.execute(KEY, &set, OLD), Outcome::Done(rivals.len() < 2));
            }
            replica.apply_copy(&copy(&owner), true);
            let State { body, incarnation, .. } = copy(&replica).state;
            let (value, writes) = if rivals.len() < 2 { ("mine", 1) } else { ("b", 2) };
            assert_eq!((body, (version(incarnation) >> 8) - (version(read) >> 8)), (Body::Bytes(value.into()), writes));
        }
    }

    #[test]
    fn a_copy_gets_the_last_of_the_writes_over_one_version() {
        let (owner, replica) = (host(), host());
        write(&owner, OLD, &["login"]);
        for _ in 0..2_000 {
            let over = Some(copy(&owner).state.incarnation);
            for (value, is_sent) in [("a", true), ("b", true), ("c", false), ("d", true)] {
                owner.execute(KEY, &Op::Set { value: value.into(), ttl_ms: None, kind: None, over }, OLD);
                if is_sent {
                    replica.apply_copy(&copy(&owner), true);
                    assert_eq!(copy(&replica).state.body, Body::Bytes(value.into()));
                }
            }
        }
    }

    /// The new owner's final value, after it has written twice and a partitioned host has run `cut_off`.
    fn after_a_partition(knew_it: bool, cut_off: impl Fn(&Store)) -> Body {
        let (owner, other) = (host(), host());
        write(&owner, OLD, &["login"]);
        if knew_it {
            other.apply_copy(&copy(&owner), true);
        }
        write(&owner, NEW, &["a", "owner's"]);
        cut_off(&other);
        other.apply_copy(&copy(&owner), true);
        owner.replay(&copy(&other), Term::from_bits(2));
        other.apply_copy(&copy(&owner), true);
        assert_eq!(copy(&owner).state, copy(&other).state);
        copy(&owner).state.body
    }

    #[test]
    fn after_a_partition_more_writes_win_and_a_logout_wins_over_any() {
        for role in [OLD, WriteRole::Degraded] {
            assert_eq!(after_a_partition(true, |store| write(store, role, &["x", "y", "z"])), Body::Bytes("z".into()));
            assert_eq!(after_a_partition(true, |store| write(store, role, &["x"])), Body::Bytes("owner's".into()));
            assert_eq!(
                after_a_partition(true, |store| assert_eq!(store.del(KEY, role), Ok(true))),
                Body::Tombstone(Default::default())
            );
        }
    }

    #[test]
    fn a_new_login_under_the_same_id_wins_as_its_logout_does() {
        let again = |store: &Store| {
            store.del(KEY, WriteRole::Degraded).unwrap();
            write(store, WriteRole::Degraded, &["again"]);
        };
        assert_eq!(after_a_partition(true, again), Body::Bytes("again".into()));
    }

    #[test]
    fn a_write_without_a_copy_does_not_pass_for_a_login_after_a_gap() {
        let owner = host();
        write(&owner, OLD, &["login"]);
        let read = copy(&owner).state.incarnation;
        let set = |over| Op::Set { value: "pen".into(), ttl_ms: None, kind: None, over: Some(over) };
        let stays = |write: &dyn Fn(&Store)| {
            let (cut_off, after_logout) = (host(), host());
            write(&cut_off);
            let mut sent = copy(&cut_off);
            crate::store::note_gap(&mut sent.state, Stamp::NONE);
            after_logout.replay(&sent, Term::from_bits(2));
            after_logout.held(KEY).unwrap().is_some()
        };
        assert!(!stays(&|store| assert_eq!(store.write_session(KEY, read, b"pen", 60_000), Ok(true))));
        assert!(!stays(&|store| _ = store.execute(KEY, &set(read), WriteRole::Degraded)));
        assert!(stays(&|store| _ = store.execute(KEY, &set(store.version_after(None)), WriteRole::Degraded)));
    }

    #[test]
    fn a_host_that_never_had_the_session_does_not_replace_it() {
        let blind = |store: &Store| write(store, WriteRole::Degraded, &["v", "w", "x", "y", "z"]);
        assert_eq!(after_a_partition(false, blind), Body::Bytes("owner's".into()));
    }
}
