//! Limits that an operator edits, changes at run time, and checks.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::scope;
use std::time::Duration;

use support::fpm::client::{Client, Request};
use support::fpm::master::{Fpm, Plan, Pool};
use support::fpm::{becomes, ready, standalone};
use support::host::{LAST_RELEASE, module, released_module};
use support::size;

use crate::operator::kv;
use crate::whole_request::{ANNE, BOB, from, is_banned, patient, send, start, until};

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// The test's own questions have no limit.
const EXCLUDE: &str = "ephpm_ratelimit.exclude=127.0.0.1";

const QUOTA_WITH_BANS: [&str; 4] =
    [EXCLUDE, "ephpm_ratelimit.rules=10/month", "ephpm_ratelimit.ban=3600", "ephpm_ratelimit.ban_after=30/3600"];

/// Each entry with its first value and its edit. The entries of one row are edited in one rolling reload.
const EDITS: [&[(&str, &str, &str)]; 6] = [
    &[("limit", "900000", "800000"), ("ban", "1h", "2h 1d"), ("status", "429", "503"), ("concurrency", "9", "8")],
    &[
        ("window", "1h", "2h"),
        ("ban_after", "2/1h", "3/2h"),
        ("headers", "1", "0"),
        ("worker_time", "1d/month", "2d/month"),
    ],
    &[("rules", "900000/month", "950000/month"), ("concurrency_ttl", "5m", "1m"), ("degraded", "local", "open")],
    &[("policy", "fixed", "sliding"), ("timezone", "UTC", "Atlantic/Reykjavik"), ("count_preflights", "0", "1")],
    &[("count_status", "", "200-299"), ("trusted_proxies", "", "10.0.0.1"), ("address_header", "A", "B")],
    &[
        ("mode", "enforce", "observe"),
        ("key", "ip", "header:C"),
        ("ipv6_prefix", "64", "56"),
        ("exclude", "127.0.0.1", "127.0.0.0/8"),
    ],
];

/// Sends requests to the hosts in turn. Returns how many have run.
fn passed(clients: &[Client], request: &Request, count: usize) -> usize {
    clients.iter().cycle().take(count).filter(|client| send(client, request).status == 200).count()
}

fn used(client: &Client, address: &str, rule: &str) -> f64 {
    let used = client.eval(&format!("array_column(ephpm_ratelimit_usage('{address}'), 'used', 'rule')['{rule}']"));
    used.parse().expect(&used)
}

fn reload_with(host: &mut Fpm, entries: impl IntoIterator<Item = (&'static str, &'static str)>) {
    host.plan.php.extend(entries.into_iter().map(|(name, value)| format!("ephpm_ratelimit.{name}=\"{value}\"")));
    host.reload();
}

/// Ends the traffic, also after a failure.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn no_edit_of_a_setting_forgets_a_count_or_a_ban() {
    let first: Vec<String> =
        EDITS.concat().iter().map(|(name, value, _)| format!("ephpm_ratelimit.{name}=\"{value}\"")).collect();
    for setting in kv_request_limits::settings::all() {
        assert!(
            first.iter().any(|line| line.starts_with(&format!("{}=", setting.name))),
            "{} has no row",
            setting.name
        );
    }
    let (mut hosts, clients) = start(&patient(3, &[&first.join("\n")]));
    let [busy, capped] = ["203.0.113.1", "203.0.113.2"];
    until("the ban", || send(&clients[0], &from(BOB).param("EPHPM_RATELIMIT", "1/h")).body.contains("blocked"));
    assert_eq!(passed(&clients, &from(ANNE), 5) + passed(&clients, &from(capped), 5), 10);
    clients[0].eval(&format!("ephpm_ratelimit_change('pool.www/month', '5 enforce', '{capped}')"));
    let worker_time = used(&clients[0], ANNE, "pool.www/worker_time");
    assert!(worker_time > 0.0);
    let (served, cut, stops) = (&AtomicUsize::new(0), &AtomicUsize::new(0), &AtomicBool::new(false));
    scope(|scope| {
        let _stop = Stop(stops);
        scope.spawn(|| {
            for client in clients.iter().cycle().take_while(|_| !stops.load(Relaxed)) {
                let reply = client.send(from(busy)).inspect(|reply| assert_eq!(reply.status, 200));
                (if reply.is_ok() { served } else { cut }).fetch_add(1, Relaxed);
                std::thread::sleep(Duration::from_millis(size(20, 5)));
            }
        });
        for edits in EDITS.into_iter().chain([&[("mode", "observe", "enforce")][..]]) {
            for host in &mut hosts {
                reload_with(host, edits.iter().map(|(name, _, value)| (*name, *value)));
                let before = served.load(Relaxed);
                until("each host serves", || served.load(Relaxed) >= before + 6);
                for client in &clients {
                    let rules = "array_filter(ephpm_ratelimit_usage('192.0.2.1'), fn($it) => $it['limit'] >= 800000)";
                    assert_eq!(client.eval(&format!("array_column({rules}, 'used')")), "[5,5]", "{edits:?}");
                    assert_eq!(used(client, ANNE, "pool.www/worker_time"), worker_time, "{edits:?}");
                    let without_ban = from(capped).param("EPHPM_RATELIMIT", "ban=off");
                    let body = send(client, &without_ban).body;
                    assert!(body.starts_with("Too many requests."), "{edits:?}: {body}");
                    let is_enforced = client.eval("ini_get('ephpm_ratelimit.mode')") == "\"enforce\"";
                    assert_eq!(is_banned(client, BOB), is_enforced, "{edits:?}");
                }
            }
        }
    });
    let [served, cut] = [served, cut].map(|count| count.load(Relaxed) as f64);
    for rule in ["pool.www/2h", "pool.www/month"] {
        let used = used(&clients[1], busy, rule);
        println!("{rule}: {used} counted, {served} served, {cut} cut off");
        assert!((served..=served + cut).contains(&used));
    }
}

