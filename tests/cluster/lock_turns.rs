//! A waiter gets its turn, and a lowered limit counts the holders from before.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::{Host, oldest_peer_module};
use support::{PATIENCE, assert_in_time, poll, size};

/// Runs `code` in a child process of `host`, and returns its id at once.
fn fork(host: &mut Host, code: &str) -> i32 {
    let said =
        host.run(&format!("if ($pid = pcntl_fork()) {{ echo $pid; }} else {{ {code} pcntl_exec('/bin/true'); }}"));
    said.parse().expect(&said)
}

/// Workers on host1 `take`, work and `release` without a pause. Few of them may pass a waiter on host2.
fn compete(cluster: &mut Cluster, name: &str, workers: u32, holders: u32, take: impl Fn(u32) -> String, release: &str) {
    let [_, busy, web, ..] = &mut cluster.hosts[..] else { panic!("three hosts") };
    busy.run(&format!("ephpm_kv_set('runs:{name}', 'yes', 600);"));
    let work = |wait| {
        format!(
            "for ($runs = true; $runs;) {{
                if (!({})) {{ usleep({}); continue; }}
                ephpm_kv_incr('items:{name}'); $runs = ephpm_kv_exists('runs:{name}'); usleep(50000); {release};
            }}",
            take(wait),
            size(5_000, 1_000)
        )
    };
    // Every other worker polls.
    let pids: Vec<i32> = (0..workers).map(|worker| fork(busy, &work(if worker % 2 == 0 { 20 } else { 0 }))).collect();
    let items = format!("ephpm_kv_incr('items:{name}', 0)");
    let mut pass = || -> u32 {
        let before = web.run(&format!("echo {items};"));
        web.becomes(&format!("{items} > {before}"), "true");
        let said = web.run(&format!("$before = {items}; if ({}) {{ echo {items} - $before; {release}; }}", take(30)));
        said.parse().unwrap_or_else(|_| panic!("{name}: the waiter has timed out {said}"))
    };
    // A waiter that stalls loses its turn.
    poll(&format!("{name}: few of {workers} workers pass the waiter, several times in a row"), PATIENCE, || {
        let passed: Vec<u32> = (0..size(3, 5)).map(|_| pass()).collect();
        if passed.iter().all(|count| *count <= 2 * workers + 4 * holders) { Ok(()) } else { Err(format!("{passed:?}")) }
    });
    busy.run(&format!("ephpm_kv_del('runs:{name}'); foreach ({pids:?} as $pid) pcntl_waitpid($pid, $status);"));
}

fn compete_for_locks(cluster: &mut Cluster, owner: &str) {
    let keys = cluster.keys_owned_by(owner, "account", 3);
    for (key, (workers, holders)) in keys.iter().zip([(1, 1), (4, 1), (4, 3)]) {
        let take = |wait| format!("$token = ephpm_kv_lock('{key}', 60, {wait}, {holders})");
        compete(cluster, key, workers, holders, take, &format!("ephpm_kv_unlock('{key}', $token)"));
    }
}

/// host1 holds the two highest of five places. Then host2 comes with each of the lower `limits`.
fn lower_the_limit(cluster: &mut Cluster, limits: &[u32]) {
    let key = cluster.keys_owned_by("host0", "export", 1).remove(0);
    let fill =
        |limit| format!("for ($all = []; $token = ephpm_kv_lock('{key}', 600, 0, {limit}, 'job');) $all[] = $token;");
    let release = |tokens| format!("foreach ({tokens} as $token) ephpm_kv_unlock('{key}', $token);");
    cluster.hosts[1].run(&format!("{} sort($all); {}", fill(5), release("array_slice($all, 0, 3)")));
    let host = &mut cluster.hosts[2];
    host.becomes(&format!("ephpm_kv_exists('place:{{{key}}}:3') && ephpm_kv_exists('place:{{{key}}}:4')"), "true");
    for limit in limits {
        let admitted = host.run(&format!("{} echo count($all); {}", fill(*limit), release("$all")));
        assert_eq!(admitted, limit.saturating_sub(2).to_string(), "beside two holders, under a limit of {limit}");
    }
}

