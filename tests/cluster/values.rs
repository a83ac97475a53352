//! Every host reads values of any size, and no stale copy remains after writes, expiry, eviction or failover.

use std::time::Duration;

use support::cluster::{Cluster, specs};
use support::host::{Host, Spec, Value};
use support::{PATIENCE, poll, retry_after_stalls, seed, size};
use tempfile::TempDir;

/// Longer than `small_value_max`.
const LARGE: usize = 20_000;

fn cluster(count: usize, settings: &[(&str, &str)]) -> Cluster {
    Cluster::with(count, |spec| {
        for (name, value) in settings {
            spec.ini.insert((*name).into(), (*value).into());
        }
    })
}

/// Sets `key` to `len` times the byte.
fn set(host: &mut Host, key: &str, byte: char, len: usize, ttl: f64) {
    let code =
        format!("echo json_encode([ephpm_kv_set('{key}', str_repeat('{byte}', {len}), {ttl}), ephpm_kv_degraded()]);");
    assert_eq!(host.run(&code), "[true,false]", "{}: set {key}", host.spec.name);
}

/// Reads a key. Returns "`len` `byte`" if all bytes are equal, "mixed" or "absent", and whether the read was degraded.
fn read(host: &mut Host, key: &str) -> (String, bool) {
    let code = format!(
        "$value = ephpm_kv_get('{key}'); $degraded = (int)ephpm_kv_degraded();
         echo $degraded, $value === null ? 'absent' : (count_chars($value, 1) === [ord($value[0]) => strlen($value)]
             ? strlen($value) . ' ' . $value[0] : 'mixed');"
    );
    let text = host.run(&code);
    (text[1..].to_owned(), text.starts_with('1'))
}

/// Waits until [`read`] returns `expected` on every host, not degraded.
fn wait_read(cluster: &mut Cluster, key: &str, expected: &str) {
    poll(&format!("{key} is {expected} everywhere"), PATIENCE, || {
        for host in &mut cluster.hosts {
            let found = read(host, key);
            if found != (expected.to_owned(), false) {
                return Err(format!("{}: {found:?}", host.spec.name));
            }
        }
        Ok(())
    });
}

/// Waits until every host knows all keys, so that a miss needs no remote call.
fn wait_complete(cluster: &mut Cluster) {
    cluster.hosts.iter_mut().for_each(|host| host.wait_metric("ephpm_kv_complete", 1.0));
}

/// How many bytes of memory each host uses.
fn memory(cluster: &mut Cluster) -> Vec<u64> {
    cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_memory_bytes") as u64).collect()
}

fn call_bool(host: &mut Host, function: &str, arguments: &[Value]) -> bool {
    match host.call(function, arguments).value {
        Value::Bool(result) => result,
        other => panic!("{}: {function} gave {other:?}", host.spec.name),
    }
}

fn expire(host: &mut Host, key: &str, ttl: f64) {
    assert!(call_bool(host, "ephpm_kv_expire", &[Value::text(key), Value::Float(ttl)]), "expire {key}");
}

#[test]
fn every_host_reads_a_large_value_and_only_its_replicas_keep_it() {
    let mut cluster = cluster(5, &[]);
    wait_complete(&mut cluster);
    let before = memory(&mut cluster);
    for number in 0..20 {
        set(&mut cluster.hosts[number % 5], &format!("page:{number}"), 'a', 100_000, 0.0);
    }
    for number in 0..20 {
        // The writer reads its own write at once.
        assert_eq!(read(&mut cluster.hosts[number % 5], &format!("page:{number}")), ("100000 a".into(), false));
        wait_read(&mut cluster, &format!("page:{number}"), "100000 a");
    }
    let copies = poll("an owner and two replicas", PATIENCE, || {
        let copies = (memory(&mut cluster).iter().sum::<u64>() - before.iter().sum::<u64>()) as f64 / 2_000_000.0;
        if copies >= 2.9 { Ok(copies) } else { Err(format!("{copies} copies")) }
    });
    assert!(copies < 3.6, "{copies} copies of each value");
    cluster.quit();
}

