//! A full memory: what gives way, what never does, and what the free memory is good for afterwards.

use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::metrics::KindUsage;
use kv_store::ratelimit::{Hit, Policy, Rule};
use kv_store::record::{Key, KeyBuf, KeyState, Stamp, Term};
use kv_store::segment::Segment;
use kv_store::segment::table::{Owner, SLOTS};
use kv_store::snapshot;
use kv_store::store::{Applied, Drained, Op, Outcome, Store, StoreOptions, Ttl, Value, WriteRole};

use crate::one_key::Dice;
use crate::shorthands::Shorthands;
use crate::size::size;

/// Bytes of a segment whose store has 1,600 KiB: just enough for a value of 1 MiB.
const SEGMENT: u64 = 2_112 << 10;

const TERM: Term = Term::with_count(1);
pub const OWNER: WriteRole = WriteRole::Owner { term: TERM };
pub const HOUR: Option<u64> = Some(3_600_000);

pub struct Host {
    pub store: Store,
    pub hand: Arc<AtomicU64>,
    role: WriteRole,
}

/// The owner in a cluster, and at full size also a host without one.
pub fn hosts() -> Vec<Host> {
    size(vec![Host::owner()], vec![Host::alone(), Host::owner()])
}

pub fn key(name: &str) -> Key<'_> {
    Key { namespace: b"", name: name.as_bytes() }
}

impl Host {
    /// A host with a fixed seed. In a cluster it owns the slots that `owns` accepts.
    pub fn with(identity: u8, memory: u64, owns: Option<fn(u16) -> bool>) -> Self {
        let (clock, hand) = Clock::manual(1_000_000);
        let segment = Segment::create_as(memory, &[identity; 32]).unwrap();
        if let Some(owns) = owns {
            segment.table().set_self_index(Some(0));
            (0..SLOTS as u16)
                .for_each(|slot| segment.table().set_owner(slot, Owner::Member((!owns(slot)).into()), TERM));
        }
        let options = StoreOptions { clustered: owns.is_some(), value_max: 1 << 20 };
        Self { store: Store::open(segment, clock, options), hand, role: OWNER }
    }

    pub fn alone() -> Self {
        Self::with(1, SEGMENT, None)
    }

    pub fn owner() -> Self {
        Self::with(1, SEGMENT, Some(|_| true))
    }

    pub fn total(&self) -> u64 {
        self.store.stats().bytes_total
    }

    pub fn usage(&self, kind: Kind) -> KindUsage {
        self.store.usage_of(kind)
    }

    pub fn percent(&self, kind: Kind) -> u64 {
        100 * self.usage(kind).bytes / self.total()
    }

    pub fn has(&self, name: &str) -> bool {
        self.store.ttl(key(name)) != Ok(Ttl::NoKey)
    }

    fn hit(&self, client: &str, policy: Policy) -> Result<bool, Refusal> {
        let (key, rule) =
            (Key { namespace: &[0], name: client.as_bytes() }, Rule { limit: 5, window_ms: 3_600_000, policy });
        self.store.limit(key, &rule, Hit { cost: 1, counts: true }, self.role).map(|decision| decision.allowed)
    }

    /// Takes the changes, as the node does.
    pub fn drain(&self) -> Vec<KeyState> {
        let mut out = Drained::default();
        while self.store.drain(1_000, &mut out) > 0 {}
        out.copies.into_iter().map(|drain| drain.copy).collect()
    }

    /// Writes one key of `kind`, as its users do. It lasts an hour.
    pub fn write(&self, kind: Kind, name: &str) -> Result<(), Refusal> {
        let (store, role, session) = (&self.store, self.role, format!("session:{{{name}}}"));
        match kind {
            Kind::Cache => store.set(key(name), &[b'c'; 700], HOUR, role),
            Kind::Integer => store.set(key(name), b"7", HOUR, role),
            Kind::Counter => store.incr_as(Some(kind), key(name), 1, HOUR, role).map(drop),
            Kind::Lock | Kind::Keep => store.set_as(Some(kind), key(name), b"a job", HOUR, role),
            Kind::Marker => store.cas(key(name), None, Some(b"a job"), HOUR, role).map(|is_taken| assert!(is_taken)),
            Kind::Limit => self.hit(name, Policy::Fixed).map(|is_allowed| assert!(is_allowed)),
            Kind::NewSession => store.set(key(&session), &[b's'; 300], HOUR, role),
            Kind::Session => self.write(Kind::NewSession, name).and(store.expire(key(&session), HOUR, role).map(drop)),
            _ => self.write(Kind::Cache, name).and(store.del(key(name), role).map(drop)),
        }
    }

