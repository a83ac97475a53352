//! The policy "allowance": hosts allow hits without the owner, and exactly the limit passes.

use std::time::Instant;

use support::cluster::{Cluster, specs};
use support::cut::{self, Cut};
use support::host::Host;
use support::{PATIENCE, now_ns, poll, size};

const REMOTE: &str = r#"ephpm_kv_ops_total{op="ratelimit",path="remote"}"#;

/// Starts hosts, and waits until each has an allowance of every owner.
fn granted(hosts: usize) -> Cluster {
    with_grants(Cluster::new(hosts))
}

fn with_grants(mut cluster: Cluster) -> Cluster {
    for host in &mut cluster.hosts {
        poll("first hits without a call", PATIENCE, || {
            let before = host.metric(REMOTE);
            host.run("for ($i = 0; $i < 100; $i++) { ephpm_ratelimit(uniqid('', true), 100, 5, 1, 'allowance'); }");
            let calls = host.metric(REMOTE) - before;
            if calls == 0.0 { Ok(()) } else { Err(format!("{calls} calls")) }
        });
    }
    cluster
}

/// Runs `code` on all hosts at once, and adds up the numbers that they print.
fn sums(cluster: &mut Cluster, code: &str) -> Vec<u64> {
    let code = format!("usleep(max(0, intdiv({} - hrtime(true), 1000))); {code}", now_ns() + 100_000_000);
    let numbers =
        |host: &mut Host| -> Vec<u64> { host.run(&code).split(' ').map(|word| word.parse().expect(word)).collect() };
    std::thread::scope(|scope| {
        let threads: Vec<_> = cluster.hosts.iter_mut().map(|host| scope.spawn(|| numbers(host))).collect();
        let lists = threads.into_iter().map(|thread| thread.join().unwrap());
        lists.reduce(|sums, list| sums.iter().zip(list).map(|(sum, one)| sum + one).collect()).unwrap()
    })
}

fn exactly_the_limit_passes(hosts: usize) {
    let (mut cluster, keys) = (granted(hosts), size(4, 20));
    for (limit, pause_us) in [(5, 0), (60, 0), (60, 8_000), (300, 0), (300, 2_000)] {
        // A host goes on with a key until it is refused, so a refusal with room left shows too.
        let code = format!(
            "$allowed = array_fill(0, {keys}, 0); $open = array_keys($allowed); $degraded = 0;
            for (; $open; usleep({pause_us})) {{ foreach ($open as $i) {{
                $said = ephpm_ratelimit('{limit}:{pause_us}:' . $i, {limit}, 3600, 1, 'allowance');
                if ($said['allowed']) {{ $allowed[$i]++; }} else {{ unset($open[$i]); }}
                $degraded += (int)($said['degraded'] || !$said['allowed'] && $said['remaining'] !== 0);
            }} }}
            echo implode(' ', $allowed), ' ', $degraded;"
        );
        assert_eq!(sums(&mut cluster, &code), [vec![limit; keys], vec![0]].concat(), "a pause of {pause_us} us");
    }
}

#[test]
fn exactly_the_limit_passes_on_three_hosts() {
    exactly_the_limit_passes(3);
}

#[test]
fn exactly_the_limit_passes_on_ten_hosts() {
    exactly_the_limit_passes(10);
}

#[test]
fn each_window_allows_the_limit_again() {
    let mut cluster = granted(3);
    let code = "for ($n = 0; ephpm_ratelimit('window', 90, 3, 1, 'allowance')['allowed']; $n++); echo $n;";
    for window in 0..size(2, 3) {
        let (begun, allowed) = (Instant::now(), sums(&mut cluster, code)[0]);
        let windows = 1 + begun.elapsed().as_secs() / 3;
        assert!((90..=90 * windows).contains(&allowed), "{allowed} in window {window}");
        poll("the end of the window", PATIENCE, || {
            let room = sums(&mut cluster, "echo ephpm_ratelimit_peek('window', 90, 3, 'allowance')['remaining'];");
            if room == [270] { Ok(()) } else { Err(format!("{room:?}")) }
        });
    }
}

