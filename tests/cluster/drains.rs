//! The batches of `ephpm_kv_drain()` add up to the counters.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::cut::{self, Cut};
use support::load::wait;
use support::{number, poll};

const LIMIT: Duration = Duration::from_secs(60);
const DEGRADED: &str = r#"ephpm_kv_ops_total{op="incr",path="degraded"}"#;

fn outcomes(cluster: &mut Cluster, outcome: &str) -> f64 {
    let metric = format!("ephpm_kv_outcomes_total{{of=\"drain\",outcome=\"{outcome}\"}}");
    cluster.hosts.iter_mut().map(|host| host.metric(&metric)).sum()
}

/// Waits for so many further kills, and for a new batch.
fn go_on(cluster: &mut Cluster, more: u64) {
    let kills = |cluster: &Cluster| cluster.path().join("kills").metadata().map_or(0, |file| file.len());
    let before = (kills(cluster), outcomes(cluster, "new"));
    poll("kills and a batch", LIMIT, || match (kills(cluster), outcomes(cluster, "new")) {
        (kills, batches) if kills >= before.0 + more && batches > before.1 => Ok(()),
        now => Err(format!("{now:?} after {before:?}")),
    });
}

#[test]
fn killed_drainers_and_a_cut_leave_the_exact_total_in_namespaces() {
    let mut cluster = cut::cluster(&[("timeout_ms", "200")]);
    let dir = cluster.path().display().to_string();
    for host in &mut cluster.hosts {
        host.require("drainers.php");
        let start =
            format!("in_background(fn() => count_views('{dir}')); in_background(fn() => kill_drainers('{dir}'));");
        assert_eq!(host.run(&start), "");
    }
    let third = number("EPHPM_KV_KILLS", 200).div_ceil(3);
    go_on(&mut cluster, third);
    let owner = cluster.hosts[0].owner("drain:views:");
    let at = cluster.hosts.iter().position(|host| host.spec.name == owner).expect("an owner");
    let (degraded, cut) = (cluster.hosts[at].metric(DEGRADED), Cut::off(&cluster.hosts[at]));
    cluster.hosts[(at + 1) % 3].wait_ready(2);
    go_on(&mut cluster, third);
    assert!(cluster.hosts[at].metric(DEGRADED) > degraded, "no increment is degraded");
    drop(cut);
    cluster.wait_ready();
    go_on(&mut cluster, third);
    poll("a kill between a batch and its commit", LIMIT, || {
        if outcomes(&mut cluster, "repeated") > 0.0 { Ok(()) } else { Err("no batch has come again".into()) }
    });
    std::fs::write(cluster.path().join("stop"), "").expect("a file");
    for host in &mut cluster.hosts {
        wait(host, LIMIT);
        let log = host.spec.stderr();
        assert_eq!(log.lines().find(|line| line.contains("Warning:") || line.contains("Fatal error")), None);
    }
    for host in &mut cluster.hosts {
        host.becomes(&format!("[(new PageViews(database('{dir}')))->drain(), differences('{dir}')]"), "[true,[]]");
    }
    let views =
        cluster.hosts[0].eval(&format!("database('{dir}')->query('SELECT SUM(views) FROM page_views')->fetchColumn()"));
    let [new, repeated, failed] = ["new", "repeated", "failed"].map(|outcome| outcomes(&mut cluster, outcome));
    println!("{views} views; {new} new batches, {repeated} repeated, {failed} failed");
}

