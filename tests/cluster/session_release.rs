//! A request that ends with an unchanged session does not wait for the release of its lock.

use std::time::Duration;

use support::cluster::Cluster;
use support::{PATIENCE, poll, retry_after_stalls, signal};

const MESSAGES: &str = "ephpm_kv_remote_seconds_count";

/// Starts three hosts with a session at host2. Returns its id, and code that connects to host2 and opens it.
fn start(timeout_ms: &str) -> (Cluster, String, String) {
    let mut cluster = Cluster::with(3, |spec| {
        let settings = [
            ("runtime", "process"),
            ("timeout_ms", timeout_ms),
            ("timeout_max_ms", timeout_ms),
            ("session_lock_ttl", "600"),
        ];
        spec.ini.extend(settings.map(|(name, value)| (name.into(), value.into())));
    });
    let host = &mut cluster.hosts[0];
    let id = (0..).map(|at| format!("v{at}")).find(|id| host.owner(id) == "host2").unwrap();
    host.run(&format!("ephpm_kv_set('session:{{{id}}}', 'n|i:7;', 600);"));
    let open = format!(
        "for ($i = 0; $i < 10; $i++) {{ ephpm_kv_get_fresh('{id}'); }}
        use_sessions(); session_id('{id}'); session_start(); echo $_SESSION['n'];"
    );
    poll("one answer for a session", PATIENCE, || {
        let before = host.metric(MESSAGES);
        let said = host.run_in_child(&open);
        let answers = host.metric(MESSAGES) - before - 10.0;
        if said == "7" && answers == 1.0 { Ok(()) } else { Err(format!("{said} after {answers} answers")) }
    });
    (cluster, id, open)
}

#[test]
fn the_next_request_gets_the_session_on_any_host() {
    let (mut cluster, id, open) = start("2000");
    let check = format!("{open} echo (int) ephpm_kv_degraded(), (int) ephpm_kv_exists('session:{{{id}}}:lock');");
    for host in [0, 1, 0, 0, 2, 1, 2].repeat(5) {
        assert_eq!(cluster.hosts[host].run_in_child(&check), "701");
    }
}

#[test]
fn the_node_repeats_a_release_that_the_owner_has_dropped() {
    let (mut cluster, id, open) = start("200");
    let owner: i32 = cluster.hosts[2].eval("ephpm_kv_info()['node_pid']").parse().unwrap();
    retry_after_stalls("the session opens", || {
        let said = cluster.hosts[0].run_in_child(&format!("{open} exec('kill -STOP {owner}');"));
        // After this pause the owner refuses the release as too old.
        std::thread::sleep(Duration::from_millis(400));
        signal(owner, libc::SIGCONT);
        if said == "7" { Ok(()) } else { Err(said) }
    });
    cluster.hosts[2].becomes(&format!("ephpm_kv_exists('session:{{{id}}}:lock')"), "false");
}
