//! All hosts together never allow more than a rate limit, and each host caches the owner's denials.

use support::cluster::Cluster;
use support::host::{Host, escape, unescape};
use support::{PATIENCE, now_ns, number, poll, size};

const POLICIES: [&str; 3] = ["fixed", "sliding", "gcra"];

/// Calls that each of three hosts makes on every key: 200 in all.
const CALLS: [u64; 3] = [67, 67, 66];
const LIMIT: u64 = 50;

/// Hits the keys round-robin from time `at`, so that the hosts contend for each key. Returns the allowed hits per key
/// and the number of degraded calls.
fn hits(host: &mut Host, keys: &[String], calls: u64, policy: &str, at: u64) -> (Vec<u64>, u64) {
    let code = format!(
        r#"$keys = {keys:?}; $allowed = array_fill(0, count($keys), 0); $degraded = 0;
        usleep(max(0, intdiv({at} - hrtime(true), 1000)));
        for ($call = 0; $call < {calls}; $call++) {{
            foreach ($keys as $index => $key) {{
                $said = ephpm_ratelimit($key, {LIMIT}, 3600, 1, '{policy}');
                $allowed[$index] += (int)$said['allowed'];
                $degraded += (int)$said['degraded'];
            }}
        }}
        echo implode(' ', $allowed), ' ', $degraded;"#
    );
    let answer = host.ask_within(PATIENCE, &["run", &escape(&code)]);
    let printed = unescape(&answer.unwrap_or_else(|reason| panic!("{}: {reason}", host.spec.name))[0]);
    let mut numbers: Vec<u64> = printed.split(' ').map(|word| word.parse().expect(&printed)).collect();
    let degraded = numbers.pop().expect("a last number");
    (numbers, degraded)
}

#[test]
fn two_hundred_calls_at_once_are_allowed_fifty_times() {
    let rounds = number("EPHPM_KV_LIMITS", size(8, 30));
    let mut cluster = Cluster::new(3);
    let mut race = |policy: &str| {
        let at = now_ns() + 50_000_000;
        let keys: Vec<String> = (0..rounds).map(|round| format!("{policy}:{at}:{round}")).collect();
        let answers: Vec<(Vec<u64>, u64)> = std::thread::scope(|scope| {
            let calls = cluster.hosts.iter_mut().zip(CALLS);
            let threads: Vec<_> = calls
                .map(|(host, calls)| {
                    let keys = &keys;
                    scope.spawn(move || hits(host, keys, calls, policy, at))
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().expect("a host")).collect()
        });
        assert_eq!(answers.iter().map(|(_, degraded)| degraded).sum::<u64>(), 0, "{policy}: degraded");
        let mut shared = 0;
        for index in 0..keys.len() {
            let each: Vec<u64> = answers.iter().map(|(allowed, _)| allowed[index]).collect();
            assert_eq!(each.iter().sum::<u64>(), LIMIT, "{}: {each:?}", keys[index]);
            shared += usize::from(each.iter().filter(|allowed| **allowed > 0).count() > 1);
        }
        println!("{policy}: {LIMIT} of 200 allowed, {} times; {shared} times to several hosts", keys.len());
        if shared > keys.len() / 2 { Ok(()) } else { Err(format!("only at {shared} keys")) }
    };
    for policy in POLICIES {
        poll(&format!("{policy}: the hosts contend"), PATIENCE, || race(policy));
    }
    cluster.quit();
}

#[test]
fn several_limits_count_a_hit_together_or_not_at_all() {
    let mut cluster = Cluster::new(3);
    // Keys with a hash tag share an owner. Some of the untagged pairs almost certainly do not.
    for (round, tag) in ["{one}", "{two}", "", "", "", "", "", ""].iter().enumerate() {
        let (wide, narrow) = (format!("{tag}wide:{round}"), format!("{tag}narrow:{round}"));
        let code = format!(
            r#"for ($i = $allowed = $degraded = 0; $i < 40; $i++) {{
                $said = ephpm_ratelimit_multi([['{wide}', 50, 3600], ['{narrow}', 30, 3600, 1, 'gcra']]);
                $allowed += (int)$said['allowed'];
                $degraded += (int)$said['degraded'];
            }}
            echo $allowed, ' ', $degraded;"#
        );
        let answers: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> = cluster.hosts.iter_mut().map(|host| scope.spawn(|| host.run(&code))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a host")).collect()
        });
        let sum = |field: usize| {
            let number = |answer: &String| answer.split(' ').nth(field)?.parse::<u64>().ok();
            answers.iter().map(|answer| number(answer).expect(answer)).sum::<u64>()
        };
        assert_eq!((sum(0), sum(1)), (30, 0), "{wide}: {answers:?}");
        let left = ask(&mut cluster.hosts[round % 3], &format!("ephpm_ratelimit_peek('{wide}', 50, 3600)"));
        assert_eq!(left, (true, 20), "{wide}: what the other refused was given back");
    }
    cluster.quit();
}

