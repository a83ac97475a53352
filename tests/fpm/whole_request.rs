//! The limits that see a request to its end, and bans.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::scope;
use std::time::{Duration, Instant};

use support::fpm::client::{Client, Request};
use support::fpm::fcgi::Reply;
use support::fpm::load::pause;
use support::fpm::master::{Fpm, Plan, Pool};
use support::fpm::{becomes, plans, proc, standalone, start_all};
use support::host::{LAST_RELEASE, released_module};
use support::{PATIENCE, poll, size};
use tempfile::TempDir;

pub const ANNE: &str = "192.0.2.1";
pub const BOB: &str = "198.51.100.1";

/// The folder of `in_flight.php`, and how many requests may be in it.
struct Room(TempDir, usize);

impl Room {
    fn new(most: usize) -> Self {
        let dir = TempDir::new().unwrap();
        std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
        Self(dir, most)
    }

    /// A request of Anne that lasts until [`Self::open`].
    fn held(&self) -> Request {
        Request::new("in_flight.php").arg("dir", self.0.path().display()).arg("most", self.1).param("REMOTE_ADDR", ANNE)
    }

    fn lasting(&self, ms: u64) -> Request {
        self.held().arg("ms", ms)
    }

    fn holders(&self) -> Vec<u32> {
        let names = std::fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter_map(|name| name.to_str()?.parse().ok()).filter(|pid| proc::alive(*pid)).collect()
    }

    fn wait_until_full(&self) {
        until("all places are taken", || self.holders().len() == self.1);
    }

    fn open(&self) {
        std::fs::write(self.0.path().join("open"), "").unwrap();
    }

    fn was_overfull(&self) -> bool {
        self.0.path().join("over").exists()
    }

    /// Sends `count` held requests at once. All that do not fit must be refused. Then runs `meanwhile`.
    fn crowd(&self, clients: &[Client], count: usize, request: &Request, meanwhile: impl FnOnce()) {
        let refused = &AtomicUsize::new(0);
        scope(|scope| {
            for client in clients.iter().cycle().take(count) {
                scope.spawn(move || refused.fetch_add((send(client, request).status == 429).into(), Relaxed));
            }
            self.wait_until_full();
            until("the others are refused", || refused.load(Relaxed) == count - self.1);
            meanwhile();
            self.open();
        });
        assert!(!self.was_overfull());
    }
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    poll(what, PATIENCE, || holds().then_some(()).ok_or_else(String::new));
}

pub fn from(address: &str) -> Request {
    Request::new("limited.php").param("REMOTE_ADDR", address)
}

pub fn send(client: &Client, request: &Request) -> Reply {
    client.send(request.clone()).unwrap_or_else(|failure| panic!("{}: {failure:?}", client.name))
}

pub fn is_banned(client: &Client, address: &str) -> bool {
    send(client, &from(address)).body.starts_with("You are blocked")
}

/// Hosts whose calls do not end degraded only because the machine is busy.
pub fn patient(count: usize, lines: &[&str]) -> Vec<Plan> {
    let with_limits = |plan: Plan| plan.set("timeout_ms", "2000").php(lines).pools([Pool::new("www", 6, "www-data")]);
    plans(count).into_iter().map(with_limits).collect()
}

pub fn start(plans: &[Plan]) -> (Vec<Fpm>, Vec<Client>) {
    let hosts = start_all(plans);
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    // Slots that still move would make calls degraded.
    let owners = "array_map(fn($n) => ephpm_kv_owner(\"k$n\"), range(1, 200))";
    until("the hosts agree on the owners", || {
        let first = clients[0].eval(owners);
        clients.iter().all(|client| first.contains(&client.host) && client.eval(owners) == first)
    });
    (hosts, clients)
}

fn outcomes(clients: &[Client], of: &str, outcome: &str) -> f64 {
    let name = format!("ephpm_kv_outcomes_total{{of=\"{of}\",outcome=\"{outcome}\"}}");
    clients.iter().map(|client| client.metric(&name)).sum()
}

/// An address whose semaphore of one place `owner` owns.
fn address_owned_by(owner: &Client) -> String {
    let is_owned =
        |it: &String| owner.eval(&format!("ephpm_kv_owner('request:concurrency=1:{it}')")).contains(&owner.host);
    (1..250).map(|number| format!("203.0.113.{number}")).find(is_owned).expect("an address")
}

