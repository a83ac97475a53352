//! Changes every `ephpm_kv.` setting on three hosts under load: one host at a time, there and back, as the manual says.
//!
//! Each change works, or the host names the setting. Either way no key and no increment is missing in the end.
//! The test prints a table of its results. `EPHPM_KV_TEST_SETTINGS=zone,role` picks rows.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::Mutex;

use kv_store::config::settings;
use support::fpm::client::Client;
use support::fpm::load::{Load, Work};
use support::fpm::master::{Fpm, Plan, Pool};
use support::fpm::{becomes, need_own_namespaces, plans, ready, settled, start_all};
use support::{PATIENCE, poll, seed, size};
use tempfile::TempDir;

use self::Effect::{Differs, Refused, Works, WorksOnOne};

/// What hosts do with a new value.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Effect {
    /// The cluster is whole after each host.
    Works,
    /// The same, but only the first host gets the value: a cluster needs members.
    WorksOnOne,
    /// The host names the setting. The cluster is whole again when all hosts have the value.
    Differs,
    /// The host names the setting, and takes no part while it has the value.
    Refused,
}

/// In a value, `{port}` is the host's port, `{name}` its first node id, `{seeds}` all hosts, and `{dir}` a directory.
struct Row {
    name: &'static str,
    /// Settings of all hosts at their start.
    start: &'static [(&'static str, &'static str)],
    steps: &'static [(&'static str, Effect)],
}

