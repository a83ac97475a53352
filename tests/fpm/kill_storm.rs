//! Any process may be killed at any instruction without blocking the others or corrupting the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_store::clock::Clock;
use kv_store::store::{Store, StoreOptions};
use support::fpm::client::{Client, Request};
use support::fpm::fcgi::Failure;
use support::fpm::load::{Load, Work, pause};
use support::fpm::master::{Fpm, Plan, php};
use support::fpm::random::Random;
use support::fpm::{becomes, metric_sum, need_root, plans, proc, ready, settled, standalone, start_all};
use support::{PATIENCE, number, poll, seed, size};

/// After this time a request to APCu counts as hanging.
const LIMIT: Duration = Duration::from_secs(5);

/// Operations per request on short-lived keys.
const CHURN: u64 = 400;

/// Creates and deletes keys until stopped. Returns an upper bound of its increments, and its failed requests.
fn churn(client: &Client, stop: &AtomicBool, mut random: Random) -> (u64, Vec<String>) {
    let (mut increments, mut wrong) = (0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        pause();
        let request = Request::new("churn.php").arg("seed", random.below(1 << 31)).arg("n", CHURN);
        match client.send(request) {
            Ok(reply) => match reply.body.parse::<u64>() {
                Ok(count) => increments += count,
                Err(_) => wrong.push(format!("{reply:?}")),
            },
            Err(Failure::TimedOut(after)) => wrong.push(format!("not within {after:?}")),
            Err(Failure::Cut(_)) => increments += CHURN,
            Err(Failure::Refused(_)) => {}
        }
    }
    (increments, wrong)
}

#[test]
fn kill_storm() {
    let kills = number("EPHPM_KV_KILLS", size(40, 150));
    let seed = seed();
    let plans: Vec<_> = plans(2).into_iter().map(|plan| plan.set("memory", "4M").set("timeout_ms", "500")).collect();
    let hosts = start_all(&plans);
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();

    let keys: Vec<String> = (0..4).map(|number| format!("storm:{number}")).collect();
    let load = Load::start(&[clients.clone(), clients.clone()].concat(), &Work { keys, per_request: 20, seed });
    // Create the counters on both hosts before memory runs short.
    load.wait_for(500);
    let stop = Arc::new(AtomicBool::new(false));
    let churners = clients.iter().zip(100..).map(|(client, number)| {
        let (client, stop) = (client.clone(), stop.clone());
        std::thread::spawn(move || churn(&client, &stop, Random::new(seed, number)))
    });
    let churners: Vec<_> = churners.collect();

    let mut random = Random::new(seed, 99);
    let mut killed = (0, 0);
    for round in 0..kills {
        std::thread::sleep(Duration::from_micros(random.below(200_000)));
        let host = random.pick(&hosts);
        let workers = host.workers();
        if !workers.is_empty() {
            proc::signal(*random.pick(&workers), libc::SIGKILL);
            killed.0 += 1;
        }
        if round % 10 == 9 {
            // If the previous node was just killed, wait for its replacement.
            let node =
                poll("a node lives", PATIENCE, || host.nodes().first().copied().ok_or_else(|| "none".to_owned()));
            std::thread::sleep(Duration::from_millis(random.below(300)));
            proc::signal(node, libc::SIGKILL);
            killed.1 += 1;
            if killed.1 % 3 == 0 {
                // Let the cluster recover under load, so that the next kills interrupt healthy calls.
                ready(&clients, 2);
            }
        }
    }
    stop.store(true, Ordering::Relaxed);
    let churned: Vec<_> = churners.into_iter().map(|thread| thread.join().expect("a thread")).collect();
    let increments: u64 = churned.iter().map(|(increments, _)| increments).sum();
    let wrong: Vec<&String> = churned.iter().flat_map(|(_, wrong)| wrong).collect();
    let ledger = load.stop();
    println!("killed {} workers and {} nodes; {}", killed.0, killed.1, ledger.line());
    assert!(wrong.is_empty(), "{wrong:#?}");

    for client in &clients {
        let info = client.info();
        println!("{}: {} bytes used by {} entries", client.name, info.memory_used, client.metric("ephpm_kv_entries"));
    }
    ready(&clients, 2);
    let finals = settled(&clients, &ledger.keys());
    let lost = |reason: &str| metric_sum(&clients, &format!("ephpm_kv_lost_total{{reason=\"{reason}\"}}"));
    let [ended, unresolved, full] = ["window_ended", "unresolved", "memory_full"].map(lost);
    println!("lost: {ended} in incarnations that ended, {unresolved} unresolved, {full} for want of memory");
    println!("of {increments} increments in incarnations that end");
    let recoveries = metric_sum(&clients, "ephpm_kv_lock_recoveries_total");
    println!("lock recoveries: {recoveries}");
    // Only a few workers in a thousand die holding a lock, so a short storm may have none.
    assert!(kills < 1_000 || recoveries > 0.0, "no worker was killed where it matters");
    println!("writes refused for want of memory: {}", metric_sum(&clients, "ephpm_kv_memory_full_total"));
    println!("values evicted: {}", metric_sum(&clients, "ephpm_kv_evictions_total"));
    // The load's counters never expire, so only increments lost as unresolved or for lack of memory may be missing.
    ledger.check(&finals, (unresolved + full) as i64);
    assert!(ended <= increments as f64, "more lost than there was");
    for (host, client) in hosts.iter().zip(&clients) {
        assert_eq!(host.nodes(), [client.node_pid()], "{}", host.plan.name);
        assert!(!host.log().contains("as a client"), "{}: no other segment has ever had its place", host.plan.name);
    }
    for host in hosts {
        let segment = host.segment();
        host.stop(libc::SIGQUIT);
        let options = StoreOptions { clustered: true, value_max: 1 << 20 };
        let store = Store::try_open(segment, Clock::System, options).expect("a store");
        store.verify().expect("everything in the store fits together");
    }
}

