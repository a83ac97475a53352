//! `ephpm_kv_incr_async()` for the keys of other hosts: the order of calls, and exact sums after kills and stops.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, assert_in_time, number, poll, signal, size};
use tempfile::TempDir;

fn with_node_processes(count: usize) -> Cluster {
    Cluster::with(count, |spec| _ = spec.ini.insert("runtime".into(), "process".into()))
}

fn node_of(host: &mut Host) -> i32 {
    host.run("echo ephpm_kv_info()['node_pid'];").parse().expect("a process")
}

fn kill_node(node: i32) {
    signal(node, libc::SIGKILL);
    poll("the node is gone", PATIENCE, || match std::fs::read_to_string(format!("/proc/{node}/status")) {
        Ok(status) if !status.contains("zombie") || !status.contains("Threads:\t1\n") => Err(status),
        _ => Ok(()),
    });
}

fn lost(host: &mut Host) -> i64 {
    let of = |reason| host.metric(&format!("ephpm_kv_lost_total{{reason=\"{reason}\"}}"));
    ["window_ended", "deleted", "not_countable", "absent", "unresolved", "memory_full"].into_iter().map(of).sum::<f64>()
        as i64
}

#[test]
fn a_call_does_not_wait_for_a_paused_owner_and_counts_once() {
    let mut cluster = with_node_processes(3);
    let key = cluster.keys_owned_by("host1", "paused", 1).remove(0);
    let owner = node_of(&mut cluster.hosts[1]);
    signal(owner, libc::SIGSTOP);
    // The calls span more ticks than a key has cells.
    let code = format!("for ($i = 0; $i < 60; $i++, usleep(8_000)) ephpm_kv_incr_async('{key}', 2, 600);");
    let begun = Instant::now();
    assert_eq!(cluster.hosts[0].run(&code), "");
    assert_in_time("60 increments, 8 ms apart", begun.elapsed(), Duration::from_secs(1));
    poll("the amount that was sent is unresolved", PATIENCE, || match cluster.hosts[0].metric("ephpm_kv_unresolved") {
        2.0.. => Ok(()),
        less => Err(less.to_string()),
    });
    signal(owner, libc::SIGCONT);
    cluster.wait_value(&key, 120);
    assert_eq!(cluster.hosts[2].run(&format!("echo round(ephpm_kv_ttl('{key}'), -2);")), "600");
    cluster.quit();
}

#[test]
fn later_calls_of_the_host_come_after_it() {
    // No tick sends the amounts during the test.
    let mut cluster = Cluster::with(2, |spec| _ = spec.ini.insert("replicate_ms".into(), "1000".into()));
    let key = cluster.keys_owned_by("host1", "order", 1).remove(0);
    let steps = [
        ("", "\"5\""),
        ("ephpm_kv_del($k);", "null"),
        ("ephpm_kv_set($k, '100');", "\"100\""),
        ("ephpm_kv_del($k); ephpm_kv_incr_async($k);", "\"1\""),
        ("echo json_encode(ephpm_kv_expire($k, 60));", "true\"5\""),
        ("echo json_encode(ephpm_kv_setnx($k, 'v'));", "false\"5\""),
        ("ephpm_kv_del_prefix('order');", "null"),
        ("ephpm_kv_flush_all();", "null"),
    ];
    for (step, expected) in steps {
        let code = format!(
            "$k = '{key}'; ephpm_kv_del($k); ephpm_kv_incr_async($k, 5); {step} echo json_encode(ephpm_kv_get_fresh($k));"
        );
        assert_eq!(cluster.hosts[0].run(&code), expected, "{step}");
    }
    cluster.quit();
}

#[test]
fn more_keys_than_cells_and_long_keys_are_counted() {
    let mut cluster = Cluster::new(2);
    let keys = "$keys = array_map(fn($i) => str_pad(\"k$i\", $i % 200, '-'), range(1, 3000));";
    cluster.hosts[0].run(&format!("{keys} foreach ([...$keys, ...$keys] as $k) ephpm_kv_incr_async($k);"));
    let values = format!("{keys} echo json_encode(array_count_values(array_map('ephpm_kv_get_fresh', $keys)));");
    assert_eq!(cluster.hosts[0].run(&values), r#"{"2":3000}"#);
    cluster.quit();
}

#[test]
fn a_refusal_at_the_owner_is_logged_and_counted() {
    let mut cluster = Cluster::new(2);
    let key = cluster.keys_owned_by("host1", "text", 1).remove(0);
    let host = &mut cluster.hosts[0];
    assert_eq!(host.run(&format!("ephpm_kv_set('{key}', 'text'); ephpm_kv_incr_async('{key}', 7);")), "");
    poll("the refusal is logged", PATIENCE, || match host.spec.stderr() {
        log if log.lines().any(|line| line.contains(&key) && line.contains("is not an integer")) => Ok(()),
        log => Err(log),
    });
    assert_eq!(lost(host), 7);
    cluster.quit();
}

#[test]
fn a_host_that_leaves_delivers_what_waits() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("replicate_ms".into(), "1000".into()));
    let key = cluster.keys_owned_by("host0", "leave", 1).remove(0);
    let mut leaver = cluster.hosts.pop().expect("host2");
    leaver.run(&format!("ephpm_kv_incr_async('{key}', 11);"));
    assert!(leaver.quit().success());
    cluster.wait_value(&key, 11);
    cluster.quit();
}

