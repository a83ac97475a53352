//! The request limiter rejects requests over their limit before their script runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use support::fpm::client::{Client, Request};
use support::fpm::fcgi::Reply;
use support::fpm::master::{Plan, Pool};
use support::fpm::{metric_sum, plans, proc, start_all};
use support::size;

/// A request from this client address.
fn from(address: &str) -> Request {
    Request::new("limited.php").param("REMOTE_ADDR", address)
}

fn send(client: &Client, request: Request) -> Reply {
    let shown = format!("{}: {request:?}", client.name);
    client.send(request).unwrap_or_else(|failure| panic!("{shown}: {failure:?}"))
}

/// Sends a request and returns its status. Asserts that the headers fit it and that the script ran only for 200.
fn status(client: &Client, request: Request) -> u16 {
    let reply = send(client, request);
    let told = |name: &str| reply.header(name).is_some();
    match reply.status {
        200 => assert!(reply.body.contains("ran ") && !told("Retry-After"), "{reply:?}"),
        429 => {
            assert!(!reply.body.contains("ran ") && !reply.body.contains("included"), "{reply:?}");
            let seconds: u64 = reply.header("Retry-After").and_then(|text| text.parse().ok()).expect("seconds");
            assert!(seconds >= 1 && !told("X-Powered-By") && !told("Content-Length"), "{reply:?}");
        }
        _ => panic!("{reply:?}"),
    }
    let only_ours = reply.errors.is_empty() || reply.errors.contains("no request can change it");
    assert!(told("RateLimit") && told("RateLimit-Policy") && only_ours, "{reply:?}");
    reply.status
}

fn limited(plan: &Plan, limit: u64, lines: &[&str]) -> Plan {
    let limit = format!("ephpm_ratelimit.limit={limit}");
    // An hour, so that no window ends meanwhile.
    plan.clone().php(&[&limit, "ephpm_ratelimit.window=3600"]).php(lines)
}

#[test]
fn request_limits_hold_across_hosts_and_during_failover() {
    let (limit, clients_count) = (20, size(5, 20));
    let plans: Vec<Plan> = plans(3).iter().map(|plan| limited(plan, limit, &[])).collect();
    let mut hosts = start_all(&plans);
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    let statuses = Mutex::new(BTreeMap::new());
    let requests = |first: usize, hosts: &[Client]| {
        std::thread::scope(|scope| {
            for thread in 0..6 {
                let (client, statuses) = (&hosts[thread % hosts.len()], &statuses);
                scope.spawn(move || {
                    for number in 0..clients_count * 10 {
                        let address = format!("192.0.2.{}", first + (number + thread) % clients_count);
                        let status = status(client, from(&address));
                        *statuses.lock().unwrap().entry((address, status)).or_insert(0) += 1;
                    }
                });
            }
        });
        std::mem::take(&mut *statuses.lock().unwrap())
    };
    let expect = |said: &BTreeMap<(String, u16), u64>, address: &str| {
        let of = |status| said.get(&(address.to_owned(), status)).copied().unwrap_or(0);
        (of(200), of(429))
    };
    let said = requests(1, &clients);
    for number in 1..=clients_count {
        let address = format!("192.0.2.{number}");
        assert_eq!(expect(&said, &address), (limit, 60 - limit), "{address}");
    }
    let decided = metric_sum(&clients, "ephpm_ratelimit_decisions_total");
    assert_eq!(decided, (clients_count * 60) as f64, "every request once");

    // A dead host causes no errors. Without an owner, each host allows at most the limit, plus the hits that were in
    // flight to the dead host. Those count nowhere, and each of the four workers may have one.
    drop(hosts.remove(1));
    let said = requests(101, &[clients[0].clone(), clients[2].clone()]);
    for number in 101..101 + clients_count {
        let (allowed, refused) = expect(&said, &format!("192.0.2.{number}"));
        let most = 2 * (limit + 4);
        assert!((limit..=most).contains(&allowed) && allowed + refused == 60, "{number}: {allowed}, {refused}");
    }
}