#[test]
fn the_counts_and_bans_of_the_released_module_0_3_carry_over() {
    let mut host = Fpm::start(&Plan { module: released_module("0.3.0"), ..standalone().php(&QUOTA_WITH_BANS) });
    let clients = [host.client(0)];
    until("the ban", || is_banned(&clients[0], BOB));
    assert_eq!(passed(&clients, &from(ANNE), 4), 4);
    host.plan.module = module();
    host.reload();
    assert_eq!(passed(&clients, &from(ANNE), 9), 6);
    assert!(is_banned(&clients[0], BOB));
}

#[test]
fn counts_and_bans_carry_over_beside_the_released_module() {
    let mut plans = patient(3, &QUOTA_WITH_BANS);
    plans.iter_mut().for_each(|plan| plan.module = released_module(LAST_RELEASE));
    let (mut hosts, clients) = start(&plans);
    until("the ban", || is_banned(&clients[0], BOB));
    assert_eq!(passed(&clients, &from(ANNE), 4), 4);
    hosts[0].plan.module = module();
    hosts[0].reload();
    ready(&clients, 3);
    assert_eq!(passed(&clients, &from(ANNE), 9), 6);
    for (at, expected) in [(0, 2), (1, 0)] {
        hosts[at].plan.module = module();
        reload_with(&mut hosts[at], [("rules", "12/month"), ("ban", "1m")]);
        ready(&clients, 3);
        assert_eq!(passed(&clients, &from(ANNE), 9), expected);
        assert!(clients.iter().all(|client| is_banned(client, BOB)));
    }
    kv(&hosts[0], &format!("limit pool.www 13 --client {ANNE}"));
    until("the change", || send(&clients[1], &from(ANNE)).status == 200);
    assert_eq!(passed(&clients, &from(ANNE), 3), 0);
    clients[2].eval(&format!("ephpm_ratelimit_unblock('{ANNE}')"));
    assert_eq!(clients[0].eval("count(ephpm_ratelimit_changes())"), "1");
}

#[test]
fn pools_with_different_rules_count_apart() {
    let pool =
        |name, rule| Pool::new(name, 1, "www-data").line(&format!("php_admin_value[ephpm_ratelimit.rules] = {rule}"));
    let host = Fpm::start(&standalone().pools([pool("api", "5/h"), pool("www", "3/h"), pool("blog", "3/h")]));
    assert_eq!([0, 1, 2].map(|pool| passed(&[host.client(pool)], &from(ANNE), 9)), [5, 3, 0]);
}

#[test]
fn pools_of_one_name_on_two_hosts_count_apart_and_each_keeps_its_counts() {
    let mut plans = patient(2, &[EXCLUDE, "ephpm_ratelimit.rules=9/h"]);
    plans[1].php.push("ephpm_ratelimit.rules=3/h".into());
    let (mut hosts, clients) = start(&plans);
    let at = |host: usize, count| passed(&clients[host..=host], &from(ANNE), count);
    assert_eq!([at(0, 5), at(1, 9)], [5, 3]);
    reload_with(&mut hosts[1], [("rules", "5/h")]);
    assert_eq!([at(1, 9), at(0, 9)], [2, 4]);
}

