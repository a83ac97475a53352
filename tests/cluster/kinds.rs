//! Kept values and markers in a cluster.

use support::cluster::Cluster;
use support::host::oldest_peer_module;
use support::{PATIENCE, poll};

#[test]
fn kept_values_and_markers_have_their_kinds_on_all_hosts() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("replicate_ms".into(), "1000".into());
        if spec.name == "host0" {
            spec.load(&oldest_peer_module());
        }
    });
    // So many calls go through the node first, and then straight to their owner.
    let tags = ["host0", "host1", "host2"].map(|owner| cluster.keys_owned_by(owner, "tag", 10).join("','"));
    let for_all = |code: &str| format!("foreach (['{}'] as $t) {{ $k = '{{' . $t . '}}'; {code} }}", tags.join("','"));
    let write = "ephpm_kv_set($k . 'a', 'text', 0, 'keep') && ephpm_kv_append($k . 'a', '!', 'keep') \
        && ephpm_kv_incr($k . 'b', 1, 'keep') && ephpm_kv_incr_within($k . 'b', 1, 0, 5, 0, 'keep') \
        && ephpm_kv_setnx($k . 'c', 'yes', 600, 'marker') && !ephpm_kv_degraded() or print($k);";
    assert_eq!(cluster.hosts[1].run(&for_all(write)), "");
    let read = "echo ephpm_kv_get_fresh($k . 'a'), ephpm_kv_incr($k . 'b'), (int)ephpm_kv_setnx($k . 'd', 'yes', 600);";
    assert_eq!(cluster.hosts[0].run(&for_all(read)), "text!31".repeat(30));

    let entries = "echo json_encode(array_filter(array_map(fn($it) => $it['entries'], ephpm_kv_info()['memory'])));";
    for host in [0, 2] {
        poll("all copies", PATIENCE, || {
            let found = cluster.hosts[host].run(entries);
            if found == r#"{"keep":60,"markers":60}"# { Ok(()) } else { Err(found) }
        });
    }

    // The next holder of a marker reads the writes of the one before, although copies are a second late.
    let lock = cluster.keys_owned_by("host1", "lock", 1).remove(0);
    for (host, function) in [(0, "incr"), (2, "get")] {
        let each = for_all(&format!("echo ephpm_kv_{function}($k . 'b');"));
        let code = format!("ephpm_kv_setnx('{lock}', 'mine', 60); {each} ephpm_kv_del('{lock}');");
        assert_eq!(cluster.hosts[host].run(&code), "4".repeat(30));
    }
    cluster.quit();
}