#[test]
fn expiry_of_a_large_value_applies_on_every_host() {
    for count in [3, 5] {
        let mut cluster = cluster(count, &[("memory", "32M")]);
        wait_complete(&mut cluster);
        set(&mut cluster.hosts[0], "short", 's', 1 << 20, 1.0);
        retry_after_stalls("a new expiry before the first one", || {
            set(&mut cluster.hosts[1], "longer", 'l', 1 << 20, 1.0);
            Some(cluster.hosts[2].eval("ephpm_kv_expire('longer', 600)")).filter(|it| it != "true").map_or(Ok(()), Err)
        });
        std::thread::sleep(Duration::from_secs(1));
        wait_read(&mut cluster, "short", "absent");
        wait_read(&mut cluster, "longer", "1048576 l");
        for host in &mut cluster.hosts {
            assert!(!call_bool(host, "ephpm_kv_exists", &[Value::text("short")]));
            match host.call("ephpm_kv_pttl", &[Value::text("longer")]).value {
                Value::Int(left) => assert!((400_000..=600_000).contains(&left), "{left} ms left"),
                other => panic!("{other:?}"),
            }
        }
        // Remove the expiry, then set one again.
        expire(&mut cluster.hosts[0], "longer", 0.0);
        let last = cluster.hosts.len() - 1;
        poll("no expiry anywhere", PATIENCE, || {
            let ttls: Vec<Value> = cluster
                .hosts
                .iter_mut()
                .map(|host| host.call("ephpm_kv_ttl", &[Value::text("longer")]).value)
                .collect();
            if ttls.iter().all(|ttl| *ttl == Value::Int(-1)) { Ok(()) } else { Err(format!("{ttls:?}")) }
        });
        expire(&mut cluster.hosts[last], "longer", 0.5);
        wait_read(&mut cluster, "longer", "absent");
        cluster.quit();
    }
}

#[test]
fn resizing_or_deleting_a_value_leaves_no_stale_copy() {
    for count in [3, 5] {
        let mut cluster = cluster(count, &[]);
        wait_complete(&mut cluster);
        for number in 0..size(3, 6) {
            let key = format!("size:{number}");
            let sizes = [10, LARGE, 30, LARGE * 2, LARGE, 511, 513, 512, 40_000];
            for (turn, len) in sizes.into_iter().enumerate() {
                let byte = char::from(b'a' + turn as u8);
                set(&mut cluster.hosts[(number + turn) % count], &key, byte, len, 0.0);
                let expected = format!("{len} {byte}");
                assert_eq!(read(&mut cluster.hosts[(number + turn) % count], &key), (expected.clone(), false));
                wait_read(&mut cluster, &key, &expected);
            }
            // Turn the key into a counter and back.
            let counter = cluster.hosts[number % count].call("ephpm_kv_set", &[Value::text(&key), Value::text("7")]);
            assert_eq!(counter.value, Value::Bool(true));
            assert_eq!(cluster.hosts[(number + 1) % count].incr(&key, 1), (8, false));
            wait_read(&mut cluster, &key, "1 8");
            set(&mut cluster.hosts[0], &key, 'z', LARGE, 0.0);
            wait_read(&mut cluster, &key, &format!("{LARGE} z"));
            let deleted = cluster.hosts[(number + 2) % count].call("ephpm_kv_del", &[Value::text(&key)]);
            assert_eq!((deleted.value, deleted.degraded), (Value::Int(1), false));
            wait_read(&mut cluster, &key, "absent");
        }
        cluster.quit();
    }
}

#[test]
fn set_then_delete_in_quick_pairs_leaves_nothing_on_any_host() {
    let mut cluster = cluster(3, &[]);
    wait_complete(&mut cluster);
    let pairs = size(1_500, 5_000);
    let code = format!(
        "for ($i = $failed = 0; $i < {pairs}; $i++) {{
            $value = $i % 5 === 0 ? str_repeat('x', 2000) : 'x';
            $failed += (int)!ephpm_kv_set(\"pair:$i\", $value) + (int)(ephpm_kv_del(\"pair:$i\") !== 1);
        }}
        echo $failed;"
    );
    assert_eq!(cluster.hosts[0].run(&code), "0");
    let count = &format!("for ($i = $n = 0; $i < {pairs}; $i++) $n += (int)ephpm_kv_exists(\"pair:$i\"); echo $n;");
    for host in &mut cluster.hosts {
        let name = host.spec.name.clone();
        poll(&format!("{name} has none of them"), PATIENCE, || match host.run(count).as_str() {
            "0" => Ok(()),
            other => Err(other.to_owned()),
        });
    }
    cluster.quit();
}

