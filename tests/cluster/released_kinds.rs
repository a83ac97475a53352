//! Kept values and markers in a cluster with a host of release 0.3.0, which has neither kind.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::{MODULE_VARIABLE, released_module};
use support::poll;

#[test]
fn the_released_module_holds_kept_values_and_markers_as_locks() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("replicate_ms".into(), "1000".into());
        if spec.name == "host0" {
            spec.env.insert(MODULE_VARIABLE.into(), released_module("0.3.0").display().to_string());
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
    for (host, expected) in [(0, r#"{"locks":120}"#), (2, r#"{"locks":40,"keep":40,"markers":40}"#)] {
        poll("all copies", Duration::from_secs(15), || {
            let found = cluster.hosts[host].run(entries);
            if found == expected { Ok(()) } else { Err(found) }
        });
    }

    // The released host cannot be asked to catch up, so the next holder of a marker reads all its keys there.
    let lock = cluster.keys_owned_by("host1", "lock", 1).remove(0);
    for (host, function) in [(0, "incr"), (2, "get")] {
        let each = for_all(&format!("echo ephpm_kv_{function}($k . 'b');"));
        let code = format!("ephpm_kv_setnx('{lock}', 'mine', 60); {each} ephpm_kv_del('{lock}');");
        assert_eq!(cluster.hosts[host].run(&code), "4".repeat(30));
    }
    cluster.quit();
}
