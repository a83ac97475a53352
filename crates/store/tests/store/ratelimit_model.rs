//! Each policy of the rate limiter against its definition, written down plainly: hits with their times, exact fractions.
//! `EPHPM_KV_LIMIT_RUNS` sequences for each policy, from `EPHPM_KV_SEED` on.

use std::sync::atomic::Ordering;

use kv_store::clock::Clock;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, LIMIT_PREFIX, Term};
use kv_store::store::{Store, StoreOptions, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (word ^ (word >> 31)) % end
    }
}

/// What a definition says: how much is used at a moment, as a fraction (dividend, divisor), and counting.
trait Definition {
    fn used(&self, now: i128) -> (i128, i128);
    fn count(&mut self, now: i128, cost: i128);
}

/// A window begins with the first hit that is counted while there is none.
struct Fixed {
    window: i128,
    begun: Option<i128>,
    hits: i128,
}

impl Definition for Fixed {
    fn used(&self, now: i128) -> (i128, i128) {
        (if self.begun.is_some_and(|begun| now < begun + self.window) { self.hits } else { 0 }, 1)
    }

    fn count(&mut self, now: i128, cost: i128) {
        if self.used(now).0 == 0 && self.begun.is_none_or(|begun| now >= begun + self.window) {
            if cost <= 0 {
                return;
            }
            (self.begun, self.hits) = (Some(now), 0);
        }
        self.hits = (self.hits + cost).max(0);
    }
}

/// Windows follow each other from the first hit on, until one has passed without any after the last that had some.
struct Sliding {
    window: i128,
    begun: i128,
    /// Hits by the number of their window.
    hits: Vec<i128>,
}

impl Sliding {
    fn at(&self, number: i128) -> i128 {
        usize::try_from(number).ok().and_then(|number| self.hits.get(number)).copied().unwrap_or(0)
    }
}

impl Definition for Sliding {
    fn used(&self, now: i128) -> (i128, i128) {
        let (number, elapsed) = ((now - self.begun) / self.window, (now - self.begun) % self.window);
        (self.at(number) * self.window + self.at(number - 1) * (self.window - elapsed), self.window)
    }

    fn count(&mut self, now: i128, cost: i128) {
        let mut number = (now - self.begun) / self.window;
        if self.hits.is_empty() || number > self.hits.len() as i128 {
            (self.begun, self.hits, number) = (now, Vec::new(), 0);
        }
        self.hits.resize(number as usize + 1, 0);
        let number = number as usize;
        self.hits[number] += cost;
        if self.hits[number] < 0 {
            let back = std::mem::take(&mut self.hits[number]);
            if number > 0 {
                self.hits[number - 1] = (self.hits[number - 1] + back).max(0);
            }
        }
    }
}

/// The theoretical arrival time moves on by `window / limit` for each hit, and may be `window` ahead. In parts of `limit`.
struct Gcra {
    window: i128,
    limit: i128,
    arrival: i128,
}

impl Definition for Gcra {
    fn used(&self, now: i128) -> (i128, i128) {
        ((self.arrival - now * self.limit).max(0), self.window)
    }

    fn count(&mut self, now: i128, cost: i128) {
        self.arrival = (self.arrival.max(now * self.limit) + cost * self.window).max(now * self.limit);
    }
}

fn definition(rule: &Rule) -> Box<dyn Definition> {
    let (window, limit) = (i128::from(rule.window_ms), i128::from(rule.limit));
    match rule.policy {
        Policy::Fixed | Policy::Allowance => Box::new(Fixed { window, begun: None, hits: 0 }),
        Policy::Sliding => Box::new(Sliding { window, begun: 0, hits: Vec::new() }),
        Policy::Gcra => Box::new(Gcra { window, limit, arrival: 0 }),
    }
}

fn fits(definition: &dyn Definition, rule: &Rule, now: i128, cost: i128) -> bool {
    let (used, of) = definition.used(now);
    cost <= 0 || used + cost * of <= i128::from(rule.limit) * of
}

