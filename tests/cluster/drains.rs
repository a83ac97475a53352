//! The batches of `ephpm_kv_drain()` add up to the counters.

use std::time::Instant;

use support::cluster::Cluster;
use support::cut::{self, Cut};
use support::host::{Host, Spec, oldest_peer_module};
use support::load::wait;
use support::{PATIENCE, number, poll, size};

const DEGRADED: &str = r#"ephpm_kv_ops_total{op="incr",path="degraded"}"#;

fn outcomes(cluster: &mut Cluster, outcome: &str) -> f64 {
    let metric = format!("ephpm_kv_outcomes_total{{of=\"drain\",outcome=\"{outcome}\"}}");
    cluster.hosts.iter_mut().map(|host| host.metric(&metric)).sum()
}

/// The factor of the pauses in the loads.
fn slowdown() -> u32 {
    size(8, 1)
}

/// Waits for so many further kills, and for a new batch.
fn go_on(cluster: &mut Cluster, more: u64) {
    let kills = |cluster: &Cluster| cluster.path().join("kills").metadata().map_or(0, |file| file.len());
    let before = (kills(cluster), outcomes(cluster, "new"));
    poll("kills and a batch", PATIENCE, || match (kills(cluster), outcomes(cluster, "new")) {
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
        for load in ["count_views", "kill_drainers"] {
            assert_eq!(host.run(&format!("in_background(fn() => {load}('{dir}', {}));", slowdown())), "");
        }
    }
    let third = number("EPHPM_KV_KILLS", size(24, 200)).div_ceil(3);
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
    poll("a kill between a batch and its commit", PATIENCE, || {
        if outcomes(&mut cluster, "repeated") > 0.0 { Ok(()) } else { Err("no batch has come again".into()) }
    });
    std::fs::write(cluster.path().join("stop"), "").expect("a file");
    for host in &mut cluster.hosts {
        wait(host, PATIENCE);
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
    let counters = number("EPHPM_KV_TEST_COUNTERS", size(2_000, 4_000));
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
    for committed in 0..size(15, 50) {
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
    cluster.hosts[0].run(count);
    assert_eq!(cluster.hosts[0].eval("array_sum(ephpm_kv_drain('views:', 0)['amounts'])"), "300");
    cluster.hosts[0].run(
        "for ($i = $refused = 0; $refused < 100; $i++) $refused += (int)!@ephpm_kv_incr(str_pad(\"filler:$i\", 300));",
    );
    // While copies lag, all owners fill the same room. A batch then has only one page, and says that there are more.
    let mut committed = 1;
    for round in 1..=3 {
        cluster.hosts[0].run(count);
        assert_eq!(drain(&mut cluster.hosts[round % 3], &mut committed), 300);
    }
    assert_eq!(cluster.hosts[0].eval("ephpm_kv_count_prefix('drained:')"), "0", "the batch carries the marks");
    let owner = cluster.hosts[0].owner("drain:views:");
    let at = cluster.hosts.iter().position(|host| host.spec.name == owner).expect("an owner");
    let total = "array_sum(ephpm_kv_mget(ephpm_kv_keys('views:*')))";
    cluster.hosts.iter_mut().for_each(|host| host.becomes(total, "1200"));
    cluster.hosts.remove(at).kill();
    cluster.hosts[0].becomes(
        &format!("[ephpm_kv_drain('views:', {committed}), ephpm_kv_degraded()]"),
        &format!(r#"[{{"batch":{committed},"amounts":[],"more":false}},false]"#),
    );
}

/// Counts 1 in each of 60 counters.
fn count(host: &mut Host) {
    assert_eq!(host.run("for ($i = 0; $i < 60; $i++) ephpm_kv_incr(\"views:$i\");"), "");
}

/// Counts, and lets the counters expire after all hosts have their copies.
fn count_and_expire(cluster: &mut Cluster) {
    count(&mut cluster.hosts[0]);
    cluster.hosts.iter_mut().for_each(|host| host.becomes("ephpm_kv_count_prefix('views:', local: true)", "60"));
    cluster.hosts[0].run("for ($i = 0; $i < 60; $i++) ephpm_kv_expire(\"views:$i\", 0.1);");
    cluster.hosts.iter_mut().for_each(|host| host.becomes("ephpm_kv_count_prefix('views:', local: true)", "0"));
}

/// Drains until a whole round is empty, and returns the sum.
fn drain(host: &mut Host, committed: &mut i64) -> i64 {
    let mut total = 0;
    poll("an empty round", PATIENCE, || {
        let answer = host.run(&format!(
            "$d = ephpm_kv_drain('views:', {committed});
             if ($d) echo $d['batch'], ' ', array_sum($d['amounts']), ' ', (int)($d['amounts'] || ephpm_kv_degraded());"
        ));
        let numbers: Vec<i64> = answer.split(' ').map_while(|word| word.parse().ok()).collect();
        let [batch, sum, goes_on] = numbers[..] else { return Err(answer) };
        (*committed, total) = (batch, total + sum);
        if goes_on == 0 { Ok(()) } else { Err(answer) }
    });
    total
}

#[test]
fn counters_that_expire_come_once_with_killed_drainers_and_handovers() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("sweep_interval".into(), "1".into()));
    let dir = cluster.path().display().to_string();
    drain(&mut cluster.hosts[0], &mut 0);
    for host in &mut cluster.hosts[..2] {
        host.require("drainers.php");
        host.require("expiring_views.php");
        for load in ["count_expiring_views", "kill_drainers"] {
            assert_eq!(host.run(&format!("in_background(fn() => {load}('{dir}', {}));", slowdown())), "");
        }
    }
    for _ in 0..size(1, 2) {
        go_on(&mut cluster, 5);
        let spec = cluster.hosts[2].spec.clone();
        cluster.hosts.remove(2).quit();
        cluster.wait_ready();
        go_on(&mut cluster, 5);
        cluster.hosts.push(Host::start(&spec));
        cluster.wait_ready();
    }
    std::fs::write(cluster.path().join("stop"), "").expect("a file");
    cluster.hosts[..2].iter_mut().for_each(|host| wait(host, PATIENCE));
    for host in &mut cluster.hosts[..2] {
        host.becomes(&format!("[(new PageViews(database('{dir}')))->drain(), differences('{dir}')]"), "[true,[]]");
    }
}

#[test]
fn expired_counters_outlive_a_killed_owner_and_a_stop_of_all_hosts() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("snapshot".into(), spec.dir.join(format!("{}.snapshot", spec.name)).display().to_string());
    });
    let mut committed = 0;
    count(&mut cluster.hosts[0]);
    assert_eq!(drain(&mut cluster.hosts[0], &mut committed), 60);
    (0..2).for_each(|_| count_and_expire(&mut cluster));
    let specs: Vec<Spec> = cluster.hosts.iter().map(|host| host.spec.clone()).collect();
    std::thread::scope(|scope| cluster.hosts.drain(..).for_each(|host| _ = scope.spawn(|| host.quit())));
    cluster.hosts = specs.iter().map(Host::start).collect();
    cluster.wait_ready();
    assert_eq!(drain(&mut cluster.hosts[1], &mut committed), 120);

    (0..2).for_each(|_| count_and_expire(&mut cluster));
    cluster.hosts.remove(2).kill();
    // Half of them begin again without their owner.
    cluster.hosts[0].run("for ($i = 0; $i < 30; $i++) ephpm_kv_incr(\"views:$i\");");
    cluster.wait_ready();
    let mut total = 0;
    poll("all amounts", PATIENCE, || {
        total += drain(&mut cluster.hosts[1], &mut committed);
        let live: i64 = cluster.hosts[1].eval("count(ephpm_kv_keys('views:*'))").parse().expect("a number");
        if total == 120 + live { Ok(()) } else { Err(format!("{total} with {live} live counters")) }
    });
}

#[test]
fn nothing_that_expires_comes_twice_beside_the_oldest_peer() {
    let mut cluster = Cluster::with(3, |spec| {
        if spec.name == "host2" {
            spec.load(&oldest_peer_module());
        }
    });
    let at_staying_owners = (0..60).filter(|at| cluster.hosts[0].owner(&format!("views:{at}")) != "host2").count();
    let (mut committed, mut expired) = (0, 0);
    for drainer in [0, 1, 2, 2, 0] {
        count(&mut cluster.hosts[0]);
        assert_eq!(drain(&mut cluster.hosts[drainer], &mut committed), 60 + expired, "host{drainer}");
        count_and_expire(&mut cluster);
        expired = 60;
    }
    cluster.hosts.remove(2).quit();
    cluster.wait_ready();
    let last = drain(&mut cluster.hosts[0], &mut committed);
    assert!((at_staying_owners as i64..=60).contains(&last), "{last}");
}
