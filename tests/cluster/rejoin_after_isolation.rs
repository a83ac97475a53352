//! Tombstones expire, yet deleted keys stay deleted when a host rejoins after a long isolation.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::{Host, Spec, Value};
use support::{PATIENCE, number, poll, size};

/// Sets how long nodes remember absent members and keep tombstones.
fn set_retention(spec: &mut Spec, remember_ms: u64, grace_ms: u64) {
    spec.env.insert("EPHPM_KV_TEST_REMEMBER_MS".into(), remember_ms.to_string());
    spec.env.insert("EPHPM_KV_TEST_GRACE_MS".into(), grace_ms.to_string());
    spec.ini.insert("sweep_interval".into(), "1".into());
}

/// Sets and deletes `count` fresh keys on a host.
fn churn(host: &mut Host, prefix: &str, count: usize) {
    let code = format!(
        "for ($i = 0; $i < {count}; $i++) {{ ephpm_kv_set(\"{prefix}:$i\", 'x'); ephpm_kv_del(\"{prefix}:$i\"); }} \
         echo 'done';"
    );
    assert_eq!(host.run(&code), "done");
}

#[test]
fn tombstone_expiry_bounds_memory_under_many_deletes() {
    let mut cluster = Cluster::with(3, |spec| set_retention(spec, 600_000, 500));
    let (rounds, keys) = (number("EPHPM_KV_TEST_ROUNDS", size(6, 12)) as usize, size(200, 400));
    // The tombstones of one round, from three hosts, have 80 bytes each.
    let (round_bytes, mut used) = (3 * keys as u64 * 80, Vec::new());
    poll(
        "only the last rounds are kept while the deletes go on",
        PATIENCE + Duration::from_secs(rounds as u64),
        || {
            for host in &mut cluster.hosts {
                let prefix = format!("{}:{}", host.spec.name, used.len());
                churn(host, &prefix, keys);
            }
            std::thread::sleep(Duration::from_millis(500));
            let most = cluster.hosts.iter_mut().map(|host| host.info().memory_used).max().unwrap_or(0);
            used.push(most);
            if used.len() >= rounds && most < 4 * round_bytes { Ok(()) } else { Err(format!("bytes used: {used:?}")) }
        },
    );
    poll("the tombstones are gone", PATIENCE, || {
        let now: Vec<u64> = cluster.hosts.iter_mut().map(|host| host.info().memory_used).collect();
        if now.iter().all(|now| *now < 20_000) { Ok(()) } else { Err(format!("{now:?}")) }
    });
    cluster.quit();
}

/// Fails if a host has one of these keys.
fn none_left(cluster: &mut Cluster, keys: &[String]) -> Result<(), String> {
    for host in &mut cluster.hosts {
        for key in keys {
            let answer = host.call("ephpm_kv_get", &[Value::text(key)]);
            if answer.value != Value::Null {
                return Err(format!("{} has {key}: {:?}", host.spec.name, answer.value));
            }
        }
    }
    Ok(())
}

/// Resumes the paused host2.
fn resume_until_it_drops_its_copies(cluster: &mut Cluster) {
    cluster.hosts[2].signal(libc::SIGCONT);
    poll("the host drops its copies", PATIENCE, || {
        let log = cluster.hosts[2].spec.stderr();
        if log.contains("dropping all copies") { Ok(()) } else { Err(log) }
    });
    cluster.wait_ready();
}