    /// Writes keys of `kind` that would take at least twice the memory. Returns how many were refused.
    pub fn flood(&self, kind: Kind) -> usize {
        let write = |number: u64| {
            self.hand.fetch_add(u64::from(number.is_multiple_of(10)), Ordering::Relaxed);
            if number.is_multiple_of(50) {
                self.drain();
            }
            self.write(kind, &format!("{kind:?} flood {number}"))
        };
        let bytes = if matches!(kind, Kind::Cache | Kind::NewSession | Kind::Session) { 200 } else { 40 };
        (0..self.total() / bytes).map(write).filter(Result::is_err).count()
    }

    pub fn pass(&self, ms: u64) {
        self.hand.fetch_add(ms, Ordering::Relaxed);
        (0..2).for_each(|_| while !self.store.sweep(10_000).round_ended {});
    }

    fn pass_an_hour(&self) {
        self.pass(3_600_001);
    }
}

#[test]
fn one_large_cached_value_logs_no_visitor_out() {
    for host in [Host::alone(), Host::owner()] {
        (0..500).for_each(|number| host.write(Kind::Session, &format!("visitor {number}")).unwrap());
        (0..).take_while(|_| host.percent(Kind::Counter) < 60).for_each(|number| {
            host.write(Kind::Counter, &format!("counter {number}")).unwrap();
        });
        let free = (host.total() - host.store.stats().bytes_used) as usize;
        let set = |len| host.store.set(key("page"), &vec![b'p'; len], None, host.role);
        assert_eq!([free + 5_000, free + 100_000].map(set), [Err(Refusal::MemoryFull); 2]);
        assert_eq!((set(free / 2), host.usage(Kind::Session).evictions), (Ok(()), 0));
    }
}

#[test]
fn a_flood_of_any_kind_leaves_every_other_kind_its_keys_and_room_for_more() {
    for flood in Kind::SHOWN {
        for host in hosts() {
            let others = || Kind::SHOWN.iter().filter(|kind| ![flood, &Kind::Tombstone].contains(kind));
            let write_some = |round: &str| {
                for (kind, number) in others().flat_map(|kind| (0..8).map(move |number| (*kind, number))) {
                    assert_eq!(
                        host.write(kind, &format!("{round} {kind:?} {number}")),
                        Ok(()),
                        "{kind:?} after {flood:?}"
                    );
                }
            };
            write_some("before");
            let refused = host.flood(*flood);
            assert_eq!(
                refused == 0,
                flood.is_evictable() || *flood == Kind::Marker,
                "{refused} writes of {flood:?} were refused"
            );
            write_some("after");
            // A session in use begins as a new one, and a tombstone as a cached value.
            let is_flooded = |kind: &Kind| {
                matches!((flood, kind), (Kind::Session, Kind::NewSession) | (Kind::Tombstone, Kind::Cache))
            };
            for kind in others().filter(|kind| !is_flooded(kind)) {
                assert_eq!(host.usage(*kind).entries, 16, "{kind:?} after {flood:?}");
            }
            let borrows = *flood != Kind::Tombstone || host.store.options().clustered;
            assert!(!borrows || host.percent(*flood) >= 75, "{flood:?} has {}%", host.percent(*flood));
            host.store.verify().unwrap();
        }
    }
}

#[test]
fn memory_that_was_full_of_one_kind_holds_as_much_of_another() {
    let fresh = Host::alone();
    fresh.flood(Kind::Cache);
    for kind in [Kind::Limit, Kind::Counter, Kind::Lock, Kind::NewSession] {
        let host = Host::alone();
        host.flood(kind);
        host.pass_an_hour();
        assert_eq!(host.store.stats().bytes_used, 0);
        assert_eq!(host.store.set(key("large"), &[b'x'; 1 << 20], None, OWNER), Ok(()), "after {kind:?}");
        host.store.del(key("large"), OWNER).unwrap();
        host.flood(Kind::Cache);
        assert_eq!(host.usage(Kind::Cache).entries, fresh.usage(Kind::Cache).entries, "after {kind:?}");
    }
}

