//! One php-fpm host keeps its keys over restarts, upgrades and kills.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use support::fpm::client::Request;
use support::fpm::master::{Fpm, Plan};
use support::fpm::random::Random;
use support::fpm::{next_snapshot, plans, proc, ready, snapshot_path, standalone};
use support::host::{module, released_module};
use support::number;
use support::{PATIENCE, poll, seed, size};

/// Starts a host with counters, sessions and limits. The function fails if a host lacks any of them.
fn filled(plan: Plan, counters: u64) -> (Fpm, impl Fn(&Fpm)) {
    let (host, now) = (Fpm::start(&plan.set("memory", "64M")), "microtime(true)");
    // The first call may wait for the node.
    let times = host.client(0).eval(&format!("[ephpm_kv_exists('first'), {now}, fill({counters}), {now}]"));
    let [_, from, _, to] = times.trim_end_matches(']').split(',').collect::<Vec<_>>()[..] else { panic!("{times}") };
    let arguments = format!("({counters}, {from}, {to})");
    (host, move |host: &Fpm| assert_eq!(host.client(0).eval(&format!("missing{arguments}")), "[]"))
}

fn resize(host: &mut Fpm, memory: &str) {
    host.plan.ini.insert("memory".into(), memory.into());
    host.reload();
}

fn survives_restart_and_reloads(mut plan: Plan, counters: u64) {
    let layout = tempfile::NamedTempFile::new().expect("a file");
    plan.env.push(("EPHPM_KV_TEST_LAYOUT", layout.path().display().to_string()));
    let (host, has_all) = filled(plan, counters);
    let mut host = host.terminate().start();
    has_all(&host);
    assert_eq!(host.log().matches("loaded the snapshot").count(), 1, "{}", host.log());

    let before = host.client(0).info().origin;
    assert_eq!(host.client(0).incr("steps").0, 1);
    std::fs::write(layout.path(), "99").expect("the layout");
    host.reload();
    has_all(&host);
    assert_ne!(host.client(0).info().origin, before);
    assert_eq!(host.client(0).incr("steps").0, 2);

    resize(&mut host, "128M");
    has_all(&host);
    assert_eq!(host.client(0).eval("[ephpm_kv_incr('steps'), ephpm_kv_info()['memory_total'] > 100e6]"), "[3,true]");

    // No request starts a node between these steps.
    resize(&mut host, "48M");
    let mut host = host.terminate().start().terminate().start();
    resize(&mut host, "64M");
    has_all(&host);
    assert_eq!(host.client(0).incr("steps").0, 4);
}

#[test]
fn a_standalone_host_keeps_everything_over_a_restart_another_layout_and_another_size() {
    survives_restart_and_reloads(standalone(), size(5_000, 100_000));
}

#[test]
fn a_cluster_of_one_keeps_everything_over_a_restart_another_layout_and_another_size() {
    survives_restart_and_reloads(plans(1).remove(0), 2_000);
}

#[test]
fn a_reload_from_the_released_module_keeps_everything() {
    for (release, layout, memory, restarts_at_once) in [
        ("0.1.0", "7", "64M", false),
        ("0.1.0", "7", "128M", true),
        ("0.2.0", "7", "64M", true),
        ("0.3.0", "8", "64M", false),
        ("0.3.0", "8", "128M", true),
        ("0.4.0", "9", "64M", false),
        ("0.4.0", "9", "128M", true),
    ] {
        let (mut host, has_all) = filled(Plan { module: released_module(release), ..standalone() }, 30_000);
        assert_eq!(host.client(0).eval("ephpm_kv_info()['layout']"), layout);
        host.plan.module = module();
        resize(&mut host, memory);
        if !restarts_at_once {
            has_all(&host);
        }
        has_all(&host.terminate().start());
    }
}

#[test]
fn a_reload_from_the_released_module_needs_no_snapshot() {
    let both_plans = |release| [(release, standalone()), (release, plans(1).remove(0))];
    for (release, plan) in ["0.2.0", "0.3.0", "0.4.0"].into_iter().flat_map(both_plans) {
        let (mut host, has_all) =
            filled(Plan { module: released_module(release), ..plan.set("snapshot", "off") }, 1_000);
        host.client(0).eval("ephpm_kv_set('large', implode(',', range(1, 100000)))");
        host.plan.module = module();
        host.reload();
        has_all(&host);
        assert_eq!(host.client(0).eval("ephpm_kv_get('large') === implode(',', range(1, 100000))"), "true");
    }
}

