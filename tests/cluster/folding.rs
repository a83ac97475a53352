//! Counters keep their values over many owner restarts, while folds remove the shares of former owners.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, poll, size};

#[test]
fn folds_keep_counts_after_many_owner_restarts() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.env.insert("EPHPM_KV_TEST_COMPARE_MS".into(), "300".into());
        spec.ini.insert("log_level".into(), "debug".into());
    });
    let keys: Vec<String> = (0..30).map(|number| format!("fold:{number}")).collect();
    let mut due = 0;
    for turn in 0..size(3, 6) {
        for host in &mut cluster.hosts {
            for key in &keys {
                let (_, degraded) = host.incr(key, 1);
                assert!(!degraded, "{key}");
            }
        }
        due += 3;
        for key in &keys {
            cluster.wait_value(key, due);
        }
        // The host's increments are replicated, so they survive both a graceful leave and a kill.
        let host = cluster.hosts.remove(turn % 3);
        let spec = host.spec.clone();
        if turn % 2 == 0 {
            assert!(host.quit().success());
        } else {
            host.kill();
        }
        cluster.hosts.insert(turn % 3, Host::start(&spec));
        cluster.wait_ready();
    }
    let specs: Vec<_> = cluster.hosts.iter().map(|host| host.spec.clone()).collect();
    poll("shares are folded", PATIENCE, || {
        let log: String = specs.iter().map(|spec| spec.stderr()).collect();
        if log.contains("folded the shares") { Ok(()) } else { Err("not yet".into()) }
    });
    std::thread::sleep(Duration::from_secs(4));
    for key in &keys {
        cluster.wait_value(key, due);
        for host in &mut cluster.hosts {
            assert!(!host.incr(key, 1).1, "{key}");
        }
        cluster.wait_value(key, due + 3);
    }
    for host in &mut cluster.hosts {
        assert_eq!(host.metric("ephpm_kv_repairs_total"), 0.0);
    }
    cluster.quit();
}

#[test]
fn a_lone_host_without_a_snapshot_logs_the_counters_that_its_stop_loses() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("snapshot".into(), "off".into()));
    let mut lone = cluster.hosts.remove(2);
    cluster.hosts.drain(..).for_each(|host| _ = host.kill());
    let spec = lone.spec.clone();
    poll("the host is alone", PATIENCE, || {
        let owners = [lone.owner("one"), lone.owner("other")];
        if owners.iter().all(|owner| *owner == spec.ini["node_id"]) { Ok(()) } else { Err(format!("{owners:?}")) }
    });
    assert_eq!([lone.incr("one", 1), lone.incr("other", 1)], [(1, true); 2]);
    assert!(lone.quit().success());
    assert!(spec.stderr().contains("leaving with degraded writes that no other host has keys=2"), "{}", spec.stderr());
}
