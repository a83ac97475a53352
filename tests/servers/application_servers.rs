//! Servers that run on the command line count exactly with the README's settings: imitations of Swoole and RoadRunner.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use support::cluster::specs;
use support::fpm::{need_own_namespaces, proc};
use support::host::{Host, Spec, Value, php, print_tail};
use support::sources::root;
use support::{PATIENCE, poll, size};
use tempfile::TempDir;

use crate::web::facts::{Facts, printed};

const HIT: &str = "array_sum(array_map(fn($k) => ephpm_kv_incr(\"k$k\") ? (int)ephpm_kv_degraded() : 1, range(1, 6)))";
const SUM: &str = "array_sum(array_map(fn($k) => (int)ephpm_kv_get_fresh(\"k$k\"), range(1, 6)))";
const OWNERS: &str = "ephpm_kv_info()['state'] === 'ready' \
    ? count(array_filter(array_column(ephpm_kv_info()['members'], 'owner_slots'))) : ephpm_kv_info()['reason']";

/// Hosts with no role and no runtime. A single one has no cluster.
fn readme_specs(count: usize, dir: &Path) -> Vec<Spec> {
    let mut specs = specs(count, dir);
    for spec in &mut specs {
        spec.ini.retain(|name, _| name != "role" && (count > 1 || name != "bind" && name != "join"));
        spec.ini.insert("cluster_id".into(), dir.file_name().expect("a name").to_string_lossy().into());
        spec.env.insert("STATE_DIRECTORY".into(), dir.join(&spec.name).display().to_string());
    }
    specs
}

fn with_variable(mut spec: Spec, name: &str) -> Spec {
    spec.env.insert(name.into(), "1".into());
    spec
}

fn no_node_is_left(spec: &Spec) {
    poll("no node is left", PATIENCE, || {
        Some(proc::nodes(&spec.name)).filter(|all| !all.is_empty()).map_or(Ok(()), |all| Err(format!("{all:?}")))
    });
}

/// `tests/php/servers/forking_server.php`.
struct ForkingServer {
    spec: Spec,
    child: Child,
    socket: PathBuf,
}

impl ForkingServer {
    fn start(spec: &Spec, boot: &str) -> Self {
        let socket = spec.dir.join(&spec.name).with_extension("sock");
        // The workers of a killed server may still listen there.
        let _ = std::fs::remove_file(&socket);
        let stderr = File::options().create(true).append(true).open(spec.stderr_path()).expect("a log file");
        let mut command = php(spec);
        command.args(["-d", "extension=posix"]).arg(root().join("tests/php/servers/forking_server.php"));
        command.arg(&socket).arg(boot).stdin(Stdio::null()).stderr(stderr).process_group(0);
        let server = Self { spec: spec.clone(), child: command.spawn().expect("php starts"), socket };
        poll("it listens", PATIENCE, || UnixStream::connect(&server.socket).map_err(|it| it.to_string()));
        server
    }

    fn eval(&self, code: &str) -> String {
        let (mut stream, mut answer) = (UnixStream::connect(&self.socket).expect("it listens"), String::new());
        writeln!(stream, "{code}").and_then(|()| stream.read_to_string(&mut answer)).expect("an answer");
        answer
    }

    fn becomes(&self, code: &str, expected: impl ToString) {
        poll(&format!("{}: {code}", self.spec.name), PATIENCE, || {
            Some(self.eval(code)).filter(|found| *found != expected.to_string()).map_or(Ok(()), Err)
        });
    }

    fn reload(&self) {
        let before = proc::children(self.child.id());
        proc::signal(self.child.id(), libc::SIGUSR1);
        poll("new workers", PATIENCE, || {
            let old = before.iter().find(|worker| proc::alive(**worker));
            old.map_or(Ok(()), |worker| Err(worker.to_string()))
        });
    }

    fn stop(mut self) {
        proc::signal(self.child.id(), libc::SIGTERM);
        assert!(self.child.wait().expect("its end").success());
    }
}

impl Drop for ForkingServer {
    /// Kills the server's PHP processes, as `octane:stop` does.
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|status| status.is_none()) {
            // SAFETY: no memory is involved; the group is one that this value started and has not reaped.
            unsafe { libc::kill(-(self.child.id() as i32), libc::SIGKILL) };
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            print_tail(&self.spec.name, &self.spec.stderr_path());
        }
    }
}