#[test]
fn counters_that_fill_the_memory_of_the_released_module_go_on() {
    let fill = "(function () { for ($n = 0; @ephpm_kv_incr(\"full:$n\"); $n++); return $n; })()";
    for (plan, restarts) in [false, true].into_iter().flat_map(|it| [(standalone(), it), (plans(1).remove(0), it)]) {
        // The client fails on the log line about the full memory.
        let plan = plan.set("memory", "4M").php(&["error_log=/dev/null"]);
        let mut host = Fpm::start(&Plan { module: released_module("0.4.0"), ..plan });
        let count: u64 = host.client(0).eval(fill).parse().expect("a number");
        assert!(count > 10_000, "{count}");
        host.plan.module = module();
        if restarts {
            host = host.terminate().start();
        } else {
            host.reload();
        }
        for value in 2..=3 {
            let values = format!("array_map(fn ($n) => (int) ephpm_kv_incr(\"full:$n\"), range(0, {count} - 1))");
            assert_eq!(
                host.client(0).eval(&format!("array_count_values({values})")),
                format!("{{\"{value}\":{count}}}")
            );
        }
    }
}

#[test]
fn a_reload_back_to_the_released_module_keeps_everything() {
    for (release, layout) in [("0.2.0", 7), ("0.3.0", 8), ("0.4.0", 9)] {
        let (mut host, has_all) = filled(standalone(), 1_000);
        let entries = host.client(0).eval("ephpm_kv_info()['entries']");
        host.plan.module = released_module(release);
        host.reload();
        assert_eq!(
            host.client(0).eval("[ephpm_kv_info()['layout'], ephpm_kv_info()['entries']]"),
            format!("[{layout},{entries}]")
        );
        has_all(&host);
    }
}

#[test]
fn without_snapshots_another_size_keeps_everything_and_a_restart_nothing() {
    let (mut host, has_all) = filled(standalone().set("snapshot", "off"), 1_000);
    resize(&mut host, "32M");
    has_all(&host);
    assert_eq!(host.terminate().start().client(0).eval("ephpm_kv_info()['entries']"), "0");
}

#[test]
fn the_master_writes_the_snapshot_if_the_node_was_killed() {
    let (host, has_all) = filled(standalone(), 1_000);
    poll("a node", PATIENCE, || host.nodes().pop().ok_or_else(String::new));
    proc::kill_nodes(&host.plan.name);
    has_all(&host.terminate().start());
}

#[test]
fn a_host_takes_its_keys_into_a_cluster_and_out_of_it() {
    let plan = plans(1).remove(0).set("memory", "64M");
    let (host, has_all) = filled(plan.clone().standalone(), 1_000);
    let host = Fpm::start_in(&plan, host.terminate().dir);
    ready(&[host.client(0)], 1);
    has_all(&host);
    has_all(&Fpm::start_in(&plan.standalone(), host.terminate().dir));
}

#[test]
fn a_crash_goes_back_to_the_last_interval_and_an_idle_host_writes_nothing() {
    let (host, has_all) = filled(standalone().set("snapshot_interval", "1").set("log_level", "warn"), 1_000);
    let written = || {
        next_snapshot(&host.client(0));
        snapshot_path(&host).metadata().map(|file| (file.mtime(), file.mtime_nsec())).expect("a snapshot")
    };
    assert_eq!(written(), written());
    let host = host.crash().start();
    has_all(&host);
    assert!(
        host.log().contains("loaded the last snapshot before a crash") && host.log().contains(" of=20"),
        "{}",
        host.log()
    );
}

/// Each round raises all counters by one. A whole state has them all at one value.
#[test]
fn kills_while_writing_and_loading_leave_a_whole_state() {
    const RAISE: &str = "array_keys(array_count_values(array_map(fn($i) => ephpm_kv_incr(\"n$i\"), range(1, 30000))))";
    let mut random = Random::new(seed(), 0);
    let host = Fpm::start(&standalone().set("snapshot_interval", "0"));
    let unfinished = snapshot_path(&host).with_extension("tmp");
    host.client(0).eval(RAISE);
    let mut host = host.terminate().start();
    host.client(0).eval(RAISE);
    let (mut saved, mut cut_writes, mut cut_loads) = (1, 0, 0);
    for _ in 0..number("EPHPM_KV_KILLS", size(5, 30)) {
        host.signal(libc::SIGTERM);
        // The pauses pick the moment of a kill.
        std::thread::sleep(Duration::from_micros(15_000 + random.below(30_000)));
        let stopped = host.crash();
        cut_writes += u64::from(unfinished.exists());
        host = stopped.start();
        let client = host.client(0);
        let workers =
            poll("workers", PATIENCE, || Some(host.workers()).filter(|all| all.len() == 4).ok_or_else(String::new));
        let first = std::thread::spawn(move || client.send(Request::ask("info")).is_err());
        std::thread::sleep(Duration::from_micros(random.below(15_000)));
        if random.below(2) == 0 {
            workers.into_iter().for_each(|pid| proc::signal(pid, libc::SIGKILL));
            poll("new workers", PATIENCE, || host.client(0).send(Request::ask("info")).map_err(|it| format!("{it:?}")));
        } else {
            host = host.crash().start();
        }
        cut_loads += u64::from(first.join().expect("a request"));
        let values = host.client(0).eval(RAISE);
        saved = [saved, saved + 1].into_iter().find(|it| values == format!("[{}]", it + 1)).expect(&values);
    }
    println!("{cut_writes} kills cut a write, {cut_loads} the first request; {} writes had ended", saved - 1);
}