#[test]
fn the_gaps_between_counters_hold_long_keys_and_large_values() {
    let host = Host::alone();
    // Counters that stay alternate with limits that end, in every heap.
    let pairs = (0..).map(|number| format!("{number}")).take_while(|name| {
        host.store.incr(key(name), 1, None, OWNER).unwrap();
        host.hit(name, Policy::Fixed).unwrap();
        host.usage(Kind::Limit).evictions == 0
    });
    let counters = pairs.count() as u64 + 1;
    host.pass_an_hour();
    let (name, value) = (|number: u32| format!("{}{number}", "k".repeat(1_000)), [b'v'; 9_000]);
    for number in 0..40 {
        host.store.set(key(&name(number)), &value, None, OWNER).unwrap();
        assert_eq!(host.store.incr(key(&name(100 + number)), 2, None, OWNER).unwrap().value, 2);
    }
    for number in 0..40 {
        assert_eq!(host.store.read(key(&name(number)), |read| read == Value::Bytes(value[..].into())), Ok(Some(true)));
        assert_eq!(host.store.incr(key(&name(100 + number)), 2, None, OWNER).unwrap().value, 4);
    }
    assert_eq!(host.usage(Kind::Counter).entries, counters + 40);
    host.store.verify().unwrap();
    (0..40).for_each(|number| assert_eq!(host.store.del(key(&name(number)), OWNER), Ok(true)));
    host.store.verify().unwrap();
}

#[test]
fn kinds_that_all_want_more_divide_the_memory_by_weight() {
    let host = Host::alone();
    for number in 0..40_000 {
        host.write(Kind::Limit, &format!("{number}")).unwrap();
        if number % 4 == 0 {
            [Kind::Cache, Kind::NewSession].iter().for_each(|kind| host.write(*kind, &format!("{number}")).unwrap());
        }
    }
    let percents = [Kind::Limit, Kind::Cache, Kind::NewSession].map(|kind| host.percent(kind));
    assert!(percents.iter().zip([50, 25, 25]).all(|(have, share)| have.abs_diff(share) <= 3), "{percents:?}");
}

#[test]
fn counters_take_no_memory_from_visitors_who_have_half_of_it() {
    let host = Host::alone();
    let visitors = (0..).take_while(|number| {
        host.write(Kind::Session, &number.to_string()).is_ok() && host.percent(Kind::Session) < 50
    });
    let visitors = visitors.count() as u64 + 1;
    host.flood(Kind::Cache);
    for number in 0..20_000 {
        let _ = host.write(Kind::Counter, &format!("count {number}"));
        host.write(Kind::Cache, &format!("page {number}")).unwrap();
    }
    assert!(host.usage(Kind::Counter).refusals > 0 && host.percent(Kind::Counter) > 35);
    assert!(host.usage(Kind::Session).entries >= visitors, "{:?} of {visitors}", host.usage(Kind::Session));
}

#[test]
fn a_flood_frees_no_client_from_its_limit() {
    let roles = [(Host::owner(), OWNER), (Host::alone(), OWNER), (Host::owner(), WriteRole::Degraded)];
    let bots = size(15_000, 100_000);
    for (mut host, role) in roles.into_iter().take(size(1, 3)) {
        host.role = role;
        let clients = || {
            Policy::ALL
                .into_iter()
                .flat_map(|policy| (0..20).map(move |number| (format!("{policy:?} {number}"), policy)))
        };
        let passed = |hits: usize| {
            clients()
                .flat_map(|it| vec![it; hits])
                .filter(|(client, policy)| host.hit(client, *policy).unwrap())
                .count()
        };
        assert_eq!(passed(3), 80 * 3);
        assert!(!host.store.has_evicted_limit_within(1 << 40));
        assert_eq!(host.flood(Kind::Limit), 0);
        assert_eq!(passed(5), 80 * 2, "clients that had come again");
        // Nothing takes the changes now, as if the node were stopped.
        (0..bots).for_each(|number| host.write(Kind::Limit, &format!("bot {number}")).unwrap());
        assert_eq!(passed(1), 0);
        assert_eq!((0..9).filter(|_| host.hit("new", Policy::Fixed).unwrap()).count(), 5);
        assert!(host.store.has_evicted_limit_within(1) && host.usage(Kind::Limit).evictions > bots);
        host.store.verify().unwrap();
    }
}

