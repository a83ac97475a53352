//! Counters survive a php-fpm reload (SIGUSR2, which re-executes the master), also with new settings or secrets.

use std::time::{Duration, Instant};

use support::fpm::load::{Load, Work};
use support::fpm::master::Fpm;
use support::fpm::{metric_sum, plans, proc, ready, settled, start_all};
use support::number;
use support::{PATIENCE, poll, seed};

fn work(prefix: &str) -> Work {
    Work { keys: (0..4).map(|number| format!("{prefix}:{number}")).collect(), per_request: 5, seed: seed() }
}

#[test]
fn counters_and_the_node_survive_reloads() {
    let hosts = start_all(&plans(2));
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before: Vec<_> = clients.iter().map(|client| client.info()).collect();
    let load = Load::start(&[&clients[0], &clients[0], &clients[1]].map(Clone::clone), &work("reload"));
    let mut slowest = Duration::ZERO;
    for _ in 0..number("EPHPM_KV_RELOADS", 5) {
        load.wait_for(50);
        // The master executes itself when the last of its workers has ended.
        let begun = Instant::now();
        hosts[0].reload();
        slowest = slowest.max(begun.elapsed());
        assert_eq!(hosts[0].nodes(), [before[0].node_pid], "the node stays");
    }
    println!("the slowest reload took {slowest:?}");
    load.wait_for(50);
    let ledger = load.stop();
    ledger.one_count(&clients);
    for (client, before) in clients.iter().zip(before) {
        let after = client.info();
        assert_eq!((after.node_pid, after.origin), (before.node_pid, before.origin), "{}", client.name);
        assert_eq!((after.epoch, after.live), (before.epoch, before.live), "{}: nobody came or went", client.name);
    }
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}

#[test]
fn the_last_running_host_is_ready_again_after_a_reload_and_a_kill_of_its_node() {
    let mut hosts = start_all(&plans(3));
    let mut last = hosts.remove(2);
    hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
    let clients = [last.client(0)];
    ready(&clients, 1);
    assert_eq!(clients[0].incr("views"), (1, false));
    for count in [2, 3] {
        let node = clients[0].node_pid();
        if count == 2 {
            last.plan.ini.insert("timeout_ms".into(), "600".into());
            last.reload();
        } else {
            proc::signal(node, libc::SIGKILL);
        }
        poll("a new node", PATIENCE, || match clients[0].info().node_pid {
            pid if pid == node || pid == 0 => Err(pid.to_string()),
            _ => Ok(()),
        });
        ready(&clients, 1);
        assert_eq!(clients[0].incr("views"), (count, false));
    }
    last.stop(libc::SIGQUIT);
}

#[test]
fn a_changed_setting_replaces_the_node_and_keeps_the_counters() {
    let mut hosts = start_all(&plans(2));
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before = clients[0].info();
    let load = Load::start(&[clients[0].clone(), clients[1].clone()], &work("setting"));
    load.wait_for(200);
    hosts[0].plan.ini.insert("timeout_ms".into(), "3000".into());
    hosts[0].reload();
    poll("another node", PATIENCE, || {
        let nodes = hosts[0].nodes();
        if nodes.len() == 1 && nodes[0] != before.node_pid { Ok(()) } else { Err(format!("{nodes:?}")) }
    });
    ready(&clients, 2);
    load.wait_for(200);
    let ledger = load.stop();
    let finals = settled(&clients, &ledger.keys());
    assert_eq!(metric_sum(&clients, "ephpm_kv_lost_total"), 0.0, "it left in order");
    ledger.check(&finals, 0);
    assert_eq!(ledger.failed, 0, "{:?}", ledger.errors);
    let after = clients[0].info();
    assert_eq!(after.origin, before.origin, "the segment stays");
    assert_eq!(hosts[0].nodes(), [after.node_pid]);
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}

#[test]
fn a_host_is_not_ready_until_the_node_from_before_the_reload_is_replaced() {
    let mut host = start_all(&plans(1)).remove(0);
    let (client, node) = (host.client(0), host.nodes()[0]);
    proc::signal(node, libc::SIGSTOP);
    host.plan.ini.insert("timeout_ms".into(), "3000".into());
    host.reload();
    assert_eq!(client.info().state, "leaving");
    proc::signal(node, libc::SIGCONT);
    ready(std::slice::from_ref(&client), 1);
    assert_ne!(client.info().node_pid, node);
    host.stop(libc::SIGQUIT);
}

#[test]
fn a_reload_with_an_invalid_secret_keeps_the_previous_one() {
    let plans: Vec<_> = plans(2).into_iter().map(|plan| plan.set("secret", "old")).collect();
    let mut hosts = start_all(&plans);
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before = clients[0].info();
    let load = Load::start(&clients, &work("slip"));
    load.wait_for(50);
    hosts[0].plan.ini.insert("secret".into(), "old,,new".into());
    hosts[0].reload();
    load.wait_for(200);
    load.stop().one_count(&clients);
    assert_eq!((clients[0].info().node_pid, clients[0].info().epoch), (before.node_pid, before.epoch));
    let log = hosts[0].fpm_log() + &hosts[0].log();
    assert!(log.contains("keeping the previous secret") && !log.contains("old,,new"), "{log}");
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}

/// Follows the documented rotation: all hosts accept the new secret, then seal with it, then drop the old one.
#[test]
fn secret_rotation_degrades_no_call() {
    let plans: Vec<_> = plans(3).into_iter().map(|plan| plan.set("secret", "old")).collect();
    let mut hosts = start_all(&plans);
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before: Vec<_> = clients.iter().map(|client| client.info()).collect();
    let load = Load::start(&clients, &work("secret"));
    for secret in ["old,new", "new,old", "new"] {
        for host in &mut hosts {
            load.wait_for(50);
            host.plan.ini.insert("secret".into(), secret.into());
            host.reload();
        }
        poll("every node has it", PATIENCE, || {
            let told = |host: &Fpm| host.log().matches("the secrets have changed").count();
            let told: Vec<usize> = hosts.iter().map(told).collect();
            let steps = ["old,new", "new,old", "new"].iter().position(|step| *step == secret).expect("a step") + 1;
            if told.iter().all(|told| *told == steps) { Ok(()) } else { Err(format!("{told:?}")) }
        });
    }
    load.wait_for(50);
    load.stop().one_count(&clients);
    for (client, before) in clients.iter().zip(before) {
        let after = client.info();
        assert_eq!((after.node_pid, after.epoch), (before.node_pid, before.epoch), "{}", client.name);
    }
    // Restart a host to check that new connections work with the new secret.
    let host = hosts.pop().expect("host2");
    let plan = host.plan.clone();
    host.stop(libc::SIGQUIT);
    hosts.push(Fpm::start(&plan));
    ready(&[hosts[0].client(0), hosts[1].client(0), hosts[2].client(0)], 3);
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}