#[test]
fn a_host_isolated_past_tombstone_expiry_drops_its_copies() {
    let mut cluster = Cluster::with(3, |spec| {
        set_retention(spec, 4_000, 500);
        // Tombstones also stay for this interval.
        spec.ini.insert("snapshot_interval".into(), "1".into());
        spec.ini.insert("snapshot".into(), spec.dir.join(format!("{}.snapshot", spec.name)).display().to_string());
    });
    // Earlier rejected files. Only the oldest and the newest stay.
    let rejected = |time: &str| format!("host2.snapshot.rejected-{time}");
    ["5", "40", "300"].iter().for_each(|time| std::fs::write(cluster.path().join(rejected(time)), "").expect("a file"));
    // The keys cover all owners, including the host that will be paused.
    let gone: Vec<String> = (0..60).map(|number| format!("gone:{number}")).collect();
    let kept: Vec<String> = (0..60).map(|number| format!("kept:{number}")).collect();
    for key in gone.iter().chain(&kept) {
        assert_eq!(cluster.hosts[2].incr(key, 10), (10, false));
    }
    for key in gone.iter().chain(&kept) {
        cluster.wait_value(key, 10);
    }
    cluster.hosts[2].stop();
    let stopped_at = Instant::now();
    for host in &mut cluster.hosts[..2] {
        host.wait_ready(2);
    }
    for key in &gone {
        poll(&format!("{key} is deleted"), PATIENCE, || {
            let answer = cluster.hosts[0].call("ephpm_kv_del", &[Value::text(key)]);
            // The first attempt may be degraded. After its replay the owner reports that the key is already gone.
            if answer.degraded { Err(format!("{answer:?}")) } else { Ok(()) }
        });
    }
    for key in &kept {
        assert_eq!(cluster.hosts[1].incr(key, 1), (11, false));
    }
    // Wait until the two hosts have forgotten the third one and dropped the tombstones.
    std::thread::sleep(Duration::from_secs(7).saturating_sub(stopped_at.elapsed()));
    cluster.hosts[..2].iter_mut().for_each(|host| host.wait_metric(r#"ephpm_kv_kind_bytes{kind="tombstones"}"#, 0.0));
    resume_until_it_drops_its_copies(&mut cluster);
    none_left(&mut cluster, &gone).unwrap_or_else(|reason| panic!("{reason}"));
    for key in &kept {
        cluster.wait_value(key, 11);
        assert_eq!(cluster.hosts[2].incr(key, 1), (12, false));
    }
    std::thread::sleep(Duration::from_secs(2));
    none_left(&mut cluster, &gone).unwrap_or_else(|reason| panic!("{reason}"));
    let files = std::fs::read_dir(cluster.path()).expect("a directory").flatten().map(|file| file.path());
    let mut kept: Vec<_> = files.filter(|path| path.to_string_lossy().contains(&rejected(""))).collect();
    kept.sort();
    assert_eq!(kept[1..], ["300", "5"].map(|time| cluster.path().join(rejected(time))));
    assert!(std::fs::read(&kept[0]).expect("a file").windows(7).any(|key| key == b"gone:59"));
    cluster.quit();
}

/// Runs `code` in each of these sessions, and returns what it has printed.
fn in_sessions(host: &mut Host, ids: &str, code: &str) -> String {
    host.run(&format!(
        "use_sessions(); ini_set('session.use_strict_mode', '0'); $out = ''; foreach (str_split('{ids}') as $id) {{
         session_id($id); session_start(); {code} session_write_close(); }} echo $out;"
    ))
}