/// The kernel frees the node's mutex when the first thread ends, and closes the sockets only with the last one.
#[test]
fn the_next_node_waits_for_a_killed_one_that_ends_slowly_as_root() {
    need_root();
    for plan in [plans(1).remove(0), standalone()] {
        let host = Fpm::start(&plan);
        let client = host.client(0);
        let script = || php(host.path()).args(["-r", "echo ephpm_kv_incr('n');"]).output().expect("php runs").stdout;
        assert_eq!((client.incr("n").0, script()), (1, b"2".into()));
        let node = client.node_pid();
        let threads = std::fs::read_dir(format!("/proc/{node}/task")).expect("its threads").flatten();
        let mut threads = threads.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let writer = threads.find(|thread| *thread != node).expect("the writer of snapshots");
        let trace = |request, data: i32| {
            // SAFETY: these requests read and write no memory.
            assert_eq!(unsafe { libc::ptrace(request, writer, 0_usize, data as usize) }, 0);
        };
        // That thread stops at the beginning of its exit, as if it got no processor.
        trace(libc::PTRACE_SEIZE, libc::PTRACE_O_TRACEEXIT);
        proc::signal(node, libc::SIGKILL);
        // SAFETY: a null pointer asks for no status.
        assert_eq!(unsafe { libc::waitpid(writer as i32, std::ptr::null_mut(), libc::__WALL) }, writer as i32);
        for _ in 0..20 {
            client.info();
            std::thread::sleep(Duration::from_millis(50));
        }
        trace(libc::PTRACE_DETACH, 0);

        becomes(&client, &format!("in_array(ephpm_kv_info()['node_pid'], [0, {node}])"), "false");
        let log = host.log();
        assert!(["as a client", "another server", "ERROR"].iter().all(|words| !log.contains(words)), "{log}");
        assert_eq!(script(), b"3");
    }
}

/// For comparison only: it does not test this module. Needs php8.2-apcu.
#[test]
#[ignore = "the same storm on APCu: cargo nextest run --run-ignored only --no-capture --test fpm apcu"]
fn the_same_storm_on_apcu() {
    let kills = number("EPHPM_KV_KILLS", 1_000);
    let seed = seed();
    let plan = Plan::new("apcu", 1, &[]).php(&["extension=apcu.so", "apc.enabled=1", "apc.shm_size=4M"]);
    // The module is loaded but disabled.
    let host = Fpm::start(&plan.set("enabled", "0"));
    let client = host.client(0).within(LIMIT);
    let request = || Request::new("apcu.php").arg("seed", 1).arg("n", 50);
    assert_eq!(client.body(request()), "done", "APCu is there");
    let (stop, hung) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let callers = (0..4).map(|number| {
        let (client, stop, hung) = (client.clone(), stop.clone(), hung.clone());
        let mut random = Random::new(seed, number);
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                pause();
                let request = Request::new("apcu.php").arg("seed", random.below(1 << 31)).arg("n", CHURN);
                if let Err(Failure::TimedOut(_)) = client.send(request) {
                    hung.store(true, Ordering::Relaxed);
                }
            }
        })
    });
    let callers: Vec<_> = callers.collect();
    let mut random = Random::new(seed, 99);
    let mut killed = 0;
    while killed < kills && !hung.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_micros(random.below(200_000)));
        let workers = host.workers();
        if !workers.is_empty() {
            proc::signal(*random.pick(&workers), libc::SIGKILL);
            killed += 1;
        }
        // Probe for a hang: a hung worker goes unnoticed if it is killed before the timeout.
        if killed % 20 == 0 && matches!(client.send(request()), Err(Failure::TimedOut(_))) {
            hung.store(true, Ordering::Relaxed);
        }
    }
    let hangs = hung.load(Ordering::Relaxed);
    println!("APCu: {killed} workers killed, {}", if hangs { "then a request hung" } else { "no request hung" });
    if hangs {
        // Show that later requests hang too.
        let answered = (0..4).filter(|_| client.send(request()).is_ok()).count();
        println!("APCu: of 4 requests after that {answered} were answered within {LIMIT:?}");
    }
    stop.store(true, Ordering::Relaxed);
    callers.into_iter().for_each(|caller| caller.join().expect("a thread"));
}
