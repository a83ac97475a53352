//! An upgrade from release 0.2.0 changes the node id of a host whose name has over 48 characters.

use support::fpm::master::{Fpm, Plan, Stopped};
use support::fpm::{becomes, need_own_namespaces, plans};
use support::host::{module, released_module};
use support::{PATIENCE, poll};

/// Starts three hosts of release 0.2.0 that have long names and default node ids.
fn released() -> Vec<Fpm> {
    need_own_namespaces();
    let start = |(index, plan): (usize, Plan)| {
        let name = format!("web{index}.checkout.production.eu-central-1.compute.example");
        let container = Some(format!("exec unshare --uts sh -c 'hostname {name}; exec \"$@\"' sh \"$@\""));
        Fpm::start(&Plan { container, module: released_module("0.2.0"), ..plan.set("node_id", "") })
    };
    let hosts: Vec<Fpm> = plans(3).into_iter().enumerate().map(start).collect();
    all_ready(&hosts);
    hosts
}

fn all_ready(hosts: &[Fpm]) {
    poll("all are ready", PATIENCE, || {
        hosts.iter().for_each(|host| _ = host.client(0).eval("ephpm_kv_exists('start')"));
        let infos: Vec<_> = hosts.iter().map(|host| host.client(0).info()).collect();
        let is_ready =
            infos.iter().all(|it| it.state == "ready" && it.reason.is_empty() && it.live.len() == hosts.len());
        is_ready.then_some(()).ok_or(format!("{infos:?}"))
    });
}

fn upgraded(mut host: Stopped) -> Fpm {
    host.plan.module = module();
    host.start()
}

#[test]
fn hosts_wait_for_the_newest_snapshot_of_the_released_module_in_namespaces() {
    let (mut running, mut stopped) = (released(), Vec::new());
    while !running.is_empty() {
        all_ready(&running);
        running[0].client(0).eval(&format!("ephpm_kv_set('hosts', '{}')", running.len()));
        stopped.push(running.remove(0).terminate());
    }
    let last = stopped.pop().expect("three hosts");
    let mut hosts: Vec<Fpm> = stopped.into_iter().map(upgraded).collect();
    hosts.iter().for_each(|host| _ = host.client(0).eval("ephpm_kv_exists('start')"));
    becomes(&hosts[0].client(0), "str_contains(ephpm_kv_info()['reason'], 'has the newest snapshot')", "true");
    hosts.push(upgraded(last));
    all_ready(&hosts);
    hosts.iter().for_each(|host| assert_eq!(host.client(0).eval("ephpm_kv_get('hosts')"), "\"1\""));
}
