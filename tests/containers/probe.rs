//! `ephpm-kv ready`

use std::net::UdpSocket;
use std::path::Path;

use support::fpm::master::{Fpm, php};
use support::fpm::{becomes, need_own_namespaces, plans, proc};
use support::sources::root;
use support::{PATIENCE, poll};
use tempfile::TempDir;

/// The exit status and the output, with the settings in `dir`.
fn ready(dir: &Path) -> String {
    let output = php(dir).arg(root().join("php/bin/ephpm-kv")).arg("ready").output().expect("php runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    format!("{} {said}", output.status.code().expect("a status"))
}

fn comes_to_say(host: &Fpm, beginning: &str) {
    poll(beginning, PATIENCE, || Some(ready(host.path())).filter(|it| !it.starts_with(beginning)).map_or(Ok(()), Err));
}

#[test]
fn without_a_server_it_fails_and_starts_nothing_in_namespaces() {
    need_own_namespaces();
    let (plans, dir) = (plans(2), TempDir::new().expect("a directory"));
    let seed = UdpSocket::bind(("127.0.0.1", plans[1].port)).expect("the seed's port");
    seed.set_nonblocking(true).expect("a socket");
    let plan = plans[0].clone().set("role", "member").set("snapshot", &dir.path().join("state/keys").to_string_lossy());
    plan.write_settings(dir.path());
    assert!(ready(dir.path()).starts_with("1 error: no server found"));
    plan.leaves_nothing();
    assert!(seed.recv(&mut [0]).is_err(), "a node has gossiped");
    assert!(!dir.path().join("state/keys").exists());
}

#[test]
fn it_succeeds_from_the_join_on_unless_this_hosts_node_is_paused_in_namespaces() {
    need_own_namespaces();
    let plans = plans(2);
    let first = Fpm::start(&plans[0]);
    first.client(0).incr("n");
    comes_to_say(&first, "1 not ready: joining: no node of ephpm_kv.join has answered");
    let second = Fpm::start(&plans[1]);
    second.client(0).incr("n");
    [&first, &second].into_iter().for_each(|host| comes_to_say(host, "0 ready\n"));

    let node = first.nodes()[0];
    proc::signal(node, libc::SIGSTOP);
    becomes(&second.client(0), "str_contains(ephpm_kv_info()['reason'], 'less than half')", "true");
    assert!(ready(first.path()).starts_with("1 "));
    assert_eq!(ready(second.path()), "0 ready\n", "another host's fault must not take this one out");
    proc::signal(node, libc::SIGCONT);
    comes_to_say(&first, "0 ready\n");
}

#[test]
fn it_fails_on_a_host_that_has_no_room_for_its_copies_in_namespaces() {
    need_own_namespaces();
    let plans = plans(2);
    let full = Fpm::start(&plans[0].clone().set("join", "").set("memory", "64M"));
    full.client(0).incr("n");
    comes_to_say(&full, "0 ready\n");
    full.client(0).eval("count(array_map(fn($i) => ephpm_kv_incr(str_pad(\"$i\", 200)), range(1, 40000)))");
    let small = Fpm::start(&plans[1].clone().set("memory", "4M"));
    small.client(0).info();
    comes_to_say(&small, "1 not ready: joining: catching up with the cluster: no memory for the keys");
}
