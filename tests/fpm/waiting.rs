//! `ephpm_kv_wait()` and `ephpm_kv_get_fresh()` across hosts.

use std::time::{Duration, Instant};

use support::fpm::master::Fpm;
use support::fpm::{becomes, plans, standalone, start_all};
use support::retry_after_stalls;

/// Each host waits for each kind of change, and all must report the same. Returns the last version.
fn all_follow(hosts: &[Fpm], key: &str) -> String {
    retry_after_stalls("the changes wake the requests", || follow_once(hosts, key))
}

fn follow_once(hosts: &[Fpm], key: &str) -> Result<String, String> {
    let wait = |last: &str, ms: u32| {
        format!(
            "($s = ephpm_kv_wait('{key}', {last}, {ms})) ? [$s['version'], substr($s['value'] ?? 'none', 0, 4)] : 0"
        )
    };
    let (mut last, mut times) =
        (hosts[0].client(0).eval(&format!("ephpm_kv_wait('{key}', 0, 0)['version']")), Vec::new());
    let changes = [
        ("set(K, 'a')", "a"),
        ("set(K, str_repeat('b', 1 << 20))", "bbbb"),
        ("del(K)", "none"),
        ("incr(K)", "1"),
        ("incr(K)", "2"),
        ("decr(K)", "1"),
        ("expire(K, 0.05)", "none"),
        ("setnx(K, 'c')", "c"),
        ("flush_all()", "none"),
        ("incr(K)", "1"),
    ];
    for (round, (change, expected)) in changes.into_iter().enumerate() {
        let writer = hosts[round % hosts.len()].client(0);
        let code = format!("[ephpm_kv_incr('waits{last}'), {}][1]", wait(&last, 50_000));
        let waiters: Vec<_> = hosts
            .iter()
            .map(|host| (host.client(0), code.clone()))
            .map(|(client, code)| std::thread::spawn(move || client.eval(&code)))
            .collect();
        becomes(&writer, &format!("(int)ephpm_kv_get('waits{last}')"), &hosts.len().to_string());
        writer.eval(&format!("ephpm_kv_{}", change.replace('K', &format!("'{key}'"))));
        let begun = Instant::now();
        let seen: Vec<String> = waiters.into_iter().map(|waiter| waiter.join().expect("a result")).collect();
        times.push(begun.elapsed());
        assert!(
            seen.iter().all(|it| *it == seen[0] && it.ends_with(&format!(",\"{expected}\"]"))),
            "{change}: {seen:?}"
        );
        last = seen[0][1..].split(',').next().expect("a version").to_owned();
        writer.eval(&format!("ephpm_kv_expire('{key}', 3600)"));
        hosts.iter().for_each(|host| assert_eq!(host.client(0).eval(&wait(&last, 30)), "0", "after {change}"));
    }
    // A request that is not woken looks again after a second.
    let late = times.iter().filter(|time| **time > Duration::from_millis(800)).count();
    if late < 2 { Ok(last) } else { Err(format!("{times:?}")) }
}

#[test]
fn a_change_wakes_a_request_without_a_cluster() {
    all_follow(&[Fpm::start(&standalone())], "k");
}

#[test]
fn a_change_wakes_all_hosts_also_after_the_owners_death() {
    let mut hosts = start_all(&plans(3));
    let key = hosts[0].client(0).keys_owned_by(&hosts[2].plan.name, "k", 1).remove(0);
    let last = all_follow(&hosts, &key);
    hosts.remove(2).crash();
    hosts[0].client(0).incr(&key);
    becomes(
        &hosts[1].client(0),
        &format!("[ephpm_kv_wait('{key}', {last}, 100)['value'] ?? 0, ephpm_kv_degraded()]"),
        "[\"2\",false]",
    );
}

#[test]
fn a_change_wakes_hosts_without_a_copy() {
    all_follow(
        &start_all(
            &plans(3).into_iter().map(|plan| plan.set("copy_all_max", "1").set("replicas", "1")).collect::<Vec<_>>(),
        ),
        "k",
    );
}

#[test]
fn a_change_wakes_a_host_beside_the_released_module() {
    let mut plans = plans(2);
    plans[1].module = support::host::released_module(support::host::LAST_RELEASE);
    let hosts = start_all(&plans);
    all_follow(&hosts[..1], &hosts[0].client(0).keys_owned_by(&plans[1].name, "k", 1)[0]);
}

#[test]
fn a_fresh_read_sees_the_last_write_of_another_host() {
    let hosts = start_all(&plans(3));
    for round in 0..60 {
        hosts[round % 3].client(0).incr("n");
        assert_eq!(hosts[(round + 1) % 3].client(0).eval("ephpm_kv_get_fresh('n') - 1"), round.to_string());
    }
}
