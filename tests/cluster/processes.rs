//! A host in a cluster keeps counting while its processes fork, receive signals and exit.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, poll};

/// Returns one key that host0 owns and one that host1 owns.
fn keys(cluster: &mut Cluster, prefix: &str) -> [String; 2] {
    ["host0", "host1"].map(|owner| cluster.keys_owned_by(owner, prefix, 1).remove(0))
}

#[test]
fn children_and_their_children_count_with_their_host() {
    let mut cluster = Cluster::with_threads(3);
    let [own, others] = keys(&mut cluster, "family");
    let code = format!(
        "$count = function () {{
            for ($i = 0; $i < 50; $i++) {{
                foreach (['{own}', '{others}'] as $key) {{
                    ephpm_kv_incr($key);
                    if (ephpm_kv_degraded()) {{
                        echo \"degraded\\n\";
                    }}
                }}
            }}
        }};
        $count();
        echo in_child(function () use ($count) {{
            $count();
            echo in_child($count);
            $count();
        }});
        $count();
        echo json_encode([ephpm_kv_get('{own}'), ephpm_kv_get('{others}'), ephpm_kv_info()['node_pid'] === getmypid()]);"
    );
    assert_eq!(cluster.hosts[0].run(&code), r#"["250","250",true]"#);
    for key in [&own, &others] {
        cluster.wait_value(key, 250);
    }
    cluster.quit();
}

#[test]
fn the_node_survives_the_exit_of_a_child() {
    let mut cluster = Cluster::with_threads(3);
    let [own, others] = keys(&mut cluster, "ends");
    // The child ends by exit, a fatal error, an uncaught exception, or a kill in a shutdown function.
    let ends = [
        "exit(0);",
        "trigger_error('end', E_USER_ERROR);",
        "throw new Exception('end');",
        "register_shutdown_function(fn() => exec('kill -9 ' . getmypid())); exit(0);",
    ];
    for (round, end) in (1..=8_i64).zip(ends.iter().cycle()) {
        let code = format!(
            "$pid = pcntl_fork();
             if ($pid === 0) {{
                 fclose(STDOUT);
                 ini_set('display_errors', '0');
                 while (ob_get_level() > 0) {{
                     ob_end_clean();
                 }}
                 restore_error_handler();
                 ephpm_kv_incr('{own}');
                 ephpm_kv_incr('{others}');
                 {end}
             }}
             pcntl_waitpid($pid, $status);
             $info = ephpm_kv_info();
             echo json_encode([ephpm_kv_incr('{own}'), ephpm_kv_incr('{others}'), ephpm_kv_degraded(), $info['state'],
                 $info['node_pid'] === getmypid()]);"
        );
        let printed = cluster.hosts[0].run(&code);
        let value = 2 * round;
        assert_eq!(printed, format!(r#"[{value},{value},false,"ready",true]"#), "round {round}: {end}");
    }
    for host in &mut cluster.hosts {
        assert_eq!(host.info().members, 3, "{}: nobody left", host.spec.name);
    }
    cluster.quit();
}

#[test]
fn parent_and_child_become_ready_after_a_fork_during_node_start() {
    let mut cluster = Cluster::new(3);
    let [own, others] = keys(&mut cluster, "early");
    for round in 1..=3_i64 {
        let host = cluster.hosts.remove(0);
        let spec = host.spec.clone();
        assert!(host.quit().success());
        let mut host = Host::start(&spec);
        // The first call starts the node, and the fork follows at once. Either process may win the claim. If the child
        // wins, it leaves gracefully on exit and the parent starts the next node.
        let code = "ephpm_kv_get('warm'); echo in_child(function () {
                for ($until = microtime(true) + 50; microtime(true) < $until; usleep(2000)) {
                    ephpm_kv_get('warm');
                    if (ephpm_kv_info()['state'] === 'ready') {
                        echo 'ready';
                        break;
                    }
                }
            });";
        assert_eq!(host.run(code), "ready", "round {round}");
        cluster.hosts.insert(0, host);
        cluster.wait_ready();
        for key in [&own, &others] {
            assert_eq!(cluster.hosts[0].incr(key, 1), (round, false), "{key}");
            cluster.wait_value(key, round);
        }
    }
    cluster.quit();
}

#[test]
fn signals_do_not_disturb_remote_calls() {
    let mut cluster = Cluster::new(3);
    let [_, others] = keys(&mut cluster, "signal");
    let code = format!(
        "$handled = 0; $wrong = 0; $degraded = 0;
         pcntl_async_signals(true);
         pcntl_signal(SIGUSR1, function () use (&$handled) {{ $handled++; }});
         $kill = 'while kill -USR1 ' . getmypid() . '; do sleep 0.002; done';
         $sender = proc_open(['sh', '-c', $kill], [], $pipes);
         for ($n = 0; $handled < 100 || $n < 100;) {{
             $wrong += (int)(ephpm_kv_incr('{others}') !== ++$n);
             $degraded += (int)ephpm_kv_degraded();
         }}
         proc_terminate($sender);
         proc_close($sender);
         pcntl_signal(SIGUSR1, SIG_DFL);
         echo json_encode([$wrong, $degraded]);"
    );
    assert_eq!(cluster.hosts[0].run(&code), "[0,0]");
    // Repeat in a child, which reaches the node through a socket.
    let [_, others_too] = keys(&mut cluster, "signal:child");
    let code = code.replace(&others, &others_too);
    assert_eq!(cluster.hosts[0].run_in_child(&code), "[0,0]");
    cluster.quit();
}

#[test]
fn exit_in_a_signal_handler_is_a_graceful_leave() {
    let mut cluster = Cluster::new(3);
    let [own, _] = keys(&mut cluster, "term");
    assert_eq!(cluster.hosts[0].incr(&own, 7), (7, false));
    let mut leaver = cluster.hosts.remove(0);
    leaver.run("pcntl_async_signals(true); pcntl_signal(SIGTERM, function () { exit(7); });");
    leaver.signal(libc::SIGTERM);
    let status = leaver.quit();
    assert_eq!(status.code(), Some(7), "the handler did not end the process");
    cluster.wait_ready();
    // The handover lost nothing, and the call is not degraded.
    assert_eq!(cluster.hosts[0].incr(&own, 1), (8, false));
    cluster.quit();
}

#[test]
fn peer_restarts_leak_no_threads_or_descriptors() {
    let mut cluster = Cluster::new(2);
    let mut seen = Vec::new();
    for _ in 0..4 {
        let spec = cluster.hosts.pop().expect("host1").kill();
        cluster.hosts.push(Host::start(&spec));
        cluster.wait_ready();
        let usage = poll("it settles", PATIENCE, || {
            let usage = cluster.hosts[0].usage()[0];
            std::thread::sleep(Duration::from_millis(300));
            let again = cluster.hosts[0].usage()[0];
            let same = (usage.threads, usage.descriptors) == (again.threads, again.descriptors);
            if same { Ok(again) } else { Err(format!("{usage:?} {again:?}")) }
        });
        seen.push((usage.threads, usage.descriptors));
    }
    println!("{seen:?}");
    let (first, last) = (seen[0], seen[3]);
    assert!(last.0 <= first.0 + 1 && last.1 <= first.1 + 3, "threads and descriptors grow: {seen:?}");
    cluster.quit();
}