#[test]
fn a_snapshot_has_what_a_killed_node_has_left() {
    let files = TempDir::new().expect("a directory");
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("runtime".into(), "process".into());
        spec.ini.insert("snapshot".into(), files.path().join(&spec.name).display().to_string());
    });
    let key = cluster.keys_owned_by("host0", "saved", 1).remove(0);
    let mut host = cluster.hosts.pop().expect("host2");
    let (node, spec) = (node_of(&mut host), host.spec.clone());
    signal(node, libc::SIGSTOP);
    host.run(&format!("ephpm_kv_incr_async('{key}', 11);"));
    kill_node(node);
    assert!(host.quit().success());
    assert_eq!(cluster.hosts[0].get(&key), 0);
    cluster.hosts.push(Host::start(&spec));
    cluster.wait_ready();
    cluster.wait_value(&key, 11);
    cluster.quit();
}

#[test]
fn a_script_delivers_what_waits_before_it_moves_to_a_new_segment() {
    let mut cluster = with_node_processes(3);
    let key = cluster.keys_owned_by("host0", "moved", 1).remove(0);
    let old = cluster.hosts.pop().expect("host2");
    let mut script = Host::start(&old.spec);
    let node = node_of(&mut script);
    signal(node, libc::SIGSTOP);
    script.run(&format!("ephpm_kv_incr_async('{key}', 11);"));
    kill_node(node);
    cluster.hosts.push(Host::start(&old.spec));
    cluster.wait_ready();
    poll("the amount is at its owner", PATIENCE, || {
        script.get(&key);
        match cluster.hosts[0].get(&key) {
            11 => Ok(()),
            other => Err(other.to_string()),
        }
    });
}

/// A child notes each call after it has returned. So a kill leaves at most one call that counts and is not noted.
const WORKER: &str = "
    if (($pid = pcntl_fork()) === 0) {
        pcntl_alarm(120);
        $noted = fopen(DIRECTORY . '/calls-' . getmypid(), 'w');
        for ($calls = 1; true; $calls++) {
            ephpm_kv_incr_async('sum:' . $calls % 30);
            fseek($noted, 0);
            fwrite($noted, (string)$calls);
            $calls % BURST === 0 && usleep(1_000);
        }
    }
    echo $pid;";

#[test]
fn sums_are_exact_while_processes_and_nodes_are_killed() {
    let mut cluster = with_node_processes(3);
    let directory = TempDir::new().expect("a directory");
    let worker = WORKER.replace("DIRECTORY", &format!("'{}'", directory.path().display()));
    let worker = worker.replace("BURST", size("4", "100"));
    let start = |host: &mut Host| -> i32 { host.run(&worker).parse().expect("a process") };
    let kill = |host: &mut Host, pid: i32| {
        signal(pid, libc::SIGKILL);
        host.run(&format!("pcntl_waitpid({pid}, $status);"));
    };
    let mut workers: Vec<i32> = cluster.hosts.iter_mut().map(start).collect();
    let (node_kills, mut worker_kills) = (number("EPHPM_KV_TEST_SECONDS", size(3, 6)) as usize, 3);
    for place in (0..3).cycle().take(node_kills) {
        let host = &mut cluster.hosts[place];
        let node = node_of(host);
        signal(node, libc::SIGKILL);
        poll("the host has a new node", PATIENCE, || {
            kill(host, workers[place]);
            (workers[place], worker_kills) = (start(host), worker_kills + 1);
            if [0, node].contains(&node_of(host)) { Err("none yet".into()) } else { Ok(()) }
        });
        cluster.wait_ready();
    }
    let noted = || -> i64 {
        let files = std::fs::read_dir(directory.path()).expect("a directory").map(|file| file.expect("a file").path());
        files.map(|file| std::fs::read_to_string(file).expect("a file").parse().unwrap_or(0)).sum()
    };
    poll("enough calls", PATIENCE, || if noted() > 10_000 { Ok(()) } else { Err(noted().to_string()) });
    cluster.hosts.iter_mut().zip(workers).for_each(|(host, pid)| kill(host, pid));

    let noted = noted();
    let keys: Vec<String> = (0..30).map(|number| format!("sum:{number}")).collect();
    let (sum, lost) = poll("all amounts have arrived", PATIENCE, || {
        let sum: i64 = cluster.settled(keys.iter().map(String::as_str)).values().sum();
        let lost: i64 = cluster.hosts.iter_mut().map(lost).sum();
        if sum + lost >= noted { Ok((sum, lost)) } else { Err(format!("{sum} and {lost} lost, of {noted}")) }
    });
    println!("{noted} calls, sum {sum}, {lost} lost; {node_kills} nodes and {worker_kills} processes killed");
    assert!(sum <= noted + worker_kills, "{sum} of {noted}: counted twice");
    // Only a call that found the buffer full can be lost, when its node dies with it.
    assert!(lost <= node_kills as i64, "{lost} lost");
    cluster.quit();
}