#[test]
fn a_session_that_was_changed_behind_a_long_cut_ends_only_with_a_logout() {
    let (leaving, staying, new) = ("abcdef", "ghijkl", "mnopqr");
    let all = [leaving, staying, new].concat();
    let mut cluster = Cluster::with(3, |spec| set_retention(spec, 4_000, 500));
    in_sessions(&mut cluster.hosts[2], &[leaving, staying].concat(), "$_SESSION['user'] = 'anne';");
    cluster.hosts[..2].iter().for_each(Host::stop);
    poll("the last host is alone", PATIENCE, || match cluster.hosts[2].info().members {
        1 => Ok(()),
        members => Err(format!("{members} members")),
    });
    in_sessions(&mut cluster.hosts[2], &all, "$_SESSION['cart'] = 'book';");

    cluster.hosts[2].stop();
    cluster.hosts[..2].iter().for_each(|host| host.signal(libc::SIGCONT));
    cluster.hosts[..2].iter_mut().for_each(|host| host.wait_ready(2));
    in_sessions(&mut cluster.hosts[0], leaving, "session_destroy();");
    cluster.hosts[..2].iter_mut().for_each(|host| host.wait_metric(r#"ephpm_kv_kind_bytes{kind="tombstones"}"#, 0.0));
    resume_until_it_drops_its_copies(&mut cluster);
    poll("only the visitors that have not logged out have a cart", PATIENCE, || {
        let with_cart = in_sessions(&mut cluster.hosts[1], &all, "$out .= isset($_SESSION['cart']) ? $id : '';");
        if with_cart == [staying, new].concat() { Ok(()) } else { Err(with_cart) }
    });
    cluster.quit();
}

#[test]
fn pausing_the_whole_cluster_loses_nothing() {
    let mut cluster = Cluster::with(3, |spec| set_retention(spec, 3_000, 500));
    for number in 0..60 {
        assert_eq!(cluster.hosts[number % 3].incr(&format!("sleep:{number}"), 10), (10, false));
    }
    std::thread::sleep(Duration::from_millis(500));
    cluster.hosts.iter().for_each(Host::stop);
    std::thread::sleep(Duration::from_secs(5));
    cluster.hosts.iter().for_each(|host| host.signal(libc::SIGCONT));
    cluster.wait_ready();
    for number in 0..60 {
        let key = format!("sleep:{number}");
        // Right after the pause a host still shows its old state.
        poll("the key has an owner again", PATIENCE, || {
            let answer = cluster.hosts[number % 3].incr(&key, 0);
            if answer.1 { Err(format!("{answer:?}")) } else { Ok(()) }
        });
        cluster.wait_value(&key, 10);
        assert_eq!(cluster.hosts[number % 3].incr(&key, 1), (11, false));
    }
    cluster.quit();
}

#[test]
fn a_host_that_was_away_while_tombstones_were_evicted_brings_no_key_back() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("memory".into(), "4M".into()));
    let gone: Vec<String> = (0..60).map(|number| format!("gone:{number}")).collect();
    for key in gone.iter().map(String::as_str).chain(["kept"]) {
        assert_eq!(cluster.hosts[2].incr(key, 10), (10, false));
        cluster.wait_value(key, 10);
    }
    cluster.hosts[2].stop();
    cluster.hosts[..2].iter_mut().for_each(|host| host.wait_ready(2));
    for key in &gone {
        poll(&format!("{key} is deleted"), PATIENCE, || {
            let answer = cluster.hosts[0].call("ephpm_kv_del", &[Value::text(key)]);
            if answer.degraded { Err(format!("{answer:?}")) } else { Ok(()) }
        });
    }
    // Tombstones of sessions rank with those of the keys above, and a session's needs no second of life for that.
    let logouts =
        "$me = ephpm_kv_info()['node_id']; for ($i = 0; $i < 5000; $i++) { $k = 'session:{' . uniqid('', true) . '}';
        if (ephpm_kv_owner($k) === $me) ephpm_kv_set($k, 'x') && ephpm_kv_del($k); }";
    poll("the first tombstones are evicted", PATIENCE, || {
        cluster.hosts[..2].iter_mut().for_each(|host| drop(host.run(logouts)));
        let evicted = cluster.hosts[0].metric("ephpm_kv_kind_evictions_total{kind=\"tombstones\"}");
        if evicted > 30_000.0 { Ok(()) } else { Err(format!("{evicted}")) }
    });
    resume_until_it_drops_its_copies(&mut cluster);
    none_left(&mut cluster, &gone).unwrap_or_else(|reason| panic!("{reason}"));
    assert_eq!(cluster.hosts[2].incr("kept", 1), (11, false));
    assert_eq!(cluster.hosts[2].spec.stderr().matches("dropping all copies").count(), 1);
    cluster.quit();
}
