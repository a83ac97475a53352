//! Counts and the quorum stay correct when hosts leave, restart, join a minority or use a duplicate node id.

use std::time::{Duration, Instant};

use support::accounts::nothing_lost;
use support::cluster::{Cluster, specs};
use support::host::{Host, Value};
use support::load::{Load, history, stop, wait, wait_increments};
use support::ports::free_port;
use support::{PATIENCE, poll, seed, size};
use tempfile::TempDir;

#[test]
fn a_graceful_leave_loses_nothing() {
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let dir = cluster.path().to_owned();
    let load = Load::new(2, seed).with("prefix", "leave").with("keys", 30).with("mix", "incr");
    let load = load.with("low", 1).with("high", 9).with("pause_us", size(2_000, 200));
    // The leaving host counts until it exits. The others continue.
    let mut leaver = cluster.hosts.pop().expect("host2");
    load.clone().with("calls", size(300, 2_000)).start(&mut leaver, 2, &dir);
    load.start_all(&mut cluster.hosts, &dir);
    wait_increments(&mut cluster.hosts, 50);
    wait(&mut leaver, PATIENCE);
    let status = leaver.quit();
    assert!(status.success(), "{status}");
    cluster.wait_ready();
    wait_increments(&mut cluster.hosts, size(200, 5_000));
    stop(&mut cluster.hosts, &dir);
    cluster.wait_delivered();
    let history = history(&dir);
    let values = cluster.settled(history.increments().into_keys());
    for (key, calls) in history.increments() {
        assert!(calls.iter().all(|call| call.ret.is_some()));
        let value = values[key];
        nothing_lost(&calls, value).unwrap_or_else(|reason| panic!("{key}: {reason}"));
    }
    println!("{} calls, {} degraded", history.calls.len(), history.calls.iter().filter(|call| call.degraded).count());
    cluster.quit();
}

#[test]
fn a_graceful_leave_right_after_a_partition_completes_hinted_handoff() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("leave_timeout_ms".into(), "20000".into());
    });
    let names: Vec<String> = (0..30).map(|number| format!("apart:{number}")).collect();
    for name in &names {
        cluster.hosts[0].incr(name, 1);
    }
    for host in &cluster.hosts[..2] {
        host.stop();
    }
    let isolated = &mut cluster.hosts[2];
    // The view changes a moment before the lease ends.
    poll("it is alone and has no lease", PATIENCE, || match isolated.info() {
        info if info.members == 1 && info.reason.contains("less than half") => Ok(()),
        info => Err(format!("{info:?}")),
    });
    for name in &names {
        assert!(isolated.incr(name, 10).1, "{name} is counted without the others");
    }
    let isolated = cluster.hosts.pop().expect("host2");
    for host in &cluster.hosts {
        host.signal(libc::SIGCONT);
    }
    assert!(isolated.quit().success());
    for name in &names {
        cluster.wait_value(name, 11);
    }
    cluster.quit();
}

#[test]
fn a_graceful_leave_waits_for_unresolved_calls() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("leave_timeout_ms".into(), "20000".into());
    });
    let names = cluster.keys_owned_by("host0", "asked", 10);
    cluster.hosts[0].stop();
    // The later calls may reach the next owner.
    let degraded = names.iter().filter(|name| cluster.hosts[2].incr(name, 10).1).count();
    assert!(degraded > 0, "no call is counted without its owner");
    let caller = cluster.hosts.pop().expect("host2");
    let spec = caller.spec.clone();
    let end = std::thread::spawn(move || caller.quit());
    poll("host2 begins to leave", PATIENCE, || match spec.stderr() {
        log if log.contains("leaving the cluster") => Ok(()),
        log => Err(log),
    });
    cluster.hosts[0].signal(libc::SIGCONT);
    assert!(end.join().expect("its status").success());
    for name in &names {
        cluster.wait_value(name, 10);
    }
    cluster.quit();
}

#[test]
fn counters_survive_takeovers_in_a_rolling_restart() {
    let mut cluster = Cluster::new(3);
    let keys: Vec<String> = (0..20).map(|number| format!("turn:{number}")).collect();
    for key in &keys {
        assert_eq!(cluster.hosts[0].incr(key, 10), (10, false));
    }
    for key in &keys {
        cluster.wait_value(key, 10);
    }
    for turn in 0..3 {
        let host = cluster.hosts.remove(turn);
        let spec = host.spec.clone();
        if turn == 1 {
            assert!(host.quit().success());
        } else {
            host.kill();
        }
        // Restart at once, under the same node id.
        cluster.hosts.insert(turn, Host::start(&spec));
        cluster.wait_ready();
        for key in &keys {
            cluster.wait_value(key, 10 + turn as i64);
            assert_eq!(cluster.hosts[turn].incr(key, 1), (11 + turn as i64, false), "{key} after turn {turn}");
        }
        for key in &keys {
            cluster.wait_value(key, 11 + turn as i64);
        }
    }
    cluster.quit();
}