fn start_forking(specs: &[Spec], boot: &str) -> Vec<ForkingServer> {
    let servers: Vec<_> = specs.iter().map(|spec| ForkingServer::start(spec, boot)).collect();
    poll("all hosts own keys", PATIENCE, || {
        let owners: Vec<String> = servers.iter().map(|server| server.eval(OWNERS)).collect();
        let is_done = specs.len() == 1 || owners.iter().all(|count| *count == specs.len().to_string());
        if is_done { Ok(()) } else { Err(format!("{owners:?}")) }
    });
    servers
}

/// Ten reloads under load. Each host serves enough requests to replace its workers by themselves too.
fn counts_over_reloads(servers: &[ForkingServer]) {
    let (is_done, requests) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let load = |server: &ForkingServer| {
            for _ in (0..).take_while(|sent| *sent < size(160, 1_600) || !is_done.load(Ordering::Relaxed)) {
                assert_eq!(server.eval(HIT), "0", "degraded or refused");
                requests.fetch_add(1, Ordering::Relaxed);
            }
        };
        servers.iter().for_each(|server| _ = scope.spawn(move || load(server)));
        let reloads = scope.spawn(|| servers.iter().cycle().take(10).for_each(ForkingServer::reload)).join();
        is_done.store(true, Ordering::Relaxed);
        reloads.expect("ten reloads");
    });
    servers.iter().for_each(|server| server.becomes(SUM, 6 * requests.load(Ordering::Relaxed)));
}

#[test]
fn forking_servers_count_exactly_over_reloads() {
    for count in [1, 3] {
        let dir = TempDir::new().expect("a directory");
        let specs = readme_specs(count, dir.path());
        let servers = start_forking(&specs, "");
        counts_over_reloads(&servers);
        servers.iter().for_each(ForkingServer::reload);
        let take = |server: &ForkingServer| server.eval("[ephpm_kv_setnx('job', 'x'), ephpm_kv_degraded()]");
        assert_eq!(
            servers.iter().map(take).collect::<Vec<_>>(),
            ["[true,false]", "[false,false]", "[false,false]"][..count]
        );
        servers.into_iter().for_each(ForkingServer::stop);
        specs.iter().for_each(no_node_is_left);
        // A script without a cluster has no snapshot.
        let servers = start_forking(&specs, "");
        assert_eq!(servers[0].eval("ephpm_kv_get('job')"), if count == 1 { "null" } else { "\"x\"" });
    }
}

#[test]
fn a_server_that_counts_before_it_listens_becomes_a_member() {
    let dir = TempDir::new().expect("a directory");
    let mut specs = readme_specs(3, dir.path());
    specs.iter_mut().for_each(|spec| _ = spec.ini.insert("join_wait_ms".into(), "0".into()));
    let servers = start_forking(&specs, "ephpm_kv_incr('boots'); while (!ephpm_kv_info()['members']) usleep(1000);");
    servers[0].becomes("ephpm_kv_get('boots')", "\"3\"");
    let nodes = || servers.iter().map(|server| server.eval("ephpm_kv_info()['node_pid']")).collect::<Vec<_>>();
    let before = nodes();
    counts_over_reloads(&servers);
    assert_eq!(nodes(), before, "a node has ended with the workers");
    servers.into_iter().for_each(ForkingServer::stop);
    specs.iter().for_each(|spec| proc::kill_nodes(&spec.name));
}

#[test]
fn octane_starts_its_node_without_a_request_and_loses_nothing_when_it_is_killed() {
    let dir = TempDir::new().expect("a directory");
    let spec = with_variable(readme_specs(1, dir.path()).remove(0), "LARAVEL_OCTANE");
    for round in 1..=3 {
        let server = ForkingServer::start(&spec, "");
        poll("a node", PATIENCE, || proc::nodes(&spec.name).pop().ok_or_else(String::new));
        assert_eq!(server.eval("ephpm_kv_incr('starts')"), round.to_string());
        drop(server);
        // The second start finds the node of the first, and the third only its snapshot.
        if round > 1 {
            no_node_is_left(&spec);
        }
    }
}

#[test]
fn the_node_logs_a_full_memory_although_no_request_ends() {
    let dir = TempDir::new().expect("a directory");
    let spec = readme_specs(1, dir.path()).remove(0);
    let mut worker = Host::start(&with_variable(spec.clone(), "RR_MODE"));
    worker.run("for ($i = 0; @ephpm_kv_incr(str_repeat('k', 200) . $i); $i++);");
    poll("a line", PATIENCE, || {
        Some(spec.stderr()).filter(|log| !log.contains("memory is full: refused")).map_or(Ok(()), Err)
    });
}

/// Starts four workers at once, as RoadRunner does.
fn start_workers(spec: &Spec) -> Vec<Host> {
    let spec = with_variable(spec.clone(), "RR_MODE");
    (0..4).map(|_| Host::start(&spec)).collect()
}

