//! A secret file with a comment, which release 0.2.0 takes for the secret.

use std::fs::{self, Permissions};
use std::iter::repeat;
use std::os::unix::fs::PermissionsExt;

use support::fpm::client::Client;
use support::fpm::master::{Fpm, Plan};
use support::fpm::{becomes, plans, ready, start_all};
use support::host::{LAST_RELEASE, module, released_module};
use support::{PATIENCE, poll};
use tempfile::NamedTempFile;

const COMMENT: &str = "# Ansible managed";
const SECRET: &str = "Xb0pN6u1c8Jw4hT2sKq9vLd3mR7yGfA5zE+iWo/UnCk=";

/// Gives the host a file of its own with these lines.
fn with_file(plan: Plan, lines: &[&str]) -> (Plan, NamedTempFile) {
    let file = NamedTempFile::new().expect("a file");
    fs::set_permissions(file.path(), Permissions::from_mode(0o600)).expect("permissions");
    fs::write(file.path(), lines.join("\n")).expect("the secret");
    (plan.set("secret_file", &file.path().to_string_lossy()), file)
}

/// Asserts that a host with the comment and another secret cannot join.
fn assert_stranger_stays_out(member: &Fpm) {
    let plan = plans(1).remove(0).set("join", &member.plan.ini["bind"]).set("join_wait_ms", "0");
    // A released stranger encrypts with the comment.
    let (plan, _file) = with_file(Plan { module: released_module("0.2.0"), ..plan }, &[COMMENT, "another secret"]);
    let stranger = Fpm::start(&plan);
    becomes(&stranger.client(0), "str_contains(ephpm_kv_info()['reason'], 'another secret')", "true");
}

/// Follows the steps of `docs/UPGRADING.md`.
#[test]
fn a_cluster_of_the_released_module_gets_rid_of_a_comment_as_its_secret_host_by_host() {
    let released = |plan| with_file(Plan { module: released_module("0.2.0"), ..plan }, &[COMMENT, SECRET]);
    let (plans, files): (Vec<Plan>, Vec<NamedTempFile>) = plans(3).into_iter().map(released).unzip();
    let mut hosts = start_all(&plans);
    let clients: Vec<Client> = hosts.iter().map(|host| host.client(0)).collect();
    let mut rounds = 0;
    let mut assert_one_cluster = |hosts: &[Fpm]| {
        ready(&clients, 3);
        rounds += 1;
        for owner in hosts {
            let key = clients[0].keys_owned_by(&owner.plan.name, &format!("round{rounds}"), 1).remove(0);
            let counts: Vec<i64> = clients.iter().map(|client| client.incr(&key).0).collect();
            assert_eq!(counts, [1, 2, 3], "{key}");
        }
        // Open connections keep their keys, but each datagram shows whether the hosts accept each other's.
        hosts.iter().for_each(|host| assert!(!host.log().contains("dropped a gossip datagram"), "{}", host.log()));
    };
    for (host, file) in hosts.iter().zip(&files) {
        fs::write(file.path(), [SECRET, COMMENT].join("\n")).expect("the secret");
        host.reload();
        poll("the node has the new order", PATIENCE, || {
            if host.log().contains("the secrets have changed") { Ok(()) } else { Err(host.log()) }
        });
        assert_one_cluster(&hosts);
    }
    let modules = [released_module(LAST_RELEASE), module()];
    for (module, (turn, file)) in modules.iter().flat_map(|module| repeat(module).zip(files.iter().enumerate())) {
        // An upgraded host may have its comment on top again.
        fs::write(file.path(), [COMMENT, SECRET].join("\n")).expect("the secret");
        let mut stopped = hosts.remove(turn).terminate();
        stopped.plan.module = module.clone();
        hosts.insert(turn, stopped.start());
        assert_one_cluster(&hosts);
    }
    assert!(hosts.iter().all(|host| !host.log().contains("weak secret")));
    assert_stranger_stays_out(&hosts[0]);
}

#[test]
fn a_weak_secret_works_and_is_logged_without_its_text() {
    for (lines, words) in
        [(&["changeme"][..], "secret 1 is too short"), (&[COMMENT, SECRET, "Managed by Puppet"], "secret 2 has blanks")]
    {
        let (plan, file) = with_file(plans(1).remove(0), lines);
        let log = start_all(&[plan])[0].log();
        let expected = format!("weak secret: ephpm_kv.secret_file {}: {words}", file.path().display());
        assert_eq!(log.matches(&expected).count(), 1, "{log}");
        assert!(lines.iter().all(|line| !log.contains(line)), "{log}");
    }
}
