//! An owner serves thousands of direct connections from one address. Beyond its descriptors, workers use their nodes.

use std::os::unix::process::CommandExt;
use std::time::Instant;

use kv_net::dataplane::ConnectionError;
use kv_net::dataplane::client_blocking::{Blocking, RemoteNode};
use kv_net::dataplane::descriptors::raise_limit;
use kv_net::seal::Seals;
use kv_net::wire::hello::LocalHello;
use kv_net::wire::message::{Call, Request, Response};
use kv_store::config::{Config, secret};
use kv_store::record::{Key, KeyBuf};
use kv_store::store::{Op, Outcome};
use support::cluster::specs;
use support::host::{Host, Spec};
use support::{PATIENCE, poll, size};
use tempfile::TempDir;

const REFUSAL: &str = "too many direct connections";

/// Connects to the node of `spec` as a worker of another host does.
pub fn connect(spec: &Spec) -> Result<Blocking, ConnectionError> {
    let key = spec.ini.get("secret").map(|text| Seals::new(&secret::keys(text).unwrap()).now().channel[0].clone());
    let node = RemoteNode { address: ([127, 0, 0, 1], spec.port).into(), node_id: spec.name.clone(), key };
    let hello = LocalHello {
        cluster_id: "ephpm".into(),
        node_id: "another".into(),
        generation: 0,
        origin: 77,
        address: None,
        client: true,
        settings: kv_node::settings_of(&Config::default()),
        token: [0; 16],
    };
    Ok(Blocking::connect_remote(&node, &hello, 4 << 20, PATIENCE)?.0)
}

/// Starts a cluster with a secret and these soft and hard limits of descriptors.
fn start(dir: &TempDir, count: usize, runtime: &str, (rlim_cur, rlim_max): (u64, u64)) -> Vec<Host> {
    let set_limit = move || {
        // SAFETY: the limit is valid to read.
        let is_set = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur, rlim_max }) } == 0;
        if is_set { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    let start = |mut spec: Spec| {
        spec.ini.extend([("secret".into(), "a secret of many workers".into()), ("runtime".into(), runtime.into())]);
        // SAFETY: the closure makes one system call, which is safe after a fork.
        let mut host = Host::start_with(&spec, |command| _ = unsafe { command.pre_exec(set_limit) });
        host.info();
        host
    };
    let mut hosts: Vec<Host> = specs(count, dir.path()).into_iter().map(start).collect();
    hosts.iter_mut().for_each(|host| host.wait_ready(count as u64));
    hosts
}

/// Sends one call on all connections, and only then reads the answers.
fn call_on_all(workers: &mut [Blocking], name: &str, op: Op) {
    let request = Request::Call(Call::new(KeyBuf::new(Key { namespace: b"", name: name.as_bytes() }), op));
    workers.iter_mut().for_each(|worker| worker.post(&request, Instant::now() + PATIENCE).unwrap());
    for worker in workers {
        let response = worker.response(Instant::now() + PATIENCE).unwrap();
        let Response::Reply(reply) = response else { panic!("{response:?}") };
        assert!(matches!(reply.outcome, Outcome::Values(_) | Outcome::Done(true)), "{:?}", reply.outcome);
        worker.free_buffers();
    }
}

#[test]
fn an_owner_serves_3000_workers_from_one_address_in_little_memory() {
    raise_limit();
    let count = size(1_200, 3_000);
    for runtime in ["process", "thread"] {
        let dir = TempDir::new().unwrap();
        let mut owner = start(&dir, 1, runtime, (1_024, 8_192)).remove(0);
        owner.run("ephpm_kv_set('page', str_repeat('x', 20000));");
        let (before_kib, begun) = (owner.usage()[0].rss_kib, Instant::now());
        // More handshakes run at once than one address gets without the secret.
        let spec = &owner.spec;
        let mut workers: Vec<Blocking> = std::thread::scope(|scope| {
            let connect_some =
                || (0..15).map(|_| poll("a connection", PATIENCE, || connect(spec).map_err(|it| it.to_string())));
            let threads: Vec<_> =
                (0..count / 15).map(|_| scope.spawn(move || connect_some().collect::<Vec<_>>())).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let took = begun.elapsed();
        call_on_all(&mut workers, "hits", Op::Incr { deltas: vec![1], ttl_ms: None, kind: None });
        workers.chunks_mut(100).for_each(|host| call_on_all(host, "page", Op::Get { bytes: true }));
        assert_eq!(owner.get("hits"), count as i64);
        let (usage, refused) = (owner.usage()[0], owner.metric("ephpm_kv_refused_total{plane=\"data\"}"));
        println!("{runtime}: connected in {took:?}, {refused} refused; {before_kib} KiB before, then {usage:?}");
        assert!(usage.descriptors > count && usage.rss_kib < before_kib + 6_000 + count * 8);
        let select =
            "$pair = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0); echo stream_select($r, $pair, $e, 0);";
        assert_eq!(owner.run(select), "2", "the script still gets low descriptors");
    }
}

/// Forks `count` workers on host0, which count at host1. Returns the descriptors that host1's node gains while all live.
fn count_with_workers(hosts: &mut [Host], count: i64) -> u64 {
    let key = (0..).map(|at| format!("hits{at}")).find(|key| hosts[0].owner(key) == "host1").unwrap();
    let before = hosts[1].usage()[0].descriptors;
    let degraded = hosts[0].run(&format!(
        "[$here, $there] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
        for ($worker = 0; $worker < {count}; $worker++) {{
            if (pcntl_fork() === 0) {{
                for ($i = $degraded = 0; $i < 12; $i++) {{ ephpm_kv_incr('{key}'); $degraded |= ephpm_kv_degraded(); }}
                fwrite($there, (string) $degraded);
                pcntl_alarm(120);
                while (true) sleep(120);
            }}
            echo fread($here, 1);
        }}"
    ));
    assert_eq!(degraded, "0".repeat(count as usize));
    assert_eq!(hosts[1].get(&key), 12 * count);
    hosts[1].usage()[0].descriptors - before
}

#[test]
fn php_workers_beyond_half_of_an_owners_descriptors_call_through_their_node() {
    let dir = TempDir::new().unwrap();
    let (limits, workers) = size(((200, 240), 150), ((1_024, 1_100), 600));
    let mut hosts = start(&dir, 2, "process", limits);
    let direct = count_with_workers(&mut hosts, workers);
    assert!(direct.abs_diff(limits.1 / 2) <= 5, "{direct} direct connections");
    assert_eq!(hosts[1].spec.stderr().matches(REFUSAL).count(), 1);
}
