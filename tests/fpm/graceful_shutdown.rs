//! On SIGTERM a host leaves gracefully and loses no increment. The signal goes to every process (systemd) or only to
//! the master (container runtimes).

use support::fpm::client::Client;
use support::fpm::load::{Load, Work};
use support::fpm::master::{Fpm, Plan};
use support::fpm::{metric_sum, need_root, plans, proc, ready, settled, start_all};
use support::number;
use support::seed;

/// Repeatedly shuts the first host down with `end`, under load.
fn assert_graceful_leave(plans: &[Plan], end: impl Fn(&Fpm)) {
    let mut hosts = start_all(plans);
    let stays: Client = hosts[1].client(0);
    for round in 0..number("EPHPM_KV_STOPS", 3) {
        let leaver = hosts.remove(0);
        let leaves = leaver.client(0);
        let keys = ["leaver", "other"].map(|whose| {
            let owner = if whose == "leaver" { &leaver.plan.name } else { &hosts[0].plan.name };
            stays.keys_owned_by(owner, &format!("end:{round}:{whose}"), 1).remove(0)
        });
        let work = Work { keys: keys.into(), per_request: 5, seed: seed() };
        let peer = Load::start(&[stays.clone(), stays.clone()], &work);
        let own = Load::start(std::slice::from_ref(&leaves), &work);
        own.wait_for(100);
        peer.wait_for(100);
        end(&leaver);
        peer.wait_for(200);
        let mut leaver = leaver;
        let status = leaver.wait();
        leaver.leaves_nothing();
        ready(std::slice::from_ref(&stays), 1);
        let (mut ledger, peers) = (own.stop(), peer.stop());
        println!("round {round}: {status}; where it stays: {}", peers.line());
        assert!(status.success(), "round {round}: {status}");
        peers.exact();
        ledger.add(peers);
        ledger.check(&settled(std::slice::from_ref(&stays), &ledger.keys()), 0);
        ledger.distinct();
        assert_eq!(metric_sum(std::slice::from_ref(&stays), "ephpm_kv_lost_total"), 0.0);
        let plan = leaver.plan.clone();
        hosts.insert(0, Fpm::start(&plan));
        ready(&[hosts[0].client(0), stays.clone()], 2);
    }
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}

#[test]
fn sigterm_to_every_process_loses_nothing() {
    assert_graceful_leave(&plans(2), |host| {
        let everybody = [host.workers(), vec![host.master()], host.nodes()].concat();
        assert_eq!(everybody.len(), 6, "four workers, master and node");
        everybody.into_iter().for_each(|pid| proc::signal(pid, libc::SIGTERM));
    });
}

#[test]
fn sigterm_to_the_first_process_of_a_container_loses_nothing_in_namespaces() {
    need_root();
    let mut plans = plans(2);
    plans[0].container = Some("mount -t tmpfs -o size=64m tmpfs /dev/shm && exec \"$@\"".into());
    assert_graceful_leave(&plans, |host| host.signal(libc::SIGTERM));
}

#[test]
fn the_master_waits_for_a_node_that_has_not_joined_yet() {
    // Its count has no owner, so the node looks for one before it leaves.
    let mut host = Fpm::start(&plans(2).remove(0).set("join_wait_ms", "0").set("log_level", "info"));
    assert_eq!(host.client(0).incr("early"), (1, true));
    host.signal(libc::SIGTERM);
    host.wait();
    assert!(host.log().contains("left the cluster"), "{}", host.log());
}
