//! Several rules on one key, and a rule that changes while it runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_store::clock::Clock;
use kv_store::ratelimit::{Decision, Hit, Policy, Rule};
use kv_store::record::{Key, KeyBuf, KeyState, LIMIT_PREFIX, Limited, Term};
use kv_store::store::{Store, StoreOptions, WriteRole};

const OWNER: WriteRole = WriteRole::Owner { term: Term::with_count(1) };
const KEY: Key<'static> = Key { namespace: &[LIMIT_PREFIX], name: b"api:anne" };
const ONE: Hit = Hit { cost: 1, counts: true };
const PEEK: Hit = Hit { cost: 1, counts: false };
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

struct Host(Store, Arc<AtomicU64>);

impl Host {
    fn new(clustered: bool) -> Self {
        let (clock, hand) = Clock::manual(1_000_000);
        let options = StoreOptions { clustered, value_max: 1 << 20 };
        Self(Store::open(crate::seeded::segment(4 << 20), clock, options), hand)
    }

    fn hit(&self, rule: Rule, hit: Hit) -> Decision {
        self.0.limit(KEY, &rule, hit, OWNER).unwrap()
    }

    /// How many of 200 hits pass.
    fn burst(&self, rule: Rule) -> usize {
        (0..200).filter(|_| self.hit(rule, ONE).allowed).count()
    }

    fn pass(&self, ms: u64) {
        self.1.fetch_add(ms, Ordering::Relaxed);
    }
}

fn rule(limit: u64, window_ms: u64, policy: Policy) -> Rule {
    Rule { limit, window_ms, policy }
}

fn pairs() -> impl Iterator<Item = (Policy, Policy)> {
    Policy::ALL.into_iter().flat_map(|first| Policy::ALL.map(|second| (first, second)))
}

#[test]
fn two_rules_on_one_key_decide_as_they_do_on_two_keys() {
    for ((short, long), variant) in pairs().flat_map(|pair| (0..8).map(move |variant| (pair, variant))) {
        let (at_once, host) = (variant & 1 != 0, Host::new(variant & 2 != 0));
        let mut rules = [rule(10, MINUTE, short), rule(100, HOUR, long)];
        rules.rotate_left(variant >> 2);
        let request = |names: [&[u8]; 2]| {
            let calls = [0, 1].map(|at| Limited {
                key: KeyBuf::new(Key { name: names[at], ..KEY }),
                rule: rules[at],
                hit: ONE,
            });
            if at_once {
                return host.0.limit_all(&calls, |_| OWNER).unwrap().iter().all(|decision| decision.allowed);
            }
            calls.iter().all(|call| host.0.limit(call.key.as_key(), &call.rule, ONE, OWNER).unwrap().allowed)
        };
        let mut passed = 0;
        for step in 0..600 {
            let allowed = request([b"same", b"same"]);
            assert_eq!(allowed, request([b"one", b"other"]), "{rules:?}, variant {variant}, step {step}");
            passed += u64::from(allowed);
            host.pass(if step % 15 == 14 { 3 * MINUTE } else { 7 });
        }
        assert!((100..400).contains(&passed), "{rules:?}: {passed}");
    }
}

#[test]
fn rules_with_different_costs_are_exact_in_one_call() {
    for (tokens, requests) in pairs() {
        let host = Host::new(true);
        let call = |rule, cost| Limited { key: KeyBuf::new(KEY), rule, hit: Hit { cost, counts: true } };
        let calls = [call(rule(10_000, HOUR, tokens), 500), call(rule(3, MINUTE, requests), 1)];
        let remaining = || host.0.limit_all(&calls, |_| OWNER).unwrap().into_iter().map(|it| it.remaining).collect();
        let seen: [Vec<u64>; 4] = std::array::from_fn(|_| remaining());
        assert_eq!(seen, [[9_500, 2], [9_000, 1], [8_500, 0], [8_500, 0]], "{tokens:?} and {requests:?}");
    }
}

#[test]
fn a_count_at_the_end_of_its_type_does_not_overflow() {
    for count in [i64::MIN, i64::MAX] {
        assert_eq!(rule(10, MINUTE, Policy::Fixed).count(ONE, count, Some(MINUTE)).0.allowed, count < 0);
    }
}