#[test]
fn a_host_without_owners_goes_on_caching_and_keeps_room_for_the_rest() {
    let mut host = Host::with(1, 2 << 20, Some(|_| false));
    let owner = Host::owner();
    owner.store.set(key("price"), &[b'1'; 5_000], None, OWNER).unwrap();
    owner.drain().iter().for_each(|copy| assert_eq!(host.store.apply_copy(copy, true), Applied::Stored));
    host.role = WriteRole::Degraded;
    host.store.set(key("price"), &[b'2'; 5_000], HOUR, host.role).unwrap();
    assert_eq!((host.flood(Kind::Cache), host.flood(Kind::NewSession)), (0, 0));
    (0..500).for_each(|number| host.write(Kind::Counter, &format!("count {number}")).unwrap());
    // The new price was evicted. The old one must not outlive it.
    let price = KeyState { key: KeyBuf::new(key("price")), state: host.store.state(key("price")).unwrap().unwrap() };
    assert!(price.state.is_tombstone());
    owner.store.replay(&price, TERM);
    assert!(!owner.has("price"));
}

#[test]
fn values_that_are_read_stay_while_others_pass_through() {
    let host = Host::alone();
    let hot = || (0..200).map(|number| format!("hot {number}"));
    hot().for_each(|name| host.write(Kind::Cache, &name).unwrap());
    for number in 0..20_000_u32 {
        if number.is_multiple_of(500) {
            hot()
                .for_each(|name| assert!(host.store.read(key(&name), |_| ()).unwrap().is_some(), "{name} at {number}"));
        }
        host.write(Kind::Cache, &format!("cold {number}")).unwrap();
        assert!(host.has(&format!("cold {}", number.saturating_sub(3))), "a value that was just written");
    }
}

#[test]
fn keys_and_values_of_mixed_sizes_take_three_quarters_of_8m() {
    let (host, mut dice) = (Host::with(1, 8 << 20, None), Dice(7));
    let mut write = |number| {
        let normal = (0..12).map(|_| dice.chance()).sum::<f64>() - 6.0;
        let (name, len) = (format!("{}{number}", "k".repeat(10 + dice.below(60))), 800.0 * (1.6 * normal).exp());
        host.store.set(key(&name), &vec![b'v'; 2 + len.min(500_000.0) as usize], None, OWNER).unwrap();
        name
    };
    let names: Vec<String> = (0..30_000).map(&mut write).collect();
    let len = |value: Value<'_>| if let Value::Bytes(bytes) = value { bytes.len() } else { 0 };
    let held: usize =
        names.iter().filter_map(|name| Some(name.len() + host.store.read(key(name), len).unwrap()?)).sum();
    assert!(held >= 6 << 20, "{held} bytes");
    host.store.verify().unwrap();
}

#[test]
fn a_value_that_cannot_fit_evicts_nothing() {
    let host = Host::alone();
    host.flood(Kind::Counter);
    host.flood(Kind::Cache);
    let before = host.usage(Kind::Cache);
    assert_eq!(host.store.set(key("large"), &[b'x'; 1 << 20], None, OWNER), Err(Refusal::MemoryFull));
    assert_eq!(host.usage(Kind::Cache), KindUsage { refusals: 1, ..before });
}

