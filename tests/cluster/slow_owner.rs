//! A lock's `false` means "taken". So `setnx`, `cas` and `append` wait for a slow host, but not for a dead one.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::{Host, Value};
use support::poll;

const LIMIT: Duration = Duration::from_secs(10);

/// Three hosts with a short `timeout_ms`. A busy machine must not use up the time of a conditional call.
fn cluster() -> Cluster {
    Cluster::with(3, |spec| {
        spec.ini.extend([("timeout_ms".into(), "50".into()), ("conditional_timeout_ms".into(), "5000".into())]);
    })
}

/// Runs `code` on `caller`, and resumes the `stopped` hosts after `pause`. The code must have waited for them.
fn run_while_stopped(caller: &mut Host, stopped: &[Host], pause: Duration, code: &str) -> String {
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| (caller.run(code), begun.elapsed()));
        std::thread::sleep(pause);
        stopped.iter().for_each(|host| host.signal(libc::SIGCONT));
        let (said, took) = call.join().expect("the call");
        assert!(took >= pause, "{code} gave {said} after {took:?}");
        said
    })
}

#[test]
fn a_free_lock_is_granted_by_a_slow_owner_and_by_a_slow_quorum() {
    let mut cluster = cluster();
    let keys = cluster.keys_owned_by("host1", "slow", 4);
    let own = cluster.keys_owned_by("host0", "slow", 1).remove(0);
    let (caller, others) = cluster.hosts.split_first_mut().expect("hosts");
    let counter = &keys[3];
    let mut ask = |stopped: &[Host], opens_breaker: bool, code: String| {
        poll("the hosts answer", LIMIT, || {
            let degraded = [counter, &own].map(|key| caller.incr(key, 1).1);
            if degraded == [false; 2] { Ok(()) } else { Err(format!("{degraded:?}")) }
        });
        stopped.iter().for_each(Host::stop);
        if opens_breaker {
            poll("the circuit breaker opens", LIMIT, || {
                caller.incr(counter, 1);
                let local =
                    caller.run(&format!("ephpm_kv_get('{counter}'); echo json_encode(ephpm_kv_degraded());")) == "true";
                if local { Ok(()) } else { Err("the copy is still current".into()) }
            });
        }
        // After more than 200 ms the owner voids the first request as late.
        let pause = Duration::from_millis(if opens_breaker { 100 } else { 300 });
        run_while_stopped(caller, stopped, pause, &format!("echo json_encode([{code}, ephpm_kv_degraded()]);"))
    };
    assert_eq!(ask(&others[..1], false, format!("ephpm_kv_append('{}', 'once')", keys[0])), "[4,false]");
    assert_eq!(ask(&others[..1], true, format!("ephpm_kv_setnx('{}', 'mine', 60)", keys[1])), "[true,false]");
    assert_eq!(ask(others, false, format!("ephpm_kv_cas('lock:{{{own}}}', null, 'mine', 60)")), "[true,false]");
    cluster.quit();
}

#[test]
fn a_lock_is_refused_at_once_if_its_owner_or_the_quorum_is_dead() {
    let mut cluster = cluster();
    let [own, theirs] = ["host0", "host1"].map(|owner| cluster.keys_owned_by(owner, "dead", 1).remove(0));
    Host::kill_all(cluster.hosts.split_off(1));
    let host = &mut cluster.hosts[0];
    for key in [theirs, own] {
        let answer = host.call("ephpm_kv_setnx", &[Value::text(&key), Value::text("mine")]);
        assert!(answer.value == Value::Bool(false) && answer.degraded, "{answer:?}");
        assert!(answer.elapsed < Duration::from_millis(500), "{answer:?}");
        assert_eq!(host.run(&format!("echo json_encode(ephpm_kv_get('{key}'));")), "null");
    }
}

#[test]
fn no_free_lock_is_refused_while_slots_move() {
    let mut cluster = cluster();
    let leaving = cluster.hosts.remove(2);
    let take = "$refused = []; while (ephpm_kv_get('done') === null) {
        if (!ephpm_kv_setnx('lock:' . uniqid(), 'mine', 1)) { $refused[] = ephpm_kv_degraded_reason(); }
        ephpm_kv_incr('locks');
    } echo json_encode($refused);";
    let [taker, other] = &mut cluster.hosts[..] else { panic!("two hosts") };
    let back = std::thread::scope(|scope| {
        let taking = scope.spawn(|| taker.run(take));
        poll("the locks begin", LIMIT, || if other.get("locks") > 0 { Ok(()) } else { Err("none".into()) });
        let spec = leaving.spec.clone();
        assert!(leaving.quit().success());
        let mut back = Host::start(&spec);
        back.wait_ready(3);
        other.run("ephpm_kv_set('done', 'yes');");
        assert_eq!(taking.join().expect("the locks"), "[]");
        back
    });
    cluster.hosts.push(back);
    cluster.quit();
}