/// A sequence of hits on one key.
fn play(store: &Store, hand: &std::sync::atomic::AtomicU64, policy: Policy, seed: u64) -> Result<(), String> {
    let random = &mut Random(seed);
    let rule = Rule { limit: 1 + random.below(12), window_ms: 1 + random.below(200), policy };
    let mut defined = definition(&rule);
    let name = seed.to_le_bytes();
    let key = Key { namespace: &[LIMIT_PREFIX], name: &name };
    for step in 0..40 {
        let now = hand.fetch_add([0, 1, 7, 60, 500][random.below(5) as usize], Ordering::Relaxed);
        let now = i128::from(hand.load(Ordering::Relaxed).max(now));
        let cost = [1, 1, 1, 2, random.below(16) as i64, 0, -1, -3][random.below(8) as usize];
        let hit = Hit { cost, counts: random.below(6) != 0 };
        let said = store.limit(key, &rule, hit, OWNER).map_err(|refusal| refusal.to_string())?;
        let allowed = fits(&*defined, &rule, now, cost.into());
        if allowed && hit.counts && (cost > 0 || cost < 0 && defined.used(now).0 > 0) {
            defined.count(now, cost.into());
        }
        let (used, of) = defined.used(now);
        let remaining = ((i128::from(rule.limit) * of - used).max(0) / of) as u64;
        let context = || format!("step {step} at {now}: {rule:?} {hit:?}: {said:?}, {used}/{of} used");
        if (said.allowed, said.remaining) != (allowed, remaining) {
            return Err(format!("{}, allowed {allowed}, {remaining} remaining", context()));
        }
        let after = |ms: u64| now + i128::from(ms);
        if defined.used(after(said.reset_ms)).0 != 0
            || said.reset_ms > 0 && defined.used(after(said.reset_ms - 1)).0 == 0
        {
            // A fixed window stays when everything in it was given back.
            if !(policy.adds_up() && used == 0) {
                return Err(format!("{}: reset at another time", context()));
            }
        }
        let Decision { retry_ms, .. } = said;
        let again = |ms: u64| fits(&*defined, &rule, after(ms), cost.into());
        let right = match (allowed, cost as u64 > rule.limit) {
            (true, _) => retry_ms == 0,
            (false, true) => retry_ms == rule.window_ms,
            (false, false) => again(retry_ms) && !again(retry_ms - 1),
        };
        if !right {
            return Err(format!("{}: retry at another time", context()));
        }
    }
    Ok(())
}

#[test]
fn every_policy_is_its_definition() {
    let (first, runs) = (number("EPHPM_KV_SEED", 1), number("EPHPM_KV_LIMIT_RUNS", 3_000));
    for policy in Policy::ALL {
        let (clock, hand) = Clock::manual(1_000_000);
        let segment = crate::seeded::segment(16 << 20);
        let store = Store::open(segment, clock, StoreOptions { clustered: false, value_max: 1 << 20 });
        for seed in first..first + runs {
            if let Err(difference) = play(&store, &hand, policy, seed) {
                panic!("EPHPM_KV_SEED={seed} {}: {difference}", policy.name());
            }
            if seed % 64 == 0 {
                store.sweep(100_000);
            }
        }
        store.verify().expect("the store is whole");
    }
}

#[test]
fn a_changed_rule_is_kept_from_then_on() {
    let (clock, hand) = Clock::manual(1_000_000);
    let segment = crate::seeded::segment(16 << 20);
    let store = Store::open(segment, clock, StoreOptions { clustered: false, value_max: 1 << 20 });
    let rule = |limit, window_ms, policy| Rule { limit, window_ms, policy };
    let hit = |name: &[u8], rule: Rule, cost| {
        let key = Key { namespace: &[LIMIT_PREFIX], name };
        store.limit(key, &rule, Hit { cost, counts: true }, OWNER).expect("a decision")
    };
    // What the old rule has allowed drains by the new one, and in the time that is said.
    for (index, (before, after)) in
        [((100, 1_000), (1, 1_000)), ((10, 3_600_000), (10, 1_000)), ((1, 1_000), (10, 1_000))].into_iter().enumerate()
    {
        let name = [index as u8];
        let (before, after) = (rule(before.0, before.1, Policy::Gcra), rule(after.0, after.1, Policy::Gcra));
        assert!(hit(&name, before, before.limit as i64).allowed);
        if before.window_ms != after.window_ms {
            // Within a second, an equal hit would be taken for the same request.
            hand.fetch_add(1_000, Ordering::Relaxed);
        }
        let said = hit(&name, after, after.limit as i64);
        assert!(!said.allowed && said.retry_ms <= after.window_ms, "{after:?}: {said:?}");
        hand.fetch_add(said.retry_ms - 1, Ordering::Relaxed);
        assert!(!hit(&name, after, after.limit as i64).allowed, "{after:?}");
        hand.fetch_add(1, Ordering::Relaxed);
        assert!(hit(&name, after, after.limit as i64).allowed, "{after:?}");
    }
    // The largest there are.
    for policy in Policy::ALL {
        let (name, long) = (policy.name().as_bytes(), kv_store::ratelimit::WINDOW_MS_MAX);
        let most = rule(kv_store::ratelimit::LIMIT_MAX, long, policy);
        assert_eq!(hit(name, most, most.limit as i64).remaining, 0);
        assert_eq!(hit(name, rule(1, long, policy), -1).remaining, u64::from(policy == Policy::Gcra));
        assert_eq!(hit(name, most, i64::MAX).retry_ms, long);
        assert_eq!(hit(name, most, i64::MIN).remaining, most.limit);
    }
}