#[test]
fn pools_of_one_name_under_two_masters_of_one_host_count_apart() {
    let plan = &patient(1, &[EXCLUDE, "ephpm_ratelimit.rules=9/h"])[0];
    let shop = Fpm::start(plan);
    ready(&[shop.client(0)], 1);
    assert_eq!(passed(&[shop.client(0)], &from(ANNE), 5), 5);
    let mut office = Fpm::start(&plan.clone().php(&["ephpm_ratelimit.rules=3/h"]));
    assert_eq!(used(&office.client(0), ANNE, "pool.www"), 0.0);
    assert_eq!(
        office.client(0).eval(&format!("ephpm_ratelimit_peek('request:9/3600:{ANNE}', 9, 3600)['remaining']")),
        "4"
    );
    assert_eq!(passed(&[office.client(0)], &from(ANNE), 9), 3);
    reload_with(&mut office, [("rules", "5/h")]);
    assert_eq!([&office, &shop].map(|it| passed(&[it.client(0)], &from(ANNE), 9)), [2, 4]);
}

#[test]
fn a_change_reaches_every_host_and_costs_those_with_copies_no_call() {
    for copy_all_max in ["auto", "1"] {
        let plans = patient(3, &[EXCLUDE, "ephpm_ratelimit.rules=1/h"]).into_iter();
        let plans: Vec<Plan> = plans.map(|it| it.set("copy_all_max", copy_all_max).set("replicas", "1")).collect();
        let (_hosts, clients) = start(&plans);
        assert_eq!(passed(&clients, &from(ANNE), 36), 1);
        clients[0].eval("ephpm_ratelimit_change('pool.www', 'off', '192.0.2.0/24')");
        support::fpm::await_changed_limit(&clients);
        let calls = || support::fpm::metric_sum(&clients, "ephpm_kv_ops_total");
        let before = calls();
        assert_eq!(passed(&clients, &from(ANNE), 36), 36);
        assert_eq!(calls() == before, copy_all_max == "auto");
        clients[0].eval("[ephpm_ratelimit_change('all', 'off'), ephpm_ratelimit_clear_changes(null, '192.0.2.0/24')]");
        let round = AtomicUsize::new(0);
        until("a new client costs no call", || {
            let (round, before) = (round.fetch_add(1, Relaxed) % 256, calls());
            let ran: usize = (0..60).map(|n| passed(&clients[..1], &from(&format!("10.{round}.{n}.1")), 2)).sum();
            ran == 120 && calls() - before < 60.0
        });
    }
}

#[test]
fn the_command_says_what_holds_for_a_client() {
    let host = Fpm::start(&standalone().php(&["ephpm_ratelimit.rules=3/h", "ephpm_ratelimit.ban=1h"]));
    let passes = |address, count| passed(&[host.client(0)], &from(address), count);
    let says = |words: &str, expected: &str| {
        let said = kv(&host, words).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(said.contains(expected), "{words}: {said}");
    };
    assert_eq!(passes(BOB, 13), 3);
    says("bans", "pool.www/ban");
    says(&format!("reset pool.www {BOB}"), "to lift that, reset pool.www/ban");
    says("limit pool.www 1 observe --for 2h", "for 2h RULE");
    assert_eq!(passes(ANNE, 2), 2);
    says("limits", "observed pool.www request:3/3600:");
    says("block 192.0.2.0/24 5m", "blocked");
    assert_eq!(passes(ANNE, 1), 0);
    says(&format!("usage {ANNE}"), "blocked by hand");
    says(&format!("unblock {ANNE}"), "limits reset");
    says("limits", "- request:banned:192.0.2.0/24");
    says("set a 1 -n api", "OK");
    says("limit pool.api 5", "-n api");
}

#[test]
fn changes_and_former_counts_survive_a_restart() {
    let host = Fpm::start(&standalone().set("snapshot", "auto").php(&[EXCLUDE, "ephpm_ratelimit.rules=3/h"]));
    assert_eq!(passed(&[host.client(0)], &from(ANNE), 9), 3);
    host.client(0).eval(&format!("ephpm_ratelimit_change('pool.www', '7', '{BOB}')"));
    let mut stopped = host.terminate();
    stopped.plan.php.push("ephpm_ratelimit.rules=4/h 99/day".into());
    let host = stopped.start();
    assert_eq!([ANNE, BOB].map(|it| passed(&[host.client(0)], &from(it), 9)), [1, 7]);
}

