//! Processes that a script starts do not inherit the segment or keep the node alive.

use support::fpm::client::Request;
use support::fpm::proc::{self, Sleepers};
use support::fpm::{plans, ready, start_all};
use support::{PATIENCE, poll};

#[test]
fn background_processes_do_not_keep_the_node_alive() {
    let mut hosts = start_all(&plans(1));
    let client = hosts[0].client(0);
    let (node, origin) = (client.node_pid(), client.info().origin);
    let body = client.body(Request::new("daemons.php"));
    let sleepers = Sleepers::read(&body);
    assert_eq!(sleepers.0.len(), 2);
    for pid in &sleepers.0 {
        poll("it sleeps", PATIENCE, || {
            let comm = proc::comm(*pid);
            if comm == "sleep" { Ok(()) } else { Err(comm) }
        });
        for (number, link) in proc::descriptors(*pid) {
            assert!(!link.contains("memfd:"), "{pid}: descriptor {number} is {link}");
        }
        let environment = std::fs::read(format!("/proc/{pid}/environ")).expect("its environment");
        assert!(!String::from_utf8_lossy(&environment).contains("EPHPM_KV_SEGMENT"));
    }
    println!("segment {origin}, node {node}, started {:?}", sleepers.0);
    let mut host = hosts.remove(0);
    host.signal(libc::SIGQUIT);
    assert!(host.wait().success());
    host.leaves_nothing();
    // A process loses its title and its sockets before it has ended.
    poll("the node has ended", PATIENCE, || proc::has_ended(node).then_some(()).ok_or(proc::status(node, "State")));
    assert!(sleepers.0.iter().all(|pid| proc::alive(*pid)), "they were to outlive the host");
}

#[test]
fn php_started_by_a_script_attaches_only_with_the_hosts_settings() {
    let hosts = start_all(&plans(1));
    let client = hosts[0].client(0);
    ready(std::slice::from_ref(&client), 1);
    assert_eq!(client.incr("started"), (1, false));
    let started = |options: &str| client.body(Request::new("start_php.php").arg("options", options));
    // With the host's settings the new PHP attaches to the host. Without them it counts alone.
    let ini = hosts[0].path().join("php.ini");
    assert_eq!(started(&format!("-c {}", ini.display())), "2 not degraded");
    let module = support::host::module();
    assert_eq!(started(&format!("-n -d extension={}", module.display())), "1 not degraded");
    assert_eq!(client.incr("started"), (3, false));
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}
