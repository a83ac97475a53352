//! The first calls of a host or a script wait for its cluster.

use std::time::Duration;

use support::cluster::{Cluster, specs};
use support::host::{Host, Value, php};

const COUNT: &str =
    "$n = 0; for ($i = 0; $i < 60; $i++) { ephpm_kv_incr(\"k$i\"); $n += ephpm_kv_degraded(); } echo $n;";

#[test]
fn hosts_that_start_together_answer_no_call_degraded() {
    for _ in 0..3 {
        let dir = tempfile::TempDir::new().expect("a directory");
        let mut specs = specs(3, dir.path());
        specs.iter_mut().for_each(|spec| _ = spec.ini.insert("join_wait_ms".into(), "50000".into()));
        let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
        std::thread::scope(|scope| {
            for host in &mut hosts {
                scope.spawn(|| assert_eq!(host.run(COUNT), "0"));
            }
        });
    }
}

#[test]
fn a_script_joins_its_own_host_without_a_seed() {
    let mut cluster = Cluster::with(1, |spec| {
        // The script cannot attach to the segment, as if another user ran it.
        spec.ini.extend([("join".into(), String::new()), ("socket".into(), "off".into())]);
    });
    cluster.hosts[0].incr("jobs", 3);
    let mut script = cluster.hosts[0].spec.clone();
    script.ini.extend([("role".into(), "auto".into()), ("join_wait_ms".into(), "50000".into())]);
    let job = "echo json_encode([ephpm_kv_get('jobs'), ephpm_kv_setnx('mail', '1', 60), ephpm_kv_degraded()]);";
    for expected in [r#"["3",true,false]"#, r#"["3",false,false]"#] {
        let output = php(&script).args(["-r", job]).output().expect("php runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
    cluster.quit();
}

#[test]
fn a_cluster_that_does_not_answer_is_waited_for_once() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let mut spec = specs(2, dir.path()).remove(0);
    spec.ini.insert("join_wait_ms".into(), "1500".into());
    let mut host = Host::start(&spec);
    let first = host.call("ephpm_kv_get", &[Value::text("key")]);
    assert!(first.degraded && first.elapsed >= Duration::from_millis(700), "{first:?}");
    // If each of these calls waited too, the host would found its own cluster meanwhile.
    assert_eq!(host.run(COUNT), "60");
    assert!(host.info().reason.contains("ephpm_kv.join"));
}

#[test]
fn a_seed_without_seeds_finds_its_cluster_after_a_restart() {
    let mut cluster = Cluster::with(3, |spec| {
        if spec.name == "host0" {
            spec.ini.extend([("join".into(), String::new()), ("join_wait_ms".into(), "50000".into())]);
        }
    });
    let take = "$n = 0; for ($i = 0; $i < 20; $i++) $n += ephpm_kv_setnx(\"job$i\", 'x'); echo $n;";
    assert_eq!(cluster.hosts[1].run(take), "20");
    let seed = cluster.hosts.remove(0).kill();
    cluster.wait_ready();
    assert_eq!(Host::start(&seed).run(take), "0");
}

#[test]
fn the_lock_of_a_script_ends_with_it() {
    let cluster = Cluster::with(2, |spec| _ = spec.ini.insert("socket".into(), "off".into()));
    let mut script = cluster.hosts[0].spec.clone();
    script.ini.extend([("role".into(), "auto".into()), ("join_wait_ms".into(), "50000".into())]);
    let job = "foreach ([1, 2] as $_) var_export(ephpm_kv_setnx('import', ephpm_kv_lock_token(), 600));";
    for _ in 0..2 {
        let output = php(&script).args(["-r", job]).output().expect("php runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "truefalse");
    }
    cluster.quit();
}
