//! Scripts pile up no zombies in a container whose process 1 reaps none.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use support::cluster::{Cluster, specs};
use support::fpm::need_own_namespaces;
use support::host::Spec;
use tempfile::TempDir;

use crate::web::facts::{UNTIL_READY, php_under};

/// Runs `code` four times beside the process 1 `init`. Returns what it has printed, and then the number of zombies.
fn in_container(init: &str, spec: &Spec, code: &str, between: &str) -> String {
    let count = "cat /proc/[0-9]*/stat | grep -c '(ephpm_kv.*) Z'";
    let await_init = "while grep -qx sh /proc/1/comm; do sleep 0.01; done";
    let shell = format!("({await_init}; for i in 1 2 3 4; do \"$@\"; {between}; done; {count}) & exec {init}");
    let mut command = php_under(&["unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", &shell, "sh"], spec);
    let mut container = command.args(["-r", code, "--", "2"]).stdout(Stdio::piped()).spawn().expect("it starts");
    let line = BufReader::new(container.stdout.take().expect("a pipe")).lines().next();
    container.kill().and_then(|()| container.wait()).expect("its end");
    line.expect("a line").expect("text")
}

#[test]
fn a_script_reaps_its_node_and_never_sees_it_as_a_child_in_namespaces() {
    need_own_namespaces();
    let dir = TempDir::new().expect("a directory");
    let mut spec = specs(1, dir.path()).remove(0);
    spec.ini.retain(|name, _| name == "memory");
    spec.ini.insert("socket".into(), "@zombies".into());
    let code = "ephpm_kv_incr('k'); echo ephpm_kv_info()['node_pid'] > 0 ? pcntl_wait($status) : 'no node', ' ';";
    assert_eq!(in_container("sleep 60", &spec, code, "true"), "-1 -1 -1 -1 0");
    // An unknown program shows by the first zombie that it reaps none.
    let await_zombie = "until grep -qs '(ephpm_kv) Z' /proc/[0-9]*/stat; do sleep 0.01; done";
    assert_eq!(in_container("php -n -r 'sleep(60);'", &spec, code, await_zombie), "-1 -1 -1 -1 1");
}

#[test]
fn the_client_of_scripts_stays_instead_of_becoming_a_zombie_in_namespaces() {
    need_own_namespaces();
    let mut cluster = Cluster::new(2);
    let mut script = cluster.hosts[0].spec.clone();
    assert!(cluster.hosts.remove(0).quit().success());
    script.ini.insert("role".into(), "auto".into());
    script.env.insert("EPHPM_KV_TEST_IDLE_MS".into(), "10".into());
    let code = format!("{UNTIL_READY} echo ephpm_kv_incr('node' . ephpm_kv_info()['node_pid']), ' ';");
    // The pause is many times the node's idle timeout.
    assert_eq!(in_container("sleep 60", &script, &code, "sleep 0.2"), "1 2 3 4 0");
}
