//! CLI scripts with the settings of a php-fpm host attach to that host.

use std::os::unix::process::CommandExt;

use support::fpm::load::{Load, Work};
use support::fpm::master::php;
use support::fpm::{need_root, plans, proc, settled, start_all};
use support::{number, seed};

#[test]
fn cron_scripts_attach_to_the_host() {
    let hosts = start_all(&plans(2));
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let before: Vec<_> = clients.iter().map(|client| client.info()).collect();
    let [own, others] = [0, 1].map(|owner| clients[0].keys_owned_by(&hosts[owner].plan.name, "cron", 1).remove(0));
    let work = Work { keys: vec![own.clone(), others.clone()], per_request: 5, seed: seed() };
    let load = Load::start(&clients, &work);
    load.wait_for(100);
    let scripts = number("EPHPM_KV_SCRIPTS", 20);
    let script = support::sources::root().join("tests/php/fpm/cron.php");
    for _ in 0..scripts {
        let output = php(hosts[0].path()).arg(&script).args([&own, &others]).output().expect("php runs");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && said.is_empty(), "{}: {printed}{said}", output.status);
        let expected = format!("{} {} {} counted", before[0].node_id, before[0].node_pid, before[0].origin);
        assert_eq!(printed, expected);
    }
    let mut ledger = load.stop();
    for key in [own, others] {
        ledger.tallies.entry(key).or_default().completed += scripts as i64;
    }
    let finals = settled(&clients, &ledger.keys());
    ledger.check(&finals, 0);
    ledger.exact();
    for (client, before) in clients.iter().zip(before) {
        let after = client.info();
        assert_eq!((after.epoch, after.live), (before.epoch, before.live), "{}: nobody came or went", client.name);
    }
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}

/// Only root can read the secret file. The master reads it before the workers drop privileges.
#[test]
fn a_script_that_may_not_read_the_secret_takes_part_through_the_hosts_node_as_root() {
    need_root();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "hush\n").expect("the secret");
    let path = file.path().to_string_lossy().into_owned();
    let plans: Vec<_> = plans(2).into_iter().map(|plan| plan.set("secret_file", &path)).collect();
    let hosts = start_all(&plans);
    let client = hosts[0].client(0);
    let [own, others] = [0, 1].map(|owner| client.keys_owned_by(&hosts[owner].plan.name, "secret", 1).remove(0));
    let user = proc::status(hosts[0].workers()[0], "Uid").split_whitespace().next().expect("a user").parse();
    let mut script = php(hosts[0].path());
    script.arg(hosts[0].path().join("www/cron.php")).args([&own, &others]).uid(user.expect("a number"));
    let output = script.output().expect("php runs");
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    let info = client.info();
    assert_eq!(printed, format!("{} {} {} counted", info.node_id, info.node_pid, info.origin));
    assert_eq!((client.incr(&own), hosts[1].client(0).incr(&others)), ((2, false), (2, false)));
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}
