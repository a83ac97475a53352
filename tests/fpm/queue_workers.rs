//! A script that runs for long counts with its host's server, also over that server's restarts.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use support::fpm::master::{Fpm, Plan, php};
use support::fpm::{becomes, plans, proc, ready, standalone};
use support::{PATIENCE, poll, size};

const HAS_OWN_NODE: &str = "str_ends_with(ephpm_kv_info()['node_id'], '#' . getmypid())";

pub struct Worker {
    child: Child,
    jobs: u64,
}

impl Worker {
    pub fn start(dir: &Path) -> Self {
        let child = php(dir).arg("www/eval.php").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Self { child: child.expect("php runs"), jobs: 0 }
    }

    pub fn eval(&mut self, code: &str) -> String {
        writeln!(self.child.stdin.as_ref().expect("a pipe"), "{code}").expect("it reads");
        BufReader::new(self.child.stdout.as_mut().expect("a pipe")).lines().next().expect("a line").expect("text")
    }

    fn count(&mut self) {
        self.jobs += 1;
        assert_ne!(self.eval("ephpm_kv_incr('jobs')"), "false");
    }

    fn shares_segment(&mut self, host: &Fpm) -> Result<(), String> {
        let [own, servers] = [self.eval("ephpm_kv_info()['origin']"), host.client(0).eval("ephpm_kv_info()['origin']")];
        if own == servers { Ok(()) } else { Err(self.eval("ephpm_kv_info()")) }
    }

    pub fn moves_to(&mut self, host: &Fpm) {
        poll("one segment", PATIENCE, || self.shares_segment(host));
    }

    /// Counts until it is on the server's segment. Then the server must have every count.
    pub fn joins(&mut self, host: &Fpm) {
        poll("one segment", PATIENCE, || {
            self.count();
            self.shares_segment(host)
        });
        becomes(&host.client(0), "(int)ephpm_kv_get('jobs')", &self.jobs.to_string());
    }

    pub fn counts_during<T: Send>(&mut self, step: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let step = scope.spawn(step);
            while !step.is_finished() {
                self.count();
                std::thread::sleep(Duration::from_millis(size(1, 0)));
            }
            step.join().expect("the step")
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

fn follows_its_server(plan: &Plan) {
    let mut host = Fpm::start(plan);
    host.client(0).incr("first");
    becomes(&host.client(0), "ephpm_kv_info()['node_pid'] > 0", "true");
    let mut worker = Worker::start(host.path());
    worker.joins(&host);
    for memory in ["32M", "24M"] {
        host.plan.ini.insert("memory".into(), memory.into());
        worker.counts_during(|| host.reload());
        worker.joins(&host);
        host = worker.counts_during(|| host.terminate().start());
        worker.joins(&host);
    }
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", worker.child.id())).expect("its mappings");
    assert!((1..=2).contains(&maps.matches("memfd:ephpm_kv").count()), "it frees old segments");
}

#[test]
fn a_worker_follows_a_standalone_server() {
    follows_its_server(&standalone());
}

#[test]
fn a_worker_follows_a_server_in_a_cluster() {
    follows_its_server(&plans(1).remove(0));
}

#[test]
fn a_worker_that_starts_first_brings_its_keys_along() {
    let (dir, plan) = (tempfile::TempDir::new().expect("a directory"), standalone());
    plan.write(dir.path());
    let mut worker = Worker::start(dir.path());
    worker.eval("ephpm_kv_set('early', 'bird')");
    let host = Fpm::start_in(&plan, dir);
    worker.joins(&host);
    assert_eq!(host.client(0).eval("ephpm_kv_get('early')"), "\"bird\"");
}

#[test]
fn a_worker_is_degraded_without_its_server_and_repeats_its_writes() {
    let host = Fpm::start(&standalone());
    let mut worker = Worker::start(host.path());
    worker.joins(&host);
    worker.eval("[ephpm_kv_set('old', 'x'), ephpm_kv_set('timed', 'x'), ephpm_kv_incr_by('n', 5)]");
    let stopped = host.terminate();
    let writes = "[ephpm_kv_del('old'), ephpm_kv_expire('timed', 99), ephpm_kv_set('new', 'y'), ephpm_kv_incr('n')]";
    assert_eq!(
        worker.eval(&format!("[{writes}[3], ephpm_kv_degraded(), @ephpm_kv_setnx('lock', 'x')]")),
        "[6,true,false]"
    );
    let host = stopped.start();
    assert_eq!(host.client(0).incr("n").0, 6);
    worker.joins(&host);
    let state =
        host.client(0).eval("[ephpm_kv_get('old'), ephpm_kv_ttl('timed') > 0, ephpm_kv_get('new'), ephpm_kv_get('n')]");
    assert_eq!(state, "[null,true,\"y\",\"7\"]");
}

/// The worker takes the node when that of the first of `count` hosts is killed, and counts while it gives the node back.
fn yields_its_node(count: usize) {
    let hosts: Vec<Fpm> = plans(count).iter().map(Fpm::start).collect();
    let all_are_ready = |hosts: &[Fpm]| ready(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>(), count);
    all_are_ready(&hosts);
    let mut worker = Worker::start(hosts[0].path());
    worker.joins(&hosts[0]);
    hosts[0].nodes().into_iter().for_each(|node| proc::signal(node, libc::SIGKILL));
    poll("the worker runs the node", PATIENCE, || {
        (worker.eval(HAS_OWN_NODE) == "true").then_some(()).ok_or_else(String::new)
    });
    let server = hosts[0].client(0);
    poll("the worker is ready", PATIENCE, || {
        // Its node is a client, which needs a member.
        let is_ready = count == 1 || worker.eval("ephpm_kv_info()['state'] === 'ready'") == "true";
        is_ready.then_some(()).ok_or_else(|| worker.eval("ephpm_kv_info()"))
    });
    let deadline = Instant::now() + PATIENCE;
    while worker.eval(HAS_OWN_NODE) == "true" {
        assert!(Instant::now() < deadline, "the worker keeps the node");
        worker.count();
        // A request makes the server ask for the node.
        server.eval("ephpm_kv_get('jobs')");
    }
    all_are_ready(&hosts);
    worker.joins(&hosts[0]);
}

#[test]
fn the_node_of_a_worker_yields_to_that_of_the_server() {
    yields_its_node(1);
}

#[test]
fn a_worker_loses_no_remote_increment_while_its_node_yields() {
    yields_its_node(2);
}