#[test]
fn a_large_cost_and_a_refund_see_the_hits_of_other_hosts() {
    let mut cluster = granted(3);
    for key in (0..12).map(|at| format!("key{at}")) {
        let mut hit = |host: usize, name: &str, cost: i64| {
            cluster.hosts[host]
                .run(&format!("echo (int)ephpm_ratelimit('{name}{key}', 90, 60, {cost}, 'allowance')['allowed'];"))
                == "1"
        };
        assert_eq!(
            [hit(0, "a", 2), hit(1, "a", 89), hit(1, "a", 88), hit(2, "a", 1)],
            [true, false, true, false],
            "{key}"
        );
        assert_eq!(
            [hit(0, "b", 2), hit(1, "b", -2), hit(1, "b", 90), hit(2, "b", 1)],
            [true, true, true, false],
            "{key}"
        );
    }
}

#[test]
fn an_answer_that_needs_the_reserve_of_a_silent_host_is_degraded() {
    let mut cluster = granted(3);
    let key = cluster.keys_owned_by("host0", "silent", 1).remove(0);
    let hit = |cost| format!("echo (int)ephpm_ratelimit('{key}', 90, 60, {cost}, 'allowance')['degraded'];");
    cluster.hosts[2].stop();
    assert_eq!(cluster.hosts[0].run(&(hit(84) + &hit(1))), "01");
}

#[test]
fn a_hit_that_a_dead_host_may_have_taken_says_so() {
    let mut cluster = granted(3);
    let key = cluster.keys_owned_by("host0", "dead", 1).remove(0);
    let hit =
        |cost| format!("ephpm_ratelimit('{key}', 90, 600, {cost}, 'allowance'); echo ephpm_kv_degraded_reason();");
    assert_eq!(cluster.hosts[0].run(&hit(80)), "");
    cluster.hosts.remove(2).kill();
    await_takeover(&mut cluster);
    let reason = cluster.hosts[1].run(&hit(10));
    assert!(reason.starts_with("allowance: this host cannot tell"), "{reason}");
    assert_eq!(cluster.hosts[1].run(&hit(-1)), "", "a refund takes no room");
}

#[test]
fn a_reset_ends_the_hits_that_other_hosts_have_not_reported() {
    let mut cluster = granted(3);
    for key in (0..18).map(|at| format!("key{at}")) {
        let hit = |cost| format!("echo (int)ephpm_ratelimit('{key}', 90, 60, {cost}, 'allowance')['allowed'];");
        cluster.hosts.iter_mut().for_each(|host| assert_eq!(host.run(&hit(1)), "1"));
        assert_eq!(cluster.hosts[0].run(&format!("ephpm_ratelimit_reset('{key}'); {}", hit(90))), "1", "{key}");
    }
}

#[test]
fn a_client_over_its_limit_costs_no_call() {
    let mut cluster = granted(3);
    let keys = cluster.keys_owned_by("host0", "flood", 3);
    for (key, (limit, cost)) in keys.iter().zip([(90, 1), (5, 2), (100, 7)]) {
        let (host, hit) =
            (&mut cluster.hosts[1], format!("ephpm_ratelimit('{key}', {limit}, 600, {cost}, 'allowance')"));
        let begun = Instant::now();
        host.run(&format!("while ({hit}['allowed']);"));
        let before = host.metric(REMOTE);
        assert_eq!(host.run(&format!("for ($i = 0; $i < 50; $i++) {{ echo {hit}['allowed']; }}")), "");
        // A cached denial lasts a second.
        let calls = (host.metric(REMOTE) - before) as u64;
        assert!(calls <= begun.elapsed().as_secs(), "{calls} calls for a cost of {cost} in {limit}");
    }
}

