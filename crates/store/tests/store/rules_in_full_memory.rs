//! Rules that share a full memory: which of them loses counts.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use kv_store::kind::Kind;
use kv_store::placement::slot;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::Key;
use kv_store::store::Ttl;

use crate::full_memory::{Host, OWNER};
use crate::one_key::Dice;
use crate::size::size;

const MEMORY: u64 = 2 << 20;
const HOUR_MS: u64 = 3_600_000;
const MONTH_MS: u64 = 720 * HOUR_MS;

/// The keys of a rule and its window. `#` becomes an address, `%` a hash and `?` a user's name.
#[derive(Clone, Copy, Debug)]
struct Keys(&'static str, u64, Policy);

const PAIRS: [(Keys, Keys); 6] = [
    (Keys("request:month 2026-12:#", MONTH_MS, Policy::Fixed), Keys("login:?", HOUR_MS, Policy::Fixed)),
    (Keys("request:7200:#", 2 * HOUR_MS, Policy::Fixed), Keys("request:3600:#", HOUR_MS, Policy::Fixed)),
    (Keys("api:quota:?", HOUR_MS, Policy::Fixed), Keys("api:login:?", HOUR_MS, Policy::Fixed)),
    (Keys("user:#:quota", HOUR_MS, Policy::Sliding), Keys("user:#:login", HOUR_MS, Policy::Fixed)),
    (Keys("%", MONTH_MS, Policy::Fixed), Keys("%", HOUR_MS, Policy::Gcra)),
    (Keys("quota:#", MONTH_MS, Policy::Gcra), Keys("request:?:page", HOUR_MS, Policy::Sliding)),
];

impl Keys {
    fn name(self, client: u32) -> String {
        let hash = Dice(self.1 + u64::from(client)).next();
        let user: String = hash.to_le_bytes().iter().map(|byte| char::from(b'g' + byte % 20)).collect();
        let address = std::net::Ipv4Addr::from(client).to_string();
        self.0.replace('#', &address).replace('%', &format!("{hash:x}")).replace('?', &user)
    }
}

fn limit_key(name: &str) -> Key<'_> {
    Key { namespace: &[0], name: name.as_bytes() }
}

/// Hosts that divide the slots, and pass copies and shortages on as their nodes do.
struct Site(Vec<Host>);

impl Site {
    /// One host, and three of which the first has more memory.
    fn each(seed: u8) -> [Self; 2] {
        let three = vec![
            Host::with(seed, 2 * MEMORY, Some(|slot| slot % 3 == 0)),
            Host::with(seed + 50, MEMORY, Some(|slot| slot % 3 == 1)),
            Host::with(seed + 100, MEMORY, Some(|slot| slot % 3 == 2)),
        ];
        three.iter().for_each(|host| host.store.segment().table().members_live.store(3, Relaxed));
        [Self(vec![Host::with(seed, MEMORY, None)]), Self(three)]
    }

    fn hit(&self, keys: Keys, name: &str) -> Decision {
        let owner = &self.0[usize::from(slot(name.as_bytes())) % self.0.len()];
        let rule = Rule { limit: 5, window_ms: keys.1, policy: keys.2 };
        owner.store.limit(limit_key(name), &rule, Hit { cost: 1, counts: true }, OWNER).unwrap()
    }

    fn replicate(&self) {
        for owner in &self.0 {
            owner.hand.fetch_add(10, Relaxed);
            let copies = owner.drain();
            let bytes = 112 * copies.iter().filter(|copy| !copy.state.is_tombstone()).count();
            for other in self.0.iter().filter(|other| !std::ptr::eq(*other, owner)) {
                copies.iter().for_each(|copy| _ = other.store.apply_copy(copy, true));
                other.store.shortage_after(bytes).map(|shortage| owner.store.relieve(shortage));
            }
        }
    }

    /// Each client makes so many hits. Returns how many were allowed.
    fn visit(&self, keys: Keys, clients: Range<u32>, hits: usize) -> usize {
        let visit = |client: u32| {
            let name = keys.name(client);
            let allowed = (0..hits).filter(|_| self.hit(keys, &name).allowed).count();
            if client % 50 == 49 {
                self.replicate();
            }
            allowed
        };
        clients.map(visit).sum()
    }

    /// Returns the number of clients that it took to fill so much of the smallest host.
    fn fill(&self, keys: Keys, percent: u64, hits: usize) -> u32 {
        let mut clients = 0;
        while self.0.last().unwrap().percent(Kind::Limit) < percent {
            self.visit(keys, clients..clients + 50, hits);
            clients += 50;
        }
        clients
    }

