//! A process that calls an owner often connects to it directly and bypasses its own node.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, poll, signal, size};

/// Starts two hosts whose nodes are separate processes. Also returns the pid of host0's node.
fn with_node_processes() -> (Cluster, i32) {
    let mut cluster = Cluster::with(2, |spec| {
        spec.ini.insert("runtime".into(), "process".into());
        spec.ini.insert("timeout_ms".into(), "500".into());
    });
    let pid = cluster.hosts[0].run("echo ephpm_kv_info()['node_pid'];").parse().expect("a process");
    (cluster, pid)
}

#[test]
fn a_direct_connection_works_while_the_callers_node_is_paused() {
    let (mut cluster, node) = with_node_processes();
    let key = cluster.keys_owned_by("host1", "direct", 1).remove(0);
    // Retry, because connecting may be slow on a busy machine. Each pause is shorter than the lease (1 s).
    poll("an answer without the node", PATIENCE, || {
        let before = (0..20).map(|_| cluster.hosts[0].incr(&key, 1).0).last().expect("some");
        signal(node, libc::SIGSTOP);
        let (value, degraded) = cluster.hosts[0].incr(&key, 1);
        signal(node, libc::SIGCONT);
        if !degraded && value == before + 1 {
            Ok(())
        } else {
            Err(format!("{value} after {before}, degraded: {degraded}"))
        }
    });
    cluster.quit();
}

#[test]
fn a_direct_call_that_times_out_is_counted_once() {
    let (mut cluster, _) = with_node_processes();
    let keys = cluster.keys_owned_by("host1", "silent", 2);
    let owner: i32 = cluster.hosts[1].run("echo ephpm_kv_info()['node_pid'];").parse().expect("a process");
    let (mut sum, mut degraded) = (0, 0);
    for round in 0..3 {
        poll("20 answers of the owner", PATIENCE, || {
            sum += 20;
            let degraded = (0..20).filter(|_| cluster.hosts[0].incr(&keys[0], 1).1).count();
            if degraded == 0 { Ok(()) } else { Err(format!("{degraded} degraded")) }
        });
        signal(owner, libc::SIGSTOP);
        // Also hit a rate limit: an unanswered hit is counted by the owner or not at all.
        cluster.hosts[0].run(&format!("ephpm_ratelimit('{}', 100, 60);", keys[1]));
        degraded += i64::from(cluster.hosts[0].incr(&keys[0], 5).1);
        signal(owner, libc::SIGCONT);
        sum += 5;
        cluster.wait_delivered();
        assert_eq!(cluster.settled([keys[0].as_str()])[&keys[0]], sum, "round {round}");
    }
    assert!(degraded > 0, "the owner answered all the time");
    for host in &mut cluster.hosts {
        assert_eq!(host.metric("ephpm_kv_lost_total{reason=\"unresolved\"}"), 0.0);
    }
    cluster.quit();
}

const MESSAGES: &str = "ephpm_kv_remote_seconds_count";

/// Code that makes its process connect to the owner of `key`.
fn connect(key: &str) -> String {
    format!("for ($i = 0; $i < 20; $i++) {{ ephpm_kv_get_fresh('{key}'); }}")
}

#[test]
fn writes_reads_and_locks_need_no_node_on_the_callers_host() {
    let (mut cluster, node) = with_node_processes();
    let key = cluster.keys_owned_by("host1", "direct", 1).remove(0);
    let calls = format!(
        "$k = '{key}'; $long = str_repeat('x', 9000); $token = ephpm_kv_lock_token();
        $is = fn ($result) => print (int)($result && !ephpm_kv_degraded());
        $is(ephpm_kv_set($k, $long)); $is(ephpm_kv_get($k) === $long); $is(ephpm_kv_get_fresh($k) === $long);
        $is(ephpm_kv_expire($k, 50)); $is(ephpm_kv_pttl($k) > 40000); $is(ephpm_kv_del($k)); $is(!ephpm_kv_exists($k));
        $is(ephpm_kv_setnx($k, $token, 9)); $is(!ephpm_kv_setnx($k, 'other', 9)); $is(ephpm_kv_cas($k, $token, null));
        $long = str_repeat('x', 300);
        $is(ephpm_kv_setnx($k, $long)); $is(ephpm_kv_append($k, '!') === 301); $is(ephpm_kv_get($k) === $long . '!');
        $is(ephpm_kv_cas($k, $long . '!', 'a')); $is(ephpm_kv_append($k, 'b') === 2); $is(ephpm_kv_get($k) === 'ab');"
    );
    poll("answers without the node", PATIENCE, || {
        cluster.hosts[0].run(&connect(&key));
        signal(node, libc::SIGSTOP);
        let results = cluster.hosts[0].run(&calls);
        signal(node, libc::SIGCONT);
        if results == "1".repeat(16) {
            return Ok(());
        }
        // After a timeout, and after a change of owners, writes go through the node for a while.
        std::thread::sleep(Duration::from_secs(4));
        Err(results)
    });
}

