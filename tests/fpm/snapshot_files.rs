//! The snapshot's file: its permissions, its one writer, and what happens if it or its disk is bad.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use support::fpm::master::{Fpm, Plan, Pool, php, php_fpm};
use support::fpm::{becomes, need_root, next_snapshot, proc, snapshot_path, standalone};
use support::{PATIENCE, poll};
use tempfile::TempDir;

/// A host at the default log level, whose snapshot is in a directory that its workers may write.
fn with_file() -> (Plan, PathBuf, TempDir) {
    let dir = TempDir::new().expect("a directory");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("permissions");
    let file = dir.path().join("keys");
    (standalone().set("snapshot", &file.to_string_lossy()).set("log_level", "warn"), file, dir)
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path()).collect()
}

fn has_one_line(log: &str, words: &str) {
    let lines: Vec<&str> =
        log.lines().filter(|line| line.contains("ephpm_kv") && !line.contains("loaded the snapshot")).collect();
    assert!(lines.len() == 1 && lines[0].contains(words) && !log.contains("hush"), "{words}: {log}");
}

#[test]
fn a_bad_file_gives_one_line_and_is_kept() {
    let (plan, file, dir) = with_file();
    let written_by = |plan: &Plan| {
        let host = Fpm::start(plan);
        host.client(0).eval("array_map(fn($i) => ephpm_kv_set(\"hush$i\", 'hush'), range(1, 5000))");
        host.terminate();
        let bytes = fs::read(&file).expect("a snapshot");
        fs::remove_file(&file).expect("a file");
        bytes
    };
    let good = written_by(&plan);
    let with = |at: usize, bytes: &[u8]| [&good[..at], bytes, &good[at + bytes.len()..]].concat();
    for (bytes, words) in [
        (Vec::new(), "it is cut off after 0 bytes"),
        (good[..30].to_vec(), "it is cut off after 30 bytes"),
        (good[..100_000].to_vec(), "it is cut off after 100000 bytes"),
        (good[..good.len() - 12].to_vec(), "it is cut off"),
        (with(12, &[0xff; 4]), "it is cut off"),
        (b"REDIS0011 hush".to_vec(), "it is not a snapshot"),
        (vec![0; good.len()], "it is not a snapshot"),
        (with(8, &[2]), "it has format 2"),
        (with(26, b"?"), "it is damaged"),
        (with(150_000, &[0; 4_096]), "it is damaged"),
        (good.repeat(2), "it is damaged"),
        (written_by(&plan.clone().set("cluster_id", "shop")), "it belongs to the cluster \"shop\""),
    ] {
        fs::write(&file, &bytes).expect("a file");
        let host = Fpm::start(&plan);
        assert_eq!(host.client(0).eval("[ephpm_kv_info()['entries'], ephpm_kv_incr('n')]"), "[0,1]", "{words}");
        has_one_line(&host.log(), words);
        host.terminate();
        fs::remove_file(&file).expect("a new snapshot");
        let [kept] = &files_in(dir.path())[..] else { panic!("{words}: {:?}", files_in(dir.path())) };
        assert!(fs::read(kept).expect("the file") == bytes && fs::remove_file(kept).is_ok(), "{words}");
    }
    fs::create_dir(&file).expect("a directory");
    let host = Fpm::start(&plan);
    host.client(0).incr("n");
    has_one_line(&host.log(), "it is not a regular file");
    host.terminate();
    assert!(file.is_dir());
}

#[test]
fn a_snapshot_that_does_not_fit_is_loaded_in_part_and_kept() {
    let (plan, _, dir) = with_file();
    let host = Fpm::start(&plan);
    host.client(0).eval("count(array_map(fn($i) => ephpm_kv_incr(\"n$i\"), range(1, 60000)))");
    host.terminate();
    let host = Fpm::start(&plan.set("memory", "4M"));
    assert_eq!(host.client(0).eval("ephpm_kv_info()['entries'] > 30000"), "true");
    has_one_line(&host.log(), "does not fit in ephpm_kv.memory");
    assert!(files_in(dir.path()).iter().any(|path| path.to_string_lossy().contains(".rejected-")));
}

#[test]
fn a_reload_into_too_little_memory_keeps_all_keys_in_a_file() {
    let (plan, file, dir) = with_file();
    let mut host = Fpm::start(&plan);
    host.client(0).eval("count(array_map(fn($i) => ephpm_kv_incr(\"n$i\"), range(1, 60000)))");
    host.plan.ini.insert("memory".into(), "4M".into());
    host.reload();
    becomes(&host.client(0), "ephpm_kv_info()['entries'] < 60000", "true");
    host.terminate();
    let kept = files_in(dir.path()).into_iter().find(|path| *path != file).expect("a rejected file");
    assert_eq!(kept.metadata().expect("a file").mode() & 0o777, 0o600);
    fs::rename(kept, file).expect("a file");
    assert_eq!(Fpm::start(&plan).client(0).eval("ephpm_kv_info()['entries']"), "60000");
}