#[test]
fn thousands_of_counters_come_once_in_batches_on_changing_hosts() {
    let counters = number("EPHPM_KV_TEST_COUNTERS", 4_000);
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("memory".into(), "128M".into()));
    let mut committed = 0;
    for by in [2, 3] {
        cluster.hosts[0].run(&format!("for ($i = 0; $i < {counters}; $i++) ephpm_kv_incr(\"views:$i\", {by});"));
        let (begun, first, mut found) = (Instant::now(), committed, Vec::new());
        loop {
            let batch = cluster.hosts[committed % 3].run(&format!(
                "foreach (ephpm_kv_drain('views:', {committed})['amounts'] as $key => $amount) echo \"$key=$amount\\n\";"
            ));
            if batch.is_empty() {
                break;
            }
            found.extend(batch.lines().map(str::to_owned));
            committed += 1;
            assert!(batch.lines().count() <= 1_200 && found.len() as u64 <= counters, "{batch}");
        }
        println!("{counters} counters in {} batches: {:?}", committed - first, begun.elapsed());
        let mut expected: Vec<String> = (0..counters).map(|at| format!("views:{at}={by}")).collect();
        expected.sort();
        found.sort();
        assert!(found == expected, "{} amounts, from {:?} to {:?}", found.len(), found.first(), found.last());
    }
}

#[test]
fn simultaneous_drainers_get_the_same_batch() {
    let mut cluster = Cluster::new(3);
    for committed in 0..50 {
        let code = format!(
            "for ($i = 0; $i < 9; $i++) ephpm_kv_incr(\"views:$i\"); echo json_encode(ephpm_kv_drain('views:', {committed}));"
        );
        let batches: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> = cluster.hosts.iter_mut().map(|host| scope.spawn(|| host.run(&code))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a batch")).collect()
        });
        let is_next = batches[0].starts_with(&format!("{{\"batch\":{},", committed + 1));
        assert!(is_next && batches.iter().all(|batch| *batch == batches[0]), "{batches:?}");
    }
}

/// A batch of many counters is a large value, of which some hosts have only a placeholder.
#[test]
fn a_large_batch_survives_its_owner() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("replicas".into(), "1".into()));
    cluster.hosts[0].run("for ($i = 0; $i < 500; $i++) ephpm_kv_incr(\"views:$i\");");
    cluster.hosts.iter_mut().for_each(|host| host.becomes("ephpm_kv_count_prefix('views:', local: true)", "500"));
    let owner = cluster.hosts[0].owner("drain:views:");
    let at = cluster.hosts.iter().position(|host| host.spec.name == owner).expect("an owner");
    assert_eq!(cluster.hosts[at].eval("array_sum(ephpm_kv_drain('views:', 0)['amounts'])"), "500");
    cluster.hosts.remove(at).kill();
    cluster.hosts[0].becomes(
        "[ephpm_kv_drain('views:', 1), ephpm_kv_degraded()]",
        r#"[{"batch":1,"amounts":[],"more":false},false]"#,
    );
}

#[test]
fn counters_that_fill_the_memory_before_a_commit_stop_no_drain() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("memory".into(), "4M".into()));
    let count = "for ($i = 0; $i < 300; $i++) ephpm_kv_incr(\"views:$i\");";
    let sum = |committed| format!("array_sum(ephpm_kv_drain('views:', {committed})['amounts'])");
    cluster.hosts[0].run(count);
    assert_eq!(cluster.hosts[0].eval(&sum(0)), "300");
    cluster.hosts[0].run(
        "for ($i = $refused = 0; $refused < 100; $i++) $refused += (int)!@ephpm_kv_incr(str_pad(\"filler:$i\", 300));",
    );
    for committed in 1..=3 {
        cluster.hosts[0].run(count);
        assert_eq!(cluster.hosts[committed % 3].eval(&sum(committed)), "300");
    }
    assert_eq!(cluster.hosts[0].eval("ephpm_kv_count_prefix('drained:')"), "0", "the batch carries the marks");
    let owner = cluster.hosts[0].owner("drain:views:");
    let at = cluster.hosts.iter().position(|host| host.spec.name == owner).expect("an owner");
    let total = "array_sum(ephpm_kv_mget(ephpm_kv_keys('views:*')))";
    cluster.hosts.iter_mut().for_each(|host| host.becomes(total, "1200"));
    cluster.hosts.remove(at).kill();
    cluster.hosts[0].becomes(
        "[ephpm_kv_drain('views:', 4), ephpm_kv_degraded()]",
        r#"[{"batch":4,"amounts":[],"more":false},false]"#,
    );
}