/// There are no writes, so the join alone must make the members send their state.
#[test]
fn a_host_becomes_ready_after_each_restart_in_an_idle_cluster() {
    let mut cluster = Cluster::new(3);
    for turn in 0..8 {
        let host = cluster.hosts.pop().expect("host2");
        let spec = host.spec.clone();
        if turn % 2 == 0 {
            assert!(host.quit().success());
        } else {
            host.kill();
        }
        // Vary the delay, so that the peers' reconnects come before, during and after the join.
        std::thread::sleep(Duration::from_millis(150 * turn));
        cluster.hosts.push(Host::start(&spec));
        cluster.wait_ready();
    }
    cluster.quit();
}

/// With the new host, the minority would have half of the members and the lowest node id, which is a quorum. The other
/// side does not know the new host and would still be a majority.
#[test]
fn a_new_host_gives_no_quorum_to_the_minority_of_a_partition() {
    let mut cluster = Cluster::new(3);
    let mut spec = cluster.hosts[0].spec.clone();
    (spec.name, spec.port) = ("host3".into(), free_port());
    spec.ini.insert("bind".into(), format!("127.0.0.1:{}", spec.port));
    spec.ini.insert("node_id".into(), "host3".into());
    for host in &cluster.hosts[1..] {
        host.stop();
    }
    let smaller = "less than half of the members can be seen";
    poll("host0 is alone", PATIENCE, || match cluster.hosts[0].info() {
        info if info.members == 1 && info.reason.contains(smaller) => Ok(()),
        info => Err(format!("{info:?}")),
    });
    let mut new = Host::start(&spec);
    poll("the new host waits", PATIENCE, || {
        let (_, degraded) = new.incr("together", 1);
        match new.info() {
            info if degraded && info.state == "joining" && info.reason.contains(smaller) => Ok(()),
            info => Err(format!("{info:?}")),
        }
    });
    // Long enough to become ready, and to take the dead hosts' keys over.
    let until = Instant::now() + Duration::from_secs(3);
    for number in 0.. {
        for host in [&mut cluster.hosts[0], &mut new] {
            let lock = [Value::text(&format!("lock:{number}")), Value::text("mine")];
            assert_eq!(host.call("ephpm_kv_setnx", &lock).value, Value::Bool(false), "{}", host.spec.name);
        }
        if Instant::now() > until {
            break;
        }
        std::thread::sleep(Duration::from_millis(size(10, 0)));
    }
    for host in &cluster.hosts[1..] {
        host.signal(libc::SIGCONT);
    }
    cluster.hosts.push(new);
    cluster.wait_ready();
    cluster.quit();
}

#[test]
fn a_duplicate_node_id_is_refused() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.hosts[0].incr("name", 1), (1, false));
    let mut spec = cluster.hosts[1].spec.clone();
    spec.port = free_port();
    spec.ini.insert("bind".into(), format!("127.0.0.1:{}", spec.port));
    spec.dir = cluster.path().join("twin");
    std::fs::create_dir(&spec.dir).expect("a directory");
    let mut twin = Host::start(&spec);
    let info = poll("the twin is told", PATIENCE, || {
        twin.call("ephpm_kv_get", &[Value::text("warm")]);
        let info = twin.info();
        if info.state != "ready" && info.reason.contains("host1") { Ok(info) } else { Err(format!("{info:?}")) }
    });
    println!("{info:?}");
    let (_, degraded) = twin.incr("name", 1);
    assert!(degraded, "a refused host holds no lease");
    for host in &mut cluster.hosts {
        host.wait_ready(3);
        let (_, degraded) = host.incr("other", 1);
        assert!(!degraded, "{} is not disturbed", host.spec.name);
    }
    twin.quit();
    cluster.quit();
}

#[test]
fn a_client_owns_nothing_and_counts_with_the_others() {
    let dir = TempDir::new().expect("a directory");
    let mut specs = specs(3, dir.path());
    specs[2].ini.insert("role".into(), "client".into());
    let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
    for host in &mut hosts {
        host.call("ephpm_kv_get", &[Value::text("warm")]);
    }
    for host in &mut hosts {
        poll("ready", PATIENCE, || {
            host.call("ephpm_kv_get", &[Value::text("warm")]);
            let info = host.info();
            if info.state == "ready" { Ok(()) } else { Err(format!("{info:?}")) }
        });
    }
    for number in 0..60 {
        let key = format!("client:{number}");
        assert_ne!(hosts[2].owner(&key), "host2");
        assert_eq!(hosts[2].incr(&key, 2), (2, false), "{key}");
        assert_eq!(hosts[number % 2].incr(&key, 3), (5, false), "{key}");
    }
    for host in hosts {
        assert!(host.quit().success());
    }
}
