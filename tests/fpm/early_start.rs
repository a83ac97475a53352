//! php-fpm starts its node without a request, as a pool's user, however its pools are set up.

use support::fpm::master::{Fpm, Plan, Pool, php, php_fpm};
use support::fpm::{is_root, need_own_namespaces, plans, proc, ready, standalone};
use support::{PATIENCE, poll};
use tempfile::TempDir;

/// Waits for the only node, which is not `old`.
fn new_node(plan: &Plan, old: u32) -> u32 {
    let node = poll("a new node", PATIENCE, || match proc::nodes(&plan.name)[..] {
        [node] if node != old => Ok(node),
        ref nodes => Err(format!("{nodes:?}")),
    });
    assert!(!is_root() || proc::status_number(node, "Uid") != 0, "the node runs as root");
    node
}

#[test]
fn hosts_form_a_cluster_and_reload_without_a_request() {
    let mut plans = plans(3);
    plans[1].pools = vec![Pool::new("www", 2, "www-data").line("pm = ondemand")];
    let mut hosts: Vec<Fpm> = plans.iter().map(Fpm::start).collect();
    for host in &mut hosts[..2] {
        let node = new_node(&host.plan, 0);
        host.plan.ini.insert("timeout_ms".into(), "3000".into());
        host.reload();
        new_node(&host.plan, node);
    }
    ready(&[hosts[2].client(0)], 3);
    for host in hosts {
        assert!(!host.fpm_log().contains("ERROR") && !host.fpm_log().contains("WARNING"), "{}", host.fpm_log());
        host.stop(libc::SIGQUIT);
    }
}

#[test]
fn a_daemon_on_a_tcp_port_starts_its_node() {
    let (dir, mut plan) = (TempDir::new().expect("a directory"), standalone());
    let pid_file = dir.path().join("fpm.pid");
    plan.global.push(format!("pid = {}", pid_file.display()));
    plan.pools = vec![Pool::new("www", 2, "www-data").line("pm = ondemand").line(&format!("listen = {}", plan.port))];
    plan.write(dir.path());
    assert!(php_fpm(dir.path()).arg("--daemonize").status().expect("php-fpm runs").success());
    let node = new_node(&plan, 0);
    let output = php(dir.path()).args(["-r", "echo ephpm_kv_info()['node_pid'];"]).output().expect("php runs");
    proc::signal(std::fs::read_to_string(pid_file).expect("its id").trim().parse().expect("a number"), libc::SIGQUIT);
    assert_eq!(String::from_utf8_lossy(&output.stdout), node.to_string());
    plan.leaves_nothing();
}

#[test]
fn a_port_without_ipv6_starts_the_node_in_namespaces() {
    need_own_namespaces();
    // A kernel without IPv6 has no such file.
    let switch = std::path::Path::new("/proc/sys/net/ipv6/conf/all/disable_ipv6");
    if switch.exists() {
        std::fs::write(switch, "1").expect("this test's own network");
    }
    a_daemon_on_a_tcp_port_starts_its_node();
}

#[test]
fn a_pool_that_refuses_its_master_is_passed_over_or_logged() {
    for has_open_pool in [true, false] {
        let (dir, mut plan) = (TempDir::new().expect("a directory"), standalone());
        let log = dir.path().join("node.log");
        plan.ini.insert("log".into(), log.display().to_string());
        let closed = Pool::new("closed", 1, "www-data").line(&format!("listen = 127.0.0.1:{}", plan.port));
        plan.pools = vec![closed.line("listen.allowed_clients = 127.0.0.9")];
        plan.pools.extend(has_open_pool.then(|| Pool::new("www", 1, "www-data")));
        plan.write(dir.path());
        let mut master = php_fpm(dir.path()).arg("--nodaemonize").spawn().expect("php-fpm starts");
        let seen = poll("a node or a warning", PATIENCE, || {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            let has_node = !proc::nodes(&plan.name).is_empty();
            if has_node || log.contains("only with the first visitor: no worker") { Ok(has_node) } else { Err(log) }
        });
        proc::signal(master.id(), libc::SIGTERM);
        master.wait().expect("its end");
        assert_eq!(seen, has_open_pool);
    }
}
