//! A site's busy day on three hosts whose memory is full: the cache shifts, a crawler and a flood come, a host restarts.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use support::fpm::client::{Client, Request};
use support::fpm::master::{Plan, Pool};
use support::fpm::{metric_sum, plans, ready, settled, start_all};
use support::{PATIENCE, number, poll, size};

const VISITORS: usize = 30;
const LOCKS: usize = 20;
/// The window of the flood's clients and the life of the crawler's sessions, in seconds.
const FLOOD_WINDOW_S: u64 = 25;
/// The bytes of a limit's entry in a cluster, with a short key.
const LIMIT_BYTES: u64 = 112;

/// The hosts, and what their users must find.
struct Site {
    clients: Vec<Client>,
    /// `memory_total` of each host.
    memory: u64,
    visits: u64,
}

fn run(client: &Client, code: &str) -> String {
    let reply = client.send(Request::new("busy_day.php").arg("code", code)).expect("a reply");
    assert!(reply.status == 200 && reply.errors.is_empty(), "{code}: {reply:?}");
    reply.body
}

impl Site {
    /// Runs the code that `code` gives for each host's number, on all hosts at once.
    fn on_all(&self, code: impl Fn(usize) -> String + Sync) -> Vec<String> {
        std::thread::scope(|scope| {
            let code = &code;
            let hosts = self.clients.iter().enumerate();
            let running: Vec<_> = hosts.map(|(host, client)| scope.spawn(move || run(client, &code(host)))).collect();
            running.into_iter().map(|host| host.join().expect("a request")).collect()
        })
    }

    /// Writes pages of `length` bytes on all hosts at once, more than the memory holds.
    fn cache(&self, prefix: &str, length: u64) {
        let count = self.memory / (length + 100) / size(2, 1);
        assert_eq!(self.on_all(|host| format!("cache('{prefix}:{host}', {count}, {length})")), ["0"; 3], "refused");
    }

    /// Asserts that new pages come to take 82% of the memory. In an empty one they take 91%.
    ///
    /// While a node lags, its host and the others each evict for the same writes. So a burst can end with free memory,
    /// and only the next writes show how much the cache can hold.
    fn assert_cache_fills(&self, prefix: &str) {
        const MORE: u64 = 30;
        self.cache(prefix, 3_000);
        let held_after_more = |round| {
            assert_eq!(run(&self.clients[0], &format!("cache('{prefix}:more{round}', {MORE}, 3000)")), "0", "refused");
            settled(&self.clients, &[]);
            let held = run(&self.clients[0], &format!("ephpm_kv_count_prefix('{prefix}:')"));
            println!("{prefix}: {held} pages");
            held.parse::<u64>().expect("a count")
        };
        let fills =
            (0..self.memory / 3_000 / MORE).map(held_after_more).any(|held| held * 3_000 > self.memory * 82 / 100);
        assert!(fills, "{prefix}: {}", run(&self.clients[0], "ephpm_kv_info()['memory']"));
    }

    /// Every visitor makes a request, on another host than before.
    fn visit(&mut self, stage: &str) {
        self.visits += 1;
        for visitor in 0..VISITORS {
            let client = &self.clients[(visitor + self.visits as usize) % 3];
            assert_eq!(run(client, &format!("visit('visitor{visitor}')")), self.visits.to_string(), "{stage}");
        }
    }

    fn assert_promises_hold(&mut self, stage: &str) {
        self.visit(stage);
        for client in &self.clients {
            assert_eq!(run(client, &format!("lock('job', {LOCKS})")), "0", "{stage}: locks were granted twice");
            assert_eq!(run(client, "hit('heavy', 2)"), "[0,0,0]", "{stage}: the heavy client passed");
        }
        let (client, new) = (&self.clients[self.visits as usize % 3], self.visits);
        assert_eq!(run(client, &format!("hit('new{new}', 8)")), "[5,5,5]", "{stage}: a new client");
        assert_eq!(run(client, &format!("lock('job{new}', 2)")), "2", "{stage}: a new lock");
    }

    fn by_kind(&self, metric: &str, kind: &str) -> f64 {
        self.clients.iter().map(|client| client.metric(&format!("ephpm_kv_kind_{metric}{{kind=\"{kind}\"}}"))).sum()
    }
}