#[test]
fn concurrent_sets_on_all_hosts_leave_the_same_value_everywhere() {
    let seed = seed();
    let mut cluster = cluster(3, &[]);
    wait_complete(&mut cluster);
    let dir = cluster.path().to_owned();
    // Each host's child sets the same keys to values of its own, of changing sizes.
    for (index, host) in cluster.hosts.iter_mut().enumerate() {
        let done = dir.join(format!("done-{index}"));
        let code = format!(
            "$pid = pcntl_fork();
             if ($pid === 0) {{
                 mt_srand({seed} + {index});
                 for ($i = 0; $i < 600; $i++) {{
                     $len = [1, 100, 600, 5000, 50000][mt_rand(0, 4)];
                     ephpm_kv_set('same:' . mt_rand(0, 9), str_repeat(chr(97 + mt_rand(0, 25)), $len));
                     if (mt_rand(0, 9) === 0) {{ ephpm_kv_del('same:' . mt_rand(0, 9)); }}
                 }}
                 touch('{}');
                 pcntl_exec('/bin/true');
             }}
             echo $pid > 0 ? 'ok' : 'no';",
            done.display()
        );
        assert_eq!(host.run(&code), "ok");
    }
    poll("all have set", PATIENCE, || {
        let done = (0..3).filter(|index| dir.join(format!("done-{index}")).exists()).count();
        if done == 3 { Ok(()) } else { Err(format!("{done} of 3")) }
    });
    let mut present = 0;
    for number in 0..10 {
        let key = format!("same:{number}");
        let value = poll(&format!("{key} is the same everywhere"), PATIENCE, || {
            let found: Vec<(String, bool)> = cluster.hosts.iter_mut().map(|host| read(host, &key)).collect();
            let same = found.iter().all(|one| *one == found[0] && !one.1);
            if same { Ok(found[0].0.clone()) } else { Err(format!("{found:?}")) }
        });
        assert_ne!(value, "mixed", "{key}");
        present += usize::from(value != "absent");
    }
    assert!(present > 0, "no key has a value");
    cluster.quit();
}

/// Sets large values owned by `owner` and waits until its replicas must have them.
fn set_owned(cluster: &mut Cluster, owner: &str, prefix: &str, count: usize) -> Vec<String> {
    let keys = cluster.keys_owned_by(owner, prefix, count);
    for (number, key) in keys.iter().enumerate() {
        let hosts = cluster.hosts.len();
        set(&mut cluster.hosts[number % hosts], key, 'v', LARGE, 600.0);
    }
    for key in &keys {
        wait_read(cluster, key, &format!("{LARGE} v"));
    }
    poll("replicated", PATIENCE, || {
        let lag: f64 = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_replication_lag_seconds")).sum();
        if lag == 0.0 { Ok(()) } else { Err(format!("{lag} s")) }
    });
    std::thread::sleep(Duration::from_millis(100));
    keys
}

#[test]
fn a_large_value_survives_takeover_and_handover() {
    for count in [3, 5] {
        let mut cluster = cluster(count, &[]);
        wait_complete(&mut cluster);
        let victim = format!("host{}", count - 1);
        let keys = set_owned(&mut cluster, &victim, "kept", 20);
        let spec = cluster.hosts.pop().expect("the owner").kill();
        for key in &keys {
            wait_read(&mut cluster, key, &format!("{LARGE} v"));
            poll("another host owns it", PATIENCE, || match cluster.hosts[0].owner(key) {
                owner if owner == victim => Err(owner),
                _ => Ok(()),
            });
        }
        // The host restarts, then leaves gracefully.
        cluster.hosts.push(Host::start(&spec));
        cluster.wait_ready();
        for key in &keys {
            wait_read(&mut cluster, key, &format!("{LARGE} v"));
        }
        poll("it owns them again", PATIENCE, || {
            let owners: Vec<String> = keys.iter().map(|key| cluster.hosts[0].owner(key)).collect();
            if owners.iter().all(|owner| *owner == victim) { Ok(()) } else { Err(format!("{owners:?}")) }
        });
        assert!(cluster.hosts.pop().expect("the owner").quit().success());
        for key in &keys {
            wait_read(&mut cluster, key, &format!("{LARGE} v"));
        }
        let lost: f64 = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_values_lost_total")).sum();
        assert_eq!(lost, 0.0);
        cluster.quit();
    }
}

