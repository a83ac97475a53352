//! The priority and the limits of one job are not those of its host's node.

use std::process::Stdio;

use support::cluster::{Cluster, specs};
use support::fpm::{need_root, proc};
use support::host::Spec;
use tempfile::TempDir;

use crate::web::facts::{UNTIL_READY, errors, php_under, printed};

/// Runs a program without root's right to undo a restraint.
const UNPRIVILEGED: &str = "setpriv --bounding-set=-sys_nice,-sys_resource";

fn run(wrapper: &str, spec: &Spec, code: &str) -> std::process::Output {
    let mut command = php_under(&wrapper.split(' ').collect::<Vec<_>>(), spec);
    command.args(["-r", code, "--", "2"]).stdin(Stdio::null()).output().expect("php runs")
}

#[test]
fn the_node_drops_the_priority_and_the_limits_of_its_script_as_root() {
    need_root();
    let dir = TempDir::new().expect("a directory");
    let wrapper = "nice -n 15 chrt --batch 0 ionice --class idle prlimit --cpu=100: --fsize=100000: --as=8000000000:";
    let code = "ephpm_kv_incr('k'); while (!$node = ephpm_kv_info()['node_pid']) usleep(1000);
        foreach ([$node, getmypid()] as $id) {
            $stat = explode(' ', file_get_contents(\"/proc/$id/stat\"));
            $limits = preg_match_all('/Max (cpu time|file size|address space) +\\d/', file_get_contents(\"/proc/$id/limits\"));
            echo json_encode([$stat[18] > 0, (int)$stat[40], exec(\"ionice -p $id\") === 'idle', $limits]);
        }";
    assert_eq!(printed(&run(wrapper, &specs(1, dir.path())[0], code)), "[false,0,false,0][true,3,true,3]");
}

#[test]
fn a_script_replaces_an_idle_node_that_could_not_drop_them_as_root() {
    need_root();
    let mut cluster = Cluster::new(2);
    let mut script = cluster.hosts[0].spec.clone();
    assert!(cluster.hosts.remove(0).quit().success());
    script.ini.insert("role".into(), "auto".into());
    let code = format!("{UNTIL_READY} ephpm_kv_incr('jobs'); echo ephpm_kv_info()['node_pid'];");
    let node_of = |wrapper: &str| printed(&run(&format!("{UNPRIVILEGED} {wrapper}"), &script, &code));
    let nodes = ["nice -n 2 prlimit --cpu=100", "prlimit --cpu=100", "env", "nice -n 2"].map(node_of);
    assert!(nodes[0] != nodes[1] && nodes[1] != nodes[2] && nodes[2] == nodes[3], "{nodes:?}");
    assert_eq!(cluster.hosts[0].incr("jobs", 1), (5, false));
    proc::kill_nodes("host0#");
}

#[test]
fn a_node_leaves_before_its_limit_of_processor_time_as_root() {
    need_root();
    let dir = TempDir::new().expect("a directory");
    let spec = specs(1, dir.path()).remove(0);
    // Each child has processor time of its own, and gives the node work.
    let code = "ephpm_kv_incr('k'); while (!$node = ephpm_kv_info()['node_pid']) usleep(1000);
        for ($until = time() + 60; ephpm_kv_info()['node_pid'] === $node && time() < $until; pcntl_wait($status)) {
            if (pcntl_fork() === 0) { for ($i = 0; $i < 20; $i++) ephpm_kv_flush_all(); exit; }
        }";
    let log = errors(&run(&format!("{UNPRIVILEGED} prlimit --cpu=3"), &spec, code));
    for line in ["(ulimit -t): it restarts", "received a termination signal", "left the cluster"] {
        assert!(log.contains(line), "{log}");
    }
}

#[test]
fn a_hard_limit_of_file_size_is_named_and_kills_no_script() {
    let dir = TempDir::new().expect("a directory");
    let output = run("prlimit --fsize=100000", &specs(1, dir.path())[0], "echo ephpm_kv_info()['reason'];");
    assert!(printed(&output).contains("ulimit -f"), "{output:?}");
}
