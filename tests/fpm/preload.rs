//! An `opcache.preload` script, which runs before workers are forked, counts once, and the node is a worker's.

use support::fpm::master::{Fpm, Plan};
use support::fpm::{is_root, need_root, plans, proc, ready};
use support::{PATIENCE, poll};

/// The counter that the preloaded script adds 1 to.
const KEY: &str = "preload";

fn preloading(plan: Plan, dir: &std::path::Path, user: Option<&str>) -> Plan {
    let script = dir.join("www/preload.php");
    let mut plan = plan.php(&["zend_extension=opcache.so", "opcache.enable=1"]);
    plan.php.push(format!("opcache.preload={}", script.display()));
    plan.php.extend(user.map(|user| format!("opcache.preload_user={user}")));
    plan
}

fn check(user: Option<&str>) {
    let dir = tempfile::TempDir::new().expect("a directory");
    let plan = preloading(plans(1).remove(0), dir.path(), user);
    let host = Fpm::start_in(&plan, dir);
    let client = host.client(0);
    ready(std::slice::from_ref(&client), 1);
    assert_eq!(proc::status(host.master(), "Threads"), "1", "no thread in the master");
    assert_eq!(proc::status(client.node_pid(), "Uid"), proc::status(host.workers()[0], "Uid"));
    poll("the preload increment reaches its owner", PATIENCE, || {
        let (count, pending) = (client.count(KEY), client.metric("ephpm_kv_shares_pending"));
        if (count, pending) == (1, 0.0) { Ok(()) } else { Err(format!("{count}, shares pending: {pending}")) }
    });
    assert_eq!(client.body(support::fpm::client::Request::new("preloaded.php")), "2", "its class is there");
    assert_eq!(client.incr(KEY), (3, false));
    host.stop(libc::SIGQUIT);
}

#[test]
fn preloading_counts_once() {
    // Under root, PHP requires a preload user. With "root" it does not switch users.
    check(is_root().then_some("root"));
}

#[test]
fn preloading_as_another_user_counts_once_as_root() {
    need_root();
    check(Some("www-data"));
}