#[test]
fn no_more_requests_are_in_flight_than_allowed_while_workers_are_killed() {
    let (hosts, clients) = start(&patient(3, &["ephpm_ratelimit.concurrency=3"]));
    let (room, served, kills) = (&Room::new(3), &AtomicUsize::new(0), size(15, 60));
    scope(|outer| {
        let killer = &outer.spawn(|| {
            for (number, host) in hosts.iter().cycle().take(kills).enumerate() {
                let (before, workers) = (served.load(Relaxed), host.workers());
                proc::signal(workers[number / 3 % workers.len()], libc::SIGKILL);
                until("requests are served", || served.load(Relaxed) >= before + 10);
            }
        });
        scope(|scope| {
            for client in clients.iter().cycle().take(9) {
                scope.spawn(move || {
                    while !killer.is_finished() {
                        served.fetch_add(client.send(room.lasting(5)).is_ok_and(|it| it.status == 200).into(), Relaxed);
                        pause();
                    }
                });
            }
        });
    });
    let [refused, undecided] = ["refused", "undecided"].map(|outcome| outcomes(&clients, "concurrency", outcome));
    println!("{kills:?} kills, {served:?} served, {refused} refused, {undecided} undecided");
    assert!(!room.was_overfull() && refused > 0.0);

    // No place has leaked, and that of a killed worker is free long before its TTL.
    let mut times = Vec::new();
    scope(|scope| {
        for (number, client) in clients.iter().cycle().take(14).enumerate() {
            scope.spawn(|| until("it gets a place", || !client.send(room.held()).is_ok_and(|it| it.status == 429)));
            if number >= 2 {
                room.wait_until_full();
                assert_eq!(send(client, &from(ANNE)).status, 429);
                let killed_at = Instant::now();
                proc::signal(room.holders()[number % 3], libc::SIGKILL);
                until("the place is free", || send(client, &from(ANNE)).status == 200);
                times.push(killed_at.elapsed());
            }
        }
        room.open();
    });
    times.sort();
    println!("a killed worker's place is free after {times:?}");
    assert!(!room.was_overfull());
}

#[test]
fn a_client_with_100_slow_requests_leaves_workers_for_the_others() {
    let (_hosts, clients) = start(&patient(3, &["ephpm_ratelimit.concurrency=4"]));
    let (rounds, is_served) = (size(1, 6), |client| send(client, &from(BOB)).status == 200);
    for room in (0..rounds).map(|_| Room::new(4)) {
        room.crowd(&clients, 100, &room.held(), || assert!(clients.iter().cycle().take(45).all(is_served)));
    }
    assert_eq!(outcomes(&clients, "concurrency", "refused"), f64::from(rounds * 96));
}

#[test]
fn a_place_ends_however_its_request_ends() {
    let (host, room) = (Fpm::start(&standalone()), Room::new(1));
    let (client, limited) = (host.client(0), |request: Request| request.param("EPHPM_RATELIMIT", "concurrency=1"));
    for end in ["exit", "throw", "memory", ""] {
        assert_ne!(send(&client, &limited(room.lasting(0).arg("end", end))).status, 429, "before {end:?}");
    }
    scope(|scope| {
        scope.spawn(|| client.send(limited(room.held())));
        room.wait_until_full();
        assert!(send(&client, &limited(from(ANNE))).body.starts_with("Too many requests at the same time"));
        proc::signal(room.holders()[0], libc::SIGKILL);
    });
    until("the place is free", || send(&client, &limited(from(ANNE))).status == 200);
}

#[test]
fn the_places_of_a_dead_host_become_free() {
    let ((mut hosts, clients), room) = (start(&patient(3, &["ephpm_ratelimit.concurrency=1"])), Room::new(1));
    let address = address_owned_by(&clients[0]);
    scope(|scope| {
        scope.spawn(|| clients[2].send(room.held().param("REMOTE_ADDR", &address)));
        room.wait_until_full();
        assert_eq!(send(&clients[1], &from(&address)).status, 429);
        // Its node must not see the worker's end.
        proc::signal(clients[2].node_pid(), libc::SIGSTOP);
        hosts.remove(2).crash();
    });
    until("the owner gives the place again", || {
        send(&clients[1], &from(&address));
        outcomes(&clients[1..2], "concurrency", "allowed") > 0.0
    });
}