#[test]
fn days_and_months_end_in_their_zone_on_a_moved_clock() {
    let clock = tempfile::NamedTempFile::new().unwrap();
    std::fs::set_permissions(&clock, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    // The text keeps its length, so libfaketime never reads an empty file.
    let set_utc = |time: &str| std::os::unix::fs::FileExt::write_all_at(clock.as_file(), time.as_bytes(), 0).unwrap();
    set_utc("2037-03-28 12:00:00");
    let mut plan =
        standalone().php(&[EXCLUDE, "ephpm_ratelimit.rules=2/day 7/month", "ephpm_ratelimit.timezone=Europe/Berlin"]);
    plan.pools = vec![Pool::new("www", 2, "www-data").line("clear_env = no")];
    plan.env = vec![
        ("LD_PRELOAD", FAKETIME.into()),
        ("FAKETIME_TIMESTAMP_FILE", clock.path().display().to_string()),
        ("FAKETIME_NO_CACHE", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ("TZ", "UTC".into()),
    ];
    let host = Fpm::start(&plan);
    let clients = [host.client(0)];
    // Summer time begins on 29 March.
    for (utc, passes, policy, hours, wait) in [
        ("2037-03-28 22:59:58", 2, "\"2/day\";q=2", 24, 2),
        ("2037-03-28 23:00:00", 2, "\"2/day\";q=2", 23, 23 * 3_600),
        ("2037-03-29 21:59:59", 0, "\"2/day\";q=2", 23, 1),
        ("2037-03-29 22:00:00", 2, "\"2/day\";q=2", 24, 24 * 3_600),
        ("2037-03-31 21:59:57", 1, "\"7/month\";q=7", 31 * 24 - 1, 3),
        ("2037-03-31 22:00:00", 2, "\"2/day\";q=2", 24, 24 * 3_600),
    ] {
        set_utc(utc);
        becomes(&clients[0], "gmdate('Y-m-d H:i:s')", &format!("\"{utc}\""));
        assert_eq!(passed(&clients, &from(ANNE), 4), passes, "{utc}");
        let refusal = send(&clients[0], &from(ANNE));
        let headers = ["RateLimit-Policy", "Retry-After"].map(|name| refusal.header(name).expect(name));
        assert_eq!(headers, [format!("{policy};w={}", hours * 3_600), wait.to_string()], "{utc}");
    }
    assert_eq!(used(&clients[0], ANNE, "pool.www/month"), 2.0);
    for name in ["faketime_shm", "sem.faketime_sem"] {
        _ = std::fs::remove_file(format!("/dev/shm/{name}_{}", host.master()));
    }
}

#[test]
fn check_reads_the_files_as_php_fpm_does_and_names_each_fault_before_a_reload() {
    let lines = [
        "_value[rl.limit] = 1",
        "_admin_value[rl.limit] = 20",
        "_admin_value[rl.limit] = 30",
        "_value[rl.count_status] = 401|403",
    ];
    let full = |text: &str| text.replace("rl.", "ephpm_ratelimit.");
    let pool =
        lines.iter().fold(Pool::new("www", 1, "www-data"), |pool, line| pool.line(&format!("php{}", full(line))));
    let plan = standalone().set("secret", "hush").php(&["ephpm_ratelimit.window=5m"]).pools([pool]);
    let host = Fpm::start(&plan);
    let in_force = host.client(0).eval("ephpm_kv_check()['rules'][0]['setting']");
    assert_eq!(in_force, "\"20 answers with status 401,403 in 5m\"");
    let check = |ini: &str, of_pool: &str| {
        plan.clone().php(&[&full(ini)]).write_settings(host.path());
        let conf = format!("include={}/fpm.c*\n[api]\n{}\n", host.path().display(), full(of_pool));
        std::fs::write(host.path().join("php-fpm.conf"), conf).unwrap();
        kv(&host, "check -c php.ini")
    };
    let said = check("rl.limit=off\nrl.exclude=off", "php_value[rl.mode] = off");
    assert!(
        said.contains(in_force.trim_matches('"')) && said.ends_with("no fault found") && !said.contains("hush"),
        "{said}"
    );
    assert_eq!(check("rl.rule=5/m", "").matches("WRONG").count(), 1);
    assert!(check("rl.rules=20/5m;100/hour", "").contains("100 requests in 1h"));
    assert!(check("rl.ban=1h", "").contains("without a rule, these do nothing"));
    for (ini, of_pool, fault) in [
        ("ephpm_kv.replicas=many", "", "ephpm_kv.replicas: \"many\" is not allowed"),
        ("rl.ban=On", "", "rl.ban: \"On\" is not allowed (it does not say how long"),
        ("ephpm_kv.snapshot=/usr/snapshot", "", "ephpm_kv.snapshot: the user www-data cannot write to /usr"),
        ("rl.enabled=1", "", "rl.enabled is not a setting"),
        ("rl.rules=5/m name=a", "", "syntax error"),
        ("[PATH=/srv/shop]\nrl.rules=5/m", "", "rl.rules is in the section of \"/srv/shop\""),
        ("", "php_admin_value[rl.ban] = On", "pool api: rl.ban: \"On\""),
        ("", "php_admin_value[rl.rule] = 5/m", "pool api: \"rl.rule\" is not a setting"),
        ("", "php_admin_value[ephpm_kv.memory] = 1G", "pool api: ephpm_kv.memory: a pool cannot set it"),
    ] {
        let said = check(ini, of_pool);
        assert!(said.contains(&format!("WRONG: {}", full(fault))) && said.ends_with("[1]"), "{said}");
    }
}
