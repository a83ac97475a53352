//! The log and timeout settings take effect.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use support::cluster::{Cluster, specs};
use support::fpm::need_own_namespaces;
use support::host::{Host, Value};
use support::{PATIENCE, retry_after_stalls};
use tempfile::TempDir;

#[test]
fn every_host_logs_to_its_file_by_its_level() {
    let dir = TempDir::new().expect("a directory");
    let levels = ["error", "warn", "info"];
    let cluster = Cluster::with(3, |spec| {
        let index: usize = spec.name[4..].parse().expect("a number");
        spec.ini.insert("log".into(), dir.path().join(&spec.name).display().to_string());
        spec.ini.insert("log_level".into(), levels[index].into());
    });
    let specs: Vec<_> = cluster.hosts.iter().map(|host| host.spec.clone()).collect();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("a log");
    for (name, hidden) in [("host0", ["WARN", "INFO"].as_slice()), ("host1", &["INFO"])] {
        let log = read(name);
        for level in hidden {
            assert!(!log.contains(&format!(" {level} ")), "{name}: {log}");
        }
    }
    assert!(read("host2").contains(" INFO "), "{}", read("host2"));
    for name in ["host0", "host1", "host2"] {
        for line in read(name).lines() {
            assert!(line.starts_with("ephpm_kv: 2"), "{name}: {line}");
        }
    }
    for spec in &specs {
        assert_eq!(spec.stderr(), "", "{}: the file has it", spec.name);
    }
    cluster.quit();
}

/// Gives the test's mount namespace a `/dev` without `/dev/log`.
fn hide_the_system_log() {
    need_own_namespaces();
    let dir = TempDir::new().expect("a directory");
    let script = "mount -t tmpfs dev $0 && cp -a /dev/null /dev/urandom $0 && mount --move $0 /dev";
    assert!(Command::new("sh").args(["-c", script]).arg(dir.path()).status().expect("sh runs").success());
}

#[test]
fn syslog_gets_whole_lines_and_may_be_absent_in_namespaces() {
    hide_the_system_log();
    let dir = TempDir::new().expect("a directory");
    let mut spec = specs(1, dir.path()).remove(0);
    spec.ini.insert("log".into(), "syslog".into());
    spec.ini.insert("join".into(), "no-such-host.invalid:7400".into());
    let mut host = Host::start(&spec);
    assert_eq!(host.incr("syslog", 1), (1, true), "a script counts wherever it may log");
    assert!(host.quit().success());

    let log = UnixDatagram::bind("/dev/log").expect("/dev/log is free");
    log.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    std::fs::write(spec.stderr_path(), "").expect("an empty file");
    let mut host = Host::start(&spec);
    assert_eq!(host.incr("syslog", 1), (1, true));
    let mut buffer = [0; 2_048];
    let line = loop {
        let length = log.recv(&mut buffer).expect("a line");
        let line = String::from_utf8_lossy(&buffer[..length]).into_owned();
        assert!(line.starts_with(&format!("<28>ephpm_kv[{}]: ", host.nodes()[0])), "{line}");
        if line.contains("no-such-host.invalid") {
            break line;
        }
    };
    println!("{line}");
    assert_eq!(spec.stderr(), "");
    assert!(host.quit().success());
}

#[test]
fn a_call_waits_for_a_paused_owner_up_to_its_timeout() {
    for timeout_ms in [20, 30_000] {
        retry_after_stalls(&format!("a timeout of {timeout_ms} ms"), || {
            let mut cluster = Cluster::with_impatient(2, "host0", timeout_ms);
            let key = cluster.keys_owned_by("host1", "deadline", 1).remove(0);
            cluster.hosts[1].incr(&key, 1);
            cluster.wait_value(&key, 1);
            cluster.hosts[1].stop();
            let [caller, owner] = &mut cluster.hosts[..] else { unreachable!() };
            let (answer, has_waited) = std::thread::scope(|scope| {
                let call = scope.spawn(|| caller.call("ephpm_kv_incr", &[Value::text(&key)]));
                std::thread::sleep(Duration::from_millis(300));
                let has_waited = !call.is_finished();
                owner.signal(libc::SIGCONT);
                (call.join().expect("an answer"), has_waited)
            });
            assert_eq!(answer.value, Value::Int(2), "{timeout_ms} ms");
            cluster.wait_value(&key, 2);
            cluster.quit();
            let is_long = timeout_ms > 300;
            if has_waited == is_long && answer.degraded != is_long { Ok(()) } else { Err(format!("{answer:?}")) }
        });
    }
}

#[test]
fn degraded_calls_log_a_warning_and_a_normal_start_does_not() {
    let dir = TempDir::new().expect("a directory");
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("log".into(), dir.path().join(&spec.name).display().to_string());
        spec.ini.insert("log_level".into(), "warn".into());
    });
    let read = || std::fs::read_to_string(dir.path().join("host0")).expect("a log");
    assert!(!read().contains("catching up"), "nothing is wrong: {}", read());
    let key = cluster.keys_owned_by("host2", "warn", 1).remove(0);
    let before = read().len();
    cluster.hosts.pop().expect("host2").kill();
    let (_, degraded) = cluster.hosts[0].incr(&key, 1);
    assert!(degraded);
    support::poll("a line warns", PATIENCE, || {
        let log = read()[before..].to_string();
        if log.contains("WARN") && log.contains("degraded") { Ok(()) } else { Err(log) }
    });
    cluster.quit();
}
