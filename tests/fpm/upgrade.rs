//! Three hosts go from the released module to the current one, one at a time and under load, as docs/INSTALL.md says.

use std::collections::BTreeMap;

use support::fpm::client::{Client, Request};
use support::fpm::load::{Ledger, Load, Work};
use support::fpm::master::{Fpm, Plan};
use support::fpm::{metric_sum, plans, ready, settled, start_all};
use support::host::{module, released_module};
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

fn assert_rolling_upgrade(release: &str, upgrade: fn(Fpm) -> Fpm) {
    let released = |plan: Plan| {
        let plan = plan.php(&["session.save_handler=ephpm_kv", "session.use_strict_mode=1", "session.use_cookies=0"]);
        // A released owner can leave a session locked when it hands a slot over. That lock must end before a request does.
        let plan = plan.set("session_lock_ttl", "4");
        Plan { module: released_module(release), ..plan }
    };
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
    for turn in 0..3 {
        all_serve(&mut visitors, &loads);
        ledger.add(loads.remove(turn).stop());
        let mut host = hosts.remove(turn);
        let version = || clients[turn].eval("phpversion('ephpm_kv')");
        assert_eq!(version(), format!("{release:?}"));
        host.plan.module = module();
        host.plan.ini.remove("session_lock_ttl");
        let others: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
        let host = visitors.visit_during(&others, || {
            let host = upgrade(host);
            ready(&clients, 3);
            host
        });
        assert_eq!(version(), format!("{:?}", env!("CARGO_PKG_VERSION")));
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
    assert_rolling_upgrade("0.1.0", |host| host.terminate().start());
}

#[test]
fn reloads_from_the_released_module_fail_no_request_and_lose_no_count() {
    assert_rolling_upgrade("0.2.0", reloaded);
}

#[test]
fn reloads_from_the_released_module_without_snapshots_fail_no_request_and_lose_no_count() {
    assert_rolling_upgrade("0.1.0", reloaded);
}

fn reloaded(host: Fpm) -> Fpm {
    host.reload();
    host
}
