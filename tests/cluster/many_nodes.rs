//! Many members and clients form one cluster, count correctly and survive when a third of them is killed at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use support::accounts::{after_kill, reconcile};
use support::cluster::specs;
use support::host::{Host, Spec};
use support::load::{Load, history, stop, wait_increments, wait_replicated};
use support::{PATIENCE, now_ns, number, poll, seed, size};
use tempfile::TempDir;

/// Long enough for this many nodes to converge on a small machine.
const TIMEOUT: Duration = PATIENCE.saturating_mul(2);

/// Every third host is a client, which owns nothing.
fn is_client(index: usize) -> bool {
    index % 3 == 2
}

fn small(count: usize, dir: &std::path::Path) -> Vec<Spec> {
    let mut specs = specs(count, dir);
    let seeds: Vec<String> = specs.iter().take(3).map(|spec| spec.ini["bind"].clone()).collect();
    for (index, spec) in specs.iter_mut().enumerate() {
        spec.ini.insert("join".into(), seeds.join(","));
        spec.ini.insert("memory".into(), "4M".into());
        spec.ini.insert("log_level".into(), "warn".into());
        if is_client(index) {
            spec.ini.insert("role".into(), "client".into());
        }
    }
    specs
}

/// Makes calls, so that nodes start, until every host is ready and sees all.
fn wait_ready(hosts: &mut [Host]) {
    let count = hosts.len() as u64;
    for host in hosts.iter_mut() {
        host.info();
    }
    for host in hosts {
        poll(&format!("{} is ready with {count}", host.spec.name), TIMEOUT, || {
            host.run("ephpm_kv_get('warm');");
            let info = host.info();
            if info.state == "ready" && info.members == count { Ok(()) } else { Err(format!("{info:?}")) }
        });
    }
}

/// Seconds of processor time that a process has used.
fn cpu(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process");
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |index: usize| fields[index].parse::<f64>().expect("a number");
    (ticks(11) + ticks(12)) / 100.0
}

/// Prints the CPU and memory use of idle hosts.
fn show_cost(hosts: &mut [Host]) {
    let time = Duration::from_secs(3);
    let before: Vec<f64> = hosts.iter().map(|host| cpu(host.pid())).collect();
    std::thread::sleep(time);
    let spent: Vec<f64> =
        hosts.iter().zip(before).map(|(host, then)| (cpu(host.pid()) - then) / time.as_secs_f64() * 100.0).collect();
    let rss: Vec<f64> = hosts.iter_mut().map(|host| host.usage()[0].rss_kib as f64 / 1024.0).collect();
    let line = |what: &str, values: &[f64]| {
        let most = values.iter().copied().fold(0.0, f64::max);
        println!("{what}: mean {:.2}, most {most:.2}", values.iter().sum::<f64>() / values.len() as f64);
    };
    line("idle, % of one core per host", &spent);
    line("resident MiB per host, PHP included", &rss);
}

/// The counters once all hosts see the same.
fn agreed(hosts: &mut [Host], keys: &[String]) -> BTreeMap<String, i64> {
    let values = poll("the hosts agree", TIMEOUT, || {
        let first = hosts[0].get_all(keys);
        for host in &mut hosts[1..] {
            let other = host.get_all(keys);
            if let Some(index) = first.iter().zip(&other).position(|(one, two)| one != two) {
                let (key, one, two) = (&keys[index], first[index], other[index]);
                return Err(format!("{key} is {one} on the first host, {two} on {}", host.spec.name));
            }
        }
        Ok(first)
    });
    keys.iter().cloned().zip(values).collect()
}

fn sum(hosts: &mut [Host], metric: &str) -> i128 {
    hosts.iter_mut().map(|host| host.metric(metric) as i128).sum()
}