#[test]
fn no_change_lets_a_client_off_or_locks_it_out_for_the_old_window() {
    for (old, new) in pairs() {
        for (from, to) in [(HOUR, MINUTE), (MINUTE, HOUR), (MINUTE, MINUTE), (MINUTE, MINUTE + 1)] {
            for asks in [ONE, PEEK] {
                let (host, old, new) = (Host::new(false), rule(10, from, old), rule(10, to, new));
                assert_eq!(host.burst(old), 10);
                let said = host.hit(new, asks);
                assert!(!said.allowed && said.retry_ms <= to + to / 10 + 1, "{old:?} to {new:?}: {said:?}");
                host.pass(said.retry_ms - 1);
                assert!(!host.hit(new, asks).allowed, "{old:?} to {new:?}");
                host.pass(1);
                assert!(host.hit(new, asks).allowed, "{old:?} to {new:?}");
                host.pass(2 * to);
                assert_eq!(host.burst(new), 10, "{old:?} to {new:?}");
            }
        }
    }
}

#[test]
fn a_changed_rule_keeps_the_hits_of_a_client_below_its_limit() {
    for (old, new) in pairs() {
        for (hits, age_ms) in [(4, 0), (1, 1_000)] {
            let host = Host::new(false);
            (0..hits).for_each(|_| _ = host.hit(rule(10, HOUR, old), ONE));
            host.pass(age_ms);
            assert_eq!(host.burst(rule(20, 2 * HOUR, new)), 20 - hits, "{old:?} to {new:?}");
        }
    }
}

#[test]
fn an_edited_rule_continues_its_own_count_and_not_that_of_the_other_rule() {
    for (short, long) in pairs() {
        let host = Host::new(false);
        for _ in 0..15 {
            assert!(
                [rule(3, MINUTE, short), rule(100, 24 * HOUR, long)].iter().all(|rule| host.hit(*rule, ONE).allowed)
            );
            host.pass(2 * MINUTE);
        }
        assert_eq!(host.burst(rule(3, 2 * MINUTE, short)), 3, "{short:?} beside {long:?}");
    }
}

#[test]
fn more_rules_than_a_key_has_counts_let_no_more_hits_pass() {
    for (policy, rules) in Policy::ALL.into_iter().flat_map(|policy| [8, 9, 20].map(|rules| (policy, rules))) {
        let host = Host::new(false);
        let request = |_: &u32| (1..=rules).all(|minutes| host.hit(rule(30, minutes * MINUTE, policy), ONE).allowed);
        let passed = (0..100).filter(request).count();
        assert!(if rules == 8 { passed == 30 } else { (1..=30).contains(&passed) }, "{policy:?}, {rules}: {passed}");
    }
}

#[test]
fn a_window_that_is_computed_up_to_midnight_holds_until_then() {
    let host = Host::new(true);
    let passed = (1..=24 * 60).rev().filter(|minutes| {
        let allowed = host.hit(rule(100, minutes * MINUTE, Policy::Fixed), ONE).allowed;
        host.pass(MINUTE);
        allowed
    });
    assert_eq!(passed.count(), 100);
    assert_eq!(host.burst(rule(100, 24 * HOUR, Policy::Fixed)), 100);
}

#[test]
fn a_new_owner_continues_one_rule_and_two_and_a_reset_ends_both() {
    for (short, long) in pairs() {
        let (short, long) = (rule(10, MINUTE, short), rule(100, HOUR, long));
        for rules in [&[long][..], &[long, short]] {
            let (owner, successor) = (Host::new(true), Host::new(true));
            (0..4).for_each(|_| rules.iter().for_each(|rule| _ = owner.hit(*rule, ONE)));
            let state = owner.0.state(KEY).unwrap().unwrap();
            successor.0.apply_copy(&KeyState { key: KeyBuf::new(KEY), state }, true);
            assert_eq!((successor.burst(short), successor.burst(long)), (6, 96), "{rules:?}");
            successor.0.del(KEY, OWNER).unwrap();
            assert_eq!([short, long].map(|rule| successor.hit(rule, PEEK).remaining), [10, 100]);
        }
    }
}