const fn row(name: &'static str, steps: &'static [(&'static str, Effect)]) -> Row {
    Row { name, start: &[], steps }
}

const OLD: &str = "7c1f0e9a4b6d2358a1e7c94f0b3d6825";
const BOTH: [&str; 2] = [
    "7c1f0e9a4b6d2358a1e7c94f0b3d6825,d40b8e2796a3f15c0e6b4d89273fa5c1",
    "d40b8e2796a3f15c0e6b4d89273fa5c1,7c1f0e9a4b6d2358a1e7c94f0b3d6825",
];
const NEW: &str = "d40b8e2796a3f15c0e6b4d89273fa5c1";
const OPEN: &[(&str, &str)] = &[("bind", "0.0.0.0:{port}"), ("advertise", "127.0.0.1:{port}"), ("insecure", "1")];

/// The rows of `make test`.
const QUICK: &str = "value_max,replicas";
const ROWS: &[Row] = &[
    row("enabled", &[("0", Refused), ("1", Works)]),
    row("memory", &[("32M", Works), ("8M", Works)]),
    Row {
        start: &[("join", "{seeds},{moved seeds}")],
        ..row("bind", &[("127.0.0.2:{port}", Works), ("127.0.0.1:{port}", Works)])
    },
    Row { start: OPEN, ..row("advertise", &[("127.0.0.2:{port}", Works), ("127.0.0.1:{port}", Works)]) },
    row("join", &[("{seeds},{moved seeds}", Works), ("{seeds}", Works)]),
    row("join_wait_ms", &[("10000", Works), ("0", Works)]),
    row("two_host_failover", &[("1", Works), ("0", Works)]),
    row("failover_after", &[("60", Works), ("0", Works)]),
    row("node_id", &[("new-{name}", Works), ("{name}", Works)]),
    row("zone", &[("of-{name}", Works), ("", Works)]),
    row("cluster_id", &[("shop", Differs), ("ephpm", Differs)]),
    Row { start: OPEN, ..row("insecure", &[("0", Refused), ("1", Works)]) },
    row("role", &[("member", Works), ("client", WorksOnOne), ("auto", Works)]),
    row("runtime", &[("thread", Works), ("process", Works)]),
    row("timeout_ms", &[("10000", Works), ("50", Works)]),
    row("conditional_timeout_ms", &[("10000", Works), ("100", Works)]),
    row("gossip_interval_ms", &[("1000", Works), ("20", Works)]),
    row("replicate_ms", &[("1000", Works), ("1", Works)]),
    row("replicas", &[("3", Differs), ("1", Differs)]),
    row("copy_all_max", &[("2", Differs), ("auto", Differs)]),
    row("small_value_max", &[("64K", Works), ("32", Works)]),
    Row { start: &[("memory", "64M")], ..row("value_max", &[("8M", Works), ("64K", Works)]) },
    row("sweep_interval", &[("3600", Works), ("1", Works)]),
    row("socket", &[("{dir}/{name}.sock", Works), ("off", Works), ("auto", Works)]),
    row("snapshot", &[("{dir}/{name}.snapshot", Works), ("off", Works), ("auto", Works)]),
    row("snapshot_interval", &[("1", Works), ("0", Works)]),
    row("leave_timeout_ms", &[("10000", Works), ("0", Works)]),
    row("namespace", &[("shop", Works), ("", Works)]),
    row("session_lock_ttl", &[("300", Works), ("0", Works)]),
    row("session_lock_wait", &[("60", Works), ("0", Works)]),
    row("session_read_renews", &[("0", Works), ("1", Works)]),
    row("log", &[("{dir}/{name}.log", Works), ("stderr", Works)]),
    row("log_level", &[("debug", Works), ("error", Works)]),
    Row { start: &[("secret", OLD)], ..row("secret", &[(BOTH[0], Works), (BOTH[1], Works), (NEW, Works)]) },
    row("secret_file", &[("{dir}/secret", Differs), ("{dir}/same secret", Works), ("", Differs)]),
];

/// Three hosts, and what they must have.
struct Site {
    hosts: Vec<Fpm>,
    /// The hosts as they were planned at first.
    plans: Vec<Plan>,
    dir: TempDir,
    /// The rounds of [`Self::works`] so far. Each leaves values and sessions.
    rounds: usize,
    /// The keys with a value of 4 MB.
    huge: BTreeSet<String>,
}

impl Site {
    fn start(row: &Row) -> Self {
        // The load stays in its namespace. The second pool follows php.ini.
        let counting = Pool::new("www", 2, "www-data").line("php_admin_value[ephpm_kv.namespace] = load");
        let pools = [counting, Pool::new("other", 1, "www-data")];
        let plans: Vec<Plan> = plans(3).into_iter().map(|plan| plan.pools(pools.clone())).collect();
        let dir = TempDir::new().expect("a directory");
        fs::set_permissions(&dir, Permissions::from_mode(0o777)).expect("permissions");
        for path in ["secret", "same secret"].map(|name| dir.path().join(name)) {
            fs::write(&path, OLD)
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o600)))
                .expect("a file");
        }
        let mut site = Self { hosts: Vec::new(), plans, dir, rounds: 0, huge: BTreeSet::new() };
        let with_start = |plan: &Plan| {
            row.start.iter().fold(plan.clone(), |it, (name, value)| it.set(name, &site.fill(value, plan)))
        };
        site.hosts = start_all(&site.plans.iter().map(with_start).collect::<Vec<_>>());
        site
    }

    fn fill(&self, value: &str, plan: &Plan) -> String {
        value
            .replace("{port}", &plan.port.to_string())
            .replace("{name}", &plan.name)
            .replace("{seeds}", &plan.ini["join"])
            .replace("{moved seeds}", &plan.ini["join"].replace("127.0.0.1", "127.0.0.2"))
            .replace("{dir}", &self.dir.path().display().to_string())
    }

    fn clients(&self) -> Vec<Client> {
        self.hosts.iter().map(|host| host.client(0)).collect()
    }

    /// Edits and reloads. For an address it stops, edits and starts.
    fn change(&mut self, at: usize, name: &str, value: &str) {
        let (value, mut host) = (self.fill(value, &self.plans[at]), self.hosts.remove(at));
        let node = host.client(0).node_pid();
        host.plan.ini.insert(name.into(), value.clone());
        if ["bind", "advertise"].contains(&name) {
            host.signal(libc::SIGQUIT);
            host = host.stopped().start();
        } else {
            host.reload();
        }
        if name == "node_id" {
            host.plan.name = value;
        }
        // A running node takes new secrets.
        if node != 0 && !name.starts_with("secret") {
            becomes(&host.client(0), &format!("ephpm_kv_info()['node_pid'] === {node}"), "false");
        }
        self.hosts.insert(at, host);
    }

    /// Waits until the host's reason, a warning, or its log after `logged` bytes has the name.
    fn names(&self, at: usize, name: &str, logged: usize) {
        let (host, name) = (&self.hosts[at], format!("ephpm_kv.{name}"));
        poll(&format!("{} names {name}", host.plan.name), PATIENCE, || {
            let said = host.client(0).eval("[@ephpm_kv_get('none'), error_get_last(), ephpm_kv_info()['reason']]");
            let said = said + host.log().get(logged..).unwrap_or_default();
            if said.contains(&name) { Ok(()) } else { Err(said) }
        });
    }

    /// Each host takes a lock, and writes a small value, a large one and a session. Each reads those of all rounds.
    fn works(&mut self) {
        let clients = self.clients();
        ready(&clients, 3);
        for client in &clients {
            let n = self.rounds;
            let write = format!(
                "@ephpm_kv_lock('lock:' . hrtime(true), 1) && !ephpm_kv_degraded()
                && ephpm_kv_set('small:{n}', 'v{n}') && !ephpm_kv_degraded()
                && ephpm_kv_set('large:{n}', str_repeat('{n},', 1000)) && !ephpm_kv_degraded()
                && @open_session('s{n}') && ($_SESSION['n'] = 'v{n}') && @session_write_close() && !ephpm_kv_degraded()"
            );
            becomes(client, &write, "true");
            self.rounds += 1;
        }
        let has = "fn($n) => ephpm_kv_get(\"small:$n\") === \"v$n\" && ephpm_kv_get(\"large:$n\") === str_repeat(\"$n,\", 1000)
            && @open_session(\"s$n\", ['read_and_close' => true]) && ($_SESSION['n'] ?? '') === \"v$n\"";
        for client in &clients {
            becomes(client, &format!("array_keys(array_map({has}, range(0, {})), false)", self.rounds - 1), "[]");
        }
    }

    /// A value of 4 MB is stored if the caller and the owner allow it, and else refused by name. All hosts read it, also
    /// after the setting is lowered.
    fn takes_huge_values(&mut self, at: usize) {
        let (client, allows) =
            (self.hosts[at].client(0), |host: &Fpm| host.plan.ini.get("value_max").is_some_and(|it| it == "8M"));
        for owner in self.hosts.iter().filter(|_| allows(&self.hosts[at])) {
            let key = client.keys_owned_by(&owner.plan.name, "huge", 1).remove(0);
            let set = format!("@ephpm_kv_set('{key}', str_repeat('x', 4_000_000)) ?: error_get_last()['message']");
            let answer = client.eval(&set);
            assert!(answer.contains(if allows(owner) { "true" } else { "ephpm_kv.value_max" }), "{answer}");
            self.huge.extend(allows(owner).then_some(key));
        }
        for client in self.clients() {
            for key in &self.huge {
                becomes(
                    &client,
                    &format!("[strlen(ephpm_kv_get('{key}') ?? ''), ephpm_kv_degraded()]"),
                    "[4000000,false]",
                );
            }
        }
    }

    /// Only the hosts with the same namespace see a key.
    fn keeps_namespaces_apart(&self, at: usize) {
        let key = format!("'round:{}'", self.rounds);
        assert_eq!(self.hosts[at].client(1).eval(&format!("ephpm_kv_set({key}, 'x')")), "true");
        let namespace = |host: &Fpm| host.plan.ini.get("namespace").cloned().unwrap_or_default();
        for host in &self.hosts {
            let expected = if namespace(host) == namespace(&self.hosts[at]) { "\"x\"" } else { "null" };
            assert_eq!(host.client(1).eval(&format!("ephpm_kv_get_fresh({key})")), expected);
        }
    }
}