#[test]
fn no_host_refuses_after_a_refund_or_a_reset() {
    // With such batches, no change of the owner arrives in time by itself.
    let slow = Cluster::with(3, |spec| _ = spec.ini.insert("replicate_ms".into(), "100".into()));
    let mut cluster = with_grants(slow);
    let mut keys = cluster.keys_owned_by("host0", "login", 16).into_iter();
    for (limit, giver) in [(5, 0), (5, 1), (90, 0), (90, 1)] {
        for (way, room) in [("refund", 0), ("refund", 1), ("reset", 0), ("several", 0)] {
            let key = keys.next().expect("a key");
            let hit = |cost: i64| format!("ephpm_ratelimit('{key}', {limit}, 600, {cost}, 'allowance')['allowed']");
            assert_eq!(cluster.hosts[0].eval(&hit(limit - room)), "true");
            cluster.hosts[2].becomes(
                &format!("ephpm_ratelimit_peek('{key}', {limit}, 600, 'allowance')['remaining']"),
                &room.to_string(),
            );
            assert_eq!(cluster.hosts[2].eval(&hit(2)), "false");
            let give = match way {
                "refund" => hit(-2),
                "reset" => format!("ephpm_ratelimit_reset('{key}')"),
                _ => format!("ephpm_ratelimit_multi([['{key}', {limit}, 600, -2, 'allowance']])['allowed']"),
            };
            assert_eq!(cluster.hosts[giver].eval(&format!("{give} && !ephpm_kv_degraded()")), "true");
            assert_eq!(cluster.hosts[2].eval(&hit(2)), "true", "{way} on host{giver}, room for {room} of {limit}");
        }
    }
}

/// Three hosts use half of each limit. Then comes `fault`, and each host goes on until it is refused. Returns the most hits
/// that a key of host0 and one of host2 have allowed.
fn allowed_across<T>(fault: impl FnOnce(&mut Cluster) -> T) -> [u64; 2] {
    const LIMIT: u64 = 90;
    let mut cluster = with_grants(cut::cluster(&[]));
    let keys = ["host0", "host2"].map(|owner| cluster.keys_owned_by(owner, "client", 10)).concat();
    let hits = |rounds: u64| {
        format!(
            "$open = {keys:?}; $all = $exact = array_fill(0, 20, 0);
            for ($round = 0; $open && $round < {rounds}; $round++) {{ usleep(8000); foreach ($open as $i => $key) {{
                $said = ephpm_ratelimit($key, {LIMIT}, 3600, 1, 'allowance');
                if ($said['allowed']) {{ $all[$i]++; $exact[$i] += (int)!$said['degraded']; }} else {{ unset($open[$i]); }}
            }} }}
            echo implode(' ', [...$all, ...$exact]);"
        )
    };
    let before = sums(&mut cluster, &hits(LIMIT / 6));
    let _fault = fault(&mut cluster);
    let allowed: Vec<u64> = sums(&mut cluster, &hits(2 * LIMIT)).iter().zip(before).map(|(a, b)| a + b).collect();
    let (all, exact) = allowed.split_at(20);
    println!("allowed {all:?}, not degraded {exact:?}");
    assert!(exact[..10].iter().all(|hits| *hits <= LIMIT), "over the limit of a living owner");
    assert!(all.iter().all(|hits| *hits >= LIMIT), "refused with room left");
    [&all[..10], &all[10..]].map(|hits| *hits.iter().max().expect("keys"))
}

/// Waits until host0 and host1 own all keys.
fn await_takeover(cluster: &mut Cluster) {
    let owners =
        "[ephpm_kv_info()['reason'], count(array_filter(array_column(ephpm_kv_info()['members'], 'owner_slots')))]";
    cluster.hosts[..2].iter_mut().for_each(|host| host.becomes(owners, r#"["",2]"#));
}

#[test]
fn a_killed_host_adds_at_most_its_allowance_in_namespaces() {
    let [of_living, _] = allowed_across(|cluster| {
        cluster.hosts.remove(2).kill();
        await_takeover(cluster);
    });
    assert!(of_living <= 90 + 3);
}

#[test]
fn each_side_of_a_cut_allows_at_most_the_limit_in_namespaces() {
    let allowed = allowed_across(|cluster| (Cut::off(&cluster.hosts[2]), await_takeover(cluster)));
    assert!(allowed.iter().all(|hits| *hits <= 2 * 90));
}

#[test]
fn a_host_that_joins_adds_no_hit_in_namespaces() {
    let allowed = allowed_across(|cluster| {
        let mut spec = specs(4, cluster.path()).remove(3);
        spec.ini.insert("join".into(), cluster.hosts[0].spec.ini["join"].clone());
        cluster.hosts.push(Host::start(&spec));
        cluster.wait_ready();
    });
    assert_eq!(allowed, [90, 90]);
}
