//! The holder of a lock sees what its earlier holders wrote. Other reads stay local.

use support::cluster::Cluster;

const REMOTE_READS: &str = r#"ephpm_kv_ops_total{op="get",path="remote"}"#;

/// Copies come late, so that a local read would be stale.
fn cluster_with_late_copies() -> Cluster {
    Cluster::with(3, |spec| _ = spec.ini.insert("replicate_ms".into(), "1000".into()))
}

#[test]
fn every_kind_of_read_under_every_kind_of_lock_sees_the_previous_holder() {
    let mut cluster = cluster_with_late_copies();
    // Taking a lock makes its owner send its changes at once, so the data needs another owner.
    let lock = cluster.keys_owned_by("host0", "lock", 1).remove(0);
    let mut keys = cluster.keys_owned_by("host1", "data", 10);
    let counters = cluster.keys_owned_by("host2", "counter", 5);
    for (take, counter) in [
        "ephpm_kv_setnx($lock, 'mine', 10)",
        "ephpm_kv_setnx($lock, '1')",
        "ephpm_kv_setnx($lock, ephpm_kv_lock_token(), 10)",
        "ephpm_kv_setnx($lock, str_repeat('long', 100), 10, 'lock')",
        "ephpm_kv_cas($lock, null, 'mine', 10)",
    ]
    .into_iter()
    .zip(counters)
    {
        let names = format!("[$lock, $key, $counter] = ['{lock}', '{}', '{counter}'];", keys.remove(0));
        let under_lock = |code: &str| format!("{names} {take} or print('taken'); {code} ephpm_kv_del($lock);");
        assert_eq!(
            cluster.hosts[1].run(&under_lock("ephpm_kv_set($key, 'new', 600); ephpm_kv_incr_async($counter);")),
            ""
        );
        let read = "echo json_encode([ephpm_kv_get($key), ephpm_kv_exists($key), ephpm_kv_ttl($key) > 0, \
            ephpm_kv_get($counter)]);";
        assert_eq!(cluster.hosts[2].run(&under_lock(read)), r#"["new",true,true,"1"]"#, "{take}");
    }
    cluster.quit();
}

#[test]
fn reads_are_local_after_a_lock_and_after_a_write_that_is_no_lock() {
    let mut cluster = Cluster::new(3);
    let key = cluster.keys_owned_by("host1", "data", 1).remove(0);
    let host = &mut cluster.hosts[0];
    host.wait_metric("ephpm_kv_complete", 1.0);
    for (code, remote) in [
        // Before any lock has ended: a marker can share its cell with one, and is then taken for its next holder.
        ("foreach (range(1, 100) as $i) ephpm_kv_setnx(\"seen:$i\", 'yes', 60);", 0.0),
        ("ephpm_kv_setnx('a', 'mine', 60); ephpm_kv_setnx('b', 'mine', 60, 'lock'); ephpm_kv_del('a');", 1.0),
        ("ephpm_kv_cas('b', 'mine', null);", 0.0),
        ("ephpm_kv_set('c', 'theirs'); ephpm_kv_setnx('c', 'mine', 60);", 0.0),
        ("ephpm_kv_setnx('d', 'page', 60, 'cache'); ephpm_kv_setnx('e', '0', 60); ephpm_kv_cas('e', '0', '1');", 0.0),
        ("ephpm_kv_setnx('f', 'mine', 0.05, 'lock'); usleep(100000);", 0.0),
        ("ephpm_kv_setnx('b', 'mine', 60, 'keep');", 0.0),
        ("ephpm_kv_setnx('a', 'again', 60);", 1.0),
    ] {
        let before = host.metric(REMOTE_READS);
        host.run(&format!("{code} ephpm_kv_get('{key}');"));
        assert_eq!(host.metric(REMOTE_READS) - before, remote, "{code}");
    }
    cluster.quit();
}

#[test]
fn the_next_holder_of_a_marker_catches_up_once_and_then_reads_its_copies() {
    let mut cluster = cluster_with_late_copies();
    let lock = cluster.keys_owned_by("host0", "lock", 1).remove(0);
    let counters = cluster.keys_owned_by("host1", "counter", 50).join("','");
    cluster.hosts[2].wait_metric("ephpm_kv_complete", 1.0);
    let under_lock = |function: &str| {
        format!(
            "ephpm_kv_setnx('{lock}', 'mine', 10) or print('taken'); \
            echo array_sum(array_map('{function}', ['{counters}'])); ephpm_kv_del('{lock}');"
        )
    };
    for round in 1..=10 {
        let before = cluster.hosts[2].metric(REMOTE_READS);
        assert_eq!(cluster.hosts[1].run(&under_lock("ephpm_kv_incr")), (50 * round).to_string());
        assert_eq!(cluster.hosts[2].run(&under_lock("ephpm_kv_get")), (50 * round).to_string());
        assert_eq!(cluster.hosts[2].metric(REMOTE_READS) - before, 3.0);
    }
    cluster.quit();
}
