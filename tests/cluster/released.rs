//! The last release and today's module form one cluster. Earlier releases are refused.

use kv_net::wire::hello::PROTOCOL;
use support::cluster::Cluster;
use support::host::{Host, LAST_RELEASE, MODULE_VARIABLE, released_module};
use support::{PATIENCE, now_ns, poll};

/// A session, a counter and a lock of one slot. Each request adds one to the session and to the counter.
struct Visitor {
    id: String,
    requests: i64,
}

impl Visitor {
    /// Logs in on `host`, with a session that `owner` owns.
    fn new(host: &mut Host, owner: &str) -> Self {
        let id = poll(&format!("a session of {owner}"), PATIENCE, || {
            let id = host.run(
                "session_id(''); session_start(); $_SESSION = ['n' => 0]; session_write_close(); echo session_id();",
            );
            if host.owner(&format!("session:{{{id}}}")) == owner { Ok(id) } else { Err(id) }
        });
        Self { id, requests: 0 }
    }

    /// Opens the session and leaves it open.
    fn open(&mut self, host: &mut Host) {
        self.requests += 1;
        let Self { id, requests } = self;
        let seen = host.run(&format!("session_id('{id}'); session_start(); echo session_id(), ' ', ++$_SESSION['n'];"));
        assert_eq!(seen, format!("{id} {requests}"), "the session on {}", host.spec.name);
        assert_eq!(host.incr(&format!("count:{{{id}}}"), 1), (*requests, false), "the count on {}", host.spec.name);
    }

    /// Asserts that a request on `waiter` waits for one on `holder` and then sees its write.
    fn contend(&mut self, holder: &mut Host, waiter: &mut Host) {
        self.open(holder);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                self.open(waiter);
                now_ns()
            });
            // Simulate a page that runs longer than a killed worker's lock would last.
            let closing = holder.run("usleep(150_000); echo hrtime(true); session_write_close();");
            assert!(waiting.join().expect("the waiting request") > closing.parse().expect(&closing));
        });
        assert_eq!(waiter.run("session_write_close();"), "");

        let key = format!("job:{{{}}}", self.id);
        let take = format!("echo json_encode([ephpm_kv_setnx('{key}', 'mine', 60), ephpm_kv_degraded()]);");
        assert_eq!(holder.run(&take), "[true,false]", "setnx on {}", holder.spec.name);
        assert_eq!(waiter.run(&take), "[false,false]", "setnx on {}", waiter.spec.name);
        assert_eq!(holder.run(&format!("echo json_encode(ephpm_kv_cas('{key}', 'mine', null));")), "true");
    }
}

/// Waits until the hosts agree on the visitors' owners and reach them.
fn wait_for_owners(cluster: &mut Cluster, visitors: &[Visitor]) {
    cluster.wait_ready();
    for Visitor { id, .. } in visitors {
        let key = format!("probe:{{{id}}}");
        let probe = format!("ephpm_kv_append('{key}', '.'); echo (int)ephpm_kv_degraded(), ephpm_kv_owner('{key}');");
        poll("all hosts reach one owner", PATIENCE, || {
            let seen: Vec<String> = cluster.hosts.iter_mut().map(|host| host.run(&probe)).collect();
            if seen.iter().all(|one| one.starts_with('0') && *one == seen[0]) {
                Ok(())
            } else {
                Err(format!("{seen:?}"))
            }
        });
    }
}

/// Every visitor moves between the first two hosts, both ways.
fn visit(stage: &str, cluster: &mut Cluster, visitors: &mut [Visitor]) {
    println!("{stage}");
    wait_for_owners(cluster, visitors);
    let [one, other, ..] = &mut cluster.hosts[..] else { panic!("two hosts") };
    for visitor in visitors.iter_mut() {
        visitor.contend(one, other);
        visitor.contend(other, one);
    }
    // Wait for replication, because the next stage may kill a host.
    for Visitor { id, requests } in visitors {
        cluster.wait_value(&format!("count:{{{id}}}"), *requests);
        for host in &mut cluster.hosts {
            poll("every host has the closed session", PATIENCE, || {
                let held =
                    host.run(&format!("echo ephpm_kv_get('session:{{{id}}}'), ephpm_kv_get('session:{{{id}}}:lock');"));
                if held.ends_with(&format!("n|i:{requests};")) { Ok(()) } else { Err(held) }
            });
        }
    }
}

/// Sets up sessions and checks which module the host runs. Only the current module has the test functions.
fn prepare(host: &mut Host, released: bool) {
    let found = host.run("use_sessions(); echo json_encode(!function_exists('ephpm_kv_test_incarnation'));");
    assert_eq!(found, released.to_string(), "whether {} runs the released module", host.spec.name);
}

/// The releases before [`LAST_RELEASE`], each with its protocol.
const REFUSED: [(&str, u16); 3] = [("0.1.0", 1), ("0.2.0", 1), ("0.3.0", 2)];

const WAY_UP: &str = "upgrade all hosts to 0.4.0 first";

