//! Three hosts go between a released module and the current one, one at a time and under load.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use support::fpm::client::{Client, Request};
use support::fpm::load::{Ledger, Load, Work};
use support::fpm::master::{Fpm, Plan};
use support::fpm::{becomes, metric_sum, plans, ready, settled, start_all};
use support::host::{LAST_RELEASE, module, released_module};
use support::seed;

/// Visitors with their numbers of visits, by session id. Each request goes to the next host.
#[derive(Default)]
struct Visitors {
    visits: BTreeMap<String, u64>,
    requests: usize,
}

impl Visitors {
    fn log_in(&mut self, host: &Client) {
        let body = host.body(Request::new("native_session.php"));
        self.visits.insert(body.lines().next().expect("an id").to_owned(), 1);
    }

    /// Visits the `hosts` in turn until `step` ends. Every request must see all writes of its session.
    fn visit_during<T: Send>(&mut self, hosts: &[Client], step: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let step = scope.spawn(step);
            while !step.is_finished() {
                for (id, visits) in &mut self.visits {
                    (self.requests, *visits) = (self.requests + 1, *visits + 1);
                    let host = &hosts[self.requests % hosts.len()];
                    let body = host.body(Request::new("native_session.php").arg("id", id).arg("hold", 0.002));
                    assert!(
                        body.starts_with(&format!("{id}\n{visits}\nwritten\n")),
                        "{} at {visits}: {body}",
                        host.name
                    );
                }
            }
            step.join().expect("the step")
        })
    }
}

fn with_sessions(plan: Plan) -> Plan {
    plan.php(&["session.save_handler=ephpm_kv", "session.use_strict_mode=1", "session.use_cookies=0"])
}

/// Goes up and back. Each host is out of the load balancer for its turn, as docs/UPGRADING.md says.
fn assert_rolling_upgrade(upgrade: fn(Fpm) -> Fpm) {
    let released = |plan: Plan| Plan { module: released_module(LAST_RELEASE), ..with_sessions(plan) };
    let mut hosts = start_all(&plans(3).into_iter().map(released).collect::<Vec<_>>());
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    let work = Work { keys: (0..40).map(|number| format!("upgrade:{number}")).collect(), per_request: 5, seed: seed() };
    let load_on = |turn: usize| Load::start(&clients[turn..=turn], &work);
    let (mut ledger, mut visitors) = (Ledger::default(), Visitors::default());
    // 11 visitors share no factor with two or three hosts, so each visitor changes its host.
    clients.iter().cycle().take(11).for_each(|client| visitors.log_in(client));
    let mut loads: Vec<Load> = (0..3).map(load_on).collect();
    let all_serve = |visitors: &mut Visitors, loads: &[Load]| {
        visitors.visit_during(&clients, || loads.iter().for_each(|load| load.wait_for(1_000)));
    };
    let (old, new) = (LAST_RELEASE, env!("CARGO_PKG_VERSION"));
    let turns = [(old, new), (new, old)].into_iter().flat_map(|way| (0..3).map(move |turn| (turn, way)));
    for (turn, (from, to)) in turns {
        all_serve(&mut visitors, &loads);
        ledger.add(loads.remove(turn).stop());
        let mut host = hosts.remove(turn);
        let version = || clients[turn].eval("phpversion('ephpm_kv')");
        assert_eq!(version(), format!("{from:?}"));
        host.plan.module = if to == new { module() } else { released_module(to) };
        let others: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
        let host = visitors.visit_during(&others, || {
            let host = upgrade(host);
            ready(&clients, 3);
            host
        });
        assert_eq!(version(), format!("{to:?}"));
        hosts.insert(turn, host);
        loads.insert(turn, load_on(turn));
    }
    all_serve(&mut visitors, &loads);
    loads.into_iter().for_each(|load| ledger.add(load.stop()));
    println!("{} requests with a session", visitors.requests);
    ledger.check(&settled(&clients, &ledger.keys()), 0);
    assert_eq!((ledger.refused, ledger.cut, ledger.failed), (0, 0, 0), "{:?}", ledger.errors);
    assert_eq!(metric_sum(&clients, "ephpm_kv_lost_total"), 0.0);
    ledger.distinct();
    hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
}

