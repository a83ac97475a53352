//! One host is slow or cannot be dialled. It loses its slots, the others do not notice it, and it returns when it is well.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use support::cluster::Cluster;
use support::fpm::{need_own_namespaces, proc};
use support::host::Host;
use support::{PATIENCE, checks_times, poll, retry_after_stalls};

/// Three hosts, and how often each of the counters has been raised.
fn three_hosts() -> (Cluster, u32) {
    let (mut cluster, mut rounds) =
        (Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "200".into())), 0);
    count(&mut cluster.hosts[0], &mut rounds);
    (cluster, rounds)
}

/// Raises 60 counters. Their sum must be exact, no answer may be degraded, and no free lock refused.
fn count(host: &mut Host, rounds: &mut u32) {
    let code = "$sum = $bad = 0;
        for ($i = 0; $i < 60; $i++) {
            $sum += ephpm_kv_incr(\"n$i\");
            $bad += ephpm_kv_degraded() + !ephpm_kv_setnx('lock' . hrtime(true), 'x', 1);
        }
        echo \"$sum $bad\";";
    retry_after_stalls("exact counts", || {
        *rounds += 1;
        Some(host.run(code)).filter(|said| *said != format!("{} 0", 60 * *rounds)).map_or(Ok(()), Err)
    });
}

/// Waits until host2 owns some of the counters, or none, in the tables of the first two hosts.
fn wait_until_it_owns(cluster: &mut Cluster, some: bool) {
    let owners = "echo implode(' ', array_map(fn($i) => ephpm_kv_owner(\"n$i\") ?: 'none', range(0, 59)));";
    for host in &mut cluster.hosts[..2] {
        poll(&format!("host2 owns counters: {some}"), PATIENCE, || {
            let (owners, reason) = (host.run(owners), host.info().reason);
            let is_so = owners.contains("host2") == some && !owners.contains("none") && reason.is_empty();
            if is_so { Ok(()) } else { Err(format!("{owners}; {reason}")) }
        });
    }
}

/// While host2 is bad, all hosts count exactly, and the others answer as if it were not there.
fn assert_it_is_ejected(cluster: &mut Cluster, rounds: &mut u32) {
    wait_until_it_owns(cluster, false);
    cluster.hosts[..2].iter_mut().for_each(|host| count(host, rounds));
    cluster.hosts[2].becomes("str_starts_with(ephpm_kv_info()['reason'], 'ejected')", "true");
}

fn assert_it_returns(mut cluster: Cluster, mut rounds: u32) {
    wait_until_it_owns(&mut cluster, true);
    cluster.wait_ready();
    count(&mut cluster.hosts[0], &mut rounds);
    // A node does not complain while its own timer is late, so the bad host may have returned too early.
    let ejections = cluster.hosts[2].metric("ephpm_kv_ejections_total");
    assert!(ejections == 1.0 || ejections > 1.0 && !checks_times(), "{ejections} ejections");
    cluster.quit();
}

#[test]
fn a_throttled_host_loses_its_slots_until_it_is_well() {
    let (mut cluster, mut rounds) = three_hosts();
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
        let checked = scope.spawn(|| assert_it_is_ejected(&mut cluster, &mut rounds)).join();
        is_well.store(true, Ordering::Relaxed);
        checked.expect("the checks pass");
    });
    assert_it_returns(cluster, rounds);
}

#[test]
fn a_host_behind_a_closed_port_works_as_a_client_until_it_is_open() {
    need_own_namespaces();
    let nft = |script: &str| assert!(Command::new("nft").arg(script).status().expect("nft runs").success());
    let (mut cluster, mut rounds) = three_hosts();
    cluster.wait_value("n59", rounds.into());
    let port = cluster.hosts[2].spec.port;
    nft(&format!("table inet closed {{ chain in {{ type filter hook input priority 0; tcp dport {port} drop; }}; }}"));
    assert_it_is_ejected(&mut cluster, &mut rounds);
    count(&mut cluster.hosts[2], &mut rounds);
    nft("delete table inet closed");
    assert_it_returns(cluster, rounds);
}