#[test]
fn a_flood_of_refused_requests_keeps_workers_and_status_pages_working() {
    let surroundings: [&[&str]; 3] = [
        &[],
        &["zend_extension=opcache.so", "opcache.enable=1", "opcache.file_update_protection=0", "output_buffering=4096"],
        &[
            "auto_prepend_file=included.php",
            "auto_append_file=included.php",
            "include_path=.",
            "zlib.output_compression=1",
        ],
    ];
    for lines in surroundings {
        let mut plans = plans(1);
        plans[0] = limited(&plans[0], 5, lines);
        plans[0].pools =
            vec![Pool::new("www", 3, "www-data").line("ping.path = /ping").line("pm.status_path = /status")];
        let hosts = start_all(&plans);
        let client = hosts[0].client(0);
        let workers = hosts[0].workers();
        let counted = |times: usize| -> Vec<u16> { (0..times).map(|_| status(&client, from("192.0.2.1"))).collect() };
        assert_eq!(counted(7), [200, 200, 200, 200, 200, 429, 429], "{lines:?}");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| assert!(counted(size(60, 500)).iter().all(|status| *status == 429)));
            }
        });
        assert_eq!(hosts[0].workers(), workers, "{lines:?}: the same processes");
        let descriptors: BTreeSet<usize> = workers.iter().map(|pid| proc::descriptors(*pid).len()).collect();
        assert!(descriptors.iter().all(|open| *open < 20), "{lines:?}: {descriptors:?}");
        for (path, expected) in [("/ping", "pong"), ("/status", "accepted conn")] {
            let page = from("192.0.2.1").param("SCRIPT_NAME", path).param("SCRIPT_FILENAME", path);
            let reply = send(&client, page);
            assert!(reply.status == 200 && reply.body.contains(expected), "{lines:?}: {reply:?}");
        }
        // A HEAD request and a compressed response.
        let head = send(&client, from("192.0.2.1").param("REQUEST_METHOD", "HEAD"));
        assert_eq!((head.status, head.body.as_str()), (429, ""), "{lines:?}");
        let packed = send(&client, from("192.0.2.1").param("HTTP_ACCEPT_ENCODING", "gzip"));
        let encoding = lines.iter().any(|line| line.starts_with("zlib")).then_some("gzip");
        assert_eq!((packed.status, packed.header("Content-Encoding")), (429, encoding), "{lines:?}");
        assert_eq!(status(&client, from("192.0.2.2")), 200, "{lines:?}: the others are served");
        hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
    }
}

#[test]
fn only_the_operator_can_configure_request_limits() {
    let pool = |name: &str| Pool::new(name, 1, "www-data");
    let mut plans = plans(1);
    let proxies = ["ephpm_ratelimit.trusted_proxies=10.0.0.0/8", "user_ini.cache_ttl=-1"];
    plans[0] = limited(&plans[0], 2, &proxies);
    plans[0].pools = vec![pool("www"), pool("open").line("php_admin_value[ephpm_ratelimit.limit] = 0")];
    plans[0].pools.push(pool("watched").line("php_admin_value[ephpm_ratelimit.mode] = observe"));
    let users = "php_admin_value[ephpm_ratelimit.key] = server:PHP_AUTH_USER";
    plans[0].pools.push(pool("users").line(users).line("php_admin_value[ephpm_ratelimit.window] = 7200"));
    let hosts = start_all(&plans);
    let client = hosts[0].client(0);
    let statuses_of = |client: &Client, request: &dyn Fn() -> Request, times: usize| -> Vec<u16> {
        (0..times).map(|_| status(client, request())).collect()
    };
    let statuses = |request: &dyn Fn() -> Request, times: usize| statuses_of(&client, request, times);

    // Neither a request nor `.user.ini` can change the limit.
    let evil = "ephpm_ratelimit.limit=0\nephpm_ratelimit.exclude=192.0.2.0/24\n";
    std::fs::write(hosts[0].path().join("www/.user.ini"), evil).expect(".user.ini");
    let asking = || from("192.0.2.1").param("PHP_VALUE", evil).param("PHP_ADMIN_VALUE", evil);
    assert_eq!(statuses(&asking, 4), [200, 200, 429, 429]);
    let header = || from("192.0.2.1").param("HTTP_EPHPM_RATELIMIT", "off");
    assert_eq!(statuses(&header, 1), [429]);

    // X-Forwarded-For counts only from a trusted proxy.
    assert_eq!(statuses(&|| from("192.0.2.1").param("HTTP_X_FORWARDED_FOR", "198.51.100.1"), 1), [429], "forged");
    let proxied = |forwarded: &'static str| move || from("10.0.0.1").param("HTTP_X_FORWARDED_FOR", forwarded);
    assert_eq!(statuses(&proxied("203.0.113.1, 198.51.100.1"), 3), [200, 200, 429]);
    assert_eq!(statuses(&proxied("203.0.113.2, 198.51.100.1"), 1), [429], "what a client writes does not help it");
    assert_eq!(statuses(&proxied("198.51.100.2"), 1), [200]);

    // The web server can set a limit for one location.
    let at = |said: &'static str| move || from("192.0.2.9").param("EPHPM_RATELIMIT", said);
    assert_eq!(statuses(&at("1/3600 name=login"), 2), [200, 429]);
    assert_eq!(statuses(&at("3/3600 gcra"), 4), [200, 200, 200, 429]);
    assert_eq!(statuses(&at("3/3600 gcra"), 1), [429], "elsewhere, by the same rule");
    assert_eq!(statuses(&at("3/3600"), 4), [200, 200, 200, 429], "another rule is another count");
    assert_eq!(client.body(Request::ask("let_in").arg("key", "request:1/3600 login:192.0.2.9")), "1");
    assert_eq!(statuses(&at("1/3600 name=login"), 2), [200, 429], "a script has let it in again");
    let rewritten = || from("192.0.2.9").param("REDIRECT_EPHPM_RATELIMIT", "3/3600");
    assert_eq!(statuses(&rewritten, 1), [429], "as Apache calls it behind a front controller");
    assert_eq!(statuses(&at(""), 1), [200], "the pool's limit");
    let free = send(&client, at("off")());
    assert!(free.status == 200 && free.header("RateLimit").is_none(), "{free:?}");
    let unclear = [send(&client, at("many")()), send(&client, at("many")())];
    let told = unclear.each_ref().map(|reply| reply.errors.contains("EPHPM_RATELIMIT: \"many\" is not allowed"));
    assert_eq!(told, [true, false], "once a minute: {unclear:?}");
    assert!(unclear.iter().all(|reply| reply.status == 200 && reply.header("RateLimit").is_none()), "{unclear:?}");

    // The key is the user that PHP reports. Without a user it is the address.
    let users = hosts[0].client(3);
    let statuses = |request: &dyn Fn() -> Request, times: usize| statuses_of(&users, request, times);
    let user = |name: &'static str| move || from("192.0.2.1").param("HTTP_AUTHORIZATION", format!("Basic {name}"));
    let (ann, bob) = ("YW5uOng=", "Ym9iOng=");
    assert_eq!([statuses(&user(ann), 3), statuses(&user(bob), 3)], [[200, 200, 429], [200, 200, 429]]);
    assert_eq!(statuses(&|| from("192.0.2.1"), 3), [200, 200, 429]);
    assert_eq!(statuses(&|| from("192.0.2.2"), 1), [200]);

    // A pool can disable the limit or only observe it.
    for (pool, name) in [(1, "open"), (2, "watched")] {
        let client = hosts[0].client(pool);
        for _ in 0..4 {
            let reply = send(&client, from("192.0.2.1"));
            assert!(reply.status == 200 && reply.header("RateLimit").is_none(), "{name}: {reply:?}");
        }
    }
    let rejected = "ephpm_ratelimit_decisions_total{policy=\"fixed\",decision=\"rejected\"}";
    let before = client.metric(rejected);
    assert_eq!(send(&hosts[0].client(2), from("192.0.2.1")).status, 200);
    assert_eq!(client.metric(rejected), before + 1.0, "what is only watched is counted as well");
}

