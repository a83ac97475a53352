//! Each kind floods the memory in turn, on one host and on three, while a few keys of every other kind live.

use std::os::unix::fs::PermissionsExt;

use kv_store::kind::Kind;
use support::fpm::client::{Client, Request};
use support::fpm::master::{Fpm, Plan};
use support::fpm::{plans, standalone, start_all};
use support::{PATIENCE, poll, size};
use tempfile::NamedTempFile;

struct Site {
    hosts: Vec<Fpm>,
    clients: Vec<Client>,
    log: NamedTempFile,
}

impl Site {
    fn of(count: usize) -> Self {
        let log = NamedTempFile::new().unwrap();
        log.as_file().set_permissions(PermissionsExt::from_mode(0o666)).unwrap();
        let error_log = format!("error_log={}", log.path().display());
        // A flood takes both cores of a small machine, and a call that is late would count as degraded.
        let plan =
            |it: Plan| it.set("memory", "4M").set("timeout_ms", "2000").set("snapshot", "off").php(&[&error_log]);
        let hosts = match count {
            1 => vec![Fpm::start(&plan(standalone()))],
            _ => start_all(&plans(count).into_iter().map(plan).collect::<Vec<_>>()),
        };
        let clients = hosts.iter().map(|host| host.client(0).within(4 * PATIENCE)).collect();
        Self { hosts, clients, log }
    }

    fn run(&self, host: usize, code: &str) -> String {
        run(&self.clients[host % self.clients.len()], code)
    }

    /// Floods from all hosts at once, and returns how many writes were refused.
    fn flood(&self, label: &str) -> u64 {
        // Entries have 3 MB of the memory.
        let bytes = size(4 << 20, 8 << 20) / self.clients.len();
        std::thread::scope(|scope| {
            let flood =
                |(host, client)| scope.spawn(move || run(client, &format!("$flood('{label}', {host}, {bytes})")));
            let running: Vec<_> = self.clients.iter().enumerate().map(flood).collect();
            running.into_iter().map(|host| host.join().unwrap().parse::<u64>().unwrap()).sum()
        })
    }

    fn await_log(&self, text: &str) {
        poll(text, PATIENCE, || {
            let nodes: String = self.hosts.iter().map(Fpm::log).collect();
            let log = nodes + &std::fs::read_to_string(self.log.path()).unwrap();
            if log.contains(text) { Ok(()) } else { Err(log) }
        });
    }
}

fn run(client: &Client, code: &str) -> String {
    let reply = client.send(Request::new("floods.php").arg("code", code)).expect("a reply");
    assert!(reply.status == 200 && reply.errors.is_empty(), "{code}: {reply:?}");
    reply.body
}

#[test]
fn a_few_keys_of_every_kind_outlive_a_flood_of_each_and_new_ones_can_be_made() {
    // A flood of a cluster costs several times as much. `busy_day` floods one with the cache and with limits.
    let in_cluster: &[Kind] = size(&[Kind::Counter][..], Kind::SHOWN);
    for (hosts, &kind) in Kind::SHOWN.iter().map(|kind| (1, kind)).chain(in_cluster.iter().map(|kind| (3, kind))) {
        let site = Site::of(hosts);
        let label = kind.label();
        let stage = format!("{label} on {hosts} hosts");
        // Markers and integers of another prefix outlive a flood of their own kind too.
        let except = if matches!(kind, Kind::Marker | Kind::Integer) { "" } else { label };
        assert_eq!(site.run(0, &format!("$refused('before', '{except}')")), "[]", "{stage}");

        let refused = site.flood(label);
        assert_eq!(refused != 0, matches!(kind, Kind::Counter | Kind::Lock | Kind::Keep), "{stage}: {refused} refused");
        let bytes = site.clients[0].metric(&format!("ephpm_kv_kind_bytes{{kind=\"{label}\"}}"));
        assert!(bytes > 2e6 || kind == Kind::Tombstone && hosts == 1, "{stage}: {bytes} bytes");

        assert_eq!(site.run(1, &format!("$refused('after', '{except}')")), "[]", "{stage}");
        for round in ["before", "after"] {
            assert_eq!(site.run(2, &format!("$missing('{round}', '{except}')")), "[]", "{stage}");
        }
        if !kind.is_evictable() {
            site.await_log(&format!("the kind {label} takes"));
            site.await_log(r#"grows by the keys "flood:*""#);
        }
    }
}

#[test]
fn incr_ttl_limits_new_clients_when_counters_are_full_and_flags_its_answers() {
    for site in [1, 3].into_iter().map(Site::of) {
        assert_eq!(site.run(0, "$limited('early')"), "[5,0]");
        site.flood("counters");
        assert_eq!(site.run(1, "$limited('early')"), "[0,0]");
        let late = site.run(2, "array_map($limited, $names(9, 20, 1000))");
        assert_eq!(late, format!("[{}]", ["[5,20]"; 20].join(",")));
    }
}

#[test]
fn limits_of_requests_and_of_scripts_count_while_another_rule_fills_the_memory() {
    for site in [1, 3].into_iter().take(size(1, 2)).map(Site::of) {
        let passes = |host: usize, client: usize| {
            let request = Request::new("floods.php").arg("code", "1").param("EPHPM_RATELIMIT", "3/2592000");
            let request = request.param("REMOTE_ADDR", format!("192.0.2.{client}"));
            let status = site.clients[host % site.clients.len()].send(request).expect("a reply").status;
            let login = site.run(host, &format!("ephpm_ratelimit('login:{client}', 3, 3600)['allowed']"));
            usize::from(status == 200) + usize::from(login == "true")
        };
        site.run(0, "$usedUp($names(9, 3500))");
        let passed = [0, 1, 2, 3].map(|round| {
            site.run(round, &format!("$usedUp($names({round}, 200))"));
            (1..=20).map(|client| passes(round + 1, client)).sum::<usize>()
        });
        assert_eq!(passed, [40, 40, 40, 0]);
        assert!(site.clients[0].metric("ephpm_kv_kind_evictions_total{kind=\"limits\"}") > 0.0);
    }
}