#[test]
fn no_visitor_lock_or_limit_is_lost_and_the_cache_recovers() {
    let memory = format!("{}M", number("EPHPM_KV_DAY_MEGABYTES", 4));
    // The flood takes both cores of a small machine, and a call that is late would count as degraded.
    let plan = |plan: Plan| plan.set("memory", &memory).set("timeout_ms", "2000").set("sweep_interval", "1");
    let log = tempfile::NamedTempFile::new().unwrap();
    log.as_file().set_permissions(PermissionsExt::from_mode(0o666)).unwrap();
    let plan = |it: Plan| plan(it).php(&[&format!("error_log={}", log.path().display())]);
    // The day is short, and so is the life of its tombstones.
    let pools = || [Pool::new("www", 4, "www-data").line("clear_env = no")];
    let env = || ["EPHPM_KV_TEST_GRACE_MS", "EPHPM_KV_TEST_REMEMBER_MS"].map(|name| (name, "15000".into())).into();
    let plan = |it: Plan| Plan { env: env(), ..plan(it).set("snapshot_interval", "5").pools(pools()) };
    let mut hosts = start_all(&plans(3).into_iter().map(plan).collect::<Vec<_>>());
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0).within(4 * PATIENCE)).collect();
    let memory = run(&clients[0], "ephpm_kv_info()['memory_total']").parse().expect("bytes");
    let mut site = Site { clients, memory, visits: 0 };

    (0..2).for_each(|_| site.visit("logins"));
    assert_eq!(run(&site.clients[0], &format!("lock('job', {LOCKS})")), LOCKS.to_string());
    assert_eq!(run(&site.clients[1], "hit('heavy', 6)"), "[5,5,5]");
    site.assert_cache_fills("morning");
    for length in [size(500, 200), 40_000] {
        site.cache(&format!("size{length}"), length);
        site.assert_promises_hold(&format!("pages of {length} bytes"));
    }

    site.on_all(|host| format!("crawl('bot{host}', {}, {FLOOD_WINDOW_S})", memory / size(9_000, 3_000)));
    site.assert_promises_hold("a crawler");
    // Each round fills the memory once. Long addresses do that with few calls.
    let (rounds, digits, mut flagged) = (size(2, 10), size(900, 0), 0);
    for round in 0..rounds {
        let clients = memory / (LIMIT_BYTES + digits) / 3 + 1;
        for answer in site.on_all(|host| format!("flood('{round}.{host}', {clients}, {digits}, {FLOOD_WINDOW_S})")) {
            let more = answer.strip_prefix("[0,").and_then(|rest| rest.strip_suffix(']')?.parse::<u64>().ok());
            flagged += more.unwrap_or_else(|| panic!("one-time clients were refused: {answer}"));
        }
        site.assert_promises_hold(&format!("round {round} of the flood"));
    }
    assert!(flagged > 0 && site.by_kind("evictions_total", "limits") > 0.0, "the flood is flagged and counted");

    let restarted = hosts.remove(1).terminate().start();
    hosts.insert(1, restarted);
    ready(&site.clients, 3);
    site.assert_promises_hold("a restart");

    poll("what the flood and the crawler have left expires", Duration::from_secs(FLOOD_WINDOW_S) + PATIENCE, || {
        std::thread::sleep(Duration::from_millis(500));
        let bytes =
            ["limits", "new_sessions", "tombstones"].map(|kind| site.by_kind("bytes", kind)).iter().sum::<f64>();
        if bytes < memory as f64 / 20.0 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    site.assert_cache_fills("evening");
    site.assert_promises_hold("the evening");
    assert_eq!(site.by_kind("evictions_total", "sessions"), 0.0);
    assert_eq!(metric_sum(&site.clients, "ephpm_kv_kind_refusals_total"), 0.0);
    let log = std::fs::read_to_string(log.path()).unwrap();
    let names_flood = |line: &str| line.contains("the kind limits takes") && line.ends_with(r#"the keys "ip:*""#);
    let is_expected = |line: &str| line.contains("] ephpm_kv: memory is full: evicted ") || names_flood(line);
    assert!(!log.is_empty() && log.lines().all(is_expected), "{log}");
    hosts.into_iter().for_each(|host| host.stop(libc::SIGQUIT));
}