#[test]
fn a_named_kind_stays_over_increments_copies_and_snapshots() {
    let (owner, copy) = (Host::owner(), Host::with(2, 2 << 20, Some(|_| false)));
    let incr = |kind| Op::Incr { deltas: vec![1], ttl_ms: None, kind };
    let set = |value: &'static str, kind| Op::Set { value: value.into(), ttl_ms: None, kind, over: None };
    for (name, ops) in [
        ("cache", [set("5", Some(Kind::Cache)), incr(None)]),
        ("integer", [set("4", None), set("5", None)]),
        ("counter", [set("5", None), incr(None)]),
        ("lock", [set("mine", Some(Kind::Lock)), Op::Expire { ttl_ms: HOUR }]),
        ("keep", [set("5", Some(Kind::Keep)), incr(None)]),
        ("marker", [set("pending", Some(Kind::Marker)), set("paid", None)]),
        ("limit", [incr(Some(Kind::Limit)), incr(None)]),
        ("session:{new}", [set("", None), set("data", None)]),
        ("session:{used}", [set("data", None), Op::Expire { ttl_ms: HOUR }]),
    ] {
        for op in ops {
            assert!(!matches!(owner.store.execute(key(name), &op, OWNER), Outcome::Refused(_)));
            owner.drain().iter().for_each(|state| assert_eq!(copy.store.apply_copy(state, true), Applied::Stored));
        }
    }
    for host in [&owner, &copy, &restarted(&owner)] {
        assert_eq!(host.store.usage_by_kind().map(|usage| usage.entries), [1, 1, 1, 1, 1, 1, 1, 0, 1, 1]);
    }
}

/// A new host with the snapshot of `host`.
fn restarted(host: &Host) -> Host {
    let (mut file, config) = (Vec::new(), Config::default());
    snapshot::write(&host.store, &config, true, &mut file, &mut || Ok(())).unwrap();
    let owns = host.store.options().clustered.then_some((|_| true) as fn(u16) -> bool);
    let next = Host::with(9, host.store.segment().size() as u64, owns);
    next.hand.store(host.hand.load(Ordering::Relaxed), Ordering::Relaxed);
    assert_eq!(snapshot::load(&next.store, &config, std::io::Cursor::new(file)).unwrap().left_out, 0);
    next
}

#[test]
fn what_fitted_before_a_stop_fits_after_it() {
    for host in [Host::alone(), Host::owner()] {
        host.flood(Kind::Counter);
        [Kind::Limit, Kind::Cache].iter().for_each(|kind| assert_eq!(host.flood(*kind), 0));
        let next = restarted(&host);
        assert_eq!(next.store.stats().entries, host.store.stats().entries);
        assert_eq!(next.store.incr(key("Counter flood 1"), 1, None, OWNER).unwrap().value, 2);
        next.store.verify().unwrap();
    }
}

#[test]
fn an_owner_evicts_for_a_smaller_host_and_both_keep_the_same_keys() {
    let (owner, small) = (Host::with(1, 4 << 20, Some(|_| true)), Host::with(2, 2 << 20, Some(|_| false)));
    for batch in 0..400 {
        (0..100).for_each(|number| owner.write(Kind::Limit, &format!("{batch} {number}")).unwrap());
        owner.drain().iter().for_each(|copy| assert_eq!(small.store.apply_copy(copy, true), Applied::Stored));
        small.store.shortage_after(100 * 112).inspect(|shortage| assert_eq!(owner.store.relieve(*shortage), 0));
    }
    owner.drain().iter().for_each(|copy| assert_eq!(small.store.apply_copy(copy, true), Applied::Stored));
    assert_eq!(small.store.stats().entries, owner.store.stats().entries);
    assert!(small.percent(Kind::Limit) >= 85 && small.store.segment().table().copies_dropped() == 0);
}

#[test]
fn an_owner_rings_before_its_unsent_writes_exceed_its_share_of_the_free_memory() {
    // The bell's name comes from the identity, so no other test has this one.
    let host = Host::with(201, SEGMENT, Some(|_| true));
    host.store.segment().table().members_live.store(4, Ordering::Relaxed);
    let bell = UnixDatagram::bind_addr(&host.store.segment().bell_address().unwrap()).unwrap();
    bell.set_nonblocking(true).unwrap();
    let per_mille_until_ring = |round: &str| {
        host.drain();
        while bell.recv(&mut [0]).is_ok() {}
        let rings = |number: &u64| {
            host.write(Kind::Limit, &format!("{round} {number:06}")).unwrap();
            bell.recv(&mut [0]).is_ok()
        };
        (1..20_000).find(rings).expect("a ring") * 96_000 / host.total()
    };
    let with_room = per_mille_until_ring("room");
    host.flood(Kind::Cache);
    let full = per_mille_until_ring("full");
    // A fifth of the memory is a quarter of what is left. The slack is 50 per mille.
    assert!((190..=200).contains(&with_room) && (11..=13).contains(&full), "{with_room} and {full}");
}

