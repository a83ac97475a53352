//! A node says what goes wrong inside it: a task that panics, and work that a bound drops.

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, poll, retry_after_stalls};

fn wait_for_log(host: &Host, text: &str) {
    poll(text, PATIENCE, || Some(host.spec.stderr()).filter(|log| !log.contains(text)).map_or(Ok(()), Err));
}

#[test]
fn a_node_whose_task_panics_says_why_and_is_replaced() {
    for runtime in ["thread", "process"] {
        let mut cluster = Cluster::with(3, |spec| {
            spec.ini.insert("runtime".into(), runtime.into());
            let file = spec.dir.join(format!("{}.panic", spec.name));
            spec.env.insert("EPHPM_KV_TEST_PANIC_FILE".into(), file.display().to_string());
        });
        let key = cluster.keys_owned_by("host0", "counter", 1).remove(0);
        assert_eq!(cluster.hosts[1].incr(&key, 1), (1, false));
        std::fs::write(cluster.path().join("host0.panic"), "").unwrap();
        wait_for_log(&cluster.hosts[0], "node ended reason=a task of the node panicked at crates/node/src/");
        wait_for_log(&cluster.hosts[0], "a test has asked for it");
        poll("a new node answers", PATIENCE, || {
            let answers: Vec<_> = cluster.hosts.iter_mut().map(|host| host.incr(&key, 0)).collect();
            if answers == [(1, false); 3] { Ok(()) } else { Err(format!("{runtime}: {answers:?}")) }
        });
        cluster.wait_ready();
        cluster.quit();
    }
}

#[test]
fn undo_requests_that_do_not_fit_are_counted_and_logged() {
    let mut cluster = Cluster::with_impatient(3, "host0", 100);
    let keys = cluster.keys_owned_by("host0", "large", 5).join("', '");
    let take = format!("foreach (['{keys}'] as $key) {{ ephpm_kv_setnx($key, str_repeat('x', 1 << 20)); }}");
    // No quorum confirms these writes, so each must be undone. After its lease the owner refuses them at once.
    retry_after_stalls("an undo is dropped", || {
        cluster.wait_ready();
        cluster.hosts[0].becomes("ephpm_kv_info()['reason']", "\"\"");
        cluster.hosts[1..].iter().for_each(Host::stop);
        cluster.hosts[0].run(&take);
        let dropped = cluster.hosts[0].metric(r#"ephpm_kv_dropped_total{what="undo"}"#);
        cluster.hosts[1..].iter().for_each(|host| host.signal(libc::SIGCONT));
        if dropped >= 1.0 { Ok(()) } else { Err("none".into()) }
    });
    wait_for_log(&cluster.hosts[0], "a full queue has dropped work");
    cluster.quit();
}

#[test]
fn locks_that_the_node_cannot_watch_are_counted() {
    let mut cluster = Cluster::new(1);
    let host = &mut cluster.hosts[0];
    host.run("for ($i = 0; $i < 4100; $i++) { ephpm_kv_setnx(\"lock:$i\", ephpm_kv_lock_token(), 600); }");
    assert_eq!(host.metric(r#"ephpm_kv_dropped_total{what="lock_watch"}"#), 4.0);
    wait_for_log(host, "a full queue has dropped work");
    cluster.quit();
}
