//! By default the timeout follows the measured delays: a late owner is waited for, and a silent one costs little.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::{Host, Value};
use support::{PATIENCE, assert_in_time, checks_times, poll, retry_after_stalls};

const TIMEOUT: &str = "ephpm_kv_timeout_seconds";

/// Two hosts, so that none is ejected.
fn cluster(timeout_ms: Option<&str>) -> Cluster {
    Cluster::with(2, |spec| {
        spec.ini.remove("timeout_ms");
        spec.ini.extend(timeout_ms.map(|ms| ("timeout_ms".into(), ms.into())));
    })
}

/// Runs `check` on the first host, while the second stands still for 120 of each 150 ms.
fn while_throttled(cluster: &mut Cluster, check: impl FnOnce(&mut Host) + Send) {
    let [caller, owner] = &mut cluster.hosts[..] else { panic!("two hosts") };
    std::thread::scope(|scope| {
        let checking = scope.spawn(|| check(caller));
        while !checking.is_finished() {
            for (signal, ms) in [(libc::SIGSTOP, 120), (libc::SIGCONT, 30)] {
                owner.signal(signal);
                std::thread::sleep(Duration::from_millis(ms));
            }
        }
    });
}

/// Makes 20 increments and sets, and returns how many were degraded.
fn degraded_calls(caller: &mut Host, key: &str) -> String {
    caller.run(&format!(
        "for ($degraded = $i = 0; $i < 20; $i++, usleep(15000)) {{
            $i % 2 ? ephpm_kv_incr('{key}') : ephpm_kv_set('text:{{{key}}}', 'x');
            $degraded += ephpm_kv_degraded();
        }}
        echo $degraded;"
    ))
}

#[test]
fn a_late_owner_is_waited_for_and_a_silent_one_is_not() {
    let mut cluster = cluster(None);
    let key = cluster.keys_owned_by("host1", "late", 1).remove(0);
    while_throttled(&mut cluster, |caller| {
        poll("the timeout grows", PATIENCE, || match (caller.incr(&key, 1).1, caller.metric(TIMEOUT)) {
            (false, seconds) if seconds >= 0.8 => Ok(()),
            seen => Err(format!("{seen:?}")),
        });
        retry_after_stalls("no degraded call", || {
            Some(degraded_calls(caller, &key)).filter(|count| count != "0").map_or(Ok(()), Err)
        });
        assert!(caller.metric(TIMEOUT) <= 1.0);
    });
    // On a busy machine the timeout stays high.
    poll("the timeout falls", PATIENCE, || {
        match (cluster.hosts[0].incr(&key, 1).1, cluster.hosts[0].metric(TIMEOUT)) {
            (false, seconds) if seconds <= 0.2 || !checks_times() => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    });
    cluster.hosts[1].stop();
    let answer = cluster.hosts[0].call("ephpm_kv_incr", &[Value::text(&key)]);
    cluster.hosts[1].signal(libc::SIGCONT);
    assert!(answer.degraded, "{answer:?}");
    assert_in_time("a call to a silent owner", answer.elapsed, Duration::from_millis(400));
    cluster.quit();
}

#[test]
fn a_timeout_that_is_set_does_not_grow() {
    let mut cluster = cluster(Some("50"));
    let key = cluster.keys_owned_by("host1", "late", 1).remove(0);
    while_throttled(&mut cluster, |caller| {
        for _ in 0..2 {
            retry_after_stalls("a degraded call", || {
                Some(degraded_calls(caller, &key)).filter(|count| count == "0").map_or(Ok(()), Err)
            });
        }
        assert_eq!(caller.metric(TIMEOUT), 0.05);
    });
    cluster.quit();
}

#[test]
fn the_nodes_wait_for_a_processor_is_counted() {
    let mut cluster = cluster(None);
    let is_counted = std::fs::exists("/proc/self/schedstat").expect("/proc");
    poll("the metric", PATIENCE, || match cluster.hosts[0].metric("ephpm_kv_node_cpu_wait_seconds_total") {
        seconds if (seconds > 0.0) == is_counted && seconds < PATIENCE.as_secs_f64() => Ok(()),
        seconds => Err(seconds.to_string()),
    });
    cluster.quit();
}

/// Laravel's handler keeps its session under such a key, and uses `ephpm_kv_set()` and `ephpm_kv_get_fresh()`.
#[test]
fn the_session_of_a_framework_waits_for_a_busy_owner_despite_a_short_timeout() {
    let mut cluster = cluster(Some("50"));
    let id = cluster.keys_owned_by("host1", "late", 1).remove(0);
    let script = |write: &str| {
        format!(
            "$key = 'session:{{{id}}}';
            for ($missed = $i = 0; $i < 10; $i++, usleep(40000)) {{
                $value = \"visit $i\";
                {write};
                usleep(40000);
                $missed += ephpm_kv_get_fresh($key) !== $value || ephpm_kv_degraded();
            }}
            echo $missed;"
        )
    };
    let scripts = ["ephpm_kv_set($key, $value, 60)", "ephpm_kv_mset([$key => $value], 60)"].map(script);
    while_throttled(&mut cluster, |caller| {
        // The first late replies show the load.
        caller.run(&scripts[0]);
        for script in &scripts {
            retry_after_stalls("no missed write", || {
                Some(caller.run(script)).filter(|missed| missed != "0").map_or(Ok(()), Err)
            });
        }
    });
    cluster.quit();
}