#[test]
fn an_owner_that_is_asked_for_too_much_keeps_a_share_of_its_keys() {
    let even: fn(u16) -> bool = |slot| slot % 2 == 0;
    let (owner, other) = (Host::with(1, 2 << 20, Some(even)), Host::with(2, 2 << 20, Some(|slot| slot % 2 == 1)));
    for name in (0..8_000).map(|number| format!("ip {number}")) {
        if even(kv_store::placement::slot(name.as_bytes())) { &owner } else { &other }
            .write(Kind::Limit, &name)
            .unwrap();
    }
    other.drain().iter().for_each(|copy| assert_eq!(owner.store.apply_copy(copy, true), Applied::Stored));
    for _ in 0..200 {
        owner.store.relieve(kv_store::store::Shortage { kind: Kind::Limit, bytes: 100_000 });
    }
    let own = owner.store.stats().entries - other.store.stats().entries;
    assert!((200..3_000).contains(&own), "{own} of about 4,000");
}

#[test]
fn an_owner_keeps_its_most_read_values_while_another_has_unread_ones() {
    let even: fn(u16) -> bool = |slot| slot % 2 == 0;
    let (owner, other) = (Host::with(1, 2 << 20, Some(even)), Host::with(2, 2 << 20, Some(|slot| slot % 2 == 1)));
    let (own, foreign): (Vec<String>, Vec<String>) = (0..1_000)
        .map(|number| format!("page {number}"))
        .partition(|name| even(kv_store::placement::slot(name.as_bytes())));
    foreign.iter().for_each(|name| other.write(Kind::Cache, name).unwrap());
    other.drain().iter().for_each(|copy| assert_eq!(owner.store.apply_copy(copy, true), Applied::Stored));
    own.iter().for_each(|name| owner.write(Kind::Cache, name).unwrap());
    for _ in 0..20 {
        for name in own.iter().cycle().take(10 * own.len()) {
            assert_eq!(owner.store.read(key(name), |_| ()), Ok(Some(())), "{name}");
        }
        owner.store.relieve(kv_store::store::Shortage { kind: Kind::Cache, bytes: 1_000 });
    }
}

#[test]
fn tombstones_of_short_lived_keys_go_first() {
    let host = Host::owner();
    host.write(Kind::Session, "anne").unwrap();
    host.write(Kind::Cache, "price").unwrap();
    host.hand.fetch_add(60_000, Ordering::Relaxed);
    ["session:{anne}", "price"].iter().for_each(|name| assert_eq!(host.store.del(key(name), OWNER), Ok(true)));
    assert_eq!(host.store.forgotten_delete(), Stamp::NONE);
    host.flood(Kind::Tombstone);
    assert!(host.store.forgotten_delete().wall_ms() > 1_060_000);
    assert!(["session:{anne}", "price"].iter().all(|name| host.store.state(key(name)).unwrap().is_some()));
}

/// The owner may have been cut off before it has sent the tombstone to a third host, which has the counter.
#[test]
fn the_tombstones_of_an_owner_that_does_not_answer_go_last() {
    for timeouts in [0, 1] {
        let (owner, other) = (Host::owner(), Host::with(2, SEGMENT, Some(|_| true)));
        let table = other.store.segment().table();
        table.set_owner(kv_store::placement::slot(b"hits"), Owner::Member(1), TERM);
        table.member(1).presence.store(1, Ordering::Relaxed);
        table.member(1).timeouts_in_a_row.store(timeouts, Ordering::Relaxed);
        owner.write(Kind::Counter, "hits").unwrap();
        assert_eq!(owner.store.del(key("hits"), OWNER), Ok(true));
        owner.drain().iter().for_each(|copy| assert_eq!(other.store.apply_copy(copy, true), Applied::Stored));
        other.flood(Kind::Tombstone);
        assert_eq!(other.store.state(key("hits")).unwrap().is_some(), timeouts != 0);
    }
}

