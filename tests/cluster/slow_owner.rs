//! A lock's `false` means "taken". So `setnx`, `cas` and `append` wait for a slow host, but not for a dead one.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::{Host, Value};
use support::{PATIENCE, poll, retry_after_stalls, size};

/// Three hosts, of which the first `impatient` have a short `timeout_ms`. No conditional call runs out of time.
fn cluster(impatient: usize) -> Cluster {
    let mut timeouts = std::iter::repeat_n("50", impatient);
    Cluster::with(3, |spec| {
        spec.ini.extend(timeouts.next().map(|ms| ("timeout_ms".into(), ms.into())));
        spec.ini.insert("conditional_timeout_ms".into(), PATIENCE.as_millis().to_string());
    })
}

/// Runs `code` on `caller`, and resumes the `stopped` hosts after `pause`. The code must have waited for them.
fn run_while_stopped(caller: &mut Host, stopped: &[Host], pause: Duration, code: &str) -> Result<String, String> {
    std::thread::scope(|scope| {
        let call = scope.spawn(|| caller.run(code));
        std::thread::sleep(pause);
        let has_waited = !call.is_finished();
        stopped.iter().for_each(|host| host.signal(libc::SIGCONT));
        let said = call.join().expect("the call");
        if has_waited { Ok(said) } else { Err(format!("{code} gave {said} at once")) }
    })
}

#[test]
fn a_free_lock_is_granted_by_a_slow_owner_and_by_a_slow_quorum() {
    retry_after_stalls("pauses that are shorter than a lease", take_locks_during_pauses);
}

fn take_locks_during_pauses() -> Result<(), String> {
    let mut cluster = cluster(2);
    let keys = cluster.keys_owned_by("host1", "slow", 4);
    let own = cluster.keys_owned_by("host0", "slow", 1).remove(0);
    let (caller, others) = cluster.hosts.split_first_mut().expect("hosts");
    let counter = &keys[3];
    let mut ask = |stopped: &[Host], opens_breaker: bool, code: String| {
        poll("the hosts answer", PATIENCE, || {
            let degraded = [counter, &own].map(|key| caller.incr(key, 1).1);
            if degraded == [false; 2] { Ok(()) } else { Err(format!("{degraded:?}")) }
        });
        stopped.iter().for_each(Host::stop);
        if opens_breaker {
            poll("the circuit breaker opens", PATIENCE, || {
                caller.incr(counter, 1);
                let local =
                    caller.run(&format!("ephpm_kv_get('{counter}'); echo json_encode(ephpm_kv_degraded());")) == "true";
                let is_over = local || caller.owner(counter) != "host1";
                if is_over { Ok(()) } else { Err("the copy is still current".into()) }
            });
        }
        // After more than 200 ms the owner voids the first request as late.
        let pause = Duration::from_millis(if opens_breaker { 100 } else { 300 });
        run_while_stopped(caller, stopped, pause, &format!("echo json_encode([{code}, ephpm_kv_degraded()]);"))
    };
    let said = [
        ask(&others[..1], false, format!("ephpm_kv_append('{}', 'once')", keys[0]))?,
        ask(&others[..1], true, format!("ephpm_kv_setnx('{}', 'mine', 60)", keys[1]))?,
        ask(others, false, format!("ephpm_kv_cas('lock:{{{own}}}', null, 'mine', 60)"))?,
    ];
    assert_ne!(said[0], "[8,false]", "appended twice");
    cluster.quit();
    if said == ["[4,false]", "[true,false]", "[true,false]"] { Ok(()) } else { Err(format!("{said:?}")) }
}

#[test]
fn a_lock_is_refused_at_once_if_its_owner_or_the_quorum_is_dead() {
    let mut cluster = cluster(1);
    let [own, theirs] = ["host0", "host1"].map(|owner| cluster.keys_owned_by(owner, "dead", 1).remove(0));
    Host::kill_all(cluster.hosts.split_off(1));
    let host = &mut cluster.hosts[0];
    for key in [theirs, own] {
        let answer = host.call("ephpm_kv_setnx", &[Value::text(&key), Value::text("mine")]);
        assert!(answer.value == Value::Bool(false) && answer.degraded, "{answer:?}");
        assert!(answer.elapsed < PATIENCE / 2, "it has waited for its timeout: {answer:?}");
        assert_eq!(host.run(&format!("echo json_encode(ephpm_kv_get('{key}'));")), "null");
    }
}

#[test]
fn no_free_lock_is_refused_while_slots_move() {
    let mut cluster = cluster(1);
    let leaving = cluster.hosts.remove(2);
    let take = &format!(
        "for ($refused = []; ephpm_kv_get('done') === null; usleep({})) {{
            if (!ephpm_kv_setnx('lock:' . uniqid(), 'mine', 1)) {{ $refused[] = ephpm_kv_degraded_reason(); }}
            ephpm_kv_incr('locks');
        }} echo json_encode($refused);",
        size(500, 0)
    );
    let [taker, other] = &mut cluster.hosts[..] else { panic!("two hosts") };
    let back = std::thread::scope(|scope| {
        let taking = scope.spawn(|| taker.run(take));
        poll("the locks begin", PATIENCE, || if other.get("locks") > 0 { Ok(()) } else { Err("none".into()) });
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