#[test]
fn without_an_owner_the_degraded_setting_decides_on_concurrency() {
    let pool =
        |mode| Pool::new(mode, 3, "www-data").line(&format!("php_admin_value[ephpm_ratelimit.degraded] = {mode}"));
    // A request that waited for the owner as a script's lock does would time out.
    let with_pools =
        |plan: Plan| plan.set("conditional_timeout_ms", "60000").pools(["local", "open", "closed"].map(pool));
    let plans: Vec<_> = plans(2).into_iter().map(|it| with_pools(it).php(&["ephpm_ratelimit.concurrency=1"])).collect();
    let (hosts, clients) = start(&plans);
    // Without the lowest node id, the second host never takes over.
    let address = address_owned_by(&clients[0]);
    proc::signal(clients[0].node_pid(), libc::SIGSTOP);
    let closed = hosts[1].client(2).within(PATIENCE / 2);
    assert!(send(&closed, &from(&address)).body.starts_with("The server cannot check your limit"));
    until("the owner is gone", || clients[1].info().live.len() == 1);
    let room = Room::new(1);
    room.crowd(&clients[1..], 3, &room.held().param("REMOTE_ADDR", &address), || {
        assert!(send(&hosts[1].client(1), &from(&address)).body.ends_with("whole"));
    });
    assert_eq!(send(&clients[1], &from(&address)).status, 200);
    assert_eq!(outcomes(&clients[1..], "concurrency", "undecided"), 6.0);
}

#[test]
fn only_failures_count_and_simultaneous_ones_do_not_pass() {
    let lines = ["ephpm_ratelimit.rules=5/3600 50/7200", "ephpm_ratelimit.count_status=401,403"];
    let ((_hosts, clients), room) = (start(&patient(3, &lines)), Room::new(3));
    assert_eq!(send(&clients[0], &room.lasting(0).arg("status", 403)).status, 403);
    assert_eq!(send(&clients[1], &room.lasting(0).arg("end", "header")).status, 401);
    clients.iter().cycle().take(60).for_each(|client| assert_eq!(send(client, &from(ANNE)).status, 200));
    room.crowd(&clients, 30, &room.held().arg("status", 401), || ());
    clients.iter().for_each(|client| assert_eq!(send(client, &from(ANNE)).status, 429));
    assert_eq!(["counted", "refunded"].map(|it| outcomes(&clients, "count_status", it)), [5.0, 60.0]);
    let left = format!("ephpm_ratelimit_peek('request:50/7200 status=401,403:{ANNE}', 50, 7200)['remaining']");
    assert_eq!(clients[0].eval(&left), "45", "a refused request uses up no other rule");
}

#[test]
fn a_copy_that_lacks_a_refund_refuses_no_request() {
    // With such batches a refund waits for a tick. A request lasts longer, so its hit has reached all copies by then.
    let lines =
        ["ephpm_ratelimit.rules=1/3600", "ephpm_ratelimit.policy=allowance", "ephpm_ratelimit.count_status=401"];
    let plans: Vec<Plan> = patient(3, &lines).into_iter().map(|plan| plan.set("replicate_ms", "100")).collect();
    let ((_hosts, clients), room) = (start(&plans), Room::new(1));
    for (done, client) in (1..=9).zip(clients.iter().cycle()) {
        assert_eq!(send(client, &room.lasting(120)).status, 200, "request {done}");
        until("the refund", || outcomes(&clients, "count_status", "refunded") == f64::from(done));
    }
}

#[test]
fn worker_time_is_charged_also_over_the_budget() {
    let (_hosts, clients) = start(&patient(3, &["ephpm_ratelimit.worker_time=0.1/3600"]));
    assert_eq!(send(&clients[0], &Room::new(1).lasting(150).arg("end", "exit")).status, 200);
    clients.iter().for_each(|client| assert!(send(client, &from(ANNE)).body.contains("too much time")));
    assert_eq!(send(&clients[1], &from(BOB)).status, 200);
    assert_eq!(["allowed", "refused"].map(|it| outcomes(&clients, "worker_time", it)), [2.0, 3.0]);
}

#[test]
fn a_ban_holds_on_all_hosts_without_a_call() {
    let (_hosts, clients) = start(&patient(3, &["ephpm_ratelimit.rules=1/3600", "ephpm_ratelimit.ban=600,6000"]));
    scope(|scope| {
        for client in clients.iter().cycle().take(9) {
            scope.spawn(|| until("the ban", || is_banned(client, ANNE)));
        }
    });
    assert_eq!(outcomes(&clients, "ban", "automatic"), 1.0);
    assert_eq!(clients[0].eval("ephpm_ratelimit_block('198.51.0.0/16', 600)"), "true");
    for client in &clients {
        becomes(client, "count(ephpm_ratelimit_bans())", "2");
        until("the block", || is_banned(client, BOB));
        let calls = client.metric_sum("ephpm_kv_ops_total");
        assert!((0..20).all(|_| is_banned(client, ANNE) && is_banned(client, BOB)));
        assert!(calls > 0.0 && client.metric_sum("ephpm_kv_ops_total") == calls);
    }
    for address in [ANNE, BOB] {
        clients[1].eval(&format!("ephpm_ratelimit_unblock('{address}')"));
        until("the end of the ban", || send(&clients[2], &from(address)).status == 200);
    }
}

