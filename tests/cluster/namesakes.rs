//! A host starts under a voter's name at another address. That voter may only be cut off, so it counts as dead.

use support::cluster::Cluster;
use support::host::{Host, Spec, module, oldest_peer_module};
use support::{PATIENCE, poll, ports};

use crate::quorum_and_failover::{forget, locks, wait_for_quorum};

fn with_setting(hosts: usize, name: &str, value: &str) -> Cluster {
    Cluster::with(hosts, |spec| _ = spec.ini.insert(name.into(), value.into()))
}

fn with_snapshots(hosts: usize) -> Cluster {
    let mut cluster = Cluster::with(hosts, |spec| {
        spec.ini.insert("snapshot".into(), spec.dir.join(format!("{}.snapshot", spec.name)).display().to_string());
    });
    assert_eq!(cluster.hosts[0].incr("orders", 7), (7, false));
    cluster.wait_value("orders", 7);
    cluster.hosts.iter_mut().for_each(|host| assert_eq!(host.run("var_export((bool)ephpm_kv_save());"), "true"));
    cluster
}

/// Starts these hosts at new ports. Their seeds are each other, and the hosts of the cluster.
fn start_elsewhere(cluster: &mut Cluster, specs: &[Spec]) {
    let ports = ports::free_ports(specs.len());
    let all = cluster.hosts.iter().map(|host| &host.spec.port).chain(&ports);
    let join = all.map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    for (spec, port) in specs.iter().zip(ports) {
        let mut spec = Spec { port, ..spec.clone() };
        spec.ini.extend([("bind".into(), format!("127.0.0.1:{port}")), ("join".into(), join.clone())]);
        let mut host = Host::start(&spec);
        host.info();
        cluster.hosts.push(host);
    }
}

/// Pauses host0, which is a quorum of two hosts, and starts its namesake. Returns the paused host.
fn replace_first(cluster: &mut Cluster) -> Host {
    let old = cluster.hosts.remove(0);
    old.stop();
    start_elsewhere(cluster, std::slice::from_ref(&old.spec));
    old
}

/// Waits until both hosts know why they have no quorum.
fn wait_for_operator(cluster: &mut Cluster) {
    let why = "missing: host0); back at a new address, but may still run at the old one: host0";
    poll("the hosts name the missing voter, and the survivor logs it", PATIENCE, || {
        assert_eq!(locks(&mut cluster.hosts[0]), "0");
        let mut said: Vec<String> = cluster.hosts.iter_mut().map(|host| host.info().reason).collect();
        said.push(cluster.hosts[0].spec.stderr().lines().filter(|line| line.contains("WARN")).collect());
        if said.iter().all(|text| text.contains(why)) { Ok(()) } else { Err(format!("{said:?}")) }
    });
}

#[test]
fn a_namesake_makes_no_quorum_and_the_old_host_can_return() {
    let mut cluster = Cluster::new(2);
    let old = replace_first(&mut cluster);
    wait_for_operator(&mut cluster);
    assert!(cluster.hosts.remove(1).quit().success());
    old.signal(libc::SIGCONT);
    cluster.hosts.push(old);
    wait_for_quorum(&mut cluster.hosts);
    cluster.quit();
}

#[test]
fn a_host_with_its_snapshot_at_a_new_address_waits_until_its_name_is_forgotten() {
    let mut cluster = with_snapshots(2);
    let dead = cluster.hosts.remove(0).kill();
    start_elsewhere(&mut cluster, &[dead]);
    wait_for_operator(&mut cluster);
    assert_eq!(forget(&mut cluster.hosts[0], "'host0'"), "true");
    wait_for_quorum(&mut cluster.hosts);
    cluster.wait_value("orders", 7);
    assert!(forget(&mut cluster.hosts[0], "'host0'").contains("\"host0\" is alive"));
    cluster.quit();
}

#[test]
fn a_quorum_or_a_failover_gives_the_vote_to_the_namesake() {
    for (hosts, name, value) in [(3, "failover_after", "0"), (2, "failover_after", "5"), (2, "two_host_failover", "1")]
    {
        let mut cluster = with_setting(hosts, name, value);
        let _old = replace_first(&mut cluster);
        wait_for_quorum(&mut cluster.hosts);
        // The first set, the one without the old voter, and the one with the new voter.
        poll("the namesake is a voter", PATIENCE, || {
            let log = cluster.hosts[0].spec.stderr();
            let sets = log.lines().filter(|line| line.contains("new voter set"));
            let mut later = sets.skip_while(|set| !set.contains("host0/")).skip_while(|set| set.contains("host0/"));
            if later.any(|set| set.contains("host0/")) { Ok(()) } else { Err(format!("{name}: {log}")) }
        });
        assert_eq!(cluster.hosts[0].spec.stderr().contains("a lock can have two winners"), value == "5");
    }
}

#[test]
fn a_host_that_has_left_needs_no_operator_at_a_new_address() {
    let mut cluster = with_snapshots(2);
    let spec = cluster.hosts[0].spec.clone();
    assert!(cluster.hosts.remove(0).quit().success());
    start_elsewhere(&mut cluster, &[spec]);
    wait_for_quorum(&mut cluster.hosts);
    cluster.wait_value("orders", 7);
    cluster.quit();
}

#[test]
fn all_hosts_restart_at_new_addresses_one_after_the_other() {
    for has_snapshots in [true, false] {
        let mut cluster = if has_snapshots { with_snapshots(2) } else { with_setting(2, "snapshot", "off") };
        let first = cluster.hosts.remove(0).kill();
        start_elsewhere(&mut cluster, &[first]);
        wait_for_operator(&mut cluster);
        let second = cluster.hosts.remove(0).kill();
        start_elsewhere(&mut cluster, &[second]);
        wait_for_quorum(&mut cluster.hosts);
        cluster.wait_value("orders", if has_snapshots { 7 } else { 0 });
        cluster.quit();
    }
}

#[test]
fn a_killed_host_comes_back_at_its_address_beside_a_released_module() {
    for released in ["host0", "host1"] {
        let mut cluster =
            Cluster::with(2, |spec| spec.load(&if spec.name == released { oldest_peer_module() } else { module() }));
        let mut spec = cluster.hosts.remove(0).kill();
        spec.load(&module());
        cluster.hosts.push(Host::start(&spec));
        wait_for_quorum(&mut cluster.hosts);
        cluster.quit();
    }
}