/// Returns the row's line of the table.
fn play(row: &Row) -> String {
    let mut site = Site::start(row);
    site.works();
    let keys = (0..12).map(|n| format!("count:{n}")).collect();
    let load = Load::start(&site.clients(), &Work { keys, per_request: 2, seed: seed() });
    let mut before = Works;
    for &(value, effect) in row.steps {
        for at in 0..if effect == WorksOnOne { 1 } else { 3 } {
            println!("{}: host {at} gets {value:?}", row.name);
            let logged = site.hosts[at].log().len();
            site.change(at, row.name, value);
            match (effect, at) {
                (Refused, _) | (Differs, 0) => site.names(at, row.name, logged),
                (Differs, 1) => {}
                (Works, 0 | 1) if before == Refused => {}
                _ => site.works(),
            }
            match row.name {
                "value_max" => site.takes_huge_values(at),
                "namespace" => site.keeps_namespaces_apart(at),
                _ => {}
            }
            load.wait_for(60);
        }
        before = effect;
    }
    let ledger = load.stop();
    ledger.check(&settled(&site.clients(), &ledger.keys()), 0);
    site.works();
    let steps: Vec<String> = row.steps.iter().map(|(value, effect)| format!("`{value}`: {effect:?}")).collect();
    let counted: i64 = ledger.tallies.values().map(|tally| tally.completed).sum();
    format!("| `{}` | {} | {counted} | {} | {} |", row.name, steps.join(", "), ledger.degraded(), ledger.failed)
}

#[test]
fn every_setting_has_a_row() {
    let rows: Vec<String> = ROWS.iter().map(|row| format!("ephpm_kv.{}", row.name)).collect();
    assert_eq!(rows, settings::all().map(|setting| setting.name).collect::<Vec<_>>());
}

#[test]
fn each_change_works_or_is_refused_by_name_in_namespaces() {
    need_own_namespaces();
    let picked = std::env::var("EPHPM_KV_TEST_SETTINGS").ok().or(size(Some(QUICK.to_owned()), None));
    let is_picked = |row: &&Row| picked.as_ref().is_none_or(|names| names.split(',').any(|name| name == row.name));
    let (rows, results) = (Mutex::new(ROWS.iter().filter(is_picked)), Mutex::new(Vec::new()));
    let next = || rows.lock().expect("the rows").next();
    // Most of a row's time is waiting.
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(row) = next() {
                    let line = std::panic::catch_unwind(|| play(row)).map_err(|_| row.name);
                    results.lock().expect("the results").push(line);
                }
            });
        }
    });
    let results = results.into_inner().expect("the results");
    println!("| setting | values | increments | of them degraded | refused calls |\n|---|---|---|---|---|");
    results.iter().flatten().for_each(|line| println!("{line}"));
    let failed: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!(failed.is_empty() && !results.is_empty(), "these rows have failed: {failed:?}");
}
