//! Short CLI scripts, several a second, count correctly whether or not their host runs a node.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use support::cluster::{Cluster, specs};
use support::fpm::proc;
use support::host::{Host, Spec, php};
use support::{PATIENCE, number, poll, size};

use crate::web::facts::{Facts, PRINT, UNTIL_READY, errors, printed, wait_value};

/// Scripts per second.
const RATE: u32 = 10;

fn start(spec: &Spec, code: &str) -> Child {
    let mut command = php(spec);
    command.args(["-r", code, "--", "2"]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("php starts")
}

/// Starts [`RATE`] scripts a second for some seconds. Returns their output.
fn run_all(spec: &Spec, code: &str) -> Vec<String> {
    let count = RATE * number("EPHPM_KV_TEST_SECONDS", size(1, 3)) as u32;
    let begun = Instant::now();
    let running: Vec<_> = (0..count)
        .map(|number| {
            let due = Duration::from_secs(1) * number / RATE;
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
            let child = start(spec, code);
            std::thread::spawn(move || {
                let output = child.wait_with_output().expect("its end");
                assert_eq!(errors(&output), "");
                printed(&output)
            })
        })
        .collect();
    running.into_iter().map(|thread| thread.join().expect("a script")).collect()
}

#[test]
fn scripts_share_one_client_when_the_host_has_no_node() {
    let mut cluster = Cluster::new(2);
    let host = cluster.hosts.remove(0);
    let spec = host.spec.clone();
    assert!(host.quit().success());
    cluster.wait_ready();
    let mut script = spec.clone();
    script.ini.insert("role".into(), "auto".into());

    // Occupy the host's port: the scripts must not need it.
    let taken = std::net::TcpListener::bind(("127.0.0.1", spec.port)).expect("the host's port");
    let all = run_all(&script, &format!("ephpm_kv_incr('cron'); {PRINT}"));
    assert_eq!(proc::nodes("host0#").len(), 1, "the scripts' output must end before their node does");
    let node_ids: BTreeSet<String> = all.iter().map(|text| Facts::read(text).node_id).collect();
    assert!(node_ids.len() == 1 && node_ids.iter().all(|id| id.starts_with("host0#")), "{node_ids:?}");
    drop(taken);
    let peer = &mut cluster.hosts[0];
    assert!(proc::port_is_free(spec.port));
    // Hinted handoff also delivers the increments of scripts that finished before they had joined.
    wait_value(&mut [peer], "cron", |value| value == all.len() as i64);
    proc::kill_nodes("host0#");
    peer.wait_ready(1);

    // An idle client leaves.
    script.env.insert("EPHPM_KV_TEST_IDLE_MS".into(), "100".into());
    let output = start(&script, &format!("{UNTIL_READY} {PRINT}")).wait_with_output().expect("its end");
    let node = Facts::read(&printed(&output)).node_pid;
    poll("the client ends", PATIENCE, || proc::has_ended(node).then_some(()).ok_or_else(String::new));
    peer.wait_ready(1);
    cluster.quit();
}

#[test]
fn scripts_attach_when_the_host_has_a_node() {
    let mut cluster = Cluster::new(2);
    let before: Vec<Facts> = cluster.hosts.iter_mut().map(Facts::of).collect();
    let mut script = cluster.hosts[0].spec.clone();
    script.ini.insert("role".into(), "auto".into());
    let [own, others] = ["host0", "host1"].map(|owner| cluster.keys_owned_by(owner, "cron", 1).remove(0));
    let all = run_all(
        &script,
        &format!(
            "foreach (['{own}', '{others}'] as $key) {{ ephpm_kv_incr($key); if (ephpm_kv_degraded()) {{ echo 'degraded '; }} }} {PRINT}"
        ),
    );
    for text in &all {
        assert_eq!(Facts::read(text), before[0]);
    }
    let [one, two] = &mut cluster.hosts[..] else { unreachable!() };
    for key in [own, others] {
        wait_value(&mut [one, two], &key, |value| value == all.len() as i64);
    }
    let after: Vec<Facts> = cluster.hosts.iter_mut().map(Facts::of).collect();
    assert_eq!(after, before, "nobody came or went");
    cluster.quit();
}

#[test]
fn a_script_that_waits_until_it_is_ready_counts_right() {
    let mut cluster = Cluster::new(2);
    let host = cluster.hosts.remove(0);
    let mut script = host.spec.clone();
    assert!(host.quit().success());
    cluster.wait_ready();
    script.ini.insert("role".into(), "auto".into());
    for round in 1..=3 {
        let code = format!("{UNTIL_READY} echo ephpm_kv_incr('patient'), ' ', (int)ephpm_kv_degraded();");
        let output = start(&script, &code).wait_with_output().expect("its end");
        assert_eq!((printed(&output), errors(&output)), (format!("{round} 0"), String::new()));
    }
    proc::kill_nodes("host0#");
    cluster.quit();
}

#[test]
fn the_last_script_delivers_everything_before_it_ends_and_other_settings_replace_its_node() {
    let mut cluster = Cluster::new(2);
    let mut script = cluster.hosts[0].spec.clone();
    assert!(cluster.hosts.remove(0).quit().success());
    script.ini.insert("role".into(), "auto".into());
    let code = format!("ephpm_kv_incr_async('sent'); ephpm_kv_setnx('job', ephpm_kv_lock_token(), 600); {PRINT}");
    let node_of =
        |spec: &Spec| Facts::read(&printed(&start(spec, &code).wait_with_output().expect("its end"))).node_pid;
    let first = node_of(&script);
    script.ini.insert("namespace".into(), "other".into());
    assert_eq!(node_of(&script), first);
    script.ini.extend([("namespace".into(), String::new()), ("timeout_ms".into(), "3000".into())]);
    assert_ne!(node_of(&script), first);
    // The container ends.
    proc::kill_nodes("host0#");
    let left = "echo json_encode([ephpm_kv_get_fresh('sent'), ephpm_kv_get_fresh('job')]);";
    assert_eq!(cluster.hosts[0].run(left), r#"["2",null]"#);
    cluster.quit();
}

#[test]
fn the_node_of_a_script_keeps_its_counts_until_the_cluster_is_up() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let [member, mut script] = <[Spec; 2]>::try_from(specs(2, dir.path())).expect("two hosts");
    script.ini.extend(
        [("role", "auto"), ("join_wait_ms", "0"), ("leave_timeout_ms", "100")].map(|(a, b)| (a.into(), b.into())),
    );
    for expected in ["1", "2"] {
        assert_eq!(
            printed(&start(&script, "echo ephpm_kv_incr('cron');").wait_with_output().expect("its end")),
            expected
        );
    }
    let mut member =
        Host::start(&Spec { ini: member.ini.into_iter().filter(|(name, _)| name != "join").collect(), ..member });
    wait_value(&mut [&mut member], "cron", |value| value == 2);
    proc::kill_nodes("host1#");
}

#[test]
fn scripts_that_find_only_clients_name_the_role() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let mut specs = specs(2, dir.path());
    specs.iter_mut().for_each(|spec| _ = spec.ini.insert("role".into(), "client".into()));
    let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
    poll("the reason", PATIENCE, || {
        let reasons: Vec<String> = hosts.iter_mut().map(|host| host.info().reason).collect();
        if reasons[0].contains("ephpm_kv.role") { Ok(()) } else { Err(format!("{reasons:?}")) }
    });
}