#[test]
fn the_server_logs_once_that_all_visitors_look_like_its_proxy() {
    let header = "php_admin_value[ephpm_ratelimit.address_header] = X-Real-IP";
    let pools = [
        Pool::new("named", 1, "www-data").line(header),
        // Each request has a new process.
        Pool::new("unnamed", 2, "www-data").line("pm.max_requests = 1"),
    ];
    let hosts = start_all(&[limited(&plans(1)[0], 1, &["ephpm_ratelimit.trusted_proxies=10.0.0.1"]).pools(pools)]);
    let visitors = |pool: usize| -> (usize, String) {
        let request = |number| from("10.0.0.1").param("HTTP_X_REAL_IP", format!("192.0.2.{number}"));
        let replies: Vec<Reply> = (1..=8).map(|number| send(&hosts[0].client(pool), request(number))).collect();
        (replies.iter().filter(|it| it.status == 200).count(), replies.into_iter().map(|it| it.errors).collect())
    };
    assert_eq!(visitors(0), (8, String::new()));
    let (passed, log) = visitors(1);
    assert_eq!((passed, log.matches("all visitors behind 10.0.0.1 count as one client").count()), (1, 1), "{log}");
    assert!(log.contains("ephpm_ratelimit.address_header"), "{log}");
}

#[test]
fn without_the_owner_each_pool_follows_its_degraded_mode() {
    let modes = ["local", "open", "closed"];
    let pool = |mode: &str| {
        let line = |name: &str, value: &str| format!("php_admin_value[ephpm_ratelimit.{name}] = {value}");
        Pool::new(mode, 1, "www-data").line(&line("degraded", mode)).line(&line("key", "header:Name"))
    };
    let pools = modes.map(pool);
    let with = |plan: &Plan| limited(plan, 2, &[]).pools(pools.clone()).set("timeout_ms", "100");
    let plans: Vec<Plan> = plans(2).iter().map(with).collect();
    let hosts = start_all(&plans);
    let owner = hosts[0].client(0).info();
    let keys = hosts[1].client(0).keys_owned_by(&owner.node_id, "request:2/3600", modes.len());
    // Without the lowest node id, the second host never takes over.
    let paused = Paused::new(owner.node_pid);
    for ((mode, key), pool) in modes.iter().zip(&keys).zip(0..) {
        let name = key.rsplit(':').next().expect("a name");
        let client = hosts[1].client(pool);
        let said: Vec<u16> = (0..6).map(|_| status(&client, from("192.0.2.1").param("HTTP_NAME", name))).collect();
        let allowed = said.iter().filter(|status| **status == 200).count();
        match *mode {
            // Hits that the owner may have counted do not also count locally. At most three calls go unanswered.
            "local" => assert!((2..=5).contains(&allowed) && said[5] == 429, "{said:?}"),
            "open" => assert_eq!(allowed, 6),
            _ => assert_eq!(allowed, 0),
        }
    }
    drop(paused);
}

/// A paused process. Dropping the value resumes it.
struct Paused(u32);

impl Paused {
    fn new(pid: u32) -> Self {
        proc::signal(pid, libc::SIGSTOP);
        Self(pid)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        proc::signal(self.0, libc::SIGCONT);
    }
}
