//! An open port alone makes no member of a script.

use support::cluster::specs;
use support::fpm::master::{Fpm, php};
use support::fpm::{plans, proc, ready};
use support::host::{Host, Spec};
use support::{PATIENCE, poll};
use tempfile::TempDir;

use crate::web::facts::{Facts, PRINT, printed};

const LISTEN: &str = "$GLOBALS['port'] = stream_socket_server('tcp://127.0.0.1:0');";
const SWOOLE: &str = "eval('namespace Swoole; class Server {}');";

/// Hosts without a role whose `ephpm_kv.join` names only the first.
fn specs_with_one_seed(others: usize, dir: &TempDir) -> Vec<Spec> {
    let mut specs = specs(1 + others, dir.path());
    let join = specs[0].ini["bind"].clone();
    for spec in &mut specs {
        spec.ini.extend([("join".into(), join.clone()), ("role".into(), "auto".into())]);
        spec.env.insert("STATE_DIRECTORY".into(), dir.path().join(&spec.name).display().to_string());
    }
    specs
}

/// The same with the first one running.
fn seed_and_others(others: usize, dir: &TempDir) -> (Host, Vec<Spec>) {
    let mut specs = specs_with_one_seed(others, dir);
    let mut seed = listening(&specs.remove(0), "");
    seed.wait_ready(1);
    (seed, specs)
}

fn listening(spec: &Spec, first: &str) -> Host {
    let mut host = Host::start(spec);
    host.run(&format!("{first} {LISTEN} ephpm_kv_incr('starts');"));
    host
}

/// The id of a script's client has its process id after a `#`.
fn is_member(host: &mut Host) -> bool {
    !Facts::of(host).node_id.contains('#')
}

#[test]
fn killed_workers_with_a_health_port_take_no_quorum() {
    let dir = TempDir::new().expect("a directory");
    let (mut web, specs) = seed_and_others(2, &dir);
    let mut workers: Vec<Host> = specs.iter().map(|spec| listening(spec, SWOOLE)).collect();
    for worker in &mut workers {
        poll("an owner's answer, and the advice", PATIENCE, || {
            let ((_, is_degraded), log) = (worker.incr("jobs", 1), worker.spec.stderr());
            if !is_degraded && log.contains("stays a client: ephpm_kv.join") { Ok(()) } else { Err(log) }
        });
        assert!(!is_member(worker));
    }
    Host::kill_all(workers).iter().for_each(|spec| proc::kill_nodes(&spec.name));
    web.wait_ready(1);
    assert_eq!(web.run("echo (int)ephpm_kv_setnx('job', 'x', 5, 'lock');"), "1");
}

#[test]
fn a_script_that_runs_the_program_of_a_member_need_not_be_a_seed() {
    let dir = TempDir::new().expect("a directory");
    let specs = specs_with_one_seed(2, &dir);
    let port = specs[0].ini["bind"].rsplit(':').next().expect("a port");
    let start = |at: usize, listens: &str| {
        let mut host = Host::start(&specs[at]);
        host.run(&format!("$GLOBALS['port'] = stream_socket_server('tcp://{listens}'); ephpm_kv_incr('starts');"));
        host
    };
    let mut twin = start(1, &format!("127.0.0.12:{port}"));
    let mut worker = start(2, "127.0.0.13:0");
    let mut seed = start(0, &format!("127.0.0.11:{port}"));
    poll("a second member", PATIENCE, || is_member(&mut twin).then_some(()).ok_or("a client".into()));
    assert!(is_member(&mut seed) && !is_member(&mut worker));
}

#[test]
fn known_servers_and_former_members_need_not_be_seeds() {
    let dir = TempDir::new().expect("a directory");
    let (mut seed, specs) = seed_and_others(2, &dir);
    let swoole = format!("{SWOOLE} $GLOBALS['server'] = new class extends Swoole\\Server {{}};");
    let workerman = "eval('namespace Workerman; class Worker {}'); $GLOBALS['server'] = new Workerman\\Worker();";
    let mut servers = vec![listening(&specs[0], &swoole), listening(&specs[1], workerman)];
    seed.wait_ready(3);
    servers[0].wait_ready(3);
    assert!(servers.iter_mut().all(is_member));
    assert!(servers.remove(0).quit().success());
    assert!(is_member(&mut listening(&specs[0], "")));
}

#[test]
fn a_worker_with_a_health_port_does_not_replace_its_stopped_server() {
    let host = Fpm::start(&plans(1)[0]);
    ready(&[host.client(0)], 1);
    assert_eq!(host.client(0).incr("kept"), (1, false));
    let mut worker = php(host.path());
    let _stopped = host.terminate();
    let output = worker.args(["-r", &format!("{LISTEN} ephpm_kv_get('kept'); {PRINT}")]).output().expect("php runs");
    let node_id = Facts::read(&printed(&output)).node_id;
    assert!(node_id.contains('#'), "{node_id}");
}