#[test]
fn a_block_needs_no_limit_and_no_copy() {
    let plans: Vec<_> =
        patient(3, &[]).into_iter().map(|it| it.set("copy_all_max", "1").set("replicas", "1")).collect();
    let (_hosts, clients) = start(&plans);
    assert!(clients.iter().all(|client| !is_banned(client, ANNE)));
    assert_eq!(clients[0].eval(&format!("ephpm_ratelimit_block('{ANNE}', 600)")), "true");
    until("the block", || clients.iter().all(|client| is_banned(client, ANNE) && !is_banned(client, BOB)));
    assert_eq!(clients[1].eval(&format!("ephpm_ratelimit_unblock('{ANNE}')")), "1");
    until("its end", || clients.iter().all(|client| !is_banned(client, ANNE)));
}

#[test]
fn the_limits_hold_at_an_owner_with_the_released_module() {
    let mut plans = patient(3, &[]);
    plans[2].module = released_module(LAST_RELEASE);
    let (_hosts, clients) = start(&plans);
    // A third of these clients' keys are on the released host.
    for address in (1..=10).map(|number| format!("192.0.2.{number}")).chain([address_owned_by(&clients[2])]) {
        let room = Room::new(1);
        let under = |limit| room.held().param("REMOTE_ADDR", &address).param("EPHPM_RATELIMIT", limit);
        let twice = |request: Request| [0, 1].map(|host| send(&clients[host], &request).status);
        room.crowd(&clients[..2], 4, &under("concurrency=1"), || ());
        assert_eq!(twice(under("1/3600 9/month count_status=401 concurrency=1")), [200, 200]);
        assert_eq!(twice(under("worker_time=0.002/3600 ban=600 ban_after=1/60").arg("ms", 3)), [200, 429]);
        assert_eq!(clients[0].eval(&format!("ephpm_ratelimit_block('{address}', 600)")), "true");
        until("the block", || is_banned(&clients[1], &address));
    }
    becomes(&clients[0], "count(ephpm_ratelimit_bans())", "22");
}

#[test]
fn the_node_charges_the_time_of_a_killed_worker() {
    for plans in [vec![standalone()], patient(3, &[])] {
        let hosts = if plans.len() == 1 { vec![Fpm::start(&plans[0])] } else { start(&plans).0 };
        let [first, last] = [0, hosts.len() - 1].map(|at| hosts[at].client(0));
        let limited = |request: Request| request.param("EPHPM_RATELIMIT", "worker_time=200ms/hour");
        let room = Room::new(1);
        let begun = Instant::now();
        scope(|scope| {
            scope.spawn(|| first.send(limited(room.held())));
            room.wait_until_full();
            let running = Instant::now();
            until("the budget is used up", || running.elapsed() > Duration::from_millis(250));
            proc::signal(room.holders()[0], libc::SIGKILL);
        });
        let used = || last.eval(&format!("ephpm_ratelimit_usage('{ANNE}')[0]['used'] ?? 0")).parse::<f64>().unwrap();
        until("the charge", || used() > 0.2);
        assert!(send(&last, &limited(from(ANNE))).body.contains("too much time"));
        assert!(used() < begun.elapsed().as_secs_f64() + 0.02, "it is charged once");
    }
}

#[test]
fn the_status_that_the_client_got_counts() {
    let host = Fpm::start(&standalone().pools([Pool::new("www", 1, "www-data")]));
    let basic = "header('WWW-Authenticate: Basic realm=a')";
    let cases = [
        ("http_response_code(401), print('a'), http_response_code(200)", "", [401, 429]),
        ("http_response_code(401), fastcgi_finish_request(), http_response_code(200)", "", [401, 429]),
        ("print('a'), http_response_code(401)", "", [200, 200]),
        ("header('HTTP/1.1 401 No'), http_response_code(404)", "", [401, 429]),
        ("header('HTTP/1.1 404 No'), http_response_code(401), exit()", "", [404, 404]),
        ("header_register_callback(fn() => http_response_code(401))", "", [401, 429]),
        // The query may have had a secret.
        (basic, "", [401, 429]),
        (basic, "Basic YTpi", [401, 429]),
        (basic, "Bearer a", [401, 429]),
        ("header('WWW-Authenticate: Bearer')", "", [401, 429]),
    ];
    for (number, (code, authorization, expected)) in cases.into_iter().enumerate() {
        let request =
            Request::new("eval.php").arg("code", format!("[{code}]")).param("REMOTE_ADDR", format!("192.0.2.{number}"));
        let request =
            request.param("HTTP_AUTHORIZATION", authorization).param("EPHPM_RATELIMIT", "1/h count_status=401");
        assert_eq!([0; 2].map(|_| send(&host.client(0), &request).status), expected, "{code} with {authorization}");
    }
}
