//! The default log names each node that was killed, and no node that has ended in order.

use support::fpm::master::Fpm;
use support::fpm::{becomes, plans, proc, standalone};
use support::{PATIENCE, poll};

const KILLED: &str = "WARN the previous node was killed or has crashed";

fn next_node(host: &Fpm, old: u32) -> u32 {
    becomes(
        &host.client(0),
        &format!("ephpm_kv_incr('n') && in_array(ephpm_kv_info()['node_pid'], [0, {old}])"),
        "false",
    );
    host.client(0).node_pid()
}

#[test]
fn each_killed_node_is_logged_and_a_reload_is_not() {
    for plan in [plans(1).remove(0), standalone()] {
        let mut host = Fpm::start(&plan.set("log_level", "warn"));
        let first = next_node(&host, 0);
        host.plan.ini.insert("sweep_interval".into(), "5".into());
        host.reload();
        let mut node = next_node(&host, first);
        for kills in 1..=2 {
            let named = format!("pid={node}");
            proc::signal(node, libc::SIGKILL);
            node = next_node(&host, node);
            let is_logged = || host.log().lines().any(|line| line.contains(KILLED) && line.ends_with(&named));
            poll("the warning", PATIENCE, || is_logged().then_some(()).ok_or_else(|| host.log()));
            assert_eq!(host.log().matches(KILLED).count(), kills, "{}", host.log());
        }
    }
}
