//! A `setnx`, `cas` or `append` that answered `false` leaves nothing behind.

use support::cluster::Cluster;
use support::{PATIENCE, poll};

#[test]
fn a_conditional_write_applied_after_its_timeout_is_undone() {
    // Only the caller has a short timeout, so the owner still accepts the late call.
    let mut cluster = Cluster::with_impatient(3, "host0", 100);
    let keys = cluster.keys_owned_by("host1", "late", 4);
    let cases = [
        ("ephpm_kv_setnx($k, '1', 600)", "null"),
        ("ephpm_kv_cas($k, 'old', 'new')", "'old'"),
        ("ephpm_kv_cas($k, 'old', null)", "'old'"),
        ("ephpm_kv_append($k, 'er') || ephpm_kv_append($k, 'st')", "'old'"),
    ];
    for (key, (call, before)) in keys.iter().zip(cases) {
        cluster.hosts[1].run(&format!("ephpm_kv_cas('{key}', null, {before}, 600);"));
        cluster.hosts[1].stop();
        let said = cluster.hosts[0].run(&format!("$k = '{key}'; var_export({call});"));
        cluster.hosts[1].signal(libc::SIGCONT);
        assert!(said.ends_with("false"), "{said}");
        // This follows the late call on its connection.
        let answered = format!("ephpm_kv_cas('{key}', 'never', 'x'); var_export(ephpm_kv_degraded());");
        poll("the owner answers", PATIENCE, || {
            Some(cluster.hosts[0].run(&answered)).filter(|said| said != "false").map_or(Ok(()), Err)
        });
        let look = format!("var_export(ephpm_kv_get('{key}') === {before} && ephpm_kv_ttl('{key}') !== -1);");
        poll(call, PATIENCE, || {
            let said: Vec<String> = cluster.hosts.iter_mut().map(|host| host.run(&look)).collect();
            if said == ["true"; 3] { Ok(()) } else { Err(format!("{said:?}")) }
        });
    }
    cluster.quit();
}