#[test]
fn a_full_or_read_only_disk_gives_one_line_and_keeps_the_previous_snapshot_in_namespaces() {
    need_root();
    for (then, words) in [("true", "No space left"), ("mount -o remount,ro $d", "Read-only file system")] {
        let (mut plan, file, dir) = with_file();
        let host = Fpm::start(&plan);
        host.client(0).incr("n");
        host.terminate();
        let mount = "exec 3<$d/keys; mount -t tmpfs -o size=64k,mode=777 tmpfs $d; cat <&3 >$d/keys; exec 3<&-";
        plan.container = Some(format!("d={}; {mount}; {then}; exec \"$@\"", dir.path().display()));
        let host = Fpm::start(&plan.set("snapshot_interval", "1"));
        let client = host.client(0);
        assert_eq!(client.eval("[ephpm_kv_set('big', str_repeat('hush', 50000)), ephpm_kv_incr('n')]"), "[true,2]");
        becomes(&client, "preg_match('/^ephpm_kv_snapshot_failures_total [3-9]/m', ephpm_kv_metrics())", "1");
        has_one_line(&host.log(), words);
        let mounted = fs::read(format!("/proc/{}/root{}", host.master(), file.display())).expect("the mounted file");
        assert_eq!(mounted, fs::read(&file).expect("the previous snapshot"));
        if then == "true" {
            client.eval("ephpm_kv_del('big')");
            next_snapshot(&client);
            assert_eq!(client.eval("ephpm_kv_info()['snapshot_error']"), "\"\"");
        }
    }
}

#[test]
fn only_its_owner_reads_the_file_and_any_pool_can_load_it() {
    let mut host = Fpm::start(&standalone().pools([Pool::new("a", 1, "www-data"), Pool::new("b", 1, "nobody")]));
    for round in 0..3 {
        assert_eq!(host.client(round % 2).incr("n").0, round as i64 + 1);
        let file = snapshot_path(&host);
        host = host.terminate().start();
        let mode = |path: &Path| path.metadata().expect("a file").mode() & 0o777;
        assert_eq!((mode(&file), mode(file.ancestors().nth(2).expect("a directory"))), (0o600, 0o700));
    }
}

#[test]
fn two_servers_never_share_a_file() {
    let hosts = [(); 2].map(|()| Fpm::start(&standalone()));
    assert_ne!(snapshot_path(&hosts[0]), snapshot_path(&hosts[1]));
    assert_eq!(hosts.each_ref().map(|host| host.client(0).incr("n").0), [1, 1]);

    let (plan, file, _dir) = with_file();
    let first = Fpm::start(&plan);
    first.client(0).eval("ephpm_kv_set('of', 'first')");
    let second = Fpm::start(&standalone().set("snapshot", &file.to_string_lossy()).set("log_level", "warn"));
    second.client(0).eval("ephpm_kv_set('of', 'second')");
    has_one_line(&second.log(), "another server uses this snapshot file");
    let first = first.terminate();
    second.terminate();
    assert_eq!(first.start().client(0).eval("ephpm_kv_get('of')"), "\"first\"");
}

#[test]
fn scripts_and_informational_commands_neither_load_nor_write() {
    let (plan, file, dir) = with_file();
    let stopped = Fpm::start(&plan).terminate();
    // A load would rename this file.
    fs::write(&file, "no snapshot").expect("a file");
    let commands = [(true, "-t"), (true, "-m"), (true, "-i"), (false, "-m"), (false, "-rephpm_kv_incr('n');")];
    for (is_fpm, option) in commands {
        let output = if is_fpm { php_fpm } else { php }(stopped.dir.path()).arg(option).output().expect("it runs");
        assert!(output.status.success() && files_in(dir.path()) == [file.clone()], "{option}: {output:?}");
        assert_eq!(fs::read(&file).expect("the file"), b"no snapshot", "{option}");
    }
}

#[test]
fn a_daemon_does_not_keep_the_pipe_of_its_starter_open() {
    let dir = TempDir::new().expect("a directory");
    standalone().write(dir.path());
    let (pid_file, mut command) = (dir.path().join("pid"), php_fpm(dir.path()));
    command.arg("-D").arg("-g").arg(&pid_file);
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || ended.send(command.output()));
    let output = end.recv_timeout(PATIENCE);
    let pid = poll("a pid", PATIENCE, || {
        fs::read_to_string(&pid_file).unwrap_or_default().parse().map_err(|_| String::new())
    });
    proc::signal(pid, libc::SIGTERM);
    assert!(output.expect("the end of the pipe").expect("it runs").status.success());
}
