//! Shared test support: php-fpm hosts, clients, load and process inspection.

pub mod client;
pub mod fcgi;
pub mod load;
pub mod master;
pub mod proc;
pub mod random;

use std::time::Duration;

use client::{Client, Info};
use master::{Fpm, Plan};

use crate::{PATIENCE, checks_times, number, poll, ports, size};

/// How long most loads last.
pub fn test_time() -> Duration {
    Duration::from_secs(number("EPHPM_KV_TEST_SECONDS", size(1, 5)))
}

/// Plans of `count` hosts that name each other as seeds.
pub fn plans(count: usize) -> Vec<Plan> {
    let ports = ports::free_ports(count);
    let join: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    // The port in the name distinguishes the node from those of concurrent tests.
    ports.iter().enumerate().map(|(index, port)| Plan::new(&format!("fpm{index}-{port}"), *port, &join)).collect()
}

/// Starts hosts with these plans and waits until each is ready and sees all.
pub fn start_all(plans: &[Plan]) -> Vec<Fpm> {
    let hosts: Vec<Fpm> = plans.iter().map(Fpm::start).collect();
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    ready(&clients, plans.len());
    hosts
}

/// Waits until each client's host is ready under its own node id and sees `members` members.
pub fn ready(clients: &[Client], members: usize) {
    poll(&format!("{} hosts ready with {members} members", clients.len()), PATIENCE, || {
        // Query every host in each round, because only a request replaces a node that has ended.
        let infos: Vec<_> = clients.iter().map(|client| (client, client.info())).collect();
        let is_ready = |client: &Client, info: &Info| {
            info.state == "ready" && info.live.len() == members && info.node_id == client.host
        };
        match infos.iter().find(|(client, info)| !is_ready(client, info)) {
            None => Ok(()),
            Some((client, info)) => Err(format!("{}: {info:?}", client.name)),
        }
    });
}

/// Waits until nothing is pending between the hosts and they agree on the keys. Returns the values.
pub fn settled(clients: &[Client], keys: &[String]) -> Vec<i64> {
    settled_despite(clients, keys, 0)
}

/// As [`settled`], but the hosts together may keep this amount unresolved. A call to a killed host stays so for
/// 10 minutes, unless that host returns.
pub fn settled_despite(clients: &[Client], keys: &[String], most_unresolved: i64) -> Vec<i64> {
    let mut before: Option<(Vec<i64>, i64)> = None;
    poll("the hosts agree", PATIENCE, || {
        // Query every host in each round: only a request starts a node, and another node may be waiting for it.
        let unresolved = metric_sum(clients, "ephpm_kv_unresolved") as i64;
        if unresolved > most_unresolved {
            before = None;
            return Err(format!("ephpm_kv_unresolved is {unresolved}, above {most_unresolved}"));
        }
        let metrics = ["ephpm_kv_shares_pending", "ephpm_kv_replication_lag_seconds"];
        let mut values = clients.iter().flat_map(|client| metrics.map(|name| (client, name, client.metric(name))));
        if let Some((client, metric, value)) = values.find(|(_, _, value)| *value != 0.0) {
            before = None;
            return Err(format!("{}: {metric} is {value}", client.name));
        }
        let mut all = clients.iter().map(|client| client.counts(keys));
        let first = all.next().unwrap_or_default();
        for other in all {
            if other != first {
                before = None;
                return Err(format!("{keys:?}: {first:?} and {other:?}"));
            }
        }
        // Require the same values twice, with a pause, in case an update was in flight between two queries.
        if before.replace((first.clone(), unresolved)) == Some((first.clone(), unresolved)) {
            return Ok(first);
        }
        std::thread::sleep(Duration::from_millis(200));
        Err("they agree only just now".into())
    })
}

/// Waits until a change of a limit holds on these hosts. A process keeps what it has read for less than a second, and on
/// an idle machine the copies arrive within that second too.
pub fn await_changed_limit(clients: &[Client]) {
    if !checks_times() {
        settled(clients, &[]);
    }
    std::thread::sleep(Duration::from_secs(1));
}

/// The sum of a counter metric over hosts, whatever its labels.
pub fn metric_sum(clients: &[Client], name: &str) -> f64 {
    clients.iter().map(|client| client.metric_sum(name)).sum()
}

/// Root may start pools of several users, and containers.
pub fn is_root() -> bool {
    // SAFETY: reads no memory and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

/// Fails without root. Such a test ends its name with `_as_root` or `_in_namespaces`: `scripts/test.sh` then counts it
/// as skipped where it cannot run.
pub fn need_root() {
    assert!(is_root(), "this test needs root");
}

/// Fails unless the test has network, PID and mount namespaces of its own, see `scripts/alone.sh`.
pub fn need_own_namespaces() {
    need_root();
    assert_eq!(std::os::unix::process::parent_id(), 1, "this test needs its own namespaces: run it with `make test`");
}

/// The plan of a host without a cluster.
pub fn standalone() -> Plan {
    plans(1).remove(0).standalone()
}

/// The wall clock, in seconds since 1970.
pub fn unix_time() -> u64 {
    std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs()
}

/// Waits until a PHP expression has this value.
pub fn becomes(client: &Client, code: &str, expected: &str) {
    poll(&format!("{}: {code} is {expected}", client.name), PATIENCE, || {
        Some(client.eval(code)).filter(|found| found != expected).map_or(Ok(()), Err)
    });
}

/// Waits for a snapshot that begins after this call.
pub fn next_snapshot(client: &Client) {
    becomes(client, &format!("ephpm_kv_info()['snapshot_time'] > {}", unix_time()), "true");
}

/// The path of a host's snapshot.
pub fn snapshot_path(host: &Fpm) -> std::path::PathBuf {
    host.client(0).eval("ephpm_kv_info()['snapshot']").trim_matches('"').into()
}
