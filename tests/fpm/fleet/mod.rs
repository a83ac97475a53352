//! Large clusters grow, shrink and upgrade under traffic (`make soak ONLY=fleet`). Counters stay exact, no visitor is
//! logged out, and no deleted key comes back.

mod hosts;
mod locality;
mod traffic;

use std::time::Duration;

use hosts::Fleet;
use support::fpm::master::{Fpm, Plan, Pool};
use support::fpm::plans;
use support::host::{LAST_RELEASE, module, released_module};

/// Long enough for this many nodes to converge on a small machine.
const LIMIT: Duration = Duration::from_secs(60);

/// Hosts with one worker and slow gossip, so that they fit on two cores. The first three are the seeds.
fn small_plans(count: usize) -> Vec<Plan> {
    let plans = plans(count);
    let seeds = [0, 1, 2].map(|index| plans[index].ini["bind"].clone()).join(",");
    let pool = Pool::new("www", 1, "www-data");
    let small = |plan: Plan| plan.set("join", &seeds).set("gossip_interval_ms", "300").pools([pool.clone()]);
    plans.into_iter().map(small).collect()
}

fn grown_to_24() -> Fleet {
    let mut plans: Vec<Plan> = small_plans(24).into_iter().map(|plan| plan.set("sweep_interval", "1")).collect();
    // Tombstones end during the run, so that they hide no stale copy.
    plans.iter_mut().for_each(|plan| plan.env.push(("EPHPM_KV_TEST_GRACE_MS", "20000".into())));
    let mut fleet = Fleet::start(&plans[..3]);
    for new in [3..6, 6..12, 12..24] {
        fleet.add(&plans[new]);
    }
    fleet
}

#[test]
#[ignore = "takes minutes: make soak ONLY=fleet"]
fn from_3_to_24_hosts_and_back_by_stops() {
    let mut fleet = grown_to_24();
    fleet.await_local_calls();
    for size in [23, 16, 7, 3] {
        fleet.stop_down_to(size);
    }
    fleet.finish();
}

#[test]
#[ignore = "takes minutes: make soak ONLY=fleet"]
fn from_3_to_24_hosts_and_back_by_kills() {
    let mut fleet = grown_to_24();
    for size in [16, 9, 5, 3] {
        fleet.kill_down_to(size);
    }
    fleet.finish();
}

fn upgraded(mut host: Fpm, by_reload: bool) -> Fpm {
    host.plan.module = module();
    if by_reload {
        host.reload();
    } else {
        host = host.terminate().start();
    }
    assert_eq!(host.client(0).eval("phpversion('ephpm_kv')"), format!("{:?}", env!("CARGO_PKG_VERSION")));
    host
}

#[test]
#[ignore = "takes minutes: make soak ONLY=fleet"]
fn an_upgrade_of_18_hosts_from_the_released_module_ends_with_local_reads() {
    let released = |plan| Plan { module: released_module(&format!("{LAST_RELEASE}-optimised")), ..plan };
    let plans: Vec<Plan> = small_plans(18).into_iter().map(released).collect();
    let mut fleet = Fleet::start(&plans);
    for turn in 0..18 {
        fleet.replace(|host| upgraded(host, turn % 2 == 0));
    }
    fleet.await_local_calls();
    fleet.finish();
}