/// The absent host delivers its counter again, also after it has dropped its copies.
#[test]
fn the_tombstone_of_a_counter_with_a_detached_share_goes_last_during_an_absence() {
    for kept_from in [Stamp::NONE, Stamp::at_ms(1)] {
        let host = Host::owner();
        host.store.segment().annex().ends_kept_from.set(kept_from);
        host.store.incr(key("hits"), 1, None, WriteRole::Degraded).unwrap();
        host.store.adopt_as_owner(key("hits"), TERM, true);
        assert_eq!(host.store.del(key("hits"), OWNER), Ok(true));
        host.flood(Kind::Tombstone);
        assert_eq!(host.store.state(key("hits")).unwrap().is_some(), kept_from != Stamp::NONE);
    }
}

#[test]
fn a_delete_reaches_the_copies_of_a_key_whose_eviction_was_never_sent() {
    let (owner, other) = (Host::owner(), Host::with(2, 2 << 20, Some(|_| false)));
    owner.store.set(key("price 70000"), b"7", HOUR, OWNER).unwrap();
    owner.drain().iter().for_each(|copy| _ = other.store.apply_copy(copy, true));
    (0..60_000).for_each(|number| owner.write(Kind::Integer, &format!("price {number}")).unwrap());
    assert_eq!(owner.store.state(key("price 70000")).unwrap(), None);
    assert_eq!(owner.store.del(key("price 70000"), OWNER), Ok(false));
    let tombstone = KeyState {
        key: KeyBuf::new(key("price 70000")),
        state: owner.store.state(key("price 70000")).unwrap().unwrap(),
    };
    other.store.apply_copy(&tombstone, true);
    assert!(!other.has("price 70000"));
}

#[test]
fn an_evicted_session_takes_its_user_along_but_not_its_lock_or_its_end() {
    let host = Host::alone();
    for (name, value) in [("{anne}:user", "=anne"), ("{anne}:lock", "request"), ("{bert}:user", "ended")] {
        host.store.set(key(&format!("session:{name}")), value.as_bytes(), HOUR, OWNER).unwrap();
    }
    ["anne", "bert"].iter().for_each(|name| host.write(Kind::Session, name).unwrap());
    host.flood(Kind::Session);
    let left = ["{anne}", "{anne}:user", "{anne}:lock", "{bert}:user"].map(|name| host.has(&format!("session:{name}")));
    assert_eq!(left, [false, false, true, true]);
}

#[test]
fn writes_go_on_while_a_paused_process_holds_a_heap() {
    let host = Host::alone();
    host.flood(Kind::Cache);
    let held = host.store.hold_heap(3);
    std::thread::scope(|scope| scope.spawn(|| assert_eq!(host.flood(Kind::NewSession), 0)).join().unwrap());
    drop(held);
    host.pass_an_hour();
    assert_eq!(host.store.set(key("large"), &[b'x'; 1 << 20], None, OWNER), Ok(()));
    host.store.verify().unwrap();
}

#[test]
fn the_operator_gets_one_report_a_minute_and_none_for_a_cache() {
    let host = Host::alone();
    host.flood(Kind::Cache);
    assert_eq!(host.store.memory_report(), None);
    let refused = host.flood(Kind::Lock) as u64;
    assert_eq!(host.store.memory_report().unwrap().of(Kind::Lock).refusals, refused);
    assert_eq!(host.write(Kind::Lock, "one more, with a longer name"), Err(Refusal::MemoryFull));
    assert_eq!(host.store.memory_report(), None);
    host.hand.fetch_add(60_000, Ordering::Relaxed);
    assert_eq!(host.store.memory_report().unwrap().of(Kind::Lock).refusals, 1);
}

#[test]
fn a_counter_takes_96_bytes() {
    for (host, name) in [(Host::alone(), "k".repeat(32)), (Host::owner(), "k".repeat(16))] {
        host.write(Kind::Counter, &name).unwrap();
        assert_eq!(host.store.stats().bytes_used, 96);
    }
}