#[test]
fn several_limits_name_the_fault_of_an_earlier_key() {
    for has_evicted in [false, true] {
        let mut cluster = Cluster::with(3, |spec| {
            spec.ini.insert("memory".into(), "4M".into());
            if spec.name == "host0" {
                spec.ini.insert("timeout_ms".into(), "50".into());
            }
        });
        let [own, silent] = ["host0", "host2"].map(|owner| cluster.keys_owned_by(owner, "limit", 1).remove(0));
        if has_evicted {
            cluster.hosts[0].run(&format!(
                "for ($i = 0; !str_starts_with(ephpm_kv_degraded_reason(), 'memory_full:'); $i++) {{
                    ephpm_ratelimit('{{{own}}}' . str_pad(\"bot:$i\", 200), 5, 3600);
                }}"
            ));
        }
        cluster.hosts[2].stop();
        let printed = cluster.hosts[0].run(&format!(
            "$said = ephpm_ratelimit_multi([['{silent}', 5, 3600], ['{own}', 5, 3600]]);
            echo (int)$said['degraded'], (int)ephpm_kv_degraded(), ' ', ephpm_kv_degraded_reason();"
        ));
        assert!(printed.starts_with("11 ") && !printed.contains("memory_full"), "evicted: {has_evicted}: {printed}");
    }
}

/// Three hosts hit windows of 0.2 s. Each window keeps its limit. The hosts reach their goal only if windows expire.
#[test]
fn short_windows_keep_their_limit_and_expiry_under_load() {
    const WINDOW_MS: u64 = 200;
    let (goal, pause_us) = (15 + 15 * number("EPHPM_KV_TEST_SECONDS", size(1, 3)), size(2_000, 100));
    let mut cluster = Cluster::new(3);
    for policy in POLICIES {
        let code = format!(
            r#"$begun = hrtime(true);
            for ($allowed = $longest = 0; ephpm_kv_get('{policy}') < {goal} || !$longest; usleep({pause_us})) {{
                $said = ephpm_ratelimit('short {policy}', 5, {WINDOW_MS} / 1000, 1, '{policy}');
                $allowed += (int)($said['allowed'] && ephpm_kv_incr('{policy}'));
                $longest = max($longest, (int)ceil($said['retry_after'] * 1000));
            }}
            echo $allowed, ' ', $longest, ' ', $begun, ' ', hrtime(true);"#
        );
        let answers: Vec<[u64; 4]> = std::thread::scope(|scope| {
            let threads: Vec<_> = cluster.hosts.iter_mut().map(|host| scope.spawn(|| host.run(&code))).collect();
            let printed = threads.into_iter().map(|thread| thread.join().expect("a host"));
            printed
                .map(|printed| {
                    let mut numbers = printed.split(' ').map(|word| word.parse().expect(&printed));
                    std::array::from_fn(|_| numbers.next().expect("four numbers"))
                })
                .collect()
        });
        let allowed: u64 = answers.iter().map(|answer| answer[0]).sum();
        let begun = answers.iter().map(|answer| answer[2]).min().unwrap_or(0);
        let took_ms = (answers.iter().map(|answer| answer[3]).max().unwrap_or(0) - begun) / 1_000_000;
        // The first window is full at once, and the last may have just begun.
        let most = 5 * (took_ms / WINDOW_MS + 2);
        assert!(allowed <= most, "{policy}: {allowed} allowed, at most {most}");
        let longest = answers.iter().map(|answer| answer[1]).max().unwrap_or(0);
        assert!((1..=2 * WINDOW_MS).contains(&longest), "{policy}: told to come back in {longest} ms");
    }
    cluster.quit();
}