fn stop_workers(workers: Vec<Host>) {
    workers.into_iter().for_each(|worker| assert!(worker.quit().success()));
}

#[test]
fn workers_without_a_common_parent_share_limits_locks_and_counts() {
    for count in [1, 3] {
        let dir = TempDir::new().expect("a directory");
        let specs = readme_specs(count, dir.path());
        let mut hosts: Vec<Vec<Host>> = specs.iter().map(start_workers).collect();
        hosts.iter_mut().flatten().filter(|_| count > 1).for_each(|worker| worker.wait_ready(count as u64));
        let mut sum = |code: &str| hosts.iter_mut().flatten().map(|it| it.run(code).parse::<u32>().expect(code)).sum();
        let allowed: u32 =
            sum("$n = 0; for ($i = 0; $i < 10; $i++) $n += ephpm_ratelimit('a', 10, 600)['allowed']; echo $n;");
        assert_eq!((allowed, sum("echo (int)ephpm_kv_setnx('job', 'x', 600);")), (10, 1));
        let (before, mut hits) = (Facts::of(&mut hosts[0][0]), 0);
        for reload in 0..10 {
            stop_workers(std::mem::take(&mut hosts[reload % count]));
            hosts[reload % count] = start_workers(&specs[reload % count]);
            for worker in hosts.iter_mut().flatten() {
                hits += 1;
                assert_eq!(worker.incr("hits", 1), (hits, false));
            }
        }
        assert_eq!(Facts::of(&mut hosts[0][0]).node_pid, before.node_pid);
        hosts.into_iter().for_each(stop_workers);
        specs.iter().for_each(no_node_is_left);
    }
}

#[test]
fn the_last_worker_waits_for_the_snapshot_and_new_settings_replace_an_idle_node() {
    let dir = TempDir::new().expect("a directory");
    let mut spec = readme_specs(1, dir.path()).remove(0);
    let mut workers = start_workers(&spec);
    assert_eq!(workers[3].incr("hits", 1), (1, false));
    stop_workers(workers);
    // The container ends.
    proc::kill_nodes(&spec.name);
    let mut workers = start_workers(&spec);
    assert_eq!(workers[1].incr("hits", 1), (2, false));
    stop_workers(workers);
    spec.ini.insert("memory".into(), "32M".into());
    let mut worker = Host::start(&with_variable(spec.clone(), "RR_MODE"));
    assert_eq!(worker.incr("hits", 1), (3, false));
    assert_eq!(worker.run("echo ephpm_kv_info()['memory_total'] >> 24;"), "1");
    assert_eq!(worker.call("ephpm_kv_degraded", &[]).value, Value::Bool(false));
}

#[test]
fn a_new_worker_is_degraded_until_an_idle_one_has_replaced_a_killed_node() {
    let dir = TempDir::new().expect("a directory");
    let spec = with_variable(readme_specs(1, dir.path()).remove(0), "RR_MODE");
    let mut old = Host::start(&spec);
    assert_eq!(old.incr("hits", 1), (1, false));
    proc::kill_nodes(&spec.name);
    let mut new = Host::start(&spec);
    assert_eq!(new.incr("hits", 1), (1, true));
    poll("one store", PATIENCE, || {
        let seen = [old.incr("hits", 0), new.incr("hits", 0)];
        if seen == [(2, false); 2] { Ok(()) } else { Err(format!("{seen:?}")) }
    });
}

#[test]
fn the_first_process_of_a_container_has_the_node_leave_in_namespaces() {
    need_own_namespaces();
    let dir = TempDir::new().expect("a directory");
    let spec = readme_specs(1, dir.path()).remove(0);
    let mut worker = php(&with_variable(spec.clone(), "LARAVEL_OCTANE"));
    worker.args(["-d", "extension=posix", "-r", "echo ephpm_kv_incr('starts'); posix_kill(getmypid(), 9);"]);
    for expected in ["1", "2"] {
        // Like `artisan octane:start`, it starts the server and never uses the store.
        let first = php(&spec);
        let mut container = std::process::Command::new("unshare");
        container.args(["--pid", "--fork", "--mount-proc"]).arg(first.get_program()).args(first.get_args());
        container.args([
            "-r",
            "proc_close(proc_open(array_slice($argv, 1), [], $pipes, null, ['RR_MODE' => '1'] + getenv()));",
        ]);
        container.arg("--").arg(worker.get_program()).args(worker.get_args()).envs(&spec.env);
        assert_eq!(printed(&container.output().expect("it runs")), expected);
    }
}
