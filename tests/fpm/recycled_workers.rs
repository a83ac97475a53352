//! Recycling workers (`pm.max_requests`) does not restart the node or grow its memory.

use support::fpm::load::{Load, Work};
use support::fpm::master::Pool;
use support::fpm::{plans, proc, start_all, test_time};
use support::seed;

/// KiB that the node's resident memory may grow by.
const SLACK_KIB: u64 = 2_048;

#[test]
fn recycling_workers_does_not_affect_the_node() {
    let mut plans = plans(2);
    plans[0].pools = vec![Pool::new("www", 4, "www-data").line("pm.max_requests = 20")];
    let hosts = start_all(&plans);
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before: Vec<_> = clients.iter().map(|client| client.info()).collect();
    let node = before[0].node_pid;

    let work = Work { keys: vec!["recycled:0".into(), "recycled:1".into()], per_request: 2, seed: seed() };
    let load = Load::start(&[&clients[0], &clients[0], &clients[0], &clients[1]].map(Clone::clone), &work);
    // Pages become resident on first use, so measure the growth after a warm-up.
    load.run_for(test_time() / 3, 500);
    let early = proc::status_number(node, "VmRSS");
    load.run_for(test_time() * 2 / 3, 1_000);
    let late = proc::status_number(node, "VmRSS");
    let ledger = load.stop();
    println!("resident memory of the node: {early} KiB, then {late} KiB");

    ledger.one_count(&clients);
    let recycled = ledger.pids.len() - 8;
    assert!(recycled >= 10, "only {recycled} workers were replaced");
    assert!(late <= early + SLACK_KIB, "the node grew from {early} to {late} KiB");
    for (client, before) in clients.iter().zip(before) {
        let after = client.info();
        assert_eq!(after.node_pid, before.node_pid, "{}", client.name);
        assert_eq!((after.epoch, after.live), (before.epoch, before.live), "{}: nobody came or went", client.name);
    }
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}