#[test]
fn failover_accounts_for_every_increment_when_a_third_of_many_hosts_is_killed() {
    let seed = seed();
    let count = number("EPHPM_KV_NODES", size(9, 12)) as usize;
    let dir = TempDir::new().expect("a directory");
    let specs = small(count, dir.path());
    let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
    let members: Vec<&str> = (0..count).filter(|index| !is_client(*index)).map(|index| names[index].as_str()).collect();
    let begun = Instant::now();
    let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
    wait_ready(&mut hosts);
    let formed = begun.elapsed().as_secs_f64();
    let used: f64 = hosts.iter().map(|host| cpu(host.pid())).sum::<f64>() / count as f64;
    println!(
        "{count} hosts, {} of them members, formed within {formed:.1} s, {used:.2} s of processor time each",
        members.len()
    );
    if size(false, true) {
        show_cost(&mut hosts);
    }

    // One counter, counted from everywhere.
    for turn in 0..2 * count {
        assert_eq!(hosts[turn % count].incr("all", 1), (turn as i64 + 1, false), "turn {turn}");
    }
    let all = agreed(&mut hosts, &["all".to_owned()]);
    assert_eq!(all["all"], 2 * count as i64);

    // A third is killed while all count: members and clients, a seed among them.
    let dead = |name: &str| names.iter().position(|one| one == name).is_some_and(|index| index % 3 == (index / 3) % 3);
    let keys: Vec<String> = (0..60).map(|number| format!("many:{number}")).collect();
    let load = Load::new(1, seed).keys(&keys).with("mix", "incr").with("low", 1).with("high", 9);
    let load = load.with("pause_us", 1_000 * count).with("intent", 1);
    load.start_all(&mut hosts, dir.path());
    wait_increments(&mut hosts, size(60, 250));
    let replicated_at = wait_replicated(&mut hosts, &keys);
    let (victims, mut hosts): (Vec<Host>, Vec<Host>) = hosts.into_iter().partition(|host| dead(&host.spec.name));
    println!("killed: {}", victims.iter().map(|host| host.spec.name.as_str()).collect::<Vec<_>>().join(" "));
    // Pause them first: one host's exit can delay the kill of the next, which would count past `killed_at`.
    victims.iter().for_each(|host| host.signal(libc::SIGSTOP));
    let killed_at = now_ns();
    let lag_ms = (killed_at - replicated_at).div_ceil(1_000_000);
    let specs = Host::kill_all(victims);
    poll("the others know", TIMEOUT, || {
        let views: Vec<u64> = hosts.iter_mut().map(|host| host.info().members).collect();
        if views.iter().all(|view| *view == hosts.len() as u64) { Ok(()) } else { Err(format!("{views:?}")) }
    });
    println!("all survivors see the rest {:.1} s after the kill", (now_ns() - killed_at) as f64 / 1e9);
    wait_increments(&mut hosts, size(100, 250));
    stop(&mut hosts, dir.path());
    agreed(&mut hosts, &keys);

    // The calls in flight at the kill are resolved once the hosts restart under the same node ids.
    hosts.extend(specs.iter().map(Host::start));
    wait_ready(&mut hosts);
    poll("no call is unresolved", TIMEOUT, || {
        match ["ephpm_kv_unresolved", "ephpm_kv_shares_pending"].map(|name| sum(&mut hosts, name)) {
            [0, 0] => Ok(()),
            open => Err(format!("{open:?}")),
        }
    });
    let mut lost = |reason: &str| sum(&mut hosts, &format!("ephpm_kv_lost_total{{reason=\"{reason}\"}}"));
    assert_eq!((lost("window_ended"), lost("memory_full")), (0, 0));
    let dropped = lost("unresolved");
    let values = agreed(&mut hosts, &keys);
    let history = history(dir.path());
    let increments = history.increments();
    let explain = |key: &String| {
        let open = history.unfinished.iter().filter(|open| open.key == *key).map(|open| open.delta);
        let calls = &increments[key.as_str()];
        after_kill(calls, &open.collect::<Vec<i64>>(), values[key], killed_at, lag_ms, dropped)
            .unwrap_or_else(|reason| panic!("{key}: {reason}"))
    };
    let accounts = reconcile(&keys.iter().map(explain).collect::<Vec<_>>(), dropped).expect("the sums");
    let lost: Vec<_> = accounts.iter().flat_map(|account| &account.lost).collect();
    let oldest = lost.iter().map(|call| killed_at.saturating_sub(call.end) as f64 / 1e6).fold(0.0, f64::max);
    println!(
        "{} calls, {} degraded; {} acknowledged increments lost, the oldest {oldest:.1} ms before the kill; {dropped} dropped",
        history.calls.len(),
        history.calls.iter().filter(|call| call.degraded).count(),
        lost.len(),
    );
    for (turn, key) in keys.iter().enumerate() {
        let host = &mut hosts[turn % count];
        assert_eq!(host.incr(key, 1), (values[key] + 1, false), "{key} on {}", host.spec.name);
    }
    // Kill them: with graceful leaves each host would hand its slots over to the next.
    Host::kill_all(hosts);
}
