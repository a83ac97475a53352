//! One host is slow or cannot be dialled. It loses its slots, the others do not notice it, and it returns when it is well.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use support::cluster::Cluster;
use support::fpm::{need_own_namespaces, proc};
use support::host::Host;
use support::poll;

const LIMIT: Duration = Duration::from_secs(20);

fn three_hosts() -> Cluster {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "200".into()));
    assert_eq!(count(&mut cluster.hosts[0]), "60 0");
    cluster
}

/// Raises 60 counters. Gives their sum, and how many answers were degraded or refused a free lock.
fn count(host: &mut Host) -> String {
    host.run(
        "$sum = $bad = 0;
         for ($i = 0; $i < 60; $i++) {
             $sum += ephpm_kv_incr(\"n$i\");
             $bad += ephpm_kv_degraded() + !ephpm_kv_setnx('lock' . hrtime(true), 'x', 1);
         }
         echo \"$sum $bad\";",
    )
}

/// Waits until host2 owns some of the counters, or none, in the tables of the first two hosts.
fn wait_until_it_owns(cluster: &mut Cluster, some: bool) {
    let owners = "echo implode(' ', array_map(fn($i) => ephpm_kv_owner(\"n$i\") ?: 'none', range(0, 59)));";
    for host in &mut cluster.hosts[..2] {
        poll(&format!("host2 owns counters: {some}"), LIMIT, || {
            let (owners, reason) = (host.run(owners), host.info().reason);
            let is_so = owners.contains("host2") == some && !owners.contains("none") && reason.is_empty();
            if is_so { Ok(()) } else { Err(format!("{owners}; {reason}")) }
        });
    }
}

/// While host2 is bad, all hosts count exactly, and the others answer as if it were not there.
fn assert_it_is_ejected(cluster: &mut Cluster) {
    wait_until_it_owns(cluster, false);
    assert_eq!([0, 1].map(|at| count(&mut cluster.hosts[at])), ["120 0", "180 0"]);
    assert!(cluster.hosts[2].info().reason.starts_with("ejected"));
}

fn assert_it_returns(mut cluster: Cluster, sum: i64) {
    wait_until_it_owns(&mut cluster, true);
    cluster.wait_ready();
    assert_eq!(count(&mut cluster.hosts[0]), format!("{sum} 0"));
    assert_eq!(cluster.hosts[2].metric("ephpm_kv_ejections_total"), 1.0);
    cluster.quit();
}

#[test]
fn a_throttled_host_loses_its_slots_until_it_is_well() {
    let mut cluster = three_hosts();
    let (node, is_well) = (cluster.hosts[2].nodes()[0], AtomicBool::new(false));
    let throttle = || {
        while !is_well.load(Ordering::Relaxed) {
            for (signal, ms) in [(libc::SIGSTOP, 280), (libc::SIGCONT, 30)] {
                proc::signal(node, signal);
                std::thread::sleep(Duration::from_millis(ms));
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(throttle);
        let checked = scope.spawn(|| assert_it_is_ejected(&mut cluster)).join();
        is_well.store(true, Ordering::Relaxed);
        checked.expect("the checks pass");
    });
    assert_it_returns(cluster, 240);
}

#[test]
fn a_host_behind_a_closed_port_works_as_a_client_until_it_is_open() {
    need_own_namespaces();
    let nft = |script: &str| assert!(Command::new("nft").arg(script).status().expect("nft runs").success());
    let mut cluster = three_hosts();
    cluster.wait_value("n59", 1, LIMIT);
    let port = cluster.hosts[2].spec.port;
    nft(&format!("table inet closed {{ chain in {{ type filter hook input priority 0; tcp dport {port} drop; }}; }}"));
    assert_it_is_ejected(&mut cluster);
    assert_eq!(count(&mut cluster.hosts[2]), "240 0");
    nft("delete table inet closed");
    assert_it_returns(cluster, 300);
}
