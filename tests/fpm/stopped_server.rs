//! A script changes the keys of its standalone server also around a restart, or else its answers are degraded.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use support::fpm::master::{Fpm, php};
use support::fpm::{need_root, proc, snapshot_path, standalone};
use support::{PATIENCE, poll};

use crate::queue_workers::Worker;

const UP: &str = "[ephpm_kv_del('down'), ephpm_kv_incr('deploys'), ephpm_kv_degraded()]";

fn eval(mut command: Command, code: &str) -> String {
    let output = command.args(["-r", &format!("echo json_encode({code});")]).output().expect("php runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn as_user(dir: &Path, user: u32) -> Command {
    let mut command = php(dir);
    command.uid(user).gid(user);
    command
}

#[test]
fn a_deployment_script_works_at_once_after_a_restart_and_during_a_stop() {
    let mut host = Fpm::start(&standalone());
    for round in [1, 3] {
        host.client(0).eval("ephpm_kv_set('down', '1')");
        host = host.terminate().start();
        assert_eq!(eval(php(host.path()), UP), format!("[1,{round},false]"));
        host.client(0).eval("ephpm_kv_set('down', '1')");
        let stopped = host.terminate();
        assert_eq!(eval(php(stopped.dir.path()), UP), format!("[1,{},false]", round + 1));
        assert_eq!(proc::nodes(&stopped.plan.name), [0; 0]);
        host = stopped.start();
        let expected = format!("[null,\"{}\"]", round + 1);
        assert_eq!(host.client(0).eval("[ephpm_kv_get('down'), ephpm_kv_get('deploys')]"), expected);
    }
}

#[test]
fn a_server_takes_its_snapshot_back_from_running_scripts() {
    let host = Fpm::start(&standalone());
    host.client(0).eval("ephpm_kv_set('early', 'bird')");
    let stopped = host.terminate();
    let [mut worker, mut idle] = [(); 2].map(|()| Worker::start(stopped.dir.path()));
    assert_eq!(idle.eval("[ephpm_kv_get('early'), ephpm_kv_setnx('job', 'x')]"), "[\"bird\",true]");
    assert_eq!(worker.eval("[ephpm_kv_setnx('job', 'x'), ephpm_kv_degraded()]"), "[false,false]");
    let host = worker.counts_during(|| stopped.start());
    worker.joins(&host);
    assert_eq!(host.client(0).eval("[ephpm_kv_get('early'), ephpm_kv_info()['snapshot_error']]"), "[\"bird\",\"\"]");
}

#[test]
fn a_script_leaves_a_snapshot_alone_that_it_only_reads_or_cannot_load_whole() {
    let host = Fpm::start(&standalone());
    host.client(0).eval("array_map(fn($n) => ephpm_kv_set(\"k$n\", str_repeat('x', 8000)), range(1, 1000))");
    let (file, stopped) = (snapshot_path(&host), host.terminate());
    let written = || fs::metadata(&file).map(|it| (it.ino(), it.mtime(), it.mtime_nsec())).expect("a snapshot");
    let before = written();
    assert_eq!(eval(php(stopped.dir.path()), "strlen(ephpm_kv_get('k1'))"), "8000");
    let mut small = php(stopped.dir.path());
    small.args(["-d", "ephpm_kv.memory=4M"]);
    let said = eval(small, "[ephpm_kv_get('k1'), ephpm_kv_flush_all(), ephpm_kv_degraded_reason()]");
    assert!(said.starts_with("[null,false,") && said.contains("does not fit in ephpm_kv.memory"), "{said}");
    assert_eq!(written(), before);
}

#[test]
fn a_script_that_cannot_reach_the_keys_is_degraded_as_root() {
    need_root();
    let host = Fpm::start(&standalone());
    host.client(0).eval("ephpm_kv_set('down', '1')");
    let code = "[ephpm_kv_setnx('down', 'x'), ephpm_kv_degraded(), ephpm_kv_degraded_reason()]";
    let said = eval(as_user(host.path(), 65_534), code);
    assert!(said.starts_with("[true,true,") && said.contains("user 65534 has no PHP process here"), "{said}");
    let stopped = host.terminate();
    let said = eval(as_user(stopped.dir.path(), 33), code);
    assert!(said.starts_with("[true,true,") && said.contains("the server is stopped"), "{said}");
    let mut apart = as_user(stopped.dir.path(), 33);
    apart.args(["-d", "ephpm_kv.socket=off"]);
    assert_eq!(eval(apart, code), "[true,false,\"\"]");
    // Root's scripts have a store without any snapshot.
    stopped.plan.clone().set("snapshot", "off").write_settings(stopped.dir.path());
    let mut of_root = Worker::start(stopped.dir.path());
    assert_eq!(of_root.eval("ephpm_kv_setnx('down', 'x')"), "true");
    assert!(eval(as_user(stopped.dir.path(), 33), code).starts_with("[true,true,"));
}

#[test]
fn scripts_without_a_server_share_a_store_that_ends_with_the_last() {
    let (dir, plan) = (tempfile::TempDir::new().expect("a directory"), standalone());
    plan.write(dir.path());
    let script = || {
        let mut command = php(dir.path());
        command.env("STATE_DIRECTORY", dir.path().join("state"));
        command
    };
    for _ in 0..20 {
        assert_eq!(eval(script(), "[ephpm_kv_incr('runs'), ephpm_kv_degraded()]"), "[1,false]");
        assert_eq!(proc::nodes(&plan.name), [0; 0]);
    }
    assert!(!dir.path().join("state").exists(), "a script has left a file");
    let mut workers = [(); 4].map(|()| Worker::start(dir.path()));
    let mut counts: Vec<String> = std::thread::scope(|scope| {
        let all = workers.each_mut().map(|worker| scope.spawn(|| worker.eval("ephpm_kv_incr('jobs')")));
        all.map(|thread| thread.join().expect("a count")).into()
    });
    counts.sort();
    assert_eq!(counts, ["1", "2", "3", "4"]);
    // All four move at the same time, and each count must arrive once.
    let host = Fpm::start_in(&plan, dir);
    std::thread::scope(|scope| workers.iter_mut().for_each(|worker| _ = scope.spawn(|| worker.moves_to(&host))));
    assert_eq!(host.client(0).eval("ephpm_kv_get('jobs')"), "\"4\"");
}

#[test]
fn a_killed_node_leads_to_no_second_store() {
    let host = Fpm::start(&standalone().set("join_wait_ms", "100"));
    host.client(0).eval("ephpm_kv_set('early', 'bird')");
    let stopped = host.terminate();
    let mut idle = Worker::start(stopped.dir.path());
    assert_eq!(idle.eval("ephpm_kv_setnx('job', 'x')"), "true");
    proc::kill_nodes(&stopped.plan.name);
    let mut late = Worker::start(stopped.dir.path());
    assert_eq!(late.eval("[ephpm_kv_incr('late'), ephpm_kv_degraded()]"), "[1,true]");
    poll("one store", PATIENCE, || {
        let seen = [&mut idle, &mut late]
            .map(|it| it.eval("[ephpm_kv_get('late'), ephpm_kv_get('job'), ephpm_kv_degraded()]"));
        if seen == [r#"["1","x",false]"#; 2] { Ok(()) } else { Err(format!("{seen:?}")) }
    });
}

#[test]
fn roadrunner_has_its_own_keys_whether_or_not_php_fpm_runs() {
    let host = Fpm::start(&standalone().set("log_level", "error"));
    host.client(0).eval("ephpm_kv_incr_by('n', 10)");
    let count = |dir: &Path, variable: &str| {
        let mut command = php(dir);
        command.env(variable, "1");
        eval(command, "[ephpm_kv_incr('n'), ephpm_kv_degraded()]")
    };
    assert_eq!([count(host.path(), "RR_MODE"), count(host.path(), "A_SCRIPT")], ["[1,false]", "[2,false]"]);
    let stopped = host.terminate();
    assert_eq!(count(stopped.dir.path(), "A_SCRIPT"), "[3,false]");
    assert_eq!(stopped.start().client(0).eval("ephpm_kv_get('n')"), "\"10\"");
}

#[test]
fn the_parent_sees_what_its_child_has_counted_in_the_store_of_another_script() {
    let (dir, plan) = (tempfile::TempDir::new().expect("a directory"), standalone());
    plan.write(dir.path());
    let [mut other, mut parent] = [(); 2].map(|()| Worker::start(dir.path()));
    assert_eq!(other.eval("ephpm_kv_incr('jobs')"), "1");
    parent.eval("pcntl_fork() === 0 ? exit(0 * ephpm_kv_incr('jobs')) : pcntl_wait($status)");
    drop(other);
    assert_eq!(parent.eval("ephpm_kv_get('jobs')"), "\"2\"");
    drop(parent);
    plan.leaves_nothing();
}