#[test]
fn a_large_value_of_forgotten_hosts_is_missing_and_its_key_is_free() {
    let mut cluster = cluster(3, &[("replicas", "0")]);
    let key = &cluster.keys_owned_by("host2", "gone", 1)[0];
    set(&mut cluster.hosts[2], key, 'v', LARGE, 600.0);
    cluster.hosts[0].becomes(&format!("ephpm_kv_count_prefix('{key}', local: true)"), "1");
    cluster.hosts.drain(1..).for_each(|host| _ = host.kill());
    let host = &mut cluster.hosts[0];
    host.becomes("@ephpm_kv_forget(['host1', 'host2'])", "true");
    poll("the search has ended", 2 * PATIENCE, || {
        (host.metric("ephpm_kv_values_lost_total") == 1.0).then_some(()).ok_or(host.spec.stderr())
    });
    assert_eq!(read(host, key), ("absent".into(), false));
    let calls = ["exists($k)", "strlen($k)", "cas($k, 'a', 'b')", "setnx($k, 'new')", "get($k)"];
    let calls = calls.map(|call| format!("ephpm_kv_{call}")).join(", ");
    assert_eq!(host.run(&format!("$k = '{key}'; echo json_encode([{calls}]);")), r#"[false,0,false,true,"new"]"#);
}

#[test]
fn above_copy_all_max_only_replicas_have_copies_and_every_host_reads_right() {
    let mut cluster = cluster(4, &[("copy_all_max", "2"), ("replicas", "1")]);
    for number in 0..40 {
        let (counter, value) = (format!("count:{number}"), format!("small:{number}"));
        for turn in 0..4 {
            assert_eq!(cluster.hosts[turn].incr(&counter, 2), (2 * turn as i64 + 2, false), "{counter}");
        }
        set(&mut cluster.hosts[number % 4], &value, 's', 50, 0.0);
    }
    for number in 0..40 {
        cluster.wait_value(&format!("count:{number}"), 8);
        wait_read(&mut cluster, &format!("small:{number}"), "50 s");
    }
    let entries: f64 = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_entries")).sum();
    println!("{entries} entries on 4 hosts for 80 keys with one replica each");
    assert!(entries <= 200.0, "{entries} entries: everyone has everything");
    let complete: f64 = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_complete")).sum();
    assert_eq!(complete, 0.0);

    // Kill an owner. The writes that its replica acknowledged survive.
    std::thread::sleep(Duration::from_millis(300));
    let spec = cluster.hosts.remove(2).kill();
    for number in 0..40 {
        cluster.wait_value(&format!("count:{number}"), 8);
        wait_read(&mut cluster, &format!("small:{number}"), "50 s");
    }
    for number in 0..40 {
        assert_eq!(cluster.hosts[number % 3].incr(&format!("count:{number}"), 1), (9, false));
    }
    // It rejoins, and another host leaves gracefully.
    cluster.hosts.insert(2, Host::start(&spec));
    cluster.wait_ready();
    for number in 0..40 {
        cluster.wait_value(&format!("count:{number}"), 9);
        wait_read(&mut cluster, &format!("small:{number}"), "50 s");
    }
    assert!(cluster.hosts.remove(0).quit().success());
    for number in 0..40 {
        cluster.wait_value(&format!("count:{number}"), 9);
        wait_read(&mut cluster, &format!("small:{number}"), "50 s");
        assert_eq!(cluster.hosts[number % 3].incr(&format!("count:{number}"), 1), (10, false));
    }
    cluster.quit();
}

/// Grows from three hosts to five, past `copy_all_max`, and deletes half of the keys. When the tombstones are gone,
/// host4 dies.
#[test]
fn deleted_keys_stay_deleted_after_growing_past_copy_all_max() {
    let dir = TempDir::new().expect("a directory");
    let mut specs = specs(5, dir.path());
    for spec in &mut specs {
        let settings = [("copy_all_max", "3"), ("replicas", "1"), ("sweep_interval", "1"), ("snapshot", "off")];
        spec.ini.extend(settings.map(|(name, value)| (name.into(), value.into())));
        spec.env.insert("EPHPM_KV_TEST_GRACE_MS".into(), "4000".into());
    }
    let mut cluster = Cluster::new(0);
    cluster.hosts.extend(specs[..3].iter().map(Host::start));
    cluster.wait_ready();
    let len_of = |number: usize| if number % 4 < 2 { 50 } else { LARGE };
    (0..200).for_each(|number| set(&mut cluster.hosts[0], &format!("key:{number}"), 'k', len_of(number), 0.0));
    cluster.hosts.extend(specs[3..].iter().map(Host::start));
    cluster.wait_ready();

    cluster.hosts[0].run("for ($i = 0; $i < 200; $i += 2) ephpm_kv_del('key:' . $i);");
    for host in &mut cluster.hosts {
        host.wait_metric(r#"ephpm_kv_kind_bytes{kind="tombstones"}"#, 0.0);
    }
    cluster.hosts.remove(4).kill();
    cluster.wait_ready();
    for number in 0..200 {
        let key = format!("key:{number}");
        poll("the takeover", PATIENCE, || match read(&mut cluster.hosts[0], &key) {
            (_, false) => Ok(()),
            (found, true) => Err(found),
        });
        let expected = if number % 2 == 0 { "absent".to_owned() } else { format!("{} k", len_of(number)) };
        wait_read(&mut cluster, &key, &expected);
    }
    cluster.quit();
}

#[test]
fn with_more_replicas_than_hosts_every_host_stores_the_value() {
    let mut cluster = cluster(3, &[("replicas", "10")]);
    wait_complete(&mut cluster);
    let before = memory(&mut cluster);
    for number in 0..10 {
        set(&mut cluster.hosts[number % 3], &format!("all:{number}"), 'r', 100_000, 0.0);
        wait_read(&mut cluster, &format!("all:{number}"), "100000 r");
    }
    poll("everyone has the bytes", PATIENCE, || {
        let grown: Vec<u64> = memory(&mut cluster).iter().zip(&before).map(|(after, before)| after - before).collect();
        if grown.iter().all(|grown| *grown >= 1_000_000) { Ok(()) } else { Err(format!("{grown:?}")) }
    });
    cluster.quit();
}

#[test]
fn a_value_above_value_max_is_refused_and_changes_nothing() {
    let mut cluster = cluster(3, &[("value_max", "64K")]);
    for number in 0..6 {
        let key = format!("limit:{number}");
        set(&mut cluster.hosts[0], &key, 'm', 65_536, 0.0);
        let printed = cluster.hosts[1].run(&format!(
            "try {{ ephpm_kv_set('{key}', str_repeat('n', 65537)); }} catch (ValueError $error) {{ echo 'refused'; }}
             echo ephpm_kv_append('{key}', '!') === false ? ', and no room for more' : 'appended';"
        ));
        assert!(printed.starts_with("refused") && printed.ends_with(", and no room for more"), "{printed}");
        wait_read(&mut cluster, &key, "65536 m");
    }
    cluster.quit();
}

/// Fills `host` with over 4 MiB of counters, which are never evicted. The first 200 have short names.
fn fill(host: &mut Host) {
    let (count, len) = size((7_000, 700), (60_000, 0));
    let incr = format!("ephpm_kv_incr(str_pad(\"fill:$i\", $i < 200 ? 0 : {len}))");
    let code = format!("$ok = 0; for ($i = 0; $i < {count}; $i++) {{ $ok += (int)({incr} === 1); }} echo $ok;");
    assert_eq!(host.run(&code), count.to_string());
}

#[test]
fn a_host_without_memory_for_copies_stays_joining_and_calls_the_owners() {
    let dir = TempDir::new().expect("a directory");
    let mut specs: Vec<Spec> = specs(3, dir.path());
    specs[2].ini.insert("memory".into(), "4M".into());
    let mut hosts: Vec<Host> = specs[..2].iter().map(Host::start).collect();
    for host in &mut hosts {
        host.call("ephpm_kv_get", &[Value::text("warm")]);
    }
    hosts.iter_mut().for_each(|host| host.wait_ready(2));
    fill(&mut hosts[0]);
    set(&mut hosts[1], "value", 'v', 100_000, 0.0);
    let mut small = Host::start(&specs[2]);
    let reason = poll("the small host says why it is not ready", PATIENCE, || {
        small.call("ephpm_kv_get", &[Value::text("warm")]);
        let info = small.info();
        let told = info.state == "joining" && info.reason.contains("ephpm_kv.memory");
        if told { Ok(info.reason) } else { Err(format!("{info:?}")) }
    });
    println!("{reason}");
    assert!(small.metric("ephpm_kv_memory_full_total") > 0.0);
    assert!(specs[2].stderr().contains("no memory for the keys of a peer"), "{}", specs[2].stderr());
    // Its own calls go to the owners, as soon as it has met them.
    let probe = "$reached = 0; for ($i = 0; $i < 20; $i++) { ephpm_kv_get(\"probe:$i\"); $reached += (int)!ephpm_kv_degraded(); } echo $reached;";
    poll("the small host reaches the owners", PATIENCE, || match small.run(probe) {
        reached if reached == "20" => Ok(()),
        reached => Err(reached),
    });
    for number in 0..200 {
        let key = format!("fill:{number}");
        assert_eq!(small.incr(&key, 1), (2, false), "{key}");
        assert_eq!(small.get(&key), 2);
    }
    assert_eq!(read(&mut small, "value"), ("100000 v".into(), false));
    assert_eq!(read(&mut small, "nothing"), ("absent".into(), false));
    assert_eq!(small.call("ephpm_kv_ttl", &[Value::text("value")]).value, Value::Int(-1));
    set(&mut small, "mine", 'm', 30_000, 0.0);
    poll("the others read it", PATIENCE, || match read(&mut hosts[0], "mine") {
        (found, false) if found == "30000 m" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(small.quit().success());
    for host in hosts {
        assert!(host.quit().success());
    }
}

#[test]
fn a_client_reads_large_values_of_the_owners() {
    let dir = TempDir::new().expect("a directory");
    let mut specs = specs(4, dir.path());
    specs[3].ini.insert("role".into(), "client".into());
    let mut hosts: Vec<Host> = specs.iter().map(Host::start).collect();
    for host in &mut hosts {
        host.call("ephpm_kv_get", &[Value::text("warm")]);
    }
    hosts.iter_mut().for_each(|host| host.wait_ready(4));
    for number in 0..20 {
        let key = format!("page:{number}");
        set(&mut hosts[number % 4], &key, 'c', 200_000, 0.0);
        poll("the client reads it", PATIENCE, || match read(&mut hosts[3], &key) {
            (found, false) if found == "200000 c" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    let used = hosts[3].metric("ephpm_kv_memory_bytes");
    assert!(used < 2_000_000.0, "the client keeps {used} bytes");
    for host in hosts {
        assert!(host.quit().success());
    }
}

/// Forks a child of `host` that reads `keys` until the file `stop` exists and 100 reads were not degraded. It writes
/// the numbers of all, degraded and wrong reads to `report`.
///
/// A read is wrong unless it returns `expected` bytes or is a degraded miss.
fn read_on(host: &mut Host, keys: &[String], expected: &str, stop: &std::path::Path, report: &std::path::Path) {
    let code = format!(
        "$pid = pcntl_fork();
         if ($pid === 0) {{
             pcntl_alarm(120);
             $keys = explode(',', '{keys}');
             $reads = $degraded = $wrong = 0; $examples = [];
             while (!file_exists('{stop}') || $reads - $degraded < 100) {{
                 $key = $keys[mt_rand(0, count($keys) - 1)];
                 $value = ephpm_kv_get($key);
                 $was = ephpm_kv_degraded();
                 $reads++;
                 $degraded += (int)$was;
                 if ($value !== str_repeat('v', {expected}) && !($was && $value === null)) {{
                     $wrong++;
                     $examples[] = $key . ' ' . ($value === null ? 'absent' : strlen($value)) . ' ' . (int)$was;
                 }}
                 usleep({pause_us});
             }}
             file_put_contents('{report}.new', \"$reads $degraded $wrong \" . implode(', ', array_slice($examples, 0, 5)));
             rename('{report}.new', '{report}');
             pcntl_exec('/bin/true');
         }}
         echo $pid > 0 ? 'ok' : 'no';",
        pause_us = size(8_000, 200),
        keys = keys.join(","),
        stop = stop.display(),
        report = report.display(),
    );
    assert_eq!(host.run(&code), "ok");
}

#[test]
fn reads_stay_correct_during_takeovers_and_handovers() {
    for copy_all_max in ["16", "3"] {
        let mut cluster = cluster(4, &[("copy_all_max", copy_all_max)]);
        let keys: Vec<String> = (0..40).map(|number| format!("steady:{number}")).collect();
        for key in &keys {
            set(&mut cluster.hosts[0], key, 'v', LARGE, 0.0);
        }
        for key in &keys {
            wait_read(&mut cluster, key, &format!("{LARGE} v"));
        }
        std::thread::sleep(Duration::from_millis(200));
        let dir = cluster.path().to_owned();
        let stop = dir.join("stop");
        for index in 0..3 {
            let report = dir.join(format!("report-{index}"));
            read_on(&mut cluster.hosts[index], &keys, &LARGE.to_string(), &stop, &report);
        }
        for turn in 0..size(2, 4) {
            let host = cluster.hosts.pop().expect("host3");
            let spec = host.spec.clone();
            if turn % 2 == 0 {
                assert!(host.quit().success());
            } else {
                host.kill();
            }
            poll("the others are alone", PATIENCE, || match cluster.hosts[0].info().members {
                3 => Ok(()),
                other => Err(other.to_string()),
            });
            std::thread::sleep(Duration::from_millis(300));
            cluster.hosts.push(Host::start(&spec));
            cluster.wait_ready();
        }
        std::fs::write(&stop, "").expect("a file");
        for index in 0..3 {
            let report = dir.join(format!("report-{index}"));
            let text = poll("the reader's report", PATIENCE, || {
                std::fs::read_to_string(&report).map_err(|error| error.to_string())
            });
            println!("copy_all_max={copy_all_max}, host{index}: reads, degraded, wrong: {text}");
            let numbers: Vec<u64> = text.split(' ').take(3).map(|number| number.parse().expect("a number")).collect();
            assert_eq!(numbers[2], 0, "{text}");
        }
        for key in &keys {
            wait_read(&mut cluster, key, &format!("{LARGE} v"));
        }
        cluster.quit();
    }
}

#[test]
fn failover_during_large_writes_leaves_no_torn_value() {
    let seed = seed();
    let mut cluster = cluster(3, &[]);
    let keys = cluster.keys_owned_by("host2", "torn", 30);
    let dir = cluster.path().to_owned();
    for key in &keys {
        set(&mut cluster.hosts[0], key, 'o', LARGE, 0.0);
    }
    for key in &keys {
        wait_read(&mut cluster, key, &format!("{LARGE} o"));
    }
    let code = format!(
        "$pid = pcntl_fork();
         if ($pid === 0) {{
             mt_srand({seed});
             $keys = explode(',', '{}');
             for ($left = {}; $left > 0; $left -= (int)file_exists('{}')) {{
                 ephpm_kv_incr_async('writes');
                 ephpm_kv_set($keys[mt_rand(0, count($keys) - 1)], str_repeat(chr(97 + mt_rand(0, 25)), mt_rand(600, 200000)));
             }}
             touch('{}');
             pcntl_exec('/bin/true');
         }}
         echo $pid > 0 ? 'ok' : 'no';",
        keys.join(","),
        size(100, 3_000),
        dir.join("killed").display(),
        dir.join("done").display()
    );
    assert_eq!(cluster.hosts[0].run(&code), "ok");
    cluster.hosts[0].becomes(&format!("ephpm_kv_get('writes') > {}", size(60, 600)), "true");
    cluster.hosts.pop().expect("host2").kill();
    std::fs::write(dir.join("killed"), "").expect("a file");
    poll("all is set", PATIENCE, || if dir.join("done").exists() { Ok(()) } else { Err("not yet".to_owned()) });
    for key in &keys {
        // If only the killed host had the bytes, the new owner waits 30 s for them.
        poll(&format!("{key} is the same everywhere"), PATIENCE, || {
            let found: Vec<(String, bool)> = cluster.hosts.iter_mut().map(|host| read(host, key)).collect();
            let whole = found[0].0 != "mixed";
            if whole && found.iter().all(|one| *one == found[0] && !one.1) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
    cluster.quit();
}

#[test]
fn hosts_agree_on_every_value_after_eviction() {
    let mut cluster = cluster(3, &[("memory", "4M")]);
    wait_complete(&mut cluster);
    // Write much more than fits.
    for (index, host) in cluster.hosts.iter_mut().enumerate() {
        let code = format!(
            "set_error_handler(fn() => true); $refused = 0;
             for ($i = 0; $i < 400; $i++) {{
                 $value = str_repeat('f', [100, 5000, 20000][$i % 3]);
                 $refused += (int)!ephpm_kv_set(\"full:{index}:$i\", $value);
             }}
             echo $refused;"
        );
        // Pages of one size do not become pages of another, so a large value may find no room among small ones.
        let refused: u32 = host.run(&code).parse().expect("a number");
        assert!(refused <= 40, "{refused} of 400 values were refused");
        fill_counter(host, index);
    }
    std::thread::sleep(Duration::from_millis(500));
    let mut there = 0;
    for index in 0..3 {
        for number in 0..400 {
            let key = format!("full:{index}:{number}");
            let found = poll(&format!("{key} is the same everywhere"), PATIENCE, || {
                let found: Vec<(String, bool)> = cluster.hosts.iter_mut().map(|host| read(host, &key)).collect();
                if found.iter().all(|one| *one == found[0] && !one.1) {
                    Ok(found[0].0.clone())
                } else {
                    Err(format!("{found:?}"))
                }
            });
            let whole = format!("{} f", [100, 5_000, 20_000][number % 3]);
            assert!(found == whole || found == "absent", "{key}: {found}");
            there += usize::from(found == whole);
        }
        cluster.wait_value(&format!("counter:{index}"), 500);
    }
    println!("{there} of 1200 values are left");
    assert!(there > 100);
    cluster.quit();
}

/// Creates a counter that must survive the evictions.
fn fill_counter(host: &mut Host, index: usize) {
    let code = format!("for ($i = 0; $i < 500; $i++) {{ $last = ephpm_kv_incr(\"counter:{index}\"); }} echo $last;");
    assert_eq!(host.run(&code), "500");
}

#[test]
fn deletes_reach_hosts_whose_memory_is_full_of_counters() {
    let mut cluster = cluster(3, &[("memory", size("4M", "8M"))]);
    wait_complete(&mut cluster);
    let fill = r#"set_error_handler(fn() => true);
        for ($i = 0; ephpm_kv_incr("v:$i:" . str_repeat('z', 400)) !== false; $i++); echo $i;"#;
    assert!(cluster.hosts[0].run(fill).parse::<u32>().expect("a number") > size(2_000, 5_000));
    poll("no host has a copy", PATIENCE, || {
        let left: Vec<String> = (cluster.hosts.iter_mut())
            .map(|host| host.run("ephpm_kv_del_prefix('v:'); echo ephpm_kv_count_prefix('v:', true);"))
            .collect();
        if left == ["0"; 3] { Ok(()) } else { Err(format!("{left:?}")) }
    });
    cluster.quit();
}