#[test]
fn a_host_stays_out_of_a_cluster_of_an_earlier_release_and_names_the_way_up() {
    for (release, protocol) in REFUSED {
        let mut cluster = Cluster::with(2, |spec| spec.load(&released_module(release)));
        let mut spec = cluster.hosts.remove(1).kill();
        spec.env.remove(MODULE_VARIABLE);
        let mut today = Host::start(&spec);
        let why =
            format!("host0 is live and speaks protocol {protocol}, {PROTOCOL} here: {WAY_UP}; answers are degraded");
        poll(&format!("the new host says why it does not join {release}"), PATIENCE, || {
            let info = today.info();
            if info.state == "joining" && info.reason == why { Ok(()) } else { Err(info.reason) }
        });
        assert!(today.incr("n", 1).1, "degraded");
    }
}

#[test]
fn a_cluster_refuses_a_host_of_an_earlier_release_and_goes_on() {
    for (release, _) in REFUSED {
        let mut cluster = Cluster::new(3);
        let mut spec = cluster.hosts.remove(2).kill();
        spec.load(&released_module(release));
        let mut old = Host::start(&spec);
        assert!(old.incr("n", 1).1, "degraded");
        poll(&format!("the others say why they refuse {release}, and go on"), PATIENCE, || {
            let is_logged = cluster.hosts[0].spec.stderr().contains(WAY_UP);
            let info = cluster.hosts[0].info();
            if is_logged && info.members == 2 && info.reason.is_empty() { Ok(()) } else { Err(format!("{info:?}")) }
        });
        cluster.hosts[0].becomes("[ephpm_kv_incr('m') > 0, ephpm_kv_degraded()]", "[true,false]");
        poll(&format!("the host of {release} logs the way up"), PATIENCE, || {
            let log = old.spec.stderr();
            if release != "0.3.0" || log.contains(WAY_UP) { Ok(()) } else { Err(log) }
        });
        assert_eq!(old.info().state, "joining");
    }
}

#[test]
fn sessions_locks_and_counts_work_with_a_host_of_the_last_release() {
    let mut cluster = Cluster::with(3, |spec| {
        if spec.name == "host0" {
            spec.load(&released_module(LAST_RELEASE));
        }
    });
    cluster.hosts.iter_mut().enumerate().for_each(|(index, host)| prepare(host, index == 0));
    let logins = [(0, "host0"), (1, "host0"), (0, "host1"), (1, "host2")];
    let mut visitors = logins.map(|(host, owner)| Visitor::new(&mut cluster.hosts[host], owner));
    visit("one released host and two of today", &mut cluster, &mut visitors);
    let identity = |host: &mut Host| host.run("echo ephpm_kv_info()['cluster'];");
    let founded = identity(&mut cluster.hosts[1]);
    assert_eq!(founded.len(), 16);

    let killed = cluster.hosts.remove(2).kill();
    visit("after a kill, the quorum needs both versions", &mut cluster, &mut visitors);

    cluster.hosts.insert(1, Host::start(&killed));
    prepare(&mut cluster.hosts[1], false);
    visit("the killed host is back", &mut cluster, &mut visitors);

    let released = cluster.hosts.remove(0);
    let mut upgraded = released.spec.clone();
    assert!(released.quit().success());
    upgraded.env.remove(MODULE_VARIABLE);
    cluster.hosts.insert(0, Host::start(&upgraded));
    prepare(&mut cluster.hosts[0], false);
    visit("the released host is upgraded", &mut cluster, &mut visitors);
    for host in &mut cluster.hosts {
        assert_eq!(identity(host), founded);
        assert!(!host.spec.stderr().contains("two clusters"), "{}", host.spec.stderr());
    }
    cluster.quit();
}

#[test]
fn a_host_of_the_last_release_has_the_keys_of_every_kind_and_follows_evictions() {
    let mut cluster = Cluster::with(2, |spec| {
        if spec.name == "host0" {
            spec.load(&released_module(LAST_RELEASE));
        } else {
            spec.ini.insert("memory".into(), "4M".into());
        }
    });
    let write = "foreach (['cache', 'limit', 'lock'] as $kind) for ($i = 0; $i < 20; $i++) {
        ephpm_kv_set(\"a:$kind:$i\", 'text', 600, $kind); ephpm_kv_incr(\"b:$kind:$i\", 3, $kind);
        ephpm_kv_setnx(\"c:$kind:$i\", '1', 600, $kind); echo ephpm_kv_degraded() ? 'degraded' : ''; }";
    assert_eq!(cluster.hosts[1].run(write), "");
    let mut agree = |what: &str, code: &str| {
        cluster.hosts[1].run(code);
        poll(what, PATIENCE, || {
            let entries = [0, 1].map(|host| cluster.hosts[host].metric("ephpm_kv_entries") as u64);
            if entries[0] == entries[1] { Ok(entries[0]) } else { Err(format!("{entries:?}")) }
        })
    };
    assert_eq!(agree("both have all keys", ""), 180);
    let fill = "for ($i = 0; $i < 6000; $i++) if (ephpm_kv_owner(\"p$i\") === 'host1') ephpm_kv_set(\"p$i\", str_repeat('p', 3000));";
    assert!(agree("both have the same keys after evictions", fill) < 1_500);
    cluster.quit();
}