#[test]
fn restarts_from_the_released_module_fail_no_request_and_lose_no_count() {
    assert_rolling_upgrade(|host| host.terminate().start());
}

#[test]
fn reloads_from_the_released_module_fail_no_request_and_lose_no_count() {
    assert_rolling_upgrade(reloaded);
}

/// The package reloads php-fpm while the host serves.
#[test]
fn reloads_under_traffic_to_and_from_the_released_module_keep_every_session() {
    let plan = |plan| with_sessions(plan).set("snapshot", "off").set("join_wait_ms", "60000");
    let mut hosts = start_all(&plans(3).into_iter().map(plan).collect::<Vec<_>>());
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    let mut visitors = Visitors::default();
    clients.iter().cycle().take(11).for_each(|client| visitors.log_in(client));
    // The last step keeps the segment, and replaces only the node.
    for (module, timeout_ms) in [(released_module(LAST_RELEASE), "2000"), (module(), "2000"), (module(), "3000")] {
        let host = &mut hosts[0];
        host.plan.module = module;
        host.plan.ini.insert("timeout_ms".into(), timeout_ms.into());
        visitors.visit_during(&clients, || {
            host.reload();
            // A node needs half a second to hand over and to join. A call in that time must wait.
            assert_eq!(
                clients[0].eval("[ephpm_kv_setnx(uniqid(), 'mine', 1), ephpm_kv_info()['state']]"),
                r#"[true,"ready"]"#
            );
            ready(&clients, 3);
        });
    }
    hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
}

/// Fills the cluster at the first release, and counts on in each step.
#[test]
fn a_cluster_takes_all_its_data_through_each_released_module() {
    let first = |plan: Plan| Plan { module: released_module("0.1.0"), ..plan.set("snapshot", "off") };
    let mut hosts = start_all(&plans(3).into_iter().map(first).collect::<Vec<_>>());
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    let now = || UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();
    let from = now();
    assert_eq!(clients[0].eval("fill(300)"), "true");
    assert_eq!(clients[1].eval("fill_values(30)"), "true");
    let (mut to, mut steps) = (now(), 0);
    let releases = ["0.2.0", "0.3.0", "0.4.0"].map(|version| (released_module(version), version));
    for (module, version) in releases.into_iter().chain([(module(), env!("CARGO_PKG_VERSION"))]) {
        for (turn, host) in hosts.iter_mut().enumerate() {
            for client in &clients {
                becomes(client, "[ephpm_kv_cas('probe', 'never', 'x'), ephpm_kv_degraded()]", "[false,false]");
                assert_eq!(client.eval("count(array_map(fn($i) => ephpm_kv_incr(\"steps:$i\"), range(1, 30)))"), "30");
                steps += 1;
            }
            host.plan.module = module.clone();
            let begun = now();
            host.reload();
            ready(&clients, 3);
            // With hosts before 0.3.0, each handover makes expiries later by its time in transit.
            to += now() - begun;
            assert_eq!(clients[turn].eval("phpversion('ephpm_kv')"), format!("{version:?}"));
            let counted = "array_unique(array_map(fn($i) => (int)ephpm_kv_get(\"steps:$i\"), range(1, 30)))";
            for client in &clients {
                becomes(client, &format!("[missing_values(30, {from}, {to}), {counted}]"), &format!("[[],[{steps}]]"));
            }
        }
        // This opens the sessions, which renews them.
        clients.iter().for_each(|client| becomes(client, &format!("missing(300, {from}, {to})"), "[]"));
    }
    assert_eq!(metric_sum(&clients, "ephpm_kv_lost_total"), 0.0);
    hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
}

fn reloaded(host: Fpm) -> Fpm {
    host.reload();
    host
}