#[test]
fn a_waiter_gets_its_turn_behind_busy_workers() {
    let mut cluster = Cluster::new(3);
    compete_for_locks(&mut cluster, "host0");
    compete_for_locks(&mut cluster, "host1");
}

#[test]
fn a_lowered_limit_counts_the_holders_of_other_hosts() {
    lower_the_limit(&mut Cluster::new(3), &[1, 2, 3, 4]);
}

#[test]
fn turns_and_lowered_limits_work_on_hosts_without_copies() {
    let settings = [("copy_all_max", "2"), ("replicas", "0")];
    let mut cluster = Cluster::with(3, |spec| spec.ini.extend(settings.map(|(name, it)| (name.into(), it.into()))));
    compete_for_locks(&mut cluster, "host0");
    lower_the_limit(&mut cluster, &[2, 3, 4]);
    assert_eq!(cluster.hosts[2].run("echo count(ephpm_kv_locks());"), "2");
}

#[test]
fn turns_and_lowered_limits_work_at_the_oldest_peer() {
    let mut cluster = Cluster::with(3, |spec| {
        if spec.name == "host0" {
            spec.load(&oldest_peer_module());
        }
    });
    compete_for_locks(&mut cluster, "host0");
    lower_the_limit(&mut cluster, &[1, 2, 3, 4]);
}

#[test]
fn a_request_gets_a_session_that_another_opens_again_and_again() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("session_lock_wait".into(), "30".into()));
    for host in &mut cluster.hosts {
        host.run(
            "ini_set('session.save_handler', 'ephpm_kv'); ini_set('session.use_cookies', '0');
            ini_set('session.use_strict_mode', '0'); ini_set('session.cache_limiter', ''); session_id('anne');",
        );
    }
    compete(&mut cluster, "session", 1, 1, |_| "session_start()".to_owned(), "session_write_close()");
}

#[test]
fn a_dead_or_paused_waiter_soon_loses_its_turn() {
    let mut cluster = Cluster::new(3);
    let [holder, waiter, _] = &mut cluster.hosts[..] else { panic!("three hosts") };
    for signal in [libc::SIGKILL, libc::SIGSTOP] {
        assert_eq!(holder.run(&format!("echo ephpm_kv_lock('k{signal}', 600, holder: 'a');")), "a");
        let pid = fork(waiter, &format!("ephpm_kv_lock('k{signal}', 600, 600);"));
        holder.becomes(&format!("ephpm_kv_exists('place:{{k{signal}}}:next')"), "true");
        support::fpm::proc::signal(pid as u32, signal);
        let again =
            format!("ephpm_kv_unlock('k{signal}', 'a'); echo ephpm_kv_lock('k{signal}', 600, 30, holder: 'b');");
        let (begun, next) = (Instant::now(), holder.run(&again));
        let took = begun.elapsed();
        support::fpm::proc::signal(pid as u32, libc::SIGKILL);
        assert_eq!(next, "b");
        assert_in_time("the wait for the lock", took, Duration::from_millis(1_500));
    }
}

#[test]
fn a_free_lock_costs_one_call() {
    let mut cluster = Cluster::new(3);
    let key = cluster.keys_owned_by("host0", "free", 1).remove(0);
    let calls = cluster.hosts[1].run(&format!(
        r#"$calls = fn() => preg_match_all('/^ephpm_kv_op.*"remote".* (\d+)$/m', ephpm_kv_metrics(), $all) ? array_sum($all[1]) : 0;
        $before = $calls();
        for ($i = 0; $i < 100; $i++) ephpm_kv_unlock('{key}', ephpm_kv_lock('{key}', 60, 5, $i < 50 ? 1 : 5));
        echo $calls() - $before;"#
    ));
    assert_eq!(calls, "200");
}