#[test]
fn a_rate_limit_survives_failover() {
    let mut cluster = Cluster::new(3);
    let owner = cluster.hosts[0].spec.name.clone();
    let keys = POLICIES.map(|policy| (policy, cluster.keys_owned_by(&owner, policy, 1).remove(0)));
    let call = |policy: &str, key: &str| format!("ephpm_ratelimit('{key}', 5, 3600, 1, '{policy}')");
    for (policy, key) in &keys {
        for (index, left) in [(0, 4), (1, 3), (2, 2)] {
            assert_eq!(ask(&mut cluster.hosts[index], &call(policy, key)), (true, left), "{policy}");
        }
    }
    // The owner's batches keep their order, so this counter arrives after the hits.
    let last = cluster.keys_owned_by(&owner, "last", 1).remove(0);
    cluster.hosts[0].incr(&last, 1);
    cluster.wait_value(&last, 1);
    cluster.hosts.remove(0).kill();
    let [one, two] = &mut cluster.hosts[..] else { panic!("two hosts") };
    for (policy, key) in &keys {
        poll("another owner", PATIENCE, || match one.run(&format!("echo ephpm_kv_owner('{key}');")) {
            name if name != owner && !name.is_empty() => Ok(()),
            name => Err(name),
        });
        let mut allowed = 0;
        poll("the limit is reached", PATIENCE, || {
            // Until the new owner holds the lease its decisions are degraded.
            let printed = two.run(&format!("$said = {}; echo json_encode($said);", call(policy, key)));
            allowed += u32::from(printed.contains(r#""allowed":true"#));
            if printed.contains(r#""allowed":false,"#) { Ok(()) } else { Err(printed) }
        });
        assert_eq!(allowed, 2, "{policy}: 3 of 5 were taken");
        let said = format!("[($said = {})['allowed'], $said['remaining'], $said['degraded']]", call(policy, key));
        one.becomes(&said, "[false,0,false]");
    }
    cluster.quit();
}

/// Makes one call, asserts that it is not degraded, and returns `allowed` and `remaining`.
fn ask(host: &mut Host, call: &str) -> (bool, i64) {
    let printed = host.run(&format!("$said = {call}; echo json_encode($said);"));
    assert!(printed.contains(r#""degraded":false"#), "{}: {call}: {printed}", host.spec.name);
    let remaining = printed.split(r#""remaining":"#).nth(1).and_then(|rest| rest.split(',').next()).expect("remaining");
    (printed.contains(r#""allowed":true"#), remaining.parse().expect("a number"))
}

#[test]
fn a_host_caches_a_denial_until_the_limit_changes() {
    let mut cluster = Cluster::new(3);
    let owner = cluster.hosts[0].spec.name.clone();
    for policy in POLICIES {
        let key = cluster.keys_owned_by(&owner, policy, 1).remove(0);
        let call = |limit: u32, cost: i32| format!("ephpm_ratelimit('{key}', {limit}, 3600, {cost}, '{policy}')");
        let [one, two, three] = &mut cluster.hosts[..] else { panic!("three hosts") };
        // Limit 1, two hosts in turn.
        assert_eq!([ask(one, &call(1, 1)), ask(two, &call(1, 1))], [(true, 0), (false, 0)], "{policy}");
        let asked = |host: &mut Host| host.metric(r#"ephpm_kv_ops_total{op="ratelimit",path="remote"}"#);
        let before = asked(two);
        let code =
            format!("for ($i = $no = 0; $i < 2000; $i++) {{ $no += (int)!{}['allowed']; }} echo $no;", call(1, 1));
        assert_eq!(two.run(&code), "2000", "{policy}");
        // The host asks the owner only once a second.
        assert!(asked(two) - before < 100.0, "{policy}: the owner is asked again and again");
        // The cached denial does not apply to another rule or a smaller cost.
        assert_eq!(ask(two, &call(2, 1)), (true, 0), "{policy}: a raised limit");
        assert_eq!(ask(two, &call(2, 2)), (false, 0), "{policy}");
        assert_eq!(ask(two, &call(2, 0)), (true, 0), "{policy}: nothing asked for");
        assert_eq!(ask(two, &call(2, -1)), (true, 1), "{policy}: given back");
        assert_eq!([ask(two, &call(2, 1)), ask(two, &call(2, 1))], [(true, 0), (false, 0)], "{policy}");
        // A reset on another host clears the cached denial.
        assert_eq!(three.run(&format!("var_dump(ephpm_ratelimit_reset('{key}'));")).trim(), "bool(true)");
        poll("the reset is heard of", PATIENCE, || match ask(two, &call(2, 1)) {
            (true, 1) => Ok(()),
            answer => Err(format!("{policy}: {answer:?}")),
        });
    }
    cluster.quit();
}