#[test]
fn a_session_takes_two_messages_and_reads_the_write_of_another_host() {
    for hosts in [3, 5] {
        let mut cluster = Cluster::new(hosts);
        let id = (0..).map(|at| format!("v{at}")).find(|it| cluster.hosts[0].owner(it) == "host2").unwrap();
        cluster.hosts[0].run(&format!("ephpm_kv_set('session:{{{id}}}', 'n|i:0;', 600);"));
        let mut writes = 0;
        poll("two messages", PATIENCE, || {
            let mut messages = Vec::new();
            for (host, step) in [(0, 1), (1, 1), (0, 0), (0, 1)] {
                let (host, before) = (&mut cluster.hosts[host], writes);
                let sent = host.metric(MESSAGES);
                let read = host.run(&format!(
                    "use_sessions(); ini_set('session.use_strict_mode', '1'); session_id('{id}'); session_start(); $n = $_SESSION['n'];
                    $_SESSION['n'] += {step}; $_SESSION['cart'] = str_repeat('x', 6000); session_write_close(); echo $n;"
                ));
                assert_eq!(read, before.to_string());
                writes += step;
                messages.push(host.metric(MESSAGES) - sent);
            }
            if messages == [2.0; 4] { Ok(()) } else { Err(format!("{messages:?}")) }
        });
    }
}

#[test]
fn a_host_reads_its_own_conditional_writes_of_any_length() {
    let mut cluster = Cluster::with(4, |spec| _ = spec.ini.insert("replicas".into(), "1".into()));
    let code = "foreach ([1, 100, 300, 900, 3000, 5400, 5410, 20000] as $length) for ($i = 0; $i < 20; $i++) {
            [$key, $part] = [\"$length:$i\", str_repeat('x', $length)];
            $is = fn ($done, $value) => $done && ephpm_kv_get($key) === $value || print \"$key \";
            $is(ephpm_kv_setnx($key, $part), $part);
            $is(ephpm_kv_append($key, $part), $part . $part);
            $is(!ephpm_kv_cas($key, $part, 'other'), $part . $part);
            $is(ephpm_kv_cas($key, $part . $part, strtoupper($part)), strtoupper($part));
        }";
    assert_eq!(cluster.hosts[0].run(code), "");
}

#[test]
fn a_direct_lock_ends_with_its_process() {
    let mut cluster = Cluster::with(2, |spec| _ = spec.ini.insert("runtime".into(), "process".into()));
    // The node has taken the second lock off the segment's list when its process ends.
    for (key, held_ms) in cluster.keys_owned_by("host1", "lock", 2).iter().zip([0, 2_500]) {
        let take = format!(
            "echo (int)ephpm_kv_setnx('{key}', ephpm_kv_lock_token(), 600); usleep({held_ms} * 1000); echo (int)ephpm_kv_exists('{key}');"
        );
        assert_eq!(cluster.hosts[0].run_in_child(&(connect(key) + &take)), "11");
        poll("a free lock", PATIENCE, || {
            let holder = cluster.hosts[1].run(&format!("echo ephpm_kv_get('{key}');"));
            if holder.is_empty() { Ok(()) } else { Err(holder) }
        });
    }
}

#[test]
fn a_direct_read_falls_back_to_a_copy_when_the_owner_is_paused() {
    let (mut cluster, _) = with_node_processes();
    let key = cluster.keys_owned_by("host1", "read", 1).remove(0);
    cluster.hosts[0].run(&format!("ephpm_kv_set('{key}', 'kept'); {}", connect(&key)));
    cluster.hosts[1].stop();
    assert_eq!(cluster.hosts[0].run(&format!("echo ephpm_kv_get_fresh('{key}'), (int)ephpm_kv_degraded();")), "kept1");
}

#[test]
fn a_large_value_that_a_host_reads_often_is_read_there_until_it_changes() {
    let mut cluster = Cluster::with(5, |spec| _ = spec.ini.insert("replicas".into(), "1".into()));
    for letter in ['a', 'b'] {
        let first = cluster.hosts[1].metric(MESSAGES);
        cluster.hosts[0].run(&format!(
            "for ($i = 0; $i < 30; $i++) {{ ephpm_kv_set('page' . $i, str_repeat('{letter}', 20000)); }}"
        ));
        let host = &mut cluster.hosts[1];
        poll("reads without a call", PATIENCE, || {
            let before = host.metric(MESSAGES);

            let read = host.run("for ($i = 0; $i < 30; $i++) { echo ephpm_kv_get('page' . $i)[19999] ?? '-'; }");
            if read == letter.to_string().repeat(30) && host.metric(MESSAGES) == before { Ok(()) } else { Err(read) }
        });
        assert!(host.metric(MESSAGES) > first, "this host is a replica of all");
    }
}

/// A request that finds the lock taken repeats its attempt through the node, with the same value.
#[test]
fn requests_that_contend_for_a_session_lose_no_write() {
    let mut cluster = Cluster::new(4);
    cluster.hosts[0].run("ephpm_kv_set('session:{busy}', 'n|i:0;', 600);");
    let code = "use_sessions(); session_id('busy');
        for ($writes = $i = 0; $i < 150; $i++, usleep(mt_rand(0, 1500))) {
            session_start(); $_SESSION['n']++; usleep(mt_rand(0, 600)); $writes += (int)session_write_close();
        }
        echo $writes;";
    // Each round has a deadline of its own. One for all would measure the machine.
    let visit = |host: &mut Host| (0..size(1, 10)).map(|_| host.run(code).parse::<u64>().unwrap()).sum::<u64>();
    let writes: u64 = std::thread::scope(|scope| {
        let threads: Vec<_> = cluster.hosts.iter_mut().map(|host| scope.spawn(move || visit(host))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(cluster.hosts[0].run("echo ephpm_kv_get_fresh('session:{busy}');"), format!("n|i:{writes};"));
}