    fn has_all_copies(&self) -> bool {
        self.0.iter().all(|host| host.store.segment().table().copies_dropped() == 0)
    }

    /// How many of the first clients have a count on every host.
    fn kept(&self, keys: Keys, clients: u32) -> u32 {
        let has_evicted = self.0.iter().any(|host| host.usage(Kind::Limit).evictions > 0);
        assert!(has_evicted || !self.has_all_copies(), "the memory was never full");
        self.0.iter().map(|host| kept_by(host, keys, clients)).min().unwrap()
    }
}

fn kept_by(host: &Host, keys: Keys, clients: u32) -> u32 {
    (0..clients).filter(|client| host.store.ttl(limit_key(&keys.name(*client))) != Ok(Ttl::NoKey)).count() as u32
}

fn for_each_site(pairs: &[(Keys, Keys)], check: impl Fn(&Site, Keys, Keys)) {
    let first: u8 = std::env::var("EPHPM_KV_SEED").map_or(0, |seed| (seed.parse::<u64>().unwrap() % 100) as u8);
    for ((quota, login), seed) in pairs.iter().zip(first + 1..).take(size(1, pairs.len())) {
        for site in Site::each(seed) {
            println!("{quota:?} and {login:?} on {} hosts", site.0.len());
            check(&site, *quota, *login);
            site.0.iter().for_each(|host| host.store.verify().unwrap());
        }
    }
}

#[test]
fn a_login_limit_counts_when_quotas_have_filled_the_memory() {
    for_each_site(&PAIRS, |site, quota, login| {
        site.visit(quota, 0..16_000, 4);
        let attempt = |round: u32| {
            site.visit(quota, 500 * round..500 * (round + 1), 4);
            site.visit(login, 0..200, 1)
        };
        assert_eq!(((32..40).map(attempt).sum::<usize>(), site.kept(login, 200)), (5 * 200, 200));
    });
}

#[test]
fn a_flood_of_busier_clients_takes_no_count_of_a_smaller_rule() {
    for_each_site(&PAIRS, |site, quota, login| {
        let clients = site.fill(quota, 30, 2);
        site.visit(quota, clients..clients + 200, 1);
        // Eviction searches longest among clients at their limit, so only one flood has those.
        site.visit(login, 0..14_000, if login.0 == "login:?" { 5 } else { 4 });
        assert_eq!(site.kept(quota, clients + 200), clients + 200);
    });
}

#[test]
fn a_flood_of_single_hits_takes_no_count_of_a_larger_rule() {
    for_each_site(&PAIRS[..4], |site, quota, login| {
        let clients = site.fill(quota, 66, 2);
        site.visit(quota, clients..clients + 200, 1);
        site.visit(login, 0..20_000, 1);
        assert!(site.has_all_copies());
        assert_eq!(site.kept(quota, clients + 200), clients + 200);
    });
}

#[test]
fn a_rule_grows_in_a_memory_that_a_flood_has_filled() {
    for_each_site(&PAIRS, |site, quota, login| {
        site.visit(login, 0..18_000, 1);
        site.visit(quota, 0..2_500, 2);
        assert!(site.has_all_copies());
        assert_eq!(site.kept(quota, 2_500), 2_500);
    });
}

#[test]
fn two_rules_that_both_want_all_get_half_each() {
    for_each_site(&PAIRS[2..3], |site, quota, login| {
        site.visit(quota, 0..16_000, 2);
        site.visit(login, 0..16_000, 4);
        assert!(site.has_all_copies());
        let [quotas, logins] = [quota, login].map(|keys| site.kept(keys, 16_000));
        assert!((40..=60).contains(&(100 * quotas / (quotas + logins))), "{quotas} and {logins}");
    });
}

#[test]
fn a_host_that_must_drop_copies_drops_those_of_the_flood() {
    for (quota, login) in PAIRS.into_iter().take(size(1, PAIRS.len())) {
        let (owner, small) = (Host::with(1, 4 * MEMORY, Some(|_| true)), Host::with(2, MEMORY, Some(|_| false)));
        let site = Site(vec![owner]);
        for (keys, clients) in [(quota, 2_500), (login, 14_000)] {
            for name in (0..clients).map(|client| keys.name(client)) {
                (0..2).for_each(|_| assert!(site.hit(keys, &name).allowed));
            }
            site.0[0].drain().iter().for_each(|copy| _ = small.store.apply_copy(copy, true));
        }
        assert!(small.store.segment().table().copies_dropped() > 0);
        assert_eq!(kept_by(&small, quota, 2_500), 2_500, "{quota:?}");
    }
}
